"""Periodically rereads the files of every local shard copy to detect corruption, one file at a time and at
``SCRUB_BYTES_PER_S``.

A copy whose files changed on disk is marked failed, and the refresh loop reports it to the master like any other
failure. Nothing waits for a scrub.
"""

from __future__ import annotations

import logging
import weakref
from collections import deque
from functools import partial
from typing import TYPE_CHECKING

import trio

from cratepy import limits
from cratepy.errors import ShardFailed, StaleRouting
from cratepy.resources.scheduler import limit_threads
from cratepy.runtime.background import Pause, Task, TaskSupervisor
from cratepy.runtime.clock import Clock
from cratepy.shards.lifecycle.refresh import describe_shard

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

#: Seconds between checks for a copy that is due.
_TICK_S = 10.0


class ScrubQueue:
    """The order in which copies are scrubbed. Finding the next one does not depend on how many there are."""

    def __init__(self) -> None:
        #: The copies that were never scrubbed and the others, each with its due time and in order of that time.
        self._new: deque[tuple[float, weakref.ref[Shard]]] = deque()
        self._scrubbed: deque[tuple[float, weakref.ref[Shard]]] = deque()

    def add(self, shard: Shard, now: float) -> None:
        """Schedule the first scrub of a copy that was just opened. Thread-safe."""
        self._new.append((now + limits.SCRUB_FIRST_S, weakref.ref(shard)))

    def take_due(self, now: float) -> Shard | None:
        """Return the copy whose scrub is most overdue and schedule its next one, or return None if none is due.

        Copies that have failed or are closed are dropped.
        """
        while due := [queue for queue in (self._new, self._scrubbed) if queue and queue[0][0] <= now]:
            _, reference = min(due, key=lambda queue: queue[0][0]).popleft()
            shard = reference()
            if shard is not None and shard.failure is None and not shard.is_closed:
                self._scrubbed.append((now + limits.SCRUB_INTERVAL_S, reference))
                return shard
        return None


class Scrubber:
    """The background task that scrubs a node's shard copies one after another. An idle copy stays idle."""

    def __init__(self, *, tasks: TaskSupervisor, store: ShardStore, clock: Clock) -> None:
        self._tasks = tasks
        self._clock = clock
        self._thread = limit_threads("scrubbing", 1)
        self._queue = ScrubQueue()
        store.on_opened(lambda shard: self._queue.add(shard, clock.monotonic()))
        for shard in store.shards():
            self._queue.add(shard, clock.monotonic())

    async def run(self) -> None:
        """Scrub each local shard copy when it is due, until cancelled."""
        await self._tasks.repeat(Task.SHARD_SCRUB, self._scrub_next)

    async def _scrub_next(self) -> Pause:
        if (shard := self._queue.take_due(self._clock.monotonic())) is None:
            return Pause(_TICK_S)
        await self._tasks.try_once(Task.SHARD_SCRUB, partial(self._scrub, shard), describe_shard(shard))
        return Pause(0)

    async def _scrub(self, shard: Shard) -> None:
        """Verify a shard copy's files on a worker thread under a rate limit, and log the outcome."""
        ready_at = self._clock.monotonic()

        def pause(read_bytes: int) -> None:
            nonlocal ready_at
            ready_at += read_bytes / limits.SCRUB_BYTES_PER_S
            wait_s = ready_at - self._clock.monotonic()
            if wait_s > 0:
                trio.from_thread.run(trio.sleep, wait_s)

        name, number = shard.definition.name, shard.shard
        try:
            read = await trio.to_thread.run_sync(lambda: shard.scrub(pause=pause), limiter=self._thread)
            logger.debug("scrubbed shard [%s][%d]: %d bytes are intact", name, number, read)
        except (ShardFailed, StaleRouting) as error:
            if not shard.is_closing:
                logger.error("scrubbing shard [%s][%d]: %s", name, number, error)
