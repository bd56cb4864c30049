"""Converts batches of a Parquet file into table columns.

Numbers, booleans and times are cast as SQL values of their own types. Other columns are converted value by value, like
JSON. New columns of a dynamic table get the file's types, except that types without an equivalent (times of day,
durations) become text. Timestamps in microseconds or nanoseconds become ``timestamp(6)``.
"""

from __future__ import annotations

import contextlib
import datetime
import re
import uuid
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import ConversionError, CrateError, InvalidColumnName
from cratepy.execution.column_values import to_storage_array
from cratepy.execution.external.files.formats.implausible_times import describe_implausible_times
from cratepy.execution.external.files.formats.inferred_times import refuse_changed_times
from cratepy.execution.external.files.formats.parquet_values import CONTROL_CHARACTER, ParquetValueStats, is_binary
from cratepy.execution.external.files.formats.parsed_block import ParsedBlock, UnknownNames, check_new_columns
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.model.catalog.cut_keys import cut_key_warning, cuts_digits
from cratepy.model.catalog.inferred_types import is_inferred_at
from cratepy.model.catalog.names import check_key_name
from cratepy.model.catalog.schema import ColumnDefinition, Keys
from cratepy.storage.operations import ColumnRange
from cratepy.types.arrow import DECIMAL128_DIGITS_MAX
from cratepy.types.canonical_strings import bytea_text
from cratepy.types.cast_rules import can_cast
from cratepy.types.casts import cast_to_text, to_json_value
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    BYTE,
    BYTEA,
    DATE,
    DATETIME_KINDS,
    DOUBLE,
    INTEGER,
    INTERVAL,
    NUMERIC_KINDS,
    OBJECT,
    REAL,
    SMALLINT,
    TEXT,
    TIMESTAMP,
    TIMESTAMP_MICROS,
    TIMESTAMPTZ,
    UNDEFINED,
    UUID,
    DataType,
    Field,
    TypeKind,
    array_of,
    innermost,
    is_undetermined,
    numeric,
    object_of,
    with_element,
    with_micros,
)
from cratepy.types.input_casts import convert_column, convert_raw
from cratepy.types.temporal import MICROS, MILLIS, TICKS_PER_DAY, unit_of_arrow
from cratepy.types.utf8 import is_utf8

_TYPES: Final[dict[pa.DataType, DataType]] = {
    pa.null(): UNDEFINED, pa.bool_(): BOOLEAN, pa.int8(): BYTE, pa.int16(): SMALLINT, pa.int32(): INTEGER,
    pa.int64(): BIGINT, pa.uint8(): SMALLINT, pa.uint16(): INTEGER, pa.uint32(): BIGINT, pa.uint64(): numeric(20),
    pa.float16(): REAL, pa.float32(): REAL, pa.float64(): DOUBLE, pa.date32(): DATE, pa.date64(): DATE, pa.uuid(): UUID,
}  # fmt: skip
_SCALAR_KINDS: Final = NUMERIC_KINDS | DATETIME_KINDS | {TypeKind.BOOLEAN}


def column_type(arrow_type: pa.DataType, seen: ParquetValueStats | None = None) -> DataType:
    """Return the SQL type for a new column of this Arrow type, or the undefined type if it can only be NULL.

    ``seen`` describes the column's values. Binary becomes text unless values that are not text were seen. Struct fields
    with invalid names or undetermined types are left out, and unknown Arrow types become text.
    """
    seen = seen or ParquetValueStats()
    if is_binary(arrow_type):
        return BYTEA if seen.has_bytes else TEXT
    if arrow_type in _TYPES:
        return _TYPES[arrow_type]
    if pa.types.is_dictionary(arrow_type):
        return column_type(arrow_type.value_type, seen)
    if pa.types.is_timestamp(arrow_type):
        plain = TIMESTAMP if arrow_type.tz is None else TIMESTAMPTZ
        return with_micros(plain) if unit_of_arrow(arrow_type) is MICROS else plain
    if pa.types.is_decimal(arrow_type):
        return seen.choose_decimal_type(arrow_type.precision, arrow_type.scale)
    if _is_list(arrow_type):
        return array_of(column_type(arrow_type.value_type, seen))
    if pa.types.is_map(arrow_type):
        return OBJECT
    if pa.types.is_struct(arrow_type):
        parts = [Field(part.name, column_type(part.type, seen)) for part in arrow_type if is_valid_key_name(part.name)]
        return object_of(tuple(part for part in parts if not is_undetermined(part.type)))
    return TEXT


