"""Computes ``rate``, ``increase`` and ``irate`` of OTLP's deltas, each of which is the growth during its own interval.

The increase is the sum of the deltas in a range. If they fill the range, it is scaled from the time that they cover.
For example, a range of 90 s has one or two deltas of a minute, whose sum is multiplied by 1.5 or by 0.75.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import numpy as np

from cratepy.functions.promql import counters, histograms, native_ranges, series, statistics
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, owners_of
from cratepy.functions.promql.series import CELL_BYTES, Context, Samples, Steps, Vector
from cratepy.functions.promql.windows import Windows, find_ranges, search_times, split_series

#: Intervals that overlap by less than this share of their length are taken to follow each other.
_OVERLAP_TOLERANCE: Final = 0.05
#: A start may be off by this share of its interval, and a result by this share of its value, without a warning.
_JITTER_TOLERANCE: Final = 0.01


def compute_delta_rates(
    name: str,
    samples: Samples,
    intervals_ms: Floats,
    steps: Steps,
    context: Context,
    *,
    range_ms: int,
    is_anchored: bool,
) -> Vector:
    """Return a row for each series, none of which is empty. Their times may repeat, and an unknown interval is NaN."""
    context.reserve(samples.labels.count * steps.count * CELL_BYTES)
    vectors = []
    for rows, chunk in split_series(samples, steps.count, context):
        metric = series.metric_name(samples.labels, rows.start)
        intervals = _estimate_missing(chunk, intervals_ms[samples.offsets[rows.start] : samples.offsets[rows.stop]])
        starts, ends = find_ranges(chunk, steps, range_ms)
        windows = Windows(
            offsets=chunk.offsets,
            times=chunk.times,
            values=chunk.values,
            starts=starts,
            ends=ends,
            counts=ends - starts,
            end_times=steps.times,
            query_times=steps.times,
            range_ms=range_ms,
            argument=None,
            context=context,
        )
        if name != "increase" and np.isnan(intervals).any():
            context.warn(f"a single delta of {metric} has no start time, so its rate is not known")
        with np.errstate(all="ignore"):
            if name == "irate":
                vector = _add_latest_rates(chunk, windows, intervals, metric)
            else:
                factors = np.ones(starts.shape) if is_anchored else _fit_to_range(chunk, windows, intervals, metric)
                if name == "rate":
                    factors /= range_ms / 1000
                sums = _add_up(chunk, windows, metric)
                vector = replace(
                    sums, values=sums.values * factors, histograms=histograms.scale_cells(sums.histograms, factors)
                )
        vectors.append(vector)
    return series.relabel(series.concat(vectors, steps.count), samples.labels)


def _estimate_missing(chunk: Samples, intervals_ms: Floats) -> Floats:
    """Return the intervals, with the distance to the nearest other time of the series for each unknown one."""
    is_missing = np.isnan(intervals_ms)
    if not is_missing.any():
        return intervals_ms
    gaps = np.diff(chunk.times, prepend=0, append=0).astype(np.float64)
    gaps[chunk.offsets] = np.nan
    is_new_time = gaps != 0
    gaps = gaps[is_new_time]
    nearest = np.fmin(gaps[:-1], gaps[1:])[is_new_time[:-1].cumsum() - 1]
    return np.where(is_missing, nearest, intervals_ms)


def _find_rounds(chunk: Samples, intervals_ms: Floats) -> Indexes:
    """Return for each delta the first one that ends within its interval.

    That is the delta itself, unless several processes send the series. Then the round has one delta of each.
    """
    rounds = np.arange(len(chunk.times))
    reach_ms = np.nan_to_num(intervals_ms).astype(np.int64)
    gaps_ms = np.diff(chunk.times, prepend=0).astype(np.float64)
    gaps_ms[chunk.offsets[:-1]] = np.inf
    is_overlapping = gaps_ms < reach_ms * (1 - _OVERLAP_TOLERANCE)
    # If the processes send at nearly the same moment, the first of them overlaps the previous round only slightly.
    is_overlapping[1:] |= is_overlapping[:-1] & (gaps_ms < reach_ms)[1:]
    if is_overlapping.any():
        rows = owners_of(np.diff(chunk.offsets))[is_overlapping]
        first = chunk.times[chunk.offsets[:-1]]
        last = chunk.times[chunk.offsets[1:] - 1]
        begins = (chunk.times - reach_ms)[is_overlapping]
        found = search_times(chunk, rows, np.maximum(begins, first[rows]), first=first, last=last)
        rounds[is_overlapping] = np.where(begins < first[rows], chunk.offsets[rows], found)
    return rounds


def _fit_to_range(chunk: Samples, windows: Windows, intervals_ms: Floats, metric: str) -> Floats:
    """Return the factor that turns the sum of each window's deltas into the increase during its range."""
    last = windows.ends - 1
    last_intervals = intervals_ms.take(last, mode="clip")
    covered_from = (chunk.times - intervals_ms).take(windows.starts, mode="clip")
    covered_until = chunk.times.take(last, mode="clip")
    # A sender omits the deltas that are zero, so nothing is extrapolated over a longer silence.
    is_filled = covered_from <= windows.end_times - windows.range_ms + _allow_jitter(last_intervals)
    is_filled &= windows.end_times - covered_until < last_intervals * counters.GAP_INTERVALS_MAX
    has_jitter = _find_jitter(chunk, windows, intervals_ms)
    # The deltas of several processes cover no common period, so their plain sum is the best estimate.
    is_overlapping = _find_rounds(chunk, intervals_ms) < np.arange(len(chunk.times))
    if is_overlapping.any():
        is_shared = counters.count_pairs(windows, is_overlapping[1:] & (np.diff(chunk.times) > 0)) > 0
        is_shared |= is_overlapping.take(last, mode="clip") & (windows.range_ms < last_intervals)
        rounds = windows.range_ms / last_intervals
        is_uneven = np.abs(rounds - rounds.round()) > rounds * _OVERLAP_TOLERANCE
        # With jitter, the intervals do not tell whether a short range has whole rounds.
        is_doubtful = (is_filled & is_uneven) | (has_jitter & (rounds * _OVERLAP_TOLERANCE < 1))
        if (is_shared & is_doubtful & (windows.counts > 0)).any():
            _warn_of_processes(windows.context, metric)
        is_filled &= ~is_shared
    factors: Floats = np.where(is_filled, windows.range_ms / (covered_until - covered_from), 1.0)
    if has_jitter.any() and (has_jitter & _depends_on_starts(windows, intervals_ms, factors)).any():
        _warn_of_jitter(windows.context, metric)
    return factors


