"""Goes from a segment's directory straight to the runs of a selector's series.

The directory knows the *stretch* of each series in each block, so no key is read and no row is tested, except for its
time at the ends of the period. A stretch stays adjacent if rows of it are deleted, and only becomes shorter.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Sequence
from functools import partial
from typing import Final

import msgspec
import numpy as np

from cratepy.resources.work_budget import spend_bytes, spend_work
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.series_directory import STRING, SeriesDirectory, Stretches, expand_ranges
from cratepy.storage.series.reading_modes import ReadingMode
from cratepy.storage.series.runs import KnownSeries, Runs, count_kept_rows, make_known_runs
from cratepy.storage.series.selectors import SeriesCondition, SeriesSelector, is_read_as_text
from cratepy.storage.series.series_selection import SegmentSeries
from cratepy.storage.series.streamed_rows import StreamedRows, open_rows
from cratepy.types.memory_checks import reserve

#: Rough times in nanoseconds: for a block, for sorting a stretch, and for listing a row and testing its time.
_BLOCK_NS: Final = 20_000
_STRETCH_NS: Final = 150
_ROW_NS: Final = 10
#: The memory of a block's cached stretches beyond their table.
_BLOCK_BYTES: Final = 400


class BlockStretches(msgspec.Struct, frozen=True):
    """The stretches of the selected series in one block, in the order of their rows."""

    index: int
    stretches: Stretches
    first_time: int
    last_time: int
    row_count: int
    #: The times from the first to the last row of each stretch, added up.
    total_time: int


def search_directory(live: SearchableSegment, selector: SeriesSelector, layout: Layout) -> SegmentSeries | None:
    """Return the series that pass what a segment's directory can decide of a selector, or None if it has none."""
    directory = live.segment.directory
    if directory is None:
        return None
    series = SegmentSeries(live, directory, layout, (selector.period,))
    if series.has_times:
        series.select(selector.list_conditions(partial(_list_keys, directory, layout)))
    return series


def _list_keys(directory: SeriesDirectory, layout: Layout, source: str) -> dict[str, bool] | None:
    entries = directory.list_labels(source)
    if entries is None:
        return None
    return {key: entry.type == STRING and is_read_as_text(source, key, layout) for key, entry in entries.items()}


def list_stretches(
    live: SearchableSegment, selector: SeriesSelector, layout: Layout
) -> dict[int, BlockStretches] | None:
    """Return the stretches that may have selected times by their blocks, or None if the rows have to be tested."""
    directory = live.segment.directory
    time = None if directory is None else directory.find_time(layout)
    if directory is None or time is None or time.source != selector.columns.time_source:
        return None
    if selector.may_read_widened(layout):
        return None
    if not selector.overlaps(time.minimum, time.maximum):
        return {}
    for source in selector.columns.series_sources:
        if not directory.is_constant(source, layout):
            return None
    selection = SegmentSeries(live, directory, layout, ())
    if selector.tests and selection.is_passed_by_none(selector.tests[0]):
        return {}  # For example, the metric is in another table.
    conditions = selector.list_conditions(partial(_list_keys, directory, layout))
    if selector.filters:
        blocks, _ = _find_stretches(selection, conditions, None)  # A view's conditions have no names.
    else:
        # The entry serves later queries too, which ask for other times.
        name = ("stretches", *[condition.name for condition in conditions])
        blocks = directory.file.cached(name, partial(_find_stretches, selection, conditions, name))
    if blocks is None:
        return None
    return {block.index: block for block in blocks if selector.overlaps(block.first_time, block.last_time)}


