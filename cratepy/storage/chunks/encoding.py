"""Encodes one column of one block (a column chunk) as bytes. See docs/architecture/formats/segment.md#encodings.

For each block, the encoder picks the smallest encoding that can still be read row by row without decoding the block.
This module knows nothing about files or compression.

For example, the integers 1000, 1003, 1001 become a FRAME: the base 1000 and the bytes 0, 3, 1. Start at ``encode``.

  NULL        no bytes: all values are NULL
  FRAME       frame of reference: base + a narrow unsigned integer; with ``step`` 64, one base per 64 rows
  SEQUENCE    no bytes: base + step · row (for sequence numbers)
  DICTIONARY  the distinct values, and an index into them for each row
  PLAIN       Arrow's own buffers, with narrower string offsets
  ARROW       an Arrow IPC message, for lists, decimals and intervals
  SAME        no bytes: another column as a string (``_id`` of a table with one key column)
  KEYS        generated ids: a dictionary of prefixes, and the last 48 bits of base64url as integers

SAME and the encodings from 16 on are derived from other columns; see :mod:`cratepy.storage.segment.derived_chunks`.

Source: frame of reference and dictionaries as in Parquet, Lucene's doc values and DuckDB. The groups of 64 rows are our
own.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.storage.chunks.dictionary_arrays import expand, expanded_bytes, is_dictionary
from cratepy.storage.operations import Scalar
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import is_fixed_width, view_numbers

#: The number of rows that share a base (integers) or an anchor (string offsets).
GROUP_ROWS: Final = 64
#: The length of a generated id, and of its counter suffix, in characters.
KEY_CHARS: Final = 20
TAIL_CHARS: Final = 8
#: An encoding that adds an indirection must save at least a quarter of the size.
_SIZE_RATIO_MAX: Final = 0.75
_SAMPLE_ROWS: Final = 1_024
#: Strings of this average length are first compared by so many bytes at their start.
_LONG_STRING_BYTES: Final = 400
_STRING_START_BYTES: Final = 48
_DICTIONARY_VALUES_MAX: Final = 65_536
#: A dictionary is tried if the block is estimated to have this many rows for each value.
_ROWS_PER_VALUE_MIN: Final = 4
ALPHABET: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
#: The value of each base64url character, and 255 for any other byte.
_DIGITS: Final = bytes(ALPHABET.find(byte) % 256 for byte in range(256))
_UNSIGNED: Final[dict[int, Any]] = {1: np.uint8, 2: np.uint16, 4: np.uint32, 8: np.uint64}
_SIGNED: Final[dict[int, Any]] = {1: np.int8, 2: np.int16, 4: np.int32, 8: np.int64}


class Encoding(IntEnum):
    """The encodings of a column chunk. The numbers are part of the file format."""

    NULL = 0
    FRAME = 1
    SEQUENCE = 2
    DICTIONARY = 3
    PLAIN = 4
    ARROW = 5
    SAME = 6
    KEYS = 7
    PRIMARY_KEY = 16
    COUNTERS = 17
    DIGESTS = 18
    OBJECT = 20


class ColumnChunk(msgspec.Struct, frozen=True, array_like=True):
    """The metadata of one column of one block, as stored in the ``meta`` file.

    The meaning of ``base``, ``step``, ``width`` and ``count`` depends on the encoding.
    """

    encoding: Encoding
    null_count: int
    #: The min/max statistics; see :mod:`cratepy.storage.chunks.statistics`.
    minimum: Scalar
    maximum: Scalar
    base: int = 0
    step: int = 0
    #: The byte width of each index, difference or offset. 0 if none are stored because they would all be equal.
    width: int = 0
    #: The number of dictionary values, or of the prefixes of KEYS and DIGESTS.
    count: int = 0
    #: The column that SAME refers to, the recipe of PRIMARY_KEY, or the prefixes of COUNTERS and DIGESTS.
    source: str = ""
    #: The offset of the bytes in the ``columns`` file, their size and their crc32c.
    offset: int = 0
    size: int = 0
    checksum: int = 0
    #: The size after unpacking, or 0 if the bytes are not packed; see :mod:`cratepy.storage.chunks.packing`.
    raw_size: int = 0
    #: The distinct-count sketch; see :mod:`cratepy.storage.chunks.sketches`. Earlier versions do not write it and
    #: ignore it.
    sketch: bytes = b""


class SectionWriter:
    """Builds the bytes of a column chunk from sections, each aligned to 8 bytes."""

    def __init__(self) -> None:
        self._parts: list[Any] = []

    def add(self, data: Any) -> None:
        """Append bytes or an array as the next section. An array is not copied until :meth:`bytes` is called."""
        size = len(data) if isinstance(data, bytes) else data.nbytes
        self._parts.append(data if isinstance(data, bytes) else np.ascontiguousarray(data))
        self._parts.append(bytes(-size % 8))

    def bytes(self) -> bytes:
        """Return the sections written so far as one byte string."""
        return b"".join(self._parts)


class SectionReader:
    """Reads the aligned sections of a column chunk in order, without copying."""

    def __init__(self, data: pa.Buffer) -> None:
        self._data = data
        self._at = 0

    def take(self, size: int) -> pa.Buffer:
        """Return the next section of ``size`` bytes and skip its padding."""
        found = self._data.slice(self._at, size)
        assert found.size == size, "the checksum was right, so the bytes are there"
        self._at += size + -size % 8
        return found

    def array(self, count: int, dtype: Any) -> np.ndarray:
        """Consume the next section as a numpy array of ``count`` items, without copying."""
        return np.frombuffer(self.take(count * np.dtype(dtype).itemsize), dtype=dtype)

    def unsigned(self, count: int, width: int) -> np.ndarray:
        """Consume the next section as ``count`` unsigned integers of ``width`` bytes each."""
        return self.array(count, _UNSIGNED[width])

    def rest(self) -> pa.Buffer:
        """Return the unread bytes without consuming them."""
        return self._data.slice(self._at)

    def validity(self, chunk: ColumnChunk, rows: int) -> pa.Buffer | None:
        """Read the validity bitmap, or return None if the chunk has no NULLs."""
        return self.take((rows + 7) // 8) if chunk.null_count else None


# --- encoding --------------------------------------------------------------------------------------------------------


def encode(array: pa.Array, minimum: Scalar, maximum: Scalar, *, is_id: bool = False) -> tuple[ColumnChunk, bytes]:
    """Encode one column of a block in a compact encoding chosen by heuristics. Return the metadata and bytes.

    The segment writer fills in offset, size and checksum. ``is_id`` marks the ``_id`` column.
    """
    rows, nulls, arrow_type = len(array), array.null_count, array.type
    head = ColumnChunk(Encoding.NULL, nulls, minimum, maximum)
    if nulls == rows:
        return head, b""
    if is_dictionary(array):
        return _encode_dictionary_array(array, head) or encode(expand(array), minimum, maximum)
    if is_fixed_width(arrow_type):
        return _encode_fixed(array, head)
    if arrow_type == pa.string():
        if is_id:
            found = _encode_keys(array, head)
            if found is not None:
                return found
        return _encode_text(array, head)
    if pa.types.is_boolean(arrow_type):
        if nulls == 0 and minimum == maximum:
            return _replace(head, encoding=Encoding.FRAME, base=int(bool(minimum))), b""
        body = SectionWriter()
        _add_validity(body, array)
        body.add(_pack_bits(array.fill_null(False) if nulls else array))
        return _replace(head, encoding=Encoding.PLAIN), body.bytes()
    whole = pa.concat_arrays([array]) if array.offset else array
    message = pa.RecordBatch.from_arrays([whole], names=["v"]).serialize()
    return _replace(head, encoding=Encoding.ARROW), message.to_pybytes()


def _replace(chunk: ColumnChunk, **changes: Any) -> ColumnChunk:
    """Return a copy of the chunk metadata with the given fields changed."""
    return msgspec.structs.replace(chunk, **changes)


def _pack_bits(booleans: pa.Array) -> np.ndarray:
    """Pack a boolean array without NULLs into one bit per value, padded with zeros."""
    rows, first = len(booleans), booleans.offset
    if first % 8 or rows % 8:
        return np.packbits(booleans.to_numpy(zero_copy_only=False), bitorder="little")
    return np.frombuffer(booleans.buffers()[1], np.uint8, rows // 8, first // 8)


def _add_validity(body: SectionWriter, array: pa.Array) -> np.ndarray | None:
    """If the array has NULLs, append its validity bitmap to ``body`` and return the validity of each row.

    Otherwise return None.
    """
    if not array.null_count:
        return None
    valid: np.ndarray = array.is_valid().to_numpy(zero_copy_only=False)
    body.add(np.packbits(valid, bitorder="little"))
    return valid


# --- numbers ---------------------------------------------------------------------------------------------------------


def _encode_fixed(array: pa.Array, head: ColumnChunk) -> tuple[ColumnChunk, bytes]:
    """Encode fixed-width values as a sequence, frame-of-reference, dictionary or plain chunk.

    Return the chunk's metadata and its bytes.
    """
    rows, width = len(array), array.type.bit_width // 8
    values = np.frombuffer(array.buffers()[1], _SIGNED[width], rows, array.offset * width)
    body = SectionWriter()
    valid = _add_validity(body, array)
    if valid is not None:
        # The arbitrary value stored under a NULL must not widen the frame.
        values = np.where(valid, values, values[int(valid.argmax())])
    if pa.types.is_floating(array.type):
        chunk, size = _replace(head, encoding=Encoding.PLAIN, width=width), rows * width
        bases = None
    else:
        low, high = int(values.min()), int(values.max())
        if valid is None and low < high:
            chunk = _replace(head, encoding=Encoding.SEQUENCE, base=int(values[0]), step=_constant_step(values))
            if chunk.step:
                return chunk, b""
        chunk, bases, size = _choose_frame(values, low, high, head)
    # Try a dictionary if a row still takes four bytes or more, unless samples show mostly distinct values.
    if size >= 4 * rows >= 4 * GROUP_ROWS and not (rows > 2 * _SAMPLE_ROWS and all(map(_is_diverse, _samples(values)))):
        found = _build_dictionary(pa.Array.from_buffers(_integer_type(width), rows, [None, pa.py_buffer(values)]))
        if found is not None and rows * found[2] + found[1].nbytes <= size * _SIZE_RATIO_MAX:
            return _add_dictionary(body, head, *found)
    if chunk.encoding is Encoding.PLAIN:
        body.add(values)
    else:
        _add_frame(body, values, chunk, bases)
    return chunk, body.bytes()


def _integer_type(width: int) -> pa.DataType:
    """Return Arrow's signed integer type of ``width`` bytes."""
    return {1: pa.int8(), 2: pa.int16(), 4: pa.int32(), 8: pa.int64()}[width]


