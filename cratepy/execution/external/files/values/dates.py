"""Normalizes the date and time notations of people, spreadsheets and programs to ISO 8601, so that a cast accepts them.

The other ISO forms (``20240131``, ``2024/1/31``, ``20240131T1200Z``, ``2024-W05-3``) and English month names are
unambiguous. ``01/02/2024`` needs the option ``date_order``, which takes the values of PostgreSQL's DateStyle. As in
PostgreSQL, two-digit years mean 1970 to 2069.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from datetime import datetime
from typing import Final

import pyarrow as pa

from cratepy.types import lazy_compute as pc

_MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_MONTH: Final = (
    r"(?:jan(?:uary?)?|feb(?:ruary?)?|mar(?:ch)?|apr(?:il)?|may|jun[ei]?|jul[yi]?|aug(?:ust)?|sep(?:t|tember)?"
    r"|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?)\.?"
)
#: Three short numbers, of which the first or the last may be the year. Version numbers look the same.
SHORT_YEAR: Final = r"^\D*\d{1,2}[-/.]\d{1,2}[-/.]\d{1,2}(\D|$)"
#: An ISO 8601 week without a day. A cast reads it as that week's Monday.
WEEK: Final = r"\d-?W\d\d(\D?$|[T ])"
_TEXT: Final = re.compile(
    r"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]{0,6},? )?"
    r"(?:(?P<a>\d{1,4})(?P<sign>[-/.])(?P<b>\d{1,2})(?P=sign)(?P<c>\d{1,4})"
    rf"|(?P<day>\d{{1,2}})[ .-]{{1,2}}(?P<month>{_MONTH})[ ,-]{{1,2}}(?P<year>\d{{4}})"
    rf"|(?P<month_first>{_MONTH}) (?P<day_behind>\d{{1,2}}),? (?P<year_last>\d{{4}}))"
    r"(?P<time>(?:t|,? +)(?P<hour>\d{1,2})(?::(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,](?P<fraction>\d+))?)?)?"
    r"(?: ?(?P<half>[ap])\.?m\.?)?(?: ?(?P<zone>z|utc|gmt|[+-]\d\d(?::?\d\d)?))?)?",
    re.IGNORECASE,
)
#: The strings passed to Python's ISO 8601 parser, which by itself would accept any character between date and time.
_ISO: Final = re.compile(r"\d{4}-?(?:\d\d-?\d\d|W\d\d(?:-?\d)?)(?:[T ]\d\d[\d:.,]*(?:Z|[+-]\d\d(?::?\d\d)?)?)?")

#: Digit-only dates. The year-first form may include a time.
_YEAR_MONTH_DAY: Final = re.compile(
    r"(?:19|20)\d\d(?:0[1-9]|1[0-2])(?:0[1-9]|[12]\d|3[01])(?:(?:[01]\d|2[0-3])[0-5]\d[0-5]\d)?"
)
_DAY_MONTH_YEAR: Final = re.compile(r"(?:0[1-9]|[12]\d|3[01])(?:0[1-9]|1[0-2])(?:19|20)\d\d")
_MONTH_DAY_YEAR: Final = re.compile(r"(?:0[1-9]|1[0-2])(?:0[1-9]|[12]\d|3[01])(?:19|20)\d\d")
#: The maximum length of a digit-only date with some surrounding spaces. Most columns have only longer strings and are
#: skipped.
_DIGITS_MAX: Final = 18
#: Eight-digit placeholders that mean "no date".
_PLACEHOLDER_DATES: Final = frozenset({"00000000", "99999999", "99991231"})


def make_date_normalizer(
    texts: Collection[str], date_order: str | None, *, is_inferred: bool = False
) -> Callable[[str], str]:
    """Return a function that rewrites a column's date strings as ISO 8601, leaving unrecognized strings unchanged.

    If the date order ``is_inferred`` from other values rather than given, it is not applied to two-digit years.
    """
    expand = _choose_digit_expander(texts)
    if is_inferred:
        return lambda text: _normalize_date(expand(text.strip()), None if re.match(SHORT_YEAR, text) else date_order)
    return lambda text: _normalize_date(expand(text.strip()), date_order)


def may_have_digit_dates(texts: pa.Array) -> bool:
    """Return True if some string has exactly 8 or 14 digits, so it may be a date that a cast would read as
    milliseconds.
    """
    shortest = pc.min(pc.binary_length(texts)).as_py()
    if shortest is None or shortest > _DIGITS_MAX:
        return False
    return pc.any(pc.match_substring_regex(texts, r"^\s*[0-9]{8}(?:[0-9]{6})?\s*$")).as_py() is True


def date_order_hint(text: str) -> str:
    """Return a suffix for an error message that names the ``date_order`` that would read the string, or "" if none
    would.
    """
    text = text.strip()
    match = _TEXT.fullmatch(_expand_year_last(text))
    if match is None or match["a"] is None or len(match["a"]) > 2:
        return ""
    if len(match["c"]) <= 2:
        return ": its year has two digits; say date_order = 'dmy', 'mdy' or 'ymd'"
    first, second = int(match["a"]), int(match["b"])
    if 12 < first <= 31 and second <= 12:
        return ": it has the day first; say date_order = 'dmy'"
    if 12 < second <= 31 and first <= 12:
        return ": it has the month first; say date_order = 'mdy'"
    return ": it has the day first or the month first; say date_order = 'dmy' or 'mdy'" if first <= 12 else ""


def _is_digit_date(text: str) -> bool:
    """Return True if the string consists of exactly 8 digits (a date) or 14 digits (a date and a time)."""
    return len(text) in (8, 14) and text.isascii() and text.isdigit()


def _expand_year_first(text: str) -> str:
    """Insert ISO separators into a digit-only ``YYYYMMDD[hhmmss]`` string. Return other strings unchanged."""
    if not _is_digit_date(text):
        return text
    time = f" {text[8:10]}:{text[10:12]}:{text[12:]}" if len(text) == 14 else ""
    return f"{text[:4]}-{text[4:6]}-{text[6:8]}{time}"


def _expand_year_last(text: str) -> str:
    """Insert slashes into a digit-only date that ends with the year. Return other strings unchanged."""
    return f"{text[:2]}/{text[2:4]}/{text[4:]}" if _is_digit_date(text) else text


def _choose_digit_expander(texts: Collection[str]) -> Callable[[str], str]:
    """Return a function that inserts date separators into a column's digit-only strings.

    If the column's numbers cannot be dates, the function leaves them unchanged, and a cast reads them as milliseconds.
    """
    numbers = [number for text in texts if (number := text.strip()).isdigit()]
    days = [number for number in numbers if number not in _PLACEHOLDER_DATES]
    if numbers and all(map(_is_digit_date, numbers)):
        if not days or any(map(_YEAR_MONTH_DAY.fullmatch, days)):
            return _expand_year_first
        if all(map(_DAY_MONTH_YEAR.fullmatch, days)) or all(map(_MONTH_DAY_YEAR.fullmatch, days)):
            return _expand_year_last
    return str


def _normalize_date(text: str, date_order: str | None) -> str:
    """Rewrite one date or timestamp string as ISO 8601, or return it unchanged if it is unrecognized or ambiguous."""
    match = _TEXT.fullmatch(text)
    if match is None:
        return _normalize_iso_variant(text)
    if match["a"] is None:
        year, day = match["year"] or match["year_last"], match["day"] or match["day_behind"]
        month = str(_MONTHS.index((match["month"] or match["month_first"])[:3].lower()) + 1)
    elif len(match["a"]) == 4:
        year, month, day = match.group("a", "b", "c")
    elif date_order is None or len(match["a"]) == 3:
        return text
    else:
        parts = dict(zip(date_order, match.group("a", "b", "c"), strict=True))
        year, month, day = parts["y"], parts["m"], parts["d"]
    if len(year) == 2:
        year = ("19" if year >= "70" else "20") + year
    if len(year) != 4 or len(day) > 2:
        return text
    time = _format_time(match)
    return text if time is None else f"{year}-{month:0>2}-{day:0>2}{time}"


def _format_time(match: re.Match[str]) -> str | None:
    """Return the time of day of a matched timestamp in ISO form, "" if it has none, or None if the time is invalid."""
    if match["time"] is None:
        return ""
    hour = int(match["hour"])
    if match["half"] is not None:
        if not 1 <= hour <= 12:
            return None
        hour = hour % 12 + (12 if match["half"] in "pP" else 0)
    elif match["minute"] is None and "t" not in match["time"].lower():
        return None
    zone = match["zone"] or ""
    fraction = "" if match["fraction"] is None else f".{match['fraction']}"
    return (
        f" {hour:02d}:{match['minute'] or '00'}:{match['second'] or '00'}{fraction}"
        f"{'Z' if zone.upper() in ('UTC', 'GMT') else zone.upper()}"
    )


def _normalize_iso_variant(text: str) -> str:
    """Rewrite a less common ISO 8601 form (compact, or a week date) in the usual form.

    Return other strings unchanged.
    """
    if _ISO.fullmatch(text) is None or text.isdigit():
        return text
    try:
        return datetime.fromisoformat(text).isoformat(sep=" ")
    except ValueError:
        return text
