"""Computes the range functions that compare samples with earlier ones: rates, differences, resets and changes.

Each returns a value for every window. That of a window with too few samples is arbitrary.
"""

from __future__ import annotations

import numpy as np

from cratepy.functions.promql.arrays import Floats, Mask
from cratepy.functions.promql.sums import window_counts, window_sums
from cratepy.functions.promql.windows import Windows


def extrapolated_change(windows: Windows, *, is_counter: bool, is_rate: bool) -> Floats:
    """Return ``rate``, ``increase`` or ``delta``."""
    first = windows.values.take(windows.starts, mode="clip")
    change = windows.values.take(windows.ends - 1, mode="clip")
    change -= first
    if is_counter:
        _add_resets(windows, change)
    change *= extrapolation(windows, first=first if is_counter else None, change=change, is_rate=is_rate)
    return change


def _add_resets(windows: Windows, change: Floats) -> None:
    """Add to each window what the counter had reached before each of its resets."""
    falls = np.zeros(len(windows.values) + 1, np.bool_)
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
    sampled = (last_times - first_times) / 1000
    before = (first_times - (windows.end_times - windows.range_ms)) / 1000
    after = (windows.end_times - last_times) / 1000
    last -= windows.starts
    interval = sampled / last
    threshold = interval * 1.1
    interval *= 0.5
    np.copyto(before, interval, where=before >= threshold)
    np.copyto(after, interval, where=after >= threshold)
    if first is not None:
        to_zero = np.divide(first, change, out=threshold)
        to_zero *= sampled
        np.copyto(before, to_zero, where=(to_zero < before) & (change > 0) & (first >= 0))
    factor: Floats = np.add(sampled, before, out=before)
    factor += after
    factor /= sampled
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
