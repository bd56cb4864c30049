"""Compares time-series queries with DuckDB's native tables, over ten million readings of a thousand devices.

``TIME_SERIES_ROWS`` in the environment changes the number of readings.
"""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import numpy as np
import psycopg
import pyarrow as pa
import pyarrow.parquet

from benchmarks.analytics import compare_query
from benchmarks.common import Claim, cratepy_node

ROWS = int(os.environ.get("TIME_SERIES_ROWS", "10000000"))
DEVICES = 1_000
#: A device reports a reading about once a minute, and gets a new setpoint after ten readings.
READING_INTERVAL_MS = 60_000
READINGS_PER_SETPOINT = 10
#: 2025-10-23 UTC, so that the readings span the end of daylight saving time in Europe.
START_MS = 1_761_177_600_000
AIM = 1.5
RUNS = 5
TABLE = "CREATE TABLE {} (device text, ts timestamptz, value double) CLUSTERED INTO 4 SHARDS"
_DEVIATION = "count(s.value), sum(r.value - s.value), max(s.ts::timestamp)"
#: Both systems get the same text.
QUERIES = {
    "ASOF JOIN by device": (
        f"SELECT {_DEVIATION} FROM readings r ASOF JOIN setpoints s ON r.device = s.device AND r.ts >= s.ts"
    ),
    # With the tolerance in its ON clause, DuckDB would take hours.
    "ASOF JOIN with a tolerance": (
        f"SELECT {_DEVIATION} FROM readings r ASOF JOIN setpoints s ON r.device = s.device AND r.ts >= s.ts "
        "WHERE r.ts - s.ts <= INTERVAL '5 minutes'"
    ),
    "ASOF JOIN into the larger table": (
        f"SELECT {_DEVIATION} FROM setpoints s ASOF JOIN readings r ON r.device = s.device AND s.ts < r.ts"
    ),
    **{
        f"buckets of one {unit} in a time zone": (
            "SELECT extract(epoch FROM bucket), mean FROM (SELECT "
            f"time_bucket(INTERVAL '1 {unit}', ts, 'Europe/Berlin') AS bucket, avg(value) AS mean FROM readings "
            "GROUP BY 1) AS buckets"
        )
        for unit in ("hour", "day")
    },
    "percentiles by device": (
        "SELECT device, percentile_cont(0.5) WITHIN GROUP (ORDER BY value), "
        "percentile_disc(0.99) WITHIN GROUP (ORDER BY value) FROM readings GROUP BY device"
    ),
}


def run() -> list[Claim]:
    import duckdb

    with tempfile.TemporaryDirectory(prefix="bench-series-") as directory, cratepy_node() as node:
        oracle = duckdb.connect()
        oracle.execute("SET TimeZone = 'UTC'")
        for name, step in (("readings", 1), ("setpoints", READINGS_PER_SETPOINT)):
            file = Path(directory) / f"{name}.parquet"
            pa.parquet.write_table(generate_series(ROWS // step, READING_INTERVAL_MS * step), file)
            node.sql(TABLE.format(name))
            node.sql(f"COPY {name} FROM ? WITH (format = 'parquet')", [file.resolve().as_uri()], timeout_s=900)
            node.sql(f"REFRESH TABLE {name}")
            oracle.execute(f"CREATE TABLE {name} AS SELECT * FROM read_parquet('{file}')")
        with psycopg.connect(node.dsn, autocommit=True) as connection:
            return [
                compare_query(
                    name,
                    lambda sql=sql: connection.execute(sql).fetchall(),
                    lambda sql=sql: oracle.execute(sql).fetchall(),
                    aim=AIM,
                    runs=RUNS,
                )
                for name, sql in QUERIES.items()
            ]


def generate_series(rows: int, interval_ms: int) -> pa.Table:
    """Return a row for each device in each interval, at a random time within it. The rows are in the order of time."""
    chance, numbers = np.random.default_rng(interval_ms), np.arange(rows)
    times = START_MS + numbers // DEVICES * interval_ms + chance.integers(interval_ms, size=rows)
    order = times.argsort(kind="stable")
    names = pa.array([f"device-{number}" for number in range(DEVICES)])
    return pa.table(
        {
            "device": names.take(order % DEVICES),
            "ts": pa.array(times[order], pa.timestamp("ms", "UTC")),
            "value": chance.lognormal(size=rows) * interval_ms / READING_INTERVAL_MS,
        }
    )
