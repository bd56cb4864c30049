"""Tests named tokens against the host-based rules and the clock, without a node."""

from __future__ import annotations

import hashlib
import hmac
from base64 import b64decode, b64encode

import pytest
import trio

from cratepy.errors import Unauthorized
from cratepy.model.catalog.named_tokens import NamedToken
from cratepy.model.catalog.passwords import make_verifier
from cratepy.model.catalog.roles import Role, UserLimits
from cratepy.model.token_secrets import digest_secret, make_secret
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.host_based import Client, Rule
from cratepy.statements.logins import Login
from tests.fake_clock import FakeClock

SECRET = make_secret()
CLIENT = Client(user="ann", address="10.0.0.1", protocol="http")


def _log_in(rule: Rule, *, token_s: int = 100, user_s: int = 100) -> Login | None:
    clock = FakeClock()
    token = NamedToken(name="t", digest=digest_secret(SECRET), valid_until_ms=clock.wall_ms() + 1000 * token_s)
    limits = UserLimits(valid_until_ms=clock.wall_ms() + 1000 * user_s)
    roles = {"ann": Role(name="ann", is_user=True, tokens={"t": token}, limits=limits)}
    authenticator = Authenticator(roles=lambda: roles, clock=clock, rules=[rule])
    return trio.run(authenticator.check_named_token, SECRET, Client(user="", address="10.0.0.1", protocol="http"))


@pytest.mark.parametrize(("token_s", "user_s"), [(5, 9), (9, 5)])
def test_a_login_lasts_until_the_token_or_its_user_expires(token_s: int, user_s: int) -> None:
    login = _log_in(Rule(user="ann", method="password"), token_s=token_s, user_s=user_s)
    assert login is not None
    assert (login.user, login.valid_s) == ("ann", 5)
    with pytest.raises(Unauthorized, match="expired"):
        _log_in(Rule(method="password"), token_s=token_s - 5, user_s=user_s - 5)


@pytest.mark.parametrize(
    "rule",
    [Rule(method="cert"), Rule(method="jwt"), Rule(ssl="on", method="password"), Rule(address="10.1.0.0/16")],
)
def test_a_token_is_refused_where_a_password_is(rule: Rule) -> None:
    with pytest.raises(Unauthorized):
        _log_in(rule)


def test_a_password_exchange_fails_if_the_name_goes_to_another_user_meanwhile() -> None:
    roles = {"ann": Role(name="ann", is_user=True, password=str(make_verifier("old")))}
    authenticator = Authenticator(roles=lambda: roles, clock=FakeClock())

    def log_in(password: str, *, is_replaced: bool) -> Login:
        exchange = authenticator.start_scram(CLIENT, None)
        challenge = exchange.first("n,,n=,r=nonce")
        fields = dict(part.split("=", 1) for part in challenge.split(","))
        salted = hashlib.pbkdf2_hmac("sha256", password.encode(), b64decode(fields["s"]), int(fields["i"]))
        key, final = hmac.digest(salted, b"Client Key", "sha256"), f"c=biws,r={fields['r']}"
        signature = hmac.digest(hashlib.sha256(key).digest(), f"n=,r=nonce,{challenge},{final}".encode(), "sha256")
        proof = b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))).decode()
        if is_replaced:
            roles["ann"] = Role(name="ann", is_user=True, password=str(make_verifier("new")), id=9)
        return trio.run(authenticator.finish_scram, CLIENT, exchange, f"{final},p={proof}")[0]

    assert log_in("old", is_replaced=False).user == "ann"
    with pytest.raises(Unauthorized):
        log_in("old", is_replaced=True)


def test_nologin_overrides_trust_but_valid_until_does_not() -> None:
    roles = {"ann": Role(name="ann", is_user=True, limits=UserLimits(valid_until_ms=0))}
    authenticator = Authenticator(roles=lambda: roles, clock=FakeClock())
    assert trio.run(authenticator.trust, CLIENT) == Login("ann")
    roles["ann"] = Role(name="ann", is_user=True, limits=UserLimits(is_locked=True))
    with pytest.raises(Unauthorized, match="not permitted"):
        trio.run(authenticator.trust, CLIENT)
