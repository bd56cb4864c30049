"""Decides whether a timestamp expression has milliseconds or microseconds.

A plain ``TIMESTAMP`` has milliseconds. Drivers, however, send every time as ``'…'::timestamptz`` or as a parameter of
that type, whatever the column. If ``ts`` has microseconds, ``ts = '2026-01-01 00:00:00.123456'::timestamptz`` would cut
the constant to ``.123`` and miss the row. So ``keep_micros`` widens a constant that is used together with microseconds.

With PostgreSQL's compatibility, constants and parameters always keep their digits until a cast or a column rounds them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.errors import CrateError
from cratepy.model.catalog.cut_keys import has_finer_digits
from cratepy.model.plan.expressions import Call, Case, Cast, Expression, Literal, Parameter
from cratepy.model.plan.walk import has_columns, subexpressions
from cratepy.model.settings.session_settings import TIMESTAMP_PRECISION
from cratepy.sql.analyze.context import Context
from cratepy.types import intervals
from cratepy.types.casts import try_convert
from cratepy.types.data_types import (
    INTERVAL,
    TEXT,
    TIMESTAMP,
    TIMESTAMP_MICROS,
    DataType,
    TypeKind,
    innermost,
    with_micros,
    with_millis,
)
from cratepy.types.temporal import MICROS, MILLIS

_WHOLE_SECOND_UNITS: Final = frozenset({"second", "minute", "hour", "day", "week", "month", "quarter", "year"})
#: The functions that compute a time from a time and an interval. Others, such as ``concat``, only pass both on.
_SHIFTING_FUNCTIONS: Final = frozenset(
    {"op_+", "op_-", "date_add", "date_subtract", "date_bin", "time_bucket", "time_bucket_gapfill", "generate_series"}
)


def resolve_precision(context: Context, plain: DataType, arguments: tuple[int, ...]) -> DataType:
    """Return the timestamp type with the written precision, or with the session's default if none is written.

    As in PostgreSQL, more than six digits count as six. With CrateDB's compatibility, fewer than three count as three.
    In a view or an expression of a table, the default is that of its own compatibility.
    """
    if not arguments:
        has_own_default = _is_stored(context) or context.is_postgres != context.session.is_postgres
        digits = None if has_own_default else context.session.settings.get(TIMESTAMP_PRECISION)
        return with_micros(plain) if digits == "6" or (digits is None and context.is_postgres) else plain
    written = min(arguments[0], MICROS.digits)
    is_low = written < MILLIS.digits and context.target.has_low_precisions and follows_postgres(context)
    return replace(plain, precision=written) if written > MILLIS.digits or is_low else plain


def follows_postgres(context: Context) -> bool:
    """Return True if times are compared and rounded as in PostgreSQL, which needs microseconds on all nodes."""
    follows = context.is_postgres and context.semantics.has_exact_times and context.target.has_microseconds
    context.uses_exact_times |= follows
    return follows


def operand_type(context: Context, other: DataType) -> DataType:
    """Return the type for an untyped operand that is compared or computed with a value of the type ``other``."""
    inner = innermost(other)
    return with_micros(other) if inner.has_micros or (inner.is_timestamp and follows_postgres(context)) else other


def may_have_finer_digits(expression: Expression) -> bool:
    """Return True for a string or an untyped parameter, unless it is a constant whose times are whole milliseconds."""
    if isinstance(expression, Literal):
        text = str(expression.value)
        is_finer = innermost(expression.type).kind == TypeKind.TEXT and has_finer_digits([text])
        # PostgreSQL's latest time, which programs write for "no end", fits only milliseconds.
        return is_finer and (text.startswith(("{", "[")) or try_convert(text, TEXT, TIMESTAMP_MICROS) is not None)
    kind = innermost(expression.type).kind
    return kind == TypeKind.TEXT or (kind == TypeKind.UNDEFINED and isinstance(expression, Parameter))


def note_rounded_parameter(context: Context, operand: Expression, target: DataType) -> None:
    """Record the parameters whose value is cast to timestamps of fewer than six digits, with the coarsest such type."""
    pending = [operand] if _has_few_digits(target) else []
    while pending:
        match pending.pop():
            case Parameter(index):
                known = context.rounded_parameters.get(index, target)
                context.rounded_parameters[index] = min(known, target, key=lambda kind: innermost(kind).second_digits)
            case Call("coalesce" | "greatest" | "least", arguments):
                pending += arguments
            case Case(branches, default):
                pending += (default, *(branch.value for branch in branches))
            case Cast(argument):
                pending.append(argument)


def note_compared_parameters(context: Context, operands: Sequence[Expression]) -> None:
    """Record the parameters that are compared with timestamps of fewer than six digits, whatever their own type."""
    others = (operand.type for operand in operands if not isinstance(operand, Parameter))
    times = [kind for kind in map(innermost, others) if kind.is_timestamp]
    if times and _has_few_digits(finest := max(times, key=lambda kind: kind.second_digits)):
        parameters = (operand.index for operand in operands if isinstance(operand, Parameter))
        context.compared_parameters.update(dict.fromkeys(parameters, finest))


def list_parameter_precisions(context: Context) -> dict[int, DataType]:
    """Return for some parameters the type whose last moment stands for infinity, instead of that with six digits.

    ``valid_to = $1`` then finds what ``$1`` has stored. A comparison counts only if it is the parameter's only use,
    because a lower value would miss the last moment of a column with more digits.
    """
    compared = {
        index: kind for index, kind in context.compared_parameters.items() if context.parameter_uses.get(index) == 1
    }
    return compared | context.rounded_parameters


def _has_few_digits(kind: DataType) -> bool:
    return innermost(kind).is_timestamp and with_micros(kind) != kind


def widen_for_operands(context: Context, common: DataType, operands: Iterable[Expression]) -> DataType:
    """Return the common type of some operands, with all six digits if one of them would otherwise lose any."""
    if not innermost(common).is_timestamp or (exact := operand_type(context, common)) == common:
        return common
    rounds_millis = innermost(common).second_digits < MILLIS.digits
    loses = (
        may_have_finer_digits(operand) or (rounds_millis and innermost(operand.type) == TEXT) for operand in operands
    )
    return exact if any(loses) else common


def cast_target(context: Context, operand: Expression, target: DataType, *, has_precision: bool) -> DataType:
    """Return the type that a written cast to ``target`` gives. Only the precision of a timestamp can differ.

    While the cluster has older nodes, a cast gives milliseconds as it does there. In the query of an INSERT into a
    column with microseconds, a cast of a string or a parameter that names no precision keeps them.
    """
    if not innermost(target).is_timestamp:
        return target
    if not context.target.has_microseconds:
        return with_millis(target)
    if target.is_timestamp and target.second_digits < MILLIS.digits and is_whole_seconds(operand):
        return replace(target, precision=operand.type.precision)  # Rollups and pruning cannot see through a rounding.
    has_digits = isinstance(operand, Parameter) or innermost(operand.type).kind == TypeKind.TEXT
    keeps_digits = context.stores_micros and has_digits and not has_precision and not _is_stored(context)
    return with_micros(target) if keeps_digits else target


def is_whole_seconds(time: Expression) -> bool:
    """Return True for a timestamp that ``date_trunc`` has left without a fraction of a second."""
    match time:
        case Cast(argument) if time.type.is_timestamp:
            return is_whole_seconds(argument)
        case Call("date_trunc" | "_date_trunc_in_zone", (Literal(str(unit)), *_)) if time.type.is_timestamp:
            return unit.lower() in _WHOLE_SECOND_UNITS
        case _:
            return False


def _is_stored(context: Context) -> bool:
    """Return True in a view or an expression of a table, whose meaning must not depend on where it is used."""
    return bool(context.open_views) or context.catalog.is_in_stored_expression


def keep_micros(context: Context, expression: Expression) -> Expression:
    """Rewrite a timestamp in milliseconds so that its string constants, parameters and intervals lose no digits.

    The result has microseconds, or it is the expression itself if that has no such digits to lose.
    """
    finer = with_micros(expression.type)
    if innermost(expression.type).has_micros or finer == expression.type:
        return expression
    match expression:
        case Parameter():
            return context.override_parameter_type(expression, finer)
        case Cast(Literal() | Parameter() as constant) | Call(
            "_cast_in_zone", (Literal() | Parameter() as constant, *_)
        ) if innermost(constant.type).kind == TypeKind.TEXT:
            return replace(expression, type=finer)
        case Cast(Parameter() as parameter) if innermost(parameter.type).is_timestamp:
            return replace(expression, argument=keep_micros(context, parameter), type=finer)
        case Call("op_+" | "op_-" | "date_add" | "date_subtract" | "_array" | "coalesce", arguments):
            return replace(
                expression, arguments=tuple(_as_micros(context, argument) for argument in arguments), type=finer
            )
        case _:
            return expression


def widen_for_intervals(context: Context, function: str, arguments: Sequence[Expression]) -> list[Expression]:
    """Give the times that a function moves by an interval microseconds, if that interval is written with some.

    With PostgreSQL's compatibility, it is enough that the value of the interval may have some.
    """
    if (
        function.removeprefix("pg_catalog.") in _SHIFTING_FUNCTIONS
        and any(argument.type == INTERVAL and _brings_micros(context, argument) for argument in arguments)
        and context.target.has_microseconds
    ):
        return [_as_micros(context, argument) for argument in arguments]
    return list(arguments)


def _as_micros(context: Context, expression: Expression) -> Expression:
    """Cast a timestamp, an array of them or a date to microseconds. Return other expressions unchanged."""
    expression = keep_micros(context, expression)
    finer = with_micros(TIMESTAMP if expression.type.kind == TypeKind.DATE else expression.type)
    return expression if finer == expression.type else Cast(expression, finer, is_implicit=True)


def _brings_micros(context: Context, interval: Expression) -> bool:
    """Return True if a time that is computed with this interval has to have microseconds."""
    match interval:
        case Literal() | Cast(Literal()) | Call("_cast_in_zone", (Literal(), *_)):
            return _is_written_with_micros(interval)
        case _:
            return _is_written_with_micros(interval) or (
                follows_postgres(context) and _may_have_micros(context, interval)
            )


def _may_have_micros(context: Context, interval: Expression) -> bool:
    """Return False if an interval is computed from constants, and is a whole number of milliseconds."""
    if has_columns(interval):
        return True
    try:
        (folded,) = context.fold([interval])
    except CrateError:
        return True  # The error counts only if a row reaches this expression.
    return not isinstance(folded, Literal) or (folded.value is not None and intervals.has_micros(folded.value))


def _is_written_with_micros(interval: Expression) -> bool:
    """Return True if the expression contains a constant interval that is not a whole number of milliseconds."""
    for part in subexpressions(interval):
        constant = part.argument if isinstance(part, Cast) else part
        if isinstance(part, Call) and part.function == "_cast_in_zone":
            constant = part.arguments[0]
        if part.type == INTERVAL and isinstance(constant, Literal) and constant.type in (TEXT, INTERVAL):
            value = try_convert(constant.value, constant.type, INTERVAL)
            if value is not None and intervals.has_micros(value):
                return True
    return False
