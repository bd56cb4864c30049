"""Runs the parts of the scale benchmark, and compares them with the aims."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from benchmarks import engines, exchange, growth, large_clusters, tpch
from benchmarks.common import Claim, cratepy_node
from benchmarks.machine_data.servers import cpu_seconds
from benchmarks.scale import metrics
from benchmarks.scale.day import compare_days
from benchmarks.scale.growing import compare_cluster_sizes
from benchmarks.scale.heavy_table import compare_heavy_table
from benchmarks.scale.one_host import compare_one_host
from benchmarks.scale.options import Options
from cratepy.resources import machine
from harness.installs import InstalledCluster

#: Enough connections that the kernel is unlikely to give one process nearly all of them.
_INGEST_CONNECTIONS: Final = 16
_SPILLING_QUERY: Final = "a group for each row"
_SPILL_GROWTH: Final = 30


def run(parts: Sequence[str] = (), options: Options | None = None) -> list[Claim]:
    """Run the given parts, or else all. Parts that measure no ratio print their result and return no claim."""
    claims = []
    for part in parts or PARTS:
        print(f"— scale: {part}", flush=True)
        claims += PARTS[part](options or Options())
    return claims


def run_small_requests(options: Options | None = None) -> list[Claim]:
    """Measure only what small requests cost on several nodes: a query of one host, and ingest on twelve nodes."""
    options = options or Options()
    return compare_one_host(options) + compare_cluster_sizes(replace(options, nodes=(1, 12), loads=("ingest",)))


def _measure_cores(options: Options) -> list[Claim]:
    """Compare the processors that two processes use under ingest with those that the clients leave to them."""
    for processes in (1, 2):
        with (
            tempfile.TemporaryDirectory(prefix="bench-") as directory,
            InstalledCluster(Path(directory), size=1, processes=processes) as cluster,
        ):
            (node,) = cluster.nodes
            write = metrics.prepare_ingest([node], options.ingest_rows, shards=4, connections=_INGEST_CONNECTIONS)
            before = time.perf_counter(), cpu_seconds(node), time.process_time()
            write()
            after = time.perf_counter(), cpu_seconds(node), time.process_time()
        wall_s, server_s, client_s = (end - start for start, end in zip(before, after, strict=True))
        used, left = server_s / wall_s, min(2, machine.processors() - client_s / wall_s)
        print(
            f"  --processes {processes}: {used:.2f} cores, and the clients {client_s / wall_s:.2f}; "
            f"{options.ingest_rows / wall_s:,.0f} rows/s, {server_s / options.ingest_rows * 1e6:.1f} µs of CPU a row",
            flush=True,
        )
    return [Claim("cores of two processes under ingest", used, left, "cores", "left by the clients", 0.85, False)]


def _measure_exchanges(options: Options) -> list[Claim]:
    return [replace(claim, aim=0.45) for claim in exchange.run(options)]


def _measure_spill(options: Options) -> list[Claim]:
    with growth.limited_node() as node:
        sizes = (options.spill_rows // _SPILL_GROWTH, options.spill_rows)
        few, many = (times[_SPILLING_QUERY] for times in growth.measure_growth(node, [_SPILLING_QUERY], sizes))
    return [Claim(f"a GROUP BY that spills, {sizes[1]:,} rows", many, few, "ms", "a thirtieth", 45, True)]


def _measure_start(options: Options) -> list[Claim]:
    print(f"  {large_clusters.start_at_once(options.start_nodes)}; aim: 30 nodes within 30 s", flush=True)
    return []


def _measure_shards(options: Options) -> list[Claim]:
    print(f"  {large_clusters.many_shards(options.shards)}; aim: 10,000 shards", flush=True)
    return []


def _measure_tpch(options: Options) -> list[Claim]:
    with cratepy_node() as node:
        tpch.load(node, options.factor, has_keys=False)
        files = tpch.files(options.factor)
        times = engines.time_queries(engines.cratepy(node), [engines.duckdb], files, tpch.queries())
    return engines.totals("TPC-H without keys", times, aim=1.15, worst_aim=2.5)


PARTS: Final[dict[str, Callable[[Options], list[Claim]]]] = {
    "cores": _measure_cores,
    "exchange": _measure_exchanges,
    "dashboard": compare_one_host,
    "spill": _measure_spill,
    "start": _measure_start,
    "shards": _measure_shards,
    "tpch": _measure_tpch,
    "day": compare_days,
    "heavy": compare_heavy_table,
    "clusters": compare_cluster_sizes,
}