def _constant_step(values: np.ndarray) -> int:
    """Return the constant difference between consecutive values, or 0 if there is none."""
    if len(values) < 2:
        return 0
    first, second, last = int(values[0]), int(values[1]), int(values[-1])
    step = second - first
    if last - first != step * (len(values) - 1) or not bool((values[1:] - values[:-1] == step).all()):
        return 0
    return step


def width_of(span: int) -> int:
    """Return the byte width (0, 1, 2, 4 or 8) needed for integers from 0 to ``span``."""
    return 0 if span == 0 else 1 if span < 1 << 8 else 2 if span < 1 << 16 else 4 if span < 1 << 32 else 8


def _choose_frame(
    values: np.ndarray, low: int, high: int, head: ColumnChunk
) -> tuple[ColumnChunk, np.ndarray | None, int]:
    """Choose frame-of-reference or PLAIN encoding for integers.

    Return the metadata, any per-group bases, and the size in bytes.
    """
    rows, width = len(values), values.dtype.itemsize
    frame = width_of(high - low)
    chunk, bases, size = _replace(head, encoding=Encoding.PLAIN, width=width), None, rows * width
    if frame < width:
        chunk, size = _replace(head, encoding=Encoding.FRAME, base=low, width=frame), rows * frame
    first = values[:GROUP_ROWS]
    if frame >= 2 and rows >= 2 * GROUP_ROWS and width_of(int(first.max()) - int(first.min())) < frame:
        starts = np.arange(0, rows, GROUP_ROWS)
        lows, highs = np.minimum.reduceat(values, starts).astype(np.int64), np.maximum.reduceat(values, starts)
        # Modulo 2⁶⁴ the difference is correct even if it overflows a signed integer.
        grouped = width_of(int((highs.astype(np.int64) - lows).view(np.uint64).max()))
        if rows * grouped + lows.nbytes <= size * _SIZE_RATIO_MAX:
            chunk = _replace(head, encoding=Encoding.FRAME, step=GROUP_ROWS, width=grouped)
            bases, size = lows, rows * grouped + lows.nbytes
    return chunk, bases, size