def _find_stretches(
    selection: SegmentSeries, conditions: Sequence[SeriesCondition], name: Hashable
) -> tuple[list[BlockStretches] | None, int]:
    """Return the stretches of the series that pass, or None if a condition is undecided, and their size in bytes."""
    name_bytes = len(str(name))
    if not selection.select_by_all(conditions):
        return None, name_bytes
    table = selection.stretches.table
    count = table.shape[1]
    spend_bytes(_STRETCH_NS * count)
    if count > 1:
        table = table[:, Stretches(table).first_rows.argsort()]
    # The stretches of one block are adjacent now.
    first_rows = Stretches(table).first_rows.data
    block_starts = selection.live.segment.starts
    blocks = []
    first = 0
    while first < count:
        spend_bytes(_BLOCK_NS)
        index = bisect_right(block_starts, first_rows[first]) - 1
        end = bisect_left(first_rows, block_starts[index + 1], first)
        in_block = Stretches(table[:, first:end])
        lengths, first_times, last_times = in_block.table[2:5].tolist()
        total_time = sum(last_times) - sum(first_times)
        blocks.append(BlockStretches(index, in_block, min(first_times), max(last_times), sum(lengths), total_time))
        first = end
    return blocks, name_bytes + table.nbytes + _BLOCK_BYTES * len(blocks)


def read_stretches(
    block: LiveBlock, selected: BlockStretches, selector: SeriesSelector, mode: ReadingMode
) -> Runs | None:
    """Return a run for each of a block's stretches that has live rows in the period, or None if none has."""
    spend_work(_BLOCK_NS)
    stretches = selected.stretches
    has_all_times = selector.covers(selected.first_time, selected.last_time)
    if not has_all_times and len(stretches) > 1:
        overlaps = (stretches.first_times <= selector.last_time) & (stretches.last_times >= selector.first_time)
        stretches = stretches.take(overlaps)
        if not len(stretches):
            return None
    rows = open_rows(block, selector, mode, selected.stretches)
    if not has_all_times and block.selection is None and isinstance(rows, StreamedRows):
        stretches = _cut_to_period(rows, stretches, selector)
        if not len(stretches):
            return None
        has_all_times = True
    known = KnownSeries(stretches.series, block.layout.types)
    lengths = stretches.lengths
    if has_all_times and block.selection is None:
        return Runs(rows, None, lengths.cumsum() - lengths, lengths, known, stretches)

    first_positions: np.ndarray = stretches.first_rows - rows.first_row
    if block.selection is not None:
        # Positions count only live rows. If the stored row 0 is deleted, the stored row 5 has the position 4.
        ends = block.selection.searchsorted(first_positions + lengths)
        first_positions = np.asarray(block.selection.searchsorted(first_positions))
        lengths = ends - first_positions
    positions = expand_ranges(first_positions, lengths)
    spend_work(_ROW_NS * len(positions))
    if not has_all_times and len(positions):
        times, _ = rows.numbers(selector.columns.time, positions)
        kept = selector.mask_times(times).nonzero()[0]
        positions = positions[kept]
        lengths = count_kept_rows(kept, lengths)
    if not len(positions):
        return None
    runs = make_known_runs(rows, positions.astype(np.uint16), lengths, known)
    reserve("a PromQL query", 0, work_bytes=runs.held_bytes)
    return runs


def _cut_to_period(rows: StreamedRows, stretches: Stretches, selector: SeriesSelector) -> Stretches:
    """Return what the period leaves of a block's stretches. Unlike positions, this takes no memory for each row."""
    times: np.ndarray = np.empty(stretches.lengths.sum(), np.int64)
    rows.fill_times(times, selector.columns.time, stretches, unit=1)
    starts = stretches.lengths.cumsum() - stretches.lengths
    skipped = np.add.reduceat(times < selector.first_time, starts, dtype=np.int32)
    lengths = np.add.reduceat(times <= selector.last_time, starts, dtype=np.int32) - skipped
    first_times = times.take(starts + skipped, mode="clip")
    last_times = times.take(starts + skipped + lengths - 1, mode="clip")
    table = [stretches.series, stretches.first_rows + skipped, lengths, first_times, last_times, stretches.gap_bits]
    return Stretches(np.array(table)).take(lengths > 0)
