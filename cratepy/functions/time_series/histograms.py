"""Implements TimescaleDB's ``histogram``, which counts values in buckets of equal width, and adds histograms up.

A histogram is an ``integer[]``: the count below the range, one count for each bucket, and the count from the end of the
range on. A value is in the bucket that ``width_bucket`` gives it. For the values 1, 2, 7 and 10,
``histogram(x, 0, 10, 2)`` is ``[0, 2, 1, 1]``.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import RowOverflow, SQLParseError
from cratepy.functions.kernel_utils import null_mask, to_mask, to_numbers
from cratepy.functions.time_series.summaries import number_groups
from cratepy.types import lazy_compute as pc
from cratepy.types.memory_checks import check_result

#: The most buckets of the aggregate ``histogram``.
HISTOGRAM_BUCKETS_MAX: Final = 100_000

_COUNT_MAX: Final = 2**31 - 1
#: The memory of one count as a double, and as the integer that it becomes.
_COUNT_WORK_BYTES: Final = 12


def build_histograms(*lists: Any) -> Any:
    """Return the histogram of each group's values, or NULL for a group without any.

    The list arrays have the values, the start and the end of the range, and the number of buckets. A row with a NULL is
    ignored.
    """
    arrays = [list_array.flatten() for list_array in lists]
    is_null = null_mask(*arrays)
    kept = slice(None) if is_null is None else ~is_null
    value, low, high, buckets = (to_numbers(array)[kept] for array in arrays)
    if ((buckets < 1) | (buckets > HISTOGRAM_BUCKETS_MAX)).any():
        raise SQLParseError(f"The number of buckets of a histogram must be from 1 to {HISTOGRAM_BUCKETS_MAX}")
    with np.errstate(all="ignore"):
        if not ((low < high) & np.isfinite((high - low) * buckets)).all():
            raise SQLParseError("The bounds of a histogram must be finite, and the lower must be below the upper")
        if np.isnan(value).any():
            raise SQLParseError("A histogram has no bucket for NaN")
        inside = np.minimum(buckets * (value - low) / (high - low) + 1, buckets)
    positions = np.where(value < low, 0, np.where(value >= high, buckets + 1, inside)).astype(np.int64)
    return _count(len(lists[0]), number_groups(lists[0])[kept], buckets + 2, positions, None)


def merge_histograms(histogram_lists: Any) -> Any:
    """Return the sum of each group's histograms, or NULL for a group without any."""
    histograms = histogram_lists.flatten()
    groups, histograms = number_groups(histogram_lists)[to_mask(histograms.is_valid())], histograms.drop_null()
    lengths, counts = to_numbers(pc.list_value_length(histograms)), histograms.flatten()
    owners = number_groups(histograms)
    if counts.null_count or (lengths < 3).any() or (to_numbers(counts) < 0).any():
        raise SQLParseError("The array is not a histogram")
    positions = np.arange(len(counts)) - (np.cumsum(lengths) - lengths)[owners]
    return _count(len(histogram_lists), groups[owners], lengths[owners], positions, to_numbers(counts))


def _count(
    count: int, groups: np.ndarray, lengths: np.ndarray, positions: np.ndarray, amounts: np.ndarray | None
) -> Any:
    """Add each amount, or 1, at a position of the histogram of one of ``count`` groups, which has the given length."""
    length_of: np.ndarray = np.zeros(count, np.int64)
    length_of[groups] = lengths
    if (length_of[groups] != lengths).any():
        raise SQLParseError("The number of buckets of a histogram must be the same for all rows of a group")
    offsets: np.ndarray = np.append(0, np.cumsum(length_of))
    size = int(offsets[-1])
    check_result("histogram", 0, work_bytes=size * _COUNT_WORK_BYTES)
    totals = np.bincount(offsets[groups] + positions, amounts, size)
    if (totals > _COUNT_MAX).any():
        raise RowOverflow(f"A bucket of a histogram cannot count more than {_COUNT_MAX} values")
    return pa.ListArray.from_arrays(
        pa.array(offsets, pa.int32()), totals.astype(np.int32), mask=pa.array(length_of == 0)
    )
