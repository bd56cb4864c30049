"""Runs the refreshes of materialized views: claims the view, writes its rows, and has the master record the outcome.

The claim in the cluster state allows one refresh of a view at a time, on any node. If a refresh cannot report its end,
:meth:`ViewRefresher.release_abandoned_claims` does, which also drops its staging table.
"""

from __future__ import annotations

import logging
import math
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import CrateError, RelationUnknown, RequestTimeout, StaleRouting, VersionConflict
from cratepy.execution.commands.statements import run_command
from cratepy.execution.engine.constants import fold
from cratepy.execution.results import Result
from cratepy.model.catalog.materialized_views import RefreshClaim
from cratepy.model.catalog.refresh_schedule import ROLLUP_REFRESH_MS
from cratepy.model.catalog.roles import require_owner
from cratepy.model.catalog.rollup_history import add_columns
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.commands import BeginRefresh, CreateTable, EndRefresh
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.rollup_space import check_rollup_space
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import find_materialized_view, list_materialized_views
from cratepy.sql.analyze.query.rollups import complete_columns, describe_rollup
from cratepy.statements.session.session import SessionServices
from cratepy.upkeep.views.full_refresh import fill_from_query, find_column_types
from cratepy.upkeep.views.incremental_refresh import ExpiringRows, IncrementalRefresh
from cratepy.upkeep.views.maintenance import MaintenanceSession
from cratepy.upkeep.views.supervision import Supervisor

logger = logging.getLogger(__name__)

#: The error of a view's last refresh is part of the cluster state.
VIEW_ERROR_CHARS_MAX: Final = 1_000

_CANCELLED: Final = "The refresh was cancelled"
_ABANDONED: Final = "The refresh was interrupted: its node stopped or lost contact with the master"


