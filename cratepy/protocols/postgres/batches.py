"""Encodes Arrow batches as DataRow messages.

Columns of one type and format are encoded together, into one array of wire bytes. One ``take`` then puts these values,
their big-endian lengths (-1 for NULL) and the message headers in the order of the rows, and its data buffer goes to the
socket. If all columns are binary, fixed-width and without NULLs, the rows are one packed NumPy record array, which is
faster still. A few values are encoded row by row, because each Arrow kernel has a fixed cost.

A batch has its fields ``c<id>`` in the order of the result's columns. Types without a vectorized encoding (intervals,
arrays, records) are encoded value by value.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model.catalog.dump_escapes import DUMP_ESCAPES
from cratepy.protocols.postgres.binary import binary_encoder
from cratepy.protocols.postgres.rows import RowEncoder
from cratepy.protocols.postgres.styles import Styles
from cratepy.protocols.postgres.text import text_encoder
from cratepy.protocols.postgres.transcoding import convert_column
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow, is_text
from cratepy.types.data_types import FLOAT_KINDS, DataType, TypeKind
from cratepy.types.display_scales import pad_numbers
from cratepy.types.float_format import float_texts
from cratepy.types.object_numbers import has_typed_numbers, write_json_column
from cratepy.types.registry import definition_of
from cratepy.types.string_arrays import string_offsets, take_strings
from cratepy.types.time_formatting import timestamp_texts

#: Up to this many values, a Python loop is faster than the Arrow kernels that encode a batch.
_FEW_VALUES: Final = 128
_HEADER: Final[np.dtype] = np.dtype([("kind", "S1"), ("length", ">i4"), ("columns", ">u2")])


def encode_batch(encoder: RowEncoder, batch: pa.RecordBatch, *, kind: bytes = b"D") -> bytes | memoryview:
    """Encode a batch as DataRow messages or, with ``kind=b"d"``, as binary CopyData messages.

    The two differ only in that letter.
    """
    count = batch.num_rows
    if count == 0:
        return b""
    if not encoder.columns:
        return (kind + b"\0\0\0\x06\0\0") * count
    is_few = count * len(encoder.columns) <= _FEW_VALUES and batch.get_total_buffer_size() <= limits.ENCODE_INLINE_BYTES
    if is_few and kind == b"D":
        by_row = encoder.for_object_texts
        values = [from_arrow(array, column.type) for array, column in zip(batch.columns, by_row.columns, strict=False)]
        return by_row.encode(zip(*values, strict=True))
    packed = _pack_rows(encoder, batch, kind)
    return _gather_rows(encoder, batch, kind) if packed is None else packed


def inline_rows(encoder: RowEncoder) -> int:
    """Return how many rows of the result may be encoded at a time on the event loop."""
    styles = encoder.styles
    is_styled = styles is not None and (styles.date != "ISO" or styles.encoding is not None)
    by_value = sum(is_styled or not _has_array_form(column.type) for column in encoder.columns)
    return max(1, limits.ENCODE_INLINE_VALUES // max(1, len(encoder.columns) + by_value * limits.ENCODE_BY_VALUE_COST))


def _has_array_form(data_type: DataType) -> bool:
    codec = definition_of(data_type).codec
    return (
        codec is not None and (codec.is_verbatim or codec.format_array is not None) and not has_typed_numbers(data_type)
    )


def _gather_rows(encoder: RowEncoder, batch: pa.RecordBatch, kind: bytes) -> memoryview:
    """Encode the columns, and interleave their values and lengths into messages."""
    count, width, arrays = batch.num_rows, len(encoder.columns), batch.columns
    groups: dict[tuple[DataType, pa.DataType, int], list[int]] = {}
    for position, column in enumerate(encoder.columns):
        groups.setdefault((column.type, arrays[position].type, encoder.formats[position]), []).append(position)
    encoded = [
        _encode_column(encoder, pa.concat_arrays([arrays[position] for position in group]), data_type, bool(code))
        for (data_type, _, code), group in groups.items()
    ]
    lengths = np.concatenate(list(map(_wire_lengths, encoded)))
    headers = np.empty(count, _HEADER)
    headers["kind"], headers["columns"] = kind, width
    headers["length"] = np.maximum(lengths, 0).reshape(width, count).sum(axis=0) + (6 + 4 * width)
    prefixes = fixed_array(lengths.astype(">i4").tobytes(), len(lengths), 4)
    pieces = pa.concat_arrays([*encoded, prefixes, fixed_array(headers.tobytes(), count, _HEADER.itemsize)])
    del encoded  # Long values are held only twice.
    # A message is a header, then a length and a value for each column. These are the indexes of the first row's parts
    # in ``pieces``, which has all values, then all lengths, then all headers. Row r adds r to each index.
    first_row = [2 * len(lengths)] * (1 + 2 * width)
    for place, position in enumerate(position for group in groups.values() for position in group):
        first_row[1 + 2 * position : 3 + 2 * position] = len(lengths) + place * count, place * count
    order = np.add.outer(np.arange(count, dtype=np.int32), np.array(first_row, np.int32))
    return _view_data(take_strings(pieces, order.ravel()))


def _wire_lengths(values: pa.Array) -> np.ndarray:
    """Return the length of each value of a binary array, and -1 for NULL."""
    offsets = string_offsets(values)
    lengths: np.ndarray = offsets[1:] - offsets[:-1]
    if values.null_count:
        lengths[values.is_null().to_numpy(zero_copy_only=False)] = -1
    return lengths


def _encode_column(encoder: RowEncoder, array: pa.Array, data_type: DataType, is_binary: bool) -> pa.Array:
    """Encode values like :func:`wire_column`, and in the client's encoding."""
    styles = encoder.styles
    array = wire_column(array, data_type, is_binary=is_binary, styles=styles)
    if styles is not None and styles.is_dump and not is_binary:
        for text, sequence in DUMP_ESCAPES:
            array = pc.replace_substring(array, text, sequence)
    if styles is not None and styles.encoding is not None:
        array = convert_column(array, data_type, styles.encoding, is_binary=is_binary)
    return array


