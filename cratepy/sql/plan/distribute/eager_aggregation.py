"""Applies eager aggregation: aggregates one side of a join partially before the join, where that leaves few rows to
join.

::

    Aggregation [al.name] [count(*)]            Project [al.name, final]
      Join f.carrier = al.carrier                 Aggregation [al.name] [merged]
        Scan flights f                              Join f.carrier = al.carrier
        Scan airlines al                              Aggregation [f.carrier] [partial]
                                                        Scan flights f
                                                      Scan airlines al

A partial group can represent its rows in the join: a row of the other side that matches one of them matches all,
because the columns used by the condition and the group keys are equal within the group. The rewrite recurses into joins
on the grouped side, so in a star schema the dimensions are joined to groups of facts.

It applies only if the groups are much fewer than the rows even if the keys are independent. A key has at most the
values that statistics show, and at most as many as the table that it refers to has rows. Aggregate arguments are now
evaluated before the join drops rows, so they must be unable to fail.

Source: "Eager Aggregation and Lazy Aggregation", Yan and Larson, VLDB 1995 (eager count and eager group-by).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from cratepy.model.plan.expressions import Aggregate, Column
from cratepy.model.plan.relations import (
    Aggregation,
    Join,
    OutputColumn,
    Project,
    Relation,
    Scan,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import column_ids, output_ids, pass_through, reference
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.cost.cardinality import estimate_cardinality, estimate_key_values
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.distribute.aggregations import pass_through_keys, split_aggregates
from cratepy.sql.plan.join_keys import find_equi_join_keys, is_partitionable
from cratepy.sql.plan.routing_columns import find_routing_columns

#: Eager aggregation groups the larger side of a join first only if it has at least this many rows.
EARLY_GROUPING_ROWS_MIN: Final = 20_000
#: Eager aggregation must also reduce the rows by at least this factor.
EARLY_GROUPING_FACTOR: Final = 4
#: The join kinds whose left (right) side may be grouped first: those that keep or drop all rows of a group alike.
_LEFT_KINDS: Final = frozenset({"inner", "left", "semi", "anti"})
_RIGHT_KINDS: Final = frozenset({"inner", "right"})

#: An upper bound on the number of distinct values, by column id.
Bounds = Mapping[int, float]


def apply_eager_aggregation(relation: Relation, estimates: Estimates, new_id: Callable[[], int]) -> Relation:
    """Push partial aggregations below the joins of a relation wherever that greatly reduces the rows to join."""
    if isinstance(relation, Aggregation) and isinstance(relation.child, Join):
        early = _group_before_join(relation, estimates, {}, new_id)
        if early is not None:
            return early
    return with_children(relation, [apply_eager_aggregation(child, estimates, new_id) for child in children(relation)])


def _group_before_join(
    aggregation: Aggregation, estimates: Estimates, known: Bounds, new_id: Callable[[], int]
) -> Relation | None:
    """Rewrite an aggregation over a join so that one side is grouped first.

    Return None if that is invalid or not worthwhile. ``known`` holds upper bounds on the distinct values of columns, by
    id, from the joins above.
    """
    join = aggregation.child
    assert isinstance(join, Join)
    side = _choose_side(join, estimates)
    if side is None or join.condition is None or not _can_aggregate_early(aggregation, join, output_ids(side)):
        return None
    named = column_ids(join.condition, *(key.expression for key in aggregation.keys))
    keys = tuple(column for column in output_columns(side) if column.id in named)
    # Rows that the join would drop would not have been grouped at all.
    rows = min(estimate_cardinality(side, estimates) or 0, estimate_cardinality(join, estimates) or 0)
    if rows < EARLY_GROUPING_ROWS_MIN:
        return None
    bounds = {**known, **_bounds_of_keys(join, side, estimates)}
    if _max_groups({key.id for key in keys}, side, bounds, estimates) * EARLY_GROUPING_FACTOR > rows:
        return None
    parts = split_aggregates(aggregation.aggregates, new_id) if all(_may_group(key) for key in keys) else None
    if parts is None:
        return None
    whole = Aggregation(side, tuple(pass_through(key) for key in keys), parts.partial)
    partial = (_group_before_join(whole, estimates, bounds, new_id) if isinstance(side, Join) else None) or whole
    is_left = side is join.left
    joined = msgspec.structs.replace(join, left=partial) if is_left else msgspec.structs.replace(join, right=partial)
    merged = Aggregation(joined, aggregation.keys, parts.merged)
    return Project(merged, (*pass_through_keys(aggregation), *parts.final))


def _choose_side(join: Join, estimates: Estimates) -> Relation | None:
    """Return the larger input of the join if the join kind allows grouping it first, otherwise None."""
    left, right = estimates.rows(join.left), estimates.rows(join.right)
    if left is None or right is None:
        return None
    if left >= right:
        return join.left if join.kind in _LEFT_KINDS else None
    return join.right if join.kind in _RIGHT_KINDS else None


def _can_aggregate_early(aggregation: Aggregation, join: Join, ids: frozenset[int]) -> bool:
    """Return True if the aggregates can be computed before the join.

    They must use only the columns ``ids``, be unable to fail and have no ORDER BY. The group keys and the join
    condition must not be volatile.
    """
    assert join.condition is not None
    if is_volatile(join.condition) or any(is_volatile(key.expression) for key in aggregation.keys):
        return False
    for item in aggregation.aggregates:
        aggregate = item.expression
        assert isinstance(aggregate, Aggregate)
        given = [*aggregate.arguments, *([] if aggregate.filter is None else [aggregate.filter])]
        if (
            aggregate.order_by
            or any(may_fail(expression) or is_volatile(expression) for expression in given)
            or not column_ids(*given) <= ids
        ):
            return False
    return True


def _may_group(column: OutputColumn) -> bool:
    """Return True if the column's type allows it to be a key of the partial aggregation."""
    return is_partitionable(column.type)


