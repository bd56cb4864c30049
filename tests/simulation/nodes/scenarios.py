"""Helpers for tests that take whole simulated nodes through a fixed sequence of events."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.state import TableState
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.world import World

#: Simulated seconds after which a condition counts as never met.
_WAIT_S = 120


def run_scenario(script: Callable[[World], Awaitable[None]], *, seed: int = 1, nodes: int = 3) -> None:
    """Start the nodes, wait until they form a cluster, and run the script."""

    async def start_and_run(world: World) -> None:
        for name in world.names:
            world.start(name)
        await wait_members(world, nodes)
        await script(world)

    World(seed, nodes=nodes).run(start_and_run)


async def wait_until(condition: Callable[[], object]) -> None:
    """Let simulated time pass until the condition holds."""
    with trio.move_on_after(_WAIT_S):
        while not condition():  # noqa: ASYNC110 - nodes announce nothing to the test
            await trio.sleep(0.05)
    assert condition()


async def wait_members(world: World, count: int) -> None:
    """Wait until every living node has a master and sees that many members, and the master has begun its work."""
    await wait_until(
        lambda: (
            all(node.cluster.has_master and len(node.cluster.state.nodes) == count for node in world.living)
            and any(node.cluster.is_master for node in world.living)
        )
    )


async def wait_all_started(world: World) -> None:
    """Wait until every living node sees every shard copy as started."""
    await wait_until(
        lambda: all(
            copy.state == "started"
            for node in world.living
            for table in node.cluster.state.tables.values()
            for routing in table.routing
            for copy in routing.copies
        )
    )


def find_master(world: World) -> Process:
    return next(node for node in world.living if node.cluster.is_master)


def find_table(node: Process, name: str) -> TableState:
    table = node.cluster.state.table(RelationName("doc", name))
    assert table is not None
    return table


def isolate(world: World, name: str) -> None:
    """Cut the network between the node and all others, in both directions."""
    others = [other for other in world.names if other != name]
    world.cut({way: None for other in others for way in ((name, other), (other, name))})
