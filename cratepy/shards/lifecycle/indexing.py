"""Builds the column indexes that scans have requested, one block at a time on one thread, so that no query waits for a
sort.
"""

from __future__ import annotations

import contextlib
import logging

import trio

from cratepy.errors import ColdUnavailable, ShardFailed
from cratepy.resources.scheduler import limit_threads
from cratepy.runtime.background import Pause, Task, TaskSupervisor
from cratepy.runtime.tasks import run_in_thread
from cratepy.storage.chunks.column_cache import ColumnCache

logger = logging.getLogger(__name__)


async def build_requested_indexes(tasks: TaskSupervisor, indexes: ColumnCache) -> None:
    """Build the indexes that are queued in the cache, until cancelled."""
    token = trio.lowlevel.current_trio_token()
    own_thread = limit_threads("column indexes", 1)
    requested = trio.Event()

    def wake() -> None:
        # An abandoned scan may outlive the node's event loop.
        with contextlib.suppress(trio.RunFinishedError):
            token.run_sync_soon(lambda: requested.set())

    async def build_next() -> Pause:
        nonlocal requested
        requested = trio.Event()
        try:
            if not await run_in_thread(indexes.build_next, limiter=own_thread):
                return Pause(until=requested.wait)
        except (ShardFailed, ColdUnavailable) as error:
            logger.debug("skipped building an index for a block that cannot be read: %s", error)
        return Pause(0)

    indexes.on_build_scheduled = wake
    await tasks.repeat(Task.COLUMN_INDEXES, build_next)
