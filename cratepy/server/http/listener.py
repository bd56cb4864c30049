"""Accepts a node's HTTP connections, for ``/_sql``, the node information page and health checks.

As in the PostgreSQL listener, each connection has one task that owns its socket and one session, and a running
statement is cancelled when the client disconnects. A client that half-closes its connection during a statement counts
as disconnected. A client that begins with the preface of HTTP/2 is served gRPC.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable
from typing import Final

import trio

from cratepy import limits
from cratepy.errors import InternalError
from cratepy.execution.ingest_counts import IngestCounts
from cratepy.protocols.http import replies
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.client_tls import ClientTls
from cratepy.server.http.connection import LIVE_BODY, HttpConnection, HttpSettings
from cratepy.server.net.listening import ClientListener
from cratepy.server.net.sockets import ClientSocket
from cratepy.statements.session.session import SessionServices
from cratepy.telemetry.ingest.calls import IngestLoad

#: How long an HTTP client beyond the connection limit has to show that it only checks the node's liveness.
LIVENESS_REQUEST_S: Final = 0.25
#: The timeout for the TLS handshake of an HTTPS client.
TLS_HANDSHAKE_S: Final = 10.0
#: The new connections that are served in one turn of the event loop beside large writes. Those need many turns, which a
#: crowd must not make long.
NEW_CLIENTS_PER_TURN: Final = 2
#: The first byte of a TLS handshake.
_TLS_HANDSHAKE: Final = b"\x16"
#: The first line of an HTTP/2 connection, with or without TLS.
_HTTP2_PREFACE: Final = b"PRI * HTTP/2.0\r\n"
_LIVENESS_REQUEST: Final = b"GET /health/live "
_CONNECTION_CLOSE: Final = "connection: close\r\n"


class HttpServer(ClientListener):
    """The HTTP listener. ``await nursery.start(server.serve, sockets)`` runs it until cancelled.

    ``is_ready`` decides ``/health/ready`` (default: the node has joined). ``metrics`` renders ``/metrics`` for a
    user, and is called on a worker thread.
    """

    def __init__(
        self,
        services: SessionServices,
        *,
        node_name: str,
        is_ready: Callable[[], bool] | None = None,
        metrics: Callable[[str], bytes] = lambda _user: b"",
        ingest_counts: IngestCounts | None = None,
        ingest_load: IngestLoad | None = None,
        authenticator: Authenticator | None = None,
        tls: Callable[[], ClientTls | None] = lambda: None,
        connections_max: int = limits.CONNECTIONS_MAX,
        body_bytes_max: int = limits.HTTP_BODY_BYTES_MAX,
        session_mode: str = "auto",
    ) -> None:
        super().__init__(services.client_memory, connections_max=connections_max)
        self._services = services
        self._settings = HttpSettings(
            node_name=node_name,
            is_ready=is_ready or (lambda: services.cluster.is_joined),
            body_bytes_max=body_bytes_max,
            session_mode=session_mode,
            metrics=metrics,
            ingest_counts=ingest_counts or IngestCounts(services.clock),
            ingest_load=ingest_load or IngestLoad(services.client_memory, services.scheduler),
        )
        self.ingest_counts = self._settings.ingest_counts
        self._tls = tls
        self._authenticator = authenticator or Authenticator(
            roles=lambda: services.cluster.state.roles, clock=services.clock
        )

    async def _serve_client(self, client: ClientSocket) -> None:
        """Serve one connection, which counts toward the limit of unauthenticated ones until it logs in."""
        with trio.CancelScope() as scope:
            forget = self._add_unauthenticated(scope)
            try:
                await self._admit_and_serve(client, on_login=forget)
            finally:
                forget()

    def _count_new_clients(self) -> int:
        """Return how many new connections may be served in this turn, which is few beside large writes."""
        is_busy = self._settings.ingest_load.admission.is_busy
        return NEW_CLIENTS_PER_TURN if is_busy else super()._count_new_clients()

    def _encode_internal_error(self) -> bytes:
        """Return a 503, because the client may be an agent that would drop its data after any other status."""
        return replies.reply(503, replies.error_body(InternalError("internal error"), None), extra=_CONNECTION_CLOSE)

    async def _admit_and_serve(self, client: ClientSocket, *, on_login: Callable[[], None]) -> None:
        """Negotiate TLS if it is enabled, enforce the connection limit, and then serve the client's requests."""
        tls = self._tls()
        if tls is not None and not await self._negotiate_tls(client, tls):
            return
        if self._is_full_for(client):
            await self._answer_without_room(client)
        elif await self._serve_requests(client, on_login):
            await self._serve_grpc(client, on_login)

    async def _answer_without_room(self, client: ClientSocket) -> None:
        """Refuse a client beyond the connection limit, unless it checks liveness: a busy node must not be killed.

        The wait for the request is short, and leaves most of the places that are kept for local clients free.
        """
        reply = replies.reply(503, b"too many connections", content_type=None, extra=_CONNECTION_CLOSE)
        may_wait = self.counts.open <= self._connections_max + limits.CONNECTIONS_KEPT // 2
        with trio.move_on_after(LIVENESS_REQUEST_S if may_wait and not client.uses_reserved_descriptor else 0):
            if await client.starts_with(_LIVENESS_REQUEST):
                reply = replies.reply(200, LIVE_BODY, extra=_CONNECTION_CLOSE)
        client.write(reply)
        await client.flush()

    async def _negotiate_tls(self, client: ClientSocket, tls: ClientTls) -> bool:
        """Perform the TLS handshake and return True.

        Return False on timeout, or after rejecting a plaintext request with status 400.
        """
        with trio.move_on_after(TLS_HANDSHAKE_S):
            first = await client.receive()
            if first.startswith(_TLS_HANDSHAKE):
                await client.start_tls(tls.context, first)
                return True
            client.write(
                replies.reply(400, b"This port speaks HTTPS only\n", content_type="text/plain", extra=_CONNECTION_CLOSE)
            )
            await client.flush()
            await client.linger()
        return False

    async def _serve_requests(self, client: ClientSocket, on_login: Callable[[], None]) -> bool:
        """Serve the client's requests until the connection ends, and cancel a running statement if the client
        disconnects. Return True, with nothing read, if the client speaks HTTP/2 instead.
        """
        connection = HttpConnection(
            client, self._services, self._settings, self._authenticator, self._open_connections, on_login
        )
        try:
            with self._open_connections.track(connection) as scope, scope:
                if await client.starts_with(_HTTP2_PREFACE):
                    return True

                def hang_up() -> None:
                    client.on_readable = None  # Only the task can read to the end and close the connection.
                    if connection.is_running:
                        scope.cancel()

                client.when_hung_up(hang_up)
                try:
                    await connection.run()
                finally:
                    client.when_hung_up(None)
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + limits.CONNECTION_CLOSE_TIMEOUT_S):
                await connection.aclose()
        return False

    async def _serve_grpc(self, client: ClientSocket, on_login: Callable[[], None]) -> None:
        """Serve the calls of an HTTP/2 client until the connection ends."""
        await trio.to_thread.run_sync(importlib.import_module, "cratepy.server.http.grpc_connection")
        from cratepy.server.http.grpc_connection import GrpcConnection

        connection = GrpcConnection(
            client, self._services, self._settings, self._authenticator, self._open_connections, on_login
        )
        with self._open_connections.track(connection) as scope, scope:
            await connection.run()
