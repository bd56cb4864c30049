"""Defines the sizes of the scale benchmark. ``python -m benchmarks.scale --help`` explains each."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks import clicks
from benchmarks.machine_data.workload import ROWS_PER_HOUR
from harness.installs import InstalledCluster
from harness.processes import Cluster, Node


@dataclass(frozen=True, kw_only=True)
class Options:
    nodes: Sequence[int] = (1, 3, 6, 12)
    loads: Sequence[str] = ("ingest", "dashboards", "tpch")
    rows: int = ROWS_PER_HOUR
    queries: int = 120
    #: Below 0.03, the generator of TPC-H repeats primary keys at some factors.
    node_factor: float = 0.03
    hosts: int = 50
    heavy_hosts: int = 200
    past_scrapes: int = 20
    scrapes: int = 2
    exchange_rows: int = clicks.ROWS
    ingest_rows: int = 400_000
    spill_rows: int = 30_000_000
    start_nodes: int = 30
    shards: int = 10_000
    factor: float = 1
    is_installed: bool = True

    @contextlib.contextmanager
    def running(self, size: int) -> Iterator[Sequence[Node]]:
        """Run an empty cluster, and yield its nodes."""
        kind = InstalledCluster if self.is_installed else Cluster
        with tempfile.TemporaryDirectory(prefix="bench-") as directory, kind(Path(directory), size=size) as cluster:
            yield cluster.nodes
