"""Limits the time that the expressions of an index may take, wherever they are computed.

The allowance is a token bucket that holds five seconds and gains a millisecond with each row. An expression that takes
2 ms for each row thus fails after about 5,000 rows, and one that takes 0.5 ms never does. A :class:`Meter` does the
measuring, and the *terms* say who pays and what happens when the time is up:

    Terms, BuildTerms    the index pays, and becomes invalid
    PassingTerms         a flush or a merge pays, and leaves the index to a later build
    CheckTerms           the check of a write for duplicates pays, and only that write fails

Each index has an *allowance* on each node. A row adds to it, and the processor time of the row is taken from it. An
index that uses it up has *failed*: all work on it stops, and :mod:`cratepy.shards.lifecycle.invalid_indexes` records
that in the cluster state. Whoever causes a computation owns it, and can set other terms with :func:`owning`.
See docs/architecture/indexes.md#sorted-indexes.

A limit on the whole build would refuse large tables, and counting calls instead of processor time would miss regular
expressions. CREATE INDEX cannot refuse a costly expression, because the cost depends on the values.
"""

from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple, NoReturn

from cratepy.errors import Condition, IndexTooCostly
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.resources.machine import processor_seconds
from cratepy.resources.work_budget import leave_event_loop
from cratepy.runtime.abandonment import IS_ABANDONED
from cratepy.runtime.clock import SystemClock
from cratepy.runtime.loop_priority import give_way

logger = logging.getLogger(__name__)

#: What a row adds to the allowance. The usual expressions take a hundredth of that.
INDEX_ROW_S: Final = 0.001
#: The most that an allowance holds. It covers imports, garbage collections and a few unusual rows.
INDEX_SPARE_S: Final = 5.0
#: A flush or a merge computes keys only while they cost about as much as its own work.
PASSING_ROW_S: Final = 0.000_025
PASSING_SPARE_S: Final = 0.25
#: They spend more on a unique key, because otherwise the next write would have to compute it for the whole segment.
PASSING_UNIQUE_ROW_S: Final = 0.000_25
#: The flushes and merges that may compute keys at once. Refreshes have four threads.
PASSING_THREADS_MAX: Final = 2
#: A row counts once more for each this many bytes that the expression reads.
_BYTES_PER_ROW: Final = 1_000
#: How often a computation pays for its time and asks whether it should stop.
_CHECK_INTERVAL_S: Final = 0.01
#: The work budget only estimates expressions. One that has really taken this long leaves the event loop.
_EVENT_LOOP_S: Final = 0.05

TOO_SLOW: Final = "its expressions take more than a millisecond for each row"
TOO_LARGE: Final = "its expressions give values that are too large"
CANCELLED: Final = "the statement that built it was cancelled"

_now: Final = SystemClock().monotonic


class BuildPostponed(Condition):
    """Ends a computation of keys that other work must not wait for. A later build repeats it."""


class LimitExceeded(Condition):
    """Ends a computation of keys that has exceeded a limit. A CrateError would pass for the failure of one row."""


class IndexId(NamedTuple):
    """Identifies an index in all shards and partitions of its table, until its expressions change."""

    table_uuid: str
    number: int
    expressions: tuple[bytes, ...]


class Allowance:
    """The processor time that some computations have left. Threads may lose each other's small changes."""

    __slots__ = ("__weakref__", "failure", "index_id", "left_s", "name", "row_s", "spare_s")

    def __init__(self, index_id: IndexId | None, name: str, *, row_s: float, spare_s: float) -> None:
        self.index_id, self.name, self.row_s = index_id, name, row_s
        self.left_s = self.spare_s = spare_s
        #: Why the allowance has ended, or "".
        self.failure = ""


class Terms:
    """The terms of the owner of a computation. By default, the index pays, and fails if it cannot."""

    def choose(self, allowance: Allowance) -> Allowance:
        """Return the allowance that pays for the rows of an index."""
        return allowance

    def check(self) -> None:
        """Raise an error if the computation should stop."""

    def give_up(self, allowance: Allowance, reason: str) -> NoReturn:
        """Raise the error for a computation that has exceeded a limit."""
        fail_index(allowance, reason)
        raise LimitExceeded(f'The index "{allowance.name}" is invalid, because {allowance.failure}')


