"""Runs the clusters side by side, and compares the processor time of all their processes.

Requests go to the processes in turn. The clusters take turns too, so that a change in the machine's speed affects all
alike. A pause follows each write, so that it pays for its own checkpoint. What a cluster uses while it is idle is
subtracted. ``BENCH_STAGES=1`` prints the stages of every request, and not only of those that miss their aim.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import statistics
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.common import Claim
from benchmarks.fan_out import stages
from benchmarks.fan_out.workloads import REQUESTS_PER_SCRAPE, Workloads
from benchmarks.live.client import Client
from benchmarks.live.senders import Request
from benchmarks.scale.meters import read_cpu_seconds
from benchmarks.series.servers import WrongData
from harness.processes import Cluster, Node, polls

_ROUNDS: Final = int(os.environ.get("BENCH_ROUNDS", "7"))
_ONE: Final = "one process"
_THREE: Final = "three nodes"
_EIGHT: Final = "eight processes"
#: The nodes of each cluster, and the processes of each node.
_LAYOUTS: Final = {_ONE: (1, 1), _THREE: (3, 1), _EIGHT: (1, 8)}
_WRITE_PAUSE_S: Final = 0.08
_IDLE_S: Final = 1.0
_TIMEOUT_S: Final = 120


@dataclass(frozen=True)
class Work:
    """One kind of request, and the most that each cluster may spend on it, as a multiple of one process."""

    name: str
    list_requests: Callable[[Workloads, int], list[Request]]
    #: The requests that each process gets beforehand, so that it has seen every series or query.
    warm_up_count: int
    #: The requests of a round. Every process gets the same number.
    count: int
    pause_s: float
    aims: Mapping[str, float]


WORKS: Final = (
    Work(
        "2,000 samples",
        Workloads.list_remote_writes,
        REQUESTS_PER_SCRAPE,
        24,
        _WRITE_PAUSE_S,
        {_THREE: 1.8, _EIGHT: 1.6},
    ),
    Work("a flush of Telegraf", Workloads.list_flushes, 3, 24, _WRITE_PAUSE_S, {_THREE: 4}),
    Work("a host's panel", Workloads.list_panels, 45, 120, 0, {_THREE: 1.5, _EIGHT: 2}),
)


class MeasuredCluster:
    """A running cluster that has half an hour of samples, with a connection for each of its processes."""

    def __init__(self, stack: contextlib.ExitStack, nodes: int, processes: int) -> None:
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        cluster = Cluster(self._folder, size=nodes, processes=processes)
        for node in cluster.nodes:
            node.patcher = (stages.__name__, str(self._folder))
        cluster.start()
        stack.callback(cluster.discard)
        self._first_node = cluster.nodes[0]
        # Scrapes follow each other without their 15 seconds, which would make the small table look like a busy one.
        self._first_node.sql("SET GLOBAL cluster.auto_shards.interval = 0")
        # Several processes are the children of a supervisor, which does none of the work.
        self._processes = [process for node in cluster.nodes for process in node.list_processes()[-processes:]]
        self._clients = [client for node in cluster.nodes for client in _connect_to_each_process(stack, node)]
        self._workloads = Workloads()
        _send(self._workloads.list_past(), self._clients[:1])

    def warm_up(self, work: Work) -> None:
        for client in self._clients:
            _send(work.list_requests(self._workloads, work.warm_up_count), [client])
            self._first_node.wait_for_copies(_TIMEOUT_S)

    def measure_ms(self, work: Work) -> float:
        """Return the processor time of one request on all processes together."""
        requests = work.list_requests(self._workloads, work.count)
        idle_cpu_s, idle_s = self._time(lambda: time.sleep(_IDLE_S))
        cpu_s, elapsed_s = self._time(lambda: _send(requests, self._clients, pause_s=work.pause_s))
        return (cpu_s - idle_cpu_s * elapsed_s / idle_s) / work.count * 1000

    def measure_stages_ms(self, work: Work) -> dict[str, float]:
        """Return the processor time of each stage of one request. The timers add a little to it."""
        requests = work.list_requests(self._workloads, 2 * work.count)
        idle, idle_s = self._time_stages(lambda: time.sleep(4 * _IDLE_S))
        busy, busy_s = self._time_stages(lambda: _send(requests, self._clients, pause_s=work.pause_s))
        return {stage: (busy[stage] - idle[stage] * busy_s / idle_s) / len(requests) * 1000 for stage in busy}

    def _time_stages(self, action: Callable[[], None]) -> tuple[dict[str, float], float]:
        """Return the processor time of each stage, and the elapsed time of an action."""
        self._toggle_timers()
        cpu_s, elapsed_s = self._time(action)
        seconds = self._toggle_timers()
        rest = {"HTTP, statements and event loops": cpu_s - seconds.total()}
        return {stage: seconds[stage] for stage in stages.STAGES} | rest, elapsed_s

    def _time(self, action: Callable[[], None]) -> tuple[float, float]:
        """Return the cluster's processor time and the elapsed time of an action."""
        started = time.perf_counter()
        before = sum(read_cpu_seconds(process.pid) for process in self._processes)
        action()
        after = sum(read_cpu_seconds(process.pid) for process in self._processes)
        return after - before, time.perf_counter() - started

    def _toggle_timers(self) -> Counter[str]:
        seconds = Counter[str]()
        for process in self._processes:
            process.send_signal(stages.SIGNAL)
            path = self._folder / f"{process.pid}.json"
            for _ in polls(_TIMEOUT_S):
                if path.exists():
                    break
            seconds.update(json.loads(path.read_text()))
            path.unlink()
        return seconds


