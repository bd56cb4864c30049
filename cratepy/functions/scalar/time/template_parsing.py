"""Reads dates and timestamps by PostgreSQL's templates (``to_date`` and ``to_timestamp``; its manual, section 9.8).

For ``to_date('05 Mar 2024', 'DD Mon YYYY')``, a ``_Reader`` collects the fields day 5, month 3 and year 2024.
``_resolve_date`` makes a date of them, and ``_combine`` adds the time and checks the ranges. Start at ``_parse_row``.

That row function follows PostgreSQL's lenient rules: any separator matches any other, spaces are skipped, and the input
may end early. The kernel turns a template of common keywords into a regular expression, and leaves the strings that do
not match it exactly to the row function.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import DatetimeOverflow, InvalidDatetimeFormat, UnsupportedFeature
from cratepy.functions.kernel_utils import (
    PartialResult,
    as_large_string,
    constant_value_of,
    null_mask,
    to_mask,
    to_numbers,
)
from cratepy.functions.scalar.time.constructors import build_date
from cratepy.functions.scalar.time.fields import weekday_of
from cratepy.functions.scalar.time.templates import WORDS, Token, split_template
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.scalar_casts import round_to_precision
from cratepy.types.temporal import JULIAN_EPOCH, MICROS, civil_from_days, days_from_civil
from cratepy.types.time_zones import require_zone

#: The keywords that read a number: the field that they set, and their digits.
_NUMBERS: Final = {
    **dict.fromkeys(("HH", "HH12", "HH24"), ("hour", 2)),
    "MI": ("minute", 2), "SS": ("second", 2), "SSSS": ("second_of_day", 4), "SSSSS": ("second_of_day", 5),
    "MS": ("millis", 3), "US": ("micros", 6), **{f"FF{count}": ("micros", count) for count in range(1, 7)},
    **{word[:count]: ("year", count) for word in ("YYYY", "IYYY") for count in range(1, 5)},
    "CC": ("century", 2), "Q": ("", 1), "MM": ("month", 2), "WW": ("week", 2), "IW": ("week", 2),
    "W": ("week_of_month", 1), "DDD": ("day_of_year", 3), "IDDD": ("day_of_year", 3), "DD": ("day", 2),
    "D": ("weekday", 1), "ID": ("weekday", 1), "J": ("julian", 1), "TZH": ("zone_hour", 2), "TZM": ("zone_minute", 2),
}  # fmt: skip
#: The keywords that read a word: the field that they set, and its value for the first word.
_WORD_FIELDS: Final = {
    "MONTH": ("month", 1), "MON": ("month", 1), "RM": ("month", 0), "DAY": ("weekday", 1), "DY": ("weekday", 1),
    **dict.fromkeys(("AM", "PM", "A.M.", "P.M."), ("is_pm", 0)),
    **dict.fromkeys(("AD", "BC", "A.D.", "B.C."), ("is_bc", 0)),
}  # fmt: skip
_ISO_KEYWORDS: Final = frozenset({"I", "IY", "IYY", "IYYY", "IW", "ID", "IDDD"})
_GREGORIAN_KEYWORDS: Final = frozenset(
    ["Y", "YY", "YYY", "YYYY", "Y,YYY", "MM", "MON", "MONTH", "RM", "WW", "W", "DDD", "DD", "D"]
)
#: The keywords that can give a timestamp digits beyond milliseconds.
_MICROSECOND_KEYWORDS: Final = frozenset({"US", "FF4", "FF5", "FF6"})
_KERNEL_KEYWORDS: Final = frozenset(
    ["YYYY", "MM", "MON", "DD", "HH", "HH12", "HH24", "AM", "PM", "MI", "SS", "MS", "US", "FF3", "FF6", "TZH", "TZM"]
) | {"YY", "MONTH", "DAY", "DY"}
_SPACES: Final = re.compile(r"\s*+", re.ASCII)
_INTEGER: Final = re.compile(r"[+-]?[0-9]++")
_YEAR_WITH_COMMA: Final = re.compile(r"([0-9]{1,6}),\s*+([0-9]{1,3})", re.ASCII)
_SEPARATOR: Final = re.compile(r"[\s!-/:-@\[-`{-~]", re.ASCII)


def reads_microseconds(template: str) -> bool:
    """Return True if a timestamp that is read by the template may have digits beyond milliseconds."""
    return any(token.keyword in _MICROSECOND_KEYWORDS for token in split_template(template))


class _Reader:
    """Reads the fields of one string by a template."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0
        #: The number of spaces that were skipped beyond those that the template has.
        self._skipped = 0
        self.fields: dict[str, int] = {}
        #: The keywords that were reached before the string ended.
        self.keywords: list[str] = []

    def read(self, tokens: Sequence[Token]) -> None:
        """Read the string until it or the template ends."""
        is_exact = False
        for index, token in enumerate(tokens):
            if self._position >= len(self._text):
                return
            is_exact = is_exact or token.keyword == "FX"
            if not is_exact and (token.keyword or index == 0):
                self._skipped += self._skip_spaces()
            if not token.keyword:
                self._pass_literal(token, is_exact=is_exact)
            elif token.keyword != "FX":
                self._read_field(token, tokens[index + 1] if index + 1 < len(tokens) else None)
                self._skipped = 0 if is_exact else self._skip_spaces()

    def _skip_spaces(self) -> int:
        found = _SPACES.match(self._text, self._position)
        assert found is not None
        self._position += len(found[0])
        return len(found[0])

    def _pass_literal(self, token: Token, *, is_exact: bool) -> None:
        """Skip the characters that literal text in the template stands for. They need not be equal."""
        if is_exact:
            self._position += len(token.text)
        elif token.is_quoted or not _SEPARATOR.match(token.text):
            used = min(max(self._skipped, 0), len(token.text))
            self._skipped -= used
            self._position += len(token.text) - used
        elif _SEPARATOR.match(self._text, self._position):
            self._position += 1
        else:
            self._skipped -= 1

    def _read_field(self, token: Token, following: Token | None) -> None:
        keyword = token.keyword
        self.keywords.append(keyword)
        if keyword in _WORD_FIELDS:
            field, first = _WORD_FIELDS[keyword]
            self._set(token, field, first + self._read_word(token))
            return
        if keyword in ("TZ", "OF"):
            raise UnsupportedFeature(f'formatting field "{token.text}" is only supported in to_char')
        if keyword == "Y,YYY":
            if (found := _YEAR_WITH_COMMA.match(self._text, self._position)) is None:
                raise InvalidDatetimeFormat('invalid input string for "Y,YYY"')
            self._position = found.end()
            self._set(token, "year", int(found[1]) * 1000 + int(found[2]))
        else:
            self._read_number(token, following)
        self._position += 2 if token.suffix else 0

    def _read_word(self, token: Token) -> int:
        """Read the longest of a keyword's words that matches in any case, and return its index."""
        words, rest = WORDS[token.keyword][1], self._text[self._position : self._position + 10]
        word = max(
            (candidate for candidate in words if rest.upper().startswith(candidate.upper())), key=len, default=""
        )
        if not word:
            raise InvalidDatetimeFormat(f'invalid value "{rest.partition(" ")[0]}" for "{token.text}"')
        self._position += len(word)
        return words.index(word)

    def _read_number(self, token: Token, following: Token | None) -> None:
        """Read a number, which has a fixed number of digits only if another number follows directly."""
        field, width = _NUMBERS[token.keyword]
        if token.keyword == "TZH":
            # A minus sign may have been skipped as a separator.
            has_sign = self._text.startswith(("+", "-", " "), self._position)
            self._position += has_sign
            self.fields["is_west"] = (has_sign or self._skipped > 0) and self._text[self._position - 1] == "-"
        start = self._position
        self._skip_spaces()
        is_fixed = token.prefix != "FM" and not token.suffix and _starts_with_digit(following)
        end = self._position + width if is_fixed else len(self._text)
        found = _INTEGER.match(self._text, self._position, end)
        if found is None or (is_fixed and found.end() < end):
            shown = self._text[self._position : self._position + width]
            raise InvalidDatetimeFormat(f'invalid value "{shown}" for "{token.text}"')
        if len(found[0]) > limits.NUMBER_CHARS_MAX or abs(value := int(found[0])) >= 2**31:
            raise DatetimeOverflow(f'value for "{token.text}" in source string is out of range')
        self._position, length = found.end(), found.end() - start
        if field in ("millis", "micros"):
            value *= 10 ** max((3 if field == "millis" else 6) - length, 0)
        elif field == "year" and width < 4 and length < 4:
            # A partial year is the one that is nearest to 2020.
            value += 2000 if value < 70 or 100 <= value < 520 else 1900 if value < 100 else 1000
        elif token.keyword == "D" and value:
            # D counts from Sunday, but the field counts from Monday.
            value = value - 1 or 7
        elif token.keyword == "ID":
            value = value if 1 <= value <= 6 else 7
        self._set(token, field, value)

    def _set(self, token: Token, field: str, value: int) -> None:
        if field and self.fields.get(field, 0) not in (0, value):
            raise InvalidDatetimeFormat(f'conflicting values for "{token.text}" field in formatting string')
        self.fields[field] = value


