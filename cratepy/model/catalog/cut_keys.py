"""Finds the times that lose digits in a key or an inferred column with milliseconds, and words the warnings about them.

Two readings within one millisecond get the same key, so one of them is refused, skipped or overwritten. An inferred
column refuses such times, unless they have become milliseconds on the way, as a driver's ``timestamp`` parameter does.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

from cratepy.model.catalog.schema import TableDefinition
from cratepy.types.scalar_casts import ticks_of_float
from cratepy.types.temporal import MICROS, MILLIS

_FINER: Final = re.compile(MILLIS.finer_pattern)


class WarningText(str):
    """A notice of a compiled statement that clients receive as a warning."""

    __slots__ = ()


def cuts_digits(table: TableDefinition, name: str) -> bool:
    """Return True if the column is part of the primary key and is a timestamp in milliseconds."""
    column = table.column(name) if name in table.primary_key else None
    return column is not None and column.type.is_timestamp and not column.type.has_micros


def has_finer_digits(values: Iterable[Any]) -> bool:
    """Return True if one of the strings or floats, read as a timestamp, is not a whole number of milliseconds."""
    values = list(values)
    kinds = set(map(type, values))
    if str in kinds and _FINER.search(" ".join([value for value in values if type(value) is str])):
        return True
    floats = (value for value in values if type(value) is float and value % 1 > 0) if float in kinds else ()
    return any(ticks_of_float(value, MICROS) % MICROS.per_millisecond for value in floats)


def cut_key_warning(name: str) -> WarningText:
    """Return the warning that values of the key column lose their microseconds."""
    return WarningText(
        f"The key column {name} keeps only milliseconds, so times within one millisecond get the same key. "
        "A column of type TIMESTAMP(6) keeps microseconds"
    )


def cut_inferred_warning(name: str) -> WarningText:
    """Return the warning that values for a column with an inferred type lose their microseconds."""
    return WarningText(
        f"The type of column {name} was inferred and keeps only milliseconds, so further digits are cut off. "
        "A column of type TIMESTAMP(6) keeps microseconds"
    )
