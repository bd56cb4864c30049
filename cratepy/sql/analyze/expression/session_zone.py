"""Builds the casts and chooses the common types that depend on the session's time zone.

In a session in Berlin, ``ts::date`` of a ``timestamptz`` becomes ``_cast_in_zone(ts, 'Europe/Berlin', 'explicit')``.
Start at ``build_cast``.

The zone becomes a constant argument in the plan, so nothing below the analyzer reads the session. A session in UTC gets
the same plans as if there were no time zones. Casts and common types also depend on the session's compatibility.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from cratepy.functions.scalar.time.zones import CAST_IN_ZONE
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal, Parameter
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.inexact_values import warn_of_texts
from cratepy.sql.analyze.expression.key_types import write_objects_as_json
from cratepy.sql.analyze.expression.postgres_casts import adapt_cast_operand
from cratepy.sql.analyze.expression.timestamp_precision import (
    follows_postgres,
    is_whole_seconds,
    may_have_finer_digits,
    note_rounded_parameter,
)
from cratepy.types.casts import try_convert
from cratepy.types.data_types import (
    CHARACTER_KINDS,
    DATE,
    DATETIME_KINDS,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER,
    JSON_TEXT_KINDS,
    TEXT,
    TIME,
    TIMESTAMP,
    TIMESTAMPTZ,
    DataType,
    TypeKind,
    array_of,
    innermost,
    with_element,
)
from cratepy.types.shapes import has_heights
from cratepy.types.temporal import MILLIS, RELATIVE_TIMES
from cratepy.types.time_zones import UTC, TimeZone, unambiguous_name
from cratepy.types.written_times import split_written_time
from cratepy.types.zoned_casts import depends_on_zone, holds_moments


def zone_argument(context: Context, *, is_folded: bool = False) -> Literal:
    """Return the name of the session's time zone as an argument of a call.

    Raise UnsupportedFeature if a node could not evaluate that call, unless it ``is_folded`` during planning.
    """
    if context.zone is None:
        return Literal("UTC", TEXT)
    if not is_folded:
        context.require("A session time zone other than UTC")
    return Literal(unambiguous_name(context.zone), TEXT)


def build_cast(
    context: Context, operand: Expression, target: DataType, *, is_implicit: bool = False, is_try: bool = False
) -> Expression:
    """Return a cast of the operand, which is evaluated in the session's time zone if that matters."""
    operand = prepare_cast_operand(context, operand, target)
    if zone_of_cast(context, operand.type, target) is None:
        return Cast(operand, target, is_try=is_try, is_implicit=is_implicit)
    mode = "try" if is_try else "implicit" if is_implicit else "explicit"
    zone = zone_argument(context, is_folded=isinstance(operand, Literal))
    return Call(CAST_IN_ZONE, (operand, zone, Literal(mode, TEXT)), target)


def prepare_cast_operand(context: Context, operand: Expression, target: DataType) -> Expression:
    """Return the expression that is cast in place of the operand, which in most cases is the operand itself."""
    prepared = _adapt_operand(context, operand, target)
    casts = context.moment_casts
    if casts is not None and isinstance(operand, Literal) and isinstance(prepared, Literal) and holds_moments(target):
        casts.append((operand.value, prepared, target))
    return prepared


def _adapt_operand(context: Context, operand: Expression, target: DataType) -> Expression:
    if isinstance(operand, Literal) and operand.type == TEXT and operand.value is not None:
        warn_of_texts(context, [operand.value], target)
        if (relative := _read_relative_time(context, operand.value, target)) is not None:
            return relative
    if context.is_definition and isinstance(operand, Literal) and target.kind == TypeKind.GEO_SHAPE:
        if (shape := try_convert(operand.value, operand.type, target)) and has_heights(shape):
            context.require("A shape with heights")
    if isinstance(operand, Parameter) and target.element is not None:
        context.lossy_parameters.setdefault(operand.index, target)
    note_rounded_parameter(context, operand, target)
    if innermost(target).kind in CHARACTER_KINDS or innermost(target).kind in JSON_TEXT_KINDS:
        operand = write_objects_as_json(context, operand)
    if not context.is_postgres:
        return operand
    if _needs_rounding(context, operand, target):
        # The cast to milliseconds rounds down, so a cast to microseconds with three digits has to come first.
        rounded = replace(innermost(target), precision=MILLIS.digits)
        return build_cast(context, operand, with_element(target, rounded))
    return adapt_cast_operand(context, operand, target)


