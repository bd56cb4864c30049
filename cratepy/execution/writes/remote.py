"""Writes that other nodes send to the primaries here, each done once however often it arrives.

In: batches with an operation id. Out: what became of each row, once it is durable. A repeat waits for the first attempt, or is answered
from memory. The id is in the log, too, so a copy that has become the primary meanwhile knows it. A repeat that is not known here
either never arrived, then it is executed, or was forgotten because the memory is bounded: then the answer is ``unknown``, never a
second execution.

A few rows are written at once, and answered when the disk has them; whatever has to wait before that gets a task.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable
from typing import Literal, cast

import trio

from cratepy import limits
from cratepy.clock import Clock
from cratepy.cluster.pending_reply import PendingReply
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, OutcomeUnknown, StaleRouting
from cratepy.execution.access.primaries import may_decide_writes, primary_now, started_primary
from cratepy.execution.writes.primary import PrimaryWriter, unconfirmed
from cratepy.execution.writes.requests import ShardWrite, ShardWritten, decode_rows, written
from cratepy.model.partitions import full_definition
from cratepy.storage.operations import WriteBatch, WriteResult
from cratepy.storage.plain_rows import decode_plain_row
from cratepy.storage.schemas import KnownSchemas
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore


class RemoteWrites:
    """See the module."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore, primary: PrimaryWriter, clock: Clock) -> None:
        self._cluster = cluster
        self._store = store
        self._primary = primary
        self._clock = clock
        self._schemas = KnownSchemas()
        #: Outcomes by operation id, also of those that are under way.
        self._operations: OrderedDict[str, PendingReply] = OrderedDict()

    def write(self, request: ShardWrite) -> PendingReply | Awaitable[ShardWritten]:
        """Answer with what became of the rows."""
        known = self._operations.get(request.op_id)
        if known is not None:
            return known
        outcome = self._remember(request.op_id)
        return outcome if self._write_now(request, outcome) else self._write_later(request, outcome)

    def _write_now(self, request: ShardWrite, outcome: PendingReply) -> bool:
        """Write the rows if nothing has to be waited for before; False: nothing was done."""
        is_small = (
            len(request.ids) <= limits.WRITE_INLINE_ROWS and len(request.rows or b"") <= limits.WRITE_INLINE_BYTES
        )
        if request.sent_ms_ago or not is_small:
            return False
        copy = primary_now(self._cluster, self._store, request.table_uuid, request.shard, request.allocation_id)
        if copy is None or copy.definition.version < request.definition_version:
            return False
        if not may_decide_writes(self._cluster, copy):
            return False
        try:
            result = self._primary.write_nowait(copy, self._batch(request))
        except (CrateError, StaleRouting) as error:
            self._fail(request.op_id, outcome, error)
            return True
        if result is None:
            return False
        try:
            self._primary.when_durable(copy, result.position, _Logged(self, request.op_id, outcome, result))
        except CrateError as error:
            self._fail(request.op_id, outcome, unconfirmed(error))
        return True

    async def _write_later(self, request: ShardWrite, outcome: PendingReply) -> ShardWritten:
        """Shielded: the coordinator's connection may break, the write goes on."""
        with trio.CancelScope(shield=True):
            try:
                outcome.complete(await self._write_once(request))
            except (CrateError, StaleRouting) as error:
                self._fail(request.op_id, outcome, error)
            except BaseException:
                outcome.fail(OutcomeUnknown("The write failed on its primary and may have been done in part"))
                raise
        written: ShardWritten = await outcome.wait()
        return written

    def _fail(self, op_id: str, outcome: PendingReply, error: CrateError | StaleRouting) -> None:
        if isinstance(error, StaleRouting):
            # Nothing was executed: a repeat may try again.
            self._operations.pop(op_id, None)
            outcome.complete(ShardWritten(status="stale"))
        elif isinstance(error, OutcomeUnknown):
            # It is in the log here, and another copy leads: whoever has it there can say so.
            outcome.complete(ShardWritten(status="moved"))
        else:
            outcome.fail(error)

    def logged(self, op_id: str, outcome: PendingReply, result: WriteResult, failure: BaseException | None) -> None:
        """The disk has the rows, or will never have them."""
        if failure is None:
            outcome.complete(written(result))
        else:
            assert isinstance(failure, CrateError), "of a disk, or of copies"
            self._fail(op_id, outcome, unconfirmed(failure))

    async def _write_once(self, request: ShardWrite) -> ShardWritten:
        copy = await self._started_copy(request)
        if copy.definition.version < request.definition_version:
            await self._wait_for_definition(request)
            copy = await self._started_copy(request)
        since = self._clock.monotonic() - request.sent_ms_ago / 1000
        if request.sent_ms_ago and copy.replication.may_have_forgotten(request.op_id, since=since):
            return ShardWritten(status="unknown")
        result = await self._primary.write(copy, self._batch(request))
        await self._primary.wait_durable([(copy, result.position)])
        return written(result)

    def _batch(self, request: ShardWrite) -> WriteBatch:
        if request.rows is None:
            rows = None
        elif request.schema is None:
            rows = decode_rows(request.rows)
        else:
            rows = decode_plain_row(request.rows, self._schemas.decode(request.schema))
        return WriteBatch(
            kind=cast(Literal["insert", "index", "delete"], request.kind),
            ids=request.ids,
            rows=rows,
            primary_term=request.primary_term,
            expected=request.expected,
            operation=request.op_id,
        )

    async def _started_copy(self, request: ShardWrite) -> Shard:
        copy = await started_primary(
            self._cluster, self._store, request.table_uuid, request.shard, request.allocation_id
        )
        if copy is None or not may_decide_writes(self._cluster, copy):
            raise StaleRouting(f"[{request.table_uuid}][{request.shard}] {request.allocation_id} does not lead here")
        return copy

    async def _wait_for_definition(self, request: ShardWrite) -> None:
        """The sender knows a newer definition than this node has applied."""
        uuid, version = request.table_uuid, request.definition_version
        with trio.move_on_after(limits.WRITE_RETRY_TIMEOUT_S):
            await self._cluster.wait_for(
                lambda state: uuid not in state.tables or full_definition(state, state.tables[uuid]).version >= version,
                timeout_s=limits.WRITE_RETRY_TIMEOUT_S,
            )
            return
        raise StaleRouting(f"definition {version} of table {uuid} did not arrive")

    def _remember(self, op_id: str) -> PendingReply:
        outcome = self._operations[op_id] = PendingReply()
        while len(self._operations) > limits.WRITE_OPERATIONS_REMEMBERED:
            oldest = next(iter(self._operations.values()))
            if not oldest.is_complete:
                break
            self._operations.popitem(last=False)
        return outcome


class _Logged:
    """Rows that wait for the disk; then the other node is told what became of them."""

    __slots__ = ("_op_id", "_outcome", "_result", "_writes")

    def __init__(self, writes: RemoteWrites, op_id: str, outcome: PendingReply, result: WriteResult) -> None:
        self._writes = writes
        self._op_id = op_id
        self._outcome = outcome
        self._result = result

    def arrive(self, failure: BaseException | None) -> None:
        self._writes.logged(self._op_id, self._outcome, self._result, failure)
