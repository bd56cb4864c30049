"""Reads a few series, and all of them, from sorted runs in which each series is spread over small blocks."""

from __future__ import annotations

import random
from functools import partial

import pytest

from cratepy.execution.promql import samples
from tests import effort
from tests.named_limits import limits
from tests.simulation.nodes.scenarios import find_master, run_scenario
from tests.simulation.nodes.world import World

_START_MS, _SCRAPES = 1_700_000_000_000, 200
_CREATE = (
    'CREATE TABLE prometheus.samples ("time" TIMESTAMPTZ, metric TEXT, labels OBJECT, series_id BIGINT, value DOUBLE, '
    'PRIMARY KEY (series_id, "time")) CLUSTERED BY (series_id) INTO 1 SHARDS '
    "WITH (number_of_replicas = 0, sort_key = 'metric, series_id, time')"
)


async def _compare_samples(world: World, *, seed: int, interval_ms: int) -> None:
    chance, node = random.Random(seed), find_master(world)
    # The names have a long prefix in common, so the statistics of a block cannot tell them apart.
    metrics = ("a", "b" * 300 + "c", "b" * 300 + "d")
    ids = {(metric, host): chance.getrandbits(62) for metric in metrics for host in "xyz"}
    rows = [
        (*series, _START_MS + scrape * interval_ms + chance.randrange(900), chance.random())
        for scrape in range(_SCRAPES)
        for series in ids
    ]
    await node.sql(_CREATE)
    for part, statement in ((rows[:750], "REFRESH"), (rows[750:1500], "OPTIMIZE"), (rows[1500:], "REFRESH")):
        values = (
            f"({at}, '{name}', {{host = '{host}'}}, {ids[name, host]}, {value})" for name, host, at, value in part
        )
        await node.sql(f"INSERT INTO prometheus.samples VALUES {', '.join(values)}")
        await node.sql(f"{statement} TABLE prometheus.samples")
    for _ in range(2):
        for metric in metrics:
            for hosts in ("y", "x|z", "x|y|z"):
                end = _START_MS + chance.randrange(_SCRAPES // 2, _SCRAPES + 20) * interval_ms
                length = chance.choice((5, 60, 2 * _SCRAPES)) * interval_ms
                query = f'{metric}{{host=~"{hosts}"}}[{length}ms]'
                found = await node.sql(f"SELECT metric, labels['host'], time, value FROM promql('{query}', {end})")
                wanted = (row for row in rows if row[0] == metric and row[1] in hosts and end - length < row[2] <= end)
                assert found == sorted(wanted), query
        await node.sql("DELETE FROM prometheus.samples WHERE value < 0.05")
        await node.sql("REFRESH TABLE prometheus.samples")
        rows = [row for row in rows if row[3] >= 0.05]


@pytest.mark.parametrize("interval_ms", [15_000, 2**27])
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
def test_a_range_vector_has_the_written_samples(seed: int, interval_ms: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """With the longer interval, the times of a block are too far apart for distances of four bytes."""
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", (256, 64)[seed % 2])
    monkeypatch.setattr(samples, "_SLICED_RUN_ROWS_MIN", 10)
    run_scenario(partial(_compare_samples, seed=seed, interval_ms=interval_ms), seed=seed, nodes=1)
