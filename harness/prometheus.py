"""Builds the messages of Prometheus' protocols, with an encoder of protobuf that is independent of the server's."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping
from typing import Final

import pyarrow as pa

HEADERS: Final = {"Content-Type": "application/x-protobuf", "Content-Encoding": "snappy"}
STALE: Final = struct.unpack("<d", (0x7FF0000000000002).to_bytes(8, "little"))[0]


def encode_varint(number: int) -> bytes:
    """Encode an integer. A negative one takes ten bytes."""
    number %= 2**64
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + encode_varint(number >> 7)


def zigzag(number: int) -> int:
    """Return the integer that stands for a value of the types sint32 and sint64."""
    return 2 * number if number >= 0 else -2 * number - 1


def encode_fields(*fields: tuple[int, int | float | str | bytes]) -> bytes:
    """Encode a message from the numbers and values of its fields. A nested message is given as bytes."""
    parts = []
    for number, value in fields:
        if isinstance(value, float):
            parts += encode_varint(number << 3 | 1), struct.pack("<d", value)
        elif isinstance(value, int):
            parts += encode_varint(number << 3), encode_varint(value)
        else:
            data = value.encode() if isinstance(value, str) else value
            parts += encode_varint(number << 3 | 2), encode_varint(len(data)), data
    return b"".join(parts)


def encode_labels(labels: Mapping[str, str] | Iterable[tuple[str, str]]) -> bytes:
    """Encode labels as field 1 of a message, in the given order."""
    pairs = labels.items() if isinstance(labels, Mapping) else labels
    return encode_fields(*((1, encode_fields((1, name), (2, value))) for name, value in pairs))


def encode_series(
    labels: Mapping[str, str] | Iterable[tuple[str, str]], samples: Iterable[tuple[int, float]] = (), more: bytes = b""
) -> bytes:
    """Encode a WriteRequest with one series, whose samples are (milliseconds, value). Requests can be concatenated."""
    points = encode_fields(*((2, encode_fields((1, float(value)), (2, time_ms))) for time_ms, value in samples))
    return encode_fields((1, encode_labels(labels) + points + more))


def encode_version_2(symbols: Iterable[str | bytes], *series: bytes) -> bytes:
    """Encode a request of remote write 2.0 from its symbols and its encoded series."""
    return encode_fields(*((4, symbol) for symbol in symbols), *((5, one) for one in series))


def encode_references(*indexes: int) -> bytes:
    """Encode the references to the names and values of labels as field 1 of a message of version 2.0."""
    return encode_fields((1, b"".join(map(encode_varint, indexes))))


def encode_query(start_ms: int, end_ms: int, matchers: Iterable[tuple[str, str, str]]) -> bytes:
    """Encode a ReadRequest with one query, whose matchers are (label, operator, value)."""
    operators = ("=", "!=", "=~", "!~")
    encoded = ((3, encode_fields((1, operators.index(sign)), (2, name), (3, value))) for name, sign, value in matchers)
    return encode_fields((1, encode_fields((1, start_ms), (2, end_ms), *encoded)))


def compress(message: bytes) -> bytes:
    return pa.compress(message, codec="snappy", asbytes=True)
