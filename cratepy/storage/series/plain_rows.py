"""Tests a selector on rows whose series no head or directory knows, such as those of an INSERT in the write buffer.

A test is evaluated once for each value of a block's dictionary. For ``up{pod="a"}``, the metric comes first, and the
pod is then extracted only from the rows that are left.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import reduce
from itertools import islice
from typing import Final

import msgspec
import numpy as np

from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.resources.work_budget import spend_work
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.series.sample_rows import Positions
from cratepy.storage.series.selectors import SeriesCondition, SeriesSelector, UndecidedCondition, ValueTest
from cratepy.storage.series.series_selection import SegmentSeries
from cratepy.types.data_types import TEXT

#: Rough times in nanoseconds: for the bounds of a block, for a test of any rows, and for each of those.
_BOUNDS_NS: Final = 1_000
_TEST_NS: Final = 12_000
_ROW_NS: Final = 2
#: The most intervals of passing codes that are tested by comparison, which is twenty times as fast as a table lookup.
_INTERVALS_MAX: Final = 8
#: The memory of a cache entry beyond its data.
_ENTRY_BYTES: Final = 512


class Candidates(msgspec.Struct, frozen=True):
    """The rows of a block that may match a selector."""

    positions: Positions = None
    #: The conditions that all of them are known to satisfy, as a mask.
    decided: int = 0
    #: True if all of them are known to be in the period.
    are_in_period: bool = False


def list_candidates(
    live: SearchableSegment, series: SegmentSeries | None, selector: SeriesSelector, layout: Layout
) -> dict[int, Candidates]:
    """Return by block the stored rows that a segment's directory has left, or else those that its statistics leave."""
    if series is None:
        spend_work(_BOUNDS_NS * len(live.segment.blocks))
        return dict.fromkeys(live.segment.matching_blocks(_list_ranges(live, selector, layout), layout), Candidates())
    if not series.has_times:
        return {}
    located = series.locate_rows()
    are_in_period = located.are_all_times_selected and series.time_source == selector.columns.time_source
    return {
        index: Candidates(positions, series.decided, are_in_period) for index, positions in located.positions.items()
    }


def _list_ranges(live: SearchableSegment, selector: SeriesSelector, layout: Layout) -> list[ColumnRange]:
    """Return the period, and the values that the selector lists for the segment's own columns."""
    ranges = [selector.period]
    required = [test for options in selector.filters if len(options) == 1 for test in options[0]]
    for test in (*selector.tests, *required):
        source = _find_source(test, layout)
        if test.values and source is not None and live.segment.blocks[0].has(source):
            ranges.append(ColumnRange(source, min(test.values), max(test.values), False, test.values))
    return ranges


def select_rows(block: LiveBlock, stored: Candidates, selector: SeriesSelector) -> Candidates | None:
    """Return the live ones among some stored rows that pass all that can be tested, or None if there are none.

    Raises UndecidedCondition if one of the selector's filters cannot be tested.
    """
    positions = None if stored.positions is None else block.live_positions(stored.positions)
    decided = stored.decided
    for condition in selector.list_conditions(lambda _: None):
        if positions is not None and not len(positions):
            return None
        if condition.bits & decided or not condition.options:
            continue
        spend_work(_TEST_NS + _ROW_NS * (block.row_count if positions is None else len(positions)))
        passes = mask_condition(block, positions, condition)
        if passes is not None:
            positions = _keep(positions, passes)
            decided |= condition.bits
        elif condition.bits & selector.filter_conditions:
            raise UndecidedCondition
    if not stored.are_in_period and (positions is None or len(positions)):
        positions = _keep_period(block, positions, selector)
    if positions is not None and not len(positions):
        return None
    return Candidates(positions, decided, are_in_period=True)


