"""Serves the gRPC calls of one HTTP/2 connection, each in a task of its own.

    head ──► login ──► prefix of the message ──► waits for memory ──► rest of the message ──► endpoint ──► reply

A stream's window is opened beyond its first 64 KiB only once the node's account of clients' memory has room for the
whole message. The connection's task therefore never stops reading because of one call, and a slow call loses its memory
without harm to the others. See docs/architecture/telemetry.md#decoding-within-memory.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable
from typing import Final, assert_never

import trio

from cratepy import limits
from cratepy.errors import CrateError, StatementTimeout, TooManyRequests, Unauthorized, drop_tracebacks
from cratepy.protocols.http.http2 import (
    FIRST_WINDOW_BYTES,
    BodyEnded,
    BodyPiece,
    ConnectionEnded,
    Event,
    Http2Server,
    StreamCancelled,
    StreamOpened,
)
from cratepy.protocols.http.requests import Request
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.http.agent_sessions import AgentSessions
from cratepy.server.http.connection import HttpSettings
from cratepy.server.http.login import HttpLogin
from cratepy.server.net.failures import explain_failure
from cratepy.server.net.open_connections import OpenConnections
from cratepy.server.net.sockets import ClientGone, ClientSocket
from cratepy.statements.client_memory import Holding, Pace, Share
from cratepy.statements.session.session import SessionServices
from cratepy.telemetry.decoders.compression import body_too_large
from cratepy.telemetry.decoders.otlp.grpc import CONTENT_TYPE, PREFIX_BYTES, MessageReader, is_grpc, read_timeout_s
from cratepy.telemetry.ingest import grpc
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply, serve, turn_away

_log = logging.getLogger(__name__)

#: The memory that a call is counted with, beside its request.
HTTP2_STREAM_BYTES: Final = 8 * limits.KIB

_ONLY_GRPC: Final = b"HTTP/2 is served only for gRPC. Use HTTP/1.1.\n"


class _Stream:
    """The request of one call while it arrives, and the memory that it holds until it is answered."""

    def __init__(self, head: Request, share: Share) -> None:
        self.head = head
        self.reader = MessageReader()
        #: Is cancelled if the client gives up, or if the call has to give up its memory.
        self.scope = trio.CancelScope()
        self.is_evicted = self.is_served = False
        self._has_ended = self._is_reserved = False
        self._progress = trio.Event()
        self._pace = Pace()
        self._memory = Holding(share, self._pace)
        self._head_bytes = HTTP2_STREAM_BYTES + sum(map(len, [head.path, *head.headers, *head.headers.values()]))
        self._memory.hold(self._head_bytes)
        self._pace.begin_wait(self._evict)

    def add(self, data: bytes) -> None:
        """Take a piece of the body."""
        reader, had_prefix = self.reader, self.reader.announced_bytes is not None
        reader.feed(data)
        if self._pace.evict is not None:
            self._pace.end_wait()
            self._pace.advance(len(data) / (PREFIX_BYTES + (reader.announced_bytes or 0)))
            self._pace.begin_wait(self._evict)
        if not self._is_reserved:
            self._memory.hold(self._head_bytes + reader.received_bytes)
        if reader.has_excess or not had_prefix:
            self._progress.set()

    def end(self) -> None:
        """Note that the body is complete."""
        self._has_ended = True
        self._progress.set()

    async def wait_size(self) -> int:
        """Wait for the prefix of the message and return the size that it announces, or 0 if the body has none."""
        while self.reader.announced_bytes is None and not self._has_ended:
            await self._wait_progress()
        return self.reader.announced_bytes or 0

    async def reserve(self, size_bytes: int) -> None:
        """Wait until there is memory for the whole message. Raises TooManyRequests."""
        self._is_reserved = True
        self._pace.end_wait()
        present_bytes = self._head_bytes + min(size_bytes, FIRST_WINDOW_BYTES)
        if size_bytes <= FIRST_WINDOW_BYTES:
            self._memory.hold(present_bytes)
        else:
            await self._memory.reserve(self._head_bytes + size_bytes, present_bytes=present_bytes)
        self._pace.begin_wait(self._evict)

    async def wait_request(self) -> Request:
        """Wait for the end of the body, and return the request with the bare message. Raises CrateError."""
        while not (self._has_ended or self.reader.has_excess):
            await self._wait_progress()
        self._pace.end_wait()
        return self.reader.to_request(self.head)

    def release(self) -> None:
        """Drop the message, and give its memory back."""
        self.reader, self._pace.evict = MessageReader(), None
        self._memory.hold(0)

    async def _wait_progress(self) -> None:
        await self._progress.wait()
        self._progress = trio.Event()

    def _evict(self) -> None:
        self.is_evicted = True
        self.scope.cancel()


class GrpcConnection:
    """The frame loop and the calls of one HTTP/2 client. The caller owns the socket."""

    def __init__(
        self,
        client: ClientSocket,
        services: SessionServices,
        settings: HttpSettings,
        authenticator: Authenticator,
        open_connections: OpenConnections,
        on_login: Callable[[], None],
    ) -> None:
        self._client = client
        self._settings = settings
        self._authenticator = authenticator
        self._open_connections = open_connections
        self._requests = services.client_memory.requests
        self._login = HttpLogin(client, services, authenticator, on_login, protocol="grpc")
        self._sessions = AgentSessions(services, client)
        self._http2 = Http2Server()
        #: The calls that still hold a request, including those that are being cancelled.
        self._streams: dict[int, _Stream] = {}
        #: Logins take turns, so that a connection cannot try many passwords at once.
        self._login_lock, self._send_lock = trio.Lock(), trio.Lock()
        self._scope = trio.CancelScope()

    @property
    def is_running(self) -> bool:
        """True while a call that has arrived completely is waiting for its reply."""
        return self._send_lock.locked() or any(stream.is_served for stream in self._streams.values())

    async def run(self) -> None:
        """Serve calls until the client leaves or misbehaves, or until the node stops and the calls are answered."""
        try:
            with self._scope:
                async with trio.open_nursery() as calls:
                    try:
                        await self._read_frames(calls)
                    except ConnectionEnded as ended:
                        _log.debug("the HTTP/2 connection of %s ends: %s", self._client.peer_address, ended)
                    except ClientGone:
                        pass
                    self._scope.cancel()
        finally:
            self._login.close()
            self._http2.close()
            self._write_output()
            with contextlib.suppress(ClientGone):
                self._client.send_nowait()
        with trio.move_on_after(limits.CONNECTION_CLOSE_TIMEOUT_S):
            await self._client.flush()
            await self._client.linger()

    async def _read_frames(self, calls: trio.Nursery) -> None:
        """Receive and dispatch frames. A client that does not read its replies is not read either."""
        while not self._open_connections.is_stopping or self.is_running:
            data = await self._client.receive()
            for count, events in enumerate(self._http2.feed(data, now=trio.current_time()), 1):
                for event in events:
                    self._dispatch(event, calls)
                if count % limits.CONNECTION_TURN_MAX == 0:
                    await trio.lowlevel.checkpoint()
            await self._send()
            await trio.lowlevel.checkpoint()

    def _dispatch(self, event: Event, calls: trio.Nursery) -> None:
        stream = self._streams.get(event.stream_id)
        if isinstance(event, StreamOpened):
            self._open_stream(event.stream_id, event.request, calls)
        elif stream is not None:
            match event:
                case BodyPiece():
                    stream.add(event.data)
                case BodyEnded():
                    stream.end()
                case StreamCancelled():
                    stream.scope.cancel()
                case _:
                    assert_never(event)

    def _open_stream(self, stream_id: int, head: Request, calls: trio.Nursery) -> None:
        """Start the task of a call. While memory is short, a connection has only one call at a time."""
        streams_max = 1 if self._requests.is_full else limits.HTTP2_STREAMS_MAX
        if self._open_connections.is_stopping or len(self._streams) >= streams_max:
            self._http2.refuse(stream_id)
        elif not is_grpc(head):
            body = b"" if head.method == "HEAD" else _ONLY_GRPC
            self._http2.reply(stream_id, [(":status", "505"), ("content-type", "text/plain")], body)
        else:
            self._streams[stream_id] = stream = _Stream(head, self._requests)
            calls.start_soon(self._run_call, stream_id, stream)

    async def _run_call(self, stream_id: int, stream: _Stream) -> None:
        """Answer one call, and end the connection after the last one if the node is stopping."""
        try:
            try:
                if (reply := await self._find_reply(stream_id, stream)) is not None:
                    self._write_reply(stream_id, reply)
            finally:
                del self._streams[stream_id]
                stream.release()
            await self._send()
        except ClientGone:
            self._scope.cancel()

    async def _find_reply(self, stream_id: int, stream: _Stream) -> Reply | None:
        """Return the reply to a call, whatever fails, or None if the client has cancelled it."""
        head, counts = stream.head, self._settings.ingest_counts
        endpoint = grpc.METHODS.get(head.path, grpc.OTHER_METHOD)
        error: CrateError
        try:
            with stream.scope, trio.move_on_after(read_timeout_s(head)) as deadline:
                return await self._serve_call(stream_id, stream, endpoint)
        except ClientGone:
            raise
        except Exception as raised:  # a bug must end only its call, not the connection
            error = explain_failure(raised)
            drop_tracebacks(raised)
            return turn_away(endpoint, head, error, counts)
        if stream.is_evicted:
            error = TooManyRequests("The request arrived too slowly while others needed its memory. Send it again.")
        elif deadline.cancelled_caught:
            error = StatementTimeout("The deadline of the call has passed. The sender's timeout may be too short.")
        else:
            return None
        # The endpoint has counted a call that was cancelled while it served it.
        return (
            endpoint.describe_error(head, 503, error) if stream.is_served else turn_away(endpoint, head, error, counts)
        )

    async def _serve_call(self, stream_id: int, stream: _Stream, endpoint: Endpoint) -> Reply:
        """Authenticate a call, receive its message and pass that to the endpoint. Raises CrateError."""
        settings = self._settings
        user = await self._log_in(stream.head)
        token = self._login.token  # Another call may log in while this one waits.
        self._http2.reward()
        if endpoint is grpc.OTHER_METHOD:
            raise grpc.unknown_method(stream.head)  # Its client may stream, so its body may never end.
        size_bytes, bytes_max = await stream.wait_size(), min(settings.body_bytes_max, endpoint.body_bytes_max)
        if size_bytes > bytes_max:
            raise body_too_large(bytes_max)
        await stream.reserve(size_bytes)
        if PREFIX_BYTES + size_bytes >= FIRST_WINDOW_BYTES:
            self._http2.allow(stream_id, size_bytes)
            await self._send()
        request = await stream.wait_request()
        stream.is_served = True
        with self._sessions.lend(request, user) as session:
            session.agent_token = token
            return await serve(
                endpoint,
                request,
                session,
                load=settings.ingest_load,
                counts=settings.ingest_counts,
                body_bytes_max=settings.body_bytes_max,
            )

    async def _log_in(self, head: Request) -> str:
        """Return the user of a call. Raises like :meth:`HttpLogin.authenticate`."""
        async with self._login_lock:
            try:
                return await self._login.authenticate(head.headers)
            except Unauthorized as error:
                if "authorization" in head.headers:
                    self._authenticator.refused_logins.add(self._client.peer_address, error.message)
                raise

    def _write_reply(self, stream_id: int, reply: Reply) -> None:
        """Queue a reply. Its headers, which hold gRPC's status, follow its message if it has one."""
        head = [(":status", "200"), ("content-type", CONTENT_TYPE)]
        status = [(name, value) for name, _, value in (line.partition(": ") for line in reply.headers.splitlines())]
        if reply.body:
            self._http2.reply(stream_id, head, reply.body, status)
        else:
            self._http2.reply(stream_id, head + status)

    async def _send(self) -> None:
        """Send the pending frames. They are written before any wait, so that a cancelled caller loses none."""
        self._write_output()
        if self._send_lock.locked() or not self._client.send_nowait():
            async with self._send_lock:
                await self._client.flush()
        if self._open_connections.is_stopping and not self.is_running:
            self._scope.cancel()

    def _write_output(self) -> None:
        if output := self._http2.take_output():
            self._client.write(output)
