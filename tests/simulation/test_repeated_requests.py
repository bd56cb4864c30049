"""Tests that a repeated request stores each log record once, and that no other request is taken for a repeat."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from unittest import mock

import pytest
import trio

from tests import effort
from tests.named_limits import limits
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.disks import Disks
from tests.simulation.database.layouts import DAY_MS
from tests.simulation.nodes import faults
from tests.simulation.nodes.node import ConnectionLost
from tests.simulation.nodes.protocol_clients import HttpClient, Refused
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import FIRST_WALL_MS, World

JSON = {"Content-Type": "application/json"}
SECOND_NS = FIRST_WALL_MS * 10**6
FINE_NS = SECOND_NS + 123_456_789
WAIT = "WITH (wait_for_completion = true)"


def encode(lines: list[tuple[int, str]], field: str = "timeUnixNano") -> bytes:
    records = [{field: str(time_ns), "body": {"stringValue": line}} for time_ns, line in lines]
    return json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}).encode()


async def send(cluster: Cluster, body: bytes, *, schema: str = "otel", user: str = "crate") -> None:
    assert await cluster.post(f"/v1/logs?schema={schema}", body, JSON, user=user) == b"{}"


async def count_lines(cluster: Cluster, table: str = "otel.logs") -> dict[str, int]:
    await cluster.sql(f"REFRESH TABLE {table}")
    return dict(await cluster.sql(f"SELECT body, count(*) FROM {table} GROUP BY 1"))


def run(script: Callable[[Cluster], Awaitable[None]], *, nodes: int = 1, seed: int = 1) -> None:
    async def start_and_run(world: World) -> None:
        await (cluster := Cluster(world, Disks())).start()
        await cluster.sql("SET GLOBAL ingest.number_of_shards = 2, ingest.partition_interval = day")
        await script(cluster)

    world = World(seed, nodes=nodes, make_process=ServingProcess)
    world.network.delay_s = (0.0002, 0.005)
    world.run(start_and_run)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=30))
def test_each_line_is_stored_once_despite_crashes_lost_replies_and_concurrent_attempts(seed: int) -> None:
    async def script(cluster: Cluster) -> None:
        world, chance, sent = cluster.world, cluster.chance, Counter[str]()
        end = world.now() + 6

        async def attempt(body: bytes, done: trio.Event, patience_s: float) -> None:
            if ready := [process for process in cluster.processes if process.is_ready]:
                with trio.move_on_after(patience_s), suppress(Refused, ConnectionLost):
                    client = HttpClient(chance.choice(ready), "crate")
                    with closing(client.connection):
                        assert await client.post("/v1/logs", body, JSON) == b"{}"
                        done.set()

        async def keep_sending(name: str) -> None:
            while world.now() < end:
                names = [f"{name} {world.now()} {number // 2}" for number in range(chance.choice([1, 6, 50]))]
                body = encode([(FINE_NS + chance.randrange(2) * DAY_MS * 10**6, line) for line in names])
                sent.update(names)
                done = trio.Event()
                while not done.is_set():
                    async with trio.open_nursery() as nursery:
                        for _ in range(chance.choice([1, 2])):
                            nursery.start_soon(attempt, body, done, chance.choice([0.01, 0.03, 0.1, 20]))
                    await trio.sleep(0.5)

        async def disturb() -> None:
            await trio.sleep(chance.uniform(1, 2))
            world.crash(chance.choice(world.names), is_power_cut=False)
            await faults.inject_until(world, end)
            faults.heal(world)

        await cluster.sql("SET GLOBAL ingest.number_of_replicas = 1")
        with mock.patch.object(limits, "INGEST_BLOCK_ROWS", 20):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(disturb)
                for name in "ab":
                    nursery.start_soon(keep_sending, name)
        await cluster.start()
        assert await count_lines(cluster) == sent

    run(script, nodes=3, seed=seed)


def test_only_requests_that_cannot_be_new_are_recognized() -> None:
    async def script(cluster: Cluster) -> None:
        await cluster.sql("CREATE USER other")
        await cluster.sql("GRANT INSERT TO other")
        bodies = [
            encode([(FINE_NS, "fine")] * 3 + [(0, "beside a fine one")]),
            encode([(FINE_NS, "observed")], "observedTimeUnixNano"),
            encode([(0, "no time")]),
            encode([(SECOND_NS + number * 10**9, "seconds") for number in range(20)]),
            encode([(SECOND_NS + 5 * 10**6, "one millisecond")] * 20),
            encode([(SECOND_NS + number * 10**6, "many milliseconds") for number in range(20)]),
            *(encode([(FINE_NS + number, "a nanosecond apart")]) for number in range(2)),
        ]
        for body in bodies * 2:
            await send(cluster, body)
        assert await count_lines(cluster) == {
            "fine": 3,
            "beside a fine one": 1,
            "observed": 1,
            "no time": 2,
            "seconds": 40,
            "one millisecond": 40,
            "many milliseconds": 20,
            "a nanosecond apart": 2,
        }
        await send(cluster, bodies[1], user="other")
        await send(cluster, bodies[1], schema="second")
        assert await count_lines(cluster, "second.logs") == {"observed": 1}
        assert (await count_lines(cluster))["observed"] == 2
        await cluster.sql("SET GLOBAL ingest.recognize_retries = false")
        await send(cluster, bodies[1])
        assert (await count_lines(cluster))["observed"] == 3

    run(script)


@pytest.mark.parametrize("is_partitioned", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_retry_stores_exactly_the_rows_that_the_table_lacks(is_partitioned: bool) -> None:
    async def script(cluster: Cluster) -> None:
        lines = [f"line {number}" for number in range(43)]
        bodies = [encode([(FINE_NS, line) for line in part]) for part in (lines[:40], lines[40:])]

        async def repeat_after(*statements: str) -> None:
            for statement in statements:
                await cluster.sql(statement)
                await cluster.wait_until_settled()
            for body in bodies:
                await send(cluster, body)
            assert await count_lines(cluster) == dict.fromkeys(lines, 1), statements

        if not is_partitioned:
            await cluster.sql("CREATE TABLE otel.logs (time TIMESTAMPTZ, flags INT) WITH (column_policy = 'dynamic')")
        await repeat_after()
        await repeat_after("DELETE FROM otel.logs WHERE body LIKE '%1'")
        await repeat_after("UPDATE otel.logs SET flags = 1", "OPTIMIZE TABLE otel.logs")
        partition = f"PARTITION (time_partition = {FIRST_WALL_MS // DAY_MS * DAY_MS})" if is_partitioned else ""
        await repeat_after(f"ALTER TABLE otel.logs {partition} SET (number_of_shards = 8)")
        await repeat_after("ALTER TABLE otel.logs ALTER COLUMN flags TYPE TEXT")
        cluster.world.crash("n0", is_power_cut=True)
        await cluster.start()
        await repeat_after(
            "CREATE REPOSITORY r TYPE fs WITH (location = 'r')",
            "DELETE FROM otel.logs WHERE body LIKE '%2'",
            f"CREATE SNAPSHOT r.s TABLE otel.logs {WAIT}",
            "DROP TABLE otel.logs",
            f"RESTORE SNAPSHOT r.s TABLE otel.logs {WAIT}",
        )
        await repeat_after("DROP TABLE otel.logs")

    run(script)
