"""Answers the requests of other nodes for this node's rows of a short query.

A fragment whose program is known to be short is answered from the callback that reads the connection. Any other one
runs in a task, where it can wait, be cancelled and fail. A node that cannot answer replies without rows, and the
handler node then runs the query with streams.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import TYPE_CHECKING, Final

import pyarrow as pa
from msgspec.structs import replace

from cratepy import limits
from cratepy.execution.batches import batch_bytes, compact
from cratepy.execution.distributed import messages
from cratepy.execution.distributed.inline_phases import InlinePhases
from cratepy.execution.distributed.kept_fragments import KeptFragments
from cratepy.execution.distributed.messages import Collected, RunFragment, RunPlan, StartRun
from cratepy.execution.distributed.phases import NodeServices, open_phase
from cratepy.execution.distributed.query_context import QueryContext, QueryRegistry
from cratepy.execution.local_operators import OperatorResult
from cratepy.execution.scan.sources import Shards, resolve_shards
from cratepy.model.plan.plans import Phase
from cratepy.model.plan.relations import output_columns
from cratepy.shards.reading.searchable_copies import SearchableCopies

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

_DECLINED: Final = Collected(None)


class FragmentHost:
    """The request handlers for ``job/fragment`` and ``job/collect``."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        copies: SearchableCopies,
        services: NodeServices,
        registry: QueryRegistry,
        inline: InlinePhases,
        kept: KeptFragments,
    ) -> None:
        self._cluster, self._copies, self._services, self._registry = cluster, copies, services, registry
        self._inline, self._kept = inline, kept

    def register(self) -> None:
        self._cluster.transport.register(messages.FRAGMENT, RunFragment, self._on_fragment)
        self._cluster.transport.register(messages.COLLECT, StartRun, self._on_collect)

    def _on_fragment(self, source: str, request: RunFragment) -> Collected | Awaitable[Collected]:
        """Reply with the rows of a phase, at once if that is quick."""
        phase = replace(request.plan.phases[0], relation=self._kept.decode(request.relation))
        plan = replace(request.plan, phases=(phase,))
        if (shards := self._find_shards(plan, request.state_version)) is None:
            return _DECLINED
        is_prepared = self._copies.prepare_nowait(shards.values())
        if not is_prepared or (result := self._inline.run_phase(phase, shards, plan.context)) is None:
            return self._run_in_task(source, request.run_id, plan, request.state_version)
        return self._reply(list_batches(result, phase), plan)

    def _on_collect(self, source: str, request: StartRun) -> Awaitable[Collected]:
        return self._run_in_task(source, request.run_id, messages.decode_plan(request.plan), request.state_version)

    def _find_shards(self, plan: RunPlan, state_version: int) -> Shards | None:
        """Return the local shards of a plan, or None if this node lacks one or has an older state than the plan."""
        if self._cluster.state.version < state_version:
            return None
        shards, missing = resolve_shards(
            self._copies, plan.phases, self._services.node_id, plan.snapshots, plan.context
        )
        return None if missing else shards

    async def _run_in_task(self, source: str, execution_id: str, plan: RunPlan, state_version: int) -> Collected:
        """Run the first phase of a plan as an execution that can be cancelled, and reply with its rows."""
        # The shards are looked up here, because a copy can be closed before the task starts.
        if self._registry.has_ended(execution_id) or (shards := self._find_shards(plan, state_version)) is None:
            return _DECLINED
        await self._copies.prepare(shards.values())
        query = QueryContext(id=execution_id, handler_id=source, plan=plan, shards=shards)
        self._registry.add(query)
        try:
            with query.scope:
                with open_phase(plan.phases[0], query, self._services) as first:
                    batches = list_batches(await first.run_short(), plan.phases[0])
                reply = self._reply(batches, plan)
                return reply if isinstance(reply, Collected) else await reply
        finally:
            self._registry.end(query)
        return _DECLINED

    def _reply(self, batches: list[pa.RecordBatch] | None, plan: RunPlan) -> Collected | Awaitable[Collected]:
        """Return the reply with these rows, unless there are too many. Large ones are serialized on a thread."""
        if batches is None:
            return _DECLINED
        if sum([batch.get_total_buffer_size() for batch in batches]) <= limits.COMPACT_INLINE_BYTES_MAX:
            return _make_reply(batches, plan)  # Looking for unused bytes would cost more than sending them.
        size = sum(map(batch_bytes, batches))
        if size > limits.COMPRESSED_BATCH_BYTES_MAX:
            return _DECLINED
        if size <= limits.COMPACT_INLINE_BYTES_MAX:
            return _make_compact_reply(batches, plan)
        return self._services.workers.compute(_make_compact_reply, batches, plan)


def list_batches(result: OperatorResult, phase: Phase) -> list[pa.RecordBatch] | None:
    """Return the rows of a phase's result as batches, none of them empty, or None if the result is not complete."""
    batches = result.as_batches(output_columns(phase.relation)) if result.rows else result.batches
    return [batch for batch in batches or () if batch.num_rows] if result.is_complete else None


def _make_compact_reply(batches: Sequence[pa.RecordBatch], plan: RunPlan) -> Collected:
    return _make_reply(list(map(compact, batches)), plan)


def _make_reply(batches: Sequence[pa.RecordBatch], plan: RunPlan) -> Collected:
    """Return the batches as an Arrow IPC stream, or as no bytes if there are none."""
    if not batches:
        return Collected(b"", plan.context.path_notes, list(plan.context.warnings), plan.context.tally.rows_read)
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batches[0].schema) as writer:
        for batch in batches:
            writer.write_batch(batch)
    return Collected(
        sink.getvalue().to_pybytes(), plan.context.path_notes, list(plan.context.warnings), plan.context.tally.rows_read
    )
