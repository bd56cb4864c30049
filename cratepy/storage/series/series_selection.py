"""Evaluates conditions on a segment's directory of series, and finds the rows of the series that pass.

::

    {job="api", pod=~"a.*"}
        the values that pass      job: "api"       pod: "a1", "a2"
        their posting lists       3 4 7 9          4 | 8 9
        the series in both        4 9
        their stretches           rows 120-149 and 300-329, which are positions in some blocks

A condition is tested once for each distinct value, or its values are looked up. The posting lists are intersected, the
shortest first, so that of a long list only the pages near the remaining series are read. A *stretch* is the adjacent
rows of one series in one block (:mod:`cratepy.storage.segment.series_directory`).
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, Final

import msgspec
import numpy as np
from pyroaring import BitMap

from cratepy import limits
from cratepy.resources.work_budget import spend_work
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
from cratepy.storage.series.selectors import Options, SeriesCondition, ValueTest

#: The remaining series are tested by their codes, if several posting lists hold more than one series in this many.
_CODED_SHARE: Final = 8
#: Rough times in nanoseconds: for a condition in a directory, for looking up a value, and for listing a row.
_CONDITION_NS: Final = 30_000
_LOOKUP_NS: Final = 3_000
_ROW_NS: Final = 4
#: The time in nanoseconds for listing any rows of a block, and the memory of its cached stretches.
_BLOCK_NS: Final = 10_000
_BLOCK_BYTES: Final = 600
#: The memory of a listed value in the name of a cache entry.
_VALUE_BYTES: Final = 150
#: Python groups this many stretches by their blocks as fast as the calls of NumPy start.
_FEW_STRETCHES: Final = 64
#: The memory of a stretch whose positions are not listed yet, as a slice and in arrays.
_SLICE_BYTES: Final = 128
_STRETCH_BYTES: Final = 16
#: The positions of a stretch are a slice of these. NumPy indexes twice as fast with this type as with a smaller one.
_POSITIONS: Final[np.ndarray] = np.arange(2**16)
_POSITIONS.setflags(write=False)

#: The ascending stored positions of some rows of a block, a function that lists them, or None for all its rows.
_LazyPositions = np.ndarray | Callable[[], np.ndarray] | None


class LocatedRows(msgspec.Struct, frozen=True):
    """The rows of a segment's selected series, without the blocks in which they have no selected time."""

    #: By the ascending index of a block: the ascending stored positions, or None for all rows of the block.
    positions: Mapping[int, np.ndarray | None]
    #: True if every one of these rows has a selected time.
    are_all_times_selected: bool


class _SelectedSeries(msgspec.Struct, frozen=True):
    #: The ascending numbers of the series, or None for all.
    series: np.ndarray | None
    #: The conditions that could be evaluated, as a mask.
    decided: int


class _Postings(msgspec.Struct, frozen=True):
    """The posting lists of the values that pass a test.

    No list has the series that lack a value. If those pass, as for ``team!="a"``, the lists are therefore those of the
    values that fail, and ``is_negated`` is true.
    """

    column: DirectoryColumn
    is_negated: bool
    #: The ascending indexes of the values in the column, and where the list of each starts and ends.
    value_indexes: np.ndarray
    starts: np.ndarray
    ends: np.ndarray
    #: The length of all these lists together.
    series_count: int
    #: The series themselves, if the test is cached and they are one short list.
    series: np.ndarray | None = None


class _BlockStretches(msgspec.Struct, frozen=True):
    """The selected stretches in one block."""

    index: int
    first_time: int
    last_time: int
    row_count: int
    positions: _LazyPositions


