"""Maps SQL types to Arrow types, and converts SQL values to and from Arrow arrays.

Strings have two Arrow types: ``string_view`` during execution (the engine is twice as fast on it) and ``string`` in
storage (half the bytes). Objects, JSON and shapes are JSON strings. Numerics are decimals, except that those of
unlimited size are strings that sort in numeric order (:mod:`cratepy.types.sortable_numbers`). Timestamps with and
without time zone are both ``timestamp[ms]`` without a zone: a session's zone is always UTC, and the SQL type
distinguishes the two.
"""

from __future__ import annotations

import decimal
import math
from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol

import msgspec
import pyarrow as pa

from cratepy.errors import NumericOverflow
from cratepy.types.data_types import CONSTRUCTED_KINDS, ORDERED_AS_TEXT, DataType, TypeKind, decimal_digits
from cratepy.types.sortable_numbers import decode_sortable, encode_sortable
from cratepy.types.temporal import (
    ARROW_TIMESTAMP,
    NANOS_PER_TICK,
    TICKS_PER_DAY,
)

#: Wider decimals take 256 bits.
DECIMAL128_DIGITS_MAX: Final = 38
DECIMAL256_DIGITS_MAX: Final = 76
_WIDE_CONTEXT: Final = decimal.Context(prec=200)

_ARROW_TYPE_BY_KIND: Final[dict[TypeKind, pa.DataType]] = {
    TypeKind.UNDEFINED: pa.null(),
    TypeKind.BOOLEAN: pa.bool_(),
    TypeKind.BYTE: pa.int8(),
    TypeKind.SMALLINT: pa.int16(),
    TypeKind.INTEGER: pa.int32(),
    TypeKind.BIGINT: pa.int64(),
    TypeKind.REAL: pa.float32(),
    TypeKind.DOUBLE: pa.float64(),
    TypeKind.TIMESTAMPTZ: ARROW_TIMESTAMP,
    TypeKind.TIMESTAMP: ARROW_TIMESTAMP,
    TypeKind.DATE: pa.date32(),
    TypeKind.INTERVAL: pa.month_day_nano_interval(),
    TypeKind.REGCLASS: pa.int32(),
    TypeKind.REGPROC: pa.int32(),
    TypeKind.REGTYPE: pa.int32(),
    TypeKind.GEO_POINT: pa.list_(pa.float64()),
    TypeKind.FLOAT_VECTOR: pa.list_(pa.float32()),
    TypeKind.OIDVECTOR: pa.list_(pa.int32()),
}
#: The kinds that are represented as strings in Arrow.
TEXT_KINDS: Final = frozenset(
    {
        TypeKind.TEXT,
        TypeKind.CHARACTER,
        TypeKind.IP,
        *ORDERED_AS_TEXT,
        *CONSTRUCTED_KINDS,
        TypeKind.BIT,
        TypeKind.JSON,
        TypeKind.JSONB,
        TypeKind.OBJECT,
        TypeKind.GEO_SHAPE,
        TypeKind.RECORD,
        TypeKind.TIMETZ,
    }
)
#: The string kinds whose string is the JSON encoding of the SQL value.
JSON_KINDS: Final = frozenset({TypeKind.OBJECT, TypeKind.GEO_SHAPE, TypeKind.RECORD, TypeKind.TIMETZ})


def arrow_type(data_type: DataType) -> pa.DataType:
    """Return the Arrow type that represents a SQL type during execution (strings are ``string_view``)."""
    return _arrow_type(data_type, pa.string_view())


def stored_type(data_type: DataType) -> pa.DataType:
    """Return the Arrow type that represents a SQL type in storage (strings are ``string``)."""
    return _arrow_type(data_type, pa.string())


