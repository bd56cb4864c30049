"""Reads the times and the values of runs: all of them, or for a long range only those that one function needs.

Each run of a long range is read in one of three ways (:mod:`cratepy.functions.promql.thinning`)::

    increase(a[3d])        (---------------- the window ----------------]
    runs of a series    | Monday      | Tuesday     | Wednesday   | Thursday    |
                                                        | late |
    are read            thinned       as a summary  partly whole  thinned

The runs of a block are read together and thinned at once, so the query unpacks the block once and keeps little of it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable, Iterator, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

import numpy as np

from cratepy import limits
from cratepy.functions.promql.arrays import owners_of, to_offsets
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import STALE, Context, Samples, samples_from_rows
from cratepy.functions.promql.thinning import STAND_INS, Need, Thinning, make_stand_ins, place_stand_ins, thin
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.relations import SeriesInput
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.series_directory import Stretches
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.segment.stretch_summaries import drop_final_markers, find_summaries
from cratepy.storage.series.overlaps import find_own_periods
from cratepy.storage.series.runs import Runs
from cratepy.storage.series.streamed_rows import StreamedRows

#: The memory of a sample while a chunk is put together, and of a run while the ways of reading are chosen.
SAMPLE_BYTES: Final = 48
_RUN_BYTES: Final = 120
#: Fewer rows than this are joined with those of the next block, because thinning has a high fixed cost.
#: Larger batches would not stay in the processor's cache.
_BATCH_ROWS: Final = 131_072
#: A batch holds the packed values of its blocks, and cannot be cancelled.
_BATCH_BLOCKS: Final = 32
#: Thinned samples may exceed the size of a chunk by this factor, before fewer series are read at a time.
_EXCESS_MAX: Final = 4


class RunSamples(NamedTuple):
    """The rows of some runs, with times in milliseconds."""

    times: np.ndarray
    values: np.ndarray
    #: Which rows are samples, or None if all are.
    is_valid: np.ndarray | None


class SelectedRuns:
    """The runs of one selector. They are numbered through its parts, each of which says how its samples are read."""

    def __init__(self, parts: Sequence[tuple[Runs, SeriesInput]]) -> None:
        self.parts = parts
        self.lengths = np.concatenate([runs.lengths for runs, _ in parts] or [np.zeros(0, np.int64)])
        #: The number of each part's first run, followed by the number of runs.
        self._offsets = [0, *accumulate([len(runs.starts) for runs, _ in parts])]

    @property
    def can_be_thinned(self) -> bool:
        """True for a long range that has no native histograms."""
        is_long = any(runs.is_streamed for runs, _ in self.parts)
        return is_long and all(len(given.fields) == 1 for _, given in self.parts)

    def split(self, wanted: np.ndarray) -> Iterator[tuple[Runs, SeriesInput, slice]]:
        """Yield the runs with these ascending numbers part by part, each time with their places in ``wanted``."""
        cuts = np.asarray(wanted.searchsorted(self._offsets))
        ends = cuts.tolist()
        for part in (cuts[1:] > cuts[:-1]).nonzero()[0].tolist():
            runs, given = self.parts[part]
            places = slice(ends[part], ends[part + 1])
            if places.stop - places.start < len(runs.starts):
                runs = runs.take(wanted[places] - self._offsets[part])
            yield runs, given, places


def read_floats(runs: Runs, given: SeriesInput) -> RunSamples:
    """Return all rows of some runs of floats. The selector's period has left no time that is NULL."""
    if _has_streamed_stretches(runs):
        return _read_streamed([(runs, given)])
    rows = runs.rows
    positions = runs.positions
    times = to_milliseconds(rows.numbers(_as_column(given.time), positions)[0], given)
    values, is_valid = rows.numbers(_as_column(given.fields[0].expression), positions)
    is_stale = None if given.is_stale is None else rows.flags(_as_column(given.is_stale), positions)
    values = values.astype(np.float64, copy=False)
    if is_stale is not None:
        # An export as text loses the bits of a NaN, so the column has the last word.
        values = np.where(is_stale, STALE, values)
        is_valid = None if is_valid is None else is_valid | is_stale
    return RunSamples(times, values, is_valid)