class SegmentSeries:
    """The series that a scan selects from a segment with a directory. Its methods raise SegmentDamaged.

    A scan calls :meth:`select`, then perhaps :meth:`reduce_to`, and finally :meth:`locate_rows`. The *selected times*
    are those from ``low`` to ``high``, which its filter allows.
    """

    def __init__(
        self, live: SearchableSegment, directory: SeriesDirectory, layout: Layout, ranges: Sequence[ColumnRange]
    ) -> None:
        """Select all series. Of the ``ranges``, only those of the directory's time count."""
        self.live = live
        self.directory = directory
        self.layout = layout
        #: The column by which the rows of each series are sorted, if there is one.
        self.time = time = directory.find_time(layout)
        self.time_source = None if time is None else time.source
        #: The ascending numbers of the selected series, or None for all.
        self.series: np.ndarray | None = None
        #: The conditions that all of those satisfy, as a mask.
        self.decided = 0
        #: The first and the last selected time.
        self.low = -(2**63) if time is None else time.minimum
        self.high = 2**63 - 1 if time is None else time.maximum
        #: False if the ranges exclude some of the segment's time.
        self.has_all_times = True
        #: True once :meth:`reduce_to` has dropped rows that pass the conditions.
        self.is_reduced = False
        self._stretches: Stretches | None = None
        #: The name under which the selection is cached, if it is.
        self._cache_name: Hashable = None
        for wanted in ranges:
            if wanted.source == self.time_source:
                self._restrict_time(wanted.minimum, wanted.maximum)

    def _restrict_time(self, low: Any, high: Any) -> None:
        # A bound may be a fraction or infinite, so it is clamped to just beyond the segment's times and then rounded.
        if low is not None and low > self.low:
            self.low = math.ceil(min(low, self.high + 1))
            self.has_all_times = False
        if high is not None and high < self.high:
            self.high = math.floor(max(high, self.low - 1))
            self.has_all_times = False

    @property
    def has_times(self) -> bool:
        """Return False if the ranges exclude all of the segment's time."""
        return self.low <= self.high

    # --- choosing series ---------------------------------------------------------------------------------------------

    def select(self, conditions: Sequence[SeriesCondition]) -> None:
        """Keep only the series that satisfy those of the conditions that the directory can decide. Call it once."""
        usable = []
        cache_names = []
        for condition in conditions:
            tests = condition.tests
            if tests and all(map(self._has_column, tests)):
                usable.append(condition)
                cache_names.append(_name_condition(condition.bits, tests))
        if not usable:
            return
        if None in cache_names:
            selected, _ = self._select(usable)
        else:
            self._cache_name = tuple(cache_names)
            selected = self.directory.file.cached(self._cache_name, lambda: self._select(usable))
        self.series = selected.series
        self.decided = selected.decided

    def is_passed_by_none(self, test: ValueTest) -> bool:
        """Return True if the directory knows that none of its series passes a test."""
        postings = self._find_postings(test)
        return postings is not None and not postings.series_count and not postings.is_negated

    def select_by_all(self, conditions: Sequence[SeriesCondition]) -> bool:
        """Do what :meth:`select` does, for a caller with its own cache. Return False if a condition is undecided."""
        selected, _ = self._select([condition for condition in conditions if condition.options])
        self.series = selected.series
        self.decided = selected.decided
        return selected.decided == sum([condition.bits for condition in conditions])

    def _has_column(self, test: ValueTest) -> bool:
        if test.label is not None:
            return self.directory.list_labels(test.source) is not None
        return self.directory.has_column(test.source, self.layout)

    def _select(self, conditions: Sequence[SeriesCondition]) -> tuple[_SelectedSeries, int]:
        """Return the series that satisfy the conditions that could be evaluated, and the size of that for the cache."""
        decided = 0
        size = 0
        required: list[_Postings] = []
        disjunctions: list[list[list[_Postings]]] = []
        for condition in conditions:
            size += _VALUE_BYTES * len(condition.options[0][0].values or ())
            options = self._find_postings_of_options(condition.options)
            if options is None:
                continue  # `4 / site = 2` cannot be evaluated if a series has the site 0.
            decided |= condition.bits
            if len(options) == 1:
                required += options[0]  # job="api"
            else:
                disjunctions.append(options)  # host = 'a' OR site = 2
        series = self._intersect(required, None)
        for options in disjunctions:
            # Each option is tested only in the series that are left, and the results are united.
            passing = [self._intersect(postings, series) for postings in options]
            series = np.unique(np.concatenate([numbers for numbers in passing if numbers is not None]))
        if series is None:
            return _SelectedSeries(None, decided), size
        # A copy does not keep a page in memory.
        return _SelectedSeries(series.copy(), decided), size + series.nbytes

    def _find_postings_of_options(self, options: Options) -> list[list[_Postings]] | None:
        """Return the posting lists for each test of each option, or None if one cannot be evaluated."""
        found: list[list[_Postings]] = []
        for tests in options:
            found.append([])
            for test in tests:
                postings = self._find_postings(test)
                if postings is None:
                    return None
                found[-1].append(postings)
        return found

    def _find_postings(self, test: ValueTest) -> _Postings | None:
        """Return the posting lists for a test, or None if it cannot be evaluated."""
        spend_work(_CONDITION_NS)
        if test.name is None:
            # `upper(pod) = $1` is evaluated for every pod, and again by the next query.
            postings, _ = self._look_up(test)
            return postings
        # The panels of a dashboard share instance="a", and its hosts share the names of the metrics.
        return self.directory.file.cached((test.source, test.label, test.name), partial(self._look_up, test))

    def _look_up(self, test: ValueTest) -> tuple[_Postings | None, int]:
        """Return what :meth:`_find_postings` does, and the size of that for the cache."""
        directory = self.directory
        if test.label is None:
            column = directory.find_column(test.source, self.layout)
        else:
            labels = directory.list_labels(test.source)
            column = None if labels is None else directory.open_column(labels.get(test.label))
        if column is None:
            return None, 0
        if test.values is None:
            postings, size = _evaluate_values(column, test)
        else:
            # pod=~"a|b" looks up two values.
            spend_work(_LOOKUP_NS * len(test.values))
            postings = _locate_postings(column, np.array(column.find(test.values), np.int64), is_negated=False)
            size = _VALUE_BYTES * len(test.values)
        if postings is None or test.name is None:
            return postings, size
        size += len(str(test.name))
        if len(postings.value_indexes) == 1 and postings.series_count <= limits.DIRECTORY_PAGE_NUMBERS:
            series = column.read_postings(postings.starts, postings.ends).copy()
            return msgspec.structs.replace(postings, series=series), size + series.nbytes
        return postings, size

    def _intersect(self, required: Sequence[_Postings], series: np.ndarray | None) -> np.ndarray | None:
        """Return those of some series, or of all if None, that pass all tests. It is None only without tests."""
        all_count = self.directory.series_count
        # Negated tests come last, because they can only remove series from those that the others have listed.
        for postings in sorted(required, key=attrgetter("is_negated", "series_count")):
            if series is None and postings.is_negated:
                # {team!="a"} has no other test to start from.
                series = np.arange(all_count)
            has_several_lists = len(postings.value_indexes) > 1
            if not postings.series_count:
                # pod="none" leaves no series, and pod!="none" leaves them all.
                if not postings.is_negated:
                    series = NO_NUMBERS
            elif series is not None and not len(series):
                break
            elif series is not None and postings.series_count == all_count and not postings.is_negated:
                continue  # job="node" removes no series if all have that job.
            elif series is not None and has_several_lists and postings.series_count * _CODED_SHARE > all_count:
                # pod=~".+" lists most series. Looking up the pod of each remaining one is cheaper than reading that.
                # The last flag is that of the series without a value, whose code is -1.
                is_listed: np.ndarray = np.zeros(postings.column.count + 1, bool)
                is_listed[postings.value_indexes] = True
                codes = postings.column.read_codes()[series]
                passes = is_listed[codes] != postings.is_negated
                series = series[passes]
            else:
                # job="api" reads one list, and pod=~"a1|a2" merges two.
                listed = postings.series
                if listed is None:
                    listed = postings.column.read_postings(postings.starts, postings.ends, series)
                if has_several_lists:
                    listed = np.sort(listed)
                series = listed if series is None else series[_is_among(series, listed) != postings.is_negated]
        return series

    # --- stretches ---------------------------------------------------------------------------------------------------

    @property
    def stretches(self) -> Stretches:
        """Return the stretches of the selected series that may have selected times."""
        if self._stretches is None:
            self._stretches = self.list_stretches(self.series)
        return self._stretches

    def reduce_to(self, stretches: Stretches, name: Hashable = None) -> None:
        """Replace the stretches by those of their rows that the statement needs.

        If ``name`` is given, it always stands for these stretches in this segment, so their positions are cached.
        """
        self._stretches = stretches
        self._cache_name = name
        self.is_reduced = True

    def list_stretches(self, series: np.ndarray | None) -> Stretches:
        """Return the stretches of some ascending series, or of all if None, that may have selected times."""
        stretches = self.directory.list_stretches(series)
        if self.has_all_times or not len(stretches):
            return stretches
        return stretches.take(self.may_have_selected_times(stretches))

    def may_have_selected_times(self, stretches: Stretches) -> np.ndarray:
        """Return a mask of the stretches that lie neither before nor after the selected times."""
        overlaps: np.ndarray = (stretches.last_times >= self.low) & (stretches.first_times <= self.high)
        return overlaps

    def have_selected_end(self, stretches: Stretches, *, is_last: bool) -> np.ndarray:
        """Return a mask of the stretches whose first row, or last row, is live and has a selected time."""
        times = stretches.last_times if is_last else stretches.first_times
        is_selected: np.ndarray = (times >= self.low) & (times <= self.high)
        if self.live.deletes is not None:
            rows = stretches.first_rows + stretches.lengths - 1 if is_last else stretches.first_rows
            deleted = self.live.deletes & BitMap(rows.tolist())
            if deleted:
                is_selected &= ~_is_among(rows, np.asarray(deleted.to_array()))
        return is_selected

    def have_selected_rows(self, stretches: Stretches) -> np.ndarray:
        """Return a mask of those of :meth:`list_stretches` that are certain to have a live row with a selected time."""
        is_certain = self.have_selected_end(stretches, is_last=False) | self.have_selected_end(stretches, is_last=True)
        if self.live.deletes is None:
            # The other stretches begin before the selected times and end after them. They have a row in between if
            # those times do not fit into a gap. Rows at 0 and 15 have a gap of 4 bits, into which the 8 times from 4 to
            # 11 fit. 16 times, which take 5 bits, fit into no such gap.
            selected_times = self.high - self.low + 1
            is_certain |= stretches.gap_bits < selected_times.bit_length()
        return is_certain

    # --- rows --------------------------------------------------------------------------------------------------------

    def locate_rows(self) -> LocatedRows:
        """Return the rows of the selected series. Deleted rows are included."""
        if self._cache_name is None:
            blocks, _ = self._group_stretches()
        else:
            blocks = self.directory.file.cached((self._cache_name, "blocks"), self._group_stretches)
        by_block: dict[int, np.ndarray | None] = {}
        are_all_times_selected = True
        work_ns = 0
        for block in blocks:
            if block.first_time > self.high or block.last_time < self.low:
                continue
            if block.first_time < self.low or block.last_time > self.high:
                are_all_times_selected = False
            positions = block.positions
            if callable(positions):
                spend_work(_ROW_NS * block.row_count)
                positions = positions()
            by_block[block.index] = positions
            if positions is not None:
                work_ns += _BLOCK_NS
        spend_work(work_ns)
        return LocatedRows(by_block, are_all_times_selected)

    def _group_stretches(self) -> tuple[Sequence[_BlockStretches], int]:
        """Return the selected stretches by their blocks, and the size of that for the cache."""
        if self._cache_name is not None and not self.is_reduced:
            # The entry will serve later queries, which ask for other times.
            stretches = self.directory.list_stretches(self.series)
        else:
            stretches = self.stretches
        group = _group_few if len(stretches) <= _FEW_STRETCHES else _group_many
        blocks, size = group(stretches, self.live.segment.starts)
        return blocks, size + _BLOCK_BYTES * len(blocks)


