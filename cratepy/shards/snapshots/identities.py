"""Makes sure that a repository's location still is that repository, before anything is written to it or deleted.

A network share that is not mounted looks like an empty directory and accepts uploads, which vanish when the share comes
back. So a repository has an *identity*, a uuid in the cluster state, and its location has a *mark*, the object
``identity/<uuid>``. Start at ``RepositoryIdentities.open``, which fails if the mark is missing.

A repository that version 0.3.0 or earlier has registered has no mark. It is *adopted*: it gets one as soon as its
location shows what the cluster state expects there, such as the files of a cold partition.

A read-only repository is not checked, but it remembers the mark that it finds, for the day on which it is made
writable. If it finds snapshots without a mark, it gets an identity all the same, and the mark is written on that day.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

import trio
from msgspec.structs import replace

from cratepy.cluster.metadata.snapshots import get_repository
from cratepy.cluster.service import until_state
from cratepy.errors import CrateError, RepositoryFailed, VersionConflict
from cratepy.model.catalog.cold_tier import ColdTier
from cratepy.model.cluster.commands import PutRepository
from cratepy.model.cluster.repositories import Repository
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.storage.manifest import Manifest, decode_payload
from cratepy.storage.repository import cold_files
from cratepy.storage.repository.directories import DirectoryStore
from cratepy.storage.repository.identity import has_identity, list_identities, write_identity
from cratepy.storage.repository.layout import COLD, HEADS, INDEX, SnapshotLibrary, shard_folder
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectStore

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: How many cold shards an adoption looks for, of which it must find one, and the pause before it is tried again.
REPOSITORY_ADOPTION_SHARDS_MAX: Final = 8
REPOSITORY_ADOPTION_RETRY_S: Final = 10.0


class RepositoryIdentities:
    """Checks and establishes the identities of repositories. Its methods raise RepositoryFailed."""

    def __init__(self, *, cluster: ClusterService, repositories: Repositories, clock: Clock) -> None:
        self._cluster, self._repositories, self._clock = cluster, repositories, clock
        #: Keeps two tasks from writing a mark each.
        self._adopting = WeakValueDictionary[str, trio.Lock]()

    async def open(self, name: str) -> SnapshotLibrary:
        """Return the library of a repository whose location has just proved to be that repository.

        Whoever relies on a write calls this again afterwards, since the share may have gone in between.
        """
        repository, library = await self._check(name)
        if name in _list_unmarked(self._cluster.state):
            # A repository that is full cannot take the mark, and must still let snapshots be dropped.
            with contextlib.suppress(CrateError):
                await self._adopt(repository, library)
        return library

    async def _check(self, name: str) -> tuple[Repository, SnapshotLibrary]:
        repository = get_repository(self._cluster.state, name)
        library = await self._repositories.run_read(self._repositories.get_library, name)
        if not repository.is_read_only and not await self._recognizes(repository, library):
            raise _describe_stranger(repository)
        return repository, library

    async def _adopt(self, repository: Repository, library: SnapshotLibrary) -> None:
        async with self._adopting.setdefault(repository.name, trio.Lock()):
            if self._cluster.state.repositories.get(repository.name) == repository:
                if repository.is_read_only:
                    identity = await self.find(repository)
                else:
                    identity = await self._establish(library.store)
                if not identity:
                    return
                adopted = replace(repository, identity=identity)
                with contextlib.suppress(VersionConflict):  # Another node was faster.
                    await self._cluster.submit(PutRepository(repository=adopted, replaced=adopted))

    async def adopt_all(self) -> Pause:
        """Give the repositories of earlier versions their identities. This is a round of the master's task."""

        async def adopt(name: str) -> None:
            await self._adopt(*await self._check(name))

        tasks = self._cluster.tasks
        subjects = {f"repository [{name}]": name for name in _list_unmarked(self._cluster.state)}
        tasks.forget_other_subjects(Task.REPOSITORY_ADOPTION, subjects)
        for subject, name in subjects.items():
            await tasks.try_once(Task.REPOSITORY_ADOPTION, partial(adopt, name), subject)
        waiting = _list_unmarked(self._cluster.state)
        wait_s = REPOSITORY_ADOPTION_RETRY_S if waiting else float("inf")
        return until_state(self._cluster, lambda state: _list_unmarked(state) != waiting, wait_s)

    # --- CREATE and ALTER REPOSITORY ---

    async def is_same(self, old: Repository, new: Repository, *, accepts_location: bool) -> bool:
        """Return True if the changed settings lead to the same repository, and False if they lead to another one.

        Raise RepositoryFailed if an unchanged address has lost its mark, unless the operator ``accepts_location``, or
        if the new one lacks files of cold partitions.
        """
        has_moved = old.address != new.address
        if new.is_read_only:
            return not has_moved
        library = await self._repositories.run_read(self._repositories.open, new)
        is_known = await self._recognizes(old, library)
        has_rows = bool(_list_tiers(self._cluster.state, old.name))
        if not is_known and not accepts_location:
            if has_moved and not has_rows:
                return False
            raise _describe_stranger(old)
        if has_moved or not is_known:
            for manifest in _list_manifests(self._cluster.state, old.name):
                try:
                    await self._repositories.run_read(cold_files.check_files, library.store, manifest)
                except ObjectDamaged as error:
                    raise RepositoryFailed(
                        f"[{old.name}] has cold partitions whose files are not at this location: {error.message}. "
                        "Copy the files there, or drop those partitions"
                    ) from error
        return True

    async def mark(self, repository: Repository, identity: str) -> str:
        """Make sure that a writable repository's location has a mark, and return its identity.

        If ``identity`` is empty, that is the identity which the location has, or else a new one.
        """
        store = (await self._repositories.run_read(self._repositories.open, repository)).store
        if not identity:
            return await self._establish(store)
        if not await self._repositories.run_read(has_identity, store, identity):
            await self._repositories.run_in_thread(write_identity, store, identity)
        return identity

    async def find(self, repository: Repository) -> str:
        """Return the identity for a read-only repository, or "" while its location is empty or cannot be listed."""
        if repository.type == "url":  # It can never become writable.
            return ""
        try:
            store = (await self._repositories.run_read(self._repositories.open, repository)).store
            identity = await self._choose_mark(store)
            if not identity and await self._repositories.run_read(_has_contents, store):
                return self._clock.new_id()
        except CrateError:
            return ""  # The master tries again.
        return identity

    async def _establish(self, store: ObjectStore) -> str:
        """Return the identity of a location, which gets one if it has none."""
        identity = await self._choose_mark(store)
        if not identity:
            identity = self._clock.new_id()
            await self._repositories.run_in_thread(write_identity, store, identity)
        return identity

    async def _choose_mark(self, store: ObjectStore) -> str:
        """Return the identity that a location has, or "". Of several, prefer one that the cluster state knows."""
        state = self._cluster.state
        known = {former.identity for former in state.former_repositories.values()}
        known.update(repository.identity for repository in state.repositories.values())
        if found := await self._repositories.run_read(list_identities, store):
            return next((identity for identity in found if identity in known), found[0])
        return ""

    async def _recognizes(self, repository: Repository, library: SnapshotLibrary) -> bool:
        """Return True if the library's location is this repository, judging by its mark or else by its files."""
        if repository.is_read_only and await self._repositories.run_read(_has_unmarked_contents, library.store):
            return True
        if repository.identity:
            return await self._repositories.run_read(has_identity, library.store, repository.identity)
        return await self._repositories.run_read(_has_expected_files, self._cluster.state, repository, library)