def may_match(group: Any, schema: pa.Schema, ranges: Sequence[ColumnRange]) -> bool:
    """Return False if a row group's min/max statistics prove that it has no rows in the ranges, and True otherwise.

    The statistics of floats are not used, because they omit NaN, which sorts highest.
    """
    chunks = {chunk.path_in_schema: chunk for chunk in map(group.column, range(group.num_columns if ranges else 0))}
    for wanted in ranges:
        known = chunks[wanted.source].statistics if wanted.source in chunks and wanted.source in schema.names else None
        if known is None or not known.has_min_max:
            continue
        of = schema.field(wanted.source).type
        if pa.types.is_timestamp(of) and known.physical_type == "INT64":
            least, most = (
                pa.array([known.min_raw, known.max_raw], of)
                .cast(unit_of_arrow(of).arrow, safe=False)
                .cast(pa.int64())
                .to_pylist()
            )
        elif pa.types.is_date32(of):
            least, most = known.min_raw * TICKS_PER_DAY, known.max_raw * TICKS_PER_DAY
        elif pa.types.is_signed_integer(of) or pa.types.is_string(_map_types(of, _canonical_type)):
            least, most = known.min_raw, known.max_raw
        else:
            continue
        bounds: tuple[Any, Any] = wanted.minimum, wanted.maximum
        low, high = (bound.encode() if isinstance(bound, str) else bound for bound in bounds)
        if (type(low) is type(most) and most < low) or (type(high) is type(least) and least > high):
            return False
    return True


def parse_parquet(
    batch: pa.RecordBatch, wanted: Sequence[str], layout: TableLayout, first_row: int, *, unknown: UnknownNames
) -> ParsedBlock:
    """Convert a batch of a Parquet file into a `ParsedBlock`, matching columns by name.

    ``unknown`` says whether columns that are neither wanted nor in the table are ignored, added or refused. A refused
    column or an invalid name fails every row.
    """
    names = batch.schema.names
    errors: dict[int, CrateError] = {}
    if unknown != "ignored":
        new = [name for name in names if name not in layout.position_by_name and name not in wanted]
        try:
            check_new_columns(new, unknown=unknown)
            wanted = (*wanted, *new)
        except CrateError as error:
            errors = dict.fromkeys(range(batch.num_rows), error)
    targets = tuple(filter(set(wanted).__contains__, names))
    arrays = dict(zip(reversed(names), reversed(batch.columns), strict=True))  # The first of equal names counts.
    for name in targets:
        refuse_changed_times(arrays[name], layout.find(name), errors)
    columns, failed = [], dict[int, str]()
    for name in targets:
        known = len(errors)
        columns.append(_convert_column(arrays[name], layout.find(name), errors))
        failed |= dict.fromkeys(list(errors)[known:] if len(errors) > known else (), name)
    cut = (name for name in targets if cuts_digits(layout.definition, name) and _is_finer(arrays[name]))
    warnings: dict[str, str] = {name: cut_key_warning(name) for name in cut}
    for name in targets:
        array = arrays[name]
        is_cast = not pa.types.is_string(array.type)  # `convert_strings` examines the strings.
        is_time = is_cast and (column := layout.find(name)) is not None and column.type.is_timestamp
        if is_time and (warning := describe_implausible_times(name, array, suggests_options=False)):
            warnings[name] = warning
    return ParsedBlock(
        batch.num_rows, targets, columns, lambda row: first_row + row, errors, warnings=warnings, failed_columns=failed
    )


def _is_finer(array: pa.Array) -> bool:
    """Return True if the array holds a timestamp that is not a whole number of milliseconds."""
    if unit_of_arrow(array.type) is MILLIS:
        return False
    plain = array.cast(pa.timestamp(array.type.unit))
    return not plain.cast(MILLIS.arrow, safe=False).cast(plain.type).equals(plain)


