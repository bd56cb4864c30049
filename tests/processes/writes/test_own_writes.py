"""Tests that a PostgreSQL session reads its own writes in a table that sets a ``refresh_interval``.

Other sessions see them after a refresh, which they can request.
"""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from harness.processes import Cluster, Node
from tests.processes.waiting import wait_until_green

_OPTIONS = "CLUSTERED INTO 2 SHARDS WITH (refresh_interval = 0)"  # no automatic refresh


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("own")) as cluster:
        first = cluster.nodes[0]
        # Recovering or relocating a copy makes its rows visible without a refresh.
        first.sql("SET GLOBAL \"cluster.routing.rebalance.enable\" = 'none'")
        first.sql(f"CREATE TABLE t (id INT PRIMARY KEY, g INT) {_OPTIONS}")
        first.sql(f"CREATE TABLE parted (id INT, g INT, p INT, PRIMARY KEY (id, p)) PARTITIONED BY (p) {_OPTIONS}")
        wait_until_green(first)
        yield cluster


def _connect(node: Node) -> psycopg.Connection[Any]:
    return psycopg.connect(f"host=127.0.0.1 port={node.psql_port} user=crate dbname=doc", autocommit=True)


def _count(client: psycopg.Connection[Any], condition: str = "", table: str = "t") -> int:
    return client.execute(f"SELECT count(*) FROM {table} {condition}").fetchall()[0][0]


@pytest.mark.parametrize("threshold", [0, None])
def test_a_session_sees_its_own_writes(cluster: Cluster, threshold: int | None) -> None:
    """Prepared and unprepared statements take different code paths."""
    first, second = cluster.nodes[:2]
    first.sql("DELETE FROM t")
    with _connect(first) as mine, _connect(second) as other:
        mine.prepare_threshold = threshold
        for key in range(4):
            mine.execute("INSERT INTO t (id, g) VALUES (%s, 1)", [key])
            assert _count(mine) == _count(mine, "WHERE g = 1") == key + 1
        mine.execute("UPDATE t SET g = 2 WHERE g = 1")
        assert _count(mine, "WHERE g = 2") == 4, "the update found them, and is seen itself"
        with mine.cursor() as cursor:
            cursor.executemany("INSERT INTO t (id, g) VALUES (%s, 3)", [[key] for key in range(10, 20)])
        assert mine.execute("SELECT (SELECT max(id) FROM t WHERE g = 3)").fetchall() == [(19,)]
        mine.execute("DELETE FROM t WHERE id = 19")
        # A replica makes up for its primary's refresh when it is next read, which would show the next row too.
        assert _count(mine, "WHERE g = 3") == _count(other, "WHERE g = 3") == 9
        mine.execute("SET read_own_writes = off")
        mine.execute("INSERT INTO t (id, g) VALUES (100, 4)")
        assert _count(mine, "WHERE g = 4") == _count(other, "WHERE g = 4") == 0
        mine.execute("SET read_own_writes = on")
        assert _count(mine, "WHERE g = 4") == 1


def test_a_session_sees_its_own_writes_in_each_partition(cluster: Cluster) -> None:
    with _connect(cluster.nodes[0]) as client:
        for part in (1, 2):
            client.execute("INSERT INTO parted (id, g, p) VALUES (%s, 1, 1), (%s, 1, 2)", [part, part])
            assert _count(client, "WHERE p = 1", "parted") == part
            assert _count(client, "WHERE p = 2", "parted") == part


def test_an_http_request_can_ask_for_a_refresh(cluster: Cluster) -> None:
    first, second = cluster.nodes[:2]

    def count(query: str) -> int:
        body = json.dumps({"stmt": "SELECT count(*) FROM t WHERE g = 7"}).encode()
        request = urllib.request.Request(f"{second.url}/_sql{query}", body, {"Content-Type": "application/json"})
        with urllib.request.urlopen(request) as reply:
            return json.load(reply)["rows"][0][0]

    first.sql("INSERT INTO t (id, g) VALUES (1000, 7)")
    assert count("") == 0
    assert count("?refresh") == 1
