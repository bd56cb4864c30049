"""Tests idle shard copies on whole simulated nodes, and reads that arrive while shards are being opened."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from cratepy.errors import ShardUnavailable
from cratepy.storage.store import ShardStore
from tests.named_limits import limits
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started, wait_members, wait_until
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World


async def _wait_all_idle(world: World) -> None:
    await wait_all_started(world)
    await wait_until(lambda: not any(node.statements.store.active_shards() for node in world.living))


def test_idle_copies_are_counted_snapshotted_promoted_recovered_and_written() -> None:
    async def script(world: World) -> None:
        master = find_master(world)
        await master.sql("CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 1)")
        await master.sql("INSERT INTO t VALUES " + ", ".join(f"({n})" for n in range(12)))
        await _wait_all_idle(world)
        await master.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        await master.sql("CREATE SNAPSHOT r.s ALL WITH (wait_for_completion = true)")
        await master.sql("REFRESH TABLE t")
        assert await fetch(master, "SELECT count(*) FROM t") == [(12,)]
        assert not any(node.statements.store.active_shards() for node in world.living)

        first, second = (node.name for node in world.living if node is not master)
        world.crash(first, is_power_cut=True)
        await wait_members(world, 2)
        await master.sql('ALTER TABLE t SET ("unassigned.node_left.delayed_timeout" = 0)')
        await _wait_all_idle(world)
        await master.sql("INSERT INTO t VALUES " + ", ".join(f"({n})" for n in range(12, 24)))
        world.start(first)
        await wait_members(world, 3)
        world.crash(second, is_power_cut=True)
        await wait_members(world, 2)
        for n in range(24):
            assert await fetch(master, f"SELECT id FROM t WHERE id = {n}") == [(n,)]

    run_scenario(script)


@pytest.mark.parametrize("query", ["SELECT count(*) FROM t", "SELECT id FROM t WHERE id = 1"])
def test_a_read_after_a_restart_waits_for_a_shard_that_is_slow_to_open(query: str) -> None:
    async def script(world: World) -> None:
        (name,) = world.names
        await world.processes[name].sql("CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
        await world.processes[name].sql("INSERT INTO t VALUES (1)")
        open_shard: Callable[..., object] = ShardStore.open_shard

        def open_slowly(*arguments: Any, **options: Any) -> object:
            world.threads.sleep(1.5 * limits.SHARDS_OPENING_WAIT_S)
            return open_shard(*arguments, **options)

        world.crash(name, is_power_cut=False)
        with mock.patch.object(ShardStore, "open_shard", open_slowly):
            world.start(name)
            await wait_until(lambda: world.processes[name].is_ready)
            with pytest.raises(ShardUnavailable, match="still being opened"):
                await world.processes[name].sql(query)
            assert await fetch(world.processes[name], query) == [(1,)]

    run_scenario(script, nodes=1)
