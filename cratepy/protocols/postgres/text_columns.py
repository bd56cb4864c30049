"""Decodes whole columns of text-format parameters when every value has a common form.

A reader returns None for any other column, and ``parameters`` then decodes it value by value and reports errors. Both
give the same values. A timestamp takes 0.1 µs here and 5 µs there.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import pyarrow as pa

from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.temporal import (
    TimeUnit,
)

Reader = Callable[[Sequence[bytes | None]], list[Any] | None]

#: Fewer values are decoded just as fast one by one.
_VALUES_MIN: Final = 32
_INTEGERS: Final = {TypeKind.BYTE: 2**7, TypeKind.SMALLINT: 2**15, TypeKind.INTEGER: 2**31, TypeKind.BIGINT: 2**63}
_DAY: Final = r"^[0-9]{4}-[0-9]{2}-[0-9]{2}"
_TIME: Final = _DAY + r"[ T][0-9]{2}:[0-9]{2}:[0-9]{2}"
_ZONE: Final = r"(?:Z|[+-][0-9]{2}(?::?[0-9]{2})?)$"


def text_column_reader(data_type: DataType) -> Reader | None:
    """Return the fast decoder for a column of text-format parameters of the type, or None if it has none.

    The decoder itself returns None if the values must be decoded one by one.
    """
    kind = data_type.kind
    if kind in _INTEGERS:
        bound = _INTEGERS[kind]
        return lambda column: _read_integers(column, bound)
    if kind == TypeKind.DOUBLE:
        return _read_doubles
    if data_type.is_timestamp:
        return lambda column: _read_timestamps(column, data_type.unit, with_zone=kind == TypeKind.TIMESTAMPTZ)
    return None


def _read_integers(column: Sequence[bytes | None], bound: int) -> list[Any] | None:
    """Parse a column of integers. Return None if one is invalid or outside ``[-bound, bound)``, or all are NULL."""
    try:
        values = [None if item is None else int(item) for item in column]
    except ValueError:
        return None
    known = [value for value in values if value is not None]
    return values if known and -bound <= min(known) and max(known) < bound else None


def _read_doubles(column: Sequence[bytes | None]) -> list[Any] | None:
    """Parse a column of floats, or return None if one is invalid."""
    try:
        return [None if item is None else float(item) for item in column]
    except ValueError:
        return None


def _read_timestamps(column: Sequence[bytes | None], unit: TimeUnit, *, with_zone: bool) -> list[Any] | None:
    """Parse a column of timestamp texts into ticks since 1970, keeping NULLs.

    Return None if the column has few values, one is invalid, or they do not share one form: all without a time zone or,
    if ``with_zone``, all with one.
    """
    if len(column) < _VALUES_MIN:
        return None
    texts, form = pa.array(column, pa.binary()), _TIME + rf"(?:\.[0-9]{{1,{unit.digits}}})?"
    try:
        texts = texts.cast(pa.string())
        if pc.all(pc.match_substring_regex(texts, form + "$")).as_py():
            times = texts.cast(unit.arrow)
        elif with_zone and pc.all(pc.match_substring_regex(texts, form + _ZONE)).as_py():
            times = texts.cast(unit.arrow_utc)
        else:
            return None
    except pa.ArrowInvalid:
        return None
    values: list[Any] = times.cast(pa.int64()).to_pylist()
    return values
