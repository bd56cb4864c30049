"""Applies the tables' retention settings (:mod:`cratepy.model.catalog.retention`) on the master: removes old rows and
makes old partitions read-only or cold.

If the partition values determine the time, a whole partition is dropped once its newest possible row is too old.
Otherwise a DELETE is run, which appears in ``sys.jobs`` like any other. Either way, rollups keep what is removed
(:mod:`cratepy.upkeep.views.downsampling`). Work that is left unfinished is in the cluster state, so a new master
simply continues. What was removed and what has to wait is recorded there too, for ``sys.retention``.

Ages are measured by ``expiry_ms`` (:mod:`cratepy.cluster.clocks.cluster_time`), never by one clock alone.

A limit on a table's size only chooses partitions (:mod:`cratepy.model.catalog.size_limits`). They are then dropped or
moved in the same way as old ones.

Start at ``_enforce``, which applies one table's policy. While rollups take over old rows, the table is *sealed*: writes
to those rows wait. *Settling* the table deletes the rows that were taken over, so that the seal can end.

Tables are handled one after another, but a slow one continues in the background. Tables whose last attempt has failed
have a separate limit on concurrency, so that no number of broken tables delays the others.
"""

from __future__ import annotations

import logging
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final, Literal

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.metadata.cold_moves import find_obstacle
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import CrateError, SQLParseError, UnsupportedFeature, VersionConflict, upgrade_needed
from cratepy.execution.engine.constants import fold
from cratepy.model.catalog.expiry import Boundary, Removal
from cratepy.model.catalog.names import SUPERUSER, RelationName, quoted_name
from cratepy.model.catalog.retention import (
    COLD_AFTER,
    MAX_LOCAL_SIZE,
    MAX_SIZE,
    PERIOD,
    RetentionPolicy,
    has_policy,
    retention_policy,
)
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.size_limits import find_excess
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.commands import AlterTableSettings, MovePartition, RecordRetention
from cratepy.model.cluster.dump_holds import is_held_by_dump
from cratepy.model.cluster.partitions import tables_with_shards, typed_values
from cratepy.model.cluster.retention_progress import (
    RetentionCause,
    RetentionDelay,
    RetentionLogEntry,
    RetentionProgress,
)
from cratepy.model.cluster.rollup_sources import find_relation
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import TableFindings, skip_partitions
from cratepy.model.cluster.view_dependencies import find_awaited_rollups, find_locked_out_rollups, find_rollups_above
from cratepy.model.plan.plans import DeletePlan
from cratepy.plan_analysis.partition_periods import group_by_period, partitions_before
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task, describe_error
from cratepy.shards.transactions.evictions import run_evicting
from cratepy.sql.compiler import compile_partition_columns
from cratepy.statements.session.session import Session, SessionServices
from cratepy.support.records import dataclass
from cratepy.support.stored_times import is_in_future
from cratepy.types.temporal import MICROS, MILLIS
from cratepy.upkeep.retention.partition_sizes import (
    ShardSizes,
    TableSize,
    add_up_partitions,
    measure_shards,
    merge_partitions,
)
from cratepy.upkeep.retention.quiet_partitions import QuietPartitions
from cratepy.upkeep.views.downsampling import WRITE_BLOCK, Downsampler
from cratepy.upkeep.views.expiry_bounds import find_end_of_partitions, round_to_step, wait_for_whole_buckets
from cratepy.upkeep.views.maintenance import MAINTAINED_SQL, MaintenanceSession
from cratepy.upkeep.views.refresh import ViewRefresher

logger = logging.getLogger(__name__)

