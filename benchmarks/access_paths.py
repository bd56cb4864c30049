"""Closes each access path in turn under the other benchmarks' statements, and prints the best gain of each.

A gain is the processor time of all nodes with the path closed, divided by that with the path open. The two settings
take turns. A path is tried only on the statements that take it, according to the nodes' metrics. Paths that only spread
work over the nodes, or that bound memory, show no gain here.

``python -m benchmarks.access_paths --help`` lists the options. ``BENCH_SIZE`` in the environment is the default size.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import statistics
import tempfile
import urllib.request
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks import workloads
from benchmarks.common import Claim, print_claims
from benchmarks.workloads import Case, Workloads
from cratepy.model.settings.access_paths import AccessPath
from harness.installs import InstalledCluster
from harness.processes import Node

SIZE: Final = float(os.environ.get("BENCH_SIZE", "1"))
NODES: Final = (1, 3)
AIM: Final = 1.1
#: The turns that find a path's best statement, and those that measure it again. The best of many noisy figures is too
#: high, so only the second measurement counts.
_SEARCH_TURNS, _FINAL_TURNS = 1, 5
_CANDIDATES: Final = 2
_TAKEN: Final = re.compile(r'^cratepy_access_paths_total\{outcome="taken",path="(\w+)"\} (\S+)', re.MULTILINE)


@dataclass(frozen=True, order=True)
class Gain:
    """What a path gains on one statement: the median ratio of its turns, and the median time with the path open."""

    ratio: float
    open_ms: float
    case: str


def run(
    *,
    size: float = SIZE,
    nodes: Sequence[int] = NODES,
    names: Sequence[str] = workloads.NAMES,
    paths: Collection[str] = tuple(AccessPath),
) -> list[Claim]:
    """Return a claim for the best gain of each path that some statement takes."""
    best: dict[str, Gain] = {}
    for count in nodes:
        for name in names:
            for path, gain in _measure_workload(name, count, size, paths):
                print(f"  {path:<18} {gain.ratio:7.2f} × {gain.open_ms:9.3f} ms  {gain.case}", flush=True)
                best[path] = max(gain, best.get(path, gain))
    print(f"Taken by no statement: {', '.join(path for path in paths if path not in best) or 'none'}")
    return [
        Claim(f"{path}: {gain.case}", gain.ratio * gain.open_ms, gain.open_ms, "ms", "open", AIM, False)
        for path, gain in sorted(best.items(), key=lambda pair: pair[1], reverse=True)
    ]


def _measure_workload(name: str, count: int, size: float, paths: Collection[str]) -> Iterator[tuple[str, Gain]]:
    """Run a workload on a new cluster of ``count`` nodes, and yield the best gain of each path that it takes."""
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as directory,
        InstalledCluster(Path(directory), size=count) as cluster,
        contextlib.closing(Workloads(cluster.nodes, Path(directory), size)) as loaded,
    ):
        cases = {f"{name} on {count}, {label}": case for label, case in getattr(loaded, name)()}
        found: dict[str, list[Gain]] = {}
        for label, case in cases.items():
            before = _count_taken_paths(cluster.nodes)
            case("")
            for path in _count_taken_paths(cluster.nodes) - before:
                if path in paths:
                    found.setdefault(path, []).append(_compare(label, case, path, _SEARCH_TURNS))
        for path, gains in found.items():
            labels = [gain.case for gain in sorted(gains)[-_CANDIDATES:]]
            yield path, max(_compare(label, cases[label], path, _FINAL_TURNS) for label in labels)


def _compare(label: str, case: Case, path: str, turns: int) -> Gain:
    """Run a case with the path open and closed, each going first in every other turn."""
    times = [{closed: case(closed) for closed in (("", path), (path, ""))[turn % 2]} for turn in range(turns)]
    ratio = statistics.median(one[path] / one[""] for one in times)
    return Gain(ratio, statistics.median(one[""] for one in times), label)


def _count_taken_paths(nodes: Sequence[Node]) -> Counter[str]:
    """Return how many statements have taken each path so far."""
    counts: Counter[str] = Counter()
    for node in nodes:
        with urllib.request.urlopen(f"{node.url}/metrics") as reply:
            for path, count in _TAKEN.findall(reply.read().decode()):
                counts[path] += round(float(count))
    if not counts:
        raise RuntimeError("the metrics do not count access paths")
    return counts


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.access_paths", description=__doc__)
    parser.add_argument("--size", type=float, default=SIZE, help="the share of each benchmark's rows (default: 1)")
    parser.add_argument("--nodes", type=int, nargs="+", default=NODES, help="the sizes of the clusters (default: 1 3)")
    parser.add_argument("--workloads", dest="names", nargs="+", choices=workloads.NAMES, default=workloads.NAMES)
    parser.add_argument("--paths", nargs="+", choices=list(map(str, AccessPath)), default=tuple(AccessPath))
    print_claims(run(**vars(parser.parse_args())))


if __name__ == "__main__":
    main()
