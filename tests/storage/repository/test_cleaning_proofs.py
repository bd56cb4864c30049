"""Checks that a cleanup deletes only files that are provably ours and provably unused, and that it finds them all."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from unittest import mock

import pytest

from cratepy.errors import RepositoryFailed, StoreUnavailable
from cratepy.runtime.clock import SystemClock
from cratepy.storage.repository.claims import Claim
from cratepy.storage.repository.cleaning import CleanupResult, clean, is_cleanup_due
from cratepy.storage.repository.directories import DirectoryStore
from cratepy.storage.repository.layout import SnapshotContents, SnapshotLibrary, head_key
from cratepy.storage.repository.object_store import ObjectMissing, StoredObject
from cratepy.storage.repository.transfer import missing_files, send_file
from tests.storage.repository.manifests import head, id_of, manifest, pieces

_ID = id_of("other")


class _Store(DirectoryStore):
    """A directory that has ``faults`` for all objects whose names start with ``victim``."""

    victim: str | tuple[str, ...] = ()
    faults: tuple[str, ...] = ()

    def get(self, name: str, *, bytes_max: int) -> bytes:
        faults = self.faults if name.startswith(self.victim) else ()
        if "404" in faults:
            raise ObjectMissing(name)
        if "503" in faults:
            raise StoreUnavailable("503")
        return super().get(name, bytes_max=bytes_max)[: 30 if "truncated" in faults else None]

    def names(self, folder: str) -> Iterator[StoredObject]:
        hidden = self.victim if "unlisted" in self.faults else ()
        return (found for found in super().names(folder) if not found.name.startswith(hidden))


def _open(path: Path) -> SnapshotLibrary:
    return SnapshotLibrary(_Store(path, writer=_ID))


def _upload(library: SnapshotLibrary, segments: list[int]) -> None:
    for file in missing_files(library.store, manifest("t", segments)):
        send_file(library.store, file, pieces("t", file), pace=lambda size: None)


def _make(library: SnapshotLibrary, name: str, segments: list[int]) -> str:
    """Make a snapshot and return the key of its head."""
    _upload(library, segments)
    library.write(
        SnapshotContents(tables=(), shards=(manifest("t", segments),)),
        snapshot_id=id_of(name),
        attempt=_ID,
        describe=lambda key, size: head(name, key, size),
        check=lambda: None,
    )
    library.write_index()
    return head_key(name, id_of(name))


def _clean(library: SnapshotLibrary) -> CleanupResult:
    claim = Claim(library.store, "cleaning", id=_ID, clock=SystemClock())
    try:
        return clean(library, claim)
    finally:
        claim.release()


def _files(path: Path) -> dict[str, bytes]:
    return {str(one.relative_to(path)): one.read_bytes() for one in path.rglob("*") if one.is_file()}


def test_files_of_others_and_nested_repositories_stay(tmp_path: Path) -> None:
    for name in (
        "index",
        "data/customers.csv",
        "data/export.tmp-1",
        f"data/{id_of('t')}/0/notes.txt",
        f"data/{_ID}/0/00000001-00000002-00000003/columns-8-00000001",
        f"data/{_ID}/0/tombstones/tombstones-1-9-00000001",
        "contents/list.txt",
        f"contents/{_ID}-{_ID}",
        "snapshots/monday.png",
        "snapshots/draft.tmp-1",
        "claims/insurance.pdf",
        "damaged/parcel.jpg",
        "dropped/calls.csv",
        f"verified/snapshot-{_ID}",
    ):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(b"not ours")
        os.utime(tmp_path / name, (0, 0))
    for folder in ("data", f"data/{_ID}", "contents", "snapshots", "claims"):
        _make(_open(tmp_path / folder), "inner", [7])
    foreign, library = _files(tmp_path), _open(tmp_path)
    key = _make(library, "monday", [1, 2])
    assert library.head_keys() == [key]
    library.drop([key])
    assert not _clean(library).skip_reason
    assert _files(tmp_path) == foreign


@pytest.mark.parametrize("linked", ["data", f"data/{id_of('t')}"])
def test_nothing_is_deleted_through_a_symbolic_link(tmp_path: Path, linked: str) -> None:
    _make(_open(tmp_path / "other"), "theirs", [1, 2])
    before, link = _files(tmp_path / "other"), tmp_path / "ours" / linked
    link.parent.mkdir(parents=True)
    link.symlink_to(tmp_path / "other" / linked)
    library = _open(tmp_path / "ours")
    library.drop([_make(library, "monday", [1])])
    assert not _clean(library).skip_reason
    assert _files(tmp_path / "other") == before


_HEAD, _CONTENTS = "snapshots/tuesday", f"contents/{id_of('tuesday')}"


@pytest.mark.parametrize("victim", [_HEAD, _CONTENTS, "index", (_HEAD, _CONTENTS)])
@pytest.mark.parametrize("faults", [("404",), ("503",), ("truncated",), ("unlisted",), ("unlisted", "404")])
def test_wrong_replies_cost_no_snapshot_its_files_and_the_cleanup_stays_due(
    tmp_path: Path, victim: str | tuple[str, ...], faults: tuple[str, ...]
) -> None:
    _make(_open(tmp_path / "expected"), "tuesday", [2, 3])
    expected, store = _files(tmp_path / "expected"), _Store(tmp_path / "r", writer=_ID)
    library = SnapshotLibrary(store)
    monday = _make(library, "monday", [1, 2])
    _make(library, "tuesday", [2, 3])
    store.victim, store.faults = victim, faults
    try:
        library.drop([monday])
        _clean(library)
    except StoreUnavailable:
        assert "503" in faults
    store.faults = ()
    if monday in library.head_keys():
        assert (victim, faults) == ("index", ("503",))  # The drop itself has failed.
        library.drop([monday])
    if is_cleanup_due(library):
        assert not _clean(library).skip_reason
    assert _files(tmp_path / "r") == expected


def test_a_lost_head_postpones_the_cleanup_until_its_snapshot_is_dropped(tmp_path: Path) -> None:
    library = _open(tmp_path)
    key = _make(library, "monday", [1])
    (tmp_path / key).unlink()
    before = _files(tmp_path)
    assert "[monday] was not dropped" in _clean(library).skip_reason
    assert _files(tmp_path) == before
    library.drop([key])
    assert not _clean(library).skip_reason
    assert list(_files(tmp_path)) == ["index"]


def test_a_drop_that_puts_another_dropped_key_back_into_the_index_leaves_no_doubt(tmp_path: Path) -> None:
    """One node drops a snapshot and cleans up between another node's reading and writing of the index."""
    first = _open(tmp_path)
    monday, tuesday = _make(first, "monday", [1]), _make(first, "tuesday", [2])

    class Overtaken(_Store):
        def put(self, name: str, pieces: Iterable[bytes], size: int) -> None:
            if name == "index":
                first.drop([monday])
                assert not _clean(first).skip_reason
            super().put(name, pieces, size)

    SnapshotLibrary(Overtaken(tmp_path, writer=_ID)).drop([tuesday])
    assert first.indexed_keys() == [monday]
    assert not _clean(first).skip_reason
    assert (list(_files(tmp_path)), first.indexed_keys()) == (["index"], [])


