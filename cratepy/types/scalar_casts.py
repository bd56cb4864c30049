"""Casts a non-NULL value to a scalar type. The registry names one of these functions for each such type.

Each takes the value, its type and the target type, and raises ValueError if the value does not fit.
:func:`cratepy.types.casts.convert` turns that into the error message.
"""

from __future__ import annotations

import array
import decimal
import ipaddress
import math
import re
from collections.abc import Callable
from typing import Any, Final

from cratepy import limits
from cratepy.errors import UnsupportedFeature, ValueConversionError
from cratepy.types import parsing
from cratepy.types.canonical_strings import time_text
from cratepy.types.data_types import (
    CATALOG_ID_KINDS,
    CHARACTER_KINDS,
    DATETIME_KINDS,
    FLOAT_KINDS,
    NUMERIC_KINDS,
    REAL,
    TEXT,
    DataType,
    TypeKind,
)
from cratepy.types.float_format import float_text
from cratepy.types.ip_addresses import normalize_address
from cratepy.types.parsing import Unparsable
from cratepy.types.temporal import FLOAT_SECONDS_MAX, MICROS, MILLIS, TICKS_PER_DAY, TimeUnit
from cratepy.types.values import DATE_DAYS_MAX, DECIMAL_CONTEXT, INTEGER_RANGES, decimal_of, float32, numeric_text


def to_boolean(value: Any, source: DataType, _target: DataType) -> bool:
    """Cast a string or a number to boolean. A number is true only if it is positive.

    A string is parsed as a boolean literal. Raises Unparsable for any other value.
    """
    if source.kind in CHARACTER_KINDS:
        return parsing.parse_boolean(value)
    if source.kind in NUMERIC_KINDS:
        return bool(decimal_of(value) > 0) if source.kind == TypeKind.NUMERIC else value > 0
    raise Unparsable(str(value))


def _truncate_to_integer(value: Any, source: DataType) -> int:
    """Truncate a number to an integer, or a time to epoch milliseconds. Raise Unparsable for NaN and infinity."""
    if source.kind in FLOAT_KINDS:
        if math.isnan(value) or math.isinf(value):
            raise Unparsable(str(value))
        return math.trunc(value)
    if source.kind == TypeKind.NUMERIC:
        return _truncate_decimal(decimal_of(value))
    return int(value) // source.unit.per_millisecond


def _truncate_decimal(number: decimal.Decimal) -> int:
    """Truncate a decimal. Raise Unparsable if it is far beyond 64 bits, where that would take long."""
    if number and number.adjusted() > limits.NUMBER_CHARS_MAX:
        raise Unparsable(str(number))
    return int(number)


def to_integer(value: Any, source: DataType, target: DataType) -> int:
    """Cast a string, number, date, timestamp or catalog id to an integer type.

    The fraction of a number is truncated, but a string must spell an integer. Raises Unparsable if the value is invalid
    or out of range.
    """
    if source.kind in CHARACTER_KINDS:
        number = parsing.parse_integer(value)
    elif source.kind in NUMERIC_KINDS or source.kind in DATETIME_KINDS or source.kind in CATALOG_ID_KINDS:
        number = _truncate_to_integer(value, source)
    else:
        raise Unparsable(str(value))
    low, high = INTEGER_RANGES[target.kind]
    if not low <= number <= high:
        raise Unparsable(str(value))
    return number


def to_float(value: Any, source: DataType, target: DataType) -> float:
    """Cast a value to double precision or real. Raises Unparsable if it overflows the type."""
    if type(value) is float:
        number = value
    elif type(value) is str and (source.kind in CHARACTER_KINDS or source.kind == TypeKind.NUMERIC):
        number = parsing.parse_float(value)
    elif source.kind in NUMERIC_KINDS or source.kind in DATETIME_KINDS:
        number = value / MICROS.per_millisecond if source.has_micros else float(value)
    else:
        raise Unparsable(str(value))
    if target.kind != TypeKind.REAL:
        return number
    single = float32(number)
    if type(value) is str and single != number and float32(other := 2 * number - single) == other:
        # The double is halfway between two reals, so the digits that it has lost decide.
        side = decimal.Decimal(value).compare(decimal.Decimal(number)) if math.isfinite(other) else 0
        single = single if not side else max(single, other) if side > 0 else min(single, other)
    if math.isinf(single) and not math.isinf(number):
        raise Unparsable(str(value))
    return single


