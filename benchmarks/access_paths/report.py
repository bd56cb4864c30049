"""Measures each access path, open and closed, on the work that it exists for, and prints a table in Markdown.

The figures are the processor time of the nodes for one request. The run fails if the nodes' metrics show that a
workload did not take its path. docs/architecture/indexes.md publishes the table.
"""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from benchmarks.access_paths.measuring import Measurement, measure_path
from benchmarks.access_paths.workloads import WORKLOADS
from benchmarks.common import Claim
from cratepy.model.settings.access_paths import AccessPath
from harness.processes import Cluster

#: A path has to save a fifth of the time.
AIM: Final = 0.8
TURNS: Final = 5


def run(paths: Sequence[AccessPath] = tuple(AccessPath), *, turns: int = TURNS) -> list[Claim]:
    """Print a row of the table for each path, and return the claims that the paths pay."""
    print("| Path | Workload | Nodes | Open, ms | Closed, ms | Saved |\n|---|---|---:|---:|---:|---:|")
    claims = []
    for node_count in sorted({WORKLOADS[path].node_count for path in paths}):
        with (
            tempfile.TemporaryDirectory(prefix="bench-") as directory,
            Cluster(Path(directory), size=node_count) as cluster,
        ):
            for path in paths:
                if WORKLOADS[path].node_count != node_count:
                    continue
                times = measure_path(path, WORKLOADS[path], nodes=cluster.nodes, directory=Path(directory), turns=turns)
                print(format_row(path, times), flush=True)
                claims.append(Claim(path, times.open_ms, times.closed_ms, "ms", "closed", AIM, is_upper_bound=True))
    return claims


def format_row(path: AccessPath, times: Measurement) -> str:
    workload = WORKLOADS[path]
    figures = f"{times.open_ms:,.1f} | {times.closed_ms:,.1f} | {times.saving * 100:.0f} %"
    return f"| `{path}` | {workload.description} | {workload.node_count} | {figures} |"
