"""Reads the numbers of a stored block for a long range, straight from their packed form.

The block itself is never cached. A small selector keeps its own stretches in the cache, and a large one only the places
of staleness markers (:mod:`cratepy.storage.series.reading_modes`).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from functools import partial
from itertools import accumulate
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.model.plan.expressions import Column
from cratepy.resources.work_budget import spend_work
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.chunks.packed_numbers import Planes, append_range, take_ranges, unpack_small_steps
from cratepy.storage.chunks.packing import Numbers, Section, unpack_range_bits
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.series_directory import Stretches
from cratepy.storage.segment.stored_blocks import SegmentDamaged, StoredBlock
from cratepy.storage.series.reading_modes import ReadingMode
from cratepy.storage.series.sample_rows import Positions, StoredRows
from cratepy.storage.series.selectors import SeriesSelector
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BIGINT, DOUBLE
from cratepy.types.fixed_width import to_numpy, unpack_booleans

#: Rough times in nanoseconds for decompressing a chunk, and for unpacking a row of it.
_CHUNK_NS: Final = 150_000
_ROW_NS: Final = 6
#: The positions in the largest block that the format allows.
_ROW_NUMBERS: Final = np.arange(2**16)
#: The times of up to this many stretches of a block are computed one by one. More are unpacked together.
_FEW_STRETCHES: Final = 64
#: The memory of a cache entry beyond its arrays, and that of each stretch in it.
_ENTRY_BYTES: Final = 1_024
_STRETCH_BYTES: Final = 88

#: The values of some rows, and which of them are not NULL (None if all).
_Values = tuple[np.ndarray, np.ndarray | None]


def open_rows(
    block: LiveBlock, selector: SeriesSelector, mode: ReadingMode, selected: Stretches | None = None
) -> StoredRows:
    """Return the rows of a block for reading in a mode. ``selected`` are its stretches, if a directory has any."""
    is_cached = mode is not ReadingMode.CACHE_NOTHING
    is_whole = mode is ReadingMode.CACHE_BLOCKS or (is_cached and selected is None)
    if is_whole or not isinstance(block.stored, StoredBlock):
        return StoredRows(block, selector.columns.sources)
    return StreamedRows(block, selector.columns.sources, selected, is_cached)


class _CachedStretches(NamedTuple):
    """One column of a block's selected stretches. They are whole, so they serve a panel whose period has moved."""

    values: np.ndarray
    is_valid: np.ndarray | None
    #: The first row of each range of adjacent stretches, and how many rows before it are not selected.
    starts: list[int]
    skipped: list[int]

    def take_rows(self, rows: np.ndarray) -> _Values:
        places: np.ndarray = rows - np.take(self.skipped, np.searchsorted(self.starts, rows, side="right") - 1)
        return self.values[places], None if self.is_valid is None else self.is_valid[places]

    def take_ranges(self, ranges: Sequence[range]) -> _Values:
        places: list[range] = []
        for rows in ranges:
            skipped = self.skipped[bisect_right(self.starts, rows.start) - 1]
            append_range(places, rows.start - skipped, rows.stop - skipped)
        return take_ranges(self.values, places), None if self.is_valid is None else take_ranges(self.is_valid, places)