def _add_frame(body: SectionWriter, values: np.ndarray, chunk: ColumnChunk, bases: np.ndarray | None) -> None:
    """Append the per-group bases, if any, and each value's difference from its base to ``body``."""
    if bases is not None:
        body.add(bases)
    if not chunk.width:
        return
    # In unsigned arithmetic of the values' width, the differences are correct and cannot overflow.
    unsigned: np.ndarray = values.view(_UNSIGNED[values.dtype.itemsize])
    lows: np.ndarray = np.asarray(chunk.base if bases is None else bases, dtype=np.int64).astype(unsigned.dtype)
    differences = unsigned - (lows if bases is None else np.repeat(lows, GROUP_ROWS)[: len(values)])
    body.add(differences.astype(_UNSIGNED[chunk.width]))


def _encode_dictionary_array(array: pa.DictionaryArray, head: ColumnChunk) -> tuple[ColumnChunk, bytes] | None:
    """Encode a dictionary array with its own dictionary, or return None if that may not be the smallest encoding."""
    distinct, rows = array.dictionary, len(array)
    index_width = width_of(len(distinct) - 1)
    # Strings of equal length are stored without their offsets.
    plain_size = expanded_bytes(array) - (4 * rows if distinct.type == pa.string() else 0)
    if rows * index_width + distinct.nbytes > plain_size * _SIZE_RATIO_MAX:
        return None
    body = SectionWriter()
    _add_validity(body, array.indices)
    indices = array.indices.fill_null(0) if array.null_count else array.indices
    return _add_dictionary(body, head, view_numbers(indices), distinct, index_width)


