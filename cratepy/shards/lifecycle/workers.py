"""Runs blocking functions on bounded pools of worker threads, off the event loop.

Computation and file I/O have separate limits, so that a query that occupies all compute threads cannot block a refresh
or the opening of a shard, and vice versa. A computation is abandoned when its task is cancelled: it only reads
immutable batches, and its thread keeps its slot until it ends, so the limit still holds. File work is always awaited,
because a half-finished file operation would have no owner.

The compute threads are a lane of the scheduler, in which long work calls :func:`offer_thread` between its chunks.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import Final, cast

import trio

from cratepy import limits
from cratepy.resources import machine
from cratepy.resources.memory import LEDGER, MEDIUM_PRESSURE
from cratepy.resources.scheduler import Lane, Scheduler, TableThreads, limit_threads
from cratepy.runtime.loop_priority import give_way
from cratepy.runtime.tasks import run_in_thread, run_stoppable

#: Threads of a node for files: opening, refreshing and flushing shards, spilling.
FILE_THREADS_MAX: Final = 4
#: How long work waits at most after it has offered its compute thread to others.
TURN_PAUSE_S_MAX: Final = 1.0
#: The compute threads that may be added in place of those that wait for a repository.
COLD_WAITING_THREADS_MAX: Final = 64
#: How long a refresh pauses before each use of a compute thread while the statements of clients are using them.
BACKGROUND_PAUSE_S: Final = 0.01


#: True in a task whose computations give way to those of other tasks.
IS_BACKGROUND: Final = ContextVar("is_background", default=False)


class _Computation:
    """One call on a compute thread, which can lend its place to others. It is the limiter of its own thread."""

    def __init__(self, lane: Lane) -> None:
        self._lane = lane
        self._loop = trio.lowlevel.current_trio_token()
        self._now = trio.lowlevel.current_clock().current_time
        self._since = 0.0
        self._is_abandoned = False

    async def acquire_on_behalf_of(self, _thread: object) -> None:
        await self._lane.acquire_on_behalf_of(self)

    def release_on_behalf_of(self, _thread: object) -> None:
        self._lane.release_on_behalf_of(self)

    async def run[*Args, R](self, function: Callable[[*Args], R], *args: *Args) -> R:
        def compute() -> R:
            self._since = self._now()
            _COMPUTATION.set(self)
            return function(*args)

        try:
            return await run_in_thread(compute, limiter=cast("trio.CapacityLimiter", self), abandon_on_cancel=True)
        except trio.Cancelled:
            # The thread has to run in order to notice this and to free its memory.
            self._is_abandoned = True
            self._lane.resume(self)
            raise

    def offer(self) -> None:
        if not self._lane.is_contended or self._now() < self._since + limits.TURN_S:
            return
        may_go_on = threading.Event()
        with contextlib.suppress(trio.RunFinishedError):
            self._loop.run_sync_soon(self._pause, may_go_on.set)
            # The wait is bounded, because those that have the places may need a lock that this thread holds.
            if not may_go_on.wait(TURN_PAUSE_S_MAX):
                self._loop.run_sync_soon(self._lane.resume, self)
        self._since = self._now()

    def _pause(self, go_on: Callable[[], None]) -> None:
        if self._is_abandoned:
            go_on()
        else:
            self._lane.pause(self, go_on)


_COMPUTATION: Final[ContextVar[_Computation | None]] = ContextVar("computation", default=None)


def offer_thread() -> None:
    """Let other work run first if the current computation has had its turn. Elsewhere, this does nothing."""
    if (computation := _COMPUTATION.get()) is not None:
        give_way()
        computation.offer()


def _has_spare_memory() -> bool:
    return LEDGER.measure_pressure() <= MEDIUM_PRESSURE


class Workers:
    """The thread pools of a node for computation, file I/O and opening shards."""

    def __init__(
        self,
        scheduler: Scheduler | None = None,
        *,
        compute_threads: int | None = None,
        file_threads: int = FILE_THREADS_MAX,
    ) -> None:
        #: The maximum number of concurrent compute threads. Defaults to the processors available to this process.
        self.compute_threads = compute_threads or machine.compute_threads()
        self.scheduler = scheduler or Scheduler()
        self._compute = self.scheduler.add_lane(
            "compute", Lane(self.compute_threads, spares=limits.SPARE_TURNS, may_overtake=_has_spare_memory)
        )
        #: The number of callers that are computing or waiting for a compute thread, apart from background tasks.
        self._urgent = 0
        self._files = TableThreads("files", file_threads)
        #: The threads that wait for a repository, and the event loop, which is known from the first computation on.
        self._waiting_threads = 0
        self._loop: trio.lowlevel.TrioToken | None = None
        self._openers = limit_threads("opening copies", limits.SHARD_OPENERS_MAX)

    async def compute[*Args, R](self, function: Callable[[*Args], R], *args: *Args) -> R:
        """Run a function on a compute thread.

        If the caller is cancelled, it continues immediately and the result is dropped. A background task first pauses
        if other tasks are computing.
        """
        self._loop = self._loop or trio.lowlevel.current_trio_token()
        is_urgent = not IS_BACKGROUND.get()
        if self._urgent and not is_urgent:
            await trio.sleep(BACKGROUND_PAUSE_S)
        self._urgent += is_urgent
        try:
            return await _Computation(self._compute).run(function, *args)
        finally:
            self._urgent -= is_urgent

    @contextlib.contextmanager
    def replace_waiting_thread(self) -> Iterator[None]:
        """Allow one more compute thread while the current thread waits for a repository, so that others go on."""

        def add(count: int) -> None:
            self._waiting_threads += count
            extra = min(self._waiting_threads, COLD_WAITING_THREADS_MAX)
            self._compute.resize(self.compute_threads + extra)

        def post(count: int) -> None:
            if loop is not None:
                with contextlib.suppress(trio.RunFinishedError):
                    loop.run_sync_soon(add, count)

        loop = self._loop
        post(1)
        try:
            yield
        finally:
            post(-1)

    async def compute_each[T, R](self, function: Callable[[T], R], items: Sequence[T]) -> list[R]:
        """Apply a function to each item on a single compute thread, and return the results in order.

        The thread is released between items if another caller is waiting for one. Only one thread is used because a
        thread switch costs as much as processing several blocks, and two threads that contend for the GIL are no faster
        than one.
        """
        found: list[R] = []
        is_wanted = True

        def process_remaining() -> None:
            for index in range(len(found), len(items)):
                found.append(function(items[index]))
                if not is_wanted or self._compute.is_contended:
                    return
                give_way()

        try:
            while len(found) < len(items):
                await self.compute(process_remaining)
        finally:
            is_wanted = False
        return found

    async def run_file_io[*Args, R](self, function: Callable[[*Args], R], *args: *Args) -> R:
        """Run a function on a file I/O thread. A cancelled caller still waits for it to finish."""
        return await run_in_thread(function, *args, limiter=self._files.for_table(""))

    async def run_for_table[R](self, table: object, function: Callable[[], R]) -> R:
        """Refresh or flush a shard of the table with this name on a file I/O thread. A cancellation ends analyzers."""
        return await run_stoppable(function, limiter=self._files.for_table(table))

    async def run_shard_opener[*Args, R](self, function: Callable[[*Args], R], *args: *Args) -> R:
        """Run a function that opens shards.

        It mostly waits for the disk, so it has its own pool and does not delay other file I/O.
        """
        return await run_in_thread(function, *args, limiter=self._openers)
