"""Lets each node write the rows that it has found for an UPDATE, a DELETE or an INSERT from a query.

The phase that would send its rows to the handler node passes them to this node's write path instead, once they turn
out to be many. That path routes rows like any other, so it does not matter for the result where their primaries are.

    node                                   handler node
    has all inputs    ── write/ready ──►   replies once all nodes have, so that no scan sees the statement's own rows
    has a batch       ── write/report ─►   adds the count, and allows the batch unless the statement has failed
    has ended         ── write/report ─►   adds the count, the error and the rows of RETURNING

A node that has lost its handler node thus starts no further batch. The handler node knows whether any row may have
been written, and the statement can start again until then.

The *handler node* is the one with the client's session, and a *phase* is a part of the query that runs on several
nodes. A write is *placed* if those nodes may do it. ``Coordinator`` is the handler node's side of the messages above,
``_NodeWriter`` is the side of each other node, and ``PlacedWrites`` connects both with the transport. ``note_path``
records for EXPLAIN ANALYZE whether a write was placed, or why it was ``Declined``.
"""

from __future__ import annotations

import contextlib
import math
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec
import numpy as np
import pyarrow as pa
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import (
    error_from_wire,
    error_to_wire,
)
from cratepy.execution.batches import batch_bytes, compact, split_batch
from cratepy.execution.bound_statement import RowWrite
from cratepy.execution.distributed.hash_sender import ConsumeBatch
from cratepy.execution.distributed.messages import PlacedWrite
from cratepy.execution.distributed.pass_through import as_pass_through
from cratepy.execution.distributed.query_context import QueryContext
from cratepy.execution.engine.partitioning import take_rows
from cratepy.execution.results import Result
from cratepy.execution.writes.progress import WriteProgress
from cratepy.execution.writes.routing.first_writer import FILLED_TABLE
from cratepy.execution.writes.single_changes import HAS_OLDER_NODES, PARAMETERS_DECODER, encode_exactly
from cratepy.model.plan.expressions import Call
from cratepy.model.plan.plans import Gather, InsertPlan, Phase, QueryPlan, UpdatePlan
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import subexpressions
from cratepy.model.settings.access_paths import AccessPath, Declined, may_try, note_path
from cratepy.protocols.node.capabilities import Capability
from cratepy.resources import bulk
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.primary.primary_routing import wait_for_routing
from cratepy.shards.primary.write_requests import decode_rows, encode_rows
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.types import lazy_compute as pc

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.execution.writes.write_service import WriteService

READY: Final = "write/ready"
REPORT: Final = "write/report"

#: A node with fewer rows sends them to the handler node, which writes them. That lets a small write to a table with
#: replicas survive the loss of the sending node, as long as the handler node still holds all of the query's rows back
#: (``RESULT_HELD_ROWS``) and so can start it again.
PLACED_WRITE_ROWS_MIN: Final = 32_768
#: The size of a write's plan, and that of its parameters. Both are checked and decoded on the event loop.
PLACED_WRITE_BYTES_MAX: Final = 256 * limits.KIB
#: The rows of RETURNING in one report, which the handler node decodes on its event loop.
REPORTED_BYTES_MAX: Final = limits.MIB

_PLAN_DECODER: Final = make_msgpack_decoder(RowWrite)


class Ready(msgspec.Struct, frozen=True):
    """Says that a node has fixed all rows that it reads for a write."""

    run_id: str


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """What a node has written since its last report. Unless it is the last, it asks to go on."""

    run_id: str
    written: int
    #: The version of the cluster state that has the columns and partitions which the node has added.
    state_version: int
    #: The class, the message and the detail of each error. The detail is only for the client.
    errors: list[tuple[str, str, str | None]] = []
    returned: bytes | None = None
    is_last: bool = False


class Permit(msgspec.Struct, frozen=True):
    """The reply to a report."""

    may_write: bool


