"""Runs the parts of the benchmark, checks that the servers agree, and prints one table with the ratios and the aims."""

from __future__ import annotations

import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.common import Claim
from benchmarks.live import day, fresh_lines, million, rules
from benchmarks.live.day import Outcome
from benchmarks.live.log_traffic import LINES, SEARCH
from benchmarks.live.options import Options
from benchmarks.live.plan import Plan, make_plan
from benchmarks.logs import new_searches
from benchmarks.logs.stores import VictoriaLogs
from benchmarks.promql.report import PEERS, check_answers
from benchmarks.series import programs
from benchmarks.series.report import OURS
from benchmarks.series.servers import Cratepy, Prometheus, Server, VictoriaMetrics, WrongData
from benchmarks.size import asking, questions
from benchmarks.size.fleet import Fleet
from benchmarks.size.stores import MEMORY_LIMIT, Store

_PROMETHEUS, _VICTORIA = Prometheus.name, VictoriaMetrics.name
_THREE_NODES: Final = "three nodes"
_RESTART_AIM_S: Final = 10
_RATE_S: Final = 6.0


@dataclass(frozen=True, kw_only=True)
class Aim:
    """A bound for cratepy's figure: a multiple of a peer's figure, or a figure of its own if no peer is named."""

    bound: float
    peer: str | None = None
    is_upper_bound: bool = True


@dataclass(frozen=True)
class Row:
    """One line of the table. A server has no figure, or None, if the measurement does not apply to it."""

    title: str
    unit: str
    figures: Mapping[str, float | None]
    aim: Aim | None = None

    def make_claim(self) -> Claim | None:
        """Return the comparison with the aim, or None if there is no aim or a figure is missing."""
        aim, ours = self.aim, self.figures.get(OURS)
        if aim is None or ours is None:
            return None
        if aim.peer is None:
            return Claim(self.title, ours, aim.bound, self.unit, "the aim", 1, aim.is_upper_bound)
        theirs = self.figures.get(aim.peer)
        if theirs is None:
            return None
        return Claim(self.title, ours, theirs, self.unit, aim.peer, aim.bound, aim.is_upper_bound)


def run(options: Options | None = None) -> list[Claim]:
    """Print the table, and return a claim for each aim. Raises WrongData if a server has lost data."""
    options = options or Options()
    if set(options.parts) - {"million", "rules", "lines"}:
        try:
            programs.require(program for name, program in PEERS.items() if name not in options.without)
        except programs.MissingPrograms as error:
            raise SystemExit(str(error)) from None
    claims = []
    with tempfile.TemporaryDirectory(prefix="bench-") as temporary:
        options = replace(options, data=options.data or Path(temporary))
        parts = [PARTS[name] for name in options.parts]
        if _day in parts and options.against is not None:
            parts.insert(parts.index(_day) + 1, _new_searches)
        for part in parts:
            rows = list(part(options))
            print_table(rows)
            claims += filter(None, (row.make_claim() for row in rows))
    return claims


def print_table(rows: Sequence[Row]) -> None:
    names = list(dict.fromkeys(name for row in rows for name in row.figures))
    print(f"  {'':<58}" + "".join(f"{name:>16}" for name in names) + "   ratio and aim")
    for row in rows:
        cells = "".join(f"{_format_figure(row.figures.get(name)):>16}" for name in names)
        verdict = ""
        if row.aim and (claim := row.make_claim()):
            sign, word = "≤" if claim.is_upper_bound else "≥", "ok" if claim.is_met else "MISSED"
            ratio = f"{claim.ratio:.2f} × {row.aim.peer}, " if row.aim.peer else ""
            verdict = f"   {ratio}aim {sign} {row.aim.bound:g}: {word}"
        title = f"{row.title}, {row.unit}" if row.unit else row.title
        print(f"  {title:<58}{cells}{verdict}", flush=True)


def _format_figure(figure: float | None) -> str:
    if figure is None:
        return ""
    if isinstance(figure, int) or figure >= 100:
        return f"{figure:,.0f}"
    return f"{figure:.1f}" if figure >= 10 else f"{figure:.2f}"


def _list_versions(options: Options) -> dict[str, Options]:
    """Return the options of each version of cratepy, by the name of its column."""
    versions = {OURS: options}
    if options.against is not None:
        versions[options.against] = replace(options, commit=options.against, is_installed=True)
    return versions


