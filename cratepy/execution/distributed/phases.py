"""Runs one node's phases of a query: collects each phase's inputs, runs the engine, and sends the output.

Rows go to the streams of the next phase or, for the last phase on the handler node, to ``deliver``. Each phase is a
task. The first one that fails fails the query, which cancels the others.

A phase starts the engine only when its exchange inputs are complete. The engine can deadlock if its threads wait for
inputs that another fragment in the same engine has yet to produce.

This module is the error boundary for jobs: an exception from a phase becomes a CrateError here, and a bug is logged
with its traceback.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.clock import Clock, SystemClock
from cratepy.errors import (
    CrateError,
    InternalError,
    JobKilled,
    PeerUnavailable,
    StaleRouting,
    error_to_wire,
    first_cause,
)
from cratepy.execution.distributed.exchange import (
    Outbox,
    Receiver,
    Streams,
    collect_all,
    forward_batches,
    open_outbox,
    stream_key,
)
from cratepy.execution.distributed.hash_sender import ConsumeBatch, HashSender
from cratepy.execution.distributed.pass_through import PassThroughRunner, as_pass_through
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
from cratepy.execution.engine.partitioning import Partitioning
from cratepy.execution.external.service import ExternalData
from cratepy.execution.jobs import JobRegistry, Operation
from cratepy.execution.local_operators import run_operators as run_operators
from cratepy.execution.local_view import LocalView
from cratepy.execution.scan.reduction import reduce_scans
from cratepy.execution.scan.sources import Leaf, LocalSources, leaves, read_leaf
from cratepy.model.plan.plans import Broadcast, HashPartition, Output, Phase
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    ExternalScan,
    Join,
    Relation,
    Scan,
    Sort,
    SystemScan,
    children,
    output_columns,
)
from cratepy.model.plan.walk import has_subquery_or_recursion
from cratepy.records import dataclass
from cratepy.shards.lifecycle.workers import IS_BACKGROUND, Workers
from cratepy.types.memory_checks import nested_too_deeply

if TYPE_CHECKING:
    from cratepy.execution.system.tables import SystemTables

logger = logging.getLogger(__name__)

#: Receives a batch of the last phase. Returns False if the client wants no more rows.
Deliver = Callable[[pa.RecordBatch], Awaitable[bool]]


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
    profiles: Profiles = field(default_factory=Profiles)
    clock: Clock = field(default_factory=SystemClock)
    exchange_memory_bytes: int = limits.EXCHANGE_MEMORY_BYTES_MAX
    phase_inline_values_max: int = limits.PHASE_VALUES_HERE_MAX

    def sources(self, run: QueryContext) -> LocalSources:
        """Return the local data sources that the query's fragments can read."""
        return LocalSources(
            node_id=self.node_id,
            shards=run.shards,
            engine=self.engine,
            system_tables=self.system_tables,
            view=self.view,
            materialized=run.materialized,
        )

    def measure(self, run: QueryContext, phase: Phase, operation: Operation) -> contextlib.AbstractContextManager[None]:
        """Return a context manager that measures a phase if its query runs for EXPLAIN ANALYZE."""
        if not run.plan.context.is_profiled:
            return contextlib.nullcontext()
        return self.profiles.measure(f"{phase.id} on {self.name_of(self.node_id)}", operation, self.clock)


async def run_phases(run: QueryContext, services: NodeServices, deliver: Deliver | None) -> None:
    """Run this node's phases of the query. Call this inside ``run.scope``; a failure is recorded in ``run.error``, not
    raised.

    ``deliver`` is given only on the handler node. ``run.is_drained`` is set if the last phase read all its inputs to
    the end.
    """
    mine = [phase for phase in run.plan.phases if services.node_id in phase.nodes]
    async with trio.open_nursery() as nursery:

        async def guarded(phase: Phase) -> None:
            IS_BACKGROUND.set(run.plan.context.is_background)
            try:
                is_drained = await _run_phase(phase, run, services, deliver)
            except Exception as raised:
                run.fail(to_client_error(raised, job_id=run.job_id, name_of=services.name_of))
            else:
                if phase.output is None:
                    run.is_drained = is_drained
                    run.mark_complete()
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


