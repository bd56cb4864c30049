"""Loads a month into cratepy and VictoriaMetrics, restarts them, and lets them take turns with each query."""

from __future__ import annotations

import contextlib
import statistics
import tempfile
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.common import Claim
from benchmarks.month import workload
from benchmarks.month.stages import describe_stages
from benchmarks.month.workload import END_S, HOUR_S, HOURS
from benchmarks.options import Options
from benchmarks.promql.report import check_answers, read_answer
from benchmarks.regression import EARLIER
from benchmarks.series import ingest, programs
from benchmarks.series.report import OURS
from benchmarks.series.servers import TIMEOUT_S, Cratepy, Server, VictoriaMetrics, WrongData
from harness.installs import InstalledCluster
from harness.processes import Cluster, peak_memory_mib

_MEMORY_LIMIT_MIB: Final = 2048
_TURNS: Final = 5
#: Background merges start a little after the last write, so a server must rest for this long.
_QUIET_S: Final = 3.0


@dataclass(frozen=True, kw_only=True)
class Part:
    hosts: int
    is_untidy: bool = True
    #: VictoriaMetrics always gets remote write, and has one node.
    protocol: workload.Protocol = workload.REMOTE_WRITE
    nodes: int = 1


_MONTHS: Final = {
    "regular": Part(hosts=25, is_untidy=False),
    "untidy": Part(hosts=5),
    "otlp": Part(hosts=1, protocol=workload.OTLP),
    "telegraf": Part(hosts=2, protocol=workload.LINE_PROTOCOL),
    "cluster": Part(hosts=3, nodes=3),
}
#: This part compares a few untidy days with an earlier release, and not with VictoriaMetrics.
_RELEASE: Final = "release"
_RELEASE_HOSTS: Final = 16
_RELEASE_HOURS: Final = 96
_RELEASE_TURNS: Final = 41
_RELEASE_RATIO_MAX: Final = 1.05
PARTS: Final = (*_MONTHS, _RELEASE)


@dataclass(frozen=True)
class Query:
    name: str
    text: str
    #: The most processor time, as a multiple of the other server's.
    aim: float
    #: The period of a panel with a step of an hour, or 0 for a single value.
    span_s: int = HOURS * HOUR_S


_ALL_RATES: Final = Query("the rates of all series", "sum by (code) (rate(http_requests_total[1h]))", 3)
QUERIES: Final = (
    Query("one host's rates", 'sum by (code) (rate(http_requests_total{host="h0"}[1h]))', 3),
    _ALL_RATES,
    Query(
        "an objective",
        'sum(increase(http_requests_total{code="500"}[30d])) / sum(increase(http_requests_total[30d]))',
        0.5,
        span_s=0,
    ),
    Query("a moving week", 'sum(increase(http_requests_total{code="500"}[7d]))', 3),
)
_SMALL_PANELS: Final = tuple(
    Query(name, text, _RELEASE_RATIO_MAX, span_s=_RELEASE_HOURS * HOUR_S)
    for name, text in (
        ("one counter over four days", 'http_requests_total{host="h0",route="/r0",code="200"}'),
        ("one host's rates over four days", QUERIES[0].text),
    )
)


def run(options: Options | None = None) -> list[Claim]:
    """Return the claims of each part. Raises WrongData if the answers of the servers are far apart."""
    options = options or Options()
    try:
        programs.require([programs.VICTORIA_METRICS])
    except programs.MissingPrograms as error:
        raise SystemExit(str(error)) from None
    claims: list[Claim] = []
    for name in options.parts or PARTS:
        with tempfile.TemporaryDirectory(prefix="bench-") as scratch:
            if name == _RELEASE:
                claims += _compare_with_release(Path(scratch), options)
            else:
                claims += _measure_part(name, options.data or Path(scratch), options)
    return claims


