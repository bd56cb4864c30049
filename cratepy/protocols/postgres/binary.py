"""Encodes SQL values in PostgreSQL's binary format.

A scalar type has its encoder in :mod:`cratepy.types.registry`. This module frames arrays, records and ranges.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any

from cratepy.protocols.postgres.text import json_encoder
from cratepy.types.data_types import JSON, TEXT, UNDEFINED, DataType, TypeKind, array_of
from cratepy.types.display_scales import pad_number
from cratepy.types.object_numbers import has_typed_numbers
from cratepy.types.registry import codec_of, is_json_array, postgres_type_oid, type_oid
from cratepy.types.user_type_values import Bounds, parse_composite, parse_range
from cratepy.types.wire_formats import NULL_LENGTH, encode_array, encode_numeric, json_element_bytes, pack_int4

BinaryEncoder = Callable[[Any], bytes]

#: The flags of a range (PostgreSQL's rangetypes.h).
RANGE_EMPTY, LOWER_INCLUDED, UPPER_INCLUDED, LOWER_INFINITE, UPPER_INFINITE = 1, 2, 4, 8, 16


def to_result_type(data_type: DataType) -> DataType:
    """Return ``text[]`` for an array that has no type of elements yet, which drivers would return as a string."""
    return array_of(TEXT) if data_type.element == UNDEFINED else data_type


def binary_encoder(data_type: DataType) -> BinaryEncoder:
    """Return the function that encodes a non-NULL value of the type in binary format."""
    if is_json_array(data_type) or (data_type.element is None and has_typed_numbers(data_type)):
        return json_encoder(data_type)
    if (element := data_type.element) is not None:
        encode = json_element_bytes if element.is_any_json else binary_encoder(element)
        oid = postgres_type_oid(JSON if element.is_any_json else to_result_type(data_type).element or element)
        return lambda value: encode_array(value, encode, oid)
    if data_type.kind == TypeKind.RECORD:
        fields = [(type_oid(field.type), binary_encoder(field.type)) for field in data_type.fields]
        return lambda value: _encode_record(value, fields)
    if data_type.kind == TypeKind.COMPOSITE:
        fields = [(type_oid(field.type), binary_encoder(field.type)) for field in data_type.attributes]
        return lambda value: _encode_record(parse_composite(value, data_type), fields)
    if data_type.kind == TypeKind.RANGE:
        encode = binary_encoder(data_type.attributes[0].type)
        return lambda value: _encode_range(parse_range(value, data_type), encode)
    if (scale := data_type.display_scale) is not None:
        return lambda value: encode_numeric(pad_number(value, scale))
    return codec_of(data_type).encode


def _encode_record(values: list[Any], fields: list[tuple[int, BinaryEncoder]]) -> bytes:
    """Encode a record in binary format. ``fields`` holds the type oid and encoder of each field."""
    parts = [pack_int4(len(fields))]
    for value, (oid, encode) in zip(values, fields, strict=False):
        parts += struct.pack(">I", oid), NULL_LENGTH if value is None else _with_length(encode(value))
    return b"".join(parts)


def _encode_range(bounds: Bounds | None, encode: BinaryEncoder) -> bytes:
    """Encode a range in binary format. None is the empty range."""
    if bounds is None:
        return bytes([RANGE_EMPTY])
    flags = LOWER_INFINITE if bounds.lower is None else LOWER_INCLUDED * bounds.includes_lower
    flags |= UPPER_INFINITE if bounds.upper is None else UPPER_INCLUDED * bounds.includes_upper
    return bytes([flags]) + b"".join(_with_length(encode(bound)) for bound in bounds[:2] if bound is not None)


def _with_length(item: bytes) -> bytes:
    return pack_int4(len(item)) + item
