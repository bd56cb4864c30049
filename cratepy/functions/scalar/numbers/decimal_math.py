"""Computes transcendental functions of decimals to 34 digits, as CrateDB's big-math library does for NUMERIC.

Each function takes and returns :class:`decimal.Decimal`. It works with guard digits and rounds half up once at the end.
"""

from __future__ import annotations

import decimal
import functools
from collections.abc import Callable
from decimal import Decimal
from typing import Final

from cratepy.errors import RowOverflow, SQLParseError
from cratepy.types.values import EXACT_CONTEXT

#: A logarithm or a fractional power uses this many digits of its argument, because its time grows with their cube.
LOGARITHM_DIGITS_MAX: Final = 160

RESULT_DIGITS: Final = 34
_GUARD_DIGITS: Final = 40
_WORK: Final = decimal.Context(
    prec=RESULT_DIGITS + _GUARD_DIGITS, rounding=decimal.ROUND_HALF_EVEN, Emax=200_000, Emin=-200_000
)
_FINAL: Final = decimal.Context(prec=RESULT_DIGITS, rounding=decimal.ROUND_HALF_UP, Emax=200_000, Emin=-200_000)
_ARGUMENT: Final = decimal.Context(prec=LOGARITHM_DIGITS_MAX)
#: Terms of a series; each adds at least half a digit after argument reduction.
_TERMS_MAX: Final = 400


@functools.cache
def pi() -> Decimal:
    """Return pi at working precision, computed with Machin's formula."""
    with decimal.localcontext(_WORK):
        return _machin()


def _machin() -> Decimal:
    """Compute pi by Machin's formula."""
    return _WORK.multiply(Decimal(4), 4 * _arctan_inverse(5) - _arctan_inverse(239))


def _arctan_inverse(number: int) -> Decimal:
    """Return arctan(1 / number) by its Taylor series."""
    total, power, sign = Decimal(0), _WORK.divide(Decimal(1), Decimal(number)), 1
    for term in range(1, _TERMS_MAX, 2):
        total = _WORK.add(total, _WORK.divide(power * sign, Decimal(term)))
        power, sign = _WORK.divide(power, Decimal(number * number)), -sign
    return total


def _sin(value: Decimal) -> Decimal:
    return _series(_reduce_angle(value), start=1)


def _cos(value: Decimal) -> Decimal:
    return _series(_reduce_angle(value), start=0)


def _reduce_angle(value: Decimal) -> Decimal:
    """Reduce an angle to the range from -pi to pi. Raise RowOverflow if it is too large to reduce accurately."""
    if value.adjusted() >= _GUARD_DIGITS:
        raise RowOverflow(f"the angle has more than {_GUARD_DIGITS} digits before the decimal point")
    return _WORK.remainder_near(value, 2 * pi())


def _series(value: Decimal, *, start: int) -> Decimal:
    """Sum the Taylor series of the sine (``start=1``) or the cosine (``start=0``)."""
    square = _WORK.multiply(value, value)
    term = value if start else Decimal(1)
    total = term
    for index in range(start + 1, _TERMS_MAX, 2):
        term = _WORK.divide(_WORK.multiply(-term, square), Decimal(index * (index + 1)))
        total = _WORK.add(total, term)
        if abs(term) < Decimal(10) ** -(RESULT_DIGITS + _GUARD_DIGITS):
            break
    return total


def _tan(value: Decimal) -> Decimal:
    return _WORK.divide(_sin(value), _cos(value))


def _cot(value: Decimal) -> Decimal:
    if value == 0:
        raise SQLParseError("Illegal cot(x) for x = 0")
    return _WORK.divide(_cos(value), _sin(value))


def _atan(value: Decimal) -> Decimal:
    """Return the arctangent, halving the angle first until the series converges quickly."""
    halvings = 0
    while abs(value) > Decimal("0.1"):
        value = _WORK.divide(value, 1 + _WORK.sqrt(1 + _WORK.multiply(value, value)))
        halvings += 1
    square, power, total = _WORK.multiply(value, value), value, value
    for index in range(3, _TERMS_MAX, 2):
        power = _WORK.multiply(-power, square)
        total = _WORK.add(total, _WORK.divide(power, Decimal(index)))
    return total * 2**halvings


