"""Analyzes ``search`` and ``search_record`` into MATCH and tests of rows, so that no later step knows of them.

What the predicate becomes depends on the text. If that is a parameter, the plan has only a placeholder, and the session
asks for another plan once it has the value (``SessionView.search_texts``). For example, ``timeout -service:api``
becomes ``MATCH(body, 'timeout') AND (service = 'api') IS DISTINCT FROM TRUE``.
"""

from __future__ import annotations

from functools import partial
from typing import Final, NamedTuple

import msgspec

from cratepy import limits
from cratepy.errors import InvalidSearch, SQLParseError, UnsupportedFeature
from cratepy.functions.analysis.analyzers import LOGS_ANALYZER, is_builtin
from cratepy.functions.analysis.match_options import FORMULA
from cratepy.functions.analysis.search_terms import SEARCH_RECORD, SearchTerm, analyze_term
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION, Formula
from cratepy.model.plan.expressions import Call, Expression, Literal, Parameter
from cratepy.model.plan.walk import has_columns, subexpressions, transform
from cratepy.resources.work_budget import spend_steps
from cratepy.sql.analyze.expression.compound import build_balanced_tree
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.matching import (
    PLAIN_ANALYZERS,
    add_index_lookup,
    find_index_analyzer,
    may_lack_row,
    spell_terms,
)
from cratepy.sql.analyze.expression.search_fields import Fields, SearchedSchema, find_searched_schema
from cratepy.sql.analyze.expression.search_tests import RowTests, is_blank, record_for_highlight
from cratepy.sql.analyze.expression.search_values import add_meanings
from cratepy.sql.parse import tree
from cratepy.sql.parse.search_readings import Reading, list_terms, read_despite, read_search
from cratepy.sql.parse.search_syntax import AllOf, AnyOf, Condition, Not, Term, parse_search
from cratepy.types.data_types import BOOLEAN, TypeKind

_TRUE: Final = Literal(True, BOOLEAN)


class _Index(NamedTuple):
    """An index with the analyzer ``logs`` or ``standard``, and the version that its table declares."""

    is_for_logs: bool
    version: int


