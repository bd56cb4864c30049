"""Runs real clusters whose data grows with their nodes. Ideally the busiest node's processor time stays the same.

Each node gets the same number of rows and shards. The number of queries is fixed, and they go to all nodes in turn.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from benchmarks import engines, tpch
from benchmarks.analytics import difference
from benchmarks.common import Claim
from benchmarks.machine_data.workload import MIXED
from benchmarks.scale import metrics
from benchmarks.scale.meters import Usage, measure_usage
from benchmarks.scale.options import Options
from harness.processes import Node

LOADS: Final = Options().loads
_SHARDS_PER_NODE: Final = 2
_AIMS: Final = {"ingest": 1.3, "dashboards": 1.5, "tpch": 3}


def compare_cluster_sizes(options: Options) -> list[Claim]:
    """Run the loads on a cluster of each size, and compare its busiest node with that of the first size."""
    busiest: dict[str, dict[int, float]] = {}
    for size in options.nodes:
        with options.running(size) as nodes:
            for load, usage in _run_loads(nodes, options):
                print(f"  {load:<10} on {size:>2} nodes: {usage}", flush=True)
                busiest.setdefault(load, {})[size] = max(usage.cpu_s)
    first, *others = options.nodes
    return [
        Claim(
            f"{load} on {size} nodes, CPU of the busiest",
            found[size],
            found[first],
            "s",
            f"on {first}",
            _AIMS[load],
            True,
        )
        for load, found in busiest.items()
        for size in others
    ]


def _run_loads(nodes: Sequence[Node], options: Options) -> Iterator[tuple[str, Usage]]:
    rows, shards = options.rows * len(nodes), _SHARDS_PER_NODE * len(nodes)
    if {"ingest", "dashboards"} & set(options.loads):
        write = metrics.prepare_ingest(nodes, rows, shards=shards, connections=2 * len(nodes))
        yield "ingest", measure_usage(nodes, write)
    if "dashboards" in options.loads:
        nodes[0].sql("OPTIMIZE TABLE cpu", timeout_s=600)  # Otherwise merges would be counted.
        ask = metrics.prepare_dashboards(nodes, MIXED, rows=rows, count=options.queries)
        yield "dashboards", measure_usage(nodes, ask)
    if "tpch" in options.loads:
        yield "tpch", measure_usage(nodes, _prepare_tpch(nodes, options.node_factor * len(nodes), shards))


def _prepare_tpch(nodes: Sequence[Node], factor: float, shards: int) -> Callable[[], object]:
    """Load TPC-H, check every answer against DuckDB, and return a function that runs the 22 queries again."""
    tpch.load(nodes[0], factor, shards=shards)
    clients, oracle = [engines.cratepy(node) for node in nodes], engines.duckdb(tpch.files(factor))
    turns = [(clients[turn % len(clients)], *query) for turn, query in enumerate(tpch.queries().items())]
    for client, label, sql in turns:
        if problem := difference(client(sql), oracle(sql), is_ordered=False):
            raise RuntimeError(f"{label} on {len(nodes)} nodes: {problem}")
    return lambda: [client(sql) for client, _, sql in turns]
