"""Schedules the requests of log shippers and of a person who searches, and checks that every line is found."""

from __future__ import annotations

import functools
import random
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from benchmarks.live.client import Action, Client
from benchmarks.live.log_lines import LINES_PER_FLUSH, Search, Shippers, read_rows
from benchmarks.live.senders import Request
from benchmarks.series.servers import WrongData

#: The names under which the times of actions are recorded.
LINES, SEARCH = f"a request of {LINES_PER_FLUSH} log lines", "a search with its histogram"
_SEARCH_EVERY_S: Final = 5
_SHIPPING_THREADS: Final = 4
#: The past has this many seconds of log lines, in requests of this many seconds.
_PAST_S, _PAST_FLUSH_S = 200, 20


class LogTraffic:
    """The shippers and the searches of one running server, whose past ends at ``start_s``."""

    def __init__(self, client: Client, *, shippers: int, start_s: int, is_ours: bool) -> None:
        self._client, self._count, self._start_s, self._is_ours = client, shippers, start_s, is_ours
        self._shippers = Shippers(is_ours=is_ours)

    def load_past(self) -> int:
        """Write the lines of the past, and return their number."""
        for start_s in range(self._start_s - _PAST_S, self._start_s, _PAST_FLUSH_S):
            for shipper in range(self._count):
                self._client.send(self._shippers.encode(shipper, start_ms=start_s * 1000, seconds=_PAST_FLUSH_S))
        return self._shippers.counts.total()

    def warm_up(self) -> None:
        """Search once, so that loading a server's code is not timed."""
        search = Search.choose(random.Random(0), shippers=1, now_ms=self._start_s * 1000)
        list(map(self._client.send, search.encode(is_ours=self._is_ours)))

    def schedule_lines(self, start_s: int, seconds: int) -> list[list[Action]]:
        """Return the schedules of the shippers, with all requests encoded."""
        shipping: list[list[Action]] = [[] for _ in range(_SHIPPING_THREADS)]
        for second in range(seconds):
            for shipper in range(self._count):
                request = self._shippers.encode(shipper, start_ms=(start_s + second) * 1000, seconds=1)
                action = Action(second + shipper / self._count, LINES, functools.partial(self._client.send, request))
                shipping[shipper % _SHIPPING_THREADS].append(action)
        return shipping

    def schedule_searches(self, start_s: int, seconds: int, browser: ThreadPoolExecutor) -> list[Action]:
        def ask(requests: Sequence[Request]) -> None:
            list(browser.map(self._client.send, requests))

        chance, searching = random.Random(5), []
        for second in range(_SEARCH_EVERY_S - 1, seconds, _SEARCH_EVERY_S):
            search = Search.choose(chance, shippers=self._count, now_ms=(start_s + second) * 1000)
            searching.append(Action(second + 0.5, SEARCH, functools.partial(ask, search.encode(is_ours=self._is_ours))))
        return searching

    def check_lines(self) -> None:
        """Raise WrongData unless the search for each word in each service finds as many lines as were written."""
        for (word, service), wanted in self._shippers.counts.items():
            search = Search(word=word, service=service, start_ms=(self._start_s - _PAST_S) * 1000)
            replies = map(self._client.send, search.encode(is_ours=self._is_ours))
            newest, histogram = (read_rows(reply, is_ours=self._is_ours) for reply in replies)
            found = sum(int(str(row[-1])) for row in histogram)
            if found != wanted or len(newest) != min(wanted, 100):
                raise WrongData(f"{search} counts {found:,} of {wanted:,} lines, and shows {len(newest)}")
