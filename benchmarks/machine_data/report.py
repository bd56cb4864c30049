"""Runs the parts of the benchmark on the current version and on an earlier one, and compares them with the aims."""

from __future__ import annotations

import contextlib
import os
import statistics
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.common import Claim
from benchmarks.machine_data import dashboards, ingest, soak
from benchmarks.machine_data.servers import Cost, running
from benchmarks.machine_data.workload import OF_ONE_HOST, QUERIES, ROWS_PER_HOUR
from harness.installs import InstalledCluster
from harness.processes import Node

#: The aims of this benchmark are ratios to release 0.1.0.
COMMIT = os.environ.get("BENCH_COMMIT", "d204bc2")

FULL_HOURS: Final = 28
#: The part ``history`` stores this many times the hours.
GROWTH: Final = 10
#: A figure of the soak run counts as flat if it grows by at most this factor.
FLAT: Final = 1.25


@dataclass(frozen=True, kw_only=True)
class Options:
    parts: tuple[str, ...] = ("ingest", "cluster", "queries", "size", "mixed")
    #: The hours of stored metrics. The ingest part writes proportionally many rows.
    hours: int = FULL_HOURS
    #: A directory that keeps the loaded data for later runs.
    data: Path | None = None
    #: Leaves the earlier version out. Its figures are then those of the current version.
    is_alone: bool = False
    #: Only loads and queries whose name contains this text are measured.
    only: str = ""
    runs: int = 40
    #: How often each load is written and each series of queries is timed. The median counts.
    rounds: int = 3
    seconds: float = 10
    #: The length of the soak run, and of each interval that it reports on.
    soak_minutes: float = 30
    interval_s: float = 60


def run(options: Options | None = None) -> list[Claim]:
    options = options or Options()
    with contextlib.ExitStack() as stack:
        directory = options.data or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        options = replace(options, data=directory)
        nodes = [stack.enter_context(running(directory / "current", commit=None))]
        if not options.is_alone:
            nodes.append(stack.enter_context(running(directory / "earlier", commit=COMMIT)))
        claims: list[Claim] = []
        for part in options.parts:
            if part not in ("ingest", "cluster", "soak"):
                for node in nodes:
                    ingest.fill(node, options.hours * ROWS_PER_HOUR)
            claims += PARTS[part](nodes, options)
        return claims


def _median[Run](runs: Sequence[Run], figure: Callable[[Run], float]) -> Run:
    return sorted(runs, key=figure)[len(runs) // 2]


def _take_turns(clusters: list[list[Node]], load: ingest.Load, options: Options) -> list[Cost]:
    """Write the load to each cluster in turn, several times, and return each cluster's run with the median rate.

    The speed of a shared machine changes from one minute to the next, which would distort the ratio of single runs.
    """
    share = options.hours / FULL_HOURS
    rounds = [[ingest.measure_load(own, load, share=share) for own in clusters] for _ in range(options.rounds)]
    return [_median(runs, lambda run: run.per_second) for runs in zip(*rounds, strict=True)]


def _compare_ingest(nodes: list[Node], options: Options) -> Iterator[Claim]:
    for load in ingest.LOADS:
        if options.only in load.name:
            costs = _take_turns([[node] for node in nodes], load, options)
            yield _rate_claim(load.name, costs[0], costs[-1], "rows/s", COMMIT, load.aim)


def _compare_cluster(nodes: list[Node], options: Options) -> Iterator[Claim]:
    """Compare the processor time of a row on three nodes with one replica, all nodes together, with one node's."""
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as directory,
        InstalledCluster(Path(directory), size=3) as cluster,
    ):
        for load in ingest.LOADS:
            if options.only in load.name:
                three, one = _take_turns([cluster.nodes, nodes[:1]], load, options)
                yield Claim(f"three nodes: {load.name}", three.cpu_us, one.cpu_us, "µs/row", "one node", 2, True)


def _compare_history(nodes: list[Node], options: Options) -> Iterator[Claim]:
    """Compare the one-host queries of the newest hours in a table with ten times the history, and in the usual one."""
    assert options.data is not None
    usual, newest = range(options.hours), range((GROWTH - 1) * options.hours, GROWTH * options.hours)
    peer = dashboards.load_duckdb(newest)
    with running(options.data / "larger", commit=None) as larger:
        ingest.fill(larger, newest.stop * ROWS_PER_HOUR)
        for query in OF_ONE_HOST:
            if options.only in query.name:
                dashboards.compare_answers(larger, peer, query, newest)
                # The first round fills the caches of both nodes.
                for _ in range(2):
                    ours = dashboards.time_node(larger, query, hours=newest, runs=options.runs)
                    other = dashboards.time_node(nodes[0], query, hours=usual, runs=options.runs)
                cpu_us = ours.cpu_us, other.cpu_us
                yield Claim(
                    f"{GROWTH} × rows: {query.name}", ours.wall_ms, other.wall_ms, "ms", "1 ×", 1.5, True, cpu_us
                )


