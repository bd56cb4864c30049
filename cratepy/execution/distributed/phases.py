"""Runs one node's phases of a query: collects each phase's inputs, runs the engine, and sends the output.

Rows go to the streams of the next phase or, for the last phase on the handler node, to ``deliver``. Each phase is a
task. The first one that fails fails the query, which cancels the others.

All queries read and run their phases through :class:`PhaseExecution`, also short ones that need neither tasks nor
streams (``short_queries``).

A phase starts the engine only when its exchange inputs are complete. The engine can deadlock if its threads wait for
inputs that another fragment in the same engine has yet to produce.

This module is the error boundary for jobs: an exception from a phase becomes a CrateError here, and a bug is logged
with its traceback.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import (
    CrateError,
    InternalError,
    JobKilled,
    PeerUnavailable,
    StaleRouting,
    error_to_wire,
    first_cause,
)
from cratepy.execution.batches import batch_bytes
from cratepy.execution.cluster_totals import ClusterTotals
from cratepy.execution.distributed.exchange import (
    BroadcastGuard,
    Outbox,
    Receiver,
    Streams,
    collect_all,
    forward_batches,
    open_outbox,
    stream_key,
)
from cratepy.execution.distributed.hash_sender import ConsumeBatch, HashSender
from cratepy.execution.distributed.key_streams import KeyCollector, drop_open_filters, name_key_stream
from cratepy.execution.distributed.pass_through import PassThrough, PassThroughRunner, as_pass_through
from cratepy.execution.distributed.peer_steps import PeerStepRunner
from cratepy.execution.distributed.placed_writes import PlacedWrites
from cratepy.execution.distributed.profiles import Profiles
from cratepy.execution.distributed.query_context import QueryContext
from cratepy.execution.distributed.side_streams import SideStreams
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.execution.distributed.spilled_groups import SpilledGroups, find_spillable_aggregation
from cratepy.execution.distributed.top_k_peers import RemoteTopKPeers, exchanges_top_k_keys
from cratepy.execution.distributed.unroutable import node_lost_error, node_stopping_error, unroutable_error
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.failures import FilesNotDecoded, GroupsExhausted
from cratepy.execution.engine.inputs import FileChunks, FragmentInput, with_remaining_scans
from cratepy.execution.engine.partitioning import Partitioning, join_and_split
from cratepy.execution.external.service import ExternalData
from cratepy.execution.jobs import JobRegistry, Operation
from cratepy.execution.local_operators import OperatorResult, run_operators
from cratepy.execution.local_view import LocalView, LockReport
from cratepy.execution.lock_reports import LockReports
from cratepy.execution.promql.fragments import SeriesFragment, read_series_leaf
from cratepy.execution.scan.materialized_rows import MaterializedRows
from cratepy.execution.scan.programs import Leaf, has_series, leaves
from cratepy.execution.scan.reduction import reduce_scans
from cratepy.execution.scan.searches.top_k import TopKPlan, TopKSearch, as_top_k_plan, create_top_k_search
from cratepy.execution.scan.sources import LocalSources, Shards, local_shards, read_leaf
from cratepy.execution.short_fragments import ShortFragments
from cratepy.execution.statement_totals import NodeTotals
from cratepy.model.catalog.system_tables import TABLES_OF_LOCKS, TABLES_OF_TOTALS
from cratepy.model.plan.plans import Broadcast, Gather, HashPartition, Output, Phase, StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    ExternalScan,
    Join,
    Relation,
    Scan,
    Sort,
    SystemScan,
    output_columns,
)
from cratepy.model.plan.walk import has_subquery_or_recursion, operators
from cratepy.resources import bulk
from cratepy.resources.scheduler import CURRENT_USER
from cratepy.runtime.clock import Clock, SystemClock
from cratepy.shards.lifecycle.workers import IS_BACKGROUND, Workers
from cratepy.support.records import dataclass
from cratepy.types.memory_checks import nested_too_deeply

if TYPE_CHECKING:
    from cratepy.execution.system.tables import SystemTables

logger = logging.getLogger(__name__)

#: Bytes that an exchange input keeps in memory before it spills to a file.
EXCHANGE_MEMORY_BYTES_MAX: Final = 64 * limits.MIB
#: A phase that only filters, counts or computes up to this many values runs on the event loop. That is faster than
#: handing it to a thread, and a node with no other work never has to load the engine.
PHASE_VALUES_HERE_MAX: Final = 32
#: Receives a batch of the last phase. Returns False if the client wants no more rows.
Deliver = Callable[[pa.RecordBatch], Awaitable[bool]]
#: Ends the key of a stream that carries keys between phases, and not rows.
_SIDE_STREAM: Final = "/keys"
#: The id of a sending phase, with None for its rows, or with the id of a column for its keys.
_InputName = tuple[int, int | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeServices:
    """The node's services and limits that phases use."""

    node_id: str
    engine: Engine
    streams: Streams
    workers: Workers
    jobs: JobRegistry
    system_tables: SystemTables
    view: Callable[[], LocalView]
    spill_path: Path
    name_of: Callable[[str], str]
    external: ExternalData
    short_fragments: ShortFragments
    is_on_this_machine: Callable[[str], bool] = lambda _: False
    cluster_totals: ClusterTotals | None = None
    lock_reports: LockReports | None = None
    placed_writes: PlacedWrites | None = None
    profiles: Profiles = field(default_factory=Profiles)
    clock: Clock = field(default_factory=SystemClock)
    exchange_memory_bytes: int = field(default_factory=lambda: min(EXCHANGE_MEMORY_BYTES_MAX, bulk.run_bytes()))
    phase_inline_values_max: int = PHASE_VALUES_HERE_MAX

    def list_sources(self, shards: Shards, materialized: Mapping[int, MaterializedRows]) -> LocalSources:
        """Return the local data sources that a phase can read."""
        return LocalSources(
            node_id=self.node_id,
            shards=shards,
            engine=self.engine,
            system_tables=self.system_tables,
            view=self.view,
            materialized=materialized,
        )


