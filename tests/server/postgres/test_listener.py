"""Tests the PostgreSQL listener with raw sockets, psycopg, asyncpg and psql, on top of a fake compiler and execution
service.
"""

from __future__ import annotations

import asyncio
import shutil
import struct
import subprocess
from collections.abc import Callable
from typing import Any

import asyncpg
import psycopg
import pytest
import trio
import trio.testing

from cratepy.errors import DocumentMissing, NotJoined
from cratepy.execution.results import Result
from cratepy.server.postgres.listener import PostgresServer
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER, TEXT
from harness.processes import polls
from tests.named_limits import limits
from tests.protocols.postgres.frames import EXECUTE, STARTUP, bind, frame
from tests.server.fakes import DUPLICATE, Fakes, big_result, columns_of, know_blocking, serving
from tests.server.postgres.wire import SYNC, Wire, execute, parse, plain_bind, shown


def talk(client: Callable[[int], Any], fakes: Fakes | None = None, **options: Any) -> Any:
    """Run a blocking client in a thread against a server."""

    async def main() -> Any:
        server = PostgresServer((fakes or Fakes()).services(), **options)
        with trio.fail_after(20):
            async with serving(server) as port:
                return await trio.to_thread.run_sync(client, port, abandon_on_cancel=True)

    return trio.run(main)


def test_start_up_greets_with_parameters_and_a_key() -> None:
    def client(port: int) -> None:
        wire = Wire(port, startup=None)
        wire.send(struct.pack(">ii", 8, 80877104))
        assert wire.socket.recv(1) == b"N"
        wire.send(struct.pack(">ii", 8, 80877103))
        assert wire.socket.recv(1) == b"N"
        wire.send(STARTUP)
        messages = wire.until("Z")
        statuses = dict(tuple(p[:-1].decode().split("\0")) for k, p in messages if k == "S")
        assert statuses["server_version"] == "14.0"
        assert statuses["client_encoding"] == "UTF8"
        assert statuses["integer_datetimes"] == "on"
        assert [k for k, _ in messages if k != "S"] == ["R", "K", "Z"]
        assert wire.query("show search_path") == "T D C(SHOW 1) ZI"

    talk(client)


def startup(version: int, *words: str) -> bytes:
    body = struct.pack(">i", version) + b"".join(word.encode() + b"\0" for word in words) + b"\0"
    return struct.pack(">i", len(body) + 4) + body


@pytest.mark.parametrize(
    ("data", "state"),
    [
        (startup(196608), "28000"),
        (startup(196608, "user", "crate", "options", "--nonsense"), "28000"),
        (startup(196608, "user", "crate", "options", "-c enable_hashjoin=maybe"), "42601"),
        (startup(196608, "user"), "08P01"),
        (startup(131072, "user", "crate"), "0A000"),
        (b"GET / HTTP/1.1\r\n\r\n", "08P01"),
    ],
)
def test_an_invalid_startup_gets_a_fatal_error_and_is_closed(data: bytes, state: str) -> None:
    def client(port: int) -> None:
        wire = Wire(port, startup=None)
        wire.send(data)
        messages = wire.until("Z")
        assert [shown(*m) for m in messages] == [f"E({state})", "<closed>"]
        assert b"SFATAL" in messages[0][1]

    talk(client)


def test_clients_are_rejected_until_the_node_has_joined() -> None:
    fakes = Fakes()
    fakes.cluster.is_joined = False

    def client(port: int) -> None:
        with pytest.raises(psycopg.OperationalError, match="node has not joined the cluster yet"):
            psycopg.connect(f"host=127.0.0.1 port={port} user=crate")

    talk(client, fakes)
    assert NotJoined.sqlstate == "57P03"


def test_too_many_connections_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CONNECTIONS_KEPT", 1)

    def client(port: int) -> None:
        first, second = Wire(port), Wire(port)  # one over the limit, which is allowed for local clients
        with pytest.raises(psycopg.OperationalError, match="too many clients"):
            psycopg.connect(f"host=127.0.0.1 port={port} user=crate")
        assert second.query("select 1 as a") == "T D C(SELECT 1) ZI"
        assert first.query("select 1 as a") == "T D C(SELECT 1) ZI"

    talk(client, connections_max=1)


