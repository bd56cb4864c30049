"""Checks that merges sort rows into runs of the right length, and that nothing else notices.

The model of the seeded histories is a dictionary of rows. A mirror that reads small pages must reach the same rows.
"""

from __future__ import annotations

import math
import random
import weakref
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa
import pytest

from cratepy.model.catalog.mirrors import ChangeCursor, HashRange
from cratepy.model.catalog.schema import OLDEST_SEGMENT_FORMAT, TableDefinition
from cratepy.model.cluster.routing import composite_ids
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.maintenance import run_merging
from cratepy.storage.operations import WriteBatch
from cratepy.storage.replica import written_order
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.segment import derived_ids, gathered_rows, segment_writing
from cratepy.storage.segment.key_recipes import find_key_recipe, make_ids
from cratepy.storage.segment.runs import Run
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.shard import Shard
from cratepy.types.data_types import BIGINT, DOUBLE, TEXT, TIMESTAMPTZ, array_of
from tests import effort
from tests.named_limits import limits
from tests.storage.shards import delete, open_shard, rows, table

COLUMNS = (("host", TEXT), ("ts", TIMESTAMPTZ), ("x", DOUBLE), ("n", BIGINT), ("list", array_of(BIGINT)))
SOURCES = ("c1", "c2", "c3", "c4")
SORT_KEYS = (("host", "ts"), ("host", "ts"), ("x", "host"), ("host", "n"), ("ts",), ("list", "host"), (), None)
ALL = HashRange(4, 0, 4)
BLOCK_ROWS = 64
DAY_MS = 86_400_000


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", BLOCK_ROWS)
    monkeypatch.setattr(limits, "RUN_ROWS_PER_SERIES", 8)


def write(shard: Shard, values: dict[str, tuple[Any, ...]]) -> None:
    batch = rows([(*row, [row[3]]) for row in values.values()], COLUMNS)
    shard.write(WriteBatch(kind="index", ids=list(values), rows=batch, primary_term=1))


def load(shard: Shard, values: Iterable[tuple[str, int]]) -> None:
    """Write a row for each host and time, and make a segment of them."""
    first = shard.stats().max_seq_no + 1
    write(shard, {f"k{number}": (host, time, 0.5, number) for number, (host, time) in enumerate(values, first)})
    shard.build_segment()


def scrapes(hosts: int, count: int, interval_ms: int = 10_000, first: int = 0) -> list[tuple[str, int]]:
    return [(f"h{host}", step * interval_ms) for step in range(first, first + count) for host in range(hosts)]


def read(blocks: Sequence[StoredBlock], source: str) -> list[Any]:
    columns = (block.column(source) for block in blocks)
    return [value for one in columns for value in (one.cast("int64") if source == "c2" else one).to_pylist()]


def list_runs(shard: Shard) -> list[tuple[Run, Sequence[StoredBlock]]]:
    segments = dict.fromkeys(block.live.segment for block in shard.blocks())
    return [(run, one.blocks[run.blocks.start : run.blocks.stop]) for one in segments for run in one.runs]


def run_lengths(shard: Shard) -> list[int]:
    return [sum(block.row_count for block in blocks) for _, blocks in list_runs(shard)]


def rank(value: Any) -> tuple[Any, ...]:
    if value is None:
        return (2,)
    return (1,) if value != value else (0, value, math.copysign(1, value) if isinstance(value, float) else 0)


def check_runs(shard: Shard) -> None:
    """Check that runs follow each other in the order of writing, and that each has the order that it claims."""
    newest = -1
    for run, blocks in list_runs(shard):
        seq_nos = read(blocks, "_seq_no")
        assert min(seq_nos) > newest
        newest = max(seq_nos)
        keys = list(zip(*(map(rank, read(blocks, one)) for one in run.sorted_by or ("_seq_no",)), strict=True))
        assert keys == sorted(keys)


