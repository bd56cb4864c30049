"""Writes one generation of a rollup: deletes the rows that no longer count, and recomputes the changed buckets.

The caller holds the view's claim, and publishes the progress that it gets. Until then no reader sees the new rows, so a
refresh can stop at any point.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from typing import Any

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import NodeUnavailable, ShardUnavailable, StaleRouting
from cratepy.execution.distributed.rollup_reads import Changes, bind_plan, list_bucketings, to_buckets
from cratepy.execution.distributed.unroutable import Unroutable, unroutable_error
from cratepy.execution.engine.constants import fold
from cratepy.model.catalog.materialized_views import RECOMPUTED
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.rollups import (
    BUCKET_COLUMN,
    EXPIRED_COLUMN,
    GENERATION_COLUMN,
    ObsoleteRows,
    RollupProgress,
    ShardMark,
    table_of_shard,
)
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import DropPartitions
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.plan.plans import NO_STATEMENT, CompiledStatement, InsertPlan, QueryPlan
from cratepy.model.plan.scanned_tables import find_scanned_tables
from cratepy.records import dataclass
from cratepy.server.session.session import SessionServices
from cratepy.server.views.maintenance import MAINTAINED_SQL, MaintenanceSession
from cratepy.shards.primary.primary_routing import wait_until_opened
from cratepy.sql.analyze.query.rollups import describe_rollup
from cratepy.types.time_spans import ALL_TIMES, EARLIEST, END, NULL_TIME, Spans, intersect, subtract, unite

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpiringRows:
    """The rows of a rollup's source that retention is about to remove: partitions of a table, or buckets of a view."""

    partitions: Collection[str] = ()
    buckets: Spans = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Generation:
    """The outcome of a refresh: the progress to publish, and the number of rows written."""

    progress: RollupProgress
    rows: int
    #: The contents of the expiring partitions that were aggregated, by shard.
    expired_marks: dict[str, ShardMark]


@dataclass(frozen=True, slots=True)
class _PreparedInsert:
    """The statement that writes recomputed groups, and the changes in the snapshots that it will read."""

    compiled: CompiledStatement
    query: QueryPlan
    changes: Changes

    @property
    def slot(self) -> int:
        """The slot of the view itself. The views below it come later."""
        return self.query.rollups[0].slot


