"""Compares reads by key, updates and dashboard queries of two versions, on a merged table with the key (host, time).

Each version has written the table itself, so each reads its own format. The versions take turns with every statement,
so that a change in the machine's speed affects both alike.
"""

from __future__ import annotations

import contextlib
import datetime
import random
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

import psycopg

from benchmarks.common import Claim
from benchmarks.machine_data import workload
from benchmarks.machine_data.dashboards import Latency
from benchmarks.machine_data.servers import Client
from benchmarks.series.ingest import cpu_seconds
from benchmarks.series.servers import Cratepy, WrongData
from harness.answers import difference

KEY_AIM, QUERY_AIM = 1.2, 1.05
QUERIES: Final = tuple(replace(one, template=one.template.replace("{host}", "hostname")) for one in workload.QUERIES)
#: One host's hour, and twelve hours of all hosts.
_FIRST_QUERIES: Final = QUERIES[0], QUERIES[5]
_KEY: Final = "hostname = %s AND ts = %s AND day = %s"
_BY_KEY: Final = {
    "read by key": f"SELECT * FROM cpu WHERE {_KEY}",
    "update by key": f"UPDATE cpu SET usage_user = usage_user + 1 WHERE {_KEY}",
}
#: A statement by key runs this many times as often as a query.
_KEYS_PER_RUN: Final = 20


def print_first_queries(servers: Sequence[Cratepy], *, steps: int, restarts: int) -> None:
    """Print the median time of a query that is the first after a restart. The system still caches the files."""
    for query in _FIRST_QUERIES:
        texts = _instances(query, steps, restarts)
        turns = [[_time_first_query(server, text) for server in servers] for text in texts]
        figures = (
            f"{server.name} {latency.wall_ms:,.0f} ms (CPU {latency.cpu_us / 1000:,.0f} ms)"
            for server, latency in zip(servers, map(_summarize, zip(*turns, strict=True)), strict=True)
        )
        print(f"  first after a restart: {query.name}: {', '.join(figures)}", flush=True)


def _time_first_query(server: Cratepy, text: str) -> Latency:
    with server.running() as pids:
        return _time(server.node.sql, text, pids)[1]


def compare(ours: Cratepy, earlier: Cratepy, *, steps: int, runs: int) -> Iterator[Claim]:
    """Yield a claim for each query, and for each statement by key. Raises WrongData if the versions disagree."""
    with contextlib.ExitStack() as stack:
        pids = [stack.enter_context(server.running()) for server in (ours, earlier)]
        nodes = ours.node, earlier.node
        clients = [stack.enter_context(contextlib.closing(Client(node))) for node in nodes]
        sessions = [stack.enter_context(psycopg.connect(node.dsn, autocommit=True)) for node in nodes]

        def claim(name: str, aim: float, askers: list[Callable[[Any], Any]], inputs: Sequence[Any]) -> Claim:
            now, before = _take_turns(askers, pids, inputs)
            return Claim(name, now.wall_ms, before.wall_ms, "ms", earlier.name, aim, True, (now.cpu_us, before.cpu_us))

        for query in QUERIES:
            yield claim(query.name, QUERY_AIM, [client.rows for client in clients], _instances(query, steps, runs))
        for name, text in _BY_KEY.items():
            chance = random.Random(name)
            keys = [_choose_key(chance, steps) for _ in range(runs * _KEYS_PER_RUN)]
            yield claim(name, KEY_AIM, [partial(_run_by_key, session, text) for session in sessions], keys)
        for client in clients:
            client.rows("REFRESH TABLE cpu")
        totals = "SELECT hostname, count(*), sum(usage_user) FROM cpu GROUP BY 1"
        _take_turns([client.rows for client in clients], pids, [totals])


def _take_turns(askers: list[Callable[[Any], Any]], pids: list[list[int]], inputs: Sequence[Any]) -> list[Latency]:
    """Give each input to both versions and compare their rows. The first tenth warms them up, and does not count."""
    latencies: list[list[Latency]] = [[], []]
    for number, given in enumerate(inputs):
        answers = []
        for side in (number % 2, 1 - number % 2):
            rows, latency = _time(askers[side], given, pids[side])
            answers.append(rows)
            latencies[side].append(latency)
        if answers[0] != answers[1] and (problem := difference(*answers, is_ordered="ORDER BY" in given)):
            raise WrongData(f"{given}: {problem}")
    return [_summarize(own[len(own) // 10 :]) for own in latencies]


def _time(ask: Callable[[Any], Any], given: Any, pids: list[int]) -> tuple[Any, Latency]:
    cpu_began_s, began = cpu_seconds(pids), time.perf_counter()
    answer = ask(given)
    return answer, Latency((time.perf_counter() - began) * 1000, (cpu_seconds(pids) - cpu_began_s) * 1e6)


def _summarize(runs: Sequence[Latency]) -> Latency:
    return Latency(statistics.median(one.wall_ms for one in runs), statistics.mean(one.cpu_us for one in runs))


def _run_by_key(session: psycopg.Connection[Any], text: str, key: tuple[Any, ...]) -> list[Any]:
    cursor = session.execute(text.encode(), key, prepare=True)
    if cursor.rowcount != 1:
        raise WrongData(f"{text} finds {cursor.rowcount} rows for {key}")
    return cursor.fetchall() if cursor.description else []


def _choose_key(chance: random.Random, steps: int) -> tuple[Any, ...]:
    time_ms = workload.START_MS + chance.randrange(steps) * workload.INTERVAL_MS
    moment = datetime.datetime.fromtimestamp(time_ms // 1000, datetime.UTC)
    return f"host_{chance.randrange(workload.HOSTS)}", moment, moment.replace(hour=0, minute=0, second=0)


def _instances(query: workload.Query, steps: int, count: int) -> list[str]:
    """Return texts of the query with random hosts and times."""
    chance, hours = random.Random(query.name), range(max(1, steps * workload.INTERVAL_MS // workload.HOUR_MS))
    return [query.texts(chance, hours)[0] for _ in range(count)]
