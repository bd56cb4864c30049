"""Relates the partitions of a table to the times of their rows, so that old data can expire by whole partitions.

With the partition column ``day GENERATED ALWAYS AS date_trunc('day', ts)``, the rows from 17 May at noon on are in
partitions from 17 May on. The partitions up to 16 May therefore have only earlier rows, which no scan has to confirm.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.catalog.size_limits import Period
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.relations import PartitionColumn
from cratepy.plan_analysis.generated_partitions import describe_generated
from cratepy.plan_analysis.partition_pruning import list_partition_entries


def partitions_before(
    state: ClusterState, table_uuid: str, columns: Sequence[PartitionColumn], time: ColumnDefinition, bound_ms: int
) -> list[str] | None:
    """Return the uuids of the partitions in which every row's ``time`` column is before ``bound_ms``.

    Returns None if the partition values imply nothing about that column.
    """
    least_values = _bound_partition_values(columns, time, bound_ms, is_lower=True)
    if not least_values:
        return None
    uuids = []
    for entry in list_partition_entries(state, table_uuid, columns):
        # One column is proof enough, as the year is in a table that is partitioned by year and by day.
        for index, least in least_values.items():
            value = entry.values[index]
            if value is not None and least is not None and value < least:
                uuids.append(entry.uuid)
                break
    return uuids


def group_by_period(
    state: ClusterState, table_uuid: str, columns: Sequence[PartitionColumn], time: ColumnDefinition, now_ms: int
) -> list[Period] | None:
    """Group the uuids of the partitions by the period of the ``time`` column that they cover, oldest first.

    If a table is partitioned by region and day, a period has the partitions of all regions for one day. Partitions
    whose time is NULL are left out. Returns None if the partition values imply nothing about the column.
    """
    least_from_now = _bound_partition_values(columns, time, now_ms, is_lower=True)
    greatest_until_now = _bound_partition_values(columns, time, now_ms, is_lower=False)
    if not least_from_now:
        return None
    groups: dict[tuple[Any, ...], list[str]] = {}
    for entry in list_partition_entries(state, table_uuid, columns):
        time_values = tuple(entry.values[index] for index in least_from_now)
        if None not in time_values:
            groups.setdefault(time_values, []).append(entry.uuid)
    periods = []
    for time_values in sorted(groups):
        has_begun = all(
            greatest is not None and value <= greatest
            for value, greatest in zip(time_values, greatest_until_now.values(), strict=True)
        )
        has_ended = any(
            least is not None and value < least
            for value, least in zip(time_values, least_from_now.values(), strict=True)
        )
        periods.append(Period(partitions=tuple(groups[time_values]), has_begun=has_begun, has_ended=has_ended))
    return periods


def _bound_partition_values(
    columns: Sequence[PartitionColumn], time: ColumnDefinition, bound_ms: int, *, is_lower: bool
) -> dict[int, Any]:
    """Return the least partition values of the rows from ``bound_ms`` on, or the greatest of those up to it.

    The keys are the indexes of the partition columns that never decrease as the ``time`` column grows. A value is None
    if it is unknown.
    """
    ticks = bound_ms * time.type.unit.per_millisecond
    bounds = {}
    for index, column in enumerate(columns):
        if column.source == f"c{time.oid}":
            # The table is partitioned by the time itself.
            bounds[index] = ticks
            continue
        generated = describe_generated(column)
        if generated is not None and generated.is_monotone and generated.column.id == time.oid:
            bounds[index] = generated.bound(ticks, is_lower=is_lower)
    return bounds
