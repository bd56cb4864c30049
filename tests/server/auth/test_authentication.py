"""Tests logins by SCRAM with real drivers and by HTTP Basic, and that failed logins are delayed and reveal nothing."""

from __future__ import annotations

import asyncio
import base64
import select
import socket
import struct
import threading
import time
import urllib.error
import urllib.request
from typing import Any

import asyncpg
import msgspec
import psycopg
import pytest
import trio
import trio.testing

from cratepy.errors import BadRequest, Unauthorized
from cratepy.model.catalog.passwords import make_verifier, parse_verifier, verify_password
from cratepy.protocols.postgres.scram import ScramServer
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.host_based import Client, Rule
from cratepy.server.http.listener import HttpServer
from cratepy.server.postgres.listener import PostgresServer
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.protocols.postgres.frames import frame
from tests.server.auth.logins import PASSWORD, ROLES
from tests.server.fakes import Fakes, serving
from tests.server.postgres.wire import Wire


def _fakes() -> Fakes:
    fakes = Fakes()
    fakes.cluster.state = msgspec.structs.replace(fakes.cluster.state, roles=ROLES)
    return fakes


def _talk(server_type: Any, client: Any) -> Any:
    async def main() -> Any:
        with trio.fail_after(20):
            async with serving(server_type(_fakes())) as port:
                return await trio.to_thread.run_sync(client, port, abandon_on_cancel=True)

    return trio.run(main)


def _postgres(fakes: Fakes) -> PostgresServer:
    return PostgresServer(fakes.services())


def _http(fakes: Fakes) -> HttpServer:
    return HttpServer(fakes.services(), node_name="n")


def _psycopg(port: int, user: str, password: str) -> Any:
    with psycopg.connect(
        host="127.0.0.1", port=port, user=user, password=password, dbname="crate", autocommit=True
    ) as connection:
        shown = connection.execute("show search_path").fetchone()
        return connection.execute("select 1 as a").fetchone(), shown


def test_drivers_log_in_with_a_password() -> None:
    assert _talk(_postgres, lambda port: _psycopg(port, "ann", PASSWORD)) == ((1,), ("hers",))

    async def by_asyncpg(port: int) -> Any:
        connection = await asyncpg.connect(host="127.0.0.1", port=port, user="ann", password=PASSWORD, database="crate")
        try:
            return connection.get_settings().is_superuser
        finally:
            await connection.close()

    assert _talk(_postgres, lambda port: asyncio.run(by_asyncpg(port))) == "off"


@pytest.mark.parametrize("user", ["ann", "bare", "nobody", "readers"])
def test_all_failed_logins_get_the_same_error(user: str) -> None:
    def client(port: int) -> None:
        with pytest.raises(psycopg.OperationalError, match=f'password authentication failed for user "{user}"'):
            _psycopg(port, user, "wrong")

    _talk(_postgres, client)


@pytest.mark.parametrize(
    ("answers", "error"),
    [
        ([b"Q\0\0\0\x06x\0"], "expected a password response"),
        ([b"PLAIN\0\0\0\0\0"], "another SASL mechanism"),
        ([b"SCRAM-SHA-256\0\0\0\0\x09p=x,,n=,r=a"], "malformed SCRAM message"),
        ([b"SCRAM-SHA-256\0\0\0\0\x09\xff\xff"], "not UTF-8"),
        ([b"SCRAM-SHA-256\0\0\0\0\x09n,,n=,r=a", b"c=biws,r=b,p=eA=="], "malformed SCRAM message"),
        ([b"x" * (limits.LOGIN_MESSAGE_BYTES_MAX + 1)], "invalid message length"),
    ],
)
def test_malformed_messages_end_the_connection(answers: list[bytes], error: str) -> None:
    def client(port: int) -> str:
        wire = Wire(port, startup=None)
        wire.send(struct.pack(">ii", 18, 196608) + b"user\0ann\0\0")
        for answer in answers:
            assert wire.message()[0] == "R"
            wire.send(answer if answer.startswith(b"Q\0") else frame(b"p", answer))
        message = wire.message()
        assert wire.message() is None
        return message[1].decode()

    assert error in _talk(_postgres, client)