def _arrow_type(data_type: DataType, text: pa.DataType) -> pa.DataType:
    """Return the Arrow type of a SQL type, using ``text`` as the Arrow type of all strings."""
    kind = data_type.kind
    if kind in TEXT_KINDS:
        return text
    if kind == TypeKind.NUMERIC:
        digits = decimal_digits(data_type)
        return text if digits is None else decimal_type(*digits)
    if kind == TypeKind.ARRAY:
        assert data_type.element is not None
        return pa.list_(_arrow_type(data_type.element, text))
    return _ARROW_TYPE_BY_KIND[kind]


def decimal_type(digits: int, scale: int) -> pa.DataType:
    return pa.decimal128(digits, scale) if digits <= DECIMAL128_DIGITS_MAX else pa.decimal256(digits, scale)


def decimal_name(digits: int, scale: int) -> str:
    """Return the engine's name for a decimal type, such as ``Decimal128(10, 2)``."""
    return f"Decimal{128 if digits <= DECIMAL128_DIGITS_MAX else 256}({digits}, {scale})"


def is_text(data_type: DataType) -> bool:
    """Return True if values of the type are represented as strings in Arrow."""
    return data_type.kind in TEXT_KINDS or (data_type.kind == TypeKind.NUMERIC and decimal_digits(data_type) is None)


class TypedColumn(Protocol):
    """A column of a plan, as far as Arrow needs to know it."""

    @property
    def id(self) -> int: ...

    @property
    def type(self) -> DataType: ...


def arrow_schema(columns: Iterable[TypedColumn]) -> pa.Schema:
    """Return the Arrow schema of execution batches with these columns.

    Fields are named ``c<id>``, so names never collide.
    """
    return pa.schema([pa.field(f"c{column.id}", arrow_type(column.type)) for column in columns])


def to_arrow(values: list[Any], data_type: DataType, *, for_storage: bool = False) -> pa.Array:
    """Convert SQL values, which must already have the given type, to an Arrow array.

    ``for_storage`` selects the storage representation. Decimals are rounded to the scale; one with too many digits
    raises NumericOverflow. Any other value that does not fit raises ArrowInvalid.
    """
    target = stored_type(data_type) if for_storage else arrow_type(data_type)
    try:
        return pa.array(_encode_values(values, data_type), type=target)
    except pa.ArrowInvalid:
        if not _holds_decimals(data_type):
            raise
        return pa.array(_round_decimals(values, data_type), type=target)


def _holds_decimals(data_type: DataType) -> bool:
    return data_type.kind == TypeKind.NUMERIC or (data_type.element is not None and _holds_decimals(data_type.element))


def _round_decimals(values: list[Any], data_type: DataType) -> list[Any]:
    """Round numerics (or arrays of them) to the scale of the type.

    This is the slow path for values that Arrow rejected.
    """
    if data_type.element is not None:
        element = data_type.element
        return [None if value is None else _round_decimals(value, element) for value in values]
    digits = decimal_digits(data_type)
    assert digits is not None
    precision, scale = digits
    return [None if value is None else _round_decimal(value, precision, scale) for value in values]


def _round_decimal(value: str, precision: int, scale: int) -> decimal.Decimal:
    """Round a numeric to ``scale``. Raises NumericOverflow if it does not fit ``precision``."""
    number = decimal.Decimal(value)
    if number.is_finite() and number.adjusted() < precision - scale:
        rounded = number.quantize(decimal.Decimal(1).scaleb(-scale), decimal.ROUND_HALF_UP, _WIDE_CONTEXT)
        if rounded.adjusted() < precision - scale or not rounded:
            return rounded
    raise NumericOverflow(
        f"numeric field overflow: {value} needs more than {precision - scale} digits before the decimal point"
    )


