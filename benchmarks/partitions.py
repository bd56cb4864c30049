"""Measures the cost of partitions: one node with 1,000 partitions of four shards, against the same rows unpartitioned.

It times startup and the planning of queries on single days, with and without partitions. A write to a hundred
partitions is compared with the same batch written to one. ``BENCH_PARTITIONS`` changes the number of partitions.
"""

from __future__ import annotations

import os
import statistics
import time
from typing import Final

from benchmarks.common import Claim, cratepy_node
from harness.processes import Node, polls

PARTITIONS: Final = int(os.environ.get("BENCH_PARTITIONS", "1000"))
ROUNDS: Final = 40
STARTS: Final = 5
COLUMNS: Final = "id BIGINT, ts TIMESTAMP, day TIMESTAMP AS date_trunc('day', ts), value DOUBLE PRECISION"
ONE_DAY: Final = "ts >= '2020-01-03' AND ts < '2020-01-04'"


def run() -> list[Claim]:
    with cratepy_node() as node:
        node.sql("SET GLOBAL PERSISTENT cluster.max_shards_per_node = 100000")
        node.sql(f"CREATE TABLE plain ({COLUMNS}) CLUSTERED INTO 4 SHARDS")
        _insert(node, "plain", days=PARTITIONS)
        start_without = _start_seconds(node)
        node.sql(f"CREATE TABLE parts ({COLUMNS}) CLUSTERED INTO 4 SHARDS PARTITIONED BY (day)")
        begun = time.perf_counter()
        _insert(node, "parts", days=PARTITIONS)
        made_s = time.perf_counter() - begun
        print(f"  {PARTITIONS} partitions of 4 shards were made and written in {made_s:.1f} s", flush=True)
        node.sql("REFRESH TABLE plain, parts", timeout_s=600)
        claims = [
            _compare_tables(
                node, "plan a query of one day", f"EXPLAIN SELECT sum(value) FROM {{}} WHERE {ONE_DAY} AND id > {{}}"
            ),
            _compare_tables(node, "plan a query of all days", "EXPLAIN SELECT sum(value) FROM {} WHERE id > {}"),
            _compare_tables(node, "a query of one day", f"SELECT sum(value) FROM {{}} WHERE {ONE_DAY}"),
            _writes(node),
        ]
        start_with = _start_seconds(node)
    return [Claim("start to first answer", start_with, start_without, "s", "no partitions", 1.5, True), *claims]


def _insert(node: Node, table: str, *, days: int) -> None:
    rows = f"SELECT x, '2020-01-01'::timestamp + (x || ' days')::interval, x FROM generate_series(0, {days - 1}) t(x)"
    node.sql(f"INSERT INTO {table} (id, ts, value) {rows}", timeout_s=600)


def _start_seconds(node: Node) -> float:
    """Restart the node several times, and return the median time until it is ready."""
    seconds = []
    for _ in range(STARTS):
        node.stop()
        begun = time.perf_counter()
        node.start()
        for _ in polls(120, interval_s=0.005):
            if node.is_ready():
                break
        seconds.append(time.perf_counter() - begun)
    for _ in polls(600, interval_s=0.1):
        if node.sql("SELECT count(*) FROM sys.health WHERE health = 'RED'")["rows"] == [[0]]:
            break
    return statistics.median(seconds)


def _compare_tables(node: Node, name: str, statement: str) -> Claim:
    """Time a statement on both tables alternately. A varying number in it, if it takes one, forces a new plan."""
    times: dict[str, list[float]] = {"parts": [], "plain": []}
    for turn in range(ROUNDS):
        for table, found in times.items():
            text = statement.format(table, -turn)
            begun = time.perf_counter()
            node.sql(text)
            found.append((time.perf_counter() - begun) * 1000)
    ours, peer = (statistics.median(found) for found in times.values())
    return Claim(name, ours, peer, "ms", "no partitions", 1.5, True)


def _writes(node: Node) -> Claim:
    """Compare writing 10,000 rows to 100 partitions with writing them to one."""
    rates = []
    for days in (100, 1):
        seconds = []
        for _ in range(5):
            rows = (
                f"SELECT x, '2020-01-01'::timestamp + ((x % {days}) || ' days')::interval, x "
                "FROM generate_series(1, 10000) t(x)"
            )
            begun = time.perf_counter()
            node.sql(f"INSERT INTO parts (id, ts, value) {rows}")
            seconds.append(time.perf_counter() - begun)
        rates.append(10_000 / statistics.median(seconds))
    return Claim("rows for 100 partitions at once", rates[0], rates[1], "/s", "for one", 0.5, False)
