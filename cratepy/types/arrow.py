"""Maps SQL types to Arrow types, and converts SQL values to and from Arrow arrays.

Strings have two Arrow types: ``string_view`` during execution (the engine is twice as fast on it) and ``string`` in
storage (half the bytes). Objects, JSON and shapes are JSON strings. Numerics are decimals, except that those of
unlimited size are strings that sort in numeric order (:mod:`cratepy.types.sortable_numbers`). Timestamps with and
without time zone are both ``timestamp[ms]`` or ``timestamp[us]`` without a zone, and only the SQL type
distinguishes the two.
"""

from __future__ import annotations

import decimal
from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol

import numpy as np
import pyarrow as pa

from cratepy.errors import NumericOverflow
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind, decimal_digits, innermost
from cratepy.types.decimal_conversion import numeric_arrow_type
from cratepy.types.definition import JSON_STRING
from cratepy.types.registry import DEFINITIONS
from cratepy.types.sortable_numbers import decode_sortable, encode_sortable

#: Wider decimals take 256 bits.
DECIMAL128_DIGITS_MAX: Final = 38
DECIMAL256_DIGITS_MAX: Final = 76
_WIDE_CONTEXT: Final = decimal.Context(prec=200)


_FORMS: Final = {kind: definition.arrow for kind, definition in DEFINITIONS.items() if definition.arrow is not None}
#: The kinds that are represented as strings in Arrow.
TEXT_KINDS: Final = frozenset(kind for kind, form in _FORMS.items() if form.type == pa.string())
#: The string kinds whose string is the JSON encoding of the SQL value.
JSON_KINDS: Final = frozenset(kind for kind, form in _FORMS.items() if form is JSON_STRING)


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
        return numeric_arrow_type(data_type, text)
    if kind == TypeKind.ARRAY:
        assert data_type.element is not None
        return pa.list_(_arrow_type(data_type.element, text))
    return _FORMS[kind].type if data_type.precision is None else data_type.unit.arrow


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
        if innermost(data_type).kind != TypeKind.NUMERIC:
            raise
        return pa.array(_round_decimals(values, data_type), type=target)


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
    if (form := _FORMS.get(data_type.kind)) is not None:
        return values if form.to_objects is None else form.to_objects(values)
    element = data_type.element
    if element is None:
        encode: Callable[[str], Any] = encode_sortable if decimal_digits(data_type) is None else decimal.Decimal
        return [None if value is None else encode(value) for value in values]
    if (form := _FORMS.get(element.kind)) is not None and form.to_objects is None:
        return values
    return [None if value is None else _encode_values(value, element) for value in values]


def from_arrow(array: pa.Array | pa.ChunkedArray, data_type: DataType) -> list[Any]:
    """Convert an Arrow array in either string representation to SQL values. This is the inverse of :func:`to_arrow`."""
    kind = data_type.kind
    if (form := _FORMS.get(kind)) is not None:
        values: list[Any] = array.to_pylist() if form.to_values is None else form.to_values(array)
        return values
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
    if decimal_digits(data_type) is None:
        return [None if value is None else decode_sortable(value) for value in array.to_pylist()]
    return [None if value is None else decimal_text(value, data_type) for value in array.to_pylist()]


def with_elements(lists: pa.Array, elements: pa.Array) -> pa.Array:
    """Return lists with the lengths and NULLs of ``lists``, in which ``elements`` replace ``lists.flatten()``."""
    ends = np.cumsum(pc.list_value_length(lists).fill_null(0).to_numpy())
    return pa.ListArray.from_arrays(np.append(0, ends).astype(np.int32), elements, mask=lists.is_null())


def decimal_text(value: decimal.Decimal, data_type: DataType) -> str:
    """Return the canonical string of a numeric, without an exponent.

    The value keeps its digits if the type declares a precision; otherwise trailing zeros after the point are removed.
    Nothing is rounded or padded to the type's scale.
    """
    text = format(value, "f")
    if data_type.precision is None and "." in text:
        text = text.rstrip("0").rstrip(".")
    return "0" if text in ("-0", "") else text
