"""Encodes the two replies of OTLP over HTTP, in protobuf or in JSON.

The replies have three fields in all, and are encoded here without the protobuf library. The event loop may have to
refuse a request before any worker thread has imported that library.
"""

from __future__ import annotations

import msgspec

from cratepy.telemetry.decoders.protobuf.encoding import encode_bytes_field, encode_integer_field


def encode_export_response(*, rejected_field: str, rejected: int, message: str, is_json: bool) -> bytes:
    """Return the body for the status 200. It reports a partial success if there is a message.

    ``rejected_field`` is the signal's name for the number of rejected records in JSON, such as "rejectedSpans".
    """
    if is_json:
        partial = {rejected_field: str(rejected), "errorMessage": message}
        return msgspec.json.encode({"partialSuccess": partial} if message else {})
    if not message:
        return b""
    return encode_bytes_field(1, encode_integer_field(1, rejected) + encode_bytes_field(2, message.encode()))


def encode_status(message: str, *, is_json: bool) -> bytes:
    """Return the body for a status from 400 on, which is a ``google.rpc.Status``. OTLP does not use its code."""
    text = message.encode(errors="replace")
    return msgspec.json.encode({"message": text.decode()}) if is_json else encode_bytes_field(2, text)
