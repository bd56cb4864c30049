"""Helpers to walk and rewrite relation trees, and to build small pieces of plans and expressions."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import assert_never

import msgspec

from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression, has_columns, is_volatile, subexpressions
from cratepy.functions.registry import window_of
from cratepy.model.plan.expressions import TRUE, Aggregate, Call, Column, Expression, OuterColumn, SortKey, Window
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    ExchangeInput,
    Filter,
    Item,
    Join,
    KeyRead,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    RowCount,
    Scan,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
    children,
    output_columns,
)
from cratepy.types.data_types import BOOLEAN


def nodes(relation: Relation) -> Iterator[Relation]:
    """Yield the relation and all operators below it, depth first."""
    yield relation
    for child in children(relation):
        yield from nodes(child)


def has_subquery_or_recursion(relation: Relation) -> bool:
    """Return True if the tree has a subquery or a recursive query, so that part of it may run repeatedly or depend on
    outer values.
    """
    return any(isinstance(node, Apply | RecursiveQuery) for node in nodes(relation))


def limit_end(limit: Limit, context: StatementContext) -> int | None:
    """Return a limit's count plus its offset, capped at the largest bigint, or None if it has no count."""
    count, offset = (
        evaluate_expression(one, NO_COLUMNS, context) if one else None for one in (limit.count, limit.offset)
    )
    return None if count is None else min(count + (offset or 0), 2**63 - 1)


def largest_id(relation: Relation) -> int:
    return max((column.id for node in nodes(relation) for column in output_columns(node)), default=0)


def referenced_column_ids(relation: Relation) -> set[int]:
    """Return the ids of all columns that the tree's expressions refer to."""
    return column_ids(one for node in nodes(relation) for one in expressions_of(node))


def column_ids(expressions: Iterable[Expression]) -> set[int]:
    """Return the ids of the columns that the expressions refer to."""
    return {part.id for one in expressions for part in subexpressions(one) if isinstance(part, Column)}


def key_columns(relation: Relation, *, merges_joins: bool) -> set[int]:
    """Return the ids of the columns that rows are sorted or grouped by, and of the columns that those keys are computed
    from.
    """
    found: set[int] = set()
    for node in nodes(relation):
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
                keys += (column_of(column) for child in children(node) for column in output_columns(child))
        found |= column_ids(keys)
    return found


def expressions_of(relation: Relation) -> Iterator[Expression]:
    """Yield the expressions of one operator, without those of its children."""
    match relation:
        case Filter():
            yield relation.predicate
        case Project() | ProjectSet() | WindowCalculation():
            yield from (item.expression for item in relation.items)
        case Aggregation():
            yield from (item.expression for item in relation.keys + relation.aggregates)
        case Join():
            if relation.condition is not None:
                yield relation.condition
        case Apply():
            if relation.operand is not None:
                yield relation.operand
        case Sort():
            yield from (key.expression for key in relation.keys)
        case Limit():
            yield from (e for e in (relation.count, relation.offset) if e is not None)
        case TableFunction():
            yield from relation.arguments
        case Values():
            yield from (expression for row in relation.rows for expression in row)
        case Scan() | KeyRead() | SystemScan():
            if relation.filter is not None:
                yield relation.filter
        case SetOperation() | RecursiveQuery() | RowCount() | RecursiveReference() | ExchangeInput():
            return
        case _:
            assert_never(relation)


def outer_columns(relation: Relation, within: frozenset[int]) -> dict[int, OuterColumn]:
    """Return the outer columns that the tree refers to, by id, restricted to the ids in ``within``."""
    found: dict[int, OuterColumn] = {}
    for node in nodes(relation):
        for expression in expressions_of(node):
            for part in subexpressions(expression):
                if isinstance(part, OuterColumn) and part.id in within:
                    found.setdefault(part.id, part)
    return found


