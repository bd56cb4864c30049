"""Runs a query over few rows in its statement's task, without streams.

The query has either one phase, or one that scans and one that merges the gathered rows. Each other node then gets one
request, and replies with its rows. Whenever a node finds its part too large, or cannot be asked, the attempt is dropped
and the query runs with streams. The attempt only reads, and no row has reached the client by then.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import PeerUnavailable, RequestTimeout, StaleRouting
from cratepy.execution.batches import batch_bytes, compact
from cratepy.execution.distributed import messages
from cratepy.execution.distributed.messages import CancelRun, Collected, StartRun
from cratepy.execution.distributed.phases import NodeServices, open_phase
from cratepy.execution.distributed.query_context import QueryContext, QueryRegistry
from cratepy.execution.distributed.remote_nodes import build_start_request
from cratepy.execution.distributed.top_k_peers import exchanges_top_k_keys
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.jobs import Job
from cratepy.execution.local_operators import TOO_MANY_ROWS, OperatorResult
from cratepy.execution.scan.programs import leaves
from cratepy.execution.scan.sources import resolve_shards
from cratepy.future import Future
from cratepy.model.plan.plans import Gather, Phase
from cratepy.model.plan.relations import ExternalScan, Scan, output_columns
from cratepy.model.settings.access_paths import AccessPath, Declined, add_notes, run_path_async
from cratepy.shards.lifecycle.searchable_copies import SearchableCopies

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

_NO_REPLY: Final = Declined("a node has too many rows, or cannot be asked")


class ShortQueries:
    """Runs this node's short queries, and its part of those that other nodes handle."""

    def __init__(
        self, *, cluster: ClusterService, copies: SearchableCopies, services: NodeServices, runs: QueryRegistry
    ) -> None:
        self._cluster, self._copies, self._services, self._runs = cluster, copies, services, runs

    def register(self) -> None:
        self._cluster.transport.register(messages.COLLECT, StartRun, self._on_collect)

    async def try_run(self, job: Job, run: QueryContext, state_version: int) -> OperatorResult | None:
        """Return the complete result of a query, or None if it must run with streams.

        The inputs that a single phase has already read are then kept in ``run``.
        """
        context = run.plan.context
        return await run_path_async(AccessPath.SHORT_FRAGMENTS, context, self._attempt, job, run, state_version)

    async def _attempt(self, job: Job, run: QueryContext, state_version: int) -> OperatorResult | Declined:
        match run.plan.phases:
            case (only,):
                if any(isinstance(leaf, ExternalScan) for leaf in leaves(only.relation)):
                    return Declined("the query reads files or a foreign table")
            case (Phase(output=Gather(is_small=True)) as first, last) if self._may_gather(first, last, run):
                # The other nodes remember that a run has ended, so the streams would need another id.
                run = replace(run, id=job.next_run_id(), scope=trio.CancelScope())
            case _:
                return Declined("the nodes may have many rows to exchange")
        self._runs.add(run)
        try:
            received = await self._gather(run, state_version) if len(run.plan.phases) > 1 else []
            if received is None:
                return _NO_REPLY
            with open_phase(run.plan.phases[-1], run, self._services) as last_phase:
                result = await last_phase.run_short(received)
        finally:
            self._runs.end(run)
        if result.is_complete:
            return result
        run.ready_inputs = list(result.inputs)
        return TOO_MANY_ROWS

    @staticmethod
    def _may_gather(first: Phase, last: Phase, run: QueryContext) -> bool:
        """Return True if the first phase only scans tables, and its nodes can send their rows in a reply."""
        return (
            run.plan.has_small_queries
            and all(isinstance(leaf, Scan) for leaf in leaves(first.relation))
            and len(leaves(last.relation)) == 1
            and not exchanges_top_k_keys(first, run.plan)
        )

    async def _gather(self, run: QueryContext, state_version: int) -> list[FragmentInput] | None:
        """Return the first phase's rows from all nodes as the last one's input, or None if some are missing."""
        (first, last), own_id, transport = run.plan.phases, self._services.node_id, self._cluster.transport
        request = build_start_request(run, state_version)
        replies: dict[str, Future[Any]] = {}
        try:
            for node_id in first.nodes:
                if node_id != own_id:
                    reply = transport.request_nowait(node_id, messages.COLLECT, request, reply_type=Collected)
                    if reply is None:
                        return None
                    replies[node_id] = reply
            batches = await self._collect(run) if own_id in first.nodes else []
            if batches is None:
                return None
            for reply in replies.values():
                collected = await reply.wait()
                if (rows := collected.rows) is None:
                    return None
                add_notes(run.plan.context.path_notes, collected.path_notes)
                batches += pa.ipc.open_stream(rows) if rows else ()
            return [FragmentInput(output_columns(leaf), [batches]) for leaf in leaves(last.relation)]
        except (PeerUnavailable, RequestTimeout, StaleRouting):
            return None
        finally:
            for node_id, reply in replies.items():
                if not reply.is_complete:
                    transport.notify(node_id, messages.CANCEL, CancelRun(run.id))

    async def _on_collect(self, source: str, request: StartRun) -> Collected:
        """Run the first phase of another node's short query, and reply with its rows."""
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
        with open_phase(run.plan.phases[0], run, self._services) as first:
            return (await first.run_short()).as_batches(output_columns(run.plan.phases[0].relation))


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
