"""Turns a long list of row values into a join with VALUES.

``(shop, receipt) IN ((1, 7), (2, 9), …)`` arrives as ``(shop = 1 AND receipt = 7) OR (shop = 2 AND receipt = 9) OR …``,
which some clients also write themselves. The scan keeps ``shop IN (1, 2, …)`` and ``receipt IN (7, 9, …)``, so that it
can still skip partitions and use indexes.

Where the list does not just filter rows, as under NOT or in the select list, the join computes a *mark*: a column that
is true, false or NULL, as the OR would be.

The *operands* are the compared values, here ``shop`` and ``receipt``. The *form* of a branch is its operands with the
types of their constants. ``early`` terms of a filter are tested before the join, and ``late`` ones in or after it.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from cratepy.model.plan.expressions import (
    Call,
    Column,
    Expression,
    InList,
    Literal,
    Parameter,
    conjuncts,
    disjuncts,
    strip_casts,
)
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Join,
    OutputColumn,
    Project,
    Relation,
    Scan,
    Values,
    with_children,
)
from cratepy.model.plan.walk import (
    child_expressions,
    conjunction,
    disjunction,
    expression_key,
    expressions_of,
    has_columns,
    map_expressions,
    reference,
    replace_subexpressions,
    subexpressions,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.sql.plan.join_rules.conditions import are_key_types, equal, is_null, keep_rows
from cratepy.sql.plan.join_rules.context import RuleContext
from cratepy.sql.plan.join_rules.existence import mark_any
from cratepy.sql.plan.join_rules.null_patterns import might_equal

#: A list with fewer rows is tested as it is written.
JOINED_LIST_ROWS_MIN: Final = 64


class _RowList(NamedTuple):
    """An OR, the rows of constants with which it compares the ``operands``, and its other branches."""

    written: Expression
    operands: tuple[Expression, ...]
    rows: list[tuple[Expression, ...]]
    others: list[Expression]


def join_row_list(operator: Relation, context: RuleContext) -> Relation | None:
    """Rewrite one list in an operator's expressions: as a semi join if a filter requires it, or else as a mark."""
    if not isinstance(operator, Scan | Filter | Project | Aggregation):
        return None
    found = _find_list(expressions_of(operator), 2 if context.is_forced else JOINED_LIST_ROWS_MIN)
    if found is None or (isinstance(operator, Scan) and (operator.matches or operator.limit is not None)):
        return None
    columns = tuple(OutputColumn(context.new_id(), "value", value.type) for value in found.rows[0])
    values, listed = Values(rows=tuple(found.rows), columns=columns), list(map(reference, columns))
    equalities = list(map(equal, found.operands, listed))
    if isinstance(operator, Scan | Filter):
        terms = conjuncts(operator.filter if isinstance(operator, Scan) else operator.predicate)
        # A term that can fail waits for the list, which may guard it.
        late = [term for term in terms if any(node is found.written for node in subexpressions(term)) or may_fail(term)]
        early = [term for term in terms if term not in late]
        # If the list is a whole term of the filter, and its OR has no other branches, a semi join is enough.
        if found.written in late and not found.others:
            # Transposing the rows gives each operand its own IN list.
            early += map(InList, found.operands, zip(*found.rows, strict=True))
            late.remove(found.written)
            return Join("semi", _with_terms(operator, early), values, conjunction(equalities + late))
        operator = Filter(_with_terms(operator, early), conjunction(late))
    # The OR is NULL if no listed row is equal, but one might be if the NULLs were known. If the list has no NULL, that
    # can only happen where an operand is NULL.
    if_unknown = list(map(might_equal, found.operands, listed))
    if all(isinstance(value, Literal) and value.value is not None for row in found.rows for value in row):
        if_unknown.append(disjunction(list(map(is_null, found.operands))))
    if (marked := mark_any(Join("semi", operator.child, values, None), equalities, if_unknown, context)) is None:
        return None
    result = disjunction([marked.is_matched, *found.others])
    return map_expressions(
        with_children(operator, [marked.rows]),
        lambda expression: replace_subexpressions(expression, lambda node: result if node is found.written else None),
    )


def _with_terms(operator: Scan | Filter, terms: list[Expression]) -> Relation:
    if isinstance(operator, Filter):
        return keep_rows(operator.child, terms)
    return replace(operator, filter=conjunction(terms) if terms else None)


def _find_list(pending: list[Expression], rows_min: int) -> _RowList | None:
    """Return an OR within the expressions that has at least ``rows_min`` rows of one form and cannot fail."""
    while pending:
        node = pending.pop()
        branches = disjuncts(node)
        if len(branches) >= rows_min and (found := _collect_rows(node, branches)) and len(found.rows) >= rows_min:
            if not any(map(may_fail, [*found.operands, *found.others])):
                return found
        if not isinstance(node, InList):
            pending += branches if len(branches) > 1 else child_expressions(node)
    return None


def _collect_rows(written: Expression, branches: list[Expression]) -> _RowList | None:
    """Collect the branches that compare the same operands with constants of the same types as most others do."""
    # For each form, the branches by their indexes, as in ``{form: {0: [(shop, 1), (receipt, 7)], 1: …}}``.
    forms: dict[object, dict[int, list[tuple[Expression, Expression]]]] = {}
    for index, branch in enumerate(branches):
        terms = conjuncts(branch)
        pairs = list(filter(None, map(_match_equality, terms)))
        if len(terms) > 1 and len(pairs) == len(terms):
            form = tuple(
                (operand.id if isinstance(operand, Column) else expression_key(operand), value.type)
                for operand, value in pairs
            )
            forms.setdefault(form, {})[index] = pairs
    if not forms:
        return None
    chosen = max(forms.values(), key=len)
    operands = tuple(operand for operand, _ in next(iter(chosen.values())))
    rows = [tuple(value for _, value in pairs) for pairs in chosen.values()]
    return _RowList(written, operands, rows, [branch for index, branch in enumerate(branches) if index not in chosen])


def _match_equality(term: Expression) -> tuple[Expression, Expression] | None:
    """Return the operand and the constant of an equality with a literal or a parameter."""
    if isinstance(term, Call) and term.function == "op_=":
        for operand, value in (term.arguments, term.arguments[::-1]):
            if isinstance(strip_casts(value), Literal | Parameter) and (
                isinstance(operand, Column) or has_columns(operand)
            ):
                return (operand, value) if are_key_types(operand.type, value.type) else None
    return None
