"""Runs workload steps on a shard and compares every result with the ledger, raising AssertionError on a difference.

It uses only the shard's public interface (``ShardStore.open_shard``, ``write``, ``sync``, ``refresh``, ``flush``,
``scan``, ``get`` …), so it is independent of the implementation.
"""

from __future__ import annotations

import functools
import json
import random
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal
from unittest import mock

import numpy as np
import pyarrow as pa

from cratepy.errors import DiskFull, ShardFailed
from cratepy.functions.analysis.term_tests import get_term, has_term
from cratepy.model.catalog.full_text import IndexedSource, MatchQuery
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import NEWEST_SEGMENT_FORMAT, ColumnDefinition, TableDefinition
from cratepy.model.cluster.routing import composite_id
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.operations import ColumnRange, SearchRequest, WriteBatch
from cratepy.storage.read.term_search import TermFinder
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.segment import segment_writing
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from cratepy.types.arrow import from_arrow, stored_type
from cratepy.types.data_types import BIGINT, INTEGER, TEXT, TIMESTAMPTZ_MICROS, DataType, Field, object_of
from tests.crash import ledger as ledgers
from tests.crash.disk import SECTOR, SimulatedDisk
from tests.crash.ledger import Ledger, Row, RowPlan
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.series import series_batch
from tests.storage.shards import ALWAYS_PACK

#: So much memory limits no buffer or cache. Without a figure, each of the many openings would ask the kernel for one.
_MEMORY_BYTES: Final = 64 << 30
ROOT: Final = Path("/d")
#: The minimum text length in aligned records, long enough that its length prefix always has the same size.
_LEAST_TEXT: Final = 300
#: The columns of a primary key, which follow all others, and their values by id.
_KEY_COLUMNS: Final = (("host", TEXT), ("time", BIGINT))
_KEYS: Final = {composite_id([f"h{i % 2}", str(i)], None): (f"h{i % 2}", i) for i in range(7)}
#: The same for a table of series, whose inserts go into a head. Its host is a series column outside the key.
_SERIES_COLUMNS: Final = (("host", TEXT), ("series_id", BIGINT), ("time", TIMESTAMPTZ_MICROS))
_SERIES_KEYS: Final = {composite_id([str(i % 3), str(i)], None): (f"h{i % 3 % 2}", i % 3, i) for i in range(15)}
#: The ids of a workload, by the way in which segments hold them.
_IDS: Final = {
    "stored": tuple(f"k{i}" for i in range(7)),
    "generated": tuple(f"{i % 2:012}{i * i:08}" for i in range(7)),
    "derived": tuple(_KEYS),
    "series": tuple(_SERIES_KEYS),
}
_OBJECT: Final = object_of((Field("a", INTEGER), Field("b", TEXT)))


def always_write_directories() -> Any:
    """Return a patch under which segments get directories of series and filters, however few rows they have."""
    return mock.patch.multiple(
        limits, DIRECTORY_ROWS_MIN=1, DIRECTORY_LABELED_ROWS_MIN=1, FILTER_ROWS_MIN=1, FILTER_UNMERGED_VALUES_MIN=2
    )


