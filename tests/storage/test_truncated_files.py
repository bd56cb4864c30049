"""Checks that truncating a mapped file fails its copy with the file's name, instead of killing the process on read."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from cratepy.errors import ShardFailed
from cratepy.storage.io.filesystem import RealFileSystem
from cratepy.storage.segment.segment import COLUMNS, IDS
from cratepy.storage.shard import Shard
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.shards import insert, open_shard

READS: dict[str, Callable[[Shard], object]] = {
    "scan": lambda shard: shard.scan(["c1", "c2"]),
    "get": lambda shard: shard.get(["k1"], ["c1"]),
    "write": lambda shard: shard.write(insert({"k1": (1, "x")})),
    "merge": lambda shard: shard.optimize(1),
}


@pytest.mark.parametrize("file", [COLUMNS, IDS])
@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_a_truncated_file_fails_only_its_own_copy(tmp_path: Path, read: Callable[[Shard], object], file: str) -> None:
    clock = FakeClock()
    shards = [open_shard(tmp_path / name, clock=clock) for name in "ab"]
    for shard in shards:
        for half in range(2):
            shard.write(insert({f"k{i}": (i * 0x1234567, f"{i * i}" * 20) for i in range(half, 3_000, 2)}))
            shard.build_segment()
        assert shard.get(["k1"], ["c1"]) == [(0x1234567,)]
    (cut, *_) = (tmp_path / "a").rglob(file)
    os.truncate(cut, 4_096)
    clock.advance(2 * limits.FILE_SIZES_FRESH_S)
    with pytest.raises(ShardFailed, match=f"{cut} is damaged: of .* bytes 4096 are left"):
        read(shards[0])
    assert str(cut) in (shards[0].failure or "")
    read(shards[1])
    for shard in shards:
        shard.close()


def test_row_count_does_not_touch_any_file(tmp_path: Path) -> None:
    """The event loop counts the rows of up to a thousand copies every second."""

    class Watched(RealFileSystem):
        looks = 0

        def size(self, path: Path) -> int:
            self.looks += 1
            return super().size(path)

    clock, files = FakeClock(), Watched()
    shard = open_shard(tmp_path, clock=clock, files=files)
    shard.write(insert({"k1": (1, "x")}))
    shard.build_segment()
    clock.advance(2 * limits.FILE_SIZES_FRESH_S)
    before = files.looks
    assert shard.row_count() == 1
    assert files.looks == before
    shard.get(["k1"], ["c1"])
    assert files.looks > before
    shard.close()
