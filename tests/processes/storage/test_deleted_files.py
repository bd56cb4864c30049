"""Tests that the files of a dropped, merged, moved or cooled segment are released after every kind of reader.

The nodes never collect garbage, so a reference cycle that reaches a segment keeps its files for good.
"""

from __future__ import annotations

import contextlib
import json
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import psycopg
import pytest

from harness.processes import Cluster, Node, polls
from tests.processes.cold_tables import RATES, WAIT, list_files, refusal, rows
from tests.processes.waiting import wait_for, wait_until_green

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

_TABLE: Final = "prometheus.samples"
_CREATE: Final = f"""CREATE TABLE {_TABLE} (
    time timestamptz, metric text, labels object AS (pod text), series_id bigint, value double, week int,
    note text INDEX USING FULLTEXT, point float_vector(2)
) CLUSTERED BY (series_id) INTO 2 SHARDS PARTITIONED BY (week)
WITH (sort_key = 'metric, series_id, time', number_of_replicas = 0, codec = 'default')"""
_INSERT: Final = f"""INSERT INTO {_TABLE} SELECT g / 20 * 1000, 'm' || g % 2, {{pod = 'p' || g % 20}}, g % 20, sin(g),
    0, md5(g::text) || ' word' || g % 9, [g, g % 7] FROM generate_series(?::int, ?::int) AS numbers (g)"""
#: Returns far more rows than are read ahead of a client.
_ENDLESS: Final = f"SELECT a.note, a.value, b.value FROM {_TABLE} a JOIN {_TABLE} b ON a.metric = b.metric"
_SLOW: Final = f"SELECT count(*) FROM {_TABLE} a, {_TABLE} b, {_TABLE} c WHERE a.value + b.value <> c.value"
_COUNT: Final = "SELECT sum(fs['deleted_open']['files']), sum(fs['deleted_open']['size']) FROM sys.nodes"


def _run(*queries: str) -> Callable[[Node], None]:
    def read(node: Node) -> None:
        for query in queries * 4:  # Repeated queries fill caches and request indexes.
            assert node.sql(query.replace("$t", _TABLE))["rowcount"], query

    return read


def _fail(node: Node) -> None:
    for query in (
        "SELECT 1 / (series_id - 3) FROM $t",
        "SELECT sum(note::int) FROM $t",
        "SELECT note::int FROM $t WHERE series_id = 3 AND time = 0",
        "SELECT metric, max(a.note::int) FROM $t a JOIN $t b USING (metric, time) GROUP BY 1",
        "SELECT note::int FROM $t WHERE MATCH (note, 'word3') ORDER BY _score DESC LIMIT 3",
        "SELECT (SELECT value FROM $t)",
        "UPDATE $t SET value = 1 / (series_id - series_id)",
        "DELETE FROM $t WHERE note::int > 0",
    ):
        for _ in range(3):
            assert "internal error" not in str(refusal(node, query.replace("$t", _TABLE)))


def _time_out(node: Node) -> None:
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        for timeout_ms in (1, 3, 10, 200):
            connection.execute(f"SET statement_timeout = {timeout_ms}")
            with pytest.raises(psycopg.errors.QueryCanceled):
                connection.execute(_SLOW)


def _kill(node: Node) -> None:
    with ThreadPoolExecutor(1) as threads:
        killed = threads.submit(refusal, node, _SLOW)
        while not killed.done():
            time.sleep(0.2)
            node.sql("KILL ALL")
    assert "killed" in str(killed.result())


def _leave_cursors(node: Node) -> None:
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        for name, kind in (("closed", "NO SCROLL"), ("left", "NO SCROLL"), ("scrolled", "SCROLL")):
            connection.execute(f"DECLARE {name}_rows {kind} CURSOR WITH HOLD FOR {_ENDLESS}")
            assert connection.execute(f"FETCH 10 FROM {name}_rows").fetchall()
        connection.execute("CLOSE closed_rows")


def _hang_up(node: Node) -> None:
    for query in (_ENDLESS, f"COPY ({_ENDLESS}) TO STDOUT"):
        with contextlib.closing(psycopg.connect(node.dsn, autocommit=True)) as connection:
            connection.pgconn.send_query_params(query.encode(), None)
            connection.pgconn.flush()
            wait_for(
                node, "SELECT count(*) > 0 FROM sys.operations WHERE name ILIKE '%join%' OR used_bytes > 0", [[True]]
            )


