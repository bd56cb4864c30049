"""Finds the types that nodes without ``Capability.MICROSECONDS`` would misread, in commands and cluster states.

Such a node ignores the precision of a timestamp and would take microseconds for milliseconds, and it has no columns of
intervals.
"""

from __future__ import annotations

from typing import Any

import msgspec

from cratepy.errors import upgrade_needed
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.types.data_types import TEXT_SEARCH_KINDS, DataType, TypeKind, innermost
from cratepy.types.temporal import MILLIS


def find_new_type(value: Any, *, is_column: bool = False) -> DataType | None:
    """Return a timestamp type with microseconds, or the interval type of a column, anywhere in a structure."""
    parts: Any = ()
    if isinstance(value, DataType) and (value.has_micros or (is_column and value.kind == TypeKind.INTERVAL)):
        return value
    if isinstance(value, msgspec.Struct):
        parts, is_column = msgspec.structs.astuple(value), is_column or isinstance(value, ColumnDefinition)
    elif isinstance(value, tuple | list | dict):
        parts = value.values() if isinstance(value, dict) else value
    return next(filter(None, (find_new_type(part, is_column=is_column) for part in parts)), None)


def has_low_precision(data_type: DataType) -> bool:
    """Return True if the type is or contains a timestamp that rounds to fewer digits than milliseconds have."""
    inner = innermost(data_type)
    if inner.has_micros:
        return inner.second_digits < MILLIS.digits
    return any(has_low_precision(field.type) for field in (*inner.fields, *inner.attributes))


def has_text_search_type(value: Any) -> bool:
    """Return True if a structure has a type of ``Capability.TEXT_SEARCH`` anywhere."""
    if isinstance(value, DataType) and value.kind in TEXT_SEARCH_KINDS:
        return True
    if isinstance(value, msgspec.Struct):
        value = msgspec.structs.astuple(value)
    elif isinstance(value, dict):
        value = tuple(value.values())
    return isinstance(value, tuple | list) and any(map(has_text_search_type, value))


def refuse_new_types(command: Any) -> None:
    """Raise UnsupportedFeature if a command would bring such a type into the cluster state."""
    if (found := find_new_type(command)) is not None:
        raise upgrade_needed(f"Type `{found.name}`")
