"""Tests that what a client has read survives a power cut: a read by key waits until the change it sees is durable."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from cratepy.types.data_types import TEXT
from tests.execution.writes.changing import by_key, delete, fill, update
from tests.execution.writes.fakes import NoSync, context, literal, open_cluster, table, values_plan


async def start_and_settle(nursery: trio.Nursery, work: Callable[[], Awaitable[Any]], ended: list[Any]) -> None:
    """Start the work, and wait until it can make no more progress without the disk."""

    async def run() -> None:
        ended.append(await work())

    nursery.start_soon(run)
    await trio.testing.wait_all_tasks_blocked(0.02)


@asynccontextmanager
async def syncs_blocked(disk: NoSync) -> AsyncIterator[None]:
    """Block all syncs for the duration of the block."""
    disk.may_sync.clear()
    try:
        yield
    finally:
        disk.may_sync.set()


@pytest.mark.parametrize("reader", [0, 1], ids=["where the shard is", "on another node"])
@pytest.mark.parametrize("change", ["insert", "update", "delete"])
def test_a_read_by_key_waits_until_the_change_that_it_sees_is_durable(tmp_path: Path, change: str, reader: int) -> None:
    disk = NoSync()
    disk.may_sync.set()

    async def main() -> None:
        async with (
            open_cluster(tmp_path, table(shards=1), nodes=2, files=disk) as cluster,
            trio.open_nursery() as nursery,
        ):
            await fill(cluster, 3)
            writes, key_reads = cluster.first.writes, cluster.nodes[reader].key_reads
            key = 7 if change == "insert" else 1
            plans = {
                "insert": lambda: writes.insert(values_plan([(7, "new", 7)], cluster.definition), context()),
                "update": lambda: writes.update(update(by_key(1), ("a", literal("new", TEXT))), context()),
                "delete": lambda: writes.delete(delete(by_key(1)), context()),
            }
            written: list[Any] = []
            shown: list[Any] = []
            async with trio.open_nursery() as nursery, syncs_blocked(disk):
                await start_and_settle(nursery, plans[change], written)
                await start_and_settle(nursery, lambda: key_reads.read(by_key(key), context()), shown)
                assert key_reads.read_nowait(by_key(key), context()) is None
                assert written == shown == []
                other = await key_reads.read(by_key(2), context())
                assert len(other) == 1, "a row that is durable is read at once"
            assert len(shown[0]) == (0 if change == "delete" else 1)

    trio.run(main)


def test_a_missing_row_is_reported_only_once_its_deletion_is_durable(tmp_path: Path) -> None:
    disk = NoSync()
    disk.may_sync.set()

    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=1), files=disk) as cluster:
            await fill(cluster, 3)
            writes, ended = cluster.first.writes, []
            async with trio.open_nursery() as nursery, syncs_blocked(disk):
                await start_and_settle(nursery, lambda: writes.delete(delete(by_key(1)), context()), [])
                await start_and_settle(
                    nursery, lambda: writes.update(update(by_key(1), ("t", literal("x", TEXT))), context()), ended
                )
                await start_and_settle(
                    nursery, lambda: writes.delete(delete(by_key(1)), context(job_id="job-2")), ended
                )
                assert ended == []
            assert [result.rowcount for result in ended] == [0, 0]

    trio.run(main)


def test_a_change_becomes_visible_to_queries_only_once_it_is_durable(tmp_path: Path) -> None:
    disk = NoSync()
    disk.may_sync.set()

    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=1), files=disk) as cluster:
            await fill(cluster, 3)
            (shard,) = cluster.first.store.shards()
            await trio.to_thread.run_sync(shard.refresh)
            async with trio.open_nursery() as nursery, syncs_blocked(disk):
                await start_and_settle(nursery, lambda: cluster.first.writes.delete(delete(by_key(1)), context()), [])
                refreshed: list[Any] = []
                await start_and_settle(nursery, lambda: trio.to_thread.run_sync(shard.refresh), refreshed)
                assert (refreshed, shard.row_count()) == ([], 3)
            assert shard.row_count() == 2

    trio.run(main)
