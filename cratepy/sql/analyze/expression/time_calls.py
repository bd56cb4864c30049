"""Adapts calls of date and time functions: their string constants, PostgreSQL's forms, and the session's time zone.

A call is adapted twice. Before its overload is chosen, the arguments get the types that PostgreSQL would give them, and
some calls are passed to another function. Afterwards, if the session is not in UTC, a call whose result depends on the
zone is replaced by one that has the zone as an argument.

For example, the string in ``ts + '1 day'`` first becomes an interval. For a ``timestamptz`` in Berlin, where a day may
have 23 or 25 hours, the sum then becomes ``date_add(ts, INTERVAL '1 day', 'Europe/Berlin')``. Start at
``build_time_call``. A *moment* is a timestamp with a time zone, and a *local time* is one without.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import zip_longest
from typing import Final

from msgspec.structs import replace

from cratepy.errors import SQLParseError
from cratepy.functions.scalar.numbers.number_templates import is_number_template
from cratepy.functions.scalar.time.template_parsing import reads_microseconds
from cratepy.functions.scalar.time.zones import TRUNCATE_IN_ZONE
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal, Parameter
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to, to_exact_numeric
from cratepy.sql.analyze.expression.session_zone import build_cast, with_timestamp_kind, zone_argument
from cratepy.sql.analyze.expression.timestamp_precision import follows_postgres, widen_for_intervals
from cratepy.sql.parse import tree
from cratepy.types import intervals
from cratepy.types.cast_rules import can_cast
from cratepy.types.casts import try_convert
from cratepy.types.data_types import (
    CHARACTER_KINDS,
    DATE,
    DATETIME_KINDS,
    DOUBLE,
    INTEGER,
    INTERVAL,
    TEXT,
    TIME,
    TIMESTAMP,
    TIMESTAMPTZ,
    TIMETZ,
    DataType,
    TypeKind,
    array_of,
    innermost,
)
from cratepy.types.temporal import MICROS
from cratepy.types.time_zones import find_zone_or_abbreviation, offset_text

_MIDNIGHT: Final = Literal("00:00:00", TIME)
_INTERVAL_FIELDS: Final = ("years", "months", "weeks", "days", "hours", "mins", "secs")
_JOINED_KINDS: Final = frozenset({TypeKind.INTERVAL, TypeKind.TIME, TypeKind.TIMETZ})
#: The versions of the operators on two intervals that do not carry hours into days.
_INTERVAL_SUMS: Final = {"op_+": "_interval_plus", "op_-": "_interval_minus"}

#: Chooses the overload of a function for these arguments, and returns the call.
Bind = Callable[[str, list[Expression]], Call]
#: Builds a call in a special way, or returns None if the ordinary one is right.
_Adapter = Callable[[Context, Bind, str, list[Expression]], Expression | None]


def build_time_call(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression:
    """Return the call of any scalar function, adapted if it is about time."""
    adapt = _ADAPTERS.get(name.removeprefix("pg_catalog."))
    found = (adapt and adapt(context, bind, name.removeprefix("pg_catalog."), arguments)) or bind(name, arguments)
    if not isinstance(found, Call) or not context.has_local_times:
        return found
    if found.function in _INTERVAL_SUMS and all(argument.type == INTERVAL for argument in found.arguments):
        context.require("A sum of intervals that keeps their hours")
        return replace(found, function=_INTERVAL_SUMS[found.function])
    return found if context.zone is None else _apply_zone(context, found)


def time_as_interval(time: Expression) -> Expression:
    """Return a time of day as the interval since midnight. Return an expression of any other type unchanged."""
    return Call("_time_op_-", (time, _MIDNIGHT), INTERVAL) if time.type == TIME else time


def interval_as_time(interval: Expression) -> Expression:
    """Return the time of day that is an interval after midnight."""
    return Call("_time_op_+", (_MIDNIGHT, interval), TIME)


def times_as_intervals(aggregate: str, arguments: list[Expression]) -> list[Expression]:
    """Return the arguments of an aggregate. ``sum`` and ``avg`` take a time of day as an interval."""
    is_additive = aggregate.removeprefix("pg_catalog.") in ("sum", "avg")
    return list(map(time_as_interval, arguments)) if is_additive else arguments


def as_moments(context: Context, arguments: list[Expression], wanted: Sequence[DataType]) -> list[Expression] | None:
    """Return the arguments with a time zone on all timestamps, if an overload that ``wanted`` none would mix the two.

    Return None if the arguments can stay as they are.
    """
    kinds = [innermost(argument.type).kind for argument in arguments]
    casts = zip(kinds, (innermost(data_type).kind for data_type in wanted), strict=True)
    if TypeKind.TIMESTAMP not in kinds or (TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP) not in casts:
        return None
    return [
        cast_to(context, argument, with_timestamp_kind(argument.type, TypeKind.TIMESTAMPTZ))
        if kind == TypeKind.TIMESTAMP
        else argument
        for argument, kind in zip(arguments, kinds, strict=True)
    ]


def adapt_table_call(context: Context, name: str, arguments: list[Expression]) -> list[Expression]:
    """Return the arguments of a table function. A series of times gets an interval for its step, and a time zone."""
    if name.removeprefix("pg_catalog.") != "generate_series" or len(arguments) < 3:
        return widen_for_intervals(context, name, arguments)
    start, stop, step, *zone = arguments
    kinds = {start.type.kind, stop.type.kind}
    if is_interval_string(step) or not kinds.isdisjoint(DATETIME_KINDS):
        step = _as_interval(context, step)
    is_local = TypeKind.TIMESTAMP in kinds and TypeKind.TIMESTAMPTZ not in kinds
    if context.zone is not None and step.type == INTERVAL and not is_local and not zone:
        zone = [zone_argument(context)]
    if zone:
        context.require("generate_series with a time zone")
    return widen_for_intervals(context, name, [start, stop, step, *zone])


def order_interval_fields(arguments: Sequence[tree.Node]) -> list[tree.Node]:
    """Return all arguments of ``make_interval`` in their order. They may be named, as in ``days => 3``, or omitted."""
    given: dict[str | None, tree.Node] = {}
    for field, argument in zip_longest(_INTERVAL_FIELDS[: len(arguments)], arguments):
        if isinstance(argument, tree.Binary) and argument.operator == "=>" and isinstance(argument.left, tree.Name):
            field, argument = argument.left.parts[-1], argument.right
        if field not in _INTERVAL_FIELDS or field in given:
            raise SQLParseError(f"make_interval takes each of these arguments once: {', '.join(_INTERVAL_FIELDS)}")
        given[field] = argument
    return [given.get(field, tree.NumberLiteral("0")) for field in _INTERVAL_FIELDS]


# --- before the overload is chosen -----------------------------------------------------------------------------------


def _string_of(argument: Expression) -> str | None:
    """Return the value of a string constant, or None for any other argument."""
    return argument.value if isinstance(argument, Literal) and argument.type == TEXT else None


def _as_interval(context: Context, argument: Expression) -> Expression:
    """Read a string constant or parameter as an interval. Return any other argument unchanged."""
    is_string = argument.type == TEXT and isinstance(argument, Literal | Parameter)
    return cast_to(context, argument, INTERVAL) if is_string else argument


def is_interval_string(argument: Expression) -> bool:
    """Return True for a string constant that is an interval, and neither a number of milliseconds nor a timestamp."""
    text = _string_of(argument)
    return try_convert(text, TEXT, INTERVAL) is not None and try_convert(text, TEXT, TIMESTAMPTZ) is None


def _as_double_unless_whole(context: Context, number: Expression) -> Expression:
    """Cast seconds that may have a fraction to a double, so that no overload for integers cuts the fraction off."""
    return number if number.type.is_integer else cast_to(context, number, DOUBLE)


def _keeps_old_form(context: Context, *, may_be_right: bool) -> bool:
    """Return True if a call must stay as nodes of release 0.1.0 evaluate it, because the cluster still has some.

    That is so if their result may be right, and in a table's definition, where a refusal would stop all writes.
    """
    is_needed = may_be_right or context.catalog.is_in_stored_expression
    return is_needed and not context.target.has_time_overloads


def _with_interval_at(index: int) -> _Adapter:
    """Return the adapter of a function whose argument at this index is an interval."""
    return lambda context, bind, name, arguments: bind(
        name,
        [_as_interval(context, argument) if place == index else argument for place, argument in enumerate(arguments)],
    )


def _adapt_date_add(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    zone = [zone_argument(context)] if len(arguments) == 2 else []
    return _with_interval_at(1)(context, bind, name, [*arguments, *zone])


def _adapt_sum(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``+`` and ``-``, where a string next to a time or an interval may be an interval."""
    kinds = {argument.type.kind for argument in arguments}
    if context.zone is not None and kinds == {TypeKind.DATE}:
        return bind(name, [cast_to(context, argument, TIMESTAMP) for argument in arguments])
    if TypeKind.TIME in kinds and not kinds.isdisjoint(DATETIME_KINDS) and follows_postgres(context):
        # The overload for a date would drop the hours of a timestamp, and the microseconds of the time of day.
        return bind(name, list(map(time_as_interval, arguments)))
    if name == "op_-" and arguments[0].type == INTERVAL and arguments[1].type == TIME:
        return bind(name, list(map(time_as_interval, arguments)))
    if TypeKind.TIMETZ in kinds or (name == "op_+" and TypeKind.TIME in kinds):
        return bind(
            name,
            [_as_interval(context, argument) if is_interval_string(argument) else argument for argument in arguments],
        )
    if TypeKind.TEXT not in kinds or kinds.isdisjoint({*DATETIME_KINDS, TypeKind.INTERVAL}):
        return None
    return bind(
        name, [_as_interval(context, argument) if is_interval_string(argument) else argument for argument in arguments]
    )


