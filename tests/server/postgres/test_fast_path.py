"""Tests what the fast path handles, and what it must leave to the connection's task."""

from __future__ import annotations

import socket
import struct

import trio

from cratepy.limits import KIB
from cratepy.protocols.postgres.decoder import FrontendDecoder
from cratepy.server.net.sockets import ClientSocket, make_poll
from cratepy.server.postgres.fast_path import ExtendedFastPath
from cratepy.statements.client_memory import ClientMemory
from cratepy.statements.session.session import Session
from tests.server.fakes import Fakes


def _query(chars: int) -> bytes:
    text = b"SELECT '" + b"x" * chars + b"'\0"
    return b"Q" + struct.pack(">i", 4 + len(text)) + text


def test_unread_bytes_wake_the_task() -> None:
    """Epoll reports new data only once, so bytes beyond the first read would otherwise wait forever."""

    async def run() -> None:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            ours.setblocking(False)
            theirs.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 512 * KIB)
            client = ClientSocket(ours, make_poll(), ClientMemory())
            session = Session(Fakes().services(), user="crate", aborts_transactions=True)
            fast_path = ExtendedFastPath(
                client, FrontendDecoder(), session, statements={}, portals={}, is_free=lambda: True
            )
            frame = _query(100 * KIB)
            theirs.sendall(frame[: 10 * KIB])
            assert fast_path.on_readable(), "half a message that came whole: the next bytes will be told of"
            theirs.sendall(frame[10 * KIB :])
            assert not fast_path.on_readable()
            client.close()

    trio.run(run)
