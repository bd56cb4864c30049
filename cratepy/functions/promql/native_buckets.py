"""Estimates quantiles, fractions and variances from the buckets of native histograms.

Observations are taken to be spread exponentially within an exponential bucket, and evenly within the zero bucket and
within a custom one. If all lie in (1, 4], the median is 2 for an exponential bucket and 2.5 for a custom one.

``evaluate`` has ``lay_out`` turn the flat arrays of ``promql.histograms`` into matrices of bounds and counts, with a
row for each histogram. ``quantile``, ``fraction`` and ``variance`` then compute all rows at once.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from cratepy.functions.promql import histograms
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, chunks, outside_quantiles, pick
from cratepy.functions.promql.histograms import COUNT, CUSTOM, SCALE, SUM, ZERO_COUNT, ZERO_THRESHOLD, Histograms
from cratepy.functions.promql.series import Context, Vector
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Buckets:
    """A row for each histogram with its buckets in ascending order, and empty ones anywhere between them."""

    fields: Floats
    lower: Floats
    upper: Floats
    counts: Floats
    is_linear: Mask


def evaluate(vector: Vector, context: Context, compute: Callable[[Buckets, Indexes], Floats]) -> Vector:
    """Compute a float from the buckets and the step of each histogram. The metric's name is kept."""
    values = np.zeros(vector.values.shape)
    if vector.histograms is None:
        return Vector(vector.labels, values, np.zeros(values.shape, np.bool_))
    slots, table = vector.histograms.slots, vector.histograms.table
    rows, steps = (slots >= 0).nonzero()
    for some in chunks(len(rows), cells_each=1 + int(np.diff(table.offsets).max(initial=0))):
        context.check()
        cells = rows[some], steps[some]
        values[cells] = compute(lay_out(histograms.take(table, slots[cells])), steps[some])
    return Vector(vector.labels, values, slots >= 0)


def lay_out(table: Histograms) -> Buckets:
    """Return the bounds and counts of all buckets, including the zero bucket."""
    owners, keys, fields = table.owners, table.keys, table.fields
    positions, is_custom = np.arange(len(keys)) - table.offsets[owners], fields[SCALE, owners] == CUSTOM
    lower, upper = histograms.bounds(keys, fields[SCALE, owners])
    threshold = fields[ZERO_THRESHOLD, owners]
    lower = np.where((lower > 0) & (lower < threshold), threshold, lower)
    upper = np.where((upper < 0) & (upper > -threshold), -threshold, upper)
    lower = np.where(is_custom, np.where(positions > 0, np.roll(keys, 1), -np.inf), lower)
    upper = np.where(is_custom, keys, upper)
    shape = (len(table), int(np.diff(table.offsets).max(initial=0)) + 1)
    result = Buckets(
        fields=fields,
        lower=np.zeros(shape),
        upper=np.zeros(shape),
        counts=np.zeros(shape),
        is_linear=np.ones(shape, np.bool_),
    )
    cells, zero = locate_buckets(table)
    result.lower[cells], result.upper[cells], result.counts[cells] = lower, upper, table.counts
    result.is_linear[cells] = is_custom
    result.lower[zero], result.upper[zero] = -fields[ZERO_THRESHOLD], fields[ZERO_THRESHOLD]
    result.counts[zero] = np.where(fields[SCALE] == CUSTOM, 0, fields[ZERO_COUNT])
    return result


def locate_buckets(table: Histograms) -> tuple[tuple[Indexes, Indexes], tuple[Indexes, Indexes]]:
    """Return the rows and columns that :func:`lay_out` gives the listed buckets, and those of the zero buckets."""
    owners = table.owners
    is_negative = (table.keys < 0) & (table.fields[SCALE, owners] != CUSTOM)
    columns = np.arange(len(owners)) - table.offsets[owners] + ~is_negative
    return (owners, columns), (np.arange(len(table)), np.bincount(owners[is_negative], minlength=len(table)))


