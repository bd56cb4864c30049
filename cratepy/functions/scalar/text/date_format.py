"""Formats timestamps and intervals by a pattern: date_format (MySQL's specifiers) and to_char (PostgreSQL's templates).

The output follows the observed behaviour of CrateDB's TimestampFormatter and DateTimeFormatter. As there, to_char has
no FM and TM modifiers and prints no time zone.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy.functions.scalar.datetime_kernels import (
    DAY,
    FRACTION,
    HOUR,
    MINUTE,
    SECOND,
    SECOND_OF_DAY,
    format_timestamps,
    in_microseconds,
    shift_timestamps,
    time_kernel,
)
from cratepy.functions.scalar.datetimes import as_time_arguments, iso_week, time_zone, to_local
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import intervals
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.temporal import (
    MICROS,
    TimeUnit,
    civil_from_days,
    days_from_civil,
    split_clock,
)

MONTHS: Final = (
    "January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November",
    "December",
)  # fmt: skip
DAYS: Final = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
_ROMAN: Final = ("I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII")
_DEFAULT_FORMAT: Final = "%Y-%m-%dT%H:%i:%s.%fZ"
_JULIAN_EPOCH: Final = 2_440_588


class TimestampFields:
    """The calendar and clock fields of a timestamp in microseconds."""

    __slots__ = ("day", "day_of_year", "days", "hour", "micros", "minute", "month", "second", "weekday", "year")

    def __init__(self, timestamp: int) -> None:
        self.days, time = divmod(timestamp, MICROS.per_day)
        self.year, self.month, self.day = civil_from_days(self.days)
        self.hour, self.minute, self.second, self.micros = split_clock(time, MICROS)
        self.weekday = (self.days + 3) % 7
        self.day_of_year = self.days - days_from_civil(self.year, 1, 1) + 1

    @property
    def hour12(self) -> int:
        return self.hour % 12 or 12

    @property
    def meridiem(self) -> str:
        return "AM" if self.hour < 12 else "PM"


def ordinal_suffix(number: int) -> str:
    """Return the English ordinal suffix of a number: st, nd, rd or th."""
    return "th" if number % 100 in (11, 12, 13) else {1: "st", 2: "nd", 3: "rd"}.get(number % 10, "th")


def _week_of_year(m: TimestampFields, first_weekday: int) -> int:
    """Return the week of the year for weeks that start on ``first_weekday`` (0 is Monday, 6 is Sunday).

    Days before the first such weekday are in week 0.
    """
    return (m.day_of_year + 6 - (m.weekday - first_weekday) % 7) // 7


def _sunday_week(m: TimestampFields) -> tuple[int, int]:
    """Return the year and the week (1 to 53) for weeks that start on Sunday."""
    week = _week_of_year(m, 6)
    if week:
        return m.year, week
    last_day = TimestampFields((days_from_civil(m.year, 1, 1) - 1) * MICROS.per_day)
    return m.year - 1, _week_of_year(last_day, 6)


_MYSQL: Final[dict[str, Callable[[TimestampFields], str]]] = {
    "a": lambda m: DAYS[m.weekday][:3],
    "b": lambda m: MONTHS[m.month - 1][:3],
    "c": lambda m: str(m.month),
    "D": lambda m: f"{m.day}{ordinal_suffix(m.day)}",
    "d": lambda m: f"{m.day:02d}",
    "e": lambda m: str(m.day),
    "f": lambda m: f"{m.micros:06d}",
    "H": lambda m: f"{m.hour:02d}",
    "h": lambda m: f"{m.hour12:02d}",
    "I": lambda m: f"{m.hour12:02d}",
    "i": lambda m: f"{m.minute:02d}",
    "j": lambda m: f"{m.day_of_year:03d}",
    "k": lambda m: str(m.hour),
    "l": lambda m: str(m.hour12),
    "M": lambda m: MONTHS[m.month - 1],
    "m": lambda m: f"{m.month:02d}",
    "p": lambda m: m.meridiem,
    "r": lambda m: f"{m.hour12:02d}:{m.minute:02d}:{m.second:02d} {m.meridiem}",
    "S": lambda m: f"{m.second:02d}",
    "s": lambda m: f"{m.second:02d}",
    "T": lambda m: f"{m.hour:02d}:{m.minute:02d}:{m.second:02d}",
    "U": lambda m: f"{_week_of_year(m, 6):02d}",
    "u": lambda m: f"{_monday_week(m):02d}",
    "V": lambda m: f"{_sunday_week(m)[1]:02d}",
    "v": lambda m: f"{iso_week(m.days)[1]:02d}",
    "W": lambda m: DAYS[m.weekday],
    "w": lambda m: str((m.weekday + 1) % 7),
    "X": lambda m: f"{_sunday_week(m)[0]:04d}",
    "x": lambda m: f"{iso_week(m.days)[0]:04d}",
    "Y": lambda m: f"{m.year:04d}",
    "y": lambda m: f"{m.year % 100:02d}" if m.year >= 100 else str(m.year),
}


def _monday_week(m: TimestampFields) -> int:
    """Return the ISO week, or 0 for a day that belongs to the last week of the previous year."""
    year, week = iso_week(m.days)
    return 0 if year < m.year else week


_SPECIFIER: Final = re.compile(r"%(.?)")


def date_format(pattern: str, timestamp: int) -> str:
    """Format a timestamp by a pattern of MySQL's ``%`` specifiers."""
    moment = TimestampFields(timestamp)
    return _SPECIFIER.sub(lambda m: _MYSQL[m[1]](moment) if m[1] in _MYSQL else m[1], pattern)


