"""Accepts a node's PostgreSQL connections and handles cancel requests.

Each connection is one task that owns its socket, so none can block another. A cancel request finds a session of this
machine by the pid and secret of its BackendKeyData. If a client disconnects while its statement runs, the statement is
cancelled immediately (``sockets.ClientPoll``).
"""

from __future__ import annotations

import secrets
import zlib
from collections.abc import Callable
from typing import Final

import trio

from cratepy import limits
from cratepy.errors import CrateError, InternalError, TooManyRequests, Unauthorized
from cratepy.protocols.postgres import encoder
from cratepy.protocols.postgres.decoder import FrontendDecoder
from cratepy.protocols.postgres.messages import CancelRequest
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.client_tls import ClientTls
from cratepy.server.net.listening import ClientListener
from cratepy.server.net.sockets import ClientSocket
from cratepy.server.postgres.connection import PostgresConnection
from cratepy.server.postgres.startup import (
    BackendKey,
    authenticate,
    open_session,
    read_startup,
    send_fatal_error,
    write_greeting,
)
from cratepy.statements.session.session import SessionServices
from cratepy.statements.session.signals import SessionSignal

#: How long a client may take to finish its start-up; CrateDB's ``auth.timeout``.
PG_STARTUP_TIMEOUT_S: Final = 30.0
#: How long a stopping node gives idle clients to read the shutdown message.
GOODBYE_S: Final = 0.1
#: How long a commit goes on without its client. If it is interrupted, its rows stay locked for a few seconds.
ORPHANED_COMMIT_S: Final = 1.0


class PostgresServer(ClientListener):
    """The PostgreSQL listener. ``await nursery.start(server.serve, sockets)`` runs it until cancelled."""

    def __init__(
        self,
        services: SessionServices,
        *,
        authenticator: Authenticator | None = None,
        tls: Callable[[], ClientTls | None] = lambda: None,
        connections_max: int = limits.CONNECTIONS_MAX,
    ) -> None:
        super().__init__(services.client_memory, connections_max=connections_max)
        self._services = services
        self._tls = tls
        self._authenticator = authenticator or Authenticator(
            roles=lambda: services.cluster.state.roles, clock=services.clock
        )
        # Nodes start from very different pids, so a pid that reaches the wrong node matches no session there.
        self._last_process_id = zlib.crc32(services.cluster.node_id.encode())

    async def _serve_client(self, client: ClientSocket) -> None:
        """Run a connection's startup phase under a timeout, then serve its messages."""
        decoder = FrontendDecoder(message_bytes_max=limits.LOGIN_MESSAGE_BYTES_MAX)
        connection: PostgresConnection | None = None
        with trio.move_on_after(PG_STARTUP_TIMEOUT_S) as scope:
            forget = self._add_unauthenticated(scope)
            try:
                connection = await self._start(client, decoder)
            except CrateError as error:
                if isinstance(error, Unauthorized):
                    self._authenticator.refused_logins.add(client.peer_address, error.message)
                await send_fatal_error(client, error)
            finally:
                forget()
        if connection is not None:
            await self._serve_connection(client, connection)

    def _encode_internal_error(self) -> bytes:
        return encoder.error_response(InternalError("internal error"), severity="FATAL")

    async def _start(self, client: ClientSocket, decoder: FrontendDecoder) -> PostgresConnection | None:
        """Run the startup handshake and authentication.

        Return the connection, or None for a cancel request. As in PostgreSQL, such a request gets no reply.
        """
        tls = self._tls()
        message = await read_startup(client, decoder, tls)
        if isinstance(message, CancelRequest):
            await self._services.sessions.signals.send(SessionSignal(pid=message.process_id, secret=message.secret))
            return None
        if self._is_full_for(client):
            raise TooManyRequests("sorry, too many clients already")
        audit = self._services.audit
        try:
            login = await authenticate(client, decoder, message, self._services, self._authenticator, tls)
            decoder.message_bytes_max = limits.PG_MESSAGE_BYTES_MAX
            session = open_session(message, self._services, login, client)
        except CrateError as error:
            user = message.parameters.get("user", "")
            audit.record_failed_login(user, error, address=client.peer_address, protocol="psql")
            raise
        audit.record_login(session.actor)
        try:
            key = self._new_key()
            session.backend_pid, session.backend_secret = key.process_id, key.secret
            connection = PostgresConnection(client, decoder, session, self._open_connections)
            write_greeting(client, message, session, key)
            await client.flush()
        except BaseException:
            self._services.sessions.remove(session.id)
            raise
        return connection

    async def _serve_connection(self, client: ClientSocket, connection: PostgresConnection) -> None:
        """Run a connection's message loop until it ends, cancel its statement if the client disconnects, and close its
        session.
        """
        try:
            with self._open_connections.track(connection) as scope:

                def hang_up() -> None:
                    connection.is_gone = True
                    if connection.session.transaction.is_committing:
                        scope.deadline = trio.current_time() + ORPHANED_COMMIT_S
                    elif connection.is_running:
                        scope.cancel()

                client.when_hung_up(hang_up)
                connection.session.terminate = scope.cancel
                with scope:
                    try:
                        await connection.run()
                    finally:
                        client.when_hung_up(None)
                if (self._open_connections.is_stopping or scope.cancel_called) and not connection.is_gone:
                    with trio.move_on_after(GOODBYE_S):
                        await connection.send_shutdown_error()
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + limits.CONNECTION_CLOSE_TIMEOUT_S):
                await connection.aclose()

    def _new_key(self) -> BackendKey:
        """Allocate a pid and a secret for cancel requests.

        The secret must be unguessable, so it comes from the operating system and not from the clock.
        """
        self._last_process_id = self._last_process_id % (2**31 - 2) + 1
        return BackendKey(process_id=self._last_process_id, secret=secrets.randbits(32) - 2**31)
