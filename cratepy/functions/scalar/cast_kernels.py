"""Casts whole Arrow arrays, for the pairs of types where the engine's cast differs from ours.

Values in unusual formats are marked for the row-by-row fallback in :mod:`cratepy.types.casts`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import (
    PartialResult,
    as_large_string,
    keep_matching,
    null_mask,
    string_scalar,
    to_mask,
    to_numbers,
)
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BIGINT, DATE, DOUBLE, REAL, TEXT, DataType, TypeKind
from cratepy.types.scalar_casts import round_to_precision
from cratepy.types.temporal import (
    MICROS,
    MILLIS,
    TimeUnit,
    unit_of_arrow,
)
from cratepy.types.time_formatting import iso_timestamp_texts
from cratepy.types.values import DATE_DAYS_MAX, INTEGER_RANGES

_INTEGER: Final = r"-?[0-9]{1,18}"
_FLOAT: Final = r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][+-]?[0-9]{1,2})?"
_LOCAL_TIME: Final = r"[0-9]{4}-[0-9]{2}-[0-9]{2}(?:[T ][0-9]{2}:[0-9]{2}:[0-9]{2}(?:\.[0-9]{1,6})?"
_ZONE: Final = r"(?:Z|[+-](?:0[0-9]|1[0-7])(?::[0-5][0-9])?)"
#: Below this, doubles represent every integer, and the error of a product is far less than a thousandth.
_SCALED_MAX: Final = 1e12
#: Timestamps within this many microseconds of 1970 can be rounded without an overflow.
_MICROS_MAX: Final = 2**62


def find_cast_kernel(source: DataType, target: DataType, *, is_implicit: bool = False) -> Callable[[Any], Any] | None:
    """Return the kernel that casts an array from ``source`` to ``target``, or None if there is none.

    A string that is too long for the target is truncated, or with ``is_implicit`` marked for fallback to the row
    function.
    """
    if source.kind == target.kind == TypeKind.TEXT and target.length is not None:
        return partial(_check_string_lengths if is_implicit else _truncate_strings, length=target.length)
    if source.kind == TypeKind.TEXT:
        return _find_parsing_kernel(target)
    if target.is_timestamp and (source.is_timestamp or source.is_integer or source == DATE):
        return partial(_to_timestamps, target=target)
    if source.has_micros and target in (BIGINT, DOUBLE):
        return partial(_to_epoch_millis, target=target)
    if source.is_timestamp or source == DATE:
        return iso_timestamp_texts if target == TEXT else _to_dates if target == DATE else None
    if target.is_integer and (source.is_integer or source in (REAL, DOUBLE)):
        return partial(_to_integers, target=target)
    if source != DOUBLE:
        return None
    if (
        target.kind == TypeKind.NUMERIC
        and target.precision is not None
        and target.scale is not None
        and target.precision <= 38
    ):
        return partial(_to_decimals, target=target) if 0 <= target.scale <= 12 else None
    return _format_doubles if target == TEXT else _to_reals if target == REAL else None


def cast_name(source: DataType, target: DataType) -> str:
    """Return the name that EXPLAIN shows for a cast."""
    return f"{source.name}::{target.name}"


def _find_parsing_kernel(target: DataType) -> Callable[[Any], Any] | None:
    """Return the kernel that parses a string array into ``target``, or None if there is none."""
    if target.is_integer:
        return _compose(_make_parsing_kernel(_INTEGER, pa.int64()), partial(_to_integers, target=target))
    if target in (DOUBLE, REAL):
        return (
            _make_parsing_kernel(_FLOAT, pa.float64())
            if target == DOUBLE
            else _compose(_make_parsing_kernel(_FLOAT, pa.float64()), _to_reals)
        )
    if target.is_timestamp or target == DATE:
        times = partial(_parse_timestamps, keeps_zone=target.kind == TypeKind.TIMESTAMPTZ, unit=target.unit)
        if target.precision not in (None, MICROS.digits):
            return _compose(times, partial(_to_timestamps, target=target))
        return _compose(times, _to_dates) if target == DATE else times
    return None


def _compose(
    first: Callable[[Any], PartialResult | None], second: Callable[[Any], PartialResult]
) -> Callable[[Any], PartialResult | None]:
    """Compose two kernels. A row falls back to the row function if either kernel marks it."""

    def kernel(array: pa.Array) -> PartialResult | None:
        if (between := first(array)) is None:
            return None
        found = second(between.values)
        return PartialResult(found.values, found.needs_fallback | between.needs_fallback)

    return kernel


def _make_parsing_kernel(form: str, kind: pa.DataType) -> Callable[[Any], PartialResult]:
    """Return a kernel that casts the strings matching the regex ``form`` to ``kind`` and marks the
    rest for fallback.
    """

    def kernel(texts: pa.Array) -> PartialResult:
        usual, is_left = keep_matching(texts, form)
        return PartialResult(usual.cast(kind), is_left)

    return kernel


def _check_string_lengths(texts: pa.Array, length: int) -> PartialResult:
    """Pass strings through unchanged, marking those longer than ``length`` for fallback."""
    return PartialResult(texts, to_mask(pc.greater(pc.utf8_length(as_large_string(texts)), length)))


def _truncate_strings(texts: pa.Array, length: int) -> pa.Array:
    """Cut each string to at most ``length`` characters."""
    return pc.utf8_slice_codeunits(as_large_string(texts), 0, length)


def _to_integers(array: pa.Array, target: DataType) -> PartialResult:
    """Truncate numbers to integers, marking those outside the range of ``target`` for fallback."""
    values, (low, high) = to_numbers(array), INTEGER_RANGES[target.kind]
    if values.dtype.kind == "f":
        values = np.trunc(values.astype(np.float64))
        # The largest bigint cannot be represented as a double, but the next integer can.
        fits = (values >= low) & (values < float(high + 1))
    else:
        fits = (values >= low) & (values <= high)
    return PartialResult(pa.array(np.where(fits, values, 0).astype(np.int64), mask=null_mask(array)), ~fits)


def _to_reals(doubles: pa.Array) -> PartialResult:
    """Cast doubles to 32-bit floats, marking infinite results for fallback."""
    found = doubles.cast(pa.float32(), safe=False)
    return PartialResult(found, to_mask(pc.is_inf(found)))


def _to_timestamps(array: pa.Array, target: DataType) -> PartialResult:
    """Cast timestamps, dates or epoch milliseconds to a timestamp type, marking extreme values for fallback."""
    unit = unit_of_arrow(array.type)
    values = to_numbers(array.cast(MILLIS.arrow if pa.types.is_date(array.type) else pa.int64()))
    limit = _MICROS_MAX // unit.micros
    micros = round_to_precision(values * unit.micros, target.second_digits if target.has_micros else MICROS.digits)
    found = pa.array(micros // target.unit.micros, target.unit.arrow, mask=null_mask(array))
    return PartialResult(found, (values < -limit) | (values > limit))


def _to_epoch_millis(timestamps: pa.Array, target: DataType) -> PartialResult:
    """Cast timestamps in microseconds to epoch milliseconds, which keep their fraction as doubles."""
    values = to_numbers(timestamps)
    millis = values // MICROS.per_millisecond if target == BIGINT else values / MICROS.per_millisecond
    # NumPy rounds a large integer to a double before it divides, and Python only afterwards.
    return PartialResult(pa.array(millis, mask=null_mask(timestamps)), (np.abs(values) > 2**53) & (target != BIGINT))


def _to_dates(timestamps: pa.Array) -> PartialResult:
    """Cast timestamps to days, marking those out of range for fallback."""
    days: np.ndarray = to_numbers(timestamps) // unit_of_arrow(timestamps.type).per_day
    return PartialResult(pa.array(days.astype(np.int32), mask=null_mask(timestamps)), np.abs(days) > DATE_DAYS_MAX)


def _parse_timestamps(texts: pa.Array, *, keeps_zone: bool, unit: TimeUnit) -> PartialResult | None:
    """Parse ISO 8601 strings into timestamps, marking other formats for fallback. Return None if a date is invalid.

    Arrow cannot parse strings with and without a zone in one call, so they are handled separately.
    """
    usual, is_left = keep_matching(texts, f"{_LOCAL_TIME}{_ZONE}?)?")
    has_zone = pc.match_substring_regex(usual, rf":.*{_ZONE}\z")
    try:
        if not to_mask(has_zone).any():
            found = usual.cast(pa.timestamp("us"))
        elif not keeps_zone:
            found = pc.if_else(has_zone, pc.replace_substring_regex(usual, rf"{_ZONE}\z", ""), usual).cast(
                pa.timestamp("us")
            )
        else:
            zoned = pc.if_else(has_zone, usual, None).cast(pa.timestamp("us", "UTC")).view(pa.timestamp("us"))
            found = pc.coalesce(zoned, pc.if_else(has_zone, None, usual).cast(pa.timestamp("us")))
    except pa.ArrowInvalid:
        return None  # A day or an hour that does not exist.
    return PartialResult(pa.array(to_numbers(found) // unit.micros, unit.arrow, mask=null_mask(found)), is_left)


def _format_doubles(doubles: pa.Array) -> PartialResult:
    """Format doubles as strings, marking those that need an exponent for fallback.

    Arrow produces the same shortest digits but omits ``.0``.
    """
    sizes, digits = np.abs(to_numbers(doubles)), doubles.cast(pa.large_string())
    ends = pc.if_else(pc.match_substring(digits, "."), string_scalar(""), string_scalar(".0"))
    is_plain = ((sizes >= 1e-3) & (sizes < 1e7)) | (sizes == 0)
    return PartialResult(pc.binary_join_element_wise(digits, ends, string_scalar("")), ~is_plain)


def _to_decimals(doubles: pa.Array, target: DataType) -> PartialResult:
    """Round doubles to the decimal type ``target``.

    Values that are too large, or nearly halfway between two results, are marked for fallback, where their shortest
    decimal representation decides.
    """
    assert target.precision is not None
    assert target.scale is not None
    with np.errstate(over="ignore", invalid="ignore"):
        scaled = to_numbers(doubles) * 10.0**target.scale
        whole = np.rint(scaled)
        is_sure = (np.abs(whole) < min(_SCALED_MAX, 10.0**target.precision)) & (np.abs(scaled - whole) < 0.499)
    units = pa.array(np.where(is_sure, whole, 0).astype(np.int64), mask=null_mask(doubles))
    return PartialResult(units.cast(pa.decimal128(38, 0)).view(arrow_type(target)), ~is_sure)
