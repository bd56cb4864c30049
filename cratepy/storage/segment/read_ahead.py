"""Decides which other column chunks to fetch when a scan has to wait for one that is not on this node.

A column is one small range in each block, and fetching those one after another would pay the latency of a request for
each. A scan therefore says which blocks it expects to read. That costs nothing while its chunks are cached, and a
wrong expectation only wastes requests.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from cratepy.storage.chunks.encoding import ColumnChunk
from cratepy.storage.segment.sources import SegmentFile
from cratepy.storage.segment.stored_blocks import StoredBlock

#: A scan that may stop early fetches a column for this many times as many blocks after each miss.
_GROWTH: Final = 4


class ReadAhead:
    """The blocks that one scan expects to read, in its order. Their files know of it for as long as it lives."""

    def __init__(self, blocks: Sequence[StoredBlock], sources: Sequence[str], *, is_certain: bool) -> None:
        """``sources`` are the columns that it reads of each block. Unless it ``is_certain``, it may stop early."""
        self._blocks, self._sources, self._is_certain = blocks, sources, is_certain
        self._misses = Counter[str]()
        for file in dict.fromkeys(block.file for block in blocks):
            file.expect(self._list_after)

    def begin(self) -> None:
        """Wait for the first chunk, so that an outage is found before the engine's threads are involved."""
        block = self._blocks[0]
        if (first := next(_list_chunks(block, self._sources), None)) is not None:
            block.file.prefetch(first)

    def _list_after(self, file: SegmentFile, offset: int) -> Iterator[tuple[SegmentFile, ColumnChunk]]:
        """Yield the chunks to fetch now that the one at an offset of a file has been missed."""
        if (missed := self._find_chunk(file, offset)) is None:
            return
        first, source = missed
        count = len(self._blocks) if self._is_certain else _GROWTH ** self._misses[source]
        self._misses[source] += 1
        for block in self._blocks[first : first + count]:
            for chunk in _list_chunks(block, (source, *self._sources)):
                yield block.file, chunk

    def _find_chunk(self, file: SegmentFile, offset: int) -> tuple[int, str] | None:
        """Return the position among the expected blocks and the column of a chunk, or None if it is not expected."""
        for position, block in enumerate(self._blocks):
            if block.file is file:
                for source, chunk in block.list_chunks():
                    if chunk.offset == offset and chunk.size:
                        return position, source
        return None


def _list_chunks(block: StoredBlock, sources: Sequence[str]) -> Iterator[ColumnChunk]:
    """Yield a block's chunks of some columns, including those that an object among them is made of."""
    parts = tuple(source + mark for source in sources for mark in "[.")
    for source, chunk in block.list_chunks():
        if chunk.size and (source in sources or source.startswith(parts)):
            yield chunk
