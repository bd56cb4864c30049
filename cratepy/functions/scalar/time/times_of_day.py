"""Implements the operators and fields of ``time``, and rounds it or an interval to some digits of a second."""

from __future__ import annotations

from typing import Final

from cratepy.functions.scalar.decoded_values import declare_on_decoded_values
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


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    declare_on_decoded_values("_time_op_+", "time,interval -> time; time,date -> timestamp", _time_plus),
    declare_on_decoded_values("_time_op_-", "time,interval -> time; time,time -> interval", _time_minus),
    declare_on_decoded_values("_time_extract_hour", "time -> integer", lambda micros: micros // 3_600_000_000),
    declare_on_decoded_values("_time_extract_minute", "time -> integer", lambda micros: micros // 60_000_000 % 60),
    declare_on_decoded_values("_time_extract_second", "time -> integer", lambda micros: micros // 1_000_000 % 60),
    declare_on_decoded_values("_time_extract_epoch", "time -> double", lambda micros: micros / 1_000_000),
    Declaration(
        name="_postgres_precision",
        signatures=signatures("time,integer -> time", "interval,integer -> interval"),
        row_of=lambda _arguments, result: _round_time if result.kind == TypeKind.TIME else _round_interval,
    ),
)
