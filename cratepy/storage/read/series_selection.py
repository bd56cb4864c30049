"""Evaluates conditions on a segment's directory of series, and finds the rows of the series that pass.

A condition is tested once for each distinct value, or its values are looked up. The posting lists of the values that
pass are then intersected, the shortest first, so that of a long list only the pages near the remaining series are read.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from operator import itemgetter
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy import limits
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.operations import ColumnRange
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.series_directory import (
    NO_NUMBERS,
    DirectoryColumn,
    SeriesDirectory,
    Stretches,
    expand_ranges,
)
from cratepy.work_budget import spend_work

#: The remaining series are tested by their codes, if several posting lists hold more than one series in this many.
_CODED_SHARE: Final = 8
#: Rough times in nanoseconds: for a condition in a directory, for looking up a value, and for listing a row.
_CONDITION_NS: Final = 30_000
_LOOKUP_NS: Final = 3_000
_ROW_NS: Final = 4
#: The time in nanoseconds for listing any rows of a block, and the memory of its cached place.
_BLOCK_NS: Final = 10_000
_BLOCK_BYTES: Final = 600
#: The memory of a listed value in the name of a cache entry.
_VALUE_BYTES: Final = 150
#: Python places this many stretches as fast as the calls of NumPy start.
_FEW_STRETCHES: Final = 64
#: The memory of a stretch whose positions are not listed yet, as a slice and in arrays.
_SLICE_BYTES: Final = 128
_STRETCH_BYTES: Final = 16
#: The positions of a stretch are a slice of these. NumPy indexes twice as fast with this type as with a smaller one.
_POSITIONS: Final[np.ndarray] = np.arange(2**16)
_POSITIONS.setflags(write=False)

#: Returns a mask of the values that pass, or None if it cannot tell. They are as stored or as executed, or NULL.
Evaluate = Callable[[pa.Array], np.ndarray | None]


class ValueTest(msgspec.Struct, frozen=True, kw_only=True):
    """A condition on one column or sub-column."""

    source: str
    evaluate: Evaluate
    #: If set, ``source`` is an object column, and the text of this label is tested.
    label: str | None = None
    #: If set, exactly these values pass, and NULL does not.
    values: frozenset[Any] | None = None
    #: No value outside these inclusive bounds passes.
    minimum: Any = None
    maximum: Any = None
    #: If set, tests with this name always give the same results, so those are cached.
    name: Hashable = None


Options = Sequence[Sequence[ValueTest]]


class SeriesCondition(msgspec.Struct, frozen=True):
    """Holds if all tests of one of the ``options`` do. ``bits`` are the caller's name for it in a mask."""

    bits: int
    options: Options
    #: If set, it has no options of its own. This returns those for a directory, or None if that cannot decide it.
    find_options: Callable[[SeriesDirectory, Layout], Options | None] | None = None


class _Matches(msgspec.Struct, frozen=True):
    """The ascending indexes of the values that pass a test, or that fail it if NULL passes, and their posting lists."""

    column: DirectoryColumn
    is_negated: bool
    indexes: np.ndarray
    starts: np.ndarray
    ends: np.ndarray
    series_count: int


class _Place(msgspec.Struct, frozen=True):
    """The stretches in one block."""

    index: int
    first_time: int
    last_time: int
    row_count: int
    #: The ascending stored positions, a function that lists them, or None for all rows of the block.
    positions: np.ndarray | Callable[[], np.ndarray] | None


