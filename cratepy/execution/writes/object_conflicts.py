"""Counts the values that this node's writes have stored in objects although no sub-column can hold them.

There is at most one counter per reason and column or key of a table, so the schemas bound the memory use.
"""

from __future__ import annotations

from collections.abc import Container, Sequence

from cratepy.cluster.service import ClusterService
from cratepy.execution.local_view import ConflictEntry
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.model.catalog.schema import Keys
from cratepy.runtime.clock import Clock


class ConflictCounts:
    """The counters behind ``sys.object_conflicts``. They are changed on the event loop only."""

    def __init__(self, cluster: ClusterService, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        self._entries: dict[tuple[str, int, Keys, str], ConflictEntry] = {}

    def add(self, block: RowBlock, unwritten: Container[int]) -> None:
        """Add a block's object type conflicts to the counters, ignoring the rows in ``unwritten``."""
        uuid, now_ms = block.layout.definition.uuid, self._clock.wall_ms()
        for (name, keys, reason), rows in block.conflicts.items():
            count = sum(row not in unwritten for row in rows)
            if not count:
                continue
            key = (uuid, block.layout.column(name).oid, keys, reason)
            known = self._entries.get(key)
            self._entries[key] = ConflictEntry(
                table_uuid=uuid,
                column_oid=key[1],
                keys=keys,
                reason=reason,
                count=count if known is None else known.count + count,
                last_seen_ms=now_ms,
            )
        if not block.conflicts:
            return
        state = self._cluster.state
        if dropped := {
            table_uuid for table_uuid in {key[0] for key in self._entries} if state.current(table_uuid) is None
        }:
            self._entries = {key: entry for key, entry in self._entries.items() if key[0] not in dropped}

    def entries(self) -> Sequence[ConflictEntry]:
        """Return a snapshot of the counters. Any thread may call this."""
        return list(self._entries.values())
