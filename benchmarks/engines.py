"""Loads the same Parquet files into other engines, and times a set of queries on them and on cratepy."""

from __future__ import annotations

import statistics
import sys
import time
from collections.abc import Callable, Mapping
from importlib.metadata import version
from pathlib import Path
from typing import Any

import psycopg
import pyarrow as pa
import pyarrow.parquet

from benchmarks.analytics import difference
from benchmarks.common import Claim
from harness.processes import Node

PEERS = Path(".drivers/peers").resolve()
RUNS = 3
Engine = Callable[[str], list[Any]]


def cratepy(node: Node) -> Engine:
    connection = psycopg.connect(node.dsn, autocommit=True)
    return lambda sql: connection.execute(sql).fetchall()


def duckdb(files: Mapping[str, Path]) -> Engine:
    import duckdb

    connection = duckdb.connect()
    for name, file in files.items():
        connection.execute(f"CREATE TABLE {name} AS FROM '{file}'")
    return lambda sql: connection.execute(sql).fetchall()


def datafusion(files: Mapping[str, Path]) -> Engine:
    from datafusion import SessionContext

    session = SessionContext()
    for name, file in files.items():
        session.sql(f"CREATE EXTERNAL TABLE {name}_file STORED AS PARQUET LOCATION '{file}'")
        session.sql(f"CREATE TABLE {name} AS SELECT * FROM {name}_file")
    return lambda sql: _rows(session.sql(sql).to_arrow_table())


def chdb(files: Mapping[str, Path]) -> Engine:
    from chdb.session import Session

    session = Session()
    session.query("SET schema_inference_make_columns_nullable = 0")
    for name, file in files.items():
        session.query(f"CREATE TABLE {name} ENGINE = MergeTree ORDER BY tuple() AS SELECT * FROM file('{file}')")
    return lambda sql: _rows(session.query(sql, "ArrowTable"))


def polars(files: Mapping[str, Path]) -> Engine:
    import polars

    session = polars.SQLContext({name: polars.read_parquet(file) for name, file in files.items()}, eager=True)
    return lambda sql: session.execute(sql).rows()


def time_queries(
    ours: Engine, peers: list[Any], files: Mapping[str, Path], queries: Mapping[str, str]
) -> dict[str, dict[str, float]]:
    """Return the warm run time in milliseconds, by engine and query.

    cratepy must return the same result as the first peer. Any other peer that differs is left out for that query.
    """
    sys.path.append(str(PEERS))
    print(", ".join(f"{name}: {pa.parquet.read_metadata(file).num_rows:,} rows" for name, file in files.items()))
    print(", ".join(f"{peer.__name__} {version(peer.__name__)}" for peer in peers))
    engines = {peer.__name__: peer(files) for peer in peers} | {"cratepy": ours}
    times: dict[str, dict[str, float]] = {name: {} for name in engines}
    for label, sql in queries.items():
        wanted = engines[peers[0].__name__](sql)
        if problem := difference(ours(sql), wanted, is_ordered=False):
            raise RuntimeError(f"{label}: {problem}")
        for name, engine in engines.items():
            if engine is ours or _agrees(engine, sql, wanted):
                times[name][label] = milliseconds(engine, sql)
        print(
            f"{label:32}",
            *(f"{name} {own[label]:7.1f}" for name, own in times.items() if label in own),
            sep="  ",
            flush=True,
        )
    return times


def totals(name: str, times: Mapping[str, Mapping[str, float]], *, aim: float, worst_aim: float) -> list[Claim]:
    """Return claims that compare cratepy with each peer over the queries that the peer answered."""
    ours, claims = times["cratepy"], []
    for peer, theirs in times.items():
        if theirs is not ours:
            for kind, total in {"sum": sum, "geometric mean": statistics.geometric_mean}.items():
                mine = total(ours[label] for label in theirs)
                claims.append(
                    Claim(f"{name}, {kind} of {len(theirs)}", mine, total(theirs.values()), "ms", peer, aim, True)
                )
            _, worst = max((ours[label] / theirs[label], label) for label in theirs)
            claims.append(Claim(f"{name}, worst: {worst}", ours[worst], theirs[worst], "ms", peer, worst_aim, True))
    return claims


def milliseconds(engine: Engine, sql: str, runs: int = RUNS) -> float:
    spent = []
    for _ in range(runs):
        began = time.perf_counter()
        engine(sql)
        spent.append(time.perf_counter() - began)
    return statistics.median(spent) * 1000


def _agrees(engine: Engine, sql: str, wanted: list[Any]) -> bool:
    try:
        return difference(engine(sql), wanted, is_ordered=False) is None
    except Exception:  # Each engine has its own error types for unsupported SQL.
        return False


def _rows(table: pa.Table) -> list[Any]:
    return list(zip(*(column.to_pylist() for column in table.columns), strict=True))
