"""Tests that the transport with TLS admits only nodes that have the secret or a certificate from the authority."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pyarrow as pa
import pytest
import trio

from cratepy.cluster.transport.cluster_secret import from_secret
from cratepy.cluster.transport.handshakes import HandshakeRefused
from cratepy.cluster.transport.security import (
    SecurityError,
    TransportSecurity,
    from_files,
    is_loopback,
)
from cratepy.cluster.transport.transport import Transport
from cratepy.runtime.clock import SystemClock
from tests.named_limits import limits

SECRET = "correct horse battery staple"


class Text(msgspec.Struct, frozen=True):
    text: str


@asynccontextmanager
async def _listening(*securities: TransportSecurity | None) -> AsyncIterator[list[Transport]]:
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            transports = []
            for number, security in enumerate(securities):
                transport = Transport(
                    node_id=f"n{number}", cluster_name="c", clock=SystemClock(), bind_ports=[0], security=security
                )
                transport.register("echo", Text, lambda _, request: request)
                await nursery.start(transport.run)
                transports.append(transport)
            yield transports
            nursery.cancel_scope.cancel()


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """Create two authorities and a node certificate from each, with openssl as an operator would."""
    path = tmp_path_factory.mktemp("pki")

    def openssl(*arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=path, check=True, capture_output=True)

    for name in ("ours", "theirs"):
        new = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "1")
        openssl("req", "-x509", *new, "-keyout", f"{name}.ca.key", "-out", f"{name}.ca.pem", "-subj", f"/CN={name} CA")
        openssl("req", *new, "-keyout", f"{name}.key", "-out", f"{name}.csr", "-subj", f"/CN={name} node")
        signed = ("-CA", f"{name}.ca.pem", "-CAkey", f"{name}.ca.key", "-CAcreateserial", "-days", "1")
        openssl("x509", "-req", "-in", f"{name}.csr", *signed, "-out", f"{name}.pem")
    return {file.name: file for file in path.iterdir()}


def _of(certificates: dict[str, Path], name: str, authority: str = "") -> TransportSecurity:
    return from_files(
        certificate=certificates[f"{name}.pem"],
        key=certificates[f"{name}.key"],
        authority=certificates[f"{authority or name}.ca.pem"],
    )


def _talks(a: TransportSecurity | None, b: TransportSecurity | None) -> str:
    """Send a request from the first node to the second, and return the reply or the reason for the refusal."""

    async def main() -> str:
        async with _listening(a, b) as (first, second):
            try:
                node_id = await first.connect(("127.0.0.1", second.port))
            except HandshakeRefused as refused:
                return f"refused: {refused}"
            reply = await first.request(node_id, "echo", Text("hello"), reply_type=Text)
            return str(reply.text)

    return trio.run(main)


def test_nodes_with_the_same_secret_connect() -> None:
    assert _talks(from_secret(SECRET), from_secret(SECRET)) == "hello"


def test_nodes_with_certificates_from_the_same_authority_connect(certificates: dict[str, Path]) -> None:
    assert _talks(_of(certificates, "ours"), _of(certificates, "ours")) == "hello"


def test_another_secret_authority_or_none_is_refused(certificates: dict[str, Path]) -> None:
    ours, theirs = _of(certificates, "ours"), _of(certificates, "theirs")
    for a, b, why in (
        (from_secret(SECRET), from_secret(SECRET + "!"), "not the same"),
        (ours, theirs, "not the same"),
        (theirs, ours, "not the same"),
        (_of(certificates, "theirs", "ours"), ours, "not the same"),
        (from_secret(SECRET), ours, "not the same"),
        (None, from_secret(SECRET), "both need the same"),
        (from_secret(SECRET), None, ""),
    ):
        answer = _talks(a, b)
        assert answer.startswith("refused: no cratepy transport answers there")
        assert why in answer


def test_streams_and_large_answers_pass_through_tls() -> None:
    batch = pa.record_batch({"n": pa.array(range(500_000))})

    async def main() -> None:
        security = from_secret(SECRET)
        async with _listening(security, security) as (first, second):
            node_id = await first.connect(("127.0.0.1", second.port))
            large = "x" * (3 * limits.MIB)
            reply = await first.request(node_id, "echo", Text(large), reply_type=Text)
            assert reply.text == large
            receiver = second.accept_stream("k")
            sender = await first.open_stream(node_id, "k")

            async def send() -> None:
                for _ in range(5):
                    await sender.send(batch)
                await sender.finish()

            async with trio.open_nursery() as nursery:
                nursery.start_soon(send)
                received = []
                while (got := await receiver.receive()) is not None:
                    received.append(got)
            assert [got.num_rows for got in received] == [500_000] * 5
            assert received[-1].equals(batch)
            receiver.close()

    trio.run(main)


def test_garbage_or_silence_before_the_handshake_ends_the_connection_in_bounded_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "TRANSPORT_HANDSHAKE_TIMEOUT_S", 0.2)

    async def main() -> None:
        async with _listening(from_secret(SECRET)) as (transport,):
            for noise in (b"", b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01" + b"\xff" * 5_000, b"\0" * 100_000):
                stream = await trio.open_tcp_stream("127.0.0.1", transport.port)
                async with stream:
                    with trio.move_on_after(60) as waiting, contextlib.suppress(trio.BrokenResourceError):
                        if noise:
                            await stream.send_all(noise)
                        while await stream.receive_some(4096):
                            pass
                    assert not waiting.cancelled_caught, f"the connection stays open after {noise[:20]!r}"

    trio.run(main)


@pytest.mark.parametrize("security", [None, from_secret(SECRET)], ids=["plaintext", "TLS"])
def test_silent_connections_do_not_lock_nodes_out(
    security: TransportSecurity | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "TRANSPORT_STRANGERS_MAX", 3)
    monkeypatch.setattr(limits, "TRANSPORT_HANDSHAKE_TIMEOUT_S", 60)

    async def main() -> None:
        async with _listening(security, security) as (first, second):
            silent = [await trio.open_tcp_stream("127.0.0.1", second.port) for _ in range(5)]
            node_id = await first.connect(("127.0.0.1", second.port))
            reply = await first.request(node_id, "echo", Text("hello"), reply_type=Text)
            assert reply.text == "hello"
            for stream in silent[:3]:
                assert await stream.receive_some(1) == b"", "the oldest made room"
            for stream in silent:
                await stream.aclose()

    trio.run(main)


def test_missing_files_are_refused(tmp_path: Path) -> None:
    with pytest.raises(SecurityError, match="cannot use"):
        from_files(certificate=tmp_path / "c", key=tmp_path / "k", authority=tmp_path / "a")


def test_loopback_addresses_are_recognized() -> None:
    assert [is_loopback(host) for host in ("127.0.0.1", "127.9.9.9", "::1", "localhost")] == [True] * 4
    assert [is_loopback(host) for host in ("0.0.0.0", "10.0.0.1", "::", "example.com")] == [False] * 4
