"""Turns a parsed search into a boolean expression that tests one row.

``timeout status:500`` has two *terms*. The *bare* term ``timeout`` looks for that word in the searched column. The
other term tests each column or key named ``status``, and holds if any of them matches. Start at ``RowTests.build``.

One cached plan should serve searches for other words, so the terms come without their values. This module reaches a
value only through ``SearchWords``, to which it passes the small functions at the end of the file.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from ipaddress import IPv4Network
from typing import Final, assert_never

import msgspec

from cratepy.errors import CrateError, InvalidSearch
from cratepy.functions.analysis.analyzers import is_builtin
from cratepy.functions.analysis.field_comparisons import COMPARE_FIELD, INTEGER, NUMBER
from cratepy.functions.analysis.field_texts import AND_BELOW, FIELD_TEXT, INNER_SEPARATOR, SEPARATOR
from cratepy.functions.analysis.search_terms import HAS_TERM, analyze_term
from cratepy.functions.analysis.tokenizers import COLORS, ESCAPE
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.model.plan.expressions import MIRRORED_COMPARISONS, Branch, Call, Case, Cast, Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.protocols.log_reader.usual_fields import name_level, number_severity
from cratepy.resources.work_budget import leave_event_loop, spend_steps
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.compound import build_balanced_tree
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.matching import PLAIN_ANALYZERS, find_index_analyzer, identify_column, spell_terms
from cratepy.sql.analyze.expression.search_fields import BODY, SEVERITY_NUMBER, SEVERITY_TEXT, Field, Fields
from cratepy.sql.parse import tree
from cratepy.sql.parse.search_dialects import anchor_regex
from cratepy.sql.parse.search_networks import parse_network, spell_as_regex
from cratepy.sql.parse.search_syntax import EXACT, NETWORK, ORDERINGS, REGEX, AllOf, AnyOf, Condition, Not, Term
from cratepy.sql.search_words import get_value
from cratepy.support.regexes import escape_regex
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DATETIME_KINDS,
    DOUBLE,
    IP,
    JSON_TEXT_KINDS,
    TEXT,
    UNDEFINED,
    DataType,
    TypeKind,
    innermost,
)

_TRUE: Final = Literal(True, BOOLEAN)
#: Comparing this with a network shows whether the network is valid.
_ANY_ADDRESS: Final = tree.CastNode(tree.StringLiteral("127.0.0.1"), tree.TypeName("ip"))
_LIKE_SYMBOLS: Final = str.maketrans({"*": "%", "%": r"\%", "_": r"\_", "\\": r"\\"})
#: The types of keys whose text says all that their sub-columns do.
_JSON_TYPES: Final = (TEXT, BIGINT, DOUBLE, BOOLEAN, UNDEFINED)
#: The kinds in which ``search_record`` finds the words of ``field:value``, and those in which it finds bare words.
_PROSE_KINDS: Final = JSON_TEXT_KINDS | {TypeKind.TEXT, TypeKind.OBJECT}
_WORD_KINDS: Final = _PROSE_KINDS | {TypeKind.CHARACTER, TypeKind.UUID, TypeKind.IP}
_ADDRESS_KINDS: Final = frozenset({TypeKind.TEXT, TypeKind.CHARACTER, TypeKind.IP})
#: The kinds whose texts have another order than their values.
_OTHER_ORDERS: Final = DATETIME_KINDS | {TypeKind.IP}
#: The numbers of a table of logs that are no part of what a program has logged.
_BOOKKEEPING: Final = frozenset({SEVERITY_NUMBER, "flags", "dropped_attributes", "resource_dropped_attributes"})
#: OpenTelemetry has this many numbers for each level, such as ERROR to ERROR4.
_NUMBERS_PER_LEVEL: Final = 4
#: A number that JSON spells in the same way.
_PLAIN_NUMBER: Final = re.compile(r"0|-?[1-9][0-9]{0,14}|-?(?:0|[1-9][0-9]{0,8})\.[0-9]{0,3}[1-9]")
#: A finite number with a point or a signed exponent. Without a sign, "12e3" is more likely an id.
_FRACTION: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,17})(?=[.eE])(?:\.[0-9]+)?(?:[eE][-+][0-9]{1,2})?")
#: A number that is too small to be meant as a time.
_DURATION: Final = re.compile(r"[0-9]{1,9}(?:\.[0-9]+)?")
#: A time without seconds, which is rather meant as a period, and an address of IPv4.
_PERIOD: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}(?:[T ][0-9]{2}(?::[0-9]{2})?Z?)?")
_ADDRESS: Final = re.compile(r"[0-9]{1,3}(?:\.[0-9]{1,3}){3}")
#: What programs tend to log in a field: ids, addresses, codes and the classes of exceptions.
_FIELD_VALUE: Final = re.compile(r"[0-9@]|\w[-_]\w|[a-z](?:Exception|Error)\b|^[a-f]{8}")
#: The names of the fields that tend to have many words.
_PROSE_FIELD: Final = re.compile(r"stack|exc(?:eption|_)|traceback|message|agent|^err(?:or)?$", re.IGNORECASE)
#: The names of the fields whose numbers have no unit.
_UNITLESS_FIELD: Final = re.compile(r"(?:status|code|port|count|\bid|_id)\W*$", re.IGNORECASE)

_Spelling = Callable[[Term], str]


def record_for_highlight(a: ExpressionAnalyzer, column: tree.Node, term: Term | None) -> None:
    """Note that the column is searched, and what ``highlight`` is to mark in it."""
    if (identity := identify_column(a, column)) is not None:
        a.context.searched_terms.setdefault(identity, []).extend(() if term is None else (term,))


class RowTests:
    """Builds the tests for the conditions of one search, and collects the notices about them."""

    def __init__(
        self, a: ExpressionAnalyzer, column: tree.Node, fields: Fields, *, is_filter: bool, is_stored: bool
    ) -> None:
        self._a = a
        self._column = column
        self._fields = fields
        self._words = a.context.search_words
        #: True if the search has the same effect whether it is NULL or false.
        self._is_filter = is_filter
        self._is_stored = is_stored
        #: False while older nodes lack the functions for terms. Regular expressions and casts then replace them.
        self._has_term_tests = a.context.target.has_term_tests
        self.notices: list[str] = []

    def build(self, condition: Condition, *, is_wanted: bool) -> Expression:
        """Return the test of a row for a condition. ``is_wanted`` is False below an odd number of NOTs."""
        match condition:
            case AllOf(operands) | AnyOf(operands):
                parts = [self.build(operand, is_wanted=is_wanted) for operand in operands]
                return _any_of(parts) if isinstance(condition, AnyOf) else _all_of(parts)
            case Not(operand):
                # Unlike SQL's NOT, this keeps the rows in which a field is NULL.
                return self._call("op_is_distinct_from", self.build(operand, is_wanted=not is_wanted), _TRUE)
            case Term(field=None):
                return self._test_bare_term(condition, is_wanted=is_wanted)
            case Term() if condition.operator == NETWORK:
                return self._test_network(condition)
            case Term():
                return self._test_fields(condition, is_wanted=is_wanted)
            case _:
                assert_never(condition)

    def keep_nulls(self, column: tree.Node, lookup: Expression, without_index: Expression) -> Expression:
        """Return a lookup in a column's index that is NULL where the same search without an index is.

        MATCH is false for a NULL text, so ``NOT search(body, 'x')`` would keep that row only if ``body`` has an index.
        A view keeps that meaning, because its results may be stored.
        """
        if self._is_filter:
            return lookup
        if self._is_stored:
            self.notices.append(
                "In a view, a search through a full-text index is false for a NULL text, and without the index it is "
                "NULL. To exclude rows, negate within the text, as in '-word'"
            )
            return lookup
        is_null = Call("op_isnull", (self._a.analyze(column),), BOOLEAN)
        return Case((Branch(is_null, without_index),), lookup, BOOLEAN)

    def _call(self, name: str, *arguments: Expression | str) -> Expression:
        spend_steps(len(arguments))
        values = [Literal(argument, TEXT) if isinstance(argument, str) else argument for argument in arguments]
        return self._a.call(name, values, self._column)

    def _in_any_place(self, tests: Sequence[Expression]) -> Expression:
        """Combine the tests of one term in several columns or keys. The result is NULL only if all of them are.

        With OR, ``NOT search_record(body, 'x')`` would drop each row that has a NULL anywhere. Filters keep the OR,
        which the indexes understand. So does the ``search`` of a view, whose results a rollup may have stored.
        """
        if self._is_filter or self._fields.is_basic or not tests:
            return _any_of(tests)
        return build_balanced_tree("greatest", list(tests))

    # --- words ---

    def _test_bare_term(self, term: Term, *, is_wanted: bool) -> Expression:
        a = self._a
        fields = self._fields
        if term.operator == REGEX:
            return self._match_regex(cast_to(a.context, a.analyze(self._column), TEXT), term)
        if term.unknown_field is not None:
            text = self._words.read(term)
            self.notices.append(f"There is no field {term.unknown_field}, so {text} is searched as text")
        tests = [self._find_words(self._column, term, is_wanted=is_wanted)]
        if not fields.is_record or self._words.ask(term, is_blank):
            if fields.is_of_logs and is_wanted and self._words.ask(term, _looks_like_field_value):
                self.notices.append(
                    "search looks for words only in its column. To find ids and the values of other fields too, use "
                    "search_record, or write field:value"
                )
            return tests[0]
        for field in fields.top_level:
            kind = innermost(field.type)
            if kind.kind in _WORD_KINDS and not self._is_searched(field):
                tests.append(self._has_term(a.analyze(field.node), term))
                if kind.kind == TypeKind.OBJECT and self._words.ask(term, _is_changed_by, _spell_as_json):
                    tests.append(self._has_term(a.analyze(field.node), term, _spell_as_json))
            elif kind.is_integer and field.column[-1] not in _BOOKKEEPING and self._words.matches(term, INTEGER):
                tests += filter(None, [self._test_typed(field, term, is_wanted=is_wanted)])
        return self._in_any_place(tests)

    def _is_searched(self, field: Field) -> bool:
        if field.keys and isinstance(self._column, tree.Name):
            return False
        return self._a.analyze(field.node) == self._a.analyze(self._column)

    def _find_words(self, column: tree.Node, term: Term, *, is_wanted: bool) -> Expression:
        """Return the test that a text has a word or a phrase."""
        a = self._a
        if self._words.ask(term, is_blank):
            if term.has_wildcards:
                return _TRUE
            return a.analyze(tree.Binary("=", column, tree.StringLiteral(self._words.read(term))))
        if is_wanted:
            record_for_highlight(a, column, term)
        analyzer = None if term.has_wildcards else find_index_analyzer(a, column)
        if (
            analyzer is not None
            and not is_builtin(analyzer, *PLAIN_ANALYZERS)
            and _has_tokens(analyzer, self._words.read(term))
        ):
            # This analyzer was chosen to decide which words are alike, for example by their stems.
            phrase = tree.MatchNode(((column, None),), tree.StringLiteral(self._words.read(term)), "phrase")
            return self.keep_nulls(column, a.analyze(phrase), Literal(None, BOOLEAN))
        text = cast_to(a.context, a.analyze(column), TEXT)
        if self._has_term_tests:
            return self._has_term(text, term)
        wanted = analyze_term(self._words.read(term), has_wildcards=term.has_wildcards, is_first_version=True)
        return self._call("_postgres_match", self._call("regexp_replace", text, COLORS, ESCAPE, "g"), wanted.regex)

    def _has_term(self, value: Expression, term: Term, spelling: _Spelling = get_value) -> Expression:
        return self._call(HAS_TERM, value, spell_terms(self._a, spelling, term), Literal(term.has_wildcards, BOOLEAN))

    def _wants_words(self, term: Term) -> bool:
        """Return True if a term finds words within any field, and not only within the texts that have an index."""
        return (
            self._fields.is_record
            and term.operator == ":"
            and not term.is_whole
            and not self._words.ask(term, is_blank)
        )

    def _match_regex(self, text: Expression, term: Term, *, ignores_case: bool = False) -> Expression:
        leave_event_loop()
        regex = self._words.read(term)
        if ignores_case and not regex.startswith("(?i"):
            regex = "(?i)" + regex
        try:
            evaluate_expression(self._call("_postgres_match", "", regex), NO_COLUMNS, NO_STATEMENT)
        except CrateError as error:
            raise InvalidSearch.at(term.position, error.message) from error
        return self._call("_postgres_match", text, regex)

    # --- fields ---

    def _test_fields(self, term: Term, *, is_wanted: bool) -> Expression:
        """Return the test that any of the fields with the term's name has its value."""
        name = term.field
        assert name is not None
        first, *others = fields = self._fields.find(name)
        tests = self._test_field(first, term, is_wanted=is_wanted, is_alone=not others)
        is_time = first.type.kind in DATETIME_KINDS
        if is_time and not first.keys and any(other.keys for other in others):
            # A key that shares its name with the column of times is usually a duration.
            if self._words.matches(term, _DURATION):
                tests = []
            elif tests and term.operator in ORDERINGS and name in self._fields.columns:
                others = []
        advice = ""
        if is_time and not tests and not (others and self._words.matches(term, _DURATION)):
            advice = f". Write a date or a time, as in {name}>=2026-03-01T10:00:00Z"
            self.notices.append(f"In this search, {self._describe_mismatch(first, term)}{advice}")
        tests += [test for field in others for test in self._test_field(field, term, is_wanted=is_wanted)]
        if not tests and not term.is_tentative:
            value = self._words.read(term)
            if value in ("and", "or", "not"):
                advice += f". For the operator, write {value.upper()}"
            raise InvalidSearch.at(term.position, self._describe_mismatch(first, term) + advice)
        self._note_surprises(name, term, fields)
        if self._words.ask(term, _is_any_value) and not self._is_filter and any(map(self._fields.has_any_type, fields)):
            # The text of a missing key is NULL, but whether the key exists is always known.
            return self._call("coalesce", _any_of(tests), Literal(False, BOOLEAN))
        if self._is_filter and any(map(self._fields.is_in_elements, fields)) and self._needs_words(term):
            return _all_of([self._test_roughly(fields, term), _any_of(tests)])
        return self._in_any_place(tests)

    def _needs_words(self, term: Term) -> bool:
        """Return True if only a field that has the words of a term can match it."""
        is_plain = term.operator in (":", EXACT) and not term.has_wildcards
        return is_plain and self._has_term_tests and self._words.ask(term, _is_visible)

    def _test_roughly(self, fields: Sequence[Field], term: Term) -> Expression:
        """Return a test that passes all matching rows, and looks for the term in whole arrays instead of in one key.

        A scan answers this from its columns, so that only the events of the remaining rows have to be decoded.
        """
        tests = []
        for field in fields:
            if self._fields.is_in_elements(field):
                tests.append(self._has_term(self._a.analyze(tree.Name(field.column)), term))
            else:
                tests += self._test_field(field, term, is_wanted=False)
        return _any_of(tests)

    def _test_network(self, term: Term) -> Expression:
        """Return the test that any of the fields with the term's name has an address in its network."""
        network = parse_network(self._words.read(term))
        assert term.field is not None
        assert network is not None
        leave_event_loop()
        texts = []
        for field in self._fields.find(term.field):
            if self._fields.has_any_type(field):
                texts += self._read_texts(field, term)
            elif innermost(field.type).kind in _ADDRESS_KINDS:
                value = self._a.analyze(field.node)
                is_array = value.type.element is not None
                texts.append(self._call("array_to_string", value, SEPARATOR) if is_array else Cast(value, TEXT))
        if isinstance(network, IPv4Network):
            return self._in_any_place([self._call("_postgres_match", text, spell_as_regex(network)) for text in texts])
        self.notices.append(f"Only a value that is one address, without a port, is found in {network}")
        return self._in_any_place([self._call("op_<<", Cast(text, IP, is_try=True), str(network)) for text in texts])

    def _describe_mismatch(self, field: Field, term: Term) -> str:
        value = self._words.read(term)
        return f'the field {term.field} has the type {field.type.name}, so it cannot be compared with "{value}"'

    def _note_surprises(self, name: str, term: Term, fields: Sequence[Field]) -> None:
        """Add a notice if the test of a name's fields may find other records than its author expects."""
        first = fields[0]
        if term.operator in ORDERINGS and not (term.is_tentative or self._words.matches(term, NUMBER)):
            if first.type.is_numeric:
                value = self._words.read(term)
                self.notices.append(f'{name} has numbers, but "{value}" is none, so they are compared as texts')
        if term.operator in ORDERINGS and innermost(first.type).kind == TypeKind.TEXT:
            self._note_order_of_texts(name, term, first)
        if term.operator == ":" and first.type.is_timestamp and self._words.matches(term, _PERIOD):
            self.notices.append(f"{name} is compared with one instant. For a period, write {name}>=start {name}<end")
        if not self._fields.is_record and not term.is_quoted and self._fields.is_vague_name(name):
            advice = "To search only for this text, put it in double quotes"
            self.notices.append(f"{name} stands for the column {first.column[-1]} here. {advice}")
        if all(field.type == UNDEFINED for field in fields) and not self._fields.is_full and name in self._fields:
            if self._fields.is_of_logs and not name.startswith("scope"):
                self.notices.append(f"There is no field {name} in the schema, so few records can have it")
        elif first.keys and _PROSE_FIELD.search(name) and self._fields.is_of_logs and not self._fields.is_record:
            if term.operator == ":" and not (term.has_wildcards or term.is_whole or term.is_tentative):
                advice = f"For a part of it, write {name}:*part*, or use search_record"
                self.notices.append(f"search compares the whole value of {name}. {advice}")

    def _note_order_of_texts(self, name: str, term: Term, field: Field) -> None:
        """Add a notice if a field of texts is compared with a number or an address, as "250ms" is with 100."""
        if self._fields.is_of_logs and self._fields.is_level(field) and self._words.ask(term, _number_level):
            return
        if self._words.matches(term, NUMBER) and not _UNITLESS_FIELD.search(name):
            self.notices.append(f'{name} has texts. Only those that are plain numbers are compared, so "250ms" is not')
        elif self._words.matches(term, _ADDRESS):
            advice = f"For a network, write {name}:10.0.0.0/8 in search_record"
            self.notices.append(f"{name} has texts, so its addresses are compared alphabetically. {advice}")

    def _test_field(self, field: Field, term: Term, *, is_wanted: bool, is_alone: bool = False) -> list[Expression]:
        """Return tests of which one holds if a field has the value. There are none if it cannot have such a value."""
        fields = self._fields
        if not field.keys and fields.is_doubtful(term.field or ""):
            if term.has_wildcards or term.operator not in (":", EXACT):
                return []
            term = replace(term, operator=EXACT)
        elif term.is_whole and term.operator == ":" and fields.is_searched_message(term.field or ""):
            term = replace(term, operator=EXACT)  # A pasted "event=login" does not mean each line with that word.
        if fields.is_of_logs and field == fields.columns[SEVERITY_TEXT] and not self._words.ask(term, _is_any_value):
            if field.type == TEXT and not self._has_words(field):
                return self._test_severity(field, term)
        if not fields.has_any_type(field):
            if fields.is_of_logs and not is_alone and field.type == TEXT and not self._has_words(field):
                # Within an OR, indexes can answer this test, but no plain comparison.
                return list(
                    filter(None, [self._test_text(self._a.analyze(field.node), term, is_level=fields.is_level(field))])
                )
            return list(filter(None, [self._test_typed(field, term, is_wanted=is_wanted)]))
        if fields.is_level(field) and term.operator in ORDERINGS and fields.is_of_logs:
            if number_severity(self._words.read(term)):
                return []  # Only the column knows the order of the levels.
        typed = self._test_typed(field, term, is_wanted=is_wanted) if self._needs_type(field, term) else None
        if typed is not None and term.operator in ORDERINGS and innermost(field.type).kind in _OTHER_ORDERS:
            return [typed]
        texts = [self._test_text(text, term, is_level=fields.is_level(field)) for text in self._read_texts(field, term)]
        return list(filter(None, [typed, *texts]))

    def _needs_type(self, field: Field, term: Term) -> bool:
        """Return True if a key's sub-column may have the term's value in a row whose text for that key does not."""
        kind = innermost(field.type)
        if kind == UNDEFINED or kind.kind == TypeKind.OBJECT or term.operator == REGEX:
            return False
        if kind not in _JSON_TYPES or self._has_words(field) or not self._has_term_tests:
            return True
        if term.operator in ORDERINGS or term.has_wildcards or kind == TEXT:
            return False
        if kind == BOOLEAN:
            # TRUE and yes are true too, but that says nothing about words or about a text in quotes.
            return not (term.is_quoted or self._wants_words(term) or self._words.read(term) in ("true", "false"))
        if self._words.ask(term, _is_rounded_as_double):
            return False  # A comparison with doubles would round it.
        return not self._words.matches(term, _PLAIN_NUMBER)  # 1e3 is also 1000.

    def _read_texts(self, field: Field, term: Term) -> list[Expression]:
        """Return a key's value as text. Older nodes have to decode each object for that, and leave arrays as JSON."""
        name = ".".join(field.keys)
        if self._fields.is_record and term.operator == ":" and not term.is_whole and not self._fields.is_column(name):
            name += AND_BELOW
        if self._fields.is_in_elements(field) and self._has_term_tests and not self._a.context.target.has_element_texts:
            # The field_text of older nodes takes only an object, but looks into the arrays within it.
            wrapped = tree.ObjectNode((("elements", tree.Name(field.column)),))
            return [self._call(FIELD_TEXT, self._a.analyze(wrapped), f"elements.{name}")]
        if self._has_term_tests:
            return [self._call(FIELD_TEXT, self._a.analyze(tree.Name(field.column)), name)]
        document = tree.CastNode(tree.Name(field.column), tree.TypeName("jsonb"))
        paths = (tuple(map(tree.StringLiteral, path)) for path in dict.fromkeys([field.keys, tuple(name.split("."))]))
        return [self._a.analyze(tree.Binary("#>>", document, tree.ArrayNode(path))) for path in paths]

    def _test_text(self, text: Expression, term: Term, *, is_level: bool) -> Expression | None:
        """Return the test of a text that may stand for values of any type, as a result of ``field_text`` does."""
        ignores_case = is_level and term.operator != EXACT
        if term.operator == REGEX:
            return self._match_regex(text, term, ignores_case=ignores_case)
        if term.operator in ORDERINGS:
            return None if term.has_wildcards else self._compare_text(text, term.operator, term)
        symbol = "like" if term.has_wildcards else "="
        if ignores_case and (term.has_wildcards or not self._words.ask(term, _has_asterisk)):
            symbol = "ilike"
        is_equal = self._compare_text(text, symbol, term)
        if self._words.ask(term, _is_changed_by, _spell_within_field):
            is_equal = _any_of([is_equal, self._compare_text(text, symbol, term, _spell_within_field)])
        if is_level or not self._wants_words(term):
            # The test of words decides nothing here, but the filters of blocks can answer it.
            has_words = self._has_term_tests and symbol == "=" and self._words.ask(term, _is_visible)
            return _all_of([is_equal, self._has_term(text, term)]) if has_words else is_equal
        if self._words.ask(term, _begins_number):
            # A number has no words: 5 finds "try 5", but neither 0.5 nor -5.
            is_word = self._compare_text(text, "words", term)
            return _all_of([_any_of([is_equal, is_word]), self._has_term(text, term)])
        # Within a whole value, a wildcard may also stand for blanks.
        has_inner_wildcard = self._words.ask(term, _has_inner_wildcard)
        return _any_of([is_equal, self._has_term(text, term)]) if has_inner_wildcard else self._has_term(text, term)

    def _compare_text(self, text: Expression, symbol: str, term: Term, spelling: _Spelling = get_value) -> Expression:
        """Return a call of ``_compare_field``, or the same test of a single value for older nodes."""
        if self._has_term_tests:
            return self._call(COMPARE_FIELD, text, symbol, spell_terms(self._a, spelling, term))
        operand = self._words.ask(term, spelling)
        if symbol in ("like", "ilike"):
            regex = ".*".join(map(escape_regex, operand.split("*")))
            return self._call("_postgres_match", text, anchor_regex(("(?s)" if symbol == "like" else "(?is)") + regex))
        if symbol in ORDERINGS and NUMBER.fullmatch(operand):
            return self._call(f"op_{symbol}", Cast(text, DOUBLE, is_try=True), Literal(float(operand), DOUBLE))
        return self._call(f"op_{symbol}", text, operand)

    def _test_severity(self, field: Field, term: Term) -> list[Expression]:
        """Return the tests for a level. Unless the column is named, ``warn`` is also ``WARNING`` and Pino's 40."""
        text = self._a.analyze(field.node)
        tests = list(filter(None, [self._test_text(text, term, is_level=True)]))
        if term.field == SEVERITY_TEXT or term.operator in (EXACT, REGEX):
            return tests
        numbers = self._fields.columns.get(SEVERITY_NUMBER)
        least = self._words.ask(term, _number_level)
        if least is None or numbers is None or not numbers.type.is_integer:
            return tests
        # "error" stands for ERROR to ERROR4, which are 17 to 20, but "error2" only for 18.
        is_whole_level = least % _NUMBERS_PER_LEVEL == 1
        most = least + _NUMBERS_PER_LEVEL - 1 if is_whole_level else least

        def compare(symbol: str, number: int) -> Expression:
            return self._call(f"op_{symbol}", self._a.analyze(numbers.node), Literal(number, numbers.type))

        if term.operator in ORDERINGS:
            return [compare(term.operator, least if term.operator in (">=", "<") else most)]
        is_unnamed = self._call("op_is_distinct_from", self._compare_text(text, "like", term, _spell_any_value), _TRUE)
        return [*tests, compare("=", least), _all_of([compare(">", least), compare("<=", most), is_unnamed])]

    def _has_words(self, field: Field) -> bool:
        """Return True for a text in which ``search`` finds words. It compares other texts as a whole."""
        if field.type.kind != TypeKind.TEXT:
            return False
        is_message = self._fields.is_of_logs and field == self._fields.columns[BODY]
        return is_message or self._is_searched(field) or find_index_analyzer(self._a, field.node) is not None

    def _test_typed(self, field: Field, term: Term, *, is_wanted: bool) -> Expression | None:
        """Return the test of a column or sub-column, or None if the term's value makes no sense for its type."""
        a = self._a
        node = field.node
        kind = innermost(field.type).kind
        if self._words.ask(term, _is_any_value):
            return a.analyze(tree.IsNull(node, is_negated=True))
        if term.operator == ":" and self._has_words(field):
            return self._find_words(node, term, is_wanted=is_wanted)
        if field.type == UNDEFINED:
            node = tree.CastNode(node, tree.TypeName("text"), is_try=True)
        value = a.analyze(node)
        if value.type.kind == TypeKind.TEXT and self._fields.is_level(field) and term.operator in (":", REGEX):
            # In other tables than logs, a level may be anything, such as the floors "b" and "B".
            if self._fields.is_record or self._fields.is_of_logs or self._words.ask(term, _names_severity):
                return self._test_text(value, term, is_level=True)
        if self._wants_words(term) and kind in _PROSE_KINDS:
            is_text = value.type.kind == TypeKind.TEXT
            return self._test_text(value, term, is_level=False) if is_text else self._has_term(value, term)
        if term.operator == REGEX:
            if value.type.element is not None:
                return self._match_regex(self._call("array_to_string", value, SEPARATOR), term)
            return self._match_regex(a.analyze(tree.CastNode(node, tree.TypeName("text"))), term)
        try:
            return self._compare(node, value.type, term)
        except CrateError:
            return None

    def _compare(self, node: tree.Node, kind: DataType, term: Term) -> Expression | None:
        """Return the comparison of a field, or of any element of an array. Raises CrateError for a wrong value."""
        a = self._a
        element = innermost(kind)
        depth = int(kind.kind == TypeKind.ARRAY)
        operator = "=" if term.operator == ":" else term.operator
        if kind == TEXT and operator == "=" and not term.has_wildcards:
            return a.analyze(tree.Binary("=", node, self._words.spell(get_value, term)))
        if element.is_numeric and not term.has_wildcards and not self._words.matches(term, NUMBER):
            return None
        # From here on, the value itself decides the types of the comparison, and whether it is valid.
        value = self._words.read(term)
        constant: tree.Node = tree.StringLiteral(value)
        if element.kind == TypeKind.OBJECT or (term.has_wildcards and operator in ORDERINGS):
            return None
        if depth and kind.element != element:
            node = tree.Function(("array_unnest",), (node,))
        if term.has_wildcards:
            if element.kind != TypeKind.TEXT:
                node = tree.CastNode(node, tree.TypeName("text", depth=depth))
            if depth:
                # LIKE ANY would read the elements as patterns, so they are joined with a control character.
                joined = a.call("array_to_string", [a.analyze(node), Literal("\x1f", TEXT)], node)
                regex = r"[^\x1f]*".join(map(re.escape, value.split("*")))
                return a.call("_postgres_match", [joined, Literal(rf"(?:\A|\x1f){regex}(?:\Z|\x1f)", TEXT)], node)
            pattern = tree.StringLiteral(value.translate(_LIKE_SYMBOLS))
            return a.analyze(tree.Like(node, pattern, None, is_negated=False, is_insensitive=False))
        if element.kind == TypeKind.IP and "/" in value and operator == "=" and not depth:
            evaluate_expression(a.analyze(tree.Binary("<<", _ANY_ADDRESS, constant)), NO_COLUMNS, NO_STATEMENT)
            return a.analyze(tree.Binary("<<", node, constant))
        if element.kind == TypeKind.TEXT and NUMBER.fullmatch(value) and operator in ORDERINGS:
            # Many programs log numbers as strings, and "90" is not more than "500".
            node = tree.CastNode(node, tree.TypeName("double", depth=depth), is_try=True)
            constant = _read_number(value)
        elif element.is_numeric:
            constant = _read_number(value)
        elif element.kind != TypeKind.TEXT:
            a.context.fold([cast_to(a.context, a.analyze(constant), element)])
        if depth:
            return a.analyze(tree.Quantified(MIRRORED_COMPARISONS[f"op_{operator}"][3:], constant, "any", node))
        return a.analyze(tree.Binary(operator, node, constant))