class ViewRefresher:
    """Creates and refreshes materialized views for this node's statements and for the schedule."""

    def __init__(self, cluster: ClusterService, services: SessionServices) -> None:
        self._cluster = cluster
        self._services = services
        self._clock = services.clock
        #: The ids of the claims that this process holds or has asked for.
        self._claim_ids: set[str] = set()
        self.supervisor = Supervisor()

    async def create(self, command: CreateTable) -> Result:
        """Create a materialized view and fill it. The row count is the number of its rows. A failure leaves no view."""
        definition = command.definition
        assert definition.materialized is not None
        async with self._new_claim(is_creation=True) as claim:
            claimed = replace(definition, materialized=replace(definition.materialized, claim=claim))
            created = await run_command(replace(command, definition=claimed), self._cluster)
            table = self._cluster.state.tables.get(definition.uuid)
            if table is None:
                return created
            with self.supervisor.supervise(table.definition.oid):
                if table.definition.rollup is not None:
                    rows = await self._write_generation(table.definition, claim)
                else:
                    rows = await self._fill(table.definition, definition.uuid)
                    await self._finish(table.definition.oid, claim, is_populated=True)
        return Result(rowcount=rows, warnings=created.warnings)

    async def refresh(self, oid: int, *, has_data: bool = True, frees_space: bool = False) -> Result:
        """Bring the view with this oid up to date, after any refresh that is running. The row count is that of the rows
        written.

        Without ``has_data``, the view is emptied and cannot be read until the next refresh. An error is recorded in
        the view and raised, and leaves the view's rows as they were. For ``frees_space``, see :meth:`claim_rollup`.
        """
        attempts = 1
        while True:
            try:
                with self.supervisor.supervise(oid):
                    return Result(rowcount=await self._refresh_once(oid, has_data=has_data, frees_space=frees_space))
            except VersionConflict:  # Another refresh, a resize or a snapshot came first.
                if attempts == limits.VIEW_REFRESH_ATTEMPTS_MAX:
                    raise
                attempts += 1

    async def _refresh_once(self, oid: int, *, has_data: bool, frees_space: bool) -> int:
        """Recompute a rollup's changed buckets, or replace all rows through a staging table.

        Return the rows written.
        """
        view = await self._wait_until_idle(oid)
        if view.rollup is not None and has_data:
            async with self.claim_rollup(oid, frees_space=frees_space) as (claimed, claim):
                return await self._write_generation(claimed, claim)
        async with self._new_claim(staging_uuid=self._clock.new_id()) as claim:
            try:
                check_blocks(view, "INSERT")
                check_rollup_space(self._cluster.state, view, "INSERT")
                if has_data and view.materialized is not None:  # A query that names no table would run for anyone.
                    require_owner(self._cluster.state.roles, view.materialized.owner, view.name)
                async with aclosing(MaintenanceSession(self._services, view, view.uuid)) as session:
                    level = lowest_protocol_level(self._cluster)
                    types = await find_column_types(session, view, level) if has_data else ()
            except CrateError:
                # The claim is needed only to record the error.
                await self._cluster.submit(BeginRefresh(view_oid=oid, claim=replace(claim, staging_uuid="")))
                raise
            await self._cluster.submit(BeginRefresh(view_oid=oid, claim=claim, column_types=types))
            await self._wait_for_copies(claim.staging_uuid)
            rows = await self._fill(view, claim.staging_uuid) if has_data else 0
            await self._finish(oid, claim, is_populated=has_data)
        return rows

    async def is_current(self, view: TableDefinition) -> bool:
        """Return True for a rollup that was refreshed recently and has not changed since, so that it needs no claim."""
        record = view.materialized
        assert record is not None
        lag_ms = record.compute_lag_ms(self._clock.wall_ms())
        if record.rollup is None or record.error or lag_ms is None or lag_ms >= ROLLUP_REFRESH_MS:
            return False
        with suppress(CrateError, StaleRouting):  # The refresh records the error.
            async with aclosing(MaintenanceSession(self._services, view, view.uuid)) as session:
                return not await IncrementalRefresh(self._cluster, self._services, session, view).is_needed()
        return False

    @asynccontextmanager
    async def claim_rollup(
        self, oid: int, *, added: Sequence[ColumnDefinition] = (), revises: bool = False, frees_space: bool = False
    ) -> AsyncIterator[tuple[TableDefinition, RefreshClaim]]:
        """Claim a rollup for a new generation, and provide its table and the claim. The block must end the refresh.

        The table gets those hidden columns in ``added`` that it lacks. ``revises`` announces a change of expired rows.
        Only a refresh that ``frees_space``, as those of retention do, may write to a full disk.
        """
        view = await self._wait_until_idle(oid)
        async with self._new_claim() as claim:
            begin = BeginRefresh(view_oid=oid, claim=claim, revises=revises)
            try:
                check_blocks(view, "INSERT")
                if not frees_space:
                    check_rollup_space(self._cluster.state, view, "INSERT")
                columns = add_columns(view, complete_columns(describe_rollup(view, self._cluster.state, fold)), added)
            except CrateError:
                await self._cluster.submit(begin)  # The claim is needed only to record the error.
                raise
            state = await self._cluster.submit(begin if columns == view.columns else replace(begin, columns=columns))
            claimed = find_materialized_view(state, oid)
            if claimed is None or claimed.materialized is None or claimed.materialized.claim != claim:
                raise VersionConflict("The refresh was abandoned before it began")
            yield claimed, claim

    async def _write_generation(self, view: TableDefinition, claim: RefreshClaim) -> int:
        """Recompute the changed buckets of a claimed rollup and publish them. Return the number of rows written."""
        async with aclosing(MaintenanceSession(self._services, view, view.uuid)) as session:
            written = await IncrementalRefresh(self._cluster, self._services, session, view).write(ExpiringRows())
        await self._wait_for_copies(view.uuid)
        await self._cluster.submit(
            EndRefresh(view_oid=view.oid, claim_id=claim.id, ended_ms=self._clock.wall_ms(), progress=written.progress)
        )
        return written.rows

    async def _wait_until_idle(self, oid: int) -> TableDefinition:
        """Wait until the view is not being refreshed, resized or restored, and return it. Raises RelationUnknown."""

        def is_idle(state: ClusterState) -> bool:
            view = find_materialized_view(state, oid)
            return view is None or not is_busy(state, view)

        view = find_materialized_view(await self._cluster.wait_for(is_idle, timeout_s=math.inf), oid)
        if view is None:
            raise RelationUnknown("The materialized view was dropped before it could be refreshed")
        return view

    @asynccontextmanager
    async def _new_claim(self, *, staging_uuid: str = "", is_creation: bool = False) -> AsyncIterator[RefreshClaim]:
        """Provide a claim for the block to submit. If the block fails, release the claim and record the error."""
        claim = RefreshClaim(
            id=self._clock.new_id(),
            process_id=self._cluster.transport.ephemeral_id,
            started_ms=self._clock.wall_ms(),
            staging_uuid=staging_uuid,
            is_creation=is_creation,
        )
        self._claim_ids.add(claim.id)
        try:
            yield claim
        except BaseException as raised:
            cause = raised if isinstance(raised, Exception) else self.supervisor.find_stop_error()
            message = _CANCELLED if cause is None else cause.message if isinstance(cause, CrateError) else repr(cause)
            with trio.move_on_after(limits.VIEW_RELEASE_WAIT_S) as scope:
                scope.shield = True
                for table, view in list_materialized_views(self._cluster.state):
                    if view.claim is not None and view.claim.id == claim.id:
                        await self.release(table, claim, message)
            raise
        finally:
            self._claim_ids.remove(claim.id)

    async def _fill(self, view: TableDefinition, target_uuid: str) -> int:
        """Write all rows of the view to an empty table, make them visible there, and return their number."""
        async with aclosing(MaintenanceSession(self._services, view, target_uuid)) as session:
            rows = await fill_from_query(session, view)
            await self._wait_for_copies(target_uuid)
            await session.refresh_tables((target_uuid,))
        return rows

    async def _wait_for_copies(self, uuid: str) -> None:
        """Wait a limited time for the table's shard copies that are initializing, so that no replica is missing."""

        def are_started(state: ClusterState) -> bool:
            tables = filter(None, map(state.tables.get, tables_with_shards(state, uuid)))
            copies = (copy for table in tables for routing in table.routing for copy in routing.copies)
            return all(copy.state != "initializing" for copy in copies)

        with suppress(RequestTimeout):
            await self._cluster.wait_for(are_started, timeout_s=limits.SHARDS_STARTED_WAIT_S)

    async def _finish(self, oid: int, claim: RefreshClaim, *, is_populated: bool) -> None:
        """Report a successful refresh to the master. A staging table waits for the snapshots that read the old rows."""

        def may_switch(state: ClusterState) -> bool:
            view = find_materialized_view(state, oid)
            return view is None or not state.is_being_saved(view.uuid)

        if claim.staging_uuid:
            await self._cluster.wait_for(may_switch, timeout_s=math.inf)
        ended_ms = self._clock.wall_ms()
        await self._cluster.submit(
            EndRefresh(view_oid=oid, claim_id=claim.id, ended_ms=ended_ms, is_populated=is_populated)
        )

    async def release_abandoned_claims(self) -> None:
        """Release this process's claims whose refresh has ended and, on the master, those of departed processes."""
        state = self._cluster.state
        living = {node.ephemeral_id for node in state.nodes.values()}
        for table, view in list_materialized_views(state):
            claim = view.claim
            if claim is None or claim.id in self._claim_ids:
                continue
            is_own = claim.process_id == self._cluster.transport.ephemeral_id
            if is_own or (self._cluster.is_master and claim.process_id not in living):
                await self.release(table, claim, _ABANDONED)

    async def release(
        self, view: TableDefinition, claim: RefreshClaim, error: str, *, is_withdrawn: bool = False
    ) -> None:
        """Ask the master once to end a refresh with an error, which the view records unless it ``is_withdrawn``."""
        error = error[:VIEW_ERROR_CHARS_MAX]
        try:
            await self._cluster.submit(
                EndRefresh(
                    view_oid=view.oid,
                    claim_id=claim.id,
                    ended_ms=self._clock.wall_ms(),
                    error=error,
                    is_withdrawn=is_withdrawn,
                )
            )
        except CrateError as failure:
            logger.debug("could not end the refresh of %s, will retry: %s", view.name, failure.message)


def is_busy(state: ClusterState, view: TableDefinition) -> bool:
    """Return True if a refresh of the view has to wait for another refresh, a resize or a restore."""
    assert view.materialized is not None
    entries = (state.tables[uuid].definition for uuid in tables_with_shards(state, view.uuid))
    is_moving = any(entry.running_resize is not None or entry.restored_from is not None for entry in entries)
    return is_moving or state.is_being_restored(view.uuid) or view.materialized.claim is not None
