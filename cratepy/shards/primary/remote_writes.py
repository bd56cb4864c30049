"""Handles the writes that other nodes send to this node's primaries, applying each at most once however often it
arrives.

Each batch has a request id, and the reply is sent once the rows are durable. A retry waits for the first attempt or is
answered from memory. The id is also in the translog, so a newly promoted primary knows it. An unknown retry either
never arrived, and is then executed, or may have been evicted from the bounded memory, and is then answered with
``unknown``. It is never executed twice.

Small batches are written inline and answered from a callback. Anything that must wait before writing gets a task. The
batches of one message share that task, a trip to a worker thread and the reply, but each has its own outcome.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, Literal, cast

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, OutcomeUnknown, StaleRouting, UnknownSeries, error_to_wire
from cratepy.model.cluster.partitions import full_definition
from cratepy.model.series_rows import SeriesRows
from cratepy.runtime.clock import Clock
from cratepy.runtime.future import Future
from cratepy.shards.primary.local_primary import may_decide_writes, primary_nowait, wait_for_primary
from cratepy.shards.primary.series_messages import EncodedSeries, decode_series_rows
from cratepy.shards.primary.write_requests import (
    NodeWrite,
    NodeWritten,
    ShardWrite,
    ShardWritten,
    decode_ids,
    decode_rows,
    make_done_reply,
)
from cratepy.shards.primary.writer import PrimaryWriter, as_outcome_unknown
from cratepy.storage.drafts.locks import RowLocked
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.io.schema_cache import SchemaCache
from cratepy.storage.operations import Refusal, WriteBatch, WriteResult
from cratepy.storage.rows.tuple_rows import TupleRow, decode_tuple_row
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from cratepy.storage.translog.series_references import decode_references
from cratepy.support.records import dataclass

logger = logging.getLogger(__name__)

#: Up to this many rows of one message from another node, which arrive complete, are written on the event loop.
WRITE_REMOTE_INLINE_ROWS: Final = 250
#: The most batches in such a message. Each takes about 0.2 ms, however few rows it has.
WRITE_REMOTE_INLINE_BATCHES: Final = 16

#: Reads a row from its primary, and returns the write that changes it or the reason why there is none.
Decide = Callable[[Shard], Awaitable[WriteBatch | Refusal]]
#: A batch of references to series takes as long as this many ordinary rows, and one more for so many references.
_BATCH_ROWS, _REFERENCES_PER_ROW = 50, 16


@dataclass(frozen=True, slots=True)
class _Write:
    """A shard write whose request id is new here, with its decoded batch and the outcome that retries wait for."""

    request: ShardWrite
    batch: WriteBatch
    outcome: Future[ShardWritten]


class RemoteWrites:
    """The idempotent handler of write requests from other nodes."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore, primary: PrimaryWriter, clock: Clock) -> None:
        self._cluster = cluster
        self._store = store
        self._primary = primary
        self._clock = clock
        self._schemas = SchemaCache()
        #: The replies by request id, including those of writes still in progress.
        self._operations: OrderedDict[str, Future[ShardWritten]] = OrderedDict()

    def write(self, request: ShardWrite) -> Future[ShardWritten] | Awaitable[ShardWritten]:
        """Apply a write request, and return a future or an awaitable for the reply with the rows' outcome.

        If the request's id is remembered, nothing is written again, and the first attempt's reply is returned.
        """
        known = self._operations.get(request.op_id)
        if known is not None:
            return known
        write = _Write(request, self._decode(request), self._remember(request.op_id))
        if self._may_inline([write]) and self._write_nowait(write):
            return write.outcome
        return self._write_in_task([write], write.outcome)

    def write_batches(self, request: NodeWrite) -> Future[NodeWritten] | Awaitable[NodeWritten]:
        """Apply the writes of one message like `write`, and reply once each has its outcome."""
        # Everything is decoded first, so that a malformed message leaves no request id without an outcome.
        batches = [
            self._decode(write, id_array, request.schema)
            for write, id_array in zip(request.writes, request.id_arrays, strict=True)
        ]
        outcomes, writes = [], []
        for shard_write, batch in zip(request.writes, batches, strict=True):
            # A retry can overtake this message on a new connection.
            outcome = self._operations.get(shard_write.op_id)
            if outcome is None:
                outcome = self._remember(shard_write.op_id)
                writes.append(_Write(shard_write, batch, outcome))
            outcomes.append(outcome)
        if self._may_inline(writes):
            writes = [write for write in writes if not self._write_nowait(write)]
        reply = _collect_replies(outcomes)
        return self._write_in_task(writes, reply) if writes else reply

    async def decide_and_write(self, request: ShardWrite, decide: Decide) -> ShardWritten:
        """Do what `write` does for one row, with the batch that ``decide`` makes when it is that row's turn.

        A refusal by ``decide`` is remembered like one by the shard, so a late first attempt cannot overturn it.
        Only the write itself is shielded, because a statement of this node waits here in its own task.
        """
        outcome = self._operations.get(request.op_id)
        if outcome is None:
            outcome = self._remember(request.op_id)
            try:
                copy = await self._wait_ready(request)
                result = copy.replication.find_result(request.op_id)
                if result is None and self._may_have_forgotten(request, copy):
                    outcome.complete(ShardWritten(status="unknown"))
                else:
                    result = result or await self._decide_in_turn(request, copy, decide)
                    self._complete_when_durable(request, outcome, copy, result)
            except (CrateError, StaleRouting) as error:
                self._fail(request, outcome, error)
            except trio.Cancelled:
                self._fail(request, outcome, StaleRouting("the change was cancelled before it was written"))
                raise
            except Exception:  # A bug must not leave the retries of this write waiting for an outcome.
                logger.exception("a change from another node failed")
                outcome.fail(OutcomeUnknown("The change failed on its primary and may have been applied"))
        return await outcome.wait()

    async def _decide_in_turn(self, request: ShardWrite, copy: Shard, decide: Decide) -> WriteResult:
        rows = [(copy.definition.name, request.ids)] if request.transaction is None else []
        async with self._primary.reservations.take_turn(rows):
            # The successor of a sealed copy may have newer rows, which only a write would notice.
            if await self._started_copy(request) is not copy or copy.is_sealed:
                raise StaleRouting(f"{copy} has been replaced")
            decision = await decide(copy)
            if not isinstance(decision, WriteBatch):
                if request.transaction is not None:  # After any reply, its handler node expects a draft here.
                    self._primary.open_draft(copy, request.transaction)
                # The refusal may depend on a row that is not durable yet, so the reply waits for that too.
                return WriteResult(copy.position, [(0, decision)], 0, [0], request.primary_term)
            with trio.CancelScope(shield=True):
                (result,) = await self._primary.write_in_turn([(copy, decision)])
        if not isinstance(result, WriteResult):
            raise result
        return result

    def _decode(
        self, request: ShardWrite, id_array: bytes | None = None, shared_schema: bytes | None = None
    ) -> WriteBatch:
        """Return the batch of a write. The other arguments come from the `NodeWrite` that it is a part of, if any."""
        ids = request.ids if id_array is None else decode_ids(id_array)
        if request.rows is None:
            return _make_batch(request, ids, None)
        if request.references_schema is not None:
            series_ids = decode_references(request.rows, self._schemas.decode(request.references_schema))
            return _make_batch(request, series_ids, series_ids.rows)
        if request.series is not None:
            return _decode_series(request)
        if request.schema is not None:
            return _make_batch(request, ids, decode_tuple_row(request.rows, self._schemas.decode(request.schema)))
        if shared_schema is None:
            return _make_batch(request, ids, decode_rows(request.rows))
        schema = self._schemas.decode(request.batch_schema or shared_schema)
        return _make_batch(request, ids, pa.ipc.read_record_batch(pa.py_buffer(request.rows), schema))

    def _may_inline(self, writes: Sequence[_Write]) -> bool:
        """Return True if the writes together are so small that a worker thread would cost more than they do."""
        if len(writes) > WRITE_REMOTE_INLINE_BATCHES:
            return False
        rows = size = 0
        for write in writes:
            count = len(write.batch.ids)
            rows += count if write.request.references_schema is None else _BATCH_ROWS + count // _REFERENCES_PER_ROW
            size += len(write.request.rows or b"") + len(write.request.series or b"")
        if rows > WRITE_REMOTE_INLINE_ROWS or size > limits.WRITE_INLINE_BYTES:
            return False
        # `PrimaryWriter.write_nowait` checks the capacity only now and then, which is enough only for very few rows.
        return rows <= limits.WRITE_INLINE_ROWS or self._primary.has_capacity

    def _find_ready_primary(self, request: ShardWrite) -> Shard | None:
        """Return the primary for a first attempt if it can take the write without waiting for a cluster state."""
        if request.sent_ms_ago:
            return None
        copy = primary_nowait(self._cluster, self._store, request.table_uuid, request.shard, request.allocation_id)
        if copy is None or copy.definition.version < request.definition_version:
            return None
        return copy if may_decide_writes(self._cluster, copy) else None

    def _write_nowait(self, write: _Write) -> bool:
        """Write a small first attempt inline, completing its outcome once it is durable or has failed.

        Return False, doing nothing, if the write has to wait for something first.
        """
        copy = self._find_ready_primary(write.request)
        if copy is None:
            return False
        try:
            result = self._primary.write_nowait(copy, write.batch)
        except (CrateError, StaleRouting) as error:
            self._fail(write.request, write.outcome, error)
            return True
        if result is None:
            return False
        self._complete_when_durable(write.request, write.outcome, copy, result)
        return True

    def _complete_when_durable(
        self, request: ShardWrite, outcome: Future[ShardWritten], copy: Shard, result: WriteResult
    ) -> None:
        """Complete the outcome of a logged write once it is durable, or once the wait for that has failed."""

        def on_durable(failure: BaseException | None) -> None:
            if failure is None:
                outcome.complete(make_done_reply(result))
            else:
                assert isinstance(failure, CrateError), "a failed sync or replication is reported as a CrateError"
                self._fail(request, outcome, as_outcome_unknown(failure))

        try:
            self._primary.when_durable(copy, result.position, on_durable)
        except CrateError as error:
            on_durable(error)

    async def _write_in_task[ReplyT](self, writes: Sequence[_Write], reply: Future[ReplyT]) -> ReplyT:
        """Apply writes in a task, and return the reply that their outcomes complete.

        The writes are shielded, so they continue if the sender's connection breaks. One that has to wait for its
        primary does not hold back the others.
        """
        copies = [(self._find_ready_primary(write.request), write) for write in writes]
        ready = [(copy, write) for copy, write in copies if copy is not None]
        late = [write for copy, write in copies if copy is None]
        with trio.CancelScope(shield=True):
            if late:
                async with trio.open_nursery() as nursery:
                    for write in late:
                        nursery.start_soon(self._write_when_ready, write)
                    await self._write_together(ready)
            else:
                await self._write_together(ready)
        return await reply.wait()

    async def _write_together(self, writes: Sequence[tuple[Shard, _Write]]) -> None:
        """Write batches to their primaries on one thread. Each outcome completes once its batch is durable."""
        if not writes:
            return
        results: Sequence[WriteResult | CrateError | StaleRouting]
        try:
            results = await self._primary.write_all([(copy, write.batch) for copy, write in writes])
        except (CrateError, StaleRouting) as error:
            results = [error] * len(writes)
        except Exception:  # A bug must not leave the retries of these writes waiting for an outcome.
            logger.exception("a write from another node failed")
            for _, write in writes:
                write.outcome.fail(OutcomeUnknown("The write failed on its primary and may have been done in part"))
            return
        for (copy, write), result in zip(writes, results, strict=True):
            if isinstance(result, WriteResult):
                self._complete_when_durable(write.request, write.outcome, copy, result)
            else:
                self._fail(write.request, write.outcome, result)

    async def _write_when_ready(self, write: _Write) -> None:
        """Wait for a write's primary and its table definition, and then apply the write.

        Reply ``unknown`` to a retry whose id may have been evicted.
        """
        request = write.request
        try:
            copy = await self._wait_ready(request)
        except (CrateError, StaleRouting) as error:
            self._fail(write.request, write.outcome, error)
            return
        if self._may_have_forgotten(request, copy):
            write.outcome.complete(ShardWritten(status="unknown"))
        elif (result := copy.replication.find_result(request.op_id)) is not None and write.batch.kind != "insert":
            # The copy might forget the request while the retry waited for reserved rows.
            self._complete_when_durable(request, write.outcome, copy, result)
        else:
            await self._write_together([(copy, write)])

    def _fail(self, request: ShardWrite, outcome: Future[ShardWritten], error: CrateError | StaleRouting) -> None:
        """Complete a write's outcome after an error: with a status that asks for a retry, or with the error."""
        if isinstance(error, StaleRouting):
            # Nothing was executed, so a retry may try again.
            self._operations.pop(request.op_id, None)
            status = "labels" if isinstance(error, UnknownSeries) else "stale"
            outcome.complete(
                ShardWritten(status=status, blocker=error.blocker if isinstance(error, RowLocked) else None)
            )
        elif isinstance(error, OutcomeUnknown):
            # The write is in the local translog but another copy is now the primary. That copy knows whether it
            # survived.
            outcome.complete(ShardWritten(status="moved"))
        else:
            outcome.fail(error)

    def _may_have_forgotten(self, request: ShardWrite, copy: Shard) -> bool:
        if not request.sent_ms_ago:
            return False
        # On a thin link, the retry has aged on its way.
        age_s = request.sent_ms_ago / 1000 + self._cluster.transport.progress.measure_backlog()
        since = self._clock.monotonic() - age_s
        return copy.replication.may_have_forgotten(request.op_id, since=since)

    async def _wait_ready(self, request: ShardWrite) -> Shard:
        """Return a write's primary once it has started and has the sender's definition. Raises StaleRouting."""
        copy = await self._started_copy(request)
        if copy.definition.version >= request.definition_version:
            return copy
        await self._wait_for_definition(request)
        return await self._started_copy(request)

    async def _started_copy(self, request: ShardWrite) -> Shard:
        """Return the local primary that the write is addressed to, waiting briefly if it is about to start.

        Raises StaleRouting if it is not here, or if one of its replicas may have been promoted.
        """
        copy = await wait_for_primary(
            self._cluster, self._store, request.table_uuid, request.shard, request.allocation_id
        )
        if copy is None or not may_decide_writes(self._cluster, copy):
            raise StaleRouting(
                f"[{request.table_uuid}][{request.shard}] {request.allocation_id} is not the primary on this node"
            )
        return copy

    async def _wait_for_definition(self, request: ShardWrite) -> None:
        """Wait until this node has applied the table definition that the sender used.

        Raises StaleRouting on timeout.
        """
        uuid, version = request.table_uuid, request.definition_version
        with trio.move_on_after(limits.WRITE_RETRY_TIMEOUT_S):
            await self._cluster.wait_for(
                lambda state: uuid not in state.tables or full_definition(state, state.tables[uuid]).version >= version,
                timeout_s=limits.WRITE_RETRY_TIMEOUT_S,
            )
            return
        raise StaleRouting(f"definition {version} of table {uuid} did not arrive")

    def _remember(self, op_id: str) -> Future[ShardWritten]:
        """Register a new pending reply under a request id, evicting the oldest completed ones beyond the limit."""
        outcome: Future[ShardWritten] = Future()
        self._operations[op_id] = outcome
        while len(self._operations) > limits.WRITE_OPERATIONS_REMEMBERED:
            oldest = next(iter(self._operations.values()))
            if not oldest.is_complete:
                break
            self._operations.popitem(last=False)
        return outcome


