"""Puts rows of a head into the order of their series and times, for scans and for the writing of a segment.

The samples of a series nearly always arrive in the order of their times. It is therefore enough to sort the rows by
series while keeping their order otherwise. Only the series whose times then turn out not to ascend are sorted again.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.storage.head.growing_columns import NumberColumn
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.segment.row_order import find_order
from cratepy.types.fixed_width import from_numpy

#: The rows whose times are compared at once, which bounds the memory for that.
_COMPARED_ROWS: Final = 32_768


class SeriesOrder(NamedTuple):
    """The positions of some rows in sorted order (uint32), and whether no two rows have the same rank and time."""

    positions: np.ndarray
    has_unique_times: bool


def sort_by_series(
    ranks: np.ndarray, times: np.ndarray, read_later_keys: Callable[[np.ndarray], Sequence[pa.Array]] = lambda _rows: ()
) -> SeriesOrder:
    """Order rows by their ranks (int32), and then by their times.

    ``read_later_keys`` returns the columns that order rows with equal times, for the rows at some positions.
    """
    # NumPy sorts words with SIMD, and several times as fast as it sorts their indexes.
    words: np.ndarray = ranks.astype(np.uint64)
    words <<= np.uint64(32)
    words |= np.arange(len(ranks), dtype=np.uint32)
    words.sort()
    order: np.ndarray = words.astype(np.uint32)
    is_unordered: np.ndarray = np.zeros(int(ranks.max()) + 1, bool)
    for first in range(0, len(order), _COMPARED_ROWS):
        compared = slice(first, first + _COMPARED_ROWS + 1)
        sorted_ranks = words[compared] >> np.uint64(32)
        sorted_times = times.take(order[compared])
        does_not_ascend = (sorted_times[1:] <= sorted_times[:-1]) & (sorted_ranks[1:] == sorted_ranks[:-1])
        is_unordered[sorted_ranks[1:][does_not_ascend]] = True
    del words
    if not is_unordered.any():
        return SeriesOrder(order, has_unique_times=True)
    places = is_unordered[ranks][order].nonzero()[0]
    rows = order[places]
    keys = [from_numpy(ranks[rows], pa.int32()), from_numpy(times[rows], pa.int64()), *read_later_keys(rows)]
    if (again := find_order(keys)) is not None:
        rows = order[places] = rows[again]
    is_repeated = (np.diff(ranks[rows]) == 0) & (np.diff(times[rows]) == 0)
    return SeriesOrder(order, has_unique_times=not is_repeated.any())


class SortedRows:
    """The rows ``first`` to ``end`` of a head, in the order of their series' numbers and then of their times.

    A *position* is an index in that order. Immutable.
    """

    __slots__ = ("end", "first", "first_time", "has_unique_times", "head", "last_time", "rows", "series", "starts")

    def __init__(self, head: SeriesHead, first: int, end: int) -> None:
        self.head = head
        self.first = first
        self.end = end
        numbers = head.row_numbers[first:end]
        times = head.times[first:end]
        order = sort_by_series(numbers, times)
        lowest = int(numbers.min())
        counts = np.bincount(numbers - lowest)
        present = counts.nonzero()[0]
        #: The row of the head at each position (uint32).
        self.rows: np.ndarray = order.positions + np.uint32(first)
        #: The ascending numbers of the series that have rows here.
        self.series: np.ndarray = (present + lowest).astype(np.int32)
        #: The position of the first row of each of those, followed by the number of rows.
        self.starts: np.ndarray = np.zeros(len(present) + 1, np.int32)
        self.starts[1:] = counts[present].cumsum()
        self.first_time = int(times.min())
        self.last_time = int(times.max())
        #: False if a series has a time twice, in rows that differ in another column of the key or of which one is dead.
        self.has_unique_times = order.has_unique_times

    @property
    def held_bytes(self) -> int:
        return self.rows.nbytes + self.starts.nbytes + self.series.nbytes

    def find_starts(self, numbers: np.ndarray) -> np.ndarray:
        """Return the position of the first row of each series, or of the next series if it has no rows here.

        The numbers must be int32. With another type, NumPy would convert all series before it searches them.
        """
        starts: np.ndarray = self.starts[self.series.searchsorted(numbers)]
        return starts

    def get_rows(self, number: int) -> np.ndarray:
        """Return the head's rows of one series, in the order of their times."""
        series = self.series.data
        first = bisect_left(series, number)
        end = first + (first < len(series) and series[first] == number)
        return self.rows[self.starts.item(first) : self.starts.item(end)]

    def read_numbers(self, source: str, positions: np.ndarray) -> tuple[np.ndarray, np.ndarray | None] | None:
        """Return a point column of numbers, times or booleans at some positions, as stored, and a mask of the values
        that are not NULL (None if all are). Return None if the head has no such column.
        """
        column = self.head.points.columns.get(source)
        if not isinstance(column, NumberColumn):
            return None
        return column.take_numbers(self.rows[positions], self.end)
