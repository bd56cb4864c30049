"""Measures the 99 TPC-DS queries at scale factor 1 beside DuckDB, on one node and on three.

The data and the texts come from DuckDB's extension. No table declares a key, and prices are decimals in both engines.
A query's first run includes its planning, and the reading of the columns that no earlier query has read.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.parquet

from benchmarks import engines
from benchmarks.common import Claim, print_claims
from harness.answers import difference
from harness.installs import InstalledCluster
from harness.processes import Node

DATA = Path(".demo/tpcds").resolve()
AIM, WORST_AIM = 1.8, 6
_TYPES = {"int32": "int", "int64": "bigint", "date32[day]": "date", "string": "text"}
_GENERATE = """import duckdb, glob, json, sys
duckdb.sql("SET enable_progress_bar = false")
duckdb.sql(f"LOAD '{glob.glob('**/tpcds.duckdb_extension', recursive=True)[0]}'")
duckdb.sql("CALL dsdgen(sf = 1)")
for (table,) in duckdb.sql("SHOW TABLES").fetchall():
    duckdb.table(table).write_parquet(f"{sys.argv[1]}/{table}.parquet")
print(json.dumps({f"Q{number}": text for number, text in duckdb.sql("FROM tpcds_queries()").fetchall()}))"""


class Runs(NamedTuple):
    """An engine's answers and times in milliseconds, by query."""

    answers: dict[str, list[Any]]
    first: dict[str, float]
    repeated: dict[str, float]


def run(sizes: tuple[int, ...] = (1, 3)) -> list[Claim]:
    queries, claims = generate(), []
    # DuckDB goes first, so that it does not share the processors with a node's work in the background.
    theirs = _time_queries(engines.duckdb(list_files()), queries)
    for size in sizes:
        with (
            tempfile.TemporaryDirectory(prefix="bench-") as directory,
            InstalledCluster(Path(directory), size=size) as cluster,
        ):
            load(cluster.nodes[0])
            ours = _time_queries(engines.cratepy(cluster.nodes[0]), queries)
        claims += _compare("TPC-DS" if size == 1 else f"TPC-DS on {size} nodes", ours, theirs)
    return claims


def generate() -> dict[str, str]:
    """Write a Parquet file for each table unless they exist, and return the texts of the queries."""
    if not (texts := DATA / "queries.json").exists():
        DATA.mkdir(parents=True, exist_ok=True)
        texts.write_bytes(subprocess.check_output([sys.executable, "-c", _GENERATE, DATA], cwd=".drivers/tpcds"))
    return json.loads(texts.read_bytes())


def list_files() -> dict[str, Path]:
    return {file.stem: file for file in sorted(DATA.glob("*.parquet"))}


def load(node: Node) -> None:
    for name, file in list_files().items():
        columns = ", ".join(f"{field.name} {_name_type(field.type)}" for field in pa.parquet.read_schema(file))
        node.sql(f"CREATE TABLE {name} ({columns}) WITH (number_of_replicas = 0)")
        node.sql(f"COPY {name} FROM '{file}' WITH (shared = true)", timeout_s=900)
        node.sql(f"OPTIMIZE TABLE {name}", timeout_s=900)


def _name_type(kind: pa.DataType) -> str:
    return f"numeric({kind.precision}, {kind.scale})" if pa.types.is_decimal(kind) else _TYPES[str(kind)]


def _time_queries(ask: engines.Engine, queries: dict[str, str]) -> Runs:
    runs = Runs({}, {}, {})
    for label, sql in queries.items():
        began = time.perf_counter()
        runs.answers[label] = ask(sql)
        runs.first[label] = (time.perf_counter() - began) * 1000
        runs.repeated[label] = engines.milliseconds(ask, sql)
    return runs


def _compare(name: str, ours: Runs, theirs: Runs) -> list[Claim]:
    both = {"cratepy": ours, "duckdb": theirs}
    for label, wanted in theirs.answers.items():
        if problem := difference(ours.answers[label], wanted, is_ordered=False):
            raise RuntimeError(f"{label}: {problem}")
        times = (
            f"{engine} {runs.first[label]:7.1f}, then {runs.repeated[label]:7.1f}" for engine, runs in both.items()
        )
        print(f"{label:4}", *times, sep="  ")
    first = {engine: runs.first for engine, runs in both.items()}
    repeated = {engine: runs.repeated for engine, runs in both.items()}
    return [
        *engines.totals(f"{name}, first", first, aim=AIM, worst_aim=WORST_AIM),
        *engines.totals(f"{name}, repeated", repeated, aim=AIM, worst_aim=WORST_AIM),
    ]


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m benchmarks.tpcds", description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 3], help="the sizes of the clusters")
    print_claims(run(tuple(parser.parse_args().nodes)))
