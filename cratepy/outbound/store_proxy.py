"""Runs a loopback HTTP proxy that enforces the policy for outgoing connections on the client of one object store.

The ``obstore`` library resolves names and follows redirects itself, and has no hook for either. A proxy is its only
setting that sees every connection (docs/architecture/clients.md#outgoing-connections). TLS is tunnelled, so the
library still verifies certificates. The proxy serves only the node's system user, because servers on this machine
take its connections for that user's.
"""

from __future__ import annotations

import contextlib
import re
import selectors
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Final
from urllib.parse import urlsplit

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.model.cluster.repositories import Authority
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.outbound.http_client import connect, receive_head
from cratepy.resources.peer_users import is_own_user_blocking

#: Connections that one object store has open through its proxy, and the bytes that the proxy copies at a time.
STORE_CONNECTIONS_MAX: Final = 256
STORE_RELAY_BYTES: Final = limits.MIB


class StoreProxy:
    """A proxy for one object store. It serves each connection on its own thread until `close` is called.

    The first request goes to the store's endpoint, which is checked with the authority ``named_by``. Any other
    destination comes from a redirect and is checked as if an ordinary user had named it.
    """

    def __init__(self, outside: ExternalAccessPolicy, named_by: Authority) -> None:
        self._outside, self._named_by = outside, named_by
        self._endpoint: tuple[str, int] | None = None
        self._slots = threading.Semaphore(STORE_CONNECTIONS_MAX)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._failure = ""
        self._is_denied = False
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, name="store-proxy", daemon=True).start()

    def close(self) -> None:
        """Stop accepting connections. Connections that are already open continue."""
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # This wakes the accepting thread, which closes the socket.

    def last_failure(self) -> str:
        """Return why the latest connection failed, or "" if it succeeded.

        The library itself reports only that a tunnel failed.
        """
        return self._failure

    def is_denied(self) -> bool:
        """Return True if the latest connection failed because the policy does not allow it."""
        return self._is_denied

    def _accept(self) -> None:
        """Accept connections until the proxy is closed, and serve each on its own thread while slots are free."""
        with self._listener, contextlib.suppress(OSError):
            while self._slots.acquire():
                client, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(client,), name="store-proxy", daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        """Proxy one client connection, then close it and release its slot."""
        # On an error the library sees a broken connection, and retries or reports it.
        try:
            with client, contextlib.suppress(OSError, ValueError):
                client.settimeout(limits.REMOTE_TIMEOUT_S)
                if is_own_user_blocking(client):
                    self._forward(client)
        finally:
            self._slots.release()

    def _forward(self, client: socket.socket) -> None:
        """Relay a request or CONNECT tunnel to its destination, or reply 403 or 502 if it is denied or unreachable."""
        head, body = receive_head(client)
        method, target, _ = head.decode("latin-1").split(" ", 2)
        is_tunnel = method == "CONNECT"
        parts = urlsplit(f"//{target}" if is_tunnel else target)
        destination = parts.hostname or "", parts.port or 80
        self._endpoint = self._endpoint or destination
        try:
            server = connect(
                *destination,
                outside=self._outside,
                named_by=self._named_by if destination == self._endpoint else "user",
                is_secure=is_tunnel,
                timeout_s=limits.REMOTE_TIMEOUT_S,
            )
        except (CrateError, OSError) as error:
            self._failure = error.message if isinstance(error, CrateError) else f"{parts.hostname}: {error}"
            # The library retries after 502 but not after 403.
            self._is_denied = isinstance(error, CrateError) and error.http_status < 500
            status = "403 Forbidden" if self._is_denied else "502 Bad Gateway"
            client.sendall(f"HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n".encode())
            return
        self._failure, self._is_denied = "", False
        with server:
            for connection in (client, server):
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if is_tunnel:
                client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                _relay(client, server, lambda: client.recv(STORE_RELAY_BYTES))
            else:
                requests = _rewrite_requests(client, f"{parts.scheme}://{parts.netloc}".encode("latin-1"), head, body)
                server.sendall(next(requests))
                _relay(client, server, lambda: next(requests))


def _rewrite_requests(client: socket.socket, origin: bytes, head: bytes, body: bytes) -> Iterator[bytes]:
    """Yield the bytes of the client's unencrypted requests, with each absolute URL rewritten to a path for the server.

    Everything after the first item is read from the socket on demand. This relies on the library giving every body a
    length, sending a request only after the previous reply, and using each connection for one origin.
    """
    while True:
        method, _, rest = head.partition(b" ")
        if not rest.startswith(origin + b"/"):
            raise ValueError("a connection to the proxy serves one origin")
        length = re.search(rb"\r\ncontent-length: *(\d+)", head, re.IGNORECASE)
        remaining = (int(length[1]) if length else 0) - len(body)
        yield b"".join((method, b" ", rest[len(origin) :], b"\r\n\r\n", body))
        while remaining > 0:
            body = client.recv(min(remaining, STORE_RELAY_BYTES))
            remaining -= len(body)
            yield body
        head, body = receive_head(client)


def _relay(client: socket.socket, server: socket.socket, read_client: Callable[[], bytes]) -> None:
    """Copy bytes in both directions until either side closes. The library closes connections that are idle or slow."""
    with selectors.PollSelector() as selector:
        selector.register(client, selectors.EVENT_READ, (read_client, server))
        selector.register(server, selectors.EVENT_READ, (lambda: server.recv(STORE_RELAY_BYTES), client))
        while True:
            for key, _ in selector.select():
                read, target = key.data
                data = read()
                if not data:
                    return
                target.sendall(data)
