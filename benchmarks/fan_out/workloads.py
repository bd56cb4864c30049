"""Makes the requests of a small installation: the flushes of Telegraf, remote writes, and the panels of one host."""

from __future__ import annotations

import itertools
import random
import time
from typing import Final

import numpy as np

from benchmarks.live.queries import PANELS, encode_dashboard
from benchmarks.live.senders import (
    REQUEST_SAMPLES,
    SCRAPE_S,
    SERIES_PER_HOST,
    RemoteWriter,
    Request,
    Values,
    list_host_series,
    make_remote_write,
)

_MEASUREMENTS: Final = ("cpu", "mem", "disk", "diskio", "swap", "system", "kernel", "processes")
_TELEGRAF_HOSTS: Final = 10
_TELEGRAF_FIELDS: Final = 6
_HOSTS_PER_REQUEST: Final = REQUEST_SAMPLES // SERIES_PER_HOST
#: A scrape of all hosts takes this many requests, which makes 20,000 series.
REQUESTS_PER_SCRAPE: Final = 10
_PAST_SCRAPES: Final = 125
_DAY_S: Final = 86_400


class _HostGroup:
    """The hosts whose samples travel in one request."""

    def __init__(self, number: int, start_s: int) -> None:
        hosts = range(number * _HOSTS_PER_REQUEST, (number + 1) * _HOSTS_PER_REQUEST)
        series = [entry for host in hosts for entry in list_host_series(host)]
        self._writer = RemoteWriter(series)
        self._values = Values(series, seed=number)
        self._times_s = itertools.count(start_s, SCRAPE_S)

    def scrape(self) -> Request:
        times_ms = np.full(REQUEST_SAMPLES, next(self._times_s) * 1000 + 1)
        return make_remote_write(self._writer.encode(times_ms, self._values.advance()))


class Workloads:
    """The requests for one cluster. All their times lie in the previous day, so that no partition begins midway."""

    def __init__(self) -> None:
        start_s = (int(time.time()) // _DAY_S - 1) * _DAY_S + 3_600
        self._end_of_past_s = start_s + _PAST_SCRAPES * SCRAPE_S
        self._shown = _HostGroup(0, start_s)
        others = [_HostGroup(number, self._end_of_past_s) for number in range(1, REQUESTS_PER_SCRAPE)]
        self._groups = itertools.cycle([self._shown, *others])
        self._flush_times_s = itertools.count(start_s, 10)
        self._chance = random.Random(0)

    def list_past(self) -> list[Request]:
        """Return half an hour of samples of the hosts that the panels show."""
        return [self._shown.scrape() for _ in range(_PAST_SCRAPES)]

    def list_flushes(self, count: int) -> list[Request]:
        """Return flushes of ten hosts with eight measurements each."""
        return [self._encode_flush(next(self._flush_times_s)) for _ in range(count)]

    def list_remote_writes(self, count: int) -> list[Request]:
        return [next(self._groups).scrape() for _ in range(count)]

    def list_panels(self, count: int) -> list[Request]:
        """Return the panels of a dashboard that show one host, and then those for other hosts."""
        panels: list[Request] = []
        while len(panels) < count:
            dashboard = encode_dashboard(self._chance.randrange(_HOSTS_PER_REQUEST), end_s=self._end_of_past_s)
            panels += (request for request, query in zip(dashboard, PANELS, strict=True) if "HOST" in query)
        return panels[:count]

    def _encode_flush(self, time_s: int) -> Request:
        lines = []
        for host, measurement in itertools.product(range(_TELEGRAF_HOSTS), _MEASUREMENTS):
            fields = ",".join(f"f{field}={self._chance.random() * 100:.1f}" for field in range(_TELEGRAF_FIELDS))
            lines.append(f"{measurement},host=h{host} {fields} {time_s}")
        body = "\n".join(lines).encode()
        return Request(target="/write?db=telegraf&precision=s", headers={}, body=body, count=len(lines))
