"""Bounds the times of a shard's rows outside its head, so that a later sample needs no lookup of its key.

One bound for the whole shard would not be enough. Senders lag behind each other by seconds, and one clock may be hours
ahead, so after each segment most samples would fall below it. A write buffer therefore inherits the last time of each
series from the head before it, and the common bound covers only the series that are not listed:

    common bound   11:00              a sample of series 42 at 12:01 is new
    series 17      14:30 (fast)       a sample of series 17 at 12:01 is looked up
    series 42      12:00              a sample of series 99 at 12:01 is new

A bound that is too high only costs lookups. One that is too low would let a key be stored twice.
"""

from __future__ import annotations

from typing import Final

import numpy as np

from cratepy import limits
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.head.series_keys import SeriesKey

#: The series whose last times a shard remembers from its earlier heads, at 16 bytes each.
HEAD_INHERITED_SERIES_MAX: Final = 1_048_576

LATEST_TIME: Final = 2**63 - 1
_NO_SERIES: Final[np.ndarray] = np.empty(0, np.int64)


class TimeBounds:
    """For each series, a time that none of its rows outside the active head exceeds. Use it under the write lock."""

    __slots__ = ("_common", "_highest", "_ids", "_times", "included_rows", "key")

    def __init__(
        self, key: SeriesKey, common: int, ids: np.ndarray = _NO_SERIES, times: np.ndarray = _NO_SERIES
    ) -> None:
        """Create the bounds from a common one, and the later ``times`` of some ascending ``ids``."""
        self.key = key
        #: The number of the buffer's ordinary rows that the bounds cover.
        self.included_rows = 0
        self._common = common
        self._ids = ids
        self._times = times
        self._highest = int(times.max(initial=common))

    def include(self, time: int) -> None:
        """Raise the bound of all series to at least this time."""
        self._common = max(self._common, time)
        self._highest = max(self._highest, time)

    def find_covered(self, ids: np.ndarray, times: np.ndarray) -> np.ndarray | None:
        """Return a mask of the samples that are not later than the bound of their series, or None if all are later."""
        if times.min() > self._highest:
            return None
        is_covered: np.ndarray = times <= self._common
        if len(self._ids):
            places = self._ids.searchsorted(ids).clip(max=len(self._ids) - 1)
            is_covered |= (self._ids[places] == ids) & (times <= self._times[places])
        return is_covered

    def with_head(self, head: SeriesHead) -> TimeBounds:
        """Return the bounds for the next buffer, which also cover the rows of this head."""
        ids, times = head.list_last_times()
        # A series that has not been seen since before this head began has probably ended, and need not be listed.
        first_time = int(head.times[: min(head.row_count, limits.SEGMENT_BLOCK_ROWS)].min())
        is_kept = self._times >= first_time
        common = int(self._times[~is_kept].max(initial=self._common))
        earlier_ids = self._ids[is_kept]
        earlier_times = self._times[is_kept]
        places = np.asarray(ids.searchsorted(earlier_ids))
        is_shared = ids.take(places, mode="clip") == earlier_ids
        np.maximum.at(times, places[is_shared], earlier_times[is_shared])
        ids = np.insert(ids, places[~is_shared], earlier_ids[~is_shared])
        times = np.insert(times, places[~is_shared], earlier_times[~is_shared])
        if (excess := len(ids) - HEAD_INHERITED_SERIES_MAX) > 0:
            common = max(common, int(np.partition(times, excess - 1)[excess - 1]))
        is_later = times > common
        return TimeBounds(self.key, common, ids[is_later], times[is_later])
