"""Takes apart the conversions around a time bucket: AT TIME ZONE, and casts between timestamps, dates and numbers.

``date_trunc('day', ts AT TIME ZONE 'Asia/Tokyo')`` is a local time, so it cannot be compared with ``ts``. A
:class:`TimeScale` says how such a value relates to the ticks of its column, and converts in both directions.

*Ticks* are the milliseconds or microseconds that a column stores. A *moment* is a timestamp with time zone, and a
*shift* converts between moments and local times. If ``ts`` has moments, the scale above has one shift, to Tokyo.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from cratepy.functions.scalar.time.zones import CAST_IN_ZONE, TRUNCATE_IN_ZONE
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.support.records import dataclass
from cratepy.types.data_types import (
    BIGINT,
    DATETIME_KINDS,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    DataType,
    TypeKind,
    with_micros,
)
from cratepy.types.time_zones import TimeZone, find_iso_zone, find_zone_or_abbreviation, unambiguous_name

#: The position of the time among the arguments of each function that rounds or converts one.
_TIME_POSITIONS: Final = {
    "date_trunc": -1,
    TRUNCATE_IN_ZONE: 1,
    "date_bin": 1,
    "time_bucket": 1,
    "timezone": 1,
    CAST_IN_ZONE: 0,
}


@dataclass(frozen=True, slots=True)
class ZoneShift:
    """The conversion of moments to the local times of a zone, or the reverse."""

    zone: TimeZone
    is_to_local: bool

    def reverse(self) -> ZoneShift:
        return ZoneShift(self.zone, not self.is_to_local)

    def apply(self, time: Expression) -> Expression:
        """Return the shifted time. It keeps its unit."""
        source, target = (TIMESTAMPTZ, TIMESTAMP) if self.is_to_local else (TIMESTAMP, TIMESTAMPTZ)
        if time.type.has_micros:
            source, target = with_micros(source), with_micros(target)
        name = Literal(unambiguous_name(self.zone), TEXT)
        return Call(CAST_IN_ZONE, (_cast(time, source), name, Literal("explicit", TEXT)), target)


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeScale:
    """Converts a column's times by the ``shifts`` and then a cast to ``type``. No shift undoes the one before it."""

    column_type: DataType
    type: DataType
    shifts: tuple[ZoneShift, ...] = ()

    def to_column_ticks(self, value: Expression) -> Expression:
        """Return a value of this scale in the column's ticks. Near a change of the clocks it may be an hour off."""
        if self.column_type.has_micros and not value.type.has_micros:
            value = Cast(value, with_micros(value.type if value.type.is_timestamp else TIMESTAMP))
        for shift in reversed(self.shifts):
            value = shift.reverse().apply(value)
        return value

    def from_column_ticks(self, time: Expression) -> Expression:
        """Reverse :meth:`to_column_ticks`."""
        for shift in self.shifts:
            time = shift.apply(time)
        return _cast(time, self.type)


def _cast(expression: Expression, kind: DataType) -> Expression:
    return expression if expression.type == kind else Cast(expression, kind)


def split_time_steps(expression: Expression) -> tuple[Column, list[Call | Cast]] | None:
    """Return the column inside roundings and conversions of a time, and those steps from the inside out.

    Return None if the expression has anything else between its result and the column.
    """
    steps: list[Call | Cast] = []
    while not isinstance(expression, Column):
        is_known = isinstance(expression, Call) and expression.function in _TIME_POSITIONS
        if not isinstance(expression, Call | Cast) or not (is_known or isinstance(expression, Cast)):
            return None
        steps.append(expression)
        expression = time_argument(expression)
    return expression, steps[::-1]


def time_argument(step: Call | Cast) -> Expression:
    """Return the time that a step rounds or converts."""
    return step.argument if isinstance(step, Cast) else step.arguments[_TIME_POSITIONS[step.function]]


def is_conversion(step: Call | Cast) -> bool:
    """Return True for a cast and for AT TIME ZONE, and False for a function that rounds."""
    return isinstance(step, Cast) or step.function in ("timezone", CAST_IN_ZONE)


def list_shifts(conversion: Call | Cast) -> Iterator[ZoneShift | None]:
    """Yield the shift of a conversion, if it has one.

    Yield None if the conversion cannot be followed: it is not between times, loses digits, or has an unknown zone.
    """
    source, target = time_argument(conversion).type, conversion.type
    is_epoch = isinstance(conversion, Cast) and source == BIGINT and not target.has_micros
    loses_digits = (
        target.kind != TypeKind.DATE and source.has_micros and (source.precision or 0) > (target.precision or 0)
    )
    if target.kind not in DATETIME_KINDS or not (source.kind in DATETIME_KINDS or is_epoch) or loses_digits:
        yield None
    elif isinstance(conversion, Call):
        name = conversion.arguments[0 if conversion.function == "timezone" else 1]
        find_zone = find_iso_zone if conversion.function == "timezone" else find_zone_or_abbreviation
        zone = find_zone(name.value) if isinstance(name, Literal) and isinstance(name.value, str) else None
        if zone is None or not zone.is_utc:
            yield None if zone is None else ZoneShift(zone, source.kind == TypeKind.TIMESTAMPTZ)


def add_shift(shifts: tuple[ZoneShift, ...], shift: ZoneShift) -> tuple[ZoneShift, ...] | None:
    """Return the shifts with one more, which may undo the last.

    At most two shifts may remain: from local times to moments, and then to another zone's local times. Otherwise,
    return None. The limit ensures that each zone sees a time that is less than a day from the column's.
    """
    if not shifts:
        return (shift,)
    last = shifts[-1]
    if last.zone.name == shift.zone.name and last.is_to_local != shift.is_to_local:
        return shifts[:-1]
    return (last, shift) if len(shifts) == 1 and shift.is_to_local and not last.is_to_local else None
