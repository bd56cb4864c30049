"""Tests each rule of a node's verdict on its health. ``tests/simulation/machines`` has the random histories."""

from __future__ import annotations

import errno
from unittest import mock

import pytest
import trio

from cratepy.cluster.discovery.discovery import Discovery
from cratepy.cluster.health import disk_probe
from cratepy.errors import NoMaster
from cratepy.model.cluster.node_health import Impairment
from cratepy.server.http.readiness import LEVELS, unready_reason
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started, wait_members, wait_until
from tests.simulation.nodes.scripts import fetch

HUNG_S = 1e6


async def prepare(world):
    """Create a table with a copy on each node, and return the nodes, the master first."""
    await world.living[0].sql(
        "CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = '0-all')"
    )
    await wait_all_started(world)
    return sorted(world.living, key=lambda node: not node.cluster.is_master)


async def create_only_copy(node):
    await node.sql(
        f"CREATE TABLE only_{node.name} (id INT) CLUSTERED INTO 1 SHARDS "
        f"""WITH (number_of_replicas = 0, "routing.allocation.include._name" = '{node.name}')"""
    )


def cut(world, one, *others):
    world.cut({way: None for other in others for way in ((one.name, other.name), (other.name, one.name))})


def list_ready_levels(node):
    return [level for level in LEVELS if unready_reason(node.cluster, level) is None]


@pytest.mark.parametrize("position", [0, 1], ids=["master", "follower"])
def test_a_node_whose_disk_hangs_during_a_change_says_so_everywhere_and_returns(position):
    async def script(world):
        nodes = await prepare(world)
        hung, other = nodes[position], nodes[2]
        world.slow_syncs_s[hung.name] = HUNG_S
        with trio.fail_after(12):
            await other.sql("CREATE VIEW v AS SELECT 1")
            await other.sql("INSERT INTO t SELECT * FROM generate_series(1, 9)")
        assert list_ready_levels(hung) == []
        assert await fetch(hung, "SELECT health, severity FROM sys.health") == [("RED", 3)]
        assert "its disk" in (await fetch(hung, "SELECT description FROM sys.cluster_health"))[0][0]
        with mock.patch("psutil.disk_usage", return_value=mock.Mock(used=1, free=10**12)):
            assert await fetch(hung, "SELECT id FROM sys.node_checks WHERE NOT passed ORDER BY 1") == [(101,), (201,)]
        for statement in ("SELECT count(*) FROM t", "SELECT id FROM t WHERE id = 1", "INSERT INTO t VALUES (0)"):
            with pytest.raises(NoMaster):
                await hung.sql(statement)
        world.slow_syncs_s.clear()
        await wait_until(lambda: list_ready_levels(hung) == [*LEVELS])
        await hung.sql("REFRESH TABLE t")
        assert await fetch(hung, "SELECT count(*) FROM t") == [(9,)]
        assert world.departures == [hung.name]

    run_scenario(script)


def test_a_node_whose_disk_fails_leaves_and_may_be_allowed_to_serve_stale_rows():
    async def script(world):
        master, failing, _ = await prepare(world)
        await master.sql("""SET GLOBAL "cluster.no_master_block" = 'write'""")
        await create_only_copy(failing)

        def probe(_directory, files):
            if files is failing.cluster._directory.files:
                raise OSError(errno.EIO, "Input/output error")

        with mock.patch.object(disk_probe, "probe", probe):
            await wait_until(lambda: world.departures)
            assert "Input/output error" in failing.cluster.health.problem
            assert await fetch(failing, f"SELECT count(*) FROM only_{failing.name}") == [(0,)]

    run_scenario(script)


