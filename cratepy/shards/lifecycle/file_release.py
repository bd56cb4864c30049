"""Gives back the disk space of deleted files that no query reads any more.

A segment's maps end with the last reference to them, which is usually that of its last reader. This task deals with the
other references, and does nothing while no deleted file is in use. For example, a query that was still running when its
partition was dropped has put columns of that partition back into the cache.

It only ever drops references, and never unmaps a file, so it cannot harm a reader that it does not know about.
"""

from __future__ import annotations

import gc
from collections.abc import Callable
from typing import Final

import trio

from cratepy.runtime.background import Task, TaskSupervisor
from cratepy.runtime.clock import Clock
from cratepy.storage.store import ShardStore

#: How often a node drops what keeps deleted files mapped, if there are any.
FILE_RELEASE_INTERVAL_S: Final = 5.0
#: A deleted file that stays in use for this long starts a full garbage collection. None follows any sooner.
FILE_CYCLE_CHECK_S: Final = 300.0


class FileReleaser:
    """The task that releases the deleted files of one node."""

    def __init__(
        self, *, tasks: TaskSupervisor, store: ShardStore, clock: Clock, release_inputs: Callable[[], None]
    ) -> None:
        """``release_inputs`` makes the query engine drop the inputs of its finished queries."""
        self._tasks, self._store, self._clock, self._release_inputs = tasks, store, clock, release_inputs
        #: The deleted files that were in use at the last check for reference cycles, and the time of that check.
        self._checked_paths = frozenset[str]()
        self._checked_at = clock.monotonic()

    async def run(self) -> None:
        """Release files at a fixed interval, until cancelled."""
        await self._tasks.run_every(Task.FILE_RELEASE, FILE_RELEASE_INTERVAL_S, self.release)

    async def release(self) -> None:
        """Run one round."""
        if self._store.has_deleted_files or self._store.has_dropped_drafts:
            await trio.to_thread.run_sync(self._release)

    def _release(self) -> None:
        self._store.release_deleted_files()
        self._release_inputs()
        now = self._clock.monotonic()
        if now - self._checked_at < FILE_CYCLE_CHECK_S:
            return
        # A file that stays for minutes belongs to an open cursor, a long query, or a reference cycle. No cycle is
        # known, but a library may make one, and only the collector can tell it from a reader.
        paths = frozenset(self._store.list_deleted_files().paths)
        if gc.isenabled() and not paths.isdisjoint(self._checked_paths):
            gc.collect()
        self._checked_paths, self._checked_at = paths, now
