"""The owner of a connection's other end is found for every kind of address, and never for a socket that is closed."""

import socket
import struct
import sys
from contextlib import contextmanager

import psutil
import pytest
import trio

from cratepy.resources import peer_users
from cratepy.resources.peer_users import is_own_user, is_own_user_blocking
from cratepy.runtime import portability


@pytest.fixture(autouse=True, params=["kernel", "kernel without sock_diag", "portable"])
def _way(request, monkeypatch):
    if request.param == "kernel":
        if sys.platform != "linux":
            pytest.skip("needs the calls that only Linux has")
        monkeypatch.setattr(portability, "IS_LINUX", True)
        monkeypatch.setattr(psutil, "pids", lambda: pytest.fail("the processes were searched"))
    elif request.param == "portable":
        monkeypatch.setattr(portability, "IS_LINUX", False)
    else:
        monkeypatch.setattr(peer_users, "_SOCK_DIAG_BY_FAMILY", 99)


@contextmanager
def _connection(listen_at="127.0.0.1", connect_to="127.0.0.1"):
    """Yield the two ends of a connection, the client's first."""
    is_ipv6 = ":" in listen_at
    try:
        family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
        listener = socket.create_server((listen_at, 0), family=family, dualstack_ipv6=is_ipv6)
        client = socket.create_connection((connect_to, listener.getsockname()[1]))
    except OSError, ValueError:
        if ":" not in listen_at + connect_to:
            raise
        pytest.skip("this machine has no IPv6")
    with listener, client, listener.accept()[0] as server:
        yield client, server


@pytest.mark.parametrize(
    "addresses",
    [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1"), ("::ffff:127.0.0.1", "127.0.0.1")],
)
def test_both_ends_recognize_their_own_user(addresses):
    with _connection(*addresses) as (client, server):
        assert trio.run(is_own_user, server)
        assert is_own_user_blocking(client)


def test_a_client_that_has_finished_sending_is_still_recognized():
    with _connection() as (client, server):
        client.shutdown(socket.SHUT_WR)
        assert is_own_user_blocking(server)


@pytest.mark.parametrize("is_reset", [False, True])
def test_a_closed_socket_has_no_owner_although_its_request_can_still_be_read(is_reset):
    with _connection() as (client, server):
        client.sendall(b"x")
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0))
        client.close()
        assert not trio.run(is_own_user, server)