class SegmentSeries:
    """The series that a scan selects from a segment with a directory. Its methods raise SegmentDamaged."""

    def __init__(
        self, live: SearchableSegment, directory: SeriesDirectory, layout: Layout, ranges: Sequence[ColumnRange]
    ) -> None:
        """Select all series. Of the ``ranges``, only that of the directory's time counts."""
        self.live, self.directory, self.layout = live, directory, layout
        self.time = time = directory.find_time(layout)
        #: The ascending numbers of the selected series, or None for all.
        self.series: np.ndarray | None = None
        #: The conditions that all of those satisfy, as a mask.
        self.decided = 0
        #: The first and the last time of the selected rows.
        self.low, self.high = (-(2**63), 2**63 - 1) if time is None else (time.minimum, time.maximum)
        self.has_all_times, self.is_reduced = True, False
        self._stretches: Stretches | None = None
        #: The name under which the selection is cached, if it is.
        self._name: Hashable = None
        for wanted in ranges:
            if time is not None and wanted.source == time.source:
                self._restrict_time(wanted.minimum, wanted.maximum)

    def _restrict_time(self, low: Any, high: Any) -> None:
        if low is not None and low > self.low:
            self.low, self.has_all_times = math.ceil(min(low, self.high + 1)), False
        if high is not None and high < self.high:
            self.high, self.has_all_times = math.floor(max(high, self.low - 1)), False

    def select(self, conditions: Sequence[SeriesCondition]) -> None:
        """Keep only the series that satisfy those of the conditions that the directory can decide. Call it once."""
        usable, names = [], []
        for given in conditions:
            options = given.options if given.find_options is None else given.find_options(self.directory, self.layout)
            condition = given if options is given.options else SeriesCondition(given.bits, options or ())
            tests = [test for own in condition.options for test in own]
            if tests and all([self._has_column(test) for test in tests]):  # noqa: C419 - it is faster
                usable.append(condition)
                name = tests[0].name if tests[0].values is None else tests[0].values
                names.append(
                    None if name is None or len(tests) > 1 else (condition.bits, tests[0].source, tests[0].label, name)
                )
        if not usable:
            return
        if None in names:
            self.series, self.decided = self._select(usable)[0]
        else:
            self._name = tuple(names)
            self.series, self.decided = self.directory.file.cached(self._name, lambda: self._select(usable))

    def _has_column(self, test: ValueTest) -> bool:
        if test.label is not None:
            return self.directory.list_labels(test.source) is not None
        return self.directory.has_column(test.source, self.layout)

    def _select(self, conditions: Sequence[SeriesCondition]) -> tuple[tuple[np.ndarray | None, int], int]:
        """Return the series that satisfy the conditions that could be evaluated, the mask of those, and their size."""
        decided, size = 0, 0
        required: list[_Matches] = []
        alternatives: list[list[list[_Matches]]] = []
        for condition in conditions:
            options = [[found for test in tests if (found := self._match(test))] for tests in condition.options]
            size += _VALUE_BYTES * len(condition.options[0][0].values or ())
            if list(map(len, options)) == list(map(len, condition.options)):
                decided |= condition.bits
                required += options[0] if len(options) == 1 else ()
                alternatives += [options] if len(options) > 1 else ()
        series = self._intersect(required, None)
        for options in alternatives:
            parts = [self._intersect(matches, series) for matches in options]
            series = np.unique(np.concatenate([one for one in parts if one is not None]))
        # A copy does not keep a page in memory.
        return ((None, decided), size) if series is None else ((series.copy(), decided), size + series.nbytes)

    def _match(self, test: ValueTest) -> _Matches | None:
        directory = self.directory
        if test.label is None:
            column = directory.find_column(test.source, self.layout)
        else:
            labels = directory.list_labels(test.source)
            column = None if labels is None else directory.open_column(labels.get(test.label))
        if column is None:
            return None
        spend_work(_CONDITION_NS)
        if test.values is not None:
            spend_work(_LOOKUP_NS * len(test.values))
            return _locate(column, np.array(column.find(test.values), np.int64), is_negated=False)
        if test.name is None:
            return _evaluate(column, test)[0]
        return directory.file.cached((test.source, test.label, test.name), lambda: _evaluate(column, test))

    def _intersect(self, required: Sequence[_Matches], series: np.ndarray | None) -> np.ndarray | None:
        """Return those of some series, or of all if None, that pass all tests. It is None only without tests."""
        count = self.directory.series_count
        for one in sorted(required, key=lambda one: (one.is_negated, one.series_count)):
            series = np.arange(count) if series is None and one.is_negated else series
            if not one.series_count:
                series = series if one.is_negated else NO_NUMBERS
            elif series is not None and not len(series):
                break
            elif series is not None and len(one.indexes) > 1 and one.series_count * _CODED_SHARE > count:
                is_listed: np.ndarray = np.zeros(one.column.count + 1, bool)
                is_listed[one.indexes] = True
                series = series[is_listed[one.column.read_codes()[series]] != one.is_negated]
            else:
                listed = one.column.read_postings(one.starts, one.ends, series)
                listed = listed if len(one.indexes) == 1 else np.sort(listed)
                series = listed if series is None else series[_is_among(series, listed) != one.is_negated]
        return series

    @property
    def stretches(self) -> Stretches:
        """Return the stretches of the selected series that may have selected times."""
        if self._stretches is None:
            self._stretches = self.list_stretches(self.series)
        return self._stretches

    def reduce_to(self, stretches: Stretches, name: Hashable = None) -> None:
        """Replace the stretches by those of their rows that the statement needs.

        If ``name`` is given, it always stands for these stretches in this segment, so their places are cached.
        """
        self._stretches, self._name, self.is_reduced = stretches, name, True

    def list_stretches(self, series: np.ndarray | None) -> Stretches:
        """Return the stretches of some ascending series, or of all if None, that may have selected times."""
        found = self.directory.list_stretches(series)
        if self.has_all_times or not len(found):
            return found
        return found.take(self.may_have_selected_times(found))

    def may_have_selected_times(self, stretches: Stretches) -> np.ndarray:
        """Return a mask of the stretches that lie neither before nor after the selected times."""
        overlaps: np.ndarray = (stretches.last_times >= self.low) & (stretches.first_times <= self.high)
        return overlaps

    def find_witnesses(self, stretches: Stretches, *, is_last: bool) -> np.ndarray:
        """Return a mask of the stretches whose first row, or last row, is live and has a selected time."""
        times = stretches.last_times if is_last else stretches.first_times
        is_selected: np.ndarray = (times >= self.low) & (times <= self.high)
        if self.live.deletes is not None:
            rows = stretches.first_rows + (stretches.lengths - 1) * is_last
            if dead := self.live.deletes & BitMap(rows.tolist()):
                is_selected &= ~_is_among(rows, np.asarray(dead.to_array()))
        return is_selected

    def have_selected_rows(self, stretches: Stretches) -> np.ndarray:
        """Return a mask of those of :meth:`list_stretches` that are certain to have a live row with a selected time."""
        is_certain = self.find_witnesses(stretches, is_last=False) | self.find_witnesses(stretches, is_last=True)
        if self.live.deletes is None:
            # The selected times do not fit between two rows.
            is_certain |= stretches.gap_bits < (self.high - self.low + 1).bit_length()
        return is_certain

    def locate_rows(self) -> tuple[dict[int, np.ndarray | None], bool]:
        """Return the stored positions of the selected series' rows by block, or None for all rows of a block.

        Blocks in which they have no selected time are left out. Also return whether all their times are selected.
        """
        if self._name is None:
            places = self._find_places()[0]
        else:
            places = self.directory.file.cached((self._name, "places"), self._find_places)
        found: dict[int, np.ndarray | None] = {}
        low, high, is_within, work_ns = self.low, self.high, True, 0
        for place in places:
            if place.first_time <= high and place.last_time >= low:
                is_within = is_within and low <= place.first_time and place.last_time <= high
                if callable(positions := place.positions):
                    spend_work(_ROW_NS * place.row_count)
                    positions = positions()
                found[place.index] = positions
                work_ns += 0 if positions is None else _BLOCK_NS
        spend_work(work_ns)
        return found, is_within

    def _find_places(self) -> tuple[Sequence[_Place], int]:
        """Return where the stretches are, and the size of that. A cached selection has those of all times."""
        is_timeless = self._name is not None and not self.is_reduced
        stretches = self.directory.list_stretches(self.series) if is_timeless else self.stretches
        place = _place_few if len(stretches) <= _FEW_STRETCHES else _place_many
        places, size = place(stretches, self.live.segment.starts)
        return places, size + _BLOCK_BYTES * len(places)


