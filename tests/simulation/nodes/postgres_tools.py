"""Lets a real program such as pg_dump or psql talk to a simulated node, without making the history unrepeatable.

The program connects to a Unix socket. The whole simulation stands still while it waits for the program's next message.
"""

from __future__ import annotations

import socket
import struct
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import BinaryIO, Final

from tests.simulation.nodes.protocol_clients import Refused
from tests.simulation.nodes.serving import Connection, ServingProcess

#: In real seconds.
_TIMEOUT_S: Final = 60.0
#: After a query, a sync or the end of COPY data, a client waits for ReadyForQuery or CopyInResponse.
_AWAIT_REPLY: Final = (b"Q", b"S", b"c", b"f")
_END_REPLY: Final = (b"Z", b"G")


async def run_tool(process: ServingProcess, command: Sequence[str], *, script: bytes = b"") -> bytes:
    """Run a program as the superuser with ``script`` as its input, and return its output. Raise Refused if it fails."""
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as listener:
        given, output, errors = (Path(directory) / name for name in ("input", "output", "errors"))
        given.write_bytes(script)
        listener.bind(f"{directory}/.s.PGSQL.5432")
        listener.listen()
        listener.settimeout(_TIMEOUT_S)
        arguments = [*command, f"--dbname=host={directory} port=5432 user=crate dbname=doc"]
        with given.open("rb") as stdin, output.open("wb") as stdout, errors.open("wb") as stderr:
            tool = subprocess.Popen(arguments, stdin=stdin, stdout=stdout, stderr=stderr)  # noqa: ASYNC220
        try:
            with listener.accept()[0] as client, closing(process.connect(process.postgres)) as connection:
                client.settimeout(_TIMEOUT_S)
                with client.makefile("rb") as requests:
                    await _relay(requests, client, connection)
            tool.wait(_TIMEOUT_S)
        finally:
            tool.kill()
            tool.wait()
        if tool.returncode:
            raise Refused(errors.read_text().splitlines()[-1])
        return output.read_bytes()


async def _relay(requests: BinaryIO, client: socket.socket, connection: Connection) -> None:
    """Pass the program's messages to the node and the replies back, until the program disconnects."""
    kind = b""  # The first message has none.
    while kind != b"X" and (head := requests.read(4)):
        connection.send(kind + head + requests.read(struct.unpack("!i", head)[0] - 4))
        if not kind or kind in _AWAIT_REPLY:
            client.sendall(await _receive_reply(connection))
        kind = requests.read(1)


async def _receive_reply(connection: Connection) -> bytes:
    data, offset = b"", 0
    while True:
        data += await connection.receive()
        while offset + 5 <= len(data):
            kind, size = struct.unpack_from("!ci", data, offset)
            if offset + 1 + size > len(data):
                break
            offset += 1 + size
            if kind in _END_REPLY:
                return data
