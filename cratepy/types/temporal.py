"""Defines the unit of time, and converts between it, other units and the calendar.

A timestamp or a date is a number of *ticks* since 1970-01-01T00:00:00Z, and the time of an interval is a number of
ticks too. A tick is a millisecond, as in CrateDB. Code that computes with such values takes its factors from here.
Stored values and the numbers that clients exchange for timestamps are ticks, so another unit needs a new format.

A time of day (``time``, ``timetz``) is always in microseconds. Timeouts and settings are not SQL values, and have
their own units.
"""

from __future__ import annotations

import calendar
from typing import Final

import pyarrow as pa

#: The digits of a second that a tick resolves. Every constant below follows from it.
FRACTION_DIGITS: Final = 3
TICKS_PER_SECOND: Final[int] = 10**FRACTION_DIGITS
TICKS_PER_MILLISECOND: Final = TICKS_PER_SECOND // 1000
TICKS_PER_MINUTE: Final = 60 * TICKS_PER_SECOND
TICKS_PER_HOUR: Final = 60 * TICKS_PER_MINUTE
TICKS_PER_DAY: Final = 24 * TICKS_PER_HOUR
#: The start of the year 10000 in seconds. As a time, a float this large counts milliseconds instead of seconds.
FLOAT_SECONDS_MAX: Final = 253_402_300_800
#: Intervals are compared and divided as if every month had this many days.
DAYS_PER_MONTH: Final = 30
MICROS_PER_TICK: Final = 1_000_000 // TICKS_PER_SECOND
NANOS_PER_TICK: Final = 1000 * MICROS_PER_TICK
MICROS_PER_DAY: Final = TICKS_PER_DAY * MICROS_PER_TICK

#: The name of a tick in Arrow and NumPy, and the name of the timestamp type in the engine.
ARROW_UNIT, ENGINE_TIMESTAMP = {
    3: ("ms", "Timestamp(Millisecond, None)"),
    6: ("us", "Timestamp(Microsecond, None)"),
}[FRACTION_DIGITS]
ARROW_TIMESTAMP: Final = pa.timestamp(ARROW_UNIT)
ARROW_TIMESTAMP_UTC: Final = pa.timestamp(ARROW_UNIT, "UTC")
#: A regular expression that finds seconds whose fraction has digits that a tick cannot hold.
FINER_THAN_TICK: Final = rf":\d\d[.,]\d{{{FRACTION_DIGITS}}}0*[1-9]"

_DAYS_BEFORE_EPOCH: Final = 719_468


def days_from_civil(year: int, month: int, day: int) -> int:
    """Return the days since 1970-01-01 of a proleptic Gregorian date in any year (Hinnant's algorithm)."""
    year -= month <= 2
    era = year // 400
    year_of_era = year - era * 400
    day_of_year = (153 * (month + (-3 if month > 2 else 9)) + 2) // 5 + day - 1
    day_of_era = year_of_era * 365 + year_of_era // 4 - year_of_era // 100 + day_of_year
    return era * 146_097 + day_of_era - _DAYS_BEFORE_EPOCH


def civil_from_days(days: int) -> tuple[int, int, int]:
    """Return (year, month, day) for a count of days since 1970-01-01.

    This is the inverse of :func:`days_from_civil`.
    """
    days += _DAYS_BEFORE_EPOCH
    era, day_of_era = divmod(days, 146_097)
    year_of_era = (day_of_era - day_of_era // 1460 + day_of_era // 36_524 - day_of_era // 146_096) // 365
    day_of_year = day_of_era - (365 * year_of_era + year_of_era // 4 - year_of_era // 100)
    shifted = (5 * day_of_year + 2) // 153
    month = shifted + (3 if shifted < 10 else -9)
    return year_of_era + era * 400 + (month <= 2), month, day_of_year - (153 * shifted + 2) // 5 + 1


def days_of_month(year: int, month: int) -> int:
    """Return the number of days in a month."""
    return 29 if month == 2 and calendar.isleap(year) else (31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)[month - 1]


#: The timestamps of 0001-01-01 and 10000-01-01. Python's and Arrow's calendars cover the range between them.
YEAR_1: Final = days_from_civil(1, 1, 1) * TICKS_PER_DAY
YEAR_10000: Final = days_from_civil(10_000, 1, 1) * TICKS_PER_DAY
#: PostgreSQL's binary format counts from 2000-01-01.
POSTGRES_EPOCH_DAYS: Final = days_from_civil(2000, 1, 1)
POSTGRES_EPOCH: Final = POSTGRES_EPOCH_DAYS * TICKS_PER_DAY


def split_clock(ticks: int) -> tuple[int, int, int, int]:
    """Split a non-negative number of milliseconds into hours, minutes, seconds and milliseconds."""
    seconds, fraction = divmod(ticks, TICKS_PER_SECOND)
    return seconds // 3600, seconds // 60 % 60, seconds % 60, fraction


def interval_length(interval: list[int]) -> int:
    """Return an interval's length in ticks (milliseconds), counting a month as 30 days. Intervals compare by it."""
    return (interval[0] * DAYS_PER_MONTH + interval[1]) * TICKS_PER_DAY + interval[2]
