"""Formats timestamps by a pattern of MySQL's specifiers (``date_format``), as CrateDB's TimestampFormatter does.

The pattern ``%d %b %Y`` gives ``05 Mar 2024``. ``_compile`` splits it into literal text and an ``Element`` for each
specifier: how to read a number from the timestamp, how to print it, and for how many seconds it stays the same.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable
from typing import Any, Final

from cratepy import limits
from cratepy.functions.scalar.time.datetime_kernels import time_kernel
from cratepy.functions.scalar.time.fields import (
    Element,
    Fields,
    Pattern,
    format_fields,
    format_timestamps,
    iso_week,
    ordinal_suffix,
)
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType
from cratepy.types.temporal import MONTHS, WEEKDAYS, TimeUnit, civil_from_days, days_from_civil
from cratepy.types.time_zones import require_iso_zone

_DEFAULT_FORMAT: Final = "%Y-%m-%dT%H:%i:%s.%fZ"
_SPECIFIER: Final = re.compile(r"%(.?)")
_TWO_DIGITS: Final = "{:02d}".format
_FOUR_DIGITS: Final = "{:04d}".format


def _hour_of_twelve(fields: Fields) -> Any:
    return (fields.hour + 11) % 12 + 1


def _sunday_week(fields: Fields) -> tuple[Any, Any]:
    """Return the year and the week (1 to 53) for weeks that start on Sunday."""
    sunday = fields.days - (fields.weekday + 1) % 7
    year = civil_from_days(sunday)[0]
    return year, (sunday - days_from_civil(year, 1, 1)) // 7 + 1


def _week_or_zero(fields: Fields, year: Any, week: Any) -> Any:
    """Return the week of a year, or 0 for a day that belongs to the last week of the previous year."""
    return week * (year >= fields.year)


_MYSQL: Final[dict[str, Element]] = {
    "a": Element(lambda f: f.weekday, lambda weekday: WEEKDAYS[weekday][:3]),
    "b": Element(lambda f: f.month, lambda month: MONTHS[month - 1][:3]),
    "c": Element(lambda f: f.month, str),
    "D": Element(lambda f: f.day, lambda day: f"{day}{ordinal_suffix(day)}"),
    "d": Element(lambda f: f.day, _TWO_DIGITS),
    "e": Element(lambda f: f.day, str),
    "f": Element(lambda f: f.fraction, "{:06d}".format, 0),
    "H": Element(lambda f: f.hour, _TWO_DIGITS, 3600),
    "h": Element(_hour_of_twelve, _TWO_DIGITS, 3600),
    "I": Element(_hour_of_twelve, _TWO_DIGITS, 3600),
    "i": Element(lambda f: f.minute, _TWO_DIGITS, 60),
    "j": Element(lambda f: f.day_of_year, "{:03d}".format),
    "k": Element(lambda f: f.hour, str, 3600),
    "l": Element(_hour_of_twelve, str, 3600),
    "M": Element(lambda f: f.month, lambda month: MONTHS[month - 1]),
    "m": Element(lambda f: f.month, _TWO_DIGITS),
    "p": Element(lambda f: f.hour, lambda hour: "AM" if hour < 12 else "PM", 3600),
    "S": Element(lambda f: f.second, _TWO_DIGITS, 1),
    "s": Element(lambda f: f.second, _TWO_DIGITS, 1),
    "U": Element(lambda f: _week_or_zero(f, *_sunday_week(f)), _TWO_DIGITS),
    "u": Element(lambda f: _week_or_zero(f, *iso_week(f.days)), _TWO_DIGITS),
    "V": Element(lambda f: _sunday_week(f)[1], _TWO_DIGITS),
    "v": Element(lambda f: iso_week(f.days)[1], _TWO_DIGITS),
    "W": Element(lambda f: f.weekday, WEEKDAYS.__getitem__),
    "w": Element(lambda f: (f.weekday + 1) % 7, str),
    "X": Element(lambda f: _sunday_week(f)[0], _FOUR_DIGITS),
    "x": Element(lambda f: iso_week(f.days)[0], _FOUR_DIGITS),
    "Y": Element(lambda f: f.year, _FOUR_DIGITS),
    "y": Element(lambda f: f.year, lambda year: f"{year % 100:02d}" if year >= 100 else str(year)),
}
#: The specifiers that stand for several others.
_COMBINED: Final = {"r": "%h:%i:%s %p", "T": "%H:%i:%s"}


def _compile(pattern: str) -> Pattern:
    """Split a pattern into text and elements. An unknown specifier stands for its letter."""
    parts: list[str | Element] = []
    for index, piece in enumerate(_SPECIFIER.split(pattern)):
        if index % 2 and piece in _COMBINED:
            parts += _compile_short(_COMBINED[piece])
        elif piece:
            parts.append(_MYSQL.get(piece, piece) if index % 2 else piece)
    return parts


_compile_short: Final = functools.lru_cache(limits.TEMPLATES_CACHED_MAX)(_compile)


def _prepare(pattern: str = _DEFAULT_FORMAT, zone: str | None = None) -> tuple[Pattern, Any]:
    """Return the compiled pattern and the time zone for the leading arguments of ``date_format``."""
    compiled = _compile_short(pattern) if len(pattern) <= limits.TEMPLATE_CHARS_MAX else _compile(pattern)
    return compiled, None if zone is None else require_iso_zone(zone)


def _date_format_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., str]:
    """Return the row function of ``date_format([pattern, [zone,]] timestamp)``."""

    def write(*values: Any) -> str:
        pattern, zone = _prepare(*values[:-1])
        return format_fields(pattern, Fields.of_timestamp(values[-1], arguments[-1].unit, zone))

    return write


def _date_format_array(ticks: Any, unit: TimeUnit, *constants: str) -> Any:
    pattern, zone = _prepare(*constants)
    return format_timestamps(pattern, ticks, unit, zone)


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
        row_of=_date_format_row,
        arrow=time_kernel(_date_format_array, -1),
    ),
)
