"""Runs a node's background tasks, so that an error in one of them stops neither the node nor the other tasks.

A task gives the supervisor one round of its work, and the supervisor owns the loop. After an error it logs the error,
counts it, backs off and runs the round again, so a round must be safe to repeat. Work for one table, view or policy
names that as its *subject*, and fails alone. The model is CrateDB's ``AbstractAsyncTask``.

docs/architecture/coordination.md lists the few tasks that run outside the supervisor and stop the node.
"""

from __future__ import annotations

import logging
import math
import traceback
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import field, replace
from enum import Enum
from functools import partial
from typing import Final

import trio

from cratepy import limits
from cratepy.errors import Condition, CrateError, drop_tracebacks, first_cause
from cratepy.runtime.clock import Clock
from cratepy.support.records import dataclass
from cratepy.support.stored_times import is_recent

logger = logging.getLogger(__name__)

#: The wait before a background task is tried again after an error, and how often further errors double it.
TASK_RETRY_FIRST_S: Final = 0.1
TASK_RETRY_DOUBLINGS_MAX: Final = 7
#: How long a task counts as failing after an error if it does not try the same work again.
TASK_FAILURE_SHOWN_MS: Final = 3_600_000
#: The number of failing subjects that a node remembers for each task, and of logged errors for all tasks.
TASK_FAILURES_KEPT_MAX: Final = 1_000


