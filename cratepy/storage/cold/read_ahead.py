"""Decides which other column chunks to fetch when a scan needs one that the cache lacks.

A column is one small range in each block, and fetching those one after another would pay the repository's latency for
each. A scan therefore says which blocks it expects to read. That costs nothing while its chunks are cached, and a
wrong expectation only wastes requests.
"""

from __future__ import annotations

import weakref
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.storage.chunks.encoding import ColumnChunk
from cratepy.storage.cold.reader import ColdFile, ColdReader, Extent

#: A scan that may stop early fetches a column for this many times as many blocks after each miss.
_GROWTH: Final = 4


class ColdColumns:
    """The ``columns`` file of a cold segment. Thread-safe."""

    def __init__(self, reader: ColdReader, file: ColdFile, plain_offsets: frozenset[int]) -> None:
        self.reader, self._file = reader, file
        #: The offsets of the chunks that are not packed.
        self.plain_offsets = plain_offsets
        #: For each block, the index of each column among its chunks, and the chunks. The segment sets them.
        self.blocks: Sequence[tuple[Mapping[str, int], Sequence[ColumnChunk]]] = ()
        #: The expectation of the latest scan, which lives as long as that scan's blocks.
        self.expected: weakref.ref[ReadAhead] | None = None
        #: The mapped file, once the shard has been brought back, for the scans that began before.
        self.local: pa.Buffer | None = None

    def read(self, chunk: ColumnChunk) -> pa.Buffer:
        """Return the verified bytes of a chunk as they are stored. Raises ColdUnavailable."""
        if self.local is not None:
            return self.local.slice(chunk.offset, chunk.size)
        return self.reader.read(self._to_extent(chunk), lambda: self._list_ahead(chunk))

    def list_extents(self, block: int, sources: Sequence[str]) -> Iterator[Extent]:
        """Yield a block's chunks of some columns, including those that an object among them is made of."""
        indexes, chunks = self.blocks[block]
        parts = tuple(source + mark for source in sources for mark in "[.")
        for name, index in indexes.items():
            if chunks[index].size and (name in sources or name.startswith(parts)):
                yield self._to_extent(chunks[index])

    def _to_extent(self, chunk: ColumnChunk) -> Extent:
        return Extent(self._file, chunk.offset, chunk.size, chunk.checksum)

    def _list_ahead(self, chunk: ColumnChunk) -> list[Extent]:
        if self.expected is not None and (expected := self.expected()) is not None:
            for block, (indexes, chunks) in enumerate(self.blocks):
                for name, index in indexes.items():
                    if chunks[index] is chunk:
                        return expected.list_after((self, block), name)
        return []


class ReadAhead:
    """The cold blocks that one scan expects to read, in its order."""

    def __init__(self, blocks: Sequence[tuple[ColdColumns, int]], sources: Sequence[str], *, is_certain: bool) -> None:
        """``sources`` are the columns that it reads of each block. Unless it ``is_certain``, it may stop early."""
        self._blocks, self._sources, self._is_certain = blocks, sources, is_certain
        self._misses = Counter[str]()
        reference = weakref.ref(self)
        for columns, _ in blocks:
            columns.expected = reference

    def begin(self) -> None:
        """Wait for the first chunk if the cache lacks it, so that an outage is found before the engine's threads are
        involved. Raises ColdUnavailable.
        """
        columns, block = self._blocks[0]
        first = next(columns.list_extents(block, self._sources), None)
        if first is not None and columns.local is None and first.cache_key not in columns.reader.cache:
            columns.reader.read(first, lambda: self.list_after(self._blocks[0], self._sources[0]))

    def list_after(self, block: tuple[ColdColumns, int], source: str) -> list[Extent]:
        """Return the uncached extents to fetch now that a column of a block has been missed."""
        if block not in self._blocks:
            return []
        first, cache = self._blocks.index(block), block[0].reader.cache
        count = len(self._blocks) if self._is_certain else _GROWTH ** self._misses[source]
        self._misses[source] += 1
        found, left = list[Extent](), cache.read_ahead_bytes_max
        for columns, index in self._blocks[first : first + count]:
            for extent in columns.list_extents(index, (source, *self._sources)):
                if extent.cache_key not in cache:
                    if (left := left - max(extent.size, 4 * limits.KIB)) < 0:
                        return found
                    found.append(extent)
        return found
