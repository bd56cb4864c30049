"""Rewrites dates and times as people and other programs write them, such as ``Feb 3 2022 1:05 PM``, in ISO 8601.

The parsers try this after their own formats, so it never changes the value of a text that they accept. It takes the
notations of PostgreSQL's manual (section 8.5.1) that mean the same in every DateStyle: the year has at least four
digits, and it comes first unless the month has a name.
"""

from __future__ import annotations

import calendar
import re
from typing import Final, NamedTuple

from cratepy.types.temporal import JULIAN_EPOCH, MONTHS, WEEKDAYS, civil_from_days, days_from_civil
from cratepy.types.time_zones import find_zone_or_abbreviation

#: The length of a date or time in a notation other than ISO 8601, which several regular expressions search.
WRITTEN_TIME_CHARS_MAX: Final = 128

_MONTH_NUMBERS: Final = {
    **{name.lower()[:length]: number for number, name in enumerate(MONTHS, 1) for length in (3, None)},
    "sept": 9,
}
_IGNORED_WORDS: Final = frozenset(
    {"at", "on", "of", "ad", "tues", "weds", "thur", "thurs"}
    | {name.lower()[:length] for name in WEEKDAYS for length in (3, None)}
)
_FLAGS: Final = re.IGNORECASE | re.ASCII
_OFFSET: Final = r"[+-]\d\d?(?::?\d\d){0,2}"
_HALF: Final = r"\s*+(?P<half>[ap])\.?m\b\.?"
#: A time of day. The logs of web servers put a colon between the year and the time.
_CLOCK: Final = re.compile(
    r"(?:(?<![a-z])t|(?<=\d{4}):|(?<![\w.:/+-]))(?P<hour>\d\d?)(?=:\d|\s*+[ap]\.?m\b)"
    rf"(?::(?P<minute>\d\d?)(?::(?P<second>\d\d?)(?:[.,](?P<fraction>\d++))?)?)?(?![\d:])(?:{_HALF})?"
    rf"(?:\s*+(?P<offset>{_OFFSET})(?![\d:]))?",
    _FLAGS,
)
#: A time of day without colons. It follows a ``T`` or a date in digits, or stands alone.
_COMPACT_CLOCK: Final = re.compile(
    r"(?:(?<![a-z])t|(?<=\d{8}) |(?<=\d{4}[-/.]\d\d[-/.]\d\d) |\A)(?P<hour>\d\d)(?P<minute>\d\d)"
    rf"(?:(?P<second>\d\d)(?:[.,](?P<fraction>\d++))?)?(?:{_HALF})?\s*+(?P<offset>{_OFFSET})?(?=\s*+[a-z_/]*+\Z)",
    _FLAGS,
)
_LAST_OFFSET: Final = re.compile(rf"\s({_OFFSET})\s*+\Z", _FLAGS)
_WORD: Final = re.compile(r"(?<=\d)(?:st|nd|rd|th)\b|(?P<word>[a-z_]++(?>/[a-z][a-z_-]*+)*+)\.?", _FLAGS)
_YEAR_FIRST: Final = re.compile(r"(\d{4,6})([-/. ])(\d\d?)\2(\d\d?)|(\d{4})()(\d\d)(\d\d)", _FLAGS)
_DAY_OF_YEAR: Final = re.compile(r"(\d{4})[-.](\d{3})", _FLAGS)
_JULIAN_DAY: Final = re.compile(r"j(\d{1,8})", _FLAGS)
_DAY_AND_YEAR: Final = re.compile(r"(\d\d?)[-/., ]++(\d{4,6})|(\d{4,6})[-/., ]++(\d\d?)", _FLAGS)
_AMBIGUOUS: Final = re.compile(r"\s*+\d\d?([-/.])\d\d?\1(?:\d\d|\d{4})(?:[ T]|\Z)", _FLAGS)


class WrittenTime(NamedTuple):
    """The parts of a date or time in ISO 8601. A part that the text lacks is empty."""

    date: str
    clock: str
    #: An offset such as ``+01:00``, or the name of a time zone.
    zone: str
    #: ``BC`` or empty.
    era: str = ""


