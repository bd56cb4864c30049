"""Speaks HTTP and the PostgreSQL protocol to a simulated node, as far as the histories need them."""

from __future__ import annotations

import base64
import json
import struct
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from tests.simulation.nodes.serving import ServingProcess


class Refused(Exception):
    """The node has answered with an error."""


class _Reader:
    """Buffers what a connection receives."""

    def __init__(self, receive: Any) -> None:
        self._receive = receive
        self._data = b""

    async def read(self, size: int) -> bytes:
        while len(self._data) < size:
            self._data += await self._receive()
        taken, self._data = self._data[:size], self._data[size:]
        return taken

    async def read_until(self, end: bytes) -> bytes:
        while end not in self._data:
            self._data += await self._receive()
        taken, _, self._data = self._data.partition(end)
        return taken


class HttpClient:
    """One HTTP connection of one user."""

    def __init__(self, process: ServingProcess, user: str) -> None:
        self.connection = process.connect(process.http)
        self._reader = _Reader(self.connection.receive)
        self._login = base64.b64encode(f"{user}:".encode()).decode()

    async def post(self, path: str, body: bytes, headers: Mapping[str, str]) -> bytes:
        """Return the body of the reply. Raise Refused for a status of 400 or more."""
        lines = {"Host": "127.0.0.1", "Authorization": f"Basic {self._login}", "Content-Length": len(body), **headers}
        head = f"POST {path} HTTP/1.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in lines.items())
        self.connection.send(head.encode() + b"\r\n" + body)
        first, *others = (await self._reader.read_until(b"\r\n\r\n")).decode().lower().split("\r\n")
        found = dict(line.split(": ", 1) for line in others)
        reply = await self._reader.read(int(found.get("content-length", 0)))
        while found.get("transfer-encoding") and (size := int(await self._reader.read_until(b"\r\n"), 16)) >= 0:
            reply += (await self._reader.read(size + 2))[:-2]
            if not size:
                break
        if (status := int(first.split()[1])) >= 400:
            raise Refused(f"{status} {reply.decode(errors='replace')}")
        return reply

    async def sql(self, statement: str, **arguments: Any) -> dict[str, Any]:
        """Return the reply of ``/_sql``. Raise Refused, also if an item of a bulk request has failed."""
        body = json.dumps({"stmt": statement, **arguments}).encode()
        reply = json.loads(await self.post("/_sql?types", body, {"Content-Type": "application/json"}))
        for item in reply.get("results", ()):
            if item["rowcount"] == -2:
                raise Refused(json.dumps(item.get("error")))
        return reply


@dataclass(slots=True)
class PostgresReply:
    """What a node has sent for one query."""

    rows: list[list[str | None]] = field(default_factory=list)
    copied: bytes = b""
    #: The last command tag, such as ``UPDATE 1``.
    tag: str = ""


class PostgresClient:
    """One connection of the PostgreSQL protocol. Call :meth:`log_in` first."""

    def __init__(self, process: ServingProcess) -> None:
        self.connection = process.connect(process.postgres)
        self._reader = _Reader(self.connection.receive)

    async def log_in(self, user: str) -> None:
        body = struct.pack("!i", 3 << 16) + f"user\0{user}\0database\0doc\0\0".encode()
        self.connection.send(struct.pack("!i", len(body) + 4) + body)
        await self._read_reply(b"")

    async def query(self, text: str, *, copy_data: bytes = b"") -> PostgresReply:
        """Run a simple query, which gets ``copy_data`` if it is a COPY FROM STDIN. Raise Refused."""
        self.connection.send(_encode(b"Q", text.encode() + b"\0"))
        return await self._read_reply(copy_data)

    async def execute(self, text: str, parameters: list[list[str | None]]) -> PostgresReply:
        """Prepare a statement, and run it once for each list of parameters in text format. Raise Refused."""
        messages = [_encode(b"P", b"\0" + text.encode() + b"\0\0\0")]
        for values in parameters:
            encoded = b"".join(
                struct.pack("!i", -1) if one is None else struct.pack("!i", len(one.encode())) + one.encode()
                for one in values
            )
            messages += _encode(b"B", struct.pack("!ih", 0, len(values)) + encoded + b"\0\0"), _encode(b"E", bytes(5))
        self.connection.send(b"".join(messages) + _encode(b"S", b""))
        return await self._read_reply(b"")

    async def _read_reply(self, copy_data: bytes) -> PostgresReply:
        reply, error = PostgresReply(), None
        while True:
            kind, size = struct.unpack("!ci", await self._reader.read(5))
            body = await self._reader.read(size - 4)
            match kind:
                case b"G":
                    self.connection.send(_encode(b"d", copy_data) + _encode(b"c", b""))
                case b"d":
                    reply.copied += body
                case b"C":
                    reply.tag = body[:-1].decode()
                case b"D":
                    reply.rows.append(_decode_row(body))
                case b"E":
                    fields = {one[:1]: one[1:].decode() for one in body.split(b"\0")}
                    error = Refused(f"{fields[b'C']} {fields[b'M']}")
                    if fields[b"S"] == "FATAL":
                        raise error
                case b"Z" if error is not None:
                    raise error
                case b"Z":
                    return reply


def _encode(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!i", len(body) + 4) + body


def _decode_row(body: bytes) -> list[str | None]:
    values: list[str | None] = []
    offset = 2
    while offset < len(body):
        (size,) = struct.unpack_from("!i", body, offset)
        values.append(None if size < 0 else body[offset + 4 : offset + 4 + size].decode())
        offset += 4 + max(size, 0)
    return values
