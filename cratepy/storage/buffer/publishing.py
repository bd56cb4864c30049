"""Divides the refreshed rows of a write buffer into the few ranges that scans read.

Each range costs a query about as much as a segment does. The rows of a refresh therefore join the ranges before them
until the next one is several times as long, which keeps the number of ranges and of rewrites of a row logarithmic. A
refresh encodes the columns that recent scans have read, so that a dashboard does not wait for that, unless the node
lacks the memory. It encodes nothing of a short range, which the next refresh will replace, perhaps before any scan.

The rows of a head have ranges of their own, which are joined by the same rule and are sorted by series.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import numpy as np
from pyroaring import BitMap

from cratepy import limits
from cratepy.resources.memory import CRITICAL_PRESSURE, LEDGER
from cratepy.storage.buffer.buffered_segment import BufferedBlock, BufferedSegment, ColumnReads, Derivation, LiveRange
from cratepy.storage.buffer.write_buffer import FIRST_HEAD_ROW, WriteBuffer
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.head.series_codes import find_codes
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.segment.blocks import Layout
from cratepy.types.data_types import TypeKind

#: The rows of a head that scans read as one sorted segment. A refresh sorts at most so many again.
HEAD_RANGE_ROWS_MAX: Final = 1_048_576
#: A range stays as it is if it has more than this many times the rows that follow it.
_OUTWEIGHS: Final = 3
#: Encoding this many rows again costs little more than encoding one.
_NEGLIGIBLE_ROWS: Final = 1_024
#: A range of so few rows is short if it has at most this many bytes.
_SHORT_RANGE_BYTES: Final = 256 * limits.KIB
#: A column is encoded in advance for this many long ranges after it was last read.
_READ_REFRESHES: Final = 32
#: Encoding a column gathers its values, and copies them once more.
_ENCODING_COPIES: Final = 2
#: The cache entries of this many replaced ranges are evicted together, because that looks at all entries of the node.
_EVICTED_TOGETHER: Final = 16
#: The room in the cache that a series needs for all its codes, if it also has a value of its own.
_CODED_SERIES_BYTES: Final = 400
#: The columns and labels by which the first dashboard is likely to choose series. A head that no query has tested gets
#: their codes once its series have so many rows each that coding them adds little to the cost of writing.
_USUAL_TESTS: Final = (("metric", None), ("labels", "instance"), ("labels", "job"), ("tags", "host"))
_CODED_ROWS_PER_SERIES: Final = 8


class BufferPublisher:
    """Creates the ranges of one shard copy. Use it under the maintenance lock."""

    __slots__ = ("_cache", "_labeled_sources", "_replaced_keys", "_tested", "reads")

    def __init__(self, cache: ColumnCache) -> None:
        self.reads = ColumnReads()
        self._cache = cache
        self._replaced_keys: set[object] = set()
        #: The object columns whose labels a query has needed in any head of this copy.
        self._labeled_sources: set[str] = set()
        #: What queries have tested in the last two heads.
        self._tested: list[set[tuple[str, str | None]]] = []

    def has_slow_work(self, ranges: Sequence[LiveRange], buffer: WriteBuffer) -> bool:
        """Return True if the next refresh of a buffer without a head will encode columns or evict cache entries."""
        rows = buffer.row_count - sum(live.segment.rows for live in ranges)
        for live in reversed(ranges):
            if not rows or not _should_join(live.segment.rows, rows, limits.SEGMENT_BLOCK_ROWS):
                break
            rows += live.segment.rows
        is_encoded = bool(self.reads.read_at) and not _is_short(rows, buffer)
        return is_encoded or len(self._replaced_keys) >= _EVICTED_TOGETHER

    def extend(
        self, ranges: Sequence[LiveRange], buffer: WriteBuffer, *, end: int, head_end: int, dead: BitMap, layout: Layout
    ) -> tuple[LiveRange, ...]:
        """Return the ranges that cover the buffer's ordinary rows up to ``end``, and then its head up to ``head_end``.

        The rows ``dead`` are deleted. ``ranges`` are those of the last refresh.
        """
        ordinary = self._extend_ordinary(ranges, buffer, end, layout)
        extended = [LiveRange(segment, _find_deletes(segment.block, dead), buffer) for segment in ordinary]
        if buffer.head is not None and head_end:
            earlier = {live.segment.key: live.deletes for live in ranges}
            for segment in self._extend_head(ranges, buffer.head, head_end, layout):
                deletes = _find_head_deletes(segment, dead, earlier.get(segment.key))
                extended.append(LiveRange(segment, deletes, buffer))
        return tuple(extended)

    def _extend_head(
        self, ranges: Sequence[LiveRange], head: SeriesHead, end: int, layout: Layout
    ) -> list[HeadSegment]:
        segments = [live.segment for live in ranges if isinstance(live.segment, HeadSegment)]
        first = segments[-1].rows_by_series.end if segments else 0
        while first < end:
            stop = min(end, first + HEAD_RANGE_ROWS_MAX)
            while segments and _should_join(segments[-1].rows, stop - first, HEAD_RANGE_ROWS_MAX):
                first = segments.pop().rows_by_series.first
            segments.append(HeadSegment(head, first=first, end=stop, layout=layout, cache=self._cache))
            first = stop
        # Each head registers all series again. Their labels are split as they arrive, and not by the next query.
        self._labeled_sources.update(head.labels.sources)
        for source in self._labeled_sources:
            head.labels.find_labels(source, head.series_count)
        self._extend_codes(head, layout)
        return segments

    def _extend_codes(self, head: SeriesHead, layout: Layout) -> None:
        """Code the new series for what queries have tested in this head or the one before it.

        A panel that had to do so would outgrow the event loop, and its plan would then stay on threads for a while.
        """
        if not any(tested is head.tested for tested in self._tested):
            self._tested = [*self._tested[-1:], head.tested]
        wanted = self._tested[0].union(self._tested[-1])
        if not wanted and head.row_count >= max(_CODED_ROWS_PER_SERIES * head.series_count, limits.SEGMENT_BLOCK_ROWS):
            sources = dict(layout.columns)
            wanted = {
                (sources[column], label)
                for column, label in _USUAL_TESTS
                if column in sources and (label is None or layout.types[sources[column]].kind is TypeKind.OBJECT)
            }
        # Codes that the cache cannot keep would be built from the start by every refresh.
        if _CODED_SERIES_BYTES * head.series_count <= self._cache.indexes.bytes_max:
            for source, label in sorted(wanted, key=str):
                find_codes(head, source, label, head.series_count, self._cache.indexes)

    def _extend_ordinary(
        self, ranges: Sequence[LiveRange], buffer: WriteBuffer, end: int, layout: Layout
    ) -> list[BufferedSegment]:
        segments = [live.segment for live in ranges if isinstance(live.segment, BufferedSegment)]
        first = segments[-1].block.end if segments else 0
        while first < end:
            stop = min(end, first + limits.SEGMENT_BLOCK_ROWS)
            replaced: list[BufferedBlock] = []
            while segments and _should_join(segments[-1].rows, stop - first, limits.SEGMENT_BLOCK_ROWS):
                replaced.insert(0, segments.pop().block)
                first = replaced[0].first
            block = BufferedBlock(buffer, first=first, end=stop, layout=layout, cache=self._cache, reads=self.reads)
            if replaced and block.keeps_indexes:
                block.indexes = replaced[0].indexes.copy()
            reads = [] if _is_short(block.row_count, buffer) else self._list_recent_reads()
            if reads and LEDGER.measure_pressure(_ENCODING_COPIES * block.raw_bytes) > CRITICAL_PRESSURE:
                reads = []  # A nearly full node leaves the encoding to the scans that need it.
            # A column that cannot be encoded must not hide the others. The scan that reads it gets the error.
            with suppress(Exception):
                block.encode_columns([read for read in reads if isinstance(read, str)], replaced=replaced)
                for derivation in (read for read in reads if not isinstance(read, str)):
                    block.complete_pieces(derivation, replaced=replaced)
            segments.append(BufferedSegment(block))
            first = stop
        return segments

    def _list_recent_reads(self) -> list[str | Derivation]:
        """Return the columns and derivations that scans have read lately, and forget the others."""
        reads = self.reads
        reads.read_at = {source: at for source, at in reads.read_at.copy().items() if reads.now - at < _READ_REFRESHES}
        reads.now += 1
        return list(reads.read_at)

    def replace(self, before: Sequence[LiveRange], after: Sequence[LiveRange]) -> set[object]:
        """Record that scans now read other ranges, and return the keys whose cache entries are to be evicted."""
        heads = {live.segment.head for live in after if isinstance(live.segment, HeadSegment)}
        self.reads.encoded_bytes = sum(map(_measure, after)) + sum(head.labels.held_bytes for head in heads)
        is_due = len(self._replaced_keys) >= _EVICTED_TOGETHER or bool(before and not after)
        kept = {live.segment.key for live in after}
        read = (live.segment.key for live in before if _measure(live) or live.deletes or _has_index(live))
        self._replaced_keys.update(key for key in read if key not in kept)
        earlier_heads = {live.segment.head for live in before if isinstance(live.segment, HeadSegment)}
        self._replaced_keys.update(head.identity for head in earlier_heads - heads)
        if not is_due:
            return set()
        evicted, self._replaced_keys = self._replaced_keys, set()
        return evicted


def _measure(live: LiveRange) -> int:
    """Return the memory that a range holds outside the node's caches."""
    segment = live.segment
    return segment.rows_by_series.held_bytes if isinstance(segment, HeadSegment) else segment.block.encoded_bytes


