"""Executes CREATE, ALTER and DROP REPOSITORY on the handler node.

The location is checked before the cluster state changes, and its identity before anything is written to it.

The *identity* is a mark stored in the repository, which tells it from an unmounted share, for example. A *release* is
the pending deletion of the files of a cold partition (``cluster.metadata.cold_releases``).
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.metadata.cold_owners import read_check_interval_s
from cratepy.cluster.metadata.cold_releases import find_repository
from cratepy.cluster.metadata.snapshots import check_no_cold_partitions
from cratepy.errors import CrateError, RepositoryAlreadyExists, RequestTimeout
from cratepy.execution.results import Result
from cratepy.model.cluster.commands import DropRepository, ForgetDeletions, PutRepository
from cratepy.model.cluster.partitions import typed_values
from cratepy.model.cluster.repositories import REPOSITORY_TYPES
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import PutRepositoryPlan, ReleaseLostClusterPlan
from cratepy.runtime.clock import Clock
from cratepy.shards.cold.lost_clusters import release_lost_cluster
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.storage.repository.cold_inventory import StoredPartition
from cratepy.storage.repository.owners import list_owners

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


class RepositoryStatements:
    """Executes the statements about repositories."""

    def __init__(self, *, cluster: ClusterService, snapshots: SnapshotService, clock: Clock) -> None:
        self._cluster, self._snapshots, self._clock = cluster, snapshots, clock

    async def put(self, plan: PutRepositoryPlan) -> Result:
        """Execute CREATE or ALTER REPOSITORY, after verifying that all nodes can use the repository.

        Raises RepositoryAlreadyExists, RepositoryFailed, RepositoryUnverified or RepositoryInUse.
        """
        new, old, identities = plan.repository, plan.replaced, self._snapshots.identities
        if old is None and new.name in self._cluster.state.repositories:
            raise RepositoryAlreadyExists(f"Repository '{new.name}' already exists")
        if old is not None and (new.is_read_only or new.location != old.location):
            check_no_cold_partitions(self._cluster.state, new.name, "given another location or made read-only")
        is_same = old is not None and await identities.is_same(old, new, accepts_location=plan.accepts_location)
        await self._snapshots.verifier.verify(new)
        identity = old.identity if old is not None and is_same else ""
        if not new.is_read_only:
            identity = await identities.mark(new, identity)
        elif not identity:
            identity = await identities.find(new)
        new = replace(new, identity=identity)
        if old is not None and is_same:
            old = replace(old, identity=new.identity)
        if old is not None and (new.is_read_only or not is_same):
            await self._wait_for_releases(new.name)
        before = self._cluster.state
        after = await self._cluster.submit(PutRepository(repository=new, replaced=old))
        known = REPOSITORY_TYPES[new.type]
        warnings = [
            f'Setting "{name}" has no effect in this version' for name in new.settings if not known[name].has_effect
        ]
        if old is not None and not is_same and not new.is_read_only and new.location == old.location:
            warnings.append(f"The new address leads to another repository, without the snapshots of [{new.name}]")
        if old is None and not new.is_read_only and await self._has_other_clusters(new.name):
            warnings.append(
                f"Another cluster keeps cold partitions in repository [{new.name}]. If it is lost, its files stay "
                "until ALTER REPOSITORY … RELEASE LOST CLUSTER"
            )
        return Result(rowcount=1, warnings=(*warnings, *_describe_pending(new.name, before, after)))

    async def _has_other_clusters(self, name: str) -> bool:
        """Return True if the repository says that another cluster has cold files in it."""
        repositories = self._snapshots.repositories
        own_ids = {owner.id for owner in self._cluster.state.cold_owners.values()}
        try:
            found = await repositories.run_read(lambda: list_owners(repositories.get_library(name).store))
        except CrateError:
            return False  # The repository is registered by now, and a warning is no reason to fail.
        return not own_ids.issuperset(found)

    async def drop(self, command: DropRepository) -> Result:
        """Execute DROP REPOSITORY. Raises RepositoryInUse or DependentObjects."""
        check_no_cold_partitions(self._cluster.state, command.name, "dropped")
        await self._wait_for_releases(command.name)
        before = self._cluster.state
        after = await self._cluster.submit(command)
        return Result(rowcount=1, warnings=_describe_pending(command.name, before, after))

    async def forget_deletions(self, command: ForgetDeletions) -> Result:
        """Execute FORGET DELETIONS. Those that merely have not had their turn yet are done first."""
        await self._wait_for_releases(command.name)
        await self._cluster.submit(command)
        return Result(rowcount=1)

    async def release_lost_cluster(self, plan: ReleaseLostClusterPlan) -> Result:
        """Execute RELEASE LOST CLUSTER, whose row count is the number of partitions that it has released.

        A dry run instead returns a row for each partition whose files would be deleted.
        """
        result = await release_lost_cluster(
            plan.repository,
            plan.owner_ids,
            is_dry_run=plan.is_dry_run,
            cluster=self._cluster,
            snapshots=self._snapshots,
            clock=self._clock,
        )
        deleted = sorted(result.deleted, key=_name_partition)
        if plan.is_dry_run:
            return Result(columns=plan.columns, rows=list(map(_make_row, deleted)), warnings=result.warnings)
        warnings = [
            f"The files of {_name_partition(partition)} are deleted, because no snapshot and no other cluster uses them"
            for partition in deleted
        ]
        return Result(rowcount=result.partitions, warnings=(*warnings, *result.warnings))

    async def _wait_for_releases(self, name: str) -> None:
        """Give the master some time to delete the files of dropped partitions, while it can still reach them."""

        def is_done(state: ClusterState) -> bool:
            if any(release.repository == name for release in state.cold_releases.values()):
                return False
            tiers = (table.definition.cold for table in state.tables.values())
            is_used = any(cold is not None and cold.repository == name for cold in tiers)
            owner = state.cold_owners.get(name)
            return is_used or owner is None or bool(owner.predecessors)  # Otherwise its stamp is about to be removed.

        state, wait_s = self._cluster.state, limits.COLD_RELEASE_WAIT_S
        if (owner := state.cold_owners.get(name)) is None or owner.confirmed_term != state.coordination.term:
            wait_s += (limits.COLD_COPY_CHECKS + 1) * read_check_interval_s(state)
        with contextlib.suppress(RequestTimeout):
            await self._cluster.wait_for(is_done, timeout_s=wait_s)


def _name_partition(partition: StoredPartition) -> str:
    table = partition.definition
    if table is None:
        return f"an unknown partition in {partition.folder}"
    return f"partition {dict(typed_values(table, table))} of {table.name} ({partition.rows} rows)"


def _make_row(partition: StoredPartition) -> tuple[object, ...]:
    """Return the row of a dry run of RELEASE LOST CLUSTER."""
    table = partition.definition
    files = (partition.rows, partition.size_bytes, partition.folder)
    if table is None:
        return (None, None, None, *files)
    return (table.name.schema, table.name.name, dict(typed_values(table, table)), *files)


def _describe_pending(name: str, before: ClusterState, after: ClusterState) -> tuple[str, ...]:
    """Return a warning if a statement has left deletions without a repository in which they could be done."""
    left = after.former_repositories.keys() - before.former_repositories.keys()
    if all(after.former_repositories[key].name != name or find_repository(after, key) for key in left):
        return ()
    warning = (
        f"Repository [{name}] still has files of dropped cold partitions. They stay until its location is registered "
        "again, in the same words and writable; see check 125 of sys.checks"
    )
    return (warning,)
