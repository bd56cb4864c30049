"""Runs one history in which a machine has a fault, while clients work and the other machines have to make progress."""

from __future__ import annotations

from typing import Final

import trio

from cratepy.model.cluster.state import ClusterState
from tests.simulation.machines.faults import FAULTS, Scene
from tests.simulation.machines.progress import Progress
from tests.simulation.nodes.clients import Client, create_table
from tests.simulation.nodes.faults import heal
from tests.simulation.nodes.history import compare_copies, wait_until_complete
from tests.simulation.nodes.ledger import Ledger, Violation
from tests.simulation.nodes.operator import Operator
from tests.simulation.nodes.scenarios import find_master
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import World

_CLIENTS: Final = 2
_STATEMENTS_PER_S: Final = 1.0


def list_seeds(fault: str, count: int) -> range:
    """Return the first seeds whose histories have this fault."""
    return range([*FAULTS].index(fault), count * len(FAULTS), len(FAULTS))


def explore(world: World, *, seconds: float = 0.0) -> str:
    """Run the world's history and return the name of its fault. Raise Violation, or any error from the product.

    The fault decides how long it lasts, so ``seconds`` has no effect.
    """
    fault = [*FAULTS][world.seed % len(FAULTS)]
    chance, ledger = world.chance.stream("machine"), Ledger()
    progress = Progress(world, ledger)
    states: list[ClusterState] = []

    async def work(client: Client, is_over: trio.Event) -> None:
        pace = world.chance.stream("pace")
        while not is_over.is_set():
            if ready := [node for node in world.living if node.is_ready]:
                await client.act(pace.choice(ready))
            with trio.move_on_after(pace.expovariate(_STATEMENTS_PER_S)):
                await is_over.wait()

    async def script(world: World) -> None:
        heal(world)
        await wait_until_complete(world)
        await create_table(world, world.chance.stream("table"), ledger)
        await wait_until_complete(world)
        victim = chance.choice((find_master(world).name, *world.names))
        other = chance.choice([name for name in world.names if name != victim])
        is_over = trio.Event()
        async with trio.open_nursery() as nursery:
            for number in range(_CLIENTS):
                nursery.start_soon(work, Client(world, ledger, number + 1), is_over)
            await trio.sleep(chance.uniform(0, 2))
            world.record_event(victim, f"gets the fault '{fault}'")
            await FAULTS[fault](Scene(world, chance, progress, victim, other))
            world.record_event(victim, "is repaired")
            is_over.set()
        await wait_until_complete(world)
        await progress.require(serving=3)
        await wait_until_complete(world)
        if keeping := [node.name for node in world.living if node.statements.store.list_kept()]:
            raise Violation(f"{keeping} had writes that the primaries lack")
        states.append(world.living[0].cluster.state)

    # The world's own choice would give each fault only one number of contacts.
    world.has_one_contact = chance.random() < 0.5
    if fault == "wrong clock":
        world.make_process = ServingProcess  # It also runs retention.
    world.run(script)
    compare_copies(world, states[0], ledger, Operator(world, ledger))
    return fault
