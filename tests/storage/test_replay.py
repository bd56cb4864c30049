"""Tests the replay of a translog that fills many buffers, whose segments are built on a background thread."""

from __future__ import annotations

import errno
import random
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from cratepy.errors import ShardFailed
from cratepy.storage.maintenance import segment_files
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from cratepy.storage.translog.replay import Replay
from tests import effort
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.shards import delete, insert, open_shard, scanned, table


@pytest.fixture(autouse=True)
def restless() -> Iterator[None]:
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(before)


def written(directory: Path, *, seed: int, count: int = 120) -> dict[str, tuple[int, str]]:
    """Write a random mix of inserts, updates and deletes to the translog only, and return the expected rows."""
    chance = random.Random(seed)
    shard = open_shard(directory)
    rows: dict[str, tuple[int, str]] = {}
    for number in range(count):
        if rows and chance.random() < 0.3:
            gone = chance.sample(sorted(rows), min(len(rows), chance.randint(1, 5)))
            shard.write(delete(*gone))
            for row_id in gone:
                # Rows are ordered by their last write.
                del rows[row_id]
            continue
        size = chance.choice((1, 1, 3, 700))
        some = {f"k{chance.randrange(3_000)}": (number, "x" * chance.randint(0, 20)) for _ in range(size)}
        shard.write(insert(some, kind="index"))
        for row_id, row in some.items():
            rows.pop(row_id, None)
            rows[row_id] = row
    shard.sync()
    assert shard.stats().segments == ()
    shard.close()
    return rows


def opened(directory: Path) -> Shard:
    return open_shard(directory, create=False)


@pytest.mark.parametrize("seed", effort.seeds(short=4, long=8))
def test_rows_replaced_or_deleted_during_a_background_refresh_stay_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rows = written(tmp_path / "s", seed=seed)
    monkeypatch.setattr(limits, "SHARD_BUFFER_BYTES_MAX", 20_000)
    shard = opened(tmp_path / "s")
    assert len(shard.stats().segments) > 5
    assert shard.stats().translog_operations == 0
    expected = [(row_id, *row) for row_id, row in rows.items()]
    assert scanned(shard) == expected
    ids = [f"k{number}" for number in range(3_000)]
    assert shard.get(ids, ["c1", "c2"]) == [rows.get(row_id) for row_id in ids]
    shard.close()
    assert scanned(opened(tmp_path / "s")) == expected


def failing(monkeypatch: pytest.MonkeyPatch, number: int, times: int) -> None:
    """Make ``times`` segment writes after the first fail with errno ``number``."""
    real, calls = segment_files.write_buffer, iter(range(1_000))

    def write_buffer(*arguments: Any, **named: Any) -> Any:
        if 1 <= next(calls) <= times:
            raise OSError(number, "as was asked")
        return real(*arguments, **named)

    monkeypatch.setattr(segment_files, "write_buffer", write_buffer)


def test_an_error_in_the_background_refresh_fails_the_opening(tmp_path: Path) -> None:
    rows = written(tmp_path / "s", seed=1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "SHARD_BUFFER_BYTES_MAX", 20_000)
        failing(patch, errno.EIO, 1)
        with pytest.raises(ShardFailed, match="as was asked"):
            opened(tmp_path / "s")
    assert scanned(opened(tmp_path / "s")) == [(row_id, *row) for row_id, row in rows.items()]


def test_a_full_disk_in_the_background_refresh_does_not_prevent_opening(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = written(tmp_path / "s", seed=2)
    monkeypatch.setattr(limits, "SHARD_BUFFER_BYTES_MAX", 20_000)
    failing(monkeypatch, errno.ENOSPC, 1_000)
    shard = opened(tmp_path / "s")
    assert shard.is_maintenance_deferred
    ids = sorted(rows)
    assert shard.get(ids, ["c1", "c2"]) == [rows[row_id] for row_id in ids]
    monkeypatch.undo()
    assert shard.build_segment()
    assert scanned(shard) == [(row_id, *row) for row_id, row in rows.items()]


@pytest.mark.parametrize("copies", [1, 4])
def test_replays_share_the_buffer_memory_of_a_small_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, copies: int
) -> None:
    definition = table()

    def open_copy(store: ShardStore, number: int) -> Shard:
        return store.open_shard(definition, number, "copy-1", primary_term=1, create=True)

    with closing(ShardStore(tmp_path, clock=FakeClock())) as store:
        for number in range(copies):
            shard = open_copy(store, number)
            for batch in range(120):
                shard.write(insert({f"k{batch}-{row}": (row, f"{batch:5}{row:5}" * 1_000) for row in range(10)}))
            assert shard.stats().segments == ()

    # The replays start together, and none of them ends before the others have read their translogs.
    together, real = threading.Barrier(copies, timeout=60), Replay.operations

    def operations(replay: Replay, ends: Any) -> Iterator[Any]:
        together.wait()
        yield from real(replay, ends)
        together.wait()

    monkeypatch.setattr(Replay, "operations", operations)
    store = ShardStore(tmp_path, clock=FakeClock(), memory_bytes=64 * limits.MIB)
    with closing(store), ThreadPoolExecutor(copies) as threads:
        for shard in threads.map(partial(open_copy, store), range(copies)):
            # A sixteenth of the memory holds about 400 of these rows.
            assert max(segment.rows for segment in shard.stats().segments) <= 430 // copies + 10
            assert len(scanned(shard)) == 1_200
