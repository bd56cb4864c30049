"""Compares TPC-H, the click queries and the loading of files with an earlier commit. The two versions take turns.

``BENCH_COMMIT`` names the earlier commit; the default is the latest release. It needs the git history. Each
version is installed with the dependencies that it declares.
"""

from __future__ import annotations

import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import duckdb

from benchmarks import clicks, copy_csv, engines, tpch
from benchmarks.common import Claim
from harness.installs import InstalledCluster
from harness.processes import Cluster, Node

#: Release 0.6.0.
EARLIER = os.environ.get("BENCH_COMMIT", "a935f7013")
ROUNDS = 7
LOADED_ROWS = 300_000
SLOWDOWN_MAX = 1.05


def run() -> list[Claim]:
    tpch.files(1)  # The files are generated before two nodes load them at once.
    clicks.file_of(clicks.ROWS)
    return [
        *_compare("TPC-H", tpch.load, tpch.queries()),
        *_compare("clicks", lambda node: clicks.load(node, clicks.ROWS), clicks.QUERIES),
        *run_loading(),
    ]


def run_loading() -> list[Claim]:
    """Load clean CSV, JSON and Parquet files with COPY FROM and with CREATE TABLE AS."""
    with tempfile.TemporaryDirectory(prefix="bench-") as temporary:
        directory = Path(temporary)
        earlier, current = _clusters(directory)
        files = _write_files(directory)
        ours, theirs = [], []
        with earlier, current:
            for statements in _loads(files):
                pairs = [[_load(one.nodes[0], statements) for one in (current, earlier)] for _ in range(ROUNDS)]
                ours.append(statistics.median(pair[0] for pair in pairs))
                theirs.append(statistics.median(pair[1] for pair in pairs))
                _print_times(statements[-1].replace(f"{directory}/", ""), ours[-1], theirs[-1])
    return _claims("loading", ours, theirs)


def _write_files(directory: Path) -> list[Path]:
    rows = f"""SELECT i AS id, 'host-' || i % 100 AS a, 'message ' || i AS b, i / 2 AS c, round(i / 3, 2) AS d,
        i % 1000 AS e, i % 2 = 1 AS f, strftime(make_timestamp(1767225600000000 + i * 1000000),
        '%Y-%m-%dT%H:%M:%SZ') AS g
        FROM range({LOADED_ROWS}) AS t(i)"""
    files = [directory / f"rows.{ending}" for ending in ("csv", "json", "parquet")]
    for file in files:
        duckdb.sql(f"COPY ({rows}) TO '{file}'")
    return files


def _loads(files: list[Path]) -> Iterator[list[str]]:
    for file in files:
        yield [f"CREATE TABLE loaded {copy_csv.COLUMNS}", f"COPY loaded FROM '{file}'"]
        yield [f"CREATE TABLE loaded AS SELECT * FROM read_file('{file}')"]


def _load(node: Node, statements: list[str]) -> float:
    """Return the milliseconds of the statements, the last of which loads the table."""
    started = time.perf_counter()
    replies = [node.sql(statement, timeout_s=600) for statement in statements]
    elapsed_ms = (time.perf_counter() - started) * 1000
    assert replies[-1]["rowcount"] == LOADED_ROWS, replies[-1]
    node.sql("DROP TABLE loaded")
    return elapsed_ms


def _clusters(directory: Path) -> tuple[Cluster, Cluster]:
    """Return a node of the earlier version and one of the current version, not yet started."""
    earlier = InstalledCluster(directory / "earlier", size=1, commit=EARLIER)
    return earlier, InstalledCluster(directory / "current", size=1)


def _compare(name: str, load: Callable[[Node], None], queries: Mapping[str, str]) -> list[Claim]:
    with tempfile.TemporaryDirectory(prefix="bench-") as temporary:
        directory = Path(temporary)
        earlier, current = _clusters(directory)
        with earlier, current, ThreadPoolExecutor() as threads:
            list(threads.map(load, [*earlier.nodes, *current.nodes]))  # Each version reads its own format.
        with earlier, current:
            times = _measure(engines.cratepy(current.nodes[0]), engines.cratepy(earlier.nodes[0]), queries)
    return _claims(name, *times)


def _print_times(label: str, now_ms: float, before_ms: float) -> None:
    print(f"{label:64} now {now_ms:7.1f}  before {before_ms:7.1f}  {now_ms / before_ms:.2f}", flush=True)


def _claims(name: str, ours: list[float], theirs: list[float]) -> list[Claim]:
    return [
        Claim(f"{name}, {kind} of {len(ours)}", total(ours), total(theirs), "ms", EARLIER, SLOWDOWN_MAX, True)
        for kind, total in {"sum": sum, "geometric mean": statistics.geometric_mean}.items()
    ]


def _measure(
    current: engines.Engine, earlier: engines.Engine, queries: Mapping[str, str]
) -> tuple[list[float], list[float]]:
    """Return the median milliseconds of each query, for the current version and for the earlier one."""
    ours: list[float] = []
    theirs: list[float] = []
    for label, sql in queries.items():
        if problem := engines.difference(current(sql), earlier(sql), is_ordered=False):
            raise RuntimeError(f"{label}: {problem}")
        pairs = [[engines.milliseconds(engine, sql, runs=1) for engine in (current, earlier)] for _ in range(ROUNDS)]
        ours.append(statistics.median(pair[0] for pair in pairs))
        theirs.append(statistics.median(pair[1] for pair in pairs))
        _print_times(label, ours[-1], theirs[-1])
    return ours, theirs
