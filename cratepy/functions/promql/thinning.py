"""Replaces the samples of a long range by a few that give one function the same result in every window.

The starts and ends of all windows are *edges*. They cut a run of samples into *pieces*, of which each window has either
all samples or none. ``increase`` needs only the ends of a piece, the samples around its resets, and their number::

    edges      |                             |
    values       10  12  15  19   2   3   7  9  11  14
    thinned      10          19   2          9  11  14
    weights       1           3   1          3   1   1

The *weight* of a sample counts it and those that were dropped before it. The ordinary functions then evaluate the
thinned samples. A piece whose summary is stored is not read at all, because four samples can stand in for it.

This is right only if the series has no other samples within the times of the run, which the caller has to check.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

import numpy as np

from cratepy.errors import ThinnedSamplesOverlap
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, expand_runs, owners_of
from cratepy.functions.promql.series import (
    STALE_BITS,
    Samples,
    merge_samples,
    order_by_series_and_time,
    without_markers,
)
from cratepy.functions.promql.sums import exact_sums
from cratepy.functions.promql.windows import search_times

#: Larger values are not added in advance. Their sum may overflow, or depend on the order as it does in Prometheus.
_TERM_MAX: Final = 2.0**64
#: Up to this many runs are searched one by one, which takes fewer calls than a bisection of all together.
_FEW_RUNS: Final = 64
#: The number of samples that stand in for a summary.
STAND_INS: Final = 4


class Need(Enum):
    """What a function needs of a piece, besides its first and last time and the number of its samples."""

    #: The last value, even if it is a staleness marker. An instant selector needs this.
    LATEST = auto()
    ENDS = auto()
    LAST_TWO = auto()
    #: The first and the last value, and the sum of the values before resets.
    INCREASE = auto()
    #: Each reset on its own.
    RESETS = auto()
    EXTREMES = auto()
    SUM = auto()


#: The other functions of ranges, such as ``quantile_over_time``, need all samples.
NEEDS: Final[Mapping[str, Need]] = {
    "rate": Need.INCREASE,
    "increase": Need.INCREASE,
    "resets": Need.RESETS,
    "irate": Need.LAST_TWO,
    "idelta": Need.LAST_TWO,
    "delta": Need.ENDS,
    "count_over_time": Need.ENDS,
    "present_over_time": Need.ENDS,
    "first_over_time": Need.ENDS,
    "last_over_time": Need.ENDS,
    "min_over_time": Need.EXTREMES,
    "max_over_time": Need.EXTREMES,
    "sum_over_time": Need.SUM,
    "avg_over_time": Need.SUM,
}


class Thinning(NamedTuple):
    """Says which samples of a selector matter."""

    need: Need
    #: These ascend. A sample at the very time of an edge belongs to the piece before it.
    edges: Indexes

    def count_edges(self, first_times: Indexes, last_times: Indexes) -> Indexes:
        """Return how many edges cut each of some runs."""
        return self.edges.searchsorted(last_times) - self.edges.searchsorted(first_times)


class Summaries(NamedTuple):
    """The summaries of some runs, with a value for each run in each field."""

    first: Floats
    last: Floats
    least: Floats
    greatest: Floats
    #: The rounded sum, and what the rounding has cut off.
    total: Floats
    error: Floats
    #: The sum of the values that are followed by a smaller one.
    lost: Floats


SUMMARY_FIELDS: Final = len(Summaries._fields)


def thin(runs: Samples, thinning: Thinning) -> Samples:
    """Return the samples that matter, with their weights. Each series of the argument is one run of floats."""
    need = thinning.need
    values = runs.values
    if not len(values):
        return runs
    # No range contains a marker. Each becomes a piece that is then dropped, which saves a copy of all other samples.
    markers = np.zeros(0, np.int64) if need is Need.LATEST else (values.view(np.int64) == STALE_BITS).nonzero()[0]
    bounds = _find_pieces(runs, thinning, markers)
    starts = bounds[:-1]
    lasts = bounds[1:] - 1
    is_kept: np.ndarray = np.zeros(len(values), np.bool_)
    if need in (Need.INCREASE, Need.RESETS):
        # The neighbours of NaN stay too. ``5 NaN 3`` has no reset, but ``5 3`` would have one.
        falls = ~(values[1:] >= values[:-1])
        is_kept[1:] = falls
        is_kept[:-1] |= falls
    is_kept[starts] = True
    is_kept[lasts] = True
    if need is Need.LAST_TWO:
        is_kept[np.maximum(lasts - 1, starts)] = True
    if need not in (Need.EXTREMES, Need.SUM):
        thinned = _keep(runs, is_kept.nonzero()[0])
        return without_markers(thinned) if len(markers) else thinned

    if len(markers):
        values = values.copy()
        values[markers] = 0  # NaN would slow the sums down.
    # The two samples that are left of a piece get its extremes, or the two parts of its sum.
    first_values = np.fmin.reduceat(values, starts)
    last_values = np.fmax.reduceat(values, starts)
    is_replaced = lasts - starts > 1
    if need is Need.SUM:
        is_huge = np.maximum(-first_values, last_values) > _TERM_MAX
        if is_huge.any():
            is_kept |= is_huge.repeat(np.diff(bounds))
            is_replaced &= ~is_huge
        first_values, last_values = _add_runs(values, bounds)
    kept = is_kept.nonzero()[0]
    thinned = _keep(runs, kept)
    places = kept.searchsorted(starts[is_replaced])
    thinned.values[places] = first_values[is_replaced]
    thinned.values[places + 1] = last_values[is_replaced]
    return without_markers(thinned) if len(markers) else thinned


def _find_pieces(runs: Samples, thinning: Thinning, markers: Indexes) -> Indexes:
    """Return where each piece starts, followed by the end of the last. No piece is empty."""
    offsets = runs.offsets
    first = runs.times.take(offsets[:-1], mode="clip")
    last = runs.times.take(offsets[1:] - 1, mode="clip")
    first_edges = thinning.edges.searchsorted(first)
    counts = (thinning.edges.searchsorted(last) - first_edges) * (offsets[1:] > offsets[:-1])
    if len(counts) <= _FEW_RUNS:
        spans = zip(pairwise(offsets.tolist()), first_edges.tolist(), counts.tolist(), strict=True)
        cuts = [
            runs.times[start:end].searchsorted(thinning.edges[edge : edge + count], "right") + start
            for (start, end), edge, count in spans
        ]
    else:
        edges = thinning.edges[expand_runs(first_edges, counts)]
        cuts = [search_times(runs, owners_of(counts), edges, first=first, last=last)]
    is_bound: np.ndarray = np.zeros(len(runs.times) + 1, np.bool_)
    is_bound[np.concatenate([offsets, markers, markers + 1, *cuts])] = True
    return is_bound.nonzero()[0]


def _keep(runs: Samples, kept: Indexes) -> Samples:
    """Return the samples at ascending positions, among which are the first and the last of each piece."""
    weights = kept + 1
    np.subtract(kept[1:], kept[:-1], out=weights[1:])
    return Samples(runs.labels, kept.searchsorted(runs.offsets), runs.times[kept], runs.values[kept], weights=weights)


def _add_runs(values: Floats, offsets: Indexes) -> tuple[Floats, Floats]:
    """Return the sum of each run, none of which is empty, and its rounding error."""
    return exact_sums(values, partial(np.add.reduceat, indices=offsets[:-1]), terms_max=int(np.diff(offsets).max()))


# --- summaries -------------------------------------------------------------------------------------------------------


def summarize(values: Floats, offsets: Indexes) -> tuple[Summaries, Mask]:
    """Return the summaries of consecutive runs, and which can be used: those without NaN, markers or huge values."""
    starts = offsets[:-1]
    lasts = offsets[1:] - 1
    least = np.minimum.reduceat(values, starts)
    greatest = np.maximum.reduceat(values, starts)
    is_usable = np.maximum(-least, greatest) <= _TERM_MAX
    if not is_usable.all():
        values = np.where(is_usable.repeat(np.diff(offsets)), values, 0)  # Such values would slow the sums down.
    falls = values[1:] < values[:-1]
    falls[lasts[:-1]] = False
    peaks = falls.nonzero()[0]
    peak_offsets = peaks.searchsorted(offsets)
    with_resets = np.diff(peak_offsets).nonzero()[0]
    lost = np.zeros(len(starts))
    if len(peaks):
        lost[with_resets] = _add_runs(values[peaks], np.append(peak_offsets[with_resets], len(peaks)))[0]
    total, error = _add_runs(values, offsets)
    return Summaries(values[starts], values[lasts], least, greatest, total, error, lost), is_usable


def make_stand_ins(summaries: Summaries, need: Need) -> tuple[Floats, Mask]:
    """Return a row of ``STAND_INS`` values for each summary, and which of the rows give the function its result."""
    first, last, least, greatest, total, error, lost = summaries
    is_usable = np.full(len(first), need is not Need.LAST_TWO)
    if need is Need.SUM:
        zeros = np.zeros(len(first))
        columns = [total, error, zeros, zeros]
    elif need in (Need.INCREASE, Need.RESETS):
        # ``5 9 2 6 1 4`` becomes ``5 15 1 4``, whose one reset takes as much away. With negative values, the sum of
        # the peaks could be below the first value, which would add a reset.
        is_usable = (least >= 0) & ((lost == 0) | (need is Need.INCREASE))
        columns = [first, np.maximum(first, lost), least, last]
    else:
        columns = [first, least, greatest, last]
    return np.stack(columns, axis=1), is_usable


def place_stand_ins(first_times: Indexes, last_times: Indexes, lengths: Indexes) -> tuple[Indexes, Indexes]:
    """Return the times and the weights of the stand-ins of runs, each of which has at least as many samples."""
    times = first_times[:, None] + np.arange(STAND_INS)
    times[:, -1] = last_times
    weights: np.ndarray = np.zeros(times.shape, np.int64)
    weights[:, 0] = 1
    weights[:, -1] = lengths - 1
    return times.ravel(), weights.ravel()


# --- samples from several nodes --------------------------------------------------------------------------------------


def merge_thinned(parts: Sequence[Samples]) -> Samples:
    """Join the samples that nodes have sent, each of which knew only its own. Raises ThinnedSamplesOverlap."""
    if any(part.weights is not None for part in parts) and not _can_merge(parts):
        raise ThinnedSamplesOverlap(
            "Two nodes have samples of one series for the same time. Select one of their tables, or a shorter range"
        )
    return merge_samples(parts)


def _can_merge(parts: Sequence[Samples]) -> bool:
    """Return False if a series has a sample in one part at a time where another part has thinned it."""
    ids, _ = label_sets.group(label_sets.concat([part.labels for part in parts]))
    series = ids.repeat(np.concatenate([np.diff(part.offsets) for part in parts]))
    times = np.concatenate([part.times for part in parts])
    order = order_by_series_and_time(series, times)
    # A weight other than 1 ties a sample to the one before it. No other sample may lie between them, or replace one.
    is_tied = np.concatenate([part.all_weights for part in parts])[order][1:] != 1
    is_repeated = (np.diff(series[order]) == 0) & (np.diff(times[order]) == 0)
    is_disturbed = np.diff(order) != 1
    is_disturbed[1:] |= is_repeated[:-1]
    is_disturbed[:-1] |= is_repeated[1:]
    return not (is_tied & is_disturbed).any()
