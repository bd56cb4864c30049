"""Compares badly ordered joins of eight tables with DuckDB, and with the same joins executed in the written order."""

from __future__ import annotations

import tempfile
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import psycopg
import pyarrow as pa
import pyarrow.parquet

from benchmarks.analytics import compare_query
from benchmarks.common import Claim, cratepy_node

#: The row count of each table. Every table has a key, a ``kind`` with ten values, and references to earlier tables.
TABLES = {
    "region": 10,
    "store": 200,
    "maker": 500,
    "product": 5_000,
    "client": 20_000,
    "purchase": 100_000,
    "item": 400_000,
    "visit": 200_000,
}
REFERENCES = {
    "store": ("region",),
    "product": ("maker",),
    "client": ("region",),
    "purchase": ("client", "store"),
    "item": ("purchase", "product"),
    "visit": ("client", "store"),
}
_LINKS = (
    """i.purchase = p.id AND i.product = a.id AND a.maker = m.id AND p.client = c.id AND p.store = s.id """
    """AND s.region = r.id"""
)
QUERIES = {
    "comma list, the selective table last": f"""SELECT count(*), sum(i.n) FROM item i, product a, maker m,
    purchase p, client c, store s, region r
        WHERE {_LINKS} AND m.id = 7 AND r.kind < 5""",
    "JOINs, many to many first": """SELECT count(*), sum(i.n) FROM visit v JOIN purchase p ON v.client = p.client
    JOIN item i ON i.purchase = p.id
        JOIN product a ON i.product = a.id JOIN maker m ON a.maker = m.id JOIN client c ON p.client = c.id
        JOIN store s ON p.store = s.id JOIN region r ON s.region = r.id WHERE m.id = 7""",
    "a product between": f"""SELECT count(*), sum(i.n + x.n) FROM visit x, item i, product a, maker m, purchase p,
    client c, store s, region r
        WHERE {_LINKS} AND x.id < 20 AND c.id = 77""",
}


def run() -> list[Claim]:
    import duckdb

    claims = []
    with tempfile.TemporaryDirectory(prefix="bench-joins-") as directory, cratepy_node() as node:
        oracle = duckdb.connect()
        for name, rows in TABLES.items():
            file = Path(directory) / f"{name}.parquet"
            pa.parquet.write_table(generate_table(name, rows), file)
            node.sql(create_table(name))
            node.sql(f"COPY {name} FROM ? WITH (format = 'parquet')", [file.resolve().as_uri()], timeout_s=900)
            node.sql(f"REFRESH TABLE {name}")
            oracle.execute(f"CREATE TABLE {name} AS SELECT * FROM read_parquet('{file}')")
        address = f"host=127.0.0.1 port={node.psql_port} user=crate dbname=doc"
        with (
            psycopg.connect(address, autocommit=True) as by_size,
            psycopg.connect(address, autocommit=True) as as_written,
        ):
            as_written.execute("SET closed_access_paths = 'table_sizes'")
            for name, sql in QUERIES.items():
                ours = partial(_rows, by_size, sql)
                claims.append(compare_query(name, ours, partial(_rows, oracle, sql)))
                written = partial(_rows, as_written, sql)
                claims.append(compare_query(name, ours, written, peer="as written", aim=1, runs=2))
    return claims


def create_table(name: str) -> str:
    references = "".join(f", {other} INT" for other in REFERENCES.get(name, ()))
    return f"CREATE TABLE {name} (id INT PRIMARY KEY, kind INT, n INT{references}) CLUSTERED INTO 4 SHARDS"


def _rows(connection: Any, sql: str) -> list[Any]:
    rows: list[Any] = connection.execute(sql).fetchall()
    return rows


def generate_table(name: str, rows: int) -> pa.Table:
    random = np.random.default_rng(rows)
    columns = {"id": np.arange(rows), "kind": np.arange(rows) % 10, "n": random.integers(0, 100, rows)}
    for other in REFERENCES.get(name, ()):
        columns[other] = random.integers(0, TABLES[other], rows)
    return pa.table({column: pa.array(values, pa.int32()) for column, values in columns.items()})
