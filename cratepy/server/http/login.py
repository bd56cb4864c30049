"""Authenticates the requests of one HTTP connection from their headers.

A successful login is reused for later requests with the same credentials, until the roles change or they expire.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable, Mapping
from typing import NamedTuple

from cratepy.errors import CrateError, NotJoined, Unauthorized
from cratepy.model.catalog.named_tokens import NamedToken
from cratepy.model.catalog.roles import Role, find_role_id
from cratepy.model.token_secrets import TOKEN_PREFIX
from cratepy.protocols.http.requests import Request, browser_host
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.console_logins import parse_key
from cratepy.server.auth.host_based import Client
from cratepy.server.http.login_route import LOGIN_KEY_HEADER, read_login_cookies
from cratepy.server.net.sockets import ClientSocket
from cratepy.statements.audit.entries import Actor
from cratepy.statements.logins import Login
from cratepy.statements.session.registry import Identity
from cratepy.statements.session.session import SessionServices


class _Credentials(NamedTuple):
    """All that a request's headers contribute to its authentication."""

    authorization: str | None
    #: The host name that a browser has requested, or "" for other clients.
    host: str
    #: The two halves of a login of the console.
    key: str | None = None
    cookies: tuple[str, ...] = ()

    @property
    def are_given(self) -> bool:
        return self.authorization is not None or self.key is not None


def _read_credentials(headers: Mapping[str, str]) -> _Credentials:
    if LOGIN_KEY_HEADER in headers:
        # The key takes precedence, because a browser adds a Basic login that it has cached on its own.
        return _Credentials(None, browser_host(headers), headers[LOGIN_KEY_HEADER], read_login_cookies(headers))
    return _Credentials(headers.get("authorization"), browser_host(headers))


