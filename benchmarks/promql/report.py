"""Loads the servers, lets them take turns with each query, checks their answers, and compares times with the aims."""

from __future__ import annotations

import contextlib
import http.client
import random
import statistics
import tempfile
import time
import urllib.parse
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import numpy as np
import orjson

from benchmarks.common import Claim
from benchmarks.machine_data.dashboards import Latency
from benchmarks.options import Options
from benchmarks.profiles import profile
from benchmarks.promql import workload
from benchmarks.promql.workload import Query
from benchmarks.series import ingest, programs, workloads
from benchmarks.series.report import OURS
from benchmarks.series.servers import TIMEOUT_S, Cratepy, Prometheus, Server, VictoriaMetrics, WrongData
from harness import prometheus
from harness.installs import InstalledCluster
from harness.processes import Cluster

PEERS: Final = {Prometheus.name: programs.PROMETHEUS, VictoriaMetrics.name: programs.VICTORIA_METRICS}
#: The times in seconds and the values of each series, by its labels.
Answer = dict[frozenset[tuple[str, str]], np.ndarray]
_FORM: Final = {"Content-Type": "application/x-www-form-urlencoded"}
#: The table that the servers refresh and merge.
SAMPLES_TABLE: Final = workloads.Workload(
    target="/api/v1/write",
    headers=prometheus.HEADERS,
    table="prometheus.samples",
    warm_up=[],
    warm_up_count=0,
    connections=[],
    count=0,
)


def run(options: Options | None = None) -> list[Claim]:
    """Return a claim for each query that has an aim. Raises WrongData if a server's answer is not cratepy's."""
    options = options or Options()
    peers, hosts = [name for name in PEERS if name not in options.without], max(1, round(workload.HOSTS * options.size))
    try:
        programs.require(PEERS[name] for name in peers)
    except programs.MissingPrograms as error:
        raise SystemExit(str(error)) from None
    with contextlib.ExitStack() as stack:
        parent = options.data or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        servers = [_create(name, parent / f"{name}-{hosts}", options) for name in (OURS, *peers)]
        pids = {server.name: stack.enter_context(server.running()) for server in servers}
        for server in servers:
            if not (mark := parent / f"{server.name}-{hosts}.loaded").exists():
                _load(server, hosts)
                mark.touch()
            ingest.wait_until_quiet(server, pids[server.name], ingest.QUIET_S)
        title = f"{hosts * workload.SERIES_PER_HOST:,} series: ms (CPU)"
        print(f"  {title:<40}" + "".join(f"{server.name:>22}" for server in servers), flush=True)
        claims: list[Claim] = []
        for query in (one for one in workload.QUERIES if options.only in one.name):
            with profile(pids[OURS][0]) if options.is_profiled else contextlib.nullcontext():
                costs = _take_turns(query, servers, pids, hosts)
            figures = (f"{cost.wall_ms:,.1f} ({cost.cpu_us / 1000:,.1f})" for cost in costs.values())
            print(f"    {query.name:<38}" + "".join(f"{figure:>22}" for figure in figures), flush=True)
            claims += _claim(query, costs)
        return claims


def _create(name: str, directory: Path, options: Options) -> Server:
    directory.mkdir(parents=True, exist_ok=True)
    if name != OURS:
        return Prometheus(directory) if name == Prometheus.name else VictoriaMetrics(directory)
    # A node opens only a data directory of its own cluster, so the name must not depend on the ports.
    return Cratepy(name, (InstalledCluster if options.is_installed else Cluster)(directory, size=1, name="promql"))


def _load(server: Server, hosts: int) -> None:
    """Write the samples in the order of time. Each server merges them only as far as it does by itself."""
    for bodies in workload.encode_writes(hosts):
        connections = [bodies[turn :: workloads.CONNECTIONS] for turn in range(workloads.CONNECTIONS)]
        ingest.send_concurrently(server.urls, SAMPLES_TABLE.target, SAMPLES_TABLE.headers, connections)
    server.refresh(SAMPLES_TABLE)