# --- number of groups ------------------------------------------------------------------------------------------------


def _bounds_of_keys(join: Join, side: Relation, estimates: Estimates) -> dict[int, float]:
    """Return an upper bound on the distinct values of each join key of ``side``, by column id.

    The bound is the row count of the table that the key is joined to, or infinity if that is unknown.
    """
    is_left = side is join.left
    other = join.right if is_left else join.left
    found: dict[int, float] = {}
    for left, right in find_equi_join_keys(join):
        mine, theirs = (left, right) if is_left else (right, left)
        if isinstance(mine, Column) and isinstance(theirs, Column):
            found[mine.id] = min(found.get(mine.id, math.inf), _max_groups({theirs.id}, other, {}, estimates))
    return found


def _max_groups(ids: Iterable[int], relation: Relation, bounds: Bounds, estimates: Estimates) -> float:
    """Estimate the most distinct combinations that the columns ``ids`` can have, or infinity if it is unknown.

    Each joined table contributes at most its estimated rows, and at most the product of its columns' ``bounds``.
    """
    wanted, groups = set(ids), 1.0
    for member in _join_inputs(relation):
        mine = [column for column in output_columns(member) if column.id in wanted]
        if mine:
            rows = estimates.rows(member)
            different = math.prod(
                min(bounds.get(column.id, math.inf), _count_values(column, member, estimates)) for column in mine
            )
            groups *= max(1.0, min(different, math.inf if rows is None else rows))
    return groups


def _count_values(column: OutputColumn, relation: Relation, estimates: Estimates) -> float:
    """Estimate a column's distinct values from statistics, or return infinity.

    Those of a routing column are not used. Its join may need no exchange, whereas its groups do if it has NULLs.
    """
    if isinstance(relation, Scan) and (table := estimates.tables.get(relation.table_uuid)) is not None:
        if [routing.id for routing in find_routing_columns(relation, table.definition)] == [column.id]:
            return math.inf
    return estimate_key_values(reference(column), relation, estimates) or math.inf


def _join_inputs(relation: Relation) -> list[Relation]:
    """Return the inputs of a tree of joins, from left to right."""
    if isinstance(relation, Join):
        return [*_join_inputs(relation.left), *_join_inputs(relation.right)]
    return [relation]
