"""Tests that a shard copy rebuilds its text indexes for another version of an analyzer, and loses no hit meanwhile."""

from __future__ import annotations

import random
from contextlib import suppress
from pathlib import Path

import pytest

from cratepy.errors import DiskFull
from cratepy.storage.shard import Shard
from cratepy.storage.text.view import read_text_meta
from tests.storage.shards import delete, insert, open_shard
from tests.storage.simulated_disk import PowerCut, SimulatedDisk
from tests.storage.text.texts import found, fulltext, match

DIRECTORY = Path("/shard")
OLD = fulltext("english")
NEW = OLD.with_analyzer_version([2], 2)
#: Each version makes another token of this word, so a search with the wrong one misses it.
WORD = "Women\u2019s"


def fill(shard: Shard, *segments: str) -> Shard:
    for ids in segments:
        shard.write(insert(dict.fromkeys(ids, (1, f"{WORD} shoes"))))
        shard.flush()
    return shard


def list_versions(shard: Shard) -> list[int]:
    return [read_text_meta(live.segment).fields[0].analyzer.version for live in shard._core.state.segments]


def search(shard: Shard, text: str = WORD) -> str:
    ids = sorted(found(shard, match(text)))
    assert sorted(found(shard, match(text), limit=20)) == ids
    assert shard.text_view_failure is None
    return "".join(ids)


def test_each_segment_is_searched_with_its_own_version_while_rows_change() -> None:
    shard = fill(open_shard(DIRECTORY, definition=OLD, files=SimulatedDisk()), "abc", "def")
    assert search(shard) == "abcdef"
    shard.update_definition(NEW)
    fill(shard, "gh")
    assert (list_versions(shard), search(shard)) == ([1, 1, 2], "abcdefgh")

    def delete_rows(_size: int) -> None:
        shard.write(delete("a", "e"))
        shard.refresh()

    shard.merge(pause=delete_rows)
    assert (list_versions(shard), search(shard)) == ([2, 1, 2], "bcdfgh")
    assert search(shard, "women") == "bcgh"
    shard.optimize(max_num_segments=1)
    assert (list_versions(shard), search(shard)) == ([2], "bcdfgh")


def test_a_rebuild_goes_on_after_a_power_cut() -> None:
    for step in range(1, 400, 13):
        disk = SimulatedDisk()
        shard = fill(open_shard(DIRECTORY, definition=OLD, files=disk), "a", "b")
        shard.update_definition(NEW)
        disk.cut_at, is_done = disk.calls + step, False
        with suppress(PowerCut):
            shard.update_indexes()
            is_done = True
        disk.power_cut(random.Random(step))
        shard = open_shard(DIRECTORY, definition=NEW, files=disk, create=False)
        assert search(shard) == "ab"
        while not is_done and shard.wants_merge:
            shard.merge()
        assert (list_versions(shard), search(shard)) == ([2, 2], "ab")
        shard.close()
        if is_done:
            return
    pytest.fail("the rebuild never ended")


@pytest.mark.parametrize("is_shown", [True, False])
def test_a_full_disk_only_delays_a_rebuild_which_needs_no_second_copy(is_shown: bool) -> None:
    disk = SimulatedDisk()
    shard = fill(open_shard(DIRECTORY, definition=OLD, files=disk), *"abcdefgh")
    disk.quota, disk.is_quota_shown = disk.used() + 500, is_shown
    shard.update_definition(NEW)
    with pytest.raises(DiskFull):
        shard.update_indexes()
    assert (list_versions(shard), search(shard)) == ([1] * 8, "abcdefgh")
    disk.is_quota_shown = False  # The margin that merges leave would exceed this tiny shard.
    disk.quota += 3 * shard._core.state.segments[0].segment.size_bytes
    shard.update_indexes()
    assert (list_versions(shard), search(shard)) == ([2] * 8, "abcdefgh")
