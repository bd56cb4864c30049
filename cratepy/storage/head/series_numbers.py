"""Numbers series in the order in which they first appear, so that a sample can name its series in four bytes.

A series is a pair of an id and a fingerprint. An id usually has one number, and gets another whenever its fingerprint
changes, for example because a metric has a new description:

    id   fingerprint   number   first number of the id
    17   0x5e…         0        0
    42   0x9b…         1        1
    17   0x77…         2        0

Numbering takes two steps, since nothing may change before a write is logged. One thread writes, and any thread may look
up ids.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

import msgspec
import numpy as np

from cratepy.storage.head.growing_columns import with_room

#: The memory of a series in all arrays.
SERIES_BYTES: Final = 32
#: New ids are inserted into a short list. It joins the long one when it has this many ids and this share of that list.
_RECENT_IDS_MIN: Final = 4_096
_RECENT_SHARE: Final = 1 / 16
_NO_ROWS: Final[np.ndarray] = np.empty(0, np.int64)


class Numbering(msgspec.Struct, frozen=True, gc=False):
    """The numbers that the series of a batch have, or will have once the batch is added."""

    #: For each row, the number of its series and the first number of its id.
    numbers: np.ndarray
    first_numbers: np.ndarray
    #: The first row of each new series, in the order of their numbers. Those begin at ``known_count``.
    new_rows: np.ndarray
    known_count: int


class _SortedIds(msgspec.Struct, frozen=True, gc=False):
    """Ascending ids, and the first number of each."""

    ids: np.ndarray
    numbers: np.ndarray

    def find(self, ids: np.ndarray) -> np.ndarray:
        """Return the first number of each id, or -1."""
        if not len(self.ids):
            return np.full(len(ids), -1, np.int32)
        places = self.ids.searchsorted(ids)
        numbers: np.ndarray = self.numbers.take(places, mode="clip")
        numbers[self.ids.take(places, mode="clip") != ids] = -1
        return numbers

    def with_ids(self, other: _SortedIds) -> _SortedIds:
        """Return the ids of both lists, which have none in common."""
        if not len(self.ids):
            return other
        places = self.ids.searchsorted(other.ids)
        return _SortedIds(np.insert(self.ids, places, other.ids), np.insert(self.numbers, places, other.numbers))


_NO_IDS: Final = _SortedIds(np.empty(0, np.int64), np.empty(0, np.int32))


class SeriesNumbers:
    """The numbers of the series that have been added."""

    __slots__ = ("_fingerprints", "_latest", "_lists", "count")

    def __init__(self) -> None:
        self.count = 0
        #: The long list and the short one. They are replaced together.
        self._lists = _NO_IDS, _NO_IDS
        #: By the first number of an id, its latest number and the fingerprint of that.
        self._latest: np.ndarray = np.zeros(1, np.int32)
        self._fingerprints: np.ndarray = np.zeros(1, np.int64)

    def find_first_numbers(self, ids: np.ndarray) -> np.ndarray:
        """Return the first number of each id (int32), or -1 if it has none."""
        older, recent = self._lists
        if not len(older.ids):
            return recent.find(ids)
        numbers = older.find(ids)
        if len(recent.ids) and len(missing := (numbers < 0).nonzero()[0]):
            numbers[missing] = recent.find(ids[missing])
        return numbers

    def find_first_number(self, series_id: int) -> int:
        """Return the first number of one id, or -1 if it has none."""
        for listed in self._lists:
            place = bisect_left(listed.ids.data, series_id)
            if place < len(listed.ids) and listed.ids.item(place) == series_id:
                return int(listed.numbers.item(place))
        return -1

    def list_ids(self) -> tuple[np.ndarray, np.ndarray]:
        """Return all ids in ascending order, and the first number of each."""
        older, recent = self._lists
        joined = older.with_ids(recent)
        return joined.ids, joined.numbers

    def assign(self, ids: np.ndarray, fingerprints: np.ndarray) -> Numbering:
        """Return the numbers of the series of some rows. This changes nothing."""
        first_numbers = self.find_first_numbers(ids)
        numbers = self._latest.take(first_numbers)
        unknown = ((first_numbers < 0) | (self._fingerprints.take(first_numbers) != fingerprints)).nonzero()[0]
        if not len(unknown):
            return Numbering(numbers, first_numbers, _NO_ROWS, self.count)
        # Bring the rows of each new series together. The sort is stable, so its first row leads them.
        rows = unknown[np.lexsort((fingerprints[unknown], ids[unknown]))]
        begins_id = _find_beginnings(ids[rows])
        begins_series = begins_id | _find_beginnings(fingerprints[rows])
        new_rows = np.sort(rows[begins_series])
        numbers[new_rows] = np.arange(self.count, self.count + len(new_rows))
        new_numbers = numbers[rows[begins_series]][begins_series.cumsum() - 1]
        numbers[rows] = new_numbers
        # An id that is new as well may have come with two fingerprints. The lower of their numbers is its first.
        lowest = np.minimum.reduceat(new_numbers, begins_id.nonzero()[0])[begins_id.cumsum() - 1]
        first_numbers[rows] = np.where(first_numbers[rows] < 0, lowest, first_numbers[rows])
        return Numbering(numbers, first_numbers, new_rows, self.count)

    def add(self, numbering: Numbering, ids: np.ndarray, fingerprints: np.ndarray) -> None:
        """Add the new series of the last result of :meth:`assign`, which was given these ids and fingerprints."""
        assert numbering.known_count == self.count
        rows = numbering.new_rows
        if not len(rows):
            return
        self.count += len(rows)
        numbers = numbering.numbers[rows]
        first_numbers = numbering.first_numbers[rows]
        self._latest = with_room(self._latest, self.count)
        self._fingerprints = with_room(self._fingerprints, self.count)
        np.maximum.at(self._latest, first_numbers, numbers)
        is_latest = self._latest[first_numbers] == numbers
        self._fingerprints[first_numbers[is_latest]] = fingerprints[rows[is_latest]]
        is_new_id = numbers == first_numbers
        new_ids = ids[rows[is_new_id]]
        order = new_ids.argsort()
        older, recent = self._lists
        recent = recent.with_ids(_SortedIds(new_ids[order], numbers[is_new_id][order]))
        if len(recent.ids) >= max(_RECENT_IDS_MIN, _RECENT_SHARE * len(older.ids)):
            self._lists = older.with_ids(recent), _NO_IDS
        else:
            self._lists = older, recent


def _find_beginnings(values: np.ndarray) -> np.ndarray:
    """Return a mask of the values that differ from the one before. There is at least one."""
    begins: np.ndarray = np.ones(len(values), bool)
    np.not_equal(values[1:], values[:-1], out=begins[1:])
    return begins
