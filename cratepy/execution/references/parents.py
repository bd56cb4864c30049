"""Finds the parents of some keys, and locks them FOR KEY SHARE so that they stay until the transaction ends.

A primary key tells the parent's id and shard, so one request to each shard is enough. Other keys take a query.

A *parent* is a row that a foreign key refers to, and a *key* is the tuple of referring values. A row's *id* is made
from the texts of its primary key, and a *shard key* is a number that names a shard of the table or of a partition.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import compress
from typing import NamedTuple

import trio

from cratepy.cluster.service import ClusterService
from cratepy.errors import StaleRouting
from cratepy.execution.references.key_statements import KeySearch, RunStatement, run_lookup
from cratepy.execution.references.key_values import Key, KeySide
from cratepy.execution.scan.row_reader import RowReader
from cratepy.model.catalog.key_targets import is_primary_key
from cratepy.model.catalog.row_placement import has_one_text
from cratepy.model.cluster.partitions import shard_key_of_row
from cratepy.model.cluster.routing import (
    clustered_position,
    composite_id,
    key_text,
    routing_column,
    shard_router,
    shards_of,
)
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.transactions import LockMode
from cratepy.runtime.clock import Clock
from cratepy.shards.transactions.lock_waits import lock_rows


class ParentPlaces(NamedTuple):
    """The id and the shard key of each key's parent, if that exists."""

    ids: Sequence[str]
    shard_keys: Sequence[int]


class ParentLocator:
    """Computes where the parents of keys would be. Use :func:`make_locator`."""

    def __init__(self, parent: KeySide) -> None:
        self.table = table = parent.table
        #: The column that chooses the shard, unless the id does.
        self.routing = None if routing_column(table) is None else table.clustered_by
        #: For each column, the function that turns a value into its text in an id.
        self._writers = {
            column.name: str if column.type.is_integer else partial(key_text, data_type=column.type)
            for column in parent.columns
        }
        self._shard_of = shard_router(table)

    def locate(self, state: ClusterState, keys: Sequence[Key]) -> ParentPlaces:
        """Return the id and the shard of each key's parent, computed from the texts of its values as a write does."""
        table = self.table
        # The keys (1, "a") and (2, "b") give the texts {"x": ["1", "2"], "y": ["a", "b"]}.
        columns = zip(self._writers.items(), zip(*keys, strict=True), strict=True)
        texts = {name: list(map(write, values)) for (name, write), values in columns}
        ids = texts[table.primary_key[0]]
        if len(texts) > 1:
            position = clustered_position(table)
            rows = zip(*map(texts.__getitem__, table.primary_key), strict=True)
            ids = [composite_id(row, position) for row in rows]
        routings = ids if self.routing is None else texts[self.routing]
        if table.partitioned_by:
            partition_values = zip(*map(texts.__getitem__, table.partitioned_by), strict=True)
            pairs = zip(partition_values, routings, strict=True)
            return ParentPlaces(ids, [shard_key_of_row(state, table, values, text) for values, text in pairs])
        # A single key is not worth the arrays of `shards_of`.
        if len(ids) == 1:
            return ParentPlaces(ids, [self._shard_of(routings[0])])
        return ParentPlaces(ids, shards_of(routings, table).tolist())


class ParentLocks:
    """Locks parents for the transaction of the running statement."""

    def __init__(self, *, cluster: ClusterService, clock: Clock, reader: RowReader, run: RunStatement) -> None:
        self._cluster = cluster
        self._clock = clock
        self._reader = reader
        self._run = run

    async def lock(self, parent: KeySide, keys: Sequence[Key], context: StatementContext) -> list[bool]:
        """Return for each of a few thousand keys whether it has a parent, which is then locked. Raises CrateError."""
        if (locator := make_locator(parent)) is not None:
            try:
                return await self._lock_by_id(parent, locator.locate(self._cluster.state, keys))
            except StaleRouting:
                # The shards are being replaced. The query below finds the new ones by itself.
                pass
        found: list[Key] = []
        for statement in KeySearch(parent, parent.types).lock(keys):
            found += await run_lookup(self._run, statement, context)
        existing = set(parent.identify(found))
        return list(map(existing.__contains__, parent.identify(keys)))

    async def _lock_by_id(self, parent: KeySide, places: ParentPlaces) -> list[bool]:
        shard_keys, missing = places.shard_keys, set[str]()
        # Like writes, this goes by shard and by id, so that it does not deadlock with one DELETE of several parents.
        for number, shard_key in enumerate(sorted(set(shard_keys))):
            if number:
                await trio.lowlevel.checkpoint()
            ids = sorted(set(compress(places.ids, map(shard_key.__eq__, shard_keys))))
            missing.update(await self._lock_in_shard(parent, shard_key, ids))
        return [row_id not in missing for row_id in places.ids] if missing else [True] * len(shard_keys)

    async def _lock_in_shard(self, parent: KeySide, shard_key: int, ids: list[str]) -> list[str]:
        """Lock the rows that exist, and return the other ids."""
        cluster, clock, table, mode = self._cluster, self._clock, parent.table, LockMode.KEY_SHARE
        # The policy "existing" never waits. It locks the free rows, and returns the ids that are held or have no row.
        if not (refused := await lock_rows(cluster, clock, table, shard_key, ids, mode=mode, policy="existing")):
            return []
        # Wait only for those that this transaction can see. As in PostgreSQL, it thus waits for a parent's uncommitted
        # delete, but not for an uncommitted insert.
        locked: set[str] = set()
        if held := await self._list_existing(parent, shard_key, refused):
            locked = set(held) - set(await lock_rows(cluster, clock, table, shard_key, held, mode=mode))
        # The delete that was awaited may have committed, so those rows are read once more.
        remaining = await self._list_existing(parent, shard_key, sorted(locked))
        return sorted(set(refused) - set(remaining))

    async def _list_existing(self, parent: KeySide, shard_key: int, ids: list[str]) -> list[str]:
        rows = await self._reader.read(parent.table, ids, [shard_key] * len(ids), ("_seq_no",))
        return list(compress(ids, rows))


def make_locator(parent: KeySide) -> ParentLocator | None:
    """Return the locator for a key, or None unless its values alone tell the ids and shards of parents."""
    table, names = parent.table, [column.name for column in parent.columns]
    # `has_one_text` is False for a type in which equal values can have different texts, and so different ids.
    if not is_primary_key(table, names) or not all(has_one_text(table, name) for name in names):
        return None
    locator = ParentLocator(parent)
    # The key also has to include the columns that choose the partition and the shard. `routing` is None if the id
    # chooses the shard, which is always fine.
    return locator if {*table.partitioned_by, locator.routing} <= {*names, None} else None
