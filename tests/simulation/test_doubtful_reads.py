"""A node without a lease refuses queries. They warn if a shard may be an old copy, or sys.shards may miss a primary."""

from __future__ import annotations

from unittest import mock

import pytest
import trio

from cratepy.errors import NoMaster
from cratepy.execution.doubtful_reads import CUT_OFF, MOVING_PRIMARY, OLD_COPY
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.pending_jobs import Unanswered
from cratepy.shards.replication.replicator import Replicator
from cratepy.statements.session.session import Session
from tests.crash.disk import KILLED
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import (
    find_master,
    find_table,
    isolate,
    run_scenario,
    wait_all_started,
    wait_members,
    wait_until,
)
from tests.simulation.nodes.world import World
from tests.simulation.test_fresh_reads import open_session, run

_SCANS = ("SELECT id FROM t", "SELECT count(*) FROM t", "SELECT (SELECT max(id) FROM t)")
_BY_KEY = "SELECT id FROM t WHERE id = 1"


async def _create_table(world: World, replicas: int) -> list[str]:
    """Create a table with the row 1. Return the names of the nodes of its primary and its replicas, then the rest."""
    node = world.living[0]
    await node.sql(
        f"CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = {replicas})"
    )
    await wait_all_started(world)
    await node.sql("INSERT INTO t VALUES (1)")
    holders = [node.cluster.state.nodes[copy.node_id].name for copy in find_table(node, "t").routing[0].copies]
    return list(dict.fromkeys([*holders, *world.names]))


async def _expect(node: Process, text: str, *warnings: str) -> None:
    session = open_session(node)
    assert await run(session, text) == ([(1,)], list(warnings)), text
    if warnings:
        assert session.start(await session.compile(text), (), print, lambda: 100) is Unanswered.NEEDS_TASK


@pytest.mark.parametrize("replicas", [0, 2])
def test_a_node_that_is_cut_off_gives_no_rows_until_it_is_back(replicas: int) -> None:
    async def script(world: World) -> None:
        node = world.processes[(await _create_table(world, replicas))[0]]
        await node.sql("CREATE TABLE days (day INT) PARTITIONED BY (day)")
        await node.sql("CREATE VIEW rate AS SELECT 19 AS percent")
        with mock.patch("cratepy.functions.sandbox.calls.check_function"):  # The simulation starts no sandbox.
            await node.sql("CREATE FUNCTION tax() RETURNS INT LANGUAGE javascript AS 'function tax() { return 19 }'")
        unscanned = ("SELECT day FROM days", "SELECT percent FROM rate", "SELECT tax()")
        isolate(world, node.name)
        await wait_until(lambda: node.cluster.is_cut_off)
        for text in (*_SCANS, _BY_KEY, *unscanned, "COPY t TO DIRECTORY '/nowhere'"):
            with pytest.raises(NoMaster, match="no_master_block"):
                await run(open_session(node), text)
        await _expect(node, "SELECT count(*) FROM sys.cluster")
        await _expect(node, "SELECT 1")
        world.cut({})
        await wait_members(world, 3)
        await wait_all_started(world)
        await _expect(node, _SCANS[0])

    run_scenario(script)


@pytest.mark.parametrize("holder", [0, 1], ids=["primary", "replica"])
def test_a_node_that_is_set_to_answer_without_a_master_warns(holder: int) -> None:
    async def script(world: World) -> None:
        node = world.processes[(await _create_table(world, 2))[holder]]
        await node.sql("""SET GLOBAL "cluster.no_master_block" = 'write'""")
        await trio.sleep(15)  # The nodes learn that the table is small, and so read their own copies.
        isolate(world, node.name)
        await wait_until(lambda: node.cluster.is_cut_off)
        for text in (*_SCANS, "SELECT count(*) FROM t WHERE id IN (1, 2, 3)"):
            await _expect(node, text, CUT_OFF)

    run_scenario(script)


