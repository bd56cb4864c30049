"""Stands in for a Prometheus that sends by remote write: late, in pieces, and again after a failure."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from contextlib import suppress

import trio

from harness.prometheus import HEADERS, compress, encode_series
from tests.simulation.nodes.protocol_clients import HttpClient
from tests.simulation.nodes.rule_scenes import Scene

SCRAPE_S = 10


class Scraper:
    """Sends what ``measure`` gives for each time in seconds. The last piece of a scrape waits up to five seconds."""

    def __init__(self, scene: Scene, site: str, measure: Callable[[float], dict[str, float]], *, seed: int = 1) -> None:
        self._scene = scene
        self._site = site
        self._measure = measure
        self._draw = random.Random(f"{seed} {site}")
        self._queue: deque[tuple[float, bytes]] = deque()
        self.is_stalled = False
        self.is_scraping = True

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send)
            await trio.sleep(self._draw.uniform(0, 3))
            while True:
                if self.is_scraping:
                    self._scrape()
                await trio.sleep(SCRAPE_S)

    def _scrape(self) -> None:
        now_ms = self._scene.now_ms
        series = [
            encode_series({"__name__": name, "site": self._site}, [(now_ms, value)])
            for name, value in self._measure(now_ms / 1000).items()
        ]
        cut = self._draw.randint(1, len(series) - 1)
        self._queue.append((trio.current_time(), b"".join(series[:cut])))
        self._queue.append((trio.current_time() + self._draw.uniform(1, 5), b"".join(series[cut:])))

    async def _send(self) -> None:
        client = None
        while True:
            if not self._queue or self._queue[0][0] > trio.current_time():
                await trio.sleep(0.5)
                continue
            if not self.is_stalled:
                with suppress(Exception), trio.fail_after(10):  # An agent retries, whatever has happened.
                    client = client or HttpClient(self._draw.choice(self._scene.world.living), "crate")
                    await client.post("/api/v1/write", compress(self._queue[0][1]), HEADERS)
                    self._queue.popleft()
                    continue
            client = None
            await trio.sleep(5)
