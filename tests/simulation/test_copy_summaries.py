"""Tests that lists of names and searches leave idle copies asleep, and answer as they would without summaries."""

from __future__ import annotations

import gc
import json
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.storage.shard import Shard
from harness import prometheus, shippers
from tests import effort
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import DAY_MS
from tests.simulation.nodes.world import FIRST_WALL_MS
from tests.simulation.test_repeated_requests import JSON, run

_DAYS = 6
_FIRST_MS = (FIRST_WALL_MS // DAY_MS - _DAYS) * DAY_MS
_HOUR_MS = DAY_MS // 24
_TABLES = {"lines": "doc.m", "remote write": "doc.samples", "otlp": "doc.metrics"}
#: The name of a metric without its prefix, its labels, and the hours of the day at which it has samples.
_Series = tuple[str, dict[str, str], range]


async def _write(cluster: Cluster, route: str, day: int, series: Sequence[_Series]) -> None:
    samples = [
        (name, labels, _FIRST_MS + day * DAY_MS + hour * _HOUR_MS) for name, labels, hours in series for hour in hours
    ]
    if route == "lines":
        lines = [f"m,{','.join(map('='.join, labels.items()))} {name}=1 {time}" for name, labels, time in samples]
        await cluster.post("/write?db=doc&precision=ms", "\n".join(lines).encode(), {})
    elif route == "remote write":
        parts = [
            prometheus.encode_series({"__name__": f"m_{name}", **labels}, [(time, 1)]) for name, labels, time in samples
        ]
        await cluster.post("/api/v1/write?schema=doc", prometheus.compress(b"".join(parts)), dict(prometheus.HEADERS))
    else:
        metrics = []
        for name, labels, time in samples:
            attributes = [
                {"key": key.replace("_", "."), "value": {"stringValue": text}} for key, text in labels.items()
            ]
            point = {"timeUnixNano": str(time * 10**6), "attributes": attributes}
            if name == "h":
                point |= {"count": 2, "explicitBounds": [day], "bucketCounts": [1, 1]}
                metrics.append({"name": "m_h", "histogram": {"aggregationTemporality": 2, "dataPoints": [point]}})
            else:
                metrics.append({"name": f"m_{name}", "gauge": {"dataPoints": [{**point, "asDouble": 1}]}})
        body = {"resourceMetrics": [{"scopeMetrics": [{"metrics": metrics}]}]}
        await cluster.post("/v1/metrics?schema=doc", json.dumps(body).encode(), JSON)


def _list_copies(cluster: Cluster) -> list[Shard]:
    shards = [shard for node in cluster.processes for shard in node.statements.store.shards()]
    return [shard for shard in shards if shard.definition.partition is not None]


async def _wait_until_summarized(cluster: Cluster) -> None:
    await cluster.wait_until(
        lambda: all(copy.is_idle and not copy.needs_summary for copy in _list_copies(cluster)), "a copy stays active"
    )


async def _ask(cluster: Cluster, query: str) -> tuple[list[Any], int]:
    """Return the rows of a query on idle copies, and the number of copies that it has woken."""
    await _wait_until_summarized(cluster)
    rows = await cluster.sql(query)
    return rows, sum(not copy.is_idle for copy in _list_copies(cluster))


async def _compare(cluster: Cluster, query: str) -> None:
    rows = await cluster.sql(query)
    with mock.patch.object(Shard, "summary", None):
        assert sorted(rows, key=str) == sorted(await cluster.sql(query), key=str), query


def _list(option: str, selector: str = "{}", hours: Sequence[int] = (0, 24 * _DAYS)) -> str:
    first, last = (f"{_FIRST_MS + hour * _HOUR_MS}::timestamptz" for hour in hours)
    return f"SELECT labels FROM promql_series('{selector}', {first}, {last}, schema => 'doc'{option})"


@pytest.mark.parametrize("route", _TABLES)
def test_a_list_reads_one_of_the_days_that_have_the_same_answer(route: str) -> None:
    async def script(cluster: Cluster) -> None:
        await cluster.sql("SET GLOBAL ingest.number_of_shards = 1")
        for day in range(_DAYS):
            names = "abh" if day == 2 else "ah"
            await _write(cluster, route, day, [(name, {"app_id": "x", "pod": f"p{day}"}, range(24)) for name in names])
        names, woken = await _ask(cluster, _list(", values_of => '__name__'"))
        assert ([{"__name__": "m_b"}] in names, woken) == (True, 2)
        assert await _ask(cluster, _list(", values_of => 'app_id'", "m_a")) == ([[{"app_id": "x"}]], 2)
        assert len(await cluster.sql(_list(", values_of => 'pod'"))) == _DAYS
        await _compare(cluster, _list(", values_of => 'le'"))
        await _write(cluster, route, 1, [("late", {"app_id": "y"}, range(1))])
        await trio.sleep(1)
        assert len(await cluster.sql(_list(", values_of => 'app_id'"))) == 2

    run(script)


def test_a_summary_keeps_no_file_of_a_dropped_table_mapped() -> None:
    async def script(cluster: Cluster) -> None:
        await _write(cluster, "otlp", 0, [("a", {"pod": "p"}, range(24))])
        with mock.patch.object(gc, "collect"):
            await _wait_until_summarized(cluster)
            await cluster.sql("DROP TABLE doc.metrics")
            await trio.sleep(5)
            assert not [path for node in cluster.processes for path in node.statements.store.list_deleted_files().paths]

    gc.disable()
    try:
        run(script)
    finally:
        gc.enable()


def test_a_day_from_before_a_column_with_a_default_does_not_stand_for_one_without_values() -> None:
    async def script(cluster: Cluster) -> None:
        await cluster.sql("SET GLOBAL ingest.number_of_shards = 1")
        series = [("a", {"pod": "p"}, range(24))]
        await _write(cluster, "lines", 1, series)
        await _wait_until_summarized(cluster)
        await cluster.sql("ALTER TABLE m ADD COLUMN added double DEFAULT 1")
        await cluster.sql("ALTER TABLE m ALTER added DROP DEFAULT")
        for day in (0, 2):
            await _write(cluster, "lines", day, series)
        names = [[{"__name__": "m_a"}], [{"__name__": "m_added"}]]
        assert await _ask(cluster, _list(", values_of => '__name__'")) == (names, 2)

    run(script)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=30))
