"""Generates series with resets, gaps, staleness markers and special values, and encodes them for remote write.

Two differences between Prometheus 2 and 3 depend on the samples:

- A range of version 2 includes its start. Queries run at whole seconds, so either no sample is at a whole second, or
  all are and no range is a whole number of seconds.
- Version 2 extrapolates differently if a counter is small after a gap. A counter here is either 0 or large.
"""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from harness.prometheus import STALE, encode_fields, encode_series, encode_varint, zigzag

#: The samples cross midnight, and so two partitions. Prometheus accepts samples for an hour before its newest.
START_MS: Final = 1_735_689_600_000 - 25 * 60_000
SPAN_MS: Final = 50 * 60_000
LABELS: Final = {"job": ("api", "db", "web-1"), "instance": ("a", "b", "c.d", "é"), "zone": ("", "north", "south")}
BOUNDS: Final = ("0.1", "0.5", "1", "2.5", "+Inf")
_SPECIAL: Final = (math.nan, math.inf, -math.inf, 0.0, 1.0, -2.5, 7.0)


@dataclass(frozen=True)
class Histogram:
    """A native histogram whose positive buckets start at index -1."""

    total: float
    zero_count: int
    counts: tuple[int, ...]


Points = list[tuple[int, float | Histogram]]


@dataclass(frozen=True)
class Dataset:
    """Series whose metrics start with ``prefix``. Their floats are multiples of 1/1024, so that sums are exact."""

    prefix: str
    is_aligned: bool
    series: list[tuple[dict[str, str], Points]]

    def encode(self, start_ms: int, end_ms: int) -> bytes:
        """Return a remote write with the samples from the start up to before the end."""
        parts = []
        for labels, points in self.series:
            own = [(time, value) for time, value in points if start_ms <= time < end_ms]
            floats = [(time, value) for time, value in own if not isinstance(value, Histogram)]
            more = b"".join(_encode_histogram(time, value) for time, value in own if isinstance(value, Histogram))
            parts += [encode_series(sorted(labels.items()), floats, more)] if own else []
        return b"".join(parts)


def generate(seed: int) -> Dataset:
    """Return the metrics ``gauge``, ``other``, ``total``, ``odd``, ``info``, ``bucket`` and ``native``."""
    chance = random.Random(f"samples {seed}")
    dataset = Dataset(f"s{seed}_", seed % 2 == 1, [])
    targets = [dict(zip(LABELS, values, strict=True)) for values in itertools.product(*LABELS.values())]

    def add(metric: str, labels: dict[str, str], points: Points) -> None:
        named = {"__name__": dataset.prefix + metric} | {name: value for name, value in labels.items() if value}
        dataset.series.append((named, points))

    for number, labels in enumerate(chance.sample(targets, 12)):
        for metric, values in (
            ("gauge", _gauge(chance, number)),
            ("other", _gauge(chance, number)),
            ("total", _counter(chance)),
            ("odd", (chance.choice(_SPECIAL) if chance.random() < 0.2 else 3.0 for _ in itertools.count())),
        ):
            if number == 0 or chance.random() < 0.8:
                scrapes = _scrapes(chance, dataset)
                add(metric, labels, [(time, next(values) if is_up else STALE) for time, is_up in scrapes])
        if number < 4:
            scrapes, counters = list(_scrapes(chance, dataset)), _counters(chance, len(BOUNDS))
            rows = [list(itertools.accumulate(next(counters))) if is_up else None for _, is_up in scrapes]
            for position, bound in enumerate(BOUNDS):
                points = [(time, row[position] if row else STALE) for (time, _), row in zip(scrapes, rows, strict=True)]
                add("bucket", labels | {"le": bound}, list(points))
            times = [time for time, is_up in scrapes if is_up]
            add("native", labels, list(zip(times, _histograms(chance), strict=False)))
    for host in LABELS["instance"]:
        # One version replaces the other, so a match on the host has two partners, but never at once.
        change = START_MS + chance.randrange(SPAN_MS)
        times = list(range(START_MS + (0 if dataset.is_aligned else 7), START_MS + SPAN_MS, 60_000))
        later = [time for time in times if time > change]
        earlier = [(time, 1.0) for time in times if time <= change] + [(time, STALE) for time in later[:1]]
        add("info", {"instance": host, "version": "1"}, list(earlier))
        add("info", {"instance": host, "version": "2"}, [(time, 1.0) for time in later])
    return dataset


def _scrapes(chance: random.Random, dataset: Dataset) -> Iterator[tuple[int, bool]]:
    """Yield the time of each scrape, and whether it has a value instead of a staleness marker."""
    interval = chance.choice((10_000, 15_000, 30_000, 60_000))
    time = START_MS + 1000 * chance.choice((0, 0, chance.randrange(60), chance.randrange(SPAN_MS // 2000)))
    end = START_MS + chance.choice((SPAN_MS, SPAN_MS, chance.randrange(SPAN_MS // 2, SPAN_MS)))
    trouble = chance.choice((0, 0.02, 0.1))
    while time < end - 1000:
        yield time + (0 if dataset.is_aligned else chance.randrange(1, 200)), chance.random() >= trouble / 2
        time += interval * (chance.choice((2, 3, 8, 25)) if chance.random() < trouble else 1)


def _gauge(chance: random.Random, number: int) -> Iterator[float]:
    """Yield values that no other series of the metric has, so that topk has no ties."""
    value = chance.randrange(-40, 200)
    while True:
        value += chance.choice((0, 0, chance.randrange(-20, 21)))
        yield value / 4 + number / 1024


def _counter(chance: random.Random) -> Iterator[float]:
    return (float(value) for (value,) in _counters(chance, 1))


def _counters(chance: random.Random, count: int) -> Iterator[list[int]]:
    """Yield the values of counters that are reset together."""
    while True:
        values = [chance.randrange(5000, 6000) for _ in range(count)]
        for _ in range(chance.choice((3, 40, 400))):
            values = [value + chance.choice((0, chance.randrange(10))) for value in values]
            yield values
        yield from [[0] * count] * 2


def _histograms(chance: random.Random) -> Iterator[Histogram]:
    """Yield the values of a counter that each reset takes to half of its previous start."""
    for start in (2**power for power in range(24, 0, -1)):
        counts = [start * chance.randrange(8, 10) for _ in range(6)]
        for _ in range(chance.choice((20, 60, 400))):
            counts = [count + chance.randrange(4) for count in counts]
            yield Histogram(sum(counts) * 1.25, counts[0], tuple(counts[1:]))


def _encode_histogram(time_ms: int, histogram: Histogram) -> bytes:
    deltas = (count - before for before, count in itertools.pairwise((0, *histogram.counts)))
    fields = encode_fields(
        (1, histogram.zero_count + sum(histogram.counts)),
        (3, histogram.total),
        (4, zigzag(1)),
        (5, 2.0**-10),
        (6, histogram.zero_count),
        (11, encode_fields((1, zigzag(-1)), (2, len(histogram.counts)))),
        (12, b"".join(encode_varint(zigzag(delta)) for delta in deltas)),
        (15, time_ms),
    )
    return encode_fields((4, fields))
