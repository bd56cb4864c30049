"""Relates a time bucket, such as ``date_trunc('hour', ts)``, ``date_bin(…)`` or ``ts::date``, to its column.

A comparison of the bucket with a constant implies bounds for the column, by which partitions and blocks are skipped.
The column as a number of seconds or milliseconds, and the column plus an interval, count as very short buckets.
So does the column cast to the other unit. All lengths here are in microseconds.
"""

from __future__ import annotations

from typing import Any, Final

from cratepy.errors import CrateError
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.walk import has_columns
from cratepy.records import dataclass
from cratepy.types import intervals
from cratepy.types.data_types import DATETIME_KINDS, DataType, TypeKind
from cratepy.types.temporal import (
    MICROS,
)

#: The length of the longest bucket of each unit.
_UNIT_MICROS: Final = {
    "second": MICROS.per_second,
    "minute": MICROS.per_minute,
    "hour": MICROS.per_hour,
    **{
        unit: days * MICROS.per_day
        for unit, days in (("day", 1), ("week", 7), ("month", 31), ("quarter", 92), ("year", 366))
    },
}
#: No time zone has changed its offset by more than this at once.
_ZONE_CHANGE_MICROS_MAX: Final = MICROS.per_day
#: Larger values, and NaN, give no bounds: a float no longer counts every unit.
_COMPARED_VALUE_MAX: Final = 2**53