def _read_relative_time(context: Context, text: str, target: DataType) -> Expression | None:
    """Return the expression for a time such as ``now``, ``today`` or ``tomorrow 13:00``, or None for another text."""
    if target.kind not in DATETIME_KINDS and target.kind not in (TypeKind.TIME, TypeKind.TIMETZ):
        return None
    word, _, clock = text.strip().lower().partition(" ")
    if word not in RELATIVE_TIMES:
        return None
    now, days = Call("now", (), TIMESTAMPTZ), RELATIVE_TIMES[word]
    if days is None or target.kind not in DATETIME_KINDS:
        return now if days is None and not clock else None
    day = Call("op_+", (build_cast(context, now, DATE), Literal(days, INTEGER)), DATE)
    if not clock:
        return day
    parts = split_written_time(clock)
    time = None if parts is None or parts.date or parts.zone else try_convert(parts.clock, TEXT, TIME)
    return None if time is None else Call("_time_op_+", (Literal(time, TIME), day), TIMESTAMP)


def _needs_rounding(context: Context, operand: Expression, target: DataType) -> bool:
    """Return True if a cast to milliseconds could cut off digits that PostgreSQL rounds."""
    source, wanted = innermost(operand.type), innermost(target)
    if not wanted.is_timestamp or wanted.has_micros or is_whole_seconds(operand) or not follows_postgres(context):
        return False
    return source.second_digits > MILLIS.digits if source.is_timestamp else may_have_finer_digits(operand)


def zone_of_cast(context: Context, source: DataType, target: DataType) -> TimeZone | None:
    """Return the time zone in which a cast has to be evaluated, or None if the ordinary cast is right.

    Unlike CrateDB, PostgreSQL prints the offset of a timestamp and keeps the hours of an interval also in UTC.
    """
    if context.zone is None:
        is_printed = source.kind == TypeKind.TIMESTAMPTZ and target.kind in CHARACTER_KINDS
        if not context.is_postgres or not (is_printed or innermost(target).kind == TypeKind.INTERVAL):
            return None
    return (context.zone or UTC) if depends_on_zone(source, target) else None


def adjust_common_type(context: Context, common: DataType, types: Collection[DataType]) -> DataType:
    """Return the common type of some types for the session, given the one that CrateDB chooses.

    A timestamp gets a time zone if one of the types has one. In UTC the two are the same, but elsewhere the type
    without a zone would confuse the two occurrences of an hour. PostgreSQL also prefers a double to a numeric.
    """
    kind = innermost(common).kind
    if (
        kind == TypeKind.NUMERIC
        and context.is_postgres
        and any(innermost(data_type).kind in FLOAT_KINDS for data_type in types)
    ):
        return with_element(common, DOUBLE)
    if kind != TypeKind.TIMESTAMP or not context.has_local_times:
        return common
    has_zone = any(innermost(data_type).kind == TypeKind.TIMESTAMPTZ for data_type in types)
    return with_timestamp_kind(common, TypeKind.TIMESTAMPTZ) if has_zone else common


def with_timestamp_kind(data_type: DataType, kind: TypeKind) -> DataType:
    """Return the timestamp type of this kind, or the array of it, that has the precision of a given type."""
    if data_type.element is not None:
        return array_of(with_timestamp_kind(data_type.element, kind))
    return replace(data_type, kind=kind) if data_type.is_timestamp else DataType(kind)
