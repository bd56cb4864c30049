"""Deletes the files of the partitions that were dropped or brought back. It runs on the master.

A :class:`ColdRelease` leaves the cluster state only after the right repository has recorded it and has been cleaned up.
Until then it outlives outages, changes of the master and DROP REPOSITORY, and check 125 reports it if it gets stuck.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from cratepy import limits
from cratepy.cluster.metadata.cold_releases import find_repository
from cratepy.cluster.service import until_state
from cratepy.errors import RepositoryFailed
from cratepy.model.catalog.cold_tier import ColdRelease
from cratepy.model.cluster.commands import AdvanceMoves
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import Pause, Task
from cratepy.shards.cold.copy_checks import CopyChecks
from cratepy.shards.snapshots.cleanups import list_running_snapshots
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.storage.manifest import decode_payload
from cratepy.storage.repository import cold_files

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


class ColdReleases:
    """The background task that carries out the releases of the cluster state."""

    def __init__(self, *, cluster: ClusterService, snapshots: SnapshotService, copies: CopyChecks) -> None:
        self._cluster, self._copies, self._cleaner = cluster, copies, snapshots.cleaner
        self._repositories, self._identities = snapshots.repositories, snapshots.identities
        #: The holders whose releases are in their repository, and only wait for its cleanup.
        self._written = set[str]()

    async def release_due(self) -> Pause:
        """Work on the releases of each repository. This is a round of the task."""
        state, tasks = self._cluster.state, self._cluster.tasks
        due = self._list_due(state)
        self._written &= state.cold_releases.keys()
        tasks.forget_other_subjects(Task.COLD_RELEASES, {f"repository [{name}]" for name in due})
        for name, releases in due.items():
            release = partial(self._release_in, name, releases)
            if await tasks.try_once(Task.COLD_RELEASES, release, f"repository [{name}]") is not None:
                if stalled := tuple(holder for holder, release in releases.items() if not release.is_stalled):
                    await self._cluster.submit(AdvanceMoves(stalled=stalled))
        tried = {holder for releases in due.values() for holder in releases}
        is_waiting = not tried.isdisjoint(self._cluster.state.cold_releases)

        def is_worth_a_round(new: ClusterState) -> bool:
            has_changed = new.repositories != state.repositories
            has_ended = bool(list_running_snapshots(state) - list_running_snapshots(new))
            is_new = any(releases.keys() - tried for releases in self._list_due(new).values())
            return is_new or (is_waiting and (has_changed or has_ended))

        wait_s = limits.REPOSITORY_OUTAGE_PAUSE_MAX_S if is_waiting else float("inf")
        return until_state(self._cluster, is_worth_a_round, wait_s)

    def _list_due(self, state: ClusterState) -> dict[str, dict[str, ColdRelease]]:
        """Return by repository and holder the releases that can be done now, and harm no copy of the cluster."""
        due: dict[str, dict[str, ColdRelease]] = {}
        for holder, release in state.cold_releases.items():
            name = find_repository(state, release.repository)
            if name is not None and not self._copies.is_in_doubt(holder):
                due.setdefault(name, {})[holder] = release
        return due

    async def _release_in(self, name: str, releases: dict[str, ColdRelease]) -> None:
        """Record releases in a repository and clean it up. They stay pending while a snapshot postpones the cleanup."""
        identity = self._cluster.state.repositories[name].identity
        store = (await self._identities.open(name)).store
        for holder, release in releases.items():
            if holder not in self._written:
                manifests = list(map(decode_payload, release.manifests))
                await self._repositories.run_in_thread(cold_files.release, store, release.id, holder, manifests)
        await self._check_unchanged(name, identity)
        self._written.update(releases)
        if await self._cleaner.clean(name):
            if obstacle := self._cleaner.get_obstacle(name):
                raise RepositoryFailed(f"the files of dropped cold partitions cannot be deleted: {obstacle}")
            return
        await self._check_unchanged(name, identity)  # An empty mount point has nothing to clean up either.
        await self._cluster.submit(AdvanceMoves(released=tuple(releases)))

    async def _check_unchanged(self, name: str, identity: str) -> None:
        """Raise RepositoryFailed unless the name still leads to the repository in which the work has begun."""
        await self._identities.open(name)
        repository = self._cluster.state.repositories.get(name)
        if repository is None or repository.is_read_only or identity not in ("", repository.identity):
            raise RepositoryFailed(f"[{name}] was changed while its files were being deleted")
