"""Enforces, for the columns of a file, the rule that an inferred type never changes a value.

The rule itself is :func:`~cratepy.functions.exact_values.keep_value`, which checks one value. This module first checks
whether any value of a whole column could be affected, so that a clean file is never examined value by value.

A type is *inferred* if it was chosen from earlier values, and not declared. An inferred bigint takes the cell ``7``,
but refuses ``007``, which would lose its zeros. CSV cells go through ``cast_losslessly``, and through
``convert_cell_losslessly`` if that is in doubt.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable
from decimal import Decimal
from itertools import chain
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import ConversionError
from cratepy.execution.external.files.formats.long_numbers import EXACT_JSON, loses_digits, text_buffers
from cratepy.execution.external.files.formats.parsed_block import ParsedBlock
from cratepy.execution.external.files.values.json_types import group_by_key
from cratepy.functions.exact_values import (
    EXACT_INTEGER_MAX,
    NeedsDigits,
    NeedsDouble,
    ValueChanged,
    changed_value_error,
    keep_value,
    read_text,
    respell,
    respelling_warning,
)
from cratepy.model.catalog.schema import ColumnDefinition, Keys
from cratepy.types import lazy_compute as pc
from cratepy.types.array_casts import parse_exact_timestamps
from cratepy.types.canonical_strings import spell_non_finite
from cratepy.types.casts import JSON_SCALAR_TYPES, to_document_value
from cratepy.types.data_types import DATETIME_KINDS, DOUBLE, TEXT, DataType, TypeKind
from cratepy.types.input_casts import convert_raw, try_cast_column
from cratepy.types.temporal import MICROS

#: Identifiers and telephone numbers that Arrow would parse as numbers: ``007``, ``0x1F``, ``+4930123``.
_CODE: Final = r"^\+[^.]*$|^[+-]?0[^.eE]"
_NON_FINITE: Final = frozenset({"nan", "inf", "+inf", "-inf", "infinity", "-infinity"})
_ENCODER: Final = msgspec.json.Encoder(decimal_format="number")

Warn = Callable[[str], None]


# --- strings ---------------------------------------------------------------------------------------------------------


def cast_losslessly(texts: pa.Array, data_type: DataType) -> pa.Array | None:
    """Cast a string array in one step. Return None if that fails or may have changed a value."""
    if data_type.is_timestamp:
        return parse_exact_timestamps(texts, data_type) if data_type.precision in (None, MICROS.digits) else None
    stored = try_cast_column(texts, TEXT, data_type) if data_type.is_integer or data_type == DOUBLE else None
    if stored is None or _has_identifier_like_numbers(texts):
        return None
    return None if data_type == DOUBLE and loses_digits(texts, stored) else stored


def _has_identifier_like_numbers(numbers: pa.Array) -> bool:
    """Return True if some numeric string is really an identifier, with a leading zero or plus sign that a number would
    lose.
    """
    offsets, data = text_buffers(numbers)
    if not len(data):
        return False
    # Find candidates by their first bytes, so that the regular expression sees few rows. Signs sort before "0".
    starts = offsets[:-1]
    first = data.take(starts, mode="clip")
    rows = np.flatnonzero(first <= ord("0"))
    signs = first[rows]
    digits = starts[rows] + (signs == ord("-"))
    is_padded = (data.take(digits, mode="clip") == ord("0")) & (data.take(digits + 1, mode="clip") != ord("."))
    rows = rows[(is_padded & (digits + 1 < offsets[rows + 1])) | (signs == ord("+"))]
    return len(rows) > 0 and pc.any(pc.match_substring_regex(numbers.take(rows), _CODE)).as_py() is True


def convert_cell_losslessly(text: str, data_type: DataType, *, may_widen: bool) -> Any:
    """Convert a normalized cell to a value of an inferred type. Raise ValueChanged if the type would change it.

    With ``may_widen``, a fraction for an integer column is returned as a float, and a number with too many digits for
    a numeric as it is. The writer then widens the column.
    """
    value: Any = read_text(text.removeprefix("+") if "." in text else text, data_type)
    if data_type.is_numeric and text.lower() in _NON_FINITE:
        value = float(text)
    elif data_type.is_numeric and type(value) is str:
        is_code = re.fullmatch(r"(\+|-?0)[\d.]+", text) is not None
        raise ValueChanged("a number would lose the leading zero or plus sign" if is_code else "the value is no number")
    try:
        return keep_value(value, data_type)
    except NeedsDouble:
        if not may_widen:
            raise
        return keep_value(value, DOUBLE)
    except NeedsDigits:
        if not may_widen:
            raise
        return value


# --- values of JSON and Parquet --------------------------------------------------------------------------------------


def fit_to_inferred_type(
    parsed: ParsedBlock, index: int, column: ColumnDefinition, warn: Warn, *, is_csv: bool, stringifies: bool
) -> None:
    """Fit one parsed column of a file scan to its inferred type, failing rows whose values it would change.

    Timestamps, and the numbers and booleans of CSV, remain strings for `convert_strings`. COPY FROM does not use this:
    its writer does the same step and can widen the type. With ``stringifies``, a text column accepts any value in its
    JSON form.
    """
    values, data_type = parsed.columns[index], column.type
    is_time = data_type.kind in DATETIME_KINDS
    is_nested = data_type.kind in (TypeKind.ARRAY, TypeKind.OBJECT)
    if is_csv and not is_nested:
        return
    if isinstance(values, pa.Array):
        is_foreign = pa.types.is_int64(values.type) if is_time else pa.types.is_string(values.type)
        if not is_foreign or data_type.kind == TypeKind.TEXT:
            return
        values = values.to_pylist()
    if is_csv:
        values = [_decode_cell(text, data_type) for text in values]
    if not _holds_all(values, data_type):
        values = list(values)
        for row, value in enumerate(values):
            try:
                if not is_time:
                    values[row] = _convert_losslessly(value, data_type, column.name, (), warn, stringifies=stringifies)
                elif value is not None and type(value) is not str:
                    raise changed_value_error(column.name, (), value, data_type, "the value is no date or time")
            except ConversionError as error:
                values[row] = None
                if parsed.errors.setdefault(row, error.without_frames()) is error:
                    parsed.failed_columns[row] = column.name
    parsed.columns[index] = values


def _decode_cell(text: str | None, data_type: DataType) -> Any:
    """Parse the array or object in a CSV cell, which is written in JSON or in PostgreSQL's array syntax."""
    if text is None:
        return None
    with contextlib.suppress(msgspec.DecodeError, RecursionError):
        if text != "{}" or data_type.kind == TypeKind.OBJECT:
            return EXACT_JSON.decode(text)
    return read_text(text, data_type)