def _any_of(tests: Sequence[Expression]) -> Expression:
    return build_balanced_tree("op_or", list(tests) or [Literal(False, BOOLEAN)])


def _all_of(tests: Sequence[Expression]) -> Expression:
    return build_balanced_tree("op_and", list(tests))


def _spell_as_json(term: Term) -> str:
    """Return the text that an object has for a number like ``1e-05`` or ``9.50``, and any other value as it is."""
    return msgspec.json.encode(float(term.value)).decode() if _FRACTION.fullmatch(term.value) else term.value


def _spell_any_value(_term: Term) -> str:
    return "*"


def _spell_within_field(term: Term) -> str:
    return term.value.replace(SEPARATOR, INNER_SEPARATOR)


def _is_changed_by(term: Term, spelling: _Spelling) -> bool:
    return spelling(term) != term.value


def _looks_like_field_value(term: Term) -> bool:
    return bool(_FIELD_VALUE.search(term.value)) and not re.search(r"[\s:=<>]", term.value)


def _is_rounded_as_double(term: Term) -> bool:
    return bool(INTEGER.fullmatch(term.value)) and float(term.value) != int(term.value)


def _begins_number(term: Term) -> bool:
    return bool(NUMBER.fullmatch(term.value.rstrip("*") if term.has_wildcards else term.value))


