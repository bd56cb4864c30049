"""Changes one row on its primary: an UPDATE or DELETE by key, or an upsert of one row.

The primary's node reads the row, applies a `KeyChange` and writes the result. If that is this node and nothing has to
wait, it happens inline, without a task. Otherwise the change is a request (``received_changes``), which is retried like
any write. Whenever a method here returns None, nothing was written, and the statement takes the general path.

The answer that no row has changed waits until the version that it rests on is replicated. Subqueries and volatile or
user-defined functions are never sent to the primary.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import CrateError, OutcomeUnknown, PartitionUnknown, PeerUnavailable, RelationUnknown
from cratepy.execution.writes.received_changes import CHANGE, CHANGE_DECODER, NO_MATCH, ChangeRow
from cratepy.execution.writes.returning import WrittenRows
from cratepy.execution.writes.routing.attempts import find_remote_primary, unknown_outcome
from cratepy.execution.writes.routing.first_writer import may_be_dropped_by_another
from cratepy.execution.writes.routing.pending import (
    PendingWrite,
    RowAnswer,
    pending_local_write,
    resolve_as_not_written,
)
from cratepy.execution.writes.routing.reserving import get_holder
from cratepy.execution.writes.routing.shard_batches import Kind, RowWrites, ShardBatch, resolve_partition
from cratepy.execution.writes.rows.key_change import (
    NEEDS_GENERAL_PATH,
    BoundChange,
    describe_change,
    find_key_change,
    find_single_key,
)
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.program import compile_row_insert, update_changes
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.execution.writes.rows.steps import is_single_row_evaluable
from cratepy.execution.writes.services import WriteServices
from cratepy.execution.writes.unique_conflicts import list_changed_keys
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.catalog.unique_placement import list_scattered_indexes
from cratepy.model.cluster.partitions import resolve_shard_key, shard_key_of_id
from cratepy.model.plan.derived import derive
from cratepy.model.plan.plans import DeletePlan, InsertPlan, StatementContext, UpdatePlan
from cratepy.model.plan.relations import Item
from cratepy.model.settings.access_paths import AccessPath, Declined, is_closed, run_path, run_path_async
from cratepy.protocols.node.capabilities import Capability
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.shards.primary.write_requests import ShardWrite, ShardWritten, decode_rows
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.support.records import dataclass
from cratepy.types.value_sizes import value_bytes

#: The size of a change, of its parameters and of its proposed row. The primary decodes each on its event loop.
SENT_CHANGE_BYTES_MAX: Final = 64 * limits.KIB

NEEDS_COLUMNS: Final = Declined("a column, an expression or a value needs the general path")
MUST_WAIT: Final = Declined("the row's primary is not on this node, or cannot take it at once")
_CHANGED: Final = Declined("the row has changed since the search")
HAS_OLDER_NODES: Final = Declined("a node runs an earlier version")
PARAMETERS_DECODER: Final = make_msgpack_decoder(tuple[Any, ...])


@dataclass(frozen=True, slots=True)
class ChangeOutcome:
    """The durable outcome of a sent change. ``pieces`` has the written row if the statement has RETURNING."""

    written: int
    pieces: list[WrittenRows]


class _OlderPrimary(Exception):
    """A node of an earlier version has got the primary before the change was applied."""


class SingleRowChanges:
    """Starts the changes of single rows inline, or sends them to their primaries."""

    def __init__(self, services: WriteServices) -> None:
        self._services = services
        self._cluster = services.cluster

    def begin(self, plan: UpdatePlan | DeletePlan, context: StatementContext) -> PendingWrite | None:
        """Start an UPDATE by key on a local primary, or a DELETE by key on any node, without waiting.

        Raises CrateError, or StaleRouting if nothing was written.
        """
        if derive(plan, find_single_key) is None:
            return None
        layout = self._services.layout_of(plan)
        if isinstance(plan, UpdatePlan):
            return run_path(AccessPath.SINGLE_WRITES, context, self._update, plan, layout, context)
        if not derive(plan, is_by_one_key):
            return None
        return run_path(AccessPath.SINGLE_WRITES, context, self._delete, plan, layout, context)

    def _update(self, plan: UpdatePlan, layout: TableLayout, context: StatementContext) -> PendingWrite | Declined:
        if (row_id := self._services.key_reads.single_id(plan.find, context)) is None:
            (row_id,), _ = self._services.key_reads.keys_of_rows(plan.find, context, [context.parameters])
        # The empty id also stands for a key that matches nothing.
        return self.begin_change(plan, layout, row_id, None, context) if row_id else NEEDS_COLUMNS

    def begin_found(
        self, plan: UpdatePlan, layout: TableLayout, row_id: str, seen: tuple[int, int], context: StatementContext
    ) -> PendingWrite | None:
        """Do what :meth:`begin` does for a row that a search has found, if it still has the version ``seen``."""
        if plan.returning or derive(plan, _bind_inline, layout) is None:
            return None
        return run_path(AccessPath.SINGLE_WRITES, context, self.begin_change, plan, layout, row_id, None, context, seen)

    def begin_change(
        self,
        plan: UpdatePlan | InsertPlan,
        layout: TableLayout,
        row_id: str,
        proposed: TupleRow | None,
        context: StatementContext,
        seen: tuple[int, int] | None = None,
    ) -> PendingWrite | Declined:
        """Read a row from its local primary and write the changed row, or insert ``proposed`` if it does not exist."""
        if (change := derive(plan, _bind_inline, layout)) is None:
            return NEEDS_COLUMNS
        state = self._cluster.state
        shard_key = (
            shard_key_of_id(state, layout.definition, row_id) if layout.partitioned_by else layout.shard_of(row_id)
        )
        try:
            definition, shard = resolve_shard_key(state, layout.definition, shard_key)
        except PartitionUnknown:
            return MUST_WAIT
        copy, term = self._services.router.local_primary(state, definition, shard)
        if context.transaction_id and copy is not None and isinstance(plan, UpdatePlan) and derive(plan, is_by_one_key):
            # The update needs the lock whatever the row holds, so computing it now would be in vain.
            if queued := self._services.router.queue_for_row(copy, row_id, context.transaction_id, primary_term=term):
                return queued
        if copy is None or copy.drafts.may_lack_commit((row_id,)):
            return MUST_WAIT
        if (rows := copy.get_nowait((row_id,), change.sources)) is None:
            return MUST_WAIT
        (stored,) = rows
        version = None if stored is None else (stored[-2], stored[-1])
        if seen is not None and version != seen:
            return _CHANGED
        try:
            row = change.apply_inline(stored, proposed, self._services.engine, context)
            if row is None and proposed is not None and (context.transaction_id or copy.drafts.is_active):
                return MUST_WAIT  # An upsert waits for the conflicting row and locks it, even if its condition fails.
            if row is None:
                nothing: RowAnswer = [] if plan.returning else 0
                return pending_local_write(self._services.primary, copy, copy.position, nothing, resolve_as_not_written)
            if not isinstance(row, TupleRow):
                return NEEDS_COLUMNS
            answer = WorkBudget().run(_list_returned, plan.returning, layout, row, context) if plan.returning else 1
        except CrateError, NeedsWorkerThread:
            return NEEDS_COLUMNS

        def answer_unless_refused(is_refused: bool) -> RowAnswer | None:
            return None if is_refused else answer

        kind: Kind = "insert" if stored is None else "index"
        pending = self._services.router.write_local_row_nowait(
            definition, copy, kind, row_id, row, answer_unless_refused, primary_term=term, expected=version
        )
        return pending or MUST_WAIT

    def _delete(self, plan: DeletePlan, layout: TableLayout, context: StatementContext) -> PendingWrite | Declined:
        is_routed_by_key = layout.routing is None and not layout.partitioned_by
        if not is_routed_by_key or (row_id := self._services.key_reads.single_id(plan.find, context)) is None:
            return NEEDS_COLUMNS
        shard = layout.shard_of(row_id)
        return (
            self._services.router.write_row_nowait(
                layout.definition, shard, "delete", row_id, None, count_unless_refused
            )
            or MUST_WAIT
        )

    async def update(self, plan: UpdatePlan, layout: TableLayout, context: StatementContext) -> ChangeOutcome | None:
        """Have the primary apply an UPDATE by one key. Raises CrateError."""
        if not self._applies_to(plan, layout):
            return None
        ids, shards = self._services.key_reads.keys_of_rows(plan.find, context, [context.parameters])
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
        if layout.unique_keys and list_scattered_indexes(layout.definition):
            if isinstance(plan, InsertPlan) or list_changed_keys(update_changes(plan), layout):
                return False  # Other shards have to be asked for the key.
        # A sent change would wait for its own statement's reservation.
        return not get_holder() and derive(plan, find_key_change, layout) is not None

    async def _try_send(
        self, plan: UpdatePlan | InsertPlan, layout: TableLayout, writes: RowWrites, context: StatementContext
    ) -> ChangeOutcome | Declined | None:
        # A transaction gets here if its row is locked, and then decides as soon as it has the lock.
        needs_request = bool(context.transaction_id) or derive(plan, _needs_request, layout)
        may_be_local = needs_request and not is_closed(AccessPath.SINGLE_WRITES, context)
        if (shard_batch := self._route(writes, may_be_local=may_be_local)) is None:
            return None
        # Any node may hold the primary by the time that the change has to be sent again.
        if lowest_protocol_level(self._cluster) < Capability.KEY_CHANGES:
            return HAS_OLDER_NODES
        change = derive(plan, _encode_change, layout)
        if change is None or context.catalog is not None or context.calls_user_functions:
            return NEEDS_GENERAL_PATH
        if encode_exactly(context.parameters, PARAMETERS_DECODER) is None:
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
            reply = await self._services.router.deliver_with_retries(shard_batch, deliver)
        except _OlderPrimary:
            return HAS_OLDER_NODES
        except RelationUnknown, PartitionUnknown:
            return Declined("the row's shard has been replaced")
        if reply.failures:
            return ChangeOutcome(0, []) if reply.failures[0][1] == NO_MATCH else NEEDS_GENERAL_PATH
        return ChangeOutcome(1, [_read_written_row(reply, layout, writes)] if plan.returning else [])

    def _route(self, writes: RowWrites, *, may_be_local: bool) -> ShardBatch | None:
        """Address a write to its shard, if that takes writes and its primary can be reached."""
        state = self._cluster.state
        try:
            shard_batch = resolve_partition(ShardBatch(int(writes.shards[0]), None, writes), state)
            check_blocks(shard_batch.writes.definition, "UPDATE")
        except CrateError:
            return None
        definition = shard_batch.writes.definition
        if may_be_local and self._services.router.local_primary(state, definition, shard_batch.shard)[0] is not None:
            return shard_batch
        target = find_remote_primary(self._cluster, definition, shard_batch.shard)
        if target is None or may_be_dropped_by_another(state, writes.definition.uuid):
            return None
        return shard_batch if self._cluster.transport.is_connected(target.node_id) else None


def count_unless_refused(is_refused: bool) -> int:
    """Return the row count of a DELETE or an INSERT … ON CONFLICT DO NOTHING of one row."""
    return 0 if is_refused else 1


def is_by_one_key(plan: UpdatePlan | DeletePlan) -> bool:
    """Return True if the statement names one primary key, and has no further filter, RETURNING or version check."""
    read = find_single_key(plan)
    return read is not None and read.filter is None and not plan.returning and not plan.expects_version


def _bind_inline(plan: UpdatePlan | InsertPlan, layout: TableLayout) -> BoundChange | None:
    """Compile the change of a plan, or return None unless it and its RETURNING can be computed on tuples."""
    if layout.partitioned_by and not layout.key:
        return None  # Only a key tells the partition of an id.
    if not all(
        is_single_row_evaluable(item.expression, item.expression.type, layout.by_oid) for item in plan.returning
    ):
        return None
    if (change := describe_change(plan, layout)) is None:
        return None
    bound = BoundChange(change, layout)
    return bound if bound.supports_tuples else None


def _needs_request(plan: UpdatePlan | InsertPlan, layout: TableLayout) -> bool:
    """Return True if a change cannot start inline, so that even a primary on this node gets it as a request."""
    inline = _bind_inline(plan, layout) if isinstance(plan, UpdatePlan) else compile_row_insert(plan, layout)
    return inline is None


def _list_returned(items: tuple[Item, ...], layout: TableLayout, row: TupleRow, context: StatementContext) -> RowAnswer:
    values = dict(zip(layout.by_oid, row.decode_values(), strict=True))
    return [tuple(evaluate_expression(item.expression, values, context) for item in items)]


def _encode_change(plan: UpdatePlan | InsertPlan, layout: TableLayout) -> bytes | None:
    return encode_exactly(find_key_change(plan, layout), CHANGE_DECODER)


def encode_exactly(
    value: object, decoder: msgspec.msgpack.Decoder[Any], bytes_max: int = SENT_CHANGE_BYTES_MAX
) -> bytes | None:
    """Encode a value, or return None if it is large or would arrive changed, as a client's Decimal would."""
    try:
        data = msgspec.msgpack.encode(value)
    except OverflowError, TypeError, UnicodeEncodeError:
        return None
    is_exact = len(data) <= bytes_max and decoder.decode(data) == value
    return data if is_exact else None


def _read_written_row(reply: ShardWritten, layout: TableLayout, writes: RowWrites) -> WrittenRows:
    if reply.row is None:
        raise OutcomeUnknown("The row was written, but the values for RETURNING were lost with the primary's reply")
    return WrittenRows(
        layout=layout,
        positions=[0],
        columns=dict(zip(layout.by_oid, decode_rows(reply.row).columns, strict=True)),
        ids=list(writes.ids),
        versions=[(reply.first_seq_no, reply.primary_term, reply.versions[0])],
    )
