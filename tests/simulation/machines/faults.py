"""Defines the faults of one machine. Each begins its fault, checks what must hold while it lasts, and ends it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from random import Random
from typing import Final
from unittest import mock

import trio

from cratepy.types.data_types import TEXT
from tests.crash.disk import KILLED
from tests.named_limits import limits
from tests.simulation.machines.progress import SETTLED_S, Progress
from tests.simulation.nodes.history import wait_until_complete
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World

_HOUR_MS: Final = 3_600_000
_DAY_MS: Final = 24 * _HOUR_MS
#: How long a fault goes on after the cluster has settled. A node that leaves and joins in turn shows in this time.
_LASTING_S: Final = 12.0


@dataclass(frozen=True, slots=True)
class Scene:
    world: World
    chance: Random
    progress: Progress
    #: The names of the bad machine and of one of the good ones.
    victim: str
    other: str

    @property
    def good_node(self) -> Process:
        return self.world.processes[self.other]

    async def require_lasting_progress(self) -> None:
        with self.progress.limit_departures(1):
            await self.progress.require(serving=2, within_s=SETTLED_S)
            await trio.sleep(_LASTING_S)
            await self.progress.require(serving=2)


async def _cut_a_pair(scene: Scene) -> None:
    ways = [(scene.victim, scene.other), (scene.other, scene.victim)]
    scene.world.cut(dict.fromkeys(ways[: scene.chance.choice((1, 2, 2))]))
    if scene.chance.random() < 0.3:
        scene.world.network.reset(scene.victim, scene.other)
    await scene.require_lasting_progress()
    scene.world.cut({})


async def _slow_one_disk(scene: Scene) -> None:
    scene.world.slow_syncs_s[scene.victim] = scene.chance.choice((6, 6, 9, 1e6))
    async with trio.open_nursery() as nursery:
        if scene.chance.random() < 0.5:
            nursery.start_soon(_change_the_state, scene)
        await scene.require_lasting_progress()
    scene.world.slow_syncs_s.clear()


async def _slow_most_disks(scene: Scene) -> None:
    """No node may leave. No statement may fail either, until flushes begin, each of which takes a minute."""
    names = scene.chance.choice((scene.world.names, scene.world.names, (scene.victim, scene.other)))
    with scene.progress.limit_departures(0):
        with mock.patch.multiple(limits, SHARD_INACTIVE_S=300.0, SHARD_INACTIVE_CROWDED_S=300.0):
            await trio.sleep(2)  # The nodes read these limits once a second, and their last flushes have to end.
            scene.world.slow_syncs_s.update((name, scene.chance.uniform(3, 7)) for name in names)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_change_the_state, scene)
                await trio.sleep(scene.chance.uniform(0, 6))
                # A query can wait behind several refreshes, each of which waits for two syncs.
                await scene.progress.require(serving=3, statement_s=120)
        await trio.sleep(_LASTING_S)
        scene.world.slow_syncs_s.clear()


async def _change_the_state(scene: Scene) -> None:
    await trio.sleep(scene.chance.uniform(0, 6))
    await scene.good_node.sql("CREATE OR REPLACE VIEW changed AS SELECT 1")


async def _thin_the_links(scene: Scene) -> None:
    """Send, copy and fetch a row for which the victim's links need longer than a check may take."""
    world, node, rate = scene.world, scene.good_node, scene.chance.choice((50_000, 80_000))
    body = scene.chance.randbytes(scene.chance.randrange(3 * rate, 5 * rate)).hex()
    await node.sql(
        "CREATE TABLE bulk (id INTEGER PRIMARY KEY, body TEXT INDEX OFF) CLUSTERED INTO 1 SHARDS "
        f"""WITH (number_of_replicas = 0, "routing.allocation.include._name" = '{scene.victim}')"""
    )
    for name in world.names:
        world.network.rates[scene.victim, name] = world.network.rates[name, scene.victim] = rate

    async def replicate() -> None:
        await node.sql(
            "ALTER TABLE bulk SET (number_of_replicas = 1, "
            f""""routing.allocation.include._name" = '{scene.victim},{scene.other}')"""
        )
        await wait_until_complete(world)

    async def write_and_read() -> None:
        await node.sql("INSERT INTO bulk VALUES (1, ?)", (body,), (TEXT,))
        if await fetch(node, "SELECT body FROM bulk WHERE id = 1") != [(body,)]:
            raise Violation("the large row has changed")

    with scene.progress.limit_departures(0):
        for step in scene.chance.sample((replicate, write_and_read), 2):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(step)
                await trio.sleep(0.5)
                await scene.progress.require(serving=3)
    world.network.rates.clear()
    await node.sql("DROP TABLE bulk")