class Task(Enum):
    """The supervised tasks. The names appear in ``sys.background_tasks`` and ``/metrics``, and never change."""

    # The node
    CERTIFICATE_RELOAD = "Reloads the node's certificate when its files change"
    CLOCK_RECORD = "Saves the reading of the node's clock, so that a start with a wrong date is noticed"
    CLOCK_WATCH = "Looks for jumps of the node's clock, and on the master compares the clocks of all machines"
    COLUMN_EVICTION = "Evicts cached columns when the node is about to exceed its memory limit"
    DISK_PROBE = "Tests that the disk takes small durable writes"
    DISK_WATERMARKS = "Reports to the master which disk watermarks the node exceeds"
    DUMP_HOLDS = "Tells the master which dumps on the node hold back retention"
    PROMQL_PRELOAD = "Loads PromQL once the cluster has a table of series"
    ENGINE_PRELOAD = "Loads the query engine once the cluster has a table"
    EVENT_LOOP_PROBE = "Measures how late the event loop's timers fire"
    FIRST_USER = "Creates the user that the environment names"
    ISOLATION_WATCH = "Judges the node's health from its lease, its disk and the peers that it reaches"
    LOAD_HISTORY = "Takes the samples of sys.load_history"
    MEMORY_RELEASE = "Returns freed memory to the operating system"
    MEMORY_SWEEP = "Drops what is cached about dropped tables and unused plans"

    # Statements
    AUDIT_WATCH = "Sums up repeated events for the audit log, and reports the node's problems with it"
    AUDIT_WRITES = "Writes the node's entries to the audit log"
    CANCELLATION_WATCH = "Logs the statements whose work goes on after their cancellation"
    COLUMN_STATISTICS = "Renews the planner's statistics of columns on other nodes"
    JOBS_LOG = "Filters the finished statements for sys.jobs_log and the node's log"
    COMMIT_RECOVERY = "Applies on new primaries the commits that their predecessors have missed"
    COMMIT_CLEANUP = "Deletes the records of commits whose rows are durable"
    ADVISORY_LOCKS = "Renews the advisory locks of the node's sessions, and disconnects those that have lost one"
    DEADLOCK_SEARCH = "Searches for the deadlocks of the node's waiting sessions"
    LOCK_QUEUES = "Passes on the rows that a waiting writer has not used in time"
    TRANSACTION_WATCH = "Ends the transactions whose sessions or nodes are gone"
    UNDO_LOGS = "Undoes the DDL of the transactions whose sessions or nodes are gone"
    ROW_COUNTS = "Exchanges the row counts of tables with other nodes"
    TEMPORARY_TABLES = "Drops the temporary tables of sessions that have ended"
    UNVERIFIED_CONSTRAINTS = "Removes new constraints whose statement did not check all rows"

    # Shard copies
    COLUMN_INDEXES = "Builds the column indexes that queries have requested"
    FILE_RELEASE = "Frees the space of deleted files that no query reads any more"
    INDEX_BUILDS = "Builds the indexes of expressions that segments lack"
    INVALID_INDEXES = "Records the indexes that have exceeded their limits"
    SHARD_FLUSH = "Turns write buffers into segments, and flushes shard copies"
    SHARD_IDLING = "Releases the memory of idle shard copies, and wakes them"
    SHARD_LIFECYCLE = "Opens, reports and deletes shard copies as the cluster state changes"
    SHARD_MERGE = "Merges the segments of shard copies"
    SHARD_REFRESH = "Refreshes shard copies"
    SHARD_SCHEDULE = "Decides which refreshes, flushes and merges are due"
    SHARD_SCRUB = "Verifies the checksums of shard copies"
    SHARD_SUMMARIES = "Summarizes the series and the words of idle shard copies"

    # Replication and allocation
    BALANCER = "Relocates shards to balance the nodes"
    COPY_REPORTS = "Reports started and stale replicas to the master"
    DELAYED_ALLOCATION = "Reallocates the replicas whose node has not returned"
    FOUND_COPIES = "Reports local copies of shards that have lost their primary"
    REPLICA_LINKS = "Recovers replicas and sends them new operations"
    REPLICA_WATCH = "Watches for writes that wait too long for a replica"
    REPLICATION_ROLES = "Starts links to replicas, closes demoted copies and hands primaries over"
    STALE_COPIES = "Deletes shard copies that are no longer needed"

    # Resizes, rewrites and subscriptions
    MIRROR_CHECKPOINTS = "Reports the progress of resizes, rewrites and subscriptions to the master"
    MIRROR_COPY = "Copies rows into the shards of resizes, rewrites and subscriptions"
    MIRROR_SCHEDULE = "Starts and stops the copying for resizes, rewrites and subscriptions"
    RESIZES = "Advances resizes and rewrites to their next step"
    SHARD_GROWTH = "Measures the load of tables with auto_shards, and chooses their numbers of shards"
    SUBSCRIPTION_SCHEDULE = "Starts and stops the work for subscriptions"
    SUBSCRIPTION_SYNC = "Keeps the tables of subscriptions in line with their publications"

    # Backups
    POLICY_SCHEDULE = "Starts and stops the work for snapshot policies and repositories"
    POLICY_SNAPSHOTS = "Begins the snapshots of policies"
    POLICY_UPKEEP = "Verifies and drops the snapshots of policies"
    REPOSITORY_ADOPTION = "Gives the repositories of earlier versions their identities"
    REPOSITORY_CLEANUP = "Deletes the files that no snapshot uses"
    REPOSITORY_SURVEY = "Checks the records of the last good snapshots against the repositories"
    RESTORE_DOWNLOAD = "Downloads the shards of restores"
    RESTORE_WATCH = "Ends the restores that are complete or cannot succeed"
    SNAPSHOT_CREATION = "Directs the running snapshots"
    SNAPSHOT_SCHEDULE = "Starts and stops the work for running snapshots"
    SNAPSHOT_UPLOAD = "Uploads shards to repositories"

    # Cold partitions
    COLD_CACHE = "Keeps the cache on disk within its limits, and removes the partitions that are no longer cold"
    COLD_COPY_CHECK = "Checks that no copy of the cluster uses the same cold files"
    COLD_DAMAGE = "Reads the cold files again that a query has found damaged, and records the damage"
    COLD_MOVES = "Advances the moves of partitions to their next phase"
    COLD_RELEASES = "Tells repositories which cold files are no longer used"
    COLD_SCHEDULE = "Starts and stops the uploads and downloads of cold partitions"
    COLD_SCRUB = "Verifies the checksums of cold files"
    COLD_TRANSFER = "Uploads shards that become cold, and downloads those that are brought back"
    # Rules
    ALERT_DELIVERY = "Sends alerts to their receivers"
    RULE_EVALUATION = "Evaluates the node's share of the groups of rules"
    RULE_SCHEDULE = "Starts and stops the work for groups of rules"
    RULE_STATES = "Saves the state of alerts on the node's disk"
    # Retention and materialized views
    RETENTION = "Removes expired rows and partitions"
    VIEW_CLAIMS = "Cleans up after interrupted refreshes of materialized views"
    VIEW_REFRESH = "Refreshes materialized views on their schedules"
    VIEW_SCHEDULE = "Decides which materialized views are due"

    @property
    def label(self) -> str:
        """The name that users see."""
        return self.name.lower()


