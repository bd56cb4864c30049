"""Chooses the session in which a statement or an upload of an HTTP connection runs.

A direct client has the connection's session, as in CrateDB. A client that sends ``X-Cratepy-Session`` has the one that
this header describes. Any other request of a proxy, and one that brings its own role or settings, has a session of its
own. See docs/architecture/clients.md#sessions-over-http.

A forwarded request may not change the role, because the client's next statement would have all privileges of its login.
Other changes only warn, because many clients begin with a SET. A mapped port looks like a proxy without forwarding
headers, but its clients must keep their settings and cursors, so only the role is refused there. A cookie would not
identify a session, because most programs drop it and the others share it among their threads.

Below, the *lasting* session is the one that the connection keeps between requests, and an *own* session belongs to a
single request.

``X-Cratepy-Session`` carries a session's saved *state*, which each reply returns and the client sends back. A request's
*origin* is its user and headers, as far as they shape a new session. A session refuses SET ROLE or BEGIN with the
message in its ``role_refusal`` or ``block_refusal``, unless that is empty.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from cratepy.errors import BadRequest, SessionLost
from cratepy.protocols.http.proxies import Sharing, detect_sharing
from cratepy.protocols.http.requests import Request
from cratepy.server.http.session_headers import ROLE_HEADER, SETTINGS_HEADER, describe_origin, open_session
from cratepy.server.net.sockets import ClientSocket
from cratepy.statements.session.saved_sessions import restore_session, save_session
from cratepy.statements.session.session import Session, SessionServices

_ROLE_ADVICE: Final = "Send the header X-Cratepy-Role with each request"
_OWN_SESSION: Final = "A request that comes through a proxy, or brings its role or settings, has a session of its own"
_ROLE_OF_REQUEST: Final = f"{_OWN_SESSION}, so a statement cannot change the role. {_ROLE_ADVICE}"
_ROLE_OF_CONNECTION: Final = (
    "A statement cannot change the role, because the header Host lacks this node's port, so a proxy may share the "
    f"connection among its clients. {_ROLE_ADVICE}. If there is no proxy, start the node with http.sessions=connection"
)
_LOST_STATE: Final = (
    f"{_OWN_SESSION}, so this statement has no effect on later ones. "
    "Send the header X-Cratepy-Settings or X-Cratepy-Session with each request"
)
_SHARED_SETTINGS: Final = (
    "The header Host lacks this node's port. If a proxy shares the connection, its other clients get its settings too. "
    "Let the proxy add X-Forwarded-For, or start the node with http.sessions=connection if there is none"
)
_LOST_ROLE: Final = f"The role has no effect, because the connection closes after this request. {_ROLE_ADVICE}"
_NO_BLOCKS: Final = (
    "Over HTTP, a transaction block needs the header X-Cratepy-Session and no proxy, because another connection would "
    "run its statements outside it. Each request is atomic by itself. Clients for PostgreSQL can always use BEGIN"
)


class _RequestSession:
    """The session of one request. To save time, it serves the next one too if it cannot be told from a new one."""

    def __init__(self, session: Session, origin: Hashable) -> None:
        session.role_refusal = _ROLE_OF_REQUEST
        session.transaction.block_refusal = _NO_BLOCKS
        self.session = session
        self.origin = origin
        self._settings = session.settings.save()
        self._settings_version = session.settings.version
        self._state_version = session.services.cluster.state.version

    @property
    def is_changed(self) -> bool:
        """True if a statement has left a setting, a cursor, a prepared statement or a transaction block."""
        session, settings = self.session, self.session.settings
        # The status "I" means idle, that is, outside a transaction block.
        if session.cursors or session.prepared or session.transaction_status != "I":
            return True
        return settings.version != self._settings_version and settings.save() != self._settings

    @property
    def is_like_new(self) -> bool:
        is_current = self.session.services.cluster.state.version == self._state_version
        return is_current and not self.is_changed and not self.session.sequence_values


class SqlSessions:
    """The SQL sessions of one connection. ``mode`` is the setting ``http.sessions``."""

    def __init__(self, services: SessionServices, client: ClientSocket, *, mode: str) -> None:
        self._services = services
        self._client = client
        self._mode = mode
        self._lasting: Session | None = None
        #: The state of the lasting session as the client knows it, or None if the client does not keep it.
        self._saved_state: str | None = None
        #: The state that the last request has brought.
        self._given_state: str | None = None
        #: The session of the last request, if that had its own.
        self._own: _RequestSession | None = None
        self._sharing = Sharing.DIRECT
        #: The current user before a request after which the connection closes.
        self._user_before_closing: str | None = None
        #: The version of the settings before the last statement, if other clients may share them.
        self._shared_settings_version: int | None = None

    @property
    def may_repeat(self) -> bool:
        """True if the head of the last request would lead to the same session again."""
        return self._saved_state == self._given_state if self._own is None else self._own.is_like_new

    @property
    def idle_timeout_s(self) -> float | None:
        """How long the connection may stay silent because of its transaction, or None if it has no limit now."""
        return None if self._lasting is None else self._lasting.transaction.idle_timeout_s

    async def choose(self, request: Request, user: str) -> Session:
        """Return the session for a request. Raises SessionLost, or a CrateError for a header that is refused."""
        state = request.headers.get("x-cratepy-session")
        has_options = ROLE_HEADER in request.headers or SETTINGS_HEADER in request.headers
        if has_options and state is not None:
            raise BadRequest("X-Cratepy-Session cannot be combined with X-Cratepy-Role or X-Cratepy-Settings")
        self._sharing = detect_sharing(request, local_port=self._client.local_port, mode=self._mode)
        if has_options or (state is None and self._sharing is Sharing.FORWARDED):
            return await self._choose_own(request, user)
        await self._close_own()
        session = await self._choose_lasting(request, user, state)
        session.transaction.block_refusal = _NO_BLOCKS if state is None or self._sharing is Sharing.FORWARDED else ""
        may_be_shared = state is None and self._sharing is Sharing.UNCERTAIN
        session.role_refusal = _ROLE_OF_CONNECTION if may_be_shared else ""
        self._shared_settings_version = session.settings.version if may_be_shared else None
        self._user_before_closing = session.user if state is None and not request.is_kept_alive else None
        return session

    def report_state(self) -> str:
        """Return the header with the session's state, if the client keeps that."""
        if self._saved_state is None or self._lasting is None or self._own is not None:
            return ""
        self._saved_state = save_session(self._lasting, is_shared=self._sharing is not Sharing.DIRECT)
        return f"X-Cratepy-Session: {self._saved_state}\r\n"

    def list_warnings(self) -> tuple[str, ...]:
        """Return a warning if the statement has made a change that does not last, or that others may inherit."""
        if self._own is not None:
            return (_LOST_STATE,) if self._own.is_changed else ()
        # `choose` has set this field and the next only where the warning applies, so None means no warning.
        if self._lasting is not None and self._user_before_closing not in (None, self._lasting.user):
            return (_LOST_ROLE,)
        if self._lasting is not None and self._shared_settings_version not in (None, self._lasting.settings.version):
            self._shared_settings_version = self._lasting.settings.version
            saved = self._lasting.settings.save()
            # An application's own settings, such as ``app.tenant``, often decide which rows a view shows.
            if any("." in name and text for name, text in (*saved.values.items(), *saved.local.items())):
                return (_SHARED_SETTINGS,)
        return ()

    async def end_request(self) -> None:
        """Close the cursors of the request's own session, because a proxy may leave the connection idle for long."""
        if self._own is not None:
            await self._own.session.close_cursors()

    async def aclose(self) -> None:
        """Close the sessions, which cancels a running statement."""
        try:
            await self._close_own()
        finally:
            await self._close_lasting()

    async def _choose_own(self, request: Request, user: str) -> Session:
        origin = describe_origin(self._services, request, user)
        if self._own is None or self._own.origin != origin or not self._own.is_like_new:
            await self._close_own()
            self._own = _RequestSession(open_session(self._services, self._client, request, user), origin)
        return self._own.session

    async def _choose_lasting(self, request: Request, user: str, state: str | None) -> Session:
        """Return the connection's session, or replace it if the request is of another user or in another state."""
        # The session goes on if the client sends back the state of the last reply, or is a direct one without a state.
        is_continued = state == self._saved_state or (state is None and self._sharing is Sharing.DIRECT)
        if self._lasting is None or self._lasting.login_user != user or not is_continued:
            await self._close_lasting()
            self._lasting = open_session(self._services, self._client, request, user)
            if state is not None:
                try:
                    await restore_session(self._lasting, state)
                except SessionLost:
                    await self._close_lasting()
                    raise
        self._saved_state = self._given_state = state
        return self._lasting

    async def _close_own(self) -> None:
        ended, self._own = self._own, None
        if ended is not None:
            await ended.session.aclose()

    async def _close_lasting(self) -> None:
        session, self._lasting, self._saved_state = self._lasting, None, None
        if session is not None:
            await session.aclose()