def read_local_inputs(
    phase: Phase, found: Sequence[Leaf], context: StatementContext, sources: LocalSources, *, has_series: bool
) -> list[FragmentInput]:
    """Read the inputs of those of a phase's leaves that scan local shards or system tables. This may take long."""
    read = read_series_leaf if has_series else read_leaf
    return [read(leaf, phase, context, sources) for leaf in found if not isinstance(leaf, ExchangeInput | ExternalScan)]


async def run_phases(query: QueryContext, services: NodeServices, deliver: Deliver | None) -> None:
    """Run this node's phases of the query. Call this inside ``query.scope``. A failure is kept in ``query.error``, not
    raised.

    ``deliver`` is given only on the handler node. ``query.is_drained`` is set if the last phase read all its inputs to
    the end.
    """
    mine = [phase for phase in query.plan.phases if services.node_id in phase.nodes]
    async with trio.open_nursery() as nursery:

        async def guarded(phase: Phase) -> None:
            IS_BACKGROUND.set(query.plan.context.is_background)
            try:
                with open_phase(phase, query, services) as opened:
                    is_drained = await opened.stream(deliver)
            except* Exception as raised:  # The tasks of a phase can end with an error and a cancellation together.
                query.fail(to_client_error(raised, job_id=query.job_id, name_of=services.name_of))
            else:
                if phase.output is None:
                    query.is_drained = is_drained
                    query.mark_complete()
                    nursery.cancel_scope.cancel()  # The result is complete; stop the other phases.

        for phase in mine:
            nursery.start_soon(guarded, phase)


def to_client_error(raised: Exception, *, job_id: str, name_of: Callable[[str], str]) -> CrateError:
    """Convert an exception from a phase or statement into the error for the client. Log it if it is a bug."""
    cause = first_cause(raised)
    match cause:
        case CrateError():
            return cause
        case PeerUnavailable():
            return node_lost_error(name_of(cause.node_id))
        case StaleRouting():
            return unroutable_error(cause)
        case RecursionError():
            return nested_too_deeply("the statement")
        case _:
            logger.error("job %s failed with an internal error", job_id, exc_info=raised)
            return InternalError(f"internal error, see the log of the node for job {job_id}")


