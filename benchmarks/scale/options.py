"""Defines the sizes of the scale benchmark. ``python -m benchmarks.scale --help`` explains each."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from benchmarks.machine_data.workload import ROWS_PER_HOUR


@dataclass(frozen=True, kw_only=True)
class Options:
    nodes: Sequence[int] = (1, 3, 6, 12)
    loads: Sequence[str] = ("ingest", "dashboards", "tpch")
    rows: int = ROWS_PER_HOUR
    queries: int = 120
    #: Below 0.03, the generator of TPC-H repeats primary keys at some factors.
    node_factor: float = 0.03
    ingest_rows: int = 400_000
    spill_rows: int = 30_000_000
    start_nodes: int = 30
    shards: int = 10_000
    factor: float = 1
