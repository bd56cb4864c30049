"""Compares the copy speed of a resize and a subscription with INSERT … SELECT, and measures write pauses and lag."""

from __future__ import annotations

import os
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from benchmarks.common import Claim, cratepy_node
from harness.processes import Node, polls

ROWS: Final = int(os.environ.get("BENCH_ROWS", "3000000"))
COLUMNS: Final = "(id BIGINT PRIMARY KEY, a DOUBLE PRECISION, s TEXT)"


def run() -> list[Claim]:
    with cratepy_node() as node, cratepy_node() as subscriber:
        node.sql(f"CREATE TABLE t {COLUMNS} CLUSTERED INTO 4 SHARDS")
        node.sql(f"CREATE TABLE other {COLUMNS} CLUSTERED INTO 8 SHARDS")
        _seconds(node, f"INSERT INTO t SELECT g, random(), md5(g::text) FROM generate_series(1, {ROWS}) g")
        _seconds(node, "OPTIMIZE TABLE t")
        peer_s = _seconds(node, "INSERT INTO other SELECT * FROM t") + _seconds(node, "REFRESH TABLE other")
        node.sql("DROP TABLE other")
        seconds = {
            f"resize from {old} to {new} shards": _seconds(node, f"ALTER TABLE t SET (number_of_shards = {new})")
            for old, new in ((4, 8), (8, 2), (2, 5))
        }
        pause_s = _longest_write_s(node)
        seconds["first copy of a subscription"] = _subscribe_s(node, subscriber)
        lag_s = statistics.median(_lag_s(node, subscriber, ROWS + number) for number in range(1, 10))
    return [
        *(Claim(name, ROWS / s, ROWS / peer_s, "rows/s", "INSERT … SELECT", 0.5, False) for name, s in seconds.items()),
        Claim("longest write during a resize", pause_s, 1.0, "s", "a second", 1, True),
        Claim("until a subscriber has a row", lag_s, 1.0, "s", "a second", 1, True),
    ]


def _seconds(node: Node, statement: str) -> float:
    begun = time.perf_counter()
    node.sql(statement, timeout_s=600)
    return time.perf_counter() - begun


def _longest_write_s(node: Node) -> float:
    seconds = [0.0]
    with ThreadPoolExecutor() as threads:
        resize = threads.submit(_seconds, node, "ALTER TABLE t SET (number_of_shards = 10)")
        while not resize.done():
            seconds.append(_seconds(node, f"INSERT INTO t (id) VALUES ({-len(seconds)})"))
        resize.result()
    node.sql("REFRESH TABLE t")
    assert node.sql("SELECT count(*) FROM t")["rows"] == [[ROWS + len(seconds) - 1]]
    return max(seconds)


def _until_s(node: Node, query: str) -> float:
    begun = time.perf_counter()
    assert any(node.sql(query)["rows"] for _ in polls(600))
    return time.perf_counter() - begun


def _subscribe_s(node: Node, subscriber: Node) -> float:
    node.sql("CREATE PUBLICATION p FOR TABLE t")
    subscriber.sql(f"CREATE SUBSCRIPTION s CONNECTION 'crate://127.0.0.1:{node.psql_port}?user=crate' PUBLICATION p")
    return _until_s(subscriber, "SELECT 1 FROM pg_subscription_rel WHERE srsubstate = 'r'")


def _lag_s(node: Node, subscriber: Node, key: int) -> float:
    node.sql("INSERT INTO t (id) VALUES (?)", [key])
    return _until_s(subscriber, f"SELECT 1 FROM t WHERE id = {key}")
