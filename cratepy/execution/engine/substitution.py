"""Rewrites expressions by replacing their subexpressions or columns. Unchanged subexpressions are shared."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import assert_never

import msgspec

from cratepy.model.plan.expressions import (
    Aggregate,
    Branch,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    OuterColumn,
    Parameter,
    SortKey,
    SubqueryValue,
    Window,
)

Change = Callable[[Expression], Expression | None]


def map_expression(expression: Expression, change: Change) -> Expression:
    """Rewrite an expression top-down.

    ``change`` returns a replacement for a node, or None to descend into its children.
    """
    changed = change(expression)
    if changed is not None:
        return changed
    match expression:
        case Literal() | Column() | OuterColumn() | Parameter() | SubqueryValue():
            return expression
        case Call():
            return msgspec.structs.replace(expression, arguments=_map_all(expression.arguments, change))
        case Cast():
            return msgspec.structs.replace(expression, argument=map_expression(expression.argument, change))
        case Case():
            branches = tuple(
                Branch(map_expression(b.condition, change), map_expression(b.value, change))
                for b in expression.branches
            )
            return msgspec.structs.replace(
                expression, branches=branches, default=map_expression(expression.default, change)
            )
        case InList():
            operand = map_expression(expression.operand, change)
            return msgspec.structs.replace(expression, operand=operand, items=_map_all(expression.items, change))
        case Aggregate():
            return msgspec.structs.replace(
                expression,
                arguments=_map_all(expression.arguments, change),
                filter=None if expression.filter is None else map_expression(expression.filter, change),
                order_by=map_sort_keys(expression.order_by, change),
            )
        case Window():
            return msgspec.structs.replace(
                expression,
                arguments=_map_all(expression.arguments, change),
                partition_by=_map_all(expression.partition_by, change),
                order_by=map_sort_keys(expression.order_by, change),
                filter=None if expression.filter is None else map_expression(expression.filter, change),
            )
        case _:
            assert_never(expression)


def _map_all(expressions: tuple[Expression, ...], change: Change) -> tuple[Expression, ...]:
    return tuple(map_expression(expression, change) for expression in expressions)


def map_sort_keys(keys: tuple[SortKey, ...], change: Change) -> tuple[SortKey, ...]:
    return tuple(msgspec.structs.replace(key, expression=map_expression(key.expression, change)) for key in keys)


def substitute_columns(expression: Expression, replacements: Mapping[int, Expression]) -> Expression:
    """Replace each column whose id is in ``replacements`` with the corresponding expression."""
    return map_expression(expression, lambda part: replacements.get(part.id) if isinstance(part, Column) else None)


def bind_outer_columns(expression: Expression, replacements: Mapping[int, Expression]) -> Expression:
    """Replace each outer column whose id is in ``replacements`` with the corresponding expression."""
    return map_expression(expression, lambda part: replacements.get(part.id) if isinstance(part, OuterColumn) else None)
