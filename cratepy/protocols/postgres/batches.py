"""Encodes Arrow batches as DataRow messages column by column. Large results take this path.

Each column becomes an array of wire bytes and an array of big-endian lengths (-1 for NULL). Joining these element-wise
after a header array gives the rows, and the joined array's data buffer goes to the socket. This is four times as fast
as a loop over rows. If all columns are binary, fixed-width and without NULLs, the rows are one packed NumPy record
array, which is faster still.

A batch has its fields ``c<id>`` in the order of the result's columns. Types without a vectorized encoding (intervals,
arrays, records) are encoded value by value.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from cratepy.model.catalog.dump_escapes import DUMP_ESCAPES
from cratepy.protocols.postgres.binary import binary_encoder
from cratepy.protocols.postgres.rows import RowEncoder
from cratepy.protocols.postgres.styles import Styles
from cratepy.protocols.postgres.text import text_encoder
from cratepy.protocols.postgres.transcoding import convert_column
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow, is_text
from cratepy.types.data_types import FLOAT_KINDS, DataType, TypeKind
from cratepy.types.float_format import postgres_float_texts
from cratepy.types.registry import definition_of
from cratepy.types.time_formatting import timestamp_texts


def encode_batch(encoder: RowEncoder, batch: pa.RecordBatch, *, kind: bytes = b"D") -> bytes | memoryview:
    """Encode a batch as DataRow messages or, with ``kind=b"d"``, as binary CopyData messages.

    The two differ only in that letter.
    """
    count = batch.num_rows
    if count == 0:
        return b""
    if not encoder.columns:
        return (kind + b"\0\0\0\x06\0\0") * count
    packed = _pack_rows(encoder, batch, kind)
    if packed is not None:
        return packed
    width = len(encoder.columns)
    lengths = np.empty((width, count), dtype=np.int32)
    data: list[pa.Array] = []
    for position, column in enumerate(encoder.columns):
        array = wire_column(
            batch.column(position), column.type, is_binary=bool(encoder.formats[position]), styles=encoder.styles
        )
        if encoder.styles is not None and encoder.styles.is_dump and not encoder.formats[position]:
            for text, sequence in DUMP_ESCAPES:
                array = pc.replace_substring(array, text, sequence)
        if encoder.styles is not None and (encoding := encoder.styles.encoding) is not None:
            array = convert_column(array, column.type, encoding, is_binary=bool(encoder.formats[position]))
        sizes = pc.fill_null(pc.binary_length(array), -1)
        lengths[position] = sizes.to_numpy(zero_copy_only=False)
        data.append(array)
    header = np.empty(count, dtype=[("kind", "S1"), ("length", ">i4"), ("columns", ">u2"), ("first", ">i4")])
    header["kind"] = kind
    header["length"] = np.maximum(lengths, 0).sum(axis=0) + (6 + 4 * width)
    header["columns"] = width
    header["first"] = lengths[0]
    parts: list[Any] = [fixed_array(header.tobytes(), count, 11), data[0]]
    for position in range(1, width):
        parts.append(fixed_array(lengths[position].astype(">i4").tobytes(), count, 4))
        parts.append(data[position])
    return concat_rows(parts)


def concat_rows(parts: Sequence[Any]) -> memoryview:
    """Concatenate binary columns row by row into one buffer, skipping NULLs."""
    joined = pc.binary_join_element_wise(
        *parts, pa.scalar(b"", pa.binary()), null_handling="replace", null_replacement=b""
    )
    count = len(joined)
    _validity, offset_buffer, values = joined.buffers()
    offsets: Any = np.frombuffer(offset_buffer, dtype=np.int32)
    return memoryview(values)[int(offsets[joined.offset]) : int(offsets[joined.offset + count])]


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
        return array.cast(pa.string()).cast(pa.binary())
    if is_binary:
        if (form := definition.number) is not None:
            fixed = form.encode(array).astype(form.dtype)
            wire = fixed_array(fixed.tobytes(), len(array), fixed.dtype.itemsize)
            return wire if array.null_count == 0 else pc.if_else(pc.is_valid(array), wire, pa.scalar(None, pa.binary()))
        return _encode_each_value(array, data_type, binary_encoder(data_type))
    if styles is None or styles.writer(data_type) is None:
        text = _text_column(array, data_type)
    elif data_type.kind in FLOAT_KINDS:
        text = postgres_float_texts(array)
    else:
        is_iso = styles.date == "ISO" and data_type.is_timestamp
        text = timestamp_texts(array, data_type, styles.zone, is_trimmed=styles.is_postgres) if is_iso else None
    if text is None:
        return _encode_each_value(array, data_type, text_encoder(data_type, styles))
    return text.cast(pa.binary())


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
    if data_type.precision is None and array.type.scale:
        text = pc.utf8_rtrim(pc.utf8_rtrim(text, characters="0"), characters=".")
    return text
