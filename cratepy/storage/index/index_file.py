"""Encodes an index as a file of its segment, and opens it in place. See docs/architecture/formats/indexes.md.

    magic (8) | arrays, each padded to 8 bytes | msgpack: where the arrays of each section are | its size (u64)

The contents come last, so that a writer holds only one section. The manifest has the checksum of the file.

A *section* is one sorted list of keys, which consists of arrays of unsigned integers (see ``sorted_index``).
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.storage.index.sorted_index import Section, SortedIndex, WordColumn
from cratepy.support.decoders import make_msgpack_decoder

_MAGIC: Final = b"CRPYINDX"
_SIZE: Final = struct.Struct("<Q")
_ALIGNMENT: Final = 8

#: The offset of an array of unsigned integers, their number, and the bytes of each.
_Array = tuple[int, int, int]


class _StoredSection(msgspec.Struct, frozen=True):
    key_count: int
    # For each column of the key, and each integer into which its values are encoded: the smallest of those integers,
    # and the array of the distances from it, or None if all are equal.
    parts: list[list[tuple[int, _Array | None]]]
    are_cut: tuple[bool, ...]
    starts: _Array | None
    positions: _Array
    unknown: _Array


class _Contents(msgspec.Struct, frozen=True):
    has_elements: bool
    sections: list[_StoredSection]


_decode_contents: Final = make_msgpack_decoder(_Contents).decode


def encode_index(sections: Iterable[Section], *, has_elements: bool) -> Iterator[bytes]:
    """Yield the bytes of an index's file."""
    size = len(_MAGIC)
    unwritten: list[memoryview] = []

    def place(array: memoryview) -> _Array:
        """Queue an array for writing, and return where it will be in the file."""
        nonlocal size
        offset = size
        padding = -array.nbytes % _ALIGNMENT
        size += array.nbytes + padding
        unwritten.append(array)
        return offset, len(array), array.itemsize

    def describe(section: Section) -> _StoredSection:
        parts = [[(base, None if view is None else place(view)) for base, view in part] for part in section.parts]
        starts = None if section.starts is None else place(section.starts)
        positions, unknown = place(section.positions), place(section.unknown)
        return _StoredSection(section.key_count, parts, section.are_cut, starts, positions, unknown)

    yield _MAGIC
    described = []
    for stored in map(describe, sections):
        described.append(stored)
        for array in unwritten:
            yield array.tobytes()
            yield bytes(-array.nbytes % _ALIGNMENT)
        unwritten.clear()
    contents = msgspec.msgpack.encode(_Contents(has_elements, described))
    yield contents + _SIZE.pack(len(contents))


def open_index(data: pa.Buffer) -> SortedIndex:
    """Return the index in a file whose checksum has been verified. It copies nothing."""
    end = data.size - _SIZE.size
    (contents_size,) = _SIZE.unpack_from(data, end)
    contents = _decode_contents(data[end - contents_size : end])

    def view(array: _Array) -> memoryview:
        offset, count, width = array
        return np.frombuffer(data, f"u{width}", count, offset).data

    sections = [
        Section(
            key_count=stored.key_count,
            parts=tuple(
                tuple(WordColumn(base, None if array is None else view(array)) for base, array in part)
                for part in stored.parts
            ),
            are_cut=stored.are_cut,
            starts=None if stored.starts is None else view(stored.starts),
            positions=view(stored.positions),
            unknown=view(stored.unknown),
        )
        for stored in contents.sections
    ]
    return SortedIndex(sections, has_elements=contents.has_elements)
