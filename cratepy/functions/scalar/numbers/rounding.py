"""Implements ``ceil``, ``floor``, ``round`` and ``trunc``.

As in CrateDB's scalar.arithmetic package, round goes half up, and ceil, floor and round return integer for real and
bigint for double. A result out of range is an error, whereas CrateDB saturates. The ``_postgres_`` versions return a
double for a double.
"""

from __future__ import annotations

import decimal
import math
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import RowOverflow
from cratepy.functions.kernel_utils import PartialResult, null_mask, to_numbers
from cratepy.functions.scalar.numbers.decimal_kernels import numeric_kernel
from cratepy.functions.scalar.numbers.numeric_kernels import make_rounding_kernel
from cratepy.functions.signatures import ArrowMaker, Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import FLOAT_KINDS, DataType, TypeKind
from cratepy.types.decimal_arrays import round_to
from cratepy.types.sortable_numbers import FRACTION_DIGITS_MAX, WHOLE_DIGITS_MAX
from cratepy.types.values import EXACT_CONTEXT, checked_integer, decimal_of, numeric_text

_ROUNDED: Final = (
    "double -> bigint",
    "real -> integer",
    "byte -> integer",
    "smallint -> integer",
    "integer -> integer",
    "bigint -> bigint",
)
#: More digits than a double has on either side of the decimal point.
_DOUBLE_DIGITS_MAX: Final = 330
#: The powers of ten that a double holds exactly.
_EXACT_POWERS: Final = np.array([float(10**exponent) for exponent in range(23)])


def _round_half_up(value: float) -> int:
    """Round to the nearest integer, with ties toward positive infinity."""
    return math.floor(decimal.Decimal(value) + decimal.Decimal("0.5"))


def _round_to_integer(value: float, how: Callable[[float], int], kind: TypeKind) -> int:
    """Round a float to an integer with ``how``.

    Raise RowOverflow if it is not finite or does not fit the type ``kind``.
    """
    if math.isnan(value):
        raise RowOverflow(f"NaN is out of range of {kind}")
    if math.isinf(value):
        raise RowOverflow(f"{value} is out of range of {kind}")
    return checked_integer(how(value), kind)


