"""Schedules the background work of open shards: refresh, flush, translog sync and merge.

:class:`Schedule` decides what is due, without I/O. :class:`Refresher` runs the work on worker threads and through the
store's committer. A node without writes only does an in-memory check once a second. The rules are CrateDB's (docs:
general/refresh, sql/statements/create-table "WITH"):

- A table that sets ``refresh_interval`` is refreshed that often if something was written; 0 or less means never. Its
  replicas are refreshed when their primary was, so that queries see the same rows on every copy.
- The copies of any other table are refreshed by the queries that read them. For ``SEARCH_IDLE_S`` after a query, they
  are also refreshed after a second without one, so that the next query finds little to do.
- A shard above its quota of the write buffer builds a segment in any case. The quotas shrink when further shards open,
  so this also happens to shards that are no longer written. With so many shards that their least quotas add up to too
  much, the largest buffers are built.
- A shard whose head of series is full is flushed.
- Lines of logs become a segment ``UNINDEXED_LINES_S`` after there are enough of them.
- ``translog.flush_threshold_size`` (512 MB): flush above this size, even if refreshing is off. A shard without writes
  for ``SHARD_INACTIVE_S`` is flushed so that a restart has little to replay. A shard whose write found the disk
  full is flushed to free its translog's space.
- ``translog.sync_interval`` (5 s): writes with ``translog.durability`` ASYNC are made durable this often.
- Small and large merges have one thread each. Small merges run as they come, and pass one of another table that has
  taken ``SLOW_MERGE_S``. Large ones run one at a time and are throttled to ``MERGE_BYTES_PER_S``, unless a shard has
  so many segments that reads suffer. The small segments of a shard without writes for ``SHARD_INACTIVE_S`` are merged
  however few they are.
- Indexes of expressions that are too slow for a flush or a merge are built on a thread of their own.
- A partition learns from the others that all its rows are old. It is then merged once more, even if it is idle.
- A shard that has no such work left and is not used for that time again becomes idle, and is not looked at until it is
  used. Both times are shorter while the node has more than ``ACTIVE_SHARDS_SOFT_MAX`` active shards.
- A new partition that a backfill has left behind is *retired*: flushed, merged and made idle without that wait.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import field
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.errors import CopiesBehind, TooManyRequests
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.settings.table_values import read_table_setting
from cratepy.resources.scheduler import TableThreads, limit_threads
from cratepy.runtime.background import Pause, Task, TaskSupervisor
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_in_thread, run_stoppable
from cratepy.shards.lifecycle.aging import PartitionAges
from cratepy.shards.lifecycle.backfills import NewPartitions, RetirementBacklog
from cratepy.shards.lifecycle.workers import Workers
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

#: Merges wait while a refresh shows this many newly deleted rows, since they would copy rows that are about to go.
_MASS_DELETE_ROWS: Final = 4_096
#: They wait for longer than the default interval of refreshes, which shows whether more deletes have followed.
_MASS_DELETE_WAIT_S: Final = 2.0
#: A head that nobody searches is still refreshed this often, so that the first dashboard finds its samples sorted.
UNSEARCHED_HEAD_REFRESH_S: Final = 60.0
#: How often a searched table without a ``refresh_interval`` is refreshed; CrateDB's default for that setting.
REFRESH_INTERVAL_MS: Final = 1_000
#: Setting ``translog.sync_interval``; CrateDB's default.
TRANSLOG_SYNC_INTERVAL_MS: Final = 5_000
#: A shard that has had no write for this long is flushed; Elasticsearch's ``indices.memory.shard_inactive_time``.
SHARD_INACTIVE_S: Final = 300.0
#: Buffered lines of logs that are enough for a segment wait this long for more, which gives a bulk load large segments.
UNINDEXED_LINES_S: Final = 5.0
#: The shortest and the longest interval between two checks.
_TICK_S_MIN: Final = 0.05
_TICK_S_MAX: Final = 1.0
#: A small merge that takes this long, as with a slow analyzer, no longer keeps those of other tables waiting.
SLOW_MERGE_S: Final = 10.0
#: The check interval for a replica that is being searched and written to, which is refreshed when its primary was.
_REPLICA_TICK_S: Final = 0.2
#: A replica counts as being written to for this long after a write, and until all its rows are visible.
_REPLICA_WRITTEN_S: Final = 2.0
#: The shares of the node's memory for write buffers above which the largest become segments, and down to which.
_PRESSURE_SHARE: Final = 0.7
_RELIEVED_SHARE: Final = 0.6


def duration_ms(settings: Mapping[str, SettingValue], name: str, default: float) -> float:
    """Return a table's duration setting in milliseconds, or ``default`` if it is missing or malformed."""
    value = read_table_setting(settings, name)
    return default if value is None else int(value)


