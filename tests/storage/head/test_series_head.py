"""Checks what a head is for: that samples are cheap, bounded and durable, and that writing it holds nobody up.

``test_twins.py`` checks that its answers are right.
"""

from __future__ import annotations

import gc
import json
import threading
import weakref
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import numpy as np
import pyarrow as pa
import pytest

from cratepy.errors import DependentObjects, DiskFull, NotUtf8, ShardFailed
from cratepy.model.catalog.expiry import Boundary, Seal, TableExpiry
from cratepy.model.catalog.schema import OLDEST_SEGMENT_FORMAT, TableDefinition
from cratepy.shards.lifecycle.refresh import Schedule
from cratepy.storage.head import series_keys
from cratepy.storage.head.series_keys import SeriesIds, find_series_key
from cratepy.storage.maintenance import segment_files
from cratepy.storage.maintenance.maintainer import ShardMaintainer
from cratepy.storage.operations import WriteBatch
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from cratepy.storage.translog import translog_file
from cratepy.storage.write import writer
from cratepy.types.data_types import DOUBLE, TEXT
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.series import SAMPLE_COLUMNS, samples_table, scrape, series_batch, stored_rows, to_ordinary
from tests.storage.shards import delete, open_shard, scanned, table
from tests.storage.simulated_disk import SimulatedDisk

DIRECTORY = Path("/data/s")
SERIES = range(30)


def open_samples(disk: SimulatedDisk | None = None, **options: Any) -> Shard:
    return open_shard(DIRECTORY, files=disk or SimulatedDisk(), **{"definition": samples_table(), **options})


def list_samples(shard: Shard) -> list[tuple[int, float]]:
    return sorted(scanned(shard, ("c4", "c5")))


def counting_ids() -> Any:
    """Return a patch that records the calls which make ids for rows of series."""
    return mock.patch.object(series_keys, "make_ids", wraps=series_keys.make_ids)


@pytest.mark.parametrize(
    "changes",
    [
        {"primary_key": ()},
        {"primary_key": ("series_id",)},
        {"primary_key": ("time",)},
        {"primary_key": ("series_id", "time", "metric")},
        {"primary_key": ("series_id", "time", "labels['cores']")},
        {"segment_format": OLDEST_SEGMENT_FORMAT},
    ],
)
def test_a_table_takes_rows_of_series_only_if_its_key_is_numbers_with_the_series_and_the_time(changes: Any) -> None:
    assert find_series_key(samples_table()) is not None
    assert find_series_key(samples_table(**changes)) is None


def test_the_labels_of_a_series_are_read_and_logged_once_for_each_translog(tmp_path: Path) -> None:
    shard = open_shard(tmp_path, definition=samples_table())
    read_rows = []
    for time in range(1, 7):
        batch = scrape([300], time)
        assert isinstance(batch.ids, SeriesIds)
        read = batch.ids.rows.read_series
        rows = replace(batch.ids.rows, read_series=lambda rows, read=read: read_rows.append(len(rows)) or read(rows))
        shard.write(replace(batch, rows=rows, ids=SeriesIds(rows, batch.ids.key)))
        if time == 3:
            shard.flush()
    shard.close()
    assert read_rows == [1, 1]
    assert [path.read_bytes().count(b'"h100"') for path in tmp_path.glob("translog-*")] == [1]


def test_fresh_samples_need_no_ids_although_a_clock_is_fast_and_a_sender_lags() -> None:
    shard = open_samples()
    with counting_ids() as make_ids:
        for time in range(100, 160, 10):
            shard.write(scrape([0], time + 10**9))
            shard.write(scrape(SERIES[1:15], time))
            if time % 20:
                shard.flush()
            shard.write(scrape(SERIES[15:], time - 5))
        assert not make_ids.called
        assert [reason for _, reason in shard.write(scrape([0, 1, 15], 110)).failures] == ["duplicate"]
        assert make_ids.called


def test_a_head_becomes_one_sorted_and_packed_segment_with_a_directory() -> None:
    shard = open_samples()
    for time in range(20):
        shard.write(scrape(SERIES, time))
    shard.refresh()
    assert [(segment.name, segment.rows) for segment in shard.stats().segments] == [("_buffer", 600)]
    assert shard.stats().buffered_rows == shard.row_count() == 600
    shard.flush()
    (segment,) = shard.segments()
    assert (segment.codec, segment.has_directory, segment.id_file) == ("compact", True, None)
    assert [run.sorted_by for run in segment.runs] == [("c2", "c4", "c1")]
    assert not shard.merge(is_quiet=True)
    assert shard.make_idle()
    assert [reason for _, reason in shard.write(scrape([1, 99], 19)).failures] == ["duplicate"]


