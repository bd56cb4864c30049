"""Builds dates, times and timestamps from numbers (``make_date``, ``to_timestamp``), and reads the running clock."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import DatetimeOverflow
from cratepy.functions.kernel_utils import PartialResult, null_mask, to_numbers
from cratepy.functions.scalar.time.zones import map_by_zone
from cratepy.functions.signatures import Declaration, Volatility, signatures
from cratepy.runtime.clock import SystemClock
from cratepy.types.canonical_strings import time_text
from cratepy.types.clock_arrays import format_clocks
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.temporal import MICROS, days_from_civil
from cratepy.types.time_zones import find_iso_zone, require_zone

#: Computes microseconds from numbers or from arrays of them, and says which results are valid.
Builder = Callable[..., tuple[Any, Any]]

#: PostgreSQL's first year, 4714 BC, and the last year whose microseconds since 1970 fit in 64 bits.
_YEARS: Final = (-4713, 294_246)
_CLOCK: Final = SystemClock()


def build_date(year: Any, month: Any, day: Any) -> tuple[Any, Any]:
    """Return the microseconds at the start of a day, and whether the day exists. The year 0 is 1 BC."""
    first = days_from_civil(year, month, 1)
    length = days_from_civil(year + month // 12, month % 12 + 1, 1) - first
    is_valid = (year >= _YEARS[0]) & (year <= _YEARS[1]) & (month >= 1) & (month <= 12) & (day >= 1) & (day <= length)
    return (first + day - 1) * MICROS.per_day, is_valid


def _make_date(year: Any, month: Any, day: Any) -> tuple[Any, Any]:
    micros, is_valid = build_date(year + (year < 0), month, day)
    return micros, is_valid & (year != 0)


def _round_to_micros(seconds: Any, limit: float) -> tuple[Any, Any]:
    """Round seconds to microseconds, and say whether they are within the limit."""
    is_valid = abs(seconds) <= limit
    fraction, whole = np.modf(np.where(is_valid, seconds, 0))
    micros = whole.astype(np.int64) * MICROS.per_second + np.rint(fraction * MICROS.per_second).astype(np.int64)
    return micros if isinstance(seconds, np.ndarray) else int(micros), is_valid


def _make_time(hour: Any, minute: Any, second: Any) -> tuple[Any, Any]:
    micros, is_valid = _round_to_micros(second, 60)
    total = hour * MICROS.per_hour + minute * MICROS.per_minute + micros
    return total, is_valid & (micros >= 0) & (minute >= 0) & (minute < 60) & (hour >= 0) & (hour <= 24) & (
        total <= MICROS.per_day
    )


def _make_timestamp(*fields: Any) -> tuple[Any, Any]:
    (date, is_date), (time, is_time) = _make_date(*fields[:3]), _make_time(*fields[3:])
    return date + time, is_date & is_time


def _from_epoch(seconds: Any) -> tuple[Any, Any]:
    first_s, end_s = (days_from_civil(year, 1, 1) * 86_400 for year in _YEARS)
    micros, is_valid = _round_to_micros(seconds, end_s)
    return micros, is_valid & (seconds >= first_s)


def _find_zone(name: str) -> Any:
    """Look up the zone of ``make_timestamptz``, in which a plain offset is east of Greenwich as in a literal."""
    return (find_iso_zone(name) if name.startswith(("+", "-")) else None) or require_zone(name)


def _declare(name: str, build: Builder, *types: str) -> Declaration:
    """Declare a function of numbers. A last argument of type text is the time zone of the fields."""

    def row_of(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        has_zone = arguments[-1].kind == TypeKind.TEXT

        def row(*values: Any) -> Any:
            micros, is_valid = build(*values[: len(values) - has_zone])
            if not is_valid:
                raise DatetimeOverflow(f"date/time field value out of range: {name}({', '.join(map(str, values))})")
            if result.kind == TypeKind.TIME:
                return time_text(micros)
            return (_find_zone(values[-1]).from_local(micros, MICROS) if has_zone else micros) // result.unit.micros

        return row

    def arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
        has_zone, unit = arguments[-1].kind == TypeKind.TEXT, result.unit

        def kernel(*arrays: Any) -> PartialResult | None:
            numbers = [to_numbers(array) for array in arrays[: len(arrays) - has_zone]]
            micros, is_valid = build(
                *(number.astype(np.int64) if number.dtype.kind == "i" else number for number in numbers)
            )
            if result.kind == TypeKind.TIME:
                nulls = null_mask(*arrays)
                return PartialResult(format_clocks(micros * is_valid, None if nulls is None else ~nulls), ~is_valid)
            ticks = np.where(is_valid, micros, 0) // unit.micros
            found = pa.array(ticks, unit.arrow, mask=null_mask(*arrays))
            if has_zone:
                found = map_by_zone(
                    lambda rows, zone: zone.from_local(ticks[rows], unit), found, arrays[-1], _find_zone
                )
            return None if found is None else PartialResult(found, ~is_valid)

        return kernel

    return Declaration(name=name, signatures=signatures(*types), row_of=row_of, arrow=arrow)


def _timestamp_signatures(kind: str, zone: str = "") -> tuple[str, ...]:
    """Return the signatures of a timestamp's six fields. Whole seconds need no microseconds in the result."""
    fields = "integer," * 5
    return f"{fields}integer{zone} -> {kind}", f"{fields}double{zone} -> {kind}(6)"


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare("make_date", _make_date, "integer,integer,integer -> date"),
    _declare("make_time", _make_time, "integer,integer,double -> time"),
    _declare("make_timestamp", _make_timestamp, *_timestamp_signatures("timestamp")),
    _declare(
        "make_timestamptz",
        _make_timestamp,
        *_timestamp_signatures("timestamptz"),
        *_timestamp_signatures("timestamptz", ",text"),
    ),
    _declare("to_timestamp", _from_epoch, "bigint -> timestamptz", "double -> timestamptz(6)"),
    Declaration(
        name="clock_timestamp",
        signatures=signatures("-> timestamptz"),
        row=_CLOCK.wall_ms,
        volatility=Volatility.VOLATILE,
    ),
)
