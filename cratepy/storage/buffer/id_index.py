"""Maps id hashes to the rows of a write buffer, adding and looking up thousands of ids with a few array operations.

Rows are only ever added, and only the upper 36 bits of a hash are kept. The caller must check that a returned row has
the wanted id and is alive.

  runs    sorted arrays of u64: 36 bits of a hash, then a row number of 28 bits. Each batch becomes a run, and absorbs
          the older runs that are at most three times as long. Adding 100 rows to runs of 200 and 5,000 gives runs of
          300 and 5,000.
  filter  a bit for each value of the uppermost bits, which rules out most unknown ids without a search

A hash table took twice as long, because each round of probing is a dozen calls of NumPy, and four times the memory.

One thread adds and any thread may read: the runs are replaced as a whole, and a bit is never cleared.
"""

from __future__ import annotations

import bisect
from collections.abc import Iterable, Iterator
from typing import Final

import numpy as np

from cratepy.support.records import dataclass

_ROW_BITS: Final = 28
_ROW_MASK: Final = (1 << _ROW_BITS) - 1
#: A run stays as it is if it has more than this many times the rows that follow it.
_OUTWEIGHS: Final = 3
#: The filter is built again when it has fewer bits for each row than the first number, and then gets the second.
_FILTER_BITS_MIN: Final = 8
_FILTER_BITS_NEW: Final = 32
#: The most memory per row, in the runs and the filter.
ROW_BYTES: Final = 8 + 2 * _FILTER_BITS_NEW // 8
_NOTHING: Final[np.ndarray] = np.empty(0, dtype=np.int64)


@dataclass(frozen=True, slots=True)
class _Filter:
    """A bitmap in which the bit ``hash >> shift`` is set for every hash of the index."""

    bits: np.ndarray
    #: A view of the same memory. Reading a single number through it is six times faster than through NumPy.
    view: memoryview
    shift: int

    @staticmethod
    def for_rows(rows: int) -> _Filter:
        width = min((rows * _FILTER_BITS_NEW).bit_length(), 64 - _ROW_BITS)
        bits: np.ndarray = np.zeros(1 << width - 3, dtype=np.uint8)
        return _Filter(bits, bits.data, 64 - width)

    def locate(self, hashes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the index of each hash's byte, and a mask with its bit."""
        numbers = (hashes >> self.shift).view(np.int64)
        return numbers >> 3, 1 << (numbers.astype(np.uint8) & 7)

    def add(self, hashes: np.ndarray) -> None:
        places, masks = self.locate(hashes)
        while len(places):
            # Of several hashes in one byte, only the last sets its bit. The others try again.
            self.bits[places] |= masks
            lost = (self.bits[places] & masks == 0).nonzero()[0]
            places, masks = places[lost], masks[lost]


class IdIndex:
    """An append-only index from id hashes to row numbers of a write buffer."""

    __slots__ = ("_filter", "_runs", "row_count")

    def __init__(self) -> None:
        #: The runs, newest rows first, each also as a view.
        self._runs: tuple[tuple[np.ndarray, memoryview], ...] = ()
        self._filter: _Filter | None = None
        #: The number of rows added.
        self.row_count = 0

    def add(self, first_row: int, hashes: np.ndarray) -> None:
        """Add consecutive rows starting at ``first_row``, which must be higher than all rows added before."""
        end, total = first_row + len(hashes), self.row_count + len(hashes)
        assert first_row < end <= _ROW_MASK
        known = self._filter
        if known is None or total * _FILTER_BITS_MIN > 8 * len(known.bits):
            known = _Filter.for_rows(total)
            for run, _ in self._runs:
                known.add(run)
        known.add(hashes)
        self._filter = known
        parts = [hashes >> _ROW_BITS << _ROW_BITS | np.arange(first_row, end, dtype=np.uint64)]
        runs, count = self._runs, len(hashes)
        while runs and len(runs[0][0]) <= _OUTWEIGHS * count:
            parts.append(runs[0][0])
            runs, count = runs[1:], count + len(parts[-1])
        joined = np.concatenate(parts)
        joined.sort()
        self._runs = ((joined, joined.data), *runs)
        self.row_count = total

    def find(self, id_hash: int) -> Iterator[int]:
        """Yield the rows that may have this hash, newest first."""
        known = self._filter
        if known is None:
            return
        # "last" is the greatest possible entry for this hash, so the nearest entry at or below it is the newest row.
        bit, last = id_hash >> known.shift, id_hash | _ROW_MASK
        if known.view[bit >> 3] >> (bit & 7) & 1:
            for _, run in self._runs:
                at = bisect.bisect_right(run, last) - 1
                while at >= 0 and run[at] | _ROW_MASK == last:
                    yield run[at] & _ROW_MASK
                    at -= 1

    def may_have_any(self, hashes: Iterable[int]) -> bool:
        """Return True if :meth:`find` yields a row for one of a few hashes."""
        if (known := self._filter) is None:
            return False
        view, shift = known.view, known.shift
        passed = [id_hash for id_hash in hashes if view[id_hash >> shift + 3] >> (id_hash >> shift & 7) & 1]
        return any(True for id_hash in passed for _ in self.find(id_hash))

    def find_many(self, hashes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the indexes of the ``hashes`` that may be present, and the newest row for each (both int64, in no
        particular order).
        """
        known = self._filter
        if known is None:
            return _NOTHING, _NOTHING
        places, masks = known.locate(hashes)
        positions = (known.bits[places] & masks).nonzero()[0]
        lasts = hashes[positions] | _ROW_MASK
        found_positions, found_rows = [_NOTHING], [_NOTHING]
        for run, _ in self._runs:
            if not len(positions):
                break
            # Where no entry is lower, this takes the highest, whose hash differs.
            entries = run[run.searchsorted(lasts, "right") - 1]
            is_same = entries | _ROW_MASK == lasts
            if np.count_nonzero(is_same):
                found_positions.append(positions[is_same])
                found_rows.append((entries[is_same] & _ROW_MASK).view(np.int64))
                positions, lasts = positions[~is_same], lasts[~is_same]
        return np.concatenate(found_positions), np.concatenate(found_rows)
