"""Checks that filters of blocks never hide a value that a scan reads, and that they rule out most other blocks."""

from __future__ import annotations

import json
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from cratepy.errors import ShardFailed
from cratepy.storage.operations import ColumnRange, WriteBatch
from cratepy.storage.segment.mapped_segments import MappedFile
from cratepy.storage.segment.segment import COLUMNS, FILTERS
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.shard import Shard
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER, TEXT, TIMESTAMPTZ, DataType, Field, object_of
from tests import effort
from tests.archives import unpack
from tests.named_limits import limits
from tests.storage.shards import open_shard, rows, table

Columns = Sequence[tuple[str, DataType]]

_INNER = object_of((Field("s", TEXT),))
_OBJECT = object_of((Field("user", TEXT), Field("order_id", BIGINT), Field("in", _INNER)))
_LATER = object_of((*_OBJECT.fields, Field("late", TEXT), Field("count", INTEGER)))
_EVENTS = (("trace", TEXT), ("user_id", INTEGER), ("o", _OBJECT))
_STRINGS = ("", " ", "é", '"', "\\", "a\nb", "null", "7", "[", "{", '":"', "\U0001f600", "x" * 40)


@pytest.fixture(autouse=True)
def small_blocks_and_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"SEGMENT_BLOCK_ROWS": 128, "DIRECTORY_PAGE_NUMBERS": 64, "FILTER_BLOCKS_MAX": 5}.items():
        monkeypatch.setattr(limits, name, value)


def write(directory: Path, columns: Columns, values: Sequence[tuple[Any, ...]], **extra: Any) -> Shard:
    shard = open_shard(directory, definition=table(columns, **extra))
    ids = [f"k{number}" for number in range(len(values))]
    shard.write(WriteBatch(kind="index", ids=ids, rows=rows(values, columns), primary_term=1))
    shard.optimize(max_num_segments=1)
    return shard


def find_blocks(shard: Shard, source: str, *values: Any) -> list[int]:
    wanted = ColumnRange(source, min(values), max(values), is_null=False, values=frozenset(values))
    return [block.index for block in shard.blocks([wanted])]


def measure(shard: Shard, name: str) -> int:
    return sum(file.size for segment in shard.segments() for file in segment.entry.files if file.name == name)


def draw_value(chance: random.Random) -> Any:
    number = chance.randrange(-(10**9), 10**9)
    odd = (chance.choice(_STRINGS), f"{chance.choice(_STRINGS)}{number}", None, 0, 0.5, True, [number], {"s": "a"})
    return chance.choice((number, f"v{number}", chance.choice(odd)))