def _convert_column(
    array: pa.Array, column: ColumnDefinition | None, errors: dict[int, CrateError]
) -> list[Any] | pa.Array:
    """Convert one Parquet column for a table column, and record the rows that fail in ``errors``.

    ``column`` is None if the table lacks it. The result is an array in the storage representation, an array of strings
    or integer timestamps for `convert_strings`, or a list of JSON-like values that are not yet cast to the column's
    type.
    """
    data_type = UNDEFINED if column is None else column.type
    source, is_inferred = column_type(array.type), column is not None and column.is_inferred
    # After an error here, the values are read one by one.
    with contextlib.suppress(pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError):
        if (canonical := _map_types(array.type, _canonical_type)) is not array.type:
            array = array.cast(canonical, safe=False)
        if pa.types.is_binary(array.type) and data_type.kind not in (TypeKind.BYTEA, TypeKind.UUID):
            array = array.cast(pa.string())
        if innermost(data_type).is_integer and not is_inferred and not pa.types.is_integer(array.type):
            array = array.cast(_map_types(array.type, lambda of: pa.duration("ms") if of == pa.duration("s") else of))
            if (counts := _map_types(array.type, partial(_count_type, innermost(data_type)))) != array.type:
                array, source = array.cast(counts), column_type(counts)
        # Arrow's reader does not validate UTF-8.
        if is_utf8(array):
            if pa.types.is_string(array.type) or (pa.types.is_int64(array.type) and data_type.is_timestamp):
                return array
            if (cast := (_keep_values if is_inferred else _cast_values)(array, source, data_type, errors)) is not None:
                return cast
    convert = _make_converter(array.type, data_type, column, ())
    if (as_integers := _map_types(array.type, _time_as_integer)) != array.type:
        array = array.cast(_map_types(array.type, lambda of: MILLIS.arrow if pa.types.is_date(of) else of))
        array = array.cast(as_integers)
    values = _python_values(array)
    for row, value in enumerate(values):
        try:
            if isinstance(value, CrateError):
                raise value
            values[row] = convert(value)
        except CrateError as error:
            errors.setdefault(row, error.without_frames())
            values[row] = None
    return values


def _cast_values(array: pa.Array, source: DataType, target: DataType, errors: dict[int, CrateError]) -> pa.Array | None:
    """Cast numbers, booleans, times or lists of them to a declared type. Return None for any other pair of types."""
    leaf = innermost(source)
    if leaf == BOOLEAN and innermost(target).is_numeric:
        source = with_element(source, BYTE)  # A file's booleans count as 1 and 0.
    elif source == INTEGER and target == DATE:
        source = DATE  # Days, from a writer that does not mark its dates.
    elif leaf.kind not in _SCALAR_KINDS and not (source == target and array.type == pa.list_(pa.string())):
        return None
    if is_undetermined(target) or not can_cast(source, target, explicit=True):
        return None
    return convert_column(to_storage_array(array, source), source, target, errors)


def _keep_values(
    array: pa.Array, source: DataType, target: DataType, errors: dict[int, CrateError]
) -> pa.Array | list[Any] | None:
    """Cast a column like `_cast_values` if that changes no value of an inferred type. Otherwise return raw values."""
    leaf, wanted = innermost(source), innermost(target)
    holds_times = leaf.kind in DATETIME_KINDS and (wanted.is_timestamp or wanted == TEXT)
    if source == target or holds_times or (leaf, wanted) == (REAL, DOUBLE) or leaf.kind not in _SCALAR_KINDS:
        return _cast_values(array, source, target, errors)
    if (leaf.is_integer or leaf.kind == wanted.kind) and wanted.is_numeric:
        found = _cast_values(array, source, target, {})
        if found is not None and convert_column(found, target, source, {}).equals(to_storage_array(array, source)):
            return found
    if source.kind in DATETIME_KINDS:
        return (array.cast(source.unit.arrow_utc) if source.kind == TypeKind.TIMESTAMPTZ else array).cast(pa.string())
    # Text keeps the digits of a decimal that is too wide for a table.
    is_text = wanted == TEXT and (leaf.precision or 0) > DECIMAL128_DIGITS_MAX
    return None if is_text or leaf.kind in DATETIME_KINDS else list(array.to_pylist())


def _python_values(array: pa.Array) -> list[Any]:
    """Convert an array to a list of Python values, with a ConversionError in place of each that Python cannot
    represent.
    """
    try:
        return list(array.to_pylist())
    except (ValueError, OverflowError) as error:
        if len(array) == 1:
            reason = "it is not UTF-8" if isinstance(error, UnicodeDecodeError) else str(error)
            return [ConversionError(f"Cannot read a value of Parquet type {array.type}: {reason}")]
    middle = len(array) // 2
    return _python_values(array[:middle]) + _python_values(array[middle:])


