"""Runs one random history on a shard with a head and on a twin without, and checks that nobody could tell them apart.

The shard with the head has two replicas, of which one is sent the records of an earlier version. All copies build
segments, merge, restart and are promoted at their own times.
"""

from __future__ import annotations

import errno
import json
import random
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Any, Final
from unittest import mock

import pyarrow as pa
from msgspec.structs import replace as replace_fields

from cratepy.errors import DiskFull, UnknownSeries
from cratepy.model.catalog.mirrors import HashRange
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.head import series_head, series_numbers, sorted_rows
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.maintenance import segment_files
from cratepy.storage.operations import ColumnRange, WriteBatch
from cratepy.storage.replica.follower import PrimaryHistory
from cratepy.storage.rows.missing_values import encode_missing_value
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.label_sets import parse_labels, to_label_text
from cratepy.storage.segment.row_order import find_order
from cratepy.storage.shard import Shard
from cratepy.storage.term_history import TermHistory
from cratepy.storage.translog.log_batches import HistoryTrimmed
from cratepy.storage.translog.log_reader import LogReader
from cratepy.storage.translog.records import decode_record
from cratepy.storage.translog.translog_file import TranslogWriter
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, SMALLINT, TEXT, TIMESTAMPTZ, array_of
from tests.named_limits import limits
from tests.storage.series import SAMPLE_COLUMNS, SERIES_COLUMNS, series_batch, stored_rows, to_ordinary
from tests.storage.shards import open_shard, table
from tests.storage.simulated_disk import SimulatedDisk

_COLUMNS: Final = (
    *SAMPLE_COLUMNS,
    ("point_id", SMALLINT),
    ("day", TIMESTAMPTZ),
    ("unit", TEXT),
    ("is_stale", BOOLEAN),
    ("count", BIGINT),
    ("note", TEXT),
    ("buckets", array_of(DOUBLE)),
)
_SORT_KEYS: Final = (
    ("metric", "series_id", "time"),
    ("metric", "series_id", "time"),
    ("series_id", "time", "point_id"),
    ("labels['host']", "time", "value"),
    ("time", "series_id"),
    ("note", "time"),
    None,
    (),
)
_SYSTEM: Final = ("_id", "_seq_no", "_primary_term", "_version")
_STEPS: Final = {
    "samples": 30,
    "change": 9,
    "retry": 2,
    "full_disk": 2,
    "get": 5,
    "scan": 10,
    "replicate": 8,
    "maintain": 9,
    "alter": 3,
    "pin": 3,
    "feed": 3,
    "restart": 1,
    "restart_replica": 2,
    "fail_over": 1,
}


@contextmanager
def small_heads() -> Iterator[None]:
    """Lower the limits, so that a few dozen rows reach several pages, blocks and ranges."""
    with (
        mock.patch.multiple(
            limits,
            SEGMENT_BLOCK_ROWS=16,
            HEAD_BLOCK_BYTES=1_200,
            HEAD_BLOCK_CELLS_MAX=170,
            HEAD_PADDING_SHARE=1e-5,
            HEAD_RANGE_ROWS_MAX=40,
            HEAD_INHERITED_SERIES_MAX=6,
            TRANSLOG_SERIES_BYTES_MAX=6_000,
            CHANGE_PAGE_ROWS=25,
            DIRECTORY_PAGE_STRINGS=2,
            MERGE_SEGMENTS=3,
        ),
        mock.patch.object(series_head, "_PAGE_ROWS", 4),
        mock.patch.object(sorted_rows, "_COMPARED_ROWS", 5),
        mock.patch.object(series_numbers, "_RECENT_IDS_MIN", 3),
    ):
        yield


