"""Writes and reads the ``directory`` and ``filters`` files of a segment as pages, each with a checksum of its own.

  magic (8) | format (u32) | size of the contents (u32) | their crc32c (u32) | contents | pages

The contents are a msgpack map that leads to the pages. A reader checks and unpacks only the pages that it needs, and
keeps them in the node's cache of indexes. docs/architecture/formats/indexes.md#the-directory-of-series specifies the
format.

For example, a sorted list with the pages [2 5] [8 9] has the ``firsts`` [2 8], so a search for 9 reads only the second.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from typing import Any, Final, Protocol

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.chunks.packed_numbers import (
    Planes,
    compress,
    decompress,
    pack_differences,
    pack_integers,
    unpack_numbers,
)
from cratepy.storage.chunks.packing import BALANCED
from cratepy.storage.io.hashing import checksum_of
from cratepy.storage.segment.json_members import string_buffers
from cratepy.storage.segment.sources import SegmentFile
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.types.string_arrays import take_strings, view_strings

_MAGIC: Final = b"CRPYSDIR"
_FORMAT: Final = 4
_HEADER: Final = struct.Struct("<8sIII")
#: The memory of a cache entry, and of a string in Python, beyond their data.
_ENTRY_BYTES: Final = 512
_STRING_BYTES: Final = 64
#: Reading a page takes about as long as unpacking this many bytes, and this many more for each of its own.
_PAGE_COST_BYTES: Final = 48 * limits.KIB
_BYTE_COST: Final = 8


class Page(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The place of a page, counted from the end of the contents, and its crc32c."""

    offset: int
    size: int
    checksum: int


class PagedList(msgspec.Struct, frozen=True, array_like=True):
    """A list of ``count`` items, of which each page but the last has ``page_items``."""

    count: int
    page_items: int
    pages: list[Page]
    #: The first string or number of each page.
    firsts: list[int | str]


class _Strings(msgspec.Struct, frozen=True, array_like=True):
    """A page of strings: the offset of each followed by the size of all, and their compressed characters."""

    offsets: Planes
    characters: memoryview


#: Created at import, because msgspec crashes if two threads first inspect a type concurrently.
_decode_numbers: Final = make_msgpack_decoder(list[Planes]).decode
_decode_strings: Final = make_msgpack_decoder(_Strings).decode


class PageWriter:
    """Collects the pages of one file in memory."""

    def __init__(self) -> None:
        self._pages: list[bytes] = []
        self._size = 0

    @property
    def size(self) -> int:
        """The bytes of the pages so far."""
        return self._size

    def add(self, content: object) -> Page:
        """Append a page that holds a value as msgpack."""
        self._pages.append(data := msgspec.msgpack.encode(content))
        self._size += len(data)
        return Page(self._size - len(data), len(data), checksum_of(pa.py_buffer(data)))

    def add_numbers(self, *columns: np.ndarray) -> PagedList:
        """Append a list whose items have an integer in each column."""
        size = limits.DIRECTORY_PAGE_NUMBERS
        wide: list[np.ndarray] = [column.astype(np.int64, copy=False) for column in columns]
        # A long ascending column needs no trial, which would pack each page twice.
        packers = [
            (pack_differences if len(column) > size and (column[1:] >= column[:-1]).all() else pack_integers, column)
            for column in wide
        ]
        pages = [
            self.add([pack(column[first : first + size], BALANCED.zstd) for pack, column in packers])
            for first in range(0, len(wide[0]), size)
        ]
        return PagedList(len(wide[0]), size, pages, wide[0][::size].tolist())

    def add_strings(self, strings: pa.Array) -> PagedList:
        """Append a list of strings without NULLs."""
        size, pages, firsts = limits.DIRECTORY_PAGE_STRINGS, [], []
        for first in range(0, len(strings), size):
            data, offsets = string_buffers(strings.slice(first, size))
            pages.append(self.add(_Strings(pack_integers(offsets, BALANCED.zstd), compress(data, BALANCED.zstd))))
            firsts.append(strings[first].as_py())
        return PagedList(len(strings), size, pages, firsts)

    def finish(self, contents: object) -> list[bytes]:
        """Return the parts of the file."""
        data = msgspec.msgpack.encode(contents)
        return [_HEADER.pack(_MAGIC, _FORMAT, len(data), checksum_of(pa.py_buffer(data))), data, *self._pages]


class Pages(Protocol):
    """The pages of a file, or pages that are built in memory. :class:`PageFile` documents the methods."""

    def read_contents(self) -> memoryview: ...
    def read[T](self, page: Page, unpack: Callable[[memoryview], tuple[T, int]]) -> T: ...
    def cached[T](self, name: Hashable, make: Callable[[], tuple[T, int]]) -> T: ...