class History:
    """A shard, the rows that it should have, and a mirror that follows its changes."""

    def __init__(self, directory: Path, chance: random.Random) -> None:
        self.directory, self.chance = directory, chance
        self.definition = table(COLUMNS, is_published=True, shards=1, sort_key=chance.choice(SORT_KEYS[:4]))
        self.shard = open_shard(directory, definition=self.definition)
        self.model: dict[str, tuple[Any, ...]] = {}
        self.mirror: dict[str, int] = {}
        self.cursor: ChangeCursor | None = None
        self.hosts, self.count = chance.choice((2, 12, 40)), 0

    def change_rows(self, *_: object) -> None:
        chance = self.chance
        known = chance.sample(sorted(self.model), min(len(self.model), chance.choice((0, 1, 3, 30))))
        if known and chance.random() < 0.4:
            self.shard.write(delete(*known))
            for row_id in known:
                del self.model[row_id]
            return
        values = {}
        for row_id in [*known, *(f"k{self.count}-{index}" for index in range(chance.choice((1, 20, 150))))]:
            self.count += 1
            host = None if chance.random() < 0.02 else f"h{chance.randrange(self.hosts)}"
            time = self.count * 100 - chance.choice((0, 0, 0, 5_000))
            values[row_id] = (host, time, chance.choice((None, math.nan, -0.0, 0.0, -1.5, 7.0)), self.count)
        write(self.shard, values)
        self.model |= values

    def during_merge(self, _size: int) -> None:
        if self.model and self.chance.random() < 0.3:
            self.shard.write(delete(row_id := self.chance.choice(sorted(self.model))))
            del self.model[row_id]
            self.chance.choice((self.shard.refresh, self.shard.build_segment, self.pull, lambda: None))()

    def pull(self) -> bool:
        page = self.shard.changes.read(self.cursor, ALL)
        for row_id in page.deleted:
            self.mirror.pop(row_id, None)
        if page.rows is not None:
            numbers = page.rows.column("c4").to_pylist()
            assert numbers == sorted(numbers)
            assert page.rows.column("c5").to_pylist() == [[number] for number in numbers]
            self.mirror.update(zip(page.rows.column("_id").to_pylist(), numbers, strict=True))
        self.cursor = page.cursor
        return page.is_last

    def step(self) -> None:
        match self.chance.choice("wwwwwwwppmmqoar"):
            case "w":
                self.change_rows()
                self.shard.build_segment()
            case "p":
                self.pull()
            case "m" | "q" as kind:
                self.shard.merge(pause=self.during_merge, is_quiet=kind == "q")
            case "o":
                self.shard.optimize(max_num_segments=self.chance.choice((None, 1, 2)), flush=False)
                self.check()
            case "a":
                key, version = self.chance.choice(SORT_KEYS), self.definition.version + 1
                self.definition = msgspec.structs.replace(self.definition, sort_key=key, version=version)
                self.shard.update_definition(self.definition)
            case "r":
                self.shard.close()
                self.shard = open_shard(self.directory, definition=self.definition, create=False)

    def check(self) -> None:
        self.shard.build_segment()
        check_runs(self.shard)
        found = []
        for batch in self.shard.scan(("_id", *SOURCES)):
            batch = batch.set_column(2, "c2", batch.column("c2").cast("int64"))
            found += [tuple(row.values()) for row in batch.to_pylist()]
        assert repr(sorted(found)) == repr(sorted((row_id, *row) for row_id, row in self.model.items()))
        ids = self.chance.sample(sorted(self.model), min(len(self.model), 30))
        assert self.shard.get(ids, ["c4"]) == [(self.model[row_id][3],) for row_id in ids]


