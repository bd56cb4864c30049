"""Implements the date and time functions: extract, date_trunc, date_bin, time zones, age and the current time.

``extract(field from x)`` is a call of ``extract_<field>``. The row functions compute in microseconds, and the kernels
in the unit of their argument. All functions that mean "now" read the statement's start time from the context. They
follow CrateDB's scalar.timestamp and scalar.DateTruncFunction: weeks are ISO weeks that start on Monday, and the days
of the week are 1 to 7.
"""

from __future__ import annotations

import datetime
import functools
import re
import zoneinfo
from collections.abc import Callable
from typing import Any, Final

import numpy as np

from cratepy.errors import SQLParseError
from cratepy.functions.scalar.datetime_kernels import (
    in_microseconds,
    interval_lengths,
    interval_seconds,
    map_by_day,
    shift_timestamps,
    time_kernel,
)
from cratepy.functions.scalar.numeric_kernels import truncate_timestamps
from cratepy.functions.signatures import Declaration, Signature, Volatility, signatures
from cratepy.model.plan.expressions import Call, Literal
from cratepy.types import intervals
from cratepy.types.data_types import INTERVAL, LONG_INTEGER, TIMESTAMPTZ, DataType, TypeKind, innermost
from cratepy.types.scalar_casts import ticks_of_float
from cratepy.types.temporal import (
    MICROS,
    MICROS_PER_TICK,
    MILLIS,
    TICKS_PER_DAY,
    TICKS_PER_MILLISECOND,
    YEAR_1,
    YEAR_10000,
    TimeUnit,
    civil_from_days,
    days_from_civil,
)

_EPOCH_WEEKDAY: Final = 3  # 1970-01-01 was a Thursday; Monday is 0.
_YEAR_S: Final = 31_557_600  # PostgreSQL's 365.25 days.
_MONTH_S: Final = 2_592_000
_TIMESTAMP_FIELDS: Final = ("timestamp -> integer", "timestamptz -> integer", "date -> integer")


def iso_week(days: int) -> tuple[int, int]:
    """Return the ISO year and week of a day counted from 1970-01-01."""
    thursday = days - (days + _EPOCH_WEEKDAY) % 7 + 3
    year = civil_from_days(thursday)[0]
    return year, (thursday - days_from_civil(year, 1, 1)) // 7 + 1


def _date_field(compute: Callable[[int, int, int, int], int]) -> Callable[[int], int]:
    """Return a function that extracts a field from a timestamp by calling ``compute(year, month, day, epoch_day)``."""

    def extract(timestamp: int) -> int:
        days = timestamp // MICROS.per_day
        return compute(*civil_from_days(days), days)

    return extract


def _time_field(unit_micros: int, modulus: int) -> Callable[[int], int]:
    """Return a function that extracts a time-of-day field from a timestamp.

    The field counts units of ``unit_micros`` microseconds and wraps around at ``modulus``.
    """
    return lambda timestamp: timestamp % MICROS.per_day // unit_micros % modulus