def concat_rows(parts: Sequence[Any]) -> memoryview:
    """Concatenate binary columns row by row into one buffer, skipping NULLs."""
    joined = pc.binary_join_element_wise(
        *parts, pa.scalar(b"", pa.binary()), null_handling="replace", null_replacement=b""
    )
    return _view_data(joined)


def _view_data(pieces: pa.Array) -> memoryview:
    """Return the bytes of all values of a non-empty binary array."""
    offsets = string_offsets(pieces)
    return memoryview(pieces.buffers()[2])[int(offsets[0]) : int(offsets[-1])]


def _pack_rows(encoder: RowEncoder, batch: pa.RecordBatch, kind: bytes) -> bytes | None:
    """Encode a batch as one NumPy record array, or return None unless all columns are binary,
    fixed-width and non-NULL.
    """
    fields: list[tuple[str, str]] = [("kind", "S1"), ("length", ">i4"), ("columns", ">u2")]
    forms = []
    for position, column in enumerate(encoder.columns):
        form = definition_of(column.type).number
        if form is None or not encoder.formats[position] or batch.column(position).null_count:
            return None
        forms.append(form)
        fields += [(f"length{position}", ">i4"), (f"value{position}", form.dtype)]
    rows = np.empty(batch.num_rows, dtype=fields)
    rows["kind"] = kind
    rows["length"] = rows.dtype.itemsize - 1
    rows["columns"] = len(encoder.columns)
    for position, form in enumerate(forms):
        rows[f"length{position}"] = rows.dtype[f"value{position}"].itemsize
        rows[f"value{position}"] = form.encode(batch.column(position))
    return rows.tobytes()


def fixed_array(data: bytes, count: int, width: int) -> pa.Array:
    """View bytes as an Arrow binary array of ``count`` values of ``width`` bytes each."""
    offsets: Any = np.arange(0, (count + 1) * width, width, dtype=np.int32)
    return pa.BinaryArray.from_buffers(pa.binary(), count, [None, pa.py_buffer(offsets), pa.py_buffer(data)])


def wire_column(array: pa.Array, data_type: DataType, *, is_binary: bool, styles: Styles | None = None) -> pa.Array:
    """Encode a column as an Arrow binary array of its wire bytes. NULLs stay NULL."""
    definition = definition_of(data_type)
    if definition.codec is not None and definition.codec.is_verbatim:
        return (write_json_column(array, data_type) if has_typed_numbers(data_type) else array).cast(pa.binary())
    if is_binary:
        if (form := definition.number) is not None:
            fixed = form.encode(array).astype(form.dtype)
            wire = fixed_array(fixed.tobytes(), len(array), fixed.dtype.itemsize)
            return wire if array.null_count == 0 else pc.if_else(pc.is_valid(array), wire, pa.scalar(None, pa.binary()))
        return _encode_each_value(array, data_type, binary_encoder(data_type))
    if styles is None or styles.writer(data_type) is None:
        text = _text_column(array, data_type)
    elif data_type.kind in FLOAT_KINDS:
        text = float_texts(array, is_postgres=True)
    else:
        is_iso = styles.date == "ISO" and data_type.is_timestamp
        text = timestamp_texts(array, data_type, styles.zone, is_trimmed=styles.is_postgres) if is_iso else None
    if text is None:
        return _encode_each_value(array, data_type, text_encoder(data_type, styles))
    return text.view(pa.binary()) if text.type == pa.string() else text.cast(pa.binary())


def _encode_each_value(array: pa.Array, data_type: DataType, encode: Callable[[Any], bytes]) -> pa.Array:
    """Encode the values one by one in Python into a binary array, keeping NULLs."""
    values = from_arrow(array, data_type)
    return pa.array([None if value is None else encode(value) for value in values], type=pa.binary())


def _text_column(array: pa.Array, data_type: DataType) -> pa.Array | None:
    """Format a column as text with an Arrow kernel, or return None if it must be encoded value by value."""
    codec = definition_of(data_type).codec
    if codec is not None and codec.format_array is not None:
        texts = codec.format_array(array)
        return texts if texts is not None and texts.null_count == array.null_count else None
    return _numeric_text(array, data_type) if data_type.kind == TypeKind.NUMERIC else None


def _numeric_text(array: pa.Array, data_type: DataType) -> pa.Array | None:
    """Format numerics with Arrow, or return None if they are held as strings or one would get an exponent."""
    if is_text(data_type):
        return None
    text = array.cast(pa.string())
    if pc.any(pc.match_substring(text, "E")).as_py():
        return None
    if data_type.precision is None and array.type.scale and data_type.display_scale != (array.type.scale,) * 2:
        text = pc.utf8_rtrim(pc.utf8_rtrim(text, characters="0"), characters=".")
    elif array.type.scale:
        return text
    return text if data_type.display_scale is None else pad_numbers(text, data_type.display_scale)
