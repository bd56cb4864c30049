"""Encodes single fields of protobuf without the protobuf library, so that the event loop need not import it."""

from __future__ import annotations


def encode_bytes_field(number: int, value: bytes) -> bytes:
    """Return a field of protobuf that holds bytes, a string or a message."""
    return _encode_varint(number << 3 | 2) + _encode_varint(len(value)) + value


def encode_integer_field(number: int, value: int) -> bytes:
    """Return a field of protobuf that holds an integer that is not negative."""
    return _encode_varint(number << 3) + _encode_varint(value)


def _encode_varint(number: int) -> bytes:
    digits = [number >> shift & 0x7F for shift in range(0, number.bit_length() or 1, 7)]
    return bytes([*(digit | 0x80 for digit in digits[:-1]), digits[-1]])
