"""Compares searches of the write buffer, of segments and of joined indexes, and counts how often a line is indexed."""

from __future__ import annotations

import errno
import random
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import pytest

from cratepy.errors import ShardFailed
from cratepy.functions.analysis.match_options import FORMULA
from cratepy.model.catalog.full_text import Formula, IndexDefinition, MatchQuery
from cratepy.model.catalog.schema import NEWEST_SEGMENT_FORMAT
from cratepy.runtime.loop_priority import LOOP_PRIORITY
from cratepy.storage.buffer import buffered_segment
from cratepy.storage.maintenance import segment_files
from cratepy.storage.operations import SearchRequest
from cratepy.storage.segment.blocks import COMPACT
from cratepy.storage.shard import Shard
from cratepy.storage.text import building, joining
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.resources.ledgers import limit_memory
from tests.storage.shards import delete, insert, open_shard
from tests.storage.text.texts import found, fulltext, match

LOGS = msgspec.structs.replace(fulltext("logs"), segment_format=NEWEST_SEGMENT_FORMAT, primary_key=())
WORDS = [
    *("a", "aa", "aaa", "GET", "get", "time", "timeout", "10", "10.0.0.1", "user_id", "x" * 300),
    *("Été", "ОШИБКА", "ΟΔΟΣ", "İx", "\u212a", "k", "日本語", "エラー", "\x1b[31mtime\x1b[0m", "2\u00d73"),
]
GAPS = [" ", " ", "  ", "\n", "/", '="', "\x00", "\u00a0", "\u2028", ""]


def draw_text(chance: random.Random, words: int) -> str:
    return "".join(chance.choice(WORDS) + chance.choice(GAPS) for _ in range(words))


def draw_line(chance: random.Random) -> str | None:
    return None if chance.random() < 0.1 else draw_text(chance, chance.choice([0, 1, 3, 8, 70]))


def draw_formula(chance: random.Random, depth: int) -> Formula:
    match chance.randrange(5 if depth else 2):
        case 0:
            return Formula("phrase", draw_text(chance, chance.randrange(3)))
        case 1:
            before, after = chance.choices(["", ".*"], k=2)
            return Formula("pattern", before + chance.choice(["a", "aa", "ime", "time", "ラ", "é", "xxx"]) + after)
        case 2:
            return Formula("not", "", (draw_formula(chance, depth - 1),))
        case number:
            return Formula("and" if number == 3 else "or", "", tuple(draw_formula(chance, depth - 1) for _ in "ab"))


def draw_query(chance: random.Random) -> MatchQuery:
    text, formula = draw_text(chance, chance.randrange(3)), msgspec.json.encode(draw_formula(chance, 2)).decode()
    kinds = [match(text), match(text, ("operator", "and")), match(text, kind="phrase"), match(formula, kind=FORMULA)]
    return chance.choice(kinds)


def list_matches(shard: Shard, *queries: MatchQuery) -> list[str]:
    """Return the ids that a scan without scores finds."""
    matches = shard.matches(SearchRequest(queries=queries, required=len(queries), sources=("_id",)))
    ids = [
        key for block in shard.blocks_of(matches) for key in block.column("_id", matches.positions(block)).to_pylist()
    ]
    assert matches.count == len(ids)
    return ids