def test_several_statements_have_their_own_results_and_tags() -> None:
    def client(port: int) -> None:
        wire = Wire(port)
        assert wire.query("set a = 'b;c'; select 1 as a;; show a") == "S C(SET 0) T D C(SELECT 1) T D C(SHOW 1) ZI"
        assert wire.query("select 1 as a; select nosuch; select 1 as a") == "T D C(SELECT 1) E(42703) ZI"
        assert wire.query("select 1 as a; selct 2") == "E(42601) ZI"
        assert wire.query("") == "I ZI"
        assert wire.query("; -- x") == "I ZI"

    talk(client)


def test_a_failed_transaction_refuses_everything_until_it_ends() -> None:
    fakes = Fakes()

    def client(port: int) -> None:
        wire = Wire(port)
        assert wire.query("begin") == "C(BEGIN) ZT"
        assert wire.query("savepoint a") == "C(SAVEPOINT) ZT"
        assert wire.query("select nosuch") == "E(42703) ZE"
        assert wire.query("select 1 as a") == "E(25P02) ZE"
        assert wire.query("rollback to a") == "C(ROLLBACK) ZT"
        assert wire.query("select nosuch") == "E(42703) ZE"
        assert wire.query("commit") == "C(ROLLBACK) ZI"
        assert wire.query("select 1 as a") == "T D C(SELECT 1) ZI"
        assert wire.query("begin; commit") == "C(BEGIN) C(COMMIT) ZI"
        assert wire.query("rollback") == "N C(ROLLBACK) ZI"

    talk(client, fakes)


def test_rollback_warns_if_rows_were_written() -> None:
    fakes = Fakes()
    fakes.know_write("insert into t values (1)", ())

    def client(port: int) -> None:
        wire = Wire(port)
        wire.query("begin")
        assert wire.query("insert into t values (1)") == "C(INSERT 0 1) ZT"
        wire.send(frame(b"Q", b"rollback\0"))
        messages = wire.until("Z")
        assert b"WARNING" in messages[0][1]
        assert b"stays written" in messages[0][1]
        assert wire.query("begin; rollback") == "C(BEGIN) C(ROLLBACK) ZI"

    talk(client, fakes)


def test_extended_queries_describe_bind_and_execute() -> None:
    def client(port: int) -> None:
        wire = Wire(port)
        wire.send(parse("select $1::int + 1 as a"), frame(b"D", b"Ss\0"), SYNC)
        assert wire.kinds() == "1 t T ZI"
        wire.send(bind([b"\0\0\0\x07"]), frame(b"D", b"P\0"), EXECUTE, SYNC)
        messages = wire.until("Z")
        assert [k for k, _ in messages] == ["2", "T", "D", "C", "Z"]
        assert messages[2][1] == b"\0\x01\0\0\0\x04\0\0\0\x08"
        wire.send(parse("", "e"), plain_bind("e"), frame(b"D", b"P\0"), EXECUTE, SYNC)
        assert wire.kinds() == "1 2 n I ZI"

    talk(client)


def test_errors_skip_to_sync_and_later_messages_are_handled() -> None:
    def client(port: int) -> None:
        wire = Wire(port)
        good = parse("select 1 as a", "") + plain_bind("") + EXECUTE
        wire.send(good, parse("select nosuch", ""), plain_bind(""), EXECUTE, good, SYNC, good, SYNC)
        assert wire.kinds() == "1 2 D C(SELECT 1) E(42703) ZI"
        assert wire.kinds() == "1 2 D C(SELECT 1) ZI"
        wire.send(plain_bind("unknown"), SYNC, execute("unknown"), SYNC, frame(b"C", b"Sx\0"), SYNC)
        assert [wire.kinds() for _ in range(3)] == ["E(26000) ZI", "E(34000) ZI", "3 ZI"]
        wire.send(parse("select $1 as x"), plain_bind(values=()), SYNC)
        assert wire.kinds() == "1 E(08P01) ZI"
        wire.send(parse("select $1::int + 1 as a", "t"), plain_bind("t", values=(b"abc",)), SYNC)
        assert wire.kinds() == "1 E(22P02) ZI"
        wire.send(parse("select 1 as a; select 1 as a"), SYNC, frame(b"F", b""), frame(b"d", b"x"), SYNC)
        assert [wire.kinds() for _ in range(3)] == ["E(42601) ZI", "E(0A000) ZI", "ZI"]

    talk(client)