@pytest.mark.parametrize("is_master", [False, True])
@pytest.mark.parametrize("is_paused", [False, True])
def test_no_old_rows_come_before_the_node_has_noticed_the_cut(is_master: bool, is_paused: bool) -> None:
    scripts = (
        *_SCANS,
        "SELECT id, pg_cancel_backend(0) FROM t",
        "DECLARE c CURSOR WITH HOLD FOR SELECT id FROM t; FETCH ALL FROM c",
        "PREPARE p AS SELECT id FROM t; EXECUTE p",
    )

    async def run_all(session: Session, text: str) -> None:
        for statement in text.split("; "):
            await collect_rows(await session.execute(await session.compile(statement)))

    async def script(world: World) -> None:
        await _create_table(world, 2)
        node = next(node for node in world.living if node.cluster.is_master == is_master)
        other = next(other for other in world.living if other is not node)
        isolate(world, node.name)
        if is_paused:
            world.freezer.freeze(node.name)
            # From here on, the others can acknowledge writes that the node lacks.
            await wait_until(lambda: len(other.cluster.state.nodes) == 2)
        else:
            await wait_until(lambda: not node.cluster.has_lease)
            assert len(other.cluster.state.nodes) == 3
        world.freezer.resume(node.name)
        assert not node.cluster.is_cut_off
        session = open_session(node)
        for text in (*_SCANS, _BY_KEY):
            assert session.start(await session.compile(text), (), print, lambda: 100) is Unanswered.NEEDS_TASK
        for text in scripts:
            with pytest.raises(NoMaster):
                await run_all(session, text)

    run_scenario(script)


@pytest.mark.parametrize("stalled", ["master", "follower", "all"])
def test_a_stall_that_ends_a_lease_fails_no_query(stalled: str) -> None:
    async def script(world: World) -> None:
        await _create_table(world, 2)
        master = find_master(world)
        follower = next(node for node in world.living if node is not master)
        nodes = {"master": [master], "follower": [follower], "all": world.living}[stalled]
        for text in (*_SCANS, _BY_KEY):
            await trio.sleep(5)
            for node in nodes:
                world.freezer.freeze(node.name)
            await trio.sleep(2.1)
            assert not follower.cluster.has_lease
            for node in nodes:
                world.freezer.resume(node.name)
            async with trio.open_nursery() as nursery:
                for node in world.living:
                    nursery.start_soon(_expect, node, text)

    run_scenario(script, seed=2)


def test_all_nodes_warn_of_a_copy_that_serves_without_a_comparison() -> None:
    async def script(world: World) -> None:
        primary, replica, other = await _create_table(world, 1)
        image = world.processes[primary].disk.image().settled(KILLED, world.chance.stream("images"))
        await world.living[0].sql("INSERT INTO t VALUES (2)")
        await trio.sleep(1)
        for name in world.names:
            world.crash(name, is_power_cut=False)
        world.images[primary] = image
        world.start(primary)
        world.start(other)
        await wait_members(world, 2)
        await wait_until(lambda: all(find_table(node, "t").routing[0].primary for node in world.living))
        for node in world.living:
            for text in (*_SCANS, _BY_KEY):
                await _expect(node, text, OLD_COPY)
            await _expect(node, "SELECT count(*) FROM sys.allocations WHERE explanation LIKE '%were away%'")
        world.start(replica)
        await wait_members(world, 3)
        await wait_all_started(world)
        await _expect(world.living[0], "SELECT id - 1 FROM t WHERE id = 2")

    run_scenario(script)


def test_the_warning_ends_when_the_absent_copy_has_the_same_rows() -> None:
    async def script(world: World) -> None:
        primary, replica, other = await _create_table(world, 1)
        for name in world.names:
            world.crash(name, is_power_cut=False)
        world.start(primary)
        world.start(other)
        await wait_members(world, 2)
        await wait_until(lambda: all(find_table(node, "t").routing[0].primary for node in world.living))
        await _expect(world.living[0], _BY_KEY, OLD_COPY)
        world.start(replica)
        await wait_members(world, 3)
        await wait_all_started(world)
        await _expect(world.living[0], _BY_KEY)

    run_scenario(script)


def test_a_list_of_primaries_warns_while_one_moves() -> None:
    primaries = """SELECT count(*) FROM sys.shards WHERE "primary" AND table_name = 't'"""

    async def script(world: World) -> None:
        source, target, _ = await _create_table(world, 0)
        node = world.living[0]
        await _expect(node, primaries)
        with mock.patch.object(Replicator, "_report_started"):
            await node.sql(f"ALTER TABLE t REROUTE MOVE SHARD 0 FROM '{source}' TO '{target}'")
            await _expect(node, primaries, MOVING_PRIMARY)
            await _expect(node, _SCANS[0])

    run_scenario(script)


def test_a_warning_of_the_compiler_does_not_need_a_task() -> None:
    async def script(world: World) -> None:
        session = open_session(world.processes[(await _create_table(world, 0))[0]])
        compiled = await session.compile("""SELECT 'a' COLLATE "de_DE" AS name""")
        assert compiled.notices
        assert session.start(compiled, (), print) == [("a",)]

    run_scenario(script)
