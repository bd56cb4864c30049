"""Finds the keys by which a plan sorts and groups rows, and moves keys that the engine mishandles into columns.

For example, ``rank() OVER (ORDER BY abs(x))`` becomes ``rank() OVER (ORDER BY k)`` above a projection that computes
``abs(x) AS k``.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import msgspec

from cratepy.functions.registry import window_of
from cratepy.model.plan.expressions import Aggregate, Branch, Case, Column, Expression, Literal, SortKey, Window
from cratepy.model.plan.relations import (
    Aggregation,
    Item,
    Join,
    Project,
    RecursiveQuery,
    Relation,
    SetOperation,
    Sort,
    WindowCalculation,
    children,
    output_columns,
)
from cratepy.model.plan.walk import (
    column_ids,
    expression_key,
    expressions_of,
    has_columns,
    identity_items,
    operators,
    reference,
)
from cratepy.plan_analysis.volatility import is_constant


def key_columns(relation: Relation, *, merges_joins: bool) -> set[int]:
    """Return the ids of the columns that rows are sorted or grouped by, and of those they are computed from.

    This includes all inputs of set operations and recursive queries and, with ``merges_joins``, the columns of join
    conditions.
    """
    found: set[int] = set()
    for node in operators(relation):
        keys: list[Expression] = []
        match node:
            case Sort():
                keys += expressions_of(node)
            case Join() if merges_joins:
                keys += expressions_of(node)
            case Project():
                keys += (item.expression for item in node.items if item.id in found)
            case Aggregation():
                keys += (item.expression for item in node.keys)
                for call in (item.expression for item in node.aggregates):
                    assert isinstance(call, Aggregate)
                    keys += (*(key.expression for key in call.order_by), *(call.arguments if call.is_distinct else ()))
                    # These are rendered as ordered aggregates.
                    keys += call.arguments if call.function in ("min_by", "max_by") else ()
            case WindowCalculation():
                for window in (item.expression for item in node.items):
                    assert isinstance(window, Window)
                    keys += (*window.partition_by, *(key.expression for key in window.order_by))
            case SetOperation() | RecursiveQuery():
                keys += (reference(column) for child in children(node) for column in output_columns(child))
        found |= column_ids(*keys)
    return found


def with_key_columns(relation: WindowCalculation, ids: Iterator[int]) -> WindowCalculation:
    """Move the keys of windows, and some of their arguments, into a projection below them with new column ids.

    The arguments moved are those of an aggregate that has only constant ones, or else a computed first argument.
    A FILTER moves too. Constant keys are dropped, except the ORDER BY keys of a frame that is not ROWS.

    The engine loses the order of some functions of a column, and cannot plan ``OVER (ORDER BY abs(abs(x)))``. It also
    names aggregates after their arguments' values, and refuses two of the same name.
    """
    made: dict[bytes, Item] = {}

    def beneath(expression: Expression) -> Expression:
        if isinstance(expression, Column):
            return expression
        key = expression_key(expression)
        if key not in made:
            made[key] = Item(next(ids), "", expression)
        return Column(made[key].id, "", expression.type)

    items = []
    for item in relation.items:
        window = item.expression
        assert isinstance(window, Window)
        arguments, condition = window.arguments, window.filter
        if window_of(window.function) is None and not any(map(has_columns, arguments)):
            arguments = tuple(map(beneath, arguments))
        elif arguments and not isinstance(first := arguments[0], Column) and has_columns(first):
            # The engine simplifies ``x + 1`` and ``1 + x`` to one expression, and then fails on two equal windows.
            if condition is not None:
                # The projection sees all rows, and must not compute the argument for those that FILTER rejects.
                first = Case((Branch(condition, first),), Literal(None, first.type), first.type)
            arguments = (beneath(first), *arguments[1:])
        if condition is not None:
            window = msgspec.structs.replace(window, filter=beneath(condition))
        parts = tuple(beneath(part) for part in window.partition_by if not is_constant(part))
        # A frame's offsets are relative to the key, so it is needed even if it is constant.
        needs_keys = window.frame is not None and window.frame.unit != "rows"
        keys = tuple(
            msgspec.structs.replace(key, expression=beneath(key.expression))
            for key in window.order_by
            if needs_keys or not is_constant(key.expression)
        )
        window = msgspec.structs.replace(window, arguments=arguments, partition_by=parts, order_by=keys)
        items.append(Item(item.id, item.name, window))
    if not made:
        return WindowCalculation(relation.child, tuple(items))
    child = Project(relation.child, (*identity_items(output_columns(relation.child)), *made.values()))
    return WindowCalculation(child, tuple(items))


def with_order_columns(relation: Aggregation, ids: Iterator[int]) -> Aggregation:
    """Move the sort keys of ordered aggregates into a projection below the aggregation, with a separate column for each
    key position.

    The engine cannot merge the partial results of an aggregate if two of its keys are the same, even if they become the
    same only by simplification. The keys of a DISTINCT aggregate stay, because their SQL must match its argument.
    """
    made: dict[tuple[int, bytes], Item] = {}

    def beneath(position: int, key: SortKey) -> SortKey:
        name = (position, expression_key(key.expression))
        if name not in made:
            made[name] = Item(next(ids), "", key.expression)
        return msgspec.structs.replace(key, expression=Column(made[name].id, "", key.expression.type))

    items = []
    for item in relation.aggregates:
        call = item.expression
        assert isinstance(call, Aggregate)
        if call.order_by and not call.is_distinct:
            call = msgspec.structs.replace(call, order_by=tuple(itertools.starmap(beneath, enumerate(call.order_by))))
        items.append(Item(item.id, item.name, call))
    if not made:
        return relation
    child = Project(relation.child, (*identity_items(output_columns(relation.child)), *made.values()))
    return msgspec.structs.replace(relation, child=child, aggregates=tuple(items))