def test_a_portal_is_executed_in_parts() -> None:
    fakes = Fakes()
    fakes.know("five", columns_of(("a", INTEGER)), rows=[(i,) for i in range(5)])
    fakes.know("big", columns_of(("a", BIGINT), ("b", TEXT)), run=big_result(25, 10))

    def client(port: int) -> None:
        wire = Wire(port)
        wire.send(parse("five", ""), plain_bind(""), execute(limit=2), execute(limit=2), execute(limit=2), SYNC)
        assert wire.kinds() == "1 2 D D s D D s D C(SELECT 1) ZI"
        wire.send(frame(b"Q", b"begin\0"))
        wire.kinds()
        wire.send(parse("big", ""), plain_bind("", "p"), execute("p", 12), SYNC, execute("p"), execute("p"), SYNC)
        assert wire.kinds() == "1 2 " + "D " * 12 + "s ZT"
        assert wire.kinds() == "D " * 13 + "C(SELECT 13) C(SELECT 0) ZT"

    talk(client, fakes)


def test_portals_end_with_their_transaction() -> None:
    def client(port: int) -> None:
        wire = Wire(port)
        wire.send(parse("select 1 as a", ""), plain_bind(""), SYNC, EXECUTE, SYNC)
        assert [wire.kinds() for _ in range(2)] == ["1 2 ZI", "E(34000) ZI"]

    talk(client)


def test_portals_end_with_commit_and_with_a_simple_query_outside_a_transaction() -> None:
    def client(port: int) -> None:
        wire = Wire(port)
        wire.query("begin")
        wire.send(parse("select 1 as a"), plain_bind(portal="p"), SYNC)
        assert wire.kinds() == "1 2 ZT"
        assert wire.query("commit; begin") == "C(COMMIT) C(BEGIN) ZT"
        wire.send(execute("p"), SYNC)
        assert wire.kinds() == "E(34000) ZE"
        wire.query("rollback")
        wire.send(plain_bind(portal="p"), frame(b"Q", b"select 1 as a\0"), execute("p"), SYNC)
        assert [wire.kinds() for _ in range(2)] == ["2 T D C(SELECT 1) ZI", "E(34000) ZI"]
        wire.query("begin")
        wire.send(plain_bind(portal="p"), parse("commit", ""), plain_bind(""), EXECUTE, execute("p"), SYNC)
        assert wire.kinds() == "2 1 2 C(COMMIT) E(34000) ZI"

    talk(client)


def test_a_named_statement_or_portal_is_not_replaced() -> None:
    """PostgreSQL docs, "Extended Query": a named one must be closed before its name is used again."""

    def client(port: int) -> None:
        wire = Wire(port)
        wire.send(parse("select 1 as a"), SYNC, parse("select 1 as a"), SYNC)
        assert [wire.kinds() for _ in range(2)] == ["1 ZI", "E(42P05) ZI"]
        wire.send(frame(b"C", b"Ss\0"), parse("select 1 as a"), SYNC)
        assert wire.kinds() == "3 1 ZI"
        wire.send(plain_bind(portal="p"), plain_bind(portal="p"), SYNC)
        assert wire.kinds() == "2 E(42P03) ZI"
        wire.send(plain_bind(portal="p"), frame(b"C", b"Pp\0"), plain_bind(portal="p"), SYNC)
        assert wire.kinds() == "2 3 2 ZI"

    talk(client)


@pytest.mark.parametrize("minor", [0, 2, 9_999])
def test_a_newer_minor_protocol_version_is_negotiated_down(minor: int) -> None:
    """PostgreSQL 18's libpq may ask for 3.2, and its tests for 3.9999. The reply carries the full version number."""

    def client(port: int) -> None:
        body = struct.pack(">i", (3 << 16) + minor) + b"user\0crate\0\0"
        wire = Wire(port, startup=struct.pack(">i", len(body) + 4) + body)
        versions = [payload for kind, payload in wire.greeting if kind == "v"]
        assert versions == ([struct.pack(">ii", 3 << 16, 0)] if minor else [])
        assert wire.query("select 1 as a") == "T D C(SELECT 1) ZI"

    talk(client)