class BuildTerms(Terms):
    """The terms of a build on a thread that is meant for it. ``check`` may raise to stop it."""

    def __init__(self, check: Callable[[], None]) -> None:
        self._check = check

    def check(self) -> None:
        self._check()


class PassingTerms(BuildTerms):
    """The terms of a flush or a merge, which leaves all but quick expressions to a later build. Close them."""

    _threads: Final = threading.Semaphore(PASSING_THREADS_MAX)

    def __init__(self, check: Callable[[], None], *, expressions: int, has_unique_key: bool) -> None:
        super().__init__(check)
        row_s = PASSING_UNIQUE_ROW_S if has_unique_key else PASSING_ROW_S
        self._allowance = Allowance(None, "", row_s=row_s / max(expressions, 1), spare_s=PASSING_SPARE_S)
        self._has_thread = False

    def choose(self, allowance: Allowance) -> Allowance:
        self._has_thread = self._has_thread or self._threads.acquire(blocking=False)
        if not self._has_thread:
            raise BuildPostponed
        return self._allowance

    def give_up(self, allowance: Allowance, reason: str) -> NoReturn:
        raise BuildPostponed

    def close(self) -> None:
        if self._has_thread:
            self._has_thread = False
            self._threads.release()


class CheckTerms(Terms):
    """The terms of a check for duplicates. It fails by itself, so the index goes on refusing duplicates.

    The checks of one index that run at the same time share an allowance, since a statement writes to many shards.
    """

    _shared: Final = weakref.WeakValueDictionary[IndexId | None, Allowance]()

    def __init__(self) -> None:
        self._held: dict[IndexId | None, Allowance] = {}

    def choose(self, allowance: Allowance) -> Allowance:
        index_id = allowance.index_id
        if (found := self._held.get(index_id)) is None:
            with _lock:
                if (found := self._shared.get(index_id)) is None or found.failure:
                    found = Allowance(index_id, allowance.name, row_s=INDEX_ROW_S, spare_s=INDEX_SPARE_S)
                    self._shared[index_id] = found
            self._held[index_id] = found
        return found

    def give_up(self, allowance: Allowance, reason: str) -> NoReturn:
        allowance.failure = reason
        raise LimitExceeded(
            f'The rows cannot be checked against the unique index "{allowance.name}", because {reason}. '
            "Try again, write fewer rows at a time, or use a simpler expression"
        )


_TERMS: Final = ContextVar("index_terms", default=Terms())  # noqa: B039
_lock: Final = threading.Lock()
#: The allowances of this node. Each lives as long as something uses its index.
_allowances: Final = weakref.WeakValueDictionary[IndexId, Allowance]()
#: The failures that the cluster state does not have yet, of which there is at most one for each index.
_failed: Final[dict[IndexId, Allowance]] = {}


@contextmanager
def owning(terms: Terms) -> Iterator[None]:
    """Apply some terms to the keys that are computed within the block."""
    token = _TERMS.set(terms)
    try:
        yield
    finally:
        _TERMS.reset(token)


@contextmanager
def checking_duplicates() -> Iterator[None]:
    """Apply :class:`CheckTerms` within the block, and raise IndexTooCostly for the client if they are exceeded."""
    try:
        with owning(CheckTerms()):
            yield
    except LimitExceeded as error:
        raise IndexTooCostly(str(error)) from None


