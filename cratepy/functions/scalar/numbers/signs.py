"""Implements ``abs`` and ``sign``. A result out of range is an error, whereas CrateDB saturates."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

from cratepy.functions.scalar.numbers.arithmetic import can_overflow
from cratepy.functions.scalar.numbers.decimal_kernels import numeric_kernel
from cratepy.functions.scalar.numbers.numeric_kernels import checked_arithmetic, double_kernel
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import FLOAT_KINDS, DataType, TypeKind
from cratepy.types.decimal_arrays import drop_signs
from cratepy.types.decimal_conversion import from_integers
from cratepy.types.values import checked_integer, decimal_of, numeric_text

_SAME: Final = ("double", "real", "byte", "smallint", "integer", "bigint", "numeric")


def _abs_row(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the row function of ``abs`` for the result type."""
    if result.kind == TypeKind.NUMERIC:
        return lambda value: numeric_text(decimal_of(value).copy_abs(), result)
    if result.kind in FLOAT_KINDS:
        return math.fabs
    return lambda value: checked_integer(abs(value), result.kind)


def _sign(value: float) -> float:
    """Return 1.0 or -1.0 by the value's sign. Zero and NaN are returned unchanged."""
    return value if value == 0 or math.isnan(value) else math.copysign(1.0, value)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="abs",
        signatures=signatures(*(f"{name} -> {name}" for name in _SAME)),
        row_of=_abs_row,
        sql=lambda _arguments, result: "abs({0})" if result.kind in FLOAT_KINDS else None,
        arrow=numeric_kernel(drop_signs, checked_arithmetic("abs")),
        can_raise=can_overflow,
    ),
    Declaration(
        name="sign",
        signatures=signatures("numeric -> numeric", "double -> double"),
        row_of=lambda _arguments, result: (
            (lambda value: str((decimal_of(value) > 0) - (decimal_of(value) < 0)))
            if result.kind == TypeKind.NUMERIC
            else _sign
        ),
        arrow=numeric_kernel(
            lambda numbers: from_integers(numbers.signs, numbers.is_known),
            double_kernel(lambda x: pc.if_else(pc.equal(x, 0), x, pc.sign(x))),
        ),
    ),
)
