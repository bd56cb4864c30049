"""Decides whether a user who has proved their identity may log in, and for how long the proof remains valid."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping

from cratepy.errors import Unauthorized
from cratepy.model.catalog.named_tokens import NamedToken
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.roles import Role
from cratepy.model.token_secrets import TOKEN_PREFIX, digest_secret
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True)
class Login:
    """An authenticated user, the named token that they used, and the seconds until their credentials expire."""

    user: str
    token: NamedToken | None = None
    valid_s: float = math.inf
    #: The verifier of the password or token that the client has given, if one was checked.
    verifier: str | None = None


def admit(roles: Mapping[str, Role], user: str) -> Login:
    """Return the login of an authenticated user. Raises Unauthorized if the user has NOLOGIN or is gone."""
    role = roles.get(user)
    if user != SUPERUSER and (role is None or not role.can_login):
        raise Unauthorized(f'role "{user}" is not permitted to log in')
    return Login(user)


def admit_by_secret(roles: Mapping[str, Role], user: str, token: NamedToken | None, *, now_ms: int) -> Login:
    """Return the login of a user who has given this token, or their password if ``token`` is None.

    Raises Unauthorized like :func:`admit`, and if the secret has been revoked or has expired. The user's VALID UNTIL
    applies to the password and to all tokens.
    """
    admit(roles, user)
    role = roles[user]
    if token is not None and role.tokens.get(token.name) != token:
        raise Unauthorized(f'Token "{token.name}" of user "{user}" has been revoked')
    ends = (role.limits.valid_until_ms, None if token is None else token.valid_until_ms)
    valid_ms = min((end - now_ms for end in ends if end is not None), default=math.inf)
    if valid_ms <= 0:
        secret = "The password" if token is None else f'Token "{token.name}"'
        raise Unauthorized(f'{secret} of user "{user}" has expired')
    return Login(user, token, valid_ms / 1000, role.password if token is None else token.verifier)


class TokenIndex:
    """Finds named tokens by their secrets, with one hash and one lookup."""

    def __init__(self, roles: Callable[[], Mapping[str, Role]]) -> None:
        self._roles = roles
        self._indexed: Mapping[str, Role] | None = None
        self._by_digest: dict[str, tuple[str, NamedToken]] = {}

    def find(self, secret: str) -> tuple[str, NamedToken] | None:
        """Return the user and the token that have this secret, or None."""
        if not secret.startswith(TOKEN_PREFIX):
            return None
        if (roles := self._roles()) is not self._indexed:
            self._by_digest = {
                token.digest: (role.name, token) for role in roles.values() for token in role.tokens.values()
            }
            self._indexed = roles
        return self._by_digest.get(digest_secret(secret))