def find_natural_bounds(buckets: Buckets) -> tuple[Floats, Floats]:
    """Return the bounds, with the bucket around 0 cut off at 0 if all other buckets lie on one side of it."""
    is_exponential = ~buckets.is_linear
    has_negative = (is_exponential & (buckets.upper < 0)).any(axis=1, keepdims=True)
    has_positive = (is_exponential & (buckets.lower > 0)).any(axis=1, keepdims=True)
    is_custom, spans_zero = (buckets.fields[SCALE] == CUSTOM)[:, None], (buckets.lower < 0) & (buckets.upper > 0)
    starts_at_zero = np.where(is_custom, buckets.lower == -np.inf, has_positive & ~has_negative)
    return (
        np.where(spans_zero & starts_at_zero, 0, buckets.lower),
        np.where(spans_zero & has_negative & ~has_positive, 0, buckets.upper),
    )


def quantile(buckets: Buckets, fractions: Floats) -> Floats:
    """Return a quantile of each histogram. Observations of NaN are in no bucket, and count as the largest."""
    total, counts = buckets.fields[COUNT], buckets.counts
    # The upper half is counted from the top, which is more precise.
    is_forward = (fractions < 0.5) | np.isnan(buckets.fields[SUM])
    rank = np.where(is_forward, fractions, 1 - fractions) * total
    ordered = np.where(is_forward[:, None], counts, counts[:, ::-1])
    totals = ordered.cumsum(axis=1)
    is_reached = (totals >= rank[:, None]) & (ordered != 0)
    last = counts.shape[1] - 1
    # Take the first bucket that reaches the rank or, if none does, the last one that is not empty.
    position = np.where(
        is_reached.any(axis=1), is_reached.argmax(axis=1), last - (ordered != 0)[:, ::-1].argmax(axis=1)
    )
    reached, count = np.minimum(pick(totals, position), total), pick(ordered, position)
    position = np.where(is_forward, position, last - position)
    lower, upper = (pick(bounds, position) for bounds in find_natural_bounds(buckets))
    share = np.where(is_forward, rank - (reached - count), reached - rank) / count
    log_lower, log_upper = np.log2(np.abs(lower)), np.log2(np.abs(upper))
    result = np.where(
        buckets.is_linear[np.arange(len(position)), position],
        lower + (upper - lower) * share,
        np.copysign(np.exp2(log_lower + (log_upper - log_lower) * share), upper),
    )
    result = np.where(reached < rank, np.where(np.isnan(buckets.fields[SUM]), np.nan, upper), result)
    is_custom = buckets.fields[SCALE] == CUSTOM
    result = np.where(is_custom & (lower == -np.inf), upper, np.where(is_custom & (upper == np.inf), lower, result))
    return outside_quantiles(np.where(total == 0, np.nan, result), fractions)


def fraction(buckets: Buckets, *, lower: Floats, upper: Floats) -> Floats:
    """Return the share of each histogram's observations between two values."""
    total = buckets.fields[COUNT]
    share = np.where(lower >= upper, 0, (_rank(buckets, upper) - _rank(buckets, lower)) / total)
    return np.where((total == 0) | np.isnan(lower) | np.isnan(upper), np.nan, share)


def share_below(buckets: Buckets, lower: Floats, upper: Floats, value: Floats) -> Floats:
    """Return the share of each bucket's observations up to a value, if the buckets have these bounds."""
    log_lower, log_upper = np.log2(np.abs(lower)), np.log2(np.abs(upper))
    share = np.where(
        buckets.is_linear,
        np.where(lower == -np.inf, 1, (value - lower) / (upper - lower)),
        (np.log2(np.abs(value)) - log_lower) / (log_upper - log_lower),
    )
    return np.where(lower >= value, 0, np.where(upper <= value, 1, share))


def _rank(buckets: Buckets, values: Floats) -> Floats:
    """Return the observations up to a value for each histogram."""
    share = share_below(buckets, *find_natural_bounds(buckets), values[:, None])
    rank: Floats = np.minimum((share * buckets.counts).sum(axis=1), buckets.fields[COUNT])
    return rank


def variance(buckets: Buckets) -> Floats:
    """Return the variance of each histogram, with all observations of a bucket at its middle."""
    lower, upper, total = buckets.lower, buckets.upper, buckets.fields[COUNT]
    middles = np.where(buckets.is_linear, (lower + upper) / 2, np.copysign(np.sqrt(lower * upper), upper))
    gaps = middles - (buckets.fields[SUM] / total)[:, None]
    result: Floats = np.where(buckets.counts == 0, 0, buckets.counts * gaps * gaps).sum(axis=1) / total
    return result
