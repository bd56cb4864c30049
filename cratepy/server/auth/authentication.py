"""Authenticates clients with the method that the rules of :mod:`cratepy.server.auth.host_based` select.

PostgreSQL clients prove their password with SCRAM-SHA-256, and HTTP clients send it. An unknown user is challenged and
rejected exactly like a user with a wrong password, with the same message and after the same work. A named token
is accepted wherever the rules ask for a password.

Each failure delays the next rejection of the same user from the same address, by a few seconds at most. That slows down
guessing without letting an attacker lock a user out.
"""

from __future__ import annotations

import hashlib
import secrets
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from hashlib import blake2b
from ipaddress import ip_address
from typing import Final

import trio

from cratepy import limits
from cratepy.errors import Unauthorized
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.passwords import Verifier, parse_verifier, verify_password
from cratepy.model.catalog.roles import Role, find_role_id
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.protocols.postgres.scram import ScramServer
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.scheduler import limit_threads
from cratepy.runtime.clock import Clock
from cratepy.server.auth.console_logins import ConsoleLogins, LoginKey
from cratepy.server.auth.host_based import DEFAULT_RULES, Client, Rule
from cratepy.server.auth.refused_logins import RefusedLogins
from cratepy.server.auth.tokens import TokenChecker
from cratepy.statements.logins import Login, TokenIndex, admit, admit_by_secret
from cratepy.support.records import dataclass

#: Passwords that are checked concurrently. Further checks wait.
PASSWORD_CHECKS_MAX: Final = 2
#: The delay after a wrong password, which doubles with each failure up to the maximum, and the time after which
#: failures are forgotten.
LOGIN_DELAY_FIRST_S: Final = 0.05
LOGIN_DELAY_MAX_S: Final = 3.0
LOGIN_FAILURES_FORGOTTEN_S: Final = 600.0
#: Users and addresses whose login failures are remembered, and verified passwords that are cached.
LOGIN_FAILURES_MAX: Final = 10_000
PROVEN_PASSWORDS_MAX: Final = 1_000
#: How long an authentication rule with a host name waits for DNS. After that the rule does not match.
RESOLVER_WAIT_S: Final = 2.0
#: Concurrent DNS lookups.
RESOLVER_LOOKUPS_MAX: Final = 8

Roles = Callable[[], Mapping[str, Role]]
_NONCE_BYTES: Final = 18
#: The rules while host-based authentication is disabled. The second is for clients that the first may not trust.
_TRUST_ALL: Final = (Rule(method="trust"), Rule(method="password"))


@dataclass(slots=True)
class _Failures:
    """A count of failed logins and the time of the last one."""

    count: int
    last_at: float


