"""Compares TPC-H and the click queries with an earlier commit. The two versions take turns at every query.

``BENCH_COMMIT`` names the earlier commit; the default is the latest release. It needs the git history.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path

from benchmarks import clicks, engines, tpch
from benchmarks.common import Claim
from demo.processes import Cluster, Node, checked_out

LATEST_RELEASE = "d204bc2"
ROUNDS = 7
SLOWDOWN_MAX = 1.05


def run() -> list[Claim]:
    commit = os.environ.get("BENCH_COMMIT", LATEST_RELEASE)
    return [
        *_compare("TPC-H", commit, tpch.load, tpch.queries()),
        *_compare("clicks", commit, lambda node: clicks.load(node, clicks.ROWS), clicks.QUERIES),
    ]


def _compare(name: str, commit: str, load: Callable[[Node], None], queries: Mapping[str, str]) -> list[Claim]:
    with tempfile.TemporaryDirectory(prefix="bench-") as temporary:
        directory = Path(temporary)
        earlier, current = Cluster(directory / "earlier", size=1), Cluster(directory / "current", size=1)
        earlier.nodes[0].prefix = checked_out(commit, directory / "source")
        with earlier:
            load(earlier.nodes[0])
        # Both versions read the same segments.
        subprocess.run(["cp", "-a", directory / "earlier", directory / "current"], check=True)
        with earlier, current:
            times = _measure(engines.cratepy(current.nodes[0]), engines.cratepy(earlier.nodes[0]), queries)
    return [
        Claim(f"{name}, {kind} of {len(queries)}", total(times[0]), total(times[1]), "ms", commit, SLOWDOWN_MAX, True)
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
        print(f"{label:32} now {ours[-1]:7.1f}  before {theirs[-1]:7.1f}  {ours[-1] / theirs[-1]:.2f}", flush=True)
    return ours, theirs