def _add_dictionary(
    body: SectionWriter, head: ColumnChunk, indices: np.ndarray, distinct: pa.Array, index_width: int
) -> tuple[ColumnChunk, bytes]:
    """Append the rows' indices and the distinct values to ``body``, and return the finished DICTIONARY chunk."""
    if index_width:
        body.add(indices.astype(_UNSIGNED[index_width]))
    if distinct.type == pa.string():
        body.add(_offsets(distinct))
        body.add(_string_bytes(distinct))
    else:
        body.add(view_numbers(distinct))
    return _replace(head, encoding=Encoding.DICTIONARY, width=index_width, count=len(distinct)), body.bytes()


def _build_dictionary(array: pa.Array) -> tuple[np.ndarray, pa.Array, int] | None:
    """Return the dictionary index of each row (0 for NULL), the distinct values and the index width in bytes.

    Return None if there are too many distinct values, or none.
    """
    encoded = array.dictionary_encode()
    distinct = encoded.dictionary
    if not 0 < len(distinct) <= _DICTIONARY_VALUES_MAX:
        return None
    indices = encoded.indices.fill_null(0) if array.null_count else encoded.indices
    return view_numbers(indices), distinct, width_of(len(distinct) - 1)


def _are_long_and_distinct(array: pa.Array, size_bytes: int) -> bool:
    """Return True if the starts of long strings show that none repeats. Trying a dictionary would copy them all."""
    if size_bytes < _LONG_STRING_BYTES * len(array):
        return False
    starts = pc.binary_slice(array.view(pa.binary()), 0, _STRING_START_BYTES)
    return len(starts.unique()) == len(array)


