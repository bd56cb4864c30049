"""Parses strings into SQL values: numbers, booleans, timestamps, times, intervals, IP addresses, points and arrays.

Casts, imports and the text parameters of PostgreSQL clients all use these parsers. They raise ValueError, and
the caller turns that into the error message. They accept CrateDB's formats and PostgreSQL's output styles, but reject
the malformed input that CrateDB accepts.
"""

from __future__ import annotations

import datetime
import decimal
import math
import re
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.errors import DatetimeOverflow, RowOverflow
from cratepy.resources.work_budget import spend_work
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.support.decoders import make_json_decoder
from cratepy.types import intervals
from cratepy.types.canonical_strings import parse_time_of_day
from cratepy.types.temporal import (
    DAYS_PER_MONTH,
    MICROS,
    MICROS_PER_DAY,
    MILLIS,
    TimeUnit,
    days_from_civil,
    days_of_month,
)
from cratepy.types.time_zones import OFFSET_MAX_S, TimeZone, find_zone_or_abbreviation, offset_text
from cratepy.types.written_times import split_written_time, to_iso_timestamp

#: The longest text of an interval. The patterns that prepare it hold the interpreter's lock for their whole search.
INTERVAL_TEXT_CHARS_MAX: Final = 128 * limits.KIB
#: The rough time for a character of an interval, and for an element of an array in PostgreSQL's syntax.
_INTERVAL_CHAR_NS: Final = 300
_ARRAY_ITEM_NS: Final = 1_000

_decode_point: Final = make_json_decoder(tuple[float | None, float | None]).decode
_decode_list: Final = make_json_decoder(list[Any]).decode


class Unparsable(ValueError):
    """A string is not a valid value of the type."""


_INTEGER: Final = re.compile(r"[+-]?[0-9]+")
_DECIMAL: Final = re.compile(r"\s*+[+-]?(?:\d++\.?\d*+|\.\d+)(?:[eE][+-]?\d+)?\s*+")
_NAN: Final = re.compile(r"\s*+[+-]?nan\(\w*+\)\s*+", re.IGNORECASE)
BOOLEANS: Final = {
    **dict.fromkeys(("t", "tr", "tru", "true", "y", "ye", "yes", "on", "1"), True),
    **dict.fromkeys(("f", "fa", "fal", "fals", "false", "n", "no", "of", "off", "0"), False),
}


def parse_integer(text: str) -> int:
    """Parse a decimal integer. Raises ValueError for anything else, including Python's ``1_000``."""
    if "_" in text:
        raise Unparsable(text)
    return int(text)


def parse_float(text: str) -> float:
    """Parse a number, or C's spellings of NaN and infinity. Raises ValueError also if a number is too large."""
    try:
        number = math.nan if "(" in text and _NAN.fullmatch(text) else float(text)
    except ValueError:
        raise Unparsable(text) from None
    if "_" in text or (math.isinf(number) and "inf" not in text.lower()):
        raise Unparsable(text)
    return number


def parse_decimal(text: str) -> decimal.Decimal:
    if not _DECIMAL.fullmatch(text):
        raise Unparsable(text)
    return decimal.Decimal(text)


def parse_boolean(text: str) -> bool:
    value = BOOLEANS.get(text.strip().lower())
    if value is None:
        raise Unparsable(text)
    return value


_UUID: Final = re.compile(
    r"(?:urn:)?(?:uuid:)?\{?([0-9a-f]{8})([0-9a-f]{4})([0-9a-f]{4})([0-9a-f]{4})([0-9a-f]{12})\}?"
)


def parse_uuid(text: str) -> str:
    """Return the canonical form of a UUID, which may have braces, and hyphens anywhere or nowhere."""
    if (match := _UUID.fullmatch(text.strip().lower().replace("-", ""))) is None:
        raise Unparsable(text)
    return "-".join(match.groups())


# --- timestamps and times --------------------------------------------------------------------------------------------

