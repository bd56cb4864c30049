"""Refreshes and flushes a shard copy: shows the write buffer to scans, writes it as a segment, and syncs segments.

This module decides the order of the steps and what survives an error. The file operations are in
:mod:`cratepy.storage.maintenance.segment_files`.

A refresh usually writes no file: it publishes the rows that the buffer has by then, and their deletes
(:mod:`cratepy.storage.buffer.publishing`).

To build a segment, the buffer is frozen and then written. If the disk is full, the partial files are removed and the
frozen buffer stays: gets and scans read its rows from memory, the translog keeps everything, and the next
refresh writes it first. Automatic maintenance (from a write that finds the buffer large, or from the background loop)
waits ``MAINTENANCE_RETRY_S`` between attempts.

After any error that is not the disk's, the frozen buffer stays too, and builds back off
(:mod:`cratepy.storage.core.build_attempts`). Refreshes then publish the rows of both buffers from memory.

The segment of a head, or of lines of logs, takes seconds to write. The builder keeps the maintenance lock, but lets
refreshes run meanwhile if they only add rows. They must not delete any: the segment's rows are chosen already, and a
flush must not commit a delete that its manifest's last operation does not cover.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from typing import Final

from pyroaring import BitMap

from cratepy import limits
from cratepy.errors import CircuitBreaking, CrateError, DiskFull, SegmentBuildFailed, StaleRouting
from cratepy.runtime.loop_priority import LOOP_PRIORITY
from cratepy.storage import recovery
from cratepy.storage.buffer.buffered_segment import LiveRange
from cratepy.storage.buffer.segment_order import SegmentOrder
from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.core.change_tracking import join_removals
from cratepy.storage.core.health import DEFERRABLE_ERRORS
from cratepy.storage.core.idle_state import IdleState
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.io.filesystem import is_disk_full
from cratepy.storage.maintenance import index_files, segment_files
from cratepy.storage.maintenance.head_contents import HeadContents
from cratepy.storage.maintenance.preloading import preload_queried_blocks
from cratepy.storage.manifest import Manifest
from cratepy.storage.read.lookup import ShardState
from cratepy.storage.segment.segment import LiveSegment, Segment
from cratepy.storage.text.buffered_words import has_searchable_lines
from cratepy.storage.text.fields import text_fields
from cratepy.storage.tombstones import Tombstones
from cratepy.support.records import dataclass
from cratepy.types.time_spans import Spans

#: Setting ``translog.flush_threshold_size``; CrateDB's default.
TRANSLOG_FLUSH_BYTES: Final = 512 * limits.MIB
#: A refresh builds a segment if the buffer was first refreshed this long ago.
REFRESHED_BUFFER_AGE_S: Final = 300.0
#: A write of fewer rows may run on the event loop, so it avoids building a segment or flushing for as long as it can.
_MAINTENANCE_BATCH_ROWS: Final = 256
#: A refresh on the event loop shows at most this many new operations.
INLINE_REFRESH_OPERATIONS_MAX: Final = 1_024


@dataclass(frozen=True, slots=True)
class _BufferChanges:
    """What a refresh publishes of one write buffer: its rows up to ``end``, its dead rows and its segment deletes."""

    buffer: WriteBuffer
    end: int
    head_end: int
    dead: BitMap
    deletes: dict[int, list[int]]

    @staticmethod
    def copy_from(buffer: WriteBuffer, replaced_later: Sequence[int] = ()) -> _BufferChanges:
        """Copy the changes under the write lock. The next buffer has replaced the rows ``replaced_later``."""
        deletes = {number: rows.copy() for number, rows in buffer.segment_deletes.items()}
        dead = buffer.dead | buffer.refreshed_dead | BitMap(replaced_later)
        return _BufferChanges(buffer, buffer.row_count, buffer.head_row_count, dead, deletes)


class ShardMaintainer:
    """Runs the refreshes and flushes of one shard copy, one at a time, on any worker thread."""

    def __init__(self, core: ShardCore) -> None:
        self._core = core
        #: Called with writers blocked after a new translog generation starts, to log again the operations that the
        #: flush does not cover.
        self.on_roll: Callable[[], None] = lambda: None
        #: The number of readers that pin the manifest's files; no file is removed while there are any. It has its own
        #: lock because such a reader must not wait for a refresh, which may itself be waiting for the reader.
        self._file_pins = 0
        self._pins_lock = threading.Lock()
        #: Each refresh, build and flush takes this before the maintenance lock. It guards ``core.is_writing_buffer``.
        #: While that is True, the builder has only the maintenance lock, and nobody waits for that with this one.
        self._turn_lock = threading.Lock()

    @property
    def flush_bytes(self) -> int:
        """Return the translog size that triggers a flush: the table's setting, or CrateDB's default."""
        value = self._core.layout.definition.settings.get("translog.flush_threshold_size")
        return value if isinstance(value, int) and value > 0 else TRANSLOG_FLUSH_BYTES

    def enforce_limits(self, rows: int = _MAINTENANCE_BATCH_ROWS) -> None:
        """Build a segment or flush after a write of ``rows`` rows if the buffer or translog exceeds its limit.

        After a small write, twice the limit is allowed. Nothing is done while maintenance is deferred. The write is
        already logged and applied, so a full disk is not reported as its error.
        """
        core = self._core
        urgency = 1 if rows >= _MAINTENANCE_BATCH_ROWS else 2
        is_big = core.state.active.buffered_bytes > core.buffer_bytes_max * urgency
        is_long = core.log.uncompressed_bytes > self.flush_bytes * urgency
        if (is_big or is_long) and not core.is_build_deferred:
            with suppress(*DEFERRABLE_ERRORS):
                if is_big and core.state.active.head is not None:
                    # Another thread may flush the head while this one waits for its turn.
                    self.flush(is_wanted=lambda: core.is_head_full)
                elif is_big:
                    self.build_segment()
                if is_long:
                    self.flush()

    def refresh(self, *, indexes_texts: bool) -> bool:
        """Make all rows written before the call visible to scans. Return False if there was nothing new.

        ``indexes_texts`` asks for a segment if searches need one to find the rows. Raises DiskFull if a segment is due
        and cannot be written.
        """
        core = self._core
        started = core.clock.monotonic()
        refresh_locked = partial(self._refresh_locked, indexes_texts=indexes_texts)
        with self._turn_lock:
            if not core.is_writing_buffer:
                with core.maintenance_lock:
                    return bool(self._run_refresh(refresh_locked, started))
            is_changed = self._run_refresh(partial(self._publish_buffers, may_delete=False), started)
        if is_changed is not None:
            return is_changed
        with self._take_turn():
            return bool(self._run_refresh(refresh_locked, started))

    @contextmanager
    def _take_turn(self) -> Iterator[None]:
        """Hold the turn and the maintenance lock. During a slow build, wait without holding up refreshes."""
        core = self._core
        while True:
            with self._turn_lock:
                if not core.is_writing_buffer:
                    with core.maintenance_lock:
                        yield
                    return
            with core.maintenance_lock:
                pass  # The builder has this lock until its segment is written.

    @contextmanager
    def _allow_refreshes(self) -> Iterator[None]:
        """Give up the turn during the block, in which the caller only reads the frozen buffer or commits segments."""
        self._core.is_writing_buffer = True
        self._turn_lock.release()
        try:
            yield
        finally:
            self._turn_lock.acquire()
            self._core.is_writing_buffer = False

    def build_segment(self, *, on_frozen: Callable[[], None] = lambda: None) -> bool:
        """Refresh, and write the buffer as a segment. Return False if it was empty.

        ``on_frozen`` is called once new writes go to a fresh buffer. Raises DiskFull and SegmentBuildFailed.
        """
        started = self._core.clock.monotonic()
        with self._take_turn():
            return bool(self._run_refresh(lambda: self._build_locked(on_frozen=on_frozen), started))

    def show_rows(self, *, indexes_texts: bool) -> None:
        """Refresh, and show the rows from memory if the disk has no space for a segment that is due.

        Raises CopiesBehind and SegmentBuildFailed.
        """
        core = self._core
        started = core.clock.monotonic()
        try:
            if not core.health.is_waiting_for_space:
                with suppress(DiskFull):
                    self.refresh(indexes_texts=indexes_texts)
                    return
            with self._take_turn():
                self._run_refresh(self._publish_buffers, started)
        except SegmentBuildFailed:
            # This can last for good, so searches must repeat the attempt and fail, instead of missing ever more rows.
            core.visibility.required_seq_no = max(core.visibility.required_seq_no, core.history.max_seq_no)
            raise

    def show_rows_nowait(self, *, indexes_texts: bool) -> bool:
        """Do what :meth:`show_rows` does and return True, or return False if that would wait or take long."""
        core = self._core
        with ExitStack() as held:
            for lock in (self._turn_lock, core.maintenance_lock):
                if not lock.acquire(blocking=False):
                    return False
                held.callback(lock.release)
            if not core.write_lock.try_acquire():
                return False
            held.callback(core.write_lock.release)
            if not self._is_refresh_short(indexes_texts=indexes_texts):
                return False
            try:
                self._run_refresh(partial(self._publish_buffers, has_write_lock=True), core.clock.monotonic())
            except CrateError, StaleRouting:
                return False  # The caller repeats the refresh on a thread, and handles its error there.
        return True

    def _is_refresh_short(self, *, indexes_texts: bool) -> bool:
        """Return True if a refresh would read no row, and wait for no disk or replica. Call with all locks."""
        core = self._core
        if core.is_idle or not core.health.is_open or core.builds.problem is not None:
            return False
        state, seq_no, checkpoint = core.state, core.history.max_seq_no, core.role.global_checkpoint
        return (
            seq_no - core.visibility.seq_no <= INLINE_REFRESH_OPERATIONS_MAX
            and (core.log.synced[1] >= seq_no or not core.layout.is_synchronous)
            and (checkpoint is None or checkpoint.seq_no >= seq_no)
            and state.frozen is None
            and state.active.head is None
            and len(state.segments) <= limits.SEGMENTS_MAX
            and not (state.active.is_empty or self._is_segment_due(state, indexes_texts=indexes_texts))
            and not (core.change_tracker.logs_removals and (state.active.segment_deletes or state.active.dead))
            and not core.publisher.has_slow_work(state.ranges, state.active)
        )

    def build_if_possible(self, *, on_frozen: Callable[[], None] = lambda: None) -> None:
        """Build a segment unless maintenance is deferred, ignoring errors that only defer it.

        A full disk must not stop a shard from opening.
        """
        if not self._core.is_build_deferred:
            try:
                self.build_segment(on_frozen=on_frozen)
            except DEFERRABLE_ERRORS:
                assert self._core.state.frozen is not None, "the rows wait for the next refresh"

    def _run_refresh(self, work: Callable[[], bool | None], started: float) -> bool | None:
        """Call ``work`` unless the copy is idle, and return True if it changed anything. The caller holds the lock.

        The work, and this method, return None if it has not refreshed.
        """
        core = self._core
        core.raise_if_unusable()
        with core.health.fail_on_error():
            is_changed = not core.is_idle and work()
        if is_changed is not None:
            # A refresh beside this work may have started later.
            core.visibility.refreshed_at = max(core.visibility.refreshed_at, started)
        if is_changed:
            core.counters.refresh_s += core.clock.monotonic() - started
        return is_changed

    def _refresh_locked(self, *, indexes_texts: bool) -> bool | None:
        """Publish the buffer as it is now, or build a segment if one is due. Return True if there was anything new."""
        core = self._core
        with core.write_lock:
            state = core.state
            if state.frozen is None and core.visibility.seq_no == core.history.max_seq_no:
                return False
            is_due = state.frozen is not None or state.active.is_empty
            is_due = is_due or self._is_segment_due(state, indexes_texts=indexes_texts)
        if is_due and not core.builds.is_backing_off:
            with suppress(SegmentBuildFailed):
                return self._build_locked()
        return self._publish_buffers()

    def _publish_buffers(self, *, may_delete: bool = True, has_write_lock: bool = False) -> bool | None:
        """Show the buffered rows to scans, also those of a frozen buffer. Return True if there was anything new.

        Without ``may_delete``, do nothing and return None if the active buffer has replaced or deleted an older row.
        """
        core = self._core
        write_lock: AbstractContextManager[None] = nullcontext() if has_write_lock else core.write_lock
        with write_lock:
            state, layout, seq_no = core.state, core.layout, core.history.max_seq_no
            if core.visibility.seq_no == seq_no:
                return False
            active, replaced = state.active, len(state.active.frozen_deletes)
            if not may_delete and (replaced or active.segment_deletes):
                return None
            changes = [] if state.frozen is None else [_BufferChanges.copy_from(state.frozen, active.frozen_deletes)]
            changes.append(_BufferChanges.copy_from(active))
        # Nothing changes before the wait has succeeded, so a refresh that fails leaves nothing to finish.
        self._wait_replicated(seq_no)
        segments, removals = state.segments, []
        ranges: tuple[LiveRange, ...] = ()
        with core.builds.record_errors():
            for change in changes:
                died = change.dead - change.buffer.refreshed_dead
                removals.append(
                    core.change_tracker.collect_removals(state.segments, change.deletes, change.buffer, died)
                )
                earlier = _ranges_of(change.buffer, state)
                ranges += core.publisher.extend(
                    earlier, change.buffer, end=change.end, head_end=change.head_end, dead=change.dead, layout=layout
                )
                segments = segment_files.with_deletes(segments, change.deletes)
        self._sync_up_to(seq_no)
        with write_lock:
            for change in changes:
                change.buffer.record_refresh(change.deletes, change.dead, now=core.clock.monotonic())
            del active.frozen_deletes[:replaced]
            self._publish(ShardState(active, state.frozen, segments, ranges), seq_no, join_removals(removals))
        self._after_publishing(state.ranges, ranges)
        return True

    def _is_segment_due(self, state: ShardState, *, indexes_texts: bool) -> bool:
        """Return True if the buffer is large or old, or is to get a text index, which only a segment has."""
        core, buffer = self._core, state.active
        needs_index = indexes_texts and bool(text_fields(core.layout.definition))
        if buffer.head is not None:
            # A query may be waiting for this refresh, so a full head is left to the background.
            return needs_index
        if self._are_lines_searched_in_buffer:
            # The same holds for indexing many lines.
            return buffer.row_count > limits.REFRESHED_BUFFER_ROWS_MAX
        new_rows = buffer.row_count - sum(live.segment.rows for live in state.ranges)
        since = buffer.refreshed_since
        return (
            new_rows > limits.SEGMENT_BLOCK_ROWS
            or buffer.row_count > limits.REFRESHED_BUFFER_ROWS_MAX
            or core.buffered_bytes > core.buffer_bytes_max
            or (since is not None and core.clock.monotonic() - since > REFRESHED_BUFFER_AGE_S)
            or needs_index
        )

    @property
    def _are_lines_searched_in_buffer(self) -> bool:
        """Return True for a table of logs whose recent searches could all read the write buffer."""
        return not self._core.visibility.needs_text_index and has_searchable_lines(self._core.layout.definition)

    def _build_locked(
        self, *, before_freeze: Callable[[], None] = lambda: None, on_frozen: Callable[[], None] = lambda: None
    ) -> bool:
        """Write the buffer as a segment while the caller holds the maintenance lock. Return False if it was empty.

        First writes any buffer that an earlier attempt left frozen. ``before_freeze`` runs with writers blocked.
        """
        core = self._core
        is_changed = core.state.frozen is not None
        if is_changed:
            self._write_frozen()
        with core.write_lock:
            before_freeze()
            state = core.state
            if state.active.is_empty:
                core.visibility.seq_no = core.history.max_seq_no
                core.builds.record_success()
                return is_changed
            state.active.last_seq_no = core.history.max_seq_no
            core.state = ShardState(state.active.make_successor(), state.active, state.segments, state.ranges)
        on_frozen()
        self._write_frozen()
        core.builds.record_success()
        return True

    def _write_frozen(self) -> None:
        """Wait until the frozen buffer's operations are replicated, write it as a segment, and make it visible to
        searches.
        """
        core = self._core
        state = core.state
        frozen = state.frozen
        assert frozen is not None
        self._wait_replicated(frozen.last_seq_no)
        with core.builds.record_errors():
            removals = core.change_tracker.collect_removals(
                state.segments, frozen.segment_deletes, frozen, frozen.dead - frozen.refreshed_dead
            )
            is_slow = frozen.head is not None or self._are_lines_searched_in_buffer
            # If refreshes go on, searches rarely wait for this segment, so dashboards come first.
            with self._allow_refreshes() if is_slow else nullcontext(), LOOP_PRIORITY.being_patient(is_slow):
                segment, order = self._write_live_rows(frozen)
        self._sync_up_to(frozen.last_seq_no)
        with core.write_lock:
            state = core.state
            active = state.active
            published = segment_files.with_deletes(state.segments, frozen.segment_deletes)
            if segment is not None:
                published = (*published, LiveSegment(segment, None, 0))
                segment_files.carry_deletes(active, segment.number, order)
            assert not active.frozen_deletes
            # After a failed attempt or a refresh beside this one, scans may already see rows of the active buffer.
            ranges, seq_no = _ranges_of(active, state), max(frozen.last_seq_no, core.visibility.seq_no)
            self._publish(ShardState(active, None, published, ranges), seq_no, removals)
        core.change_tracker.release_buffer(frozen, order, segment)
        self._after_publishing(state.ranges, ranges)

    def _wait_replicated(self, seq_no: int) -> None:
        """Wait until all in-sync copies have the operations up to ``seq_no``. Raises CopiesBehind."""
        if (checkpoint := self._core.role.global_checkpoint) is not None:
            checkpoint.wait(seq_no)

    def _sync_up_to(self, seq_no: int) -> None:
        """Make the operations that searches are about to see durable. Usually they already are."""
        core = self._core
        if core.health.is_open and core.layout.is_synchronous:
            core.log.sync_up_to(seq_no)

    def _publish(self, state: ShardState, seq_no: int, removals: dict[str, Spans]) -> None:
        """Let searches see a state that has the operations up to ``seq_no``. Call under the write lock."""
        core = self._core
        with core.change_tracker.lock:
            # A segment of rows that were all visible continues the snapshot, as a merge does.
            if seq_no != core.visibility.seq_no:
                core.change_tracker.advance(seq_no, core.state.searchable, state.searchable, removals)
                core.counters.refreshes += 1
            core.state = state
        core.visibility.seq_no = seq_no

    def _after_publishing(self, before: Sequence[LiveRange], after: Sequence[LiveRange]) -> None:
        """Release what is cached of the ranges that a refresh has replaced, and tell the replicas that follow it."""
        core = self._core
        if core.layout.may_lag and (checkpoint := core.role.global_checkpoint) is not None:
            checkpoint.notify_refresh()
        if keys := core.publisher.replace(before, after):
            core.evict_columns(keys)

    def _write_live_rows(self, frozen: WriteBuffer) -> tuple[Segment | None, SegmentOrder]:
        """Write the frozen buffer's live rows as the next segment if it has any, and return their order in it too."""
        core = self._core
        layout = core.layout
        if frozen.head is None:
            live = frozen.live_rows()
            write = partial(segment_files.write_buffer, core.files, core.directory, frozen, live, layout=layout)
            return self._write_segment(write, len(live)), SegmentOrder(live)
        contents = HeadContents(frozen, frozen.head, layout)
        write = partial(segment_files.write_head, core.files, core.directory, contents, layout=layout)
        segment = self._write_segment(write, contents.row_count)
        if segment is not None:
            with suppress(CircuitBreaking):  # The segment does not depend on this.
                preload_queried_blocks(frozen.head, segment, layout, core.cache, core.health.fail_with)
        return segment, contents.find_order()

    def _write_segment(self, write: Callable[..., Segment], rows: int) -> Segment | None:
        """Write and index the next segment unless it would have no rows. Remove its files on failure."""
        if not rows:
            return None
        core = self._core
        number = core.next_segment
        try:
            with core.build_lock_for(rows):
                segment = write(number=number, cache=core.cache)
            # Other tables must not wait for that lock while expressions are computed.
            index_files.add_to_new_segment(core.files, core.directory, segment, core.layout, check=None)
            core.text.add_index(segment, core.layout, core.state.segments, check=lambda: None)
        except BaseException:
            segment_files.remove_segment(core.files, core.directory, number)
            raise
        core.next_segment += 1
        return segment

    @property
    def is_unflushed(self) -> bool:
        """Return True if a flush would change what is on disk."""
        core = self._core
        if core.cold is not None:
            return False
        committed = [(entry.number, entry.deleted, entry.files) for entry in core.manifest.segments]
        state = core.held
        now = committed
        if not isinstance(state, IdleState):
            now = [(live.segment.number, live.deleted, live.segment.entry.files) for live in state.segments]
        is_point_moved = core.manifest.deletes_known_from != core.tombstones.known_from
        is_certain_now = self._replicated_seq_no(core.manifest.max_seq_no) > core.manifest.local_checkpoint
        return core.log.operations > 0 or committed != now or is_point_moved or is_certain_now

    def _replicated_seq_no(self, flushed_seq_no: int) -> int:
        """Return the highest flushed seq_no that is known to be on all in-sync copies.

        Opening this copy as a primary relies on it.
        """
        core = self._core
        return max(core.role.replicated_up_to(flushed_seq_no), min(flushed_seq_no, core.manifest.local_checkpoint))

    def flush(self, *, is_wanted: Callable[[], bool] = lambda: True) -> None:
        """Build a segment, make the segments durable and trim the translog, if that is still wanted under the lock.

        Raises DiskFull and SegmentBuildFailed, in which case the translog is kept.
        """
        core = self._core
        started = core.clock.monotonic()
        with self._take_turn():
            core.raise_if_unusable()
            core.health.wants_space = False
            with core.health.fail_on_error():
                if self.is_unflushed and is_wanted():
                    self._flush()
                    core.counters.flushes += 1
                    core.counters.flush_s += core.clock.monotonic() - started

    def _flush(self) -> None:
        """Roll the translog, build a segment, and commit the segments in a new manifest."""
        core = self._core
        # Sync most of the log while writers continue, so that they only wait for the remainder.
        core.log.sync()
        operations = flushed_seq_no = 0
        tombstones, has_relogged = Tombstones(), False

        def next_generation() -> None:
            nonlocal operations, flushed_seq_no, tombstones, has_relogged
            with core.write_lock.waiting_for_disk():
                operations = core.log.roll(core.new_file_id())
            position = core.log.position
            self.on_roll()
            has_relogged = core.log.position > position
            flushed_seq_no = core.history.max_seq_no
            kept = core.tombstones
            tombstones = Tombstones(kept.entries(), known_from=kept.known_from)

        has_head = not core.is_idle and core.state.active.head is not None
        self._build_locked(before_freeze=next_generation)
        # Syncing a head's segment and removing its translog take long, and every dashboard needs a refresh.
        with self._allow_refreshes() if has_head else nullcontext():
            if has_relogged:
                core.log.sync()
            self._commit(flushed_seq_no, operations, tombstones)

    def _commit(self, flushed_seq_no: int, operations: int, tombstones: Tombstones) -> None:
        """Make the segments durable, and remove the generations of the translog that have so many operations."""
        core = self._core
        try:
            core.manifest = segment_files.commit(
                core.files,
                core.directory,
                core.manifest,
                core.state.segments,
                max_seq_no=flushed_seq_no,
                replicated_seq_no=self._replicated_seq_no(flushed_seq_no),
                primary_term=core.history.primary_term,
                translog_generation=core.log.generation,
                next_segment=core.next_segment,
                tombstones=tombstones,
                terms=core.history.terms,
            )
        except OSError as error:
            if is_disk_full(error):
                self._remove_orphans()
            raise
        with core.write_lock:
            core.log.trim(operations)
        self._remove_orphans()

    def pin_files(self) -> Manifest:
        """Pin the current manifest's files and all later operations until :meth:`unpin_files`, and
        return the manifest.
        """
        core = self._core
        core.raise_if_unusable()
        with self._pins_lock:
            self._file_pins += 1
            return core.manifest

    def unpin_files(self) -> None:
        """Release a pin and remove obsolete files, or leave them to the next flush if maintenance is running.

        Call on a worker thread.
        """
        core = self._core
        with self._pins_lock:
            self._file_pins -= 1
        if core.maintenance_lock.acquire(blocking=False):
            try:
                if core.health.is_usable:
                    self._remove_orphans()
            finally:
                core.maintenance_lock.release()

    def _remove_orphans(self) -> None:
        """Remove the files that neither the manifest, a live segment nor a running merge needs, unless files are
        pinned.
        """
        core = self._core
        with self._pins_lock:
            if not self._file_pins and core.cold is None:
                spared = {live.segment.number for live in core.open_segments} | core.merges.outputs()
                committed = {entry.number: entry.files for entry in core.manifest.segments}
                entries = (live.segment.entry for live in core.open_segments)
                changing = core.merges.sources().union(
                    entry.number for entry in entries if entry.files != committed.get(entry.number)
                )
                recovery.remove_orphans(core.files, core.directory, core.manifest, spared=spared, changing=changing)


def _ranges_of(buffer: WriteBuffer, state: ShardState) -> tuple[LiveRange, ...]:
    """Return the ranges in which scans see the rows of one of the state's buffers."""
    return tuple(live for live in state.ranges if live.buffer is buffer)
