"""Tests the streams over the operating system's sockets."""

import errno
import socket
import struct

import pytest
import trio

from cratepy.cluster.transport.network import TcpNetwork
from cratepy.runtime import portability


def test_a_connection_that_was_reset_before_it_was_accepted_fails_only_when_it_is_read(monkeypatch):
    def refuse_as_macos_does(*_):
        raise OSError(errno.EINVAL, "Invalid argument")

    async def accept_and_read():
        listener = TcpNetwork().listen("127.0.0.1", [0])
        with socket.create_connection(("127.0.0.1", listener.port)) as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        monkeypatch.setattr(portability, "IS_LINUX", False)
        monkeypatch.setattr(socket.socket, "setsockopt", refuse_as_macos_does)
        stream = await listener.accept()
        stream.detect_silence(1)
        await stream.wait_readable()
        with pytest.raises(ConnectionResetError):
            stream.recv(1)
        stream.close()
        listener.close()

    trio.run(accept_and_read)
