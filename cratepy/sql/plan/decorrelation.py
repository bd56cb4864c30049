"""Decorrelates subqueries by pulling the predicates on outer columns up to the top, where they become a join condition.

``EXISTS (SELECT * FROM orders o WHERE o.customer = c.id AND o.total > 9)`` is split into the orders with ``total >
9`` and the predicate ``o.customer = c.id``. Start at ``pull_up_predicates``.

After that, the rest of the subquery no longer depends on the outer row. Predicates can be pulled up through filters,
projections (which then also return the columns needed), sorts, inner joins and the left side of left joins. If an outer
column occurs below any other operator, decorrelation fails and the subquery stays an Apply.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from cratepy.model.plan.expressions import Call, Column, Expression, Literal, OuterColumn, conjuncts
from cratepy.model.plan.relations import Filter, Item, Join, Limit, Project, Relation, Sort
from cratepy.model.plan.walk import (
    column_ids,
    operators,
    outer_column_ids,
    outer_references,
    output_ids,
    subexpressions,
    transform,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.subquery_effects import find_failing_operators, split_outer_equality, varies_by_outer_row
from cratepy.sql.plan.predicates import merge_predicates
from cratepy.support.records import dataclass

Ids = frozenset[int]


@dataclass(frozen=True, slots=True)
class Decorrelated:
    """A subquery that no longer refers to the outer columns, and the predicates that did, rewritten to use ordinary
    columns.
    """

    relation: Relation
    predicates: tuple[Expression, ...]


def simplify_for_existence(right: Relation) -> Relation:
    """Drop the projections, sorts and positive limits at the top of an EXISTS subquery, where they have no effect."""
    while True:
        match right:
            case Project() | Sort():
                right = right.child
            case Limit(count=Literal(value=int(n)), offset=None | Literal(value=None | 0)) if n >= 1:
                right = right.child
            case _:
                return right


def pull_up_predicates(relation: Relation, outer: Ids) -> Decorrelated | None:
    """Separate a subquery from its predicates on the ``outer`` columns, keeping all of its output columns.

    Returns None if a reference to an outer column cannot be pulled up.
    """
    result = _pull(relation, outer)
    if result is None or outer_references(result.relation) & outer:
        return None
    return result


def _pull(relation: Relation, outer: Ids) -> Decorrelated | None:
    """Pull the predicates on the ``outer`` columns up through one operator and its inputs.

    Return None if a correlated operator does not allow that. A correlated sort is dropped. References to outer columns
    may remain in the result, so the caller must check for them.
    """
    if not outer_references(relation) & outer:
        return Decorrelated(relation, ())
    match relation:
        case Filter():
            return _pull_filter(relation, outer)
        case Sort():
            return _pull(relation.child, outer)
        case Project():
            return _pull_project(relation, outer)
        case Join(kind="inner" | "cross" | "left"):
            return _pull_join(relation, outer)
        case _:
            return None


def _pull_filter(relation: Filter, outer: Ids) -> Decorrelated | None:
    """Pull up the correlated predicates of a filter and its input, and those that need their match.

    Return None if those of the input cannot be pulled up.
    """
    below = _pull(relation.child, outer)
    if below is None:
        return None
    local, pulled = _split_correlated(conjuncts(relation.predicate), outer)
    pulled += [predicate for predicate in local if needs_outer_match(predicate, relation.child)]
    predicate = merge_predicates([predicate for predicate in local if not needs_outer_match(predicate, relation.child)])
    child = below.relation if predicate is None else Filter(below.relation, predicate)
    return Decorrelated(child, (*below.predicates, *pulled))


def needs_outer_match(predicate: Expression, child: Relation) -> bool:
    """Return True if a predicate of a correlated filter over ``child`` has to wait for the match with the outer row.

    That is so if it can raise, unless it may be the key of a join in the subquery.
    """
    if not may_fail(predicate):
        return False
    is_key = isinstance(predicate, Call) and predicate.function == "op_=" and all(map(column_ids, predicate.arguments))
    return not is_key or not any(isinstance(operator, Join) for operator in operators(child))


def is_joinable(subquery: Relation, outer: Ids) -> bool:
    """Return True if pulling up the predicates evaluates nothing that can raise or vary on rows without a match."""
    for operator in find_failing_operators(subquery):
        if not isinstance(operator, Filter):
            return False
        # A join computes its keys for all rows, whether or not the other keys match.
        keys = [key for conjunct in conjuncts(operator.predicate) if (key := split_outer_equality(conjunct, outer))]
        if len(keys) > 1 and any(may_fail(inside) for _, inside in keys):
            return False
    return not varies_by_outer_row(subquery)


def _pull_project(relation: Project, outer: Ids) -> Decorrelated | None:
    """Pull correlated predicates up through a projection, adding the columns that they need to its output.

    Return None if an item refers to an ``outer`` column, or if the input's predicates cannot be pulled up.
    """
    if any(outer_column_ids(item.expression) & outer for item in relation.items):
        return None
    below = _pull(relation.child, outer)
    if below is None:
        return None
    given = {item.id for item in relation.items}
    inner = output_ids(below.relation)
    extra: dict[int, Item] = {}
    for predicate in below.predicates:
        for node in subexpressions(predicate):
            if isinstance(node, Column) and node.id in inner and node.id not in given:
                extra[node.id] = Item(node.id, node.name, node)
    return Decorrelated(Project(below.relation, (*relation.items, *extra.values())), below.predicates)


def _pull_join(relation: Join, outer: Ids) -> Decorrelated | None:
    """Pull correlated predicates up through an inner or cross join, or from the left input of a left join.

    Return None if those of an input cannot be pulled up.
    """
    left = _pull(relation.left, outer)
    right = _pull(relation.right, outer) if relation.kind != "left" else Decorrelated(relation.right, ())
    if left is None or right is None:
        return None
    if relation.kind == "left":
        # The condition of a left join decides which rows match, not which are returned, so it has to stay.
        return Decorrelated(msgspec.structs.replace(relation, left=left.relation), left.predicates)
    local, pulled = _split_correlated(conjuncts(relation.condition), outer)
    condition = merge_predicates(local)
    join = Join("cross" if condition is None else "inner", left.relation, right.relation, condition)
    return Decorrelated(join, (*left.predicates, *right.predicates, *pulled))


def _split_correlated(predicates: Sequence[Expression], outer: Ids) -> tuple[list[Expression], list[Expression]]:
    """Split predicates into those that do not refer to ``outer`` columns and those that do, rewritten to ordinary
    columns.
    """
    local = [p for p in predicates if not outer_column_ids(p) & outer]
    return local, [localize_outer_columns(p, outer) for p in predicates if outer_column_ids(p) & outer]


def localize_outer_columns(expression: Expression, outer: Ids) -> Expression:
    """Replace each OuterColumn whose id is in ``outer`` with an ordinary Column."""

    def change(node: Expression) -> Expression:
        if isinstance(node, OuterColumn) and node.id in outer:
            return Column(node.id, node.name, node.type)
        return node

    return transform(expression, change)


def split_correlated_equality(predicate: Expression, outer: Ids) -> tuple[Expression, Expression] | None:
    """Return (outer side, inner side) if the predicate equates an outer expression with an inner one,
    otherwise None.
    """
    match predicate:
        case Call(function="op_=", arguments=(first, second)):
            for outside, inside in ((first, second), (second, first)):
                named = column_ids(outside)
                if named and named <= outer and column_ids(inside) and not column_ids(inside) & outer:
                    return outside, inside
    return None
