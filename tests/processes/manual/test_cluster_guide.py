"""The settings, statements and commands of docs/operations/clusters.md and shards.md work as they are written."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from cratepy.model.settings.node_settings import load_config
from harness.processes import Cluster, Node, polls
from tests.processes.guides import blocks, run_shell, sql_blocks

PAGE = "operations/clusters.md"


def _example(words: str) -> list[str]:
    """Return the statements of the block that has these words, with the node names of a test cluster."""
    (found,) = (block for block in (*sql_blocks(PAGE), *sql_blocks("operations/shards.md")) if words in " ".join(block))
    names = {"'n1'": "'node-1'", "'n2'": "'node-2'", "'n3'": "'node-3'", "'n4'": "'node-3'"}
    for shown, actual in names.items():
        found = [statement.replace(shown, actual) for statement in found]
    return found


def _wait_for(node: Node, query: str, expected: list[list[object]]) -> None:
    for _ in polls(60):
        if (rows := node.sql(query)["rows"]) == expected:
            return
    assert rows == expected


def _fill(node: Node, options: str) -> None:
    node.sql(f"CREATE TABLE t (a INT PRIMARY KEY) {options}")
    node.sql("INSERT INTO t SELECT * FROM generate_series(1, 100)")
    node.sql("REFRESH TABLE t")


@pytest.mark.parametrize("settings", blocks(PAGE, "yaml"), ids=("forming", "adding"))
def test_the_settings_are_valid(settings: str, tmp_path: Path) -> None:
    (tmp_path / "crate.yml").write_text(settings)
    config = load_config(file=tmp_path / "crate.yml", environment={"CLUSTER_SECRET": "x"})
    assert not config.without_effect


def test_an_empty_node_with_the_same_name_and_address_replaces_a_dead_one(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        survivor, other, dead = cluster.nodes
        _fill(survivor, """CLUSTERED INTO 2 SHARDS WITH ("unassigned.node_left.delayed_timeout" = '1s')""")
        survivor.sql(*_example("number_of_replicas"))
        run_shell(blocks(PAGE, "sh")[0], survivor, tmp_path)
        dead.kill()
        members, health = _example("sys.nodes")
        _wait_for(survivor, members, [["node-1"], ["node-2"]])
        _wait_for(survivor, health, [["t", "YELLOW", 0, 2]])

        shutil.rmtree(dead.data)
        dead.settings = tuple(one for one in dead.settings if not one.startswith("cluster.initial_master_nodes"))
        dead.start()
        cluster.wait_ready()
        run_shell(blocks(PAGE, "sh")[0], dead, tmp_path)
        assert survivor.sql(health)["rows"] == []

        # The new node has taken over the vote, so the cluster survives another loss.
        other.kill()
        _wait_for(dead, members, [["node-1"], ["node-3"]])
        assert dead.sql("INSERT INTO t VALUES (0)")["rowcount"] == 1
        dead.sql("REFRESH TABLE t")
        assert dead.sql("SELECT count(*) FROM t")["rows"] == [[101]]


@pytest.mark.long
def test_copies_are_moved_and_a_node_is_removed(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    for node, zone in zip(cluster.nodes, "abc", strict=True):
        node.settings += (f"node.attr.zone={zone}",)
    with cluster:
        node = cluster.nodes[0]
        zones, checks = _example("awareness")
        node.sql(zones)
        _wait_for(node, checks, [])
        node.sql("SET GLOBAL cluster.routing.rebalance.enable = 'none'")
        _fill(
            node,
            """CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0, "routing.allocation.require._name" = 'node-1')""",
        )
        node.sql('ALTER TABLE t RESET ("routing.allocation.require._name")')
        copies = (
            "SELECT node['name'], routing_state FROM sys.shards "
            "WHERE table_name = 't' AND node['name'] IS NOT NULL ORDER BY 1"
        )
        move, allocate, cancel = _example("MOVE SHARD")
        node.sql(move)
        _wait_for(node, copies, [["node-2", "STARTED"]])
        node.sql("SET GLOBAL cluster.routing.allocation.enable = 'primaries'")
        node.sql("ALTER TABLE t SET (number_of_replicas = 1)")
        node.sql(allocate)
        _wait_for(node, copies, [["node-2", "STARTED"], ["node-3", "STARTED"]])
        node.sql(cancel)
        _wait_for(node, copies, [["node-2", "STARTED"]])
        node.sql(*_example("DECOMMISSION"))
        _wait_for(node, "SELECT name FROM sys.nodes ORDER BY 1", [["node-1"], ["node-2"]])
        assert node.sql("SELECT count(*) FROM t")["rows"] == [[100]]
