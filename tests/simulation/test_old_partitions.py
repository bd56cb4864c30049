"""Counts the shard copies that a node touches beside many old partitions, and tests its start with them."""

from __future__ import annotations

import dataclasses
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.server.monitoring.metrics import Metrics
from cratepy.shards.snapshots.sending import ShardSender
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from tests.crash.disk import Content
from tests.named_limits import limits
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.disks import Disks
from tests.simulation.database.layouts import DAY_MS
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.protocol_clients import HttpClient
from tests.simulation.nodes.scenarios import run_scenario, wait_all_started, wait_members, wait_until
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import FIRST_WALL_MS, World

_TODAY_MS = FIRST_WALL_MS // DAY_MS * DAY_MS


async def _create(node: Process) -> None:
    await node.sql("SET GLOBAL PERSISTENT cluster.max_shards_per_node = 5000")
    await node.sql("CREATE TABLE t (day timestamp, n int) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)")


async def _insert(node: Process, *ages: int) -> None:
    """Insert a row into the partition of each of these days before today."""
    await node.sql("INSERT INTO t VALUES " + ", ".join(f"({_TODAY_MS - age * DAY_MS}, 1)" for age in ages))


async def _load(world: World, old_days: int) -> None:
    """Fill today's partition, one far in the future and the old ones, and wait until all are idle."""
    await _create(world.living[0])
    ages = [-1000, *range(old_days + 1)]
    for first in range(0, len(ages), 50):
        await _insert(world.living[0], *ages[first : first + 50])
        await wait_all_started(world)
        await wait_until(lambda: not any(node.statements.store.active_shards() for node in world.living))


@contextmanager
def _record_touched() -> Iterator[set[str]]:
    """Collect the uuids of the partitions of whose copies anything at all is read."""
    touched: set[str] = set()

    def get_attribute(shard: Shard, name: str) -> Any:
        touched.add(object.__getattribute__(shard, "table_uuid"))
        return object.__getattribute__(shard, name)

    with mock.patch.object(Shard, "__getattribute__", get_attribute):
        yield touched


@contextmanager
def _open_old_partitions_slowly(world: World) -> Iterator[None]:
    open_shard: Callable[..., object] = ShardStore.open_shard

    def open_slowly(store: ShardStore, definition: Any, *arguments: Any, **options: Any) -> object:
        if definition.partition is not None and int(definition.partition.values[0]) < _TODAY_MS:
            world.threads.sleep(0.6 * limits.SHARDS_OPENING_WAIT_S)
        return open_shard(store, definition, *arguments, **options)

    with mock.patch.object(ShardStore, "open_shard", open_slowly):
        yield


def _is_today_started(state: ClusterState) -> bool:
    partitions = {table.definition.partition.values: table for table in state.tables.values() if table.routing}
    return partitions[(str(_TODAY_MS),)].routing[0].primary is not None


@pytest.mark.parametrize("old_days", [10, pytest.param(1_000, marks=[pytest.mark.long, pytest.mark.timeout(1_200)])])
def test_the_copies_that_a_node_touches_do_not_depend_on_its_old_partitions(old_days: int) -> None:
    counts = {}

    async def script(world: World) -> None:
        world.sync_s = 0.001
        await _load(world, old_days)
        (node,) = world.living
        await trio.sleep(3)
        with _record_touched() as touched:
            await trio.sleep(20)
            counts["ticks"] = len(touched)
            copies, (rows, *_) = node.statements.store.sum_metrics()
            assert copies == rows == old_days + 2
            counts["and a scrape"] = len(touched)
            await _insert(node, 0)
            await trio.sleep(2)
            counts["and a write"] = len(touched)
            await _insert(node, -1)
            await trio.sleep(2)
            counts["and a new partition"] = len(touched)

        await node.stop()
        world.crash(node.name, is_power_cut=False)
        with _record_touched() as touched:

            def on_state(_old: ClusterState, new: ClusterState) -> None:
                if _is_today_started(new):
                    counts.setdefault("a restart", len(touched))

            world.start(node.name)
            (node,) = world.living
            node.cluster.add_applier(on_state)
            await wait_until(lambda: "a restart" in counts)
        await wait_all_started(world)
        assert sum(shard.is_idle for shard in node.statements.store.shards()) >= old_days
        assert await fetch(node, "SELECT count(*) FROM t") == [(old_days + 4,)]

    with mock.patch.object(limits, "SCRUB_FIRST_S", 1e9):
        run_scenario(script, nodes=1)
    assert counts == {"ticks": 0, "and a scrape": 0, "and a write": 1, "and a new partition": 2, "a restart": 3}