class Authenticator:
    """Checks the credentials of a node's clients. If ``rules`` is None, every existing user is trusted.

    A rule that trusts some addresses does not apply to other system users. With ``trusts_only_own_user``, neither does
    one that trusts all.
    """

    def __init__(
        self,
        *,
        roles: Roles,
        clock: Clock,
        rules: Sequence[Rule] | None = DEFAULT_RULES,
        trusts_only_own_user: bool = False,
        cluster_uuid: Callable[[], str] = str,
        http_default_user: str = SUPERUSER,
        own_hosts: Sequence[str] = (),
        outside: ExternalAccessPolicy | None = None,
        console_logins: ConsoleLogins | None = None,
    ) -> None:
        self.console_logins = console_logins
        self._roles = roles
        self._clock = clock
        self._rules = _TRUST_ALL if rules is None else rules
        self._trusts_only_own_user = trusts_only_own_user
        self._cluster_uuid = cluster_uuid
        #: The user of an HTTP request without credentials.
        self.http_default_user = http_default_user
        #: The host names of this node under which a browser is trusted.
        self._own_hosts = ("localhost", "*.localhost", *(host.lower().removesuffix(".") for host in own_hosts))
        self.refused_logins = RefusedLogins(clock)
        self._tokens = TokenChecker(
            roles=roles, clock=clock, cluster_uuid=cluster_uuid, outside=outside or ExternalAccessPolicy()
        )
        self._named_tokens = TokenIndex(roles)
        self._failures: OrderedDict[tuple[str, str], _Failures] = OrderedDict()
        #: Keyed digests of verified passwords, with their verifiers, so that a client that reconnects for each request
        #: pays for the hashing once.
        self._verified_passwords: Cache[bytes, str] = Cache(CacheName.PASSWORDS, PROVEN_PASSWORDS_MAX)
        self._key = secrets.token_bytes(32)
        #: Logins have their own thread limits, so that they cannot delay statements.
        self._checks = limit_threads("password checks", PASSWORD_CHECKS_MAX)
        self._lookups = limit_threads("login lookups", RESOLVER_LOOKUPS_MAX)

    async def select_method(self, client: Client) -> str:
        """Return the authentication method of the first rule that matches the client.

        Return ``trust`` if host-based authentication is disabled. A rule whose DNS lookup times out is skipped. Raises
        Unauthorized if no rule matches, or if only the client's system user keeps it from being the superuser.
        """
        is_trust_withheld = False
        for rule in self._rules:
            if not await self._matches(rule, client):
                continue
            if rule.method == "trust" and not self._may_trust(rule, client):
                is_trust_withheld = True
            elif is_trust_withheld and rule.method == "password" and client.user == SUPERUSER:
                break  # The superuser has no password, and a prompt for one would hide the advice.
            else:
                return rule.method
        if is_trust_withheld:
            raise Unauthorized(
                f'trust authentication failed for user "{client.user}": only the system user who runs the node needs '
                "no password. Log in with a user name and a password. To create them, run cratepy shell as that system "
                "user, or on Linux as root, and enter: CREATE USER admin WITH (password = '...'); GRANT ALL TO admin"
            )
        raise Unauthorized(
            f'No rule of auth.host_based lets in user "{client.user}" from {client.address or "this machine"} by '
            f"{client.protocol}"
        )

    async def _matches(self, rule: Rule, client: Client) -> bool:
        if not rule.needs_dns_lookup:
            return rule.matches(client)
        with trio.move_on_after(RESOLVER_WAIT_S):
            return await trio.to_thread.run_sync(rule.matches, client, abandon_on_cancel=True, limiter=self._lookups)
        return False

    def _may_trust(self, rule: Rule, client: Client) -> bool:
        return not client.is_other_user or (rule.is_for_every_address and not self._trusts_only_own_user)

    def trusts_browser_at(self, host: str) -> bool:
        """Return True if the method ``trust`` may apply to a browser that requests this host.

        That holds for the node's own host names, for IP addresses, and for an empty host, which means a client that is
        not a browser. The owner of any other name can point it at this node (DNS rebinding), and a page of that name
        would then be trusted like the person who opened it. An IP address cannot be pointed elsewhere.
        """
        if not host or any(fnmatchcase(host, pattern) for pattern in self._own_hosts):
            return True
        try:
            ip_address(host)
        except ValueError:
            return False
        return True

    async def trust(self, client: Client) -> Login:
        """Log the client in without checking credentials. Raises Unauthorized if there is no such user."""
        role = self._roles().get(client.user)
        if client.user != SUPERUSER and (role is None or not role.is_user):
            raise await self._record_failure(client)
        return admit(self._roles(), client.user)

    async def check_certificate(self, client: Client, name: str | None) -> Login:
        """Log the client in if its user name equals ``name``, the name in its verified certificate.

        Raises Unauthorized otherwise.
        """
        if name is None or name != client.user:
            raise await self._record_failure(client)
        return await self.trust(client)

    async def check_named_token(self, secret: str, claim: Client) -> Login | None:
        """Log an HTTP client in by a named token. Return None if the claimed user has no token with this secret.

        An empty user stands for the owner of the token. Raises Unauthorized if the token has expired, or the user may
        not log in with a password.
        """
        found = self._named_tokens.find(secret)
        if found is None or claim.user not in ("", found[0]):
            return None
        user, token = found
        client = replace(claim, user=user)
        if (method := await self.select_method(client)) not in ("password", "trust"):
            raise Unauthorized(f'User "{user}" has to log in by {method}, not by a named token')
        return admit_by_secret(self._roles(), user, token, now_ms=self._clock.wall_ms())

    async def check_console_login(self, client: Client, key: LoginKey, cookies: Sequence[str]) -> Login:
        """Log a browser in by a stored login, where the rules accept a password. Raises Unauthorized."""
        method = await self.select_method(client)
        if self.console_logins is None or method not in ("password", "trust"):
            raise Unauthorized(f'User "{client.user}" has to log in by {method}')
        return await self.console_logins.admit(key, cookies)

    async def check_token(
        self, token: str, address: str, *, is_encrypted: bool, browser_host: str = "", is_other_user: bool = False
    ) -> Login:
        """Log a client in by a JSON Web Token.

        If the user's method is ``trust`` and :meth:`trusts_browser_at` accepts ``browser_host``, the token only names
        the user: it is not verified and never expires. Raises Unauthorized if the token is invalid or the user must log
        in by another method.
        """
        role = self._tokens.find_claimed_user(token)
        client = Client(
            user=role.name, address=address, protocol="http", is_encrypted=is_encrypted, is_other_user=is_other_user
        )
        match await self.select_method(client):
            case "trust" if self.trusts_browser_at(browser_host):
                return await self.trust(client)
            case "trust" | "jwt":
                valid_s = await self._tokens.check(token, role)
                if find_role_id(self._roles(), role.name) != role.id:
                    raise Unauthorized(f'User "{role.name}" was dropped during the login')
                return Login(admit(self._roles(), role.name).user, valid_s=valid_s)
            case method:
                raise Unauthorized(f'User "{role.name}" has to log in by {method}, not by a token')

    async def check_password(self, client: Client, password: str | None) -> Login:
        """Log the client in if the password is correct and has not expired. Raises Unauthorized otherwise."""
        text, verifier = self._get_verifier(client.user)
        # Unlike HMAC, a keyed BLAKE2 of a short text keeps the interpreter's lock, which a busy node is slow to return.
        proof = blake2b(f"{client.user}\0{password}".encode("utf-8", "surrogatepass"), key=self._key).digest()
        if text is not None and self._verified_passwords.get(proof) == text:
            return admit_by_secret(self._roles(), client.user, None, now_ms=self._clock.wall_ms())
        is_right = password is not None and await trio.to_thread.run_sync(
            verify_password, password, verifier, limiter=self._checks
        )
        # Meanwhile the password may have been changed, or the name may have gone to another user.
        if text is None or not is_right or self._get_verifier(client.user)[0] != text:
            raise await self._record_failure(client)
        self._verified_passwords.put(proof, text)
        self._failures.pop((client.user, client.address), None)
        return admit_by_secret(self._roles(), client.user, None, now_ms=self._clock.wall_ms())

    def start_scram(self, client: Client, binding: bytes | None) -> ScramServer:
        """Start a SCRAM exchange for the client. It always fails for a user without a password or a token."""
        return ScramServer(self._get_verifier(client.user)[1], secrets.token_urlsafe(_NONCE_BYTES), binding)

    async def finish_scram(self, client: Client, exchange: ScramServer, message: str) -> tuple[Login, str]:
        """Check the client's final SCRAM message against the user's password and tokens.

        Return the login and the server's final message. Raises Unauthorized.
        """
        role = self._roles().get(client.user)
        tokens = {} if role is None else {token.verifier: token for token in role.tokens.values()}
        if tokens:
            others = map(parse_verifier, tokens)
            last = await trio.to_thread.run_sync(exchange.final, message, others, limiter=self._checks)
        else:
            last = exchange.final(message)
        token = tokens.get(str(exchange.proven))
        # The client sets the pace of the exchange, so the password with which it began may no longer be the user's.
        if last is None or (token is None and exchange.proven != self._get_verifier(client.user)[1]):
            raise await self._record_failure(client)
        self._failures.pop((client.user, client.address), None)
        return admit_by_secret(self._roles(), client.user, token, now_ms=self._clock.wall_ms()), last

    def _get_verifier(self, user: str) -> tuple[str | None, Verifier]:
        """Return the user's password verifier, as stored text and parsed. For a user without one, return None and a
        dummy that no password matches.

        The dummy's salt is the same on every attempt, like a real user's, so that it does not reveal that the user is
        unknown.
        """
        role = self._roles().get(user)
        if role is not None and role.is_user and role.password is not None:
            return role.password, parse_verifier(role.password)
        salt = hashlib.sha256(f"{self._cluster_uuid()} {user}".encode("utf-8", "surrogatepass")).digest()
        iterations = limits.PASSWORD_ITERATIONS
        if role is not None and role.is_user and role.first_verifier is not None:  # The user's tokens need their salt.
            shared = parse_verifier(role.first_verifier)
            salt, iterations = shared.salt, shared.iterations
        return None, Verifier(salt, secrets.token_bytes(32), secrets.token_bytes(32), iterations)

    async def _record_failure(self, client: Client) -> Unauthorized:
        """Record a failed login and return the error to raise, after a delay that grows with the number of recent
        failures.
        """
        now = self._clock.monotonic()
        key = (client.user, client.address)
        failures = self._failures.pop(key, None)
        if failures is None or now - failures.last_at > LOGIN_FAILURES_FORGOTTEN_S:
            failures = _Failures(0, now)
        failures.count, failures.last_at = failures.count + 1, now
        self._failures[key] = failures
        if len(self._failures) > LOGIN_FAILURES_MAX:
            self._failures.popitem(last=False)
        await trio.sleep(min(LOGIN_DELAY_FIRST_S * 2 ** min(failures.count - 1, 16), LOGIN_DELAY_MAX_S))
        return Unauthorized(f'password authentication failed for user "{client.user}"')
