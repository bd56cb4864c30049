"""Finds decimal types for numerics whose size follows from their constants, so that the engine can add them up.

``price / 2`` and ``round(price / rate, 2)`` are numerics of unknown size, and stay so in plans and in stored results.
But the first is ``price * 0.5``, and the second has two places. As decimals they are summed several times faster.

The *engine* is DataFusion. A numeric of unknown size (``NUMERIC``) is a text there, and a *decimal* is a number with a
fixed count of digits. ``bounded_numeric(5, 2)`` is the decimal type with five digits, of which two are *places* after
the point. ``_postgres_divide`` is the division that rounds as PostgreSQL does.
"""

from __future__ import annotations

import decimal
from typing import Final

from cratepy.functions.scalar.numbers.arithmetic import QUOTIENT_DIGITS
from cratepy.functions.scalar.numbers.division import QUOTIENT_DIGITS_MIN
from cratepy.model.plan.expressions import Branch, Call, Case, Cast, Expression, Literal
from cratepy.model.plan.walk import has_columns
from cratepy.types.data_types import NUMERIC, bounded_numeric, decimal_digits, numeric_of
from cratepy.types.numeric_bounds import bounded_result
from cratepy.types.values import DECIMAL_CONTEXT, EXACT_CONTEXT, numeric_text

#: For each kind of division, the number of digits up to which it rounds no quotient.
_EXACT_DIGITS: Final = {"op_/": QUOTIENT_DIGITS, "_postgres_divide": QUOTIENT_DIGITS_MIN}


class _UnknownSize(Exception):
    """No decimal type is known to hold a part of the expression."""


def rewrite_as_decimal(expression: Expression) -> Expression | None:
    """Return an expression of a decimal type with the same values and errors in the engine, or None."""
    try:
        return _rewrite(expression)
    except _UnknownSize:
        return None


def _digits(expression: Expression) -> tuple[int, int]:
    """Return the digits before and after the point of an expression's type."""
    if (digits := decimal_digits(expression.type)) is None:
        raise _UnknownSize
    return digits[0] - digits[1], digits[1]


def _rewrite(expression: Expression) -> Expression:
    """Return the expression with a decimal or an integer type, or raise _UnknownSize."""
    found = _rewrite_numeric(expression) if expression.type == NUMERIC else expression
    if decimal_digits(found.type) is None:
        raise _UnknownSize
    return found


def _rewrite_numeric(expression: Expression) -> Expression:
    """Return a numeric of unknown size as a decimal. If no rule applies, return it unchanged or raise _UnknownSize."""
    match expression:
        case Literal(value):
            return Literal(value, numeric_of(value or "0"))
        case Cast(argument, is_try=False):
            whole, places = _digits(inner := _rewrite(argument))
            return Cast(inner, bounded_numeric(whole + places, places))
        case _ if not has_columns(expression):
            return expression  # It is evaluated in Python, which does not round a result to the scale of its type.
        case Case(branches, default):
            values = [_rewrite(value) for value in (*(branch.value for branch in branches), default)]
            # All branches get one type, with the most digits that any has before the point, and the most after it.
            whole, places = (max(counts) for counts in zip(*map(_digits, values), strict=True))
            *casts, last = (Cast(value, bounded_numeric(whole + places, places)) for value in values)
            return Case(tuple(map(Branch, (branch.condition for branch in branches), casts)), last, last.type)
        case Call("op_+" | "op_-" | "op_*" | "op_negate" | "abs" as name, arguments):
            return _build_call(name, *map(_rewrite, arguments))
        case Call(name, (dividend, Literal(str(divisor)), *_)) if name in _EXACT_DIGITS:
            # x / 4 becomes x * 0.25, unless that has so many digits that the division would have rounded it.
            product = _build_call("op_*", _rewrite(dividend), _find_reciprocal(decimal.Decimal(divisor)))
            return product if sum(_digits(product)) <= _EXACT_DIGITS[name] else expression
        case Call("round", (Call(name, operands), Literal(int(places)))) if name in _EXACT_DIGITS and places >= 0:
            # round(x / y, 2) becomes a division whose type has two places, because our division rounds half up to the
            # places of its type, just as round does. A divisor with n places is at least 10**-n, so the quotient has at
            # most n more digits before the point than the dividend. One more is for the carry of rounding.
            dividend, denominator = map(_rewrite, operands[:2])
            whole = _digits(dividend)[0] + _digits(denominator)[1] + 1
            return Call(name, (dividend, denominator, *operands[2:]), bounded_numeric(whole + places, places))
        case Call("round" | "trunc" as name, (argument, Literal(int(places)) as given)) if places >= 0:
            inner = _rewrite(argument)
            # Rounding may add one digit before the point, as from 9.99 to 10.0.
            return Call(name, (inner, given), bounded_numeric(_digits(inner)[0] + 1 + places, places))
    return expression


def _build_call(name: str, *arguments: Expression) -> Call:
    return Call(name, arguments, bounded_result(name, [argument.type for argument in arguments], NUMERIC))


def _find_reciprocal(number: decimal.Decimal) -> Literal:
    """Return the exact reciprocal of a number such as 2 or 1000. Raise _UnknownSize for one such as 3 or 0."""
    if not number or abs(number.adjusted()) > QUOTIENT_DIGITS:
        raise _UnknownSize
    if EXACT_CONTEXT.multiply(reciprocal := DECIMAL_CONTEXT.divide(1, number), number) != 1:
        raise _UnknownSize
    return Literal(text := numeric_text(reciprocal), numeric_of(text))