def to_numeric(value: Any, source: DataType, target: DataType) -> str:
    """Cast a string or a finite number to NUMERIC text with the target's precision and scale."""
    if source.kind in CHARACTER_KINDS:
        number = parsing.parse_decimal(value)
    elif source.kind in FLOAT_KINDS:
        number = decimal.Decimal(float_text(value, is_single=source.kind == TypeKind.REAL))
    elif source.kind in NUMERIC_KINDS:
        number = decimal_of(value)
    else:
        raise Unparsable(str(value))
    if not number.is_finite():
        raise Unparsable(str(value))
    return fit_numeric(number, target)


def fit_numeric(number: decimal.Decimal, target: DataType) -> str:
    """Return a decimal as a value of the numeric type ``target``, rounded half up to its scale.

    Raises Unparsable if it has more digits than the precision allows.
    """
    if target.precision is None:
        # A value outside the type's bounds is reported later, when it is converted to an Arrow decimal.
        return numeric_text(number)
    scale = target.scale or 0
    number = number.quantize(decimal.Decimal(1).scaleb(-scale), rounding=decimal.ROUND_HALF_UP, context=DECIMAL_CONTEXT)
    if number and number.adjusted() >= target.precision - scale:
        raise Unparsable(str(number))
    return numeric_text(number, target if target.scale is not None else None)


def ticks_of_float(number: float, unit: TimeUnit = MILLIS) -> int:
    """Convert a finite float to a timestamp: down to a millisecond, or to the nearest microsecond.

    The float counts seconds if its magnitude is below ``FLOAT_SECONDS_MAX``, and milliseconds otherwise.
    """
    factor = unit.per_second if abs(number) < FLOAT_SECONDS_MAX else unit.per_millisecond
    if factor == 1:
        return math.floor(number)
    ticks = decimal.Decimal(repr(number)) * factor
    return math.floor(ticks) if unit is MILLIS else round(ticks)


def to_timestamp(value: Any, source: DataType, target: DataType) -> int:
    """Cast a value to a timestamp in the target's unit and precision.

    A float counts seconds, unless it is too large for that (see :func:`ticks_of_float`). Any other number counts
    milliseconds. A UTC offset in a string is applied only if the target has a time zone.
    """
    unit = target.unit
    if source.kind in CHARACTER_KINDS:
        ticks = parsing.parse_timestamp(value, keeps_zone=target.kind == TypeKind.TIMESTAMPTZ, unit=unit)
    elif source.kind in FLOAT_KINDS and math.isfinite(value):
        ticks = ticks_of_float(value, unit)
    elif source.kind == TypeKind.NUMERIC:
        ticks = _truncate_decimal(DECIMAL_CONTEXT.multiply(decimal_of(value), unit.per_millisecond))
    elif source.is_integer or source.kind in DATETIME_KINDS:
        ticks = unit.convert(value, source.unit)
    else:
        raise Unparsable(str(value))
    return parsing.check_int64(ticks if target.precision is None else round_to_precision(ticks, target.precision))


