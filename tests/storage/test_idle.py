"""Tests idle shard copies: what they release, what wakes them, and that nothing is lost on the way."""

from __future__ import annotations

import errno
import gc
from pathlib import Path
from unittest import mock

import msgspec
import psutil
import pytest

from cratepy.errors import DiskFull, ShardFailed
from cratepy.storage import recovery
from cratepy.storage.io.filesystem import RealFileSystem
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.shards import delete, insert, scanned, table


def _open_idle(path: Path) -> tuple[ShardStore, Shard]:
    store = ShardStore(path, clock=FakeClock())
    shard = store.open_shard(table(), 0, "a", primary_term=1, create=True)
    shard.write(insert({f"k{n}": (n, "x") for n in range(20)}))
    shard.build_segment()
    shard.write(delete("k0"))
    assert not shard.make_idle(), "its translog has operations"
    shard.flush()
    assert len(scanned(shard)) == 19
    before = shard.stats()
    assert shard.make_idle()
    assert shard.stats() == before
    return store, shard


def _files_in_use(path: Path) -> list[str]:
    gc.collect()
    process = psutil.Process()
    return [file.path for file in (*process.open_files(), *process.memory_maps()) if file.path.startswith(str(path))]


def test_an_idle_copy_holds_no_file_and_housekeeping_leaves_it_idle(tmp_path: Path) -> None:
    store, shard = _open_idle(tmp_path)
    assert (shard.row_count(), shard.build_segment(), shard.scrub() > 0) == (19, False, True)
    shard.flush()
    shard.metrics()
    shard.replication.pin_files()
    shard.replication.unpin_files()
    shard.update_definition(msgspec.structs.replace(table(), version=2))
    assert (_files_in_use(tmp_path), store.active_shards(), store.cached_bytes) == ([], [], 0)
    assert len(scanned(shard)) == 19
    assert _files_in_use(tmp_path)
    assert store.active_shards() == [shard]
    store.close()


def test_a_write_to_an_idle_copy_sees_its_rows_and_survives_a_restart(tmp_path: Path) -> None:
    store, shard = _open_idle(tmp_path)
    assert [row for row, _ in shard.write(insert({"k0": (0, "new"), "k1": (1, "new")})).failures] == [1]
    store.close()
    shard = ShardStore(tmp_path, clock=FakeClock()).open_shard(table(), 0, "a", primary_term=1, create=False)
    assert shard.get(["k0", "k1"], ["c2"]) == [("new",), ("x",)]
    shard.close()


def test_damage_to_an_idle_copy_fails_it_when_it_wakes(tmp_path: Path) -> None:
    store, shard = _open_idle(tmp_path)
    next(tmp_path.rglob("ids")).write_bytes(b"")
    with pytest.raises(ShardFailed, match="damaged"):
        shard.get(["k1"], ["c1"])
    assert store.active_shards() == [shard], "the failure has to be reported"
    store.close()


@pytest.mark.parametrize(("call", "number"), [("map", errno.ENOMEM), ("map", errno.EMFILE), ("append", errno.EMFILE)])
def test_a_copy_that_cannot_wake_refuses_the_write_and_stays_healthy(tmp_path: Path, call: str, number: int) -> None:
    store, shard = _open_idle(tmp_path)
    with mock.patch.object(RealFileSystem, call, side_effect=OSError(number, "no more")), pytest.raises(DiskFull):
        shard.write(insert({"a": (1, "x")}))
    assert not shard.write(insert({"a": (1, "x")})).failures
    store.close()


def test_an_idle_copy_that_is_to_be_compacted_needs_attention(tmp_path: Path) -> None:
    store, shard = _open_idle(tmp_path)
    shard.update_definition(table(settings={"blocks.write": True, "merge.compact_read_only": True}))
    assert store.active_shards() == [shard]
    shard.wake()
    assert not shard.make_idle()
    store.close()


def test_copies_open_idle_on_a_crowded_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ACTIVE_SHARDS_SOFT_MAX", 2)
    store = ShardStore(tmp_path, clock=FakeClock())
    opened = [store.open_shard(table(), number, "a", primary_term=1, create=True) for number in range(4)]
    assert [shard.is_idle for shard in opened] == [False, False, True, True]
    store.close()


def test_optimize_wakes_an_idle_copy_only_if_it_may_have_something_to_merge(tmp_path: Path) -> None:
    store, shard = _open_idle(tmp_path)

    def is_woken(**options: int) -> bool:
        assert shard.is_idle
        with mock.patch.object(recovery, "open_segments", wraps=recovery.open_segments) as open_segments:
            shard.optimize(**options)
        return open_segments.called

    assert is_woken(), "its segment is not packed yet"
    assert not is_woken()
    assert is_woken(max_num_segments=1)
    shard.update_definition(table(version=2, settings={"codec": "best_compression"}))
    assert is_woken()
    assert len(scanned(shard)) == 19
    store.close()