class IncrementalRefresh:
    """One refresh of a rollup. ``view`` is its table in a cluster state in which the caller has the claim."""

    def __init__(
        self, cluster: ClusterService, services: SessionServices, session: MaintenanceSession, view: TableDefinition
    ) -> None:
        assert view.rollup is not None
        self._services, self._cluster, self._session = services, cluster, session
        self._view, self._progress, self._reads = view, view.rollup, services.execution.rollup_reads
        #: The version of the cluster state that the last insert was planned with.
        self._planned_version = 0

    async def is_needed(self) -> bool:
        """Return True if a bucket has changed or rows wait to be deleted. This needs no claim. Raises StaleRouting."""
        prepared = await self._prepare(is_expired=False)
        return bool(self._progress.replaced or prepared.changes.buckets[prepared.slot])

    async def write(self, expiring: ExpiringRows) -> Generation:
        """Write a generation, which also keeps the aggregates of the ``expiring`` rows for good.

        If a shard moves or is lost meanwhile, the work starts again under another generation.
        """
        claimed, attempt = self._progress, 1
        while True:
            self._progress = claimed.for_attempt(attempt)
            try:
                return await self._write_once(expiring)
            except StaleRouting as stale:
                if attempt == limits.ROLLUP_WRITE_ATTEMPTS_MAX or not await wait_until_opened(
                    self._cluster, self._planned_version, (), timeout_s=limits.ROUTING_WAIT_S
                ):
                    raise unroutable_error(stale) from stale
                attempt += 1

    async def _write_once(self, expiring: ExpiringRows) -> Generation:
        progress = self._progress
        aborted, replaced = progress.failed_generations, progress.replaced
        if progress.readable_from == progress.generation and await self._delete_obsolete_rows():
            aborted, replaced = aborted[-limits.ROLLUP_ABORTED_RUNS_KEPT :], ()
        live = await self._prepare(is_expired=False, reads=lambda uuid: uuid not in expiring.partitions)
        read = live.query.rollups[0]
        leaving = (mark.extent for key, mark in read.marks.items() if table_of_shard(key) in expiring.partitions)
        bucketings = list_bucketings(read)
        changed = unite(
            (
                *live.changes.buckets[live.slot],
                *to_buckets(bucketings, (span for extent in leaving for span in extent)),
                *bucketings[-1].widen(expiring.buckets),
            )
        )
        rows = await self._insert(live, subtract(intersect(changed, read.wanted), expiring.buckets))
        expired_rows, expired_marks = 0, {}
        if expiring.partitions or expiring.buckets:
            expired = await self._prepare(
                is_expired=True, reads=lambda uuid: not expiring.partitions or uuid in expiring.partitions
            )
            expired_rows = await self._insert(expired, intersect(expiring.buckets or ALL_TIMES, read.wanted))
            expired_marks = expired.changes.marks[expired.slot]
        completed = replace(
            progress,
            fingerprint=read.fingerprint,
            generation=progress.started,
            aborted=aborted,
            replaced=replaced,
            marks=live.changes.marks[live.slot],
            pending=(),
            has_expired_rows=progress.has_expired_rows or expired_rows > 0,
        )
        if changed and progress.generation:
            completed = completed.with_replaced(changed, self._services.clock.wall_ms())
        return Generation(progress=completed, rows=rows + expired_rows, expired_marks=expired_marks)

    async def find_marks(self, partitions: Collection[str]) -> dict[str, ShardMark]:
        """Return the current contents of the shards of these partitions of the base table."""
        try:
            prepared = await self._prepare(is_expired=True, reads=partitions.__contains__)
        except StaleRouting as stale:
            raise unroutable_error(stale) from stale
        return prepared.changes.marks[prepared.slot]

    async def _prepare(self, *, is_expired: bool, reads: Callable[[str], bool] = lambda _uuid: True) -> _PreparedInsert:
        """Compile the insert, with only the tables and partitions that ``reads`` accepts, and find their changes."""
        rollup = describe_rollup(self._view, self._cluster.state, fold)
        names = (*rollup.filled_outputs, *(value.column_name for value in rollup.stored_values))
        columns = ", ".join(map(quoted_name, names))
        compiled = await self._session.compile(
            f"INSERT INTO {MAINTAINED_SQL} ({columns}, {GENERATION_COLUMN}, {EXPIRED_COLUMN}) "
            f"SELECT {columns}, {self._progress.started}, {is_expired} "
            f"FROM {quoted_name(RECOMPUTED.schema, RECOMPUTED.name)}"
        )
        assert isinstance(compiled.plan, InsertPlan)
        query = compiled.plan.query
        assert query is not None
        phases = (replace(p, shards=tuple(one for one in p.shards if reads(one.table_uuid))) for p in query.phases)
        query = replace(query, phases=tuple(phases))
        joined = {scan.table_uuid for scan in rollup.join.scans} if rollup.join else set()
        await self._session.refresh_tables(sorted({uuid for _, uuid in find_scanned_tables(query)} | joined))
        self._planned_version = compiled.state_version
        return _PreparedInsert(compiled, query, await self._reads.find_changes(query, compiled.state_version))

    async def _insert(self, prepared: _PreparedInsert, times: Spans) -> int:
        """Insert the groups of the source's rows at these times, and return their number."""
        if not times:
            return 0
        compiled = prepared.compiled
        query = self._reads.prune(bind_plan(prepared.query, prepared.changes, NO_STATEMENT, {prepared.slot: times}))
        # A new plan would find other changes than those that the progress is going to record.
        bound = replace(compiled, plan=replace(compiled.plan, query=query), may_recompile=False)
        try:
            rows = (await self._session.execute(bound)).rowcount
        except (NodeUnavailable, ShardUnavailable) as error:
            raise Unroutable(error) from error
        if rows:
            await self._session.refresh_tables((self._view.uuid,))
        return rows

    async def _delete_obsolete_rows(self) -> bool:
        """Delete the rows that no longer count.

        Return False if that has to wait, because a node may still read them.
        """
        progress, state = self._progress, self._cluster.state
        obsolete = progress.list_obsolete_rows(progress.failed_generations)
        if not obsolete:
            return True
        tables = filter(None, map(state.tables.get, tables_with_shards(state, self._view.uuid)))
        holders = {copy.node_id for table in tables for routing in table.routing for copy in routing.copies}
        try:
            await self._reads.wait_until_applied(state.nodes.keys() & holders, state.version)
        except StaleRouting as stale:
            logger.info("the old rows of %s are deleted by a later refresh: %s", self._view.name, stale)
            return False
        parameters: list[Any] = []
        condition = " OR ".join(_describe_rows(rows, parameters) for rows in obsolete)
        if (await self._session.run(f"DELETE FROM {MAINTAINED_SQL} WHERE {condition}", parameters)).rowcount:
            await self._session.refresh_tables((self._view.uuid,))
            if any(start <= EARLIEST < end for _, spans in progress.replaced for start, end in spans):
                await self._drop_empty_partitions()
        return True

    async def _drop_empty_partitions(self) -> None:
        """Drop the view's partitions that have no rows, as after its retention has removed their buckets."""
        view, count_rows = self._view, self._services.execution.count_rows
        partitions = list(tables_with_shards(self._cluster.state, view.uuid)) if view.partitioned_by else []
        if empty := [uuid for uuid in partitions if not await count_rows(uuid, view.name)]:
            await self._cluster.submit(DropPartitions(table_uuid=view.uuid, partitions=tuple(empty)))


def _describe_rows(rows: ObsoleteRows, parameters: list[Any]) -> str:
    """Return the SQL condition for obsolete rows, and append the values of its parameters."""

    def compare(column: str, operator: str, value: int) -> str:
        parameters.append(value)
        return f"{column} {operator} ${len(parameters)}"

    buckets = [f"{BUCKET_COLUMN} IS NULL"] if rows.buckets[0][0] == NULL_TIME else []
    for start, end in rows.buckets:
        if end > EARLIEST:
            lower = compare(BUCKET_COLUMN, ">=", start) if start > EARLIEST else f"{BUCKET_COLUMN} IS NOT NULL"
            buckets.append(f"{lower} AND {compare(BUCKET_COLUMN, '<', end)}" if end < END else lower)
    terms = [
        compare(GENERATION_COLUMN, ">=", rows.first_generation),
        compare(GENERATION_COLUMN, "<=", rows.last_generation),
        f"({' OR '.join(buckets)})",
    ]
    return " AND ".join([*terms, f"NOT {EXPIRED_COLUMN}"] if rows.spares_expired else terms)