def _has_index(live: LiveRange) -> bool:
    return isinstance(live.segment, BufferedSegment) and live.segment.block.has_index


def _is_short(rows: int, buffer: WriteBuffer) -> bool:
    """Return True if a scan can encode the columns of so many of a buffer's rows without a noticeable delay."""
    return rows <= _NEGLIGIBLE_ROWS and rows * buffer.ordinary_bytes <= _SHORT_RANGE_BYTES * buffer.row_count


def _should_join(rows: int, later_rows: int, rows_max: int) -> bool:
    """Return True if a range is to be joined with the rows that follow it."""
    return rows <= max(_OUTWEIGHS * later_rows, _NEGLIGIBLE_ROWS) and rows + later_rows <= rows_max


def _find_deletes(block: BufferedBlock, dead: BitMap) -> BitMap | None:
    """Return the positions in the block of the buffer's rows ``dead``, or None if it has none of them."""
    if not dead.range_cardinality(block.first, block.end):
        return None
    return (dead & BitMap(range(block.first, block.end))).shift(-block.first)


def _find_head_deletes(segment: HeadSegment, dead: BitMap, earlier: BitMap | None) -> BitMap | None:
    """Return the positions in the segment of the buffer's rows ``dead``, given those of the last refresh."""
    rows = segment.rows_by_series
    first, end = FIRST_HEAD_ROW + rows.first, FIRST_HEAD_ROW + rows.end
    if dead.range_cardinality(first, end) == len(earlier or ()):
        return earlier
    is_dead: np.ndarray = np.zeros(rows.end, bool)
    is_dead[np.array((dead & BitMap(range(first, end))).to_array(), np.int64) - FIRST_HEAD_ROW] = True
    return BitMap(is_dead.take(rows.rows).nonzero()[0].tolist())
