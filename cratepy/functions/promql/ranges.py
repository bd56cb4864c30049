"""Evaluates the functions of a range vector, such as ``rate`` and ``max_over_time``, series by series."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

import numpy as np

from cratepy.errors import UnsupportedFeature
from cratepy.functions.promql import boundaries, counters, histograms, native_ranges, series, statistics
from cratepy.functions.promql.arrays import Floats, Mask
from cratepy.functions.promql.histograms import HistogramCells
from cratepy.functions.promql.series import CELL_BYTES, Context, Samples, Scalar, Steps, Vector
from cratepy.functions.promql.windows import Windows, count_samples, find_ranges, split_series

#: Each function over floats, and the samples that a window needs to have a result.
_KERNELS: Final[Mapping[str, tuple[Callable[[Windows], Floats], int]]] = {
    "rate": (partial(counters.extrapolated_change, is_counter=True, is_rate=True), 2),
    "increase": (partial(counters.extrapolated_change, is_counter=True, is_rate=False), 2),
    "delta": (partial(counters.extrapolated_change, is_counter=False, is_rate=False), 2),
    "irate": (partial(counters.last_change, is_rate=True), 2),
    "idelta": (partial(counters.last_change, is_rate=False), 2),
    "resets": (lambda windows: counters.count_pairs(windows, counters.are_falls(windows.values)), 1),
    "changes": (lambda windows: counters.count_pairs(windows, counters.are_changes(windows.values)), 1),
    "deriv": (statistics.slope, 2),
    "predict_linear": (statistics.prediction, 2),
    "sum_over_time": (statistics.total, 1),
    "avg_over_time": (statistics.mean, 1),
    "min_over_time": (partial(statistics.extreme, choose=np.fmin), 1),
    "max_over_time": (partial(statistics.extreme, choose=np.fmax), 1),
    "stdvar_over_time": (statistics.variance, 1),
    "stddev_over_time": (lambda windows: np.sqrt(statistics.variance(windows)), 1),
    "quantile_over_time": (statistics.quantile, 1),
    "count_over_time": (lambda windows: windows.counts.astype(np.float64), 1),
    "present_over_time": (lambda windows: np.ones(windows.starts.shape), 1),
    "first_over_time": (lambda windows: windows.values.take(windows.starts, mode="clip"), 1),
    "last_over_time": (lambda windows: windows.values.take(windows.ends - 1, mode="clip"), 1),
}
RANGE_FUNCTIONS: Final = frozenset(_KERNELS)


def over_range(
    name: str,
    samples: Samples,
    steps: Steps,
    context: Context,
    *,
    range_ms: int,
    arguments: Sequence[Scalar] = (),
    query_steps: Steps | None = None,
    reach: boundaries.Reach | None = None,
) -> Vector:
    """Apply a function to the ranges that end at ``steps``, and drop the metric's name if the function does.

    ``query_steps`` are the steps before ``offset`` or ``@`` moved them. A range that is anchored or smoothed has a
    ``reach``. Raises UnsupportedFeature for another function, and PromqlEvaluationError if series differ only in their
    name.
    """
    if name not in _KERNELS:
        raise UnsupportedFeature(f"The PromQL function {name} is not supported")
    shape, end_times = (samples.labels.count, steps.count), steps.times
    context.reserve(shape[0] * shape[1] * CELL_BYTES)

    def find(chunk: Samples) -> Windows:
        starts, ends = find_ranges(chunk, steps, range_ms)
        return Windows(
            offsets=chunk.offsets,
            times=chunk.times,
            values=chunk.values,
            starts=starts,
            ends=ends,
            counts=count_samples(chunk, starts, ends),
            end_times=end_times,
            query_times=end_times if query_steps is None else query_steps.times,
            range_ms=range_ms,
            argument=arguments[0] if arguments else None,
            context=context,
        )

    def compute(windows: Windows) -> tuple[Floats, Mask]:
        kernel, needed = _KERNELS[name]
        return kernel(windows), windows.ends - windows.starts >= needed

    values = np.zeros(shape)
    present: np.ndarray = np.zeros(shape, np.bool_)
    cells: list[HistogramCells | None] = []
    shapes = []
    with np.errstate(all="ignore"):
        for rows, marked in split_series(samples, steps.count, context):
            chunk, found = series.without_markers(marked), None
            if chunk.histograms is not None and (chunk.histograms.slots >= 0).any():
                metric = series.metric_name(samples.labels, rows.start)
                values[rows], present[rows], found = (
                    native_ranges.over_range(name, find(chunk), chunk.histograms, compute, metric)
                    if reach is None
                    else boundaries.over_range(name, find(chunk), reach, chunk.histograms, metric)
                )
            elif len(chunk.times) and steps.count and reach is not None:
                values[rows], present[rows], _ = boundaries.over_range(name, find(chunk), reach, None, "")
            elif len(chunk.times) and steps.count:
                values[rows], present[rows] = compute(find(chunk))
            cells.append(found)
            shapes.append((chunk.labels.count, steps.count))
    result = series.compact(Vector(samples.labels, values, present, histograms.concat_cells(cells, shapes)))
    return result if name in ("first_over_time", "last_over_time") else series.drop_name(result)
