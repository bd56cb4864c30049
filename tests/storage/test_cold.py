"""Tests cold shard copies on a store that is slow, refuses requests, omits names and damages bytes."""

from __future__ import annotations

import contextlib
import hashlib
import shutil
import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path

import pytest
from google_crc32c import value as crc32c
from msgspec.structs import replace

from cratepy.errors import ColdUnavailable, DiskFull, RepositoryFailed, StaleRouting, StoreUnavailable
from cratepy.model.catalog.cold_tier import ColdTier
from cratepy.model.catalog.schema import TableDefinition
from cratepy.runtime.clock import SystemClock
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.cold.cache import DiskCache
from cratepy.storage.cold.reader import ColdFile, ColdReader
from cratepy.storage.io.filesystem import RealFileSystem
from cratepy.storage.manifest import Manifest, encode_payload
from cratepy.storage.repository import cold_files
from cratepy.storage.repository.claims import Claim
from cratepy.storage.repository.cleaning import clean
from cratepy.storage.repository.directories import DirectoryStore
from cratepy.storage.repository.layout import DROPPED, MARK, SnapshotContents, SnapshotLibrary, head_key, note_name
from cratepy.storage.repository.object_store import ObjectMissing, StoredObject
from cratepy.storage.repository.transfer import FileReader, shard_files
from cratepy.storage.shard import Shard
from tests.archives import unpack
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.repository.manifests import head, id_of, manifest, pieces
from tests.storage.shards import delete, insert, open_shard, scanned, table
from tests.storage.text.texts import found, fulltext, match

COLD_ID = id_of("cold")
ROWS = 3000


class FaultyStore(DirectoryStore):
    """A directory that counts its range requests, and has the faults that a test sets."""

    def __init__(self, path: Path) -> None:
        super().__init__(path, writer=id_of("writer"))
        self.path, self.ranges = path, list[tuple[str, int]]()
        self.is_refusing, self.damaged_reads, self.damaged_writes, self.unlisted = False, 0, 0, "nothing"
        self.is_answering = threading.Event()
        self.is_answering.set()

    def read_range(self, name: str, start: int, size: int) -> bytes:
        self.ranges.append((name, size))
        assert self.is_answering.wait(10)
        if self.is_refusing:
            raise StoreUnavailable("503")
        self.damaged_reads -= 1
        try:
            data = super().read_range(name, start, size)
        except ObjectMissing:
            raise StoreUnavailable("404") from None
        return _damage(data) if self.damaged_reads >= 0 else data

    def put(self, name: str, pieces: Iterable[bytes], size: int) -> None:
        self.damaged_writes -= 1
        data = b"".join(pieces)
        super().put(name, [_damage(data) if self.damaged_writes >= 0 else data], size)

    def names(self, folder: str) -> Iterator[StoredObject]:
        return (found for found in super().names(folder) if not found.name.startswith(self.unlisted))

    def list_files(self, pattern: str = "*") -> list[Path]:
        return sorted(path for path in (self.path / "cold").rglob(pattern) if path.is_file())


def _damage(data: bytes) -> bytes:
    return bytes(byte ^ 1 for byte in data)


class ColdShard:
    """An uploaded shard, the rows that it had, and the means to open cold copies of it."""

    def __init__(self, path: Path, definition: TableDefinition | None = None) -> None:
        self._definition = definition or table()
        self.store, self.cache_path, self._path = FaultyStore(path / "store"), path / "cache", path
        self._copies: list[Shard] = []
        local = open_shard(path / "local", definition=self._definition)
        local.write(insert({str(n): (n, hashlib.sha256(b"%d" % n).hexdigest()) for n in range(ROWS)}))
        local.write(delete("5", "6"))
        local.compact()
        self.rows = scanned(local)
        self.manifest = cold_files.to_cold_manifest(local.replication.pin_files(), COLD_ID)
        for file in shard_files(self.manifest):
            read = partial(local.replication.file_chunks, file.name, 2**20)
            cold_files.upload_file(self.store, file, read, may_exist=False, pace=lambda _: None)
        local.close()

    def open(self, *, cache_bytes: int = 2**30) -> Shard:
        """Open a new copy as a node does that has just started."""
        self.reader = ColdReader(DiskCache(RealFileSystem(), self.cache_path), has_threads=True)
        self.reader.cache.configured_bytes = cache_bytes
        self.reader.read_range = lambda _repository, *place: self.store.read_range(*place)
        self.directory = self._path / f"copy-{len(self._copies)}"
        manifests = (encode_payload(self.manifest),)
        tier = ColdTier(repository="r", id=COLD_ID, holder=COLD_ID, phase="cold", manifests=manifests)
        copy = Shard(
            replace(self._definition, cold=tier),
            0,
            "copy-1",
            directory=self.directory,
            files=RealFileSystem(),
            clock=FakeClock(),
            cache=ColumnCache(),
            primary_term=2,
            create=True,
            cold_reader=self.reader,
        )
        self._copies.append(copy)
        return copy

    def read_file(self, file: ColdFile) -> Iterator[bytes]:
        reader = FileReader(self.store, file.object_name, size=file.size, checksum=file.checksum, is_needed=True)
        while not reader.is_done:
            yield reader.read()

    def close(self) -> None:
        for copy in self._copies:
            copy.close()


