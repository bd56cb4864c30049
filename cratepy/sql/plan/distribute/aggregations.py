"""Decides where an aggregation runs.

Rows that are on one node, or already partitioned by the group keys, are aggregated in place. Otherwise each node
computes partial aggregates, and these are merged on the handler node. If there may be many groups (a large input, a
high estimate, or a DISTINCT of unknown size), the partial aggregates are instead partitioned by key over the nodes that
produced them.

If an aggregate has no partial form, the raw rows are sent, and they are partitioned unless they are certain to be few.
Raw rows are also sent when the groups have only a few rows each, since partial aggregation would barely reduce them.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from cratepy import limits
from cratepy.functions.aggregate.partial import split_aggregate
from cratepy.model.plan.expressions import Aggregate, Column
from cratepy.model.plan.relations import Aggregation, Item, Project
from cratepy.records import dataclass
from cratepy.sql.plan.cost.cardinality import has_small_groups
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder, add_computed_columns, extend_fragment
from cratepy.sql.plan.join_keys import is_partitionable


@dataclass(frozen=True, slots=True)
class SplitAggregates:
    """An aggregation's aggregates, split into partial aggregates, their merge, and the final expressions."""

    partial: tuple[Item, ...]
    merged: tuple[Item, ...]
    final: tuple[Item, ...]


def distribute_aggregation(aggregation: Aggregation, fragment: Fragment, builder: FragmentBuilder) -> Fragment:
    """Return the fragment that aggregates the rows of ``fragment``, adding exchanges where they are needed."""
    if fragment.is_single_node or _are_groups_colocated(aggregation, fragment):
        return _aggregate_in_place(aggregation, fragment)
    parts = split_aggregates(aggregation.aggregates, builder.new_id)
    keys = _hash_keys(aggregation)
    if parts is None:
        is_few = builder.estimates.is_small(aggregation.child)
        return _exchange_then_aggregate(aggregation, fragment, builder, keys=() if is_few else keys)
    if (
        keys
        and aggregation.likely_rows > limits.GATHERED_GROUPS_MAX
        and has_small_groups(aggregation, builder.estimates)
    ):
        return _exchange_then_aggregate(aggregation, fragment, builder, keys=keys)
    # DISTINCT often keeps most of its rows, whereas queries with aggregates usually reduce them.
    is_many = builder.estimates.is_large(aggregation.child) or aggregation.likely_rows > limits.GATHERED_GROUPS_MAX
    is_many = is_many or not (aggregation.aggregates or builder.estimates.is_small(aggregation.child))
    return _aggregate_in_two_steps(aggregation, fragment, parts, builder, keys=keys if is_many else ())


def _hash_keys(aggregation: Aggregation) -> tuple[int, ...]:
    """Return the ids of the group keys that can be hash-partitioned.

    A subset of the keys still keeps each group together.
    """
    return tuple(item.id for item in aggregation.keys if is_partitionable(item.expression.type))


def _are_groups_colocated(aggregation: Aggregation, fragment: Fragment) -> bool:
    """Return True if each group is already on a single node, because the rows are partitioned by group keys only."""
    if fragment.partitioning is None or not aggregation.keys:
        return False
    grouped = {item.expression.id for item in aggregation.keys if isinstance(item.expression, Column)}
    return all(columns & grouped for columns in fragment.partitioning)


def _aggregate_in_place(aggregation: Aggregation, fragment: Fragment) -> Fragment:
    """Aggregate the fragment's rows in one step on the nodes where they are, keeping the partitioning if possible."""
    below = extend_fragment(fragment, msgspec.structs.replace(aggregation, child=fragment.relation))
    renamed: dict[int, set[int]] = {}
    for item in aggregation.keys:
        if isinstance(item.expression, Column):
            renamed.setdefault(item.expression.id, set()).add(item.id)
    carried = tuple(
        frozenset(new for old in columns for new in renamed.get(old, ())) for columns in fragment.partitioning or ()
    )
    return Fragment(
        relation=below.relation,
        nodes=fragment.nodes,
        shards=fragment.shards,
        partitioning=carried if carried and all(carried) else None,
    )


def split_aggregates(aggregates: tuple[Item, ...], new_id: Callable[[], int]) -> SplitAggregates | None:
    """Split all aggregates into partial, merge and final steps. Return None if one of them cannot be split."""
    partial: list[Item] = []
    merged: list[Item] = []
    final: list[Item] = []
    for item in aggregates:
        aggregate = item.expression
        assert isinstance(aggregate, Aggregate)
        split = split_aggregate(aggregate, new_id)
        if split is None:
            return None
        partial.extend(split.partial)
        merged.extend(split.merge)
        final.append(Item(item.id, item.name, split.final))
    return SplitAggregates(tuple(partial), tuple(merged), tuple(final))


def pass_through_keys(aggregation: Aggregation) -> tuple[Item, ...]:
    """Return items that pass the aggregation's output key columns through to the operator above it."""
    return tuple(Item(k.id, k.name, Column(k.id, k.name, k.expression.type)) for k in aggregation.keys)


def _aggregate_in_two_steps(
    aggregation: Aggregation,
    fragment: Fragment,
    parts: SplitAggregates,
    builder: FragmentBuilder,
    *,
    keys: tuple[int, ...],
) -> Fragment:
    """Aggregate partially on each node, then merge the results: partitioned by ``keys``, or on the handler node if
    none.
    """
    partial = extend_fragment(
        fragment, msgspec.structs.replace(aggregation, child=fragment.relation, aggregates=parts.partial)
    )
    moved = builder.repartition(partial, keys, fragment.nodes) if keys else builder.move_to_handler(partial)
    passed = pass_through_keys(aggregation)
    merged = extend_fragment(
        moved, msgspec.structs.replace(aggregation, child=moved.relation, keys=passed, aggregates=parts.merged)
    )
    return extend_fragment(merged, Project(merged.relation, (*passed, *parts.final))) if parts.final else merged


def _exchange_then_aggregate(
    aggregation: Aggregation, fragment: Fragment, builder: FragmentBuilder, *, keys: tuple[int, ...]
) -> Fragment:
    """Send the raw rows, partitioned by ``keys`` or gathered if there are none, and aggregate them in one step."""
    if not keys:
        return _aggregate_in_place(aggregation, builder.move_to_handler(fragment))
    # Computed or renamed keys must become columns before the rows are sent.
    new = [
        item for item in aggregation.keys if not (isinstance(item.expression, Column) and item.expression.id == item.id)
    ]
    moved = builder.repartition(add_computed_columns(fragment, new), keys, fragment.nodes)
    return extend_fragment(
        moved, msgspec.structs.replace(aggregation, child=moved.relation, keys=pass_through_keys(aggregation))
    )
