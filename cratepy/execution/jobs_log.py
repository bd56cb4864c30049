"""Keeps the finished statements of this node for ``sys.jobs_log``, and writes those that an operator chooses to the
node's log. The settings ``stats.*`` have CrateDB's meaning (docs: config/cluster "Collecting stats").

Without a filter, a statement is appended to the log as it ends. With one, it waits in a queue that a background task
filters in batches on a worker thread. A reader filters the waiting statements for itself, so it sees no delay.

The *memory filter* chooses the statements for ``sys.jobs_log``, and the *persistent filter* those for the node's log.
Each is a condition on the table's columns, such as ``error IS NOT NULL``.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import Any, Final

import trio

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.job_metrics import PathOutcomes
from cratepy.execution.local_view import JobEntry, JobLogEntry
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.masking import mask_error, split_secrets
from cratepy.model.plan.job_filters import JobFilter
from cratepy.model.plan.plans import StatementContext
from cratepy.resources.work_budget import leave_event_loop
from cratepy.runtime.background import Pause
from cratepy.runtime.clock import Clock
from cratepy.support.records import dataclass

logger = logging.getLogger(__name__)
#: The logger of the persistent filter, under CrateDB's name. A filter is a request for these lines at any log level.
statement_log = logging.getLogger("StatementLog")

#: The statements that wait for the filters of the jobs log, and their characters. Half of each is reserved for DDL.
JOBS_LOG_WAITING_MAX: Final = 100_000
JOBS_LOG_WAITING_CHARS_MAX: Final = 64 * limits.MIB
#: The statements that are filtered in one trip to a thread, and the pause in which the next ones gather.
JOBS_LOG_BATCH_MAX: Final = 2_000
JOBS_LOG_FILTER_INTERVAL_S: Final = 0.1
#: How often the memory of expired entries is freed.
JOBS_LOG_EXPIRY_S: Final = 10.0
#: Total characters of the statements in sys.jobs_log. A node that receives long INSERTs keeps fewer entries.
JOBS_LOG_CHARS_MAX: Final = 32 * limits.MIB
statement_log.setLevel(logging.INFO)

#: A finished statement: id, user, SQL text, session, classification, end time in ms, error, duration in s, row count,
#: access paths, id of the user. It is a tuple because every read by key creates one and few are ever read.
FinishedJob = tuple[str, str, str, int, str, int, str | None, float, int, PathOutcomes, int]
_TEXT: Final = 2
_CLASSIFICATION: Final = 4
_ENDED_MS: Final = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class JobsLogPolicy:
    """What the settings ask for. A filter that is the same for all statements is a boolean."""

    is_enabled: bool = True
    #: True if statements are added up for ``pg_stat_statements``.
    counts_shapes: bool = True
    size: int = limits.JOBS_LOG_SIZE
    #: If positive, the age at which entries are removed. ``size`` then does not apply.
    expiration_ms: int = 0
    memory_filter: JobFilter | bool = True
    persistent_filter: JobFilter | bool = False
    node_id: str = ""
    node_name: str = ""

    @property
    def entries_max(self) -> int:
        """The number of entries beyond which the oldest are evicted."""
        if not self.is_enabled:
            return 0
        return limits.JOBS_LOG_MAX if self.expiration_ms > 0 else min(self.size, limits.JOBS_LOG_MAX)

    @property
    def has_filters(self) -> bool:
        """True if a statement needs more than to be appended to the log."""
        return self.memory_filter is not True or self.persistent_filter is not False


#: A statement that has not been filtered yet, with the policy under which it ended.
_Waiting = tuple[JobsLogPolicy, FinishedJob]


class JobsLog:
    """The most recently finished statements, bounded in entries and characters.

    Only the event loop changes it. Any thread may call `entries` and `recent_entries`.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        #: Returns the time by which entries expire. A node replaces it with the time that its cluster supports.
        self.expiry_ms = clock.wall_ms
        self.policy = JobsLogPolicy()
        self._entries_max = self.policy.entries_max
        self._rows: deque[FinishedJob] = deque()
        self._chars = 0
        self._waiting: deque[_Waiting] = deque()
        self._waiting_chars = 0
        #: The latest statements without their texts, for statistics. None under the default settings, where ``_rows``
        #: serves that purpose.
        self._recent: deque[FinishedJob] | None = None
        self._has_work = trio.Event()
        self._warned_at = -math.inf
        #: The statements for which a filter has failed, and those that found no room in the queue.
        self.filter_errors = self.unfiltered = 0

    def configure(self, policy: JobsLogPolicy) -> None:
        """Apply a policy to the statements that end from now on, and its limits to the entries that there are."""
        if not policy.is_enabled:
            self._recent = deque(maxlen=0)
        elif not policy.has_filters and policy.size == limits.JOBS_LOG_SIZE and policy.expiration_ms <= 0:
            self._recent = None
        elif self._recent is None or not self.policy.is_enabled:
            latest = list(islice(reversed(self._rows), limits.JOBS_LOG_SIZE))
            self._recent = deque(map(_without_texts, reversed(latest)), maxlen=limits.JOBS_LOG_SIZE)
        self.policy, self._entries_max = policy, policy.entries_max
        self._evict()
        self._has_work.set()

    def add(self, job: FinishedJob) -> None:
        """Record a finished statement."""
        if self._recent is not None:
            self._recent.append(_without_texts(job))
            if self.policy.has_filters and self.policy.is_enabled:
                self._enqueue(job)
                return
        rows = self._rows
        rows.append(job)
        self._chars += len(job[2])
        while len(rows) > self._entries_max or (self._chars > JOBS_LOG_CHARS_MAX and len(rows) > 1):
            self._chars -= len(rows.popleft()[2])

    def _enqueue(self, job: FinishedJob) -> None:
        """Queue a statement for the filters. Half of the queue is reserved for DDL, so no flood can keep that out."""
        share = 1.0 if job[_CLASSIFICATION] == "DDL" else 0.5
        if (
            len(self._waiting) >= share * JOBS_LOG_WAITING_MAX
            or self._waiting_chars >= share * JOBS_LOG_WAITING_CHARS_MAX
        ):
            self.unfiltered += 1
            self._warn("the filters of the jobs log are too slow: %d statements were left out so far", self.unfiltered)
            return
        self._waiting.append((self.policy, job))
        self._waiting_chars += len(job[_TEXT])
        self._has_work.set()

    def _evict(self) -> None:
        """Remove the oldest entries while they have expired or exceed a limit."""
        rows, oldest_ms = self._rows, self._find_oldest_ms()
        while rows and (
            len(rows) > self._entries_max
            or rows[0][_ENDED_MS] < oldest_ms
            or (self._chars > JOBS_LOG_CHARS_MAX and len(rows) > 1)
        ):
            self._chars -= len(rows.popleft()[_TEXT])

    def _find_oldest_ms(self) -> float:
        """Return the earliest end of a statement that has not expired."""
        expiration_ms = self.policy.expiration_ms
        return self.expiry_ms() - expiration_ms if expiration_ms > 0 else -math.inf

    async def run_round(self) -> Pause:
        """Filter the statements that are waiting, and remove expired entries. This is a background task's round."""
        self._has_work = trio.Event()
        has_filtered = bool(self._waiting)
        await self.filter_waiting()
        self._evict()
        if has_filtered:
            return Pause(JOBS_LOG_FILTER_INTERVAL_S)
        return Pause(JOBS_LOG_EXPIRY_S if self.policy.expiration_ms > 0 else math.inf, self._has_work.wait)

    async def filter_waiting(self) -> None:
        """Pass the statements that are waiting now through both filters. Only one task may do that at a time."""
        for _ in range(math.ceil(len(self._waiting) / JOBS_LOG_BATCH_MAX)):
            batch = list(islice(self._waiting, JOBS_LOG_BATCH_MAX))
            # A slow filter must not keep the node from stopping.
            kept, errors = await trio.to_thread.run_sync(self._filter_batch, batch, abandon_on_cancel=True)
            # A reader copies the queue and then the rows, so a statement must be in the rows before it leaves.
            self._rows.extend(kept)
            self._chars += sum(len(job[_TEXT]) for job in kept)
            self._waiting_chars -= sum(len(self._waiting.popleft()[1][_TEXT]) for _ in batch)
            self._evict()
            if errors:
                self.filter_errors += len(errors)
                shown = errors[-1][: limits.LOG_TEXT_CHARS_MAX]
                self._warn("a filter of the jobs log has failed, so the statement counts as matching: %s", shown)

    def _filter_batch(self, batch: Sequence[_Waiting]) -> tuple[list[FinishedJob], list[str]]:
        """Write the lines of the persistent filter. Return the statements for the log, and the filters' errors."""
        filters = _FilterPass(self._clock.wall_ms())
        for policy, job in batch:
            if filters.matches(policy.persistent_filter, policy, job):
                _write_line(job)
        return [job for policy, job in batch if filters.matches(policy.memory_filter, policy, job)], filters.errors

    def _warn(self, message: str, argument: object) -> None:
        """Log a warning unless one was logged recently."""
        if (now := self._clock.monotonic()) - self._warned_at >= limits.TASK_ERROR_LOG_INTERVAL_S:
            self._warned_at = now
            logger.warning(message, argument)

    def entries(self) -> tuple[JobLogEntry, ...]:
        """Return the rows of ``sys.jobs_log``, oldest first."""
        waiting = self._waiting.copy()
        rows = list(self._rows.copy())
        if waiting:
            leave_event_loop()
            filters, known = _FilterPass(self._clock.wall_ms()), set(map(id, rows))
            unknown = ((policy, job) for policy, job in waiting if id(job) not in known)
            rows += (job for policy, job in unknown if filters.matches(policy.memory_filter, policy, job))
        oldest_ms = self._find_oldest_ms()
        return _build_entries(job for job in rows[max(len(rows) - self._entries_max, 0) :] if job[5] >= oldest_ms)

    def recent_entries(self) -> tuple[JobLogEntry, ...]:
        """Return the latest statements whatever the filters and limits are, for statistics. They may lack texts."""
        recent = self._recent
        return _build_entries((self._rows if recent is None else recent).copy())


