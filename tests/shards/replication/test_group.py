"""Tests that the global checkpoint never passes an in-sync copy, in whatever order updates arrive."""

from __future__ import annotations

import random
import threading
from pathlib import Path

import pytest

from cratepy.shards.replication.group import ReplicationGroup
from cratepy.storage.core.global_checkpoint import NO_REPLICAS
from tests import effort
from tests.storage.shards import insert, open_shard


def _group(path: Path) -> ReplicationGroup:
    return ReplicationGroup(open_shard(path), 1, confirmed=-1, on_wanted=lambda: None)


def _write(group: ReplicationGroup, count: int) -> None:
    for _ in range(count):
        group.shard.write(insert({f"r{group.shard.last_seq_no + 1}": (1, "x")}))
    group.shard.sync()


def _add_waiter(group: ReplicationGroup, seq_no: int) -> list[BaseException | None]:
    results: list[BaseException | None] = []
    group.confirmation.when_reached(seq_no, results.append)
    return results


def test_an_unassigned_copy_is_tracked_until_the_master_removes_it_from_the_in_sync_set(tmp_path: Path) -> None:
    group = _group(tmp_path)
    group.update(["b", "c"], ["b"])
    _write(group, 3)
    results = _add_waiter(group, 2)
    group.update_local_checkpoint("b", 2)
    assert results == []
    assert group.find_lagging_replicas() == ["c"]
    group.update(["b"], ["b"])
    assert results == [None]
    assert group.global_checkpoint == 2


def test_a_refresh_by_itself_gets_lost_copies_marked_stale(tmp_path: Path) -> None:
    """No write may be waiting, if the last one was acknowledged by a primary that was lost together with the copy."""
    behind: list[list[str]] = []

    def strike_off() -> None:
        behind.append(group.find_lagging_replicas())
        group.update([], [])

    group = ReplicationGroup(open_shard(tmp_path), 1, confirmed=-1, on_wanted=strike_off)
    group.update(["b"], [])
    _write(group, 1)
    refresh = threading.Thread(target=group.shard.refresh)
    refresh.start()
    refresh.join()
    assert behind[0] == ["b"]
    assert group.shard.row_count() == 1


def test_a_joining_copy_is_tracked_before_it_is_marked_in_sync(tmp_path: Path) -> None:
    group = _group(tmp_path)
    group.update([], ["b"])
    _write(group, 2)
    assert _add_waiter(group, 1) == [None]  # no replica is tracked yet
    group.update_local_checkpoint("b", 0)
    assert group.start_tracking("b") == 1
    _write(group, 1)
    results = _add_waiter(group, 2)
    assert results == []
    group.update_local_checkpoint("b", 2)
    assert results == [None]
    group.update([], [])  # it left before the master learned of it
    assert group.confirmation.seq_no == NO_REPLICAS


def test_waiters_fail_when_the_primary_is_demoted(tmp_path: Path) -> None:
    group = _group(tmp_path)
    group.update(["b"], ["b"])
    _write(group, 1)
    results = _add_waiter(group, 0)
    gone = ValueError("gone")
    group.end(gone)
    assert results == [gone]
    assert _add_waiter(group, 0) == [gone]


@pytest.mark.parametrize("seed", effort.seeds(short=20, long=60))
def test_the_global_checkpoint_never_passes_an_in_sync_copy(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    group = _group(tmp_path)
    reached = dict.fromkeys("bcd", -1)
    in_sync: set[str] = set()
    waiting: dict[int, list[BaseException | None]] = {}
    for _ in range(200):
        name = chance.choice("bcd")
        match chance.randrange(5):
            case 0:
                _write(group, 1)
                last = group.shard.last_seq_no
                waiting[last] = _add_waiter(group, last)
            case 1 | 2:
                reached[name] = chance.randint(reached[name], group.shard.last_seq_no)
                group.update_local_checkpoint(name, reached[name])
            case 3 if name not in in_sync:
                if reached[name] >= group.start_tracking(name):
                    in_sync.add(name)
                    group.update(in_sync, "bcd")
            case 4 if name in in_sync:
                in_sync.discard(name)
                group.update(in_sync, set("bcd") - {name})
                reached[name] = -1
        for seq_no, results in waiting.items():
            if results and not in_sync.isdisjoint(reached):
                # When the waiter was notified, all copies that were in sync had the operation.
                assert results == [None], seq_no
        if in_sync:
            assert group.global_checkpoint <= min(reached[name] for name in in_sync)


def test_writes_in_flight_when_a_primary_closed_become_readable_once_replicated(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.write(insert({"old": (1, "x")}))
    shard.flush()
    shard.write(insert({"new": (2, "x")}))
    shard.close()
    shard = open_shard(tmp_path, create=False)
    assert shard.replication.checkpoint_at_open == 0
    group = ReplicationGroup(shard, 1, confirmed=shard.replication.checkpoint_at_open, on_wanted=lambda: None)
    group.update(["b"], ["b"])
    assert shard.position_to_await(["new"]) is not None
    group.update_local_checkpoint("b", 1)
    assert shard.position_to_await(["new"]) is None
