"""Wires together what a node does for cold partitions. This is the package's entry point.

::

    MOVE TO, or a policy ─► cluster state ─► transfers (the nodes of the primaries) ◄─► repository
    a cold partition is dropped or local again ─► cluster state ─► releases (the master) ─► repository
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from cratepy.cluster.metadata.cold_moves import find_next_phase
from cratepy.cluster.service import until_state
from cratepy.errors import StoreUnavailable
from cratepy.model.cluster.commands import AdvanceMoves
from cratepy.model.cluster.state import TableState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.shards.cold.cache_maintenance import CacheMaintenance
from cratepy.shards.cold.copy_checks import CopyChecks
from cratepy.shards.cold.releases import ColdReleases
from cratepy.shards.cold.scrubbing import ColdScrubber
from cratepy.shards.cold.transfers import ShardTransfers
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.snapshots.creation import other_than
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.storage.repository.object_store import ObjectMissing

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.store import ShardStore


class ColdService:
    """Gives the node's cold copies their repositories, and runs the background tasks of moves and of the cache."""

    def __init__(
        self, *, cluster: ClusterService, store: ShardStore, workers: Workers, snapshots: SnapshotService, clock: Clock
    ) -> None:
        self._cluster = cluster
        self._reader = store.cold
        self._repositories, self._damage = snapshots.repositories, snapshots.damage
        self._copies = CopyChecks(cluster=cluster, snapshots=snapshots, clock=clock)
        self._releases = ColdReleases(cluster=cluster, snapshots=snapshots, copies=self._copies)
        self._scrubber = ColdScrubber(cluster=cluster, snapshots=snapshots, clock=clock)
        self._transfers = ShardTransfers(
            cluster=cluster, store=store, workers=workers, snapshots=snapshots, copies=self._copies
        )
        self._moving = TableFindings(_is_moving)
        self._cache = CacheMaintenance(cluster=cluster, store=store, workers=workers)
        self._reader.read_range = self._read_range
        self._reader.on_damage = lambda file: self._damage.suspect(file.repository, file.object_name)
        self._reader.while_waiting = workers.replace_waiting_thread

    async def run(self) -> None:
        """Run the background tasks until cancelled."""
        tasks = self._cluster.tasks
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._transfers.run)
            nursery.start_soon(tasks.repeat, Task.COLD_MOVES, self._advance_moves)
            nursery.start_soon(tasks.repeat, Task.COLD_RELEASES, self._releases.release_due)
            nursery.start_soon(tasks.repeat, Task.COLD_SCRUB, self._scrubber.scrub_next)
            nursery.start_soon(tasks.repeat, Task.COLD_COPY_CHECK, self._copies.check_due)
            await self._cache.run()

    def _read_range(self, repository: str, name: str, start: int, size: int) -> bytes:
        try:
            return self._repositories.get_library(repository).store.read_range(name, start, size)
        except ObjectMissing:
            self._damage.suspect(repository, name)
            raise StoreUnavailable(f"[{repository}] does not find {name}") from None

    async def _advance_moves(self) -> Pause:
        """Take the steps that no report brings about: they wait for replicas, a snapshot or a lost node."""
        state = self._cluster.state
        tables = (state.tables[uuid] for uuid in self._moving.update(state.tables))
        due = tuple(
            table.definition.uuid
            for table in tables
            if table.definition.cold is not None and find_next_phase(state, table) != table.definition.cold.phase
        )
        if due:
            await self._cluster.submit(AdvanceMoves(table_uuids=due))
        return until_state(self._cluster, other_than(state))


def _is_moving(table: TableState) -> bool:
    return table.definition.cold is not None and table.definition.cold.phase != "cold"
