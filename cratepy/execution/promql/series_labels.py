"""Numbers the series in runs of rows, and reads the labels of each from one of its rows, as columns of strings.

For example, runs with the keys ``7 9 7`` get the numbers ``0 1 0``, and only the first two have their labels read.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa
import xxhash

from cratepy import limits
from cratepy.execution.promql.input_rows import NumberedRuns, as_column
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.labels import FEW_SERIES, NAME, Labels
from cratepy.functions.promql.series import Context
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import SeriesInput
from cratepy.model.plan.walk import has_columns, subexpressions
from cratepy.resources.work_budget import run_to_fill_cache, spend_work
from cratepy.storage.series.label_texts import read_few_series, split_label_objects, split_label_texts
from cratepy.storage.series.runs import Runs
from cratepy.storage.series.sample_rows import SampleRows, read_array, read_values
from cratepy.storage.series.selectors import SeriesColumns
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BIGINT, TEXT, TypeKind
from cratepy.types.fixed_width import from_numpy, is_fixed_width, view_numbers

#: The rough time in nanoseconds for evaluating an expression for a series.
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
    given: SeriesInput, columns: SeriesColumns, parts: Sequence[Runs], statement: StatementContext, context: Context
) -> NumberedRuns:
    """Return runs with their series, whose labels are distinct.

    The result is cached by the series that were found, and not by the selector. Each query finds its series itself, so
    an entry cannot hide a new series or a deleted one: those give another key.
    """
    # If the samples are one chunk, the series are sorted here and need not be in each execution. Otherwise they keep
    # the order in which they are stored, so that each chunk reads few blocks.
    is_one_chunk = sum([part.row_count for part in parts]) <= limits.PROMQL_CHUNK_VALUES
    known = [runs.known for runs in parts if runs.known is not None]
    origins = tuple([(runs.rows.origin, len(runs.starts)) for runs in parts])
    digest = xxhash.xxh3_128_digest(b"".join([series.numbers.tobytes() for series in known]))
    key = (columns.name_source, columns.labels_source, columns.series_sources, is_one_chunk, origins, digest)
    version = [series.types for series in known]
    numbering: _Numbering | None = label_sets.SELECTIONS.get(key, version)
    if numbering is None:
        # Finding the labels is work that the next execution is spared.
        if is_one_chunk:
            series, labels = run_to_fill_cache(_number_from_last_part, given, parts, statement, context)
            rows, labels = label_sets.sort_distinct(labels)
        else:
            series, labels = run_to_fill_cache(_number_once_in_each_origin, given, parts, statement, context)
            rows, firsts = label_sets.group(labels)
            labels = label_sets.take(labels, firsts)
        numbering = _Numbering(rows[series], Labels(labels.count, labels.columns, labels.is_sorted, identity=object()))
        size = numbering.series.nbytes + label_sets.count_bytes(labels) + _PART_BYTES * (len(parts) + 2)
        label_sets.SELECTIONS.put(key, numbering, version, size=size)
    return NumberedRuns([(runs, given) for runs in parts], numbering.series, numbering.labels)


def _number_from_last_part(
    given: SeriesInput, parts: Sequence[Runs], statement: StatementContext, context: Context
) -> tuple[np.ndarray, Labels]:
    """Read the labels of each series from its last part, which is cheapest for a head.

    The runs keep their order, because that decides which of two samples in one millisecond counts.
    """
    backwards = parts[::-1]
    series, labels = _number_once_in_each_origin(given, backwards, statement, context)
    offsets = [0, *accumulate([len(runs.starts) for runs in backwards])]
    series_by_part = [series[first:end] for first, end in pairwise(offsets)]
    return np.concatenate(series_by_part[::-1]), labels


def _number_once_in_each_origin(
    given: SeriesInput, parts: Sequence[Runs], statement: StatementContext, context: Context
) -> tuple[np.ndarray, Labels]:
    """Do what :func:`number_series` does for known runs, but read a series in only one of the blocks of a segment."""
    if sum([len(runs.starts) for runs in parts]) <= FEW_SERIES or len({runs.rows.origin for runs in parts}) == len(
        parts
    ):
        return number_series(given, parts, statement, context)
    origins = label_sets.number_keys([runs.rows.origin for runs in parts])
    run_counts = [len(runs.starts) for runs in parts]
    numbers = np.concatenate([runs.known.numbers for runs in parts if runs.known is not None])
    codes = _encode(from_numpy(numbers * len(parts) + origins.repeat(run_counts), pa.int64()))
    is_first = _mark_firsts(codes)
    examples = []
    for runs, (first, end) in zip(parts, pairwise([0, *accumulate(run_counts)]), strict=True):
        if len(indexes := is_first[first:end].nonzero()[0]):
            examples.append(runs.take(indexes))
    series, labels = number_series(given, examples, statement, context)
    return series[codes], labels


def _mark_firsts(codes: np.ndarray) -> np.ndarray:
    """Return a mask of the first occurrence of each code, if the codes count from 0 as they first occur."""
    is_first: np.ndarray = np.ones(len(codes), np.bool_)
    np.greater(codes[1:], np.maximum.accumulate(codes)[:-1], out=is_first[1:])
    return is_first


def number_series(
    given: SeriesInput, parts: Sequence[Runs], statement: StatementContext, context: Context
) -> tuple[np.ndarray, Labels]:
    """Return the number of the series of each run of the parts, and the labels of each number.

    Series are numbered as they are found. The keys of ``given`` are columns, and there is at least one part.
    """
    has_label_texts = isinstance(given.labels, Column) and given.labels.type.kind in (TypeKind.OBJECT, TypeKind.TEXT)
    has_name_column = isinstance(given.name, Column) and given.name.type == TEXT
    has_ids = len(given.keys) == 1 and given.keys[0].type == BIGINT
    are_few = max([len(runs.starts) for runs in parts]) <= FEW_SERIES
    if are_few and has_label_texts and has_ids and (has_name_column or given.layout):
        name = as_column(given.name) if has_name_column else None  # The fields of line protocol give the names later.
        return read_few_series(
            parts, key=as_column(given.keys[0]), name=name, labels=as_column(given.labels), context=context
        )
    rows = [(runs.rows, runs.first_positions) for runs in parts]
    numbers: np.ndarray = np.zeros(sum([len(positions) for _, positions in rows]), np.int64)
    for index, key in enumerate(given.keys):
        codes = _encode_key(as_column(key), rows)
        numbers = codes if not index else _encode(from_numpy(numbers * len(codes) + codes, pa.int64()))
    is_first = _mark_firsts(numbers)
    firsts, start = [], 0
    for part_rows, positions in rows:
        if len(new := positions[is_first[start : start + len(positions)]]):
            firsts.append((part_rows, new))
        start += len(positions)
    if has_label_texts:
        labels = split_label_texts(_read_strings(as_column(given.labels), firsts), context)
    else:
        labels = split_label_objects(_evaluate(given.labels, firsts, statement, context), context)
    if has_name_column:
        names = _read_strings(as_column(given.name), firsts).cast(pa.string())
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
            return _encode(from_numpy(np.concatenate([values for values, _ in found]), kind))
    if kind == pa.string_view():
        return _encode(_read_strings(key, rows))
    return _encode(pa.concat_arrays([read_array(part_rows, key, positions) for part_rows, positions in rows]))


def _encode(values: pa.Array) -> np.ndarray:
    return view_numbers(values.dictionary_encode(null_encoding="encode").indices).astype(np.int64)


def _read_strings(column: Column, rows: Sequence[_FirstRows]) -> pa.Array:
    parts = [read_array(part_rows, column, positions) for part_rows, positions in rows]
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
