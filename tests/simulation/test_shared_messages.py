"""Tests that a node's loss in the middle of writes to several of its shards neither loses nor repeats a row."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from cratepy import limits
from cratepy.errors import DuplicateKey
from tests import effort
from tests.simulation.nodes.mutants import broken
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.world import World


async def _lose_a_node_during_inserts(world: World, *, rows: int) -> None:
    """Keep three inserts in flight, and cut the power of a node at a moment that the seed chooses."""
    handler = find_master(world)
    await handler.sql("CREATE TABLE t (id INTEGER PRIMARY KEY) CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 1)")
    await wait_all_started(world)
    # A replica that was just made from files cannot tell whether it has a write of about that age.
    await trio.sleep(2 * limits.WRITE_REPEAT_MARGIN_S)
    keys: list[int] = []

    async def insert() -> None:
        while len(world.living) == len(world.names):
            new = range(len(keys), len(keys) + rows)
            keys.extend(new)
            assert await handler.sql("INSERT INTO t VALUES " + ", ".join(f"({key})" for key in new)) == rows

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(insert)
        await trio.sleep(world.chance.stream("moment").uniform(4, 8) * (world.network.delay_s[1] + world.sync_s))
        world.crash(next(node.name for node in world.living if node is not handler), is_power_cut=True)
    await handler.sql("REFRESH TABLE t")
    assert await handler.sql("SELECT id FROM t ORDER BY id") == [(key,) for key in keys]


@pytest.mark.parametrize("rows", [12, 90])
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=12))
def test_inserts_survive_the_loss_of_a_node(seed: int, rows: int) -> None:
    run_scenario(partial(_lose_a_node_during_inserts, rows=rows), seed=seed)


@pytest.mark.long
def test_a_retry_under_a_new_id_is_detected() -> None:
    def run_seeds() -> None:
        for seed in range(12):
            run_scenario(partial(_lose_a_node_during_inserts, rows=12), seed=seed)

    with broken("a batch that shared a message is retried under a new id"), pytest.raises(ExceptionGroup) as raised:
        run_seeds()
    assert raised.group_contains(DuplicateKey)
