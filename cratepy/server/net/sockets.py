"""Provides listening sockets, buffered non-blocking client sockets, and the epoll set that watches them.

trio's SocketStream costs more than a small statement, so a connection uses its socket directly and waits only when it
would block. Writes are buffered and sent once per reply.

All sockets of a protocol are in one edge-triggered epoll set, so nothing is registered per wait, and one task waits for
that set (:class:`ClientPoll`). It wakes the tasks whose data has arrived, or lets a connection answer inline
(:attr:`ClientSocket.on_readable`). It also detects a client that disconnects while its statement runs (EPOLLRDHUP).
Systems without epoll use :mod:`~cratepy.server.net.portable_poll` instead.

Every byte of every route passes through :class:`ClientSocket`, so that is where requests and replies are entered in the
node's account (:mod:`~cratepy.statements.client_memory`).
"""

from __future__ import annotations

import contextlib
import errno
import logging
import select
import socket
import ssl
import struct
import sys
from collections.abc import Callable, Iterable
from itertools import accumulate
from typing import Final, Protocol

import trio

from cratepy import limits
from cratepy.cluster.transport.security import SecureChannel
from cratepy.errors import TooManyRequests
from cratepy.resources import machine
from cratepy.resources.peer_users import is_own_user
from cratepy.runtime import portability
from cratepy.server.net.portable_poll import PortablePoll
from cratepy.statements.client_memory import ClientMemory, Holding, Pace

_log = logging.getLogger(__name__)

#: The bytes at the start of a client's connection that are kept, to recognize a protocol that is not served.
CLIENT_FIRST_BYTES: Final = 16

_RECEIVE_BYTES: Final = 64 * limits.KIB
#: A refused body is discarded in few reads, because an overloaded node refuses many.
_DISCARD_BYTES: Final = limits.MIB
#: The most bytes that are joined or encrypted for one send.
_SEND_BYTES: Final = limits.MIB
#: The buffers of TLS never shrink, so they get one record at a time.
_TLS_RECORD_BYTES: Final = 16 * limits.KIB


def listen_on(host: str, ports: Iterable[int], *, is_shared: bool = False) -> socket.socket:
    """Return a listening socket on the first free port, or raise OSError if there is none.

    With ``is_shared`` (SO_REUSEPORT), a port also counts as free if other processes of the same system user are sharing
    it.
    """
    failure = OSError(errno.EINVAL, "no port was given")
    for port in ports:
        try:
            return _listen(host, port, is_shared=is_shared)
        except OSError as error:
            if error.errno not in (errno.EADDRINUSE, errno.EACCES):
                raise
            failure = error
    raise failure


def _listen(host: str, port: int, *, is_shared: bool) -> socket.socket:
    """Open a non-blocking listening socket, with SO_REUSEPORT if ``is_shared`` is set."""
    family, kind, protocol, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    listener = socket.socket(family, kind, protocol)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_shared:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        listener.setblocking(False)
        listener.bind(address)
        listener.listen(limits.CONNECTIONS_MAX)
    except OSError:
        listener.close()
        raise
    return listener


class ClientGone(Exception):
    """The client has closed its connection. This is an expected ending, which the connection's loop catches."""


def _peer_address(client: socket.socket) -> str:
    """Return the client's IP address, or an empty string for a Unix socket.

    Raise OSError if the address cannot be read. Such a client must not be served, because host-based authentication
    takes a client without an address to be local.
    """
    name = client.getpeername()
    return str(name[0]) if isinstance(name, tuple) else ""


def open_client(client: socket.socket, poll: ClientPoll, memory: ClientMemory) -> ClientSocket | None:
    """Configure and wrap an accepted socket.

    Close it and return None if it is already disconnected or the system is out of resources.
    """
    try:
        if client.family != socket.AF_UNIX:
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        return ClientSocket(client, poll, memory)
    except OSError as error:
        if error.errno != errno.ENOTCONN:  # Health checks often reset their connections at once.
            _log.warning("a client's connection could not be used: %s", error)
        client.close()
        return None


