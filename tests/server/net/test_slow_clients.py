"""Tests what idle, stalled and slow clients of both protocols hold and are told, with real sockets and fake SQL."""

from __future__ import annotations

import gc
import gzip
import json
import socket
import ssl
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
import pytest
import trio

from cratepy.errors import CircuitBreaking
from cratepy.execution.results import Result
from cratepy.library.launcher import polls
from cratepy.limits import KIB, MIB
from cratepy.protocols.http.statements import parse_body
from cratepy.resources.memory import LEDGER, Use
from cratepy.server.auth.client_tls import ClientCertificates
from cratepy.server.http import connection
from cratepy.server.http.listener import HttpServer
from cratepy.server.postgres.listener import PostgresServer
from cratepy.statements.client_memory import ClientMemory, Holding, Pace, Share
from cratepy.types.data_types import TEXT
from tests.named_limits import limits
from tests.protocols.postgres.frames import frame
from tests.resources.ledgers import limit_memory
from tests.server.auth.logins import tls_config
from tests.server.fakes import INSERT, Fakes, columns_of, serving
from tests.server.http import test_listener as http
from tests.server.postgres.wire import SYNC, Wire, execute, parse, plain_bind

_SELECT = b'{"stmt": "select 1 as a"}'
_LARGE = b"x" * (2 * MIB)
_ECHO = json.dumps({"stmt": "select $1 as x", "args": [_LARGE.decode()]}).encode()
_LONG = "select " + "a" * 200_000
_INSERT = "insert into t values ($1, $2)"


