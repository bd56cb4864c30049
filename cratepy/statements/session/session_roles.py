"""Keeps track of whose privileges a session has, for SET ROLE and SET SESSION AUTHORIZATION.

A session has three names, as in PostgreSQL. Each is the one before it until a statement changes it::

    login user     who was authenticated      its token and its CONNECTION LIMIT count
    session user   SET SESSION AUTHORIZATION  decides which roles may be taken; its ceilings always apply
    current user   SET ROLE                   statements have its privileges, and it owns what they create
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from cratepy.errors import InvalidRole, MissingPrivilege, RoleUnknown, Unauthorized
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.roles import NO_LIMITS, Access, Role, UserLimits, would_escape_denial
from cratepy.model.settings.session_settings import IS_SUPERUSER, NO_ROLE, ROLE, SESSION_AUTHORIZATION


class Identity(NamedTuple):
    """The session user, and the role that it has taken, if any."""

    session_user: str
    role: str | None = None

    @property
    def user(self) -> str:
        """The current user."""
        return self.session_user if self.role is None else self.role


class SessionRoles:
    """The identity of one session, with the earlier ones to which RESET, COMMIT and ROLLBACK return."""

    def __init__(self, login_user: str, *, role: str | None = None) -> None:
        self.login_user = login_user
        self.current = Identity(login_user, None if role == NO_ROLE else role)
        #: The identity without the changes of SET LOCAL.
        self.lasting = self.current
        self._initial = self.current
        #: The identity at the end of the last block or request.
        self._committed = self.current
        #: The current and the lasting identity at BEGIN, and then at each savepoint.
        self.saved: list[tuple[Identity, Identity]] = []
        #: The identity that :meth:`check` has accepted last, and the roles of the cluster at that time.
        self._checked: tuple[Identity, Mapping[str, Role]] | None = None

    def keep_as_default(self) -> None:
        """Make RESET return to the current identity, once the session has started."""
        self._initial = self._committed = self.current

    def set_role(self, roles: Mapping[str, Role], name: str | None, *, is_local: bool) -> None:
        """Take a role, or for None the one that the session began with. Raises RoleUnknown or MissingPrivilege."""
        session_user = self.current.session_user
        if name is None:
            role = self._initial.role if session_user == self._initial.session_user else None
        elif name == NO_ROLE:
            role = None
        else:
            role = name
            _check_role(roles, session_user, role)
        self.current = Identity(session_user, role)
        if not is_local:
            self.lasting = Identity(self.lasting.session_user, role)

    def set_session_user(self, roles: Mapping[str, Role], name: str | None, *, is_local: bool) -> None:
        """Act as another user, or for None as at the start of the session. Raises Unauthorized or RoleUnknown."""
        identity = self._initial if name is None else Identity(name)
        user = identity.session_user
        if user != self.login_user and self.login_user != SUPERUSER:
            raise Unauthorized(f'User "{self.login_user}" may not set the session authorization to another user')
        if name is not None and user != SUPERUSER and (user not in roles or not roles[user].is_user):
            raise RoleUnknown(f"User '{user}' does not exist")
        self.current = identity
        if not is_local:
            self.lasting = self._committed = identity
            # ROLLBACK does not undo this. Programs rely on that, and would become the superuser again.
            self.saved = [(identity, identity)] * len(self.saved)

    def check(self, roles: Mapping[str, Role]) -> None:
        """Raise RoleUnknown or MissingPrivilege if the session user could no longer take its current role."""
        checked, current = self._checked, self.current
        if current.role is None or (checked is not None and checked[0] == current and checked[1] is roles):
            return
        _check_role(roles, current.session_user, current.role)
        self._checked = current, roles

    def describe(self) -> dict[str, str]:
        """Return the settings that show the identity."""
        session_user, role = self.current
        return {
            ROLE: NO_ROLE if role is None else role,
            SESSION_AUTHORIZATION: session_user,
            IS_SUPERUSER: "on" if self.current.user == SUPERUSER else "off",
        }

    def find_ceilings(self, roles: Mapping[str, Role]) -> UserLimits:
        """Return the ceilings on a statement's time and memory. A role can lower them, but never lift them."""
        session_user, role = self.current
        of_user = roles[session_user].limits if session_user in roles else NO_LIMITS
        if role is None or role not in roles:
            return of_user
        taken = roles[role].limits
        return UserLimits(
            statement_ms_max=min(filter(None, (of_user.statement_ms_max, taken.statement_ms_max)), default=None),
            statement_bytes_max=min(
                filter(None, (of_user.statement_bytes_max, taken.statement_bytes_max)), default=None
            ),
        )

    def save(self, depth: int) -> None:
        """Remember the identity for BEGIN, whose depth is 0, or for the savepoint at a greater depth."""
        self.saved[depth:] = [(self.current, self.lasting)]

    def roll_back(self, depth: int) -> None:
        """Return to the identity that was saved at this depth."""
        self.current, self.lasting = self.saved[depth]

    def roll_back_request(self) -> None:
        """Undo the SET ROLE of a message or pipeline that has failed outside a transaction block."""
        self.current = self.lasting = self._committed

    def end_local(self) -> None:
        """Undo SET LOCAL, at the end of a transaction block or request."""
        self.current = self._committed = self.lasting
        self.saved.clear()

    def detach_from(self, dropped: Role) -> None:
        """Replace the name of a dropped user or role by one that has no privileges, and that nobody can get again."""

        def detach(identity: Identity) -> Identity:
            if identity.session_user == dropped.name:
                return Identity(dropped.dropped_name)
            if identity.role == dropped.name:
                return Identity(identity.session_user, dropped.dropped_name)
            return identity

        if self.login_user == dropped.name:
            self.login_user = dropped.dropped_name
        self.current = detach(self.current)
        self.lasting = detach(self.lasting)
        self._committed = detach(self._committed)
        self._initial = detach(self._initial)
        self.saved = [(detach(current), detach(lasting)) for current, lasting in self.saved]


def _check_role(roles: Mapping[str, Role], session_user: str, role: str) -> None:
    """Raise InvalidRole or MissingPrivilege unless the user may take the role."""
    if role != SUPERUSER and role not in roles:
        raise InvalidRole(f'role "{role}" does not exist')
    if session_user in (SUPERUSER, role):
        return
    if role not in Access(roles, session_user).roles():
        raise MissingPrivilege(f'permission denied to set role "{role}"')
    if would_escape_denial(roles, session_user, role):
        raise MissingPrivilege(
            f'permission denied to set role "{role}": it has a privilege that is denied to "{session_user}"'
        )