def test_any_message_after_a_failed_batch_is_skipped() -> None:
    fakes = Fakes()
    fakes.bulk_error_at = {1: DUPLICATE}

    def client(port: int) -> None:
        wire = Wire(port)
        pair = bind([b"\0\0\0\x01", b"x"]) + EXECUTE
        for after in (frame(b"Q", b"select 1 as a\0"), frame(b"F", b""), parse("select 1 as a", "")):
            wire.send(parse("insert into t values ($1, $2)"), pair * 3, after, SYNC, frame(b"C", b"Ss\0"), SYNC)
            assert [wire.kinds() for _ in range(2)] == ["1 2 C(INSERT 0 1) 2 E(23505) ZI", "3 ZI"]

    talk(client, fakes)


def test_executions_of_one_write_before_a_sync_are_one_bulk() -> None:
    fakes = Fakes()

    def client(port: int) -> None:
        wire = Wire(port)
        pairs = b"".join(bind([struct.pack(">i", i), b"x"]) + EXECUTE for i in range(50))
        wire.send(parse("insert into t values ($1, $2)"), pairs, SYNC)
        assert wire.kinds() == "1 " + "2 C(INSERT 0 1) " * 50 + "ZI"
        described = bind([b"\0\0\0\x01", None]) + frame(b"D", b"P\0") + EXECUTE
        wire.send(described, described, described, bind([b"\0\0\0\x02", None]), EXECUTE, SYNC)
        assert wire.kinds() == "2 n C(INSERT 0 1) " * 3 + "2 C(INSERT 0 1) ZI"
        wire.send(bind([b"\0\0\0\x01", None]), frame(b"D", b"P\0"), SYNC)
        assert wire.kinds() == "2 n ZI"

    talk(client, fakes)
    assert [len(bulk) for bulk in fakes.bulks] == [50, 3]
    assert list(map(tuple, fakes.bulks[0][:2])) == [(0, "x"), (1, "x")]


def test_an_item_that_fails_is_reported_in_its_place() -> None:
    fakes = Fakes()
    fakes.bulk_error_at = {1: DUPLICATE}

    def client(port: int) -> None:
        wire = Wire(port)
        pair = bind([b"\0\0\0\x01", b"x"]) + EXECUTE
        wire.send(parse("insert into t values ($1, $2)"), pair * 3, SYNC)
        assert wire.kinds() == "1 2 C(INSERT 0 1) 2 E(23505) ZI"
        bad = bind([b"\0\0", b"x"]) + EXECUTE
        wire.send(pair, pair, bad, pair, SYNC)
        assert wire.kinds() == "2 C(INSERT 0 1) 2 E(23505) ZI"

    talk(client, fakes)


def test_a_missing_key_is_not_an_error_in_a_batch() -> None:
    """HTTP bulk requests report such an item as an error, like CrateDB.

    A single UPDATE or DELETE of it changes 0 rows.
    """
    fakes = Fakes()
    fakes.bulk_error_at = {1: DocumentMissing("[1]: document missing")}

    def client(port: int) -> None:
        wire = Wire(port)
        pair = bind([b"\0\0\0\x01", b"x"]) + EXECUTE
        wire.send(parse("insert into t values ($1, $2)"), pair * 3, SYNC)
        assert wire.kinds() == "1 2 C(INSERT 0 1) 2 C(INSERT 0 0) 2 C(INSERT 0 1) ZI"

    talk(client, fakes)


def test_a_value_that_does_not_decode_stops_its_batch_there() -> None:
    fakes = Fakes()

    def client(port: int) -> None:
        wire = Wire(port)
        pair = bind([b"\0\0\0\x01", b"x"]) + EXECUTE
        wire.send(parse("insert into t values ($1, $2)"), pair, pair, bind([b"\0\0", b"x"]), EXECUTE, pair, SYNC)
        assert wire.kinds() == "1 2 C(INSERT 0 1) 2 C(INSERT 0 1) E(08P01) ZI"

    talk(client, fakes)
    assert [len(bulk) for bulk in fakes.bulks] == [2]


