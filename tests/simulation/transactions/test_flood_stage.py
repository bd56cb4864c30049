"""Tests that a disk above the flood stage stops only the writes that would add rows to it."""

from __future__ import annotations

import pytest
import trio

from cratepy import limits
from cratepy.model.catalog.names import COMMIT_TABLE
from cratepy.model.cluster.commands import DiskFilled
from tests.simulation.nodes.history import wait_until_complete
from tests.simulation.nodes.protocol_clients import PostgresClient, Refused
from tests.simulation.nodes.scenarios import wait_members, wait_until
from tests.simulation.nodes.world import World
from tests.simulation.transactions.bank import Bank
from tests.transfers.workload import list_setup

PINNED = "number_of_replicas = 0, \"routing.allocation.exclude._name\" = '{}'"


def play(script, *, nodes):
    """Run a script once the commit table exists. The bank audits its own tables afterwards."""
    bank = Bank(World(0, nodes=nodes))

    async def run():
        await bank.touch_accounts()
        await bank.settle()
        await script(bank)
        for name in bank.world.names:
            await set_disk(bank, name, "")

    bank.run(list_setup(shards=(2, 2), settings="number_of_replicas = 0"), run)


async def set_disk(bank, name, level):
    process = bank.world.processes[name]
    free_bytes = limits.MIB if level else 1024 * limits.GIB
    process.disk.space = lambda _path: (free_bytes, 1024 * limits.GIB)
    await process.cluster.submit(DiskFilled(process.cluster.node_id, level))


async def connect(bank, name, profile="postgres"):
    client = PostgresClient(bank.world.processes[name])
    await client.log_in("crate")
    await client.query(f"SET profile = '{profile}'")
    return client


def count_started_copies(bank):
    table = bank.world.living[0].cluster.state.table(COMMIT_TABLE)
    return sum(copy.state == "started" for copy in table.routing[0].copies)


@pytest.mark.parametrize("has_primary", [True, False])
def test_tables_on_other_disks_keep_committing_beside_a_completely_full_one(has_primary):
    async def script(bank):
        full = next(name for name in bank.world.names if (name == bank.find_commit_node()) == has_primary)
        client = await connect(bank, next(name for name in bank.world.names if name != full))
        await client.query(f"CREATE TABLE a (id INT PRIMARY KEY) CLUSTERED INTO 4 SHARDS WITH ({PINNED.format(full)})")
        await wait_until_complete(bank.world)
        await set_disk(bank, full, "flood_stage")
        await client.query("INSERT INTO a SELECT * FROM generate_series(1, 20)")
        assert bank.find_commit_node() != full
        bank.full_disks[full] = ("create", "append", "reserve", "write")
        for first in range(21, 101, 20):
            await client.query(f"INSERT INTO a SELECT * FROM generate_series({first}, {first + 19})")
            await trio.sleep(1)
        assert (await client.query("DELETE FROM a")).tag == "DELETE 100"

    play(script, nodes=3)


@pytest.mark.parametrize("position", [0, 1])
def test_a_failover_promotes_the_replica_that_has_space(position):
    async def script(bank):
        lost = bank.find_commit_node()
        replicas = [name for name in bank.world.names if name != lost]
        await set_disk(bank, replicas.pop(position), "flood_stage")
        bank.world.crash(lost, is_power_cut=False)
        await wait_until(lambda: bank.find_commit_node() not in (lost, None))
        assert [bank.find_commit_node()] == replicas
        bank.world.start(lost)
        await wait_members(bank.world, 3)

    play(script, nodes=3)


def test_disks_that_fill_one_after_the_other_leave_the_commit_table_two_copies():
    async def script(bank):
        first = bank.find_commit_node()
        await set_disk(bank, first, "flood_stage")
        await wait_until(lambda: bank.find_commit_node() != first)
        await trio.sleep(5)
        await set_disk(bank, second := bank.find_commit_node(), "flood_stage")
        await trio.sleep(5)
        assert (bank.find_commit_node(), count_started_copies(bank)) == (second, 2)
        for name in (first, second):
            await set_disk(bank, name, "")
        await wait_until(lambda: count_started_copies(bank) == 3)

    play(script, nodes=3)


@pytest.mark.parametrize("statement", ["DELETE FROM parent", "TRUNCATE parent CASCADE"])
def test_a_cascade_frees_a_blocked_disk(statement):
    async def script(bank):
        client, other = await connect(bank, "n0"), await connect(bank, "n0", "crate")
        await client.query("CREATE TABLE parent (id INT PRIMARY KEY)")
        await client.query("CREATE TABLE child (id INT PRIMARY KEY REFERENCES parent ON DELETE CASCADE)")
        for table in ("parent", "child"):
            await client.query(f"INSERT INTO {table} SELECT * FROM generate_series(1, 20)")
        await set_disk(bank, "n0", "flood_stage")
        schema = (await client.query("SELECT current_schema")).rows[0][0]
        for session, state in ((client, "53100"), (other, "42809")):
            with pytest.raises(Refused, match=f"^{state} .*allow INSERT operations$"):
                await session.query(f"INSERT INTO {schema}.parent VALUES (0)")
        await client.query(statement)
        assert (await client.query("SELECT id FROM parent UNION ALL SELECT id FROM child")).rows == []

    play(script, nodes=1)
