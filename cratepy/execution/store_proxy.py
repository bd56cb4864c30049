"""An HTTP proxy on loopback that applies the policy for outgoing connections to one object store.

The library ``obstore`` resolves names and follows redirects itself, and has no hook for either. Its only setting that
sees every connection is a proxy (decision 0032). TLS passes through as a tunnel, so the library still checks
certificates. The proxy gives a process of this machine nothing that it could not reach directly.
"""

from __future__ import annotations

import contextlib
import selectors
import socket
import threading
from urllib.parse import urlsplit

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.outside import Outside
from cratepy.execution.web import connect, receive_head
from cratepy.model.repositories import Authority


class StoreProxy:
    """Serves until :meth:`close`, with one thread for each connection.

    A store's first request goes to its endpoint, which ``named_by`` has named. Every other destination comes from a
    redirect and is treated as if any user had named it.
    """

    def __init__(self, outside: Outside, named_by: Authority) -> None:
        self._outside, self._named_by = outside, named_by
        self._endpoint: tuple[str, int] | None = None
        self._slots = threading.Semaphore(limits.STORE_CONNECTIONS_MAX)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._failure = ""
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, name="store-proxy", daemon=True).start()

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # This wakes the accepting thread, which closes the socket.

    def failure(self) -> str:
        """Return why the latest connection was not made, or "". The library reports only that a tunnel failed."""
        return self._failure

    def _accept(self) -> None:
        with self._listener, contextlib.suppress(OSError):
            while self._slots.acquire():
                client, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(client,), name="store-proxy", daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        # The library sees a connection that has broken off, and retries or reports it.
        try:
            with client, contextlib.suppress(OSError, ValueError):
                client.settimeout(limits.REMOTE_TIMEOUT_S)
                self._forward(client)
        finally:
            self._slots.release()

    def _forward(self, client: socket.socket) -> None:
        head, body = receive_head(client)
        line, *headers = head.decode("latin-1").split("\r\n")
        method, target, version = line.split(" ")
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
            # The library retries the second status only.
            status = "403 Forbidden" if isinstance(error, CrateError) and error.http_status < 500 else "502 Bad Gateway"
            client.sendall(f"HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n".encode())
            return
        self._failure = ""
        with server:
            for one in (client, server):
                one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if is_tunnel:
                client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            else:
                # Only this request is rewritten for the server, so the connection has to end with it.
                path = target.removeprefix(f"{parts.scheme}://{parts.netloc}") or "/"
                lines = (f"{method} {path} {version}", *headers, "connection: close", "", "")
                server.sendall("\r\n".join(lines).encode("latin-1") + body)
            _relay(client, server)


def _relay(one: socket.socket, other: socket.socket) -> None:
    """Copy bytes in both directions until either side closes. The library closes connections that are idle or slow."""
    with selectors.PollSelector() as selector:
        selector.register(one, selectors.EVENT_READ, (one, other))
        selector.register(other, selectors.EVENT_READ, (other, one))
        while True:
            for key, _ in selector.select():
                source, target = key.data
                data = source.recv(limits.STORE_RELAY_BYTES)
                if not data:
                    return
                target.sendall(data)
