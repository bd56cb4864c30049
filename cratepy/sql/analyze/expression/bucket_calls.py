"""Analyzes calls of ``time_bucket``, ``time_bucket_gapfill``, ``locf`` and ``interpolate``.

They follow TimescaleDB, so their optional arguments may be given by position, as ``name => value`` or as
``name := value``. The last three become placeholder calls, which :mod:`cratepy.sql.analyze.query.gap_filling` replaces
once the query is grouped.

Much of the code finds out what an argument means. In ``time_bucket('1 day', ts, x)``, ``x`` is a time zone if it is
``'Europe/Berlin'``, an origin if it is ``'2024-01-01'``, and an offset if it is ``'2 hours'``.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.errors import FunctionUnknown, SQLParseError, UnsupportedFeature
from cratepy.functions.time_series.buckets import INTEGER_PATTERN, default_origin
from cratepy.model.plan.expressions import Branch, Call, Case, Cast, Expression, Literal
from cratepy.sql.analyze.expression.coercion import cast_to, default_to_any_json
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.key_numbers import is_key_number
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyze.expression.session_zone import zone_argument
from cratepy.sql.parse import tree
from cratepy.types import intervals
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DATETIME_KINDS,
    DOUBLE,
    INTERVAL,
    TEXT,
    TIMESTAMPTZ,
    TIMESTAMPTZ_MICROS,
    UNDEFINED,
    DataType,
    TypeKind,
)

BUCKET_CALLS: Final = frozenset({"time_bucket", "time_bucket_gapfill", "locf", "interpolate"})
#: A string that names a time zone: it begins with a letter, or is an offset such as ``+05:30``.
_ZONE: Final = re.compile(r"[A-Za-z].*|[+-]\d{1,2}(?::?\d\d)?", re.DOTALL)
_INTEGER: Final = re.compile(INTEGER_PATTERN)
_DATE: Final = re.compile(r"\d{4}-\d")
#: Stands for an optional argument that was not given.
ABSENT: Final = Literal(None, UNDEFINED)


def analyze_bucket_call(a: ExpressionAnalyzer, name: str, node: tree.Function) -> Expression:
    """Analyze a call of one of ``BUCKET_CALLS``."""
    if name == "time_bucket":
        return _analyze_time_bucket(a, node)
    if "window" not in a.allows and a.clause not in ("GROUP BY", "a window function"):
        raise UnsupportedFeature(f"{name} cannot be used in {a.clause}")
    a.context.fills_gaps = True
    if name == "time_bucket_gapfill":
        return _analyze_gapfill(a, node)
    return _analyze_locf(a, node) if name == "locf" else _analyze_interpolate(a, node)


def name_arguments(
    node: tree.Function, positional: Sequence[str], *, required: int, others: Sequence[str] = ()
) -> dict[str, tree.Node]:
    """Return the arguments of a call by name, without optional ones that are written as NULL.

    The first ``required`` names must be given, and ``others`` can only be given by name.
    """
    found: dict[str, tree.Node] = {}
    for index, argument in enumerate(node.arguments):
        name, value = _split_name(argument)
        name = name or (positional[index] if index < len(positional) else "")
        if name in found or name not in (*positional, *others):
            found.clear()
            break
        found[name] = value
    if not found.keys() >= set(positional[:required]):
        valid = ", ".join(positional[:required]) + "".join(
            f" [, {optional}]" for optional in (*positional[required:], *others)
        )
        raise FunctionUnknown(f"Invalid arguments in a call of {node.name[-1]}. Valid arguments: ({valid})")
    return {k: v for k, v in found.items() if k in positional[:required] or not isinstance(v, tree.NullLiteral)}


def _split_name(argument: tree.Node) -> tuple[str, tree.Node]:
    """Return the name of an argument, which is empty if it is given by position, and its value."""
    match argument:
        case tree.Binary("=>", tree.Name((name,)), value):
            return name, value
    return "", argument


def _analyze_time_bucket(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze ``time_bucket``. The type of its third argument says whether that is a zone, an origin or an offset."""
    order = ("bucket_width", "ts", "third argument", "origin", "offset")
    named = name_arguments(node, order, required=2, others=("timezone",))
    given = {name: a.analyze(argument) for name, argument in named.items()}
    if (third := given.pop("third argument", None)) is not None:
        role = "offset" if _counts_integers(a, given) else _role_of(third)
        if given.setdefault(role, third) is not third:
            raise FunctionUnknown(f"Invalid arguments in a call of time_bucket: the {role} is given twice")
    return simplify_bucket(a, _build_bucket(a, given, node), node)


