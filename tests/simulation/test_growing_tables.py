"""Tests on simulated nodes that tables begin with one shard, and gain shards while agents and statements use them."""

from __future__ import annotations

import itertools
import shutil
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from unittest import mock

import pytest
import trio

from cratepy.cluster.metadata.resizes import describe_resize_wait
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import ClusterState
from tests import effort
from tests.named_limits import limits
from tests.simulation.database.cluster import REPOSITORY_PATH, Cluster
from tests.simulation.database.disks import Disks
from tests.simulation.database.layouts import DAY_MS
from tests.simulation.nodes.node import ConnectionLost
from tests.simulation.nodes.postgres_tools import run_tool
from tests.simulation.nodes.protocol_clients import Refused
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import World
from tests.simulation.test_repeated_requests import FINE_NS, WAIT, count_lines, encode, send

GROW_QUICKLY = "SET GLOBAL PERSISTENT cluster.auto_shards.interval = '200ms', cluster.auto_shards.rows_per_second = 5"
SHARDS = "SELECT number_of_shards FROM sys.auto_shards WHERE table_name = ? ORDER BY partition_ident"


def run(script: Callable[[Cluster], Awaitable[None]], *, seed: int = 1) -> None:
    async def start_and_run(world: World) -> None:
        await (cluster := Cluster(world, Disks())).start()
        with mock.patch.multiple(limits, CHANGE_PAGE_ROWS=200, CHANGE_PAGE_BYTES=100_000, ID_LAYOUT_LEAD_S=2):
            await script(cluster)

    world = World(seed, nodes=3, make_process=ServingProcess)
    world.network.delay_s = (0.0002, 0.005)
    world.run(start_and_run)


async def list_shards(cluster: Cluster, table: str) -> list[int]:
    """Return the number of shards of a table, followed by those of its partitions."""
    return [shards for (shards,) in await cluster.sql(SHARDS, args=[table])]


def encode_lines(name: str, after_s: float) -> bytes:
    return encode([(FINE_NS + int(after_s * 1000) * 10**6, name)] * 40)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
@pytest.mark.parametrize("ahead_s", [0, 9 * 3600], ids=["right clock", "wrong time zone"])
def test_a_table_of_logs_grows_and_stores_each_retry_once(seed: int, ahead_s: int) -> None:
    async def script(cluster: Cluster) -> None:
        bodies = {"first": encode_lines("first", 0)}
        await send(cluster, bodies["first"])
        assert await list_shards(cluster, "logs") == [1, 1]
        await cluster.sql(GROW_QUICKLY)
        while await list_shards(cluster, "logs") != [3, 3]:
            assert len(bodies) < 100
            name = f"request {len(bodies)}"
            bodies[name] = encode_lines(name, cluster.world.now() + ahead_s)
            await send(cluster, bodies[name])
            await trio.sleep(0.2)
        [[reason]] = await cluster.sql("SELECT reason FROM sys.auto_shards WHERE partition_ident <> ''")
        assert "rows a second" in reason

        bodies["next month"] = encode_lines("next month", 32 * DAY_MS / 1000)
        for body in bodies.values():
            await send(cluster, body)
        assert await count_lines(cluster) == dict.fromkeys(bodies, 40)
        assert await list_shards(cluster, "logs") == [3, 3, 3]
        newest = 'SELECT num_docs FROM sys.shards WHERE "primary" ORDER BY partition_ident DESC, 1 LIMIT 3'
        assert await cluster.sql(newest) == [[0], [0], [40]], "a request still goes to one shard"

        await cluster.sql(f"CREATE REPOSITORY r TYPE fs WITH (location = '{REPOSITORY_PATH}')")
        await cluster.sql(f"CREATE SNAPSHOT r.s TABLE otel.logs {WAIT}")
        await cluster.sql("DROP TABLE otel.logs")
        await cluster.sql(f"RESTORE SNAPSHOT r.s TABLE otel.logs {WAIT}")
        for name in ("first", "next month"):
            await send(cluster, bodies[name])
        assert await count_lines(cluster) == dict.fromkeys(bodies, 40)
        assert await list_shards(cluster, "logs") == [3, 3, 3]

    run(script, seed=seed)


