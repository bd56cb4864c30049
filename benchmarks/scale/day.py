"""Measures a normal day of metrics, logs and dashboards on clusters with a replica, activity by activity.

A small machine cannot run the day of twelve nodes at its real pace. So the activities run one after the other, and each
node's idle time is counted for the length of the day instead of that of the measurement.
"""

from __future__ import annotations

import contextlib
import random
import time
from collections.abc import Sequence
from functools import partial
from typing import Final

import numpy as np

from benchmarks.common import Claim
from benchmarks.live import queries
from benchmarks.live.client import Client
from benchmarks.live.log_lines import LINES_PER_FLUSH, Search, Shippers
from benchmarks.live.senders import SCRAPE_S, Request, Scraper
from benchmarks.scale.meters import measure_usage
from benchmarks.scale.options import Options
from benchmarks.series.servers import WrongData
from harness.processes import Node, polls

_WRITES: Final = ("samples", "lines")
_PROMQL: Final = ("panels of a host", "panels of all hosts", "rules")
_READS: Final = (*_PROMQL, "searches")
_IDLE: Final = "idle"
_HOSTS_PER_SHIPPER: Final = 5
#: Each viewer refreshes a dashboard and searches once in this time.
_VIEW_S: Final = 5
#: An activity is spread over at least this share of the day, because requests without pauses find warmer caches.
_ACTIVITY_SHARE: Final = 0.2

#: The processor seconds of each node, by activity.
_Costs = dict[str, np.ndarray]


def compare_days(options: Options) -> list[Claim]:
    """Compare one node with three that have the same load, and with the largest cluster, whose load grows with it."""
    with options.running(1) as nodes:
        alone = _measure_day(nodes, options, load=1, targets="")

    def compare(name: str, ours: float, activities: Sequence[str], aim: float) -> Claim:
        return Claim(name, ours, _add(alone, activities).item(), "CPU s", "1 node", aim, True)

    claims, largest = [], max(options.nodes)
    for size, load in ((3, 1), (largest, largest)):
        with options.running(size) as nodes:
            for placement, targets in (("spread", ""), ("grouped", "*")):
                costs, name = _measure_day(nodes, options, load=load, targets=targets), f"{size} nodes, {placement}"
                if load == 1:
                    writes = (*_WRITES, _IDLE)
                    claims.append(compare(f"a day's writes on {name}", _add(costs, writes).sum(), writes, 1.7))
                    claims.append(compare(f"a day's reads on {name}", _add(costs, _READS).sum(), _READS, 1.4))
                else:
                    claims.append(compare(f"a day, busiest of {name}", _add(costs, [*costs]).max(), [*costs], 1.5))
    return claims


def _add(costs: _Costs, activities: Sequence[str]) -> np.ndarray:
    total: np.ndarray = np.sum([costs[name] for name in activities], axis=0)
    return total


