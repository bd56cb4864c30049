"""Sends the shop's metrics, logs and traces to the nodes in turn, and remembers what they have acknowledged."""

from __future__ import annotations

import http.client
import itertools
import threading
import time
import urllib.request
from collections import deque
from collections.abc import Sequence
from typing import Final

from harness.processes import Node
from harness.shop import TICK_MS, Request, Tick, encode_requests, observe

HISTORY_MS: Final = 15 * 60_000
#: The most ticks in one request, and the most that are remembered, which are those of an hour.
_SENT_TICKS_MAX: Final = 150
_KEPT_TICKS_MAX: Final = 1800
#: How often a request is offered to every node, and the pause after all of them have refused it.
_ROUNDS_MAX: Final = 60
_RETRY_S: Final = 0.5
_TIMEOUT_S: Final = 60


class Agents(threading.Thread):
    """Sends some history, by default a quarter of an hour, and then each tick when its time has come."""

    def __init__(self, nodes: Sequence[Node], *, history_ms: int = HISTORY_MS) -> None:
        super().__init__(daemon=True)
        self._history_ms = history_ms
        #: The caller may add nodes to this list, and remove them.
        self._nodes = nodes
        self._turns = itertools.count()
        self._changed = threading.Condition()
        self._acknowledged: deque[Tick] = deque(maxlen=_KEPT_TICKS_MAX)
        self._is_ending = threading.Event()
        self._failure: Exception | None = None
        #: The number of requests that were sent again, to the next node.
        self.retries = 0

    def run(self) -> None:
        ticks = observe((time.time_ns() // 10**6 - self._history_ms) // TICK_MS * TICK_MS)
        try:
            for first in ticks:
                if self._is_ending.wait(max(0, first.time_ms / 1000 - time.time())):
                    return
                overdue = int(time.time() * 1000 - first.time_ms) // TICK_MS
                due = [first, *itertools.islice(ticks, max(0, min(overdue, _SENT_TICKS_MAX - 1)))]
                for request in self.encode(due):
                    self.send(request)
                with self._changed:
                    self._acknowledged.extend(due)
                    self._changed.notify_all()
        except (OSError, http.client.HTTPException) as error:
            with self._changed:
                self._failure = error
                self._changed.notify_all()

    def encode(self, ticks: Sequence[Tick]) -> list[Request]:
        """Return the requests that carry these ticks."""
        return encode_requests(ticks)

    def send(self, request: Request) -> None:
        """Send a request to one node after the other until one accepts it, as real agents do."""
        headers = {"Content-Type": request.content_type}
        if request.content_type.endswith("protobuf"):
            headers["Content-Encoding"] = "snappy"
        nodes = list(self._nodes)
        for attempts_left in reversed(range(_ROUNDS_MAX * len(nodes))):
            try:
                self.post(nodes[next(self._turns) % len(nodes)].url + request.path, request.body, headers)
            except OSError, http.client.HTTPException:
                if not attempts_left or self._is_ending.wait(0 if attempts_left % len(nodes) else _RETRY_S):
                    raise
                self.retries += 1
            else:
                return

    def post(self, url: str, body: bytes, headers: dict[str, str]) -> None:
        """Make one attempt. Raises OSError or HTTPException unless the node accepts the request."""
        urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=_TIMEOUT_S).close()

    def wait_until(self, time_ms: float) -> list[Tick]:
        """Wait until the ticks have been acknowledged up to about this time, and return those of the last hour."""

        def has_arrived() -> bool:
            return bool(self._acknowledged) and self._acknowledged[-1].time_ms > time_ms - TICK_MS

        with self._changed:
            self._changed.wait_for(lambda: self._failure is not None or has_arrived())
            if self._failure is not None:
                raise RuntimeError(f"No node accepts the agents' data: {self._failure}")
            return list(self._acknowledged)

    def stop(self) -> None:
        self._is_ending.set()
        self.join()
