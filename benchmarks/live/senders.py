"""Generates the samples of hosts, pods, OpenTelemetry's services and Telegraf's agents, and encodes their requests.

All values follow from the number of the scrape, so every server gets the same ones. A sender keeps the encoded labels
of its series, which leaves little work for each sample.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

import numpy as np

from benchmarks.series.workloads import encode_sample_fields
from harness import prometheus
from harness.prometheus import encode_fields

SCRAPE_S: Final = 15
SERIES_PER_HOST, SERIES_PER_POD, SERIES_PER_SERVICE, SERIES_PER_AGENT = 500, 50, 100, 50
REQUEST_SAMPLES: Final = 2_000
#: The oldest pod is replaced after this many scrapes.
REPLACEMENT_SCRAPES: Final = 2
#: The bytes of an encoded sample: its tag and length, its value, and its time.
_TAG_BYTES, _VALUE_BYTES, _TIME_BYTES = 2, 9, 7
_MODES: Final = ("idle", "iowait", "irq", "nice", "softirq", "steal", "system", "user")
_MEASUREMENTS: Final = ("cpu", "mem", "disk", "net", "kernel")
_FIELDS_PER_LINE: Final = SERIES_PER_AGENT // len(_MEASUREMENTS)
_POINTS_PER_METRIC: Final = 10


class Kind(IntEnum):
    """How the values of a series change."""

    ZERO = 0
    CONSTANT = 1
    #: A counter with two decimals.
    SECONDS = 2
    #: A counter of whole numbers.
    EVENTS = 3
    #: A gauge that moves by whole pages.
    BYTES = 4
    #: A small gauge with two decimals.
    LOAD = 5


#: Counters begin far above 0, where Prometheus 2 and 3 would extrapolate differently.
_FIRST_VALUES: Final = np.array([0, 2**34, 90_000, 5_000_000, 2**32, 1], float)
#: Most series of an exporter never change, and many of them are 0.
_USUAL_KINDS: Final = (*[Kind.ZERO] * 4, *[Kind.CONSTANT] * 3, Kind.EVENTS, Kind.EVENTS, Kind.BYTES)


@dataclass(frozen=True)
class Series:
    labels: Mapping[str, str]
    kind: Kind


@dataclass(frozen=True, kw_only=True)
class Request:
    target: str
    headers: Mapping[str, str]
    body: bytes
    #: The samples or the log lines in the body.
    count: int


class Values:
    """The values of some series, from one scrape to the next."""

    def __init__(self, series: Sequence[Series], seed: int) -> None:
        self._kinds = np.array([entry.kind for entry in series])
        self._chance = np.random.default_rng(seed)
        self._values = _FIRST_VALUES[self._kinds]

    def advance(self) -> np.ndarray:
        """Return the values of the next scrape."""
        draws = self._chance.random(len(self._kinds))
        pages = np.rint(draws * 80 - 40) * 4096
        steps = np.choose(self._kinds, (0.0, 0.0, draws * 7, np.rint(draws * 700), pages, (draws - 0.5) / 5))
        self._values = np.abs(self._values + steps).round(2)
        return self._values


class RemoteWriter:
    """Encodes one sample of each of its series as remote write does, which omits a value of 0."""

    def __init__(self, series: Sequence[Series]) -> None:
        #: What precedes the time of a sample without a value, and what precedes the value of any other.
        self._short_prefixes = np.empty(len(series), object)
        self._long_prefixes = np.empty(len(series), object)
        self.replace(0, series)

    def replace(self, first: int, series: Sequence[Series]) -> None:
        """Give the series from this position on other labels."""
        for position, entry in enumerate(series, first):
            labels = prometheus.encode_labels(sorted(entry.labels.items()))
            self._short_prefixes[position] = _encode_prefix(labels, _TIME_BYTES)
            self._long_prefixes[position] = _encode_prefix(labels, _VALUE_BYTES + _TIME_BYTES)

    def encode(self, times_ms: np.ndarray, values: np.ndarray) -> np.ndarray:
        """Return a row for each series, with two pieces of bytes that together encode it."""
        fields = encode_sample_fields(times_ms, values)
        is_zero = values == 0
        pieces = np.empty((len(values), 2), object)
        pieces[:, 0] = np.where(is_zero, self._short_prefixes, self._long_prefixes)
        pieces[is_zero, 1] = _list_rows(fields[is_zero, -_TIME_BYTES:])
        pieces[~is_zero, 1] = _list_rows(fields[~is_zero, _TAG_BYTES:])
        return pieces


def make_remote_write(pieces: np.ndarray) -> Request:
    body = prometheus.compress(b"".join(pieces.ravel().tolist()))
    return Request(target="/api/v1/write", headers=prometheus.HEADERS, body=body, count=len(pieces))


def _encode_prefix(labels: bytes, sample_bytes: int) -> bytes:
    """Return a series with one sample, without the last ``sample_bytes``, which are that sample's contents."""
    return encode_fields((1, labels + encode_fields((2, bytes(sample_bytes)))))[:-sample_bytes]