def _list_peers(options: Options) -> list[str]:
    return [name for name in PEERS if name not in options.without]


def _make_empty_directory(options: Options, server: str, contents: str) -> Path:
    directory = options.find_directory(server, contents)
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    return directory


def _has_log_server(options: Options) -> bool:
    return VictoriaLogs.name not in options.without and programs.VICTORIA_LOGS.find() is not None


def _day(options: Options) -> Iterator[Row]:
    has_log_server = _has_log_server(options)
    servers: dict[str, Server] = {}
    for name, version in _list_versions(options).items():
        directory = _make_empty_directory(version, OURS, "day")
        servers[name] = version.create_cratepy(directory, nodes=options.nodes, memory_limit=MEMORY_LIMIT)
    if options.nodes == 1 and options.has_cluster:
        directory = _make_empty_directory(options, OURS, "day-cluster")
        servers[_THREE_NODES] = options.create_cratepy(directory, nodes=3, memory_limit=MEMORY_LIMIT)
    for name in _list_peers(options):
        directory = _make_empty_directory(options, name, "day")
        servers[name] = Prometheus(directory) if name == _PROMETHEUS else VictoriaMetrics(directory)
    plan = make_plan(options, now_s=time.time())
    outcomes = {}
    for name, server in servers.items():
        print(f"measuring {name} …", file=sys.stderr, flush=True)
        log_server = None
        if name in PEERS and has_log_server:
            log_server = VictoriaLogs(_make_empty_directory(options, name, "day-logs"))
        outcomes[name] = day.measure(server, log_server, plan)
        plan = outcomes[name].plan
    _describe_day(plan, _list_peers(options), has_log_server=has_log_server)
    # A difference is a missed aim and no error, so that it does not cost the figures of a long run.
    differences = list(find_differences(outcomes))
    for difference in differences:
        print(f"  WRONG ANSWER: {difference}")
    yield from list_day_rows(outcomes, has_log_server=has_log_server)
    if len(outcomes) > 1:
        asked = len(outcomes[OURS].answers)
        equal = {OURS: asked - len(differences)}
        yield Row("panels and rules whose answers agree", "", equal, Aim(bound=asked, is_upper_bound=False))
    if options.against is not None:
        cpu_us = {name: outcomes[name].past_sample_cpu_us for name in (OURS, options.against)}
        yield Row("writing a sample", "CPU µs", cpu_us, Aim(bound=1.05, peer=options.against))


def _new_searches(options: Options) -> Iterator[Row]:
    """Measure searches of logs whose texts the node has not seen, beside the version of ``--against``."""
    assert options.against is not None
    aim = Aim(bound=new_searches.AIM, peer=options.against)
    for title, ours, earlier in new_searches.measure(options, against=options.against):
        yield Row(f"a new search: {title}", "CPU ms", {OURS: ours, options.against: earlier}, aim)


def _describe_day(plan: Plan, peers: Sequence[str], *, has_log_server: bool) -> None:
    print(f"  {plan.series:,} series, with {plan.past_scrapes} scrapes of the past and {plan.seconds} measured seconds")
    if _PROMETHEUS in peers:
        print("  Prometheus gets the series of OTLP and of Telegraf by remote write.")
    if _VICTORIA in peers:
        print("  VictoriaMetrics gets the series of OTLP by remote write.")
    if peers and has_log_server:
        print("  The peers' logs go to VictoriaLogs, whose cost counts as theirs.")
    elif peers:
        print(f"  Only cratepy gets logs and searches. `make {programs.VICTORIA_LOGS.built}` builds a peer for them.")


def find_differences(outcomes: Mapping[str, Outcome]) -> Iterator[str]:
    """Yield a message for each query to which a peer, or another version, gives another answer than cratepy."""
    for query, ours in outcomes[OURS].answers.items():
        answers = {name: outcome.answers[query] for name, outcome in outcomes.items()}
        try:
            check_answers(answers, query)
            for name in answers.keys() - {OURS, *PEERS}:
                # Another version has to agree as exactly as Prometheus.
                check_answers({OURS: ours, _PROMETHEUS: answers[name]}, query)
        except WrongData as error:
            yield str(error)


