"""Evaluates the operators ``</`` and ``>/``, which keep the observations of a native histogram on one side of a value.

A bucket that contains the value is divided as in ``histogram_fraction``. The sum of a histogram that loses observations
is estimated again, from the middles of what remains of its buckets.
"""

from __future__ import annotations

import numpy as np

from cratepy.functions.promql import histograms, native_buckets
from cratepy.functions.promql.arrays import Floats
from cratepy.functions.promql.histograms import COUNT, CUSTOM, SCALE, SUM, ZERO_COUNT, Histograms


def trim(table: Histograms, values: Floats, *, keeps_lower: bool) -> Histograms:
    """Return each histogram with only the observations below its value, or only those above it."""
    buckets, value = native_buckets.lay_out(table), values[:, None]
    is_custom = (table.fields[SCALE] == CUSTOM)[:, None]
    lower, upper = np.where(is_custom, (buckets.lower, buckets.upper), native_buckets.find_natural_bounds(buckets))
    is_whole = upper <= value if keeps_lower else lower >= value
    is_divided = ~is_whole & (lower < value) & (upper > value)
    # A first custom bucket with a positive bound is taken to begin at zero.
    lower = np.where((lower == -np.inf) & (upper > 0) & (upper < np.inf), 0, lower)
    below = native_buckets.share_below(buckets, lower, upper, value)
    share = np.where(upper == np.inf, not keeps_lower, below if keeps_lower else 1 - below)
    if not keeps_lower:
        share = np.where((value < lower) | ((lower == -np.inf) & (upper == np.inf)), 0, share)
    counts = buckets.counts * np.where(is_whole, 1, np.where(is_divided, share, 0))

    cut = np.where(is_divided, value, upper if keeps_lower else lower)
    lower, upper = (lower, cut) if keeps_lower else (cut, upper)
    middles = np.where(buckets.is_linear, (lower + upper) / 2, np.copysign(np.sqrt(lower * upper), upper))
    middles = np.where(np.isinf(lower), np.where(np.isinf(upper), 0, upper), np.where(np.isinf(upper), lower, middles))
    fields, is_changed = table.fields.copy(), (counts != buckets.counts).any(axis=1)
    fields[COUNT, is_changed] = counts.sum(axis=1)[is_changed]
    fields[SUM, is_changed] = np.where(counts == 0, 0, counts * middles).sum(axis=1)[is_changed]
    cells, zero = native_buckets.locate_buckets(table)
    fields[ZERO_COUNT] = counts[zero]
    return histograms.without_empty_buckets(Histograms(fields, table.offsets, table.keys, counts[cells]))
