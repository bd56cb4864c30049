"""Tests that the method ``trust`` applies to a browser only under the node's own host names, which defeats DNS
rebinding.
"""

from __future__ import annotations

import base64
from typing import Any

import pytest
import trio

from cratepy.errors import Unauthorized
from cratepy.model.catalog.passwords import make_verifier
from cratepy.model.catalog.roles import JwtIdentity, Role
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.http.login import HttpLogin
from tests.fake_clock import FakeClock
from tests.server.auth.logins import sign_token
from tests.server.fakes import Fakes

ANN = Role(
    name="ann", is_user=True, password=str(make_verifier("pw")), jwt=JwtIdentity(iss="no address", username="ann")
)
BROWSERS = [
    {"origin": "http://pages.example:4200", "content-length": "20"},
    {"origin": "null"},
    {"sec-fetch-site": "same-origin"},
    {"referer": "http://pages.example:4200/"},
    {"user-agent": "Mozilla/5.0 (X11; Linux x86_64) Firefox/140.0"},
    {"user-agent": "changed by the page", "accept-language": ""},
]
OTHER_CLIENTS = [
    {},
    {"user-agent": "curl/8.5.0", "accept": "*/*"},
    {"user-agent": "node", "accept-language": "*", "sec-fetch-mode": "cors"},
    {"user-agent": "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4.0"},
    {"user-agent": "App/1 CFNetwork/1498", "accept-language": "en", "content-length": "20"},
]


class _Socket:
    peer_address, is_encrypted, certified_name, is_other_user = "127.0.0.1", False, None, False


def _log_in(*requests: dict[str, str]) -> str:
    """Send these requests over one connection to a node that trusts every user, and return the user of the last."""
    authenticator = Authenticator(
        roles=lambda: {"ann": ANN}, clock=FakeClock(), rules=None, own_hosts=("", "DB.corp", "*.nodes.corp")
    )
    socket: Any = _Socket()
    login = HttpLogin(socket, Fakes().services(), authenticator, lambda: None)
    return [trio.run(login.authenticate, headers) for headers in requests][-1]


def _basic(credentials: bytes) -> dict[str, str]:
    return {"authorization": "Basic " + base64.b64encode(credentials).decode()}


@pytest.mark.parametrize("headers", BROWSERS)
def test_a_browser_is_trusted_only_under_the_names_of_the_node(headers: dict[str, str]) -> None:
    for host in ("localhost:4200", "a.localhost", "127.0.0.1:1", "[::1]:4200", "10.0.0.1", "db.corp.", "N1.nodes.corp"):
        assert _log_in(headers | {"host": host}) == "crate"
    for host in ("pages.example:4200", "localhost.pages.example", "127.0.0.1.pages.example", "xdb.corp"):
        with pytest.raises(Unauthorized, match="http_allowed_hosts"):
            _log_in(headers | {"host": host})


@pytest.mark.parametrize("headers", OTHER_CLIENTS)
def test_other_clients_are_trusted_under_any_name(headers: dict[str, str]) -> None:
    assert _log_in(headers | {"host": "pages.example:4200"}) == "crate"


def test_a_browser_under_another_name_has_to_prove_its_user() -> None:
    page = BROWSERS[0] | {"host": "pages.example"}
    assert _log_in(page | _basic(b"ann:pw")) == "ann"
    unsigned = sign_token({"iss": "no address", "username": "ann"}, "x" * 32, algorithm="HS256")
    for claim in (_basic(b"crate:"), _basic(b"crate:x"), _basic(b"ann:x"), {"authorization": f"Bearer {unsigned}"}):
        with pytest.raises(Unauthorized):
            _log_in(page | claim)


def test_an_earlier_request_of_the_connection_does_not_admit_a_browser() -> None:
    with pytest.raises(Unauthorized):
        _log_in({"host": "localhost"}, BROWSERS[0] | {"host": "pages.example"})
