"""Writes one generation of a rollup: deletes the rows that no longer count, and recomputes the changed buckets.

Each refresh tags its rows with a new *generation* number. If a row for 10:20 reaches the source of an hourly rollup,
the bucket 10:00 is inserted again under that number, and a later refresh deletes its old rows. Start at
``_write_once``. *Expired* rows keep the aggregates of source rows that retention removes. See
docs/architecture/lifecycle.md#rollups.

The caller holds the view's *claim*, the exclusive right to refresh it, and publishes the progress that it gets. Until
then no reader sees the new rows, so a refresh can stop at any point.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import aclosing
from typing import Any, Final, Literal

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import NodeUnavailable, OutcomeUnknown, ShardUnavailable, StaleRouting, VersionConflict
from cratepy.execution.distributed.rollup_reads import Changes, bind_plan, list_bucketings, to_buckets
from cratepy.execution.distributed.unroutable import Unroutable, unroutable_error
from cratepy.execution.engine.constants import fold
from cratepy.model.catalog.expiry import Boundary
from cratepy.model.catalog.materialized_views import RECOMPUTED
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.rollups import (
    BUCKET_COLUMN,
    EXPIRED_COLUMN,
    GENERATION_COLUMN,
    WHOLE_COLUMN,
    ObsoleteRows,
    RollupProgress,
    ShardMark,
)
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import DropPartitions
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.plan.plans import NO_STATEMENT, CompiledStatement, InsertPlan, QueryPlan
from cratepy.model.plan.rollup_reads import IS_KEPT, IS_RECOMPUTED, IS_SELECTED, IS_STORED
from cratepy.model.plan.scanned_tables import find_scanned_tables
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.primary.primary_routing import wait_until_opened
from cratepy.sql.analyze.query.rollups import describe_rollup
from cratepy.sql.plan.rollups.definition import COUNT_ALL, Rollup, StoredValue, canonical_key
from cratepy.sql.plan.rollups.group_parts import list_unmergeable, may_leave_out_parts
from cratepy.sql.plan.rollups.split_groups import find_splitting_times
from cratepy.statements.session.session import SessionServices
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind
from cratepy.types.time_spans import (
    ALL_TIMES,
    EARLIEST,
    END,
    NULL_TIME,
    Spans,
    between,
    complement,
    cover,
    intersect,
    subtract,
    unite,
)
from cratepy.upkeep.views.expiry_bounds import find_view_start
from cratepy.upkeep.views.maintenance import MAINTAINED_SQL, MaintenanceSession

logger = logging.getLogger(__name__)

#: The ranges of failed refreshes of a rollup whose rows readers go on ignoring, in case more of them arrive.
ROLLUP_ABORTED_RANGES_KEPT: Final = 8
#: What an insert writes: the rows for what stays in the source, expired rows, or whole rows.
_RowKind = Literal["live", "expired", "whole"]
#: The times for placeholders, by their function and slot.
_ChosenTimes = Mapping[tuple[str, int], Spans]


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpiringRows:
    """The rows of a rollup's source that it takes over as expired rows. At most one field is set."""

    #: The rows of these partitions of a table.
    partitions: Collection[str] = ()
    #: The rows of a sealed table before a boundary.
    before: Boundary | None = None
    #: The expired rows of a rollup in these buckets.
    buckets: Spans = ()

    def __bool__(self) -> bool:
        return bool(self.partitions or self.before or self.buckets)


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
        prepared, progress = await self._prepare("live"), self._progress
        has_work = progress.replaced or progress.removed or prepared.changes.buckets[prepared.slot]
        return bool(has_work) or self._find_start() < progress.start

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
        progress = replace(progress, aborted=progress.failed_generations, generation=progress.started, pending=())
        if progress.readable_from == self._progress.generation and await self._delete_obsolete_rows():
            aborted = progress.aborted[-ROLLUP_ABORTED_RANGES_KEPT:]
            progress = replace(progress, aborted=aborted, replaced=(), removed=())
        expired_rows, leaving, expired_marks = await self._write_expired(expiring) if expiring else (0, (), {})
        live = await self._prepare("live", reads=lambda uuid: uuid not in expiring.partitions)
        read, start = live.query.rollups[0], self._find_start()
        changed = unite((*live.changes.buckets[live.slot], *leaving, (start, progress.start)))
        times = subtract(changed, unite([(EARLIEST, start)]))
        rows = expired_rows + await self._insert(live, times, self._select(live, expiring, is_expired=False))
        if expired_rows:
            rows += await self._write_whole_rows(intersect(leaving, self._find_remaining(live, expiring)))
        completed = replace(
            progress.with_start(start) if start < progress.start else progress,
            fingerprint=read.fingerprint,
            marks=live.changes.marks[live.slot],
            has_expired_rows=progress.has_expired_rows or expired_rows > 0,
        )
        if changed and self._progress.generation:
            completed = completed.with_replaced(changed, self._services.clock.wall_ms())
        completed = await self.note_incomplete_groups(completed, changed)
        return Generation(progress=completed, rows=rows, expired_marks=expired_marks)

    async def note_incomplete_groups(self, progress: RollupProgress, changed: Spans) -> RollupProgress:
        """Return an unpublished progress that notes the changed buckets with parts that cannot be merged."""
        if not changed or not progress.has_expired_rows:
            return progress
        rollup = self._describe()
        splitting = find_splitting_times(rollup, rollup.groups.aggregates)
        late = await self._find_late_buckets(rollup, intersect(changed, splitting))
        found: Spans = ()
        if splitting and (noted := unite((*late, *intersect(changed, progress.incomplete)))):
            # The late rows may have expired since, so a bucket stays noted until its owner deletes it.
            counted, parameters = _describe_counted(progress, noted)
            found += await self._find_buckets(f"{MAINTAINED_SQL} WHERE {counted} AND {EXPIRED_COLUMN}", parameters)
        if may_leave_out_parts(rollup):
            found += await self._find_unmerged_buckets(rollup, progress, changed)
        return replace(progress, incomplete=cover((*subtract(progress.incomplete, changed), *found)))

    async def _find_late_buckets(self, rollup: Rollup, times: Spans) -> Spans:
        """Return buckets that contain the rows which the table at the bottom has within the extent of these times."""
        lowest = rollup.levels[0]
        table = self._cluster.state.current(lowest.groups.scan.table_uuid)
        if not times or table is None or lowest.progress.skipped is not None:
            return ()
        time = quoted_name(lowest.bucketing.column.name)
        text, bounds = f"SELECT min({time}), max({time}) FROM {MAINTAINED_SQL} WHERE {time} < $1", [times[-1][1]]
        if times[0][0] > EARLIEST:
            text, bounds = f"{text} AND {time} >= $2", [*bounds, times[0][0]]
        async with aclosing(MaintenanceSession(self._services, table.definition, table.definition.uuid)) as session:
            ((first, last),) = await session.fetch(text, bounds)
        return () if first is None else to_buckets((level.bucketing for level in rollup.levels), [between(first, last)])

    async def _find_unmerged_buckets(self, rollup: Rollup, progress: RollupProgress, changed: Spans) -> Spans:
        """Return buckets that contain the changed groups with several parts and no current whole row."""
        counted, parameters = _describe_counted(progress, changed)
        keys = ", ".join(map(_describe_key, rollup.stored_keys.values()))
        whole = WHOLE_COLUMN if rollup.table.column(WHOLE_COLUMN) else "NULL::bigint"
        count = rollup.stored_aggregates[canonical_key(COUNT_ALL)].column_name
        return await self._find_buckets(
            f"(SELECT {BUCKET_COLUMN} FROM {MAINTAINED_SQL} WHERE {counted} GROUP BY {keys} "
            f"HAVING count(*) - count({whole}) > 1 AND (count({count}) + count({whole}) < count(*) "
            f"OR sum({count}) IS DISTINCT FROM max({whole}))) AS split_groups",
            parameters,
        )

    def _find_start(self) -> int:
        """Return the start of the view, which is earlier than before if its retention period has been lengthened."""
        start = self._progress.start
        if start == EARLIEST or lowest_protocol_level(self._cluster) < Capability.EXPIRY_BOUNDARIES:
            return start
        return min(start, find_view_start(self._describe(), self._services.clock.wall_ms()))

    def _describe(self) -> Rollup:
        return describe_rollup(self._view, self._cluster.state, fold)

    # --- expiring rows -----------------------------------------------------------------------------------------------

    async def _write_expired(self, expiring: ExpiringRows) -> tuple[int, Spans, dict[str, ShardMark]]:
        """Write the expired rows. Return their number, the buckets that lose rows, and the marks of what was read."""
        prepared = await self._prepare(
            "expired", reads=lambda uuid: not expiring.partitions or uuid in expiring.partitions
        )
        bucketings, marks = list_bucketings(prepared.query.rollups[0]), prepared.changes.marks[prepared.slot]
        # The rollups above may need the buckets that this one no longer shows.
        times = subtract(bucketings[-1].widen(expiring.buckets) or ALL_TIMES, unite([(EARLIEST, self._find_floor())]))
        rows = await self._insert(prepared, times, self._select(prepared, expiring, is_expired=True))
        if expiring.partitions:
            # The stored buckets also have the rows that were deleted since the last refresh, which no extent shows.
            present = to_buckets(bucketings, (span for mark in marks.values() for span in mark.extent))
            return rows, unite((*present, *prepared.changes.buckets[prepared.slot])), marks
        return rows, await self.find_written_buckets() if rows else (), {}

    def _find_floor(self) -> int:
        """Return the time before which neither this view nor those above it read its expired rows."""
        return min(self._progress.kept_from, self._progress.start)

    def _select(self, prepared: _PreparedInsert, expiring: ExpiringRows, *, is_expired: bool) -> _ChosenTimes:
        """Return the times for the placeholders of an insert that reads only the expiring rows, or only the others."""
        if expiring.before is not None:
            table = self._cluster.state.tables[prepared.query.rollups[0].base_uuid].definition
            column = table.column(expiring.before.column)
            if (
                column is None
                or table.seal is None
                or table.seal.boundary.unite(expiring.before) != table.seal.boundary
            ):
                raise VersionConflict("The table was swapped or restored while its rows expired")
            old = unite([(EARLIEST, expiring.before.to_ticks(column.type.unit))])
            return {(IS_SELECTED, prepared.slot): old if is_expired else complement(old)}
        if not expiring.buckets:
            return {}
        lower = prepared.query.rollups[1]
        if not is_expired:
            return {(IS_KEPT, lower.slot): subtract(lower.wanted, expiring.buckets)}
        old = intersect(lower.wanted, expiring.buckets)
        return {(IS_KEPT, lower.slot): old, (IS_STORED, lower.slot): (), (IS_RECOMPUTED, lower.slot): ()}

    def _find_remaining(self, live: _PreparedInsert, expiring: ExpiringRows) -> Spans:
        """Return buckets that contain all rows which stay in the source, and which may share one with expiring rows."""
        bucketings = list_bucketings(live.query.rollups[0])
        if expiring.buckets:
            return bucketings[-1].widen(complement(expiring.buckets))
        times = unite(span for mark in live.changes.marks[live.slot].values() for span in mark.extent)
        time = bucketings[0].column
        if expiring.before is not None and expiring.before.column == time.name:
            times = subtract(times, unite([(EARLIEST, expiring.before.to_ticks(time.type.unit))]))
        return to_buckets(bucketings, times)

    async def _write_whole_rows(self, buckets: Spans) -> int:
        """Keep the aggregates that cannot be merged for the groups that begin to expire in parts."""
        if not buckets or self._view.column(WHOLE_COLUMN) is None:
            return 0
        if not (written := await self._insert(await self._prepare("whole"), buckets, {})):
            return 0
        # The buckets also have groups that lose no rows. Those may still change, which would outdate their whole rows.
        keys = ", ".join(map(_describe_key, self._describe().stored_keys.values()))
        new_rows = f"{MAINTAINED_SQL} WHERE {GENERATION_COLUMN} = {self._progress.started} AND {EXPIRED_COLUMN}"
        alone = f"SELECT max(_id) FROM {new_rows} GROUP BY {keys} HAVING count(*) = count({WHOLE_COLUMN})"
        if deleted := (await self._session.run(f"DELETE FROM {new_rows} AND _id IN ({alone})")).rowcount:
            await self._session.refresh_tables((self._view.uuid,))
        return written - deleted

    async def find_written_buckets(self) -> Spans:
        """Return buckets that contain all rows of the generation that is being written."""
        return await self._find_buckets(f"{MAINTAINED_SQL} WHERE {GENERATION_COLUMN} = {self._progress.started}", ())

    async def _find_buckets(self, rows: str, parameters: Sequence[Any]) -> Spans:
        """Return buckets that contain all rows of the view which a FROM clause gives."""
        ((first, last, has_null),) = await self._session.fetch(
            f"SELECT min({BUCKET_COLUMN}), max({BUCKET_COLUMN}), bool_or({BUCKET_COLUMN} IS NULL) FROM {rows}",
            parameters,
        )
        spans = [(NULL_TIME, EARLIEST)] * bool(has_null) + ([] if first is None else [between(first, last)])
        return self._describe().bucketing.widen(unite(spans))

    async def find_marks(self, partitions: Collection[str]) -> dict[str, ShardMark]:
        """Return the current contents of the shards of these partitions of the base table."""
        try:
            prepared = await self._prepare("expired", reads=partitions.__contains__)
        except StaleRouting as stale:
            raise unroutable_error(stale) from stale
        return prepared.changes.marks[prepared.slot]

    # --- statements --------------------------------------------------------------------------------------------------

    async def _prepare(self, kind: _RowKind, *, reads: Callable[[str], bool] = lambda _uuid: True) -> _PreparedInsert:
        """Compile the insert, with only the tables and partitions that ``reads`` accepts, and find their changes."""
        rollup = self._describe()
        stored = rollup.stored_values
        if kind == "whole":
            unmergeable = (rollup.stored_aggregates[canonical_key(aggregate)] for aggregate in list_unmergeable(rollup))
            stored = [*rollup.stored_keys.values(), *unmergeable]
        values = {
            name: quoted_name(name)
            for name in (*rollup.filled_outputs, *(stored_aggregate.column_name for stored_aggregate in stored))
        }
        values |= {GENERATION_COLUMN: "$1::bigint", EXPIRED_COLUMN: str(kind != "live")}
        if kind == "whole":
            values[WHOLE_COLUMN] = rollup.stored_aggregates[canonical_key(COUNT_ALL)].column_name
        compiled = await self._session.compile(
            f"INSERT INTO {MAINTAINED_SQL} ({', '.join(map(quoted_name, values))}) "
            f"SELECT {', '.join(values.values())} FROM {quoted_name(RECOMPUTED.schema, RECOMPUTED.name)}"
        )
        assert isinstance(compiled.plan, InsertPlan)
        query = compiled.plan.query
        assert query is not None
        base_uuid = query.rollups[0].base_uuid
        phases = (
            replace(
                phase,
                shards=tuple(
                    shard for shard in phase.shards if shard.scanned_uuid != base_uuid or reads(shard.table_uuid)
                ),
            )
            for phase in query.phases
        )
        query = replace(query, phases=tuple(phases))
        joined = {scan.table_uuid for scan in rollup.join.scans} if rollup.join else set()
        await self._session.refresh_tables(sorted({uuid for _, uuid in find_scanned_tables(query)} | joined))
        self._planned_version = compiled.state_version
        return _PreparedInsert(compiled, query, await self._reads.find_changes(query, compiled.state_version))

    async def _insert(self, prepared: _PreparedInsert, times: Spans, chosen: _ChosenTimes) -> int:
        """Insert the groups of the source's rows at these times, and return their number."""
        if not times:
            return 0
        compiled, chosen = prepared.compiled, {**chosen, (IS_RECOMPUTED, prepared.slot): times}
        query = self._reads.prune(bind_plan(prepared.query, prepared.changes, NO_STATEMENT, chosen))
        # A new plan would find other changes than those that the progress is going to record.
        bound = replace(compiled, plan=replace(compiled.plan, query=query), may_recompile=False)
        try:
            rows = (await self._session.execute(bound, (self._progress.started,))).rowcount
        except (NodeUnavailable, OutcomeUnknown, ShardUnavailable) as error:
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
            spans = (span for _, buckets in progress.replaced for span in buckets)
            if progress.removed or any(start <= EARLIEST < end for start, end in spans):
                await self._drop_empty_partitions()
        return True

    async def _drop_empty_partitions(self) -> None:
        """Drop the view's partitions that have no rows, as after its retention has removed their buckets."""
        view, count_rows = self._view, self._services.execution.count_rows
        partitions = list(tables_with_shards(self._cluster.state, view.uuid)) if view.partitioned_by else []
        if empty := [uuid for uuid in partitions if not await count_rows(uuid, view.name)]:
            await self._cluster.submit(DropPartitions(table_uuid=view.uuid, partitions=tuple(empty)))


def _describe_key(key: StoredValue) -> str:
    """Return the SQL by which stored rows are grouped for a key. Equal objects can have different texts."""
    kind, brackets = key.expression.type, ""
    while kind.element is not None:
        kind, brackets = kind.element, f"{brackets}[]"
    return f"{key.column_name}::object{brackets}" if kind.kind == TypeKind.OBJECT else key.column_name


def _describe_counted(progress: RollupProgress, buckets: Spans) -> tuple[str, list[Any]]:
    """Return the SQL condition for the rows that count in some buckets, and its parameters."""
    parameters: list[Any] = []
    counted = _describe_rows(ObsoleteRows(0, progress.generation, buckets, "all"), parameters)
    for rows in progress.list_obsolete_rows(progress.aborted):
        counted += f" AND ({_describe_rows(rows, parameters)}) IS NOT TRUE"
    return counted, parameters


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
    return " AND ".join(
        [*terms, *{"live": [f"NOT {EXPIRED_COLUMN}"], "expired": [EXPIRED_COLUMN], "all": []}[rows.kind]]
    )
