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
    counts, totals = windows.ends - windows.starts, total(windows)
    if np.isfinite(totals).all():
        return totals / counts
    shrunk = window_sums(windows.values * SHRINK, windows.starts, windows.ends)
    return np.where(np.isfinite(totals), totals / counts, shrunk / counts / SHRINK)


def extreme(windows: Windows, choose: np.ufunc) -> Floats:
    """Return the smallest or the largest sample by ``np.fmin`` or ``np.fmax``, which prefer any number to NaN.

    Round k has the extremes of all runs of 2**k samples, and two of those runs cover a window of up to twice as many.
    """
    starts, ends = windows.starts.ravel(), windows.ends.ravel()
    rounds = np.frexp(ends - starts)[1] - 1
    result, runs = np.zeros(len(starts)), windows.values
    for number in range(rounds.max() + 1):
        if number:
            runs = choose(runs[: -(1 << number - 1)], runs[1 << number - 1 :])
        cells = (rounds == number).nonzero()[0]
        result[cells] = choose(runs[starts[cells]], runs[ends[cells] - (1 << number)])
    return result.reshape(windows.starts.shape)


def quantile(windows: Windows) -> Floats:
    """Return ``quantile_over_time``."""
    assert windows.argument is not None
    result, is_filled = np.zeros(windows.starts.shape), windows.ends > windows.starts
    windows.context.check_quantiles(windows.argument[is_filled.any(axis=0)])
    for cells, values, present in _copy_windows(windows, is_filled):
        result.put(cells, quantiles(values, present, windows.argument[cells % len(windows.argument)]))
    return result


def _copy_windows(windows: Windows, is_wanted: Mask) -> Iterator[tuple[Indexes, Floats, Mask]]:
    """Yield a bounded number of samples at a time: some windows, a row of values for each, and which are its own."""
    starts, counts = windows.starts.ravel(), (windows.ends - windows.starts).ravel()
    cells = is_wanted.ravel().nonzero()[0]
    cells = cells[np.argsort(-counts[cells], kind="stable")]
    while len(cells):
        windows.context.check()
        positions = np.arange(counts[cells[0]])
        size = max(1, limits.PROMQL_CHUNK_CELLS // len(positions))
        some, cells = cells[:size], cells[size:]
        spend_work(_VALUE_NS * len(some) * len(positions))
        yield some, windows.values.take(starts[some, None] + positions, mode="clip"), positions < counts[some, None]


def variance(windows: Windows) -> Floats:
    """Return ``stdvar_over_time``."""
    values = windows.values
    zeros = values - values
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
    values, times = windows.values, windows.times
    zeros = values - values
    leaves = np.array([np.ones(len(values)), times, zeros, zeros, values, zeros, zeros])
    _, time, time_shift, squares, value, value_shift, products = _fold(windows, leaves, _merge_lines)
    slopes = products / squares
    return slopes * 1000, value + (value_shift - slopes * (time - windows.query_times + time_shift))


def _merge_spreads(left: Floats, right: Floats) -> Floats:
    """Merge summaries with the rows: count, one of the values, mean minus that value, sum of squared deviations.

    Keeping the mean relative to a value preserves small differences between large numbers. Source: Chan, Golub and
    LeVeque, "Updating formulae and a pairwise algorithm for computing sample variances", 1979.
    """
    count = left[0] + right[0]
    gap, share = (right[1] - left[1]) + (right[2] - left[2]), right[0] / count
    return np.array([count, left[1], left[2] + gap * share, left[3] + right[3] + gap * gap * (left[0] * share)])


def _merge_lines(left: Floats, right: Floats) -> Floats:
    """Merge the summaries of times as above, followed by the mean of the values and the sum of products."""
    times = _merge_spreads(left, right)
    time_gap, gap = ((right[row] - left[row]) + (right[row + 1] - left[row + 1]) for row in (1, 4))
    share = right[0] / times[0]
    products = left[6] + right[6] + time_gap * gap * (left[0] * share)
    return np.array([*times, left[4], left[5] + gap * share, products])


def _fold(windows: Windows, leaves: Floats, merge: Callable[[Floats, Floats], Floats]) -> Floats:
    """Merge the summaries of the samples of each window, which are the columns of ``leaves``, in any order.

    Each round merges neighbours into blocks of twice the size, and a window takes at most two blocks of each size.
    """
    starts, ends = windows.starts.ravel() + 1, windows.ends.ravel().copy()
    result, blocks = leaves.take(starts - 1, axis=1, mode="clip"), leaves
    while (starts < ends).any():
        windows.context.check()
        spend_work(_VALUE_NS * (result.size + blocks.size) // 2)
        cells = ((starts < ends) & (starts & 1 == 1)).nonzero()[0]
        result[:, cells] = merge(result.take(cells, axis=1), blocks.take(starts[cells], axis=1))
        starts[cells] += 1
        cells = ((starts < ends) & (ends & 1 == 1)).nonzero()[0]
        result[:, cells] = merge(result.take(cells, axis=1), blocks.take(ends[cells] - 1, axis=1))
        starts >>= 1
        ends >>= 1
        blocks = merge(blocks[:, :-1:2], blocks[:, 1::2])
    return result.reshape(len(leaves), *windows.starts.shape)
