"""Opens the sessions of one HTTP connection's requests, and lends one to each request of an agent."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from cratepy.model.settings.session_settings import COMPATIBILITY, CRATEDB, NO_ROLE, ROLE
from cratepy.protocols.http.requests import Request
from cratepy.server.net.sockets import ClientSocket
from cratepy.statements.session.session import Session, SessionServices


def open_session(services: SessionServices, client: ClientSocket, request: Request, user: str) -> Session:
    """Return a new session for the user, with the request's Default-Schema."""
    session = Session(
        services,
        user=user,
        aborts_transactions=False,
        protocol="http",
        client_address=client.peer_address,
        is_encrypted=client.is_encrypted,
    )
    schema = request.headers.get("default-schema")
    if schema:
        # Headers are decoded as latin-1 (RFC 9110), but clients send UTF-8.
        name = schema.encode("latin-1").decode("utf-8", "replace").replace('"', '""')
        session.settings.set("search_path", [f'"{name}"'])
        session.settings.keep_as_defaults()
    return session


class AgentSessions:
    """Gives each request of an agent a session of its own, which no earlier SET can have changed."""

    def __init__(self, services: SessionServices, client: ClientSocket) -> None:
        self._services = services
        self._client = client
        #: What the session of the last finished request was made from, that session, and the version of its settings.
        self._idle: tuple[tuple[str, str | None, int], Session, int] | None = None

    @contextmanager
    def lend(self, request: Request, user: str) -> Iterator[Session]:
        """Register a session during the ``with`` block. That of an earlier request serves if it would be the same."""
        services = self._services
        origin = user, request.headers.get("default-schema"), services.cluster.state.version
        idle, self._idle = self._idle, None
        if idle is not None and idle[0] == origin and idle[1].settings.version == idle[2]:
            session = idle[1]
            session.id = services.sessions.add(session)
        else:
            session = open_session(services, self._client, request, user)
            if idle is not None:
                session.connection_key = idle[1].connection_key
            session.settings.reset_user_sql_settings()
            session.change_setting(ROLE, NO_ROLE)
            if session.settings.is_postgres:
                # The statements are ours, whatever the user's default is.
                session.settings.set(COMPATIBILITY, CRATEDB)
        settings_version = session.settings.version
        try:
            yield session
        finally:
            services.sessions.remove(session.id)
            self._idle = origin, session, settings_version