@dataclass(frozen=True, slots=True)
class Setup:
    """The table of a workload."""

    has_object: bool = False
    has_text_index: bool = False
    codec: str = "default"
    #: Translog records start at sector boundaries, so that a complete stale record can reappear after a new one.
    is_aligned: bool = False
    #: The copy becomes idle after every flush.
    goes_idle: bool = False
    #: Merges sort the rows, so that a scan returns them in any order.
    is_sorted: bool = False
    id_form: str = "stored"

    @property
    def columns(self) -> tuple[tuple[str, DataType], ...]:
        columns: list[tuple[str, DataType]] = [("n", BIGINT), ("t", TEXT)]
        if self.has_object:
            columns.append(("o", _OBJECT))
        if self.has_text_index:
            columns.append(("w", TEXT))
        return tuple(columns)

    @property
    def key_columns(self) -> tuple[tuple[str, DataType], ...]:
        return {"derived": _KEY_COLUMNS, "series": _SERIES_COLUMNS}.get(self.id_form, ())

    @property
    def has_head(self) -> bool:
        return self.id_form == "series"

    def definition(self) -> TableDefinition:
        return TableDefinition(
            name=RelationName("doc", "t"),
            uuid="u",
            segment_format=NEWEST_SEGMENT_FORMAT,
            oid=1,
            columns=tuple(
                ColumnDefinition(
                    oid=oid,
                    name=name,
                    type=data_type,
                    index="fulltext" if name == "w" else "plain",
                    analyzer="logs" if name == "w" else None,
                )
                for oid, (name, data_type) in enumerate(self.columns + self.key_columns, 1)
            ),
            primary_key=tuple(name for name, _ in self.key_columns[-2:]),
            sort_key=self._sort_key(),
            settings={} if self.codec == "default" else {"codec": self.codec},
        )

    def _sort_key(self) -> tuple[str, ...] | None:
        if not self.is_sorted:
            return ()
        if self.has_head:
            return ("host", "series_id", "time")
        if self.has_object:
            return ("o['b']", "n")
        return ("w",) if self.has_text_index else None if self.key_columns else ("t",)

    def schema(self) -> pa.Schema:
        columns = enumerate(self.columns + self.key_columns, 1)
        return pa.schema([pa.field(f"c{i}", stored_type(t)) for i, (_, t) in columns])

    def values(self, number: int) -> tuple[Any, ...]:
        """Return the SQL values of the row with this number."""
        values: list[Any] = [number, ledgers.text_of(number)]
        if self.has_object:
            values.append(ledgers.object_of(number))
        if self.has_text_index:
            values.append(ledgers.words_of(number))
        return tuple(values)

    def stored(self, number: int) -> list[Any]:
        return [json.dumps(value) if isinstance(value, dict) else value for value in self.values(number)]


@dataclass(frozen=True, slots=True)
class Write:
    """A write step. Its rows are chosen when it runs, because the expected versions depend on the current contents."""

    kind: Literal["insert", "index", "delete"]
    seed: int
    rows: int
    is_plain: bool


Maintenance = Literal["sync", "build", "flush", "merge", "optimize", "expunge", "reopen", "term", "get"]
Step = Write | Maintenance

_MAINTENANCE: Final[tuple[Maintenance, ...]] = (
    *("sync",) * 9,
    *("build",) * 5,
    *("flush",) * 4,
    *("merge",) * 3,
    "optimize",
    "expunge",
    "reopen",
    "term",
    "get",
)


def draw_setup(seed: int, *, text_share: float) -> Setup:
    chance = random.Random(f"setup {seed}")
    goes_idle = seed % 7 in (0, 6)  # This leaves the histories that tests replay as they were found.
    if seed % 5 == 2:
        has_object, is_sorted = chance.random() < 0.3, chance.random() < 0.8
        return Setup(has_object=has_object, goes_idle=goes_idle, is_sorted=is_sorted, id_form="series")
    if chance.random() < 0.2:
        return Setup(is_aligned=True, goes_idle=goes_idle)
    return Setup(
        has_object=chance.random() < 0.3,
        has_text_index=chance.random() < text_share,
        codec=chance.choice(("default", "best_compression")),
        goes_idle=goes_idle,
        is_sorted=chance.random() < 0.5,
        id_form=chance.choice(("stored", "generated", "derived")),
    )


def draw_steps(chance: random.Random, count: int, setup: Setup) -> list[Step]:
    steps: list[Step] = []
    while len(steps) < count:
        if setup.is_aligned and chance.random() < 0.65:
            steps.append(Write("index", chance.getrandbits(30), 1, is_plain=True))
            continue
        if setup.is_aligned:
            steps.append(chance.choice(("flush", "flush", "sync", "build", "reopen")))
            continue
        if setup.has_head and chance.random() < 0.35:
            steps.append(Write("insert", chance.getrandbits(30), chance.randint(1, 5), is_plain=False))
        elif chance.random() < 0.52:
            kind = chance.choices(("index", "insert", "delete"), (6, 3, 3))[0]
            rows = 1 if chance.random() < 0.5 else chance.randint(2, 4)
            steps.append(Write(kind, chance.getrandbits(30), rows, chance.random() < 0.6))  # type: ignore[arg-type]
        else:
            steps.append(chance.choice(_MAINTENANCE))
    return steps


