"""Runs the parts of the benchmark, prints a table for each, and compares the figures with the aims."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from benchmarks.common import Claim
from benchmarks.promql.report import PEERS
from benchmarks.series.report import OURS
from benchmarks.series.servers import Cratepy, Prometheus, VictoriaMetrics
from benchmarks.size import asking, questions
from benchmarks.size.asking import Session, Timing
from benchmarks.size.fleet import Fleet
from benchmarks.size.options import Options, run_parts
from benchmarks.size.questions import Question
from benchmarks.size.stores import Store, write_samples
from harness.processes import peak_memory_mib

_PROMETHEUS, _VICTORIA = Prometheus.name, VictoriaMetrics.name
_LEGEND: Final = "ms: first run; later runs (CPU)"
_PANELS: Final = (*questions.SMALL_PANELS, *questions.LISTS, *questions.LARGE_PANELS)
#: With this limit, each cache of columns has 32 MiB. The larger fleets have 305 and 154 MiB of times and values.
_SMALL_MEMORY: Final = "256mb"
_MILLION_LIMIT_MIB: Final = 2048
_RATE_S: Final = 6.0


def run(options: Options | None = None) -> list[Claim]:
    """Return a claim for each aim. Raises WrongData if a server's answer is not cratepy's."""
    return run_parts(options or Options(), PARTS, PEERS)


def _scale(pods: int, options: Options) -> int:
    return max(10, round(pods * options.size))


def _wide_fleet(options: Options) -> Fleet:
    return Fleet(pods=_scale(2_000, options), scrapes=200)


def _long_fleet(options: Options) -> Fleet:
    return Fleet(pods=_scale(40, options), scrapes=5_040, interval_s=120)


def _pods(options: Options) -> Iterator[Claim]:
    fleet = _wide_fleet(options)
    stores = {name: Store(name, fleet, options) for name in (OURS, *PEERS) if name not in options.without}
    costs = {name: store.load() for name, store in stores.items()}
    print_row(str(fleet), stores)
    print_row("  writing a sample: CPU µs", (f"{cost.cpu_us:.1f}" for cost in costs.values()))
    print_row("  bytes of a sample, with all files", (f"{cost.bytes:.2f}" for cost in costs.values()))
    with asking.start_sessions({name: store.create_server() for name, store in stores.items()}) as sessions:
        yield from _compare(_PANELS, fleet, sessions, by_cpu=False)
        rates = {
            name: asking.measure_rate(questions.SMALL_PANELS, fleet, session.url, seconds=_RATE_S)
            for name, session in sessions.items()
        }
    title = f"small panels at {asking.VIEWERS} connections"
    print_row(f"  {title}, a second", (f"{rate:,.0f}" for rate in rates.values()))
    if _PROMETHEUS in stores:
        yield Claim(title, rates[OURS], rates[_PROMETHEUS], "/s", _PROMETHEUS, 1, False)
        yield Claim("writing a sample", costs[OURS].cpu_us, costs[_PROMETHEUS].cpu_us, "CPU µs", _PROMETHEUS, 0.5, True)
    _print_sql(_PANELS, stores[OURS])


def _history(options: Options) -> Iterator[Claim]:
    fleet = _long_fleet(options)
    stores = {name: Store(name, fleet, options) for name in (OURS, _VICTORIA) if name not in options.without}
    costs = [store.load() for store in stores.values()]
    print_row(str(fleet), stores)
    print_row("  writing a sample: CPU µs", (f"{cost.cpu_us:.1f}" for cost in costs))
    print_row("  bytes of a sample, with all files", (f"{cost.bytes:.2f}" for cost in costs))
    with asking.start_sessions({name: store.create_server() for name, store in stores.items()}) as sessions:
        yield from _compare(questions.HISTORY, fleet, sessions, by_cpu=True)
    _print_sql(questions.HISTORY, stores[OURS])


def _cluster(options: Options) -> Iterator[Claim]:
    fleet = _wide_fleet(options)
    stores = {OURS: Store(OURS, fleet, options, nodes=3), "one node": Store(OURS, fleet, options)}
    costs = [store.load() for store in stores.values()]
    print_row(str(fleet), ("three nodes, a replica", "one node"))
    print_row("  writing a sample: CPU µs", (f"{cost.cpu_us:.1f}" for cost in costs))
    print(f"    {_LEGEND}")
    with asking.start_sessions({name: store.create_server() for name, store in stores.items()}) as sessions:
        for question in _PANELS:
            three, one = asking.ask_promql(question, fleet, sessions).values()
            print_row(f"  {question.name}", (three, one))
            if question in questions.SMALL_PANELS:
                name = f"three nodes: {question.name}"
                yield Claim(name, three.later_cpu_ms, one.later_cpu_ms, "CPU ms", "one node", 2, True)


def _growth(options: Options) -> Iterator[Claim]:
    wide, long = _wide_fleet(options), _long_fleet(options)
    pairs = (
        ("ten times the series", questions.ANY_METRIC, wide, replace(wide, pods=max(2, wide.pods // 10))),
        ("ten times the history", questions.HISTORY[0], long, replace(long, scrapes=long.scrapes // 10)),
    )
    print_row(f"with memory.limit={_SMALL_MEMORY}", ("all the data", "a tenth"))
    print(f"    {_LEGEND}")
    for title, question, *fleets in pairs:
        timings = []
        for fleet in fleets:
            (store := Store(OURS, fleet, options)).load()
            with asking.start_sessions({OURS: store.create_server(_SMALL_MEMORY)}) as sessions:
                timings += asking.ask_promql(replace(question, runs=200), fleet, sessions).values()
        print_row(f"  {title}: {question.name}", timings)
        yield Claim(title, timings[0].later_cpu_ms, timings[1].later_cpu_ms, "CPU ms", "a tenth", 1.5, True)


def _million(options: Options) -> Iterator[Claim]:
    """Write a few scrapes and ask at once, while some samples are still in the write buffers."""
    store = Store(OURS, fleet := Fleet(pods=_scale(20_000, options), scrapes=5), options)
    shutil.rmtree(store.directory, ignore_errors=True)
    server = store.create_server(f"{_MILLION_LIMIT_MIB}mb")
    assert isinstance(server, Cratepy)
    with server.running() as pids, peak_memory_mib(server.node) as peak_mib:
        cpu_us = write_samples(server, pids, fleet)
        print_row(f"{fleet}, memory.limit={_MILLION_LIMIT_MIB}mb", [OURS])
        print_row("  writing a sample: CPU µs", [f"{cpu_us:.1f}"])
        all_pods = Question(name="all pods", route="label/pod/values")
        asked = [replace(one, runs=5) for one in (*questions.LISTS, all_pods, questions.ANY_METRIC)]
        with contextlib.closing(Session(server.urls[0], pids)) as session:
            yield from _compare(asked, fleet, {OURS: session}, by_cpu=False)
    yield Claim(f"peak memory, {fleet}", peak_mib(), _MILLION_LIMIT_MIB, "MiB", "the limit", 1, True)


def _compare(
    asked: Sequence[Question], fleet: Fleet, sessions: Mapping[str, Session], *, by_cpu: bool
) -> Iterator[Claim]:
    """Print the times of each question, and yield its claims, which compare processor time or latency."""

    def choose(timing: Timing) -> tuple[float, float]:
        return (timing.first_cpu_ms, timing.later_cpu_ms) if by_cpu else (timing.first_ms, timing.later_ms)

    print(f"    {_LEGEND}")
    for question in asked:
        timings = asking.ask_promql(question, fleet, sessions)
        print_row(f"  {question.name}", timings.values())
        for at, (suffix, aim) in enumerate(((", first run", question.first_aim), ("", question.aim))):
            if aim is not None and aim[0] in timings:
                ours, theirs = choose(timings[OURS])[at], choose(timings[aim[0]])[at]
                yield Claim(question.name + suffix, ours, theirs, "CPU ms" if by_cpu else "ms", *aim, True)


def _print_sql(asked: Sequence[Question], store: Store) -> None:
    print("    in SQL, after another restart")
    with asking.start_sessions({OURS: store.create_server()}) as sessions:
        for question in (one for one in asked if one.sql):
            print_row(f"  {question.name}", [asking.ask_sql(question, store.fleet, sessions[OURS])])


def print_row(title: str, cells: Iterable[object]) -> None:
    print(f"  {title:<50}" + "".join(f"{cell!s:>24}" for cell in cells), flush=True)


PARTS: Final[dict[str, Callable[[Options], Iterator[Claim]]]] = {
    "pods": _pods,
    "history": _history,
    "cluster": _cluster,
    "growth": _growth,
    "million": _million,
}
