"""Looks at the bytes of timestamp parameters for digits that a key column with milliseconds will cut off."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from cratepy.model.catalog.cut_keys import has_finer_digits
from cratepy.protocols.postgres.repeated_binds import RepeatedColumn
from cratepy.types import lazy_compute as pc
from cratepy.types.temporal import MICROS, MILLIS


def has_finer_parameters(column: Sequence[bytes | None] | RepeatedColumn, *, are_numbers: bool) -> bool:
    """Return True if a value is not a whole number of milliseconds. ``are_numbers`` means binary timestamps."""
    if isinstance(column, RepeatedColumn):
        if are_numbers and (numbers := column.numbers(">i8")) is not None:
            return bool(np.any(numbers % MICROS.per_millisecond))
        if not are_numbers and (texts := column.texts()) is not None:
            return pc.any(pc.match_substring_regex(texts, MILLIS.finer_pattern)).as_py() is True
        column = column.items()
    if are_numbers:
        return any(int.from_bytes(item, signed=True) % MICROS.per_millisecond for item in column if item)
    return has_finer_digits([b" ".join(filter(None, column)).decode("latin-1")])


def list_binary_bounds(ranges: Sequence[bytes | None] | RepeatedColumn) -> list[bytes]:
    """Return the timestamps of binary ranges. A range has a byte of flags, and then each bound after its length."""
    items = ranges.items() if isinstance(ranges, RepeatedColumn) else ranges
    return [bound for item in items if item for bound in (item[5:13], item[17:25])]
