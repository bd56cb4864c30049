"""Walks the fields of an encoded protobuf message without building it. The source is protobuf's guide "Encoding".

This is far slower than the protobuf library. It serves where the library cannot: to split a large message, to predict
the memory of one, and to repair its strings.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.invalid_text import repair_utf8
from cratepy.telemetry.decoders.protobuf.encoding import encode_bytes_field

#: The protobuf library does not parse messages that are nested more deeply either.
PROTOBUF_DEPTH_MAX: Final = 100

LENGTH_DELIMITED: Final = 2
_FIXED_BYTES: Final = {1: 8, 5: 4}
_EIGHT_BYTE_TYPES: Final = (FieldDescriptor.TYPE_DOUBLE, FieldDescriptor.TYPE_FIXED64)
#: What a message, an element of a repeated field and a byte of a string take while they are parsed and converted.
_MESSAGE_BYTES, _ELEMENT_BYTES, _TEXT_FACTOR = 320, 120, 3


def walk_fields(data: memoryview) -> Iterator[tuple[int, int, int, int]]:
    """Yield the tag of each field, and the positions of its start, its content and its end. Raises DecodeError."""
    start, size = 0, len(data)
    try:
        while start < size:
            tag, content = data[start], start + 1
            if tag > 0x7F:
                tag, content = _read_varint(data, start)
            if tag & 7 == LENGTH_DELIMITED:
                if (length := data[content]) <= 0x7F:
                    content += 1
                elif (high := data[content + 1]) <= 0x7F:
                    length, content = length & 0x7F | high << 7, content + 2
                else:
                    length, content = _read_varint(data, content)
                end = content + length
            else:
                end = content + _FIXED_BYTES[tag & 7] if tag & 7 else _read_varint(data, content)[1]
            if end > size or tag < 8:
                break
            yield tag, start, content, end
            start = end
    except LookupError:
        pass
    if start < size:
        raise DecodeError("a field is damaged or cut off")


def _read_varint(data: memoryview, start: int) -> tuple[int, int]:
    """Return a variable-length integer and the position after it. Raises IndexError."""
    number = 0
    for index in range(10):
        number |= (data[start + index] & 0x7F) << 7 * index
        if data[start + index] <= 0x7F:
            return number, start + index + 1
    raise IndexError


def predict_bytes(data: memoryview, descriptor: Any, allowance: Allowance) -> int:
    """Return the memory that parsing and converting a message takes. Raises DecodeError, or like ``Allowance.take``."""
    pending, total = [(data, descriptor)], 0
    while pending:
        data, descriptor = pending.pop()
        fields = descriptor.fields_by_number
        for tag, start, content, end in walk_fields(data):
            field = fields.get(tag >> 3)
            if field is not None and field.message_type is not None and tag & 7 == LENGTH_DELIMITED:
                pending.append((data[content:end], field.message_type))
                size = _MESSAGE_BYTES
            elif field is None or not field.is_repeated or field.cpp_type == field.CPPTYPE_STRING:
                size = _TEXT_FACTOR * (end - start) + _ELEMENT_BYTES // 2
            else:
                size = _ELEMENT_BYTES * (1 + (end - content) // (8 if field.type in _EIGHT_BYTE_TYPES else 1))
            total += size
            allowance.check(total)  # This ends the walk as soon as the message is known to be too large.
    return total


def repair_strings(data: memoryview, descriptor: Any, allowance: Allowance, depth: int = 0) -> bytes:
    """Return a message whose strings are UTF-8. Raises DecodeError."""
    if depth > PROTOBUF_DEPTH_MAX:
        raise DecodeError(f"its values are nested more than {PROTOBUF_DEPTH_MAX} messages deep")
    repaired, fields = bytearray(), descriptor.fields_by_number
    for tag, start, content, end in walk_fields(data):
        field = fields.get(tag >> 3) if tag & 7 == LENGTH_DELIMITED else None
        if field is not None and field.message_type is not None:
            nested = repair_strings(data[content:end], field.message_type, allowance, depth + 1)
            repaired += encode_bytes_field(field.number, nested)
        elif field is not None and field.type == field.TYPE_STRING:
            repaired += encode_bytes_field(field.number, repair_utf8(bytes(data[content:end]), allowance))
        else:
            repaired += data[start:end]
    return bytes(repaired)


def has_foreign_fields(message: Any) -> bool:
    """Return True if a parsed message had a known field with another wire type, so it was some other kind of message.

    The library keeps such fields among the unknown ones.
    """
    unknown = UnknownFieldSet(message)
    return len(unknown) > 0 and any(field.field_number in message.DESCRIPTOR.fields_by_number for field in unknown)
