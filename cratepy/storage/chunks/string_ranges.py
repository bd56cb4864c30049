"""Reads consecutive rows of a packed chunk of strings, and decompresses only the pages that hold them.

A scan that hands a large result to a client reads this way, so it needs neither the whole chunk nor room in a cache.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pyarrow as pa

from cratepy.storage.chunks.decoding import decode_offsets
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding, SectionReader
from cratepy.storage.chunks.packing import Pages, read_sections, unpack_sections

#: Returns the rows from a first position up to an end, as an array of the type ``string``.
ReadStrings = Callable[[int, int], pa.Array]


def open_string_ranges(chunk: ColumnChunk, stored: pa.Buffer, rows: int) -> ReadStrings | None:
    """Return a reader for one thread, or None unless the verified chunk has PLAIN strings in pages."""
    sections = read_sections(stored) if chunk.raw_size and chunk.encoding is Encoding.PLAIN else None
    if not sections or not isinstance(characters := sections[-1], Pages):
        return None
    parts = SectionReader(unpack_sections(sections[:-1]))
    validity = parts.validity(chunk, rows)
    is_valid = None if validity is None else np.unpackbits(np.frombuffer(validity, np.uint8), bitorder="little")
    offsets = parts.unsigned(rows + 1, 4) if chunk.width else np.arange(rows + 1) * chunk.step
    pages = _PageCursor(characters)

    def read(start: int, end: int) -> pa.Array:
        range_offsets = (offsets[start : end + 1] - offsets[start]).astype(np.int32)
        bits = None if is_valid is None else pa.py_buffer(np.packbits(is_valid[start:end], bitorder="little"))
        data = pages.read(int(offsets[start]), int(offsets[end]))
        return pa.Array.from_buffers(pa.string(), end - start, [bits, pa.py_buffer(range_offsets), data])

    return read


def read_string_lengths(chunk: ColumnChunk, stored: pa.Buffer, rows: int) -> np.ndarray | None:
    """Return the bytes of each string in a verified PLAIN chunk, or None if it is compressed as one frame."""
    if chunk.raw_size:
        if (sections := read_sections(stored)) is None:
            return None
        stored = unpack_sections(sections[:-1])
    parts = SectionReader(stored)
    parts.validity(chunk, rows)
    return np.diff(decode_offsets(chunk, parts, rows))


class _PageCursor:
    """Reads ranges of a section's bytes. It keeps the latest page, in which the next range usually begins."""

    def __init__(self, pages: Pages) -> None:
        self._pages = pages
        self._number = -1
        self._page: np.ndarray = np.empty(0, np.uint8)

    def read(self, start: int, end: int) -> pa.Buffer:
        data = pa.allocate_buffer(end - start)
        target, at = np.frombuffer(data, np.uint8), start
        while at < end:
            number, first = divmod(at, self._pages.page_bytes)
            if number != self._number:
                self._number, self._page = number, np.frombuffer(self._pages.page(number), np.uint8)
            part = self._page[first : first + end - at]
            assert len(part), "the range lies within the section"
            target[at - start : at - start + len(part)] = part
            at += len(part)
        return data