def _counts_integers(a: ExpressionAnalyzer, given: dict[str, Expression]) -> bool:
    """Return True if the call puts integers into buckets, as opposed to times.

    In stored SQL a quoted width is a number of seconds, as it was for the versions that may have stored it.
    """
    width = given["bucket_width"]
    is_untyped = width.type == UNDEFINED or (_is_quoted_integer(width) and not a.context.catalog.is_in_stored_sql)
    return width.type.is_integer or (is_untyped and given["ts"].type.is_integer)


def _is_quoted_integer(argument: Expression) -> bool:
    return isinstance(argument, Literal) and argument.type == TEXT and bool(_INTEGER.fullmatch(argument.value or ""))


def _role_of(argument: Expression) -> str:
    """Return the name of the parameter of ``time_bucket`` that an argument in the third position stands for."""
    match argument:
        case Literal(str(text)) if argument.type == TEXT:
            return "timezone" if _ZONE.fullmatch(text) else "origin" if _DATE.match(text) else "offset"
        case _ if argument.type.kind in (TypeKind.TEXT, TypeKind.UNDEFINED):
            return "timezone"
    return "offset" if argument.type.kind == TypeKind.INTERVAL else "origin"


def _build_bucket(a: ExpressionAnalyzer, given: dict[str, Expression], node: tree.Function) -> Call:
    """Build the call of ``time_bucket`` that has all of its arguments, in the order of its signatures."""
    context, width, time = a.context, given["bucket_width"], given["ts"]
    if _counts_integers(a, given):
        is_widened = context.catalog.is_in_stored_sql or is_key_number(context, time)
        if is_widened and time.type.is_numeric and not time.type.is_integer:
            # Stored SQL may have been written for integers. A fraction is in the bucket of its whole part.
            time = Cast(a.call("floor", [time], node), BIGINT)
        is_integer = time.type.is_integer or time.type == UNDEFINED or _is_quoted_integer(time)
        if "origin" in given or "timezone" in given or not is_integer:
            raise FunctionUnknown(
                f"Invalid arguments in: {a.format_node(node)}. An integer width needs an integer to round, and takes "
                "only an offset. Write the width of a time bucket as an interval, such as '5 minutes'"
            )
        if _is_quoted_integer(width):
            context.integer_buckets.add(format_syntax_node(node))
        arguments = [
            cast_to(context, argument, BIGINT) for argument in (width, time, given.get("offset", Literal(0, BIGINT)))
        ]
    else:
        is_ambiguous = time.type.is_integer and width.type == TEXT and not isinstance(width, Literal)
        if is_ambiguous and context.target.has_width_units:
            width = a.call("_width_with_unit", [width], node)
        zone = [cast_to(context, given["timezone"], TEXT)] if "timezone" in given else []
        if time.type.kind not in ((TypeKind.TIMESTAMPTZ,) if zone else DATETIME_KINDS):
            time = cast_to(context, time, TIMESTAMPTZ_MICROS if time.type.has_micros else TIMESTAMPTZ)
        origin: list[Expression] = [] if zone else [Literal(default_origin(time.type.unit), time.type)]
        if "origin" in given:
            is_alike = given["origin"].type.kind == time.type.kind
            origin = [given["origin"] if is_alike else cast_to(context, given["origin"], time.type)]
        offset = to_interval(a, given.get("offset", Literal(intervals.pack(0, 0, 0), INTERVAL)))
        arguments = [to_interval(a, width), time, *origin, offset, *zone]
    bucket = a.call("time_bucket", arguments, node)
    assert isinstance(bucket, Call)
    return bucket


def to_interval(a: ExpressionAnalyzer, argument: Expression) -> Expression:
    """Cast an argument to an interval. That includes a string parameter, which has no implicit cast."""
    is_text = argument.type.kind == TypeKind.TEXT and not isinstance(argument, Literal)
    return Cast(argument, INTERVAL) if is_text else cast_to(a.context, argument, INTERVAL)


def simplify_bucket(a: ExpressionAnalyzer, bucket: Call, node: tree.Node) -> Expression:
    """Return ``date_bin`` for a ``time_bucket`` of fixed, constant width, because scans know how to use that."""
    match bucket.arguments:
        case (Literal(list(width)) as step, time, Literal(int()) as origin, Literal(list(offset))):
            months, days, micros = intervals.unpack(width)
            if time.type.is_timestamp and not months and min(days, micros) >= 0 < days + micros and not any(offset):
                return a.call("date_bin", [step, time, origin], node)
    return bucket


