"""Implements the functions that take a time zone: AT TIME ZONE, and casts, truncation and arithmetic in a zone.

No function reads the session's zone. The analyzer passes it as an argument (``sql.analyze.expression.time_calls``).
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import SQLParseError
from cratepy.functions.kernel_utils import (
    PartialResult,
    as_large_string,
    constant_value_of,
    leave_nulls,
    null_mask,
    to_numbers,
)
from cratepy.functions.scalar.time.datetime_kernels import TICKS_MAX, interval_fields, time_kernel, without_extremes
from cratepy.functions.scalar.time.fields import divide, remainder
from cratepy.functions.scalar.time.interval_texts import parse_intervals
from cratepy.functions.scalar.time.truncation import truncate_in_zone
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import intervals
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import TEXT, DataType, TypeKind
from cratepy.types.registry import definition_of
from cratepy.types.temporal import TimeUnit
from cratepy.types.time_formatting import append_offsets, iso_timestamp_texts
from cratepy.types.time_zones import TimeZone, require_iso_zone, require_zone
from cratepy.types.values import checked_integer
from cratepy.types.zoned_casts import LOCAL_KINDS, attach_offsets, convert_in_zone, try_convert_in_zone

#: ``_cast_in_zone(value, zone, mode)`` casts a value to the type of the call. The mode is explicit, implicit or try.
CAST_IN_ZONE: Final = "_cast_in_zone"
#: ``_date_trunc_in_zone(unit, timestamp, zone)`` is PostgreSQL's ``date_trunc`` with three arguments.
TRUNCATE_IN_ZONE: Final = "_date_trunc_in_zone"
#: Months and days of up to this many keep the sums of the kernel within 64 bits.
_STEPS_MAX: Final = 10**6


def map_by_zone(
    compute: Callable[[Any, TimeZone], Any], timestamps: Any, names: Any, find: Callable[[str], TimeZone] = require_zone
) -> Any:
    """Compute an Arrow array of timestamps from another, with one call of ``compute`` for each zone in ``names``.

    ``compute`` gets the rows to compute, as a slice or as indexes, and their zone. Return None to leave the batch to
    the row function if it has an extreme timestamp or an unknown zone, whose rows may be NULL.
    """
    ticks = to_numbers(timestamps)
    if not -TICKS_MAX < ticks.min() <= ticks.max() < TICKS_MAX:
        return None
    try:
        if (name := constant_value_of(names)) is not None:
            found = compute(slice(None), find(name))
        else:
            encoded, found = as_large_string(names).fill_null("UTC").dictionary_encode(), np.empty_like(ticks)
            codes = encoded.indices.to_numpy()
            groups = np.split(codes.argsort(kind="stable"), np.bincount(codes).cumsum()[:-1])
            for name, rows in zip(encoded.dictionary.to_pylist(), groups, strict=True):
                found[rows] = compute(rows, find(name))
    except SQLParseError:
        return None
    return pa.array(found, timestamps.type, mask=null_mask(timestamps, names))


# --- AT TIME ZONE ----------------------------------------------------------------------------------------------------


_find_named: Final = partial(require_iso_zone, message='time zone "{}" not recognized')


def _shift_of(source: DataType) -> Callable[..., Any]:
    """Return the conversion to local time for a timestamptz, and otherwise the conversion from local time."""
    return TimeZone.to_local if source.kind == TypeKind.TIMESTAMPTZ else TimeZone.from_local


def _timezone_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[str, int], int]:
    shift = _shift_of(arguments[1])
    return lambda name, ticks: checked_integer(shift(_find_named(name), ticks, result.unit), result.kind)


def _timezone_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    shift, unit = _shift_of(arguments[1]), result.unit

    def kernel(names: Any, timestamps: Any) -> Any:
        ticks = to_numbers(timestamps)
        return map_by_zone(lambda rows, zone: shift(zone, ticks[rows], unit), timestamps, names, _find_named)

    return without_extremes(kernel)


# --- casts -----------------------------------------------------------------------------------------------------------


def _cast_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any, str, str], Any]:
    def cast(value: Any, name: str, mode: str) -> Any:
        if mode == "try":
            return try_convert_in_zone(value, arguments[0], result, require_zone(name))
        return convert_in_zone(value, arguments[0], result, require_zone(name), is_implicit=mode == "implicit")

    return cast


def _cast_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the kernel of a cast between a timestamptz and a string or a local time, or to an interval."""
    source = arguments[0]
    if source.kind == TypeKind.TEXT and result.kind == TypeKind.INTERVAL:
        return lambda texts, *_: leave_nulls(parse_intervals(texts, keeps_hours=True), texts)
    is_to_clock = source.kind == TypeKind.TIMESTAMPTZ and result.kind == TypeKind.TIME
    cast: Callable[[Any, Any], Any]
    if source.kind == TypeKind.TEXT and result.kind == TypeKind.TIMESTAMPTZ:
        cast = partial(_parse_in_zone, result)
    elif source.kind == TypeKind.TIMESTAMPTZ and result == TEXT:
        cast = partial(_format_in_zone, source.unit)
    elif {source.kind, result.kind} - LOCAL_KINDS == {TypeKind.TIMESTAMPTZ} or is_to_clock:
        cast = partial(_shift_and_cast, source, result)
    else:
        return None
    return without_extremes(lambda values, names, _modes: cast(values, names), is_for_texts=result == TEXT)


