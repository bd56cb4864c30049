"""Tests that nothing is acknowledged while a node that has not heard of a change may still answer reads."""

from __future__ import annotations

import contextlib
from functools import partial
from unittest import mock

import pytest
import trio

from cratepy.errors import CrateError
from cratepy.limits import LEASE_S
from tests.simulation.nodes.faults import break_on_one_side
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.mutants import broken
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import (
    find_master,
    find_table,
    isolate,
    run_scenario,
    wait_all_started,
    wait_until,
)
from tests.simulation.nodes.world import World

_UPDATE = "UPDATE t SET n = 1 WHERE id = 1"


async def _create_table(world: World, primary: Process) -> None:
    """Create a table whose one row is on every node, and whose primary is on the given one."""
    await primary.sql(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT) CLUSTERED INTO 1 SHARDS "
        f"""WITH (number_of_replicas = {len(world.names) - 1}, "routing.allocation.include._name" = '{primary.name}')"""
    )
    await primary.sql("INSERT INTO t VALUES (1, 0)")
    await primary.sql('ALTER TABLE t RESET ("routing.allocation.include._name")')
    await wait_all_started(world)
    await trio.sleep(1)


def _speed_up(world: World) -> None:
    """Make the network and the disks so fast that a failover takes much less than a lease lasts."""
    world.network.delay_s, world.sync_s = (0.0002, 0.003), 0.004


def _list_followers(world: World) -> list[Process]:
    return [node for node in world.living if not node.cluster.is_master]


async def _check_reads(node: Process, *, version: int, table: str = "t") -> None:
    """Check that a node answers with the new value or an error, and has no lease under a state before ``version``."""
    if node.cluster.has_lease and node.cluster.state.version < version:
        raise Violation(f"{node.name} has a lease under an outdated state")
    for query in (f"SELECT max(n) FROM {table}", f"SELECT n FROM {table} WHERE id = 1"):
        with contextlib.suppress(CrateError):
            if (rows := await node.sql(query)) != [(1,)]:
                raise Violation(f"{node.name} answers {query} with {rows}")


async def _update_after_a_break(world: World, *, is_master: bool, is_primary: bool) -> None:
    _speed_up(world)
    follower, writer = _list_followers(world)
    lost = find_master(world) if is_master else follower
    await _create_table(world, lost if is_primary else writer)
    break_on_one_side(world, lost.name)
    await wait_until(lambda: lost.cluster.node_id not in writer.cluster.state.nodes)
    version = writer.cluster.state.version
    await writer.cluster.wait_lease()
    assert await writer.sql(_UPDATE) == 1
    await _check_reads(lost, version=version)


@pytest.mark.parametrize("is_primary", [True, False], ids=["primary", "replica"])
@pytest.mark.parametrize("is_master", [True, False], ids=["master", "follower"])
def test_a_node_that_has_not_noticed_a_break_returns_no_old_row(is_master: bool, is_primary: bool) -> None:
    run_scenario(partial(_update_after_a_break, is_master=is_master, is_primary=is_primary))


@pytest.mark.parametrize(
    ("mutant", "is_master"),
    [
        ("a closed connection is taken for the end of a lease", False),
        ("a new master ignores the leases of the old one", True),
        ("a primary acknowledges writes under a state that is not settled", False),
    ],
)
def test_an_early_promotion_is_detected(mutant: str, is_master: bool) -> None:
    with broken(mutant), pytest.raises(Violation):
        run_scenario(partial(_update_after_a_break, is_master=is_master, is_primary=True))


def test_a_new_master_waits_for_the_lease_of_a_node_that_the_old_one_has_removed() -> None:
    async def script(world: World) -> None:
        lost, writer = _list_followers(world)
        await _create_table(world, lost)
        break_on_one_side(world, lost.name)
        await wait_until(lambda: lost.cluster.node_id not in writer.cluster.state.nodes)
        version = writer.cluster.state.version
        await writer.cluster.step_down()
        assert lost.cluster.has_lease
        assert await writer.sql(_UPDATE) == 1
        await _check_reads(lost, version=version)

    run_scenario(script)


