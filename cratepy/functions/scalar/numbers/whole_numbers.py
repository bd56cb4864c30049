"""Implements ``div``, ``gcd``, ``lcm`` and ``factorial`` (PostgreSQL's manual, section 9.3)."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import RowDivisionByZero, RowOverflow
from cratepy.functions.kernel_utils import PartialResult, null_mask, to_numbers
from cratepy.functions.scalar.numbers.arithmetic import check_digit_limit
from cratepy.functions.scalar.numbers.decimal_kernels import numeric_kernel
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType, TypeKind, decimal_digits
from cratepy.types.decimal_arrays import divide
from cratepy.types.values import EXACT_CONTEXT, checked_integer, decimal_of, numeric_text, truncate_near_bigint

#: The largest number whose factorial a numeric holds.
FACTORIAL_ARGUMENT_MAX: Final = 32_177
#: The factors of a factorial that are multiplied as integers, before their product becomes a decimal.
_FACTORS_PER_STEP: Final = 128


def _divide_truncating(left: str, right: str) -> str:
    """Implement ``div``: return the quotient of two numerics without its fraction."""
    if not decimal_of(right):
        raise RowDivisionByZero("/ by zero")
    check_digit_limit("div", len(left) + len(right))
    return numeric_text(EXACT_CONTEXT.divide_int(decimal_of(left), decimal_of(right)))


def _factorial(number: int) -> str:
    if number < 0:
        raise RowOverflow("factorial of a negative number is undefined")
    if number > FACTORIAL_ARGUMENT_MAX:
        raise RowOverflow(f"the argument of factorial exceeds the limit of {FACTORIAL_ARGUMENT_MAX}")
    starts = range(1, number + 1, _FACTORS_PER_STEP)
    parts = (Decimal(math.prod(range(start, min(start + _FACTORS_PER_STEP, number + 1)))) for start in starts)
    return numeric_text(functools.reduce(EXACT_CONTEXT.multiply, parts, Decimal(1)))


def _declare_common(name: str, compute: Callable[[int, int], int]) -> Declaration:
    """Declare ``gcd`` or ``lcm``. ``compute`` is the function for integers."""

    def of_numerics(*texts: str) -> str:
        check_digit_limit(name, sum(map(len, texts)))
        scale = max(len(text.partition(".")[2]) for text in texts)
        left, right = (decimal_of(text).scaleb(scale, EXACT_CONTEXT) for text in texts)
        found = Decimal(math.gcd(int(left), int(right)))
        if name == "lcm" and found:
            # Converting an integer to a decimal takes quadratic time, so the long product is computed as a decimal.
            product = EXACT_CONTEXT.multiply(EXACT_CONTEXT.divide_int(left, found), right)
            found = EXACT_CONTEXT.quantize(product.copy_abs(), Decimal(1))
        return numeric_text(found.scaleb(-scale, EXACT_CONTEXT))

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


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="div",
        signatures=signatures("numeric,numeric -> numeric"),
        row=_divide_truncating,
        arrow=numeric_kernel(divide),
    ),
    _declare_common("gcd", math.gcd),
    _declare_common("lcm", math.lcm),
    Declaration(name="factorial", signatures=signatures("bigint -> numeric"), row=_factorial, is_costly=True),
    Declaration(
        name="_narrowed_sum",
        signatures=signatures("numeric -> bigint"),
        row=lambda value: checked_integer(truncate_near_bigint(decimal_of(value)), TypeKind.BIGINT),
        sql=lambda arguments, _result: "arrow_cast({0}, 'Int64')" if decimal_digits(arguments[0]) is not None else None,
        arrow=numeric_kernel(lambda numbers: numbers),
    ),
)