def shrink_limits() -> None:
    """Lower some limits, so that a tiny workload exercises every mechanism. Use it only in a dedicated process."""
    for name, value in (
        ("MERGE_SEGMENTS", 3),
        ("SPLIT_OBJECTS_MIN", 3),
        ("TRANSLOG_RESERVE_BYTES_MIN", 1_024),
        ("TRANSLOG_RESERVE_BYTES_MAX", 4_096),
    ):
        assert hasattr(limits, name), name
        setattr(limits, name, value)
    vars(segment_writing)["BALANCED"] = ALWAYS_PACK


@dataclass(slots=True)
class Session:
    """One run of the shard, from opening to a crash or a clean close."""

    setup: Setup
    files: FileSystem
    ledger: Ledger
    clock: FakeClock
    root: Path = ROOT
    #: A mutant: acknowledge writes before the translog is synced.
    acknowledges_early: bool = False
    shard: Shard = field(init=False)
    store: ShardStore = field(init=False)

    def open(self, *, create: bool) -> None:
        """Create a store and open the shard in it."""
        self.store = ShardStore(self.root, clock=self.clock, files=self.files, memory_bytes=_MEMORY_BYTES)
        self.shard = self.store.open_shard(
            self.setup.definition(), 0, "a", primary_term=self.ledger.primary_term, create=create
        )

    # --- steps -------------------------------------------------------------------------------------------------------

    def perform(self, step: Step) -> None:
        shard, ledger = self.shard, self.ledger
        match step:
            case Write():
                self._write(step)
            case "sync" if ledger.count % 2 and not self.setup.has_text_index:
                # A refresh syncs too, because a row that a scan has seen must survive. It writes no other file.
                shard.refresh()
                ledger.acknowledge()
                self.check_scan(ledger.now)
            case "sync":
                shard.sync()
                ledger.acknowledge()
            case "build":
                shard.build_segment()
            case "flush":
                shard.flush()
                ledger.acknowledge()
                if self.setup.goes_idle:
                    shard.make_idle()
            case "merge":
                shard.merge(pause=self._run_steps_during_merge)
            case "optimize":
                shard.optimize(max_num_segments=1)
                ledger.acknowledge()
            case "expunge":
                shard.optimize(only_expunge_deletes=True, flush=False)
            case "reopen":
                shard.close()
                if shard.failure is not None:
                    raise ShardFailed(shard.failure)
                ledger.acknowledge()
                self.open(create=False)
                self.check_after_opening()
            case "term":
                ledger.primary_term += 1
            case "get":
                self.check_gets()

    def _write(self, step: Write) -> None:
        ledger = self.ledger
        before = ledger.count
        plans = self._plans(step)
        expected = ledger.write(step.kind, plans)
        rows: pa.RecordBatch | TupleRow | None = None
        if step.kind != "delete":
            numbers = [plan.number for plan in plans if plan.number is not None]
            keys = [_KEYS.get(plan.id) or _SERIES_KEYS.get(plan.id, ()) for plan in plans]
            if step.is_plain and len(plans) == 1 and not self.setup.has_object:
                rows = TupleRow(self.setup.schema(), self.setup.values(numbers[0]) + keys[0])
            else:
                schema = self.setup.schema()
                stored = ([*self.setup.stored(number), *key] for number, key in zip(numbers, keys, strict=True))
                columns = zip(*stored, strict=True)
                arrays = [pa.array(column, f.type) for column, f in zip(columns, schema, strict=True)]
                rows = pa.RecordBatch.from_arrays(arrays, schema=schema)
        wanted = [plan.expected for plan in plans]
        batch = WriteBatch(
            kind=step.kind,
            ids=[plan.id for plan in plans],
            rows=rows,
            primary_term=ledger.primary_term,
            expected=wanted if any(wanted) else None,
        )
        if self.setup.has_head and step.kind == "insert" and isinstance(rows, pa.RecordBatch):
            batch = series_batch(self.setup.definition(), rows, ("host", "series_id"), primary_term=ledger.primary_term)
        # An awaited record may stay buffered until the next sync.
        is_awaited = random.Random(step.seed).random() < 0.6
        try:
            if isinstance(rows, TupleRow) and batch.expected is None:
                if self._write_row(batch.ids[0], rows, is_awaited=is_awaited):
                    assert (expected.failures, expected.versions) == ([], [1]), expected
                    return
            result = self.shard.write(batch, is_awaited=is_awaited)
        except Exception:
            if self.shard.failure is None:
                ledger.take_back(before)
            raise
        assert list(result.failures) == expected.failures, (result.failures, expected.failures)
        assert list(result.versions) == expected.versions, (result.versions, expected.versions)
        if ledger.count > before:
            assert result.first_seq_no == expected.first_seq_no, (result.first_seq_no, expected.first_seq_no)
        if self.acknowledges_early:
            ledger.acknowledge()

    def _write_row(self, row_id: str, row: TupleRow, *, is_awaited: bool) -> bool:
        """Insert a row through the single-row fast path. Return False if its id already exists."""
        shard, ledger = self.shard, self.ledger
        written = shard.write_row(row_id, row, primary_term=ledger.primary_term, is_awaited=is_awaited)
        if written is None:
            return False
        # A concurrent flush starts a new generation, whose header advances the position.
        assert written[0] <= shard.position, (written, shard.position)
        if self.acknowledges_early:
            ledger.acknowledge()
        return True

    def _plans(self, step: Write) -> list[RowPlan]:
        chance = random.Random(step.seed)
        ids = chance.sample(_IDS[self.setup.id_form], step.rows)
        if step.rows > 2 and chance.random() < 0.2:
            ids[-1] = ids[0]
        plans = []
        for row_id in ids:
            number = None
            if step.kind != "delete":
                number = self._new_number(row_id)
            expected = None
            old = self.ledger.now.get(row_id)
            if step.kind != "insert" and old is not None and chance.random() < 0.4:
                expected = (old.seq_no + (chance.random() < 0.2), old.primary_term)
            plans.append(RowPlan(row_id, number, expected))
        return plans

    def _new_number(self, row_id: str) -> int:
        number = self.ledger.next_number
        self.ledger.next_number += 1
        if not self.setup.is_aligned:
            return number
        stats = self.shard.stats()
        end = (
            stats.translog_bytes
            + _record_bytes()[not stats.translog_operations, row_id in self.ledger.now]
            + _LEAST_TEXT
        )
        return ledgers.sized(number, _LEAST_TEXT + -end % SECTOR)

    def _run_steps_during_merge(self, written_bytes: int) -> None:
        """Run random steps in the middle of a merge, so that rows being merged are deleted and refreshed."""
        chance = random.Random(self.ledger.next_number * 1_000 + written_bytes)
        beside: list[Step] = [
            Write(chance.choice(("index", "delete")), chance.getrandbits(30), 2, is_plain=False),
            chance.choice(("sync", "build", "flush")),
        ]
        for step in beside[: chance.randrange(3)]:
            self.perform(step)

    # --- checks ------------------------------------------------------------------------------------------------------

    def check_after_opening(self) -> None:
        """Check after opening that the shard holds a prefix of the started operations that includes all acknowledged
        ones.
        """
        count = self.shard.stats().max_seq_no + 1
        ledger = self.ledger
        assert count >= ledger.acknowledged, f"{ledger.acknowledged - count} acknowledged operations are lost"
        assert count <= ledger.count, f"{count - ledger.count} operations appear from nowhere"
        if self._is_all_visible():
            self.check_scan(ledger.states[count])
        ledger.restart(count)
        self.check_gets()

    def _is_all_visible(self) -> bool:
        """Refresh if rows are still buffered. Return False if a full disk prevents that."""
        if self.shard.stats().buffered_rows == 0:
            return True
        try:
            self.shard.refresh()
        except DiskFull:
            return False
        return True

    def check_scan(self, state: dict[str, Row]) -> None:
        """Check that a full scan returns exactly the state, in seq_no order unless merges or a head sort the rows."""
        columns = [f"c{i}" for i in range(1, len(self.setup.columns) + 1)]
        sources = ["_id", "_seq_no", "_primary_term", "_version", *columns]
        if self.setup.has_head:
            hosts = [row for batch in self.shard.scan(["_id", f"c{len(columns) + 1}"]) for row in _tuples(batch)]
            assert all(host == _SERIES_KEYS[row_id][0] for row_id, host in hosts), hosts
        if self.setup.has_object:
            sources += ["c3['a']", "c3['b']"]
        found = [row for batch in self.shard.scan(sources) for row in _tuples(batch)]
        rows = sorted(state.values(), key=lambda row: row.seq_no)
        expected = [
            (
                row.id,
                row.seq_no,
                row.primary_term,
                row.version,
                *self.setup.values(row.number),
                *self._leaves(row.number),
            )
            for row in rows
        ]
        if self.setup.has_object:
            found = [(*row[:6], None if row[6] is None else json.loads(row[6]), *row[7:]) for row in found]
        if self.setup.is_sorted or self.setup.has_head:
            found.sort(key=lambda row: row[1])
        assert found == expected, difference("scan", found, expected)
        assert self.shard.row_count() == len(expected), (self.shard.row_count(), len(expected))
        self._check_directories()
        if self.setup.has_text_index:
            self._check_search(state)
            self._check_words()

    def _check_words(self) -> None:
        """Look up words of each column in the filters, which a table gets because it has the analyzer for logs."""
        for block in self.shard.blocks():
            if block.live.segment.filters is None:
                continue
            for _, source in block.layout.columns[1 : len(self.setup.columns)]:
                values = from_arrow(block.column(source), block.layout.types[source])
                word = re.findall("w?[0-9]+", f"0 {values[-1]}")[-1]
                live = block.stored_positions(np.arange(block.row_count))
                among = np.isin(np.arange(block.stored.row_count), live)
                found = TermFinder(get_term(word, False)).find_rows(block, source, among, uses_filters=True)
                assert found[live].tolist() == [has_term(value, word, False) for value in values], (source, word)

    def _check_directories(self) -> None:
        """Check that each directory of series has the values of its segment's rows, and that no filter hides one."""
        self.shard.blocks((), _compare_directories)
        self.shard.blocks((), _probe_filters)

    def _check_search(self, state: dict[str, Row]) -> None:
        """Check a search with one query that every row with words matches and a second, optional query."""
        source = f"c{len(self.setup.columns)}"
        word = ledgers.WORDS[len(state) % len(ledgers.WORDS)]
        queries = tuple(MatchQuery(sources=(IndexedSource(source),), text=text) for text in ("Common", word))
        request = SearchRequest(queries=queries, required=1, sources=("_id", "_match_1"))
        if self.setup.has_object:
            found = [row for batch in self.shard.search(request) for row in _tuples(batch)]
        else:  # These searches read the write buffer, so that refreshes write no segments.
            with_word = set(self._list_matches(queries))
            found = [(row_id, row_id in with_word) for row_id in self._list_matches(queries[:1])]
        rows = sorted(state.values(), key=lambda row: row.seq_no)
        words = [(row.id, ledgers.words_of(row.number)) for row in rows]
        expected = [(row_id, word in text.split()) for row_id, text in words if text is not None]
        if self.setup.is_sorted:
            found, expected = sorted(found), sorted(expected)
        assert found == expected, difference(f"search of {word}", found, expected)

    def _list_matches(self, queries: tuple[MatchQuery, ...]) -> list[str]:
        matches = self.shard.matches(SearchRequest(queries=queries, required=len(queries), sources=("_id",)))
        columns = (block.column("_id", matches.positions(block)) for block in self.shard.blocks_of(matches))
        return [row_id for column in columns for row_id in column.to_pylist()]

    def _leaves(self, number: int) -> tuple[Any, ...]:
        if not self.setup.has_object:
            return ()
        value = ledgers.object_of(number) or {}
        return value.get("a"), value.get("b")

    def check_more(self) -> None:
        """Run the extra checks that only some tests need: min/max, a single-column scan, and all file checksums."""
        shard = self.shard
        numbers = [row.number for row in self.ledger.now.values()]
        bounds = shard.bounds("c1")
        if numbers and bounds is not None and bounds.minimum is not None:
            assert bounds.minimum <= min(numbers), (bounds, numbers)
            assert bounds.maximum is not None
            assert bounds.maximum >= max(numbers), (bounds, numbers)
        found = sorted(value for batch in shard.scan(["c1"]) for value in batch.column(0).to_pylist())
        assert found == sorted(numbers), difference("scan of c1", found, sorted(numbers))
        shard.verify()

    def check_gets(self) -> None:
        """Check a real-time get of every id, including absent ones."""
        sources = ["_seq_no", "_primary_term", "_version", *(f"c{i}" for i in range(1, len(self.setup.columns) + 1))]
        state = self.ledger.now
        ids = _IDS[self.setup.id_form]
        found = self.shard.get(ids, sources)
        for row_id, row in zip(ids, found, strict=True):
            old = state.get(row_id)
            expected = (
                None if old is None else (old.seq_no, old.primary_term, old.version, *self.setup.values(old.number))
            )
            assert row == expected, difference(f"get of {row_id}", row, expected)