def _shift_and_cast(source: DataType, target: DataType, values: Any, names: Any) -> Any:
    """Move an array of timestamps or dates to or from local time, and cast the result."""
    timestamps = values.cast(source.unit.arrow)
    ticks, shift = to_numbers(timestamps), _shift_of(source)
    found = map_by_zone(lambda rows, zone: shift(zone, ticks[rows], source.unit), timestamps, names)
    if found is None or (target.is_timestamp and target.precision == source.precision):
        return found
    cast = definition_of(target).find_array_cast(source, target)
    return None if cast is None else leave_nulls(cast(found), found)


def _parse_in_zone(target: DataType, texts: Any, names: Any) -> Any:
    name, parse = constant_value_of(names), definition_of(target).find_array_cast(TEXT, target)
    if name is None or parse is None:
        return None
    return leave_nulls(parse(attach_offsets(as_large_string(texts), require_zone(name))), texts)


def _format_in_zone(unit: TimeUnit, timestamps: Any, names: Any) -> Any:
    """Write timestamps in the named zones, with their offsets. Return None if a year would need a sign."""
    ticks = to_numbers(timestamps)
    local = map_by_zone(lambda rows, zone: zone.to_local(ticks[rows], unit), timestamps, names)
    if local is None or (texts := iso_timestamp_texts(local)) is None:
        return None
    return append_offsets(texts, (to_numbers(local) - ticks) // unit.per_second)


# --- truncation and arithmetic ---------------------------------------------------------------------------------------


def _truncate_row(_arguments: tuple[DataType, ...], result: DataType) -> Callable[[str, int, str], int]:
    return lambda period, ticks, name: truncate_in_zone(period, ticks, result.unit, require_zone(name))


def _truncate_arrow(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    def kernel(periods: Any, timestamps: Any, names: Any) -> Any:
        if (period := constant_value_of(periods)) is None:
            return None
        ticks = to_numbers(timestamps)
        return map_by_zone(
            lambda rows, zone: truncate_in_zone(period, ticks[rows], result.unit, zone), timestamps, names
        )

    return without_extremes(kernel)


def _add_row(sign: int, _arguments: tuple[DataType, ...], result: DataType) -> Callable[..., int]:
    def add(ticks: int, interval: list[int], name: str) -> int:
        fields = [sign * field for field in intervals.unpack(interval)]
        return checked_integer(intervals.add_in_zone(ticks, fields, result.unit, require_zone(name)), result.kind)

    return add


def _add_arrow(sign: int, _arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    def kernel(timestamps: Any, steps: Any, names: Any) -> PartialResult | None:
        ticks, fields = to_numbers(timestamps), [sign * field for field in interval_fields(steps)]
        found = map_by_zone(
            lambda rows, zone: intervals.add_in_zone(ticks[rows], [field[rows] for field in fields], result.unit, zone),
            timestamps,
            names,
        )
        if found is None:
            return None
        is_far = np.maximum(np.abs(fields[0]), np.abs(fields[1])) > _STEPS_MAX
        return PartialResult(pc.if_else(steps.is_valid(), found, None) if steps.null_count else found, is_far)

    return without_extremes(kernel)


def _declare_offset_field(field: str, part: Callable[[Any], Any]) -> Declaration:
    """Declare a field of ``extract`` that is a part of the zone's offset in seconds. The zone defaults to UTC."""

    def extract(ticks: Any, unit: TimeUnit, name: str = "UTC") -> Any:
        return part(require_zone(name).offset_s(ticks, unit) + 0 * ticks)

    return Declaration(
        name=f"extract_{field}",
        signatures=signatures("timestamptz -> integer", "timestamptz,text -> integer"),
        row_of=lambda arguments, _result: lambda ticks, *zone: extract(ticks, arguments[0].unit, *zone),
        arrow=time_kernel(extract, 0),
    )


_OFFSET_SIGN: Final = re.compile(r"(?:UTC|GMT|UT)?([+-])(?=\d)")


def _iso_zone_name(name: str) -> str:
    """Reverse the sign of an offset, which is positive west of Greenwich for PostgreSQL and east of it for CrateDB."""
    found = _OFFSET_SIGN.match(name)
    return name if found is None else ("-" if found[1] == "+" else "+") + name[found.end() :]


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare_offset_field("timezone", lambda offset_s: offset_s),
    _declare_offset_field("timezone_hour", lambda offset_s: divide(offset_s, 3600)),
    _declare_offset_field("timezone_minute", lambda offset_s: remainder(divide(offset_s, 60), 60)),
    Declaration(
        name="timezone",
        signatures=signatures(
            "text,timestamptz -> timestamp", "text,timestamp -> timestamptz", "text,bigint -> timestamptz"
        ),
        row_of=_timezone_row,
        arrow=_timezone_arrow,
    ),
    Declaration(
        name=CAST_IN_ZONE, signatures=signatures("V,text,text -> timestamptz"), row_of=_cast_row, arrow=_cast_arrow
    ),
    Declaration(
        name=TRUNCATE_IN_ZONE,
        signatures=signatures("text,timestamptz,text -> timestamptz"),
        row_of=_truncate_row,
        arrow=_truncate_arrow,
    ),
    *(
        Declaration(
            name=name,
            signatures=signatures("timestamptz,interval,text -> timestamptz"),
            row_of=partial(_add_row, sign),
            arrow=partial(_add_arrow, sign),
        )
        for name, sign in (("date_add", 1), ("date_subtract", -1))
    ),
    Declaration(name="_postgres_zone", signatures=signatures("text -> text"), row=_iso_zone_name, can_raise=False),
)
