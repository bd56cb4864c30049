"""Evaluates ``histogram_quantile`` and ``histogram_fraction`` over classic histograms.

A classic histogram is a group of series that differ in the label ``le``. Each counts the observations up to that bound.
With the counts 10, 30 and 40 for ``le`` 1, 2 and +Inf, the median is observation number 20, its *rank*. That lies
halfway through the second bucket, so the result is 1.5. ``_evaluate`` arranges many histograms as the columns of a
matrix, one for each group and step, and ``_quantile`` or ``_fraction`` computes all columns at once.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

import numpy as np

from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql import series
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, outside_quantiles, padded_groups
from cratepy.functions.promql.series import Context, Scalar, Vector
from cratepy.support.records import dataclass

BOUND: Final = "le"
#: Counts that differ by less than this share are equal, and the difference is an error of rounding.
_TOLERANCE: Final = 1e-12
_FLOAT: Final = re.compile(r"[-+]?(?:(?:\d+(?:\.\d*)?|\.\d+)(?:e[-+]?\d+)?|inf|infinity)", re.IGNORECASE | re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Buckets:
    """Histograms as columns. Each has its buckets in the rows up to ``last``, in ascending order."""

    bounds: Floats
    counts: Floats
    last: Indexes

    def at(self, matrix: Floats, rows: Indexes) -> Floats:
        return matrix[np.minimum(np.maximum(rows, 0), len(matrix) - 1), np.arange(len(rows))]


def quantile(vector: Vector, fractions: Scalar, context: Context) -> Vector:
    """Return a quantile of each histogram, interpolated within its bucket. The metric's name is kept."""
    return _evaluate(vector, context, lambda buckets, steps: _quantile(buckets, fractions[steps], context))


def fraction(vector: Vector, context: Context, *, lower: Scalar, upper: Scalar) -> Vector:
    """Return the share of each histogram's observations between two values. The metric's name is kept."""
    return _evaluate(vector, context, lambda buckets, steps: _fraction(buckets, lower[steps], upper[steps]))


def _evaluate(vector: Vector, context: Context, compute: Callable[[_Buckets, Indexes], Floats]) -> Vector:
    bounds = _parse_bounds(vector, context)
    rows = (~np.isnan(bounds)).nonzero()[0]
    rows = rows[np.argsort(bounds[rows], kind="stable")]
    keys = label_sets.take(label_sets.drop(vector.labels, {BOUND}), rows)
    ids, firsts = label_sets.group(keys)
    shape = (len(firsts), vector.step_count)
    values = np.empty(shape)
    is_found: np.ndarray = np.empty(shape, np.bool_)
    for groups, positions, steps in padded_groups(ids, step_count=vector.step_count):
        context.check()
        members = rows[positions.T]
        present = vector.present[members, steps] & (positions.T >= 0)[..., None]
        buckets = _arrange(bounds[members], vector.values[members, steps], present)
        result = compute(buckets, np.tile(np.arange(steps.start, steps.stop), len(groups)))
        values[groups, steps] = result.reshape(len(groups), -1)
        is_found[groups, steps] = present.any(axis=0)
    return series.compact(Vector(label_sets.take(keys, firsts), values, is_found))


def _parse_bounds(vector: Vector, context: Context) -> Floats:
    """Return the bound of each series, or NaN if it has none."""
    encoded = vector.labels.column(BOUND).dictionary_encode()
    texts, codes = encoded.dictionary.to_pylist(), encoded.indices.to_numpy()
    bounds: Floats = np.array([float(text) if _FLOAT.fullmatch(text) else np.nan for text in texts], np.float64)[codes]
    is_bad = np.isnan(bounds) & vector.present.any(axis=1)
    if is_bad.any():
        row = int(is_bad.argmax())
        context.warn(
            f'bucket label "{BOUND}" is missing or has a malformed value of {label_sets.quote(texts[codes[row]])} '
            f"for metric name {series.metric_name(vector.labels, row)}"
        )
    return bounds


