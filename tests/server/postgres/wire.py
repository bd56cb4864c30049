"""A PostgreSQL client that works with single messages."""

from __future__ import annotations

import socket
import struct

from tests.protocols.postgres.frames import STARTUP, frame


class Wire:
    """A raw protocol client that reads messages as (kind, payload)."""

    def __init__(self, port: int, *, startup: bytes | None = STARTUP) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=10)
        self.buffer = b""
        if startup is not None:
            self.socket.sendall(startup)
            self.greeting = self.until("Z")

    def send(self, *frames: bytes) -> None:
        self.socket.sendall(b"".join(frames))

    def message(self) -> tuple[str, bytes] | None:
        while len(self.buffer) < 5 or len(self.buffer) < 1 + struct.unpack_from(">i", self.buffer, 1)[0]:
            data = self.socket.recv(65536)
            if not data:
                return None
            self.buffer += data
        length = struct.unpack_from(">i", self.buffer, 1)[0]
        kind, payload = chr(self.buffer[0]), self.buffer[5 : 1 + length]
        self.buffer = self.buffer[1 + length :]
        return kind, payload

    def until(self, last: str) -> list[tuple[str, bytes]]:
        found = []
        while True:
            message = self.message()
            if message is None:
                return [*found, ("<closed>", b"")]
            found.append(message)
            if message[0] == last:
                return found

    def query(self, text: str) -> str:
        """Run a simple query and return a summary of the replies: their kinds, with command tags, SQLSTATEs and the
        status.
        """
        self.send(frame(b"Q", text.encode() + b"\0"))
        return self.kinds()

    def kinds(self) -> str:
        return " ".join(shown(kind, payload) for kind, payload in self.until("Z"))


def shown(kind: str, payload: bytes) -> str:
    if kind == "C":
        return f"C({payload[:-1].decode()})"
    if kind == "E":
        return f"E({sqlstate(payload)})"
    return f"Z{payload.decode()}" if kind == "Z" else kind


def sqlstate(payload: bytes) -> str:
    return next(field[1:] for field in payload.decode().split("\0") if field[:1] == "C")


def parse(text: str, name: str = "s", oids: tuple[int, ...] = ()) -> bytes:
    body = name.encode() + b"\0" + text.encode() + b"\0" + struct.pack(f">H{len(oids)}I", len(oids), *oids)
    return frame(b"P", body)


def plain_bind(statement: str = "s", portal: str = "", values: tuple[bytes, ...] = ()) -> bytes:
    body = f"{portal}\0{statement}\0".encode() + struct.pack(">HH", 0, len(values))
    for value in values:
        body += struct.pack(">i", len(value)) + value
    return frame(b"B", body + b"\0\0")


def execute(portal: str = "", limit: int = 0) -> bytes:
    return frame(b"E", portal.encode() + b"\0" + struct.pack(">i", limit))


SYNC = frame(b"S")