async def _move_the_clock(scene: Scene) -> None:
    """Let the victim's date jump about. Retention has to go on, and by the right date."""
    world, chance, node = scene.world, scene.chance, scene.good_node
    await node.sql("""SET GLOBAL PERSISTENT "cluster.retention.interval" = '1s'""")
    await node.sql(
        "CREATE TABLE readings (age INTEGER, ts TIMESTAMPTZ, day AS date_trunc('day', ts)) CLUSTERED INTO 1 SHARDS "
        """PARTITIONED BY (day) WITH ("retention.column" = 'ts', "retention.period" = '30 days')"""
    )
    await node.sql("INSERT INTO readings (age, ts) VALUES (1, now() - INTERVAL '1 d'), (9, now() - INTERVAL '9 d')")
    await node.sql("REFRESH TABLE readings")
    for _ in range(chance.randint(1, 3)):
        offset_ms = chance.choice((1, 1, -1)) * chance.choice((8 * _HOUR_MS, 25 * _DAY_MS, 3650 * _DAY_MS))
        world.record_event(scene.victim, f"has a clock that is off by {offset_ms / _DAY_MS:.1f} days")
        world.clock_offsets_ms[scene.victim] = offset_ms
        if chance.random() < 0.2:
            await _restart(scene, chance.choice(([scene.victim], world.names)))
            await wait_until_complete(world)
        await trio.sleep(chance.uniform(1, 3))
    await scene.progress.require(serving=3)
    await _require_ages(scene, [1, 9])
    await scene.good_node.sql("""ALTER TABLE readings SET ("retention.period" = '5 days')""")
    await _require_ages(scene, [1])
    world.clock_offsets_ms.clear()
    await scene.good_node.sql("DROP TABLE readings")


async def _require_ages(scene: Scene, expected: list[int]) -> None:
    for _ in range(round(SETTLED_S)):
        ages = sorted(age for (age,) in await scene.good_node.sql("SELECT age FROM readings"))
        if ages == expected:
            return
        await trio.sleep(1)
    raise Violation(f"retention has left the rows that are {ages} days old instead of {expected}")


async def _revert_the_disk(scene: Scene) -> None:
    """Put back an image from before some acknowledged writes, and perhaps a flush or a failover."""
    world, chance = scene.world, scene.chance
    image = world.processes[scene.victim].disk.image().settled(KILLED, chance)
    await scene.progress.require(serving=3)
    if chance.random() < 0.3:
        await scene.good_node.sql("OPTIMIZE TABLE t")
    if chance.random() < 0.3:
        await _restart(scene, [chance.choice(world.names)])
        await scene.progress.require(serving=3, within_s=SETTLED_S)
    await wait_until_complete(world)
    world.crash(scene.victim, is_power_cut=False)
    world.images[scene.victim] = image
    world.record_event(scene.victim, "gets an older disk")
    await _restart(scene, chance.choice(([scene.victim], world.names, world.names)))
    await scene.progress.require(serving=3, within_s=SETTLED_S)


async def _restart(scene: Scene, names: list[str]) -> None:
    for name in names:
        scene.world.crash(name, is_power_cut=scene.chance.random() < 0.5)
    for name in scene.chance.sample(names, len(names)):
        await trio.sleep(scene.chance.choice((0.05, 0.5, 4)))
        scene.world.start(name)


FAULTS: Final[dict[str, Callable[[Scene], Awaitable[None]]]] = {
    "wrong clock": _move_the_clock,
    "reverted disk": _revert_the_disk,
    "thin link": _thin_the_links,
    "broken link": _cut_a_pair,
    "slow disk": _slow_one_disk,
    "slow storage": _slow_most_disks,
}
