"""Injects faults into the simulated nodes while clients work."""

from __future__ import annotations

import errno
from random import Random

import trio

from cratepy.errors import CrateError
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.routing import shard_router
from tests.simulation.nodes.clients import HOT_ROWS
from tests.simulation.nodes.node import ConnectionLost
from tests.simulation.nodes.scenarios import isolate
from tests.simulation.nodes.world import World


async def inject_until(world: World, end: float) -> None:
    """Inject faults, some overlapping, until ``end``.

    Some histories have mostly relocations, crashes, frozen nodes, breaks that only one side notices, or writes that are
    lost with their primary.
    """
    chance = world.chance.stream("faults")
    faults = (
        _crash,
        _crash_all,
        _isolate,
        _cut_some,
        _delay,
        _move_a_copy,
        _reset,
        _heal,
        _interrupt,
        _freeze,
        _lose_unreplicated_writes,
        _break_on_one_side,
    )
    weights = chance.choice(
        (
            (3, 1, 2, 3, 1, 1, 1, 1, 1, 2, 1, 2),
            (1, 0, 1, 1, 1, 1, 1, 1, 1, 1, 0, 9),
            (1, 0, 0, 1, 1, 9, 1, 1, 9, 1, 0, 1),
            (8, 3, 1, 0, 1, 1, 0, 1, 1, 1, 1, 1),
            (3, 0, 0, 0, 1, 2, 0, 1, 2, 8, 1, 1),
            (0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 9, 0),
        )
    )
    pause_s = chance.choice((2.5, 0.5))
    while True:
        await trio.sleep(chance.expovariate(1 / pause_s))
        if world.now() >= end:
            return
        (fault,) = chance.choices(faults, weights)
        await fault(world, chance)


def deafen_deposed(world: World, end: float, nursery: trio.Nursery) -> None:
    """In some histories, cut the incoming links of a node whose primary was just demoted, so that it learns of that
    late.
    """
    chance = world.chance.stream("deposed")
    share = chance.choice((0.0, 0.5, 1.0))

    async def deafen(name: str) -> None:
        deaf = {(other, name): None for other in world.names if other != name}
        world.cut({**world.network.cuts, **deaf})
        await trio.sleep(chance.uniform(0.1, 2.5))
        world.cut({way: None for way in world.network.cuts if way not in deaf})

    def on_deposed(names: set[str]) -> None:
        for name in sorted(names):
            if chance.random() < share and world.now() < end:
                nursery.start_soon(deafen, name)

    world.on_deposed = on_deposed


async def _crash(world: World, chance: Random) -> None:
    victim = chance.choice(world.names)
    world.crash(victim, is_power_cut=chance.random() < 0.5)
    await trio.sleep(chance.choice((0.05, 1, 5)))
    world.start(victim)


async def _lose_unreplicated_writes(world: World, chance: Random) -> None:
    """Cut a primary off from a replica, and kill its node while others may have read the writes that only it has."""
    newest = max((process.cluster.state for process in world.living), key=lambda state: state.version)
    if (table := newest.table(RelationName("doc", "t"))) is None:
        return
    row = str(chance.randrange(HOT_ROWS))
    copies = table.routing[shard_router(table.definition)(row)].copies
    homes = [newest.nodes[copy.node_id].name for copy in copies if copy.node_id and copy.state == "started"]
    if len(homes) < 2:
        return
    link = homes[0], homes[1]
    world.cut({**world.network.cuts, link: None})
    await trio.sleep(chance.uniform(0.1, 0.8))
    world.crash(homes[0], is_power_cut=False)
    # The reset keeps the bytes that the cut has held back from reaching the replica.
    world.network.reset(*link)
    await trio.sleep(0.5)
    world.cut({way: None for way in world.network.cuts if way != link})
    world.start(homes[0])


async def _crash_all(world: World, chance: Random) -> None:
    is_power_cut = chance.random() < 0.7
    for name in world.names:
        world.crash(name, is_power_cut=is_power_cut)
    await trio.sleep(0.1)
    for name in world.names:
        world.start(name)


async def _freeze(world: World, chance: Random) -> None:
    """Suspend a node: too briefly to be noticed, beyond its lease, or until its primaries have been replaced."""
    victim = chance.choice(world.names)
    world.record_event(victim, "is frozen")
    world.freezer.freeze(victim)
    try:
        await trio.sleep(chance.choice((0.5, 2.5, 4.5, 8)))
    finally:
        # A violation cancels the history, which cannot end while one of its clients is frozen with the node.
        world.record_event(victim, "resumes")
        world.freezer.resume(victim)


async def _isolate(world: World, chance: Random) -> None:
    isolate(world, chance.choice(world.names))


async def _break_on_one_side(world: World, chance: Random) -> None:
    break_on_one_side(world, chance.choice(world.names))
    await trio.sleep(chance.choice((0.5, 3, 5)))
    world.cut({})


def break_on_one_side(world: World, name: str) -> None:
    """Cut a node off, and reset its connections for the others only. They see what they would if it had been killed."""
    isolate(world, name)
    world.record_event("network", f"resets the connections of {name}, which does not notice")
    for stream in list(world.network.streams):
        if stream.peer_host == name:
            stream.fail(errno.ECONNRESET)


async def _cut_some(world: World, chance: Random) -> None:
    """Cut all links to a node, all links from it, or both links between two nodes."""
    victim, other = chance.sample(world.names, 2)
    deaf = {(name, victim): None for name in world.names if name != victim}
    mute = {(victim, name): None for name in world.names if name != victim}
    world.cut(chance.choice((deaf, mute, {(victim, other): None, (other, victim): None})))


async def _interrupt(world: World, chance: Random) -> None:
    """Cut one link briefly, so that its target learns of new states later than the other nodes."""
    source, target = chance.sample(world.names, 2)
    world.cut({**world.network.cuts, (source, target): None})
    await trio.sleep(chance.uniform(0.1, 1.5))
    world.cut({way: None for way in world.network.cuts if way != (source, target)})


async def _delay(world: World, chance: Random) -> None:
    world.network.straggler_share = chance.choice((0.0, 0.02, 0.2))
    world.record_event("network", f"{world.network.straggler_share:.0%} of all messages are late")


async def _reset(world: World, chance: Random) -> None:
    one, other = chance.sample(world.names, 2)
    world.record_event("network", f"resets the connections between {one} and {other}")
    world.network.reset(one, other)


async def _heal(world: World, _: Random) -> None:
    heal(world)


def heal(world: World) -> None:
    """Repair the network and start all stopped nodes."""
    world.network.straggler_share = 0.0
    world.cut({})
    for name in world.names:
        world.start(name)


async def _move_a_copy(world: World, chance: Random) -> None:
    """Relocate a random shard copy to a node that has no copy of that shard."""
    ready = [process for process in world.living if process.is_ready]
    if not ready:
        return
    node = chance.choice(ready)
    state = node.cluster.state
    if (table := state.table(RelationName("doc", "t"))) is not None:
        routing = chance.choice(table.routing)
        homes = [copy.node_id for copy in routing.copies if copy.node_id is not None and copy.state == "started"]
        targets = [other for other in state.nodes if other not in homes]
        if homes and targets:
            source, target = (state.nodes[node_id].name for node_id in (chance.choice(homes), chance.choice(targets)))
            world.record_event("operator", f"moves shard {routing.shard} from {source} to {target}")
            try:
                await node.sql(f"ALTER TABLE t REROUTE MOVE SHARD {routing.shard} FROM '{source}' TO '{target}'")
            except (CrateError, ConnectionLost) as error:
                world.record_event("operator", f"hears {type(error).__name__}: {error}")
