"""Computes the range functions that summarize the samples of a window: means, extremes, quantiles and regressions.

Each returns a value for every window. That of a window with too few samples is arbitrary. Except for quantiles, the
cost grows at most with the logarithm of the windows' width, and no result is affected by samples outside its window.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

import numpy as np

from cratepy import limits
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, quantiles
from cratepy.functions.promql.sums import SHRINK, cancelling_windows, kahan_sums, window_sums
from cratepy.functions.promql.windows import Windows
from cratepy.resources.work_budget import spend_work

#: The time in nanoseconds that sorting or merging takes for a value.
_VALUE_NS = 30


def total(windows: Windows) -> Floats:
    """Return ``sum_over_time``.

    Prometheus loses small samples if huge ones of several magnitudes cancel out. To give its answer there too, such
    windows are added again in its way.
    """
    totals = window_sums(windows.values, windows.starts, windows.ends)
    is_cancelling = cancelling_windows(windows.values, windows.starts, windows.ends, totals)
    if is_cancelling is not None:
        for cells, values, present in _copy_windows(windows, is_cancelling):
            totals.put(cells, kahan_sums(np.where(present, values, 0)))
    return totals


def mean(windows: Windows) -> Floats:
    """Return ``avg_over_time``, which is finite even if the sum of the samples is not."""
    counts = windows.counts
    totals = total(windows)
    if np.isfinite(totals).all():
        return totals / counts
    shrunk = window_sums(windows.values * SHRINK, windows.starts, windows.ends)
    return np.where(np.isfinite(totals), totals / counts, shrunk / counts / SHRINK)


def extreme(windows: Windows, choose: np.ufunc) -> Floats:
    """Return the smallest or the largest sample by ``np.fmin`` or ``np.fmax``, which prefer any number to NaN.

    Round k has the extremes of all runs of 2**k samples. The window of the samples 3 to 8 is answered in round 2, from
    the overlapping runs 3 to 6 and 5 to 8. This is known as a sparse table.
    """
    starts = windows.starts.ravel()
    ends = windows.ends.ravel()
    rounds = np.frexp(ends - starts)[1] - 1  # The binary logarithm of each width, rounded down.
    result = np.zeros(len(starts))
    runs = windows.values
    for number in range(rounds.max() + 1):
        length = 2**number
        if number:
            runs = choose(runs[: -length // 2], runs[length // 2 :])
        cells = (rounds == number).nonzero()[0]
        result[cells] = choose(runs[starts[cells]], runs[ends[cells] - length])
    return result.reshape(windows.starts.shape)


def quantile(windows: Windows) -> Floats:
    """Return ``quantile_over_time``."""
    assert windows.argument is not None
    result = np.zeros(windows.starts.shape)
    is_filled = windows.ends > windows.starts
    windows.context.check_quantiles(windows.argument[is_filled.any(axis=0)])
    for cells, values, present in _copy_windows(windows, is_filled):
        result.put(cells, quantiles(values, present, windows.argument[cells % len(windows.argument)]))
    return result


def _copy_windows(windows: Windows, is_wanted: Mask) -> Iterator[tuple[Indexes, Floats, Mask]]:
    """Yield a bounded number of samples at a time: some windows, a row of values for each, and which are its own."""
    starts = windows.starts.ravel()
    counts = (windows.ends - windows.starts).ravel()
    cells = is_wanted.ravel().nonzero()[0]
    cells = cells[np.argsort(-counts[cells], kind="stable")]
    while len(cells):
        windows.context.check()
        positions = np.arange(counts[cells[0]])
        size = max(1, limits.PROMQL_CHUNK_CELLS // len(positions))
        some = cells[:size]
        cells = cells[size:]
        spend_work(_VALUE_NS * len(some) * len(positions))
        yield some, windows.values.take(starts[some, None] + positions, mode="clip"), positions < counts[some, None]


def variance(windows: Windows) -> Floats:
    """Return ``stdvar_over_time``."""
    values = windows.values
    zeros = values - values  # NaN for an infinite sample, so that the result is NaN too.
    count, _, _, squares = _fold(windows, np.array([np.ones(len(values)), values, zeros, zeros]), _merge_spreads)
    result: Floats = squares / count
    return result


def slope(windows: Windows) -> Floats:
    """Return ``deriv``, the slope per second of the least-squares line."""
    return _fit_line(windows)[0]


def prediction(windows: Windows) -> Floats:
    """Return ``predict_linear``, the value of the least-squares line some seconds after the step."""
    assert windows.argument is not None
    slopes, intercepts = _fit_line(windows)
    return slopes * windows.argument + intercepts


def _fit_line(windows: Windows) -> tuple[Floats, Floats]:
    """Return the slope per second of each window's line, and its value at the time of the step."""
    values = windows.values
    times = windows.times
    zeros = values - values
    leaves = np.array([np.ones(len(values)), times, zeros, zeros, values, zeros, zeros])
    _, time, time_shift, squares, value, value_shift, products = _fold(windows, leaves, _merge_lines)
    slopes = products / squares
    mean_time_from_step = time - windows.query_times + time_shift
    return slopes * 1000, value + (value_shift - slopes * mean_time_from_step)


