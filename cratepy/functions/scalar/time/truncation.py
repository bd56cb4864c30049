"""Rounds timestamps down to the start of a second, a day, a year or another period, for ``date_trunc``.

The functions take one timestamp or a non-empty NumPy array of them, as ticks of ``unit``.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np

from cratepy.errors import SQLParseError
from cratepy.functions.scalar.time.fields import remainder
from cratepy.types.temporal import MICROS, TimeUnit, civil_from_days, days_from_civil
from cratepy.types.time_zones import TimeZone

#: The periods of a fixed length, in microseconds.
_LENGTHS: Final = {
    "microsecond": 1,
    "millisecond": MICROS.per_millisecond,
    "second": MICROS.per_second,
    "minute": MICROS.per_minute,
    "hour": MICROS.per_hour,
    "day": MICROS.per_day,
    "week": 7 * MICROS.per_day,
}
#: The periods of the calendar: their months, and a year in which one of them starts.
_MONTHS: Final = {
    "month": (1, 0), "quarter": (3, 0), "year": (12, 0), "decade": (120, 0), "century": (1200, 1),
    "millennium": (12_000, 1),
}  # fmt: skip
#: PostgreSQL's abbreviations of the periods.
_ABBREVIATIONS: Final = {
    "microsecond": "us usec usecs usecond useconds", "millisecond": "ms msec msecs msecond mseconds",
    "second": "s sec secs", "minute": "m min mins", "hour": "h hr hrs", "day": "d", "week": "w", "month": "mon mons",
    "quarter": "qtr", "year": "y yr yrs", "decade": "dec decs", "century": "c cent", "millennium": "mil mils",
}  # fmt: skip
#: Each period by its singular, its plural and its abbreviations.
PERIODS: Final = {
    **{short: name for name, words in _ABBREVIATIONS.items() for short in words.split()},
    **{name + ending: name for name in (*_LENGTHS, *_MONTHS) for ending in ("", "s")},
    "centuries": "century",
    "millennia": "millennium",
}


def truncate(period: str, ticks: Any, unit: TimeUnit) -> Any:
    """Return the start of the period that contains a timestamp. Weeks start on Monday."""
    name = PERIODS.get(period.lower())
    if name is None:
        raise SQLParseError(f"invalid interval '{period}' for scalar 'date_trunc'")
    if name in _LENGTHS:
        length, origin = max(_LENGTHS[name] // unit.micros, 1), -3 * unit.per_day  # 1969-12-29 was a Monday.
        return (ticks - origin) // length * length + origin if name == "week" else ticks // length * length
    days = ticks // unit.per_day
    if isinstance(days, np.ndarray) and (last := int(days.max())) - (first := int(days.min())) < len(days):
        # The calendar is consulted once for each day: 12 ns per row instead of 150.
        return (_first_day(np.arange(first, last + 1), *_MONTHS[name]) * unit.per_day)[days - first]
    return _first_day(days, *_MONTHS[name]) * unit.per_day


def truncate_interval(period: str, fields: tuple[Any, Any, Any]) -> tuple[Any, Any, Any]:
    """Return the months, days and microseconds of an interval without what is less than the period."""
    name, (months, days, micros) = PERIODS.get(period.lower()), fields
    if name is None or name == "week":
        raise SQLParseError(f"date_trunc cannot truncate an interval to '{period}'")
    if name in _MONTHS:
        return months - remainder(months, _MONTHS[name][0]), 0 * days, 0 * micros
    return months, days, 0 * micros if name == "day" else micros - remainder(micros, _LENGTHS[name])


def _first_day(days: Any, months: int, origin_year: int) -> Any:
    """Return the first day of the period of ``months`` months that contains a day since 1970."""
    year, month, _ = civil_from_days(days)
    start = ((year - origin_year) * 12 + month - 1) // months * months
    return days_from_civil(start // 12 + origin_year, start % 12 + 1, 1)


def _is_within_day(period: str) -> bool:
    return _LENGTHS.get(PERIODS[period.lower()], MICROS.per_day) < MICROS.per_day


def truncate_in_zone(period: str, ticks: Any, unit: TimeUnit, zone: TimeZone) -> Any:
    """Truncate in local time as PostgreSQL does: a period that is shorter than a day keeps the timestamp's offset."""
    offset = zone.offset_s(ticks, unit) * unit.per_second
    start = truncate(period, ticks + offset, unit)
    return start - offset if _is_within_day(period) else zone.from_local(start, unit)


def truncate_to_occurrence(period: str, ticks: Any, unit: TimeUnit, zone: TimeZone) -> Any:
    """Truncate in local time as CrateDB does: to a moment at which the clocks showed the start of the period.

    If there are two, that is the first. A period that is shorter than a day starts at the last one before the
    timestamp. Partitions are named by these values, so they must never change.
    """
    start = truncate(period, zone.to_local(ticks, unit), unit)
    first = zone.from_local(start, unit, prefers_earlier=True)
    if not _is_within_day(period):
        return first
    second = zone.from_local(start, unit)
    return first + (second <= ticks) * (second - first)
