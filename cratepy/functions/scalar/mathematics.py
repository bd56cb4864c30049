"""Implements the mathematical functions. Doubles follow IEEE 754 and Java's Math, and numerics have 34 digits.

As in CrateDB's scalar.arithmetic package, round goes half up, ceil, floor and round return integer for real and bigint
for double, and an undefined logarithm is an error. A result out of range is an error, whereas CrateDB saturates.
"""

from __future__ import annotations

import decimal
import math
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy.clock import SystemClock
from cratepy.errors import RowDivisionByZero, RowOverflow, SQLParseError
from cratepy.functions.scalar.arithmetic import can_overflow
from cratepy.functions.scalar.decimal_math import DECIMAL_FUNCTIONS
from cratepy.functions.scalar.numeric_kernels import checked_arithmetic, double_kernel, make_rounding_kernel
from cratepy.functions.signatures import Declaration, Volatility, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import (
    FLOAT_KINDS,
    DataType,
    TypeKind,
    decimal_digits,
)
from cratepy.types.float_format import float_text
from cratepy.types.sortable_numbers import FRACTION_DIGITS_MAX, WHOLE_DIGITS_MAX
from cratepy.types.values import EXACT_CONTEXT, checked_integer, decimal_of, numeric_text

_SAME: Final = ("double", "real", "byte", "smallint", "integer", "bigint", "numeric")
_ROUNDED: Final = (
    "double -> bigint",
    "real -> integer",
    "byte -> integer",
    "smallint -> integer",
    "integer -> integer",
    "bigint -> bigint",
)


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


