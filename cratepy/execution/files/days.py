"""Days and times as people, spreadsheets and programs write them, as ISO 8601 has them.

In: the texts of a column of times. Out: texts that a cast takes. ISO's own other spellings (``20240131``, ``2024/1/31``,
``20240131T1200Z``, ``2024-W05-3``) and months by their English names can mean one thing only. ``01/02/2024`` takes the option
``date_order``, whose values are those of PostgreSQL's DateStyle; years of two digits are those from 1970 to 2069, as there.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from datetime import datetime
from typing import Final

import pyarrow as pa

from cratepy.model import compute as pc

_MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_MONTH: Final = (
    r"(?:jan(?:uary?)?|feb(?:ruary?)?|mar(?:ch)?|apr(?:il)?|may|jun[ei]?|jul[yi]?|aug(?:ust)?|sep(?:t|tember)?"
    r"|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?)\.?"
)
#: Three short numbers, of which the first or the last may be the year. Version numbers look the same.
SHORT_YEAR: Final = r"^\D*\d{1,2}[-/.]\d{1,2}[-/.]\d{1,2}(\D|$)"
#: A week of ISO 8601 without a day. A cast takes it for its Monday.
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
#: What Python's reader of ISO 8601 is asked for, which takes any character between day and time.
_ISO: Final = re.compile(r"\d{4}-?(?:\d\d-?\d\d|W\d\d(?:-?\d)?)(?:[T ]\d\d[\d:.,]*(?:Z|[+-]\d\d(?::?\d\d)?)?)?")

#: Days in digits alone, the first with or without a time.
_YEAR_MONTH_DAY: Final = re.compile(
    r"(?:19|20)\d\d(?:0[1-9]|1[0-2])(?:0[1-9]|[12]\d|3[01])(?:(?:[01]\d|2[0-3])[0-5]\d[0-5]\d)?"
)
_DAY_MONTH_YEAR: Final = re.compile(r"(?:0[1-9]|[12]\d|3[01])(?:0[1-9]|1[0-2])(?:19|20)\d\d")
_MONTH_DAY_YEAR: Final = re.compile(r"(?:0[1-9]|1[0-2])(?:0[1-9]|[12]\d|3[01])(?:19|20)\d\d")
#: Bytes of such a text with some blanks around it. Most columns have longer ones only, and are not looked at any further.
_DIGITS_MAX: Final = 18
_JANUARY_MS: Final = 31 * 86_400_000
#: What stands for no day among eight digits.
_NO_DAYS: Final = frozenset({"00000000", "99999999", "99991231"})


def day_speller(texts: Collection[str], date_order: str | None, *, is_inferred: bool = False) -> Callable[[str], str]:
    """Return what spells the texts of a column as ISO 8601 usually does; a text that it does not know stays as it is.

    An order that ``is_inferred`` from other values, and not stated, does not hold for years of two digits.
    """
    expand = _expander(texts)
    if is_inferred:
        return lambda text: _spelled(expand(text.strip()), None if re.match(SHORT_YEAR, text) else date_order)
    return lambda text: _spelled(expand(text.strip()), date_order)


def may_be_days(texts: pa.Array) -> bool:
    """Whether some texts are digits that may be a day, where a cast sees milliseconds."""
    shortest = pc.min(pc.binary_length(texts)).as_py()
    if shortest is None or shortest > _DIGITS_MAX:
        return False
    return pc.any(pc.match_substring_regex(texts, r"^\s*[0-9]{8}(?:[0-9]{6})?\s*$")).as_py() is True


def is_number(texts: pa.Array) -> bool:
    """Whether the first text is a whole number; then all are that were cast to times together."""
    some = texts.drop_null()
    return len(some) > 0 and some[0].as_py().isdigit()


def of_january_1970(numbers: pa.Array) -> int | None:
    """One of the numbers if all of them, as milliseconds, are times of January 1970."""
    ends = pc.min_max(numbers).as_py()
    least, most = ends["min"], ends["max"]
    return least if least is not None and least > 0 and most < _JANUARY_MS else None


def day_hint(text: str) -> str:
    """The option that would read a text that was not read, as the end of a message; "" if there is none."""
    text = text.strip()
    match = _TEXT.fullmatch(_year_last(text))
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


def _is_number(text: str) -> bool:
    """Whether a text has as many digits as a day, or a day and a time, and nothing else."""
    return len(text) in (8, 14) and text.isascii() and text.isdigit()


def _year_first(text: str) -> str:
    if not _is_number(text):
        return text
    time = f" {text[8:10]}:{text[10:12]}:{text[12:]}" if len(text) == 14 else ""
    return f"{text[:4]}-{text[4:6]}-{text[6:8]}{time}"


def _year_last(text: str) -> str:
    return f"{text[:2]}/{text[2:4]}/{text[4:]}" if _is_number(text) else text


def _expander(texts: Collection[str]) -> Callable[[str], str]:
    """How the whole numbers of a column are days; if some cannot be they are milliseconds, as in any cast."""
    numbers = [number for text in texts if (number := text.strip()).isdigit()]
    days = [number for number in numbers if number not in _NO_DAYS]
    if numbers and all(map(_is_number, numbers)):
        if not days or any(map(_YEAR_MONTH_DAY.fullmatch, days)):
            return _year_first
        if all(map(_DAY_MONTH_YEAR.fullmatch, days)) or all(map(_MONTH_DAY_YEAR.fullmatch, days)):
            return _year_last
    return str


def _spelled(text: str, date_order: str | None) -> str:
    match = _TEXT.fullmatch(text)
    if match is None:
        return _of_iso(text)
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
    time = _time_of(match)
    return text if time is None else f"{year}-{month:0>2}-{day:0>2}{time}"


def _time_of(match: re.Match[str]) -> str | None:
    """The time of day behind a day, None if there is no such time."""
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


def _of_iso(text: str) -> str:
    """A text in one of the less usual ways of ISO 8601."""
    if _ISO.fullmatch(text) is None or text.isdigit():
        return text
    try:
        return datetime.fromisoformat(text).isoformat(sep=" ")
    except ValueError:
        return text
