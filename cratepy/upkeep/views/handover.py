"""Has the rollups above a relation take over its expiring rows, and publishes all of them in one step.

Every rollup above the relation is claimed and refreshed. Those that read it directly also write the aggregates of the
expiring rows, as rows that are never replaced. One change of the cluster state then publishes these generations and
takes the rows out of what the rollups read, so no query sees a row in both places or in neither.

If anything fails, nothing has changed. Only a rollup whose owner may not hold back retention is left out instead
(:mod:`cratepy.upkeep.views.expiry_waits`).

A view can hold back the retention or DROP of a table only if its owner has DDL on that table, and so could stop
retention anyway. If the owner may only read the table, retention goes on when the handover fails, and the rollup loses
the expiring rows. Such a rollup is never dropped with its source, because it may hold the only copy of some history.
Retention also waits if the owner is missing or may no longer read the table, which only an administrator can cause. A
lost race against another refresh, a restart and an election are no failures of the rollup, so retention tries again for
up to ``VIEW_READERS_WAIT_S``.

A swap, a restore or an INSERT from a restored copy can bring back rows that were already counted. The rollups then skip
the rows before their boundaries. The table's late rows are handed over first, because nothing could tell them apart
afterwards. The master deletes the skipped rows only if they are older than the table's retention period. Otherwise the
seal stays, and refuses writes to their times until they are gone.

A subscriber repeats the last removal that its publisher has recorded, because marking each delete would need a new
format of tombstones.

Rejected alternatives: Telling late rows apart by sequence numbers would let inserts go on, but a resize renumbers rows,
and an updated row would count twice. We do not refuse such swaps and restores, because they are how users recover.

An exact percentile cannot be computed from parts, so retention waits until its bucket is over. That is not always
enough, because local days never end with UTC partitions. A handover that splits a bucket therefore also stores the
value and the row count of the whole group. If a late row arrives, the value stays, and readers get a warning.

A row that the owner imports can lack partial results too, as do the expired rows of an aggregate that is added later.
Hidden columns mark which values cannot be merged from such a row. A view gets them only when it needs them, and a dump
carries them with the rows.

Rejected alternatives: With NULL instead, one late row would cost a group its history. Refusing the row would let a view
stop the table's writers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, aclosing, suppress

import trio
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
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import find_rollups_above
from cratepy.sql.analyze.query.rollups import describe_rollup
from cratepy.sql.plan.rollups.group_parts import list_unmergeable
from cratepy.statements.session.session import SessionServices
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT
from cratepy.upkeep.views.expiry_waits import ExpiryWaits
from cratepy.upkeep.views.incremental_refresh import ExpiringRows, IncrementalRefresh
from cratepy.upkeep.views.maintenance import MaintenanceSession
from cratepy.upkeep.views.refresh import ViewRefresher


@dataclass(slots=True, kw_only=True)
class _Claimed:
    """A claimed rollup, and the outcome of its refresh."""

    view: TableDefinition
    claim: RefreshClaim
    refresh: IncrementalRefresh
    #: Releases the claim if it is left with an error.
    stack: AsyncExitStack
    progress: RollupProgress | None = None
    expired_marks: dict[str, ShardMark] | None = None


class Handover:
    """One transfer of a relation's expiring rows to its rollups. ``stack`` releases the claims if it fails."""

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

    async def claim(self, *, keeps_whole_rows: bool) -> None:
        """Claim the rollups above the relation, and the relation itself if it is one."""
        source, state, waits = self._source, self._cluster.state, self._start_waits()
        for listed in (*((source,) if source.rollup else ()), *find_rollups_above(state, source.name)):
            is_split = keeps_whole_rows and reads_directly(listed, source.name) and _has_unmergeable(state, listed)
            added = (ColumnDefinition(oid=0, name=WHOLE_COLUMN, type=BIGINT),) if is_split else ()
            stack = await self._stack.enter_async_context(AsyncExitStack())
            async with waits.attempt(listed, stack) as attempt_stack:
                view, claim = await self._claim_rollup(listed.oid, added, attempt_stack)
                session = await attempt_stack.enter_async_context(
                    aclosing(MaintenanceSession(self._services, view, view.uuid))
                )
                refresh = IncrementalRefresh(self._cluster, self._services, session, view)
                self._claimed.append(_Claimed(view=view, claim=claim, refresh=refresh, stack=stack))

    async def _claim_rollup(
        self, oid: int, added: Sequence[ColumnDefinition], stack: AsyncExitStack
    ) -> tuple[TableDefinition, RefreshClaim]:
        """Claim one rollup until ``stack`` is closed. If another refresh gets the claim first, wait and try again.

        A lost race must not count as a failure, because a reader's rollup would then lose the expiring rows.
        Only the time limit of :meth:`ExpiryWaits.attempt` bounds the attempts, since busy clients can win many races.
        """
        while True:
            with suppress(VersionConflict):
                return await stack.enter_async_context(self._refresher.claim_rollup(oid, added=added, frees_space=True))

    def _start_waits(self) -> ExpiryWaits:
        now_ms = self._services.clock.wall_ms()
        return ExpiryWaits(self._refresher.supervisor, self._cluster.state, self._source, now_ms=now_ms)

    async def write(self, choose: Callable[[TableDefinition], ExpiringRows]) -> None:
        """Refresh the claimed rollups. ``choose`` returns the rows that one directly above the relation takes over."""
        waits = self._start_waits()
        for claimed in self._claimed:
            expiring = choose(claimed.view) if reads_directly(claimed.view, self._source.name) else ExpiringRows()
            async with waits.attempt(claimed.view, claimed.stack) as attempt_stack:
                attempt_stack.push_async_exit(claimed.stack.pop_all())
                written = await claimed.refresh.write(expiring)
                claimed.progress = written.progress
                claimed.expired_marks = written.expired_marks if expiring.partitions else None
        self._claimed = [claimed for claimed in self._claimed if claimed.progress is not None]

    def change_progress(self, change: Callable[[TableDefinition, RollupProgress], RollupProgress]) -> None:
        """Change the progress that each refreshed rollup is going to publish."""
        for claimed in self._claimed:
            claimed.progress = claimed.progress and change(claimed.view, claimed.progress)

    async def publish(self, command: ExpireRows) -> None:
        """Submit the command with the ends of all refreshes. Raises VersionConflict if something came in between."""
        partitions = () if command.drop is None else command.drop.partitions
        for claimed in self._claimed:
            if (
                claimed.expired_marks is not None
                and await claimed.refresh.find_marks(partitions) != claimed.expired_marks
            ):
                raise VersionConflict("A write that was under way has changed an expired partition")
        ended_ms = self._services.clock.wall_ms()
        ends = (
            EndRefresh(
                view_oid=claimed.view.oid, claim_id=claimed.claim.id, ended_ms=ended_ms, progress=claimed.progress
            )
            for claimed in self._claimed
        )
        await self._cluster.submit(replace(command, ends=tuple(ends)))

    async def withdraw(self, conflict: VersionConflict) -> None:
        """Release the claims after another change came first, such as a new rollup or the start of a snapshot.

        The rollups are healthy, so they record no error, which would raise an operator's alert.
        """
        with trio.move_on_after(limits.VIEW_RELEASE_WAIT_S):
            for claimed in self._claimed:
                await self._refresher.release(claimed.view, claimed.claim, conflict.message, is_withdrawn=True)


def _has_unmergeable(state: ClusterState, view: TableDefinition) -> bool:
    try:
        return bool(list_unmergeable(describe_rollup(view, state, fold)))
    except CrateError:
        return False  # The claim records the error.
