"""Tests which accepted sockets become clients."""

from __future__ import annotations

import select
import socket
import struct

from cratepy.server.net.sockets import make_poll, open_client
from cratepy.statements.client_memory import ClientMemory


def test_a_tcp_client_whose_address_cannot_be_read_is_not_served() -> None:
    """With an empty address, it would match the ``_local_`` rule that trusts the superuser."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with socket.create_connection(listener.getsockname()) as peer:
            accepted, _ = listener.accept()
            peer.sendall(b"GET / HTTP/1.1\r\n\r\n")
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # Close with a reset.
        with accepted:
            reset = select.poll()
            reset.register(accepted, select.POLLHUP)
            reset.poll()
            assert open_client(accepted, make_poll(), ClientMemory()) is None
            assert accepted.fileno() == -1