#: The loops of these tasks wait until their node is the master, and are interrupted when it no longer is.
MASTER_TASKS: Final = frozenset(
    {
        Task.BALANCER,
        Task.COLD_COPY_CHECK,
        Task.COLD_MOVES,
        Task.COLD_RELEASES,
        Task.POLICY_SNAPSHOTS,
        Task.POLICY_UPKEEP,
        Task.REPOSITORY_ADOPTION,
        Task.REPOSITORY_SURVEY,
        Task.RESIZES,
        Task.RESTORE_WATCH,
        Task.RETENTION,
        Task.SHARD_GROWTH,
        Task.SNAPSHOT_CREATION,
        Task.SUBSCRIPTION_SYNC,
        Task.VIEW_REFRESH,
        Task.VIEW_SCHEDULE,
    }
)


@dataclass(frozen=True, slots=True)
class Pause:
    """The wait before a task's next round. It ends after ``seconds`` or when ``until`` returns, whichever is first.

    A round that has failed and knows best when to try again returns its ``error`` here instead of raising it.
    """

    seconds: float = math.inf
    until: Callable[[], Awaitable[object]] | None = None
    error: Exception | None = None

    async def wait(self) -> None:
        if self.until is None:
            await trio.sleep(self.seconds)
        elif self.seconds == math.inf:
            await self.until()
        else:
            with trio.move_on_after(self.seconds):
                await self.until()


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """The latest error of a task's work for one subject, and the number of attempts in a row that have failed."""

    subject: str
    message: str
    #: False for a refusal or a condition that the code knows, and True for a bug or a fault of the machine.
    is_unexpected: bool
    attempts: int
    at_ms: int


@dataclass(slots=True)
class TaskStatus:
    """What a task has done on this node since its start."""

    successes: int = 0
    failures: int = 0
    last_success_ms: int | None = None
    last_failure: Failure | None = None
    #: The failures that no success has followed yet, by subject, oldest first.
    failing: dict[str, Failure] = field(default_factory=dict)


def describe_error(error: BaseException) -> str:
    """Describe a task's error for the owner of a table, view or snapshot. The details of a bug are in the log."""
    cause = first_cause(error)
    if isinstance(cause, CrateError):
        return cause.message
    if isinstance(cause, Condition | OSError):
        return str(cause) or type(cause).__name__
    return f"An internal error occurred: {type(cause).__name__}"