class Coordinator:
    """The handler node's state for one execution of a query whose nodes may write."""

    def __init__(self, query: QueryContext, progress: WriteProgress, nodes: Sequence[str]) -> None:
        self._query = query
        self._progress = progress
        self._unready = set(nodes)
        self._has_started = False
        #: False once the query has ended, after which no node may start a batch.
        self.is_open = True
        self.state_version = 0
        self.all_ready = trio.Event()
        self.writer_ended = trio.Event()

    def record_start(self) -> None:
        """Note that all nodes have confirmed the start. Before that, stale routing can still restart the statement."""
        self._has_started = True
        self.record_ready("")  # This names no node, but notices if all have been ready already.

    def record_ready(self, node_id: str) -> None:
        self._unready.discard(node_id)
        if self._has_started and not self._unready:
            self.all_ready.set()

    def record_report(self, node_id: str, report: Report) -> bool:
        """Add a report to the statement's progress, and return True if its node may write another batch."""
        progress = self._progress
        progress.written += report.written
        self.state_version = max(self.state_version, report.state_version)
        for name, message, detail in report.errors:
            error = error_from_wire(name, message)
            error.detail = detail
            progress.errors.append(error)
        if report.returned is not None:
            progress.returned.append(decode_rows(report.returned))
        if report.is_last:
            progress.writers.discard(node_id)
            self.writer_ended.set()
            # After an error, the query is stopped only once all nodes have finished their batches.
            if progress.errors and not progress.writers:
                self._query.stop()
            return False
        if progress.errors or self._query.is_stopped or not self.is_open:
            return False
        progress.writers.add(node_id)
        progress.has_other_writers = True
        note_path(AccessPath.PLACED_WRITES, self._query.plan.context)
        return True


