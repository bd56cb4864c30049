"""Defines the notations in which loggers write times, and converts a time in any of them.

The expressions are applied only to texts of a bounded length.
"""

from __future__ import annotations

import calendar
import datetime
import re
from typing import Final

from cratepy.protocols.log_reader.context import ReadContext
from cratepy.types.temporal import MICROS
from cratepy.types.time_zones import ABBREVIATIONS, find_zone

MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_MONTH_NUMBERS: Final = {name: number for number, name in enumerate(MONTHS, 1)}
_EPOCH: Final = datetime.date(1970, 1, 1)
_MONTH: Final = f"(?P<month>{'|'.join(MONTHS)})"
_WEEKDAY: Final = "(?:[A-Z][a-z]{2},? )?"
_AFTER_CLOCK: Final = (
    r"(?:[ \u202f]?(?P<half>[AP]M|[ap]m)\b)?"
    r"(?: ?(?:GMT|UTC)?(?P<offset>Z\b|[+-](?:0\d|1[0-4])(?::?[0-5]\d)?\b))?"
    r"(?: (?P<zone>(?=[A-Z]{2,4}[TCK]\b)(?:" + "|".join(ABBREVIATIONS) + r")\b|[A-Z][a-z]++/[A-Z][\w/-]++))?"
)
#: Further pairs of digits make it a hardware address.
_CLOCK: Final = (
    r"(?P<hour>\d\d?):(?P<minute>\d\d):(?P<second>\d\d)(?!(?::[\da-fA-F]{2}){3})"
    rf"(?:[.,:](?P<fraction>\d++))?(?!\d){_AFTER_CLOCK}"
)


def list_notations(clock: str) -> tuple[str, ...]:
    """Return the common notations around an expression for the time of day. Python and RE2 both read them."""
    return (
        # Docker, log4j, nginx's errors, PostgreSQL, Go and Gin.
        rf"(?P<year>\d{{4}})[-/.]?(?P<month>\d\d)[-/.]?(?P<day>\d\d)(?:[T -]| - |  ){clock}",
        # Access logs, Tomcat, Redis, PHP and HTTP.
        rf"{_WEEKDAY}(?P<day>\d\d?)[-/ ]{_MONTH}[-/ ](?P<year>\d{{4}})[: ]{clock}",
        # Syslog, and Apache's errors.
        rf"{_WEEKDAY}{_MONTH} +(?P<day>\d\d?) {clock}(?: (?P<year>\d{{4}})\b)?",
        # java.util.logging, and the dates of JavaScript.
        rf"{_WEEKDAY}{_MONTH} (?P<day>\d\d?),? (?P<year>\d{{4}}),? {clock}",
    )


_NOTATIONS: Final = (
    *list_notations(_CLOCK),
    # The locales of East Asia, and runit.
    rf"(?P<year>\d{{4}})[-/](?P<month>\d\d?)[-/](?P<day>\d\d?),?[ _]{_CLOCK}",
    # A time without seconds, and the basic format of ISO 8601.
    r"(?P<year>\d{4})-?(?P<month>\d\d)-?(?P<day>\d\d)(?:T| (?=\d\d:))(?P<hour>\d\d):?(?P<minute>\d\d)"
    rf"(?:(?P<second>\d\d)(?:[.,](?P<fraction>\d++))?)?(?!:?\d){_AFTER_CLOCK}",
    # The dates of a locale, as in NestJS and .NET, and those of Spark.
    rf"(?P<left>\d\d?)(?P<mark>[-/.])(?P<middle>\d\d?)[-/.](?P<right>\d{{4}}|\d\d),? {_CLOCK}",
    # Tornado and MariaDB's slow log.
    rf"(?P<year>\d\d)(?P<month>[01]\d)(?P<day>[0-3]\d)  ?{_CLOCK}",
    # glog and klog after the letter of the level, and Android.
    rf"(?P<month>[01]\d)-?(?P<day>[0-3]\d) {_CLOCK}",
    # The consoles of Logback, Log4j 2, Serilog and Pino.
    _CLOCK,
)
_COMPILED: Final = [re.compile(notation, re.ASCII) for notation in _NOTATIONS]
#: Matches a time in any of the notations, and has no groups.
ANY_TIME: Final = re.sub(r"\(\?P<\w+>", "(?:", "|".join(_NOTATIONS))