class TaskSupervisor:
    """Runs the background tasks of one node, and records their successes and failures.

    Only :meth:`list_statuses` may be called from other threads.
    """

    def __init__(
        self,
        clock: Clock,
        *,
        is_master: Callable[[], bool],
        wait_until: Callable[[Callable[[], bool]], Awaitable[None]],
    ) -> None:
        """``wait_until`` returns once its condition holds, and tests it whenever ``is_master`` may have changed."""
        self._clock = clock
        self._is_master = is_master
        self._wait_until = wait_until
        self._statuses = {task: TaskStatus() for task in Task}
        #: When each recent error was logged, oldest first.
        self._logged_at: dict[tuple[Task, str, str], float] = {}

    # --- running tasks ---

    async def repeat(
        self, task: Task, run_round: Callable[[], Awaitable[Pause]], *, subject: str = "", delay_s: float = 0.0
    ) -> None:
        """Run rounds of a task until cancelled. Each returns the pause before the next.

        The first round, and each that follows a raised error, waits for at least ``delay_s``.
        """

        async def run_rounds() -> None:
            while True:
                pause = await self._run_once(task, run_round)
                if pause.error is None:
                    self.record_success(task, subject)
                else:
                    self.record_failure(task, pause.error, subject)
                await pause.wait()

        if delay_s:
            await trio.sleep(delay_s)
        await self._retry(task, run_rounds, subject, delay_s)

    async def run_every(
        self, task: Task, interval_s: float, work: Callable[[], Awaitable[None] | None], *, subject: str = ""
    ) -> None:
        """Wait for ``interval_s`` and call ``work``, which may be a plain function, again and again until cancelled."""
        pause = Pause(interval_s)

        async def run_round() -> Pause:
            if (running := work()) is not None:
                await running
            return pause

        await self.repeat(task, run_round, subject=subject, delay_s=interval_s)

    async def complete(self, task: Task, work: Callable[[], Awaitable[object]], subject: str = "") -> None:
        """Call ``work`` until it returns without an error, or until cancelled."""

        async def run() -> None:
            await self._run_once(task, work)
            self.record_success(task, subject)

        await self._retry(task, run, subject)

    async def try_once(
        self, task: Task, work: Callable[[], Awaitable[object]], subject: str = ""
    ) -> BaseException | None:
        """Call ``work`` once, for a caller that has its own answer to a failure. Return the error, or None."""
        with self._catch_errors(task, subject) as caught:
            await self._run_once(task, work)
            self.record_success(task, subject)
        return caught[0] if caught else None

    async def _run_once[T](self, _task: Task, work: Callable[[], Awaitable[T]]) -> T:
        """Call the work of a task. Every round and every try passes through here, so tests inject their errors here."""
        return await work()

    async def _retry(self, task: Task, work: Callable[[], Awaitable[None]], subject: str, delay_s: float = 0.0) -> None:
        """Call ``work`` again after each error, with exponential backoff, until it returns."""
        if task in MASTER_TASKS:
            work = partial(self._run_as_master, work)
        try:
            while True:
                with self._catch_errors(task, subject):
                    return await work()
                await trio.sleep(max(delay_s, _compute_backoff_s(self._statuses[task].failing[subject].attempts)))
        finally:
            self._statuses[task].failing.pop(subject, None)

    async def _run_as_master(self, work: Callable[[], Awaitable[None]]) -> None:
        """Call ``work`` whenever this node becomes the master, until it returns.

        It is cancelled when the node is deposed, because the next master takes the same steps.
        """
        is_done = False
        while not is_done:
            await self._wait_until(self._is_master)
            is_done = await self.run_until_deposed(work)

    async def run_until_deposed(self, work: Callable[[], Awaitable[None]]) -> bool:
        """Call ``work``, and cancel it once this node is not the master. Return True if it has run to its end."""

        async def cancel_when_deposed(scope: trio.CancelScope) -> None:
            await self._wait_until(lambda: not self._is_master())
            scope.cancel()

        is_done = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_when_deposed, nursery.cancel_scope)
            await work()
            is_done = True
            nursery.cancel_scope.cancel()
        return is_done

    @contextmanager
    def _catch_errors(self, task: Task, subject: str) -> Iterator[list[BaseException]]:
        """Record an error of the block, and put it into the yielded list. Cancellation passes, even beside an error."""
        caught: list[BaseException] = []
        try:
            yield caught
        except BaseException as raised:
            group = raised if isinstance(raised, BaseExceptionGroup) else BaseExceptionGroup("", [raised])
            errors, others = group.split(_is_error)
            if errors is None:
                raise
            caught.append(first_cause(errors))
            self.record_failure(task, caught[0], subject)
            drop_tracebacks(errors)
            if others is not None:
                raise others from None

    # --- recording outcomes ---

    def record_success(self, task: Task, subject: str = "") -> None:
        """Record that a task has done its work for a subject."""
        status = self._statuses[task]
        status.successes += 1
        status.last_success_ms = self._clock.wall_ms()
        if status.failing and (failure := status.failing.pop(subject, None)) is not None and failure.attempts > 1:
            logger.info("%s works again after %d failures", _describe_work(task, subject), failure.attempts)

    def record_failure(self, task: Task, error: BaseException, subject: str = "") -> None:
        """Count an error of a task, and log it unless the same error was logged recently."""
        error = first_cause(error)
        status, is_unexpected = self._statuses[task], not isinstance(error, CrateError | Condition)
        earlier = status.failing.pop(subject, None)
        attempts = 1 if earlier is None else earlier.attempts + 1
        message = error.message if isinstance(error, CrateError) else f"{type(error).__name__}: {error}"
        status.failures += 1
        status.last_failure = status.failing[subject] = Failure(
            subject=subject,
            message=message[: limits.RECORDED_ERROR_CHARS_MAX],
            is_unexpected=is_unexpected,
            attempts=attempts,
            at_ms=self._clock.wall_ms(),
        )
        if len(status.failing) > TASK_FAILURES_KEPT_MAX:
            del status.failing[next(iter(status.failing))]
        if not self._was_logged((task, subject, _identify_error(error))):
            if is_unexpected:
                logger.error("%s failed", _describe_work(task, subject), exc_info=error)
            else:
                logger.warning("%s failed: %s", _describe_work(task, subject), message)

    def _was_logged(self, key: tuple[Task, str, str]) -> bool:
        """Return True if the error was logged recently. Otherwise, note that it is logged now."""
        now = self._clock.monotonic()
        if now - self._logged_at.get(key, -math.inf) < limits.TASK_ERROR_LOG_INTERVAL_S:
            return True
        self._logged_at.pop(key, None)
        self._logged_at[key] = now
        if len(self._logged_at) > TASK_FAILURES_KEPT_MAX:
            del self._logged_at[next(iter(self._logged_at))]
        return False

    def is_failing(self, task: Task, subject: str) -> bool:
        """Return True if the last attempt of a task's work for a subject has failed."""
        return subject in self._statuses[task].failing

    def forget_other_subjects(self, task: Task, subjects: Collection[str]) -> None:
        """Stop showing a task as failing for the subjects that it no longer works on."""
        failing = self._statuses[task].failing
        for subject in [subject for subject in failing if subject and subject not in subjects]:
            del failing[subject]

    def list_statuses(self) -> dict[Task, TaskStatus]:
        """Return a copy of each task's status. Work that has not been tried for a long time is no longer failing."""
        now_ms, statuses = self._clock.wall_ms(), {}
        for task, status in self._statuses.items():
            failing = status.failing.copy() if task not in MASTER_TASKS or self._is_master() else {}
            recent = {
                subject: failure
                for subject, failure in failing.items()
                if is_recent(failure.at_ms, now_ms, within_ms=TASK_FAILURE_SHOWN_MS)
            }
            statuses[task] = replace(status, failing=recent)
        return statuses


def _is_error(raised: BaseException) -> bool:
    """Return True unless the exception is a group, a cancellation or a request to exit."""
    if isinstance(raised, BaseExceptionGroup):
        return False
    # The libraries that are written in Rust raise a panic as a BaseException, and each has its own class.
    return isinstance(raised, Exception) or type(raised).__name__ == "PanicException"


def _identify_error(error: BaseException) -> str:
    """Return what repetitions of an error have in common: its class and the line that raises it."""
    frames = list(traceback.walk_tb(error.__traceback__))
    place = f"{frames[-1][0].f_code.co_filename}:{frames[-1][1]}" if frames else ""
    return f"{type(error).__name__} {place}"


def _compute_backoff_s(attempts: int) -> float:
    doublings = min(attempts - 1, TASK_RETRY_DOUBLINGS_MAX)
    return TASK_RETRY_FIRST_S * (1 << doublings)


def _describe_work(task: Task, subject: str) -> str:
    return f"background task [{task.label}]" + (f" for {subject}" if subject else "")
