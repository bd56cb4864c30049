"""Tests that nodes report being busy to each other, and that queries then read other copies."""

from __future__ import annotations

from typing import Any
from unittest import mock

import trio

from cratepy.resources import machine
from tests.named_limits import limits
from tests.simulation.nodes.node import PROCESS, Process
from tests.simulation.nodes.world import World

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 2)"


async def _searched(node: Process) -> set[str]:
    """Return the names of the nodes that a query through this node reads from."""
    compiled = await node._session.compile("SELECT max(id) FROM t", ())
    plan: Any = compiled.plan
    names = node.cluster.state.nodes
    return {names[source.node_id].name for phase in plan.phases for source in phase.shards}


def test_a_busy_node_is_not_queried_while_other_nodes_have_its_shards() -> None:
    world = World(1)
    busy: list[str] = []

    def seconds() -> tuple[float, float]:
        return (world.now(), world.now()) if PROCESS.get() in busy else (0.0, 0.0)

    async def until(searched: set[str]) -> None:
        found: list[set[str]] = []
        with trio.move_on_after(300):
            while found != [searched] * 3:
                await trio.sleep(1)
                found = [await _searched(process) for process in world.living]
        assert found == [searched] * 3

    async def script(world: World) -> None:
        for name in world.names:
            world.start(name)
        while not all(process.is_ready for process in world.living):  # noqa: ASYNC110 - nodes do not signal it
            await trio.sleep(0.1)
        await world.living[0].sql(TABLE)
        with mock.patch.object(machine, "processor_seconds", seconds), mock.patch.object(limits, "NEAR_ROWS_MAX", -1):
            await until({"n0", "n1", "n2"})
            busy.append("n1")
            await until({"n0", "n2"})
            busy.clear()
            await until({"n0", "n1", "n2"})

    world.run(script)
