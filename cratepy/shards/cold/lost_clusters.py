"""Executes ALTER REPOSITORY … RELEASE LOST CLUSTER, which lets go of the cold files of a cluster that is gone for good.

A *holder* is the name under which a partition uses cold files, and a cluster's *roster* in the repository lists its
holders. A cluster's *predecessors* are the owner ids that it had before it was moved or copied (see ``copy_checks``).

Only a holder's own cluster releases it, so after a disaster the lost cluster would keep its files for ever. Here an
operator vouches for the loss, and this cluster releases the holders of the lost one's roster. The usual cleanup then
deletes what no other partition and no snapshot uses. That can be the only copy of a partition, so the result names
what goes, and a dry run lists it beforehand.

Files that no roster names, such as those of version 0.3.0, are released only if no other cluster is left to own them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.metadata.cold_releases import find_repository
from cratepy.cluster.metadata.snapshots import get_repository
from cratepy.errors import RepositoryFailed, RepositoryInUse, RequestTimeout, ResourceUnknown
from cratepy.model.catalog.cold_tier import ColdOwner
from cratepy.model.cluster.commands import UpdateColdOwner
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.clock import Clock
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.storage.repository import cold_files, owners
from cratepy.storage.repository.claims import Claim
from cratepy.storage.repository.cold_inventory import StoredPartition, describe_partition, list_freed_ids
from cratepy.storage.repository.object_store import ObjectStore
from cratepy.storage.repository.owners import Roster
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: RELEASE LOST CLUSTER leaves files that no roster names until they are this old, as a new cluster may be writing them.
COLD_UNCLAIMED_AGE_S: Final = 600.0


@dataclass(frozen=True, slots=True)
class ReleaseResult:
    """The number of partitions that were released, and what the operator should know about the rest."""

    partitions: int
    #: Those whose files are deleted, because nothing else uses them.
    deleted: tuple[StoredPartition, ...]
    warnings: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class _OtherCluster:
    """Another user of the repository's cold files, and the seconds since its last sign of life."""

    owner_id: str
    roster: Roster | None
    silent_s: float

    def describe(self) -> str:
        name = "" if self.roster is None else f"cluster {self.roster.cluster_name}, "
        return f"'{self.owner_id}' ({name}last seen {self.silent_s:.0f} s ago)"


async def release_lost_cluster(
    name: str,
    owner_ids: Collection[str],
    *,
    is_dry_run: bool,
    cluster: ClusterService,
    snapshots: SnapshotService,
    clock: Clock,
) -> ReleaseResult:
    """Release the holders of the clusters with these owner ids, or without ids of the only one that can be meant.

    A dry run has the same result, but releases nothing, and so need not wait until the clusters count as lost.

    Raises RepositoryInUse if a cluster may be alive or several could be meant, ResourceUnknown and RepositoryFailed.
    """
    if get_repository(cluster.state, name).is_read_only:
        raise RepositoryFailed(f"[{name}] cannot delete files from a readonly repository")
    read, write = snapshots.repositories.run_read, snapshots.repositories.run_in_thread
    library = await snapshots.identities.open(name)
    store = library.store
    await _wait_until_settled(name, cluster)
    now_s = await write(_read_store_time_s, store, clock)
    # The files are listed before their owners, so a cluster that appears in between is not missed.
    holdings = await read(cold_files.list_holders, store)
    written_s = await read(owners.list_owners, store)
    # An id that is still in doubt may be that of the original, whose files must not count as unclaimed.
    own_ids = {owner.id for owner in cluster.state.cold_owners.values() if _is_settled(cluster.state, owner)}
    others = [
        _OtherCluster(other_id, await read(owners.read_roster, store, other_id), now_s - at_s)
        for other_id, at_s in sorted(written_s.items())
        if other_id not in own_ids
    ]
    predecessors = {earlier for owner in _find_owners(cluster.state, name).values() for earlier in owner.predecessors}
    lost = _choose_lost(name, others, owner_ids, predecessors)
    if not is_dry_run:
        _check_silent(name, lost)
    remaining = [other for other in others if other not in lost]
    released = _merge_rosters(lost)
    in_use = {*_list_holders(cluster.state), *_merge_rosters(remaining)}
    unclaimed = {holder: held for holder, held in holdings.items() if holder not in released and holder not in in_use}
    if not remaining:
        oldest_s = now_s - COLD_UNCLAIMED_AGE_S
        released |= {holder: held.cold_id for holder, held in unclaimed.items() if held.written_s < oldest_s}
    released = {holder: cold_id for holder, cold_id in released.items() if holder not in in_use}
    warnings = []
    if left := len(unclaimed.keys() - released.keys()):
        reason = "another cluster uses the repository" if remaining else "they are recent. Repeat this in ten minutes"
        warnings.append(f"The files of {left} partitions of an unknown cluster stay, because {reason}")
    freed_ids = await read(list_freed_ids, library, holdings, released)
    deleted = tuple([await read(describe_partition, library, cold_id) for cold_id in freed_ids])
    if is_dry_run:
        await snapshots.identities.open(name)  # A share that has gone meanwhile would seem to have nothing to lose.
        return ReleaseResult(len(released), deleted, tuple(warnings))
    for holder, cold_id in released.items():
        await write(cold_files.release, store, cold_id, holder)
    await snapshots.identities.open(name)  # This raises if the share was unmounted during the writes.
    for other in lost:  # This comes last, so a statement that was interrupted can be repeated.
        await write(owners.remove_owner, store, other.owner_id)
    await _forget_predecessors(name, {other.owner_id for other in lost}, cluster)
    if postponed := await snapshots.cleaner.clean(name):
        warnings.append(f"The files will be deleted later: {postponed}")
    return ReleaseResult(len(released), deleted, tuple(warnings))


