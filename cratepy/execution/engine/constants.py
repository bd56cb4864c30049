"""Evaluates expressions that refer to no column, and folds constants while a statement is compiled.

This runs in Python and takes microseconds; the vectorized engine is not started. Errors in folded constants belong to
CrateDB's SQLParseException family: an overflow is NumericOverflow, and a failed cast quotes the literal as it was
written.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from cratepy.errors import (
    CircuitBreaking,
    ConversionError,
    CrateError,
    DivisionByZero,
    Fault,
    NumericOverflow,
    RowDivisionByZero,
    RowOverflow,
    ValueConversionError,
)
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.registry import SCALARS
from cratepy.limits import KIB
from cratepy.model.plan.expressions import Call, Case, Cast, Expression, Literal, Parameter
from cratepy.model.plan.plans import NO_STATEMENT, StatementContext
from cratepy.model.plan.walk import child_expressions, has_columns, map_child_expressions, replace_subexpressions
from cratepy.plan_analysis.volatility import is_foldable
from cratepy.resources.work_budget import leave_event_loop, spend_steps
from cratepy.types.arrow import is_text
from cratepy.types.casts import convert
from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.literal_format import literal_text, type_text
from cratepy.types.memory_checks import row_bytes_max
from cratepy.types.value_sizes import value_bytes

#: The largest result of constant folding. A larger constant stays in the plan as an expression.
FOLDED_BYTES_MAX: Final = 64 * KIB


def compute_constants(expressions: Sequence[Expression], context: StatementContext) -> list[Any]:
    """Evaluate expressions that refer to no column, and return their SQL values.

    Raise CrateError on failure. A failed cast raises the same error as it would for a row's value.
    """
    found: list[Any] = []
    taken = 0
    for expression in expressions:
        if type(expression) is Parameter:
            found.append(context.parameters[expression.index])
        elif type(expression) is Literal:
            found.append(expression.value)
        else:
            found.append(evaluate_expression(expression, NO_COLUMNS, context))
            taken += value_bytes(found[-1])
            if taken > row_bytes_max():
                raise CircuitBreaking(f"Constants take more than the limit of {row_bytes_max()} bytes")
    return found


def fold(expressions: Sequence[Expression]) -> list[Expression]:
    """Replace deterministic constant subexpressions with literals, except those whose values are too large.

    Raise errors of the SQLParseException family. Branches of CASE and later arguments of COALESCE, AND and OR may never
    be evaluated, so an error in them is deferred to the rows that reach them.
    """
    return [_fold_expression(expression, {}) for expression in expressions]


#: The values that are too large to stay in a plan, by the id of their expression, which is kept alive with them.
_LargeValues = dict[int, tuple[Expression, Literal]]
#: Functions that may leave some of their arguments unevaluated.
_LAZY: Final = frozenset({"coalesce", "op_and", "op_or", "if"})
#: Functions whose result is about as large as their arguments. Any other would raise if its result were too large.
_NOT_ENLARGING: Final = {declaration.name for declaration in SCALARS if not declaration.can_raise} | {
    "_array",
    "_map",
    "_row",
}
#: The bytes of a constant that count as one step of the compilation.
_BYTES_PER_STEP: Final = 256


def _fold_expression(expression: Expression, large: _LargeValues) -> Expression:
    """Fold the constant parts of one expression.

    A value that is too large for the plan is recorded in ``large`` instead.
    """
    if isinstance(expression, Literal):
        return expression
    is_lazy = isinstance(expression, Case) or (isinstance(expression, Call) and expression.function in _LAZY)
    fold_part = _try_fold if is_lazy else _fold_expression
    expression = map_child_expressions(expression, lambda part: fold_part(part, large))
    if has_columns(expression) or not is_foldable(expression):
        for part in child_expressions(expression) if large else ():
            large.pop(id(part), None)
        return expression
    if isinstance(expression, Call) and expression.function not in _NOT_ENLARGING and _may_be_large(expression.type):
        leave_event_loop()
    is_padded = isinstance(expression, Cast) and _has_large_padding(expression.type)
    if is_padded:
        leave_event_loop()
    try:
        is_plain_cast = isinstance(expression, Cast) and not expression.is_try and not is_padded
        if is_plain_cast and isinstance(expression, Cast) and isinstance(expression.argument, Literal):
            return Literal(_cast_literal(expression, expression.argument), expression.type)
        known = (
            replace_subexpressions(expression, lambda part: large.pop(id(part), (part, None))[1])
            if large
            else expression
        )
        value = Literal(evaluate_expression(known, NO_COLUMNS, NO_STATEMENT), expression.type)
    except CrateError as error:
        raise to_constant_error(error) from error
    size_bytes = value_bytes(value.value)
    spend_steps(4 + size_bytes // _BYTES_PER_STEP)
    if size_bytes <= FOLDED_BYTES_MAX:
        return value
    large[id(expression)] = (expression, value)  # Plans are cached, so they must stay small.
    return expression


def _may_be_large(data_type: DataType) -> bool:
    """Return True for array, numeric and string types, whose values have no fixed size."""
    return data_type.kind in (TypeKind.ARRAY, TypeKind.NUMERIC) or is_text(data_type)


def _has_large_padding(data_type: DataType) -> bool:
    """Return True if a cast to this type pads its value beyond the size limit for folded constants."""
    leaf = innermost(data_type)
    return leaf.kind in (TypeKind.CHARACTER, TypeKind.BIT) and (leaf.length or 0) > FOLDED_BYTES_MAX


def _try_fold(expression: Expression, large: _LargeValues) -> Expression:
    """Fold an expression that may never be evaluated, returning it unchanged if folding fails.

    A malformed literal in an implicit cast still raises.
    """
    if isinstance(expression, Cast) and expression.is_implicit and isinstance(expression.argument, Literal):
        return _fold_expression(expression, large)
    try:
        return _fold_expression(expression, large)
    except CrateError:
        return expression


def _cast_literal(expression: Cast, argument: Literal) -> Any:
    """Return the literal's value cast to the target type. A conversion error quotes the literal."""
    try:
        return convert(argument.value, argument.type, expression.type, is_implicit=expression.is_implicit)
    except ValueConversionError as error:
        if error.fault is not Fault.INVALID_VALUE or expression.type.kind == TypeKind.OBJECT:
            raise
        shown = literal_text(argument.value, argument.type)
        source = type_text(argument.type)
        raise ConversionError(f"Cannot cast `{shown}` of type `{source}` to type `{expression.type.name}`") from error


def to_constant_error(error: CrateError) -> CrateError:
    """Convert an error for a row's value into the corresponding compile-time error for a constant."""
    match error:
        case RowDivisionByZero():
            return DivisionByZero(error.message)
        case RowOverflow():
            return NumericOverflow(error.message)
        case ValueConversionError():
            return ConversionError(error.message)
    return error