def _encode_values(values: list[Any], data_type: DataType) -> list[Any]:
    """Convert SQL values to the Python objects from which pyarrow builds an array of this type."""
    kind = data_type.kind
    if kind in JSON_KINDS:
        return [None if value is None else json_text(value) for value in values]
    if kind == TypeKind.NUMERIC:
        encode: Callable[[str], Any] = encode_sortable if decimal_digits(data_type) is None else decimal.Decimal
        return [None if value is None else encode(value) for value in values]
    if kind == TypeKind.DATE:
        return [None if value is None else value // TICKS_PER_DAY for value in values]
    if kind == TypeKind.INTERVAL:
        return [None if v is None else pa.MonthDayNano([v[0], v[1], v[2] * NANOS_PER_TICK]) for v in values]
    if kind == TypeKind.ARRAY:
        assert data_type.element is not None
        element = data_type.element
        if element.kind in JSON_KINDS or element.kind in (
            TypeKind.NUMERIC,
            TypeKind.DATE,
            TypeKind.INTERVAL,
            TypeKind.ARRAY,
        ):
            return [None if value is None else _encode_values(value, element) for value in values]
    return values


def json_text(value: Any) -> str:
    """Return the JSON text of an object's value, in which NaN and the infinities are strings, as they are on disk."""
    text = msgspec.json.encode(value).decode()
    # The encoder writes null for non-finite floats.
    return msgspec.json.encode(spell_non_finite(value)).decode() if "null" in text else text


def spell_non_finite(value: Any) -> Any:
    """Replace NaN and the infinities, which JSON cannot represent, with strings that cast back to the same floats."""
    if type(value) is float and not math.isfinite(value):
        return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"
    if type(value) is list:
        return [spell_non_finite(item) for item in value]
    if type(value) is dict:
        return {key: spell_non_finite(item) for key, item in value.items()}
    return value


def from_arrow(array: pa.Array | pa.ChunkedArray, data_type: DataType) -> list[Any]:
    """Convert an Arrow array in either string representation to SQL values. This is the inverse of :func:`to_arrow`."""
    kind = data_type.kind
    if data_type.is_timestamp:
        result: list[Any] = array.cast(pa.int64()).to_pylist()
        return result
    if kind == TypeKind.DATE:
        return [None if days is None else days * TICKS_PER_DAY for days in array.cast(pa.int32()).to_pylist()]
    if kind == TypeKind.ARRAY and isinstance(array, pa.ChunkedArray):
        return [value for chunk in array.chunks for value in from_arrow(chunk, data_type)]
    if kind == TypeKind.ARRAY:
        assert data_type.element is not None
        if isinstance(array, pa.NullArray):
            return [None] * len(array)
        if not len(array):
            return []
        offsets = array.offsets.to_pylist()
        # The array may be a slice of a larger one, such as one cell of a block: convert only its own elements.
        first = offsets[0]
        elements = from_arrow(array.values.slice(first, offsets[-1] - first), data_type.element)
        valid = array.is_valid().to_pylist()
        return [elements[offsets[i] - first : offsets[i + 1] - first] if valid[i] else None for i in range(len(array))]
    return _decode_values(array.to_pylist(), data_type)


def _decode_values(values: list[Any], data_type: DataType) -> list[Any]:
    """Convert the Python objects that pyarrow returns for an array of this type to SQL values."""
    kind = data_type.kind
    if kind in JSON_KINDS:
        decode = msgspec.json.decode
        return [None if value is None else decode(value) for value in values]
    if kind == TypeKind.NUMERIC and decimal_digits(data_type) is None:
        return [None if value is None else decode_sortable(value) for value in values]
    if kind == TypeKind.NUMERIC:
        return [None if value is None else decimal_text(value, data_type) for value in values]
    if kind == TypeKind.INTERVAL:
        return [None if v is None else [v.months, v.days, v.nanoseconds // NANOS_PER_TICK] for v in values]
    return values


def decimal_text(value: decimal.Decimal, data_type: DataType) -> str:
    """Return the canonical string of a numeric: all digits of its scale, or no trailing zeros if the
    type has no scale.
    """
    text = format(value, "f")
    if data_type.precision is None and "." in text:
        text = text.rstrip("0").rstrip(".")
    return "0" if text in ("-0", "") else text


MS_PER_DAY = TICKS_PER_DAY  # The former name, until its last importers are changed.