_FROM_TIMESTAMP: Final[dict[str, Callable[[int], int]]] = {
    "century": _date_field(lambda year, _m, _d, _n: year // 100 if year >= 0 else -(-year // 100)),
    "year": _date_field(lambda year, _m, _d, _n: year),
    "quarter": _date_field(lambda _y, month, _d, _n: (month + 2) // 3),
    "month": _date_field(lambda _y, month, _d, _n: month),
    "week": _date_field(lambda _y, _m, _d, number: iso_week(number)[1]),
    "day": _date_field(lambda _y, _m, day, _n: day),
    "day_of_week": _date_field(lambda _y, _m, _d, number: (number + _EPOCH_WEEKDAY) % 7 + 1),
    "day_of_year": _date_field(lambda year, _m, _d, number: number - days_from_civil(year, 1, 1) + 1),
    "hour": _time_field(MICROS.per_hour, 24),
    "minute": _time_field(MICROS.per_minute, 60),
    "second": _time_field(MICROS.per_second, 60),
}


def _divide_truncating(value: int, by: int) -> int:
    """Divide by a positive integer, rounding toward zero."""
    return value // by if value >= 0 else -(-value // by)


def _signed_component(value: int, by: int, modulus: int) -> int:
    """Return ``abs(value) // by % modulus`` with the sign of ``value``."""
    magnitude = abs(value) // by % modulus
    return -magnitude if value < 0 else magnitude


_FROM_INTERVAL: Final[dict[str, Callable[[tuple[int, int, int]], int]]] = {
    "year": lambda value: _divide_truncating(value[0], 12),
    "quarter": lambda value: _signed_component(value[0], 1, 12) // 3,
    "month": lambda value: _signed_component(value[0], 1, 12),
    "day": lambda value: value[1],
    "hour": lambda value: _divide_truncating(value[2], MICROS.per_hour),
    "minute": lambda value: _signed_component(value[2], MICROS.per_minute, 60),
    "second": lambda value: _signed_component(value[2], MICROS.per_second, 60),
}
#: The fields for which the engine's date_part gives the same result, with their names there.
_NATIVE_PARTS: Final = {
    "year": "year",
    "quarter": "quarter",
    "month": "month",
    "day": "day",
    "day_of_year": "doy",
    "hour": "hour",
    "minute": "minute",
    "second": "second",
    "week": "week",
}
_ALIASES: Final = {
    "day": ("extract_day_of_month", "extract_days"),
    "day_of_week": ("extract_dow", "extract_isodow"),
    "day_of_year": ("extract_doy",),
}


def _extract_row(field: str) -> Callable[[tuple[DataType, ...], DataType], Callable[..., Any]]:
    """Return a factory of the row function that extracts ``field`` from a timestamp or an interval."""
    return lambda arguments, result: (
        (lambda value: _FROM_INTERVAL[field](intervals.unpack(value)))
        if arguments[0].kind == TypeKind.INTERVAL
        else in_microseconds(_FROM_TIMESTAMP[field])(arguments, result)
    )


def _extract_by_day(field: str, values: Any, unit: TimeUnit) -> Any:
    """Extract a field that depends only on the day from a NumPy array of timestamps."""
    return map_by_day(lambda day: _FROM_TIMESTAMP[field](day * unit.micros), values, unit)


def _extract_sql(field: str) -> Callable[[tuple[DataType, ...], DataType], str | None]:
    """Return a factory of the engine SQL template that extracts ``field``, where the engine can do so."""
    part = _NATIVE_PARTS.get(field)

    def choose(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
        if part is None or arguments[0].kind == TypeKind.INTERVAL:
            return None
        return f"arrow_cast(date_part('{part}', {{0}}), 'Int32')"

    return choose


_NOT_OF_INTERVALS: Final = frozenset({"century", "week", "day_of_week", "day_of_year"})


def _epoch_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that gives a timestamp's seconds since 1970, or an interval's seconds."""
    if arguments[0].kind == TypeKind.INTERVAL:
        return lambda value: (
            _divide_truncating(value[0], 12) * _YEAR_S
            + _signed_component(value[0], 1, 12) * _MONTH_S
            + value[1] * 86_400
            + intervals.unpack(value)[2] / MICROS.per_second
        )
    per_second = arguments[0].unit.per_second
    return lambda timestamp: timestamp / per_second


def _epoch_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the Arrow kernel that gives a timestamp's seconds since 1970, or an interval's seconds."""
    if arguments[0].kind == TypeKind.INTERVAL:
        return interval_seconds
    return time_kernel(lambda values, unit: values / unit.per_second, 0)(arguments, result)


def _declare_seconds(field: str, micros: int, result: str) -> Declaration:
    """Declare the field that is the seconds of a minute with their fraction, in units of ``micros`` microseconds."""

    def scale(seconds: Any) -> Any:
        return seconds if micros == 1 else seconds / micros

    def row_of(arguments: tuple[DataType, ...], returned: DataType) -> Callable[..., Any]:
        if arguments[0].kind == TypeKind.INTERVAL:
            return lambda value: scale(_signed_component(intervals.unpack(value)[2], 1, MICROS.per_minute))
        return in_microseconds(lambda timestamp: scale(timestamp % MICROS.per_minute))(arguments, returned)

    return Declaration(
        name=f"extract_{field}",
        aliases=(f"extract_{field}s",),
        signatures=signatures(*(f"{kind} -> {result}" for kind in ("timestamp", "timestamptz", "date", "interval"))),
        row_of=row_of,
        arrow=time_kernel(lambda values, unit: scale(values % unit.per_minute * unit.micros), 0),
        can_raise=False,
    )


# --- truncating ------------------------------------------------------------------------------------------------------


def _start_of_month(days: int, months: int) -> int:
    """Return the timestamp at which the period of ``months`` months that contains this epoch day starts."""
    year, month, _ = civil_from_days(days)
    return days_from_civil(year, (month - 1) // months * months + 1, 1) * MICROS.per_day


#: The length in microseconds of the units that are shorter than a day.
_SUB_DAY_UNITS: Final = {
    **dict.fromkeys(("microsecond", "microseconds"), 1),
    **dict.fromkeys(("millisecond", "milliseconds"), MICROS.per_millisecond),
    "second": MICROS.per_second,
    "minute": MICROS.per_minute,
    "hour": MICROS.per_hour,
}


def _floor(width: int, value: int) -> int:
    return value - value % width


_TRUNCATE: Final[dict[str, Callable[[int], int]]] = {
    **{unit: functools.partial(_floor, width) for unit, width in _SUB_DAY_UNITS.items()},
    "day": lambda value: value - value % MICROS.per_day,
    "week": lambda value: (value // MICROS.per_day - (value // MICROS.per_day + _EPOCH_WEEKDAY) % 7) * MICROS.per_day,
    "month": lambda value: _start_of_month(value // MICROS.per_day, 1),
    "quarter": lambda value: _start_of_month(value // MICROS.per_day, 3),
    "year": lambda value: _start_of_month(value // MICROS.per_day, 12),
}


def _date_trunc(unit: str, *arguments: Any) -> int:
    """Truncate a timestamp to ``unit``. The arguments are an optional time zone, then the timestamp."""
    truncate = _TRUNCATE.get(unit.lower())
    if truncate is None:
        raise SQLParseError(f"invalid interval '{unit}' for scalar 'date_trunc'")
    timestamp = arguments[-1]
    if len(arguments) == 1:
        return truncate(timestamp)
    zone = time_zone(arguments[0], "invalid time zone value '{}'")
    start = truncate(to_local(timestamp, zone, MICROS))
    first = from_local(start, zone, MICROS)
    if unit.lower() not in _SUB_DAY_UNITS:
        return first
    # When clocks go back an hour occurs twice. Use the occurrence that contains the timestamp.
    second = from_local(start, zone, MICROS, is_second=True)
    return second if first < second <= timestamp else first


def _date_trunc_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the row function of ``date_trunc``, for which a bigint is a timestamp in milliseconds."""
    return in_microseconds(_date_trunc)(as_time_arguments(arguments), result)


def as_time_arguments(arguments: tuple[DataType, ...]) -> tuple[DataType, ...]:
    """Return the argument types of a function that takes a bigint for a time, with a timestamp in its place."""
    return tuple(TIMESTAMPTZ if one.kind == TypeKind.BIGINT else one for one in arguments)


def _date_trunc_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the Arrow kernel of ``date_trunc``, with or without a time zone argument."""
    return truncate_timestamps if len(arguments) == 2 else time_kernel(_truncate_in_zone, -1)(arguments, result)


def _truncate_in_zone(values: Any, tick: TimeUnit, unit: str, name: str) -> Any:
    """Apply date_trunc in the time zone ``name`` to a NumPy array of timestamps. Return None for an unknown unit."""
    truncate = _TRUNCATE.get(unit.lower())
    if truncate is None:
        return None
    zone = time_zone(name, "invalid time zone value '{}'")
    local = shift_timestamps(values, functools.partial(to_local, zone=zone, unit=tick), tick)
    back = functools.partial(from_local, zone=zone, unit=tick)
    if unit.lower() not in _SUB_DAY_UNITS:
        return map_by_day(lambda day: back(truncate(day * tick.micros) // tick.micros), local, tick)
    starts = local - local % max(_SUB_DAY_UNITS[unit.lower()] // tick.micros, 1)
    first = shift_timestamps(starts, back, tick)
    second = shift_timestamps(starts, functools.partial(back, is_second=True), tick)
    return np.where((first < second) & (second <= values), second, first)


def _date_bins(values: Any, unit: TimeUnit, step: list[int], origin: int) -> Any:
    """Apply date_bin to a NumPy array of timestamps, or return None to leave them to the row function.

    That happens if the interval ``step`` has months, is zero, is extremely long or is not a whole number of ticks.
    """
    width, rest = divmod(abs(intervals.length_micros(step)), unit.micros)
    return None if step[0] or rest or not 0 < width < 2**60 else values - (values - origin % width) % width


def _date_bin(step: list[int], timestamp: int, origin: int) -> int:
    """Return the start of the bin that contains the timestamp, for bins of ``step`` aligned to ``origin``."""
    if step[0]:
        raise SQLParseError("Cannot use intervals containing months or years")
    width = abs(intervals.length_micros(step))
    if width == 0:
        raise SQLParseError("Interval cannot be zero")
    return origin + (timestamp - origin) // width * width


# --- time zones ------------------------------------------------------------------------------------------------------

_OFFSET: Final = re.compile(r"(?:UTC|GMT|UT)?([+-])(\d{1,2})(?::?(\d{2}))?")
_ZONES_CACHED: Final = 512
#: Names the zone database has for fixed offsets and Java has not.
_UNKNOWN_ZONES: Final = frozenset({"EST", "MST", "HST"})


@functools.lru_cache(maxsize=_ZONES_CACHED)
def time_zone(name: str, message: str) -> datetime.tzinfo:
    """Return the time zone for a name or an offset, or raise SQLParseError with ``message`` formatted with the name.

    As in CrateDB, Java's short names such as EST are not accepted.
    """
    if name in ("Z", "UTC", "GMT", "UT"):
        return datetime.UTC
    match = _OFFSET.fullmatch(name)
    if match is not None:
        minutes = int(match[2]) * 60 + int(match[3] or 0)
        if minutes <= 18 * 60:
            return datetime.timezone(datetime.timedelta(minutes=-minutes if match[1] == "-" else minutes))
    if name not in _UNKNOWN_ZONES and ".." not in name and name != name.lower():
        try:
            return zoneinfo.ZoneInfo(name)
        except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError) as error:
            raise SQLParseError(message.format(name)) from error
    raise SQLParseError(message.format(name))


_EPOCH: Final = datetime.datetime(1970, 1, 1)
#: Timestamps outside this range use the UTC offset at its nearest end.
_FIRST_ZONED: Final = YEAR_1 + TICKS_PER_DAY
_LAST_ZONED: Final = YEAR_10000 - 1 - TICKS_PER_DAY


def to_local(timestamp: int, zone: datetime.tzinfo, unit: TimeUnit = MILLIS) -> int:
    """Convert a UTC timestamp to the zone's wall-clock time, also in ticks since 1970."""
    near = min(max(timestamp // unit.per_millisecond, _FIRST_ZONED), _LAST_ZONED)
    moment = (_EPOCH + datetime.timedelta(milliseconds=near)).replace(tzinfo=datetime.UTC)
    offset = moment.astimezone(zone).utcoffset()
    assert offset is not None
    return timestamp + offset // datetime.timedelta(microseconds=unit.micros)


def from_local(local: int, zone: datetime.tzinfo, unit: TimeUnit = MILLIS, *, is_second: bool = False) -> int:
    """Convert a wall-clock time in the zone to a UTC timestamp.

    A time in a daylight-saving gap uses the offset before the gap. For a time that occurs twice, ``is_second`` selects
    the later occurrence.
    """
    near = min(max(local // unit.per_millisecond, _FIRST_ZONED), _LAST_ZONED)
    moment = (_EPOCH + datetime.timedelta(milliseconds=near)).replace(tzinfo=zone, fold=int(is_second))
    offset = moment.utcoffset()
    assert offset is not None
    return local - offset // datetime.timedelta(microseconds=unit.micros)


def offset_change_ms(name: str, timestamp: int) -> int:
    """Return by how much the zone's offset from UTC changes within two days of the timestamp; 0 for an unknown zone."""
    try:
        zone = time_zone(name, "{}")
    except SQLParseError:
        return 0
    moments = range(timestamp - 2 * TICKS_PER_DAY, timestamp + 2 * TICKS_PER_DAY + 1, TICKS_PER_DAY)
    offsets = [to_local(moment, zone) - moment for moment in moments]
    return max(offsets) - min(offsets)


def _time_of_float(unit: TimeUnit, number: Any) -> Any:
    """Convert a float, or each float of an array, to the timestamp that it means in a comparison with a time.

    Values beyond the bigint range are clamped, and NaN becomes the greatest timestamp.
    """
    if isinstance(number, list):
        return [None if item is None else _time_of_float(unit, item) for item in number]
    # NaN is greater than every number.
    ticks = ticks_of_float(max(-(2.0**63), number), unit) if number < 2**63 else 2**63
    return min(max(ticks, -(2**63)), 2**63 - 1)


def _timezone_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[[str, int], int]:
    """Return the row function of ``timezone``: to local time for a timestamptz, otherwise from local time."""
    message, unit = 'time zone "{}" not recognized', arguments[1].unit
    if arguments[1].kind == TypeKind.TIMESTAMPTZ:
        return lambda zone, timestamp: to_local(timestamp, time_zone(zone, message), unit)
    return lambda zone, timestamp: from_local(timestamp, time_zone(zone, message), unit)


def _timezone_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the Arrow kernel of ``timezone``, which shifts timestamps to or from local time."""
    row = _timezone_row(arguments, result)
    return time_kernel(lambda values, unit, zone: shift_timestamps(values, functools.partial(row, zone), unit), 1)(
        arguments, result
    )


# --- the statement's clock -------------------------------------------------------------------------------------------


def _now(context: Any, precision: int | None = None) -> int:
    """Return the statement's start time, truncated to ``precision`` fractional digits."""
    now: int = context.now_ms * TICKS_PER_MILLISECOND
    if precision is None:
        return now
    if not 0 <= precision <= 3:
        raise SQLParseError("Precision must be between 0 and 3")
    unit = 10 ** (3 - precision)
    return now - now % unit


def _current_time(context: Any, precision: int | None = None) -> list[int]:
    """Return the statement's UTC time of day as ``[microseconds, 0]``, cut to ``precision`` digits."""
    if precision is not None and not 0 <= precision <= 6:
        raise SQLParseError("precision must be between [0..6]")
    micros = context.now_ms * TICKS_PER_MILLISECOND % TICKS_PER_DAY * MICROS_PER_TICK
    unit = 10 ** (6 - (6 if precision is None else precision))
    return [micros - micros % unit, 0]


def _age(context: Any, left: int, right: int | None = None) -> list[int]:
    """Return the interval ``left - right``, or from ``left`` to today's midnight in UTC if ``right`` is None."""
    if right is None:
        left, right = context.now_ms // TICKS_PER_DAY * MICROS.per_day, left
    return intervals.age(left, right, MICROS)


_COMMON_UNITS: Final = frozenset({"second", "minute", "hour", "day", "week", "month", "quarter", "year"})
_FIELDS_THAT_NEVER_RAISE: Final = _COMMON_UNITS | {"day_of_week", "day_of_year"}


def _date_trunc_can_raise(call: Call) -> bool:
    """Return True if the call has a time zone, or its unit may be unknown."""
    unit = call.arguments[0]
    return len(call.arguments) != 2 or not isinstance(unit, Literal) or str(unit.value).lower() not in _COMMON_UNITS


def _declare_extract(field: str) -> Declaration:
    """Build the declaration of ``extract_<field>``."""
    interval = () if field in _NOT_OF_INTERVALS else ("interval -> integer",)
    return Declaration(
        name=f"extract_{field}",
        aliases=_ALIASES.get(field, ()),
        signatures=signatures(*_TIMESTAMP_FIELDS, *interval),
        row_of=_extract_row(field),
        sql=_extract_sql(field),
        arrow=None if field in _NATIVE_PARTS else time_kernel(functools.partial(_extract_by_day, field), 0),
        can_raise=field not in _FIELDS_THAT_NEVER_RAISE,
        monotonic_argument=0 if field == "year" else None,
    )


_DATE_TRUNC_SIGNATURES: Final = tuple(
    text
    for kind in ("timestamp", "timestamptz", "bigint", "date")
    for text in (f"text,{kind} -> timestamptz", f"text,text,{kind} -> timestamptz")
)

DECLARATIONS: Final[tuple[Declaration, ...]] = (
    *(_declare_extract(field) for field in _FROM_TIMESTAMP),
    _declare_seconds("millisecond", MICROS.per_millisecond, "double"),
    _declare_seconds("microsecond", 1, "integer"),
    Declaration(
        name="extract_epoch",
        can_raise=False,
        signatures=signatures("timestamp -> double", "timestamptz -> double", "date -> double", "interval -> double"),
        row_of=_epoch_row,
        arrow=_epoch_arrow,
    ),
    Declaration(
        name="_time_of_float",
        signatures=signatures("double -> timestamptz", "double[] -> timestamptz[]"),
        row_of=lambda _arguments, result: functools.partial(_time_of_float, innermost(result).unit),
    ),
    Declaration(
        name="date_trunc",
        signatures=signatures(*_DATE_TRUNC_SIGNATURES),
        row_of=_date_trunc_row,
        arrow=_date_trunc_arrow,
        can_raise=_date_trunc_can_raise,
        monotonic_argument=-1,
    ),
    Declaration(
        name="date_bin",
        signatures=signatures(
            "interval,timestamptz,timestamptz -> timestamptz", "interval,timestamp,timestamp -> timestamp"
        ),
        row_of=in_microseconds(_date_bin),
        arrow=time_kernel(_date_bins, 1),
        monotonic_argument=1,
    ),
    Declaration(
        name="timezone",
        signatures=signatures(
            "text,timestamptz -> timestamp", "text,timestamp -> timestamptz", "text,bigint -> timestamptz"
        ),
        row_of=_timezone_row,
        arrow=_timezone_arrow,
    ),
    Declaration(
        name="now",
        aliases=("transaction_timestamp", "statement_timestamp"),
        signatures=signatures("-> timestamptz"),
        row=_now,
        takes_context=True,
        volatility=Volatility.STABLE,
    ),
    Declaration(
        name="current_timestamp",
        signatures=signatures("-> timestamptz", "integer -> timestamptz"),
        row=_now,
        takes_context=True,
        volatility=Volatility.STABLE,
    ),
    Declaration(
        name="current_date",
        aliases=("curdate",),
        signatures=signatures("-> date"),
        row=lambda context: context.now_ms * TICKS_PER_MILLISECOND // TICKS_PER_DAY * TICKS_PER_DAY,
        takes_context=True,
        volatility=Volatility.STABLE,
    ),
    Declaration(
        name="current_time",
        signatures=signatures("-> timetz", "integer -> timetz"),
        row=_current_time,
        takes_context=True,
        volatility=Volatility.STABLE,
    ),
    Declaration(
        name="_interval_order",
        signatures=(Signature((INTERVAL,), LONG_INTEGER),),
        row=lambda interval: str(intervals.length_micros(interval)),
        arrow=lambda _arguments, _result: interval_lengths,
        can_raise=False,
    ),
    # Only the plans of earlier versions call this.
    Declaration(
        name="_interval_length",
        signatures=signatures("interval -> bigint"),
        row=lambda interval: intervals.length_micros(interval) // MILLIS.micros,
    ),
    Declaration(
        name="age",
        signatures=signatures("timestamp,timestamp -> interval", "timestamp -> interval"),
        row_of=in_microseconds(_age, takes_context=True),
        takes_context=True,
        volatility=Volatility.STABLE,
    ),
)
