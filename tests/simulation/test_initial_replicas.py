"""The first rows of a table or partition are as safe as later ones, although its replicas start after its primaries."""

import errno
from contextlib import suppress
from random import Random

import pytest
import trio

from cratepy.cluster.allocation.shard_copies import list_initial_replicas
from cratepy.errors import OutcomeUnknown
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.scripts import fetch

TABLE = "CREATE TABLE t (day INT, id INT, PRIMARY KEY (day, id)) PARTITIONED BY (day) CLUSTERED INTO 1 SHARDS"


def find_routing(node):
    return next((table.routing[0] for table in node.cluster.state.tables.values() if table.routing), None)


def find_holder(node):
    """Return the name of the node that has, or is creating, the primary of the only partition."""
    routing = find_routing(node)
    return routing and node.cluster.state.nodes[routing.copies[0].node_id].name


async def create_table(world, client, replicas):
    await client.sql(
        f"""{TABLE} WITH (number_of_replicas = {replicas}, "routing.allocation.exclude._name" = '{client.name}')"""
    )
    await wait_all_started(world)


@pytest.mark.parametrize(("seed", "replicas"), [(1, 1), (2, "'0-1'"), (3, 2), (4, 1)])
def test_the_first_row_survives_the_loss_of_its_primary_right_after_the_acknowledgement(seed, replicas):
    async def script(world):
        client = world.living[0]
        await create_table(world, client, replicas)
        await client.sql("INSERT INTO t VALUES (1, 1)")
        world.crash(find_holder(client), is_power_cut=True)
        await trio.sleep(15)
        await client.sql("INSERT INTO t VALUES (1, 2)")
        assert sorted(await fetch(client, "SELECT id FROM t WHERE day = 1 AND id IN (1, 2)")) == [(1,), (2,)]

    run_scenario(script, seed=seed, nodes=4)


@pytest.mark.parametrize("seed", range(12))
def test_a_new_partition_takes_writes_whenever_its_first_primary_is_lost(seed):
    async def script(world):
        client = find_master(world)
        await create_table(world, client, 1)
        acknowledged = []

        async def write():
            for number in range(8):
                with suppress(OutcomeUnknown):
                    await client.sql(f"INSERT INTO t VALUES (1, {number})")
                    acknowledged.append((number,))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            while not find_holder(client):  # noqa: ASYNC110 - nodes announce nothing to the test
                await trio.sleep(0.001)
            await trio.sleep(Random(seed).uniform(0, 0.1))
            world.crash(find_holder(client), is_power_cut=bool(seed % 2))
        await client.sql("REFRESH TABLE t")
        assert len(acknowledged) >= 7
        assert set(acknowledged) <= set(await fetch(client, "SELECT id FROM t"))

    run_scenario(script, seed=seed)


def test_an_unreachable_initial_replica_neither_blocks_writes_nor_becomes_the_primary_without_them():
    async def script(world):
        master = find_master(world)
        first, second = (name for name in world.names if name != master.name)
        await create_table(world, master, 1)
        world.cut({(first, second): None, (second, first): None})
        await master.sql("INSERT INTO t VALUES (1, 1)")
        holder = find_holder(master)
        world.crash(holder, is_power_cut=False)
        world.cut({})
        await trio.sleep(15)
        assert find_routing(master).copies[0].node_id is None
        world.start(holder)
        await trio.sleep(15)
        assert await fetch(master, "SELECT id FROM t WHERE day = 1 AND id = 1") == [(1,)]

    run_scenario(script)


def test_an_initial_replica_on_a_full_disk_does_not_block_the_first_write():
    async def script(world):
        master = find_master(world)
        await create_table(world, master, 1)

        def refuse_replica(call, path):
            routing = find_routing(master)
            if call == "create" and routing and routing.copies[1].allocation_id in path.strip("/").split("/"):
                raise OSError(errno.ENOSPC, "No space left on device")

        for node in world.living:
            node.disk.watcher = refuse_replica
        await master.sql("INSERT INTO t VALUES (1, 1)")
        assert find_routing(master).copies[1].failed_attempts
        assert not list_initial_replicas(find_routing(master))

    run_scenario(script)


def test_an_operator_can_promote_an_initial_replica_that_restarted_when_its_primary_was_lost():
    async def script(world):
        master = find_master(world)
        await create_table(world, master, 1)
        await master.sql("INSERT INTO t VALUES (1, 1)")
        (replica,) = list_initial_replicas(find_routing(master))
        survivor = master.cluster.state.nodes[replica.node_id].name
        world.crash(find_holder(master), is_power_cut=True)
        world.crash(survivor, is_power_cut=True)
        world.start(survivor)
        await trio.sleep(20)
        await master.sql(
            f"ALTER TABLE t PARTITION (day = 1) REROUTE PROMOTE REPLICA SHARD 0 ON '{survivor}' "
            "WITH (accept_data_loss = true)"
        )
        assert await fetch(master, "SELECT id FROM t WHERE day = 1 AND id = 1") == [(1,)]

    run_scenario(script)