_ZONE: Final = r"\s*+(?P<zone>Z|z|UTC|[+-]\d{1,2}(?::?\d{2}){0,2})?"
_TIMESTAMP: Final = re.compile(
    r"\s*+(?P<year>[+-]?(?P<year_digits>\d{1,9}))-(?P<month>\d{1,2})-(?P<day>\d{1,2})"
    r"(?:[T ]++(?P<hour>\d{1,2})(?::(?P<minute>\d{2})(?::(?P<second>\d{2})(?:[.,](?P<fraction>\d++))?)?)?)?"
    rf"(?P<end>)(?:\s++(?!BC\b|AD\b)(?P<zone_name>[A-Za-z][\w/+:-]*+)|{_ZONE})\s*+(?P<era>BC|AD)?\s*+"
)
_TIME: Final = re.compile(
    r"\s*+(?P<hour>\d{2}|\d(?=:\d)):?(?P<minute>\d{2})?(?::?(?P<second>\d{2})(?:\.(?P<fraction>\d++))?)?"
    rf"{_ZONE}\s*+"
)
_ZONE_MAX: Final = datetime.timedelta(seconds=OFFSET_MAX_S)
_EPOCH: Final = datetime.datetime(1970, 1, 1)
_PLAIN_TIMESTAMP: Final = re.compile(
    r"\d{4}-\d\d-\d\d(?:[T ](?:[01]\d|2[0-3]):\d\d:\d\d(?:\.\d{1,6})?(?:Z|[+-]\d\d(?::[0-5]\d)?)?)?\Z", re.ASCII
)


def parse_timestamp(text: str, *, keeps_zone: bool, is_lenient: bool = False, unit: TimeUnit = MILLIS) -> int:
    """Parse a timestamp into ticks of ``unit`` since 1970. A bare integer is taken as milliseconds.

    Digits beyond milliseconds are cut off, as in CrateDB, but those beyond microseconds are rounded, as in PostgreSQL.

    A UTC offset in the text is ignored unless ``keeps_zone`` is true. ``is_lenient`` also accepts what is probably a
    mistake: a year of fewer than four digits (``01-02-24`` is in the year 1), a time after 24:00 and an impossible
    offset. Parameters have always accepted these, but a cast or an import must not turn them into wrong values.

    The text may also be in one of the notations of :mod:`cratepy.types.written_times`.
    """
    plain = parse_iso_timestamp(text, keeps_zone=keeps_zone, unit=unit)
    if plain is not None:
        return plain
    try:
        return parse_general_timestamp(text, keeps_zone=keeps_zone, is_lenient=is_lenient, unit=unit)
    except Unparsable:
        if (rewritten := to_iso_timestamp(text)) is None:
            raise
    return parse_general_timestamp(rewritten, keeps_zone=keeps_zone, unit=unit)


def parse_standard_timestamp(text: str, *, keeps_zone: bool, unit: TimeUnit) -> int:
    """Parse a timestamp like :func:`parse_timestamp`, but only in ISO 8601, as an inferred type requires."""
    plain = parse_iso_timestamp(text, keeps_zone=keeps_zone, unit=unit)
    return parse_general_timestamp(text, keeps_zone=keeps_zone, unit=unit) if plain is None else plain


def parse_iso_timestamp(text: str, *, keeps_zone: bool, unit: TimeUnit = MILLIS) -> int | None:
    """Parse a timestamp in the common ISO 8601 formats, or return None for any other text.

    This is the fast path of :func:`parse_timestamp`. It uses ``fromisoformat``, which takes 1 µs instead of 8.
    """
    if not _PLAIN_TIMESTAMP.match(text):
        return None
    try:
        moment = datetime.datetime.fromisoformat(text)
    except ValueError:
        return None
    offset = moment.utcoffset()
    since = moment.replace(tzinfo=None) - _EPOCH
    if offset is not None:
        if abs(offset) > _ZONE_MAX:
            return None
        if keeps_zone:
            since -= offset
    return since.days * unit.per_day + since.seconds * unit.per_second + since.microseconds // unit.micros


def parse_general_timestamp(text: str, *, keeps_zone: bool, is_lenient: bool = False, unit: TimeUnit = MILLIS) -> int:
    """Parse a number or any supported form of ISO 8601. This is the general path of :func:`parse_timestamp`."""
    if _INTEGER.fullmatch(text):
        return check_int64(int(text) * unit.per_millisecond)
    match = _TIMESTAMP.fullmatch(text)
    if match is None:
        if text.strip().lower() == "epoch":
            return 0
        raise Unparsable(text)
    year, month, day = int(match["year"]), int(match["month"]), int(match["day"])
    is_before_christ = match["era"] == "BC"
    if not is_lenient and (len(match["year_digits"]) < 4 or (is_before_christ and year < 1)):
        raise Unparsable(text)
    if is_before_christ:
        year = 1 - year
    if not 1 <= month <= 12 or not 1 <= day <= days_of_month(year, month):
        raise Unparsable(text)
    ticks = days_from_civil(year, month, day) * unit.per_day + _time_micros(match, is_lenient) // unit.micros
    if unit is MICROS and (rest := (match["fraction"] or "")[MICROS.digits :].rstrip("0")):
        ticks += rest > "5" or (rest == "5" and ticks % 2 == 1)
    if name := match["zone_name"]:
        if (zone := find_zone_or_abbreviation(name)) is None:
            raise Unparsable(text)
        return check_int64(zone.from_local(ticks, unit) if keeps_zone else ticks)
    return check_int64(ticks - _zone_seconds(match, is_lenient) * unit.per_second if keeps_zone else ticks)