def _has_expected_files(state: ClusterState, repository: Repository, library: SnapshotLibrary) -> bool:
    """Return False if a location lacks the files that the cluster has stored in the repository.

    This recognizes a wrong location, such as an empty mount point, while the repository has no identity yet.
    """
    name, store = repository.name, library.store
    if repository.is_read_only:
        was_restored_from = any(restore.repository == name for restore in state.restores.values())
        return not was_restored_from or _has_contents(store)
    if isinstance(store, DirectoryStore) and not store.exists():
        return False  # CREATE REPOSITORY has made the directory.
    # The oldest partitions decide, since an earlier version may have moved the latest ones to an empty mount point.
    if shards := list(itertools.islice(_list_manifests(state, name), REPOSITORY_ADOPTION_SHARDS_MAX)):
        return any(any(store.names(shard_folder(manifest))) for manifest in shards)
    outcomes = state.backups.get(name)
    has_snapshot = outcomes is not None and outcomes.last_good is not None
    has_uploaded = any(release.repository == name and release.manifests for release in state.cold_releases.values())
    if has_snapshot or has_uploaded:
        return _has_contents(store)
    return True


def _has_contents(store: ObjectStore) -> bool:
    """Return True if snapshots or cold partitions have been stored at a location."""
    return cold_files.exists(store, INDEX) or any(any(store.names(folder)) for folder in (HEADS, COLD))


def _has_unmarked_contents(store: ObjectStore) -> bool:
    return not list_identities(store) and _has_contents(store)


def _list_tiers(state: ClusterState, name: str) -> list[ColdTier]:
    tiers = (table.definition.cold for table in state.tables.values())
    return [cold for cold in tiers if cold is not None and cold.repository == name]


def _list_manifests(state: ClusterState, name: str) -> Iterator[Manifest]:
    """Yield the manifests of the uploaded shards in a repository, starting with the partition that was moved first."""
    for cold in sorted(_list_tiers(state, name), key=lambda cold: cold.since_ms):
        yield from map(decode_payload, filter(None, cold.manifests))


def _list_unmarked(state: ClusterState) -> list[str]:
    """Return the names of the repositories that can be adopted now."""
    candidates = (repository for repository in state.repositories.values() if repository.type != "url")
    names = [repository.name for repository in candidates if not repository.identity]
    return names if names and _is_upgraded(state) else []


def _is_upgraded(state: ClusterState) -> bool:
    return state.all_nodes_have(Capability.REPOSITORY_IDENTITIES)


def _describe_stranger(repository: Repository) -> RepositoryFailed:
    name = repository.name
    resets = "(identity, readonly)" if repository.is_read_only else "identity"
    return RepositoryFailed(
        f"[{name}] is not at its location, which lacks the repository's identity. A share may not be mounted, or the "
        "address may lead to another bucket. If the location was emptied on purpose, run ALTER REPOSITORY … RESET "
        f"{resets}"
    )
