"""Checks that old data gets long runs, with few rewrites and in bounded memory, and that the newest rows do not."""

from __future__ import annotations

import random
from pathlib import Path

import msgspec
import numpy as np
import pytest

from cratepy.storage.chunks import packing
from cratepy.storage.maintenance import run_merging
from cratepy.storage.maintenance.merge_policy import SegmentSize, choose_merge
from cratepy.storage.operations import ColumnRange
from cratepy.storage.segment.gathered_rows import GatheredRows
from cratepy.storage.shard import Shard
from tests import effort
from tests.named_limits import limits
from tests.storage.maintenance.test_sorted_merges import (
    BLOCK_ROWS,
    DAY_MS,
    check_runs,
    list_runs,
    load,
    read,
    run_lengths,
    scrapes,
    series_table,
    small_blocks,  # noqa: F401
)
from tests.storage.shards import delete, open_shard

HOUR_MS = DAY_MS // 24
HOSTS = 16


def load_hours(shard: Shard, hours: range) -> None:
    """Write one run for each hour, and merge as a node would."""
    for hour in hours:
        load(shard, scrapes(HOSTS, 8, HOUR_MS // 8, first=8 * hour))
        while shard.merge():
            pass


def count_blocks(shard: Shard, *ranges: ColumnRange) -> int:
    return len(list(shard.scan(["c4"], ranges=ranges)))


@pytest.fixture
def gathered(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record how many rows merges hold together."""
    counts, add = [0], GatheredRows.add
    monkeypatch.setattr(GatheredRows, "add", lambda rows, batch: add(rows, batch) or counts.append(rows.row_count))
    return counts


def test_a_series_lies_in_few_runs_and_the_last_hour_costs_the_same(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard, take, taken = open_shard(tmp_path, definition=series_table()), GatheredRows.take, []
    monkeypatch.setattr(GatheredRows, "take", lambda rows, order: taken.append(len(order)) or take(rows, order))
    last_hour = []
    for first, end in ((0, 6), (6, 60)):
        load_hours(shard, range(first, end))
        shard.optimize()
        last_hour.append(count_blocks(shard, ColumnRange("c2", minimum=(end - 1) * HOUR_MS)))
    check_runs(shard)
    assert last_hour == [2, 2]
    assert run_lengths(shard)[-6:] == [8 * HOSTS] * 6
    assert max(run_lengths(shard)) == 24 * 8 * HOSTS
    assert len(run_lengths(shard)) <= 60 // 24 + 2 + 8 + 6
    assert sum(taken) <= 3 * 60 * 8 * HOSTS
    assert not shard.merge()


def test_a_partition_is_joined_whole_once_it_is_quiet_and_its_table_has_moved_on(tmp_path: Path) -> None:
    shard = open_shard(tmp_path, definition=series_table())
    load_hours(shard, range(8))
    shard.set_table_time(DAY_MS)
    assert not shard.merge()
    assert (len(run_lengths(shard)), shard.has_runs_to_join) == (8, True)
    assert shard.merge(is_quiet=True)
    assert not shard.merge()
    assert (run_lengths(shard), shard.has_runs_to_join) == ([8 * 8 * HOSTS], False)


def test_a_row_from_the_future_makes_nothing_old(tmp_path: Path) -> None:
    shard = open_shard(tmp_path, definition=series_table())
    load(shard, [*scrapes(HOSTS, 128), ("h0", 1_000 * DAY_MS)])
    shard.optimize()
    assert max(run_lengths(shard)) < 2 * 8 * HOSTS


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=100))
def test_sorted_runs_are_merged_in_windows_while_rows_are_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, gathered: list[int], seed: int
) -> None:
    """The runs have equal keys, series that only some of them have, and series that are longer than a window."""
    chance, shard = random.Random(seed), open_shard(tmp_path, definition=series_table())
    monkeypatch.setattr(run_merging, "_PIECES_PER_BLOCK", 8)
    monkeypatch.setattr(run_merging, "_WINDOW_BLOCKS_MAX", 2)
    for hour in range(10):
        hosts = chance.choice([["a"], [f"h{hour}"], ["a", "b", None], [f"h{number}" for number in range(12)]])
        load(shard, [(chance.choice(hosts), hour * 10 + chance.randrange(15)) for _ in range(chance.choice([70, 200]))])
    shard.optimize(max_num_segments=1)
    alive = set(range(sum(run_lengths(shard))))

    def delete_some(_size: int) -> None:
        alive.difference_update(dead := chance.sample(sorted(alive), 5))
        shard.write(delete(*(f"k{number}" for number in dead)))
        chance.choice([shard.refresh, lambda: None])()

    order_pieces, pieces_max = run_merging._order_pieces, len(alive) // (BLOCK_ROWS // 8) + count_blocks(shard)

    def count_pieces_apart(*arguments):
        """Before its first window, the merge gathers the first row of each piece."""
        first, ordered = len(gathered), order_pieces(*arguments)
        assert max(gathered[first:]) <= pieces_max
        del gathered[first:]
        return ordered

    monkeypatch.setattr(run_merging, "_order_pieces", count_pieces_apart)
    delete_some(0)
    shard.set_table_time(DAY_MS)
    gathered.clear()
    assert shard.merge(pause=delete_some, is_quiet=True)
    shard.refresh()
    check_runs(shard)
    assert len(run_lengths(shard)) == 1
    assert max(gathered) <= 4 * BLOCK_ROWS
    assert sorted(number for batch in shard.scan(["c4"]) for number in batch.column(0).to_pylist()) == sorted(alive)


def test_fewer_short_segments_are_merged_if_one_more_would_be_too_many_rows() -> None:
    def choose(count: int, *, is_short: bool) -> tuple[int, int] | None:
        rows = limits.MERGE_ROWS_MAX // 5
        return choose_merge([SegmentSize(rows=rows, deleted=0, size_bytes=64 * rows, is_short=is_short)] * count)

    assert [choose(5, is_short=True), choose(6, is_short=True), choose(6, is_short=False)] == [None, (0, 5), None]


def test_very_many_series_get_their_rows_although_they_cannot_be_sorted_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, gathered: list[int]
) -> None:
    monkeypatch.setattr(limits, "RUN_ROWS_MAX", 600)
    monkeypatch.setattr(limits, "MERGE_ROWS_MAX", 1_800)
    monkeypatch.setattr(limits, "MERGE_FLOOR_BYTES", 1_000)
    monkeypatch.setattr(run_merging, "_PIECES_PER_BLOCK", 8)
    shard = open_shard(tmp_path, definition=series_table())
    values = scrapes(256, 8)
    for first in range(0, len(values), BLOCK_ROWS):
        load(shard, values[first : first + BLOCK_ROWS])
        while shard.merge():
            pass
    check_runs(shard)
    assert run_lengths(shard)[0] >= 1_024
    assert max(gathered) <= 600


@pytest.mark.parametrize("key", [("n",), ()])
def test_a_long_run_gets_another_order_in_bounded_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, gathered: list[int], key: tuple[str, ...]
) -> None:
    shard = open_shard(tmp_path, definition=series_table())
    load_hours(shard, range(8))
    shard.set_table_time(DAY_MS)
    shard.optimize()
    assert run_lengths(shard) == [1_024]
    monkeypatch.setattr(limits, "RUN_ROWS_MAX", 256)
    shard.update_definition(msgspec.structs.replace(series_table(), sort_key=key, version=2))
    gathered.clear()
    dead = iter(range(0, 1_024, 37))
    assert shard.merge(pause=lambda _size: shard.write(delete(f"k{next(dead)}")), is_quiet=True)
    shard.refresh()
    assert max(gathered) <= 400
    assert [number for _, blocks in list_runs(shard) for number in read(blocks, "c4")] == list(range(1_024))
    found = {number for batch in shard.scan(["c4"]) for number in batch.column(0).to_pylist()}
    assert set(range(1_024)) - found == set(range(0, next(dead), 37))


def test_reading_one_series_unpacks_only_its_rows_until_its_block_is_used_often(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 4_096)
    shard = open_shard(tmp_path, definition=series_table())
    load(shard, scrapes(32, 128))
    shard.optimize()
    shard.write(delete("k0"))
    shard.refresh()
    unpack, counts = packing.unpack_numbers, []
    monkeypatch.setattr(packing, "unpack_numbers", lambda *given: counts.append(len(one := unpack(*given))) or one)
    (block,) = shard.blocks()
    for _ in range(5):
        numbers, is_valid = block.numbers("c4", np.arange(127, 255))
        assert (numbers.tolist(), is_valid) == (list(range(1, 4_096, 32)), None)
    assert counts == [128, 128, 4_096]
