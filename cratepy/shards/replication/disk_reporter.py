"""Reports to the master when this node's disk usage crosses a watermark.

It polls the disk and submits ``DiskFilled`` when the level differs from the one in the cluster state.
"""

from __future__ import annotations

import logging
import shutil
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from cratepy import limits
from cratepy.errors import CrateError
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
        me = self._cluster.node_id
        while True:
            await trio.sleep(limits.DISK_WATCH_S)
            state = self._cluster.state
            if me not in state.nodes or not state.nodes[me].is_data or not self._cluster.has_master:
                continue
            try:
                usage = await self._workers.run_file_io(shutil.disk_usage, self._path)
            except OSError as error:
                logger.warning("could not read the disk usage: %s", error)
                continue
            # Space reserved for root counts as neither used nor free, as in df's percentage.
            level = ["", *levels_reached(state, total=usage.used + usage.free, free=usage.free)][-1]
            if level != state.full_disks.get(me, ""):
                await self._report_level(level)

    async def _report_level(self, level: str) -> None:
        """Report the disk watermark that this node exceeds to the master. An empty level means none."""
        logger.warning("the disk is %s", f"above the {level} watermark" if level else "below all watermarks again")
        try:
            await self._cluster.submit(DiskFilled(self._cluster.node_id, level))
        except CrateError as error:
            logger.info("could not report disk usage to the master, will retry: %s", error.message)
