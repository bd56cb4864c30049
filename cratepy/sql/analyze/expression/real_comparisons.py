"""Reads a constant that is compared with a ``real`` as a real, if it then prints the same. CrateDB does so.

A real stores 19.99 as 19.9899997711…, so ``price = 19.99`` would find nothing if both were compared as doubles. To
*narrow* the constant is to replace it by 19.9899997711… too.

The constant stays a double and only takes the value of that real. One plan therefore serves every value of a parameter,
and a list may mix numbers that a real holds with others.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from cratepy.functions.scalar.numbers.narrowing import NARROW_TO_REAL, narrow_to_real
from cratepy.model.plan.expressions import Call, Expression, Literal, Parameter
from cratepy.model.plan.walk import has_columns
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.types.data_types import (
    BIGINT,
    DOUBLE,
    INTEGER,
    REAL,
    TEXT,
    UNDEFINED,
    DataType,
    TypeKind,
    innermost,
    with_element,
)


def narrow_beside_reals(context: Context, operand: Expression, *others: Expression) -> list[Expression]:
    """Return an operand and those that it is compared with, each of which may be an array, with narrowed constants."""
    if context.is_postgres:
        return [operand, *others]
    if innermost(operand.type) == REAL:  # price IN (19.99, 5)
        return [operand, *_narrow_list(context, others)]
    not_reals = [other for other in others if innermost(other.type) != REAL]
    if not not_reals:  # 19.99 = price
        return [_narrow_constant(context, operand), *others]
    if len(not_reals) < len(others) and all(map(_is_constant_number, (operand, *not_reals))):
        # In "19.99 IN (price, 19.99)", both constants are narrowed, so that they stay equal.
        return list(_narrow_list(context, (operand, *others)))
    if innermost(operand.type).fields:  # item = {price = 19.99}
        first = _narrow_object(context, operand, others[0].type) if len(others) == 1 else operand
        return [first, *(_narrow_object(context, other, operand.type) for other in others)]
    return [operand, *others]


def _is_constant_number(operand: Expression) -> bool:
    """Return True for a double, an integer or a NULL that is the same for all rows."""
    is_number = operand.type in (DOUBLE, INTEGER, BIGINT, UNDEFINED)
    return is_number and not has_columns(operand) and not is_volatile(operand)


def _narrow_list(context: Context, items: Sequence[Expression]) -> Sequence[Expression]:
    """Narrow the constants that a real is compared with in one common type."""
    kinds = {item.type.kind for item in items}
    if TypeKind.NUMERIC in kinds and not any(item.type == DOUBLE and not isinstance(item, Literal) for item in items):
        return items  # All become numerics, for which the real is read as it prints.
    narrowed = []
    for item in items:
        is_untyped = isinstance(item, Literal | Parameter) and item.type in (TEXT, UNDEFINED)
        # In "price IN (0.5, '19.99', $1)", the first item makes doubles of the others.
        typed = cast_to(context, item, DOUBLE) if is_untyped and TypeKind.DOUBLE in kinds else item
        narrowed.append(_narrow_constant(context, typed))
    return narrowed


def _narrow_object(context: Context, operand: Expression, other: DataType) -> Expression:
    """Narrow those keys of a literal object that are reals in the ``other`` type."""
    if not isinstance(operand, Literal):
        return operand
    value = _narrow_keys(operand.value, innermost(other))
    if value == operand.value or not context.follows_revised_rule(kept_from=Stored.VIEW, revision=2):
        return operand
    return replace(operand, value=value)


def _narrow_keys(value: Any, other: DataType) -> Any:
    if isinstance(value, list):
        return [_narrow_keys(element, other) for element in value]
    if isinstance(value, dict):
        return {key: _narrow_keys(part, innermost(other.field(key) or UNDEFINED)) for key, part in value.items()}
    return narrow_to_real(value) if other == REAL and isinstance(value, float) else value


def _narrow_constant(context: Context, operand: Expression) -> Expression:
    """Narrow a number that is the same for all rows. Return any other operand unchanged."""
    # Integers count too: 1e12 is no real, but one prints as it.
    if innermost(operand.type) not in (DOUBLE, INTEGER, BIGINT) or has_columns(operand) or is_volatile(operand):
        return operand
    double = cast_to(context, operand, with_element(operand.type, DOUBLE))
    narrowed: Expression
    if isinstance(operand, Literal) and isinstance(double, Literal):
        narrowed = Literal(narrow_to_real(double.value), double.type)
        has_more_digits = operand.written is not None or operand.value != double.value
        if has_more_digits or narrowed.value == double.value:
            return operand
    elif context.target.revision >= 2:  # price = $1 is narrowed when it runs, if all nodes have the function.
        narrowed = Call(NARROW_TO_REAL, (double,), double.type)
    else:
        return operand
    # Stored SQL from before this rule, such as an older view, keeps its results.
    return narrowed if context.follows_revised_rule(kept_from=Stored.VIEW, revision=2) else operand