def _has_streamed_stretches(runs: Runs) -> bool:
    return runs.is_streamed and runs.stretches is not None


def _read_streamed(parts: Sequence[tuple[Runs, SeriesInput]]) -> RunSamples:
    """Return all rows of the stretches of some blocks.

    Each step is taken for all blocks before the next one, so that its code stays in the processor's caches.
    """
    offsets = [0, *accumulate([runs.row_count for runs, _ in parts])]
    places = list(map(slice, offsets, offsets[1:]))
    readers = []
    markers: list[np.ndarray] = []
    for (runs, given), place in zip(parts, places, strict=True):
        rows = runs.rows
        assert isinstance(rows, StreamedRows)
        assert runs.stretches is not None
        ranges = rows.list_ranges(runs.stretches)
        readers.append(rows.prepare_numbers(_as_column(given.fields[0].expression), ranges))
        if (marked := _list_markers(rows, given)) is not None:
            markers += _find_in_ranges(marked, ranges, place.start)

    values: np.ndarray = np.empty(offsets[-1])
    is_valid: np.ndarray | None = None
    for read, place in zip(readers, places, strict=True):
        values[place], is_present = read()
        if is_present is not None:
            if is_valid is None:
                is_valid = np.ones(len(values), np.bool_)
            is_valid[place] = is_present
    for marked in markers:
        values[marked] = STALE
        if is_valid is not None:
            is_valid[marked] = True

    times: np.ndarray = np.empty(len(values), np.int64)
    for (runs, given), place in zip(parts, places, strict=True):
        assert isinstance(runs.rows, StreamedRows)
        assert runs.stretches is not None
        unit = 1000 if given.time.type.has_micros else 1
        runs.rows.fill_times(times[place], _as_column(given.time), runs.stretches, unit=unit)
    return RunSamples(times, values, is_valid)


def _list_markers(rows: StreamedRows, given: SeriesInput) -> np.ndarray | None:
    """Return the positions of the rows of a block that are flagged as stale, or None if it is known to have none."""
    if given.is_stale is None or not rows.may_be_true(_as_column(given.is_stale)):
        return None
    return rows.list_flagged(_as_column(given.is_stale))


def _find_in_ranges(positions: np.ndarray, ranges: Sequence[range], start: int) -> Iterator[np.ndarray]:
    """Yield the places of ascending positions among the rows of some ranges, which are counted from ``start``."""
    for rows in ranges:
        first = bisect_left(positions.data, rows.start)
        end = bisect_left(positions.data, rows.stop, first)
        if first < end:
            yield positions[first:end] + (start - rows.start)
        start += len(rows)


def to_milliseconds(times: np.ndarray, given: SeriesInput) -> np.ndarray:
    """Convert the stored times of an input."""
    return times // 1000 if given.time.type.has_micros else times


def _as_column(expression: Expression) -> Column:
    assert isinstance(expression, Column)
    return expression


class _KeptSamples(NamedTuple):
    """Samples of any runs, with the number of its run for each."""

    runs: np.ndarray
    times: np.ndarray
    values: np.ndarray
    weights: np.ndarray


class _SummaryRequest(NamedTuple):
    """The stretches of one column in one segment whose summaries are wanted, collected block by block."""

    #: Any of those blocks, and how it is read.
    block: LiveBlock
    given: SeriesInput
    #: The tables of the stretches, the numbers of their runs, and the segment's rows that are flagged as stale.
    tables: list[np.ndarray]
    numbers: list[np.ndarray]
    marked_rows: list[np.ndarray]