def test_a_stale_listing_does_not_put_a_dropped_snapshot_back_into_the_index(tmp_path: Path) -> None:
    library = _open(tmp_path)
    key = _make(library, "monday", [1])
    library.drop([key])
    _clean(library)
    with mock.patch.object(library, "head_keys", return_value=[key]):
        library.write_index()
        assert "was not dropped" in _clean(library).skip_reason
    assert not _clean(library).skip_reason


def test_a_snapshot_is_dropped_from_a_full_repository(tmp_path: Path) -> None:
    key = _make(_open(tmp_path), "monday", [1])
    room = sum(map(len, _files(tmp_path).values()))

    class Full(_Store):
        def put(self, name: str, pieces: Iterable[bytes], size: int) -> None:
            if sum(map(len, _files(tmp_path).values())) + size > room:
                raise RepositoryFailed("No space left on device")
            super().put(name, pieces, size)

    library = SnapshotLibrary(Full(tmp_path, writer=_ID))
    library.drop([key])
    assert not _clean(library).skip_reason
    assert list(_files(tmp_path)) == ["index"]


def test_the_leftovers_of_failed_snapshots_and_of_earlier_versions_are_removed(tmp_path: Path) -> None:
    library = _open(tmp_path)
    _make(library, "kept", [1])
    expected = _files(tmp_path)
    key = _make(library, "old", [1, 2])
    (tmp_path / key).rename(tmp_path / f"{key}.tmp-{_ID}-0")
    library.write_index(removed=[id_of("old")])  # Earlier versions drop a snapshot without a mark.
    _upload(library, [3])
    orphan = missing_files(library.store, manifest("t", [4]))[0].object
    library.store.put(f"{orphan}.tmp-{_ID}-5", [b"half"], 4)
    library.mark_damaged(orphan)
    assert not _clean(library).skip_reason
    assert _files(tmp_path) == expected
