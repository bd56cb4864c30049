"""Implements interval and calendar arithmetic on SQL values.

An interval is ``[months, days, ticks]`` and a timestamp is ticks since 1970 (see ``temporal``). The arithmetic follows
CrateDB's Joda periods (hours carry into days, days never into months) and PostgreSQL's rule that adding months clamps
the day to the end of the month.
"""

from __future__ import annotations

from cratepy.errors import RowOverflow
from cratepy.types.temporal import (
    TICKS_PER_DAY,
    civil_from_days,
    days_from_civil,
    days_of_month,
)

Interval = list[int]


def make_interval(months: int, days: int, ticks: int) -> Interval:
    """Build the interval ``[months, days, ticks]``, carrying whole days out of the ticks (milliseconds).

    Raise RowOverflow if months or days exceed 32 bits.
    """
    sign = -1 if ticks < 0 else 1
    carried, rest = divmod(abs(ticks), TICKS_PER_DAY)
    days += sign * carried
    if abs(months) > 2**31 - 1 or abs(days) > 2**31 - 1:
        raise RowOverflow("interval out of range")
    return [months, days, sign * rest]


def add(left: Interval, right: Interval) -> Interval:
    return make_interval(*(a + b for a, b in zip(left, right, strict=True)))


def subtract(left: Interval, right: Interval) -> Interval:
    return add(left, negate(right))


def negate(value: Interval) -> Interval:
    return [-part for part in value]


def multiply(value: Interval, factor: int) -> Interval:
    return make_interval(*(part * factor for part in value))


def between(left: int, right: int) -> Interval:
    """Return the difference ``left - right`` of two timestamps as an interval of days and milliseconds."""
    return make_interval(0, 0, left - right)


def add_to_timestamp(timestamp: int, interval: Interval) -> int:
    """Add an interval to a timestamp: months first, clamping the day to the month, then days and time.

    Raises RowOverflow if the result exceeds 64 bits.
    """
    months, days, ticks = interval
    if months:
        day_number, time = divmod(timestamp, TICKS_PER_DAY)
        year, month, day = civil_from_days(day_number)
        year, month = year + (month - 1 + months) // 12, (month - 1 + months) % 12 + 1
        timestamp = days_from_civil(year, month, min(day, days_of_month(year, month))) * TICKS_PER_DAY + time
    result = timestamp + days * TICKS_PER_DAY + ticks
    if not -(2**63) <= result < 2**63:
        raise RowOverflow("long overflow")
    return result


def age(left: int, right: int) -> Interval:
    """Return the interval from ``right`` to ``left`` in months, days and time, like Joda's period between two dates."""
    if left < right:
        return negate(age(right, left))
    left_day, left_time = divmod(left, TICKS_PER_DAY)
    right_day, right_time = divmod(right, TICKS_PER_DAY)
    left_year, left_month, left_dom = civil_from_days(left_day)
    right_year, right_month, right_dom = civil_from_days(right_day)
    months = (left_year - right_year) * 12 + left_month - right_month
    clamped = min(right_dom, days_of_month(left_year, left_month))
    if (left_dom, left_time) < (clamped, right_time):
        months -= 1
    rest = left - add_to_timestamp(right, [months, 0, 0])
    return make_interval(months, 0, rest)
