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
import pyarrow as pa

from cratepy.errors import RowDivisionByZero
from cratepy.functions.kernel_utils import PartialResult, to_mask, to_numbers
from cratepy.functions.scalar.numbers.arithmetic import float_division
from cratepy.functions.scalar.numbers.decimal_kernels import find_square_roots_to_places, numeric_kernel
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.decimal_arrays import DecimalArray, count_places, divide, drop_signs, find_leading_groups, round_to
from cratepy.types.decimal_conversion import ARRAY_PLACES_MAX
from cratepy.types.short_quotients import divide_short_numbers, find_quotient_exponents, read_short_numbers
from cratepy.types.values import EXACT_CONTEXT, decimal_of, numeric_text

#: PostgreSQL stores numerics in groups of four digits, and derives the scale of a quotient from the leading groups.
_GROUP_DIGITS: Final = 4
QUOTIENT_DIGITS_MIN: Final = 16
_QUOTIENT_SCALE_MAX: Final = 1000
#: Converting a longer number to an integer takes quadratic time, during which no other thread runs.
_INTEGER_ROOT_DIGITS_MAX: Final = 2_000
#: The last step of a standard deviation.
ROOT_OF_QUOTIENT: Final = "_postgres_root_of_quotient"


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


def _choose_scale(left: str, right: str, least: int) -> int:
    """Return the scale of a quotient: 16 significant digits or more, and at least the scale of either operand."""
    (position, group), (other_position, other_group) = map(_leading_group, map(decimal_of, (left, right)))
    weight = position - other_position - (group <= other_group)
    written = (len(text.partition(".")[2]) for text in (left, right))
    return min(max(QUOTIENT_DIGITS_MIN - _GROUP_DIGITS * weight, least, *written), _QUOTIENT_SCALE_MAX)


