"""Tests rewrites of tables on real nodes, while clients write and nodes die."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness.processes import Cluster, SqlError, polls
from tests import effort
from tests.named_limits import limits
from tests.processes.waiting import wait_for, wait_until_green

LOADED = 3_000
#: The loaded rows up to this key are counters. The others are deleted or get their key negated, in turn.
COUNTERS = 20
#: On a busy machine, a rewrite may need all its attempts to switch, each with a wait for writes, a seal and a pause.
#: The client has to wait as long, because a rewrite is abandoned when its client disconnects.
REWRITE_TIMEOUT_S = 3 * limits.RESIZE_SEALS_MAX * limits.RESIZE_SEAL_S
TYPE_OF_N = "SELECT data_type FROM information_schema.columns WHERE table_name = 'rewritten' AND column_name = 'n'"
KEY = "SELECT column_name FROM information_schema.key_column_usage WHERE table_name = 'rewritten'"


class Writers:
    """Inserts, updates and deletes rows of ``rewritten`` through every node, and records which writes
    were confirmed.
    """

    def __init__(self, nodes) -> None:
        self.nodes = nodes
        self.errors: list[Exception] = []
        self._tried: Counter[tuple[str, int]] = Counter()
        self._confirmed: Counter[tuple[str, int]] = Counter()
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(at,)) for at in range(len(nodes))]
        nodes[0].sql(
            "CREATE TABLE rewritten (k INT, n INT, words TEXT INDEX USING FULLTEXT) CLUSTERED INTO 3 SHARDS "
            "WITH (number_of_replicas = 1)"
        )
        nodes[0].sql(f"INSERT INTO rewritten SELECT x, 0, 'word' || x FROM generate_series(1, {LOADED}) s(x)")
        nodes[0].sql("REFRESH TABLE rewritten")
        wait_until_green(nodes[0])

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def wait_for_writes(self) -> None:
        wanted = self._confirmed.total() + 20
        assert any(self._confirmed.total() >= wanted for _ in polls(120))

    def _write(self, at: int) -> None:
        for number in itertools.count(at, len(self.nodes)):
            new, old = LOADED + 1 + 3 * number, COUNTERS + 1 + number
            writes = [
                ("insert", new, f"INSERT INTO rewritten (k, n) VALUES ({new}, 0), ({new + 1}, 0), ({new + 2}, 0)"),
                ("add", at, f"UPDATE rewritten SET n = n + 1 WHERE k BETWEEN 1 AND {COUNTERS} AND k % 3 = {at}"),
                ("delete", old, f"DELETE FROM rewritten WHERE k = {old}")
                if number % 2
                else ("negate", old, f"UPDATE rewritten SET k = -k WHERE k = {old}"),
            ]
            for kind, key, statement in writes[: 3 if old <= LOADED else 2]:
                if self._is_over.wait(0.01):
                    return
                self._tried[kind, key] += 1
                try:
                    self.nodes[at].sql(statement)
                    self._confirmed[kind, key] += 1
                except (SqlError, OSError) as error:
                    if "Updating a primary key" not in str(error):
                        self.errors.append(error)

    def check(self, node) -> None:
        """Check that every confirmed write is in the table once, and that no other row has changed."""
        node.sql("REFRESH TABLE rewritten")
        rows = node.sql("SELECT k, n FROM rewritten")["rows"]
        values, tried, confirmed = dict(rows), self._tried, self._confirmed
        assert len({abs(key) for key in values}) == len(rows)
        for key in range(1, COUNTERS + 1):
            assert confirmed["add", key % 3] <= values[key] <= tried["add", key % 3]
        for key in range(COUNTERS + 1, LOADED + 1):
            state = "kept" if key in values else "negate" if -key in values else "delete"
            assert tried[state, key] or (state == "kept" and not confirmed["negate", key] + confirmed["delete", key])
        assert all(key + row in values for kind, key in confirmed if kind == "insert" for row in range(3))
        assert node.sql("SELECT k FROM rewritten WHERE MATCH(words, 'word7')")["rows"] == [[7]]
        assert node.sql("SELECT count(*) FROM rewritten WHERE k = ANY(?)", [list(values)])["rows"] == [[len(rows)]]


def wait_for_rewrite(node) -> None:
    """Wait until no rewrite is running. If it has failed or does not end, report the reason that the master gives."""
    for _ in polls(REWRITE_TIMEOUT_S, interval_s=0.1):
        resizes = node.sql("SELECT state, * FROM sys.resizes WHERE table_name = 'rewritten'")["rows"]
        if all(state == "FAILED" for state, *_ in resizes):
            break
    assert resizes == []


@pytest.fixture
def nodes(cluster):
    yield cluster.nodes
    cluster.nodes[0].sql("DROP TABLE IF EXISTS rewritten")


def test_no_write_fails_or_is_lost_during_rewrites(nodes):
    with Writers(nodes) as writers:
        for node, change in zip(
            nodes, ("ALTER n TYPE BIGINT", "ADD PRIMARY KEY (k)", "ALTER k TYPE BIGINT USING k + 0"), strict=True
        ):
            writers.wait_for_writes()
            node.sql(f"ALTER TABLE rewritten {change}")
        writers.wait_for_writes()
    assert writers.errors == []
    writers.check(nodes[0])


def test_killing_the_node_of_a_key_update_loses_and_doubles_no_row(tmp_path):
    query, moved = "SELECT k, n FROM moved ORDER BY n", [[k + 100, k] for k in range(1, 21)]
    with Cluster(tmp_path) as cluster, ThreadPoolExecutor() as threads:
        master = cluster.master()
        other = next(node for node in cluster.nodes if node is not master)
        other.sql("CREATE TABLE moved (k INT PRIMARY KEY, n INT) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 1)")
        other.sql("INSERT INTO moved SELECT x, x FROM generate_series(1, 20) s(x)")
        wait_until_green(other)
        # The rewrite cannot end as long as its new shards get no replicas.
        other.sql("ALTER TABLE moved SET (\"routing.allocation.enable\" = 'primaries')")
        statement = threads.submit(master.sql, "UPDATE moved SET k = k + 100")
        wait_for(other, "SELECT percent > 0 FROM sys.resizes WHERE table_name = 'moved'", [[True]])
        master.kill()
        with pytest.raises(OSError):
            statement.result()
        wait_for(other, query, [[k, k] for k in range(1, 21)])
        master.start()
        cluster.wait_ready()
        other.sql('ALTER TABLE moved RESET ("routing.allocation.enable")')
        wait_for(other, query, moved)


def test_a_prepared_statement_keeps_the_types_that_its_client_was_given(nodes):
    nodes[0].sql("CREATE TABLE rewritten (k INT PRIMARY KEY, n INT) CLUSTERED INTO 1 SHARDS")
    with psycopg.connect(nodes[0].dsn, autocommit=True) as connection:
        wire = connection.pgconn
        wire.prepare(b"write", b"INSERT INTO rewritten VALUES (1, $1)")
        wire.prepare(b"read", b"SELECT n FROM rewritten WHERE k = 1")
        connection.execute("ALTER TABLE rewritten ALTER n TYPE REAL")
        wire.exec_prepared(b"write", [(7).to_bytes(4, "big")], [1])
        assert connection.execute("SELECT n FROM rewritten WHERE k = 1").fetchall() == [(7.0,)]
        assert b"cached plan must not change result type" in wire.exec_prepared(b"read", []).error_message


@pytest.mark.parametrize("victim", effort.choose(short=["both"], long=["both", "handler", "master", "holder"]))
def test_killing_a_node_during_a_rewrite_loses_and_doubles_nothing(tmp_path, victim):
    """The victim runs the statement, is the master, is both, or only holds shards, as all three nodes do."""
    changes = [("ADD PRIMARY KEY (k)", KEY, [["k"]]), ("ALTER n TYPE BIGINT", TYPE_OF_N, [["bigint"]])]
    with Cluster(tmp_path) as cluster, ThreadPoolExecutor() as threads:
        with Writers(cluster.nodes) as writers:
            for change, query, expected in effort.choose(short=changes[:1], long=changes):
                master = cluster.master()
                second, third = (node for node in cluster.nodes if node is not master)
                handler = master if victim == "both" else second
                killed = {"both": master, "master": master, "handler": second, "holder": third}[victim]
                other = second if killed is third else third
                # The rewrite cannot end as long as its new shards get no replicas.
                other.sql("ALTER TABLE rewritten SET (\"routing.allocation.enable\" = 'primaries')")
                statement = threads.submit(handler.sql, f"ALTER TABLE rewritten {change}", timeout_s=REWRITE_TIMEOUT_S)
                wait_for(other, "SELECT percent > 0 FROM sys.resizes WHERE table_name = 'rewritten'", [[True]])
                writers.wait_for_writes()
                killed.kill()
                writers.wait_for_writes()
                killed.start()
                cluster.wait_ready()
                other.sql('ALTER TABLE rewritten RESET ("routing.allocation.enable")')
                with contextlib.suppress(OSError) if killed is handler else contextlib.nullcontext():
                    statement.result()
                wait_for_rewrite(other)
                wait_for(other, query, expected)
                wait_until_green(other)
                writers.wait_for_writes()
        writers.check(other)