def _soak(nodes: list[Node], options: Options) -> Iterator[Claim]:
    """Print each interval of a run at half the top ingest rate, and compare its last third with the one before.

    The first third fills the caches.
    """
    rate = ingest.measure_load(nodes[:1], ingest.LOADS[0], share=options.hours / FULL_HOURS).per_second / 2
    count, stored = max(round(options.soak_minutes * 60 / options.interval_s), 3), options.hours * ROWS_PER_HOUR
    intervals = []
    with tempfile.TemporaryDirectory(prefix="bench-") as directory, running(Path(directory), commit=None) as node:
        ingest.fill(node, stored)
        print(f"Writing {rate:,.0f} rows/s\n{soak.HEADING}", flush=True)
        for one in soak.run_intervals(node, stored=stored, rows_per_s=rate, count=count, interval_s=options.interval_s):
            print(one, flush=True)
            intervals.append(one)
    third = count // 3
    for name, figure, unit in (
        ("median latency", "p50_ms", "ms"),
        ("99th percentile", "p99_ms", "ms"),
        ("CPU per query", "query_cpu_us", "µs"),
        ("memory", "memory_mib", "MiB"),
        ("most segments of a shard", "shard_segments_max", ""),
    ):
        values = [getattr(one, figure) for one in intervals]
        last, before = statistics.median(values[-third:]), statistics.median(values[-2 * third : -third])
        yield Claim(f"soak, last third: {name}", last, before, unit, "the third before", FLAT, True)


def _compare_queries(nodes: list[Node], options: Options) -> Iterator[Claim]:
    hours = range(options.hours)
    peer = dashboards.load_duckdb(hours)
    for query in QUERIES:
        if options.only not in query.name:
            continue
        for node in nodes:
            dashboards.compare_answers(node, peer, query, hours)
        timers = [partial(dashboards.time_duckdb, peer), *(partial(dashboards.time_node, node) for node in nodes)]
        rounds = [
            [timer(query, hours=hours, runs=options.runs, seed=seed) for timer in timers]
            for seed in range(options.rounds)
        ]
        theirs, ours, *earlier = (_median(runs, lambda run: run.wall_ms) for runs in zip(*rounds, strict=True))
        others = [("DuckDB", theirs, query.aim), *((COMMIT, one, 1) for one in earlier)]
        for name, other, aim in others:
            yield Claim(query.name, ours.wall_ms, other.wall_ms, "ms", name, aim, True, (ours.cpu_us, other.cpu_us))


def _compare_size(nodes: list[Node], options: Options) -> Iterator[Claim]:
    statement = "SELECT sum(size) / sum(num_docs)::double FROM sys.segments WHERE table_name = 'cpu'"
    sizes = [node.sql(statement)["rows"][0][0] for node in nodes]
    yield Claim("bytes per row in segments", sizes[0], sizes[-1], "bytes", COMMIT, 1.2, True)


def _compare_mixed(nodes: list[Node], options: Options) -> Iterator[Claim]:
    def mixed(node: Node, connections: int, *, is_writing: bool = False) -> tuple[Cost, float]:
        return dashboards.run_mixed(
            node, hours=options.hours, connections=connections, seconds=options.seconds, is_writing=is_writing
        )

    rounds = [[mixed(node, 8)[0] for node in nodes] for _ in range(options.rounds)]
    costs = [_median(runs, lambda run: run.per_second) for runs in zip(*rounds, strict=True)]
    yield _rate_claim("the first five queries mixed, 8 connections", costs[0], costs[-1], "/s", COMMIT, 15)
    (alone, alone_p99), (beside, beside_p99) = mixed(nodes[0], 4), mixed(nodes[0], 4, is_writing=True)
    yield _rate_claim("those at 4 connections beside 5,000 rows/s", beside, alone, "/s", "alone", 0.6)
    yield Claim("their 99th percentile", beside_p99, alone_p99, "ms", "alone", 4, True)


def _rate_claim(name: str, ours: Cost, peer: Cost, unit: str, peer_name: str, aim: float) -> Claim:
    return Claim(name, ours.per_second, peer.per_second, unit, peer_name, aim, False, (ours.cpu_us, peer.cpu_us))


PARTS: Final[dict[str, Callable[[list[Node], Options], Iterator[Claim]]]] = {
    "ingest": _compare_ingest,
    "cluster": _compare_cluster,
    "queries": _compare_queries,
    "size": _compare_size,
    "mixed": _compare_mixed,
    "history": _compare_history,
    "soak": _soak,
}
