"""Relates a time bucket, such as ``date_trunc('hour', ts)``, ``date_bin(…)`` or ``ts::date``, to its column.

A comparison of the bucket with a constant implies bounds for the column, by which partitions and blocks are skipped.
For example, ``date_trunc('hour', ts) <= '10:20'`` holds for the bucket of 10:00 and earlier ones, so ``ts`` is at most
10:59:59.999.

The column as a number of seconds or milliseconds, and the column plus an interval, count as very short buckets.
So does the column cast to the other unit. All lengths here are in microseconds.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from cratepy.errors import CrateError
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.walk import has_columns
from cratepy.support.records import dataclass
from cratepy.types import intervals
from cratepy.types.data_types import DATETIME_KINDS, DataType, TypeKind
from cratepy.types.temporal import MICROS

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


class Linear(NamedTuple):
    """Says that an expression only rescales and shifts its column, as ``extract(epoch FROM ts)`` does."""

    #: The length of the expression's unit.
    unit_micros: int
    #: What the expression adds to the column.
    shift_micros: int = 0

    def to_column_micros(self, value: float) -> int:
        """Return the time for which the expression has about this value."""
        return round(value * self.unit_micros) - self.shift_micros


class TickRange(NamedTuple):
    """Inclusive bounds of a column of times, in its own ticks. None is unbounded."""

    low: int | None
    high: int | None


@dataclass(frozen=True, slots=True)
class TimeBucket:
    """An expression that rounds a timestamp column down by less than ``width`` microseconds."""

    expression: Expression
    column: Column
    width: int
    #: If True, the bucket may decrease as the column grows, and may be longer or start later, when clocks change.
    has_zone: bool = False
    linear: Linear | None = None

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

    def column_bounds(self, operator: str, value: Any) -> TickRange:
        """Return bounds of the column in the rows where ``bucket <operator> value``.

        The bounds may be wider than necessary, so the comparison must still be applied.
        """
        if not isinstance(value, int | float) or not abs(value) < _COMPARED_VALUE_MAX:
            return TickRange(None, None)
        result_micros = self.expression.type.unit.micros
        tick_micros = self.column.type.unit.micros
        # The slack is how far a bucket may be from where its width alone would put it.
        if self.linear is None:
            micros = value * result_micros
            slack = _ZONE_CHANGE_MICROS_MAX if self.has_zone else 0
        else:
            micros = self.linear.to_column_micros(value)
            slack = self.width
        # A time is not before its bucket, so "bucket >= 10:20" implies ts >= 10:20.
        low = (micros - slack) // tick_micros if operator in ("op_=", "op_>", "op_>=") else None
        if operator not in ("op_=", "op_<", "op_<="):
            return TickRange(low, None)
        last_start = micros - result_micros if operator == "op_<" else micros
        if not slack:
            # The last bucket of "bucket <= 10:20" starts at 10:00.
            row = {self.column.id: -(-last_start // tick_micros)}
            try:
                last_start = evaluate_expression(self.expression, row, NO_STATEMENT) * result_micros
            except CrateError:
                return TickRange(low, None)
        return TickRange(low, (last_start + self.width - 1 + slack) // tick_micros)

    def exact_bounds(self, operator: str, value: Any) -> TickRange | None:
        """Return bounds like :meth:`column_bounds` within which the comparison is always true, or None if unknown."""
        if self.has_zone or not isinstance(value, int | float) or not abs(value) < _COMPARED_VALUE_MAX:
            return None
        low = high = None
        try:
            if operator not in ("op_<", "op_<="):
                # "bucket >= 10:00" starts at 10:00, and "bucket > 10:00" at 11:00.
                low = self._find_first(value, is_above=operator == "op_>")
            if operator not in ("op_>", "op_>="):
                # "bucket < 10:00" ends just before 10:00, and "bucket <= 10:00" just before 11:00.
                high = self._find_first(value, is_above=operator != "op_<") - 1
        except CrateError, LookupError:
            return None
        return TickRange(low, high)

    def _find_first(self, value: float, *, is_above: bool) -> int:
        """Return the least value of the column whose bucket is at least ``value``, or is above it.

        The bucket never decreases, so a guess is right if the value before it falls short. Raises LookupError if no
        guess is right.
        """
        result_micros = self.expression.type.unit.micros
        tick_micros = self.column.type.unit.micros

        def compute(ticks: int) -> Any:
            if abs(ticks) >= _COMPARED_VALUE_MAX:
                raise LookupError
            return evaluate_expression(self.expression, {self.column.id: ticks}, NO_STATEMENT)

        def is_reached(ticks: int) -> bool:
            return bool(compute(ticks) > value if is_above else compute(ticks) >= value)

        if self.linear is not None:
            # Rounding may move the answer by a tick, or by one unit of the expression.
            near = self.linear.to_column_micros(value) // tick_micros
            guesses = [near + is_above, near + (not is_above), near + self.width // tick_micros, near - 1]
        else:
            # The answer is the start of the bucket that contains the value, or of the next bucket.
            start_micros = compute(int(value) * result_micros // tick_micros) * result_micros
            next_micros = compute((start_micros + self.width) // tick_micros) * result_micros
            guesses = [start_micros // tick_micros, next_micros // tick_micros]
        for guess in guesses:
            if is_reached(guess) and not is_reached(guess - 1):
                return guess
        raise LookupError


def as_time_bucket(expression: Expression) -> TimeBucket | None:
    """Describe the expression as a time bucket of a timestamp column, or return None if it is something else.

    A bucket is ``date_trunc`` or ``date_bin`` with constant arguments, a cast to date or bigint, the epoch, or a shift
    by a constant interval without months or by the offset of a time zone.
    """
    has_zone = False
    linear = None
    unit_micros = expression.type.unit.micros
    inner = strip_widening(expression)
    match inner:
        case Call("date_trunc", (Literal(str(unit)), *zone, argument)) if all(isinstance(z, Literal) for z in zone):
            # "date_trunc('day', ts)" or "date_trunc('day', 'Asia/Tokyo', ts)"
            width = _UNIT_MICROS.get(unit.lower(), 0)
            has_zone = bool(zone)
        case Call("_date_trunc_in_zone", (Literal(str(unit)), argument, Literal())):
            # "date_trunc('day', ts)" in a session with a time zone
            width = _UNIT_MICROS.get(unit.lower(), 0)
            has_zone = True
        case Call("_cast_in_zone", (argument, *_)) if inner.type.kind in DATETIME_KINDS:
            # "ts::date" or "ts::timestamp" in a session with a time zone
            width = MICROS.per_day if inner.type.kind == TypeKind.DATE else _rounding_micros(inner.type)
            has_zone = True
        case Call("timezone", (Literal(), argument)):
            # ts AT TIME ZONE 'Asia/Tokyo'
            width = MICROS.per_millisecond
            has_zone = True
        case Call("date_bin", (Literal([0, *_] as step), argument, Literal(int()))):
            # "date_bin('5 minutes', ts, 0)". The first field of an interval is its months.
            width = abs(intervals.length_micros(step))
        case Call("time_bucket", (Literal([months, *_] as step), argument, *rest)) if not any(map(has_columns, rest)):
            # "time_bucket('1 month', ts, 'Asia/Tokyo')". A month counts as 30 days in an interval, but may have 31.
            width = intervals.length_micros(step) + months * MICROS.per_day
            has_zone = rest[-1].type.kind == TypeKind.TEXT
        case Cast(argument, is_try=False) if inner.type.kind == TypeKind.DATE:
            # ts::date
            width = MICROS.per_day
        case Cast(argument, is_try=False) if inner.type.kind == TypeKind.BIGINT and argument.type.is_timestamp:
            # ts::bigint
            width = MICROS.per_millisecond
            linear = Linear(MICROS.per_millisecond)
        case Call("extract_epoch", (argument,)):
            # extract(epoch FROM ts)
            width = MICROS.per_second
            linear = Linear(MICROS.per_second)
        case Call("op_*", (Call("extract_epoch", (argument,)), Literal(1000))):
            # extract(epoch FROM ts) * 1000
            width = MICROS.per_second
            linear = Linear(MICROS.per_millisecond)
        case Call("op_+" | "op_-" as sign, (argument, Literal([0, *_] as shift))) if inner.type.is_timestamp:
            # ts + interval '1 hour'
            width = inner.type.unit.micros
            linear = Linear(unit_micros, intervals.length_micros(shift) * (1 if sign == "op_+" else -1))
        case Cast(argument, is_try=False) if inner.type.is_timestamp and argument.type.has_micros:
            # "ts::timestamp(3)" for a column with microseconds
            width = _rounding_micros(inner.type)
            linear = Linear(unit_micros)
        case Column() if inner.type.unit is not expression.type.unit:
            # "ts::timestamp(6)" for a column with milliseconds
            argument = inner
            width = 1
            linear = Linear(1)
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
