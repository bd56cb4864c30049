"""Finds the tables of a request that may defer it, before any of its rows is written.

A sender repeats the whole request. A table without a key would store the written rows again, and a rollup would count
again those that have expired in between. The doubtful tables therefore get a trial first (``trials``). The usual
request has none, and pays for one lookup per table.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.cluster.allocation.allocation import shard_counts
from cratepy.cluster.allocation.deciders import Deciders
from cratepy.errors import CrateError
from cratepy.execution.writes.routing.attempts import has_enough_copies
from cratepy.model.catalog.expiry import Boundary
from cratepy.model.catalog.names import RelationName, check_relation_name
from cratepy.model.catalog.schema import TableDefinition, allowed_columns, total_columns
from cratepy.model.catalog.table_blocks import check_insert_need_not_wait
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.rollup_sources import find_expired
from cratepy.model.cluster.schema_shards import count_schema_shards, find_shard_limit
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import TableFindings, count_all_shards
from cratepy.model.cluster.table_health import wanted_replicas
from cratepy.protocols.decoding.batches import Batch, Outcome, TupleBatch
from cratepy.protocols.decoding.decoded_rows import get_point_columns
from cratepy.statements.session.session import Session
from cratepy.support.records import dataclass
from cratepy.telemetry.ingest.late_rows import LATE_ROWS, has_late_rows
from cratepy.telemetry.ingest.statuses import is_fault_of_rows
from cratepy.telemetry.ingest.tables import find_table
from cratepy.types.fixed_width import view_numbers
from cratepy.types.time_spans import Spans, subtract, unite

#: A request gets a trial if a table has room for fewer columns or partitions than this, and its needs are unknown.
INGEST_TRIAL_MARGIN: Final = 32
#: The pairs of a user and a table for which a node remembers whether their writes need a trial.
INGEST_FORECAST_TABLES_MAX: Final = 4_096

_TRUNCATION: Final = re.compile(r"date_trunc\('(hour|day|week|month|year)', \"?(\w+)\"?\)")
#: The NumPy unit and the number of such units for each length of a partition.
_LENGTHS: Final = {"hour": ("h", 1), "day": ("D", 1), "week": ("D", 7), "month": ("M", 1), "year": ("Y", 1)}
_TICKS_PER_S: Final = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
_MICROS: Final = pa.timestamp("us", "UTC")


@dataclass(frozen=True, slots=True, kw_only=True)
class _TableRoom:
    """What one cluster state says about the writes to a table."""

    #: True if a retry can repeat rows, because the table has no key or has a rollup.
    repeats_rows: bool
    #: The time before which rows have expired into a rollup, if any have.
    expired: Boundary | None
    #: True if some shard takes no writes, or some time is sealed for good.
    has_obstacle: bool
    #: The partitions and the columns that the table can still get.
    free_partitions: float
    free_columns: float
    column_names: frozenset[str]
    #: If the table is partitioned by time alone: that column, and the least length of a partition.
    time_column: str | None
    partition_us: int
    #: Returns the times in microseconds whose partitions exist and take writes. Its first call visits all of those.
    find_writable_times: Callable[[], Spans]


class Forecast:
    """Remembers what each table has room for until the cluster state changes. Use it only on the event loop."""

    def __init__(self) -> None:
        self._state: ClusterState | None = None
        self._rooms: dict[tuple[str, RelationName], _TableRoom] = {}
        self._free_shards = 0
        self._schema_shards: Counter[str] | None = None
        self._deciders: Deciders | None = None
        self._rollup_sources: set[RelationName] = set()
        self._views = TableFindings(lambda table: table.definition.materialized)
        self._obstacles = TableFindings(lambda table: not _takes_writes(table))

    def find_doubtful(self, session: Session, batches: Sequence[Batch], outcome: Outcome) -> list[Batch]:
        """Return the batches whose tables are missing, or may refuse them for a reason that is not in their rows.

        Raises the CrateError of a table that the user cannot write at all.
        """
        rooms = [self._find_room(session, batch.table, outcome) for batch in batches]
        rows = sum([len(batch.rows) for batch in batches])
        return [
            batch
            for batch, room in zip(batches, rooms, strict=True)
            if room is None
            or _may_lack_partition(room, batch, rows=rows, batches=len(batches))
            or (_may_lack_column(room, batch) and self.repeats_rows(session, batches, outcome))
        ]

    def warn_of_late_rows(self, session: Session, batches: Sequence[Batch], outcome: Outcome) -> None:
        """Add a warning if a rollup may have counted some of the rows. Call this after :meth:`find_doubtful`."""
        for batch in batches if self._rollup_sources else ():
            room = self._rooms.get((session.user, batch.table))
            if room is not None and room.expired is not None and has_late_rows(batch, room.expired):
                outcome.warnings.append(LATE_ROWS)
                return

    def repeats_rows(self, session: Session, batches: Sequence[Batch], outcome: Outcome) -> bool:
        """Return True if a retry of the batches could repeat rows in one of their tables or its rollups."""
        rooms = (self._find_room(session, batch.table, outcome) for batch in batches)
        return any(room is not None and room.repeats_rows for room in rooms)

    def _find_room(self, session: Session, name: RelationName, outcome: Outcome) -> _TableRoom | None:
        """Return what a table has room for, or None if it is missing."""
        if (state := session.services.cluster.state) is not self._state:
            self._read_state(state)
        if (room := self._rooms.get((session.user, name))) is None:
            try:
                check_relation_name(name)
                table = find_table(session, name)
            except CrateError as error:
                if is_fault_of_rows(error):
                    return None  # The writer refuses the rows.
                outcome.failed_table = name
                raise
            if table is not None:
                if len(self._rooms) >= INGEST_FORECAST_TABLES_MAX:
                    self._rooms.clear()
                room = self._rooms[session.user, name] = self._measure_room(state, table)
        return room

    def _read_state(self, state: ClusterState) -> None:
        self._state, self._rooms, self._schema_shards, self._deciders = state, {}, None, None
        allowed = int(state.setting("cluster.max_shards_per_node") or limits.SHARDS_PER_NODE_MAX)
        allowed *= sum(node.is_data for node in state.nodes.values())
        self._free_shards = allowed - count_all_shards(state.tables)
        self._rollup_sources = {
            view.sources[0].name for view in self._views.update(state.tables).values() if view and view.rollup
        }

    def _measure_room(self, state: ClusterState, table: TableDefinition) -> _TableRoom:
        entries = list(tables_with_shards(state, table.uuid))
        obstacles = self._obstacles.update(state.tables).keys() & entries
        is_sealed = table.seal is not None and table.seal.is_lasting
        time_column, partition_us, _ = _find_partition_times(table, ())

        @cache
        def find_writable_times() -> Spans:
            if is_sealed:
                return ()
            writable = (state.tables[uuid].definition for uuid in entries if uuid not in obstacles)
            _, _, times = _find_partition_times(table, writable)
            return times

        return _TableRoom(
            repeats_rows=not table.primary_key or table.name in self._rollup_sources,
            expired=find_expired(state, table.name) if table.name in self._rollup_sources else None,
            has_obstacle=is_sealed or bool(obstacles),
            free_partitions=self._count_free_partitions(state, table, len(entries)),
            free_columns=allowed_columns(table) - total_columns(table.columns),
            column_names=frozenset(column.name for column in table.columns),
            time_column=time_column,
            partition_us=partition_us,
            find_writable_times=find_writable_times,
        )

    def _count_free_partitions(self, state: ClusterState, table: TableDefinition, present: int) -> float:
        if not table.partitioned_by:
            return math.inf
        if not self._has_node_for_new_shard(state, table):
            return 0
        allowed = int(state.setting("cluster.max_partitions_per_table") or limits.TABLE_PARTITIONS_MAX)
        free_shards = self._free_shards
        if (copies_max := find_shard_limit(state, table.name.schema)) is not None:
            if self._schema_shards is None:
                self._schema_shards = count_schema_shards(state)
            free_copies = copies_max - self._schema_shards[table.name.schema]
            free_shards = min(free_shards, free_copies // (1 + wanted_replicas(table, len(state.nodes))))
        return min(allowed - present, free_shards // table.shards)

    def _has_node_for_new_shard(self, state: ClusterState, table: TableDefinition) -> bool:
        """Return False if full disks or the rules of allocation would leave a new partition without a primary."""
        if self._deciders is None:
            self._deciders = Deciders(state, shard_counts(state))
        rules = self._deciders.for_table(table, {})
        is_enabled = rules.reason_allocation_disabled(is_primary=True) is None
        return is_enabled and any(rules.allows(node_id, ()) for node_id in self._deciders.data_nodes)


def _takes_writes(table: TableState) -> bool:
    try:
        check_insert_need_not_wait(table.definition)
    except CrateError:
        return False
    is_started = all(
        routing.primary is not None and has_enough_copies(routing, table.definition) for routing in table.routing
    )
    return is_started and table.definition.restored_from is None


def _find_partition_times(
    table: TableDefinition, partitions: Iterable[TableDefinition]
) -> tuple[str | None, int, Spans]:
    """Return the column of the time, the least length of a partition, and the times that these partitions cover."""
    column = table.column(table.partitioned_by[0]) if len(table.partitioned_by) == 1 else None
    found = _TRUNCATION.fullmatch(column.generated_sql or "") if column and column.type.is_timestamp else None
    if column is None or found is None:
        return None, 1, ()
    unit, count = _LENGTHS[found[1]]
    values = [
        int(value)
        for definition in partitions
        if definition.partition and (value := definition.partition.values[0]) is not None
    ]
    # The first of February 1970 begins the shortest partition of each length.
    starts = np.array([31 * 86_400 * 10**6, *(value * column.type.unit.micros for value in values)], "M8[us]")
    ends = (starts.astype(f"M8[{unit}]") + np.array(count, f"m8[{unit}]")).astype("M8[us]")
    (first, end), *spans = zip(starts.view(np.int64).tolist(), ends.view(np.int64).tolist(), strict=True)
    return found[2], end - first, unite(spans)


def _may_lack_partition(room: _TableRoom, batch: Batch, *, rows: int, batches: int) -> bool:
    """Return True if a row may need a shard that takes no writes or cannot be created.

    All ``rows`` and ``batches`` of the request compete for the new shards.
    """
    if not room.has_obstacle and room.free_partitions >= rows:
        return False
    if room.time_column is None or (span := _find_times(batch, room.time_column)) is None:
        return room.has_obstacle or room.free_partitions < INGEST_TRIAL_MARGIN

    def can_create(spans: Spans) -> bool:
        needed = sum((end - start) // room.partition_us + 2 for start, end in spans)
        return not room.has_obstacle and room.free_partitions >= needed * batches

    if can_create((span,)):
        return False
    uncovered = subtract((span,), room.find_writable_times())
    return bool(uncovered) and not can_create(uncovered)


def _find_times(batch: Batch, name: str) -> tuple[int, int] | None:
    """Return the span of a column's times in microseconds, or None if it has other values."""
    if isinstance(batch, TupleBatch):
        columns = batch.list_columns()
        if columns.get(name) != _MICROS:
            return None
        place = list(columns).index(name)
        times = [row[place] for row in batch.rows]
        return (min(times), max(times) + 1) if times and None not in times else None
    points = get_point_columns(batch.rows)
    if name not in points.schema.names:
        return None
    array = points.column(name)
    if not pa.types.is_timestamp(array.type) or array.null_count or not len(array):
        return None
    ticks, ticks_per_s = view_numbers(array), _TICKS_PER_S[array.type.unit]
    return int(ticks.min()) * 10**6 // ticks_per_s, int(ticks.max()) * 10**6 // ticks_per_s + 1


def _may_lack_column(room: _TableRoom, batch: Batch) -> bool:
    """Return True if the table is near its limit on columns, counting those that the batch adds."""
    free = room.free_columns - INGEST_TRIAL_MARGIN  # The keys of objects are not known here.
    if isinstance(batch, TupleBatch):
        if not batch.rows or len(batch.rows[0]) <= free:
            return False
        return len(batch.list_columns().keys() - room.column_names) > free
    return batch.rows.num_columns > free and len(set(batch.rows.schema.names) - room.column_names) > free