def find_least_scale(whole_digits: int) -> int:
    """Return the scale that a quotient with at most so many digits before the point gets for its size alone."""
    return QUOTIENT_DIGITS_MIN - _GROUP_DIGITS * ((whole_digits - 1) // _GROUP_DIGITS)


def divide_numerics(left: str, right: str, least_scale: int = 0) -> str:
    """Divide two numerics, and round as PostgreSQL does if the greater of their scales is ``least_scale``."""
    dividend, divisor = decimal_of(left), decimal_of(right)
    if not divisor:
        raise RowDivisionByZero("/ by zero")
    scale = _choose_scale(left, right, least_scale)
    # The quotient is cut after one more digit, which decides how it is rounded.
    digits = max(dividend.adjusted() - divisor.adjusted() + scale + 2, 1)
    context = EXACT_CONTEXT.copy()
    context.prec, context.rounding = digits, decimal.ROUND_DOWN
    return _round(context.divide(dividend, divisor), scale)


def _find_root_of_quotient(left: str, right: str, least_scale: int) -> str:
    """Return the square root of a quotient that is not negative, with the scale of that quotient."""
    quotient, scale = decimal_of(divide_numerics(left, right, least_scale)), _choose_scale(left, right, least_scale)
    # This root too is cut after one more digit.
    root = _find_whole_root(quotient.copy_abs().scaleb(2 * scale + 2, EXACT_CONTEXT))
    return _round(root.scaleb(-scale - 1, EXACT_CONTEXT), scale)


def _find_whole_root(number: decimal.Decimal) -> decimal.Decimal:
    """Return the square root without its fraction. Each recursive call has half the digits."""
    if not number or number.adjusted() < _INTEGER_ROOT_DIGITS_MAX:
        return decimal.Decimal(math.isqrt(int(number)))
    with decimal.localcontext(EXACT_CONTEXT):
        # The leading digits give an upper bound, from which Newton's method descends in two or three steps.
        skipped = number.adjusted() // 4
        root = (_find_whole_root(number.scaleb(-2 * skipped)) + 1).scaleb(skipped)
        while (lower := (root + number // root) // 2) < root:
            root = lower
    return root


def _round(number: decimal.Decimal, scale: int) -> str:
    return numeric_text(number.quantize(decimal.Decimal(1).scaleb(-scale), decimal.ROUND_HALF_UP, EXACT_CONTEXT))


def _choose_scales_by_size(left: tuple[Any, Any], right: tuple[Any, Any]) -> Any:
    """Return the scales that give quotients 16 digits or more, from the leading groups of their operands."""
    (position, group), (other_position, other_group) = left, right
    return QUOTIENT_DIGITS_MIN - _GROUP_DIGITS * (position - other_position - (group <= other_group))


def _choose_scales(left: DecimalArray, right: DecimalArray, least: Any) -> Any:
    """Apply :func:`_choose_scale` to arrays."""
    by_size = _choose_scales_by_size(find_leading_groups(left), find_leading_groups(right))
    return np.maximum(np.maximum(by_size, least), np.maximum(count_places(left), count_places(right)))


def _divide_arrays(declared: int, left: DecimalArray, right: DecimalArray, least: Any = 0) -> DecimalArray:
    """Apply :func:`divide_numerics` to arrays. ``declared`` is the greater scale of their types."""
    scales = _choose_scales(left, right, np.clip(least, declared, ARRAY_PLACES_MAX))
    return round_to(divide(left, right, scales.max() + 1), scales).only_where(least <= ARRAY_PLACES_MAX)


def _find_roots_of_quotients(declared: int, left: DecimalArray, right: DecimalArray, least: Any) -> DecimalArray:
    """Apply :func:`_find_root_of_quotient` to arrays."""
    quotients = drop_signs(_divide_arrays(declared, left, right, least))
    return find_square_roots_to_places(
        quotients, _choose_scales(left, right, np.clip(least, declared, ARRAY_PLACES_MAX))
    )


def _divide_short_arrays(
    declared: int, left: pa.Array, right: pa.Array, least: pa.Array | None = None
) -> pa.Array | None:
    """Apply :func:`divide_numerics` to decimals. Return None unless all are short."""
    if (dividends := read_short_numbers(left)) is None or (divisors := read_short_numbers(right)) is None:
        return None
    scales = _choose_scales_by_size(dividends.find_leading_groups(), divisors.find_leading_groups())
    scales = np.maximum(scales, declared if least is None else np.maximum(to_numbers(least), declared))
    if scales.min() < max(left.type.scale, right.type.scale, 0) or scales.max() > ARRAY_PLACES_MAX:
        return None  # The digits that an operand happens to have may decide.
    if least is not None and least.null_count:
        return None
    return divide_short_numbers(dividends, divisors, scales + find_quotient_exponents(dividends, divisors) + 1)


def _declared_scale(arguments: tuple[DataType, ...]) -> int:
    return max(0, *(argument.scale or 0 for argument in arguments))


def _divide_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    declared = _declared_scale(arguments)
    make = numeric_kernel(partial(_divide_arrays, declared), short=partial(_divide_short_arrays, declared))
    return make(arguments, result) or _divide_float_arrays


def _root_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    return numeric_kernel(partial(_find_roots_of_quotients, _declared_scale(arguments)))(arguments, result)


#: A computed numeric has no trailing zeros, so the third argument has the scale that the operands have in PostgreSQL.
DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="_postgres_divide",
        signatures=signatures(
            "double,double -> double", "numeric,numeric -> numeric", "numeric,numeric,integer -> numeric"
        ),
        row_of=lambda _arguments, result: divide_numerics if result.kind == TypeKind.NUMERIC else _divide_floats,
        arrow=_divide_arrow,
    ),
    Declaration(
        name=ROOT_OF_QUOTIENT,
        signatures=signatures("numeric,numeric,integer -> numeric"),
        row=_find_root_of_quotient,
        arrow=_root_arrow,
    ),
)