def test_numbers_that_a_user_has_chosen_keep_their_meaning() -> None:
    async def script(cluster: Cluster) -> None:
        await cluster.sql("CREATE TABLE plain (id INT) PARTITIONED BY (id)")
        await cluster.sql("CREATE TABLE asked (id INT) WITH (auto_shards = true)")
        [[definition]] = await cluster.sql("SHOW CREATE TABLE asked")
        await cluster.sql(definition.replace("asked", "shown"))
        await cluster.sql("ALTER TABLE asked SET (number_of_shards = 2)")
        await cluster.sql("SET GLOBAL ingest.number_of_shards = 0")
        await send(cluster, encode_lines("line", 0))
        numbers = "SELECT table_name, number_of_shards FROM information_schema.tables WHERE number_of_shards > 0"
        assert dict(await cluster.sql(numbers)) == {"plain": 6, "asked": 2, "shown": 1, "logs": 3}
        assert await cluster.sql("SELECT table_name FROM sys.auto_shards") == [["shown"]]
        await cluster.sql("CREATE USER stranger")
        await cluster.sql("GRANT DQL ON SCHEMA sys TO stranger")
        assert await cluster.sql("SELECT * FROM sys.auto_shards", user="stranger") == []
        with pytest.raises(Refused, match="cannot have auto_shards"):
            await cluster.sql("CREATE MATERIALIZED VIEW v WITH (auto_shards = true) AS SELECT id FROM asked")

    run(script)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
def test_a_table_keeps_its_rows_if_a_node_dies_while_it_grows(seed: int) -> None:
    async def script(cluster: Cluster) -> None:
        await cluster.sql("CREATE TABLE t (id INT PRIMARY KEY) WITH (auto_shards = true)")
        await cluster.sql(GROW_QUICKLY)
        acknowledged, has_crashed = set(), False
        for key in range(500):
            with suppress(*((Refused, ConnectionLost) if has_crashed else ())):
                await cluster.sql(f"INSERT INTO t VALUES ({key})")
                acknowledged.add(key)
            if not has_crashed and len(cluster.state.tables) > 1:
                cluster.world.crash(cluster.chance.choice(cluster.world.names), is_power_cut=True)
                await cluster.start()
                has_crashed = True
            if await list_shards(cluster, "t") == [3]:
                break
        assert has_crashed
        assert await list_shards(cluster, "t") == [3]
        await cluster.sql("REFRESH TABLE t")
        stored = Counter(key for (key,) in await cluster.sql("SELECT id FROM t"))
        assert all(stored[key] == 1 for key in acknowledged)

    run(script, seed=seed)


@pytest.mark.long
def test_writers_that_outrun_the_resize_are_slowed_down_until_it_ends() -> None:
    async def script(cluster: Cluster) -> None:
        await cluster.sql("CREATE TABLE t (id INT) WITH (auto_shards = true)")
        await cluster.sql(GROW_QUICKLY)
        await cluster.sql("SET GLOBAL cluster.auto_shards.interval = '50ms'")
        delays = []
        with mock.patch.multiple(limits, CHANGE_PAGE_BYTES=400, MIRROR_CHECKPOINT_S=0.2):
            for count in itertools.count(1):
                assert count < 300, "the resize never catches up"
                await cluster.sql("INSERT INTO t SELECT * FROM generate_series(1, 100)")
                [[shards, delay_ms]] = await cluster.sql("SELECT number_of_shards, write_delay_ms FROM sys.auto_shards")
                delays.append(delay_ms)
                if shards == 3:
                    break
        assert max(delays) > delays[-1] == 0
        await cluster.sql("REFRESH TABLE t")
        assert await cluster.sql("SELECT count(*) FROM t") == [[100 * count]]

    run(script)


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("pg_dump"), reason="needs pg_dump: apt-get install -y postgresql-client")
def test_a_dump_keeps_the_setting_and_the_number_of_shards() -> None:
    async def script(cluster: Cluster) -> None:
        await cluster.sql("CREATE TABLE t (id INT) CLUSTERED INTO 2 SHARDS WITH (auto_shards = true)")
        await send(cluster, encode_lines("line", 0))
        dump = await run_tool(cluster.processes[0], ["pg_dump"])
        await cluster.sql("DROP TABLE t, otel.logs")
        await run_tool(cluster.processes[0], ["psql", "-Xq", "-vON_ERROR_STOP=1"], script=dump)
        assert await list_shards(cluster, "t") == [2]
        assert await list_shards(cluster, "logs") == [1, 1]
        assert await count_lines(cluster) == {"line": 40}

    run(script)


