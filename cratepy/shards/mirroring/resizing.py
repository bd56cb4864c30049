"""Drives resizes, which change the number of shards of a table or partition, and rewrites, which change its schema.

The statement starts a resize and waits for it. The master advances it through the steps of
:mod:`cratepy.cluster.metadata.resizes`.
"""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.clock import Clock
from cratepy.cluster.metadata.resizes import describe_resize_wait, find_leader, find_resize_failure
from cratepy.errors import CrateError
from cratepy.model.catalog.mirrors import Resize
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import AdvanceResize
from cratepy.model.cluster.state import ClusterState
from cratepy.shards.primary.primary_routing import newer_than
from cratepy.shards.primary.write_barrier import wait_for_earlier_writes

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)


class Resizer:
    """Advances the running resizes while this node is the master."""

    def __init__(self, *, cluster: ClusterService, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        #: The tasks that wait for the writes to a rewritten table, by the step of the rewrite that they wait in.
        self._waiting: dict[Resize, trio.CancelScope] = {}

    async def run(self) -> None:
        """Advance each running resize while this node is the master, until cancelled."""
        since: dict[Resize, float] = {}
        async with trio.open_nursery() as nursery:
            while True:
                state, now = self._cluster.state, self._clock.monotonic()
                tables = (table.definition for table in (state.tables.values() if self._cluster.is_master else ()))
                running = {
                    resize: table
                    for table in tables
                    if (resize := table.running_resize) and find_leader(state, table) is table
                }
                since = {resize: since.get(resize, now) for resize in running}
                for resize in [resize for resize in self._waiting if resize not in running]:
                    self._waiting[resize].cancel()
                for resize, source in running.items():
                    await self._advance(state, source, resize, nursery, waited_s=now - since[resize])
                with trio.move_on_after(limits.MIRROR_POLL_S if running else math.inf):
                    await self._cluster.wait_for(newer_than(state), timeout_s=math.inf)

    async def _advance(
        self, state: ClusterState, source: TableDefinition, resize: Resize, nursery: trio.Nursery, *, waited_s: float
    ) -> None:
        """Submit the next step of the resize or rewrite of the table ``source``, if one is due.

        That is to abort after a failure, to seal the table (block its writes for the switch) once its rows are copied,
        or to unseal it after a timeout. ``waited_s`` is the time spent in the current step.
        """
        failure, missing = find_resize_failure(state, source), describe_resize_wait(state, source)
        is_late = waited_s >= limits.RESIZE_SEAL_S
        is_copied = not missing and (resize.step == 0 or is_late)
        command = AdvanceResize(mirror_uuid=resize.mirror_uuid, step=resize.step, failure=failure)
        if failure:
            logger.warning("replacing the shards of %s failed: %s", source.name, failure)
        elif resize.holds_writes and not resize.is_sealed and is_late:
            logger.warning("%s accepts writes again: the running ones did not end in time for its switch", source.name)
            command = replace(command, holds_writes=False)
        elif resize.is_sealed and is_late:
            logger.warning(
                "%s accepts writes again, and its switch to new shards is postponed: %s",
                source.name,
                missing or "it took too long",
            )
        elif resize.is_sealed or not (is_copied or resize.holds_writes):
            return
        elif source.rewrite is None:
            logger.info("the rows of %s are copied: switching to its %d new shards", source.name, resize.shards)
        else:
            if resize not in self._waiting:
                self._waiting[resize] = trio.CancelScope()
                nursery.start_soon(self._advance_after_writes, source, resize, command)
            return
        await self._submit(source, command)

    async def _advance_after_writes(self, source: TableDefinition, resize: Resize, seal: AdvanceResize) -> None:
        """Wait for the running writes to a rewritten table, and then hold back new ones or, if they are held, seal it.

        The first wait lets a long statement end before any other has to wait for it.
        """
        with self._waiting[resize]:
            await wait_for_earlier_writes(self._cluster, source.uuid)
            await self._submit(source, seal if resize.holds_writes else replace(seal, holds_writes=True))
        del self._waiting[resize]

    async def _submit(self, source: TableDefinition, command: AdvanceResize) -> None:
        """Submit a step of a resize. A failure is only logged, because the step is still due in the next round."""
        try:
            await self._cluster.submit(command)
        except CrateError as error:
            logger.info("could not advance the resize of %s, will retry: %s", source.name, error.message)
