"""Keeps the registry of this node's open sessions, which assigns session ids and provides the rows of
``sys.sessions``.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

from cratepy.errors import JobKilled, TooManyConnections, TooManyRequests
from cratepy.execution.local_view import CursorEntry, SessionEntry
from cratepy.model.catalog.roles import Role, find_role_id
from cratepy.statements.session.lock_holders import describe_state, find_transaction_start_ms
from cratepy.statements.session.signals import SessionSignals

if TYPE_CHECKING:
    from cratepy.execution.service import ExecutionService
    from cratepy.model.cluster.state import ClusterState
    from cratepy.statements.session.cursors import Cursor
    from cratepy.statements.session.session import Session

#: The sessions that one user may have on a node.
CONNECTIONS_PER_USER_MAX: Final = 3_072

#: The name and the id of a user.
Identity = tuple[str, int]


class SessionRegistry:
    """The open sessions by id. It is changed on the event loop and may be listed from any thread."""

    def __init__(self) -> None:
        self._next_id = itertools.count(1)
        self._sessions: dict[int, Session] = {}
        #: The user who opened each session.
        self._logins: dict[int, Identity] = {}
        self._by_user: Counter[Identity] = Counter()
        #: The connections of each user. A session of PostgreSQL's protocol is one, and HTTP reports its own.
        self._connections: Counter[Identity] = Counter()
        self.signals = SessionSignals(self)

    def add(self, session: Session) -> int:
        """Register a session and return its id. The caller must remove it when the client disconnects.

        Raises TooManyRequests if the user already has the maximum number of sessions, or TooManyConnections.
        """
        user, roles = session.login_user, session.services.cluster.state.roles
        identity = user, find_role_id(roles, user)
        if self._by_user[identity] >= CONNECTIONS_PER_USER_MAX:
            raise TooManyRequests(f'user "{user}" already has the maximum of {CONNECTIONS_PER_USER_MAX} connections')
        if session.protocol == "psql":
            self.add_connection(roles, user)
        self._by_user[identity] += 1
        number = next(self._next_id)
        self._sessions[number], self._logins[number] = session, identity
        return number

    def remove(self, number: int) -> None:
        session = self._sessions.pop(number, None)
        if session is not None:
            identity = self._logins.pop(number)
            _count_down(self._by_user, identity)
            if session.protocol == "psql":
                self.remove_connection(identity)

    def add_connection(self, roles: Mapping[str, Role], user: str) -> None:
        """Count a connection of the user. Raises TooManyConnections if that would exceed their CONNECTION LIMIT."""
        identity = user, find_role_id(roles, user)
        allowed = roles[user].limits.connections_max if user in roles else None
        if allowed is not None and self._connections[identity] >= allowed:
            raise TooManyConnections(f'too many connections for role "{user}": its CONNECTION LIMIT is {allowed}')
        self._connections[identity] += 1

    def remove_connection(self, identity: Identity) -> None:
        """Stop counting a connection that :meth:`add_connection` has counted."""
        _count_down(self._connections, identity)

    def detach_dropped_users(self, execution: ExecutionService, old: ClusterState, new: ClusterState) -> None:
        """Stop the statements of the users that a new state no longer has, and take their names off their sessions.

        This runs before the state becomes visible, so nothing of theirs ever meets a later user of the same name.
        """
        for role in old.roles.values() if new.roles is not old.roles else ():
            if role.name not in new.roles or new.roles[role.name].id != role.id:
                spared = {
                    running.running_job_id
                    for running in self
                    if running.may_drop_user and running.running_job_id is not None
                }
                reason = JobKilled(f"Job killed. User '{role.name}' was dropped")
                execution.cancel_for_user(role.name, reason, spared=spared)
                for session in self:
                    if session.roles.current.session_user == role.name:  # Its jobs may run under another role.
                        jobs = {session.running_job_id, *(cursor.job_id for cursor in session.cursors.values())}
                        for job_id in sorted(filter(None, jobs - spared)):
                            execution.cancel(job_id, reason)
                    session.detach_from(role)

    def get(self, number: int) -> Session | None:
        """Return the open session with this id, or None if there is none."""
        return self._sessions.get(number)

    def __iter__(self) -> Iterator[Session]:
        return iter(list(self._sessions.values()))

    def entries(self) -> list[SessionEntry]:
        """Return a description of each open session, for the system tables."""
        return [
            SessionEntry(
                id=session.id,
                username=session.roles.current.session_user,
                role=session.roles.current.role,
                database=session.settings.database,
                protocol=session.protocol,
                client_address=session.client_address,
                started_ms=session.started_ms,
                last_statement=session.last_statement,
                last_job_id=session.last_job_id,
                is_ssl=session.is_encrypted,
                backend_pid=session.backend_pid,
                state=describe_state(session),
                transaction_started_ms=find_transaction_start_ms(session),
                prepared=tuple(session.prepared.values()),
                list_parsed=session.list_parsed,
                settings=tuple((name, str(value)) for name, value in session.settings.changed_values.items()),
                cursors=tuple(_cursor_entry(name, cursor) for name, cursor in list(session.cursors.items())),
            )
            for session in self
        ]


def _count_down(counts: Counter[Identity], identity: Identity) -> None:
    counts[identity] -= 1
    if not counts[identity]:
        del counts[identity]


def _cursor_entry(name: str, cursor: Cursor) -> CursorEntry:
    return CursorEntry(
        name=name,
        statement=cursor.statement,
        created_ms=cursor.created_ms,
        is_holdable=cursor.is_holdable,
        is_scrollable=cursor.is_scrollable,
    )
