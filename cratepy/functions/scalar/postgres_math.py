"""Implements the mathematical functions that PostgreSQL has and CrateDB lacks (PostgreSQL's manual, section 9.3).

The functions of angles in degrees are exact where the result is 0, 0.5 or 1, and at the angles that give those values.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import RowDivisionByZero, RowOverflow
from cratepy.functions.kernel_utils import PartialResult, null_mask, to_numbers
from cratepy.functions.scalar import mathematics
from cratepy.functions.scalar.arithmetic import check_digit_limit
from cratepy.functions.scalar.numeric_kernels import double_kernel
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.values import EXACT_CONTEXT, checked_integer, decimal_of, numeric_text

#: The factors of a factorial that are multiplied as integers, before their product becomes a decimal.
_FACTORS_PER_STEP: Final = 128


def _out_of_range(name: str) -> RowOverflow:
    return RowOverflow(f"input of {name} is out of range")


# --- angles in degrees -----------------------------------------------------------------------------------------------
# These take NumPy's arrays or scalars. Each formula is divided by its own value at a well-known angle, which makes it
# exact there.


def _sine_to_30(angle: Any) -> Any:
    return np.sin(np.radians(angle)) / np.sin(np.radians(30.0)) / 2


def _cosine_to_60(angle: Any) -> Any:
    return 1 - (1 - np.cos(np.radians(angle))) / (1 - np.cos(np.radians(60.0))) / 2


def _sine_and_cosine(angle: Any) -> tuple[Any, Any]:
    """Return the sine and the cosine of an angle in degrees, after mirroring it into the first quadrant."""
    turn = np.fmod(angle, 360.0)
    half = np.minimum(abs(turn), 360 - abs(turn))
    quarter = np.minimum(half, 180 - half)
    sine = np.where(quarter <= 30, _sine_to_30(quarter), _cosine_to_60(90 - quarter))
    cosine = np.where(quarter <= 60, _cosine_to_60(quarter), _sine_to_30(90 - quarter))
    return np.where((turn < 0) != (abs(turn) > 180), -sine, sine), np.where(half > 90, -cosine, cosine)


def _tangent(angle: Any) -> Any:
    sine, cosine = _sine_and_cosine(angle)
    return sine / cosine + 0.0


def _cotangent(angle: Any) -> Any:
    sine, cosine = _sine_and_cosine(angle)
    return cosine / sine + 0.0


def _arcsine(value: Any) -> Any:
    size = abs(value)
    angle = np.where(size <= 0.5, np.arcsin(size) / np.arcsin(0.5) * 30, 90 - np.arccos(size) / np.arccos(0.5) * 60)
    return np.copysign(angle, value)


def _arccosine(value: Any) -> Any:
    return np.where(value > 0.5, np.arccos(value) / np.arccos(0.5) * 60, 90 - _arcsine(value))


def _declare_in_degrees(name: str, formula: Callable[..., Any], *, count: int = 1, is_total: bool) -> Declaration:
    """Declare a function of ``count`` doubles. It raises where ``formula`` gives NaN for numbers."""

    def row(*values: float) -> float:
        with np.errstate(all="ignore"):
            found = float(formula(*map(np.float64, values)))
        if math.isnan(found) and not any(map(math.isnan, values)):
            raise _out_of_range(name)
        return found

    def kernel(*arrays: pa.Array) -> pa.Array:
        with np.errstate(all="ignore"):
            return pa.array(formula(*map(to_numbers, arrays)), pa.float64(), mask=null_mask(*arrays))

    return Declaration(
        name=name,
        signatures=signatures(f"{'double,' * count} -> double"),
        row=row,
        arrow=double_kernel(kernel),
        can_raise=not is_total,
    )


# --- hyperbolic functions --------------------------------------------------------------------------------------------


def _declare_hyperbolic(name: str) -> Declaration:
    """Declare the hyperbolic function that Python and Arrow have under this name."""
    compute = getattr(math, name)

    def row(value: float) -> float:
        if name == "atanh" and abs(value) == 1:
            return math.copysign(math.inf, value)
        try:
            return float(compute(value))
        except OverflowError:
            return math.copysign(math.inf, value) if name == "sinh" else math.inf
        except ValueError:
            raise _out_of_range(name) from None

    return Declaration(
        name=name,
        signatures=signatures("double -> double"),
        row=row,
        arrow=double_kernel(lambda values: getattr(pc, name)(values)),
        can_raise=name in ("acosh", "atanh"),
    )


# --- whole numbers ---------------------------------------------------------------------------------------------------


def _divide_truncating(left: str, right: str) -> str:
    """Implement ``div``: return the quotient of two numerics without its fraction."""
    if not decimal_of(right):
        raise RowDivisionByZero("/ by zero")
    check_digit_limit("div", len(left) + len(right))
    return numeric_text(EXACT_CONTEXT.divide_int(decimal_of(left), decimal_of(right)))


def _factorial(number: int) -> str:
    if number < 0:
        raise RowOverflow("factorial of a negative number is undefined")
    if number > limits.FACTORIAL_ARGUMENT_MAX:
        raise RowOverflow(f"the argument of factorial exceeds the limit of {limits.FACTORIAL_ARGUMENT_MAX}")
    starts = range(1, number + 1, _FACTORS_PER_STEP)
    parts = (Decimal(math.prod(range(start, min(start + _FACTORS_PER_STEP, number + 1)))) for start in starts)
    return numeric_text(functools.reduce(EXACT_CONTEXT.multiply, parts, Decimal(1)))


def _declare_common(name: str, compute: Callable[[int, int], int]) -> Declaration:
    """Declare ``gcd`` or ``lcm``. Numerics are scaled to whole numbers for ``compute``."""

    def of_numerics(*texts: str) -> str:
        check_digit_limit(name, sum(map(len, texts)))
        scale = max(len(text.partition(".")[2]) for text in texts)
        left, right = (int(decimal_of(text).scaleb(scale, EXACT_CONTEXT)) for text in texts)
        return numeric_text(Decimal(compute(left, right)).scaleb(-scale, EXACT_CONTEXT))

    def row_of(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        if result.kind == TypeKind.NUMERIC:
            return of_numerics
        return lambda left, right: checked_integer(compute(left, right), result.kind)

    def kernel(left: pa.Array, right: pa.Array) -> PartialResult:
        first, second = to_numbers(left), to_numbers(right)
        divisors = np.gcd(first, second)
        # Only the smallest integer has no absolute value, and a product of floats shows where a multiple may overflow.
        may_overflow = divisors < 0
        if name == "lcm":
            may_overflow |= abs(first / np.maximum(divisors, 1) * second) >= np.iinfo(first.dtype).max / 2
        found = divisors if name == "gcd" else np.lcm(first, second)
        return PartialResult(pa.array(found, left.type, mask=null_mask(left, right)), may_overflow)

    return Declaration(
        name=name,
        signatures=signatures(*(f"{kind},{kind} -> {kind}" for kind in ("integer", "bigint", "numeric"))),
        row_of=row_of,
        arrow=lambda _arguments, result: kernel if result.is_integer else None,
    )


_LOG: Final = next(declaration for declaration in mathematics.DECLARATIONS if declaration.name == "log")

DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare_in_degrees("sind", lambda angle: _sine_and_cosine(angle)[0], is_total=False),
    _declare_in_degrees("cosd", lambda angle: _sine_and_cosine(angle)[1], is_total=False),
    _declare_in_degrees("tand", _tangent, is_total=False),
    _declare_in_degrees("cotd", _cotangent, is_total=False),
    _declare_in_degrees("asind", _arcsine, is_total=False),
    _declare_in_degrees("acosd", _arccosine, is_total=False),
    _declare_in_degrees("atand", lambda value: np.arctan(value) / np.arctan(1.0) * 45, is_total=True),
    _declare_in_degrees("atan2d", lambda y, x: np.arctan2(y, x) / np.arctan(1.0) * 45, count=2, is_total=True),
    *map(_declare_hyperbolic, ("sinh", "cosh", "tanh", "asinh", "acosh", "atanh")),
    Declaration(
        name="cbrt", signatures=signatures("double -> double"), row=math.cbrt, sql="cbrt({0})", can_raise=False
    ),
    Declaration(
        name="log10",
        signatures=signatures("double -> double", "numeric -> numeric"),
        row_of=_LOG.row_of,
        arrow=_LOG.arrow,
    ),
    Declaration(name="div", signatures=signatures("numeric,numeric -> numeric"), row=_divide_truncating),
    Declaration(name="factorial", signatures=signatures("bigint -> numeric"), row=_factorial, is_costly=True),
    _declare_common("gcd", math.gcd),
    _declare_common("lcm", math.lcm),
)
