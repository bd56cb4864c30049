"""Lends a session to each request of an agent or a query API on one HTTP connection."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from contextlib import contextmanager

from cratepy.model.settings.session_settings import COMPATIBILITY, CRATEDB, NO_ROLE, ROLE
from cratepy.protocols.http.requests import Request
from cratepy.server.http.session_headers import ROLE_HEADER, describe_origin, open_session
from cratepy.server.net.sockets import ClientSocket
from cratepy.statements.session.session import Session, SessionServices


class AgentSessions:
    """Gives each request of an agent a session of its own, which no earlier SET can have changed."""

    def __init__(self, services: SessionServices, client: ClientSocket) -> None:
        self._services = services
        self._client = client
        #: What the session of the last finished request was made from, that session, and the version of its settings.
        self._idle: tuple[Hashable, Session, int] | None = None

    @contextmanager
    def lend(self, request: Request, user: str) -> Iterator[Session]:
        """Register a session during the ``with`` block. That of an earlier request serves if it would be the same."""
        services = self._services
        origin = describe_origin(services, request, user)
        idle, self._idle = self._idle, None
        if idle is not None and idle[0] == origin and idle[1].settings.version == idle[2]:
            session = idle[1]
            session.id = services.sessions.add(session)
        else:
            session = open_session(services, self._client, request, user)
            if idle is not None:
                session.connection_key = idle[1].connection_key
            session.settings.reset_user_sql_settings()
            if ROLE_HEADER not in request.headers:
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