def _check_unit_range(value: Decimal) -> None:
    """Raise SQLParseError unless the value is between -1 and 1."""
    if abs(value) > 1:
        raise SQLParseError(f"input value {value} is out of range. Values must be in range of [-1.0, 1.0]")


def _asin(value: Decimal) -> Decimal:
    _check_unit_range(value)
    if abs(value) == 1:
        return pi() / 2 * int(value)
    return _atan(_WORK.divide(value, _WORK.sqrt(1 - _WORK.multiply(value, value))))


def _acos(value: Decimal) -> Decimal:
    _check_unit_range(value)
    return pi() / 2 - _asin(value)


def _atan2(y: Decimal, x: Decimal) -> Decimal:
    if x > 0:
        return _atan(_WORK.divide(y, x))
    if x < 0:
        return _atan(_WORK.divide(y, x)) + (pi() if y >= 0 else -pi())
    if y == 0:
        raise SQLParseError("Illegal atan2(y, x) for x = 0; y = 0")
    return pi() / 2 if y > 0 else -pi() / 2


def _logarithm_error(call: str, value: Decimal) -> SQLParseError:
    """Build the error for the logarithm of a non-positive number. It names the result that a double would give."""
    return SQLParseError(f"{call}: given arguments would result in: '{'NaN' if value < 0 else '-Infinity'}'")


def _ln(value: Decimal) -> Decimal:
    if value <= 0:
        raise _logarithm_error("ln(x)", value)
    if _is_almost_one(value):
        excess = _WORK.subtract(value, 1)
        return _WORK.subtract(excess, _WORK.divide(_WORK.multiply(excess, excess), 2))
    return _WORK.ln(_ARGUMENT.plus(value))


def _is_almost_one(value: Decimal) -> bool:
    """Return True if two terms of the logarithm's series give all digits. Rounding such a value would lose them."""
    return value != 1 and _WORK.subtract(value, 1).adjusted() < -_GUARD_DIGITS


def raise_to_power(base: Decimal, exponent: Decimal, context: decimal.Context) -> Decimal:
    """Return ``context.power(base, exponent)`` for up to 38 digits, quickly even if the arguments are long."""
    is_whole = exponent == exponent.to_integral_value()
    is_short = _ARGUMENT.plus(base) == base and _ARGUMENT.plus(exponent) == exponent
    if is_short or not base or (exponent.adjusted() < 2 if is_whole else base < 0):
        return context.power(base, exponent)
    power = context.plus(_WORK.exp(_WORK.multiply(exponent, _ln(base.copy_abs()))))
    return power.copy_negate() if base < 0 and EXACT_CONTEXT.remainder(exponent, 2) else power


def _log10(value: Decimal) -> Decimal:
    if value <= 0:
        raise _logarithm_error("log(x)", value)
    return _WORK.divide(_ln(value), _WORK.ln(10)) if _is_almost_one(value) else _WORK.log10(_ARGUMENT.plus(value))


def _sqrt(value: Decimal) -> Decimal:
    if value < 0:
        raise SQLParseError("cannot take square root of a negative number")
    return _WORK.sqrt(value)


def _with_final_rounding(function: Callable[..., Decimal]) -> Callable[..., Decimal]:
    """Wrap a function so that it computes with guard digits and rounds its result to 34 digits."""

    def rounded(*values: Decimal) -> Decimal:
        try:
            with decimal.localcontext(_WORK):
                return _FINAL.plus(function(*values))
        except decimal.Overflow as error:
            raise RowOverflow("Overflow") from error

    return rounded


DECIMAL_FUNCTIONS: Final[dict[str, Callable[..., Decimal]]] = {
    "exp": _with_final_rounding(_WORK.exp),
    "ln": _with_final_rounding(_ln),
    "log": _with_final_rounding(_log10),
    "sqrt": _with_final_rounding(_sqrt),
    "sin": _with_final_rounding(_sin),
    "cos": _with_final_rounding(_cos),
    "tan": _with_final_rounding(_tan),
    "cot": _with_final_rounding(_cot),
    "asin": _with_final_rounding(_asin),
    "acos": _with_final_rounding(_acos),
    "atan": _with_final_rounding(_atan),
    "atan2": _with_final_rounding(_atan2),
    "degrees": _with_final_rounding(lambda value: _WORK.divide(value * 180, pi())),
    "radians": _with_final_rounding(lambda value: _WORK.divide(_WORK.multiply(value, pi()), Decimal(180))),
}
