"""Compares inserts of random values into a table with a unique constraint and into one without any index.

The tables have ten million rows times ``BENCH_SIZE``. The measure is the node's processor time, so that the wait for
the disk does not hide the check. For batches it includes their flush, which sorts the indexes.
"""

from __future__ import annotations

import asyncio
import random
import statistics
from collections import defaultdict
from typing import Final

import asyncpg

from benchmarks.common import Claim, cratepy_node
from benchmarks.options import Options
from benchmarks.scale.meters import read_cpu_seconds
from harness.processes import Node

ROWS: Final = 10_000_000
AIM: Final = 1.5
_LOADED_ROWS: Final = 250_000
_TURNS: Final = 5
_COLUMNS: Final = "id bigint PRIMARY KEY, email text, code bigint, name text, score double precision"
_TABLES: Final = {"plain": "", "texts": ", UNIQUE (email)", "integers": ", UNIQUE (code)"}
#: The rows of a request, and the requests of a turn.
_WORKLOADS: Final = {"single rows": (1, 1_000), "batches of 1,000": (1_000, 30)}


def run() -> list[Claim]:
    with cratepy_node() as node:
        return measure(node, Options().scale(ROWS))


def measure(node: Node, rows: int) -> list[Claim]:
    """Load the tables with so many rows, and then let them take turns with each workload."""
    for table, constraint in _TABLES.items():
        node.sql(f"CREATE TABLE {table} ({_COLUMNS}{constraint}) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
        for first in range(0, rows, _LOADED_ROWS):
            node.sql(
                f"INSERT INTO {table} SELECT n, md5(n::text) || '@example.org', "
                "n::bigint * 2654435761 % 4294967296 * 1073741824, 'some name', 1.5 "
                f"FROM generate_series({first}, {min(first + _LOADED_ROWS, rows) - 1}) AS numbers (n)",
                timeout_s=900,
            )
        node.sql(f"OPTIMIZE TABLE {table}", timeout_s=900)
    costs: dict[tuple[str, str], list[float]] = defaultdict(list)
    next_id = rows
    for workload, (size, count) in _WORKLOADS.items():
        for _ in range(_TURNS):
            for table in _TABLES:
                ids = range(next_id, next_id + size * count)
                costs[workload, table].append(asyncio.run(_insert(node, table, ids, size)))
            next_id += size * count
    cost = {key: statistics.median(turns) for key, turns in costs.items()}
    return [
        Claim(f"{workload} among {rows:,} {table}", ours, cost[workload, "plain"], "µs/row", "no index", AIM, True)
        for (workload, table), ours in cost.items()
        if table != "plain"
    ]


async def _insert(node: Node, table: str, ids: range, size: int) -> float:
    """Insert a row for each id in requests of a size, and return the node's microseconds for a row."""
    assert node.process is not None
    bits = random.Random(ids.start).getrandbits
    rows = [(row_id, f"{bits(128):032x}@example.org", bits(62), "some name", 1.5) for row_id in ids]
    text = f"INSERT INTO {table} VALUES ($1, $2, $3, $4, $5)"
    connection = await asyncpg.connect(host=node.host, port=node.psql_port, user="crate", database="doc")
    try:
        before = read_cpu_seconds(node.process.pid)
        if size == 1:
            for row in rows:
                await connection.execute(text, *row)
        else:
            for first in range(0, len(rows), size):
                await connection.executemany(text, rows[first : first + size])
            await connection.execute(f"OPTIMIZE TABLE {table} WITH (only_expunge_deletes = true)")
        return (read_cpu_seconds(node.process.pid) - before) * 1e6 / len(rows)
    finally:
        await connection.close()
