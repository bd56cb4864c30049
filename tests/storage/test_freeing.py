"""Tests that copies and segments are freed at once. A node may run for an hour without a full garbage collection."""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from cratepy.model.cluster.routing import IdGenerator
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.replica.follower import PrimaryHistory
from cratepy.storage.term_history import TermHistory
from tests.fake_clock import FakeClock
from tests.storage.shards import insert, open_shard, scanned
from tests.storage.test_cold import ColdShard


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
