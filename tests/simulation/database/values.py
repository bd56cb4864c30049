"""States what a column does with a value: it stores it, converts it, widens or refuses it.

The rules are those of docs/reference/inferred-types.md.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Any, Final

BIGINT, DOUBLE, TEXT, BOOLEAN = "BIGINT", "DOUBLE PRECISION", "TEXT", "BOOLEAN"
BIGINTS, DOUBLES = "ARRAY(BIGINT)", "ARRAY(DOUBLE PRECISION)"
NUMBERS: Final = (BIGINT, DOUBLE)
SCALARS: Final = (BIGINT, DOUBLE, TEXT, BOOLEAN)
#: The ids that ``/_sql?types`` gives the types.
TYPE_IDS: Final = {BIGINT: 10, DOUBLE: 6, TEXT: 4, BOOLEAN: 3, BIGINTS: [100, 10], DOUBLES: [100, 6]}
WIDER: Final = {BIGINT: DOUBLE, BIGINTS: DOUBLES}


class Fit(Enum):
    """How a value fits a column."""

    EXACT = auto()
    #: The value is stored as the column's type.
    CONVERTED = auto()
    WIDENS = auto()
    CONFLICTS = auto()
    #: A declared type casts the value by rules that the model leaves to ``tests/conversions``.
    UNKNOWN = auto()


def infer_type(value: Any) -> str:
    """Return the type that a new column gets for a value. The floats of the histories are never whole numbers."""
    if isinstance(value, list):
        return DOUBLES if isinstance(value[0], float) else BIGINTS
    return {bool: BOOLEAN, int: BIGINT, float: DOUBLE, str: TEXT}[type(value)]


def find_fit(value: Any, column_type: str, *, is_inferred: bool) -> Fit:
    """Return how a value fits a column. The strings of the histories never spell a number or a boolean."""
    if value is None or (given := infer_type(value)) == column_type or WIDER.get(given) == column_type:
        return Fit.EXACT
    if not is_inferred:
        if (given, column_type) == (DOUBLE, BIGINT):
            return Fit.CONVERTED
        return Fit.CONFLICTS if given == TEXT and column_type in NUMBERS else Fit.UNKNOWN
    if WIDER.get(column_type) == given:
        return Fit.WIDENS
    return Fit.CONVERTED if column_type == TEXT and given in SCALARS else Fit.CONFLICTS


def cast(value: Any, column_type: str) -> Any:
    """Return a value as a column of the type stores it."""
    if value is None:
        return None
    if column_type == TEXT:
        return str(value).lower() if isinstance(value, bool) else str(value)
    if column_type == DOUBLES:
        return [float(one) for one in value]
    return {BIGINT: int, DOUBLE: float}.get(column_type, lambda same: same)(value)


def make_comparable(value: Any) -> Any:
    """Return a hashable form of a value, in which 1 equals 1.0 but not true, and a NULL key equals a missing one."""
    if isinstance(value, bool):
        return "boolean", str(value)
    if isinstance(value, list):
        return tuple(map(make_comparable, value))
    if isinstance(value, dict):
        return tuple(sorted((key, make_comparable(one)) for key, one in value.items() if one is not None))
    return value


def format_literal(value: Any) -> str:
    """Return a value as SQL."""
    if isinstance(value, list):
        return f"[{', '.join(map(format_literal, value))}]"
    if isinstance(value, dict):
        return "{" + ", ".join(f'"{key}" = {format_literal(one)}' for key, one in value.items()) + "}"
    if isinstance(value, str):
        return f"'{value}'"
    return "NULL" if value is None else str(value)