def test_a_head_is_full_by_its_rows_for_each_series_or_by_its_age_and_no_refresh_writes_it() -> None:
    clock = FakeClock()
    shard = open_samples(clock=clock)
    with mock.patch.multiple(limits, HEAD_ROWS_MIN=100, RUN_ROWS_PER_SERIES=5, REFRESHED_BUFFER_ROWS_MAX=10):
        for time in range(5):
            assert not shard.wants_segment
            shard.write(scrape(SERIES, time))
            shard.refresh()
            clock.advance(limits.REFRESHED_BUFFER_AGE_S + 1)
        assert not shard.segments()
        assert Schedule().find_due_work([shard], 0)[0].build == [shard]
        with mock.patch.object(limits, "RUN_ROWS_PER_SERIES", 6):
            assert not shard.wants_segment
            with mock.patch.object(limits, "HEAD_ROWS_MAX", 150):
                assert shard.wants_segment
            clock.advance(limits.HEAD_AGE_S)
            assert shard.wants_segment


def test_a_head_stays_within_its_quota_when_every_sample_is_a_new_series() -> None:
    shard = open_samples()
    shard.buffer_bytes_max = 100_000
    for first in range(0, 6_000, 300):
        shard.write(scrape(range(first, first + 300), first))
        assert shard.buffered_bytes <= 100_000
        assert shard.translog_bytes <= 100_000
    shard.refresh()
    assert [series for series, _ in list_samples(shard)] == list(range(6_000))


def test_a_head_counts_at_least_the_memory_of_its_values_and_a_small_one_takes_little() -> None:
    shard = open_samples()
    shard.write(scrape([1], 1))
    assert shard.buffered_bytes < 16 * limits.KIB
    before = pa.total_allocated_bytes()
    for time in range(2, 40):
        shard.write(scrape(range(2_000), time))
    assert 20 * 76_000 + pa.total_allocated_bytes() - before < shard.buffered_bytes < 30 * 76_000


def make_points(definition: TableDefinition, time: int, *, count: int = 30, **values: Any) -> WriteBatch:
    """Return the batch with a sample of each of some series, which all have the same further values."""
    rows = [{"time": time, "metric": "m", "labels": "{}", "series_id": number, **values} for number in range(count)]
    return series_batch(definition, stored_rows(definition, rows))


@pytest.mark.parametrize("was_seen_before", [False, True])
def test_rare_columns_fill_neither_a_head_nor_its_blocks_with_nulls(was_seen_before: bool) -> None:
    fields = {f"f{number}": 1.0 for number in range(200)}
    definition = table([*SAMPLE_COLUMNS, *((name, DOUBLE) for name in fields)], primary_key=("series_id", "time"))
    shard = open_samples(definition=definition)
    shard.buffer_bytes_max = 2 * limits.MIB
    if was_seen_before:
        shard.write(make_points(definition, 0, **fields))
    shard.write(make_points(definition, 1, count=5_000, value=2.0))
    # The writer would flush a buffer that is too large before the test could see it.
    with mock.patch.object(ShardMaintainer, "enforce_limits"):
        shard.write(make_points(definition, 2, **fields))
    assert shard.has_head
    assert shard.buffered_bytes < limits.MIB
    with mock.patch.object(limits, "HEAD_BLOCK_CELLS_MAX", 200_000):
        shard.flush()
    assert max(block.row_count for block in shard.searchable_segments()[0].blocks) <= 1_000
    wide_rows = 60 if was_seen_before else 30
    assert Counter(scanned(shard, ("c5", "c205"))) == {(2.0, None): 5_000, (None, 1.0): wide_rows}


def test_a_head_counts_each_copy_of_a_string_that_its_points_repeat() -> None:
    definition = table([*SAMPLE_COLUMNS, ("message", TEXT)], primary_key=("series_id", "time"))
    shard = open_samples(definition=definition)
    shard.write(make_points(definition, 1, count=100, message="x" * 10_000))
    assert shard.has_head
    assert shard.buffered_bytes > 100 * 10_000


def test_a_series_with_long_labels_shortens_only_its_own_blocks_and_keeps_no_other_out_of_the_head() -> None:
    definition = samples_table()
    labels = json.dumps({"host": "x" * 200_000})
    shard = open_samples()
    with mock.patch.object(limits, "HEAD_BLOCK_BYTES", 500_000), mock.patch.object(writer, "_SPLIT_BYTES", 10**6):
        for time in range(1, 5):
            shard.write(make_points(definition, time, count=1, labels=labels))
            with counting_ids() as make_ids:
                shard.write(scrape(range(1, 1_000), time))
            assert not make_ids.called
        for publish in (shard.refresh, shard.flush):
            publish()
            (segment,) = shard.searchable_segments()
            assert len(segment.blocks) < 16
            for block in segment.blocks:
                assert block.values("c4", None).to_pylist().count(0) <= 2
            assert len(list_samples(shard)) == 4_000


