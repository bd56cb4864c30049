"""Enforces the rule that an inferred type never changes a value.

Every ingestion path calls :func:`keep_value` before it stores a value under an inferred type. Declared types use the
casts of :mod:`cratepy.types.casts` instead. See docs/architecture/engine.md#inferred-types.

A *raw value* is a decoded JSON value (None, bool, int, float, str, list, dict) or a ``Decimal``. Its Python type is
significant: ``"5"`` is a string, not a number. Formats in which everything is text go through :func:`read_text` first.
"""

from __future__ import annotations

import decimal
import math
import re
from decimal import Decimal
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import ConversionError, CrateError
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.types import lazy_compute as pc
from cratepy.types import parsing
from cratepy.types.casts import cast_json_value, convert, format_for_message, has_time_form, to_json_value
from cratepy.types.data_types import BIGINT, NUMERIC, TEXT, DataType, TypeKind, innermost, with_micros
from cratepy.types.float_format import float_text
from cratepy.types.temporal import FLOAT_SECONDS_MAX, MICROS, MILLIS, TICKS_PER_DAY
from cratepy.types.time_formatting import iso_timestamp_text
from cratepy.types.values import INTEGER_RANGES, float32

#: Double precision holds every integer up to this magnitude.
EXACT_INTEGER_MAX: Final = 2**53
#: This many significant digits identify any double. A longer number was not printed from one.
_DOUBLE_DIGITS_MAX: Final = 17
_DEGREES_MAX: Final = 180
#: NumPy's ``savetxt`` prints doubles with more digits than they have.
_NUMPY_FORMAT: Final = ".18e"
#: A number as programs write it. Leading zeros and a plus sign belong to codes and telephone numbers.
_NUMBER: Final = re.compile(r"-?(?:(?:0|[1-9]\d{0,400})(\.\d*)?|(\.\d+))([eE][+-]?\d{1,3})?", re.ASCII)
_NON_FINITE: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
#: Prometheus writes the last bound of a histogram as ``+Inf``.
_INFINITIES: Final = frozenset({"+Inf", "-Inf", "Inf", "Infinity", "-Infinity"})
_DATE_OR_OFFSET: Final = re.compile(r"[+-]")
_BOOLEANS: Final = {"true": True, "t": True, "false": False, "f": False}
_FINER_THAN_TICK: Final = {unit: re.compile(unit.finer_pattern) for unit in (MILLIS, MICROS)}
_NAMES: Final[dict[type, str]] = {
    bool: "a boolean",
    int: "a number",
    float: "a number",
    Decimal: "a number",
    str: "a string",
    list: "an array",
    dict: "an object",
}


