"""Reads a few rows by their positions, value by value, as a lookup by key does.

A scan pays tens of microseconds for each block and column, and decodes whole chunks. The ten rows that an index finds
lie in ten blocks, so they are instead read in place, at a fraction of a microsecond for each value.

The caller first turns positions in segments into blocks with :func:`locate_rows`, and then calls :func:`fetch_column`
for each column. A *source* is the name under which a column is stored.

A segment here may also be a range of buffered rows, but not one of a *head*, in which a buffer keeps samples of time
series. ``spend_work`` and ``spend_bytes`` announce estimated nanoseconds, so that long work leaves the event loop.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from cratepy.resources.work_budget import spend_bytes, spend_work
from cratepy.storage.buffer.buffered_segment import BufferedSegment, SearchableSegment
from cratepy.storage.buffer.write_buffer import BufferBlock, WriteBuffer
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.read.lookup import open_cells
from cratepy.storage.rows.cells import CellReader, read_null
from cratepy.storage.segment.blocks import SYSTEM_TYPES, Layout
from cratepy.storage.segment.segment import Segment
from cratepy.storage.segment.stored_blocks import SegmentDamaged, StoredBlock
from cratepy.types.data_types import TypeKind

#: Rough times in nanoseconds: for locating a row or reading a plain value, and for a value that has to be put together.
_VALUE_NS: Final = 400
_COMPOSED_VALUE_NS: Final = 8_000
_COMPOSED_KINDS: Final = frozenset({TypeKind.ARRAY, TypeKind.OBJECT, TypeKind.JSONB, TypeKind.NUMERIC})
#: The bytes whose checksum is computed in a nanosecond.
_CHECKED_BYTES_PER_NS: Final = 4


class ShardView(NamedTuple):
    """The segments and buffered rows of a shard copy as of one refresh."""

    segments: Sequence[SearchableSegment]
    layout: Layout
    cache: ColumnCache
    #: Fails the shard copy on corruption and returns the error to raise.
    fail_as_corrupt: Callable[[SegmentDamaged], Exception]


#: A row's block and its position there, its shard, and its write buffer (or None) with its number in that.
LocatedRow = tuple[StoredBlock | BufferBlock, int, ShardView, WriteBuffer | None, int]
#: Some ascending positions in a segment, which may be those of deleted rows.
SegmentHits = tuple[ShardView, SearchableSegment, list[int]]


def can_fetch(source: str) -> bool:
    """Return False for a column that only a scan computes, such as ``_docid``."""
    return source[0] != "_" or source in SYSTEM_TYPES


def locate_rows(hits: Iterable[SegmentHits]) -> tuple[list[LocatedRow], int]:
    """Return the rows that are not deleted, and an estimate of their bytes. No segment may belong to a head."""
    rows: list[LocatedRow] = []
    size = 0
    for view, live, positions in hits:
        spend_work(_VALUE_NS * len(positions))
        segment, deletes = live.segment, live.deletes
        if deletes is not None:
            positions = [position for position in positions if position not in deletes]
        if isinstance(segment, Segment):
            starts, start, end, row_bytes = segment.starts, 0, 0, 0
            for position in positions:
                # The positions ascend, so the block is searched for only when they leave the current one.
                if position >= end:
                    index = bisect_right(starts, position) - 1
                    block, start, end = segment.blocks[index], starts[index], starts[index + 1]
                    row_bytes = block.expanded_bytes // block.row_count
                rows.append((block, position - start, view, None, 0))
                size += row_bytes
            # All blocks are in one mapped file, and reading a truncated one would crash the process.
            if positions:
                try:
                    block.file.check_size()
                except SegmentDamaged as error:
                    raise view.fail_as_corrupt(error) from error
        else:
            assert isinstance(segment, BufferedSegment)
            buffer, first = segment.block.buffer, segment.block.first
            rows += [(*buffer.locate(first + position), view, buffer, first + position) for position in positions]
            size += segment.block.raw_bytes * len(positions) // segment.rows
    return rows, size


def fetch_column(rows: Sequence[LocatedRow], source: str) -> list[Any]:
    """Return the SQL values of a column in rows whose shards agree about its type. Raises ShardFailed."""
    if not rows:
        return []
    # Any row's shard can tell the column's type, so this takes that of the first.
    view = rows[0][2]
    layout, is_system = view.layout, source in SYSTEM_TYPES
    spend_work(len(rows) * (_COMPOSED_VALUE_NS if layout.type_of(source).kind in _COMPOSED_KINDS else _VALUE_NS))
    values = []
    current: object = None
    read: CellReader = read_null
    try:
        for block, position, view, buffer, number in rows:
            if is_system and buffer is not None:
                # The buffer, and not its block, is asked for columns such as ``_version``.
                values.append(buffer.system_value(number, source))
                continue
            if block is not current:
                current, read = block, block.readers.get(source) or _open_reader(block, source, view.layout)
            values.append(read(position))
    except SegmentDamaged as error:
        raise view.fail_as_corrupt(error) from error
    # Older rows may have integers for what is now a double, or fewer digits after the point.
    return layout.widen(source, values)


def _open_reader(block: StoredBlock | BufferBlock, source: str, layout: Layout) -> CellReader:
    if isinstance(block, StoredBlock):
        # The first read of a column verifies its checksum.
        spend_bytes(_COMPOSED_VALUE_NS + block.unchecked_bytes(source) // _CHECKED_BYTES_PER_NS)
    return open_cells(block, source, layout)
