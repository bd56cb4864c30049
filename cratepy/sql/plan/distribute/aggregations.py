"""Decides where an aggregation runs.

Rows that are on one node, or already partitioned by the group keys through their routing or an earlier exchange, are
aggregated in place. Otherwise each node computes partial aggregates, and these are merged on the handler node. If there
may be many groups (a high estimate, or a DISTINCT of unknown size), the partial aggregates are instead partitioned by
key over the nodes that produced them.

If an aggregate has no partial form, the raw rows are sent, and they are partitioned unless they are certain to be few.
Raw rows are also sent when the groups have only a few rows each, since partial aggregation would barely reduce them.
For ``ORDER BY count(…) DESC LIMIT k``, the nodes send only those partial groups that may be among the largest.
The percentiles of large groups have a partial form of their own (``percentiles``).
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

import msgspec

from cratepy import limits
from cratepy.functions.aggregate.partial import split_aggregate
from cratepy.model.plan.expressions import Aggregate, Column, Expression
from cratepy.model.plan.plans import TopGroups
from cratepy.model.plan.relations import Aggregation, Item, Project, TrimmedLists, output_columns
from cratepy.model.plan.walk import pass_through
from cratepy.model.settings.access_paths import AccessPath, is_forced, may_try, note_path
from cratepy.plan_analysis.join_readers import reads_range_join
from cratepy.sql.plan.cost.cardinality import SMALL_GROUP_ROWS, has_small_groups
from cratepy.sql.plan.cost.exchange_costs import estimate_width
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder, add_computed_columns, extend_fragment
from cratepy.sql.plan.distribute.locality import group_apart_from_nulls
from cratepy.sql.plan.distribute.percentiles import PercentileLists, has_large_groups, is_mergeable_percentile
from cratepy.sql.plan.join_keys import is_partitionable
from cratepy.support.records import dataclass

#: If only the largest groups are needed, raw rows are sent only for groups with up to this many rows on average.
_RAW_TOP_GROUP_ROWS_MAX: Final = 1.5
#: ``GATHERED_GROUPS_MAX`` applies to this many senders. With more, it shrinks in proportion.
_GATHERING_NODES: Final = 3


@dataclass(frozen=True, slots=True)
class SplitAggregates:
    """An aggregation's aggregates, split into partial aggregates, their merge, and the final expressions."""

    partial: tuple[Item, ...]
    merged: tuple[Item, ...]
    final: tuple[Item, ...]


def distribute_aggregation(
    aggregation: Aggregation, fragment: Fragment, builder: FragmentBuilder, top: TopGroups | None = None
) -> Fragment:
    """Return the fragment that aggregates the rows of ``fragment``, adding exchanges where they are needed.

    ``top`` says that only the groups with the largest values in one of the aggregation's columns are needed.
    """
    grouped = {item.expression.id for item in aggregation.keys if isinstance(item.expression, Column)}
    if fragment.has_whole_groups(grouped):
        builder.note_colocation(fragment)
        return _aggregate_in_place(aggregation, fragment)
    estimates = builder.estimates
    can_split = split_aggregates(aggregation.aggregates, itertools.count().__next__) is not None
    if not can_split:
        is_routed = fragment.partitioning is not None and fragment.partitioning.is_covered_by(grouped)
        if not is_routed and (merged := _merge_percentiles(aggregation, fragment, builder)) is not None:
            return merged
        is_many = not estimates.is_small(aggregation.child)
    elif aggregation.likely_rows:
        # Each node may send each group, so the handler node's work would grow with the cluster.
        size = aggregation.likely_rows * max(estimate_width(aggregation), 1)
        is_many = size * max(len(fragment.nodes) / _GATHERING_NODES, 1) > limits.GATHERED_GROUPS_MAX
    else:
        # DISTINCT often keeps most of its rows, whereas queries with aggregates usually reduce them.
        is_many = not (aggregation.aggregates or estimates.is_small(aggregation.child))
    counted = {item.id for item in aggregation.aggregates if _is_count(item.expression)}
    paths = builder.placement.paths
    if top is None or top.column not in counted or not may_try(AccessPath.TOP_GROUPS, paths):
        top = None
    is_top_forced = top is not None and is_forced(paths)
    is_spread = (is_many or is_top_forced) and bool(_hash_keys(aggregation))
    # Only groups that differ in size have largest ones, which the nodes can find among their partial groups.
    group_rows = SMALL_GROUP_ROWS if top is None else _RAW_TOP_GROUP_ROWS_MAX
    sends_rows = not can_split or (
        is_spread
        and not is_top_forced
        and has_small_groups(aggregation, estimates, group_rows)
        and not reads_range_join(aggregation.child)
    )
    if top is not None and sends_rows:
        note_path(AccessPath.TOP_GROUPS, paths, "the nodes exchange rows, not partial groups")
    elif top is not None and not is_spread:
        note_path(AccessPath.TOP_GROUPS, paths, "the groups are expected to be few")
    if sends_rows:
        exchange = partial(_exchange_then_aggregate, builder=builder, is_spread=is_spread)
    else:
        exchange = partial(_aggregate_in_two_steps, builder=builder, is_spread=is_spread, top=top)
    apart = group_apart_from_nulls(aggregation, fragment, grouped, builder, exchange) if is_spread else None
    return apart or exchange(aggregation, fragment)


def _is_count(aggregate: Expression) -> bool:
    return isinstance(aggregate, Aggregate) and aggregate.function == "count"


