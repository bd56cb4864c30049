"""Makes columns of a table of the batches of a Parquet file.

The file has types: what Arrow casts as CrateDB does goes by the column, the rest value by value like JSON. Columns that a dynamic
table does not have get the types of the file; those that no column can have (times of day, durations) become texts.
"""

from __future__ import annotations

import datetime
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import ConversionError, CrateError, InvalidColumnName
from cratepy.execution.files.blocks import ParsedBlock, UnknownNames, check_new_columns
from cratepy.execution.writes.layout import TableLayout
from cratepy.execution.writes.values import at_rest
from cratepy.model.arrow import DECIMAL128_DIGITS_MAX, MS_PER_DAY, TEXT_KINDS
from cratepy.model.names import check_key_name
from cratepy.model.schema import ColumnDefinition
from cratepy.model.types import (
    BIGINT,
    BOOLEAN,
    BYTE,
    DATE,
    DOUBLE,
    INTEGER,
    OBJECT,
    REAL,
    SMALLINT,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    UNDEFINED,
    UUID,
    DataType,
    Field,
    array_of,
    is_open,
    numeric,
    object_of,
)
from cratepy.model.utf8 import is_utf8
from cratepy.storage.operations import ColumnRange

_TYPES: Final[dict[pa.DataType, DataType]] = {
    pa.null(): UNDEFINED, pa.bool_(): BOOLEAN, pa.int8(): BYTE, pa.int16(): SMALLINT, pa.int32(): INTEGER,
    pa.int64(): BIGINT, pa.uint8(): SMALLINT, pa.uint16(): INTEGER, pa.uint32(): BIGINT, pa.uint64(): numeric(20),
    pa.float16(): REAL, pa.float32(): REAL, pa.float64(): DOUBLE, pa.date32(): DATE, pa.date64(): DATE, pa.uuid(): UUID,
}  # fmt: skip
_EPOCH: Final = datetime.datetime(1970, 1, 1)
_MILLISECOND: Final = datetime.timedelta(milliseconds=1)


def column_type(arrow_type: pa.DataType) -> DataType:
    """The type of a new column with such values; undefined if they can only be NULL."""
    if arrow_type in _TYPES:
        return _TYPES[arrow_type]
    if pa.types.is_dictionary(arrow_type):
        return column_type(arrow_type.value_type)
    if pa.types.is_timestamp(arrow_type):
        return TIMESTAMP if arrow_type.tz is None else TIMESTAMPTZ
    if pa.types.is_decimal(arrow_type):
        return numeric(min(arrow_type.precision, DECIMAL128_DIGITS_MAX), arrow_type.scale)
    if _is_list(arrow_type):
        return array_of(column_type(arrow_type.value_type))
    if pa.types.is_map(arrow_type):
        return OBJECT
    if pa.types.is_struct(arrow_type):
        parts = [Field(part.name, column_type(part.type)) for part in arrow_type if is_key(part.name)]
        return object_of(tuple(part for part in parts if not is_open(part.type)))
    return TEXT


def may_match(group: Any, schema: pa.Schema, ranges: Sequence[ColumnRange]) -> bool:
    """Whether a row group may have rows in the ranges, by its statistics. Those of floats say nothing of NaN, which is the greatest."""
    chunks = {chunk.path_in_schema: chunk for chunk in map(group.column, range(group.num_columns if ranges else 0))}
    for wanted in ranges:
        known = chunks[wanted.source].statistics if wanted.source in chunks and wanted.source in schema.names else None
        if known is None or not known.has_min_max:
            continue
        of = schema.field(wanted.source).type
        if pa.types.is_timestamp(of) and known.physical_type == "INT64":
            least, most = (
                pa.array([known.min_raw, known.max_raw], of)
                .cast(pa.timestamp("ms"), safe=False)
                .cast(pa.int64())
                .to_pylist()
            )
        elif pa.types.is_date32(of):
            least, most = known.min_raw * MS_PER_DAY, known.max_raw * MS_PER_DAY
        elif pa.types.is_signed_integer(of) or pa.types.is_string(_plain_type(of)):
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
    """A batch of a Parquet file; columns are found by name."""
    names = batch.schema.names
    errors: dict[int, CrateError] = {}
    if unknown != "ignored":
        new = [name for name in names if name not in layout.position_by_name and name not in wanted]
        try:
            check_new_columns(new, unknown=unknown)
            wanted = (*wanted, *new)
        except CrateError as error:
            errors = dict.fromkeys(range(batch.num_rows), error)
    targets = tuple(name for name in names if name in wanted)
    columns = [_of_parquet(batch.column(names.index(name)), layout.find(name), errors) for name in targets]
    return ParsedBlock(batch.num_rows, targets, columns, lambda row: first_row + row, errors)