class HttpLogin:
    """The login state of one HTTP connection. ``on_login`` is called after each successful authentication."""

    def __init__(
        self,
        client: ClientSocket,
        services: SessionServices,
        authenticator: Authenticator,
        on_login: Callable[[], None],
        *,
        protocol: str = "http",
    ) -> None:
        self._protocol = protocol
        #: The user that the latest request has claimed to be, as far as that is known.
        self._claimed_user = ""
        self._client = client
        self._services = services
        self._authenticator = authenticator
        self._on_login = on_login
        #: The last successful login: the credentials, the roles at that time, the login, and the expiry time.
        self._admitted: tuple[_Credentials, Mapping[str, Role], Login, float] | None = None
        #: The user towards whose CONNECTION LIMIT this connection counts.
        self._counted_user: Identity | None = None

    @property
    def token(self) -> NamedToken | None:
        """The named token by which the last request was authenticated, or None."""
        return None if self._admitted is None else self._admitted[2].token

    @property
    def last_login(self) -> Login:
        """The login of the last request, which must have been authenticated."""
        assert self._admitted is not None
        return self._admitted[2]

    @property
    def is_current(self) -> bool:
        """True if a request with the credentials of the last one would be admitted without another check."""
        admitted, services = self._admitted, self._services
        if admitted is None or admitted[1] is not services.cluster.state.roles or not services.cluster.is_joined:
            return False
        return services.clock.monotonic() < admitted[3]

    def close(self) -> None:
        """Stop counting the connection for its user."""
        if self._counted_user is not None:
            self._services.sessions.remove_connection(self._counted_user)
            self._counted_user = None

    async def authenticate(self, headers: Mapping[str, str]) -> str:
        """Authenticate a request and return its user name.

        Raises Unauthorized, TooManyConnections, or NotJoined while the node does not know the users yet.
        """
        claim = _read_credentials(headers)
        if not self._services.cluster.is_joined and claim.are_given:
            raise NotJoined("node has not joined the cluster yet")
        roles = self._services.cluster.state.roles
        admitted, now = self._admitted, self._services.clock.monotonic()
        if admitted is None or admitted[0] != claim or admitted[1] is not roles or now >= admitted[3]:
            self._admitted = None
            login = await self._admit(claim)
            self._admitted = admitted = claim, roles, login, now + login.valid_s
            self._on_login()
        return admitted[2].user

    async def _admit(self, credentials: _Credentials) -> Login:
        """Authenticate the client, count the connection for its user, and record the outcome in the audit log."""
        services, client = self._services, self._client
        self._claimed_user = ""
        try:
            if credentials.key is None:
                login = await self._log_in(credentials.authorization, credentials.host)
            else:
                login = await self._resume_login(credentials.key, credentials)
            self._claimed_user, current = login.user, services.cluster.state.roles
            if (identity := (login.user, find_role_id(current, login.user))) != self._counted_user:
                self.close()
                services.sessions.add_connection(current, login.user)
                self._counted_user = identity
        except CrateError as error:
            # A request without credentials is only a password prompt.
            if credentials.are_given or client.certified_name is not None:
                services.audit.record_failed_login(
                    self._claimed_user, error, address=client.peer_address, protocol=self._protocol
                )
            raise
        if services.audit.is_enabled:
            services.audit.record_login(self._describe(login))
        return login

    def _describe(self, login: Login) -> Actor:
        token = None if login.token is None else login.token.name
        address = self._client.peer_address or None
        return Actor(username=login.user, login_user=login.user, address=address, protocol=self._protocol, token=token)

    def audit_refusal(self, request: Request, error: CrateError) -> None:
        """Record the error of the last authenticated request in the audit log, if it is a refusal."""
        if self._admitted is not None:
            actor = self._describe(self._admitted[2])
            self._services.audit.record_refusal(actor, f"{request.method} {request.path}", error)

    async def _log_in(self, header: str | None, host: str) -> Login:
        """Authenticate the client by its Authorization header.

        Without a header, the user is the one in its certificate, or else the default user. ``host`` is the host name
        that a browser requested, or "" for other clients. Raises Unauthorized.
        """
        client = self._client
        header = _from_influx_token(_from_api_key(header))
        scheme, _, token = (header or "").partition(" ")
        if scheme.lower() == "bearer":
            return await self._authenticator.check_token(
                token.strip(),
                client.peer_address,
                is_encrypted=client.is_encrypted,
                browser_host=host,
                is_other_user=client.is_other_user,
            )
        name, colon, password = self._parse_credentials(header)
        if header is None and client.certified_name is not None:
            name = client.certified_name
        if header is None or colon:
            self._claimed_user = name
        claim = self._claim_to_be(name)
        if password and (login := await self._authenticator.check_named_token(password, claim)) is not None:
            return login
        if not name and password and password.startswith(TOKEN_PREFIX):
            raise Unauthorized("The token is unknown, or has been revoked")
        try:
            return await self._verify_claim(claim, password, host=host)
        except Unauthorized:
            if header is None or colon:
                raise
            # What was taken for the user's name may be a password or another system's key, so no log may repeat it.
            raise Unauthorized("The credentials have to be user:password") from None

    async def _resume_login(self, encoded_key: str, credentials: _Credentials) -> Login:
        """Authenticate the console by the key and the cookie that ``/_login`` has given it. Raises Unauthorized."""
        key = parse_key(encoded_key)
        self._claimed_user = key.user
        claim = self._claim_to_be(key.user)
        if not key.name:
            return await self._verify_claim(claim, None, host=credentials.host)
        return await self._authenticator.check_console_login(claim, key, credentials.cookies)

    def _claim_to_be(self, user: str) -> Client:
        client = self._client
        return Client(
            user=user,
            address=client.peer_address,
            protocol="http",
            is_encrypted=client.is_encrypted,
            is_other_user=client.is_other_user,
        )

    async def _verify_claim(self, claim: Client, password: str | None, *, host: str) -> Login:
        """Authenticate the claimed user with the method that the rules select. Raises Unauthorized."""
        match await self._authenticator.select_method(claim):
            case "trust" if self._authenticator.trusts_browser_at(host):
                return await self._authenticator.trust(claim)
            case "trust" if not password:
                raise Unauthorized(
                    f'A browser needs a password at "{host}", because auth.trust.http_allowed_hosts does not name it'
                )
            case "cert":
                return await self._authenticator.check_certificate(claim, self._client.certified_name)
            case "password" if password is None:
                raise Unauthorized("This server requires a user name and a password")
            case "password" | "trust":
                return await self._authenticator.check_password(claim, password)
            case method:
                raise Unauthorized(f'User "{claim.user}" has to log in by {method}, with a Bearer token')

    def _parse_credentials(self, header: str | None) -> tuple[str, str, str | None]:
        """Return the user of a Basic Authorization header, its colon if it has one, and the password.

        Without a header, that is the default user and no password. Raises Unauthorized for any other header.
        """
        if header is None:
            return self._authenticator.http_default_user, "", None
        scheme, _, credentials = header.partition(" ")
        if scheme.lower() != "basic":
            raise Unauthorized("Only Basic and Bearer authentication are supported")
        try:
            return base64.b64decode(credentials.strip(), validate=True).decode().partition(":")
        except (binascii.Error, UnicodeDecodeError) as error:
            raise Unauthorized("Malformed credentials") from error


def _from_api_key(header: str | None) -> str | None:
    """Return the header of Elasticsearch's clients as one with a token, and any other unchanged.

    Their key is ``id:secret`` in Base64, which stands for a user and a password or token here. A client that takes the
    encoded key can be given a named token instead.
    """
    scheme, _, key = (header or "").partition(" ")
    if scheme.lower() != "apikey":
        return header
    return f"Token {key}" if key.strip().startswith(TOKEN_PREFIX) else f"Basic {key}"


def _from_influx_token(header: str | None) -> str | None:
    """Return the standard form of the Authorization header that InfluxDB's clients send, and any other unchanged.

    Their token is ``user:password``, as in InfluxDB 1.8, or a named token or JSON Web Token, which have no colon. A
    named token becomes the password of an empty user. They send the scheme even if they have no token.
    """
    scheme, _, token = (header or "").partition(" ")
    if scheme.lower() not in ("token", "bearer"):
        return header
    if ":" not in token and token.strip().startswith(TOKEN_PREFIX):
        token = f":{token.strip()}"
    if ":" in token:
        return f"Basic {base64.b64encode(token.encode('latin-1')).decode()}"
    if scheme.lower() == "bearer" or token.count(".") == 2:
        return f"Bearer {token}"
    if token.strip():
        raise Unauthorized("A token has to be user:password, or a JSON Web Token")
    return None
