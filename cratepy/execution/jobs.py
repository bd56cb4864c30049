"""Tracks the running and finished statements and phases of this node, and cancels them.

A **job** is one statement on its handler node. An **operation** is one phase on one node. They provide the rows of
sys.jobs, sys.operations and their logs, with the semantics of CrateDB's ``JobsLogs`` and ``KILL``.

KILL, a cancel request, ``statement_timeout``, a client disconnect and an error all lead to `Job.stop`, which cancels
every scope that the job has opened. There is no other way to stop work, and the first reason wins. This module knows
nothing about plans or queries. A job or an operation stays listed while a thread or the engine still works for it.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import math
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from typing import TYPE_CHECKING, Final, Protocol

import trio

from cratepy.errors import Condition, CrateError, JobKilled, StatementTimeout, TooManyRequests, first_cause
from cratepy.execution.abandoned_work import AbandonedWork
from cratepy.execution.file_reports import FileReport
from cratepy.execution.job_metrics import CompletionEvent, DurationHistogram, PathCounts
from cratepy.execution.jobs_log import JobsLog
from cratepy.execution.local_view import JobEntry, JobLogEntry, OperationEntry, OperationLogEntry
from cratepy.execution.statement_totals import StatementTotals
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.cluster.state import ClusterState
from cratepy.model.masking import mask_error
from cratepy.model.plan.plans import CompiledStatement, QueryPlan, StatementContext
from cratepy.model.settings.access_paths import PathNotes, add_notes
from cratepy.resources.user_shares import Shares
from cratepy.runtime.abandonment import TRACK_ABANDONED
from cratepy.runtime.clock import Clock

if TYPE_CHECKING:
    from cratepy.execution.scan.materialized_rows import MaterializedRows

#: Jobs of a node, including those that wait for a lock and those of open cursors. Each user has a share of them.
JOBS_MAX: Final = 4_096
#: The finished phases that ``sys.operations_log`` keeps.
OPERATIONS_LOG_MAX: Final = 10_000

_NEVER: Final = float("inf")

#: The classification of subscribers' polling requests. They arrive many times a second, so only failures are logged.
REPLICATION: Final = "REPLICATION"
#: The classification of a statement that runs for EXPLAIN ANALYZE.
_PROFILED: Final = "MANAGEMENT"


class Cancellable(Protocol):
    """Cancellable work of a job: a trio.CancelScope, or a pending write that waits for the disk."""

    def cancel(self) -> None:
        """Ask the work to stop. This may be called more than once."""


class Job:
    """A running statement. All its work runs inside one or more `scope` blocks, so that it can be cancelled."""

    __slots__ = (
        "_abandoned",
        "_deadline",
        "_execution_count",
        "_scopes",
        "_timeout_s",
        "classification",
        "context",
        "early_results",
        "error",
        "file_report",
        "has_read",
        "is_bulk",
        "is_finished",
        "is_stopped",
        "materialized",
        "started",
        "started_ms",
        "statement",
        "statement_state",
        "subquery_values",
        "unread_queries",
        "writes_since",
        "written_tables",
    )

    def __init__(
        self,
        context: StatementContext,
        *,
        classification: str,
        timeout_s: float | None,
        started: float,
        started_ms: int,
        abandoned: AbandonedWork,
    ) -> None:
        self._abandoned = abandoned
        self.context = context
        self.classification = _PROFILED if context.is_profiled else classification
        self.started = started
        self.started_ms = started_ms
        self.error: CrateError | None = None
        self.is_stopped = False
        self.is_finished = False
        #: The plan of the current attempt, once the statement runs in a task.
        self.statement: CompiledStatement | None = None
        #: The cluster state at the start of that attempt.
        self.statement_state: ClusterState | None = None
        #: True once a query of this statement has produced rows. The statement can then no longer be retried as a
        #: whole.
        self.has_read = False
        #: True for a bulk request that resumes at an item which needs a new plan, after it may have written others.
        self.is_bulk = False
        #: The rows of WITH queries that several steps of the statement read, keyed by query number.
        self.materialized: dict[int, MaterializedRows] = {}
        #: The values of a write's uncorrelated subqueries, which stay the same when it searches again.
        self.subquery_values: dict[int, object] = {}
        #: The queries that have run before their turn, each with its rows.
        self.early_results: list[tuple[QueryPlan, MaterializedRows]] = []
        #: In a transaction, the queries that have yet to read the views from the start of the statement.
        self.unread_queries: list[QueryPlan] = []
        #: Warnings for the client about the files that the statement has read, or None if it has read none.
        self.file_report: FileReport | None = None
        #: The uuids of the tables that the statement writes, and the version of the cluster state that admitted it.
        self.written_tables: tuple[str, ...] = ()
        self.writes_since = 0
        self._timeout_s = timeout_s
        self._deadline = _NEVER if timeout_s is None else trio.current_time() + timeout_s
        self._scopes: list[Cancellable] = []
        self._execution_count = 0

    @property
    def entry(self) -> JobEntry:
        """Build the job's row for sys.jobs."""
        return _build_entry(self.context, self.started_ms, self.classification)

    def record_writes(self, table_uuids: tuple[str, ...], *, state_version: int) -> None:
        """Record that the statement begins to write to these tables, under this version of the cluster state."""
        self.written_tables, self.writes_since = table_uuids, state_version

    def list_file_warnings(self) -> tuple[str, ...]:
        return () if self.file_report is None else self.file_report.list_warnings()

    def next_execution_id(self) -> str:
        """Return a cluster-wide unique id for the next query execution of this statement."""
        number = self._execution_count
        self._execution_count = number + 1
        return f"{self.context.job_id}/{number}"

    @contextlib.contextmanager
    def scope(self) -> Iterator[trio.CancelScope]:
        """Open a cancel scope that is cancelled when the job is stopped or times out.

        The reason is then raised as an error.
        """
        with trio.CancelScope(deadline=self._deadline) as scope:
            self._scopes.append(scope)
            if self.is_stopped:
                scope.cancel()
            outer = TRACK_ABANDONED.get()
            TRACK_ABANDONED.set(self._track_abandoned)
            try:
                yield scope
            finally:
                TRACK_ABANDONED.set(outer)
                self._scopes.remove(scope)
        if scope.cancelled_caught:
            raise self.stopped_error()

    def _track_abandoned(self, is_running: Callable[[], bool]) -> None:
        self._abandoned.add(self.entry, None, is_running)

    def add(self, work: Cancellable) -> None:
        """Register work that runs outside a `scope`.

        Its ``cancel`` is called, possibly more than once, if the job is stopped.
        """
        self._scopes.append(work)

    def stop(self, error: CrateError | None) -> None:
        """Cancel all work of the job at its next await.

        ``error`` is the reason, or None if the client wants no more rows.
        """
        if not self.is_stopped:
            self.is_stopped = True
            self.error = error
        for scope in tuple(self._scopes):
            scope.cancel()

    def stopped_error(self) -> CrateError:
        """Return the error that explains why the job was stopped: the stored reason, a timeout, or JobKilled."""
        if self.error is not None:
            return self.error
        if not self.is_stopped and trio.current_time() >= self._deadline:
            assert self._timeout_s is not None
            return StatementTimeout(f"Job killed. statement_timeout ({_duration_text(self._timeout_s)})")
        return JobKilled("Job killed.")