def refresh_interval_ms(settings: Mapping[str, SettingValue]) -> float:
    """Return the table's ``refresh_interval`` in milliseconds. Zero or less means that periodic refresh is off."""
    return duration_ms(settings, "refresh_interval", REFRESH_INTERVAL_MS)


@dataclass(slots=True)
class DueWork:
    """The shards that need each kind of background work now."""

    refresh: list[Shard] = field(default_factory=list)
    #: The shards whose write buffers must become segments, mostly to free memory.
    build: list[Shard] = field(default_factory=list)
    flush: list[Shard] = field(default_factory=list)
    sync: list[Shard] = field(default_factory=list)
    merge: list[Shard] = field(default_factory=list)
    #: The shards that are no longer written, and may have small segments left over.
    merge_leftovers: list[Shard] = field(default_factory=list)
    make_idle: list[Shard] = field(default_factory=list)
    #: The shards that a backfill has left behind.
    retire: list[Shard] = field(default_factory=list)
    wake: list[Shard] = field(default_factory=list)
    #: The shards whose work could not be determined, each with the error.
    errors: list[tuple[Shard, Exception]] = field(default_factory=list)


@dataclass(slots=True)
class _ShardTimes:
    """The schedule's timestamps and last observed translog position for one shard."""

    refreshed_at: float
    synced_at: float
    written_at: float
    position: int
    #: True from a write until the shard is quiet and its leftovers are merged. A flush in between does not merge them.
    has_leftovers: bool
    #: True if there is nothing to do until the next write or the next version of the table definition.
    is_settled: bool = False
    version: int = 0
    #: Since when the write buffer has had enough lines of logs for a segment.
    has_lines_since: float = math.inf
    #: True once the shard was found to be left behind by a backfill, which happens at most once.
    is_retired: bool = False
    #: The deleted rows in its segments when it last wanted a merge, and until when merges wait for further deletes.
    deleted_rows: int = 0
    deleting_until: float = -math.inf

    def is_deleting(self, shard: Shard, now: float) -> bool:
        """Return True if merges should wait for a large DELETE or UPDATE. They never wait once segments pile up."""
        earlier, self.deleted_rows = self.deleted_rows, shard.deleted_rows
        if self.deleted_rows - earlier >= _MASS_DELETE_ROWS:
            self.deleting_until = now + _MASS_DELETE_WAIT_S
        return now < self.deleting_until and shard.segment_count < 2 * limits.MERGE_SEGMENTS


