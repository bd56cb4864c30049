"""Runs blocking functions on bounded pools of worker threads, off the event loop.

Computation and file I/O have separate limits, so that a query that occupies all compute threads cannot block a refresh
or the opening of a shard, and vice versa. A computation is abandoned when its task is cancelled: it only reads
immutable batches, and its thread keeps its slot until it ends, so the limit still holds. File work is always awaited,
because a half-finished file operation would have no owner.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import Final, TypeVar, TypeVarTuple

import trio

from cratepy import limits, machine
from cratepy.tasks import run_in_thread

_R = TypeVar("_R")
_T = TypeVar("_T")
_Args = TypeVarTuple("_Args")

#: True in a task whose computations give way to those of other tasks.
IS_BACKGROUND: Final = ContextVar("is_background", default=False)


class Workers:
    """The thread pools of a node for computation, file I/O and opening shards."""

    def __init__(self, *, compute_threads: int | None = None, file_threads: int = limits.FILE_THREADS_MAX) -> None:
        #: The maximum number of concurrent compute threads. Defaults to the processors available to this process.
        self.compute_threads = compute_threads or machine.compute_threads()
        self._compute = trio.CapacityLimiter(self.compute_threads)
        #: The number of callers that are computing or waiting for a compute thread. Worker threads read it.
        self._computing = 0
        #: Those of the callers that are not background tasks.
        self._urgent = 0
        self._files = trio.CapacityLimiter(file_threads)
        #: The threads that wait for a repository, and the event loop, which is known from the first computation on.
        self._waiting_threads = 0
        self._loop: trio.lowlevel.TrioToken | None = None
        self._openers = trio.CapacityLimiter(limits.SHARD_OPENERS_MAX)

    async def compute(self, function: Callable[[*_Args], _R], *args: *_Args) -> _R:
        """Run a function on a compute thread.

        If the caller is cancelled, it continues immediately and the result is dropped. A background task first pauses
        if other tasks are computing.
        """
        self._loop = self._loop or trio.lowlevel.current_trio_token()
        is_urgent = not IS_BACKGROUND.get()
        if self._urgent and not is_urgent:
            await trio.sleep(limits.BACKGROUND_PAUSE_S)
        self._urgent += is_urgent
        self._computing += 1
        try:
            return await run_in_thread(function, *args, limiter=self._compute, abandon_on_cancel=True)
        finally:
            self._computing -= 1
            self._urgent -= is_urgent

    @contextlib.contextmanager
    def replace_waiting_thread(self) -> Iterator[None]:
        """Allow one more compute thread while the current thread waits for a repository, so that others go on."""

        def add(count: int) -> None:
            self._waiting_threads += count
            extra = min(self._waiting_threads, limits.COLD_WAITING_THREADS_MAX)
            self._compute.total_tokens = self.compute_threads + extra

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

    async def compute_each(self, function: Callable[[_T], _R], items: Sequence[_T]) -> list[_R]:
        """Apply a function to each item on a single compute thread, and return the results in order.

        The thread is released between items if another caller is waiting for one. Only one thread is used because a
        thread switch costs as much as processing several blocks, and two threads that contend for the GIL are no faster
        than one.
        """
        found: list[_R] = []
        is_wanted = True

        def process_remaining() -> None:
            for index in range(len(found), len(items)):
                found.append(function(items[index]))
                if not is_wanted or self._computing > self.compute_threads:
                    return

        try:
            while len(found) < len(items):
                await self.compute(process_remaining)
        finally:
            is_wanted = False
        return found

    async def run_file_io(self, function: Callable[[*_Args], _R], *args: *_Args) -> _R:
        """Run a function on a file I/O thread. A cancelled caller still waits for it to finish."""
        return await run_in_thread(function, *args, limiter=self._files)

    async def run_shard_opener(self, function: Callable[[*_Args], _R], *args: *_Args) -> _R:
        """Run a function that opens shards.

        It mostly waits for the disk, so it has its own pool and does not delay other file I/O.
        """
        return await run_in_thread(function, *args, limiter=self._openers)
