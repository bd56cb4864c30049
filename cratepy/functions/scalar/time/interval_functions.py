"""Builds, scales and normalizes intervals as PostgreSQL does (its manual, section 9.9).

An interval has three fields: months, days and microseconds. Each function here maps fields to fields, and works on
numbers and NumPy arrays alike. For example, ``1 month`` times 1.5 is ``1 month 15 days``.

Unlike the operators of :mod:`cratepy.types.intervals`, these functions do not carry hours into days. In UTC, where
every day has 24 hours, the analyzer applies ``_carry_hours`` to a product or a quotient.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np

from cratepy.errors import RowDivisionByZero, RowOverflow, SQLParseError
from cratepy.functions.kernel_utils import PartialResult, constant_value_of, null_mask, to_numbers
from cratepy.functions.scalar.time.datetime_kernels import build_intervals, interval_fields
from cratepy.functions.scalar.time.fields import divide
from cratepy.functions.scalar.time.truncation import truncate_interval
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import intervals
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.temporal import DAYS_PER_MONTH, MICROS
from cratepy.types.time_zones import offset_text

#: The months, days and microseconds of an interval, or arrays of them. A function may return floats, which are whole.
IntervalFields = tuple[Any, Any, Any]


def _scale(apply: Callable[[Any, Any], Any], interval: IntervalFields, factor: Any) -> IntervalFields:
    """Multiply or divide an interval. The fraction of a month becomes days, and the fraction of a day becomes time."""
    months, days, micros = (apply(np.float64(field), factor) for field in interval)
    more_days = np.round((months - np.trunc(months)) * DAYS_PER_MONTH, 6)
    seconds = np.round((days - np.trunc(days) + more_days - np.trunc(more_days)) * 86_400, 6)
    whole_days = np.trunc(seconds / 86_400)
    micros = np.rint(micros + (seconds - whole_days * 86_400) * MICROS.per_second)
    return np.trunc(months), np.trunc(days) + whole_days + np.trunc(more_days), micros


def _divide(interval: IntervalFields, divisor: Any) -> IntervalFields:
    if not isinstance(divisor, np.ndarray) and divisor == 0:
        raise RowDivisionByZero("/ by zero")
    return _scale(operator.truediv, interval, divisor)


def _make(years: Any, months: Any, weeks: Any, days: Any, hours: Any, minutes: Any, seconds: Any) -> IntervalFields:
    micros = (hours * 60 + minutes) * float(MICROS.per_minute) + np.rint(seconds * MICROS.per_second)
    return years * 12 + months, weeks * 7 + days, micros


def _carry(high: Any, low: Any, size: int) -> tuple[Any, Any]:
    """Move whole multiples of ``size`` from a field to the next higher one."""
    whole = divide(low, size)
    return high + whole, low - whole * size


def _borrow(high: Any, low: Any, size: int, sign: Any) -> tuple[Any, Any]:
    """Borrow one unit from ``high`` where its sign is opposite to ``sign``: 1 day and -1 hour become 23 hours."""
    moved = np.sign(high) * (np.sign(high) * np.sign(sign) < 0)
    return high - moved, low + moved * size


def _carry_hours(interval: IntervalFields) -> IntervalFields:
    """Carry whole days out of the time, as :func:`cratepy.types.intervals.make_interval` does."""
    return interval[0], *_carry(interval[1], interval[2], MICROS.per_day)


def combine_and_carry(apply: Callable[[Any, Any], Any], left: Any, right: Any) -> IntervalFields:
    """Add or subtract arrays of intervals, or multiply them by integers, as the ordinary operators do.

    Where a float cannot hold the time exactly, the months are set to infinity, which sends the row to the row function.
    """
    pairs = zip(*(operand if isinstance(operand, tuple) else (operand,) * 3 for operand in (left, right)), strict=True)
    months, days, micros = (apply(first.astype(np.float64), second) for first, second in pairs)
    return _carry_hours((np.where(np.abs(micros) < 2**52, months, np.inf), days, micros))


def _justify_hours(interval: IntervalFields) -> IntervalFields:
    months, days, micros = _carry_hours(interval)
    return months, *_borrow(days, micros, MICROS.per_day, micros)


def _justify_days(interval: IntervalFields) -> IntervalFields:
    months, days = _carry(interval[0], interval[1], DAYS_PER_MONTH)
    return *_borrow(months, days, DAYS_PER_MONTH, days), interval[2]


def _justify(interval: IntervalFields) -> IntervalFields:
    months, days, micros = _carry_hours(interval)
    months, days = _carry(months, days, DAYS_PER_MONTH)
    months, days = _borrow(months, days, DAYS_PER_MONTH, days + (days == 0) * micros)
    return months, *_borrow(days, micros, MICROS.per_day, micros)


def _make_row(compute: Callable[..., IntervalFields], *values: Any) -> list[int]:
    with np.errstate(all="ignore"):
        fields = compute(*(intervals.unpack(value) if isinstance(value, list) else value for value in values))
    if not all(abs(field) < 2**63 for field in fields):
        raise RowOverflow("interval out of range")
    return intervals.keep_hours(*map(int, fields))


def make_interval_kernel(compute: Callable[..., IntervalFields], arguments: tuple[DataType, ...]) -> Callable[..., Any]:
    """Return the kernel of a function that computes the fields of an interval from intervals and numbers."""

    def kernel(*arrays: Any) -> PartialResult:
        values = (
            interval_fields(array) if kind.kind == TypeKind.INTERVAL else to_numbers(array) * np.int64(1)
            for array, kind in zip(arrays, arguments, strict=True)
        )
        with np.errstate(all="ignore"):
            return build_intervals(*compute(*values), null_mask(*arrays))

    return kernel


def _truncate_kernel(periods: Any, values: Any) -> PartialResult | None:
    if (period := constant_value_of(periods)) is None or values.null_count == len(values):
        return None
    return build_intervals(*truncate_interval(period, interval_fields(values)), null_mask(values))


def _offset_zone(interval: list[int]) -> str:
    """Return the name of the time zone that is an interval east of Greenwich."""
    months, days, micros = intervals.unpack(interval)
    if months or days:
        raise SQLParseError("An interval that stands for a time zone must not have months or days")
    return offset_text(divide(micros, MICROS.per_second))


def _declare(name: str, parameters: str, compute: Callable[..., IntervalFields]) -> Declaration:
    return Declaration(
        name=name,
        signatures=signatures(f"{parameters} -> interval"),
        row=partial(_make_row, compute),
        arrow=lambda arguments, _result: make_interval_kernel(compute, arguments),
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare("make_interval", "integer," * 6 + "double", _make),
    _declare("justify_hours", "interval", _justify_hours),
    _declare("justify_days", "interval", _justify_days),
    _declare("justify_interval", "interval", _justify),
    _declare("_carry_hours", "interval", _carry_hours),
    Declaration(
        name="_interval_date_trunc",
        signatures=signatures("text,interval -> interval"),
        row=lambda period, value: intervals.pack(*truncate_interval(period, intervals.unpack(value))),
        arrow=lambda _arguments, _result: _truncate_kernel,
    ),
    Declaration(name="_offset_zone", signatures=signatures("interval -> text"), row=_offset_zone),
    _declare("_interval_times", "interval,double", partial(_scale, operator.mul)),
    _declare("_interval_divided", "interval,double", _divide),
    _declare("_interval_plus", "interval,interval", lambda first, second: tuple(map(operator.add, first, second))),
    _declare("_interval_minus", "interval,interval", lambda first, second: tuple(map(operator.sub, first, second))),
)
