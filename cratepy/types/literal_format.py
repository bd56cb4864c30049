"""Formats SQL values as CrateDB's Literal.toString does in error messages and EXPLAIN.

Examples: ``'abc'``, ``2147483648::bigint``, ``[1, NULL]``.
"""

from __future__ import annotations

from typing import Any

from cratepy.types.data_types import UNDEFINED, DataType, TypeKind
from cratepy.types.float_format import float_text
from cratepy.types.time_formatting import epoch_millis_text, interval_text


def type_text(data_type: DataType) -> str:
    """Return a type's name for messages. As in CrateDB, a string type with a length is called ``text(n)``."""
    if data_type.kind in (TypeKind.TEXT, TypeKind.CHARACTER) and data_type.length is not None:
        return f"text({data_type.length})"
    return data_type.name


def literal_text(value: Any, data_type: DataType) -> str:
    """Format a value as a literal, the way CrateDB prints it."""
    if value is None:
        return "NULL"
    kind = data_type.kind
    if isinstance(value, bool):
        return "true" if value else "false"
    if kind == TypeKind.BIGINT:
        return f"{value}::bigint"
    if kind == TypeKind.INTERVAL:
        return f"cast('{interval_text(value)}' AS interval)"
    if data_type.has_micros:
        return epoch_millis_text(value)
    if kind == TypeKind.NUMERIC or isinstance(value, int):
        return str(value)
    if isinstance(value, float):
        return float_text(value, is_single=kind == TypeKind.REAL)
    if kind == TypeKind.BIT:
        return f"B'{value}'"
    if isinstance(value, dict):
        return "{" + ", ".join(f'"{name}"={literal_text(part, UNDEFINED)}' for name, part in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(literal_text(item, data_type.element or UNDEFINED) for item in value) + "]"
    return "'" + str(value).replace("'", "''") + "'"
