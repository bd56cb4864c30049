"""Has the rollups above a relation take over its expiring rows, and publishes all of them in one step.

Every rollup above the relation is claimed and refreshed. Those that read it directly also write the aggregates of the
expiring rows, as rows that are never replaced. One change of the cluster state then publishes these generations and
takes the rows out of what the rollups read, so no query sees a row in both places or in neither.

If anything fails, nothing has changed. Only a rollup whose owner may not hold back retention is left out instead.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, aclosing, suppress

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, VersionConflict
from cratepy.execution.engine.constants import fold
from cratepy.model.catalog.materialized_views import RefreshClaim
from cratepy.model.catalog.rollups import WHOLE_COLUMN, RollupProgress, ShardMark
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster.commands import EndRefresh, ExpireRows
from cratepy.model.cluster.rollup_sources import reads_directly
from cratepy.model.cluster.view_dependencies import find_protected_views, find_rollups_above
from cratepy.records import dataclass
from cratepy.server.session.session import SessionServices
from cratepy.server.views.incremental_refresh import ExpiringRows, IncrementalRefresh
from cratepy.server.views.maintenance import MaintenanceSession
from cratepy.server.views.refresh import ViewRefresher
from cratepy.sql.analyze.query.rollups import describe_rollup
from cratepy.sql.plan.rollups.group_parts import list_unmergeable
from cratepy.types.data_types import BIGINT


@dataclass(slots=True, kw_only=True)
class _Claimed:
    """A claimed rollup, and the outcome of its refresh."""

    view: TableDefinition
    claim: RefreshClaim
    refresh: IncrementalRefresh
    is_required: bool
    progress: RollupProgress | None = None
    expired_marks: dict[str, ShardMark] | None = None
    error: str = ""


class Handover:
    """One transfer of a relation's expiring rows to its rollups. ``stack`` releases the claims if the transfer fails."""

    def __init__(
        self,
        cluster: ClusterService,
        services: SessionServices,
        refresher: ViewRefresher,
        source: TableDefinition,
        stack: AsyncExitStack,
    ) -> None:
        self._cluster, self._services, self._refresher = cluster, services, refresher
        self._source, self._stack = source, stack
        self._claimed: list[_Claimed] = []

    @property
    def claim_id(self) -> str:
        """The id of a claim that ends with this transfer, or an empty string if there are no rollups."""
        return self._claimed[0].claim.id if self._claimed else ""

    async def claim(self, *, keeps_whole_rows: bool = True) -> None:
        """Claim the rollups above the relation, and the relation itself if it is one."""
        source, state = self._source, self._cluster.state
        required = {source.oid, *(view.oid for view in find_protected_views(state, (source.name,)))}
        for listed in (*((source,) if source.rollup else ()), *find_rollups_above(state, source.name)):
            added: Sequence[ColumnDefinition] = ()
            with suppress(CrateError):  # The claim records the error.
                if reads_directly(listed, source.name) and list_unmergeable(describe_rollup(listed, state, fold)):
                    added = (ColumnDefinition(oid=0, name=WHOLE_COLUMN, type=BIGINT),) if keeps_whole_rows else ()
            is_required = listed.oid in required
            await self._attempt(listed, is_required, self._claim_one, listed.oid, added, is_required)

    async def _claim_one(self, oid: int, added: Sequence[ColumnDefinition], is_required: bool) -> None:
        view, claim = await self._stack.enter_async_context(self._refresher.claim_rollup(oid, added=added))
        session = await self._stack.enter_async_context(aclosing(MaintenanceSession(self._services, view, view.uuid)))
        refresh = IncrementalRefresh(self._cluster, self._services, session, view)
        self._claimed.append(_Claimed(view=view, claim=claim, refresh=refresh, is_required=is_required))

    async def _attempt(
        self, view: TableDefinition, is_required: bool, work: Callable[..., Awaitable[None]], *arguments: object
    ) -> str:
        """Do some work on a rollup. Return the error of one that may not hold back retention, and raise any other."""
        timeout_s = math.inf if is_required else limits.RETENTION_UNPROTECTED_VIEW_S
        try:
            with self._refresher.supervisor.supervise(view.oid, timeout_s=timeout_s):
                await work(*arguments)
        except CrateError as error:
            if is_required:
                raise
            return f"Rows have expired without reaching the view. {error.message}"[: limits.VIEW_ERROR_CHARS_MAX]
        return ""

    async def write(self, choose: Callable[[TableDefinition], ExpiringRows]) -> None:
        """Refresh the claimed rollups. ``choose`` returns the rows that one directly above the relation takes over."""
        for one in self._claimed:
            expiring = choose(one.view) if reads_directly(one.view, self._source.name) else ExpiringRows()
            one.error = await self._attempt(one.view, one.is_required, self._write_one, one, expiring)

    async def _write_one(self, one: _Claimed, expiring: ExpiringRows) -> None:
        written = await one.refresh.write(expiring)
        one.progress, one.expired_marks = written.progress, written.expired_marks if expiring.partitions else None

    def change_progress(self, change: Callable[[TableDefinition, RollupProgress], RollupProgress]) -> None:
        """Change the progress that each refreshed rollup is going to publish."""
        for one in self._claimed:
            one.progress = one.progress and change(one.view, one.progress)

    async def publish(self, command: ExpireRows) -> None:
        """Submit the command with the ends of all refreshes. Raises VersionConflict if something came in between."""
        for one in self._claimed:
            if one.expired_marks is not None and command.drop is not None:
                one.error = await self._attempt(one.view, one.is_required, _check_marks, one, command.drop.partitions)
        ended_ms = self._services.clock.wall_ms()
        ends = (
            EndRefresh(
                view_oid=one.view.oid, claim_id=one.claim.id, ended_ms=ended_ms, progress=one.progress, error=one.error
            )
            for one in self._claimed
        )
        await self._cluster.submit(replace(command, ends=tuple(ends)))


async def _check_marks(one: _Claimed, partitions: tuple[str, ...]) -> None:
    """Raise VersionConflict unless the partitions still have exactly the rows that a rollup has taken over."""
    if await one.refresh.find_marks(partitions) != one.expired_marks:
        raise VersionConflict("A write that was under way has changed an expired partition")
