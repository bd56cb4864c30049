"""Measures a month of logs and metrics in cold partitions, on an S3 mock that adds 20 ms to every request.

Each query runs after a restart: on local partitions, then on cold ones with an empty cache, and again with a warm one.
The mock runs in this process. A day has 200,000 log records, and a sample of each of 1,000 hosts for every minute.
``BENCH_SIZE`` is a factor for both.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import statistics
import time
import urllib.request
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

import pyarrow as pa

from benchmarks.common import Claim, cratepy_node
from cratepy.storage.chunks.packed_numbers import decompress
from cratepy.storage.segment.segment import HEADER, META, decode_meta
from harness.processes import Node, SqlError, polls
from tests.storage.repository.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server

SIZE: Final = float(os.environ.get("BENCH_SIZE", "1"))
DAYS: Final = 30
LATENCY_S: Final = 0.02
_DAY_MS: Final = 86_400_000
_DAY: Final = "day TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('day', ts)"
#: The rows of a day at size 1, the columns of each table, its settings, and the values of row ``i`` after its time.
_TABLES: Final = {
    "logs": (
        200_000,
        "service TEXT, bytes INTEGER, trace_id TEXT, message TEXT",
        "",
        "'service-' || (i % 20), (random() * 1e6)::int, md5(i::text), 'user ' || md5((-i)::text) || ' has logged in'",
    ),
    "metrics": (
        1_440_000,
        "host TEXT, value DOUBLE PRECISION",
        "WITH (sort_key = 'host, ts')",
        "'host-' || (i % 1000), random()",
    ),
}
_AGGREGATION: Final = "one day's aggregation"
#: The table and the text of each query.
_QUERIES: Final = {
    "one trace id": ("logs", "SELECT ts, message FROM {} WHERE trace_id = md5('777')"),
    "one series": ("metrics", "SELECT count(*), max(value), max(ts) FROM {} WHERE host = 'host-7'"),
    _AGGREGATION: ("logs", "SELECT service, sum(bytes) FROM {} WHERE day = 0 GROUP BY 1 ORDER BY 1"),
}
#: The stored names of the columns that the aggregation reads.
_AGGREGATED: Final = ("c2", "c3")
#: Each table has a small twin, which stays local. Its queries load a restarted node's code.
_TWIN: Final = "_twin"
_TWIN_ROWS: Final = 70_000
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
        _restart_without_cache(node)  # The load leaves work behind, which would slow only the local queries.
        queries = {name: text.format(table) for name, (table, text) in _QUERIES.items()}
        local_s = {name: _time_warm(node, query) for name, query in queries.items()}
        answers = {name: node.sql(query)["rows"] for name, query in queries.items()}
        quiet_s, local_bytes, server.latency_s = _time_warm(node, _OTHER), _measure_disk(node), LATENCY_S
        node.sql("ALTER TABLE logs PARTITION (day = 0) MOVE TO REPOSITORY s3", timeout_s=3600)
        column_bytes = _measure_columns(server, _AGGREGATED)
        moving_s = _move_all(node)
        sizes = dict(node.sql("SELECT table_name, sum(cold_bytes) FROM sys.partition_tiers GROUP BY 1")["rows"])
        claims = [Claim("another table during the moves", moving_s * 1e3, quiet_s * 1e3, "ms", "before", 1.2, True)]
        for name, (table, text) in _QUERIES.items():
            query = queries[name]
            _create(node, table, table + _TWIN, days=1, per_day=_TWIN_ROWS)
            _restart_without_cache(node)
            _time_warm(node, text.format(table + _TWIN))
            node.sql(f"DROP TABLE {table}{_TWIN}")
            fetched = _fetch(node, query)
            assert node.sql(query)["rows"] == answers[name], name
            print(f"  {name}: {fetched.requests} requests, {fetched.size:,} bytes, {fetched.seconds:.2f} s", flush=True)
            if name == _AGGREGATION:
                size, own = fetched.size / 1e6, column_bytes / 1e6
                claims.append(Claim(f"{name}, empty cache", size, own, "MB", "its columns", 1.5, True))
                cold_ms, plain_ms = fetched.seconds * 1e3, _time_download(server, column_bytes) * 1e3
                claims.append(Claim(f"{name}, empty cache", cold_ms, plain_ms, "ms", "a download", 3, True))
            else:
                size, whole = fetched.size / 1e6, sizes[table] / 1e6
                claims.append(Claim(f"{name}, empty cache", size, whole, "MB", "the table", 0.05, True))
            warm_s = _time_warm(node, query)
            claims.append(Claim(f"{name}, warm cache", warm_s * 1e3, local_s[name] * 1e3, "ms", "local", 1.2, True))
        cold_bytes = _measure_disk(node)
        claims.append(Claim("disk without the cache", cold_bytes / 1e6, local_bytes / 1e6, "MB", "local", 0.02, True))
        server.lasting_trouble = "slow down"
        with ThreadPoolExecutor(4) as threads:
            for _ in range(4):
                threads.submit(_ask_in_vain, node)
            failing_s = _time_warm(node, _OTHER)
        return [*claims, Claim("another table in an outage", failing_s * 1e3, quiet_s * 1e3, "ms", "before", 1.2, True)]


def _create(node: Node, table: str, name: str, *, days: int, per_day: int) -> None:
    """Create one of the tables under a name, and fill and merge it."""
    _, columns, settings, values = _TABLES[table]
    node.sql(
        f"CREATE TABLE {name} (ts TIMESTAMPTZ, {columns}, {_DAY}) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day) "
        + settings
    )
    names = ", ".join(column.split()[0] for column in columns.split(", "))
    inserts = [
        f"INSERT INTO {name} (ts, {names}) SELECT i * {_DAY_MS} / {per_day}, {values} "
        f"FROM generate_series({day * per_day}::bigint, {(day + 1) * per_day - 1}) AS g (i)"
        for day in range(days)
    ]
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(lambda insert: node.sql(insert, timeout_s=600), inserts))
    node.sql(f"OPTIMIZE TABLE {name} WITH (max_num_segments = 1)", timeout_s=3600)


def _load(node: Node) -> None:
    for table, (rows, *_) in _TABLES.items():
        begun, per_day = time.perf_counter(), int(rows * SIZE)
        _create(node, table, table, days=DAYS, per_day=per_day)
        print(f"  {table}: {DAYS} days of {per_day:,} rows, loaded in {time.perf_counter() - begun:.0f} s", flush=True)
    node.sql("CREATE TABLE other (n INTEGER) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO other SELECT * FROM generate_series(1, 10000)")
    node.sql("OPTIMIZE TABLE other WITH (max_num_segments = 1)")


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
            node.wait_for_copies(120)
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


def _measure_disk(node: Node) -> int:
    return sum(path.stat().st_size for path in (node.data / "nodes" / "0" / "indices").rglob("*") if path.is_file())


def _measure_columns(server: S3Server, sources: Collection[str]) -> int:
    """Return the stored size of some columns in all segments that the bucket has."""
    size = 0
    for key, (data, _) in server.objects.items():
        if key.rpartition("/")[2].startswith(f"{META}-"):
            stored = memoryview(data)[HEADER.size :]
            meta = decode_meta(decompress(stored, HEADER.unpack_from(data)[2] or len(stored)))
            indexes = list(map(pa.ipc.read_schema(pa.py_buffer(meta.schema)).names.index, sources))
            size += sum(block.pieces[index].size for block in meta.blocks for index in indexes)
    return size
