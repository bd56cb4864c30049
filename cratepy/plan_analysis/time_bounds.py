"""Rounds a bound that has microseconds to the milliseconds of the column that it is compared with."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.model.plan.expressions import Branch, Call, Case, Cast, Expression, Literal
from cratepy.model.plan.walk import has_columns, map_child_expressions
from cratepy.types import intervals
from cratepy.types.data_types import BOOLEAN, INTERVAL, with_micros, with_millis
from cratepy.types.temporal import MILLIS

_MIRRORED: Final = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}
_MICROS_MIN: Final = -(2**63)
_MICROSECOND: Final = Literal(intervals.pack(0, 0, 1), INTERVAL)
_MILLISECOND: Final = Literal(intervals.pack(0, 0, MILLIS.micros), INTERVAL)


def round_time_bound(operator: str, left: Expression, right: Expression) -> tuple[Expression, Expression]:
    """Return both sides of ``<``, ``<=``, ``>`` or ``>=``, in milliseconds if only a constant has microseconds.

    The constant is rounded in the direction that keeps the result: for a column of milliseconds, ``ts >= 1.2 ms`` is
    ``ts >= 2 ms``. The column then needs no cast, so statistics and rollups can answer the comparison.
    """
    if not has_columns(left):
        return round_time_bound(_MIRRORED[operator], right, left)[::-1] if has_columns(right) else (left, right)
    if not (isinstance(left, Cast) and left.type == right.type == with_micros(left.type)) or has_columns(right):
        return left, right
    if left.is_try:
        return left, right  # It is NULL for a time that microseconds cannot hold.
    time, millis = left.argument, with_millis(left.type)
    if not left.type.is_timestamp or not time.type.is_timestamp or time.type.has_micros:
        return left, right
    bound = _round_up(right) if operator in ("<", ">=") else Cast(right, millis)
    return time if time.type == millis else replace(left, type=millis), bound


def _round_up(time: Expression) -> Expression:
    """Return the first millisecond that is not before a time, without overflowing at either end of its type."""
    kind, millis = time.type, with_millis(time.type)
    is_earliest = Call("op_=", (time, Literal(_MICROS_MIN, kind)), BOOLEAN)
    rounded = Call("op_+", (Cast(Call("op_-", (time, _MICROSECOND), kind), millis), _MILLISECOND), millis)
    return Case((Branch(is_earliest, Literal(_MICROS_MIN // MILLIS.micros + 1, millis)),), rounded, millis)


def round_time_bounds(condition: Expression) -> Expression:
    """Apply :func:`round_time_bound` to the comparisons of a condition, below any AND, OR and NOT."""
    match condition:
        case Call("op_and" | "op_or" | "op_not"):
            return map_child_expressions(condition, round_time_bounds)
        case Call("op_<" | "op_<=" | "op_>" | "op_>=" as function, (left, right)) if left.type.has_micros:
            return replace(condition, arguments=round_time_bound(function.removeprefix("op_"), left, right))
    return condition
