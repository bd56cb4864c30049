"""Tests that a large result of wide rows is right, and is produced only a little ahead of its reader."""

import hashlib
import http.client
import json
from contextlib import ExitStack, closing

import psycopg
import pytest

from harness.processes import Cluster, peak_memory_mib

ROWS, READERS = 6_000, 3
#: Each reader's result has 60 MB. Holding all of it once would exceed this.
GROWTH_MIB_MAX = 55
VALUE = "CASE WHEN n % 50 > 0 THEN repeat(md5(n::text), 300 + n % 25) END"


def expected_value(number):
    return hashlib.md5(str(number).encode()).hexdigest() * (300 + number % 25) if number % 50 else None


@pytest.fixture(scope="module", params=[1, pytest.param(3, marks=pytest.mark.long)])
def cluster(request, tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("readers"), size=request.param, settings=("memory.limit=4gb",)) as running:
        node = running.nodes[0]
        node.sql(
            "CREATE TABLE wide (id int, body text INDEX OFF STORAGE WITH (columnstore = false))"
            f" CLUSTERED INTO {request.param} SHARDS WITH (number_of_replicas = 0)"
        )
        node.sql(f"INSERT INTO wide SELECT n, {VALUE} FROM generate_series(1, {ROWS}) g(n)")
        node.sql("OPTIMIZE TABLE wide")
        yield running


def start_postgres(node, stack, way, query):
    """Read the first rows of a query, and return a function that reads the others and returns how many there were."""
    connection = stack.enter_context(closing(psycopg.connect(node.dsn)))
    if way == "cursor":
        rows = iter(connection.cursor("slow").execute(query))
    elif way == "copy":
        rows = iter(stack.enter_context(connection.cursor().copy(f"COPY ({query}) TO STDOUT")))
    else:
        rows = connection.cursor().stream(query)
    next(rows)
    return lambda: 1 + sum(1 for _ in rows)


def start_http(node, stack, accept, query):
    connection = stack.enter_context(closing(http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=60)))
    connection.request("POST", "/_sql", json.dumps({"stmt": query}), {"Accept": accept})
    reply = connection.getresponse()
    assert reply.status == 200
    return lambda: sum(map(len, iter(lambda: reply.read(2**20), b""))) // 10_000


@pytest.mark.parametrize(
    ("way", "query"),
    [
        ("stream", "SELECT * FROM wide"),
        *(
            pytest.param(way, query, marks=pytest.mark.long)
            for way, query in (
                ("cursor", "SELECT * FROM wide"),
                ("copy", "SELECT * FROM wide"),
                ("application/json", "SELECT * FROM wide"),
                ("text/csv", "SELECT * FROM wide"),
                ("application/vnd.apache.arrow.stream", "SELECT * FROM wide"),
                ("stream", "SELECT body FROM wide WHERE id > 10 LIMIT 5900"),
                ("stream", "SELECT repeat(md5(id::text), 310) FROM wide"),
            )
        ),
    ],
)
def test_readers_that_wait_hold_only_a_few_batches(cluster, way, query):
    node, start = cluster.nodes[0], start_http if "/" in way else start_postgres
    # The first large result loads the engine and starts its threads.
    with ExitStack() as stack:
        start(node, stack, way, "SELECT repeat(md5(n::text), 310) FROM generate_series(1, 1000) g(n)")()
    with peak_memory_mib(node) as peak, ExitStack() as stack:
        while not (before := peak()):
            node.sql("SELECT 1")
        for finish in [start(node, stack, way, query) for _ in range(READERS)]:
            assert finish() > 0.95 * ROWS
        # The handler node also holds the first rows for a retry, and a few batches from each node.
        assert peak() - before < GROWTH_MIB_MAX * len(cluster.nodes)


def test_slices_have_the_rows_that_were_written(cluster):
    node = cluster.nodes[0]
    node.sql(f"INSERT INTO wide SELECT n, {VALUE} FROM generate_series({ROWS + 1}, {ROWS + 1500}) g(n)")
    node.sql("DELETE FROM wide WHERE id % 97 = 3")
    node.sql("REFRESH TABLE wide")
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        present = {number for (number,) in connection.execute("SELECT id FROM wide")}
        assert len(present) > ROWS + 1300
        # The last filter keeps so few rows that the scan goes back to whole blocks on its way.
        for condition, keeps in (
            ("true", lambda _: True),
            ("id > 2000 AND id <> 2500", lambda number: number > 2000 and number != 2500),
            ("id % 3 = 1", lambda number: number % 3 == 1),
            ("body LIKE 'a1%'", lambda number: (expected_value(number) or "").startswith("a1")),
        ):
            rows = connection.execute(f"SELECT id, body FROM wide WHERE {condition}").fetchall()
            assert sorted(number for number, _ in rows) == sorted(filter(keeps, present))
            assert all(body == expected_value(number) for number, body in rows)
