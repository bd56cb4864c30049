"""Reads rows by id from the primaries of their shards, on any node.

It returns the newest version of each row, refreshed or not. A read waits until the row is durable, so a client never
sees data that a power failure could undo. Updates and deletes read the rows they change in the same way.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Any

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import (
    NO_MASTER,
    ColdUnavailable,
    NoMaster,
    OutcomeUnknown,
    PartitionUnknown,
    PeerUnavailable,
    RelationUnknown,
    RequestTimeout,
    ShardUnavailable,
    StaleRouting,
    VersionConflict,
    ViewLost,
    drop_tracebacks,
)
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import find_resize_successor, full_definition, resolve_shard_key
from cratepy.model.cluster.routing import possible_shards
from cratepy.model.cluster.state import ClusterState, ShardCopy
from cratepy.model.plan.transactions import TransactionStamp
from cratepy.resources.batch_gate import wait_for_merges
from cratepy.runtime.future import Future
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.primary.durability import Durability, is_demoted
from cratepy.shards.primary.local_primary import primary_nowait, wait_for_primary
from cratepy.shards.primary.primary_routing import any_opening, primary_of, wait_for_routing, wait_until_opened
from cratepy.shards.primary.write_requests import GET, ShardGet, ShardRows
from cratepy.shards.transactions.handler import get_transaction
from cratepy.shards.transactions.service import Transactions
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from cratepy.support.records import dataclass

Row = tuple[Any, ...]
_RowsRead = tuple[list[Row | None], list[tuple[Shard, int]]]


@dataclass(frozen=True, slots=True)
class ShardRead:
    """The ids and columns to read from one shard. For the options, see :meth:`RowReader.read`."""

    definition: TableDefinition
    shard: int
    ids: list[str]
    sources: Sequence[str]
    for_change: bool
    waits_for_definition: bool = False
    bytes_max: int | None = None
    transaction: TransactionStamp | None = None
    pinned_job: str = ""
    waits_for_merges: bool = False

    def read(self, copy: Shard) -> _RowsRead:
        """Read the rows from a local shard copy.

        Also return the translog positions that must be durable before a client may see them.
        """
        rows, unsynced = self._with_positions(copy, copy.get(self.ids, self.sources, self.bytes_max))
        if not self.for_change and is_demoted(copy):
            # The copy was demoted while this thread read it, and no longer knows which of its rows were replicated.
            # Waiting for any position of it fails.
            return rows, [(copy, copy.position)]
        return rows, unsynced

    def read_nowait(self, copy: Shard) -> _RowsRead | None:
        """Return what :meth:`read` does, or None if that would hold the event loop for too long."""
        if len(self.ids) > limits.GET_INLINE_KEYS:
            return None
        if self.for_change and not self.pinned_job and copy.drafts.may_lack_commit(self.ids):
            return None
        rows = copy.get_nowait(self.ids, self.sources, self.bytes_max)
        return None if rows is None else self._with_positions(copy, rows)

    def _with_positions(self, copy: Shard, rows: list[Row | None]) -> _RowsRead:
        position = None if self.for_change else copy.position_to_await(self.ids)
        return rows, [] if position is None else [(copy, position)]

    def to_request(self, primary: ShardCopy) -> ShardGet:
        """Build the request that asks the primary's node for these rows."""
        return ShardGet(
            table_uuid=self.definition.uuid,
            shard=self.shard,
            allocation_id=primary.allocation_id,
            definition_version=self.definition.version,
            ids=self.ids,
            sources=list(self.sources),
            for_change=self.for_change,
            bytes_max=self.bytes_max,
            transaction=self.transaction,
            pinned_job=self.pinned_job,
            waits_for_merges=self.waits_for_merges,
        )