def _tuples(batch: pa.RecordBatch) -> Iterator[tuple[Any, ...]]:
    return zip(*(column.to_pylist() for column in batch.columns), strict=True)


def difference(what: str, found: Any, expected: Any) -> str:
    """Return an abbreviated message that shows the found and the expected value."""
    return f"{what} gives {_short(found)}, expected {_short(expected)}"


def _short(value: Any) -> str:
    if isinstance(value, Sequence) and not isinstance(value, str):
        return "[" + ", ".join(_short(item) for item in value) + "]"
    text = repr(value)
    return text if len(text) <= 24 else f"{text[:20]}…({len(text)})"


@functools.cache
def _record_bytes() -> dict[tuple[bool, bool], int]:
    """Measure the overhead of an aligned record beyond its text, keyed by (is first in its translog,
    replaces a row).
    """
    found: dict[tuple[bool, bool], int] = {}
    setup = Setup(is_aligned=True)
    session = Session(setup, SimulatedDisk(), Ledger(), FakeClock())
    session.open(create=True)
    for is_first, replaces in ((True, False), (False, False), (False, True), (True, True)):
        if is_first and replaces:
            session.shard.flush()
        before = session.shard.stats().translog_bytes
        values = setup.values(ledgers.sized(1, _LEAST_TEXT))
        row = TupleRow(setup.schema(), values)
        row_id = "k0" if replaces else f"n{len(found)}"
        session.shard.write(WriteBatch(kind="index", ids=["k0" if is_first else row_id], rows=row, primary_term=1))
        found[is_first, replaces] = session.shard.stats().translog_bytes - before - _LEAST_TEXT
    return found


