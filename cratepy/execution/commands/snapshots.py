"""Executes repository and snapshot statements on the handler node.

A statement is validated before the cluster state changes: it fails on names that are taken, locations that nodes cannot
use, and tables that the snapshot lacks. Snapshots and restores then run independently of the statement, which may wait
for them.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from cratepy.clock import Clock
from cratepy.cluster.metadata.snapshots import get_repository, running_snapshot
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import (
    RepositoryAlreadyExists,
    RepositoryFailed,
    RepositoryInUse,
    RestoredSnapshotUnknown,
    RestoreFailed,
    SnapshotAlreadyExists,
    SnapshotFailed,
    SnapshotUnknown,
    upgrade_needed,
)
from cratepy.execution.results import Result
from cratepy.model.catalog.roles import has_agent_credentials
from cratepy.model.cluster.commands import AbortSnapshot, BeginRestore, BeginSnapshot, EndSnapshot, PutRepository
from cratepy.model.cluster.repositories import REPOSITORY_TYPES
from cratepy.model.cluster.snapshots import RunningSnapshot
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import CreateSnapshotPlan, DropSnapshotPlan, PutRepositoryPlan, RestoreSnapshotPlan
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.shards.snapshots.restore_selection import build_restore_command
from cratepy.shards.snapshots.verification import RepositoryVerifier
from cratepy.storage.repository.cleaning import CleanupResult, clean
from cratepy.storage.repository.layout import SnapshotHead, SnapshotLibrary

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)


SnapshotPlan = PutRepositoryPlan | CreateSnapshotPlan | DropSnapshotPlan | RestoreSnapshotPlan


class SnapshotStatements:
    """Executes CREATE and ALTER REPOSITORY, and CREATE, DROP and RESTORE SNAPSHOT."""

    def __init__(
        self, *, cluster: ClusterService, repositories: Repositories, verifier: RepositoryVerifier, clock: Clock
    ) -> None:
        self._cluster = cluster
        self._repositories = repositories
        self._verifier = verifier
        self._clock = clock

    async def execute(self, plan: SnapshotPlan, user: str) -> Result:
        """Execute a repository or snapshot statement as ``user``. Raises CrateError."""
        match plan:
            case PutRepositoryPlan():
                return await self._put_repository(plan)
            case CreateSnapshotPlan():
                return await self._create_snapshot(plan)
            case DropSnapshotPlan():
                return await self._drop_snapshot(plan)
            case RestoreSnapshotPlan():
                return await self._restore_snapshot(plan, user)

    async def _put_repository(self, plan: PutRepositoryPlan) -> Result:
        """Execute CREATE or ALTER REPOSITORY, after verifying that all nodes can use the repository.

        Raises RepositoryAlreadyExists, RepositoryFailed, RepositoryUnverified or RepositoryInUse.
        """
        repository = plan.repository
        if plan.replaced is None and repository.name in self._cluster.state.repositories:
            raise RepositoryAlreadyExists(f"Repository '{repository.name}' already exists")
        await self._verifier.verify(repository)
        await self._cluster.submit(PutRepository(repository=repository, replaced=plan.replaced))
        known = REPOSITORY_TYPES[repository.type]
        unused = [name for name in repository.settings if not known[name].has_effect]
        return Result(rowcount=1, warnings=tuple(f'Setting "{name}" has no effect in this version' for name in unused))

    async def _create_snapshot(self, plan: CreateSnapshotPlan) -> Result:
        """Start a snapshot, and wait for it if the statement asks for that.

        Raises SnapshotAlreadyExists or RepositoryFailed. Raises SnapshotFailed if the awaited snapshot failed entirely
        or was aborted.
        """
        library = await self._get_library(plan.repository)
        if await self._repositories.run_in_thread(library.head_keys_named, plan.name):
            raise SnapshotAlreadyExists(
                f"[{plan.repository}:{plan.name}] Invalid snapshot name [{plan.name}], "
                "snapshot with the same name already exists"
            )
        snapshot = RunningSnapshot(
            id=self._clock.new_id(),
            name=plan.name,
            repository=plan.repository,
            started_ms=self._clock.wall_ms(),
            entries=plan.entries,
            relations=plan.relations,
            has_global_state=plan.has_global_state,
        )
        await self._cluster.submit(BeginSnapshot(snapshot, plan.whole_tables))
        if not plan.waits:
            return Result(rowcount=1)
        state = await self._wait_ended(snapshot.id)
        ended = state.snapshots.get(snapshot.id)
        if ended is None:
            raise SnapshotFailed(f"[{plan.repository}:{plan.name}] was stopped by DROP SNAPSHOT")
        if ended.state == "FAILED":
            raise SnapshotFailed(f"Error creating snapshot '{plan.repository}.{plan.name}': {ended.reason}")
        warnings = (f"The snapshot is {ended.state}: {ended.reason}",) if ended.reason else ()
        return Result(rowcount=1, warnings=warnings)

    async def _wait_ended(self, snapshot_id: str) -> ClusterState:
        """Wait until the snapshot is no longer running, and return the cluster state that shows it."""

        def has_ended(state: ClusterState) -> bool:
            snapshot = state.snapshots.get(snapshot_id)
            return snapshot is None or not snapshot.is_running

        return await self._cluster.wait_for(has_ended, timeout_s=float("inf"))

    async def _drop_snapshot(self, plan: DropSnapshotPlan) -> Result:
        """Delete a snapshot, or abort it if it is still running.

        Raises SnapshotUnknown or RepositoryFailed, and RepositoryInUse while the snapshot is being restored.
        """
        state = self._cluster.state
        running = running_snapshot(state, plan.repository, plan.name)
        if running is not None:
            await self._cluster.submit(AbortSnapshot(running.id))
            await self._wait_ended(running.id)
            return Result(rowcount=1)
        for restore in state.restores.values():
            if restore.is_running and (restore.repository, restore.snapshot) == (plan.repository, plan.name):
                raise RepositoryInUse(f"[{plan.repository}:{plan.name}] cannot delete snapshot during a restore")
        if get_repository(state, plan.repository).is_read_only:
            raise RepositoryFailed(f"[{plan.repository}] cannot delete snapshot from a readonly repository")
        library = await self._get_library(plan.repository)
        keys = await self._repositories.run_in_thread(library.head_keys_named, plan.name)
        failed = [
            snapshot.id
            for snapshot in state.snapshots.values()
            if (snapshot.repository, snapshot.name, snapshot.state) == (plan.repository, plan.name, "FAILED")
        ]
        if not keys and not failed:
            raise SnapshotUnknown(f"[{plan.repository}:{plan.name}] is missing")
        if keys:
            cleaned = await self._repositories.run_in_thread(self._drop, library, keys)
            if cleaned.skip_reason:
                logger.info("the cleanup of repository [%s] is postponed: %s", plan.repository, cleaned.skip_reason)
        for snapshot_id in failed:
            await self._cluster.submit(EndSnapshot(id=snapshot_id, state="ABORTED", ended_ms=self._clock.wall_ms()))
        return Result(rowcount=1)

    def _drop(self, library: SnapshotLibrary, keys: list[str]) -> CleanupResult:
        """Delete the objects at ``keys``, which define a snapshot, and then the files no longer referenced.

        Those objects go first, so that the snapshot is gone even if the cleanup fails. The repository's index is
        rewritten in between. Return the cleanup's result, which may say that it was skipped.
        """
        library.store.delete(keys)
        library.write_index()
        return clean(library, id=self._clock.new_id(), clock=self._clock)

    async def _restore_snapshot(self, plan: RestoreSnapshotPlan, user: str) -> Result:
        """Start a restore, and wait for it if the statement asks for that.

        Raises RestoreFailed, ResourceUnknown, RelationAlreadyExists or a similar error, in which case nothing was
        created.
        """
        library = await self._get_library(plan.repository)
        key, head = await self._repositories.run_in_thread(self._find_newest_snapshot, library, plan)
        contents = await self._repositories.run_in_thread(library.contents, head)
        command = build_restore_command(
            plan,
            head,
            contents,
            state=self._cluster.state,
            user=user,
            snapshot_key=key,
            started_ms=self._clock.wall_ms(),
            new_id=self._clock.new_id,
        )
        if has_agent_credentials(command.roles) and lowest_protocol_level(self._cluster) < Capability.AGENT_CREDENTIALS:
            raise upgrade_needed("The tokens, limits and privileges of the snapshot's users")
        await self._cluster.submit(command)
        if plan.waits:
            await self._wait_restored(command)
        return Result(rowcount=1)

    @staticmethod
    def _find_newest_snapshot(library: SnapshotLibrary, plan: RestoreSnapshotPlan) -> tuple[str, SnapshotHead]:
        """Return the key and head of the latest snapshot with the requested name."""
        found = [(key, library.head(key)) for key in library.head_keys_named(plan.name)]
        if not found:
            raise RestoredSnapshotUnknown(f"[{plan.repository}:{plan.name}] snapshot does not exist")
        return max(found, key=lambda one: one[1].started_ms)

    async def _wait_restored(self, command: BeginRestore) -> None:
        """Wait until the restore is no longer running. Raises RestoreFailed if it failed."""

        def has_ended(state: ClusterState) -> bool:
            restore = state.restores.get(command.restore.id)
            return restore is None or not restore.is_running

        state = await self._cluster.wait_for(has_ended, timeout_s=float("inf"))
        ended = state.restores.get(command.restore.id)
        if ended is not None and ended.state == "FAILURE":
            raise RestoreFailed(
                f"[{ended.repository}:{ended.snapshot}] {ended.reason}. None of its rows was kept: "
                "RESTORE can be repeated when the "
                "reason is gone, or for the other tables by name"
            )

    async def _get_library(self, name: str) -> SnapshotLibrary:
        """Return the snapshot library of the named repository, opening it on a worker thread if needed."""
        return await self._repositories.run_in_thread(self._repositories.get_library, name)
