"""Tests that shard copies that are removed during their recovery leave no files on any node."""

from __future__ import annotations

import pytest
import trio

from tests.named_limits import limits
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.world import World

_GIVING_UP = (
    "DROP TABLE t",
    "ALTER TABLE t SET (number_of_replicas = 0)",
    "DELETE FROM t WHERE day = 1",
)


@pytest.mark.parametrize("statement", _GIVING_UP)
def test_replicas_removed_during_recovery_leave_no_files(statement: str) -> None:
    """Each round removes the replicas a little later, so that the statement hits each step of their recovery."""

    async def script(world: World) -> None:
        master = find_master(world)
        world.network.delay_s, world.sync_s = (0.0002, 0.002), 0.02
        for step in range(6):
            table = f"t{step}"
            await master.sql(
                f"CREATE TABLE {table} (id INT, day INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day) "
                "WITH (number_of_replicas = 0)"
            )
            await master.sql(f"INSERT INTO {table} VALUES (1, 1)")
            await master.sql(f"OPTIMIZE TABLE {table}")
            await master.sql(f"ALTER TABLE {table} SET (number_of_replicas = 2)")
            await trio.sleep(step * 0.05)
            await master.sql(statement.replace(" t", f" {table}", 1))
        await wait_all_started(world)
        await trio.sleep(3 * limits.LEFTOVERS_WATCH_S)
        for node in world.living:
            store, tables = node.statements.store, node.cluster.state.tables
            assigned = {
                (uuid, routing.shard, copy.allocation_id)
                for uuid, table_state in tables.items()
                for routing in table_state.routing
                for copy in routing.copies
                if copy.node_id == node.cluster.node_id
            }
            assert set(store.copies_on_disk()) == assigned
            assert {(copy.table_uuid, copy.shard, copy.allocation_id) for copy in store.shards()} == assigned
            assert set(store.table_uuids_on_disk()) <= set(tables)

    run_scenario(script)
