"""Tests that a node which stays in the cluster, or returns to it, after a decommission is in normal service."""

from __future__ import annotations

import pytest

from cratepy.errors import CrateError
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_members, wait_until
from tests.simulation.nodes.world import World


async def _wait_until_all_vote(world: World) -> None:
    await wait_until(lambda: all(len(node.cluster.state.coordination.committed_config) == 3 for node in world.living))
    assert find_master(world).cluster.state.coordination.retired == ()


def test_a_node_that_does_not_stop_in_time_returns_to_service() -> None:
    async def script(world: World) -> None:
        master = find_master(world)
        other = next(node for node in world.living if node is not master)
        other.statements.execution.alter_cluster.stop_node = lambda: None
        with pytest.raises(CrateError, match="is still in the cluster"):
            await master.sql(f"ALTER CLUSTER DECOMMISSION '{other.name}'")
        await _wait_until_all_vote(world)

    run_scenario(script)


def test_a_node_that_decommissioned_itself_returns_to_service_when_it_is_started_again() -> None:
    async def script(world: World) -> None:
        node = next(node for node in world.living if not node.cluster.is_master)
        node.statements.execution.alter_cluster.stop_node = lambda: None
        await node.sql(f"ALTER CLUSTER DECOMMISSION '{node.name}'")
        await wait_until(lambda: len(node.cluster.state.coordination.committed_config) < 3)
        world.crash(node.name, is_power_cut=False)
        await wait_members(world, 2)
        world.start(node.name)
        await wait_members(world, 3)
        await _wait_until_all_vote(world)

    run_scenario(script)
