"""Defines the network interface under all connections between nodes, and its TCP implementation.

Tests replace it with a simulated network. A TCP stream's ``send``, ``sendmsg`` and ``recv`` are the socket's own bound
methods, without a wrapper, because they are called for every message.
"""

from __future__ import annotations

import contextlib
import errno
import socket
from collections.abc import Sequence
from functools import partial
from typing import Protocol

import trio

from cratepy.cluster.transport.acceptor import Acceptor
from cratepy.resources.peer_users import is_own_user
from cratepy.runtime import portability

Address = tuple[str, int]


class ByteStream(Protocol):
    """A non-blocking connection. Only the two ``wait_`` methods block, and closing the stream wakes their callers."""

    def send(self, data: memoryview, /) -> int:
        """Write as much as the kernel accepts and return the byte count.

        Raise BlockingIOError if it accepts nothing, or OSError if the connection is broken.
        """

    def sendmsg(self, buffers: list[memoryview], /) -> int:
        """Write several buffers in order, like :meth:`send`, and return the byte count."""

    def recv(self, size: int, /) -> bytes:
        """Return up to ``size`` received bytes, or no bytes once the peer has closed.

        Raise the same errors as :meth:`send`.
        """

    async def wait_readable(self) -> None: ...

    async def wait_writable(self) -> None: ...

    def detect_silence(self, timeout_s: float) -> None:
        """Make the connection fail if sent bytes stay unacknowledged for ``timeout_s`` seconds."""

    def close(self) -> None: ...


class Listener(Protocol):
    """A listening port that accepts connections."""

    @property
    def port(self) -> int:
        """Return the port on which this listener accepts connections."""

    async def accept(self) -> ByteStream:
        """Wait for the next connection and return it. Connections that fail to be accepted are skipped."""

    def close(self) -> None: ...


class Network(Protocol):
    """Opens outgoing connections and listens for incoming ones."""

    def listen(self, host: str, ports: Sequence[int]) -> Listener:
        """Listen on the first free port of ``ports``. Raise OSError on failure."""

    async def connect(self, address: Address) -> ByteStream:
        """Open a connection to the address. Raise OSError on failure."""

    async def resolve(self, host: str) -> Sequence[str]:
        """Return all IP addresses of a host name. Raise OSError on failure."""

    async def admits(self, stream: ByteStream) -> bool:
        """Return True if the program at the other end may be a node. It must have accepted the connection already."""


class TcpStream:
    """A `ByteStream` over a connected socket, which it owns."""

    __slots__ = ("_socket", "recv", "send", "sendmsg", "wait_readable", "wait_writable")

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        _enable_tcp_option(sock, socket.IPPROTO_TCP, socket.TCP_NODELAY)
        self._socket = sock
        self.send = sock.send
        self.sendmsg = sock.sendmsg
        self.recv = sock.recv
        self.wait_readable = partial(trio.lowlevel.wait_readable, sock)
        self.wait_writable = partial(trio.lowlevel.wait_writable, sock)

    def detect_silence(self, timeout_s: float) -> None:
        """Enable TCP keepalive, and make the connection fail when data stays unacknowledged for ``timeout_s``."""
        if _is_tcp(self._socket):
            portability.limit_unacknowledged_time(self._socket, timeout_s)
        _enable_tcp_option(self._socket, socket.SOL_SOCKET, socket.SO_KEEPALIVE)

    async def is_own_user(self) -> bool:
        return await is_own_user(self._socket)

    def close(self) -> None:
        trio.lowlevel.notify_closing(self._socket)
        self._socket.close()


class TcpListener:
    """A `Listener` over a listening TCP socket."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._acceptor = Acceptor(listener)
        self.port: int = listener.getsockname()[1]

    async def accept(self) -> TcpStream:
        return TcpStream(await self._acceptor.accept())

    def close(self) -> None:
        self._listener.close()


class TcpNetwork:
    """The `Network` that uses the operating system's TCP sockets.

    With ``is_own_user_only``, it admits only programs of this system user and of root on this machine.
    """

    def __init__(self, *, is_own_user_only: bool = False) -> None:
        self._is_own_user_only = is_own_user_only

    def listen(self, host: str, ports: Sequence[int]) -> TcpListener:
        """Listen on the first free port of ``ports``. Raise OSError if all are taken."""
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        for port in ports:
            listener = socket.socket(family, socket.SOCK_STREAM)
            listener.setblocking(False)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                listener.bind((host, port))
                listener.listen(512)
            except OSError as error:
                listener.close()
                if error.errno != errno.EADDRINUSE:
                    raise
                continue
            return TcpListener(listener)
        tried = f"port {ports[0]} is" if len(ports) == 1 else f"ports {ports[0]}-{ports[-1]} are"
        raise OSError(errno.EADDRINUSE, f"no free transport port on {host}: {tried} taken (transport.port)")

    async def connect(self, address: Address) -> TcpStream:
        try:
            stream = await trio.open_tcp_stream(*address)
        except ValueError as error:  # a malformed host name, such as a..b
            raise socket.gaierror(socket.EAI_NONAME, f"not a host name: {error}") from error
        return TcpStream(socket.socket(fileno=stream.socket.detach()))

    async def resolve(self, host: str) -> list[str]:
        try:
            return [str(entry[4][0]) for entry in await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
        except ValueError as error:
            raise socket.gaierror(socket.EAI_NONAME, f"not a host name: {error}") from error

    async def admits(self, stream: ByteStream) -> bool:
        return not self._is_own_user_only or (isinstance(stream, TcpStream) and await stream.is_own_user())


def _enable_tcp_option(sock: socket.socket, level: int, option: int) -> None:
    """Enable an option of a TCP connection. macOS refuses that after a reset, which the next read then reports."""
    if _is_tcp(sock):
        with contextlib.suppress(OSError):
            sock.setsockopt(level, option, 1)


def _is_tcp(sock: socket.socket) -> bool:
    return sock.family in (socket.AF_INET, socket.AF_INET6)
