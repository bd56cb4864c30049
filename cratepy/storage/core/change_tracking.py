"""Finds the times at which the rows of a shard copy have changed since a mark, and lets scans read exactly those rows.

A *mark* records the shard's sequence number and row count at an earlier moment. *Times* are the values of a timestamp
column, not the moments of writing: deleting yesterday's row today is a change at yesterday's time. They are reported as
*spans*, ranges that may also include unchanged times. ``Shard.find_changes`` puts these parts together.

Rollups use this (``docs/architecture/lifecycle.md#rollups``). Nothing here is on disk, and writes do not call it.

- A new row has a higher sequence number than the mark, so block statistics find it.
- If every operation since the mark has added a row, nothing was removed. The row counts prove that.
- The times of removed rows are logged by each refresh, once ``pin`` has been called for their column.
- In any other case, everything that the shard held then or holds now has changed.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import field
from itertools import chain
from typing import Final

import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy import limits
from cratepy.model.catalog.rollups import ShardMark
from cratepy.resources.caches import Cache, CacheName
from cratepy.runtime.clock import Clock
from cratepy.storage.buffer.buffered_segment import LiveRange, SearchableSegment
from cratepy.storage.buffer.segment_order import SegmentOrder
from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.operations import Bounds, ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.blocks import SEQ_NO
from cratepy.storage.segment.segment import LiveSegment, Segment
from cratepy.support.records import dataclass
from cratepy.types.fixed_width import view_numbers
from cratepy.types.temporal import TICKS_PER_DAY
from cratepy.types.time_spans import ALL_TIMES, EARLIEST, NULL_TIME, Span, Spans, between, cover, cover_times

#: The refreshes of a shard copy whose removed rows are remembered separately. Older ones are remembered together.
REMOVAL_LOG_ENTRIES_MAX: Final = 64
#: How long a shard copy keeps the rows that it was asked about, until the query that asked has started, and how many
#: such snapshots it keeps.
SNAPSHOT_PIN_S: Final = 30.0
PINNED_SNAPSHOTS_MAX: Final = 64
#: The answers about its changes that a snapshot keeps.
SNAPSHOT_ANSWERS_MAX: Final = 16
#: The memory of a block's spans in the column cache.
_CACHED_SPANS_BYTES: Final = 128 * limits.TIME_SPANS_MAX


@dataclass(slots=True)
class Snapshot:
    """The rows that scans see from one refresh to the next."""

    seq_no: int
    rows: int
    #: Set when the next refresh ends the snapshot. Until then, its segments are the shard's.
    segments: tuple[SearchableSegment, ...] | None = None
    #: Until this time, a query may ask for the snapshot by its sequence number.
    pinned_until: float = -float("inf")
    #: The last answers of :meth:`Shard.find_changes`, by their arguments.
    answers: Cache[tuple[str, int, ShardMark | None], tuple[ShardMark, Spans]] = field(
        default_factory=lambda: Cache(CacheName.ROLLUP_CHANGES, SNAPSHOT_ANSWERS_MAX)
    )


@dataclass(slots=True)
class _RemovalLog:
    """Records one timestamp column's values in the rows that were deleted or replaced after snapshot ``seq_no``."""

    seq_no: int
    rows: int
    #: The last sequence number of each refresh that removed rows, and their times.
    entries: list[tuple[int, Spans]] = field(default_factory=list)

    def add(self, seq_no: int, times: Spans) -> None:
        """Log the times of one refresh. If the log is full, its two oldest entries become one."""
        self.entries.append((seq_no, times))
        if len(self.entries) > REMOVAL_LOG_ENTRIES_MAX:
            (_, oldest), (newer, second) = self.entries[:2]
            self.entries[:2] = [(newer, cover((*oldest, *second)))]


