"""Tests TLS on both client ports, with real drivers, certificates made by openssl, and misbehaving clients."""

from __future__ import annotations

import os
import select
import shutil
import socket
import ssl
import struct
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import psycopg
import pytest
import trio

from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.certificate_files import TlsError
from cratepy.server.auth.client_tls import ClientCertificates
from cratepy.server.auth.host_based import Rule
from cratepy.server.http.listener import HttpServer
from cratepy.server.postgres.listener import PostgresServer
from cratepy.types.data_types import BIGINT, TEXT
from tests.named_limits import limits
from tests.server.auth.logins import PASSWORD, ROLES, tls_config
from tests.server.fakes import Fakes, big_result, columns_of, serving
from tests.supervisors import make_supervisor

RULES = (
    Rule(user="ann", ssl="on", method="cert"),
    Rule(user="crate", ssl="off"),
    Rule(user="crate", ssl="on", method="trust"),
)


def _talk(client: Callable[[int], Any], pki: Path, *, is_http: bool = False, **options: Any) -> Any:
    async def main() -> Any:
        fakes = Fakes()
        fakes.know("big", columns_of(("a", BIGINT), ("b", TEXT)), run=big_result(200_000, 8192))
        fakes.cluster.state = msgspec.structs.replace(fakes.cluster.state, roles=ROLES)
        services = fakes.services()
        certificates = ClientCertificates(tls_config(pki))
        options.setdefault("authenticator", Authenticator(roles=lambda: ROLES, clock=services.clock, rules=RULES))
        server: Any = (
            HttpServer(services, node_name="n", tls=lambda: certificates.for_protocol("http"), **options)
            if is_http
            else PostgresServer(services, tls=lambda: certificates.for_protocol("psql"), **options)
        )
        with trio.fail_after(20):
            async with serving(server) as port:
                return await trio.to_thread.run_sync(client, port, abandon_on_cancel=True)

    return trio.run(main)


def _connect(port: int, pki: Path, user: str = "crate", **options: Any) -> psycopg.Connection[Any]:
    return psycopg.connect(
        host="127.0.0.1",
        port=port,
        user=user,
        dbname="crate",
        sslrootcert=str(pki / "ca.pem"),
        sslmode=options.pop("sslmode", "verify-full"),
        autocommit=True,
        **options,
    )


def test_drivers_verify_the_server_and_get_large_results(pki: Path) -> None:
    def client(port: int) -> Any:
        with _connect(port, pki) as connection:
            assert connection.pgconn.ssl_in_use
            rows = connection.execute("big").fetchall()
            return len(rows), rows[-1]

    assert _talk(client, pki) == (200_000, (199_999, "text 199999"))


def test_a_password_is_bound_to_the_certificate(pki: Path) -> None:
    def client(port: int) -> Any:
        with _connect(port, pki, "ann", password=PASSWORD, channel_binding="require") as connection:
            return connection.execute("select 1 as a").fetchone()

    by_password = Authenticator(roles=lambda: ROLES, clock=Fakes().services().clock, rules=(Rule(method="password"),))
    assert _talk(client, pki, authenticator=by_password) == (1,)


def test_a_client_certificate_authenticates_the_user(pki: Path) -> None:
    own = {"sslcert": str(pki / "ann.pem"), "sslkey": str(pki / "ann.key")}

    def client(port: int) -> Any:
        with _connect(port, pki, "ann", **own) as connection:
            found = connection.execute("select 1 as a").fetchone()
        for user, options, error in (("ann", {}, "authentication failed"), ("ann", {"sslmode": "disable"}, "No rule")):
            with pytest.raises(psycopg.OperationalError, match=error):
                _connect(port, pki, user, **options)
        return found

    assert _talk(client, pki) == (1,)


def test_https(pki: Path) -> None:
    context = ssl.create_default_context(cafile=str(pki / "ca.pem"))

    def client(port: int) -> Any:
        with pytest.raises(urllib.error.HTTPError) as plain:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=5)
        assert plain.value.read() == b"This port speaks HTTPS only\n"
        with urllib.request.urlopen(f"https://127.0.0.1:{port}/", context=context, timeout=5) as reply:
            first = reply.status
        context.load_cert_chain(pki / "ann.pem", pki / "ann.key")
        with urllib.request.urlopen(f"https://127.0.0.1:{port}/", context=context, timeout=5) as reply:
            return first, reply.status

    assert _talk(client, pki, is_http=True) == (200, 200)


def _startup(**words: str) -> bytes:
    body = struct.pack(">i", 196608) + b"".join(f"{k}\0{v}\0".encode() for k, v in words.items()) + b"\0"
    return struct.pack(">i", len(body) + 4) + body


