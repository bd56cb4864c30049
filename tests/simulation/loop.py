"""Provides simulated time, as a queue of scheduled calls through which everything in a simulation runs.

Randomness comes in named streams, one per concern, all derived from one seed. A new consumer in one concern does not
affect the others, so an old seed keeps its history as far as possible.
"""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable, Generator
from typing import Any


class EventLoop:
    """A discrete-event loop. ``run(until)`` advances time, and calls due at the same time run in the order they were
    scheduled.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self._queue: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._scheduled = 0

    def schedule(self, delay_s: float, function: Callable[..., None], *arguments: Any) -> None:
        self._scheduled += 1
        heapq.heappush(self._queue, (self.now + delay_s, self._scheduled, function, arguments))

    def spawn(self, script: Generator[float]) -> None:
        """Run a generator that yields the number of seconds to wait before it continues."""

        def go_on() -> None:
            for delay_s in script:
                self.schedule(delay_s, go_on)
                return

        go_on()

    def run(self, until: float) -> None:
        queue = self._queue
        while queue and queue[0][0] <= until:
            self.now, _, function, arguments = heapq.heappop(queue)
            function(*arguments)
        self.now = until


class RandomStreams:
    """Named random streams. They are seeded with strings, so they are the same in every process regardless of its hash
    seed.
    """

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._streams: dict[str, random.Random] = {}

    def stream(self, name: str) -> random.Random:
        found = self._streams.get(name)
        if found is None:
            found = self._streams[name] = random.Random(f"{self._seed}/{name}")
        return found
