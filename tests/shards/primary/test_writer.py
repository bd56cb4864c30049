"""Tests writes on the primary: memory stays bounded when the disk is slow, and ASYNC durability does not wait for the
disk.
"""

from __future__ import annotations

import threading
from pathlib import Path

import msgspec
import pytest
import trio
import trio.testing

from cratepy.errors import CrateError, DuplicateKey, NotNullViolation, OutcomeUnknown, TooManyRequests
from cratepy.model.cluster.routing import shard_router
from cratepy.storage.io.filesystem import AppendFile, RealFileSystem
from tests.execution.writes.fakes import (
    NoSync,
    OutcomeCollector,
    Waiting,
    context,
    error_of,
    open_cluster,
    parameters_plan,
    table,
    values_plan,
)
from tests.named_limits import limits

#: Large enough that a hundred of them exceed the test's limit.
TEXT = "x" * 8192
BOUND = 512 * limits.KIB


class SlowDisk(RealFileSystem):
    """A file system that blocks the creation of segment files until ``is_fast`` is set. Translogs are not delayed."""

    def __init__(self) -> None:
        self.is_fast = threading.Event()

    def create(self, path: Path) -> AppendFile:
        if path.parent.name.startswith("seg-"):
            self.is_fast.wait()
        return super().create(path)


class FailingDisk(NoSync):
    """A file system on which syncs fail once ``may_sync`` is cleared."""

    def append(self, path: Path, *, at: int | None = None) -> AppendFile:
        return _Failing(super().append(path, at=at), self.may_sync)

    def create(self, path: Path) -> AppendFile:
        return _Failing(super().create(path), self.may_sync)


class _Failing(Waiting):
    def sync(self) -> None:
        if not self._may_sync.is_set():
            raise OSError(5, "Input/output error")
        self._file.sync()


def test_the_outcome_is_unknown_if_the_disk_fails_after_the_row_is_in_the_translog(tmp_path: Path) -> None:
    """A replica may already have the row, and may be promoted."""
    disk = FailingDisk()
    disk.may_sync.set()

    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=1), files=disk) as cluster:
            disk.may_sync.clear()
            plan = values_plan([(1, "a", 1)], cluster.definition)
            with trio.fail_after(30):
                error = await error_of(cluster.first.writes.insert(plan, context()))
            assert isinstance(error, OutcomeUnknown)
            assert "Input/output error" in error.message

    trio.run(main)


def test_a_flood_of_writes_waits_and_then_is_refused_while_the_disk_is_slow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WRITE_BUFFER_BYTES_MAX", BOUND)
    monkeypatch.setattr(limits, "WRITE_BUFFER_WAIT_S", 0.2)
    disk = SlowDisk()

    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=1), files=disk) as cluster:
            service, store = cluster.first.writes, cluster.first.store
            acknowledged: set[int] = set()
            refused: list[CrateError] = []
            highest = 0

            async def write(client: int) -> None:
                nonlocal highest
                for number in range(30):
                    key = client * 1000 + number
                    try:
                        await service.insert(values_plan([(key, TEXT, key)], cluster.definition), context())
                    except CrateError as error:
                        refused.append(error)
                        return
                    acknowledged.add(key)
                    highest = max(highest, store.buffered_bytes)

            async with trio.open_nursery() as nursery:
                for client in range(40):
                    nursery.start_soon(write, client)
            assert refused
            assert {type(error) for error in refused} == {TooManyRequests}
            assert "[write_buffer]" in str(refused[0])
            # The buffer is checked once per 64 small writes or 4 MiB, and some writes had already passed the check.
            assert highest < BOUND + 4 * limits.MIB + 64 * len(TEXT)
            disk.is_fast.set()
            monkeypatch.setattr(limits, "WRITE_BUFFER_WAIT_S", 60)
            await write(50)
            assert len(acknowledged) == len(acknowledged | {50_000 + i for i in range(30)})
            found = await trio.to_thread.run_sync(cluster.rows, ("c1",))
            assert {key for (key,) in found} == acknowledged

    trio.run(main)


def test_a_write_makes_room_by_refreshing_a_shard_that_is_no_longer_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=2)) as cluster:
            service, store = cluster.first.writes, cluster.first.store
            route = shard_router(cluster.definition)
            earlier, later = ([key for key in range(200) if route(str(key)) == shard] for shard in (0, 1))
            await service.insert(values_plan([(key, TEXT, key) for key in earlier], cluster.definition), context())
            monkeypatch.setattr(limits, "WRITE_BUFFER_BYTES_MAX", store.buffered_bytes - 1)
            await service.insert(values_plan([(key, "a", key) for key in later], cluster.definition), context())
            assert store.buffered_bytes < store.buffered_bytes_max
            assert len(await trio.to_thread.run_sync(cluster.rows, ("c1",))) == 200

    trio.run(main)