@pytest.mark.parametrize(("protocol", "answer"), [("postgresql", b"R"), (None, b"E")])
def test_direct_tls_requires_the_postgresql_alpn_protocol(pki: Path, protocol: str | None, answer: bytes) -> None:
    """This is what ``sslnegotiation=direct`` does in libpq 17."""
    context = ssl.create_default_context(cafile=str(pki / "ca.pem"))
    if protocol is not None:
        context.set_alpn_protocols([protocol])

    def client(port: int) -> bytes:
        with (
            socket.create_connection(("127.0.0.1", port), timeout=5) as plain,
            context.wrap_socket(plain, server_hostname="127.0.0.1") as secure,
        ):
            secure.sendall(_startup(user="crate"))
            return secure.recv(1)

    assert _talk(client, pki) == answer


def test_plaintext_sent_after_an_ssl_request_is_rejected(pki: Path) -> None:
    def client(port: int) -> bytes:
        with socket.create_connection(("127.0.0.1", port), timeout=5) as plain:
            plain.sendall(struct.pack(">ii", 8, 80877103) + _startup(user="crate"))
            return plain.recv(1000)

    assert b"received unencrypted data after SSL request" in _talk(client, pki)


@pytest.mark.parametrize("hello", [b"\x16\x03\x01\xff\xff" + b"x" * 1000, b"\x16\x03\x01\x00\x05hello"])
def test_invalid_tls_records_end_only_their_own_connection(pki: Path, hello: bytes) -> None:
    def client(port: int) -> None:
        with socket.create_connection(("127.0.0.1", port), timeout=5) as plain:
            plain.sendall(hello)
            plain.shutdown(socket.SHUT_WR)
            while plain.recv(1000):
                pass
        with _connect(port, pki) as connection:
            assert connection.pgconn.ssl_in_use

    _talk(client, pki)


@pytest.mark.parametrize("is_http", [True, False])
def test_the_oldest_half_open_handshake_is_closed_when_there_are_too_many(
    pki: Path, monkeypatch: pytest.MonkeyPatch, is_http: bool
) -> None:
    monkeypatch.setattr(limits, "STRANGERS_MAX", 3)

    def client(port: int) -> int:
        half_open = [socket.create_connection(("127.0.0.1", port), timeout=10) for _ in range(4)]
        for each in half_open:
            each.sendall(b"\x16\x03\x01\x02\x00\x01")
        return len(select.select(half_open, [], [], 5)[0])  # the server sends nothing to the others

    assert _talk(client, pki, is_http=is_http) == 1, "the oldest is ended when there are too many"


def test_a_pkcs12_keystore_is_equivalent_to_pem_files(pki: Path) -> None:
    config = tls_config(pki, ssl__keystore_filepath=pki / "server.p12", ssl__keystore_password="pw")
    assert (
        ClientCertificates(config).for_protocol("psql").binding
        == ClientCertificates(tls_config(pki)).for_protocol("http").binding
    )


@pytest.mark.parametrize(
    ("changed", "error"),
    [
        ({"ssl__key_filepath": None}, "need .ssl.certificate_filepath. and .ssl.key_filepath."),
        ({"ssl__key_filepath": "ann.key"}, "cannot use the certificate"),
        ({"ssl__certificate_filepath": "gone.pem"}, "No such file"),
        ({"ssl__keystore_filepath": "server.p12", "ssl__keystore_password": "wrong"}, "cannot use the certificate"),
        ({"ssl__keystore_filepath": "old.jks"}, "convert it to PKCS12 with keytool"),
    ],
)
def test_unusable_certificate_files_are_rejected_at_startup(
    pki: Path, changed: dict[str, str | None], error: str
) -> None:
    (pki / "old.jks").write_bytes(b"\xfe\xed\xfe\xed\0\0")
    options = {n: str(pki / v) if v is not None and n.endswith("filepath") else v for n, v in changed.items()}
    with pytest.raises(TlsError, match=error):
        ClientCertificates(tls_config(pki, **options))


def test_a_changed_certificate_is_read_again(pki: Path, tmp_path: Path) -> None:
    for name in ("server.pem", "server.key", "ca.pem"):
        shutil.copy(pki / name, tmp_path / name)

    async def main() -> None:
        certificates = ClientCertificates(tls_config(tmp_path, ssl__resource_poll_interval="10ms"))
        before = certificates.for_protocol("psql")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(certificates.watch, make_supervisor())
            (tmp_path / "server.pem").write_text("half written")
            os.utime(tmp_path / "server.pem", (1, 1))
            await trio.sleep(0.1)
            assert certificates.for_protocol("psql") is before
            shutil.copy(pki / "newer.key", tmp_path / "server.key")
            shutil.copy(pki / "newer.pem", tmp_path / "server.pem")
            with trio.fail_after(30):
                while certificates.for_protocol("psql").binding == before.binding:  # noqa: ASYNC110 - there is no event
                    await trio.sleep(0.01)
            nursery.cancel_scope.cancel()

    trio.run(main)