def _arrange(bounds: Floats, counts: Floats, present: Mask) -> _Buckets:
    """Turn buckets × groups × steps into a column for each group and step, adding buckets with the same bound."""
    size = len(bounds)
    repeated = (bounds[1:] == bounds[:-1]) & present[1:].any(axis=-1)
    present = present.copy()
    for row in repeated.any(axis=1).nonzero()[0][::-1]:
        moves = (bounds[row + 1] == bounds[row])[:, None] & present[row + 1]
        counts[row] = np.where(moves, np.where(present[row], counts[row], 0) + counts[row + 1], counts[row])
        present[row] |= moves
        present[row + 1] &= ~moves
    all_bounds = np.broadcast_to(bounds[..., None], counts.shape).reshape(size, -1)
    counts, present = counts.reshape(size, -1), present.reshape(size, -1)
    if (present[1:] > present[:-1]).any():
        # Some bucket has no sample at some step. Move the present ones to the top of their columns.
        order = np.argsort(~present, axis=0, kind="stable")
        all_bounds, counts = np.take_along_axis(all_bounds, order, 0), np.take_along_axis(counts, order, 0)
    return _Buckets(bounds=all_bounds, counts=counts, last=present.sum(axis=0) - 1)


def _quantile(buckets: _Buckets, fractions: Floats, context: Context) -> Floats:
    bounds, last, at = buckets.bounds, buckets.last, buckets.at
    is_complete = at(bounds, last) == np.inf
    counts = _make_monotonic(buckets, is_complete & (fractions >= 0) & (fractions <= 1), context)
    total = at(counts, last)
    rank = fractions * total
    # The search is binary, as in Prometheus, which matters if a count is NaN.
    high = last
    found: np.ndarray = np.zeros(len(last), np.int64)
    for _ in range(len(counts).bit_length()):
        middle = (found + high) >> 1
        is_reached = (at(counts, middle) >= rank) | (found >= high)
        found, high = np.where(is_reached, found, middle + 1), np.where(is_reached, middle, high)
    start, before = (np.where(found > 0, at(matrix, found - 1), 0) for matrix in (bounds, counts))
    end = at(bounds, found)
    result = start + (end - start) * ((rank - before) / (at(counts, found) - before))
    # Nothing can be interpolated in the +Inf bucket, or in a first bucket that ends at or below 0: use the finite end.
    result = np.where(found == last, start, np.where((found == 0) & (end <= 0), end, result))
    return outside_quantiles(np.where(is_complete & (last > 0) & (total != 0), result, np.nan), fractions)


def _make_monotonic(buckets: _Buckets, is_used: Mask, context: Context) -> Floats:
    """Give a bucket the count of the one before it if it has fewer observations, or hardly more."""
    counts, is_forced = buckets.counts, False
    is_real = np.arange(1, len(counts))[:, None] <= buckets.last
    rises = counts[1:] - counts[:-1]
    is_odd = is_real & (rises != 0) & (rises < _TOLERANCE * (np.abs(counts[1:]) + np.abs(counts[:-1])))
    if not is_odd.any():
        return counts
    counts = counts.copy()
    for row in range(int(is_odd.any(axis=1).argmax()) + 1, len(counts)):
        previous, current = counts[row - 1], counts[row]
        is_close = np.abs(current - previous) < _TOLERANCE * (np.abs(current) + np.abs(previous))
        falls = current < previous
        is_forced = is_forced or bool((falls & ~is_close & is_real[row - 1] & is_used).any())
        counts[row] = np.where(is_close | falls, previous, current)
    if is_forced:
        context.inform(
            "input to histogram_quantile needed to be fixed for monotonicity "
            "(see https://prometheus.io/docs/prometheus/latest/querying/functions/#histogram_quantile)"
        )
    return counts


def _fraction(buckets: _Buckets, lower: Floats, upper: Floats) -> Floats:
    total = buckets.at(buckets.counts, buckets.last)
    share = np.where(lower >= upper, 0, (_rank(buckets, upper, total) - _rank(buckets, lower, total)) / total)
    is_defined = (buckets.at(buckets.bounds, buckets.last) == np.inf) & (total != 0)
    return np.where(is_defined & ~np.isnan(lower) & ~np.isnan(upper), share, np.nan)


def _rank(buckets: _Buckets, value: Floats, total: Floats) -> Floats:
    """Return the observations up to a value. The first bucket starts at 0 if its bound is positive."""
    bounds, counts, at = buckets.bounds, buckets.counts, buckets.at
    found = ((bounds <= value) & (np.arange(len(bounds))[:, None] <= buckets.last)).sum(axis=0)
    end, count = at(bounds, found), at(counts, found)
    start = np.where(found > 0, at(bounds, found - 1), np.where(end > 0, 0, -np.inf))
    before = np.where(found > 0, at(counts, found - 1), 0)
    within = np.where(start == -np.inf, count, before + (count - before) * (value - start) / (end - start))
    rank = np.where(start >= value, before, within)
    return np.where((found > buckets.last) | (rank > total), total, rank)
