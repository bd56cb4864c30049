"""Verifies the JSON Web Tokens that HTTP clients present instead of a password.

A token belongs to the user whose ``jwt`` properties match its issuer and user name. Keys are fetched only from issuers
that an administrator has assigned to a user, and are cached for as long as the response allows.

The rejection of an unsigned token reveals nothing about users or issuers, and such tokens cannot trigger a key download
more often than every few seconds. The reason for a failed download goes to the log. Sources: RFC 7519, RFC 7517;
CrateDB's docs, "JWT authentication".
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec
import trio

from cratepy import limits
from cratepy.errors import Unauthorized
from cratepy.model.catalog.roles import Role
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.runtime.clock import Clock
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from jwt import PyJWK

_ALGORITHMS: Final = ("RS256", "RS384", "RS512")
#: The upper bound for an expiry time. JSON allows larger numbers, but they are not meaningful times.
_LATEST_S: Final = 2**53
log = logging.getLogger("cratepy.node")


@dataclass(frozen=True, slots=True)
class IssuerKeys:
    """An issuer's cached public keys by key id, with the time of the download and the time until which they may be
    used.
    """

    by_id: Mapping[str, PyJWK]
    fetched_at: float
    until: float


class TokenChecker:
    """Verifies tokens, and caches the public keys of their issuers."""

    def __init__(
        self,
        *,
        roles: Callable[[], Mapping[str, Role]],
        clock: Clock,
        cluster_uuid: Callable[[], str],
        outside: ExternalAccessPolicy,
    ) -> None:
        self._outside = outside
        self._roles = roles
        self._clock = clock
        self._cluster_uuid = cluster_uuid
        #: The keys and a lock for each issuer. One task downloads, and the others wait for its result.
        self._keys: dict[str, IssuerKeys] = {}
        self._fetch_locks: dict[str, trio.Lock] = {}

    def find_claimed_user(self, token: str) -> Role:
        """Return the user that the token claims to belong to, without verifying its signature.

        Raises Unauthorized if no user matches.
        """
        import jwt  # imported late, because few clients use tokens

        if len(token) > limits.TOKEN_CHARS_MAX:
            raise Unauthorized(f"A token has at most {limits.TOKEN_CHARS_MAX} characters")
        try:
            claims = jwt.decode(token, options={"verify_signature": False})
        except jwt.PyJWTError as error:
            raise Unauthorized(f"Malformed token: {error}") from error
        issuer, name = claims.get("iss"), claims.get("username")
        for role in self._roles().values():
            if role.is_user and role.jwt is not None and (role.jwt.iss, role.jwt.username) == (issuer, name):
                return role
        raise _make_untrusted_token_error()

    async def check(self, token: str, role: Role) -> float:
        """Verify the token's signature and claims for the user, and return the number of seconds for which it remains
        valid. Raises Unauthorized.
        """
        import jwt

        assert role.jwt is not None
        try:
            header = jwt.get_unverified_header(token)
            key = await self._get_key(role.jwt.iss, str(header.get("kid", "")))
            claims: dict[str, Any] = jwt.decode(
                token,
                key,
                algorithms=_ALGORITHMS,
                issuer=role.jwt.iss,
                audience=role.jwt.aud or self._cluster_uuid(),
                options={"require": ["iss", "aud"], "verify_exp": False, "verify_nbf": False, "verify_iat": False},
            )
        except (jwt.InvalidAudienceError, jwt.MissingRequiredClaimError) as error:
            raise Unauthorized(f"This token is not valid: {error}") from error
        except jwt.PyJWTError as error:
            raise _make_untrusted_token_error() from error
        now_s = self._clock.wall_ms() / 1000
        expires, begins = claims.get("exp", float("inf")), claims.get("nbf", 0)
        if not isinstance(expires, int | float) or not isinstance(begins, int | float) or not begins <= now_s < expires:
            raise Unauthorized("This token is not valid now")
        return float(min(expires, _LATEST_S) - now_s)

    async def _get_key(self, issuer: str, key_id: str) -> PyJWK:
        """Return the issuer's signing key, downloading its keys if needed. Raise if it has no key with this id."""
        # A token with a known key does not wait for the lock, which is held for seconds while the issuer is down.
        if self._needs_fetch(issuer, key_id):
            async with self._fetch_locks.setdefault(issuer, trio.Lock()):
                if self._needs_fetch(issuer, key_id):
                    self._keys[issuer] = await self._download_keys(issuer)
        key = self._keys[issuer].by_id.get(key_id)
        if key is None:
            raise _make_untrusted_token_error()
        return key

    def _needs_fetch(self, issuer: str, key_id: str) -> bool:
        """Return True if the issuer's keys are absent or expired, or lack this key and may be fetched again."""
        known, now = self._keys.get(issuer), self._clock.monotonic()
        if known is None or now >= known.until:
            return True
        return key_id not in known.by_id and now >= known.fetched_at + limits.ISSUER_PAUSE_S

    async def _download_keys(self, issuer: str) -> IssuerKeys:
        """Download and return the issuer's keys, without storing them.

        A failure is logged, not raised. The result then has the cached keys if they have not expired, and otherwise no
        keys.
        """
        from cratepy.server.auth.issuers import fetch_keys  # imported late, because few clients use tokens

        now = self._clock.monotonic()
        try:
            with trio.fail_after(
                2 * limits.ISSUER_WAIT_S
            ):  # a server that trickles bytes never hits the socket timeout
                body, max_age_s = await trio.to_thread.run_sync(
                    fetch_keys, issuer, self._outside, abandon_on_cancel=True
                )
            return IssuerKeys(_parse_key_set(body), now, now + max(max_age_s, limits.ISSUER_PAUSE_S))
        except (OSError, ValueError, trio.TooSlowError, msgspec.DecodeError) as error:
            log.warning("the keys of token issuer %s cannot be read: %s", issuer, str(error) or "it is too slow")
        known, now = self._keys.get(issuer), self._clock.monotonic()
        if known is not None and known.by_id and now < known.until:
            return IssuerKeys(known.by_id, now, known.until)
        return IssuerKeys({}, now, now + limits.ISSUER_PAUSE_S)


def _make_untrusted_token_error() -> Unauthorized:
    """Return the error for an unknown user or an invalid signature.

    Both have the same message, so that it reveals nothing.
    """
    return Unauthorized("No user has the issuer and the username of this token, or the issuer has not signed it")


def _parse_key_set(body: bytes) -> dict[str, PyJWK]:
    """Parse a JSON Web Key Set and return its RSA signature keys by key id. Raises ValueError or DecodeError."""
    import jwt

    reply = msgspec.json.decode(body)
    listed = reply.get("keys") if isinstance(reply, dict) else None
    if not isinstance(listed, list):
        raise ValueError("the reply has no keys")
    found = {}
    for key in listed:
        if not isinstance(key, dict) or key.get("kty") != "RSA" or key.get("use", "sig") != "sig":
            continue
        algorithm = key.get("alg", _ALGORITHMS[0])
        if algorithm in _ALGORITHMS:  # the other algorithms are for encryption
            try:
                found[str(key.get("kid", ""))] = jwt.PyJWK(key, algorithm=algorithm)
            except jwt.PyJWTError as error:
                raise ValueError(str(error)) from error
    return found