def _query_prometheus(node: Node) -> None:
    for path in (
        "query_range?query=sum+by+(pod)(rate(m0[1m]))&start=0&end=200&step=10",
        "query_range?query=m0*scalar(max(m1))&start=0&end=200&step=10",
        "query?query=topk(3,m1)&time=100",
        "series?match[]=m0&start=0&end=200",
        "label/pod/values?start=0&end=200",
    ) * 3:
        with urllib.request.urlopen(f"{node.url}/api/v1/{path}") as reply:
            found = json.load(reply)["data"]
        assert found["result"] if isinstance(found, dict) else found


def _take_snapshot(node: Node) -> None:
    node.sql(f"CREATE SNAPSHOT r.s TABLE {_TABLE} {WAIT}")
    node.sql("DROP SNAPSHOT r.s")


def _recover_replicas(node: Node) -> None:
    for count in (1, 0):
        node.sql(f"ALTER TABLE {_TABLE} SET (number_of_replicas = {count})")
        wait_for(node, "SELECT count(*) FROM sys.shards WHERE state = 'STARTED'", [[2 + 2 * count]])


def _look_up(node: Node) -> None:
    for (row_id,) in rows(node, f"SELECT _id FROM {_TABLE} LIMIT 4"):
        assert rows(node, f"SELECT _id, note, labels, _doc FROM {_TABLE} WHERE _id = '{row_id}'")


READERS: Final[dict[str, Callable[[Node], None]]] = {
    "groups": _run(
        "SELECT metric, avg(value) FROM $t WHERE time > 9 GROUP BY 1",
        "SELECT labels['pod'], date_trunc('minute', time), count(DISTINCT note) FROM $t GROUP BY 1, 2",
        "SELECT metric, percentile(value, 0.5) FROM $t GROUP BY ROLLUP (1)",
    ),
    "joins": _run(
        "SELECT count(*) FROM $t a JOIN $t b ON a.note = b.note WHERE b.series_id = 3",
        "WITH w AS MATERIALIZED (SELECT value FROM $t) SELECT max(value) FROM w UNION SELECT min(value) FROM w",
        "SELECT value FROM $t a WHERE time = 0 AND value < (SELECT max(value) FROM $t b WHERE b.metric = a.metric)",
    ),
    "rows": _run(
        "SELECT * FROM $t LIMIT 3",
        "SELECT note, _raw FROM $t ORDER BY value DESC LIMIT 3",
        "SELECT value FROM $t WHERE metric = 'm1' AND labels['pod'] = 'p3' AND time < 5000",
        "SELECT lag(value) OVER (PARTITION BY series_id ORDER BY time) FROM $t LIMIT 3",
        "EXPLAIN ANALYZE SELECT max(note) FROM $t",
        "UPDATE $t SET value = value + 1 WHERE time = 0",
    ),
    "searches": _run(
        "SELECT value FROM $t WHERE MATCH (note, 'word3') ORDER BY _score DESC LIMIT 3",
        "SELECT metric, count(*) FROM $t WHERE MATCH (note, 'word3') GROUP BY 1",
        "SELECT value FROM $t WHERE knn_match(point, [7, 0], 3)",
    ),
    "lookups": _look_up,
    "failures": _fail,
    "timeouts": _time_out,
    "kills": _kill,
    "cursors": _leave_cursors,
    "hang-ups": _hang_up,
    "promql": _query_prometheus,
    "snapshots": _take_snapshot,
    "recoveries": _recover_replicas,
}


def _move_shards(node: Node) -> None:
    query = "SELECT id, node['name'] FROM sys.shards WHERE state = 'STARTED' ORDER BY 1"
    before = rows(node, query)
    after = [[shard, other] for (shard, _), (_, other) in zip(before, reversed(before), strict=True)]
    assert after != before
    for (shard, source), (_, target) in zip(before, after, strict=True):
        node.sql(f"ALTER TABLE {_TABLE} PARTITION (week = 0) REROUTE MOVE SHARD {shard} FROM '{source}' TO '{target}'")
    wait_for(node, query, after)


