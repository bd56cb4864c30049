"""Finds the samples of each series that lie in the range of each step, a chunk of series at a time.

A range excludes its start and includes its end. Nothing here copies the samples of a range, so memory does not depend
on how much the ranges overlap.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

import numpy as np

from cratepy import limits
from cratepy.functions.promql.arrays import Floats, Indexes, to_offsets
from cratepy.functions.promql.histograms import HistogramCells
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import Context, Samples, Scalar, Steps
from cratepy.resources.work_budget import spend_work
from cratepy.support.records import dataclass

#: The series that are evaluated together. Their spans of time, laid end to end, must fit into 63 bits of milliseconds.
PROMQL_CHUNK_SERIES: Final = 16_384
#: One round of bisection for one time costs as much as shifting this many samples.
_BISECTION_COST: Final = 4
#: Starting the search of a series costs as much as searching for so many times in it, and so does starting to guess.
_SEARCH_EDGES: Final = 100
_GUESSING_EDGES: Final = 4_000
#: Rough times in nanoseconds for a window of floats, and for a sample that is a native histogram.
_WINDOW_NS, _HISTOGRAM_NS = 50, 3_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Windows:
    """The ranges over a chunk of series: the samples ``starts[i, j]:ends[i, j]`` are those of series i at step j.

    There is at least one sample, so that any position can be read with ``take(mode="clip")``.
    """

    offsets: Indexes
    times: Indexes
    values: Floats
    starts: Indexes
    ends: Indexes
    #: The number of samples in each range, including those that thinning has dropped.
    counts: Indexes
    #: The end of the range of each step, and the time of the step itself, which differs under ``offset`` and ``@``.
    end_times: Indexes
    query_times: Indexes
    range_ms: int
    #: The function's scalar argument, if it has one.
    argument: Scalar | None
    context: Context


def split_series(samples: Samples, step_count: int, context: Context) -> Iterator[tuple[slice, Samples]]:
    """Yield the rows and the samples of chunks of series, without labels, and check the context before each."""
    size = min(max(1, limits.PROMQL_CHUNK_CELLS // max(1, step_count)), PROMQL_CHUNK_SERIES)
    start, count, offsets = 0, samples.labels.count, samples.offsets
    while start < count:
        context.check()
        first = offsets.item(start)
        fitting = bisect_right(offsets.data, first + limits.PROMQL_CHUNK_SAMPLES) - 1
        end = min(start + size, max(start + 1, fitting))
        some = slice(first, offsets.item(end))
        cells = samples.histograms and HistogramCells(samples.histograms.slots[some], samples.histograms.table)
        spend_work(
            _WINDOW_NS * (end - start) * step_count
            if cells is None
            else _HISTOGRAM_NS * max(len(cells.slots), (end - start) * step_count)
        )
        own_offsets = offsets[start : end + 1] - first if first else offsets[start : end + 1]
        weights = None if samples.weights is None else samples.weights[some]
        yield (
            slice(start, end),
            Samples(Labels(end - start, {}), own_offsets, samples.times[some], samples.values[some], cells, weights),
        )
        start = end


def find_ranges(samples: Samples, steps: Steps, range_ms: int) -> tuple[Indexes, Indexes]:
    """Return where the range of each series at each step starts and ends in a chunk that has samples."""
    if steps.step_ms and range_ms % steps.step_ms == 0 and (shift := range_ms // steps.step_ms) < steps.count:
        edges = find_after(samples, Steps(steps.start_ms - range_ms, steps.step_ms, steps.count + shift).times)
        return edges[:, : steps.count].copy(), edges[:, shift:].copy()
    times = steps.times
    edges = find_after(samples, np.concatenate([times - range_ms, times]))
    return edges[:, : steps.count].copy(), edges[:, steps.count :].copy()


def count_samples(samples: Samples, starts: Indexes, ends: Indexes) -> Indexes:
    """Return how many samples each range stands for."""
    if samples.weights is None:
        return ends - starts
    totals = to_offsets(samples.weights)
    return totals.take(ends) - totals.take(starts)


def find_after(samples: Samples, edges: Indexes) -> Indexes:
    """Return for each series and each time the position after its last sample at or before that time.

    Most series are scraped at a regular interval, so the position is first computed from that interval and checked.
    Only the wrong guesses are searched for, which costs ten times as much.
    """
    times, offsets = samples.times, samples.offsets
    if len(offsets) == 2:
        return times.searchsorted(edges, "right")[np.newaxis]
    if (len(offsets) - 1) * (len(edges) + _SEARCH_EDGES) <= _GUESSING_EDGES:
        spans = pairwise(offsets.tolist())
        return np.array([times[start:end].searchsorted(edges, "right") for start, end in spans]) + offsets[:-1, None]
    starts, lengths = offsets[:-1], np.diff(offsets)
    first, last = times.take(starts, mode="clip"), times.take(offsets[1:] - 1, mode="clip")
    # A guess is the last sample at or before the edge, limited to those that have a successor in their series.
    frequencies = (lengths - 1) / np.maximum(last - first, 1)
    guesses = frequencies[:, None] * (edges - edges[0] + 0.5)
    guesses += (starts - frequencies * (first - edges[0]))[:, None]
    np.minimum(guesses, (offsets[1:] - 2.0)[:, None], out=guesses)
    np.maximum(guesses, starts[:, None].astype(np.float64), out=guesses)
    found = guesses.astype(np.int64)
    is_wrong = times.take(found, mode="clip") > edges
    found += 1
    is_wrong |= times.take(found, mode="clip") <= edges
    is_wrong[lengths < 2] = True
    cells = is_wrong.ravel().nonzero()[0]
    rows = cells // len(edges)
    wanted = edges[cells - rows * len(edges)]
    is_late = wanted >= last[rows]
    found.put(cells, offsets[rows + is_late])
    inner = (~is_late & (wanted >= first[rows]) & (lengths[rows] > 0)).nonzero()[0]
    if len(inner):
        found.put(cells[inner], search_times(samples, rows[inner], wanted[inner], first=first, last=last))
    return found


def search_times(samples: Samples, rows: Indexes, wanted: Indexes, *, first: Indexes, last: Indexes) -> Indexes:
    """Return the position after the last sample at or before each wanted time, which lies within its series."""
    lengths, times = np.diff(samples.offsets), samples.times
    rounds = int(lengths.max()).bit_length()
    if len(rows) * rounds * _BISECTION_COST > len(times):
        # With the series laid end to end in time, one search covers them all.
        shifts = to_offsets(np.where(lengths > 0, last - first + 1, 0))[:-1] - first
        line: np.ndarray = np.repeat(shifts, lengths)
        line += times
        return line.searchsorted(wanted + shifts[rows], "right")
    found, lasts = samples.offsets[rows], samples.offsets[rows + 1] - 1
    for bit in reversed(range(rounds)):
        further = np.minimum(found + (1 << bit), lasts)
        np.copyto(found, further, where=times[further] <= wanted)
    return found + 1