def _choose_lost(
    name: str, others: list[_OtherCluster], owner_ids: Collection[str], predecessors: Collection[str]
) -> list[_OtherCluster]:
    """Return the clusters that the statement means. Without ids, that is the predecessor, or else the only other.

    Two ids are never taken for one cluster, because a copy has the name and the uuid of its original.
    """

    def describe(clusters: list[_OtherCluster]) -> str:
        return ", ".join(other.describe() for other in clusters[: limits.COLD_PREDECESSORS_MAX]) or "none"

    if unknown := set(owner_ids).difference(other.owner_id for other in others):
        raise ResourceUnknown(
            f"Repository [{name}] has no other cluster '{min(unknown)}'. The other clusters are: {describe(others)}"
        )
    meant = owner_ids or predecessors
    lost = [other for other in others if not meant or other.owner_id in meant]
    if len(lost) > 1 and not owner_ids:
        raise RepositoryInUse(
            f"Several other clusters have cold files in repository [{name}]: {describe(lost)}. Name those that are "
            "lost, as in RELEASE LOST CLUSTER 'id', 'id'"
        )
    return lost


def _check_silent(name: str, lost: list[_OtherCluster]) -> None:
    """Raise RepositoryInUse if one of the clusters has given a sign of life too recently."""
    for other in lost:
        interval_ms = limits.COLD_COPY_CHECK_MS if other.roster is None else other.roster.interval_ms
        if other.silent_s < (needed_s := limits.COLD_COPY_CHECKS * interval_ms / 1000):
            raise RepositoryInUse(
                f"{other.describe()} may still use repository [{name}]. A cluster counts as lost only after it has "
                f"been silent for {needed_s:g} s"
            )


def _merge_rosters(clusters: Collection[_OtherCluster]) -> dict[str, str]:
    """Return the ids of the cold files of these clusters, by holder."""
    rosters = (other.roster for other in clusters if other.roster is not None)
    return {holder: cold_id for roster in rosters for holder, cold_id in roster.holders.items()}


def _list_holders(state: ClusterState) -> set[str]:
    """Return this cluster's holders in all repositories, since two of those may have one location."""
    tiers = (table.definition.cold for table in state.tables.values())
    return {*(cold.holder for cold in tiers if cold is not None), *state.cold_releases}


def _find_owners(state: ClusterState, name: str) -> Mapping[str, ColdOwner]:
    """Return this cluster's records for the repository, including those under its other and its former names."""
    identity = get_repository(state, name).identity
    names = {other.name for other in state.repositories.values() if other.identity == identity}
    return {key: owner for key, owner in state.cold_owners.items() if find_repository(state, key) in names}


def _is_settled(state: ClusterState, owner: ColdOwner) -> bool:
    """Return True if an id is known to be this cluster's alone, and the repository has all its holders."""
    return owner.confirmed_term == state.coordination.term and not owner.has_new_holders


async def _wait_until_settled(name: str, cluster: ClusterService) -> None:
    """Wait until it is clear which files this cluster holds. After a start, it may still turn out to be a copy."""

    def is_clear(state: ClusterState) -> bool:
        return all(_is_settled(state, owner) for owner in _find_owners(state, name).values())

    try:
        await cluster.wait_for(is_clear, timeout_s=limits.COLD_RELEASE_WAIT_S)
    except RequestTimeout:
        raise RepositoryInUse(
            f"This cluster is still finding out which files of repository [{name}] are its own; try again in a few "
            "minutes"
        ) from None


def _read_store_time_s(store: ObjectStore, clock: Clock) -> float:
    """Return the time by the store's clock, which is the only one that can be compared with its objects."""
    claim = Claim(store, "cleaning", id=clock.new_id(), clock=clock)
    try:
        claim.other_claims("snapshot")
    finally:
        with contextlib.suppress(RepositoryFailed):  # It expires by itself.
            claim.release()
    return claim.store_time_s


async def _forget_predecessors(name: str, lost_ids: Collection[str], cluster: ClusterService) -> None:
    """Remove the lost ids from this cluster's records. If the master keeps changing them first, it does so itself."""
    for _ in range(limits.COLD_READ_ATTEMPTS):
        for key, owner in _find_owners(cluster.state, name).items():
            kept = tuple(earlier for earlier in owner.predecessors if earlier not in lost_ids)
            if kept != owner.predecessors:
                changed = replace(owner, predecessors=kept)
                await cluster.submit(UpdateColdOwner(repository=key, expected=owner, changed=changed))