def _name_condition(bits: int, tests: Sequence[ValueTest]) -> Hashable:
    """Return a name under which the result of a condition may be cached, or None if it has none."""
    test = tests[0]
    name = test.name if test.values is None else test.values
    if name is None or len(tests) > 1:
        return None
    return bits, test.source, test.label, name


def _group_few(stretches: Stretches, block_starts: Sequence[int]) -> tuple[list[_BlockStretches], int]:
    """Return some stretches grouped by their blocks, in the order of those, and the size of their positions."""
    # Each item is the first row, the length, the first time and the last time of a stretch.
    by_block: dict[int, list[list[int]]] = {}
    for stretch in sorted(stretches.table[1:5].T.tolist()):
        by_block.setdefault(bisect_right(block_starts, stretch[0]) - 1, []).append(stretch)
    blocks = []
    for index, in_block in by_block.items():
        block_start, block_end = block_starts[index : index + 2]
        _, lengths, first_times, last_times = zip(*in_block, strict=True)
        row_count = sum(lengths)
        positions: _LazyPositions = None
        if row_count < block_end - block_start:
            slices = [_POSITIONS[row - block_start : row - block_start + length] for row, length, _, _ in in_block]
            positions = slices[0] if len(slices) == 1 else partial(np.concatenate, slices)
        blocks.append(_BlockStretches(index, min(first_times), max(last_times), row_count, positions))
    return blocks, _SLICE_BYTES * len(stretches)