@pytest.fixture(autouse=True)
def _small_and_impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give each share 2 MiB."""
    monkeypatch.setattr(limits, "REPLIES_MEMORY_FRACTION", limits.REQUESTS_MEMORY_FRACTION)
    monkeypatch.setattr(limits, "CRITICAL_PRESSURE", 10_000)
    limit_memory(monkeypatch, 16 * MIB)
    monkeypatch.setattr(limits, "CLIENT_BEHIND_S", 0.2)
    monkeypatch.setattr(limits, "CLIENT_PACE_CHECK_S", 0.02)


def talk(
    client: Callable[[int, int, ClientMemory], None],
    fakes: Fakes | None = None,
    *,
    full: Callable[[ClientMemory], Share] | None = None,
    pki: Path | None = None,
) -> None:
    """Call a client with the ports of both protocols and their account, of which the node holds the ``full`` share."""

    async def main() -> None:
        given = fakes or Fakes()
        columns, batch = columns_of(("a", TEXT)), pa.record_batch({"a": ["x" * 1000] * 600})
        given.know("big", columns, run=lambda _: Result(columns=columns, batches=[batch] * 30))
        services = given.services()
        for _ in range(2 if full else 0):
            assert Holding(full(services.client_memory), Pace()).try_reserve(2 * MIB)
        tls = pki and ClientCertificates(tls_config(pki)).for_protocol("http")
        with trio.fail_after(60):
            async with (
                serving(HttpServer(services, node_name="n", tls=lambda: tls)) as http_port,
                serving(PostgresServer(services)) as port,
            ):
                await trio.to_thread.run_sync(client, http_port, port, services.client_memory, abandon_on_cancel=True)

    trio.run(main)


def wait_until(is_true: Callable[[], object]) -> None:
    assert any(is_true() for _ in polls(30))


def ask(port: int, request: bytes) -> tuple[int, dict[str, str], bytes]:
    wire = http.Wire(port)
    wire.socket.sendall(request)
    return wire.reply()


def assert_nothing_stays(fakes: Fakes, memory: ClientMemory, exchange: Callable[[], object]) -> None:
    """Check that a connection that ``exchange`` returns holds no large value, even before cycles are collected."""
    kept = [exchange()]
    gc.disable()
    tracemalloc.start()
    try:
        kept.append(exchange())
        for recorded in (fakes.contexts, fakes.compiled, fakes.refused, fakes.bulks):
            recorded.clear()
        wait_until(lambda: tracemalloc.get_traced_memory()[0] < MIB)
        wait_until(lambda: memory.requests.held_bytes == memory.replies.held_bytes == 0)
    finally:
        tracemalloc.stop()
        gc.enable()


@pytest.mark.parametrize(
    "request_bytes",
    [
        http.request(_ECHO),
        http.request(_ECHO[:-1]),
        http.request(gzip.compress(_ECHO), headers="Content-Encoding: gzip\r\n"),
        http.request(_LARGE, path="/v1/logs"),
        http.request(_LARGE, path="/_upload/t"),
        http.request(_LARGE, path="/unknown"),
    ],
    ids=["sql", "invalid", "compressed", "agent", "upload", "unknown"],
)
def test_an_idle_http_connection_holds_nothing_of_its_request(request_bytes: bytes) -> None:
    fakes = Fakes()

    def client(port: int, _: int, memory: ClientMemory) -> None:
        def exchange() -> socket.socket:
            wire = http.Wire(port)
            wire.socket.sendall(request_bytes)
            assert "connection" not in wire.reply()[1]
            return wire.socket

        assert_nothing_stays(fakes, memory, exchange)

    talk(client, fakes)


@pytest.mark.parametrize("first", ["select 1 as a", "begin"])
@pytest.mark.parametrize(
    "messages",
    [
        frame(b"Q", b"select '" + _LARGE + b"'\0"),
        parse("select $1 as x", "") + plain_bind("", values=(_LARGE,)) + execute() + SYNC,
        parse("select $1 as x", "") + plain_bind("", values=(_LARGE,)) + execute(limit=2) + SYNC,
        parse(_INSERT, "") + (plain_bind("", values=(b"1", _LARGE)) + execute()) * 2 + SYNC,
        parse(_INSERT, "") + plain_bind("", values=(b"no number", _LARGE)) + execute() + SYNC,
    ],
    ids=["query", "bind", "portal", "batch", "invalid"],
)
def test_an_idle_postgres_connection_holds_nothing_of_its_messages(first: str, messages: bytes) -> None:
    fakes = Fakes()

    def client(_: int, port: int, memory: ClientMemory) -> None:
        def exchange() -> socket.socket:
            wire = Wire(port)
            wire.query(first)
            wire.send(messages)
            assert wire.until("Z")[-1][0] == "Z"
            return wire.socket

        assert_nothing_stays(fakes, memory, exchange)

    talk(client, fakes)


def test_stalled_senders_are_told_to_retry_when_others_need_their_memory() -> None:
    large, query = http.request(_LARGE, path="/write?db=t"), frame(b"Q", b"select 1 as a" + b" " * 2 * MIB + b"\0")

    def client(http_port: int, port: int, memory: ClientMemory) -> None:
        agent, wire = http.Wire(http_port), Wire(port)
        agent.socket.sendall(large[:-10])
        wire.send(query[:-10])
        wait_until(lambda: memory.requests.held_bytes >= 4 * MIB)
        assert ask(http_port, http.request(_SELECT))[0] == 200
        assert memory.requests.evictions == 0
        # This request takes the memory of one, and stalls too. The next takes that of the other.
        others = []
        while memory.requests.evictions < 2:
            others.append(http.Wire(http_port))
            others[-1].socket.sendall(http.request(_ECHO)[: 100 * KIB])
            wait_until(lambda: memory.requests.evictions >= len(others))
        status, headers, _ = agent.reply()
        assert (status, headers["retry-after"]) == (503, "1")
        wire.send(query[-10:])
        assert wire.kinds() == "E(53300) ZI"
        assert wire.query("select 1 as a") == "T D C(SELECT 1) ZI"
        assert ask(http_port, http.request(_ECHO))[0] == 200

    talk(client)


def test_without_memory_large_requests_are_refused_and_small_ones_served(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CLIENT_MEMORY_WAIT_S", 0.05)
    fakes = Fakes()

    def client(http_port: int, port: int, _: ClientMemory) -> None:
        assert ask(http_port, http.request(_ECHO))[0] == 429
        assert ask(http_port, http.request(gzip.compress(_ECHO), headers="Content-Encoding: gzip\r\n"))[0] == 429
        assert ask(http_port, http.request(_LARGE, path="/v1/logs"))[0] == 503
        assert ask(http_port, http.request(_SELECT + b" " * 60 * KIB))[0] == 200
        wire = Wire(port)
        wire.send(parse("select $1 as x"), plain_bind(values=(_LARGE,)), execute(), SYNC)
        assert wire.kinds() == "1 E(53300) ZI"
        # A batch is written in parts instead.
        wire.send(parse(_INSERT, ""), (plain_bind("", values=(b"1", b"x" * KIB)) + execute()) * 2000, SYNC)
        assert wire.kinds() == "1 " + "2 C(INSERT 0 1) " * 2000 + "ZI"
        assert len(fakes.bulks) > 1

    talk(client, fakes, full=lambda memory: memory.requests)


def test_without_memory_large_results_are_refused_and_small_ones_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CLIENT_MEMORY_WAIT_S", 0.05)

    def client(http_port: int, port: int, _: ClientMemory) -> None:
        assert ask(http_port, http.request('{"stmt": "big"}'))[0] == 429
        assert ask(http_port, http.request(_SELECT))[0] == 200
        wire = Wire(port)
        assert wire.query("big") == "T E(53300) ZI"
        assert wire.query("select 1 as a") == "T D C(SELECT 1) ZI"

    talk(client, full=lambda memory: memory.replies)


@pytest.mark.parametrize(("is_merging", "status"), [(True, 200), (False, 500)])
def test_a_large_body_waits_for_the_merge_that_fills_the_node(monkeypatch, is_merging: bool, status: int) -> None:
    def parse_when_there_is_room(body: bytes):
        if refusals:
            raise refusals.pop()
        return parse_body(body)

    def client(http_port: int, _port: int, _memory: ClientMemory) -> None:
        with LEDGER.accounts[Use.MERGES].hold_nowait(MIB if is_merging else 0):
            assert ask(http_port, http.request(_SELECT + b" " * MIB))[0] == status

    monkeypatch.setattr(CircuitBreaking, "is_node_full", True)
    refusals = [CircuitBreaking("the node is full") for _ in range(2)]
    monkeypatch.setattr(connection, "parse_body", parse_when_there_is_room)
    monkeypatch.setattr(connection, "FULL_NODE_PAUSE_S", 0.01)
    talk(client)


def test_what_is_too_large_is_refused_before_it_has_arrived() -> None:
    def client(http_port: int, port: int, memory: ClientMemory) -> None:
        agent, request = http.Wire(http_port), http.request(_LARGE, path="/api/v1/read")
        agent.socket.sendall(request[: 100 * KIB])
        assert agent.reply()[0] == 413
        agent.socket.sendall(request[100 * KIB :])
        wire, query = Wire(port), frame(b"Q", _LARGE * 3 + b"\0")
        wire.send(query[: 100 * KIB])
        assert wire.kinds() == "E(54000) ZI"
        wait_until(lambda: memory.requests.held_bytes == 0)  # A piece is counted while it is being discarded.
        wire.send(query[100 * KIB :])
        assert wire.query("select 1 as a") == "T D C(SELECT 1) ZI"

    talk(client)


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_client_that_does_not_read_is_disconnected_when_others_need_its_memory(is_encrypted: bool, pki: Path) -> None:
    def client(port: int, _: int, memory: ClientMemory) -> None:
        def start() -> http.Wire:
            wire = http.Wire(port)
            if is_encrypted:
                context = ssl.create_default_context(cafile=pki / "ca.pem")
                wire.socket = context.wrap_socket(wire.socket, server_hostname="127.0.0.1")
            wire.socket.sendall(http.request('{"stmt": "big"}', version="1.0"))
            return wire

        stalled = [start()]
        wait_until(lambda: memory.replies.held_bytes)
        while not memory.replies.evictions:
            stalled.append(start())
            stalled[-1].socket.recv(1)
        for wire in stalled[1:]:
            wire.socket.close()
        with start().socket.makefile("rb") as reply:
            assert b'"rowcount":18000' in reply.read()[-100:]
        stalled[0].socket.close()
        wait_until(lambda: memory.replies.held_bytes == 0)

    talk(client, pki=pki if is_encrypted else None)


def test_a_query_that_writes_is_not_refused_for_its_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its client would repeat it. A data-modifying WITH query has the tag SELECT."""
    monkeypatch.setattr(limits, "CLIENT_MEMORY_WAIT_S", 0.05)
    fakes, columns = Fakes(), columns_of(("a", TEXT))
    fakes.known["writes"] = (INSERT, columns, (), "SELECT")
    fakes.runs["writes"] = lambda _: Result(columns=columns, batches=[pa.record_batch({"a": ["x" * 200 * KIB]})])

    def client(http_port: int, port: int, _: ClientMemory) -> None:
        assert ask(http_port, http.request('{"stmt": "writes"}'))[0] == 200
        assert Wire(port).query("writes") == "T D C(SELECT 1) ZI"

    talk(client, fakes, full=lambda memory: memory.replies)


