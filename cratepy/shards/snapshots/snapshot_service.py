"""Wires together the repository and snapshot services of one node. This is the package's entry point.

::

    CREATE SNAPSHOT ─► cluster state ─► creation (master) ─► sending (nodes with the primaries) ─► repository
    RESTORE SNAPSHOT ─► cluster state ─► restoring (nodes that get the primaries) ◄─ repository
    VERIFY SNAPSHOT ─► integrity (the handler node) ◄─ repository
    DROP SNAPSHOT ─► cleanups (the handler node, later the master) ─► repository
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import trio

from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.runtime.background import Task
from cratepy.runtime.clock import Clock
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.snapshots.cleanups import RepositoryCleaner
from cratepy.shards.snapshots.cold_damage import ColdDamage
from cratepy.shards.snapshots.creation import SnapshotCreator
from cratepy.shards.snapshots.identities import RepositoryIdentities
from cratepy.shards.snapshots.integrity import SnapshotVerifier
from cratepy.shards.snapshots.locations import RepositoryLocations
from cratepy.shards.snapshots.outages import Outages
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.shards.snapshots.restoring import RestoreWatcher, ShardFetcher
from cratepy.shards.snapshots.sending import ShardSender
from cratepy.shards.snapshots.verification import RepositoryVerifier
from cratepy.storage.repository.layout import SnapshotHead

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.errors import CrateError
    from cratepy.storage.store import ShardStore


class SnapshotService:
    """Owns a node's repositories and its snapshot and restore tasks."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        workers: Workers,
        clock: Clock,
        places: RepositoryLocations,
        outside: ExternalAccessPolicy,
    ) -> None:
        self.repositories = repositories = Repositories(cluster=cluster, clock=clock, places=places, outside=outside)
        self.verifier = RepositoryVerifier(cluster=cluster, repositories=repositories, clock=clock)
        self.identities = identities = RepositoryIdentities(cluster=cluster, repositories=repositories, clock=clock)
        self.damage = damage = ColdDamage(cluster=cluster, repositories=repositories, identities=identities)
        self.integrity = SnapshotVerifier(cluster=cluster, repositories=repositories, damage=damage, clock=clock)
        self.cleaner = RepositoryCleaner(cluster=cluster, repositories=repositories, identities=identities, clock=clock)
        self._tasks = cluster.tasks
        outages = Outages(cluster)
        self._sender = ShardSender(
            cluster=cluster,
            store=store,
            workers=workers,
            repositories=repositories,
            identities=identities,
            damage=damage,
            outages=outages,
        )
        self._creator = SnapshotCreator(
            cluster=cluster,
            repositories=repositories,
            identities=identities,
            outages=outages,
            cleaner=self.cleaner,
            clock=clock,
        )
        self._watcher = RestoreWatcher(cluster=cluster)
        self.fetcher = ShardFetcher(
            cluster=cluster,
            store=store,
            workers=workers,
            repositories=repositories,
            identities=identities,
            damage=damage,
            outages=outages,
            clock=clock,
        )

    async def run(self) -> None:
        """Register the request handlers and run the background tasks until cancelled."""
        self.verifier.register()
        self.integrity.register()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sender.run)
            nursery.start_soon(self._creator.run)
            nursery.start_soon(self._watcher.run)
            nursery.start_soon(self.cleaner.run)
            nursery.start_soon(self.damage.run)
            nursery.start_soon(self._tasks.repeat, Task.REPOSITORY_ADOPTION, self.identities.adopt_all)

    def list_snapshots(self, repository: str) -> Iterator[tuple[str, SnapshotHead | CrateError]]:
        """Return the snapshots of a repository for the system tables, each with its head or the error from reading it.

        Call on a worker thread. Raises RepositoryFailed.
        """
        return self.repositories.get_library(repository).heads()
