"""Applies the changes by key that are sent to this node's primaries.

A *change* is an UPDATE by key or an upsert, such as ``SET n = n + 1 WHERE id = 7``. Its expressions are sent to the
primary (:mod:`cratepy.execution.writes.single_changes`), which saves the round trip for reading the row.

The change waits for earlier writers of the row (:mod:`cratepy.shards.primary.reservations`), and then reads, changes
and writes it. What reaches the translog and the replicas is an ordinary row with the change's request id, so a resent
change is recognized like any other write.

If the primary cannot decide, it answers with a refusal, and the sender runs the statement on the *general path*: it
reads the row, and computes the new one itself. A *copy* is this node's instance of a shard, and its *drafts* are the
uncommitted writes and the locks of open transactions.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

import msgspec

from cratepy.execution.writes.rows.key_change import BoundChange, KeyChange, NewRow, as_batch
from cratepy.execution.writes.services import WriteServices
from cratepy.model.plan.derived import derive
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.access_paths import Declined
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.primary.remote_writes import RemoteWrites
from cratepy.shards.primary.write_requests import ShardWrite, ShardWritten, decode_rows, encode_rows
from cratepy.storage.operations import Refusal, WriteBatch
from cratepy.storage.rows.tuple_rows import decode_tuple_row
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from cratepy.support.decoders import make_msgpack_decoder

CHANGE: Final = "shard/change"
CHANGE_DECODER: Final = make_msgpack_decoder(KeyChange)
#: The refusal that says that the row is absent or fails the condition. After any other, the general path has to decide.
NO_MATCH: Final[Refusal] = "missing"
_UNDECIDED: Final[Refusal] = "conflict"

#: The changes that a node keeps in compiled form. An application has a few for each of its tables.
RECEIVED_CHANGES_KEPT: Final = 256


class ChangeRow(msgspec.Struct, frozen=True, kw_only=True):
    """A request to change one row. The reply is a `ShardWritten`.

    ``write`` names the row, its primary and the request id. For an upsert, it also has the row to insert.
    """

    write: ShardWrite
    #: An encoded `KeyChange`.
    change: bytes
    context: StatementContext
    wants_row: bool


class ChangeReceiver:
    """The handler of `ChangeRow`."""

    def __init__(self, services: WriteServices, store: ShardStore, remote: RemoteWrites) -> None:
        self._services = services
        self._cluster = services.cluster
        self._store = store
        self._remote = remote
        self._decode = lru_cache(RECEIVED_CHANGES_KEPT)(CHANGE_DECODER.decode)

    def register(self) -> None:
        """Register the handler with the transport."""
        self._cluster.transport.register(CHANGE, ChangeRow, self._on_change, is_batched=True)

    async def _on_change(self, _source: str, request: ChangeRow) -> ShardWritten:
        row: NewRow | None = None

        async def decide(copy: Shard) -> WriteBatch | Refusal:
            nonlocal row
            decision = await self._decide(request, copy)
            row = decision.rows if isinstance(decision, WriteBatch) else None
            return decision

        reply = await self._remote.decide_and_write(request.write, decide)
        if not request.wants_row or reply.status != "done" or reply.failures:
            return reply
        # For a resent change that was applied before, ``decide`` is not called. The stored row may have changed again
        # since, so the row for RETURNING is taken from the translog.
        if row is None and (copy := self._store.shard(request.write.table_uuid, request.write.shard)) is not None:
            row = await run_in_thread(copy.replication.read_logged_rows, reply.first_seq_no, request.write.op_id)
        return reply if row is None else msgspec.structs.replace(reply, row=encode_rows(as_batch(row)))

    async def _decide(self, request: ChangeRow, copy: Shard) -> WriteBatch | Refusal:
        """Read the row, and return the write that replaces this version of it."""
        write = request.write
        if (change := self._bind(request, copy)) is None:
            return _UNDECIDED
        if write.transaction is not None or copy.drafts.is_active:
            # Wait for commits of the row that are under way, and see the transaction's own uncommitted writes.
            copy = await self._services.reader.open_view(copy, write.ids, write.transaction, for_change=True)
        # This is None if the read needs a thread. ``stored`` is None if the row does not exist.
        found = copy.get_nowait(write.ids, change.sources)
        (stored,) = found or await run_in_thread(copy.get, write.ids, change.sources, None)
        if copy.definition.version != write.definition_version:
            return _UNDECIDED  # The row may have a column that was not read.
        proposed: NewRow | None = None
        if write.rows is not None:
            schema = change.layout.schema
            # The row to insert comes as an Arrow batch, or as a tuple if the request has a ``schema``.
            proposed = decode_rows(write.rows) if write.schema is None else decode_tuple_row(write.rows, schema)
        row = change.apply_inline(stored, proposed, self._services.engine, request.context)
        if row is None and proposed is not None and (write.transaction is not None or copy.drafts.is_active):
            # Even if its condition fails, an upsert has to wait for the row and lock it. Only the general path does so.
            return _UNDECIDED
        if row is None:
            return NO_MATCH
        if isinstance(row, Declined):
            return _UNDECIDED
        return WriteBatch(
            kind="insert" if stored is None else "index",
            ids=write.ids,
            rows=row,
            primary_term=write.primary_term,
            # The last two values are the `_seq_no` and the `_primary_term` of the version that was read.
            expected=None if stored is None else [(stored[-2], stored[-1])],
            operation=write.op_id,
            transaction=write.transaction,
        )

    def _bind(self, request: ChangeRow, copy: Shard) -> BoundChange | None:
        """Return the compiled change, or None if the table is not at the version that the sender has checked."""
        change = self._decode(request.change)
        table = self._cluster.state.tables.get(change.table_uuid)
        if table is None or table.definition.version != change.table_version:
            return None
        if copy.definition.version != request.write.definition_version:
            return None
        return derive(change, BoundChange, self._services.layouts.of(table.definition))
