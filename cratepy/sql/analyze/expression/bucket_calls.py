"""Analyzes calls of ``time_bucket``, ``time_bucket_gapfill``, ``locf`` and ``interpolate``.

They follow TimescaleDB, so their optional arguments may be given by position or as ``name => value``. The last three
become placeholder calls, which :mod:`cratepy.sql.analyze.query.gap_filling` replaces once the query is grouped.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.errors import FunctionUnknown, SQLParseError, UnsupportedFeature
from cratepy.functions.time_series.buckets import default_origin
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal
from cratepy.model.plan.walk import has_columns
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.analyze.expression.coercion import cast_to, default_to_any_json
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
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
_DATE: Final = re.compile(r"\d{4}-\d")
#: Stands for an optional argument that was not given.
ABSENT: Final = Literal(None, UNDEFINED)


def analyze_bucket_call(a: ExpressionAnalyzer, name: str, node: tree.Function) -> Expression:
    """Analyze a call of one of ``BUCKET_CALLS``."""
    if name == "time_bucket":
        return _analyze_time_bucket(a, node)
    if "window" not in a.allows and a.clause not in ("GROUP BY", "a window function"):
        raise UnsupportedFeature(f"{name} cannot be used in {a.clause}")
    a.context.require(Capability.ADDED_FUNCTIONS, f"The function {name}")
    a.context.fills_gaps = True
    if name == "time_bucket_gapfill":
        return _analyze_gapfill(a, node)
    return _analyze_locf(a, node) if name == "locf" else _analyze_interpolate(a, node)


def _name_arguments(
    node: tree.Function, positional: Sequence[str], *, required: int, others: Sequence[str] = ()
) -> dict[str, tree.Node]:
    """Return the arguments of a call by name, without optional ones that are written as NULL.

    The first ``required`` names must be given, and ``others`` can only be given by name.
    """
    found: dict[str, tree.Node] = {}
    for index, argument in enumerate(node.arguments):
        match argument:
            case tree.Binary("=>", tree.Name((name,)), value):
                pass
            case _:
                name, value = positional[index] if index < len(positional) else "", argument
        if name in found or name not in (*positional, *others):
            found.clear()
            break
        found[name] = value
    if not found.keys() >= set(positional[:required]):
        valid = ", ".join(positional[:required]) + "".join(f" [, {one}]" for one in (*positional[required:], *others))
        raise FunctionUnknown(f"Invalid arguments in a call of {node.name[-1]}. Valid arguments: ({valid})")
    return {k: v for k, v in found.items() if k in positional[:required] or not isinstance(v, tree.NullLiteral)}


def _analyze_time_bucket(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze ``time_bucket``. The type of its third argument says whether that is a zone, an origin or an offset."""
    order = ("bucket_width", "ts", "third argument", "origin", "offset")
    named = _name_arguments(node, order, required=2, others=("timezone",))
    given = {name: a.analyze(argument) for name, argument in named.items()}
    if (third := given.pop("third argument", None)) is not None:
        role = "offset" if _counts_integers(given) else _role_of(third)
        if given.setdefault(role, third) is not third:
            raise FunctionUnknown(f"Invalid arguments in a call of time_bucket: the {role} is given twice")
    return simplify_bucket(a, _build_bucket(a, given, node), node)


def _counts_integers(given: dict[str, Expression]) -> bool:
    """Return True if the call puts integers into buckets, as opposed to times."""
    width = given["bucket_width"].type
    return width.is_integer or (width == UNDEFINED and given["ts"].type.is_integer)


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
    if _counts_integers(given):
        if "origin" in given or "timezone" in given or not (time.type.is_integer or time.type == UNDEFINED):
            raise FunctionUnknown(
                f"Invalid arguments in: {a.format_node(node)}. An integer width needs an integer to round, and takes "
                "only an offset. Write the width of a time bucket as an interval, such as '5 minutes'"
            )
        arguments = [cast_to(context, one, BIGINT) for one in (width, time, given.get("offset", Literal(0, BIGINT)))]
    else:
        zone = [cast_to(context, given["timezone"], TEXT)] if "timezone" in given else []
        if time.type.kind not in ((TypeKind.TIMESTAMPTZ,) if zone else DATETIME_KINDS):
            time = cast_to(context, time, TIMESTAMPTZ_MICROS if time.type.has_micros else TIMESTAMPTZ)
        origin: list[Expression] = [] if zone else [Literal(default_origin(time.type.unit), time.type)]
        if "origin" in given:
            is_alike = given["origin"].type.kind == time.type.kind
            origin = [given["origin"] if is_alike else cast_to(context, given["origin"], time.type)]
        offset = _to_interval(a, given.get("offset", Literal(intervals.pack(0, 0, 0), INTERVAL)))
        arguments = [_to_interval(a, width), time, *origin, offset, *zone]
    bucket = a.call("time_bucket", arguments, node)
    assert isinstance(bucket, Call)
    return bucket


def _to_interval(a: ExpressionAnalyzer, argument: Expression) -> Expression:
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
    order = ["bucket_width", "ts", "start", "finish"]
    match node.arguments[2:]:
        case (tree.StringLiteral(text), *_) if _ZONE.fullmatch(text):
            order.insert(2, "timezone")
        case (tree.CastNode(type=tree.TypeName(name="text")), *_) | (_, _, _):
            order.insert(2, "timezone")
    named = _name_arguments(node, order, required=2, others=() if "timezone" in order else ("timezone",))
    given = {name: a.analyze(argument) for name, argument in named.items()}
    bucket = _build_bucket(a, given, node)
    bounds = [cast_to(a.context, given[name], bucket.type) if name in given else ABSENT for name in order[-2:]]
    if any(map(has_columns, (bucket.arguments[0], *bucket.arguments[2:], *bounds))):
        raise SQLParseError(
            "The bucket width, time zone, start and finish of time_bucket_gapfill cannot use columns or subqueries"
        )
    return Call("time_bucket_gapfill", (bucket, *bounds), bucket.type)


def _analyze_locf(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze ``locf`` into a placeholder with the value, the value before the range, and whether NULL is a gap."""
    named = _name_arguments(node, ("value", "prev", "treat_null_as_missing"), required=1)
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
    named = _name_arguments(node, ("value", "prev", "next"), required=1)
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