def _stream_error(raised: BaseException, run: QueryContext, services: NodeServices) -> CrateError:
    """Fail the query if necessary, and return its first error, to be sent to the receivers of a phase's stream.

    The error on the stream may arrive before the failure notification to the handler node, so the two must be the same.
    The client then sees the cause, not a cancellation that followed from it.
    """
    if isinstance(raised, Exception):
        run.fail(to_client_error(raised, job_id=run.job_id, name_of=services.name_of))
    elif not run.is_stopped and run.handler_id != services.node_id:
        run.fail(node_stopping_error(services.name_of(services.node_id)))  # the node is stopping
    return run.error or JobKilled("Job killed.")


async def _run_phase(phase: Phase, run: QueryContext, services: NodeServices, deliver: Deliver | None) -> bool:
    """Run one phase on this node, and send its rows on or, for the last phase, pass them to ``deliver``.

    Return True if it read its exchange inputs to the end.
    """
    with contextlib.ExitStack() as stack:
        operation = stack.enter_context(
            services.jobs.operation(
                run.job_id, operation_name(phase.relation), context=run.plan.context, stopped_by=lambda: run.error
            )
        )
        stack.enter_context(services.measure(run, phase, operation))
        receivers = _accept_streams(phase, run, services, stack)

        async def compute(inputs: list[FragmentInput], split: Partitioning | None, consume: ConsumeBatch) -> None:
            try:
                await _run_fragment(phase, run, services, inputs, operation, stack, split, consume)
            except FilesNotDecoded:
                if operation.rows_given:
                    raise
                for index, leaf in enumerate(leaves(phase.relation)):
                    if isinstance(leaf, ExternalScan) and inputs[index].files:
                        inputs[index] = await _read_external(leaf, run, services, operation, stack)
                await _run_fragment(phase, run, services, inputs, operation, stack, split, consume)

        if phase.output is None:
            assert deliver is not None, "the last phase runs on the handler"
            deliver = _count_delivered_rows(deliver, operation)
            plan = as_pass_through(phase.relation)
            if plan is not None:
                passer = PassThroughRunner(plan, run.plan.context, deliver)
                if not passer.wants_rows:
                    return False
                senders = receivers[plan.input.phase]
                if not _reads_system_tables(run.phase(plan.input.phase).relation):
                    return await forward_batches(senders, passer.forward)
                # System tables are small and come from nodes that may leave at any time. Buffer them: until a row has
                # been delivered, the query can be retried without a lost node.
                buffer = _create_buffer(services, operation, stack)
                await collect_all([(sender, buffer) for sender in senders])
                run.is_drained = True
                for batch in await buffer.batches():
                    if not await passer.forward(batch):
                        break
                return True
            inputs = await _collect_inputs(phase, run, services, receivers, operation, stack)
            run.is_drained = True
            await compute(inputs, None, lambda _, batch: deliver(batch))
            return True
        targets, hashing = run.phase(phase.output.phase).nodes, None
        if isinstance(phase.output, HashPartition) and len(targets) > 1:
            open_streams = partial(_open_side_streams, phase, run, services, operation, stack)
            hashing = HashSender(phase, run, services.workers, open_streams)
        inputs = await _collect_inputs(phase, run, services, receivers, operation, stack)
        key = stream_key(run.id, phase=phase.id, sender=services.node_id)
        async with _open_outbox(phase.output, targets, key, run, services, operation) as box:

            async def send(partition: int, batch: pa.RecordBatch) -> bool:
                await box.send(partition, batch)
                operation.rows_given += batch.num_rows
                return True

            if hashing is None:
                await compute(inputs, None, send)
            else:
                new_buffer = partial(_create_buffer, services, operation, stack)
                await hashing.send_rows(partial(compute, inputs), send, new_buffer)
            run.report_paths()  # The notes must arrive before the end of the stream, which may end the job.
        return True


def _open_outbox(
    output: Output, receivers: Sequence[str], key: str, run: QueryContext, services: NodeServices, operation: Operation
) -> contextlib.AbstractAsyncContextManager[Outbox]:
    """Open a phase's outgoing streams, counting the bytes sent in the node operation."""

    def on_sent(size: int) -> None:
        operation.bytes_sent += size

    return open_outbox(
        services.streams,
        output,
        services.workers,
        node_id=services.node_id,
        receivers=receivers,
        key=key,
        error_of=lambda raised: error_to_wire(_stream_error(raised, run, services)),
        on_sent=on_sent,
    )


