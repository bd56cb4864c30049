"""Compares queries over files with DuckDB, measures how they scale, and compares user-defined functions with built-in
ones.
"""

from __future__ import annotations

import itertools
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet

from benchmarks.analytics import compare_query
from benchmarks.common import Claim, cratepy_node
from harness.processes import peak_memory_mib

ROWS = 2_000_000
QUERY = "SELECT site, count(*), avg(value) FROM read_{0}('{1}/{2}.{0}') WHERE level > 2 GROUP BY site"
FUNCTIONS = {"python": "def f(x): return pc.sqrt(x)", "javascript": "function f(x) { return Math.sqrt(x) }"}


def run() -> list[Claim]:
    import duckdb

    claims = []
    with tempfile.TemporaryDirectory(prefix="bench-files-") as directory:
        _write(Path(directory))
        with cratepy_node(extra="javascript") as node:

            def rows(sql: str) -> Any:
                return node.sql(sql, timeout_s=600)["rows"]

            def theirs(sql: str) -> Any:
                return duckdb.sql(sql).fetchall()

            for kind, (size, count) in itertools.product(
                ("parquet", "csv"), {"usual": ROWS, "large": 10 * ROWS}.items()
            ):
                sql, name = QUERY.format(kind, directory, size), f"read_{kind}, {count:,} rows"
                claims.append(compare_query(name, partial(rows, sql), partial(theirs, sql), aim=1.5))
            rows(f"CREATE TABLE t AS SELECT value FROM read_parquet('{directory}/usual.parquet')")
            for language, source in FUNCTIONS.items():
                rows(f"CREATE OR REPLACE FUNCTION f(double) RETURNS double LANGUAGE {language} AS '{source}'")
                own, built_in = (partial(rows, f"SELECT sum({name}(value)) FROM t") for name in ("f", "sqrt"))
                claims.append(
                    compare_query(f"a function in {language}", own, built_in, peer="built-in", aim=10, runs=3)
                )
        for kind in ("parquet", "csv"):
            usual, large = (_alone(QUERY.format(kind, directory, size)) for size in ("usual", "large"))
            claims.append(Claim(f"read_{kind}, ten times the rows", large[0], usual[0], "ms", "usual", 10, True))
            claims.append(Claim("  its peak of memory", large[1], usual[1], "MiB", "usual", 1.5, True))
    return claims


def _alone(sql: str) -> tuple[float, float]:
    with cratepy_node() as node, peak_memory_mib(node) as peak:
        began = time.perf_counter()
        node.sql(sql, timeout_s=600)
        return (time.perf_counter() - began) * 1000, peak()


def generate_rows(rows: int) -> pa.Table:
    chance = np.random.default_rng(1)
    return pa.table(
        {
            "id": np.arange(rows),
            "seen": pa.array(1_700_000_000 + np.arange(rows), pa.timestamp("s")),
            "site": pa.array([f"site {number}" for number in range(100)]).take(chance.integers(0, 100, rows)),
            "level": chance.integers(0, 10, rows),
            "value": chance.uniform(0, 1000, rows).round(2),
        }
    )


def _write(directory: Path) -> None:
    table = generate_rows(ROWS)
    for name, rows in {"usual": table, "large": pa.concat_tables([table] * 10)}.items():
        pa.csv.write_csv(rows, directory / f"{name}.csv")
        pa.parquet.write_table(rows, directory / f"{name}.parquet", row_group_size=250_000)
