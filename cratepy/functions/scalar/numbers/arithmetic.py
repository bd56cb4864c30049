"""Implements the arithmetic operators ``op_+ op_- op_* op_/ op_% op_^ op_negate`` and ``mod``.

They follow CrateDB. Integer overflow is an error, integer division truncates towards zero, and floats follow IEEE 754.
Numerics are exact, except that a quotient or a root has 38 digits. Intervals are added to timestamps by the calendar.

A binary operator has up to three implementations, chosen by its types: ``_arithmetic_row`` for single Python values,
``_arithmetic_sql`` for a template in the engine's SQL, and ``_arithmetic_arrow`` for an Arrow kernel.
"""

from __future__ import annotations

import decimal
import functools
import math
import operator
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import RowDivisionByZero, RowOverflow
from cratepy.functions.kernel_utils import PartialResult, null_mask, to_numbers
from cratepy.functions.scalar.numbers.decimal_kernels import (
    divide_short_to_digits,
    numeric_kernel,
    raise_to_small_powers,
)
from cratepy.functions.scalar.numbers.decimal_math import raise_to_power
from cratepy.functions.scalar.numbers.numeric_kernels import checked_arithmetic, float_power
from cratepy.functions.scalar.time.datetime_kernels import kernel_in_microseconds, subtract_timestamps
from cratepy.functions.scalar.time.interval_functions import combine_and_carry, make_interval_kernel
from cratepy.functions.signatures import ArrowMaker, Declaration, Signature, signatures
from cratepy.model.plan.expressions import Call, Literal
from cratepy.types import decimal_arrays, intervals
from cratepy.types.arrow import DECIMAL128_DIGITS_MAX, decimal_name
from cratepy.types.data_types import DATETIME_KINDS, FLOAT_KINDS, INTEGER_DIGITS, DataType, TypeKind, decimal_digits
from cratepy.types.sortable_numbers import WHOLE_DIGITS_MAX, out_of_range
from cratepy.types.temporal import MICROS, TICKS_PER_DAY, TimeUnit
from cratepy.types.values import EXACT_CONTEXT, checked_date, checked_integer, decimal_of, float32, numeric_text

#: Digits involved in a multiplication, modulo or power of numerics: about a millisecond of work.
NUMERIC_WORK_DIGITS_MAX: Final = 16_384

_SAME_TYPE_SIGNATURES: Final = (
    "integer,integer -> integer",
    "bigint,bigint -> bigint",
    "timestamp,timestamp -> timestamp",
    "timestamptz,timestamptz -> timestamptz",
    "real,real -> real",
    "double,double -> double",
    "numeric,numeric -> numeric",
)
#: Signatures for a date and a number of days. They allow no implicit casts, which would turn timestamps into days.
_DATE_AND_DAYS: Final = signatures(*(f"date,{kind} -> date" for kind in INTEGER_DIGITS), is_strict=True)
_DAYS_AND_DATE: Final = signatures(*(f"{kind},date -> date" for kind in INTEGER_DIGITS), is_strict=True)
_WITH_INTERVAL: Final = (
    "interval,timestamp -> timestamp",
    "timestamp,interval -> timestamp",
    "interval,timestamptz -> timestamptz",
    "timestamptz,interval -> timestamptz",
    "interval,date -> timestamp",
    "date,interval -> timestamp",
    "interval,interval -> interval",
)
_MINUS: Final = (
    "integer,integer -> integer",
    "bigint,bigint -> bigint",
    "real,real -> real",
    "double,double -> double",
    "numeric,numeric -> numeric",
    "timestamp,timestamp -> interval",
    "timestamptz,timestamptz -> interval",
    "timestamp,interval -> timestamp",
    "timestamptz,interval -> timestamptz",
    "date,interval -> timestamp",
    "interval,interval -> interval",
)
QUOTIENT_DIGITS: Final = 38
_QUOTIENT: Final = decimal.Context(prec=QUOTIENT_DIGITS, rounding=decimal.ROUND_HALF_UP)


def truncated_division(left: int, right: int) -> int:
    """Divide two integers, truncating towards zero. Raise RowDivisionByZero if ``right`` is 0."""
    if right == 0:
        raise RowDivisionByZero("/ by zero")
    quotient = abs(left) // abs(right)
    return quotient if (left < 0) == (right < 0) else -quotient


