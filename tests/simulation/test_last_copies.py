"""A replica that the cluster state has forgotten can become the primary when the other copy is lost."""

from __future__ import annotations

import pytest
import trio

from cratepy.errors import CrateError
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import find_table, run_scenario, wait_all_started, wait_members, wait_until
from tests.simulation.nodes.world import World

PROMOTE = "ALTER TABLE t REROUTE PROMOTE REPLICA SHARD 0 ON 'n0'"
#: Three more nodes vote, so that a master is there without the two that hold the table.
NODES = 5


async def _lose_replica(world: World, replicas: str) -> Process:
    """Create a table with copies on n0 and n1, kill n0, and wait until the state does not say where its copy is."""
    voter = world.processes["n2"]
    await voter.sql(
        "CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 1, "
        """"routing.allocation.include._name" = 'n0,n1', "unassigned.node_left.delayed_timeout" = '1s')"""
    )
    await wait_all_started(world)
    await voter.sql("INSERT INTO t VALUES (1)")
    await trio.sleep(1)
    node_id = world.processes["n0"].cluster.node_id
    world.crash("n0", is_power_cut=False)
    await wait_members(world, NODES - 1)
    await voter.sql(f"ALTER TABLE t SET (number_of_replicas = {replicas})")
    await wait_until(lambda: all(copy.last_node_id != node_id for copy in find_table(voter, "t").routing[0].copies))
    return voter


async def _swap_nodes(world: World) -> None:
    world.crash("n1", is_power_cut=False)
    world.start("n0")
    await wait_members(world, NODES - 1)


async def _read_ids(node: Process) -> list[tuple[int]]:
    await wait_until(lambda: find_table(node, "t").routing[0].primary)
    rows: list[tuple[int]] = await node.sql("SELECT id FROM t WHERE id IN (1, 2)")
    return rows


def test_a_copy_that_missed_no_write_is_promoted_automatically() -> None:
    async def script(world: World) -> None:
        voter = await _lose_replica(world, "1")
        await _swap_nodes(world)
        assert await _read_ids(voter) == [(1,)]

    run_scenario(script, nodes=NODES)


@pytest.mark.parametrize("replicas", ["0", "1"])
def test_a_copy_that_missed_a_write_is_promoted_only_with_accept_data_loss(replicas: str) -> None:
    async def script(world: World) -> None:
        voter = await _lose_replica(world, replicas)
        await voter.sql("INSERT INTO t VALUES (2)")
        await _swap_nodes(world)
        await trio.sleep(3)
        assert find_table(voter, "t").routing[0].copies[0].node_id is None
        with pytest.raises(CrateError, match="accept_data_loss"):
            await voter.sql(PROMOTE)
        await voter.sql(f"{PROMOTE} WITH (accept_data_loss = true)")
        assert await _read_ids(voter) == [(1,)]

    run_scenario(script, nodes=NODES)


def test_an_outdated_copy_that_was_found_gives_way_to_the_returning_primary() -> None:
    async def script(world: World) -> None:
        voter = await _lose_replica(world, "1")
        await voter.sql("INSERT INTO t VALUES (2)")
        await _swap_nodes(world)
        await trio.sleep(3)
        world.start("n1")
        await wait_members(world, NODES)
        await wait_all_started(world)
        world.crash("n1", is_power_cut=False)
        await wait_members(world, NODES - 1)
        assert await _read_ids(voter) == [(1,), (2,)]

    run_scenario(script, nodes=NODES)
