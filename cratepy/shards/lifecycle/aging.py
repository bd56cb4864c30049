"""Tells the partitions of a table how new its newest rows are, and finds those whose rows have all become old.

A partition of yesterday cannot see that its last hours are no longer the table's last hours, and is idle by the time
they are not. See :mod:`cratepy.storage.maintenance.old_runs`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary, WeakSet

from cratepy import limits

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: A partition whose rows have become old is merged as soon as it has not been written for this long.
SHARD_INACTIVE_OLD_S: Final = 10.0


class PartitionAges:
    """Follows the shard copies of one node. It does no I/O, and looks at an idle copy only while its table is used."""

    def __init__(self) -> None:
        #: The copies that may have something to merge once they are old, by the uuid of their table.
        self._waiting: dict[str, WeakSet[Shard]] = {}
        #: The newest time that each copy had when it was found to be old.
        self._reported = WeakKeyDictionary["Shard", int]()

    def find_aged(self, active: Sequence[Shard], unwritten_s: Callable[[Shard], float | None]) -> list[Shard]:
        """Return the copies that are no longer written, have become old, and may have something to merge.

        ``unwritten_s`` is the time since a copy's last write, or None if its leftovers were merged since. A copy is
        returned again only after newer rows have become old too, so late rows cause no further merges.
        """
        by_table: dict[str, list[Shard]] = {}
        for shard in active:
            if shard.newest_ms is not None and (partition := shard.definition.partition) is not None:
                by_table.setdefault(partition.table_uuid, []).append(shard)
        aged = []
        for table_uuid, shards in by_table.items():
            newest_ms = max(shard.newest_ms or 0 for shard in shards)
            waiting = self._waiting.setdefault(table_uuid, WeakSet())
            for shard in sorted({*shards, *waiting}, key=lambda shard: (shard.table_uuid, shard.shard)):
                waiting.discard(shard)
                if (own_ms := shard.newest_ms) is None or shard.is_closed or shard.failure is not None:
                    continue
                shard.set_table_time(newest_ms)
                since_s, is_reported = unwritten_s(shard), own_ms - limits.RUN_OLD_MS < self._reported.get(shard, -inf)
                if is_reported or (since_s is None and not shard.has_runs_to_join):
                    continue
                is_quiet = since_s is None or since_s >= SHARD_INACTIVE_OLD_S
                if is_quiet and own_ms <= newest_ms - limits.RUN_OLD_MS:
                    self._reported[shard] = own_ms
                    aged.append(shard)
                else:
                    waiting.add(shard)
        self._waiting = {table_uuid: waiting for table_uuid, waiting in self._waiting.items() if waiting}
        return aged
