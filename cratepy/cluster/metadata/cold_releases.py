"""Keeps the deletions of cold files in the cluster state until they are done, even if their repository is dropped.

A *cold* partition has its files in a repository, and uses them under a name called its *holder*. Dropping the partition
records a *release*: a reminder for the master to give up those files. A ``ColdOwner`` identifies this cluster among the
users of the repository.

Both are filed under the repository's name. If ``DROP REPOSITORY r`` comes before the files are deleted,
``detach_deletions`` files them under the key of a ``FormerRepository`` instead. ALTER REPOSITORY can do the same. The
work continues as soon as any writable repository has the same identity and location, whatever its name is.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import RepositoryInUse, RepositoryUnknown
from cratepy.model.catalog.cold_tier import ColdRelease, FormerRepository
from cratepy.model.cluster.commands import AdvanceMoves
from cratepy.model.cluster.repositories import Repository
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import compare_tables
from cratepy.protocols.node.capabilities import Capability


def record_releases(before: ClusterState, after: ClusterState) -> ClusterState:
    """Record a release for each partition that has stopped using its cold files between the two states."""
    if after.tables is before.tables or not before.repositories:
        return after
    changes, released = compare_tables(before.tables, after.tables), {}
    for uuid in (*changes.removed, *changes.changed):
        if uuid in before.tables and (cold := before.tables[uuid].definition.cold) is not None:
            kept = after.tables[uuid].definition.cold if uuid in after.tables else None
            if kept is None or kept.holder != cold.holder:
                uploaded = tuple(filter(None, cold.manifests)) if cold.holder == cold.id else ()
                released[cold.holder] = ColdRelease(cold.repository, cold.id, uploaded)
    return replace(after, cold_releases=after.cold_releases | released) if released else after


def record_progress(state: ClusterState, command: AdvanceMoves) -> ClusterState:
    """Forget the releases that are done, and mark those that have failed."""
    done, stalled = set(command.released), set(command.stalled)
    releases = {
        holder: replace(release, is_stalled=True) if holder in stalled else release
        for holder, release in state.cold_releases.items()
        if holder not in done
    }
    return state if releases == state.cold_releases else prune_former(replace(state, cold_releases=releases))


def find_repository(state: ClusterState, key: str) -> str | None:
    """Return the name of the repository in which the work that is filed under ``key`` can be done now, if any."""
    if (former := state.former_repositories.get(key)) is None:
        return key if key in state.repositories else None
    for repository in state.repositories.values():
        is_same = repository.identity == former.identity and former.place in ("", repository.place)
        if is_same and not repository.is_read_only:
            return repository.name
    return None


def get_shown_name(state: ClusterState, key: str) -> str:
    """Return the name by which an operator knows the repository whose work is filed under ``key``."""
    former = state.former_repositories.get(key)
    return key if former is None else former.name


def has_pending_deletions(state: ClusterState, key: str) -> bool:
    """Return True if files are still to be deleted, or are kept for the cluster that this one was copied from."""
    owner = state.cold_owners.get(key)
    is_shared = owner is not None and bool(owner.predecessors)
    return is_shared or any(release.repository == key for release in state.cold_releases.values())


def detach_deletions(state: ClusterState, repository: Repository) -> ClusterState:
    """Put the pending deletions of a repository aside, because its name is about to stop leading to their files.

    Raise RepositoryInUse if they could not be taken up again.
    """
    name = repository.name
    owners = {key: owner for key, owner in state.cold_owners.items() if key != name}
    if not has_pending_deletions(state, name):
        return replace(state, cold_owners=owners)
    is_upgraded = state.all_nodes_have(Capability.REPOSITORY_IDENTITIES)
    if not is_upgraded or not repository.identity:
        raise RepositoryInUse(
            f"Repository [{name}] still has files of dropped cold partitions, which are being deleted. Try again when "
            "that is done, or give them up with ALTER REPOSITORY … FORGET DELETIONS"
        )
    holders = {holder for holder, release in state.cold_releases.items() if release.repository == name}
    owner = state.cold_owners.get(name)
    key = min(holders) if owner is None else owner.id  # Either is a uuid, and so differs from every other key.
    return replace(
        state,
        cold_releases={
            holder: replace(release, repository=key) if holder in holders else release
            for holder, release in state.cold_releases.items()
        },
        cold_owners=owners if owner is None else owners | {key: owner},
        former_repositories=state.former_repositories
        | {key: FormerRepository(name, repository.identity, repository.place)},
    )


def forget_deletions(state: ClusterState, name: str) -> ClusterState:
    """Give up the pending deletions of the current and the former repositories with this name. Their files stay."""
    former = {key for key, repository in state.former_repositories.items() if repository.name == name}
    if not former and name not in state.repositories:
        raise RepositoryUnknown(f"[{name}] missing")
    keys = {name, *former}
    releases = {holder: release for holder, release in state.cold_releases.items() if release.repository not in keys}
    owners = {
        key: replace(owner, predecessors=()) if key == name else owner
        for key, owner in state.cold_owners.items()
        if key not in former
    }
    return prune_former(replace(state, cold_releases=releases, cold_owners=owners))


def prune_former(state: ClusterState) -> ClusterState:
    """Remove the former repositories under which nothing is filed any more."""
    if not state.former_repositories:
        return state
    used = {*state.cold_owners, *(release.repository for release in state.cold_releases.values())}
    kept = {key: former for key, former in state.former_repositories.items() if key in used}
    return replace(state, former_repositories=kept)
