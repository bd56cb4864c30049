"""Tests that pooled ids are new, route to one shard for each batch, and keep the shards even."""

from __future__ import annotations

import random
from collections import Counter
from itertools import groupby

import pytest

from cratepy.execution.writes.rows.id_pools import IdPools, RowTurns
from cratepy.model.cluster.routing import IdGenerator, routing_hash, shard_router
from cratepy.storage.io.hashing import hash_id
from tests.execution.writes.fakes import table
from tests.fake_clock import FakeClock
from tests.named_limits import limits


@pytest.mark.parametrize("shards", [1, 4, 7])
def test_batches_stay_together_and_the_shards_stay_even(shards: int) -> None:
    chance, definition = random.Random(shards), table(key=(), shards=shards)
    pools, shard_of = IdPools(IdGenerator(FakeClock())), shard_router(definition)
    for _ in range(limits.ID_POOL_SPREAD_BATCHES * shards):
        pools.take(300, definition)
    seen, rows = set[str](), Counter[int]()
    for _ in range(200):
        count = chance.randrange(17, 300)
        taken = pools.take(count, definition)
        assert taken is not None
        ids, hashes = taken
        assert hashes.tolist() == list(map(routing_hash, ids))
        assert ids.hashes.tolist() == list(map(hash_id, ids))
        (shard,) = set(map(shard_of, ids))
        rows[shard] += count
        seen.update(ids)
    assert len(seen) == rows.total()
    assert len(rows) == shards
    assert max(rows.values()) < 1.2 * min(rows.values())


def test_a_batch_goes_to_fewer_shards_as_a_wide_table_grows() -> None:
    definition, pools = table(key=(), shards=48), IdPools(IdGenerator(FakeClock()))
    shard_of, rows, reached = shard_router(definition), Counter[int](), []
    assert all(pools.take(200, definition) is None for _ in range(13))
    for _ in range(200):
        ids, _ = pools.take(200, definition)
        assert len(set(ids)) == 200
        of_batch = Counter(map(shard_of, ids))
        rows += of_batch
        reached.append(len(of_batch))
    assert limits.ID_POOL_PARTS_MAX > reached[0] > reached[50] > reached[-1] == 1
    assert len(rows) == 48
    assert max(rows.values()) < 1.5 * min(rows.values())


def test_ids_are_the_same_as_an_array_and_as_a_list() -> None:
    one, other = IdGenerator(FakeClock()), IdGenerator(FakeClock())
    assert one.take_array(5).to_pylist() + one.take(1) == other.take(1) + other.take(5)


def test_tiny_and_large_batches_are_spread() -> None:
    definition, pools = table(key=(), shards=4), IdPools(IdGenerator(FakeClock()))
    for count in (limits.WRITE_INLINE_ROWS, limits.ID_POOL_IDS_MAX * 3 // 4 + 1):
        assert all(pools.take(count, definition) is None for _ in range(100))


@pytest.mark.parametrize("shards", [2, 4, 7])
def test_single_rows_take_turns_and_the_shards_stay_even(shards: int) -> None:
    definition, turns = table(key=(), shards=shards), RowTurns(IdGenerator(FakeClock()))
    shard_of = shard_router(definition)
    ids = [turns.take(definition, shard_of, 1)[0] for _ in range(6_000)]
    assert len(set(ids)) == len(ids)
    found = list(map(shard_of, ids))
    assert len(set(found[:40])) == shards
    assert len(list(groupby(found[-1_000:]))) < 20
    for end in range(2_000, len(found), 250):
        rows = Counter(found[:end])
        assert max(rows.values()) < 1.5 * min(rows.values())


def test_batches_stay_together_once_other_nodes_have_filled_the_shards() -> None:
    definition, pools = table(key=(), shards=24), IdPools(IdGenerator(FakeClock()))
    assert pools.take(1000, definition) is None
    pools.record_shard_size(definition, limits.ID_POOL_SPREAD_BATCHES * 1000)
    ids, _ = pools.take(1000, definition)
    assert len(set(map(shard_router(definition), ids))) == 1
