"""Parses the requests of OTLP over HTTP, in binary protobuf or in OTLP's variant of protobuf's JSON.

The source is the "OTLP Specification", section "JSON Protobuf Encoding". The variant has trace and span ids in
hexadecimal instead of Base64, and a receiver has to ignore fields that it does not know.
"""

from __future__ import annotations

from base64 import b64encode
from binascii import unhexlify
from typing import Any, Final

import msgspec
from google.protobuf import json_format
from google.protobuf.message import DecodeError

from cratepy.errors import BadRequest
from cratepy.protocols.ingest.batches import shorten

_ID_FIELDS: Final = frozenset({"trace_id", "span_id", "parent_span_id"})


def parse_request(request_class: Any, body: bytes, *, is_json: bool) -> Any:
    """Parse a decompressed body as a message of the class. Raises BadRequest."""
    try:
        if not is_json:
            return request_class.FromString(body)
        document = msgspec.json.decode(body or b"{}")
        _rewrite_ids(document, request_class.DESCRIPTOR)
        return json_format.ParseDict(document, request_class(), ignore_unknown_fields=True)
    except (DecodeError, json_format.ParseError, ValueError, OverflowError, RecursionError) as error:
        raise BadRequest(f"The body is not an {request_class.__name__}: {shorten(str(error))}") from None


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
            except (TypeError, ValueError):
                raise ValueError(f"{name} is not hexadecimal: {value!r}") from None
