"""Starts the clusters, measures each workload on them, and compares the gains with their aims."""

from __future__ import annotations

import contextlib
import re
import statistics
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.common import Claim
from benchmarks.spread.measuring import Client, Cost, keep_writing, measure_in_turns
from benchmarks.spread.workloads import WORKLOADS, Workload
from benchmarks.spread.writes import measure_writes
from harness.installs import InstalledCluster
from harness.processes import Cluster, Node

PINNED: Final = "pinned"
WRITES: Final = "writes"
PARTS: Final = (*WORKLOADS, WRITES, PINNED)
_PINNED_AIM: Final = 1.3


@dataclass(frozen=True, kw_only=True)
class Options:
    nodes: Sequence[int] = (3, 6)
    factor: float = 1
    runs: int = 3
    only: str = ""
    memory: str = "3gb"
    keep: Path | None = None
    is_installed: bool = True


def run(
    parts: Sequence[str] = ("tpch", "by_order", "others", WRITES, PINNED), options: Options | None = None
) -> list[Claim]:
    options, claims = options or Options(), []
    if names := [name for name in parts if name != PINNED]:
        with _start_clusters([1, *options.nodes], options) as clusters:
            for name in names:
                if name == WRITES:
                    claims += measure_writes(clusters, factor=options.factor, only=options.only)
                else:
                    claims += _compare_gains(name, _measure(WORKLOADS[name], clusters, options), options.nodes)
    if PINNED in parts:
        with _start_clusters([1, 2], options, is_pinned=True) as clusters:
            costs = _measure(WORKLOADS["tpch"], clusters, options).values()
        alone, spread = (statistics.geometric_mean(own[at].elapsed_ms for own in costs) for at in (0, 1))
        claims.append(Claim("tpch, one core for each node", alone, spread, "ms", "two nodes", _PINNED_AIM, False))
    return claims


@contextlib.contextmanager
def _start_clusters(sizes: Sequence[int], options: Options, *, is_pinned: bool = False) -> Iterator[list[list[Node]]]:
    """Run a cluster of each size, all at the same time, and yield their nodes."""
    kind = InstalledCluster if options.is_installed else Cluster
    with contextlib.ExitStack() as stack:
        folder = options.keep or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        clusters = []
        for size in sizes:
            directory = folder / f"{size}-nodes-at-{options.factor:g}"
            directory.mkdir(parents=True, exist_ok=True)
            cluster = kind(directory, size=size, settings=(f"memory.limit={options.memory}",), name=f"spread-{size}")
            for core, node in enumerate(cluster.nodes if is_pinned else ()):
                node.prefix = ("taskset", "--cpu-list", str(core))
            clusters.append(stack.enter_context(cluster).nodes)
        yield clusters


def _measure(workload: Workload, clusters: Sequence[Sequence[Node]], options: Options) -> dict[str, list[Cost]]:
    """Return the cost of each query on each cluster, and print it."""
    costs = {}
    with contextlib.ExitStack() as stack:
        for nodes in clusters:
            nodes[0].wait_for_copies(60)
            workload.load(nodes[0], options.factor)
        clients = [stack.enter_context(contextlib.closing(Client(nodes, workload.search_path))) for nodes in clusters]
        for client in clients:
            client.wait_until_quiet()
        if workload.write is not None:
            stack.enter_context(keep_writing([nodes[0] for nodes in clusters], workload.write))
            for client in clients:
                client.measure_idle_use()  # The writes themselves are not counted.
        for name, sql in workload.list_queries().items():
            if re.search(options.only, name):
                alone, *others = costs[name] = measure_in_turns(clients, sql, options.runs)
                shown = (cost.describe(alone.total_ms) for cost in others)
                print(f"{name:18} one node {alone.total_ms:5.0f} ms", *shown, flush=True)
    return costs


def _compare_gains(name: str, costs: dict[str, list[Cost]], sizes: Sequence[int]) -> list[Claim]:
    claims = []
    alone = statistics.geometric_mean(own[0].total_ms for own in costs.values())
    for at, size in enumerate(sizes, 1):
        busiest = statistics.geometric_mean(own[at].busiest_ms for own in costs.values())
        _, worst = min((own[0].total_ms / own[at].busiest_ms, query) for query, own in costs.items())
        peer, aim = f"busiest of {size}", WORKLOADS[name].aims.get(size, 1.0)
        claims += [
            Claim(f"{name}, geometric mean of {len(costs)}", alone, busiest, "ms", peer, aim, False),
            Claim(
                f"{name}, worst: {worst}", costs[worst][0].total_ms, costs[worst][at].busiest_ms, "ms", peer, 1, False
            ),
        ]
    return claims
