"""Restores shards: downloads the files of a restored table's initial primaries from the repository.

A download waits for a repository that is unavailable, and then continues at the same offset.

The resulting directory is then opened like that of any other copy. If a copy cannot be restored here, the master
assigns it to another node as usual. If no node can restore it, :class:`RestoreWatcher` ends the restore and all of its
tables are dropped.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.cluster.metadata.restores import find_unassigned_shard, restore_outcome
from cratepy.cluster.service import until_state
from cratepy.errors import RepositoryFailed, StaleRouting
from cratepy.model.catalog.cold_tier import ColdTier
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import EndRestore
from cratepy.model.cluster.snapshots import RunningRestore
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.shards.lifecycle.early_copies import Assignment
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.snapshots.cold_damage import ColdDamage
from cratepy.shards.snapshots.creation import other_than
from cratepy.shards.snapshots.identities import RepositoryIdentities
from cratepy.shards.snapshots.outages import Outages
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.shards.snapshots.restored_placement import DiskSpace
from cratepy.storage.manifest import Manifest, decode_payload
from cratepy.storage.repository import cold_files
from cratepy.storage.repository.layout import SnapshotContents, SnapshotLibrary
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing
from cratepy.storage.repository.transfer import FileReader, ShardFile, open_file, restored_manifest, shard_files

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

#: How long a shard of a restore may have no eligible node, and how often that is checked.
RESTORE_PLACE_WAIT_S: Final = 60.0
RESTORE_LOOK_S: Final = 5.0


class ShardFetcher:
    """Downloads the files of the shards that are restored onto this node."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        workers: Workers,
        repositories: Repositories,
        identities: RepositoryIdentities,
        damage: ColdDamage,
        outages: Outages,
        clock: Clock,
    ) -> None:
        self._outages = outages
        self._cluster = cluster
        self._store = store
        self._workers = workers
        self._repositories = repositories
        self._identities = identities
        self._damage = damage
        self._clock = clock
        self._slots = trio.CapacityLimiter(limits.REPOSITORY_THREADS_MAX)
        #: The snapshot contents that were read last, with the snapshot's key. All shards of a restore need the same
        #: ones.
        self._contents: tuple[str, SnapshotContents] | None = None
        self._reading = trio.Lock()

    async def fetch(self, definition: TableDefinition, assignment: Assignment) -> None:
        """Download the copy's files from the repository into its directory.

        Raises StaleRouting if the copy is no longer wanted, and CrateError or OSError if the download fails.
        """
        async with self._slots:
            source = definition.restored_from
            assert source is not None
            restore = self._cluster.state.restores.get(source.restore_id)
            if restore is None or not restore.is_running:
                raise StaleRouting(f"restore {source.restore_id} has ended")
            if (cold := definition.cold) is not None:
                await self._hold_cold_files(restore, cold, decode_payload(cold.manifests[assignment.shard]))
                return
            library = await self._repositories.run_in_thread(self._repositories.get_library, restore.repository)
            manifest = await self._find_manifest(library, restore, source.table_uuid, assignment.shard)
            await self._download(library, restore, manifest, assignment)

    async def measure_disk(self) -> DiskSpace | None:
        """Return the space of the disk onto which this node restores shards, or None if it holds none."""
        node = self._cluster.state.nodes.get(self._cluster.node_id)
        if node is None or not node.is_data:
            return None
        measure = partial(self._store.cold.cache.files.space, self._store.path)
        return DiskSpace(*await self._workers.run_file_io(measure))

    async def _hold_cold_files(self, restore: RunningRestore, cold: ColdTier, manifest: Manifest) -> None:
        """Restore a shard that stays cold, whose files only have to be usable and to outlive the snapshot."""
        retries = self._outages.retries_of(restore.id)
        store = (await retries.run(self._identities.open, restore.repository)).store
        hold = partial(cold_files.hold_from_snapshot, store, cold.id, cold.holder, snapshot_key=restore.snapshot_key)
        await retries.run(self._repositories.run_in_thread, hold)
        await retries.run(self._repositories.run_read, cold_files.check_files, store, manifest)
        await retries.run(self._damage.check_shard, restore.repository, manifest)

    async def _find_manifest(
        self, library: SnapshotLibrary, restore: RunningRestore, table_uuid: str, shard: int
    ) -> Manifest:
        """Return a shard's manifest from the snapshot's cached contents. Raise RepositoryFailed if it is absent."""
        retries = self._outages.retries_of(restore.id)
        async with self._reading:
            if self._contents is None or self._contents[0] != restore.snapshot_key:
                self._contents = (
                    restore.snapshot_key,
                    await retries.run(self._repositories.run_read, _read_contents, library, restore),
                )
            contents = self._contents[1]
        for manifest in contents.shards:
            if (manifest.table_uuid, manifest.shard) == (table_uuid, shard):
                return manifest
        raise RepositoryFailed(f"snapshot [{restore.snapshot}] does not have shard {shard} of the table")

    async def _download(
        self, library: SnapshotLibrary, restore: RunningRestore, manifest: Manifest, assignment: Assignment
    ) -> None:
        """Download a shard's missing files and install them as a new shard copy, which is abandoned on failure."""
        shard_key = (assignment.table_uuid, assignment.shard)
        restored = restored_manifest(manifest, table_uuid=assignment.table_uuid)
        incoming = self._store.receive_copy(*shard_key, assignment.allocation_id, restored)
        pace = self._repositories.make_rate_limiter(restore.repository, "max_restore_bytes_per_sec")

        retries = self._outages.retries_of(restore.id)

        def fetch_piece(file: ShardFile, reader: FileReader) -> None:
            if assignment.table_uuid not in self._cluster.state.tables:
                raise StaleRouting("the table was dropped")
            piece = reader.read()
            pace(len(piece))
            incoming.add(file.name, piece)

        async def fetch(file: ShardFile) -> None:
            reader = open_file(library.store, file)
            try:
                while not reader.is_done:
                    await retries.run(self._repositories.run_transfer, restore.repository, fetch_piece, file, reader)
            except ObjectDamaged:
                mark = self._repositories.mark_damaged
                await retries.run(self._repositories.run_in_thread, mark, restore.repository, file.object)
                await self._damage.examine_for_partitions(file.object)
                raise

        try:
            wanted = set(await self._workers.run_file_io(incoming.missing_files))
            files = [file for file in shard_files(manifest) if file.name in wanted]
            await self._repositories.transfer_all(fetch, files)
            file_id = bytes.fromhex(self._clock.new_id().replace("-", ""))
            await self._workers.run_file_io(lambda: incoming.finish(file_id=file_id))
        except BaseException:
            # The next attempt creates another copy, possibly on another node.
            with trio.CancelScope(shield=True):
                await self._workers.run_file_io(incoming.abandon)
            raise


