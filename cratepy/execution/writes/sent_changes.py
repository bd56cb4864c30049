"""Sends an UPDATE by key or an upsert of one row to the primary on another node, which computes the new row.

That takes one round trip and one for replication, and no other writer can get in between. The request is retried like
any write. Whenever a function here returns None, nothing was written, and the statement takes the general path.
:mod:`cratepy.execution.writes.received_changes` is the other side.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import CrateError, OutcomeUnknown, PartitionUnknown, PeerUnavailable, RelationUnknown
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.writes.received_changes import CHANGE, CHANGE_DECODER, NO_MATCH, ChangeRow
from cratepy.execution.writes.returning import WrittenRows
from cratepy.execution.writes.routing.attempts import find_remote_primary, unknown_outcome
from cratepy.execution.writes.routing.first_writer import may_be_dropped_by_another
from cratepy.execution.writes.routing.reserving import get_holder
from cratepy.execution.writes.routing.router import WriteRouter
from cratepy.execution.writes.routing.shard_batches import RowWrites, ShardBatch, resolve_partition
from cratepy.execution.writes.rows.key_change import NEEDS_GENERAL_PATH, find_key_change
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.program import compile_row_insert
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.plan.derived import derive
from cratepy.model.plan.plans import InsertPlan, StatementContext, UpdatePlan
from cratepy.model.settings.access_paths import AccessPath, Declined, is_closed, run_path_async
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.primary.write_requests import ShardWrite, ShardWritten, decode_rows
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.support.records import dataclass
from cratepy.types.value_sizes import value_bytes

#: The size of a change, of its parameters and of its proposed row. The primary decodes each on its event loop.
SENT_CHANGE_BYTES_MAX: Final = 64 * limits.KIB

HAS_OLDER_NODES: Final = Declined("a node runs an earlier version")
_PARAMETERS: Final = make_msgpack_decoder(tuple[Any, ...])


@dataclass(frozen=True, slots=True)
class ChangeOutcome:
    """The durable outcome of a sent change. ``pieces`` has the written row if the statement has RETURNING."""

    written: int
    pieces: list[WrittenRows]


class _OlderPrimary(Exception):
    """A node of an earlier version has got the primary before the change was applied."""


class ChangeSender:
    """Sends the changes of single rows whose primaries are on other nodes."""

    def __init__(self, *, cluster: ClusterService, router: WriteRouter, key_reads: KeyReads) -> None:
        self._cluster = cluster
        self._router = router
        self._key_reads = key_reads

    async def update(self, plan: UpdatePlan, layout: TableLayout, context: StatementContext) -> ChangeOutcome | None:
        """Have the primary apply an UPDATE by one key. Raises CrateError."""
        if not self._applies_to(plan, layout):
            return None
        ids, shards = self._key_reads.keys_of_rows(plan.find, context, [context.parameters])
        if not ids[0]:
            return None  # The empty id also stands for a key that matches nothing.
        writes = RowWrites(definition=layout.definition, kind="index", ids=ids, shards=shards, rows=None)
        return await self.send(plan, layout, writes, context)

    async def upsert(self, plan: InsertPlan, block: RowBlock, context: StatementContext) -> ChangeOutcome | None:
        """Have the primary insert the only row of a block, or else apply DO UPDATE. Raises CrateError."""
        layout = block.layout
        if block.count != 1 or block.errors or block.conflicts or not self._applies_to(plan, layout):
            return None
        if (row := block.batch()).nbytes > SENT_CHANGE_BYTES_MAX:
            return None
        writes = RowWrites(definition=layout.definition, kind="insert", ids=block.ids, shards=block.shards, rows=row)
        return await self.send(plan, layout, writes, context)

    def build_tuple(self, plan: InsertPlan, layout: TableLayout, context: StatementContext) -> RowWrites | None:
        """Return the only row of an upsert for `send`, if it needs no block. That spares both nodes Arrow."""
        if len(plan.rows or ()) != 1 or not self._applies_to(plan, layout):
            return None
        insert = derive(plan, compile_row_insert, layout)
        if insert is None or insert.id_of is None or is_closed(AccessPath.SINGLE_WRITES, context):
            return None
        if (rows := insert.build_rows(context, (context.parameters,), lambda _: [])) is None:
            return None
        row_id, row = rows.at(0)
        # A primary of an earlier version would take the text of an object for the value of ``excluded``.
        if row.has_objects or sum(map(value_bytes, row.values)) > SENT_CHANGE_BYTES_MAX:
            return None
        shard_key = insert.shard_key_of(self._cluster.state, row_id, row)
        return RowWrites(definition=layout.definition, kind="insert", ids=(row_id,), shards=(shard_key,), rows=row)

    async def send(
        self, plan: UpdatePlan | InsertPlan, layout: TableLayout, writes: RowWrites, context: StatementContext
    ) -> ChangeOutcome | None:
        """Have the primary apply the plan's change to the one row that ``writes`` names. Raises CrateError."""
        return await run_path_async(AccessPath.KEY_CHANGES, context, self._try_send, plan, layout, writes, context)

    def _applies_to(self, plan: UpdatePlan | InsertPlan, layout: TableLayout) -> bool:
        # A sent change would wait for its own statement's reservation.
        if len(self._cluster.state.nodes) == 1 or get_holder():
            return False
        return derive(plan, find_key_change, layout) is not None

    async def _try_send(
        self, plan: UpdatePlan | InsertPlan, layout: TableLayout, writes: RowWrites, context: StatementContext
    ) -> ChangeOutcome | Declined | None:
        if (shard_batch := self._route(writes)) is None:
            return None
        # Any node may hold the primary by the time that the change has to be sent again.
        if lowest_protocol_level(self._cluster) < Capability.KEY_CHANGES:
            return HAS_OLDER_NODES
        change = derive(plan, _encode_change, layout)
        if change is None or context.catalog is not None or context.calls_user_functions:
            return NEEDS_GENERAL_PATH
        if _encode_exactly(context.parameters, _PARAMETERS) is None:
            return NEEDS_GENERAL_PATH
        transport, sent_context = self._cluster.transport, context.for_other_node()

        async def deliver(node_id: str, write: ShardWrite) -> ShardWritten:
            if transport.message_version(node_id) < Capability.KEY_CHANGES:
                if not transport.is_connected(node_id):
                    raise PeerUnavailable(node_id, sent=False)
                raise unknown_outcome(shard_batch) if write.sent_ms_ago else _OlderPrimary
            request = ChangeRow(write=write, change=change, context=sent_context, wants_row=bool(plan.returning))
            reply: ShardWritten = await transport.request(node_id, CHANGE, request, reply_type=ShardWritten)
            return reply

        try:
            reply = await self._router.deliver_with_retries(shard_batch, deliver)
        except _OlderPrimary:
            return HAS_OLDER_NODES
        except (RelationUnknown, PartitionUnknown):
            return Declined("the row's shard has been replaced")
        if reply.failures:
            return ChangeOutcome(0, []) if reply.failures[0][1] == NO_MATCH else NEEDS_GENERAL_PATH
        return ChangeOutcome(1, [_read_written_row(reply, layout, writes)] if plan.returning else [])

    def _route(self, writes: RowWrites) -> ShardBatch | None:
        """Address a write to its shard, if that takes writes and has its primary on another node."""
        state = self._cluster.state
        try:
            shard_batch = resolve_partition(ShardBatch(int(writes.shards[0]), None, writes), state)
            check_blocks(shard_batch.writes.definition, "UPDATE")
        except CrateError:
            return None
        target = find_remote_primary(self._cluster, shard_batch.writes.definition, shard_batch.shard)
        if target is None or may_be_dropped_by_another(state, writes.definition.uuid):
            return None
        return shard_batch if self._cluster.transport.is_connected(target.node_id) else None


def _encode_change(plan: UpdatePlan | InsertPlan, layout: TableLayout) -> bytes | None:
    return _encode_exactly(find_key_change(plan, layout), CHANGE_DECODER)


def _encode_exactly(value: object, decoder: msgspec.msgpack.Decoder[Any]) -> bytes | None:
    """Encode a value, or return None if it is large or would arrive changed, as a client's Decimal would."""
    try:
        data = msgspec.msgpack.encode(value)
    except (OverflowError, TypeError, UnicodeEncodeError):
        return None
    is_exact = len(data) <= SENT_CHANGE_BYTES_MAX and decoder.decode(data) == value
    return data if is_exact else None


def _read_written_row(reply: ShardWritten, layout: TableLayout, writes: RowWrites) -> WrittenRows:
    if reply.row is None:
        raise OutcomeUnknown("The row was written, but the values for RETURNING were lost with the primary's reply")
    return WrittenRows(
        positions=[0],
        columns=dict(zip(layout.by_oid, decode_rows(reply.row).columns, strict=True)),
        ids=list(writes.ids),
        versions=[(reply.first_seq_no, reply.primary_term, reply.versions[0])],
    )