@contextlib.contextmanager
def open_phase(phase: Phase, query: QueryContext, services: NodeServices) -> Iterator[PhaseExecution]:
    """List a phase in sys.operations for the ``with`` block, and close its streams and buffers afterwards."""
    context, name = query.plan.context, _operation_name(phase.relation)
    CURRENT_USER.set(context.user)
    with (
        services.jobs.operation(context, name, stopped_by=lambda: query.error) as operation,
        contextlib.ExitStack() as stack,
    ):
        if context.is_profiled:
            node_name = services.name_of(services.node_id)
            stack.enter_context(services.profiles.measure(phase.id, node_name, operation, services.clock))
        yield PhaseExecution(phase, query, services, operation, stack)


class PhaseExecution:
    """Reads the inputs of one phase on this node and runs its operators, in one call or as a stream."""

    def __init__(
        self,
        phase: Phase,
        query: QueryContext,
        services: NodeServices,
        operation: Operation,
        stack: contextlib.ExitStack,
    ) -> None:
        self._phase, self._query, self._services, self._operation, self._stack = (
            phase,
            query,
            services,
            operation,
            stack,
        )
        self._context, self._leaves = query.plan.context, leaves(phase.relation)
        self._has_series = has_series(phase.relation)
        self._totals: Sequence[NodeTotals] = ()
        self._lock_reports: Sequence[LockReport] = ()

    async def run_short(self, received: Sequence[FragmentInput] = ()) -> OperatorResult:
        """Return the phase's complete result, or only its inputs if they are too large for one call.

        The phase reads either local tables or the ``received`` rows. A short one is read and computed in one go.
        """
        relation, workers = self._phase.relation, self._services.workers
        best = as_top_k_plan(relation) if self._phase.output is None else None
        if received and (plan := as_pass_through(relation)) is not None:
            result = await self._pass_received(plan, *received)
        elif best is not None and (search := await workers.compute(self._start_search, best)) is not None:
            result = OperatorResult(rows=await search.finish(workers) if search.unread_shards else search.merge_rows())
            self._context.tally.add_rows(result.count_rows() or 0)
        else:
            result = await self._read_and_compute(received)
        self._operation.record_result(result.count_rows())
        if self._context.is_profiled and self._query.handler_id != self._services.node_id:
            self._operation.bytes_sent = sum(map(batch_bytes, result.as_batches(output_columns(relation)) or ()))
        return result

    async def _pass_received(self, plan: PassThrough, received: FragmentInput) -> OperatorResult:
        """Forward the rows in their order. The sender may have sorted them, and the engine's threads would mix them."""
        batches: list[pa.RecordBatch] = []

        async def keep(batch: pa.RecordBatch) -> bool:
            batches.append(batch)
            return True

        self._count_rows_read([received])
        passer = PassThroughRunner(plan, self._context, keep)
        for batch in itertools.chain.from_iterable(received.partitions):
            await passer.forward(batch)
        return OperatorResult(batches=batches)

    async def _read_and_compute(self, received: Sequence[FragmentInput]) -> OperatorResult:
        relation, context, services = self._phase.relation, self._context, self._services
        if not (self._leaves or self._has_series):
            return await run_operators(relation, (), context, engine=services.engine, workers=services.workers)
        self._count_rows_read(received)
        await self._fetch_reports()
        read = (lambda: received) if received else self._read_local
        return await services.short_fragments.run(relation, read, context)

    async def stream(self, deliver: Deliver | None) -> bool:
        """Run the phase, and send its rows on or, for the last phase, pass them to ``deliver``.

        Return True if it read its exchange inputs to the end.
        """
        phase, query, operation = self._phase, self._query, self._operation
        receivers = self._accept_inputs()
        if phase.output is not None:
            await self._compute_and_send(phase.output, receivers)
            return True

        def count_and_deliver(batch: pa.RecordBatch) -> Awaitable[bool]:
            assert deliver is not None, "the last phase runs on the handler"
            operation.rows_given += batch.num_rows
            return deliver(batch)

        if (plan := as_pass_through(phase.relation)) is not None:
            return await self._pass_through(plan, receivers[_name_input(plan.input)], count_and_deliver)
        inputs = await self._collect_inputs(receivers)
        query.is_drained = True
        await self._compute(inputs, None, lambda _, batch: count_and_deliver(batch))
        return True

    async def _compute_and_send(self, output: Output, receivers: dict[_InputName, list[Receiver]]) -> None:
        """Run a phase other than the last one, and send its rows and then its keys."""
        phase, query, services = self._phase, self._query, self._services
        targets, hashing, own_partition = query.phase(output.phase).nodes, None, 0
        if isinstance(output, HashPartition) and output.is_in_place and output.summary is None:
            own_partition = targets.index(services.node_id)
        elif isinstance(output, HashPartition) and len(targets) > 1:
            hashing = HashSender(phase, query, services.workers, self._open_side_streams, node_id=services.node_id)
        inputs = await self._collect_inputs(receivers)
        # What every node receives of all senders has to fit in its memory, so each sender gets a share.
        held_bytes = min(services.exchange_memory_bytes, services.engine.held_bytes_max(self._context))
        senders, columns = len(phase.nodes), {column.id: column for column in output_columns(phase.relation)}
        collectors = {
            wanted.column: KeyCollector(
                columns[wanted.column],
                rows_max=limits.EXCHANGE_FILTER_KEYS_MAX // senders,
                bytes_max=held_bytes // senders,
            )
            for wanted in phase.key_outputs
        }
        guard = None
        if isinstance(output, Broadcast) and output.rows_max is not None:
            guard = BroadcastGuard(rows_max=output.rows_max // senders, bytes_max=held_bytes // senders)
        async with self._open_outbox(output, targets) as box, contextlib.AsyncExitStack() as stack:
            further_boxes = [
                await stack.enter_async_context(
                    self._open_outbox(Broadcast(reader), [services.node_id], f"/to/{reader}")
                )
                for reader in phase.further_readers
            ]

            async def send(partition: int, batch: pa.RecordBatch) -> bool:
                if isinstance(output, Gather):
                    query.report_paths()  # With a LIMIT, these rows may end the job.
                if guard is not None:
                    guard.count(batch)
                for collector in collectors.values():
                    collector.add(batch)
                for outbox in (box, *further_boxes):
                    await outbox.send(partition, batch)
                self._operation.rows_given += batch.num_rows
                return True

            if query.plan.write is not None and query.plan.write.phase == phase.id:
                assert services.placed_writes is not None
                written = await services.placed_writes.run_phase(query, partial(self._compute, inputs, None), send)
                self._operation.rows_given += written
            elif hashing is None:
                await self._compute(inputs, None, lambda _, batch: send(own_partition, batch))
            else:
                await hashing.send_rows(partial(self._compute, inputs), send, self._create_buffer)
            await self._send_keys(collectors)
            if services.node_id not in targets:  # Otherwise the receiving phase reports the notes of both.
                query.report_paths()  # The notes must arrive before the end of the stream, which may end the job.

    async def _send_keys(self, collectors: Mapping[int, KeyCollector]) -> None:
        """Send the collected keys, by their column, to the phases whose rows they filter."""
        keys = {
            column: await self._services.workers.compute(collector.list_keys)
            for column, collector in collectors.items()
        }
        for wanted in self._phase.key_outputs:
            nodes = self._query.phase(wanted.phase).nodes
            async with self._open_outbox(Broadcast(wanted.phase), nodes, name_key_stream(wanted)) as box:
                await box.send(0, keys[wanted.column])

    # --- reading ---

    def _list_sources(self) -> LocalSources:
        """Return the local data sources that the phase can read."""
        sources = self._services.list_sources(self._query.shards, self._query.materialized)
        if not self._totals and not self._lock_reports:
            return sources
        return dataclasses.replace(
            sources,
            view=lambda: dataclasses.replace(
                sources.view(), statement_totals=self._totals, lock_reports=self._lock_reports
            ),
        )

    async def _fetch_reports(self) -> None:
        """Ask the other nodes for the totals and locks that the phase scans, so that no worker thread waits."""
        if not (tables := {leaf.table for leaf in self._leaves if type(leaf) is SystemScan}):
            return
        if tables.intersection(TABLES_OF_LOCKS) and self._services.lock_reports is not None:
            self._lock_reports = await self._services.lock_reports.collect(self._context)
        if tables.intersection(TABLES_OF_TOTALS) and self._services.cluster_totals is not None:
            self._totals = await self._services.cluster_totals.collect(self._context)

    def _read_local(self) -> list[FragmentInput]:
        """Read the inputs of the leaves that scan local shards or system tables. This may take long."""
        sources = self._list_sources()
        inputs = read_local_inputs(self._phase, self._leaves, self._context, sources, has_series=self._has_series)
        self._count_rows_read(inputs)
        return inputs

    def _start_search(self, best: TopKPlan) -> TopKSearch | None:
        """Read the first shards of a top-k search, if it can do without the engine. Call this on a worker thread."""
        shards = local_shards(best.scan, self._phase, self._list_sources())
        search = create_top_k_search(best, shards, self._context, self._services.clock)
        if search is not None:
            search.read_sequentially()
        return search

    def _count_rows_read(self, inputs: Sequence[FragmentInput]) -> None:
        self._operation.rows_read = sum(given.row_count for given in inputs if not isinstance(given.files, FileChunks))

    async def _collect_inputs(self, receivers: dict[_InputName, list[Receiver]]) -> list[FragmentInput]:
        """Return the inputs of the phase's fragment in the engine's order, receiving all exchanged rows first.

        External files are read into a buffer too, unless the engine can read them itself. If the query holds inputs
        that were already read, those are returned.
        """
        if self._query.ready_inputs is not None:
            return self._query.ready_inputs
        peer_steps = self._open_peer_steps()
        await self._fetch_reports()
        has_local = not all(isinstance(leaf, ExchangeInput | ExternalScan) for leaf in self._leaves)
        local = iter(await self._services.workers.compute(self._read_local) if has_local else ())
        buffers = {source: self._create_buffer() for source in receivers}
        await collect_all([(receiver, buffers[i]) for i, of_phase in receivers.items() for receiver in of_phase])
        inputs = []
        for index, leaf in enumerate(self._leaves):
            if isinstance(leaf, ExternalScan):
                inputs.append(await self._find_files_for_engine(leaf) or await self._read_external(leaf))
            elif isinstance(leaf, ExchangeInput) and index in peer_steps:
                inputs.append(await peer_steps[index].run(leaf, buffers[_name_input(leaf)]))
            elif isinstance(leaf, ExchangeInput):
                inputs.append(await buffers[_name_input(leaf)].as_input(leaf.columns))
            else:
                inputs.append(next(local))
        return inputs

    def _open_peer_steps(self) -> dict[int, PeerStepRunner]:
        """Accept the streams of the leaves that have a peer step, and return their runners by the leaf's index."""
        phase, services = self._phase, self._services
        return {
            index: PeerStepRunner(
                context=self._context,
                engine=services.engine,
                workers=services.workers,
                new_buffer=self._create_buffer,
                streams=self._open_side_streams(phase, phase, f"/peers/{index}"),
                node_count=len(phase.nodes),
                node_index=phase.nodes.index(services.node_id),
            )
            for index, leaf in enumerate(self._leaves)
            if isinstance(leaf, ExchangeInput) and leaf.peer_step is not None
        }

    async def _find_files_for_engine(self, leaf: ExternalScan) -> FragmentInput | None:
        """Return an input whose files the engine reads on its own threads, or None if they have to be read first."""
        relation = self._phase.relation
        # Users expect rows that are neither aggregated nor sorted in file order, which parallel reading would lose.
        if not any(isinstance(step, Aggregation | Sort) for step in operators(relation)):
            return None
        is_alone = len(self._leaves) == 1 and not has_subquery_or_recursion(relation)
        files = await self._services.external.files_for_engine(leaf, self._context, is_scanned_once=is_alone)
        return None if files is None else FragmentInput(output_columns(leaf), [], files=files)

    async def _read_external(self, leaf: ExternalScan) -> FragmentInput:
        """Read the rows of a file or foreign table scan into a buffer, and return them as a fragment input."""
        buffer = self._create_buffer()
        await self._services.external.read(leaf, self._context, buffer.add)
        return await buffer.as_input(output_columns(leaf))

    def _create_buffer(self, memory_bytes: int | None = None) -> BatchBuffer:
        """Create a buffer for batches that spills to disk, and is closed with the phase."""
        buffer = BatchBuffer(
            workers=self._services.workers,
            spill_path=self._services.spill_path,
            memory_bytes_max=self._services.exchange_memory_bytes if memory_bytes is None else memory_bytes,
            on_growth=self._operation.record_memory_use,
            on_spill=self._operation.record_spill,
        )
        return self._stack.enter_context(contextlib.closing(buffer))

    # --- running ---

    async def _pass_through(self, plan: PassThrough, senders: Sequence[Receiver], deliver: Deliver) -> bool:
        """Deliver the rows of the senders as they arrive. Return True if they were read to the end."""
        passer = PassThroughRunner(plan, self._context, deliver)
        if not passer.wants_rows:
            return False
        if not any(isinstance(leaf, SystemScan) for leaf in leaves(self._query.phase(plan.input.phase).relation)):
            return await forward_batches(senders, passer.forward)
        # System tables are small and come from nodes that may leave at any time. Buffer them: until a row has been
        # delivered, the query can be retried without a lost node.
        buffer = self._create_buffer()
        await collect_all([(sender, buffer) for sender in senders])
        self._query.is_drained = True
        for batch in await buffer.batches():
            if not await passer.forward(batch):
                break
        return True

    async def _compute(self, inputs: list[FragmentInput], split: Partitioning | None, consume: ConsumeBatch) -> None:
        """Run the fragment. If the engine cannot decode its files, read them ourselves and run it again."""
        try:
            await self._run_fragment(inputs, split, consume)
        except FilesNotDecoded:
            if self._operation.rows_given:
                raise
            for index, leaf in enumerate(self._leaves):
                if isinstance(leaf, ExternalScan) and inputs[index].files:
                    inputs[index] = await self._read_external(leaf)
            await self._run_fragment(inputs, split, consume)

    async def _run_fragment(
        self, inputs: Sequence[FragmentInput], split: Partitioning | None, consume: ConsumeBatch
    ) -> None:
        """Run the phase's fragment and pass its batches to ``consume``, until that returns False.

        ``consume`` also gets the number of each batch's output partition. An aggregation whose groups do not fit in
        memory is redone partition by partition through spill files, where that is possible.
        """
        phase, context, engine, workers = self._phase, self._context, self._services.engine, self._services.workers
        peers = None
        if exchanges_top_k_keys(phase, self._query.plan):
            peers = RemoteTopKPeers(phase.nodes.index(self._services.node_id), self._open_side_streams(phase, phase))
        relation = with_remaining_scans(phase.relation, inputs)
        if any(isinstance(leaf, ExchangeInput) and leaf.is_keys for leaf in self._leaves):
            relation, inputs = drop_open_filters(relation, inputs)
        if self._has_series:
            series = SeriesFragment(context, engine=engine, workers=workers)
            relation, inputs = await series.replace_evaluations(relation, inputs)
        relation, inputs = await reduce_scans(relation, inputs, context, engine=engine, workers=workers, peers=peers)
        if peers is not None:
            await peers.streams.skip_exchange()
        self._count_rows_read(inputs)
        if split is None or not split.by_engine:
            values_max = self._services.phase_inline_values_max
            result = await run_operators(
                relation, inputs, context, engine=engine, workers=workers, inline_values_max=values_max
            )
            columns = output_columns(phase.relation)
            if (batches := result.as_batches(columns)) is not None:
                batches = [batch for batch in batches if batch.num_rows]
                parts = [(0, batch) for batch in batches]
                if split is not None and batches:
                    parts = await workers.compute(join_and_split, batches, split.splitter([c.id for c in columns]))
                for partition, batch in parts:
                    if batch.num_rows > 0 and not await consume(partition, batch):
                        break
                return
        while True:
            grouping = find_spillable_aggregation(relation)
            try:
                async with engine.open(
                    relation,
                    inputs,
                    context,
                    partitioning=split,
                    raise_on_group_overflow=grouping is not None,
                    is_result=split is None,
                ) as fragment:
                    while (item := await fragment.receive()) is not None:
                        partition, batch = item
                        if batch.num_rows > 0 and not await consume(partition, batch):
                            break
                    return
            except GroupsExhausted:
                assert grouping is not None
            spilled = SpilledGroups(context, engine=engine, workers=workers, new_buffer=self._create_buffer)
            relation, inputs = await spilled.replace_aggregation(grouping, relation, inputs)

    # --- streams ---

    def _accept_inputs(self) -> dict[_InputName, list[Receiver]]:
        """Accept all streams of rows and of keys that other phases send to this one."""
        receivers: dict[_InputName, list[Receiver]] = {}
        for sender in self._query.plan.phases:
            if sender.output is not None and sender.output.phase == self._phase.id:
                receivers[sender.id, None] = self._accept_streams(sender.id, sender.nodes)
            elif self._phase.id in sender.further_readers:
                assert sender.nodes == self._phase.nodes, "shared rows stay on their nodes"
                this_node = [self._services.node_id]
                receivers[sender.id, None] = self._accept_streams(sender.id, this_node, f"/to/{self._phase.id}")
            for keys in sender.key_outputs:
                if keys.phase == self._phase.id:
                    receivers[sender.id, keys.column] = self._accept_streams(
                        sender.id, sender.nodes, name_key_stream(keys)
                    )
        return receivers

    def _accept_streams(self, source: int, senders: Sequence[str], suffix: str = "") -> list[Receiver]:
        """Accept the streams that the ``senders`` of the phase ``source`` open. They are closed with this phase."""
        keys = (stream_key(self._query.id, phase=source, sender=sender) + suffix for sender in senders)
        streams = self._services.streams
        return [self._stack.enter_context(contextlib.closing(streams.accept_stream(key))) for key in keys]

    def _open_outbox(
        self, output: Output, receivers: Sequence[str], suffix: str = ""
    ) -> contextlib.AbstractAsyncContextManager[Outbox]:
        """Open the phase's outgoing streams, counting the bytes sent in the node operation."""

        def on_sent(size: int) -> None:
            self._operation.bytes_sent += size

        return open_outbox(
            self._services.streams,
            output,
            self._services.workers,
            node_id=self._services.node_id,
            receivers=receivers,
            key=stream_key(self._query.id, phase=self._phase.id, sender=self._services.node_id) + suffix,
            error_of=lambda raised: error_to_wire(self._fail_query(raised)),
            on_sent=on_sent,
            # Copying bytes between the processes of one machine is cheaper than compressing them.
            compresses=not all(map(self._services.is_on_this_machine, receivers)),
        )

    def _open_side_streams(self, target: Phase | None, source: Phase | None, suffix: str = _SIDE_STREAM) -> SideStreams:
        """Set up streams from this phase to the nodes of ``target``, and from the nodes of ``source`` to this phase.

        If those are the phase itself, this node is left out.
        """

        def list_nodes(other: Phase) -> list[str]:
            return [node for node in other.nodes if other is not self._phase or node != self._services.node_id]

        receivers = [] if source is None else self._accept_streams(source.id, list_nodes(source), suffix)
        if target is None:
            return SideStreams(None, receivers)
        return SideStreams(partial(self._open_outbox, Broadcast(target.id), list_nodes(target), suffix), receivers)

    def _fail_query(self, raised: BaseException) -> CrateError:
        """Fail the query if necessary, and return its first error, to be sent to the receivers of a stream.

        The error on the stream may arrive before the failure notification to the handler node, so the two must be the
        same. The client then sees the cause, not a cancellation that followed from it.
        """
        query, services = self._query, self._services
        if isinstance(raised, Exception):
            query.fail(to_client_error(raised, job_id=query.job_id, name_of=services.name_of))
        elif not query.is_stopped and query.handler_id != services.node_id:
            query.fail(node_stopping_error(services.name_of(services.node_id)))  # the node is stopping
        return query.error or JobKilled("Job killed.")


def _name_input(leaf: ExchangeInput) -> _InputName:
    return leaf.phase, leaf.columns[0].id if leaf.is_keys else None


def _operation_name(relation: Relation) -> str:
    """Return the phase's name in sys.operations: collect, join, merge or values, following CrateDB's terms."""
    steps = list(operators(relation))
    if any(isinstance(step, Scan | SystemScan) for step in steps):
        return "collect"
    if any(isinstance(step, Join) for step in steps):
        return "join"
    return "merge" if any(isinstance(step, ExchangeInput) for step in steps) else "values"
