"""Adapts comparisons to the engine's operators, which treat NaN, unbounded numerics and NULL differently from ours.

The *engine* is DataFusion. It compares NaNs by their bits, whereas all NaNs are equal in SQL. ``canonicalize_nan``
gives all NaNs the same bits, and ``comparison_key`` does so for all equal values, including -0.0 and 0.0. An
*unbounded* numeric (``NUMERIC``) is held as a text, which the engine cannot compare as a number. A *decimal* has a
known number of digits, and the engine can.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Final

from cratepy.execution.engine.rendering.context import RenderContext, opaque
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.scalar.comparison_keys import canonicalize_nan, comparison_key
from cratepy.functions.scalar.engine_casts import arrow_cast
from cratepy.functions.scalar.operators import array_depth, flatten_levels
from cratepy.model.plan.expressions import (
    Call,
    Cast,
    Column,
    Expression,
    Literal,
)
from cratepy.model.plan.walk import has_columns
from cratepy.plan_analysis.volatility import is_constant
from cratepy.types.arrow import is_text
from cratepy.types.cast_rules import common_type
from cratepy.types.data_types import (
    NUMERIC,
    TypeKind,
    decimal_digits,
    numeric_of,
    with_element,
)

COMPARISON_SYMBOLS: Final = frozenset({"=", "<>", "<", "<=", ">", ">="})
EQUALITIES: Final = frozenset({"op_=", "op_<>"})
NULL_SAFE_COMPARISONS: Final = frozenset({"op_is_distinct_from", "op_is_not_distinct_from"})
#: The comparisons whose operands may be adapted here, including ``= ANY`` and ``< ALL``.
DECIMAL_COMPARISONS: Final = frozenset(
    {
        "op_is_distinct_from",
        *(f"op_{quantifier}{symbol}" for quantifier in ("", "any_", "all_") for symbol in COMPARISON_SYMBOLS),
    }
)


def comparison_operands(call: Call) -> Sequence[Expression]:
    """Return a call's arguments, with the floats of a comparison normalized to compare as they do in SQL.

    This is for calls that use the engine's own operators. The arguments of other calls are returned unchanged.
    """
    if call.function not in DECIMAL_COMPARISONS and call.function not in NULL_SAFE_COMPARISONS:
        return call.arguments
    is_equality = call.function in EQUALITIES or call.function in NULL_SAFE_COMPARISONS
    # The engine's operators take -0.0 and 0.0 for equal, but its merge joins do not. An equality with columns on both
    # sides may become a join key, so it needs full comparison keys, as one of composite values does.
    if is_equality and (call.arguments[0].type.kind == TypeKind.COMPOSITE or all(map(has_columns, call.arguments))):
        return list(map(comparison_key, call.arguments))
    # Only NaN differs from itself, so this looks for a literal that is not NaN.
    if is_equality and any(
        isinstance(argument, Literal) and argument.value == argument.value for argument in call.arguments
    ):
        return call.arguments  # No NaN equals a constant that is not NaN.
    return list(map(canonicalize_nan, call.arguments))


def as_decimals(operands: tuple[Expression, ...], ctx: RenderContext) -> tuple[Expression, ...]:
    """Cast a decimal, and the constant unbounded numerics that it is compared with, to a decimal type that holds all.

    The constants are usually parameters, and may be arrays. Return the operands unchanged if there is no such type.
    """
    if operands[0].type != NUMERIC:
        return operands
    varying = [argument for argument in operands if not is_constant(argument)]
    if len(varying) != 1:
        return operands
    (cast,) = varying
    # The varying operand must be a decimal or an integer that was widened for the comparison, as `price` is in
    # `CAST(price AS numeric) > $1`.
    if not isinstance(cast, Cast) or cast.type != NUMERIC or decimal_digits(target := cast.argument.type) is None:
        return operands
    values = [
        None if argument is cast else evaluate_expression(argument, NO_COLUMNS, ctx.context) for argument in operands
    ]
    # Widen the type until it holds every constant: numeric(5, 2) and 0.125 need six digits, with three after the point.
    for operand, value in zip(operands, values, strict=True):
        numbers = [] if value is None else flatten_levels([value], array_depth(operand.type))
        target = functools.reduce(common_type, {numeric_of(text) for text in numbers if text is not None}, target)
    if target.kind != TypeKind.NUMERIC or decimal_digits(target) is None:
        return operands
    pairs = zip(operands, values, strict=True)
    sides = (cast.argument if argument is cast else Literal(value, argument.type) for argument, value in pairs)
    return tuple(Cast(side, with_element(side.type, target), is_implicit=True) for side in sides)


def render_null_safe(expression: Call, arguments: Sequence[str], template: str) -> str:
    """Render ``IS [NOT] DISTINCT FROM`` so that the engine does not use its own operator as a join key.

    A join on the engine's ``IS NOT DISTINCT FROM`` treats NULLs as equal in all its equalities, including those pushed
    into it later from an enclosing WHERE. Two columns are therefore compared by equalities of values that are never
    NULL.
    """
    left, right = expression.arguments
    are_columns = isinstance(left, Column) and isinstance(right, Column)
    if expression.function == "op_is_distinct_from" or not are_columns or left.type.kind == TypeKind.UNDEFINED:
        return opaque(template.format(*arguments))
    nothing = arrow_cast("''" if is_text(left.type) else "0", left.type)
    values = " = ".join(f"coalesce({argument}, {nothing})" for argument in arguments)
    return f"({values} AND ({arguments[0]} IS NULL) = ({arguments[1]} IS NULL))"
