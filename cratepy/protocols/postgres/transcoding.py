"""Converts the text inside encoded values between UTF-8 and a client's encoding.

All other encoders and decoders work with UTF-8. A value in text format is converted as a whole. In binary format only
strings are converted, including those in arrays and records, whose lengths then change.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import ProtocolViolation
from cratepy.model.settings.client_encodings import Encoding
from cratepy.protocols.postgres.oids import BYTEA_OID, JSONB_OID
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.registry import type_oid

Converter = Callable[[bytes], bytes]

_JSON_OID: Final = 114
#: The kinds whose binary format is their text. That of ``jsonb`` begins with a version byte, which no encoding changes.
_STRING_KINDS: Final = frozenset(
    {
        TypeKind.CHARACTER, TypeKind.ENUM, TypeKind.GEO_SHAPE, TypeKind.JSON, TypeKind.JSONB, TypeKind.OBJECT,
        TypeKind.TEXT, TypeKind.UNDEFINED,
    }
)  # fmt: skip
_INT4 = struct.Struct(">i")


def value_converter(data_type: DataType, convert: Converter, *, is_binary: bool, oid: int = 0) -> Converter | None:
    """Return the function that applies ``convert`` to the text in an encoded value, or None if the type has no text.

    ``oid`` is the type that the client declared for a parameter, if any.
    """
    if not is_binary or oid in (_JSON_OID, JSONB_OID) or type_oid(data_type) == _JSON_OID:
        return convert
    if oid == BYTEA_OID:
        return None
    if data_type.kind in _STRING_KINDS:
        return convert
    if data_type.kind == TypeKind.ARRAY:
        element = value_converter(innermost(data_type), convert, is_binary=True)
        return element and partial(_convert_array, element)
    if data_type.kind in (TypeKind.RECORD, TypeKind.COMPOSITE):
        fields = data_type.fields if data_type.kind == TypeKind.RECORD else data_type.attributes
        return partial(_convert_record, [value_converter(field.type, convert, is_binary=True) for field in fields])
    return None


def convert_column(values: pa.Array, data_type: DataType, encoding: Encoding, *, is_binary: bool) -> pa.Array:
    """Convert a binary array of encoded values from UTF-8 to the encoding. Raises UntranslatableCharacter."""
    convert = value_converter(data_type, encoding.from_utf8, is_binary=is_binary)
    if convert is None or values.null_count == len(values):
        return values
    _validity, offset_buffer, data_buffer = values.buffers()
    offsets: Any = np.frombuffer(offset_buffer, dtype=np.int32)
    data = bytes(memoryview(data_buffer)[offsets[values.offset] : offsets[values.offset + len(values)]])
    if data.isascii():
        return values
    if not encoding.is_single_byte or (is_binary and data_type.kind not in _STRING_KINDS):
        return pa.array([value and convert(value) for value in values.to_pylist()], pa.binary())
    # Each character becomes one byte, so all values are converted in one call. A NULL may hide bytes, which must go.
    texts = pc.fill_null(values, b"").cast(pa.string())
    joined = pc.binary_join(pa.ListArray.from_arrays([0, len(texts)], texts), "")[0].as_py()
    ends: Any = np.append(0, pc.utf8_length(texts).to_numpy().cumsum()).astype(np.int32)
    buffers = [None, pa.py_buffer(ends), pa.py_buffer(encoding.encode(joined))]
    converted = pa.BinaryArray.from_buffers(pa.binary(), len(texts), buffers)
    return pc.if_else(pc.is_valid(values), converted, pa.scalar(None, pa.binary()))


def _convert_array(convert: Converter, data: bytes) -> bytes:
    """Convert the elements of an array. Its header has the number of dimensions, flags, an OID and the dimensions."""
    if data.isascii() or int.from_bytes(data[8:12]) == BYTEA_OID:
        return data
    position = 12 + 8 * int.from_bytes(data[:4])
    parts = [data[:position]]
    while position < len(data):
        item, position = _convert_item(convert, data, position)
        parts.append(item)
    return b"".join(parts)


def _convert_record(fields: list[Converter | None], data: bytes) -> bytes:
    """Convert the fields of a record, which has their number and then the OID, length and bytes of each."""
    parts, position = [data[:4]], 4
    for convert in fields[: int.from_bytes(data[:4])]:
        parts.append(data[position : position + 4])
        item, position = _convert_item(convert, data, position + 4)
        parts.append(item)
    return b"".join(parts) + data[position:]


def _convert_item(convert: Converter | None, data: bytes, position: int) -> tuple[bytes, int]:
    """Convert the length-prefixed value at ``position``. Return it with its new length, and the position after it."""
    size = int.from_bytes(data[position : position + 4], signed=True)
    end = position + 4 + max(size, 0)
    if end > len(data):
        raise ProtocolViolation("insufficient data left in message")
    if size <= 0 or convert is None:
        return data[position:end], end
    item = convert(data[position + 4 : end])
    return _INT4.pack(len(item)) + item, end