def _place_few(stretches: Stretches, block_starts: Sequence[int]) -> tuple[list[_Place], int]:
    """Return the places of some stretches in the order of their blocks, and the size of their positions."""
    by_block: dict[int, list[list[int]]] = {}
    for stretch in sorted(stretches.table[1:5].T.tolist(), key=itemgetter(0)):
        by_block.setdefault(bisect_right(block_starts, stretch[0]) - 1, []).append(stretch)
    places = []
    for index, own in by_block.items():
        start, (_, lengths, first_times, last_times) = block_starts[index], zip(*own, strict=True)
        parts = [_POSITIONS[row - start : row - start + length] for row, length, _, _ in own]
        positions: np.ndarray | Callable[[], np.ndarray] | None = None
        if (count := sum(lengths)) < block_starts[index + 1] - start:
            positions = parts[0] if len(parts) == 1 else partial(np.concatenate, parts)
        places.append(_Place(index, min(first_times), max(last_times), count, positions))
    return places, _SLICE_BYTES * len(stretches)


def _place_many(stretches: Stretches, block_starts: Sequence[int]) -> tuple[list[_Place], int]:
    """Do what :func:`_place_few` does, in arrays. Positions are listed at once if they take no more memory."""
    _, rows, lengths, first_times, last_times, _ = stretches.table[:, stretches.first_rows.argsort()]
    bounds = np.array(block_starts)
    blocks = bounds.searchsorted(rows, side="right") - 1
    starts, lengths = rows - bounds[blocks], lengths.copy()  # A copy does not keep the table in memory.
    cuts: np.ndarray = np.append(0, (blocks[1:] != blocks[:-1]).nonzero()[0] + 1)
    times = np.minimum.reduceat(first_times, cuts), np.maximum.reduceat(last_times, cuts)
    columns: list[np.ndarray] = [
        blocks[cuts],
        cuts,
        np.append(cuts[1:], len(rows)),
        np.add.reduceat(lengths, cuts),
        *times,
    ]
    is_listed = 2 * int(lengths.sum()) <= _STRETCH_BYTES * len(rows)
    listed, done, places = _expand_positions(starts, lengths) if is_listed else None, 0, []
    for index, first, end, count, first_time, last_time in np.array(columns).T.tolist():
        positions: np.ndarray | Callable[[], np.ndarray] | None
        if count == block_starts[index + 1] - block_starts[index]:
            positions = None
        elif listed is None:
            positions = partial(_expand_positions, starts[first:end], lengths[first:end])
        else:
            positions = listed[done : done + count]
        places.append(_Place(index, first_time, last_time, count, positions))
        done += count
    return places, _STRETCH_BYTES * len(rows)


