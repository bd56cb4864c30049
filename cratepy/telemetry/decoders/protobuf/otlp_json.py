"""Splits and parses messages in OTLP's variant of protobuf's JSON.

The source is the "OTLP Specification", section "JSON Protobuf Encoding". The variant has trace and span ids in
hexadecimal instead of Base64, and a receiver has to ignore fields that it does not know.
"""

from __future__ import annotations

from base64 import b64encode
from binascii import unhexlify
from collections.abc import Iterator
from typing import Any, Final

import msgspec
from google.protobuf import json_format

from cratepy.support.decoders import make_json_decoder

#: What the functions of this module raise for a text that is not the expected message.
JSON_ERRORS: Final = (json_format.ParseError, ValueError, OverflowError, RecursionError)

_ID_FIELDS: Final = frozenset({"trace_id", "span_id", "parent_span_id"})
_NULL: Final = msgspec.Raw(b"null")
_split_object: Final = make_json_decoder(dict[str, msgspec.Raw]).decode
_split_array: Final = make_json_decoder(list[msgspec.Raw]).decode


def split_json(text: memoryview, fields: list[Any]) -> tuple[bytes, Iterator[tuple[Any, msgspec.Raw]]]:
    """Return the text of a message without the given fields, and the text of each message in them with its field."""
    members, found = _split_object(text), []
    for field in fields:
        values = [members.pop(name) for name in dict.fromkeys((field.json_name, field.name)) if name in members]
        found += [(field, _split_array(value) if field.is_repeated else [value]) for value in values if value != _NULL]
    return msgspec.json.encode(members), ((field, value) for field, values in found for value in values)


def parse_json(text: memoryview, message_class: Any) -> Any:
    """Parse a text as a message of the class."""
    document = msgspec.json.decode(text)
    _rewrite_ids(document, message_class.DESCRIPTOR)
    return json_format.ParseDict(document, message_class(), ignore_unknown_fields=True)


def _rewrite_ids(message: Any, descriptor: Any) -> None:
    """Rewrite the ids of a message and of those within it in Base64. Raises ValueError.

    This also checks that every message is an object. The library would take a string, as in ``"body": "text"``, for the
    names of unknown fields, and drop it.
    """
    if not isinstance(message, dict):
        raise ValueError(f"a value of the type {descriptor.name} must be a JSON object")
    for name, value in message.items():
        field = descriptor.fields_by_camelcase_name.get(name) or descriptor.fields_by_name.get(name)
        if field is None or value is None:
            continue
        if field.message_type is not None:
            for nested in value if isinstance(value, list) and field.is_repeated else [value]:
                _rewrite_ids(nested, field.message_type)
        elif field.name in _ID_FIELDS:
            try:
                message[name] = b64encode(unhexlify(value)).decode()
            except TypeError, ValueError:
                raise ValueError(f"{name} is not hexadecimal: {value!r}") from None
