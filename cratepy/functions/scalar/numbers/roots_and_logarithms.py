"""Implements square and cube roots, logarithms and ``exp``. The operator ``^`` is in ``arithmetic``.

As in CrateDB, an undefined logarithm is an error.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy.errors import RowDivisionByZero, SQLParseError
from cratepy.functions.scalar.numbers.decimal_kernels import find_square_roots, numeric_kernel
from cratepy.functions.scalar.numbers.decimal_math import DECIMAL_FUNCTIONS, RESULT_DIGITS
from cratepy.functions.scalar.numbers.declaring import declare_math_function
from cratepy.functions.scalar.numbers.numeric_kernels import double_kernel
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.values import decimal_of, numeric_text


def _logarithm(value: float, base: float | None = None) -> float:
    """Return the logarithm to ``base``, or to base 10. Raise CrateDB's errors where it is undefined."""
    shown = "log(x)" if base is None else "log(x, b)"
    if base is None:
        result = math.log10(value) if value > 0 else _bad_logarithm(value)
    else:
        below = _natural_log(base)
        if math.isinf(below) and base == 0:
            raise SQLParseError(f"{shown}: given arguments would result in: '-Infinity'")
        if below == 0:
            raise RowDivisionByZero(f"{shown}: given 'base' would result in a division by zero.")
        result = _natural_log(value) / below
    if (math.isnan(result) and not math.isnan(value)) or (math.isinf(result) and not math.isinf(value)):
        raise SQLParseError(f"{shown}: given arguments would result in: '{_format_non_finite(result)}'")
    return result


def _logarithm_kernel(values: Any, bases: Any = None) -> Any:
    """Return the logarithms of an Arrow array to the given bases, or to base 10 if ``bases`` is None.

    Invalid input gives NaN or an infinity instead of an error.
    """
    if bases is None:
        return pc.log10(values)
    below = pc.ln(bases)
    # An infinite divisor would hide that the base is invalid.
    return pc.divide(pc.ln(values), pc.if_else(pc.and_(pc.is_finite(below), pc.not_equal(below, 0)), below, math.nan))


def _natural_log(value: float) -> float:
    """Return the natural logarithm, or a non-finite value instead of an error for invalid input."""
    return math.log(value) if value > 0 else _bad_logarithm(value)


def _bad_logarithm(value: float) -> float:
    """Return the IEEE 754 logarithm of a value that is not positive: minus infinity for 0, else NaN."""
    return -math.inf if value == 0 else math.nan


def _format_non_finite(value: float) -> str:
    """Format NaN or an infinity as Java does."""
    return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"


def _ln(value: float) -> float:
    """Return the natural logarithm. Raises SQLParseError if the value is zero or negative."""
    result = _natural_log(value)
    if (math.isnan(result) and not math.isnan(value)) or (math.isinf(result) and not math.isinf(value)):
        raise SQLParseError(f"ln(x): given arguments would result in: '{_format_non_finite(result)}'")
    return result


def _sqrt(value: float) -> float:
    if value < 0:
        raise SQLParseError("cannot take square root of a negative number")
    return math.sqrt(value)


def _logarithm_row(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the row function of ``log`` and ``log10``."""
    if result.kind == TypeKind.NUMERIC:
        return lambda value: numeric_text(DECIMAL_FUNCTIONS["log"](decimal_of(value)))
    return _logarithm


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="sqrt",
        arrow=numeric_kernel(partial(find_square_roots, digits=RESULT_DIGITS), double_kernel(lambda x: pc.sqrt(x))),
        signatures=signatures("double -> double", "numeric -> numeric"),
        row_of=lambda _arguments, result: (
            (lambda value: numeric_text(DECIMAL_FUNCTIONS["sqrt"](decimal_of(value))))
            if result.kind == TypeKind.NUMERIC
            else _sqrt
        ),
    ),
    Declaration(
        name="cbrt", signatures=signatures("double -> double"), row=math.cbrt, sql="cbrt({0})", can_raise=False
    ),
    Declaration(
        name="ln",
        arrow=double_kernel(lambda x: pc.ln(x)),
        signatures=signatures("double -> double", "numeric -> numeric"),
        row_of=lambda _arguments, result: (
            (lambda value: numeric_text(DECIMAL_FUNCTIONS["ln"](decimal_of(value))))
            if result.kind == TypeKind.NUMERIC
            else _ln
        ),
    ),
    Declaration(
        name="log",
        arrow=double_kernel(_logarithm_kernel),
        signatures=signatures("double,double -> double", "double -> double", "numeric -> numeric"),
        row_of=_logarithm_row,
    ),
    Declaration(
        name="log10",
        signatures=signatures("double -> double", "numeric -> numeric"),
        row_of=_logarithm_row,
        arrow=double_kernel(_logarithm_kernel),
    ),
    declare_math_function("exp", math.exp, sql="exp({0})"),
)
