"""Builds and starts the services that look after a node's shard copies. This is the package's entry point."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import trio

from cratepy.cluster.service import ClusterService
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.resources.scheduler import Scheduler
from cratepy.runtime.clock import Clock
from cratepy.shards.cold.cold_service import ColdService
from cratepy.shards.lifecycle.build_problems import BuildProblems
from cratepy.shards.lifecycle.file_release import FileReleaser
from cratepy.shards.lifecycle.indexing import build_requested_indexes
from cratepy.shards.lifecycle.invalid_indexes import keep_recording_failures
from cratepy.shards.lifecycle.lifecycle import ShardLifecycle
from cratepy.shards.lifecycle.refresh import Refresher
from cratepy.shards.lifecycle.scrubbing import Scrubber
from cratepy.shards.lifecycle.summarizing import summarize_idle_copies
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.mirroring.change_requests import ConvertRows
from cratepy.shards.mirroring.mirror_service import MirrorService
from cratepy.shards.primary.durability import Durability
from cratepy.shards.readers import ShardReaders
from cratepy.shards.reading.checkpoint_requests import CHECKPOINTS, CheckpointRequest, report_checkpoints
from cratepy.shards.reading.searchable_copies import SearchableCopies
from cratepy.shards.replication.history_guard import HistoryGuard
from cratepy.shards.replication.replicator import Replicator
from cratepy.shards.snapshots.locations import RepositoryLocations
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.shards.transactions.barriers import CommitBarrier
from cratepy.shards.transactions.draining import DrainedShards
from cratepy.shards.transactions.evictions import register_evictions
from cratepy.shards.transactions.service import Transactions
from cratepy.storage.store import ShardStore


class ShardServices:
    """A node's shard services, with the thread pools and the durability tracker that they share with statements."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        clock: Clock,
        readers: ShardReaders,
        places: RepositoryLocations,
        outside: ExternalAccessPolicy,
        convert_rows: ConvertRows,
        release_inputs: Callable[[], None],
        scheduler: Scheduler | None = None,
    ) -> None:
        self.store = store
        self._tasks = cluster.tasks
        self.workers = workers = Workers(scheduler)
        self.durability = durability = Durability(store)
        self.transactions = Transactions(cluster=cluster, store=store, durability=durability, clock=clock)
        self.copies = SearchableCopies(cluster=cluster, store=store)
        self.copies.find_view = self.transactions.pins.find_view
        drafts = self.transactions.drafts
        self._commit_barrier = CommitBarrier(cluster=cluster, store=store, durability=durability, drafts=drafts)
        self._drained = DrainedShards(cluster, drafts)
        self.snapshots = SnapshotService(
            cluster=cluster, store=store, workers=workers, clock=clock, places=places, outside=outside
        )
        guard = HistoryGuard(cluster=cluster, store=store, workers=workers)
        self.lifecycle = ShardLifecycle(
            cluster=cluster,
            store=store,
            workers=workers,
            readers=readers,
            clock=clock,
            fetch=self.snapshots.fetcher.fetch,
            guard=guard,
        )
        self.replicator = Replicator(
            cluster=cluster,
            store=store,
            workers=workers,
            readers=readers,
            durability=durability,
            clock=clock,
            guard=guard,
        )
        self.mirrors = MirrorService(
            cluster=cluster,
            store=store,
            copies=self.copies,
            durability=durability,
            clock=clock,
            outside=outside,
            wait_visible_on_replicas=self.replicator.wait_visible_on_replicas,
            convert_rows=convert_rows,
        )
        self._cold = ColdService(cluster=cluster, store=store, workers=workers, snapshots=self.snapshots, clock=clock)
        self._cluster = cluster
        self.build_problems = BuildProblems(cluster, clock)
        self._refresher = Refresher(
            tasks=cluster.tasks,
            store=store,
            workers=workers,
            clock=clock,
            on_failed=self.lifecycle.on_failed,
            on_round=self.build_problems.update,
            backlog=self.lifecycle.backlog,
        )
        self._scrubber = Scrubber(tasks=cluster.tasks, store=store, clock=clock)
        self._file_releaser = FileReleaser(tasks=cluster.tasks, store=store, clock=clock, release_inputs=release_inputs)

    def start(self, nursery: trio.Nursery) -> None:
        """Start the background tasks of all services in ``nursery``."""
        self.build_problems.start()
        self._cluster.transport.register(CHECKPOINTS, CheckpointRequest, partial(report_checkpoints, self.store))
        self.transactions.register()
        self._commit_barrier.register()
        self._drained.register()
        register_evictions(self._cluster, self.transactions)
        nursery.start_soon(self.transactions.run)
        nursery.start_soon(self.replicator.run)
        nursery.start_soon(self.lifecycle.run)
        nursery.start_soon(self.snapshots.run)
        nursery.start_soon(self._cold.run)
        nursery.start_soon(self.mirrors.run)
        nursery.start_soon(self._refresher.run)
        nursery.start_soon(self._scrubber.run)
        nursery.start_soon(keep_recording_failures, self._cluster)
        nursery.start_soon(summarize_idle_copies, self._tasks, self.store)
        nursery.start_soon(self._file_releaser.run)
        nursery.start_soon(build_requested_indexes, self._tasks, self.store.column_indexes)