def _read_contents(library: SnapshotLibrary, restore: RunningRestore) -> SnapshotContents:
    """Read the contents of the snapshot being restored. Raise RepositoryFailed if it has been deleted."""
    try:
        return library.contents(library.head(restore.snapshot_key))
    except ObjectMissing:
        raise RepositoryFailed(
            f"snapshot [{restore.snapshot}] is not in repository [{restore.repository}] any more"
        ) from None


class RestoreWatcher:
    """The background task on the master that ends a restore once it has succeeded or cannot succeed."""

    def __init__(self, *, cluster: ClusterService) -> None:
        self._cluster = cluster
        #: For each restore with a shard that no node may hold, the time at which that was first noticed.
        self._unassignable_since: dict[str, float] = {}
        #: The term in which this node, as the master, noticed them.
        self._term = 0

    async def run(self) -> None:
        """While this node is the master, record the end of each restore that completes or fails, until cancelled.

        Restores are checked after each change of the cluster state. One fails if a shard stays unassignable for too
        long.
        """
        await self._cluster.tasks.repeat(Task.RESTORE_WATCH, self._check_all)

    async def _check_all(self) -> Pause:
        state, tasks = self._cluster.state, self._cluster.tasks
        running = {_describe(restore): restore for restore in state.restores.values() if restore.is_running}
        known = self._unassignable_since if self._term == state.coordination.term else {}
        self._unassignable_since = {
            restore.id: known[restore.id] for restore in running.values() if restore.id in known
        }
        self._term = state.coordination.term
        tasks.forget_other_subjects(Task.RESTORE_WATCH, running)
        errors = [
            await tasks.try_once(Task.RESTORE_WATCH, partial(self._end_if_over, state, restore), subject)
            for subject, restore in running.items()
        ]
        if any(error is not None for error in errors):
            return Pause(limits.SNAPSHOT_RETRY_S)
        wait_s = RESTORE_LOOK_S if self._unassignable_since else float("inf")
        return until_state(self._cluster, other_than(state), wait_s)

    async def _end_if_over(self, state: ClusterState, restore: RunningRestore) -> None:
        """Record the end of a restore in the cluster state, if it is complete or cannot succeed."""
        reason = restore_outcome(state, restore)
        if reason is None:
            reason = self._check_unassignable(state, restore)
        if reason is not None:
            outcome = reason or "all shards are restored"
            logger.info("restore of [%s:%s]: %s", restore.repository, restore.snapshot, outcome)
            await self._cluster.submit(EndRestore(id=restore.id, reason=reason))

    def _check_unassignable(self, state: ClusterState, restore: RunningRestore) -> str | None:
        """Return the reason to abort the restore if one of its shards has been unassignable for too long, otherwise
        None.
        """
        shard = find_unassigned_shard(state, restore)
        if shard is None:
            self._unassignable_since.pop(restore.id, None)
            return None
        since = self._unassignable_since.setdefault(restore.id, trio.current_time())
        if trio.current_time() - since < RESTORE_PLACE_WAIT_S:
            return None
        return f"no node may have {shard}: disks may be too full, or settings of allocation forbid it"


def _describe(restore: RunningRestore) -> str:
    return f"restore {restore.id} of [{restore.repository}:{restore.snapshot}]"
