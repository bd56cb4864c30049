"""Evaluates selectors over the samples of their series: the latest sample at each step, or the samples of a range."""

from __future__ import annotations

import numpy as np

from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql import series
from cratepy.functions.promql.histograms import HistogramCells
from cratepy.functions.promql.series import CELL_BYTES, STALE_BITS, Context, Samples, Steps, Vector
from cratepy.functions.promql.windows import find_after, split_series


def select_instant(
    samples: Samples, steps: Steps, context: Context, *, lookback_ms: int, timestamps: bool = False
) -> Vector:
    """Return each series' latest sample that is less than ``lookback_ms`` old, unless it is a staleness marker.

    With ``timestamps``, the result is that of ``timestamp()`` on the selector: the samples' own times in seconds.
    """
    shape, times = (samples.labels.count, steps.count), steps.times
    context.reserve(shape[0] * shape[1] * CELL_BYTES)
    values, cells = np.zeros(shape), None
    present: np.ndarray = np.zeros(shape, np.bool_)
    if samples.histograms is not None and not timestamps:
        cells = HistogramCells(np.full(shape, -1, np.int64), samples.histograms.table)
    for rows, chunk in split_series(samples, steps.count, context):
        if not len(chunk.times):
            continue
        latest = find_after(chunk, times) - 1
        found_times, found = chunk.times.take(latest, mode="clip"), chunk.values.take(latest, mode="clip")
        is_found = (latest >= chunk.offsets[:-1, None]) & (found_times > times - lookback_ms)
        is_found &= found.view(np.int64) != STALE_BITS
        if cells is not None and chunk.histograms is not None:
            cells.slots[rows] = np.where(is_found, chunk.histograms.slots.take(latest, mode="clip"), -1)
            is_found &= cells.slots[rows] < 0
        values[rows], present[rows] = found_times / 1000 if timestamps else found, is_found
    result = series.compact(Vector(samples.labels, values, present, cells))
    return series.drop_name(result) if timestamps else result


def select_range(samples: Samples, *, end_ms: int, range_ms: int) -> Samples:
    """Return the samples of one range, without staleness markers and without the series that have none."""
    is_within = (samples.times > end_ms - range_ms) & (samples.times <= end_ms)
    kept = series.without_markers(series.filter_samples(samples, is_within))
    rows = np.diff(kept.offsets).nonzero()[0]
    offsets: np.ndarray = np.append(kept.offsets[rows], len(kept.times))
    return Samples(label_sets.take(kept.labels, rows), offsets, kept.times, kept.values, kept.histograms)