class PlacedWrites:
    """Coordinates the writes of this node's statements on other nodes, and writes for the statements of others."""

    #: Set once it exists. It needs the service that runs queries, which needs this object.
    writes: WriteService

    def __init__(self, cluster: ClusterService) -> None:
        self._cluster = cluster
        self._coordinators: dict[str, Coordinator] = {}

    def register(self) -> None:
        """Register the handlers with the transport."""
        self._cluster.transport.register(READY, Ready, self._on_ready)
        self._cluster.transport.register(REPORT, Report, self._on_report)

    # --- the handler node ---

    @contextlib.asynccontextmanager
    async def coordinate(self, query: QueryContext) -> AsyncIterator[Coordinator | None]:
        """Let the nodes of a query that is about to start write its rows, and wait for those nodes at the end.

        Yield None if the query belongs to no write, or if the handler node has to write alone. If rows may have been
        written, an error that would start the statement again is replaced by OutcomeUnknown.
        """
        progress, context = query.write, query.plan.context
        if progress is None or query.node_ids == {query.handler_id} or not may_try(AccessPath.PLACED_WRITES, context):
            yield None
            return
        placed = self._place(query, progress.plan)
        if isinstance(placed, Declined):
            note_path(AccessPath.PLACED_WRITES, context, placed.reason)
            yield None
            return
        query.plan = replace(query.plan, write=placed)
        coordinator = self._coordinators[query.id] = Coordinator(query, progress, query.phase(placed.phase).nodes)
        try:
            yield coordinator
        finally:
            coordinator.is_open = False
            coordinator.all_ready.set()
            # The client's next statement should not meet a batch of this one, even if that was killed.
            with trio.move_on_after(limits.JOB_MESSAGE_TIMEOUT_S, shield=True):
                while any(map(self._cluster.transport.is_connected, progress.writers)):
                    coordinator.writer_ended = trio.Event()
                    await coordinator.writer_ended.wait()
            del self._coordinators[query.id]
        progress.raise_if_partly_written(query.error)
        # The client's next statement has to see the columns and partitions that the other nodes have added.
        version = coordinator.state_version
        await wait_for_routing(self._cluster, lambda state: state.version >= version, timeout_s=limits.ROUTING_WAIT_S)

    def _place(self, query: QueryContext, plan: RowWrite) -> PlacedWrite | Declined:
        """Return what the nodes need in order to write the rows of a query."""
        context, last = query.plan.context, query.plan.phases[-1]
        if lowest_protocol_level(self._cluster) < Capability.PLACED_WRITES:
            return HAS_OLDER_NODES
        passed = as_pass_through(last.relation)
        # The last phase must do nothing but gather the rows of the one before, whose nodes can then write them.
        if passed is None or passed.limit is not None or not isinstance(query.phase(passed.input.phase).output, Gather):
            return Declined("the handler node computes the rows")
        if context.is_background or self.writes.needs_one_writer(plan):
            return Declined("the rows have to be written by one node")
        encoded = encode_exactly(_without_queries(plan, last), _PLAN_DECODER, PLACED_WRITE_BYTES_MAX)
        if encoded is None or encode_exactly(context.parameters, PARAMETERS_DECODER, PLACED_WRITE_BYTES_MAX) is None:
            return Declined("a value cannot be sent to other nodes")
        if _calls_set_config(plan):
            return Declined("the statement may change its session")
        return PlacedWrite(
            phase=passed.input.phase, columns=passed.columns, plan=encoded, filled_table=FILLED_TABLE.get()
        )

    async def _on_ready(self, source: str, request: Ready) -> None:
        if (coordinator := self._coordinators.get(request.run_id)) is not None:
            coordinator.record_ready(source)
            await coordinator.all_ready.wait()

    def _on_report(self, source: str, report: Report) -> Permit:
        coordinator = self._coordinators.get(report.run_id)
        return Permit(coordinator is not None and coordinator.record_report(source, report))

    # --- the nodes of the phase ---

    async def run_phase(
        self, query: QueryContext, compute: Callable[[ConsumeBatch], Awaitable[None]], send: ConsumeBatch
    ) -> int:
        """Compute a phase whose inputs are complete, and write its rows or ``send`` them. Return the number written."""
        # These waits end with the query, which fails if one of its nodes is lost.
        await self._cluster.transport.request(query.handler_id, READY, Ready(query.id), timeout_s=math.inf)
        # The handler node's own rows take the ordinary way, on which it writes them itself.
        if query.handler_id == self._cluster.node_id:
            await compute(send)
            return 0
        computed, batches = trio.open_memory_channel[pa.RecordBatch](0)

        async def pass_on(_partition: int, batch: pa.RecordBatch) -> bool:
            await computed.send(batch)
            return True

        async def produce() -> None:
            await compute(pass_on)
            computed.close()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(produce)
            written = await _NodeWriter(self.writes, query, batches, send).run()
            nursery.cancel_scope.cancel()
        return written