class Meter:
    """Measures the rows that are computed within its ``with`` block, and stops them between two calls of functions.

    Raises what the owner's terms raise, and Abandoned.
    """

    __slots__ = ("_allowance", "_due_at", "_is_abandoned", "_paid_s", "_row_s", "_started_s", "_terms", "_token")

    def __init__(self, allowance: Allowance, *, row_bytes: int = 0) -> None:
        self._terms = _TERMS.get()
        self._allowance = self._terms.choose(allowance)
        self._row_s = self._allowance.row_s * (1 + row_bytes / _BYTES_PER_ROW)

    def __enter__(self) -> Meter:
        self._check_allowance()
        self._started_s = self._paid_s = processor_seconds()[0]
        self._due_at = _now() + _CHECK_INTERVAL_S
        # Running expressions call IS_ABANDONED to ask whether to stop. The meter puts its own check in front of that.
        self._is_abandoned = IS_ABANDONED.get()
        self._token = IS_ABANDONED.set(self._should_stop)
        return self

    def __exit__(self, *_error: object) -> None:
        IS_ABANDONED.reset(self._token)
        self._pay()

    def begin_row(self) -> None:
        """Add the time of one more row."""
        self._allowance.left_s += self._row_s

    def give_up(self, reason: str) -> NoReturn:
        """Raise the owner's error for a limit that the caller measures."""
        self._terms.give_up(self._allowance, reason)

    def _should_stop(self) -> bool:
        """Return True if the work was abandoned. At intervals, also pay for the time, and raise if it is used up."""
        if _now() < self._due_at:
            return False
        self._pay()
        self._check_allowance()
        if self._paid_s - self._started_s > _EVENT_LOOP_S:
            leave_event_loop()
        self._terms.check()
        # On a worker thread, pause briefly if the event loop has work to do.
        give_way()
        self._due_at = _now() + _CHECK_INTERVAL_S
        return self._is_abandoned()

    def _pay(self) -> None:
        """Take the processor time since the last payment from the allowance, and cap what is left."""
        allowance, before_s, self._paid_s = self._allowance, self._paid_s, processor_seconds()[0]
        most_s = allowance.spare_s + self._row_s
        allowance.left_s = min(allowance.left_s - (self._paid_s - before_s), most_s)

    def _check_allowance(self) -> None:
        if self._allowance.failure or self._allowance.left_s < 0:
            self.give_up(self._allowance.failure or TOO_SLOW)


def identify_index(table: TableDefinition, index: SortedIndexDefinition) -> IndexId:
    """Return the id of an index of a table or of a partition."""
    uuid = table.uuid if table.partition is None else table.partition.table_uuid
    return IndexId(uuid, index.number, index.expressions)


def open_allowance(table: TableDefinition, index: SortedIndexDefinition) -> Allowance | None:
    """Return the allowance of an index on this node, or None if it has no expression."""
    if not index.expressions:
        return None
    index_id = identify_index(table, index)
    with _lock:
        if (found := _allowances.get(index_id)) is None:
            found = _allowances[index_id] = Allowance(index_id, "", row_s=INDEX_ROW_S, spare_s=INDEX_SPARE_S)
    found.name = f"{table.name.schema}.{index.name}"
    return found


def fail_index(allowance: Allowance, reason: str) -> None:
    """Stop all builds of an index on this node. Only the first reason is kept."""
    assert allowance.index_id is not None
    with _lock:
        if allowance.failure:
            return
        allowance.failure, _failed[allowance.index_id] = reason, allowance
    logger.warning('the index "%s" is invalid, because %s; see sys.checks', allowance.name, reason)


def find_failure(table: TableDefinition, index: SortedIndexDefinition) -> str:
    """Return why an index is invalid, as far as this node knows, or "" if it is not."""
    if index.is_only_recorded:
        return ""
    found = _failed.get(identify_index(table, index)) if _failed else None
    return index.failure or ("" if found is None else found.failure)


def list_unrecorded_failures() -> list[IndexId]:
    """Return the indexes that have failed on this node, and that :func:`forget_failure` was not called for."""
    return list(_failed)


def retry_failed(table_uuid: str) -> None:
    """Give a new allowance to the indexes of a table whose failures only this node knows."""
    with _lock:
        for index_id in [index_id for index_id in _failed if index_id.table_uuid == table_uuid]:
            allowance = _failed.pop(index_id)
            allowance.failure, allowance.left_s = "", allowance.spare_s


def forget_failure(index_id: IndexId) -> None:
    """Forget a failure because the cluster state has it, or no longer has the index. A later build starts afresh."""
    with _lock:
        _failed.pop(index_id, None)
        _allowances.pop(index_id, None)
