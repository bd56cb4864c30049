"""Implements ``/`` for the dialect ``postgres``: a float divided by zero is an error, and a numeric gets its scale.

The operator with CrateDB's meaning is in ``arithmetic``.
"""

from __future__ import annotations

import decimal
import math
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np

from cratepy.errors import RowDivisionByZero
from cratepy.functions.kernel_utils import PartialResult, to_mask
from cratepy.functions.scalar.numbers.arithmetic import float_division
from cratepy.functions.scalar.numbers.decimal_kernels import numeric_kernel
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.decimal_arrays import DecimalArray, count_places, divide, find_leading_groups, round_to
from cratepy.types.values import EXACT_CONTEXT, decimal_of, numeric_text

#: PostgreSQL stores numerics in groups of four digits, and derives the scale of a quotient from the leading groups.
_GROUP_DIGITS: Final = 4
QUOTIENT_DIGITS_MIN: Final = 16
_QUOTIENT_SCALE_MAX: Final = 1000


def _divide_floats(left: float, right: float) -> float:
    """Divide two floats. Raise RowDivisionByZero if ``right`` is 0, unless ``left`` is NaN."""
    if right == 0 and not math.isnan(left):
        raise RowDivisionByZero("/ by zero")
    return float_division(left, right)


def _divide_float_arrays(left: Any, right: Any) -> PartialResult:
    is_zero = pc.equal(right, 0)
    return PartialResult(pc.divide(left, pc.if_else(is_zero, None, right)), to_mask(is_zero))


def _leading_group(number: decimal.Decimal) -> tuple[int, int]:
    """Return the position and the value of the first group of four digits that is not zero."""
    position = number.adjusted() // _GROUP_DIGITS if number else 0
    return position, int(number.copy_abs().scaleb(-_GROUP_DIGITS * position, EXACT_CONTEXT))


def divide_numerics(left: str, right: str) -> str:
    """Divide two numerics, and round to at least 16 significant digits and the scale of either operand."""
    dividend, divisor = decimal_of(left), decimal_of(right)
    if not divisor:
        raise RowDivisionByZero("/ by zero")
    (position, group), (other_position, other_group) = _leading_group(dividend), _leading_group(divisor)
    weight = position - other_position - (group <= other_group)
    written = (len(text.partition(".")[2]) for text in (left, right))
    scale = min(max(QUOTIENT_DIGITS_MIN - _GROUP_DIGITS * weight, *written), _QUOTIENT_SCALE_MAX)
    # The quotient is cut after one more digit, which decides how it is rounded.
    digits = max(dividend.adjusted() - divisor.adjusted() + scale + 2, 1)
    context = EXACT_CONTEXT.copy()
    context.prec, context.rounding = digits, decimal.ROUND_DOWN
    quotient = context.divide(dividend, divisor)
    return numeric_text(quotient.quantize(decimal.Decimal(1).scaleb(-scale), decimal.ROUND_HALF_UP, EXACT_CONTEXT))


def _divide_numeric_arrays(declared_scale: int, left: DecimalArray, right: DecimalArray) -> DecimalArray:
    """Apply :func:`divide_numerics` to arrays. ``declared_scale`` is the greater scale of their types."""
    (position, group), (other_position, other_group) = find_leading_groups(left), find_leading_groups(right)
    weight = position - other_position - (group <= other_group)
    written = np.maximum(np.maximum(count_places(left), count_places(right)), declared_scale)
    scales = np.maximum(QUOTIENT_DIGITS_MIN - _GROUP_DIGITS * weight, written)
    return round_to(divide(left, right, scales.max() + 1), scales)


def _divide_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    scale = max(0, *(argument.scale or 0 for argument in arguments))
    return numeric_kernel(partial(_divide_numeric_arrays, scale))(arguments, result) or _divide_float_arrays


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="_postgres_divide",
        signatures=signatures("double,double -> double", "numeric,numeric -> numeric"),
        row_of=lambda _arguments, result: divide_numerics if result.kind == TypeKind.NUMERIC else _divide_floats,
        arrow=_divide_arrow,
    ),
)
