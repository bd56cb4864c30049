"""Runs a small query over several nodes with one request and one reply for each node, without streams or tasks.

The query must have two phases: one that scans, and one that merges its gathered rows on the handler node. Whenever a
node finds its part too large, or cannot be asked, the attempt is dropped and the query runs as usual. The attempt only
reads, and no row has reached the client by then.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from cratepy import limits
from cratepy.errors import PeerUnavailable, RequestTimeout, StaleRouting
from cratepy.execution.batches import batch_bytes, compact
from cratepy.execution.distributed import messages
from cratepy.execution.distributed.messages import CancelRun, Collected, RunPlan, StartRun
from cratepy.execution.distributed.phases import NodeServices, operation_name
from cratepy.execution.distributed.query_context import QueryContext, QueryRegistry
from cratepy.execution.distributed.remote_nodes import build_start_request
from cratepy.execution.distributed.top_k_peers import exchanges_top_k_keys
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.local_operators import OperatorResult, run_operators
from cratepy.execution.scan.sources import leaves, read_leaf, resolve_shards
from cratepy.future import Future
from cratepy.model.plan.plans import Gather, Phase
from cratepy.model.plan.relations import ExchangeInput, Scan, output_columns
from cratepy.model.settings.access_paths import AccessPath, add_notes, is_open
from cratepy.shards.lifecycle.searchable_copies import SearchableCopies

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


def is_small_query(plan: RunPlan) -> bool:
    """Return True if the plan has the shape of a small query, and is expected to read few rows."""
    match plan.phases:
        case (Phase(output=Gather(is_small=True)) as first, last):
            return (
                plan.has_small_queries
                and is_open(AccessPath.SMALL_QUERIES, plan.context.settings)
                and is_open(AccessPath.SHORT_FRAGMENTS, plan.context.settings)
                and all(isinstance(leaf, Scan) for leaf in leaves(first.relation))
                and len(leaves(last.relation)) == 1
                and not exchanges_top_k_keys(first, plan)
            )
    return False


class SmallQueries:
    """Runs this node's small queries, and its part of those that other nodes handle."""

    def __init__(
        self, *, cluster: ClusterService, copies: SearchableCopies, services: NodeServices, runs: QueryRegistry
    ) -> None:
        self._cluster, self._copies, self._services, self._runs = cluster, copies, services, runs

    def register(self) -> None:
        self._cluster.transport.register(messages.COLLECT, StartRun, self._on_collect)

    async def try_run(self, run: QueryContext, state_version: int) -> OperatorResult:
        """Run a query for which :func:`is_small_query` holds.

        If the result has neither rows nor batches, the query must run as usual, with another ``run``.
        """
        (first, last), services, transport = run.plan.phases, self._services, self._cluster.transport
        request = build_start_request(run, state_version)
        replies: dict[str, Future[Any]] = {}
        self._runs.add(run)
        try:
            for node_id in first.nodes:
                if node_id != services.node_id:
                    reply = transport.request_nowait(node_id, messages.COLLECT, request, reply_type=Collected)
                    if reply is None:
                        return OperatorResult()
                    replies[node_id] = reply
            batches = await self._collect(run) if services.node_id in first.nodes else []
            if batches is None:
                return OperatorResult()
            for reply in replies.values():
                collected = await reply.wait()
                if (rows := collected.rows) is None:
                    return OperatorResult()
                add_notes(run.plan.context.path_notes, collected.path_notes)
                batches += pa.ipc.open_stream(rows) if rows else ()
            (leaf,) = leaves(last.relation)
            assert isinstance(leaf, ExchangeInput)
            with (
                services.jobs.operation(
                    run.job_id, operation_name(last.relation), context=run.plan.context
                ) as operation,
                services.measure(run, last, operation),
            ):
                operation.rows_read = sum(batch.num_rows for batch in batches)
                result = await run_operators(
                    last.relation,
                    [FragmentInput(leaf.columns, [batches])],
                    run.plan.context,
                    engine=services.engine,
                    workers=services.workers,
                )
                operation.record_result(result.count_rows())
                return result
        except (PeerUnavailable, RequestTimeout, StaleRouting):
            return OperatorResult()
        finally:
            self._runs.end(run)
            for node_id, reply in replies.items():
                if not reply.is_complete:
                    transport.notify(node_id, messages.CANCEL, CancelRun(run.id))

    async def _on_collect(self, source: str, request: StartRun) -> Collected:
        """Run the first phase of another node's small query, and reply with its rows."""
        if self._cluster.state.version < request.state_version or self._runs.has_ended(request.run_id):
            return Collected(None)
        plan = messages.decode_plan(request.plan)
        shards, missing = resolve_shards(self._copies, plan.phases, self._services.node_id, plan.snapshots)
        if missing:
            return Collected(None)
        await self._copies.wait_until_replicated(shards.values())
        run = QueryContext(id=request.run_id, handler_id=source, plan=plan, shards=shards)
        self._runs.add(run)
        try:
            with run.scope:
                batches = await self._collect(run)
                size = sum(map(batch_bytes, batches or ()))
                if batches is not None and size <= limits.COMPACT_INLINE_BYTES_MAX:
                    return Collected(_serialize(batches), plan.context.path_notes)
                if batches is not None and size <= limits.COMPRESSED_BATCH_BYTES_MAX:
                    return Collected(await self._services.workers.compute(_serialize, batches), plan.context.path_notes)
        finally:
            self._runs.end(run)
        return Collected(None)

    async def _collect(self, run: QueryContext) -> list[pa.RecordBatch] | None:
        """Return this node's rows of the first phase, or None if it has too many to compute them in one go."""
        phase, context, services = run.plan.phases[0], run.plan.context, self._services
        sources = services.sources(run)

        def read() -> list[FragmentInput]:
            scans = (leaf for leaf in leaves(phase.relation) if isinstance(leaf, Scan))
            inputs = [read_leaf(leaf, phase, context, sources) for leaf in scans]
            if context.is_profiled:
                operation.rows_read = sum(given.row_count for given in inputs)
            return inputs

        with (
            services.jobs.operation(run.job_id, "collect", context=context, stopped_by=lambda: run.error) as operation,
            services.measure(run, phase, operation),
        ):
            result = await run_operators(
                phase.relation, read, context, engine=services.engine, workers=services.workers
            )
            batches = result.as_batches(output_columns(phase.relation))
            operation.record_result(result.count_rows())
            if context.is_profiled and run.handler_id != services.node_id:
                operation.bytes_sent = sum(map(batch_bytes, batches or ()))
        return batches


def _serialize(batches: Sequence[pa.RecordBatch]) -> bytes:
    """Return the batches as an Arrow IPC stream, or no bytes if there are none."""
    if not batches:
        return b""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batches[0].schema) as writer:
        for batch in batches:
            writer.write_batch(compact(batch))
    serialized: bytes = sink.getvalue().to_pybytes()
    return serialized