class _Traffic:
    """Encodes the requests of consecutive stretches of a day that ends now."""

    def __init__(self, options: Options, load: int) -> None:
        self._hosts, self._viewers = options.hosts * load, load
        self._shipper_count = max(1, options.hosts // _HOSTS_PER_SHIPPER) * load
        self._scraper, self._shippers = Scraper(hosts=self._hosts, pods=1), Shippers(is_ours=True)
        self._now_s = (int(time.time()) // SCRAPE_S - options.past_scrapes - options.scrapes - 1) * SCRAPE_S
        self._chance = random.Random(0)
        #: How far into its scrape each request of samples lies that has not been sent, from 0 to 1.
        self._shares: dict[bytes, float] = {}

    def scrape(self) -> list[Request]:
        self._now_s += SCRAPE_S
        requests = self._scraper.scrape((self._now_s - SCRAPE_S) * 1000)
        self._shares |= {request.body: index / len(requests) for index, request in enumerate(requests)}
        return requests

    def choose_node(self, request: Request, count: int) -> int:
        """Return the node for a request. Samples of a host keep theirs, which has learned its series after a scrape."""
        return int(self._shares.pop(request.body, self._chance.random()) * count)

    def collect_lines(self) -> list[Request]:
        """Return requests of 1,000 lines, as a collector sends them."""
        encode = partial(self._shippers.encode, start_ms=self._now_s * 1000, seconds=1000 // LINES_PER_FLUSH)
        return list(map(encode, range(self._shipper_count)))

    def encode(self, scrapes: int) -> dict[str, list[Request]]:
        """Return the requests of each activity for the time of some scrapes."""
        start_s, chance = self._now_s, self._chance
        requests: dict[str, list[Request]] = {name: [] for name in (*_WRITES, *_READS)}
        for _ in range(scrapes):
            requests["samples"] += self.scrape()
            rules = (rule for rule in queries.RULES if "node_" in rule)
            requests["rules"] += (queries.encode_instant_query(rule, time_s=self._now_s) for rule in rules)
        for second in range(start_s, self._now_s):
            for shipper in range(self._shipper_count):
                requests["lines"].append(self._shippers.encode(shipper, start_ms=second * 1000, seconds=1))
        for _ in range(self._viewers * scrapes * SCRAPE_S // _VIEW_S):
            dashboard = queries.encode_dashboard(chance.randrange(self._hosts), end_s=self._now_s)
            for panel, request in zip(queries.PANELS, dashboard, strict=True):
                if "node_" in panel:
                    requests["panels of a host" if "HOST" in panel else "panels of all hosts"].append(request)
            search = Search.choose(chance, shippers=self._shipper_count, now_ms=self._now_s * 1000)
            requests["searches"] += search.encode(is_ours=True)
        return requests


def _measure_day(nodes: Sequence[Node], options: Options, *, load: int, targets: str) -> _Costs:
    """Run a day in new tables, with ``load`` times the hosts and viewers. Print and return what it costs."""
    print(f"  a day on {len(nodes)} nodes, {options.hosts * load} hosts, grouped targets '{targets}'", flush=True)
    for table in ("prometheus.samples", "otel.logs"):
        nodes[0].sql(f"DROP TABLE IF EXISTS {table}")
    nodes[0].sql(f"SET GLOBAL ingest.grouped_targets = '{targets}'")
    if load > 1:  # This day is too short for tables to grow, which the part "heavy" measures.
        nodes[0].sql("SET GLOBAL ingest.number_of_shards = 0")
    traffic, day_s = _Traffic(options, load), options.scrapes * SCRAPE_S
    with contextlib.ExitStack() as stack:
        urls = (f"http://127.0.0.1:{node.http_port}" for node in nodes)
        clients = [stack.enter_context(contextlib.closing(Client([url]))) for url in urls]

        def run(name: str, requests: Sequence[Request], seconds: float) -> None:
            began = time.perf_counter()
            for number, request in enumerate(requests, 1):
                client = clients[traffic.choose_node(request, len(nodes))]
                if b'"metric"' not in client.send(request) and name in _PROMQL:
                    raise WrongData(f"no series for {request.body!r}")
                time.sleep(max(0, began + seconds * number / len(requests) - time.perf_counter()))

        for _ in range(options.past_scrapes):
            run("samples", traffic.scrape(), 0)
        for name, requests in traffic.encode(1).items():
            if name in _WRITES:
                run(name, requests, 0)
                _settle(nodes[0], "prometheus.samples" if name == "samples" else "otel.logs")
                continue
            for client in clients:  # Each node compiles each query.
                list(map(client.send, requests[: len(queries.PANELS)]))
        least_s = day_s * _ACTIVITY_SHARE
        time.sleep(least_s)
        idle = np.array(measure_usage(nodes, lambda: time.sleep(least_s), samples_lock=False).cpu_s) / least_s
        costs = {_IDLE: idle * day_s}
        print(f"    {_IDLE:<20} {idle.mean():8.3f} cores for each node")

        def measure(name: str, requests: Sequence[Request]) -> np.ndarray:
            began = time.perf_counter()
            usage = measure_usage(nodes, partial(run, name, requests, least_s), samples_lock=False)
            cpu_s: np.ndarray = np.array(usage.cpu_s) - idle * (time.perf_counter() - began)
            _print_cost(name, cpu_s, requests)
            return cpu_s

        for name, requests in traffic.encode(options.scrapes).items():
            costs[name] = measure(name, requests)
        if targets:  # The guide to sizing needs this cost too, which is no part of the day.
            run("lines", traffic.collect_lines(), 0)
            measure("1,000 lines", traffic.collect_lines())
    return costs


def _settle(node: Node, table: str) -> None:
    for _ in polls(600, interval_s=0.2):
        if not node.sql("SELECT 1 FROM sys.health WHERE health <> 'GREEN'")["rows"]:
            break
    node.sql(f"REFRESH TABLE {table}", timeout_s=600)


def _print_cost(name: str, cpu_s: np.ndarray, requests: Sequence[Request]) -> None:
    rows = sum(request.count for request in requests)
    for_row = f", {cpu_s.sum() / rows * 1e6:.1f} µs a row" if rows else ""
    print(
        f"    {name:<20} {cpu_s.sum() / len(requests) * 1000:8.2f} ms a request on all nodes{for_row}; "
        f"{cpu_s.max():.2f} s on the busiest",
        flush=True,
    )
