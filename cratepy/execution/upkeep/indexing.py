"""Builds the indexes of columns that scans have ordered, one block at a time on one thread, so that no query waits for a sort."""

from __future__ import annotations

import contextlib
import logging

import trio

from cratepy.errors import ShardFailed
from cratepy.storage.columns import ColumnCache

logger = logging.getLogger(__name__)


async def build_ordered_indexes(indexes: ColumnCache) -> None:
    """Until cancelled."""
    token, own_thread = trio.lowlevel.current_trio_token(), trio.CapacityLimiter(1)
    ordered = trio.Event()

    def wake() -> None:
        # A scan that was abandoned may outlast the node.
        with contextlib.suppress(trio.RunFinishedError):
            token.run_sync_soon(lambda: ordered.set())

    indexes.on_order = wake
    while True:
        ordered = trio.Event()
        try:
            if not await trio.to_thread.run_sync(indexes.fill_order, limiter=own_thread):
                await ordered.wait()
        except ShardFailed as error:
            logger.debug("no index of a block whose copy has failed: %s", error)
