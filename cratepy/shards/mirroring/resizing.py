"""Drives resizes, which change the number of shards of a table or partition, and rewrites, which change its schema.

The statement starts a resize and waits for it. The master advances it through the steps of
:mod:`cratepy.cluster.metadata.resizes`.
"""

from __future__ import annotations

import logging
import math
from functools import partial
from typing import TYPE_CHECKING, Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.metadata.resizes import describe_resize_wait, find_leader, find_resize_failure, is_rewrite_blocked
from cratepy.cluster.service import until_state
from cratepy.model.catalog.mirrors import Resize
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import AdvanceResize
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.shards.primary.primary_routing import newer_than
from cratepy.shards.primary.write_barrier import wait_for_earlier_writes
from cratepy.shards.transactions.barriers import list_shards
from cratepy.shards.transactions.draining import drain_shards

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: The longest seal while the last changes may be crossing a thin link. Writes wait twice as long before they fail.
RESIZE_SLOW_SEAL_S: Final = 30.0


class Resizer:
    """Advances the running resizes while this node is the master."""

    def __init__(self, *, cluster: ClusterService, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        #: The tasks that wait for the writes to a table, by the step of the resize or rewrite that they wait in.
        self._waiting: dict[Resize, trio.CancelScope] = {}
        #: When this node first saw each resize in its current step, as the master of ``_term``.
        self._since: dict[Resize, float] = {}
        #: When this node first saw that each rewrite was blocked, by the uuid of its mirror.
        self._blocked_since: dict[str, float] = {}
        self._term = 0
        self._resized = TableFindings(lambda table: table.definition.running_resize)

    async def run(self) -> None:
        """Advance each running resize while this node is the master, until cancelled."""
        async with trio.open_nursery() as nursery:
            await self._cluster.tasks.repeat(Task.RESIZES, partial(self._advance_all, nursery))

    async def _advance_all(self, nursery: trio.Nursery) -> Pause:
        state, now, tasks = self._cluster.state, self._clock.monotonic(), self._cluster.tasks
        tables = (state.tables[uuid].definition for uuid in self._resized.update(state.tables))
        running = {
            resize: table for table in tables if (resize := table.running_resize) and find_leader(state, table) is table
        }
        if self._term != state.coordination.term:
            self._term, self._since, self._blocked_since = state.coordination.term, {}, {}
        self._since = {resize: self._since.get(resize, now) for resize in running}
        blocked = (resize.mirror_uuid for resize, table in running.items() if is_rewrite_blocked(state, table))
        self._blocked_since = {uuid: self._blocked_since.get(uuid, now) for uuid in blocked}
        for resize in [resize for resize in self._waiting if resize not in running]:
            self._waiting[resize].cancel()
        for resize, source in running.items():
            advance = partial(self._advance, state, source, resize, nursery, waited_s=now - self._since[resize])
            await tasks.try_once(Task.RESIZES, advance, _describe(source))
        tasks.forget_other_subjects(Task.RESIZES, set(map(_describe, running.values())))
        return until_state(self._cluster, newer_than(state), limits.MIRROR_POLL_S if running else math.inf)

    async def _advance(
        self, state: ClusterState, source: TableDefinition, resize: Resize, nursery: trio.Nursery, *, waited_s: float
    ) -> None:
        """Submit the next step of the resize or rewrite of the table ``source``, if one is due.

        That is to abort after a failure, to seal the table (block its writes for the switch) once its rows are copied,
        or to unseal it after a timeout. ``waited_s`` is the time spent in the current step.
        """
        now = self._clock.monotonic()
        failure = find_resize_failure(state, source, blocked_s=now - self._blocked_since.get(resize.mirror_uuid, now))
        missing = describe_resize_wait(state, source)
        if resize.is_sealed and waited_s < RESIZE_SLOW_SEAL_S:
            waited_s = self._cluster.transport.measure_silence_of_all(waited_s)
        # A blocked rewrite cannot switch, so it lets the writes to the other partitions go on at once.
        is_late = waited_s >= limits.RESIZE_SEAL_S or resize.mirror_uuid in self._blocked_since
        is_copied = not missing and (resize.step == 0 or is_late)
        command = AdvanceResize(mirror_uuid=resize.mirror_uuid, step=resize.step, failure=failure)
        if failure:
            logger.warning("replacing the shards of %s failed: %s", source.name, failure)
        elif resize.holds_writes and not resize.is_sealed and is_late:
            reason = missing or "the running ones did not end in time for its switch"
            logger.warning("%s accepts writes again: %s", source.name, reason)
            command = replace(command, holds_writes=False)
        elif resize.is_sealed and is_late:
            logger.warning(
                "%s accepts writes again, and its switch to new shards is postponed: %s",
                source.name,
                missing or "it took too long",
            )
        elif resize.is_sealed or not (is_copied or resize.holds_writes):
            return
        else:
            if resize not in self._waiting:
                self._waiting[resize] = trio.CancelScope()
                nursery.start_soon(self._advance_after_writes, source, resize, command)
            return
        await self._cluster.submit(command)

    async def _advance_after_writes(self, source: TableDefinition, resize: Resize, seal: AdvanceResize) -> None:
        """Wait for the running writes to a rewritten table, and then hold back new ones or, if they are held, seal it.

        The first wait lets a long statement end before any other has to wait for it. A resize waits only for open
        transactions, because a statement can go on with the new shards.
        """

        async def advance() -> None:
            if source.rewrite is None:
                logger.info("the rows of %s are copied: switching to its %d new shards", source.name, resize.shards)
                await drain_shards(self._cluster, list_shards(self._cluster.state, [source.uuid]))
                await self._cluster.submit(seal)
                return
            await wait_for_earlier_writes(self._cluster, source.uuid)
            await self._cluster.submit(seal if resize.holds_writes else replace(seal, holds_writes=True))

        with self._waiting[resize]:
            await self._cluster.tasks.complete(Task.RESIZES, advance, f"the writes to {_describe(source)}")
        del self._waiting[resize]


def _describe(source: TableDefinition) -> str:
    return f"table {source.name} ({source.uuid})"
