"""Encodes SQL values in PostgreSQL's binary format.

The formats are those of PostgreSQL's ``*send`` functions: network byte order, timestamps as microseconds since
2000-01-01, and numerics as base-10,000 digits.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from ipaddress import ip_address
from typing import Any, Final
from uuid import UUID

from cratepy.errors import ConversionError
from cratepy.protocols.postgres.oids import OID_OID
from cratepy.protocols.postgres.text import json_bytes
from cratepy.types.canonical_strings import bytea_bytes, time_micros
from cratepy.types.data_types import INET, TEXT, DataType, TypeKind, type_oid
from cratepy.types.temporal import (
    MICROS_PER_TICK,
    POSTGRES_EPOCH,
    TICKS_PER_DAY,
)
from cratepy.types.user_type_values import Bounds, parse_composite, parse_range

BinaryEncoder = Callable[[Any], bytes]

#: Arrays of text are ``_text``, so their elements are ``text``.
_TEXT_OID: Final = 25
_INT2 = struct.Struct(">h").pack
_INT4 = struct.Struct(">i").pack
_INT8 = struct.Struct(">q").pack
_FLOAT4 = struct.Struct(">f").pack
_FLOAT8 = struct.Struct(">d").pack
_POINT = struct.Struct(">dd").pack
_INTERVAL = struct.Struct(">qii").pack
_TIMETZ = struct.Struct(">qi").pack
_NULL: Final = b"\xff\xff\xff\xff"
JSONB_VERSION: Final = b"\x01"
#: The flags of a range (PostgreSQL's rangetypes.h).
RANGE_EMPTY, LOWER_INCLUDED, UPPER_INCLUDED, LOWER_INFINITE, UPPER_INFINITE = 1, 2, 4, 8, 16
NUMERIC_NAN: Final = 0xC000


#: The range of timestamps that fit in 64 bits of microseconds since PostgreSQL's epoch.
TIMESTAMP_MIN: Final = -(2**63 // MICROS_PER_TICK) + POSTGRES_EPOCH
TIMESTAMP_MAX: Final = 2**63 // MICROS_PER_TICK + POSTGRES_EPOCH


def out_of_range(value: int) -> ConversionError:
    """Build the error for a timestamp that the binary format cannot represent. The text format has no such limit."""
    return ConversionError(f"Cannot send timestamp `{value}` in binary format, it is out of range")


def _encode_timestamp(value: int) -> bytes:
    if not TIMESTAMP_MIN <= value <= TIMESTAMP_MAX:
        raise out_of_range(value)
    return _INT8((value - POSTGRES_EPOCH) * MICROS_PER_TICK)


def _encode_timetz(value: list[int]) -> bytes:
    # The wire counts seconds west of Greenwich.
    return _TIMETZ(value[0], -value[1])


def _encode_inet(value: str) -> bytes:
    """Encode an IP address as inet: family, mask bits, is-cidr flag, length and address."""
    packed = ip_address(value).packed
    return bytes((2 if len(packed) == 4 else 3, 8 * len(packed), 0, len(packed))) + packed


def _encode_bit(value: str) -> bytes:
    count = len(value)
    padded = value + "0" * (-count % 8)
    return _INT4(count) + (int(padded, 2).to_bytes(len(padded) // 8, "big") if padded else b"")


def numeric_bytes(text: str) -> bytes:
    """Encode a decimal string as PostgreSQL's binary numeric: digit count, weight, sign, scale and
    base-10,000 digits.
    """
    if text == "NaN":
        return struct.pack(">hhHh", 0, 0, NUMERIC_NAN, 0)
    sign = 0x4000 if text.startswith("-") else 0
    whole, _, fraction = text.lstrip("+-").partition(".")
    scale = len(fraction)
    whole = whole.lstrip("0")
    whole = "0" * (-len(whole) % 4) + whole
    fraction += "0" * (-scale % 4)
    digits = [int(whole[i : i + 4]) for i in range(0, len(whole), 4)]
    weight = len(digits) - 1
    digits += [int(fraction[i : i + 4]) for i in range(0, len(fraction), 4)]
    while digits and digits[-1] == 0:
        digits.pop()
    while digits and digits[0] == 0:
        digits.pop(0)
        weight -= 1
    if not digits:
        weight, sign = 0, 0
    return struct.pack(f">hhHH{len(digits)}H", len(digits), weight, sign, scale, *digits)


_ENCODERS: Final[dict[TypeKind, BinaryEncoder]] = {
    TypeKind.UNDEFINED: json_bytes,
    TypeKind.BOOLEAN: lambda value: b"\x01" if value else b"\x00",
    TypeKind.BYTE: _INT2,
    TypeKind.SMALLINT: _INT2,
    TypeKind.INTEGER: _INT4,
    TypeKind.BIGINT: _INT8,
    TypeKind.REAL: _FLOAT4,
    TypeKind.DOUBLE: _FLOAT8,
    TypeKind.NUMERIC: numeric_bytes,
    TypeKind.TEXT: str.encode,
    TypeKind.CHARACTER: str.encode,
    TypeKind.IP: str.encode,
    TypeKind.UUID: lambda value: UUID(value).bytes,
    TypeKind.BIT: _encode_bit,
    TypeKind.JSON: str.encode,
    TypeKind.ENUM: str.encode,
    TypeKind.JSONB: lambda value: JSONB_VERSION + value.encode(),
    TypeKind.BYTEA: bytea_bytes,
    TypeKind.TIME: lambda value: _INT8(time_micros(value)),
    TypeKind.TIMESTAMPTZ: _encode_timestamp,
    TypeKind.TIMESTAMP: _encode_timestamp,
    TypeKind.DATE: lambda value: _INT4((value - POSTGRES_EPOCH) // TICKS_PER_DAY),
    TypeKind.INTERVAL: lambda value: _INTERVAL(value[2] * MICROS_PER_TICK, value[1], value[0]),
    TypeKind.TIMETZ: _encode_timetz,
    TypeKind.OBJECT: json_bytes,
    TypeKind.GEO_SHAPE: json_bytes,
    TypeKind.GEO_POINT: lambda value: _POINT(*value),
    TypeKind.REGCLASS: _INT4,
    TypeKind.REGPROC: _INT4,
    TypeKind.REGTYPE: _INT4,
    TypeKind.OIDVECTOR: lambda value: array_bytes(value, _INT4, OID_OID, lower_bound=0),
    TypeKind.FLOAT_VECTOR: lambda value: array_bytes(value, _FLOAT4, 700),
}


def binary_encoder(data_type: DataType) -> BinaryEncoder:
    """Return the function that encodes a non-NULL value of the type in binary format."""
    if data_type.kind == TypeKind.ARRAY:
        element = data_type.element
        assert element is not None
        if element.kind in (TypeKind.ARRAY, TypeKind.GEO_SHAPE):
            return json_bytes
        encode = binary_encoder(element)
        oid = _TEXT_OID if element == TEXT else type_oid(element)
        return lambda value: array_bytes(value, encode, oid)
    if data_type.kind == TypeKind.RECORD:
        fields = [(type_oid(field.type), binary_encoder(field.type)) for field in data_type.fields]
        return lambda value: _encode_record(value, fields)
    if data_type.kind == TypeKind.COMPOSITE:
        fields = [(type_oid(field.type), binary_encoder(field.type)) for field in data_type.attributes]
        return lambda value: _encode_record(parse_composite(value, data_type), fields)
    if data_type.kind == TypeKind.RANGE:
        encode = binary_encoder(data_type.attributes[0].type)
        return lambda value: _encode_range(parse_range(value, data_type), encode)
    return _encode_inet if data_type == INET else _ENCODERS[data_type.kind]


def array_bytes(values: list[Any], encode: BinaryEncoder, element_oid: int, *, lower_bound: int = 1) -> bytes:
    """Encode a one-dimensional array in binary format. An empty one has one dimension of length 0, as in CrateDB."""
    has_nulls = int(None in values)
    parts = [struct.pack(">iiIii", 1, has_nulls, element_oid, len(values), lower_bound)]
    for value in values:
        if value is None:
            parts.append(_NULL)
        else:
            item = encode(value)
            parts.append(_INT4(len(item)))
            parts.append(item)
    return b"".join(parts)


def _encode_record(values: list[Any], fields: list[tuple[int, BinaryEncoder]]) -> bytes:
    parts = [_INT4(len(fields))]
    for value, (oid, encode) in zip(values, fields, strict=False):
        parts.append(struct.pack(">I", oid))
        if value is None:
            parts.append(_NULL)
        else:
            item = encode(value)
            parts.append(_INT4(len(item)))
            parts.append(item)
    return b"".join(parts)


def _encode_range(bounds: Bounds | None, encode: BinaryEncoder) -> bytes:
    if bounds is None:
        return bytes([RANGE_EMPTY])
    flags = LOWER_INFINITE if bounds.lower is None else LOWER_INCLUDED * bounds.includes_lower
    flags |= UPPER_INFINITE if bounds.upper is None else UPPER_INCLUDED * bounds.includes_upper
    items = (encode(bound) for bound in bounds[:2] if bound is not None)
    return bytes([flags]) + b"".join(_INT4(len(item)) + item for item in items)