class ChangeTracker:
    """The snapshots of one shard copy, and the times of the rows that its refreshes have removed. Thread-safe."""

    __slots__ = ("_clock", "_current", "_logs", "_pinned", "lock")

    def __init__(self, clock: Clock, seq_no: int, rows: int) -> None:
        self._clock = clock
        #: Held while the shard's segments and the current snapshot are replaced. No other lock is taken under it.
        self.lock = threading.Lock()
        self._current = Snapshot(seq_no, rows)
        self._pinned: Sequence[Snapshot] = ()
        self._logs: dict[str, _RemovalLog] = {}

    @property
    def logs_removals(self) -> bool:
        """Return True if a refresh has to read the rows that it removes."""
        return bool(self._logs)

    def pin(self, sources: Iterable[str]) -> Snapshot:
        """Return the current snapshot, keep it for a while, and log the removals in these columns from now on."""
        with self.lock:
            snapshot = self._current
            snapshot.pinned_until = self._clock.monotonic() + SNAPSHOT_PIN_S
            for source in sources:
                if source not in self._logs:
                    self._logs[source] = _RemovalLog(snapshot.seq_no, snapshot.rows)
        return snapshot

    def find_snapshot(self, seq_no: int) -> Snapshot | None:
        """Return the current or a pinned snapshot by its sequence number, or None if it is not kept."""
        with self.lock:
            return next((snapshot for snapshot in (self._current, *self._pinned) if snapshot.seq_no == seq_no), None)

    def release_snapshots(self) -> None:
        """Stop keeping the segments of earlier snapshots."""
        self._pinned = ()

    def release_expired_snapshots(self) -> None:
        """Stop keeping the segments of the earlier snapshots that are no longer pinned."""
        now = self._clock.monotonic()
        with self.lock:
            self._pinned = tuple(snapshot for snapshot in self._pinned if snapshot.pinned_until > now)

    def release_buffer(self, buffer: WriteBuffer, order: SegmentOrder, segment: Segment | None) -> None:
        """Let the pinned snapshots read the segment that was built from a buffer's live rows, to free its memory.

        A snapshot with rows that the segment lacks keeps the buffer until the next segment is built, and then ends.
        """
        now, kept = self._clock.monotonic(), []
        with self.lock:
            for snapshot in (pinned for pinned in self._pinned if pinned.pinned_until > now):
                ranges = [live for live in snapshot.segments or () if isinstance(live, LiveRange)]
                if ranges and ranges[0].buffer is not buffer:
                    continue
                kept.append(snapshot)
                if ranges and segment is not None and ranges[-1].buffer is buffer:
                    head_end = sum(live.segment.rows for live in ranges if isinstance(live.segment, HeadSegment))
                    end = sum(live.segment.rows for live in ranges) - head_end
                    later = order.list_later(end=end, head_end=head_end)
                    if (count := segment.rows - len(later)) == _count_rows(ranges):
                        # The shard's own deletes never have a negative generation.
                        moved = LiveSegment(segment, later or None, -1 - count)
                        snapshot.segments = (*(snapshot.segments or ())[: -len(ranges)], moved)
            self._pinned = tuple(kept)

    def collect_removals(
        self, segments: Sequence[LiveSegment], deletes: Mapping[int, Sequence[int]], buffer: WriteBuffer, dead: BitMap
    ) -> dict[str, Spans]:
        """Return, for each logged column, the times of the rows ``deletes`` of the segments and ``dead`` of the buffer.

        Rows that were added and removed between two refreshes count, because another copy may have shown them.
        """
        return {
            source: cover(chain.from_iterable(_cover_removed_rows(segments, deletes, buffer, dead, source)))
            for source in tuple(self._logs)
        }

    def advance(
        self,
        seq_no: int,
        before: tuple[SearchableSegment, ...],
        after: Sequence[SearchableSegment],
        removals: dict[str, Spans],
    ) -> None:
        """End the current snapshot and start the next. Call under ``lock``, just before the segments are replaced."""
        ended, self._current = self._current, Snapshot(seq_no, _count_rows(after))
        ended.segments = before
        now = self._clock.monotonic()
        kept = (earlier for earlier in (*self._pinned, ended) if earlier.pinned_until > now)
        self._pinned = tuple(deque(kept, PINNED_SNAPSHOTS_MAX))
        for source, log in self._logs.items():
            if source not in removals:  # The log was started during this refresh.
                log.seq_no, log.rows = seq_no, self._current.rows
            elif removals[source]:
                log.add(seq_no, removals[source])

    def find_removals(self, snapshot: Snapshot, source: str, mark: ShardMark) -> list[Span] | None:
        """Return spans with the times of the rows that were removed after a mark, or None if they are not known."""
        if mark.has_only_added(snapshot.seq_no, snapshot.rows):
            return []
        with self.lock:
            log = self._logs[source]
            if log.seq_no > mark.seq_no and not mark.has_only_added(log.seq_no, log.rows):
                return None
            return [span for seq_no, times in log.entries if seq_no > mark.seq_no for span in times]