@pytest.fixture
def cold(tmp_path: Path) -> Iterator[ColdShard]:
    cold = ColdShard(tmp_path)
    yield cold
    cold.close()


# --- reading ---


def test_a_scan_fetches_only_its_columns_and_only_once(cold: ColdShard) -> None:
    copy = cold.open()
    assert cold.store.ranges == []
    assert scanned(copy, ["c1"]) == [row[1:2] for row in cold.rows]
    stored = sum(path.stat().st_size for path in cold.store.list_files())
    assert len(cold.store.ranges) == cold.reader.counts.requests <= 3
    assert sum(size for _, size in cold.store.ranges) == cold.reader.counts.fetched_bytes < stored / 5
    assert scanned(copy) == cold.rows
    assert copy.get(["7", "5"], ["c1"]) == [(7,), None]
    assert cold.reader.counts.fetched_bytes <= stored

    cold.store.is_refusing = True
    assert scanned(cold.open()) == cold.rows
    assert cold.reader.counts.requests == 0


def test_concurrent_scans_share_their_requests(cold: ColdShard) -> None:
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(scanned, [cold.open()] * 4)) == [cold.rows] * 4
    assert cold.reader.counts.fetched_bytes < 2 * sum(path.stat().st_size for path in cold.store.list_files())


@pytest.mark.parametrize("cache_bytes", [0, 20_000])
def test_a_cache_that_is_too_small_only_costs_requests(cold: ColdShard, cache_bytes: int) -> None:
    copy = cold.open(cache_bytes=cache_bytes)
    assert scanned(copy) == cold.rows
    assert copy.get(["7"], ["c1"]) == [(7,)]
    assert sum(path.stat().st_size for path in cold.cache_path.rglob("*") if path.is_file()) <= cache_bytes


def test_a_disk_above_its_watermarks_gets_no_file_and_a_scan_still_reads_ahead(cold: ColdShard) -> None:
    copy = cold.open()
    cold.reader.cache.list_watermarks = lambda disk_bytes: [disk_bytes]
    assert scanned(copy, ["c1"]) == [row[1:2] for row in cold.rows]
    assert cold.reader.counts.requests <= 3
    assert (scanned(copy), copy.get(["7"], ["c1"])) == (cold.rows, [(7,)])
    assert not cold.cache_path.exists()


def test_concurrent_lookups_fetch_an_index_once_and_let_it_go_when_it_is_evicted(cold: ColdShard) -> None:
    copies = [cold.open()] * 4

    def count_fetches() -> int:
        return sum("/ids-" in name for name, _ in cold.store.ranges)

    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(lambda copy: copy.get(["7"], ["c1"]), copies)) == [[(7,)]] * 4
    assert count_fetches() == 1
    cold.reader.cache.keep_only(tuple)
    assert copies[0].get(["7"], ["c1"]) == [(7,)]
    assert count_fetches() == 2


@pytest.mark.parametrize("cache_bytes", [0, 2**30])
def test_a_search_survives_the_eviction_of_its_index(tmp_path: Path, cache_bytes: int) -> None:
    with contextlib.closing(ColdShard(tmp_path, fulltext())) as cold:
        copy = cold.open(cache_bytes=cache_bytes)
        query = match(" ".join(hashlib.sha256(row).hexdigest() for row in (b"5", b"7")))
        for _ in range(2):
            assert found(copy, query) == found(copy, query, limit=5) == ["7"]
            assert [path.is_symlink() for path in cold.directory.glob("view/*/*.idx")] == [not cache_bytes]
            cold.reader.cache.keep_only(tuple)
            assert not list(cold.directory.glob("view/*/*.idx"))