@dataclass(slots=True)
class StreamedRows(StoredRows):
    """The rows of a stored block, of which only the wanted ones are unpacked. Its methods raise ShardFailed."""

    #: The ascending stretches in which all positions lie, if a directory has selected the rows.
    selected: Stretches | None
    #: True if the numbers of those stretches are kept in the column cache.
    is_cached: bool

    def numbers(self, column: Column, positions: Positions) -> _Values:
        if column.type == BIGINT and (constant := self._read_from_directory(column, positions)) is not None:
            return to_numpy(constant)
        if (cached := self._read_cached(column)) is not None:
            rows = self.block.selection if positions is None else self.block.stored_positions(positions)
            return (cached.values, cached.is_valid) if rows is None else cached.take_rows(rows)
        span, in_span = self._find_span(positions)
        found = self._read(column, [span])
        if found is None:
            return StoredRows.numbers(self, column, positions)
        values, is_valid = to_numpy(found)
        return values[in_span], None if is_valid is None else is_valid[in_span]

    def flags(self, column: Column, positions: Positions) -> np.ndarray | None:
        if not self.may_be_true(column):
            return None
        flags: np.ndarray = np.zeros(self.block.row_count, np.bool_)
        flags[self.list_flagged(column)] = True
        if positions is not None:
            flags = flags[positions]
        return flags if np.count_nonzero(flags) else None

    def list_flagged(self, column: Column) -> np.ndarray:
        """Return the ascending positions at which a boolean column is true. Markers are rare, so they are cached."""

        def find_flagged() -> tuple[np.ndarray, int]:
            span, in_span = self._find_span(None)
            found = self._read(column, [span])
            if found is None:
                found = self.block.column_once(self.sources[column.id])
                in_span = slice(None)
            flagged = unpack_booleans(found.fill_null(False))[in_span].nonzero()[0]
            return flagged, flagged.nbytes + _ENTRY_BYTES

        return self.block.compute_cached(self.sources[column.id], "flagged", find_flagged)

    def list_ranges(self, stretches: Stretches) -> list[range]:
        """Return the stored rows of ascending stretches. Neighbours are one range."""
        ranges: list[range] = []
        block_start = self.first_row
        first_rows, lengths = stretches.table[1:3].tolist()
        for row, length in zip(first_rows, lengths, strict=True):
            append_range(ranges, row - block_start, row - block_start + length)
        return ranges

    def prepare_numbers(self, column: Column, ranges: Sequence[range]) -> Callable[[], _Values]:
        """Return a function that does what :meth:`numbers` does for ranges of a block without deleted rows."""
        if (cached := self._read_cached(column)) is not None:
            return partial(cached.take_ranges, ranges)
        return partial(self._unpack, column, ranges, self._open_packed(column) if column.type == DOUBLE else None)

    def fill_times(self, times: np.ndarray, column: Column, stretches: Stretches, *, unit: int) -> None:
        """Fill an array with the times of ascending stretches, divided by a unit. The block has no deleted rows."""
        spend_work(_ROW_NS * len(times))
        if len(stretches) <= _FEW_STRETCHES:
            if self._fill_regular_times(times, stretches, unit):
                return
            if not self.is_cached and self._fill_times_from_steps(times, column, stretches, unit):
                return
        stored, _ = self.prepare_numbers(column, self.list_ranges(stretches))()
        np.floor_divide(stored, unit, out=times)

    def _fill_regular_times(self, times: np.ndarray, stretches: Stretches, unit: int) -> bool:
        """Compute the times from the directory alone. Return False unless each stretch has a constant interval."""
        _, first_rows, lengths, first_times, last_times, _ = stretches.table.tolist()
        directory = self.block.live.segment.directory
        assert directory is not None
        try:
            if not directory.are_regular(first_rows):
                return False
        except SegmentDamaged as error:
            raise self.block.fail_as_corrupt(error) from error
        for end, length, first, last in zip(accumulate(lengths), lengths, first_times, last_times, strict=True):
            interval, rest = divmod(last - first, max(length - 1, 1) * unit)
            if rest:
                return False
            of_stretch = np.multiply(_ROW_NUMBERS[:length], interval, out=times[end - length : end])
            of_stretch += first // unit
        return True

    def _fill_times_from_steps(self, times: np.ndarray, column: Column, stretches: Stretches, unit: int) -> bool:
        """Add the stored differences to the directory's first times. Return False if the chunk has another form."""
        match self._open_packed(column):
            case ColumnChunk(encoding=Encoding.PLAIN), [Numbers(width=8, values=Planes() as packed)]:
                spend_work(_CHUNK_NS)
            case _:
                return False
        _, first_rows, lengths, first_times, _, gap_bits = stretches.table.tolist()
        block_start = self.first_row
        without_last_rows = [
            range(row - block_start, row - block_start + length - 1)
            for row, length in zip(first_rows, lengths, strict=True)
        ]
        steps = unpack_small_steps(packed, without_last_rows, step_bits=max(gap_bits))
        if steps is None:
            return False
        # Steps of whole milliseconds are added as such, which saves a multiplication and a division of each time.
        step_unit = 1 if packed.factor % unit else unit
        start = 0
        for number, (length, first) in enumerate(zip(lengths, first_times, strict=True)):
            of_stretch = times[start : start + length]
            of_stretch[1:] = steps[start - number : start - number + length - 1]
            if packed.factor != step_unit:
                of_stretch *= packed.factor // step_unit
            of_stretch[0] = first // step_unit
            np.add.accumulate(of_stretch, out=of_stretch)
            start += length
        if step_unit != unit:
            times //= unit
        return True

    def _open_packed(self, column: Column) -> tuple[ColumnChunk, list[Section]] | None:
        stored = self.block.stored
        assert isinstance(stored, StoredBlock)
        try:
            return stored.open_packed(self.sources[column.id], arrow_type(column.type))
        except SegmentDamaged as error:
            raise self.block.fail_as_corrupt(error) from error

    def _unpack(
        self, column: Column, ranges: Sequence[range], doubles: tuple[ColumnChunk, list[Section]] | None
    ) -> _Values:
        """Return ranges of a column. If it is given as packed doubles, they need no Arrow array on their way."""
        if doubles is not None:
            spend_work(_CHUNK_NS + _ROW_NS * sum(map(len, ranges)))
            if (unpacked := unpack_range_bits(*doubles, ranges, width=8)) is not None:
                bits, is_valid = unpacked
                return bits.view(np.float64), None if is_valid is None or is_valid.all() else is_valid
        found = self._read(column, ranges)
        if found is None:
            return StoredRows.numbers(self, column, take_ranges(np.arange(self.block.row_count), ranges))
        return to_numpy(found)

    def _read_cached(self, column: Column) -> _CachedStretches | None:
        """Return a column of all selected stretches through the cache, or None if it is not to be cached."""
        selected = self.selected
        if not self.is_cached or selected is None:
            return None

        def unpack() -> tuple[_CachedStretches | None, int]:
            ranges = self.list_ranges(selected)
            found = self._read(column, ranges)
            if found is None:
                return None, _ENTRY_BYTES
            values, is_valid = to_numpy(found)
            values = values.copy()  # It may be a small view of a large array.
            values.flags.writeable = False
            skipped = [rows.stop - end for rows, end in zip(ranges, accumulate(map(len, ranges)), strict=True)]
            size = (values.itemsize + (is_valid is not None)) * len(values) + _STRETCH_BYTES * len(selected)
            return _CachedStretches(values, is_valid, [rows.start for rows in ranges], skipped), size + _ENTRY_BYTES

        return self.block.compute_cached(self.sources[column.id], ("stretches", selected.first_rows.tobytes()), unpack)

    def _read_from_directory(self, column: Column, positions: Positions) -> pa.Array | None:
        """Return a column that is constant in each series, such as its id, or None if the block has to be read."""
        directory = self.block.live.segment.directory
        if directory is None or self.selected is None or positions is None:
            return None
        block_rows: np.ndarray = self.selected.first_rows - self.first_row
        series = self.selected.series[block_rows.searchsorted(self.block.stored_positions(positions), side="right") - 1]
        try:
            listed = directory.find_column(self.sources[column.id], self.block.layout)
            return None if listed is None else listed.take_values(listed.read_codes()[series])
        except SegmentDamaged as error:
            raise self.block.fail_as_corrupt(error) from error

    def _find_span(self, positions: Positions) -> tuple[range, np.ndarray | slice]:
        """Return the range of stored rows that has some live rows, and their places in that range."""
        rows = self.block.selection if positions is None else self.block.stored_positions(positions)
        if rows is None:
            return range(self.block.row_count), slice(None)
        if not len(rows):
            return range(1), rows
        span = range(int(rows.min()), int(rows.max()) + 1)
        return span, rows - span.start

    def _read(self, column: Column, ranges: Sequence[range]) -> pa.Array | None:
        """Return ranges of stored rows, or None if the column has been added or widened since they were written."""
        stored = self.block.stored
        assert isinstance(stored, StoredBlock)
        source = self.sources[column.id]
        if not stored.has(source):
            return None
        spend_work(_CHUNK_NS + _ROW_NS * sum(map(len, ranges)))
        try:
            found = stored.read_ranges(source, ranges)
        except SegmentDamaged as error:
            raise self.block.fail_as_corrupt(error) from error
        return found if found.type == arrow_type(column.type) else None
