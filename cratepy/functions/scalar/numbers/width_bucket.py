"""Implements ``width_bucket``, which numbers the histogram bucket that a value falls into, as PostgreSQL does.

``width_bucket(5, 0, 10, 5)`` divides 0 to 10 into five equal buckets, and returns 3. The second form takes the sorted
lower bounds of the buckets: ``width_bucket(5, [1, 4, 9])`` is 2.
"""

from __future__ import annotations

import bisect
import decimal
import math
from collections.abc import Callable
from fractions import Fraction
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import SQLParseError
from cratepy.functions.kernel_utils import PartialResult, is_repeated, null_mask, to_numbers
from cratepy.functions.scalar.numbers.decimal_kernels import numeric_kernel
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import FLOAT_KINDS, DataType, TypeKind
from cratepy.types.decimal_arrays import DecimalArray, divide, multiply, subtract
from cratepy.types.decimal_conversion import from_integers, write_integers
from cratepy.types.ordering import order_key
from cratepy.types.values import EXACT_CONTEXT, checked_integer, decimal_of

_INTEGER_MAX: Final = 2**31 - 1


def _make_width_bucket(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., int]:
    """Return the row function of ``width_bucket`` for these argument types."""

    def by_thresholds(value: Any, thresholds: list[Any]) -> int:
        if None in thresholds:
            raise SQLParseError("thresholds array must not contain NULLs")
        kind = arguments[0]
        return bisect.bisect_right(thresholds, order_key(value, kind), key=lambda threshold: order_key(threshold, kind))

    def of_numerics(value: Any, start: Any, end: Any, count: int) -> int:
        with decimal.localcontext(EXACT_CONTEXT):
            return _find_bucket(decimal_of(value), decimal_of(start), decimal_of(end), count)

    if len(arguments) == 2:
        return by_thresholds
    return of_numerics if arguments[0].kind == TypeKind.NUMERIC else _find_float_bucket


def _find_float_bucket(value: float, start: float, end: float, count: int) -> int:
    """Check the floats of a call of ``width_bucket``, and return the bucket."""
    if math.isnan(value) or math.isnan(start) or math.isnan(end):
        raise SQLParseError("operand, lower bound, and upper bound cannot be NaN")
    if math.isinf(start) or math.isinf(end):
        raise SQLParseError("lower and upper bounds must be finite")
    if math.isfinite(value) and math.isinf((end - start) * count):
        # Floats would overflow, so exact fractions are used.
        return _find_bucket(Fraction(value), Fraction(start), Fraction(end), count)
    return _find_bucket(value, start, end, count)


def _find_bucket[Number: (float, Fraction, decimal.Decimal)](
    value: Number, start: Number, end: Number, count: int
) -> int:
    """Return which of ``count`` equal buckets holds the value: 0 before ``start``, ``count + 1`` from ``end`` on."""
    if count <= 0:
        raise SQLParseError("count must be greater than zero")
    if start == end:
        raise SQLParseError("lower bound cannot equal upper bound")
    if start > end:
        value, start, end = -value, -start, -end
    if value < start:
        return 0
    if value >= end:
        return checked_integer(count + 1, TypeKind.INTEGER)
    if isinstance(value, decimal.Decimal):
        return int(count * (value - start) // (end - start)) + 1
    return min(int(count * (value - start) / (end - start) + 1), count)


def _width_bucket_kernel(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the kernel of ``width_bucket`` for numbers and timestamps, or None for other types."""
    if len(arguments) == 4:
        return numeric_kernel(_find_numeric_buckets)(arguments, result) or _find_float_buckets
    kind = arguments[0]
    return _search_thresholds if kind.is_integer or kind.is_timestamp or kind.kind in FLOAT_KINDS else None


def _find_float_buckets(*arrays: pa.Array) -> PartialResult:
    """Compute ``width_bucket`` for arrays of doubles. Rows that may be errors are left to the row function."""
    value, start, end, count = map(to_numbers, arrays)
    with np.errstate(all="ignore"):
        sign = np.sign(end - start)
        value, start, end = sign * value, sign * start, sign * end
        is_plain = np.isfinite((end - start) * count) & (sign != 0) & ~np.isnan(value)
        is_plain &= (count > 0) & (count < _INTEGER_MAX)
        inside = np.minimum(count * (value - start) / (end - start) + 1, count)
        buckets = np.where(value < start, 0, np.where(value >= end, count + 1, inside)).astype(np.int32)
    return PartialResult(pa.array(buckets, mask=null_mask(*arrays)), ~is_plain)


def _find_numeric_buckets(value: DecimalArray, start: DecimalArray, end: DecimalArray, count: Any) -> DecimalArray:
    """Compute ``width_bucket`` for arrays of numerics."""
    distance, width = subtract(value, start), subtract(end, start)
    counts = from_integers(count, (count > 0) & (count < _INTEGER_MAX))
    passed = divide(multiply(distance, counts), width)
    buckets = np.minimum(to_numbers(write_integers(passed).fill_null(_INTEGER_MAX)), count) + 1
    return from_integers(buckets * (distance.signs * width.signs >= 0), passed.is_known)


def _search_thresholds(values: pa.Array, lists: pa.Array) -> pa.Array | None:
    """Compute ``width_bucket`` for one constant, sorted array of thresholds. Return None for any other."""
    if not is_repeated(lists) or lists[0].values.null_count:
        return None
    thresholds = to_numbers(lists[0].values)
    if not (thresholds[:-1] <= thresholds[1:]).all():
        return None
    return pa.array(thresholds.searchsorted(to_numbers(values), side="right"), pa.int32(), mask=null_mask(values))


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="width_bucket",
        signatures=signatures(
            "double,double,double,integer -> integer", "numeric,numeric,numeric,integer -> integer", "E,E[] -> integer"
        ),
        row_of=_make_width_bucket,
        arrow=_width_bucket_kernel,
    ),
)
