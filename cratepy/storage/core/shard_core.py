"""Joins the parts of a shard copy's state that its writer, maintainer, merger and readers share, and holds the locks.

Locks are always taken in this order: the maintainer's *turn* (for a refresh or a flush), the *maintenance* lock (to
change the list of segments: refresh, flush, and the start and end of a merge), the *write* lock (to change rows), the
translog's own locks, and last the maintainer's lock on file pins (to remove files that readers may hold). Readers take
no lock, because ``state`` is replaced as a whole.

A copy that is flushed and unused can be made *idle*: it drops its segments and closes its translog file. The next read
of ``state`` wakes it, under a lock that may be taken while holding any other. What replication knows about the copy
(its role, history and checkpoints) stays in memory, so other nodes cannot tell an idle copy from an active one.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cratepy import limits
from cratepy.errors import ShardFailed, StaleRouting
from cratepy.model.catalog.schema import TableDefinition
from cratepy.runtime.clock import Clock
from cratepy.runtime.loop_priority import LOOP_PRIORITY
from cratepy.storage import recovery
from cratepy.storage.buffer.publishing import BufferPublisher
from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.core.build_attempts import BuildAttempts
from cratepy.storage.core.change_tracking import ChangeTracker
from cratepy.storage.core.deduplication import RequestDeduplicator
from cratepy.storage.core.health import ShardHealth
from cratepy.storage.core.history import OperationHistory
from cratepy.storage.core.idle_state import IdleState, describe_segment
from cratepy.storage.core.role import ReplicationRole
from cratepy.storage.core.running_merges import RunningMerges
from cratepy.storage.core.visibility import SearchVisibility
from cratepy.storage.core.write_lock import WriteLock
from cratepy.storage.drafts.locks import ShardDrafts
from cratepy.storage.io.filesystem import FileSystem, is_disk_full
from cratepy.storage.manifest import Manifest
from cratepy.storage.read.lookup import ShardState
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.cold_segments import ColdSegments
from cratepy.storage.segment.mapped_segments import MappedSegments
from cratepy.storage.segment.segment import LiveSegment, Segment
from cratepy.storage.segment.sources import SegmentSource
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.summary.summary_file import CopySummary
from cratepy.storage.text.fields import may_need_reindexing
from cratepy.storage.text.shard_text import ShardText
from cratepy.storage.tombstones import Tombstones
from cratepy.storage.translog.shard_log import ShardLog
from cratepy.support.records import dataclass

#: A head is full at this share of its quota, so that it is written in the background before a writer has to wait.
HEAD_FULL_SHARE: Final = 0.8
#: Segments with up to this many rows are built one at a time across all shards. Each build holds the GIL for a few
#: milliseconds, and the more threads compete for it, the longer the event loop waits.
SMALL_SEGMENT_ROWS: Final = 16_384
#: How often key lookups check that memory-mapped files still have their size. Scans and searches always check. The
#: check costs the event loop 5 µs per file, and a shard that is being written has dozens of files.
FILE_SIZES_FRESH_S: Final = 1.0


@dataclass(slots=True)
class ShardCounters:
    """The number and duration of refreshes, flushes and merges since the shard copy was opened."""

    #: How long opening took, and whether the copy was newly created.
    opening_s: float = 0.0
    was_created: bool = False
    #: How often the copy was woken after being idle.
    wakes: int = 0
    refreshes: int = 0
    refresh_s: float = 0.0
    flushes: int = 0
    flush_s: float = 0.0
    merges: int = 0
    merge_s: float = 0.0
    merged_bytes: int = 0


class ShardCore:
    """The shared state of one open shard copy. The module docstring gives the lock order."""

    __slots__ = (
        "_wake_lock",
        "allocation_id",
        "buffer_bytes_max",
        "builds",
        "cache",
        "change_tracker",
        "clock",
        "cold",
        "counters",
        "deduplicator",
        "directory",
        "drafts",
        "files",
        "fully_merged",
        "has_had_head",
        "health",
        "held",
        "history",
        "is_other_copy_full",
        "is_wake_due",
        "is_writing_buffer",
        "layout",
        "log",
        "maintenance_lock",
        "manifest",
        "merge_builds",
        "merges",
        "next_segment",
        "publisher",
        "role",
        "shard",
        "small_segment_lock",
        "summary",
        "text",
        "tombstones",
        "used_at",
        "visibility",
        "write_lock",
    )

    # :mod:`cratepy.storage.opening` sets these from the copy's files.
    change_tracker: ChangeTracker
    history: OperationHistory
    log: ShardLog
    manifest: Manifest
    #: The number of the next new segment. Guarded by the maintenance lock.
    next_segment: int
    #: The current :attr:`state`, or what is left of it while the copy is idle. Reading this wakes nothing.
    held: ShardState | IdleState
    tombstones: Tombstones

    def __init__(
        self,
        definition: TableDefinition,
        shard: int,
        allocation_id: str,
        *,
        directory: Path,
        files: FileSystem,
        clock: Clock,
        cache: ColumnCache,
    ) -> None:
        self.shard = shard
        self.allocation_id = allocation_id
        self.directory = directory
        self.files = files
        self.clock = clock
        self.cache = cache
        self.layout = Layout(definition)
        #: Set while the segments are in a repository. Such a copy is never written, merged or flushed.
        self.cold: ColdSegments | None = None
        self.maintenance_lock = threading.Lock()
        self.write_lock = WriteLock()
        #: Held while a small segment is built, and shared by all shards of a node. See :meth:`build_lock_for`.
        self.small_segment_lock = threading.Lock()
        self.health = ShardHealth(str(self), directory, clock)
        #: The failures to build a segment from the write buffer, and by a merge.
        self.builds = BuildAttempts("buffer", self.health)
        self.merge_builds = BuildAttempts("merge", self.health)
        #: How many bytes the copy may buffer before a write builds a segment.
        self.buffer_bytes_max = limits.SHARD_BUFFER_BYTES_MAX
        #: True once a buffer of this copy has had a head, for which the store grants a larger quota.
        self.has_had_head = False
        #: True while the segment of a frozen head or of lines of logs is being written or committed.
        self.is_writing_buffer = False
        #: True while another copy of the shard reports that :attr:`is_buffer_full`.
        self.is_other_copy_full = False
        self.role = ReplicationRole()
        self.visibility = SearchVisibility(clock)
        self.publisher = BufferPublisher(cache)
        self.merges = RunningMerges(self.maintenance_lock)
        #: The numbers of the segments that no pending merge will shrink, as of the merger's last look at them.
        self.fully_merged: frozenset[int] = frozenset()
        self.counters = ShardCounters()
        self.deduplicator = RequestDeduplicator(clock)
        self.drafts = ShardDrafts(clock)
        self.text = ShardText(files, directory)
        #: When rows or files were last used, to within ``FILE_SIZES_FRESH_S``. The file sizes were checked then.
        self.used_at = clock.monotonic()
        #: True if the copy is idle, but a new definition has given it background work.
        self.is_wake_due = False
        #: The summary that was last read or written. Later operations may have outdated it.
        self.summary: CopySummary | None = None
        self._wake_lock = threading.Lock()

    def __str__(self) -> str:
        return f"shard {self.shard} of {self.layout.definition.name} ({self.allocation_id})"

    @property
    def state(self) -> ShardState:
        """Return the write buffers and segments, waking an idle copy first. Raises the errors of :meth:`wake`."""
        state = self.held
        return state if type(state) is ShardState else self.wake()

    @state.setter
    def state(self, state: ShardState) -> None:
        self.held = state

    @property
    def source(self) -> SegmentSource:
        """Return the place that has the files of the manifest's segments."""
        return self.cold or MappedSegments(self.files, self.directory)

    @property
    def is_idle(self) -> bool:
        return type(self.held) is IdleState

    def make_idle(self) -> None:
        """Release the segments and caches of a copy whose manifest has all its operations, and whose log is released.

        Call under the maintenance lock and the write lock. Running scans keep the segments that they have.
        """
        segments = self.state.segments
        self.deduplicator.forget_recorded()
        self.change_tracker.release_snapshots()
        self.held = IdleState(tuple(describe_segment(live, is_committed=True) for live in segments))
        self.health.on_change()
        self.release_caches(segments)

    def release_segments(self) -> None:
        """Replace the state of a closed copy with that of an idle one, which cannot be woken."""
        assert self.health.is_closed
        with self._wake_lock:
            segments = self.open_segments
            if not self.is_idle:
                self.held = IdleState(tuple(describe_segment(live, is_committed=True) for live in segments))
        self.change_tracker.release_snapshots()
        self.release_caches(segments)

    def wake(self) -> ShardState:
        """Open and verify the segments if the copy is idle, as a restart would, and return the state.

        Raises ShardFailed or StaleRouting if the copy is damaged or closed. Raises DiskFull, and leaves the copy idle,
        if the process cannot open or map more files.
        """
        manifest, cold, fetched = self.manifest, self.cold, None
        if cold is not None and self.is_idle:
            # This may wait for the repository, so it holds no lock. Two threads share their requests.
            self.raise_if_failed_or_closed()
            fetched = recovery.open_segments(cold, manifest, self.cache)
        with self._wake_lock:
            if isinstance(self.held, ShardState):
                return self.held
            self.raise_if_failed_or_closed()
            try:
                if fetched is None or self.cold is None:
                    segments = recovery.open_segments(self.source, self.manifest, self.cache)
                else:
                    segments = fetched
            except (ShardFailed, OSError) as error:
                self.raise_if_failed_or_closed()  # The files of a copy that was closed meanwhile may be gone.
                if isinstance(error, OSError) and (is_disk_full(error) or error.errno in (None, errno.ENOMEM)):
                    raise self.health.on_maintenance_disk_full(error) from error
                raise self.health.fail_with(error) from error
            self.held = state = ShardState(WriteBuffer(), None, segments)
            self.used_at, self.is_wake_due = self.clock.monotonic(), False
            self.counters.wakes += 1
        self.health.on_change()
        return state

    def become_local(self, manifest: Manifest, segments: tuple[LiveSegment, ...]) -> None:
        """Replace the cold segments with the same ones from the copy's directory. Call under the maintenance lock."""
        with self.write_lock, self._wake_lock:
            before = self.open_segments
            self.manifest, self.cold = manifest, None
            self.held = ShardState(WriteBuffer(), None, segments)
            self.used_at = self.clock.monotonic()
        self.health.on_change()
        self.release_caches(before)

    def release_caches(self, segments: Iterable[LiveSegment]) -> None:
        """Close the text searchers, and evict the cached columns of the copy's segments."""
        self.text.close()
        ranges = () if isinstance(self.held, IdleState) else self.held.ranges
        if keys := {live.segment.key for live in segments} | self.publisher.replace(ranges, ()):
            self.evict_columns(keys)

    @property
    def open_segments(self) -> tuple[LiveSegment, ...]:
        """Return the segments that are open, which are none while the copy is idle."""
        state = self.held
        return () if isinstance(state, IdleState) else state.segments

    @property
    def buffered_bytes(self) -> int:
        """Return the estimated memory of the rows that are not in a segment yet."""
        state = self.held
        if isinstance(state, IdleState):
            return 0
        size = state.active.buffered_bytes + (0 if state.frozen is None else state.frozen.buffered_bytes)
        return size + self.publisher.reads.encoded_bytes if state.ranges else size

    @property
    def growing_bytes(self) -> int:
        """Return :attr:`buffered_bytes` without a head or lines that are being written already."""
        if self.is_writing_buffer and isinstance(state := self.held, ShardState):
            return state.active.buffered_bytes
        return self.buffered_bytes

    @property
    def is_head_full(self) -> bool:
        """Return True if the active buffer has a head, and is large or old enough to be flushed."""
        state = self.held
        if isinstance(state, IdleState) or (head := state.active.head) is None:
            return False
        since = state.active.refreshed_since
        wanted_rows = max(limits.RUN_ROWS_PER_SERIES * head.series_count, limits.HEAD_ROWS_MIN)
        return (
            head.row_count >= min(wanted_rows, limits.HEAD_ROWS_MAX)
            or self.growing_bytes > HEAD_FULL_SHARE * self.buffer_bytes_max
            or state.active.row_count > limits.REFRESHED_BUFFER_ROWS_MAX
            or (since is not None and self.clock.monotonic() - since > limits.HEAD_AGE_S)
        )

    @property
    def is_buffer_full(self) -> bool:
        """Return True if the write buffer exceeds its quota and cannot be turned into a segment."""
        return self.builds.problem is not None and self.buffered_bytes > self.buffer_bytes_max

    @property
    def is_build_deferred(self) -> bool:
        """Return True if building a segment from the buffer, and so a flush, is postponed after a recent error."""
        return self.health.is_maintenance_deferred or self.builds.is_backing_off

    @property
    def has_buffered_changes(self) -> bool:
        """Return True if any row or delete is not in a segment yet. Unlike :attr:`buffered_bytes`, this is exact."""
        state = self.held
        return not isinstance(state, IdleState) and (state.frozen is not None or not state.active.is_empty)

    @property
    def has_unrefreshed_changes(self) -> bool:
        """Return True if a refresh would change what scans see."""
        return self.visibility.seq_no < self.history.max_seq_no and self.has_buffered_changes

    def update_definition(self, definition: TableDefinition) -> None:
        """Apply a new table definition, unless it is older than the current one."""
        with self.write_lock.in_memory:
            if definition.version >= self.layout.definition.version:
                before, self.layout = self.layout, Layout(definition)
                self.health.name = str(self)
                if self.layout.is_synchronous and not before.is_synchronous:
                    # The writes so far were acknowledged without a sync.
                    self.visibility.required_seq_no = max(self.visibility.required_seq_no, self.history.max_seq_no)
                self.update_tombstone_retention()
                if not self.is_idle or self.cold is not None:
                    return
                needs_compaction = self.layout.is_compacted and not before.is_compacted
                if needs_compaction or may_need_reindexing(before.definition, definition):
                    self.is_wake_due = True
                    self.health.on_change()

    def update_tombstone_retention(self) -> None:
        """Start or stop keeping tombstones, depending on whether the table is published or being resized.

        Call under the write lock.
        """
        definition = self.layout.definition
        is_wanted = definition.is_published or definition.running_resize is not None
        self.tombstones.set_enabled(is_wanted=is_wanted, next_seq_no=self.history.max_seq_no + 1)

    def new_file_id(self) -> bytes:
        """Return a new random 16-byte file id."""
        return bytes.fromhex(self.clock.new_id().replace("-", ""))

    @contextmanager
    def build_lock_for(self, rows: int) -> Iterator[None]:
        """Hold the node-wide lock while building a segment of ``rows`` rows, if that is a small one.

        While holding it, wait for nothing but file I/O.
        """
        if rows > SMALL_SEGMENT_ROWS:
            yield
            return
        with self.small_segment_lock, LOOP_PRIORITY.being_patient(False):
            yield

    def evict_columns(self, keys: set[object]) -> None:
        """Evict the cached columns and column indexes of the segments with these keys."""
        self.cache.retire(keys)

    def raise_if_unusable(self) -> None:
        """Raise ShardFailed or StaleRouting if the copy has failed, is closed or has truncated files.

        File sizes are checked at most once in ``FILE_SIZES_FRESH_S``. Call before writing rows or reading files.
        """
        if self.health.failure is not None or self.health.is_closed:  # Saves a call on each write and read by key.
            self.raise_if_failed_or_closed()
        if self.clock.monotonic() - self.used_at > FILE_SIZES_FRESH_S:
            self.check_sizes()

    def raise_if_failed_or_closed(self) -> None:
        """Raise ShardFailed or StaleRouting if the copy has failed or is closed.

        Sufficient before reads from memory.
        """
        health = self.health
        if health.failure is not None:
            raise ShardFailed(health.failure)
        if health.is_closed:
            if not self.role.is_primary or self.layout.is_sealed:
                raise StaleRouting(f"{self} is no longer the primary")
            raise ShardFailed(f"{self} is closed")

    def check_sizes(self) -> None:
        """Mark the copy as failed and raise ShardFailed if a segment file was truncated.

        Reading its memory map past the end would kill the process (SIGBUS).
        """
        self.used_at = self.clock.monotonic()
        self.check_sizes_of(live.segment for live in self.open_segments)

    def check_sizes_of(self, segments: Iterable[Segment]) -> None:
        """Mark the copy as failed and raise ShardFailed if a file of one of these segments was truncated.

        This is :meth:`check_sizes` for only the segments that a scan is going to read.
        """
        try:
            for segment in segments:
                segment.check_sizes()
        except SegmentDamaged as error:
            raise self.health.fail_with(error) from error
