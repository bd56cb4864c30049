"""Builds the column indexes that scans have requested, one block at a time on one thread, so that no query waits for a
sort.
"""

from __future__ import annotations

import contextlib
import logging

import trio

from cratepy.errors import ShardFailed
from cratepy.storage.chunks.column_cache import ColumnCache

logger = logging.getLogger(__name__)


async def build_requested_indexes(indexes: ColumnCache) -> None:
    """Build the indexes that are queued in the cache, until cancelled."""
    token, own_thread = trio.lowlevel.current_trio_token(), trio.CapacityLimiter(1)
    requested = trio.Event()

    def wake() -> None:
        # An abandoned scan may outlive the node's event loop.
        with contextlib.suppress(trio.RunFinishedError):
            token.run_sync_soon(lambda: requested.set())

    indexes.on_build_scheduled = wake
    while True:
        requested = trio.Event()
        try:
            if not await trio.to_thread.run_sync(indexes.build_next, limiter=own_thread):
                await requested.wait()
        except ShardFailed as error:
            logger.debug("skipped building an index for a block of a failed shard copy: %s", error)