def _list_rows(table: np.ndarray) -> np.ndarray:
    """Return each row of a table of bytes as one object."""
    return np.ascontiguousarray(table).view(f"V{table.shape[1]}").ravel().astype(object)


class Scraper:
    """A Prometheus that scrapes hosts and pods, and forwards the samples. Its requests end at places that move."""

    def __init__(self, *, hosts: int, pods: int) -> None:
        series = [entry for host in range(hosts) for entry in list_host_series(host)]
        self._first_pod_position, self._pods = len(series), pods
        series += (entry for pod in range(pods) for entry in _list_pod_series(pod, pods))
        self._writer, self._values = RemoteWriter(series), Values(series, seed=0)
        self._chance = np.random.default_rng(1)
        # Each target has its own offset. No sample is at a whole second, where the ranges of Prometheus 2 and 3 differ.
        sizes = [SERIES_PER_HOST] * hosts + [SERIES_PER_POD] * pods
        self._offsets_ms = (1 + np.arange(hosts + pods) * 7 % 990).repeat(sizes)
        self._scrapes = 0

    def scrape(self, time_ms: int) -> list[Request]:
        """Return the requests of the next scrape."""
        markers = np.empty((0, 2), object)
        if self._scrapes and self._scrapes % REPLACEMENT_SCRAPES == 0:
            markers = self._replace_pod(self._scrapes // REPLACEMENT_SCRAPES - 1, time_ms)
        self._scrapes += 1
        pieces = np.vstack([self._writer.encode(time_ms + self._offsets_ms, self._values.advance()), markers])
        cuts = range(int(self._chance.integers(REQUEST_SAMPLES // 10, REQUEST_SAMPLES)), len(pieces), REQUEST_SAMPLES)
        return [make_remote_write(rows) for rows in np.split(pieces, cuts)]

    def _replace_pod(self, pod: int, time_ms: int) -> np.ndarray:
        """Start the successor of a pod, and return the encoded markers that make the pod's own series stale."""
        position = self._first_pod_position + pod % self._pods * SERIES_PER_POD
        self._writer.replace(position, _list_pod_series(pod + self._pods, self._pods))
        times_ms = time_ms + self._offsets_ms[position : position + SERIES_PER_POD]
        ended = RemoteWriter(_list_pod_series(pod, self._pods))
        return ended.encode(times_ms, np.full(SERIES_PER_POD, prometheus.STALE))


def name_host(host: int) -> str:
    return f"web-{host:03}.dc{host % 3}.example:9100"


def list_host_series(host: int) -> list[Series]:
    """Return series like those of node_exporter, which include all that the dashboard and the rules read."""
    devices = [{"device": name} for name in ("eth0", "eth1", "lo")]
    disks = [{"device": name} for name in ("sda", "sdb")]
    mounts = [{"device": "/dev/sda1", "fstype": "ext4", "mountpoint": path} for path in ("/", "/home", "/var")]
    processors = [{"cpu": str(cpu), "mode": mode} for cpu in range(2) for mode in _MODES]
    families = (
        ("cpu_seconds_total", processors, Kind.SECONDS),
        ("load1 load15 procs_running", [{}], Kind.LOAD),
        ("memory_MemTotal_bytes boot_time_seconds", [{}], Kind.CONSTANT),
        ("memory_MemAvailable_bytes memory_Cached_bytes memory_Buffers_bytes filefd_allocated", [{}], Kind.BYTES),
        ("context_switches_total netstat_Tcp_RetransSegs", [{}], Kind.EVENTS),
        ("vmstat_oom_kill", [{}], Kind.ZERO),
        ("filesystem_size_bytes", mounts, Kind.CONSTANT),
        ("filesystem_avail_bytes", mounts, Kind.BYTES),
        ("filesystem_readonly", mounts, Kind.ZERO),
        ("network_receive_bytes_total network_transmit_bytes_total", devices, Kind.EVENTS),
        ("network_receive_errs_total", devices, Kind.ZERO),
        ("disk_read_bytes_total disk_written_bytes_total", disks, Kind.EVENTS),
        ("disk_io_time_seconds_total", disks, Kind.SECONDS),
    )
    target = {"dc": f"dc{host % 3}", "instance": name_host(host), "job": "node"}
    series = [
        Series({"__name__": f"node_{name}", **target, **variant}, kind)
        for names, variants, kind in families
        for name in names.split()
        for variant in variants
    ]
    for number in range(SERIES_PER_HOST - len(series)):
        labels = {"__name__": f"node_statistic_{number // 2}", "queue": str(number % 2), **target}
        series.append(Series(labels, _USUAL_KINDS[number // 2 % len(_USUAL_KINDS)]))
    return series


def _list_pod_series(pod: int, pods: int) -> list[Series]:
    """Return the series of a pod. The pod ``pod + pods`` succeeds it."""
    slot, digest = pod % pods, hashlib.sha256(str(pod).encode()).hexdigest()
    target = {"container": f"app-{slot // 5}", "job": "kubelet", "namespace": f"team-{slot // 5 % 10}"}
    target |= {"id": f"/kubepods.slice/burstable/{digest}", "pod": f"app-{slot // 5}-{digest[:10]}"}
    series = [
        Series({"__name__": "container_cpu_usage_seconds_total", **target}, Kind.SECONDS),
        Series({"__name__": "container_memory_working_set_bytes", **target}, Kind.BYTES),
    ]
    for number in range(SERIES_PER_POD - len(series)):
        kind = _USUAL_KINDS[number % len(_USUAL_KINDS)]
        series.append(Series({"__name__": f"container_statistic_{number}", **target}, kind))
    return series


class Agents:
    """Senders of one kind, which each have the same metrics. A server without their protocol gets remote write."""

    target: str
    headers: Mapping[str, str]

    def __init__(self, count: int, *, is_native: bool) -> None:
        self._is_native = is_native
        series = [self.list_series(agent) for agent in range(count)]
        self._values = Values(list(itertools.chain(*series)), seed=2)
        self._count = count
        self._writer = RemoteWriter(list(itertools.chain(*series)))

    def list_series(self, agent: int) -> list[Series]:
        """Return the series of one sender, with the labels that they have in PromQL."""
        raise NotImplementedError

    def encode(self, agent: int, time_ms: int, values: Sequence[float]) -> bytes:
        """Return a body in the sender's own protocol. Such bodies can be concatenated."""
        raise NotImplementedError

    def skip(self) -> None:
        """Let the values change for one scrape in which nothing is sent."""
        self._values.advance()

    def flush(self, time_ms: int, *, is_joined: bool) -> list[Request]:
        """Return a request of each sender with its next values, or one request for all of them."""
        values, time_ms = self._values.advance(), time_ms + 500
        if not self._is_native:
            pieces = self._writer.encode(np.full(len(values), time_ms), values)
            return [make_remote_write(rows) for rows in np.split(pieces, 1 if is_joined else self._count)]
        rows = values.reshape(self._count, -1).tolist()
        bodies = [self.encode(agent, time_ms, row) for agent, row in enumerate(rows)]
        if is_joined:
            bodies = [b"".join(bodies)]
        count = len(values) // len(bodies)
        return [Request(target=self.target, headers=self.headers, body=body, count=count) for body in bodies]


class Services(Agents):
    """Applications that export cumulative sums and gauges over OTLP."""

    target, headers = "/v1/metrics", {"Content-Type": "application/x-protobuf"}
    #: The field ``attributes`` of each point of a metric.
    _ROUTES: Final = tuple(
        encode_fields((7, encode_fields((1, "http.route"), (2, encode_fields((1, f"/shop/{route}"))))))
        for route in range(_POINTS_PER_METRIC)
    )

    def list_series(self, agent: int) -> list[Series]:
        target = {"job": f"shop-{agent % 8}", "instance": f"shop-{agent}"}
        series = []
        for metric, route in itertools.product(self._list_metrics(), range(_POINTS_PER_METRIC)):
            name = f"shop_requests_{metric}_total" if metric % 2 else f"shop_queue_{metric}"
            labels = {"__name__": name, "http_route": f"/shop/{route}", **target}
            series.append(Series(labels, Kind.EVENTS if metric % 2 else Kind.LOAD))
        return series

    def encode(self, agent: int, time_ms: int, values: Sequence[float]) -> bytes:
        time_field = b"\x19" + (time_ms * 10**6).to_bytes(8, "little")
        packed = np.array(values, "<f8").view("V8").tolist()
        metrics = []
        for metric in self._list_metrics():
            pairs = zip(self._ROUTES, packed[metric * _POINTS_PER_METRIC :], strict=False)
            points = (route + time_field + b"\x21" + value for route, value in pairs)
            # A point is shorter than 128 bytes, so its length takes one byte.
            data = b"".join(bytes((0x0A, len(point))) + point for point in points)
            if metric % 2:
                cumulative_and_monotonic = encode_fields((2, 2), (3, 1))
                metrics.append(encode_fields((1, f"shop.requests.{metric}"), (7, data + cumulative_and_monotonic)))
            else:
                metrics.append(encode_fields((1, f"shop.queue.{metric}"), (5, data)))
        names = {"service.name": f"shop-{agent % 8}", "service.instance.id": f"shop-{agent}"}
        attributes = (encode_fields((1, key), (2, encode_fields((1, name)))) for key, name in names.items())
        resource = encode_fields(*((1, attribute) for attribute in attributes))
        scope = encode_fields(*((2, metric) for metric in metrics))
        return encode_fields((1, encode_fields((1, resource), (2, scope))))

    @staticmethod
    def _list_metrics() -> range:
        """Return the numbers of the metrics. The odd ones are sums, and the even ones gauges."""
        return range(SERIES_PER_SERVICE // _POINTS_PER_METRIC)


class Telegrafs(Agents):
    """Agents of Telegraf, which flush a line of each measurement."""

    target, headers = "/api/v2/write?bucket=telegraf", {"Content-Type": "text/plain"}

    def list_series(self, agent: int) -> list[Series]:
        tags = {"host": f"edge-{agent}", "site": f"site-{agent % 4}"}
        fields = itertools.product(_MEASUREMENTS, range(_FIELDS_PER_LINE))
        kinds = Kind.LOAD, Kind.BYTES, Kind.EVENTS, Kind.ZERO
        return [Series({"__name__": f"{name}_field{field}", **tags}, kinds[field % 4]) for name, field in fields]

    def encode(self, agent: int, time_ms: int, values: Sequence[float]) -> bytes:
        remaining: Iterator[float] = iter(values)
        lines = []
        for name in _MEASUREMENTS:
            fields = ",".join(f"field{field}={next(remaining)}" for field in range(_FIELDS_PER_LINE))
            lines.append(f"{name},host=edge-{agent},site=site-{agent % 4} {fields} {time_ms}000000\n")
        return "".join(lines).encode()