def test_large_rows_that_are_read_by_key_wait_for_memory_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CLIENT_MEMORY_WAIT_S", 0.05)
    fakes = Fakes()
    fakes.know("by key", columns_of(("a", TEXT)), rows=[("x" * MIB,)])

    def client(http_port: int, port: int, memory: ClientMemory) -> None:
        trio.from_thread.run_sync(Holding(memory.replies, Pace()).hold, KIB)
        wire = Wire(port)
        assert wire.query("by key") == "T E(53300) ZI"
        wire.send(parse("by key"), plain_bind(), execute(), SYNC)
        assert wire.kinds() == "1 2 E(53300) ZI"
        assert ask(http_port, http.request('{"stmt": "by key"}'))[0] == 429

    talk(client, fakes, full=lambda memory: memory.replies)


def test_pipelined_reads_by_key_pause_while_their_replies_are_unread() -> None:
    fakes = Fakes()
    fakes.know("by key", columns_of(("a", TEXT)), rows=[("x" * MIB,)])

    def client(_: int, port: int, memory: ClientMemory) -> None:
        wire = Wire(port)
        wire.send(parse("by key"), SYNC)
        wire.kinds()
        wire.send((plain_bind() + execute() + SYNC) * 30)
        wait_until(lambda: memory.replies.held_bytes)
        assert memory.replies.held_bytes < 3 * MIB
        assert [wire.kinds() for _ in range(30)] == ["2 D C(SELECT 1) ZI"] * 30

    talk(client, fakes)


