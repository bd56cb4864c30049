"""Reads the time of a log record, which is a text or a number of some unit since 1970."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Final

from cratepy.errors import CrateError
from cratepy.types.parsing import parse_timestamp
from cratepy.types.temporal import MICROS

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_NUMBER: Final = re.compile(r"[0-9]{1,20}(?:\.[0-9]{1,20})?")
_ISO_TIME: Final = re.compile(
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:[.,]\d{1,6}(\d{0,3})\d*)?(?:Z|[+-][\d:]+)?", re.ASCII
)
_TEXT_CHARS_MAX: Final = 64
#: Without a unit, a number counts from this many seconds on, which is in 1973. The units then do not overlap.
_GUESSED_S_MIN: Final = 10**8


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
    for guess_ns in (1, 10**3, 10**6, 10**9):
        if (time_ns := number * guess_ns) >= _GUESSED_S_MIN * 10**9:
            return int(time_ns)
    return None


def _parse_text(text: str) -> int | None:
    try:
        if found := _ISO_TIME.fullmatch(text):
            moment = datetime.fromisoformat(text)
            time_us = ((moment if moment.tzinfo else moment.replace(tzinfo=UTC)) - _EPOCH) // _MICROSECOND
            return time_us * 1000 + (int(found[1].ljust(3, "0")) if found[1] else 0)
        # A date alone would put all records of a day at midnight.
        return parse_timestamp(text, keeps_zone=True, unit=MICROS) * 1000 if ":" in text else None
    except (ValueError, OverflowError, CrateError):
        return None
