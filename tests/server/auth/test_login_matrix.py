"""Tests real logins on real ports for every combination of rule, protocol, TLS, user and credential, against a small
model of the rules.
"""

from __future__ import annotations

import base64
import http.client
import itertools
import json
import ssl
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import psycopg
import pytest
import trio

from cratepy.model.catalog.passwords import make_verifier
from cratepy.model.catalog.roles import JwtIdentity, Role
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.client_tls import ClientCertificates
from cratepy.server.auth.host_based import Rule
from cratepy.server.http.listener import HttpServer
from cratepy.server.postgres.listener import PostgresServer
from cratepy.support.records import dataclass
from tests.named_limits import limits
from tests.server.auth.logins import KEYS, Issuer, sign_token, tls_config
from tests.server.fakes import Fakes, serving

PASSWORD = "correct horse"
#: This rule follows each tested rule, to check that only the first match counts.
NEXT = Rule(user="ann", protocol="pg", method="trust")
RULES = [
    Rule(user=user, protocol=protocol, ssl=ssl, method=method)
    for user, protocol, ssl, method in itertools.product(
        ("", "ann"), ("", "http", "pg"), ("on", "off"), ("trust", "password", "cert", "jwt")
    )
]


@dataclass(frozen=True, slots=True)
class Login:
    """One login attempt. ``proof`` is always ann's credential, whichever user the client claims to be."""

    protocol: str
    is_encrypted: bool
    user: str
    proof: str


#: crate has no password or certificate and eve does not exist, so they can only try ann's credentials.
PROOFS = {
    "ann": ("nothing", "password", "certificate", "token"),
    "crate": ("nothing", "certificate"),
    "eve": ("password",),
}
LOGINS = [
    Login(protocol, is_encrypted, user, proof)
    for protocol, is_encrypted, user in itertools.product(("pg", "http"), (True, False), PROOFS)
    for proof in PROOFS[user]
    if (proof != "certificate" or is_encrypted) and (proof != "token" or protocol == "http")
]


def expected(rules: Sequence[Rule], login: Login) -> str | None:
    """Return the user that the documentation says is logged in, or None."""
    for rule in rules:
        if (
            rule.user in ("", login.user)
            and rule.protocol in ("", login.protocol)
            and (rule.ssl == "optional" or (rule.ssl == "on") == login.is_encrypted)
        ):
            if rule.method == "trust":
                return None if login.user == "eve" else login.user
            wanted = {"password": "password", "cert": "certificate", "jwt": "token"}[rule.method]
            return "ann" if login.user == "ann" and login.proof == wanted else None
    return None


class Clients:
    """Logs in with libpq and with Python's HTTP client."""

    def __init__(self, ports: dict[str, int], pki: Path, token: str) -> None:
        self._ports = ports
        self._token = token
        self._pki = pki
        self._plain = ssl.create_default_context(cafile=str(pki / "ca.pem"))
        self._certified = ssl.create_default_context(cafile=str(pki / "ca.pem"))
        self._certified.load_cert_chain(pki / "ann.pem", pki / "ann.key")

    def log_in(self, login: Login) -> str | None:
        """Return the session's user, or None if the login is rejected."""
        return self._by_postgres(login) if login.protocol == "pg" else self._by_http(login)

    def _by_postgres(self, login: Login) -> str | None:
        try:
            with psycopg.connect(
                host="127.0.0.1",
                port=self._ports["pg"],
                user=login.user,
                dbname="crate",
                gssencmode="disable",
                sslmode="verify-full" if login.is_encrypted else "disable",
                sslrootcert=str(self._pki / "ca.pem"),
                sslcert=str(self._pki / ("ann.pem" if login.proof == "certificate" else "none")),
                sslkey=str(self._pki / "ann.key"),
                password=PASSWORD if login.proof == "password" else "wrong",
                connect_timeout=10,
            ) as connection:
                return connection.info.parameter_status("session_authorization")
        except psycopg.OperationalError as refused:
            assert "FATAL" in str(refused), refused
            return None

    def _by_http(self, login: Login) -> str | None:
        headers = {}
        if login.proof == "token":
            headers["Authorization"] = f"Bearer {self._token}"
        elif login.proof == "password" or login.user != ("ann" if login.proof == "certificate" else "crate"):
            password = PASSWORD if login.proof == "password" else ""
            headers["Authorization"] = "Basic " + base64.b64encode(f"{login.user}:{password}".encode()).decode()
        if login.is_encrypted:
            context = self._certified if login.proof == "certificate" else self._plain
            connection: http.client.HTTPConnection = http.client.HTTPSConnection(
                "127.0.0.1", self._ports["https"], context=context, timeout=10
            )
        else:
            connection = http.client.HTTPConnection("127.0.0.1", self._ports["http"], timeout=10)
        try:
            connection.request("POST", "/_sql", json.dumps({"stmt": "who"}), headers)
            reply = connection.getresponse()
            body = reply.read()
            assert reply.status in (200, 401), body
            return str(json.loads(body)["rows"][0][0]) if reply.status == 200 else None
        finally:
            connection.close()


def test_every_login_ends_as_the_rules_say(pki: Path, issuer: Issuer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LOGIN_DELAY_FIRST_S", 0.0)
    monkeypatch.setattr(limits, "PASSWORD_ITERATIONS", 1)  # the client pays for each iteration
    roles = {
        "ann": Role(
            name="ann",
            is_user=True,
            password=str(make_verifier(PASSWORD)),
            jwt=JwtIdentity(iss=issuer.address, username="ann@x"),
        )
    }
    token = sign_token({"iss": issuer.address, "username": "ann@x", "aud": "c"}, KEYS["a"])
    rules: list[Rule] = []
    wrong: list[tuple[Rule, Login, str | None]] = []
    seen: Counter[str | None] = Counter()

    def ask(ports: dict[str, int], set_rules: Callable[[list[Rule]], None]) -> None:
        clients = Clients(ports, pki, token)
        with ThreadPoolExecutor(4) as threads:
            for rule in RULES:
                given = [rule, NEXT]
                set_rules(given)
                for login, user in zip(LOGINS, threads.map(clients.log_in, LOGINS), strict=True):
                    seen[user] += 1
                    if user != expected(given, login):
                        wrong.append((rule, login, user))

    def set_rules(given: list[Rule]) -> None:
        rules[:] = given

    async def main() -> None:
        fakes = Fakes()
        fakes.cluster.state = msgspec.structs.replace(fakes.cluster.state, roles=roles)
        fakes.know_user("who")
        services = fakes.services()
        authenticator = Authenticator(roles=lambda: roles, clock=services.clock, rules=rules, cluster_uuid=lambda: "c")
        certificates = ClientCertificates(tls_config(pki))
        http, https = (
            HttpServer(services, node_name="n", authenticator=authenticator, tls=tls)
            for tls in (lambda: None, lambda: certificates.for_protocol("http"))
        )
        postgres = PostgresServer(services, authenticator=authenticator, tls=lambda: certificates.for_protocol("psql"))
        async with serving(http) as plain, serving(https) as secure, serving(postgres) as pg:
            await trio.to_thread.run_sync(ask, {"http": plain, "https": secure, "pg": pg}, set_rules)

    trio.run(main)
    assert wrong == []
    assert seen.total() == len(RULES) * len(LOGINS) == 1_056
    assert set(seen) == {"crate", "ann", None}