@pytest.mark.parametrize("are_oversized", [False, True])
@pytest.mark.parametrize("seed", effort.seeds(short=3, long=60))
def test_histories_keep_their_rows_and_feed_a_mirror(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, are_oversized: bool
) -> None:
    if are_oversized:
        # Every block seems to come from a node with far more memory, and is read in pieces.
        row_bytes = 3 * limits.SEGMENT_BLOCK_BYTES // limits.SEGMENT_BLOCK_ROWS
        monkeypatch.setattr(StoredBlock, "expanded_bytes", property(lambda block: row_bytes * block.row_count))
    chance = random.Random(seed)
    monkeypatch.setattr(limits, "MERGE_SEGMENTS", 3)
    monkeypatch.setattr(limits, "CHANGE_PAGE_ROWS", chance.choice((17, 100)))
    monkeypatch.setattr(limits, "CHANGE_PAGE_BYTES", chance.choice((1_500, 100_000)))
    monkeypatch.setattr(limits, "RUN_ROWS_MAX", chance.choice((150, 10_000, 10_000)))
    monkeypatch.setattr(limits, "RUN_BYTES_MAX", chance.choice((8_000, 10**6, 10**6)))
    monkeypatch.setattr(gathered_rows, "_FOLDS_PER_RUN", limits.RUN_BYTES_MAX / chance.choice((300, 10**6)))
    monkeypatch.setattr(written_order, "_WINDOW_SHARE", chance.choice((1e-5, 0.1)))
    monkeypatch.setattr(limits, "RUN_OLD_MS", chance.choice((5_000, 5_000, DAY_MS)))
    monkeypatch.setattr(limits, "RUN_SPAN_MS", chance.choice((60_000, DAY_MS)))
    monkeypatch.setattr(limits, "MERGED_RUNS_MAX", chance.choice((3, 64)))
    monkeypatch.setattr(run_merging, "_PIECES_PER_BLOCK", chance.choice((2, 8, 256)))
    monkeypatch.setattr(run_merging, "_WINDOW_BLOCKS_MAX", chance.choice((1, 8)))
    history = History(tmp_path, chance)
    for _ in range(45):
        history.step()
    history.shard.optimize(max_num_segments=1)
    history.check()
    for _ in range(2):  # The second time is an initial copy.
        while not history.pull():
            pass
        assert history.mirror == {row_id: row[3] for row_id, row in history.model.items()}
        history.mirror, history.cursor = {}, None


def series_table(**extra: Any) -> TableDefinition:
    return table(COLUMNS, **{"sort_key": ("host", "ts"), **extra})


def optimized(directory: Path, values: list[tuple[str, int]], definition: TableDefinition | None = None) -> Shard:
    shard = open_shard(directory, definition=definition or series_table())
    load(shard, values)
    shard.optimize()
    check_runs(shard)
    return shard


