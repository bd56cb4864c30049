"""Implements interval and calendar arithmetic on SQL values.

An interval has months, days and microseconds. Its SQL value is the list ``[months, days, milliseconds]``, which nodes
of earlier versions read in plans, followed by the remaining microseconds if there are any. Only :func:`pack` and
:func:`unpack` know that layout.

The arithmetic follows CrateDB's Joda periods (hours carry into days, days never into months) and PostgreSQL's rule that
adding months clamps the day to the end of the month.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np

from cratepy.errors import RowOverflow
from cratepy.types.temporal import (
    DAYS_PER_MONTH,
    MICROS_PER_DAY,
    MILLIS,
    TimeUnit,
    civil_from_days,
    days_from_civil,
    days_of_month,
)
from cratepy.types.time_zones import TimeZone

Interval = list[int]

#: Arrow counts the time of an interval in 64 bits of nanoseconds, which last for 292 years.
TIME_MICROS_MAX: Final = (2**63 - 1) // 1000


def pack(months: int, days: int, micros: int) -> Interval:
    """Build the SQL value of an interval with exactly these fields."""
    millis, rest = divmod(abs(micros), 1000)
    if micros < 0:
        millis, rest = -millis, -rest
    return [months, days, millis, rest] if rest else [months, days, millis]


def unpack(interval: Interval) -> tuple[int, int, int]:
    """Return the months, days and microseconds of an interval."""
    return interval[0], interval[1], interval[2] * 1000 + (interval[3] if len(interval) > 3 else 0)


def is_interval(fields: list[object]) -> bool:
    """Return True if a list is the SQL value of an interval."""
    numbers = [field for field in fields if type(field) is int]
    if len(numbers) != len(fields) or len(numbers) not in (3, 4):
        return False
    months, days, micros = unpack(numbers)
    return all(-(2**31) <= count < 2**31 for count in (months, days)) and abs(micros) <= TIME_MICROS_MAX


def has_micros(interval: Interval) -> bool:
    """Return True if the interval's time is not a whole number of milliseconds."""
    return len(interval) > 3


def without_micros(interval: Interval) -> Interval:
    """Return the interval in whole milliseconds, which is all that nodes of earlier versions can read."""
    return interval[:3]


def make_interval(months: int, days: int, micros: int) -> Interval:
    """Build an interval, carrying whole days out of the microseconds.

    Raise RowOverflow if months or days exceed 32 bits.
    """
    sign = -1 if micros < 0 else 1
    carried, rest = divmod(abs(micros), MICROS_PER_DAY)
    days += sign * carried
    if abs(months) > 2**31 - 1 or abs(days) > 2**31 - 1:
        raise RowOverflow("interval out of range")
    return pack(months, days, sign * rest)


def keep_hours(months: int, days: int, micros: int) -> Interval:
    """Build an interval like :func:`make_interval`, but carry days out of its time only if that is too long to hold."""
    carried = make_interval(months, days, micros)
    return pack(months, days, micros) if abs(micros) <= TIME_MICROS_MAX else carried


def length_micros(interval: Interval) -> int:
    """Return an interval's length in microseconds, counting a month as 30 days. Intervals compare by it."""
    months, days, micros = unpack(interval)
    return (months * DAYS_PER_MONTH + days) * MICROS_PER_DAY + micros


def add(left: Interval, right: Interval) -> Interval:
    return make_interval(*(a + b for a, b in zip(unpack(left), unpack(right), strict=True)))


def subtract(left: Interval, right: Interval) -> Interval:
    return add(left, negate(right))


def negate(value: Interval) -> Interval:
    return [-part for part in value]


def multiply(value: Interval, factor: int) -> Interval:
    return make_interval(*(part * factor for part in unpack(value)))


def between(left: int, right: int, unit: TimeUnit = MILLIS) -> Interval:
    """Return the difference ``left - right`` of two timestamps as an interval of days and time."""
    return make_interval(0, 0, (left - right) * unit.micros)


def add_months(timestamps: Any, months: Any, unit: TimeUnit) -> Any:
    """Add months to a timestamp, or to a NumPy array of them. A day that the month lacks becomes its last day."""
    days = timestamps // unit.per_day
    year, month, day = civil_from_days(days)
    first, end = (days_from_civil(year + at // 12, at % 12 + 1, 1) for at in (month + months - 1, month + months))
    excess = first + day - end
    return timestamps + (first + day - 1 - excess * (excess > 0) - days) * unit.per_day


def add_in_zone(timestamps: Any, fields: Sequence[Any], unit: TimeUnit, zone: TimeZone) -> Any:
    """Add an interval's months and days to a timestamp by a zone's calendar, and then its microseconds.

    The timestamp and the three ``fields`` may be NumPy arrays. The result is not checked for an overflow.
    """
    months, days, micros = fields
    if np.any(months):
        moved = zone.from_local(add_months(zone.to_local(timestamps, unit), months, unit), unit)
        timestamps = timestamps + (months != 0) * (moved - timestamps)
    if np.any(days):
        moved = zone.from_local(zone.to_local(timestamps, unit) + days * unit.per_day, unit)
        timestamps = timestamps + (days != 0) * (moved - timestamps)
    return timestamps + micros // unit.micros


def add_to_timestamp(timestamp: int, interval: Interval, unit: TimeUnit = MILLIS) -> int:
    """Add an interval to a timestamp: months first, clamping the day to the month, then days and time.

    The result is rounded down to a tick. Raises RowOverflow if it exceeds 64 bits.
    """
    months, days, micros = unpack(interval)
    result: int = (
        (add_months(timestamp, months, unit) if months else timestamp) + days * unit.per_day + micros // unit.micros
    )
    if not -(2**63) <= result < 2**63:
        raise RowOverflow("long overflow")
    return result


def age(left: int, right: int, unit: TimeUnit = MILLIS) -> Interval:
    """Return the interval from ``right`` to ``left`` in months, days and time, like Joda's period between two dates."""
    if left < right:
        return negate(age(right, left, unit))
    left_day, left_time = divmod(left, unit.per_day)
    right_day, right_time = divmod(right, unit.per_day)
    left_year, left_month, left_dom = civil_from_days(left_day)
    right_year, right_month, right_dom = civil_from_days(right_day)
    months = (left_year - right_year) * 12 + left_month - right_month
    clamped = min(right_dom, days_of_month(left_year, left_month))
    if (left_dom, left_time) < (clamped, right_time):
        months -= 1
    rest = left - add_to_timestamp(right, [months, 0, 0], unit)
    return make_interval(months, 0, rest * unit.micros)
