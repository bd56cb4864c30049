"""Determines whether an operator tree gives the same rows each time that a statement evaluates it."""

from __future__ import annotations

from typing import Final

from cratepy.model.plan.expressions import Aggregate, Expression, Window
from cratepy.model.plan.relations import ASOF, Barrier, Join, Limit, Relation, children
from cratepy.model.plan.walk import expressions_of, operators, subexpressions
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import TypeKind

_RANKS: Final = frozenset({"rank", "dense_rank", "percent_rank", "cume_dist"})
_ORDER_INSENSITIVE_AGGREGATES: Final = frozenset(
    {"count", "min", "max", "bool_and", "bool_or", "bit_and", "bit_or", "bit_xor"}
)


def depends_on_row_order(relation: Relation) -> bool:
    """Return True if the result may change with the order in which rows arrive, which differs between executions."""
    return any(map(_sees_row_order, operators(relation)))


def may_differ_between_runs(operator: Relation) -> bool:
    """Return True if the operator itself may give other rows when it runs again on the same rows in another order."""
    if any(is_volatile(expression) for expression in expressions_of(operator)):
        return True
    return bool(children(operator)) and _sees_row_order(operator)


def _sees_row_order(operator: Relation) -> bool:
    nodes = (node for expression in expressions_of(operator) for node in subexpressions(expression))
    is_asof_join = isinstance(operator, Join) and operator.kind == ASOF
    return _chooses_rows(operator) or is_asof_join or any(map(_is_order_sensitive, nodes))


def _chooses_rows(operator: Relation) -> bool:
    return isinstance(operator, Limit) and not isinstance(operator, Barrier)


def _is_order_sensitive(node: Expression) -> bool:
    """Return True if the node is an aggregate or window function whose value may depend on the row order."""
    if not isinstance(node, Aggregate | Window) or node.function in _RANKS:
        return False
    if isinstance(node, Window) and node.frame is not None and node.frame.unit == "rows":
        return True  # The frame separates rows that are equal in the window's order.
    if node.function in ("sum", "avg"):
        return any(argument.type.kind in (TypeKind.REAL, TypeKind.DOUBLE) for argument in node.arguments)
    return node.function not in _ORDER_INSENSITIVE_AGGREGATES


def is_volatile_relation(relation: Relation) -> bool:
    """Return True if an operator of the tree has a volatile expression."""
    return any(is_volatile(expression) for operator in operators(relation) for expression in expressions_of(operator))


def is_repeatable_relation(relation: Relation) -> bool:
    """Return True if the tree has no limit and no volatile expression, so that it can be evaluated twice.

    A limit picks rows in order of arrival unless its input is totally ordered, which is not known here. Aggregates and
    window functions that depend on the row order are not considered; see ``depends_on_row_order``.
    """
    return not any(
        _chooses_rows(operator) or any(is_volatile(expression) for expression in expressions_of(operator))
        for operator in operators(relation)
    )
