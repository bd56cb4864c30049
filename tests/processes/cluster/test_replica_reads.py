"""Tests that queries on replicas see all refreshed rows, and that none fails when a node is lost."""

from __future__ import annotations

import threading
from pathlib import Path

import psycopg
import pytest

from harness.processes import Cluster, Node, polls
from tests import effort
from tests.processes.waiting import wait_until_green


def _phases(node: Node, query: str) -> str:
    return "\n".join(str(row[0]) for row in node.sql(f"EXPLAIN {query}")["rows"])


def test_every_node_sees_what_was_refreshed(cluster: Cluster) -> None:
    cluster.nodes[0].sql(
        "CREATE TABLE everywhere (id INTEGER PRIMARY KEY, n INTEGER) CLUSTERED INTO 3 SHARDS WITH"
        " (number_of_replicas = 2, refresh_interval = 0)"
    )
    wait_until_green(cluster.nodes[0])
    for count in range(1, 31):
        writer = cluster.nodes[count % 3]
        writer.sql("INSERT INTO everywhere VALUES (?, 0)", [count])
        writer.sql("UPDATE everywhere SET n = n + 1")
        assert writer.sql("SELECT count(*), sum(n + 1) FROM everywhere WHERE id > 0")["rows"][0][0] == count - 1
        cluster.nodes[(count + 1) % 3].sql("REFRESH TABLE everywhere")
        for node in cluster.nodes:
            assert node.sql("SELECT count(*), max(id) FROM everywhere")["rows"] == [[count, count]]
            assert node.sql("SELECT count(*) FROM everywhere")["rows"] == [[count]]
    for node in cluster.nodes:
        held = _phases(node, "SELECT max(id) FROM everywhere WHERE n >= 0")
        assert all(other.name not in held for other in cluster.nodes if other is not node), held


def test_queries_continue_while_a_node_is_lost(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        first, second, third = cluster.nodes
        first.sql("CREATE TABLE t (id INTEGER PRIMARY KEY) CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 1)")
        first.sql("INSERT INTO t SELECT * FROM generate_series(1, 1000)")
        first.sql("REFRESH TABLE t")
        wait_until_green(first)
        failures: list[object] = []
        is_over = threading.Event()
        counted = [0, 0]

        def search(number: int, node: Node) -> None:
            queries = ("SELECT count(*), sum(id) FROM t WHERE id > 0", "SELECT count(*), 500500 FROM t")
            while not is_over.is_set():
                try:
                    rows = node.sql(queries[counted[number] % 2], timeout_s=20)["rows"]
                except Exception as error:  # every failure is reported below
                    rows = error
                counted[number] += 1
                if rows != [[1000, 500500]]:
                    failures.append(rows)

        threads = [threading.Thread(target=search, args=(n, node)) for n, node in enumerate((first, second))]
        for thread in threads:
            thread.start()
        try:
            third.kill()
            third.start()
            cluster.wait_ready()
            for _ in polls(60):
                if min(counted) > 50:
                    break
        finally:
            is_over.set()
            for thread in threads:
                thread.join()
        assert failures == []
        assert min(counted) > 50
        _check_damaged_copies(second)
        if effort.is_long:
            _check_long_queries(first, second, third)


def _check_long_queries(node: Node, *others: Node) -> None:
    """Check that a cursor delivers each row once although a node is lost halfway, and fails if its rows are gone."""
    count = 60_000
    query = "SELECT id, repeat(id::TEXT, 400) FROM long"  # It has far more bytes than wait for a client.
    node.sql("CREATE TABLE long (id INTEGER, gone BOOLEAN) CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 1)")
    node.sql(f"INSERT INTO long SELECT n, false FROM generate_series(1, {count}) AS g (n)")
    node.sql("REFRESH TABLE long")
    wait_until_green(node)
    with psycopg.connect(node.dsn) as connection:
        kept, changed = connection.cursor("kept"), connection.cursor("changed")
        kept.execute(query)
        changed.execute(f"{query} WHERE NOT gone")
        ids = [row[0] for row in kept.fetchmany(10)]
        node.sql("UPDATE long SET gone = true WHERE id = ?", [changed.fetchmany(10)[0][0]])
        node.sql("REFRESH TABLE long")
        next(other for other in others if other.name in _phases(node, query)).kill()
        while rows := kept.fetchmany(10_000):
            ids += [row[0] for row in rows]
        assert sorted(ids) == list(range(1, count + 1))
        with pytest.raises(psycopg.Error, match="no longer begins with"):
            changed.fetchall()


def _check_damaged_copies(node: Node) -> None:
    """Check that a table with damaged local shard copies is read from other nodes and gets new copies."""
    node.sql("CREATE TABLE damaged (n INTEGER) CLUSTERED INTO 2 SHARDS WITH (number_of_replicas = 2)")
    # Scattered numbers, because a sequence would take no bytes.
    node.sql("INSERT INTO damaged SELECT n * n % 10007 FROM generate_series(1, 10000) AS g(n)")
    total = sum(number * number % 10007 for number in range(1, 10001))
    node.sql("OPTIMIZE TABLE damaged")
    wait_until_green(node)
    uuid = node.sql("SELECT path FROM sys.shards WHERE table_name = 'damaged'")["rows"][0][0].split("/indices/")[1][:36]
    segments = [
        file for file in node.data.rglob("*") if uuid in str(file) and file.is_file() and file.stat().st_size > 1000
    ]
    assert segments
    for file in segments:
        with file.open("r+b") as opened:
            opened.write(bytes(file.stat().st_size))
    assert node.sql("SELECT sum(n) FROM damaged")["rows"] == [[total]]
    wait_until_green(node)
    assert node.sql("SELECT sum(n) FROM damaged")["rows"] == [[total]]


def test_every_copy_shows_inserts_and_updates_that_alternate(cluster: Cluster) -> None:
    """The buffer keeps the two in different kinds of chunks, which it joins after a few dozen statements."""
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as connection:
        connection.execute(
            "CREATE TABLE alternating (id BIGINT PRIMARY KEY, time TIMESTAMPTZ, cents INT, state TEXT) "
            "CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 2)"
        )
        wait_until_green(cluster.nodes[0])
        for count in range(1, 49):
            connection.execute("INSERT INTO alternating VALUES (%s, now(), 7, 'open') ON CONFLICT DO NOTHING", [count])
            connection.execute("UPDATE alternating SET state = 'paid' WHERE id = %s", [count])
            if count % 16 == 0:
                connection.execute("REFRESH TABLE alternating")
                for node in cluster.nodes:
                    assert node.sql("SELECT count(*) FROM alternating WHERE state = 'paid'")["rows"] == [[count]]