def _adapt_product(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt the product of an interval and a number, or their quotient."""
    arguments = list(map(time_as_interval, arguments))
    interval, number = arguments[::-1] if name == "op_*" and arguments[1].type == INTERVAL else arguments
    is_untyped = number.type.kind == TypeKind.UNDEFINED
    if interval.type != INTERVAL or not (number.type.is_numeric or number.type == TEXT or is_untyped):
        return None
    if name == "op_*" and not context.has_local_times:
        if number.type == INTEGER or _keeps_old_form(context, may_be_right=number.type.is_integer or is_untyped):
            return bind(name, arguments)
    scaled = bind("_interval_times" if name == "op_*" else "_interval_divided", [interval, number])
    return scaled if context.has_local_times else Call("_carry_hours", (scaled,), INTERVAL)


def _adapt_date_trunc(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``date_trunc``, whose zone comes second in CrateDB and last in PostgreSQL.

    As in CrateDB the result has a time zone, which in UTC does not change its meaning. It has none, as in PostgreSQL,
    if the argument is a local time: in a session that has local times, or from AT TIME ZONE.
    """
    if len(arguments) == 2 and arguments[1].type in (INTERVAL, TIME):
        return bind("_interval_date_trunc", list(map(time_as_interval, arguments)))
    if len(arguments) == 3 and _has_zone_last(*arguments[1:]):
        return bind(TRUNCATE_IN_ZONE, arguments)
    if len(arguments) not in (2, 3):
        return None
    *others, time = arguments
    call = bind(name, [*others, cast_to(context, time, TIMESTAMPTZ) if time.type == TEXT else time])
    if (
        len(arguments) == 2
        and time.type.kind == TypeKind.TIMESTAMP
        and (context.has_local_times or _is_from_zone(time))
    ):
        return Cast(call, with_timestamp_kind(call.type, TypeKind.TIMESTAMP), is_implicit=True)
    return call


def _has_zone_last(second: Expression, third: Expression) -> bool:
    """Return True if the second and third arguments of ``date_trunc`` are a time and a zone, in that order."""
    if second.type.kind in DATETIME_KINDS or second.type.is_integer:
        return True
    name = _string_of(third)
    return name is not None and try_convert(name, TEXT, TIMESTAMPTZ) is None and bool(find_zone_or_abbreviation(name))


def _is_from_zone(time: Expression) -> bool:
    """Return True for the result of AT TIME ZONE, also after casts, truncation and the addition of intervals."""
    match time:
        case Call("timezone"):
            return True
        case Call("op_+" | "op_-" | "date_trunc", arguments):
            return any(map(_is_from_zone, arguments))
    return isinstance(time, Cast) and _is_from_zone(time.argument)


def _adapt_offset_zone(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``AT TIME ZONE INTERVAL '-08:00'``."""
    match arguments:
        case [Literal([0, 0, *_] as interval, kind), time] if kind == INTERVAL:
            return bind(name, [Literal(offset_text(intervals.unpack(interval)[2] // MICROS.per_second), TEXT), time])
        case [zone, time] if zone.type == INTERVAL:
            return bind(name, [bind("_offset_zone", [zone]), time])
    return None


def _adapt_timezone(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt AT TIME ZONE, which reads a time of day at the offset that the session's zone has now."""
    if len(arguments) == 2 and arguments[1].type == TIME:
        midnight = bind("timezone", [zone_argument(context), Literal([0, 0], TIMETZ)])
        since = bind("op_-", [arguments[1], Cast(midnight, TIME)])
        arguments = [arguments[0], bind("op_+", [midnight, since])]
    return _adapt_offset_zone(context, bind, name, arguments) or bind(name, arguments)


def _adapt_negation(context: Context, bind: Bind, _name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt unary minus, which subtracts an interval from zero without carrying its hours into days."""
    if len(arguments) != 1 or arguments[0].type not in (INTERVAL, TIME):
        return None
    return bind("_interval_minus", [Literal(intervals.pack(0, 0, 0), INTERVAL), time_as_interval(arguments[0])])


def _adapt_comparison(_context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt the comparison of a time of day with an interval."""
    is_mixed = arguments[0].type.kind != arguments[1].type.kind and {argument.type for argument in arguments} == {
        TIME,
        INTERVAL,
    }
    return bind(name, list(map(time_as_interval, arguments))) if is_mixed else None


def _adapt_concatenation(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``||`` and ``concat``, which join intervals and times of day with text although no implicit cast does."""
    kinds = {argument.type.kind for argument in arguments}
    if kinds.isdisjoint(_JOINED_KINDS) or TypeKind.ARRAY in kinds:
        return None
    if name == "op_||" and kinds.isdisjoint(CHARACTER_KINDS):
        return None
    return bind(
        name,
        [
            build_cast(context, argument, TEXT) if argument.type.kind in _JOINED_KINDS else argument
            for argument in arguments
        ],
    )


def _adapt_timeofday(context: Context, bind: Bind, _name: str, arguments: list[Expression]) -> Expression | None:
    now, template = bind("clock_timestamp", arguments), Literal("Dy Mon DD HH24:MI:SS.US YYYY TZ", TEXT)
    context.require("timeofday")
    return bind("to_char", [now, template])


def _adapt_timestamp(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``timestamp(date, time)`` and ``timestamptz(date, time)``, which put the two together."""
    if len(arguments) != 2 or arguments[0].type != DATE or arguments[1].type not in (TIME, TIMETZ):
        return None
    moment = build_time_call(context, bind, "op_+", arguments[::-1])
    kind = TypeKind.TIMESTAMP if name == "timestamp" else TypeKind.TIMESTAMPTZ
    return cast_to(context, moment, with_timestamp_kind(moment.type, kind))


def _adapt_to_char(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``to_char`` of a time of day, and of a number. With a template for times, a number is a timestamp."""
    if len(arguments) != 2:
        return None
    value, template = arguments
    if value.type == TIME:
        return bind(name, [time_as_interval(value), template])
    text = _string_of(template)
    if not value.type.is_numeric or _keeps_old_form(context, may_be_right=text is None):
        return None
    if text is not None and not is_number_template(text):
        return None
    # PostgreSQL reads 0.125 as a numeric, which is rounded away from zero.
    exact = to_exact_numeric(value) if isinstance(value, Literal) and value.type == DOUBLE else value
    return bind("_number_to_char", [exact, template])


def _adapt_to_timestamp(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``to_timestamp``. Its result has microseconds only if its arguments can have some."""
    if len(arguments) != 2:
        return bind(name, [_as_double_unless_whole(context, argument) for argument in arguments])
    call, template = bind("_parse_timestamp", [*arguments, zone_argument(context)]), _string_of(arguments[1])
    return call if template is None or reads_microseconds(template) else replace(call, type=TIMESTAMPTZ)


def _adapt_make_timestamp(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    if len(arguments) < 6:
        return None
    zone = [zone_argument(context)] if name == "make_timestamptz" and len(arguments) == 6 else arguments[6:]
    return bind(name, [*arguments[:5], _as_double_unless_whole(context, arguments[5]), *zone])


def _adapt_local_clock(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``localtimestamp`` and ``localtime``, which are casts of the statement's start time."""
    return build_cast(context, bind("current_timestamp", arguments), TIME if name == "localtime" else TIMESTAMP)


def _adapt_date(context: Context, _bind: Bind, _name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``date(x)``, which is PostgreSQL's other notation for the cast."""
    is_castable = len(arguments) == 1 and can_cast(arguments[0].type, DATE, explicit=True)
    if is_castable and arguments[0].type.kind == TypeKind.UNDEFINED:
        return cast_to(context, arguments[0], DATE)
    return build_cast(context, arguments[0], DATE) if is_castable else None


_ADAPTERS: Final[dict[str, _Adapter]] = {
    **dict.fromkeys(("date_bin", "justify_days", "justify_hours", "justify_interval"), _with_interval_at(0)),
    **dict.fromkeys(("date_add", "date_subtract"), _adapt_date_add),
    **dict.fromkeys(("op_+", "op_-"), _adapt_sum),
    **dict.fromkeys(("op_*", "op_/"), _adapt_product),
    **dict.fromkeys(("make_timestamp", "make_timestamptz"), _adapt_make_timestamp),
    **dict.fromkeys(("localtimestamp", "localtime"), _adapt_local_clock),
    **dict.fromkeys(("op_=", "op_<>", "op_<", "op_<=", "op_>", "op_>="), _adapt_comparison),
    **dict.fromkeys(("op_||", "concat", "concat_ws"), _adapt_concatenation),
    **dict.fromkeys(("timestamp", "timestamptz"), _adapt_timestamp),
    "op_negate": _adapt_negation,
    "timeofday": _adapt_timeofday,
    "date": _adapt_date,
    "date_trunc": _adapt_date_trunc,
    "timezone": _adapt_timezone,
    "to_char": _adapt_to_char,
    "to_timestamp": _adapt_to_timestamp,
}


# --- after the overload is chosen ------------------------------------------------------------------------------------


def _apply_zone(context: Context, call: Call) -> Expression:
    """Return a call that computes in UTC as one that computes in the session's zone."""

    def in_zone(function: str, *arguments: Expression) -> Call:
        return Call(function, (*arguments, zone_argument(context)), call.type)

    def as_kind(time: Expression, kind: TypeKind) -> Expression:
        return cast_to(context, time, with_timestamp_kind(time.type, kind))

    has_moment = any(argument.type.kind == TypeKind.TIMESTAMPTZ for argument in call.arguments)
    match call.function, call.arguments:
        case "current_date", ():
            return build_cast(context, Call("now", (), TIMESTAMPTZ), call.type)
        case "current_time", precision:
            return build_cast(context, Call("current_timestamp", precision, TIMESTAMPTZ), call.type)
        case "age", (start,):
            today = _apply_zone(context, Call("current_date", (), DATE))
            return replace(call, arguments=(cast_to(context, today, start.type), start))
        case "date_trunc", (period, time):
            return in_zone(TRUNCATE_IN_ZONE, period, as_kind(time, TypeKind.TIMESTAMPTZ))
        case "to_char", arguments if has_moment:
            return in_zone("_to_char_in_zone", *arguments)
        case "date_format", (pattern, time) if time.type.kind != TypeKind.TIMESTAMP:
            return replace(call, arguments=(pattern, as_kind(as_kind(time, TypeKind.TIMESTAMPTZ), TypeKind.TIMESTAMP)))
        case "array_to_string", (array, *others) if array.type.element and array.type.element.is_timestamp:
            return replace(call, arguments=(build_cast(context, array, array_of(TEXT)), *others))
        case "op_+" | "op_-" as sign, (left, right) if INTERVAL in (left.type, right.type):
            time, interval = (right, left) if left.type == INTERVAL else (left, right)
            # An interval without months and days has the same length in every time zone.
            if has_moment and not (isinstance(interval, Literal) and (interval.value or [0, 0])[:2] == [0, 0]):
                return in_zone("date_add" if sign == "op_+" else "date_subtract", time, interval)
        case field, (time,) if field.startswith("extract_timezone"):
            return in_zone(field, time)
        case field, (time,) if has_moment and field.startswith("extract_") and field != "extract_epoch":
            return replace(call, arguments=(as_kind(time, TypeKind.TIMESTAMP),))
    return call
