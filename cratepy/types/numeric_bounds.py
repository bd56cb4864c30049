"""Derives the maximum precision and scale of the result of a function of numerics.

A value computed from columns has no more digits than their types allow. While an Arrow decimal can hold those digits,
the engine computes with decimals. A result of unbounded size, such as a quotient, a power or a parsed string, is a
string in Arrow and is computed by :mod:`cratepy.types.decimal_arrays`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from cratepy.types.data_types import NUMERIC, DataType, array_of, bounded_numeric, decimal_digits

#: The digits that a sum has in addition to its summands', enough for ten billion rows.
_SUM_DIGITS: Final = 10
_Digits = tuple[int, int]


def _sum_digits(left: _Digits, right: _Digits) -> _Digits:
    """Return the (precision, scale) of a sum or difference."""
    scale = max(left[1], right[1])
    return max(left[0] - left[1], right[0] - right[1]) + scale + 1, scale


def _remainder_digits(left: _Digits, right: _Digits) -> _Digits:
    """Return the (precision, scale) of a remainder."""
    scale = max(left[1], right[1])
    return max(left[0] - left[1], right[0] - right[1]) + scale, scale


def _product_digits(left: _Digits, right: _Digits) -> _Digits:
    """Return the (precision, scale) of a product."""
    return left[0] + right[0], left[1] + right[1]


def _same_digits(value: _Digits) -> _Digits:
    """Return the operand's digits unchanged, for functions that keep the precision and scale."""
    return value


def _rounded_digits(value: _Digits) -> _Digits:
    """Return the (precision, scale) of a value that is rounded to an integer."""
    return value[0] - value[1] + 1, 0


_BOUNDS: Final[dict[str, Callable[..., _Digits]]] = {
    "op_+": _sum_digits,
    "op_-": _sum_digits,
    "op_*": _product_digits,
    "op_%": _remainder_digits,
    "mod": _remainder_digits,
    "op_negate": _same_digits,
    "abs": _same_digits,
    "ceil": _rounded_digits,
    "floor": _rounded_digits,
    "min": _same_digits,
    "max": _same_digits,
    "sum": lambda value: (value[0] + _SUM_DIGITS, value[1]),
}


def bounded_result(function: str, arguments: Sequence[DataType], result: DataType) -> DataType:
    """Return the result type of a call, with digit bounds added if it is an unconstrained numeric and
    they are known.
    """
    if function == "collect_set" and result == array_of(NUMERIC):
        return array_of(arguments[0])
    bound = _BOUNDS.get(function)
    if bound is None or result != NUMERIC:
        return result
    digits = [decimal_digits(argument) for argument in arguments]
    known = [digit for digit in digits if digit is not None]
    return bounded_numeric(*bound(*known)) if len(known) == len(digits) else result


def bounded_argument(parameter: DataType, argument: DataType) -> DataType:
    """Return the type to cast an argument to.

    For a numeric parameter it carries the argument's digit bounds, if known.
    """
    digits = decimal_digits(argument)
    return bounded_numeric(*digits) if parameter == NUMERIC and digits is not None else parameter
