"""Checks that applying the pages of a change feed reproduces the shard's rows, whatever happens between pages."""

from __future__ import annotations

import random

import pytest

from cratepy.errors import StaleRouting
from cratepy.model.catalog.mirrors import HashRange, MirrorSource, Resize
from cratepy.model.cluster.routing import routing_hash
from cratepy.storage.operations import WriteBatch
from cratepy.storage.translog.log_batches import HistoryTrimmed
from tests import effort
from tests.named_limits import limits
from tests.storage.shards import delete, insert, open_shard, rows, scanned, table

ALL = HashRange(4, 0, 4)


@pytest.mark.parametrize("seed", effort.seeds(short=4, long=8))
def test_applying_all_pages_reproduces_the_rows_of_a_hash_range(tmp_path, monkeypatch, seed):
    chance = random.Random(seed)
    monkeypatch.setattr(limits, "CHANGE_PAGE_ROWS", chance.choice((2, 50)))
    monkeypatch.setattr(limits, "CHANGE_PAGE_BYTES", chance.choice((100, 10_000)))
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 16)
    definition = table(is_published=True, shards=1, clustered_by="t" if seed % 2 else None)
    wanted = HashRange(3, 1, 3)
    shard = open_shard(tmp_path, definition=definition)
    mirror, cursors = {}, []

    def pull():
        page = shard.changes.read(cursors[-1] if cursors else None, wanted)
        for row_id in page.deleted:
            mirror.pop(row_id, None)
        for row in [] if page.rows is None else page.rows.to_pylist():
            mirror[row["_id"]] = (row["c1"], row["_version"])
        cursors.append(page.cursor)
        return page.is_last

    for step in range(150):
        keys = chance.sample(range(200), chance.choice((1, 1, 5, 140)))
        match chance.choice("wwwwddppprsmob"):
            case "w":
                shard.write(insert({f"k{k}": (step, f"g{k % 9}" if k % 5 else None) for k in keys}, kind="index"))
            case "d":
                shard.write(delete(*(f"k{k}" for k in keys)))
            case "p":
                pull()
            case "r":
                shard.refresh()
            case "s":
                shard.build_segment()
            case "m":
                shard.optimize(max_num_segments=2, flush=False)
            case "o":
                shard.close()
                shard = open_shard(tmp_path, definition=definition, create=False, primary_term=1)
            case "b":
                del cursors[max(1, len(cursors) - 3) :]  # A new primary resumes from an older checkpoint.
    while not pull():
        pass
    assert mirror == {
        row_id: (number, version)
        for row_id, number, text, version in scanned(shard, ("_id", "c1", "c2", "_version"))
        if routing_hash(text if seed % 2 and text else row_id) % 3 >= 1
    }


def test_a_cursor_is_refused_by_a_copy_with_another_history(tmp_path):
    first = open_shard(tmp_path / "a", definition=table(is_published=True))
    first.write(insert({"a": (1, "")}))
    cursor = first.changes.read(None, ALL).cursor
    other = open_shard(tmp_path / "b", definition=table(is_published=True), primary_term=2)
    other.write(insert({"b": (1, ""), "c": (1, "")}, primary_term=2))
    with pytest.raises(HistoryTrimmed):
        other.changes.read(cursor, ALL)


@pytest.mark.parametrize("row_id", ["a", "d"], ids=["plain row", "batch"])
def test_a_sealed_shard_refuses_writes(tmp_path, row_id):
    shard = open_shard(tmp_path, definition=table(resize=Resize(mirror_uuid="m", shards=2, started_ms=0, step=1)))
    with pytest.raises(StaleRouting):
        shard.write(insert({row_id: (1, "")}))
    shard.update_definition(table(resize=Resize(mirror_uuid="m", shards=2, started_ms=0, step=2)))
    assert not shard.write(insert({row_id: (1, "")})).failures


def test_mirrored_rows_keep_their_versions_and_are_refused_once_the_table_is_not_a_mirror(tmp_path):
    def mirrored(versions):
        values = rows([(1, ""), (2, "")])
        return WriteBatch(kind="index", ids="ab", rows=values, primary_term=1, is_mirrored=True, versions=versions)

    shard = open_shard(tmp_path, definition=table(mirror_of=MirrorSource("source", 1, 1)))
    shard.write(mirrored([1, 1]))
    shard.write(mirrored([1, 1]))
    shard.write(mirrored([1, 7]))
    shard.close()
    shard = open_shard(tmp_path, create=False)
    assert scanned(shard, ("_id", "_version")) == [("a", 1), ("b", 7)]
    with pytest.raises(StaleRouting):
        shard.write(mirrored([2, 8]))
