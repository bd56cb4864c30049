"""Analyzes ``search(column, text)`` into MATCH predicates and comparisons, so that no later step knows of it.

What the predicate becomes depends on the text. If that is a parameter, the plan has only a placeholder, and the session
compiles the statement again for each value (``SessionView.search_texts``).
"""

from __future__ import annotations

import functools
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, assert_never

import msgspec

from cratepy import limits
from cratepy.errors import CrateError, InvalidSearch, SQLParseError, UnsupportedFeature
from cratepy.functions.analysis.analyzers import BUILTIN_ANALYZERS, LOGS_ANALYZER
from cratepy.functions.analysis.match_options import FORMULA
from cratepy.functions.analysis.search_terms import HAS_TERM, SEARCH_RECORD, analyze_term
from cratepy.functions.analysis.tokenizers import COLORS, ESCAPE
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.catalog.full_text import AnalyzerDefinition, Formula, subcolumn_path
from cratepy.model.catalog.inferred_types import types_by_keys
from cratepy.model.plan.expressions import MIRRORED_COMPARISONS, Call, Expression, Literal, Parameter
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.walk import has_columns, subexpressions, transform
from cratepy.protocols.node.capabilities import Capability
from cratepy.records import dataclass
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.compound import build_balanced_tree
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.matching import add_index_lookup, find_index_analyzer, identify_column, may_lack_row
from cratepy.sql.analyze.expression.subscripts import may_have_undeclared_keys
from cratepy.sql.analyze.query.scope import Scope, Source, TableSource, matches_qualifier
from cratepy.sql.parse import tree
from cratepy.sql.parse.search_syntax import NUMBER, ORDERINGS, AllOf, AnyOf, Condition, Not, Term, parse_search
from cratepy.types.data_types import BOOLEAN, NUMERIC_KINDS, TEXT, UNDEFINED, DataType, TypeKind, innermost
from cratepy.work_budget import leave_event_loop, spend_steps

_TRUE: Final = Literal(True, BOOLEAN)
#: The analyzers whose indexes can find exactly the words of a search.
_PLAIN_ANALYZERS: Final = tuple(BUILTIN_ANALYZERS[name] for name in (LOGS_ANALYZER, "standard", "default"))
#: Comparing this with a network shows whether the network is valid.
_ANY_ADDRESS: Final = tree.CastNode(tree.StringLiteral("127.0.0.1"), tree.TypeName("ip"))
#: The kinds whose values have no quotes in JSON.
_UNQUOTED_KINDS: Final = NUMERIC_KINDS | {TypeKind.BOOLEAN}
_LIKE_SYMBOLS: Final = str.maketrans({"*": "%", "%": r"\%", "_": r"\_", "\\": r"\\"})


@dataclass(frozen=True, slots=True)
class _Field:
    """A column or a key that a search can name. The type of a key of an object without sub-columns is undefined."""

    column: tuple[str, ...]
    keys: tuple[str, ...]
    type: DataType

    @property
    def node(self) -> tree.Node:
        node: tree.Node = tree.Name(self.column)
        for key in self.keys:
            node = tree.Subscript(node, tree.StringLiteral(key))
        return node


