"""Divides the refreshed rows of a write buffer into the few ranges that scans read.

Each range costs a query about as much as a segment does. The rows of a refresh therefore join the ranges before them
until the next one is several times as long, which keeps the number of ranges and of rewrites of a row logarithmic. A
refresh encodes the columns that recent scans have read, so that a dashboard does not wait for that.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from pyroaring import BitMap

from cratepy import limits
from cratepy.storage.buffer.buffered_segment import BufferedBlock, BufferedSegment, ColumnReads, LiveRange
from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.segment.blocks import Layout

#: A range stays as it is if it has more than this many times the rows that follow it.
_OUTWEIGHS: Final = 3
#: Encoding this many rows again costs little more than encoding one.
_NEGLIGIBLE_ROWS: Final = 1_024
#: A column is encoded in advance for this many refreshes after it was last read.
_READ_REFRESHES: Final = 32
#: The cache entries of this many replaced ranges are evicted together, because that looks at all entries of the node.
_EVICTED_TOGETHER: Final = 16


class BufferPublisher:
    """Creates the ranges of one shard copy. Use it under the maintenance lock."""

    __slots__ = ("_cache", "_replaced_keys", "reads")

    def __init__(self, cache: ColumnCache) -> None:
        self.reads = ColumnReads()
        self._cache = cache
        self._replaced_keys: set[object] = set()

    def extend(
        self, ranges: Sequence[LiveRange], buffer: WriteBuffer, *, end: int, dead: BitMap, layout: Layout
    ) -> tuple[LiveRange, ...]:
        """Return the ranges that cover the buffer's rows up to ``end``, of which the rows ``dead`` are deleted.

        ``ranges`` are those of the last refresh.
        """
        segments = [live.segment for live in ranges]
        first = segments[-1].block.end if segments else 0
        while first < end:
            stop = min(end, first + limits.SEGMENT_BLOCK_ROWS)
            replaced: list[BufferedBlock] = []
            while segments and _should_join(segments[-1].rows, stop - first):
                replaced.insert(0, segments.pop().block)
                first = replaced[0].first
            block = BufferedBlock(buffer, first=first, end=stop, layout=layout, cache=self._cache, reads=self.reads)
            # A column that cannot be encoded must not hide the others. The scan that reads it gets the error.
            with suppress(Exception):
                block.encode_columns(self._list_recent_reads(), replaced=replaced)
            segments.append(BufferedSegment(block))
            first = stop
        return tuple(LiveRange(segment, _find_deletes(segment.block, dead)) for segment in segments)

    def _list_recent_reads(self) -> list[str]:
        """Return the columns that scans have read lately, and forget the others."""
        reads = self.reads
        reads.read_at = {source: at for source, at in reads.read_at.copy().items() if reads.now - at < _READ_REFRESHES}
        reads.now += 1
        return list(reads.read_at)

    def replace(self, before: Sequence[LiveRange], after: Sequence[LiveRange]) -> set[object]:
        """Record that scans now read other ranges, and return the keys whose cache entries are to be evicted."""
        self.reads.encoded_bytes = sum(live.segment.block.encoded_bytes for live in after)
        kept = {live.segment.key for live in after}
        read = (live.segment.key for live in before if live.segment.block.encoded_bytes or live.deletes)
        self._replaced_keys.update(key for key in read if key not in kept)
        if after and len(self._replaced_keys) < _EVICTED_TOGETHER:
            return set()
        evicted, self._replaced_keys = self._replaced_keys, set()
        return evicted


def _should_join(rows: int, later_rows: int) -> bool:
    """Return True if a range is to be joined with the rows that follow it."""
    return rows <= max(_OUTWEIGHS * later_rows, _NEGLIGIBLE_ROWS) and rows + later_rows <= limits.SEGMENT_BLOCK_ROWS


def _find_deletes(block: BufferedBlock, dead: BitMap) -> BitMap | None:
    """Return the positions in the block of the buffer's rows ``dead``, or None if it has none of them."""
    if not dead.range_cardinality(block.first, block.end):
        return None
    return (dead & BitMap(range(block.first, block.end))).shift(-block.first)
