"""Keeps an index of a cold segment open for as long as the cache has its file."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

import pyarrow as pa

from cratepy.storage.cold.reader import ColdFile, ColdReader

_T = TypeVar("_T")


class MappedIndex(Generic[_T]):
    """An index that is read from the memory map of a whole file. Thread-safe.

    A mapped file keeps its disk space after it is unlinked, so the index is forgotten when the file is evicted.
    """

    def __init__(self, reader: ColdReader, file: ColdFile) -> None:
        self._reader, self._file = reader, file
        self._index: _T | None = None

    def open(self, make: Callable[[pa.Buffer], _T]) -> _T:
        """Return what ``make`` has made of the verified file. Keep it only for one search. Raises ColdUnavailable."""
        cache = self._reader.cache
        if (index := self._index) is None:
            index = self._index = make(self._reader.map(self._file))
            cache.watch(self._file.cache_key, self._forget)
        else:
            cache.touch(self._file.cache_key)
        return index

    def _forget(self) -> None:
        self._index = None