def _date_format_row(*arguments: Any) -> str:
    """Implement SQL's ``date_format([pattern, [zone,]] timestamp)`` for one row."""
    timestamp = arguments[-1]
    pattern = arguments[0] if len(arguments) > 1 else _DEFAULT_FORMAT
    if len(arguments) == 3:
        timestamp = to_local(timestamp, time_zone(arguments[1], "invalid time zone value '{}'"), MICROS)
    return date_format(pattern, timestamp)


def _fraction(digits: int) -> Callable[[TimestampFields], str]:
    """Return a formatter for the fraction of a second, cut to ``digits`` digits and without leading zeros."""
    return lambda m: str(m.micros // 10 ** (6 - digits))


_POSTGRES: Final[dict[str, Callable[[TimestampFields], str]]] = {
    "HH12": lambda m: f"{m.hour12:02d}",
    "HH24": lambda m: f"{m.hour:02d}",
    "HH": lambda m: f"{m.hour12:02d}",
    "MI": lambda m: f"{m.minute:02d}",
    "SSSSS": lambda m: str(m.hour * 3600 + m.minute * 60 + m.second),
    "SSSS": lambda m: str(m.hour * 3600 + m.minute * 60 + m.second),
    "SS": lambda m: f"{m.second:02d}",
    "MS": lambda m: f"{m.micros // 1000:03d}",
    "US": lambda m: f"{m.micros:06d}",
    **{f"FF{digits}": _fraction(digits) for digits in range(1, 7)},
    "Y,YYY": lambda m: f"{m.year // 1000},{m.year % 1000:03d}",
    "YYYY": lambda m: f"{m.year:04d}",
    "YYY": lambda m: f"{m.year % 1000:03d}",
    "YY": lambda m: f"{m.year % 100:02d}",
    "Y": lambda m: str(m.year % 10),
    "IYYY": lambda m: f"{iso_week(m.days)[0]:04d}",
    "IYY": lambda m: f"{iso_week(m.days)[0] % 1000:03d}",
    "IY": lambda m: f"{iso_week(m.days)[0] % 100:02d}",
    "I": lambda m: str(iso_week(m.days)[0] % 10),
    "MONTH": lambda m: f"{MONTHS[m.month - 1].upper():<7}",
    "Month": lambda m: f"{MONTHS[m.month - 1]:<7}",
    "month": lambda m: f"{MONTHS[m.month - 1].lower():<7}",
    "MON": lambda m: MONTHS[m.month - 1][:3].upper(),
    "Mon": lambda m: MONTHS[m.month - 1][:3],
    "mon": lambda m: MONTHS[m.month - 1][:3].lower(),
    "MM": lambda m: f"{m.month:02d}",
    "DAY": lambda m: f"{DAYS[m.weekday].upper():<8}",
    "Day": lambda m: f"{DAYS[m.weekday]:<8}",
    "day": lambda m: f"{DAYS[m.weekday].lower():<8}",
    "DY": lambda m: DAYS[m.weekday][:3].upper(),
    "Dy": lambda m: DAYS[m.weekday][:3],
    "dy": lambda m: DAYS[m.weekday][:3].lower(),
    "IDDD": lambda m: f"{(iso_week(m.days)[1] - 1) * 7 + m.weekday + 1:03d}",
    "DDD": lambda m: f"{m.day_of_year:03d}",
    "DD": lambda m: f"{m.day:02d}",
    "ID": lambda m: str(m.weekday + 1),
    "D": lambda m: str((m.weekday + 1) % 7 + 1),
    "IW": lambda m: f"{iso_week(m.days)[1]:02d}",
    "WW": lambda m: (
        f"{(m.day_of_year + TimestampFields(days_from_civil(m.year, 1, 1) * MICROS.per_day).weekday - 1) // 7 + 1:02d}"
    ),
    "W": lambda m: str((m.day - 1) // 7 + 1),
    "CC": lambda m: f"{(m.year + 99) // 100:02d}",
    "J": lambda m: str(m.days + _JULIAN_EPOCH),
    "Q": lambda m: str((m.month + 2) // 3),
    "RM": lambda m: f"{_ROMAN[m.month - 1]:<4}",
    "rm": lambda m: f"{_ROMAN[m.month - 1].lower():<4}",
    "AM": lambda m: m.meridiem,
    "PM": lambda m: m.meridiem,
    "am": lambda m: m.meridiem.lower(),
    "pm": lambda m: m.meridiem.lower(),
    "A.M.": lambda m: f"{m.meridiem[0]}.M.",
    "P.M.": lambda m: f"{m.meridiem[0]}.M.",
    "a.m.": lambda m: f"{m.meridiem[0].lower()}.m.",
    "p.m.": lambda m: f"{m.meridiem[0].lower()}.m.",
    "BC": lambda m: "AD" if m.year > 0 else "BC",
    "AD": lambda m: "AD" if m.year > 0 else "BC",
    "bc": lambda m: "ad" if m.year > 0 else "bc",
    "ad": lambda m: "ad" if m.year > 0 else "bc",
    "B.C.": lambda m: "A.D." if m.year > 0 else "B.C.",
    "A.D.": lambda m: "A.D." if m.year > 0 else "B.C.",
    "b.c.": lambda m: "a.d." if m.year > 0 else "b.c.",
    "a.d.": lambda m: "a.d." if m.year > 0 else "b.c.",
    "TZH": lambda _m: "",
    "TZM": lambda _m: "",
    "TZ": lambda _m: "",
    "tz": lambda _m: "",
    "OF": lambda _m: "",
}
_TEMPLATE: Final = re.compile(
    '"((?:[^"\\\\]|\\\\.)*)"|('
    + "|".join(re.escape(word) for word in sorted(_POSTGRES, key=len, reverse=True))
    + ")(TH|th)?"
)


def to_char(timestamp: int, pattern: str) -> str:
    """Format a timestamp by a PostgreSQL template such as ``YYYY-MM-DD``."""
    moment = TimestampFields(timestamp)

    def replaced(match: re.Match[str]) -> str:
        quoted, word, suffix = match.groups()
        if word is None:
            return re.sub(r"\\(.)", r"\1", quoted)
        text = _POSTGRES[word](moment)
        if suffix and text.strip().isdigit():
            ending = ordinal_suffix(int(text))
            text += ending.upper() if suffix == "TH" else ending
        return text

    return _TEMPLATE.sub(replaced, pattern)


def _to_char_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any, str], str]:
    """Return the row function of ``to_char``. An interval is formatted as an offset from year 0."""
    if arguments[0].kind != TypeKind.INTERVAL:
        return in_microseconds(to_char)(arguments, result)
    year_one = days_from_civil(0, 1, 1) * MICROS.per_day
    return lambda value, pattern: to_char(intervals.add_to_timestamp(year_one, value, MICROS), pattern)


#: The pattern elements that depend on the time of day, with the field that each shows.
_CLOCK: Final = {
    word: digits
    for words, digits in (
        ("%H %h %I %k %l %p HH12 HH24 HH AM PM am pm A.M. P.M. a.m. p.m.", HOUR),
        ("%i MI", MINUTE),
        ("%S %s SS", SECOND),
        ("%r %T SSSS SSSSS", SECOND_OF_DAY),
        ("%f MS US FF1 FF2 FF3 FF4 FF5 FF6", FRACTION),
    )
    for word in words.split()
}


def _date_format_kernel(values: Any, unit: TimeUnit, pattern: str = _DEFAULT_FORMAT, zone: str | None = None) -> Any:
    """Apply date_format to a NumPy array of timestamps, in the time zone ``zone`` if one is given.

    Return None to leave them to the row function if the pattern is too long or has no specifiers.
    """
    if zone is not None:
        shift = partial(to_local, zone=time_zone(zone, "invalid time zone value '{}'"), unit=unit)
        values = shift_timestamps(values, shift, unit)
    return format_timestamps(values, unit, pattern, _SPECIFIER, lambda part: _CLOCK.get(part[0], DAY), date_format)


def _to_char_kernel(values: Any, unit: TimeUnit, pattern: str) -> Any:
    """Apply to_char to a NumPy array of timestamps.

    Return None to leave them to the row function if the pattern is too long or has no template elements.
    """
    return format_timestamps(
        values, unit, pattern, _TEMPLATE, lambda part: _CLOCK.get(part[2], DAY), lambda part, at: to_char(at, part)
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="date_format",
        signatures=signatures(
            *(
                f"{prefix}{kind} -> text"
                for kind in ("timestamptz", "timestamp", "bigint")
                for prefix in ("", "text,", "text,text,")
            )
        ),
        row_of=lambda arguments, result: in_microseconds(_date_format_row)(as_time_arguments(arguments), result),
        arrow=time_kernel(_date_format_kernel, -1),
    ),
    Declaration(
        name="to_char",
        signatures=signatures("timestamp,text -> text", "timestamptz,text -> text", "interval,text -> text"),
        row_of=_to_char_row,
        arrow=time_kernel(_to_char_kernel, 0),
    ),
)