@pytest.mark.parametrize("reason", ["within the limit", "only copy", "vote"])
def test_a_slow_node_stays_and_applies_every_change(reason):
    async def script(world):
        master, slow, other = await prepare(world)
        if reason == "only copy":
            await create_only_copy(slow)
        if reason == "vote":
            world.crash(other.name, is_power_cut=False)
        world.slow_syncs_s[slow.name] = 4 if reason == "within the limit" else 7
        for number in range(5):
            await master.sql(f"CREATE VIEW v{number} AS SELECT {number}")
            assert await fetch(slow, f"SELECT * FROM v{number}") == [(number,)]
        assert slow.name not in world.departures
        assert "master" in list_ready_levels(slow)

    run_scenario(script)


def test_a_single_node_works_on_a_slow_disk_and_is_not_ready_on_a_hung_one():
    async def script(world):
        (node,) = await prepare(world)
        world.slow_syncs_s[node.name] = 7
        await trio.sleep(15)
        assert await node.sql("INSERT INTO t VALUES (1)") == 1
        world.slow_syncs_s[node.name] = HUNG_S
        await trio.sleep(25)
        assert list_ready_levels(node) == []
        world.slow_syncs_s.clear()
        await trio.sleep(4)
        assert await node.sql("INSERT INTO t VALUES (2)") == 1

    run_scenario(script, nodes=1)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_slow_disks_elect_a_new_master(seed):
    async def script(world):
        world.slow_syncs_s.update(zip(world.names, (5, 6, 7), strict=True))
        await trio.sleep(8)
        world.crash(find_master(world).name, is_power_cut=False)
        await wait_members(world, 2)
        await world.living[0].sql("CREATE VIEW v AS SELECT 1")

    run_scenario(script, seed=seed)


@pytest.mark.parametrize("fault", ["disk", "link"])
def test_a_node_that_has_left_returns_when_its_vote_is_needed(fault):
    async def script(world):
        master, one, other = await prepare(world)
        if fault == "disk":
            world.slow_syncs_s[one.name] = 6
        else:
            cut(world, one, other)
        await wait_until(lambda: world.departures)
        await trio.sleep(5)
        (remaining,) = {one.name, other.name} - {*world.departures}
        world.crash(remaining, is_power_cut=False)
        await trio.sleep(1)
        await wait_members(world, 2)
        assert await master.sql("INSERT INTO t VALUES (1)") == 1

    run_scenario(script)


def test_a_node_stays_out_longer_each_time_that_its_link_breaks():
    async def script(world):
        _, one, other = await prepare(world)
        waits_s = []
        for count in (1, 2, 3):
            cut(world, one, other)
            await wait_until(lambda count=count: len(world.departures) == count)
            world.cut({})
            repaired_at = world.now()
            await wait_members(world, 3)
            waits_s.append(world.now() - repaired_at)
            await wait_all_started(world)
        assert all(least <= wait_s < least + 5 for wait_s, least in zip(waits_s, (4, 8, 16), strict=True)), waits_s

    run_scenario(script, seed=2)


@pytest.mark.parametrize("positions", [(1,), (2,), (1, 2)])
def test_a_broken_link_does_not_take_the_only_copy_of_a_shard_away(positions):
    async def script(world):
        nodes = await prepare(world)
        holders = [nodes[position] for position in positions]
        for node in holders:
            await create_only_copy(node)
        cut(world, nodes[1], nodes[2])
        await trio.sleep(15)
        assert world.departures == [node.name for node in nodes[1:] if node not in holders]
        for node in holders:
            assert await nodes[0].sql(f"INSERT INTO only_{node.name} VALUES (1)") == 1
            assert node.cluster.health.impairment is (Impairment.PARTIAL_REACH if len(holders) == 2 else None)
        world.cut({})
        await wait_until(lambda: all(list_ready_levels(node) == [*LEVELS] for node in nodes))

    run_scenario(script)