def _hash_keys(aggregation: Aggregation) -> tuple[int, ...]:
    """Return the ids of the group keys that can be hash-partitioned.

    A subset of the keys still keeps each group together.
    """
    return tuple(item.id for item in aggregation.keys if is_partitionable(item.expression.type))


def _aggregate_in_place(aggregation: Aggregation, fragment: Fragment) -> Fragment:
    """Aggregate the fragment's rows in one step on the nodes where they are, keeping the partitioning if possible."""
    relation = msgspec.structs.replace(aggregation, child=fragment.relation)
    return replace(extend_fragment(fragment, relation), is_row_local=False)


def split_aggregates(aggregates: tuple[Item, ...], new_id: Callable[[], int]) -> SplitAggregates | None:
    """Split all aggregates into partial, merge and final steps. Return None if one of them cannot be split."""
    first: list[Item] = []
    merged: list[Item] = []
    final: list[Item] = []
    for item in aggregates:
        aggregate = item.expression
        assert isinstance(aggregate, Aggregate)
        split = split_aggregate(aggregate, new_id)
        if split is None:
            return None
        first.extend(split.partial)
        merged.extend(split.merge)
        final.append(Item(item.id, item.name, split.final))
    return SplitAggregates(tuple(first), tuple(merged), tuple(final))


def pass_through_keys(aggregation: Aggregation) -> tuple[Item, ...]:
    """Return items that pass the aggregation's output key columns through to the operator above it."""
    return tuple(Item(k.id, k.name, Column(k.id, k.name, k.expression.type)) for k in aggregation.keys)


def _aggregate_in_two_steps(
    aggregation: Aggregation, fragment: Fragment, *, builder: FragmentBuilder, is_spread: bool, top: TopGroups | None
) -> Fragment:
    """Aggregate partially on each node, then merge the results: spread by their keys, or on the handler node."""
    parts = split_aggregates(aggregation.aggregates, builder.new_id)
    assert parts is not None
    first = extend_fragment(
        fragment, msgspec.structs.replace(aggregation, child=fragment.relation, aggregates=parts.partial)
    )
    keys = _hash_keys(aggregation)
    moved = builder.repartition(first, keys, fragment.nodes) if is_spread else builder.move_to_handler(first)
    if is_spread and top is not None:
        # The copy of an aggregation for NULL routing values has other ids, and sends all its groups.
        counts = [item.expression for item in aggregation.aggregates if item.id == top.column]
        if (column := next((item.id for item in parts.partial if item.expression in counts), None)) is not None:
            builder.set_key_summary(TopGroups(column, top.count), len(builder.phases) - 1)
            note_path(AccessPath.TOP_GROUPS, builder.placement.paths)
    passed = pass_through_keys(aggregation)
    merged = extend_fragment(
        moved, msgspec.structs.replace(aggregation, child=moved.relation, keys=passed, aggregates=parts.merged)
    )
    return extend_fragment(merged, Project(merged.relation, (*passed, *parts.final))) if parts.final else merged


def _merge_percentiles(aggregation: Aggregation, fragment: Fragment, builder: FragmentBuilder) -> Fragment | None:
    """Aggregate in two steps, with lists for the percentiles. Return None if that is impossible or does not pay."""
    others = tuple(item for item in aggregation.aggregates if not is_mergeable_percentile(item.expression))
    parts = split_aggregates(others, builder.new_id)
    if parts is None or not has_large_groups(aggregation, builder, nodes=len(fragment.nodes)):
        return None
    lists = PercentileLists(builder.new_id)
    percentiles = [lists.add(item) for item in aggregation.aggregates if is_mergeable_percentile(item.expression)]
    listed = _aggregate_in_place(
        msgspec.structs.replace(aggregation, aggregates=(*parts.partial, *lists.values)), fragment
    )
    kept = builder.compute_first(add_computed_columns(listed, lists.weights), fragment.nodes)
    keys = tuple(item.id for item in aggregation.keys)
    trimmed = extend_fragment(
        kept, msgspec.structs.replace(kept.relation, peer_step=TrimmedLists(keys, lists.describe()))
    )
    # The groups are merged on all nodes, in case they are far more than estimated.
    moved = builder.repartition(trimmed, keys, fragment.nodes) if keys else builder.move_to_handler(trimmed)
    merged = Aggregation(moved.relation, pass_through_keys(aggregation), (*parts.merged, *percentiles))
    finals = {item.id: item for item in parts.final}
    items = tuple(finals.get(column.id) or pass_through(column) for column in output_columns(aggregation))
    return extend_fragment(extend_fragment(moved, merged), Project(merged, items))


def _exchange_then_aggregate(
    aggregation: Aggregation, fragment: Fragment, *, builder: FragmentBuilder, is_spread: bool
) -> Fragment:
    """Send the raw rows, spread by their keys or to the handler node, and aggregate them in one step."""
    if not is_spread:
        return _aggregate_in_place(aggregation, builder.move_to_handler(fragment))
    # Computed or renamed keys must become columns before the rows are sent.
    new = [
        item for item in aggregation.keys if not (isinstance(item.expression, Column) and item.expression.id == item.id)
    ]
    moved = builder.repartition(add_computed_columns(fragment, new), _hash_keys(aggregation), fragment.nodes)
    return extend_fragment(
        moved, msgspec.structs.replace(aggregation, child=moved.relation, keys=pass_through_keys(aggregation))
    )
