"""The second tour: loads the New York flights of 2013, and compares the answers to queries with DuckDB's."""

from __future__ import annotations

import contextlib
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from demo.flight_loss import kill_a_node
from demo.flight_queries import TOUR, Stop
from demo.printing import print_rows, print_title
from harness.answers import ask_http, ask_postgres, difference
from harness.flights import DATASETS, Dataset, load, open_oracle, prepare
from harness.processes import Cluster, Node

SHARDS: Final = 6


def run_tour(cluster: Cluster, data_directory: Path) -> list[bool]:
    """Load the files, run the queries and kill a node. Return for each check whether it has passed."""
    print("Preparing the New York flights of 2013 …")
    files = prepare(data_directory)
    for dataset in DATASETS:
        _load(cluster.nodes[0], dataset, files[dataset.name])
    return [*_ask_all(cluster, files), kill_a_node(cluster)]


def _load(node: Node, dataset: Dataset, file: Path) -> None:
    """Create a table and load it from its file, with a progress bar."""
    started = time.perf_counter()
    with _progress(node, dataset, file):
        rows = load(node, dataset, file, shards=SHARDS)
    seconds = time.perf_counter() - started
    print(f"\r  {dataset.name:<9} {_bar(1.0)} {rows:>7,} rows in {seconds:5.2f} s ({dataset.format})   ")


@contextlib.contextmanager
def _progress(node: Node, dataset: Dataset, file: Path) -> Iterator[None]:
    """Draw a bar from ``sys.jobs`` while the COPY runs."""
    done = threading.Event()

    def draw() -> None:
        while not done.wait(0.1):
            query = (
                "SELECT progress['bytes'], progress['bytes_total'], progress['rows'] FROM sys.jobs WHERE stmt LIKE ?"
            )
            rows = node.sql(query, [f"COPY {dataset.name} %"])["rows"]
            if rows and rows[0][1] and sys.stdout.isatty():
                read, total, count = rows[0]
                print(f"\r  {dataset.name:<9} {_bar(read / total)} {count:>7,} rows", end="", flush=True)

    thread = threading.Thread(target=draw, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def _bar(share: float, width: int = 28) -> str:
    filled = round(min(1.0, max(0.0, share)) * width)
    return "[" + "█" * filled + "·" * (width - filled) + "]"


def _ask_all(cluster: Cluster, files: dict[str, Path]) -> list[bool]:
    """Run every query over both protocols, rotating through the nodes. Return for each answer whether it is right."""
    oracle = open_oracle(files)
    results = []
    for index, stop in enumerate(TOUR):
        node = cluster.nodes[index % len(cluster.nodes)]
        expected = oracle.execute(stop.duckdb or stop.sql).fetchall()
        columns, over_pg, pg_ms = ask_postgres(node, stop.sql)
        _, over_http, http_ms = ask_http(node, stop.sql)
        print_title(f"{index + 1}. {stop.title}", f"({node.name})\n   {stop.sql}")
        for line in _plan(node, stop):
            print(f"   │ {line}")
        print_rows(columns, over_pg)
        verdicts = []
        for name, rows, milliseconds in (("PostgreSQL", over_pg, pg_ms), ("HTTP", over_http, http_ms)):
            problem = difference(rows, expected, is_ordered=stop.is_ordered)
            results.append(problem is None)
            verdict = "as DuckDB" if problem is None else f"NOT as DuckDB: {problem}"
            verdicts.append(f"{name} {milliseconds:.1f} ms, {verdict}")
        print("   " + " · ".join(verdicts))
    return results


def _plan(node: Node, stop: Stop) -> list[str]:
    lines = [line for row in node.sql(f"EXPLAIN {stop.sql}")["rows"] for line in row[0].splitlines()]
    return [line if len(line) <= 110 else line[:109] + "…" for line in lines[:8]]