@pytest.mark.parametrize("bad_at", [5, 700, 1_399])
def test_a_value_that_does_not_decode_far_into_a_batch_stops_it_there(bad_at: int) -> None:
    """Items are decoded as they arrive, but a decoding error is reported only when the batch runs."""
    fakes = Fakes()

    def client(port: int) -> None:
        wire = Wire(port)
        pairs = [bind([number.to_bytes(4, "big"), b"x" * 100]) + EXECUTE for number in range(1_400)]
        wire.send(parse("insert into t values ($1, $2)"), *pairs, SYNC)
        assert wire.kinds() == "1 " + "2 C(INSERT 0 1) " * 1_400 + "ZI"
        pairs[bad_at] = bind([b"\0\0", b"x"]) + EXECUTE
        wire.send(*pairs, SYNC)
        assert wire.kinds() == "2 C(INSERT 0 1) " * bad_at + "E(08P01) ZI"

    talk(client, fakes)
    assert [len(bulk) for bulk in fakes.bulks] == [1_400, bad_at]
    assert [row[0] for row in fakes.bulks[0]] == list(range(1_400))


def test_values_without_a_vectorized_decoder_are_decoded_by_a_worker_with_the_same_result() -> None:
    """Covers NULLs among numbers, and numbers in text format."""
    fakes = Fakes()
    count = 1_500

    def client(port: int) -> None:
        wire = Wire(port)
        pairs = [
            bind([None if number % 3 else number.to_bytes(4, "big"), b"x" * 60]) + EXECUTE for number in range(count)
        ]
        wire.send(parse("insert into t values ($1, $2)"), *pairs, SYNC)
        assert wire.kinds() == "1 " + "2 C(INSERT 0 1) " * count + "ZI"
        pairs = [bind([b"%d" % number, None], code=0) + EXECUTE for number in range(count)]
        wire.send(*pairs, SYNC)
        assert wire.kinds() == "2 C(INSERT 0 1) " * count + "ZI"

    talk(client, fakes)
    assert fakes.bulks == [
        [(None if number % 3 else number, "x" * 60) for number in range(count)],
        [(number, None) for number in range(count)],
    ]


def test_malformed_frames_end_their_connection_and_no_other() -> None:
    def client(port: int) -> None:
        other = Wire(port)
        for bad in (b"~\0\0\0\x04", b"Q\0\0\0\x03", b"Q\x7f\xff\xff\xff", frame(b"B", b"\0")):
            wire = Wire(port)
            wire.send(bad)
            messages = wire.until("Z")
            assert [shown(*m) for m in messages] == ["E(08P01)", "<closed>"]
            assert b"FATAL" in messages[0][1]
        assert other.query("select 1 as a") == "T D C(SELECT 1) ZI"

    talk(client)


def test_a_cancel_request_stops_the_statement() -> None:
    fakes = Fakes()
    know_blocking(fakes)

    def client(port: int) -> None:
        wire = Wire(port)
        key = next(payload for kind, payload in wire.greeting if kind == "K")
        wire.send(frame(b"Q", b"block\0"))
        trio.from_thread.run(fakes.is_blocked.wait)
        wrong = Wire(port, startup=None)
        wrong.send(struct.pack(">ii", 16, 80877102) + key[:4] + b"\0\0\0\0")
        assert wrong.until("Z") == [("<closed>", b"")]
        right = Wire(port, startup=None)
        right.send(struct.pack(">ii", 16, 80877102) + key)
        assert right.until("Z") == [("<closed>", b"")]
        assert wire.kinds() == "E(57014) ZI"
        assert wire.query("select 1 as a") == "T D C(SELECT 1) ZI"

    talk(client, fakes)


def test_a_disconnect_cancels_the_running_statement() -> None:
    fakes = Fakes()
    know_blocking(fakes)

    async def wait() -> None:
        while not fakes.cancelled:
            await trio.lowlevel.checkpoint()

    def client(port: int) -> None:
        wire = Wire(port)
        wire.send(frame(b"Q", b"block\0"))
        trio.from_thread.run(fakes.is_blocked.wait)
        wire.socket.close()
        trio.from_thread.run(wait)

    talk(client, fakes)


def test_a_client_that_does_not_read_blocks_only_itself() -> None:
    fakes = Fakes()
    fakes.know("big", columns_of(("a", BIGINT), ("b", TEXT)), run=big_result(300_000, 8192))

    def client(port: int) -> None:
        slow = Wire(port)
        slow.send(frame(b"Q", b"big\0"))
        other = Wire(port)
        assert other.query("select 1 as a") == "T D C(SELECT 1) ZI"
        assert slow.kinds().count("D") == 300_000

    talk(client, fakes)


