"""Tests snapshots, restores, verifications and cleanups while a repository is unavailable or damaged."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.errors import CrateError, RepositoryFailed, RestoreFailed, SnapshotFailed, StoreUnavailable
from cratepy.runtime.background import Task
from cratepy.storage.repository.directories import DirectoryStore
from tests.crash.disk import DIRECTORY
from tests.effort import choose
from tests.named_limits import limits
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World

WAIT = "WITH (wait_for_completion = true)"
#: Even the short outage makes a snapshot's claim too old to rely on.
OUTAGE_S = choose(short=100, long=600)
#: The number of data files in a snapshot of the table ``t``.
DATA_FILES = 5


class _Faults:
    """Makes all repositories fail from the request after ``transfers_left`` transfers of data files on."""

    def __init__(self) -> None:
        self.error: RepositoryFailed | None = None
        self.transfers_left = 0
        self.transfers = Counter[tuple[str, str]]()

    def begin(self, *, after: int = 0, error: RepositoryFailed | None = None) -> None:
        self.error, self.transfers_left = error or StoreUnavailable("503 Slow Down"), after

    def end(self) -> None:
        self.error = None

    @contextmanager
    def installed(self) -> Iterator[None]:
        def wrap(method: str) -> Callable[..., Any]:
            real = getattr(DirectoryStore, method)

            def call(store: DirectoryStore, name: Any, *args: Any, **options: Any) -> Any:
                if self.error is not None and self.transfers_left <= 0:
                    raise type(self.error)(self.error.message)
                if method in ("put", "pieces") and name.startswith("data/"):
                    self.transfers_left -= 1
                    self.transfers[method, name] += 1
                return real(store, name, *args, **options)

            return call

        with ExitStack() as stack:
            for method in ("put", "get", "pieces", "names", "delete"):
                stack.enter_context(mock.patch.object(DirectoryStore, method, wrap(method)))
            yield


def _run(script: Callable[[World, _Faults], Awaitable[None]], *, nodes: int = 1) -> None:
    """Run a script on a cluster that has the repository ``r`` and the table ``t``."""

    async def start_and_run(world: World) -> None:
        for name in world.names:
            world.start(name)
        await _until(lambda: all(process.is_ready for process in world.living))
        node, faults = world.living[0], _Faults()
        await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        await node.sql("CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 2 SHARDS")
        await node.sql("INSERT INTO t VALUES (1), (2), (3), (4), (5), (6)")
        with faults.installed():
            await script(world, faults)

    World(1, nodes=nodes).run(start_and_run)


async def _until(condition: Callable[[], object], *, timeout_s: float = 60) -> None:
    with trio.fail_after(timeout_s):
        while not condition():  # noqa: ASYNC110 - nothing signals these conditions
            await trio.sleep(0.2)


def _stored(world: World, folder: str) -> list[Path]:
    disk = world.shared_disk
    return [Path(path) for path in sorted(disk._names) if f"/r/{folder}/" in path and disk._names[path] != DIRECTORY]


async def _check_restores(node: Process, snapshot: str, table: str) -> None:
    await node.sql(
        f"RESTORE SNAPSHOT {snapshot} TABLE t WITH (wait_for_completion = true, table_rename_replacement = '{table}')"
    )
    await _check_rows(node, table)


async def _check_rows(node: Process, table: str) -> None:
    for row in range(1, 7):
        assert await fetch(node, f"SELECT id FROM {table} WHERE id = {row}") == [(row,)]


@pytest.mark.parametrize("transfers_before", choose(short=[2], long=[0, 2, DATA_FILES]))
def test_a_snapshot_and_a_restore_outlast_an_outage_and_transfer_no_file_twice(transfers_before: int) -> None:
    async def script(world: World, faults: _Faults) -> None:
        node = world.living[0]
        faults.begin(after=transfers_before)
        await node.sql("CREATE SNAPSHOT r.s ALL")
        await trio.sleep(OUTAGE_S)
        (snapshot,) = node.cluster.state.snapshots.values()
        assert (snapshot.state, snapshot.reason) == ("IN_PROGRESS", "waiting for the repository: 503 Slow Down")
        faults.end()
        await _until(lambda: not node.cluster.state.snapshots[snapshot.id].is_running)
        ended = node.cluster.state.snapshots[snapshot.id]
        assert (ended.state, ended.reason) == ("SUCCESS", "")

        faults.begin(after=2)
        await node.sql("RESTORE SNAPSHOT r.s TABLE t WITH (table_rename_replacement = 'u')")
        await trio.sleep(OUTAGE_S)
        (restore,) = node.cluster.state.restores.values()
        assert (restore.state, restore.reason) == ("STARTED", "waiting for the repository: 503 Slow Down")
        faults.end()
        await _until(lambda: node.cluster.state.restores[restore.id].state == "SUCCESS")
        assert not node.cluster.state.restores[restore.id].reason
        await _check_rows(node, "u")
        assert set(faults.transfers.values()) == {1}
        assert len(_stored(world, "data")) == DATA_FILES

    _run(script)


@pytest.mark.parametrize("is_permanent", [True, False])
def test_a_refusal_fails_at_once_and_an_endless_outage_at_the_limit(is_permanent: bool) -> None:
    async def script(world: World, faults: _Faults) -> None:
        node = world.living[0]
        await node.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        await node.sql("INSERT INTO t VALUES (7), (8), (9), (10)")
        restore = "RESTORE SNAPSHOT r.s TABLE t WITH (wait_for_completion = true, table_rename_replacement = 'u')"
        for statement, error in ((restore, RestoreFailed), (f"CREATE SNAPSHOT r.more ALL {WAIT}", SnapshotFailed)):
            faults.begin(after=1, error=RepositoryFailed("403") if is_permanent else None)
            with (
                trio.fail_after(60 if is_permanent else 60 + outage_s),
                pytest.raises(error, match="403" if is_permanent else "was unavailable for"),
            ):
                await node.sql(statement)
        faults.end()
        await node.sql("DROP SNAPSHOT r.more")
        await node.sql("DROP SNAPSHOT r.s")

    outage_s = limits.REPOSITORY_OUTAGE_S / 30
    with mock.patch("cratepy.shards.snapshots.outages.REPOSITORY_OUTAGE_S", outage_s):
        _run(script)


def test_waiting_is_cancelled_and_the_files_are_deleted_after_the_outage() -> None:
    async def script(world: World, faults: _Faults) -> None:
        node = world.living[0]
        await node.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        needed = _stored(world, "data")
        faults.begin(after=1)
        await node.sql("RESTORE SNAPSHOT r.s TABLE t WITH (table_rename_replacement = 'u')")
        await trio.sleep(10)
        await node.sql("DROP TABLE u")
        await _until(lambda: not any(one.is_running for one in node.cluster.state.restores.values()))

        async def verify() -> None:
            with pytest.raises(CrateError, match="killed"):
                await node.sql("VERIFY SNAPSHOT r.s")

        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(verify)
                await trio.sleep(10)
                await node.sql("KILL ALL")

        await node.sql("INSERT INTO t VALUES (7), (8), (9), (10)")
        faults.begin(after=2)
        await node.sql("CREATE SNAPSHOT r.stopped ALL")
        await trio.sleep(10)
        with trio.fail_after(60):
            await node.sql("DROP SNAPSHOT r.stopped")
        assert _stored(world, "data") != needed
        faults.end()
        await _until(lambda: _stored(world, "data") == needed)

    _run(script)


def test_a_cleanup_that_a_snapshot_postpones_follows_that_snapshot() -> None:
    async def script(world: World, _: _Faults) -> None:
        node = world.living[0]
        await node.sql(f"CREATE SNAPSHOT r.old ALL {WAIT}")
        old = set(_stored(world, "data"))
        await node.sql("DROP TABLE t")
        await node.sql("CREATE TABLE t (id INT PRIMARY KEY)")
        await node.sql("INSERT INTO t VALUES (1), (2), (3), (4), (5), (6)")
        await node.sql("CREATE SNAPSHOT r.new ALL")
        await node.sql("DROP SNAPSHOT r.old")
        assert old <= set(_stored(world, "data"))
        await _until(lambda: old.isdisjoint(_stored(world, "data")))
        await _check_restores(node, "r.new", "u")

    _run(script)


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_postponed_cleanup_survives_a_restart_and_a_change_of_master(nodes: int) -> None:
    async def script(world: World, _: _Faults) -> None:
        name = next(name for name, process in world.processes.items() if process.cluster.is_master)
        master = world.processes[name]
        await master.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        with mock.patch("cratepy.shards.snapshots.cleanups.clean", side_effect=StoreUnavailable("503")):
            await master.sql("DROP SNAPSHOT r.s")
            world.crash(name, is_power_cut=False)
        assert _stored(world, "data")
        if nodes == 1:
            await trio.sleep(1)
            world.start(name)
        await _until(lambda: not _stored(world, "data") and not _stored(world, "dropped"))

    _run(script, nodes=nodes)


@pytest.mark.parametrize("finder", ["VERIFY SNAPSHOT r.s", "RESTORE SNAPSHOT alias.s"])
def test_a_file_that_any_node_found_damaged_is_uploaded_again(finder: str) -> None:
    async def script(world: World, _: _Faults) -> None:
        first, second, _third = world.living
        await first.sql("CREATE REPOSITORY alias TYPE fs WITH (location = 'r', readonly = true)")
        await first.sql("OPTIMIZE TABLE t")  # A later merge would replace the file.
        await first.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        path = _stored(world, "data")[0]
        data = world.shared_disk.read(path)
        file = world.shared_disk.create(path)
        file.write(bytes([data[0] ^ 1]) + data[1:])
        file.close()
        options = " TABLE t WITH (wait_for_completion = true, table_rename_replacement = 'u')"
        with pytest.raises(CrateError, match=f"{path.name} is damaged"):
            await second.sql(finder + (options if finder.startswith("RESTORE") else ""))
        await first.sql(f"CREATE SNAPSHOT r.next ALL {WAIT}")
        await _check_restores(first, "r.next", "u")
        await first.sql("VERIFY SNAPSHOT r.s")
        assert not _stored(world, "damaged")

    _run(script, nodes=3)


@pytest.mark.parametrize("folder", ["snapshots", "contents", "data"])
def test_a_listed_file_that_cannot_be_found_for_a_while_does_not_condemn_its_snapshot(folder: str) -> None:
    async def script(world: World, _: _Faults) -> None:
        (node,) = world.living
        await node.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        method, wrong_replies = "pieces" if folder == "data" else "get", iter(range(8))
        real = getattr(DirectoryStore, method)

        def read(store: DirectoryStore, name: str, *args: Any, **options: Any) -> Any:
            if not name.startswith(f"{folder}/") or next(wrong_replies, None) is None:
                return real(store, name, *args, **options)
            return real(store, "absent", *args, **options)

        with mock.patch.object(DirectoryStore, method, read):
            await node.sql("VERIFY SNAPSHOT r.s")
        assert next(wrong_replies, None) is None
        assert not _stored(world, "damaged")

    _run(script)


def test_an_upload_is_not_listed_as_failing_once_its_snapshot_has_ended() -> None:
    """Otherwise the alert on background tasks would fire for a shard that has moved or expired during a snapshot."""

    async def script(world: World, faults: _Faults) -> None:
        node = world.living[0]
        faults.begin(after=1, error=RepositoryFailed("403 Forbidden"))
        await node.sql("CREATE SNAPSHOT r.s ALL")
        await _until(lambda: node.cluster.tasks.list_statuses()[Task.SNAPSHOT_UPLOAD].failing)
        await node.sql("DROP TABLE t")
        faults.end()
        await _until(lambda: not any(snapshot.is_running for snapshot in node.cluster.state.snapshots.values()))
        status = node.cluster.tasks.list_statuses()[Task.SNAPSHOT_UPLOAD]
        assert status.last_failure is not None
        assert not status.failing

    _run(script)