def test_the_values_of_a_large_statement_wait_for_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CLIENT_MEMORY_WAIT_S", 0.05)

    def client(port: int, _: int, memory: ClientMemory) -> None:
        assert ask(port, http.request(_ECHO))[0] == 200
        assert ask(port, http.request(_ECHO[:-1]))[0] == 400
        assert memory.decoded.try_reserve(memory.decoded.capacity_bytes)
        assert ask(port, http.request(_ECHO))[0] == 429
        assert ask(port, http.request(_SELECT))[0] == 200

    talk(client)


@pytest.mark.parametrize(
    ("opening", "closing"),
    [
        (frame(b"Q", b"declare c cursor for select 1 as a\0"), frame(b"Q", b"close c\0")),
        (parse("big", "") + plain_bind("") + execute(limit=2) + SYNC, frame(b"Q", b"rollback\0")),
        (b"".join(parse(_LONG, f"s{n}") for n in range(6)) + SYNC, frame(b"Q", b"deallocate all\0")),
    ],
    ids=["cursor", "portal", "prepared"],
)
def test_a_full_node_lets_sessions_keep_only_their_share(opening: bytes, closing: bytes) -> None:
    fakes = Fakes()
    fakes.know(_LONG, columns_of(("a", TEXT)))
    fakes.know("select 1 as a", columns_of(("a", TEXT)), rows=[("x" * 3 * MIB,)])

    def client(_: int, port: int, memory: ClientMemory) -> None:
        first, second = Wire(port), Wire(port)
        for wire, is_refused in ((first, False), (second, True)):
            wire.query("begin")
            wire.send(opening)
            assert ("E(53300)" in wire.kinds()) == is_refused
        assert second.query("rollback") == "C(ROLLBACK) ZI"
        first.send(closing)
        first.kinds()
        assert memory.sessions.held_bytes < MIB
        first.query("begin")
        first.send(opening)
        assert "E(" not in first.kinds()
        first.socket.close()
        second.socket.close()
        wait_until(lambda: memory.sessions.held_bytes == 0)

    talk(client, fakes)