def _allow_jitter(intervals_ms: Floats) -> Floats:
    """Return by how many milliseconds each start may be off. The times have lost their fractions of a millisecond."""
    return np.fmax(intervals_ms * _JITTER_TOLERANCE, 1)


def _find_jitter(chunk: Samples, windows: Windows, intervals_ms: Floats) -> Mask:
    """Return which windows have a delta that neither starts where another ends, nor lasts as long as its neighbor."""
    starts = chunk.times - intervals_ms
    allowed_ms = _allow_jitter(intervals_ms)
    has_new_length: Mask = np.abs(np.diff(intervals_ms, prepend=np.nan)) > allowed_ms
    has_new_length[chunk.offsets[:-1]] = False
    suspects = (has_new_length & (np.abs(starts - np.roll(chunk.times, 1)) > allowed_ms)).nonzero()[0]
    if not len(suspects):
        return np.zeros(windows.starts.shape, np.bool_)
    rows = owners_of(np.diff(chunk.offsets))

    def are_among(wanted: np.ndarray, times: np.ndarray) -> Mask:
        # Complex numbers are ordered like the pairs of a series and a time.
        keys = np.sort(rows + 1j * times, kind="stable")
        earliest = rows[suspects] + 1j * (wanted - allowed_ms[suspects])
        latest = rows[suspects] + 1j * (wanted + allowed_ms[suspects])
        is_found: Mask = keys.searchsorted(earliest) < keys.searchsorted(latest, side="right")
        return is_found

    has_predecessor = are_among(starts[suspects], chunk.times)
    has_successor = are_among(chunk.times[suspects], starts)
    # A process that has just started keeps its new interval, and the predecessor of an early delta was not read.
    may_be_first = ~has_new_length.take(suspects + 1, mode="clip")
    may_be_first |= starts[suspects] < chunk.times[chunk.offsets[rows[suspects]]]
    jittering = suspects[~has_predecessor & ~(has_successor & may_be_first)]
    has_jitter: Mask = jittering.searchsorted(windows.starts) < jittering.searchsorted(windows.ends)
    return has_jitter