def join_removals(parts: Sequence[dict[str, Spans]]) -> dict[str, Spans]:
    """Join the results that :meth:`ChangeTracker.collect_removals` gave, in this order, for one refresh."""
    return {source: cover(chain.from_iterable(part[source] for part in parts)) for source in parts[0]}


def _count_rows(segments: Sequence[SearchableSegment]) -> int:
    return sum(live.live_count for live in segments)


def _cover_removed_rows(
    segments: Sequence[LiveSegment],
    deletes: Mapping[int, Sequence[int]],
    buffer: WriteBuffer,
    dead: BitMap,
    source: str,
) -> Iterator[Spans]:
    """Yield the times of the rows that a refresh removes, block by block."""
    for live in segments:
        segment = live.segment
        rows = sorted(deletes.get(segment.number, ()))
        for index, start, end in segment.group_by_block(rows):
            positions = np.array(rows[start:end]) - segment.starts[index]
            yield _cover_column(segment.blocks[index].column(source), positions)
    for block, positions in buffer.group_by_block(np.array(dead.to_array(), dtype=np.int64)):
        start = int(positions[0])
        yield _cover_column(block.slice_column(source, start, int(positions[-1]) + 1), positions - start)


def _cover_column(column: pa.Array | None, positions: np.ndarray | None = None) -> Spans:
    """Return spans with the times at some or all positions of a column. A missing column is NULL."""
    if column is None or pa.types.is_null(column.type):
        return ((NULL_TIME, EARLIEST),)
    if positions is not None:
        column = column.take(pa.array(positions))
    times: np.ndarray = view_numbers(column.drop_null()).astype(np.int64, copy=False)
    return cover_times(
        times * TICKS_PER_DAY if pa.types.is_date32(column.type) else times, has_null=column.null_count > 0
    )


def newer_than(mark: ShardMark) -> ColumnRange:
    """Return the range of the sequence numbers after a mark."""
    return ColumnRange(SEQ_NO, minimum=mark.seq_no + 1)


def cover_added_rows(block: LiveBlock, source: str, mark: ShardMark) -> Spans:
    """Return spans with the times of the block's live rows that were written after the mark."""
    numbers = block.stored.chunk_metadata(SEQ_NO)
    if numbers is not None and isinstance(numbers.minimum, int) and numbers.minimum > mark.seq_no:
        return block.compute_cached(source, "spans", lambda: (_cover_column(block.column(source)), _CACHED_SPANS_BYTES))
    return _cover_column(block.column(source), np.flatnonzero(block.numbers(SEQ_NO, None)[0] > mark.seq_no))


def cover_bounds(bounds: Bounds | None) -> Spans:
    """Return spans with all times that a column's statistics allow."""
    if bounds is None:
        return ALL_TIMES
    nulls = [(NULL_TIME, EARLIEST)] if bounds.null_count else []
    if bounds.minimum is None or bounds.maximum is None:
        return tuple(nulls)
    return cover([*nulls, between(int(bounds.minimum), int(bounds.maximum))])