ENDINGS: Final[dict[str, Callable[[Node], object]]] = {
    "dropped": lambda node: node.sql(f"DELETE FROM {_TABLE} WHERE week = 0"),
    "merged": lambda node: node.sql(f"OPTIMIZE TABLE {_TABLE} WITH (max_num_segments = 1)"),
    "moved": _move_shards,
    "cooled": lambda node: node.sql(f"ALTER TABLE {_TABLE} PARTITION (week = 0) MOVE TO REPOSITORY r"),
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    path = tmp_path_factory.mktemp("deleted")
    made = Cluster(path, size=2, settings=(f"path.repo={path / 'repos'}",))
    for node in made.nodes:
        node.patcher = ("tests.processes.storage.uncollected_node",)
    with made:
        made.node(0).sql(f"CREATE REPOSITORY r TYPE fs WITH (location = 'r', {RATES})")
        made.node(0).sql("SET GLOBAL cluster.routing.rebalance.enable = 'none'")
        yield made
        made.discard()


@pytest.fixture
def node(cluster: Cluster) -> Node:
    """Return a node of the cluster. The table has a shard on each node, with two segments."""
    node = cluster.node(0)
    node.sql(f"DROP TABLE IF EXISTS {_TABLE}")
    node.sql(_CREATE)
    for first in (0, 3000):
        node.sql(_INSERT, [first, first + 2999])
        node.sql(f"OPTIMIZE TABLE {_TABLE} WITH (only_expunge_deletes = true)")
    wait_until_green(node)
    return node


def _list_mapped_segments(cluster: Cluster) -> set[str]:
    """Return the nodes' maps of deleted files in the directories of shards, as the kernel lists them."""
    maps = (Path(f"/proc/{process.pid}/maps") for node in cluster.nodes for process in node.list_processes())
    lines = (line for path in maps for line in path.read_text().splitlines())
    return {line.split()[5] for line in lines if "/indices/" in line and line.endswith("(deleted)")}


def _sum_metric(cluster: Cluster, name: str) -> float:
    total = 0.0
    for node in cluster.nodes:
        with urllib.request.urlopen(f"{node.url}/metrics") as reply:
            total += sum(float(line.split()[1]) for line in reply if line.startswith(f"cratepy_{name} ".encode()))
    return total


def _check_release(cluster: Cluster, end: Callable[[Node], object]) -> None:
    node = cluster.node(0)
    files = [path for node in cluster.nodes for path in list_files(node.data, "columns")]
    assert len(files) >= 4
    end(node)
    for _ in polls(20, interval_s=0.1):
        left = [path for path in files if path.exists()], _list_mapped_segments(cluster), rows(node, _COUNT)
        if left == ([], set(), [[0, 0]]):
            return
    pytest.fail(f"these files are left, mapped and counted: {left}")


@pytest.mark.parametrize(
    "ending", ["merged", *(pytest.param(name, marks=pytest.mark.long) for name in ("moved", "cooled")), "dropped"]
)
def test_no_reader_keeps_a_deleted_file(cluster: Cluster, node: Node, ending: str) -> None:
    for read in READERS.values():
        read(node)
    _check_release(cluster, ENDINGS[ending])


@pytest.mark.long
@pytest.mark.parametrize("reader", READERS)
def test_this_reader_keeps_no_deleted_file(cluster: Cluster, node: Node, reader: str) -> None:
    """This names the reader, if the test of them all fails."""
    READERS[reader](node)
    _check_release(cluster, ENDINGS["dropped"])


def test_the_files_of_an_open_cursor_are_counted_until_it_is_closed(cluster: Cluster, node: Node) -> None:
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        connection.execute(f"DECLARE open_rows NO SCROLL CURSOR WITH HOLD FOR {_ENDLESS}")
        connection.execute("FETCH 10 FROM open_rows")

        def merge_and_close(node: Node) -> None:
            ENDINGS["merged"](node)
            wait_for(node, f"SELECT files > 0 AND size > 0 FROM ({_COUNT}) AS totals (files, size)", [[True]])
            assert _sum_metric(cluster, "deleted_open_bytes") > _sum_metric(cluster, "deleted_open_files") > 0
            assert connection.execute("FETCH 100000 FROM open_rows").rowcount == 100_000
            connection.execute("CLOSE open_rows")

        _check_release(cluster, merge_and_close)
