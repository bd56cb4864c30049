"""Finds the values of a column's type that equal a value of the wider type in which the column is compared.

A comparison casts the column rather than round the value. A read by key has to go the other way, from the value to the
keys that a scan would find.

For a bigint column that is compared as a double, ``make_equal_finder`` gives [2] for 2.0, nothing for 2.5, and both
2**53 and 2**53 + 1 for the double 2**53.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any, Final

from cratepy.types.cast_rules import common_type
from cratepy.types.casts import convert, try_convert
from cratepy.types.data_types import (
    DATETIME_KINDS,
    DOUBLE,
    FLOAT_KINDS,
    NUMERIC,
    REAL,
    DataType,
    TypeKind,
    decimal_digits,
)
from cratepy.types.values import EXACT_CONTEXT, EXACT_INTEGER_LIMITS, numeric_text

#: The integer or decimal keys that a read by key tries for one double, which is enough for every bigint.
ROUNDED_KEYS_MAX: Final = 2_048
#: Returns the values of a column that equal a value other than NULL.
FindEqual = Callable[[Any], list[Any]]


def is_reversible(stored: DataType, compared: DataType) -> bool:
    """Return True if :func:`make_equal_finder` supports the cast of a column's type to the one it is compared in."""
    if stored.is_numeric and compared.is_numeric:
        if compared == REAL:
            return stored == REAL or (stored.is_integer and not may_equal_several(stored, REAL))
        return compared == DOUBLE or common_type(stored, compared) == compared
    if stored.kind in DATETIME_KINDS and compared.is_timestamp:
        return stored.kind == TypeKind.DATE or stored.second_digits <= compared.second_digits
    if stored.kind == compared.kind and stored.kind in (TypeKind.BIT, TypeKind.CHARACTER) and stored.length:
        return compared.length is None or stored.length <= compared.length
    return False


def may_equal_several(stored: DataType, compared: DataType) -> bool:
    """Return True if a value may equal more than one of a column: 0.0 and -0.0, or the numbers that a float rounds."""
    if stored.kind in FLOAT_KINDS:
        return True
    digits = decimal_digits(stored)
    return compared.kind in FLOAT_KINDS and (digits is None or 10 ** digits[0] > EXACT_INTEGER_LIMITS[compared.kind])


def make_equal_finder(stored: DataType, compared: DataType) -> FindEqual | None:
    """Return the function that finds the values of the type ``stored`` whose cast to ``compared`` equals a given value.

    Return None if that is always the given value itself, apart from values that the column cannot have.
    """
    if stored.kind in FLOAT_KINDS:
        return partial(_find_floats, stored, compared)
    if stored.is_numeric and may_equal_several(stored, compared):
        return partial(_find_rounded, stored)
    if stored == compared or (stored.is_integer and compared.is_integer) or not is_reversible(stored, compared):
        return None
    if stored.kind in DATETIME_KINDS and stored.unit is compared.unit:
        return None
    return partial(_find_one, stored, compared)


def _find_one(stored: DataType, compared: DataType, value: Any) -> list[Any]:
    """Cast a value to the column's type, and return the result if casting it back gives the value again."""
    if (found := try_convert(value, compared, stored)) is None:
        return []
    again = convert(found, stored, compared)
    is_same = Decimal(again) == Decimal(value) if compared.kind == TypeKind.NUMERIC else again == value
    return [found] if is_same else []


def _find_floats(stored: DataType, compared: DataType, value: Any) -> list[Any]:
    if value != value:
        return [value]
    found = _find_one(stored, compared, value if isinstance(value, str) else float(value))
    return [found[0], -found[0]] if found == [0] else found


def _find_rounded(stored: DataType, value: float) -> list[Any]:
    """Return the integers or decimals that a cast rounds to a double.

    If there are more than a read by key may have, return only the one that is written like the double.
    """
    if not math.isfinite(value):
        return []
    step = Decimal(1).scaleb(-(stored.scale or 0))
    # The numbers within half a unit in the last place round to this double. Count the column's steps in that distance.
    reach = Decimal(math.ulp(value)) / step / 2
    if reach * 4 < 1 or reach > ROUNDED_KEYS_MAX // 2:
        return _find_one(stored, DOUBLE, value)
    middle = EXACT_CONTEXT.quantize(Decimal(value), step)
    near = (EXACT_CONTEXT.fma(count, step, middle) for count in range(-int(reach) - 1, int(reach) + 2))
    found = (try_convert(numeric_text(number), NUMERIC, stored) for number in near if float(number) == value)
    return [stored_value for stored_value in found if stored_value is not None]
