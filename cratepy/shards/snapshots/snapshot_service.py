"""Wires together the repository and snapshot services of one node. This is the package's entry point.

::

    CREATE SNAPSHOT ─► cluster state ─► creation (master) ─► sending (nodes with the primaries) ─► repository
    RESTORE SNAPSHOT ─► cluster state ─► restoring (nodes that get the primaries) ◄─ repository
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import trio

from cratepy.clock import Clock
from cratepy.execution.commands.snapshots import SnapshotStatements
from cratepy.execution.results import Result
from cratepy.model.plan.plans import CreateSnapshotPlan, DropSnapshotPlan, PutRepositoryPlan, RestoreSnapshotPlan
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.snapshots.creation import SnapshotCreator
from cratepy.shards.snapshots.locations import RepositoryLocations
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.shards.snapshots.restoring import RestoreWatcher, ShardFetcher
from cratepy.shards.snapshots.sending import ShardSender
from cratepy.shards.snapshots.verification import RepositoryVerifier
from cratepy.storage.repository.layout import SnapshotHead

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.errors import CrateError
    from cratepy.storage.store import ShardStore

SnapshotPlan = PutRepositoryPlan | CreateSnapshotPlan | DropSnapshotPlan | RestoreSnapshotPlan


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
        self._repositories = Repositories(cluster=cluster, clock=clock, places=places, outside=outside)
        self._verifier = RepositoryVerifier(cluster=cluster, repositories=self._repositories, clock=clock)
        self._sender = ShardSender(cluster=cluster, store=store, workers=workers, repositories=self._repositories)
        self._creator = SnapshotCreator(cluster=cluster, repositories=self._repositories, clock=clock)
        self._watcher = RestoreWatcher(cluster=cluster)
        self._statements = SnapshotStatements(
            cluster=cluster, repositories=self._repositories, verifier=self._verifier, clock=clock
        )
        self.fetcher = ShardFetcher(
            cluster=cluster, store=store, workers=workers, repositories=self._repositories, clock=clock
        )

    async def run(self) -> None:
        """Register the request handlers and run the background tasks until cancelled."""
        self._verifier.register()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sender.run)
            nursery.start_soon(self._creator.run)
            nursery.start_soon(self._watcher.run)

    async def execute(self, plan: SnapshotPlan, user: str) -> Result:
        """Execute a repository or snapshot statement as ``user``. Raises CrateError."""
        match plan:
            case PutRepositoryPlan():
                return await self._statements.put_repository(plan)
            case CreateSnapshotPlan():
                return await self._statements.create_snapshot(plan)
            case DropSnapshotPlan():
                return await self._statements.drop_snapshot(plan)
            case RestoreSnapshotPlan():
                return await self._statements.restore_snapshot(plan, user)

    def list_snapshots(self, repository: str) -> Iterator[tuple[str, SnapshotHead | CrateError]]:
        """Return the snapshots of a repository for the system tables, each with its head or the error from reading it.

        Call on a worker thread. Raises RepositoryFailed.
        """
        return self._repositories.get_library(repository).heads()
