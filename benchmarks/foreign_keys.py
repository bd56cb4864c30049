"""Compares inserts and loads into a table that has one foreign key with the same into a table that has none.

The parent has ten million rows times ``BENCH_SIZE``, and each child refers to a random one. Both children have an index
on that column. The tables take turns, so that the other work of the machine affects them alike. The client has
transactions on. The nodes' processor time is printed too, because the wait for the disk hides a part of the check.
"""

from __future__ import annotations

import asyncio
import io
import itertools
import random
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import asyncpg

from benchmarks.common import Claim
from benchmarks.options import Options
from benchmarks.scale.meters import read_cpu_seconds
from harness.processes import Cluster, Node

PARENTS: Final = 10_000_000
_LOADED_ROWS: Final = 500_000
_TURNS: Final = 5
_TABLES: Final = {"plain": "", "children": " REFERENCES parents"}

_Rows = Sequence[tuple[int, int, str]]


class Workload(NamedTuple):
    name: str
    #: The rows of a turn at the full size.
    rows: int
    aim: float
    write: Callable[[asyncpg.Connection, str, _Rows], Awaitable[None]]


async def _insert(connection: asyncpg.Connection, table: str, rows: _Rows) -> None:
    for row in rows:
        await connection.execute(f"INSERT INTO {table} VALUES ($1, $2, $3)", *row)


async def _insert_in_blocks(connection: asyncpg.Connection, table: str, rows: _Rows) -> None:
    for row in rows:
        async with connection.transaction():
            await _insert(connection, table, [row])


async def _copy(connection: asyncpg.Connection, table: str, rows: _Rows) -> None:
    text = "".join(f"{row_id}\t{parent}\t{name}\n" for row_id, parent, name in rows)
    await connection.copy_to_table(table, source=io.BytesIO(text.encode()))


WORKLOADS: Final = (
    Workload("a single insert", 300, 1.5, _insert),
    Workload("a single insert in a block", 200, 1.5, _insert_in_blocks),
    Workload("a load by COPY", 100_000, 2, _copy),
)


def run() -> list[Claim]:
    claims = []
    for size in (1, 3):
        with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), size=size) as cluster:
            claims += measure(cluster.nodes, Options().scale(PARENTS))
    return claims


def measure(nodes: Sequence[Node], parents: int) -> list[Claim]:
    """Load so many parents, and then let the two children take turns with each workload."""
    node = nodes[0]
    node.sql("CREATE TABLE parents (id bigint PRIMARY KEY, name text)")
    for first in range(0, parents, _LOADED_ROWS):
        numbers = f"generate_series({first}, {min(first + _LOADED_ROWS, parents) - 1}) AS numbers (n)"
        node.sql(f"INSERT INTO parents SELECT n, 'some name' FROM {numbers}", timeout_s=900)
    node.sql("OPTIMIZE TABLE parents", timeout_s=900)
    return asyncio.run(_take_turns(nodes, parents))


async def _take_turns(nodes: Sequence[Node], parents: int) -> list[Claim]:
    connection = await asyncpg.connect(host=nodes[0].host, port=nodes[0].psql_port, user="crate", database="doc")
    ids, chance, claims = itertools.count(), random.Random(0), []
    try:
        await connection.execute("SET transactions = on")
        for table, reference in _TABLES.items():
            await connection.execute(
                f"CREATE TABLE {table} (id bigint PRIMARY KEY, parent bigint{reference}, name text)"
            )
            await connection.execute(f"CREATE INDEX ON {table} (parent)")
        for workload in WORKLOADS:
            count, elapsed, used = min(workload.rows, parents), defaultdict(list), defaultdict(list)
            for _, table in itertools.product(range(_TURNS), _TABLES):
                rows = [(next(ids), chance.randrange(parents), "some name") for _ in range(count)]
                began_s, used_s = time.perf_counter(), _read_used_seconds(nodes)
                await workload.write(connection, table, rows)
                elapsed[table].append((time.perf_counter() - began_s) * 1e6 / count)
                used[table].append((_read_used_seconds(nodes) - used_s) * 1e6 / count)
            name = f"{workload.name} among {parents:,} parents, {'one node' if len(nodes) == 1 else 'three nodes'}"
            ours, plain = statistics.median(elapsed["children"]), statistics.median(elapsed["plain"])
            claims.append(Claim(name, ours, plain, "µs/row", "no key", workload.aim, True))
            ours, plain = statistics.median(used["children"]), statistics.median(used["plain"])
            print(f"{name}: {ours:,.1f} µs of processor time for a row, and {plain:,.1f} without the key", flush=True)
    finally:
        await connection.close()
    return claims


def _read_used_seconds(nodes: Sequence[Node]) -> float:
    return sum(read_cpu_seconds(node.process.pid) for node in nodes if node.process is not None)
