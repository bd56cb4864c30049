"""Reports to the master when this node's disk usage crosses a watermark.

It polls the disk and submits ``DiskFilled`` when the level differs from the one in the cluster state.
"""

from __future__ import annotations

import logging
import shutil
from pathlib import Path
from typing import TYPE_CHECKING

from cratepy import limits
from cratepy.background import Task
from cratepy.model.cluster.commands import DiskFilled
from cratepy.model.cluster.watermarks import levels_reached
from cratepy.shards.lifecycle.workers import Workers

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)


class DiskReporter:
    """The background task that compares a data node's disk usage with the cluster's watermarks."""

    def __init__(self, *, cluster: ClusterService, workers: Workers, path: Path) -> None:
        self._cluster = cluster
        self._workers = workers
        self._path = path

    async def run(self) -> None:
        """Poll the disk usage and report changes of the watermark level, until cancelled."""
        await self._cluster.tasks.run_every(Task.DISK_WATERMARKS, limits.DISK_WATCH_S, self._check)

    async def _check(self) -> None:
        """Report the disk watermark that this node exceeds to the master, if that has changed."""
        me, state = self._cluster.node_id, self._cluster.state
        if me not in state.nodes or not state.nodes[me].is_data or not self._cluster.has_master:
            return
        usage = await self._workers.run_file_io(shutil.disk_usage, self._path)
        # Space reserved for root counts as neither used nor free, as in df's percentage.
        level = ["", *levels_reached(state, total=usage.used + usage.free, free=usage.free)][-1]
        if level != state.full_disks.get(me, ""):
            logger.warning("the disk is %s", f"above the {level} watermark" if level else "below all watermarks again")
            await self._cluster.submit(DiskFilled(me, level))