def _open_side_streams(
    phase: Phase,
    run: QueryContext,
    services: NodeServices,
    operation: Operation,
    stack: contextlib.ExitStack,
    target: Phase | None,
    source: Phase | None,
) -> SideStreams:
    """Set up streams from this phase to the nodes of ``target``, and from the nodes of ``source`` to this phase.

    If those are the phase itself, this node is left out.
    """

    def list_nodes(other: Phase) -> list[str]:
        return [node for node in other.nodes if other is not phase or node != services.node_id]

    def key_of(sender: Phase, node: str) -> str:
        return f"{stream_key(run.id, phase=sender.id, sender=node)}/keys"

    keys = [] if source is None else [key_of(source, node) for node in list_nodes(source)]
    receivers = [stack.enter_context(contextlib.closing(services.streams.accept_stream(key))) for key in keys]
    if target is None:
        return SideStreams(None, receivers)
    own = key_of(phase, services.node_id)
    opened = partial(_open_outbox, Broadcast(target.id), list_nodes(target), own, run, services, operation)
    return SideStreams(opened, receivers)


def _count_delivered_rows(deliver: Deliver, operation: Operation) -> Deliver:
    """Wrap ``deliver`` so that it counts the delivered rows in the node operation."""

    def counted(batch: pa.RecordBatch) -> Awaitable[bool]:
        operation.rows_given += batch.num_rows
        return deliver(batch)

    return counted


def _accept_streams(
    phase: Phase, run: QueryContext, services: NodeServices, stack: contextlib.ExitStack
) -> dict[int, list[Receiver]]:
    """Accept the streams that this phase reads, grouped by sending phase. ``stack`` closes them."""
    receivers: dict[int, list[Receiver]] = {}
    for leaf in leaves(phase.relation):
        if isinstance(leaf, ExchangeInput) and leaf.phase not in receivers:
            receivers[leaf.phase] = []
            for sender in run.phase(leaf.phase).nodes:
                receiver = services.streams.accept_stream(stream_key(run.id, phase=leaf.phase, sender=sender))
                stack.callback(receiver.close)
                receivers[leaf.phase].append(receiver)
    return receivers


async def _collect_inputs(
    phase: Phase,
    run: QueryContext,
    services: NodeServices,
    receivers: dict[int, list[Receiver]],
    operation: Operation,
    stack: contextlib.ExitStack,
) -> list[FragmentInput]:
    """Return the inputs of the phase's fragment in the engine's order, receiving all exchanged rows first.

    External files are read into a buffer too, unless the engine can read them itself. If ``run`` holds inputs that were
    already read, those are returned.
    """
    if run.ready_inputs is not None:
        return run.ready_inputs
    wanted = leaves(phase.relation)
    local = await read_local(wanted, phase, run, services)
    buffers: dict[int, BatchBuffer] = {}
    for phase_id in receivers:
        buffers[phase_id] = _create_buffer(services, operation, stack)
    await collect_all([(receiver, buffers[i]) for i, of_phase in receivers.items() for receiver in of_phase])
    remaining = iter(local)
    inputs = []
    for leaf in wanted:
        if isinstance(leaf, ExternalScan):
            # Users expect rows that are neither aggregated nor sorted in file order, which parallel reading would lose.
            is_alone = len(wanted) == 1 and not has_subquery_or_recursion(phase.relation)
            files = None
            if _aggregates_or_sorts(phase.relation):
                files = await services.external.files_for_engine(leaf, run.plan.context, is_scanned_once=is_alone)
            given = FragmentInput(output_columns(leaf), [], files=files)
            inputs.append(given if files else await _read_external(leaf, run, services, operation, stack))
        elif isinstance(leaf, ExchangeInput):
            inputs.append(await buffers[leaf.phase].as_input(leaf.columns))
        else:
            inputs.append(next(remaining))
    return inputs


async def _read_external(
    leaf: ExternalScan, run: QueryContext, services: NodeServices, operation: Operation, stack: contextlib.ExitStack
) -> FragmentInput:
    """Read the rows of a file or foreign table scan into a buffer, and return them as a fragment input."""
    buffer = _create_buffer(services, operation, stack)
    await services.external.read(leaf, run.plan.context, buffer.add)
    return await buffer.as_input(output_columns(leaf))