@pytest.mark.long
def test_a_partition_can_be_moved_to_a_repository_while_it_grows() -> None:
    async def script(cluster: Cluster) -> None:
        await cluster.sql("CREATE TABLE t (id INT, day INT) PARTITIONED BY (day) WITH (auto_shards = true)")
        await cluster.sql(f"CREATE REPOSITORY r TYPE fs WITH (location = '{REPOSITORY_PATH}')")
        await cluster.sql(GROW_QUICKLY)
        count = 0
        with mock.patch("cratepy.shards.mirroring.resizing.describe_resize_wait", return_value="it takes hours"):
            while not await cluster.sql("SELECT 1 FROM sys.resizes"):
                assert count < 500
                await cluster.sql("INSERT INTO t VALUES (1, 1)")
                count += 1
            await cluster.sql("ALTER TABLE t PARTITION (day = 1) MOVE TO REPOSITORY r")
        assert await cluster.sql("SELECT count(*) FROM t") == [[count]]
        assert await list_shards(cluster, "t") == [3, 1]

    run(script)


@pytest.mark.parametrize("partitioning", ["PARTITIONED BY (day)", pytest.param("", marks=pytest.mark.long)])
def test_a_rewrite_does_not_wait_for_an_automatic_resize(partitioning: str) -> None:
    def describe_wait(state: ClusterState, leader: TableDefinition) -> str:
        return describe_resize_wait(state, leader) if leader.rewrite else "it takes hours"

    async def script(cluster: Cluster) -> None:
        await cluster.sql(f"CREATE TABLE original (id INT, day INT) {partitioning} WITH (auto_shards = true)")
        await cluster.sql("CREATE TABLE t (LIKE original)")
        await cluster.sql(GROW_QUICKLY)
        count = 0
        with mock.patch("cratepy.shards.mirroring.resizing.describe_resize_wait", describe_wait), trio.fail_after(30):
            while not await cluster.sql("SELECT 1 FROM sys.resizes"):
                await cluster.sql("INSERT INTO t SELECT 1, 1 FROM generate_series(1, 10)")
                count += 10
                await trio.sleep(0.2)
            await cluster.sql("ALTER TABLE t ALTER id TYPE text")
        assert await cluster.sql("SELECT id, count(*) FROM t GROUP BY 1") == [["1", count]]

    run(script)


@pytest.mark.long
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=3))
def test_a_backfill_and_its_rollup_count_each_row_once_while_partitions_grow_and_nodes_restart(seed: int) -> None:
    async def script(cluster: Cluster) -> None:
        world = cluster.world
        await cluster.sql("CREATE TABLE t (n INT, day TIMESTAMP) PARTITIONED BY (day) WITH (auto_shards = true)")
        hourly = "SELECT date_trunc('hour', day) AS hour, count(*) AS total FROM t GROUP BY 1"
        await cluster.sql(f"CREATE MATERIALIZED VIEW v CLUSTERED INTO 1 SHARDS AS {hourly}")
        await cluster.sql(GROW_QUICKLY)
        acknowledged = set()
        counter = itertools.count()
        end = world.now() + 16

        async def keep_writing() -> None:
            while world.now() < end:
                await trio.sleep(0.25)
                if not all(process.is_ready for process in cluster.processes):
                    continue
                numbers = list(itertools.islice(counter, cluster.chance.choice([1, 5, 30])))
                days = (int(world.now() / 3), 1000)
                rows = ", ".join(f"({number}, {cluster.chance.choice(days) * DAY_MS})" for number in numbers)
                with suppress(Refused, ConnectionLost):
                    if (await cluster.ask(f"INSERT INTO t VALUES {rows}"))["rowcount"] == len(numbers):
                        acknowledged.update(numbers)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_writing)
            nursery.start_soon(keep_writing)
            for count in (1, 3, 1):
                await trio.sleep(cluster.chance.uniform(3, 5))
                for name in cluster.chance.sample(world.names, count):
                    world.crash(name, is_power_cut=True)
                    world.start(name)
        await cluster.wait_until_settled()
        await cluster.sql("REFRESH TABLE t")
        stored = [number for (number,) in await cluster.sql("SELECT n FROM t")]
        assert len(stored) == len(set(stored))
        assert acknowledged <= set(stored)
        assert await cluster.sql("SELECT sum(total) FROM v") == [[len(stored)]]
        assert (await list_shards(cluster, "t")).count(3) > 2

    with mock.patch.object(limits, "BACKFILL_PARTITIONS", 1):
        run(script, seed=seed)
