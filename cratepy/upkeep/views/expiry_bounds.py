"""Chooses how far retention goes in a relation that rollups read. It may stop short of the retention period.

A view's own period moves its *start*, before which readers get nothing. It hands over only its expired rows to the
rollups above it. Rows that the table still has stay live for them, so backfills reach them, and a longer period brings
buckets back.

There is an exception if the view's retention began under an earlier version. The rollups above it then get no rows from
before the start that the view had in that version. This ends once a round of retention finds no such rows in the table.
It never ends if the view itself reads another rollup.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from cratepy.errors import CrateError, UnsupportedFeature
from cratepy.execution.engine.constants import fold
from cratepy.model.catalog.expiry import Boundary
from cratepy.model.catalog.retention import retention_policy
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster.rollup_sources import find_direct_rollups
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import is_awaited
from cratepy.plan_analysis.partition_periods import partitions_before
from cratepy.sql.analyze.query.rollups import describe_rollup
from cratepy.sql.compiler import compile_partition_columns
from cratepy.sql.plan.rollups.definition import Rollup
from cratepy.sql.plan.rollups.group_parts import list_unmergeable
from cratepy.types.temporal import MICROS, MILLIS
from cratepy.types.time_spans import EARLIEST

#: Rows expire into rollups in steps of at most this share of the retention period.
RETENTION_STEP_SHARE_MAX: Final = 0.1

_STEPS_MS: Final = (MILLIS.per_day, MILLIS.per_hour, MILLIS.per_minute, MILLIS.per_second)


def wait_for_whole_buckets(state: ClusterState, source: TableDefinition, column: str, bound_ms: int) -> int:
    """Return the time before which rows may expire: an aggregate that cannot be merged needs its bucket to be over."""
    starts = (
        rollup.bucketing.boundary_before(bound_ms * per_ms) // per_ms
        for rollup in _describe_readers(state, source)
        if rollup.bucketing.column.name == column and list_unmergeable(rollup)
        for per_ms in (rollup.bucketing.column.type.unit.per_millisecond,)
    )
    return min((bound_ms, *starts))


def round_to_step(state: ClusterState, table: TableDefinition, bound_ms: int, period_ms: int) -> int:
    """Return the time before which the rows of a table are deleted in this round.

    Each round adds a part to the groups that it takes rows from, so a boundary that follows the clock moves in steps.
    """
    readers = _describe_readers(state, table)
    if not readers or table.expiry is None or table.expiry.last is None:
        return bound_ms
    longest_ms = min(max(_find_shortest_bucket_ms(readers), MILLIS.per_hour), period_ms * RETENTION_STEP_SHARE_MAX)
    step_ms = next((step for step in _STEPS_MS if step <= longest_ms), 1)
    last_ms, rounded_ms = table.expiry.last.boundary.to_ticks(MILLIS), bound_ms - bound_ms % step_ms
    return max(last_ms, rounded_ms) if rounded_ms - step_ms <= last_ms <= bound_ms else bound_ms


def find_view_start(rollup: Rollup, now_ms: int) -> int:
    """Return the start of the first bucket that a rollup's own retention period keeps, or EARLIEST."""
    policy = retention_policy(rollup.table)
    if policy is None or policy.period_ms is None:
        return EARLIEST
    bucketing = rollup.bucketing
    if bucketing.integer_origin is not None:
        raise UnsupportedFeature(
            f"The buckets of '{rollup.table.name}' are integers, so retention cannot tell their age"
        )
    return bucketing.boundary_before((now_ms - policy.period_ms) * bucketing.column.type.unit.per_millisecond)


def find_handover_end(state: ClusterState, rollup: Rollup, start: int) -> int:
    """Return the time before which the expired rows of a rollup, which it no longer shows, go to the rollups above."""
    readers, bucketing = _describe_readers(state, rollup.table), rollup.bucketing
    if not readers or start <= EARLIEST:
        return start
    unit = bucketing.column.type.unit
    step = unit.per_day if _find_shortest_bucket_ms(readers) >= MILLIS.per_day else unit.per_hour
    ends = [reader.bucketing.boundary_before(start) for reader in readers if list_unmergeable(reader)]
    # The rollups above must see a group with all its parts, also those that are still to expire.
    if (expired := rollup.progress.expired) is not None and expired.column == bucketing.column.name:
        ends.append(expired.to_ticks(unit))
    return bucketing.boundary_before(min((start - start % step, *ends)))


def find_end_of_partitions(
    state: ClusterState,
    table: TableDefinition,
    time: ColumnDefinition,
    partitions: Sequence[TableDefinition],
    bound_ms: int,
) -> Boundary:
    """Return the earliest boundary that all rows of these partitions are before, given that ``bound_ms`` is one."""
    columns = compile_partition_columns(table, state=state, fold=fold, new_id=str)
    uuids, low, high = {partition.uuid for partition in partitions}, MILLIS.year_1, bound_ms
    while high - low > 1:
        middle = (low + high) // 2
        are_before = uuids.issubset(partitions_before(state, table.uuid, columns, time, middle) or ())
        low, high = (low, middle) if are_before else (middle, high)
    return Boundary(time.name, high * MICROS.per_millisecond)


def _describe_readers(state: ClusterState, source: TableDefinition) -> list[Rollup]:
    """Return the valid rollups directly above a relation that may hold back its retention."""
    readers = []
    for view in find_direct_rollups(state, source.name):
        if is_awaited(state, view, source.name):
            with suppress(CrateError):  # Its refresh reports the error.
                readers.append(describe_rollup(view, state, fold))
    return readers


def _find_shortest_bucket_ms(rollups: Sequence[Rollup]) -> int:
    return min(rollup.bucketing.width // rollup.bucketing.column.type.unit.per_millisecond for rollup in rollups)