@contextmanager
def _record_readers(entry: TableState) -> Iterator[set[str]]:
    """Collect the names of the product's functions that read anything of this entry of the cluster state."""
    readers: set[str] = set()

    def get_attribute(table: TableState, name: str) -> Any:
        caller = sys._getframe(1)
        if table is entry and caller.f_globals["__name__"].startswith("cratepy"):
            readers.add(f"{caller.f_globals['__name__']}.{caller.f_code.co_qualname}")
        return object.__getattribute__(table, name)

    with mock.patch.object(TableState, "__getattribute__", get_attribute, create=True):
        yield readers


def test_neither_an_agents_new_day_nor_a_scrape_reads_the_entry_of_an_old_partition(tmp_path: Path) -> None:
    async def script(world: World) -> None:
        cluster = Cluster(world, Disks())
        await cluster.start()
        (node,) = cluster.processes
        await cluster.sql("SET GLOBAL ingest.partition_interval = day, ingest.retention_period = '2000 days'")
        metrics = Metrics(node.cluster, node.statements, memory_bytes=2**30)

        async def write_day_and_scrape(age: int) -> None:
            lines = "\n".join(f"m{table},host=a v=1 {_TODAY_MS - age * DAY_MS}" for table in range(4))
            client = HttpClient(node, "crate")
            with closing(client.connection):
                await client.post("/write?db=t&precision=ms", lines.encode(), {"Content-Type": "text/plain"})
            await wait_until(lambda: not node.statements.store.active_shards())
            await trio.sleep(12)
            with mock.patch("shutil.disk_usage", return_value=shutil.disk_usage(tmp_path)):
                assert b"cratepy_missing_primaries 0" in metrics.render("crate")

        await write_day_and_scrape(9)
        await write_day_and_scrape(8)
        await write_day_and_scrape(7)
        partitions = [table for table in node.cluster.state.tables.values() if table.routing]
        with _record_readers(partitions[5]) as readers:
            await write_day_and_scrape(6)
        assert not readers, sorted(readers)

    with mock.patch.object(limits, "SCRUB_FIRST_S", 1e9):
        World(1, nodes=1, make_process=ServingProcess).run(script)


def test_today_is_served_while_old_partitions_open_and_queries_and_snapshots_of_those_wait() -> None:
    async def script(world: World) -> None:
        await _load(world, 8)
        await world.living[0].sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        world.crash("n0", is_power_cut=True)
        with _open_old_partitions_slowly(world):
            world.start("n0")
            (node,) = world.living
            await wait_until(lambda: node.is_ready)
            await _insert(node, 0)
            await trio.sleep(2)
            assert await fetch(node, f"SELECT sum(n) FROM t WHERE day = {_TODAY_MS}") == [(2,)]
            assert len(node.statements.store.shards()) == 2
            await node.sql("CREATE SNAPSHOT r.s ALL")
            assert await fetch(node, f"SELECT sum(n) FROM t WHERE day < {_TODAY_MS}") == [(8,)]
        await wait_until(lambda: not any(snapshot.is_running for snapshot in node.cluster.state.snapshots.values()))
        assert await fetch(node, "SELECT state FROM sys.snapshots") == [("SUCCESS",)]

    run_scenario(script, nodes=1)


