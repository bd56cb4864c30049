"""Implements PostgreSQL's version of the functions and casts that CrateDB defines differently.

The analyzer chooses them while ``compatibility`` is ``postgres`` (``sql.analyze.expression.postgres_calls``). They are
ordinary functions, so a plan means the same on every node and in every session.
"""

from __future__ import annotations

import decimal
import math
import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy.errors import RowDivisionByZero
from cratepy.functions.kernel_utils import PartialResult, to_mask
from cratepy.functions.scalar.arithmetic import float_division, truncated_division
from cratepy.functions.scalar.datetime_kernels import in_microseconds
from cratepy.functions.scalar.text.strings import substring
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import intervals
from cratepy.types import lazy_compute as pc
from cratepy.types.canonical_strings import time_micros, time_text
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.float_format import float_texts, postgres_float_text
from cratepy.types.temporal import MICROS, civil_from_days, days_of_month
from cratepy.types.time_formatting import postgres_interval_text
from cratepy.types.values import EXACT_CONTEXT, decimal_of, numeric_text

#: PostgreSQL stores numerics in groups of four digits, and derives the scale of a quotient from the leading groups.
_GROUP_DIGITS: Final = 4
_QUOTIENT_DIGITS_MIN: Final = 16
_QUOTIENT_SCALE_MAX: Final = 1000
_OFFSET_SIGN: Final = re.compile(r"(?:UTC|GMT|UT)?([+-])(?=\d)")


def _declare_rounding(name: str, round_finite: Callable[[float], int], **implementation: Any) -> Declaration:
    """Declare a function that rounds a double to a whole number, which is a double too."""
    return Declaration(
        name=f"_postgres_{name}",
        signatures=signatures("double -> double"),
        row=lambda value: math.copysign(round_finite(value), value) if math.isfinite(value) else value,
        can_raise=False,
        monotonic_argument=0,
        **implementation,
    )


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
    scale = min(max(_QUOTIENT_DIGITS_MIN - _GROUP_DIGITS * weight, *written), _QUOTIENT_SCALE_MAX)
    # The quotient is cut after one more digit, which decides how it is rounded.
    digits = max(dividend.adjusted() - divisor.adjusted() + scale + 2, 1)
    context = EXACT_CONTEXT.copy()
    context.prec, context.rounding = digits, decimal.ROUND_DOWN
    quotient = context.divide(dividend, divisor)
    return numeric_text(quotient.quantize(decimal.Decimal(1).scaleb(-scale), decimal.ROUND_HALF_UP, EXACT_CONTEXT))


def _substring(text: str, start: int, length: int) -> str:
    """Return the characters at ``length`` positions from ``start``, of which those before the first are empty."""
    return substring(text, start, length if length < 0 else max(length + min(start - 1, 0), 0))


def _age(later: int, earlier: int) -> list[int]:
    """Subtract two timestamps field by field. Missing days are borrowed from the month of the earlier one."""
    if later < earlier:
        return intervals.negate(_age(earlier, later))
    (end_days, end_time), (start_days, start_time) = divmod(later, MICROS.per_day), divmod(earlier, MICROS.per_day)
    end, start = civil_from_days(end_days), civil_from_days(start_days)
    borrowed, micros = divmod(end_time - start_time, MICROS.per_day)
    months, days = 12 * (end[0] - start[0]) + end[1] - start[1], end[2] - start[2] + borrowed
    if days < 0:
        months, days = months - 1, days + days_of_month(start[0], start[1])
    return intervals.keep_hours(months, days, micros)


def _century(year: int) -> int:
    """Return the century of a year. The first begins with the year 1, and the one before it is -1."""
    return truncated_division(year + 99 if year > 0 else year - 100, 100)


def _iso_zone_name(name: str) -> str:
    """Reverse the sign of an offset, which is positive west of Greenwich for PostgreSQL and east of it for CrateDB."""
    found = _OFFSET_SIGN.match(name)
    return name if found is None else ("-" if found[1] == "+" else "+") + name[found.end() :]


def _round_time(time: str, digits: int) -> str:
    """Round a time of day to some digits of a second."""
    return time_text(_round_micros(time_micros(time), digits))


def _round_interval(interval: list[int], digits: int) -> list[int]:
    """Round an interval to some digits of a second."""
    months, days, micros = intervals.unpack(interval)
    return intervals.keep_hours(months, days, _round_micros(micros, digits))


def _round_micros(micros: int, digits: int) -> int:
    """Round microseconds to some digits of a second, and a tie away from zero."""
    step: int = 10 ** (MICROS.digits - min(max(digits, 0), MICROS.digits))
    return (abs(micros) + step // 2) // step * step * (-1 if micros < 0 else 1)


def _text_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[[Any], str]:
    """Return the row function that casts a boolean, a float or an interval to text."""
    match arguments[0].kind:
        case TypeKind.BOOLEAN:
            return lambda truth: "true" if truth else "false"
        case TypeKind.INTERVAL:
            return postgres_interval_text
    return partial(postgres_float_text, is_single=arguments[0].kind == TypeKind.REAL)


def _text_sql(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
    is_boolean = arguments[0].kind == TypeKind.BOOLEAN
    return "arrow_cast({0}, 'Utf8View')" if is_boolean else None


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    *(_declare_rounding(name, getattr(math, name), sql=f"{name}({{0}})") for name in ("floor", "ceil")),
    _declare_rounding("trunc", math.trunc, arrow=lambda _arguments, _result: pc.trunc),
    _declare_rounding("round", round, arrow=lambda _arguments, _result: pc.round),
    Declaration(
        name="_postgres_divide",
        signatures=signatures("double,double -> double", "numeric,numeric -> numeric"),
        row_of=lambda _arguments, result: divide_numerics if result.kind == TypeKind.NUMERIC else _divide_floats,
        arrow=lambda _arguments, result: None if result.kind == TypeKind.NUMERIC else _divide_float_arrays,
    ),
    Declaration(
        name="_postgres_substring",
        signatures=signatures("text,integer,integer -> text"),
        row=_substring,
        sql="arrow_cast(substr({0}, {1}, {2}), 'Utf8View')",
    ),
    Declaration(
        name="_postgres_age", signatures=signatures("timestamp,timestamp -> interval"), row_of=in_microseconds(_age)
    ),
    Declaration(
        name="_postgres_precision",
        signatures=signatures("time,integer -> time", "interval,integer -> interval"),
        row_of=lambda _arguments, result: _round_time if result.kind == TypeKind.TIME else _round_interval,
    ),
    Declaration(name="_postgres_century", signatures=signatures("integer -> integer"), row=_century, can_raise=False),
    Declaration(name="_postgres_zone", signatures=signatures("text -> text"), row=_iso_zone_name, can_raise=False),
    Declaration(
        name="_postgres_text",
        signatures=signatures(*(f"{kind} -> text" for kind in ("boolean", "real", "double", "interval"))),
        row_of=_text_row,
        sql=_text_sql,
        arrow=lambda arguments, _result: partial(float_texts, is_postgres=True) if arguments[0].is_numeric else None,
        can_raise=False,
    ),
)
