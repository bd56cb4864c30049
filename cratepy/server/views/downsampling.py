"""Applies retention to a table that rollups read, and to a rollup itself, without losing what the views above hold.

Every rollup above the relation is claimed and refreshed. Those that read it directly also write the aggregates of the
expiring rows, as rows that are never replaced. One change of the cluster state then publishes all of them and removes
the rows, so no query sees a row in both places or in neither. If anything fails, nothing is removed.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from typing import Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, VersionConflict
from cratepy.execution.engine.constants import fold
from cratepy.model.catalog.schema import SettingValue, TableDefinition
from cratepy.model.cluster.commands import AlterTableSettings, DropPartitions, EndRefresh, ExpireRows
from cratepy.model.cluster.view_dependencies import find_rollups_above
from cratepy.server.session.session import SessionServices
from cratepy.server.views.expiry_waits import ExpiryWaits
from cratepy.server.views.incremental_refresh import ExpiringRows, IncrementalRefresh
from cratepy.server.views.maintenance import MaintenanceSession
from cratepy.server.views.refresh import ViewRefresher
from cratepy.sql.analyze.query.rollups import describe_rollup
from cratepy.types.time_spans import EARLIEST

WRITE_BLOCK: Final = "blocks.write"


class Downsampler:
    """Removes the expired rows of relations that have rollups above them, or are rollups."""

    def __init__(self, cluster: ClusterService, services: SessionServices, refresher: ViewRefresher) -> None:
        self._services, self._cluster, self._refresher = services, cluster, refresher

    async def drop_partitions(self, table: TableDefinition, partitions: Sequence[TableDefinition]) -> None:
        """Drop expired partitions of a table, and keep their buckets in the rollups above it.

        The partitions refuse writes meanwhile, because a row that was accepted then would never reach a view.
        """
        drop = DropPartitions(table_uuid=table.uuid, partitions=tuple(partition.uuid for partition in partitions))
        if not find_rollups_above(self._cluster.state, table.name):
            await self._cluster.submit(drop)
            return
        writable = [partition for partition in partitions if partition.settings.get(WRITE_BLOCK) is not True]
        try:
            for partition in writable:
                await self._set_write_block(table, partition, True)
            await self._expire(table, ExpiringRows(partitions=drop.partitions), drop)
        finally:
            with trio.move_on_after(limits.VIEW_RELEASE_WAIT_S) as scope, suppress(CrateError):
                scope.shield = True
                for partition in (one for one in writable if one.uuid in self._cluster.state.tables):
                    await self._set_write_block(table, partition, partition.settings.get(WRITE_BLOCK))

    async def _set_write_block(self, table: TableDefinition, partition: TableDefinition, value: object) -> None:
        settings: dict[str, SettingValue] = {WRITE_BLOCK: None if value is None else bool(value)}
        await self._cluster.submit(AlterTableSettings(name=table.name, settings=settings, partition=partition.uuid))

    async def drop_buckets(self, view: TableDefinition, bound_ms: int) -> None:
        """Remove the buckets of a rollup that end before a time, and keep them in the rollups above it."""
        assert view.materialized is not None
        rollup = describe_rollup(view, self._cluster.state, fold)
        kept_from = rollup.bucketing.boundary_before(bound_ms * rollup.bucketing.column.type.unit.per_millisecond)
        if not view.materialized.is_populated:
            return
        if kept_from > rollup.progress.kept_from:
            await self._expire(view, ExpiringRows(buckets=((rollup.progress.kept_from, kept_from),)), None)
        elif any(buckets[0][0] == EARLIEST for _, buckets in rollup.progress.replaced):
            await self._refresher.refresh(view.oid)  # This deletes the rows that the last round has removed.

    async def _expire(self, source: TableDefinition, expiring: ExpiringRows, drop: DropPartitions | None) -> None:
        """Refresh the rollups above a relation, and the relation if it is one, and publish them
        without its old rows.
        """
        above = find_rollups_above(self._cluster.state, source.name)
        ends, checks = [], []
        now_ms = self._services.clock.wall_ms()
        waits = ExpiryWaits(self._refresher.supervisor, self._cluster.state, source, now_ms=now_ms)
        async with AsyncExitStack() as stack:
            for listed in (source, *above) if drop is None else above:
                async with waits.attempt(listed, stack) as own:
                    view, claim = await own.enter_async_context(self._refresher.claim_rollup(listed.oid))
                    session = await own.enter_async_context(
                        aclosing(MaintenanceSession(self._services, view, view.uuid))
                    )
                    assert view.materialized is not None
                    is_direct = view.materialized.sources[0].name == source.name
                    refresh = IncrementalRefresh(self._cluster, self._services, session, view)
                    written = await refresh.write(expiring if is_direct else ExpiringRows())
                    progress, ended_ms = written.progress, self._services.clock.wall_ms()
                    if view.oid == source.oid:
                        kept_from = expiring.buckets[-1][1]
                        progress = replace(progress, kept_from=kept_from).with_replaced(
                            ((EARLIEST, kept_from),), ended_ms
                        )
                    elif not is_direct:
                        # A late row can reach the view below between this refresh and that view's own.
                        progress = replace(progress, pending=expiring.buckets)
                    elif drop is not None:
                        checks.append((refresh, written.expired_marks))
                        tables = map(self._cluster.state.tables.get, drop.partitions)
                        partitions = (table.definition.partition for table in tables if table is not None)
                        progress = progress.with_expired_partitions(one.values for one in partitions if one is not None)
                    ends.append(EndRefresh(view_oid=view.oid, claim_id=claim.id, ended_ms=ended_ms, progress=progress))
            for refresh, marks in checks:
                if await refresh.find_marks(expiring.partitions) != marks:
                    raise VersionConflict("A write that was under way has changed an expired partition")
            await self._cluster.submit(ExpireRows(source_oid=source.oid, ends=tuple(ends), drop=drop))