def test_a_head_gets_the_memory_that_the_other_heads_leave_and_at_least_an_equal_share(tmp_path: Path) -> None:
    store = ShardStore(tmp_path, clock=FakeClock(), memory_bytes=1024 * limits.MIB)
    ordinary = msgspec.structs.replace(table(), uuid="other")
    others = [store.open_shard(ordinary, number, "a", primary_term=1, create=True) for number in range(6)]
    shards = [store.open_shard(samples_table(), number, "a", primary_term=1, create=True) for number in range(2)]

    def list_quotas(*used_mib: int) -> list[int]:
        for shard, size in zip(shards, used_mib, strict=False):
            shard._core.state.active.buffered_bytes = size * limits.MIB
        store.share_head_memory()
        return [round(copy.buffer_bytes_max / limits.MIB) for copy in (others[0], *shards)]

    shards[0].write(scrape([1], 1))
    assert list_quotas() == [8, 64, 8]
    shards[1].write(scrape([1], 1))
    assert list_quotas(50, 2) == [8, 62, 32]
    assert list_quotas(50, 30) == [8, 34, 32]
    store.close()


def test_a_written_head_is_freed_without_a_garbage_collection() -> None:
    shard = open_samples()
    gc.disable()
    try:
        for time in range(3):
            shard.write(scrape(SERIES, time))
        shard.refresh()
        (segment,) = shard.searchable_segments()
        assert segment.directory is not None
        assert segment.directory.find_column("c3['host']", shard._core.layout) is not None
        assert len(scanned(shard, ("_id", "c2", "c3['host']"))) == 90
        assert shard.get(scrape([1], 1).ids, ("c5",)) == [(1.0,)]
        assert shard._core.state.active.head is not None
        times = weakref.ref(shard._core.state.active.head.times)
        del segment
        shard.flush()
        assert times() is None
    finally:
        gc.enable()


@pytest.mark.parametrize("step", ["write_head", "commit"])
def test_writes_and_refreshes_go_on_while_a_head_is_written_and_a_delete_waits_to_be_seen(step: str) -> None:
    disk = SimulatedDisk()
    shard = open_samples(disk)
    shard.write(scrape([1, 2], 1))
    shard.flush()
    shard.write(scrape([1, 2], 2))
    is_writing, may_finish, run_step = threading.Event(), threading.Event(), getattr(segment_files, step)

    def write_slowly(*arguments: Any, **options: Any) -> Any:
        is_writing.set()
        may_finish.wait()
        return run_step(*arguments, **options)

    with mock.patch.object(segment_files, step, write_slowly), ThreadPoolExecutor(2) as threads:
        flush = threads.submit(shard.flush)
        try:
            is_writing.wait()
            shard.write(scrape([1], 3))
            threads.submit(shard.refresh).result(60)
            assert list_samples(shard) == [(1, 1.0), (1, 2.0), (1, 3.0), (2, 1.0), (2, 2.0)]
            shard.write(delete(*scrape([2], 1).ids, *scrape([2], 2).ids))
            refresh = threads.submit(shard.refresh)
        finally:
            may_finish.set()
        flush.result()
        refresh.result()
    assert list_samples(shard) == [(1, 1.0), (1, 2.0), (1, 3.0)]
    assert list_samples(open_samples(disk, create=False, seed=1)) == [(1, 1.0), (1, 2.0), (1, 3.0)]


