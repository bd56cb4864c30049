"""The routes of a hash exchange bring together all rows that have to meet, and send few others."""

from __future__ import annotations

from collections import Counter

import numpy as np
import pyarrow as pa
import pytest

from cratepy.execution.distributed import key_summaries
from cratepy.execution.distributed.destinations import by_hash
from cratepy.execution.distributed.key_summaries import SkewSpreader
from cratepy.execution.engine.partitioning import Partitioning, Route
from tests import effort


def _route_all(count: int) -> Route:
    return key_summaries.route_all(by_hash(count), count)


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
    received = _send(list(range(0, 12_000 * step, step)), _route_all(count), count)
    assert max(map(len, received)) < 1.15 * 12_000 / count


def test_partition_depends_neither_on_the_width_of_an_integer_nor_on_nulls_beside_it() -> None:
    keys: list[int | None] = list(range(-50, 50))
    narrow = _send([None, *keys], _route_all(3), 3, pa.int16())
    assert [[key for key in own if key is not None] for own in narrow] == _send(keys, _route_all(3), 3)


def test_route_of_listed_keys_keeps_those_and_few_others() -> None:
    split = Partitioning((1,), 1, route=key_summaries.append_hashes).splitter([1])
    listed = [list(range(first, 2_000, 20)) for first in range(2)]
    summaries = [split(pa.record_batch([pa.array(keys)], ["c1"]))[0][1].select(["hash"]) for keys in listed]
    built = [_send(keys, _route_all(3), 3) for keys in listed]
    probed = _send(list(range(10_000)), key_summaries.route_listed_keys(summaries, 3), 3)
    assert all(set(own) <= set(others) for side in built for own, others in zip(side, probed, strict=True))
    assert sum(map(len, probed)) < 600


def test_summary_of_all_keys_drops_nothing() -> None:
    route = key_summaries.route_listed_keys([key_summaries.summarize_all_keys()], 3)
    assert sum(map(len, _send(list(range(9_000)), route, 3))) == 9_000


@pytest.mark.parametrize("frequent", [7, None])
def test_frequent_key_is_spread_and_each_row_meets_its_partner_once(frequent: int | None) -> None:
    keys = [frequent if number % 4 else number for number in range(60_000)]
    spreader = SkewSpreader(by_hash(3), partitions=3, is_forced=False)
    spread = _send(keys, spreader.route, 3)
    route = key_summaries.route_frequent_keys_everywhere([spreader.summarize()], by_hash(3), 3)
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