def _analyze_gapfill(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze ``time_bucket_gapfill`` into a placeholder whose arguments are the bucket, the start and the finish."""
    order = ["bucket_width", "ts", "start", "finish", "origin", "offset"]
    positional = [argument for argument in node.arguments[2:] if not _split_name(argument)[0]]
    third = a.analyze(positional[0]) if positional else ABSENT
    has_zone = _is_zone(third, node, len(positional))
    if has_zone:
        order.insert(2, "timezone")
    named = name_arguments(node, order, required=2, others=() if has_zone else ("timezone",))
    given = {
        name: third if positional and argument is positional[0] else a.analyze(argument)
        for name, argument in named.items()
    }
    is_ambiguous = third.type in (TEXT, UNDEFINED) and not isinstance(third, Literal) and len(positional) == 1
    may_have_zone = not _counts_integers(a, given) and given["ts"].type.kind != TypeKind.DATE
    if is_ambiguous and may_have_zone and "timezone" not in given:
        given |= _split_zone_from_start(a, cast_to(a.context, third, TEXT), given["ts"], node)
    bucket = _build_bucket(a, given, node)
    bounds = [cast_to(a.context, given[name], bucket.type) if name in given else ABSENT for name in ("start", "finish")]
    return Call("time_bucket_gapfill", (bucket, *bounds), bucket.type)


def _is_zone(third: Expression, node: tree.Function, positional_count: int) -> bool:
    """Return True if the third argument of ``time_bucket_gapfill`` is certainly a zone, and not the start.

    ``positional_count`` counts the arguments without a name from the third on.
    """
    if isinstance(third, Literal) and third.type == TEXT and third.value is not None:
        return _ZONE.fullmatch(third.value) is not None
    if third.type not in (TEXT, UNDEFINED) or not positional_count:
        return False
    names = [_split_name(argument)[0] for argument in node.arguments]
    is_cast = isinstance(node.arguments[2], tree.CastNode)
    return is_cast or positional_count in (3, 5) or "start" in names


def _split_zone_from_start(
    a: ExpressionAnalyzer, text: Expression, time: Expression, node: tree.Function
) -> dict[str, Expression]:
    """Return the zone and the start for a string that is one of the two, which is known only when the query runs."""
    is_zone = a.call("op_~", [text, Literal(f"^(?:{_ZONE.pattern})$", TEXT)], node)
    default = zone_argument(a.context) if time.type.kind == TypeKind.TIMESTAMP else Literal("UTC", TEXT)
    return {
        "timezone": Case((Branch(is_zone, text),), default, TEXT),
        "start": Case((Branch(is_zone, Literal(None, TEXT)),), text, TEXT),
    }


def _analyze_locf(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze ``locf`` into a placeholder with the value, the value before the range, and whether NULL is a gap."""
    named = name_arguments(node, ("value", "prev", "treat_null_as_missing"), required=1)
    value = default_to_any_json(a.analyze(named["value"]))
    previous = cast_to(a.context, a.analyze(named["prev"]) if "prev" in named else ABSENT, value.type)
    skips_nulls = named.get("treat_null_as_missing", tree.BooleanLiteral(False))
    if not isinstance(skips_nulls, tree.BooleanLiteral):
        raise SQLParseError("The argument treat_null_as_missing of locf must be TRUE or FALSE")
    return Call("locf", (value, previous, Literal(skips_nulls.value, BOOLEAN)), value.type)


def _analyze_interpolate(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze ``interpolate`` into a placeholder with the value and the points before and after the range.

    Each point is two arguments, a time and a value.
    """
    named = name_arguments(node, ("value", "prev", "next"), required=1)
    value = a.analyze(named["value"])
    if not value.type.is_numeric and value.type != UNDEFINED:
        raise FunctionUnknown(
            f"Invalid arguments in: {a.format_node(node)} with ({value.type.name}). It needs a number"
        )
    result: DataType = value.type if value.type.is_integer or value.type.kind == TypeKind.REAL else DOUBLE
    arguments = [_to_double(a, value)]
    for name in ("prev", "next"):
        time, height = map(a.analyze, _split_point(named[name])) if name in named else (ABSENT, ABSENT)
        arguments += [time, _to_double(a, height)]
    return Call("interpolate", (*arguments, cast_to(a.context, value, result)), result)


def _to_double(a: ExpressionAnalyzer, number: Expression) -> Expression:
    return Cast(number, DOUBLE) if number.type.kind == TypeKind.NUMERIC else cast_to(a.context, number, DOUBLE)


def _split_point(point: tree.Node) -> tuple[tree.Node, ...]:
    """Split ``(time, value)``, or a subquery that selects such a row, into the syntax of the time and of the value."""
    match point:
        case tree.RowNode((_, _) as items):
            return items
        case tree.ScalarSubquery(tree.Query(tree.Select((tree.SelectItem(tree.RowNode((_, _) as items)),)) as select)):
            bodies = (replace(select, items=(tree.SelectItem(item),)) for item in items)
            return tuple(tree.ScalarSubquery(replace(point.query, body=body)) for body in bodies)
    raise SQLParseError("prev and next of interpolate must be (time, value), or a subquery that selects such a row")