def _rounding_arrow(
    how: str,
) -> Callable[[tuple[DataType, ...], DataType], Callable[..., Any] | None]:
    """Return a factory of the Arrow kernel that rounds floats to integers in the mode ``how``."""

    def make(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
        is_float = len(arguments) == 1 and arguments[0].kind in FLOAT_KINDS and result.is_integer
        return make_rounding_kernel(how, result) if is_float else None

    return make


def _round_numeric(value: str, digits: int, *, mode: str) -> str:
    """Round a NUMERIC to ``digits`` decimal places, using a rounding mode of the ``decimal`` module."""
    # No numeric has more digits than this on either side of the decimal point.
    digits = max(-WHOLE_DIGITS_MAX - 1, min(digits, FRACTION_DIGITS_MAX))
    number = decimal_of(value)
    _, _, fraction = value.partition(".")
    if digits >= len(fraction):
        return numeric_text(number)
    return numeric_text(number.quantize(decimal.Decimal(1).scaleb(-digits), mode, EXACT_CONTEXT))


#: More digits than a double has on either side of the decimal point.
_DOUBLE_DIGITS_MAX: Final = 330


def _trunc_digits(value: float, digits: int) -> float:
    """Truncate a double towards zero to ``digits`` decimal places."""
    if math.isnan(value) or math.isinf(value) or digits > _DOUBLE_DIGITS_MAX:
        return value
    if digits < -_DOUBLE_DIGITS_MAX:
        return 0.0
    exponent = decimal.Decimal(1).scaleb(-digits)
    wide = decimal.Context(prec=400, Emax=200_000, Emin=-200_000)
    return float(decimal.Decimal(repr(value)).quantize(exponent, rounding=decimal.ROUND_DOWN, context=wide))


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


def _without_exceptions(function: Callable[..., float]) -> Callable[..., float]:
    """Wrap a math function so that, as in Java, a domain error gives NaN and an overflow gives infinity."""

    def quiet(*values: float) -> float:
        try:
            return function(*values)
        except ValueError:
            return math.nan
        except OverflowError:
            return math.inf

    return quiet


def _in_unit_range(function: Callable[[float], float]) -> Callable[[float], float]:
    """Wrap a function so that it raises SQLParseError for an argument outside [-1, 1]."""

    def checked(value: float) -> float:
        if abs(value) > 1:
            raise SQLParseError(
                f"input value {float_text(value)} is out of range. Values must be in range of [-1.0, 1.0]"
            )
        return function(value)

    return checked


def _cot(value: float) -> float:
    tangent = math.tan(value)
    return 1 / tangent if tangent else math.copysign(math.inf, tangent)


def _real_or_numeric(name: str, function: Callable[..., float]) -> Callable[..., Callable[..., Any]]:
    """Return a row function factory that uses ``function`` for doubles and the decimal version of ``name`` for
    numerics.
    """
    quiet = _without_exceptions(function)

    def make(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        if result.kind == TypeKind.NUMERIC:
            exact = DECIMAL_FUNCTIONS[name]
            return lambda *values: numeric_text(exact(*map(decimal_of, values)))
        return quiet

    return make


def _declare_math_function(name: str, function: Callable[..., float], *, sql: str | None = None) -> Declaration:
    """Declare a function of one double or numeric.

    Without an ``sql`` template, doubles use Arrow's function of that name.
    """

    def template(_arguments: tuple[DataType, ...], result: DataType) -> str | None:
        return sql if result.kind != TypeKind.NUMERIC else None

    return Declaration(
        name=name,
        signatures=signatures("double -> double", "numeric -> numeric"),
        row_of=_real_or_numeric(name, function),
        sql=template,
        arrow=None if sql else double_kernel(lambda values: getattr(pc, name)(values)),
    )


_CLOCK: Final = SystemClock()

DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="abs",
        signatures=signatures(*(f"{name} -> {name}" for name in _SAME)),
        row_of=_abs_row,
        sql=lambda _arguments, result: "abs({0})" if result.kind in FLOAT_KINDS else None,
        arrow=checked_arithmetic("abs"),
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
        arrow=double_kernel(lambda x: pc.if_else(pc.equal(x, 0), x, pc.sign(x))),
    ),
    Declaration(
        name="ceil",
        aliases=("ceiling",),
        signatures=signatures(*_ROUNDED, "numeric -> numeric"),
        row_of=_rounding_row(math.ceil, decimal.ROUND_CEILING),
        sql=_rounding_sql,
        arrow=_rounding_arrow("ceil"),
        monotonic_argument=0,
    ),
    Declaration(
        name="floor",
        signatures=signatures(*_ROUNDED, "numeric -> numeric"),
        row_of=_rounding_row(math.floor, decimal.ROUND_FLOOR),
        sql=_rounding_sql,
        arrow=_rounding_arrow("floor"),
        monotonic_argument=0,
    ),
    Declaration(
        name="round",
        signatures=signatures(*_ROUNDED, "numeric -> numeric", "numeric,integer -> numeric"),
        row_of=_rounding_row(_round_half_up, decimal.ROUND_HALF_UP),
        sql=_rounding_sql,
        arrow=_rounding_arrow("round"),
    ),
    Declaration(
        name="trunc",
        signatures=signatures(
            *_ROUNDED, "numeric -> numeric", "double,integer -> double", "numeric,integer -> numeric"
        ),
        row_of=_rounding_row(math.trunc, decimal.ROUND_DOWN),
        sql=_rounding_sql,
        arrow=_rounding_arrow("trunc"),
    ),
    Declaration(
        name="sqrt",
        arrow=double_kernel(lambda x: pc.sqrt(x)),
        signatures=signatures("double -> double", "numeric -> numeric"),
        row_of=lambda _arguments, result: (
            (lambda value: numeric_text(DECIMAL_FUNCTIONS["sqrt"](decimal_of(value))))
            if result.kind == TypeKind.NUMERIC
            else _sqrt
        ),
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
        row_of=lambda _arguments, result: (
            (lambda value: numeric_text(DECIMAL_FUNCTIONS["log"](decimal_of(value))))
            if result.kind == TypeKind.NUMERIC
            else _logarithm
        ),
    ),
    _declare_math_function("exp", math.exp, sql="exp({0})"),
    _declare_math_function("sin", math.sin),
    _declare_math_function("cos", math.cos),
    _declare_math_function("tan", math.tan),
    _declare_math_function("cot", _cot, sql="cot({0})"),
    _declare_math_function("asin", _in_unit_range(math.asin)),
    _declare_math_function("acos", _in_unit_range(math.acos)),
    _declare_math_function("atan", math.atan),
    _declare_math_function("degrees", math.degrees, sql="degrees({0})"),
    _declare_math_function("radians", math.radians, sql="radians({0})"),
    Declaration(
        name="atan2",
        signatures=signatures("double,double -> double", "numeric,numeric -> numeric"),
        row_of=_real_or_numeric("atan2", math.atan2),
        arrow=double_kernel(lambda y, x: pc.atan2(y, x)),
    ),
    Declaration(
        name="_narrowed_sum",
        signatures=signatures("numeric -> bigint"),
        row=lambda value: checked_integer(int(decimal_of(value)), TypeKind.BIGINT),
        sql=lambda arguments, _result: "arrow_cast({0}, 'Int64')" if decimal_digits(arguments[0]) is not None else None,
    ),
    Declaration(name="pi", signatures=signatures("-> double"), row=lambda: math.pi),
    Declaration(
        name="random",
        signatures=signatures("-> double"),
        row=_CLOCK.random,
        sql="random()",
        volatility=Volatility.VOLATILE,
    ),
)
