"""Opens a session with the role, the settings and the schema that the headers of a request ask for."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

import msgspec

from cratepy.errors import BadRequest
from cratepy.model.settings.session_settings import ROLE, SESSION_AUTHORIZATION
from cratepy.protocols.http.requests import Request
from cratepy.server.net.sockets import ClientSocket
from cratepy.statements.session.session import Session, SessionServices
from cratepy.statements.session.session_roles import SessionRoles
from cratepy.support.decoders import make_json_decoder

ROLE_HEADER: Final = "x-cratepy-role"
SETTINGS_HEADER: Final = "x-cratepy-settings"


def open_session(services: SessionServices, client: ClientSocket, request: Request, user: str) -> Session:
    """Return a new session for the user. Raises a CrateError if a header is invalid or asks for a forbidden role."""
    session = Session(
        services,
        user=user,
        aborts_transactions=False,
        protocol="http",
        client_address=client.peer_address,
        is_encrypted=client.is_encrypted,
    )
    try:
        if schema := _read_header(request, "default-schema"):
            name = schema.replace('"', '""')
            session.settings.set("search_path", [f'"{name}"'])
        for name, value in _read_settings(request).items():
            session.settings.set(name, value)
        if (role := _read_header(request, ROLE_HEADER)) is not None:
            session.change_setting(ROLE, role)
    except BaseException:
        services.sessions.remove(session.id)
        raise
    # RESET then returns to what the headers have asked for.
    session.settings.keep_as_defaults()
    session.roles.keep_as_default()
    return session


def describe_origin(services: SessionServices, request: Request, user: str) -> Hashable:
    """Return a value that is equal for two requests only if :func:`open_session` would give them equal sessions."""
    get = request.headers.get
    return user, services.cluster.state.version, get("default-schema"), get(ROLE_HEADER), get(SETTINGS_HEADER)


def find_current_user(services: SessionServices, request: Request, user: str) -> str:
    """Return the role of a request that has no session, or else its user. Raises like SET ROLE."""
    roles = SessionRoles(user)
    roles.set_role(services.cluster.state.roles, _read_header(request, ROLE_HEADER), is_local=False)
    return roles.current.user


def _read_header(request: Request, name: str) -> str | None:
    """Return the text of a header. Headers are decoded as latin-1 (RFC 9110), but clients send UTF-8."""
    value = request.headers.get(name)
    return None if value is None else value.encode("latin-1").decode("utf-8", "replace")


def _read_settings(request: Request) -> dict[str, str | int | float | bool]:
    if (text := _read_header(request, SETTINGS_HEADER)) is None:
        return {}
    try:
        settings = make_json_decoder(dict[str, str | int | float | bool]).decode(text)
    except msgspec.DecodeError as error:
        example = '{"statement_timeout": "5s"}'
        raise BadRequest(f"X-Cratepy-Settings has to be a JSON object such as {example}: {error}") from None
    if any(name.lower() in (ROLE, SESSION_AUTHORIZATION) for name in settings):
        raise BadRequest("X-Cratepy-Settings cannot change the user. Use the header X-Cratepy-Role")
    return settings
