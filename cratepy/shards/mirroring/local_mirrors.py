"""Runs a :class:`ShardMirror` for each local primary of a mirror table, and reports their checkpoints to the master in
batches.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

import trio

from cratepy import limits
from cratepy.cluster.service import lowest_protocol_level, until_state
from cratepy.errors import CrateError
from cratepy.model.catalog.mirrors import MirrorSource
from cratepy.model.cluster.commands import MirrorReport, ReportMirrors
from cratepy.model.cluster.state import ClusterState, ShardRouting
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.model.cluster.view_dependencies import find_rollups_above
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.shards.mirroring.change_requests import ReadChanges, ShardChanges
from cratepy.shards.mirroring.shard_mirror import MirrorServices, ShardMirror
from cratepy.shards.primary.durability import Durability
from cratepy.shards.primary.primary_routing import newer_than
from cratepy.shards.primary.writer import PrimaryWriter

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

#: The mirrors of a node poll less often if together they would exceed this rate.
MIRROR_POLLS_PER_S: Final = 100


class LocalMirrors:
    """Starts and stops this node's shard mirrors to match the cluster state."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        clock: Clock,
        durability: Durability,
        fetch: Callable[[MirrorSource, ReadChanges], Awaitable[ShardChanges]],
        wait_visible_on_replicas: Callable[[Shard], Awaitable[bool]],
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._sources = TableFindings(lambda table: table.definition.mirror_of)
        self._clock = clock
        self._running: dict[Shard, ShardMirror] = {}
        #: Limits the pages in flight per subscription, so that a hanging publisher does not block other mirrors.
        self._page_limiters: WeakValueDictionary[str, trio.CapacityLimiter] = WeakValueDictionary()
        self._report_requested = trio.Event()
        self._services = MirrorServices(
            fetch=fetch,
            writer=PrimaryWriter(store=store, durability=durability, name="mirror"),
            wait_visible_on_replicas=wait_visible_on_replicas,
            request_report=lambda: self._report_requested.set(),
            may_stage=lambda: lowest_protocol_level(cluster) >= Capability.STAGED_SUBSCRIPTIONS,
            keeps_history=lambda name: (
                lowest_protocol_level(cluster) >= Capability.EXPIRY_BOUNDARIES
                and bool(find_rollups_above(cluster.state, name))
            ),
            poll_s=lambda: max(limits.MIRROR_POLL_S, len(self._running) / MIRROR_POLLS_PER_S),
        )

    async def run(self) -> None:
        """Start and stop mirrors as the cluster state requires and report their checkpoints, until cancelled.

        A mirror keeps copying the rows of another table into a local primary, for a subscription or a resize.
        """
        tasks = self._cluster.tasks
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tasks.repeat, Task.MIRROR_CHECKPOINTS, self._report_checkpoints)
            await tasks.repeat(Task.MIRROR_SCHEDULE, partial(self._apply_state, nursery))

    def _find_mirrored_primaries(self, state: ClusterState) -> dict[Shard, tuple[MirrorSource, ShardRouting]]:
        """Return the local primaries that should copy rows from another table, each with its source and routing.

        They belong to an enabled subscription or to a resize.
        """
        wanted = {}
        for uuid, source in self._sources.update(state.tables).items():
            if source is None or source.is_outdated:
                continue
            if source.subscription and not state.subscriptions[source.subscription].is_enabled:
                continue
            for routing in state.tables[uuid].routing:
                copy, primary = self._store.shard(uuid, routing.shard), routing.primary
                if copy is not None and primary is not None and primary.allocation_id == copy.allocation_id:
                    wanted[copy] = source, routing
        return wanted

    async def _apply_state(self, nursery: trio.Nursery) -> Pause:
        """Stop the mirrors that are no longer wanted or whose source or term changed, and start the missing ones.

        A mirror copies the rows of a source table into a local primary. Those that serve a resize are also told its
        current step.
        """
        state = self._cluster.state
        wanted = self._find_mirrored_primaries(state)
        terms = {copy: (source, routing.primary_term) for copy, (source, routing) in wanted.items()}
        for copy, mirror in list(self._running.items()):
            if terms.get(copy) != (mirror.source, mirror.primary_term):
                # Its last write must finish before a new mirror inspects the shard.
                await self._running.pop(copy).stop()
        for copy, (source, routing) in wanted.items():
            if copy not in self._running:
                pages = self._page_limiters.setdefault(
                    source.subscription, trio.CapacityLimiter(limits.MIRROR_PAGES_IN_FLIGHT)
                )
                self._running[copy] = ShardMirror(
                    copy,
                    source,
                    primary_term=routing.primary_term,
                    checkpoint=routing.mirrored,
                    pages=pages,
                    services=self._services,
                )
                nursery.start_soon(self._running[copy].run, self._cluster.tasks)
            resize = None if source.subscription else state.tables[source.uuid].definition.resize
            if resize is not None:
                self._running[copy].set_resize_step(resize.step)
        return until_state(self._cluster, newer_than(state))

    async def _report_checkpoints(self) -> Pause:
        """Send the changed checkpoints to the master. The next report is due after a while, or on request.

        A checkpoint records how far a local primary has copied the rows of another table.
        """
        self._report_requested = trio.Event()
        for mirror in self._running.values():
            mirror.record_lag(self._clock.wall_ms())
        tables = self._cluster.state.tables
        reports = tuple(
            MirrorReport(copy.table_uuid, copy.shard, mirror.primary_term, mirror.checkpoint)
            for copy, mirror in self._running.items()
            if copy.table_uuid in tables and tables[copy.table_uuid].routing[copy.shard].mirrored != mirror.checkpoint
        )
        if reports:
            try:
                await self._cluster.submit(ReportMirrors(reports))
            except CrateError as error:
                return Pause(limits.SHARD_RETRY_S, error=error)
        return Pause(limits.MIRROR_CHECKPOINT_S, self._report_requested.wait)
