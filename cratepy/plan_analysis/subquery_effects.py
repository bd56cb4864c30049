"""Determines whether it matters for which outer rows a subquery is evaluated.

Decorrelation computes a subquery for many outer values at once, and is fastest if it may include values that no outer
row has. That cannot be noticed unless the subquery can raise an error or is volatile. The parts of a subquery below its
references to the outer row are the same for all rows, so they do not count for a correlated subquery.

For example, ``SELECT sum(100 / o.count) FROM orders o WHERE o.customer = c.id`` must not be computed for the customers
that the outer query has filtered out, because one of their orders may have the count 0. With ``sum(o.count)`` in its
place, it may be.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from typing import NamedTuple

from cratepy.model.plan.expressions import Aggregate, Call, Expression, Literal, Window
from cratepy.model.plan.relations import Aggregation, Apply, Filter, Limit, Project, Relation, Sort, Values
from cratepy.model.plan.walk import (
    child_expressions,
    column_ids,
    expressions_of,
    operators,
    outer_column_ids,
    outer_references,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile


class OuterEquality(NamedTuple):
    """The two sides of a condition such as ``c.id + 1 = o.customer``, where ``c`` is the outer row."""

    outer: Expression
    inner: Expression


def subquery_may_fail(kind: str, subquery: Relation) -> bool:
    """Return True if any part of a subquery can raise an error. ``kind`` is as in Apply."""
    return (kind == "scalar" and not has_one_row_at_most(subquery)) or any(map(operator_may_fail, operators(subquery)))


def has_one_row_at_most(relation: Relation) -> bool:
    """Return True if the form of the tree shows that it never has two rows."""
    match relation:
        case Limit(count=Literal(value=0 | 1)) | Aggregation(keys=()):
            return True
        case Project(child=child) | Filter(child=child) | Sort(child=child) | Limit(child=child) | Apply(left=child):
            return has_one_row_at_most(child)
        case _:
            return isinstance(relation, Values) and len(relation.rows) <= 1


def operator_may_fail(operator: Relation) -> bool:
    """Return True if the operator itself can raise an error. Of an aggregate, only the arguments are examined."""
    if isinstance(operator, Apply) and operator.kind == "scalar" and not has_one_row_at_most(operator.right):
        return True
    for expression in expressions_of(operator):
        examined = child_expressions(expression) if isinstance(expression, Aggregate | Window) else (expression,)
        if any(map(may_fail, examined)):
            return True
    return False


def find_failing_operators(subquery: Relation) -> Iterator[Relation]:
    """Yield the operators of a subquery that can raise an error for some outer rows and not for others."""
    for operator in operators(subquery):
        if isinstance(operator, Apply):
            can_raise = bool(outer_references(operator.right)) and subquery_may_fail(operator.kind, operator.right)
            can_raise = can_raise or (operator.operand is not None and may_fail(operator.operand))
        else:
            can_raise = operator_may_fail(operator)
        if can_raise and outer_references(operator):
            yield operator


def fails_by_outer_row(subquery: Relation) -> bool:
    """Return True if computing the subquery's rows can raise an error for some outer rows and not for others."""
    return next(find_failing_operators(subquery), None) is not None


def varies_by_outer_row(subquery: Relation) -> bool:
    """Return True if the subquery is correlated and volatile, so that equal outer rows can get different results."""
    return any(
        any(map(is_volatile, expressions_of(operator))) and outer_references(operator)
        for operator in operators(subquery)
    )


def split_outer_equality(condition: Expression, outer: Set[int]) -> OuterEquality | None:
    """Return the outer and the inner operand of an equality between the ``outer`` columns and the subquery's own."""
    if isinstance(condition, Call) and condition.function == "op_=":
        for outside, inside in (condition.arguments, condition.arguments[::-1]):
            is_outside = not column_ids(outside) and not outer_column_ids(outside).isdisjoint(outer)
            if is_outside and column_ids(inside) and outer_column_ids(inside).isdisjoint(outer):
                return OuterEquality(outside, inside)
    return None
