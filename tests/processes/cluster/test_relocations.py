"""Tests that clients do not notice shard relocations between real nodes: by REROUTE, by rebalancing, and before a
decommission.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from harness.processes import Cluster, Node, polls
from tests.chaos.clients import Clients
from tests.chaos.history import History
from tests.processes.waiting import wait_until_green

#: The errors that clients of a node being decommissioned may get.
GONE = {"not connected", "connection lost", "57P01 terminating connection due to administrator command"}


def _find_primary_nodes(node: Node) -> dict[tuple[str, int], str]:
    rows = node.sql("SELECT table_name, id, node['name'] FROM sys.shards WHERE primary AND state = 'STARTED'")["rows"]
    return {(table, shard): name for table, shard, name in rows}


def _wait_for_distribution(node: Node, what: str, expected: object) -> None:
    found: object = None
    for _ in polls(60, interval_s=0.1):
        found = Counter(_find_primary_nodes(node).values())
        if found == expected:
            return
    raise AssertionError(f"{what}: {found} instead of {expected}")


def _clients(nodes: list[Node], replicas: int, shards: int) -> Clients:
    clients = Clients(nodes, {"t": replicas}, History(), seed=1)
    clients.create_tables(shards=shards, epochs=1)
    wait_until_green(nodes[0])
    return clients


@pytest.mark.parametrize("replicas", [0, 1])
@pytest.mark.sampled(2)
def test_shards_are_relocated_by_reroute_under_writes(tmp_path: Path, replicas: int) -> None:
    with Cluster(tmp_path) as cluster:
        first = cluster.nodes[0]
        clients = _clients(cluster.nodes, replicas, shards=1)
        first.sql("SET GLOBAL TRANSIENT cluster.routing.rebalance.enable = 'none'")
        with clients:
            for _ in range(6):
                home = _find_primary_nodes(first)["t", 0]
                copies = first.sql("SELECT node['name'] FROM sys.shards")["rows"]
                target = next(node.name for node in cluster.nodes if [node.name] not in copies)
                first.sql(f"ALTER TABLE t REROUTE MOVE SHARD 0 FROM '{home}' TO '{target}'")
                for _ in polls(30):
                    if _find_primary_nodes(first).get(("t", 0)) == target:
                        break
                else:
                    raise AssertionError(f"the shard never came to {target}")
                wait_until_green(first)
        assert clients.errors == {}, clients.first_errors
        assert clients.history.check_final_state(first, ["t"]) == []


def test_a_node_joins_and_another_is_decommissioned_under_writes(tmp_path: Path) -> None:
    with Cluster(tmp_path, 4) as cluster:
        *rest, last = cluster.nodes
        last.stop()
        for _ in polls(30):
            if len(rest[0].sql("SELECT id FROM sys.nodes")["rows"]) == 3:
                break
        clients = _clients(rest, 0, shards=8)
        with clients:
            last.start()
            _wait_for_distribution(
                rest[0],
                "the new node gets its share",
                Counter({n.name: 2 for n in cluster.nodes}),
            )
            victim = rest[1]
            rest[0].sql(f"ALTER CLUSTER DECOMMISSION '{victim.name}'", timeout_s=60)
            assert victim.process is not None
            assert victim.process.wait(30) == 0
            assert victim.name not in _find_primary_nodes(rest[0]).values()
            assert len(_find_primary_nodes(rest[0])) == 8
        assert set(clients.errors) <= GONE, clients.first_errors
        assert clients.history.check_final_state(rest[0], ["t"]) == []