class Operation:
    """The counters of one phase that is running on this node. ``used_bytes`` is its peak memory use."""

    def __init__(self, entry: OperationEntry) -> None:
        self.entry = entry
        self.used_bytes = 0
        self.rows_read = self.rows_given = 0
        #: Bytes sent to other nodes.
        self.bytes_sent = 0
        self.bytes_spilled = 0
        #: True if the phase was too large to finish in one go, so that it runs again as a stream.
        self.needs_stream = False

    def record_result(self, row_count: int | None) -> None:
        """Record the rows of a phase that ran in one go, or None if it needs a stream."""
        self.rows_given, self.needs_stream = row_count or 0, row_count is None

    def record_spill(self, size_bytes: int) -> None:
        """Add to the number of bytes that this operation has spilled to disk."""
        self.bytes_spilled += size_bytes

    def record_memory_use(self, used_bytes: int) -> None:
        """Record the current memory use, keeping the peak."""
        self.used_bytes = max(self.used_bytes, used_bytes)

    def snapshot(self) -> OperationEntry:
        """Return this operation's entry with its current memory use."""
        return dataclasses.replace(self.entry, used_bytes=self.used_bytes)


class JobRegistry:
    """The running and finished jobs and operations of a node.

    It is used on the event loop. Only `jobs`, `jobs_log`, `operations` and `operations_log` may be called from any
    thread.
    """

    def __init__(self, *, clock: Clock, jobs_max: int = JOBS_MAX) -> None:
        self._clock = clock
        self._jobs_max = jobs_max
        self._jobs: dict[str, Job] = {}
        self._shares = Shares(jobs_max)
        #: A counter that increases whenever this node starts or logs a statement.
        self.activity_count = 0
        #: Is called with the id of each job of a transaction when it ends.
        self.release_views: Callable[[str], None] = lambda _job_id: None
        self._operations: dict[str, Operation] = {}
        self._operation_numbers = itertools.count()
        self.log = JobsLog(clock)
        self.abandoned = AbandonedWork(clock)
        #: Duration statistics per statement classification, since the node started.
        self.durations: defaultdict[str, DurationHistogram] = defaultdict(DurationHistogram)
        self.path_counts = PathCounts()
        self.totals = StatementTotals(clock)
        #: Callbacks that are invoked on the event loop when a statement or a phase ends.
        self.on_statement: list[Callable[[CompletionEvent], None]] = []
        self.on_phase: list[Callable[[CompletionEvent], None]] = []
        self._operations_log: deque[OperationLogEntry] = deque(maxlen=OPERATIONS_LOG_MAX)

    def has_capacity(self, user: str) -> bool:
        """Return True if another job of a user can be started without exceeding their share."""
        return self._shares.has_room(user)

    def count_client_jobs(self) -> int:
        """Return the number of running jobs that are neither refreshes of views nor the requests of subscribers."""
        return sum(not job.context.is_background and job.classification != REPLICATION for job in self._jobs.values())

    def start(self, context: StatementContext, *, classification: str, timeout_s: float | None) -> Job:
        """Register a statement as a running job. Raises TooManyRequests if the user's share is used up.

        The user's ceiling on the time of a statement applies even if ``timeout_s`` is None.
        """
        assert context.job_id not in self._jobs, f"job {context.job_id} is already running"
        if not self._shares.has_room(context.user):
            raise TooManyRequests(
                f"too many statements are running on this node (limit {self._jobs_max}, including open cursors): "
                f'user "{context.user}" has used up their share'
            )
        if context.duration_ms_max is not None:
            timeout_s = min(timeout_s or math.inf, context.duration_ms_max / 1000)
        clock = self._clock
        job = Job(
            context,
            classification=classification,
            timeout_s=timeout_s,
            started=clock.monotonic(),
            started_ms=clock.wall_ms(),
            abandoned=self.abandoned,
        )
        self._jobs[context.job_id] = job
        self._shares.add(context.user, 1)
        self.activity_count += 1
        return job

    def finish(self, job: Job, *, error: str | None, rowcount: int) -> None:
        """Move a job from sys.jobs to the jobs log. Calls after the first are ignored.

        A replication job that succeeded is removed without being logged.
        """
        if job.is_finished:
            return
        self.discard(job)
        if job.context.transaction_id:
            self.release_views(job.context.job_id)
        if error is None and job.classification == REPLICATION:
            return
        self.log_finished(
            job.context, classification=job.classification, started=job.started, error=error, rowcount=rowcount
        )

    def discard(self, job: Job) -> None:
        """Remove the job from sys.jobs without an entry in the log, unless it has finished already."""
        if not job.is_finished:
            job.is_finished = True
            del self._jobs[job.context.job_id]
            self._shares.add(job.context.user, -1)

    def log_finished(
        self, context: StatementContext, *, classification: str, started: float, error: str | None, rowcount: int
    ) -> None:
        """Record a finished statement in the jobs log and the statistics, and notify the listeners.

        This is also called for statements that never waited and so were never registered as jobs.
        """
        self.activity_count += 1
        clock, text = self._clock, context.text
        if context.is_profiled:
            classification = _PROFILED
        if error is not None:
            error = mask_error(error, context.secrets)
        took_s, ended_ms = clock.monotonic() - started, clock.wall_ms()
        self.durations[classification].add(took_s, error is not None, rowcount)
        if error is None and self.log.policy.counts_shapes:
            self.totals.add(context, took_s, rowcount)
        for listener in self.on_statement:
            listener(CompletionEvent(context, classification, ended_ms, took_s, error is not None, rowcount, error))
        job_id, user, user_id, session_id = context.job_id, context.user, context.user_id, context.session_id
        paths = self.path_counts.add(context.path_notes)
        self.log.add(
            (job_id, user, text, session_id, classification, ended_ms, error, took_s, rowcount, paths, user_id)
        )

    def list_written(self, before_version: int) -> set[str]:
        """Return the uuids of the tables that running jobs began to write before this version of the cluster state."""
        return {uuid for job in self._jobs.values() if job.writes_since < before_version for uuid in job.written_tables}

    def job(self, job_id: str) -> Job | None:
        """Return the running job with this id, or None if there is none."""
        return self._jobs.get(job_id)

    def add_path_notes(
        self, job_id: str, notes: PathNotes, warnings: tuple[str, ...] = (), *, rows_read: int = 0
    ) -> None:
        """Add another node's notes of access paths, warnings and rows read to a job, unless it has finished."""
        if (job := self._jobs.get(job_id)) is not None:
            add_notes(job.context.path_notes, notes)
            job.context.tally.add_rows(rows_read)
            job.context.warnings.update(dict.fromkeys(warnings))

    def cancel(self, job_id: str, reason: CrateError | None) -> bool:
        """Stop the job with this id. Return False if no such job is running.

        The job fails with ``reason``, or with JobKilled if that is None.
        """
        job = self._jobs.get(job_id)
        if job is None:
            return False
        job.stop(
            reason if reason is not None else JobKilled(f"Job killed. Cancellation requested by: {job.context.user}")
        )
        return True

    def cancel_for_user(self, user: str, reason: CrateError, *, spared: Collection[str]) -> None:
        """Stop all jobs of a user on this node, except those with the ids in ``spared``."""
        for job in list(self._jobs.values()):
            if job.context.user == user and job.context.job_id not in spared:
                job.stop(reason)

    def kill(self, job_id: str | None, *, user: str, except_job_id: str) -> int:
        """Stop one job on this node, or all if ``job_id`` is None, and return the number stopped.

        Users other than the superuser can stop only their own jobs. The job ``except_job_id`` and those already stopped
        are skipped.
        """
        killed = 0
        for job in list(self._jobs.values()):
            own_id = job.context.job_id
            wanted = job_id is None or own_id == job_id
            allowed = user in (SUPERUSER, job.context.user)
            if wanted and allowed and own_id != except_job_id and not job.is_stopped:
                words = "KILL ALL" if job_id is None else "KILL"
                job.stop(JobKilled(f"Job killed. {words} invoked by user: {user}"))
                killed += 1
        return killed

    @contextlib.contextmanager
    def operation(
        self, context: StatementContext, name: str, *, stopped_by: Callable[[], CrateError | None] = lambda: None
    ) -> Iterator[Operation]:
        """Register a phase in sys.operations for the duration of the block, and log it afterwards.

        If the phase is cancelled, ``stopped_by`` supplies the error that caused it, if any.
        """
        entry = OperationEntry(
            id=str(next(self._operation_numbers)),
            job_id=context.job_id,
            name=name,
            started_ms=self._clock.wall_ms(),
            used_bytes=0,
        )
        operation = Operation(entry)
        self._operations[entry.id] = operation
        error: str | None = None

        def track_abandoned(is_running: Callable[[], bool]) -> None:
            job = self._jobs.get(context.job_id)
            shown = _build_entry(context, entry.started_ms, "SELECT") if job is None else job.entry
            self.abandoned.add(shown, operation.snapshot(), is_running)

        outer = TRACK_ABANDONED.get()
        TRACK_ABANDONED.set(track_abandoned)
        try:
            yield operation
        except BaseException as raised:
            error = _operation_error(first_cause(raised), stopped_by)
            if error is not None:
                error = mask_error(error, context.secrets)
            raise
        finally:
            TRACK_ABANDONED.set(outer)
            del self._operations[entry.id]
            self._log_operation(context, operation.snapshot(), error=error, rows=operation.rows_given)

    def log_operation(self, context: StatementContext, name: str, *, started_ms: int, rows: int) -> None:
        """Log a phase that has succeeded without waiting, and so was never listed in sys.operations."""
        number = str(next(self._operation_numbers))
        entry = OperationEntry(id=number, job_id=context.job_id, name=name, started_ms=started_ms, used_bytes=0)
        self._log_operation(context, entry, error=None, rows=rows)

    def _log_operation(self, context: StatementContext, entry: OperationEntry, *, error: str | None, rows: int) -> None:
        ended_ms = self._clock.wall_ms()
        for listener in self.on_phase:
            took_s = (ended_ms - entry.started_ms) / 1000
            listener(CompletionEvent(context, entry.name, ended_ms, took_s, error is not None, rows))
        self._operations_log.append(OperationLogEntry(operation=entry, ended_ms=ended_ms, error=error))

    def jobs(self) -> tuple[JobEntry, ...]:
        """Return the entries of this node's running jobs, and of any node's jobs that have left work behind here."""
        running = [job.entry for job in self._jobs.copy().values()]
        return tuple({entry.id: entry for entry in (*self.abandoned.list_jobs(), *running)}.values())

    def jobs_log(self) -> tuple[JobLogEntry, ...]:
        """Return the retained entries of finished jobs."""
        return self.log.entries()

    def operations(self) -> tuple[OperationEntry, ...]:
        """Return the entries of the running node operations, with their current memory use."""
        running = [operation.snapshot() for operation in self._operations.copy().values()]
        return tuple({entry.id: entry for entry in (*self.abandoned.list_operations(), *running)}.values())

    def operations_log(self) -> tuple[OperationLogEntry, ...]:
        """Return the retained entries of finished node operations."""
        return tuple(self._operations_log.copy())


def _build_entry(context: StatementContext, started_ms: int, classification: str) -> JobEntry:
    return JobEntry(
        id=context.job_id,
        username=context.user,
        statement=context.text,
        started_ms=started_ms,
        session_id=context.session_id,
        classification=classification,
        user_id=context.user_id,
    )


def _operation_error(cause: BaseException, stopped_by: Callable[[], CrateError | None]) -> str | None:
    """Return the error text for sys.operations_log, or None if the phase was cancelled without an error."""
    match cause:
        case CrateError() | Condition():
            return str(cause)
        case Exception():
            return "internal error, see the log of the node"
        case _:  # cancelled, either because the job was stopped or because the phase's rows were no longer needed
            reason = stopped_by()
            return None if reason is None else reason.message


def _duration_text(seconds: float) -> str:
    """Format a duration in seconds if it is a positive integer, and otherwise in milliseconds."""
    if seconds >= 1 and seconds == int(seconds):
        return f"{int(seconds)}s"
    return f"{round(seconds * 1000)}ms"
