"""Turns the series that a PromQL query has computed into the rows of its table function.

For example, the series ``up{job="a"}`` with the values 1 and 0 at the times 10 and 20 becomes::

    promql          ('up', {job='a'}, 10, 1), ('up', {job='a'}, 20, 0)
    promql_arrays   ({__name__='up', job='a'}, [10, 20], [1, 0], NULL, NULL)
    promql_series   ({__name__='up', job='a'})
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql import native
from cratepy.functions.promql.arrays import expand_runs, to_offsets
from cratepy.functions.promql.histograms import HistogramCells
from cratepy.functions.promql.label_json import print_label_sets
from cratepy.functions.promql.labels import FEW_SERIES, NAME, Labels
from cratepy.functions.promql.series import Context, Samples, filter_samples
from cratepy.model.plan.promql import MATRIX, type_of
from cratepy.model.plan.relations import ARRAYS, OutputColumn, SeriesEvaluation
from cratepy.types.arrow import arrow_schema, arrow_type
from cratepy.types.data_types import BIGINT, DOUBLE, TEXT, TIMESTAMPTZ, array_of
from cratepy.types.fixed_width import from_numpy
from cratepy.types.string_arrays import take_string_views

#: The memory of a value in a result.
_POINT_BYTES: Final = 64
#: The copies of the labels' values while they are sorted and printed with their names, which count from so many series.
_LABEL_COPIES, _MEASURED_SERIES_MIN = 3, 1_000
_TIMES: Final = arrow_type(array_of(BIGINT))
_VALUES: Final = arrow_type(array_of(DOUBLE))
_TEXTS: Final = arrow_type(array_of(TEXT))
#: The two columns of histograms in a result that has none, by the number of its series.
_NO_HISTOGRAMS: Final = [[pa.nulls(count, _TIMES), pa.nulls(count, _TEXTS)] for count in range(FEW_SERIES + 1)]


def build_result_batches(samples: Samples, operator: SeriesEvaluation, context: Context) -> list[pa.RecordBatch]:
    """Return the rows for the series that have values. Those of a range query are ordered by their labels."""
    context.reserve(_POINT_BYTES * len(samples.times) + _measure_labels(samples.labels))
    lengths = samples.offsets[1:] - samples.offsets[:-1]
    build_columns = _build_arrays if operator.output == ARRAYS else _build_points
    is_ordered = samples.labels.is_sorted or samples.labels.count == 1
    if (
        is_ordered
        and 0 < len(samples.times) <= limits.PROMQL_CHUNK_VALUES
        and np.count_nonzero(lengths) == len(lengths)
    ):
        return [pa.RecordBatch.from_arrays(build_columns(samples), schema=_describe_columns(operator.columns)[0])]
    if operator.step is None and type_of(operator.expression) != MATRIX:
        # The order of an instant vector can have a meaning, as for ``sort(up)``.
        order = np.arange(len(lengths))
    else:
        order = label_sets.order(samples.labels)
    order = order[lengths[order] > 0]
    if not len(order):
        return []
    # A batch has whole series, and about PROMQL_CHUNK_VALUES values.
    batch_numbers = lengths[order].cumsum() // limits.PROMQL_CHUNK_VALUES
    cuts = ((batch_numbers[1:] != batch_numbers[:-1]).nonzero()[0] + 1).tolist()
    batches = []
    for start, end in pairwise([0, *cuts, len(order)]):
        context.check()
        rows = order[start:end]
        batches.append(cast_batch(build_columns(_take_series(samples, rows, lengths[rows])), operator.columns))
    return batches


def build_label_batches(labels: Labels, columns: Sequence[OutputColumn], context: Context) -> list[pa.RecordBatch]:
    """Return a row for each label set, in Prometheus' order."""
    context.reserve(_measure_labels(labels))
    if not labels.count:
        return []
    ordered = label_sets.take(labels, label_sets.order(labels))
    return [cast_batch([print_label_sets(ordered)], columns)]


def cast_batch(arrays: Sequence[pa.Array], columns: Sequence[OutputColumn]) -> pa.RecordBatch:
    """Return arrays as a batch with the names and types that the columns have during execution."""
    schema, kinds = _describe_columns(tuple(columns))
    typed = [array if array.type == kind else array.cast(kind) for array, kind in zip(arrays, kinds, strict=True)]
    return pa.RecordBatch.from_arrays(typed, schema=schema)


