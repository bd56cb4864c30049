"""Provides the building blocks for vectorized date and time functions.

They contain no calendar or time zone logic. They call the row function once for each distinct day, hour or other unit
in the batch, and copy the results to the rows.
"""

from __future__ import annotations

import re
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
from cratepy.types.data_types import DATETIME_KINDS, DataType, TypeKind
from cratepy.types.temporal import (
    DAYS_PER_MONTH,
    MICROS,
    TICKS_PER_DAY,
    TICKS_PER_HOUR,
    TICKS_PER_MINUTE,
    TICKS_PER_SECOND,
    TimeUnit,
    unit_of_arrow,
)
from cratepy.types.values import checked_integer

#: Above this, sums of ticks could overflow.
_TICKS_MAX: Final = 2**60
#: The difference of two timestamps within this range fits in the days of an interval.
_DIFFERENCE_TICKS_MAX: Final = 2**56
#: An interval of up to this many days has a length that fits in 64 bits of microseconds.
_LENGTH_DAYS_MAX: Final = 10**8
#: Arrow's MONTH_DAY_NANO.
_INTERVAL: Final = np.dtype([("months", "<i4"), ("days", "<i4"), ("nanoseconds", "<i8")])
#: Values within this span are indexed directly instead of hashed. Timestamps usually arrive nearly sorted.
_SPAN_MAX: Final = 32
_PATTERN_PARTS_MAX: Final = 64
_PATTERN_CHARS_MAX: Final = 512

#: The field of a timestamp that a pattern element shows: its unit and the next larger unit in milliseconds (0 for
#: none).
TimeField = tuple[int, int]
DAY: Final[TimeField] = (TICKS_PER_DAY, 0)
HOUR: Final[TimeField] = (TICKS_PER_HOUR, TICKS_PER_DAY)
MINUTE: Final[TimeField] = (TICKS_PER_MINUTE, TICKS_PER_HOUR)
SECOND: Final[TimeField] = (TICKS_PER_SECOND, TICKS_PER_MINUTE)
SECOND_OF_DAY: Final[TimeField] = (TICKS_PER_SECOND, TICKS_PER_DAY)
FRACTION: Final[TimeField] = (1, TICKS_PER_SECOND)