def _rounding_row(
    how: Callable[[Any], int], mode: str
) -> Callable[[tuple[DataType, ...], DataType], Callable[..., Any]]:
    """Return a row function factory for a rounding function. ``how`` rounds floats and ``mode`` rounds decimals."""

    def make(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        if len(arguments) == 2:
            return partial(_round_numeric, mode=mode) if result.kind == TypeKind.NUMERIC else _trunc_digits
        if result.kind == TypeKind.NUMERIC:
            return lambda value: numeric_text(decimal_of(value).to_integral_value(mode, EXACT_CONTEXT))
        if arguments[0].kind in FLOAT_KINDS:
            return lambda value: _round_to_integer(value, how, result.kind)
        return lambda value: value

    return make


def _rounding_sql(arguments: tuple[DataType, ...], result: DataType) -> str | None:
    """Return the template for rounding an integer, which is at most a widening cast, or None for other arguments."""
    if len(arguments) != 1 or not arguments[0].is_integer:
        return None
    wider = "Int32" if result.kind == TypeKind.INTEGER else "Int64"
    return "{0}" if arguments[0] == result else f"arrow_cast({{0}}, '{wider}')"


def _rounding_arrow(how: str, mode: str) -> ArrowMaker:
    """Return a factory of the Arrow kernel of a rounding function. ``how`` rounds floats and ``mode`` numerics."""

    def make(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
        if len(arguments) == 2:
            return _trunc_double_arrays
        return make_rounding_kernel(how, result) if arguments[0].kind in FLOAT_KINDS and result.is_integer else None

    return numeric_kernel(lambda numbers, places=0: round_to(numbers, places, mode), make)


def _round_numeric(value: str, digits: int, *, mode: str) -> str:
    """Round a NUMERIC to ``digits`` decimal places, using a rounding mode of the ``decimal`` module."""
    # No numeric has more digits than this on either side of the decimal point.
    digits = max(-WHOLE_DIGITS_MAX - 1, min(digits, FRACTION_DIGITS_MAX))
    number = decimal_of(value)
    _, _, fraction = value.partition(".")
    if digits >= len(fraction):
        return numeric_text(number)
    return numeric_text(number.quantize(decimal.Decimal(1).scaleb(-digits), mode, EXACT_CONTEXT))


def _trunc_digits(value: float, digits: int) -> float:
    """Truncate a double towards zero to ``digits`` decimal places."""
    if math.isnan(value) or math.isinf(value) or digits > _DOUBLE_DIGITS_MAX:
        return value
    if digits < -_DOUBLE_DIGITS_MAX:
        return 0.0
    exponent = decimal.Decimal(1).scaleb(-digits)
    wide = decimal.Context(prec=400, Emax=200_000, Emin=-200_000)
    return float(decimal.Decimal(repr(value)).quantize(exponent, rounding=decimal.ROUND_DOWN, context=wide))


def _trunc_double_arrays(doubles: pa.Array, digits: pa.Array) -> PartialResult:
    """Apply :func:`_trunc_digits` to arrays, for the results that have at most 14 digits.

    The shortest decimal of a double is less than such a short number exactly if the double is less than its double.
    """
    values, places = to_numbers(doubles), to_numbers(digits)
    up, down = _EXACT_POWERS.take(places, mode="clip"), _EXACT_POWERS.take(-places, mode="clip")
    with np.errstate(over="ignore", invalid="ignore"):
        units = np.rint(np.abs(values) * up / down)
        units -= np.abs(values) < units * down / up
        found = np.copysign(units * down / up, values)
    is_sure = (units < 1e14) & (places > -len(_EXACT_POWERS)) & (places < len(_EXACT_POWERS))
    return PartialResult(pa.array(found, mask=null_mask(doubles, digits)), ~is_sure)


def _declare_rounding_to_double(name: str, round_finite: Callable[[float], int], **implementation: Any) -> Declaration:
    """Declare a function that rounds a double to a whole number, which is a double too."""
    return Declaration(
        name=f"_postgres_{name}",
        signatures=signatures("double -> double"),
        row=lambda value: math.copysign(round_finite(value), value) if math.isfinite(value) else value,
        can_raise=False,
        monotonic_argument=0,
        **implementation,
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="ceil",
        aliases=("ceiling",),
        signatures=signatures(*_ROUNDED, "numeric -> numeric"),
        row_of=_rounding_row(math.ceil, decimal.ROUND_CEILING),
        sql=_rounding_sql,
        arrow=_rounding_arrow("ceil", decimal.ROUND_CEILING),
        monotonic_argument=0,
    ),
    Declaration(
        name="floor",
        signatures=signatures(*_ROUNDED, "numeric -> numeric"),
        row_of=_rounding_row(math.floor, decimal.ROUND_FLOOR),
        sql=_rounding_sql,
        arrow=_rounding_arrow("floor", decimal.ROUND_FLOOR),
        monotonic_argument=0,
    ),
    Declaration(
        name="round",
        signatures=signatures(*_ROUNDED, "numeric -> numeric", "numeric,integer -> numeric"),
        row_of=_rounding_row(_round_half_up, decimal.ROUND_HALF_UP),
        sql=_rounding_sql,
        arrow=_rounding_arrow("round", decimal.ROUND_HALF_UP),
    ),
    Declaration(
        name="trunc",
        signatures=signatures(
            *_ROUNDED, "numeric -> numeric", "double,integer -> double", "numeric,integer -> numeric"
        ),
        row_of=_rounding_row(math.trunc, decimal.ROUND_DOWN),
        sql=_rounding_sql,
        arrow=_rounding_arrow("trunc", decimal.ROUND_DOWN),
    ),
    *(_declare_rounding_to_double(name, getattr(math, name), sql=f"{name}({{0}})") for name in ("floor", "ceil")),
    _declare_rounding_to_double("trunc", math.trunc, arrow=lambda _arguments, _result: pc.trunc),
    _declare_rounding_to_double("round", round, arrow=lambda _arguments, _result: pc.round),
)