def _compare_directories(segments: Sequence[SearchableSegment], layout: Layout) -> dict[object, Sequence[int]]:
    """Check the directories, and choose no block, because a shard in another process could not send any back."""
    for live in segments:
        if (directory := live.segment.directory) is not None and directory.entry is not None:
            stretches = directory.list_stretches(None)
            order = stretches.first_rows.argsort()
            series = stretches.series[order].repeat(stretches.lengths[order])
            assert len(series) == live.segment.rows
            for source, entry in directory.entry.columns.items():
                column = directory.open_column(entry)
                listed = column.take_values(column.read_codes()[series]).to_pylist()
                stored = (one.column(source) for one in live.segment.blocks if one.has(source))
                values = [value for one in stored if one is not None for value in one.to_pylist()]
                assert not values or listed == values, difference(f"directory of {source}", listed, values)
    return {live.segment.key: () for live in segments}


def _probe_filters(segments: Sequence[SearchableSegment], layout: Layout) -> dict[object, Sequence[int]]:
    """Look up each stored string and integer of the segments that have filters, and choose no block."""
    for segment in (live.segment for live in segments):
        if segment.filters is None:
            continue
        worded = {name for words in segment.filters.word_filters.values() for name in words.chunks}
        for source in (segment.filters.by_source.keys() | worded) & layout.types.keys():
            for index, block in enumerate(segment.blocks):
                stored = block.column(source)
                for value in () if stored is None else stored.drop_null().to_pylist():
                    # The members of an object are looked up as those of a key that has no chunk.
                    is_object = layout.types[source] == _OBJECT
                    key, wanted = (f"{source}['b']::text", json.loads(value).get("b")) if is_object else (source, value)
                    listed = ColumnRange(key, values=frozenset([wanted]))
                    assert wanted is None or segment.filters.narrow([index], listed, layout), (key, wanted)
    return {live.segment.key: () for live in segments}