def test_an_asynchronous_write_does_not_wait_for_the_disk(tmp_path: Path) -> None:
    disk = NoSync()
    disk.may_sync.set()
    definition = msgspec.structs.replace(table(shards=1), settings={"translog.durability": "ASYNC"})

    async def main() -> None:
        async with open_cluster(tmp_path, definition, files=disk) as cluster:
            disk.may_sync.clear()
            with trio.fail_after(30):
                for key in range(20):
                    await cluster.first.writes.insert(values_plan([(key, "a", key)], definition), context())
            (shard,) = cluster.first.store.shards()
            assert shard.synced_position < shard.position
            disk.may_sync.set()
        async with open_cluster(tmp_path, definition) as again:
            assert len(again.rows()) == 20, "a clean end makes everything durable"

    trio.run(main)


def test_a_pending_write_and_its_rejection_are_reported_only_once_durable(tmp_path: Path) -> None:
    disk = NoSync()
    disk.may_sync.set()

    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=1), files=disk) as cluster:
            service, definition = cluster.first.writes, cluster.definition
            disk.may_sync.clear()
            collector = OutcomeCollector(2)
            pending = [service.write_nowait(values_plan([(1, text, 1)], definition), context()) for text in "ab"]
            for one in pending:
                assert one is not None
                one.when_complete(collector.record)
            await trio.testing.wait_all_tasks_blocked(0.05)
            assert collector.outcomes == []
            disk.may_sync.set()
            with trio.fail_after(30):
                await collector.are_all.wait()
            assert collector.outcomes[0] == 1
            assert isinstance(collector.outcomes[1], DuplicateKey)
            assert await trio.to_thread.run_sync(cluster.rows, ("c1", "c2")) == [(1, "a")]

    trio.run(main)


def test_a_row_that_must_wait_for_buffer_capacity_does_not_take_the_fast_path(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=1)) as cluster:
            service, definition = cluster.first.writes, cluster.definition
            (shard,) = cluster.first.store.shards()
            assert service.write_nowait(values_plan([(1, "a", 1)], definition), context()) is not None
            shard.buffer_bytes_max = shard.buffered_bytes - 1
            before = shard.position
            assert service.write_nowait(values_plan([(2, "b", 1)], definition), context()) is None
            assert shard.position == before

    trio.run(main)


def test_a_write_that_needs_the_columnar_path_does_not_take_the_fast_path(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=1)) as cluster:
            service, definition = cluster.first.writes, cluster.definition
            many = [(number, "a", 1) for number in range(limits.FEW_ROWS_MAX + 1)]
            assert service.write_nowait(values_plan(many, definition), context()) is None
            assert service.write_nowait(values_plan([(None, "a", 1)], definition), context()) is None
            with pytest.raises(NotNullViolation, match="primary key value must not be NULL"):
                await service.insert(values_plan([(None, "a", 1)], definition), context())
            assert cluster.rows() == []

    trio.run(main)


def test_a_big_bulk_is_acknowledged_when_all_its_shards_are_on_disk(tmp_path: Path) -> None:
    """Syncs start while other shards are being written, and the reply waits for the last one."""
    disk = NoSync()
    disk.may_sync.set()

    async def main() -> None:
        async with open_cluster(tmp_path, table(shards=3), files=disk) as cluster:
            plan = parameters_plan(cluster.definition, ["id", "a", "n"])
            shards = cluster.first.store.shards()
            before = [shard.position for shard in shards]
            disk.may_sync.clear()
            answered: list[int] = []

            async def write() -> None:
                items = await cluster.first.writes.bulk(plan, context(), [[i, "a", i] for i in range(600)])
                answered.extend(item.rowcount for item in items)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(write)
                with trio.fail_after(20):
                    while any(shard.position == start for shard, start in zip(shards, before, strict=True)):  # noqa: ASYNC110
                        await trio.sleep(0.01)
                await trio.testing.wait_all_tasks_blocked(0.05)
                assert answered == []
                assert all(shard.synced_position < shard.position for shard in shards)
                disk.may_sync.set()
            assert answered == [1] * 600
            assert all(shard.synced_position == shard.position for shard in shards)

    trio.run(main)
