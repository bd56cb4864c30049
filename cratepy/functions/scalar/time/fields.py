"""Splits timestamps and intervals into their fields, and writes fields as text for ``to_char`` and ``date_format``.

A pattern is a sequence of strings and of :class:`Element` objects. An element computes a number from the fields, for
one value or for a whole array, and turns each distinct number into text once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.functions.scalar.time.datetime_kernels import dictionary_encode, take_as_views
from cratepy.types import lazy_compute as pc
from cratepy.types.temporal import DAYS_PER_MONTH, MICROS, TimeUnit, civil_from_days, days_from_civil
from cratepy.types.time_zones import TimeZone


def divide(dividend: Any, divisor: int) -> Any:
    """Divide integers by a positive number, rounding toward zero."""
    return (dividend + (dividend < 0) * (divisor - 1)) // divisor


def remainder(dividend: Any, divisor: int) -> Any:
    """Return the remainder of :func:`divide`, which has the sign of the dividend."""
    return dividend - divide(dividend, divisor) * divisor


def weekday_of(days: Any) -> Any:
    """Return the day of the week of days since 1970-01-01, from 0 for Monday."""
    return (days + 3) % 7


def iso_week(days: Any) -> tuple[Any, Any]:
    """Return the ISO year and week of days since 1970-01-01."""
    thursday = days - weekday_of(days) + 3
    year = civil_from_days(thursday)[0]
    return year, (thursday - days_from_civil(year, 1, 1)) // 7 + 1


class Fields:
    """The calendar and clock fields of a timestamp or an interval, or of an array of them.

    All fields of an interval may be negative, and its hours may exceed 23.
    """

    def __init__(self, date: tuple[Any, Any, Any], days: Any, micros: Any, setting: Any = None) -> None:
        self.year, self.month, self.day = date
        #: The days since 1970-01-01, or None for an interval.
        self.days = days
        #: The microseconds of the day.
        self.micros = micros
        #: The index of the time zone's setting, or None without a zone.
        self.setting = setting

    @classmethod
    def of_timestamp(cls, ticks: Any, unit: TimeUnit, zone: TimeZone | None = None) -> Fields:
        """Return the fields of timestamps, in the local time of the zone if one is given."""
        local = ticks if zone is None else zone.to_local(ticks, unit)
        days = local // unit.per_day
        setting = None if zone is None else zone.setting_index(ticks, unit)
        return cls(civil_from_days(days), days, (local - days * unit.per_day) * unit.micros, setting)

    @classmethod
    def of_interval(cls, months: Any, days: Any, micros: Any) -> Fields:
        """Return the fields of intervals."""
        return cls((divide(months, 12), remainder(months, 12), days), None, micros)

    @cached_property
    def second_of_day(self) -> Any:
        return divide(self.micros, MICROS.per_second)

    @property
    def hour(self) -> Any:
        return divide(self.second_of_day, 3600)

    @property
    def minute(self) -> Any:
        return remainder(divide(self.second_of_day, 60), 60)

    @property
    def second(self) -> Any:
        return remainder(self.second_of_day, 60)

    @property
    def fraction(self) -> Any:
        """The microseconds of the second."""
        return self.micros - self.second_of_day * MICROS.per_second

    @property
    def weekday(self) -> Any:
        """The day of the week, from 0 for Monday."""
        return weekday_of(self.days)

    @property
    def day_of_year(self) -> Any:
        """The day of the year from 1, or the length of an interval's months and days in days."""
        if self.days is None:
            return (self.year * 12 + self.month) * DAYS_PER_MONTH + self.day
        return self.days - days_from_civil(self.year, 1, 1) + 1


class Element(NamedTuple):
    """A part of a pattern that shows a field."""

    read: Callable[[Fields], Any]
    write: Callable[[int], str]
    #: The element is the same throughout each period of this many seconds of local time. 0 means that it is not.
    step_s: int = 86_400


Pattern = Sequence[str | Element]


def padded(width: int) -> Callable[[int], str]:
    """Return a function that writes a number with at least ``width`` digits after its sign."""
    return lambda number: f"{number:0{width + (number < 0)}d}"


def ordinal_suffix(number: int) -> str:
    """Return the English ordinal suffix of a number: st, nd, rd or th."""
    return "th" if abs(number) % 100 in (11, 12, 13) else {1: "st", 2: "nd", 3: "rd"}.get(abs(number) % 10, "th")


def format_fields(pattern: Pattern, fields: Fields) -> str:
    """Write the fields of one value by a pattern."""
    return "".join([part if isinstance(part, str) else part.write(part.read(fields)) for part in pattern])


def format_field_arrays(pattern: Pattern, fields: Fields) -> Any:
    """Write the fields of an array of values by a pattern, into an Arrow array.

    Return None to leave them to :func:`format_fields` if the pattern is long, because that checks the sizes of results.
    """
    if not 0 < len(pattern) <= limits.PATTERN_KERNEL_PARTS_MAX or (
        sum(len(part) for part in pattern if isinstance(part, str)) > limits.PATTERN_KERNEL_CHARS_MAX
    ):
        return None
    count = len(fields.micros)
    columns, before = [], ""
    for part in pattern:
        if isinstance(part, str):
            before += part
            continue
        numbers, places = dictionary_encode(np.broadcast_to(part.read(fields), count).astype(np.int64, copy=False))
        columns.append(pa.array([before + part.write(number) for number in numbers]).take(places))
        before = ""
    return pc.binary_join_element_wise(*columns, before, "") if columns else pa.repeat(before, count)


def format_timestamps(pattern: Pattern, ticks: np.ndarray, unit: TimeUnit, zone: TimeZone | None) -> Any:
    """Write an array of timestamps by a pattern, like :func:`format_field_arrays`.

    Timestamps that differ only in what the pattern does not show are written once.
    """
    step = min((part.step_s for part in pattern if isinstance(part, Element)), default=0) * unit.per_second
    if not step:
        return format_field_arrays(pattern, Fields.of_timestamp(ticks, unit, zone))
    moments, places = dictionary_encode((ticks if zone is None else zone.to_local(ticks, unit)) // step)
    texts = format_field_arrays(pattern, Fields.of_timestamp(np.array(moments) * step, unit))
    return None if texts is None else take_as_views(texts, places)
