"""Computes the range functions that compare samples with earlier ones: rates, differences, resets and changes.

Each returns a value for every window. That of a window with too few samples is arbitrary.
"""

from __future__ import annotations

from typing import Final

import numpy as np

from cratepy.functions.promql.arrays import Floats, Mask
from cratepy.functions.promql.sums import window_counts, window_sums
from cratepy.functions.promql.windows import Windows

#: A series that is silent for so many of its intervals at an end of a range is taken to start or end within it.
GAP_INTERVALS_MAX: Final = 1.1


def extrapolated_change(windows: Windows, *, is_counter: bool, is_rate: bool) -> Floats:
    """Return ``rate``, ``increase`` or ``delta``."""
    first = windows.values.take(windows.starts, mode="clip")
    change = windows.values.take(windows.ends - 1, mode="clip")
    change -= first
    if is_counter:
        add_resets(windows, change)
    change *= extrapolation(windows, first=first if is_counter else None, change=change, is_rate=is_rate)
    return change


def add_resets(windows: Windows, change: Floats) -> None:
    """Add to each window what the counter had reached before each of its resets."""
    falls: np.ndarray = np.zeros(len(windows.values) + 1, np.bool_)
    np.less(windows.values[1:], windows.values[:-1], out=falls[1:-1])
    falls[windows.offsets] = False
    resets = falls.nonzero()[0]
    if len(resets):
        rows = np.diff(resets.searchsorted(windows.offsets)).nonzero()[0]
        starts, ends = resets.searchsorted(windows.starts[rows], "right"), resets.searchsorted(windows.ends[rows])
        change[rows] += window_sums(windows.values[resets - 1], np.minimum(starts, ends), ends)


def extrapolation(windows: Windows, *, first: Floats | None, change: Floats, is_rate: bool) -> Floats:
    """Return the factor that stretches the change between the first and the last sample over the whole range.

    A gap at either end counts if it is less than 1.1 average intervals. Otherwise the series is taken to start or end
    half an interval from its sample. A counter, whose ``first`` value is given, does not start below zero.
    """
    last = windows.ends - 1
    first_times, last_times = windows.times.take(windows.starts, mode="clip"), windows.times.take(last, mode="clip")
    factor = (last_times - first_times).astype(np.float64)
    np.divide(windows.range_ms, factor, out=factor)
    # In nearly all windows, both gaps together are below the limit and the counter is far from zero.
    intervals = np.subtract(windows.counts, 1, out=last)
    scratch = factor - 1
    scratch *= intervals
    is_special = scratch > GAP_INTERVALS_MAX - 0.01
    if first is not None:
        is_special |= np.multiply(change, GAP_INTERVALS_MAX, out=scratch) > first
    cells = (is_special & (intervals > 0)).ravel().nonzero()[0]
    if len(cells):
        start_ms, end_ms = first_times.take(cells), last_times.take(cells)
        ends_ms = windows.end_times[cells % len(windows.end_times)]
        sampled = (end_ms - start_ms) / 1000
        interval = sampled / intervals.take(cells)
        before, after = (
            np.where(gap >= interval * GAP_INTERVALS_MAX, interval / 2, gap)
            for gap in ((start_ms - ends_ms + windows.range_ms) / 1000, (ends_ms - end_ms) / 1000)
        )
        if first is not None:
            value, rise = first.take(cells), change.take(cells)
            to_zero = sampled * (value / rise)
            before = np.where((to_zero < before) & (rise > 0) & (value >= 0), to_zero, before)
        factor.put(cells, (sampled + before + after) / sampled)
    if is_rate:
        factor /= windows.range_ms / 1000
    return factor


def last_change(windows: Windows, *, is_rate: bool) -> Floats:
    """Return ``irate`` or ``idelta``, which compare the last two samples."""
    last, previous = (windows.values.take(windows.ends - back, mode="clip") for back in (1, 2))
    if not is_rate:
        return last - previous
    return np.where(last < previous, last, last - previous) / last_interval(windows)


def last_interval(windows: Windows) -> Floats:
    """Return the seconds between the last two samples."""
    last, previous = (windows.times.take(windows.ends - back, mode="clip") for back in (1, 2))
    return (last - previous) / 1000


def are_falls(values: Floats) -> Mask:
    """Return for each sample but the last whether the next one is smaller."""
    return values[1:] < values[:-1]


def are_changes(values: Floats) -> Mask:
    """Return for each sample but the last whether the next one differs. NaN equals NaN."""
    is_nan = np.isnan(values)
    differs: Mask = (values[1:] != values[:-1]) & ~(is_nan[1:] & is_nan[:-1])
    return differs


def count_pairs(windows: Windows, flags: Mask) -> Floats:
    """Count the flagged pairs of successive samples within each window."""
    ends = np.maximum(windows.ends - 1, 0)
    return window_counts(flags, np.minimum(windows.starts, ends), ends).astype(np.float64)
