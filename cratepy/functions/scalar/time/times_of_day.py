"""Implements the operators and fields of ``time``, and rounds it or an interval to some digits of a second."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

import numpy as np

from cratepy.functions.scalar.decoded_values import declare_on_decoded_values
from cratepy.functions.scalar.time.datetime_kernels import kernel_in_microseconds
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import intervals
from cratepy.types.canonical_strings import time_micros, time_text
from cratepy.types.data_types import TypeKind
from cratepy.types.temporal import MICROS, MICROS_PER_TICK


def _round_time(time: str, digits: int) -> str:
    """Round a time of day to some digits of a second."""
    return time_text(_round_micros(time_micros(time), digits))


def _round_interval(interval: list[int], digits: int) -> list[int]:
    """Round an interval to some digits of a second."""
    months, days, micros = intervals.unpack(interval)
    return intervals.keep_hours(months, days, _round_micros(micros, digits))


def _round_micros(micros: int, digits: int) -> int:
    """Round microseconds to some digits of a second, and a tie away from zero."""
    step: int = 10 ** (MICROS.digits - min(max(digits, 0), MICROS.digits))
    return (abs(micros) + step // 2) // step * step * (-1 if micros < 0 else 1)


def _time_plus(micros: int, other: list[int] | int) -> int:
    """Add to a time of day either an interval, giving a time in microseconds, or a date, giving a timestamp.

    The months and days of an interval are ignored, and the result is not wrapped around midnight here.
    """
    return micros + intervals.unpack(other)[2] if isinstance(other, list) else other + micros // MICROS_PER_TICK


def _time_minus(micros: int, other: list[int] | int) -> int | list[int]:
    """Subtract from a time of day either an interval, giving a time, or another time, giving an interval.

    Times are in microseconds. The months and days of an interval are ignored, and the result is not wrapped around
    midnight here.
    """
    return micros - intervals.unpack(other)[2] if isinstance(other, list) else intervals.pack(0, 0, micros - other)


def _add_arrays(micros: Any, other: Any) -> Any:
    return (micros + other[2]) % MICROS.per_day if isinstance(other, tuple) else micros + other


def _subtract_arrays(micros: Any, other: Any) -> Any:
    return (micros - other[2]) % MICROS.per_day if isinstance(other, tuple) else (0 * other, 0 * other, micros - other)


def _round_arrays(values: Any, digits: Any) -> Any:
    """Apply :func:`_round_micros` to times of day or to the fields of intervals."""
    if isinstance(values, tuple):
        return *values[:2], _round_arrays(values[2], digits)
    steps = 10 ** (MICROS.digits - digits.clip(0, MICROS.digits))
    return (np.abs(values) + steps // 2) // steps * steps * np.sign(values)


def _declare(
    name: str, types: str, compute: Callable[..., Any], compute_arrays: Callable[..., Any] | None = None
) -> Declaration:
    """Declare a function of a time of day. Without ``compute_arrays``, ``compute`` must also work on arrays."""
    declaration = declare_on_decoded_values(name, types, compute)
    return replace(declaration, arrow=kernel_in_microseconds(compute_arrays or compute))


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare("_time_op_+", "time,interval -> time; time,date -> timestamp", _time_plus, _add_arrays),
    _declare("_time_op_-", "time,interval -> time; time,time -> interval", _time_minus, _subtract_arrays),
    _declare("_time_extract_hour", "time -> integer", lambda micros: micros // 3_600_000_000),
    _declare("_time_extract_minute", "time -> integer", lambda micros: micros // 60_000_000 % 60),
    _declare("_time_extract_second", "time -> integer", lambda micros: micros // 1_000_000 % 60),
    _declare("_time_extract_epoch", "time -> double", lambda micros: micros / 1_000_000),
    Declaration(
        name="_postgres_precision",
        signatures=signatures("time,integer -> time", "interval,integer -> interval"),
        row_of=lambda _arguments, result: _round_time if result.kind == TypeKind.TIME else _round_interval,
        arrow=kernel_in_microseconds(_round_arrays),
    ),
)
