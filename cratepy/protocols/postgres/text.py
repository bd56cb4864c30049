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
from cratepy.types.client_format import (
    date_text,
    double_text,
    real_text,
    timestamp_text,
    timestamptz_text,
)
from cratepy.types.data_types import CONSTRUCTED_KINDS, INT2VECTOR, DataType
from cratepy.types.pg_types import procedure_text
from cratepy.types.time_formatting import interval_text, timetz_text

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


_ENCODERS: Final[dict[str, TextEncoder]] = {
    "undefined": json_bytes,
    "boolean": lambda value: b"t" if value else b"f",
    "byte": b"%d".__mod__,
    "smallint": b"%d".__mod__,
    "integer": b"%d".__mod__,
    "bigint": b"%d".__mod__,
    "real": lambda value: real_text(value).encode(),
    "double precision": lambda value: double_text(value).encode(),
    "numeric": str.encode,
    "text": str.encode,
    "character": str.encode,
    "ip": str.encode,
    "uuid": str.encode,
    "bit": str.encode,
    "json": str.encode,
    "jsonb": str.encode,
    "bytea": str.encode,
    **dict.fromkeys(CONSTRUCTED_KINDS, str.encode),
    "time without time zone": str.encode,
    "timestamp with time zone": lambda value: timestamptz_text(value).encode(),
    "timestamp without time zone": lambda value: timestamp_text(value).encode(),
    "date": lambda value: date_text(value).encode(),
    "interval": lambda value: interval_text(value).encode(),
    "time with time zone": lambda value: timetz_text(value).encode(),
    "object": json_bytes,
    "geo_shape": json_bytes,
    "geo_point": _encode_point,
    "regclass": lambda value: str(value).encode(),
    "regproc": lambda value: procedure_text(value).encode(),
    "regtype": _encode_regtype,
    "oidvector": lambda value: " ".join(map(str, value)).encode(),
    "float_vector": lambda value: _encode_array(value, lambda item: real_text(item).encode()),
}


def text_encoder(data_type: DataType, styles: Styles | None = None) -> TextEncoder:
    """Return the function that encodes a non-NULL value of the type in text format."""
    if data_type == INT2VECTOR:
        return _ENCODERS["oidvector"]
    if data_type.kind == "array":
        element = data_type.element
        assert element is not None
        if element.kind in ("array", "geo_shape"):
            return json_bytes
        encode_element = text_encoder(element, styles)
        return lambda value: _encode_array(value, encode_element)
    if data_type.kind == "record":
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
