"""Implements ``time_bucket``, which rounds a time or an integer down to the start of its bucket.

With a width of 15 minutes, 10:37 becomes 10:30. ``Buckets.round_down`` converts a time to local time, computes its
bucket's number as ``(time - origin) // width``, and converts that bucket's start back. Times are *ticks*: milliseconds
or microseconds since 1970.

Buckets have a fixed width or a number of months. In a time zone they follow the local clock, so a day can have 23 or 25
hours. The analyzer supplies every optional argument (:mod:`cratepy.sql.analyze.expression.bucket_calls`).
"""

from __future__ import annotations

import bisect
import re
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import RowOverflow, SQLParseError
from cratepy.functions.kernel_utils import is_repeated, null_mask, to_numbers
from cratepy.functions.scalar.time.datetime_kernels import map_by_day
from cratepy.functions.signatures import Declaration, signatures
from cratepy.support.records import dataclass
from cratepy.types import intervals
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.temporal import MICROS, MILLIS, TimeUnit, civil_from_days, days_from_civil
from cratepy.types.time_zones import TimeZone, require_zone

#: Times, widths and offsets stay below this, so that their sums fit in 64 bits.
_MAGNITUDE_MAX: Final = 2**61
_MONTHS_MAX: Final = 12 * 10_000
#: Matches a width that is written as a string but has no unit.
INTEGER_PATTERN: Final = r"\s*[+-]?[0-9]+\s*"


