"""Tests when background work is due, and that the refresh loop performs it."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa
import pytest
import trio

from cratepy.model.catalog.schema import SettingValue, TableDefinition
from cratepy.runtime.background import Task
from cratepy.runtime.clock import SystemClock
from cratepy.shards.lifecycle.refresh import DueWork, Refresher, Schedule, refresh_interval_ms
from cratepy.shards.lifecycle.workers import Workers
from cratepy.storage.operations import WriteBatch
from cratepy.storage.store import ShardStore
from tests.execution.fakes import table_definition
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.shards import insert
from tests.storage.text.texts import found, fulltext, match
from tests.supervisors import make_supervisor


@dataclass(eq=False)
class Shard:
    settings: dict[str, SettingValue] = field(default_factory=dict)
    buffered_bytes: int = 1
    buffer_bytes_max: int = 100
    is_refreshed: bool = False
    translog_bytes: int = 0
    flush_bytes: int = 100
    failure: str | None = None
    is_closed: bool = False
    is_maintenance_deferred: bool = False
    is_search_idle: bool = False
    needs_refresh: bool = False
    was_searched_recently: bool = True
    is_replica: bool = False
    is_unflushed: bool = True
    wants_merge: bool = False
    deleted_rows: int = 0
    segment_count: int = 1
    wants_space: bool = False
    is_idle: bool = False
    needs_attention: bool = True
    was_woken: bool = False
    used_at: float = 0.0
    position: int = 10
    synced_position: int = 10
    is_buffer_stuck: bool = False
    has_lines_to_index: bool = False
    has_head: bool = False
    is_refreshed_by_queries: bool = False
    newest_ms: int | None = None

    @property
    def may_lag(self) -> bool:
        return "refresh_interval" in self.settings

    def is_older_than(self, _age_s: float) -> bool:
        return self.has_unrefreshed_changes and not self.is_refreshed_by_queries

    @property
    def is_build_deferred(self) -> bool:
        return self.is_maintenance_deferred or self.is_buffer_stuck

    @property
    def wants_segment(self) -> bool:
        return self.buffered_bytes > self.buffer_bytes_max

    @property
    def has_unrefreshed_changes(self) -> bool:
        return self.buffered_bytes > 0 and not self.is_refreshed

    @property
    def definition(self) -> TableDefinition:
        return msgspec.structs.replace(table_definition(), settings=self.settings)

    @property
    def growing_bytes(self) -> int:
        return self.buffered_bytes


@pytest.mark.parametrize(
    ("value", "milliseconds"),
    [(None, 1000), (500, 500), ("500ms", 500), ("2s", 2000), ("1.5s", 1500), ("-1", -1), (0, 0), ("1m", 60_000)],
)
def test_the_interval_is_the_tables_setting(value: SettingValue, milliseconds: float) -> None:
    assert refresh_interval_ms({} if value is None else {"refresh_interval": value}) == milliseconds


def rounds(what: str, shard: Shard, times: list[float]) -> list[float]:
    """Return those of the given times at which the shard was due for this kind of work."""
    schedule = Schedule()
    shards: list[Any] = [shard]
    return [now for now in times if getattr(schedule.find_due_work(shards, now)[0], what)]


def test_a_written_shard_is_refreshed_every_interval() -> None:
    assert rounds("refresh", Shard(), [0.0, 0.5, 1.0, 1.5, 2.1, 3.0]) == [1.0, 2.1]
    assert rounds("refresh", Shard({"refresh_interval": 200}), [0.0, 0.1, 0.2, 0.3, 0.4]) == [0.2, 0.4]
    assert rounds("refresh", Shard(is_refreshed=True), [0.0, 1.0, 2.0]) == []


def test_enough_lines_of_logs_wait_for_more_and_then_become_a_segment() -> None:
    assert rounds("build", Shard(has_lines_to_index=True), [0.0, 4.0, 5.0, 6.0, 10.0, 11.0]) == [5.0, 11.0]
    assert rounds("build", Shard(), [0.0, 60.0]) == []


def test_refreshed_shards_share_one_check_for_each_interval() -> None:
    schedule, shards = Schedule(), list[Any]()
    for opened_at in (0.0, 0.25, 0.5, 0.75):
        shards.append(Shard(is_refreshed=True))
        _, wait_s = schedule.find_due_work(shards, opened_at)
        assert wait_s == 1.0
    # A row that is written just after a check is still visible after one interval.
    shards[0].is_refreshed = False
    assert schedule.find_due_work(shards, 1.75)[0].refresh == [shards[0]]
    # A check that finds new rows before their interval has ended asks for its end.
    shards[0].is_refreshed, shards[1].is_refreshed = True, False
    assert schedule.find_due_work(shards, 2.0) == (DueWork(), 0.75)


def test_a_replica_that_follows_its_primarys_refreshes_is_checked_often_only_while_it_is_written_to() -> None:
    schedule, replica = Schedule(), Shard({"refresh_interval": 1000}, is_replica=True, is_refreshed=True)
    shards: list[Any] = [replica]
    assert [schedule.find_due_work(shards, now)[1] for now in (0.0, 1.0, 3.0)] == [0.2, 0.2, 1.0]
    replica.position, replica.is_refreshed = 11, False
    assert [schedule.find_due_work(shards, now)[1] for now in (4.0, 9.0)] == [0.2, 0.2]


def test_the_largest_buffers_become_segments_before_writers_have_to_wait() -> None:
    shards: list[Any] = [Shard(buffered_bytes=size) for size in (60, 90, 50, 80, 70, 0)]
    assert not Schedule(520).find_due_work(shards, 0.0)[0].build
    assert Schedule(400).find_due_work(shards, 0.0)[0].build == [shards[1], shards[3]]
    shards[1].is_maintenance_deferred, shards[3].failure = True, "broken"
    assert Schedule(400).find_due_work(shards, 0.0)[0].build == [shards[4], shards[0]]


@pytest.mark.parametrize("is_replica", [False, True])
def test_a_shard_above_its_quota_builds_a_segment_although_nobody_searches_it(is_replica: bool) -> None:
    shard = Shard(is_search_idle=True, was_searched_recently=False, is_replica=is_replica, buffered_bytes=100)
    assert rounds("refresh", shard, [0.0, 1.0]) == rounds("build", shard, [0.0, 1.0]) == []
    assert rounds("build", dataclasses.replace(shard, buffer_bytes_max=99), [0.0]) == [0.0]


def test_a_shard_without_writes_is_due_for_nothing_but_becoming_idle() -> None:
    shard = Shard(buffered_bytes=0, is_unflushed=False)
    for field_ in dataclasses.fields(DueWork):
        assert rounds(field_.name, shard, [0.0, 1.0, 2.0, 1_000.0]) == [1_000.0] * (field_.name == "make_idle")


def test_a_shard_that_is_read_does_not_become_idle() -> None:
    assert rounds("make_idle", Shard(buffered_bytes=0, is_unflushed=False, used_at=999.0), [0.0, 1_000.0]) == []


def test_shards_become_idle_sooner_on_a_crowded_node(monkeypatch: pytest.MonkeyPatch) -> None:
    shard, times = Shard(buffered_bytes=0, is_unflushed=False), [0.0, limits.SHARD_INACTIVE_CROWDED_S]
    assert rounds("make_idle", shard, times) == []
    monkeypatch.setattr(limits, "ACTIVE_SHARDS_SOFT_MAX", 0)
    assert rounds("make_idle", shard, times) == times[1:]


def test_the_write_that_wakes_a_shard_is_refreshed_and_synced_by_the_next_check() -> None:
    woken = Shard(was_woken=True, synced_position=5)
    assert rounds("refresh", woken, [0.0]) == rounds("sync", woken, [0.0]) == [0.0]


def test_disabling_refresh_still_flushes_a_large_translog() -> None:
    for off in (-1, 0):
        settings: dict[str, SettingValue] = {"refresh_interval": off}
        assert rounds("refresh", Shard(settings), [0.0, 1.0, 2.0]) == []
        assert rounds("flush", Shard(settings, translog_bytes=101), [0.0, 1.0]) == [0.0, 1.0]


def test_a_shard_that_queries_keep_refreshing_needs_no_periodic_refresh() -> None:
    assert rounds("refresh", Shard(is_refreshed_by_queries=True), [0.0, 1.0, 2.0]) == []
    assert rounds("refresh", Shard({"refresh_interval": 1000}, is_refreshed_by_queries=True), [0.0, 1.0]) == [1.0]


def test_a_search_idle_shard_is_not_refreshed() -> None:
    assert rounds("refresh", Shard(is_search_idle=True), [0.0, 1.0, 2.0]) == []


def test_an_inactive_shard_is_flushed() -> None:
    shard = Shard()
    schedule = Schedule()
    shards: list[Any] = [shard]
    quiet = limits.SHARD_INACTIVE_S
    assert not schedule.find_due_work(shards, 0.0)[0].flush
    assert not schedule.find_due_work(shards, quiet - 1)[0].flush
    shard.position += 1
    assert not schedule.find_due_work(shards, quiet)[0].flush
    assert not schedule.find_due_work(shards, 2 * quiet - 1)[0].flush
    assert schedule.find_due_work(shards, 2 * quiet)[0].flush
    shard.is_unflushed = False
    assert not schedule.find_due_work(shards, 2 * quiet + 1)[0].flush


@pytest.mark.parametrize("is_written_later", [False, True])
def test_leftovers_are_merged_once_although_a_flush_has_followed_the_last_write(is_written_later: bool) -> None:
    shard, schedule = Shard(buffered_bytes=0, is_unflushed=not is_written_later), Schedule()
    shards: list[Any] = [shard]
    schedule.find_due_work(shards, 0.0)
    shard.is_unflushed = False
    shard.position = shard.synced_position = shard.position + is_written_later
    times = (1.0, 2.0, limits.SHARD_INACTIVE_S + 1, limits.SHARD_INACTIVE_S + 2)
    found = [schedule.find_due_work(shards, now)[0] for now in times]
    assert [(bool(due.merge_leftovers), bool(due.make_idle)) for due in found] == [
        (False, False),
        (False, False),
        (True, False),
        (False, True),
    ]


@pytest.mark.parametrize(
    ("rows_per_s", "segments", "expected"),
    [(50_000, 3, [4, 5]), (100, 3, list(range(6))), (50_000, 16, list(range(6)))],
)
def test_merges_wait_for_the_end_of_a_large_delete(rows_per_s: int, segments: int, expected: list[int]) -> None:
    shard: Any = Shard(wants_merge=True, segment_count=segments)
    schedule, merged = Schedule(), []
    for second in range(6):
        shard.deleted_rows += rows_per_s if second < 3 else 0
        if schedule.find_due_work([shard], float(second))[0].merge:
            merged.append(second)
    assert merged == expected


def test_the_leftover_segments_of_an_inactive_shard_are_merged() -> None:
    quiet = limits.SHARD_INACTIVE_S
    assert rounds("merge_leftovers", Shard(), [0.0, quiet - 1, quiet]) == [quiet]


def test_asynchronous_writes_are_synced_every_sync_interval() -> None:
    unsynced = Shard(synced_position=5)
    assert rounds("sync", unsynced, [0.0, 4.9, 5.0, 6.0, 9.9, 10.0]) == [5.0, 10.0]
    unsynced.settings = {"translog.sync_interval": 200}
    assert rounds("sync", unsynced, [0.0, 0.1, 0.2]) == [0.2]
    assert rounds("sync", Shard(), [0.0, 10.0]) == []


def test_nothing_but_syncing_is_done_while_the_disk_is_full() -> None:
    full = Shard(is_maintenance_deferred=True, translog_bytes=101, wants_merge=True, synced_position=0)
    times = [0.0, 5.0]
    assert [rounds(what, full, times) for what in ("refresh", "flush", "merge", "sync")] == [[], [], [], [5.0]]


def test_a_settled_shard_is_skipped_until_the_next_write() -> None:
    shard = Shard(buffered_bytes=0, is_unflushed=False)
    schedule = Schedule()
    shards: list[Any] = [shard]
    schedule.find_due_work(shards, 0.0)
    shard.buffered_bytes, shard.is_unflushed = 1, True
    assert not schedule.find_due_work(shards, 5.0)[0].refresh, "nobody looks"
    shard.position = shard.synced_position = 11
    assert schedule.find_due_work(shards, 6.0)[0].refresh
    shard.position = 12
    assert schedule.find_due_work(shards, 12.0)[0].sync


def test_a_write_that_hit_a_full_disk_triggers_a_flush() -> None:
    assert rounds("flush", Shard(wants_space=True), [0.0]) == [0.0]
    assert rounds("flush", Shard(wants_space=True, is_maintenance_deferred=True), [0.0]) == []


def test_failed_and_closed_shards_are_left_alone() -> None:
    assert rounds("refresh", Shard(failure="broken"), [0.0, 2.0]) == []
    assert rounds("refresh", Shard(is_closed=True), [0.0, 2.0]) == []


def test_the_loop_sleeps_until_the_next_shard_but_at_most_a_second() -> None:
    schedule = Schedule()
    fast: Any = Shard({"refresh_interval": 200})
    slow: Any = Shard({"refresh_interval": "1h"})
    assert schedule.find_due_work([slow], 0.0)[1] == 1.0
    assert schedule.find_due_work([fast, slow], 0.1)[1] == pytest.approx(0.2)
    assert schedule.find_due_work([], 0.2)[1] == 1.0


def rows(first: int, count: int) -> WriteBatch:
    ids = [f"k{number}" for number in range(first, first + count)]
    values = pa.RecordBatch.from_arrays([pa.array(range(first, first + count), pa.int64())], names=["c1"])
    return WriteBatch(kind="insert", ids=ids, rows=values, primary_term=1)


def test_the_loop_refreshes_syncs_and_merges(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MERGE_SMALL_BYTES_MAX", 1)  # every merge counts as large
    monkeypatch.setattr(limits, "REFRESHED_BUFFER_ROWS_MAX", 15)  # every second refresh builds a segment
    definition = msgspec.structs.replace(
        table_definition(), settings={"refresh_interval": 50, "translog.sync_interval": 100}
    )

    async def main() -> None:
        store = ShardStore(tmp_path, clock=SystemClock())
        shard = store.open_shard(definition, 0, "a", primary_term=1, create=True)
        refresher = Refresher(
            tasks=make_supervisor(), store=store, workers=Workers(), clock=SystemClock(), on_failed=lambda shard: None
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(refresher.run)
            with trio.fail_after(20):
                for number in range(3 * limits.MERGE_SEGMENTS):
                    shard.write(rows(10 * number, 10))
                    while shard.row_count() < 10 * (number + 1):  # noqa: ASYNC110
                        await trio.sleep(0.005)
                while shard.segment_count >= limits.MERGE_SEGMENTS or shard.synced_position < shard.position:  # noqa: ASYNC110
                    await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
        assert shard.stats().merge_count > 0
        assert shard.row_count() == 30 * limits.MERGE_SEGMENTS
        await trio.to_thread.run_sync(store.close)

    trio.run(main)


def test_a_periodic_refresh_builds_a_text_index_only_after_a_search(tmp_path: Path) -> None:
    store = ShardStore(tmp_path, clock=FakeClock())
    shard = store.open_shard(fulltext(), 0, "a", primary_term=1, create=True)
    shard.write(insert({"one": (1, "a")}))
    shard.show_rows()
    assert (shard.row_count(), shard.segment_count) == (1, 0)
    assert found(shard, match("a")) == ["one"]
    shard.write(insert({"two": (2, "a")}))
    shard.show_rows()
    assert (shard.row_count(), shard.segment_count) == (2, 2)
    store.close()


def test_a_shard_is_search_idle_unless_it_is_searched_or_sets_an_interval(tmp_path: Path) -> None:
    clock = FakeClock()
    store = ShardStore(tmp_path, clock=clock)
    shard = store.open_shard(table_definition(), 0, "a", primary_term=1, create=True)
    clock.advance(limits.SEARCH_IDLE_S + 1)
    assert shard.is_search_idle
    shard.scan(["c1"])
    assert not shard.is_search_idle
    clock.advance(limits.SEARCH_IDLE_S + 1)
    shard.update_definition(msgspec.structs.replace(table_definition(), settings={"refresh_interval": 1000}))
    assert not shard.is_search_idle, "the interval was asked for"
    store.close()


def test_a_merge_that_ends_because_its_shard_is_being_closed_logs_no_error(tmp_path: Path, caplog) -> None:
    store = ShardStore(tmp_path, clock=SystemClock())
    shard = store.open_shard(table_definition(), 0, "a", primary_term=1, create=True)
    refresher = Refresher(
        tasks=make_supervisor(), store=store, workers=Workers(), clock=SystemClock(), on_failed=lambda shard: None
    )

    async def merge(_shard) -> None:
        shard._core.health.is_closing = True  # Closing sets this first, and then waits for the merges.
        shard._core.health.raise_if_stopping()

    trio.run(refresher._run_job, Task.SHARD_MERGE, merge, ("t", 0), shard)
    store.close()
    assert not caplog.records


def test_a_short_interval_makes_only_its_own_shard_be_checked_between_the_rounds() -> None:
    shards: list[Any] = [Shard({"refresh_interval": 200}, wants_merge=True), Shard(wants_merge=True)]
    schedule = Schedule()
    assert schedule.find_due_work(shards, 0.0)[0].merge == shards
    due, wait_s = schedule.find_urgent_work(0.2)
    assert (due.refresh, due.merge, wait_s) == (shards[:1], shards[:1], pytest.approx(0.2))
