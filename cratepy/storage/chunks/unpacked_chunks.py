"""Keeps packed column chunks unpacked in a cache of their own, which is to them what the page cache is to the others.
It also keeps the chunks of a file that is not mapped, whether or not they are packed.

A lookup by key must not pay for a cache access in every column. The reader of an unpacked chunk is therefore lent to
its block, and is taken back when the cache evicts the chunk. Likewise, a decoded column that points into an unpacked
chunk leaves the column cache with it, so that its memory need not be counted twice.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.chunks.decoding import chunk_reader, is_read_in_place
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding, SectionReader
from cratepy.storage.chunks.packing import Pages, Section, read_sections, unpack_chunk, unpack_ranges, unpack_sections
from cratepy.storage.chunks.string_ranges import ReadStrings, open_string_ranges
from cratepy.storage.rows.cells import CellReader, bit_reader
from cratepy.types.arrow import JSON_KINDS
from cratepy.types.data_types import DataType

#: Threads that need the same column chunk of this size wait for one of them to unpack it.
SHARED_UNPACKING_BYTES_MIN: Final = 4 * limits.MIB
#: The memory of a cache entry and its reader, in addition to the chunk's bytes.
_ENTRY_BYTES: Final = 2_048
#: Strings are unpacked as a whole once single reads have cost one part in this many of that work.
_WHOLE_PARTS: Final = 4
#: A chunk is unpacked in part for a range of at most this share of the rows, and only so often before the whole is.
_RANGE_SHARE_MAX: Final = 1 / 4
_RANGE_READS_MAX: Final = 2
#: Unpacking any chunk takes at least as long as unpacking this many bytes.
_FIXED_COST_BYTES: Final = 32 * limits.KIB
_EMPTY: Final = pa.py_buffer(b"")


class _Unpacked:
    """The cache entry of an unpacked chunk. Only the cache may keep it."""

    __slots__ = ("borrower", "data", "reader", "released", "sharers")

    def __init__(self, data: pa.Buffer, released: list[object]) -> None:
        self.data = data
        #: The keys of the column cache's entries that point into ``data``, and the list that takes them at the end.
        self.sharers: set[object] = set()
        self.released = released
        self.reader: CellReader | None = None
        #: The readers of the block that ``reader`` is lent to, and its key there.
        self.borrower: tuple[dict[str, CellReader], str] | None = None

    def __del__(self) -> None:
        # This may run while any lock is held, so it takes none.
        self.released.extend(self.sharers)
        if self.borrower is not None:
            readers, source = self.borrower
            readers.pop(source, None)


class UnpackedChunks:
    """The chunks of one segment that cannot be read in place. Thread-safe."""

    __slots__ = ("_cache", "_columns", "_key", "_locks", "_mapped", "_read_range")

    def __init__(
        self,
        mapped: pa.Buffer | None,
        read_range: Callable[[int, int, int], pa.Buffer],
        cache: ColumnCache,
        key: object,
    ) -> None:
        """The caller must verify a chunk's checksum in ``mapped`` before it asks for the chunk.

        Without a map, ``read_range`` returns verified bytes, given their offset, size and checksum.
        """
        self._mapped, self._read_range = mapped, read_range
        self._columns, self._cache, self._key = cache, cache.unpacked, key
        #: A lock for each large chunk that has been unpacked, by its offset.
        self._locks: dict[int, threading.Lock] = {}

    def measure(self, chunk: ColumnChunk) -> int:
        """Return the bytes that a chunk takes in the cache, which are 0 if it is read in place."""
        return chunk.raw_size or (chunk.size if self._mapped is None else 0)

    def read_stored(self, chunk: ColumnChunk) -> pa.Buffer:
        """Return the bytes of a chunk as they are in the file."""
        if self._mapped is None:
            return self._read_range(chunk.offset, chunk.size, chunk.checksum)
        return self._mapped.slice(chunk.offset, chunk.size)

    def get(self, chunk: ColumnChunk) -> pa.Buffer:
        """Return the unpacked bytes of a chunk, and keep them in the cache."""
        # An empty chunk has the offset of the next one, and so no key of its own.
        return self._entry(chunk).data if chunk.size else _EMPTY

    def get_once(self, chunk: ColumnChunk) -> pa.Buffer:
        """Return the unpacked bytes of a chunk without adding them to the cache, as a merge needs them."""
        entry: _Unpacked | None = self._cache.peek((self._key, chunk.offset)) if chunk.size else None
        return self._unpack(chunk) if entry is None else entry.data

    def open_ranges(self, chunk: ColumnChunk, rows: int) -> ReadStrings | None:
        """Return a reader of a chunk's strings that bypasses the cache, or None if the chunk is cached or has none."""
        is_cached = self._cache.peek((self._key, chunk.offset)) is not None
        is_whole = is_cached or not chunk.raw_size
        return None if is_whole else open_string_ranges(chunk, self.read_stored(chunk), rows)

    def read_range(self, chunk: ColumnChunk, wanted: range, *, rows: int, storage_type: pa.DataType) -> pa.Array | None:
        """Return a few adjacent values of a chunk without caching them, or None if the whole chunk is better used.

        That is so if it is cached, or if reading ranges of it has cost about as much as unpacking it.
        """
        if len(wanted) > rows * _RANGE_SHARE_MAX or self._cache.peek((self._key, chunk.offset)) is not None:
            return None
        reads: list[int] = self._cache.get((self._key, chunk.offset, "ranges"), lambda: ([0], _ENTRY_BYTES))
        if reads[0] >= _RANGE_READS_MAX or (sections := self._read_sections(chunk)) is None:
            return None
        if storage_type == pa.string():
            if not isinstance(characters := sections[-1], Pages) or len(characters.pages) <= _WHOLE_PARTS:
                return None
            spend_bytes(chunk.raw_size - characters.size * (rows - len(wanted)) // rows + 2 * characters.page_bytes)
            reads[0] += 1
            read = open_string_ranges(chunk, self.read_stored(chunk), rows)
            return None if read is None else read(wanted.start, wanted.stop)
        spend_bytes(chunk.size + len(wanted) * storage_type.byte_width + _FIXED_COST_BYTES)
        reads[0] += 1
        return unpack_ranges(chunk, sections, [wanted], storage_type=storage_type)

    def read_once(self, chunk: ColumnChunk, ranges: Sequence[range], storage_type: pa.DataType) -> pa.Array | None:
        """Return ranges of a chunk's numbers past the cache, or None unless it is packed in a form that allows it."""
        sections = self._read_sections(chunk)
        return None if sections is None else unpack_ranges(chunk, sections, ranges, storage_type=storage_type)

    def share(self, chunk: ColumnChunk, cache_key: object) -> int:
        """Return the bytes that the column cache's entry ``cache_key`` must count for pointing into a chunk.

        They are 0 if the chunk is mapped, or if it is cached and takes the entry with it when it is evicted.
        """
        size = self.measure(chunk)
        entry: _Unpacked | None = self._cache.peek((self._key, chunk.offset)) if size else None
        if entry is None or cache_key is None:
            return size
        entry.sharers.add(cache_key)
        return 0

    def find_reader(self, chunk: ColumnChunk) -> CellReader | None:
        """Return the cell reader of a chunk if both are cached."""
        entry: _Unpacked | None = self._cache.find((self._key, chunk.offset))
        return None if entry is None else entry.reader

    def reader(
        self,
        chunk: ColumnChunk,
        *,
        rows: int,
        storage_type: pa.DataType,
        data_type: DataType,
        borrower: tuple[dict[str, CellReader], str],
    ) -> CellReader | None:
        """Return a cell reader like :func:`chunk_reader`. ``borrower`` is a block's readers and the chunk's name."""
        if not is_read_in_place(storage_type, data_type):
            return None

        def read_whole() -> CellReader:
            entry = self._entry(chunk)
            reader = entry.reader = entry.reader or chunk_reader(chunk, entry.data, rows, storage_type, data_type)
            assert reader is not None
            readers, source = borrower
            if len(readers) < limits.BLOCK_READERS_MAX:
                entry.borrower, readers[source] = borrower, reader
            return reader

        def make() -> tuple[CellReader | None, int]:
            return self._page_reader(chunk, rows, read_whole, is_json=data_type.kind in JSON_KINDS)

        has_strings = storage_type == pa.string() and chunk.encoding in (Encoding.PLAIN, Encoding.DICTIONARY)
        if has_strings and self._cache.peek((self._key, chunk.offset)) is None:
            by_page: CellReader | None = self._cache.get((self._key, chunk.offset, "pages"), make)
            return by_page or read_whole()
        return read_whole()

    def _entry(self, chunk: ColumnChunk) -> _Unpacked:
        released = self._columns.released

        def make() -> tuple[_Unpacked, int]:
            if (reads := self._cache.peek((self._key, chunk.offset, "ranges"))) is not None:
                reads[0] = 0
            return _Unpacked(self._unpack(chunk), released), self.measure(chunk) + _ENTRY_BYTES

        key = (self._key, chunk.offset)
        if (chunk.raw_size or chunk.size) < SHARED_UNPACKING_BYTES_MIN or self._cache.peek(key) is not None:
            entry: _Unpacked = self._cache.get(key, make)
        else:
            # Concurrent queries would otherwise each hold a copy of their own for as long as they run.
            spend_bytes(self.measure(chunk))  # The event loop must not wait for the lock.
            with self._locks.setdefault(chunk.offset, threading.Lock()):
                entry = self._cache.get(key, make)
        if released:
            self._columns.drop_released()
        return entry

    def _unpack(self, chunk: ColumnChunk) -> pa.Buffer:
        spend_bytes(self.measure(chunk) + _FIXED_COST_BYTES)
        stored = self.read_stored(chunk)
        return unpack_chunk(chunk, stored) if chunk.raw_size else stored

    def _read_sections(self, chunk: ColumnChunk) -> list[Section] | None:
        return read_sections(self.read_stored(chunk)) if chunk.raw_size else None

    def _page_reader(
        self, chunk: ColumnChunk, rows: int, read_whole: Callable[[], CellReader], *, is_json: bool
    ) -> tuple[CellReader | None, int]:
        """Return a reader that decompresses only the pages of each string, and its size.

        The reader turns to ``read_whole`` when it is used often. It is None if the chunk has few pages.
        """
        sections = self._read_sections(chunk) or []
        characters = sections[-1] if sections else None
        if not isinstance(characters, Pages) or len(characters.pages) <= _WHOLE_PARTS:
            return None, _ENTRY_BYTES
        spend_bytes(chunk.raw_size - characters.size + _FIXED_COST_BYTES)
        data = unpack_sections(sections[:-1])
        locate, key = _string_locator(chunk, data, rows), (self._key, chunk.offset)
        fits, reads = _WHOLE_PARTS * chunk.raw_size <= self._cache.bytes_max, 0

        def read(row: int) -> object:
            nonlocal reads
            reads += 1
            if (fits and reads * _WHOLE_PARTS > len(characters.pages)) or self._cache.peek(key) is not None:
                whole, reads = read_whole(), 0
                return whole(row)
            if (span := locate(row)) is None:
                return None
            spend_bytes(characters.page_bytes)
            text = characters.read(*span)
            return msgspec.json.decode(text) if is_json else text.decode()

        return read, data.size + _ENTRY_BYTES + (chunk.size if self._mapped is None else 0)


def _string_locator(chunk: ColumnChunk, head: pa.Buffer, rows: int) -> Callable[[int], tuple[int, int] | None]:
    """Return a function from a row to the range of its characters, or to None for NULL.

    ``head`` has the sections of a packed string chunk without the characters.
    """
    parts = SectionReader(head)
    validity = parts.validity(chunk, rows)
    is_valid = None if validity is None else bit_reader(validity, 0)
    indices = offsets = None
    if chunk.encoding is Encoding.DICTIONARY:
        indices = parts.unsigned(rows, chunk.width) if chunk.width else np.zeros(rows, np.uint8)
        offsets = parts.unsigned(chunk.count + 1, 4)
    elif chunk.width:
        offsets = parts.unsigned(rows + 1, 4)

    def locate(row: int) -> tuple[int, int] | None:
        if is_valid is not None and not is_valid(row):
            return None
        at = row if indices is None else int(indices[row])
        return (at * chunk.step, (at + 1) * chunk.step) if offsets is None else (int(offsets[at]), int(offsets[at + 1]))

    return locate
