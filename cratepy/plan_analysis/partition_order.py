"""Sorts the partitions of a table like the rows of a query, so that a query with a LIMIT can stop early.

In a table that is partitioned by ``date_trunc('day', ts)``, all rows of 17 May come before those of 16 May under
``ORDER BY ts DESC``. With ``LIMIT 10``, the older partition is read only if the newer has fewer than ten rows. Under
``ORDER BY date_trunc('month', ts)`` the rows of these two days tie, so their partitions form one group.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from cratepy.errors import CrateError
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Column, SortKey
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.relations import Aggregation, PartitionColumn, Project, Relation, Scan
from cratepy.plan_analysis.generated_partitions import GeneratedPartition, describe_generated
from cratepy.plan_analysis.partition_pruning import list_partition_entries
from cratepy.plan_analysis.time_buckets import TimeBucket, as_time_bucket
from cratepy.types.data_types import DATETIME_KINDS, IDENTICAL_KINDS, INTEGER_KINDS


class PartitionOrder(NamedTuple):
    """A sort key that is the column ``source``, or a time bucket of it."""

    source: str
    key: SortKey
    bucket: TimeBucket | None


def find_partition_order(scan: Scan, steps: Sequence[Relation], key: SortKey) -> PartitionOrder | None:
    """Trace a sort key through the ``steps`` above a scan, given from the scan upwards, to a column of the scan.

    Return None unless the partitions follow that column. The key must be a key of each aggregation among the steps.
    """
    value = key.expression
    bucket = None
    # The last round has no step. It only takes apart what the lowest step computes.
    for step in [*reversed(steps), None]:
        if not isinstance(value, Column):
            if bucket is not None:
                return None  # A bucket of a bucket is not followed.
            # "date_trunc('hour', ts)" sorts like ts. In a time zone it may not, because clocks can go back.
            bucket = as_time_bucket(value)
            if bucket is None or bucket.has_zone:
                return None
            value = bucket.column
        if isinstance(step, Project | Aggregation):
            # "SELECT ts AS time … ORDER BY time" continues with ts.
            items = step.items if isinstance(step, Project) else step.keys
            item = next((item for item in items if item.id == value.id), None)
            if item is None:
                return None
            value = item.expression
    sources = [column.source for column in scan.columns if isinstance(value, Column) and column.id == value.id]
    if not sources or not any(_follows_order(column, sources[0]) for column in scan.partition_columns):
        return None
    return PartitionOrder(sources[0], key, bucket)


def order_partitions(
    state: ClusterState, scan: Scan, uuids: Collection[str], order: PartitionOrder
) -> list[list[str]] | None:
    """Group some partitions so that all rows of a group sort before those of the next, and none ties with them.

    Return None if no partition column follows the order, or if a uuid is not that of a partition.
    """
    indexes = (index for index, column in enumerate(scan.partition_columns) if _follows_order(column, order.source))
    index = next(indexes, None)
    if index is None or scan.table_uuid not in state.tables:
        return None
    # Partitions with the same day, such as those of several regions, are always in one group.
    by_value: dict[Any, list[str]] = {}
    for entry in list_partition_entries(state, scan.table_uuid, scan.partition_columns):
        if entry.uuid in uuids:
            by_value.setdefault(entry.values[index], []).append(entry.uuid)
    if sum(map(len, by_value.values())) < len(uuids):
        return None
    null_groups = [by_value.pop(None)] if None in by_value else []
    column = scan.partition_columns[index]
    generated = None if column.source == order.source else describe_generated(column)
    groups: list[list[str]] = []
    for value in sorted(by_value):
        if groups and _may_mix_with_earlier(value, generated, order.bucket):
            groups[-1] += by_value[value]
        else:
            groups.append(by_value[value])
    if order.key.is_descending:
        groups.reverse()
    return [*null_groups, *groups] if order.key.nulls_first else [*groups, *null_groups]


def _may_mix_with_earlier(value: int, generated: GeneratedPartition | None, bucket: TimeBucket | None) -> bool:
    """Return True if a row of the partition with this value may sort before a row of an earlier one, or tie with it."""
    if generated is not None and generated.may_overlap_earlier(value):
        # The table is partitioned by local days, and the clocks change around this midnight.
        return True
    # The query sorts by months, and this day is not the first of one.
    return bucket is not None and not _begins_bucket(value, generated, bucket)


def _begins_bucket(value: int, generated: GeneratedPartition | None, bucket: TimeBucket) -> bool:
    """Return True if the first time of the partition with this value is known to be the first of a bucket too."""
    start = value
    if generated is not None:
        # The value of date_trunc is the partition's first time. That of another expression, such as ts / 1000, is not.
        start = value * generated.expression.type.unit.micros // generated.column.type.unit.micros
        value_before = generated.evaluate(start - 1)
        value_at_start = generated.evaluate(start)
        if value_before is None or value_at_start != (value,) or value_before == value_at_start:
            return False
    try:
        bucket_before = evaluate_expression(bucket.expression, {bucket.column.id: start - 1}, NO_STATEMENT)
        bucket_at_start = evaluate_expression(bucket.expression, {bucket.column.id: start}, NO_STATEMENT)
    except CrateError:
        return False
    return bool(bucket_before != bucket_at_start)


def _follows_order(column: PartitionColumn, source: str) -> bool:
    """Return True if a partition column never decreases as the column ``source`` grows, and is NULL where that is.

    The exception is a time zone's change of offset, which ``GeneratedPartition.may_overlap_earlier`` tells.
    """
    if column.type.kind not in INTEGER_KINDS | DATETIME_KINDS:
        return False
    if column.source == source:
        return True
    generated = describe_generated(column)
    if generated is None or f"c{generated.column.id}" != source or generated.column.type.kind not in IDENTICAL_KINDS:
        return False
    return generated.is_stable and generated.is_monotone and (not generated.zones or generated.is_one_truncation)