@pytest.mark.parametrize(
    ("values", "lengths"),
    [
        (scrapes(4, 64), [64] * 4),
        (scrapes(32, 24), [256] * 3),
        (scrapes(32, 18), [256, 320]),
        (scrapes(32, 24)[::-1], [256] * 3),
        (scrapes(128, 4, 2 * DAY_MS), [256] * 2),
        ([(f"h{number}", number * DAY_MS // 100) for number in range(512)], [128] * 4),
    ],
    ids=["few series", "many series", "a short rest", "a backfill", "sparse series", "no series"],
)
def test_a_run_is_as_short_as_its_series_allow(
    tmp_path: Path, values: list[tuple[str, int]], lengths: list[int]
) -> None:
    shard = optimized(tmp_path, values)
    assert run_lengths(shard) == lengths
    assert {run.sorted_by for run, _ in list_runs(shard)} == {("c1", "c2")}


def test_times_that_are_unrelated_to_the_order_of_writing_do_not_end_a_run(tmp_path: Path) -> None:
    chance = random.Random(0)
    values = [(f"h{number % 128}", chance.randrange(2_000) * DAY_MS) for number in range(1_024)]
    assert run_lengths(optimized(tmp_path, values)) == [1_024]


@pytest.mark.parametrize(("limit", "value"), [("RUN_ROWS_MAX", 200), ("RUN_BYTES_MAX", 15_000)])
def test_a_run_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str, value: int) -> None:
    monkeypatch.setattr(limits, limit, value)
    assert BLOCK_ROWS < max(run_lengths(optimized(tmp_path, scrapes(128, 8)))) <= 256


@pytest.mark.parametrize("key", [("host",), ("host", "ts")])
def test_a_random_primary_key_is_sorted_only_if_it_is_declared(tmp_path: Path, key: tuple[str, ...]) -> None:
    chance = random.Random(0)
    values = [(f"{chance.getrandbits(64):x}", time) for time in range(256)]
    definition = table(COLUMNS, primary_key=key)
    shard = optimized(tmp_path, values, definition)
    assert [run.sorted_by for run, _ in list_runs(shard)] == [()] * 4
    assert not shard.merge(is_quiet=True)
    shard.update_definition(msgspec.structs.replace(definition, sort_key=key, version=2))
    shard.optimize()
    assert [len(run.sorted_by) for run, _ in list_runs(shard)] == [len(key)]


def test_a_primary_key_with_series_or_in_nearly_the_order_of_writing_is_sorted(tmp_path: Path) -> None:
    assert run_lengths(optimized(tmp_path / "a", scrapes(128, 8), table(COLUMNS, primary_key=("host", "ts")))) == [1024]
    shard = optimized(tmp_path / "b", [("h", time ^ 3) for time in range(128)], table(COLUMNS, primary_key=("ts",)))
    assert [run.sorted_by for run, _ in list_runs(shard)] == [("c2",)] * 2


def test_a_default_key_without_a_time_keeps_the_bounds_of_another_time_sharp(tmp_path: Path) -> None:
    definition, chance = table(COLUMNS, primary_key=("host", "n")), random.Random(0)
    assert run_lengths(optimized(tmp_path / "a", scrapes(128, 8), definition)) == [BLOCK_ROWS] * 16
    unrelated = [(host, chance.randrange(DAY_MS)) for host, _ in scrapes(128, 8)]
    assert run_lengths(optimized(tmp_path / "b", unrelated, definition)) == [1024]
    declared = msgspec.structs.replace(definition, sort_key=("host", "n"))
    assert run_lengths(optimized(tmp_path / "c", scrapes(128, 8), declared)) == [1024]


def test_full_runs_are_copied_and_read_only_for_their_indexes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shard = optimized(tmp_path, scrapes(32, 16))
    load(shard, scrapes(32, 8, first=16))
    shard.optimize(max_num_segments=2)
    with monkeypatch.context() as patch:

        def build_with_reading(build: Any, *given: Any, **named: Any) -> Any:
            with monkeypatch.context() as inner:
                inner.setattr(StoredBlock, "batch_with_dictionaries", decode, raising=False)
                return build(*given, **named)

        decode = StoredBlock.batch_with_dictionaries
        patch.delattr(StoredBlock, "batch_with_dictionaries")
        for name in ("build_directory", "build_filters"):
            patch.setattr(segment_writing, name, partial(build_with_reading, getattr(segment_writing, name)))
        shard.optimize(max_num_segments=1)
    assert run_lengths(shard) == [256] * 3
    assert len(shard.stats().segments) == 1


@pytest.mark.parametrize("how", ["optimize", "one segment", "quiet"])
def test_a_single_segment_of_the_oldest_format_is_converted_once(tmp_path: Path, how: str) -> None:
    shard = optimized(tmp_path, scrapes(32, 8), series_table(segment_format=OLDEST_SEGMENT_FORMAT))
    assert [run.sorted_by for run, _ in list_runs(shard)] == [()]
    shard.update_definition(series_table(version=2))
    assert not shard.merge()
    numbers = set()
    for _ in range(2):
        if how == "quiet":
            assert not shard.merge(bytes_max=0, is_quiet=True)
            shard.merge()  # A large segment is left to a later call.
        else:
            shard.optimize(max_num_segments=1 if how == "one segment" else None)
        assert [run.sorted_by for run, _ in list_runs(shard)] == [("c1", "c2")]
        numbers |= {block.live.segment.number for block in shard.blocks()}
    assert len(numbers) == 1


def test_the_oldest_format_gets_sorted_rows_back_in_the_order_of_writing(tmp_path: Path) -> None:
    shard = optimized(tmp_path, scrapes(32, 8))
    shard.update_definition(series_table(segment_format=OLDEST_SEGMENT_FORMAT, version=2))
    load(shard, scrapes(1, 1))
    shard.optimize(max_num_segments=1)
    [(run, blocks)] = list_runs(shard)
    assert (run.sorted_by, read(blocks, "_seq_no")) == ((), list(range(257)))


def test_small_pages_decode_a_long_run_only_a_few_times(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shard = optimized(tmp_path, scrapes(256, 8), series_table(is_published=True, shards=1))
    assert run_lengths(shard) == [32 * BLOCK_ROWS]
    monkeypatch.setattr(limits, "CHANGE_PAGE_ROWS", 32)
    monkeypatch.setattr(written_order, "_WINDOW_SHARE", 100_000 / limits.COLUMN_CACHE_BYTES_MAX)
    decode, calls = StoredBlock.batch_with_dictionaries, []
    monkeypatch.setattr(StoredBlock, "batch_with_dictionaries", lambda *given: calls.extend(given[1]) or decode(*given))
    pages = [shard.changes.read(None, ALL)]
    while not pages[-1].is_last:
        pages.append(shard.changes.read(pages[-1].cursor, ALL))
    assert [number for page in pages for number in page.rows.column("c4").to_pylist()] == list(range(2_048))
    assert len(pages) == 64
    assert 32 < calls.count("c4") <= 4 * 32
    assert shard.changes.oldest_ids(until=2) == ["k0", "k1", "k2"]


def test_a_feed_derives_the_ids_of_a_long_run(tmp_path: Path) -> None:
    shard = open_shard(tmp_path, definition=table(COLUMNS, primary_key=("host", "ts"), is_published=True, shards=1))
    values = scrapes(32, 8)
    ids = composite_ids([pa.array([str(row[index]) for row in values]) for index in (0, 1)], None).to_pylist()
    write(shard, {row_id: (*row, 0.5, 0) for row_id, row in zip(ids, values, strict=True)})
    shard.optimize()
    [(_, blocks)] = list_runs(shard)
    assert [block.chunk_metadata("_id").encoding for block in blocks] == [Encoding.PRIMARY_KEY] * 4
    assert shard.changes.read(None, ALL).rows.column("_id").to_pylist() == ids


@pytest.mark.parametrize("is_other_recipe", [False, True])
def test_ids_are_made_again_unless_they_came_from_the_recipe_of_the_table(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_other_recipe: bool
) -> None:
    definition = table(COLUMNS, primary_key=("host", "ts"))
    shard, recipe = open_shard(tmp_path, definition=definition), find_key_recipe(definition)
    recipe = recipe[::-1] if is_other_recipe else recipe
    batch = rows([(*row, 0.5, 0, []) for row in scrapes(32, 20)], COLUMNS)
    ids = IdArray(make_ids(recipe, [batch.column(part.source) for part in recipe]), recipe=recipe)
    shard.write(WriteBatch(kind="insert", ids=ids, rows=batch, primary_term=1))
    with monkeypatch.context() as patch:
        if not is_other_recipe:
            patch.delattr(derived_ids, "_gives_ids")
        shard.build_segment()
    assert [row_id for found in shard.scan(["_id"]) for row_id in found.column(0).to_pylist()] == ids.texts


def test_a_merge_frees_each_block_before_it_makes_the_next(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shard = open_shard(tmp_path, definition=series_table())
    for first in range(0, 100, 25):
        load(shard, scrapes(4, 25, first=first))
    made, alive, take = [], [], gathered_rows.GatheredRows.take

    def watch(gathered, positions):
        alive.append(sum(reference() is not None for reference in made))
        block = take(gathered, positions)
        made.append(weakref.ref(block))
        return block

    monkeypatch.setattr(gathered_rows.GatheredRows, "take", watch)
    shard.optimize(max_num_segments=1)
    assert len(alive) > 3
    assert not any(alive)