def _merge_spreads(left: Floats, right: Floats) -> Floats:
    """Merge summaries with the rows: count, origin, shift from the origin to the mean, sum of squared deviations.

    The origin is one of the values, which preserves small differences between large numbers: 1e9 and 1e9 + 4 have the
    summary (2, 1e9, 2, 8). Source: Chan, Golub and LeVeque, "Updating formulae and a pairwise algorithm for computing
    sample variances", 1979.
    """
    left_count, left_origin, left_shift, left_squares = left
    right_count, right_origin, right_shift, right_squares = right
    count = left_count + right_count
    right_share = right_count / count
    mean_gap = (right_origin - left_origin) + (right_shift - left_shift)
    squares = left_squares + right_squares + mean_gap * mean_gap * (left_count * right_share)
    return np.array([count, left_origin, left_shift + mean_gap * right_share, squares])


def _merge_lines(left: Floats, right: Floats) -> Floats:
    """Merge summaries of times as above, followed by the values' origin and shift and the products of deviations."""
    left_count, left_time, left_time_shift, _, left_value, left_value_shift, left_products = left
    right_count, right_time, right_time_shift, _, right_value, right_value_shift, right_products = right
    right_share = right_count / (left_count + right_count)
    time_gap = (right_time - left_time) + (right_time_shift - left_time_shift)
    value_gap = (right_value - left_value) + (right_value_shift - left_value_shift)
    products = left_products + right_products + time_gap * value_gap * (left_count * right_share)
    times = _merge_spreads(left[:4], right[:4])
    return np.array([*times, left_value, left_value_shift + value_gap * right_share, products])


def _fold(windows: Windows, leaves: Floats, merge: Callable[[Floats, Floats], Floats]) -> Floats:
    """Merge the summaries of the samples of each window, which are the columns of ``leaves``, in any order.

    Each round merges neighbours into blocks of twice the size, and a window takes at most two blocks of each size.
    That of the samples 2 to 9 begins with sample 2, and takes the blocks 3, 8 to 9, and 4 to 7, as in a segment tree.
    """
    starts = windows.starts.ravel() + 1
    ends = windows.ends.ravel().copy()
    result = leaves.take(starts - 1, axis=1, mode="clip")
    blocks = leaves
    while (starts < ends).any():
        windows.context.check()
        spend_work(_VALUE_NS * (result.size + blocks.size) // 2)
        # A window takes its first or last block now if the other half of that pair lies outside it.
        cells = ((starts < ends) & (starts & 1 == 1)).nonzero()[0]
        result[:, cells] = merge(result.take(cells, axis=1), blocks.take(starts[cells], axis=1))
        starts[cells] += 1
        cells = ((starts < ends) & (ends & 1 == 1)).nonzero()[0]
        result[:, cells] = merge(result.take(cells, axis=1), blocks.take(ends[cells] - 1, axis=1))
        starts >>= 1
        ends >>= 1
        blocks = merge(blocks[:, :-1:2], blocks[:, 1::2])
    return result.reshape(len(leaves), *windows.starts.shape)
