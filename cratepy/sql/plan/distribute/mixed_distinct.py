"""Splits a large aggregation with DISTINCT aggregates into two, which can be distributed and can spill.

::

    Aggregation [k] [count(DISTINCT x), sum(y)]   →   Aggregation [k] [count(x'), sum(partial)]
                                                      └ Aggregation [k, x' = x] [partial = sum(y)]

With several different DISTINCT arguments, each row is first repeated once for each of them. Copy i has a value only for
argument i, and the ordinary aggregates see only the first copy. The input is still read once::

    Aggregation [k] [count(x'), count(z')]
    └ Aggregation [k, x' = x if copy = 0, z' = z if copy = 1]
      └ Join cross: Values [copy = 0, 1], the input

:mod:`cratepy.sql.plan.rules.aggregates` has already handled aggregations with one argument and no ordinary aggregates.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from cratepy.model.plan.expressions import Aggregate, Branch, Call, Case, Column, Expression, Literal
from cratepy.model.plan.relations import (
    Aggregation,
    Item,
    Join,
    OutputColumn,
    Project,
    Relation,
    Values,
    output_columns,
)
from cratepy.model.plan.walk import conjunction, map_relations, pass_through, reference
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.cost.cardinality import has_small_groups
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.distribute.aggregations import pass_through_keys, split_aggregates
from cratepy.types.data_types import BOOLEAN, INTEGER

#: The aggregates for which a NULL argument is the same as no row.
_IGNORE_NULLS: Final = frozenset({"count", "sum", "avg", "min", "max"})


def split_mixed_distinct(
    relation: Relation, estimates: Estimates, new_id: Callable[[], int], *, is_single_node: bool
) -> Relation:
    """Split each aggregation with DISTINCT aggregates into two aggregations, unless its input is small.

    On a single node (``is_single_node``) the engine's in-memory DISTINCT is faster, so only large inputs are split.
    """

    def change(operator: Relation) -> Relation:
        if not isinstance(operator, Aggregation) or estimates.is_small(operator.child):
            return operator
        if is_single_node and not estimates.is_large(operator.child):
            return operator
        # Groups of a few rows each are spread well enough by their own keys.
        may_repeat = not is_single_node and not has_small_groups(operator, estimates)
        return _split_aggregation(operator, new_id, may_repeat=may_repeat) or operator

    return map_relations(relation, change)


def _split_aggregation(step: Aggregation, new_id: Callable[[], int], *, may_repeat: bool) -> Relation | None:
    """Rewrite one aggregation to group by its DISTINCT arguments first.

    Return None if its aggregates do not allow that, or if rows would have to be repeated and ``may_repeat`` is False.
    """
    distinct = [
        (item, aggregate)
        for item in step.aggregates
        if isinstance(aggregate := item.expression, Aggregate) and aggregate.is_distinct
    ]
    if not distinct or any(len(aggregate.arguments) != 1 or aggregate.order_by for _, aggregate in distinct):
        return None
    ids = {item.id for item, _ in distinct}
    parts = split_aggregates(tuple(item for item in step.aggregates if item.id not in ids), new_id)
    if parts is None:
        return None
    given = [(aggregate.arguments[0], aggregate.filter) for _, aggregate in distinct]
    inputs = [argument for index, argument in enumerate(given) if argument not in given[:index]]
    positions = [inputs.index(argument) for argument in given]
    if (len(inputs) > 1 or inputs[0][1] is not None) and any(
        aggregate.function not in _IGNORE_NULLS for _, aggregate in distinct
    ):
        return None
    rows, partial = step.child, parts.partial
    if len(inputs) > 1:
        if not may_repeat or any(is_volatile(key.expression) for key in step.keys):
            return None
        rows, is_copy = _repeat_rows(rows, len(inputs), new_id)
        inputs = [(argument, _conjoin(copy, kept)) for copy, (argument, kept) in zip(is_copy, inputs, strict=True)]
        partial = tuple(_restrict_aggregate(item, is_copy[0]) for item in partial)
    values = [Item(new_id(), "value", _mask(argument, condition)) for argument, condition in inputs]
    columns = [Column(value.id, value.name, value.expression.type) for value in values]
    plain = (
        Item(item.id, item.name, Aggregate(aggregate.function, (columns[position],), aggregate.type))
        for (item, aggregate), position in zip(distinct, positions, strict=True)
    )
    inner = Aggregation(rows, (*step.keys, *values), partial)
    finals = {item.id: item for item in parts.final}
    items = tuple(finals.get(column.id) or pass_through(column) for column in output_columns(step))
    return Project(Aggregation(inner, pass_through_keys(step), (*plain, *parts.merged)), items)


def _repeat_rows(rows: Relation, count: int, new_id: Callable[[], int]) -> tuple[Relation, list[Expression]]:
    """Return a relation with ``count`` copies of each row, and for each copy the condition that selects it."""
    copy = OutputColumn(new_id(), "copy", INTEGER)
    numbers = [Literal(number, INTEGER) for number in range(count)]
    copies = Values(rows=tuple((number,) for number in numbers), columns=(copy,))
    return Join("cross", copies, rows, None), [Call("op_=", (reference(copy), number), BOOLEAN) for number in numbers]


def _restrict_aggregate(item: Item, condition: Expression) -> Item:
    """Return the aggregate with the condition added to its FILTER."""
    aggregate = item.expression
    assert isinstance(aggregate, Aggregate)
    return Item(item.id, item.name, msgspec.structs.replace(aggregate, filter=_conjoin(condition, aggregate.filter)))


def _conjoin(first: Expression, second: Expression | None) -> Expression:
    return first if second is None else conjunction([first, second])


def _mask(argument: Expression, condition: Expression | None) -> Expression:
    """Return an expression that is the argument where the condition holds, and NULL elsewhere."""
    if condition is None:
        return argument
    return Case((Branch(condition, argument),), Literal(None, argument.type), argument.type)