def _make_converter(
    arrow_type: pa.DataType, data_type: DataType, column: ColumnDefinition | None, keys: Keys
) -> Callable[[Any], Any]:
    """Return a function that turns a Python value of the Arrow type into a JSON-like value, not yet cast.

    ``data_type`` is the target type, at the path ``keys`` in ``column``. The function may raise ConversionError.
    """
    convert: Callable[[Any], Any]
    if pa.types.is_map(arrow_type):
        of_key = _make_converter(arrow_type.key_type, UNDEFINED, None, ())
        # A map declares no keys. Its binary values were stored as hex strings, so a text key holds hex.
        by_key = {
            field.name: _make_converter(arrow_type.item_type, field.type, column, (*keys, field.name))
            for field in data_type.fields
            if innermost(field.type).kind != TypeKind.TEXT
        }
        of_item = _make_converter(arrow_type.item_type, UNDEFINED, None, ())

        def convert(pairs: Any) -> Any:
            named = {str(of_key(key)): item for key, item in pairs}
            if len(named) < len(pairs):
                raise ConversionError("Cannot cast a map to type `object`: it has a key twice")
            return {key: by_key.get(key, of_item)(item) for key, item in named.items()}

    elif _is_list(arrow_type):
        of_element = _make_converter(arrow_type.value_type, data_type.element or UNDEFINED, column, keys)

        def convert(elements: Any) -> Any:
            return list(map(of_element, elements))

    elif pa.types.is_struct(arrow_type):
        of_parts = {
            part.name: _make_converter(part.type, data_type.field(part.name) or UNDEFINED, column, (*keys, part.name))
            for part in arrow_type
        }
        if all(of_part is _unchanged for of_part in of_parts.values()):
            return _unchanged

        def convert(parts: Any) -> Any:
            return {name: of_parts[name](part) for name, part in parts.items()}

    elif is_binary(arrow_type):
        convert = partial(_convert_bytes, data_type)
    elif pa.types.is_decimal(arrow_type):
        # The casts of declared types take the digits as text. The rule for inferred types takes a Decimal.
        if data_type.is_numeric and column is not None and is_inferred_at(column, keys):
            return _unchanged
        convert = "{:f}".format
    elif pa.types.is_time(arrow_type):
        convert = _format_time
    elif arrow_type == pa.timestamp("s"):
        convert = _seconds_to_millis
    elif arrow_type == MICROS.arrow and data_type.kind in (TypeKind.TEXT, TypeKind.TIME):
        convert = partial(cast_to_text, source=TIMESTAMP_MICROS)
    elif arrow_type == MICROS.arrow and _cuts_microseconds(data_type, column, keys):
        convert = partial(MILLIS.convert, source=MICROS)
    elif arrow_type == MICROS.arrow:
        convert = partial(to_json_value, data_type=TIMESTAMP_MICROS)
    elif pa.types.is_duration(arrow_type) and data_type.kind == TypeKind.INTERVAL:
        convert = _count_microseconds
    elif pa.types.is_duration(arrow_type) and (keys or data_type.kind != TypeKind.TEXT):
        convert = _format_duration
    elif pa.types.is_interval(arrow_type):
        convert = _format_interval
    elif pa.types.is_duration(arrow_type) or isinstance(arrow_type, pa.BaseExtensionType):
        convert = str
    else:
        return _unchanged
    return lambda value: None if value is None else convert(value)


def _cuts_microseconds(data_type: DataType, column: ColumnDefinition | None, keys: Keys) -> bool:
    """Return True for a date, a timestamp in milliseconds and a declared integer. An inferred integer widens."""
    if data_type.is_integer:
        return column is None or not is_inferred_at(column, keys)
    return data_type.kind in DATETIME_KINDS and not data_type.has_micros


def _unchanged(value: Any) -> Any:
    return value


def _seconds_to_millis(seconds: int) -> int:
    if not -(2**63) <= (millis := seconds * MILLIS.per_second) < 2**63:
        raise ConversionError("Cannot read a value of type timestamp[s]: it is out of range")
    return millis


def _count_microseconds(duration: datetime.timedelta) -> str:
    return f"{duration // datetime.timedelta(microseconds=1)} microseconds"