def _starts_with_digit(token: Token | None) -> bool:
    """Return True if a token stands for text that begins with a digit."""
    if token is None or token.keyword == "TZH":
        return False
    return token.keyword in _NUMBERS or token.keyword == "Y,YYY" or token.text[0] in "0123456789"


def _resolve_year(fields: dict[str, int], keywords: Sequence[str]) -> int:
    """Combine the year, the century and the era. The year 0 is 1 BC."""
    sign = -1 if fields.get("is_bc") else 1
    year, century = fields.get("year", 0), sign * fields.get("century", 0)
    if not century or (year and not {"Y", "YY", "I", "IY"}.intersection(keywords)):
        return sign * year + (sign * year < 0)
    if not year:
        return (century - (century > 0)) * 100 + 1
    if year % 100 == 0:
        return century * 100 + (century < 0)
    return (century - 1) * 100 + year % 100 if century > 0 else (century + 1) * 100 - year % 100 + 1


def _resolve_date(fields: dict[str, int], keywords: Sequence[str]) -> tuple[int, int, int] | None:
    """Combine the fields into a year, a month and a day. Return None if the day of the year is out of range."""
    is_iso = not _ISO_KEYWORDS.isdisjoint(keywords)
    if is_iso and not _GREGORIAN_KEYWORDS.isdisjoint(keywords):
        raise InvalidDatetimeFormat("invalid combination of date conventions: do not mix Gregorian and ISO week dates")
    year, month, day = _resolve_year(fields, keywords), 1, 1
    if fields.get("julian"):
        year, month, day = civil_from_days(fields["julian"] - JULIAN_EPOCH)
    week, day_of_year = fields.get("week", 0), fields.get("day_of_year", 0)
    # ISO week 1 is the week that contains 4 January.
    monday = (fourth := days_from_civil(year, 1, 4)) - weekday_of(fourth)
    if week and is_iso:
        year, month, day = civil_from_days(monday + 7 * (week - 1) + (fields.get("weekday") or 1) - 1)
    elif week:
        day_of_year = 7 * (week - 1) + 1
    month = fields.get("month") or month
    day = fields.get("day") or (7 * (fields["week_of_month"] - 1) + 1 if fields.get("week_of_month") else day)
    if not day_of_year or (month > 1 and day > 1):
        return year, month, day
    if not year and not fields.get("is_bc"):
        raise InvalidDatetimeFormat("cannot calculate day of year without year information")
    found = civil_from_days((monday if is_iso else days_from_civil(year, 1, 1)) + day_of_year - 1)
    if is_iso:
        return found
    return (year, month if month > 1 else found[1], day if day > 1 else found[2]) if found[0] == year else None


