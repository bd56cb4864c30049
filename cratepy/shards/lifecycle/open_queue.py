"""Provides a queue of shard copies that a few worker threads open.

Each thread takes the next copy by itself. One thread job per copy would cost the event loop two hand-offs each, while
this costs one wake-up for many copies. A slow copy blocks only its own thread. There are more threads than processors,
because opening a copy mostly waits for fsyncs, and disks handle several at once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

import trio

from cratepy.runtime.background import Task, TaskSupervisor
from cratepy.shards.lifecycle.workers import Workers


class OpenQueue[T, R]:
    """A queue of copies to open, with the results in order of completion.

    ``open_one`` is called on worker threads and must not raise. ``on_outcome`` is called on the event loop when results
    are available.
    """

    def __init__(
        self,
        *,
        tasks: TaskSupervisor,
        workers: Workers,
        open_one: Callable[[T], R],
        on_outcome: Callable[[], None],
        threads_max: int,
    ) -> None:
        self._tasks = tasks
        self._workers = workers
        self._open_one = open_one
        self._on_outcome = on_outcome
        self._waiting: deque[T] = deque()
        self._outcomes: deque[tuple[T, R]] = deque()
        self._threads = 0
        self._threads_max = threads_max
        #: The number of copies whose result has not been taken yet.
        self.pending = 0

    def add(self, copies: Iterable[T], nursery: trio.Nursery) -> None:
        """Queue copies to be opened, and start more worker tasks in ``nursery`` if the limit allows."""
        added = list(copies)
        self.pending += len(added)
        self._waiting.extend(added)
        for _ in range(min(self._threads_max - self._threads, len(added))):
            self._threads += 1
            nursery.start_soon(self._run)

    @property
    def has_all_results(self) -> bool:
        """Return True if no copy is waiting or being opened."""
        return len(self._outcomes) == self.pending

    def take_results(self) -> list[tuple[T, R]]:
        """Remove and return the results that are available."""
        taken = []
        while self._outcomes:
            taken.append(self._outcomes.popleft())
        self.pending -= len(taken)
        return taken

    async def _run(self) -> None:
        """Open queued shard copies on one worker thread until the queue is empty."""

        async def open_all() -> None:
            # A copy added after the thread saw an empty queue is handled by the next iteration.
            while self._waiting:
                await self._workers.run_shard_opener(self._open_waiting, trio.lowlevel.current_trio_token())

        try:
            await self._tasks.complete(Task.SHARD_LIFECYCLE, open_all, "the copies to open")
        finally:
            self._threads -= 1

    def _open_waiting(self, token: trio.lowlevel.TrioToken) -> None:
        """Open the queued shard copies one by one on this thread, and notify the event loop of each outcome."""
        while True:
            trio.from_thread.check_cancelled()  # A node that stops during its start leaves the rest closed.
            try:
                copy = self._waiting.popleft()
            except IndexError:
                return
            self._outcomes.append((copy, self._open_one(copy)))
            token.run_sync_soon(self._on_outcome, idempotent=True)
