"""Measures how a table that began with one shard copes when its load grows a hundredfold, on three nodes."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from benchmarks.common import Claim
from benchmarks.live import queries
from benchmarks.live.client import Client
from benchmarks.live.senders import SCRAPE_S, Request, Scraper
from benchmarks.scale.meters import measure_usage
from benchmarks.scale.options import Options
from benchmarks.series.servers import WrongData
from harness.processes import Node

_NODES: Final = 3
_GROWTH: Final = 100
_PATIENCE_S: Final = 900
_SENDERS: Final = 6
_COUNT_NODES: Final = """SELECT count(DISTINCT node['id']) FROM sys.shards
    WHERE table_name = 'samples' AND partition_ident <> '' AND state = 'STARTED'"""


def compare_heavy_table(options: Options) -> list[Claim]:
    """Compare a table that has grown by itself with one that has had a shard for each node from the start."""
    growth_s, scrapes, grown_s = measure_growing_table(options)
    fixed_s = measure_fixed_table(options, scrapes)
    return [
        Claim("a hundredfold load reaches all nodes", growth_s, 300, "s", "five minutes", 1, True),
        Claim("the busiest node afterwards", grown_s, fixed_s, "CPU s", "a shard for each node", 1.1, True),
    ]


def measure_growing_table(options: Options) -> tuple[float, int, float]:
    """Return the seconds and the scrapes until the table uses all nodes, and then its busiest node's processor time."""
    with options.running(_NODES) as nodes, contextlib.closing(_Fleet(nodes)) as fleet:
        fleet.scrape(Scraper(hosts=max(1, options.heavy_hosts // _GROWTH), pods=1))
        if _is_everywhere(nodes):
            raise WrongData("the small table uses all nodes")
        scraper = Scraper(hosts=options.heavy_hosts, pods=1)
        began = time.perf_counter()
        scrapes = 0
        while not _is_everywhere(nodes) and time.perf_counter() - began < _PATIENCE_S:
            fleet.scrape(scraper)
            scrapes += 1
        growth_s = time.perf_counter() - began
        print(f"  after {growth_s:.0f} s: {nodes[0].sql('SELECT reason FROM sys.auto_shards')['rows']}", flush=True)
        return growth_s, scrapes, fleet.measure_busiest_node(scraper, options.scrapes)


def measure_fixed_table(options: Options, scrapes: int) -> float:
    """Return the busiest node's processor time for a table with a shard for each node, after so many scrapes."""
    with options.running(_NODES) as nodes, contextlib.closing(_Fleet(nodes)) as fleet:
        nodes[0].sql("SET GLOBAL ingest.number_of_shards = 0")
        scraper = Scraper(hosts=options.heavy_hosts, pods=1)
        for _ in range(scrapes):
            fleet.scrape(scraper, seconds=0)
        return fleet.measure_busiest_node(scraper, options.scrapes)


def _is_everywhere(nodes: Sequence[Node]) -> bool:
    return bool(nodes[0].sql(_COUNT_NODES)["rows"] == [[len(nodes)]])


class _Fleet:
    """Sends scrapes at their real pace, and a dashboard after each. Any refusal or lost sample raises WrongData."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self._nodes = nodes
        self._clients = [Client([node.url]) for node in nodes]
        self._threads = ThreadPoolExecutor(_SENDERS)
        self._now_s = (int(time.time()) // 86_400 - 1) * 86_400
        self._samples = 0

    def close(self) -> None:
        self._threads.shutdown()
        for client in self._clients:
            client.close()

    def scrape(self, scraper: Scraper, *, seconds: float = SCRAPE_S) -> None:
        began = time.perf_counter()
        requests = scraper.scrape(self._now_s * 1000)
        self._now_s += SCRAPE_S

        def send(number: int, request: Request) -> None:
            time.sleep(max(0, began + seconds * (number + 1) / len(requests) - time.perf_counter()))
            self._clients[number * len(self._clients) // len(requests)].send(request)

        list(self._threads.map(send, range(len(requests)), requests))
        self._samples += sum(request.count for request in requests)
        for number, panel in enumerate(queries.encode_dashboard(0, end_s=self._now_s)):
            self._clients[number % len(self._clients)].send(panel)
        if refusals := [refusal for client in self._clients for refusal in client.refusals]:
            raise WrongData(f"{len(refusals)} requests were refused: {refusals[0]!r}")

    def measure_busiest_node(self, scraper: Scraper, scrapes: int) -> float:
        """Return the processor seconds of the busiest node for some scrapes, after two that warm the caches."""
        for _ in range(2):
            self.scrape(scraper)
        usage = measure_usage(self._nodes, lambda: list(map(self.scrape, [scraper] * scrapes)), samples_lock=False)
        node = self._nodes[0]
        node.sql("OPTIMIZE TABLE prometheus.samples", timeout_s=_PATIENCE_S)
        ((stored, size),) = node.sql('SELECT sum(num_docs), sum(size) FROM sys.segments WHERE "primary"')["rows"]
        if stored != self._samples:
            raise WrongData(f"{stored} of {self._samples} samples are stored")
        print(f"  {usage}; {size / stored:.2f} bytes a sample; no request has failed", flush=True)
        return max(usage.cpu_s)
