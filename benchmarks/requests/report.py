"""Runs the parts of the benchmark, prints what each server and each spelling costs, and compares that with the aims."""

from __future__ import annotations

import contextlib
import os
import re
import tempfile
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.common import Claim
from benchmarks.machine_data import dashboards
from benchmarks.machine_data.servers import Cost
from benchmarks.machine_data.workload import HOUR_MS
from benchmarks.options import Options
from benchmarks.profiles import profile
from benchmarks.requests import clients, inserts, queries, reads, tables, telegraf
from benchmarks.requests.queries import Query, Spelling
from benchmarks.requests.tables import DuckDB, Table
from benchmarks.series import programs
from benchmarks.series.report import EARLIER, OURS
from benchmarks.series.servers import Cratepy
from harness.installs import InstalledCluster
from harness.processes import Cluster, Node, checked_out

_INFLUXDB: Final = "InfluxDB"
OTHER_SERVERS: Final = (EARLIER, DuckDB.name, _INFLUXDB)
#: How many times the cost of the cheapest spelling the dearest one may have.
SPELLING_AIM: Final = 2


class _Bench:
    """The servers of a run. Each is started and loaded when a part first needs it."""

    def __init__(self, options: Options, directory: Path, stack: contextlib.ExitStack) -> None:
        self.options, self._directory, self._stack = options, directory, stack
        self.tables = tables.define_tables(options.size)
        self.versions = [name for name in (OURS, EARLIER) if name not in options.without]
        self.duckdb = None if DuckDB.name in options.without else stack.enter_context(contextlib.closing(DuckDB()))
        self.rounds = options.scale(3, least=1)
        self._nodes: dict[str, Node] = {}

    def start(self, version: str) -> Node:
        """Return the running node of a version."""
        if version not in self._nodes:
            # A node opens only a data directory of its own cluster, so the name must not depend on the ports.
            directory, commit = self._directory / version, None if version == OURS else version
            if self.options.is_installed:
                cluster: Cluster = InstalledCluster(directory, size=1, name="requests", commit=commit)
            else:
                cluster = Cluster(directory, size=1, name="requests")
                cluster.nodes[0].prefix = checked_out(commit, self.create_directory() / "source") if commit else ()
            self._stack.enter_context(Cratepy(version, cluster).running())
            self._nodes[version] = cluster.nodes[0]
            clients.create_user(cluster.nodes[0])
        return self._nodes[version]

    def create_directory(self) -> Path:
        return Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))

    def load(self, version: str, query: Query, schema: str = tables.PLAIN) -> Node:
        """Return the node of a version, with the tables that the query reads."""
        for table in self.list_tables(query):
            tables.load(self.start(version), table, schema if table.name == query.table else tables.PLAIN)
        return self.start(version)

    def list_tables(self, query: Query) -> list[Table]:
        return [self.tables[name] for name in (query.table, "devices")[: 1 + ("{devices}" in query.text)]]

    def profiling(self) -> contextlib.AbstractContextManager[None]:
        is_on = self.options.is_profiled
        return profile(self.start(OURS).list_processes()[0].pid) if is_on else contextlib.nullcontext()

    def take_turns[Key](self, loads: Mapping[Key, Callable[[], Cost]], rounds: int | None = None) -> dict[Key, Cost]:
        """Run the loads in turn several times, and return the run of each that has the median processor time."""
        with self.profiling():
            turns = [[load() for load in loads.values()] for _ in range(rounds or self.rounds)]
        runs = (sorted(own, key=lambda run: run.cpu_us) for own in zip(*turns, strict=True))
        return {key: own[len(own) // 2] for key, own in zip(loads, runs, strict=True)}


def run(options: Options | None = None) -> list[Claim]:
    options = options or Options()
    parts = options.parts or list(PARTS)
    if "telegraf" in parts and _INFLUXDB not in options.without:
        try:
            programs.require([telegraf.INFLUXDB])
        except programs.MissingPrograms as error:
            raise SystemExit(str(error)) from None
    with contextlib.ExitStack() as stack:
        directory = options.data or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        bench = _Bench(options, directory, stack)
        return [claim for part in parts for claim in PARTS[part](bench)]


def _print(name: str, figures: Mapping[str, str]) -> None:
    print(f"  {name}: " + "; ".join(f"{side} {figure}" for side, figure in figures.items()), flush=True)


def _compare_query(bench: _Bench, query: Query, spelling: Spelling, peer: str, aim: float) -> Iterator[Claim]:
    """Time a query on all servers, and compare its latency with that of the peer."""
    if bench.options.only not in query.name:
        return
    table = bench.tables[query.table]
    with contextlib.ExitStack() as stack:
        nodes = {version: bench.load(version, query) for version in bench.versions}
        sides = [stack.enter_context(reads.connected(*one, query, table, spelling)) for one in nodes.items()]
        if bench.duckdb is not None:
            for one in bench.list_tables(query):
                bench.duckdb.load(one)
            sides.append(reads.open_side(DuckDB.name, bench.duckdb, os.getpid(), query, table, queries.FOR_DUCKDB))
        for side in sides[:-1]:
            reads.compare_answers(query, side, sides[-1])
        with bench.profiling():
            runs = 200 if bench.options.is_profiled else 10
            times = clients.take_turns([side.asker for side in sides], rounds=2 * bench.rounds + 1, runs=runs)
    found = {side.name: one for side, one in zip(sides, times, strict=True)}
    _print(query.name, {name: f"{one.wall_ms:.2f} ms (CPU {one.cpu_us / 1000:.2f})" for name, one in found.items()})
    if (ours := found[OURS]) and (theirs := found.get(peer)):
        yield Claim(query.name, ours.wall_ms, theirs.wall_ms, "ms", peer, aim, True, (ours.cpu_us, theirs.cpu_us))


def _dashboards(bench: _Bench) -> Iterator[Claim]:
    for query, aim in ((queries.HOUR, 0.33), (queries.TWELVE_HOURS, 0.25), (queries.THRESHOLD, 0.25)):
        yield from _compare_query(bench, query, queries.OVER_HTTP, EARLIER, aim)


def _devices(bench: _Bench) -> Iterator[Claim]:
    for query, aim in ((queries.LAST_TEN, 0.4), (queries.LAG, 0.5), (queries.JOINED, 0.5)):
        yield from _compare_query(bench, query, queries.PREPARED, DuckDB.name, aim)


def _logs(bench: _Bench) -> Iterator[Claim]:
    for query in (queries.NEWEST_LINES, queries.LINES_BY_HOUR):
        yield from _compare_query(bench, query, queries.PREPARED, DuckDB.name, 1)


def _claim_rate(name: str, costs: Mapping[str, Cost], unit: str, peer: str, aim: float) -> Iterator[Claim]:
    _print(name, {side: f"{one.per_second:,.0f} {unit} (CPU {one.cpu_us:,.1f} µs)" for side, one in costs.items()})
    if (ours := next(iter(costs.values()))) and (theirs := costs.get(peer)):
        yield Claim(name, ours.per_second, theirs.per_second, unit, peer, aim, False, (ours.cpu_us, theirs.cpu_us))


def _mixed(bench: _Bench) -> Iterator[Claim]:
    """Send the five mixed queries on eight connections: alone, and beside writes, which are deleted afterwards."""
    nodes = {version: bench.load(version, queries.HOUR) for version in bench.versions}
    hours, seconds = bench.tables["cpu"].span_ms // HOUR_MS, bench.options.scale(5, least=2)
    if bench.duckdb is not None:
        with contextlib.closing(dashboards.load_duckdb(range(hours))) as peer:
            for node in nodes.values():
                for query in dashboards.MIXED:
                    dashboards.compare_answers(node, peer, query, range(hours))
    p99_ms: dict[Cost, float] = {}

    def send(node: Node, is_writing: bool) -> Cost:
        cost, p99_ms[cost] = dashboards.run_mixed(
            node, hours=hours, connections=8, seconds=seconds, is_writing=is_writing
        )
        return cost

    for name, is_writing in (("five mixed queries, 8 connections", False), ("the same beside 5,000 rows/s", True)):
        if bench.options.only in name:
            costs = bench.take_turns({version: partial(send, node, is_writing) for version, node in nodes.items()})
            yield from _claim_rate(name, costs, "/s", EARLIER, 5)
            _print("their 99th percentile", {version: f"{p99_ms[one]:.1f} ms" for version, one in costs.items()})
            if is_writing and EARLIER in costs:
                ours, theirs = p99_ms[costs[OURS]], p99_ms[costs[EARLIER]]
                yield Claim("their 99th percentile", ours, theirs, "ms", EARLIER, 0.25, True)


def _open_fleet(bench: _Bench, version: str, hosts: int) -> telegraf.Fleet:
    node = bench.start(version)
    return telegraf.Fleet(node.http_port, node.list_processes()[0].pid, is_influxdb=False, hosts=hosts)


def _telegraf(bench: _Bench) -> Iterator[Claim]:
    """Compare the processor time of a flush. The earlier version cannot keep up with 500 hosts, so it gets fewer."""
    plain, hosts = telegraf.SPELLINGS[0], bench.options.scale(telegraf.HOSTS, least=32)
    with contextlib.ExitStack() as stack:
        fleets = {OURS: _open_fleet(bench, OURS, hosts)}
        if _INFLUXDB not in bench.options.without:
            port, pid = stack.enter_context(telegraf.running_influxdb(bench.create_directory()))
            fleets[_INFLUXDB] = telegraf.Fleet(port, pid, is_influxdb=True, hosts=hosts)
        for fleet in fleets.values():
            fleet.send(plain, flushes=1)  # The first flush creates the tables, and the next ones the series.
            fleet.send(plain, flushes=hosts - 1)
        for name, is_paced in ((f"a Telegraf flush, {hosts} hosts", True), ("the same, back to back", False)):
            if bench.options.only not in name:
                continue
            loads = {key: partial(one.send, plain, flushes=hosts, is_paced=is_paced) for key, one in fleets.items()}
            if EARLIER in bench.versions and not is_paced:
                fleets[EARLIER] = _open_fleet(bench, EARLIER, 16)
                fleets[EARLIER].send(plain, flushes=1)
                loads[EARLIER] = partial(fleets[EARLIER].send, plain, flushes=16)
            costs = bench.take_turns(loads, min(2, bench.rounds) if is_paced else None)
            _print(
                name, {key: f"{one.per_second:,.0f}/s (CPU {one.cpu_us / 1000:.2f} ms)" for key, one in costs.items()}
            )
            if theirs := costs.get(_INFLUXDB):
                yield Claim(name, costs[OURS].cpu_us / 1000, theirs.cpu_us / 1000, "CPU ms", _INFLUXDB, 3, True)
        for fleet in fleets.values():
            fleet.check()


def _single_rows(bench: _Bench) -> Iterator[Claim]:
    write = partial(inserts.measure, spelling=inserts.SINGLE_ROWS, rows=bench.options.scale(3_000, least=800))
    costs = bench.take_turns({version: partial(write, bench.start(version)) for version in bench.versions})
    yield from _claim_rate("single rows over HTTP, 16 connections", costs, "rows/s", EARLIER, 3)


def _executemany(bench: _Bench) -> Iterator[Claim]:
    write = partial(inserts.measure, bench.start(OURS), rows=bench.options.scale(60_000, least=8_000))
    costs = bench.take_turns({one.name: partial(write, one) for one in (inserts.CAST_BATCHES, inserts.BATCHES)})
    yield from _claim_rate("executemany with $2::text::object", costs, "rows/s", inserts.BATCHES.name, 0.77)


def _claim_spread(name: str, costs: Mapping[str, tuple[float, float]]) -> Claim:
    """Print the processor time and the wall time of each spelling in µs, and compare the dearest with the cheapest."""
    ranked = sorted(costs.items(), key=lambda item: item[1])
    (cheapest, (least_us, _)), (_, (most_us, _)) = ranked[0], ranked[-1]
    print(f"  {name:<48}{'CPU µs':>10}{'wall µs':>10}")
    for spelling, (cpu_us, wall_us) in ranked:
        verdict = "  CLIFF" * (cpu_us > SPELLING_AIM * least_us)
        print(f"    {spelling:<46}{cpu_us:10,.0f}{wall_us:10,.0f}{cpu_us / least_us:7.2f} ×{verdict}", flush=True)
    return Claim(f"spellings: {name}", most_us, least_us, "CPU µs", cheapest, SPELLING_AIM, True)


def _is_chosen(bench: _Bench, name: str, first: str) -> bool:
    return name == first or re.search(bench.options.spelled, name) is not None


def _query_spellings(bench: _Bench) -> Iterator[Claim]:
    for query in queries.QUERIES:
        if bench.options.only not in query.name:
            continue
        table, sides = bench.tables[query.table], []
        with contextlib.ExitStack() as stack:
            node = bench.load(OURS, query)
            for spelling in reads.list_spellings(query, table):
                if _is_chosen(bench, spelling.name, queries.PLAINEST.name):
                    bench.load(OURS, query, spelling.schema)
                    sides.append(stack.enter_context(reads.connected(spelling.name, node, query, table, spelling)))
                    with reads.connected(
                        "literals", node, query, table, reads.choose_reference(spelling, table)
                    ) as plain:
                        reads.compare_answers(query, sides[-1], plain)
            with bench.profiling():
                runs = 200 if bench.options.is_profiled else 4
                times = clients.take_turns([side.asker for side in sides], rounds=3 * bench.rounds + 2, runs=runs)
        costs = {side.name: (one.cpu_us, one.wall_ms * 1000) for side, one in zip(sides, times, strict=True)}
        yield _claim_spread(query.name, costs)


def _load_spellings(bench: _Bench) -> Iterator[Claim]:
    node, scale = bench.start(OURS), bench.options.scale

    def compare(name: str, loads: Mapping[str, Callable[[], Cost]]) -> Claim:
        chosen = {key: load for key, load in loads.items() if _is_chosen(bench, key, next(iter(loads)))}
        costs = bench.take_turns(chosen, 1)
        return _claim_spread(name, {key: (one.cpu_us, 1e6 / one.per_second) for key, one in costs.items()})

    for name, spellings, rows in (
        ("single rows", inserts.SINGLE_ROW_SPELLINGS, scale(1_600, least=320)),
        ("executemany", inserts.BATCH_SPELLINGS, scale(40_000, least=4_000)),
    ):
        if bench.options.only in name:
            yield compare(name, {one.name: partial(inserts.measure, node, one, rows=rows) for one in spellings})
    if bench.options.only in (name := "a Telegraf flush"):
        fleet = _open_fleet(bench, OURS, hosts := scale(200, least=32))
        fleet.send(telegraf.SPELLINGS[0], flushes=1)
        fleet.send(telegraf.SPELLINGS[0], flushes=hosts - 1)
        yield compare(name, {one.name: partial(fleet.send, one, flushes=hosts) for one in telegraf.SPELLINGS})
        fleet.check()


#: The mixed queries come after the other ones, because they leave deleted rows in the table.
PARTS: Final[dict[str, Callable[[_Bench], Iterator[Claim]]]] = {
    "dashboards": _dashboards,
    "devices": _devices,
    "logs": _logs,
    "spellings": _query_spellings,
    "mixed": _mixed,
    "telegraf": _telegraf,
    "single_rows": _single_rows,
    "executemany": _executemany,
    "load_spellings": _load_spellings,
}