def test_http_takes_basic_credentials() -> None:
    def ask(port: int, credentials: str | None, path: str = "/") -> int:
        request = urllib.request.Request(f"http://127.0.0.1:{port}{path}")
        if credentials is not None:
            request.add_header("Authorization", f"Basic {base64.b64encode(credentials.encode()).decode()}")
        try:
            return int(urllib.request.urlopen(request, timeout=10).status)
        except urllib.error.HTTPError as refused:
            return refused.code

    def client(port: int) -> list[int]:
        return [
            ask(port, credentials)
            for credentials in (None, "crate:", f"ann:{PASSWORD}", f"ann:{PASSWORD}", "ann:x", "nobody:x", "ann:")
        ] + [ask(port, "nobody:x", "/health/live")]

    assert _talk(_http, client) == [200, 200, 200, 200, 401, 401, 401, 200]


class _TrioClock(FakeClock):
    def monotonic(self) -> float:
        return trio.current_time()


def test_guessing_gets_slower_for_one_user_at_one_address() -> None:
    async def main() -> None:
        authenticator = Authenticator(roles=lambda: ROLES, clock=_TrioClock(), rules=(Rule(method="password"),))

        async def seconds(user: str, address: str) -> float:
            started = trio.current_time()
            with pytest.raises(Unauthorized):
                await authenticator.check_password(Client(user=user, address=address, protocol="http"), "wrong")
            return trio.current_time() - started

        waits = [await seconds("ann", "10.0.0.1") for _ in range(10)]
        assert waits == sorted(waits)
        assert (waits[0], waits[-1]) == (limits.LOGIN_DELAY_FIRST_S, limits.LOGIN_DELAY_MAX_S)
        assert await seconds("ann", "10.0.0.2") < 2 * limits.LOGIN_DELAY_FIRST_S
        assert await seconds("nobody", "10.0.0.1") < 2 * limits.LOGIN_DELAY_FIRST_S
        started = trio.current_time()
        assert await authenticator.check_password(Client(user="ann", address="10.0.0.1", protocol="pg"), PASSWORD)
        assert trio.current_time() == started, "who knows the password does not wait for those who guess"

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.05))


def test_rules_decide_before_passwords() -> None:
    async def main() -> None:
        rules = (Rule(user="ann", address="10.0.0.0/8", method="trust"), Rule(user="bob", method="cert"))
        authenticator = Authenticator(roles=lambda: ROLES, clock=FakeClock(), rules=rules)
        assert await authenticator.select_method(Client(user="ann", address="10.0.0.9", protocol="pg")) == "trust"
        assert await authenticator.select_method(Client(user="bob", address="", protocol="pg")) == "cert"
        with pytest.raises(Unauthorized, match="No rule of auth"):
            await authenticator.select_method(Client(user="ann", address="11.0.0.9", protocol="pg"))
        open_to_all = Authenticator(roles=lambda: ROLES, clock=FakeClock(), rules=None)
        assert await open_to_all.select_method(Client(user="x", address="11.0.0.9", protocol="pg")) == "trust"

    trio.run(main)


# --- passwords -------------------------------------------------------------------------------------------------------