def _remainder(left: int, right: int) -> int:
    """Return the integer remainder, with the sign of the dividend."""
    return left - right * truncated_division(left, right)


def float_division(left: float, right: float) -> float:
    """Divide two floats as IEEE 754 does: division by zero gives infinity or NaN."""
    if right != 0:
        return left / right
    if left == 0 or math.isnan(left):
        return math.nan
    return math.copysign(math.inf, left) * math.copysign(1.0, right)


def _float_remainder(left: float, right: float) -> float:
    """Return the remainder with the dividend's sign, or NaN where IEEE 754 leaves it undefined."""
    if right == 0 or math.isinf(left) or math.isnan(left) or math.isnan(right):
        return math.nan
    return math.fmod(left, right)


def decimal_quotient(left: decimal.Decimal, right: decimal.Decimal) -> decimal.Decimal:
    """Divide two decimals to 38 significant digits. Raise RowDivisionByZero if ``right`` is 0."""
    if right == 0:
        raise RowDivisionByZero("/ by zero")
    return _QUOTIENT.divide(left, right)


def _decimal_remainder(left: decimal.Decimal, right: decimal.Decimal) -> decimal.Decimal:
    if right == 0:
        raise RowDivisionByZero("/ by zero")
    return EXACT_CONTEXT.remainder(left, right)


#: The operators whose cost grows faster than the number of digits.
_SUPERLINEAR_OPERATORS: Final = frozenset({"*", "%"})


def _numeric_row(symbol: str) -> Callable[[str, str], str]:
    """Return the row function of an arithmetic operator for two numerics, which are decimal strings."""
    compute = _DECIMAL[symbol]
    is_superlinear = symbol in _SUPERLINEAR_OPERATORS

    def calculate(left: str, right: str) -> str:
        first, second = decimal_of(left), decimal_of(right)
        if is_superlinear and len(left) + len(right) > NUMERIC_WORK_DIGITS_MAX:
            first, second = EXACT_CONTEXT.normalize(first), EXACT_CONTEXT.normalize(second)
            # Computing a remainder also computes the digits of the quotient.
            quotient = max(first.adjusted() - second.adjusted(), 0) if symbol == "%" else 0
            check_digit_limit(symbol, len(first.as_tuple().digits) + len(second.as_tuple().digits) + quotient)
        return numeric_text(compute(first, second))

    return calculate


def check_digit_limit(symbol: str, digits: float) -> None:
    """Raise RowOverflow if a numeric operation would process more digits than the limit allows."""
    if digits > NUMERIC_WORK_DIGITS_MAX:
        raise RowOverflow(
            f"numeric {symbol} numeric would work on {int(digits)} digits, "
            f"more than the limit of {NUMERIC_WORK_DIGITS_MAX}"
        )


_INTEGER: Final[dict[str, Callable[[int, int], int]]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": truncated_division,
    "%": _remainder,
}
_FLOAT: Final[dict[str, Callable[[float, float], float]]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": float_division,
    "%": _float_remainder,
}
_DECIMAL: Final[dict[str, Callable[[Any, Any], decimal.Decimal]]] = {
    "+": EXACT_CONTEXT.add,
    "-": EXACT_CONTEXT.subtract,
    "*": EXACT_CONTEXT.multiply,
    "/": decimal_quotient,
    "%": _decimal_remainder,
}
_DECIMAL_ARRAYS: Final[dict[str, Callable[..., decimal_arrays.DecimalArray]]] = {
    "+": decimal_arrays.add,
    "-": decimal_arrays.subtract,
    "*": decimal_arrays.multiply,
    "/": partial(decimal_arrays.divide_to_digits, digits=QUOTIENT_DIGITS),
    "%": decimal_arrays.find_remainders,
}
_INTERVAL: Final[dict[tuple[str, bool, bool], Callable[[Any, Any], Any]]] = {
    ("+", True, True): intervals.add,
    ("-", True, True): intervals.subtract,
    ("*", True, False): intervals.multiply,
    ("*", False, True): lambda left, right: intervals.multiply(right, left),
}
#: The operators on a timestamp and an interval or two timestamps, by which of the operands are intervals.
_TIMESTAMP: Final[dict[tuple[str, bool, bool], Callable[[TimeUnit, Any, Any], Any]]] = {
    ("+", False, True): lambda unit, left, right: intervals.add_to_timestamp(left, right, unit),
    ("+", True, False): lambda unit, left, right: intervals.add_to_timestamp(right, left, unit),
    ("-", False, True): lambda unit, left, right: intervals.add_to_timestamp(left, intervals.negate(right), unit),
    ("-", False, False): lambda unit, left, right: intervals.between(left, right, unit),
}
#: Timestamps are multiplied and divided as numbers of milliseconds, so that ``ts / 1000 * 1000`` means the same in
#: both units.
_MICROSECONDS: Final[dict[str, Callable[[int, int], int]]] = {
    **_INTEGER,
    "*": lambda left, right: left * right // MICROS.per_millisecond,
    "/": lambda left, right: truncated_division(left, right) * MICROS.per_millisecond,
}