@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE t SET (number_of_replicas = 0)",
        "ALTER TABLE t REROUTE CANCEL SHARD 0 ON '{name}'",
        "ALTER CLUSTER SWAP TABLE t TO other",
    ],
)
def test_a_write_waits_for_a_node_that_has_missed_a_change_whose_statement_is_still_running(change: str) -> None:
    async def script(world: World) -> None:
        master, (lost, _) = find_master(world), _list_followers(world)
        await master.sql(
            "CREATE TABLE other (id INT PRIMARY KEY, n INT) CLUSTERED INTO 1 SHARDS "
            f"""WITH (number_of_replicas = 0, "routing.allocation.include._name" = '{master.name}')"""
        )
        await master.sql("INSERT INTO other VALUES (1, 0)")
        await _create_table(world, master)
        before = find_table(master, "t")
        isolate(world, lost.name)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(master.sql, change.format(name=lost.name))
            await wait_until(lambda: find_table(master, "t") != before)
            version = master.cluster.state.version
            assert await master.sql(_UPDATE) == 1
            await _check_reads(lost, version=version)

    run_scenario(script)


def test_the_first_row_of_a_partition_waits_for_a_node_that_does_not_know_the_partition() -> None:
    async def script(world: World) -> None:
        master, (lost, _) = find_master(world), _list_followers(world)
        await master.sql(
            "CREATE TABLE p (id INT PRIMARY KEY, n INT) PARTITIONED BY (id) CLUSTERED INTO 1 SHARDS "
            f"""WITH (number_of_replicas = 0, "routing.allocation.include._name" = '{master.name}')"""
        )
        isolate(world, lost.name)
        version = master.cluster.state.version + 1
        await master.sql("INSERT INTO p VALUES (1, 1)")
        await _check_reads(lost, version=version, table="p")

    run_scenario(script)


def test_a_node_that_has_missed_a_swap_acknowledges_no_write_to_the_old_table() -> None:
    async def script(world: World) -> None:
        _speed_up(world)
        master, (lost, _) = find_master(world), _list_followers(world)
        for name, node in (("t", lost), ("other", master)):
            await master.sql(
                f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT) CLUSTERED INTO 1 SHARDS "
                f"""WITH (number_of_replicas = 0, "routing.allocation.include._name" = '{node.name}')"""
            )
        isolate(world, lost.name)
        await master.sql("ALTER CLUSTER SWAP TABLE t TO other")
        assert lost.cluster.has_master
        with pytest.raises(CrateError):
            await lost.sql("INSERT INTO t VALUES (1, 1)")

    run_scenario(script)


def test_a_node_that_answers_checks_but_applies_no_state_loses_its_lease_before_a_change_is_acknowledged() -> None:
    async def script(world: World) -> None:
        master, (stuck, _) = find_master(world), _list_followers(world)
        with mock.patch.object(stuck.cluster._core, "_on_commit"):
            await master.sql("CREATE SCHEMA s")
            for _ in range(20):
                assert not stuck.cluster.has_lease
                await trio.sleep(0.1)
        assert stuck.cluster.node_id in master.cluster.state.nodes
        await master.sql("CREATE SCHEMA later")
        await wait_until(lambda: stuck.cluster.has_lease)
        assert {"s", "later"} <= set(stuck.cluster.state.schemas)

    run_scenario(script)


@pytest.mark.parametrize("is_master", [True, False], ids=["master", "follower"])
@pytest.mark.parametrize(("end", "pause_s_max"), [("stop", LEASE_S / 2), ("kill", LEASE_S + 0.5), ("freeze", 4.5)])
def test_writes_wait_no_longer_than_a_lost_primary_may_be_read(end: str, pause_s_max: float, is_master: bool) -> None:
    """A node that stops gives up its lease, and that of a frozen node has ended when it is removed."""

    async def script(world: World) -> None:
        _speed_up(world)
        follower, writer = _list_followers(world)
        lost = find_master(world) if is_master else follower
        await _create_table(world, lost)
        began = world.now()
        if end == "freeze":
            world.freezer.freeze(lost.name)
        else:
            if end == "stop":
                await lost.stop()
            world.crash(lost.name, is_power_cut=False)
        await wait_until(lambda: lost.cluster.node_id not in writer.cluster.state.nodes)
        assert await writer.sql(_UPDATE) == 1
        assert world.now() - began < pause_s_max

    run_scenario(script)