def _expand_positions(starts: np.ndarray, lengths: np.ndarray) -> np.ndarray:
    return expand_ranges(starts, lengths).astype(np.uint16)


def _evaluate(column: DirectoryColumn, test: ValueTest) -> tuple[_Matches | None, int]:
    """Test the values of a column that are within the test's bounds, and return the result with its size."""
    start = 0 if test.minimum is None else column.bisect(test.minimum)[0]
    end = column.count if test.maximum is None else sum(column.bisect(test.maximum))
    is_negated = False
    if column.has_nulls:
        if (of_null := test.evaluate(column.take_values(np.array([-1])))) is None:
            return None, 0
        is_negated = bool(of_null[0])
    passes: np.ndarray = np.zeros(column.count, bool)
    for first in range(start, end, limits.SEGMENT_BLOCK_ROWS):
        last = min(first + limits.SEGMENT_BLOCK_ROWS, end)
        if (mask := test.evaluate(column.read_values(first, last))) is None:
            return None, 0
        passes[first:last] = mask
    found = _locate(column, (passes != is_negated).nonzero()[0], is_negated=is_negated)
    return found, 3 * found.indexes.nbytes


def _locate(column: DirectoryColumn, indexes: np.ndarray, *, is_negated: bool) -> _Matches:
    starts, ends = column.locate_postings(indexes) if len(indexes) else (NO_NUMBERS, NO_NUMBERS)
    count = ends.item(0) - starts.item(0) if len(indexes) == 1 else int((ends - starts).sum())
    return _Matches(column, is_negated, indexes, starts, ends, count)


def _is_among(numbers: np.ndarray, ascending: np.ndarray) -> np.ndarray:
    """Return a mask of the numbers that are in an array, which is not empty."""
    mask: np.ndarray = ascending.take(ascending.searchsorted(numbers), mode="clip") == numbers
    return mask
