"""Every client of TLS accepts an authority from a plain ``openssl req -x509``, and still verifies names and chains."""

import asyncio
import contextlib
import socket
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.trace import SpanContext, TraceFlags

import cratepy
from cratepy.cluster.discovery.ec2 import list_instance_addresses
from cratepy.cluster.transport.security import SecureChannel, from_files
from cratepy.execution.external.files.remote import WebFile
from cratepy.model.catalog.catalog_objects import Receiver
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.repositories import Repository
from cratepy.model.settings.node_settings import load_config
from cratepy.outbound import database_client, receivers
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.runtime.clock import SystemClock
from cratepy.server.auth.client_tls import ClientCertificates
from cratepy.server.auth.issuers import fetch_keys
from cratepy.server.cli.commands import prometheus_import
from cratepy.server.cli.commands.client import NodeClient
from cratepy.server.monitoring.traces import Traces
from tests.outbound.stores import open_store

OUTSIDE = ExternalAccessPolicy(allowed_networks=("127.0.0.1/32",))
KEYS = {"access_key": "dummy", "secret_key": "dummy"}


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    """Create the authority ``ca``, a good certificate, and one for each reason to refuse a certificate."""
    path = tmp_path_factory.mktemp("certificates")

    def openssl(*arguments):
        subprocess.run(["openssl", *arguments], cwd=path, check=True, capture_output=True)

    def new(name):
        key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key")
        return (*key, "-subj", f"/CN={name}")

    for name in ("ca", "stranger"):
        openssl("req", "-x509", *new(name), "-out", f"{name}.pem")
    for name, issuer, address in (
        ("good", "ca", "127.0.0.1"),
        ("other name", "ca", "127.0.0.2"),
        ("other authority", "stranger", "127.0.0.1"),
        ("signed by a server", "good", "127.0.0.1"),
    ):
        (path / "names").write_text(f"subjectAltName=IP:{address}")
        openssl("req", *new(name), "-out", "request")
        signer = ("-CA", f"{issuer}.pem", "-CAkey", f"{issuer}.key", "-CAcreateserial")
        openssl("x509", "-req", "-in", "request", *signer, "-extfile", "names", "-out", f"{name}.pem")
    with (path / "signed by a server.pem").open("a") as chain:
        chain.write((path / "good.pem").read_text())
    return path


