"""Finds out which good snapshots a repository really has, and corrects the cluster state's record of the last one.

The end of a snapshot is recorded at once. Only the repository can tell that a snapshot has been dropped or damaged
since, or that it was taken by an earlier version.
"""

from __future__ import annotations

import functools
from collections.abc import Callable

from cratepy.cluster.metadata.snapshots import get_repository
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import CrateError, RepositoryFailed
from cratepy.model.cluster.commands import CorrectLastGood
from cratepy.model.cluster.snapshot_policies import (
    BackupOutcomes,
    GoodSnapshot,
    OwnSnapshot,
    SnapshotPolicy,
    find_last_good,
)
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.storage.repository.layout import (
    SnapshotLibrary,
    damage_mark,
    data_names,
    head_key,
    snapshot_id_of,
    snapshot_name_of,
)
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing
from cratepy.support.stored_times import is_in_future


class Inventory:
    """Lists the snapshots that this cluster has taken in a repository. One task uses it at a time."""

    def __init__(self, cluster: ClusterService, snapshots: SnapshotService) -> None:
        self._cluster, self._repositories, self._integrity = cluster, snapshots.repositories, snapshots.integrity
        self._identities = snapshots.identities
        #: For the keys of the last listing, the start of this cluster's complete snapshots, and None for the others.
        self._starts: dict[str, int | None] = {}

    async def survey(self, repository: str) -> None:
        """Correct the records of the last good snapshots of a repository and of its policies. Raises CrateError."""
        if lowest_protocol_level(self._cluster) < Capability.SNAPSHOT_POLICIES:
            return
        if not get_repository(self._cluster.state, repository).identity:
            # Until it has one, the record of a good snapshot is what tells the repository from an empty directory.
            await self._identities.open(repository)
        state = self._cluster.state
        recorded = state.backups.get(repository, BackupOutcomes()).last_good
        policies = [candidate for candidate in state.snapshot_policies.values() if candidate.repository == repository]
        found, *of_policies = await self._repositories.run_read(self._find_last_good, repository, policies)
        if found != recorded:
            await self._cluster.submit(CorrectLastGood(repository=repository, recorded=recorded, found=found))
        for policy, last_good in zip(policies, of_policies, strict=True):
            if last_good != policy.outcomes.last_good:
                await self.list_own(policy)

    async def list_own(self, policy: SnapshotPolicy) -> list[OwnSnapshot]:
        """Return the snapshots that provably are the policy's, and correct its record of the last good one.

        Raises CrateError if the repository cannot be read.
        """
        snapshots = await self._repositories.run_read(self._read_own, policy)
        last = find_last_good(snapshots)
        recorded, found = policy.outcomes.last_good, None if last is None else GoodSnapshot(last.name, last.started_ms)
        if found != recorded:
            await self._cluster.submit(
                CorrectLastGood(repository=policy.repository, policy_id=policy.id, recorded=recorded, found=found)
            )
        return snapshots

    async def is_damaged(self, repository: str, name: str) -> bool:
        """Return True if the snapshot is known to be damaged, and False if it is not or the repository cannot tell."""

        def find_out() -> bool:
            library = self._repositories.get_library(repository)
            return not all(map(self._make_damage_test(repository, library), library.head_keys_named(name)))

        try:
            return await self._repositories.run_read(find_out)
        except CrateError:
            return False

    def _find_last_good(self, repository: str, policies: list[SnapshotPolicy]) -> list[GoodSnapshot | None]:
        """Return the good snapshot that started last in the repository, followed by that of each policy."""
        library = self._repositories.get_library(repository)
        self._starts = {
            key: self._starts[key] if key in self._starts else self._read_start(library, key)
            for key in library.head_keys()
        }
        is_intact = functools.cache(self._make_damage_test(repository, library))
        complete = sorted(((ms, key) for key, ms in self._starts.items() if ms is not None), reverse=True)
        now_ms = self._cluster.time.wall_ms()
        complete.sort(key=lambda start: is_in_future(start[0], now_ms))  # Those would hide all newer snapshots.
        cluster_uuid = self._cluster.state.coordination.cluster_uuid

        def find(policy: SnapshotPolicy | None) -> GoodSnapshot | None:
            for started_ms, key in complete:
                name, snapshot_id = snapshot_name_of(key), snapshot_id_of(key)
                is_own = policy is None or snapshot_id == policy.derive_snapshot_id(name, cluster_uuid=cluster_uuid)
                if is_own and is_intact(key):
                    return GoodSnapshot(name, started_ms)
            return None

        return [find(policy) for policy in (None, *policies)]

    def _read_start(self, library: SnapshotLibrary, key: str) -> int | None:
        """Return when a snapshot started, or None unless it is a complete one of this cluster."""
        try:
            head = library.head(key)
        except ObjectDamaged:
            return None
        except ObjectMissing:
            raise RepositoryFailed(f"{key} was dropped while the snapshots were being listed") from None
        is_ours = head.cluster_uuid == self._cluster.state.coordination.cluster_uuid
        return head.started_ms if is_ours and head.state == "SUCCESS" else None

    def _read_own(self, policy: SnapshotPolicy) -> list[OwnSnapshot]:
        """Read the policy's snapshots, except the one being taken, and those that cannot be read or named uniquely."""
        library = self._repositories.get_library(policy.repository)
        cluster_uuid = self._cluster.state.coordination.cluster_uuid
        keys_by_name: dict[str, list[str]] = {}
        for key in library.head_keys():
            keys_by_name.setdefault(snapshot_name_of(key), []).append(key)
        is_intact = self._make_damage_test(policy.repository, library)
        snapshots = []
        for name, keys in keys_by_name.items():
            snapshot_id = policy.derive_snapshot_id(name, cluster_uuid=cluster_uuid)
            running = self._cluster.state.snapshots.get(snapshot_id)
            if keys != [head_key(name, snapshot_id)] or (running is not None and running.is_running):
                continue
            try:
                head = library.head(keys[0])
            except ObjectDamaged, ObjectMissing:
                continue
            is_good = head.state == "SUCCESS" and is_intact(keys[0])
            snapshots.append(OwnSnapshot(name=name, started_ms=head.started_ms, is_good=is_good))
        return snapshots

    def _make_damage_test(self, repository: str, library: SnapshotLibrary) -> Callable[[str], bool]:
        """Return a function that is true for the key of a snapshot that is not known to be damaged.

        A snapshot is damaged if its last verification failed, or if anything that reads files has marked one of it.
        """
        failed = {result.snapshot_id for result in self._integrity.results(repository).values() if result.failures}
        marks = library.damage_marks()

        def is_intact(key: str) -> bool:
            if snapshot_id_of(key) in failed:
                return False
            try:
                shards = library.contents_of(key).shards if marks else ()
            except ObjectDamaged:
                return False
            return not any(damage_mark(name) in marks for shard in shards for name in data_names(shard).values())

        return is_intact
