"""Keeps the number of active shard copies small while a table is loaded partition by partition.

A backfill writes a day, and never comes back to it. Waiting the usual minutes for each would leave thousands of copies
with buffers, for every tick to visit and for a restart to replay. Such copies are therefore *retired* early: flushed,
merged and made idle. That takes longer than writing a thin day, so new partitions wait a little if it falls behind.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import trio

from cratepy.model.catalog.schema import TableDefinition

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: A backfill has left a new partition behind once its table has got this many others since its last write.
BACKFILL_PARTITIONS: Final = 8
#: While more copies of a table than this wait to be retired, its new partitions wait too, for at most this long.
BACKFILL_BACKLOG_MAX: Final = 8
BACKFILL_WAIT_S: Final = 2.0


class NewPartitions:
    """Follows the partitions that have been active since they were created. It does no I/O."""

    def __init__(self) -> None:
        #: When each was first seen, by its uuid.
        self._created_at: dict[str, float] = {}

    def find_left_behind(
        self, active: Sequence[Shard], written_at: Callable[[Shard], float], now: float
    ) -> list[Shard]:
        """Return the copies whose tables have got ``BACKFILL_PARTITIONS`` partitions since their last write.

        A copy that was woken follows the usual times, so a load in no order costs each copy only one more flush.
        """
        by_table: dict[str, list[Shard]] = {}
        for shard in active:
            partition = shard.definition.partition
            if partition is not None and shard.was_created and not shard.was_woken:
                by_table.setdefault(partition.table_uuid, []).append(shard)
        known = self._created_at
        self._created_at = {}
        left_behind = []
        for of_table in by_table.values():
            created_at = {shard.table_uuid: known.get(shard.table_uuid, now) for shard in of_table}
            self._created_at |= created_at
            if len(created_at) > BACKFILL_PARTITIONS:
                passed_at = sorted(created_at.values())[-BACKFILL_PARTITIONS]
                left_behind += [shard for shard in of_table if written_at(shard) < passed_at]
        return left_behind


class RetirementBacklog:
    """Counts the copies of each table that wait to be retired. Use it on the event loop."""

    def __init__(self) -> None:
        self._counts = Counter[str]()
        self._has_shrunk = trio.Event()

    @contextmanager
    def count(self, definition: TableDefinition) -> Iterator[None]:
        """Count a copy of this partition during the ``with`` block."""
        assert definition.partition is not None
        this_copy = Counter([definition.partition.table_uuid])
        self._counts += this_copy
        try:
            yield
        finally:
            self._counts -= this_copy
            self._has_shrunk.set()
            self._has_shrunk = trio.Event()

    def is_behind(self, definition: TableDefinition | None) -> bool:
        """Return True for a partition of a table that has too many such copies."""
        if definition is None or definition.partition is None:
            return False
        return self._counts[definition.partition.table_uuid] > BACKFILL_BACKLOG_MAX

    async def wait_caught_up(self, definition: TableDefinition | None) -> None:
        """Wait until :meth:`is_behind` is False, but for at most ``BACKFILL_WAIT_S``."""
        with trio.move_on_after(BACKFILL_WAIT_S):
            while self.is_behind(definition):
                await self._has_shrunk.wait()
