"""Generates the samples of a fleet of pods, which have long labels and are replaced now and then."""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import numpy as np

from benchmarks.machine_data.workload import START_MS
from benchmarks.series.workloads import encode_sample_fields
from harness import prometheus

SERIES_PER_POD: Final = 50
PODS_PER_APP, TEAMS, OTHER_METRICS, RARE_METRICS = 5, 40, 20, 224
_PODS_PER_REQUEST: Final = 40
#: A pod with an odd number is replaced after this many scrapes. Every 20 scrapes, that is a twentieth of all pods.
_LIFE_SCRAPES, _REPLACEMENT_SCRAPES = 200, 20
_BOUNDS: Final = ("0.005", "0.01", "0.025", "0.05", "0.1", "0.25", "0.5", "1", "5", "+Inf")
#: How the values of a series change.
_CONSTANT, _SECONDS, _BYTES, _EVENTS, _FIRST_BUCKET = range(5)


@dataclass(frozen=True, kw_only=True)
class Fleet:
    pods: int
    scrapes: int
    interval_s: int = 30

    @property
    def samples(self) -> int:
        return self.pods * SERIES_PER_POD * self.scrapes

    @property
    def start_s(self) -> int:
        return START_MS // 1000

    @property
    def end_s(self) -> int:
        return self.start_s + self.scrapes * self.interval_s

    def __str__(self) -> str:
        minutes = self.scrapes * self.interval_s / 60
        span = f"{minutes / 1440:.1f} days" if minutes >= 1440 else f"{minutes:,.0f} minutes"
        return f"{self.pods * SERIES_PER_POD:,} series, {span}"

    def encode_scrapes(self) -> Iterator[list[bytes]]:
        """Yield the bodies of the remote writes of each scrape. A request has one sample of each of its series."""
        senders = [_Sender(first, self) for first in range(0, self.pods, _PODS_PER_REQUEST)]
        for scrape in range(self.scrapes):
            yield [sender.encode(scrape) for sender in senders]


def name_pod(slot: int, generation: int = 0) -> str:
    return f"app-{slot // PODS_PER_APP}-{_digest(slot, generation)[:10]}"


def _digest(slot: int, generation: int) -> str:
    return hashlib.sha512(f"{slot}/{generation}".encode()).hexdigest()


def _find_generation(slot: int, scrape: int) -> int:
    return slot % 2 * ((scrape + slot // 2 * _REPLACEMENT_SCRAPES % _LIFE_SCRAPES) // _LIFE_SCRAPES)


def _list_series(slot: int, generation: int) -> list[tuple[dict[str, str], int]]:
    """Return the labels of each series of a pod, and how its values change."""
    app, digest = slot // PODS_PER_APP, _digest(slot, generation)
    target = {"cluster": "production", "container": f"app-{app}", "instance": f"10.1.{slot % 100}.4:10250"}
    target |= {"job": "kubelet", "namespace": f"team-{app % TEAMS}", "node": f"node-{slot % 100}"}
    target["pod"] = name_pod(slot, generation)
    cgroup = {"id": f"/kubepods.slice/burstable/pod{digest[10:42]}/{digest[42:106]}"}
    cgroup["image"] = f"images.example/app-{app}:2.{generation}"
    others = (_CONSTANT, _BYTES, _CONSTANT, _EVENTS)
    series = [
        ("container_cpu_usage_seconds_total", cgroup, _SECONDS),
        ("container_memory_working_set_bytes", cgroup, _BYTES),
        *((f"container_figure_{number}", cgroup, others[number % 4]) for number in range(OTHER_METRICS)),
        ("kube_pod_info", {"owner": f"app-{app}"}, _CONSTANT),
        ("kube_pod_container_status_restarts_total", {}, _CONSTANT),
        *(("http_requests_total", {"code": code}, _EVENTS) for code in ("200", "404", "500")),
        *(("http_request_duration_seconds_bucket", {"le": le}, _FIRST_BUCKET + at) for at, le in enumerate(_BOUNDS)),
    ]
    rare = range(app * 13, app * 13 + SERIES_PER_POD - len(series))
    series += ((f"app_{number % RARE_METRICS}_total", {}, (_CONSTANT, _EVENTS)[number % 2]) for number in rare)
    return [({"__name__": name, **target, **more}, kind) for name, more, kind in series]


@functools.lru_cache(maxsize=4096)
def _encode_series(slot: int, generation: int, sample_bytes: int) -> list[bytes]:
    """Return the encoded series of a pod, each with room for one sample at its end."""
    encoded = (b"".join(map(_encode_label, sorted(labels.items()))) for labels, _ in _list_series(slot, generation))
    return [prometheus.encode_fields((1, labels + bytes(sample_bytes))) for labels in encoded]


@functools.lru_cache(maxsize=4096)
def _encode_label(label: tuple[str, str]) -> bytes:
    return prometheus.encode_labels([label])


class _Sender:
    """Writes the samples of some pods into one body, whose labels stay until a pod is replaced."""

    def __init__(self, first: int, fleet: Fleet) -> None:
        self._slots, self._fleet = range(first, min(first + _PODS_PER_REQUEST, fleet.pods)), fleet
        self._chance = np.random.default_rng(first)
        self._kinds = np.array([kind for slot in self._slots for _, kind in _list_series(slot, 0)])
        # Counters begin far above 0, where Prometheus 2 and 3 would extrapolate differently.
        self._values = np.where(self._kinds == _CONSTANT, 1.0, np.where(self._kinds == _BYTES, 2.0**28, 10_000.0))
        self._generations: list[int] = []

    def encode(self, scrape: int) -> bytes:
        kinds, chance, count = self._kinds, self._chance, len(self._kinds)
        requests = chance.integers(300, size=len(self._slots)).repeat(SERIES_PER_POD)
        steps = (
            0.0,
            chance.random(count) * 6,
            chance.integers(-40, 41, count) * 4096,
            chance.integers(200, size=count),
        )
        buckets = requests * (kinds - _FIRST_BUCKET + 1) // len(_BOUNDS)
        self._values = (self._values + np.choose(np.minimum(kinds, _FIRST_BUCKET), (*steps, buckets))).round(6)
        # No sample is at a whole second, where the ranges of Prometheus 2 and 3 differ.
        offset_ms = self._slots.start // _PODS_PER_REQUEST % 25 * 1000 + 300 + int(chance.integers(3))
        time_ms = START_MS + scrape * self._fleet.interval_s * 1000 + offset_ms
        fields = encode_sample_fields(np.full(count, time_ms), self._values)
        if (generations := [_find_generation(slot, scrape) for slot in self._slots]) != self._generations:
            self._write_labels(generations, sample_bytes=fields.shape[1])
        self._body[self._sample_positions] = fields
        return prometheus.compress(self._body.tobytes())

    def _write_labels(self, generations: list[int], *, sample_bytes: int) -> None:
        pods = zip(self._slots, generations, strict=True)
        series = [one for slot, generation in pods for one in _encode_series(slot, generation, sample_bytes)]
        self._generations, self._body = generations, np.frombuffer(bytearray().join(series), np.uint8)
        self._sample_positions = np.cumsum(list(map(len, series)))[:, None] + np.arange(-sample_bytes, 0)
