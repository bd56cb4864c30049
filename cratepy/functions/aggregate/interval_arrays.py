"""Sums, averages, orders and interpolates arrays of intervals for their aggregates.

For a sum, an interval is split into its months, its days, and the high and the low bits of its microseconds. Each part
has at most 32 bits, so the sums of two billion of them fit in a bigint.

The engine adds up the parts of ``split_intervals`` like any integers, and ``join_interval_sums`` makes intervals of the
totals. For example, "1 month 2 days 1 minute" has the parts (1, 1, 2, 3, 9668352), of which the first counts the value.

``sum`` moves each 24 hours of the result into its days, whereas ``_postgres_sum`` keeps them as hours.
``interpolate_intervals`` serves percentiles, and ``to_interval_order`` sorting. ``build_intervals`` returns an array of
``values``, and marks in ``needs_fallback`` the rows that did not fit, which are then computed in Python.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.aggregate.collectors import finish_interval_sum, interpolate
from cratepy.functions.kernel_utils import null_mask, to_mask, to_numbers
from cratepy.functions.scalar.time.datetime_kernels import build_intervals, interval_fields
from cratepy.types.arrow import from_arrow, to_arrow
from cratepy.types.data_types import INTERVAL
from cratepy.types.temporal import DAYS_PER_MONTH, MICROS_PER_DAY

INTERVAL_SUMS: Final = frozenset({"sum", "_postgres_sum", "avg"})
INTERVAL_PARTS: Final = pa.struct([(name, pa.int64()) for name in ("count", "months", "days", "high", "low")])
#: The microseconds are ``high * 2**24 + low``.
_LOW_BITS: Final = 24
#: Sums with a field of more days than this are finished in Python, because their microseconds could exceed 64 bits.
_DAYS_MAX: Final = 2**24


def split_intervals(values: pa.Array) -> pa.Array:
    """Return the ``INTERVAL_PARTS`` of each interval. All parts of NULL are 0."""
    if not len(values):
        return pa.array([], INTERVAL_PARTS)
    months, days, micros = interval_fields(values)
    counts: np.ndarray = to_mask(values.is_valid()).astype(np.int64)
    parts = (counts, months, days, micros >> _LOW_BITS, micros % 2**_LOW_BITS)
    return pa.StructArray.from_arrays(parts, fields=list(INTERVAL_PARTS))


def join_interval_sums(function: str, *sums: pa.Array) -> pa.Array:
    """Return the results of one of the ``INTERVAL_SUMS``, given the sums of the parts."""
    counts, months, days, high, low = map(to_numbers, sums)
    # The size of each field in days, in doubles because those cannot overflow.
    field_days = [months * float(DAYS_PER_MONTH), days, high * (2**_LOW_BITS / MICROS_PER_DAY)]
    is_long = np.abs(field_days).max(0) > _DAYS_MAX
    fields = [months, days, (high << _LOW_BITS) + low]  # The third is the microseconds.
    if function == "avg":
        # The average is the total in microseconds divided by the count, rounded towards zero.
        lengths = (months * DAYS_PER_MONTH + days) * MICROS_PER_DAY + fields[2]
        fields = [0 * months, 0 * days, np.sign(lengths) * (np.abs(lengths) // np.maximum(counts, 1))]
    if function != "_postgres_sum":
        fields[1:] = _carry_days(fields[1], fields[2])
    found = build_intervals(fields[0], fields[1], fields[2], counts == 0)
    rows = np.flatnonzero(is_long | found.needs_fallback)
    if not len(rows):
        return found.values
    # The remaining rows are finished one by one, with Python's integers.
    totals = zip(*(part[rows].tolist() for part in (counts, months, days, high, low)), strict=True)
    rest = [finish_interval_sum(function, n, m, d, (upper << _LOW_BITS) + lower) for n, m, d, upper, lower in totals]
    return _replace_intervals(found.values, rows, rest)


def interpolate_intervals(low: pa.Array, high: pa.Array, shares: np.ndarray) -> pa.Array:
    """Return the intervals at these shares of the way from ``low`` to ``high``, as ``collectors.interpolate`` does.

    A share of 0.25 between "1 day" and "3 days" gives "1 day 12 hours".
    """
    if not shares.any():
        return low
    months, days, micros = interval_fields(low)
    ends = zip(to_interval_order(low), to_interval_order(high), strict=True)
    # The distance between the two intervals, in whole days and further microseconds.
    whole, rest = (to_numbers(upper) - to_numbers(lower) for lower, upper in ends)
    # Add the share of that distance to ``low``: first its whole days, and then the rest. A share of 0 keeps ``low`` as
    # it is, without carrying its own hours into days.
    days, added = _carry_days(days, np.rint(shares * (whole * MICROS_PER_DAY + rest)).astype(np.int64))
    days, micros = np.where(shares == 0, (days, micros), _carry_days(days, micros + added))
    found = build_intervals(months, days, micros, null_mask(low))
    rows = np.flatnonzero(found.needs_fallback | (np.abs(whole) > _DAYS_MAX))
    long = zip(*(from_arrow(end.take(rows), INTERVAL) for end in (low, high)), shares[rows].tolist(), strict=True)
    return _replace_intervals(found.values, rows, [interpolate([lower, upper], share) for lower, upper, share in long])


def _carry_days(days: np.ndarray, micros: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Move the whole days of the microseconds to the days, as ``intervals.make_interval`` does."""
    rest = np.fmod(micros, MICROS_PER_DAY)
    return days + (micros - rest) // MICROS_PER_DAY, rest


def _replace_intervals(array: pa.Array, rows: np.ndarray, values: list[list[int]]) -> pa.Array:
    """Return the array with these SQL values in the given rows."""
    # Append the new values to the array, and let the given rows take theirs from there.
    indexes = np.arange(len(array))
    indexes[rows] = len(array) + np.arange(len(rows))
    return pa.concat_arrays([array, to_arrow(values, INTERVAL)]).take(indexes)


def to_interval_order(values: pa.Array) -> list[pa.Array]:
    """Return two columns of integers that sort as the intervals do: their lengths in days, and the time beyond them."""
    months, days, micros = interval_fields(values)
    carried, rest = np.divmod(micros, MICROS_PER_DAY)
    return [pa.array(months * DAYS_PER_MONTH + days + carried), pa.array(rest)]