def test_readers_never_miss_or_double_a_sample_while_other_threads_write_change_and_flush(tmp_path: Path) -> None:
    shard = open_shard(tmp_path, definition=samples_table())
    written: list[WriteBatch] = []
    is_done = threading.Event()

    def write() -> None:
        try:
            for time in range(60):
                batch = scrape(SERIES, time)
                assert not shard.write(batch).failures
                written.append(batch)
                if time % 4 == 0:
                    shard.write(replace(to_ordinary(scrape(SERIES[:3], time // 2)), kind="index"))
                    assert len(shard.write(written[time // 3]).failures) == len(SERIES)
                if time % 10 == 9:
                    threads.submit(maintain)
        finally:
            is_done.set()

    def maintain() -> None:
        shard.flush()
        shard.merge(is_quiet=True)

    def read() -> None:
        while not is_done.is_set():
            if count := len(written):
                assert shard.get(written[count // 2].ids[:3], ("c5",)) == [(count // 2,)] * 3
                shard.refresh()
                samples = list_samples(shard)
                assert len(set(samples)) == len(samples) >= count * len(SERIES)

    with ThreadPoolExecutor(4) as threads:
        for job in [threads.submit(work) for work in (read, write)]:
            job.result()
    assert shard.failure is None
    shard.close()
    assert len(list_samples(open_shard(tmp_path, definition=samples_table(), create=False))) == 60 * len(SERIES)


def test_a_head_that_finds_the_disk_full_stays_readable_and_is_written_later() -> None:
    disk = SimulatedDisk()
    shard = open_samples(disk)
    for time in range(3):
        shard.write(scrape(SERIES, time))
    shard.refresh()
    disk.quota = disk.used()
    with pytest.raises(DiskFull):
        shard.build_segment()
    assert len(shard.write(scrape([1, 99], 2)).failures) == 1
    assert len(list_samples(shard)) == 90
    disk.quota = None
    shard.refresh()
    assert len(list_samples(shard)) == 91
    assert list_samples(open_samples(disk, create=False, seed=1)) == list_samples(shard)


def test_a_read_by_key_waits_for_the_sync_of_its_sample() -> None:
    shard = open_samples()
    batch = scrape([1], 1)
    position = shard.write(batch).position
    assert shard.position_to_await(batch.ids) == position
    shard.sync()
    assert shard.position_to_await(batch.ids) is None


def test_a_retry_after_a_restart_gets_the_original_result() -> None:
    disk = SimulatedDisk()
    shard = open_samples(disk)
    shard.write(scrape([2], 1))
    batch = replace(scrape([1, 2, 3], 1), operation="request")
    first = shard.write(batch)
    shard.close()
    again = open_samples(disk, create=False, seed=1).write(batch)
    assert (again.failures, again.versions, again.first_seq_no) == ([(1, "duplicate")], [1, 0, 1], first.first_seq_no)


def test_a_rollup_learns_the_times_of_added_and_deleted_samples() -> None:
    shard = open_samples()
    for time in (100, 200, 300):
        shard.write(scrape(SERIES, time))
    shard.refresh()
    mark, _ = shard.find_changes(shard.pin(["c1"]), "c1", None, 0)
    shard.write(scrape([1], 400))
    shard.write(delete(*scrape([2], 200).ids))
    shard.refresh()
    assert shard.find_changes(shard.pin(["c1"]), "c1", mark, 0)[1] == ((200, 201), (400, 401))


def test_a_sample_before_a_seal_is_refused() -> None:
    seal = Seal(id="s", boundary=Boundary("time", 100), is_lasting=True)
    shard = open_samples(definition=samples_table(expiry=TableExpiry(seal=seal)))
    with pytest.raises(DependentObjects):
        shard.write(scrape([1], 99))
    assert not shard.write(scrape([1], 100)).failures
    assert shard.last_seq_no == 0


def test_a_series_with_invalid_utf8_is_refused_before_it_is_logged() -> None:
    shard, definition = open_samples(), samples_table()
    rows = stored_rows(definition, [{"time": 1, "metric": "m", "labels": "{}", "series_id": 1, "value": 1.0}])
    batch = series_batch(definition, rows)
    assert isinstance(batch.ids, SeriesIds)
    series = batch.ids.rows.read_series(np.arange(1))
    invalid = series.set_column(0, series.schema.field(0), pa.array([b"\xff"]).view(pa.string()))
    divided = replace(batch.ids.rows, read_series=invalid.take)
    with pytest.raises(NotUtf8):
        shard.write(replace(batch, rows=divided, ids=SeriesIds(divided, batch.ids.key)))
    assert (shard.last_seq_no, shard.buffered_bytes) == (-1, 0)


def test_rows_that_would_not_fit_into_one_ordinary_record_are_written_in_that_form() -> None:
    shard = open_samples()
    with mock.patch.object(writer, "_SPLIT_BYTES", 1_000):
        assert list(shard.write(scrape(SERIES, 1)).versions) == [1] * len(SERIES)
    assert not shard.has_head
    shard.refresh()
    assert len(list_samples(shard)) == len(SERIES)


def test_a_version_without_records_of_series_refuses_the_translog_by_its_format() -> None:
    disk = SimulatedDisk()
    shard = open_samples(disk)
    shard.write(scrape([1], 1))
    shard.close()
    with mock.patch.object(translog_file, "FORMAT", 2), pytest.raises(ShardFailed, match="has format 3"):
        open_samples(disk, create=False)