def test_a_changed_result_type_gives_the_postgresql_error() -> None:
    fakes = Fakes()

    def client(port: int) -> None:
        wire = Wire(port)
        wire.send(parse("select 1 as a"), plain_bind(), EXECUTE, SYNC)
        wire.kinds()
        fakes.know("select 1 as a", columns_of(("a", TEXT)), rows=[("x",)])
        fakes.cluster.state = type(fakes.cluster.state)(version=2)
        wire.send(plain_bind(), EXECUTE, SYNC, plain_bind(), EXECUTE, SYNC)
        assert [wire.kinds() for _ in range(2)] == ["E(0A000) ZI", "2 D C(SELECT 1) ZI"]

    talk(client, fakes)


def test_a_prepared_statement_is_compiled_once_per_state() -> None:
    fakes = Fakes()

    def client(port: int) -> None:
        wire = Wire(port)
        wire.send(parse("select 1 as a"), *([plain_bind(), EXECUTE, SYNC] * 3))
        assert [wire.kinds() for _ in range(3)][2] == "2 D C(SELECT 1) ZI"
        wire.send(frame(b"Q", b"discard all\0"), plain_bind(), SYNC)
        assert [wire.kinds() for _ in range(2)][1] == "E(26000) ZI"

    talk(client, fakes)
    assert fakes.compiled.count("select 1 as a") == 1


def pipeline(connection: Any) -> None:
    with connection.pipeline():
        connection.execute("select 1 as a")
        connection.execute("select nosuch")
        connection.execute("select 1 as a")


def test_psycopg_uses_statements_transactions_pipelines_and_cursors() -> None:
    fakes = Fakes()
    fakes.know("select $1 as x, $2 as y", columns_of(("x", TEXT), ("y", DOUBLE)), parameters=(TEXT, DOUBLE),
               run=lambda c: Result(columns=columns_of(("x", TEXT), ("y", DOUBLE)), rows=[c.parameters]))  # fmt: skip

    def client(port: int) -> None:
        with psycopg.connect(f"host=127.0.0.1 port={port} user=crate dbname=doc") as connection:
            assert connection.execute("select 1 as a").fetchall() == [(1,)]
            for i in range(8):
                assert connection.execute("select %s as x, %s as y", (f"é{i}", 1.5)).fetchone() == (f"é{i}", 1.5)
            connection.commit()
            with connection.cursor() as cursor:
                cursor.executemany("insert into t values (%s, %s)", [(i, "x") for i in range(300)])
                assert cursor.rowcount == 300
            with pytest.raises(psycopg.errors.UndefinedColumn):
                connection.execute("select nosuch")
            connection.rollback()
            with connection.transaction(), connection.transaction():
                connection.execute("select 1 as a")
            with connection.cursor("c", scrollable=True) as named:
                named.execute("select 1 as a")
                assert named.fetchall() == [(1,)]
            with pytest.raises(psycopg.errors.UndefinedColumn):
                pipeline(connection)

    talk(client, fakes)
    assert sum(map(len, fakes.bulks)) + sum(1 for c in fakes.contexts if c.text.startswith("insert")) >= 300


def test_asyncpg_uses_binary_values_cursors_and_executemany() -> None:
    fakes = Fakes()
    fakes.know("big", columns_of(("a", BIGINT), ("b", TEXT)), run=big_result(2500))

    async def run(port: int) -> None:
        connection = await asyncpg.connect(host="127.0.0.1", port=port, user="crate", database="doc")
        assert await connection.fetchval("select $1::int + 1 as a", 41) == 42
        assert [r["a"] for r in await connection.fetch("big")] == list(range(2500))
        await connection.executemany("insert into t values ($1, $2)", [(i, "x") for i in range(5000)])
        async with connection.transaction():
            rows = [record["a"] async for record in connection.cursor("big", prefetch=100)]
        assert rows == list(range(2500))
        with pytest.raises(asyncpg.UndefinedColumnError):
            await connection.fetch("select nosuch")
        await connection.reset()
        await connection.close()

    talk(lambda port: asyncio.run(run(port)), fakes)
    assert sum(map(len, fakes.bulks)) == 5000