def list_day_rows(outcomes: Mapping[str, Outcome], *, has_log_server: bool) -> Iterator[Row]:
    def collect(field: str) -> dict[str, float | None]:
        return {name: getattr(outcome, field) for name, outcome in outcomes.items()}

    def summarize(action: str, statistic: Callable[[list[float]], float]) -> dict[str, float | None]:
        measured = {name: outcome.times_ms for name, outcome in outcomes.items() if action in outcome.times_ms}
        return {name: statistic(times_ms[action]) for name, times_ms in measured.items()}

    def within(bound: float) -> Aim:
        return Aim(bound=bound, peer=_PROMETHEUS)

    dashboards = []
    for action in (day.DASHBOARD, *day.AGENT_DASHBOARDS):
        dashboards.append(Row(f"{action}: median", "ms", summarize(action, statistics.median), within(1.8)))
        dashboards.append(Row(f"{action}: longest", "ms", summarize(action, max), within(3)))
    dashboards.append(Row(day.FIRST_DASHBOARD, "ms", summarize(day.FIRST_DASHBOARD, max), within(3)))
    if _THREE_NODES in outcomes:
        for row in dashboards[:2]:
            figures = {OURS: row.figures[_THREE_NODES], _PROMETHEUS: row.figures.get(_PROMETHEUS)}
            dashboards.append(replace(row, title=f"on {_THREE_NODES}, {row.title}", figures=figures))
    yield from dashboards
    for stage in outcomes[OURS].stages_ms:
        yield Row(
            f"{day.DASHBOARD}: {stage}", "CPU ms", {name: found.stages_ms[stage] for name, found in outcomes.items()}
        )
    yield Row(f"{day.RULES}: median", "ms", summarize(day.RULES, statistics.median), within(2.5))
    yield Row(f"{day.RULES}: longest", "ms", summarize(day.RULES, max), within(5))
    yield Row(f"{day.SAMPLES}: median", "ms", summarize(day.SAMPLES, statistics.median), within(1))
    yield Row("loading the past: a sample", "CPU µs", collect("past_sample_cpu_us"), within(0.6))
    yield Row(f"{day.SAMPLES}: longest", "ms", summarize(day.SAMPLES, max))
    for action in (day.OTLP, day.TELEGRAF, LINES):
        yield Row(f"{action}: median", "ms", summarize(action, statistics.median))
    yield Row(f"{SEARCH}: median", "ms", summarize(SEARCH, statistics.median), within(1.5) if has_log_server else None)
    yield Row(f"{SEARCH}: longest", "ms", summarize(SEARCH, max), within(4) if has_log_server else None)
    yield Row("loading the past: a log line", "CPU µs", collect("past_line_cpu_us"))
    if has_log_server:
        yield Row("the server", "cores", collect("cores"), within(1.75))
    else:
        yield Row("the server (peers without logs)", "cores", collect("cores"))
    yield Row("the benchmark's client", "cores", collect("client_cores"))
    yield Row("resident memory at the end", "MiB", collect("resident_mib"))
    yield Row("refused requests", "", collect("refused_requests"))
    yield Row("samples in heads at the end of the past", "", collect("head_samples"))
    yield Row(day.HEAD, "ms", summarize(day.HEAD, max))
    yield Row("heads written in all", "", collect("heads_in_all"))
    yield Row("heads written while measured", "", collect("heads_while_measured"), Aim(bound=1, is_upper_bound=False))
    yield Row("a restart after a crash at the end of the past", "s", collect("restart_s"), Aim(bound=_RESTART_AIM_S))


