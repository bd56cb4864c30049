"""The routes of a hash exchange bring together all rows that have to meet, and send few others."""

from __future__ import annotations

from collections import Counter

import numpy as np
import pyarrow as pa
import pytest

from cratepy.execution.distributed import key_summaries
from cratepy.execution.distributed.key_summaries import KeyCollector, SkewSpreader
from cratepy.execution.engine.partitioning import Partitioning, Route
from tests import effort
from tests.named_limits import limits


def _send(keys: list[int | None], route: Route, count: int, kind: pa.DataType | None = None) -> list[list[int | None]]:
    """Return the keys that each of ``count`` partitions receives."""
    received: list[list[int | None]] = [[] for _ in range(count)]
    split, rows = Partitioning((1,), count, route=route).splitter([1]), pa.record_batch([pa.array(keys, kind)], ["c1"])
    for first in range(0, len(keys), 5_000):
        for partition, batch in split(rows.slice(first, 5_000)):
            received[partition] += batch.column(0).to_pylist()
    return received


@pytest.mark.parametrize("count", [3, 12])
@pytest.mark.parametrize("step", [1, 1_000, 2**40])
def test_regular_keys_are_spread_evenly(count: int, step: int) -> None:
    received = _send(list(range(0, 12_000 * step, step)), key_summaries.route_all(count), count)
    assert max(map(len, received)) < 1.15 * 12_000 / count


def test_partition_depends_neither_on_the_width_of_an_integer_nor_on_nulls_beside_it() -> None:
    keys: list[int | None] = list(range(-50, 50))
    narrow = _send([None, *keys], key_summaries.route_all(3), 3, pa.int16())
    assert [[key for key in own if key is not None] for own in narrow] == _send(keys, key_summaries.route_all(3), 3)


def test_filter_keeps_the_listed_keys_and_few_others() -> None:
    collectors = [KeyCollector(partitions=3, senders=2) for _ in range(2)]
    built = [_send(list(range(first, 2_000, 20)), one.route, 3) for first, one in enumerate(collectors)]
    route = key_summaries.route_listed_keys([one.summarize() for one in collectors], 3)
    probed = _send(list(range(10_000)), route, 3)
    assert all(set(own) <= set(others) for side in built for own, others in zip(side, probed, strict=True))
    assert sum(map(len, probed)) < 600


def test_side_with_too_many_keys_filters_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "EXCHANGE_FILTER_KEYS_MAX", 6_000)
    collector = KeyCollector(partitions=3, senders=1)
    _send(list(range(7_000)), collector.route, 3)
    route = key_summaries.route_listed_keys([collector.summarize()], 3)
    assert sum(map(len, _send(list(range(9_000)), route, 3))) == 9_000


@pytest.mark.parametrize("frequent", [7, None])
def test_frequent_key_is_spread_and_each_row_meets_its_partner_once(frequent: int | None) -> None:
    keys = [frequent if number % 4 else number for number in range(60_000)]
    spreader = SkewSpreader(partitions=3, is_forced=False)
    spread = _send(keys, spreader.route, 3)
    route = key_summaries.route_frequent_keys_everywhere([spreader.summarize()], 3)
    partners = _send(list(set(keys)), route, 3)
    assert Counter(key for own in spread for key in own) == Counter(keys)
    assert all(set(own) <= set(others) for own, others in zip(spread, partners, strict=True))
    assert sum(map(len, partners)) == len(set(keys)) + 2
    assert max(map(len, spread)) < 0.4 * len(keys)


@pytest.mark.parametrize("seed", effort.seeds(short=20, long=60))
def test_every_group_that_reaches_the_top_is_nominated(seed: int) -> None:
    random = np.random.default_rng(seed)
    wanted, groups = int(random.integers(1, 12)), int(random.integers(1, 300))
    counts = np.minimum(random.zipf(1.7, (3, groups)), 40) * (random.random((3, groups)) < 0.7)
    nominated: set[int] = set()
    for own in counts:
        present = np.flatnonzero(own)
        batch = pa.record_batch([pa.array(own[present]), pa.array(present, pa.uint32())], ["c1", "hash"])
        summary = key_summaries.nominate_top_groups([batch], column=0, wanted=wanted, senders=3)
        nominated.update(summary.column(0).to_pylist())
    totals = counts.sum(axis=0)
    least = max(1, np.sort(totals)[::-1][:wanted][-1])
    assert set(np.flatnonzero(totals >= least).tolist()) <= nominated
