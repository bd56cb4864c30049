"""Compares aggregates that need all values of a group with DuckDB's native tables, over two million rows."""

from __future__ import annotations

import tempfile
from pathlib import Path

import numpy as np
import psycopg
import pyarrow as pa
import pyarrow.parquet

from benchmarks.analytics import compare_query
from benchmarks.common import Claim, cratepy_node

ROWS = 2_000_000
GROUPS = 100_000
CREATE = "CREATE TABLE points (x double, g bigint, k integer, s text, d numeric(18, 4)) CLUSTERED INTO 4 SHARDS"
#: The expression for cratepy and for DuckDB, by name. percentile takes the value at ⌊n·q⌋ and quantile_disc the one at
#: ⌈n·q⌉ - 1, which agree if n·q is not an integer.
QUERIES = {
    "sum": ("sum(x)", "sum(x)"),
    "count(DISTINCT double)": ("count(DISTINCT x)", "count(DISTINCT x)"),
    "max_by": ("max_by(s, g)", "arg_max(s, g)"),
    "percentile": ("percentile(x, 0.90000025)", "quantile_disc(x, 0.90000025)"),
    "median": ("median(x)", "median(x)"),
    "geometric_mean": ("geometric_mean(x)", "exp(avg(ln(x)))"),
    "hyperloglog_distinct": ("hyperloglog_distinct(g)", "count(DISTINCT g)"),
    "collect_set": ("array_length(collect_set(k), 1)", "len(list(DISTINCT k))"),
    "string_agg": ("length(string_agg(s, ','))", "length(string_agg(s, ','))"),
    "avg of numerics": ("avg(d)::double", "avg(d)"),
}
GROUPED = {
    "percentile and max_by of 100,000 groups": (
        "SELECT max(p), max(m) FROM (SELECT percentile(x, 0.51) AS p, max_by(g, x) AS m FROM points GROUP BY k) t",
        "SELECT max(p), max(m) FROM (SELECT quantile_disc(x, 0.51) AS p, arg_max(g, x) AS m FROM points GROUP BY k) t",
    ),
}


def run() -> list[Claim]:
    import duckdb

    with tempfile.TemporaryDirectory(prefix="bench-points-") as directory, cratepy_node() as node:
        file = Path(directory) / "points.parquet"
        pa.parquet.write_table(generate_points(ROWS), file)
        node.sql(CREATE)
        node.sql("COPY points FROM ? WITH (format = 'parquet')", [file.resolve().as_uri()], timeout_s=900)
        node.sql("REFRESH TABLE points")
        oracle = duckdb.connect()
        oracle.execute(f"CREATE TABLE points AS SELECT * FROM read_parquet('{file}')")
        queries = {name: tuple(f"SELECT {part} FROM points" for part in both) for name, both in QUERIES.items()}
        address = f"host=127.0.0.1 port={node.psql_port} user=crate dbname=doc"
        with psycopg.connect(address, autocommit=True) as connection:
            return [
                compare_query(
                    name,
                    lambda ours=ours: connection.execute(ours).fetchall(),
                    lambda theirs=theirs: oracle.execute(theirs).fetchall(),
                )
                for name, (ours, theirs) in {**queries, **GROUPED}.items()
            ]


def generate_points(rows: int) -> pa.Table:
    chance = np.random.default_rng(1)
    numbers = chance.permutation(rows).astype(np.int64)
    return pa.table(
        {
            "x": chance.lognormal(size=rows),
            "g": numbers,
            "k": (numbers % GROUPS).astype(np.int32),
            "s": [f"text {number % 1_000}" for number in numbers.tolist()],
            "d": pa.array(numbers % 1_000_000)
            .cast(pa.decimal128(19, 0))
            .cast(pa.decimal128(24, 4))
            .cast(pa.decimal128(18, 4)),
        }
    )
