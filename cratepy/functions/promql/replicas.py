"""Joins the copies of a series that several Prometheus servers have written, and which differ in a replica label.

The copy whose label sorts first is preferred, and the other fills its gaps. A sample lies in a gap if it is at least
one scrape interval away from all preferred samples. The result therefore keeps the rate of one server::

    a        x   x   x                   x   x
    b          x   x   x   x   x   x   x   x   x
    result   a   a   a     b   b   b     a   a

Only the neighbours of a sample decide about it, so the choice hardly depends on where a query starts. More than two
copies are joined in rounds of pairs.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import pairwise
from typing import Final

import numpy as np

from cratepy import limits
from cratepy.functions.promql import histograms
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, expand_runs, to_offsets
from cratepy.functions.promql.histograms import COUNT, HistogramCells
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import STALE_BITS, Context, Samples, order_by_series_and_time
from cratepy.resources.work_budget import spend_work

#: The functions for which a falling value is the reset of a counter.
COUNTER_FUNCTIONS: Final = frozenset({"rate", "irate", "increase", "resets"})
#: The rough time in nanoseconds of a chunk, and the time and the memory that it takes for each sample.
_CHUNK_NS, _SAMPLE_NS, _SAMPLE_BYTES = 200_000, 200, 160


def group_replicas(labels: Labels, names: Collection[str]) -> tuple[Indexes, Indexes]:
    """Return the rows in the order of their series and then of preference, and the number of the series of each."""
    groups = label_sets.group(label_sets.drop(labels, names))[0]
    rows = label_sets.order(label_sets.keep(labels, names))
    rows = rows[np.argsort(groups[rows], kind="stable")]
    return rows, groups[rows]


def join_replicas(samples: Samples, names: Collection[str], context: Context, *, is_counter: bool = False) -> Samples:
    """Return one series, without the replica labels, for all that differ only in those labels."""
    if samples.labels.columns.keys().isdisjoint(names):
        return samples
    rows, groups = group_replicas(samples.labels, names)
    samples = Samples(
        label_sets.drop(samples.labels, names), samples.offsets, samples.times, samples.values, samples.histograms
    )
    while (is_second := (np.arange(len(groups)) - groups.searchsorted(groups)) % 2 == 1).any():
        samples = _join_pairs(samples, rows, is_second, context, is_counter=is_counter)
        rows, groups = np.arange(samples.labels.count), groups[~is_second]
    return samples


def _join_pairs(samples: Samples, rows: Indexes, is_second: Mask, context: Context, *, is_counter: bool) -> Samples:
    """Join each of the rows that ``is_second`` marks into the row before it, a chunk of pairs at a time."""
    firsts, lengths = (~is_second).nonzero()[0], np.diff(samples.offsets)[rows]
    pair_of_row, offsets = (~is_second).cumsum() - 1, to_offsets(lengths)
    starts = firsts[np.unique(offsets[firsts] // limits.PROMQL_CHUNK_SAMPLES, return_index=True)[1]]
    chunks = [(rows[:0], rows[:0], rows[:0])]
    for start, end in pairwise([*starts.tolist(), len(rows)]):
        if not (count := int(offsets[end] - offsets[start])):
            continue
        context.check()
        spend_work(_CHUNK_NS + _SAMPLE_NS * count)
        context.reserve(_SAMPLE_BYTES * count)
        positions = expand_runs(samples.offsets[rows[start:end]], lengths[start:end])
        pairs: Indexes = np.repeat(pair_of_row[start:end], lengths[start:end])
        is_spare: Mask = np.repeat(is_second[start:end], lengths[start:end])
        order = order_by_series_and_time(pairs, samples.times[positions])
        positions = positions[order]
        line = _Timeline(pairs, samples.times[positions], _read_totals(samples, positions), is_spare[order])
        kept = line.choose(has_markers=not is_counter)
        chosen = positions[kept]
        chunks.append((chosen, pairs[kept], positions[line.level_counters(kept)] if is_counter else chosen))
    positions, pairs, sources = (np.concatenate(pieces) for pieces in zip(*chunks, strict=True))
    labels = label_sets.take(samples.labels, rows[firsts])
    cells = samples.histograms and _take_histograms(samples.histograms, sources, is_repeated=sources != positions)
    values = samples.values[sources]
    return Samples(labels, pairs.searchsorted(np.arange(labels.count + 1)), samples.times[positions], values, cells)


def _read_totals(samples: Samples, positions: Indexes) -> Floats:
    """Return the values of some samples. That of a native histogram is its count, which shows if a copy lags."""
    totals = samples.values[positions]
    if samples.histograms is not None:
        slots = samples.histograms.slots[positions]
        totals[slots >= 0] = samples.histograms.table.fields[COUNT, slots[slots >= 0]]
    return totals


def _take_histograms(cells: HistogramCells, positions: Indexes, *, is_repeated: Mask) -> HistogramCells:
    """Return the histograms at some positions. One that announces a reset does not do so again where it is repeated."""
    slots = cells.slots[positions]
    repeats = (is_repeated & (slots >= 0)).nonzero()[0]
    if not len(repeats):
        return HistogramCells(slots, cells.table)
    copies = HistogramCells(np.arange(len(repeats)), histograms.take(cells.table, slots[repeats]))
    slots[repeats] = len(cells.table) + copies.slots
    return HistogramCells(slots, histograms.concat([cells.table, histograms.forget_resets(copies).table]))


class _Timeline:
    """The samples of both copies of some series, ordered by series and time. The preferred copy wins a tie.

    Each array ends with an entry that belongs to no series. The position -1 therefore stands for a missing neighbour.
    """

    def __init__(self, pairs: Indexes, times: Indexes, values: Floats, is_second: Mask) -> None:
        self._pairs: Indexes = np.append(pairs, -1)
        self._times: Indexes = np.append(times, 0)
        self._values: Floats = np.append(values, 0.0)
        self._is_second = is_second
        self._is_marker: Mask = values.view(np.int64) == STALE_BITS
        #: The positions of each copy's samples, without the staleness markers.
        self._copies = [(is_own & ~self._is_marker).nonzero()[0] for is_own in (~is_second, is_second)]
        #: The scrape interval at each sample, which is the distance to the nearest one of the same copy.
        self._intervals = np.full(len(self._times), np.inf)
        for copy in self._copies:
            gaps = self._measure(np.append(-1, copy), np.append(copy, -1))
            self._intervals[copy] = np.minimum(gaps[:-1], gaps[1:])

    def _measure(self, earlier: Indexes, later: Indexes) -> Floats:
        """Return the times between samples, which are infinite between different series."""
        return np.where(self._pairs[earlier] == self._pairs[later], self._times[later] - self._times[earlier], np.inf)

    def _find(self, among: Indexes, positions: Indexes, *, is_later: bool = False) -> Indexes:
        """Return the nearest of some samples at or before each position, or at or after it, within its series."""
        indexes = among.searchsorted(positions) if is_later else among.searchsorted(positions, "right") - 1
        found = np.append(among, -1)[indexes]
        return np.where(self._pairs[found] == self._pairs[positions], found, -1)

    def choose(self, *, has_markers: bool) -> Indexes:
        """Return the positions of the samples that make up the joined series."""
        preferred, spare = self._copies
        before, after = self._find(preferred, spare), self._find(preferred, spare, is_later=True)
        intervals = self._intervals[spare]
        intervals = np.where(intervals < np.inf, intervals, np.minimum(self._intervals[before], self._intervals[after]))
        is_kept = ~self._is_marker
        is_kept[spare] = np.minimum(self._measure(before, spare), self._measure(spare, after)) >= intervals
        if has_markers and self._is_marker.any():
            for copy, is_own in zip(self._copies, (~self._is_second, self._is_second), strict=True):
                # A marker ends the series only if the other server has ended it too, or has missed two scrapes.
                markers = (self._is_marker & is_own).nonzero()[0]
                other = self._find((~is_own).nonzero()[0], markers)
                intervals = np.minimum(self._intervals[other], self._intervals[self._find(copy, markers)])
                has_ended = self._is_marker[other] | (self._measure(other, markers) >= 2 * intervals)
                is_kept[markers] = has_ended & (self._measure(markers, markers + 1) > 0)
        return is_kept.nonzero()[0]

    def level_counters(self, kept: Indexes) -> Indexes:
        """Return the position from which each chosen sample takes its value.

        That is an earlier sample where changing to a copy that lags behind would look like a reset.
        """
        values, pairs, is_second = self._values[kept], self._pairs[kept], self._is_second[kept]
        is_continued, is_fall = pairs[1:] == pairs[:-1], values[1:] < values[:-1]
        changes = (is_continued & is_fall & (is_second[1:] != is_second[:-1])).nonzero()[0]
        if not len(changes):
            return kept
        is_false: Mask = np.zeros(len(changes), np.bool_)
        for copy in self._copies:
            # A fall is no reset if one copy has samples on both sides of it, and has not fallen between them.
            falls: Indexes = np.zeros(len(self._values), np.int64)
            falls[copy[1:]] = (self._values[copy[1:]] < self._values[copy[:-1]]).cumsum()
            before, after = self._find(copy, kept[changes]), self._find(copy, kept[changes + 1], is_later=True)
            is_false |= (before >= 0) & (after >= 0) & (falls[before] == falls[after])
        # The counter holds its value until the copy has caught up, is reset, or gives way to the other.
        is_end = ~is_continued | is_fall | (is_second[1:] != is_second[:-1])
        ends: Indexes = np.append(is_end.nonzero()[0], len(kept) - 1)
        changes = changes[is_false]
        lengths = ends[ends.searchsorted(changes, "right")] - changes
        raised = expand_runs(changes + 1, lengths)
        held: Indexes = np.repeat(changes, lengths)
        sources = kept.copy()
        sources[raised] = kept[np.where(values[raised] < values[held], held, raised)]
        return sources