def _claim(query: Query, costs: Mapping[str, Latency]) -> Iterator[Claim]:
    if query.aim is not None and (peer := costs.get(Prometheus.name)):
        ours = costs[OURS]
        cpu_us = ours.cpu_us, peer.cpu_us
        yield Claim(query.name, ours.wall_ms, peer.wall_ms, "ms", Prometheus.name, query.aim, True, cpu_us)


def _take_turns(
    query: Query, servers: Sequence[Server], pids: Mapping[str, list[int]], hosts: int
) -> dict[str, Latency]:
    """Return the median time and the mean processor time of each server. The first sixth of the runs warm them up."""
    chance, runs = random.Random(query.name), {server.name: list[Latency]() for server in servers}
    with contextlib.ExitStack() as stack:
        connections = {server.name: stack.enter_context(_connect(server)) for server in servers}
        for _ in range(query.runs):
            path, form = query.instance(chance, hosts)
            # Only VictoriaMetrics keeps earlier results, and it moves the steps unless its cache is off.
            body, replies = urllib.parse.urlencode(form | {"nocache": "1"}), {}
            for name in chance.sample(list(connections), len(connections)):
                cpu_began_s, began = ingest.cpu_seconds(pids[name]), time.perf_counter()
                connections[name].request("POST", path, body, _FORM)
                replies[name] = connections[name].getresponse().read()
                wall_ms = (time.perf_counter() - began) * 1000
                runs[name].append(Latency(wall_ms, (ingest.cpu_seconds(pids[name]) - cpu_began_s) * 1e6))
            check_answers({name: read_answer(name, reply) for name, reply in replies.items()}, form["query"])
    counted = {name: own[len(own) // 6 :] for name, own in runs.items()}
    return {
        name: Latency(statistics.median(one.wall_ms for one in own), statistics.mean(one.cpu_us for one in own))
        for name, own in counted.items()
    }


def _connect(server: Server) -> contextlib.closing[http.client.HTTPConnection]:
    return contextlib.closing(http.client.HTTPConnection(server.urls[0].removeprefix("http://"), timeout=TIMEOUT_S))


def read_answer(name: str, reply: bytes) -> Answer:
    document = orjson.loads(reply)
    if document["status"] != "success":
        raise WrongData(f"{name} answers {document}")
    return {
        frozenset(series["metric"].items()): np.array(series.get("values") or [series["value"]], float).T
        for series in document["data"]["result"]
    }


def check_answers(answers: Mapping[str, Answer], query: str) -> None:
    """Raise WrongData unless Prometheus has cratepy's answer, and VictoriaMetrics one like it.

    VictoriaMetrics defines rates differently, which also changes what a threshold or topk selects. So only the means
    of all values are compared. Of series with equal values, topk may choose any, so its labels are not compared.
    """
    if query.startswith("topk"):
        answers = {name: _without_labels(answer) for name, answer in answers.items()}
    ours = answers[OURS]
    if (wanted := answers.get(Prometheus.name)) is not None:
        if ours.keys() != wanted.keys():
            raise WrongData(f"{query}: cratepy and Prometheus return other series, {len(ours)} and {len(wanted)}")
        for labels, (times, values) in ours.items():
            is_same = np.array_equal(times, wanted[labels][0])
            if not is_same or not np.allclose(values, wanted[labels][1], rtol=1e-9, atol=0, equal_nan=True):
                raise WrongData(f"{query}: cratepy and Prometheus return other values of {dict(labels)}")
    if ours and (similar := answers.get(VictoriaMetrics.name)):
        means = [np.mean(np.hstack(list(answer.values()))[1]) for answer in (ours, similar)]
        if not np.isclose(*means, rtol=0.1):
            raise WrongData(f"{query}: the means of cratepy and VictoriaMetrics are {means[0]} and {means[1]}")
    elif VictoriaMetrics.name in answers and ours and ">" not in query:
        raise WrongData(f"{query}: VictoriaMetrics returns nothing")


def _without_labels(answer: Answer) -> Answer:
    """Return all points as one series, ordered by time and value."""
    points = np.hstack([np.empty((2, 0)), *answer.values()])
    return {frozenset(): points[:, np.lexsort(points[::-1])]}
