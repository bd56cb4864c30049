"""Compares the processor time that everyday expressions take for each row with PostgreSQL's, and their values too.

``python -m benchmarks.expressions jsonb`` runs only those that contain a word, on a node from the working tree.
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import psycopg

from benchmarks.common import Claim, cratepy_node, print_claims
from harness.postgres import postgres_server
from harness.processes import Cluster, Node

ROWS: Final = 50_000
COMPARED_ROWS: Final = 2_000
#: An expression should take at most this multiple of PostgreSQL's time, plus an allowance for the statement and scan.
FACTOR: Final = 3
ALLOWANCE_US: Final = 1
#: The type and the value of each column. ``event`` has three shapes of about 80 bytes.
COLUMNS: Final = {
    "id bigint": "i",
    "amount numeric(12, 2)": "(i * 7919 % 100003 * 0.01)::numeric(12, 2)",
    "weight double precision": "i::float8 / 8",
    "placed timestamptz": "to_timestamp(1600000000 + i * 977)",
    "title text": "'order ' || i || CASE WHEN i % 9 = 0 THEN ' für café ' ELSE ' for store ' END || i % 83",
    "email text": "CASE WHEN i % 20 > 0 THEN 'user' || i || '@host' || i % 11 || '.example.org' END",
    "labels text[]": "ARRAY['l' || i % 5, 'm' || i % 1000, 'new']",
    "sizes bigint[]": "ARRAY[i % 3, i % 10, i]",
    "event jsonb": """('{"id": ' || i || ', "items": [' || i % 7 || ', 20], ' || CASE i % 3
        WHEN 0 THEN '"user": {"city": "c' || i % 99 || '", "vip": true}, "total": ' || i || '.50'
        WHEN 1 THEN '"user": {"city": null}, "note": "say \\"hi\\""' ELSE '"kind": "view"' END || '}')::jsonb""",
}
#: Documents of about 750 bytes have a table of their own, because wide rows would slow all of PostgreSQL's scans.
WIDE_COLUMNS: Final = {
    "id bigint": "i",
    "profile jsonb": "('{' || "
    + " || ".join(f"""'"field{number}": "some value ' || i * {number} || '", '""" for number in range(22))
    + """ || '"id": ' || i || '}')::jsonb""",
}


def run() -> list[Claim]:
    with cratepy_node() as node:
        return list(compare(node, read_expressions()))


def read_expressions() -> list[str]:
    lines = Path(__file__).with_suffix(".txt").read_text().splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def compare(node: Node, expressions: Sequence[str]) -> Iterator[Claim]:
    """Yield the times of each expression, and end the benchmark if any of them had other values than in PostgreSQL."""
    with (
        postgres_server() as postgres,
        psycopg.connect(node.dsn, autocommit=True) as ours,
        psycopg.connect(postgres.dsn, autocommit=True, client_encoding="utf8") as theirs,
    ):
        ours.execute("SET compatibility = postgres")
        theirs.execute("SET max_parallel_workers_per_gather = 0; SET jit = off; SET TimeZone = UTC")
        for connection, finish in ((ours, "OPTIMIZE TABLE"), (theirs, "VACUUM")):
            for table, columns in (("orders", COLUMNS), ("profiles", WIDE_COLUMNS)):
                query = f"SELECT {', '.join(columns.values())} FROM generate_series(1::bigint, {ROWS}) g (i)"
                connection.execute(f"CREATE TABLE {table} ({', '.join(columns)})")
                connection.execute(f"INSERT INTO {table} {query}")
                connection.execute(f"{finish} {table}")
        sides = (ours, [process.pid for process in node.list_processes()]), (theirs, [theirs.info.backend_pid])
        different = []
        for expression in expressions:
            value, _, joined = expression.partition(" OF ")
            source = ("profiles" if "profile" in expression else "orders") + (joined and f", {joined}")
            sample = f"SELECT id, {value} FROM {source} WHERE id <= {COMPARED_ROWS}"
            rows, expected = (sorted(side.execute(sample), key=lambda row: (row[0], str(row[1]))) for side, _ in sides)
            different += [expression] * (rows != expected)
            own_us, peer_us = (_measure_us(*side, f"SELECT count({value}) FROM {source}") for side in sides)
            yield Claim(
                expression, own_us, peer_us, "µs", "PostgreSQL", round(FACTOR + ALLOWANCE_US / peer_us, 1), True
            )
        if different:
            raise SystemExit(f"These have other values than in PostgreSQL: {different}")


def _measure_us(connection: psycopg.Connection, pids: Sequence[int], sql: str) -> float:
    def read_seconds() -> float:
        # This is Linux's id for the processor clock of a process. /proc counts only hundredths of a second.
        return sum(time.clock_gettime(~pid * 8 + 2) for pid in pids)

    started = read_seconds()
    connection.execute(sql)
    return (read_seconds() - started) * 1e6 / ROWS


if __name__ == "__main__":
    chosen = [line for line in read_expressions() if any(word in line for word in sys.argv[1:] or [""])]
    with tempfile.TemporaryDirectory(prefix="bench-") as directory, Cluster(Path(directory), size=1) as cluster:
        for claim in compare(cluster.nodes[0], chosen):
            print_claims([claim])
