"""Defines the two units of time, and converts between them and the calendar.

A timestamp is a number of *ticks* since 1970-01-01T00:00:00Z. A tick is a millisecond, as in CrateDB, except in
a type that has a precision, where it is a microsecond. ``DataType.unit`` is the :class:`TimeUnit` of a type.
A date is always the milliseconds of its midnight, and the ``TICKS_PER_`` constants are for milliseconds too. The
numbers that users exchange for timestamps are milliseconds in both units.

A time of day (``time``, ``timetz``) is always in microseconds. Timeouts and settings are not SQL values, and have
their own units.
"""

from __future__ import annotations

import calendar
from typing import Final

import pyarrow as pa

#: The start of the year 10000 in seconds. As a time, a float this large counts milliseconds instead of seconds.
FLOAT_SECONDS_MAX: Final = 253_402_300_800
#: Intervals are compared and divided as if every month had this many days.
DAYS_PER_MONTH: Final = 30
#: The strings that stand for a time relative to the statement's start, each with its days after today or None for now.
RELATIVE_TIMES: Final = {"now": None, "today": 0, "tomorrow": 1, "yesterday": -1}
MONTHS: Final = (
    "January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November",
    "December",
)  # fmt: skip
WEEKDAYS: Final = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
#: The Julian day number of 1970-01-01.
JULIAN_EPOCH: Final = 2_440_588

_DAYS_BEFORE_EPOCH: Final = 719_468


def days_from_civil(year: int, month: int, day: int) -> int:
    """Return the days since 1970-01-01 of a proleptic Gregorian date in any year (Hinnant's algorithm).

    Like :func:`civil_from_days`, it also works on NumPy arrays of integers.
    """
    year = year - (month <= 2)
    era = year // 400
    year_of_era = year - era * 400
    day_of_year = (153 * (month - 3 + 12 * (month <= 2)) + 2) // 5 + day - 1
    day_of_era = year_of_era * 365 + year_of_era // 4 - year_of_era // 100 + day_of_year
    return era * 146_097 + day_of_era - _DAYS_BEFORE_EPOCH


def civil_from_days(days: int) -> tuple[int, int, int]:
    """Return (year, month, day) for a count of days since 1970-01-01.

    This is the inverse of :func:`days_from_civil`.
    """
    era = (days + _DAYS_BEFORE_EPOCH) // 146_097
    day_of_era = days + _DAYS_BEFORE_EPOCH - era * 146_097
    year_of_era = (day_of_era - day_of_era // 1460 + day_of_era // 36_524 - day_of_era // 146_096) // 365
    day_of_year = day_of_era - (365 * year_of_era + year_of_era // 4 - year_of_era // 100)
    shifted = (5 * day_of_year + 2) // 153
    month = shifted + 3 - 12 * (shifted >= 10)
    return year_of_era + era * 400 + (month <= 2), month, day_of_year - (153 * shifted + 2) // 5 + 1


def days_of_month(year: int, month: int) -> int:
    """Return the number of days in a month."""
    return 29 if month == 2 and calendar.isleap(year) else (31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)[month - 1]


#: PostgreSQL's binary format counts from 2000-01-01.
POSTGRES_EPOCH_DAYS: Final = days_from_civil(2000, 1, 1)


class TimeUnit:
    """The length of a tick and everything that follows from it. The only two are ``MILLIS`` and ``MICROS``."""

    def __init__(self, digits: int, arrow_unit: str, engine_unit: str) -> None:
        #: The digits of a second that a tick resolves.
        self.digits: Final = digits
        self.per_second: Final[int] = 10**digits
        self.per_millisecond: Final = self.per_second // 1000
        self.per_minute: Final = 60 * self.per_second
        self.per_hour: Final = 60 * self.per_minute
        self.per_day: Final = 24 * self.per_hour
        #: The microseconds in a tick.
        self.micros: Final = 1_000_000 // self.per_second
        #: The timestamps of 0001-01-01 and 10000-01-01. Python's and Arrow's calendars cover the range between them.
        self.year_1: Final = days_from_civil(1, 1, 1) * self.per_day
        self.year_10000: Final = days_from_civil(10_000, 1, 1) * self.per_day
        self.postgres_epoch: Final = POSTGRES_EPOCH_DAYS * self.per_day
        self.arrow: Final = pa.timestamp(arrow_unit)
        self.arrow_utc: Final = pa.timestamp(arrow_unit, "UTC")
        #: The name of the timestamp type in the engine's ``arrow_cast``.
        self.engine_name: Final = f"Timestamp({engine_unit}, None)"
        #: A regular expression that finds seconds whose fraction has digits that a tick cannot hold.
        self.finer_pattern: Final = rf":\d\d[.,]\d{{{digits}}}0*[1-9]"

    def __repr__(self) -> str:
        return f"TimeUnit({self.arrow.unit})"

    def convert(self, ticks: int, source: TimeUnit) -> int:
        """Convert ticks of the unit ``source`` to this unit, rounding down."""
        return ticks * source.micros // self.micros


MILLIS: Final = TimeUnit(3, "ms", "Millisecond")
MICROS: Final = TimeUnit(6, "us", "Microsecond")

TICKS_PER_MILLISECOND: Final = MILLIS.per_millisecond
TICKS_PER_SECOND: Final = MILLIS.per_second
TICKS_PER_DAY: Final = MILLIS.per_day
MICROS_PER_TICK: Final = MILLIS.micros
MICROS_PER_DAY: Final = MICROS.per_day
YEAR_1: Final = MILLIS.year_1
YEAR_10000: Final = MILLIS.year_10000
POSTGRES_EPOCH: Final = MILLIS.postgres_epoch


def unit_of_arrow(arrow_type: pa.DataType) -> TimeUnit:
    """Return the unit that holds an Arrow type's times best: MICROS for finer than milliseconds, else MILLIS."""
    return MICROS if pa.types.is_timestamp(arrow_type) and arrow_type.unit in ("us", "ns") else MILLIS


def split_clock(ticks: int, unit: TimeUnit = MILLIS) -> tuple[int, int, int, int]:
    """Split a non-negative number of ticks into hours, minutes, seconds and the remaining ticks."""
    seconds, fraction = divmod(ticks, unit.per_second)
    return seconds // 3600, seconds // 60 % 60, seconds % 60, fraction