def attach_offset(text: str, zone: TimeZone) -> str:
    """Add a zone's offset to the text of a timestamp that has none. Return any other string unchanged."""
    match = _TIMESTAMP.fullmatch(text)
    if match is None or (match["zone_name"] or "").upper() in ("AM", "PM"):
        match = _TIMESTAMP.fullmatch(to_iso_timestamp(text) or "")
    if match is None or match["zone"] or match["zone_name"]:
        return text
    try:
        local = parse_timestamp(text, keeps_zone=False, is_lenient=True)
    except Unparsable:
        return text
    offset = offset_text((local - zone.from_local(local, MILLIS)) // MILLIS.per_second)
    before, after = match.string[: match.end("end")], match.string[match.end("end") :]
    return f"{before}{'' if match['hour'] else ' 00:00:00'}{offset}{after}"


def check_int64(value: int) -> int:
    """Return the value, or raise Unparsable if it does not fit in a signed 64-bit integer."""
    if not -(2**63) <= value < 2**63:
        raise Unparsable(value)
    return value


def _time_micros(match: re.Match[str], is_lenient: bool) -> int:
    """Return the microseconds since midnight of a matched time. A leap second counts as the next second."""
    hour, minute, second = int(match["hour"] or 0), int(match["minute"] or 0), int(match["second"] or 0)
    micros = (hour * 3600 + minute * 60 + second) * 1_000_000 + int((match["fraction"] or "")[:6].ljust(6, "0"))
    if hour > 24 or minute > 59 or second > 60 or (micros > MICROS_PER_DAY and not is_lenient):
        raise Unparsable(match.string)
    return micros


def _zone_seconds(match: re.Match[str], is_lenient: bool) -> int:
    """Return the seconds east of UTC of a matched offset such as ``+01:30``."""
    zone = match["zone"]
    if zone is None or zone[0] not in "+-":
        return 0
    digits = zone[1:].replace(":", "")
    if len(digits) % 2:
        digits = "0" + digits
    hours, minutes, seconds = int(digits[0:2]), int(digits[2:4] or 0), int(digits[4:6] or 0)
    total = hours * 3600 + minutes * 60 + seconds
    if (minutes > 59 or total > OFFSET_MAX_S) and not is_lenient:
        raise Unparsable(match.string)
    return -total if zone[0] == "-" else total


def parse_time(text: str, *, is_lenient: bool = False) -> list[int]:
    """Parse a time with time zone into ``[microseconds since midnight, seconds east of UTC]``.

    A bare integer is taken as microseconds, unless it has 2, 4 or 6 digits. For ``is_lenient`` see
    :func:`parse_timestamp`.
    """
    if _INTEGER.fullmatch(text) and len(text) not in (2, 4, 6):
        micros = int(text)
        if not 0 <= micros <= MICROS_PER_DAY:
            raise Unparsable(text)
        return [micros, 0]
    match = _TIME.fullmatch(text)
    if match is None:
        return _parse_written_time(text)
    return [_time_micros(match, is_lenient), _zone_seconds(match, is_lenient)]


def parse_local_time(text: str) -> str:
    """Parse a time of day in any notation into its canonical string. A date and a time zone are ignored."""
    try:
        return parse_time_of_day(text)
    except ValueError:
        if (parts := split_written_time(text)) is None or not parts.clock:
            raise
    if parts.date:
        parse_general_timestamp(parts.date, keeps_zone=False)  # This raises if the day does not exist.
    return parse_time_of_day(parts.clock)


def _parse_written_time(text: str) -> list[int]:
    """Parse a time with time zone such as ``1:05 PM PST``. A zone with daylight saving time needs a date."""
    if (parts := split_written_time(text)) is None or not parts.clock:
        raise Unparsable(text)
    zone = find_zone_or_abbreviation(parts.zone) if parts.zone[:1].isalpha() else None
    if zone is not None and not parts.date and len(zone.settings) > 1:
        raise Unparsable(text)
    whole = f"{parts.date or '2000-01-01'} {parts.clock} {parts.zone}"
    local, moment = (parse_general_timestamp(whole, keeps_zone=keeps, unit=MICROS) for keeps in (False, True))
    return [parse_time(parts.clock)[0], (local - moment) // MICROS.per_second]


# --- intervals -------------------------------------------------------------------------------------------------------

_Amount = int | decimal.Decimal
_MONTHS, _DAYS, _MICROS = range(3)
#: For each unit, the field of an interval that it counts in, and its size there. Any unit may also end in an ``s``.
_UNITS: Final[dict[str, tuple[int, int]]] = {
    **dict.fromkeys(("millennium", "millennia", "mil"), (_MONTHS, 12_000)),
    **dict.fromkeys(("century", "centuries", "cent", "c"), (_MONTHS, 1_200)),
    **dict.fromkeys(("decade", "dec"), (_MONTHS, 120)),
    **dict.fromkeys(("year", "yr", "y"), (_MONTHS, 12)),
    **dict.fromkeys(("month", "mon"), (_MONTHS, 1)),
    **dict.fromkeys(("week", "w"), (_DAYS, 7)),
    **dict.fromkeys(("day", "d"), (_DAYS, 1)),
    **dict.fromkeys(("hour", "hr", "h"), (_MICROS, MICROS.per_hour)),
    **dict.fromkeys(("minute", "min", "m"), (_MICROS, MICROS.per_minute)),
    **dict.fromkeys(("second", "sec", "s"), (_MICROS, MICROS.per_second)),
    **dict.fromkeys(("millisecond", "millisecon", "msecond", "msec", "ms"), (_MICROS, MICROS.per_millisecond)),
    **dict.fromkeys(("microsecond", "microsecon", "usecond", "usec", "us"), (_MICROS, 1)),
}
_AMOUNT: Final = r"(-?\d++(?>\.\d++)?+)"
_PERIOD: Final = re.compile(
    rf"(-?)P(?:{_AMOUNT}Y)?(?:{_AMOUNT}M)?(?:{_AMOUNT}W)?(?:{_AMOUNT}D)?"
    rf"(?:T(?:{_AMOUNT}H)?(?:{_AMOUNT}M)?(?:{_AMOUNT}S)?)?"
)
#: The alternative formats of ISO 8601, which look like a timestamp. They have the groups of ``_PERIOD``.
_EXTENDED_PERIOD: Final = re.compile(
    rf"()P(?:{_AMOUNT}-{_AMOUNT}()(?:-{_AMOUNT})?)?(?:T{_AMOUNT}:{_AMOUNT}(?::{_AMOUNT})?)?"
)
_BASIC_PERIOD: Final = re.compile(r"()P(?:(\d{4})(\d\d)()(\d\d))?(?:T(\d\d)(\d\d)(\d\d))?")
_PERIOD_UNITS: Final = ("year", "month", "week", "day", "hour", "minute", "second")
_NUMBER: Final = r"[+-]?(?:\d++(?:\.\d*+)?|(?<![\d.])\.\d++)(?>e[+-]?\d++)?+"
#: One component of an interval. A number without a unit counts days before a time, and seconds at the end.
_COMPONENT: Final = re.compile(
    rf"\s*+(?:(?P<count>{_NUMBER})\s*+(?P<unit>[a-z]++)"
    r"|(?P<sign>[+-]?)(?:(?P<hour>\d++):|(?=\d\d?:\d\d?\.\d))(?P<minute>\d{1,2})"
    r"(?::(?P<second>\d{1,2}(?:\.\d++)?))?(?![\d.:])"
    r"|(?<!\S)(?P<year_sign>[+-]?)(?P<year>\d++)-(?P<month>\d++)(?!\S)"
    rf"|(?<!\S)(?P<bare>{_NUMBER})(?:\Z|(?=(?P<before_time>\s++[+-]?\d++:))))"
)
#: A sign that stands apart from its number, or a comma after a unit.
_LOOSE_PUNCTUATION: Final = re.compile(r"(?<![\d+-])([+-])\s++(?=[\d.])|(?<=[a-z]),")


def parse_interval(text: str) -> list[int]:
    """Parse an interval for a cast, in which whole days are carried out of the time."""
    try:
        return intervals.make_interval(*intervals.unpack(parse_interval_fields(text)))
    except RowOverflow as error:  # It is the input that is wrong, and not a computation.
        raise DatetimeOverflow(f'interval out of range: "{text}"') from error


def parse_interval_fields(text: str) -> list[int]:
    """Parse an interval in which ``36 hours`` stays a time.

    It may be in the format of standard SQL (``1-2 3 4:05:06``), PostgreSQL (``1 year 2 mons``) or ISO 8601
    (``P1Y2M3DT4H``). A fraction of a month or a day is carried down, and the time is rounded to microseconds.
    """
    if len(text) > INTERVAL_TEXT_CHARS_MAX:
        raise DatetimeOverflow(f"The text of an interval may have at most {INTERVAL_TEXT_CHARS_MAX} characters")
    spend_work(_INTERVAL_CHAR_NS * len(text))
    bare = text.strip()
    period = _PERIOD.fullmatch(bare) or _EXTENDED_PERIOD.fullmatch(bare) or _BASIC_PERIOD.fullmatch(bare)
    if period is not None:
        is_negated = bool(period[1])
        parts = [(count, unit) for count, unit in zip(period.groups()[1:], _PERIOD_UNITS, strict=True) if count]
    else:
        words = _LOOSE_PUNCTUATION.sub(r" \1", bare.lower().removeprefix("@"))
        is_negated = words.endswith("ago") and words[-4:-3].isspace()
        parts = _split_interval(words[:-3].rstrip() if is_negated else words)
    if not parts:
        raise Unparsable(text)
    totals: list[_Amount] = [0, 0, 0]
    for count, unit in parts:
        known = _UNITS.get(unit) or _UNITS.get(unit.removesuffix("s"))
        if known is None:
            raise Unparsable(text)
        totals[known[0]] += _parse_amount(count) * known[1]
    months, days, micros = totals
    days += (months - int(months)) * DAYS_PER_MONTH
    micros += (days - int(days)) * MICROS_PER_DAY
    fields = intervals.pack(int(months), int(days), round(micros))
    return intervals.negate(fields) if is_negated else fields


def _split_interval(text: str) -> list[tuple[str, str]]:
    """Split a lower-case interval in SQL's or PostgreSQL's format into pairs of a number and a unit."""
    parts, position = [], 0
    while position < len(text):
        found = _COMPONENT.match(text, position)
        if found is None:
            raise Unparsable(text)
        position = found.end()
        if found["count"]:
            parts.append((found["count"], found["unit"]))
        elif found["minute"]:
            parts += [(found["sign"] + found[unit], unit) for unit in ("hour", "minute", "second") if found[unit]]
        elif found["year"]:
            parts += [(found["year_sign"] + found[unit], unit) for unit in ("year", "month")]
        else:
            parts.append((found["bare"], "day" if found["before_time"] else "second"))
    return parts


def _parse_amount(text: str) -> _Amount:
    """Parse the number of an interval's component exactly."""
    if len(text) < limits.NUMBER_CHARS_MAX and text.isdigit():
        return int(text)
    try:
        amount = decimal.Decimal(text)
    except decimal.InvalidOperation as error:
        raise Unparsable(text) from error
    # Converting 1e999999999 to an integer would take minutes.
    if amount.adjusted() > limits.NUMBER_CHARS_MAX:
        raise Unparsable(text)
    return amount


# --- shapes and arrays -----------------------------------------------------------------------------------------------

_PAIR: Final = re.compile(r"\(\s*([^\s,]+)\s*,\s*([^\s,]+)\s*\)")
_POINT: Final = re.compile(r"(?:POINT\s*+)?(\(\s*+)?([^\s()]++)\s++([^\s()]++)(?(1)\s*+\))", re.IGNORECASE)


def parse_point(text: str) -> list[float] | None:
    """Parse a point like :func:`parse_coordinates`, and check that it is a longitude and a latitude."""
    point = parse_coordinates(text)
    return point and validate_point(point, text)


def parse_coordinates(text: str) -> list[float] | None:
    """Parse ``POINT (x y)``, ``[x, y]`` or PostgreSQL's ``(x,y)`` into two numbers. ``[x, null]`` gives None."""
    text = text.strip()
    if text.startswith("["):
        try:
            longitude, latitude = _decode_point(text)
        except msgspec.DecodeError as error:
            raise Unparsable(text) from error
        return None if longitude is None or latitude is None else [longitude, latitude]
    match = _PAIR.fullmatch(text) or _POINT.fullmatch(text)
    if match is None:
        raise Unparsable(text)
    return [parse_float(number) for number in match.groups()[-2:]]


def validate_point(value: Any, shown: object) -> list[float] | None:
    """Return a value as ``[longitude, latitude]``, or raise Unparsable with ``shown`` if it is not a valid point.

    As in CrateDB, a pair with a NULL is no point, so the result is None.
    """
    if not isinstance(value, list) or len(value) != 2:
        raise Unparsable(str(shown))
    if not all(isinstance(part, int | float | None) and not isinstance(part, bool) for part in value):
        raise Unparsable(str(shown))
    if None in value:
        return None
    longitude, latitude = float(value[0]), float(value[1])
    if not -180 <= longitude <= 180 or not -90 <= latitude <= 90:
        raise Unparsable(str(shown))
    return [longitude, latitude]


#: The subscripts PostgreSQL prints in front of arrays that do not start at 1.
_BOUNDS: Final = re.compile(r"\A(?:\[-?\d+:-?\d+\])+=")


def strip_array_bounds(text: str) -> str:
    """Remove a prefix such as ``[0:2]=`` from an array literal. Arrays always start at 1 here."""
    return _BOUNDS.sub("", text.strip())


def split_array(text: str, *, is_lenient: bool = False) -> list[Any]:
    """Parse an array in JSON, or in PostgreSQL's syntax like :func:`parse_array`, into nested lists."""
    text = strip_array_bounds(text)
    return _decode_list(text) if text.startswith("[") else parse_array(text, is_lenient=is_lenient)


def parse_array(text: str, *, is_lenient: bool = False) -> list[Any]:
    """Parse a PostgreSQL array literal such as ``{a,"b",NULL,{c}}`` into nested lists of strings and None.

    With ``is_lenient``, quotes and opening braces inside an unquoted element belong to its value.
    """
    position, items = _parse_array_items(text.strip(), 0, 1, _LENIENT_ITEM if is_lenient else _PLAIN_ITEM)
    if position != len(text.strip()):
        raise Unparsable(text)
    return items


#: Only these pad an element of an array. Other spaces, such as U+00A0 and U+3000, belong to its value.
_ARRAY_PADDING: Final = " \t\n\r\v\f"
_PLAIN_ITEM: Final = re.compile(r'(?>\s*+(?:[^{},"\s\\]++|\\.))++', re.ASCII | re.DOTALL)
_LENIENT_ITEM: Final = re.compile(r'(?!")(?>\s*+(?:[^},\s\\]++|\\.))++', re.ASCII | re.DOTALL)
_QUOTED_ITEM: Final = re.compile(r'"((?>[^"\\]++|\\.)*+)"', re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(.)", re.DOTALL)


def _unescape_array_item(text: str) -> str:
    """Remove the backslashes that protect the characters of an array element."""
    return _ESCAPED.sub(r"\1", text) if "\\" in text else text


def _parse_array_items(text: str, position: int, depth: int, plain_item: re.Pattern[str]) -> tuple[int, list[Any]]:
    """Parse the braced list at ``position``. Return the position after it and its items."""
    if not text.startswith("{", position) or depth > limits.STATEMENT_NESTING_MAX:
        raise Unparsable(text)
    items: list[Any] = []
    position = _skip_spaces(text, position + 1)
    if text.startswith("}", position):
        return position + 1, items
    while True:
        end_if_abandoned()
        spend_work(_ARRAY_ITEM_NS)
        item: Any
        if text.startswith("{", position):
            position, item = _parse_array_items(text, position, depth + 1, plain_item)
        elif (quoted := _QUOTED_ITEM.match(text, position)) is not None:
            position, item = quoted.end(), _unescape_array_item(quoted[1])
        elif (plain := plain_item.match(text, position)) is not None:
            position, item = plain.end(), None if plain[0].lower() == "null" else _unescape_array_item(plain[0])
        else:
            raise Unparsable(text)
        items.append(item)
        position = _skip_spaces(text, position)
        if text.startswith("}", position):
            return position + 1, items
        if not text.startswith(",", position):
            raise Unparsable(text)
        position = _skip_spaces(text, position + 1)


def _skip_spaces(text: str, position: int) -> int:
    """Return the first offset from ``position`` that is not whitespace, or the length of the text."""
    while position < len(text) and text[position] in _ARRAY_PADDING:
        position += 1
    return position
