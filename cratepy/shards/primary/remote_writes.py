"""Handles the writes that other nodes send to this node's primaries, applying each at most once however often it
arrives.

Each batch has a request id, and the reply is sent once the rows are durable. A retry waits for the first attempt or is
answered from memory. The id is also in the translog, so a newly promoted primary knows it. An unknown retry either
never arrived, and is then executed, or may have been evicted from the bounded memory, and is then answered with
``unknown``. It is never executed twice.

Small batches are written inline and answered from a callback. Anything that must wait before writing gets a task.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable
from functools import partial
from typing import Literal, cast

import trio

from cratepy import limits
from cratepy.clock import Clock
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, OutcomeUnknown, StaleRouting
from cratepy.future import Future
from cratepy.model.cluster.partitions import full_definition
from cratepy.shards.primary.local_primary import may_decide_writes, primary_nowait, wait_for_primary
from cratepy.shards.primary.write_requests import ShardWrite, ShardWritten, decode_rows, make_done_reply
from cratepy.shards.primary.writer import PrimaryWriter, as_outcome_unknown
from cratepy.storage.io.schema_cache import SchemaCache
from cratepy.storage.operations import WriteBatch, WriteResult
from cratepy.storage.rows.tuple_rows import decode_tuple_row
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore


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
        outcome = self._remember(request.op_id)
        return outcome if self._write_nowait(request, outcome) else self._write_in_task(request, outcome)

    def _write_nowait(self, request: ShardWrite, outcome: Future[ShardWritten]) -> bool:
        """Write a small first-attempt request inline, completing ``outcome`` once it is durable or has failed.

        Return False, doing nothing, if the write has to wait for something first.
        """
        is_small = (
            len(request.ids) <= limits.WRITE_INLINE_ROWS and len(request.rows or b"") <= limits.WRITE_INLINE_BYTES
        )
        if request.sent_ms_ago or not is_small:
            return False
        copy = primary_nowait(self._cluster, self._store, request.table_uuid, request.shard, request.allocation_id)
        if copy is None or copy.definition.version < request.definition_version:
            return False
        if not may_decide_writes(self._cluster, copy):
            return False
        try:
            result = self._primary.write_nowait(copy, self._decode_batch(request))
        except (CrateError, StaleRouting) as error:
            self._fail(request.op_id, outcome, error)
            return True
        if result is None:
            return False
        try:
            self._primary.when_durable(copy, result.position, partial(self._on_durable, request.op_id, outcome, result))
        except CrateError as error:
            self._fail(request.op_id, outcome, as_outcome_unknown(error))
        return True

    async def _write_in_task(self, request: ShardWrite, outcome: Future[ShardWritten]) -> ShardWritten:
        """Write a request in a task and return the reply.

        The write is shielded, so it continues if the sender's connection breaks.
        """
        with trio.CancelScope(shield=True):
            try:
                outcome.complete(await self._write_once(request))
            except (CrateError, StaleRouting) as error:
                self._fail(request.op_id, outcome, error)
            except BaseException:
                outcome.fail(OutcomeUnknown("The write failed on its primary and may have been done in part"))
                raise
        return await outcome.wait()

    def _fail(self, op_id: str, outcome: Future[ShardWritten], error: CrateError | StaleRouting) -> None:
        """Complete a request's reply after an error: with the status ``stale`` or ``moved``, or with
        the error itself.
        """
        if isinstance(error, StaleRouting):
            # Nothing was executed, so a retry may try again.
            self._operations.pop(op_id, None)
            outcome.complete(ShardWritten(status="stale"))
        elif isinstance(error, OutcomeUnknown):
            # The write is in the local translog but another copy is now the primary. That copy knows whether it
            # survived.
            outcome.complete(ShardWritten(status="moved"))
        else:
            outcome.fail(error)

    def _on_durable(
        self, op_id: str, outcome: Future[ShardWritten], result: WriteResult, failure: BaseException | None
    ) -> None:
        """Complete a request's reply once its rows are durable, or the wait for durability has failed."""
        if failure is None:
            outcome.complete(make_done_reply(result))
        else:
            assert isinstance(failure, CrateError), "a failed sync or replication is reported as a CrateError"
            self._fail(op_id, outcome, as_outcome_unknown(failure))

    async def _write_once(self, request: ShardWrite) -> ShardWritten:
        """Wait for the primary, write the batch and wait for durability.

        Reply ``unknown`` to a retry whose id may have been evicted.
        """
        copy = await self._started_copy(request)
        if copy.definition.version < request.definition_version:
            await self._wait_for_definition(request)
            copy = await self._started_copy(request)
        since = self._clock.monotonic() - request.sent_ms_ago / 1000
        if request.sent_ms_ago and copy.replication.may_have_forgotten(request.op_id, since=since):
            return ShardWritten(status="unknown")
        result = await self._primary.write(copy, self._decode_batch(request))
        await self._primary.wait_durable([(copy, result.position)])
        return make_done_reply(result)

    def _decode_batch(self, request: ShardWrite) -> WriteBatch:
        if request.rows is None:
            rows = None
        elif request.schema is None:
            rows = decode_rows(request.rows)
        else:
            rows = decode_tuple_row(request.rows, self._schemas.decode(request.schema))
        return WriteBatch(
            kind=cast(Literal["insert", "index", "delete"], request.kind),
            ids=request.ids,
            rows=rows,
            primary_term=request.primary_term,
            expected=request.expected,
            operation=request.op_id,
        )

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
