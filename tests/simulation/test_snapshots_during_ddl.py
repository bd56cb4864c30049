"""Tests that a snapshot that reports SUCCESS has everything that existed when it began, under the names
of that moment.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from unittest import mock

import pytest
import trio

from cratepy.errors import StaleRouting
from cratepy.model.cluster.snapshots import RunningSnapshot
from cratepy.shards.snapshots.sending import SendShard, ShardSender
from cratepy.storage.maintenance.maintainer import ShardMaintainer
from cratepy.storage.manifest import Manifest
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scripts import fetch, lagging, run_script

RESTORE = "RESTORE SNAPSHOT r.s TABLES WITH (wait_for_completion = true, table_rename_replacement = 'old_$1')"


async def create_tables(node: Process, settings: str = "") -> None:
    await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
    for name in ("a", "b", "slow"):
        await node.sql(f"CREATE TABLE {name} (id INT PRIMARY KEY, v TEXT) CLUSTERED INTO 1 SHARDS {settings}")
        await node.sql(f"INSERT INTO {name} VALUES (1, '{name}')")
    await node.sql(
        f"CREATE TABLE p (id INT PRIMARY KEY, d INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS PARTITIONED BY (d) {settings}"
    )
    await node.sql("INSERT INTO p VALUES (1, 1), (1, 2)")


@asynccontextmanager
async def during_snapshot(node: Process, *, held: set[str]) -> AsyncIterator[None]:
    """Run the block while a snapshot has sent all shards except those of the ``held`` tables."""
    may_send, send = trio.Event(), ShardSender._send
    uuids = {uuid for uuid, table in node.cluster.state.tables.items() if table.definition.name.name in held}

    async def delayed(sender: ShardSender, request: SendShard) -> Manifest:
        if request.table_uuid in uuids:
            await may_send.wait()
        return await send(sender, request)

    with mock.patch.object(ShardSender, "_send", delayed):
        await node.sql("CREATE SNAPSHOT r.s ALL")
        await trio.sleep(3)
        yield
        await trio.sleep(1)
        may_send.set()


async def wait_for_snapshot(node: Process) -> RunningSnapshot:
    state = await node.cluster.wait_for(
        lambda s: not any(one.is_running for one in s.snapshots.values()), timeout_s=200
    )
    (snapshot,) = state.snapshots.values()
    return snapshot


@pytest.mark.parametrize(
    "statements",
    [
        ("DROP TABLE a", "DELETE FROM p WHERE d = 1"),
        ("DROP TABLE p", "ALTER CLUSTER SWAP TABLE a TO b WITH (drop_source = true)"),
        ("ALTER TABLE a RENAME TO c", "ALTER TABLE p RENAME TO a", "ALTER TABLE b ADD COLUMN w INT"),
        ("ALTER TABLE a SET (number_of_shards = 2) WITH (timeout = '3s')",),
    ],
)
def test_tables_whose_shards_were_sent_are_restored_whatever_happened_to_them(statements: tuple[str, ...]) -> None:
    async def script(node: Process) -> None:
        await create_tables(node)
        async with during_snapshot(node, held={"slow"}):
            for statement in statements:
                await node.sql(statement)
        assert (await wait_for_snapshot(node)).state == "SUCCESS"
        await node.sql(RESTORE)
        for name in ("a", "b"):
            assert await fetch(node, f"SELECT v FROM old_{name} WHERE id = 1") == [(name,)]
        for day in (1, 2):
            assert await fetch(node, f"SELECT id FROM old_p WHERE id = 1 AND d = {day}") == [(1,)]

    run_script(script)


@pytest.mark.parametrize(
    ("statement", "failure"),
    [
        ("DROP TABLE a", "[doc.a]: dropped"),
        ("DELETE FROM p WHERE d = 1", "[doc.p][partition 04132]: dropped"),
        ("ALTER TABLE a DROP COLUMN v", "[doc.a]: column v was dropped"),
    ],
)
def test_a_snapshot_is_partial_if_something_was_dropped_before_it_was_sent(statement: str, failure: str) -> None:
    async def script(node: Process) -> None:
        await create_tables(node)
        async with during_snapshot(node, held={"a", "p"}):
            await node.sql(statement)
        snapshot = await wait_for_snapshot(node)
        assert snapshot.state == "PARTIAL"
        assert snapshot.reason.startswith(failure)
        await node.sql(RESTORE)
        assert await fetch(node, "SELECT v FROM old_b WHERE id = 1") == [("b",)]

    run_script(script)


def test_a_rollup_that_follows_a_widened_column_has_lost_nothing() -> None:
    async def script(node: Process) -> None:
        await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        await node.sql("CREATE TABLE t (time TIMESTAMPTZ) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")
        await node.sql("INSERT INTO t (time, x) VALUES (0, 1)")
        await node.sql(
            "CREATE MATERIALIZED VIEW daily AS SELECT date_trunc('day', time) AS day, sum(x) AS total FROM t GROUP BY 1"
        )
        await node.sql("INSERT INTO t (time, x) VALUES (1, 0.5)")
        async with during_snapshot(node, held={"t"}):
            await node.sql("REFRESH MATERIALIZED VIEW daily")
        assert (await wait_for_snapshot(node)).state == "SUCCESS"
        await node.sql("DROP TABLE t CASCADE")
        await node.sql("RESTORE SNAPSHOT r.s TABLES WITH (wait_for_completion = true)")
        assert await fetch(node, "SELECT total FROM daily") == [(1.5,)]

    run_script(script)


def test_a_dropped_column_is_reported_after_a_restart() -> None:
    async def script(node: Process) -> None:
        await create_tables(node)
        async with during_snapshot(node, held={"a"}):
            await node.sql("ALTER TABLE a DROP COLUMN v")
            node.world.crash(node.name, is_power_cut=False)
        await trio.sleep(1)
        node.world.start(node.name)
        await trio.sleep(20)
        snapshot = await wait_for_snapshot(node.world.living[0])
        assert (snapshot.state, snapshot.reason) == (
            "PARTIAL",
            "[doc.a]: column v was dropped while the snapshot was made",
        )

    run_script(script)


def test_the_next_master_knows_what_was_dropped_and_renamed() -> None:
    async def script(*nodes: Process) -> None:
        node, _, master = sorted(nodes, key=lambda node: node.cluster.is_master)
        await create_tables(node, "WITH (number_of_replicas = 1)")
        await trio.sleep(3)
        async with during_snapshot(node, held={"slow"}):
            await node.sql("DROP TABLE a")
            await node.sql("ALTER TABLE b RENAME TO c")
            master.world.crash(master.name, is_power_cut=False)
        snapshot = await wait_for_snapshot(node)
        assert (snapshot.state, snapshot.reason) == ("PARTIAL", "[doc.a]: dropped before the snapshot had its rows")
        await node.sql(RESTORE)
        assert await fetch(node, "SELECT v FROM old_b WHERE id = 1") == [("b",)]

    run_script(script, nodes=3)


@pytest.mark.parametrize("tables", ["ALL", "TABLE p"])
def test_a_snapshot_has_partitions_that_its_handler_node_does_not_know_yet(tables: str) -> None:
    async def script(*nodes: Process) -> None:
        handler, master = sorted(nodes, key=lambda node: node.cluster.is_master)
        await create_tables(master, f"WITH (\"routing.allocation.require._name\" = '{master.name}')")
        await trio.sleep(1)
        async with trio.open_nursery() as nursery:
            with lagging(handler):
                await master.sql("INSERT INTO p VALUES (1, 3)")
                nursery.start_soon(handler.sql, f"CREATE SNAPSHOT r.s {tables}")
                await trio.sleep(2)
        assert (await wait_for_snapshot(master)).state == "SUCCESS"
        await master.sql(RESTORE)
        assert await fetch(master, "SELECT id FROM old_p WHERE id = 1 AND d = 3") == [(1,)]

    run_script(script, nodes=2)


def test_demoting_a_primary_during_its_upload_does_not_stop_its_node() -> None:
    refusals = [StaleRouting("the shard is not the primary any more")]
    hold = ShardMaintainer.pin_files

    def hold_after_refusals(maintainer: ShardMaintainer) -> Manifest:
        if refusals:
            raise refusals.pop()
        return hold(maintainer)

    async def script(node: Process) -> None:
        await create_tables(node, "WITH (number_of_replicas = 0)")
        with mock.patch.object(ShardMaintainer, "pin_files", hold_after_refusals):
            await node.sql("CREATE SNAPSHOT r.s ALL")
            assert (await wait_for_snapshot(node)).state == "SUCCESS"
        assert not refusals

    run_script(script)


@pytest.mark.parametrize(("statement", "remaining"), [("VERIFY SNAPSHOT r.s", [("s",)]), ("DROP SNAPSHOT r.s", [])])
def test_a_node_that_has_not_heard_of_the_end_of_a_snapshot_treats_it_as_ended(statement, remaining):
    async def script(*nodes: Process) -> None:
        master = next(node for node in nodes if node.cluster.is_master)
        late = next(node for node in nodes if node is not master)
        await create_tables(master)
        async with trio.open_nursery() as nursery:
            with ExitStack() as lag:
                async with during_snapshot(master, held={"slow"}):
                    lag.enter_context(lagging(late))
                assert (await wait_for_snapshot(master)).state == "SUCCESS"
                nursery.start_soon(late.sql, statement)
                await trio.sleep(1)
        assert await fetch(master, "SELECT name FROM sys.snapshots") == remaining

    run_script(script, nodes=3)
