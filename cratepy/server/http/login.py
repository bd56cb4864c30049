"""Authenticates the requests of one HTTP connection from their headers.

A successful login is reused for later requests with the same credentials, until the roles change or the token expires.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable, Mapping

from cratepy.errors import NotJoined, Unauthorized
from cratepy.model.catalog.roles import Role
from cratepy.protocols.http.requests import browser_host
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.host_based import Client
from cratepy.server.net.sockets import ClientSocket
from cratepy.server.session.session import SessionServices


class HttpLogin:
    """The login state of one HTTP connection. ``on_login`` is called after each successful authentication."""

    def __init__(
        self,
        client: ClientSocket,
        services: SessionServices,
        authenticator: Authenticator,
        on_login: Callable[[], None],
    ) -> None:
        self._client = client
        self._services = services
        self._authenticator = authenticator
        self._on_login = on_login
        #: The last successful login: (credentials, browser's host), the roles at that time, the user, and the expiry
        #: time.
        self._admitted: tuple[tuple[str | None, str], Mapping[str, Role], str, float] | None = None

    async def authenticate(self, headers: Mapping[str, str]) -> str:
        """Authenticate a request and return its user name.

        Raises Unauthorized, or NotJoined while the node does not know the users yet.
        """
        if not self._services.cluster.is_joined and "authorization" in headers:
            raise NotJoined("node has not joined the cluster yet")
        claim, roles = (headers.get("authorization"), browser_host(headers)), self._services.cluster.state.roles
        admitted, now = self._admitted, self._services.clock.monotonic()
        if admitted is None or admitted[0] != claim or admitted[1] is not roles or now >= admitted[3]:
            self._admitted = None
            user, seconds = await self._log_in(*claim)
            self._admitted = admitted = claim, roles, user, now + seconds
            self._on_login()
        return admitted[2]

    async def _log_in(self, header: str | None, host: str) -> tuple[str, float]:
        """Authenticate the client by its Authorization header.

        Without a header, the user is the one in its certificate, or else the default user. ``host`` is the host name
        that a browser requested, or "" for other clients. Return the user and the number of seconds for which the
        credentials are valid. Raises Unauthorized.
        """
        client = self._client
        header = _from_influx_token(header)
        scheme, _, token = (header or "").partition(" ")
        if scheme.lower() == "bearer":
            return await self._authenticator.check_token(
                token.strip(), client.peer_address, is_encrypted=client.is_encrypted, browser_host=host
            )
        name, password = self._parse_credentials(header)
        if header is None and client.certified_name is not None:
            name = client.certified_name
        claim = Client(user=name, address=client.peer_address, protocol="http", is_encrypted=client.is_encrypted)
        return await self._verify_claim(claim, password, host=host), float("inf")

    async def _verify_claim(self, claim: Client, password: str | None, *, host: str) -> str:
        """Authenticate the claimed user with the method that the rules select, and return the user name.

        Raises Unauthorized.
        """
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

    def _parse_credentials(self, header: str | None) -> tuple[str, str | None]:
        """Return the user and password of a Basic Authorization header, or (default user, None) without a header.

        Raises Unauthorized for any other header.
        """
        if header is None:
            return self._authenticator.http_default_user, None
        scheme, _, credentials = header.partition(" ")
        if scheme.lower() != "basic":
            raise Unauthorized("Only Basic and Bearer authentication are supported")
        try:
            user, _, password = base64.b64decode(credentials.strip(), validate=True).decode().partition(":")
        except (binascii.Error, UnicodeDecodeError) as error:
            raise Unauthorized("Malformed credentials") from error
        return user, password


def _from_influx_token(header: str | None) -> str | None:
    """Return the standard form of the Authorization header that InfluxDB's clients send, and any other unchanged.

    Their token is ``user:password``, as in InfluxDB 1.8, or a JSON Web Token, which has no colon. They send the scheme
    even if they have no token.
    """
    scheme, _, token = (header or "").partition(" ")
    if scheme.lower() not in ("token", "bearer"):
        return header
    if ":" in token:
        return f"Basic {base64.b64encode(token.encode('latin-1')).decode()}"
    if scheme.lower() == "bearer" or token.count(".") == 2:
        return f"Bearer {token}"
    if token.strip():
        raise Unauthorized("A token has to be user:password, or a JSON Web Token")
    return None
