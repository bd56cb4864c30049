"""Runs a short phase of a query directly on the event loop, without a task, a thread or a job.

A dashboard sends ``SELECT max(usage) FROM cpu WHERE host = $1 AND ts > $2`` again and again. Its first execution runs
on a thread, which notes in the phase's program that the work was short (``Pace.SHORT``). Starting a task would take
about as long as that work, so the later executions run here, in the read callback of the client's socket.

A callback cannot wait. If anything is out of the ordinary, including every error, these methods return None. The caller
then starts a task, in which ``PhaseExecution.run_short`` repeats the phase. That is safe because a phase only reads.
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
        self._cluster = cluster
        self._copies = copies
        self._services = services

    def is_short(self, plan: QueryPlan) -> bool:
        """Return True if a query has one phase, whose latest execution was short."""
        if len(plan.phases) > 1 or plan.subplans or plan.rollups or plan.snapshots or plan.tables_to_refresh:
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

        ``rows_max`` is the number of rows that the caller can encode at once. A larger result needs a task too.
        """
        if self.is_busy:
            return None
        try:
            phases = prune_phases(plan.phases, self._cluster.state, context)
            rounds = plan_rounds(phases, self._cluster.state, context)
        except CrateError:
            return None
        if rounds is not None:
            # `ORDER BY ts DESC LIMIT 10` reads the newest partition first. Only that round is tried here.
            phases = next(iter(rounds), phases)

        shards, missing_shards = resolve_shards(self._copies, phases, self._services.node_id, plan.snapshots)
        if missing_shards:
            return None
        result = self.run_phase(phases[0], shards, context, rows_max=rows_max)
        if result is None:
            return None
        if rounds is not None and result.count_rows() != rounds.count:
            return None  # The newest partition has fewer than the ten rows, so older ones have to be read.
        return result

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

        The phase either scans the local ``shards``, or merges the rows that it has ``received`` from other phases.
        """
        program = _find_short_program(phase)
        if program is None or _needs_task(context):
            return None
        if program.reply_rows > rows_max:
            return None  # The latest result was too large, so this one would probably be computed in vain.
        if _must_wait_for_shards(phase, program, shards):
            return None

        started_ms = self._services.clock.wall_ms()
        result = self._try_program(phase, program, shards, received, context)
        if result is None:
            return None
        row_count = result.count_rows()
        if row_count is None:
            return None  # The inputs were read, but an operator needs the engine.
        if rows_max < math.inf and count_reply_rows(result, context) > rows_max:
            return None

        note_path(AccessPath.SHORT_FRAGMENTS, context)
        operation = "merge" if received else "collect"
        self._services.jobs.log_operation(context, operation, started_ms=started_ms, rows=row_count)
        return result

    def _try_program(
        self,
        phase: Phase,
        program: FragmentProgram,
        shards: Shards,
        received: Sequence[FragmentInput],
        context: StatementContext,
    ) -> OperatorResult | None:
        """Read the inputs and run the operators. Return None if that fails, or exceeds the event loop's work budget."""

        def read_inputs() -> Sequence[FragmentInput]:
            if received:
                return received
            sources = self._services.list_sources(shards, {})
            return read_local_inputs(phase, program.leaves, context, sources, has_series=program.has_series)

        try:
            outcome = self._services.short_fragments.try_inline(program, read_inputs, context)
        except (CrateError, StaleRouting):
            # The task will report the error or retry. It should not begin with another attempt on the event loop.
            program.pace = Pace.LONG
            return None
        if outcome is None:
            return None
        _, result = outcome
        return result


def _find_short_program(phase: Phase) -> FragmentProgram | None:
    """Return the program of a phase that has run on this node before, if its latest execution was short."""
    program = find_program(phase.relation)
    if program is None or program.pace is not Pace.SHORT:
        return None
    return program


def _needs_task(context: StatementContext) -> bool:
    """Return True for EXPLAIN ANALYZE, for background work, and if the session forces the paths of large inputs."""
    return context.is_profiled or context.is_background or is_forced(context)


def _must_wait_for_shards(phase: Phase, program: FragmentProgram, shards: Shards) -> bool:
    """Return True if a shard may show rows that are not replicated yet, or if PromQL needs it refreshed first."""
    if not all(map(is_replicated, shards.values())):
        return True
    return program.has_series and bool(list_stale_shards(phase.relation, shards.values()))