class _NodeWriter:
    """Passes one node's rows to its write path, each batch with the permission of the handler node."""

    def __init__(
        self,
        writes: WriteService,
        query: QueryContext,
        batches: trio.MemoryReceiveChannel[pa.RecordBatch],
        send: ConsumeBatch,
    ) -> None:
        assert query.plan.write is not None
        self._writes = writes
        self._cluster = writes.services.cluster
        self._query = query
        self._placed = query.plan.write
        self._batches = batches
        self._send = send
        plan = _PLAN_DECODER.decode(self._placed.plan)
        self._progress = WriteProgress(writes.services, plan, hand_over=self._hand_over)
        self._held: deque[pa.RecordBatch] = deque()
        self._current: pa.RecordBatch | None = None
        self._reported_rows = 0

    async def run(self) -> int:
        """Write the rows, or send them to the handler node if they are few. Return the number written."""
        if not await self._has_many_rows():
            for batch in self._held:
                await self._send(0, batch)
            return 0
        # For CREATE TABLE AS, this marks the task as the statement that fills the new table, and not as another writer.
        FILLED_TABLE.set(self._placed.filled_table)
        try:
            # This object is the source of the rows: the write path calls `receive` for each batch.
            result = await self._writes.write_rows(self._progress, Result(source=self), self._query.plan.context)
            while (returned := await result.receive()) is not None:
                for encoded in await run_in_thread(_encode_returned, returned):
                    await self._report(replace(self._make_report(), returned=encoded))
        except BaseException:
            # The query's error says what has happened. A batch was interrupted, so the count is only a lower bound.
            self._cluster.transport.notify(self._query.handler_id, REPORT, self._make_report(is_last=True))
            raise
        errors = [(*error_to_wire(error), error.detail) for error in self._progress.errors]
        await self._report(replace(self._make_report(is_last=True), errors=errors))
        return self._progress.written

    async def _has_many_rows(self) -> bool:
        """Hold batches back until they are enough to be written here, or there are no more."""
        rows = size_bytes = 0
        async for batch in self._batches:
            self._held.append(batch)
            rows += batch.num_rows
            size_bytes += batch_bytes(batch)
            if rows >= PLACED_WRITE_ROWS_MIN or size_bytes >= bulk.batch_bytes():
                return True
        return False

    async def receive(self) -> pa.RecordBatch | None:
        """Return the next batch to write, or None at the end and once the statement has failed."""
        self._current = self._held.popleft() if self._held else await anext(self._batches, None)
        if self._current is None or not await self._report(self._make_report()):
            return None
        return self._current.select(self._placed.columns)

    async def aclose(self) -> None:
        self._held.clear()

    async def _hand_over(self, ids: Sequence[str]) -> None:
        """Send the rows of the current batch that have these ids to the handler node.

        An UPDATE or DELETE calls this for rows that it has to search for again, which only the handler node can do. Its
        query returns the ids in the first column.
        """
        assert self._current is not None
        await self._send(0, await run_in_thread(_take_ids, self._current, self._placed.columns[0], ids))

    def _make_report(self, *, is_last: bool = False) -> Report:
        written = self._progress.written - self._reported_rows
        self._reported_rows += written
        version = self._cluster.state.version
        return Report(run_id=self._query.id, written=written, state_version=version, is_last=is_last)

    async def _report(self, report: Report) -> bool:
        permit: Permit = await self._cluster.transport.request(
            self._query.handler_id, REPORT, report, reply_type=Permit, timeout_s=math.inf
        )
        return permit.may_write


def _calls_set_config(plan: RowWrite) -> bool:
    """Return True if a write calls ``set_config`` outside its queries."""
    items: list[Item | None] = [*plan.returning]
    if isinstance(plan, InsertPlan | UpdatePlan):
        items += (*plan.defaults, *plan.generated, *plan.checks)
    if isinstance(plan, UpdatePlan):
        items += plan.assignments
    if isinstance(plan, InsertPlan) and plan.conflict is not None:
        items += (*plan.conflict.assignments, plan.conflict.condition)
    parts = (part for item in items if item is not None for part in subexpressions(item.expression))
    return any(isinstance(part, Call) and part.function == "set_config" for part in parts)


def _without_queries(plan: RowWrite, last: Phase) -> RowWrite:
    """Return a write without the phases and the further queries that only the handler node starts."""
    if isinstance(plan, InsertPlan):
        return replace(plan, query=None)
    find = QueryPlan(phases=(last,), columns=plan.find.columns)
    return replace(plan, find=find, recheck=replace(plan.recheck, query=None))


def _encode_returned(batch: pa.RecordBatch) -> list[bytes]:
    return [encode_rows(compact(piece)) for piece in split_batch(batch, batch.num_rows, REPORTED_BYTES_MAX)]


def _take_ids(batch: pa.RecordBatch, id_column: int, ids: Sequence[str]) -> pa.RecordBatch:
    is_wanted = pc.is_in(batch.column(id_column).cast(pa.string()), pa.array(ids, pa.string()))
    return take_rows(batch, np.flatnonzero(is_wanted.to_numpy(zero_copy_only=False)))
