"""Tests token authentication with an issuer on loopback, key rotation, and every kind of invalid token."""

from __future__ import annotations

import socket
import threading
from typing import Any

import pytest
import trio

from cratepy.errors import Unauthorized
from cratepy.model.catalog.roles import JwtIdentity, Role
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.host_based import Rule
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.server.auth.logins import KEYS, Issuer, sign_token


def _token(issuer: Issuer, *, key: str = "a", signed_with: str = "a", algorithm: str = "RS256", **claims: Any) -> str:
    given = {"iss": issuer.address, "username": "ann@x", "aud": "cluster", "exp": 1_700_000_100} | claims
    given = {name: value for name, value in given.items() if value is not None}
    secret: Any = KEYS[signed_with] if algorithm.startswith("RS") else "x" * 64
    return sign_token(given, secret, algorithm=algorithm, key_id=key)


def _authenticator(issuer: Issuer, clock: FakeClock, *rules: Rule) -> Authenticator:
    roles = {"ann": Role(name="ann", is_user=True, jwt=JwtIdentity(iss=issuer.address, username="ann@x"))}
    return Authenticator(
        roles=lambda: roles, clock=clock, rules=rules or (Rule(method="jwt"),), cluster_uuid=lambda: "cluster"
    )


def _check(authenticator: Authenticator, token: str) -> tuple[str, float]:
    login = trio.run(lambda: authenticator.check_token(token, "127.0.0.1", is_encrypted=False))
    return login.user, login.valid_s


def test_a_signed_token_is_accepted_and_keys_are_cached_and_rotated(issuer: Issuer) -> None:
    clock = FakeClock()
    authenticator = _authenticator(issuer, clock)
    assert _check(authenticator, _token(issuer)) == ("ann", 100)
    clock.advance(30)
    assert _check(authenticator, _token(issuer, exp=None))[1] > 1e15
    assert issuer.asked == 1, "its keys are kept for a minute"
    issuer.shown = ["b"]
    assert _check(authenticator, _token(issuer, key="b", signed_with="b"))[0] == "ann"
    assert issuer.asked == 2, "a key that is new is asked for"
    clock.advance(61)
    with pytest.raises(Unauthorized, match="has not signed it"):
        _check(authenticator, _token(issuer, exp=None))


@pytest.mark.parametrize(
    ("changed", "error"),
    [
        ({"signed_with": "b"}, "has not signed it"),
        ({"algorithm": "HS256"}, "has not signed it"),
        ({"key": "c"}, "has not signed it"),
        ({"aud": "another"}, "not valid: Audience"),
        ({"aud": None}, "not valid"),
        ({"iss": "http://127.0.0.1:1/other"}, "has not signed it"),
        ({"username": "eve"}, "has not signed it"),
        ({"exp": 1_600_000_000}, "not valid now"),
        ({"exp": "soon"}, "not valid now"),
        ({"nbf": 1_800_000_000}, "not valid now"),
    ],
)
def test_an_invalid_token_is_rejected(issuer: Issuer, changed: dict[str, Any], error: str) -> None:
    with pytest.raises(Unauthorized, match=error):
        _check(_authenticator(issuer, FakeClock()), _token(issuer, **changed))


@pytest.mark.parametrize("token", ["", "a.b.c", "x" * (limits.TOKEN_CHARS_MAX + 1), "eyJhbGciOiJub25lIn0.W10."])
def test_a_malformed_token_is_rejected_without_contacting_the_issuer(issuer: Issuer, token: str) -> None:
    with pytest.raises(Unauthorized):
        _check(_authenticator(issuer, FakeClock()), token)
    assert issuer.asked == 0


def test_a_token_is_rejected_if_the_rule_requires_a_password(issuer: Issuer) -> None:
    with pytest.raises(Unauthorized, match="has to log in by password"):
        _check(_authenticator(issuer, FakeClock(), Rule(method="password")), _token(issuer))


def test_a_huge_expiry_time_is_accepted(issuer: Issuer) -> None:
    assert _check(_authenticator(issuer, FakeClock()), _token(issuer, exp=10**400))[1] > 1e15


def test_encryption_keys_are_ignored(issuer: Issuer) -> None:
    issuer.added = [{"kty": "RSA", "kid": "a", "alg": "RSA-OAEP", "n": "x", "e": "AQAB"}, {"kty": "EC"}, "no key"]
    assert _check(_authenticator(issuer, FakeClock()), _token(issuer))[0] == "ann"


def test_downloads_from_a_failing_issuer_are_rate_limited(
    issuer: Issuer, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(limits, "ISSUER_BYTES_MAX", 10)
    clock = FakeClock()
    authenticator = _authenticator(issuer, clock)

    async def many_strangers() -> None:
        async def one() -> None:
            with pytest.raises(Unauthorized, match="has not signed it"):
                await authenticator.check_token(_token(issuer), "127.0.0.1", is_encrypted=False)

        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(one)

    trio.run(many_strangers)
    assert issuer.asked == 1
    assert [record.getMessage() for record in caplog.records] == [
        f"the keys of token issuer {issuer.address} cannot be read: the reply has more than 10 bytes"
    ]
    clock.advance(limits.ISSUER_PAUSE_S)
    monkeypatch.setattr(limits, "ISSUER_BYTES_MAX", 10_000)
    assert _check(authenticator, _token(issuer))[0] == "ann"
    assert issuer.asked == 2


def test_an_unknown_key_during_an_outage_leaves_the_known_keys(issuer: Issuer, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = FakeClock()
    authenticator = _authenticator(issuer, clock)
    assert _check(authenticator, _token(issuer))[0] == "ann"
    monkeypatch.setattr(limits, "ISSUER_BYTES_MAX", 10)
    clock.advance(limits.ISSUER_PAUSE_S)
    for _ in range(2):
        with pytest.raises(Unauthorized):
            _check(authenticator, _token(issuer, key="unknown"))
        assert _check(authenticator, _token(issuer))[0] == "ann"
    assert issuer.asked == 2
    clock.advance(60)
    with pytest.raises(Unauthorized, match="has not signed it"):
        _check(authenticator, _token(issuer))


@pytest.mark.parametrize("reply", [b"no http", b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{", b""])
def test_a_broken_response_from_the_issuer_rejects_the_token(reply: bytes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def answer() -> None:
            client, _ = server.accept()
            with client:
                client.recv(10_000)
                client.sendall(reply)

        thread = threading.Thread(target=answer)
        thread.start()
        broken = Issuer()
        broken.server.server_close()
        broken.address = f"http://127.0.0.1:{server.getsockname()[1]}/"
        with pytest.raises(Unauthorized, match="has not signed it"):
            _check(_authenticator(broken, FakeClock()), _token(broken))
        thread.join()


def test_a_download_that_times_out_is_logged_with_a_reason(
    issuer: Issuer, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(limits, "ISSUER_WAIT_S", 0)
    with pytest.raises(Unauthorized):
        _check(_authenticator(issuer, FakeClock()), _token(issuer))
    assert caplog.messages == [f"the keys of token issuer {issuer.address} cannot be read: it is too slow"]
