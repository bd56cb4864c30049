"""Tests that a handler node without a copy of a table plans with the statistics of the node that has one."""

from __future__ import annotations

import re
from typing import Any
from unittest import mock

import trio

from cratepy.cluster.transport.transport import Transport
from cratepy.protocols.node.capabilities import Capability
from tests.named_limits import limits
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started, wait_until
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World

ROWS = 200


async def _create_table(world: World) -> tuple[Any, Any]:
    """Create a table of one shard with the numbers below ``ROWS``, and return the node that has it and another one."""
    master = find_master(world)
    await master.sql("CREATE TABLE t (a INT, b INT, c INT) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
    await wait_all_started(world)
    (holder,) = (node for node in world.living if node.statements.store.active_shards())
    handler = next(node for node in world.living if node is not holder)
    await handler.sql("INSERT INTO t VALUES " + ", ".join(f"({n}, {n}, {n})" for n in range(ROWS)))
    await handler.sql("REFRESH TABLE t")
    await wait_until(lambda: ROWS in handler.statements.row_counts.rows.values())
    return holder, handler


async def _estimate_rows(node: Any, condition: str) -> int:
    ((plan,),) = await fetch(node, f"EXPLAIN (COSTS true) SELECT * FROM t WHERE {condition}")
    return int(re.findall(r"rows=(\d+)", plan)[0])


def test_the_first_plan_has_the_statistics_of_another_node_and_later_plans_have_newer_ones() -> None:
    async def script(world: World) -> None:
        holder, handler = await _create_table(world)
        assert await _estimate_rows(handler, "a < 20") == await _estimate_rows(holder, "a < 20") == 20
        await handler.sql("INSERT INTO t VALUES (2000, 0, 0)")
        await handler.sql("REFRESH TABLE t")
        with mock.patch.object(limits, "REMOTE_STATISTICS_AGE_S", 0):
            assert await _estimate_rows(handler, "a <= 20") == 21
        await trio.sleep(2 * limits.REMOTE_STATISTICS_DELAY_S)
        assert await _estimate_rows(handler, "a < 21") == 2

    run_scenario(script)


def test_an_idle_shard_is_not_woken_for_the_statistics_of_another_node() -> None:
    async def script(world: World) -> None:
        holder, handler = await _create_table(world)
        await wait_until(lambda: not holder.statements.store.active_shards())
        assert await _estimate_rows(handler, "a < 20") > 20
        await trio.sleep(2 * limits.REMOTE_STATISTICS_DELAY_S)
        assert not holder.statements.store.active_shards()
        # This statement opens the shard itself, and the second request finds it open.
        assert await fetch(handler, "SELECT a FROM t WHERE b = 1") == [(1,)]
        await trio.sleep(2 * limits.REMOTE_STATISTICS_DELAY_S)
        assert await _estimate_rows(handler, "b < 20") == 20

    run_scenario(script)


def test_a_node_of_an_earlier_version_is_not_asked() -> None:
    async def script(world: World) -> None:
        _, handler = await _create_table(world)
        with mock.patch.object(Transport, "message_version", return_value=Capability.COLUMN_STATISTICS - 1):
            assert await _estimate_rows(handler, "a < 20") > 20
        assert await _estimate_rows(handler, "b < 20") == 20

    run_scenario(script)
