"""Relates a time bucket, such as ``date_trunc('hour', ts)``, ``date_bin(…)`` or ``ts::date``, to its column.

A comparison of the bucket with a constant implies bounds for the column, by which partitions and blocks are skipped.
The column as a number of seconds or milliseconds, and the column plus an interval, count as very short buckets.
"""

from __future__ import annotations

from typing import Any, Final

from cratepy.errors import CrateError
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.records import dataclass
from cratepy.types.data_types import TypeKind
from cratepy.types.temporal import (
    TICKS_PER_DAY,
    TICKS_PER_HOUR,
    TICKS_PER_MILLISECOND,
    TICKS_PER_MINUTE,
    TICKS_PER_SECOND,
)

#: The length of the longest bucket of each unit.
_UNIT_TICKS: Final = {
    "second": TICKS_PER_SECOND,
    "minute": TICKS_PER_MINUTE,
    "hour": TICKS_PER_HOUR,
    **{
        unit: days * TICKS_PER_DAY
        for unit, days in (("day", 1), ("week", 7), ("month", 31), ("quarter", 92), ("year", 366))
    },
}
#: No time zone has changed its offset by more than this at once.
_ZONE_CHANGE_TICKS_MAX: Final = TICKS_PER_DAY
#: Larger values, and NaN, give no bounds: a float no longer counts every unit.
_COMPARED_VALUE_MAX: Final = 2**53


@dataclass(frozen=True, slots=True)
class TimeBucket:
    """An expression that rounds a timestamp column down by less than ``width`` ticks."""

    expression: Expression
    column: Column
    width: int
    #: If True, the bucket may decrease as the column grows, and may be longer or start later, when clocks change.
    has_zone: bool = False
    #: Set if the expression only rescales and shifts the column: the ticks in one of its units, and those that it adds.
    linear: tuple[int, int] | None = None

    def column_bounds(self, operator: str, value: Any) -> tuple[int | None, int | None]:
        """Return inclusive bounds of the column in the rows where ``bucket <operator> value``. None is unbounded.

        The bounds may be wider than necessary, so the comparison must still be applied.
        """
        if not isinstance(value, int | float) or not abs(value) < _COMPARED_VALUE_MAX:
            return None, None
        slack = _ZONE_CHANGE_TICKS_MAX if self.has_zone else 0
        if self.linear is not None:
            value, slack = round(value * self.linear[0]) - self.linear[1], self.width
        low = value - slack if operator in ("op_=", "op_>", "op_>=") else None
        if operator not in ("op_=", "op_<", "op_<="):
            return low, None
        last = value - 1 if operator == "op_<" else value
        if not slack:
            try:
                last = evaluate_expression(self.expression, {self.column.id: last}, NO_STATEMENT)
            except CrateError:
                return low, None
        return low, last + self.width - 1 + slack


def as_time_bucket(expression: Expression) -> TimeBucket | None:
    """Describe the expression as a time bucket of a timestamp column, or return None if it is something else.

    A bucket is ``date_trunc`` or ``date_bin`` with constant arguments, a cast to date or bigint, the epoch, or a shift
    by a constant interval without months.
    """
    has_zone, linear = False, None
    match inner := _without_widening(expression):
        case Call("date_trunc", (Literal(str(unit)), *zone, argument)) if all(isinstance(z, Literal) for z in zone):
            width, has_zone = _UNIT_TICKS.get(unit.lower(), 0), bool(zone)
        case Call("date_bin", (Literal([0, days, ticks]), argument, Literal(int()))):
            width = abs(days * TICKS_PER_DAY + ticks)
        case Cast(argument, is_try=False) if inner.type.kind == TypeKind.DATE:
            width = TICKS_PER_DAY
        case Cast(argument, is_try=False) if inner.type.kind == TypeKind.BIGINT and argument.type.is_timestamp:
            width, linear = TICKS_PER_MILLISECOND, (TICKS_PER_MILLISECOND, 0)
        case Call("extract_epoch", (argument,)):
            width, linear = TICKS_PER_SECOND, (TICKS_PER_SECOND, 0)
        case Call("op_+" | "op_-" as sign, (argument, Literal([0, days, ticks]))) if inner.type.is_timestamp:
            width, linear = 1, (1, (days * TICKS_PER_DAY + ticks) * (1 if sign == "op_+" else -1))
        case _:
            return None
    column = _without_widening(argument)
    if not width or not isinstance(column, Column) or not column.type.is_timestamp:
        return None
    return TimeBucket(expression, column, width, has_zone, linear)


def _without_widening(expression: Expression) -> Expression:
    """Remove the casts from a timestamp or a date to a timestamp, which keep the value."""
    while isinstance(expression, Cast) and expression.type.is_timestamp and expression.type.precision is None:
        if not (expression.argument.type.is_timestamp or expression.argument.type.kind == TypeKind.DATE):
            break
        expression = expression.argument
    return expression
