"""Executes snapshot statements on the handler node.

A statement is validated before the cluster state changes: it fails on names that are taken, and on tables that the
snapshot lacks. Snapshots and restores then run independently of the statement, which may wait for them.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING

from cratepy import limits
from cratepy.cluster.metadata.segment_formats import FORMAT_CAPABILITIES
from cratepy.cluster.metadata.snapshots import get_repository, running_snapshot
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import (
    MissingPrivilege,
    RepositoryFailed,
    RepositoryInUse,
    RestoredSnapshotUnknown,
    RestoreFailed,
    SnapshotFailed,
    SnapshotUnknown,
    StoreUnavailable,
    upgrade_needed,
)
from cratepy.execution.results import Result
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access, has_agent_credentials
from cratepy.model.catalog.schema import has_missing_values
from cratepy.model.cluster.commands import AbortSnapshot, BeginRestore, BeginSnapshot, EndSnapshot
from cratepy.model.cluster.rollup_sources import may_bring_counted_rows
from cratepy.model.cluster.snapshots import RunningSnapshot
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import (
    CreateSnapshotPlan,
    DropSnapshotPlan,
    RestoreSnapshotPlan,
    StatementContext,
    VerifySnapshotPlan,
)
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.clock import Clock
from cratepy.shards.snapshots.creation import name_taken
from cratepy.shards.snapshots.omissions import OF_EARLIER_VERSION, describe_omissions
from cratepy.shards.snapshots.outages import OutageRetries
from cratepy.shards.snapshots.restore_selection import build_restore_command
from cratepy.shards.snapshots.restore_warnings import (
    describe_lost_sequences,
    describe_lost_users,
    describe_unenforced_keys,
)
from cratepy.shards.snapshots.restored_placement import fit_to_nodes
from cratepy.shards.snapshots.restored_rules import pause_notifying_groups
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.storage.repository.layout import SnapshotHead, SnapshotLibrary, head_key, snapshot_name_of
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

SnapshotPlan = CreateSnapshotPlan | DropSnapshotPlan | VerifySnapshotPlan | RestoreSnapshotPlan


class SnapshotStatements:
    """Executes CREATE, DROP, VERIFY and RESTORE SNAPSHOT."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        snapshots: SnapshotService,
        clock: Clock,
        keep_late_rows: Callable[[Sequence[RelationName]], Awaitable[None]],
    ) -> None:
        #: Prepares the rollups of tables that are about to get rows which they may have counted.
        self._keep_late_rows = keep_late_rows
        self._cluster = cluster
        self._snapshots = snapshots
        self._repositories = snapshots.repositories
        self._clock = clock

    async def execute(self, plan: SnapshotPlan, context: StatementContext) -> Result:
        """Execute a snapshot statement. Raises CrateError."""
        match plan:
            case CreateSnapshotPlan():
                return await self._create_snapshot(plan)
            case DropSnapshotPlan():
                return await self._drop_snapshot(plan)
            case VerifySnapshotPlan():
                return await self._verify_snapshot(plan)
            case RestoreSnapshotPlan():
                return await self._restore_snapshot(plan, context)

    async def _create_snapshot(self, plan: CreateSnapshotPlan) -> Result:
        """Start a snapshot, and wait for it if the statement asks for that.

        Raises SnapshotAlreadyExists or RepositoryFailed. Raises SnapshotFailed if the awaited snapshot failed entirely
        or was aborted.
        """
        await self._check_name_free(plan)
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

    async def _check_name_free(self, plan: CreateSnapshotPlan) -> None:
        """Raise SnapshotAlreadyExists if the repository has the name. During an outage, the master checks it later."""
        library = await self._get_library(plan.repository)
        try:
            keys = await self._repositories.run_read(library.head_keys_named, plan.name)
        except StoreUnavailable:
            if lowest_protocol_level(self._cluster) >= Capability.REPOSITORY_WAITS:
                return
            raise
        if keys:
            raise name_taken(plan.repository, plan.name)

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
            state = await self._wait_ended(running.id)
            if running.id not in state.snapshots:
                return Result(rowcount=1)
            # It had ended before the master got the command, so it has to be deleted like any other snapshot.
        if any(restore.is_running for restore in state.restores.values()):
            # RESTORE may have returned on another node, which has learned of the end before this one.
            state = await self._cluster.catch_up()
        for restore in state.restores.values():
            if restore.is_running and (restore.repository, restore.snapshot) == (plan.repository, plan.name):
                raise RepositoryInUse(f"[{plan.repository}:{plan.name}] cannot delete snapshot during a restore")
        if get_repository(state, plan.repository).is_read_only:
            raise RepositoryFailed(f"[{plan.repository}] cannot delete snapshot from a readonly repository")
        library = await self._get_library(plan.repository)
        keys = await self._repositories.run_read(_find_keys_to_drop, library, plan.name)
        for restore in self._cluster.state.restores.values():
            if restore.is_running and restore.snapshot_key in keys:  # Two repositories may have one location.
                raise RepositoryInUse(f"[{plan.repository}:{plan.name}] cannot delete snapshot during a restore")
        failed = [
            snapshot.id
            for snapshot in state.snapshots.values()
            if (snapshot.repository, snapshot.name, snapshot.state) == (plan.repository, plan.name, "FAILED")
        ]
        if not keys and not failed:
            raise SnapshotUnknown(f"[{plan.repository}:{plan.name}] is missing")
        keys += [head_key(plan.name, snapshot_id) for snapshot_id in failed]
        reason = await self._snapshots.cleaner.drop(plan.repository, keys)
        for snapshot_id in failed:
            await self._cluster.submit(EndSnapshot(id=snapshot_id, state="ABORTED", ended_ms=self._clock.wall_ms()))
        return Result(rowcount=1, warnings=(f"Its files will be deleted later: {reason}",) if reason else ())

    async def _verify_snapshot(self, plan: VerifySnapshotPlan) -> Result:
        """Read every file of a snapshot. Raises SnapshotUnknown, RepositoryInUse or RepositoryFailed."""
        state = self._cluster.state
        if running_snapshot(state, plan.repository, plan.name) is not None:
            # CREATE SNAPSHOT may have returned on another node, which has learned of the end before this one.
            state = await self._cluster.catch_up()
        if running_snapshot(state, plan.repository, plan.name) is not None:
            raise RepositoryInUse(f"[{plan.repository}:{plan.name}] cannot verify a snapshot that is in progress")
        await self._snapshots.integrity.verify(plan.repository, plan.name)
        return Result(rowcount=1)

    async def _restore_snapshot(self, plan: RestoreSnapshotPlan, context: StatementContext) -> Result:
        """Start a restore, and wait for it if the statement asks for that.

        Raises RestoreFailed, ResourceUnknown, RelationAlreadyExists or a similar error, in which case nothing was
        created.
        """
        library = await self._get_library(plan.repository)
        retries = OutageRetries(self._cluster)
        key, head = await retries.run(self._repositories.run_read, self._find_newest_snapshot, library, plan)
        contents = await retries.run(self._repositories.run_read, library.contents, head)
        command = build_restore_command(
            plan,
            contents,
            state=self._cluster.state,
            user=context.user,
            snapshot_key=key,
            started_ms=self._clock.wall_ms(),
            new_id=self._clock.new_id,
            is_of_this_cluster=head.cluster_uuid == self._cluster.state.coordination.cluster_uuid,
        )
        if command.roles and context.is_token_login:
            raise MissingPrivilege(
                "A session that has logged in with a token may not restore users. Restore the other sections by name"
            )
        state = self._cluster.state
        await self._keep_late_rows(
            [table.definition.name for table in command.tables if may_bring_counted_rows(state, table)]
        )
        if has_agent_credentials(command.roles) and lowest_protocol_level(self._cluster) < Capability.AGENT_CREDENTIALS:
            raise upgrade_needed("The tokens, limits and privileges of the snapshot's users")
        needs_upgrade = lowest_protocol_level(self._cluster) < Capability.MISSING_VALUES
        if needs_upgrade and has_missing_values(table.definition for table in command.tables):
            raise upgrade_needed("The defaults that ADD COLUMN has given to the snapshot's rows")
        has_indexes = any(table.definition.sorted_indexes for table in command.tables)
        if has_indexes and lowest_protocol_level(self._cluster) < Capability.SORTED_INDEXES:
            raise upgrade_needed("The indexes of the snapshot's tables")
        has_unique = any(index.is_unique for table in command.tables for index in table.definition.sorted_indexes)
        if has_unique and lowest_protocol_level(self._cluster) < Capability.UNIQUE_CONSTRAINTS:
            raise upgrade_needed("The unique constraints of the snapshot's tables")
        has_analyzers = any(table.definition.has_newest_analyzers for table in command.tables)
        if has_analyzers and lowest_protocol_level(self._cluster) < Capability.ANALYZER_VERSION_2:
            raise upgrade_needed("The full-text indexes of the snapshot's tables")
        if lowest_protocol_level(self._cluster) < FORMAT_CAPABILITIES.get(contents.segment_format, 0):
            raise upgrade_needed("The format of the snapshot's segments")
        disk = await self._snapshots.fetcher.measure_disk() if command.settings else None
        command, misfits = await self._repositories.run_in_thread(fit_to_nodes, command, self._cluster.state, disk)
        command, pauses = pause_notifying_groups(command, self._cluster.state)
        access = Access(state.roles, context.user)
        warnings = [*pauses, *misfits]
        if plan.has_settings and head.has_global_state:
            if contents.omissions is not None:
                warnings += describe_omissions(contents.omissions, state, access)
            elif not command.is_of_this_cluster:
                warnings.append(OF_EARLIER_VERSION)
        after = await self._cluster.submit(command)
        warnings += describe_lost_sequences(plan, contents, command, after, access)
        warnings += describe_unenforced_keys(contents, command)
        warnings += describe_lost_users(command, contents.roles if command.roles else (), after)
        for warning in warnings[: limits.RESTORE_WARNINGS_MAX]:  # The client may be gone by the end of a long restore.
            logger.warning("restore of [%s:%s]: %s", plan.repository, plan.name, warning)
        if plan.waits:
            warnings = await self._wait_restored(command) + warnings
        return Result(rowcount=1, warnings=tuple(warnings[: limits.RESTORE_WARNINGS_MAX]))

    @staticmethod
    def _find_newest_snapshot(library: SnapshotLibrary, plan: RestoreSnapshotPlan) -> tuple[str, SnapshotHead]:
        """Return the key and head of the latest snapshot with the requested name."""
        found = []
        for key in library.head_keys_named(plan.name):
            with contextlib.suppress(ObjectMissing):
                found.append((key, library.head(key)))
        if not found:
            raise RestoredSnapshotUnknown(f"[{plan.repository}:{plan.name}] snapshot does not exist")
        return max(found, key=lambda snapshot: snapshot[1].started_ms)

    async def _wait_restored(self, command: BeginRestore) -> list[str]:
        """Wait until the restore is no longer running, and return its warnings. Raises RestoreFailed if it failed."""

        def has_ended(state: ClusterState) -> bool:
            restore = state.restores.get(command.restore.id)
            return restore is None or not restore.is_running

        state = await self._cluster.wait_for(has_ended, timeout_s=float("inf"))
        ended = state.restores.get(command.restore.id)
        if ended is not None and ended.state == "FAILURE":
            has_metadata = command.objects or command.settings or command.roles
            remainder = ". In that case, restore METADATA afterwards" if has_metadata else ""
            raise RestoreFailed(
                f"[{ended.repository}:{ended.snapshot}] {ended.reason}. None of its rows was kept: "
                f"RESTORE can be repeated when the reason is gone, or for the other tables by name{remainder}"
            )
        return [ended.reason] if ended is not None and ended.reason else []

    async def _get_library(self, name: str) -> SnapshotLibrary:
        """Return the snapshot library of the named repository, opening it on a worker thread if needed."""
        return await self._repositories.run_read(self._repositories.get_library, name)


def _find_keys_to_drop(library: SnapshotLibrary, name: str) -> list[str]:
    """Return the head keys of the snapshots with this name, including one of which only the index still knows."""
    keys = library.head_keys_named(name)
    if not keys:
        with contextlib.suppress(ObjectDamaged):
            keys = [key for key in library.indexed_keys() or () if snapshot_name_of(key) == name]
    return keys
