"""Derives the sustained load of shards from the counters that their primaries report in each round."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

import msgspec

from cratepy.support.records import dataclass

#: A load is measured over this many rounds. The lower rate of their two halves counts, so one burst changes nothing.
LOAD_WINDOW_ROUNDS: Final = 6

#: The uuid of a table or partition, and the number of a shard.
ShardId = tuple[str, int]


class ShardCounters(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """What a primary reports. ``operations`` goes on counting when another copy becomes the primary."""

    table_uuid: str
    shard: int
    operations: int
    series: int
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The load of one shard, or of all shards of a table or partition."""

    rows_per_s: float = 0.0
    series: int = 0
    size_bytes: int = 0

    def __add__(self, other: Load) -> Load:
        return Load(
            rows_per_s=self.rows_per_s + other.rows_per_s,
            series=self.series + other.series,
            size_bytes=self.size_bytes + other.size_bytes,
        )


@dataclass(frozen=True, slots=True)
class _Sample:
    time_s: float
    counters: ShardCounters


class LoadHistory:
    """The last rounds' counters of the shards that are in use."""

    def __init__(self) -> None:
        self._samples: dict[ShardId, deque[_Sample]] = {}

    def add_round(self, reports: Iterable[ShardCounters], now_s: float) -> dict[ShardId, Load]:
        """Record a round, and return the load of each shard that has been reported for a whole window."""
        by_shard = {(report.table_uuid, report.shard): report for report in reports}
        self._samples = {shard: self._samples.get(shard, deque(maxlen=LOAD_WINDOW_ROUNDS + 1)) for shard in by_shard}
        for shard, report in by_shard.items():
            self._samples[shard].append(_Sample(now_s, report))
        return {shard: _measure(kept) for shard, kept in self._samples.items() if len(kept) == kept.maxlen}


def _measure(samples: deque[_Sample]) -> Load:
    middle = samples[len(samples) // 2]
    earlier_rate = _compute_rate(samples[0], middle)
    later_rate = _compute_rate(middle, samples[-1])
    # A head is empty after each flush, and keeps its series for a while after the last write.
    series = max(sample.counters.series for sample in samples) if later_rate else 0
    return Load(rows_per_s=min(earlier_rate, later_rate), series=series, size_bytes=samples[-1].counters.size_bytes)


def _compute_rate(first: _Sample, last: _Sample) -> float:
    return max(0, last.counters.operations - first.counters.operations) / (last.time_s - first.time_s)
