"""Tests that the slow work of one table can be stopped, and that other tables go on meanwhile.

Each piece of work would take a minute or more, and a build that ended by itself would leave a file.
"""

import contextlib
import os
import signal
import threading

import psycopg
import pytest

from harness.processes import Cluster, SqlError
from tests.processes.waiting import wait_for

pytestmark = pytest.mark.processes

RUNNING = "SELECT coalesce(sum(running), 0) > 0 FROM sys.scheduler WHERE lane IN ({})"
BUILDING = RUNNING.format("'index builds', 'background index builds'")
#: The long text gives each row so much time that the index stays within its limits.
INDEX = "CREATE INDEX slow ON notes (md5(repeat(body, 300)))"
SLOW_VALUE = "md5(repeat(id::text, 5000000))"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("slow"), 1) as started:
        yield started


@pytest.fixture
def node(cluster):
    (node,) = cluster.nodes
    node.sql("DROP TABLE IF EXISTS notes")
    node.sql("CREATE TABLE notes (id int, body text) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO notes SELECT n, repeat('long', 1000) FROM generate_series(1, 20000) n")
    node.sql("OPTIMIZE TABLE notes WITH (max_num_segments = 1)")
    return node


@contextlib.contextmanager
def running(node, statement):
    def run():
        with contextlib.suppress(SqlError, OSError):
            node.sql(statement)

    thread = threading.Thread(target=run)
    thread.start()
    yield
    thread.join()


def time_out(node, statement):
    with psycopg.connect(host="127.0.0.1", port=node.psql_port, user="crate", dbname="doc", autocommit=True) as session:
        session.execute("SET statement_timeout = '1s'")
        with pytest.raises(psycopg.errors.QueryCanceled):
            session.execute(statement.encode())


@pytest.mark.parametrize("stop", ["DROP INDEX slow", "DROP TABLE notes", "KILL ALL"])
def test_another_statement_stops_a_build(node, stop):
    with running(node, INDEX):
        wait_for(node, BUILDING, [[True]])
        node.sql(stop)
    wait_for(node, BUILDING, [[False]])
    assert not list(node.data.rglob("index-*"))
    assert node.sql("SELECT count(*) FROM pg_index WHERE indisvalid")["rows"] == [[0]]


def test_an_index_whose_statement_times_out_is_invalid(node):
    time_out(node, INDEX)
    wait_for(node, "SELECT description LIKE '%was cancelled%' FROM sys.checks WHERE id = 139", [[True]])
    wait_for(node, BUILDING, [[False]])


@pytest.mark.parametrize(
    "statements",
    [
        [f"CREATE TABLE filled (id int, hash AS {SLOW_VALUE})", "INSERT INTO filled (id) SELECT id FROM notes"],
        [f"ALTER TABLE notes ALTER COLUMN body TYPE text USING {SLOW_VALUE}"],
        ["SELECT " + ", ".join(f"sum(id) OVER (ORDER BY {SLOW_VALUE}, id + {n})" for n in range(230)) + " FROM notes"],
    ],
    ids=["generated column", "conversion", "windows"],
)
def test_the_work_of_a_statement_ends_with_its_timeout(node, statements):
    for statement in statements[:-1]:
        node.sql(statement)
    time_out(node, statements[-1])
    wait_for(node, RUNNING.format("'write preparation', 'published changes', 'small fragments'"), [[False]])
    wait_for(node, "SELECT count(*) FROM sys.jobs", [[1]])


def test_a_node_stops_during_a_build(node):
    with running(node, INDEX):
        wait_for(node, BUILDING, [[True]])
        os.kill(node.process.pid, signal.SIGTERM)
        assert node.process.wait(30) == 0
