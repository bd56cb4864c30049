"""Encodes the messages that the server sends. Formats: PostgreSQL docs, "Message Formats".

``ErrorResponse`` carries the severity twice (``S`` and ``V``), the SQLSTATE, the message and, if known, the position in
the statement. Unlike CrateDB, it has no stack trace in ``W``.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Final

from cratepy.errors import CrateError
from cratepy.model.catalog.dump_escapes import escape_for_dump
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.settings.client_encodings import Encoding
from cratepy.protocols.postgres.binary import to_result_type
from cratepy.protocols.postgres.styles import Styles, described_oid
from cratepy.types.data_types import DataType
from cratepy.types.pg_names import type_modifier
from cratepy.types.registry import definition_of

AUTHENTICATION_OK: Final = b"R\0\0\0\x08\0\0\0\0"
PARSE_COMPLETE: Final = b"1\0\0\0\x04"
BIND_COMPLETE: Final = b"2\0\0\0\x04"
CLOSE_COMPLETE: Final = b"3\0\0\0\x04"
NO_DATA: Final = b"n\0\0\0\x04"
COPY_DONE: Final = b"c\0\0\0\x04"
PORTAL_SUSPENDED: Final = b"s\0\0\0\x04"
EMPTY_QUERY_RESPONSE: Final = b"I\0\0\0\x04"
READY_FOR_QUERY: Final = {status: b"Z\0\0\0\x05" + status.encode() for status in "ITE"}
#: Major and minor version as in a StartupMessage.
_PROTOCOL_3_0: Final = 3 << 16
#: The replies to SSLRequest and GSSENCRequest: continue encrypted, or continue unencrypted.
ENCRYPTED: Final = b"S"
REFUSED: Final = b"N"


def _message(kind: bytes, payload: bytes) -> bytes:
    """Prefix a payload with its message type byte and length."""
    return kind + struct.pack(">i", len(payload) + 4) + payload


def _string(text: str, encoding: Encoding | None = None) -> bytes:
    """Encode a NUL-terminated string. A NUL within the text would end it early, so it is replaced by U+FFFD.

    A character that the client's encoding lacks becomes ``?``.
    """
    text = text.replace("\0", "\ufffd")
    return (text.encode("utf-8", "replace") if encoding is None else encoding.encode(text, "replace")) + b"\0"


def authentication_sasl(mechanisms: Sequence[str]) -> bytes:
    """Encode AuthenticationSASL, which asks the client to authenticate with one of the mechanisms."""
    return _message(b"R", struct.pack(">i", 10) + b"".join(name.encode() + b"\0" for name in mechanisms) + b"\0")


def authentication_sasl_continue(text: str) -> bytes:
    return _message(b"R", struct.pack(">i", 11) + text.encode())


def authentication_sasl_final(text: str) -> bytes:
    return _message(b"R", struct.pack(">i", 12) + text.encode())


def parameter_status(name: str, value: str, encoding: Encoding | None = None) -> bytes:
    return _message(b"S", _string(name) + _string(value, encoding))


def backend_key_data(process_id: int, secret: int) -> bytes:
    """Encode BackendKeyData, the key with which the client can later cancel a statement."""
    return b"K\0\0\0\x0c" + struct.pack(">ii", process_id, secret)


def negotiate_protocol_version(unrecognized: Sequence[str]) -> bytes:
    """Encode NegotiateProtocolVersion, which selects protocol 3.0 and lists the client's unrecognized options.

    Both the major and the minor version are sent. libpq takes a bare minor version for a protocol before 3.0 and
    disconnects.
    """
    names = b"".join(name.encode() + b"\0" for name in unrecognized)
    return _message(b"v", struct.pack(">ii", _PROTOCOL_3_0, len(unrecognized)) + names)


def command_complete(tag: str) -> bytes:
    data = tag.encode()
    return b"C" + struct.pack(">i", len(data) + 5) + data + b"\0"


def parameter_description(type_oids: Sequence[int]) -> bytes:
    return _message(b"t", struct.pack(f">H{len(type_oids)}I", len(type_oids), *type_oids))


def row_description(
    columns: Sequence[OutputColumn], formats: Sequence[int] = (), styles: Styles | None = None
) -> bytes:
    """Encode RowDescription. ``formats`` are as in Bind: none for all text, one for all columns, or one per column.

    Raise UntranslatableCharacter if the client's encoding lacks a character of a name.
    """
    parts = [struct.pack(">H", len(columns))]
    codes = column_formats(formats, len(columns))
    for column, code in zip(columns, codes, strict=True):
        is_escaped = styles is not None and styles.is_dump
        name = escape_for_dump(column.name.encode()) + b"\0" if is_escaped else _string(column.name)
        parts.append(name if styles is None or styles.encoding is None else styles.encoding.from_utf8(name))
        length = _type_length(column.type)
        oid = described_oid(to_result_type(column.type), styles)
        parts.append(struct.pack(">IHIhih", *column.origin, oid, length, type_modifier(column.type), code))
    return _message(b"T", b"".join(parts))


def column_formats(formats: Sequence[int], count: int) -> tuple[int, ...]:
    """Expand the format codes of a Bind (0 for text, 1 for binary) to one for each of ``count`` columns.

    No code means text for all, and a single code applies to all. Several codes are returned as they are, without
    checking their number.
    """
    if not formats:
        return (0,) * count
    if len(formats) == 1:
        return (formats[0],) * count
    return tuple(formats)


def _type_length(data_type: DataType) -> int:
    """Return PostgreSQL's ``typlen`` for the type: its size in bytes, or negative if that varies."""
    return definition_of(data_type).postgres.length


def copy_response(kind: bytes, formats: Sequence[int]) -> bytes:
    """Encode CopyInResponse (``kind`` G) or CopyOutResponse (H) with the format of each column."""
    return _message(kind, struct.pack(f">bH{len(formats)}h", max(formats, default=0), len(formats), *formats))


def error_response(
    error: CrateError, *, severity: str = "ERROR", names: Mapping[str, str] = {}, encoding: Encoding | None = None
) -> bytes:
    """Encode ErrorResponse. ``names`` are the objects that the error is about, by the letters of their fields."""
    about = b"".join(_string(letter + name, encoding) for letter, name in names.items())
    if error.detail is not None:
        about += _string("D" + error.detail, encoding)
    return _message(
        b"E", _fields(severity, error.sqlstate, error.message, error.position, encoding)[:-1] + about + b"\0"
    )


def notice_response(
    message: str, *, severity: str = "NOTICE", sqlstate: str = "00000", encoding: Encoding | None = None
) -> bytes:
    return _message(b"N", _fields(severity, sqlstate, message, None, encoding))


def _fields(severity: str, sqlstate: str, message: str, position: int | None, encoding: Encoding | None) -> bytes:
    """Encode the fields of an ErrorResponse or a NoticeResponse."""
    fields = [f"S{severity}", f"V{severity}", f"C{sqlstate}", f"M{message}"]
    if position is not None:
        fields.append(f"P{position}")
    return b"".join(_string(field, encoding) for field in fields) + b"\0"