def _of_parquet(
    array: pa.Array, column: ColumnDefinition | None, errors: dict[int, CrateError]
) -> list[Any] | pa.Array:
    """A column at rest, texts or times in numbers for ``cells``, or raw values."""
    data_type = UNDEFINED if column is None else column.type
    try:
        array = array.cast(_plain_type(array.type), safe=False)
        if pa.types.is_binary(array.type):
            array = array.cast(pa.string())
        # Arrow's reader does not look whether texts are UTF-8.
        if is_utf8(array):
            if pa.types.is_string(array.type) or (pa.types.is_int64(array.type) and data_type.is_timestamp):
                return array
            if _is_cast_by_arrow(array.type, data_type):
                return at_rest(array, data_type)
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError):
        pass  # Some value does not fit: each is looked at.
    values: list[Any] = []
    for row, value in enumerate(_python_values(array)):
        try:
            values.append(raw_value(value))
        except UnicodeDecodeError:
            errors.setdefault(row, ConversionError("Cannot cast a binary value to type `text`: it is not UTF-8"))
            values.append(None)
    return values


def _python_values(array: pa.Array) -> list[Any]:
    """A value with a text that is not UTF-8 is given as the bytes of that text."""
    try:
        return list(array.to_pylist())
    except UnicodeDecodeError as error:
        if len(array) == 1:
            return [error.object]
    middle = len(array) // 2
    return _python_values(array[:middle]) + _python_values(array[middle:])


def _plain_type(arrow_type: pa.DataType) -> pa.DataType:
    """The type without what only says how values are kept, and times in milliseconds, so that Python has all of them."""
    if pa.types.is_dictionary(arrow_type):
        return _plain_type(arrow_type.value_type)
    if pa.types.is_timestamp(arrow_type):
        return pa.timestamp("ms")
    if pa.types.is_time(arrow_type):
        return pa.time64("us")
    if pa.types.is_duration(arrow_type):
        return pa.duration("ms")
    if pa.types.is_large_string(arrow_type) or pa.types.is_string_view(arrow_type):
        return pa.string()
    if pa.types.is_large_binary(arrow_type) or pa.types.is_fixed_size_binary(arrow_type):
        return pa.binary()
    if _is_list(arrow_type):
        return pa.list_(_plain_type(arrow_type.value_type))
    if pa.types.is_struct(arrow_type):
        return pa.struct([(part.name, _plain_type(part.type)) for part in arrow_type])
    if pa.types.is_map(arrow_type):
        return pa.map_(_plain_type(arrow_type.key_type), _plain_type(arrow_type.item_type))
    return arrow_type


def raw_value(value: Any) -> Any:
    """A value of Arrow or of a driver as JSON would have it, which is how raw values are told."""
    match value:
        case None | bool() | int() | float() | str():
            return value
        case bytes():
            return value.decode()
        case datetime.datetime():
            return (value - _EPOCH.replace(tzinfo=value.tzinfo and datetime.UTC)) // _MILLISECOND
        case datetime.date():
            return (datetime.datetime(value.year, value.month, value.day) - _EPOCH) // _MILLISECOND
        case Decimal():
            return format(value, "f")
        case list() if value and isinstance(value[0], tuple):
            return {str(raw_value(key)): raw_value(item) for key, item in value}
        case list():
            return [raw_value(item) for item in value]
        case dict():
            return {key: raw_value(item) for key, item in value.items()}
        case _:
            return str(value)


def _is_cast_by_arrow(arrow_type: pa.DataType, data_type: DataType) -> bool:
    """Whether Arrow's cast of such values is CrateDB's. It never is where one side is text."""
    if data_type.element is not None and _is_list(arrow_type):
        return _is_cast_by_arrow(arrow_type.value_type, data_type.element)
    if pa.types.is_string(arrow_type):
        return data_type.kind == "text"
    return data_type.kind not in TEXT_KINDS and data_type.kind != "undefined"


def _is_list(arrow_type: pa.DataType) -> bool:
    return pa.types.is_list(arrow_type) or pa.types.is_large_list(arrow_type) or pa.types.is_fixed_size_list(arrow_type)


def is_key(name: str) -> bool:
    try:
        check_key_name(name)
    except InvalidColumnName:
        return False
    return True
