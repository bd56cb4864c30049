"""The client's side of PostgreSQL's protocol, without IO: for foreign servers and publishers.

Source: PostgreSQL's documentation, "Frontend/Backend Protocol", and RFC 5802 and 7677 for SCRAM. Bytes that break the
protocol raise ValueError, IndexError or ``struct.error``.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
import struct
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from cratepy import limits
from cratepy.model.passwords import MECHANISM, salt_password

SSL_REQUEST: Final = struct.pack(">ii", 8, 80877103)
_HEAD_AT: Final = struct.Struct(">ci").unpack_from
_SIZE_AT: Final = struct.Struct(">i").unpack_from


class ServerError(Exception):
    """An ErrorResponse of the server."""

    def __init__(self, payload: bytes) -> None:
        fields = {field[:1]: field[1:].decode(errors="replace") for field in payload.split(b"\0")}
        super().__init__(fields.get(b"M", "an error without a message"))
        self.sqlstate = fields.get(b"C", "")


class ResultColumn(NamedTuple):
    oid: int
    #: The type's length or precision in PostgreSQL's encoding, or -1.
    modifier: int


def encode_startup(parameters: Mapping[str, str]) -> bytes:
    return _encode(
        b"", struct.pack(">hh", 3, 0) + b"".join(_text(part) for pair in parameters.items() for part in pair), b"\0"
    )


def encode_cancel(backend_key: bytes) -> bytes:
    return _encode(b"", struct.pack(">i", 80877102), backend_key)


def encode_describe(sql: str, parameter_oids: Sequence[int]) -> bytes:
    """Return the messages that ask for the result columns of a statement without running it."""
    return _encode_parse(sql, parameter_oids) + _encode(b"D", b"S\0") + _encode(b"S")


def encode_run(sql: str, parameters: Sequence[tuple[int, bytes | None]], are_binary: Sequence[bool]) -> bytes:
    """Return the messages that run a statement with binary parameters, each with the oid of its type.

    ``are_binary`` has the format of each result column, or nothing for text. No row limit is set, because CrateDB
    loses a suspended portal outside of BEGIN. A client that stops reading holds the server back through TCP.
    """
    values = b"".join(
        struct.pack(">i", -1) if value is None else struct.pack(">i", len(value)) + value for _, value in parameters
    )
    count = struct.pack(">H", len(parameters))
    formats = struct.pack(f">H{len(are_binary)}h", len(are_binary), *are_binary)
    bind = _encode(b"B", b"\0\0", count, b"\0\1" * len(parameters), count, values, formats)
    return _encode_parse(sql, [oid for oid, _ in parameters]) + bind + _encode(b"E", b"\0" * 5) + _encode(b"S")


def take_messages(received: bytearray) -> list[tuple[bytes, bytes]]:
    """Remove the complete messages from the start of the buffer, and return the kind and the payload of each."""
    messages, position, end = [], 0, len(received)
    with memoryview(received) as view:
        while position + 5 <= end:
            kind, size = _HEAD_AT(view, position)
            if not 4 <= size <= limits.FOREIGN_MESSAGE_BYTES_MAX:
                raise ValueError("the server does not speak PostgreSQL's protocol, or its message is too long")
            following = position + 1 + size
            if following > end:
                break
            messages.append((kind, view[position + 5 : following].tobytes()))
            position = following
    del received[:position]
    return messages


def decode_description(payload: bytes) -> list[ResultColumn]:
    columns, position = [], 2
    while position < len(payload):
        position = payload.index(b"\0", position) + 1
        columns.append(ResultColumn(*struct.unpack_from(">6xI2xi", payload, position)))
        position += 18
    return columns


def decode_rows(rows: Sequence[bytes], width: int) -> list[list[bytes | None]]:
    """Return the values of DataRow payloads, column by column."""
    columns: list[list[bytes | None]] = [[] for _ in range(width)]
    appends = [column.append for column in columns]
    for row in rows:
        position = 2
        for append in appends:
            (size,) = _SIZE_AT(row, position)
            position += 4
            if size < 0:
                append(None)
            else:
                append(row[position : position + size])
                position += size
        if position != len(row):
            raise ValueError("a row does not have the columns that the server has described")
    return columns


class Login:
    """Answers a server's authentication requests with a password: in clear, as MD5, or by SCRAM-SHA-256."""

    def __init__(self, user: str, password: str) -> None:
        self._user, self._password = user, password
        self._nonce = secrets.token_urlsafe(18)
        #: What the server still has to show, to prove that it knows the password too.
        self._server_proof: bytes | None = None

    def answer(self, request: bytes) -> bytes:
        """Return the reply to an Authentication message, which may be empty. Hashes for some milliseconds."""
        (code,), data = _SIZE_AT(request), request[4:]
        if code == 0 and self._server_proof is None:
            return b""
        if code == 3:
            return _encode(b"p", _text(self._password))
        if code == 5:
            stored = hashlib.md5((self._password + self._user).encode()).hexdigest()
            return _encode(b"p", _text("md5" + hashlib.md5(stored.encode() + data).hexdigest()))
        if code == 10 and MECHANISM.encode() in data.split(b"\0"):
            first = f"n,,n=,r={self._nonce}".encode()
            return _encode(b"p", _text(MECHANISM), struct.pack(">i", len(first)), first)
        if code == 11:
            return _encode(b"p", self._prove(data.decode()))
        if code == 12 and hmac.compare_digest(data, self._server_proof or b"none"):
            self._server_proof = None
            return b""
        if code in (0, 12):
            raise ValueError("the server does not know the password")
        raise ValueError(f"the server asks for authentication method {code}, which is not supported")

    def _prove(self, challenge: str) -> bytes:
        fields = {field[:1]: field[2:] for field in challenge.split(",")}
        nonce, iterations = fields.get("r", ""), int(fields.get("i", 0))
        if not nonce.startswith(self._nonce) or not 0 < iterations <= limits.FOREIGN_SCRAM_ITERATIONS_MAX:
            raise ValueError("the server's SCRAM challenge is not valid")
        salted = salt_password(self._password, base64.b64decode(fields.get("s", "")), iterations)
        final = f"c=biws,r={nonce}".encode()
        signed = f"n=,r={self._nonce},{challenge},".encode() + final
        client_key, server_key = (hmac.digest(salted, name, "sha256") for name in (b"Client Key", b"Server Key"))
        signature = hmac.digest(hashlib.sha256(client_key).digest(), signed, "sha256")
        self._server_proof = b"v=" + base64.b64encode(hmac.digest(server_key, signed, "sha256"))
        return final + b",p=" + base64.b64encode(bytes(a ^ b for a, b in zip(client_key, signature, strict=True)))


def _encode_parse(sql: str, oids: Sequence[int]) -> bytes:
    return _encode(b"P", b"\0", _text(sql), struct.pack(f">H{len(oids)}I", len(oids), *oids))


def _encode(kind: bytes, *parts: bytes) -> bytes:
    return b"".join((kind, struct.pack(">i", 4 + sum(map(len, parts))), *parts))


def _text(text: str) -> bytes:
    if "\0" in text:
        raise ValueError("a name or a password contains a zero byte")
    return text.encode() + b"\0"
