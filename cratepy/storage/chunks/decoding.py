"""Decodes column chunks into Arrow arrays and single cells; the inverse of :mod:`cratepy.storage.chunks.encoding`.

The input bytes are already verified and decompressed. :func:`decode` returns an array in storage representation,
:func:`decode_views` returns strings as views, and :func:`chunk_reader` returns a function that decodes one row. PLAIN
numbers and string data are read in place. Frame-of-reference and dictionary numbers are widened at 1 to 2 values per
ns.
"""

from __future__ import annotations

from binascii import b2a_base64
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.storage.chunks.encoding import (
    ALPHABET,
    GROUP_ROWS,
    KEY_CHARS,
    TAIL_CHARS,
    ColumnChunk,
    Encoding,
    SectionReader,
)
from cratepy.storage.rows.cells import CellReader, bit_reader, cell_reader, read_null
from cratepy.types.arrow import JSON_KINDS, stored_type
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.fixed_width import is_fixed_width
from cratepy.types.null_arrays import shared_nulls
from cratepy.types.temporal import TICKS_PER_DAY

_HEAD_CHARS: Final = KEY_CHARS - TAIL_CHARS
_LETTERS: Final = np.frombuffer(ALPHABET, np.uint8)
#: The two base64url characters for each 12-bit value, in memory order.
_PAIRS: Final = np.stack([np.repeat(_LETTERS, 64), np.tile(_LETTERS, 64)], axis=1).copy().view(np.uint16).ravel()
_URL_SAFE: Final = bytes.maketrans(b"+/", b"-_")
#: The :meth:`memoryview.cast` format for unsigned integers of each byte width.
_FORMATS: Final[dict[int, Any]] = {1: "B", 2: "H", 4: "I", 8: "Q"}