class ValueChanged(Exception):
    """A type cannot hold a value as it is. ``reason`` says why, as a clause of a message."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class NeedsDouble(ValueChanged):
    """An integer type, or an array of one, got a number that only double precision holds."""


class NeedsDigits(ValueChanged):
    """A numeric type, or an array of one, got a finite number with more digits before or after the point."""

    def __init__(self, number: Decimal) -> None:
        super().__init__("the value has more digits than that type holds")
        self.number = number


def keep_value(value: Any, data_type: DataType) -> Any:
    """Convert a parsed input value to the type without loss. Raise ValueChanged or NeedsDouble if impossible.

    The value is a Python value as parsed from JSON or text, not yet cast to a SQL type. NeedsDouble means that the type
    is an integer but the value needs a double. The caller handles objects key by key, because it knows which of their
    types are inferred.
    """
    if value is None:
        return None
    kind = data_type.kind
    try:
        if data_type.is_integer:
            return _keep_integer(value, kind)
        if kind in (TypeKind.DOUBLE, TypeKind.REAL):
            return _keep_float(value, is_single=kind == TypeKind.REAL)
        if kind == TypeKind.NUMERIC:
            return _keep_numeric(value, data_type)
        if kind == TypeKind.DATE or data_type.is_timestamp:
            return _keep_time(value, data_type)
        if data_type.element is not None:
            _require(value, list)
            return [keep_value(item, data_type.element) for item in value]
        if kind == TypeKind.BOOLEAN:
            _require(value, bool)
            return value
        if kind in (TypeKind.TEXT, TypeKind.CHARACTER):
            _require(value, str)
            return value
        if kind == TypeKind.INTERVAL and type(value) is list:
            return value
        _require(value, str, list, dict)
        if kind == TypeKind.TIME and type(value) is str and _DATE_OR_OFFSET.search(value):
            raise ValueChanged("the value has a date or an offset from UTC")
        return cast_json_value(value, data_type, is_implicit=True)
    except (CrateError, ValueError, OverflowError, decimal.DecimalException) as error:
        raise ValueChanged("the value is not of that type") from error


def read_text(text: str, data_type: DataType) -> Any:
    """Parse a cell of a text format into the Python value that it spells, as suggested by the column's type.

    Numbers become int, float or Decimal, booleans bool, and ``{…}`` arrays lists. Nothing is cast to the type. Any
    other cell stays a string, which :func:`keep_value` rejects for a number or boolean column.
    """
    if data_type.is_numeric:
        match = _NUMBER.fullmatch(text.strip())
        if match is None:
            return _NON_FINITE.get(text, text)
        if match[3] is not None and format(number := float(text), _NUMPY_FORMAT) == text:
            return number
        return int(text) if match.lastindex is None else Decimal(text)
    if data_type.kind == TypeKind.BOOLEAN:
        return _BOOLEANS.get(text.strip().lower(), text)
    if data_type.element is not None and text.startswith("{"):
        try:
            return _read_elements(parsing.parse_array(text), innermost(data_type))
        except ValueError, CrateError:
            return text
    return text


def _read_elements(item: Any, element: DataType) -> Any:
    """Parse a string, or each string in nested lists, as a value of the element type."""
    if isinstance(item, list):
        return [_read_elements(inner, element) for inner in item]
    return None if item is None else read_text(item, element)


def read_string(text: str, data_type: DataType) -> Any:
    """Parse a SQL string literal that is assigned to a column into the number, boolean or list that it spells.

    In SQL any value may be quoted. The string counts as a number or a boolean only if it is that value's exact
    spelling: ``'21'``, but not ``'1.10'``, except for a NUMERIC column. Otherwise it is returned unchanged.
    """
    if data_type.is_numeric and text in _INFINITIES:
        return float(text)
    value = read_text(text, data_type)
    if type(value) is list or (type(value) is Decimal and data_type.kind == TypeKind.NUMERIC):
        return value
    written = repr(float(value)) if type(value) is Decimal else format_for_message(value)
    return value if written == text else text


def respell(value: Any, data_type: DataType) -> Any:
    """Turn numbers and booleans into their text for a text type, and such a text back for their types.

    Only an exact spelling counts, so the step can be undone. Any other value is returned unchanged.
    """
    if type(value) is list and data_type.element is not None:
        return [respell(item, data_type.element) for item in value]
    if data_type.kind == TypeKind.TEXT and type(value) in (bool, int, float, Decimal):
        return float_text(value) if type(value) is float else format_for_message(value)
    return read_string(value, data_type) if type(value) is str and data_type.element is None else value


def respelling_warning(column: str, keys: tuple[str, ...], data_type: DataType) -> str:
    """Return the warning that `respell` has changed values of a column or key."""
    return f"Values of another type were cast to {data_type.name}, the inferred type of {subcolumn_path(column, *keys)}"


def has_raw_form(data_type: DataType) -> bool:
    """Return True if the SQL values of the type differ from their raw values."""
    return innermost(data_type).kind == TypeKind.NUMERIC or has_time_form(data_type)


def raw_value(value: Any, data_type: DataType) -> Any:
    """Convert a SQL value to the form that :func:`keep_value` takes, also inside arrays.

    The strings that represent NUMERIC values become Python numbers, microseconds become milliseconds with a fraction,
    and intervals become text. Values of other types are returned unchanged.
    """
    if innermost(data_type).has_micros or (data_type.kind == TypeKind.INTERVAL and type(value) is list):
        return to_json_value(value, data_type)
    if data_type.element is not None and type(value) is list and has_raw_form(data_type):
        return [raw_value(item, data_type.element) for item in value]
    return read_text(value, data_type) if data_type.kind == TypeKind.NUMERIC and type(value) is str else value


def has_large_integer(value: Any) -> bool:
    """Return True if the value is, or is an array that holds, an integer beyond the exact range of a double."""
    if type(value) is list:
        return any(map(has_large_integer, value))
    return type(value) is int and abs(value) > EXACT_INTEGER_MAX


def holds_large_integers(array: pa.Array) -> bool:
    """Return True if an Arrow array holds an integer beyond the exact range of a double."""
    while pa.types.is_list(array.type):
        array = array.flatten()
    if array.type != pa.int64() or array.null_count == len(array):
        return False
    if array.null_count:
        bounds = pc.min_max(array)
        return has_large_integer([bounds["min"].as_py(), bounds["max"].as_py()])
    numbers = array.to_numpy()
    return bool(numbers.min() < -EXACT_INTEGER_MAX or numbers.max() > EXACT_INTEGER_MAX)


def changed_value_error(
    column: str, keys: tuple[str, ...], value: Any, data_type: DataType, reason: str
) -> ConversionError:
    """Build the error for a value that an inferred type would change."""
    what = f"object element `{keys[-1]}` with value" if keys else "value"
    return ConversionError(
        f"Cannot cast {what} `{format_for_message(value)}` to type `{data_type.name}`: "
        f"the type of column {subcolumn_path(column, *keys)} was inferred, and {reason}"
    )


def _require(value: Any, *types: type) -> None:
    """Raise ValueChanged unless the value has one of these Python types."""
    if type(value) not in types:
        raise ValueChanged(f"the value is {_NAMES.get(type(value), 'of another type')}")


def _keep_integer(value: Any, kind: TypeKind) -> int:
    """Return the number as an integer of the given kind.

    Raise NeedsDouble if it is not whole or is a float beyond the exact integer range. Raise ValueChanged if it is not a
    number, is out of range, or is a fraction that a double cannot hold either.
    """
    _require(value, int, float, Decimal)
    if type(value) is float and not (value.is_integer() and abs(value) <= EXACT_INTEGER_MAX):
        raise NeedsDouble("the value needs double precision")
    if type(value) is Decimal and not (value.is_finite() and value == value.to_integral_value()):
        _keep_float(value, is_single=False)
        raise NeedsDouble("the value needs double precision")
    low, high = INTEGER_RANGES[kind]
    if not low <= value <= high:
        raise ValueChanged("the value is out of its range")
    return int(value)


def _keep_float(value: Any, *, is_single: bool) -> float:
    """Return the number as a double or a real. Raises ValueChanged if digits would be lost."""
    if type(value) is str and value in _NON_FINITE:
        # Objects are stored as JSON, which has no such numbers.
        return _NON_FINITE[value]
    _require(value, int, float, Decimal)
    number = float(value)
    if (
        type(value) is not float
        and number != value
        and not (type(value) is Decimal and _is_printed_double(value, number))
    ):
        raise ValueChanged("the value has more digits than that type holds")
    if not is_single or not math.isfinite(number):
        return number
    single = float32(number)
    if single != number and float(float_text(single, is_single=True)) != number:
        raise ValueChanged("the value has more digits than that type holds")
    return single


def _is_printed_double(value: Decimal, number: float) -> bool:
    """Return True if the decimal is how a program would print the double: in shortest form, or with 17 digits.

    Degrees with 15 decimal places also count, because GDAL, which writes most GeoJSON, prints them so. Any infinity or
    NaN counts too.
    """
    if not value.is_finite() or (abs(number) <= _DEGREES_MAX and value == Decimal(f"{number:.15f}")):
        return True
    return value in (Decimal(repr(number)), Decimal(f"{number:.{_DOUBLE_DIGITS_MAX}g}"))


def _keep_numeric(value: Any, data_type: DataType) -> str:
    """Return the value as a NUMERIC of the given type. Raises NeedsDigits if digits would be lost."""
    number = read_text(value, data_type) if type(value) is str else value
    _require(number, int, float, Decimal)
    exact = Decimal(repr(number)) if type(number) is float else Decimal(number)
    if data_type.precision is not None and exact.is_finite() and exact and not _has_room(data_type, exact):
        raise NeedsDigits(exact)
    kept: str = convert(format(exact, "f"), NUMERIC if data_type != NUMERIC else TEXT, data_type)
    if Decimal(kept) != exact:
        raise ValueChanged("the value has more digits than that type holds")
    return kept


def _has_room(data_type: DataType, number: Decimal) -> bool:
    """Return True if a numeric type with a precision has all the digits of a finite number other than zero."""
    scale = data_type.scale or 0
    if not -scale <= number.adjusted() < (data_type.precision or 0) - scale:
        return False
    _, digits, exponent = number.as_tuple()
    return int(exponent) >= -scale or not any(digits[int(exponent) + scale :])


def _keep_time(value: Any, data_type: DataType) -> int:
    """Convert a string or epoch milliseconds to a date or timestamp. Raise ValueChanged if information would be lost.

    Numbers are milliseconds because that is how the HTTP API returns times.
    """
    is_fractional = type(value) in (float, Decimal) and FLOAT_SECONDS_MAX <= abs(value) < math.inf
    if is_fractional and (data_type.has_micros or (data_type.is_timestamp and value % 1)):
        value = iso_timestamp_text(_whole_micros(value), MICROS)
    _require(value, int, str)
    unit = data_type.unit
    if type(value) is str:
        if value.lstrip("+-").isdigit():
            raise ValueChanged("the value is a string of digits")
        if _FINER_THAN_TICK[unit].search(value):
            raise ValueChanged(f"the value is more precise than {'microseconds' if unit is MICROS else 'milliseconds'}")
        ticks = parsing.parse_standard_timestamp(value, keeps_zone=True, unit=unit)
        if data_type.kind != TypeKind.TIMESTAMPTZ and ticks != parsing.parse_standard_timestamp(
            value, keeps_zone=False, unit=unit
        ):
            raise ValueChanged("the value has an offset from UTC")
    else:
        ticks = value * unit.per_millisecond
    if data_type.kind == TypeKind.DATE and ticks % TICKS_PER_DAY:
        raise ValueChanged("the value has a time of day")
    kept: int = convert(parsing.check_int64(ticks), with_micros(data_type) if unit is MICROS else BIGINT, data_type)
    if kept != ticks:
        raise ValueChanged("the value has more digits than that type holds")
    return kept


def _whole_micros(millis: float | Decimal) -> int:
    """Convert epoch milliseconds with a fraction to microseconds. Raise ValueChanged if digits would be lost."""
    micros = Decimal(str(millis)) * MICROS.per_millisecond
    if micros != micros.to_integral_value():
        raise ValueChanged("the value is more precise than microseconds")
    return int(micros)