class _GatheredRows:
    """Puts the rows of several shards in the order of their ids. They end at the first id that was left unread."""

    def __init__(self, count: int) -> None:
        self._rows: list[Row | None] = [None] * count
        self.end = count

    def add(self, positions: list[int], rows: list[Row | None]) -> None:
        """Take a shard's rows for the first of the ascending ``positions``."""
        found = self._rows
        for position, row in zip(positions, rows, strict=False):
            if row is not None:
                found[position] = row
        if len(rows) < len(positions):
            self.end = min(self.end, positions[len(rows)])

    def to_list(self) -> list[Row | None]:
        return self._rows[: self.end]


class RowReader:
    """Reads rows by id from local and remote primaries."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        durability: Durability,
        transactions: Transactions | None = None,
    ) -> None:
        self.transactions = transactions
        self._cluster = cluster
        self._store = store
        self._durability = durability

    def register(self) -> None:
        """Register the transport handler for other nodes' reads by id."""
        self._cluster.transport.register(GET, ShardGet, self._on_get)

    def read_nowait(
        self, definition: TableDefinition, shard_key: int, ids: Sequence[str], sources: Sequence[str]
    ) -> list[Row | None] | None:
        """Return the rows (None for a missing one) without waiting, if the primary is open on this node and they are
        durable and quick to read.

        Otherwise return None; use :meth:`read`. Raise ShardUnavailable if the shard has no primary.
        """
        try:
            definition, shard = resolve_shard_key(self._cluster.state, definition, shard_key)
        except PartitionUnknown:
            return [None] * len(ids)
        copy = self._local_primary(definition, shard)
        if copy is not None and copy.drafts.is_active and (transaction := get_transaction()) is not None:
            copy = copy.for_transaction(transaction.id)
        if copy is None or (rows := copy.get_nowait(ids, sources)) is None:
            return None
        return rows if copy.position_to_await(ids) is None else None

    def start_remote_read(
        self, definition: TableDefinition, shard_key: int, ids: list[str], sources: Sequence[str]
    ) -> Future[ShardRows] | None:
        """Send a read to the primary's node without using a task. The pending reply is a :class:`ShardRows`.

        Return None without sending if the primary is local or unknown, or the send queue is full. :meth:`read` handles
        those cases.
        """
        try:
            definition, shard = resolve_shard_key(self._cluster.state, definition, shard_key)
        except PartitionUnknown:
            return None
        table = self._cluster.state.tables.get(definition.uuid)
        primary = None if table is None else table.routing[shard].primary
        if primary is None or primary.node_id is None or primary.node_id == self._cluster.node_id:
            return None
        wanted = ShardRead(definition, shard, ids, sources, for_change=False, transaction=_make_stamp())
        return self._cluster.transport.request_nowait(
            primary.node_id, GET, wanted.to_request(primary), reply_type=ShardRows
        )

    async def open_view(
        self, copy: Shard, ids: Sequence[str], stamp: TransactionStamp | None, pinned_job: str = "", *, for_change: bool
    ) -> Shard:
        """Return a local primary as a reader sees it. Transactions and writers wait for the rows' commits."""
        if (for_change or stamp is not None) and self.transactions is not None and not pinned_job:
            await self.transactions.drafts.wait_for_commits(copy, ids)
        return self._get_view(copy, stamp, pinned_job)

    def _get_view(self, copy: Shard, stamp: TransactionStamp | None, pinned_job: str) -> Shard:
        if stamp is None or self.transactions is None:
            return copy
        self.transactions.drafts.find(stamp)
        if not pinned_job:
            return copy.for_transaction(stamp.id)
        if (view := self.transactions.pins.find_view(pinned_job, (copy.table_uuid, copy.shard))) is None:
            raise ViewLost(f"The primary of [{copy.definition.name}][{copy.shard}] has changed. Try again")
        return view

    def _local_primary(self, definition: TableDefinition, shard: int) -> Shard | None:
        """Return the shard's primary if it is open on this node and may be read, or else None.

        Raise ShardUnavailable if the shard has no primary and none is being opened, and RelationUnknown if the table is
        gone and was not replaced by a resize.
        """
        state = self._cluster.state
        try:
            primary = primary_of(state, definition.uuid, shard, definition.name)
        except ShardUnavailable:
            if any_opening(state, ((definition.uuid, shard),)):
                return None
            raise
        except RelationUnknown:
            if find_resize_successor(state, definition.uuid) is not None:
                return None
            raise
        if primary.node_id != self._cluster.node_id:
            return None
        copy = self._store.shard(definition.uuid, shard)
        if copy is None or copy.allocation_id != primary.allocation_id or copy.is_sealed:
            return None
        if copy.global_checkpoint is not None and not self._cluster.may_read:
            return None  # A replica may have been promoted: ``_read_shard`` waits to find out.
        return copy

    async def read(
        self,
        definition: TableDefinition,
        ids: Sequence[str],
        shard_keys: Sequence[int],
        sources: Sequence[str],
        *,
        for_change: bool = False,
        waits_for_definition: bool = False,
        bytes_max: int | None = None,
        job_id: str = "",
        waits_for_merges: bool = False,
    ) -> list[Row | None]:
        """Return the newest version of each row, in the order of ``ids``, once the rows are durable.

        ``shard_keys`` gives each row's shard. A partition that does not exist has no rows. Raise ShardUnavailable if a
        shard cannot be read.

        With ``for_change`` the rows may not be durable yet. A caller that writes them waits for durability afterwards,
        so many changes to one row share an fsync. Before it reports on a row that it did not write, the caller must
        read that row again without ``for_change`` and compare the two: what it first read may have been lost since.

        With ``waits_for_definition``, this node's cluster state has every column that the rows have when this returns,
        so the caller can check whether ``sources`` was complete.

        With ``bytes_max``, the result may cover only the first ids, and at least one. The shards share these bytes by
        their numbers of ids, and each may exceed its part by one row.

        If the job ``job_id`` has pinned its shards, this reads those views instead of the newest versions.

        With ``waits_for_merges``, another node that is nearly full answers only once its large merges have ended, or
        after a while. A large update asks for that, because the rows that it reads come back as writes.
        """
        by_shard: dict[int, list[int]] = {}
        for position, shard_key in enumerate(shard_keys):
            by_shard.setdefault(shard_key, []).append(position)
        state = self._cluster.state
        stamp = _make_stamp()
        pinned_job = job_id if self.transactions is not None and self.transactions.is_pinned(job_id) else ""
        found = _GatheredRows(len(ids))
        remote: list[tuple[ShardRead, list[int]]] = []
        unsynced: list[tuple[Shard, int]] = []

        def read_here(read: Callable[[ShardRead, Shard], _RowsRead | None]) -> None:
            for shard_key, positions in by_shard.items():
                if positions[0] >= found.end:
                    return
                try:
                    entry, shard = resolve_shard_key(state, definition, shard_key)
                except PartitionUnknown:
                    continue
                own_ids, own_bytes = [ids[i] for i in positions], bytes_max and bytes_max * len(positions) // len(ids)
                wanted = ShardRead(
                    entry,
                    shard,
                    own_ids,
                    sources,
                    for_change,
                    waits_for_definition,
                    own_bytes,
                    stamp,
                    pinned_job,
                    waits_for_merges,
                )
                copy = self._local_primary(entry, shard)
                if copy is not None and stamp is not None:
                    # Only the read on the event loop notices a commit that it has to wait for.
                    copy = self._get_view(copy, stamp, pinned_job) if read is ShardRead.read_nowait else None
                try:
                    result = None if copy is None or copy.is_idle else read(wanted, copy)
                except StaleRouting:
                    if copy is None or not copy.is_closed:
                        raise
                    result = None  # The copy has just been closed, and the retries find its successor.
                if result is None:
                    remote.append((wanted, positions))
                    continue
                rows, waiting = result
                unsynced.extend(waiting)
                found.add(positions, rows)

        if len(ids) <= limits.GET_INLINE_KEYS:
            read_here(ShardRead.read_nowait)
        else:
            await run_in_thread(read_here, ShardRead.read)
        if remote:
            async with trio.open_nursery() as nursery:
                failures: list[Exception] = []
                for wanted, positions in remote:
                    nursery.start_soon(self._read_shard_into, wanted, positions, found, failures, nursery.cancel_scope)
            if failures:
                raise failures[0]
        await self._durability.wait(unsynced)
        return found.to_list()

    async def _read_shard_into(
        self,
        wanted: ShardRead,
        positions: list[int],
        found: _GatheredRows,
        failures: list[Exception],
        siblings: trio.CancelScope,
    ) -> None:
        """Read one shard's rows into ``found`` at ``positions``.

        On failure, record the error and cancel the sibling reads.
        """
        try:
            rows = await self._read_shard(wanted)
        except (ShardUnavailable, RelationUnknown, NoMaster, ColdUnavailable, OutcomeUnknown, VersionConflict) as error:
            failures.append(error)
            siblings.cancel()
            return
        found.add(positions, rows)

    async def _read_shard(self, wanted: ShardRead) -> list[Row | None]:
        """Read one shard's rows, retrying if the routing was stale, the node is gone, or the shard is being opened.

        Raise ShardUnavailable immediately if the shard is lost.
        """
        last: Exception | None = None
        definition, shard = wanted.definition, wanted.shard
        pending = [(definition.uuid, shard)]
        for _ in range(limits.ROUTING_RETRIES_MAX):
            state = await self._wait_unsealed(definition)
            resized = find_resize_successor(state, definition.uuid)
            if resized is not None:
                return await self._read_resized(wanted, resized)
            try:
                copy = self._local_primary(definition, shard)
                if copy is None:
                    return await self._read_remote(primary_of(state, definition.uuid, shard, definition.name), wanted)
                copy = await self.open_view(
                    copy, wanted.ids, wanted.transaction, wanted.pinned_job, for_change=wanted.for_change
                )
                rows, unsynced = wanted.read_nowait(copy) or await run_in_thread(wanted.read, copy)
                await self._durability.wait(unsynced)
                return rows
            except (StaleRouting, PeerUnavailable, RequestTimeout) as error:
                last = error
            except ShardUnavailable as error:
                if not any_opening(state, pending):
                    raise
                last = error
            drop_tracebacks(last)
            await wait_until_opened(self._cluster, state.version, pending, timeout_s=limits.WRITE_RETRY_MAX_S)
            if self._cluster.is_cut_off:
                raise NoMaster(f"{NO_MASTER}: [{definition.name}][{shard}] cannot be read: {last}") from last
        raise ShardUnavailable(f"[{definition.name}][{shard}] cannot be read: {last}") from last

    async def _wait_unsealed(self, definition: TableDefinition) -> ClusterState:
        """Wait until the table is not sealed for a resize, and return the cluster state.

        A sealed table may already have been replaced, and other nodes may be writing to its successor.
        """

        def is_open(state: ClusterState) -> bool:
            table = state.tables.get(definition.uuid)
            return table is None or not table.definition.is_sealed

        if not await wait_for_routing(self._cluster, is_open, timeout_s=limits.REQUEST_TIMEOUT_S):
            raise ShardUnavailable(f"[{definition.name}] is being resized, and no master has finished that")
        return self._cluster.state

    async def _read_resized(self, wanted: ShardRead, resized: TableDefinition) -> list[Row | None]:
        """Read rows that were addressed to a shard from before a resize from the new shards that now hold them."""
        by_shard: dict[int, list[int]] = {}
        for position, shard in zip(*possible_shards(wanted.ids, resized), strict=True):
            by_shard.setdefault(shard, []).append(position)
        found = _GatheredRows(len(wanted.ids))
        for shard, positions in by_shard.items():
            ids = [wanted.ids[position] for position in positions]
            size = wanted.bytes_max and wanted.bytes_max // len(by_shard)
            rows = await self._read_shard(replace(wanted, definition=resized, shard=shard, ids=ids, bytes_max=size))
            found.add(positions, rows)
        return found.to_list()

    async def _read_remote(self, primary: ShardCopy, wanted: ShardRead) -> list[Row | None]:
        """Request the rows from the primary's node. Raise StaleRouting if the primary is not open there."""
        definition, shard = wanted.definition, wanted.shard
        assert primary.node_id is not None
        if primary.node_id == self._cluster.node_id:
            await self._cluster.wait_lease()
            raise StaleRouting(f"[{definition.name}][{shard}] is not open here yet")
        timeout_s = limits.REQUEST_TIMEOUT_S * (2 if wanted.waits_for_merges else 1)
        reply: ShardRows = await self._cluster.transport.request(
            primary.node_id, GET, wanted.to_request(primary), reply_type=ShardRows, timeout_s=timeout_s
        )
        if reply.status != "done":
            raise StaleRouting(f"[{definition.name}][{shard}] is not at {primary.node_id}")
        if wanted.waits_for_definition and reply.definition_version > definition.version:
            await self._wait_for_definition(definition, reply.definition_version)
        return [None if row is None else tuple(row) for row in reply.rows]

    async def _wait_for_definition(self, definition: TableDefinition, version: int) -> None:
        """Wait until this node has applied at least this version of the table's definition.

        Raise ShardUnavailable on timeout.
        """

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
        """Handle another node's read: inline if the rows are few and durable, otherwise by returning an awaitable."""
        if len(request.ids) <= limits.GET_INLINE_KEYS and not request.waits_for_merges:
            copy = primary_nowait(self._cluster, self._store, request.table_uuid, request.shard, request.allocation_id)
            if copy is not None and request.transaction is not None:
                copy = self._get_view(copy, request.transaction, request.pinned_job)
            if (
                copy is not None
                and not copy.is_sealed
                and (copy.global_checkpoint is None or self._cluster.may_read)
                and (result := _shard_read_of(copy, request).read_nowait(copy)) is not None
            ):
                rows, unsynced = result
                if not unsynced:
                    return _build_reply(copy, rows)
        return self._serve_get(request)

    async def _serve_get(self, request: ShardGet) -> ShardRows:
        """Serve another node's read, waiting as needed for the primary to start, for the lease and for durability."""
        if request.waits_for_merges:
            await wait_for_merges()
        copy = await wait_for_primary(
            self._cluster, self._store, request.table_uuid, request.shard, request.allocation_id
        )
        if copy is None:
            return ShardRows(status="stale")
        if copy.global_checkpoint is not None and not self._cluster.may_read:
            await self._cluster.wait_lease()
            if not copy.is_primary:
                return ShardRows(status="stale")
        if copy.is_sealed:
            return ShardRows(status="stale")
        copy = await self.open_view(
            copy, request.ids, request.transaction, request.pinned_job, for_change=request.for_change
        )
        wanted = _shard_read_of(copy, request)
        rows, unsynced = wanted.read_nowait(copy) or await run_in_thread(wanted.read, copy)
        await self._durability.wait(unsynced)
        return _build_reply(copy, rows)


def _make_stamp() -> TransactionStamp | None:
    transaction = get_transaction()
    return None if transaction is None else transaction.make_stamp()


def _shard_read_of(copy: Shard, request: ShardGet) -> ShardRead:
    """Convert a remote request into the rows to read from the local shard copy."""
    return ShardRead(
        copy.definition, request.shard, request.ids, request.sources, request.for_change, bytes_max=request.bytes_max
    )


def _build_reply(copy: Shard, rows: Sequence[Row | None]) -> ShardRows:
    """Build the successful reply to a read by id."""
    values = [None if row is None else list(row) for row in rows]
    return ShardRows(status="done", rows=values, definition_version=copy.definition.version)
