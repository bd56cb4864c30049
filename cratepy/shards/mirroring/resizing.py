"""Drives resizes, which change the number of shards of a table or partition.

The statement starts a resize and waits for it. The master advances it through the steps of
:mod:`cratepy.cluster.metadata.resizes`.
"""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING

import trio

from cratepy import limits
from cratepy.clock import Clock
from cratepy.cluster.metadata.resizes import describe_resize_wait, find_resize_failure
from cratepy.errors import CrateError
from cratepy.model.catalog.mirrors import Resize
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import AdvanceResize
from cratepy.model.cluster.state import ClusterState
from cratepy.shards.primary.primary_routing import newer_than

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)


class Resizer:
    """Advances the running resizes while this node is the master."""

    def __init__(self, *, cluster: ClusterService, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock

    async def run(self) -> None:
        """Advance each running resize while this node is the master, until cancelled."""
        since: dict[Resize, float] = {}
        while True:
            state, now = self._cluster.state, self._clock.monotonic()
            tables = state.tables.values() if self._cluster.is_master else ()
            running = {resize: table.definition for table in tables if (resize := table.definition.running_resize)}
            since = {resize: since.get(resize, now) for resize in running}
            for resize, source in running.items():
                await self._advance(state, source, resize, waited_s=now - since[resize])
            with trio.move_on_after(limits.MIRROR_POLL_S if running else math.inf):
                await self._cluster.wait_for(newer_than(state), timeout_s=math.inf)

    async def _advance(self, state: ClusterState, source: TableDefinition, resize: Resize, *, waited_s: float) -> None:
        """Submit the next step of a change in the number of shards of the table ``source``, if one is due.

        That is to abort after a failure, to seal the table (block its writes for the switch) once its rows are copied,
        or to unseal it after a timeout. ``waited_s`` is the time spent in the current step.
        """
        failure, missing = find_resize_failure(state, resize), describe_resize_wait(state, source)
        is_late = waited_s >= limits.RESIZE_SEAL_S
        if failure:
            logger.warning("resizing %s to %d shards failed: %s", source.name, resize.shards, failure)
        elif resize.is_sealed and is_late:
            logger.warning(
                "%s accepts writes again, and its switch to %d shards is postponed: %s",
                source.name,
                resize.shards,
                missing,
            )
        elif not resize.is_sealed and not missing and (resize.step == 0 or is_late):
            logger.info("the rows of %s are copied: switching to its %d new shards", source.name, resize.shards)
        else:
            return
        try:
            await self._cluster.submit(AdvanceResize(mirror_uuid=resize.mirror_uuid, step=resize.step, failure=failure))
        except CrateError as error:
            logger.info("could not advance the resize of %s, will retry: %s", source.name, error.message)