def _create_cratepy(parent: Path, options: Options, *, nodes: int = 1, commit: str | None = None) -> Cratepy:
    name = commit or OURS
    (parent / name).mkdir(parents=True, exist_ok=True)
    make_cluster = partial(InstalledCluster, commit=commit) if options.is_installed or commit else Cluster
    settings = (f"memory.limit={_MEMORY_LIMIT_MIB}mb",)
    return Cratepy(name, make_cluster(parent / name, size=nodes, name="month", settings=settings))


def _measure_part(name: str, parent: Path, options: Options) -> Iterator[Claim]:
    part = _MONTHS[name]
    hosts = options.scale(part.hosts, least=1)
    directory = parent / f"{name}-{hosts}"
    ours = _create_cratepy(directory, options, nodes=part.nodes)
    peer = VictoriaMetrics(directory / VictoriaMetrics.name)
    print(f"  {name}: {hosts * len(workload.VARIANTS)} series at a time", flush=True)
    if not (directory / "loaded").exists():
        with ThreadPoolExecutor(1) as pool:
            peer_load = pool.submit(_load, peer, workload.REMOTE_WRITE, hosts, is_untidy=part.is_untidy)
            _load(ours, part.protocol, hosts, is_untidy=part.is_untidy)
            peer_load.result()
        (directory / "loaded").touch()
    with contextlib.ExitStack() as stack:
        pids = {server: stack.enter_context(server.running()) for server in (ours, peer)}
        for server, server_pids in pids.items():
            ingest.wait_until_quiet(server, server_pids, _QUIET_S)
        peaks = [stack.enter_context(peak_memory_mib(node)) for node in ours.cluster.nodes]
        for query in QUERIES:
            if options.only in query.name:
                our_ms, peer_ms = _take_turns(query, pids)
                claim = Claim(f"{name}: {query.name}", our_ms, peer_ms, "CPU ms", peer.name, query.aim, True)
                if options.is_profiled or not claim.is_met:
                    stages = describe_stages(pids[ours], partial(_ask, ours, query.text, span_s=query.span_s))
                    print(f"    {query.name}, {our_ms:.0f} : {peer_ms:.0f} ms: {stages}", flush=True)
                yield claim
        beside_ms, alone_ms = _time_dashboards(ours)
        yield Claim(f"{name}: a dashboard beside a month", beside_ms, alone_ms, "ms", "alone", 2, True)
        peak_mib = max(peak() for peak in peaks)
        yield Claim(f"{name}: the peak of memory", peak_mib, _MEMORY_LIMIT_MIB, "MiB", "memory.limit", 1, True)


def _load(server: Server, protocol: workload.Protocol, hosts: int, *, is_untidy: bool) -> None:
    """Write the samples in the order of time. The server merges them only as far as it does by itself."""
    with server.running() as pids:
        began_s = ingest.cpu_seconds(pids)
        bodies = map(protocol.encode, workload.generate_requests(hosts, is_untidy=is_untidy))
        ingest.send(server.urls[0], protocol.target, protocol.headers, bodies)
        ingest.wait_until_quiet(server, pids, _QUIET_S)
        cpu_us = (ingest.cpu_seconds(pids) - began_s) * 1e6
    count = workload.count_samples(hosts)
    size = ingest.count_bytes(server.list_directories())
    print(f"    {server.name} writes a sample with {cpu_us / count:.2f} µs and {size / count:.2f} bytes", flush=True)


