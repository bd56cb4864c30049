"""Implements the operators and functions of ``time with time zone`` (PostgreSQL's manual, section 9.9).

A value is ``[microseconds since midnight, seconds east of UTC]``. No column has this type, so there are no kernels. A
declaration named ``_timetz_<function>`` replaces that function (see :func:`cratepy.functions.registry.overload`).
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any, Final

from cratepy.functions.signatures import Declaration, Volatility, signatures
from cratepy.types import intervals
from cratepy.types.data_types import TIMETZ, DataType, TypeKind
from cratepy.types.ordering import order_key
from cratepy.types.temporal import MICROS, MICROS_PER_DAY, MILLIS
from cratepy.types.time_zones import require_iso_zone


def _utc_micros(time: list[int]) -> int:
    """Return the microseconds since midnight in UTC, which may lie outside of the day."""
    return time[0] - time[1] * MICROS.per_second


def _shift(time: list[int], interval: list[int]) -> list[int]:
    """Add the time of an interval, and wrap around midnight."""
    return [(time[0] + intervals.unpack(interval)[2]) % MICROS_PER_DAY, time[1]]


def _plus_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any, Any], Any]:
    """Return the row function that adds a time and an interval or a date, in either order."""

    def on_date(time: list[int], date: int) -> int:
        return date * MILLIS.micros + _utc_micros(time)

    add: Callable[[Any, Any], Any] = _shift if result.kind == TypeKind.TIMETZ else on_date
    return add if arguments[0].kind == TypeKind.TIMETZ else lambda other, time: add(time, other)


def _to_zone(context: Any, name: str, time: list[int]) -> list[int]:
    """Convert a time to the offset that a zone has at the start of the statement."""
    offset_s = require_iso_zone(name).offset_s(context.now_ms, MILLIS)
    return [(_utc_micros(time) + offset_s * MICROS.per_second) % MICROS_PER_DAY, offset_s]


def _declare_comparison(symbol: str, compare: Callable[[Any, Any], bool]) -> Declaration:
    return Declaration(
        name=f"_timetz_op_{symbol}",
        signatures=signatures("timetz,timetz -> boolean"),
        row=lambda *sides: compare(*(order_key(time, TIMETZ) for time in sides)),
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    *map(_declare_comparison, ("<", "<=", ">", ">="), (operator.lt, operator.le, operator.gt, operator.ge)),
    Declaration(
        name="_timetz_op_+",
        signatures=signatures(
            "timetz,interval -> timetz",
            "interval,timetz -> timetz",
            "timetz,date -> timestamptz(6)",
            "date,timetz -> timestamptz(6)",
            is_strict=True,
        ),
        row_of=_plus_row,
    ),
    Declaration(
        name="_timetz_op_-",
        signatures=signatures("timetz,interval -> timetz"),
        row=lambda time, interval: _shift(time, intervals.negate(interval)),
    ),
    Declaration(
        name="_timetz_timezone",
        signatures=signatures("text,timetz -> timetz"),
        row=_to_zone,
        takes_context=True,
        volatility=Volatility.STABLE,
    ),
    Declaration(name="_timetz_offset", signatures=signatures("timetz -> integer"), row=operator.itemgetter(1)),
)
