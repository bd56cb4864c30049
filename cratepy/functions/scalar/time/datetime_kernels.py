"""Provides the building blocks for vectorized date and time functions.

They contain no calendar or time zone logic. To find the weekdays of a batch of timestamps from two consecutive days,
``map_by_day`` calls the row function twice and copies the results to the rows. ``time_kernel`` turns such a NumPy
function into an Arrow kernel. Timestamps are *ticks*: milliseconds or microseconds since 1970, depending on their type.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import (
    PartialResult,
    as_large_string,
    is_repeated,
    null_mask,
    to_numbers,
    value_codes,
)
from cratepy.functions.signatures import ArrowMaker, RowMaker
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, from_arrow
from cratepy.types.clock_arrays import format_clocks, read_clocks
from cratepy.types.data_types import DATETIME_KINDS, DataType, TypeKind
from cratepy.types.fixed_width import from_numpy
from cratepy.types.temporal import DAYS_PER_MONTH, MICROS, TimeUnit, unit_of_arrow
from cratepy.types.values import checked_integer

#: Above this, sums of ticks could overflow.
TICKS_MAX: Final = 2**60
#: The difference of two timestamps within this range fits in the days of an interval.
_DIFFERENCE_TICKS_MAX: Final = 2**56
#: An interval of up to this many days has a length that fits in 64 bits of microseconds.
_LENGTH_DAYS_MAX: Final = 10**8
#: The microseconds of several times this many days, which are 27,000 years, fit in 64 bits.
_NEAR_DAYS_MAX: Final = 10**7
#: Arrow's MONTH_DAY_NANO.
_INTERVAL: Final[np.dtype] = np.dtype([("months", "<i4"), ("days", "<i4"), ("nanoseconds", "<i8")])
#: Values within this span are indexed directly instead of hashed. Timestamps usually arrive nearly sorted.
_SPAN_MAX: Final = 32


def in_microseconds(compute: Callable[..., Any], *, takes_context: bool = False) -> RowMaker:
    """Return a factory of row functions for ``compute``, whose timestamps and dates all count microseconds.

    The row function converts the arguments from their own units, and the result to its unit, rounding down.
    """

    def make(types: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        scaled = [
            (index, data_type.unit.micros)
            for index, data_type in enumerate(types, takes_context)
            if data_type.kind in DATETIME_KINDS
        ]
        divisor = result.unit.micros if result.kind in DATETIME_KINDS else None

        def row(*arguments: Any) -> Any:
            values = list(arguments)
            for index, factor in scaled:
                if values[index] is not None:
                    values[index] *= factor
            found = compute(*values)
            return found if divisor is None or found is None else checked_integer(found // divisor, result.kind)

        return row

    return make


def time_kernel(compute: Callable[..., Any], place: int) -> ArrowMaker:
    """Return a kernel factory for a function of one timestamp column, at argument index ``place``, and constants.

    ``compute`` gets that column as a NumPy array of ticks, then their unit, and then the constants. It may return
    None to leave the batch to the row function.
    """

    def make(types: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
        unit = types[place].unit

        def kernel(*arrays: Any) -> Any:
            times = arrays[place]
            others = [
                _constant_value(array, kind) for array, kind in zip(arrays, types, strict=True) if array is not times
            ]
            if None in others or times.null_count == len(times):
                return None
            values = to_numbers(times if times.type == unit.arrow else times.cast(unit.arrow))
            found = compute(values, unit, *others) if values.min() > -TICKS_MAX and values.max() < TICKS_MAX else None
            if found is None:
                return None
            found = pa.array(found) if isinstance(found, np.ndarray) else found
            return (pc.if_else(times.is_valid(), as_large_string(found), None) if times.null_count else found).cast(
                arrow_type(result)
            )

        return None if types[place].kind == TypeKind.INTERVAL else without_extremes(kernel)

    return make


def without_extremes(kernel: Callable[..., Any], *, is_for_texts: bool = False) -> Callable[..., Any]:
    """Wrap a kernel so that it sees NULL in place of extreme timestamps, whose rows are left to the row function.

    With ``is_for_texts``, those include the timestamps that may be outside the years 1 to 9999 in some time zone.
    """

    def guarded(*arrays: Any) -> Any:
        is_extreme: Any = np.zeros(len(arrays[0]), bool)
        given = list(arrays)
        for index, array in enumerate(arrays):
            if pa.types.is_timestamp(array.type):
                ticks, unit = to_numbers(array), unit_of_arrow(array.type)
                years = unit.year_1 + unit.per_day, unit.year_10000 - unit.per_day
                low, high = years if is_for_texts else (-TICKS_MAX, TICKS_MAX)
                if ticks.min(initial=0) <= low or ticks.max(initial=0) >= high:
                    is_extreme |= (ticks <= low) | (ticks >= high)
                    given[index] = pc.if_else(is_extreme, None, array)
        if (found := kernel(*given)) is None or not is_extreme.any():
            return found
        if isinstance(found, PartialResult):
            return PartialResult(found.values, found.needs_fallback | is_extreme)
        return PartialResult(found, is_extreme)

    return guarded


def kernel_in_microseconds(compute: Callable[..., Any]) -> ArrowMaker:
    """Return a kernel factory for a function of NumPy arrays, all of whose arguments may vary.

    Timestamps, dates and times of day count microseconds, and an interval is its three fields, also in the result. The
    rows with an argument that is far enough from zero to make a sum overflow are left to the row function.
    """

    def make(types: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        def kernel(*arrays: Any) -> PartialResult:
            values, masks = zip(*map(_read_micros, arrays, types), strict=True)
            found, nulls, is_far = compute(*values), null_mask(*arrays), np.logical_or.reduce(masks)
            if result.kind == TypeKind.INTERVAL:
                built = build_intervals(found[0], found[1], found[2], nulls)
                return PartialResult(built.values, built.needs_fallback | is_far)
            is_null = is_far if nulls is None else is_far | nulls
            if result.kind == TypeKind.TIME:
                return PartialResult(format_clocks(found, ~is_null), is_far)
            if result.kind in DATETIME_KINDS:
                return PartialResult(from_numpy(found // result.unit.micros, result.unit.arrow, ~is_null), is_far)
            return PartialResult(pa.array(found, mask=is_null), is_far)

        return kernel

    return make


def _read_micros(array: Any, kind: DataType) -> tuple[Any, Any]:
    """Return an argument for :func:`kernel_in_microseconds`, and a mask of the rows in which it is far from zero."""
    if kind.kind == TypeKind.INTERVAL:
        months, days, micros = fields = interval_fields(array)
        return fields, (np.abs(months) * DAYS_PER_MONTH + np.abs(days) > _NEAR_DAYS_MAX) | (np.abs(micros) >= 2**53)
    if kind.kind == TypeKind.TIME:
        return read_clocks(array), np.zeros(len(array), bool)
    numbers: Any
    if kind.is_integer:
        numbers, factor, limit = to_numbers(array).astype(np.int64), 1, _NEAR_DAYS_MAX
    else:
        numbers, factor = to_numbers(array.cast(kind.unit.arrow)), kind.unit.micros
        limit = _NEAR_DAYS_MAX * kind.unit.per_day
    return numbers * factor, (numbers < -limit) | (numbers > limit)


def _constant_value(array: Any, kind: DataType) -> Any:
    """Return the SQL value that all rows of the array share, or None if they differ, are NULL or there are none."""
    return from_arrow(array[:1], kind)[0] if is_repeated(array) else None


def dictionary_encode(values: np.ndarray) -> tuple[list[int], np.ndarray]:
    """Return a dictionary of values and each row's index into it.

    If the values span a narrow range, the dictionary is that whole range, including integers that do not occur.
    """
    least, most = int(values.min()), int(values.max())
    if most - least < _SPAN_MAX:
        return list(range(least, most + 1)), values - least
    encoded = pa.array(values).dictionary_encode()
    return encoded.dictionary.to_pylist(), encoded.indices.to_numpy()


def map_by_day(compute: Callable[[int], int], values: np.ndarray, unit: TimeUnit) -> np.ndarray:
    """Return, for each timestamp, the result of ``compute`` for the midnight that starts its day.

    ``compute`` is called once per day, possibly also for days in between that do not occur in ``values``.
    """
    days, places = dictionary_encode(values // unit.per_day)
    return np.array([compute(day * unit.per_day) for day in days])[places]


def take_as_views(texts: Any, places: np.ndarray) -> Any:
    """Take strings by index as a ``string_view`` array that shares their character data."""
    views = texts.cast(pa.string_view())
    chosen = value_codes(views).take(places)
    return pa.Array.from_buffers(pa.string_view(), len(places), [None, chosen.buffers()[1], *views.buffers()[2:]])


def subtract_timestamps(left: Any, right: Any) -> PartialResult:
    """Subtract two arrays of timestamps into intervals of days and time. Extreme timestamps are marked for fallback."""
    first, second, unit = to_numbers(left), to_numbers(right), unit_of_arrow(left.type)
    is_far = (np.minimum(first, second) < -_DIFFERENCE_TICKS_MAX) | (np.maximum(first, second) > _DIFFERENCE_TICKS_MAX)
    rest = np.fmod(between := np.where(is_far, 0, first - second), unit.per_day)
    found = build_intervals(0 * rest, (between - rest) // unit.per_day, rest * unit.micros, null_mask(left, right))
    return PartialResult(found.values, is_far)


def build_intervals(months: Any, days: Any, micros: Any, nulls: np.ndarray | None) -> PartialResult:
    """Build an Arrow array of intervals from NumPy arrays of whole numbers, marking those that do not fit."""
    fits = (np.abs(months) < 2**31) & (np.abs(days) < 2**30) & (np.abs(micros) < 2**53)
    parts: np.ndarray = np.zeros(len(months), _INTERVAL)
    parts["months"], parts["days"] = np.where(fits, months, 0), np.where(fits, days, 0)
    parts["nanoseconds"] = np.where(fits, micros, 0).astype(np.int64) * 1000
    buffers = [None if nulls is None else pa.array(~nulls).buffers()[1], pa.py_buffer(parts.view(np.uint8))]
    return PartialResult(pa.Array.from_buffers(pa.month_day_nano_interval(), len(months), buffers), ~fits)


def interval_fields(intervals: Any) -> tuple[Any, Any, Any]:
    """Return the months, days and microseconds of an Arrow array of intervals as NumPy arrays. NULL gives zeros."""
    parts = np.frombuffer(intervals.buffers()[1], _INTERVAL, len(intervals), intervals.offset * _INTERVAL.itemsize)
    if (nulls := null_mask(intervals)) is not None:
        parts = np.where(nulls, np.zeros(1, _INTERVAL), parts)
    return parts["months"].astype(np.int64), parts["days"].astype(np.int64), parts["nanoseconds"] // 1000


def interval_lengths(intervals: Any) -> PartialResult:
    """Return the length of each interval in microseconds. Extremely long intervals are marked for fallback."""
    months, days, micros = interval_fields(intervals)
    days += months * DAYS_PER_MONTH
    lengths = days * MICROS.per_day + micros
    return PartialResult(pa.array(lengths, mask=null_mask(intervals)), np.abs(days) > _LENGTH_DAYS_MAX)
