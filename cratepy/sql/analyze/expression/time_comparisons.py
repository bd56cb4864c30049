"""Converts what is compared with a timestamp or a date, so that the time itself needs no cast.

A number is read as the time that INSERT would store for it.
An integer counts milliseconds since 1970, and a floating point number counts seconds. The number is cast, never the
time, so that partitions, blocks and primary keys can be chosen by the comparison.

Two kinds of floats count milliseconds instead: those that the statement computes from a time, such as ``avg(ts)``, and
those that as seconds would lie beyond the year 9999, such as ``extract(epoch FROM now()) * 1000``.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import ConversionError
from cratepy.model.plan.expressions import Aggregate, Call, Cast, Column, Expression, Literal, Window
from cratepy.model.plan.walk import has_columns, subexpressions
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.key_numbers import count_time_units
from cratepy.sql.analyze.expression.postgres_casts import decimals_as_doubles
from cratepy.types.data_types import (
    DOUBLE,
    FLOAT_KINDS,
    TIMESTAMPTZ,
    DataType,
    TypeKind,
    innermost,
    with_element,
    with_micros,
)
from cratepy.types.temporal import FLOAT_SECONDS_MAX, TICKS_PER_DAY


def align_with_time(context: Context, left: Expression, right: Expression) -> tuple[Expression, Expression]:
    """Return both sides of a comparison, converting a number or array of numbers that meets a timestamp or date.

    :func:`cast_to_time` decides which numbers are converted.
    """
    return cast_to_time(context, left, innermost(right.type)), cast_to_time(context, right, innermost(left.type))


def align_list_with_time(context: Context, operand: Expression, items: list[Expression]) -> list[Expression]:
    """Return the operand and the items of an IN list, converting numbers if one of them is a timestamp or date.

    :func:`cast_to_time` decides which numbers are converted.
    """
    time = next((compared.type for compared in (operand, *items) if _is_time(compared.type)), None)
    if time is None:
        return [operand, *items]
    return [cast_to_time(context, compared, time) for compared in (operand, *items)]


def cast_to_time(context: Context, number: Expression, other: DataType) -> Expression:
    """Cast a number, or an array of numbers, that is compared with a timestamp or date of type ``other``.

    The result is a timestamp, or a date for a constant at midnight that is compared with a date. ``number`` is returned
    unchanged if ``other`` is neither, or if it is not an integer or float. So is an integer expression that reads
    columns, a float that is computed from a time, and a constant too large to be read as seconds or to be converted.
    """
    if not _is_time(other):
        return number
    number = decimals_as_doubles(context, count_time_units(context, number, TIMESTAMPTZ))
    element = innermost(number.type)
    instant = with_micros(TIMESTAMPTZ) if other.has_micros else TIMESTAMPTZ
    if element.is_integer:
        if has_columns(number) and not other.has_micros:
            return number  # The comparison has the same result either way, and the column needs no cast.
    elif element.kind not in FLOAT_KINDS or _is_computed_from_time(context, number):
        return number
    elif not _is_constant_seconds(number):
        if isinstance(number, Literal) and number.type.element is None and not other.has_micros:
            return number
        floats = cast_to(context, number, with_element(number.type, DOUBLE))
        number = Call("_time_of_float", (floats,), with_element(number.type, instant))
    try:
        # A date is compared with the instant, which a cast to date would move to midnight.
        target = replace(other, precision=instant.precision) if other.is_timestamp else instant
        cast = cast_to(context, number, with_element(number.type, target))
        if (
            other.kind == TypeKind.DATE
            and isinstance(cast, Literal)
            and type(cast.value) is int
            and cast.value % TICKS_PER_DAY == 0
        ):
            return cast_to(context, cast, other)
    except ConversionError:
        return number  # An infinite or huge constant is beyond every time in either unit.
    return cast


def note_milliseconds(context: Context, column_id: int, expression: Expression) -> None:
    """Record the column's id if it is a float computed from a time, so that comparisons read it as milliseconds."""
    if expression.type.kind in FLOAT_KINDS and _is_computed_from_time(context, expression):
        context.millisecond_ids.add(column_id)


def _is_constant_seconds(number: Expression) -> bool:
    """Return True for a float literal that is small enough to be read as seconds since 1970."""
    return isinstance(number, Literal) and isinstance(number.value, float) and abs(number.value) < FLOAT_SECONDS_MAX


def _is_time(data_type: DataType) -> bool:
    """Return True for timestamp and date types, but not for a time of day."""
    return data_type.is_timestamp or data_type.kind == TypeKind.DATE


def _is_computed_from_time(context: Context, number: Expression) -> bool:
    """Return True if the expression is derived from a time's milliseconds, as ``ts - 0.5 * span`` and
    ``avg(ts)`` are.
    """
    for part in subexpressions(number):
        match part:
            case Column() if part.id in context.millisecond_ids:
                return True
            case Cast() if part.type.is_numeric and _is_time(part.argument.type):
                return True
            case Aggregate() | Window() if part.type.kind in FLOAT_KINDS and part.arguments:
                if _is_time(part.arguments[0].type):
                    return True
    return False
