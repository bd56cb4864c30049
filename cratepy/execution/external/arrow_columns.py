"""Converts the columns of a client's Arrow batch, and infers their types, as COPY FROM does for a Parquet file."""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.external.files.formats.parquet_rows import column_type, parse_parquet
from cratepy.execution.external.files.formats.parquet_values import ParquetValueStats
from cratepy.execution.external.files.options import parse_copy_options
from cratepy.execution.external.files.values.cells import convert_strings
from cratepy.execution.external.files.values.rounded_times import choose_parsed_layout, round_times
from cratepy.execution.writes.batches.columns import Convert, is_json
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.row_block import TargetValues
from cratepy.model.plan.plans import StatementContext
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import INTERVAL, OBJECT, TEXT, TIME, DataType, array_of

_OPTIONS: Final = parse_copy_options({}, None)


def make_converter(layout: TableLayout, context: StatementContext, warnings: dict[str, str]) -> Convert:
    """Return the function that converts columns for one version of a table. It adds its warnings to ``warnings``."""
    parsed_layout = choose_parsed_layout(layout, context)

    def convert(batch: pa.RecordBatch, errors: dict[int, CrateError]) -> dict[str, TargetValues]:
        parsed = parse_parquet(batch, batch.schema.names, parsed_layout, 1, unknown="ignored")
        convert_strings(parsed, parsed_layout, _OPTIONS, is_csv=False, may_widen=True)
        round_times(parsed, parsed_layout, layout)
        for row, name in parsed.failed_columns.items():
            parsed.errors[row].column = name
        errors.update(parsed.errors)
        warnings.update(parsed.warnings)
        return dict(zip(parsed.targets, parsed.columns, strict=True))

    return convert


def infer_column_type(array: pa.Array) -> DataType:
    """Return the type of a new column for these values, or an undetermined type if they can only be NULL."""
    if is_json(array.type):
        texts = (array.dictionary if pa.types.is_dictionary(array.type) else array).storage.cast(pa.large_string())
        return _infer_json_type(texts)
    if pa.types.is_time(array.type):
        return TIME
    if pa.types.is_large_list(array.type) or pa.types.is_list(array.type):
        return array_of(infer_column_type(array.flatten()))
    if pa.types.is_duration(array.type) or pa.types.is_interval(array.type):
        return INTERVAL
    seen = ParquetValueStats(has_bytes=True, narrows_decimals=True)
    seen.observe(array)
    return column_type(array.type, seen)


def _infer_json_type(texts: pa.Array) -> DataType:
    """Return OBJECT for the JSON texts of objects, an array type for those of arrays of objects, and otherwise TEXT."""
    if pc.all(pc.starts_with(texts, "{")).as_py() is not False:
        return OBJECT
    examples = texts.filter(pc.match_substring_regex(texts, r"^\[(?:[\[\],]|null)*\{"))
    if not len(examples) or not pc.all(pc.starts_with(texts, "[")).as_py():
        return TEXT
    opening, kind = examples[0].as_py().partition("{")[0], OBJECT
    if (depth := opening.count("[") - opening.count("]")) > limits.LIBRARY_NESTING_MAX:
        return TEXT
    for _ in range(depth):
        kind = array_of(kind)
    return kind