def test_a_write_across_a_broken_link_waits_until_one_node_has_left():
    """If each node gave up its replicas on the other first, both would have only copies, and neither could leave."""

    async def script(world):
        master, one, other = await prepare(world)
        await master.sql(
            "CREATE TABLE pair (id INT PRIMARY KEY, n INT) CLUSTERED INTO 4 SHARDS "
            f"""WITH (number_of_replicas = 1, "routing.allocation.exclude._name" = '{master.name}')"""
        )
        await wait_all_started(world)
        cut(world, one, other)
        assert await master.sql("INSERT INTO pair (id) SELECT * FROM generate_series(1, 40)") == 40
        await trio.sleep(10)
        assert len(world.departures) == 1
        for node in world.living:
            if node.name not in world.departures:
                assert await node.sql("UPDATE pair SET n = 1") == 40

    run_scenario(script)


def test_a_node_that_has_left_hears_of_the_cluster_without_discovery():
    """In a large cluster, discovery may not probe the peers that have forgotten the node."""

    async def script(world):
        _, one, other = await prepare(world)
        with mock.patch.object(Discovery, "_probe", return_value=True):
            cut(world, one, other)
            await trio.sleep(25)
            (name,) = world.departures
            assert world.processes[name].cluster._health._reports.list_recent()

    run_scenario(script)


@pytest.mark.parametrize("position", [1, 4])
def test_of_five_nodes_the_one_with_most_broken_links_leaves(position):
    async def script(world):
        nodes = await prepare(world)
        cut(world, nodes[position], nodes[2], nodes[3])
        await trio.sleep(20)
        assert world.departures == [nodes[position].name]

    run_scenario(script, nodes=5, seed=2)


def test_a_frozen_node_blames_neither_its_disk_nor_its_peers():
    async def script(world):
        _, frozen, _ = await prepare(world)
        world.slow_syncs_s[frozen.name] = 0.5
        await wait_until(lambda: frozen.cluster._health._disk._started_at is not None)
        world.freezer.freeze(frozen.name)
        await trio.sleep(25)
        world.slow_syncs_s.clear()
        world.freezer.resume(frozen.name)
        for _ in range(30):
            await trio.sleep(0.25)
            assert not any(node.cluster.health.has_withdrawn for node in world.living)
        assert world.departures == [frozen.name]

    run_scenario(script)


@pytest.mark.parametrize(("nodes", "sync_s"), [(3, 6), (3, 12), (1, 12)])
def test_slow_disks_take_the_first_rows_of_a_partition_and_keep_its_replicas(nodes, sync_s, caplog):
    async def script(world):
        node = world.living[0]
        await node.sql("CREATE TABLE p (day INT, id INT) CLUSTERED INTO 3 SHARDS PARTITIONED BY (day)")
        world.slow_syncs_s.update(dict.fromkeys(world.names, sync_s))
        assert await node.sql("INSERT INTO p SELECT 1, g FROM generate_series(1, 20) g") == 20
        assert "from the in-sync set" not in caplog.text
        assert world.departures == []

    run_scenario(script, nodes=nodes)


@pytest.mark.parametrize("seed", [1, 2])
def test_a_table_that_is_created_across_a_broken_link_does_not_keep_both_nodes(seed):
    async def script(world):
        nodes = await prepare(world)
        cut(world, nodes[1], nodes[2])
        await nodes[0].sql("CREATE TABLE new (id INT PRIMARY KEY) CLUSTERED INTO 6 SHARDS")
        with trio.fail_after(30):
            assert await nodes[0].sql("INSERT INTO new SELECT * FROM generate_series(1, 40)") == 40
            await wait_until(lambda: world.departures)
        for node in nodes:
            if node.name not in world.departures:
                assert len(await fetch(node, f"SELECT id FROM new WHERE id IN {tuple(range(41))}")) == 40
        assert len(world.departures) == 1

    run_scenario(script, seed=seed)


def test_writes_stop_waiting_for_a_decision_once_both_nodes_of_a_broken_link_stay():
    async def script(world):
        master, one, other = await prepare(world)
        await create_only_copy(one)
        await create_only_copy(other)
        cut(world, one, other)
        await trio.sleep(15)
        with trio.fail_after(8):
            assert await master.sql("INSERT INTO t SELECT * FROM generate_series(1, 20)") == 20

    run_scenario(script)