@dataclass(frozen=True, slots=True)
class Buckets:
    """A division of the times or integers into buckets, which are numbered from the origin."""

    #: The length of a bucket and the start of bucket 0. Both count months if ``counts_months`` is set, and else ticks.
    width: int
    origin: int
    counts_months: bool = False
    #: The ticks by which every bucket is moved.
    offset: int = 0
    zone: TimeZone | None = None
    unit: TimeUnit = MILLIS

    def round_down(self, values: np.ndarray) -> np.ndarray:
        """Return the start of the bucket of each value in a non-empty array."""
        starts = self._local_starts(self._numbers(values))
        if self.zone is None:
            return starts
        earlier, later = self._occurrences(starts)
        # When the clocks go back, short buckets occur twice. A value belongs to the occurrence that contains it.
        return np.where(later <= values, later, earlier) if self._is_short else earlier

    def numbers_between(self, low: int, high: int) -> range:
        """Return the numbers of the buckets that cover ``low`` to ``high`` inclusive, and possibly a few more."""
        if low > high:
            return range(0)
        first, last = self._numbers(np.array([low, high])).tolist()
        if self.zone is None or self.counts_months:
            return range(first, last + 1)
        # Clocks that go back near an end of the range show times from before its start or after its end.
        day = min(self.unit.per_day, high - low)
        offsets_s = self.zone.offset_s(np.array([low, low + day, high - day, high]), self.unit)
        margin = -(-int(np.ptp(offsets_s)) * self.unit.per_second // self.width)
        return range(first - margin, last + margin + 1)

    def starts_between(self, low: int, high: int) -> np.ndarray:
        """Return the ascending starts of the buckets that cover ``low`` to ``high`` inclusive."""
        numbers = self.numbers_between(low, high)
        starts = self._local_starts(np.arange(numbers.start, numbers.stop))
        if self.zone is None or not numbers:
            return starts
        moments = np.concatenate(self._occurrences(starts))
        return np.unique(self.round_down(np.append(moments[(moments >= low) & (moments <= high)], low)))

    @property
    def _is_short(self) -> bool:
        return not self.counts_months and self.width < self.unit.per_day

    def _numbers(self, values: np.ndarray) -> np.ndarray:
        """Return the number of each value's bucket. Raise RowOverflow for a value near the limits of 64 bits."""
        if values.min() <= -_MAGNITUDE_MAX or values.max() >= _MAGNITUDE_MAX:
            raise RowOverflow("The value is out of range for time_bucket")
        local: np.ndarray = (values if self.zone is None else self.zone.to_local(values, self.unit)) - self.offset
        if self.counts_months:
            local = map_by_day(lambda midnight: _month_of(midnight, self.unit), local, self.unit)
        numbers: np.ndarray = (local - self.origin) // self.width
        return numbers

    def _local_starts(self, numbers: np.ndarray) -> np.ndarray:
        """Return the local time at which each of the numbered buckets starts."""
        starts: np.ndarray = numbers * self.width + self.origin
        if self.counts_months:
            starts = starts.astype("M8[M]").astype("M8[D]").astype(np.int64) * self.unit.per_day
        return starts + self.offset

    def _occurrences(self, local: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the first and the last moment at which the clocks show each time, or jump over it."""
        zone, unit = self.zone, self.unit
        assert zone is not None
        earlier, later = zone.from_local(local, unit, prefers_earlier=True), zone.from_local(local, unit)
        # If the clocks jump from 02:00 to 03:00, a bucket of 02:30 starts at the jump, which a binary search finds.
        for skipped in np.unique(local[zone.to_local(later, unit) != local]).tolist():
            end = zone.from_local(skipped, unit)
            moments = range(end - 2 * unit.per_day, end + 1)
            jump = moments[bisect.bisect_left(moments, skipped, key=lambda moment: zone.to_local(moment, unit))]
            earlier[local == skipped] = later[local == skipped] = jump
        return earlier, later


def default_origin(unit: TimeUnit) -> int:
    """Return Monday, 3 January 2000. Weeks therefore start on Monday, and quarters and years in January."""
    return days_from_civil(2000, 1, 3) * unit.per_day


def _month_of(timestamp: int, unit: TimeUnit) -> int:
    """Return the months from January 1970 to the month of a timestamp."""
    year, month, _ = civil_from_days(timestamp // unit.per_day)
    return (year - 1970) * 12 + month - 1


def make_buckets(data_type: DataType, width: Any, *rest: Any) -> Buckets:
    """Return the buckets for the arguments of ``time_bucket`` without its time. Raise SQLParseError for invalid ones.

    ``rest`` is the offset for integers. For times it is the origin and the offset, and may end with the name of a
    zone, in which case the origin is optional.
    """
    if data_type.is_integer:
        return Buckets(_checked_width(width, _MAGNITUDE_MAX), rest[0] % width)
    unit, zone = data_type.unit, None
    if isinstance(rest[-1], str):
        zone = require_zone(rest[-1])
        origin, offset = zone.to_local(rest[0], unit) if len(rest) > 2 else default_origin(unit), rest[-2]
    else:
        origin, offset = rest
    (months, ticks), (offset_months, offset_ticks) = (
        _split_interval(interval, data_type) for interval in (width, offset)
    )
    if months and ticks:
        raise SQLParseError("The width of a bucket cannot have both months and days or a time")
    if abs(offset_ticks) >= _MAGNITUDE_MAX:
        raise SQLParseError("The offset of time_bucket is out of range")
    if months:
        first_month = (_month_of(origin, unit) + offset_months) % _checked_width(months, _MONTHS_MAX)
        return Buckets(months, first_month, True, offset_ticks, zone, unit)
    if offset_months:
        raise SQLParseError("The offset of time_bucket can have months only if its width has")
    return Buckets(_checked_width(ticks, _MAGNITUDE_MAX), (origin + offset_ticks) % ticks, zone=zone, unit=unit)


def _checked_width(width: int, width_max: int) -> int:
    if not 0 < width < width_max:
        raise SQLParseError(f"The width of a bucket {'must be greater than zero' if width <= 0 else 'is too large'}")
    return width


def _split_interval(interval: list[int], data_type: DataType) -> tuple[int, int]:
    """Return the months of an interval and the rest as ticks. Raise SQLParseError if the type cannot hold the rest."""
    months, days, micros = intervals.unpack(interval)
    if micros % (MICROS.per_day if data_type.kind == TypeKind.DATE else data_type.unit.micros):
        raise SQLParseError(f"The width or offset of the buckets is finer than the type `{data_type.name}` can hold")
    return months, (days * MICROS.per_day + micros) // data_type.unit.micros


def to_ticks(array: pa.Array) -> np.ndarray:
    """Convert an Arrow array of numbers, timestamps or dates to its SQL values, with NULL as 0."""
    return to_numbers(array.cast(MILLIS.arrow) if pa.types.is_date(array.type) else array)


def from_ticks(values: np.ndarray, kind: pa.DataType, is_null: np.ndarray | None = None) -> pa.Array:
    """Convert the SQL values of integers, timestamps or dates to an Arrow array of the type ``kind``."""
    array = pa.array(values, mask=is_null)
    return (array.cast(MILLIS.arrow) if pa.types.is_date(kind) else array).cast(kind)


def _make_row(_types: tuple[DataType, ...], result: DataType) -> Callable[..., int]:
    return lambda width, value, *rest: int(make_buckets(result, width, *rest).round_down(np.array([value]))[0])


def _make_kernel(types: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the kernel for batches in which only the time varies."""

    def kernel(widths: Any, values: Any, *rest: Any) -> Any:
        if values.null_count == len(values) or not all(map(is_repeated, (widths, *rest))):
            return None
        pairs = zip((widths, *rest), (types[0], *types[2:]), strict=True)
        buckets = make_buckets(result, *(from_arrow(array[:1], kind)[0] for array, kind in pairs))
        return from_ticks(buckets.round_down(to_ticks(values)), values.type, null_mask(values))

    return kernel


def _require_unit(width: str) -> str:
    """Return a string that is the width of buckets of epoch milliseconds. Raise SQLParseError if it has no unit.

    The type of the buckets is fixed before the value of a parameter is known, so they cannot become integers.
    """
    if re.fullmatch(INTEGER_PATTERN, width):
        raise SQLParseError(
            f"The width '{width}' of the buckets has no unit. Pass it as a number to round integers, or as an interval "
            "such as '5 minutes' to round epoch milliseconds"
        )
    return width


#: The type of the time, the type of the width, and the types of the arguments after the time.
FORMS: Final = (
    ("bigint", "bigint", "bigint"),
    *((time, "interval", f"{time},interval") for time in ("timestamp", "timestamptz", "date")),
    ("timestamptz", "interval", "interval,text"),
    ("timestamptz", "interval", "timestamptz,interval,text"),
)

DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="time_bucket",
        signatures=signatures(*(f"{width},{time},{rest} -> {time}" for time, width, rest in FORMS)),
        row_of=_make_row,
        arrow=_make_kernel,
    ),
    Declaration(name="_width_with_unit", signatures=signatures("text -> text"), row=_require_unit),
)