def test_a_verifier_is_what_postgresql_makes() -> None:
    """The example of RFC 7677 §3, with user ``user``, password ``pencil`` and its nonces."""
    salt = base64.b64decode("W22ZaJ0SNY7soEsUEjb6gQ==")
    text = (
        f"SCRAM-SHA-256$4096:{base64.b64encode(salt).decode()}$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY="
        ":wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
    )
    verifier = parse_verifier(text)
    assert str(verifier) == text
    assert verify_password("pencil", verifier)
    assert not verify_password("Pencil", verifier)
    server = ScramServer(verifier, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0")
    first = server.first("n,,n=user,r=rOprNGfwEbeRWgbNEkqO")
    assert first == "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
    final = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
    assert server.final(final) == "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="


@pytest.mark.parametrize("password", ["", "x" * (limits.PASSWORD_CHARS_MAX + 1)])
def test_empty_and_overlong_passwords_are_rejected(password: str) -> None:
    with pytest.raises(BadRequest):
        make_verifier(password)
    assert not verify_password(password, make_verifier("x" * limits.PASSWORD_CHARS_MAX))


@pytest.mark.parametrize(
    ("slow_part", "rule", "most_allowed"),
    [
        ("cratepy.server.auth.authentication.verify_password", Rule(method="password"), limits.PASSWORD_CHECKS_MAX),
        ("cratepy.server.auth.host_based._matches_host_name", Rule(address="a.example"), limits.RESOLVER_LOOKUPS_MAX),
    ],
)
def test_logins_use_a_limited_number_of_threads(
    slow_part: str, rule: Rule, most_allowed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    running, most = 0, 0
    lock = threading.Lock()

    def slow(*_: object) -> bool:
        nonlocal running, most
        with lock:
            running += 1
            most = max(most, running)
        time.sleep(0.01)
        with lock:
            running -= 1
        return True

    monkeypatch.setattr(slow_part, slow)
    authenticator = Authenticator(roles=lambda: ROLES, clock=FakeClock(), rules=(rule,))

    async def log_in(password: str) -> None:
        client = Client(user="ann", address="10.0.0.7", protocol="http")
        if await authenticator.select_method(client) == "password":
            await authenticator.check_password(client, password)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for number in range(30):
                nursery.start_soon(log_in, str(number))

    trio.run(main)
    assert most == most_allowed


# --- unauthenticated clients ---


def test_a_large_body_is_not_read_from_an_unauthenticated_client() -> None:
    def client(port: int) -> list[bytes]:
        answers = []
        for password in ("wrong", PASSWORD):
            credentials = base64.b64encode(f"ann:{password}".encode())
            with socket.create_connection(("127.0.0.1", port), timeout=10) as wire:
                wire.sendall(
                    b"POST /_sql HTTP/1.1\r\nHost: x\r\nContent-Length: 50000000\r\nAuthorization: Basic "
                    + credentials
                    + b"\r\n\r\n"
                    + b" " * (limits.LOGIN_MESSAGE_BYTES_MAX + 1)
                )
                answers.append(wire.recv(12) if select.select([wire], [], [], 1)[0] else b"more is awaited")
        return answers

    assert _talk(_http, client) == [b"HTTP/1.1 401", b"more is awaited"]


@pytest.mark.parametrize("server_type", [_postgres, _http])
def test_a_silent_unauthenticated_connection_is_closed_when_there_are_too_many(
    server_type: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "STRANGERS_MAX", 3)

    def client(port: int) -> list[bytes]:
        silent = [socket.create_connection(("127.0.0.1", port), timeout=10) for _ in range(4)]
        return [ended.recv(1) for ended in select.select(silent, [], [], 10)[0]]

    assert _talk(server_type, client) == [b""], "one is ended when there are too many"


def test_one_user_does_not_take_all_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CONNECTIONS_PER_USER_MAX", 1)

    def client(port: int) -> None:
        options = {"host": "127.0.0.1", "port": port, "dbname": "crate"}
        with psycopg.connect(user="ann", password=PASSWORD, **options):
            with pytest.raises(psycopg.OperationalError, match='user "ann" already has the maximum of 1 connections'):
                psycopg.connect(user="ann", password=PASSWORD, **options)
            psycopg.connect(user="crate", **options).close()
        for _ in range(50):  # until the server has noticed the disconnect
            try:
                psycopg.connect(user="ann", password=PASSWORD, **options).close()
            except psycopg.OperationalError:
                continue
            return
        raise AssertionError("a connection that has ended counts")

    _talk(_postgres, client)
