"""Runs the parts of the benchmark, prints a table for each, and compares the figures with the aims."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Final

from benchmarks.common import Claim
from benchmarks.logs import functions, new_searches
from benchmarks.logs.questions import ONE_TRACE, QUESTIONS, RECORD_SEARCHES, time_question, warm_up
from benchmarks.logs.records import OTHER_PROTOCOLS, REQUEST_RECORDS
from benchmarks.logs.stores import UNINDEXED, Store, VictoriaLogs
from benchmarks.series import programs
from benchmarks.series.report import OURS
from benchmarks.size.asking import Timing, start_sessions
from benchmarks.size.options import Options, run_parts
from benchmarks.size.report import print_row

_VICTORIA: Final = VictoriaLogs.name
PEERS: Final = {_VICTORIA: programs.VICTORIA_LOGS}
_RECORDS: Final = 1_500_000
_LEGEND: Final = "    CPU ms: first run after a restart; later runs"
#: Each cache of columns gets an eighth of ``memory.limit``, and a node needs this many MiB at least.
_MEMORY_PER_CACHE, _MEMORY_MIB_MIN = 8, 256


def run(options: Options | None = None) -> list[Claim]:
    """Return a claim for each aim. Raises WrongData if a server loses a record, or if the answers differ."""
    return run_parts(options or Options(), PARTS, PEERS)


def _count_records(options: Options) -> int:
    return max(1, round(_RECORDS * options.size / REQUEST_RECORDS)) * REQUEST_RECORDS


def _list_stores(options: Options) -> dict[str, Store]:
    count = _count_records(options)
    # An earlier commit may lack the setting.
    ours = (OURS,) if options.commit else (OURS, UNINDEXED)
    return {name: Store(name, count, options) for name in (*ours, *PEERS) if name not in options.without}


def _writes(options: Options) -> Iterator[Claim]:
    costs = {name: store.load() for name, store in _list_stores(options).items()}
    print_row(f"{_count_records(options):,} records of 200 pods, over OTLP", costs)
    print_row("  CPU µs a record", (f"{cost.cpu_us:.1f}" for cost in costs.values()))
    print_row("  bytes a record, with all files", (f"{cost.bytes:.1f}" for cost in costs.values()))
    theirs = costs.get(_VICTORIA)
    for name, suffix, cpu_aim, bytes_aim in ((OURS, "", 1.4, 1.5), (UNINDEXED, f" {UNINDEXED}", 1, 1)):
        if theirs is not None and (ours := costs.get(name)) is not None:
            yield Claim(f"writing a record{suffix}", ours.cpu_us, theirs.cpu_us, "CPU µs", _VICTORIA, cpu_aim, True)
            yield Claim(f"storing a record{suffix}", ours.bytes, theirs.bytes, "bytes", _VICTORIA, bytes_aim, True)


def _protocols(options: Options) -> Iterator[Claim]:
    otlp = Store(OURS, _count_records(options), options)
    otlp_us = otlp.load().cpu_us
    print_row("the same records over other protocols", ("CPU µs a record", "÷ OTLP"))
    for protocol in OTHER_PROTOCOLS:
        cpu_us = replace(otlp, protocol=protocol).load().cpu_us
        print_row(f"  {protocol.name}", (f"{cpu_us:.1f}", f"{cpu_us / otlp_us:.2f}"))
        yield Claim(f"writing a record: {protocol.name}", cpu_us, otlp_us, "CPU µs", "OTLP", 1.5, True)


def _questions(options: Options) -> Iterator[Claim]:
    stores, count = _list_stores(options), _count_records(options)
    for store in stores.values():
        store.load()
    print_row(f"questions about {count:,} records", stores)
    print(_LEGEND)
    with start_sessions({name: store.create_server() for name, store in stores.items()}) as sessions:
        warm_up(sessions)
        for question in QUESTIONS if options.commit else (*QUESTIONS, *RECORD_SEARCHES):
            timings = time_question(question, count, sessions)
            print_row(f"  {question.name}", map(_format_timing, timings.values()))
            if _VICTORIA in timings:
                yield from _compare(question.name, timings[OURS], timings[_VICTORIA], _VICTORIA, question.aim)


def _growth(options: Options) -> Iterator[Claim]:
    stores = [Store(OURS, _count_records(options) * factor, options) for factor in (10, 1)]
    data_mib = max(store.load().bytes * store.count for store in stores) / 2**20
    memory_limit = f"{max(round(data_mib / 10 * _MEMORY_PER_CACHE), _MEMORY_MIB_MIN)}mb"
    timings: list[Timing] = []
    for store in stores:
        with start_sessions({OURS: store.create_server(memory_limit)}) as sessions:
            warm_up(sessions)
            timings += time_question(replace(ONE_TRACE, runs=50), store.count, sessions).values()
    print_row(f"with memory.limit={memory_limit}", (f"{store.count:,} records" for store in stores))
    print(_LEGEND)
    print_row(f"  {ONE_TRACE.name}", map(_format_timing, timings))
    yield from _compare(f"ten times the records: {ONE_TRACE.name}", *timings, "a tenth", 3)


def _compare(name: str, ours: Timing, theirs: Timing, peer: str, aim: float) -> Iterator[Claim]:
    yield Claim(f"{name}, first run", ours.first_cpu_ms, theirs.first_cpu_ms, "CPU ms", peer, aim, True)
    yield Claim(name, ours.later_cpu_ms, theirs.later_cpu_ms, "CPU ms", peer, aim, True)


def _format_timing(timing: Timing) -> str:
    return f"{timing.first_cpu_ms:,.1f}; {timing.later_cpu_ms:,.1f}"


PARTS: Final[dict[str, Callable[[Options], Iterable[Claim]]]] = {
    "writes": _writes,
    "protocols": _protocols,
    "questions": _questions,
    "searches": new_searches.run,
    "growth": _growth,
    "functions": lambda options: functions.run(options.size),
}