class ClientSocket:
    """One client's non-blocking socket, optionally with TLS.

    Writes are buffered until :meth:`flush`; :attr:`pending_bytes` is the buffered size.
    """

    def __init__(self, client: socket.socket, poll: ClientPoll, memory: ClientMemory) -> None:
        self.peer_address = _peer_address(client)
        own_name = client.getsockname()
        #: The port at which the client has arrived, or None for a Unix socket.
        self.local_port: int | None = own_name[1] if isinstance(own_name, tuple) else None
        #: True if the client got one of the file descriptors reserved for translogs and segments, so it must be
        #: refused.
        self.uses_reserved_descriptor = machine.is_reserved_descriptor(client.fileno())
        #: True if :meth:`check_system_user` has found that the client is run by neither this user nor root.
        self.is_other_user = False
        #: What the client has sent first, within TLS once that has begun.
        self.first_bytes = b""
        self.pending_bytes = 0
        #: True if :meth:`send_nowait` could not send everything, so :meth:`flush` has to be called.
        self.has_unsent_data = False
        #: True if the last read filled its buffer. More data may be waiting, which edge-triggered epoll will not
        #: report.
        self.may_have_more = False
        #: Called when data arrives while :meth:`receive` is waiting. It returns True if it handled the data; otherwise
        #: the waiting task is woken.
        self.on_readable: Callable[[], bool] | None = None
        #: True if the reply that is being made may still be refused for lack of memory, because its request only reads.
        self.may_refuse_reply = False
        self._pace = Pace()
        self.request_memory = Holding(memory.requests, self._pace)
        self._reply_memory = Holding(memory.replies, self._pace)
        self._is_evicted = False
        self._failure: Exception | None = None
        self._socket = client
        self._poll = poll
        self._write_buffer: list[bytes | memoryview] = []
        self._tls: SecureChannel | None = None
        #: Bytes that have left the write buffer but are not sent yet, and received bytes that are not delivered yet.
        self._unsent: bytes | memoryview = b""
        self._decrypted = b""
        self._waiting: trio.lowlevel.Task | None = None
        self._on_hangup: Callable[[], None] | None = None
        #: True once the client has closed its side of the connection, even if some of its data is still unread.
        self.is_hung_up = False
        #: How long the connection waited before it was first read. It is reset after the first request.
        self.delay_s = 0.0
        self._is_woken = False
        poll.add(client.fileno(), self.on_events)

    async def check_system_user(self) -> None:
        """Set :attr:`is_other_user`."""
        self.is_other_user = not await is_own_user(self._socket)

    def when_hung_up(self, callback: Callable[[], None] | None) -> None:
        """Set the callback for when the client closes its side of the connection, or remove it with None.

        It replaces any earlier callback. It is called once, and immediately if that has already happened.
        """
        self._on_hangup = callback
        if self.is_hung_up and callback is not None:
            callback()

    def on_events(self, is_hung_up: bool) -> None:
        """Handle new data or a disconnect: report the latter, and run the read callback or wake the waiting task."""
        if is_hung_up and not self.is_hung_up:
            self.is_hung_up = True
            if self._on_hangup is not None:
                self._on_hangup()
        if self._waiting is None:
            return
        if self.on_readable is None:
            self._reschedule()
            return
        try:
            if not self.on_readable():
                self.wake()
        except Exception as error:  # a bug must end only its connection, not the poll
            self.fail(error)

    def fail(self, error: Exception) -> None:
        """Pass an exception of a callback to the connection's task, whose :meth:`receive` raises it."""
        self._failure, self.on_readable = error, None
        self.wake()

    def wake(self) -> None:
        """Make a waiting :meth:`receive` return an empty result."""
        self._is_woken = self._waiting is not None
        self._reschedule()

    def _reschedule(self) -> None:
        """Wake the task that is waiting on this socket, if there is one."""
        task, self._waiting = self._waiting, None
        if task is not None:
            trio.lowlevel.reschedule(task)

    async def receive(self) -> bytes:
        """Wait for data and return it, decrypted if the connection uses TLS.

        The result is empty if :meth:`wake` interrupts the wait, or if :attr:`on_readable` left work for the task.
        Raises ClientGone at the end of the stream.
        """
        while self._failure is None:
            if (data := self.receive_nowait()) is not None:
                return data
            self._waiting = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._stop_waiting)
            is_woken, self._is_woken = self._is_woken, False
            if is_woken and self._failure is None:
                return b""
        failure, self._failure = self._failure, None
        raise failure

    async def starts_with(self, prefix: bytes) -> bool:
        """Wait until it is known whether the unread data starts with these bytes. The data stays unread."""
        data = b""
        while len(data) < len(prefix) and prefix.startswith(data):
            data += await self.receive()
        self._decrypted = data
        return data.startswith(prefix)

    async def receive_rest(self, *, present_bytes: int, wanted_bytes: int) -> bytes:
        """Like :meth:`receive`, for a request of ``wanted_bytes`` of which ``present_bytes`` have arrived.

        Nothing is read until the request has its memory, which it keeps until :meth:`end_request`. Raises
        TooManyRequests if it gets none, or if the client is too slow. The caller must then drop what it holds.
        """
        await self.request_memory.reserve(wanted_bytes, present_bytes=present_bytes)
        self._is_evicted = False
        self._pace.begin_wait(self._evict_sender)
        try:
            data = await self.receive()
        finally:
            self._pace.end_wait()
        if self._is_evicted and not data:
            self._pace.reset()
            raise TooManyRequests("The request arrived too slowly while others needed its memory. Send it again.")
        self._pace.advance(len(data) / wanted_bytes)
        return data

    def _evict_sender(self) -> None:
        self._is_evicted = True
        self.wake()

    def end_request(self) -> None:
        """Release the memory of the requests so far. The caller must have dropped its references to them."""
        self.delay_s = 0.0
        if self.request_memory.size_bytes:
            self.request_memory.hold(0)
            self._pace.reset()

    def _stop_waiting(self, _: object) -> trio.lowlevel.Abort:
        """Forget the waiting task when trio cancels its wait."""
        self._waiting = None
        return trio.lowlevel.Abort.SUCCEEDED

    async def start_tls(self, context: ssl.SSLContext, received: bytes = b"") -> None:
        """Perform the server's side of a TLS handshake.

        ``received`` holds any bytes of the client's hello that were already read. Raises ClientGone.
        """
        channel = SecureChannel(context, is_server=True)
        self.first_bytes = b"\0"  # A handshake that fails is not a sign of another protocol.
        try:
            reply, is_done = channel.handshake(received)
            while not is_done:
                if reply:
                    self.write(reply)
                    await self.flush()
                reply, is_done = channel.handshake(await self.receive())
            self.write(reply)
            await self.flush()
        except ssl.SSLError as error:
            self.write(channel.alert)
            await self.flush()
            raise ClientGone from error
        self._decrypted = channel.decrypt(b"")
        self._tls = channel
        self.first_bytes = b""

    @property
    def is_encrypted(self) -> bool:
        return self._tls is not None

    @property
    def alpn_protocol(self) -> str | None:
        """The protocol that was negotiated with ALPN, or None."""
        return None if self._tls is None else self._tls.protocol

    @property
    def certified_name(self) -> str | None:
        """The common name of the client's verified certificate, or None if it presented none."""
        return None if self._tls is None else self._tls.peer_name

    def receive_nowait(self) -> bytes | None:
        """Return the available data without waiting, or None if there is none. Raises ClientGone."""
        while True:
            if self._decrypted:
                data, self._decrypted = self._decrypted, b""
                self.first_bytes = self.first_bytes or data[:CLIENT_FIRST_BYTES]
                return data
            if not portability.IS_LINUX:
                self._poll.note_read(self._socket.fileno())
            try:
                data = self._socket.recv(_RECEIVE_BYTES)
            except BlockingIOError:
                return None
            except OSError as error:
                raise ClientGone from error
            if not data:
                raise ClientGone
            self.may_have_more = len(data) == _RECEIVE_BYTES
            if self._tls is None:
                self.first_bytes = self.first_bytes or data[:CLIENT_FIRST_BYTES]
                return data
            self._decrypt(self._tls, data)

    def _decrypt(self, channel: SecureChannel, data: bytes) -> None:
        """Decrypt received data into the read buffer.

        Any records that TLS has to send in response go out with the next reply.
        """
        try:
            self._decrypted = b"".join(
                [channel.decrypt(data[at : at + _TLS_RECORD_BYTES]) for at in range(0, len(data), _TLS_RECORD_BYTES)]
            )
        except ssl.SSLError as error:
            raise ClientGone from error
        if output := channel.take_pending_output():
            self._unsent = bytes(self._unsent) + output

    async def admit_reply(self, size_bytes: int, *, is_made: bool = True) -> None:
        """Wait until there is memory for a large reply, or for the first large part of one. It is held until a flush.

        This does nothing unless :attr:`may_refuse_reply` is set, which it clears. Raises TooManyRequests.
        """
        if self.may_refuse_reply and size_bytes > limits.SMALL_TRANSFER_BYTES:
            self.may_refuse_reply = False
            await self._reply_memory.reserve(size_bytes, present_bytes=size_bytes if is_made else 0)

    @property
    def is_congested(self) -> bool:
        """True if rows may be written only after :meth:`admit_reply`, and after a flush of those before them."""
        return self.pending_bytes >= limits.RESULT_CHUNK_BYTES or self._reply_memory.share.is_full

    def write(self, data: bytes | memoryview) -> None:
        """Append data to the write buffer. Nothing is sent until the buffer is flushed."""
        self._write_buffer.append(data)
        self.pending_bytes += len(data)

    def send_nowait(self) -> bool:
        """Send as much buffered data as the socket accepts without blocking.

        Return False if :meth:`flush` has to send the rest. Raises ClientGone.
        """
        while self._unsent or self._write_buffer:
            data = self._unsent or self._take_piece()
            try:
                sent = self._socket.send(data)
            except BlockingIOError:
                sent = 0
            except OSError as error:
                raise ClientGone from error
            if sent < len(data):
                self._unsent, self.has_unsent_data = memoryview(data)[sent:], True
                if not self._reply_memory.size_bytes:  # Other connections may be served before the flush.
                    self._reply_memory.hold(self.pending_bytes + len(data))
                return False
            self._unsent = b""
        if self.has_unsent_data:
            self.has_unsent_data = False
            self._reply_memory.hold(0)
        return True

    def _take_piece(self) -> bytes | memoryview:
        """Remove the bytes for one send from the write buffer, and return them as they go to the socket."""
        parts, data = self._write_buffer, self._write_buffer[0]
        if self.pending_bytes <= _SEND_BYTES:
            data, self._write_buffer = data if len(parts) == 1 else b"".join(parts), []
        elif len(data) > _SEND_BYTES:
            data, parts[0] = memoryview(data)[:_SEND_BYTES], memoryview(data)[_SEND_BYTES:]
        else:
            count = next(index for index, size in enumerate(accumulate(map(len, parts))) if size > _SEND_BYTES)
            data, self._write_buffer = b"".join(parts[:count]), parts[count:]
        self.pending_bytes -= len(data)
        if (tls := self._tls) is None:
            return data
        view, starts = memoryview(data), range(0, len(data), _TLS_RECORD_BYTES)
        return b"".join([tls.encrypt((view[at : at + _TLS_RECORD_BYTES],)) for at in starts])

    async def flush(self, *, result_bytes: int = 0) -> None:
        """Send all buffered data, and wait if the client is not reading. Raises ClientGone.

        During a wait the data is counted, together with the ``result_bytes`` that the caller holds to make more. A
        client that reads too slowly while others need that memory is disconnected.
        """
        size_bytes = self.pending_bytes + len(self._unsent)
        if not self.send_nowait():
            self._reply_memory.hold(size_bytes + result_bytes)
            await self._wait_sent()
        if self._reply_memory.size_bytes:
            self._reply_memory.hold(0)

    async def _wait_sent(self) -> None:
        is_sent = False
        while not is_sent:
            left_bytes, held_bytes = self.pending_bytes + len(self._unsent), self._reply_memory.size_bytes
            self._pace.begin_wait(self._evict_reader)
            try:
                await trio.lowlevel.wait_writable(self._socket)
            finally:
                self._pace.end_wait()
            is_sent = self.send_nowait()
            self._pace.advance((left_bytes - self.pending_bytes - len(self._unsent)) / held_bytes)
        self._pace.reset()

    def _evict_reader(self) -> None:
        """Make the waiting flush fail. The connection is reset, so that no client takes its reply for complete."""
        with contextlib.suppress(OSError):  # The client may have just disconnected.
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self._socket.shutdown(socket.SHUT_RDWR)

    async def linger(self, seconds_max: float = limits.CONNECTION_LINGER_S) -> None:
        """Shut down the sending side, and discard the client's input until it pauses or the time is over.

        Closing immediately would reset the connection, and the client could lose the last reply.
        """
        self.on_readable = None
        self._tls = None  # Nothing is decrypted only to be discarded.
        try:
            self._socket.shutdown(socket.SHUT_WR)
        except OSError as error:
            raise ClientGone from error
        end = trio.current_time() + seconds_max
        with trio.CancelScope() as scope:
            while True:
                scope.deadline = min(trio.current_time() + limits.CONNECTION_LINGER_S, end)
                await self.receive()
                with contextlib.suppress(OSError):  # The next read finds any error again.
                    self._socket.recv(_DISCARD_BYTES)
                await trio.lowlevel.checkpoint()

    def close(self) -> None:
        """Stop watching the socket, close it and release its memory. Data that was not flushed is discarded."""
        self._poll.remove(self._socket.fileno())
        self._socket.close()
        # The connection's objects refer to each other, so they live until the next collection of cycles.
        self._write_buffer, self._unsent, self.pending_bytes = [], b"", 0
        self.request_memory.hold(0)
        self._reply_memory.hold(0)


