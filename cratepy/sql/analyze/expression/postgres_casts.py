"""Gives literals and casts PostgreSQL's meaning, for SQL that is analyzed with ``compatibility = postgres``.

The cast itself keeps CrateDB's meaning, and ``adapt_cast_operand`` changes its operand instead. For example, CrateDB
truncates ``2.7::integer`` to 2, whereas PostgreSQL returns 3, so the cast becomes ``round(2.7)::integer``.
"""

from __future__ import annotations

import re
import sys
from typing import Final

from cratepy.functions.scalar.element_casts import POSTGRES_ELEMENTS
from cratepy.functions.scalar.time.digit_strings import SPELL_DIGITS
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal, Parameter
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.outputs import as_output
from cratepy.types.casts import convert
from cratepy.types.data_types import (
    BOOLEAN,
    CHARACTER_KINDS,
    DATETIME_KINDS,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER,
    NUMERIC,
    TEXT,
    DataType,
    TypeKind,
    innermost,
    numeric_of,
    with_element,
)
from cratepy.types.digit_times import holds_times, spell_digit_times
from cratepy.types.temporal import MICROS

#: A date without separators, which CrateDB reads as milliseconds since 1970.
_COMPACT_DATE: Final = re.compile(r"^([0-9]{4})([0-9]{2})([0-9]{2})$")
_OF_FLOATS: Final = frozenset({TypeKind.GEO_POINT, TypeKind.FLOAT_VECTOR})
_WITH_OWN_TEXT: Final = frozenset({TypeKind.BOOLEAN, TypeKind.INTERVAL, *FLOAT_KINDS})


def decimal_literal(written: str) -> Literal:
    """Return the numeric for a number with a decimal point or an exponent."""
    text = convert(written, TEXT, NUMERIC)
    return Literal(text, numeric_of(text), written)


def decimals_as_doubles(context: Context, expression: Expression) -> Expression:
    """Turn a decimal literal, or an array of them, into doubles, for the features that only CrateDB has.

    Return any other expression unchanged. That includes an integer which is too large for a bigint.
    """
    element = innermost(expression.type)
    if not (context.is_postgres and isinstance(expression, Literal) and element.kind == TypeKind.NUMERIC):
        return expression
    is_large_integer = element.bounds is None or (element.bounds[0] > sys.float_info.dig and not element.bounds[1])
    if expression.written is None and (is_large_integer or element.precision is not None):
        return expression
    doubles = with_element(expression.type, DOUBLE)
    return Literal(convert(expression.value, expression.type, doubles), doubles)


def adapt_cast_operand(context: Context, operand: Expression, target: DataType) -> Expression:
    """Return the operand with which a cast to ``target`` gives PostgreSQL's result."""
    source = operand.type
    if source.element is not None and target.element is not None:
        element = _choose_element(innermost(source), innermost(target))
        if element is not None and context.adopts_revision(3):
            return _apply(context, POSTGRES_ELEMENTS, (operand,), with_element(source, element))
    if target.is_integer and source.kind in FLOAT_KINDS:
        return _apply(context, "_postgres_round", (operand if source == DOUBLE else Cast(operand, DOUBLE),), DOUBLE)
    if target.is_integer and source.kind == TypeKind.NUMERIC:
        return _apply(context, "round", (operand,), NUMERIC) if may_have_fraction(source) else operand
    if target == BOOLEAN and source.is_integer:
        return _apply(context, "op_<>", (operand, Literal(0, source)), BOOLEAN)
    if target.kind in CHARACTER_KINDS and source.kind in _WITH_OWN_TEXT:
        return _apply(context, "_postgres_text", (operand,), TEXT)
    if target.kind in CHARACTER_KINDS and source.kind != TypeKind.TIMESTAMPTZ:
        written = as_output(context, operand)
        return context.fold([written])[0] if written is not operand and isinstance(operand, Literal) else written
    if innermost(source).kind in (*CHARACTER_KINDS, TypeKind.OBJECT) and holds_times(target):
        return _spell_digits(context, operand, target)
    if target.kind in DATETIME_KINDS:
        return decimals_as_doubles(context, operand)
    if innermost(target).kind in _OF_FLOATS and innermost(source).kind == TypeKind.NUMERIC:
        doubles = with_element(source, DOUBLE)
        return decimals_as_doubles(context, operand) if isinstance(operand, Literal) else Cast(operand, doubles)
    return operand


def _choose_element(source: DataType, target: DataType) -> DataType | None:
    """Return the type that the elements of an array get before their cast, or None if CrateDB's cast is right."""
    if target.is_integer and source.kind in FLOAT_KINDS:
        return DOUBLE
    if target.is_integer and source.kind == TypeKind.NUMERIC and may_have_fraction(source):
        return NUMERIC
    if target == BOOLEAN and source.is_integer:
        return BOOLEAN
    return TEXT if target.kind in CHARACTER_KINDS and source.kind in _WITH_OWN_TEXT else None


def round_seconds(context: Context, value: Expression, digits: int) -> Expression:
    """Round a time of day or an interval to the precision that its cast names, unless older nodes could not."""
    if digits >= MICROS.digits or not context.target.has_low_precisions:
        return value
    return Call("_postgres_precision", (value, Literal(digits, INTEGER)), value.type)


def may_have_fraction(numeric: DataType) -> bool:
    """Return True unless all values of a numeric type are whole numbers."""
    if numeric.precision is not None:
        return bool(numeric.scale)
    return numeric.bounds is None or numeric.bounds[1] > 0


def _apply(context: Context, function: str, arguments: tuple[Expression, ...], result: DataType) -> Expression:
    """Return a call of the function, or its value if the first argument is a literal."""
    call = Call(function, arguments, result)
    if isinstance(arguments[0], Literal):
        return context.fold([call])[0]
    if function.startswith("_postgres_"):
        context.require("PostgreSQL's meaning of this expression")
    return call


def _spell_digits(context: Context, operand: Expression, target: DataType) -> Expression:
    """Add separators to strings such as ``'20240107'``, which a cast to a time would read as milliseconds."""
    earlier = _separate_date(operand) if operand.type == TEXT and target.kind in DATETIME_KINDS else operand
    spelled: Expression
    if isinstance(operand, Literal):
        value = spell_digit_times(operand.value, target)
        spelled = (
            operand
            if value == operand.value
            else Literal(
                value,
                with_element(operand.type, TEXT) if innermost(operand.type).kind in CHARACTER_KINDS else operand.type,
            )
        )
    elif innermost(operand.type).kind in CHARACTER_KINDS and context.target.revision >= 1:
        strings = with_element(operand.type, TEXT)
        text = Cast(operand, strings) if innermost(operand.type).kind == TypeKind.CHARACTER else operand
        spelled = Call(SPELL_DIGITS, (text, Literal(None, target)), strings)
    else:
        return earlier
    return spelled if spelled == earlier or context.follows_revised_rule(kept_from=Stored.VIEW) else earlier


def _separate_date(text: Expression) -> Expression:
    """Insert hyphens into a string such as ``20240107``. This is all that stored SQL with the earlier rules does."""
    if isinstance(text, Literal):
        found = _COMPACT_DATE.match(text.value or "")
        return text if found is None else Literal("-".join(found.groups()), TEXT)
    if isinstance(text, Parameter):
        return text
    return Call("regexp_replace", (text, Literal(_COMPACT_DATE.pattern, TEXT), Literal("$1-$2-$3", TEXT)), TEXT)