#: The default of ``cluster.retention.interval``, and how often a node checks whether the interval has passed.
RETENTION_INTERVAL_MS: Final = 60_000
RETENTION_WATCH_S: Final = 1.0
#: It checks more often if the interval is shorter, but not more often than this.
RETENTION_WATCH_S_MIN: Final = 0.2
#: How often the master looks whether a table still has the rows that its rollups skip.
RETENTION_SEAL_CHECK_S: Final = 3.0
#: How long retention waits for one table before it starts on the next too.
RETENTION_TABLE_WAIT_S: Final = 1.0
#: The tables that retention works on at once, and the further ones whose last attempt has failed.
RETENTION_TABLES_AT_ONCE_MAX: Final = 8
RETENTION_RETRIES_AT_ONCE_MAX: Final = 2
#: How long retention works on one table before it is shown as running.
RETENTION_SLOW_S: Final = 10.0

_EXEMPTIONS: Final[dict[RetentionCause, str]] = {
    "read_only": "has blocks.read_only",
    "closed": "is closed",
    "restoring": "is being restored",
}
_NOT_UPGRADED: Final = "Rollups can keep these rows only once all nodes are upgraded"
_UNMERGED: Final = "Some segments do not count towards the size yet, because they still have to be merged"

#: The cause and the description of what retention waits for.
_Wait = tuple[RetentionCause, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Excess:
    """A table's sizes, and the partitions that are above ``retention.max_size`` and ``retention.max_local_size``."""

    size: TableSize
    to_drop: Sequence[TableDefinition]
    to_move: Sequence[TableDefinition]
    #: True if further partitions would have to go, should the unmerged segments keep their size.
    depends_on_merges: bool


class RetentionSchedule:
    """The background task that enforces retention policies while this node is the master."""

    def __init__(self, cluster: ClusterService, services: SessionServices, refresher: ViewRefresher) -> None:
        self._cluster = cluster
        self._services = services
        self._clock = cluster.time
        self._downsampler = Downsampler(cluster, services, refresher)
        #: The progress by table oid, which is ahead of the cluster state, and the master's term that it belongs to.
        self._progress: dict[str, RetentionProgress] = {}
        self._progress_term = -1
        self._quiet = QuietPartitions(services)
        #: The latest measurement of this round. It serves all tables, but only to find those that are within limits.
        self._shard_sizes: ShardSizes | None = None
        #: The uuids of the tables whose segments are being merged in order to be measured.
        self._merging: set[str] = set()
        self._unfinished = TableFindings(_has_unfinished_expiry)
        self._seals_checked_at = -math.inf
        self._last_round_at = self._clock.monotonic()
        #: The subjects whose work has been started and has not ended, and the one that the loop is waiting for.
        self._running: set[str] = set()
        self._awaited: str | None = None
        self._places = trio.CapacityLimiter(RETENTION_TABLES_AT_ONCE_MAX)
        self._retry_places = trio.CapacityLimiter(RETENTION_RETRIES_AT_ONCE_MAX)
        #: A table and the rollups above it share a lock, because the work for one changes the others.
        self._locks: defaultdict[RelationName, trio.Lock] = defaultdict(trio.Lock)

    async def run(self) -> None:
        """Apply the retention policy of every table once per ``cluster.retention.interval``, until cancelled.

        Nothing is done unless this node is the master. While the interval is 0, only begun work is finished.
        """
        async with trio.open_nursery() as nursery:
            work = partial(self._do_due_work, nursery)
            await self._cluster.tasks.repeat(Task.RETENTION, work, delay_s=RETENTION_WATCH_S)

    async def _do_due_work(self, nursery: trio.Nursery) -> Pause:
        interval_s = _read_interval_s(self._cluster.state)
        is_round = self._clock.is_known and 0 < interval_s <= self._clock.monotonic() - self._last_round_at
        await self._finish_begun_work(nursery, is_round=is_round)
        if is_round:
            await self._run_round(nursery)
            self._last_round_at = self._clock.monotonic()
        return Pause(max(min(interval_s or math.inf, RETENTION_WATCH_S), RETENTION_WATCH_S_MIN))

    async def _start_work(
        self, nursery: trio.Nursery, table: TableDefinition, subject: str, work: Callable[[], Awaitable[object]]
    ) -> None:
        """Start the work for a subject unless it is still running, and wait a moment for it unless it is a retry."""
        if subject in self._running:
            return
        is_retry, has_ended = self._cluster.tasks.is_failing(Task.RETENTION, subject), trio.Event()
        source = _find_first_source(self._cluster.state, table)

        async def run() -> None:
            async with self._retry_places if is_retry else self._places, self._locks[source]:
                await work()
            if self._awaited != subject:
                await self._cluster.tasks.try_once(Task.RETENTION, self._record_progress)

        async def run_as_master() -> None:
            try:
                await self._cluster.tasks.run_until_deposed(run)
            finally:
                self._running.remove(subject)
                has_ended.set()

        self._running.add(subject)
        nursery.start_soon(run_as_master)
        if not is_retry:
            self._awaited = subject
            with trio.move_on_after(RETENTION_TABLE_WAIT_S):
                await has_ended.wait()
            self._awaited = None

    async def _finish_begun_work(self, nursery: trio.Nursery, *, is_round: bool) -> None:
        """Settle the sealed tables, and repeat in subscribed tables what the retention of their publishers has done."""
        is_due = is_round or self._clock.monotonic() - self._seals_checked_at >= RETENTION_SEAL_CHECK_S
        for uuid in list(self._unfinished.update(self._cluster.state.tables)):
            if (entry := self._cluster.state.tables.get(uuid)) is not None:
                table, subject = entry.definition, _describe_expiry(entry.definition)
                finish = partial(self._finish_expiry, uuid, is_due=is_due)
                attempt = partial(self._cluster.tasks.try_once, Task.RETENTION, finish, subject)
                await self._start_work(nursery, table, subject, attempt)
        if is_due:
            self._seals_checked_at = self._clock.monotonic()

    async def _finish_expiry(self, uuid: str, *, is_due: bool) -> None:
        entry = self._cluster.state.tables.get(uuid)
        if entry is None or (record := entry.definition.expiry) is None:
            return
        table, is_paused = entry.definition, _read_interval_s(self._cluster.state) <= 0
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
        is_covered = boundary.to_ticks(MILLIS) <= self._clock.expiry_ms() - policy.period_ms
        if is_covered and boundary.column == policy.column.name and settled.seal.is_lasting:
            if _find_exemption(settled) is None and self._find_wait(settled) is None:
                await self._expire_rows(settled, boundary)

    async def _repeat_removal(self, table: TableDefinition, removal: Removal, partitions: Sequence[str]) -> None:
        """Remove from a subscribed table what the retention of its publisher has removed."""
        if removal.by_partitions:
            time, bound_ms = table.column(removal.boundary.column), removal.boundary.to_ticks(MILLIS)
            old = None if time is None else self._find_old_partitions(table, time, bound_ms)
            await self._downsampler.drop_partitions(
                table, [partition for partition in old or () if partition.uuid in partitions], removal
            )
        else:
            await self._downsampler.delete_rows(table, removal)

    def _find_wait(self, table: TableDefinition) -> _Wait | None:
        """Return why rows cannot move from a relation into its rollups now, or None if they can."""
        state = self._cluster.state
        for view in find_locked_out_rollups(state, table.name):
            return "error", f"The owner of rollup '{view.name}' does not exist or may not read its source"
        above = find_awaited_rollups(state, table.name)
        if above and any(state.is_being_saved(definition.uuid) for definition in (table, *above)):
            return "snapshot", "A snapshot is reading the table or one of its rollups"
        if is_held_by_dump(state, table, self._clock.expiry_ms()):
            return "snapshot", "A dump is reading the table or one of its rollups"
        return None

    async def _run_round(self, nursery: trio.Nursery) -> None:
        """Start to apply the retention policy of every table, and record the progress."""
        state = self._cluster.state
        tables = [table.definition for table in skip_partitions(state.tables) if table.definition.is_relation]
        retained = [table for table in tables if has_policy(table.settings)]
        self._shard_sizes = None
        oids = {str(table.oid) for table in retained}
        self._quiet.keep_only({table.uuid for table in retained})
        self._load_progress()
        self._progress = {oid: progress for oid, progress in self._progress.items() if oid in oids}
        tasks = self._cluster.tasks
        for table in retained:
            await self._start_work(nursery, table, _describe(table), partial(self._try_policy, table))
        uuids = self._unfinished.update(self._cluster.state.tables)
        unfinished = [table for table in tables if table.uuid in uuids]
        tasks.forget_other_subjects(Task.RETENTION, {*map(_describe, retained), *map(_describe_expiry, unfinished)})
        for name in [name for name, lock in self._locks.items() if not lock.locked()]:
            del self._locks[name]
        await self._record_progress()

    async def _try_policy(self, table: TableDefinition) -> None:
        """Apply a table's policy, and show an error as its delay."""
        apply = partial(self._apply_policy, table.uuid)
        if (error := await self._cluster.tasks.try_once(Task.RETENTION, apply, _describe(table))) is not None:
            self._set_delay(table, ("error", describe_error(error)[: limits.RECORDED_ERROR_CHARS_MAX]))

    async def _apply_policy(self, uuid: str) -> None:
        """Remove a table's expired rows and make its old partitions read-only, as its retention policy specifies.

        A table that is read-only, closed or being restored is skipped.
        """
        entry = self._cluster.state.tables.get(uuid)
        if entry is None or _read_interval_s(self._cluster.state) <= 0:  # It may have been paused during the wait.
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

    async def _enforce(self, table: TableDefinition, policy: RetentionPolicy) -> _Wait | None:
        """Apply a table's policy. Return the cause and the description of what is left to do, if anything is."""
        delay, excess = None, None
        try:
            if policy.period_ms is not None:
                delay = await self._remove_old_rows(table, policy, self._clock.expiry_ms() - policy.period_ms)
            excess, size_delay = await self._limit_size(table, policy)
            delay = delay or size_delay
        except VersionConflict:  # A dump or a snapshot may have begun during the handover.
            if (delay := self._find_wait(table)) is None:
                raise
        if policy.read_only_after_ms is not None and table.rollup is None:
            await self._block_old_partitions(table, policy, self._clock.expiry_ms() - policy.read_only_after_ms)
        if policy.cold_after_ms is not None or policy.max_local_bytes is not None:
            await self._move_partitions(table, policy, excess)
        return delay

    async def _limit_size(self, table: TableDefinition, policy: RetentionPolicy) -> tuple[_Excess | None, _Wait | None]:
        """Drop the partitions above a table's ``retention.max_size``. Return what was found, and what is left to do."""
        if not policy.limits_size:
            self._note_size(table, None)
            return None, None
        if lowest_protocol_level(self._cluster) < Capability.RETENTION_BY_SIZE:
            return None, ("error", upgrade_needed("Limits on the size of tables").message)
        # What is certain to go is dropped first, because that may free the disk space for the merges.
        excess, wait = await self._measure_and_drop(table, policy)
        if excess is None or not excess.depends_on_merges:
            return excess, wait
        tables = self._cluster.state.tables
        unmerged = [uuid for uuid in excess.size.unmerged_bytes if uuid in tables]
        self._merging.add(table.uuid)
        try:
            await merge_partitions(self._services, table.name, unmerged)
        except CrateError as error:
            return excess, ("error", f"{_UNMERGED}: {describe_error(error)}"[: limits.RECORDED_ERROR_CHARS_MAX])
        finally:
            self._merging.discard(table.uuid)
        if _read_interval_s(self._cluster.state) <= 0:  # It may have been paused during the merges.
            return None, wait
        self._shard_sizes = None
        excess, wait = await self._measure_and_drop(table, policy)
        if wait is None and excess is not None and excess.depends_on_merges:
            wait = "size", _UNMERGED
        return excess, wait

    async def _measure_and_drop(
        self, table: TableDefinition, policy: RetentionPolicy
    ) -> tuple[_Excess | None, _Wait | None]:
        """Drop the partitions that exceed the limit even if only fully merged segments are counted."""
        try:
            excess = None if self._shard_sizes is None else self._find_excess(table, policy, self._shard_sizes)
            if excess is None or any(_find_exemption(part) is None for part in (*excess.to_drop, *excess.to_move)):
                self._shard_sizes = await measure_shards(self._services)
                excess = self._find_excess(table, policy, self._shard_sizes)
        except CrateError as error:  # The rules by age need no sizes, and still apply.
            return None, ("error", describe_error(error)[: limits.RECORDED_ERROR_CHARS_MAX])
        if excess is None:
            return None, None
        self._note_size(table, excess.size)
        wait = await self._drop_excess(table, policy, excess)
        self._note_size(table, excess.size)
        return excess, wait or _explain_size(policy, excess)

    def _find_excess(self, table: TableDefinition, policy: RetentionPolicy, shards: ShardSizes) -> _Excess | None:
        """Compare a table with its limits. Return None if it was dropped or altered since its policy was read."""
        state = self._cluster.state
        if (entry := state.tables.get(table.uuid)) is None or entry.definition.settings != table.settings:
            return None
        columns = compile_partition_columns(table, state=state, fold=fold, new_id=self._clock.new_id)
        periods = group_by_period(state, table.uuid, columns, policy.column, self._clock.expiry_ms())
        if periods is None:
            raise SQLParseError(
                f"The size cannot be limited: the partition values do not determine the time in {policy.column.name}"
            )
        size = add_up_partitions(state, table.uuid, shards)

        def find(sizes: Mapping[str, int], bytes_max: int | None) -> list[TableDefinition]:
            if bytes_max is None:
                return []
            uuids = find_excess(periods, sizes=sizes, with_rows=size.with_rows, bytes_max=bytes_max)
            return [state.tables[uuid].definition for uuid in uuids]

        to_move = [partition for partition in find(size.local_bytes, policy.max_local_bytes) if _may_move(partition)]
        to_drop = find(size.stored_bytes, policy.max_bytes)
        depends_on_merges = False
        for sizes, bytes_max in ((size.stored_bytes, policy.max_bytes), (size.local_bytes, policy.max_local_bytes)):
            present_sizes = {uuid: sizes[uuid] + size.unmerged_bytes.get(uuid, 0) for uuid in sizes}
            if len(find(present_sizes, bytes_max)) > len(find(sizes, bytes_max)):
                depends_on_merges = True
        return _Excess(size=size, to_drop=to_drop, to_move=to_move, depends_on_merges=depends_on_merges)

    async def _drop_excess(self, table: TableDefinition, policy: RetentionPolicy, excess: _Excess) -> _Wait | None:
        """Drop the partitions above ``retention.max_size`` as if they had expired. Return what that waits for."""
        if not excess.to_drop:
            return None
        arguments = self._cluster.state, table, policy.column, excess.to_drop, self._clock.expiry_ms()
        end_ms = (await trio.to_thread.run_sync(find_end_of_partitions, *arguments)).to_ticks(MILLIS)
        bound_ms = wait_for_whole_buckets(self._cluster.state, table, policy.column.name, end_ms)
        uuids = {partition.uuid for partition in excess.to_drop}
        old = self._find_old_partitions(table, policy.column, bound_ms) or ()
        expired = [partition for partition in old if partition.uuid in uuids]
        wait = await self._drop_partitions(table, policy, expired, bound_ms, excess.size)
        if wait is None and bound_ms < end_ms and len(expired) < len(uuids):
            return "size", f"Partitions above {MAX_SIZE} stay until a rollup can take over their whole bucket"
        return wait

    def _note_size(self, table: TableDefinition, size: TableSize | None) -> None:
        """Note the size of the partitions that a table still has, or that it has no limit."""
        known, tables = self._progress.get(str(table.oid), RetentionProgress()), self._cluster.state.tables
        progress = replace(known, size_bytes=None, local_bytes=None)
        if size is not None:
            uuids = [uuid for uuid in size.stored_bytes if uuid in tables]
            progress = replace(
                known,
                size_bytes=sum(size.stored_bytes[uuid] for uuid in uuids),
                local_bytes=sum(size.local_bytes[uuid] for uuid in uuids),
            )
        if progress != known:
            self._progress[str(table.oid)] = progress

    async def _move_partitions(self, table: TableDefinition, policy: RetentionPolicy, excess: _Excess | None) -> None:
        """Start moving the old and the excess partitions to the policy's repository, once they are not written."""
        old: list[TableDefinition] | None = []
        if policy.cold_after_ms is not None:
            old = self._find_old_partitions(table, policy.column, self._clock.expiry_ms() - policy.cold_after_ms)
        if old is None:
            raise SQLParseError(
                f"No partition can become cold: the partition values do not determine the time in {policy.column.name}"
            )
        settings = {partition.uuid: MAX_LOCAL_SIZE for partition in (excess.to_move if excess else ())}
        settings |= {partition.uuid: COLD_AFTER for partition in old}
        tables = self._cluster.state.tables
        partitions = [tables[uuid].definition for uuid in settings if uuid in tables]
        local = [partition for partition in partitions if _may_move(partition) and _find_exemption(partition) is None]
        for partition in await self._quiet.find(table, local):
            state = self._cluster.state
            if partition.uuid in state.tables and not find_obstacle(state, partition):
                await self._cluster.submit(
                    MovePartition(
                        table_uuid=partition.uuid,
                        repository=policy.cold_repository,
                        id=self._clock.new_id(),
                        now_ms=self._clock.wall_ms(),
                        is_policy=True,
                    )
                )
                self._report(table, partition, "move", settings[partition.uuid], excess.size if excess else None)

    def _report(
        self,
        table: TableDefinition,
        partition: TableDefinition,
        action: Literal["drop", "move"],
        setting: str,
        size: TableSize | None,
    ) -> None:
        """Write a drop or a move to the log, the audit log and ``sys.retention_log``."""
        assert partition.partition is not None
        entry = RetentionLogEntry(
            at_ms=self._clock.wall_ms(),
            action=action,
            setting=setting,
            value=str(table.settings[setting]),
            values=partition.partition.values,
            size_bytes=None if size is None else size.stored_bytes.get(partition.uuid),
        )
        progress = self._progress.get(str(table.oid), RetentionProgress())
        log = (*progress.log, entry)[-limits.RETENTION_LOG_ENTRIES_MAX :]
        self._progress[str(table.oid)] = replace(progress, log=log)
        subject = f"partition {dict(typed_values(table, partition))} of {table.name}"
        text = f"retention has dropped {subject}" if action == "drop" else f"{subject} is becoming cold"
        text += f" ({setting} = '{entry.value}'" + (")" if entry.size_bytes is None else f", {entry.size_bytes} bytes)")
        logger.info("%s", text)
        self._services.audit.record_retention(text)

    async def _report_if_slow(self, table: TableDefinition) -> None:
        """Show the table as being worked on after a while, unless it has an earlier error or wait to show."""
        await trio.sleep(RETENTION_SLOW_S)
        if self._progress.get(str(table.oid), RetentionProgress()).delay is None:
            is_rewritten = table.resize is not None and not table.resize.failure
            reason = "Old rows are being removed" + (" while the table is rewritten or resized" if is_rewritten else "")
            if table.uuid in self._merging:
                reason = _UNMERGED
            self._set_delay(table, ("working", reason))
        await self._record_progress()

    def _set_delay(self, table: TableDefinition, found: _Wait | None) -> None:
        """Note what the table waits for. The start of the wait stays as long as its cause does."""
        progress = self._progress.get(str(table.oid), RetentionProgress())
        delay, known = None, progress.delay
        if found is not None:
            cause, reason = found
            since_ms = self._clock.wall_ms()
            if known is not None and known.cause == cause and not is_in_future(known.since_ms, since_ms):
                since_ms = known.since_ms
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

    def _load_progress(self) -> None:
        """Take the progress from the cluster state if another master may have changed it there."""
        state = self._cluster.state
        if self._progress_term != state.coordination.term:
            self._progress, self._progress_term = dict(state.retention), state.coordination.term

    async def _record_progress(self) -> None:
        """Write the progress to the cluster state if it has changed, and if all nodes can keep it."""
        self._load_progress()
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

    async def _remove_old_rows(self, table: TableDefinition, policy: RetentionPolicy, bound_ms: int) -> _Wait | None:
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
        return await self._drop_partitions(table, policy, expired, bound_ms, None)

    async def _drop_partitions(
        self,
        table: TableDefinition,
        policy: RetentionPolicy,
        expired: Sequence[TableDefinition],
        bound_ms: int,
        size: TableSize | None,
    ) -> _Wait | None:
        """Drop partitions whose rows are all older than ``bound_ms``, and return why some have to stay.

        ``size`` is given if they go because of the table's size, and not because of their age.
        """
        if partitions := [partition for partition in expired if _find_exemption(partition) is None]:
            if (wait := self._find_wait(table)) is not None:
                return wait
            arguments = self._cluster.state, table, policy.column, partitions, bound_ms
            end = await trio.to_thread.run_sync(find_end_of_partitions, *arguments)
            removal = self._downsampler.describe_removal(table, end, by_partitions=True)
            await self._downsampler.drop_partitions(table, partitions, removal)
            self._count_removal(table, partitions=len(partitions))
            for partition in partitions:
                self._report(table, partition, "drop", PERIOD if size is None else MAX_SIZE, size)
        cause = next(filter(None, map(_find_exemption, expired)), None)
        return None if cause is None else (cause, f"An expired partition {_EXEMPTIONS[cause]}")

    async def _remove_by_rows(self, table: TableDefinition, policy: RetentionPolicy, bound_ms: int) -> _Wait | None:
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
                fixed = replace(compiled, may_recompile=False)
                result = await run_evicting(self._cluster, session.id, lambda: session.execute(fixed))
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


def _explain_size(policy: RetentionPolicy, excess: _Excess) -> _Wait | None:
    """Return why a table may stay above a limit although its excess partitions go."""
    size = excess.size
    for setting, bytes_max, sizes, going in (
        (MAX_SIZE, policy.max_bytes, size.stored_bytes, excess.to_drop),
        (MAX_LOCAL_SIZE, policy.max_local_bytes, size.local_bytes, (*excess.to_drop, *excess.to_move)),
    ):
        gone = {partition.uuid for partition in going}
        if bytes_max is not None and sum(sizes[uuid] for uuid in sizes.keys() - gone) > bytes_max:
            return "size", f"The newest partition and the others that have to stay are larger than {setting}"
    if size.unknown_shards:
        return "size", "Some shards have no started primary, so their size is unknown and does not count"
    return None


def _may_move(partition: TableDefinition) -> bool:
    """Return True if a partition is on the nodes' disks alone, and a policy may move it from there."""
    return partition.cold is None and not partition.stays_local


def _read_interval_s(state: ClusterState) -> float:
    given = state.setting("cluster.retention.interval")
    return float(RETENTION_INTERVAL_MS if given is None else given) / 1000


def _find_first_source(state: ClusterState, table: TableDefinition) -> RelationName:
    """Return the name of the relation whose rows a rollup groups, through any other rollups, or a table's own name."""
    names = [table.name]
    while table.rollup is not None and table.materialized is not None:
        source = state.table(table.materialized.sources[0].name)
        if source is None or source.definition.name in names:
            break
        table = source.definition
        names.append(table.name)
    return names[-1]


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
