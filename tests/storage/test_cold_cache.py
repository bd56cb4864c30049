"""Tests how the cache of cold files shares a small disk with other files, other caches and the watermarks."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import pytest
from google_crc32c import value as crc32c

from cratepy.errors import ColdUnavailable
from cratepy.storage.cold.cache import DiskCache
from cratepy.storage.cold.reader import ColdFile, ColdReader
from cratepy.storage.io.filesystem import RealFileSystem
from tests.named_limits import limits

#: All sizes in these tests are numbers of such blocks.
BLOCK: Final = 4096
DISK: Final = 1000
#: What the watermarks keep free.
LOW, HIGH, FLOOD = 150, 100, 50
#: With this much memory, a file of up to 2 blocks is small, and files may take 8 blocks of it.
MEMORY: Final = 64


class SmallDisk(RealFileSystem):
    """A directory that reports the space of a small disk, and remembers the least that it had free."""

    def __init__(self, path: Path, *, free: int) -> None:
        super().__init__()
        self.path = path
        #: The free blocks if the directory were empty.
        self.free_when_empty = self.least_free = free
        self.watermarks = [LOW, HIGH, FLOOD]

    @property
    def used(self) -> int:
        return sum(path.stat().st_size for path in self.path.rglob("*") if path.is_file()) // BLOCK

    def space(self, path: Path) -> tuple[int, int]:
        free = self.free_when_empty - self.used
        self.least_free = min(self.least_free, free)
        return free * BLOCK, DISK * BLOCK

    def start_cache(self, name: str = "cache") -> DiskCache:
        cache = DiskCache(self, self.path / name, memory_bytes=MEMORY * BLOCK)
        cache.list_watermarks = lambda _disk_bytes: [blocks * BLOCK for blocks in self.watermarks]
        cache.load()
        return cache


def fill(*caches: DiskCache, blocks: int = 30) -> None:
    for number in range(blocks):
        for cache in caches:
            cache.put(("a", f"range-{number}"), bytes(BLOCK))


def open_index(cache: DiskCache, blocks: int) -> int:
    """Map a whole file of this size twice, check its bytes, and return how often it was fetched."""
    data = bytes(range(256)) * (blocks * BLOCK // 256)
    file = ColdFile(repository="r", object_name="x", size=len(data), checksum=crc32c(data), cache_key=("a", "index"))
    reader = ColdReader(cache, has_threads=False)
    reader.read_range = lambda _repository, _name, start, size: data[start : start + size]
    for _ in range(2):
        assert reader.map(file).to_pybytes() == data
    return reader.counts.fetched_bytes // len(data)


@pytest.mark.parametrize(("free", "expected"), [(900, DISK // 10), (LOW + 40, 20), (LOW + 1, 0), (FLOOD - 1, 0)])
def test_the_cache_takes_half_of_the_space_below_the_lowest_watermark(tmp_path: Path, free: int, expected: int) -> None:
    disk = SmallDisk(tmp_path, free=free)
    fill(cache := disk.start_cache(), blocks=expected + 5)
    assert (disk.used, cache.bytes_max // BLOCK, disk.least_free) == (expected, expected, free - expected)


def test_the_caches_of_several_processes_together_stay_below_the_watermarks(tmp_path: Path) -> None:
    disk = SmallDisk(tmp_path, free=LOW + 20)
    caches = [disk.start_cache(name) for name in "abcd"]
    fill(caches[0])
    fill(*caches, blocks=12)
    assert disk.least_free > LOW
    assert all(cache.size_bytes for cache in caches)


@pytest.mark.parametrize("cause", ["other files", "a new setting", "other files during a restart"])
def test_the_cache_gives_its_space_back(tmp_path: Path, cause: str) -> None:
    disk = SmallDisk(tmp_path, free=900)
    fill(cache := disk.start_cache())
    for spare, expected in ((60, 30), (20, 10), (0, 0)):
        if cause == "a new setting":
            disk.watermarks = [FLOOD, 900 - spare]
        else:
            disk.free_when_empty = LOW + spare
        if "restart" in cause:
            cache = disk.start_cache()
        cache.sweep()
        assert disk.used == expected


def test_the_cache_makes_room_before_it_writes(tmp_path: Path) -> None:
    disk = SmallDisk(tmp_path, free=900)
    cache = disk.start_cache()
    cache.configured_bytes = 4 * BLOCK
    fill(cache, blocks=4)
    with cache.list_places(4 * BLOCK)[0](("a", "index"), 4 * BLOCK) as new:
        new.write(bytes(4 * BLOCK))
        cache.put(("a", "late"), bytes(BLOCK))
        assert disk.used == 4
    assert [path.name for path in (tmp_path / "cache" / "a").iterdir()] == [f"index.{4 * BLOCK}"]
    assert disk.least_free == 900 - 4


@pytest.mark.parametrize(
    ("free", "blocks", "fetches", "on_disk", "in_memory"),
    [
        pytest.param(LOW + 40, 30, 1, 30, 0, id="an oversized file"),
        pytest.param(LOW, 8, 1, 0, 8, id="in memory"),
        pytest.param(0, 8, 1, 0, 8, id="in memory beside a full disk"),
        pytest.param(LOW, 50, 2, 0, 0, id="for one use"),
    ],
)
def test_an_index_without_room_in_the_cache_is_read_and_let_go(
    tmp_path: Path, free: int, blocks: int, fetches: int, on_disk: int, in_memory: int
) -> None:
    disk = SmallDisk(tmp_path, free=free)
    cache = disk.start_cache()
    assert (open_index(cache, blocks), disk.used, cache.memory_bytes // BLOCK) == (fetches, on_disk, in_memory)
    for _ in range(limits.COLD_IDLE_SWEEPS + 1):
        cache.sweep()
    assert (disk.used, cache.memory_bytes) == (0, 0)


@pytest.mark.parametrize("free", [FLOOD + 16, FLOOD, 16])
def test_an_index_is_refused_rather_than_blocking_writes_or_filling_the_disk(tmp_path: Path, free: int) -> None:
    disk = SmallDisk(tmp_path, free=free)
    with pytest.raises(ColdUnavailable, match="fit neither into memory nor on the disk"):
        open_index(disk.start_cache(), 9)
    assert disk.least_free == free


def test_a_download_moves_to_memory_when_other_files_take_its_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class FillingDisk(SmallDisk):
        def space(self, path: Path) -> tuple[int, int]:
            if self.used:
                self.free_when_empty = LOW
            return super().space(path)

    monkeypatch.setattr(limits, "COLD_REQUEST_BYTES_MAX", BLOCK)
    disk = FillingDisk(tmp_path, free=900)
    open_index(cache := disk.start_cache(), 8)
    assert (disk.used, cache.file_bytes, cache.memory_bytes, disk.least_free) == (0, 0, 8 * BLOCK, LOW - 1)


def test_ranges_in_memory_are_bounded_and_the_configured_size_bounds_them_too(tmp_path: Path) -> None:
    fill(cache := SmallDisk(tmp_path, free=0).start_cache())
    assert cache.memory_bytes == MEMORY * BLOCK // limits.COLD_RANGES_MEMORY_PARTS
    cache.configured_bytes = 0
    cache.sweep()
    assert cache.memory_bytes == 0
