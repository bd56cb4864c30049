"""Tests that a live node gives up its lease when only the master's connection to it ends."""

from __future__ import annotations

import trio

from tests.simulation.nodes.scenarios import find_master, find_table, run_scenario, wait_all_started
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World


def test_a_former_primary_returns_no_old_row_after_closing_the_connection_from_its_master() -> None:
    async def script(world: World) -> None:
        master = find_master(world)
        await master.sql(
            "CREATE TABLE t (id INT PRIMARY KEY, n INT) CLUSTERED INTO 1 SHARDS "
            f"WITH (number_of_replicas = 1, \"routing.allocation.exclude._name\" = '{master.name}')"
        )
        await master.sql("INSERT INTO t VALUES (1, 0)")
        for value in range(1, 6):
            await trio.sleep(10 + value / 5)  # The break comes at various times between two checks.
            await wait_all_started(world)
            primary_id = find_table(master, "t").routing[0].primary.node_id
            primary = next(node for node in world.living if node.cluster.node_id == primary_id)
            for connection in primary.cluster.transport._incoming:
                if connection.peer_id == master.cluster.node_id:
                    connection.wires.close("one of its TCP connections hangs")
            await master.cluster.wait_for(lambda state, node_id=primary_id: node_id not in state.nodes, timeout_s=10)
            assert await master.sql("UPDATE t SET n = n + 1 WHERE id = 1") == 1
            assert await fetch(primary, "SELECT n FROM t WHERE id = 1") == [(value,)]

    run_scenario(script)
