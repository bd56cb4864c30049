"""Analyzes ``extract`` and ``date_part``.

Most fields are functions named ``extract_<field>``. The others, and the fields of the types that those functions do not
take, are computed from them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from cratepy.errors import FunctionUnknown, SQLParseError
from cratepy.functions import registry
from cratepy.functions.scalar.time.datetimes import find_field
from cratepy.model.plan.expressions import Branch, Call, Case, Expression, Literal, strip_casts
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.session_zone import build_cast, with_timestamp_kind
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.sql.analyze.expression.time_calls import time_as_interval
from cratepy.sql.parse import tree
from cratepy.types.data_types import (
    BOOLEAN,
    DOUBLE,
    INTEGER,
    INTERVAL,
    TEXT,
    TIME,
    TIMESTAMPTZ,
    TIMETZ,
    TypeKind,
    array_of,
)
from cratepy.types.temporal import JULIAN_EPOCH

if TYPE_CHECKING:
    from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer

#: The fields that ``date_part`` can choose from while the statement runs.
_FIELDS: Final = (
    "millennium", "century", "decade", "year", "isoyear", "quarter", "month", "week", "day", "dow", "isodow", "doy",
    "hour", "minute", "second", "millisecond", "microsecond", "epoch", "julian", "timezone", "timezone_hour",
    "timezone_minute",
)  # fmt: skip
_YEARS: Final = {"decade": 10, "century": 100, "millennium": 1000}
_DAY_S: Final = 86_400.0


def analyze_extract(a: ExpressionAnalyzer, written: str, operand: tree.Node, node: tree.Function) -> Expression:
    """Analyze ``extract(field FROM operand)``. Raise SQLParseError if there is no such field."""
    field = find_field(written)
    if field != "julian" and not registry.is_scalar(f"extract_{field}"):
        raise SQLParseError(f"'{written}' is not a valid EXTRACT field")
    return _build_field(a, field, _analyze_time(a, operand), node)


def analyze_date_part(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Analyze ``date_part(field, operand)``. The result is a double if the field is not a constant."""
    written, operand = node.arguments
    field = a.analyze(written)
    if isinstance(constant := strip_casts(field), Literal) and isinstance(constant.value, str):
        return analyze_extract(a, constant.value, operand, node)
    a.context.require("date_part with a field that is not a constant")

    def choose(shared: Sequence[Expression]) -> Expression:
        values: dict[str, Expression] = {}
        for name in _FIELDS:
            with contextlib.suppress(FunctionUnknown):
                values[name] = cast_to(a.context, _build_field(a, name, shared[1], node), DOUBLE)
        if not values:
            raise FunctionUnknown(f"Invalid arguments in: {a.format_node(node)}. date_part takes a time or an interval")
        chosen = Call("_time_field", (shared[0], Literal(list(values), array_of(TEXT))), TEXT)
        branches = (
            Branch(Call("op_=", (chosen, Literal(name, TEXT)), BOOLEAN), value) for name, value in values.items()
        )
        return Case(tuple(branches), Literal(None, DOUBLE), DOUBLE)

    return share_operands([cast_to(a.context, field, TEXT), _analyze_time(a, operand)], choose, uses=len(_FIELDS))


def _analyze_time(a: ExpressionAnalyzer, operand: tree.Node) -> Expression:
    """Analyze the operand, and read a string as a timestamp."""
    value = a.analyze(operand)
    return cast_to(a.context, value, TIMESTAMPTZ) if value.type.kind in (TypeKind.TEXT, TypeKind.UNDEFINED) else value


def _build_field(a: ExpressionAnalyzer, field: str, value: Expression, node: tree.Function) -> Expression:
    """Return the expression for a field of a value. Raise FunctionUnknown if its type has no such field."""

    def call(name: str, *arguments: Expression) -> Expression:
        return a.call(name, list(arguments), node)

    def as_result(whole: Expression) -> Expression:
        return cast_to(a.context, whole, DOUBLE) if a.context.is_postgres else whole

    def count(name: str) -> Expression:
        return cast_to(a.context, call(f"extract_{name}", value), INTEGER)

    if value.type == TIMETZ:
        offset = call("_timetz_offset", value) if field.startswith("timezone") else None
        if offset is not None and field == "timezone_minute":
            return as_result(call("op_%", call("op_/", offset, Literal(60, INTEGER)), Literal(60, INTEGER)))
        if offset is not None:
            return as_result(offset if field == "timezone" else call("op_/", offset, Literal(3600, INTEGER)))

        def from_local_time(shared: Sequence[Expression]) -> Expression:
            local = _build_field(a, field, build_cast(a.context, shared[0], TIME), node)
            return call("op_-", local, call("_timetz_offset", shared[0])) if field == "epoch" else local

        return share_operands([value], from_local_time, uses=2)
    if value.type == TIME and field in ("millisecond", "microsecond"):
        value = time_as_interval(value)
    if value.type == INTERVAL and field in _YEARS:
        return as_result(call("op_/", count("year"), Literal(_YEARS[field], INTEGER)))
    if value.type == INTERVAL and field == "quarter" and a.context.is_postgres:
        return as_result(call("op_+", call("op_/", count("month"), Literal(3, INTEGER)), Literal(1, INTEGER)))
    if field == "julian":
        call("extract_doy", value)  # This raises unless the value has a date.
        local = cast_to(a.context, value, with_timestamp_kind(value.type, TypeKind.TIMESTAMP))
        days = call("op_/", call("extract_epoch", local), Literal(_DAY_S, DOUBLE))
        return call("op_+", days, Literal(float(JULIAN_EPOCH), DOUBLE))
    return call(f"extract_{field}", value)
