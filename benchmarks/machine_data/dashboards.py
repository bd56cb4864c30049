"""Measures the dashboard queries: one at a time, concurrently, and beside a steady stream of writes."""

from __future__ import annotations

import contextlib
import datetime
import functools
import random
import statistics
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import duckdb

from benchmarks.machine_data.ingest import bulk_body
from benchmarks.machine_data.servers import Client, Cost, cpu_seconds, measure
from benchmarks.machine_data.workload import HOUR_MS, METRICS, MIXED, ROWS_PER_HOUR, START_MS, TAGS, Query, flat_metrics
from harness.answers import difference
from harness.processes import Node

COMPARED_ANSWERS: Final = 5
WRITTEN_ROWS_PER_S: Final = 5000


def load_duckdb(hours: range) -> duckdb.DuckDBPyConnection:
    connection = duckdb.connect()
    connection.register("metrics", flat_metrics(hours.start * ROWS_PER_HOUR, len(hours) * ROWS_PER_HOUR))
    columns = "* REPLACE (epoch_ms(ts) AS ts), date_trunc('day', epoch_ms(ts))::timestamp AS day"
    connection.execute(f"CREATE TABLE cpu AS SELECT {columns} FROM metrics")
    connection.unregister("metrics")
    return connection


def compare_answers(node: Node, peer: duckdb.DuckDBPyConnection, query: Query, hours: range) -> None:
    """Raise if the node and DuckDB answer some instances of the query differently."""
    chance = random.Random(0)
    for _ in range(COMPARED_ANSWERS):
        ours, theirs = query.texts(chance, hours)
        found, wanted = _flatten(node.sql(ours)["rows"]), _flatten(peer.execute(theirs).fetchall())
        if problem := difference(found, wanted, is_ordered="ORDER BY" in ours):
            raise RuntimeError(f"{ours}: {problem}")


def _flatten(rows: Sequence[Sequence[Any]]) -> list[list[Any]]:
    """Return the rows with a value for each key of their objects, and with times in milliseconds."""

    def values(value: Any) -> list[Any]:
        if isinstance(value, datetime.datetime):
            return [round(value.replace(tzinfo=datetime.UTC).timestamp() * 1000)]
        return [value[name] for name in TAGS] if isinstance(value, dict) else [value]

    return [[one for value in row for one in values(value)] for row in rows]


@dataclass(frozen=True)
class Latency:
    """The median wall time and the mean processor time of a query."""

    wall_ms: float
    cpu_us: float


def time_node(node: Node, query: Query, *, hours: range, runs: int, seed: int = 0) -> Latency:
    with contextlib.closing(Client(node)) as client:
        texts = [ours for ours, _ in _instances(query, hours, runs, seed)]
        return _time(client.rows, texts, functools.partial(cpu_seconds, node))


def time_duckdb(peer: duckdb.DuckDBPyConnection, query: Query, *, hours: range, runs: int, seed: int = 0) -> Latency:
    texts = [theirs for _, theirs in _instances(query, hours, runs, seed)]
    return _time(lambda text: peer.execute(text).fetchall(), texts, time.process_time)


def _instances(query: Query, hours: range, runs: int, seed: int) -> list[tuple[str, str]]:
    chance = random.Random(f"{query.name} {seed}")
    return [query.texts(chance, hours) for _ in range(runs)]


def _time(ask: Callable[[str], object], texts: list[str], read_cpu_s: Callable[[], float]) -> Latency:
    spent, cpu_before = [], read_cpu_s()
    for text in texts:
        began = time.perf_counter()
        ask(text)
        spent.append(time.perf_counter() - began)
    return Latency(statistics.median(spent) * 1000, (read_cpu_s() - cpu_before) / len(texts) * 1e6)


def run_mixed(node: Node, *, hours: int, connections: int, seconds: float, is_writing: bool) -> tuple[Cost, float]:
    """Send the mixed queries for some seconds. Return their cost and the 99th percentile of their latency in ms.

    The rows that are written meanwhile continue the stored ones, and are deleted afterwards.
    """
    first, spent = hours * ROWS_PER_HOUR, list[float]()
    written = range(first, first + int(seconds * WRITTEN_ROWS_PER_S) * is_writing, 1000)
    bodies = [bulk_body(METRICS, "cpu", start, 1000) for start in written]
    began = time.perf_counter()

    def ask(seed: int) -> int:
        chance, count = random.Random(seed), 0
        with contextlib.closing(Client(node)) as client:
            while (sent := time.perf_counter()) < began + seconds:
                client.rows(chance.choice(MIXED).texts(chance, range(hours))[0])
                spent.append(time.perf_counter() - sent)
                count += 1
        return count

    def write() -> int:
        with contextlib.closing(Client(node)) as client:
            for number, body in enumerate(bodies):
                if time.perf_counter() > began + seconds:
                    break
                time.sleep(max(0, began + number * 1000 / WRITTEN_ROWS_PER_S - time.perf_counter()))
                client.post(body)
        return 0

    cost = measure([node], [*(functools.partial(ask, seed) for seed in range(connections)), write])
    if is_writing:
        for statement in ("REFRESH TABLE cpu", f"DELETE FROM cpu WHERE ts >= {START_MS + hours * HOUR_MS}"):
            node.sql(statement, timeout_s=600)
        node.sql("REFRESH TABLE cpu", timeout_s=600)
    return cost, statistics.quantiles(spent, n=100, method="inclusive")[98] * 1000
