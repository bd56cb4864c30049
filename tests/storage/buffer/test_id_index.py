"""Compares the index of ids with a dict of all rows."""

from __future__ import annotations

import random

import numpy as np

from cratepy.storage.buffer.id_index import IdIndex
from tests import effort


def test_every_row_is_found_by_its_hash_and_no_other() -> None:
    chance = random.Random(effort.seed(3))
    # Few upper bits, so that the filter's bits collide; some hashes repeat within a batch and between batches.
    pool = [chance.randrange(1 << 6) << 58 | chance.randrange(1 << 20) << 28 for _ in range(9_000)]
    index, hashes, first = IdIndex(), {}, 0
    while first < 60_000:
        batch = np.array([chance.choice(pool) for _ in range(chance.randrange(1, 3_000))], dtype=np.uint64)
        index.add(first, batch)
        for row, value in enumerate(batch.tolist(), first):
            hashes.setdefault(value, []).append(row)
        first += len(batch) + chance.randrange(50)  # Skip some rows, as small batches do.
    wanted = [*pool, *range(0, 1 << 35, 1 << 28), *(chance.getrandbits(36) << 28 for _ in range(100))]
    places, rows = index.find_many(np.array(wanted, dtype=np.uint64))
    found: dict[int, list[int]] = {}
    for place, row in zip(places.tolist(), rows.tolist(), strict=True):
        found.setdefault(place, []).append(row)
    for place, value in enumerate(wanted):
        expected = hashes.get(value, [])
        assert found.get(place, []) == expected[-1:], "the newest"
        assert list(index.find(value)) == expected[::-1]


def test_an_id_that_is_replaced_repeatedly_is_found_at_its_newest_row_in_few_runs() -> None:
    index = IdIndex()
    hashes = np.arange(1_000, dtype=np.uint64) << np.uint64(54)
    for number in range(30):
        index.add(number * 1_000, hashes)
        assert len(index._runs) <= 3
    assert index.find_many(hashes)[1].tolist() == list(range(29_000, 30_000))
    assert next(index.find(5 << 54)) == 29_005


def test_an_empty_index_finds_nothing() -> None:
    places, rows = IdIndex().find_many(np.arange(5, dtype=np.uint64))
    assert len(places) == len(rows) == 0
    assert list(IdIndex().find(5)) == []