def _compare_with_release(directory: Path, options: Options) -> Iterator[Claim]:
    """Yield the costs of writing a sample and of repeating a small panel, beside those of an earlier release."""
    hosts = options.scale(_RELEASE_HOSTS, least=1)
    count = workload.count_samples(hosts, hours=_RELEASE_HOURS)
    servers = [_create_cratepy(directory, options), _create_cratepy(directory, options, commit=EARLIER)]
    print(f"  {_RELEASE}: {count:,} samples", flush=True)

    def compare(name: str, figures: Sequence[float], unit: str) -> Claim:
        return Claim(f"{_RELEASE}: {name}", figures[0], figures[1], unit, EARLIER, _RELEASE_RATIO_MAX, True)

    with contextlib.ExitStack() as stack:
        pids = {server: stack.enter_context(server.running()) for server in servers}
        empty_bytes = {server: ingest.count_bytes(server.list_directories()) for server in servers}
        began_s = {server: ingest.cpu_seconds(pids[server]) for server in servers}
        # The servers take turns with each request, so that a change in the machine's speed affects both.
        protocol = workload.REMOTE_WRITE
        for body in map(protocol.encode, workload.generate_requests(hosts, is_untidy=True, hours=_RELEASE_HOURS)):
            for server in servers:
                ingest.send(server.urls[0], protocol.target, protocol.headers, [body])
        for server in servers:
            server.node.sql("OPTIMIZE TABLE prometheus.samples", timeout_s=TIMEOUT_S)
        for server in servers:
            ingest.wait_until_quiet(server, pids[server], _QUIET_S)
        cpu_us = [(ingest.cpu_seconds(pids[server]) - began_s[server]) * 1e6 / count for server in servers]
        yield compare("writing a sample", cpu_us, "CPU µs")
        for query in _SMALL_PANELS:
            yield compare(query.name, _take_turns(query, pids, turns=_RELEASE_TURNS), "CPU ms")
    sizes = [(ingest.count_bytes(server.list_directories()) - empty_bytes[server]) / count for server in servers]
    yield compare("a sample on disk", sizes, "bytes")


def _take_turns(query: Query, pids: Mapping[Server, Sequence[int]], *, turns: int = _TURNS) -> list[float]:
    """Return each server's median processor time in milliseconds. Every turn has a later end."""
    spent_ms: dict[Server, list[float]] = {server: [] for server in pids}
    for end_s in range(END_S - 60 * turns, END_S, 60):
        answers = {}
        for server, server_pids in pids.items():
            began_s = ingest.cpu_seconds(server_pids)
            reply = _ask(server, query.text, span_s=query.span_s, end_s=end_s)
            spent_ms[server].append((ingest.cpu_seconds(server_pids) - began_s) * 1000)
            answers[server.name] = read_answer(server.name, reply)
        if not answers[OURS]:
            raise WrongData(f"{query.text}: {OURS} returns nothing")
        check_answers(answers, query.text)
    return [statistics.median(of_server) for of_server in spent_ms.values()]


def _time_dashboards(server: Server) -> tuple[float, float]:
    """Return the median milliseconds of a dashboard of six hours: while a month's query runs, and alone."""

    def load_dashboard() -> float:
        began_s = time.perf_counter()
        for route, code in workload.VARIANTS:
            panel = f'rate(http_requests_total{{host="h0",route="{route}",code="{code}"}}[5m])'
            _ask(server, panel, span_s=6 * HOUR_S, step_s=120)
        return (time.perf_counter() - began_s) * 1000

    beside_ms = []
    alone_ms = []
    with ThreadPoolExecutor(1) as pool:
        for _ in range(_TURNS):
            alone_ms += [load_dashboard() for _ in range(_TURNS)]
            month = pool.submit(_ask, server, _ALL_RATES.text, span_s=_ALL_RATES.span_s)
            beside_ms.append(load_dashboard())
            while not month.done():
                beside_ms.append(load_dashboard())
            month.result()
    return statistics.median(beside_ms), statistics.median(alone_ms)


def _ask(server: Server, query: str, *, span_s: int, end_s: int = END_S, step_s: int = HOUR_S) -> bytes:
    # Only VictoriaMetrics keeps earlier results, and it moves the steps unless its cache is off.
    form = {"query": query, "nocache": 1}
    form |= {"start": end_s - span_s, "end": end_s, "step": step_s} if span_s else {"time": end_s}
    url = f"{server.urls[0]}/api/v1/{'query_range' if span_s else 'query'}?{urllib.parse.urlencode(form)}"
    with urllib.request.urlopen(url, timeout=TIMEOUT_S) as reply:
        return reply.read()
