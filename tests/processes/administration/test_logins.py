"""Tests that common clients log in to a real node by every method they support. All methods but one use TLS."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import asyncpg
import crate.client
import jwt
import psycopg
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from cratepy.support.records import dataclass
from harness.processes import START_TIMEOUT_S, Node, free_ports, polls, tail
from tests.server.auth.logins import sign_token

PASSWORD = "cörrect horse"
DRIVERS = Path(__file__).parents[3] / ".drivers"
CRASH = Path(sys.executable).with_name("crash")
PROGRAMS = Path(__file__).parents[1] / "drivers"
#: The user who must log in by each method.
USERS = {"trust": "crate", "password": "pat", "password in the clear": "pat", "certificate": "ann", "token": "tim"}


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The node's ports, and the credentials that clients can present."""

    http: int
    psql: int
    pki: Path
    token: str

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.http}"


@pytest.fixture(scope="module")
def place(pki: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    keys = json.dumps({"keys": [json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key())) | {"kid": "a"}]})

    class Issuer(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(keys.encode())

        def log_message(self, *_: Any) -> None:
            return

    http, psql, transport = free_ports(3)
    settings = {
        "http.port": http,
        "psql.port": psql,
        "transport.port": transport,
        "ssl.psql.enabled": "true",
        "ssl.http.enabled": "true",
        "ssl.certificate_filepath": pki / "server.pem",
        "ssl.key_filepath": pki / "server.key",
        "ssl.authority_filepath": pki / "ca.pem",
        "auth.host_based.config.0.user": "crate",
        "auth.host_based.config.1.user": "ann",
        "auth.host_based.config.1.method": "cert",
        "auth.host_based.config.2.user": "tim",
        "auth.host_based.config.2.method": "jwt",
        "auth.host_based.config.3.method": "password",
    }
    subprocess.run(
        ["openssl", "pkcs8", "-topk8", "-nocrypt", "-outform", "DER", "-in", "ann.key", "-out", "ann.pk8"],
        cwd=pki,
        check=True,
    )
    directory = tmp_path_factory.mktemp("logins")
    node = Node("n", directory / "data", http, psql, transport, tuple(f"{k}={v}" for k, v in settings.items()))
    with HTTPServer(("127.0.0.1", 0), Issuer) as issuer:
        thread = threading.Thread(target=issuer.serve_forever, args=(0.01,))
        thread.start()
        node.start()
        try:
            for _ in polls(START_TIMEOUT_S):
                if b"started: ready" in node.log.read_bytes():
                    break
            else:
                raise AssertionError(tail(node.log))
            address = f"http://127.0.0.1:{issuer.server_port}/"
            with psycopg.connect(f"host=127.0.0.1 port={psql} user=crate dbname=doc", autocommit=True) as connection:
                connection.execute("CREATE USER ann")
                connection.execute(f"CREATE USER pat WITH (password = '{PASSWORD}')")
                connection.execute(
                    f"CREATE USER tim WITH (jwt = {{iss = '{address}', username = 'tim', aud = 'logins'}})"
                )
            claims = {"iss": address, "username": "tim", "aud": "logins"}
            yield Endpoint(http, psql, pki, sign_token(claims, key))
        finally:
            node.stop()
            issuer.shutdown()
            thread.join()


def _run(*command: object, **environment: str) -> str:
    done = subprocess.run(
        [str(part) for part in command],
        env=os.environ | environment,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return done.stdout.strip() + done.stderr


def _libpq(place: Endpoint, method: str) -> dict[str, str]:
    options = {"host": "127.0.0.1", "port": str(place.psql), "user": USERS[method], "dbname": "doc"}
    if method == "password in the clear":
        return options | {"sslmode": "disable", "password": PASSWORD}
    options |= {"sslmode": "verify-full", "sslrootcert": str(place.pki / "ca.pem")}
    if method == "password":
        options |= {"password": PASSWORD, "channel_binding": "require"}
    if method == "certificate":
        options |= {"sslcert": str(place.pki / "ann.pem"), "sslkey": str(place.pki / "ann.key")}
    return options


def _dsn(options: dict[str, str]) -> str:
    return " ".join(f"{name}='{value}'" for name, value in options.items())


def by_psql(place: Endpoint, method: str) -> str:
    return _run("psql", "-XAtc", "SELECT current_user", _dsn(_libpq(place, method)))


def by_psycopg(place: Endpoint, method: str) -> str:
    with psycopg.connect(_dsn(_libpq(place, method))) as connection:
        return str(connection.execute("SELECT current_user").fetchall()[0][0])


def by_pgx(place: Endpoint, method: str) -> str:
    return _run(DRIVERS / "pgx", _dsn(_libpq(place, method)))


def by_asyncpg(place: Endpoint, method: str) -> str:
    context = ssl.create_default_context(cafile=str(place.pki / "ca.pem"))
    if method == "certificate":
        context.load_cert_chain(place.pki / "ann.pem", place.pki / "ann.key")

    async def ask() -> str:
        connection = await asyncpg.connect(
            host="127.0.0.1",
            port=place.psql,
            user=USERS[method],
            password=PASSWORD,
            database="doc",
            ssl=False if method == "password in the clear" else context,
        )
        try:
            return str(await connection.fetchval("SELECT current_user"))
        finally:
            await connection.close()

    return asyncio.run(ask())


def by_pgjdbc(place: Endpoint, method: str) -> str:
    options = _libpq(place, method)
    named = {"sslmode", "sslrootcert", "user", "password", "sslcert"}
    given = {name: value for name, value in options.items() if name in named}
    if "channel_binding" in options:
        given["channelBinding"] = "require"
    if "sslkey" in options:
        given["sslkey"] = str(place.pki / "ann.pk8")
    query = "&".join(f"{name}={value.replace(' ', '%20')}" for name, value in given.items())
    address = f"jdbc:postgresql://127.0.0.1:{place.psql}/doc?{query}"
    return _run("java", "-cp", DRIVERS / "postgresql.jar", PROGRAMS / "Login.java", address)


def by_node_postgres(place: Endpoint, method: str) -> str:
    options: dict[str, Any] = {"host": "127.0.0.1", "port": place.psql, "user": USERS[method], "database": "doc"}
    if method != "password in the clear":
        options["ssl"] = {"ca": str(place.pki / "ca.pem")}
        options["enableChannelBinding"] = True
    if method == "certificate":
        options["ssl"] |= {"cert": str(place.pki / "ann.pem"), "key": str(place.pki / "ann.key")}
    if method.startswith("password"):
        options["password"] = PASSWORD
    return _run("node", PROGRAMS / "login.js", json.dumps(options), NODE_PATH=str(DRIVERS / "node_modules"))


def by_curl(place: Endpoint, method: str) -> str:
    proof: list[object] = {
        "trust": [],
        "password": ["-u", f"pat:{PASSWORD}"],
        "certificate": ["--cert", place.pki / "ann.pem", "--key", place.pki / "ann.key"],
        "token": ["-H", f"Authorization: Bearer {place.token}"],
    }[method]
    body = json.dumps({"stmt": "SELECT current_user"})
    reply = _run("curl", "-sS", "--cacert", place.pki / "ca.pem", *proof, "-d", body, f"{place.url}/_sql")
    return str(json.loads(reply)["rows"][0][0])


def by_crate_python(place: Endpoint, method: str) -> str:
    proof: dict[str, Any] = {
        "trust": {},
        "password": {"username": "pat", "password": PASSWORD},
        "certificate": {"cert_file": str(place.pki / "ann.pem"), "key_file": str(place.pki / "ann.key")},
        "token": {"jwt_token": place.token},
    }[method]
    connection = crate.client.connect(place.url, ca_cert=str(place.pki / "ca.pem"), verify_ssl_cert=True, **proof)
    try:
        cursor = connection.cursor()
        cursor.execute("SELECT current_user")
        return str(cursor.fetchone()[0])
    finally:
        connection.close()


def by_crash(place: Endpoint, method: str) -> str:
    command: list[object] = [
        CRASH,
        "--hosts",
        place.url,
        "--ca-cert-file",
        place.pki / "ca.pem",
        "--verify-ssl",
        "True",
    ]
    command += ["--format", "json", "-c", "SELECT current_user AS name", "-U", USERS[method]]
    if method == "certificate":
        command += ["--cert-file", place.pki / "ann.pem", "--key-file", place.pki / "ann.key"]
    found = _run(*command, CRATEPW=PASSWORD if method == "password" else "")
    start, end = found.index("[\n"), found.rindex("]")
    return str(json.loads(found[start : end + 1])[0]["name"])


BY_POSTGRES = ("trust", "password", "password in the clear", "certificate")
BY_HTTP = ("trust", "password", "certificate", "token")
CLIENTS: list[tuple[Callable[[Endpoint, str], str], tuple[str, ...], object]] = [
    (by_psql, BY_POSTGRES, shutil.which("psql")),
    (by_psycopg, BY_POSTGRES, True),
    (by_asyncpg, BY_POSTGRES, True),
    (by_pgjdbc, BY_POSTGRES, shutil.which("java") and (DRIVERS / "postgresql.jar").exists()),
    (by_node_postgres, BY_POSTGRES, shutil.which("node") and (DRIVERS / "node_modules" / "pg").exists()),
    (by_pgx, BY_POSTGRES, (DRIVERS / "pgx").exists()),
    (by_curl, BY_HTTP, shutil.which("curl")),
    (by_crate_python, BY_HTTP, True),
    (by_crash, BY_HTTP[:-1], CRASH.exists()),
]


@pytest.mark.parametrize(
    ("client", "method"),
    [
        pytest.param(
            client,
            method,
            id=f"{client.__name__}, {method}",
            marks=pytest.mark.skipif(
                not is_there, reason="not installed: make setup drivers; Debian's postgresql-client, curl"
            ),
        )
        for client, methods, is_there in CLIENTS
        for method in methods
    ],
)
def test_a_client_logs_in(place: Endpoint, client: Callable[[Endpoint, str], str], method: str) -> None:
    assert client(place, method) == USERS[method]