class Twins:
    """The copies of one history. ``seen`` counts the situations that it has reached."""

    def __init__(self, seed: int) -> None:
        self.chance = chance = random.Random(seed)
        self.seen: Counter[str] = Counter()
        self.definition = table(
            _COLUMNS,
            primary_key=("series_id", "time", "point_id", "day"),
            sort_key=chance.choice(_SORT_KEYS),
            is_published=chance.random() < 0.5,
        )
        self._change_column("count", is_inferred=True)
        self._series_columns = {*SERIES_COLUMNS, "day", "unit"}
        self._series_ids = [chance.getrandbits(64) - 2**63 for _ in range(chance.choice((2, 5, 12)))]
        #: The time of each series' last sample. One clock is far ahead.
        self._clocks = dict.fromkeys(self._series_ids, 1_000) | {self._series_ids[0]: 50_000}
        self._units = dict.fromkeys(self._series_ids, "s")
        self._keys: list[tuple[int, int, int]] = []
        self._requests: list[WriteBatch] = []
        self._pinned: list[tuple[int, list[str], tuple[str, ...]]] = []
        self._term = 1
        self._disk = SimulatedDisk()
        self.twin = self._open("twin")
        self.primary = self._open("first")
        self._lead()
        nothing = PrimaryHistory(TermHistory((), -1), -1)
        self.replica = self._open("second", nothing)
        self.old_replica = self._open("old", nothing)

    def _open(self, name: str, following: PrimaryHistory | None = None) -> Shard:
        path = Path("/") / name
        return open_shard(
            path,
            definition=self.definition,
            files=self._disk,
            primary_term=self._term,
            following=following,
            allocation_id=name,
        )

    def _lead(self) -> None:
        self.primary.replication.set_global_checkpoint(GlobalCheckpoint(on_wanted=lambda: None))
        self.primary.replication.pin_files()

    def run(self, steps: int) -> None:
        slow_steps = {name: self._write_head_slowly(getattr(segment_files, name)) for name in ("write_head", "commit")}
        with mock.patch.multiple(segment_files, **slow_steps):
            for step in self.chance.choices(list(_STEPS), list(_STEPS.values()), k=steps):
                getattr(self, step)()
            self._catch_up()
            self.restart_replica()
            for shard in (self.primary, self.replica, self.old_replica):
                self._compare_scans(shard)
            self.restart()
            self.scan()

    # --- writes ------------------------------------------------------------------------------------------------------

    def _draw_key(self, late_share: float) -> tuple[int, int, int]:
        chance = self.chance
        if self._keys and chance.random() < late_share:
            series, time, point = chance.choice(self._keys[-chance.choice((3, 30, 1_000)) :])
            key = chance.choice(((series, time, point),) * 3 + ((series, time - 1, point), (series, time, point + 1)))
        else:
            series = chance.choice(self._series_ids)
            self._clocks[series] += chance.choice((10, 10, 300))
            key = series, self._clocks[series], 0
        self._keys.append(key)
        return key

    def _draw_rows(self, count: int, late_share: float) -> pa.RecordBatch:
        chance, rows = self.chance, []
        optional = {"is_stale", "count", "note", "buckets", "added", "filled"}
        absent = {name for name in sorted(optional) if chance.random() < (0.05 if name == "filled" else 0.4)}
        for _ in range(count):
            series, time, point = self._draw_key(late_share)
            if chance.random() < 0.05:
                self._units[series] = chance.choice(("s", "ms", None))
            labels = {"host": f"h{series % 3}", "cores": series % 4, f"k{series % 2}": 'ü"'}
            row = {
                "time": time,
                "metric": f"m{series % 2}",
                "labels": None if series % 7 == 0 else json.dumps(labels, separators=(",", ":")),
                "series_id": series,
                "value": chance.choice((0.0, -0.0, 1.5, None, float(time))),
                "point_id": point,
                "day": 86_400_000,
                "unit": self._units[series],
                "is_stale": chance.choice((True, False, None)),
                "count": chance.choice((None, 7, time)),
                "note": chance.choice((None, "", "a note")),
                "buckets": chance.choice((None, [], [1.0, None, float(time)])),
                "added": chance.choice((None, "x")),
                "filled": chance.choice((None, 3)),
            }
            rows.append({name: value for name, value in row.items() if name not in absent})
        return stored_rows(self.definition, rows)

    def _write(self, batch: WriteBatch, ordinary: WriteBatch) -> None:
        found, expected = self.primary.write(batch), self.twin.write(ordinary)
        assert list(found.failures) == list(expected.failures)
        assert list(found.versions) == list(expected.versions)
        assert (found.first_seq_no, found.primary_term) == (expected.first_seq_no, expected.primary_term)
        self.seen["refused rows"] += len(found.failures)

    def samples(self) -> None:
        rows = self._draw_rows(self.chance.choice((1, 3, 8, 20)), self.chance.choice((0, 0, 0.1, 0.6)))
        operation = f"request {len(self._keys)}"
        batch = series_batch(self.definition, rows, self._series_columns, primary_term=self._term, operation=operation)
        self._requests.append(batch)
        self._write(batch, to_ordinary(batch))

    def retry(self) -> None:
        if self._requests and self._requests[-1].primary_term == self._term:
            self._write(self._requests[-1], to_ordinary(self._requests[-1]))

    def full_disk(self) -> None:
        """Have a write refused, which must leave no trace of its rows or its series."""
        batch = series_batch(self.definition, self._draw_rows(5, 0), self._series_columns, primary_term=self._term)
        is_new = self.twin.get(batch.ids, ()).count(None) > 0
        with mock.patch.object(TranslogWriter, "append", side_effect=OSError(errno.ENOSPC, "No space left on device")):
            try:
                self.primary.write(batch)
            except DiskFull:
                is_new = False
        assert not is_new, "rows were written to a full disk"

    def change(self) -> None:
        """Insert, replace or delete rows in their ordinary form."""
        rows = self._draw_rows(self.chance.choice((1, 2, 6, 30, 130)) if self.chance.random() < 0.3 else 2, 0.8)
        batch = to_ordinary(series_batch(self.definition, rows, self._series_columns, primary_term=self._term))
        kind = self.chance.choice(("insert", "index", "delete", "delete"))
        expected = None
        if kind != "insert" and self.chance.random() < 0.5:
            expected = self.twin.get(batch.ids, ("_seq_no", "_primary_term"))
        batch = replace(batch, kind=kind, rows=None if kind == "delete" else batch.rows, expected=expected)
        self._write(batch, batch)

    # --- reads -------------------------------------------------------------------------------------------------------

    @property
    def _sources(self) -> tuple[str, ...]:
        return (*_SYSTEM, *(f"c{column.oid}" for column in self.definition.columns), "c3['host']", "c3['cores']")

    def get(self) -> None:
        rows = self._draw_rows(self.chance.choice((3, 3, 140)), 0.9)
        ids = [*to_ordinary(series_batch(self.definition, rows, self._series_columns)).ids, "no key"]
        sources = self.chance.choice((self._sources, ("_doc", "_version")))
        assert repr(self.primary.get(ids, sources)) == repr(self.twin.get(ids, sources))
        assert self.primary.are_all_new(ids[:2]) <= (self.twin.get(ids[:2], ()) == [None, None])

    def scan(self) -> None:
        self._compare_scans(self.primary)

    def _compare_scans(self, shard: Shard, *, refreshes: bool = True) -> None:
        if refreshes:
            shard.refresh()
        self.twin.refresh()
        sources = self._sources
        assert _list_rows(shard.scan(sources)) == _list_rows(self.twin.scan(sources))
        assert shard.row_count() == self.twin.row_count()
        time = self.chance.choice(self._keys or [(0, 0, 0)])[1]
        for wanted in (ColumnRange("c1", time, time), ColumnRange("c2", "m1", "m1"), ColumnRange("c5", 1.5, 1.5)):
            found = _count_matches(shard.scan([wanted.source], ranges=[wanted]), wanted)
            assert found == _count_matches(self.twin.scan([wanted.source]), wanted)
        shard.blocks((), self._check_segments)

    def _check_segments(self, segments: Sequence[SearchableSegment], layout: Layout) -> dict[object, Sequence[int]]:
        for live in segments:
            if isinstance(live.segment, HeadSegment):
                self.seen["head segments with deletes" if live.deletes else "head segments"] += 1
                _check_directory(live.segment, layout)
            for run in live.segment.runs:
                blocks = [live.segment.blocks[index] for index in run.blocks]
                key = [source for source in run.sorted_by if blocks[0].has(source)]
                if key:
                    self.seen["sorted runs"] += 1
                    columns = [pa.concat_arrays([block.column(source) for block in blocks]) for source in key]
                    assert find_order(columns) is None, f"a run is not sorted by {key}"
        return {}

    def pin(self) -> None:
        """Check the snapshots that are still kept, and pin another."""
        for seq_no, rows, sources in self._pinned:
            if sources == self._sources and (fixed := self.primary.as_of(seq_no)) is not None:
                self.seen["snapshots"] += 1
                assert _list_rows(fixed.scan(sources)) == rows
        self.scan()
        self._pinned = [
            *self._pinned[-2:],
            (self.primary.pin(["c1"]).seq_no, _list_rows(self.primary.scan(self._sources)), self._sources),
        ]

    def feed(self) -> None:
        """Read all changes as a resize or a subscription does."""
        if self.definition.is_published:
            assert self._read_feed(self.primary) == self._read_feed(self.twin)
            self.seen["feeds of heads"] += self.primary.has_head

    def _read_feed(self, shard: Shard) -> tuple[list[str], list[str]]:
        everything = HashRange.of_shard(0, shards=self.definition.shards, routing_shards=self.definition.routing_shards)
        page = shard.changes.read(None, everything)
        rows = [] if page.rows is None else page.rows.to_pylist()
        while not page.is_last:
            page = shard.changes.read(page.cursor, everything)
            rows += [] if page.rows is None else page.rows.to_pylist()
        return list(map(repr, rows)), list(shard._core.tombstones.by_id)

    # --- maintenance -------------------------------------------------------------------------------------------------

    def maintain(self) -> None:
        shard = self.chance.choice((self.primary, self.primary, self.replica, self.old_replica, self.twin))
        self.chance.choice((shard.build_segment, shard.flush, shard.flush, shard.merge))()

    def _write_head_slowly(self, write_head: Any) -> Any:
        """Return a function that writes or commits a head after the primary has taken more rows and refreshes."""

        def write(*arguments: Any, **options: Any) -> Any:
            if self.primary._core.is_writing_buffer and not self.primary.is_closed:
                for _ in range(self.chance.randrange(3)):
                    self.chance.choice((self.samples, self.change, self.get))()
                    self._refresh_beside()
            return write_head(*arguments, **options)

        return write

    def _refresh_beside(self) -> None:
        try:
            # This thread is the builder, so a refresh that has to wait for the build would wait for ever.
            with mock.patch.object(self.primary._maintainer, "_take_turn", side_effect=BlockingIOError):
                self.primary.refresh()
        except BlockingIOError:
            self.seen["refreshes that wait"] += 1
        else:
            self.seen["refreshes beside a build"] += 1
            self._compare_scans(self.primary, refreshes=False)

    def _change_column(self, name: str, **changes: Any) -> None:
        columns = self.definition.columns
        changed = tuple(replace_fields(column, **changes) if column.name == name else column for column in columns)
        self.definition = replace_fields(self.definition, columns=changed)

    def alter(self) -> None:
        definition = self.definition
        oid = 100 + definition.version
        match self.chance.choice(("add", "default", "drop", "widen", "sort", "divide")):
            case "add" if definition.column("added") is None:
                added = ColumnDefinition(oid=oid, name="added", type=TEXT)
                self.definition = replace_fields(definition, columns=(*definition.columns, added))
            case "default" if definition.column("filled") is None:
                value = encode_missing_value(pa.array([42], pa.int64()))
                added = ColumnDefinition(oid=oid, name="filled", type=BIGINT, missing_value=value)
                self.definition = replace_fields(definition, columns=(*definition.columns, added))
            case "drop":
                name = self.chance.choice(("added", "filled", "unit", "buckets"))
                kept = tuple(column for column in definition.columns if column.name != name)
                self.definition = replace_fields(definition, columns=kept)
            case "widen":
                self._change_column("count", type=DOUBLE)
                self._pinned = []
            case "sort":
                self.definition = replace_fields(definition, sort_key=self.chance.choice(_SORT_KEYS))
            case "divide":
                self._series_columns ^= {"unit"}
        self.definition = replace_fields(self.definition, version=definition.version + 1)
        for shard in (self.primary, self.replica, self.old_replica, self.twin):
            shard.update_definition(self.definition)

    # --- replicas ----------------------------------------------------------------------------------------------------

    def replicate(self) -> None:
        if self.chance.random() < 0.3:
            self.primary.replication.trim_feed(self.primary.last_seq_no)
        self._send(self.chance.choice((self.replica, self.old_replica)), self.chance.choice((1, 5_000, 10**6)))

    def _send(self, replica: Shard, size: int) -> None:
        """Send one batch, from memory or else from the files, and leave some of its operations unapplied."""
        reader = self.primary.replication.log_reader(after=replica.replication.logged_seq_no)
        reader.format = 2 if replica is self.old_replica else 3
        reader.references_after = None if replica is self.old_replica else reader.after
        self._send_from(reader, replica, size)

    def _send_from(self, reader: LogReader, replica: Shard, size: int) -> None:
        try:
            frame = reader.read_nowait(size)
        except HistoryTrimmed:
            self.seen["batches from files"] += 1
            frame = reader.read(size)
        checkpoint = replica.replication.logged_seq_no
        if frame is not None:
            assert reader.format == 3 or all(decode_record(record)[0].kind != "series" for record in frame.records)
            checkpoint = self.chance.choice((checkpoint, *frame.ends))
        try:
            replica.replication.replicate(frame, primary_term=self._term, global_checkpoint=checkpoint)
        except UnknownSeries:
            assert frame is not None
            self.seen["refused references"] += 1
            reader.repeat_with_labels(frame)
            self._send_from(reader, replica, size)
        else:
            kinds = [decode_record(record)[0].kind for record in frame.records] if frame else []
            self.seen["resolved references"] += kinds.count("references")

    def _catch_up(self) -> None:
        for replica in (self.replica, self.old_replica):
            while replica.last_seq_no < self.primary.last_seq_no:
                self._send(replica, 10**6)

    def restart(self) -> None:
        self._catch_up()
        self._requests, self._pinned = [], []
        self.seen["replayed heads"] += self.primary.has_head
        self.primary.close()
        self.primary = self._open(self.primary.allocation_id)
        self._lead()

    def restart_replica(self) -> None:
        """Reopen the replica, which finds the operations that it has not applied in its own log."""
        logged, applied = self.replica.replication.logged_seq_no, self.replica.last_seq_no
        self.replica.close()
        history = PrimaryHistory(self.primary.replication.term_history(), applied)
        self.replica = self._open(self.replica.allocation_id, history)
        assert self.replica.replication.logged_seq_no == logged

    def fail_over(self) -> None:
        """Promote the replica, and bring the primary back as a replica."""
        self._catch_up()
        self._pinned = []
        self._term += 1
        self.seen["promoted heads"] += self.replica.has_head
        former, self.primary = self.primary, self.replica
        former.close()
        self.primary.replication.promote(self._term)
        self._lead()
        history = PrimaryHistory(self.primary.replication.term_history(), self.primary.last_seq_no)
        self.replica = self._open(former.allocation_id, history)
        self.old_replica.replication.follow(history, primary_term=self._term)


