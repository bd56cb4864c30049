"""Tests the check by which a snapshot skips a shard, on a real directory."""

from pathlib import Path

from cratepy.storage.repository.directories import DirectoryStore
from cratepy.storage.repository.layout import damage_mark
from cratepy.storage.repository.transfer import has_all_files, shard_files
from cratepy.storage.store import ShardStore
from tests.fake_clock import FakeClock
from tests.storage.shards import insert, table


def test_a_shard_is_stored_only_if_no_file_is_missing_cut_off_or_marked(tmp_path: Path) -> None:
    shards = ShardStore(tmp_path, clock=FakeClock())
    shard = shards.open_shard(table(), 0, "a", primary_term=1, create=True)
    shard.write(insert({"a": (1, "x")}))
    assert shard.complete_manifest is None
    shard.flush()
    manifest = shard.complete_manifest
    shards.close()
    assert manifest is not None

    store = DirectoryStore(tmp_path / "repository", writer="w")
    for file in shard_files(manifest):
        assert not has_all_files(store, manifest, ())
        store.put(file.object, [bytes(file.entry.size)], file.entry.size)
    assert has_all_files(store, manifest, ())
    assert not has_all_files(store, manifest, [damage_mark(file.object)])
    store.put(file.object, [b"x"], 1)
    assert not has_all_files(store, manifest, ())