def round_to_precision(micros: Any, digits: int) -> Any:
    """Round a timestamp in microseconds, or a NumPy array of them, to ``digits`` digits of a second.

    As in PostgreSQL, a tie is rounded away from the year 2000.
    """
    step = 10 ** (MICROS.digits - digits)
    return micros if step == 1 else (micros + step // 2 - (micros < MICROS.postgres_epoch)) // step * step


def to_date(value: Any, source: DataType, target: DataType) -> int:
    """Cast a value to a date, represented as the timestamp of its midnight."""
    ticks = to_timestamp(value, source, target)
    days = ticks // TICKS_PER_DAY
    if abs(days) > DATE_DAYS_MAX:
        raise Unparsable(str(value))
    return days * TICKS_PER_DAY


def to_time(value: Any, source: DataType, _target: DataType) -> str:
    """Cast a string, a timestamp or a time with time zone to the text of its time of day."""
    if source.kind in CHARACTER_KINDS:
        return parsing.parse_local_time(value)
    if source.is_timestamp:
        return time_text(value * source.unit.micros % MICROS.per_day)
    if source.kind == TypeKind.TIMETZ:
        return time_text(value[0])
    raise Unparsable(str(value))


def to_timetz(value: Any, source: DataType, _target: DataType) -> list[int]:
    """Cast a string, a time or a timestamp with a time zone to a time of day with an offset."""
    if source.kind == TypeKind.TIMESTAMPTZ:
        return [value % source.unit.per_day * source.unit.micros, 0]
    if not isinstance(value, str):
        raise Unparsable(str(value))
    return parsing.parse_time(value)


def to_ip(value: Any, source: DataType, _target: DataType) -> str:
    """Cast a string, or a number that is read as an IPv4 address, to the text of an IP address."""
    if source.kind in NUMERIC_KINDS:
        number = _truncate_to_integer(value, source)
        if not 0 <= number < 2**32:
            raise Unparsable(str(value))
        return str(ipaddress.IPv4Address(number))
    return normalize_address(str(value).strip())


#: PostgreSQL's spelling of a bit string in hexadecimal digits, such as ``x1f``.
_HEX_BITS: Final = re.compile(r"[xX][0-9a-fA-F]+")


def to_bit(value: Any, source: DataType, target: DataType) -> str:
    """Cast a value to a bit string, truncated or padded with zeros on the right to the target's length."""
    text = str(value)
    if source.kind != TypeKind.BIT:
        text = text[2:-1] if text.startswith("B'") and text.endswith("'") else text  # as results in JSON have it
        if _HEX_BITS.fullmatch(text):
            text = f"{int(text[1:], 16):0{4 * len(text[1:])}b}"
        if text.strip("01") or (not text and target.length is not None):
            raise Unparsable(text)
    return text if target.length is None else text[: target.length].ljust(target.length, "0")


def to_point(value: Any, source: DataType, _target: DataType) -> list[float] | None:
    """Cast a string or a pair of coordinates to a geo point, which is NULL if a coordinate is."""
    if source.kind in CHARACTER_KINDS:
        return parsing.parse_point(value)
    return parsing.validate_point(value, value)


def to_vector(value: Any, source: DataType, target: DataType) -> list[float]:
    """Cast a list, or its text, to a vector of single-precision floats, refusing NULLs and a wrong length."""
    value = parsing.split_array(value) if isinstance(value, str) else value
    if not isinstance(value, list):
        raise Unparsable(str(value))
    if None in value:
        raise UnsupportedFeature("null values are not allowed for float_vector")
    if target.length is not None and len(value) != target.length:
        raise ValueConversionError(
            f"The number of vector dimensions does not match the field type. Expected: {target.length} Got: "
            f"{len(value)}"
        )
    if set(map(type, value)) <= {float, int} and math.isfinite(sum(singles := array.array("f", value))):
        return singles.tolist()
    return [to_float(str(item), TEXT, REAL) for item in value]


def cast_from_parser(parse: Callable[[str], Any]) -> Callable[[Any, DataType, DataType], Any]:
    """Wrap a string parser as a cast function that rejects anything but strings."""

    def to_value(value: Any, _source: DataType, _target: DataType) -> Any:
        if not isinstance(value, str):
            raise Unparsable(str(value))
        return parse(value)

    return to_value


def keep_value(value: Any, _source: DataType, _target: DataType) -> Any:
    """Return the value unchanged, for a target that has no representation of its own."""
    return value