def run() -> list[Claim]:
    with contextlib.ExitStack() as stack:
        clusters = {name: MeasuredCluster(stack, *layout) for name, layout in _LAYOUTS.items()}
        return [claim for work in WORKS for claim in _compare(work, clusters)]


def _compare(work: Work, clusters: Mapping[str, MeasuredCluster]) -> list[Claim]:
    """Return a claim for each aim of some work, and print its stages if one is missed."""
    names = [_ONE, *work.aims]
    for name in names:
        clusters[name].warm_up(work)
    rounds = [{name: clusters[name].measure_ms(work) for name in names} for _ in range(_ROUNDS)]
    medians = {name: statistics.median(spent[name] for spent in rounds) for name in names}
    claims = [
        Claim(f"{work.name} on {name}", medians[name], medians[_ONE], "CPU ms", _ONE, aim, True)
        for name, aim in work.aims.items()
    ]
    if os.environ.get("BENCH_STAGES") or not all(claim.is_met for claim in claims):
        _print_stages(work, {name: clusters[name].measure_stages_ms(work) for name in names})
    return claims


def _print_stages(work: Work, spent_ms: Mapping[str, Mapping[str, float]]) -> None:
    print(f"  {work.name + ', CPU ms':<36}", *(f"{name:>16}" for name in spent_ms))
    for stage in spent_ms[_ONE]:
        figures = [by_stage[stage] for by_stage in spent_ms.values()]
        if any(figures):
            print(f"    {stage:<34}", *(f"{figure:16.2f}" for figure in figures), flush=True)


def _connect_to_each_process(stack: contextlib.ExitStack, node: Node) -> list[Client]:
    """Open connections until every process of a node has accepted one. They share their port."""
    body = json.dumps({"stmt": "SELECT node['name'] FROM sys.jobs WHERE stmt LIKE '%this statement%'"}).encode()
    question = Request(target="/_sql", headers={"Content-Type": "application/json"}, body=body, count=0)
    clients: dict[str, Client] = {}
    for _ in polls(_TIMEOUT_S):
        client = stack.enter_context(contextlib.closing(Client([node.url])))
        clients.setdefault(json.loads(client.send(question))["rows"][0][0], client)
        if len(clients) == node.processes:
            return list(clients.values())
    raise RuntimeError(f"Only {len(clients)} processes of {node.name} accept connections")


def _send(requests: Sequence[Request], clients: Sequence[Client], *, pause_s: float = 0) -> None:
    for request, client in zip(requests, itertools.cycle(clients)):
        reply = client.send(request)
        if not request.count and not json.loads(reply)["data"]["result"]:
            raise WrongData(f"A panel is empty: {request.body!r}")
        time.sleep(pause_s)
