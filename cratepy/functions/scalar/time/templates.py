"""Splits PostgreSQL's templates for dates and times, and writes timestamps and intervals by them (``to_char``).

The template ``FMDDth Mon YYYY`` gives ``5th Mar 2024``. ``split_template`` finds its keywords, here ``DD`` with the
modifiers ``FM`` (no padding) and ``th``. ``_compile`` turns each into an ``Element``, which reads one number from the
value's ``Fields`` and prints it. The fields of an interval have no date, so their ``days`` is None.

The keywords and modifiers are those of PostgreSQL's manual, section 9.8. Names are English, also with ``TM``.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from cratepy import limits
from cratepy.errors import InvalidDatetimeFormat
from cratepy.functions.kernel_utils import constant_value_of
from cratepy.functions.scalar.time.datetime_kernels import interval_fields, time_kernel
from cratepy.functions.scalar.time.fields import (
    Element,
    Fields,
    Pattern,
    divide,
    format_field_arrays,
    format_fields,
    format_timestamps,
    iso_week,
    ordinal_suffix,
    padded,
    remainder,
)
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import intervals
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.temporal import JULIAN_EPOCH, MONTHS, WEEKDAYS
from cratepy.types.time_zones import UTC, ClockSetting, TimeZone, offset_text, require_zone

ROMAN_MONTHS: Final = ("I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII")
#: Matches a quoted string, an escaped quote, or else one character.
LITERAL: Final = r'"(?P<quoted>(?>[^"\\]++|\\.?)*+)"?|\\(?P<escaped>")|(?P<character>.)'
_DAY_S: Final = 86_400


def _year(fields: Fields, year: Any) -> Any:
    """Return a year as it is written: the year before 1 AD is 1 BC."""
    return year if fields.days is None else abs(year - (year <= 0))


def _century(fields: Fields) -> Any:
    if fields.days is None:
        return divide(fields.year, 100)
    return (_year(fields, fields.year) + 99) // 100 * (1 - 2 * (fields.year <= 0))


def _hour_of_twelve(fields: Fields) -> Any:
    hour = remainder(fields.hour, 12)
    return hour + 12 * (hour == 0)


def _roman_month(fields: Fields) -> Any:
    """Return the month for ``RM``, or 0 if there is none. The negative months of an interval count from December."""
    year, month = fields.year, fields.month
    return month + 13 * (month < 0) + (month == 0) * (12 * (year > 0) + (year < 0))


def _year_digits(read: Callable[[Fields], Any], count: int) -> Callable[[Fields], Any]:
    """Return a function that reads the last ``count`` digits of a year, or the whole year for 4."""
    return lambda f: _year(f, read(f)) if count == 4 else remainder(_year(f, read(f)), 10**count)


def _fraction_digits(count: int) -> Callable[[Fields], Any]:
    return lambda f: divide(f.fraction, 10 ** (6 - count))


#: The keywords that show a number: how it is read, its width, and the seconds for which it stays the same.
_NUMBERS: Final[dict[str, tuple[Callable[[Fields], Any], int, int]]] = {
    "HH": (_hour_of_twelve, 2, 3600),
    "HH12": (_hour_of_twelve, 2, 3600),
    "HH24": (lambda f: f.hour, 2, 3600),
    "MI": (lambda f: f.minute, 2, 60),
    "SS": (lambda f: f.second, 2, 1),
    "SSSS": (lambda f: f.second_of_day, 0, 1),
    "SSSSS": (lambda f: f.second_of_day, 0, 1),
    "MS": (_fraction_digits(3), 3, 0),
    "US": (_fraction_digits(6), 6, 0),
    **{f"FF{count}": (_fraction_digits(count), count, 0) for count in range(1, 7)},
    **{"Y" * count: (_year_digits(lambda f: f.year, count), count, _DAY_S) for count in range(1, 5)},
    **{"IYYY"[:count]: (_year_digits(lambda f: iso_week(f.days)[0], count), count, _DAY_S) for count in range(1, 5)},
    "Y,YYY": (_year_digits(lambda f: f.year, 4), 0, _DAY_S),
    "CC": (_century, 2, _DAY_S),
    "Q": (lambda f: divide(f.month - 1, 3) + 1, 0, _DAY_S),
    "MM": (lambda f: f.month, 2, _DAY_S),
    "WW": (lambda f: divide(f.day_of_year - 1, 7) + 1, 2, _DAY_S),
    "IW": (lambda f: iso_week(f.days)[1], 2, _DAY_S),
    "W": (lambda f: divide(f.day - 1, 7) + 1, 0, _DAY_S),
    "DDD": (lambda f: f.day_of_year, 3, _DAY_S),
    "IDDD": (lambda f: (iso_week(f.days)[1] - 1) * 7 + f.weekday + 1, 3, _DAY_S),
    "DD": (lambda f: f.day, 2, _DAY_S),
    "D": (lambda f: (f.weekday + 1) % 7 + 1, 0, _DAY_S),
    "ID": (lambda f: f.weekday + 1, 0, _DAY_S),
    "J": (lambda f: f.days + JULIAN_EPOCH, 0, _DAY_S),
}
#: The keywords that show a word: how its index is read, the words, their width, and the seconds as above.
WORDS: Final[dict[str, tuple[Callable[[Fields], Any], Sequence[str], int, int]]] = {
    "MONTH": (lambda f: f.month - 1, MONTHS, 9, _DAY_S),
    "MON": (lambda f: f.month - 1, [name[:3] for name in MONTHS], 0, _DAY_S),
    "DAY": (lambda f: f.weekday, WEEKDAYS, 9, _DAY_S),
    "DY": (lambda f: f.weekday, [name[:3] for name in WEEKDAYS], 0, _DAY_S),
    "RM": (_roman_month, ("", *ROMAN_MONTHS), 4, _DAY_S),
    **dict.fromkeys(("AM", "PM"), (lambda f: remainder(f.hour, 24) >= 12, ("AM", "PM"), 0, 3600)),
    **dict.fromkeys(("A.M.", "P.M."), (lambda f: remainder(f.hour, 24) >= 12, ("A.M.", "P.M."), 0, 3600)),
    **dict.fromkeys(("AD", "BC"), (lambda f: f.year <= 0, ("AD", "BC"), 0, _DAY_S)),
    **dict.fromkeys(("A.D.", "B.C."), (lambda f: f.year <= 0, ("A.D.", "B.C."), 0, _DAY_S)),
}
_ZONE_KEYWORDS: Final = ("TZ", "TZH", "TZM", "OF")
#: An interval has no place in the calendar, and no zone.
_NOT_OF_INTERVALS: Final = frozenset({
    "MONTH", "MON", "DAY", "DY", "D", "ID", "IDDD", "IW", "I", "IY", "IYY", "IYYY", "J", "AD", "BC", "A.D.", "B.C.",
    *_ZONE_KEYWORDS,
})  # fmt: skip
_SPELLINGS: Final = (
    *(spelling for word in (*_NUMBERS, *WORDS, *_ZONE_KEYWORDS, "FX") for spelling in (word, word.lower())),
    *("Month", "Mon", "Day", "Dy"),
)
_TOKEN: Final = re.compile(
    rf"(?P<prefix>FM|fm|TM|tm)?(?:(?P<keyword>{'|'.join(map(re.escape, sorted(_SPELLINGS, key=len, reverse=True)))})"
    rf"(?P<suffix>TH|th|SP)?|{LITERAL}|\Z)",
    re.DOTALL,
)


class Token(NamedTuple):
    """A keyword of a template with its modifiers, or literal text."""

    text: str
    #: The keyword in upper case, or "" for literal text.
    keyword: str = ""
    #: ``FM``, ``TM`` or "".
    prefix: str = ""
    #: ``TH``, ``th`` or "".
    suffix: str = ""
    is_quoted: bool = False


def literal_text(found: re.Match[str]) -> str:
    """Return the text that a match of ``LITERAL`` stands for."""
    if found["quoted"] is not None:
        return re.sub(r"\\(.)", r"\1", found["quoted"], flags=re.DOTALL)
    return found["escaped"] or found["character"] or ""


def check_template_length(template: str) -> None:
    """Raise InvalidDatetimeFormat if a template is so long that splitting it would take more than a moment."""
    if len(template) > limits.TEMPLATE_CHARS_MAX:
        raise InvalidDatetimeFormat(f"A template has at most {limits.TEMPLATE_CHARS_MAX} characters")


@functools.lru_cache(limits.TEMPLATES_CACHED_MAX)
def split_template(template: str) -> tuple[Token, ...]:
    """Split a template into its keywords, its quoted strings and its other characters."""
    check_template_length(template)
    tokens = []
    for found in _TOKEN.finditer(template):
        if word := found["keyword"]:
            suffix = (found["suffix"] or "").removeprefix("SP")
            tokens.append(Token(word, word.upper(), (found["prefix"] or "").upper(), suffix))
        elif text := literal_text(found):
            tokens.append(Token(text, is_quoted=found["quoted"] is not None))
    return tuple(tokens)


@functools.lru_cache(limits.TEMPLATES_CACHED_MAX)
def _compile(template: str, zone: TimeZone | None, *, is_interval: bool = False) -> Pattern:
    """Turn a template into a pattern. ``zone`` is None for values without a time zone."""
    tokens = split_template(template)
    if is_interval and (wrong := next((token for token in tokens if token.keyword in _NOT_OF_INTERVALS), None)):
        raise InvalidDatetimeFormat(f'invalid format specification for an interval value: "{wrong.text}"')
    return [_make_element(token, zone) if token.keyword else token.text for token in tokens if token.keyword != "FX"]


def _make_element(token: Token, zone: TimeZone | None) -> Element | str:
    """Return the element of a pattern that shows a keyword."""
    if token.keyword in _NUMBERS:
        read, width, step_s = _NUMBERS[token.keyword]
        return Element(read, _number_writer(token, width, is_fraction=not step_s), step_s)
    if token.keyword in WORDS:
        read, words, width, step_s = WORDS[token.keyword]
        is_padded = not token.prefix or (token.prefix, token.keyword) == ("TM", "RM")
        spell = str.upper if token.text.isupper() else str.lower if token.text.islower() else str
        spelled = [spell(word).ljust(width if word and is_padded else 0) for word in words]
        return Element(read, spelled.__getitem__, step_s)
    if zone is None:
        return _write_zone(token, ClockSetting(0, False, ""))
    return Element(lambda f: f.setting, lambda index: _write_zone(token, zone.settings[index]), 0)


def _number_writer(token: Token, width: int, *, is_fraction: bool) -> Callable[[int], str]:
    """Return the function that writes the number of a keyword with its modifiers."""
    write: Callable[[int], str] = padded(0 if token.prefix == "FM" and not is_fraction else width)
    if token.keyword in ("DD", "DDD", "WW") and token.prefix != "FM":
        write = f"{{:0{width}d}}".format  # The sign of an interval's days counts as a digit.
    if token.keyword == "Y,YYY":
        write = lambda year: f"{divide(year, 1000)},{remainder(year, 1000):03d}"  # noqa: E731
    if not token.suffix:
        return write
    spell = str.upper if token.suffix == "TH" else str
    return lambda number: write(number) + spell(ordinal_suffix(number))


def _write_zone(token: Token, setting: ClockSetting) -> str:
    """Write the abbreviation or the offset of a time zone."""
    if token.keyword == "TZ":
        return setting.abbreviation if token.text.isupper() else setting.abbreviation.lower()
    hours, minutes, *_ = *offset_text(setting.offset_s).split(":"), "00"
    if token.keyword != "OF":
        return hours if token.keyword == "TZH" else minutes
    hours = f"{hours[0]}{int(hours[1:])}" if token.prefix == "FM" else hours
    return f"{hours}:{minutes}" if setting.offset_s % 3600 else hours


def _zone_of(source: DataType, name: str | None) -> TimeZone | None:
    """Return the zone in which a timestamp is written, or None if its type has none."""
    return None if source.kind != TypeKind.TIMESTAMPTZ else UTC if name is None else require_zone(name)


def to_char_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., str]:
    """Return the row function of ``to_char`` for a timestamp, with an optional zone, or for an interval."""
    source = arguments[0]

    def write_timestamp(ticks: int, template: str, name: str | None = None) -> str:
        zone = _zone_of(source, name)
        return format_fields(_compile(template, zone), Fields.of_timestamp(ticks, source.unit, zone))

    def write_interval(value: list[int], template: str) -> str:
        return format_fields(_compile(template, None, is_interval=True), Fields.of_interval(*intervals.unpack(value)))

    return write_interval if source.kind == TypeKind.INTERVAL else write_timestamp


def _to_char_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the kernel of ``to_char`` for a constant template."""

    def write_timestamps(ticks: Any, unit: Any, template: str, name: str | None = None) -> Any:
        zone = _zone_of(arguments[0], name)
        return format_timestamps(_compile(template, zone), ticks, unit, zone)

    def write_intervals(values: Any, templates: Any) -> Any:
        if (template := constant_value_of(templates)) is None or values.null_count == len(values):
            return None
        pattern = _compile(template, None, is_interval=True)
        texts = format_field_arrays(pattern, Fields.of_interval(*interval_fields(values)))
        return None if texts is None else pc.if_else(values.is_valid(), texts, None)

    is_interval = arguments[0].kind == TypeKind.INTERVAL
    return write_intervals if is_interval else time_kernel(write_timestamps, 0)(arguments, result)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="to_char",
        signatures=signatures("timestamp,text -> text", "timestamptz,text -> text", "interval,text -> text"),
        row_of=to_char_row,
        arrow=_to_char_arrow,
    ),
    Declaration(
        name="_to_char_in_zone",
        signatures=signatures("timestamptz,text,text -> text"),
        row_of=to_char_row,
        arrow=_to_char_arrow,
    ),
)