def _group_many(stretches: Stretches, block_starts: Sequence[int]) -> tuple[list[_BlockStretches], int]:
    """Do what :func:`_group_few` does, in arrays."""
    stretches = stretches.take(stretches.first_rows.argsort())
    block_bounds = np.array(block_starts)
    block_indexes = block_bounds.searchsorted(stretches.first_rows, side="right") - 1
    first_positions = stretches.first_rows - block_bounds[block_indexes]
    lengths = stretches.lengths.copy()  # A copy does not keep the table in memory.
    # The stretches of one block are adjacent now. These are the indexes at which each block's begin and end.
    firsts: np.ndarray = np.append(0, (block_indexes[1:] != block_indexes[:-1]).nonzero()[0] + 1)
    ends: np.ndarray = np.append(firsts[1:], len(stretches))
    summary: list[np.ndarray] = [
        block_indexes[firsts],
        firsts,
        ends,
        np.add.reduceat(lengths, firsts),
        np.minimum.reduceat(stretches.first_times, firsts),
        np.maximum.reduceat(stretches.last_times, firsts),
    ]
    # Short stretches take no more memory as positions, at two bytes each, so they are expanded at once.
    size = _STRETCH_BYTES * len(stretches)
    expanded = _expand_positions(first_positions, lengths) if 2 * int(lengths.sum()) <= size else None
    blocks = []
    earlier_rows = 0
    for index, first, end, row_count, first_time, last_time in np.array(summary).T.tolist():
        positions: _LazyPositions
        if row_count == block_starts[index + 1] - block_starts[index]:
            positions = None
        elif expanded is None:
            positions = partial(_expand_positions, first_positions[first:end], lengths[first:end])
        else:
            positions = expanded[earlier_rows : earlier_rows + row_count]
        blocks.append(_BlockStretches(index, first_time, last_time, row_count, positions))
        earlier_rows += row_count
    return blocks, size


