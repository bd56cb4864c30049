"""A node that is cut off answers or refuses statements within seconds of simulated time."""

from __future__ import annotations

import math
from unittest import mock

import pytest
import trio

from cratepy.errors import CrateError, NoMaster
from tests.named_limits import limits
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

KEY_READS = [f"SELECT id FROM t WHERE id = {key}" for key in range(6)]
OTHERS = [
    "SELECT count(*) FROM t",
    "SELECT max(id) FROM t",
    *(f"INSERT INTO t VALUES ({key})" for key in range(10, 16)),
    *(f"DELETE FROM t WHERE id = {key}" for key in range(6, 9)),
    "REFRESH TABLE t",
    "OPTIMIZE TABLE t",
    "SELECT nextval('s')",
    "CREATE TABLE other (id INT)",
]


@pytest.mark.parametrize("delay_s", [0, 12])
@pytest.mark.parametrize("is_master", [True, False])
def test_no_statement_waits_for_silent_nodes(is_master: bool, delay_s: float) -> None:
    """As with frozen processes, the connections never break by themselves."""
    ended: dict[str, tuple[float, CrateError | None]] = {}

    async def ask(world: World, node: Process, text: str) -> None:
        begun, failure = world.now(), None
        try:
            await node.sql(text)
        except CrateError as error:
            failure = error
        ended[text] = (world.now() - begun, failure)

    async def script(world: World) -> None:
        node = next(node for node in world.living if node.cluster.is_master is is_master)
        await node.sql("CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 1)")
        await node.sql("CREATE SEQUENCE s")
        await wait_all_started(world)
        await node.sql("INSERT INTO t VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8)")
        await node.sql("REFRESH TABLE t")
        isolate(world, node.name)
        await trio.sleep(delay_s)
        async with trio.open_nursery() as nursery:
            for text in (*KEY_READS, *OTHERS):
                nursery.start_soon(ask, world, node, text)
        world.cut({})
        await wait_members(world, 3)
        await wait_all_started(world)
        assert await node.sql(KEY_READS[0]) == [(0,)]

    with mock.patch.object(limits, "TRANSPORT_SILENCE_S", math.inf):
        run_scenario(script)
    # A change that was sent at the moment of the cut waits a little longer to learn its outcome, and so does a query
    # that has to see it.
    slow = [
        (text, seconds) for text, (seconds, _) in ended.items() if seconds > (5 if delay_s or text in KEY_READS else 8)
    ]
    assert not slow, str(slow)
    if delay_s:
        assert all(isinstance(ended[text][1], NoMaster) for text in KEY_READS)


def test_local_primaries_answer_by_key_without_a_master_if_the_setting_allows_it() -> None:
    async def script(world: World) -> None:
        node = world.living[0]
        await node.sql("SET GLOBAL cluster.no_master_block = 'write'")
        await node.sql("CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 2)")
        await wait_all_started(world)
        await node.sql("INSERT INTO t VALUES (0)")
        primary = find_table(node, "t").routing[0].copies[0]
        node = next(node for node in world.living if node.cluster.node_id == primary.node_id)
        isolate(world, node.name)
        await wait_until(lambda: node.cluster.is_cut_off)
        assert await node.sql(KEY_READS[0]) == [(0,)]

    run_scenario(script)


@pytest.mark.parametrize("text", ["UPDATE t SET n = 2 WHERE id = 1", "DELETE FROM t WHERE id = 1"])
def test_a_demoted_primary_does_not_say_that_a_newer_row_is_missing(text: str) -> None:
    """A write that changes nothing needs no replica, so only the lease can stop it."""

    async def script(world: World) -> None:
        node = world.living[0]
        await node.sql(
            "CREATE TABLE t (id INT PRIMARY KEY, n INT) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 2)"
        )
        await wait_all_started(world)
        primary = find_table(node, "t").routing[0].copies[0]
        demoted = next(node for node in world.living if node.cluster.node_id == primary.node_id)
        other = next(node for node in world.living if node is not demoted)
        isolate(world, demoted.name)
        await wait_until(lambda: other.cluster.has_master and len(other.cluster.state.nodes) == 2)
        await other.sql("INSERT INTO t VALUES (1, 1)")
        # A node has a master and an old state after it was frozen, and for a moment when it joins again.
        with mock.patch.object(type(demoted.cluster), "has_master", True), pytest.raises(CrateError):
            await demoted.sql(text)

    run_scenario(script)