class ClientPoll(Protocol):
    """Watches one protocol's client sockets."""

    def add(self, descriptor: int, notify: Callable[[bool], None]) -> None:
        """Call ``notify`` when data arrives, with True if the client has hung up. Raises OSError if that fails."""

    def note_read(self, descriptor: int) -> None:
        """Tell the poll that the socket is being read."""

    def remove(self, descriptor: int) -> None:
        """Stop watching a socket. Must be called before the socket is closed."""

    async def run(self) -> None:
        """Dispatch events until cancelled."""


def make_poll() -> ClientPoll:
    """Return the cheapest poll that this system has."""
    return _Epoll() if sys.platform == "linux" and portability.IS_LINUX else PortablePoll()


if sys.platform == "linux":
    _HANGUP: Final = select.EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR

    class _Epoll:
        """A :class:`ClientPoll` that is one epoll set."""

        def __init__(self) -> None:
            self._epoll = select.epoll()
            self._clients: dict[int, Callable[[bool], None]] = {}

        def add(self, descriptor: int, notify: Callable[[bool], None]) -> None:
            if self._epoll.closed:
                return  # the server is stopping, and so are its tasks
            self._epoll.register(descriptor, select.EPOLLIN | select.EPOLLET | _HANGUP)
            self._clients[descriptor] = notify

        def note_read(self, descriptor: int) -> None:
            """Do nothing, because the kernel knows."""

        def remove(self, descriptor: int) -> None:
            if self._clients.pop(descriptor, None) is not None and not self._epoll.closed:
                self._epoll.unregister(descriptor)

        async def run(self) -> None:
            try:
                while True:
                    await trio.lowlevel.wait_readable(self._epoll.fileno())
                    for descriptor, events in self._epoll.poll(0, limits.CLIENT_EVENTS_PER_TURN):
                        if (notify := self._clients.get(descriptor)) is not None:
                            notify(bool(events & _HANGUP))
            finally:
                self._epoll.close()
