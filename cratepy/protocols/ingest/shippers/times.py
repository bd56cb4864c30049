"""Reads the time of a log record, which is a text or a number of some unit since 1970."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import repeat
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.types.epoch_units import NANOS_PER_UNIT, guess_unit
from cratepy.types.parsing import parse_timestamp
from cratepy.types.temporal import MICROS

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_NUMBER: Final = re.compile(r"[0-9]{1,20}(?:\.[0-9]{1,20})?")
_ISO_TIME: Final = re.compile(
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:[.,]\d{1,6}(\d{0,3})\d*)?(?:Z|[+-][\d:]+)?", re.ASCII
)
#: Go writes the name of a zone after its offset.
_ZONE_NAME: Final = re.compile(r"(?<=[+-]\d{4}) [A-Z]{3,5}\Z")
_SHORTEST_CHARS, _TEXT_CHARS_MAX = len("2026-01-01T00:00:00Z"), 64
#: With fewer values, setting up an array costs more than it saves.
_ARRAY_VALUES_MIN: Final = 16


def read_times_ns(unit_ns: int | None, values: list[Any]) -> list[int | None]:
    """Return the result of :func:`read_time_ns` for each value. Times of one usual form are converted together."""
    if len(values) >= _ARRAY_VALUES_MIN and (times_ns := _convert_together(unit_ns, values)) is not None:
        return times_ns
    return list(map(read_time_ns, repeat(unit_ns), values))


def _convert_together(unit_ns: int | None, values: list[Any]) -> list[Any] | None:
    """Return the times of texts with a zone, or of integers of one unit. Return None unless all are valid."""
    kinds = set(map(type, values))
    try:
        if kinds == {str} and not "".join(values).isdecimal():
            times = pa.array(values, pa.string()).cast(pa.timestamp("ns", "UTC")).to_numpy().view(np.int64)
            return times.tolist() if times.min() > 0 and min(map(len, values)) >= _SHORTEST_CHARS else None
        numbers = np.array(list(map(int, values)), np.int64) if kinds in ({str}, {int}) else None
    except (ValueError, OverflowError):
        return None
    if numbers is None:
        return None
    least, most = int(numbers.min()), int(numbers.max())
    if (first_ns := read_time_ns(unit_ns, least)) is None or read_time_ns(unit_ns, most) != most * (first_ns // least):
        return None
    return list((numbers * (first_ns // least)).tolist())


def read_time_ns(unit_ns: int | None, value: Any) -> int | None:
    """Return a time in nanoseconds since 1970, or None if the value is no time between then and the year 2262.

    A text without a zone is in UTC. Without ``unit_ns``, the size of a number tells its unit.
    """
    time_ns = None
    if type(value) is int:
        time_ns = _scale(value, unit_ns)
    elif type(value) is float:
        time_ns = _scale(Decimal(repr(value)), unit_ns)
    elif type(value) is str and len(value) <= _TEXT_CHARS_MAX:
        if value.isdecimal():
            time_ns = _scale(int(value), unit_ns)
        else:
            time_ns = _scale(Decimal(value), unit_ns) if _NUMBER.fullmatch(value) else _parse_text(value)
    return time_ns if time_ns is not None and 0 < time_ns < 2**63 else None


def _scale(number: int | Decimal, unit_ns: int | None) -> int | None:
    if unit_ns is not None:
        return int(number * unit_ns)
    return None if (unit := guess_unit(number)) is None else int(number * NANOS_PER_UNIT[unit])


def _parse_text(text: str) -> int | None:
    try:
        if found := _ISO_TIME.fullmatch(text):
            moment = datetime.fromisoformat(text)
            time_us = ((moment if moment.tzinfo else moment.replace(tzinfo=UTC)) - _EPOCH) // _MICROSECOND
            return time_us * 1000 + (int(found[1].ljust(3, "0")) if found[1] else 0)
        # A date alone would put all records of a day at midnight.
        return parse_timestamp(_ZONE_NAME.sub("", text), keeps_zone=True, unit=MICROS) * 1000 if ":" in text else None
    except (ValueError, OverflowError, CrateError):
        return None