def test_random_lists_are_the_same_without_summaries(seed: int) -> None:
    chance = random.Random(seed)
    route = list(_TABLES)[seed % 3]

    async def script(cluster: Cluster) -> None:
        await cluster.sql("SET GLOBAL ingest.number_of_shards = 1")
        for day in range(_DAYS):
            # The days often have the same values, and differ only in which of them come together.
            pods = chance.sample("pq", 2)
            series = [("a", {"app_id": app, "pod": pod}, range(24)) for app, pod in zip("xy", pods, strict=True)]
            if chance.random() < 0.6:
                labels = chance.choice([series[0][1], series[1][1], {"app_id": "x", "zone": "z"}])
                series.append((chance.choice("bh"), labels, chance.choice([range(8), range(16, 24)])))
            await _write(cluster, route, day, series)
        await _wait_until_summarized(cluster)
        start_ms = _FIRST_MS + chance.randrange(_DAYS * 3) * 8 * _HOUR_MS
        period = f"time >= {start_ms}::timestamptz AND time < {start_ms + 8 * _HOUR_MS}::timestamptz"
        await cluster.sql(f"DELETE FROM {_TABLES[route]} WHERE {period}")
        await _wait_until_summarized(cluster)
        options = ["", ", names_only => true", *(f", values_of => '{name}'" for name in ("__name__", "pod", "le"))]
        selectors = ["{}", "m_b", '{app_id="x"}', '{pod=~"p.*"}', 'm_a{app_id!="x", pod="q"}', '{zone="", pod="p"}']
        for _ in range(20):
            hours = (chance.randrange(-10, 50), chance.randrange(90, 160))
            await _compare(cluster, _list(chance.choice(options), chance.choice(selectors), hours))

    run(script, seed=seed)


_LINES = (
    "plain",
    "\x1b[31mred\x1b[0m",
    "5\u212a warm",
    "naïve café東京tokyo",
    "a" * 16_000 + "tail",
    "java.io.IOError",
)
_SEARCHES = (
    *("RED", "5k", "café", "tokyo", "東京", "io.IOError", "IOErr*", "*rror", "-plain", "plain OR warm", "o1 o2"),
    *('"order o3"', "u4", "1003", "user:u2", "o1 OR -order", "o1 OR service:s", "info", "added"),
)


def test_a_search_wakes_only_the_days_that_have_its_words() -> None:
    async def send(cluster: Cluster, day: int, line: str) -> None:
        document = {"ts": _FIRST_MS + day * DAY_MS, "msg": line, "service": "s", "user": f"u{day}", "n": 1000 + day}
        await cluster.post("/jsonlines", shippers.encode_lines([document]), {})

    async def script(cluster: Cluster) -> None:
        await cluster.sql("SET GLOBAL ingest.number_of_shards = 1")
        for day, line in enumerate(_LINES):
            await send(cluster, day, f"order o{day} {line}")
        count = "SELECT count(*) FROM otel.logs WHERE "
        for condition in ("search(body, 'o2')", "search_record(body, 'u2')", "MATCH(body, 'tail')"):
            assert await _ask(cluster, count + condition) == ([[1]], 1), condition
        for query in (
            "SELECT * FROM otel.logs WHERE MATCH(body, 'absent') ORDER BY _score DESC LIMIT 3",
            "SELECT * FROM otel.logs WHERE search_record(body, 'absent') ORDER BY time DESC LIMIT 3",
        ):
            assert await _ask(cluster, query) == ([], 0), query

        # A file that is cut off, within its contents or within its pages, rules out nothing and is made again.
        (node,) = cluster.processes
        paths = [Path(path) for path in node.disk.image().names if path.endswith("/summary")]
        assert len(paths) == _DAYS
        for path, size in zip(paths, (0, 30, node.disk.size(paths[2]) - 2), strict=False):
            node.disk.append(path).truncate(size)
        cluster.world.crash(node.name, is_power_cut=False)
        await cluster.start()
        assert await cluster.sql(count + "search(body, 'order')") == [[_DAYS]]
        assert await _ask(cluster, count + "search(body, 'absent')") == ([[0]], 0)

        for text in _SEARCHES:
            if text == "added":
                await cluster.sql("ALTER TABLE otel.logs ADD COLUMN note text DEFAULT 'added'")
            for function in ("search", "search_record"):
                await _compare(cluster, f"{count}{function}(body, '{text}')")
        await send(cluster, 0, "absent no more")
        await trio.sleep(2)
        assert await cluster.sql(count + "search(body, 'absent')") == [[1]]

    run(script)
