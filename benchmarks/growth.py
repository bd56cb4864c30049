"""Measures each kind of query over 1 and 30 million rows on a node with a ``memory.limit`` of 2 GiB, and ten queries
concurrently.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import tempfile
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from benchmarks import engines
from benchmarks.common import Claim
from harness.installs import InstalledCluster
from harness.processes import Node, peak_memory_mib

ROWS = (1_000_000, int(os.environ.get("BENCH_ROWS", "30000000")))
LIMIT_MIB = 2048
TABLE = "CREATE TABLE events (ts timestamp, site int, visitor bigint, value double, url text)"
QUERIES = {
    "sums": "SELECT sum(value), max(ts) FROM events",
    "few groups": "SELECT site, avg(value) FROM events GROUP BY 1",
    "a group for each row": "SELECT visitor, ts, count(*) FROM events GROUP BY 1, 2 ORDER BY 3 DESC LIMIT 10",
    "distinct texts": "SELECT count(DISTINCT url) FROM events",
    "pattern": "SELECT count(*) FROM events WHERE url LIKE '%777%'",
    "top rows": "SELECT * FROM events ORDER BY value DESC LIMIT 20",
    "equality": "SELECT * FROM events WHERE visitor = 4711",
    "join": "SELECT count(*), sum(b.value) FROM events a JOIN events b USING (visitor) WHERE a.value < 1",
    "hours of a time zone": "SELECT date_format('%Y-%m-%d %H', 'Europe/Berlin', ts), count(*) FROM events GROUP BY 1",
}
#: The number of warm-up runs, during which column indexes are built.
WARMING = {"equality": 50}


@contextlib.contextmanager
def limited_node() -> Iterator[Node]:
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as directory,
        InstalledCluster(Path(directory), size=1, settings=(f"memory.limit={LIMIT_MIB}mb",)) as cluster,
    ):
        yield cluster.nodes[0]


def run() -> list[Claim]:
    with limited_node() as node, peak_memory_mib(node) as peak:
        claims = []
        few, many = measure_growth(node, QUERIES, ROWS)
        for name in QUERIES:
            aim = 5 if name == "top rows" else ROWS[1] / ROWS[0]
            claims.append(Claim(f"{name}, {ROWS[1]:,} rows", many[name], few[name], "ms", "a million", aim, True))
        claims.append(Claim("peak of memory, one at a time", peak(), LIMIT_MIB, "MiB", "the limit", 1, True))
        with ThreadPoolExecutor(10) as threads:
            large = [*QUERIES.values(), QUERIES["distinct texts"]]
            assert len(list(threads.map(partial(node.sql, timeout_s=3600), large))) == 10
        return [*claims, Claim("peak of memory, ten at once", peak(), LIMIT_MIB, "MiB", "the limit", 1, True)]


def measure_growth(node: Node, names: Collection[str], sizes: Sequence[int]) -> list[dict[str, float]]:
    """Grow a table to each number of rows, and return the milliseconds of the named queries at each."""
    node.sql(TABLE)
    return [_load_and_time(node, names, first, end) for first, end in itertools.pairwise((0, *sizes))]


def load(node: Node, first: int, end: int) -> None:
    """Grow the table from ``first`` rows to ``end``, and merge its segments."""
    node.sql(
        f"""INSERT INTO events SELECT 1700000000000 + n * 100, n % 100, n * 7919 % 9999991, random() * 1000,
        'https://example.org/articles/' || (n * 104729 % 3000017) FROM generate_series({first + 1}::bigint,
        {end}::bigint) g(n)""",
        timeout_s=3600,
    )
    node.sql("OPTIMIZE TABLE events", timeout_s=3600)
    assert node.sql("SELECT count(*) FROM events")["rows"] == [[end]]


def _load_and_time(node: Node, names: Collection[str], first: int, end: int) -> dict[str, float]:
    ours, times = engines.cratepy(node), {}
    load(node, first, end)
    for name in names:
        sql = QUERIES[name]
        first_ms = engines.milliseconds(ours, sql, WARMING.get(name, 1))
        times[name] = first_ms if first_ms > 3000 else engines.milliseconds(ours, sql)
        print(f"{end:>12,} rows  {name:24} {times[name]:9.1f} ms", flush=True)
    return times
