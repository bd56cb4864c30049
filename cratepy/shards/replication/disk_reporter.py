"""Reports to the master when this node's disk usage crosses a watermark.

It polls the disk and submits ``DiskFilled`` when the level differs from the one in the cluster state. The
caches of cold partitions give their space back first, so they never cause a block or a relocation.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import trio

from cratepy.model.cluster.commands import DiskFilled
from cratepy.model.cluster.table_changes import select_cold
from cratepy.model.cluster.watermarks import LEVELS, levels_reached
from cratepy.runtime.background import Task
from cratepy.shards.lifecycle.workers import Workers

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

#: How often a node checks its disk usage.
DISK_WATCH_S: Final = 2.0
#: Before a node reports a higher watermark, it waits this long for the cold caches of other processes to give their
#: space back. It waits again while the free space grows, up to this many times.
DISK_YIELD_WAIT_S: Final = 0.75
DISK_YIELD_WAITS_MAX: Final = 10
#: After a node has joined a cluster with cold partitions, it waits this long for the processes that are still starting.
DISK_YIELD_START_S: Final = 15.0
#: The levels of a disk, from the emptiest to the fullest.
_ORDER: Final = ("", *LEVELS)


class DiskReporter:
    """The background task that compares a data node's disk usage with the cluster's watermarks."""

    def __init__(self, *, cluster: ClusterService, workers: Workers, store: ShardStore) -> None:
        self._cluster = cluster
        self._workers = workers
        self._store = store
        #: Until this time, processes on the same disk may still be starting, with caches that they have not trimmed.
        self._starting_until: float | None = None

    async def run(self) -> None:
        """Poll the disk usage and report changes of the watermark level, until cancelled."""
        await self._cluster.tasks.run_every(Task.DISK_WATERMARKS, DISK_WATCH_S, self._check)

    async def _check(self) -> None:
        """Report the disk watermark that this node exceeds to the master, if that has changed."""
        me, state = self._cluster.node_id, self._cluster.state
        if me not in state.nodes or not state.nodes[me].is_data or not self._cluster.has_master:
            return
        if self._starting_until is None:
            has_cold = bool(select_cold(state.tables))
            self._starting_until = trio.current_time() + (DISK_YIELD_START_S if has_cold else 0)
        level, free = await self._measure()
        if self._is_above_reported(level) and trio.current_time() < self._starting_until:
            return
        for _ in range(DISK_YIELD_WAITS_MAX):
            if not self._is_above_reported(level):
                break
            # Other processes on this disk may have caches too, and a large file frees its space with a delay.
            await trio.sleep(DISK_YIELD_WAIT_S)
            free_before = free
            level, free = await self._measure()
            if free <= free_before:
                break
        if level != self._get_reported_level():
            logger.warning("the disk is %s", f"above the {level} watermark" if level else "below all watermarks again")
            await self._cluster.submit(DiskFilled(me, level))

    def _is_above_reported(self, level: str) -> bool:
        return _ORDER.index(level) > _ORDER.index(self._get_reported_level())

    def _get_reported_level(self) -> str:
        return self._cluster.state.full_disks.get(self._cluster.node_id, "")

    async def _measure(self) -> tuple[str, int]:
        """Return the highest watermark that the disk exceeds, or "", and its free bytes."""
        free, total = await self._workers.run_file_io(self._measure_after_trimming)
        return ["", *levels_reached(self._cluster.state, total=total, free=free)][-1], free

    def _measure_after_trimming(self) -> tuple[int, int]:
        cache = self._store.cold.cache
        cache.load()
        cache.trim()
        return cache.files.space(self._store.path)
