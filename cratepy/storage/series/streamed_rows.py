"""Reads the numbers of a stored block for a long range, straight from their packed form and past the caches.

A month of 400 series has a gigabyte of times and values. In the caches, they would only displace those of the last
hours, which every dashboard reads again and again.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.model.plan.expressions import Column
from cratepy.resources.work_budget import spend_work
from cratepy.storage.chunks.packed_numbers import append_range, take_ranges
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.series_directory import Stretches
from cratepy.storage.segment.stored_blocks import SegmentDamaged, StoredBlock
from cratepy.storage.series.sample_rows import Positions, StoredRows
from cratepy.storage.series.selectors import SeriesSelector
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BIGINT
from cratepy.types.fixed_width import to_numpy, unpack_booleans, unpack_validity

#: Rough times in nanoseconds for decompressing a chunk, and for unpacking a row of it.
_CHUNK_NS: Final = 150_000
_ROW_NS: Final = 6
#: The positions in the largest block that the format allows.
_ROW_NUMBERS: Final = np.arange(2**16)


def open_rows(block: LiveBlock, selector: SeriesSelector, selected: Stretches | None = None) -> StoredRows:
    """Return the rows of a block, which are streamed if the selector's period is long."""
    if selector.is_long and isinstance(block.stored, StoredBlock):
        return StreamedRows(block, selector.columns.sources, selected)
    return StoredRows(block, selector.columns.sources)


@dataclass(slots=True)
class StreamedRows(StoredRows):
    """The rows of a stored block, whose numbers and flags are not cached. Its methods raise ShardFailed."""

    #: The ascending stretches in which all positions lie, if a directory has selected the rows.
    selected: Stretches | None

    def numbers(self, column: Column, positions: Positions) -> tuple[np.ndarray, np.ndarray | None]:
        if column.type == BIGINT and (constant := self._read_from_directory(column, positions)) is not None:
            return to_numpy(constant)
        span, in_span = self._find_span(positions)
        found = self._read(column, [span])
        if found is None:
            return StoredRows.numbers(self, column, positions)
        values, is_valid = to_numpy(found)
        return values[in_span], None if is_valid is None else is_valid[in_span]

    def flags(self, column: Column, positions: Positions) -> np.ndarray | None:
        if not self.may_be_true(column):
            return None
        span, in_span = self._find_span(positions)
        found = self._read(column, [span])
        if found is None:
            return StoredRows.flags(self, column, positions)
        is_valid = unpack_validity(found)
        flags = unpack_booleans(found) if is_valid is None else unpack_booleans(found) & is_valid
        flags = flags[in_span]
        return flags if np.count_nonzero(flags) else None

    def list_ranges(self, stretches: Stretches) -> list[range]:
        """Return the positions of ascending stretches in a block without deleted rows. Neighbours are one range."""
        ranges: list[range] = []
        block_start = self.first_row
        for row, length in zip(stretches.first_rows.tolist(), stretches.lengths.tolist(), strict=True):
            append_range(ranges, row - block_start, row - block_start + length)
        return ranges

    def read_times(self, column: Column, stretches: Stretches, *, unit: int) -> np.ndarray:
        """Return the times of ascending stretches, divided by a unit. Those with a constant interval are computed."""
        _, first_rows, lengths, first_times, last_times, _ = stretches.table.tolist()
        directory = self.block.live.segment.directory
        assert directory is not None
        try:
            are_regular = directory.are_regular(first_rows)
        except SegmentDamaged as error:
            raise self.block.fail_as_corrupt(error) from error
        times: np.ndarray = np.empty(sum(lengths), np.int64)
        spend_work(_ROW_NS * len(times))
        for end, length, first, last in zip(accumulate(lengths), lengths, first_times, last_times, strict=True):
            interval, rest = divmod(last - first, max(length - 1, 1) * unit)
            if not are_regular or rest:
                stored, _ = self.numbers_in(column, self.list_ranges(stretches))
                np.floor_divide(stored, unit, out=times)
                break
            of_stretch = np.multiply(_ROW_NUMBERS[:length], interval, out=times[end - length : end])
            of_stretch += first // unit
        return times

    def numbers_in(self, column: Column, ranges: Sequence[range]) -> tuple[np.ndarray, np.ndarray | None]:
        """Do what :meth:`numbers` does for the result of :meth:`list_ranges`, without a position for each row."""
        found = self._read(column, ranges)
        if found is None:
            return StoredRows.numbers(self, column, take_ranges(np.arange(self.block.row_count), ranges))
        return to_numpy(found)

    def flags_in(self, column: Column, ranges: Sequence[range]) -> np.ndarray | None:
        """Do what :meth:`flags` does for the result of :meth:`list_ranges`."""
        whole = self.flags(column, None)
        if whole is None:
            return None
        flags = take_ranges(whole, ranges)
        return flags if np.count_nonzero(flags) else None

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
