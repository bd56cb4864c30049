"""Runs the parts of the benchmark on the current version and on an earlier one, and compares them with the aims."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.common import Claim
from benchmarks.machine_data import dashboards, ingest
from benchmarks.machine_data.servers import Cost, running
from benchmarks.machine_data.workload import QUERIES, ROWS_PER_HOUR
from benchmarks.regression import COMMIT
from harness.processes import Node

FULL_HOURS: Final = 28


@dataclass(frozen=True, kw_only=True)
class Options:
    parts: tuple[str, ...] = ("ingest", "queries", "size", "mixed")
    #: The hours of stored metrics. The ingest part writes proportionally many rows.
    hours: int = FULL_HOURS
    #: A directory that keeps the loaded data for later runs.
    data: Path | None = None
    #: Leaves the earlier version out. Its figures are then those of the current version.
    is_alone: bool = False
    #: Only loads and queries whose name contains this text are measured.
    only: str = ""
    runs: int = 40
    seconds: float = 10


def run(options: Options | None = None) -> list[Claim]:
    options = options or Options()
    with contextlib.ExitStack() as stack:
        directory = options.data or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        nodes = [stack.enter_context(running(directory / "current", commit=None))]
        if not options.is_alone:
            nodes.append(stack.enter_context(running(directory / "earlier", commit=COMMIT)))
        claims: list[Claim] = []
        for part in options.parts:
            if part != "ingest":
                for node in nodes:
                    ingest.fill(node, options.hours * ROWS_PER_HOUR)
            claims += PARTS[part](nodes, options)
        return claims


def _compare_ingest(nodes: list[Node], options: Options) -> Iterator[Claim]:
    for load in ingest.LOADS:
        if options.only in load.name:
            costs = [ingest.measure_load(node, load, share=options.hours / FULL_HOURS) for node in nodes]
            yield _rate_claim(load.name, costs[0], costs[-1], "rows/s", COMMIT, load.aim)


def _compare_queries(nodes: list[Node], options: Options) -> Iterator[Claim]:
    peer = dashboards.load_duckdb(options.hours)
    for query in QUERIES:
        if options.only not in query.name:
            continue
        for node in nodes:
            dashboards.compare_answers(node, peer, query, options.hours)
        ours, *earlier = (dashboards.time_node(node, query, hours=options.hours, runs=options.runs) for node in nodes)
        theirs = dashboards.time_duckdb(peer, query, hours=options.hours, runs=options.runs)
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

    costs = [mixed(node, 8)[0] for node in nodes]
    yield _rate_claim("the first five queries mixed, 8 connections", costs[0], costs[-1], "/s", COMMIT, 15)
    (alone, alone_p99), (beside, beside_p99) = mixed(nodes[0], 4), mixed(nodes[0], 4, is_writing=True)
    yield _rate_claim("those at 4 connections beside 5,000 rows/s", beside, alone, "/s", "alone", 0.6)
    yield Claim("their 99th percentile", beside_p99, alone_p99, "ms", "alone", 4, True)


def _rate_claim(name: str, ours: Cost, peer: Cost, unit: str, peer_name: str, aim: float) -> Claim:
    return Claim(name, ours.per_second, peer.per_second, unit, peer_name, aim, False, (ours.cpu_us, peer.cpu_us))


PARTS: Final[dict[str, Callable[[list[Node], Options], Iterator[Claim]]]] = {
    "ingest": _compare_ingest,
    "queries": _compare_queries,
    "size": _compare_size,
    "mixed": _compare_mixed,
}
