"""Answers ``/_login``, where the console exchanges a password for a login (POST) and logs out (DELETE)."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

import msgspec

from cratepy.errors import CrateError, Unauthorized
from cratepy.model.token_secrets import digest_secret
from cratepy.protocols.http.replies import JSON_CONTENT_TYPE
from cratepy.protocols.http.requests import Request
from cratepy.server.auth.console_logins import ConsoleLogins, LoginKey, parse_key
from cratepy.server.net.sockets import ClientSocket
from cratepy.statements.audit.entries import Actor
from cratepy.statements.audit.recorder import AuditRecorder
from cratepy.statements.logins import Login
from cratepy.telemetry.ingest.endpoint import Reply

LOGIN_PATH: Final = "/_login"
LOGIN_KEY_HEADER: Final = "x-cratepy-login"
#: The cookies of one request that are tried. A browser sends one for each port of the host at which it has logged in.
LOGIN_COOKIES_MAX: Final = 64
_COOKIE_PREFIX: Final = "cratepy_login_"


def read_login_cookies(headers: Mapping[str, str]) -> tuple[str, ...]:
    """Return the values of the console's cookies, or none if a page of another origin has caused the request."""
    if _is_from_other_origin(headers):
        return ()
    # A proxy may pass the cookies in several headers, which have been joined with commas.
    cookies = [cookie.strip() for cookie in headers.get("cookie", "").replace(",", ";").split(";")]
    values = [cookie.partition("=")[2] for cookie in cookies if cookie.startswith(_COOKIE_PREFIX)]
    return tuple(values[-LOGIN_COOKIES_MAX:])


def refuse_login_request(request: Request) -> Reply | None:
    """Return the refusal of a request that the console would not send, or None."""
    if request.method not in ("POST", "DELETE"):
        return Reply(405, b"Use POST to log in, and DELETE to log out\n", headers="allow: POST, DELETE\r\n")
    if "x-requested-with" not in request.headers or _is_from_other_origin(request.headers):
        return Reply(403, b"Only the console's own pages may log in here, with the header X-Requested-With\n")
    return None


async def remember_login(request: Request, login: Login, logins: ConsoleLogins, *, is_encrypted: bool) -> Reply:
    """Return the key and the cookie for an authenticated request, or the reason why it gets none."""
    answer: dict[str, object] = {"user": login.user, "key": None, "expires": None}
    if not request.headers.get("authorization", "").lower().startswith("basic "):
        return _reply(answer | {"reason": "Only a login by Basic authentication is remembered"})
    if login.verifier is None:
        # No password was checked, so the key must not get the user past a rule that asks for one.
        return _reply(answer | {"key": LoginKey(login.user).encode()})
    try:
        new = await logins.store(login)
    except CrateError as error:
        # The console is needed most when the cluster is in trouble, so it goes on with the password.
        return _reply(answer | {"reason": f"The login is not remembered: {error.message}"})
    cookie = _set_cookie(request, new.cookie, lifetime_s=logins.lifetime_s, is_encrypted=is_encrypted)
    return _reply(answer | {"key": new.key.encode(), "expires": new.valid_until_ms}, cookie)


async def log_out(request: Request, logins: ConsoleLogins, client: ClientSocket, audit: AuditRecorder) -> Reply:
    """Revoke the request's login. Its cookie is removed even if there is no master to revoke it."""
    no_cookie = _set_cookie(request, "", lifetime_s=0, is_encrypted=client.is_encrypted)
    try:
        key = parse_key(request.headers.get(LOGIN_KEY_HEADER, ""))
        stored = await logins.find(key, read_login_cookies(request.headers))
    except Unauthorized:
        # Anyone can put a name into a key, so nothing is recorded.
        return _reply({"revoked": False}, no_cookie)
    address = client.peer_address or None
    actor = Actor(username=key.user, login_user=key.user, address=address, protocol="http", token=stored.token_name)
    try:
        await logins.revoke(key.user, stored)
    except CrateError as error:
        audit.record_logout(actor, error=error.message)
        return _reply({"revoked": False, "reason": error.message}, no_cookie)
    audit.record_logout(actor, error=None)
    return _reply({"revoked": True}, no_cookie)


def _is_from_other_origin(headers: Mapping[str, str]) -> bool:
    return headers.get("sec-fetch-site", "same-origin") != "same-origin"


def _set_cookie(request: Request, value: str, *, lifetime_s: float, is_encrypted: bool) -> str:
    """Return the header that sets the cookie.

    Its name depends on the page's origin, so that the consoles at two ports of a host do not log each other out. It has
    no path, so the browser takes the console's own, including any prefix of a proxy.
    """
    origin = request.headers.get("origin", "")
    name = _COOKIE_PREFIX + digest_secret(origin)[:8]
    # Behind a proxy that ends TLS, only the origin shows that the browser uses it.
    secure = "; Secure" if origin.startswith("https:") or (is_encrypted and not origin.startswith("http:")) else ""
    return f"set-cookie: {name}={value}; Max-Age={math.ceil(lifetime_s)}; HttpOnly; SameSite=Strict{secure}\r\n"


def _reply(answer: Mapping[str, object], headers: str = "") -> Reply:
    return Reply(200, msgspec.json.encode(answer), JSON_CONTENT_TYPE, f"cache-control: no-store\r\n{headers}")
