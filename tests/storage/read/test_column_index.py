"""Checks that posting lists find exactly the live rows of a value, and when they are built."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from cratepy.storage.read.column_index import find_in_postings, request_postings
from tests.storage.shards import delete, insert, open_shard


@pytest.mark.parametrize("names", [2, 200, 256, 700, 2_000])
@pytest.mark.parametrize("source", ["c1", "c2"])
def test_posting_lists_hold_the_live_rows_of_each_value(tmp_path: Path, source: str, names: int) -> None:
    """With the most names, the block has no dictionary."""
    chance, shard = random.Random(names), open_shard(tmp_path)
    rows = [(None, None), (0, ""), *((n * 2**40 - 2**45 + 1, f"a séries named {n}") for n in range(names - 1))]
    shard.write(insert({str(n): chance.choice(rows) for n in range(5_000)}))
    values, absent = [row[source == "c2"] for row in rows[1:]], "none" if source == "c2" else 5
    for _ in range(3):
        shard.build_segment()
        (block,) = shard.blocks()
        column = block.column(source).to_pylist()
        for wanted in ({values[0]}, {absent}, {*chance.choices(values, k=5), absent}):
            found = find_in_postings(block, source, wanted, at_once=True)
            assert found is not None
            assert found.tolist() == [at for at, value in enumerate(column) if value in wanted]
        shard.write(delete(*map(str, chance.sample(range(5_000), 500))))


def test_strings_that_an_index_cannot_tell_apart_get_no_lists(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.write(insert({str(n): (n, f"{n % 2:0300}") for n in range(100)}))
    shard.build_segment()
    (block,) = shard.blocks()
    assert find_in_postings(block, "c2", {"0" * 300}, at_once=True) is None


def test_posting_lists_are_built_in_the_background_after_the_second_lookup(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.write(insert({str(n): (n, f"host {n % 100}") for n in range(5_000)}))
    shard.build_segment()
    (block,) = shard.blocks()
    for is_scheduled in (False, True):
        assert find_in_postings(block, "c2", {"host 7"}, at_once=False) is None
        request_postings(block, "c2", matches=50)
        assert block.cache.indexes.build_next() is is_scheduled
    found = find_in_postings(block, "c2", {"host 7"}, at_once=False)
    assert found is not None
    assert found.tolist() == list(range(7, 5_000, 100))