def _build_dictionary_if_repetitive(array: pa.Array) -> tuple[np.ndarray, pa.Array, int] | None:
    """Dictionary-encode strings or bytes like :func:`_build_dictionary`, but return None early if samples show few
    repeats.
    """
    if len(array) > 2 * _SAMPLE_ROWS:
        step = len(array) // _SAMPLE_ROWS
        spread = array.take(pa.array(np.arange(0, len(array), step)))
        if not _suggests_repeats(spread, len(array)):
            neighbours = array.slice(len(array) // 2, _SAMPLE_ROWS)
            if pc.count_distinct(neighbours).as_py() > _SAMPLE_ROWS * _SIZE_RATIO_MAX:
                return None
    return _build_dictionary(array)


def _suggests_repeats(sample: pa.Array, rows: int) -> bool:
    """Return True if a sample repeats many values, or suggests that all ``rows`` hold each value several times.

    The names of thousands of series seldom repeat in a sample. Their number is estimated from the values that occur
    once and twice (Chao, "Nonparametric Estimation of the Number of Classes in a Population", 1984).
    """
    counts = view_numbers(sample.value_counts().field(1))
    once, twice = int(np.count_nonzero(counts == 1)), int(np.count_nonzero(counts == 2))
    estimate = len(counts) + once * (once - 1) / (2 * (twice + 1))
    return len(counts) <= len(sample) * _SIZE_RATIO_MAX or estimate * _ROWS_PER_VALUE_MIN <= rows


def _samples(values: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return two samples: evenly spread rows, which reveal low cardinality, and consecutive rows, which reveal local
    repeats.
    """
    middle = len(values) // 2
    return values[:: len(values) // _SAMPLE_ROWS], values[middle : middle + _SAMPLE_ROWS]


def _is_diverse(sample: np.ndarray) -> bool:
    """Return True if more than three quarters of the sample's values are distinct."""
    ordered = np.sort(sample)
    return int(np.count_nonzero(ordered[1:] != ordered[:-1])) + 1 > len(sample) * _SIZE_RATIO_MAX


# --- strings ---


def string_sections(array: pa.Array) -> tuple[np.ndarray, np.ndarray]:
    """Return the int32 offsets of strings, which start at 0, and their bytes."""
    return _offsets(array), _string_bytes(array)


def _offsets(array: pa.Array) -> np.ndarray:
    """Return the start offset of each string followed by the end offset, relative to the first string."""
    offsets = np.frombuffer(array.buffers()[1], np.int32, len(array) + 1, array.offset * 4)
    return offsets - offsets[0]


def _string_bytes(array: pa.Array) -> np.ndarray:
    """Return the bytes of all strings without copying."""
    _, offsets, data = array.buffers()
    first, last = np.frombuffer(offsets, np.int32, len(array) + 1, array.offset * 4)[[0, -1]].tolist()
    return np.frombuffer(b"" if data is None else data.slice(first, last - first), np.uint8)


def _encode_text(array: pa.Array, head: ColumnChunk) -> tuple[ColumnChunk, bytes]:
    """Encode strings as a dictionary or plain chunk, and return the chunk's metadata and its bytes."""
    body = SectionWriter()
    valid = _add_validity(body, array)
    if valid is not None:
        # Otherwise the bytes hidden under a NULL would be stored.
        array = array.fill_null("")
    offsets, data = _offsets(array), _string_bytes(array)
    rows = len(array)
    lengths = np.diff(offsets)
    longest = int(lengths.max())
    # Equal lengths need no offsets. Two-byte offsets count from an anchor: the full offset of every 64th string.
    if bool((lengths == longest).all()):
        width, size = 0, len(data)
    else:
        width = 2 if longest * GROUP_ROWS < 1 << 16 or _max_group_span(offsets) < 1 << 16 else 4
        size = rows * width + len(data)
    may_repeat = rows >= 2 and not _are_long_and_distinct(array, len(data))
    if may_repeat and (found := _build_dictionary_if_repetitive(array)) is not None:
        if rows * found[2] + found[1].nbytes <= size * _SIZE_RATIO_MAX:
            return _add_dictionary(body, head, *found)
    if width == 2:
        anchors: np.ndarray = offsets[::GROUP_ROWS]
        body.add(anchors.astype(np.uint32))
        body.add((offsets - np.repeat(anchors, GROUP_ROWS)[: rows + 1]).astype(np.uint16))
    elif width == 4:
        body.add(offsets.astype(np.int32))
    body.add(data)
    return _replace(head, encoding=Encoding.PLAIN, width=width, step=longest if width == 0 else 0), body.bytes()


def _max_group_span(offsets: np.ndarray) -> int:
    """Return the largest distance between a string offset and the anchor of its group."""
    anchors: np.ndarray = np.repeat(offsets[::GROUP_ROWS], GROUP_ROWS)[: len(offsets)]
    return int((offsets - anchors).max())


# --- keys ------------------------------------------------------------------------------------------------------------


def _encode_keys(array: pa.Array, head: ColumnChunk) -> tuple[ColumnChunk, bytes] | None:
    """Encode generated ids as KEYS, or return None if the strings do not fit that encoding."""
    if array.null_count or not bool((np.diff(_offsets(array)) == KEY_CHARS).all()):
        return None
    data = _string_bytes(array)
    chars = data.reshape(-1, KEY_CHARS)
    tails = _parse_tails(np.ndarray(len(array), np.uint64, data, KEY_CHARS - TAIL_CHARS, (KEY_CHARS,)))
    if tails is None:
        return None
    head_chars = KEY_CHARS - TAIL_CHARS
    heads = pa.Array.from_buffers(
        pa.binary(head_chars), len(array), [None, pa.py_buffer(np.ascontiguousarray(chars[:, :head_chars]))]
    )
    found = _build_dictionary_if_repetitive(heads)
    if found is None:
        return None
    indices, distinct, index_width = found
    starts = np.arange(0, len(array), GROUP_ROWS)
    lows = np.minimum.reduceat(tails, starts)
    relative = tails - np.repeat(lows, GROUP_ROWS)[: len(array)]
    width = max(1, width_of(int(relative.max())))
    body = SectionWriter()
    if index_width:
        body.add(indices.astype(_UNSIGNED[index_width]))
    body.add(lows)
    body.add(relative.astype(_UNSIGNED[width]))
    body.add(b"".join(distinct.to_pylist()))
    return _replace(head, encoding=Encoding.KEYS, width=index_width, step=width, count=len(distinct)), body.bytes()


def _parse_tails(words: np.ndarray) -> np.ndarray | None:
    """Return the number that the eight characters of each word spell in base64url, or None if one is not a digit."""
    digits = words.tobytes().translate(_DIGITS)
    if b"\xff" in digits:
        return None
    numbers: np.ndarray = np.frombuffer(digits, ">i8").astype(np.int64)
    # Close the gaps between neighbouring digits, then between pairs, then between fours.
    for gap, low in ((2, 0x003F003F003F003F), (4, 0x00000FFF00000FFF), (8, 0x0000000000FFFFFF)):
        numbers = numbers & low | (numbers & ~low) >> gap
    return numbers