def parse_notation(text: str, context: ReadContext, *, needs_day: bool) -> int | None:
    """Return the nanoseconds since 1970 of a text in one of the notations, or None if it is no certain time.

    Unless ``needs_day`` is set, a time of day alone is the latest such time that is not in the future.
    """
    for notation in _COMPILED:
        if found := notation.fullmatch(text):
            break
    else:
        return None
    parts = found.groupdict()
    has_day = notation is not _COMPILED[-1]
    hour, minute, second = int(parts["hour"]), int(parts["minute"]), int(parts["second"] or 0)
    if hour > 23 or minute > 59 or second > 60 or (needs_day and not has_day):
        return None
    if parts["half"]:
        hour = hour % 12 + 12 * (parts["half"].upper() == "PM")
    day = _count_days(parts, context) if has_day else context.now_us // MICROS.per_day
    if day is None:
        return None
    time_us = _to_utc((((day * 24 + hour) * 60 + minute) * 60 + second) * MICROS.per_second, parts, context)
    if not has_day:
        context.doubts.add("day")
        time_us = context.now_us - (context.now_us - time_us) % MICROS.per_day
    return time_us * 1000 + int((parts["fraction"] or "")[:9].ljust(9, "0"))


def _count_days(parts: dict[str, str], context: ReadContext) -> int | None:
    """Return the days since 1970 of a notation's date, or None if it is invalid or ambiguous."""
    if "left" in parts:
        if (order := _choose_order(parts, context.date_order)) is None:
            context.doubts.add("order")
            return None
        by_letter = dict(zip(order, (parts["left"], parts["middle"], parts["right"]), strict=True))
        year, month, day = (int(by_letter[letter]) for letter in "ymd")
    else:
        year = int(parts.get("year") or 0)
        month = _MONTH_NUMBERS.get(parts["month"]) or int(parts["month"])
        day = int(parts["day"])
        if not year:
            if context.year is None:
                context.doubts.add("year")
            year = choose_year(month, day, context)
    try:
        return (datetime.date(year + 2000 * (year < 100), month, day) - _EPOCH).days
    except ValueError:
        return None


def _choose_order(parts: dict[str, str], given: str | None) -> str | None:
    """Return the order of a date of three numbers, or None if neither the date nor the option shows it."""
    if given is not None or len(parts["right"]) == 2:
        return given
    left, middle = int(parts["left"]), int(parts["middle"])
    if left > 12 or left == middle or parts["mark"] == ".":
        return "dmy"
    return "mdy" if middle > 12 else None


def choose_year(month: int, day: int, context: ReadContext) -> int:
    """Return the year of a day that is written without one."""
    if context.year is not None:
        # A line may be a little older than the first one. A month further back is one of the next year.
        return context.year + (month < context.first_month - 1)
    # The clocks of the log's time zone may be ahead of UTC.
    tomorrow = _EPOCH + datetime.timedelta(days=context.now_us // MICROS.per_day + 1)
    year = tomorrow.year - ((month, day) > (tomorrow.month, tomorrow.day))
    while (month, day) == (2, 29) and not calendar.isleap(year):
        year -= 1
    return year


def _to_utc(local_us: int, parts: dict[str, str], context: ReadContext) -> int:
    if offset := parts["offset"]:
        digits = offset[1:].replace(":", "").ljust(4, "0")
        offset_us = (int(digits[:2]) * 60 + int(digits[2:])) * 60 * MICROS.per_second
        return local_us + offset_us if offset[0] == "-" else local_us - offset_us
    zone = context.zone
    name = parts["zone"]
    if name in ABBREVIATIONS:
        # An abbreviation such as CST has several meanings, of which the given zone decides one.
        known = (setting for setting in reversed(zone.settings if zone else ()) if setting.abbreviation == name)
        return local_us - next(known, ABBREVIATIONS[name]).offset_s * MICROS.per_second
    zone = (find_zone(name) if name else None) or zone
    return local_us if zone is None else int(zone.from_local(local_us, MICROS))
