"""Tests when a partition is found to have become old."""

from __future__ import annotations

from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

from cratepy.shards.lifecycle.aging import PartitionAges
from tests.named_limits import limits


@dataclass(eq=False)
class Shard:
    newest_ms: int
    table: str = "t"
    has_runs_to_join: bool = True
    unwritten_s: float | None = None
    table_ms: int | None = None
    is_closed, failure, table_uuid, shard = False, None, "p", 0

    @property
    def definition(self) -> Any:
        return SimpleNamespace(partition=SimpleNamespace(table_uuid=self.table))

    def set_table_time(self, newest_ms: int) -> None:
        self.table_ms = newest_ms


def find(ages: PartitionAges, *active: Any) -> list[Any]:
    return ages.find_aged(active, lambda shard: shard.unwritten_s)


def test_an_idle_partition_is_merged_once_when_its_own_table_has_moved_on() -> None:
    ages, yesterday, today, other = PartitionAges(), Shard(0), Shard(1), Shard(10 * limits.RUN_OLD_MS, "other")
    assert find(ages, yesterday, today, other) == find(ages, today, other) == []
    today.newest_ms = limits.RUN_OLD_MS
    assert find(ages, today, other) == [yesterday]
    assert yesterday.table_ms == limits.RUN_OLD_MS
    assert find(ages, yesterday, today) == []


def test_an_old_partition_is_left_alone_while_it_is_written_or_has_nothing_to_merge() -> None:
    ages, today = PartitionAges(), Shard(limits.RUN_OLD_MS)
    filled, done = Shard(0, has_runs_to_join=False, unwritten_s=1), Shard(0, has_runs_to_join=False)
    assert find(ages, filled, done, today) == []
    filled.unwritten_s = limits.SHARD_INACTIVE_OLD_S
    assert find(ages, filled, done, today) == [filled]
    filled.newest_ms -= 1
    assert find(ages, filled, done, today) == []
