"""Runs a short phase of a query directly on the event loop, without a task, a thread or a job.

A dashboard sends ``SELECT max(usage) FROM cpu WHERE host = $1 AND ts > $2`` again and again. Its first execution runs
on a thread, which notes in the phase's program that the work was short (``Pace.SHORT``). Starting a task would take
about as long as that work, so the later executions run here, in the read callback of the client's socket.

A callback cannot wait. If anything is out of the ordinary, including every error, these methods return None. The caller
then starts a task, in which ``PhaseExecution.run_short`` repeats the phase. That is safe because a phase only reads.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from cratepy.errors import CrateError, StaleRouting
from cratepy.execution.distributed.key_inputs import KeyInputs
from cratepy.execution.distributed.partition_rounds import plan_rounds
from cratepy.execution.distributed.phases import NodeServices, read_local_inputs
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.local_operators import OperatorResult
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.scan.materialized_rows import MaterializedRows
from cratepy.execution.scan.programs import FragmentProgram, Pace, find_program
from cratepy.execution.scan.sources import Shards, resolve_shards
from cratepy.execution.short_fragments import count_reply_rows
from cratepy.model.plan.derived import derive
from cratepy.model.plan.plans import Phase, QueryPlan, StatementContext, key_read
from cratepy.model.settings.access_paths import AccessPath, is_closed, is_forced, note_path
from cratepy.plan_analysis.shard_pruning import prune_phases
from cratepy.shards.reading.searchable_copies import SearchableCopies
from cratepy.support.backoff import Backoff

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


class InlinePhases:
    """Answers the queries, and the phases of other nodes' queries, that need neither the engine nor any waiting."""

    def __init__(
        self, *, cluster: ClusterService, copies: SearchableCopies, services: NodeServices, key_reads: KeyReads
    ) -> None:
        self._key_reads = key_reads
        self._cluster = cluster
        self._copies = copies
        self._services = services

    def is_short(self, plan: QueryPlan) -> bool:
        """Return True if a query and each of its inputs has one phase, whose latest execution was short."""
        phases = derive(plan, _list_single_phases)
        return phases is not None and all(map(_find_short_program, phases))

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
        rows_read = context.tally.rows_read
        if plan.by_key is None and plan.lookups is None:
            result = self._run_single_phase(plan, context, {}, rows_max)
        else:
            result = self._try_steps(plan, context, rows_max)
        if result is None:
            context.tally.rewind(rows_read)
        return result

    def _try_steps(self, plan: QueryPlan, context: StatementContext, rows_max: float) -> OperatorResult | None:
        """Run a query of several steps within one budget, unless that has failed recently."""
        backoff = derive(plan, Backoff)
        if (
            _needs_task(context)
            or context.transaction_id
            or is_closed(AccessPath.EVENT_LOOP, context)
            or self._cluster.is_cut_off
            or backoff.should_skip()
        ):
            return None
        try:
            result = self._services.short_fragments.run_in_one_turn(
                partial(self._run_steps, plan, context, {}, rows_max)
            )
        except CrateError, StaleRouting:
            result = None
        if result is None:
            backoff.record_failure()
        else:
            backoff.record_success()
        return result

    def _run_steps(
        self, plan: QueryPlan, context: StatementContext, materialized: dict[int, MaterializedRows], rows_max: float
    ) -> OperatorResult | None:
        """Run the inputs that a query reads by key or by lookups, and then its rest."""
        if (form := plan.by_key or plan.lookups) is None:
            return self._run_single_phase(plan, context, materialized, rows_max)
        inputs = KeyInputs(form, context, materialized)
        for part in inputs:
            if (leaf := key_read(part.plan)) is None:
                result = self._run_steps(part.plan, inputs.context, materialized, math.inf)
            else:
                result = OperatorResult(
                    rows=self._key_reads.read_few_nowait(part.plan, inputs.context, inputs.list_key_values(leaf))
                )
            if result is not None and result.rows is not None:
                materialized[part.slot] = MaterializedRows.from_rows(part.plan.columns, result.rows)
            elif result is not None and result.batches is not None:
                materialized[part.slot] = MaterializedRows(
                    FragmentInput(part.plan.columns, [result.batches]), is_by_position=True
                )
            else:
                return None
        if not inputs.is_complete:
            return None
        note_path(AccessPath.KEY_READS if form is plan.by_key else AccessPath.LOOKUP_JOINS, context)
        return self._run_steps(form.rest, inputs.context, materialized, rows_max)

    def _run_single_phase(
        self, plan: QueryPlan, context: StatementContext, materialized: Mapping[int, MaterializedRows], rows_max: float
    ) -> OperatorResult | None:
        try:
            phases = prune_phases(plan.phases, self._cluster.state, context)
            rounds = plan_rounds(phases, self._cluster.state, context)
        except CrateError:
            return None
        if rounds is not None:
            # `ORDER BY ts DESC LIMIT 10` reads the newest partition first. Only that round is tried here.
            phases = next(iter(rounds), phases)

        shards, missing_shards = resolve_shards(self._copies, phases, self._services.node_id, plan.snapshots, context)
        if missing_shards or not self._copies.prepare_nowait(shards.values()):
            return None
        result = self.run_phase(phases[0], shards, context, materialized=materialized, rows_max=rows_max)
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
        materialized: Mapping[int, MaterializedRows] = {},
        rows_max: float = math.inf,
    ) -> OperatorResult | None:
        """Return the complete result of a phase, or None if it needs a task.

        The phase either scans the local ``shards``, which have been prepared, or merges the rows that it has
        ``received`` from other phases.
        """
        program = _find_short_program(phase)
        if program is None or _needs_task(context):
            return None
        if program.reply_rows > rows_max:
            return None  # The latest result was too large, so this one would probably be computed in vain.

        started_ms, rows_read = self._services.clock.wall_ms(), context.tally.rows_read
        result = self._try_program(phase, program, shards, materialized, received, context)
        if result is None:
            return None
        row_count = result.count_rows()
        if row_count is None:
            context.tally.rewind(rows_read)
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
        materialized: Mapping[int, MaterializedRows],
        received: Sequence[FragmentInput],
        context: StatementContext,
    ) -> OperatorResult | None:
        """Read the inputs and run the operators. Return None if that fails, or exceeds the event loop's work budget."""

        def read_inputs() -> Sequence[FragmentInput]:
            if received:
                return received
            sources = self._services.list_sources(shards, materialized)
            return read_local_inputs(phase, program.leaves, context, sources, has_series=program.has_series)

        try:
            outcome = self._services.short_fragments.try_inline(program, read_inputs, context)
        except CrateError, StaleRouting:
            # The task will report the error or retry. It should not begin with another attempt on the event loop.
            program.pace = Pace.LONG
            return None
        if outcome is None:
            return None
        _, result = outcome
        return result


def _list_single_phases(plan: QueryPlan) -> list[Phase] | None:
    """Return the phase of a query and those of its inputs, or None if one of them always needs a task."""
    if plan.subplans or plan.rollups or plan.snapshots or (plan.tables_to_refresh and plan.by_key is None):
        return None
    if (form := plan.by_key or plan.lookups) is None:
        return list(plan.phases) if len(plan.phases) == 1 else None
    phases: list[Phase] = []
    for part in (*(part.plan for part in form.inputs if key_read(part.plan) is None), form.rest):
        if (found := _list_single_phases(part)) is None:
            return None
        phases += found
    return phases


def _find_short_program(phase: Phase) -> FragmentProgram | None:
    """Return the program of a phase that has run on this node before, if its latest execution was short."""
    program = find_program(phase.relation)
    if program is None or program.pace is not Pace.SHORT:
        return None
    return program


def _needs_task(context: StatementContext) -> bool:
    """Return True for EXPLAIN ANALYZE, for background work, and if the session forces the paths of large inputs."""
    return context.is_profiled or context.is_background or is_forced(context)
