"""Builds the expressions that turn values into text or JSON as PostgreSQL does: in the session's time zone, and with
the display scales of their numerics.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from cratepy.functions.scalar.numbers.scales import PAD_NUMBER
from cratepy.functions.scalar.output import FORMAT_OUTPUT, OUTPUT
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.scales import find_scales
from cratepy.types.data_types import FLOAT_KINDS, INTEGER, JSON, TEXT, DataType, TypeKind, innermost, with_element
from cratepy.types.display_scales import with_display_scales
from cratepy.types.postgres_output import has_own_output
from cratepy.types.time_zones import unambiguous_name


def writes_as_postgres(context: Context) -> bool:
    """Return True if values become text by the rules of this module.

    The expressions of a table stay as they were in earlier versions, because keys and partitions may have been computed
    from their texts. So do the rollups of those versions, and all statements while the cluster has older nodes.
    """
    is_possible = context.target.has_postgres_output and not context.catalog.is_in_stored_expression
    return context.is_postgres and context.semantics.has_postgres_output and is_possible


def as_output(context: Context, value: Expression, target: DataType = TEXT) -> Expression:
    """Return a value as text or JSON, or as an array of them. Return it unchanged if the usual conversion is right."""
    if not writes_as_postgres(context) or not _needs_output(context, value):
        return value
    if value.type.kind == TypeKind.NUMERIC and target == TEXT:
        return numeric_as_text(context, value)
    return Call(OUTPUT, (value, *_build_constants(context, [value])), target)


def numeric_as_text(context: Context, number: Expression) -> Expression:
    """Return the text of a numeric with the trailing zeros of its display scale."""
    (scale,) = find_scales(context, number)
    return Call(PAD_NUMBER, (Cast(number, TEXT), *(Literal(digits, INTEGER) for digits in scale)), TEXT)


def as_json(context: Context, value: Expression, *, keeps_array: bool = False) -> Expression:
    """Return an argument of a function that builds JSON, converted first if that function would write it wrongly."""
    kind = innermost(value.type).kind
    if kind in FLOAT_KINDS or (kind == TypeKind.TIMESTAMPTZ and context.zone is None):
        return value
    return as_output(context, value, with_element(value.type, JSON) if keeps_array else JSON)


def adapt_format(context: Context, call: Call) -> Call:
    """Return a call of ``format`` that writes its values as PostgreSQL does."""
    if not writes_as_postgres(context) or not any(_needs_output(context, argument) for argument in call.arguments[1:]):
        return call
    return Call(FORMAT_OUTPUT, (*_build_constants(context, call.arguments[1:]), *call.arguments), TEXT)


def _needs_output(context: Context, value: Expression) -> bool:
    """Return True if the usual conversion would write the value differently, and note that in the context."""
    is_needed = has_own_output(with_display_scales(value.type, iter(find_scales(context, value))))
    context.uses_postgres_output |= is_needed
    return is_needed


def _build_constants(context: Context, values: Sequence[Expression]) -> tuple[Literal, Literal]:
    """Return the arguments that name the session's time zone and the display scales of the values."""
    scales = [scale for value in values for scale in find_scales(context, value)]
    zone = "UTC" if context.zone is None else unambiguous_name(context.zone)
    return Literal(zone, TEXT), Literal(json.dumps(scales), TEXT)
