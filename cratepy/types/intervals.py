"""Implements interval and calendar arithmetic on SQL values.

An interval has months, days and microseconds. Its SQL value is the list ``[months, days, milliseconds]``, which nodes
of earlier versions read in plans, followed by the remaining microseconds if there are any. Only :func:`pack` and
:func:`unpack` know that layout.

The arithmetic follows CrateDB's Joda periods (hours carry into days, days never into months) and PostgreSQL's rule that
adding months clamps the day to the end of the month.
"""

from __future__ import annotations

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

Interval = list[int]


def pack(months: int, days: int, micros: int) -> Interval:
    """Build the SQL value of an interval with exactly these fields."""
    millis, rest = divmod(abs(micros), 1000)
    if micros < 0:
        millis, rest = -millis, -rest
    return [months, days, millis, rest] if rest else [months, days, millis]


def unpack(interval: Interval) -> tuple[int, int, int]:
    """Return the months, days and microseconds of an interval."""
    return interval[0], interval[1], interval[2] * 1000 + (interval[3] if len(interval) > 3 else 0)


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


def add_to_timestamp(timestamp: int, interval: Interval, unit: TimeUnit = MILLIS) -> int:
    """Add an interval to a timestamp: months first, clamping the day to the month, then days and time.

    The result is rounded down to a tick. Raises RowOverflow if it exceeds 64 bits.
    """
    months, days, micros = unpack(interval)
    per_day = unit.per_day
    if months:
        day_number, time = divmod(timestamp, per_day)
        year, month, day = civil_from_days(day_number)
        year, month = year + (month - 1 + months) // 12, (month - 1 + months) % 12 + 1
        timestamp = days_from_civil(year, month, min(day, days_of_month(year, month))) * per_day + time
    result = timestamp + days * per_day + micros // unit.micros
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
