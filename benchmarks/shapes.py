"""Compares the processor time of everyday shapes of queries with DuckDB's, on keys that repeat.

``python -m benchmarks.shapes OVER`` runs only those that contain a word, on a node from the working tree.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import psycopg

from benchmarks.analytics import difference
from benchmarks.common import Claim, cratepy_node, print_claims
from harness.processes import Cluster, Node
from harness.processor_time import make_node_clock, run_limited

ROWS: Final = int(os.environ.get("BENCH_ROWS", "300000"))
#: A query should take at most this multiple of DuckDB's time, plus an allowance of 1.5 µs for each row.
FACTOR: Final = 5
ALLOWANCE_S: Final = ROWS * 1.5e-6
#: What a query may take if DuckDB has no answer.
UNCOMPARED_S: Final = ROWS * 5e-6
#: Either side is cancelled after this much processor time.
CANCELLED_S: Final = ROWS * 12e-6
#: The rows of each table, and the type and the value of each column.
TABLES: Final = {
    "sales": (
        ROWS,
        {
            "id bigint PRIMARY KEY": "i",
            "buyer bigint": f"i * 6151 % {ROWS // 8}",
            "region text": "'r' || i * 17 % 19",
            "sold timestamp": "timestamp '2024-01-01' + i * interval '7 seconds'",
            "units bigint": "nullif(i * 48611 % 7919, 5)",
            "weight double precision": "(i * 769 % 1009)::float8 / 8",
            "price numeric(12, 2)": "(i * 3571 % 50021 * 0.01)::numeric(12, 2)",
            "item text": "'aisle ' || i % 211 || ' shelf ' || i * 37 % 100003",
        },
    ),
    "buyers": (
        ROWS // 8,
        {
            "id bigint PRIMARY KEY": "i",
            "sponsor bigint": "nullif(i, 0) >> 3",
            "region text": "'r' || i % 21",
            "card text": "'card ' || (i >> 1)",
            "login text": "'login ' || i",
        },
    ),
    "offers": (
        ROWS // 8,
        {
            "id bigint PRIMARY KEY": "i",
            "region text": "'r' || i % 19",
            "opens timestamp": "timestamp '2024-01-01' + i * interval '56 seconds'",
            "closes timestamp": "timestamp '2024-01-01 00:01:10' + i * interval '56 seconds'",
        },
    ),
}


def run() -> list[Claim]:
    with cratepy_node() as node:
        return list(compare(node, read_shapes()))


def read_shapes() -> list[tuple[str, str]]:
    """Return each shape's line in ``shapes.txt``, and its query."""
    shapes, template = [], "…"
    for line in Path(__file__).with_suffix(".txt").read_text().replace("\n  ", " ").splitlines():
        if line.startswith("> "):
            template = line.removeprefix("> ")
        elif line and not line.startswith("#"):
            shapes.append((line, template.replace("…", line)))
    return shapes


def compare(node: Node, shapes: Sequence[tuple[str, str]]) -> Iterator[Claim]:
    """Yield the times of each shape, and end the benchmark if any of them had another answer than in DuckDB."""
    import duckdb

    with (
        psycopg.connect(node.dsn, autocommit=True) as ours,
        duckdb.connect(config={"memory_limit": "2GB", "autoinstall_known_extensions": False}) as theirs,
    ):
        for table, (rows, columns) in TABLES.items():
            query = f"SELECT {', '.join(columns.values())} FROM generate_series(0::bigint, {rows - 1}) g (i)"
            for connection in (ours, theirs):
                connection.execute(f"CREATE TABLE {table} ({', '.join(columns)})")
                connection.execute(f"INSERT INTO {table} {query}")
            ours.execute(f"OPTIMIZE TABLE {table}")
        ours.execute("ANALYZE")
        run_ours = partial(run_limited, ours, cancel=ours.cancel, clock=make_node_clock(node), limit_s=CANCELLED_S)
        run_theirs = partial(run_limited, theirs, cancel=theirs.interrupt, clock=time.process_time, limit_s=CANCELLED_S)
        different = []
        for name, sql in shapes:
            own, peer = run_ours(sql), run_theirs(sql)
            if own.error or (own.rows and peer.rows and difference(own.rows, peer.rows, is_ordered=False)):
                different.append(f"{name}: {own.error or own.rows} instead of {peer.rows}")
            if peer.rows is None:
                yield Claim(name, own.seconds * 1e3, UNCOMPARED_S * 1e3, "ms", "a fixed bound", 1, True)
            else:
                aim = round(min(FACTOR * peer.seconds + ALLOWANCE_S, 0.9 * CANCELLED_S) / peer.seconds, 1)
                yield Claim(name, own.seconds * 1e3, peer.seconds * 1e3, "ms", "DuckDB", aim, True)
        if different:
            raise SystemExit("These have other answers than in DuckDB:\n" + "\n".join(different))


if __name__ == "__main__":
    chosen = [shape for shape in read_shapes() if any(word in shape[1] for word in sys.argv[1:] or [""])]
    with tempfile.TemporaryDirectory(prefix="bench-") as directory, Cluster(Path(directory), size=1) as cluster:
        for claim in compare(cluster.nodes[0], chosen):
            print_claims([claim])
