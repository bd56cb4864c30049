"""Measures what rollups save and cost, over thirty million readings that span about a year.

``ROLLUP_ROWS`` in the environment changes the number of readings, and ``ROLLUP_INGEST_SECONDS`` the length of each of
the four periods of ingest.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import psycopg
import pyarrow as pa
import pyarrow.parquet

from benchmarks.common import Claim, cratepy_node
from harness.processes import Node

ROWS = int(os.environ.get("ROLLUP_ROWS", "30000000"))
INGEST_SECONDS = float(os.environ.get("ROLLUP_INGEST_SECONDS", "25"))
#: Each device reports every ten seconds, from 2025-01-01 UTC on.
DEVICES = 10
READING_INTERVAL_MS = 10_000
START_MS = 1_735_689_600_000
ROWS_PER_MINUTE = DEVICES * 60_000 // READING_INTERVAL_MS
ROWS_PER_FILE = 3_000_000
RUNS = 7
#: A request of the ingest has ten seconds of readings from a hundred devices.
INGEST_DEVICES = 100
INGEST_BATCH_ROWS = 10_000
TABLE = (
    "CREATE TABLE {} (device text, ts timestamptz, value double, month AS date_trunc('month', ts)) "
    "CLUSTERED INTO 2 SHARDS PARTITIONED BY (month)"
)
VIEW = (
    "CREATE MATERIALIZED VIEW {table}_{unit} CLUSTERED INTO 1 SHARDS {options} AS SELECT date_trunc('{unit}', ts) AS "
    "bucket, device, count(*) AS n, avg(value) AS mean, min(value) AS low, max(value) AS high FROM {table} "
    "GROUP BY 1, 2"
)
#: The panels of the dashboard. They name the table, not the view.
DASHBOARD = (
    "SELECT date_trunc('day', ts), avg(value), min(value), max(value) FROM readings GROUP BY 1 ORDER BY 1",
    "SELECT date_trunc('week', ts), device, avg(value) FROM readings GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT device, count(*), avg(value), max(value) FROM readings GROUP BY 1 ORDER BY 1",
)


def run() -> list[Claim]:
    with cratepy_node() as node, psycopg.connect(node.dsn, autocommit=True) as connection:
        node.sql(TABLE.format("readings"))
        load_readings(node, 0, ROWS // 10)
        manual = """WITH ("refresh.every" = 'never')"""
        node.sql(VIEW.format(table="readings", unit="hour", options=manual), timeout_s=900)
        small_ms = measure_refresh_ms(node, ROWS // 10)
        load_readings(node, ROWS // 10 + RUNS * ROWS_PER_MINUTE, ROWS)
        node.sql("REFRESH MATERIALIZED VIEW readings_hour", timeout_s=900)
        large_ms = measure_refresh_ms(node, ROWS)
        view_ms, raw_ms = measure_dashboard_ms(connection)
        node.sql("DROP TABLE readings CASCADE")
        with_views, without_views = measure_ingest(node)
    return [
        Claim("dashboard from the rows", raw_ms, view_ms, "ms", "from an hourly view", 50, False),
        Claim(f"refresh of a minute at {ROWS:,} rows", large_ms, small_ms, "ms", "at a tenth", 1.5, True),
        Claim("ingest with two views", with_views, without_views, "rows/s", "without", 0.85, False),
    ]


def load_readings(node: Node, first: int, end: int) -> None:
    """Load the readings with the numbers from ``first`` up to ``end``, which are in the order of time."""
    names = pa.array([f"device-{number}" for number in range(DEVICES)])
    with tempfile.TemporaryDirectory(prefix="bench-rollups-") as directory:
        file = Path(directory) / "readings.parquet"
        for start in range(first, end, ROWS_PER_FILE):
            numbers = np.arange(start, min(end, start + ROWS_PER_FILE))
            columns = {
                "device": names.take(numbers % DEVICES),
                "ts": pa.array(START_MS + numbers // DEVICES * READING_INTERVAL_MS, pa.timestamp("ms", "UTC")),
                "value": np.random.default_rng(start).normal(20, 5, len(numbers)).round(2),
            }
            pa.parquet.write_table(pa.table(columns), file)
            node.sql("COPY readings FROM ? WITH (format = 'parquet')", [file.as_uri()], timeout_s=900)
    node.sql("REFRESH TABLE readings")


def time_ms(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return (time.perf_counter() - started) * 1000


def measure_refresh_ms(node: Node, first: int) -> float:
    """Add one minute of readings at a time, from number ``first`` on, and return the median time of the refreshes."""
    times = []
    for start in range(first, first + RUNS * ROWS_PER_MINUTE, ROWS_PER_MINUTE):
        load_readings(node, start, start + ROWS_PER_MINUTE)
        times.append(time_ms(lambda: node.sql("REFRESH MATERIALIZED VIEW readings_hour")))
    return statistics.median(times)


def measure_dashboard_ms(connection: psycopg.Connection[Any]) -> tuple[float, float]:
    """Return the median time of the whole dashboard with and without the view, after checking that the
    answers agree.
    """

    def read_panels() -> list[Any]:
        return [row for query in DASHBOARD for row in connection.execute(query)]

    answers, times = [], []
    for statement in ("RESET closed_access_paths", "SET closed_access_paths = 'rollups'"):
        connection.execute(statement)
        answers.append(read_panels())
        times.append(statistics.median(time_ms(read_panels) for _ in range(RUNS)))
    for fast, slow in zip(*answers, strict=True):
        assert all(a == b or abs(a - b) < 1e-9 for a, b in zip(fast, slow, strict=True)), (fast, slow)
    return times[0], times[1]


def measure_ingest(node: Node) -> tuple[float, float]:
    """Return the rows per second of bulk inserts into a table with two views on their default schedule, and into one
    without.

    The tables take turns. A turn ends when the views have caught up, so it pays for all the work that it causes.
    """
    views = {"watched": ("minute", "hour"), "plain": ()}
    for table, units in views.items():
        node.sql(TABLE.format(table))
        for unit in units:
            node.sql(VIEW.format(table=table, unit=unit, options=""))
    batches, seconds = dict.fromkeys(views, 0), dict.fromkeys(views, 0.0)
    for table in ("plain", "watched", "watched", "plain"):
        started = time.perf_counter()
        batches[table] = insert_batches(node, table, batches[table])
        node.sql(f"REFRESH TABLE {table}")
        for unit in views[table]:
            node.sql(f"REFRESH MATERIALIZED VIEW {table}_{unit}", timeout_s=900)
        seconds[table] += time.perf_counter() - started
    watched, plain = (batches[table] * INGEST_BATCH_ROWS / seconds[table] for table in views)
    return watched, plain


def insert_batches(node: Node, table: str, number: int) -> int:
    """Insert batches from ``number`` on for one period, and return the number of the next one."""
    values = np.random.default_rng(0).normal(20, 5, INGEST_BATCH_ROWS).round(2)
    # The times of a batch differ only in their last four digits, so the body is made once.
    rows = ",".join(f'["device-{row % INGEST_DEVICES}",@{row:04},{value}]' for row, value in enumerate(values))
    body = f'{{"stmt": "INSERT INTO {table} (device, ts, value) VALUES (?, ?, ?)", "bulk_args": [{rows}]}}'.encode()
    deadline = time.perf_counter() + INGEST_SECONDS
    with contextlib.closing(http.client.HTTPConnection(node.host, node.http_port)) as connection:
        while time.perf_counter() < deadline:
            filled = body.replace(b"@", str(START_MS // 10_000 + number).encode())
            connection.request("POST", "/_sql", filled, {"Content-Type": "application/json"})
            with connection.getresponse() as reply:
                answer = reply.read()
            assert reply.status == 200 and b"error" not in answer, json.loads(answer)  # noqa: PT018
            number += 1
    return number
