"""Answers or starts short statements inline on the event loop, from the callback that reads the client's socket.

A statement either gets its answer immediately, or is left pending (a single-row operation that waits for a disk or
another node), or is reported as needing a task. If a pending statement later needs a task, because a node was lost or a
shard moved, this module starts one.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

import pyarrow as pa
import trio

from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, JobKilled, OutcomeUnknown, StaleRouting
from cratepy.execution.bound_statement import StatementKind, bind_statement
from cratepy.execution.commands.statements import classify_plan
from cratepy.execution.distributed.inline_phases import InlinePhases
from cratepy.execution.distributed.phases import to_client_error
from cratepy.execution.doubtful_reads import DoubtfulReads
from cratepy.execution.jobs import Job, JobRegistry
from cratepy.execution.pending_jobs import Answer, CountInlineRows, OnAnswer, PendingJob, Unanswered
from cratepy.execution.references.service import ForeignKeys
from cratepy.execution.results import Result
from cratepy.execution.rows.executor import Rows, rows_of_batch, try_run_in_python
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.scan.searches.top_k import InlineSearches
from cratepy.execution.slow_constants import has_slow_constants
from cratepy.execution.statement_views import needs_pin
from cratepy.execution.writes.admission import WriteAdmission
from cratepy.execution.writes.routing.pending import Outcome, PendingWrite, resolve_outcome
from cratepy.execution.writes.write_service import WriteService
from cratepy.model.plan.hidden_values import hide_values_of_views
from cratepy.model.plan.plans import (
    CompiledStatement,
    DeletePlan,
    InsertPlan,
    Plan,
    QueryPlan,
    StatementContext,
    UpdatePlan,
)
from cratepy.model.settings.access_paths import AccessPath, Declined, run_path
from cratepy.runtime.clock import Clock
from cratepy.runtime.future import Future
from cratepy.shards.transactions.service import Transactions

#: Runs a statement within its job, retrying while its routing is stale. The caller finishes the job.
RunStatement = Callable[[Job, CompiledStatement, StatementContext], Awaitable[Result]]

_NOT_READY: Final = Declined("the node has no lease, or too many jobs")
_NOT_ADMITTED: Final = Declined("the write has to wait, or its plan is outdated")
_STALE: Final = Declined("the table or its routing is changing")


class FastPath:
    """Executes short reads and single-row writes on the event loop, without a task."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        jobs: JobRegistry,
        clock: Clock,
        key_reads: KeyReads,
        searches: InlineSearches,
        doubts: DoubtfulReads,
        phases: InlinePhases,
        writes: WriteService,
        admission: WriteAdmission,
        transactions: Transactions,
        foreign_keys: ForeignKeys,
        run: RunStatement,
        name_of: Callable[[str], str],
    ) -> None:
        self._cluster = cluster
        self._jobs = jobs
        self._clock = clock
        self._key_reads = key_reads
        self._searches = searches
        self._doubts = doubts
        self._phases = phases
        self._writes = writes
        self._admission = admission
        self._transactions = transactions
        self._foreign_keys = foreign_keys
        self._run = run
        self._name_of = name_of
        #: The nursery for pending statements that turn out to need a task. None while the node is not running.
        self.nursery: trio.Nursery | None = None

    def start(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        on_answer: OnAnswer,
        inline_rows: CountInlineRows,
        *,
        has_timeout: bool,
    ) -> Answer | Unanswered:
        """Answer or start a statement inline if that is quick.

        Return the answer, ``PENDING`` or ``NEEDS_TASK``. ``on_answer`` is called only in the ``PENDING`` case, possibly
        before this returns. A statement with a timeout is never left pending; it has to wait in a task. If this raises
        CrateError, the statement has ended.
        """
        plan = compiled.plan
        if type(plan) is QueryPlan:
            if self._doubts.list_warnings(plan):
                return Unanswered.NEEDS_TASK  # Only a task sends warnings.
            rows = self.answer_inline(plan, context, inline_rows)
            if rows is not None:
                return rows
            return Unanswered.NEEDS_TASK if has_timeout else self._begin_read(plan, compiled, context, on_answer)
        if has_timeout or not isinstance(plan, InsertPlan | UpdatePlan | DeletePlan):
            return Unanswered.NEEDS_TASK
        if compiled.columns is not None and type(plan) is not UpdatePlan:
            return Unanswered.NEEDS_TASK
        if not isinstance(plan, InsertPlan) and has_slow_constants(plan.find, context):
            return Unanswered.NEEDS_TASK
        return self._begin_write(plan, compiled, context, on_answer)

    def _begin_read(
        self, plan: QueryPlan, compiled: CompiledStatement, context: StatementContext, on_answer: OnAnswer
    ) -> Unanswered:
        """Start a read by key from another node, and register it as a job until the reply arrives.

        Return ``NEEDS_TASK`` if the query is not such a read or cannot start inline.
        """
        if bind_statement(plan).kind is not StatementKind.KEY_READ or has_slow_constants(plan, context):
            return Unanswered.NEEDS_TASK
        pending = run_path(AccessPath.EVENT_LOOP, context, self._send_read, plan, context)
        if pending is None:
            return Unanswered.NEEDS_TASK
        waiting = PendingJob(self._start_job(plan, context), self._jobs, on_answer=on_answer)

        def done(rows: list[tuple[Any, ...]] | None, _error: BaseException | None) -> None:
            if rows is not None:
                waiting.complete(rows)
            elif self.nursery is None:
                waiting.complete(JobKilled("Job killed. The node is shutting down"))
            else:
                self.nursery.start_soon(self._read_in_task, waiting, compiled, context)

        pending.when_complete(done)
        return Unanswered.PENDING

    def _send_read(self, plan: QueryPlan, context: StatementContext) -> Future[Rows | None] | Declined | None:
        """Send a read of one key to the node of its row. Return None for any other read."""
        if not (self._cluster.has_lease and self._jobs.has_capacity(context.user)):
            return _NOT_READY
        try:
            return self._key_reads.start_remote_read(plan, context)
        except StaleRouting:
            return _STALE

    def _start_job(self, plan: Plan, context: StatementContext) -> Job:
        """Register a job without a timeout for the plan."""
        return self._jobs.start(context, classification=classify_plan(plan), timeout_s=None)

    async def _read_in_task(self, waiting: PendingJob, compiled: CompiledStatement, context: StatementContext) -> None:
        """Retry a pending read by key in a task, after the remote node failed to answer or no longer has the shard."""
        read = partial(self._run_for_answer, waiting.job, compiled, context)
        await self._answer_in_task(waiting, read, JobKilled("Job killed."))

    async def _run_for_answer(self, job: Job, compiled: CompiledStatement, context: StatementContext) -> Answer:
        """Run a statement on the general path, and return its row count or its few rows."""
        result = await self._run(job, compiled, context)
        if result.columns is None:
            return result.rowcount
        rows: Rows = []
        while (batch := await result.receive()) is not None:
            rows += rows_of_batch(batch, result.columns)
        return rows

    async def _answer_in_task(
        self, waiting: PendingJob, answer: Callable[[], Awaitable[Answer]], if_stopped: CrateError
    ) -> None:
        """Await ``answer`` and complete the pending job with its result or error, or with ``if_stopped`` on
        cancellation.
        """
        try:
            with self._transactions.enter(waiting.job.context):
                result = await answer()
            waiting.complete(result)
        except trio.Cancelled:
            waiting.complete(if_stopped)
            raise
        except Exception as raised:  # any error becomes the statement's answer
            waiting.complete(to_client_error(raised, job_id=waiting.job.context.job_id, name_of=self._name_of))

    def _begin_write(
        self,
        plan: InsertPlan | UpdatePlan | DeletePlan,
        compiled: CompiledStatement,
        context: StatementContext,
        on_answer: OnAnswer,
    ) -> Unanswered:
        """Start a single-row INSERT, UPDATE or DELETE, and register it as a job until it is durable or has failed.

        Return ``NEEDS_TASK`` if the write cannot start inline.
        """
        state_version, started = self._cluster.state.version, self._clock.monotonic()
        try:
            pending = run_path(AccessPath.EVENT_LOOP, context, self._send_write, plan, compiled, context)
        except Exception as raised:
            raise self._log_failure(raised, context, classify_plan(plan), started) from raised
        if pending is None:
            return Unanswered.NEEDS_TASK
        waiting = PendingJob(self._start_job(plan, context), self._jobs, on_answer=on_answer)
        waiting.job.record_writes((plan.table_uuid,), state_version=state_version)

        def done(outcome: Outcome, _error: BaseException | None) -> None:
            needs_check = compiled.needs_transaction and self._foreign_keys.has_unchecked(context)
            if isinstance(outcome, CrateError) or (isinstance(outcome, int | list) and not needs_check):
                waiting.complete(outcome)
            elif self.nursery is None:
                waiting.complete(_shutdown_error())
            else:
                self.nursery.start_soon(self._finish_write, waiting, outcome, compiled, context)

        pending.when_complete(done)
        return Unanswered.PENDING

    def _send_write(
        self, plan: InsertPlan | UpdatePlan | DeletePlan, compiled: CompiledStatement, context: StatementContext
    ) -> PendingWrite | Declined | None:
        """Hand a single row to its shard. Return None if the statement is no write of a single row."""
        if not self._admission.may_start_nowait(compiled, plan.table_uuid, context.user):
            return _NOT_ADMITTED
        try:
            return self._writes.write_nowait(plan, context)
        except StaleRouting:
            return _STALE

    async def _finish_write(
        self, waiting: PendingJob, outcome: Outcome, compiled: CompiledStatement, context: StatementContext
    ) -> None:
        """Finish in a task a pending write that could not complete inline, or whose foreign keys have to be checked.

        An in-doubt write is resolved first. If nothing was written, the statement is run again on the general path.
        """
        job = waiting.job

        async def finish() -> Answer:
            with job.scope():
                answer = await resolve_outcome(outcome)
            if answer is None:
                answer = await self._run_for_answer(job, compiled, context)
            if self._foreign_keys.has_unchecked(context):
                with job.scope():
                    await self._foreign_keys.finish_statement(context)
            return answer

        await self._answer_in_task(waiting, finish, _shutdown_error())

    async def answer_in_turn(self, plan: Plan, context: StatementContext) -> Rows | pa.RecordBatch | None:
        """Do what :meth:`answer_inline` does, for a task. It can encode any result, and wait until the loop is free."""
        if self._phases.is_busy and type(plan) is QueryPlan and self._phases.is_short(plan):
            await self._phases.wait_for_turn()
        return self.answer_inline(plan, context, lambda: math.inf)

    def answer_inline(
        self, plan: Plan, context: StatementContext, inline_rows: CountInlineRows
    ) -> Rows | pa.RecordBatch | None:
        """Return the rows of a local read by key, a constant query, or a short search or scan, without waiting.

        Return None for any other statement, and for one of these that cannot be answered inline now. They take a few
        milliseconds at most and cannot be cancelled, so they are logged but not registered as jobs. Raises CrateError.
        """
        if type(plan) is not QueryPlan or (context.transaction_id and needs_pin(plan)):
            return None
        answer: Callable[[QueryPlan, StatementContext], Rows | pa.RecordBatch | None]
        kind = bind_statement(plan).kind
        if not self._cluster.may_read:
            return None  # Even a constant may come from a view that has been replaced.
        if kind is StatementKind.CONSTANT:
            answer = partial(_answer_on_event_loop, _compute_constant_row)
        elif has_slow_constants(plan, context):
            return None
        elif kind is StatementKind.KEY_READ:
            answer = partial(_answer_on_event_loop, self._key_reads.read_nowait)
        elif self._phases.is_short(plan):
            answer = partial(self._run_program, inline_rows())
        elif self._searches.is_search(plan):
            answer = partial(_answer_on_event_loop, self._searches.try_search)
        else:
            return None
        started = self._clock.monotonic()
        try:
            rows = answer(plan, context)
        except Exception as raised:
            raise self._log_failure(raised, context, "SELECT", started) from raised
        if rows is not None:
            self._jobs.log_finished(context, classification="SELECT", started=started, error=None, rowcount=len(rows))
        return rows

    def _run_program(self, rows_max: float, plan: QueryPlan, context: StatementContext) -> Rows | pa.RecordBatch | None:
        """Return the rows of a short scan, or None if it needs a task this time."""
        if (result := self._phases.run_query(plan, context, rows_max)) is None:
            return None
        if not (batches := result.batches):
            return result.rows or []
        return batches[0] if len(batches) == 1 else pa.concat_batches(batches)

    def _log_failure(
        self, raised: Exception, context: StatementContext, classification: str, started: float
    ) -> CrateError:
        """Add a statement that failed before it became a job to the jobs log, and return the error for the client."""
        error = to_client_error(raised, job_id=context.job_id, name_of=self._name_of)
        error = hide_values_of_views(error, context)
        self._jobs.log_finished(
            context, classification=classification, started=started, error=error.message, rowcount=0
        )
        return error


def _compute_constant_row(plan: QueryPlan, context: StatementContext) -> Rows | None:
    return try_run_in_python(plan.phases[0].relation, (), context)


def _answer_on_event_loop(
    answer: Callable[[QueryPlan, StatementContext], Rows | None], plan: QueryPlan, context: StatementContext
) -> Rows | None:
    return run_path(AccessPath.EVENT_LOOP, context, _try_answer, answer, plan, context)


def _try_answer(
    answer: Callable[[QueryPlan, StatementContext], Rows | None], plan: QueryPlan, context: StatementContext
) -> Rows | Declined:
    try:
        rows = answer(plan, context)
    except StaleRouting:
        return _STALE
    return Declined("the answer is not on this node, or takes too long to compute") if rows is None else rows


def _shutdown_error() -> OutcomeUnknown:
    return OutcomeUnknown("The node is shutting down; the write may or may not have been done")