def _combine(date: tuple[Any, Any, Any], fields: dict[str, Any], keywords: Sequence[str]) -> tuple[Any, Any]:
    """Return the microseconds of a date and the fields of a time, or of arrays of them, and whether they are valid."""
    midnight, is_valid = build_date(*date)
    seconds = fields.get("second_of_day", 0)
    hour, minute, second = seconds // 3600, seconds // 60 % 60, seconds % 60
    hour, minute, second = fields.get("hour", hour), fields.get("minute", minute), fields.get("second", second)
    if "is_pm" in fields or "HH" in keywords or "HH12" in keywords:
        is_valid &= (hour >= 1) & (hour <= 12)
        hour = hour % 12 + 12 * fields.get("is_pm", 0)
    fraction = fields.get("millis", 0) * 1000 + fields.get("micros", 0)
    zone_hour, zone_minute = fields.get("zone_hour", 0), fields.get("zone_minute", 0)
    for value, end in ((hour, 24), (minute, 60), (second, 60), (fraction, 10**6), (zone_hour, 16), (zone_minute, 60)):
        is_valid &= (value >= 0) & (value < end)
    east = (zone_hour * 60 + zone_minute) * (1 - 2 * fields.get("is_west", 0))
    return midnight + ((hour * 60 + minute - east) * 60 + second) * MICROS.per_second + fraction, is_valid


def _has_offset(fields: dict[str, Any]) -> bool:
    return "zone_hour" in fields or "zone_minute" in fields