@pytest.mark.skipif(shutil.which("psql") is None, reason="psql is not installed")
def test_psql_prints_results_and_errors() -> None:
    def client(port: int) -> None:
        done = subprocess.run(
            [
                "psql",
                "-X",
                "-h",
                "127.0.0.1",
                "-p",
                str(port),
                "-U",
                "crate",
                "-At",
                "-c",
                "select 1 as a",
                "-c",
                "selct",
            ],
            capture_output=True,
            text=True,
            timeout=20,
            check=False,
        )
        assert done.stdout == "1\n"
        assert "mismatched input 'selct'" in done.stderr

    talk(client)


@pytest.mark.parametrize("describes", [False, True])
def test_a_read_by_key_gets_the_same_reply_on_the_fast_path_and_the_general_path(*, describes: bool) -> None:
    """Bind … Sync in one packet takes the fast path. A Flush in between forces the general path."""

    def client(port: int) -> None:
        wire = Wire(port)
        wire.send(parse("select $1::int + 1 as a"), SYNC)
        wire.until("Z")
        middle = [frame(b"D", b"P\0")] if describes else []
        replies = []
        for value in (b"41", b"x", b"7"):
            wire.send(plain_bind(values=(value,)), *middle, execute(), SYNC)
            together = wire.until("Z")
            wire.send(plain_bind(values=(value,)), *middle, frame(b"H"), execute(), SYNC)
            assert wire.until("Z") == together
            replies.append(" ".join(shown(kind, payload) for kind, payload in together))
        described = "T " if describes else ""
        assert replies == [f"2 {described}D C(SELECT 1) ZI", "E(22P02) ZI", f"2 {described}D C(SELECT 1) ZI"]

    talk(client)


INSERT_ONE = "insert into t values ($1, $2)"


def parsed(port: int, text: str = INSERT_ONE) -> Wire:
    wire = Wire(port)
    wire.send(parse(text), SYNC)
    wire.until("Z")
    return wire


@pytest.mark.parametrize("describes", [False, True])
def test_an_insert_gets_the_same_reply_on_the_fast_path_and_the_general_path(*, describes: bool) -> None:
    """Bind … Sync in one packet takes the fast path. A Flush in between forces the general path."""

    def client(port: int) -> None:
        middle = [frame(b"D", b"P\0")] if describes else []
        described = "n " if describes else ""
        for text, wanted in ((INSERT_ONE, "C(INSERT 0 1) ZI"), ("fails", f"E({DUPLICATE.sqlstate}) ZI")):
            wire = parsed(port, text)
            for values in ((b"1", b"a"), (b"x", b"a")):
                wire.send(plain_bind(values=values), *middle, execute(), SYNC)
                together = wire.until("Z")
                wire.send(plain_bind(values=values), *middle, frame(b"H"), execute(), SYNC)
                replies = wire.until("Z")
                assert replies == together or values == (b"x", b"a")
                if values[0] == b"1":
                    assert " ".join(shown(kind, payload) for kind, payload in together) == f"2 {described}{wanted}"

    fakes = Fakes()
    fakes.begins_inserts = True
    fakes.know_write("fails", (INTEGER, TEXT), error=DUPLICATE)
    talk(client, fakes)
    assert [context.parameters for context in fakes.contexts if context.text == INSERT_ONE] == [(1, "a")] * 2


def test_an_insert_reply_waits_for_durability_and_later_messages_wait_for_that_reply() -> None:
    def client(port: int) -> None:
        wire = parsed(port)
        item = [plain_bind(values=(b"1", b"a")), execute(), SYNC]
        # Later messages arrive both in the insert's packet and in one that comes while it waits.
        wire.send(*item, *item, frame(b"Q", b"select 1 as a\0"))
        wire.send(*item)
        assert any(fakes.disk for _ in polls(30))
        wire.socket.settimeout(0.2)
        with pytest.raises(TimeoutError):
            wire.socket.recv(1)
        assert len(fakes.disk) == 1
        fakes.is_disk_held = False
        fakes.know_write("release", ())
        other = Wire(port)
        other.send(parse("release", ""), plain_bind(""), execute(), SYNC)
        wire.socket.settimeout(10)
        inserted = "2 C(INSERT 0 1) ZI"
        assert [wire.kinds() for _ in range(4)] == [inserted, inserted, "T D C(SELECT 1) ZI", inserted]
        assert other.kinds() == "1 2 C(INSERT 0 1) ZI"

    fakes = Fakes()
    fakes.begins_inserts = fakes.is_disk_held = True
    talk(client, fakes)