class ThinningReader:
    """Reads what one function needs of a long range. Its methods raise ShardFailed, and what the context raises."""

    def __init__(
        self,
        selected: SelectedRuns,
        series: np.ndarray,
        groupings: Sequence[np.ndarray],
        thinning: Thinning,
        context: Context,
    ) -> None:
        """``series`` numbers each run's series. Runs that overlap within a group of any grouping stay whole."""
        self._selected = selected
        self._series = series
        self._thinning = thinning
        self._context = context
        context.reserve(_RUN_BYTES * len(series))
        first_times, last_times = np.hstack([self._find_times(*part) for part in selected.parts])
        edge_counts = thinning.count_edges(first_times, last_times)
        # The first and the last sample of each piece are kept.
        kept_counts = 2 * (edge_counts + 1)
        may_thin = kept_counts < selected.lengths
        for groups in groupings:
            may_thin &= find_own_periods(groups, first_times, last_times).equal(first_times, last_times)
        self._own_periods = find_own_periods(series, first_times, last_times).keep(may_thin)
        self._is_thinned = self._own_periods.equal(first_times, last_times)
        self._is_one_piece = self._is_thinned & (edge_counts == 0)
        #: About how many samples are left of each run.
        self.sizes = np.where(self._is_thinned, kept_counts, selected.lengths)

    def read(self, labels: Labels, wanted: np.ndarray, first_series: int) -> Samples | None:
        """Read the runs with these ascending numbers, which are all those of some consecutive series.

        Return None if several series turn out to be too many, as when ``rate`` finds a reset in every other sample.
        """
        found = list(self._read_summaries(wanted[self._is_one_piece[wanted]]))
        is_unread: np.ndarray = np.ones(len(wanted), np.bool_)
        for stand_ins in found:
            is_unread[wanted.searchsorted(stand_ins.runs[::STAND_INS])] = False
        count = sum([len(stand_ins.runs) for stand_ins in found])
        for numbers, kept in self._read_and_thin(wanted[is_unread]):
            count += len(kept.times)
            if labels.count > 1 and count > _EXCESS_MAX * limits.PROMQL_CHUNK_VALUES:
                return None
            self._context.reserve(SAMPLE_BYTES * len(kept.times))
            runs = numbers.repeat(np.diff(kept.offsets))
            found.append(_KeptSamples(runs, kept.times, kept.values, kept.all_weights))
        self._context.reserve(SAMPLE_BYTES * count)
        runs, times, values, weights = map(np.concatenate, zip(*found, strict=True))
        return samples_from_rows(labels, self._series[runs] - first_series, times, values, weights=weights)

    def _read_and_thin(self, wanted: np.ndarray) -> Iterator[tuple[np.ndarray, Samples]]:
        """Yield the numbers of some runs at a time, with samples that are left of them."""
        is_thinned = self._is_thinned[wanted]
        for numbers, unpacked in self._read_batches(wanted[is_thinned]):
            yield numbers, thin(unpacked, self._thinning)
        # These runs keep their order, because that decides which of two samples in one millisecond counts.
        for numbers, unpacked in self._read_batches(wanted[~is_thinned]):
            if self._own_periods.are_empty(numbers):
                yield numbers, unpacked
            else:
                alone, shared = self._own_periods.split(unpacked, numbers)
                yield numbers, thin(alone, self._thinning)
                yield numbers, shared

    def _find_times(self, runs: Runs, given: SeriesInput) -> np.ndarray:
        """Return a row with the first time of each run, and one with the last."""
        if runs.stretches is not None:
            return to_milliseconds(runs.stretches.time_bounds, given)
        self._context.check()
        times, _ = runs.rows.numbers(_as_column(given.time), runs.positions)
        bounds = [np.minimum.reduceat(times, runs.starts), np.maximum.reduceat(times, runs.starts)]
        return to_milliseconds(np.array(bounds), given)

    def _read_summaries(self, wanted: np.ndarray) -> Iterator[_KeptSamples]:
        """Yield the stand-ins of those runs that have a summary which the function can use."""
        # The stretches of all blocks of a segment are looked up together.
        by_column: dict[tuple[Hashable, str], _SummaryRequest] = {}
        for runs, given, places in self._selected.split(wanted):
            rows = runs.rows
            if runs.stretches is None or not isinstance(rows, StreamedRows):
                continue
            source = rows.sources[_as_column(given.fields[0].expression).id]
            request = by_column.setdefault((rows.origin, source), _SummaryRequest(rows.block, given, [], [], []))
            request.tables.append(runs.stretches.table)
            request.numbers.append(wanted[places])
            if (marked := _list_markers(rows, given)) is not None:
                request.marked_rows.append(marked + rows.first_row)
        for (_, source), request in by_column.items():
            self._context.check()
            if stand_ins := self._look_up(source, request):
                yield stand_ins

    def _look_up(self, source: str, request: _SummaryRequest) -> _KeptSamples | None:
        """Return the stand-ins of stretches in one segment, or None if the column has no summaries."""
        block = request.block
        directory = block.live.segment.directory
        assert directory is not None
        stretches = Stretches(np.concatenate(request.tables, axis=1))
        try:
            lists = directory.open_summaries(source, block.layout)
            if not lists:
                return None
            if len(lists) > 1 and self._thinning.need is not Need.LATEST:
                stretches = drop_final_markers(lists[1], stretches)
            indexes, summaries = find_summaries(lists[0], stretches)
        except SegmentDamaged as error:
            raise block.fail_as_corrupt(error) from error
        stretches = stretches.take(indexes)
        values, is_usable = make_stand_ins(summaries, self._thinning.need)
        if request.marked_rows:
            # A summary knows only its own column, in which a marker can have any value.
            marked_rows = np.sort(np.concatenate(request.marked_rows))
            end_rows = stretches.first_rows + stretches.lengths
            is_usable &= marked_rows.searchsorted(stretches.first_rows) == marked_rows.searchsorted(end_rows)
        stretches = stretches.take(is_usable)
        first_times, last_times = to_milliseconds(stretches.time_bounds, request.given)
        times, weights = place_stand_ins(first_times, last_times, stretches.lengths)
        used = np.concatenate(request.numbers)[indexes[is_usable]]
        return _KeptSamples(used.repeat(STAND_INS), times, values[is_usable].ravel(), weights)

    def _read_batches(self, wanted: np.ndarray) -> Iterator[tuple[np.ndarray, Samples]]:
        """Yield the numbers and the samples of some runs at a time, which are thinned together."""
        batch = []
        first = 0
        row_count = 0
        for runs, given, places in self._selected.split(wanted):
            batch.append((runs, given))
            row_count += runs.row_count
            if row_count >= _BATCH_ROWS or len(batch) == _BATCH_BLOCKS or places.stop == len(wanted):
                self._context.check()
                if all(_has_streamed_stretches(part) for part, _ in batch):
                    rows = _read_streamed(batch)
                else:
                    rows = join_samples([read_floats(*part) for part in batch])
                numbers = wanted[first : places.stop]
                runs_as_series = Labels(len(numbers), {})
                yield numbers, order_samples(runs_as_series, to_offsets(self._selected.lengths[numbers]), rows)
                batch = []
                first = places.stop
                row_count = 0


def join_samples(parts: Sequence[RunSamples]) -> RunSamples:
    """Return the rows of one or more parts, one part after the other."""
    if len(parts) == 1:
        return parts[0]
    is_valid = None
    if any(part.is_valid is not None for part in parts):
        masks = [np.ones(len(part.times), np.bool_) if part.is_valid is None else part.is_valid for part in parts]
        is_valid = np.concatenate(masks)
    times = np.concatenate([part.times for part in parts])
    return RunSamples(times, np.concatenate([part.values for part in parts]), is_valid)


def order_samples(labels: Labels, offsets: np.ndarray, rows: RunSamples) -> Samples:
    """Return the samples among rows that are ordered by series, and nearly always by time within each."""
    times, values, is_valid = rows
    if is_valid is not None:
        return samples_from_rows(labels, owners_of(np.diff(offsets))[is_valid], times[is_valid], values[is_valid])
    is_late = times[1:] <= times[:-1]
    if labels.count > 1:
        is_late[offsets[(offsets > 0) & (offsets < len(times))] - 1] = False
    if np.count_nonzero(is_late):
        return samples_from_rows(labels, owners_of(np.diff(offsets)), times, values)
    return Samples(labels, offsets, times, values)
