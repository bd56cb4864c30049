"""Generates the samples and the queries of the benchmark, which are the same in every run.

Each host has 80 counters of processor time, two gauges and a classic histogram. No sample is at a whole second, and
every query is, so Prometheus 2 and 3 have the same answers.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import numpy as np

from benchmarks.machine_data.workload import HOUR_MS, START_MS
from benchmarks.series.workloads import AGENT_ROWS, SCRAPE_INTERVAL_MS, encode_sample_fields
from harness import prometheus

HOSTS, HOURS = 250, 6
SCRAPES: Final = HOURS * HOUR_MS // SCRAPE_INTERVAL_MS
#: A request has this many scrapes of each of its series, which loads faster than one.
_SCRAPES_PER_REQUEST: Final = 20
_CPUS: Final = 10
#: The share of a processor's time in each mode.
_MODES: Final = {
    "idle": 0.6,
    "user": 0.25,
    "system": 0.1,
    "iowait": 0.03,
    "softirq": 0.015,
    "irq": 0.004,
    "nice": 0.001,
    "steal": 0,
}
_BOUNDS: Final = ("0.005", "0.01", "0.05", "0.1", "0.5", "1", "5", "+Inf")
_CPU: Final = "node_cpu_seconds_total"
SERIES_PER_HOST: Final = _CPUS * len(_MODES) + 2 + len(_BOUNDS)


@dataclass(frozen=True, kw_only=True)
class Query:
    """A panel, or with no hours an alert rule. ``aim`` bounds its time as a multiple of Prometheus' time."""

    name: str
    text: str
    hours: int
    step_s: int = 60
    aim: float | None = None

    @property
    def runs(self) -> int:
        return 60 if "HOST" in self.text else 6

    def instance(self, chance: random.Random, hosts: int) -> tuple[str, dict[str, str]]:
        """Return the path and the parameters of a request for a random host and time."""
        text = self.text.replace("HOST", f'instance="{_instance(chance.randrange(hosts))}"')
        slack_s = max(60, (HOURS - max(1, self.hours)) * 3600)
        end = START_MS // 1000 + HOURS * 3600 - chance.randrange(slack_s)
        if not self.hours:
            return "/api/v1/query", {"query": text, "time": str(end)}
        times = {"start": str(end - self.hours * 3600), "end": str(end), "step": str(self.step_s)}
        return "/api/v1/query_range", {"query": text, **times}


_HOST_CPU: Final = f"sum by (mode) (rate({_CPU}{{HOST}}[5m]))"
_MEMORY: Final = "1 - node_memory_MemAvailable_bytes{HOST} / node_memory_MemTotal_bytes{HOST}"
_PERCENTILE: Final = "histogram_quantile(0.99, sum by (le) (rate(http_request_duration_seconds_bucket[5m])))"
_BUSY: Final = f'1 - avg by (instance) (rate({_CPU}{{mode="idle"}}[5m]))'
QUERIES: Final = (
    Query(name="one host: processors, 1 hour", text=_HOST_CPU, hours=1, step_s=15, aim=3),
    Query(name="one host: processors, 6 hours", text=_HOST_CPU, hours=6, aim=3),
    Query(name="one host: memory, 6 hours", text=_MEMORY, hours=6, aim=3),
    Query(name="all hosts: summed rate, 6 hours", text=f"sum(rate({_CPU}[5m]))", hours=6, aim=0.5),
    Query(name="all hosts: rate by mode, 1 hour", text=f"sum by (mode) (rate({_CPU}[1m]))", hours=1, step_s=15),
    Query(name="all hosts: 99th percentile, 6 hours", text=_PERCENTILE, hours=6),
    Query(name="all hosts: five busiest, 6 hours", text=f"topk(5, {_BUSY})", hours=6),
    Query(name="all hosts: an alert rule", text=f"{_BUSY} > 0.40001", hours=0),
)


def encode_writes(hosts: int) -> Iterator[list[bytes]]:
    """Yield the bodies of remote writes, in lists that each cover five minutes."""
    chance = np.random.default_rng(0)
    labels = [prometheus.encode_labels(sorted(one.items())) for host in range(hosts) for one in _list_labels(host)]
    offsets_ms = 1000 * chance.integers(SCRAPE_INTERVAL_MS // 1000, size=hosts) + chance.integers(1, 900, hosts)
    shares = np.tile(list(_MODES.values()), _CPUS)
    ticks = np.round(chance.uniform(1e7, 1e9, (hosts, 1)) * shares)
    requests = chance.integers(10**6, 10**7, (hosts, len(_BOUNDS))).astype(float)
    for first in range(0, SCRAPES, _SCRAPES_PER_REQUEST):
        shape = (_SCRAPES_PER_REQUEST, hosts)
        # A tenth of the scrapes are late, and a host restarts about once in four days.
        delays_ms = chance.integers(3, 20, shape) * (chance.random(shape) < 0.1)
        times_ms = START_MS + (first + np.arange(shape[0]))[:, None] * SCRAPE_INTERVAL_MS + offsets_ms + delays_ms
        ticks[chance.random(hosts) < (0.001 if first else 0)] = 0
        cpu = ticks + chance.poisson(shares * SCRAPE_INTERVAL_MS / 10, (*shape, len(shares))).cumsum(axis=0)
        observed = requests + chance.poisson((90, 200, 400, 150, 40, 9, 4, 1), (*shape, len(_BOUNDS))).cumsum(axis=0)
        ticks, requests = cpu[-1].copy(), observed[-1]
        memory = np.stack([np.full(shape, 2.0**36), 2.0**34 + 4096 * chance.integers(50_000, size=shape)], axis=2)
        values = np.concatenate([cpu / 100, memory, observed.cumsum(axis=2)], axis=2).reshape(shape[0], -1)
        fields = encode_sample_fields(times_ms.repeat(SERIES_PER_HOST, axis=1).T.ravel(), values.T.ravel())
        series = [
            prometheus.encode_fields((1, own + samples.tobytes()))
            for own, samples in zip(labels, fields.reshape(len(labels), -1), strict=True)
        ]
        size = AGENT_ROWS // _SCRAPES_PER_REQUEST
        yield [prometheus.compress(b"".join(series[start : start + size])) for start in range(0, len(series), size)]


def _instance(host: int) -> str:
    return f"host-{host}.example.com:9100"


def _list_labels(host: int) -> list[dict[str, str]]:
    own = [{"__name__": _CPU, "cpu": str(cpu), "mode": mode} for cpu in range(_CPUS) for mode in _MODES]
    own += [{"__name__": f"node_memory_Mem{kind}_bytes"} for kind in ("Total", "Available")]
    own += [{"__name__": "http_request_duration_seconds_bucket", "le": bound} for bound in _BOUNDS]
    target = {"instance": _instance(host), "job": "node", "zone": f"eu-central-1{'abc'[host % 3]}"}
    return [one | target for one in own]