def analyze_search(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze a call of ``search``. Raises InvalidSearch for a mistake in its text."""
    if a.clause in ("DEFAULT", "CHECK", "a generated column"):
        # A table's stored expressions have to show which columns they read.
        raise UnsupportedFeature(f"search cannot be used in {a.clause}")
    placeholder = a.call(node.name[-1], [a.analyze(argument) for argument in node.arguments], node)
    assert isinstance(placeholder, Call)
    column, text = node.arguments[0], placeholder.arguments[1]
    if has_columns(text):
        raise UnsupportedFeature("The text of search must be a constant or a parameter")
    parameters = [part for part in subexpressions(text) if isinstance(part, Parameter)]
    if any(parameter.type.kind != TypeKind.TEXT for parameter in parameters):
        raise SQLParseError("A parameter in the text of search must be a string")
    known = dict(a.context.session.search_texts)
    if unknown := {parameter.index for parameter in parameters} - set(known):
        a.context.search_parameters |= unknown
        _record_for_highlight(a, column, None)
        return placeholder
    text = transform(
        text, lambda child: Literal(known[child.index], child.type) if isinstance(child, Parameter) else child
    )
    (text,) = a.context.fold([text])
    if not isinstance(text, Literal):
        raise UnsupportedFeature("The text of search must be a constant or a parameter")
    _record_for_highlight(a, column, None)
    if text.value is None:
        return Literal(None, BOOLEAN)
    spend_steps(len(text.value))
    fields = _Fields(a, _find_sources(a.scope, column))
    is_stored = bool(a.context.open_views) or (a.context.is_ddl and not a.context.stores_rows)
    condition = parse_search(text.value, fields, is_stored=is_stored)
    return _Translator(a, column, fields, node.name[-1] == SEARCH_RECORD).translate(condition)


def _record_for_highlight(a: ExpressionAnalyzer, column: tree.Node, regex: str | None) -> None:
    """Note that the column is searched, and what ``highlight`` is to mark in it."""
    if (identity := identify_column(a, column)) is not None:
        a.context.searched_terms.setdefault(identity, []).extend(() if regex is None else (regex,))


# --- fields ----------------------------------------------------------------------------------------------------------


def _find_sources(scope: Scope, column: tree.Node) -> Sequence[Source]:
    """Return the FROM item that the searched column belongs to, or all items if the column is computed."""
    while isinstance(column, tree.Subscript):
        column = column.base
    level: Scope | None = scope
    while level is not None and isinstance(column, tree.Name):
        *qualifier, name = column.parts
        for source in level.sources:
            if (not qualifier or matches_qualifier(source, tuple(qualifier))) and source.find(name):
                return [source]
        level = level.parent
    return scope.sources


class _Fields(Mapping[str, list[_Field]]):
    """The fields of some FROM items by their names, which are listed only if the search may have one.

    The key ``b`` of the object ``a`` is ``a.b`` and ``a['b']``. It is also ``b``, unless that is a full name.
    """

    def __init__(self, a: ExpressionAnalyzer, sources: Sequence[Source]) -> None:
        self._a, self._sources = a, sources

    @functools.cached_property
    def _by_name(self) -> dict[str, list[_Field]]:
        full: dict[str, list[_Field]] = {}
        short: dict[str, list[_Field]] = {}
        for source in self._sources:
            qualifier = () if source.alias is None else tuple(filter(None, (source.schema, source.alias)))
            for name, column_type in _list_columns(source):
                for keys, kind in types_by_keys(column_type):
                    spend_steps(1)
                    field = _Field((*qualifier, name), keys, kind)
                    for spelling in {".".join((name, *keys)), subcolumn_path(name, *keys)}:
                        full.setdefault(spelling, []).append(field)
                    if keys:
                        short.setdefault(".".join(keys), []).append(field)
        return short | full

    def __getitem__(self, name: str) -> list[_Field]:
        if (found := self._by_name.get(name)) is not None:
            return found
        for dot in (at for at, character in enumerate(name) if character == "."):
            objects = [
                candidate for candidate in self._by_name.get(name[:dot], ()) if self._has_any_keys(candidate.type)
            ]
            if objects and name[dot + 1 :]:
                # Nothing says whether the dots are in one key or nest, so both are tried.
                paths = dict.fromkeys([(name[dot + 1 :],), tuple(name[dot + 1 :].split("."))])
                return [
                    _Field(candidate.column, (*candidate.keys, *path), UNDEFINED)
                    for candidate in objects
                    for path in paths
                ]
        raise KeyError(name)

    def _has_any_keys(self, kind: DataType) -> bool:
        """Return True for an object that may have keys without sub-columns."""
        return kind.has_untyped_keys or (kind.policy == "dynamic" and may_have_undeclared_keys(self._a, kind))

    def __iter__(self) -> Iterator[str]:
        return iter(self._by_name)

    def __len__(self) -> int:
        return len(self._by_name)


def _list_columns(source: Source) -> list[tuple[str, DataType]]:
    if isinstance(source, TableSource):
        return [(name, source.get_type(name)) for name in source.names()]
    return [(name, value.type) for name, value in source.columns]


# --- conditions ------------------------------------------------------------------------------------------------------


class _Translator:
    """Translates the parsed text of one search into an expression."""

    def __init__(self, a: ExpressionAnalyzer, column: tree.Node, fields: _Fields, is_record: bool) -> None:
        self._is_record = is_record
        self._a, self._column, self._fields = a, column, fields

    def translate(self, search: Condition) -> Expression:
        """Return the expression for a search.

        Each conjunct becomes a MATCH that finds all its rows, if an index can, and a test of the rows unless that finds
        no others. A MATCH is never put below OR or NOT, where a scan would have to read all rows first.
        """
        parts: list[Expression] = []
        for conjunct in _list_conjuncts(search):
            test = self._test(conjunct, is_wanted=True)
            lookup, is_exact = (None, False) if self._is_record else self._look_up(conjunct)
            parts += [test] if lookup is None else [lookup] if is_exact else [lookup, test]
        return build_balanced_tree("op_and", parts or [_TRUE])

    # --- lookups in an index ---

    def _look_up(self, conjunct: Condition) -> tuple[Expression | None, bool]:
        """Return a MATCH that finds all rows of a condition or None, and whether it finds no others."""
        a, first = self._a, _find_first_term(conjunct)
        column = self._find_text(first) or self._column
        analyzer = find_index_analyzer(a, column) if a.clause in ("WHERE", "ON") else None
        if analyzer not in _PLAIN_ANALYZERS or not a.context.all_nodes_have(Capability.MATCH_FORMULAS):
            return None, False
        formula, is_exact = self._build_formula(conjunct, column, is_for_logs=analyzer == _PLAIN_ANALYZERS[0])
        if formula is None:
            return None, False
        if formula.operator == "phrase":
            kind = "phrase" if " " in formula.text else "best_fields"
            return add_index_lookup(a, column, formula.text, kind), is_exact
        return add_index_lookup(a, column, msgspec.json.encode(formula).decode(), FORMULA), is_exact

    def _find_text(self, term: Term) -> tree.Node | None:
        """Return the one text in which a term looks for words, or None if it does something else."""
        if term.field is None:
            return self._column
        field, *others = self._fields[term.field]
        if others or term.operator != ":" or field.type.kind != TypeKind.TEXT:
            return None
        if self._a.analyze(field.node) == self._a.analyze(self._column):
            return self._column
        return None if find_index_analyzer(self._a, field.node) is None else field.node

    def _build_formula(
        self, condition: Condition, column: tree.Node, *, is_for_logs: bool
    ) -> tuple[Formula | None, bool]:
        """Return what the words of a column satisfy if the condition holds, or None, and whether that suffices."""
        if isinstance(condition, Term):
            is_here = self._find_text(condition) == column
            return _build_term_formula(condition, is_for_logs=is_for_logs) if is_here else (None, False)
        operands = (condition.operand,) if isinstance(condition, Not) else condition.operands
        parts = [self._build_formula(operand, column, is_for_logs=is_for_logs) for operand in operands]
        known, is_exact = tuple(part for part, _ in parts if part is not None), all(exact for _, exact in parts)
        if isinstance(condition, Not):
            can_negate = is_exact and not may_lack_row(self._a, column)
            return (Formula("not", "", known), True) if can_negate else (None, False)
        if isinstance(condition, AnyOf):
            return (Formula("or", "", known), is_exact) if len(known) == len(parts) else (None, False)
        return (Formula("and", "", known), is_exact) if known else (None, False)

    # --- tests of rows ---

    def _test(self, condition: Condition, *, is_wanted: bool) -> Expression:
        """Return the test of a row for a condition. ``is_wanted`` is False below an odd number of NOTs."""
        match condition:
            case AllOf(operands) | AnyOf(operands):
                parts = [self._test(operand, is_wanted=is_wanted) for operand in operands]
                return build_balanced_tree("op_or" if isinstance(condition, AnyOf) else "op_and", parts)
            case Not(operand):
                # Unlike SQL's NOT, this keeps the rows in which a field is NULL.
                inner = self._test(operand, is_wanted=not is_wanted)
                return self._a.call("op_is_distinct_from", [inner, _TRUE], self._column)
            case Term(field=None, unknown_field=name):
                if name is not None:
                    notice = f"There is no field {name}, so {condition.value} is searched as text"
                    self._a.context.notices.append(notice)
                found = self._find_words(self._column, condition, is_wanted=is_wanted)
                if not self._is_record or _is_blank(condition):
                    return found
                term = Literal(condition.value, TEXT), Literal(condition.has_wildcards, BOOLEAN)
                tests = [
                    self._a.call(HAS_TERM, [self._a.analyze(field.node), *term], field.node)
                    for fields in self._fields.values()
                    for field in fields
                    if not field.keys and innermost(field.type).kind in (TypeKind.TEXT, TypeKind.OBJECT)
                ]
                return build_balanced_tree("op_or", tests)
            case Term():
                return self._test_fields(condition, is_wanted=is_wanted)
            case _:
                assert_never(condition)

    def _find_words(self, column: tree.Node, term: Term, *, is_wanted: bool) -> Expression:
        """Return the test that a text has a word or a phrase."""
        a = self._a
        if _is_blank(term):
            return _TRUE if term.has_wildcards else a.analyze(tree.Binary("=", column, tree.StringLiteral(term.value)))
        wanted = analyze_term(term.value, has_wildcards=term.has_wildcards)
        if is_wanted:
            _record_for_highlight(a, column, wanted.repeatable_regex)
        analyzer = None if term.has_wildcards else find_index_analyzer(a, column)
        if analyzer is not None and analyzer not in _PLAIN_ANALYZERS and _has_tokens(analyzer, term.value):
            # This analyzer was chosen to decide which words are alike, for example by their stems.
            return a.analyze(tree.MatchNode(((column, None),), tree.StringLiteral(term.value), "phrase"))
        text = cast_to(a.context, a.analyze(column), TEXT)
        text = a.call(
            "regexp_replace", [text, *(Literal(constant, TEXT) for constant in (COLORS, ESCAPE, "g"))], column
        )
        return a.call("_postgres_match", [text, Literal(wanted.regex, TEXT)], column)

    def _test_fields(self, term: Term, *, is_wanted: bool) -> Expression:
        """Return the test that any of the fields with the term's name has its value."""
        assert term.field is not None
        fields = self._fields[term.field]
        tests = [test for field in fields if (test := self._test_field(field, term, is_wanted=is_wanted)) is not None]
        if term.operator == ":" and not term.has_wildcards and self._a.context.tables_with_conflicts:
            # This decodes every object, so a value that fits its key is looked for only if quotes say it is a string.
            others = (
                [field for field in fields if term.is_quoted and field.type.kind in _UNQUOTED_KINDS]
                if tests
                else fields
            )
            tests += [self._test_kept_value(field, term) for field in others if field.keys]
        if not tests and not term.is_tentative:
            problem = f'the field {term.field} has the type {fields[0].type.name}, so it cannot be compared with "'
            raise InvalidSearch.at(term.position, f'{problem}{term.value}"')
        return build_balanced_tree("op_or", tests or [Literal(False, BOOLEAN)])

    def _test_kept_value(self, field: _Field, term: Term) -> Expression:
        """Return the test for a value that does not fit its key's type, which only the object itself can hold."""
        document = tree.CastNode(tree.Name(field.column), tree.TypeName("jsonb"))
        value = tree.Binary("#>>", document, tree.ArrayNode(tuple(map(tree.StringLiteral, field.keys))))
        return self._a.analyze(tree.Binary("=", value, tree.StringLiteral(term.value)))

    def _test_field(self, field: _Field, term: Term, *, is_wanted: bool) -> Expression | None:
        """Return the test of one field, or None if the term's value makes no sense for its type."""
        a, node = self._a, field.node
        if term.operator == ":" and term.has_wildcards and not term.value.strip("*"):
            return a.analyze(tree.IsNull(node, is_negated=True))
        value = a.analyze(node)
        if term.operator == ":" and value.type.kind == TypeKind.TEXT and self._has_words(node, value):
            return self._find_words(node, term, is_wanted=is_wanted)
        if field.type == UNDEFINED:
            node = tree.CastNode(node, tree.TypeName("text"), is_try=True)
        try:
            return self._compare(node, TEXT if field.type == UNDEFINED else value.type, term)
        except CrateError:
            return None

    def _has_words(self, node: tree.Node, value: Expression) -> bool:
        """Return True for a text in which a term finds words. Other texts are compared as a whole."""
        return value == self._a.analyze(self._column) or find_index_analyzer(self._a, node) is not None

    def _compare(self, node: tree.Node, kind: DataType, term: Term) -> Expression | None:
        """Return the comparison of a field, or of any element of an array. Raises CrateError for a wrong value."""
        a, element, depth = self._a, innermost(kind), int(kind.kind == TypeKind.ARRAY)
        is_number, operator = NUMBER.fullmatch(term.value) is not None, "=" if term.operator == ":" else term.operator
        constant: tree.Node = tree.StringLiteral(term.value)
        if element.kind == TypeKind.OBJECT or (term.has_wildcards and operator in ORDERINGS):
            return None
        if depth and kind.element != element:
            node = tree.Function(("array_unnest",), (node,))
        if term.has_wildcards:
            if element.kind != TypeKind.TEXT:
                node = tree.CastNode(node, tree.TypeName("text", depth=depth))
            if depth:
                # LIKE ANY would also read the elements as patterns, so they are joined with a control character.
                joined = a.call("array_to_string", [a.analyze(node), Literal("\x1f", TEXT)], node)
                regex = r"[^\x1f]*".join(map(re.escape, term.value.split("*")))
                return a.call("_postgres_match", [joined, Literal(rf"(?:\A|\x1f){regex}(?:\Z|\x1f)", TEXT)], node)
            pattern = tree.StringLiteral(term.value.translate(_LIKE_SYMBOLS))
            return a.analyze(tree.Like(node, pattern, None, is_negated=False, is_insensitive=False))
        if element.kind == TypeKind.IP and "/" in term.value and operator == "=" and not depth:
            evaluate_expression(a.analyze(tree.Binary("<<", _ANY_ADDRESS, constant)), NO_COLUMNS, NO_STATEMENT)
            return a.analyze(tree.Binary("<<", node, constant))
        if element.kind == TypeKind.TEXT and is_number and operator in ORDERINGS:
            # Many programs log numbers as strings, and "90" is not more than "500".
            node, constant = tree.CastNode(node, tree.TypeName("double", depth=depth), is_try=True), _read_number(term)
        elif element.is_numeric:
            if not is_number:
                return None
            constant = _read_number(term)
        elif element.kind != TypeKind.TEXT:
            a.context.fold([cast_to(a.context, a.analyze(constant), element)])
        if depth:
            return a.analyze(tree.Quantified(MIRRORED_COMPARISONS[f"op_{operator}"][3:], constant, "any", node))
        return a.analyze(tree.Binary(operator, node, constant))


def _list_conjuncts(condition: Condition) -> list[Condition]:
    if isinstance(condition, AllOf):
        return [conjunct for operand in condition.operands for conjunct in _list_conjuncts(operand)]
    return [condition]


def _find_first_term(condition: Condition) -> Term:
    while not isinstance(condition, Term):
        condition = condition.operand if isinstance(condition, Not) else condition.operands[0]
    return condition


def _is_blank(term: Term) -> bool:
    """Return True for a term that has only blanks and wildcards."""
    return not (term.value.replace("*", "") if term.has_wildcards else term.value).strip()


def _build_term_formula(term: Term, *, is_for_logs: bool) -> tuple[Formula | None, bool]:
    """Return what the indexed words of a text with the term satisfy, or None, and whether that suffices."""
    if _is_blank(term) or not (wanted := analyze_term(term.value, has_wildcards=term.has_wildcards)).words:
        return None, False
    if is_for_logs and wanted.is_phrase:
        words = [word.text for word in wanted.words[: limits.MATCH_TOKENS_MAX]]
        return Formula("phrase", " ".join(words)), wanted.has_only_words and len(words) == len(wanted.words)
    patterns, is_exact = wanted.make_patterns(are_words_joined=not is_for_logs)
    return Formula("and", "", tuple(Formula("pattern", pattern) for pattern in patterns)), is_exact


def _read_number(term: Term) -> tree.Node:
    digits = tree.NumberLiteral(term.value.lstrip("+-"))
    return tree.Unary("-", digits) if term.value.startswith("-") else digits


def _has_tokens(analyzer: AnalyzerDefinition, text: str) -> bool:
    """Return False if the analyzer drops the whole text, as it does a stop word."""
    leave_event_loop()
    from cratepy.functions.analysis.index_analyzers import get_analyzer  # imports tantivy

    return bool(get_analyzer(analyzer).tokens(text))
