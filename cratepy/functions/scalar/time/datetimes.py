"""Implements the date and time functions: extract, date_trunc, date_bin, age and the current time.

``extract(field from x)`` is a call of ``extract_<field>``. The row functions compute in microseconds, and the kernels
in the unit of their argument. All functions that mean "now" read the statement's start time from the context. They
follow CrateDB's scalar.timestamp and scalar.DateTruncFunction: weeks are ISO weeks that start on Monday, and the days
of the week are 1 to 7.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final

import numpy as np

from cratepy.errors import SQLParseError
from cratepy.functions.scalar.time.datetime_kernels import (
    in_microseconds,
    interval_lengths,
    kernel_in_microseconds,
    map_by_day,
    time_kernel,
)
from cratepy.functions.scalar.time.fields import divide, iso_week, remainder
from cratepy.functions.scalar.time.truncation import PERIODS, truncate, truncate_to_occurrence
from cratepy.functions.signatures import Declaration, Signature, Volatility, signatures
from cratepy.model.plan.expressions import Call, Literal
from cratepy.types import intervals
from cratepy.types.data_types import INTERVAL, LONG_INTEGER, DataType, TypeKind, innermost
from cratepy.types.scalar_casts import ticks_of_float
from cratepy.types.temporal import (
    MICROS,
    MICROS_PER_TICK,
    MILLIS,
    TICKS_PER_DAY,
    TICKS_PER_MILLISECOND,
    TimeUnit,
    civil_from_days,
    days_from_civil,
    days_of_month,
)
from cratepy.types.time_zones import find_iso_zone, require_iso_zone
from cratepy.types.values import checked_integer

_EPOCH_WEEKDAY: Final = 3  # 1970-01-01 was a Thursday; Monday is 0.
_YEAR_S: Final = 31_557_600  # PostgreSQL's 365.25 days.
_MONTH_S: Final = 2_592_000
#: For timestamps within this many days, a field is computed faster once for each day than for all rows in NumPy.
_FEW_DAYS: Final = 128
_TIMESTAMP_FIELDS: Final = ("timestamp -> integer", "timestamptz -> integer", "date -> integer")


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
    "century": _date_field(lambda year, _m, _d, _n: divide(year, 100)),
    "year": _date_field(lambda year, _m, _d, _n: year),
    "decade": _date_field(lambda year, _m, _d, _n: year // 10),
    "millennium": _date_field(lambda year, _m, _d, _n: (year + 999) // 1000 - (year <= 0)),
    "isoyear": _date_field(lambda _y, _m, _d, number: iso_week(number)[0]),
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


def _signed_component(value: Any, by: int, modulus: int) -> Any:
    """Return ``abs(value) // by % modulus`` with the sign of ``value``."""
    return remainder(divide(value, by), modulus)


