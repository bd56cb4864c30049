"""Splits a large aggregation that mixes DISTINCT and ordinary aggregates into two, which can be distributed and can
spill.

::

    Aggregation [k] [count(DISTINCT x), sum(y)]   →   Aggregation [k] [count(x'), sum(partial)]
                                                      └ Aggregation [k, x' = x] [partial = sum(y)]

:mod:`cratepy.sql.plan.rules.aggregates` has already handled aggregations without ordinary aggregates. Those with
several different DISTINCT arguments are left unchanged.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from cratepy.model.plan.expressions import Aggregate, Column
from cratepy.model.plan.relations import Aggregation, Item, Project, Relation, output_columns
from cratepy.model.plan.walk import map_relations, pass_through
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.distribute.aggregations import pass_through_keys, split_aggregates


def split_mixed_distinct(
    relation: Relation, estimates: Estimates, new_id: Callable[[], int], *, is_single_node: bool
) -> Relation:
    """Split each aggregation that mixes DISTINCT and ordinary aggregates into two aggregations, unless its input is
    small.

    On a single node (``is_single_node``) the engine's in-memory DISTINCT is faster, so only large inputs are split.
    """

    def change(operator: Relation) -> Relation:
        if not isinstance(operator, Aggregation) or estimates.is_small(operator.child):
            return operator
        return (
            operator
            if is_single_node and not estimates.is_large(operator.child)
            else _split_aggregation(operator, new_id) or operator
        )

    return map_relations(relation, change)


def _split_aggregation(step: Aggregation, new_id: Callable[[], int]) -> Relation | None:
    """Rewrite one aggregation to group by its DISTINCT argument first.

    Return None if its aggregates do not allow that.
    """
    distinct = [
        (item, one) for item in step.aggregates if isinstance(one := item.expression, Aggregate) and one.is_distinct
    ]
    if not distinct or len(arguments := distinct[0][1].arguments) != 1:
        return None
    if any(one.arguments != arguments or one.filter is not None or one.order_by for _, one in distinct):
        return None
    ids = {item.id for item, _ in distinct}
    parts = split_aggregates(tuple(item for item in step.aggregates if item.id not in ids), new_id)
    if parts is None:
        return None
    value = Item(new_id(), "value", arguments[0])
    column = Column(value.id, value.name, value.expression.type)
    plain = (
        Item(i.id, i.name, msgspec.structs.replace(one, arguments=(column,), is_distinct=False)) for i, one in distinct
    )
    inner = Aggregation(step.child, (*step.keys, value), parts.partial)
    finals = {item.id: item for item in parts.final}
    items = tuple(finals.get(one.id) or pass_through(one) for one in output_columns(step))
    return Project(Aggregation(inner, pass_through_keys(step), (*plain, *parts.merged)), items)