class PageFile:
    """A file of pages. Its methods raise the errors of the file. Thread-safe."""

    __slots__ = ("_cache", "_file", "_key", "_path", "_start")

    def __init__(self, file: SegmentFile, *, cache: ColumnCache, key: object) -> None:
        """Read nothing yet. ``key`` is that of the segment, whose cache entries are dropped with it."""
        self._file, self._path, self._cache, self._key = file, file.path, cache, key
        self._start = 0

    def read_contents(self) -> memoryview:
        """Return the verified contents. Call this before reading any page."""
        if self._file.is_best_read_whole:
            head = self._read_whole()
            head = head.slice(0, _measure_head(head)[0])
        else:
            head = self._file.read_head(_measure_head)
        spend_bytes(_PAGE_COST_BYTES + _BYTE_COST * head.size)
        self._start = head.size
        return memoryview(head).cast("B")[_HEADER.size :]

    def read[T](self, page: Page, unpack: Callable[[memoryview], tuple[T, int]]) -> T:
        """Return an unpacked page through the cache. ``unpack`` returns the value and its size in bytes."""
        found: T = self._cache.get((self._key, self._path, page.offset), partial(self._unpack, page, unpack))
        return found

    def cached[T](self, name: Hashable, make: Callable[[], tuple[T, int]]) -> T:
        """Return a value computed from this file, through the cache. ``make`` returns it and its size in bytes."""
        found: T = self._cache.get((self._key, self._path, name), partial(_make_entry, make))
        return found

    def _unpack[T](self, page: Page, unpack: Callable[[memoryview], tuple[T, int]]) -> tuple[T, int]:
        spend_bytes(_PAGE_COST_BYTES + _BYTE_COST * page.size)
        if self._file.is_best_read_whole:
            data = self._read_whole().slice(self._start + page.offset, page.size)
        else:
            data = self._file.read_range(self._start + page.offset, page.size, page.checksum)
        value, size = unpack(memoryview(data).cast("B"))
        return value, size + _ENTRY_BYTES

    def _read_whole(self) -> pa.Buffer:
        """Return the file, verified by the checksum in its manifest. Its pages then need no request and no check."""
        return self.cached("whole", lambda: (data := self._file.read(), data.size))


def _measure_head(head: pa.Buffer) -> tuple[int, bool]:
    """Return the size of a file's header and contents, and whether these bytes are exactly those and intact."""
    if head.size < _HEADER.size:
        return _HEADER.size, False
    magic, number, size, checksum = _HEADER.unpack_from(head)
    is_whole = (magic, number, _HEADER.size + size) == (_MAGIC, _FORMAT, head.size)
    return _HEADER.size + size, is_whole and size > 0 and checksum_of(head.slice(_HEADER.size)) == checksum


