"""Defines the ranges, the decimal arithmetic and the sort keys of SQL values in Python.

The representations are listed in :mod:`cratepy.types.data_types`.
"""

from __future__ import annotations

import array
import decimal
import functools
import math
from collections.abc import Iterable
from typing import Any, Final

from cratepy.errors import RowOverflow
from cratepy.types.canonical_strings import spell_non_finite
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.sortable_numbers import FRACTION_DIGITS_MAX, WHOLE_DIGITS_MAX, out_of_range
from cratepy.types.temporal import TICKS_PER_DAY

#: For each floating point kind, the magnitude up to which it holds all integers.
EXACT_INTEGER_LIMITS: Final = {TypeKind.REAL: 2**24, TypeKind.DOUBLE: 2**53}
INTEGER_RANGES: Final[dict[TypeKind, tuple[int, int]]] = {
    TypeKind.BYTE: (-(2**7), 2**7 - 1),
    TypeKind.SMALLINT: (-(2**15), 2**15 - 1),
    TypeKind.INTEGER: (-(2**31), 2**31 - 1),
    TypeKind.REGCLASS: (-(2**31), 2**31 - 1),
    TypeKind.BIGINT: (-(2**63), 2**63 - 1),
    TypeKind.TIMESTAMPTZ: (-(2**63), 2**63 - 1),
    TypeKind.TIMESTAMP: (-(2**63), 2**63 - 1),
    TypeKind.DATE: (-(2**63), 2**63 - 1),
}
#: A date is a 32-bit number of days.
DATE_DAYS_MAX: Final = 2**31 - 1
#: The context for results with a bounded number of digits, such as column values and means.
DECIMAL_CONTEXT: Final = decimal.Context(prec=76, rounding=decimal.ROUND_HALF_UP, Emax=400_000, Emin=-400_000)
#: The context for exact sums and products of numerics of any size.
EXACT_CONTEXT: Final = decimal.Context(
    prec=2 * (WHOLE_DIGITS_MAX + FRACTION_DIGITS_MAX), rounding=decimal.ROUND_HALF_UP, Emax=400_000, Emin=-400_000
)
_SMALLEST: Final = decimal.Decimal(1).scaleb(-FRACTION_DIGITS_MAX)


def overflow_message(kind: TypeKind) -> str:
    """Return Java's overflow message for an integer type: ``integer overflow`` or ``long overflow``."""
    return "integer overflow" if kind in (TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER) else "long overflow"


def checked_integer(value: int, kind: TypeKind) -> int:
    """Return the value, or raise RowOverflow if it does not fit the integer type ``kind``."""
    low, high = INTEGER_RANGES[kind]
    if low <= value <= high:
        return value
    raise RowOverflow(overflow_message(kind))


def checked_date(midnight: int) -> int:
    """Return the value, or raise RowOverflow if it is outside the range of the date type."""
    if abs(midnight // TICKS_PER_DAY) > DATE_DAYS_MAX:
        raise RowOverflow("date out of range")
    return midnight


def decimal_of(value: str | int | float) -> decimal.Decimal:
    """Convert a number or numeric text to a Decimal, using the shortest representation of a float."""
    return decimal.Decimal(value) if not isinstance(value, float) else decimal.Decimal(repr(value))


def exact_sum(numbers: Iterable[str | int | float]) -> decimal.Decimal:
    return functools.reduce(EXACT_CONTEXT.add, map(decimal_of, numbers), decimal.Decimal(0))


def numeric_text(value: decimal.Decimal, data_type: DataType | None = None) -> str:
    """Format a decimal as a canonical numeric string: with the type's scale if it has one, else without trailing zeros.

    For an unconstrained numeric, excess digits after the point are rounded, and too many before it raise RowOverflow.
    """
    if data_type is not None and data_type.scale is not None:
        value = value.quantize(decimal.Decimal(1).scaleb(-data_type.scale), context=DECIMAL_CONTEXT)
        return format(value if value else value.copy_abs(), "f")
    power = value.adjusted()
    if power >= WHOLE_DIGITS_MAX and value:
        raise RowOverflow(out_of_range().message)
    if power < -FRACTION_DIGITS_MAX - 1 or not value:
        return "0"
    text = format(value, "f")
    if "." in text:
        if len(text) - text.index(".") - 1 > FRACTION_DIGITS_MAX:
            text = format(value.quantize(_SMALLEST, context=EXACT_CONTEXT), "f")
        text = text.rstrip("0").rstrip(".")
    return "0" if text in ("-0", "") else text


def float32(value: float) -> float:
    """Round a float to the nearest single-precision value, which is infinite beyond that type's range."""
    return array.array("f", (value,))[0]


def float_sort_key(value: float) -> tuple[int, float]:
    """Return a comparable key for a float, in which NaN is largest and -0.0 is 0.0."""
    return (1, 0.0) if math.isnan(value) else (0, value + 0.0)


def jsonb_sort_key(document: Any, *, is_nested: bool = False) -> tuple[Any, ...]:
    """Return a key for PostgreSQL's order of decoded ``jsonb`` values: by type, then by length, then by contents."""
    if isinstance(document, dict):
        return 5, len(document), [(key, jsonb_sort_key(value, is_nested=True)) for key, value in document.items()]
    if isinstance(document, list):
        # On its own, an empty array precedes even null.
        rank = 4 if document or is_nested else -1
        return rank, len(document), [jsonb_sort_key(item, is_nested=True) for item in document]
    if document is None:
        return (0,)
    return 1 if isinstance(document, str) else 3 if isinstance(document, bool) else 2, document


def json_sort_key(value: Any) -> Any:
    """Return a comparable key for a decoded JSON value, which ignores the order of object keys."""
    if isinstance(value, dict):
        return ("object", sorted((name, json_sort_key(item)) for name, item in value.items()))
    if isinstance(value, list):
        return ("array", [json_sort_key(item) for item in value])
    if isinstance(value, bool):
        return ("boolean", value)
    if isinstance(value, float):
        return ("number", value + 0.0) if math.isfinite(value) else ("text", spell_non_finite(value))
    if isinstance(value, int | decimal.Decimal):
        return ("number", value)
    return ("null", 0) if value is None else ("text", value)


def truncate_near_bigint(number: decimal.Decimal | int) -> int:
    """Truncate a number for a check of its range. One far beyond 64 bits, whose conversion is slow, is capped."""
    return int(max(min(number, 2**128), -(2**128)))