def _create_buffer(
    services: NodeServices, operation: Operation, stack: contextlib.ExitStack, memory_bytes: int | None = None
) -> BatchBuffer:
    """Create a buffer for batches that spills to disk. ``stack`` closes it."""
    buffer = BatchBuffer(
        workers=services.workers,
        spill_path=services.spill_path,
        memory_bytes_max=services.exchange_memory_bytes if memory_bytes is None else memory_bytes,
        on_growth=operation.record_memory_use,
        on_spill=operation.record_spill,
    )
    stack.callback(buffer.close)
    return buffer


def _aggregates_or_sorts(relation: Relation) -> bool:
    """Return True if the relation contains an aggregation or a sort."""
    return isinstance(relation, Aggregation | Sort) or any(map(_aggregates_or_sorts, children(relation)))


def _reads_system_tables(relation: Relation) -> bool:
    return any(isinstance(leaf, SystemScan) for leaf in leaves(relation))


async def read_local(
    wanted: Sequence[Leaf], phase: Phase, run: QueryContext, services: NodeServices
) -> list[FragmentInput]:
    """Read the inputs of the leaves that scan local shards or system tables, all on one worker thread."""
    local = [leaf for leaf in wanted if not isinstance(leaf, ExchangeInput | ExternalScan)]
    if not local:
        return []
    sources = services.sources(run)
    context = run.plan.context

    def read() -> list[FragmentInput]:
        return [read_leaf(leaf, phase, context, sources) for leaf in local]

    return await services.workers.compute(read)


async def _run_fragment(
    phase: Phase,
    run: QueryContext,
    services: NodeServices,
    inputs: Sequence[FragmentInput],
    operation: Operation,
    stack: contextlib.ExitStack,
    partitioning: Partitioning | None,
    consume: ConsumeBatch,
) -> None:
    """Run the phase's fragment and pass its batches to ``consume``, until that returns False.

    ``consume`` also gets the number of each batch's output partition. An aggregation whose groups do not fit in memory
    is redone partition by partition through spill files, where that is possible.
    """
    context = run.plan.context
    peers = None
    if exchanges_top_k_keys(phase, run.plan):
        streams = _open_side_streams(phase, run, services, operation, stack, phase, phase)
        peers = RemoteTopKPeers(phase.nodes.index(services.node_id), streams)
    relation = with_remaining_scans(phase.relation, inputs)
    relation, inputs = await reduce_scans(
        relation, inputs, context, engine=services.engine, workers=services.workers, peers=peers
    )
    if peers is not None:
        await peers.streams.skip_exchange()
    operation.rows_read = sum(given.row_count for given in inputs if not isinstance(given.files, FileChunks))
    if partitioning is None:
        result = await run_operators(
            relation,
            inputs,
            context,
            engine=services.engine,
            workers=services.workers,
            inline_values_max=services.phase_inline_values_max,
        )
        if (batches := result.as_batches(output_columns(phase.relation))) is not None:
            for batch in batches:
                if batch.num_rows > 0 and not await consume(0, batch):
                    return
            return
    while True:
        grouping = find_spillable_aggregation(relation)
        try:
            async with services.engine.open(
                relation,
                inputs,
                context,
                partitioning=partitioning,
                raise_on_group_overflow=grouping is not None,
            ) as fragment:
                while (item := await fragment.receive()) is not None:
                    partition, batch = item
                    if batch.num_rows > 0 and not await consume(partition, batch):
                        break
                return
        except GroupsExhausted:
            assert grouping is not None
        new_buffer = partial(_create_buffer, services, operation, stack)
        spilled = SpilledGroups(context, engine=services.engine, workers=services.workers, new_buffer=new_buffer)
        relation, inputs = await spilled.replace_aggregation(grouping, relation, inputs)


def operation_name(relation: Relation) -> str:
    """Return the phase's name in sys.operations: collect, join, merge or values, following CrateDB's terms."""
    operators = [relation]
    for operator in operators:
        operators.extend(children(operator))
    if any(isinstance(operator, Scan | SystemScan) for operator in operators):
        return "collect"
    if any(isinstance(operator, Join) for operator in operators):
        return "join"
    return "merge" if any(isinstance(operator, ExchangeInput) for operator in operators) else "values"
