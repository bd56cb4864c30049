"""Analyzes ``search`` and ``search_record`` into MATCH and tests of rows, so that no later step knows of them.

What the predicate becomes depends on the text. If that is a parameter, the plan has only a placeholder, and the session
compiles the statement again for each value (``SessionView.search_texts``).
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy import limits
from cratepy.errors import InvalidSearch, SQLParseError, UnsupportedFeature
from cratepy.functions.analysis.match_options import FORMULA
from cratepy.functions.analysis.search_terms import SEARCH_RECORD, analyze_term
from cratepy.model.catalog.full_text import Formula
from cratepy.model.plan.expressions import Call, Expression, Literal, Parameter
from cratepy.model.plan.walk import has_columns, subexpressions, transform
from cratepy.resources.work_budget import spend_steps
from cratepy.sql.analyze.expression.compound import build_balanced_tree
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.matching import add_index_lookup, find_index_analyzer, may_lack_row
from cratepy.sql.analyze.expression.search_fields import Fields
from cratepy.sql.analyze.expression.search_tests import PLAIN_ANALYZERS, RowTests, is_blank, record_for_highlight
from cratepy.sql.parse import tree
from cratepy.sql.parse.search_readings import read_despite, read_search
from cratepy.sql.parse.search_syntax import AllOf, AnyOf, Condition, Not, Term, parse_search
from cratepy.types.data_types import (
    BOOLEAN,
    TypeKind,
)

_TRUE: Final = Literal(True, BOOLEAN)


def analyze_search(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze a call of ``search`` or ``search_record``. Raises InvalidSearch for a mistake in its text."""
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
        record_for_highlight(a, column, None)
        return placeholder
    text = transform(
        text, lambda child: Literal(known[child.index], child.type) if isinstance(child, Parameter) else child
    )
    (text,) = a.context.fold([text])
    if not isinstance(text, Literal):
        raise UnsupportedFeature("The text of search must be a constant or a parameter")
    record_for_highlight(a, column, None)
    if text.value is None:
        return Literal(None, BOOLEAN)
    spend_steps(len(text.value))
    is_stored = bool(a.context.open_views) or (a.context.is_ddl and not a.context.stores_rows)
    is_record = node.name[-1] == SEARCH_RECORD
    fields = Fields(a, column, is_record=is_record, is_basic=is_stored and not is_record)
    if fields.is_basic:
        condition, notices = _read_stored_search(a, column, text.value, fields)
    else:
        condition, notices = read_search(text.value, fields, is_record=is_record, is_stored=is_stored)
    tests = RowTests(a, column, fields, is_filter=id(node) in a.filter_operands)
    try:
        expression = _Translator(a, column, fields, tests).translate(condition)
    except InvalidSearch as error:
        if is_record or is_stored:
            raise
        condition, notices = read_despite(error, text.value, fields, is_stored=False)
        expression = _Translator(a, column, fields, tests).translate(condition)
    if not a.context.open_views:
        a.context.notices.extend(dict.fromkeys((*notices, *tests.notices)))
    return expression


def _read_stored_search(
    a: ExpressionAnalyzer, column: tree.Node, text: str, fields: Fields
) -> tuple[Condition, list[str]]:
    """Parse the ``search`` of a view, and tell its author if the text means something else in a query."""
    if a.context.open_views:
        return parse_search(text, fields, is_stored=True), []
    in_query, notices = read_search(
        text, Fields(a, column, is_record=False, is_basic=False), is_record=False, is_stored=True
    )
    advice = "In a view, search has only the basic syntax and the declared names. Use search_record for the others"
    try:
        condition = parse_search(text, fields, is_stored=True)
    except InvalidSearch as error:
        raise InvalidSearch.at(error.search_position or 1, f"this works only in a query. {advice}") from error
    return condition, notices if condition == in_query else [advice]


class _Translator:
    """Translates the parsed text of one search into an expression."""

    def __init__(self, a: ExpressionAnalyzer, column: tree.Node, fields: Fields, tests: RowTests) -> None:
        self._a, self._column, self._fields, self._tests = a, column, fields, tests

    def translate(self, search: Condition) -> Expression:
        """Return the expression for a search.

        Each conjunct becomes a MATCH that finds all its rows, if an index can, and a test of the rows unless that finds
        no others. A MATCH is never put below OR or NOT, where a scan would have to read all rows first.
        """
        parts: list[Expression] = []
        for conjunct in _list_conjuncts(search):
            test = self._tests.build(conjunct, is_wanted=True)
            lookup, is_exact = self._look_up(conjunct)
            parts += [test] if lookup is None else [lookup] if is_exact else [lookup, test]
        return build_balanced_tree("op_and", parts or [_TRUE])

    def _look_up(self, conjunct: Condition) -> tuple[Expression | None, bool]:
        """Return a MATCH that finds all rows of a condition or None, and whether it finds no others."""
        a, first = self._a, _find_first_term(conjunct)
        column = self._find_text(first) or self._column
        analyzer = find_index_analyzer(a, column) if a.clause in ("WHERE", "ON") else None
        if analyzer not in PLAIN_ANALYZERS or not a.context.target.has_match_formulas:
            return None, False
        formula, is_exact = self._build_formula(conjunct, column, is_for_logs=analyzer == PLAIN_ANALYZERS[0])
        if formula is None:
            return None, False
        if formula.operator == "phrase":
            kind = "phrase" if " " in formula.text else "best_fields"
            return add_index_lookup(a, column, formula.text, kind), is_exact
        return add_index_lookup(a, column, msgspec.json.encode(formula).decode(), FORMULA), is_exact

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


def _list_conjuncts(condition: Condition) -> list[Condition]:
    if isinstance(condition, AllOf):
        return [conjunct for operand in condition.operands for conjunct in _list_conjuncts(operand)]
    return [condition]


def _find_first_term(condition: Condition) -> Term:
    while not isinstance(condition, Term):
        condition = condition.operand if isinstance(condition, Not) else condition.operands[0]
    return condition


def _build_term_formula(term: Term, *, is_for_logs: bool) -> tuple[Formula | None, bool]:
    """Return what the indexed words of a text with the term satisfy, or None, and whether that suffices."""
    if is_blank(term) or not (wanted := analyze_term(term.value, has_wildcards=term.has_wildcards)).words:
        return None, False
    if is_for_logs and wanted.is_phrase:
        words = [word.text for word in wanted.words[: limits.MATCH_TOKENS_MAX]]
        return Formula("phrase", " ".join(words)), wanted.has_only_words and len(words) == len(wanted.words)
    patterns, is_exact = wanted.make_patterns(are_words_joined=not is_for_logs)
    return Formula("and", "", tuple(Formula("pattern", pattern) for pattern in patterns)), is_exact
