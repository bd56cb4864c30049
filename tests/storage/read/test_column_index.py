"""Checks that posting lists find exactly the live rows of a value, and when they are built."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from cratepy.storage.operations import ColumnRange
from cratepy.storage.read import column_index
from cratepy.storage.read.column_index import IndexSearch, find_in_postings, request_postings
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


def test_strings_with_equal_hashes_keep_their_own_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(column_index, "hash", len, raising=False)
    shard = open_shard(tmp_path)
    shard.write(insert({str(n): (n, f"host {n % 100}") for n in range(5_000)}))
    shard.build_segment()
    (block,) = shard.blocks()
    for host, rows in (("host 42", range(42, 5_000, 100)), ("host 4x", ())):
        found = find_in_postings(block, "c2", {host}, at_once=True)
        assert found is not None
        assert found.tolist() == list(rows)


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


def test_a_sorted_index_finds_the_live_rows_of_a_range_including_its_ends(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.write(insert({str(n): (None if n % 50 == 0 else n * 37 % 499, "") for n in range(500)}))
    shard.build_segment()
    shard.write(delete(*map(str, range(1, 500, 7))))
    shard.refresh()
    (block,) = shard.blocks()
    column = block.column("c1").to_pylist()
    for low, high in ((74, 74), (10, 30), (None, 3), (495, None), (600, None), (0, 0)):
        found = IndexSearch([ColumnRange("c1", low, high)], at_once=True).candidate_rows(block)
        assert found is not None
        wanted = range(low or 0, 1_000 if high is None else high + 1)
        assert found.tolist() == [row for row, value in enumerate(column) if value in wanted]
