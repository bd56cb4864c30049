"""Applies retention to a table that has rollups or subscribers, and to a rollup itself, without losing history.

| Expiring | What keeps writes away | After the handover to the rollups above |
|---|---|---|
| Partitions | ``blocks.write`` | The same change of the cluster state drops them. |
| Rows of a table | A seal | The rollups skip them until :meth:`Downsampler.settle` has deleted them. |
| Expired rows of a rollup | Its claim | They no longer count, and a later refresh deletes them. |
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from functools import reduce
from typing import Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import CrateError, StaleRouting, VersionConflict
from cratepy.execution.distributed.unroutable import unroutable_error
from cratepy.execution.engine.constants import fold
from cratepy.model.catalog.expiry import Boundary, Removal, Seal
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.rollups import BUCKET_COLUMN, EXPIRED_COLUMN, RollupProgress
from cratepy.model.catalog.schema import SettingValue, TableDefinition
from cratepy.model.cluster.commands import AlterTableSettings, DropPartitions, ExpireRows, SealRows
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.rollup_sources import find_direct_rollups, find_relation, find_skipped, reads_directly
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import find_rollups_above, list_materialized_views, may_hold_back
from cratepy.model.plan.walk import item_reference
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.transactions.barriers import wait_for_table_commits
from cratepy.shards.transactions.evictions import run_evicting
from cratepy.sql.analyze.query.rollups import describe_rollup
from cratepy.sql.plan.rollups.definition import Rollup
from cratepy.statements.session.session import SessionServices
from cratepy.types.temporal import MICROS, MILLIS
from cratepy.types.time_spans import EARLIEST, unite
from cratepy.upkeep.views.expiry_bounds import find_handover_end, find_view_start
from cratepy.upkeep.views.handover import Handover
from cratepy.upkeep.views.incremental_refresh import ExpiringRows
from cratepy.upkeep.views.maintenance import MAINTAINED_SQL, MaintenanceSession
from cratepy.upkeep.views.refresh import ViewRefresher

#: How long the master may fail to find or delete the rows that rollups skip before writes to their times are refused.
RETENTION_SEAL_FAILING_S: Final = 30.0
#: How long the expired rows of a published table stay unchanged before they go, so that subscribers get the last ones.
#: A partition may be so new that they have yet to learn of it.
RETENTION_PUBLISHED_WAIT_S: Final = 1.0
RETENTION_PUBLISHED_PARTITION_WAIT_S: Final = 3.0

WRITE_BLOCK: Final = "blocks.write"


class Downsampler:
    """Removes the expired rows of relations that have rollups above them or subscribers, or that are rollups."""

    def __init__(self, cluster: ClusterService, services: SessionServices, refresher: ViewRefresher) -> None:
        self._services, self._cluster, self._refresher = services, cluster, refresher
        #: Since when the seal of a table cannot be settled, by its oid.
        self._failing_since: dict[int, float] = {}

    @property
    def has_boundaries(self) -> bool:
        """True if all nodes keep the boundaries between expired and live rows."""
        return lowest_protocol_level(self._cluster) >= Capability.EXPIRY_BOUNDARIES

    @asynccontextmanager
    async def _begin_handover(self, source: TableDefinition) -> AsyncIterator[Handover]:
        async with AsyncExitStack() as stack:
            handover = Handover(self._cluster, self._services, self._refresher, source, stack)
            try:
                await handover.claim(keeps_whole_rows=self.has_boundaries)
                yield handover
            except VersionConflict as conflict:
                await handover.withdraw(conflict)
                raise

    def describe_removal(self, table: TableDefinition, boundary: Boundary, *, by_partitions: bool) -> Removal:
        """Return the record of a round of retention that is about to remove rows of a table."""
        last_ms = table.expiry.last.at_ms if table.expiry and table.expiry.last else 0
        at_ms = max(self._services.clock.wall_ms(), last_ms + 1)
        return Removal(boundary=boundary, at_ms=at_ms, by_partitions=by_partitions)

    # --- partitions --------------------------------------------------------------------------------------------------

    async def drop_partitions(
        self, table: TableDefinition, partitions: Sequence[TableDefinition], removal: Removal
    ) -> None:
        """Drop expired partitions of a table, and keep their buckets in the rollups above it.

        The partitions refuse writes meanwhile, because a row that was accepted then would never reach a view.
        """
        drop = DropPartitions(table_uuid=table.uuid, partitions=tuple(partition.uuid for partition in partitions))
        has_boundaries = self.has_boundaries
        is_recorded = has_boundaries and (table.is_published or table.expiry is not None)
        if not is_recorded and not find_rollups_above(self._cluster.state, table.name):
            await self._cluster.submit(drop)
            return
        command = ExpireRows(source_oid=table.oid, ends=(), drop=drop)
        if has_boundaries:
            at_ms = self._services.clock.wall_ms()
            command = replace(command, at_ms=at_ms, boundary=removal.boundary, removal=removal)
        async with self._begin_handover(table) as handover, self._block_writes(table, partitions):
            if is_recorded and table.is_published:
                await trio.sleep(RETENTION_PUBLISHED_PARTITION_WAIT_S)
            await handover.write(lambda _view: ExpiringRows(partitions=drop.partitions))
            if not has_boundaries:
                values = [partition.partition.values for partition in partitions if partition.partition is not None]
                handover.change_progress(
                    lambda view, old: old.with_expired_partitions(values if reads_directly(view, table.name) else ())
                )
            await handover.publish(command)

    @asynccontextmanager
    async def _block_writes(self, table: TableDefinition, partitions: Sequence[TableDefinition]) -> AsyncIterator[None]:
        """Have partitions refuse writes during the block."""
        writable = [partition for partition in partitions if partition.settings.get(WRITE_BLOCK) is not True]
        try:
            for partition in writable:
                await self._set_write_block(table, partition, True)
            await wait_for_table_commits(self._cluster, [partition.uuid for partition in partitions])
            yield
        finally:
            with trio.move_on_after(limits.VIEW_RELEASE_WAIT_S) as scope, suppress(CrateError):
                scope.shield = True
                for partition in (candidate for candidate in writable if candidate.uuid in self._cluster.state.tables):
                    await self._set_write_block(table, partition, partition.settings.get(WRITE_BLOCK))

    async def _set_write_block(self, table: TableDefinition, partition: TableDefinition, value: object) -> None:
        settings: dict[str, SettingValue] = {WRITE_BLOCK: None if value is None else bool(value)}
        await self._cluster.submit(AlterTableSettings(name=table.name, settings=settings, partition=partition.uuid))

    # --- rows --------------------------------------------------------------------------------------------------------

    async def delete_rows(self, table: TableDefinition, removal: Removal) -> int:
        """Delete the rows of a table before a boundary, keep them in its rollups, and return their number."""
        await self._count_rows(table, removal.boundary, removal=removal)
        return await self.settle(table.oid)

    async def keep_late_rows(self, table: TableDefinition) -> None:
        """Have each rollup of a table take over the rows before its boundary, which it is about to skip.

        A swap or a restore may bring rows back that a rollup has counted, and nothing would tell those from late ones.
        """
        if table.rollup is not None or table.is_closed or not self.has_boundaries:
            return
        views = find_direct_rollups(self._cluster.state, table.name)
        unbounded = [view for view in views if view.rollup and view.rollup.expired_partitions]
        if estimates := [estimate for view in unbounded if (estimate := await self._estimate_boundary(table, view))]:
            await self._count_rows(table, reduce(Boundary.unite, estimates))
        progresses = [view.rollup for view in find_direct_rollups(self._cluster.state, table.name) if view.rollup]
        open_ones = [
            progress.expired for progress in progresses if progress.expired and progress.expired != progress.skipped
        ]
        if open_ones:
            latest = max(open_ones, key=lambda boundary: boundary.before_us)
            if await self.has_rows_before(table, latest):
                await self._count_rows(table, latest, has_own_boundaries=True)

    @asynccontextmanager
    async def accept_counted_rows(self, table: TableDefinition, boundary: Boundary) -> AsyncIterator[None]:
        """Have the rollups of a table skip the rows before their boundaries, and let the block write such rows.

        The claims keep :meth:`settle` and retention away meanwhile.
        """
        async with self._begin_handover(table) as handover:
            old = _get_table(self._cluster.state, table.oid).seal
            if old is not None and old.deletes:
                raise VersionConflict(f"The old rows of '{table.name}' are being deleted")
            seal = Seal(id=self._services.clock.new_id(), boundary=boundary, claim_id=handover.claim_id, is_open=True)
            await self._cluster.submit(SealRows(table_oid=table.oid, expected=old, seal=seal))
            await self._wait_for_all_nodes()
            yield
            with suppress(CrateError):  # The rows are written. The claims and the seal end without this too.
                await handover.write(lambda _view: ExpiringRows())
                await handover.publish(ExpireRows(source_oid=table.oid, ends=(), drop=None))
                await self._replace_seal(table, seal, replace(seal, is_open=False))

    async def _estimate_boundary(self, table: TableDefinition, view: TableDefinition) -> Boundary | None:
        """Return the boundary of a rollup whose rows have expired under an earlier version, which recorded none."""
        bucketing = describe_rollup(view, self._cluster.state, fold).bucketing
        time = bucketing.column
        async with aclosing(MaintenanceSession(self._services, view, view.uuid)) as session:
            ((last,),) = await session.fetch(
                f"SELECT max({BUCKET_COLUMN}) FROM {MAINTAINED_SQL} WHERE {EXPIRED_COLUMN}"
            )
        if last is None and view.rollup is not None and view.rollup.start > EARLIEST:
            last = view.rollup.start - 1  # The rollups above have the expired rows.
        if last is None or not time.type.is_timestamp:
            return None
        async with aclosing(MaintenanceSession(self._services, table, table.uuid)) as session:
            name = quoted_name(time.name)
            ((first,),) = await session.fetch(f"SELECT min({name}) FROM {MAINTAINED_SQL} WHERE {name} >= $1", (last,))
        end = min(bucketing.boundary_after(last + 1), self._services.clock.wall_ms() * time.type.unit.per_millisecond)
        end_ms = (end if first is None else min(end, first)) // time.type.unit.per_millisecond
        return Boundary(time.name, end_ms * MICROS.per_millisecond)

    async def _count_rows(
        self,
        table: TableDefinition,
        sealed: Boundary,
        *,
        removal: Removal | None = None,
        has_own_boundaries: bool = False,
    ) -> None:
        """Seal a table, and have each rollup take over and then skip the rows before ``sealed``, or its own boundary.

        After a failure, :meth:`settle` lifts the seal.
        """
        boundary = None if has_own_boundaries else sealed
        async with self._begin_handover(table) as handover:
            state = self._cluster.state
            old, skipped = _get_table(state, table.oid).seal, find_skipped(state, table.name)
            if (old is not None and old.deletes) or (skipped is not None and skipped.column != sealed.column):
                raise VersionConflict(f"'{table.name}' still has rows that a materialized view has counted as expired")
            seal = Seal(id=self._services.clock.new_id(), boundary=sealed.unite(skipped), claim_id=handover.claim_id)
            await self._cluster.submit(SealRows(table_oid=table.oid, expected=old, seal=seal))
            await self._wait_for_all_nodes()
            await wait_for_table_commits(self._cluster, [table.uuid])
            if table.is_published and removal is not None:
                await trio.sleep(RETENTION_PUBLISHED_WAIT_S)
            await handover.write(
                lambda view: ExpiringRows(before=boundary or (view.rollup.expired if view.rollup else None))
            )
            at_ms = self._services.clock.wall_ms()
            await handover.publish(
                ExpireRows(
                    source_oid=table.oid,
                    ends=(),
                    drop=None,
                    at_ms=at_ms,
                    boundary=boundary,
                    seal_id=seal.id,
                    removal=removal,
                )
            )

    async def settle(self, oid: int) -> int:
        """Take the next steps for a sealed table, unless its rows are being counted. Return the number of rows deleted.

        The seal ends once the table has no row that its rollups skip. Otherwise it becomes lasting. Only the master
        calls this.
        """
        table = _get_table(self._cluster.state, oid)
        seal, deleted = table.seal, 0
        if seal is None or _is_claimed(self._cluster.state, seal.claim_id):
            return 0
        if seal.is_open:
            await self._replace_seal(table, seal, seal := replace(seal, is_open=False))
        try:
            await self._wait_for_all_nodes()
            await wait_for_table_commits(self._cluster, [table.uuid])
            if seal.deletes and table.expiry is not None and table.expiry.last is not None:
                deleted = await self._delete_before(table, table.expiry.last.boundary)
            skipped = find_skipped(self._cluster.state, table.name)
            is_clean = skipped is None or not await self.has_rows_before(table, skipped)
        except CrateError:
            # Writes and snapshots wait for a node that has just been lost, but not for one that stays away.
            now = self._services.clock.monotonic()
            if now - self._failing_since.setdefault(oid, now) >= RETENTION_SEAL_FAILING_S:
                await self._replace_seal(table, seal, replace(seal, is_lasting=True))
            raise
        self._failing_since.pop(oid, None)
        state, ending = self._cluster.state, replace(seal, deletes=False, is_lasting=False)
        if skipped is not None and is_clean:
            await self._cluster.submit(SealRows(table_oid=oid, expected=seal, seal=ending, ends_skipping=True))
            await self._wait_for_all_nodes()
            await self._replace_seal(table, ending, None)
        elif skipped is not None and _is_skipped_by_protected_view(state, table):
            await self._replace_seal(table, seal, Seal(id=seal.id, boundary=skipped, is_lasting=True))
        else:
            await self._replace_seal(table, seal, None)
        return deleted

    async def _replace_seal(self, table: TableDefinition, old: Seal, new: Seal | None) -> None:
        if new != old:
            await self._cluster.submit(SealRows(table_oid=table.oid, expected=old, seal=new))

    async def _wait_for_all_nodes(self) -> None:
        """Wait until every node has applied this node's cluster state."""
        state = self._cluster.state
        try:
            await self._services.execution.rollup_reads.wait_until_applied(state.nodes, state.version)
        except StaleRouting as stale:
            raise unroutable_error(stale) from stale

    async def has_rows_before(self, table: TableDefinition, boundary: Boundary) -> bool:
        """Return True if the table has a row before the boundary, refreshed or not."""
        async with aclosing(MaintenanceSession(self._services, table, table.uuid)) as session:
            return bool(
                await session.fetch(f"SELECT 1 FROM {MAINTAINED_SQL} WHERE {_describe(table, boundary)} LIMIT 1")
            )

    async def _delete_before(self, table: TableDefinition, boundary: Boundary) -> int:
        async with aclosing(MaintenanceSession(self._services, table, table.uuid)) as session:
            text = f"DELETE /* retention */ FROM {MAINTAINED_SQL} WHERE {_describe(table, boundary)}"
            return max(0, (await run_evicting(self._cluster, session.id, lambda: session.run(text))).rowcount)

    # --- buckets -----------------------------------------------------------------------------------------------------

    async def drop_buckets(self, view: TableDefinition) -> None:
        """Apply a rollup's own retention period, and pass the expired rows that it removes to the rollups above."""
        assert view.materialized is not None
        if not view.materialized.is_populated:
            return
        rollup = describe_rollup(view, self._cluster.state, fold)
        progress, start = rollup.progress, find_view_start(rollup, self._cluster.time.expiry_ms())
        end = find_handover_end(self._cluster.state, rollup, start)
        is_handed = progress.has_expired_rows and not progress.removed and await self._has_expired_before(view, end)
        passes_all = await self._may_pass_earlier_rows(rollup)
        if is_handed or passes_all or start > progress.start:
            await self._move_start(view, start, end if is_handed else EARLIEST, passes_all=passes_all)
        elif (
            start < progress.start or progress.removed or any(spans[0][0] == EARLIEST for _, spans in progress.replaced)
        ):
            # This also deletes the rows that the last round has removed.
            await self._refresher.refresh(view.oid, frees_space=True)

    async def _may_pass_earlier_rows(self, rollup: Rollup) -> bool:
        """Return True if the rollups above can begin to read the times that an earlier version has closed to them.

        That version gave them the table's rows of those times as expired rows, so the table must have none left. Only
        a view with expired rows would skip them if they came back.
        """
        progress, time = rollup.progress, rollup.bucketing.column
        if progress.kept_from == EARLIEST or rollup.lower is not None or not progress.has_expired_rows:
            return False
        table = self._cluster.state.tables[rollup.groups.scan.table_uuid].definition
        partitions = (self._cluster.state.tables[uuid] for uuid in tables_with_shards(self._cluster.state, table.uuid))
        if any(partition.definition.is_closed for partition in partitions):
            return False
        return not await self.has_rows_before(table, Boundary(time.name, progress.kept_from * time.type.unit.micros))

    async def _has_expired_before(self, view: TableDefinition, end: int) -> bool:
        async with aclosing(MaintenanceSession(self._services, view, view.uuid)) as session:
            text = f"SELECT 1 FROM {MAINTAINED_SQL} WHERE {EXPIRED_COLUMN} AND {BUCKET_COLUMN} < $1 LIMIT 1"
            return end > EARLIEST and bool(await session.fetch(text, (end,)))

    async def _move_start(self, view: TableDefinition, start: int, end: int, *, passes_all: bool) -> None:
        """Make a rollup show only the buckets from ``start`` on, and hand over its expired rows before ``end``.

        With ``passes_all``, the rollups above read the table's rows of all times from now on.
        """
        rollup, handed = describe_rollup(view, self._cluster.state, fold), unite([(EARLIEST, end)])
        now_ms, is_top = self._services.clock.wall_ms(), not find_rollups_above(self._cluster.state, view.name)
        opened = unite([(EARLIEST, rollup.progress.kept_from)]) if passes_all else ()

        def move(rollup_table: TableDefinition, progress: RollupProgress) -> RollupProgress:
            if rollup_table.oid != view.oid:
                # A late row can make a value unknown as it is handed over, which no shard of the table shows.
                pending = opened if reads_directly(rollup_table, view.name) else unite((*handed, *opened))
                return replace(progress, pending=pending)
            moved = progress.with_start(start).without_buckets_before(start, now_ms)
            removed = (*moved.removed, (moved.generation, end)) if handed else moved.removed
            return replace(moved, removed=removed, kept_from=EARLIEST if is_top or passes_all else moved.kept_from)

        command = ExpireRows(source_oid=view.oid, ends=(), drop=None)
        if handed and not is_top:
            name = view.columns[rollup.outputs.index(item_reference(rollup.written_bucket))].name
            command = replace(
                command, at_ms=now_ms, boundary=Boundary(name, end * rollup.bucketing.column.type.unit.micros)
            )
        async with self._begin_handover(view) as handover:
            await handover.write(lambda _view: ExpiringRows(buckets=handed))
            handover.change_progress(move)
            await handover.publish(command)


def _get_table(state: ClusterState, oid: int) -> TableDefinition:
    if (table := find_relation(state, oid)) is None:
        raise VersionConflict("The table was dropped while its rows expired")
    return table


def _is_claimed(state: ClusterState, claim_id: str) -> bool:
    return any(view.claim is not None and view.claim.id == claim_id for _, view in list_materialized_views(state))


def _is_skipped_by_protected_view(state: ClusterState, table: TableDefinition) -> bool:
    """Return True if a rollup skips rows of the table whose owner may keep writes away from them."""
    views = find_direct_rollups(state, table.name)
    return any(view.rollup and view.rollup.skipped and may_hold_back(state, view, table.name) for view in views)


def _describe(table: TableDefinition, boundary: Boundary) -> str:
    """Return the SQL condition for the rows of a table that are before a boundary."""
    column = table.column(boundary.column)
    if column is None or not column.type.is_timestamp:
        return "false"
    # An integer stands for milliseconds, and every boundary that retention chooses is a whole number of them.
    return f"{quoted_name(column.name)} < {boundary.to_ticks(MILLIS)}"