def test_a_text_index_leaves_a_disk_that_fills_and_stays_in_memory_while_it_is_searched(tmp_path: Path) -> None:
    with contextlib.closing(ColdShard(tmp_path, fulltext())) as cold:
        copy, query = cold.open(), match(hashlib.sha256(b"7").hexdigest())
        cache = cold.reader.cache
        assert found(copy, query) == ["7"]
        cache.list_watermarks = lambda disk_bytes: [disk_bytes]
        cache.sweep()
        assert not list(cold.directory.glob("view/*/*.idx"))
        for _ in range(limits.COLD_IDLE_SWEEPS + 2):
            assert found(copy, query) == ["7"]
            cache.sweep()
        assert sum(".idx" in name for name, _ in cold.store.ranges) == 2
        assert not [path for path in cold.cache_path.rglob("*") if path.is_file()]
        assert [path.is_symlink() for path in cold.directory.glob("view/*/*.idx")] == [True]
        for _ in range(limits.COLD_IDLE_SWEEPS + 1):
            cache.sweep()
        assert (cache.memory_bytes, list(cold.directory.glob("view/*/*.idx"))) == (0, [])


@pytest.mark.parametrize("fails", [False, True])
def test_a_thread_that_waits_for_another_to_open_a_file_fails_only_with_it(
    tmp_path: Path, fails: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "COLD_SILENCE_S", 0.0)
    reader = ColdReader(DiskCache(RealFileSystem(), tmp_path), has_threads=True)
    file = ColdFile(repository="r", object_name="x", size=1, checksum=crc32c(b"x"), cache_key=("a", "index"))
    reader.cache.load()
    reader.cache.put(file.cache_key, b"x")
    is_waiting = threading.Event()
    reader.while_waiting = lambda: contextlib.nullcontext(is_waiting.set())
    with ThreadPoolExecutor(1) as threads:
        others = []

        def use_slowly(_copy: object) -> None:
            others.append(threads.submit(reader.map, file))
            assert is_waiting.wait(10)
            wait(others, 0.05)
            if fails:
                raise ColdUnavailable("the first has failed")

        with contextlib.suppress(ColdUnavailable):
            reader.use_file(file, use_slowly)
        if fails:
            with pytest.raises(ColdUnavailable, match="the first has failed"):
                others[0].result()
        else:
            assert others[0].result().to_pybytes() == b"x"


