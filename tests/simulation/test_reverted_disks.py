"""A machine that returns with an older image of its disk never erases what the other machines have acknowledged."""

from __future__ import annotations

import json
from pathlib import Path
from unittest import mock

import pytest
import trio

from cratepy.cluster.state.state_log import StateDamaged
from cratepy.errors import CrateError, first_cause
from cratepy.model.cluster.commands import CopyStale
from cratepy.runtime.clock import SystemClock
from cratepy.server.cli.commands.kept_rows import export_kept_rows
from cratepy.shards.replication.history_guard import ABSENT_COPIES_WAIT_S
from cratepy.shards.replication.link import ReplicaLink
from tests.crash.disk import KILLED, Image, SimulatedDisk
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import (
    find_table,
    isolate,
    run_scenario,
    wait_all_started,
    wait_members,
    wait_until,
)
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


def _read_kept_ids(world: World) -> list[list[int]]:
    """Return the rows of each kept copy."""
    exports = (
        export_kept_rows(SimulatedDisk(_take_image(world, node.name)), path, SystemClock())
        for node, path in _list_kept(world)
        if not path.suffix
    )
    return sorted(sorted(json.loads(line)["id"] for line in lines) for lines in exports)


async def _expect(world: World, ids: list[int], *, kept_on: tuple[str, ...] = ()) -> None:
    """Let the cluster settle, and check the rows that each node reads and the nodes that keep files."""
    await wait_all_started(world)
    await trio.sleep(3)
    await wait_all_started(world)
    for node in world.living:
        assert await _read_ids(node) == ids
    assert tuple({node.name: None for node, _ in _list_kept(world)}) == kept_on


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
            assert _read_kept_ids(world) == [[1, 2]]
        else:
            await _expect(world, [1, 2])

    run_scenario(script)


async def _hang(*_: object) -> None:
    await trio.sleep_forever()


def test_a_reverted_replica_that_has_not_caught_up_is_promoted_only_by_force() -> None:
    async def script(world: World) -> None:
        primary, replica, other = await _create_table(world)
        image = _take_image(world, replica)
        await _insert(world, 2)
        world.crash(replica, is_power_cut=False)
        world.images[replica] = image
        with mock.patch.multiple(ReplicaLink, _read_next_batch=_hang, _send_files=_hang):
            await _start(world, replica)
            await trio.sleep(5)
            world.crash(primary, is_power_cut=False)
        await trio.sleep(2 * ABSENT_COPIES_WAIT_S)
        node = world.processes[other]
        with pytest.raises(CrateError):
            await node.sql("SELECT id FROM t")
        await node.sql(f"ALTER TABLE t REROUTE PROMOTE REPLICA SHARD 0 ON '{replica}' WITH (accept_data_loss = true)")
        assert await _read_ids(node) == [1]
        await _start(world, primary)
        await _expect(world, [1], kept_on=(primary,))

    run_scenario(script)


@pytest.mark.parametrize("durability", ["REQUEST", "ASYNC"])
def test_a_write_that_a_power_failure_may_lose_raises_no_alarm(durability: str) -> None:
    async def script(world: World) -> None:
        primary, replica, other = await _create_table(world, f"\"translog.durability\" = '{durability}'")
        image = _take_image(world, replica)
        if durability == "REQUEST":
            isolate(world, replica)
        with trio.move_on_after(2):
            await world.processes[primary].sql("INSERT INTO t VALUES (2)")
            await world.processes[primary].sql("OPTIMIZE TABLE t")
        _stop_all(world)
        world.images[replica] = image
        world.cut({})
        await _start(world, replica, other)
        assert await _read_ids(world.living[0]) == [1]
        await _insert(world, 3)
        await _start(world, primary)
        await _expect(world, [1, 3])

    run_scenario(script)


async def _leave_one_node_with_the_newest_state(world: World, *, creates_table: bool = True) -> list[str]:
    """Write while one node is away, and revert another. Return the sound node, which still runs, and those two."""
    sound, lagging, reverted = await _create_table(world)
    world.crash(lagging, is_power_cut=False)
    await wait_members(world, 2)
    await trio.sleep(1)
    image = _take_image(world, reverted)
    await _insert(world, 2)
    if creates_table:
        await world.living[0].sql("CREATE TABLE u (id INT) CLUSTERED INTO 1 SHARDS")
        await world.living[0].sql("INSERT INTO u VALUES (7)")
    await trio.sleep(2)
    world.crash(reverted, is_power_cut=False)
    world.images[reverted] = image
    return [sound, lagging, reverted]


def test_restarted_nodes_wait_for_the_voter_with_the_newest_state() -> None:
    async def script(world: World) -> None:
        sound, *others = await _leave_one_node_with_the_newest_state(world)
        _stop_all(world)
        for name in others:
            world.start(name)
        await trio.sleep(1.5)
        await _start(world, sound)
        await _expect(world, [1, 2])
        assert await world.living[0].sql("SELECT id FROM u") == [(7,)]

    run_scenario(script)


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("creates_table", [False, True])
def test_what_a_master_with_an_older_state_lacks_is_kept(creates_table: bool, seed: int) -> None:
    async def script(world: World) -> None:
        sound, *others = await _leave_one_node_with_the_newest_state(world, creates_table=creates_table)
        _stop_all(world)
        await _start(world, *others)
        assert await _read_ids(world.living[0]) == [1]
        await _insert(world, 3)
        await _start(world, sound)
        await _expect(world, [1, 3], kept_on=(sound,))
        assert _read_kept_ids(world) == ([[1, 2], [7]] if creates_table else [[1, 2]])
        if creates_table:
            (state,) = (json.loads(node.disk.read(path)) for node, path in _list_kept(world) if path.suffix)
            assert len(state["tables"]) == 2

    run_scenario(script, seed=seed)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_term_that_two_masters_have_won_is_not_mistaken_for_one_history(seed: int) -> None:
    async def script(world: World) -> None:
        sound, lagging, reverted = await _create_table(world)
        _stop_all(world)
        image = world.images[reverted]
        await _start(world, sound, reverted)
        await _read_ids(world.living[0])
        await _insert(world, 2)
        for number in range(50):
            await world.living[0].sql(f"CREATE VIEW v{number} AS SELECT 1")
        _stop_all(world)
        world.images[reverted] = image
        await _start(world, lagging, reverted)
        await _read_ids(world.living[0])
        await _insert(world, 3)
        await _start(world, sound)
        await _expect(world, [1, 3], kept_on=(sound,))
        assert _read_kept_ids(world) == [[1, 2]]

    run_scenario(script, seed=seed)