def decode(chunk: ColumnChunk, data: pa.Buffer, rows: int, storage_type: pa.DataType) -> pa.Array:
    """Decode a column chunk to an array in storage representation. Does not handle SAME, which needs another column."""
    parts = SectionReader(data)
    if chunk.encoding is Encoding.NULL:
        return shared_nulls(rows, storage_type)
    if chunk.encoding is Encoding.ARROW:
        schema = pa.schema([pa.field("v", storage_type)])
        return pa.ipc.read_record_batch(data, schema).column(0)
    if is_fixed_width(storage_type):
        validity = parts.validity(chunk, rows)
        if chunk.encoding is Encoding.PLAIN:
            values = parts.take(rows * chunk.width)
        else:
            values = pa.py_buffer(_decode_numbers(chunk, parts, rows, np.dtype(f"i{storage_type.bit_width // 8}")))
        return pa.Array.from_buffers(storage_type, rows, [validity, values], chunk.null_count)
    if pa.types.is_boolean(storage_type):
        if chunk.encoding is Encoding.FRAME:
            return pa.array(np.full(rows, bool(chunk.base)))
        validity = parts.validity(chunk, rows)
        return pa.Array.from_buffers(storage_type, rows, [validity, parts.take((rows + 7) // 8)], chunk.null_count)
    assert storage_type == pa.string()
    if chunk.encoding is Encoding.KEYS:
        return _decode_keys(chunk, parts, rows)
    validity = parts.validity(chunk, rows)
    if chunk.encoding is Encoding.DICTIONARY:
        indices, distinct = read_indices_and_values(chunk, parts, rows, pa.string())
        chosen = distinct.take(pa.array(indices))
        return pa.Array.from_buffers(storage_type, rows, [validity, *chosen.buffers()[1:]], chunk.null_count)
    assert chunk.encoding is Encoding.PLAIN
    offsets = decode_offsets(chunk, parts, rows)
    return pa.Array.from_buffers(storage_type, rows, [validity, pa.py_buffer(offsets), parts.rest()], chunk.null_count)


def decode_views(chunk: ColumnChunk, data: pa.Buffer, rows: int) -> tuple[pa.Array, int]:
    """Decode a string chunk to a ``string_view`` array.

    Also return how many bytes it allocates in addition to ``data``.
    """
    if chunk.encoding is Encoding.DICTIONARY:
        parts = SectionReader(data)
        validity = parts.validity(chunk, rows)
        indices, distinct = read_indices_and_values(chunk, parts, rows, pa.string())
        _, views, *characters = distinct.cast(pa.string_view()).buffers()
        chosen = np.frombuffer(views, "V16").take(indices)
        buffers = [validity, pa.py_buffer(chosen), *characters]
        return pa.Array.from_buffers(pa.string_view(), rows, buffers, chunk.null_count), chosen.nbytes
    texts = decode(chunk, data, rows, pa.string())
    views = texts.cast(pa.string_view())
    made = texts.get_total_buffer_size() if chunk.encoding is Encoding.KEYS else 0
    return views, 16 * rows + made


def _decode_numbers(chunk: ColumnChunk, parts: SectionReader, rows: int, dtype: np.dtype[Any]) -> np.ndarray:
    """Decode the values of a SEQUENCE, DICTIONARY or FRAME chunk of fixed-width numbers."""
    if chunk.encoding is Encoding.SEQUENCE:
        sequence: np.ndarray = np.arange(rows, dtype=np.int64) * chunk.step + chunk.base
        return sequence.astype(dtype)
    if chunk.encoding is Encoding.DICTIONARY:
        if not chunk.width:
            return np.repeat(parts.array(1, dtype), rows)
        indices = parts.unsigned(rows, chunk.width)
        return parts.array(chunk.count, dtype).take(indices)
    assert chunk.encoding is Encoding.FRAME
    if not chunk.step:
        if not chunk.width:
            return np.full(rows, chunk.base, dtype)
        # The result fits in the type, so the addition cannot overflow.
        numbers = parts.unsigned(rows, chunk.width).astype(dtype)
        numbers += dtype.type(chunk.base)
        return numbers
    bases = parts.array(-(-rows // GROUP_ROWS), np.int64).astype(dtype)
    if not chunk.width:
        return np.repeat(bases, GROUP_ROWS)[:rows]
    return _add_bases(parts.unsigned(rows, chunk.width).astype(dtype), bases)


def _add_bases(numbers: np.ndarray, bases: np.ndarray) -> np.ndarray:
    """Add each group's base to its ``GROUP_ROWS`` numbers, in place, and return the numbers."""
    whole = len(numbers) // GROUP_ROWS
    numbers[: whole * GROUP_ROWS].reshape(whole, GROUP_ROWS).__iadd__(bases[:whole, None])
    if whole < len(bases):
        numbers[whole * GROUP_ROWS :] += bases[whole]
    return numbers


def decode_offsets(chunk: ColumnChunk, parts: SectionReader, rows: int) -> np.ndarray:
    """Decode the start offset of each string in a PLAIN chunk, followed by the end offset (int32)."""
    if chunk.width == 0:
        return np.arange(rows + 1, dtype=np.int32) * np.int32(chunk.step)
    if chunk.width == 4:
        return parts.array(rows + 1, np.int32)
    anchors = parts.array(-(-(rows + 1) // GROUP_ROWS), np.int32)
    return _add_bases(parts.array(rows + 1, np.uint16).astype(np.int32), anchors)


def read_dictionary(chunk: ColumnChunk, data: pa.Buffer, rows: int, storage_type: pa.DataType) -> pa.Array:
    """Return the distinct values of a DICTIONARY chunk."""
    parts = SectionReader(data)
    parts.validity(chunk, rows)
    return read_indices_and_values(chunk, parts, rows, storage_type)[1]


def read_dictionary_array(chunk: ColumnChunk, data: pa.Buffer, rows: int, storage_type: pa.DataType) -> pa.Array:
    """Return a DICTIONARY chunk as an Arrow dictionary array."""
    parts = SectionReader(data)
    validity = parts.validity(chunk, rows)
    indices, values = read_indices_and_values(chunk, parts, rows, storage_type)
    codes = pa.Array.from_buffers(pa.int32(), rows, [validity, pa.py_buffer(indices.astype(np.int32))])
    return pa.DictionaryArray.from_arrays(codes, values, safe=False)


def read_indices_and_values(
    chunk: ColumnChunk, parts: SectionReader, rows: int, storage_type: pa.DataType
) -> tuple[np.ndarray, pa.Array]:
    """Read the dictionary index of each row and the distinct values of a DICTIONARY chunk.

    The validity bitmap must already be consumed.
    """
    indices = parts.unsigned(rows, chunk.width) if chunk.width else np.zeros(rows, np.uint8)
    offsets = [parts.take(4 * (chunk.count + 1))] if storage_type == pa.string() else []
    return indices, pa.Array.from_buffers(storage_type, chunk.count, [None, *offsets, parts.rest()], 0)


def _decode_keys(chunk: ColumnChunk, parts: SectionReader, rows: int) -> pa.Array:
    """Decode a KEYS chunk into an array of generated ids."""
    indices = parts.unsigned(rows, chunk.width) if chunk.width else np.zeros(rows, np.uint8)
    bases = parts.array(-(-rows // GROUP_ROWS), np.int64)
    tails = _add_bases(parts.unsigned(rows, chunk.step).astype(np.int64), bases)
    heads = parts.array(chunk.count * _HEAD_CHARS, np.uint8).reshape(-1, _HEAD_CHARS)
    chars: np.ndarray = np.empty((rows, KEY_CHARS), np.uint8)
    chars[:, :_HEAD_CHARS] = heads[0] if chunk.count == 1 else heads[indices]
    pairs: np.ndarray = chars[:, _HEAD_CHARS:].view(np.uint16)
    for place, shift in enumerate((36, 24, 12, 0)):
        pairs[:, place] = _PAIRS[(tails >> shift) & 4095]
    offsets = np.arange(rows + 1, dtype=np.int32) * np.int32(KEY_CHARS)
    return pa.Array.from_buffers(pa.string(), rows, [None, pa.py_buffer(offsets), pa.py_buffer(chars)], 0)


# --- single cells ----------------------------------------------------------------------------------------------------


def chunk_reader(
    chunk: ColumnChunk, data: pa.Buffer, rows: int, storage_type: pa.DataType, data_type: DataType
) -> CellReader | None:
    """Return a function that reads one row's SQL value in place, or None if the whole chunk must be decoded.

    Does not handle SAME.
    """
    encoding = chunk.encoding
    if encoding is Encoding.NULL:
        return read_null
    if not is_read_in_place(storage_type, data_type):
        return None
    if encoding is Encoding.ARROW or (encoding is Encoding.PLAIN and storage_type != pa.string()):
        return cell_reader(decode(chunk, data, rows, storage_type), data_type)
    parts = SectionReader(data)
    validity = parts.validity(chunk, rows)
    read: CellReader
    if encoding is Encoding.KEYS:
        read = _key_reader(chunk, parts, rows)
    elif encoding is Encoding.DICTIONARY:
        read = _dictionary_reader(chunk, parts, rows, storage_type, data_type)
    elif encoding is Encoding.PLAIN:
        read = _text_reader(chunk, parts, rows, is_json=data_type.kind in JSON_KINDS)
    else:
        read = _number_reader(chunk, parts, rows, data_type)
    if validity is None:
        return read
    is_valid = bit_reader(validity, 0)
    return lambda row: read(row) if is_valid(row) else None


def is_read_in_place(storage_type: pa.DataType, data_type: DataType) -> bool:
    """Return True if cells of this storage type need no conversion, so that :func:`chunk_reader` can read them."""
    is_encoded_number = data_type.kind == TypeKind.NUMERIC and storage_type == pa.string()
    return storage_type == stored_type(data_type) and not is_encoded_number


def _read_unsigned_view(parts: SectionReader, count: int, width: int) -> memoryview:
    """Read the next ``count`` unsigned integers of ``width`` bytes as a memoryview, without copying."""
    return memoryview(parts.take(count * width)).cast("B").cast(_FORMATS[width])


def _number_reader(chunk: ColumnChunk, parts: SectionReader, rows: int, data_type: DataType) -> CellReader:
    """Return a cell reader for a SEQUENCE or FRAME chunk."""
    base, step, factor = chunk.base, chunk.step, TICKS_PER_DAY if data_type.kind == TypeKind.DATE else 1
    if chunk.encoding is Encoding.SEQUENCE:
        return lambda row: (base + step * row) * factor
    assert chunk.encoding is Encoding.FRAME
    if data_type.kind == TypeKind.BOOLEAN:
        constant = bool(base)
        return lambda row: constant
    if step:
        bases = memoryview(parts.take(-(-rows // GROUP_ROWS) * 8)).cast("B").cast("q")
        if not chunk.width:
            return lambda row: bases[row // GROUP_ROWS] * factor
        near = _read_unsigned_view(parts, rows, chunk.width)
        return lambda row: (bases[row // GROUP_ROWS] + near[row]) * factor
    if not chunk.width:
        value = base * factor
        return lambda row: value
    relative = _read_unsigned_view(parts, rows, chunk.width)
    return lambda row: (base + relative[row]) * factor


def _dictionary_reader(
    chunk: ColumnChunk, parts: SectionReader, rows: int, storage_type: pa.DataType, data_type: DataType
) -> CellReader:
    """Return a function from row position to value for a dictionary-encoded column chunk."""
    indices = _read_unsigned_view(parts, rows, chunk.width) if chunk.width else bytes(rows)
    if storage_type == pa.string():
        offsets = parts.take(4 * (chunk.count + 1))
        distinct = pa.Array.from_buffers(pa.string(), chunk.count, [None, offsets, parts.rest()], 0)
    else:
        distinct = pa.Array.from_buffers(storage_type, chunk.count, [None, parts.rest()], 0)
    value = cell_reader(distinct, data_type)
    return lambda row: value(indices[row])


def _text_reader(chunk: ColumnChunk, parts: SectionReader, rows: int, *, is_json: bool) -> CellReader:
    """Return a cell reader for a PLAIN string chunk.

    Each offset width has its own function, as an extra call would cost a third of the time.
    """
    read: CellReader
    if chunk.width == 0:
        length = chunk.step
        data = memoryview(parts.rest()).cast("B")
        read = lambda row: str(data[row * length : row * length + length], "utf-8")  # noqa: E731
    elif chunk.width == 4:
        whole = _read_unsigned_view(parts, rows + 1, 4)
        data = memoryview(parts.rest()).cast("B")
        read = lambda row: str(data[whole[row] : whole[row + 1]], "utf-8")  # noqa: E731
    else:
        anchors = _read_unsigned_view(parts, -(-(rows + 1) // GROUP_ROWS), 4)
        near = _read_unsigned_view(parts, rows + 1, 2)
        data = memoryview(parts.rest()).cast("B")

        def read(row: int) -> str:
            after = row + 1
            return str(data[anchors[row >> 6] + near[row] : anchors[after >> 6] + near[after]], "utf-8")

    assert GROUP_ROWS == 1 << 6
    if not is_json:
        return read
    decode_json = msgspec.json.decode
    return lambda row: decode_json(read(row))


def _key_reader(chunk: ColumnChunk, parts: SectionReader, rows: int) -> CellReader:
    """Return a cell reader for a KEYS chunk of generated ids."""
    indices = _read_unsigned_view(parts, rows, chunk.width) if chunk.width else bytes(rows)
    bases = memoryview(parts.take(-(-rows // GROUP_ROWS) * 8)).cast("B").cast("q")
    near = _read_unsigned_view(parts, rows, chunk.step)
    heads = parts.take(chunk.count * _HEAD_CHARS).to_pybytes().decode("ascii")

    def read(row: int) -> str:
        first = indices[row] * _HEAD_CHARS
        tail = (bases[row // GROUP_ROWS] + near[row]).to_bytes(6, "big")
        # The standard library's ``urlsafe_b64encode`` takes three times as long.
        return heads[first : first + _HEAD_CHARS] + b2a_base64(tail, newline=False).translate(_URL_SAFE).decode("ascii")

    return read