@pytest.mark.parametrize("is_open", [False, True])
@pytest.mark.parametrize("fault", ["refusal", "damage", "silence", "loss"])
def test_a_fault_fails_the_read_and_not_the_copy(
    cold: ColdShard, fault: str, is_open: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, copy = cold.store, cold.open()
    if is_open:
        scanned(copy, ["c1"])
    store.is_refusing, store.damaged_reads = fault == "refusal", 1000 * (fault == "damage")
    if fault == "silence":
        monkeypatch.setattr(limits, "COLD_SILENCE_S", 0.02)
        monkeypatch.setattr(limits, "COLD_STALLED_WAIT_S", 0.02)
        store.is_answering.clear()
    (store.path / "cold").rename(moved := store.path / ("away" if fault == "loss" else "cold"))
    for read in (partial(scanned, copy), partial(copy.get, ["7"], ["c2"])):
        with pytest.raises(ColdUnavailable, match="try again later"):
            read()
    monkeypatch.undo()
    moved.rename(store.path / "cold")
    store.is_refusing, store.damaged_reads = False, 0
    store.is_answering.set()
    assert scanned(copy) == cold.rows


def test_nothing_is_read_ahead_during_an_outage(cold: ColdShard) -> None:
    copy, listed = cold.open(), list[bool]()

    def scan() -> None:
        with cold.reader.reading_ahead(lambda: listed.append(cold.store.is_refusing) or []):
            scanned(copy)

    cold.store.is_refusing = True
    for _ in range(3):
        with pytest.raises(ColdUnavailable):
            scan()
    assert listed == [True]
    cold.store.is_refusing = False
    scan()
    assert False in listed


def test_bytes_that_are_damaged_on_the_way_or_in_the_cache_are_fetched_again(cold: ColdShard) -> None:
    copy = cold.open()
    for sources in (["c1"], ["c2"]):
        cold.store.damaged_reads = 1
        scanned(copy, sources)
    assert (scanned(copy), copy.get(["7"], ["c1"])) == (cold.rows, [(7,)])
    copy.close()
    for number, path in enumerate(sorted(path for path in cold.cache_path.rglob("*") if path.is_file())):
        path.write_bytes(_damage(path.read_bytes()) if number % 2 else b"")
    copy = cold.open()
    assert (scanned(copy), copy.get(["7"], ["c1"])) == (cold.rows, [(7,)])


# --- moving ---


def test_an_upload_counts_only_when_it_was_read_back_intact(tmp_path: Path) -> None:
    store, (file, *_) = FaultyStore(tmp_path), shard_files(replace(manifest("t", [1]), cold_id=COLD_ID))
    upload = partial(cold_files.upload_file, store, file, partial(pieces, "t", file), pace=lambda _: None)
    store.damaged_writes = limits.COLD_READ_ATTEMPTS + 1
    with pytest.raises(StoreUnavailable, match="intact"):
        upload(may_exist=False)
    upload(may_exist=True)
    assert [path.read_bytes() for path in store.list_files()] == pieces("t", file)


def test_a_failed_download_leaves_the_copy_cold_and_the_next_completes_it(cold: ColdShard) -> None:
    copy, (path,) = cold.open(), cold.store.list_files("ids-*")
    path.write_bytes(_damage(path.read_bytes()))
    with pytest.raises(RepositoryFailed):
        copy.download(cold.read_file)
    assert copy.cold is not None
    path.write_bytes(_damage(path.read_bytes()))
    copy.download(cold.read_file)
    cold.store.is_refusing = True
    assert scanned(copy) == cold.rows
    copy.close()
    local = open_shard(cold.directory, create=False, primary_term=2)
    local.verify()
    local.write(delete("7", primary_term=2))
    assert local.get(["7", "8"], ["c1"]) == [None, (8,)]
    local.close()


def test_reading_the_files_of_a_deleted_copy_is_no_fault(tmp_path: Path) -> None:
    local = open_shard(tmp_path / "local")
    local.write(insert({"1": (1, "a")}))
    local.compact()
    file, *_ = shard_files(local.replication.pin_files())
    local.close()
    shutil.rmtree(tmp_path / "local")
    with pytest.raises(StaleRouting):
        list(local.replication.file_chunks(file.name, 2**20))


def test_segments_that_were_opened_cold_need_no_repository_after_a_download(cold: ColdShard) -> None:
    copy = cold.open()
    blocks, (segment,) = copy.blocks(), copy.segments()
    copy.download(cold.read_file)
    cold.store.is_refusing = True
    assert sum(block.batch(["c1", "c2"]).num_rows for block in blocks) == len(cold.rows)
    assert segment.id_file is not None
    assert not segment.id_file.find(0)


def test_a_download_that_cannot_fit_does_not_fill_the_disk(cold: ColdShard, monkeypatch: pytest.MonkeyPatch) -> None:
    copy, size = cold.open(), sum(file.entry.size for file in shard_files(cold.manifest))
    monkeypatch.setattr(RealFileSystem, "space", lambda _files, _path: (size - 1, 2**40))
    with pytest.raises(DiskFull, match="more free bytes"):
        copy.download(cold.read_file)
    assert not list(cold.directory.rglob("columns"))
    assert scanned(copy) == cold.rows
    monkeypatch.undo()
    copy.download(cold.read_file)
    assert copy.cold is None


# --- deleting ---


def _upload(store: FaultyStore, cold_id: str) -> Manifest:
    uploaded = cold_files.to_cold_manifest(manifest("t", [1]), cold_id)
    for file in shard_files(uploaded):
        cold_files.upload_file(store, file, partial(pieces, "t", file), may_exist=False, pace=lambda _: None)
    return uploaded


def _take_snapshot(store: FaultyStore, shard: Manifest) -> str:
    library = SnapshotLibrary(store)
    contents, describe = SnapshotContents(tables=(), shards=(shard,)), partial(head, "s")
    library.write(contents, snapshot_id=id_of("s"), attempt=id_of("attempt"), describe=describe, check=lambda: None)
    library.write_index()
    return head_key("s", id_of("s"))


def _clean(store: FaultyStore) -> None:
    claim = Claim(store, "cleaning", id=id_of("cleaner"), clock=SystemClock())
    try:
        assert not clean(SnapshotLibrary(store), claim).is_in_doubt or store.unlisted != "nothing"
    except RepositoryFailed:
        assert store.unlisted != "nothing"
    finally:
        claim.release()


def test_a_cleanup_deletes_only_what_its_owner_has_released(tmp_path: Path) -> None:
    store = FaultyStore(tmp_path)
    _upload(store, id_of("of another cluster"))
    store.put(f"cold/{COLD_ID}/0/notes.txt", [b"x"], 1)
    others = store.list_files()
    _upload(store, COLD_ID)
    _clean(store)
    assert len(store.list_files()) == len(others) + 3
    cold_files.release(store, COLD_ID, COLD_ID)
    _clean(store)
    assert store.list_files() == others


def test_a_release_that_is_repeated_after_the_cleanup_is_removed(tmp_path: Path) -> None:
    store, holder = FaultyStore(tmp_path), id_of("restored")
    _upload(store, COLD_ID)
    cold_files.release(store, COLD_ID, holder)
    _clean(store)
    assert len(list(store.names("released"))) == 1  # The hold may still arrive.
    cold_files.add_holder(store, COLD_ID, holder)
    for releasing in (COLD_ID, holder):
        cold_files.release(store, COLD_ID, releasing)
        _clean(store)
        assert (store.list_files(), list(store.names("released"))) == ([], [])


def test_a_stored_list_of_files_frees_those_that_listings_omit(tmp_path: Path) -> None:
    unpack(Path(__file__).parents[1] / "processes" / "fixtures" / "nodes_21.tar.gz", tmp_path)
    store = FaultyStore(tmp_path / "node-1" / "repos" / "store")
    (hold,) = (store.path / "holds").glob(f"*/{'?' * 36}")
    assert store.list_files()
    cold_files.release(store, hold.parent.name, hold.name)
    store.unlisted = "cold"
    _clean(store)
    assert store.list_files() == []


def test_a_wrong_reply_is_not_taken_for_the_release_of_a_holder(tmp_path: Path) -> None:
    class ErrorPageStore(FaultyStore):
        def get(self, name: str, *, bytes_max: int) -> bytes:
            is_missing_release = name.startswith("released/") and not (self.path / name).exists()
            return b"<html>" if is_missing_release else super().get(name, bytes_max=bytes_max)

    store = ErrorPageStore(tmp_path)
    _upload(store, COLD_ID)
    files = store.list_files()
    store.put(f"holds/{COLD_ID}/{id_of('restored')}", [MARK], len(MARK))
    cold_files.release(store, COLD_ID, COLD_ID)
    _clean(store)
    assert store.list_files() == files


@pytest.mark.parametrize("unlisted", ["nothing", "holds", "released", "snapshots", "contents", "cold", ""])
def test_no_wrong_listing_frees_the_files_of_a_snapshot_or_of_a_restored_partition(
    tmp_path: Path, unlisted: str
) -> None:
    store, holder = FaultyStore(tmp_path), id_of("restored")
    key = _take_snapshot(store, _upload(store, COLD_ID))
    files = store.list_files()

    def check_that_the_files_stay() -> None:
        store.unlisted = unlisted
        _clean(store)
        store.unlisted = "nothing"
        assert store.list_files() == files

    cold_files.release(store, COLD_ID, COLD_ID)
    check_that_the_files_stay()
    cold_files.hold_from_snapshot(store, COLD_ID, holder, snapshot_key=key)
    store.put(note_name(DROPPED, id_of("s")), [MARK], len(MARK))
    store.delete([key])
    SnapshotLibrary(store).write_index()
    check_that_the_files_stay()

    with pytest.raises(RepositoryFailed, match="not in the repository any more"):
        cold_files.hold_from_snapshot(store, COLD_ID, id_of("too late"), snapshot_key=key)
    for one in (holder, id_of("too late")):
        cold_files.release(store, COLD_ID, one)
    _clean(store)
    assert store.list_files() == []