def _depends_on_starts(windows: Windows, intervals_ms: Floats, factors: Floats) -> Mask:
    """Return which windows would get another factor if the spacing of their deltas took the place of the starts."""
    first_times = windows.times.take(windows.starts, mode="clip")
    last_times = windows.times.take(windows.ends - 1, mode="clip")
    spacing_ms = (last_times - first_times) / (windows.counts - 1)
    silence_ms = np.maximum(first_times - (windows.end_times - windows.range_ms), windows.end_times - last_times)
    is_filled = silence_ms < spacing_ms * counters.GAP_INTERVALS_MAX
    # Short jobs cover little of the time between their deltas, and their plain sum is right.
    is_filled &= 2 * statistics.total(replace(windows, values=intervals_ms)) > last_times - first_times
    spaced_factors = np.where(is_filled, windows.range_ms / (spacing_ms * windows.counts), 1.0)
    differs: Mask = np.abs(factors / spaced_factors - 1) > _JITTER_TOLERANCE
    return differs


def _add_latest_rates(chunk: Samples, windows: Windows, intervals_ms: Floats, metric: str) -> Vector:
    """Return the rate during the last delta of each window, added up for all processes that send the series."""
    per_second = 1000 / np.where(np.isnan(intervals_ms), windows.range_ms, intervals_ms)
    rates = replace(
        chunk, values=chunk.values * per_second, histograms=histograms.scale_cells(chunk.histograms, per_second)
    )
    rounds = _find_rounds(chunk, intervals_ms)
    starts = np.clip(rounds.take(windows.ends - 1, mode="clip"), windows.starts, windows.ends)
    # A round misses a process, or has it twice, if the processes change their order or the range is too short.
    is_irregular: np.ndarray = np.append(False, (np.diff(rounds) != 1) & (np.diff(chunk.times) > 0))
    # Each process begins a delta where its last one has ended. Otherwise, this may be one whose starts are too early.
    is_shared = (chunk.times[rounds] < chunk.times) & (rounds > chunk.offsets[:-1].repeat(np.diff(chunk.offsets)))
    errors_ms = np.abs(chunk.times - intervals_ms - chunk.times[rounds - 1])
    is_irregular |= is_shared & (errors_ms > intervals_ms * _OVERLAP_TOLERANCE)
    # A start that is slightly off can also be taken for the end of another process's delta.
    spacing_ms = np.minimum(
        chunk.times[rounds] - chunk.times[rounds - 1],
        np.abs(chunk.times[rounds - 1] - chunk.times.take(rounds - 2, mode="wrap")),
    )
    is_irregular |= is_shared & (errors_ms > 1) & (spacing_ms < errors_ms + _allow_jitter(intervals_ms))
    is_irregular[chunk.offsets[:-1]] = False
    if (is_irregular.take(windows.ends - 1, mode="clip") & (windows.counts > 0)).any():
        _warn_of_processes(windows.context, metric)
    elif _find_jitter(chunk, windows, intervals_ms).any():
        _warn_of_jitter(windows.context, metric)
    return _add_up(rates, replace(windows, values=rates.values, starts=starts, counts=windows.ends - starts), metric)


def _warn_of_processes(context: Context, metric: str) -> None:
    context.warn(
        f"several processes send deltas of {metric} with the same resource, or their start times are wrong, "
        "so the result is only approximate. "
        "Use rate with a multiple of their interval as its range, or give each a service.instance.id"
    )


def _warn_of_jitter(context: Context, metric: str) -> None:
    context.warn(
        f"the deltas of {metric} do not start where earlier ones end, so the result is only approximate. "
        "Use sum_over_time, which ignores their start times"
    )


def _add_up(chunk: Samples, windows: Windows, metric: str) -> Vector:
    def add_floats(windows: Windows) -> tuple[Floats, Mask]:
        return statistics.total(windows), windows.counts > 0

    if chunk.histograms is None or not (chunk.histograms.slots >= 0).any():
        return Vector(chunk.labels, *add_floats(windows))
    return Vector(
        chunk.labels, *native_ranges.over_range("sum_over_time", windows, chunk.histograms, add_floats, metric)
    )
