"""Reads the one message and the deadline of a unary gRPC call, and encodes its reply and its status.

The source is gRPC's "gRPC over HTTP2". A message follows a prefix of five bytes: a flag that says whether it is
compressed, and its length.
"""

from __future__ import annotations

import base64
import io
import re
from enum import IntEnum
from typing import Final
from urllib.parse import quote

from msgspec.structs import replace

from cratepy.errors import BadRequest, UnsupportedFeature
from cratepy.limits import KIB
from cratepy.protocols.http.requests import Request
from cratepy.telemetry.decoders.protobuf.encoding import encode_bytes_field, encode_integer_field

#: The error message of a gRPC call. Clients refuse more than 8 KiB of headers, and escaping triples a byte.
GRPC_STATUS_BYTES_MAX: Final = KIB

CONTENT_TYPE: Final = "application/grpc"
PREFIX_BYTES: Final = 5
_TIMEOUT: Final = re.compile(r"([0-9]{1,18})([HMSmun])")
_UNIT_SECONDS: Final = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
#: The characters that a status message keeps as they are, apart from letters and digits.
_UNESCAPED: Final = " !\"#$&'()+*,/:;<=>?@[\\]^`{|}"


class Code(IntEnum):
    """The status codes of gRPC that a node sends."""

    OK = 0
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    UNIMPLEMENTED = 12
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class MessageReader:
    """Collects the message of a call from the pieces of its body. It keeps nothing beyond that message."""

    def __init__(self) -> None:
        self._prefix = b""
        #: Unlike joined pieces, its content becomes ``bytes`` without a copy.
        self._message = io.BytesIO()
        #: The length of the message, once its prefix has arrived.
        self.announced_bytes: int | None = None
        self.received_bytes = 0
        #: True if the body goes on after the message.
        self.has_excess = False

    def feed(self, data: bytes) -> None:
        """Take the next piece of the body."""
        rest = memoryview(data)
        if self.announced_bytes is None:
            missing_bytes = PREFIX_BYTES - len(self._prefix)
            self._prefix, rest = self._prefix + data[:missing_bytes], rest[missing_bytes:]
            if len(self._prefix) < PREFIX_BYTES:
                return
            self.announced_bytes = int.from_bytes(self._prefix[1:])
        room_bytes = self.announced_bytes - self.received_bytes
        self.has_excess |= len(rest) > room_bytes
        self.received_bytes += self._message.write(rest[:room_bytes])

    def to_request(self, head: Request) -> Request:
        """Return the plain HTTP request that has the message as its body. Raises CrateError."""
        if self.has_excess:
            raise BadRequest("The gRPC call has more than one message")
        if self.received_bytes != self.announced_bytes:
            raise BadRequest("The gRPC call ends before its message does")
        flag, encoding = self._prefix[0], head.headers.get("grpc-encoding", "identity")
        if flag > 1 or (flag and encoding == "identity"):
            raise BadRequest("The compression flag of the gRPC message does not agree with grpc-encoding")
        if _read_media_type(head) not in (CONTENT_TYPE, f"{CONTENT_TYPE}+proto"):
            raise UnsupportedFeature("The message of a gRPC call must be protobuf")
        headers = {
            **head.headers,
            "content-type": "application/x-protobuf",
            "content-encoding": encoding if flag else "",
        }
        return replace(head, headers=headers, body=self._message.getvalue())


def is_grpc(request: Request) -> bool:
    """Return True if the request is a gRPC call."""
    return request.method == "POST" and _read_media_type(request).partition("+")[0] == CONTENT_TYPE


def read_timeout_s(request: Request) -> float:
    """Return how long the client waits for the reply, which may be infinite. Raises BadRequest."""
    if (text := request.headers.get("grpc-timeout")) is None:
        return float("inf")
    if (found := _TIMEOUT.fullmatch(text)) is None:
        raise BadRequest("grpc-timeout must be a number and a unit, as in 10S")
    return int(found[1]) * _UNIT_SECONDS[found[2]]


def encode_message(message: bytes) -> bytes:
    """Return the body that consists of one uncompressed message."""
    return b"\0" + len(message).to_bytes(PREFIX_BYTES - 1) + message


def encode_status_headers(code: Code, message: str = "", *, retry_after_s: int | None = None) -> str:
    """Return the header lines that tell the outcome of a call. ``retry_after_s`` is sent as a ``RetryInfo``."""
    lines = f"grpc-status: {code.value}\r\n"
    text = message.encode(errors="replace")[:GRPC_STATUS_BYTES_MAX].decode(errors="ignore").strip()
    if text:
        lines += f"grpc-message: {quote(text, safe=_UNESCAPED)}\r\n"
    if retry_after_s is not None:
        retry_info = encode_bytes_field(1, encode_integer_field(1, retry_after_s))
        detail = encode_bytes_field(1, b"type.googleapis.com/google.rpc.RetryInfo") + encode_bytes_field(2, retry_info)
        status = encode_integer_field(1, code) + encode_bytes_field(2, text.encode()) + encode_bytes_field(3, detail)
        lines += f"grpc-status-details-bin: {base64.b64encode(status).decode().rstrip('=')}\r\n"
    return lines


def _read_media_type(request: Request) -> str:
    return request.headers.get("content-type", "").partition(";")[0].strip().lower()
