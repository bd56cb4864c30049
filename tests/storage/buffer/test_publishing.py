"""Tests that scans read exactly the refreshed rows of the write buffer, cheaply, and when those become a segment."""

from __future__ import annotations

import json
import math
import random
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa
import pytest

from cratepy.errors import CopiesBehind, SegmentBuildFailed
from cratepy.model.catalog.full_text import IndexedSource, MatchQuery
from cratepy.model.catalog.mirrors import HashRange
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.subcolumns import Subcolumn
from cratepy.resources.memory import LEDGER
from cratepy.storage.buffer import buffered_segment, publishing
from cratepy.storage.buffer.buffered_segment import LiveRange
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.operations import ColumnRange, SearchRequest, WriteBatch
from cratepy.storage.rows.missing_values import encode_missing_value, stored_field
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.shredding import shred
from cratepy.storage.shard import Shard
from cratepy.types.data_types import BIGINT, DOUBLE, TEXT, TIMESTAMPTZ, Field, object_of
from tests import effort
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.shards import delete, insert, open_shard, scanned, table

SOURCES = ("_id", "_seq_no", "_version", "c1", "c2", "c3['host']", "c3['x']")
#: What is read once the table has a further column and key.
LATER_SOURCES = (*SOURCES, "c3['late']", "c4")


def define(*, is_altered: bool) -> TableDefinition:
    """Return a table, or the same with a widened column and key, a new key, and a new column with a default."""
    number = DOUBLE if is_altered else BIGINT
    keys = (Field("host", TEXT), Field("x", number), *([Field("late", BIGINT)] * is_altered))
    definition = table((("n", number), ("t", TEXT), ("o", object_of(keys))), version=1 + is_altered)
    added = ColumnDefinition(oid=4, name="d", type=BIGINT, missing_value=encode_missing_value(pa.array([7])))
    return msgspec.structs.replace(definition, columns=(*definition.columns, *[added] * is_altered))