def test_a_disk_failure_of_an_insert_aborts_the_transaction() -> None:
    def client(port: int) -> None:
        wire = parsed(port)
        assert wire.query("begin") == "C(BEGIN) ZT"
        wire.send(plain_bind(values=(b"1", b"a")), execute(), SYNC)
        assert wire.kinds() == f"2 E({DUPLICATE.sqlstate}) ZE"
        wire.send(plain_bind(values=(b"1", b"a")), execute(), SYNC)
        assert wire.kinds() == "2 E(25P02) ZE"

    fakes = Fakes()
    fakes.begins_inserts = True
    succeed = fakes.complete_pending_inserts
    fakes.complete_pending_inserts = lambda error=None: succeed(DUPLICATE)  # type: ignore[method-assign]
    talk(client, fakes)


def test_a_pending_insert_is_cancelled_when_its_client_disconnects() -> None:
    def client(port: int) -> None:
        wire = parsed(port)
        wire.send(plain_bind(values=(b"1", b"a")), execute(), SYNC)
        while not fakes.disk:
            wire.socket.settimeout(0.01)
            with pytest.raises(TimeoutError):
                wire.socket.recv(1)
        wire.socket.close()
        other = Wire(port)
        while not fakes.cancelled:
            assert other.query("select 1 as a") == "T D C(SELECT 1) ZI"

    fakes = Fakes()
    fakes.begins_inserts = fakes.is_disk_held = True
    talk(client, fakes)
    assert fakes.cancelled == [fakes.contexts[0].job_id]


def test_a_reply_that_finds_the_socket_full_is_sent_when_the_client_reads() -> None:
    def client(port: int) -> None:
        wire = parsed(port)
        wire.send(frame(b"Q", b"big\0"), plain_bind(values=(b"1", b"a")), execute(), SYNC)
        for _ in range(3):
            wire.send(plain_bind(values=(b"1", b"a")), execute(), SYNC)
        assert wire.until("Z")[-2][0] == "C"
        assert [wire.kinds() for _ in range(4)] == ["2 C(INSERT 0 1) ZI"] * 4

    fakes = Fakes()
    fakes.begins_inserts = True
    columns = columns_of(("t", TEXT))
    fakes.know("big", columns, rows=[("x" * 1000,)] * 5_000)
    talk(client, fakes)


def test_a_failing_read_by_key_blocks_the_transaction_and_skips_to_sync() -> None:
    def client(port: int) -> None:
        wire = Wire(port)
        wire.send(parse("select fails"), SYNC)
        wire.until("Z")
        assert wire.query("begin") == "C(BEGIN) ZT"
        wire.send(plain_bind(), execute(), SYNC)
        assert wire.kinds() == f"2 E({DUPLICATE.sqlstate}) ZE"
        wire.send(plain_bind(), execute(), SYNC)
        assert wire.kinds() == "2 E(25P02) ZE"

    def fails(context: Any) -> Result:
        raise DUPLICATE

    fakes = Fakes()
    fakes.know("select fails", columns_of(("a", INTEGER)), run=fails)
    talk(client, fakes)


def test_a_statement_that_arrives_just_before_the_node_stops_is_not_begun_and_then_refused() -> None:
    """The node stops after the socket's callback has read the statement, and before the connection's task has run."""
    fakes = Fakes()

    async def main() -> str:
        server = PostgresServer(fakes.services())
        async with serving(server) as port:
            wire = await trio.to_thread.run_sync(Wire, port)
            await trio.testing.wait_all_tasks_blocked()
            ((connection, _),) = server._open_connections._scopes.values()
            wire.send(frame(b"Q", b"select 1 as a\0"))
            assert not connection._client.on_readable()
            connection._client.wake()
            await server.stop()
            return await trio.to_thread.run_sync(wire.kinds)

    assert trio.run(main).startswith("E(57P01)")
    assert not fakes.compiled
