"""Orders SQL values in Python.

Operators, aggregates, casts and tests all use the one order defined here: numbers by value, with NaN largest and equal
to itself; strings by UTF-8 bytes, which is code point order; false before true; intervals by length, with a month of
30 days; arrays element by element, with NULL elements last.
"""

from __future__ import annotations

from typing import Any

from cratepy.types.data_types import DataType
from cratepy.types.registry import DEFINITIONS


def order_key(value: Any, data_type: DataType) -> Any:
    """Return a key that Python compares as SQL compares the value. The value itself must not be NULL.

    The keys of equal floats also have the same ``repr``, by which callers hash keys.
    """
    if (sort_key := DEFINITIONS[data_type.kind].sort_key) is not None:
        return sort_key(value)
    if (element := data_type.element) is not None:
        return [(1, 0) if item is None else (0, order_key(item, element)) for item in value]
    if data_type.named is not None:
        # A circular import: it orders its components here.
        from cratepy.types.user_type_values import user_type_order_key

        return user_type_order_key(value, data_type)
    return value