@lru_cache(maxsize=limits.PLAN_CACHE_ENTRIES_MAX)
def _describe_columns(columns: tuple[OutputColumn, ...]) -> tuple[pa.Schema, list[pa.DataType]]:
    schema = arrow_schema(columns)
    return schema, schema.types


def _measure_labels(labels: Labels) -> int:
    """Return the memory for sorting and printing label sets, or 0 if they are few."""
    if labels.count < _MEASURED_SERIES_MIN:
        return 0
    return _LABEL_COPIES * sum(column.nbytes for column in labels.columns.values())


def _take_series(samples: Samples, rows: np.ndarray, lengths: np.ndarray) -> Samples:
    if len(rows) == samples.labels.count and (rows[1:] > rows[:-1]).all():
        return samples
    positions = expand_runs(samples.offsets[rows], lengths)
    cells = samples.histograms
    if cells is not None:
        cells = HistogramCells(cells.slots[positions], cells.table)
    labels = label_sets.take(samples.labels, rows)
    return Samples(labels, to_offsets(lengths), samples.times[positions], samples.values[positions], cells)


def _build_arrays(samples: Samples) -> list[pa.Array]:
    """Return the columns of ``promql_arrays``."""
    if samples.histograms is None:
        floats = samples
        histograms = _make_no_histograms(samples.labels.count)
    else:
        # One series can have both floats and native histograms. Each kind gets its own times.
        floats = filter_samples(samples, samples.histograms.slots < 0)
        others = filter_samples(samples, samples.histograms.slots >= 0)
        histograms = [
            _to_lists(others, from_numpy(others.times, pa.int64()), _TIMES),
            _to_lists(others, _print_histograms(others), _TEXTS),
        ]
    times = from_numpy(floats.times, pa.int64())
    values = from_numpy(floats.values, pa.float64())
    return [
        print_label_sets(samples.labels),
        _to_lists(floats, times, _TIMES),
        _to_lists(floats, values, _VALUES),
        *histograms,
    ]


def _build_points(samples: Samples) -> list[pa.Array]:
    """Return the columns of ``promql``. The value of a native histogram is NULL."""
    rows: np.ndarray = np.repeat(np.arange(samples.labels.count), np.diff(samples.offsets))
    names = pa.array([name or None for name in samples.labels.column(NAME).to_pylist()], pa.string_view())
    labels = print_label_sets(label_sets.drop(samples.labels, (NAME,)))
    is_float = None if samples.histograms is None else samples.histograms.slots < 0
    times = from_numpy(samples.times, arrow_type(TIMESTAMPTZ))
    return [
        take_string_views(names, rows),
        take_string_views(labels, rows),
        times,
        from_numpy(samples.values, pa.float64(), is_float),
    ]


def _to_lists(samples: Samples, items: pa.Array, kind: pa.DataType) -> pa.Array:
    offsets = pa.py_buffer(samples.offsets.astype(np.int32))
    return pa.Array.from_buffers(kind, samples.labels.count, [None, offsets], children=[items])


def _make_no_histograms(count: int) -> list[pa.Array]:
    if count <= FEW_SERIES:
        return _NO_HISTOGRAMS[count]
    return [pa.nulls(count, kind) for kind in (_TIMES, _TEXTS)]


def _print_histograms(samples: Samples) -> pa.Array:
    """Return the JSON of Prometheus' API for samples that are all native histograms."""
    assert samples.histograms is not None
    described = native.to_api(samples.histograms.table, samples.histograms.slots)
    return pa.array(
        [msgspec.json.encode(_with_number_texts(histogram)).decode() for histogram in described], pa.string_view()
    )


def _with_number_texts(value: Any) -> Any:
    """Replace the floats in a nested value with strings, as the API has them."""
    if isinstance(value, dict):
        return {name: _with_number_texts(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_with_number_texts(item) for item in value]
    if not isinstance(value, float):
        return value
    return np.format_float_positional(value, trim="-").replace("nan", "NaN").replace("inf", "+Inf").replace("-+", "-")
