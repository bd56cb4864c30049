"""Executes the statements by which the owner of a rollup changes its history, and protects that history from swaps.

Each statement holds the view's claim, as a refresh does, so that no rows expire into the view meanwhile.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, aclosing, suppress

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, OutcomeUnknown, RelationUnknown, StaleRouting, VersionConflict
from cratepy.execution.engine.constants import fold
from cratepy.execution.results import Result
from cratepy.model.catalog.materialized_views import MaterializedView
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.rollup_history import add_columns
from cratepy.model.catalog.rollups import BUCKET_COLUMN, EXPIRED_COLUMN, GENERATION_COLUMN, RollupProgress
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster.commands import ChangeTable, EndRefresh, RestoreHistory
from cratepy.model.cluster.rollup_sources import find_expired
from cratepy.model.cluster.view_dependencies import find_materialized_view, find_rollups_above
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import ChangeHistoryPlan, DeletePlan, ExtendViewPlan, InsertPlan
from cratepy.model.plan.relations import Item
from cratepy.model.plan.scanned_tables import find_scanned_tables
from cratepy.sql.analyze.query.rollups import describe_rollup
from cratepy.statements.session.session import SessionServices
from cratepy.types.data_types import BIGINT, BOOLEAN
from cratepy.types.time_spans import ALL_TIMES, EARLIEST, END
from cratepy.upkeep.views.downsampling import Downsampler
from cratepy.upkeep.views.incremental_refresh import ExpiringRows, IncrementalRefresh
from cratepy.upkeep.views.maintenance import MAINTAINED_SQL, MaintenanceSession
from cratepy.upkeep.views.refresh import ViewRefresher

#: Runs a write as the statement's user.
_Write = Callable[[InsertPlan | DeletePlan], Awaitable[Result]]


class ViewHistory:
    """Inserts and deletes the expired rows of rollups, and adds columns to rollups, for this node's statements."""

    def __init__(self, cluster: ClusterService, services: SessionServices, refresher: ViewRefresher) -> None:
        self._cluster, self._services, self._refresher = cluster, services, refresher
        self._downsampler = Downsampler(cluster, services, refresher)

    async def _retry(self, attempt: Callable[[], Awaitable[Result]]) -> Result:
        """Repeat an attempt while a refresh or retention comes first."""
        for _ in range(limits.VIEW_REFRESH_ATTEMPTS_MAX - 1):
            with suppress(VersionConflict):
                return await attempt()
            await trio.sleep(limits.VIEW_WATCH_S)
        return await attempt()

    # --- INSERT and DELETE -------------------------------------------------------------------------------------------

    async def change(self, plan: ChangeHistoryPlan, write: _Write) -> Result:
        """Refresh a rollup, and insert or delete expired rows. An insert takes effect entirely or not at all.

        Raises StaleRouting if the statement has to be compiled again, because the view has got hidden columns.
        """
        has_written = False

        async def write_once(step: InsertPlan | DeletePlan) -> Result:
            nonlocal has_written
            if has_written:  # The master may have applied the command that it then refused as a repeat.
                raise OutcomeUnknown(f"The change of materialized view '{plan.view}' was interrupted")
            has_written = True
            return await write(step)

        return await self._retry(lambda: self._change_once(plan, write_once))

    async def _change_once(self, plan: ChangeHistoryPlan, write: _Write) -> Result:
        assert plan.write is not None
        async with (
            self._refresher.claim_rollup(plan.view_oid, added=plan.added, revises=True) as (view, claim),
            aclosing(MaintenanceSession(self._services, view, view.uuid)) as session,
        ):
            refresh = IncrementalRefresh(self._cluster, self._services, session, view)
            progress = (await refresh.write(ExpiringRows())).progress
            end = EndRefresh(view_oid=view.oid, claim_id=claim.id, ended_ms=0)
            assert view.rollup is not None
            outcome: Result | CrateError | StaleRouting
            try:
                if (view.uuid, view.columns) != (
                    plan.write.table_uuid,
                    plan.columns,
                ) or progress.started == view.rollup.started:
                    raise StaleRouting(f"{view.name} has changed since the statement was compiled")
                await session.refresh_tables(sorted({uuid for _, uuid in find_scanned_tables(plan.write)}))
                if isinstance(plan.write, InsertPlan):
                    progress = replace(progress, started=progress.started + 1)
                    outcome = await write(_with_generation(plan.write, view, progress.started))
                    has_rows = progress.has_expired_rows or outcome.rowcount > 0
                    await session.refresh_tables((view.uuid,))
                    progress = replace(progress, generation=progress.started, has_expired_rows=has_rows)
                else:
                    outcome = await write(plan.write)
                    end = replace(end, expired_before_us=await self._find_end_of_history(session, view, progress))
            except (CrateError, StaleRouting) as error:
                outcome = error  # The statement has failed, not the view, so the refresh still ends well.
                await session.refresh_tables((view.uuid,))
            progress = await refresh.note_incomplete_groups(progress, ALL_TIMES)
            end = replace(end, ended_ms=self._services.clock.wall_ms(), progress=progress)
            if plan.dump_uuid and isinstance(outcome, Result):
                await self._cluster.submit(
                    RestoreHistory(end=end, table_uuid=plan.dump_uuid, expired=plan.expired, skips=plan.skips)
                )
            else:
                await self._cluster.submit(end)
        if not isinstance(outcome, Result):
            raise outcome
        return outcome

    async def _find_end_of_history(
        self, session: MaintenanceSession, view: TableDefinition, progress: RollupProgress
    ) -> int | None:
        """Return a time after the expired rows of a rollup, EARLIEST if it has none, or None if that is unknown."""
        # The rollups above may have the rows from before the view's start.
        floor = progress.start if find_rollups_above(self._cluster.state, view.name) else EARLIEST
        bucketing = describe_rollup(view, self._cluster.state, fold).bucketing
        ((rows, last),) = await session.fetch(
            f"SELECT count(*), max({BUCKET_COLUMN}) FROM {MAINTAINED_SQL} WHERE {EXPIRED_COLUMN}"
        )
        if not rows and floor == EARLIEST:
            return EARLIEST
        end = floor if last is None else max(floor, bucketing.boundary_after(last + 1))
        is_comparable = progress.expired is not None and progress.expired.column == bucketing.column.name
        return end * bucketing.column.type.unit.micros if is_comparable and EARLIEST < end < END else None

    # --- ADD COLUMN --------------------------------------------------------------------------------------------------

    async def extend(self, plan: ExtendViewPlan) -> Result:
        """Give a rollup more columns, and compute them for the rows that its source still has."""
        return await self._retry(lambda: self._extend_once(plan))

    async def _extend_once(self, plan: ExtendViewPlan) -> Result:
        known = self._get_view(plan.view_oid)
        if known.columns != plan.known_columns:
            raise StaleRouting(f"{known.name} has changed since the statement was compiled")
        marks = [ColumnDefinition(oid=0, name=name, type=BOOLEAN) for name, _ in plan.unknown]
        async with self._refresher.claim_rollup(plan.view_oid, revises=True) as (view, claim):
            assert view.materialized is not None
            assert view.rollup is not None
            unknown = plan.unknown if view.rollup.has_expired_rows else ()
            if view.columns == plan.known_columns:
                progress = await self._redefine(view, plan, marks if unknown else (), unknown)
            else:
                progress = await self._refresh(view)
            ended_ms = self._services.clock.wall_ms()
            await self._cluster.submit(
                EndRefresh(view_oid=view.oid, claim_id=claim.id, ended_ms=ended_ms, progress=progress)
            )
        if view.columns != plan.known_columns:
            raise StaleRouting(f"{view.name} has changed since the statement was compiled")
        return Result()

    async def _redefine(
        self,
        view: TableDefinition,
        plan: ExtendViewPlan,
        marks: Sequence[ColumnDefinition],
        unknown: Sequence[tuple[str, tuple[str, ...]]],
    ) -> RollupProgress:
        """Mark the expired rows that lack the new columns, change the query and refresh the view.

        A mark means nothing while the view has no such column. If the refresh fails, the view gets its old query back.
        """
        assert view.materialized is not None
        old = view.materialized
        columns = add_columns(view, plan.columns, marks)
        added = [column for column in columns if column.name in {mark.name for mark in marks}]
        marked = (*view.columns, *(column for column in added if view.column(column.name) is None))
        next_oid = max(column.oid for column in columns) + 1
        try:
            view = await self._change_table(view.oid, marked, old, next_oid)
            async with aclosing(MaintenanceSession(self._services, view, view.uuid)) as session:
                for name, causes in unknown:
                    condition = f"{EXPIRED_COLUMN} AND ({' OR '.join(causes) or 'true'})"
                    await session.run(f"UPDATE {MAINTAINED_SQL} SET {name} = true WHERE {condition}")
                await session.refresh_tables((view.uuid,))
            return await self._refresh(await self._change_table(view.oid, columns, plan.record, next_oid))
        except BaseException:
            with trio.move_on_after(limits.VIEW_RELEASE_WAIT_S) as scope, suppress(CrateError):
                scope.shield = True
                await self._change_table(plan.view_oid, plan.known_columns, old, next_oid)
            raise

    async def _change_table(
        self, oid: int, columns: tuple[ColumnDefinition, ...], record: MaterializedView, next_oid: int
    ) -> TableDefinition:
        """Give a rollup these columns and the query of a record, and return its table."""
        view = self._get_view(oid)
        assert view.materialized is not None
        changed = replace(
            view.materialized,
            query=record.query,
            sources=record.sources,
            output_names=record.output_names,
            has_exact_values=record.has_exact_values,
        )
        table = replace(view, columns=columns, next_column_oid=next_oid, ordinals=(), materialized=changed)
        await self._cluster.submit(ChangeTable(definition=table))
        return self._get_view(oid)

    async def _refresh(self, view: TableDefinition) -> RollupProgress:
        async with aclosing(MaintenanceSession(self._services, view, view.uuid)) as session:
            refresh = IncrementalRefresh(self._cluster, self._services, session, view)
            return (await refresh.write(ExpiringRows())).progress

    def _get_view(self, oid: int) -> TableDefinition:
        if (view := find_materialized_view(self._cluster.state, oid)) is None:
            raise RelationUnknown("The materialized view was dropped while it was changed")
        return view

    # --- swaps and restores ------------------------------------------------------------------------------------------

    async def keep_late_rows(self, names: Sequence[RelationName]) -> None:
        """Have the rollups of these tables take over the late rows, before the tables get rows that may be counted."""

        async def attempt() -> Result:
            for name in names:
                if (table := self._cluster.state.table(name)) is not None:
                    await self._downsampler.keep_late_rows(table.definition)
            return Result()

        await self._retry(attempt)

    async def copy_back(self, name: RelationName, insert: Callable[[], Awaitable[Result]]) -> Result:
        """Run an INSERT from a restored copy of a table. Its rollups do not count the rows before their boundaries."""
        await self.keep_late_rows((name,))
        async with AsyncExitStack() as stack:

            async def prepare() -> Result:
                state = self._cluster.state
                if (table := state.table(name)) is not None and (boundary := find_expired(state, name)) is not None:
                    await stack.enter_async_context(self._downsampler.accept_counted_rows(table.definition, boundary))
                return Result()

            await self._retry(prepare)
            try:
                return await insert()
            except CrateError as error:
                failure = error  # The statement has failed, not the views.
        raise failure


def _with_generation(plan: InsertPlan, view: TableDefinition, generation: int) -> InsertPlan:
    """Return the plan of an insert that writes its rows under a generation."""
    column = view.column(GENERATION_COLUMN)
    assert column is not None
    return replace(plan, defaults=(Item(column.oid, column.name, Literal(generation, BIGINT)),))
