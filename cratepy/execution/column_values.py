"""Converts values to a column's type, either one value or a whole column at a time.

Values either have the type already (the analyzer cast them) or are raw: parameters, and fields of a JSON or CSV file.
`convert_raw` defines the conversion of a raw value. A column of them becomes an array of ``stored_type``, with NULL and
an error for each bad row. Converting a whole column is ten times faster than converting each value, but errors belong
to rows, so the fast conversion is tried first and values are converted individually only if it fails.

`value_converter` is the single-row form. It computes the value that a column would store without using Arrow, which
needs 20 µs or more for a one-element array.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence, Set
from functools import partial
from typing import Any, Final, TypeAlias

import numpy as np
import pyarrow as pa

from cratepy.errors import ConversionError, CrateError, ValueConversionError
from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.value_lengths import make_character_padder, make_text_checker
from cratepy.model.plan.expressions import Expression, Parameter
from cratepy.model.plan.parameter_columns import ParameterColumn
from cratepy.model.plan.plans import StatementContext
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow, stored_type, to_arrow
from cratepy.types.canonical_strings import document_text
from cratepy.types.cast_rules import stored_common_type
from cratepy.types.casts import convert, format_for_message, has_time_form
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    JSON_TEXT_KINDS,
    LONG_INTEGER,
    NUMERIC,
    OBJECT,
    TEXT,
    UNDEFINED,
    DataType,
    TypeKind,
    array_of,
    innermost,
)
from cratepy.types.fixed_width import from_numpy
from cratepy.types.registry import ORDERED_AS_TEXT
from cratepy.types.temporal import (
    MICROS,
    MILLIS,
    TICKS_PER_DAY,
)
from cratepy.types.values import INTEGER_RANGES, checked_date

#: Converts a non-null SQL value to the value that a column stores. It raises a Python, Arrow or CrateError exception if
#: the value needs the columnar path.
ValueConverter: TypeAlias = Callable[[Any], Any]

_NONE: Final[type] = type(None)
_INTEGERS: Final[frozenset[type]] = frozenset[type]({int, _NONE})
_TEXTS: Final[frozenset[type]] = frozenset[type]({str, _NONE})
#: For each type kind, the Python types of raw values that need no conversion. Other kinds need per-value conversion.
_EXACT: Final[dict[TypeKind, frozenset[type]]] = {
    TypeKind.BOOLEAN: frozenset[type]({bool, _NONE}),
    TypeKind.BYTE: _INTEGERS,
    TypeKind.SMALLINT: _INTEGERS,
    TypeKind.INTEGER: _INTEGERS,
    TypeKind.BIGINT: _INTEGERS,
    TypeKind.REAL: frozenset[type]({float, _NONE}),
    TypeKind.DOUBLE: frozenset[type]({float, int, _NONE}),
    TypeKind.TEXT: _TEXTS,
    TypeKind.TIMESTAMPTZ: _INTEGERS,
    TypeKind.TIMESTAMP: _INTEGERS,
    TypeKind.DATE: _INTEGERS,
}
#: The element kinds of arrays that the single-row path supports.
_ELEMENTS: Final = frozenset(_EXACT) - {TypeKind.DATE, TypeKind.CHARACTER} | {TypeKind.IP, TypeKind.UUID}
#: Kinds whose values have more than one JSON type: NaN and long decimals are strings among numbers.
_MIXED_ELEMENTS: Final = JSON_TEXT_KINDS | {TypeKind.REAL, TypeKind.DOUBLE, TypeKind.NUMERIC}
#: The NumPy types whose memory is already the stored array of a type kind.
_SAME_LAYOUT: Final = frozenset(
    {
        (np.dtype(np.float64), TypeKind.DOUBLE),
        (np.dtype(np.int64), TypeKind.BIGINT),
        (np.dtype(np.int64), TypeKind.TIMESTAMPTZ),
        (np.dtype(np.int64), TypeKind.TIMESTAMP),
    }
)
_SINGLE: Final = struct.Struct("<f")
_NO_TYPES: Final[frozenset[type]] = frozenset()
_ARROW_ERRORS: Final = (pa.ArrowInvalid, pa.ArrowTypeError, pa.ArrowNotImplementedError, OverflowError, ValueError)


# --- one value -------------------------------------------------------------------------------------------------------


def evaluate_constants(expressions: Sequence[Expression], context: StatementContext) -> list[Any]:
    """Evaluate constant expressions to SQL values, converting parameters to their declared types."""
    try:
        values = compute_constants(expressions, context)
    except ValueConversionError as error:
        # Report the error of a constant, whatever types the client's parameters have.
        raise ConversionError(error.message) from error
    for index, expression in enumerate(expressions):
        if isinstance(expression, Parameter) and type(values[index]) not in exact_types(expression.type.kind):
            values[index] = convert_raw(values[index], expression.type)
    return values


def exact_types(kind: TypeKind) -> Set[type]:
    """Return the Python types whose values are valid for a type kind without conversion."""
    return _EXACT.get(kind, _NO_TYPES) if kind != TypeKind.REAL else _NO_TYPES


def all_exact(values: Sequence[Any], kind: TypeKind) -> bool:
    """Return True if all the values have Python types that are valid for the type kind without conversion.

    The result is always False for REAL, and for a kind that has no such types.
    """
    exact = _EXACT.get(kind)
    return exact is not None and kind != TypeKind.REAL and set(map(type, values)) <= exact


def convert_raw(value: Any, data_type: DataType) -> Any:
    """Convert a raw value (from a parameter, a file or an object) to a SQL value of the type. Raises ConversionError.

    The lengths of string types are not checked here; see :mod:`~cratepy.execution.value_lengths`.
    """
    if value is None:
        return None
    if isinstance(value, list) and data_type.kind in (TypeKind.INTERVAL, TypeKind.TIMETZ):
        # Such a list can only be a SQL value already.
        return value
    if isinstance(value, list) and data_type.element is not None and has_time_form(data_type):
        return [convert_raw(item, data_type.element) for item in value]
    if (
        data_type.kind == TypeKind.FLOAT_VECTOR
        and isinstance(value, list)
        and (kinds := set(map(type, value))) <= {float, int}
    ):
        return value if int not in kinds else list(map(float, value))
    if data_type.element is not None and isinstance(value, list) and innermost(data_type).kind == TypeKind.BIT:
        value = _without_bit_quotes(value)
    if data_type.kind == TypeKind.BIT and isinstance(value, str) and set(value) <= {"0", "1"}:
        # A cast would truncate or pad it, but a stored value must have the exact length.
        return value
    if data_type.kind in JSON_TEXT_KINDS and not isinstance(value, str):
        value = document_text(value)
    if (
        (element := data_type.element) is not None
        and isinstance(value, list)
        and innermost(element).kind in _MIXED_ELEMENTS
        and not all_exact(value, element.kind)
    ):
        return [convert_raw(item, element) for item in value]
    source = raw_type(value)
    target = DataType(data_type.kind) if data_type.kind in (TypeKind.TEXT, TypeKind.CHARACTER) else data_type
    if source == target or (target.has_micros and source.is_integer):
        return value  # An integer is a SQL value here. A source of epoch milliseconds has to cast them itself.
    try:
        return convert(value, source, target, is_implicit=True)
    except ValueConversionError as error:
        raise ConversionError(error.message) from error
    except (KeyError, TypeError, AttributeError, ValueError) as error:
        # A pair of types for which there is no cast at all.
        raise ConversionError(f"Cannot cast value `{format_for_message(value)}` to type `{data_type.name}`") from error


def _without_bit_quotes(value: Any) -> Any:
    """Strip the ``B'0101'`` quoting that JSON exports use from the elements of an array of bits."""
    if isinstance(value, list):
        return list(map(_without_bit_quotes, value))
    return value[2:-1] if isinstance(value, str) and value.startswith("B'") and value.endswith("'") else value


def raw_type(value: Any) -> DataType:
    """Infer the SQL type of a JSON-like Python value. Raises ConversionError if it has none."""
    match value:
        case bool():
            return BOOLEAN
        case int():
            if -(2**63) <= value < 2**63:
                return BIGINT
            return LONG_INTEGER if abs(value) < 10**38 else NUMERIC
        case float():
            return DOUBLE
        case str():
            return TEXT
        case dict():
            return OBJECT
        case list():
            element = UNDEFINED
            for item in value:
                if item is not None:
                    element = stored_common_type(element, raw_type(item))
            return array_of(element)
        case _:
            raise ConversionError(f"Cannot detect the type of the value: {value!r}")


def value_converter(data_type: DataType) -> ValueConverter | None:
    """Return a function that converts one SQL value to the value that a column of this type would store.

    Return None if there is no such function for the type, so that its values must be converted as a whole Arrow column.
    """
    kind, element = data_type.kind, data_type.element
    if kind == TypeKind.DATE:
        return _convert_date
    if kind in INTEGER_RANGES and kind in _EXACT:
        return partial(_check_integer, *INTEGER_RANGES[kind])
    if kind in (TypeKind.TEXT, TypeKind.IP, TypeKind.JSONB) or kind in ORDERED_AS_TEXT or data_type.named is not None:
        return make_text_checker(data_type.length)
    if kind == TypeKind.NUMERIC and data_type.scale is not None:
        return partial(_convert_decimal, data_type)
    if kind == TypeKind.ARRAY and element is not None and element.kind in _ELEMENTS:
        each = value_converter(element)
        return None if each is None else partial(_convert_array, each)
    if kind == TypeKind.FLOAT_VECTOR:
        return partial(_convert_number_list, _convert_real, data_type.length)
    return _VALUE_CONVERTERS.get(kind) if kind != TypeKind.CHARACTER else make_character_padder(data_type.length)


def _check_integer(low: int, high: int, value: Any) -> int:
    """Return the value if it is an int from ``low`` to ``high``, and raise ValueError otherwise."""
    if type(value) is not int or not low <= value <= high:
        raise ValueError
    return value


def _convert_date(value: Any) -> int:
    """Round an integer timestamp down to the start of its day, and check that it is a valid date."""
    return checked_date(_check_integer(*INTEGER_RANGES[TypeKind.DATE], value) // TICKS_PER_DAY * TICKS_PER_DAY)


def _convert_double(value: Any) -> float:
    """Convert an int or float to a float. Raise ValueError for any other type."""
    if type(value) is float:
        return value
    if type(value) is not int:
        raise ValueError
    return float(value)


def _convert_real(value: Any) -> float:
    """Round an int or float to single precision."""
    single: float = _SINGLE.unpack(_SINGLE.pack(_convert_double(value)))[0]
    return single


def _check_boolean(value: Any) -> bool:
    """Return the value if it is a bool, and raise ValueError otherwise."""
    if type(value) is not bool:
        raise ValueError
    return value


def _convert_decimal(data_type: DataType, value: Any) -> Any:
    """Return a numeric value as it reads back from a column of this type."""
    return from_arrow(to_arrow([value], data_type, for_storage=True), data_type)[0]


def _convert_array(each: ValueConverter, value: Any) -> list[Any]:
    """Convert each non-NULL element with ``each``. Raise ValueError if the value is not a list."""
    if type(value) is not list:
        raise ValueError
    return [None if item is None else each(item) for item in value]


def _convert_number_list(each: ValueConverter, length: int | None, value: Any) -> list[float]:
    """Convert a list of exactly ``length`` numbers (any length if None) with ``each``.

    Raises ValueError for anything else.
    """
    if type(value) is not list or (length is not None and len(value) != length):
        raise ValueError
    return [each(item) for item in value]


_VALUE_CONVERTERS: Final[dict[TypeKind, ValueConverter]] = {
    TypeKind.BOOLEAN: _check_boolean,
    TypeKind.REAL: _convert_real,
    TypeKind.DOUBLE: _convert_double,
    TypeKind.GEO_POINT: partial(_convert_number_list, _convert_double, 2),
}


# --- a whole column --------------------------------------------------------------------------------------------------


def column_of_values(values: list[Any], data_type: DataType) -> pa.Array:
    """Build a stored array from values that already have the type.

    Raises ConversionError if one does not fit after all.
    """
    try:
        return to_arrow(values, data_type, for_storage=True)
    except _ARROW_ERRORS as error:
        raise ConversionError(f"Cannot convert a value to type `{data_type.name}`: {error}") from error


def column_of_raw_values(values: ParameterColumn, data_type: DataType, errors: dict[int, CrateError]) -> pa.Array:
    """Convert Python, NumPy or Arrow values of unchecked types to an Arrow array in the type's storage form.

    Rows that cannot be converted are NULL, and their errors are added to ``errors`` by row number. An Arrow array given
    for a TEXT column is returned unchanged.
    """
    if isinstance(values, np.ndarray):
        numbers = _from_numpy(values, data_type)
        if numbers is not None:
            return numbers
        values = values.tolist()
    elif isinstance(values, pa.Array):
        if data_type.kind == TypeKind.TEXT:
            return values
        values = values.to_pylist()
    values = values if isinstance(values, list) else list(values)
    array = _convert_directly(values, data_type)
    if array is not None:
        return array
    converted: list[Any] = []
    for row, value in enumerate(values):
        try:
            converted.append(convert_raw(value, data_type))
        except CrateError as error:
            errors.setdefault(row, error.without_frames())
            converted.append(None)
    try:
        return to_arrow(converted, data_type, for_storage=True)
    except _ARROW_ERRORS:
        return _build_isolating_errors(converted, data_type, errors)


def _from_numpy(values: np.ndarray, data_type: DataType) -> pa.Array | None:
    """Convert a NumPy array to a stored array in one step. Return None if its values must be converted individually."""
    of, kind = values.dtype.kind, data_type.kind
    if (values.dtype, kind) in _SAME_LAYOUT and values.flags.c_contiguous and values.flags.aligned:
        return from_numpy(values, stored_type(data_type))
    if of == "i" and data_type.is_timestamp:
        return pa.array(values.astype(np.int64, copy=False)).view(stored_type(data_type))
    if not (
        (of == "i" and data_type.is_integer)
        or (of == "f" and kind == TypeKind.DOUBLE)
        or (of == "b" and kind == TypeKind.BOOLEAN)
    ):
        return None
    try:
        return to_storage_array(pa.array(values), data_type)
    except _ARROW_ERRORS:
        return None


def _convert_directly(values: list[Any], data_type: DataType) -> pa.Array | None:
    """Build a stored array directly if the values need no conversion, or one that Arrow does as CrateDB does.

    Otherwise return None.
    """
    kind = data_type.kind
    types = set(map(type, values))
    if types == {_NONE}:
        return pa.nulls(len(values), stored_type(data_type))
    exact = _EXACT.get(kind)
    try:
        if kind == TypeKind.ARRAY:
            assert data_type.element is not None
            exact = _EXACT.get(data_type.element.kind)
            if exact is None or data_type.element.length is not None or not types <= {list, _NONE}:
                return None
            if not {type(element) for value in values if value is not None for element in value} <= exact:
                return None
            return to_arrow(values, data_type, for_storage=True)
        if exact is not None and types <= exact:
            array = to_arrow(values, data_type, for_storage=True)
            if kind == TypeKind.REAL and pc.any(pc.is_inf(array)).as_py():
                return None
            return array
        if data_type.is_timestamp and types <= _TEXTS:
            return cast_string_array(pa.array(values, type=pa.string()), data_type)
    except _ARROW_ERRORS:
        return None
    return None


def cast_string_array(array: pa.Array, data_type: DataType) -> pa.Array | None:
    """Cast a string array to a type with Arrow.

    Return None if Arrow's rules differ from CrateDB's or a value does not fit.
    """
    kind = data_type.kind
    try:
        if kind == TypeKind.TEXT:
            return array
        if data_type.is_timestamp and data_type.precision in (None, MICROS.digits):
            return _parse_timestamps(array, data_type)
        if data_type.is_integer or kind in (TypeKind.REAL, TypeKind.DOUBLE):
            # Arrow rejects spaces, signs and unknown words. The values are then converted individually.
            return _cast(array, stored_type(data_type))
    except _ARROW_ERRORS:
        return None
    return None


def _cast(array: pa.Array, arrow_type: pa.DataType) -> pa.Array:
    """Cast an array with Arrow, trying its first few values alone first, because a failing cast is
    fifty times slower.
    """
    array.slice(0, _TRIED_FIRST).cast(arrow_type)
    return array.cast(arrow_type)


_TRIED_FIRST: Final = 16
#: Strings that Arrow accepts as timestamps but a SQL cast does not: hours without minutes, and offsets beyond 18 hours.
_NO_TIMESTAMP: Final = r"[T ](?:\d{1,2}(?:[Zz+-].*)?|.*[+-](?:18:?(?:0[1-9]|[1-5]\d)|19|2\d)(?::?\d\d)?)$"


def _parse_timestamps(array: pa.Array, data_type: DataType) -> pa.Array:
    """Parse strings as timestamps with Arrow. Raises ArrowInvalid if they must be converted individually."""
    unit = data_type.unit
    if pc.any(pc.match_substring_regex(array, _NO_TIMESTAMP)).as_py():
        raise pa.ArrowInvalid("a timestamp string needs individual conversion")
    try:
        return _cast(array, unit.arrow)
    except pa.ArrowInvalid:
        some = array.drop_null()
        if len(some) and some[0].as_py().lstrip("-").isdigit():
            # Milliseconds, which Arrow does not parse as timestamps.
            return _cast(array, pa.int64()).view(MILLIS.arrow).cast(unit.arrow)
        if data_type.kind != TypeKind.TIMESTAMPTZ:
            # Without a time zone an offset is dropped rather than applied, so convert individually.
            raise
        return _cast(array, unit.arrow_utc).cast(unit.arrow)


def _build_isolating_errors(values: list[Any], data_type: DataType, errors: dict[int, CrateError]) -> pa.Array:
    """Build a stored array after testing each value alone.

    Values that Arrow rejects become NULL and are added to ``errors``.
    """
    kept = list(values)
    for row, value in enumerate(values):
        try:
            to_arrow([value], data_type, for_storage=True)
        except _ARROW_ERRORS:
            errors.setdefault(
                row, ConversionError(f"Cannot cast value `{format_for_message(value)}` to type `{data_type.name}`")
            )
            kept[row] = None
    return to_arrow(kept, data_type, for_storage=True)


def to_storage_array(array: pa.Array, data_type: DataType) -> pa.Array:
    """Cast an array from the execution representation of a type to its storage representation."""
    wanted = stored_type(data_type)
    return array if array.type == wanted else array.cast(wanted)