class Schedule:
    """Decides which background work is due.

    It does no I/O, and uses only the shards' properties and its own timestamps.
    """

    def __init__(self, buffered_bytes_max: int = limits.WRITE_BUFFER_BYTES_MAX) -> None:
        """Create the schedule of a node whose writers wait when all write buffers exceed ``buffered_bytes_max``."""
        self._buffered_bytes_max = buffered_bytes_max
        self._seen: dict[int, _ShardTimes] = {}
        self._ages = PartitionAges()
        self._new_partitions = NewPartitions()
        self._inactive_s = SHARD_INACTIVE_S
        #: The shards that need a check before the next one of all shards.
        self._urgent: list[Shard] = []

    def find_due_work(self, shards: Sequence[Shard], now: float) -> tuple[DueWork, float]:
        """Return the due refreshes, flushes, merges and translog syncs, and the seconds until the next check.

        The due periodic refreshes and syncs are recorded as done, so the caller must start them.
        """
        due = DueWork()
        wait_s = _TICK_S_MAX
        is_crowded = len(shards) > limits.ACTIVE_SHARDS_SOFT_MAX
        inactive_s = min(SHARD_INACTIVE_S, limits.SHARD_INACTIVE_CROWDED_S if is_crowded else math.inf)
        known, self._seen = self._seen, {}
        self._inactive_s = inactive_s
        self._urgent = []
        for shard in shards:
            if shard.failure is not None or shard.is_closed:
                continue
            if shard.is_idle:
                if shard.needs_attention and not shard.is_maintenance_deferred:
                    due.wake.append(shard)
                continue
            seen = known.get(id(shard))
            if seen is None:
                since = -math.inf if shard.was_woken else now  # The write that woke it has waited for this check.
                seen = _ShardTimes(since, since, now, shard.position, shard.is_unflushed)
            self._seen[id(shard)] = seen
            if seen.is_settled and shard.position == seen.position and shard.definition.version == seen.version:
                if now - shard.used_at < inactive_s:
                    continue
                due.make_idle.append(shard)
            wait_s = min(wait_s, self._visit(shard, seen, now, due))
        due.retire = self._find_left_behind(shards, now)
        self._relieve_memory(shards, due)

        def unwritten_s(shard: Shard) -> float | None:
            seen = self._seen.get(id(shard))
            return now - seen.written_at if seen is not None and seen.has_leftovers else None

        due.merge_leftovers += self._ages.find_aged(shards, unwritten_s)
        return due, max(wait_s, _TICK_S_MIN)

    def find_urgent_work(self, now: float) -> tuple[DueWork, float]:
        """Do what :meth:`find_due_work` does, but only for the shards that have asked for an earlier check."""
        due = DueWork()
        shards = [
            shard for shard in self._urgent if shard.failure is None and not shard.is_closed and not shard.is_idle
        ]
        self._urgent = []
        waits = [self._visit(shard, self._seen[id(shard)], now, due) for shard in shards]
        return due, max(min(waits, default=_TICK_S_MAX), _TICK_S_MIN)

    def _visit(self, shard: Shard, seen: _ShardTimes, now: float, due: DueWork) -> float:
        """Check a shard, note whether it is settled or urgent, and return the seconds until its next check."""
        try:
            self._check_files(shard, seen, now, due)
            self._check_buffer(shard, seen, now, due)
            wait_s = self._check_refresh(shard, seen, now, due)
        except Exception as error:  # The settings of one table must not hold up the other shards.
            due.errors.append((shard, error))
            return _TICK_S_MAX
        seen.version = shard.definition.version
        seen.is_settled = (
            shard.buffered_bytes == 0
            and shard.synced_position >= shard.position
            and not shard.wants_merge
            and not shard.is_unflushed
            and not seen.has_leftovers
        )
        if wait_s < _TICK_S_MAX:
            self._urgent.append(shard)
        return wait_s

    def _find_left_behind(self, shards: Sequence[Shard], now: float) -> list[Shard]:
        """Return the written copies that a backfill has left behind, each only once."""

        def written_at(shard: Shard) -> float:
            seen = self._seen.get(id(shard))
            return seen.written_at if seen is not None and seen.has_leftovers and not seen.is_retired else math.inf

        left_behind = self._new_partitions.find_left_behind(shards, written_at, now)
        for shard in left_behind:
            self._seen[id(shard)].is_retired = True
        return left_behind

    def _relieve_memory(self, shards: Sequence[Shard], due: DueWork) -> None:
        """Have the largest buffers built if the node's memory for them is nearly used up, before writers must wait."""
        chosen = set(map(id, due.build))
        sizes = [
            (shard.growing_bytes, shard) for shard in shards if id(shard) not in chosen and not shard.is_buffer_stuck
        ]
        total = sum(size for size, _ in sizes)
        if total <= _PRESSURE_SHARE * self._buffered_bytes_max:
            return
        for size, shard in sorted(sizes, key=itemgetter(0), reverse=True):
            if total <= _RELIEVED_SHARE * self._buffered_bytes_max or not size:
                return
            if id(shard) in self._seen and not shard.is_maintenance_deferred:
                due.build.append(shard)
                total -= size

    def _check_files(self, shard: Shard, seen: _ShardTimes, now: float, due: DueWork) -> None:
        """Note whether the shard has been written, and add its flush, merges and translog sync if they are due."""
        settings = shard.definition.settings
        if shard.position != seen.position:
            seen.position = shard.position
            seen.written_at = now
            seen.has_leftovers = True
        if not shard.is_maintenance_deferred and not shard.is_buffer_stuck:
            is_quiet = now - seen.written_at >= self._inactive_s
            is_long = shard.translog_bytes > shard.flush_bytes
            if is_long or shard.wants_space or (is_quiet and shard.is_unflushed):
                due.flush.append(shard)
            if is_quiet and (seen.has_leftovers or shard.is_unflushed):
                seen.has_leftovers = False
                due.merge_leftovers.append(shard)
        if shard.wants_merge and not shard.is_maintenance_deferred and not seen.is_deleting(shard, now):
            due.merge.append(shard)
        sync_s = duration_ms(settings, "translog.sync_interval", TRANSLOG_SYNC_INTERVAL_MS) / 1000
        if shard.synced_position >= shard.position:
            seen.synced_at = now
        elif now - seen.synced_at >= sync_s:
            seen.synced_at = now
            due.sync.append(shard)

    def _check_buffer(self, shard: Shard, seen: _ShardTimes, now: float, due: DueWork) -> None:
        """Have the buffer become a segment if it is full, or else refreshed if the next search would wait for that."""
        seen.has_lines_since = min(seen.has_lines_since, now) if shard.has_lines_to_index else math.inf
        are_lines_due = now - seen.has_lines_since >= UNINDEXED_LINES_S
        is_awaited = shard.needs_refresh and shard.was_searched_recently
        if not shard.is_maintenance_deferred:
            if (shard.wants_segment or are_lines_due) and not shard.is_build_deferred:
                seen.has_lines_since = math.inf
                due.build.append(shard)
            elif is_awaited or _has_unsorted_head(shard):
                due.refresh.append(shard)

    def _check_refresh(self, shard: Shard, seen: _ShardTimes, now: float, due: DueWork) -> float:
        """Add the shard's periodic refresh if it is due, and return the seconds until its next check."""
        if shard.is_replica and shard.may_lag:
            is_written = shard.has_unrefreshed_changes or now - seen.written_at < _REPLICA_WRITTEN_S
            return _REPLICA_TICK_S if is_written and shard.was_searched_recently else _TICK_S_MAX
        interval_s = refresh_interval_ms(shard.definition.settings) / 1000
        # Refreshes pause after an error, unless that was a full disk.
        is_postponed = shard.is_maintenance_deferred and not shard.is_waiting_for_space
        if interval_s <= 0 or shard.is_search_idle or is_postponed:
            seen.refreshed_at = now
            return _TICK_S_MAX
        if now - seen.refreshed_at >= interval_s:
            seen.refreshed_at = now
            # Queries may have refreshed the shard meanwhile.
            if shard.has_unrefreshed_changes and (shard.may_lag or shard.is_older_than(interval_s)):
                due.refresh.append(shard)
        if not shard.has_unrefreshed_changes:
            # Any check within the interval is early enough for the next write. If each such shard asked for the end
            # of its own interval, twenty tables that were created at different times would cause twenty checks.
            return interval_s
        return seen.refreshed_at + interval_s - now