def _parse_row(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., int]:
    """Return the row function of ``to_date``, or of ``to_timestamp`` with the zone for a string without an offset."""

    def parse(text: str, template: str, zone: str = "UTC") -> int:
        reader = _Reader(text)
        reader.read(split_template(template))
        date = _resolve_date(reader.fields, reader.keywords)
        micros, is_valid = (0, False) if date is None else _combine(date, reader.fields, reader.keywords)
        if date is None or not is_valid:
            raise DatetimeOverflow(f'date/time field value out of range: "{text}"')
        if result.kind == TypeKind.DATE:
            return days_from_civil(*date) * result.unit.per_day
        if not _has_offset(reader.fields):
            micros = require_zone(zone).from_local(micros, MICROS)
        digits = next((int(word[2]) for word in reversed(reader.keywords) if word.startswith("FF")), 6)
        return int(round_to_precision(int(micros), digits)) // result.unit.micros

    return parse


@functools.lru_cache(limits.TEMPLATES_CACHED_MAX)
def _strict_pattern(template: str) -> str | None:
    """Return an RE2 pattern for the strings that match a template exactly, with a group for each field.

    Return None unless the template has a year, and only keywords that the kernel reads, each for another field.
    """
    tokens = split_template(template)
    pattern, fields = "", []
    for token, following in zip(tokens, (*tokens[1:], None), strict=False):
        if not token.keyword:
            if not (token.text.isascii() and token.text.isprintable()) or (token.is_quoted and " " in token.text):
                return None
            pattern += "".join(f"\\x{ord(character):02x}" for character in token.text)
            continue
        if token.keyword not in _KERNEL_KEYWORDS or token.prefix or token.suffix:
            return None
        field, width = _NUMBERS.get(token.keyword) or (_WORD_FIELDS[token.keyword][0], 0)
        is_free = field not in ("year", "millis", "micros") and not _starts_with_digit(following)
        form = f"[0-9]{{{1 if is_free else width},{width}}}" if width else f"(?i:{'|'.join(WORDS[token.keyword][1])})"
        pattern += f"{'(?P<is_west>[+-])' if token.keyword == 'TZH' else ''}(?P<{field}>{form})"
        fields.append(field)
    # The row function skips a run of spaces at once, after which the template's other spaces match separators.
    is_usual = "year" in fields and len(set(fields)) == len(fields) and "  " not in template and template[0] != " "
    return rf"\A{pattern}\z" if is_usual else None


def _parse_array(result: DataType, texts: Any, templates: Any, zones: Any = None) -> PartialResult | None:
    """Read an array of strings by a constant template. Strings that do not match it exactly are left to the rows."""
    template, zone = constant_value_of(templates), "UTC" if zones is None else constant_value_of(zones)
    if template is None or zone is None or (pattern := _strict_pattern(template)) is None:
        return None
    matches = pc.extract_regex(as_large_string(texts), pattern)
    keywords = [token.keyword for token in split_template(template)]
    fields: dict[str, Any] = {}
    for group, column in zip(matches.type, matches.flatten(), strict=True):
        if group.name == "weekday":
            continue
        if group.name == "month" and "MM" not in keywords:
            words = WORDS["MON" if "MON" in keywords else "MONTH"][1]
            names = pa.array([name.upper() for name in words], pa.large_string())
            column = pc.add(pc.index_in(pc.ascii_upper(column), names), 1)
        elif group.name in ("is_pm", "is_west"):
            column = pc.match_substring_regex(column, "^[Pp-]")
        fields[group.name] = to_numbers(column.cast(pa.int64()))
    if "YY" in keywords:
        fields["year"] = fields["year"] + np.where(fields["year"] < 70, 2000, 1900)
    if "FF3" in keywords:
        fields["micros"] = fields["micros"] * 1000
    date = fields["year"], fields.get("month", 1), fields.get("day", 1)
    micros, is_valid = _combine(date, fields, keywords)
    if result.kind == TypeKind.DATE:
        micros = build_date(*date)[0]
    elif not _has_offset(fields):
        micros = require_zone(zone).from_local(micros, MICROS)
    is_valid &= to_mask(matches.is_valid())
    ticks = np.where(is_valid, micros, 0) // result.unit.micros
    return PartialResult(pa.array(ticks, result.unit.arrow, mask=null_mask(texts)), ~is_valid)


DECLARATIONS: Final[tuple[Declaration, ...]] = tuple(
    Declaration(
        name=name,
        signatures=signatures(signature),
        row_of=_parse_row,
        arrow=lambda _arguments, result: functools.partial(_parse_array, result),
    )
    for name, signature in (
        ("to_date", "text,text -> date"),
        ("_parse_timestamp", "text,text,text -> timestamptz(6)"),
    )
)