def _arithmetic_row(symbol: str) -> Callable[[tuple[DataType, ...], DataType], Callable[..., Any]]:
    """Return a factory that picks the row function of the operator ``symbol`` by argument and result types."""

    def make(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        left, right = (argument.kind == TypeKind.INTERVAL for argument in arguments)
        if left or right or result.kind == TypeKind.INTERVAL:
            key = symbol, left, right
            return _INTERVAL.get(key) or functools.partial(_TIMESTAMP[key], arguments[left].unit)
        if result.kind == TypeKind.DATE:
            return _date_and_days_row(symbol, arguments)
        if result.kind == TypeKind.NUMERIC:
            return _numeric_row(symbol)
        if result.kind in FLOAT_KINDS:
            floating = _FLOAT[symbol]
            return floating if result.kind != TypeKind.REAL else lambda a, b: float32(floating(a, b))
        exact, kind = (_MICROSECONDS if result.has_micros else _INTEGER)[symbol], result.kind
        return lambda a, b: checked_integer(exact(a, b), kind)

    return make


def _date_and_days_row(symbol: str, arguments: tuple[DataType, ...]) -> Callable[[int, int], int]:
    """Return the row function that adds days to a date or subtracts them from it."""

    def moved(date: int, days: int) -> int:
        return checked_date(date + days * TICKS_PER_DAY)

    if symbol == "-":
        return lambda date, days: moved(date, -days)
    return moved if arguments[0].kind == TypeKind.DATE else lambda days, date: moved(date, days)


def _arithmetic_sql(symbol: str) -> Callable[[tuple[DataType, ...], DataType], str | None]:
    """Return a function that picks the engine SQL template of the operator ``symbol`` by its types.

    That function returns None if there is no template for the types.
    """

    def choose(arguments: tuple[DataType, ...], result: DataType) -> str | None:
        kinds = [argument.kind for argument in arguments]
        if result.kind in FLOAT_KINDS:
            return f"({{0}} {symbol} {{1}})"
        if result.kind == TypeKind.INTEGER and kinds == ["integer", "integer"]:
            if symbol in "+-*":
                # The result always fits in 64 bits, and the cast back to 32 reports an overflow.
                return f"arrow_cast(CAST({{0}} AS BIGINT) {symbol} CAST({{1}} AS BIGINT), 'Int32')"
            return f"({{0}} {symbol} {{1}})"
        if result.kind == TypeKind.BIGINT and kinds == ["bigint", "bigint"] and symbol in "/%":
            # The engine's operators raise on zero and on overflow, and the smallest bigint modulo -1 is 0.
            return f"({{0}} {symbol} {{1}})"
        if result.is_timestamp and symbol in "+-" and kinds[0] == result.kind and kinds[1] == "interval":
            return f"({{0}} {symbol} {{1}})"
        if result.kind == TypeKind.NUMERIC and symbol in "+-*":
            return _decimal_sql(symbol, arguments, result)
        return None

    return choose


def _arithmetic_arrow(symbol: str) -> ArrowMaker:
    """Return a factory of the Arrow kernel for the operator ``symbol``; it gives None for unsupported types."""

    def choose(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
        if result.kind == TypeKind.INTERVAL and all(argument.is_timestamp for argument in arguments):
            return subtract_timestamps
        if result.kind == TypeKind.INTERVAL:
            return make_interval_kernel(partial(combine_and_carry, _INTEGER[symbol]), arguments)
        is_time = [argument.kind in DATETIME_KINDS for argument in arguments]
        if result.kind in DATETIME_KINDS and symbol in "+-" and is_time[0] != is_time[1]:
            move = partial(_move_times, 1 if symbol == "+" else -1)
            return kernel_in_microseconds(move if is_time[0] else lambda a, b: move(b, a))(arguments, result)
        if result.is_timestamp and (symbol in "/%" or (symbol == "*" and result.has_micros)):
            return partial(_scale_timestamps, symbol, result.unit)
        return checked_arithmetic(symbol)(arguments, result)

    short = partial(divide_short_to_digits, digits=QUOTIENT_DIGITS) if symbol == "/" else None
    return numeric_kernel(_DECIMAL_ARRAYS[symbol], choose, short=short)


def _move_times(sign: int, micros: Any, steps: Any) -> Any:
    """Add or subtract the fields of intervals, or numbers of days, to or from an array of microseconds."""
    months, days, time = steps if isinstance(steps, tuple) else (0, steps, 0)
    moved = intervals.add_months(micros, sign * months, MICROS) if np.any(months) else micros
    return moved + sign * (days * MICROS.per_day + time)


def _scale_timestamps(symbol: str, unit: TimeUnit, left: pa.Array, right: pa.Array) -> PartialResult:
    """Compute ``*``, ``/`` or ``%`` for arrays of timestamps, which count as numbers of milliseconds."""
    first, second = to_numbers(left), to_numbers(right)
    if symbol == "*":
        found, is_odd = first * second // unit.per_millisecond, np.abs(first.astype(np.float64) * second) >= 2.0**62
    else:
        is_odd = second < unit.per_millisecond
        divisors = np.where(is_odd, 1, second)
        rests = np.fmod(first, divisors)
        found = rests if symbol == "%" else (first - rests) // divisors * unit.per_millisecond
    return PartialResult(pa.array(found, unit.arrow, mask=null_mask(left, right)), is_odd)


def _decimal_sql(symbol: str, arguments: tuple[DataType, ...], result: DataType) -> str | None:
    """Return the engine SQL template for a numeric operator, or None if no decimal type is known to hold the result."""
    if result.bounds is None:
        return None
    digits = [decimal_digits(argument) for argument in arguments]
    operands = ["{0}", "{1}"]
    if result.bounds[0] > DECIMAL128_DIGITS_MAX:
        operands = [f"arrow_cast({o}, 'Decimal256{d}')" for o, d in zip(operands, digits, strict=True)]
    return f"arrow_cast({operands[0]} {symbol} {operands[1]}, '{decimal_name(*result.bounds)}')"


def _negate_row(_arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any], Any]:
    """Return the row function of unary minus for the result type."""
    if result.kind == TypeKind.NUMERIC:
        return lambda value: numeric_text(decimal_of(value).copy_negate(), result)
    if result.kind in FLOAT_KINDS:
        return operator.neg
    if result.kind == TypeKind.INTERVAL:
        return intervals.negate
    return lambda value: checked_integer(-value, result.kind)


def _power(left: float, right: float) -> float:
    """Return ``left`` to the power of ``right`` as Java's Math.pow does, with NaN or infinity instead of an error."""
    try:
        return math.pow(left, right)
    except OverflowError:
        is_odd = right == int(right) and int(right) % 2 == 1
        return -math.inf if left < 0 and is_odd else math.inf
    except ValueError:
        return (
            math.nan
            if left != 0
            else math.copysign(math.inf, left)
            if right == int(right) and int(right) % 2
            else math.inf
        )


def _power_row(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the row function of ``^`` for the result type."""
    if result.kind != TypeKind.NUMERIC:
        return _power

    return _numeric_power


def _numeric_power(left: str, right: str) -> str:
    """Raise a numeric to a power.

    The result is exact for an integer to a positive integer power, and otherwise has up to 38 significant digits. Raise
    RowDivisionByZero for zero to a negative power, and RowOverflow if the result is undefined or too large.
    """
    base, exponent = EXACT_CONTEXT.normalize(decimal_of(left)), EXACT_CONTEXT.normalize(decimal_of(right))
    if not base and exponent < 0:
        raise RowDivisionByZero("zero raised to a negative power is undefined")
    is_exact = False
    if base == base.to_integral_value() and exponent == exponent.to_integral_value() and exponent > 0 and base:
        if base.adjusted() * exponent >= WHOLE_DIGITS_MAX:
            raise RowOverflow(out_of_range().message)
        coefficient = base.scaleb(-base.as_tuple().exponent, EXACT_CONTEXT)  # type: ignore[operator]
        check_digit_limit("^", min(float(abs(coefficient).log10(_QUOTIENT) * exponent), 2.0**63))
        is_exact = True
    try:
        power = EXACT_CONTEXT.power(base, exponent) if is_exact else raise_to_power(base, exponent, _QUOTIENT)
        return numeric_text(power)
    except decimal.InvalidOperation as error:
        raise RowOverflow("numeric power is not defined for these values") from error
    except decimal.Overflow as error:
        raise RowOverflow(out_of_range().message) from error


def can_overflow(call: Call) -> bool:
    """Return True unless all arguments are floats, whose arithmetic gives infinity or NaN instead of an error."""
    return any(argument.type.kind not in (TypeKind.REAL, TypeKind.DOUBLE) for argument in call.arguments)


def _sum_or_product_can_raise(call: Call) -> bool:
    """Return True unless the operands are floats, or numerics whose result has a type with enough digits for all."""
    return call.type.bounds is None and can_overflow(call)


def _division_can_raise(call: Call) -> bool:
    """Return True if a division or remainder can raise.

    It cannot for floats, or for integers with a literal divisor other than 0 and -1.
    """
    divisor = call.arguments[-1]
    is_safe = call.type.is_integer and isinstance(divisor, Literal) and divisor.value not in (0, -1)
    return not is_safe and can_overflow(call)


def _declare_operator(symbol: str, texts: tuple[str, ...], strict: tuple[Signature, ...] = ()) -> Declaration:
    """Build the declaration of a binary arithmetic operator."""
    return Declaration(
        name=f"op_{symbol}",
        aliases={"+": ("add",), "-": ("subtract",), "*": ("multiply",), "/": ("divide",)}.get(symbol, ()),
        signatures=signatures(*texts) + strict,
        row_of=_arithmetic_row(symbol),
        sql=_arithmetic_sql(symbol),
        arrow=_arithmetic_arrow(symbol),
        can_raise=_division_can_raise if symbol in ("/", "%") else _sum_or_product_can_raise,
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare_operator("+", _SAME_TYPE_SIGNATURES + _WITH_INTERVAL, _DATE_AND_DAYS + _DAYS_AND_DATE),
    _declare_operator("-", _MINUS, _DATE_AND_DAYS),
    _declare_operator("*", (*_SAME_TYPE_SIGNATURES, "integer,interval -> interval", "interval,integer -> interval")),
    _declare_operator("/", _SAME_TYPE_SIGNATURES),
    _declare_operator("%", _SAME_TYPE_SIGNATURES),
    Declaration(
        name="mod",
        aliases=("modulus",),
        signatures=signatures(*_SAME_TYPE_SIGNATURES),
        row_of=_arithmetic_row("%"),
        sql=_arithmetic_sql("%"),
        arrow=_arithmetic_arrow("%"),
        can_raise=_division_can_raise,
    ),
    Declaration(
        name="op_^",
        aliases=("power", "pow"),
        signatures=signatures("double,double -> double", "numeric,numeric -> numeric"),
        row_of=_power_row,
        arrow=numeric_kernel(partial(raise_to_small_powers, digits=QUOTIENT_DIGITS), lambda *_: float_power),
        can_raise=can_overflow,
    ),
    Declaration(
        name="op_negate",
        aliases=("_negate",),
        signatures=signatures(
            "double -> double",
            "real -> real",
            "integer -> integer",
            "bigint -> bigint",
            "smallint -> smallint",
            "numeric -> numeric",
            is_strict=True,
        ),
        row_of=_negate_row,
        sql=lambda arguments, result: "(- {0})" if result.kind in FLOAT_KINDS else None,
        arrow=numeric_kernel(decimal_arrays.negate, checked_arithmetic("negate")),
        can_raise=can_overflow,
    ),
)