def _keep_period(block: LiveBlock, positions: Positions, selector: SeriesSelector) -> Positions:
    source = selector.columns.time_source
    chunk = block.chunk_metadata(source)
    if chunk is not None and not chunk.null_count and not block.layout.widenings:
        if isinstance(chunk.minimum, int) and isinstance(chunk.maximum, int):
            if selector.covers(chunk.minimum, chunk.maximum):
                return positions
    times, is_valid = block.numbers(source, positions)
    spend_work(_TEST_NS + _ROW_NS * len(times))
    passes = selector.mask_times(times)
    return _keep(positions, passes if is_valid is None else passes & is_valid)


def _keep(positions: Positions, passes: np.ndarray) -> Positions:
    kept = passes.nonzero()[0]
    if len(kept) == len(passes):
        return positions
    return kept.astype(np.uint16) if positions is None else positions[kept]


def _find_source(test: ValueTest, layout: Layout) -> str | None:
    """Return the column or sub-column that a test reads, or None if its label holds numbers or is not declared."""
    if test.label is None:
        return test.source
    source = subcolumn_path(test.source, test.label)
    return source if layout.types.get(source) == TEXT else None


# --- from values to rows ---------------------------------------------------------------------------------------------


def mask_condition(block: LiveBlock, positions: np.ndarray | None, condition: SeriesCondition) -> np.ndarray | None:
    """Return a mask of the rows at ``positions`` (all if None) that satisfy a condition, or None if that is unknown."""
    option_masks = []
    for tests in condition.options:
        test_masks = []
        for test in tests:
            mask = _mask_test(block, positions, test)
            if mask is None:
                return None
            test_masks.append(mask)
        option_masks.append(reduce(np.logical_and, test_masks))
    passes: np.ndarray = reduce(np.logical_or, option_masks)
    return passes


def _mask_test(block: LiveBlock, positions: np.ndarray | None, test: ValueTest) -> np.ndarray | None:
    """Return a mask of the rows at ``positions`` (all if None) that pass a test, or None if that is unknown."""
    source = _find_source(test, block.layout)
    if source is None:
        return None
    if positions is not None and block.should_extract(source, positions):
        # A few objects are left, and the key is taken from only those.
        return test.evaluate(block.extract(source, positions))
    codes = block.codes(source)
    if codes is None or codes.dictionary is None:
        # The column has no dictionary, so each row counts as a value.
        return test.evaluate(block.column(source, positions))

    values = codes.dictionary
    if test.name is None:
        passes = test.evaluate(values)
    else:
        passes = block.compute_cached(source, test.name, lambda: (test.evaluate(values), len(values) + _ENTRY_BYTES))
    if passes is None:
        return None
    row_codes = codes.numbers if positions is None else codes.numbers[positions]
    mask = mask_codes(passes, row_codes)
    return np.ones(len(row_codes), bool) if mask is None else mask


def mask_codes(passes: np.ndarray, row_codes: np.ndarray) -> np.ndarray | None:
    """Return a mask of the rows whose code passes, or None if every code does. ``passes`` has a flag for each code."""
    intervals = list(islice(_find_true_intervals(passes.tobytes()), _INTERVALS_MAX + 1))
    if intervals == [range(len(passes))]:
        return None
    if len(intervals) > _INTERVALS_MAX:
        return passes.take(row_codes)
    mask = None
    for interval in intervals:
        if len(interval) == 1:
            is_inside = row_codes == interval.start
        else:
            # Codes are unsigned. One below the start wraps around to a large number, so this tests both ends.
            is_inside = row_codes - row_codes.dtype.type(interval.start) <= len(interval) - 1
        mask = is_inside if mask is None else np.logical_or(mask, is_inside, out=mask)
    return np.zeros(len(row_codes), bool) if mask is None else mask


def _find_true_intervals(flags: bytes) -> Iterator[range]:
    """Yield the indexes of each run of true flags. For 0, 1, 1, 0, 1, these are ``range(1, 3)`` and ``range(4, 5)``."""
    flags += b"\0"
    start = flags.find(1)
    while start >= 0:
        end = flags.find(0, start)
        yield range(start, end)
        start = flags.find(1, end)