def test_statements_wait_for_the_oldest_partition_however_many_open_before_it() -> None:
    async def script(world: World) -> None:
        await _load(world, 6)
        await world.living[0].sql("CREATE MATERIALIZED VIEW v CLUSTERED INTO 1 SHARDS AS SELECT sum(n) FROM t")
        for name in ("a", "b"):
            await world.living[0].sql(f"CREATE TABLE {name} (LIKE t)")
        await world.living[0].sql(f"INSERT INTO a VALUES (0, 1), ({_TODAY_MS}, 1)")

        async def read_oldest() -> None:
            assert await fetch(node, f"SELECT n FROM t WHERE day = {_TODAY_MS - 6 * DAY_MS}") == [(1,)]

        async def run_and_check(statement: str) -> None:
            await node.sql(statement)
            assert sum(shard.definition.name.name == "t" for shard in node.statements.store.shards()) == 8, statement

        world.crash("n0", is_power_cut=True)
        with mock.patch.object(limits, "SHARDS_OPENING_WAIT_S", 5), _open_old_partitions_slowly(world):
            world.start("n0")
            (node,) = world.living
            await wait_until(lambda: node.is_ready)
            await _insert(node, 0)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(read_oldest)
                for statement in ("OPTIMIZE TABLE t", "REFRESH MATERIALIZED VIEW v", "ALTER CLUSTER SWAP TABLE a TO b"):
                    nursery.start_soon(run_and_check, statement)
        assert await fetch(node, "SELECT * FROM v") == [(9,)]

    run_scenario(script, nodes=1)


def test_a_damaged_old_copy_is_found_and_replaced_although_nothing_reads_it() -> None:
    async def script(world: World) -> None:
        await _load(world, 2)
        for name in world.names:
            world.crash(name, is_power_cut=False)
        image = world.images["n0"]
        damaged = {inode: Content(b"x", b"x", ()) for path, inode in image.names.items() if path.endswith("/meta")}
        assert damaged
        world.images["n0"] = dataclasses.replace(image, contents=image.contents | damaged)
        for name in world.names:
            world.start(name)
        await wait_members(world, 2)
        await wait_all_started(world)
        for node in world.living:
            copies = node.statements.store.shards()
            assert [copy.row_count() for copy in copies] == [1] * 4
            for copy in copies:
                await trio.to_thread.run_sync(copy.verify)

    run_scenario(script, nodes=2)


def test_a_backfill_leaves_its_earlier_days_idle_even_if_it_is_faster_than_their_flushes() -> None:
    async def script(world: World) -> None:
        (node,) = world.living
        world.sync_s = 0.001
        await _create(node)
        for age in range(20, 0, -1):
            await _insert(node, 0, age)
            await trio.sleep(0.5)
            assert len(node.statements.store.active_shards()) <= 10
        await trio.sleep(10)
        assert len(node.statements.store.active_shards()) <= 5
        assert not any(shard.was_woken for shard in node.statements.store.shards())
        assert await fetch(node, "SELECT sum(n) FROM t") == [(40,)]

    async def run_with_real_times(world: World) -> None:
        make_idle = Shard.make_idle

        def make_idle_slowly(shard: Shard, **options: bool) -> bool:
            world.threads.sleep(1.5)
            return make_idle(shard, **options)

        with (
            mock.patch.multiple(
                limits, SHARD_INACTIVE_S=300, ACTIVE_SHARDS_SOFT_MAX=500, BACKFILL_PARTITIONS=3, BACKFILL_BACKLOG_MAX=1
            ),
            mock.patch.object(Shard, "make_idle", make_idle_slowly),
        ):
            await script(world)

    run_scenario(run_with_real_times, nodes=1)


def test_a_snapshot_uploads_only_the_shards_that_have_changed_or_whose_files_are_lost() -> None:
    async def script(world: World) -> None:
        await _load(world, 4)
        node = world.living[0]
        await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")

        async def count_uploads(name: str) -> int:
            with mock.patch.object(ShardSender, "_send", autospec=True, side_effect=ShardSender._send) as send:
                await node.sql(f"CREATE SNAPSHOT r.{name} ALL WITH (wait_for_completion = true)")
            return send.call_count

        assert [await count_uploads("a"), await count_uploads("b")] == [6, 0]
        await _insert(node, 3)
        assert await count_uploads("c") == 1
        world.shared_disk.unlink(Path(next(path for path in world.shared_disk.image().names if "/columns-" in path)))
        assert await count_uploads("d") == 1
        await node.sql("DROP TABLE t")
        await node.sql("RESTORE SNAPSHOT r.d TABLE t WITH (wait_for_completion = true)")
        assert await fetch(node, "SELECT sum(n) FROM t") == [(7,)]

    run_scenario(script, nodes=2)
