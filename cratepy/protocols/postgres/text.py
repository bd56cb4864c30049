"""Encodes SQL values in PostgreSQL's text format.

As in CrateDB, every array element is quoted, but with PostgreSQL's escaping. Nested arrays and objects are JSON, as
their OIDs say.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from cratepy.protocols.postgres.oids import TYPE_NAMES_BY_OID
from cratepy.protocols.postgres.styles import Styles
from cratepy.types.arrow import json_text
from cratepy.types.data_types import CONSTRUCTED_KINDS, INT2VECTOR, DataType, TypeKind
from cratepy.types.float_format import double_text, real_text
from cratepy.types.pg_types import procedure_text
from cratepy.types.time_formatting import date_text, interval_text, timestamp_text, timestamptz_text, timetz_text

TextEncoder = Callable[[Any], bytes]


def json_bytes(value: Any) -> bytes:
    """Encode an object, nested array or untyped value as JSON.

    A string, which may already be JSON or WKT, is sent as it is.
    """
    return value.encode() if isinstance(value, str) else json_text(value).encode()


def _encode_point(value: list[float]) -> bytes:
    return f"({double_text(value[0])},{double_text(value[1])})".encode()


def _encode_regtype(value: Any) -> bytes:
    return (value if isinstance(value, str) else TYPE_NAMES_BY_OID.get(value, str(value))).encode()


_ENCODERS: Final[dict[TypeKind, TextEncoder]] = {
    TypeKind.UNDEFINED: json_bytes,
    TypeKind.BOOLEAN: lambda value: b"t" if value else b"f",
    TypeKind.BYTE: b"%d".__mod__,
    TypeKind.SMALLINT: b"%d".__mod__,
    TypeKind.INTEGER: b"%d".__mod__,
    TypeKind.BIGINT: b"%d".__mod__,
    TypeKind.REAL: lambda value: real_text(value).encode(),
    TypeKind.DOUBLE: lambda value: double_text(value).encode(),
    TypeKind.NUMERIC: str.encode,
    TypeKind.TEXT: str.encode,
    TypeKind.CHARACTER: str.encode,
    TypeKind.IP: str.encode,
    TypeKind.UUID: str.encode,
    TypeKind.BIT: str.encode,
    TypeKind.JSON: str.encode,
    TypeKind.JSONB: str.encode,
    TypeKind.BYTEA: str.encode,
    **dict.fromkeys(CONSTRUCTED_KINDS, str.encode),
    TypeKind.TIME: str.encode,
    TypeKind.TIMESTAMPTZ: lambda value: timestamptz_text(value).encode(),
    TypeKind.TIMESTAMP: lambda value: timestamp_text(value).encode(),
    TypeKind.DATE: lambda value: date_text(value).encode(),
    TypeKind.INTERVAL: lambda value: interval_text(value).encode(),
    TypeKind.TIMETZ: lambda value: timetz_text(value).encode(),
    TypeKind.OBJECT: json_bytes,
    TypeKind.GEO_SHAPE: json_bytes,
    TypeKind.GEO_POINT: _encode_point,
    TypeKind.REGCLASS: lambda value: str(value).encode(),
    TypeKind.REGPROC: lambda value: procedure_text(value).encode(),
    TypeKind.REGTYPE: _encode_regtype,
    TypeKind.OIDVECTOR: lambda value: " ".join(map(str, value)).encode(),
    TypeKind.FLOAT_VECTOR: lambda value: _encode_array(value, lambda item: real_text(item).encode()),
}


def text_encoder(data_type: DataType, styles: Styles | None = None) -> TextEncoder:
    """Return the function that encodes a non-NULL value of the type in text format."""
    if data_type == INT2VECTOR:
        return _ENCODERS[TypeKind.OIDVECTOR]
    if data_type.kind == TypeKind.ARRAY:
        element = data_type.element
        assert element is not None
        if element.kind in (TypeKind.ARRAY, TypeKind.GEO_SHAPE):
            return json_bytes
        encode_element = text_encoder(element, styles)
        return lambda value: _encode_array(value, encode_element)
    if data_type.kind == TypeKind.RECORD:
        encoders = [text_encoder(field.type) for field in data_type.fields]
        return lambda value: _encode_record(value, encoders)
    if styles is not None and (write := styles.writer(data_type)) is not None:
        return lambda value: write(value).encode()
    return _ENCODERS[data_type.kind]


def _encode_array(values: list[Any], encode: TextEncoder) -> bytes:
    items = [b"NULL" if value is None else _quote_array_item(encode(value)) for value in values]
    return b"{" + b",".join(items) + b"}"


def _quote_array_item(item: bytes) -> bytes:
    return b'"' + item.replace(b"\\", b"\\\\").replace(b'"', b'\\"') + b'"'


def _encode_record(values: list[Any], encoders: list[TextEncoder]) -> bytes:
    items = []
    for position, value in enumerate(values):
        encode = encoders[position] if position < len(encoders) else lambda item: str(item).encode()
        items.append(b"" if value is None else _quote_record_item(encode(value)))
    return b"(" + b",".join(items) + b")"


def _quote_record_item(item: bytes) -> bytes:
    if item and not any(byte in b' \t\n\r",()\\' for byte in item):
        return item
    return b'"' + item.replace(b"\\", b"\\\\").replace(b'"', b'""') + b'"'