def test_a_running_node_stops_instead_of_going_back_to_an_older_state() -> None:
    async def script(world: World) -> None:
        sound, *others = await _leave_one_node_with_the_newest_state(world)
        isolate(world, sound)
        for name in others:
            world.start(name)
        await trio.sleep(8)
        errors: list[BaseException] = []
        with mock.patch.object(world, "fail", errors.append):
            world.cut({})
            await wait_until(lambda: errors)
        assert isinstance(first_cause(errors[0]), StateDamaged)
        world.crash(sound, is_power_cut=False)
        await _start(world, sound)
        await _expect(world, [1, 2], kept_on=(sound,))
        assert _read_kept_ids(world) == [[7]]

    run_scenario(script)


@pytest.mark.parametrize("other_is", ["running", "started first", "started last"])
def test_the_only_voter_of_two_machines_gives_way_to_the_newer_state(other_is: str) -> None:
    async def script(world: World) -> None:
        await _create_table(world)
        (voter_id,) = world.living[0].cluster.state.coordination.committed_config
        voter, other = (node.name for node in sorted(world.living, key=lambda node: node.cluster.node_id != voter_id))
        image = _take_image(world, voter)
        await world.living[0].sql("ALTER TABLE t ADD COLUMN v INT")
        await world.living[0].sql("INSERT INTO t VALUES (2, 7)")
        for name in [voter] if other_is == "running" else world.names:
            world.crash(name, is_power_cut=False)
        world.images[voter] = image
        world.start(voter if other_is == "started last" else other)
        await trio.sleep(1.5 if other_is == "started last" else 30)
        await _start(world, *world.names)
        await _expect(world, [1, 2])
        assert await world.processes[voter].sql("SELECT max(v) FROM t") == [(7,)]

    run_scenario(script, nodes=2)


@pytest.mark.parametrize("is_late", [False, True])
def test_a_stale_copy_takes_over_from_an_image_that_is_even_older(is_late: bool) -> None:
    async def script(world: World) -> None:
        primary, replica, other = await _create_table(world)
        image = _take_image(world, primary)
        await _insert(world, 2)
        await trio.sleep(1)
        world.crash(replica, is_power_cut=False)
        await _insert(world, 3)  # Only the primary gets this row, so it is lost with that disk.
        _stop_all(world)
        world.images[primary] = image
        await _start(world, primary, other, *([] if is_late else [replica]))
        assert await _read_ids(world.processes[other]) == ([1] if is_late else [1, 2])
        await _start(world, replica)
        await _expect(world, [1, 2])

    run_scenario(script)


@pytest.mark.parametrize("is_late", [False, True])
def test_a_stale_copy_does_not_take_over_for_a_write_that_was_never_acknowledged(is_late: bool) -> None:
    async def script(world: World) -> None:
        primary, replica, other = await _create_table(world)
        isolate(world, primary)
        with trio.move_on_after(1):
            await world.processes[primary].sql("INSERT INTO t VALUES (2)")
        world.crash(primary, is_power_cut=False)
        world.cut({})
        node = world.processes[other]
        await wait_until(lambda: find_table(node, "t").routing[0].primary_term > 1)
        routing, uuid = find_table(node, "t").routing[0], find_table(node, "t").definition.uuid
        promoted, lost = (copy.allocation_id for copy in routing.copies)
        await node.cluster.submit(
            CopyStale(
                table_uuid=uuid,
                shard=0,
                allocation_id=lost,
                primary_allocation_id=promoted,
                primary_term=routing.primary_term,
                reason="it does not answer",
            )
        )
        _stop_all(world)
        await _start(world, replica, other, *([] if is_late else [primary]))
        assert await _read_ids(world.processes[other]) == [1]
        await _start(world, primary)
        await _expect(world, [1])

    run_scenario(script)


def test_a_policy_that_has_forgotten_executions_keeps_its_new_snapshots() -> None:
    async def run_policy(world: World) -> list[tuple[str]]:
        await trio.sleep(5)
        await world.living[0].sql("ALTER SNAPSHOT POLICY p RUN")
        await trio.sleep(5)
        return await world.living[0].sql("SELECT name FROM sys.snapshots ORDER BY started")

    async def script(world: World) -> None:
        (name,), node = await _create_table(world), world.living[0]
        await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        await node.sql("CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1 day', keep_count = 2)")
        await trio.sleep(5)
        image = _take_image(world, name)
        for _ in range(4):
            before = await run_policy(world)
        _stop_all(world)
        world.images[name] = image
        await _start(world, name)
        older, newer = await run_policy(world)
        assert older == before[-1]
        assert newer not in before

    run_scenario(script, nodes=1)
