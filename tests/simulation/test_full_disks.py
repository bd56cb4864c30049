"""Tests that a shard copy with no space for a refresh never answers a query with rows missing."""

from __future__ import annotations

import errno

import pytest
import trio

from cratepy.errors import DiskFull
from cratepy.model.cluster.commands import DiskFilled
from cratepy.model.cluster.table_health import table_health
from tests.named_limits import limits
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import DAY_MS
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.protocol_clients import Refused
from tests.simulation.nodes.scenarios import find_table, run_scenario, wait_all_started, wait_members, wait_until
from tests.simulation.nodes.world import FIRST_WALL_MS, World
from tests.simulation.test_grouped_targets import ask, encode_scrape, write
from tests.simulation.test_repeated_requests import run

COUNT = "SELECT count(*) FROM t"


def _fill_disk(node: Process) -> None:
    """Refuse new segments. The translog still has the space that it reserved."""

    def refuse_segments(call: str, path: str) -> None:
        if call == "create" and "/seg-" in path:
            raise OSError(errno.ENOSPC, "No space left on device")

    node.disk.watcher = refuse_segments


async def _create_table(world: World, *, replicas: int) -> list[Process]:
    """Return the nodes of the table's copies, the primary's first."""
    node = world.living[0]
    await node.sql(
        "CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS "
        f"WITH (number_of_replicas = {replicas}, refresh_interval = 0)"
    )
    await wait_all_started(world)
    await node.sql("INSERT INTO t VALUES (1), (2), (3)")
    by_id = {process.cluster.node_id: process for process in world.living}
    return [by_id[str(copy.node_id)] for copy in find_table(node, "t").routing[0].copies]


def _read_health(node: Process) -> str:
    return table_health(node.cluster.state, find_table(node, "t").definition.uuid).color


@pytest.mark.parametrize("is_searched", [True, False])
def test_a_replica_that_cannot_refresh_is_out_of_service_until_there_is_space(
    is_searched: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "REFRESHED_BUFFER_ROWS_MAX", 0)  # Every refresh needs a segment.

    async def script(world: World) -> None:
        primary, replica, _ = await _create_table(world, replicas=2)
        _fill_disk(replica)
        await primary.sql("REFRESH TABLE t")
        if is_searched:
            assert await replica.sql(COUNT) == [(3,)]
        await wait_until(lambda: _read_health(primary) == "YELLOW")
        for _ in range(100):
            await trio.sleep(0.1)
            assert _read_health(primary) == "YELLOW"
        assert await replica.sql(COUNT) == [(3,)]

        await replica.cluster.submit(DiskFilled(replica.cluster.node_id, "high"))
        replica.disk.watcher = None
        await replica.cluster.submit(DiskFilled(replica.cluster.node_id, ""))
        await wait_all_started(world)
        assert await replica.sql(COUNT) == [(3,)]

    run_scenario(script)


@pytest.mark.parametrize("unsearched_s", [0, limits.SEARCH_IDLE_S + 5])
@pytest.mark.parametrize("replicas", [0, 1])
def test_queries_keep_seeing_new_rows_while_no_segment_can_be_written(replicas: int, unsearched_s: float) -> None:
    async def script(world: World) -> None:
        nodes = await _create_table(world, replicas=replicas)
        await nodes[0].sql("ALTER TABLE t RESET (refresh_interval)")
        await trio.sleep(unsearched_s)
        _fill_disk(nodes[0])
        for count in (4, 5, 6):
            await nodes[0].sql(f"INSERT INTO t VALUES ({count})")
            with pytest.raises(DiskFull):
                await nodes[0].sql("OPTIMIZE TABLE t")
            await trio.sleep(3)
            for node in nodes:
                assert await node.sql("SELECT count(*), max(id) FROM t") == [(count, count)]

    run_scenario(script)


def test_promql_and_rollups_see_the_samples_of_a_head_that_cannot_be_written() -> None:
    midnight_ms = FIRST_WALL_MS // DAY_MS * DAY_MS

    async def script(cluster: Cluster) -> None:
        await write(cluster, encode_scrape(["host1"], 200, midnight_ms))
        await cluster.sql(
            "CREATE MATERIALIZED VIEW daily AS "
            "SELECT date_trunc('day', time) AS day, count(*) AS samples FROM prometheus.samples GROUP BY 1"
        )
        await trio.sleep(limits.SEARCH_IDLE_S + 5)
        _fill_disk(cluster.processes[0])
        for hosts in (2, 3):
            await write(cluster, encode_scrape([f"host{hosts}"], 200, midnight_ms))
            with pytest.raises(Refused, match="disk full"):
                await cluster.sql("OPTIMIZE TABLE prometheus.samples")
            await trio.sleep(3)
            assert len(await ask(cluster, "cpu_0")) == 100 * hosts
            assert await cluster.sql("SELECT samples FROM daily") == [[200 * hosts]]

    run(script)


def test_a_refresh_of_a_few_rows_needs_no_disk_space() -> None:
    async def script(world: World) -> None:
        nodes = await _create_table(world, replicas=2)
        for node in nodes:
            _fill_disk(node)
        await nodes[0].sql("REFRESH TABLE t")
        assert [await node.sql(COUNT) for node in nodes] == [[(3,)]] * 3
        assert _read_health(nodes[0]) == "GREEN"

    run_scenario(script)


def test_a_primary_that_is_opened_on_a_full_disk_answers_with_all_its_rows() -> None:
    async def script(world: World) -> None:
        (node,) = await _create_table(world, replicas=0)
        await node.sql("REFRESH TABLE t")
        world.crash(node.name, is_power_cut=False)
        world.start(node.name)
        node = world.processes[node.name]
        _fill_disk(node)
        await wait_members(world, 3)
        await wait_all_started(world)
        assert await node.sql(COUNT) == [(3,)]
        assert await node.sql("SELECT id FROM t WHERE id = 1") == [(1,)]
        node.disk.watcher = None
        assert await node.sql(COUNT) == [(3,)]

    run_scenario(script)


@pytest.mark.parametrize("level", ["high", "flood_stage"])
def test_a_write_creates_no_partition_for_which_no_disk_has_space(level: str) -> None:
    async def script(world: World) -> None:
        (node,) = world.living
        await node.sql("CREATE TABLE t (day INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)")
        await node.sql("INSERT INTO t VALUES (1)")
        await node.cluster.submit(DiskFilled(node.cluster.node_id, level))
        with pytest.raises(DiskFull, match="needs a new partition"):
            await node.sql("INSERT INTO t VALUES (2)")
        await node.sql("REFRESH TABLE t")
        assert await node.sql(COUNT) == [(1,)]
        await node.cluster.submit(DiskFilled(node.cluster.node_id, "low"))
        assert await node.sql("INSERT INTO t VALUES (2)") == 1

    run_scenario(script, nodes=1)