def split_written_time(text: str) -> WrittenTime | None:
    """Split a text into its date, its time of day and its zone, or return None if it is unknown or ambiguous.

    The caller checks whether the day and the time exist.
    """
    if len(text) > WRITTEN_TIME_CHARS_MAX:
        return None
    text = " ".join(text.split())
    if text.lower() == "allballs":
        # This is PostgreSQL's word for 00:00:00 in UTC.
        return WrittenTime("", "00:00:00", "UTC")
    # The time of day and the words are cut out of the text, until only the numbers of the date are left.
    clock = ""
    zones: list[str] = []
    clock_match = _CLOCK.search(text) or _COMPACT_CLOCK.search(text)
    if clock_match:
        # "1:05 PM", "13:05:00+01" or "T130500"
        clock = _format_clock(clock_match)
        if not clock:
            return None
        if clock_match["offset"]:
            zones.append(clock_match["offset"])
        text = f"{text[: clock_match.start()]} {text[clock_match.end() :]}"
        last_offset = _LAST_OFFSET.search(text)
        if last_offset:
            # "Thu Feb 3 13:05:00 2022 +0100"
            zones.append(last_offset[1])
            text = text[: last_offset.start()]
    julian = _JULIAN_DAY.fullmatch(text.strip())
    if julian:
        # "J2459614" is 3 February 2022.
        year, month, day = civil_from_days(int(julian[1]) - JULIAN_EPOCH)
        return WrittenTime(f"{year:05d}-{month}-{day}", clock, "".join(zones)) if len(zones) < 2 else None
    months: list[int] = []
    era = ""
    # The "rd" of "3rd" is matched too, but gives no word.
    for word in filter(None, _WORD.findall(text)):
        if word.lower() in _MONTH_NUMBERS:
            months.append(_MONTH_NUMBERS[word.lower()])
        elif word.lower() == "bc":
            era = "BC"
        elif word.lower() in ("z", "zulu"):
            zones.append("UTC")
        elif word.lower() not in _IGNORED_WORDS:
            # Any other word must name a zone, as "CET" and "Europe/Berlin" do.
            if find_zone_or_abbreviation(word) is None:
                return None
            zones.append(word)
    date = _format_date(_WORD.sub(" ", text).strip(" ,"), months)
    if date is None or len(zones) > 1:
        return None
    return WrittenTime(date, clock, "".join(zones), era)


def to_iso_timestamp(text: str) -> str | None:
    """Rewrite a date with an optional time in ISO 8601, or return None if the text is none or is ambiguous."""
    parts = split_written_time(text)
    return " ".join(filter(None, parts)) if parts is not None and parts.date else None


def explain_ambiguity(text: object) -> str:
    """Return the end of an error message for a date such as ``02/03/2022``, and "" for any other value."""
    is_ambiguous = isinstance(text, str) and _AMBIGUOUS.match(text) is not None
    return ": the order of its day and month is not known. Write the year first, or use to_date" if is_ambiguous else ""


def _format_clock(found: re.Match[str]) -> str:
    """Return a matched time of day on the 24-hour clock, or "" if its hour does not go with AM or PM."""
    hour = int(found["hour"])
    if found["half"]:
        if hour > 12:
            return ""
        hour = hour % 12 + 12 * (found["half"] in "pP")
    fraction = f".{found['fraction']}" if found["fraction"] else ""
    return f"{hour:02d}:{found['minute'] or 0:0>2}:{found['second'] or 0:0>2}{fraction}"


def _format_date(numbers: str, months: list[int]) -> str | None:
    """Return the date that the numbers and the named months of a text stand for, "" if it has none, or else None."""
    if months:
        # "3 Feb 2022", "Feb 3, 2022" or "2022-Feb-03"
        found = _DAY_AND_YEAR.fullmatch(numbers.strip("-/. "))
        if found is None or len(months) > 1:
            return None
        year, day_of_month = found[2] or found[3], found[1] or found[4]
        return f"{year}-{months[0]}-{day_of_month}"
    found = _YEAR_FIRST.fullmatch(numbers)
    if found:
        # "2022/2/3" is in the first four groups, and "20220203" in the others.
        return f"{found[1] or found[5]}-{found[3] or found[7]}-{found[4] or found[8]}"
    found = _DAY_OF_YEAR.fullmatch(numbers)
    if found and 1 <= int(found[2]) <= 365 + calendar.isleap(int(found[1])):
        # "2022.034" is the 34th day of that year.
        _, month, day = civil_from_days(days_from_civil(int(found[1]), 1, 1) + int(found[2]) - 1)
        return f"{found[1]}-{month}-{day}"
    # Other numbers, such as "02/03/2022", are ambiguous. A time of day alone leaves none.
    return None if numbers else ""
