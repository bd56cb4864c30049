"""Tests peer recovery of shard copies: for new replicas, after a node is lost, and when it returns without data."""

from __future__ import annotations

import shutil
from pathlib import Path

from harness.processes import Cluster, Node, polls
from tests.processes.waiting import wait_until_green


def _fill(node: Node, replicas: int) -> None:
    node.sql(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, s TEXT, INDEX words USING FULLTEXT (s)) CLUSTERED INTO 2 SHARDS WITH"
        f" (number_of_replicas = {replicas}, \"unassigned.node_left.delayed_timeout\" = '1s')"
    )
    node.sql("INSERT INTO t SELECT g, 'some words ' || g FROM generate_series(1, 5000) g")
    node.sql("REFRESH TABLE t")
    node.sql("DELETE FROM t WHERE id <= 1000")


def _holder(node: Node) -> str:
    return str(node.sql("SELECT node['name'] FROM sys.shards WHERE id = 0 AND primary")["rows"][0][0])


def _check(node: Node, rows: int) -> None:
    """Check that all rows are found by a scan, by key and by full-text search."""
    node.sql("REFRESH TABLE t")
    assert node.sql("SELECT count(*), min(id), max(id) FROM t")["rows"] == [[rows, 1001, 1000 + rows]]
    assert node.sql("SELECT s FROM t WHERE id = 1500")["rows"] == [["some words 1500"]]
    assert node.sql("SELECT count(*) FROM t WHERE MATCH(words, 'words')")["rows"] == [[rows]]


def test_new_replicas_get_the_existing_files_and_the_concurrent_writes(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        first = cluster.nodes[0]
        _fill(first, 0)
        first.sql("OPTIMIZE TABLE t")
        first.sql("ALTER TABLE t SET (number_of_replicas = 1)")
        first.sql("INSERT INTO t SELECT g, 'some words ' || g FROM generate_series(5001, 6000) g")
        wait_until_green(first)
        name = _holder(first)
        victim = next(node for node in cluster.nodes if node.name == name)
        victim.kill()
        asked = next(node for node in cluster.nodes if node is not victim)
        _check(asked, 5000)
        for node in cluster.nodes:  # a refresh waits only for shard copies that exist
            assert "did not answer a refresh" not in node.log.read_text()
        wait_until_green(asked)  # on the two remaining nodes
        asked.sql("INSERT INTO t VALUES (6001, 'some words')")
        victim.start()
        cluster.wait_ready()
        _check(victim, 5001)


def test_a_node_that_lost_its_disk_recovers_its_shard_copies(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        first, second, third = cluster.nodes
        _fill(first, 2)
        wait_until_green(first)
        second.kill()
        shutil.rmtree(second.data)
        first.sql("INSERT INTO t SELECT g, 'some words ' || g FROM generate_series(5001, 6000) g")
        _check(first, 5000)
        second.start()
        cluster.wait_ready()
        wait_until_green(first)
        first.kill()
        third.sql("INSERT INTO t VALUES (6001, 'some words')")
        _check(second, 5001)


def test_a_node_that_dies_during_file_recovery_does_not_bring_down_other_nodes(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        first = cluster.nodes[0]
        _fill(first, 0)
        first.sql("OPTIMIZE TABLE t")
        first.sql("SET GLOBAL indices.recovery.max_bytes_per_sec = '20kb'")
        first.sql("ALTER TABLE t SET (number_of_replicas = 1)")
        query = "SELECT node['name'] FROM sys.shards WHERE recovery['stage'] = 'INDEX' AND recovery['type'] = 'PEER'"
        for _ in polls(30):
            if receiving := first.sql(query)["rows"]:
                break
        victim = next(node for node in cluster.nodes if node.name == receiving[0][0])
        others = [node for node in cluster.nodes if node is not victim]
        others[0].sql("SET GLOBAL indices.recovery.max_bytes_per_sec = 0")
        victim.kill()
        victim.start()
        cluster.wait_ready()  # raises if another node has ended
        wait_until_green(others[0])
        _check(victim, 4000)