class NumberList:
    """Reads a list of integers. An array of its items has a row for each of the list's columns."""

    __slots__ = ("_file", "_list", "count")

    def __init__(self, file: Pages, stored: PagedList) -> None:
        self._file, self._list, self.count = file, stored, stored.count

    def read(self, start: int, end: int) -> np.ndarray:
        """Return the items from ``start`` to ``end``, of which there is at least one."""
        size = self._list.page_items
        first, last = start // size, (end - 1) // size
        pages = self._page(first) if first == last else np.hstack(list(map(self._page, range(first, last + 1))))
        return pages[:, start - first * size : end - first * size]

    def take(self, indexes: np.ndarray) -> np.ndarray:
        """Return the items at ascending indexes, of which there is at least one."""
        parts = [
            self._page(number)[:, page_indexes]
            for number, page_indexes in _split_by_page(indexes, self._list.page_items)
        ]
        return parts[0] if len(parts) == 1 else np.hstack(parts)

    def take_bounds(self, indexes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the offsets at ``indexes`` and at ``indexes + 1``. The indexes ascend, and there is at least one."""
        size, low = self._list.page_items, int(indexes.item(0))
        if low // size != (indexes.item(-1) + 1) // size:
            return self.take(indexes)[0], self.take(indexes + 1)[0]
        items, at = self._page(low // size)[0], low % size
        if len(indexes) == 1:
            return items[at : at + 1], items[at + 1 : at + 2]
        in_page = indexes if at == low else indexes - (low - at)
        return items[in_page], items[1:][in_page]

    def find(self, values: Iterable[int]) -> list[int]:
        """Look up distinct values in a sorted list, and return the ascending indexes of those found."""
        return _find(self._list, self._read_items, values)

    def bisect(self, value: int) -> tuple[int, bool]:
        """Return the index of the first item of an ascending list that is not below a value, and if it equals that."""
        return _bisect(self._list, self._read_items, value)

    def between(self, low: int, high: int) -> list[int]:
        """Return the items of an ascending list from ``low`` to below ``high``."""
        firsts: Sequence[Any] = self._list.firsts
        found: list[int] = []
        for number in range(max(bisect_left(firsts, low) - 1, 0), bisect_left(firsts, high)):
            items = self._read_items(number)
            start = bisect_left(items, low)
            found += items[start : bisect_left(items, high, start)]
        return found

    def read_between(self, low: int, high: int) -> Iterator[np.ndarray]:
        """Yield, page by page, the items whose ascending first column is from ``low`` to below ``high``."""
        firsts: Sequence[Any] = self._list.firsts
        for number in range(max(bisect_left(firsts, low) - 1, 0), bisect_left(firsts, high)):
            page = self._page(number)
            yield page[:, bisect_left(page[0].data, low) : bisect_left(page[0].data, high)]

    def narrow(self, start: int, end: int, wanted: np.ndarray) -> np.ndarray:
        """Return the items of the ascending range ``start`` to ``end`` that are in pages with a wanted number.

        The wanted numbers ascend, and there is at least one.
        """
        size = self._list.page_items
        first, last = start // size, (end - 1) // size
        firsts: Sequence[Any] = self._list.firsts
        low, high = (bisect_right(firsts, wanted.item(at), first + 1, last + 1) - 1 for at in (0, -1))
        if high <= low + 1:
            return self.read(max(start, low * size), min(end, (high + 1) * size)).ravel()
        numbers = np.unique(np.searchsorted(firsts[first + 1 : last + 1], wanted, side="right")) + first
        spans = ((max(start, number * size), min(end, (number + 1) * size)) for number in numbers.tolist())
        return np.concatenate([self.read(*span)[0] for span in spans])

    def _read_items(self, number: int) -> Sequence[Any]:
        items: Sequence[Any] = self._page(number)[0].data
        return items

    def _page(self, number: int) -> np.ndarray:
        return self._file.read(self._list.pages[number], _unpack_numbers)


class StringList:
    """Reads a list of ascending strings."""

    __slots__ = ("_file", "_list", "count")

    def __init__(self, file: Pages, stored: PagedList) -> None:
        self._file, self._list, self.count = file, stored, stored.count

    def read(self, start: int, end: int) -> pa.Array:
        """Return the items from ``start`` to ``end``, of which there is at least one."""
        size = self._list.page_items
        first, last = start // size, (end - 1) // size
        pages = self._page(first) if first == last else pa.concat_arrays(list(map(self._page, range(first, last + 1))))
        return pages.slice(start - first * size, end - start)

    def take(self, indexes: np.ndarray) -> pa.Array:
        """Return the items at ascending indexes, of which there is at least one."""
        pages = _split_by_page(indexes, self._list.page_items)
        return pa.concat_arrays([take_strings(self._page(number), page_indexes) for number, page_indexes in pages])

    def find(self, values: Iterable[str]) -> list[int]:
        """Look up distinct values, and return the ascending indexes of those found."""
        return _find(self._list, self._read_items, values)

    def bisect(self, value: str) -> tuple[int, bool]:
        """Return the index of the first item that is not below a value, and whether it equals that."""
        return _bisect(self._list, self._read_items, value)

    def _read_items(self, number: int) -> Sequence[Any]:
        def make() -> tuple[list[Any], int]:
            page = self._page(number)
            return page.to_pylist(), page.nbytes + _STRING_BYTES * len(page)

        return self._file.cached((self._list.pages[number].offset, "strings"), make)

    def _page(self, number: int) -> pa.Array:
        return self._file.read(self._list.pages[number], _unpack_strings)


def _make_entry[T](make: Callable[[], tuple[T, int]]) -> tuple[T, int]:
    value, size = make()
    return value, size + _ENTRY_BYTES


def _bisect(stored: PagedList, read_page: Callable[[int], Sequence[Any]], value: Any) -> tuple[int, bool]:
    if (number := bisect_right(stored.firsts, value) - 1) < 0:
        return 0, False
    at = bisect_left(items := read_page(number), value)
    return number * stored.page_items + at, at < len(items) and items[at] == value


def _find(stored: PagedList, read_page: Callable[[int], Sequence[Any]], values: Iterable[Any]) -> list[int]:
    found, current = [], -1
    items: Sequence[Any] = ()
    for value in sorted(values):
        if (number := bisect_right(stored.firsts, value) - 1) != current:
            current, items = number, read_page(number)
        if (at := bisect_left(items, value)) < len(items) and items[at] == value:
            found.append(number * stored.page_items + at)
    return found


def _split_by_page(indexes: np.ndarray, size: int) -> Sequence[tuple[int, np.ndarray]]:
    """Return the pages that have some of the ascending indexes, each with those counted from its start."""
    first, last = indexes.item(0) // size, indexes.item(-1) // size
    if first == last:
        return ((first, indexes - first * size),)
    bounds = pairwise(np.asarray(indexes.searchsorted(np.arange(first, last + 2) * size)).tolist())
    return [(at, indexes[start:end] - at * size) for at, (start, end) in enumerate(bounds, first) if start < end]


def _unpack_numbers(data: memoryview) -> tuple[np.ndarray, int]:
    columns = np.stack([unpack_numbers(planes, 8) for planes in _decode_numbers(data)])
    return columns, columns.nbytes


def _unpack_strings(data: memoryview) -> tuple[pa.Array, int]:
    page = _decode_strings(data)
    offsets = unpack_numbers(page.offsets, 4)
    # The characters are copied, because they might otherwise point into the mapped file.
    strings = view_strings(bytes(decompress(page.characters, offsets.item(-1))), offsets)
    return strings, strings.nbytes
