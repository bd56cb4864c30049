"""Tells the old partitions of a table from its current ones, so that a starting node can serve those first.

A partition is *old* if its table is partitioned by a time, and has a later partition that has already begun. On 3 May,
with partitions for 1, 2, 3 and 9 May, the first two are old. A stray row from the future thus leaves today current.
"""

from __future__ import annotations

from bisect import bisect_right

from cratepy.model.cluster.partitions import Partitions, partition_columns, partitions_of
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.clock import Clock
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind


@dataclass(frozen=True, slots=True, kw_only=True)
class _PartitionTimes:
    """The times at which the partitions of one table begin, in milliseconds."""

    partitions: Partitions
    by_uuid: dict[str, int]
    ascending: list[int]


class OldPartitions:
    """Finds the age of partitions. It reads those of a table again only when one is added or dropped. Thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._tables: dict[str, _PartitionTimes] = {}

    def find_age_ms(self, state: ClusterState, uuid: str) -> int:
        """Return how long ago an old partition began, or 0 for a current one and for anything but a partition."""
        entry = state.tables.get(uuid)
        if entry is None or entry.definition.partition is None:
            return 0
        times = self._get_times(state, entry.definition.partition.table_uuid)
        start_ms = times.by_uuid.get(uuid)
        now_ms = self._clock.wall_ms()
        if start_ms is None or bisect_right(times.ascending, start_ms) >= bisect_right(times.ascending, now_ms):
            return 0
        return now_ms - start_ms

    def _get_times(self, state: ClusterState, table_uuid: str) -> _PartitionTimes:
        partitions = partitions_of(state, table_uuid)
        times = self._tables.get(table_uuid)
        if times is None or times.partitions is not partitions:
            by_uuid = _read_times(state, table_uuid)
            times = _PartitionTimes(partitions=partitions, by_uuid=by_uuid, ascending=sorted(by_uuid.values()))
            existing = {uuid: known for uuid, known in self._tables.items() if uuid in state.tables}
            self._tables = {**existing, table_uuid: times}
        return times


def _read_times(state: ClusterState, table_uuid: str) -> dict[str, int]:
    """Return the value of the first partition column that is a time, for each partition in which it is not NULL."""
    for index, column in enumerate(partition_columns(state.tables[table_uuid].definition)):
        if column.type.is_timestamp or column.type.kind is TypeKind.DATE:
            texts = {uuid: values[index] for values, uuid in partitions_of(state, table_uuid).by_values.items()}
            unit_us = column.type.unit.micros if column.type.is_timestamp else 1000
            return {uuid: int(text) * unit_us // 1000 for uuid, text in texts.items() if text is not None}
    return {}
