"""Tests the views of drafts against the caches, the text indexes and the heads of series."""

import pytest
from msgspec.structs import replace

from tests.storage.drafts.blocks import Block
from tests.storage.series import samples_table, scrape, to_ordinary
from tests.storage.shards import delete, insert, open_shard, scanned
from tests.storage.text.texts import bm25, found, fulltext, match


def test_the_cache_forgets_a_dropped_draft(tmp_path):
    block = Block(shard := open_shard(tmp_path / "shard"))
    for number in range(5):
        block.write(insert({str(number): (number, "text")}))
        scanned(block.open_view())
    assert shard.cache.cached_bytes
    block.end()
    assert shard.cache.has_retired_keys
    shard.cache.drop_retired()
    assert not shard.cache.cached_bytes


def test_repeated_scans_of_a_block_share_their_cache_entries(tmp_path):
    shard = open_shard(tmp_path / "shard")
    shard.write(insert({str(number): (number, "text") for number in range(5)}))
    shard.build_segment()
    shard.write(delete("0"))
    block, sizes = Block(shard), set()
    block.write(delete("1"))
    for _ in range(3):
        assert (len(scanned(block.open_view())), len(scanned(shard))) == (3, 4)
        sizes.add(shard.cache.cached_bytes)
    assert len(sizes) == 1
    block.end()


def test_uncommitted_rows_are_scored_together_with_stored_ones(tmp_path):
    shard = open_shard(tmp_path / "shard", definition=fulltext())
    texts = {"a": "a fox and a dog", "b": "dog", "c": "cat", "d": "red fox", "e": "fox fox"}
    shard.write(insert({key: (0, texts[key]) for key in "abc"}))
    shard.build_segment()
    shard.write(insert({"d": (0, texts["d"])}))
    block = Block(shard)
    block.write(insert({"e": (0, texts["e"])}))
    scores = dict(found(block.open_view(), match("fox"), sources=("_id", "_score")))
    assert scores == pytest.approx(bm25(texts, "fox"), rel=1e-5)
    block.write(delete("a"))
    for _ in range(2):
        assert found(block.open_view(), match("fox"), limit=5) == ["e", "d"]
        assert found(shard, match("fox"), limit=5) == ["d", "a"]
    block.end()


def test_a_draft_hides_rows_of_a_head_from_scans_and_searches(tmp_path):
    columns = list(samples_table().columns)
    columns[1] = replace(fulltext().columns[1], name="metric")
    definition = samples_table()
    shard = open_shard(tmp_path / "shard", definition=definition)
    for time in (1, 2):
        shard.write(scrape([3, 1, 2], time, definition))
    shard.show_rows()
    before = dict(scanned(shard, ("_id", "c2")))
    assert type(shard.searchable_segments()[0]).__name__ == "HeadSegment"
    (gone,) = to_ordinary(scrape([1], 2, definition)).ids
    block = Block(shard)
    block.write(delete(gone))
    left = {row_id: metric for row_id, metric in before.items() if row_id != gone}
    view = block.open_view()
    assert dict(scanned(view, ("_id", "c2"))) == left
    assert view.get([gone, *left], ("_id",)) == [None, *zip(left)]
    shard.update_definition(replace(definition, columns=tuple(columns), version=2))
    assert set(found(view, match(before[gone]))) == {row_id for row_id in left if left[row_id] == before[gone]}
    assert dict(scanned(shard, ("_id", "c2"))) == before
    block.end()


def test_a_pin_leaves_a_copy_idle_until_it_has_a_draft(tmp_path):
    shard = open_shard(tmp_path / "shard")
    shard.write(insert({"a": (1, "text"), "b": (2, "text")}))
    shard.optimize(1)
    assert shard.make_idle()
    assert shard.pin_rows().row_count() == 2
    assert shard.is_idle
    block = Block(shard)
    block.write(delete("a"))
    assert not shard.make_idle()
    assert scanned(block.open_view(), ("_id",)) == [("b",)]
    block.end()
