"""Rows that clients write while a restore runs are never lost with it, and a restored table takes rows."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.errors import RepositoryFailed, ShardUnavailable
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import DiskFilled
from cratepy.shards.snapshots.restoring import ShardFetcher
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scripts import fetch, run_script

WAIT = "WITH (wait_for_completion = true)"


async def make_snapshot(node: Process) -> None:
    await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
    await node.sql("CREATE TABLE t (id INT PRIMARY KEY, d INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS PARTITIONED BY (d)")
    await node.sql("CREATE TABLE plain (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
    await node.sql("INSERT INTO t VALUES (1, 1), (1, 2)")
    await node.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")


@contextmanager
def slow_second_partition(seconds: float, *, fails: bool) -> Iterator[None]:
    """Delay each attempt to restore partition 2 by this many seconds, and optionally make it fail."""
    receive = ShardFetcher._download

    async def delayed(fetcher: ShardFetcher, *arguments: Any) -> None:
        definition = fetcher._cluster.state.tables[arguments[-1].table_uuid].definition
        if definition.partition is not None and definition.partition.values == ("2",):
            await trio.sleep(seconds)
            if fails:
                raise RepositoryFailed("damaged")
        await receive(fetcher, *arguments)

    with mock.patch.object(ShardFetcher, "_download", delayed):
        yield


async def wait_for_restore(node: Process) -> str:
    """Return the state in which the only restore has ended."""
    state = await node.cluster.wait_for(lambda s: not any(one.is_running for one in s.restores.values()), timeout_s=200)
    (restore,) = state.restores.values()
    return restore.state


@pytest.mark.parametrize("fails", [True, False])
def test_a_write_to_a_restored_partition_waits_for_the_end_of_the_restore(fails: bool) -> None:
    async def script(*nodes: Process) -> None:
        first = nodes[0]
        await make_snapshot(first)
        await first.sql("DELETE FROM t WHERE d IN (1, 2)")
        with slow_second_partition(3, fails=fails):
            await first.sql("RESTORE SNAPSHOT r.s TABLE t PARTITION (d = 1), t PARTITION (d = 2)")
            await trio.sleep(2)
            async with trio.open_nursery() as nursery:
                for number, node in enumerate(nodes, 1):
                    nursery.start_soon(node.sql, f"INSERT INTO t VALUES ({number}0, 1)")
                    nursery.start_soon(node.sql, f"INSERT INTO t VALUES ({number}1, 1), ({number}2, 1)")
            assert await wait_for_restore(first) == ("FAILURE" if fails else "SUCCESS")
        for key in (10, 11, 12, 20, 21, 22):
            assert await fetch(first, f"SELECT id FROM t WHERE id = {key} AND d = 1") == [(key,)]
        assert await fetch(first, "SELECT id FROM t WHERE id = 1 AND d = 1") == ([] if fails else [(1,)])

    run_script(script, nodes=2)


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_a_new_partition_survives_the_restore_that_made_its_table(is_cancelled: bool) -> None:
    async def script(node: Process) -> None:
        await make_snapshot(node)
        await node.sql("DROP TABLE t")
        with slow_second_partition(3, fails=True):
            await node.sql("RESTORE SNAPSHOT r.s TABLE t")
            await node.sql("INSERT INTO t VALUES (1, 3)")
            if is_cancelled:
                await node.sql("DELETE FROM t WHERE d IN (1, 2)")
            assert await wait_for_restore(node) == "FAILURE"
        assert await fetch(node, "SELECT id FROM t WHERE id = 1 AND d = 3") == [(1,)]
        assert await fetch(node, "SELECT id FROM t WHERE id = 1 AND d = 1") == []

    run_script(script)


def test_a_table_of_an_unfinished_restore_is_neither_written_nor_swapped() -> None:
    async def script(node: Process) -> None:
        await make_snapshot(node)
        with slow_second_partition(100, fails=False):
            await node.sql("RESTORE SNAPSHOT r.s TABLES WITH (table_rename_replacement = 'old_$1')")
            await trio.sleep(2)
            with pytest.raises(ShardUnavailable, match="being restored"):
                await node.sql("ALTER CLUSTER SWAP TABLE old_plain TO plain WITH (drop_source = true)")
            with pytest.raises(ShardUnavailable, match="until its restore has ended"):
                await node.sql("INSERT INTO old_plain VALUES (1)")

    run_script(script)


def test_the_block_of_a_full_disk_is_not_restored_or_copied() -> None:
    async def script(node: Process) -> None:
        await make_snapshot(node)
        await node.cluster.submit(DiskFilled(node.cluster.node_id, "flood_stage"))
        # Earlier versions saved the block.
        with mock.patch.object(TableDefinition, "make_standalone", lambda definition: definition):
            await node.sql(f"CREATE SNAPSHOT r.full ALL {WAIT}")
        await node.sql("CREATE TABLE alike (LIKE plain INCLUDING ALL)")
        assert [table.definition.settings for table in node.cluster.state.tables.values()][-1] == {}
        await node.cluster.submit(DiskFilled(node.cluster.node_id, ""))
        await node.sql(
            "RESTORE SNAPSHOT r.full TABLES WITH (wait_for_completion = true, table_rename_replacement = 'old_$1')"
        )
        assert await node.sql("INSERT INTO old_plain VALUES (1)") == 1
        assert await node.sql("INSERT INTO old_t VALUES (2, 1), (2, 3)") == 2

    run_script(script)
