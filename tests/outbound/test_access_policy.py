"""Every outgoing connection passes one policy and carries none of the node's own credentials.

All servers are the tests' own, on loopback. Other addresses are only classified, never connected to.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from cratepy.errors import CrateError, MissingPrivilege, RemoteFailed
from cratepy.execution.external.files.remote import Bucket, WebFile
from cratepy.model.cluster.repositories import Authority, Repository
from cratepy.outbound import http_client
from cratepy.outbound.access_policy import ExternalAccessPolicy
from tests.outbound.stores import open_store

FIRST_ONLY = ExternalAccessPolicy(allowed_networks=("127.0.0.1/32",))
KEYS = {"access_key": "dummy", "secret_key": "dummy", "key": "ZHVtbXk="}


@contextlib.contextmanager
def _server(host: str = "127.0.0.1", redirect: str = "", pki: Path | None = None) -> Iterator[tuple[str, list[str]]]:
    """Yield the URL of a server that refuses or redirects everything, and the requests that it has seen."""
    seen: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def answer(self) -> None:
            seen.append(f"{self.requestline}\n{self.headers}")
            self.send_response(307 if redirect else 403)
            self.send_header("Location", f"{redirect}/moved")
            self.send_header("Content-Length", "0")
            self.end_headers()

        do_GET = do_HEAD = do_CONNECT = answer  # noqa: N815

        def log_message(self, *_: Any) -> None:
            return

    with ThreadingHTTPServer((host, 0), Handler) as server:
        if pki is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(pki / "server.pem", pki / "server.key")
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"{'https' if pki else 'http'}://{host}:{server.server_port}", seen
        finally:
            server.shutdown()
            thread.join()


def _read_repository(
    kind: str, url: str, outside: ExternalAccessPolicy, named_by: Authority = "user", **more: Any
) -> None:
    settings = {"bucket": "b", "access_key": "dummy", "secret_key": "dummy"} if kind == "s3" else {"account": "dummy"}
    settings |= {"endpoint": url, **({"key": KEYS["key"]} if kind == "azure" else {}), **more}
    open_store(Repository(name="r", type=kind, settings=dict(settings), named_by=named_by), outside).get(
        "a", bytes_max=1
    )


READERS: dict[str, Callable[[str, ExternalAccessPolicy], Any]] = {
    "web file": lambda url, outside: WebFile(f"{url}/a.csv", outside),
    "s3 file": lambda url, outside: list(Bucket("s3://b/a.csv", {"endpoint": url, **KEYS}, outside).list_matches()),
    "az file": lambda url, outside: list(
        Bucket(f"az://{url[7:]}/b/a", {"protocol": "http", **KEYS}, outside).list_matches()
    ),
    "s3 repository": lambda url, outside: _read_repository("s3", url, outside),
    "azure repository": lambda url, outside: _read_repository("azure", url, outside),
}


@pytest.mark.parametrize(
    ("address", "reached_by"),
    [
        ("8.8.8.8", "user administrator superuser"),
        ("10.1.2.3", "administrator superuser"),
        ("64:ff9b::a01:203", "administrator superuser"),
        ("127.0.0.1", "superuser"),
        ("::ffff:127.0.0.1", "superuser"),
        ("2130706433", "superuser"),
        ("0.0.0.0", "superuser"),
        ("169.254.0.7", ""),
    ],
)
def test_the_reachable_addresses_depend_on_who_names_the_host(address: str, reached_by: str) -> None:
    allowed = []
    for named_by in ("user", "administrator", "superuser"):
        with contextlib.suppress(MissingPrivilege):
            ExternalAccessPolicy().resolve(address, protocol="http", named_by=named_by)
            allowed.append(named_by)
    assert allowed == reached_by.split()


def test_each_setting_allows_only_its_own_protocol() -> None:
    assert ExternalAccessPolicy(allows_local_databases=True).resolve_database("127.0.0.1", "ann") == ["127.0.0.1"]
    with pytest.raises(MissingPrivilege, match="allow_local"):
        FIRST_ONLY.resolve_database("127.0.0.1", "ann")
    with pytest.raises(MissingPrivilege, match="allowed_networks"):
        ExternalAccessPolicy(allows_local_databases=True).resolve(
            "127.0.0.1", protocol="http", named_by="administrator"
        )


@pytest.mark.parametrize("reader", READERS)
def test_a_user_reaches_only_allowed_networks_even_after_a_redirect(reader: str) -> None:
    with _server("127.0.0.2") as (hidden, seen), _server(redirect=hidden) as (url, asked):
        for target in (hidden, url):
            with pytest.raises(CrateError, match="allowed_networks"):
                READERS[reader](target, FIRST_ONLY)
        assert asked
        assert not seen
        with pytest.raises(CrateError, match="403"):
            READERS[reader](url, ExternalAccessPolicy(allowed_networks=("127.0.0.0/24",)))
        assert "/moved" in seen[0]


def test_the_authority_of_the_superuser_covers_an_endpoint_but_not_its_redirects() -> None:
    with _server() as (hidden, seen), _server(redirect=hidden) as (url, asked):
        with pytest.raises(CrateError, match="allowed_networks"):
            _read_repository("s3", url, ExternalAccessPolicy(), "superuser")
        assert (len(asked), seen) == (1, [])


def test_tls_passes_through_the_proxy_and_is_checked(pki: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with _server(pki=pki) as (url, seen):
        with pytest.raises(CrateError):
            _read_repository("s3", url, FIRST_ONLY, max_retries=1)
        assert not seen
        monkeypatch.setenv("SSL_CERT_FILE", str(pki / "ca.pem"))
        with pytest.raises(CrateError, match="allowed_networks"):
            _read_repository("s3", url, ExternalAccessPolicy(), max_retries=1)
        with pytest.raises(CrateError, match="403"):
            _read_repository("s3", url, FIRST_ONLY)
        assert [request.partition("\n")[0] for request in seen] == ["GET /b/a HTTP/1.1"]


def test_the_proxy_of_a_repository_is_checked_too() -> None:
    with _server("127.0.0.2") as (hidden, seen), _server() as (url, _):
        proxy = {"proxy_type": "http", "proxy_host": "127.0.0.2", "proxy_port": int(hidden.rpartition(":")[2])}
        with pytest.raises(CrateError, match="allowed_networks"):
            _read_repository("azure", url, FIRST_ONLY, **proxy)
        assert not seen


@pytest.mark.parametrize("reader", READERS)
def test_no_credentials_are_taken_from_the_environment(reader: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with _server() as (url, seen), _server() as (own_service, asked):
        for name in ("AWS_SESSION_TOKEN", "AWS_TOKEN", "AZURE_STORAGE_TOKEN", "AZURE_STORAGE_SAS_KEY"):
            monkeypatch.setenv(name, "token=of-the-node")
        # A library that looked for the machine's credentials would ask this server, and no other.
        for name in ("AWS_ENDPOINT_URL_S3", "AWS_METADATA_ENDPOINT", "IDENTITY_ENDPOINT", "AZURE_MSI_ENDPOINT"):
            monkeypatch.setenv(name, own_service)
        with pytest.raises(CrateError, match="403"):
            READERS[reader](url, FIRST_ONLY)
        assert seen
        assert "of-the-node" not in "".join(seen)
        assert not asked
        assert os.environ["AWS_SESSION_TOKEN"] == "token=of-the-node"


def test_only_administrators_may_send_unresolvable_hosts_to_the_configured_proxy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def look_up(host: str, *arguments: Any, real: Any = socket.getaddrinfo, **options: Any) -> Any:
        if host != "127.0.0.1":
            raise socket.gaierror("unknown")
        return real(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    with _server() as (proxy, seen):
        monkeypatch.setenv("https_proxy", proxy)
        monkeypatch.setenv("no_proxy", "")
        with pytest.raises(RemoteFailed, match="Cannot find host"):
            http_client.connect(
                "store.invalid", 443, outside=ExternalAccessPolicy(), named_by="user", is_secure=True, timeout_s=20
            )
        with pytest.raises(CrateError, match="the proxy answers 403"):
            _read_repository("s3", "https://store.invalid", ExternalAccessPolicy(), "administrator", max_retries=1)
        assert {request.partition("\n")[0] for request in seen} == {"CONNECT store.invalid:443 HTTP/1.1"}