def with_key_columns(relation: WindowCalculation, ids: Iterator[int]) -> WindowCalculation:
    """Move the keys of windows, and constant arguments of their aggregates, into a projection below them with new
    column ids.

    The engine loses the order of some functions of a column, and cannot plan ``OVER (ORDER BY abs(abs(x)))``. It also
    names aggregates after their arguments' values, and refuses two of the same name. Constant keys are dropped.
    """
    made: dict[bytes, Item] = {}

    def beneath(expression: Expression) -> Expression:
        if isinstance(expression, Column):
            return expression
        key = msgspec.msgpack.encode(expression)
        if key not in made:
            made[key] = Item(next(ids), "", expression)
        return Column(made[key].id, "", expression.type)

    items = []
    for item in relation.items:
        window = item.expression
        assert isinstance(window, Window)
        arguments = window.arguments
        if window_of(window.function) is None and not any(map(has_columns, arguments)):
            arguments = tuple(map(beneath, arguments))
        elif window.filter is None and arguments and isinstance(arguments[0], Call) and has_columns(arguments[0]):
            # The engine treats ``x + 1`` and ``1 + x`` as one expression, and then fails on two equal windows.
            arguments = (beneath(arguments[0]), *arguments[1:])
        parts = tuple(beneath(part) for part in window.partition_by if not _is_constant(part))
        # A frame's offsets are relative to the key, so it is needed even if it is constant.
        needs_keys = window.frame is not None and window.frame.unit != "rows"
        keys = tuple(
            msgspec.structs.replace(key, expression=beneath(key.expression))
            for key in window.order_by
            if needs_keys or not _is_constant(key.expression)
        )
        window = msgspec.structs.replace(window, arguments=arguments, partition_by=parts, order_by=keys)
        items.append(Item(item.id, item.name, window))
    if not made:
        return WindowCalculation(relation.child, tuple(items))
    child = Project(relation.child, (*identity_items(output_columns(relation.child)), *made.values()))
    return WindowCalculation(child, tuple(items))


def _is_constant(expression: Expression) -> bool:
    return not has_columns(expression) and not is_volatile(expression)


def with_order_columns(relation: Aggregation, ids: Iterator[int]) -> Aggregation:
    """Move the sort keys of ordered aggregates into a projection below the aggregation, with a separate column for each
    key position.

    The engine cannot merge the partial results of an aggregate if two of its keys are the same, even if they become the
    same only by simplification. The keys of a DISTINCT aggregate stay, because their SQL must match its argument.
    """
    made: dict[tuple[int, bytes], Item] = {}

    def beneath(position: int, key: SortKey) -> SortKey:
        name = (position, msgspec.msgpack.encode(key.expression))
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


def identity_items(columns: tuple[OutputColumn, ...]) -> tuple[Item, ...]:
    """Return projection items that pass these columns through unchanged."""
    return tuple(Item(column.id, column.name, column_of(column)) for column in columns)


def column_of(column: OutputColumn) -> Column:
    return Column(column.id, column.name, column.type)


def not_distinct_from(left: Expression, right: Expression) -> Call:
    """Return the expression ``left IS NOT DISTINCT FROM right``."""
    return Call("op_is_not_distinct_from", (left, right), BOOLEAN)


def conjunction(conditions: list[Expression]) -> Expression:
    result: Expression = conditions[0] if conditions else TRUE
    for condition in conditions[1:]:
        result = Call("op_and", (result, condition), BOOLEAN)
    return result


def map_expressions(relation: Relation, change: Callable[[Expression], Expression]) -> Relation:
    """Return the tree with ``change`` applied to its operators' expressions, except those of limits
    and scan filters.
    """
    match relation:
        case Filter():
            return Filter(map_expressions(relation.child, change), change(relation.predicate))
        case Project() | ProjectSet() | WindowCalculation():
            items = tuple(Item(i.id, i.name, change(i.expression)) for i in relation.items)
            return msgspec.structs.replace(relation, child=map_expressions(relation.child, change), items=items)
        case Aggregation():
            keys = tuple(Item(i.id, i.name, change(i.expression)) for i in relation.keys)
            aggregates = tuple(Item(i.id, i.name, change(i.expression)) for i in relation.aggregates)
            return Aggregation(map_expressions(relation.child, change), keys, aggregates)
        case Join() | Apply():
            left = map_expressions(relation.left, change)
            right = map_expressions(relation.right, change)
            if isinstance(relation, Apply):
                operand = None if relation.operand is None else change(relation.operand)
                return msgspec.structs.replace(relation, left=left, right=right, operand=operand)
            condition = None if relation.condition is None else change(relation.condition)
            return msgspec.structs.replace(relation, left=left, right=right, condition=condition)
        case Sort():
            order = tuple(msgspec.structs.replace(k, expression=change(k.expression)) for k in relation.keys)
            return Sort(map_expressions(relation.child, change), order)
        case Limit():
            return msgspec.structs.replace(relation, child=map_expressions(relation.child, change))
        case SetOperation():
            parts = tuple(map_expressions(child, change) for child in relation.children)
            return msgspec.structs.replace(relation, children=parts)
        case RecursiveQuery():
            base = map_expressions(relation.base, change)
            return msgspec.structs.replace(relation, base=base, step=map_expressions(relation.step, change))
        case TableFunction():
            return msgspec.structs.replace(relation, arguments=tuple(change(a) for a in relation.arguments))
        case Values():
            return msgspec.structs.replace(relation, rows=tuple(tuple(change(e) for e in row) for row in relation.rows))
        case Scan() | KeyRead() | RowCount() | SystemScan() | RecursiveReference() | ExchangeInput():
            return relation
        case _:
            assert_never(relation)
