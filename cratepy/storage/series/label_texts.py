"""Turns the labels of series, which a row stores as the JSON text of an object, into a column for each label."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import PromqlEvaluationError
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.labels import FEW_SERIES, NAME, Labels
from cratepy.functions.promql.series import Context
from cratepy.model.plan.expressions import Column
from cratepy.resources.work_budget import spend_work
from cratepy.storage.segment.label_sets import parse_labels, split_labels, to_label_text
from cratepy.storage.series.head_samples import HeadSamples
from cratepy.storage.series.runs import Runs
from cratepy.storage.series.sample_rows import SampleRows, read_array, read_values
from cratepy.types.string_arrays import take_strings

#: The label sets that are split at once, which bounds the intermediate arrays.
_SLICE_SERIES: Final = 65_536
#: The memory that a series takes in a column and in its copies, even if it lacks that label.
_CELL_BYTES: Final = 8
#: The rough time in nanoseconds for splitting a byte of JSON.
_BYTE_NS: Final = 10


def read_few_series(
    parts: Sequence[Runs], *, key: Column, name: Column | None, labels: Column, context: Context
) -> tuple[np.ndarray, Labels]:
    """Return the number of each run's series, and the labels of each number. ``key`` is a column of integers."""
    number_of_key: dict[int | None, int] = {}
    numbers = []
    sets = []
    for runs in parts:
        positions = runs.first_positions
        new_runs = []
        for index, series_id in enumerate(read_values(runs.rows, key, positions)):
            if series_id not in number_of_key:
                number_of_key[series_id] = len(number_of_key)
                new_runs.append(index)
            numbers.append(number_of_key[series_id])
        if not new_runs:
            continue
        if len(new_runs) < len(positions):
            positions = positions[new_runs]
        texts = _list_strings(runs.rows, labels, positions)
        size = sum(map(len, filter(None, texts)))
        context.reserve(2 * size)
        spend_work(_BYTE_NS * size)
        metrics = [None] * len(texts) if name is None else _list_strings(runs.rows, name, positions)
        for text, metric in zip(texts, metrics, strict=True):
            sets.append(_parse_label_set(text) | {NAME: metric or ""})
    return np.array(numbers, np.int64), _to_columns(sets, context)


def _list_strings(rows: SampleRows, column: Column, positions: np.ndarray) -> list[str | None]:
    if isinstance(rows, HeadSamples):
        return rows.list_strings(column, positions)
    return list(read_array(rows, column, positions).to_pylist())


def split_label_objects(objects: Sequence[Any], context: Context) -> Labels:
    """Return the label sets of objects, or of their JSON texts."""
    return _to_columns(list(map(_parse_label_set, objects)), context)


def _parse_label_set(given: Any) -> dict[str, str]:
    try:
        return {name: to_label_text(value) for name, value in parse_labels(given).items()}
    except msgspec.DecodeError, RecursionError:
        raise _invalid_labels() from None


def _to_columns(sets: Sequence[dict[str, str]], context: Context) -> Labels:
    return label_sets.from_dicts(sets, lambda size: (context.check(), context.reserve(size)))


def split_label_texts(texts: pa.Array, context: Context) -> Labels:
    """Return the label sets of JSON texts."""
    size = texts.get_total_buffer_size()
    context.reserve(2 * size)
    spend_work(_BYTE_NS * size)
    if len(texts) <= FEW_SERIES:
        return split_label_objects(texts.to_pylist(), context)
    parts = []
    for start in range(0, len(texts), _SLICE_SERIES):
        some_texts = texts.slice(start, _SLICE_SERIES)
        columns: dict[str, pa.Array] = {}
        try:
            found = split_labels(pa.concat_arrays([some_texts]).cast(pa.string()))
        except msgspec.DecodeError, RecursionError:
            raise _invalid_labels() from None
        for name in sorted(found):
            context.check()
            context.reserve(_CELL_BYTES * len(texts) * (len(columns) + 1))
            columns[name] = _fill_in(found[name].rows, found[name].values, len(some_texts))
        parts.append(Labels(len(some_texts), columns))
    return label_sets.concat(parts)


def _fill_in(rows: np.ndarray, values: pa.Array, count: int) -> pa.Array:
    """Return ``count`` strings that have the values at some rows, and are empty elsewhere."""
    if len(rows) == count:
        return values
    places: np.ndarray = np.full(count, len(rows), np.int32)
    places[rows] = np.arange(len(rows))
    return take_strings(pa.concat_arrays([values, pa.array([""], pa.string())]), places)


def _invalid_labels() -> PromqlEvaluationError:
    return PromqlEvaluationError("The labels of a series must be an object, or a text with its JSON")
