"""Chooses generated ids so that all rows of a small batch go to one shard or a few, and the batches take turns.

The ids of a table without a primary key are arbitrary, and so are the shards of its rows. A batch that stays together
needs one translog record, one fsync and one message to each replica, instead of that many for every shard. Rows are
still routed by the hash of their id, so nothing else knows about this choice. Consecutive single rows stay together in
the same way, so that concurrent clients share their fsyncs. See
docs/architecture/writes.md#small-writes.

To keep the shards even, a batch stays together only if it is at most a quarter of what each shard has received, and if
its rows times the table's shards are at most 32,768. Otherwise it is cut into as few parts as meet both rules, so that
its cost does not grow with the cluster. The shards of a table then differ by about one batch for each node that writes.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.routing import IdGenerator, shards_of_hashes
from cratepy.resources.caches import Cache, CacheName
from cratepy.storage.rows.ids import IdArray

#: The first batches of a table are spread over its shards: this many for each shard. Later ones stay together.
ID_POOL_SPREAD_BATCHES: Final = 4
#: The fewest ids that are generated and hashed at a time for a pool.
ID_POOL_REFILL_IDS: Final = 8_192
#: Tables with a pool of ids, of 40 bytes each.
ID_POOLS_MAX: Final = 32
#: Consecutive single rows that go to one shard. This must be a power of two.
ID_TURN_ROWS_MAX: Final = 1_024
#: Ids for the other shards are kept for their turns. The most shards, and the ids that are generated at a time.
ID_TURN_SHARDS_MAX: Final = 16
ID_TURN_REFILL_IDS: Final = 128
#: Unused ids, and the routing hash of each.
type RoutedIds = tuple[IdArray, np.ndarray[Any, np.dtype[np.int64]]]


class _TablePool:
    """The unused ids of one table, by the shard that they route to."""

    def __init__(self) -> None:
        #: The rows that the table is known to have received, through this node or others.
        self.rows = 0
        self.by_shard: dict[int, RoutedIds] = {}

    def take(self, count: int, definition: TableDefinition, generator: IdGenerator) -> RoutedIds:
        """Take ids of the shard that has the most left, which is the one that has received the fewest rows."""
        while not self.by_shard or max(len(hashes) for _, hashes in self.by_shard.values()) < count:
            self._refill(max(count * definition.shards, ID_POOL_REFILL_IDS), definition, generator)
        shard = max(self.by_shard, key=lambda shard: len(self.by_shard[shard][1]))
        ids, hashes = self.by_shard[shard]
        self.by_shard[shard] = ids[count:], hashes[count:]
        return ids[:count], hashes[:count]

    def _refill(self, count: int, definition: TableDefinition, generator: IdGenerator) -> None:
        """Generate a batch of new ids and add each to the pool of the shard that it routes to."""
        array, hashes = generator.take_routed(count)
        ids = IdArray(array)
        assert len(ids.hashes) == len(ids)  # They are computed once here, and each part carries its share.
        shards = shards_of_hashes(hashes, definition)
        for shard in range(definition.shards):
            rows = np.flatnonzero(shards == shard)
            new = ids.take(rows), hashes[rows]
            self.by_shard[shard] = _concatenate(self.by_shard[shard], new) if shard in self.by_shard else new


def _concatenate(*parts: RoutedIds) -> RoutedIds:
    ids = IdArray(
        pa.concat_arrays([ids.array for ids, _ in parts]), hashes=np.concatenate([ids.hashes for ids, _ in parts])
    )
    return ids, np.concatenate([hashes for _, hashes in parts])


class IdPools:
    """The pools of the tables that this node has written most recently. Any thread may use them."""

    def __init__(self, generator: IdGenerator) -> None:
        self._generator = generator
        self._lock = threading.Lock()
        self._pools: Cache[tuple[str, int, int], _TablePool] = Cache(CacheName.ID_POOLS, ID_POOLS_MAX, is_by_table=True)

    def take(self, count: int, definition: TableDefinition) -> RoutedIds | None:
        """Return ``count`` new ids that route to as few shards as possible, or None if they need all shards.

        Each of those shards gets only a small share of what it has received, so shards stay even. A refill takes
        milliseconds, so batches that may be completed on the event loop are spread too.
        """
        shards = definition.shards
        if count <= limits.WRITE_INLINE_ROWS or count > limits.ID_POOL_IDS_MAX:
            return None
        key = definition.uuid, definition.shards, definition.routing_shards
        with self._lock:
            pool = self._pools.get(key) or self._pools.put(key, _TablePool())
            pool.rows += count
            part_max = min(pool.rows // ID_POOL_SPREAD_BATCHES, limits.ID_POOL_IDS_MAX) // shards
            parts = math.ceil(count / max(part_max, 1))
            if parts >= max(min(shards, limits.ID_POOL_PARTS_MAX), 2):
                return None
            sizes = ((count + part) // parts for part in range(parts))
            # The copy keeps the write buffer from holding on to the rest of the pool.
            return _concatenate(*(pool.take(size, definition, self._generator) for size in sizes))

    def record_shard_size(self, definition: TableDefinition, operations: int) -> None:
        """Record the number of operations that a shard of the table has received from all nodes together.

        Otherwise each of many nodes would spread its batches until it alone had filled all shards.
        """
        pool = self._pools.peek((definition.uuid, definition.shards, definition.routing_shards))
        if pool is not None:
            # A refill can hold the lock for milliseconds, and an update that is lost without it does no harm.
            pool.rows = max(pool.rows, operations * definition.shards)


class _TableTurns:
    """The number of single rows that a table has received, and its unused ids by the shard that they route to."""

    def __init__(self, shards: int) -> None:
        self.rows = 0
        self.spare = [deque[str](maxlen=ID_TURN_ROWS_MAX) for _ in range(min(shards, ID_TURN_SHARDS_MAX))]


class RowTurns:
    """Generates the ids of single rows so that the shards of a table take turns. Use it only on the event loop."""

    def __init__(self, generator: IdGenerator) -> None:
        self._generator = generator
        self._tables: Cache[str, _TableTurns] = Cache(CacheName.ID_POOLS, ID_POOLS_MAX, is_by_table=True)

    def take(self, definition: TableDefinition, shard_of: Callable[[str], int], count: int) -> list[str]:
        """Return a few new ids, which in a busy table nearly always route to the shard whose turn it is.

        A turn is a small share of what each shard has received. Its length is a power of two, so it changes only after
        a complete round.
        """
        shards = definition.shards
        layout = shards, definition.routing_shards
        table = self._tables.get(definition.uuid, layout) or self._tables.put(
            definition.uuid, _TableTurns(shards), layout
        )
        rows, table.rows = table.rows, table.rows + count
        share = min(rows // (shards * ID_POOL_SPREAD_BATCHES), ID_TURN_ROWS_MAX)
        if share < max(count, limits.WRITE_INLINE_ROWS) or shards > ID_TURN_SHARDS_MAX:
            return self._generator.take(count)
        spare = table.spare[(rows >> share.bit_length() - 1) % shards]
        if len(spare) < count:
            for row_id in self._generator.take(max(ID_TURN_REFILL_IDS, 2 * count * shards)):
                table.spare[shard_of(row_id)].append(row_id)
        return [spare.popleft() for _ in range(count)] if len(spare) >= count else self._generator.take(count)
