"""Orders SQL values in Python.

Operators, aggregates, casts and tests all use the one order defined here: numbers by value, with NaN largest and equal
to itself; strings by UTF-8 bytes, which is code point order; false before true; intervals by length, with a month of
30 days; arrays element by element, with NULL elements last.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Any, Final

from cratepy.types.data_types import DataType
from cratepy.types.registry import DEFINITIONS
from cratepy.types.values import EXACT_CONTEXT

#: A longer number stays a decimal in a key, because Python refuses to print very long integers.
_INTEGER_DIGITS_MAX: Final = 1_000


def order_key(value: Any, data_type: DataType) -> Any:
    """Return a key that Python compares as SQL compares the value. The value itself must not be NULL."""
    if (sort_key := DEFINITIONS[data_type.kind].sort_key) is not None:
        return sort_key(value)
    if (element := data_type.element) is not None:
        return [(1, 0) if item is None else (0, order_key(item, element)) for item in value]
    if data_type.named is not None:
        # A circular import: it orders its components here.
        from cratepy.types.user_type_values import user_type_order_key

        return user_type_order_key(value, data_type)
    return value


def equality_key(value: Any, data_type: DataType) -> str:
    """Return a hashable key that is the same for values that are equal in SQL, such as the numerics 9 and 9.0."""
    return repr(_normalize_numbers(order_key(value, data_type)))


def _normalize_numbers(key: Any) -> Any:
    """Give the equal numbers of a sort key the same ``repr``. JSON can have the same number in several types."""
    if isinstance(key, Decimal):
        is_integer = key.adjusted() < _INTEGER_DIGITS_MAX and key == key.to_integral_value()
        return int(key) if is_integer else key.normalize(EXACT_CONTEXT)
    if isinstance(key, float) and key.is_integer():
        return int(key)
    return [_normalize_numbers(part) for part in key] if isinstance(key, list | tuple) else key