def draw_object(chance: random.Random) -> str | None:
    """Return JSON with values of any type, in any notation, and with keys that may repeat."""
    if chance.random() < 0.1:
        return chance.choice((None, "{}", '{"count":-0}'))
    keys = chance.choices(("user", "order_id", "late", "count", "free"), k=3)
    members = [*((key, draw_value(chance)) for key in keys), ("in", {"s": draw_value(chance), "t": draw_value(chance)})]
    colon, is_ascii = chance.choice([":"] * 9 + [" : "]), chance.random() < 0.5
    return "{" + ",".join(colon.join(json.dumps(one, ensure_ascii=is_ascii) for one in pair) for pair in members) + "}"


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=60))
def test_every_value_is_found_in_its_blocks(tmp_path: Path, seed: int) -> None:
    """Odd seeds repeat their objects, which are then stored as texts instead of as shapes and sub-columns."""
    chance = random.Random(seed)
    objects = [draw_object(chance) for _ in range(1000)]
    values = [
        (
            chance.choice((f"{chance.getrandbits(64):x}", chance.choice(_STRINGS), None)),
            chance.choice((chance.randrange(-(2**31), 2**31), None)),
            objects[row // 100 if seed % 2 else row],
        )
        for row in range(1000)
    ]
    shard = write(tmp_path, _EVENTS, values)
    shard.update_definition(table((*_EVENTS[:2], ("o", _LATER))))
    keys = ("['user']", "['order_id']", "['in']['s']", "['late']", "['count']")
    undeclared = ("['free']::text", "['in']['t']::text", "['user']::text")
    for source in ("c1", "c2", *(f"c3{key}" for key in (*keys, *undeclared))):
        holders: dict[Any, set[int]] = {}
        for block in shard.blocks():
            for value in set(block.column(source).to_pylist()) - {None}:
                holders.setdefault(value, set()).add(block.index)
        extra = 0
        for value, blocks in holders.items():
            found = find_blocks(shard, source, value)
            assert blocks <= set(found), (source, value)
            extra += len(found) - len(blocks)
        assert extra <= len(holders) / 2 + 4 or source == "c3['user']::text", source
        listed = chance.sample(list(holders), min(len(holders), 3))
        assert not listed or set().union(*map(holders.__getitem__, listed)) <= {*find_blocks(shard, source, *listed)}


def make_events(count: int) -> list[tuple[Any, ...]]:
    chance = random.Random(1)
    return [
        (chance.randbytes(16).hex(), chance.getrandbits(30), json.dumps({"user": f"u{chance.getrandbits(30)}"}))
        for _ in range(count)
    ]


def test_a_probe_after_a_restart_reads_few_pages_and_no_chunk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FILTER_BLOCKS_MAX", 64)
    write(tmp_path, _EVENTS, events := make_events(128 * 40)).close()
    shard, pages = open_shard(tmp_path, definition=table(_EVENTS), create=False), list[Any]()

    def count_pages(read: Any) -> Any:
        return lambda *arguments: pages.append(arguments) or read(*arguments)

    for name in ("read_head", "read_range"):
        monkeypatch.setattr(MappedFile, name, count_pages(getattr(MappedFile, name)))
    monkeypatch.setattr(StoredBlock, "_verified_chunk", None)
    assert find_blocks(shard, "c1", events[1000][0]) == [1000 // 128]
    assert len(pages) == 3  # The contents, the list of pages, and one of them.
    absent = [f"8{number:031x}" for number in range(200)]
    assert sum(len(find_blocks(shard, "c1", value)) for value in absent) <= 200 * 40 / 1000
    assert sum(len(find_blocks(shard, "c3['user']", f"u5x{number}")) for number in range(200)) <= 200 * 40 / 64
    assert find_blocks(shard, "c2", 2**70, 2**29) in ([], *([index] for index in range(40)))


def test_the_filters_of_an_earlier_version_find_every_value(tmp_path: Path) -> None:
    """The fixture has ``make_events(600)`` in five blocks, with the objects again in an IGNORED column."""
    unpack(Path(__file__).parents[1] / "fixtures/filters.tar.gz", tmp_path)
    shard = open_shard(tmp_path, definition=table((*_EVENTS, ("free", object_of((), policy="ignored")))), create=False)
    found = 0
    for row, (trace, user, text) in enumerate(make_events(600)):
        name = json.loads(text)["user"]
        lists = [find_blocks(shard, *one) for one in (("c1", trace), ("c2", user), ("c3['user']", name))]
        lists.append([block.index for block in shard.blocks([ColumnRange("c4", members=(("c4['user']", name),))])])
        assert all(row // 120 in blocks for blocks in lists)
        found += sum(map(len, lists))
    assert found < 1.1 * 4 * 600


def test_a_widened_column_is_not_looked_up_by_its_integers(tmp_path: Path) -> None:
    columns = (("user_id", BIGINT),)
    shard = write(tmp_path, columns, values := [(row[1],) for row in make_events(600)])
    assert len(find_blocks(shard, "c1", values[0][0])) == 1
    shard.update_definition(table((("user_id", DOUBLE),)))
    assert 0 in find_blocks(shard, "c1", float(values[0][0]))


def test_measurements_series_and_earlier_formats_get_no_filters(tmp_path: Path) -> None:
    chance = random.Random(1)
    columns = (("host", TEXT), ("ts", TIMESTAMPTZ), ("bytes", BIGINT), ("load", DOUBLE), ("row_id", BIGINT))
    values = [(f"h{row % 9}", row, chance.getrandbits(40), chance.random(), 3 * row) for row in range(1000)]
    assert not measure(write(tmp_path / "a", columns[:4], values, sort_key=("host", "ts")), FILTERS)
    assert not measure(write(tmp_path / "b", columns[1:], [row[1:] for row in values]), FILTERS)
    assert not measure(write(tmp_path / "c", _EVENTS, make_events(600), segment_format=3), FILTERS)


def test_other_integers_get_filters_while_those_are_small_beside_the_strings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 2048)
    monkeypatch.setattr(limits, "DIRECTORY_PAGE_NUMBERS", 4096)
    chance = random.Random(1)
    columns = (("message", TEXT), *((f"n{number}", BIGINT) for number in range(8)))
    values = [(chance.randbytes(64).hex(), *(chance.getrandbits(24) for _ in range(8))) for _ in range(4096)]
    shard = write(tmp_path, columns, values)
    filters = shard.segments()[0].filters
    assert filters is not None
    assert 1 < len(filters.by_source) < len(columns)
    assert measure(shard, FILTERS) < 0.06 * measure(shard, COLUMNS)


def test_a_flipped_bit_fails_the_copy_and_hides_no_row(tmp_path: Path) -> None:
    write(tmp_path, _EVENTS, events := make_events(600)).close()
    (path,) = tmp_path.glob(f"seg-*/{FILTERS}")
    intact, chance = path.read_bytes(), random.Random(1)
    for at in (0, 30, *chance.sample(range(len(intact) // 2), 4)):
        path.write_bytes(intact[:at] + bytes([intact[at] ^ 1]) + intact[at + 1 :])
        shard = open_shard(tmp_path, definition=table(_EVENTS), create=False)

        def probe_all(shard: Shard = shard) -> None:
            for row, (trace, user, text) in enumerate(events):
                for source, value in (("c1", trace), ("c2", user), ("c3['user']", json.loads(text)["user"])):
                    assert row // 120 in find_blocks(shard, source, value)
            shard.verify()

        with pytest.raises(ShardFailed, match=f"{FILTERS} is damaged"):
            probe_all()
        shard.close()


def test_zero_is_found_in_an_object_that_spells_it_with_a_minus_sign(tmp_path: Path) -> None:
    """The key is declared only afterwards, so just the filter of the whole object knows its values."""
    chance = random.Random(0)
    counts = ["-0" if row == 300 else str(chance.choice((-1, 1)) * chance.randrange(1, 10**9)) for row in range(640)]
    texts = [f'{{"user":"u{chance.getrandbits(60)}","count":{count}}}' for count in counts]
    shard = write(tmp_path, _EVENTS, [(f"{chance.getrandbits(64):x}", 1, text) for text in texts])
    shard.update_definition(table((*_EVENTS[:2], ("o", _LATER))))
    assert find_blocks(shard, "c3['count']", 0) == [300 // 128]
    assert find_blocks(shard, "c3['count']", 1) == []
