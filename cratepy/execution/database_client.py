"""A connection to another database that speaks PostgreSQL's protocol: a foreign server or a publisher.

It sends only what its caller gives it: no queries of its own, and no password, certificate or host from the node's
environment. Decision 0032 says why this is not a driver from a library.
"""

from __future__ import annotations

import contextlib
import os
import ssl
import struct
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import field
from pathlib import Path
from typing import Final

import trio

from cratepy import limits
from cratepy.protocols.postgres import client
from cratepy.protocols.postgres.client import ResultColumn, ServerError
from cratepy.records import dataclass

#: What a connection raises. Whatever answers at the address may answer anything.
FAILURES: Final = (
    ServerError,
    OSError,
    ValueError,
    IndexError,
    struct.error,
    trio.BrokenResourceError,
    trio.ClosedResourceError,
    trio.TooSlowError,
)
_SSL_MODES: Final = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
#: More received bytes than this are split into messages on a worker thread.
_INLINE_BYTES_MAX: Final = 16 * limits.KIB


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseAddress:
    host: str
    port: int
    database: str
    user: str
    password: str = field(repr=False)
    sslmode: str


async def connect(address: DatabaseAddress, resolve: Callable[[str], list[str]]) -> DatabaseConnection:
    """Connect and log in. ``resolve`` applies the policy for outgoing connections. The caller sets the deadline."""
    if address.sslmode not in _SSL_MODES:
        raise ValueError(f"sslmode must be one of {', '.join(_SSL_MODES)}")
    *others, last = await trio.to_thread.run_sync(resolve, address.host, abandon_on_cancel=True)
    for ip in others:
        with contextlib.suppress(OSError):  # The error of the last address is reported.
            return await _connect_to(ip, address)
    return await _connect_to(last, address)


async def _connect_to(ip: str, address: DatabaseAddress, *, asks_for_tls: bool = True) -> DatabaseConnection:
    connection = DatabaseConnection(await trio.open_tcp_stream(ip, address.port))
    is_encrypted = False
    try:
        is_encrypted = asks_for_tls and address.sslmode != "disable" and await connection.start_tls(address)
        await connection.log_in(address)
    except BaseException as error:
        connection.close()
        # As in libpq, a server that refuses this client with TLS is tried without.
        is_refused = isinstance(error, ServerError) and error.sqlstate == "28000"
        if is_refused and is_encrypted and address.sslmode in ("allow", "prefer"):
            with contextlib.suppress(*FAILURES):
                return await _connect_to(ip, address, asks_for_tls=False)
        raise
    return connection


