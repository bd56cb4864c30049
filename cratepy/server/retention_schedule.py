"""Applies the tables' retention settings (:mod:`cratepy.model.catalog.retention`) on the master: removes old rows and
makes old partitions read-only.

If the partition values determine the time, a whole partition is dropped once its newest possible row is too old.
Otherwise a DELETE is run, which appears in ``sys.jobs`` like any other. Either way, rollups keep what is removed
(:mod:`cratepy.server.views.downsampling`). Work that is left unfinished is in the cluster state, so a new master
simply continues.
What was removed and what has to wait is recorded in the cluster state, for ``sys.retention``.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence
from contextlib import aclosing
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.background import Pause, Task, describe_error
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import CrateError, UnsupportedFeature, VersionConflict
from cratepy.execution.engine.constants import fold
from cratepy.functions.partition_pruning import partitions_before
from cratepy.model.catalog.expiry import Boundary, Removal
from cratepy.model.catalog.names import SUPERUSER, quoted_name
from cratepy.model.catalog.retention import RetentionPolicy, retention_policy
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.commands import AlterTableSettings, RecordRetention
from cratepy.model.cluster.dump_holds import is_held_by_dump
from cratepy.model.cluster.partitions import tables_with_shards, typed_values
from cratepy.model.cluster.retention_progress import RetentionCause, RetentionDelay, RetentionProgress
from cratepy.model.cluster.rollup_sources import find_relation
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.model.cluster.view_dependencies import find_awaited_rollups, find_locked_out_rollups, find_rollups_above
from cratepy.model.plan.plans import DeletePlan
from cratepy.protocols.node.capabilities import Capability
from cratepy.server.session.session import Session, SessionServices
from cratepy.server.views.downsampling import WRITE_BLOCK, Downsampler
from cratepy.server.views.expiry_bounds import find_end_of_partitions, round_to_step, wait_for_whole_buckets
from cratepy.server.views.maintenance import MAINTAINED_SQL, MaintenanceSession
from cratepy.server.views.refresh import ViewRefresher
from cratepy.sql.compiler import compile_partition_columns
from cratepy.types.temporal import MICROS, MILLIS

logger = logging.getLogger(__name__)

_EXEMPTIONS: Final[dict[RetentionCause, str]] = {
    "read_only": "has blocks.read_only",
    "closed": "is closed",
    "restoring": "is being restored",
}
_NOT_UPGRADED: Final = "Rollups can keep these rows only once all nodes are upgraded"


class RetentionSchedule:
    """The background task that enforces retention policies while this node is the master."""

    def __init__(self, cluster: ClusterService, services: SessionServices, refresher: ViewRefresher) -> None:
        self._cluster = cluster
        self._services = services
        self._clock = services.clock
        self._downsampler = Downsampler(cluster, services, refresher)
        #: The progress in the current round by table oid, which is ahead of the cluster state.
        self._progress: dict[str, RetentionProgress] = {}
        self._unfinished = TableFindings(_has_unfinished_expiry)
        self._seals_checked_at = -math.inf
        self._last_round_at = self._clock.monotonic()

    async def run(self) -> None:
        """Apply the retention policy of every table once per ``cluster.retention.interval``, until cancelled.

        Nothing is done unless this node is the master. While the interval is 0, only begun work is finished.
        """
        await self._cluster.tasks.repeat(Task.RETENTION, self._do_due_work, delay_s=limits.RETENTION_WATCH_S)

    async def _do_due_work(self) -> Pause:
        given = self._cluster.state.setting("cluster.retention.interval")
        interval_s = float(limits.RETENTION_INTERVAL_MS if given is None else given) / 1000
        is_round = 0 < interval_s <= self._clock.monotonic() - self._last_round_at
        await self._finish_begun_work(is_paused=interval_s <= 0, is_round=is_round)
        if is_round:
            await self._run_round()
            self._last_round_at = self._clock.monotonic()
        return Pause(max(min(interval_s or math.inf, limits.RETENTION_WATCH_S), limits.RETENTION_WATCH_S_MIN))

    async def _finish_begun_work(self, *, is_paused: bool, is_round: bool) -> None:
        """Settle the sealed tables, and repeat in subscribed tables what the retention of their publishers has done."""
        is_due = is_round or self._clock.monotonic() - self._seals_checked_at >= limits.RETENTION_SEAL_CHECK_S
        for uuid in list(self._unfinished.update(self._cluster.state.tables)):
            if (entry := self._cluster.state.tables.get(uuid)) is not None:
                finish = partial(self._finish_expiry, entry.definition, is_paused=is_paused, is_due=is_due)
                await self._cluster.tasks.try_once(Task.RETENTION, finish, _describe_expiry(entry.definition))
        if is_due:
            self._seals_checked_at = self._clock.monotonic()

    async def _finish_expiry(self, table: TableDefinition, *, is_paused: bool, is_due: bool) -> None:
        if (record := table.expiry) is None:
            return
        if (
            record.seal is not None
            and (is_due or not record.seal.is_lasting)
            and not _is_restoring(self._cluster.state, table)
        ):
            await self._settle(table, is_paused=is_paused)
        elif record.due is not None and record.seal is None and self._find_wait(table) is None:
            await self._repeat_removal(table, record.due, record.due_partitions)

    async def _settle(self, table: TableDefinition, *, is_paused: bool) -> None:
        """Settle a sealed table. Rows that came back after they were counted are deleted if its policy covers them."""
        assert table.seal is not None
        boundary, policy = table.seal.boundary, retention_policy(table)
        await self._downsampler.settle(table.oid)
        settled = find_relation(self._cluster.state, table.oid)
        if is_paused or policy is None or policy.period_ms is None or settled is None or settled.seal is None:
            return
        is_covered = boundary.to_ticks(MILLIS) <= self._clock.wall_ms() - policy.period_ms
        if is_covered and boundary.column == policy.column.name and settled.seal.is_lasting:
            if _find_exemption(settled) is None and self._find_wait(settled) is None:
                await self._expire_rows(settled, boundary)

    async def _repeat_removal(self, table: TableDefinition, removal: Removal, partitions: Sequence[str]) -> None:
        """Remove from a subscribed table what the retention of its publisher has removed."""
        if removal.by_partitions:
            time, bound_ms = table.column(removal.boundary.column), removal.boundary.to_ticks(MILLIS)
            old = None if time is None else self._find_old_partitions(table, time, bound_ms)
            await self._downsampler.drop_partitions(
                table, [one for one in old or () if one.uuid in partitions], removal
            )
        else:
            await self._downsampler.delete_rows(table, removal)

    def _find_wait(self, table: TableDefinition) -> tuple[RetentionCause, str] | None:
        """Return why rows cannot move from a relation into its rollups now, or None if they can."""
        state = self._cluster.state
        for view in find_locked_out_rollups(state, table.name):
            return "error", f"The owner of rollup '{view.name}' does not exist or may not read its source"
        above = find_awaited_rollups(state, table.name)
        if above and any(state.is_being_saved(one.uuid) for one in (table, *above)):
            return "snapshot", "A snapshot is reading the table or one of its rollups"
        if is_held_by_dump(state, table, self._clock.wall_ms()):
            return "snapshot", "A dump is reading the table or one of its rollups"
        return None

    async def _run_round(self) -> None:
        """Apply the retention policy of every table, and record the progress."""
        state = self._cluster.state
        tables = [table.definition for table in state.tables.values() if table.definition.is_relation]
        oids = {str(table.oid) for table in tables}
        self._progress = {oid: progress for oid, progress in state.retention.items() if oid in oids}
        tasks = self._cluster.tasks
        for table in tables:
            error = await tasks.try_once(Task.RETENTION, partial(self._apply_policy, table.uuid), _describe(table))
            if error is not None:
                self._set_delay(table, ("error", describe_error(error)[: limits.RECORDED_ERROR_CHARS_MAX]))
        uuids = self._unfinished.update(self._cluster.state.tables)
        unfinished = [table for table in tables if table.uuid in uuids]
        tasks.forget_other_subjects(Task.RETENTION, {*map(_describe, tables), *map(_describe_expiry, unfinished)})
        await self._record_progress()

    async def _apply_policy(self, uuid: str) -> None:
        """Remove a table's expired rows and make its old partitions read-only, as its retention policy specifies.

        A table that is read-only, closed or being restored is skipped.
        """
        entry = self._cluster.state.tables.get(uuid)
        if entry is None:
            return
        table = entry.definition
        if (policy := retention_policy(table)) is None:
            self._progress.pop(str(table.oid), None)
        elif (cause := _find_exemption(table)) is not None:
            self._set_delay(table, (cause, f"The table {_EXEMPTIONS[cause]}"))
        else:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._report_if_slow, table)
                delay = await self._enforce(table, policy)
                nursery.cancel_scope.cancel()
            self._set_delay(table, delay)

    async def _enforce(self, table: TableDefinition, policy: RetentionPolicy) -> tuple[RetentionCause, str] | None:
        """Apply a table's policy. Return the cause and the description of what is left to do, if anything is."""
        delay = None
        if policy.period_ms is not None:
            try:
                delay = await self._remove_old_rows(table, policy, self._clock.wall_ms() - policy.period_ms)
            except VersionConflict:  # A dump or a snapshot may have begun during the handover.
                if (delay := self._find_wait(table)) is None:
                    raise
        if policy.read_only_after_ms is not None and table.rollup is None:
            await self._block_old_partitions(table, policy, self._clock.wall_ms() - policy.read_only_after_ms)
        return delay

    async def _report_if_slow(self, table: TableDefinition) -> None:
        """Show the table as being worked on after a while, unless it has an earlier error or wait to show."""
        await trio.sleep(limits.RETENTION_SLOW_S)
        if self._progress.get(str(table.oid), RetentionProgress()).delay is None:
            is_rewritten = table.resize is not None and not table.resize.failure
            reason = "Old rows are being removed" + (" while the table is rewritten or resized" if is_rewritten else "")
            self._set_delay(table, ("working", reason))
        await self._record_progress()

    def _set_delay(self, table: TableDefinition, found: tuple[RetentionCause, str] | None) -> None:
        """Note what the table waits for. The start of the wait stays as long as its cause does."""
        progress = self._progress.get(str(table.oid), RetentionProgress())
        delay, known = None, progress.delay
        if found is not None:
            cause, reason = found
            since_ms = known.since_ms if known is not None and known.cause == cause else self._clock.wall_ms()
            delay = RetentionDelay(cause=cause, reason=reason, since_ms=since_ms)
        if delay != known:
            self._progress[str(table.oid)] = replace(progress, delay=delay)

    def _count_removal(self, table: TableDefinition, *, rows: int = 0, partitions: int = 0) -> None:
        progress = self._progress.get(str(table.oid), RetentionProgress())
        self._progress[str(table.oid)] = replace(
            progress,
            removed_ms=self._clock.wall_ms(),
            rows_deleted=progress.rows_deleted + rows,
            partitions_dropped=progress.partitions_dropped + partitions,
        )

    async def _record_progress(self) -> None:
        """Write the progress to the cluster state if it has changed, and if all nodes can keep it."""
        is_known = lowest_protocol_level(self._cluster) >= Capability.SNAPSHOT_POLICIES
        if is_known and self._cluster.is_master and self._progress != self._cluster.state.retention:
            try:
                await self._cluster.submit(RecordRetention(dict(self._progress)))
            except CrateError as error:
                logger.info("could not record the progress of retention: %s", error.message)

    def _find_old_partitions(
        self, table: TableDefinition, time: ColumnDefinition, bound_ms: int
    ) -> list[TableDefinition] | None:
        """Return the partitions whose rows are all older than ``bound_ms``, in milliseconds since 1970.

        Return None if the partitioning does not determine the time.
        """
        state = self._cluster.state
        columns = compile_partition_columns(table, state=state, fold=fold, new_id=self._clock.new_id)
        uuids = partitions_before(state, table.uuid, columns, time, bound_ms)
        return None if uuids is None else [state.tables[uuid].definition for uuid in uuids]

    async def _remove_old_rows(
        self, table: TableDefinition, policy: RetentionPolicy, bound_ms: int
    ) -> tuple[RetentionCause, str] | None:
        """Remove the rows older than ``bound_ms``, by dropping partitions if possible and with a DELETE otherwise.

        If the partitioning determines the time, only whole partitions are dropped, so old rows remain in a partition
        that may also hold newer ones. If an expired partition has to stay, return the cause and a description.
        """
        if table.rollup is not None:
            if not self._downsampler.has_boundaries:
                raise UnsupportedFeature(_NOT_UPGRADED)
            if (wait := self._find_wait(table)) is None:
                await self._downsampler.drop_buckets(table)
            return wait
        bound_ms = wait_for_whole_buckets(self._cluster.state, table, policy.column.name, bound_ms)
        if (expired := self._find_old_partitions(table, policy.column, bound_ms)) is None:
            return await self._remove_by_rows(table, policy, bound_ms)
        if partitions := [partition for partition in expired if _find_exemption(partition) is None]:
            if (wait := self._find_wait(table)) is not None:
                return wait
            arguments = self._cluster.state, table, policy.column, partitions, bound_ms
            end = await trio.to_thread.run_sync(find_end_of_partitions, *arguments)
            removal = self._downsampler.describe_removal(table, end, by_partitions=True)
            await self._downsampler.drop_partitions(table, partitions, removal)
            self._count_removal(table, partitions=len(partitions))
            for partition in partitions:
                logger.info(
                    "retention has dropped partition %s of %s", dict(typed_values(table, partition)), table.name
                )
        cause = next(filter(None, map(_find_exemption, expired)), None)
        return None if cause is None else (cause, f"An expired partition {_EXEMPTIONS[cause]}")

    async def _remove_by_rows(
        self, table: TableDefinition, policy: RetentionPolicy, bound_ms: int
    ) -> tuple[RetentionCause, str] | None:
        """Remove the old rows of a table that has no partitions by their age. Return what that waits for."""
        state, downsampler = self._cluster.state, self._downsampler
        above = find_rollups_above(state, table.name)
        if not downsampler.has_boundaries and find_awaited_rollups(state, table.name):
            raise UnsupportedFeature(_NOT_UPGRADED)
        if not downsampler.has_boundaries or not (above or table.is_published):
            await self._delete_rows(table, policy, bound_ms)
            return None
        assert policy.period_ms is not None
        bound_ms = round_to_step(state, table, bound_ms, policy.period_ms)
        bound_ms = wait_for_whole_buckets(state, table, policy.column.name, bound_ms)
        boundary = Boundary(policy.column.name, bound_ms * MICROS.per_millisecond)
        if not await downsampler.has_rows_before(table, boundary):
            return None
        if (wait := self._find_wait(table)) is None:
            await self._expire_rows(table, boundary)
        return wait

    async def _expire_rows(self, table: TableDefinition, boundary: Boundary) -> None:
        """Move the rows of a table before a boundary into its rollups, unless a block forbids deleting them."""
        check_blocks(table, "DELETE")
        removal = self._downsampler.describe_removal(table, boundary, by_partitions=False)
        if rows := await self._downsampler.delete_rows(table, removal):
            self._count_removal(table, rows=rows)
            logger.info("retention has deleted %d rows of %s", rows, table.name)

    async def _delete_rows(self, table: TableDefinition, policy: RetentionPolicy, bound_ms: int) -> None:
        """Delete the rows whose retention column is before ``bound_ms``, in milliseconds since 1970."""
        if table.materialized is not None:
            async with aclosing(MaintenanceSession(self._services, table, table.uuid)) as view_session:
                result = await view_session.run(
                    f"DELETE FROM {MAINTAINED_SQL} WHERE {quoted_name(policy.column.name)} < {bound_ms}"
                )
            if result.rowcount > 0:
                self._count_removal(table, rows=result.rowcount)
            return
        schema, name, column = map(quoted_name, (table.name.schema, table.name.name, policy.column.name))
        session = Session(self._services, user=SUPERUSER, aborts_transactions=False, protocol="retention")
        try:
            compiled = await session.compile(f"DELETE /* retention */ FROM {schema}.{name} WHERE {column} < {bound_ms}")
            if isinstance(compiled.plan, DeletePlan) and compiled.plan.table_uuid == table.uuid:
                # Never recompile it from its text: after a swap, the name belongs to another table.
                result = await session.execute(replace(compiled, may_recompile=False))
                if result.rowcount:
                    self._count_removal(table, rows=result.rowcount)
                    logger.info("retention has deleted %d rows of %s", result.rowcount, table.name)
        finally:
            await session.aclose()

    async def _block_old_partitions(self, table: TableDefinition, policy: RetentionPolicy, bound_ms: int) -> None:
        """Set ``blocks.write`` on the partitions older than ``bound_ms``, unless they already have that setting."""
        partitions = self._find_old_partitions(table, policy.column, bound_ms)
        if partitions is None:
            logger.warning(
                (
                    "cannot make old partitions of %s read-only: its partition values do not determine the time in "
                    "column %s"
                ),
                table.name,
                policy.column.name,
            )
        for partition in partitions or ():
            if WRITE_BLOCK not in partition.settings and _find_exemption(partition) is None:
                await self._cluster.submit(
                    AlterTableSettings(name=table.name, settings={WRITE_BLOCK: True}, partition=partition.uuid)
                )
                logger.info("partition %s of %s is read-only now", dict(typed_values(table, partition)), table.name)


def _describe(table: TableDefinition) -> str:
    return f"table {table.name}"


def _describe_expiry(table: TableDefinition) -> str:
    return f"the unfinished expiry of {table.name}"


def _has_unfinished_expiry(table: TableState) -> bool:
    record = table.definition.expiry
    return record is not None and table.definition.is_relation and (record.seal is not None or record.due is not None)


def _is_restoring(state: ClusterState, table: TableDefinition) -> bool:
    return any(state.tables[uuid].definition.restored_from for uuid in tables_with_shards(state, table.uuid))


def _find_exemption(definition: TableDefinition) -> RetentionCause | None:
    """Return why retention must skip the table or partition, or None if it need not."""
    if definition.settings.get("blocks.read_only") is True:
        return "read_only"
    if definition.is_closed:
        return "closed"
    return None if definition.restored_from is None else "restoring"
