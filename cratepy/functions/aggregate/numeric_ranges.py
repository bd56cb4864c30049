"""Computes exact sums, averages and variances of numerics over many ranges of rows, such as frames or groups.

Exact numbers can be subtracted without loss, so the sum of a range is the difference of two running totals. Only the
ranges that contain a number which is too long for :mod:`cratepy.types.decimal_arrays` are finished in Python.

For example, 1.5, 2 and 4 have the running totals 0, 1.5, 3.5 and 7.5, so the last two rows add up to 7.5 - 1.5. A
variance also needs the running totals of the squares. The numbers that the arrays can hold are called *short*, and the
others *long*.

A ``DecimalArray`` stores each number as a sign and a column of *limbs* of eight digits, the least significant first.
``point`` limbs are after the decimal point, and ``whole_limbs`` before it. NULL and long numbers are not ``is_known``,
and neither is anything computed from them. The *row function* is the aggregate's plain Python form. The work is done in
slices, between which ``end_if_abandoned`` stops a cancelled statement. ``reserve`` raises CircuitBreaking if the node
lacks the memory.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.aggregate.collectors import make_collector
from cratepy.functions.kernel_utils import to_mask, to_numbers
from cratepy.functions.scalar.numbers.arithmetic import QUOTIENT_DIGITS, decimal_quotient
from cratepy.functions.scalar.numbers.decimal_kernels import find_square_roots
from cratepy.functions.scalar.numbers.decimal_math import RESULT_DIGITS
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow, to_arrow
from cratepy.types.data_types import DOUBLE, NUMERIC, DataType
from cratepy.types.decimal_arrays import (
    DecimalArray,
    align,
    carry,
    count_places,
    divide_to_digits,
    find_exponents,
    multiply,
    subtract,
)
from cratepy.types.decimal_conversion import SLICE_ROWS, format_numbers, from_integers, read_numerics, write_numerics
from cratepy.types.memory_checks import reserve
from cratepy.types.sortable_numbers import decode_sortable
from cratepy.types.values import EXACT_CONTEXT, numeric_text

#: A variance is computed on arrays from numbers with at most so many digits before and after the point. The row
#: function works with 76 digits, so it would round longer ones.
_VARIANCE_WHOLE_DIGITS_MAX: Final = 20
_VARIANCE_PLACES_MAX: Final = 44
#: A variance has this many digits before its root is taken, or before it becomes a double.
_VARIANCE_DIGITS: Final = 50
#: The memory of one numeric in Python, as a string and as a Decimal.
_OBJECT_BYTES: Final = 200


class _RunningTotals:
    """The sums of the numbers before each of some positions. ``read`` gives the terms of a slice of the values."""

    def __init__(self, values: pa.Array, positions: Any, read: Callable[[pa.Array], DecimalArray]) -> None:
        """The positions ascend from 0. For the values 1, 2, 4 and the positions 0, 2, 3, the totals are 0, 3, 7."""
        parts: list[tuple[slice, DecimalArray]] = []
        is_known: Any = np.ones(len(values), bool)
        for start in range(0, len(values), SLICE_ROWS):
            end_if_abandoned()
            terms = read(values.slice(start, SLICE_ROWS))
            is_known[start : start + SLICE_ROWS] = terms.is_known
            # Keep the slice's totals at the positions that lie within it, and then its grand total.
            rows = slice(*positions.searchsorted([start, start + SLICE_ROWS], "right"))
            # Each limb is summed separately, with its number's sign and without a carry. Unknown numbers add 0.
            totals = (terms.limbs * (terms.signs * terms.is_known)).cumsum(axis=1)
            # The total before position p is the running total at p - 1. The last column, -1, is the grand total.
            parts.append((rows, terms._replace(limbs=totals[:, np.append(positions[rows] - start - 1, -1)])))
        self._point = max((part.point for _, part in parts), default=0)
        whole_limbs = max((part.whole_limbs for _, part in parts), default=1)
        self._totals: Any = np.zeros((self._point + whole_limbs, len(positions)), np.int64)
        # Give all slices the same point, and add to each the grand total of those before it.
        before = 0
        for rows, part in parts:
            totals = align(part, point=self._point, whole_limbs=whole_limbs) + before
            self._totals[:, rows], before = totals[:, :-1], totals[:, -1:]
        is_valid = to_mask(values.is_valid())
        #: The number of values before each position, and the rows of those that the totals leave out.
        self.counts = np.append(0, is_valid.cumsum())[positions]
        self.long_rows: Any = np.flatnonzero(is_valid & ~is_known)

    def sum_between(self, starts: Any, ends: Any) -> DecimalArray:
        """Return the sums between the positions with these indexes. A sum of no values is unknown."""
        # Two further limbs take the carry. The last one gets the sign, and negative sums are then negated.
        spare: Any = np.zeros((2, len(starts)), np.int64)
        limbs = carry(np.vstack([self._totals.take(ends, axis=1) - self._totals.take(starts, axis=1), spare]))
        sums = DecimalArray(limbs, self._point, limbs[-1] < 0, self.counts[ends] > self.counts[starts])
        # The factor is -1 for a negative sum and 1 for any other, which gives the magnitudes.
        return sums.with_limbs(carry(limbs * (1 - 2 * sums.is_negative)), self._point)


def sum_numeric_ranges(values: pa.Array, starts: Any, ends: Any, *, is_average: bool) -> pa.Array:
    """Return the sum or the average of the numerics from each start up to its exclusive end."""
    if not len(values):
        return pa.nulls(len(starts), pa.string_view())
    totals = _RunningTotals(values, np.arange(len(values) + 1), read_numerics)
    long_before = _accumulate_long_numbers(values, totals.long_rows, len(starts))
    found = [pa.nulls(0, pa.string_view())]
    for first in range(0, len(starts), SLICE_ROWS):
        end_if_abandoned()
        low, high = starts[first : first + SLICE_ROWS], ends[first : first + SLICE_ROWS]
        sums, counts = totals.sum_between(low, high), totals.counts[high] - totals.counts[low]
        numbers = divide_to_digits(sums, from_integers(counts, counts > 0), QUOTIENT_DIGITS) if is_average else sums
        results = write_numerics(numbers, NUMERIC)
        # The long numbers of a range are those from ``first_long`` up to ``end_long`` in ``long_rows``. Their sum is
        # added in Python to that of the short ones.
        first_long = totals.long_rows.searchsorted(low)
        end_long = totals.long_rows.searchsorted(high)
        has_long = first_long < end_long
        if has_long.any():
            short_sums = format_numbers(sums).to_pylist()
            texts = []
            for row in np.flatnonzero(has_long):
                long_sum = EXACT_CONTEXT.subtract(long_before[end_long[row]], long_before[first_long[row]])
                total = EXACT_CONTEXT.add(long_sum, Decimal(short_sums[row]))
                if is_average:
                    total = decimal_quotient(total, Decimal(int(counts[row])))
                texts.append(numeric_text(total))
            results = pc.replace_with_mask(results, has_long, to_arrow(texts, NUMERIC, for_storage=True))
        found.append(results.cast(pa.string_view()))
    return pa.concat_arrays(found)


def _accumulate_long_numbers(numerics: pa.Array, rows: Any, result_count: int) -> list[Decimal]:
    """Return running totals of these rows from 0 on. Raise CircuitBreaking if the results would be too large."""
    totals, longest = [Decimal(0)], 0
    for row in rows:
        end_if_abandoned()
        value = numerics[row].as_py()
        # A numeric of unknown size is stored as a string in an encoding that sorts like the number.
        text = decode_sortable(value) if isinstance(value, str) else str(value)
        if len(text) > longest:
            longest = len(text)
            reserve("sum", longest * result_count)
        totals.append(EXACT_CONTEXT.add(totals[-1], Decimal(text)))
    return totals


def find_numeric_dispersions(name: str, argument: DataType, result: DataType, lists: pa.Array) -> pa.Array:
    """Return the variance or the standard deviation of each list of numerics, from their sum and sum of squares."""
    bounds: Any = np.append(0, to_numbers(pc.list_value_length(lists)).cumsum())
    return find_range_dispersions(name, argument, result, lists.flatten(), bounds[:-1], bounds[1:])


def find_range_dispersions(
    name: str, argument: DataType, result: DataType, values: pa.Array, starts: Any, ends: Any
) -> pa.Array:
    """Return the variance or the standard deviation of the numerics from each start up to its exclusive end."""
    # Running totals are needed only where a range starts or ends.
    is_bound: np.ndarray = np.zeros(len(values) + 1, bool)
    is_bound[0] = is_bound[starts] = is_bound[ends] = True
    bounds: Any = np.flatnonzero(is_bound)
    totals, squares = (_RunningTotals(values, bounds, read) for read in (_read_short, _read_squares))
    pieces, collect = [], make_collector(name, (argument,), result)
    for first in range(0, len(starts), SLICE_ROWS):
        end_if_abandoned()
        rows = np.stack([starts[first : first + SLICE_ROWS], ends[first : first + SLICE_ROWS]])
        # ``rows`` has the starts and the ends as row numbers, and these are their indexes among the bounds.
        low, high = bounds.searchsorted(rows)
        counts, sums = totals.counts[high] - totals.counts[low], totals.sum_between(low, high)
        # The variance of n numbers is (n * sum of squares - sum²) / n², or for a sample that over n * (n - 1).
        divisors = counts * (counts - name.endswith("_samp"))
        long_before_start, long_before_end = totals.long_rows.searchsorted(rows)
        # A range without long numbers has as many of them before its end as before its start.
        is_short = np.equal(long_before_start, long_before_end)
        scaled = multiply(squares.sum_between(low, high), from_integers(counts, is_short))
        deviations = subtract(scaled, multiply(sums, sums))
        variances = divide_to_digits(deviations, from_integers(divisors, is_short), _VARIANCE_DIGITS)
        numbers = find_square_roots(variances, RESULT_DIGITS) if name.startswith("stddev") else variances
        found = format_numbers(numbers).cast(pa.float64()) if result == DOUBLE else write_numerics(numbers, result)
        # The row function computes the ranges that have a result which the arrays could not give.
        is_left = (divisors > 0) & ~numbers.is_known
        rest = []
        reserve(name, 0, work_bytes=_OBJECT_BYTES * int(counts[is_left].max(initial=0)))
        for start, end in rows.T[is_left].tolist():
            end_if_abandoned()
            rest.append(collect(from_arrow(values[start:end], argument)))
        pieces.append(pc.replace_with_mask(found, is_left, to_arrow(rest, result, for_storage=True)))
    return pa.concat_arrays(pieces) if pieces else to_arrow([], result)


def _read_short(values: pa.Array) -> DecimalArray:
    """Return the numbers, of which those with too many digits for a variance are unknown."""
    numbers = read_numerics(values)
    is_small = find_exponents(numbers) < _VARIANCE_WHOLE_DIGITS_MAX
    return numbers.only_where(is_small & (count_places(numbers) <= _VARIANCE_PLACES_MAX))


def _read_squares(values: pa.Array) -> DecimalArray:
    numbers = _read_short(values)
    return multiply(numbers, numbers)