def _decode_series(request: ShardWrite) -> WriteBatch:
    assert request.series is not None
    assert request.series_key is not None
    assert request.rows is not None
    rows = decode_series_rows(EncodedSeries(request.series, request.rows))
    return _make_batch(request, SeriesIds(rows, request.series_key), rows)


def _make_batch(
    request: ShardWrite, ids: Sequence[str], rows: pa.RecordBatch | TupleRow | SeriesRows | None
) -> WriteBatch:
    return WriteBatch(
        kind=cast(Literal["insert", "index", "delete"], request.kind),
        ids=ids,
        rows=rows,
        primary_term=request.primary_term,
        expected=request.expected,
        operation=request.op_id,
        holder=request.holder,
        rule=request.rule,
        transaction=request.transaction,
    )


def _collect_replies(outcomes: Sequence[Future[ShardWritten]]) -> Future[NodeWritten]:
    """Return a future for the reply that lists these outcomes, of which there is at least one."""
    reply: Future[NodeWritten] = Future()
    replies: dict[int, ShardWritten | tuple[str, str]] = {}

    def record(index: int, written: ShardWritten, error: BaseException | None) -> None:
        assert error is None or isinstance(error, CrateError)
        replies[index] = written if error is None else error_to_wire(error)
        if len(replies) == len(outcomes):
            reply.complete(NodeWritten([replies[index] for index in range(len(outcomes))]))

    for index, outcome in enumerate(outcomes):
        outcome.when_complete(partial(record, index))
    return reply
