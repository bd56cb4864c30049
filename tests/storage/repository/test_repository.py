"""Checks that only new shard files are uploaded to a repository, and that corrupt ones are never accepted."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from cratepy.errors import RepositoryFailed, ShardFailed
from cratepy.storage.io.filesystem import RealFileSystem
from cratepy.storage.replica.incoming import IncomingCopy
from cratepy.storage.repository.directories import DirectoryStore
from cratepy.storage.repository.layout import SnapshotContents, SnapshotLibrary, head_key, object_name, snapshot_name_of
from cratepy.storage.repository.object_store import ObjectDamaged
from cratepy.storage.repository.transfer import (
    ShardFile,
    missing_files,
    open_file,
    restored_manifest,
    send_file,
    shard_files,
)
from cratepy.storage.shard import Shard
from tests.storage.repository.manifests import head as head_of
from tests.storage.shards import delete, insert, open_shard, scanned


def _free(_size: int) -> None:
    """Do not throttle."""


def _filled(path: Path) -> Shard:
    shard = open_shard(path)
    for first in range(0, 900, 300):
        shard.write(insert({f"r{n}": (n, "x" * 50) for n in range(first, first + 300)}))
        shard.build_segment()
    shard.write(delete("r5", "r400"))
    shard.flush()
    return shard


def _sent(shard: Shard, store: DirectoryStore) -> int:
    """Upload the shard's missing files and return their total size."""
    manifest = shard.replication.pin_files()
    missing = missing_files(store, manifest)
    for file in missing:
        send_file(store, file, shard.replication.file_chunks(file.name, 1000), pace=_free)
    shard.replication.unpin_files()
    return sum(file.entry.size for file in missing)


def _fetch(store: DirectoryStore, file: ShardFile, incoming: IncomingCopy) -> None:
    reader = open_file(store, file)
    while not reader.is_done:
        incoming.add(file.name, reader.read())


def test_a_second_snapshot_sends_only_what_has_changed(tmp_path: Path) -> None:
    shard, store = _filled(tmp_path / "shard"), DirectoryStore(tmp_path / "repository", writer="w")
    everything = _sent(shard, store)
    assert _sent(shard, store) == 0
    shard.write(insert({"new": (1, "y")}))
    shard.flush()
    assert 0 < _sent(shard, store) < everything / 3


def test_a_copy_restored_from_a_repository_has_all_rows(tmp_path: Path) -> None:
    shard, store = _filled(tmp_path / "shard"), DirectoryStore(tmp_path / "repository", writer="w")
    _sent(shard, store)
    manifest = shard.replication.pin_files()
    restored = restored_manifest(manifest, table_uuid=manifest.table_uuid)
    incoming = IncomingCopy(RealFileSystem(), tmp_path / "copy" / "c", restored, allocation_id="copy-1")
    wanted = set(incoming.missing_files())
    for file in shard_files(manifest):
        assert file.name in wanted
        _fetch(store, file, incoming)
    incoming.finish(file_id=bytes(16))
    rows = scanned(open_shard(tmp_path / "copy" / "c", create=False))
    assert len(rows) == 898
    assert rows == scanned(shard)


def test_a_file_that_is_corrupt_on_disk_is_not_uploaded(tmp_path: Path) -> None:
    shard, store = _filled(tmp_path / "shard"), DirectoryStore(tmp_path / "repository", writer="w")
    file = missing_files(store, shard.replication.pin_files())[0]

    def damaged() -> Iterator[bytes]:
        for piece in shard.replication.file_chunks(file.name, 1000):
            yield bytes([piece[0] ^ 1]) + piece[1:]

    with pytest.raises(ShardFailed, match="checksum"):
        send_file(store, file, damaged(), pace=_free)
    with pytest.raises(ShardFailed, match="checksum"):
        send_file(store, file, [b"short"], pace=_free)
    assert file in missing_files(store, shard.replication.pin_files())
    assert list(store.names("data")) == []


def test_a_corrupt_or_missing_repository_file_is_refused_and_a_missing_one_is_uploaded_again(tmp_path: Path) -> None:
    shard, store = _filled(tmp_path / "shard"), DirectoryStore(tmp_path / "repository", writer="w")
    _sent(shard, store)
    manifest = shard.replication.pin_files()
    file = shard_files(manifest)[0]
    path = tmp_path / "repository" / file.object
    whole = path.read_bytes()
    for damage, problem in (
        (whole[:-1] + bytes([whole[-1] ^ 1]), "damaged"),
        (whole[:-1], "damaged"),
        (whole + b"x", "damaged"),
        (None, "missing"),
    ):
        path.unlink(missing_ok=True)
        if damage is not None:
            path.write_bytes(damage)
        incoming = IncomingCopy(RealFileSystem(), tmp_path / "copy" / "c", manifest, allocation_id="copy-1")
        incoming.missing_files()
        with pytest.raises(RepositoryFailed, match=problem):
            _fetch(store, file, incoming)
        incoming.close()
    assert missing_files(store, manifest) == [file]


def test_corrupt_heads_and_contents_and_missing_contents_are_detected(tmp_path: Path) -> None:
    """Changes every byte of the head and the contents, one at a time."""
    store = DirectoryStore(tmp_path, writer="w")
    library = SnapshotLibrary(store)
    library.write(
        SnapshotContents(tables=(), shards=()),
        snapshot_id="i",
        attempt="1",
        describe=lambda key, size: head_of("s", key, size),
        check=lambda: None,
    )
    (key,) = library.head_keys()
    head = library.head(key)
    assert library.contents(head) == SnapshotContents(tables=(), shards=())
    for name, read in ((key, lambda: library.head(key)), (head.contents, lambda: library.contents(head))):
        data = (tmp_path / name).read_bytes()
        for place in range(len(data)):
            changed = bytearray(data)
            changed[place] ^= 0x55
            (tmp_path / name).write_bytes(changed)
            with pytest.raises(ObjectDamaged):
                read()
        (tmp_path / name).write_bytes(data[:10])
        with pytest.raises(ObjectDamaged):
            read()
        (tmp_path / name).write_bytes(data)
    (tmp_path / head.contents).unlink()
    with pytest.raises(ObjectDamaged, match="missing"):
        library.contents(head)


def test_snapshot_names_round_trip_through_object_names() -> None:
    for name in ("plain-1_x", "täglich", "a.b", "a=b", "%41", "2026.12.22"):
        assert set(object_name(name)) <= set("abcdefghijklmnopqrstuvwxyz0123456789-_=")
        assert snapshot_name_of(head_key(name, "some-id")) == name


def test_an_unfinished_put_leaves_the_old_object(tmp_path: Path) -> None:
    store = DirectoryStore(tmp_path, writer="w")
    store.put("data/x", [b"old"], 3)

    def broken() -> Iterable[bytes]:
        yield b"ne"
        raise RuntimeError("the process has other worries")

    with pytest.raises(RuntimeError):
        store.put("data/x", broken(), 3)
    assert [found.name for found in store.names("data")] == ["data/x"]
    assert store.get("data/x", bytes_max=3) == b"old"
