"""Reads rows by their ids from the primaries of their shards, on any node.

In: ids and the columns wanted. Out: the newest version of every row, refreshed or not. A row that is not durable yet is waited
for: nobody is shown what a power cut could take back. Writers read the rows that they change in the same way.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import Any

import trio

from cratepy import limits
from cratepy.cluster.pending_reply import PendingReply
from cratepy.cluster.service import ClusterService
from cratepy.errors import (
    NO_MASTER,
    NoMaster,
    PartitionUnknown,
    PeerUnavailable,
    RelationUnknown,
    RequestTimeout,
    ShardUnavailable,
    StaleRouting,
)
from cratepy.execution.access.primaries import primary_now, started_primary
from cratepy.execution.access.primary_routing import any_opening, primary_of, settled_after
from cratepy.execution.access.routing_waits import wait_routing
from cratepy.execution.durability import Durability
from cratepy.execution.writes.requests import GET, ShardGet, ShardRows
from cratepy.model.partitions import full_definition, locate, successor
from cratepy.model.routing import possible_shards
from cratepy.model.schema import TableDefinition
from cratepy.model.state import ClusterState, ShardCopy
from cratepy.records import dataclass
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

Row = tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class WantedRows:
    """Rows of one shard; ``for_change``: see :meth:`RowReader.read`."""

    definition: TableDefinition
    shard: int
    ids: list[str]
    sources: Sequence[str]
    for_change: bool

    def read(self, copy: Shard) -> tuple[list[Row | None], list[tuple[Shard, int]]]:
        """The rows, and what must be durable before anybody is told of them."""
        rows = copy.get(self.ids, self.sources)
        position = None if self.for_change else copy.position_before(self.ids)
        return rows, [] if position is None else [(copy, position)]

    def request(self, primary: ShardCopy) -> ShardGet:
        """The question for the node of the primary."""
        return ShardGet(
            table_uuid=self.definition.uuid,
            shard=self.shard,
            allocation_id=primary.allocation_id,
            definition_version=self.definition.version,
            ids=self.ids,
            sources=list(self.sources),
            for_change=self.for_change,
        )


class RowReader:
    """Reads rows of shards by id, wherever the primaries are."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore, durability: Durability) -> None:
        self._cluster = cluster
        self._store = store
        self._durability = durability

    def register(self) -> None:
        """Answer other nodes' reads."""
        self._cluster.transport.register(GET, ShardGet, self._on_get)

    def read_now(
        self, definition: TableDefinition, place: int, ids: Sequence[str], sources: Sequence[str]
    ) -> list[Row | None] | None:
        """The rows (None: no such row) if the shard's primary is open on this node and all are durable, else None: :meth:`read` them.

        Raises ShardUnavailable.
        """
        try:
            definition, shard = locate(self._cluster.state, definition, place)
        except PartitionUnknown:
            return [None] * len(ids)
        copy = self._local(definition, shard)
        if copy is None:
            return None
        rows = copy.get(ids, sources)
        return rows if copy.position_before(ids) is None else None

    def begin(
        self, definition: TableDefinition, place: int, ids: list[str], sources: Sequence[str]
    ) -> PendingReply | None:
        """Ask the node that has the shard's primary, without a task that waits: the reply is a :class:`ShardRows`.

        None: nobody was asked, because the primary is here or not known, or much is on its way; :meth:`read` waits for that.
        """
        try:
            definition, shard = locate(self._cluster.state, definition, place)
        except PartitionUnknown:
            return None
        table = self._cluster.state.tables.get(definition.uuid)
        primary = None if table is None else table.routing[shard].primary
        if primary is None or primary.node_id is None or primary.node_id == self._cluster.node_id:
            return None
        wanted = WantedRows(definition, shard, ids, sources, for_change=False)
        return self._cluster.transport.begin(primary.node_id, GET, wanted.request(primary), reply_type=ShardRows)

    def _local(self, definition: TableDefinition, shard: int) -> Shard | None:
        """The shard's primary if it is open on this node. Raises ShardUnavailable."""
        state = self._cluster.state
        try:
            primary = primary_of(state, definition.uuid, shard, definition.name)
        except ShardUnavailable:
            if any_opening(state, ((definition.uuid, shard),)):
                return None
            raise
        except RelationUnknown:
            if successor(state, definition.uuid) is not None:
                return None
            raise
        if primary.node_id != self._cluster.node_id:
            return None
        copy = self._store.shard(definition.uuid, shard)
        if copy is None or copy.allocation_id != primary.allocation_id or copy.is_sealed:
            return None
        if copy.confirmation is not None and not self._cluster.may_read_by_key:
            return None  # Another copy may have become the primary: ``_read_shard`` waits until that is known.
        return copy

    async def settle(self, definition: TableDefinition, ids: Sequence[str], places: Sequence[int]) -> None:
        """Return when what :meth:`read` gave ``for_change`` is durable: for rows that were not written, and are told of."""
        await self.read(definition, ids, places, ())

    async def read(
        self,
        definition: TableDefinition,
        ids: Sequence[str],
        places: Sequence[int],
        sources: Sequence[str],
        *,
        for_change: bool = False,
    ) -> list[Row | None]:
        """The newest version of every row, in the order of ``ids``, once the disk has them. Raises ShardUnavailable.

        ``places``: of their shards. A partition that does not exist has no rows.

        ``for_change``: they may not be durable yet. Who writes them waits for the disk afterwards, so many changes of one row
        share an fsync; whoever tells of others calls :meth:`settle` before. When the rows are returned, this node's
        cluster state has every column that they have, so the caller can tell whether ``sources`` were complete.
        """
        by_shard: dict[int, list[int]] = {}
        for position, place in enumerate(places):
            by_shard.setdefault(place, []).append(position)
        state = self._cluster.state
        found: list[Row | None] = [None] * len(ids)
        remote: list[tuple[WantedRows, list[int]]] = []
        unsynced: list[tuple[Shard, int]] = []

        def read_here() -> None:
            for place, positions in by_shard.items():
                try:
                    entry, shard = locate(state, definition, place)
                except PartitionUnknown:
                    continue
                wanted = WantedRows(entry, shard, [ids[i] for i in positions], sources, for_change)
                copy = self._local(entry, shard)
                if copy is None:
                    remote.append((wanted, positions))
                    continue
                rows, waiting = wanted.read(copy)
                unsynced.extend(waiting)
                for position, row in zip(positions, rows, strict=True):
                    found[position] = row

        if len(ids) <= limits.GET_INLINE_KEYS:
            read_here()
        else:
            await trio.to_thread.run_sync(read_here)
        if remote:
            async with trio.open_nursery() as nursery:
                failures: list[Exception] = []
                for wanted, positions in remote:
                    nursery.start_soon(self._fill, wanted, positions, found, failures, nursery.cancel_scope)
            if failures:
                raise failures[0]
        await self._durability.wait(unsynced)
        return found

    async def _fill(
        self,
        wanted: WantedRows,
        positions: list[int],
        found: list[Row | None],
        failures: list[Exception],
        siblings: trio.CancelScope,
    ) -> None:
        try:
            rows = await self._read_shard(wanted)
        except (ShardUnavailable, RelationUnknown, NoMaster) as error:
            failures.append(error)
            siblings.cancel()
            return
        for position, row in zip(positions, rows, strict=True):
            found[position] = row

    async def _read_shard(self, wanted: WantedRows) -> list[Row | None]:
        """One shard, again if the routing was stale, the node is gone or opens it. Raises ShardUnavailable at once if it is lost."""
        last: Exception | None = None
        definition, shard = wanted.definition, wanted.shard
        pending = [(definition.uuid, shard)]
        for _ in range(limits.ROUTING_RETRIES_MAX):
            state = await self._wait_unsealed(definition)
            resized = successor(state, definition.uuid)
            if resized is not None:
                return await self._read_resized(wanted, resized)
            try:
                copy = self._local(definition, shard)
                if copy is None:
                    return await self._ask(primary_of(state, definition.uuid, shard, definition.name), wanted)
                rows, unsynced = wanted.read(copy)
                await self._durability.wait(unsynced)
                return rows
            except (StaleRouting, PeerUnavailable, RequestTimeout) as error:
                last = error
            except ShardUnavailable as error:
                if not any_opening(state, pending):
                    raise
                last = error
            await wait_routing(self._cluster, settled_after(state, pending), timeout_s=limits.WRITE_RETRY_MAX_S)
            if self._cluster.is_cut_off:
                raise NoMaster(f"{NO_MASTER}, but not by key from [{definition.name}][{shard}]: {last}") from last
        raise ShardUnavailable(f"[{definition.name}][{shard}] cannot be read: {last}") from last

    async def _wait_unsealed(self, definition: TableDefinition) -> ClusterState:
        """A sealed table may have been replaced already, and other nodes may write to its successor."""

        def is_open(state: ClusterState) -> bool:
            table = state.tables.get(definition.uuid)
            return table is None or not table.definition.is_sealed

        if not await wait_routing(self._cluster, is_open, timeout_s=limits.REQUEST_TIMEOUT_S):
            raise ShardUnavailable(f"[{definition.name}] is being resized, and no master has finished that")
        return self._cluster.state

    async def _read_resized(self, wanted: WantedRows, resized: TableDefinition) -> list[Row | None]:
        """Rows that were to be read from a shard of before a resize, from the shards that have them now."""
        by_shard: dict[int, list[int]] = {}
        for position, shard in zip(*possible_shards(wanted.ids, resized), strict=True):
            by_shard.setdefault(shard, []).append(position)
        found: list[Row | None] = [None] * len(wanted.ids)
        for shard, positions in by_shard.items():
            ids = [wanted.ids[position] for position in positions]
            rows = await self._read_shard(WantedRows(resized, shard, ids, wanted.sources, wanted.for_change))
            for position, row in zip(positions, rows, strict=True):
                if row is not None:
                    found[position] = row
        return found

    async def _ask(self, primary: ShardCopy, wanted: WantedRows) -> list[Row | None]:
        definition, shard = wanted.definition, wanted.shard
        assert primary.node_id is not None
        if primary.node_id == self._cluster.node_id:
            await self._cluster.wait_lease()
            raise StaleRouting(f"[{definition.name}][{shard}] is not open here yet")
        reply: ShardRows = await self._cluster.transport.request(
            primary.node_id, GET, wanted.request(primary), reply_type=ShardRows, timeout_s=limits.REQUEST_TIMEOUT_S
        )
        if reply.status != "done":
            raise StaleRouting(f"[{definition.name}][{shard}] is not at {primary.node_id}")
        if wanted.for_change and reply.definition_version > definition.version:
            await self._wait_for_definition(definition, reply.definition_version)
        return [None if row is None else tuple(row) for row in reply.rows]

    async def _wait_for_definition(self, definition: TableDefinition, version: int) -> None:
        """Wait until this node has applied the definition that a primary has. Raises ShardUnavailable."""

        def is_applied(state: ClusterState) -> bool:
            table = state.tables.get(definition.uuid)
            return table is None or full_definition(state, table).version >= version

        try:
            await self._cluster.wait_for(is_applied, timeout_s=limits.ROUTING_WAIT_S)
        except RequestTimeout:
            raise ShardUnavailable(
                f"[{definition.name}] was altered, and this node has not received its new definition"
            ) from None

    def _on_get(self, _source: str, request: ShardGet) -> ShardRows | Awaitable[ShardRows]:
        """A few rows are answered at once if they are durable; all else is waited for by a task."""
        if len(request.ids) <= limits.GET_INLINE_KEYS:
            copy = primary_now(self._cluster, self._store, request.table_uuid, request.shard, request.allocation_id)
            if copy is not None and not copy.is_sealed and (copy.confirmation is None or self._cluster.may_read_by_key):
                rows, unsynced = _wanted(copy, request).read(copy)
                if not unsynced:
                    return _found(copy, rows)
        return self._get(request)

    async def _get(self, request: ShardGet) -> ShardRows:
        copy = await started_primary(
            self._cluster, self._store, request.table_uuid, request.shard, request.allocation_id
        )
        if copy is None:
            return ShardRows(status="stale")
        if copy.confirmation is not None and not self._cluster.may_read_by_key:
            await self._cluster.wait_lease()
            if not copy.is_leading:
                return ShardRows(status="stale")
        if copy.is_sealed:
            return ShardRows(status="stale")
        wanted = _wanted(copy, request)
        if len(request.ids) <= limits.GET_INLINE_KEYS:
            rows, unsynced = wanted.read(copy)
        else:
            rows, unsynced = await trio.to_thread.run_sync(wanted.read, copy)
        await self._durability.wait(unsynced)
        return _found(copy, rows)


def _wanted(copy: Shard, request: ShardGet) -> WantedRows:
    return WantedRows(copy.definition, request.shard, request.ids, request.sources, request.for_change)


def _found(copy: Shard, rows: Sequence[Row | None]) -> ShardRows:
    values = [None if row is None else list(row) for row in rows]
    return ShardRows(status="done", rows=values, definition_version=copy.definition.version)
