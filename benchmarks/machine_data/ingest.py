"""Measures how fast rows are written, through each protocol and in requests of several sizes."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import functools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import asyncpg
import orjson

from benchmarks.machine_data.servers import Client, Cost, measure
from benchmarks.machine_data.workload import LOGS, METRICS, Stream
from harness.processes import START_TIMEOUT_S, Node, polls


def bulk_body(stream: Stream, table: str, first: int, count: int) -> bytes:
    return orjson.dumps({"stmt": stream.insert.format(table), "bulk_args": stream.rows(first, count)})


def _http_sender(node: Node, stream: Stream, table: str, requests: list[range]) -> Callable[[], int]:
    bodies = [bulk_body(stream, table, rows.start, len(rows)) for rows in requests]

    def send() -> int:
        with contextlib.closing(Client(node)) as client:
            for body in bodies:
                client.post(body)
        return sum(map(len, requests))

    return send


def _postgres_sender(node: Node, stream: Stream, table: str, requests: list[range]) -> Callable[[], int]:
    to_time = functools.partial(datetime.datetime.fromtimestamp, tz=datetime.UTC)
    batches = [
        [
            [to_time(time / 1000), *(orjson.dumps(one).decode() if isinstance(one, dict) else one for one in values)]
            for time, *values in stream.rows(rows.start, len(rows))
        ]
        for rows in requests
    ]

    async def send() -> int:
        connection = await asyncpg.connect(node.dsn)
        for batch in batches:
            await connection.executemany(stream.insert.format(table), batch)
        await connection.close()
        return sum(map(len, requests))

    return lambda: asyncio.run(send())


@dataclass(frozen=True)
class Load:
    """A way of writing, and how many times as fast as the earlier version it should be."""

    name: str
    stream: Stream
    aim: float
    request_rows: int
    #: The rows of a run with 28 hours of data. Shorter runs write fewer.
    rows: int
    connections: int = 4
    #: Prepares the requests of one connection, and returns the function that sends them.
    sender: Callable[[Node, Stream, str, list[range]], Callable[[], int]] = _http_sender


LOADS: Final = (
    Load("HTTP bulk of 1,000 metrics", METRICS, 6, 1000, 200_000),
    Load("bulk of 100", METRICS, 4, 100, 80_000),
    Load("single rows, 16 connections", METRICS, 8, 1, 8_000, connections=16),
    Load("PostgreSQL executemany of 1,000", METRICS, 4, 1000, 120_000, sender=_postgres_sender),
    Load("logs, bulk of 1,000", LOGS, 4, 1000, 160_000),
)


def measure_load(nodes: Sequence[Node], load: Load, *, share: float) -> Cost:
    """Write a share of the load's rows into a new table, through all nodes of a cluster.

    The table has one replica if there are several nodes. The processor time includes the final refresh of all copies.
    """
    node = nodes[0]
    node.sql("DROP TABLE IF EXISTS written")
    node.sql(f"{load.stream.create.format('written')} WITH (number_of_replicas = {int(len(nodes) > 1)})")
    # The first request of each node loads its code, and creates the partition and the dynamic columns.
    warm_up = range(1000 * len(nodes))
    for one, own in zip(nodes, _split(warm_up, 1000), strict=True):
        _http_sender(one, load.stream, "written", [own])()
    _wait_for_replicas(node)
    _show_rows(nodes)
    rows = range(warm_up.stop, warm_up.stop + max(int(load.rows * share), load.request_rows * load.connections))
    requests = list(_split(rows, load.request_rows))
    turns = [(nodes[turn % len(nodes)], requests[turn :: load.connections]) for turn in range(load.connections)]
    sent = measure(nodes, [load.sender(one, load.stream, "written", own) for one, own in turns])
    refreshed = measure(nodes, [functools.partial(_show_rows, nodes)])
    assert refreshed.count == rows.stop
    node.sql("DROP TABLE written")
    return Cost(sent.count, sent.wall_s, sent.cpu_s + refreshed.cpu_s)


def _wait_for_replicas(node: Node) -> None:
    for _ in polls(START_TIMEOUT_S, interval_s=0.1):
        if node.sql("SELECT DISTINCT health FROM sys.health WHERE table_name = 'written'")["rows"] == [["GREEN"]]:
            return
    raise RuntimeError("the replicas did not start")


def _show_rows(nodes: Sequence[Node]) -> int:
    """Refresh the table and return its number of rows. A replica refreshes when a search reads it."""
    nodes[0].sql("REFRESH TABLE written", timeout_s=600)
    (count,) = {node.sql("SELECT count(ts) FROM written", timeout_s=600)["rows"][0][0] for node in nodes}
    return count


def fill(node: Node, rows: int) -> None:
    """Make the table ``cpu`` hold the first ``rows`` metrics. Those that are missing arrive in time order."""
    node.sql(METRICS.create.format("cpu"))
    node.sql("REFRESH TABLE cpu", timeout_s=600)
    ((stored,),) = node.sql("SELECT count(*) FROM cpu", timeout_s=600)["rows"]
    if stored > rows:
        raise SystemExit(f"{node.data} holds {stored:,} rows, more than the {rows:,} of this run")
    requests = iter(list(_split(range(stored, rows), 1000)))

    def send() -> int:
        with contextlib.closing(Client(node)) as client:
            return sum(len(client.post(bulk_body(METRICS, "cpu", one.start, len(one)))["results"]) for one in requests)

    measure([node], [send] * 4)
    node.sql("REFRESH TABLE cpu", timeout_s=600)


def _split(rows: range, size: int) -> Iterator[range]:
    return (rows[start : start + size] for start in range(0, len(rows), size))
