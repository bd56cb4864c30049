"""Checks that only the deletes of a published table are kept, and that they survive flushes, restarts
and power cuts.
"""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from cratepy.errors import ShardFailed
from cratepy.model.catalog.mirrors import HashRange
from cratepy.storage.tombstones import PREFIX
from cratepy.storage.translog.log_batches import HistoryTrimmed
from tests.named_limits import limits
from tests.storage.shards import delete, insert, open_shard, table
from tests.storage.simulated_disk import SimulatedDisk

PUBLISHED = table(is_published=True)
ALL = HashRange(4, 0, 4)


def test_a_table_without_mirrors_keeps_no_tombstones(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s")
    shard.write(insert({"a": (1, "")}))
    shard.write(delete("a"))
    shard.flush()
    assert not list((tmp_path / "s").glob(f"{PREFIX}*"))


def test_a_tombstone_is_kept_until_the_row_is_reinserted_or_the_table_is_unpublished(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s")
    shard.write(insert({f"k{i}": (i, "") for i in range(5)}))
    shard.update_definition(PUBLISHED)
    cursor = shard.changes.read(None, ALL).cursor
    shard.write(delete("k1", "k2"))
    shard.write(delete("k3"))
    assert shard.changes.read(cursor, ALL).deleted == ["k1", "k2", "k3"]
    shard.write(insert({"k2": (9, "")}))
    assert shard.changes.read(cursor, ALL).deleted == ["k1", "k3"]
    shard.update_definition(table())
    shard.update_definition(PUBLISHED)
    with pytest.raises(HistoryTrimmed):
        shard.changes.read(cursor, ALL)


def test_tombstones_survive_flush_restart_and_power_cut() -> None:
    directory = Path("/data/indices/table-1/0/copy-1")
    disk = SimulatedDisk()
    shard = open_shard(directory, files=disk, definition=PUBLISHED)
    shard.write(insert({"a": (1, ""), "b": (2, ""), "c": (3, "")}))
    cursor = shard.changes.read(None, ALL).cursor
    shard.write(delete("a"))
    shard.flush()
    shard.write(delete("b"))
    shard.sync()
    disk.power_cut(random.Random(1))
    again = open_shard(directory, files=disk, create=False, definition=PUBLISHED)
    assert again.changes.read(cursor, ALL).deleted == ["a", "b"]
    assert len([name for name in disk.names(directory) if name.startswith(PREFIX)]) == 1
    again.verify()
    again.scrub()
    again.close()
    third = open_shard(directory, files=disk, create=False)
    assert third.is_unflushed
    third.flush()
    assert not [name for name in disk.names(directory) if name.startswith(PREFIX)]


def test_a_corrupt_tombstones_file_is_refused(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=PUBLISHED)
    shard.write(insert({"a": (1, "")}))
    shard.write(delete("a"))
    shard.flush()
    (path,) = (tmp_path / "s").glob(f"{PREFIX}*")
    whole = path.read_bytes()
    for position in range(len(whole)):
        path.write_bytes(whole[:position] + bytes([whole[position] ^ 1]) + whole[position + 1 :])
        with pytest.raises(ShardFailed, match=path.name):
            shard.verify()
    with pytest.raises(ShardFailed, match=path.name):
        shard.scrub()
    shard.close()
    with pytest.raises(ShardFailed, match=path.name):
        open_shard(tmp_path / "s", create=False)
    path.unlink()
    with pytest.raises(ShardFailed, match="missing"):
        open_shard(tmp_path / "s", create=False)


def test_the_number_of_tombstones_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TOMBSTONES_MAX", 10)
    shard = open_shard(tmp_path / "s", definition=PUBLISHED)
    cursors = []
    for number in range(30):
        shard.write(insert({f"k{number}": (number, "")}))
        cursors.append(shard.changes.read(None, ALL).cursor)
        shard.write(delete(f"k{number}"))
    assert shard.changes.read(cursors[25], ALL).deleted == [f"k{number}" for number in range(25, 30)]
    with pytest.raises(HistoryTrimmed):
        shard.changes.read(cursors[19], ALL)