@dataclass(frozen=True, slots=True)
class TimeBucket:
    """An expression that rounds a timestamp column down by less than ``width`` microseconds."""

    expression: Expression
    column: Column
    width: int
    #: If True, the bucket may decrease as the column grows, and may be longer or start later, when clocks change.
    has_zone: bool = False
    #: Set if the expression only rescales and shifts the column: the length of its unit, and what it adds.
    linear: tuple[int, int] | None = None

    @property
    def regular_ticks(self) -> int | None:
        """Return the length of the buckets in the column's unit, or None unless they all have the same length."""
        match self.expression:
            case Call("date_trunc" | "date_bin" as function) if not self.has_zone:
                unit = self.column.type.unit
                is_calendar_unit = function == "date_trunc" and self.width > _UNIT_MICROS["week"]
                if unit is self.expression.type.unit and not self.width % unit.micros and not is_calendar_unit:
                    return self.width // unit.micros
        return None

    def column_bounds(self, operator: str, value: Any) -> tuple[int | None, int | None]:
        """Return inclusive bounds of the column in the rows where ``bucket <operator> value``. None is unbounded.

        The bounds may be wider than necessary, so the comparison must still be applied.
        """
        if not isinstance(value, int | float) or not abs(value) < _COMPARED_VALUE_MAX:
            return None, None
        slack = _ZONE_CHANGE_MICROS_MAX if self.has_zone else 0
        step, tick = self.expression.type.unit.micros, self.column.type.unit.micros
        if self.linear is None:
            micros = value * step
        else:
            micros, slack = round(value * self.linear[0]) - self.linear[1], self.width
        low = (micros - slack) // tick if operator in ("op_=", "op_>", "op_>=") else None
        if operator not in ("op_=", "op_<", "op_<="):
            return low, None
        last = micros - step if operator == "op_<" else micros
        if not slack:
            try:
                last = evaluate_expression(self.expression, {self.column.id: -(-last // tick)}, NO_STATEMENT) * step
            except CrateError:
                return low, None
        return low, (last + self.width - 1 + slack) // tick

    def exact_bounds(self, operator: str, value: Any) -> tuple[int | None, int | None] | None:
        """Return bounds like :meth:`column_bounds` within which the comparison is always true, or None if unknown."""
        if self.has_zone or not isinstance(value, int | float) or not abs(value) < _COMPARED_VALUE_MAX:
            return None
        try:
            low = None if operator in ("op_<", "op_<=") else self._find_first(value, is_above=operator == "op_>")
            end = None if operator in ("op_>", "op_>=") else self._find_first(value, is_above=operator != "op_<")
        except (CrateError, LookupError):
            return None
        return low, None if end is None else end - 1

    def _find_first(self, value: float, *, is_above: bool) -> int:
        """Return the least value of the column whose bucket is at least ``value``, or is above it.

        The bucket never decreases, so a guess is right if the value before it falls short. Raises LookupError if no
        guess is right.
        """
        step, tick = self.expression.type.unit.micros, self.column.type.unit.micros

        def compute(ticks: int) -> Any:
            if abs(ticks) >= _COMPARED_VALUE_MAX:
                raise LookupError
            return evaluate_expression(self.expression, {self.column.id: ticks}, NO_STATEMENT)

        def is_reached(ticks: int) -> bool:
            return bool(compute(ticks) > value if is_above else compute(ticks) >= value)

        if self.linear is not None:
            near = (round(value * self.linear[0]) - self.linear[1]) // tick
            guesses = [near + is_above, near + (not is_above), near + self.width // tick, near - 1]
        else:
            start = compute(int(value) * step // tick) * step
            guesses = [start // tick, compute((start + self.width) // tick) * step // tick]
        for guess in guesses:
            if is_reached(guess) and not is_reached(guess - 1):
                return guess
        raise LookupError


def as_time_bucket(expression: Expression) -> TimeBucket | None:
    """Describe the expression as a time bucket of a timestamp column, or return None if it is something else.

    A bucket is ``date_trunc`` or ``date_bin`` with constant arguments, a cast to date or bigint, the epoch, or a shift
    by a constant interval without months or by the offset of a time zone.
    """
    has_zone, linear, unit_micros = False, None, expression.type.unit.micros
    match inner := strip_widening(expression):
        case Call("date_trunc", (Literal(str(unit)), *zone, argument)) if all(isinstance(z, Literal) for z in zone):
            width, has_zone = _UNIT_MICROS.get(unit.lower(), 0), bool(zone)
        case Call("_date_trunc_in_zone", (Literal(str(unit)), argument, Literal())):
            width, has_zone = _UNIT_MICROS.get(unit.lower(), 0), True
        case Call("_cast_in_zone", (argument, *_)) if inner.type.kind in DATETIME_KINDS:
            width, has_zone = MICROS.per_day if inner.type.kind == TypeKind.DATE else _rounding_micros(inner.type), True
        case Call("timezone", (Literal(), argument)):
            width, has_zone = MICROS.per_millisecond, True
        case Call("date_bin", (Literal([0, *_] as step), argument, Literal(int()))):
            width = abs(intervals.length_micros(step))
        case Call("time_bucket", (Literal([months, *_] as step), argument, *rest)) if not any(map(has_columns, rest)):
            width, has_zone = (
                intervals.length_micros(step) + months * MICROS.per_day,
                rest[-1].type.kind == TypeKind.TEXT,
            )
        case Cast(argument, is_try=False) if inner.type.kind == TypeKind.DATE:
            width = MICROS.per_day
        case Cast(argument, is_try=False) if inner.type.kind == TypeKind.BIGINT and argument.type.is_timestamp:
            width, linear = MICROS.per_millisecond, (MICROS.per_millisecond, 0)
        case Call("extract_epoch", (argument,)):
            width, linear = MICROS.per_second, (MICROS.per_second, 0)
        case Call("op_*", (Call("extract_epoch", (argument,)), Literal(1000))):
            width, linear = MICROS.per_second, (MICROS.per_millisecond, 0)
        case Call("op_+" | "op_-" as sign, (argument, Literal([0, *_] as shift))) if inner.type.is_timestamp:
            width = inner.type.unit.micros
            linear = (unit_micros, intervals.length_micros(shift) * (1 if sign == "op_+" else -1))
        case Cast(argument, is_try=False) if inner.type.is_timestamp and argument.type.has_micros:
            width, linear = _rounding_micros(inner.type), (unit_micros, 0)
        case Column() if inner.type.unit is not expression.type.unit:
            argument, width, linear = inner, 1, (1, 0)
        case _:
            return None
    column = strip_widening(argument)
    if not width or not isinstance(column, Column) or not column.type.is_timestamp:
        return None
    return TimeBucket(expression, column, width, has_zone, linear)


def _rounding_micros(target: DataType) -> int:
    """Return an upper bound for the microseconds by which a cast to this timestamp type moves a time."""
    return max(MICROS.per_millisecond, MICROS.per_second // int(10**target.second_digits))


def strip_widening(expression: Expression) -> Expression:
    """Remove the casts from a timestamp or a date to a timestamp, which keep the time."""
    while isinstance(expression, Cast) and expression.type.is_timestamp:
        source = expression.argument.type
        if source.kind not in DATETIME_KINDS or source.second_digits > expression.type.second_digits:
            break
        expression = expression.argument
    return expression
