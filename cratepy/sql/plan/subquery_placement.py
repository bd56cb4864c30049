"""Reorders operators so that a correlated subquery that can raise an error sees only the rows that need it.

In ``SELECT (SELECT x FROM b WHERE b.k = a.k) FROM a ORDER BY a.id LIMIT 1``, the subquery fails if it finds two rows.
That must not fail the query for a row of ``a`` that the LIMIT drops. Start at ``place_subqueries``.

This runs before subqueries are rewritten, and changes nothing where no error is possible:

- A correlated condition moves below the projections, groupings and subqueries that can raise. Filter pushdown does this
  for other conditions, but never moves a correlated one.
- The subqueries in the select list of a view or a derived table move above the joins and filters of the query that
  reads it, unless those need their values.
- ORDER BY and LIMIT move below the subqueries of the select list, as in PostgreSQL.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from typing import Final

import msgspec

from cratepy.model.plan.expressions import Column, Expression, conjuncts
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    Filter,
    Join,
    Limit,
    Project,
    Relation,
    SetOperation,
    Sort,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    expressions_of,
    has_outer_recursion,
    identity_items,
    item_reference,
    map_relations,
    operators,
    outer_column_ids,
    outer_references,
    output_ids,
    reference,
    substitute,
    with_items,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.repeatability import is_volatile_relation
from cratepy.plan_analysis.subquery_effects import operator_may_fail, subquery_may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.support.records import dataclass

#: For each kind of join, the inputs that it never replaces by NULLs.
_PRESERVED_SIDES: Final[dict[str, tuple[int, ...]]] = {"inner": (0, 1), "cross": (0, 1), "left": (0,), "right": (1,)}


@dataclass(frozen=True, slots=True)
class _SplitSelect:
    """A select list without some subqueries, those subqueries from the top down, and the items that use them by id."""

    rows: Relation
    subqueries: Sequence[Apply]
    values: Mapping[int, Expression]


def place_subqueries(relation: Relation) -> Relation:
    """Return the tree with conditions and limits below the correlated work that can fail on the rows that they drop."""
    if not any(isinstance(operator, Apply) for operator in operators(relation)):
        return relation

    def change(operator: Relation) -> Relation:
        if isinstance(operator, Filter):
            operator = lower_correlated_conditions(operator)
        if isinstance(operator, Filter | Project | Join):
            return _postpone_subqueries(operator)
        return _limit_before_subqueries(operator) if isinstance(operator, Limit) else operator

    return map_relations(relation, change)


def lower_correlated_conditions(operator: Filter) -> Relation:
    """Move the correlated conditions of a filter below the operators that can raise. Volatile ones pass subqueries."""
    written = conjuncts(operator.predicate)
    stuck = [condition for condition in written if outer_column_ids(condition) or is_volatile(condition)]
    if not stuck or (lowered := _lower_conditions(operator.child, stuck)) is None:
        return operator
    child, moved = lowered
    return _filter(child, [condition for condition in written if all(condition is not other for other in moved)])


def _lower_conditions(relation: Relation, conditions: Sequence[Expression]) -> tuple[Relation, list[Expression]] | None:
    """Filter the input of an operator by those conditions that allow it, if something in that tree can raise.

    Return the new tree and the conditions that it includes, or None if none moves.
    """
    # For each input, the operator's output columns that come from it unchanged, by their ids.
    passed: list[dict[int, Expression]]
    match relation:
        case Apply() | Filter() | Sort():
            passed = [{column.id: reference(column) for column in output_columns(children(relation)[0])}]
        case Project(items=items) | Aggregation(keys=items):
            passed = [{item.id: item.expression for item in items if isinstance(item.expression, Column)}]
        case SetOperation():
            ids = [column.id for column in relation.columns]
            passed = [dict(zip(ids, map(reference, output_columns(child)), strict=True)) for child in relation.children]
        case _:
            return None
    moved = [condition for condition in conditions if column_ids(condition) <= passed[0].keys()]
    if isinstance(relation, Apply):
        moved = moved if _has_failing_subquery(relation) else []
    else:
        moved = [
            condition
            for condition in moved
            if column_ids(condition) and not is_volatile(condition) and not may_fail(condition)
        ]
    if not moved or not any(map(operator_may_fail, operators(relation))):
        return None
    if isinstance(relation, Filter):
        return lower_correlated_conditions(Filter(relation.child, conjunction([*moved, relation.predicate]))), moved
    inputs = list(children(relation))
    for index, values in enumerate(passed):
        below = Filter(inputs[index], conjunction([substitute(condition, values) for condition in moved]))
        inputs[index] = lower_correlated_conditions(below)
    return with_children(relation, inputs), moved


def _filter(relation: Relation, conditions: Sequence[Expression]) -> Relation:
    return Filter(relation, conjunction(conditions)) if conditions else relation


def _has_failing_subquery(relation: Relation) -> bool:
    """Return True if one of the subqueries at the top of the tree is correlated and can raise."""
    while isinstance(relation, Apply):
        if outer_references(relation.right) and subquery_may_fail(relation.kind, relation.right):
            return True
        relation = relation.left
    return False


def _postpone_subqueries(operator: Filter | Project | Join) -> Relation:
    """Move the subqueries that can raise from the select lists of an operator's inputs to above that operator.

    The operator's own subqueries stay directly below it, where they can become joins.
    """
    applies: list[Apply] = []
    inputs = list(children(operator))
    while not isinstance(operator, Join) and isinstance(inputs[0], Apply):
        applies.append(inputs[0])
        inputs = [inputs[0].left]
    movable = _PRESERVED_SIDES.get(operator.kind, ()) if isinstance(operator, Join) else (0,)
    selects = {
        at: project
        for at in movable
        if isinstance(project := inputs[at], Project) and _has_failing_subquery(project.child)
    }
    # Above a join with the previous iteration of a recursion, a subquery would have to read those rows twice.
    if not selects or (isinstance(operator, Join) and has_outer_recursion(operator)):
        return operator
    needed = set() if isinstance(operator, Project) else set(column_ids(*expressions_of(operator)))
    for apply in applies:
        needed |= outer_references(apply.right) | column_ids(*expressions_of(apply))
    later: list[Apply] = []
    values: dict[int, Expression] = {}
    for at, select in selects.items():
        if (split := _split_select_list(select, needed)) is not None:
            inputs[at] = split.rows
            later += split.subqueries
            values |= split.values
    if not later:
        return operator
    inputs[0] = _stack_subqueries(inputs[0], applies)
    if isinstance(operator, Project):
        rows, items = inputs[0], operator.items
    else:
        rows, items = with_children(operator, inputs), identity_items(output_columns(operator))
    items = tuple(msgspec.structs.replace(item, expression=substitute(item.expression, values)) for item in items)
    return Project(_stack_subqueries(rows, later), items)


def _split_select_list(select: Project, needed: Set[int]) -> _SplitSelect | None:
    """Separate the subqueries that the ``needed`` items do not use. Return None if none of those can raise."""
    used = column_ids(*(item.expression for item in select.items if item.id in needed or is_volatile(item.expression)))
    later: list[Apply] = []
    rows = select.child
    while isinstance(rows, Apply) and rows.id not in used and not _is_volatile_subquery(rows):
        later.append(rows)
        rows = rows.left
    if not any(outer_references(apply.right) and subquery_may_fail(apply.kind, apply.right) for apply in later):
        return None
    later_ids = {apply.id for apply in later}
    values = {item.id: item.expression for item in select.items if column_ids(item.expression) & later_ids}
    known = output_ids(rows) | values.keys()
    return _SplitSelect(with_items(rows, [item for item in select.items if item.id not in known]), later, values)


def _is_volatile_subquery(apply: Apply) -> bool:
    return is_volatile_relation(apply.right) or any(map(is_volatile, expressions_of(apply)))


def _stack_subqueries(rows: Relation, subqueries: Sequence[Apply]) -> Relation:
    """Put subqueries on top of a relation. The first one ends up topmost."""
    for apply in reversed(subqueries):
        rows = msgspec.structs.replace(apply, left=rows)
    return rows


def _limit_before_subqueries(limit: Limit) -> Relation:
    """Move a limit and its sort below the subqueries of the select list that the sort does not need."""
    sort = limit.child if isinstance(limit.child, Sort) else None
    select = limit.child if sort is None else sort.child
    if not isinstance(select, Project) or not _has_failing_subquery(select.child):
        return limit
    sorted_ids = column_ids(*(key.expression for key in sort.keys)) if sort else frozenset()
    keys = [item for item in select.items if item.id in sorted_ids]
    needed = column_ids(*(item.expression for item in keys))
    later: list[Apply] = []
    rows = select.child
    while isinstance(rows, Apply) and rows.id not in needed:
        later.append(rows)
        rows = rows.left
    if not later:
        return limit
    given = output_ids(rows)
    rows = with_items(rows, [item for item in keys if item.id not in given])
    rows = with_children(limit, [rows if sort is None else Sort(rows, sort.keys)])
    rows = _stack_subqueries(rows, later)
    items = [
        msgspec.structs.replace(item, expression=item_reference(item)) if item.id in sorted_ids else item
        for item in select.items
    ]
    # The joins that compute the subqueries lose the order.
    return Project(rows, tuple(items)) if sort is None else Sort(Project(rows, tuple(items)), sort.keys)