def _has_asterisk(term: Term) -> bool:
    return "*" in term.value


def _has_inner_wildcard(term: Term) -> bool:
    return term.has_wildcards and "*" in term.value.strip("*")


def _is_visible(term: Term) -> bool:
    return term.value.isprintable() and not is_blank(term)


def _number_level(term: Term) -> int | None:
    """Return OpenTelemetry's number for a level such as ``warn`` or ``40``, or None if the term names no level."""
    if term.operator in ORDERINGS and len(term.value) == 1:
        return number_severity(term.value)  # The digits of syslog count downwards, so they cannot be compared.
    return number_severity(name_level(term.value) or term.value)


def _names_severity(term: Term) -> bool:
    return len(term.value) > 1 and number_severity(term.value) is not None


def _is_any_value(term: Term) -> bool:
    return term.operator not in ORDERINGS and term.has_wildcards and not term.value.strip("*")


def is_blank(term: Term) -> bool:
    """Return True for a term that has only blanks and wildcards."""
    return not (term.value.replace("*", "") if term.has_wildcards else term.value).strip()


def _read_number(value: str) -> tree.Node:
    digits = tree.NumberLiteral(value.lstrip("+-"))
    return tree.Unary("-", digits) if value.startswith("-") else digits


def _has_tokens(analyzer: AnalyzerDefinition, text: str) -> bool:
    """Return False if the analyzer drops the whole text, as it does a stop word."""
    leave_event_loop()
    from cratepy.functions.analysis.index_analyzers import get_analyzer  # imports tantivy

    return bool(get_analyzer(analyzer).tokens(text))
