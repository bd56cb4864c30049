"""Tests that copies and segments are freed at once. A node may run for an hour without a full garbage collection."""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from cratepy.model.cluster.routing import IdGenerator
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.replica.follower import PrimaryHistory
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from cratepy.storage.term_history import TermHistory
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.shards import insert, open_shard, scanned
from tests.storage.simulated_disk import SimulatedDisk
from tests.storage.test_cold import ColdShard
from tests.storage.text.texts import found, fulltext, match


def _use_primary(path: Path) -> None:
    shard, generator = open_shard(path), IdGenerator(FakeClock())
    for _ in range(2):
        ids = generator.take(200)
        shard.write(insert(dict.fromkeys(ids, (1, "x"))))
        shard.build_segment()
        assert shard.get(ids[:1], ["_id", "c1"]) == [(ids[0], 1)]
    shard.compact()
    shard.flush()
    assert len(scanned(shard)) == 400
    assert shard.make_idle()
    shard.close()


def _use_replica(path: Path) -> None:
    primary = open_shard(path / "primary")
    primary.replication.set_global_checkpoint(GlobalCheckpoint(on_wanted=lambda: None))
    replica = open_shard(path / "replica", following=PrimaryHistory(TermHistory((), -1), -1))
    primary.write(insert({"a": (1, "x"), "b": (2, "y")}))
    batch = primary.replication.log_reader(after=-1).read_nowait(10**6)
    replica.replication.replicate(batch, primary_term=1, global_checkpoint=1)
    replica.flush()
    assert len(scanned(replica)) == 2
    primary.close()
    replica.close()


def _use_cold_copy(path: Path) -> None:
    cold = ColdShard(path)
    assert scanned(cold.open()) == cold.rows
    cold.close()
    del cold.reader  # The test's own reader refers back to it.
    cold._copies.clear()


@pytest.mark.parametrize("use", [_use_primary, _use_replica, _use_cold_copy])
def test_a_closed_copy_leaves_no_reference_cycle(tmp_path: Path, use: Callable[[Path], None]) -> None:
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        use(tmp_path)
        gc.collect()
        left = Counter(type(one).__name__ for one in gc.garbage if "cratepy.storage" in repr(type(one)))
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    assert not left


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture(params=["real", "simulated"])
def store(request: pytest.FixtureRequest, tmp_path: Path, clock: FakeClock) -> Iterator[ShardStore]:
    """Yield a store, while the collector is switched off."""
    made = ShardStore(tmp_path, clock=clock, files=None if request.param == "real" else SimulatedDisk())
    gc.disable()
    yield made
    gc.enable()
    made.close()


def _open_with_two_segments(store: ShardStore) -> Shard:
    shard = store.open_shard(fulltext(), 0, "a", primary_term=1, create=True)
    for name in "ab":
        shard.write(insert({f"{name}{n}": (n, f"x {name} {n}") for n in range(200)}))
        shard.flush()
    return shard


def _list_deleted(store: ShardStore) -> set[str]:
    store.release_deleted_files()
    return {Path(path).name for path in store.list_deleted_files().paths}


def test_what_a_late_scan_has_cached_of_merged_segments_is_released(store: ShardStore) -> None:
    shard = _open_with_two_segments(store)
    blocks = shard.blocks()
    shard.optimize(max_num_segments=1)
    assert "columns" in _list_deleted(store)
    assert sum(len(block.column("c2")) for block in blocks) == 400
    del blocks
    assert not _list_deleted(store)


def test_a_pinned_snapshot_is_released_although_nothing_is_written(store: ShardStore, clock: FakeClock) -> None:
    shard = _open_with_two_segments(store)
    shard.pin()
    shard.write(insert({"c": (1, "x")}))
    shard.optimize(max_num_segments=1)
    assert "columns" in _list_deleted(store)
    clock.advance(limits.SNAPSHOT_PIN_S + 1)
    assert not _list_deleted(store)


def test_a_reference_to_a_removed_copy_keeps_no_file(store: ShardStore) -> None:
    shard = _open_with_two_segments(store)
    store.remove_table(shard.table_uuid)
    assert "columns" in _list_deleted(store)
    assert not _list_deleted(store)


def test_the_files_of_a_text_index_count_for_as_long_as_a_search_has_them(store: ShardStore) -> None:
    shard = _open_with_two_segments(store)
    assert len(found(shard, match("x"))) == 400
    view = shard._core.text._view
    shard.optimize(max_num_segments=1)
    assert "text.term" in _list_deleted(store)
    del view
    assert not _list_deleted(store)