class _FilterPass:
    """Evaluates filters for one batch of statements. A filter that fails matches, so that nothing is lost by it."""

    def __init__(self, now_ms: int) -> None:
        self._context = StatementContext(job_id="", handler_id="", user=SUPERUSER, text="", now_ms=now_ms)
        #: The answers by filter and by the fields that it reads. A flood has few different ones.
        self._answers: dict[tuple[object, ...], bool] = {}
        self.errors: list[str] = []

    def matches(self, condition: JobFilter | bool, policy: JobsLogPolicy, job: FinishedJob) -> bool:
        """Return True if the condition is true for the statement, or cannot be evaluated for it."""
        if isinstance(condition, bool):
            return condition
        key = (id(condition), *(job[index] for _, name in condition.columns for index in _COLUMNS[name][0]))
        if (answer := self._answers.get(key)) is not None:
            return answer
        row = {column_id: _COLUMNS[name][1](job, policy) for column_id, name in condition.columns}
        try:
            answer = evaluate_expression(condition.expression, row, self._context) is True
        except Exception as error:  # Even a bug in a function must not keep the queue from moving.
            self.errors.append(error.message if isinstance(error, CrateError) else type(error).__name__)
            return True
        if not condition.is_volatile:
            self._answers[key] = answer
        return answer