def _has_unsorted_head(shard: Shard) -> bool:
    """Return True if the next query would first have to sort many samples, because nobody has searched for long."""
    return shard.has_head and shard.is_search_idle and shard.is_older_than(UNSEARCHED_HEAD_REFRESH_S)


class Refresher:
    """The loop that runs a node's background shard work.

    ``on_failed`` is called for every failed shard in every round, and ``on_round`` with all active shards.
    """

    def __init__(
        self,
        *,
        tasks: TaskSupervisor,
        store: ShardStore,
        workers: Workers,
        clock: Clock,
        on_failed: Callable[[Shard], None],
        on_round: Callable[[Sequence[Shard]], None] = lambda _shards: None,
        backlog: RetirementBacklog | None = None,
    ) -> None:
        self._tasks = tasks
        self._store = store
        self._workers = workers
        self._clock = clock
        self._on_failed = on_failed
        self._on_round = on_round
        self._backlog = backlog or RetirementBacklog()
        #: The running jobs by (kind, shard), so that a long flush or merge blocks nothing else and is not started
        #: twice.
        self._running: set[tuple[str, int]] = set()
        self._small_merges = TableThreads("small merges", 1, patience_s=SLOW_MERGE_S)
        self._big_merges = limit_threads("large merges", 1)
        self._index_builds = limit_threads("background index builds", 1)
        self._idle_changes = limit_threads("idle copies", 1)
        #: The shards that are being retired or wait for that, each with an event for its end.
        self._retiring: dict[Shard, trio.Event] = {}
        #: When all active shards are checked next.
        self._next_round_at = -math.inf

    async def run(self) -> None:
        """Start the refreshes, flushes, merges and translog syncs that are due, until cancelled."""
        schedule = Schedule(self._store.buffered_bytes_max)
        async with trio.open_nursery() as nursery:
            await self._tasks.repeat(Task.SHARD_SCHEDULE, partial(self._start_due_work, schedule, nursery))

    async def _start_due_work(self, schedule: Schedule, nursery: trio.Nursery) -> Pause:
        """Check all active shards once a second, and in between only those that have asked for it."""
        if trio.current_time() >= self._next_round_at:
            wait_s = self._run_round(schedule, nursery)
            self._next_round_at = trio.current_time() + _TICK_S_MAX
        else:
            due, wait_s = schedule.find_urgent_work(self._clock.monotonic())
            self._start_jobs(due, nursery)
        return Pause(max(min(wait_s, self._next_round_at - trio.current_time()), _TICK_S_MIN))

    def _run_round(self, schedule: Schedule, nursery: trio.Nursery) -> float:
        """Start the work of all active shards, and return the seconds until one of them needs a check."""
        self._store.share_head_memory()
        self._small_merges.admit_waiting()
        shards = self._store.active_shards()
        for shard in shards:
            if shard.failure is not None:
                self._on_failed(shard)
        due, wait_s = schedule.find_due_work(shards, self._clock.monotonic())
        self._start_jobs(due, nursery)
        self._tasks.forget_other_subjects(Task.SHARD_SCHEDULE, {describe_shard(shard) for shard, _ in due.errors})
        self._on_round(shards)
        return wait_s

    def _start_jobs(self, due: DueWork, nursery: trio.Nursery) -> None:
        # A merge beside a retirement would keep the copy from becoming idle, or wake it again.
        due.merge = [shard for shard in due.merge if shard not in self._retiring and shard not in due.retire]
        for task, what, wanted in (
            (Task.SHARD_REFRESH, self._refresh, due.refresh),
            (Task.SHARD_FLUSH, self._build, due.build),
            (Task.SHARD_FLUSH, self._flush, due.flush),
            (Task.SHARD_MERGE, self._merge_small, due.merge),
            (Task.SHARD_MERGE, self._merge_big, due.merge),
            (Task.INDEX_BUILDS, self._build_indexes, [shard for shard in due.merge if shard.lacks_expression_index]),
            (Task.SHARD_MERGE, self._merge_leftovers, due.merge_leftovers),
            (Task.SHARD_IDLING, self._make_idle, due.make_idle),
            (Task.SHARD_IDLING, self._retire, due.retire),
            (Task.SHARD_IDLING, self._wake, due.wake),
        ):
            for shard in wanted:
                key = (what.__name__, id(shard))
                if key not in self._running:
                    self._running.add(key)
                    nursery.start_soon(self._run_job, task, what, key, shard)
        for shard in due.sync:
            self._sync(shard)
        for shard, error in due.errors:
            self._tasks.record_failure(Task.SHARD_SCHEDULE, error, describe_shard(shard))

    def _sync(self, shard: Shard) -> None:
        """Request a sync of the shard's translog without waiting for it."""
        try:
            self._store.when_durable(shard, shard.position, _ignore)
        except TooManyRequests:
            logger.warning("the disk is too slow to sync shard [%s][%d]", shard.definition.name, shard.shard)

    async def _run_job(
        self, task: Task, job: Callable[[Shard], Awaitable[object]], key: tuple[str, int], shard: Shard
    ) -> None:
        """Run one background job on a shard.

        After an error, either the shard has marked itself failed and is reported to the master in the next round, or it
        has deferred the work.
        """

        async def run() -> None:
            try:
                await job(shard)
            except CopiesBehind as error:
                logger.info("the refresh of %s is postponed: %s", describe_shard(shard), error.message)
            except Exception:
                if not shard.is_closing:
                    raise

        try:
            await self._tasks.try_once(task, run, describe_shard(shard))
        finally:
            self._running.discard(key)

    async def _refresh(self, shard: Shard) -> None:
        """Refresh the shard on a worker thread, letting a replica catch up first."""
        if shard.needs_refresh and shard.is_replica:
            await self._workers.run_for_table(shard.definition.name, shard.catch_up)
        await self._workers.run_for_table(shard.definition.name, shard.show_rows)

    async def _build(self, shard: Shard) -> None:
        # The translog of a head is trimmed with it, because replaying more than one head would make a restart slow.
        is_flushed = shard.has_head and not shard.is_buffer_stuck
        await self._workers.run_for_table(shard.definition.name, shard.flush if is_flushed else shard.build_segment)

    async def _flush(self, shard: Shard) -> None:
        await self._workers.run_for_table(shard.definition.name, shard.flush)

    async def _make_idle(self, shard: Shard) -> None:
        await run_in_thread(shard.make_idle, limiter=self._idle_changes)

    async def _retire(self, shard: Shard) -> None:
        """Flush a shard, merge its small segments and make it idle. Large merges are left to the schedule."""
        position = shard.position

        def retire() -> None:
            if shard.position != position or shard.is_idle:
                return  # It was written again, or dealt with, while it waited for its turn.
            shard.flush()
            while shard.merge(bytes_max=limits.MERGE_SMALL_BYTES_MAX, is_quiet=True):
                shard.flush()
            shard.make_idle(is_early=True)

        self._retiring[shard] = trio.Event()
        try:
            with self._backlog.count(shard.definition):
                await run_stoppable(retire, limiter=self._idle_changes)
        finally:
            self._retiring.pop(shard).set()

    async def _wake(self, shard: Shard) -> None:
        await run_in_thread(shard.wake, limiter=self._idle_changes)

    async def _merge_small(self, shard: Shard, *, is_quiet: bool = False) -> None:
        """Merge the shard's small segments until no such merge is left."""

        def merge() -> bool:
            return shard.merge(bytes_max=limits.MERGE_SMALL_BYTES_MAX, is_quiet=is_quiet)

        # The merged segment may immediately qualify for another merge.
        while await run_stoppable(merge, limiter=self._small_merges.for_table(shard.definition.name)):
            continue

    async def _merge_leftovers(self, shard: Shard) -> None:
        """Merge the small segments of a shard that is no longer written, and flush the result."""
        if shard in self._retiring:
            await self._retiring[shard].wait()
            if shard.is_idle:
                return
        await self._flush(shard)  # This makes a segment of the last rows.
        await self._merge_small(shard, is_quiet=True)
        await self._flush(shard)
        while shard.wants_merge and await self._merge_big(shard):
            await self._merge_small(shard)
            await self._flush(shard)

    async def _build_indexes(self, shard: Shard) -> None:
        """Build the indexes of expressions that flushes and merges have left out. Shards take turns by segments."""

        def build() -> bool:
            return shard.build_expression_index(lambda _written_bytes: trio.from_thread.check_cancelled())

        is_built = False
        while await run_in_thread(build, limiter=self._index_builds):
            is_built = True
        if is_built and not shard.has_head:
            await self._flush(shard)

    async def _merge_big(self, shard: Shard) -> bool:
        """Run one large merge under a rate limit. If there was one, flush the shard and return True."""
        ready_at = self._clock.monotonic()

        def pause(written_bytes: int) -> None:
            nonlocal ready_at
            now = self._clock.monotonic()
            ready_at = max(ready_at, now - _TICK_S_MAX) + written_bytes / limits.MERGE_BYTES_PER_S
            if ready_at > now and shard.segment_count < limits.SEGMENTS_MAX // 2:
                trio.from_thread.run(trio.sleep, ready_at - now)

        def merge() -> bool:
            return shard.merge(bytes_min=limits.MERGE_SMALL_BYTES_MAX, pause=pause)

        is_merged = await run_stoppable(merge, limiter=self._big_merges)
        # The replaced files stay on disk until a new manifest omits them. A head is not cut short for that.
        if is_merged and not shard.has_head:
            await self._workers.run_for_table(shard.definition.name, shard.flush)
        return is_merged


def describe_shard(shard: Shard) -> str:
    """Name a shard copy as the subject of a background task. The uuid tells the partitions of a table apart."""
    return f"shard [{shard.definition.name}][{shard.shard}] of {shard.table_uuid}"


def _ignore(failure: BaseException | None) -> None:
    """Ignore the result of a sync. The shard records a failure itself, and the next round detects it."""
