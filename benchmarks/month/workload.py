"""Generates the counters of some hosts hour by hour, and encodes them for remote write, OTLP and line protocol.

Each host has 16 series of ``http_requests_total``, which are scraped every 15 seconds. On an *untidy* host, a scrape is
up to 20 ms late, the counters are reset about every third day, and the pod is replaced about once a week.
"""

from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from benchmarks.series.workloads import encode_sample_fields
from harness import prometheus
from harness.prometheus import encode_fields

HOUR_S: Final = 3600
HOURS: Final = 30 * 24
#: The samples end on 15 March 2025, so they lie in two monthly partitions.
END_S: Final = 1_741_996_800
SCRAPES_PER_HOUR: Final = 240
VARIANTS: Final = tuple(itertools.product(("/r0", "/r1", "/r2", "/r3"), ("200", "302", "404", "500")))
_JITTER_MS: Final = 20
_HOURS_PER_RESET: Final = 72
_HOURS_PER_POD: Final = 168
#: The hours of a few hosts are joined into requests of this size, which makes loading cheaper.
_REQUEST_SAMPLES_MIN: Final = 30_000


@dataclass(frozen=True)
class SeriesHour:
    """The samples of one series in one hour. The labels lack the name."""

    labels: Mapping[str, str]
    times_ms: np.ndarray
    values: np.ndarray
    is_last: bool


def generate(hosts: int, *, is_untidy: bool, hours: int = HOURS) -> Iterator[list[SeriesHour]]:
    """Yield the samples of each hour. They are the same in every call."""
    chance = np.random.default_rng(1)
    totals = np.zeros((hosts, len(VARIANTS), 1))
    pods = [0] * hosts
    for start_s in range(END_S - hours * HOUR_S, END_S, HOUR_S):
        hour = []
        for host in range(hosts):
            times_ms = start_s * 1000 + np.arange(SCRAPES_PER_HOUR) * (HOUR_S * 1000 // SCRAPES_PER_HOUR)
            values = totals[host] + chance.integers(0, 40, (len(VARIANTS), SCRAPES_PER_HOUR)).cumsum(axis=1)
            if is_untidy:
                times_ms += 1 + host * 37 % 900 + chance.integers(_JITTER_MS, size=SCRAPES_PER_HOUR)
            if is_untidy and chance.integers(_HOURS_PER_RESET) == 0:
                reset = chance.integers(SCRAPES_PER_HOUR)
                values[:, reset:] -= values[:, [reset]]
            is_last = bool(is_untidy and chance.integers(_HOURS_PER_POD) == 0)
            for (route, code), row in zip(VARIANTS, values, strict=True):
                labels = {"code": code, "host": f"h{host}", "pod": f"web-{host}-{pods[host]}", "route": route}
                hour.append(SeriesHour(labels, times_ms, row, is_last))
            totals[host] = 0 if is_last else values[:, -1:]
            pods[host] += is_last
        yield hour


def generate_requests(hosts: int, *, is_untidy: bool, hours: int = HOURS) -> Iterator[list[SeriesHour]]:
    """Yield the samples of each request, which has one or more whole hours."""
    hours_per_request = math.ceil(_REQUEST_SAMPLES_MIN / count_samples(hosts, hours=1))
    generated = generate(hosts, is_untidy=is_untidy, hours=hours)
    while joined := list(itertools.islice(generated, hours_per_request)):
        yield list(itertools.chain.from_iterable(joined))


def count_samples(hosts: int, *, hours: int = HOURS) -> int:
    """Return the number of samples, without the few staleness markers."""
    return hosts * len(VARIANTS) * hours * SCRAPES_PER_HOUR


def _encode_remote_write(hour: Sequence[SeriesHour]) -> bytes:
    times_ms = np.concatenate([series.times_ms for series in hour])
    values = np.concatenate([series.values for series in hour])
    encoded = []
    for series, fields in zip(hour, encode_sample_fields(times_ms, values).reshape(len(hour), -1), strict=True):
        samples = fields.tobytes()
        if series.is_last:
            samples += encode_sample_fields(series.times_ms[-1:] + 15_000, np.array([prometheus.STALE])).tobytes()
        encoded.append(encode_fields((1, _encode_labels(*series.labels.items()) + samples)))
    return prometheus.compress(b"".join(encoded))


@functools.cache
def _encode_labels(*labels: tuple[str, str]) -> bytes:
    return prometheus.encode_labels({"__name__": "http_requests_total", **dict(labels)})


def _encode_otlp(hour: Sequence[SeriesHour]) -> bytes:
    points = []
    for series in hour:
        attributes = [encode_fields((1, key), (2, encode_fields((1, text)))) for key, text in series.labels.items()]
        # Each point ends with its time and its value, which have a tag and eight bytes.
        point = encode_fields(*((7, attribute) for attribute in attributes)) + b"\x19" + bytes(8) + b"\x21" + bytes(8)
        rows = np.tile(np.frombuffer(encode_fields((1, point)), np.uint8), (len(series.values), 1))
        rows[:, -17:-9] = (series.times_ms * 10**6).view(np.uint8).reshape(-1, 8)
        rows[:, -8:] = series.values.view(np.uint8).reshape(-1, 8)
        points.append(rows.tobytes())
    cumulative_and_monotonic = encode_fields((2, 2), (3, 1))
    metric = encode_fields((1, "http.requests"), (7, b"".join(points) + cumulative_and_monotonic))
    return encode_fields((1, encode_fields((2, encode_fields((2, metric))))))


def _encode_lines(hour: Sequence[SeriesHour]) -> bytes:
    lines = []
    for series in hour:
        start = "http," + ",".join(f"{key}={text}" for key, text in series.labels.items()) + " requests_total="
        values = pa.array(series.values.astype(np.int64)).cast(pa.string())
        times = pa.array(series.times_ms).cast(pa.string())
        lines += pc.binary_join_element_wise(start, values, "i ", times, "000000\n", "").to_pylist()
    return "".join(lines).encode()


@dataclass(frozen=True)
class Protocol:
    """A way of sending an hour's samples. PromQL finds the same series after each."""

    target: str
    headers: Mapping[str, str]
    encode: Callable[[Sequence[SeriesHour]], bytes]


REMOTE_WRITE: Final = Protocol("/api/v1/write", prometheus.HEADERS, _encode_remote_write)
OTLP: Final = Protocol("/v1/metrics", {"Content-Type": "application/x-protobuf"}, _encode_otlp)
LINE_PROTOCOL: Final = Protocol("/api/v2/write?bucket=telegraf", {"Content-Type": "text/plain"}, _encode_lines)
