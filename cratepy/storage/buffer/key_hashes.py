"""Maps the hashes of unique keys to the rows of a write buffer. Only the holder of the write lock uses it.

A unique index asks here which buffered rows may have the key of a new row (:mod:`cratepy.storage.unique.stored_keys`).
The hashes of small writes go into a dict, and those of large ones into arrays, so a search looks in both.

A *dead* row is one that a later write has replaced or deleted. A hash has fewer than 64 bits, and ``shift`` is the
number of bits that it lacks.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import numpy as np
from pyroaring import BitMap

from cratepy.storage.buffer.id_index import ROW_BYTES, IdIndex

#: The memory of a row in the dict.
_SINGLE_ROW_BYTES: Final = 170


class KeyHashes:
    """The hashes of the rows from ``first`` to before ``end``. The hash 0 stands for a row without a key.

    Rows that come in arrays are in an ``IdIndex``, which needs their hashes shifted to the top of a word.
    """

    __slots__ = ("_batches", "_shift", "_singles", "end", "first")

    def __init__(self, first: int, *, shift: int) -> None:
        self.first = self.end = first
        self._shift = shift
        self._singles: dict[int, tuple[int, ...]] = {}
        self._batches = IdIndex()

    def add(self, hashes: Sequence[int] | np.ndarray, dead: BitMap) -> int:
        """Add the next rows, and return the memory that they take."""
        start, singles = self.end, self._singles
        self.end += len(hashes)
        if isinstance(hashes, np.ndarray):
            self._batches.add(start - self.first, hashes << self._shift)
            return ROW_BYTES * len(hashes)
        for row, key_hash in enumerate(hashes, start):
            if key_hash in singles:
                # A row that is updated again and again must not make its key slower to find.
                singles[key_hash] = (row, *(other for other in singles[key_hash] if other not in dead))
            elif key_hash:
                singles[key_hash] = (row,)
        return _SINGLE_ROW_BYTES * len(hashes)

    def find(self, key_hash: int) -> Iterator[int]:
        """Yield the rows that may have a hash, which include dead ones."""
        yield from self._singles.get(key_hash, ())
        if self._batches.row_count:
            for row in self._batches.find(key_hash << self._shift):
                yield self.first + row

    def mark_known(self, hashes: np.ndarray, are_known: np.ndarray) -> None:
        """Set ``are_known`` for each hash that a row may have."""
        # The first result of ``find_many`` has the indexes of the hashes that may be present.
        are_known[self._batches.find_many(hashes << self._shift)[0]] = True
        if self._singles:
            are_known |= np.fromiter(map(self._singles.__contains__, hashes.tolist()), bool, len(hashes))