def _list_rows(batches: Sequence[pa.RecordBatch]) -> list[str]:
    return sorted(repr(row) for batch in batches for row in batch.to_pylist())


def _count_matches(batches: Sequence[pa.RecordBatch], wanted: ColumnRange) -> int:
    columns = (batch.column(0).cast(pa.int64()) if wanted.source == "c1" else batch.column(0) for batch in batches)
    return sum(column.to_pylist().count(wanted.minimum) for column in columns)


def _check_directory(segment: HeadSegment, layout: Layout) -> None:
    """Check that the stretches, columns and labels of a directory describe exactly the rows of the blocks."""

    def read(source: str) -> list[Any]:
        array = pa.concat_arrays([block.column(source) for block in segment.blocks])
        return (array.cast(pa.int64()) if source == "c1" else array).to_pylist()

    directory = segment.directory
    assert directory.entry is not None
    assert directory.entry.time is not None
    stretches, times = directory.list_stretches(None), read("c1")
    assert (directory.entry.time.minimum, directory.entry.time.maximum) == (min(times), max(times))
    for _, first, length, first_time, last_time, gap_bits in stretches.table.T.tolist():
        of_stretch = times[first : first + length]
        assert (of_stretch[0], of_stretch[-1], of_stretch) == (first_time, last_time, sorted(of_stretch))
        assert all(later - time < 2**gap_bits for time, later in pairwise(of_stretch))
        assert len(set(of_stretch)) == length or not directory.entry.time.is_unique
        assert not any(first < start < first + length for start in segment.starts)
    series = stretches.series.repeat(stretches.lengths)
    objects = [parse_labels(text) for text in read("c3")]
    expected = {source: read(source) for source in ("c2", "c4")}
    expected["c3['cores']"] = [labels.get("cores") for labels in objects]
    columns = {source: directory.find_column(source, layout) for source in expected}
    entries = directory.list_labels("c3") or {}
    assert set(entries) == {name for labels in objects for name in labels}
    for name, entry in entries.items():
        columns[name] = directory.open_column(entry)
        expected[name] = [to_label_text(labels[name]) if name in labels else None for labels in objects]
    for name, column in columns.items():
        assert column is not None
        assert column.take_values(column.read_codes()[series]).to_pylist() == expected[name]
        distinct = sorted(set(expected[name]) - {None})
        assert column.find(distinct) == list(range(column.count))
