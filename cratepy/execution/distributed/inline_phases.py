"""Runs a phase whose program is known to be short on the event loop, without a task, a thread or a job.

This is only the way in for callers that cannot wait, such as the read callback of a socket. Whenever anything is out of
the ordinary, including every error, the caller goes on in a task. There ``PhaseExecution.run_short`` repeats it.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

from cratepy.errors import CrateError, StaleRouting
from cratepy.execution.distributed.partition_rounds import plan_rounds
from cratepy.execution.distributed.phases import NodeServices, read_local_inputs
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.local_operators import OperatorResult
from cratepy.execution.promql.fragments import list_stale_shards
from cratepy.execution.scan.programs import FragmentProgram, Pace, find_program
from cratepy.execution.scan.sources import Shards, resolve_shards
from cratepy.execution.short_fragments import count_reply_rows
from cratepy.model.plan.plans import Phase, QueryPlan, StatementContext
from cratepy.model.settings.access_paths import AccessPath, is_forced, note_path
from cratepy.plan_analysis.shard_pruning import prune_phases
from cratepy.shards.lifecycle.searchable_copies import SearchableCopies, is_replicated

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


class InlinePhases:
    """Answers the queries, and the phases of other nodes' queries, that need neither the engine nor any waiting."""

    def __init__(self, *, cluster: ClusterService, copies: SearchableCopies, services: NodeServices) -> None:
        self._cluster, self._copies, self._services = cluster, copies, services

    def is_short(self, plan: QueryPlan) -> bool:
        """Return True if a query has one phase, whose latest execution was short."""
        if len(plan.phases) > 1 or plan.subplans or plan.rollups or plan.snapshots:
            return False
        return _find_short_program(plan.phases[0]) is not None

    @property
    def is_busy(self) -> bool:
        """Return True if the next phase has to wait for a turn of the event loop."""
        return self._services.short_fragments.is_busy

    async def wait_for_turn(self) -> None:
        """Let the event loop serve its other tasks and sockets, if phases have held it for long enough."""
        await self._services.short_fragments.wait_for_turn()

    def run_query(self, plan: QueryPlan, context: StatementContext, rows_max: float) -> OperatorResult | None:
        """Return the complete result of a query that :meth:`is_short` accepts, or None if it needs a task.

        So does a result that is too large for a caller that can encode only ``rows_max`` rows.
        """
        if self.is_busy:
            return None
        try:
            phases = prune_phases(plan.phases, self._cluster.state, context)
            rounds = plan_rounds(phases, self._cluster.state, context)
        except CrateError:
            return None
        phases = phases if rounds is None else next(iter(rounds), phases)
        shards, missing = resolve_shards(self._copies, phases, self._services.node_id, plan.snapshots)
        result = None if missing else self.run_phase(phases[0], shards, context, rows_max=rows_max)
        # Further rounds need a task.
        return result if rounds is None or (result is not None and result.count_rows() == rounds.count) else None

    def run_phase(
        self,
        phase: Phase,
        shards: Shards,
        context: StatementContext,
        received: Sequence[FragmentInput] = (),
        *,
        rows_max: float = math.inf,
    ) -> OperatorResult | None:
        """Return the complete result of a phase, or None if it needs a task.

        The phase reads either the local ``shards`` or the ``received`` rows.
        """
        services, program = self._services, _find_short_program(phase)
        if program is None or context.is_profiled or context.is_background or is_forced(context):
            return None
        if program.reply_rows > rows_max or not all(map(is_replicated, shards.values())):
            return None
        if program.has_series and list_stale_shards(phase.relation, shards.values()):
            return None  # The task has them refreshed, and then comes back to the event loop.

        def read() -> Sequence[FragmentInput]:
            if received:
                return received
            sources = services.list_sources(shards, {})
            return read_local_inputs(phase, program.leaves, context, sources, has_series=program.has_series)

        started_ms = services.clock.wall_ms()
        try:
            done = services.short_fragments.try_inline(program, read, context)
        except (CrateError, StaleRouting):
            program.pace = Pace.LONG
            return None
        if done is None or (rows := done[1].count_rows()) is None:
            return None
        if rows_max < math.inf and count_reply_rows(done[1], context) > rows_max:
            return None
        note_path(AccessPath.SHORT_FRAGMENTS, context)
        services.jobs.log_operation(context, "merge" if received else "collect", started_ms=started_ms, rows=rows)
        return done[1]


def _find_short_program(phase: Phase) -> FragmentProgram | None:
    program = find_program(phase.relation)
    return program if program is not None and program.pace is Pace.SHORT else None
