"""Analyzes the functions with optional arguments that read the summaries of ``counter_agg`` and ``time_weight``."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.model.plan.expressions import Expression, Literal
from cratepy.sql.analyze.expression.bucket_calls import name_arguments, to_interval
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.parse import tree
from cratepy.types.data_types import DOUBLE, TEXT, TIMESTAMPTZ, array_of

_SUMMARY: Final = array_of(DOUBLE)
_BUCKET: Final = ("start", "interval", "prev", "next")
#: The names of the arguments of each function, as in the TimescaleDB Toolkit.
SUMMARY_CALLS: Final = {
    "interpolated_delta": ("summary", *_BUCKET),
    "interpolated_rate": ("summary", *_BUCKET),
    "interpolated_average": ("tws", *_BUCKET),
    "interpolated_integral": ("tws", *_BUCKET, "unit"),
    "integral": ("tws", "unit"),
}
#: The names of the arguments of the aggregates that build summaries and histograms.
_AGGREGATE_ARGUMENTS: Final = {
    "counter_agg": ("ts", "value"),
    "time_weight": ("method", "ts", "value"),
    "histogram": ("value", "min", "max", "nbuckets"),
}


def order_named_arguments(node: tree.Function) -> tree.Function:
    """Return a call of a built-in function by position, if it is an aggregate whose arguments are given by name."""
    names = _AGGREGATE_ARGUMENTS.get(node.name[-1])
    if names is None or not any(
        isinstance(argument, tree.Binary) and argument.operator == "=>" for argument in node.arguments
    ):
        return node
    named = name_arguments(node, names, required=len(names))
    return replace(node, arguments=tuple(named[name] for name in names))


def analyze_summary_call(a: ExpressionAnalyzer, name: str, node: tree.Function) -> Expression:
    """Analyze a call of one of ``SUMMARY_CALLS`` into that of an internal function, which has all arguments.

    The end of the bucket takes the place of its interval, and is computed in the session's time zone.
    """
    context, names = a.context, SUMMARY_CALLS[name]
    named = name_arguments(node, names, required=3 if "start" in names else 1)
    given = {parameter: a.analyze(argument) for parameter, argument in named.items()}
    arguments = [cast_to(context, given[names[0]], _SUMMARY)]
    if "start" in names:
        start = given["start"] if given["start"].type.is_timestamp else cast_to(context, given["start"], TIMESTAMPTZ)
        arguments += [start, a.call("op_+", [start, to_interval(a, given["interval"])], node)]
        arguments += [
            cast_to(context, given.get(parameter, Literal(None, _SUMMARY)), _SUMMARY) for parameter in ("prev", "next")
        ]
    if "unit" in names:
        arguments.append(cast_to(context, given.get("unit", Literal("second", TEXT)), TEXT))
    return a.call(f"_{name}", arguments, node)
