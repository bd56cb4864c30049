"""Tests that samples in heads of series are stored exactly once on whole nodes that crash, freeze and are cut off."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from unittest import mock

import pytest
import trio

from cratepy.storage.head.series_head import SeriesHead
from harness import prometheus
from tests import effort
from tests.named_limits import limits
from tests.simulation.database.cluster import Cluster
from tests.simulation.nodes import faults
from tests.simulation.nodes.node import ConnectionLost
from tests.simulation.nodes.protocol_clients import HttpClient, Refused
from tests.simulation.nodes.scenarios import wait_all_started
from tests.simulation.nodes.world import FIRST_WALL_MS
from tests.simulation.test_repeated_requests import run

_TABLE = "prometheus.samples"
#: Small requests go into heads, which are written every few requests and at other times on each copy.
_SMALL_HEADS = {"FEW_ROWS_MAX": 0, "HEAD_ROWS_MAX": 25, "MERGE_SEGMENTS": 3}

#: The value of each sample, by its sender, the number of its series and its time.
Samples = dict[tuple[str, int, int], float]


async def repeat_until_done(cluster: Cluster, send: Callable[[HttpClient], Awaitable[object]]) -> None:
    """Send a request to any node until one has confirmed it. Some attempts are given up while they run."""
    while True:
        if ready := [process for process in cluster.processes if process.is_ready]:
            with trio.move_on_after(cluster.chance.choice([0.02, 0.1, 20])), suppress(Refused, ConnectionLost):
                client = HttpClient(cluster.chance.choice(ready), "crate")
                with closing(client.connection):
                    await send(client)
                    return
        await trio.sleep(0.3)


async def keep_sending(cluster: Cluster, sender: str, expected: Samples, end: float) -> None:
    """Send scrapes of a changing set of series, some of them late or again, and now and then change a sample."""
    chance, step = cluster.chance, 0
    while cluster.world.now() < end:
        step += 1
        time_ms = FIRST_WALL_MS + 1_000 * chance.choice([step, step, step, step - 1, step - 2.5])
        keys = [(sender, series, int(time_ms)) for series in range(step // 4, step // 4 + 6)]
        series = (
            prometheus.encode_series({"__name__": sender, "n": str(number)}, [(time, float(step))])
            for _, number, time in keys
        )
        body = prometheus.compress(b"".join(series))
        await repeat_until_done(cluster, lambda to, body=body: to.post("/api/v1/write", body, prometheus.HEADERS))
        for key in keys:
            expected.setdefault(key, float(step))
        if chance.random() < 0.3:
            _, number, time = key = chance.choice(keys)
            update = f"UPDATE {_TABLE} SET value = -1 WHERE metric = '{sender}' AND labels['n'] = '{number}'"

            async def change(client: HttpClient, statement: str = f"{update} AND time = {time}::timestamptz") -> None:
                await client.sql(f"REFRESH TABLE {_TABLE}")
                if (await client.sql(statement))["rowcount"] != 1:
                    raise Refused("the refresh has not reached the copy that was read")

            await repeat_until_done(cluster, change)
            expected[key] = -1.0
        await trio.sleep(0.2)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=30))
def test_each_sample_is_stored_once_on_every_copy_despite_faults_and_retries(seed: int) -> None:
    expected: Samples = {}

    async def script(cluster: Cluster) -> None:
        world = cluster.world
        end = world.now() + 8
        await cluster.sql("SET GLOBAL ingest.number_of_replicas = 1")
        async with trio.open_nursery() as nursery:
            for sender in "ab":
                nursery.start_soon(keep_sending, cluster, sender, expected, end)
            await trio.sleep(cluster.chance.uniform(1, 3))
            world.crash(cluster.chance.choice(world.names), is_power_cut=True)
            await faults.inject_until(world, end)
            faults.heal(world)
        # Without each node in turn, all rows come from the other copies.
        for absent in (None, *world.names):
            await cluster.start()
            await wait_all_started(world)  # A replica that is still recovering cannot take over.
            if absent is not None:
                world.crash(absent, is_power_cut=True)
            await repeat_until_done(cluster, check)

    async def check(client: HttpClient) -> None:
        await client.sql(f"REFRESH TABLE {_TABLE}")
        reply = await client.sql(f"SELECT metric, labels['n']::int, time::bigint, value FROM {_TABLE}")
        assert sorted(map(tuple, reply["rows"])) == sorted((*key, value) for key, value in expected.items())

    with (
        mock.patch.multiple(limits, **_SMALL_HEADS),
        mock.patch.object(SeriesHead, "append", autospec=True, side_effect=SeriesHead.append) as append,
    ):
        run(script, nodes=3, seed=seed)
    assert append.call_count > 10
