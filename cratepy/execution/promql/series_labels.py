"""Numbers the series in runs of rows, and reads the labels of each from one of its rows, as columns of strings.

For example, runs with the keys ``7 9 7`` get the numbers ``0 1 0``, and only the first two have their labels read.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa
import xxhash

from cratepy import limits
from cratepy.errors import PromqlEvaluationError
from cratepy.execution.promql.sample_rows import (
    KnownRuns,
    NumberedRuns,
    Runs,
    SampleRows,
    as_column,
    read_array,
    read_values,
)
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.labels import FEW_SERIES, NAME, Labels
from cratepy.functions.promql.series import Context
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import SeriesInput
from cratepy.model.plan.walk import has_columns, subexpressions
from cratepy.resources.work_budget import run_to_fill_cache, spend_work
from cratepy.storage.segment.label_sets import parse_labels, split_labels, to_label_text
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BIGINT, TEXT, TypeKind
from cratepy.types.fixed_width import from_numpy, is_fixed_width, view_numbers
from cratepy.types.string_arrays import take_strings

#: The label sets that are split at once, which bounds the intermediate arrays.
_SLICE_SERIES: Final = 65_536
#: The memory that a series takes in a column and in its copies, even if it lacks that label.
_CELL_BYTES: Final = 8
#: Rough times in nanoseconds for splitting a byte of JSON, and for evaluating an expression for a series.
_BYTE_NS: Final = 10
_EXPRESSION_NS: Final = 20_000

#: Rows, and the positions among them of one row of each of some series.
_FirstRows = tuple[SampleRows, np.ndarray]


#: The memory of a part in the key of a cache entry.
_PART_BYTES: Final = 512


class _Numbering(NamedTuple):
    """The row of ``labels`` for each run of some parts."""

    series: np.ndarray
    labels: Labels


def number_known_series(
    given: SeriesInput,
    sources: Mapping[int, str],
    parts: Sequence[KnownRuns],
    statement: StatementContext,
    context: Context,
) -> NumberedRuns:
    """Return runs with their series, whose labels are distinct.

    The result is cached by the series that were found, and not by the selector. Each query finds its series itself, so
    an entry cannot hide a new series or a deleted one: those give another key.
    """
    # If the samples are one chunk, the series are sorted here and need not be in each execution. Otherwise they keep
    # the order in which they are stored, so that each chunk reads few blocks.
    is_one_chunk = sum([part.row_count for part in parts]) <= limits.PROMQL_CHUNK_VALUES
    if is_one_chunk:
        parts = parts[::-1]  # The labels of a series are read from its first part, which is cheapest for a head.
    columns = tuple([sources[as_column(part).id] for part in (given.name, given.labels, *given.keys)])
    key = (columns, is_one_chunk, *[(part.origin, xxhash.xxh3_128_digest(part.series.tobytes())) for part in parts])
    version = [part.types for part in parts]
    numbering: _Numbering | None = label_sets.SELECTIONS.get(key, version)
    if numbering is None:
        # Finding the labels is work that the next execution is spared.
        series, labels = run_to_fill_cache(number_series, given, [part.runs for part in parts], statement, context)
        if is_one_chunk:
            rows, labels = label_sets.sort_distinct(labels)
        else:
            rows, firsts = label_sets.group(labels)
            labels = label_sets.take(labels, firsts)
        numbering = _Numbering(rows[series], Labels(labels.count, labels.columns, labels.is_sorted, identity=object()))
        size = numbering.series.nbytes + label_sets.count_bytes(labels) + _PART_BYTES * (len(parts) + 2)
        label_sets.SELECTIONS.put(key, numbering, version, size=size)
    return NumberedRuns([(part.runs, given) for part in parts], numbering.series, numbering.labels)


def number_series(
    given: SeriesInput, parts: Sequence[Runs], statement: StatementContext, context: Context
) -> tuple[np.ndarray, Labels]:
    """Return the number of the series of each run of the parts, and the labels of each number.

    Series are numbered as they are found. The keys of ``given`` are columns, and there is at least one part.
    """
    rows = [(runs.rows, runs.first_positions) for runs in parts]
    numbers: np.ndarray = np.zeros(sum([len(positions) for _, positions in rows]), np.int64)
    for index, key in enumerate(given.keys):
        codes = _encode_key(as_column(key), rows)
        numbers = codes if not index else _encode(from_numpy(numbers * len(codes) + codes, pa.int64()))
    is_first: np.ndarray = np.ones(len(numbers), np.bool_)
    np.greater(numbers[1:], np.maximum.accumulate(numbers)[:-1], out=is_first[1:])
    firsts, start = [], 0
    for part_rows, positions in rows:
        if len(new := positions[is_first[start : start + len(positions)]]):
            firsts.append((part_rows, new))
        start += len(positions)
    if isinstance(given.labels, Column) and given.labels.type.kind in (TypeKind.OBJECT, TypeKind.TEXT):
        labels = _split_texts(_read_strings(given.labels, firsts), context)
    else:
        labels = _from_objects(_evaluate(given.labels, firsts, statement, context), context)
    if isinstance(given.name, Column) and given.name.type == TEXT:
        names = _read_strings(given.name, firsts)
        if names.type != pa.string():
            names = names.cast(pa.string())
    else:
        names = pa.array(_evaluate(given.name, firsts, statement, context), pa.string())
    return numbers, label_sets.with_column(
        labels, NAME, names.fill_null(label_sets.EMPTY) if names.null_count else names
    )


def _encode_key(key: Column, rows: Sequence[_FirstRows]) -> np.ndarray:
    """Return a code for the key of each row, counting from 0 as they first occur."""
    if is_fixed_width(kind := arrow_type(key.type)):
        found = [part_rows.numbers(key, positions) for part_rows, positions in rows]
        if all(is_valid is None for _, is_valid in found):
            keys = np.concatenate([values for values, _ in found])
            is_few = len(keys) <= FEW_SERIES and key.type == BIGINT
            return label_sets.number_keys(keys.tolist()) if is_few else _encode(from_numpy(keys, kind))
    if kind == pa.string_view():
        return _encode(_read_strings(key, rows))
    return _encode(pa.concat_arrays([read_array(part_rows, key, positions) for part_rows, positions in rows]))


def _encode(values: pa.Array) -> np.ndarray:
    return view_numbers(values.dictionary_encode(null_encoding="encode").indices).astype(np.int64)


def _read_strings(column: Column, rows: Sequence[_FirstRows]) -> pa.Array:
    parts = [read_array(part_rows, column, positions) for part_rows, positions in rows]
    # The few strings of a small query are often plain already, and a cast costs more than reading them.
    if len(parts) == 1 and parts[0].type == pa.string():
        return parts[0]
    return pa.concat_arrays([strings.cast(pa.large_string()) for strings in parts])


def _evaluate(
    expression: Expression, rows: Sequence[_FirstRows], statement: StatementContext, context: Context
) -> list[Any]:
    """Return the value of an expression for each row. Only a view, or a table of a user's own, has such a one."""
    if not has_columns(expression):
        return [evaluate_expression(expression, NO_COLUMNS, statement)] * sum(len(positions) for _, positions in rows)
    columns, found = {part.id: part for part in subexpressions(expression) if isinstance(part, Column)}, []
    for part_rows, positions in rows:
        context.check()
        spend_work(_EXPRESSION_NS * len(positions))
        values = zip(*(read_values(part_rows, column, positions) for column in columns.values()), strict=True)
        found += [evaluate_expression(expression, dict(zip(columns, row, strict=True)), statement) for row in values]
    return found


def _from_objects(objects: Sequence[Any], context: Context) -> Labels:
    """Return the label sets of objects, or of their JSON texts."""
    try:
        sets = [{name: to_label_text(value) for name, value in parse_labels(labels).items()} for labels in objects]
    except (msgspec.DecodeError, RecursionError):
        raise _invalid_labels() from None
    return label_sets.from_dicts(sets, lambda size: (context.check(), context.reserve(size)))


def _split_texts(texts: pa.Array, context: Context) -> Labels:
    """Return the label sets of JSON texts."""
    size = texts.get_total_buffer_size()
    context.reserve(2 * size)
    spend_work(_BYTE_NS * size)
    if len(texts) <= FEW_SERIES:
        return _from_objects(texts.to_pylist(), context)
    parts = []
    for start in range(0, len(texts), _SLICE_SERIES):
        some_texts = texts.slice(start, _SLICE_SERIES)
        columns: dict[str, pa.Array] = {}
        try:
            found = split_labels(pa.concat_arrays([some_texts]).cast(pa.string()))
        except (msgspec.DecodeError, RecursionError):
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
