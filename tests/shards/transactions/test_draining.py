"""Tests that short transactions outlast the replacement of their shards, and that idle ones do not prevent it."""

import pytest
import trio

from cratepy.model.cluster.commands import CopyMove, MoveCopies
from cratepy.shards.transactions.draining import REBALANCE_WAIT_S
from tests import effort
from tests.shards.transactions.bank import TRANSFER, begin, commit, run_bank, sum_up, transferring
from tests.simulation.nodes.scenarios import find_table, wait_until


async def resize(node):
    await node.sql("ALTER TABLE b SET (number_of_shards = 4)")


async def rewrite(node):
    await node.sql("ALTER TABLE b ALTER COLUMN spare TYPE TEXT")


async def constrain(node):
    await node.sql("ALTER TABLE b ADD CONSTRAINT positive CHECK (v >= 0)")


async def relocate(node):
    """Move all four primaries at once, so that their drains meet."""
    await node.sql("SET GLOBAL cluster.routing.rebalance.enable = 'none'")
    moved = [(name, routing) for name in "ab" for routing in find_table(node, name).routing]
    for name, routing in moved:
        (free,) = set(node.cluster.state.nodes) - {copy.node_id for copy in routing.copies}
        source = routing.primary.node_id
        await node.sql(f"ALTER TABLE {name} REROUTE MOVE SHARD {routing.shard} FROM '{source}' TO '{free}'")
    await wait_until(
        lambda: all(find_table(node, name).routing[old.shard].primary_term > old.primary_term for name, old in moved)
    )


@pytest.mark.parametrize("change", [resize, rewrite, constrain, relocate])
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=20))
def test_short_transactions_are_not_rolled_back(change, seed):
    async def script(node):
        async with transferring(node):
            await change(node)

    run_bank(script, nodes=3, seed=seed)


@pytest.mark.parametrize("change", [resize, rewrite, constrain, relocate])
def test_an_idle_block_is_rolled_back(change):
    async def script(node):
        client = await begin(node, *TRANSFER)
        await change(node)
        assert await node.sql("UPDATE a SET v = v + 5 WHERE id = 1") == 1
        assert await commit(client) == "40001"
        assert await sum_up(node, "a", "b") == [5, 0]

    run_bank(script, nodes=3 if change is relocate else 1)


@pytest.mark.parametrize(("idle_s", "outcome"), [(20, None), (REBALANCE_WAIT_S + 20, "40001")])
def test_a_move_for_balance_waits_longer_and_holds_nobody_back(idle_s, outcome):
    async def script(node):
        await node.sql("SET GLOBAL cluster.routing.rebalance.enable = 'none'")
        client, table = await begin(node, "UPDATE b SET v = 1"), find_table(node, "b")
        routing = table.routing[0]
        (free,) = set(node.cluster.state.nodes) - {copy.node_id for copy in routing.copies}
        await node.cluster.submit(
            MoveCopies((CopyMove(table.definition.uuid, 0, routing.primary.allocation_id, free),))
        )
        await trio.sleep(2)
        with trio.fail_after(1):
            assert await commit(await begin(node, "INSERT INTO b (id) SELECT generate_series(11, 30)")) is None
        await trio.sleep(idle_s)
        assert await commit(client) == outcome
        await wait_until(lambda: find_table(node, "b").routing[0].primary.node_id == free)

    run_bank(script, nodes=3)


def test_a_move_for_balance_that_is_cancelled_holds_nobody_back():
    async def script(node):
        await node.sql("SET GLOBAL cluster.routing.rebalance.enable = 'none'")
        client, table = await begin(node, "UPDATE b SET v = 1"), find_table(node, "b")
        routing = table.routing[0]
        (free,) = set(node.cluster.state.nodes) - {copy.node_id for copy in routing.copies}
        await node.cluster.submit(
            MoveCopies((CopyMove(table.definition.uuid, 0, routing.primary.allocation_id, free),))
        )
        await trio.sleep(2)
        await node.sql(f"ALTER TABLE b REROUTE CANCEL SHARD 0 ON '{free}'")
        await trio.sleep(1)
        with trio.fail_after(1):
            assert await commit(await begin(node, "INSERT INTO b (id) SELECT generate_series(11, 30)")) is None
        assert await commit(client) is None

    run_bank(script, nodes=3)