def analyze_search(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze a call of ``search`` or ``search_record``. Raises InvalidSearch for a mistake in its text."""
    if a.clause in ("DEFAULT", "CHECK", "a generated column"):
        # A table's stored expressions have to show which columns they read.
        raise UnsupportedFeature(f"search cannot be used in {a.clause}")
    placeholder = a.call(node.name[-1], [a.analyze(argument) for argument in node.arguments], node)
    assert isinstance(placeholder, Call)
    record_for_highlight(a, node.arguments[0], None)
    argument = placeholder.arguments[1]
    text = _compute_text(a, argument)
    if text is None:
        return placeholder
    if text.value is None:
        return Literal(None, BOOLEAN)
    return _analyze_text(a, node, text.value, argument)


def _compute_text(a: ExpressionAnalyzer, text: Expression) -> Literal | None:
    """Return the text of a search, or None if it needs parameters whose values are not known yet."""
    if has_columns(text):
        raise UnsupportedFeature("The text of search must be a constant or a parameter")
    parameters = [part for part in subexpressions(text) if isinstance(part, Parameter)]
    if any(parameter.type.kind != TypeKind.TEXT for parameter in parameters):
        raise SQLParseError("A parameter in the text of search must be a string")
    known = dict(a.context.session.search_texts)
    if unknown := {parameter.index for parameter in parameters} - set(known):
        a.context.search_parameters |= unknown
        return None
    if parameters and not isinstance(text, Parameter):
        a.context.search_words.is_reusable = False
    text = transform(
        text, lambda child: Literal(known[child.index], child.type) if isinstance(child, Parameter) else child
    )
    (text,) = a.context.fold([text])
    if not isinstance(text, Literal):
        raise UnsupportedFeature("The text of search must be a constant or a parameter")
    return text


def _analyze_text(a: ExpressionAnalyzer, node: tree.Function, text: str, argument: Expression) -> Expression:
    """Parse the text of a search, which is the value of ``argument``, and translate it."""
    column = node.arguments[0]
    words = a.context.search_words
    is_stored = bool(a.context.open_views) or (a.context.is_ddl and not a.context.stores_rows)
    is_record = node.name[-1] == SEARCH_RECORD
    schema = find_searched_schema(a, column)
    fields = Fields(schema, is_record=is_record, is_basic=is_stored and not is_record)

    parse = partial(_parse, schema, is_record=is_record, is_stored=is_stored)
    condition, notices = _read_stored_search(a, schema, text, fields) if fields.is_basic else parse(text)
    if isinstance(argument, Parameter):
        condition = words.hide_parameter(argument.index, (condition, notices), parse)
    else:
        condition = words.hide(condition)

    tests = RowTests(a, column, fields, is_filter=id(node) in a.filter_operands, is_stored=is_stored)
    translator = _Translator(a, column, fields, tests)
    try:
        expression = translator.translate(condition)
    except InvalidSearch as error:
        if is_record or is_stored:
            raise
        words.is_reusable = False
        condition, notices = read_despite(error, text, fields, is_stored=False)
        expression = translator.translate(words.hide(condition))
    if not a.context.open_views:
        a.context.notices.extend(dict.fromkeys((*notices, *tests.notices)))
    return expression


def _parse(schema: SearchedSchema, text: str, *, is_record: bool, is_stored: bool) -> Reading:
    spend_steps(len(text))
    fields = Fields(schema, is_record=is_record, is_basic=False)
    return add_meanings(read_search(text, fields, is_record=is_record, is_stored=is_stored), fields)


def _read_stored_search(a: ExpressionAnalyzer, schema: SearchedSchema, text: str, fields: Fields) -> Reading:
    """Parse the ``search`` of a view, and tell its author if the text means something else in a query."""
    spend_steps(len(text))
    if a.context.open_views:
        return parse_search(text, fields, is_stored=True), []
    in_query, notices = _parse(schema, text, is_record=False, is_stored=True)
    advice = "In a view, search has only the basic syntax and the declared names. Use search_record for the others"
    try:
        condition = parse_search(text, fields, is_stored=True)
    except InvalidSearch as error:
        raise InvalidSearch.at(error.search_position or 1, f"this works only in a query. {advice}") from error
    return condition, notices if condition == in_query else [advice]


class _Translator:
    """Translates the parsed text of one search into an expression."""

    def __init__(self, a: ExpressionAnalyzer, column: tree.Node, fields: Fields, tests: RowTests) -> None:
        self._a = a
        self._column = column
        self._fields = fields
        self._tests = tests

    def translate(self, search: Condition) -> Expression:
        """Return the expression for a search.

        Each conjunct becomes a MATCH that finds all its rows, if an index can, and a test of the rows unless that finds
        no others. A MATCH is never put below OR or NOT, where a scan would have to read all rows first.
        """
        parts: list[Expression] = []
        for conjunct in _list_conjuncts(search):
            test = self._tests.build(conjunct, is_wanted=True)
            column = self._find_text(next(list_terms(conjunct))) or self._column
            lookup, is_exact = self._look_up(conjunct, column)
            if lookup is not None:
                parts.append(self._tests.keep_nulls(column, lookup, test))
            if not is_exact:
                parts.append(test)
        return build_balanced_tree("op_and", parts or [_TRUE])

    def _look_up(self, conjunct: Condition, column: tree.Node) -> tuple[Expression | None, bool]:
        """Return a MATCH that finds all rows of a condition or None, and whether it finds no others."""
        a = self._a
        analyzer = find_index_analyzer(a, column) if a.clause in ("WHERE", "ON") else None
        if not is_builtin(analyzer, *PLAIN_ANALYZERS) or not a.context.target.has_match_formulas:
            return None, False
        assert analyzer is not None
        index = _Index(is_builtin(analyzer, LOGS_ANALYZER), analyzer.version)
        indexed, is_exact = self._find_indexed_part(conjunct, column, index=index)
        if indexed is None:
            return None, False
        kind: str | None = FORMULA
        if isinstance(indexed, Term):
            kind, _ = a.context.search_words.ask(indexed, _describe_lookup, index)
        assert kind is not None
        text = spell_terms(a, partial(_spell_lookup, indexed, index=index), *list_terms(indexed))
        return add_index_lookup(a, column, text, kind), is_exact

    def _find_text(self, term: Term) -> tree.Node | None:
        """Return the one text in which a term looks for words, or None if it does something else."""
        if term.operator != ":":
            return None
        if term.field is None:
            return None if self._fields.is_record else self._column
        field, *others = self._fields.find(term.field)
        if others or field.type.kind != TypeKind.TEXT or self._fields.has_any_type(field):
            return None
        if self._a.analyze(field.node) == self._a.analyze(self._column):
            return self._column
        return None if find_index_analyzer(self._a, field.node) is None else field.node

    def _find_indexed_part(
        self, condition: Condition, column: tree.Node, *, index: _Index
    ) -> tuple[Condition | None, bool]:
        """Return the part of a condition that the column's index can test, or None, and whether that suffices.

        For ``a OR (b status:500)`` this is ``a OR b``, which does not suffice.
        """
        if isinstance(condition, Term):
            if self._find_text(condition) != column:
                return None, False
            kind, is_exact = self._a.context.search_words.ask(condition, _describe_lookup, index)
            return (condition, is_exact) if kind else (None, False)
        operands = (condition.operand,) if isinstance(condition, Not) else condition.operands
        parts = [self._find_indexed_part(operand, column, index=index) for operand in operands]
        indexed = tuple(part for part, _ in parts if part is not None)
        is_exact = all(is_part_exact for _, is_part_exact in parts)
        match condition:
            case Not() if is_exact and not may_lack_row(self._a, column):
                return Not(indexed[0]), True
            case AnyOf() if len(indexed) == len(parts):
                return AnyOf(indexed), is_exact
            case AllOf() if indexed:
                return AllOf(indexed), is_exact
        return None, False


def _list_conjuncts(condition: Condition) -> list[Condition]:
    if isinstance(condition, AllOf):
        return [conjunct for operand in condition.operands for conjunct in _list_conjuncts(operand)]
    return [condition]


def _describe_lookup(term: Term, index: _Index, /) -> tuple[str | None, bool]:
    """Return the type of the MATCH that finds a term, or None if it has no words, and whether that MATCH suffices."""
    formula, is_exact = _build_term_formula(term, index=index)
    if formula is None:
        return None, False
    if formula.operator != "phrase":
        return FORMULA, is_exact
    return "phrase" if " " in formula.text else "best_fields", is_exact


def _spell_lookup(indexed: Condition, *terms: Term, index: _Index) -> str:
    """Return the text of the MATCH for a condition. ``terms`` are its terms with their values, from left to right."""
    remaining = iter(terms)

    def build(condition: Condition) -> Formula:
        if isinstance(condition, Term):
            formula, _ = _build_term_formula(next(remaining), index=index)
            assert formula is not None
            return formula
        if isinstance(condition, Not):
            return Formula("not", "", (build(condition.operand),))
        return Formula("or" if isinstance(condition, AnyOf) else "and", "", tuple(map(build, condition.operands)))

    formula = build(indexed)
    return formula.text if formula.operator == "phrase" else msgspec.json.encode(formula).decode()


def _build_term_formula(term: Term, *, index: _Index) -> tuple[Formula | None, bool]:
    """Return what the indexed words of a text with the term satisfy, or None, and whether that suffices."""
    if is_blank(term):
        return None, False
    analyze = partial(analyze_term, term.value, has_wildcards=term.has_wildcards)
    formula, is_exact = _build_words_formula(analyze(), is_for_logs=index.is_for_logs)
    if formula is None or term.value.isascii():
        return formula, is_exact
    # An index may have segments of both versions of its analyzer, during REINDEX or in cold partitions.
    first, is_first_exact = _build_words_formula(analyze(is_first_version=True), is_for_logs=index.is_for_logs)
    if first == formula:
        return formula, is_exact and is_first_exact
    if first is None and index.version != FIRST_ANALYZER_VERSION:
        first = Formula("first_version")  # That version has no words for Tamil, for example.
    return None if first is None else Formula("or", "", (formula, first)), False


def _build_words_formula(wanted: SearchTerm, *, is_for_logs: bool) -> tuple[Formula | None, bool]:
    if not wanted.words:
        return None, False
    if is_for_logs and wanted.is_phrase:
        words = [word.text for word in wanted.words[: limits.MATCH_TOKENS_MAX]]
        return Formula("phrase", " ".join(words)), wanted.has_only_words and len(words) == len(wanted.words)
    patterns, is_exact = wanted.make_patterns(are_words_joined=not is_for_logs)
    return Formula("and", "", tuple(Formula("pattern", pattern) for pattern in patterns)), is_exact
