"""Packs the bytes of an encoded column chunk, and unpacks them.

Packing is a layer below the encodings. Unpacking gives the sections of an ordinary chunk, so dictionary codes, cell
readers and everything else that reads an encoding work on packed chunks too. Sections of numbers are packed by
:mod:`cratepy.storage.chunks.packed_numbers`, and other bytes as zstd pages, so that one string costs one page.
docs/architecture/formats/segment.md#packed-chunks specifies the format.

A new segment is not packed by default, because it is soon merged. The exception is the first one of a partition of
logs, which may stay the only one. The default codec packs a chunk if that leaves at most 80 % of it, and
``best_compression`` at 95 %. PLAIN and ARROW chunks must shrink to 60 % or 90 %, because scans otherwise use them
straight from the file. By default, an ARROW chunk of more than 4 MiB is not packed, because it cannot be read in pages.

Numbers always use zstd level 1, since higher levels make them no smaller. Pages of numbers would speed up a first
lookup, but every scan would pay for Python's calls on each page.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.storage.chunks.decoding import decode, read_indices_and_values
from cratepy.storage.chunks.dictionary_arrays import is_dictionary
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding, SectionReader, string_sections, width_of
from cratepy.storage.chunks.packed_numbers import (
    PackedNumbers,
    compress,
    decompress,
    pack_floats,
    pack_integers,
    pack_runs,
    take_ranges,
    unpack_numbers,
)
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import from_numpy, is_fixed_width, view_numbers

#: Format 2 stores a compressed chunk as one zstd frame, which begins with these bytes. No msgpack array does.
_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"
#: Level 3 saves a tenth more than level 1 on strings and takes twice as long. Higher levels gain little.
_ZSTD: Final = pa.Codec("zstd", compression_level=3)
#: The short matches that higher levels find in numbers are chance, and cost more than they save.
_NUMBERS_ZSTD: Final = pa.Codec("zstd", compression_level=1)
#: Packing fewer bytes saves less than a chunk's entry in ``meta`` takes.
_SMALL_BYTES: Final = 128
#: A block is tiny if this many of them would not fill one. That is so below 256 rows, or 2 KiB of numbers.
_TINY_BLOCK_SHARE: Final = 256
#: The parameters of a run pay off from about this many rows.
_SERIES_ROWS_MIN: Final = 8
#: The length of a run of floats where the series are not known.
_RUN_ROWS: Final = 256
#: The values of series are tried without their dictionary if it has more than one entry for this many rows.
_ROWS_PER_ENTRY_MIN: Final = 32
#: A form that takes longer to read is tried only if the first one leaves more than a byte for this many rows, and is
#: chosen only if it has at most this share of the size.
_ROWS_PER_BYTE_MAX: Final = 8
_SLOWER_FORM_RATIO_MAX: Final = 0.9


@dataclass(frozen=True, slots=True, kw_only=True)
class Effort:
    """How a codec weighs size against the cost of reading."""

    zstd: pa.Codec
    page_bytes: int
    #: A chunk is packed if that leaves at most this share of its size.
    ratio_max: float
    #: The same for a chunk that scans would otherwise use straight from the file, without any memory of their own.
    mapped_ratio_max: float
    #: Larger ARROW chunks are not packed, because reading one of their values unpacks them all.
    arrow_bytes_max: int
    chunk_bytes_min: int = _SMALL_BYTES
    #: If False, the numbers of a tiny block are compressed like any bytes. Finding their runs and decimals takes
    #: hundreds of calls of NumPy however few they are, and saves a fraction of a disk's block.
    analyzes_tiny_blocks: bool = False

    def analyzes(self, rows: int) -> bool:
        """Return True if the numbers of a block with so many rows are packed as numbers."""
        return self.analyzes_tiny_blocks or not is_tiny(rows)


BALANCED: Final = Effort(
    zstd=_ZSTD, page_bytes=64 * limits.KIB, ratio_max=0.8, mapped_ratio_max=0.6, arrow_bytes_max=4 * limits.MIB
)
SMALLEST: Final = Effort(
    zstd=pa.Codec("zstd", compression_level=6),
    page_bytes=4 * limits.MIB,
    ratio_max=0.95,
    mapped_ratio_max=0.9,
    arrow_bytes_max=2 * limits.SEGMENT_BLOCK_BYTES,
    analyzes_tiny_blocks=True,
)


class Pages(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A section of ``size`` bytes, of which each ``page_bytes`` are compressed on their own."""

    size: int
    page_bytes: int
    pages: list[memoryview]

    def read(self, start: int, end: int) -> bytes:
        """Return a range of the section's bytes."""
        first = start // self.page_bytes
        joined = b"".join(map(self.page, range(first, -(-end // self.page_bytes))))
        return joined[start - first * self.page_bytes : end - first * self.page_bytes]

    def page(self, number: int) -> memoryview:
        return decompress(self.pages[number], min(self.page_bytes, self.size - number * self.page_bytes))


class Numbers(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A section of ``count`` numbers of ``width`` bytes."""

    count: int
    width: int
    #: If there are fewer than ``count``, they are those of the rows that are not NULL, and the others are 0.
    values: PackedNumbers


Section = Pages | Numbers
#: A chunk's metadata, and the sections that it has in that form.
_Form = tuple[ColumnChunk, list[Section]]

#: Created at import, because msgspec crashes if two threads first inspect a type concurrently.
_decode_sections: Final = make_msgpack_decoder(list[Section]).decode


# --- packing ---------------------------------------------------------------------------------------------------------


def is_tiny(rows: int) -> bool:
    """Return True if a block has so few rows that the fixed costs of writing it outweigh all others."""
    return rows * _TINY_BLOCK_SHARE < limits.SEGMENT_BLOCK_ROWS


def find_series(keys: Iterable[pa.Array]) -> np.ndarray | None:
    """Return the first row of each series of a block, given the columns of its sort key, or None if it shows none.

    A series is a run of rows that agree in as many leading columns as leave the runs long.
    """
    starts = None
    for key in keys:
        values = key.indices if is_dictionary(key) else key
        if len(values) < 2 or not (is_fixed_width(values.type) or values.type in (pa.string(), pa.bool_())):
            break
        differs = pc.not_equal(values.slice(1), values.slice(0, len(values) - 1))
        changes: np.ndarray = np.flatnonzero(differs.fill_null(False).to_numpy(zero_copy_only=False)) + 1
        if len(changes) * _SERIES_ROWS_MIN > len(values):
            break
        starts = np.union1d([0] if starts is None else starts, changes)
    return None if starts is None or len(starts) == 1 else starts


def compress_whole(chunk: ColumnChunk, data: bytes) -> tuple[ColumnChunk, bytes]:
    """Return a chunk as one zstd frame, as format 2 stores it, or unchanged unless that saves an eighth."""
    if not data or len(frame := _ZSTD.compress(data, asbytes=True)) > len(data) * 7 / 8:
        return chunk, data
    return msgspec.structs.replace(chunk, raw_size=len(data)), frame


def pack_chunk(
    chunk: ColumnChunk, data: bytes, *, rows: int, storage_type: pa.DataType, series: np.ndarray | None, effort: Effort
) -> tuple[ColumnChunk, bytes]:
    """Return an encoded chunk in packed form, or unchanged if that saves too little.

    The packed chunk has the same values, but may have another encoding. ``series`` is from :func:`find_series`.
    """
    is_mapped = chunk.encoding in (Encoding.PLAIN, Encoding.ARROW)
    ratio_max = effort.mapped_ratio_max if is_mapped else effort.ratio_max
    if len(data) < effort.chunk_bytes_min or (chunk.encoding is Encoding.ARROW and len(data) > effort.arrow_bytes_max):
        return chunk, data
    if is_mapped and not is_fixed_width(storage_type) and _seems_incompressible(data, ratio_max):
        return chunk, data
    packer = _Packer(chunk, pa.py_buffer(data), rows, storage_type, series, effort)
    forms = packer.forms()
    best, sections = next(forms)
    packed = msgspec.msgpack.encode(sections)
    if len(packed) * _ROWS_PER_BYTE_MAX > rows and (other := next(forms, None)) is not None:
        if len(smaller := msgspec.msgpack.encode(other[1])) <= len(packed) * _SLOWER_FORM_RATIO_MAX:
            (best, sections), packed = other, smaller
    if len(packed) > len(data) * ratio_max:
        return chunk, data
    return msgspec.structs.replace(best, raw_size=sum(map(_padded_size, sections))), packed


def _seems_incompressible(data: bytes, ratio_max: float) -> bool:
    """Return True if three samples of a large chunk do not shrink enough, like those of vectors and random strings."""
    size = BALANCED.page_bytes // 4
    if len(data) < 32 * size:
        return False
    sample = b"".join(memoryview(data)[len(data) * sixth // 6 :][:size] for sixth in (1, 3, 5))
    return len(compress(sample, _NUMBERS_ZSTD)) > len(sample) * (ratio_max + 1) / 2


class _Packer:
    """Turns one encoded chunk into packed sections."""

    def __init__(
        self,
        chunk: ColumnChunk,
        data: pa.Buffer,
        rows: int,
        storage_type: pa.DataType,
        series: np.ndarray | None,
        effort: Effort,
    ) -> None:
        self._chunk, self._data, self._rows, self._type = chunk, data, rows, storage_type
        self._series, self._effort = series, effort
        #: The rows that are not NULL, or None if all are.
        self._valid: np.ndarray | None = None
        self._head: list[Section] = []

    def forms(self) -> Iterator[_Form]:
        """Yield the form that is fastest to read, and then possibly one that may be smaller."""
        chunk, is_text = self._chunk, self._type == pa.string()
        is_known = chunk.encoding in (Encoding.FRAME, Encoding.DICTIONARY, Encoding.PLAIN)
        has_numbers = is_fixed_width(self._type) and self._effort.analyzes(self._rows)
        if not is_known or not (is_text or has_numbers):
            yield chunk, [self._pages(self._data)]
            return
        parts = SectionReader(self._data)
        if (validity := parts.validity(chunk, self._rows)) is not None:
            self._head, self._valid = [self._pages(validity)], _valid_rows(validity, self._rows)
        if chunk.encoding is Encoding.DICTIONARY:
            yield self._dictionary(*read_indices_and_values(chunk, parts, self._rows, self._type))
            if is_text or self._series is None or (chunk.count - 1) * _ROWS_PER_ENTRY_MIN <= self._rows:
                return
        array = decode(chunk, self._data, self._rows, self._type)
        if is_text:
            yield self._strings(array)
        elif pa.types.is_floating(self._type):
            values = self._present(view_numbers(array))
            yield self._plain(pack_floats(values, self._starts(len(values)), _NUMBERS_ZSTD))
        else:
            yield from self._integers(self._present(view_numbers(array)))

    def _dictionary(self, indices: np.ndarray, values: pa.Array) -> _Form:
        """Pack a dictionary in the order that makes neighbouring indices close.

        Numbers are sorted, and strings are listed as they first occur.
        """
        chunk, indices = self._chunk, self._present(indices)
        if values.type == pa.string():
            changes: np.ndarray = np.flatnonzero(indices[1:] != indices[:-1]) + 1
            firsts: np.ndarray = np.full(chunk.count, len(indices))
            np.minimum.at(firsts, indices[changes], changes)
            firsts[indices[0]] = 0
            order = firsts.argsort()
            offsets, characters = string_sections(values.take(pa.array(order)))
            tail = [self._numbers(offsets), self._pages(characters)]
        else:
            order = view_numbers(values).argsort()
            tail = [self._numbers(view_numbers(values)[order])]
        if not chunk.width:
            return chunk, [*self._head, *tail]
        renumbered: np.ndarray = np.empty(chunk.count, indices.dtype)
        renumbered[order] = np.arange(chunk.count)
        codes = Numbers(self._rows, chunk.width, pack_integers(renumbered.take(indices), _NUMBERS_ZSTD))
        return chunk, [*self._head, codes, *tail]

    def _strings(self, array: pa.Array) -> _Form:
        """Pack PLAIN strings. Offsets become whole, because their differences are the lengths."""
        offsets, characters = string_sections(array)
        if not self._chunk.width:
            return self._chunk, [*self._head, self._pages(characters)]
        chunk = msgspec.structs.replace(self._chunk, width=4)
        return chunk, [*self._head, self._numbers(offsets), self._pages(characters)]

    def _integers(self, values: np.ndarray) -> Iterator[_Form]:
        """Yield integers with one base for the whole chunk, as planes and then as runs."""
        low, width = int(values.min()), values.itemsize
        frame = width_of(int(values.max()) - low)
        if frame < width:
            values, width = (values - values.dtype.type(low)).astype(f"u{frame or 1}"), frame
            chunk = msgspec.structs.replace(
                self._chunk, encoding=Encoding.FRAME, base=low, step=0, width=frame, count=0
            )
        else:
            chunk = self._as_plain()
        if not width:
            yield chunk, self._head
            return
        if self._chunk.encoding is not Encoding.DICTIONARY:
            yield chunk, [*self._head, Numbers(self._rows, width, pack_integers(values, _NUMBERS_ZSTD))]
        if self._series is not None:
            runs = pack_runs(values.astype(np.int64), self._starts(len(values)), _NUMBERS_ZSTD)
            yield chunk, [*self._head, Numbers(self._rows, width, runs)]

    def _plain(self, values: PackedNumbers) -> _Form:
        return self._as_plain(), [*self._head, Numbers(self._rows, self._type.byte_width, values)]

    def _as_plain(self) -> ColumnChunk:
        width = self._type.byte_width
        return msgspec.structs.replace(self._chunk, encoding=Encoding.PLAIN, base=0, step=0, width=width, count=0)

    def _present(self, values: np.ndarray) -> np.ndarray:
        """Return the values of the rows that are not NULL."""
        return values if self._valid is None else values[self._valid]

    def _starts(self, count: int) -> np.ndarray:
        """Return where runs begin among the ``count`` values that are not NULL."""
        if self._series is None:
            return np.arange(0, count, _RUN_ROWS)
        if self._valid is None:
            return self._series
        starts = np.unique(self._valid.searchsorted(self._series))
        return starts[starts < count]

    def _numbers(self, values: np.ndarray) -> Section:
        """Pack a whole section of numbers, such as offsets or the entries of a dictionary."""
        if values.nbytes < _SMALL_BYTES:
            return self._pages(values.view(np.uint8))
        if values.dtype.kind == "f":
            packed: PackedNumbers = pack_floats(values, np.arange(0, len(values), _RUN_ROWS), _NUMBERS_ZSTD)
        else:
            packed = pack_integers(values, _NUMBERS_ZSTD)
        return Numbers(len(values), values.itemsize, packed)

    def _pages(self, data: Any) -> Section:
        view, step = memoryview(data), self._effort.page_bytes
        pages = [compress(view[at : at + step], self._effort.zstd) for at in range(0, len(view), step)]
        return Pages(len(view), step, pages)


# --- unpacking -------------------------------------------------------------------------------------------------------


def unpack_chunk(chunk: ColumnChunk, stored: pa.Buffer) -> pa.Buffer:
    """Return the bytes of a chunk that was packed or compressed. Its checksum must have been verified."""
    sections = read_sections(stored)
    if sections is None:
        return _ZSTD.decompress(stored, decompressed_size=chunk.raw_size)
    data = unpack_sections(sections)
    assert data.size == chunk.raw_size
    return data


def is_packed(chunk: ColumnChunk, stored: bytes) -> bool:
    """Return True if a chunk's stored bytes are packed sections, which format 2 does not have."""
    return chunk.raw_size > 0 and not stored.startswith(_ZSTD_MAGIC)


def read_sections(stored: pa.Buffer) -> list[Section] | None:
    """Return the sections of a packed chunk without copying their contents, or None for a single zstd frame."""
    view = memoryview(stored).cast("B")
    return None if bytes(view[: len(_ZSTD_MAGIC)]) == _ZSTD_MAGIC else _decode_sections(view)


def unpack_sections(sections: Sequence[Section]) -> pa.Buffer:
    """Return the contents of the sections, each padded with zeros to a multiple of 8 bytes.

    They end at a multiple of 16 bytes, and so do decimals, which are the last part of their chunk. The engine would
    otherwise copy those for every query, in order to align them.
    """
    size = sum(map(_padded_size, sections))
    allocated = pa.allocate_buffer(size + size % 16)
    data = allocated.slice(size % 16)
    target, at = np.frombuffer(allocated, np.uint8)[size % 16 :], 0
    for section in sections:
        end = at + _padded_size(section)
        target[max(end - 8, at) : end] = 0
        if isinstance(section, Pages):
            for number, start in enumerate(range(at, at + section.size, section.page_bytes)):
                page = section.page(number)
                target[start : start + len(page)] = np.frombuffer(page, np.uint8)
        else:
            values = unpack_numbers(section.values, section.width)
            numbers = target[at:end].view(values.dtype)[: section.count]
            if len(values) == section.count:
                numbers[:] = values
            else:
                numbers[:] = 0
                numbers[_valid_rows(data, section.count)] = values
        at = end
    return data


def unpack_ranges(
    chunk: ColumnChunk, sections: Sequence[Section], ranges: Sequence[range], *, storage_type: pa.DataType
) -> pa.Array | None:
    """Return ascending ranges of a packed chunk of fixed-width values, or None if it cannot be read in parts."""
    found = unpack_range_bits(chunk, sections, ranges, width=storage_type.byte_width)
    return None if found is None else from_numpy(found[0], storage_type, found[1])


def unpack_range_bits(
    chunk: ColumnChunk, sections: Sequence[Section], ranges: Sequence[range], *, width: int
) -> tuple[np.ndarray, np.ndarray | None] | None:
    """Do what :func:`unpack_ranges` does, but return integers of ``width`` bytes, and which of them are not NULL."""
    kind = f"i{width}"
    numbers, *rest = sections[1:] if chunk.null_count and len(sections) > 1 else sections
    is_known = chunk.encoding in (Encoding.PLAIN, Encoding.DICTIONARY, Encoding.FRAME) and not chunk.step
    if not is_known or not chunk.width or not isinstance(numbers, Numbers):
        return None
    wanted = ranges
    is_valid: np.ndarray | None = None
    if chunk.null_count:
        validity = np.frombuffer(unpack_sections(sections[:1]), np.uint8)
        bits: np.ndarray = np.unpackbits(validity, bitorder="little").view(bool)
        is_valid = take_ranges(bits, ranges)
        wanted = _skip_nulls(ranges, bits)
        if not wanted:
            return np.zeros(len(is_valid), kind), is_valid
    values = unpack_numbers(numbers.values, numbers.width, wanted)
    if chunk.encoding is Encoding.DICTIONARY:
        values = np.frombuffer(unpack_sections(rest), kind).take(values.view(f"u{numbers.width}"))
    elif chunk.encoding is Encoding.FRAME:
        values = values.view(f"u{numbers.width}").astype(kind)
        values += chunk.base
    if is_valid is not None:
        present, values = values, np.zeros(len(is_valid), kind)
        values[is_valid] = present
    return values, is_valid


def _skip_nulls(ranges: Sequence[range], is_valid: np.ndarray) -> list[range]:
    """Return where ranges of rows lie among the values that are not NULL, without those that have only NULLs."""
    present = []
    end = 0
    end_row = 0
    for rows in ranges:
        start = end + int(np.count_nonzero(is_valid[end_row : rows.start]))
        end = start + int(np.count_nonzero(is_valid[rows.start : rows.stop]))
        end_row = rows.stop
        if start < end:
            present.append(range(start, end))
    return present


def _valid_rows(validity: pa.Buffer, rows: int) -> np.ndarray:
    """Return the positions of the bits that are set among the first ``rows`` of a bitmap."""
    bits = np.unpackbits(np.frombuffer(validity, np.uint8, (rows + 7) // 8), count=rows, bitorder="little")
    return np.flatnonzero(bits.view(bool))


def _padded_size(section: Section) -> int:
    size = section.size if isinstance(section, Pages) else section.count * section.width
    return size + -size % 8