@pytest.fixture
def indexed(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Collect the number of rows of each block whose texts are given to tantivy."""
    counts, add_rows = list[int](), building._add_rows

    def count_rows(writer: Any, sources: Any, columns: Any) -> None:
        counts.append(len(columns[0]))
        add_rows(writer, sources, columns)

    monkeypatch.setattr(building, "_add_rows", count_rows)
    return counts


@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 24))])
def test_the_buffer_and_all_segments_find_the_same(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(buffered_segment, "_PIECE_ROWS", 16)
    monkeypatch.setattr(buffered_segment, "_PIECE_ROWS_MIN", 4)
    chance = random.Random(seed)
    buffered, stored, mixed = shards = [open_shard(tmp_path / name, definition=LOGS) for name in "abc"]
    for step in range(12):
        ids = [f"r{chance.randrange(200)}" if seed % 2 else f"r{step}-{n}" for n in range(chance.choice([1, 5, 60]))]
        rows = {key: (step, draw_line(chance)) for key in ids}
        deleted = [f"r{n}" for n in chance.sample(range(200), 5)]
        for shard in shards:
            shard.write(insert(rows, kind="index"))
            shard.write(delete(*deleted))
            shard.refresh()
        stored.build_segment()
        if chance.random() < 0.5:
            mixed.build_segment() if chance.random() < 0.6 else mixed.optimize(max_num_segments=1)
        for _ in range(20):
            queries = [draw_query(chance) for _ in range(chance.choice([1, 1, 2]))]
            assert list_matches(buffered, *queries) == list_matches(mixed, *queries) == found(stored, *queries), queries
    assert buffered.segment_count == 0
    mixed.optimize(max_num_segments=1)
    for query in [draw_query(chance) for _ in range(20)]:
        assert found(buffered, query, sources=("_id", "_score")) == found(mixed, query, sources=("_id", "_score"))


@pytest.mark.parametrize("sizes", [(1, 1), (3, 700, 3), (200, 150, 100), tuple(range(1, 12)), (11_000, 2, 13_000)])
def test_a_joined_index_equals_one_that_is_built(tmp_path: Path, indexed: list[int], sizes: tuple[int, ...]) -> None:
    chance = random.Random(len(sizes))
    stems = IndexDefinition(name="stems", oid=9, columns=("t",), method="fulltext", analyzer="english")
    definition = msgspec.structs.replace(LOGS, indexes=(stems,))
    joined, built = (open_shard(tmp_path / name, definition=definition) for name in "ab")
    for part, size in enumerate(sizes):
        lines = [None if size == 3 else draw_line(chance) if 0 < n < 200 else f"get {n}" for n in range(size)]
        for shard in (joined, built):
            shard.write(insert({f"r{part}-{n}": (n, line) for n, line in enumerate(lines)}))
        joined.build_segment()
    joined.optimize(max_num_segments=1)
    assert sum(indexed) == sum(sizes)
    built.build_segment()
    joined.close()
    joined = open_shard(tmp_path / "a", definition=definition, create=False)
    for name in ("text.pos", "text.fieldnorm", "text.meta"):
        ours, theirs = ([f for f in shard.segments()[0].entry.files if f.name == name] for shard in (joined, built))
        assert ours == theirs != []
    for query in [match("get"), match("timeouts get", source="c9"), *(draw_query(chance) for _ in range(6))]:
        assert found(joined, query, sources=("_id", "_score")) == found(built, query, sources=("_id", "_score"))
        assert list_matches(joined, query) == list_matches(built, query)


def test_an_index_that_is_built_in_pieces_equals_a_whole_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 16)
    monkeypatch.setattr(building, "join_indexes", join := mock.Mock(wraps=joining.join_indexes))
    chance = random.Random(0)
    rows = {f"r{n}": (n, None if 30 < n < 70 else draw_line(chance)) for n in range(300)}
    whole, pieced = (open_shard(tmp_path / name, definition=LOGS) for name in "ab")
    for shard, limit_bytes in ((whole, 0), (pieced, 1000)):
        shard.write(insert(rows))
        limit_memory(monkeypatch, limit_bytes)
        shard.build_segment()
        limit_memory(monkeypatch, 0)
    assert [len(call.args[1]) > 8 for call in join.call_args_list] == [True]
    for query in [match("get"), *(draw_query(chance) for _ in range(20))]:
        assert found(pieced, query, sources=("_id", "_score")) == found(whole, query, sources=("_id", "_score"))


def write_segments(shard: Shard, ids: str) -> None:
    for key in ids:
        shard.write(insert({key: (-ord(key), f"x {key}")}))
        shard.build_segment()


def test_indexes_without_any_token_are_joined(tmp_path: Path, indexed: list[int]) -> None:
    shard = open_shard(tmp_path / "s", definition=LOGS)
    for key, line in {"a": None, "b": "", "c": "x"}.items():
        shard.write(insert({key: (1, line)}))
        shard.optimize(max_num_segments=1)
        assert found(shard, match("x")) == (["c"] if line else [])
    assert indexed == [1, 1, 1]


def test_a_merge_that_sorts_indexes_again(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=msgspec.structs.replace(LOGS, sort_key=("n",)))
    write_segments(shard, "abc")
    shard.optimize(max_num_segments=1)
    assert [found(shard, match(word)) for word in "xa"] == [["c", "b", "a"], ["a"]]


def test_texts_are_indexed_again_if_tantivy_does_not_merge(
    tmp_path: Path, indexed: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(joining, "_SEGMENTS_MIN", 2)
    write_segments(shard := open_shard(tmp_path / "s", definition=LOGS), "abc")
    shard.optimize(max_num_segments=1)
    assert indexed == [1, 1, 1, 3]
    assert found(shard, match("b")) == ["b"]


@pytest.mark.parametrize("kind", ["idx", "pos", "term", "fieldnorm", "meta"])
def test_a_flipped_bit_does_not_get_into_a_joined_index(tmp_path: Path, kind: str) -> None:
    write_segments(shard := open_shard(tmp_path / "s", definition=LOGS), "ab")
    data = (path := tmp_path / "s" / "seg-2" / f"text.{kind}").read_bytes()
    path.write_bytes(bytes([data[0] ^ 1]) + data[1:])
    with pytest.raises(ShardFailed, match=f"text.{kind} is damaged"):
        shard.optimize(max_num_segments=1)
    assert shard.failure is not None


def test_refreshes_write_segments_only_while_searches_need_an_index(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=LOGS, clock=(clock := FakeClock()))

    def count_segments_after(key: str) -> int:
        shard.write(insert({key: (1, "timeout")}))
        shard.refresh()
        return shard.segment_count

    assert count_segments_after("a") == 0
    assert list_matches(shard, match("timeuot", ("fuzziness", "2"))) == ["a"]
    assert count_segments_after("b") == 2
    clock.advance(limits.SEARCH_IDLE_S + 1)
    assert count_segments_after("c") == 2
    assert found(shard, match("timeout"), limit=5) == ["a", "b", "c"]


@pytest.mark.parametrize("stored", ["", "ab"])
def test_a_full_disk_stops_no_search_that_needs_an_index(
    tmp_path: Path, indexed: list[int], monkeypatch: pytest.MonkeyPatch, stored: str
) -> None:
    def fail(*arguments: Any, **options: Any) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    write_segments(shard := open_shard(tmp_path / "s", definition=LOGS), stored)
    for keys in ("cde", "f"):
        shard.write(insert(dict.fromkeys(keys, (1, "timeout x"))))
        shard.refresh()
    shard.write(delete("a", "d"))
    shard.refresh()
    expected = [*stored[1:], *"cef"]
    with monkeypatch.context() as patch:
        patch.setattr(segment_files, "write_buffer", fail)
        assert list_matches(shard, match("timeuot", ("fuzziness", "2"))) == ["c", "e", "f"]
        assert found(shard, match("x")) == sorted(found(shard, match("x"), limit=9)) == expected
        assert (shard.segment_count, sum(indexed)) == (len(stored), len(stored) + 4)
    shard.build_segment()
    assert found(shard, match("x")) == expected


def test_new_lines_are_found_while_a_full_buffer_is_packed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 4)
    shard, add_rows, seen = open_shard(tmp_path / "s", definition=LOGS), building._add_rows, list[str]()

    def search_meanwhile(*arguments: Any) -> None:
        shard.write(insert({"c": (1, "x")}))
        shard.refresh()
        seen.extend(list_matches(shard, match("x")))
        add_rows(*arguments)

    monkeypatch.setattr(building, "_add_rows", search_meanwhile)
    shard.write(insert({"a": (1, "x"), "b": (1, "x")}))
    assert shard.has_lines_to_index
    shard.build_segment()
    assert seen == list_matches(shard, match("x")) == ["a", "b", "c"]
    assert [segment.codec for segment in shard.segments()] == [COMPACT]


@pytest.mark.parametrize(("definition", "waits"), [(LOGS, True), (fulltext(), False)], ids=["logs", "documents"])
def test_indexing_waits_for_a_dashboard_unless_searches_need_the_index(tmp_path, monkeypatch, definition, waits):
    monkeypatch.setattr(limits, "GIVE_WAY_PATIENT_S", 60)
    shard = open_shard(tmp_path / "shard", definition=definition)
    shard.write(insert({"a": (1, "timeout")}))
    is_indexing = threading.Event()
    add_rows = building._add_rows

    def add_rows_during_a_panel(*arguments):
        LOOP_PRIORITY.begin_panel()
        is_indexing.set()
        add_rows(*arguments)

    monkeypatch.setattr(building, "_add_rows", add_rows_during_a_panel)
    # An event loop of an earlier test may have had the same thread id as the builder.
    monkeypatch.setattr(LOOP_PRIORITY, "_loop_thread", 0)
    with ThreadPoolExecutor(1) as pool:
        build = pool.submit(shard.build_segment)
        assert is_indexing.wait(30)
        try:
            assert bool(wait([build], 0.5 if waits else 30).not_done) == waits
            shard.write(insert({"b": (2, "timeout")}))
            monkeypatch.setattr(building, "_add_rows", add_rows)
            shard.refresh()
            assert list_matches(shard, match("timeout")) == ["a", "b"]
        finally:
            LOOP_PRIORITY.end_panel()
        assert build.result(30)
