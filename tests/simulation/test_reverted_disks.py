"""A machine that returns with an older image of its disk never erases what the other machines have acknowledged."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from cratepy.shards.replication.history_guard import ABSENT_COPIES_WAIT_S
from tests.crash.disk import KILLED, Image
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import find_table, run_scenario, wait_all_started, wait_members, wait_until
from tests.simulation.nodes.world import World


async def _create_table(world: World, settings: str = "number_of_replicas = '0-1'") -> list[str]:
    """Create a table with the row 1. Return the names of the nodes of its primary and its replicas, then the rest."""
    node = world.living[0]
    await node.sql(f"CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS WITH ({settings})")
    await wait_all_started(world)
    await _insert(world, 1)
    holders = [node.cluster.state.nodes[copy.node_id].name for copy in find_table(node, "t").routing[0].copies]
    return [*holders, *(name for name in world.names if name not in holders)]


async def _insert(world: World, row_id: int) -> None:
    await world.living[0].sql(f"INSERT INTO t VALUES ({row_id})")


def _take_image(world: World, name: str) -> Image:
    return world.processes[name].disk.image().settled(KILLED, world.chance.stream("images"))


def _stop_all(world: World, *, is_power_cut: bool = False) -> None:
    for name in world.names:
        world.crash(name, is_power_cut=is_power_cut)


async def _start(world: World, *names: str) -> None:
    for name in names:
        world.start(name)
    await wait_members(world, len(world.living))


async def _read_ids(node: Process) -> list[int]:
    await wait_until(lambda: find_table(node, "t").routing[0].primary)
    await node.sql("REFRESH TABLE t")
    return [row[0] for row in await node.sql("SELECT id FROM t ORDER BY id")]


def _list_kept(world: World) -> list[tuple[Process, Path]]:
    return [(node, path) for node in world.living for path in node.statements.store.list_kept()]


async def _expect(world: World, ids: list[int], *, kept_on: tuple[str, ...] = ()) -> None:
    """Let the cluster settle, and check the rows that each node reads and the nodes that keep files."""
    await wait_all_started(world)
    await trio.sleep(3)
    await wait_all_started(world)
    for node in world.living:
        assert await _read_ids(node) == ids
    assert tuple(node.name for node, _ in _list_kept(world)) == kept_on


async def _revert_and_stop(world: World, name: str) -> None:
    """Write the row 2, stop all nodes, and put one of them back to before that row."""
    image = _take_image(world, name)
    await _insert(world, 2)
    await trio.sleep(1)
    _stop_all(world)
    world.images[name] = image


@pytest.mark.parametrize(
    "settings", ["number_of_replicas = 1", "number_of_replicas = 2", "\"translog.durability\" = 'ASYNC'"]
)
@pytest.mark.parametrize("role", [0, 1], ids=["primary", "replica"])
def test_the_very_last_write_survives_a_full_restart(role: int, settings: str) -> None:
    async def script(world: World) -> None:
        names = await _create_table(world, settings)
        image = _take_image(world, names[role])
        await _insert(world, 2)
        _stop_all(world, is_power_cut="ASYNC" not in settings)
        world.images[names[role]] = image
        await _start(world, names[role], names[2])
        await trio.sleep(ABSENT_COPIES_WAIT_S / 2)
        # A second replica is enough for the comparison. Without one, the shard waits.
        assert bool(find_table(world.living[0], "t").routing[0].primary) == settings.endswith("2")
        await _start(world, names[1 - role])
        await _expect(world, [1, 2])

    run_scenario(script)


@pytest.mark.parametrize("event", ["merge", "term", "relocation", "table"])
@pytest.mark.parametrize("is_alone", [False, True], ids=["full restart", "alone"])
def test_an_image_from_before_an_event(event: str, is_alone: bool) -> None:
    async def script(world: World) -> None:
        empty = {name: _take_image(world, name) for name in world.names}
        primary, replica, other = await _create_table(world)
        image = empty[primary] if event == "table" else _take_image(world, primary)
        await _insert(world, 2)
        if event == "merge":
            await world.living[0].sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        elif event == "relocation":
            await world.living[0].sql(f"ALTER TABLE t REROUTE MOVE SHARD 0 FROM '{replica}' TO '{other}'")
        elif event == "term":
            _stop_all(world)
            await _start(world, *world.names)
        await _expect(world, [1, 2])
        await _insert(world, 3)
        for name in [primary] if is_alone else world.names:
            world.crash(name, is_power_cut=True)
        world.images[primary] = image
        await _start(world, *world.names)
        await _expect(world, [1, 2, 3])

    run_scenario(script)


@pytest.mark.parametrize("away_s", [0, 70], ids=["awaited", "replaced"])
@pytest.mark.parametrize("role", [0, 1], ids=["primary", "replica"])
@pytest.mark.parametrize("is_written", [False, True], ids=["takes over", "is kept"])
def test_a_newer_copy_that_returns_late(is_written: bool, role: int, away_s: int) -> None:
    async def script(world: World) -> None:
        names = await _create_table(world)
        await _revert_and_stop(world, names[role])
        await _start(world, names[role], names[2])
        assert await _read_ids(world.living[0]) == [1]
        if is_written:
            await _insert(world, 3)
        await trio.sleep(away_s)
        await _start(world, names[1 - role])
        if is_written:
            await _expect(world, [1, 3], kept_on=(names[1 - role],))
        else:
            await _expect(world, [1, 2])

    run_scenario(script)
