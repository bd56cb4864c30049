"""Runs the parts of the benchmark, prints what each server needs, and compares the figures with the aims."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from benchmarks.common import Claim
from benchmarks.options import Options
from benchmarks.series import churn, ingest, programs, reads, scrapes, workloads
from benchmarks.series.ingest import Cost
from benchmarks.series.servers import Cratepy, Prometheus, Server, VictoriaMetrics
from benchmarks.series.workloads import Workload
from harness.installs import InstalledCluster
from harness.processes import Cluster

#: The last version that stored rows in the order of their arrival, with their ids and objects as text.
EARLIER: Final = os.environ.get("BENCH_COMMIT", "08eecb55")
OURS: Final = "cratepy"
_PROMETHEUS, _VICTORIA = Prometheus.name, VictoriaMetrics.name


def run(options: Options | None = None) -> list[Claim]:
    options = options or Options()
    parts = options.parts or list(PARTS)
    try:
        programs.require(
            program for part in parts for name, program in _NEEDS.get(part, {}).items() if name not in options.without
        )
    except programs.MissingPrograms as error:
        raise SystemExit(str(error)) from None
    with contextlib.ExitStack() as stack:
        directory = options.data or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        directory.mkdir(parents=True, exist_ok=True)
        return [claim for part in parts for claim in PARTS[part](replace(options, data=directory))]


def _create(name: str, options: Options, *, nodes: int = 1, settings: tuple[str, ...] = ()) -> Server:
    """Return a server with a new directory, not yet started."""
    directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=options.data))
    if name in (_PROMETHEUS, _VICTORIA):
        return Prometheus(directory) if name == _PROMETHEUS else VictoriaMetrics(directory)
    if name == OURS and not options.is_installed:
        return Cratepy(name, Cluster(directory, size=nodes, settings=settings))
    commit = None if name == OURS else name
    return Cratepy(name, InstalledCluster(directory, size=nodes, settings=settings, commit=commit))


def _measure(title: str, workload: Workload, servers: Sequence[Server], options: Options) -> dict[str, Cost]:
    """Write the workload to one server after the other, and print and return the cost on each."""
    ingest.print_heading(f"{title} ({workload.count:,})")
    costs = {}
    for server in servers:
        costs[server.name] = ingest.measure(server, workload, is_profiled=options.is_profiled and server.name == OURS)
        print(f"    {server.name:<44}{costs[server.name]}", flush=True)
    return costs


def _compare(title: str, workload: Workload, peers: Sequence[str], options: Options) -> dict[str, Cost]:
    servers = [_create(name, options) for name in (OURS, EARLIER, *peers) if name not in options.without]
    return _measure(title, workload, servers, options)


def _claim_bytes(name: str, costs: dict[str, Cost], peer: str, aim: float) -> Iterator[Claim]:
    if peer in costs:
        yield Claim(name, costs[OURS].merged_bytes, costs[peer].merged_bytes, "bytes", peer, aim, True)


def _claim_cpu(name: str, costs: dict[str, Cost], peer: str, aim: float) -> Iterator[Claim]:
    if peer in costs:
        yield Claim(name, costs[OURS].cpu_us, costs[peer].cpu_us, "CPU µs", peer, aim, True)


def _claim_at_most(name: str, costs: dict[str, Cost], bytes_max: float) -> Claim:
    return Claim(name, costs[OURS].merged_bytes, bytes_max, "bytes", "the aim", 1, True)


def _scrapes(options: Options) -> Iterator[Claim]:
    workload = workloads.remote_write(scrapes.load(options.scale(1_800)))
    costs = _compare("samples of node_exporter", workload, (_PROMETHEUS, _VICTORIA), options)
    yield from _claim_bytes("a sample of node_exporter", costs, _VICTORIA, 2)
    if _VICTORIA in costs:
        # A recording is so short that the mebibyte which a node reserves for its cluster state weighs as much.
        ours, theirs = costs[OURS].added_bytes, costs[_VICTORIA].added_bytes
        yield Claim("the same, less the empty server's files", ours, theirs, "bytes", _VICTORIA, 2, True)


def _labels(options: Options) -> Iterator[Claim]:
    sizes = []
    for names in (990, 10):
        workload = workloads.remote_write(workloads.labelled(options.scale(120), names=names))
        costs = _compare(f"samples with {names} label names", workload, (_PROMETHEUS, _VICTORIA), options)
        sizes.append(costs[OURS].added_bytes)  # The files of an empty node would hide a part of the difference.
    yield Claim("a sample among 990 label names", sizes[0], sizes[1], "bytes", "ten names", 1.5, True)


def _fleet(options: Options) -> Workload:
    return workloads.remote_write(workloads.fleet(options.scale(120)))


def _remote_write(options: Options) -> Iterator[Claim]:
    costs = _compare("samples of 20,000 series", _fleet(options), (_PROMETHEUS, _VICTORIA), options)
    yield from _claim_cpu("a sample of 20,000 series", costs, _PROMETHEUS, 1)


def _lines(options: Options) -> Iterator[Claim]:
    costs = _compare("lines of ten fields", workloads.lines(options.scale(720)), (_VICTORIA,), options)
    yield from _claim_cpu("a line of ten fields", costs, _VICTORIA, 0.6)
    yield _claim_at_most("a line of ten fields", costs, 15)


def _devices(options: Options) -> Iterator[Claim]:
    costs = _compare("rows of 5,000 devices", workloads.devices(options.scale(200)), (), options)
    yield _claim_at_most("a row of 5,000 devices", costs, 20)
    yield from _claim_cpu("a row of 5,000 devices", costs, EARLIER, 0.4)


def _metrics(options: Options) -> Iterator[Claim]:
    costs = _compare("metrics without a key", workloads.keyless_metrics(options.scale(5_000, least=10)), (), options)
    yield _claim_at_most("a row of metrics without a key", costs, 20)


def _logs(options: Options) -> Iterator[Claim]:
    costs = _compare("log lines", workloads.logs(options.scale(1_000_000, least=2_000)), (), options)
    yield from _claim_bytes("a log line with a full-text index", costs, EARLIER, 0.5)


def _cluster(options: Options) -> Iterator[Claim]:
    """Print the cost of both copies together. It has no aim."""
    for title, workload in (("samples", _fleet(options)), ("device rows", workloads.devices(options.scale(200)))):
        _measure(f"three nodes, one replica: {title}", workload, [_create(OURS, options, nodes=3)], options)
    yield from ()


def _churn(options: Options) -> Iterator[Claim]:
    server, pods = _create(OURS, options, settings=(f"memory.limit={churn.LIMIT_MIB}mb",)), options.scale(10_000)
    assert isinstance(server, Cratepy)
    found = churn.measure(server, pods=pods, scrapes=5)
    active = f"{pods * churn.SERIES_PER_POD:,} active series"
    print(
        f"  {active}, {found.series:,} in all, {found.samples:,} samples: {found.merged_bytes:.1f} bytes and "
        f"{found.cpu_us:.1f} µs of CPU a sample, {found.per_second:,.0f} a second\n"
        f"  peak memory {found.peak_mib:,.0f} MiB, or {found.unmapped_peak_mib:,.0f} without mapped files",
        flush=True,
    )
    yield Claim(f"peak memory, {active}", found.peak_mib, churn.LIMIT_MIB, "MiB", "the limit", 1, True)


def _reads(options: Options) -> Iterator[Claim]:
    steps = options.scale(5_040, least=10)
    servers = [_create(name, options) for name in (OURS, EARLIER) if name not in options.without]
    _measure("metrics with the key (host, time)", workloads.keyed_metrics(steps), servers, options)
    reads.print_first_queries(servers, steps=steps, restarts=options.scale(3, least=1))
    if len(servers) == 2:
        yield from reads.compare(*servers, steps=steps, runs=options.scale(120, least=20))


PARTS: Final[dict[str, Callable[[Options], Iterator[Claim]]]] = {
    "scrapes": _scrapes,
    "labels": _labels,
    "remote_write": _remote_write,
    "lines": _lines,
    "devices": _devices,
    "metrics": _metrics,
    "logs": _logs,
    "cluster": _cluster,
    "churn": _churn,
    "reads": _reads,
}
_PEERS: Final = {_PROMETHEUS: programs.PROMETHEUS, _VICTORIA: programs.VICTORIA_METRICS}
#: The programs that each part needs, by the name with which they can be left out.
_NEEDS: Final = {
    "scrapes": _PEERS | {"node_exporter": programs.NODE_EXPORTER},
    "labels": _PEERS,
    "remote_write": _PEERS,
    "lines": {_VICTORIA: programs.VICTORIA_METRICS},
}
OTHER_SERVERS: Final = (EARLIER, *_PEERS)