def _holds_all(values: list[Any], data_type: DataType) -> bool:
    """Return True if the type certainly holds all of these JSON-like values unchanged.

    False means they must be checked one by one. Any strings pass for a date or timestamp, because they are converted
    later.
    """
    kinds = set(map(type, values)) - {type(None)}
    if all(JSON_SCALAR_TYPES.get(kind) == data_type for kind in kinds):
        return True
    if data_type == DOUBLE and kinds <= {int, float}:
        return all(abs(value) <= EXACT_INTEGER_MAX for value in values if type(value) is int)
    if data_type.element is not None and kinds == {list}:
        return _holds_all(list(chain.from_iterable(filter(None, values))), data_type.element)
    if data_type.kind == TypeKind.OBJECT and kinds == {dict}:
        parts = group_by_key(list(filter(None, values))) if data_type.fields else {}
        return all(_holds_all(parts.get(field.name, []), field.type) for field in data_type.fields)
    return kinds == {str} and data_type.kind in DATETIME_KINDS


def _convert_losslessly(
    value: Any, data_type: DataType, name: str, keys: Keys, warn: Warn, *, stringifies: bool
) -> Any:
    """Convert a JSON-like value, including nested ones, to an inferred type.

    Raise ConversionError, naming the column ``name`` and the path ``keys``, if the type would change it. With
    ``stringifies``, text accepts any value in its JSON form.
    """
    if value is None or data_type.kind == TypeKind.UNDEFINED:
        return value
    if data_type.kind == TypeKind.TEXT and stringifies:
        is_spelled = type(value) in (bool, list, dict, Decimal)
        return _ENCODER.encode(spell_non_finite(value)).decode() if is_spelled else convert_raw(value, data_type)
    if data_type.element is not None and type(value) is list:
        return [
            _convert_losslessly(item, data_type.element, name, keys, warn, stringifies=stringifies) for item in value
        ]
    if data_type.kind == TypeKind.OBJECT and type(value) is dict:
        return value | {
            field.name: _convert_losslessly(
                value[field.name], field.type, name, (*keys, field.name), warn, stringifies=stringifies
            )
            for field in data_type.fields
            if field.name in value
        }
    try:
        if data_type.kind == TypeKind.OBJECT:
            raise ValueChanged("the value is no object")
        other = value if type(value) is float else respell(value, data_type)  # The file may have had 1.10 for 1.1.
        kept = keep_value(other, data_type)
        if type(other) is not type(value):
            warn(respelling_warning(name, keys, data_type))
        return to_document_value(kept, data_type) if keys else kept
    except ValueChanged as changed:
        raise changed_value_error(name, keys, value, data_type, changed.reason) from None