_FROM_INTERVAL: Final[dict[str, Callable[[tuple[int, int, int]], int]]] = {
    "year": lambda value: divide(value[0], 12),
    "quarter": lambda value: _signed_component(value[0], 1, 12) // 3,
    "month": lambda value: _signed_component(value[0], 1, 12),
    "day": lambda value: value[1],
    "hour": lambda value: divide(value[2], MICROS.per_hour),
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
    if values.min() <= unit.year_1 or values.max() >= unit.year_10000 or np.ptp(values) < _FEW_DAYS * unit.per_day:
        return map_by_day(lambda day: _FROM_TIMESTAMP[field](day * unit.micros), values, unit)
    return _FROM_TIMESTAMP[field](values * unit.micros)


def _extract_arrow(field: str, arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the kernel that extracts a field, or None if the engine does that."""
    if arguments[0].kind == TypeKind.INTERVAL:
        return kernel_in_microseconds(_FROM_INTERVAL[field])(arguments, result)
    by_day = time_kernel(functools.partial(_extract_by_day, field), 0)
    return None if field in _NATIVE_PARTS else by_day(arguments, result)


def _extract_sql(field: str) -> Callable[[tuple[DataType, ...], DataType], str | None]:
    """Return a factory of the engine SQL template that extracts ``field``, where the engine can do so."""
    part = _NATIVE_PARTS.get(field)

    def choose(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
        if part is None or arguments[0].kind == TypeKind.INTERVAL:
            return None
        return f"arrow_cast(date_part('{part}', {{0}}), 'Int32')"

    return choose


_NOT_OF_INTERVALS: Final = frozenset(
    {"century", "decade", "millennium", "isoyear", "week", "day_of_week", "day_of_year"}
)


def _count_seconds(interval: tuple[Any, Any, Any]) -> Any:
    months, days, micros = interval
    return divide(months, 12) * _YEAR_S + remainder(months, 12) * _MONTH_S + days * 86_400 + micros / MICROS.per_second


def _epoch_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that gives a timestamp's seconds since 1970, or an interval's seconds."""
    if arguments[0].kind == TypeKind.INTERVAL:
        return lambda value: _count_seconds(intervals.unpack(value))
    per_second = arguments[0].unit.per_second
    return lambda timestamp: timestamp / per_second


def _epoch_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the Arrow kernel that gives a timestamp's seconds since 1970, or an interval's seconds."""
    if arguments[0].kind == TypeKind.INTERVAL:
        return kernel_in_microseconds(_count_seconds)(arguments, result)
    return time_kernel(lambda values, unit: values / unit.per_second, 0)(arguments, result)


def _declare_seconds(field: str, micros: int, result: str) -> Declaration:
    """Declare the field that is the seconds of a minute with their fraction, in units of ``micros`` microseconds."""

    def scale(seconds: Any) -> Any:
        return seconds if micros == 1 else seconds / micros

    def row_of(arguments: tuple[DataType, ...], returned: DataType) -> Callable[..., Any]:
        if arguments[0].kind == TypeKind.INTERVAL:
            return lambda value: scale(_signed_component(intervals.unpack(value)[2], 1, MICROS.per_minute))
        return in_microseconds(lambda timestamp: scale(timestamp % MICROS.per_minute))(arguments, returned)

    of_times = time_kernel(lambda values, unit: scale(values % unit.per_minute * unit.micros), 0)
    of_intervals = kernel_in_microseconds(lambda fields: scale(remainder(fields[2], MICROS.per_minute)))
    return Declaration(
        name=f"extract_{field}",
        aliases=(f"extract_{field}s",),
        signatures=signatures(*(f"{kind} -> {result}" for kind in ("timestamp", "timestamptz", "date", "interval"))),
        row_of=row_of,
        arrow=lambda arguments, returned: of_times(arguments, returned) or of_intervals(arguments, returned),
        can_raise=False,
    )


def find_field(written: str) -> str:
    """Return the field of ``extract`` that a word such as ``Years`` or ``hr`` stands for."""
    return PERIODS.get(written.lower(), written.lower())


def _check_field(written: str, known: list[str]) -> str:
    """Return the field that a word stands for. Raise SQLParseError unless it is one of those that are ``known``."""
    if (field := find_field(written)) not in known:
        raise SQLParseError(f"'{written}' is not a valid field of this type for date_part")
    return field


# --- truncating ------------------------------------------------------------------------------------------------------


def _date_trunc(ticks: Any, unit: TimeUnit, period: str, zone: str | None = None) -> Any:
    """Truncate a timestamp or an array of them, in UTC or in a time zone."""
    return (
        truncate(period, ticks, unit)
        if zone is None
        else truncate_to_occurrence(period, ticks, unit, require_iso_zone(zone))
    )


def _date_trunc_row(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the row function of ``date_trunc(period, [zone,] timestamp)``."""
    return lambda *values: checked_integer(_date_trunc(values[-1], result.unit, *values[:-1]), result.kind)


def _date_trunc_array(ticks: Any, unit: TimeUnit, period: str, zone: str | None = None) -> Any:
    """Truncate an array of timestamps. Return None for an unknown period, which the row function reports."""
    return _date_trunc(ticks, unit, period, zone) if period.lower() in PERIODS else None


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


def offset_change_ms(name: str, timestamp: int) -> int:
    """Return by how much the zone's offset from UTC changes within two days of the timestamp; 0 for an unknown zone."""
    if (zone := find_iso_zone(name)) is None:
        return 0
    moments = range(timestamp - 2 * TICKS_PER_DAY, timestamp + 2 * TICKS_PER_DAY + 1, TICKS_PER_DAY)
    offsets: list[int] = [zone.to_local(moment, MILLIS) - moment for moment in moments]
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


# --- the statement's clock -------------------------------------------------------------------------------------------


def _get_start_ms(context: Any) -> int:
    """Return the start of the statement's transaction, or of the statement if it has none."""
    return int(context.transaction_start_ms or context.now_ms)


def _now(context: Any, precision: int | None = None) -> int:
    """Return the start time, truncated to ``precision`` fractional digits."""
    now: int = _get_start_ms(context) * TICKS_PER_MILLISECOND
    if precision is None:
        return now
    if not 0 <= precision <= MICROS.digits:
        raise SQLParseError(f"Precision must be between 0 and {MICROS.digits}")
    unit: int = 10 ** max(MILLIS.digits - precision, 0)
    return now - now % unit


def _current_time(context: Any, precision: int | None = None) -> list[int]:
    """Return the statement's UTC time of day as ``[microseconds, 0]``, cut to ``precision`` digits."""
    if precision is not None and not 0 <= precision <= 6:
        raise SQLParseError("precision must be between [0..6]")
    micros = _get_start_ms(context) * TICKS_PER_MILLISECOND % TICKS_PER_DAY * MICROS_PER_TICK
    unit = 10 ** (6 - (6 if precision is None else precision))
    return [micros - micros % unit, 0]


def _age(context: Any, left: int, right: int | None = None) -> list[int]:
    """Return the interval ``left - right``, or from ``left`` to today's midnight in UTC if ``right`` is None."""
    if right is None:
        left, right = _get_start_ms(context) // TICKS_PER_DAY * MICROS.per_day, left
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
        arrow=functools.partial(_extract_arrow, field),
        can_raise=field not in _FIELDS_THAT_NEVER_RAISE,
        monotonic_argument=0 if field == "year" else None,
    )


def _postgres_age(later: int, earlier: int) -> list[int]:
    """Subtract two timestamps field by field. Missing days are borrowed from the month of the earlier one."""
    if later < earlier:
        return intervals.negate(_postgres_age(earlier, later))
    (end_days, end_time), (start_days, start_time) = divmod(later, MICROS.per_day), divmod(earlier, MICROS.per_day)
    end, start = civil_from_days(end_days), civil_from_days(start_days)
    borrowed, micros = divmod(end_time - start_time, MICROS.per_day)
    months, days = 12 * (end[0] - start[0]) + end[1] - start[1], end[2] - start[2] + borrowed
    if days < 0:
        months, days = months - 1, days + days_of_month(start[0], start[1])
    return intervals.keep_hours(months, days, micros)


def _find_ages(left: Any, right: Any, *, is_postgres: bool = False) -> tuple[Any, Any, Any]:
    """Return the fields of the results of :func:`_age` or :func:`_postgres_age` for arrays."""
    later, earlier, signs = np.maximum(left, right), np.minimum(left, right), np.sign(left - right)
    end, start = civil_from_days(later // MICROS.per_day), civil_from_days(earlier // MICROS.per_day)
    months = 12 * (end[0] - start[0]) + end[1] - start[1]
    if is_postgres:
        rest = (end[2] - start[2]) * MICROS.per_day + later % MICROS.per_day - earlier % MICROS.per_day
        length = days_from_civil(start[0] + start[1] // 12, start[1] % 12 + 1, 1) - days_from_civil(*start[:2], 1)
        months, rest = months - (rest < 0), rest + (rest < 0) * length * MICROS.per_day
    else:
        months -= later < intervals.add_months(earlier, months, MICROS)
        rest = later - intervals.add_months(earlier, months, MICROS)
    return signs * months, signs * (rest // MICROS.per_day), signs * (rest % MICROS.per_day)


def _postgres_century(year: int) -> int:
    """Return the century of a year. The first begins with the year 1, and the one before it is -1."""
    return (year + 99) // 100 - (year <= 0)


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
    Declaration(name="_time_field", signatures=signatures("text,text[] -> text"), row=_check_field),
    Declaration(
        name="isfinite",
        signatures=signatures(*(f"{kind} -> boolean" for kind in ("timestamptz", "timestamp", "date", "interval"))),
        row=lambda _value: True,
        sql="nullif({0} IS NOT NULL, false)",
        can_raise=False,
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
        arrow=time_kernel(_date_trunc_array, -1),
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
        name="statement_timestamp",
        signatures=signatures("-> timestamptz"),
        row=lambda context: context.now_ms * TICKS_PER_MILLISECOND,
        takes_context=True,
        volatility=Volatility.STABLE,
    ),
    Declaration(
        name="now",
        aliases=("transaction_timestamp",),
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
        row=lambda context: _get_start_ms(context) * TICKS_PER_MILLISECOND // TICKS_PER_DAY * TICKS_PER_DAY,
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
        arrow=lambda types, result: kernel_in_microseconds(_find_ages)(types, result) if len(types) == 2 else None,
        takes_context=True,
        volatility=Volatility.STABLE,
    ),
    Declaration(
        name="_postgres_age",
        signatures=signatures("timestamp,timestamp -> interval"),
        row_of=in_microseconds(_postgres_age),
        arrow=kernel_in_microseconds(functools.partial(_find_ages, is_postgres=True)),
    ),
    Declaration(
        name="_postgres_century",
        signatures=signatures("integer -> integer"),
        row=_postgres_century,
        arrow=kernel_in_microseconds(_postgres_century),
        can_raise=False,
    ),
)