def _expand_positions(first_positions: np.ndarray, lengths: np.ndarray) -> np.ndarray:
    return expand_ranges(first_positions, lengths).astype(np.uint16)


def _evaluate_values(column: DirectoryColumn, test: ValueTest) -> tuple[_Postings | None, int]:
    """Test the values of a column that are within the test's bounds. Return their lists, and the size for the cache."""
    start = 0
    end = column.count
    if test.minimum is not None:
        start, _ = column.bisect(test.minimum)
    if test.maximum is not None:
        below_maximum, has_maximum = column.bisect(test.maximum)
        end = below_maximum + has_maximum
    does_null_pass = False
    if column.has_nulls:
        null_mask = test.evaluate(column.take_values(np.array([-1])))
        if null_mask is None:
            return None, 0
        does_null_pass = bool(null_mask[0])
    passes: np.ndarray = np.zeros(column.count, bool)
    for first in range(start, end, limits.SEGMENT_BLOCK_ROWS):
        last = min(first + limits.SEGMENT_BLOCK_ROWS, end)
        mask = test.evaluate(column.read_values(first, last))
        if mask is None:
            return None, 0
        passes[first:last] = mask
    is_listed = ~passes if does_null_pass else passes
    postings = _locate_postings(column, is_listed.nonzero()[0], is_negated=does_null_pass)
    return postings, 3 * postings.value_indexes.nbytes


def _locate_postings(column: DirectoryColumn, value_indexes: np.ndarray, *, is_negated: bool) -> _Postings:
    if not len(value_indexes):
        return _Postings(column, is_negated, value_indexes, NO_NUMBERS, NO_NUMBERS, series_count=0)
    starts, ends = column.locate_postings(value_indexes)
    count = ends.item(0) - starts.item(0) if len(value_indexes) == 1 else int((ends - starts).sum())
    # A copy does not keep a page in memory.
    return _Postings(column, is_negated, value_indexes, starts.copy(), ends.copy(), count)


def _is_among(numbers: np.ndarray, ascending: np.ndarray) -> np.ndarray:
    """Return a mask of the numbers that are in an array, which is not empty."""
    mask: np.ndarray = ascending.take(ascending.searchsorted(numbers), mode="clip") == numbers
    return mask
