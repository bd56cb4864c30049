"""Tests what users of a cluster see while a table's copies cannot build segments."""

import subprocess
import sys
from pathlib import Path

import psycopg
import pytest

from harness.processes import Cluster, Node, SqlError, polls
from tests.processes.waiting import wait_for, wait_until_green

pytestmark = pytest.mark.processes

CHECK = "SELECT description FROM sys.checks WHERE id = 119 AND NOT passed"


class StuckNode(Node):
    def spawn(self, arguments, log):
        return subprocess.Popen(
            [sys.executable, "-m", "tests.processes.stuck_node", *arguments],
            cwd=Path(__file__).parents[3],
            stdout=log,
            stderr=log,
            stdin=subprocess.DEVNULL,
            process_group=self.process_group,
        )


class StuckCluster(Cluster):
    node_class = StuckNode


def fill(node, first):
    """Insert rows from the id ``first`` on until the table refuses them, and return the next id."""
    for row_id in range(first, first + 2_000):
        try:
            node.sql("INSERT INTO stuck (id, note) VALUES (?, repeat(md5(?), 4000))", [row_id, str(row_id)])
        except SqlError as error:
            assert (error.status, "refuses writes" in error.message) == (503, True), error
            return row_id
    raise AssertionError("the write buffer grows without a bound")


def wait_for_check(node, copies):
    wait_for(
        node, f"SELECT array_length(string_to_array(description, 'ValueError'), 1) - 1 FROM ({CHECK}) c", [[copies]]
    )


def heal(cluster):
    for node in cluster.nodes:
        (node.data / "fail").unlink(missing_ok=True)
    for node in cluster.nodes:
        wait_for(node, CHECK, [])


@pytest.mark.parametrize("is_thorough", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_table_that_cannot_build_segments_stays_readable_and_heals(tmp_path, is_thorough):
    with StuckCluster(tmp_path, 3 if is_thorough else 2) as cluster:
        node = cluster.nodes[0]
        for table in ("stuck", "other"):
            node.sql(f"""CREATE TABLE {table} (id int PRIMARY KEY, note text) CLUSTERED INTO 1 SHARDS
                WITH (number_of_replicas = 1)""")
        wait_until_green(node)
        ((replica,),) = node.sql("""SELECT node['name'] FROM sys.shards
            WHERE table_name = 'stuck' AND NOT "primary" """)["rows"]

        # The primary stops writes for the sake of its replica.
        (tmp_path / replica / "fail").touch()
        count = fill(node, 0)
        for one in cluster.nodes:
            wait_for_check(one, 1)
        ((text,),) = node.sql(CHECK)["rows"]
        assert f"shard 0 of doc.stuck on {replica} refuses writes and cannot write" in text
        assert "a secret value" in text
        node.sql("INSERT INTO other SELECT n, 'x' FROM generate_series(1, 1000) n")
        node.sql("REFRESH TABLE stuck")
        for one in cluster.nodes:
            assert one.sql("SELECT count(note), max(id) FROM stuck")["rows"] == [[count, count - 1]]

        node.sql("CREATE USER ann WITH (password = 'password')")
        node.sql("GRANT DQL ON SCHEMA sys TO ann")
        with psycopg.connect(
            host="127.0.0.1", port=node.psql_port, user="ann", password="password", autocommit=True
        ) as ann:
            assert ann.execute(CHECK).fetchall() == []
            node.sql("GRANT DQL ON TABLE stuck TO ann")
            ((text,),) = ann.execute(CHECK).fetchall()
            assert "ValueError" in text
            assert "secret" not in text
        heal(cluster)

        if is_thorough:
            for one in cluster.nodes:
                (one.data / "fail").touch()
            count = fill(node, count)
            for one in cluster.nodes:
                one.kill()
            for one in cluster.nodes:
                one.start()
            cluster.wait_ready()
            wait_until_green(node)
            node.sql("ALTER TABLE stuck SET (number_of_replicas = 2)")  # A new copy gets the rows from the translog.
            wait_until_green(node)
            for one in cluster.nodes:
                wait_for_check(one, 3)
                assert one.sql("SELECT count(note) FROM stuck")["rows"] == [[count]]
                assert one.sql("SELECT id FROM stuck WHERE id = ?", [count - 1])["rows"] == [[count - 1]]
            heal(cluster)

        for _ in polls(30):  # The primary learns of its replica's recovery in its next round.
            try:
                node.sql("INSERT INTO stuck VALUES (-1, 'x')")
                break
            except SqlError:
                continue
        node.sql("OPTIMIZE TABLE stuck")
        assert node.sql("SELECT DISTINCT num_docs FROM sys.shards WHERE table_name = 'stuck'")["rows"] == [[count + 1]]