def _lines(options: Options) -> Iterator[Row]:
    """Measure the logs of the day without its metrics, so that the cost of a line stands alone."""
    servers: dict[str, Cratepy | VictoriaLogs] = {}
    for name, version in _list_versions(options).items():
        directory = _make_empty_directory(version, OURS, "lines")
        servers[name] = version.create_cratepy(directory, nodes=options.nodes, memory_limit=MEMORY_LIMIT)
    if _has_log_server(options):
        servers[VictoriaLogs.name] = VictoriaLogs(_make_empty_directory(options, VictoriaLogs.name, "lines"))
    shippers, phase_s = max(1, round(20 * options.size)), max(5, options.seconds // 2)
    print(f"  {shippers} log shippers, for {phase_s} seconds alone and then as long with searches", flush=True)
    measure = partial(fresh_lines.measure, shippers=shippers, phase_s=phase_s, pace=options.pace)
    outcomes = {name: measure(server) for name, server in servers.items()}

    def compare(title: str, unit: str, read: Callable[[fresh_lines.Outcome], float], bound: float | None = None) -> Row:
        aim = None if bound is None else Aim(bound=bound, peer=VictoriaLogs.name)
        return Row(f"logs alone: {title}", unit, {name: read(found) for name, found in outcomes.items()}, aim)

    yield compare("a line, 50 in a request", "CPU µs", lambda found: found.line_cpu_us, 1.5)
    yield compare(f"{SEARCH}: median", "ms", lambda found: statistics.median(found.times_ms[SEARCH]), 1.5)
    yield compare(f"{SEARCH}: longest", "ms", lambda found: max(found.times_ms[SEARCH]), 4)
    yield compare(f"{LINES}: median", "ms", lambda found: statistics.median(found.times_ms[LINES]))
    yield compare("the server with searches", "cores", lambda found: found.cores)


def _pods(options: Options) -> Iterator[Row]:
    """Measure the load and the small panels of the benchmark of metrics at size."""
    fleet = Fleet(pods=max(10, round(options.pods * options.size)), scrapes=200)
    print(f"  a Kubernetes cluster: {fleet}", flush=True)
    versions = _list_versions(options)
    stores = {name: Store(OURS, fleet, version, nodes=options.nodes) for name, version in versions.items()}
    stores |= {name: Store(name, fleet, options) for name in _list_peers(options)}
    costs = {name: store.load() for name, store in stores.items()}
    with asking.start_sessions({name: store.create_server() for name, store in stores.items()}) as sessions:
        for question in questions.SMALL_PANELS:
            asking.ask_promql(replace(question, runs=3), fleet, sessions)  # This compares the answers.
        rates = {
            name: asking.measure_rate(questions.SMALL_PANELS, fleet, session.url, seconds=_RATE_S)
            for name, session in sessions.items()
        }
    cpu_us = {name: cost.cpu_us for name, cost in costs.items()}
    yield Row("pods: writing a sample", "CPU µs", cpu_us, Aim(bound=1.5, peer=_VICTORIA))
    yield Row("pods: small panels", "/s", rates, Aim(bound=0.6, peer=_PROMETHEUS, is_upper_bound=False))
    yield Row("pods: a sample with all files", "bytes", {name: cost.bytes for name, cost in costs.items()})


def _million(options: Options) -> Iterator[Row]:
    fleet = Fleet(pods=max(10, round(20_000 * options.size)), scrapes=8)
    print(f"  one node with memory.limit={million.LIMIT_MIB}mb: {fleet}", flush=True)
    outcomes = {}
    for name, version in _list_versions(options).items():
        directory = _make_empty_directory(version, OURS, "million")
        server = version.create_cratepy(directory, nodes=1, memory_limit=f"{million.LIMIT_MIB}mb")
        outcomes[name] = million.measure(server, fleet)

    def collect(read: Callable[[million.Outcome], float]) -> dict[str, float]:
        return {name: read(outcome) for name, outcome in outcomes.items()}

    yield Row("peak resident memory", "MiB", collect(lambda found: found.peak_mib), Aim(bound=million.LIMIT_MIB))
    yield Row("the same without mapped files", "MiB", collect(lambda found: found.unmapped_peak_mib))
    yield Row("refused requests", "", collect(lambda found: found.refused_requests))
    yield Row("writing a sample", "CPU µs", collect(lambda found: found.cpu_us))
    yield Row("any metric of a pod: first run", "ms", collect(lambda found: found.panel.first_ms))
    yield Row("any metric of a pod: later runs", "ms", collect(lambda found: found.panel.later_ms))


def _rules(options: Options) -> Iterator[Row]:
    server = options.create_cratepy(
        _make_empty_directory(options, OURS, "rules"), nodes=options.nodes, memory_limit=MEMORY_LIMIT
    )
    outcome = rules.measure(server, options)
    print(f"  {rules.RULES:,} rules every {rules.INTERVAL_S} s over {outcome.series:,} series")
    yield Row("a thousand rules, with the writes of the series", "cores", {OURS: outcome.cores}, Aim(bound=0.5))
    yield Row("creating them and their first evaluation", "CPU s", {OURS: outcome.first_cpu_s})
    yield Row("active alerts", "", {OURS: outcome.alerts})
    yield Row("recorded series", "", {OURS: outcome.recorded})


PARTS: Final[dict[str, Callable[[Options], Iterator[Row]]]] = {
    "day": _day,
    "lines": _lines,
    "pods": _pods,
    "million": _million,
    "rules": _rules,
}
