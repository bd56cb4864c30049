"""Accounts on simulated nodes, with clients that transfer between them, and commits that are stopped halfway."""

from __future__ import annotations

from contextlib import asynccontextmanager
from unittest import mock

import trio

from cratepy.shards.transactions.commit import Committer
from cratepy.shards.transactions.participant import Participant
from tests.simulation.nodes.protocol_clients import PostgresClient, Refused
from tests.simulation.nodes.scenarios import find_master, find_table, wait_all_started, wait_members
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import World

ACCOUNTS = 8
TRANSFER = ("UPDATE a SET v = v - 1", "UPDATE b SET v = v + 1")


def run_bank(script, *, nodes=1, seed=1):
    """Call the script with the master of a cluster whose tables ``a`` and ``b`` have accounts with nothing in them."""

    async def start_and_run(world):
        for name in world.names:
            world.start(name)
        await wait_members(world, nodes)
        node = find_master(world)
        await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        for name in "ab":
            await node.sql(
                f"CREATE TABLE {name} (id INT PRIMARY KEY, v INT, spare INT, o OBJECT) CLUSTERED INTO 2 SHARDS"
            )
            await node.sql(f"INSERT INTO {name} (id, v) SELECT g, 0 FROM generate_series(1, {ACCOUNTS}) g")
        await wait_all_started(world)
        with trio.fail_after(300):
            await script(node)

    world = World(seed, nodes=nodes, make_process=ServingProcess)
    world.network.delay_s, world.sync_s = (0.001, 0.005), 0.004
    world.run(start_and_run)


async def begin(node, *statements):
    """Return a new client that has run the statements in a block."""
    client = PostgresClient(node)
    await client.log_in("crate")
    for statement in ("SET transactions = on", "BEGIN", *statements):
        await client.query(statement)
    return client


async def commit(client):
    """Return the SQLSTATE of a COMMIT, or None if it succeeds."""
    try:
        await client.query("COMMIT")
    except Refused as error:
        return str(error)[:5]
    return None


async def sum_up(node, *tables, column="v"):
    await node.sql(f"REFRESH TABLE {', '.join(tables)}")
    return [(await node.sql(f"SELECT coalesce(sum({column}), 0) FROM {table}"))[0][0] for table in tables]


def find_holder(node, table, shard=0):
    """Return the process with a shard's primary."""
    node_id = find_table(node, table).routing[shard].primary.node_id
    return next(process for process in node.world.living if process.cluster.node_id == node_id)


@asynccontextmanager
async def slow_commit(client, *, seconds=3.0, halfway=False):
    """Begin the block while a commit is prepared, or has written one shard. It goes on after a time, and succeeds."""
    owner, name = (Participant, "_apply") if halfway else (Committer, "_decide")
    step, calls, is_stopped = getattr(owner, name), [], trio.Event()

    async def delay(*arguments, **options):
        calls.append(name)
        if len(calls) == 1 + halfway:
            is_stopped.set()
            await trio.sleep(seconds)
        return await step(*arguments, **options)

    with mock.patch.object(owner, name, delay):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.query, "COMMIT")
            await is_stopped.wait()
            yield


@asynccontextmanager
async def transferring(node):
    """Run overlapping transfers, of which none may fail, during the block. Check the sums afterwards."""
    done, is_over = [], False

    async def transfer(number):
        client, chance = await begin(node, "COMMIT"), node.world.chance.stream(f"client {number}")
        while not is_over:
            await client.query("BEGIN")
            for statement in TRANSFER:
                for account in sorted(chance.sample(range(1, ACCOUNTS + 1), 2)):
                    condition = f"WHERE {chance.choice(('id', 'id + 0'))} = {account}"
                    if number % 2:
                        await client.query(f"SELECT v FROM {statement.split()[1]} {condition} FOR UPDATE")
                        await trio.sleep(0.04)
                    await client.query(f"{statement} {condition}")
                    await trio.sleep(0.04)
            await client.query("COMMIT")
            done.append(number)

    async with trio.open_nursery() as nursery:
        for number in range(4):
            nursery.start_soon(transfer, number)
        await trio.sleep(1)
        yield
        is_over = True
    assert await sum_up(node, "a", "b") == [-2 * len(done), 2 * len(done)]