@contextlib.contextmanager
def _serve(certificates, name):
    """Yield the port of a server of HTTPS and of PostgreSQL's TLS, and the first bytes that clients have encrypted."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates / f"{name}.pem", certificates / f"{name}.key")
    received = []

    class Handler(BaseHTTPRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError):
                if self.request.recv(1, socket.MSG_PEEK) == b"\0":
                    self.request.recv(8)
                    self.request.sendall(b"S")
                with context.wrap_socket(self.request, server_side=True) as secured:
                    if data := secured.recv(65536):
                        received.append(data)
                    secured.sendall(b"HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server.server_port, received
        finally:
            server.shutdown()
            thread.join()


def _alert(url, authority=""):
    receiver = Receiver(name=RelationName("doc", "r"), owner="crate", type="webhook", url=url, ca_certificate=authority)
    receivers.post(receiver, b"{}", OUTSIDE, "superuser")


def _read_bucket(url, _):
    settings = {"bucket": "b", "endpoint": url, "max_retries": 1, **KEYS}
    open_store(Repository(name="r", type="s3", settings=settings, named_by="superuser"), OUTSIDE).get("a", bytes_max=1)


def _connect_to_database(url, _):
    port = int(url.rpartition(":")[2])
    address = database_client.DatabaseAddress(
        host="127.0.0.1", port=port, database="d", user="u", password="p", sslmode="verify-full"
    )
    asyncio.run(database_client.connect(address, lambda host: [host], timeout_s=10))


def _export_span(url, _):
    traces = Traces(url, sample_ratio=1, node_name="n", clock=SystemClock())
    context = SpanContext(1, 1, is_remote=False, trace_flags=TraceFlags(TraceFlags.SAMPLED))
    traces._sender.on_end(ReadableSpan("span", context, start_time=1, end_time=2))
    traces.close()


def _send_samples(url, _):
    with contextlib.closing(prometheus_import.Endpoint(url, "/")._connection) as connection:  # It would retry.
        connection.request("POST", "/")
        connection.getresponse()


CLIENTS = {
    "receiver with its own authority": lambda url, authority: _alert(url, authority.read_text()),
    "receiver": lambda url, _: _alert(url),
    "web file": lambda url, _: WebFile(f"{url}/a.csv", OUTSIDE),
    "bucket": _read_bucket,
    "keys of an issuer": lambda url, _: fetch_keys(url, OUTSIDE),
    "foreign table or subscription": _connect_to_database,
    "traces": _export_span,
    "discovery": lambda url, _: list_instance_addresses({"endpoint": url, **KEYS}),
    "library": lambda url, _: cratepy.connect(url),
    "shell or import": lambda url, _: NodeClient(url, None, "").request("/"),
    "import-prometheus": _send_samples,
}
#: The variable from which a client takes its authorities, if that is not SSL_CERT_FILE.
VARIABLES = {
    "receiver with its own authority": "UNUSED",
    "foreign table or subscription": "PGSSLROOTCERT",
    "traces": "OTEL_EXPORTER_OTLP_CERTIFICATE",
    "discovery": "AWS_CA_BUNDLE",
}


@pytest.mark.parametrize("client", CLIENTS)
def test_a_client_sends_only_to_a_server_with_the_right_name_and_chain(client, certificates, monkeypatch):
    for variable in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv(VARIABLES.get(client, "SSL_CERT_FILE"), str(certificates / "ca.pem"))
    monkeypatch.setattr("cratepy.server.monitoring.traces.TRACES_TIMEOUT_S", 0.7)  # Too short for a retry.
    reached = []
    for name in ("good", "other name", "other authority", "signed by a server"):
        # The server refuses every request, so each client fails in its own way.
        with _serve(certificates, name) as (port, received), contextlib.suppress(Exception):
            CLIENTS[client](f"https://127.0.0.1:{port}", certificates / "ca.pem")
        reached += [name] if received else []
    assert reached == ["good"]


def test_the_error_of_a_bucket_says_why_its_certificate_is_refused(certificates, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(certificates / "ca.pem"))
    reason = r"certificate is not valid \(NotValidForName"
    with _serve(certificates, "other name") as (port, _), pytest.raises(Exception, match=reason):
        _read_bucket(f"https://127.0.0.1:{port}", None)


def test_a_receiver_with_its_own_authority_does_not_trust_those_of_the_system(certificates, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(certificates / "ca.pem"))
    with _serve(certificates, "good") as (port, _), pytest.raises(Exception, match="certificate verify failed"):
        _alert(f"https://127.0.0.1:{port}", (certificates / "stranger.pem").read_text())


@pytest.mark.parametrize("port", ["transport", "http", "psql"])
def test_a_node_verifies_the_certificates_of_its_clients_and_peers(port, certificates):
    def identify(name):
        files = {"certificate": certificates / f"{name}.pem", "key": certificates / f"{name}.key"}
        return from_files(**files, authority=certificates / "ca.pem")

    def shake_hands(name):
        client, server = SecureChannel(identify(name).client, is_server=False), SecureChannel(context, is_server=True)
        data = b""
        for _ in range(2):
            data = server.handshake(client.handshake(data)[0])[0]
        return server.peer_name

    files = {"certificate": "good.pem", "key": "good.key", "authority": "ca.pem"}
    config = load_config([f"ssl.{kind}_filepath={certificates / name}" for kind, name in files.items()])
    context = identify("good").server if port == "transport" else ClientCertificates(config).for_protocol(port).context
    assert shake_hands("good") == "good"
    for name in ("other authority", "signed by a server"):
        with pytest.raises(ssl.SSLCertVerificationError):
            shake_hands(name)
