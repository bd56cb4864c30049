"""Measures the processor time that nodes spend on a workload with its path open and closed."""

from __future__ import annotations

import contextlib
import ctypes
import random
import re
import statistics
import time
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.access_paths.clients import Clients
from benchmarks.access_paths.workloads import Workload
from cratepy.model.settings.access_paths import AccessPath
from harness.processes import Node

#: In each turn, a request is repeated until the nodes have spent this much processor time.
_TURN_S: Final = 0.08
#: Repeated queries fill caches and build indexes, so the first turns of each setting do not count.
_WARM_UP_TURNS: Final = 3


class WrongPath(Exception):
    """A workload did not take its open path, or took its closed one. Its times would say nothing about the path."""


@dataclass(frozen=True, kw_only=True)
class Measurement:
    """The median processor time of one request."""

    open_ms: float
    closed_ms: float

    @property
    def saving(self) -> float:
        """The share of the time that the path saves. It is negative if the path costs time."""
        return 1 - self.open_ms / self.closed_ms


def measure_path(
    path: AccessPath, workload: Workload, *, nodes: Sequence[Node], directory: Path, turns: int
) -> Measurement:
    """Load the workload's tables, and run it with the path open and closed in turn. Raises WrongPath."""
    for table in workload.tables:
        table.load(nodes[0], directory)
    chance = random.Random(0)
    open_times = []
    closed_times = []
    with (
        contextlib.closing(Clients(nodes[0], directory, workload.without)) as with_path,
        contextlib.closing(Clients(nodes[0], directory, (*workload.without, path))) as without_path,
    ):
        for _ in range(_WARM_UP_TURNS):
            _run_turn(workload, with_path, nodes, chance)
            _run_turn(workload, without_path, nodes, chance)
        for _ in range(turns):
            taken_before = _count_statements(path, nodes[0])
            open_times.append(_run_turn(workload, with_path, nodes, chance))
            taken_after = _count_statements(path, nodes[0])
            if taken_after == taken_before:
                raise WrongPath(f"The workload of {path} did not take it")
            closed_times.append(_run_turn(workload, without_path, nodes, chance))
            if _count_statements(path, nodes[0]) != taken_after:
                raise WrongPath(f"The workload of {path} took it although it was closed")
    return Measurement(open_ms=statistics.median(open_times), closed_ms=statistics.median(closed_times))


def _run_turn(workload: Workload, clients: Clients, nodes: Sequence[Node], chance: random.Random) -> float:
    """Repeat the workload's request for one turn, and return the processor time of one, in milliseconds."""
    started = {clock: time.clock_gettime(clock) for clock in map(find_cpu_clock, nodes)}
    request_count = 0
    spent_s = [0.0]
    while sum(spent_s) < _TURN_S:
        workload.send(clients, chance)
        request_count += 1
        spent_s = [time.clock_gettime(clock) - start for clock, start in started.items()]
    counted_s = max(spent_s) if workload.spreads_work else sum(spent_s)
    return counted_s / request_count * 1000


def _count_statements(path: AccessPath, node: Node) -> float:
    """Return how many of the statements that a node has received have taken the path."""
    with urllib.request.urlopen(f"{node.url}/metrics") as reply:
        metrics = reply.read().decode()
    pattern = rf'^cratepy_access_paths_total\{{outcome="taken",path="{path}"\}} (\S+)'
    return sum(map(float, re.findall(pattern, metrics, re.MULTILINE)))


def find_cpu_clock(node: Node) -> int:
    """Return the id of the clock that counts a node's processor time. psutil counts only hundredths of a second."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(node.list_processes()[0].pid, ctypes.byref(clock)):
        raise RuntimeError(f"The processor time of {node.name} cannot be read")
    return clock.value