def _format_duration(duration: datetime.timedelta) -> str:
    """Format a duration as an interval is printed."""
    return cast_to_text(convert_raw(_count_microseconds(duration), INTERVAL), INTERVAL)


def _format_interval(interval: Any) -> str:
    """Format Arrow's months, days and nanoseconds as the text of an interval."""
    return f"{interval.months} months {interval.days} days {interval.nanoseconds // 1000} microseconds"


def _format_time(microseconds: int) -> str:
    """Format microseconds since midnight as ``HH:MM:SS``, with six fractional digits unless they are zero."""
    seconds, fraction = divmod(microseconds, 1_000_000)
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}" + (f".{fraction:06}" if fraction else "")


def _convert_bytes(data_type: DataType, value: bytes) -> str:
    """Convert a binary value to a string for the target type: bytea text, a UUID or decoded UTF-8.

    For the undefined type, bytes that are not UTF-8 or contain control characters become bytea text. Otherwise bytes
    that must be decoded and are not UTF-8 raise ConversionError.
    """
    if data_type.kind == TypeKind.BYTEA:
        return bytea_text(value)
    if data_type.kind == TypeKind.UUID and len(value) == 16:
        return str(uuid.UUID(bytes=value))
    try:
        text = value.decode()
    except UnicodeDecodeError:
        if data_type == UNDEFINED:
            return bytea_text(value)
        raise ConversionError(f"Cannot cast a binary value to type `{data_type.name}`: it is not UTF-8") from None
    return bytea_text(value) if data_type == UNDEFINED and re.search(CONTROL_CHARACTER, text) else text


def _canonical_type(arrow_type: pa.DataType) -> pa.DataType:
    """Map the variants of Arrow's timestamp, time, duration, string and binary types to few types.

    The cast to them cuts off nanoseconds, and so is unchecked. Seconds stay as they are, because they could overflow.
    """
    if pa.types.is_timestamp(arrow_type):
        return pa.timestamp(arrow_type.unit.replace("n", "u"))
    if pa.types.is_time(arrow_type):
        return pa.time64("us")
    if arrow_type == pa.duration("ns"):
        return pa.duration("us")
    if (
        pa.types.is_large_string(arrow_type)
        or pa.types.is_string_view(arrow_type)
        or isinstance(arrow_type, pa.JsonType)
    ):
        return pa.string()
    return pa.binary() if is_binary(arrow_type) else arrow_type


def _count_type(target: DataType, arrow_type: pa.DataType) -> pa.DataType:
    """Return the Arrow integer that a declared integer type reads a time as, or else the type itself."""
    if target == BIGINT and (pa.types.is_duration(arrow_type) or pa.types.is_time(arrow_type)):
        return pa.int64()
    return pa.int32() if target == INTEGER and arrow_type == pa.date32() else arrow_type


def _time_as_integer(arrow_type: pa.DataType) -> pa.DataType:
    """Return int64 for a date, time or timestamp type, and any other type unchanged.

    These are read as numbers because Python's dates end with the year 9999 and its times before 24:00.
    """
    is_time = pa.types.is_date(arrow_type) or pa.types.is_timestamp(arrow_type) or pa.types.is_time(arrow_type)
    return pa.int64() if is_time else arrow_type


def _map_types(arrow_type: pa.DataType, change: Callable[[pa.DataType], pa.DataType]) -> pa.DataType:
    """Apply ``change`` to every scalar type nested in an Arrow type, and remove dictionary encoding."""
    if pa.types.is_dictionary(arrow_type):
        return _map_types(arrow_type.value_type, change)
    if _is_list(arrow_type):
        return pa.list_(_map_types(arrow_type.value_type, change))
    if pa.types.is_struct(arrow_type):
        return pa.struct([(part.name, _map_types(part.type, change)) for part in arrow_type])
    if pa.types.is_map(arrow_type):
        return pa.map_(_map_types(arrow_type.key_type, change), _map_types(arrow_type.item_type, change))
    return change(arrow_type)


def _is_list(arrow_type: pa.DataType) -> bool:
    return pa.types.is_list(arrow_type) or pa.types.is_large_list(arrow_type) or pa.types.is_fixed_size_list(arrow_type)


def is_valid_key_name(name: str) -> bool:
    """Return True if the name is valid as the key of an object column."""
    try:
        check_key_name(name)
    except InvalidColumnName:
        return False
    return True
