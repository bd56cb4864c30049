"""Chooses the column types of an exported Parquet file, and converts batches to them.

By default a column keeps its storage type, so objects, uuid, bytea and time are strings. With ``native_types`` they get
Parquet's own types instead, which requires converting each value. Intervals are always strings, because Parquet's own
have neither a sign nor microseconds.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import partial
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import ConversionError, UnsupportedFeature
from cratepy.functions.stored_keys import read_stored_value
from cratepy.model.plan.relations import OutputColumn
from cratepy.types.arrow import JSON_KINDS, from_arrow, is_text, stored_type
from cratepy.types.canonical_strings import document_text
from cratepy.types.casts import has_time_form, to_json_value
from cratepy.types.data_types import JSON_TEXT_KINDS, DataType, TypeKind, innermost
from cratepy.types.input_casts import convert_raw
from cratepy.types.registry import definition_of
from cratepy.types.temporal import TICKS_PER_DAY

#: Converts the SQL values of these kinds, when they are in an object, to what Arrow takes for their stored type.
_CONVERTERS: Final[dict[TypeKind, Callable[[Any], Any]]] = {
    TypeKind.NUMERIC: Decimal,
    TypeKind.DATE: lambda value: value // TICKS_PER_DAY,
}


class ParquetColumns:
    """The columns of one exported file. Raises UnsupportedFeature for a type that Parquet cannot hold."""

    def __init__(self, columns: Sequence[OutputColumn], *, has_native_types: bool) -> None:
        for column in columns:
            inner = innermost(column.type)
            if inner.kind == TypeKind.NUMERIC and is_text(inner):
                raise UnsupportedFeature(
                    f"Column {column.name} has to be cast: Parquet has no {inner.name} of any size"
                )
        self._columns = tuple(columns)
        self._has_native_types = has_native_types
        choose = _native_type if has_native_types else _default_type
        self.schema = pa.schema([(column.name, choose(column.type)) for column in columns])

    def convert(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Convert the exported columns, which come first in the batch, to the file's schema. Raises ConversionError."""
        arrays = []
        for column, array, field in zip(self._columns, batch.columns, self.schema, strict=False):
            if innermost(column.type).kind == TypeKind.INTERVAL:
                texts = [to_json_value(value, column.type) for value in from_arrow(array, column.type)]
                arrays.append(pa.array(texts, field.type))
            elif self._has_native_types and _needs_conversion(innermost(column.type)):
                arrays.append(_native_array(array, column).cast(field.type))
            else:
                arrays.append(array.cast(stored_type(column.type)).cast(field.type))
        return pa.record_batch(arrays, schema=self.schema)


def _default_type(data_type: DataType) -> pa.DataType:
    """Return the Arrow type that a SQL type is exported as without ``native_types``."""
    if innermost(data_type).kind == TypeKind.INTERVAL:
        return pa.string() if data_type.element is None else pa.list_(_default_type(data_type.element))
    return data_type.unit.arrow_utc if data_type.kind == TypeKind.TIMESTAMPTZ else stored_type(data_type)


def _native_type(data_type: DataType, *, is_storage: bool = False) -> pa.DataType:
    """Return the Arrow type that a SQL type is exported as with ``native_types``.

    With ``is_storage``, extension types are replaced by their storage types, because Arrow cannot build them from
    values.
    """
    if data_type.element is not None:
        return pa.list_(_native_type(data_type.element, is_storage=is_storage))
    if _is_struct(data_type):
        return pa.struct([(f.name, _native_type(f.type, is_storage=is_storage)) for f in data_type.fields])
    if data_type.kind in JSON_KINDS | JSON_TEXT_KINDS:
        native = pa.json_()
    else:
        native = _default_type(data_type) if (form := definition_of(data_type).in_parquet) is None else form.type
    return native.storage_type if is_storage and isinstance(native, pa.BaseExtensionType) else native


def _is_struct(data_type: DataType) -> bool:
    """Return True for an object whose keys are all known. Other objects are written as JSON."""
    return data_type.kind == TypeKind.OBJECT and data_type.policy in ("dynamic", "strict") and bool(data_type.fields)


def _needs_conversion(data_type: DataType) -> bool:
    """Return True if the type's values must be converted for export as a native Parquet type."""
    return _is_struct(data_type) or definition_of(data_type).in_parquet is not None


def _native_array(array: pa.Array, column: OutputColumn) -> pa.Array:
    """Convert a column to its native Parquet type. Raises ConversionError if a value does not fit."""
    try:
        values = list(map(partial(_native_value, data_type=column.type), from_arrow(array, column.type)))
    except ConversionError as error:
        raise ConversionError(
            f"Column {column.name} does not fit its Parquet type: {error.message}. "
            "Cast the column to JSON, or export without native_types"
        ) from error
    return pa.array(values, type=_native_type(column.type, is_storage=True))


def _native_value(value: Any, data_type: DataType) -> Any:
    """Convert a SQL value, or a value inside an object, to the Python value for its native Parquet type.

    Raises ConversionError if the type cannot hold it without loss.
    """
    if value is None:
        return None
    if data_type.element is not None and isinstance(value, list):
        return [_native_value(item, data_type.element) for item in value]
    if _is_struct(data_type) and isinstance(value, dict):
        parts = {field.name: _native_value(value.get(field.name), field.type) for field in data_type.fields}
        for key in value:
            if key not in parts and value[key] is not None:
                raise ConversionError(f"the key `{key}` has no type")
        return parts
    if data_type.kind in JSON_KINDS and not _is_struct(data_type):
        return document_text(value)
    if data_type.element is not None or data_type.kind in (TypeKind.OBJECT, TypeKind.UNDEFINED):
        raise ConversionError(f"`{document_text(value)}` is not of type `{data_type.name}`")
    if has_time_form(data_type):
        return _native_time(value, data_type)
    converted = convert_raw(value, data_type)
    # A value that conflicts with its key's type is stored unchanged in the object. JSON writes NaN as a string.
    is_same = converted == value and isinstance(converted, bool) == isinstance(value, bool)
    if not is_same and str(value) not in ("NaN", "Infinity", "-Infinity") and data_type.kind != TypeKind.NUMERIC:
        raise ConversionError(f"`{document_text(value)}` is not of type `{data_type.name}`")
    form = definition_of(data_type).in_parquet
    convert = _CONVERTERS.get(data_type.kind) if form is None else form.convert
    return converted if convert is None else convert(converted)


def _native_time(value: Any, data_type: DataType) -> Any:
    """Convert a key of an object to microseconds, or keep the text of an interval. Raises ConversionError."""
    converted = read_stored_value(value, data_type)
    if converted is None:
        raise ConversionError(f"`{document_text(value)}` is not of type `{data_type.name}`")
    return converted if data_type.has_micros else value