class DatabaseConnection:
    """Runs one statement at a time. After any failure or cancellation it can only be closed."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._socket = stream.socket
        self._stream: trio.abc.Stream = stream
        self._peer = stream.socket.getpeername()
        self._received = bytearray()
        self._messages: deque[tuple[bytes, bytes]] = deque()
        self._backend_key = b""
        self._is_running = False
        #: Whether the server is CrateDB or cratepy, which have neither transactions nor infinite dates.
        self.is_crate = False

    async def start_tls(self, address: DatabaseAddress) -> bool:
        """Encrypt the connection if the server can, and return whether it is encrypted."""
        await self._stream.send_all(client.SSL_REQUEST)
        if await self._stream.receive_some(1) != b"S":
            if address.sslmode in ("allow", "prefer"):
                return False
            raise ConnectionError("the server has refused the SSL request")
        context = await trio.to_thread.run_sync(_tls_context, address.sslmode)
        self._stream = trio.SSLStream(self._stream, context, server_hostname=address.host, https_compatible=True)
        try:
            await self._stream.do_handshake()
        except trio.BrokenResourceError as error:
            raise ConnectionError(f"TLS failed: {error.__cause__ or error}") from error
        return True

    async def log_in(self, address: DatabaseAddress) -> None:
        settings = {"application_name": "cratepy", "client_encoding": "UTF8", "timezone": "UTC", "datestyle": "ISO"}
        await self._send(client.encode_startup({"user": address.user, "database": address.database, **settings}))
        login = client.Login(address.user, address.password)
        while self._is_running:
            kind, payload = await self._next_message()
            if kind == b"R" and (reply := await trio.to_thread.run_sync(login.answer, payload, abandon_on_cancel=True)):
                await self._stream.send_all(reply)
            elif kind == b"K":
                self._backend_key = payload
            elif kind == b"S" and payload.startswith(b"crate_version\0"):
                self.is_crate = True

    async def describe(self, sql: str, parameter_oids: Sequence[int] = ()) -> list[ResultColumn]:
        await self._send(client.encode_describe(sql, parameter_oids))
        columns = []
        while self._is_running:
            kind, payload = await self._next_message()
            if kind == b"T":
                columns = client.decode_description(payload)
        return columns

    async def start(
        self, sql: str, parameters: Sequence[tuple[int, bytes | None]] = (), are_binary: Sequence[bool] = ()
    ) -> None:
        """Begin a statement, as :func:`client.encode_run` describes it. Read its rows with :meth:`next_rows`."""
        await self._send(client.encode_run(sql, parameters, are_binary))

    async def next_rows(self) -> list[bytes]:
        """Return the payloads of the next DataRow messages, bounded in number and size. None are left if it is empty."""
        rows: list[bytes] = []
        size = 0
        while self._is_running and len(rows) < limits.FOREIGN_BATCH_ROWS and size < limits.FOREIGN_BATCH_BYTES:
            messages = self._messages
            kind, payload = messages.popleft() if messages and messages[0][0] == b"D" else await self._next_message()
            if kind == b"D":
                rows.append(payload)
                size += len(payload)
        return rows

    async def fetch(self, sql: str, *texts: str) -> list[bytes]:
        """Run a statement with text parameters and a small result. Return its rows, whose values are in text format."""
        await self.start(sql, [(1043, text.encode()) for text in texts])
        rows: list[bytes] = []
        size = 0
        while more := await self.next_rows():
            rows += more
            size += sum(map(len, more))
            if size > limits.FOREIGN_MESSAGE_BYTES_MAX:
                raise ValueError(f"the answer has more than {limits.FOREIGN_MESSAGE_BYTES_MAX} bytes")
        return rows

    def close(self) -> None:
        self._socket.close()

    async def aclose(self) -> None:
        """Close the connection, and ask the server to cancel a statement that still runs there."""
        with trio.move_on_after(limits.CONNECTION_LINGER_S, shield=True), contextlib.suppress(*FAILURES):
            if not self._is_running:
                await self._stream.send_all(b"X\0\0\0\4")
            elif self._backend_key:
                async with await trio.open_tcp_stream(*self._peer[:2]) as stream:
                    await stream.send_all(client.encode_cancel(self._backend_key))
        self.close()

    async def _send(self, data: bytes) -> None:
        self._is_running = True
        await self._stream.send_all(data)

    async def _next_message(self) -> tuple[bytes, bytes]:
        while not self._messages:
            data = await self._stream.receive_some(limits.MIB)
            if not data:
                raise ConnectionError("the server has closed the connection")
            self._received += data
            self._messages.extend(
                client.take_messages(self._received)
                if len(data) <= _INLINE_BYTES_MAX
                else await trio.to_thread.run_sync(client.take_messages, self._received)
            )
        kind, payload = self._messages.popleft()
        if kind in (b"Z", b"E"):
            self._is_running = False
        if kind == b"E":
            raise ServerError(payload)
        return kind, payload


def _tls_context(sslmode: str) -> ssl.SSLContext:
    """The authorities are those of libpq's root certificate file, and for ``verify-full`` the system's too."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = sslmode == "verify-full"
    if not sslmode.startswith("verify"):
        context.verify_mode = ssl.CERT_NONE
        return context
    authorities = Path(os.environ.get("PGSSLROOTCERT") or os.path.expanduser("~/.postgresql/root.crt"))
    if sslmode == "verify-ca" or authorities.exists():
        context.load_verify_locations(authorities)
    if sslmode == "verify-full":
        context.load_default_certs()
    return context
