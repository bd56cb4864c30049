"""Checks that a batch of about a hundred ids refuses exactly those that exist in the buffer, a segment or the batch
itself.
"""

from __future__ import annotations

import random
import shutil
from pathlib import Path

import pytest

from cratepy.storage.operations import WriteBatch
from cratepy.storage.rows.tuple_rows import TupleRows
from cratepy.storage.shard import Shard
from cratepy.types.data_types import BIGINT
from tests import effort
from tests.storage.shards import delete, open_shard, rows, scanned, table

COUNT = 100


def _write(shard: Shard, ids: list[str]) -> list[tuple[int, str]]:
    values = rows([(number, "") for number in range(len(ids))])
    return list(shard.write(WriteBatch(kind="insert", ids=ids, rows=values, primary_term=1)).failures)


def _ids(first: int, count: int = COUNT) -> list[str]:
    return [f"id {number}" for number in range(first, first + count)]


@pytest.mark.parametrize("big", [COUNT, 1_000], ids=["known by text", "known by hash"])
@pytest.mark.parametrize("is_refreshed", [False, True])
def test_only_the_one_existing_id_among_many_is_refused(tmp_path: Path, big: int, is_refreshed: bool) -> None:
    shard = open_shard(tmp_path / "s")
    assert _write(shard, _ids(0, big)) == []
    if is_refreshed:
        shard.build_segment()
    assert _write(shard, [*_ids(5_000, 50), "id 7", *_ids(5_050, 50)]) == [(50, "duplicate")]
    assert _write(shard, _ids(6_000)) == []
    assert shard.get(["id 7", "id 5049", "id 6099"], ["c1"]) == [(7,), (49,), (99,)]


def test_an_id_twice_in_a_batch_is_refused_the_second_time(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s")
    assert _write(shard, [*_ids(0), "id 3"]) == [(COUNT, "duplicate")]


def test_deleted_ids_are_new_again_before_and_after_a_refresh(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s")
    _write(shard, _ids(0))
    for is_refreshed in (False, True):
        if is_refreshed:
            shard.build_segment()
        shard.write(delete("id 5"))
        assert _write(shard, _ids(0))[4:6] == [(4, "duplicate"), (6, "duplicate")]
        assert shard.get(["id 5"], ["_version"]) == [(1,)]


@pytest.mark.parametrize("known", [1_000, 1_500, 1_999, 50_000, 50_040])
def test_integer_ids_are_found_in_every_segment_whose_range_may_contain_them(tmp_path: Path, known: int) -> None:
    """Segments with other key ranges are skipped, but never those whose keys have different numbers of digits."""
    definition = table((("id", BIGINT),), primary_key=("id",))
    shard = open_shard(tmp_path / "s", definition=definition)

    def write(numbers: list[int]) -> list[tuple[int, str]]:
        values = rows([(number,) for number in numbers], (("id", BIGINT),))
        ids = list(map(str, numbers))
        return list(shard.write(WriteBatch(kind="insert", ids=ids, rows=values, primary_term=1)).failures)

    for first in (1_000, 9_500, 50_000):
        assert write(list(range(first, first + COUNT * 10))) == []
        shard.build_segment()
    assert write([*range(200, 250), known, *range(20_000, 20_050)]) == [(50, "duplicate")]
    assert write([9_999, *range(100_000, 100_050)]) == [(0, "duplicate")]
    assert write([*range(300, 350), *range(200_000, 200_050)]) == []


@pytest.mark.parametrize("seed", effort.seeds(short=3, long=100))
def test_a_few_tuple_rows_are_refused_numbered_and_replayed_like_a_batch(tmp_path: Path, seed: int) -> None:
    chance, schema, sources = random.Random(seed), rows([(0, "")]).schema, ("_id", "c1", "_seq_no", "_version")
    shards = by_tuples, by_batch = open_shard(tmp_path / "tuples"), open_shard(tmp_path / "batch")
    for step in range(60):
        ids = chance.choices(_ids(chance.randrange(6_000)), k=chance.choice([1, 2, 5, 60]))
        given = TupleRows(schema, ids, [(number, "") for number in range(len(ids))])
        are_new = by_tuples.write_rows(given, primary_term=1, is_awaited=bool(step % 2))
        assert [(row, "duplicate") for row, is_new in enumerate(are_new) if not is_new] == _write(by_batch, ids)
        assert by_tuples.get(ids, sources) == by_batch.get(ids, sources)
        for shard in shards:
            if step % 3 == 0:
                shard.write(delete(ids[0]))
            if step % 25 == 10:
                shard.build_segment()
                _write(shard, _ids(100 * step, 1_000))
    by_tuples.sync()
    shutil.copytree(tmp_path / "tuples", tmp_path / "crashed")
    replayed = open_shard(tmp_path / "crashed", create=False)
    for shard in (*shards, replayed):
        shard.build_segment()
    assert (
        sorted(scanned(by_tuples, sources)) == sorted(scanned(replayed, sources)) == sorted(scanned(by_batch, sources))
    )
