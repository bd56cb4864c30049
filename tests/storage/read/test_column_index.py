"""Checks that posting lists find exactly the live rows of a string, and when they are built."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from cratepy.storage.read.column_index import find_in_postings
from tests.storage.shards import delete, insert, open_shard


@pytest.mark.parametrize("names", [2, 200, 256, 700])
def test_posting_lists_hold_the_live_rows_of_each_string(tmp_path: Path, names: int) -> None:
    chance, shard = random.Random(names), open_shard(tmp_path)
    texts = [None, "", *(f"a series named {n}" for n in range(names - 1))]
    shard.write(insert({str(n): (n, chance.choice(texts)) for n in range(5_000)}))
    for _ in range(3):
        shard.build_segment()
        (block,) = shard.blocks()
        column = block.column("c2").to_pylist()
        for wanted in ({""}, {"none"}, {*chance.choices(texts[1:], k=5), "none"}):
            found = find_in_postings(block, "c2", wanted, at_once=True)
            assert found is not None
            assert found.tolist() == [at for at, text in enumerate(column) if text in wanted]
        shard.write(delete(*map(str, chance.sample(range(5_000), 500))))


def test_posting_lists_are_built_in_the_background_after_the_second_lookup(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.write(insert({str(n): (n, f"host {n % 100}") for n in range(5_000)}))
    shard.build_segment()
    (block,) = shard.blocks()
    for is_scheduled in (False, True):
        assert find_in_postings(block, "c2", {"host 7"}, at_once=False) is None
        assert block.cache.indexes.build_next() is is_scheduled
    found = find_in_postings(block, "c2", {"host 7"}, at_once=False)
    assert found is not None
    assert found.tolist() == list(range(7, 5_000, 100))