def in_microseconds(compute: Callable[..., Any], *, takes_context: bool = False) -> RowMaker:
    """Return a factory of row functions for ``compute``, whose timestamps and dates all count microseconds.

    The row function converts the arguments from their own units, and the result to its unit, rounding down.
    """

    def make(types: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        scaled = [
            (index, one.unit.micros) for index, one in enumerate(types, takes_context) if one.kind in DATETIME_KINDS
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
            values = to_numbers(times.cast(unit.arrow))
            found = compute(values, unit, *others) if values.min() > -_TICKS_MAX and values.max() < _TICKS_MAX else None
            if found is None:
                return None
            found = pa.array(found) if isinstance(found, np.ndarray) else found
            return (pc.if_else(times.is_valid(), as_large_string(found), None) if times.null_count else found).cast(
                arrow_type(result)
            )

        return None if types[place].kind == TypeKind.INTERVAL else kernel

    return make


def _constant_value(array: Any, kind: DataType) -> Any:
    """Return the SQL value that all rows of the array share, or None if they differ, are NULL or there are none."""
    return from_arrow(array[:1], kind)[0] if is_repeated(array) else None


def _dictionary_encode(values: np.ndarray) -> tuple[list[int], np.ndarray]:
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
    days, places = _dictionary_encode(values // unit.per_day)
    return np.array([compute(day * unit.per_day) for day in days])[places]


def shift_timestamps(values: np.ndarray, shift: Callable[[int], int], unit: TimeUnit) -> np.ndarray:
    """Apply the time zone conversion ``shift`` to an array of timestamps.

    The offset is computed once per day, and once per row only on days when the clocks change.
    """
    offsets = map_by_day(lambda start: shift(start) - start, values, unit)
    changing = np.flatnonzero(
        offsets != map_by_day(lambda start: shift(start + unit.per_day) - start - unit.per_day, values, unit)
    )
    found = values + offsets
    found[changing] = list(map(shift, values[changing].tolist()))
    return found


def _take_as_views(texts: Any, places: np.ndarray) -> Any:
    """Take strings by index as a ``string_view`` array that shares their character data."""
    views = texts.cast(pa.string_view())
    chosen = value_codes(views).take(places)
    return pa.Array.from_buffers(pa.string_view(), len(places), [None, chosen.buffers()[1], *views.buffers()[2:]])


def format_timestamps(
    values: np.ndarray,
    unit: TimeUnit,
    pattern: str,
    part: re.Pattern[str],
    digits: Callable[[re.Match[str]], TimeField],
    write: Callable[[str, int], str],
) -> Any:
    """Format an array of timestamps by a pattern. Return None if the pattern is too long or has no elements.

    ``part`` finds the pattern's elements. ``digits`` gives the time unit that an element shows and the period after
    which it repeats, if any. ``write`` formats one element for one timestamp in microseconds.
    """
    if len(pattern) > _PATTERN_CHARS_MAX or not 0 < len(parts := list(part.finditer(pattern))) <= _PATTERN_PARTS_MAX:
        return None
    finest = min(_field_ticks(digits(found), unit)[0] for found in parts)
    moments, of_rows = _dictionary_encode(values // finest) if finest > 1 else (None, None)
    values = values if moments is None else np.array(moments) * finest
    texts, end = [], 0
    for found in parts:
        step, above = _field_ticks(digits(found), unit)
        shown, places = _dictionary_encode((values % above if above else values) // step)
        before = pattern[end : found.start()]
        texts.append(pa.array([before + write(found[0], one * step * unit.micros) for one in shown]).take(places))
        end = found.end()
    joined = pc.binary_join_element_wise(*texts, pattern[end:], "")
    return joined if of_rows is None else _take_as_views(joined, of_rows)


def _field_ticks(field: TimeField, unit: TimeUnit) -> TimeField:
    """Convert a field from milliseconds to ticks of ``unit``. The fraction of a second shows single ticks."""
    return 1 if field == FRACTION else field[0] * unit.per_millisecond, field[1] * unit.per_millisecond


def subtract_timestamps(left: Any, right: Any) -> PartialResult:
    """Subtract two arrays of timestamps into intervals of days and time. Extreme timestamps are marked for fallback."""
    first, second, unit = to_numbers(left), to_numbers(right), unit_of_arrow(left.type)
    is_far = (np.minimum(first, second) < -_DIFFERENCE_TICKS_MAX) | (np.maximum(first, second) > _DIFFERENCE_TICKS_MAX)
    rest = np.fmod(between := np.where(is_far, 0, first - second), unit.per_day)
    parts: np.ndarray = np.zeros(len(left), _INTERVAL)
    parts["days"], parts["nanoseconds"] = (between - rest) // unit.per_day, rest * (1000 * unit.micros)
    nulls = null_mask(left, right)
    validity = None if nulls is None else pa.array(~nulls).buffers()[1]
    buffers = [validity, pa.py_buffer(parts.view(np.uint8))]
    return PartialResult(pa.Array.from_buffers(pa.month_day_nano_interval(), len(left), buffers), is_far)


def _interval_fields(intervals: Any) -> np.ndarray:
    """Return an Arrow array of intervals as a NumPy array with the fields months, days and nanoseconds."""
    return np.frombuffer(intervals.buffers()[1], _INTERVAL, len(intervals), intervals.offset * _INTERVAL.itemsize)


def interval_seconds(intervals: Any) -> PartialResult:
    """Return the length of each interval in seconds. Intervals with months are marked for fallback."""
    parts = _interval_fields(intervals)
    lengths = parts["days"] * 86_400.0 + parts["nanoseconds"] // 1000 / MICROS.per_second
    return PartialResult(pa.array(lengths, mask=null_mask(intervals)), parts["months"] != 0)


def interval_lengths(intervals: Any) -> PartialResult:
    """Return the length of each interval in microseconds. Extremely long intervals are marked for fallback."""
    parts = _interval_fields(intervals)
    days = parts["months"].astype(np.int64) * DAYS_PER_MONTH + parts["days"]
    lengths = days * MICROS.per_day + parts["nanoseconds"] // 1000
    return PartialResult(pa.array(lengths, mask=null_mask(intervals)), np.abs(days) > _LENGTH_DAYS_MAX)
