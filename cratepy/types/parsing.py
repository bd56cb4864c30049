"""Parses strings into SQL values: numbers, booleans, timestamps, times, intervals, IP addresses, points and arrays.

The parsers raise :class:`Unparsable`, and ``casts`` turns that into the error message. They follow CrateDB's
``BooleanType``, ``TimestampType``, ``TimeTZParser``, ``IntervalParser`` and ``ArrayLiteral``, but reject the malformed
input that CrateDB accepts.
"""

from __future__ import annotations

import datetime
import decimal
import math
import re
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.types import intervals
from cratepy.types.intervals import DAY_MS
from cratepy.types.ip_addresses import normalize_address


class Unparsable(ValueError):
    """A string is not a valid value of the type."""


_INTEGER: Final = re.compile(r"[+-]?[0-9]+")
_FLOAT: Final = re.compile(r"[+-]?(?:[0-9]++\.?[0-9]*+|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
_BOOLEANS: Final = {
    **dict.fromkeys(("t", "true", "y", "yes", "on", "1"), True),
    **dict.fromkeys(("f", "false", "n", "no", "off", "0"), False),
}


def parse_integer(text: str) -> int:
    if not _INTEGER.fullmatch(text):
        raise Unparsable(text)
    return int(text)


def parse_float(text: str) -> float:
    text = text.strip()
    if _FLOAT.fullmatch(text):
        return float(text)
    match text.lower():
        case "nan":
            return math.nan
        case "infinity" | "+infinity" | "inf":
            return math.inf
        case "-infinity" | "-inf":
            return -math.inf
    raise Unparsable(text)


def parse_decimal(text: str) -> decimal.Decimal:
    if not _FLOAT.fullmatch(text):
        raise Unparsable(text)
    return decimal.Decimal(text)


def parse_boolean(text: str) -> bool:
    value = _BOOLEANS.get(text.lower())
    if value is None:
        raise Unparsable(text)
    return value


def parse_ip(text: str) -> str:
    """Parse an IP address into its normal form. An IPv4-mapped IPv6 address becomes IPv4."""
    try:
        return normalize_address(text)
    except ValueError as error:
        raise Unparsable(text) from error


_UUID: Final = re.compile(r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")


def parse_uuid(text: str) -> str:
    if not _UUID.fullmatch(text):
        raise Unparsable(text)
    return text.lower()


# --- timestamps and times --------------------------------------------------------------------------------------------

_TIMESTAMP: Final = re.compile(
    r"(?P<year>[+-]?\d{4,9})-(?P<month>\d{1,2})-(?P<day>\d{1,2})"
    r"(?:[T ](?P<hour>\d{1,2}):(?P<minute>\d{2})(?::(?P<second>\d{2})(?:\.(?P<fraction>\d{1,9}))?)?)?"
    r"\s?(?P<zone>Z|z|[+-]\d{1,2}(?::?\d{2})?(?::?\d{2})?)?(?P<era> BC)?"
)
_TIME: Final = re.compile(
    r"(?P<hour>\d{2}):?(?P<minute>\d{2})?(?::?(?P<second>\d{2})(?:\.(?P<fraction>\d{1,9}))?)?"
    r"\s?(?P<zone>Z|z|[+-]\d{1,2}(?::?\d{2})?)?"
)
_ZONE_MAX_S: Final = 18 * 3600
_ZONE_MAX: Final = datetime.timedelta(seconds=_ZONE_MAX_S)
_EPOCH: Final = datetime.datetime(1970, 1, 1)
_PLAIN_TIMESTAMP: Final = re.compile(
    r"\d{4}-\d\d-\d\d(?:[T ](?:[01]\d|2[0-3]):\d\d:\d\d(?:\.\d{1,6})?(?:Z|[+-]\d\d:[0-5]\d)?)?\Z", re.ASCII
)


def parse_timestamp(text: str, *, keeps_zone: bool) -> int:
    """Parse a timestamp into milliseconds since 1970. A bare integer is taken as milliseconds.

    A UTC offset in the text is ignored unless ``keeps_zone`` is true.
    """
    plain = parse_iso_timestamp(text, keeps_zone=keeps_zone)
    return parse_general_timestamp(text, keeps_zone=keeps_zone) if plain is None else plain


def parse_iso_timestamp(text: str, *, keeps_zone: bool) -> int | None:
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
    return since.days * DAY_MS + since.seconds * 1_000 + since.microseconds // 1_000


def parse_general_timestamp(text: str, *, keeps_zone: bool) -> int:
    """Parse a timestamp in any supported format. This is the general path of :func:`parse_timestamp`."""
    if _INTEGER.fullmatch(text):
        return _check_int64(int(text), text)
    match = _TIMESTAMP.fullmatch(text)
    # A year above 9999 needs a sign, except in the form that the server itself prints, which has milliseconds.
    if match is None or (len(match["year"]) > 4 and match["year"][0] not in "+-" and not match["fraction"]):
        raise Unparsable(text)
    year, month, day = int(match["year"]), int(match["month"]), int(match["day"])
    if match["era"]:
        if year < 1:
            raise Unparsable(text)
        year = 1 - year
    if not 1 <= month <= 12 or not 1 <= day <= intervals.days_of_month(year, month):
        raise Unparsable(text)
    time = _time_ms(match, text)
    result = intervals.days_from_civil(year, month, day) * DAY_MS + time
    if keeps_zone:
        result -= _zone_seconds(match["zone"], text) * 1000
    return _check_int64(result, text)


def _check_int64(value: int, text: str) -> int:
    """Return the value, or raise Unparsable if it does not fit in a signed 64-bit integer."""
    if not -(2**63) <= value < 2**63:
        raise Unparsable(text)
    return value


def _time_ms(match: re.Match[str], text: str) -> int:
    return _time_micros(match, text) // 1000


def _time_micros(match: re.Match[str], text: str) -> int:
    hour, minute, second = (int(match[name] or 0) for name in ("hour", "minute", "second"))
    if hour > 23 or minute > 59 or second > 59:
        raise Unparsable(text)
    fraction = int((match["fraction"] or "0").ljust(9, "0")) // 1000
    return (hour * 3600 + minute * 60 + second) * 1_000_000 + fraction


def _zone_seconds(zone: str | None, text: str) -> int:
    """Parse a UTC offset such as ``+01:30`` into seconds. ``text`` is the whole input, for the error."""
    if zone is None or zone in "Zz":
        return 0
    digits = zone[1:].replace(":", "")
    if len(digits) % 2:
        digits = "0" + digits
    hours, minutes, seconds = int(digits[0:2]), int(digits[2:4] or 0), int(digits[4:6] or 0)
    total = hours * 3600 + minutes * 60 + seconds
    if minutes > 59 or total > _ZONE_MAX_S:
        raise Unparsable(text)
    return -total if zone[0] == "-" else total


def parse_time(text: str) -> list[int]:
    """Parse a time with time zone into ``[microseconds since midnight, offset in seconds]``.

    A bare integer is taken as microseconds, unless it has 2, 4 or 6 digits.
    """
    if _INTEGER.fullmatch(text) and len(text) not in (2, 4, 6):
        micros = int(text)
        if not 0 <= micros <= 86_400_000_000:
            raise Unparsable(text)
        return [micros, 0]
    match = _TIME.fullmatch(text)
    if match is None:
        raise Unparsable(text)
    return [_time_micros(match, text), _zone_seconds(match["zone"], text)]


# --- intervals -------------------------------------------------------------------------------------------------------

#: Unit → (months, days, milliseconds).
_UNITS: Final[dict[str, tuple[int, int, int]]] = {
    **dict.fromkeys(("millennium", "millennia", "millenniums", "mil", "mils"), (12_000, 0, 0)),
    **dict.fromkeys(("century", "centuries", "cent", "c"), (1_200, 0, 0)),
    **dict.fromkeys(("decade", "decades", "dec", "decs"), (120, 0, 0)),
    **dict.fromkeys(("year", "years", "y", "yr", "yrs"), (12, 0, 0)),
    **dict.fromkeys(("month", "months", "mon", "mons"), (1, 0, 0)),
    **dict.fromkeys(("week", "weeks", "w"), (0, 7, 0)),
    **dict.fromkeys(("day", "days", "d"), (0, 1, 0)),
    **dict.fromkeys(("hour", "hours", "h", "hr", "hrs"), (0, 0, 3_600_000)),
    **dict.fromkeys(("minute", "minutes", "min", "mins", "m"), (0, 0, 60_000)),
    **dict.fromkeys(("second", "seconds", "sec", "secs", "s"), (0, 0, 1_000)),
    **dict.fromkeys(("millisecond", "milliseconds", "msec", "msecs", "ms"), (0, 0, 1)),
}
_MICROSECONDS: Final = frozenset({"microsecond", "microseconds", "usec", "usecs", "us"})
_PERIOD: Final = re.compile(
    r"(?P<sign>-?)P(?:(?P<years>-?\d+)Y)?(?:(?P<months>-?\d+)M)?(?:(?P<weeks>-?\d+)W)?(?:(?P<days>-?\d+)D)?"
    r"(?:T(?:(?P<hours>-?\d+)H)?(?:(?P<minutes>-?\d+)M)?(?:(?P<seconds>-?\d+(?:\.\d+)?)S)?)?"
)
_NUMBER: Final = re.compile(r"[+-]?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?")
_CLOCK: Final = re.compile(r"(?P<sign>[+-]?)(?P<hours>\d+):(?P<minutes>\d{1,2})(?::(?P<seconds>\d{1,2}(?:\.\d+)?))?")
_YEAR_MONTH: Final = re.compile(r"(?P<sign>[+-]?)(?P<years>\d+)-(?P<months>\d+)")
_NUMBER_AND_UNIT: Final = re.compile(r"([+-]?\d+(?:\.\d+)?)([a-zA-Z]+)")


def parse_interval(text: str) -> list[int]:
    """Parse an interval in SQL standard (``1-2 3 4:05:06``), PostgreSQL (``1 year 2 mons``) or ISO 8601
    (``P1Y2M3DT4H``) format.
    """
    period = _PERIOD.fullmatch(text)
    if period is not None and len(text.lstrip("-")) > 1 and text[-1] not in "PT":
        return _iso_interval(period)
    if text != text.strip() or not text:
        raise Unparsable(text)
    words = [part for word in text.removeprefix("@").split() for part in _split_unit(word)]
    is_ago = words[-1:] == ["ago"]
    if is_ago:
        words = words[:-1]
    if not words:
        raise Unparsable(text)
    total = [0, 0, 0]
    position = 0
    while position < len(words):
        used, parts = _parse_interval_component(words, position, text)
        total = [a + b for a, b in zip(total, parts, strict=True)]
        position += used
    value = intervals.make_interval(*total)
    return intervals.negate(value) if is_ago else value


def _split_unit(word: str) -> list[str]:
    """Split a word such as ``1h`` into its number and its unit. Other words, such as ``1e3``, stay whole."""
    match = None if _NUMBER.fullmatch(word) else _NUMBER_AND_UNIT.fullmatch(word)
    return [word] if match is None else [match[1], match[2]]


def _parse_interval_component(words: list[str], position: int, text: str) -> tuple[int, tuple[int, int, int]]:
    """Parse the interval component at ``position``. Return the words consumed and its (months, days, milliseconds)."""
    word = words[position]
    if (clock := _CLOCK.fullmatch(word)) is not None:
        milliseconds = _clock_ms(clock)
        return 1, (0, 0, -milliseconds if clock["sign"] == "-" else milliseconds)
    if (year_month := _YEAR_MONTH.fullmatch(word)) is not None:
        months = int(year_month["years"]) * 12 + int(year_month["months"])
        return 1, (-months if year_month["sign"] == "-" else months, 0, 0)
    if not _NUMBER.fullmatch(word):
        raise Unparsable(text)
    if position + 1 < len(words) and words[position + 1].lower() in _MICROSECONDS:
        return 2, _scale_unit(decimal.Decimal(word) / 1000, (0, 0, 1), text)
    if position + 1 < len(words) and words[position + 1].lower() in _UNITS:
        return 2, _scale_unit(decimal.Decimal(word), _UNITS[words[position + 1].lower()], text)
    if position + 1 < len(words) and _CLOCK.fullmatch(words[position + 1]):
        return 1, _scale_unit(decimal.Decimal(word), (0, 1, 0), text)
    if position + 1 == len(words) and (position == 0 or _NUMBER.fullmatch(word)):
        return 1, _scale_unit(decimal.Decimal(word), (0, 0, 1000), text)
    raise Unparsable(text)


def _clock_ms(clock: re.Match[str]) -> int:
    seconds = decimal.Decimal(clock["seconds"] or 0)
    return int(clock["hours"]) * 3_600_000 + int(clock["minutes"]) * 60_000 + int(seconds * 1000)


def _scale_unit(count: decimal.Decimal, unit: tuple[int, int, int], text: str) -> tuple[int, int, int]:
    """Multiply a (months, days, milliseconds) unit by a count. Raise Unparsable for a fraction of months or days."""
    # Converting 1e999999999 to an integer would take minutes.
    if count.adjusted() > limits.NUMBER_CHARS_MAX or (count != int(count) and not unit[2]):
        raise Unparsable(text)
    months, days, milliseconds = (int(count * part) for part in unit)
    return months, days, milliseconds


def _iso_interval(period: re.Match[str]) -> list[int]:
    def number(name: str) -> int:
        return int(period[name] or 0)

    months = number("years") * 12 + number("months")
    days = number("weeks") * 7 + number("days")
    milliseconds = number("hours") * 3_600_000 + number("minutes") * 60_000
    milliseconds += int(decimal.Decimal(period["seconds"] or 0) * 1000)
    value = intervals.make_interval(months, days, milliseconds)
    return intervals.negate(value) if period["sign"] else value


# --- shapes and arrays -----------------------------------------------------------------------------------------------

_PAIR: Final = re.compile(r"\(\s*([^\s,]+)\s*,\s*([^\s,]+)\s*\)")
_POINT: Final = re.compile(r"POINT\s*\(\s*(\S+)\s+(\S+)\s*\)", re.IGNORECASE)


def parse_point(text: str) -> list[float]:
    """Parse ``POINT (lon lat)``, ``[lon, lat]`` or PostgreSQL's ``(lon,lat)`` into ``[longitude, latitude]``."""
    match = _POINT.fullmatch(text.strip()) or _PAIR.fullmatch(text.strip())
    if match is not None:
        return validate_point([parse_float(match[1]), parse_float(match[2])], text)
    try:
        value = msgspec.json.decode(text)
    except (msgspec.DecodeError, RecursionError) as error:
        raise Unparsable(text) from error
    return validate_point(value, text)


def validate_point(value: Any, shown: object) -> list[float]:
    """Return a value as ``[longitude, latitude]``, or raise Unparsable with ``shown`` if it is not a valid point."""
    if not isinstance(value, list) or len(value) != 2:
        raise Unparsable(str(shown))
    if not all(isinstance(part, int | float) and not isinstance(part, bool) for part in value):
        raise Unparsable(str(shown))
    longitude, latitude = float(value[0]), float(value[1])
    if not -180 <= longitude <= 180 or not -90 <= latitude <= 90:
        raise Unparsable(str(shown))
    return [longitude, latitude]


#: The subscripts PostgreSQL prints in front of arrays that do not start at 1.
_BOUNDS: Final = re.compile(r"\A(?:\[-?\d+:-?\d+\])+=")


def strip_array_bounds(text: str) -> str:
    """Remove a prefix such as ``[0:2]=`` from an array literal. Arrays always start at 1 here."""
    return _BOUNDS.sub("", text.strip())


def parse_array(text: str) -> list[Any]:
    """Parse a PostgreSQL array literal such as ``{a,"b",NULL,{c}}`` into nested lists of strings and None."""
    position, items = _parse_array_items(text.strip(), 0, 1)
    if position != len(text.strip()):
        raise Unparsable(text)
    return items


#: Only these pad an element of an array. Other spaces, such as U+00A0 and U+3000, belong to its value.
ARRAY_PADDING: Final = " \t\n\r\v\f"
_PLAIN_ITEM: Final = re.compile(r'(?>\s*+(?:[^{},"\s\\]++|\\.))++', re.ASCII | re.DOTALL)
_QUOTED_ITEM: Final = re.compile(r'"((?>[^"\\]++|\\.)*+)"', re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(.)", re.DOTALL)


def unescape_array_item(text: str) -> str:
    """Remove the backslashes that protect the characters of an array element."""
    return _ESCAPED.sub(r"\1", text) if "\\" in text else text


def _parse_array_items(text: str, position: int, depth: int) -> tuple[int, list[Any]]:
    """Parse the braced list at ``position``. Return the position after it and its items."""
    if not text.startswith("{", position) or depth > limits.STATEMENT_NESTING_MAX:
        raise Unparsable(text)
    items: list[Any] = []
    position = _skip_spaces(text, position + 1)
    if text.startswith("}", position):
        return position + 1, items
    while True:
        item: Any
        if text.startswith("{", position):
            position, item = _parse_array_items(text, position, depth + 1)
        elif (quoted := _QUOTED_ITEM.match(text, position)) is not None:
            position, item = quoted.end(), unescape_array_item(quoted[1])
        elif (plain := _PLAIN_ITEM.match(text, position)) is not None:
            position, item = plain.end(), None if plain[0].lower() == "null" else unescape_array_item(plain[0])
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
    while position < len(text) and text[position] in ARRAY_PADDING:
        position += 1
    return position
