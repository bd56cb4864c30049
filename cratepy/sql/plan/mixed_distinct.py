"""A DISTINCT aggregate beside plain ones, over many rows, as two aggregations: those can be spread over nodes, and can spill.

::

    Aggregation [k] [count(DISTINCT x), sum(y)]   →   Aggregation [k] [count(x'), sum(part)]
                                                      └ Aggregation [k, x' = x] [part = sum(y)]

Without plain ones :mod:`cratepy.sql.plan.rules.aggregates` has done it already. Several DISTINCT arguments stay as they are.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from cratepy.model.expressions import Aggregate, Column
from cratepy.model.relations import Aggregation, Item, Project, Relation, output_columns
from cratepy.sql.plan.aggregating import passed_keys, split_aggregates
from cratepy.sql.plan.estimates import Estimates
from cratepy.sql.plan.walk import map_relations, passed_on


def split_mixed_distinct(
    relation: Relation, estimates: Estimates, new_id: Callable[[], int], *, is_alone: bool
) -> Relation:
    """``is_alone``: there is one node. In its memory the engine's own DISTINCT is faster, so only large inputs are split."""

    def change(operator: Relation) -> Relation:
        if not isinstance(operator, Aggregation) or estimates.is_small(operator.child):
            return operator
        return operator if is_alone and not estimates.is_large(operator.child) else _split(operator, new_id) or operator

    return map_relations(relation, change)


def _split(step: Aggregation, new_id: Callable[[], int]) -> Relation | None:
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
    items = tuple(finals.get(one.id) or passed_on(one) for one in output_columns(step))
    return Project(Aggregation(inner, passed_keys(step), (*plain, *parts.merged)), items)
