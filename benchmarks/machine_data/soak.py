"""Writes metrics at a steady rate while dashboards query the newest hours, and reports on each interval."""

from __future__ import annotations

import contextlib
import functools
import multiprocessing
import random
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from typing import Final

import psutil

from benchmarks.machine_data.ingest import bulk_body
from benchmarks.machine_data.servers import Client, measure
from benchmarks.machine_data.workload import METRICS, MIXED, ROWS_PER_HOUR
from harness.processes import Node

WRITERS: Final = 2
DASHBOARDS: Final = 4
#: The mean pause of a dashboard between two queries. Without it, latency would measure only the length of the queue.
PAUSE_S: Final = 0.4
REQUEST_ROWS: Final = 1000
#: Dashboards ask about this many of the newest hours.
RECENT_HOURS: Final = 13
#: After each interval, this many queries run alone, so that the node's processor time is theirs.
PROBE_QUERIES: Final = 100
HEADING: Final = "   seconds  stored rows   rows/s  queries/s  p50 ms  p99 ms  CPU µs/query  memory MiB  segments  most"


@dataclass(frozen=True)
class Interval:
    """The figures of one interval. Rows, memory and segments are those at its end."""

    end_s: float
    stored_rows: int
    rows_per_s: float
    queries_per_s: float
    p50_ms: float
    p99_ms: float
    query_cpu_us: float
    #: The node's resident memory without mapped files.
    memory_mib: float
    segments: int
    #: The number of segments of the shard that has the most.
    shard_segments_max: int

    def __str__(self) -> str:
        return (
            f"{self.end_s:10,.0f}{self.stored_rows:13,}{self.rows_per_s:9,.0f}{self.queries_per_s:11,.1f}"
            f"{self.p50_ms:8,.1f}{self.p99_ms:8,.1f}{self.query_cpu_us:14,.0f}{self.memory_mib:12,.0f}"
            f"{self.segments:10,}{self.shard_segments_max:6}"
        )


def run_intervals(node: Node, *, stored: int, rows_per_s: float, count: int, interval_s: float) -> Iterator[Interval]:
    """Continue the ``stored`` rows of the table ``cpu`` for ``count`` intervals, and yield the figures of each."""
    began, requests = time.perf_counter(), max(round(rows_per_s * interval_s / REQUEST_ROWS), WRITERS)
    # Writers have their own processes, or encoding their requests would delay the dashboards' threads.
    with ProcessPoolExecutor(WRITERS, multiprocessing.get_context("spawn")) as writers:
        write = functools.partial(_write, replace(node, process=None))
        list(writers.map(write, [range(0)] * WRITERS, [0] * WRITERS))
        for _ in range(count):
            starts = range(stored, stored + requests * REQUEST_ROWS, REQUEST_ROWS)
            first_at = time.perf_counter()
            turns = [writers.submit(write, starts[turn::WRITERS], interval_s) for turn in range(WRITERS)]
            spent: list[float] = []
            ask = functools.partial(_ask, node, stored, rows_per_s, interval_s, spent)
            asked = measure([node], [ask] * DASHBOARDS)
            written = sum(turn.result() for turn in turns)
            stored, wall_s = stored + written, time.perf_counter() - first_at
            segments = _count_segments(node)
            yield Interval(
                time.perf_counter() - began,
                stored,
                written / wall_s,
                asked.per_second,
                statistics.median(spent) * 1000,
                statistics.quantiles(spent, n=100, method="inclusive")[98] * 1000,
                measure([node], [functools.partial(_probe, node, stored)]).cpu_us,
                _memory_mib(node),
                sum(segments),
                max(segments),
            )


def _write(node: Node, starts: range, seconds: float) -> int:
    """Send a request for each of the first rows ``starts``, evenly spaced over ``seconds``. Return the rows sent."""
    began = time.perf_counter()
    with contextlib.closing(Client(node)) as client:
        for number, start in enumerate(starts):
            body = bulk_body(METRICS, "cpu", start, REQUEST_ROWS)
            time.sleep(max(0, began + number * seconds / len(starts) - time.perf_counter()))
            client.post(body)
    return len(starts) * REQUEST_ROWS


def _ask(node: Node, stored: int, rows_per_s: float, seconds: float, spent: list[float]) -> int:
    """Send queries that follow the written rows, append their latencies to ``spent``, and return their number."""
    chance, count, began = random.Random(), 0, time.perf_counter()
    with contextlib.closing(Client(node)) as client:
        while (sent := time.perf_counter()) < began + seconds:
            client.rows(_recent_query(chance, stored + int((sent - began) * rows_per_s)))
            spent.append(time.perf_counter() - sent)
            count += 1
            time.sleep(chance.uniform(0, 2 * PAUSE_S))
    return count


def _probe(node: Node, stored: int) -> int:
    chance = random.Random(0)
    with contextlib.closing(Client(node)) as client:
        for _ in range(PROBE_QUERIES):
            client.rows(_recent_query(chance, stored))
    return PROBE_QUERIES


def _recent_query(chance: random.Random, stored: int) -> str:
    hours = -(-stored // ROWS_PER_HOUR)
    return chance.choice(MIXED).texts(chance, range(max(hours - RECENT_HOURS, 0), hours))[0]


def _count_segments(node: Node) -> list[int]:
    """Return the number of segments of each shard."""
    statement = "SELECT count(*) FROM sys.segments WHERE table_name = 'cpu' GROUP BY partition_ident, shard_id"
    return [count for (count,) in node.sql(statement)["rows"]]


def _memory_mib(node: Node) -> float:
    assert node.process is not None
    memory = psutil.Process(node.process.pid).memory_info()
    return (memory.rss - memory.shared) / 2**20
