"""Holds the state that the components of one shard copy share: its directory, locks, segments and failure status.

The writer, the maintainer and the merger modify this state, and the shard reads it.

Locks are always taken in this order: the *maintenance* lock (to change the list of segments: refresh, flush, and the
start and end of a merge), the *write* lock (to change rows), the translog's own locks, and last the *files* lock (to
remove files that readers may hold). Readers take no lock, because ``state`` is replaced as a whole.

A permanent disk error (a failed fsync, an I/O error) fails the copy: ``failure`` is set, nothing more is acknowledged
or written, and the cluster creates another copy. A full disk is not a failure: the operation is refused or deferred,
acknowledged data stays, and work resumes when there is space. See ``docs/decisions/0009``.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Final

from cratepy import limits
from cratepy.clock import Clock
from cratepy.errors import CopiesBehind, DiskFull, ShardFailed, StaleRouting
from cratepy.model.catalog.schema import TableDefinition
from cratepy.records import dataclass
from cratepy.storage.core.deduplication import RequestDeduplicator
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.io.filesystem import FileSystem, is_disk_full
from cratepy.storage.manifest import Manifest
from cratepy.storage.read.lookup import ShardState
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.column_cache import ColumnCache
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.term_history import Terms, with_term
from cratepy.storage.text.failures import TextIndexFailed
from cratepy.storage.text.shard_text import ShardText
from cratepy.storage.tombstones import Tombstones
from cratepy.storage.translog.shard_log import ShardLog

#: The errors that defer maintenance. No data is lost, and the work is retried later.
DEFERRABLE_ERRORS: Final = (DiskFull, TextIndexFailed, CopiesBehind)


@dataclass(slots=True)
class MaintenanceCounters:
    """The number and duration of refreshes, flushes and merges since the shard copy was opened."""

    refreshes: int = 0
    refresh_s: float = 0.0
    flushes: int = 0
    flush_s: float = 0.0
    merges: int = 0
    merge_s: float = 0.0
    merged_bytes: int = 0


class ShardCore:
    """The shared mutable state of one open shard copy. The module docstring gives the lock order."""

    __slots__ = (
        "_sizes_checked_at",
        "allocation_id",
        "buffer_bytes_max",
        "cache",
        "clock",
        "counters",
        "deduplicator",
        "deferred_until",
        "directory",
        "failure",
        "file_pins",
        "files",
        "files_lock",
        "flushed_seq_no",
        "global_checkpoint",
        "is_closed",
        "is_closing",
        "is_fully_replicated",
        "is_open",
        "is_primary",
        "last_error",
        "layout",
        "log",
        "maintenance_lock",
        "manifest",
        "max_seq_no",
        "merges_ended",
        "merging",
        "next_segment",
        "on_roll",
        "opened_seq_nos",
        "opening_s",
        "primary_term",
        "required_visible_seq_no",
        "searched_at",
        "shard",
        "small_segment_lock",
        "state",
        "table_uuid",
        "terms",
        "text",
        "tombstones",
        "visible_seq_no",
        "wants_space",
        "was_created",
        "write_lock",
        "writes_blocked_until",
    )

    log: ShardLog
    manifest: Manifest
    state: ShardState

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
        self.table_uuid = definition.uuid
        self.shard = shard
        self.allocation_id = allocation_id
        self.directory = directory
        self.files = files
        self.clock = clock
        self.cache = cache
        self.layout = Layout(definition)
        self.buffer_bytes_max = limits.SHARD_BUFFER_BYTES_MAX
        #: Called with writers blocked after a new translog generation starts, to log again the operations that the
        #: flush does not cover.
        self.on_roll: Callable[[], None] = lambda: None
        self.primary_term = 0
        #: The primary term history of this copy's operations.
        self.terms: Terms = ()
        #: True if this copy is the primary and accepts writes. A replica only applies the primary's operations.
        self.is_primary = True
        #: Writes are rejected until this time, because another copy is about to become the primary. 0 if writes are
        #: accepted.
        self.writes_blocked_until = 0.0
        #: The global checkpoint tracker, or None if there are no in-sync replicas.
        self.global_checkpoint: GlobalCheckpoint | None = None
        #: The last seq_no visible to searches here, and the last one that searches on other copies may have seen.
        self.visible_seq_no = self.required_visible_seq_no = -1
        #: The number of readers that pin the manifest's files; no file is removed while there are any. It has its own
        #: lock because such a reader must not wait for a refresh, which may itself be waiting for the reader.
        self.file_pins = 0
        self.files_lock = threading.Lock()
        self.max_seq_no = self.flushed_seq_no = -1
        #: The flushed and the maximum seq_no when the copy was opened. Operations between them may not have been
        #: replicated.
        self.opened_seq_nos = (-1, -1)
        self.next_segment = 1
        self.failure: str | None = None
        #: The most recent maintenance error, including a full disk. Reported to operators.
        self.last_error: str | None = None
        #: Set before closing takes the locks, so that merges stop at their next block.
        self.is_closing = False
        self.is_closed = False
        #: Used when there is no checkpoint tracker: True if every operation applied here is known to be on all in-sync
        #: copies.
        self.is_fully_replicated = False
        #: True once the translogs are replayed and ``log`` is set.
        self.is_open = False
        #: Background maintenance is deferred until this time, because the disk was full or an index could not be built.
        self.deferred_until = float("-inf")
        #: True if a write found no space for the translog. A flush may free some by trimming it.
        self.wants_space = False
        #: How long opening took, and whether the copy was newly created.
        self.opening_s = 0.0
        self.was_created = False
        #: The time of the last search, or of opening.
        self.searched_at = clock.monotonic()
        self._sizes_checked_at = self.searched_at
        self.maintenance_lock = threading.Lock()
        self.write_lock = threading.Lock()
        #: The source segment numbers of each running merge, by the number of its output segment. Guarded by the
        #: maintenance lock.
        self.merging: dict[int, frozenset[int]] = {}
        #: Held while a small segment is built, and shared by all shards of a node. See :meth:`build_lock_for`.
        self.small_segment_lock = threading.Lock()
        self.merges_ended = threading.Condition(self.maintenance_lock)
        self.counters = MaintenanceCounters()
        self.deduplicator = RequestDeduplicator(clock)
        self.tombstones = Tombstones()
        self.text = ShardText(files, directory)

    def __str__(self) -> str:
        return f"shard {self.shard} of {self.layout.definition.name} ({self.allocation_id})"

    @property
    def buffered_bytes(self) -> int:
        """Return the estimated memory of the rows that are not in a segment yet."""
        state = self.state
        return state.active.buffered_bytes + (0 if state.frozen is None else state.frozen.buffered_bytes)

    @property
    def needs_refresh(self) -> bool:
        """Return True if the next search must refresh first, because a search on another copy may have seen newer
        operations.
        """
        return self.required_visible_seq_no > self.visible_seq_no

    def record_term(self, first_seq_no: int, primary_term: int) -> None:
        """Record in the term history that operations from ``first_seq_no`` on belong to ``primary_term``, if that term
        is new.
        """
        if not self.terms or self.terms[-1][1] != primary_term:
            self.terms = with_term(self.terms, first_seq_no, primary_term)

    def update_tombstone_retention(self) -> None:
        """Start or stop keeping tombstones, depending on whether the table is published or being resized.

        Call under the write lock.
        """
        definition = self.layout.definition
        is_wanted = definition.is_published or definition.running_resize is not None
        self.tombstones.set_enabled(is_wanted=is_wanted, next_seq_no=self.max_seq_no + 1)

    def new_file_id(self) -> bytes:
        return bytes.fromhex(self.clock.new_id().replace("-", ""))

    def build_lock_for(self, rows: int) -> AbstractContextManager[object]:
        """Return the lock to hold while building a segment of ``rows`` rows: the node-wide lock if it is small,
        otherwise a no-op.

        While holding it, wait for nothing but file I/O.
        """
        return self.small_segment_lock if rows <= limits.SMALL_SEGMENT_ROWS else nullcontext()

    def evict_columns(self, keys: set[object]) -> None:
        """Evict the cached columns and column indexes of the segments with these keys."""
        for cache in (self.cache, self.cache.indexes):
            cache.drop(lambda key: key[0] in keys)

    # --- failure -----------------------------------------------------------------------------------------------------

    def fail(self, error: BaseException | str) -> None:
        """Mark the copy as permanently failed. Only the first reason is kept."""
        if self.failure is None:
            self.failure = self.last_error = f"{self} failed: {error}"

    def fail_as_corrupt(self, error: SegmentDamaged) -> ShardFailed:
        """Fail the copy because a read found a corrupt segment, and return the error for the caller to raise."""
        self.fail(error)
        return ShardFailed(str(self.failure))

    def raise_if_unusable(self) -> None:
        """Raise ShardFailed or StaleRouting if the copy has failed, is closed or has truncated files.

        Call before writing rows or reading files.
        """
        self.raise_if_failed_or_closed()
        if self.clock.monotonic() - self._sizes_checked_at > limits.FILE_SIZES_FRESH_S:
            self.check_sizes()

    def raise_if_failed_or_closed(self) -> None:
        """Raise ShardFailed or StaleRouting if the copy has failed or is closed.

        Sufficient before reads from memory.
        """
        if self.failure is not None:
            raise ShardFailed(self.failure)
        if self.is_closed:
            if not self.is_primary or self.layout.is_sealed:
                raise StaleRouting(f"{self} is no longer the primary")
            raise ShardFailed(f"{self} is closed")

    def check_sizes(self) -> None:
        """Raise ShardFailed if a segment file was truncated.

        Reading its memory map past the end would kill the process (SIGBUS).
        """
        self._sizes_checked_at = self.clock.monotonic()
        try:
            for live in self.state.segments:
                live.segment.check_sizes(self.files)
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error

    def on_maintenance_disk_full(self, error: OSError) -> DiskFull:
        """Defer maintenance because it found the disk full, and return the DiskFull error to raise."""
        self.defer_maintenance(f"{self}: {error.strerror or error} ({self.directory})")
        return self._disk_full_error()

    def on_write_disk_full(self, error: OSError) -> DiskFull:
        """Record that a write found the disk full, and return the DiskFull error to raise.

        Maintenance continues, as it may free space.
        """
        self.wants_space = True
        self.last_error = f"{self}: {error.strerror or error} ({self.directory})"
        return self._disk_full_error()

    def on_insufficient_space(self, reason: str) -> DiskFull:
        """Record that requested work was not started for lack of disk space, and return the DiskFull error to raise."""
        self.last_error = reason
        return self._disk_full_error()

    def _disk_full_error(self) -> DiskFull:
        return DiskFull(
            f"blocked by: [FORBIDDEN/12/disk full, writes are refused until there is space again]; {self.last_error}"
        )

    def defer_maintenance(self, reason: str) -> None:
        """Record the reason and postpone background maintenance for ``limits.MAINTENANCE_RETRY_S``."""
        self.last_error = reason
        self.deferred_until = self.clock.monotonic() + limits.MAINTENANCE_RETRY_S

    @property
    def is_maintenance_deferred(self) -> bool:
        return self.clock.monotonic() < self.deferred_until

    @contextmanager
    def fail_on_error(self) -> Iterator[None]:
        """Fail the copy if the enclosed file operations raise, because they may have left partial state.

        A full disk, lagging replicas and a failed text index build only defer maintenance. The error is raised in every
        case.
        """
        try:
            yield
        except DiskFull:
            raise
        except CopiesBehind as error:
            self.defer_maintenance(f"{self}: {error.message}")
            raise
        except OSError as error:
            if is_disk_full(error):
                raise self.on_maintenance_disk_full(error) from error
            self.fail(error)
            raise ShardFailed(str(self.failure)) from error
        except TextIndexFailed as error:
            # The rows are still in the buffer and the translog, and nothing else is partly done.
            self.defer_maintenance(f"{self}: {error.message}")
            raise
        except BaseException as error:
            self.fail(error)
            raise