def _compute_started_ms(job: FinishedJob) -> int:
    return job[5] - round(job[7] * 1000)


#: For each column of ``sys.jobs_log``, the fields of a statement that determine its value, and that value.
_COLUMNS: Final[Mapping[str, tuple[tuple[int, ...], Callable[[FinishedJob, JobsLogPolicy], Any]]]] = {
    "id": ((0,), lambda job, _: job[0]),
    "username": ((1,), lambda job, _: job[1]),
    "stmt": ((2,), lambda job, _: job[2]),
    "session_id": ((3,), lambda job, _: job[3]),
    "classification": ((4,), lambda job, _: {"type": job[4], "labels": []}),
    "ended": ((5,), lambda job, _: job[5]),
    "error": ((6,), lambda job, _: job[6]),
    "started": ((5, 7), lambda job, _: _compute_started_ms(job)),
    "node": ((), lambda _, policy: {"id": policy.node_id, "name": policy.node_name}),
    "access_paths": ((9,), lambda job, _: list_taken_paths(job[9])),
    "declined_paths": ((9,), lambda job, _: list_declined_paths(job[9])),
}


def list_taken_paths(paths: PathOutcomes) -> list[str]:
    """Return the value of the column ``access_paths``."""
    return [str(path) for path, reason in paths if not reason]


def list_declined_paths(paths: PathOutcomes) -> list[str]:
    """Return the value of the column ``declined_paths``."""
    return [f"{path}: {reason}" for path, reason in paths if reason]


def _write_line(job: FinishedJob) -> None:
    """Write a statement to the node's log in CrateDB's form. The log's formatter escapes line breaks."""
    _, user, text, _, _, _, error, took_s, *_ = job
    text, secrets = split_secrets(text)
    error = mask_error(error, secrets) if error else "null"
    fields = {"statement": text, "duration_ms": round(took_s * 1000), "user": user, "error": error}
    statement_log.info(
        'Statement execution: stmt="%(statement)s" duration=%(duration_ms)d, user=%(user)s error="%(error)s"', fields
    )


def _without_texts(job: FinishedJob) -> FinishedJob:
    return "", job[1], "", job[3], job[4], job[5], None if job[6] is None else "", job[7], job[8], (), job[10]


def _build_entries(jobs: Iterable[FinishedJob]) -> tuple[JobLogEntry, ...]:
    return tuple(map(_build_entry, jobs))


def _build_entry(job: FinishedJob) -> JobLogEntry:
    """Build the ``sys.jobs_log`` entry from the compact record of a finished job."""
    job_id, username, statement, session_id, classification, ended_ms, error, took_s, rowcount, paths, user_id = job
    entry = JobEntry(
        id=job_id,
        username=username,
        statement=statement,
        started_ms=_compute_started_ms(job),
        session_id=session_id,
        classification=classification,
        user_id=user_id,
    )
    return JobLogEntry(
        job=entry, ended_ms=ended_ms, error=error, duration_ms=took_s * 1000, rowcount=rowcount, paths=paths
    )