class Model:
    """A shard, and dictionaries with the rows that it has and that its scans see."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.chance = random.Random(seed)
        self.shard = open_shard(directory, definition=define(is_altered=False))
        self.now: dict[str, tuple[Any, ...]] = {}
        self.visible: dict[str, tuple[Any, ...]] = {}
        self.sources: Sequence[str] = SOURCES
        self.seq_no = -1
        self.pin()

    def write(self) -> None:
        chance, is_altered = self.chance, self.sources is LATER_SOURCES
        ids = [f"k{key}" for key in chance.sample(range(3_000), chance.choice((1, 1, 1, 3, 40, 200, 700)))]
        cells = []
        for row_id in ids:
            n = chance.choice((None, chance.randrange(50) + (0.5 if is_altered else 0)))
            text = chance.choice((None, "", "same", "same", f"text {chance.random()}"))
            o = chance.choice((None, {"host": f"h{chance.randrange(4)}"}, {"x": n, "late": chance.randrange(3)}))
            d = chance.choice((None, 1)) if is_altered else 7
            self.seq_no += 1
            version = self.now[row_id][2] + 1 if row_id in self.now else 1
            self.now[row_id] = (row_id, self.seq_no, version, n, text, *map((o or {}).get, ("host", "x", "late")), d)
            cells.append((n, text, o and json.dumps(o).encode(), d)[: 3 + is_altered])
        schema = pa.schema(map(stored_field, self.shard.definition.columns))
        is_tuple = len(ids) == 1 and chance.random() < 0.7
        rows = TupleRow(schema, cells[0]) if is_tuple else pa.record_batch(list(zip(*cells, strict=True)), schema)
        self.shard.write(WriteBatch(kind="index", ids=ids, rows=rows, primary_term=1))

    def delete(self) -> None:
        if ids := self.chance.sample(sorted(self.now), min(len(self.now), self.chance.choice((1, 5, 300)))):
            self.shard.write(delete(*ids))
            self.seq_no += len(ids)
            for row_id in ids:
                del self.now[row_id]

    def refresh(self) -> None:
        self.shard.refresh()
        self.visible = dict(self.now)

    def build(self) -> None:
        self.builds_since_pin += self.shard.build_segment()
        self.visible = dict(self.now)

    def merge(self) -> None:
        self.shard.merge(is_quiet=True, pause=lambda _: self.chance.choice((self.delete, self.refresh))())

    def alter(self) -> None:
        self.shard.update_definition(define(is_altered=True))
        self.sources = LATER_SOURCES

    def pin(self) -> None:
        self.pinned, self.builds_since_pin = (self.shard.pin().seq_no, self.visible), 0

    def check(self) -> None:
        """Compare some columns, so that the others are first read after their ranges were joined."""
        places = [0, *self.chance.sample(range(1, len(self.sources)), 2)]
        if self.builds_since_pin > 1 and self.shard.as_of(self.pinned[0]) is None:
            self.pin()
        snapshot = self.shard.as_of(self.pinned[0])
        assert snapshot is not None
        for shard, rows in ((self.shard, self.visible), (snapshot, self.pinned[1])):
            found = scanned(shard, [self.sources[place] for place in places])
            assert sorted(found) == [tuple(rows[row_id][place] for place in places) for row_id in sorted(rows)]
        assert self.shard.row_count() == len(self.visible)
        assert self.shard.stats().docs == len(self.now)
        low = self.chance.randrange(50)
        batches = self.shard.scan(["_id"], ranges=[ColumnRange("c3['x']", minimum=low)])
        wanted = {row_id for row_id, row in self.visible.items() if row[6] is not None and row[6] >= low}
        assert wanted <= {row_id for batch in batches for row_id in batch.column(0).to_pylist()}
        ids = [f"k{key}" for key in self.chance.sample(range(3_000), self.chance.choice((5, 400)))]
        assert self.shard.get(ids, self.sources) == [
            self.now.get(row_id) and self.now[row_id][: len(self.sources)] for row_id in ids
        ]


@pytest.mark.parametrize("seed", range(effort.choose(short=3, long=60)))
def test_scans_see_exactly_the_last_refresh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    if seed % 2:
        monkeypatch.setattr(limits, "BULK_BATCH_BYTES_MAX", 20_000)  # The keys of objects are extracted in pieces.
    monkeypatch.setattr(publishing, "_NEGLIGIBLE_ROWS", (0, 30, 1_024)[seed % 3])
    model = Model(tmp_path / "s", seed)
    weights = {model.write: 12, model.delete: 3, model.refresh: 8, model.check: 6, model.build: 1, model.merge: 1}
    steps = model.chance.choices([*weights, model.pin], [*weights.values(), 1], k=effort.choose(short=60, long=150))
    steps.insert(model.chance.randrange(len(steps)), model.alter)
    for step in (*steps, model.refresh, model.check):
        step()
    model.shard.close()
    model.shard = open_shard(tmp_path / "s", definition=define(is_altered=True), create=False)
    assert sorted(scanned(model.shard, LATER_SOURCES)) == sorted(model.now.values())


def write_rows(shard: Shard, count: int) -> None:
    first = shard.last_seq_no + 1
    shard.write(insert({str(n): (n, f"host {n % 3}") for n in range(first, first + count)}))


def test_a_refresh_writes_no_file_and_is_listed_as_one_segment(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    for _ in range(3):
        write_rows(shard, 2_000)
        assert shard.refresh()
    shard.write(delete("1"))
    assert shard.refresh()
    assert not shard.refresh()
    assert not shard.has_unrefreshed_changes
    assert not list(tmp_path.glob("seg-*"))
    (listed,) = shard.stats().segments
    assert (listed.name, listed.rows, listed.deleted, listed.is_committed) == ("_buffer", 6_000, 1, False)
    assert shard.blocks()[0].codes("c2") is not None, "buffered rows have dictionaries too"
    assert not shard.blocks([ColumnRange("c1", minimum=6_000)])
    assert not shard.make_idle()
    shard.flush()
    assert shard.make_idle()
    assert (shard.buffered_bytes, shard.row_count(), shard.stats().refresh_count) == (0, 5_999, 4)


@pytest.mark.parametrize("cause", ["new rows", "rows", "bytes", "age"])
def test_a_refresh_builds_a_segment_of_a_large_or_old_buffer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    clock = FakeClock()
    shard = open_shard(tmp_path, clock=clock)
    write_rows(shard, 10)
    shard.refresh()
    write_rows(shard, 10)
    assert not shard.segments()
    if cause == "age":
        clock.advance(limits.REFRESHED_BUFFER_AGE_S + 1)
    elif cause == "bytes":
        shard.buffer_bytes_max = shard.buffered_bytes - 1
    else:
        monkeypatch.setattr(
            limits, *(("REFRESHED_BUFFER_ROWS_MAX", 19) if cause == "rows" else ("SEGMENT_BLOCK_ROWS", 9))
        )
    shard.refresh()
    assert ([segment.rows for segment in shard.segments()], shard.buffered_bytes) == ([20], 0)


def test_a_segment_is_wanted_above_the_quota_and_for_compaction(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    write_rows(shard, 10)
    for spare, is_wanted in ((-1, True), (0, False)):
        shard.buffer_bytes_max = shard.buffered_bytes + spare
        assert shard.wants_segment is is_wanted
    shard.update_definition(table(version=2, settings={"blocks.write": True, "merge.compact_read_only": True}))
    assert shard.wants_segment
    shard.build_segment()
    assert not shard.wants_segment


def test_a_dashboard_reads_few_blocks_and_each_object_is_shredded_once_by_a_refresh(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shredded: list[int] = []

    def count_rows(objects: pa.Array, leaves: Sequence[Subcolumn]) -> list[pa.Array]:
        shredded.append(len(objects))
        return shred(objects, leaves)

    monkeypatch.setattr(buffered_segment, "shred", count_rows)
    monkeypatch.setattr(publishing, "_NEGLIGIBLE_ROWS", 0)
    shard = open_shard(tmp_path, definition=define(is_altered=False))

    def add_rows(second: int) -> None:
        rows = pa.record_batch({"c3": pa.array([json.dumps({"host": "h", "x": second})] * 10, pa.string())})
        shard.write(WriteBatch(kind="insert", ids=[f"{second} {n}" for n in range(10)], rows=rows, primary_term=1))
        shard.refresh()

    add_rows(0)
    assert not shredded, "nobody has read the keys"
    scanned(shard, ["c3['x']", "c3['host']"])
    shredded.clear()
    rewritten = 0
    for second in range(1, 100):
        add_rows(second)
        assert shredded == [10] * second
        batches = shard.scan(["c3['x']", "c3['host']"])
        assert len(batches) <= 1 + math.log(second + 1, 3)
        rewritten += batches[-1].num_rows
    assert shredded == [10] * 99
    assert rewritten < 10 * shard.row_count()
    for second in range(100, 150):
        add_rows(second)
    assert len(shredded) < 140, "the keys are no longer read"


@pytest.mark.parametrize("is_node_full", [False, True])
def test_large_objects_are_shredded_in_batches_and_on_a_full_node_only_for_a_scan(tmp_path, monkeypatch, is_node_full):
    sizes = []
    monkeypatch.setattr(buffered_segment, "shred", lambda *both: sizes.append(both[0].nbytes) or shred(*both))
    monkeypatch.setattr(limits, "BULK_BATCH_BYTES_MAX", 50_000)
    shard = open_shard(tmp_path, definition=define(is_altered=False))

    def add_rows(numbers):
        objects = [json.dumps({"host": "h" * 10_000, "x": number}) for number in numbers]
        rows = pa.record_batch({"c3": pa.array(objects, pa.string())})
        shard.write(WriteBatch(kind="insert", ids=list(map(str, numbers)), rows=rows, primary_term=1))

    add_rows([0])
    shard.refresh()
    scanned(shard, ["c3['x']"])
    add_rows(range(1, 50))
    sizes.clear()
    monkeypatch.setattr(LEDGER, "measure_pressure", lambda *_: float(is_node_full))
    shard.refresh()
    assert bool(sizes) != is_node_full
    assert scanned(shard, ["c3['x']"]) == [(number,) for number in range(50)]
    assert max(sizes) <= 50_000


def test_the_columns_of_replaced_ranges_leave_the_cache(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    sizes = []
    for _ in range(100):
        write_rows(shard, 1)
        shard.refresh()
        scanned(shard, ["c1"])
        sizes.append(shard.blocks()[0].cache.cached_bytes)
    assert min(sizes[-20:]) < 5 * sizes[0]
    shard.build_segment()
    assert shard.blocks()[0].cache.cached_bytes == 0


def test_pinned_snapshots_keep_at_most_one_buffer_that_has_become_a_segment(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)

    def pin_after(write: Callable[[], object]) -> int:
        write()
        shard.refresh()
        return shard.pin().seq_no

    def read(seq_no: int) -> tuple[list[int], set[type]] | None:
        if (fixed := shard.as_of(seq_no)) is None:
            return None
        return [n for (n,) in scanned(fixed, ["c1"])], {type(block.live) for block in fixed.blocks()}

    with_deleted_row = pin_after(lambda: write_rows(shard, 3))
    first = pin_after(lambda: shard.write(delete("1")))
    second = pin_after(lambda: write_rows(shard, 1))
    write_rows(shard, 1)
    shard.build_segment()
    assert read(with_deleted_row) == ([0, 1, 2], {LiveRange})
    shard.write(delete("0"))
    shard.build_segment()
    assert read(with_deleted_row) is None
    assert (read(first), read(second)) == (([0, 2], {LiveSegment}), ([0, 2, 4], {LiveSegment}))
    assert scanned(shard, ["c1"]) == [(2,), (4,), (5,)]


def test_a_refresh_that_the_replicas_do_not_confirm_shows_nothing_and_loses_nothing(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.write(insert({"stored": (1, "x")}))
    shard.build_segment()
    shard.write(insert({"buffered": (2, "x")}))
    shard.refresh()
    checkpoint = GlobalCheckpoint(on_wanted=lambda: None)
    checkpoint.start_tracking(shard.last_seq_no)
    shard.replication.set_global_checkpoint(checkpoint)
    shard.write(delete("stored", "buffered"))
    shard.write(insert({"new": (3, "x")}))
    with pytest.raises(CopiesBehind):
        shard.refresh()
    assert scanned(shard, ["_id"]) == [("stored",), ("buffered",)]
    checkpoint.advance(shard.last_seq_no)
    shard.refresh()
    assert scanned(shard, ["_id"]) == [("new",)]


def test_a_search_that_needs_fresh_rows_fails_only_if_a_silent_replica_hides_acknowledged_ones(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    checkpoint = GlobalCheckpoint(on_wanted=lambda: None)
    checkpoint.start_tracking(shard.last_seq_no)
    shard.replication.set_global_checkpoint(checkpoint)
    shard.write(insert({"first": (1, "x"), "second": (2, "x")}))
    shard.sync()
    assert not shard.needs_refresh_for_query
    shard.refresh_for_query()
    checkpoint.advance(0)
    with pytest.raises(CopiesBehind):
        shard.refresh_for_query()
    checkpoint.advance(1)
    shard.refresh_for_query()
    assert scanned(shard, ["_id"]) == [("first",), ("second",)]


def test_a_refresh_without_waiting_shows_only_synced_and_replicated_rows(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.write(insert({"first": (1, "x")}))
    assert not shard.show_rows_nowait()
    shard.sync()
    assert shard.show_rows_nowait()
    checkpoint = GlobalCheckpoint(on_wanted=lambda: None)
    checkpoint.start_tracking(shard.last_seq_no)
    shard.replication.set_global_checkpoint(checkpoint)
    shard.write(delete("first"))
    shard.write(insert({"second": (2, "x")}))
    shard.sync()
    assert not shard.show_rows_nowait()
    assert not shard.is_maintenance_deferred
    checkpoint.advance(shard.last_seq_no)
    for lock in (shard._core.maintenance_lock, shard._core.write_lock):
        with lock:
            assert not shard.show_rows_nowait()
    assert shard.visible_seq_no == 0
    assert shard.show_rows_nowait()
    assert scanned(shard, ["_id"]) == [("second",)]


def test_searches_fail_while_a_periodic_refresh_cannot_show_the_rows(tmp_path: Path) -> None:
    def fail(*_arguments: object, **_options: object) -> None:
        raise MemoryError

    shard = open_shard(tmp_path)
    shard.write(insert({"a": (1, "x")}))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("cratepy.storage.buffer.publishing.BufferPublisher.extend", fail)
        for attempt in (shard.show_rows, shard.blocks):
            with pytest.raises(SegmentBuildFailed):
                attempt()
    assert scanned(shard, ["_id"]) == [("a",)]


def test_deletes_during_a_refresh_wait_for_the_next_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shard = open_shard(tmp_path)
    write_rows(shard, 3)
    shard.build_segment()
    write_rows(shard, 2)
    shard.write(delete("0"))
    checkpoint = GlobalCheckpoint(on_wanted=lambda: None)
    shard.replication.set_global_checkpoint(checkpoint)
    with monkeypatch.context() as patch:
        patch.setattr(checkpoint, "wait", lambda _: shard.write(delete("1", "3")))
        shard.refresh()
    assert scanned(shard, ["c1"]) == [(1,), (2,), (3,), (4,)]
    shard.refresh()
    assert scanned(shard, ["c1"]) == [(2,), (4,)]


def test_scans_beside_a_writer_see_whole_refreshes(tmp_path: Path) -> None:
    shard = open_shard(tmp_path, definition=table(settings={"translog.durability": "ASYNC"}))
    chance = random.Random(1)
    writer = threading.Thread(target=lambda: [write_rows(shard, chance.choice((1, 1, 2, 9))) for _ in range(600)])
    writer.start()
    while writer.is_alive():
        shard.refresh()
        found = pa.chunked_array([batch.column(0) for batch in shard.scan(["_seq_no"])], pa.int64())
        assert found.to_pylist() == list(range(shard.visible_seq_no + 1))
    assert shard.row_count() > 0


def test_rollups_and_change_feeds_build_no_segment(tmp_path: Path) -> None:
    definition = table((("ts", TIMESTAMPTZ),), is_published=True)
    shard = open_shard(tmp_path, definition=definition)
    schema, whole = pa.schema(map(stored_field, definition.columns)), HashRange.of_shard(0, shards=1, routing_shards=1)

    def write(id: str, time: int) -> None:
        shard.write(WriteBatch(kind="index", ids=[id], rows=TupleRow(schema, [time]), primary_term=1))

    for row_id, time in (("a", 1_000), ("b", 5_000), ("c", 9_000)):
        write(row_id, time)
    cursor = shard.changes.read(None, whole).cursor
    mark, _ = shard.find_changes(shard.pin(["c1"]), "c1", None, 0)
    for changed in ((5_000, 6_000), (6_000, 7_000)):
        write("b", changed[1])
        page = shard.changes.read(cursor, whole)
        assert page.rows is not None
        assert page.rows.column("_id").to_pylist() == ["b"]
        cursor = page.cursor
        mark, spans = shard.find_changes(shard.pin(["c1"]), "c1", mark, 0)
        covered = [time for time in range(1_000, 10_000, 1_000) if any(low <= time < end for low, end in spans)]
        assert tuple(covered) == changed
    assert not shard.segments()


def test_a_text_search_finds_the_rows_that_were_refreshed_before_the_table_had_an_index(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    write_rows(shard, 2)
    shard.refresh()
    indexed = ColumnDefinition(oid=3, name="w", type=TEXT, index="fulltext", analyzer="standard")
    shard.update_definition(msgspec.structs.replace(table(), columns=(*table().columns, indexed), version=2))
    query = MatchQuery(sources=(IndexedSource("c3"),), text="word")
    request = SearchRequest(queries=(query,), required=0, sources=("_id", "_match_0"))
    assert sum(batch.num_rows for batch in shard.search(request)) == 2
    rows = pa.record_batch({"c3": pa.array(["a word"], pa.string())})
    shard.write(WriteBatch(kind="insert", ids=["new"], rows=rows, primary_term=1))
    shard.refresh()
    assert (len(shard.segments()), shard.buffered_bytes) == (2, 0)
