"""Measures a month of logs and metrics in cold partitions, on an S3 mock that adds 20 ms to every request.

Each query runs on local partitions, then on cold ones after a restart with an empty cache, and again with a warm one.
The mock runs in this process. ``BENCH_ROWS`` is the number of rows of each table.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import statistics
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.common import Claim, cratepy_node
from harness.processes import Node, SqlError, polls
from tests.storage.repository.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server

ROWS: Final = int(os.environ.get("BENCH_ROWS", "15000000"))
DAYS: Final = 30
LATENCY_S: Final = 0.02
_DAY_MS: Final = 86_400_000
_DAY: Final = "day TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('day', ts)"
#: The columns of each table, its settings, and the values of row ``i`` after its time.
_TABLES: Final = {
    "logs": (
        "service TEXT, bytes INTEGER, trace_id TEXT, message TEXT",
        "",
        "'service-' || (i % 20), (random() * 1e6)::int, md5(i::text), 'user ' || md5((-i)::text) || ' has logged in'",
    ),
    "metrics": (
        "host TEXT, value DOUBLE PRECISION",
        "WITH (sort_key = 'host, ts')",
        "'host-' || (i % 1000), random()",
    ),
}
_AGGREGATION: Final = "one day's aggregation"
#: The table and the text of each query.
_QUERIES: Final = {
    "one trace id": ("logs", "SELECT ts, message FROM logs WHERE trace_id = md5('777')"),
    "one series": ("metrics", "SELECT count(*), max(value), max(ts) FROM metrics WHERE host = 'host-7'"),
    _AGGREGATION: ("logs", f"SELECT service, sum(bytes) FROM logs WHERE day = {_DAY_MS} GROUP BY 1 ORDER BY 1"),
}
_OTHER: Final = "SELECT sum(n) FROM other"


class _Fetched(NamedTuple):
    seconds: float
    requests: int
    size: int


def run() -> list[Claim]:
    with cratepy_node() as node, S3Server() as server:
        _load(node)
        node.sql(
            f"CREATE REPOSITORY s3 TYPE s3 WITH (bucket = '{BUCKET}', endpoint = '{server.endpoint}', "
            f"access_key = '{ACCESS_KEY}', secret_key = '{SECRET_KEY}', max_retries = 1)"
        )
        local_s = {name: _time_warm(node, query) for name, (_, query) in _QUERIES.items()}
        answers = {name: node.sql(query)["rows"] for name, (_, query) in _QUERIES.items()}
        shards, quiet_s = node.data / "nodes" / "0" / "indices", _time_warm(node, _OTHER)
        local_bytes, server.latency_s = _measure(shards), LATENCY_S
        moving_s = _move_all(node)
        sizes = dict(node.sql("SELECT table_name, sum(cold_bytes) FROM sys.partition_tiers GROUP BY 1")["rows"])
        claims = [Claim("another table during the moves", moving_s * 1e3, quiet_s * 1e3, "ms", "before", 1.2, True)]
        for name, (table, query) in _QUERIES.items():
            _restart_without_cache(node)
            fetched = _fetch(node, query)
            assert node.sql(query)["rows"] == answers[name], name
            print(f"  {name}: {fetched.requests} requests, {fetched.size:,} bytes, {fetched.seconds:.2f} s", flush=True)
            if name == _AGGREGATION:
                plain_s = _time_download(server, fetched.size)
                claims.append(Claim(f"{name}, empty cache", fetched.seconds, plain_s, "s", "a download", 3, True))
            else:
                size, whole = fetched.size / 1e6, sizes[table] / 1e6
                claims.append(Claim(f"{name}, empty cache", size, whole, "MB", "the table", 0.05, True))
            warm_s = _time_warm(node, query)
            claims.append(Claim(f"{name}, warm cache", warm_s * 1e3, local_s[name] * 1e3, "ms", "local", 1.2, True))
        claims.append(
            Claim("disk without the cache", _measure(shards) / 1e6, local_bytes / 1e6, "MB", "local", 0.02, True)
        )
        server.lasting_trouble = "slow down"
        with ThreadPoolExecutor(4) as threads:
            for _ in range(4):
                threads.submit(_ask_in_vain, node)
            failing_s = _time_warm(node, _OTHER)
        return [*claims, Claim("another table in an outage", failing_s * 1e3, quiet_s * 1e3, "ms", "before", 1.2, True)]


def _load(node: Node) -> None:
    per_day = ROWS // DAYS
    for name, (columns, settings, values) in _TABLES.items():
        node.sql(
            f"CREATE TABLE {name} (ts TIMESTAMPTZ, {columns}, {_DAY}) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day) "
            + settings
        )
        names = ", ".join(column.split()[0] for column in columns.split(", "))
        for day in range(DAYS):
            node.sql(
                f"INSERT INTO {name} (ts, {names}) SELECT i * {_DAY_MS} / {per_day}, {values} "
                f"FROM generate_series({day * per_day}::bigint, {(day + 1) * per_day - 1}) AS g (i)",
                timeout_s=600,
            )
    node.sql("CREATE TABLE other (n INTEGER) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO other SELECT * FROM generate_series(1, 10000)")
    node.sql("OPTIMIZE TABLE logs, metrics, other WITH (max_num_segments = 1)", timeout_s=3600)


def _move_all(node: Node) -> float:
    """Make all partitions cold, and return the median time of a query of another table meanwhile."""
    statements = [
        f"ALTER TABLE {name} PARTITION (day = {day * _DAY_MS}) MOVE TO REPOSITORY s3"
        for name in _TABLES
        for day in range(DAYS)
    ]
    with ThreadPoolExecutor(2) as threads:
        moves, times = [threads.submit(node.sql, one, timeout_s=3600) for one in statements], list[float]()
        while not times or not moves[-1].done():
            times.append(_time(node, _OTHER))
            time.sleep(0.01)
        for move in moves:
            move.result()
    return statistics.median(times)


def _restart_without_cache(node: Node) -> None:
    node.stop()
    shutil.rmtree(node.data / "nodes" / "0" / "cold-cache", ignore_errors=True)
    node.start()
    for _ in polls(120):
        with contextlib.suppress(OSError, SqlError):
            node.sql(f"{_OTHER} UNION ALL SELECT count(*) FROM logs UNION ALL SELECT count(*) FROM metrics")
            node.sql("SELECT count(*) FROM sys.snapshots")  # This opens the repository.
            return


def _fetch(node: Node, query: str) -> _Fetched:
    counts = "SELECT requests, fetched_bytes FROM sys.cold_caches"
    (before,), seconds, (after,) = node.sql(counts)["rows"], _time(node, query), node.sql(counts)["rows"]
    return _Fetched(seconds, after[0] - before[0], after[1] - before[1])


def _time_download(server: S3Server, size: int) -> float:
    """Return the time of a single request for an object of this size."""
    server.objects["plain"] = bytes(size), next(iter(server.objects.values()))[1]
    request = urllib.request.Request(f"{server.endpoint}/{BUCKET}/plain", headers={"Authorization": server.credential})
    begun = time.perf_counter()
    with urllib.request.urlopen(request) as reply:
        reply.read()
    return time.perf_counter() - begun


def _ask_in_vain(node: Node) -> None:
    for _ in range(5):
        with contextlib.suppress(SqlError):
            node.sql("SELECT max(length(message)) FROM logs")


def _time(node: Node, query: str) -> float:
    begun = time.perf_counter()
    node.sql(query, timeout_s=600)
    return time.perf_counter() - begun


def _time_warm(node: Node, query: str) -> float:
    return statistics.median(_time(node, query) for _ in range(15))


def _measure(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
