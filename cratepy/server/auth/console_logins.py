"""Stores, finds and revokes the logins by which the console remembers its user.

The secret of a login has two halves. One is in a cookie, which no script can read. The other is in a *key*, which the
console keeps and sends as a header. The cookie alone would not do, because a browser sends it to every port of a host.
See docs/architecture/clients.md#credentials.
"""

from __future__ import annotations

import base64
import contextlib
import secrets
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from cratepy.errors import RequestTimeout, Unauthorized, UnsupportedFeature
from cratepy.model.catalog.named_tokens import ConsoleLogin
from cratepy.model.cluster.commands import DropToken, StoreConsoleLogin
from cratepy.model.token_secrets import digest_secret
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.clock import Clock
from cratepy.statements.logins import Login, admit_by_secret
from cratepy.support.decoders import make_json_decoder
from cratepy.support.stored_times import is_in_future

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: How long a user waits for the master to store or revoke a login, or for this node to learn of a new one.
CONSOLE_LOGIN_WAIT_S: Final = 5.0
_ENDED: Final = "The login has expired, or has been revoked"


class LoginKey(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The half of a login that the console keeps. For a user who needs no password, it has only the user's name."""

    user: str
    name: str = ""
    secret: str = ""
    #: The version of a cluster state that has the login.
    state_version: int = 0

    def encode(self) -> str:
        """Return the key as the value of a header."""
        return base64.urlsafe_b64encode(msgspec.json.encode(self)).decode()


_KEY_DECODER: Final = make_json_decoder(LoginKey)


def parse_key(text: str) -> LoginKey:
    """Return the key in a header. Raises Unauthorized if it is malformed."""
    try:
        return _KEY_DECODER.decode(base64.urlsafe_b64decode(text))
    except ValueError, msgspec.DecodeError:
        raise Unauthorized("The key of the login is malformed") from None


class NewLogin(NamedTuple):
    """What a browser is given for a stored login."""

    key: LoginKey
    cookie: str
    valid_until_ms: int


class ConsoleLogins:
    """The logins of the console in the cluster state. Only storing and revoking them needs a master."""

    def __init__(self, cluster: ClusterService, clock: Clock, *, lifetime_s: float) -> None:
        self._cluster = cluster
        self._clock = clock
        self.lifetime_s = lifetime_s

    async def store(self, login: Login) -> NewLogin:
        """Store a login for a user whose password or named token has just been checked.

        Raises UnsupportedFeature if logins cannot be stored, and the errors of a command for the master.
        """
        state = self._cluster.state
        if self.lifetime_s <= 0:
            raise UnsupportedFeature("auth.console.login_lifetime is 0")
        if not state.all_nodes_have(Capability.CONSOLE_LOGINS):
            raise UnsupportedFeature("Some nodes of the cluster have not been upgraded yet")
        cookie = secrets.token_hex(32)
        secret = secrets.token_hex(32)
        now_ms = self._clock.wall_ms()
        stored = ConsoleLogin(
            name=f"console_{secrets.token_hex(8)}",
            digest=_digest_halves(cookie, secret),
            created_ms=now_ms,
            valid_until_ms=now_ms + round(min(self.lifetime_s, login.valid_s) * 1000),
            token_name=None if login.token is None else login.token.name,
        )
        assert login.verifier is not None
        command = StoreConsoleLogin(user=login.user, login=stored, verifier=login.verifier)
        state = await self._cluster.submit(command, timeout_s=CONSOLE_LOGIN_WAIT_S)
        return NewLogin(LoginKey(login.user, stored.name, secret, state.version), cookie, stored.valid_until_ms)

    async def admit(self, key: LoginKey, cookies: Sequence[str]) -> Login:
        """Return the login that a key makes with one of the cookies. Raises Unauthorized if it is not valid."""
        stored = await self.find(key, cookies)
        state = self._cluster.state
        now_ms = self._clock.wall_ms()
        # A login from a clock that was a year ahead must not last for a year. Less than a lifetime is tolerated, so
        # that the console still works on two machines whose clocks disagree.
        if is_in_future(stored.created_ms, now_ms + stored.valid_until_ms - stored.created_ms):
            raise Unauthorized(_ENDED)
        # An older master could not revoke the login.
        if now_ms >= stored.valid_until_ms or not state.all_nodes_have(Capability.CONSOLE_LOGINS):
            raise Unauthorized(_ENDED)
        token = None if stored.token_name is None else state.roles[key.user].tokens[stored.token_name]
        valid_s = admit_by_secret(state.roles, key.user, token, now_ms=now_ms).valid_s
        # Without a verifier, this login cannot be exchanged for one that expires later.
        return Login(key.user, token, min(valid_s, (stored.valid_until_ms - now_ms) / 1000))

    async def revoke(self, user: str, stored: ConsoleLogin) -> None:
        """End a login on all nodes. Raises the errors of a command for the master."""
        command = DropToken(user=user, name=stored.name, if_exists=True)
        await self._cluster.submit(command, timeout_s=CONSOLE_LOGIN_WAIT_S)

    async def find(self, key: LoginKey, cookies: Sequence[str]) -> ConsoleLogin:
        """Return the stored login that has both halves. Raises Unauthorized if there is none."""
        if cookies:
            # Behind a balancer, the first request can reach a node before the state with its login does.
            with contextlib.suppress(RequestTimeout):
                await self._cluster.wait_for(
                    lambda state: state.version >= key.state_version, timeout_s=CONSOLE_LOGIN_WAIT_S
                )
        role = self._cluster.state.roles.get(key.user)
        stored = None if role is None else role.console_logins.get(key.name)
        if stored is None or not any(_digest_halves(cookie, key.secret) == stored.digest for cookie in cookies):
            raise Unauthorized(_ENDED)
        return stored


def _digest_halves(cookie: str, secret: str) -> str:
    return digest_secret(f"{cookie};{secret}")
