"""Sends requests from several threads as agents do, and runs activities at the times when they are due."""

from __future__ import annotations

import http.client
import itertools
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from benchmarks.live.senders import Request
from benchmarks.series.servers import TIMEOUT_S, WrongData

#: An agent sends a request again after these statuses.
_RETRIED_STATUSES: Final = (429, 503)
_ATTEMPTS_MAX, _RETRY_PAUSE_S = 400, 0.3


class Client:
    """Keeps a connection for each thread. The connections go to a server's nodes in turn."""

    def __init__(self, urls: Sequence[str]) -> None:
        self._urls = itertools.cycle(urls)
        self._connections: dict[int, http.client.HTTPConnection] = {}
        #: The replies that asked for another attempt.
        self.refusals: list[bytes] = []

    def send(self, request: Request) -> bytes:
        """Return the body of the reply. Raises WrongData if the server refuses the request for good."""
        for _ in range(_ATTEMPTS_MAX):
            reply = self._post(request)
            text = reply.read()
            if reply.status < 300:
                return text
            if reply.status not in _RETRIED_STATUSES:
                break
            self.refusals.append(text)
            time.sleep(_RETRY_PAUSE_S)
        raise WrongData(f"{request.target} answers {reply.status}: {text[:500]!r}")

    def _post(self, request: Request) -> http.client.HTTPResponse:
        thread = threading.get_ident()
        if thread not in self._connections:
            address = next(self._urls).removeprefix("http://")
            self._connections[thread] = http.client.HTTPConnection(address, timeout=TIMEOUT_S)
        connection = self._connections[thread]
        try:
            connection.request("POST", request.target, request.body, dict(request.headers))
            return connection.getresponse()
        except ConnectionError:
            # A server closes a connection that has been idle. The next request opens it again.
            connection.close()
            connection.request("POST", request.target, request.body, dict(request.headers))
            return connection.getresponse()

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()


@dataclass(frozen=True)
class Action:
    """Something that is done and timed, such as the refresh of a dashboard."""

    #: The seconds after the start of the measurement.
    due_s: float
    #: The name under which its time is recorded.
    name: str
    run: Callable[[], object]


def run_schedules(schedules: Sequence[Sequence[Action]], *, pace: float) -> dict[str, list[float]]:
    """Run each schedule on its own thread, and return the milliseconds of all actions by their names.

    An action starts when it is due, or when the one before it ends. None is skipped, so all servers do the same work.
    """
    began, has_failed = time.perf_counter(), threading.Event()
    times_ms: dict[str, list[float]] = {action.name: [] for schedule in schedules for action in schedule}

    def follow(schedule: Sequence[Action]) -> None:
        for action in schedule:
            if has_failed.wait(max(0, began + action.due_s / pace - time.perf_counter())):
                return
            started = time.perf_counter()
            try:
                action.run()
            except BaseException:
                has_failed.set()
                raise
            times_ms[action.name].append((time.perf_counter() - started) * 1000)

    with ThreadPoolExecutor(len(schedules)) as pool:
        list(pool.map(follow, schedules))
    return times_ms
