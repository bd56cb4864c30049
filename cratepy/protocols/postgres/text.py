"""Encodes SQL values in PostgreSQL's text format.

Array elements other than numbers and booleans are always quoted, as in CrateDB, or with ``compatibility = postgres``
where they need it. Nested arrays and objects are JSON, as their OIDs say. A scalar type has its formatter in
:mod:`cratepy.types.registry`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cratepy.protocols.postgres.styles import Styles
from cratepy.types.casts import has_time_form
from cratepy.types.data_types import INT2VECTOR, DataType, TypeKind
from cratepy.types.display_scales import pad_number
from cratepy.types.object_numbers import has_typed_numbers, make_json_writer
from cratepy.types.registry import codec_of, is_json_array
from cratepy.types.wire_formats import format_array, format_oidvector, json_bytes, json_element_bytes, quote_if_needed

TextEncoder = Callable[[Any], bytes]


def text_encoder(data_type: DataType, styles: Styles | None = None) -> TextEncoder:
    """Return the function that encodes a non-NULL value of the type in text format."""
    if data_type == INT2VECTOR:
        return format_oidvector
    if is_json_array(data_type) or (data_type.element is None and has_typed_numbers(data_type)):
        return json_encoder(data_type)
    if (element := data_type.element) is not None:
        encode_element = json_element_bytes if element.is_any_json else text_encoder(element, styles)
        is_bare = element.is_numeric or element.kind == TypeKind.BOOLEAN
        if not is_bare and styles is not None and styles.is_postgres and not styles.is_dump:
            return lambda value: format_array(value, lambda item: quote_if_needed(encode_element(item)))
        return lambda value: format_array(value, encode_element, is_bare=is_bare)
    if data_type.kind == TypeKind.RECORD:
        encoders = [text_encoder(field.type, styles) for field in data_type.fields]
        return lambda value: _encode_record(value, encoders)
    if (scale := data_type.display_scale) is not None:
        return lambda value: pad_number(value, scale).encode()
    if styles is not None and (write := styles.writer(data_type)) is not None:
        return lambda value: write(value).encode()
    return str.encode if data_type.named is not None else codec_of(data_type).format


def json_encoder(data_type: DataType) -> TextEncoder:
    """Return the encoder of a value that is sent as JSON. An array of intervals or microseconds gets strings."""
    if has_typed_numbers(data_type):
        write = make_json_writer(data_type)
        return lambda value: write(value).encode()
    if not has_time_form(data_type):
        return json_bytes

    def to_strings(value: Any, kind: DataType) -> Any:
        if value is None:
            return None
        if kind.element is None:
            return codec_of(kind).format(value).decode()
        return [to_strings(item, kind.element) for item in value]

    return lambda value: json_bytes(to_strings(value, data_type))


def _encode_record(values: list[Any], encoders: list[TextEncoder]) -> bytes:
    items = []
    for position, value in enumerate(values):
        encode = encoders[position] if position < len(encoders) else lambda item: str(item).encode()
        items.append(b"" if value is None else _quote_record_item(encode(value)))
    return b"(" + b",".join(items) + b")"


def _quote_record_item(item: bytes) -> bytes:
    """Quote a field of a record if it is empty or contains whitespace or special characters."""
    if item and not any(byte in b' \t\n\r",()\\' for byte in item):
        return item
    return b'"' + item.replace(b"\\", b"\\\\").replace(b'"', b'""') + b'"'
