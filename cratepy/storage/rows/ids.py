"""Keeps the ids of a large batch in one Arrow array, from the caller through the translog and buffer into a segment.

Their hashes are computed once, for the whole array. A Python string per id cost more than the rest of a bulk insert,
because every access to one is a cache miss.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import overload

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.storage.io.hashing import hash_array


class IdArray(Sequence[str]):
    """An immutable sequence of ids backed by an Arrow string array without NULLs.

    ``recipe`` is set if this process has made the ids from the key columns of their rows, with that key recipe.
    """

    __slots__ = ("_hashes", "_texts", "array", "recipe")

    def __init__(self, array: pa.StringArray, *, hashes: np.ndarray | None = None, recipe: object = None) -> None:
        assert array.type == pa.string()
        assert array.null_count == 0
        self.array, self.recipe = array, recipe
        self._hashes = hashes
        self._texts: list[str] | None = None

    @staticmethod
    def of(ids: Sequence[str]) -> IdArray:
        """Return the ids as an `IdArray`, without copying if they already are one."""
        return ids if isinstance(ids, IdArray) else IdArray(pa.array(ids, pa.string()))

    def __len__(self) -> int:
        return len(self.array)

    @overload
    def __getitem__(self, index: int) -> str: ...
    @overload
    def __getitem__(self, index: slice) -> IdArray: ...
    def __getitem__(self, index: int | slice) -> str | IdArray:
        if isinstance(index, slice):
            hashes = None if self._hashes is None else self._hashes[index]
            return IdArray(self.array[index], hashes=hashes, recipe=self.recipe)
        text: str = self.array[index].as_py()
        return text

    def __iter__(self) -> Iterator[str]:
        return iter(self.texts)

    @property
    def hashes(self) -> np.ndarray:
        """Return the xxh3-64 hash of each id (uint64), computing them on first use."""
        if self._hashes is None:
            self._hashes = hash_array(self.array)
        return self._hashes

    @property
    def texts(self) -> list[str]:
        """Return the ids as a cached list of Python strings."""
        if self._texts is None:
            self._texts = self.array.to_pylist()
        return self._texts

    @property
    def has_repeats(self) -> bool:
        """Return True if two ids have the same hash, so an id may repeat. False means that all ids are distinct."""
        ordered = np.sort(self.hashes)
        return bool((ordered[1:] == ordered[:-1]).any())

    @property
    def known_hashes(self) -> np.ndarray | None:
        """Return the hashes if they are already computed, otherwise None."""
        return self._hashes

    def take(self, positions: np.ndarray) -> IdArray:
        """Return the ids at these positions, with their hashes if already computed."""
        if are_all_rows(positions, len(self)):
            return self  # It keeps what it has computed, and shares what it computes later.
        hashes = None if self._hashes is None else self._hashes[positions]
        return IdArray(self.array.take(pa.array(positions)), hashes=hashes, recipe=self.recipe)


def are_all_rows(positions: Sequence[int] | np.ndarray, count: int) -> bool:
    """Return True if the positions are those of ``count`` rows in their order, so that taking them changes nothing."""
    return len(positions) == count and np.array_equal(positions, np.arange(count))


def make_ids(column: pa.Array) -> Sequence[str]:
    """Return the ids in a column of any string type. A few are faster as a list."""
    if len(column) >= limits.WRITE_ARRAY_IDS_ROWS:
        return IdArray(column.cast(pa.string()))
    ids: list[str] = column.to_pylist()
    return ids


def ids_at(ids: Sequence[str], positions: Sequence[int] | np.ndarray) -> Sequence[str]:
    """Return the ids at ``positions``, in that order."""
    if isinstance(ids, IdArray):
        return ids.take(np.asarray(positions, dtype=np.int64))
    return [ids[position] for position in positions]
