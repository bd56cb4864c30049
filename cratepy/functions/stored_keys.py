"""Reads the value of a typed key of a stored object, which is NULL if the JSON holds a value of another type there.

A write converts each value to the type of its key. With ``mapping.keep_conflicts``, a value that does not fit stays in
the JSON as a *conflict*: if ``o['n']`` is a bigint, ``{"n": "abc"}`` is stored whole, and ``o['n']`` reads as NULL.
Sub-columns and subscripts both read through this module, and therefore agree.

The NULL has to last. The writer refuses a row whose conflicting value would not read as NULL, and a value such as
``"NaN"`` must not appear when the key widens later. RESET stores ``false`` instead of removing the setting, which tells
readers that older rows may hold conflicts.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from cratepy.errors import CrateError
from cratepy.types.casts import cast_json_value
from cratepy.types.data_types import BIGINT, DATETIME_KINDS, LONG_INTEGER, DataType, TypeKind
from cratepy.types.parsing import parse_standard_timestamp

#: The only Python type that decoded JSON has for a value of these kinds.
_JSON_TYPES: Final[dict[TypeKind, type]] = {
    TypeKind.TEXT: str,
    TypeKind.BOOLEAN: bool,
    TypeKind.OBJECT: dict,
    TypeKind.ARRAY: list,
}
#: The Python types that are SQL values of these kinds as they are.
_PLAIN: Final[dict[TypeKind, type]] = {
    TypeKind.BIGINT: int,
    TypeKind.DOUBLE: float,
    TypeKind.TEXT: str,
    TypeKind.BOOLEAN: bool,
    TypeKind.OBJECT: dict,
}
_NON_FINITE: Final = ("NaN", "Infinity", "-Infinity")
_BIGINT_LIMIT: Final = 2**63
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]*")


def read_stored_value(value: Any, data_type: DataType) -> Any:
    """Return a decoded JSON value as a SQL value of the type, or None if it is of another type."""
    kind = type(value)
    if kind is _PLAIN.get(data_type.kind) and data_type.length is None:
        return value if kind is not int or -_BIGINT_LIMIT <= value < _BIGINT_LIMIT else None
    if value is None or not _is_of_type(value, data_type):
        return None
    if kind is list and data_type.element is not None:
        elements = [read_stored_value(item, data_type.element) for item in value]
        return elements if elements.count(None) == value.count(None) else None
    try:
        return cast_json_value(value, data_type)
    except CrateError, TypeError:
        return None


def find_stored_value(value: Any, path: Sequence[str], arrays_at: int | None, depth: int = 1) -> Any:
    """Return the value at a path of keys in a decoded JSON object, or None where the object has another shape.

    If ``arrays_at`` is given, that many keys lead to an array of objects, nested ``depth`` deep. The rest of the path
    is then looked up in each of these objects, and the result is an array of the same shape.
    """
    for key in path[:arrays_at]:
        value = value.get(key) if type(value) is dict else None
    if arrays_at is None or value is None:
        return value
    if type(value) is not list or not all(
        item is None or type(item) is (list if depth > 1 else dict) for item in value
    ):
        return None
    return [find_stored_value(item, path[arrays_at:], 0 if depth > 1 else None, depth - 1) for item in value]


def _is_of_type(value: Any, data_type: DataType) -> bool:
    """Return True if a decoded JSON value has the form that a write stores for this SQL type.

    For a SQL type without a fixed JSON type the answer is True, and the later cast checks the value. For a double, only
    a non-finite marker or an exactly representable bigint is accepted: the caller handles floats first. A larger
    integer was kept as a conflict, and must stay NULL when its key is widened.
    """
    kind = type(value)
    if data_type.kind == TypeKind.DOUBLE:
        return value in _NON_FINITE or (_is_of_type(value, BIGINT) and float(value) == value)
    if data_type.is_integer:
        return kind is int and -_BIGINT_LIMIT <= value < _BIGINT_LIMIT
    if data_type.kind == TypeKind.NUMERIC and data_type == LONG_INTEGER:  # A cast would round a kept fraction.
        return (
            bool(_INTEGER.fullmatch(value))
            if kind is str
            else value.is_integer()
            if kind is float
            else kind is not bool
        )
    if kind is str and data_type.kind in DATETIME_KINDS:  # A cast takes more notations than an inferred type does.
        try:
            parse_standard_timestamp(value, keeps_zone=True, unit=data_type.unit)
        except ValueError:
            return False
    return data_type.is_any_json or kind is _JSON_TYPES.get(data_type.kind, kind)
