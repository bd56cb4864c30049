"""Compares the searches of sorted indexes with Python's comparisons of the same values."""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import IndexKey, SortedIndexDefinition
from cratepy.resources import bulk
from cratepy.storage.index import building
from cratepy.storage.index.index_file import encode_index, open_index
from cratepy.storage.index.keys import Lookup
from cratepy.storage.index.ordered import walk_in_order
from cratepy.storage.index.sorted_index import SortedIndex
from cratepy.storage.index.specs import IndexSpec, list_declared, make_spec
from cratepy.storage.operations import WriteBatch
from cratepy.storage.read.segment_indexes import find_index
from cratepy.types.arrow import from_arrow, to_arrow
from cratepy.types.casts import convert
from cratepy.types.data_types import BIGINT, DOUBLE, TEXT, DataType, TypeKind, array_of
from cratepy.types.ordering import order_key
from tests.archives import unpack
from tests.storage.shards import open_shard, table
from tests.storage.simulated_disk import SimulatedDisk

TEXTS = ["", "\0", "a", "a\0", "ab", "abcdefg", "abcdefgh", "abcdefgh\0", "abcdefghi", "é", "\U0010ffff", "z" * 255]
LONG_TEXTS = [*TEXTS, "z" * 256, "z" * 300 + "a", "z" * 300 + "b", "z" * 255 + "é"]


def parse(kind: DataType | TypeKind, texts: str) -> tuple[DataType, list[Any]]:
    data_type = kind if isinstance(kind, DataType) else DataType(kind)
    return data_type, [convert(text, TEXT, data_type) for text in texts.split("|")]


SAMPLES = [
    (BIGINT, [-(2**63), -1, 0, 1, 255, 256, 2**32, 2**63 - 1]),
    (DOUBLE, [-math.inf, -1.5, -5e-324, -0.0, 0.0, 1.0, 1e300, math.inf, math.nan, -math.nan]),
    (TEXT, TEXTS),
    (TEXT, LONG_TEXTS),
    parse(TypeKind.BYTE, "-128|0|5|127"),
    parse(TypeKind.BOOLEAN, "true|false"),
    parse(TypeKind.REAL, "-0.1|0.1|3|NaN"),
    parse(TypeKind.DATE, "1900-01-01|1970-01-01|2024-02-29"),
    parse(TypeKind.TIMESTAMPTZ, "1900-01-01|2024-02-29 10:00:00.001|2024-02-29 10:00:00"),
    parse(DataType(TypeKind.TIMESTAMP, precision=6), "1900-01-01|2024-02-29 10:00:00.000001|2024-02-29 10:00:00"),
    parse(TypeKind.TIME, "00:00:00|09:30:00|09:30:00.5|23:00:00"),
    parse(TypeKind.INTERVAL, "-1 day|24 hours|1 day|30 days|1 month|1 year"),
    parse(TypeKind.NUMERIC, "-10|-1.25|-1.2|0|0.00000001|9|10|1e50"),
    parse(DataType(TypeKind.NUMERIC, precision=10, scale=2), "-10|-1.25|-1.2|0|9|10"),
    parse(TypeKind.IP, "9.0.0.1|10.0.0.1|::1|fe80::1"),
    parse(TypeKind.UUID, f"{'0' * 32}|{'0' * 31}a|{'f' * 32}"),
    parse(TypeKind.BYTEA, r"\x|\x00|\x0a|\xff"),
    parse(TypeKind.JSONB, 'null|[]|"a"|"ab"|1|1.0|-2.5|true|[1]|[1, 2]|{"a": 1}|{"a": [null]}'),
]


def build(kinds: Sequence[DataType], *blocks: Sequence[tuple[Any, ...]]) -> tuple[IndexSpec, SortedIndex]:
    """Index all columns of some blocks of rows, and read the index back from its file."""
    sources = [f"c{oid}" for oid in range(1, len(kinds) + 1)]
    shard = open_shard(Path("/s"), definition=table(list(zip(sources, kinds, strict=True))), files=SimulatedDisk())
    for number, rows in enumerate(blocks):
        arrays = [to_arrow([row[at] for row in rows], kind, for_storage=True) for at, kind in enumerate(kinds)]
        ids = [f"{number}-{at}" for at in range(len(rows))]
        shard.write(WriteBatch(kind="insert", ids=ids, rows=pa.record_batch(arrays, names=sources), primary_term=1))
        if number % 2 == 0:
            shard.build_segment()
    shard.refresh()
    layout = shard.blocks()[0].layout
    spec = make_spec(layout, *sources)
    assert spec is not None
    sections = building.build_sections([block.stored for block in shard.blocks()], spec, layout)
    return spec, open_index(pa.py_buffer(b"".join(encode_index(sections, has_elements=spec.has_elements))))


def find(index: SortedIndex, lookup: Lookup) -> list[int]:
    found = index.find(lookup, math.inf)
    assert found is not None
    return list(found.tolist())


def rank(value: Any, kind: DataType, *, null: int = 1) -> tuple[int, Any]:
    return (null, 0) if value is None else (0, order_key(value, kind))


@pytest.mark.parametrize(("kind", "values"), SAMPLES, ids=[kind.name for kind, _ in SAMPLES])
def test_values_and_ranges_find_their_rows(kind: DataType, values: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(1)
    monkeypatch.setattr(bulk, "run_bytes", lambda: 1)  # Each block becomes a section.
    pools = [(values, 60), ([None], 3), ([*values, None], 6), (values[-1:], 2), ([*values[::2], None], 60)]
    blocks = [[(chance.choice(pool), chance.choice(pool)) for _ in range(count)] for pool, count in pools]
    spec, index = build([kind, kind], *blocks)
    keys = [(rank(first, kind), rank(second, kind)) for rows in blocks for first, second in rows]
    assert len(index.sections) > 1
    assert index.is_exact is (values is not LONG_TEXTS)
    for _ in range(150):
        equal = chance.choices([*values, None], k=chance.randrange(3))
        low, high = chance.choices([*values, None], k=2) if len(equal) < 2 else (None, None)
        expected = [at for at, key in enumerate(keys) if list(key[: len(equal)]) == [rank(v, kind) for v in equal]]
        if (low, high) != (None, None):
            expected = [at for at in expected if keys[at][len(equal)][0] == 0]
            expected = [at for at in expected if rank(low, kind, null=-1) <= keys[at][len(equal)] <= rank(high, kind)]
        found = find(index, Lookup([spec.key_range(equal, low=low, high=high)]))
        assert found == expected if index.is_exact else set(found) >= set(expected), (equal, low, high)


def define_fixture() -> TableDefinition:
    """Return the table of the fixture, which has an index of each column and one of the last two."""
    kinds = [*(kind for kind, _ in SAMPLES[:18]), TEXT, array_of(BIGINT)]
    keys = [IndexKey(sql="", source=f"c{oid}") for oid in range(1, len(kinds) + 1)]
    indexes = [SortedIndexDefinition(name=key.source, keys=(key,)) for key in keys]
    indexes.append(SortedIndexDefinition(name="pair", keys=tuple(keys[-2:])))
    return table([(key.source, kind) for key, kind in zip(keys, kinds, strict=True)], sorted_indexes=tuple(indexes))


def test_the_files_of_an_earlier_version_find_their_rows(tmp_path: Path) -> None:
    """The fixture is a merged segment of 4,200 rows that repeat the samples. Row n ends with a text and [n % 7, 9]."""
    unpack(Path(__file__).parents[1] / "fixtures/sorted-indexes.tar.gz", tmp_path)
    (block,) = open_shard(tmp_path, definition=define_fixture(), create=False).blocks()
    for spec in list_declared(block.layout).values():
        index, part = find_index(block.live.segment, spec, block.layout, block.cache), spec.parts[0]
        assert index is not None
        column = from_arrow(block.column(part.source), block.layout.type_of(part.source))
        rows = column if part.has_elements else [[value] for value in column]
        keys = [[rank(value, part.type) for value in values] for values in rows]
        for values, (key, *_) in zip(rows[:13], keys, strict=False):
            found, expected = find(index, spec.look_up(values[:1])), [at for at, row in enumerate(keys) if key in row]
            assert found == expected if index.is_exact else set(found) >= set(expected)


def test_prefixes_find_their_texts() -> None:
    spec, index = build([TEXT], [(text,) for text in (*TEXTS, None)])
    for prefix in (*LONG_TEXTS, "abc", "b", "z" * 8):
        expected = [at for at, text in enumerate(TEXTS) if text.startswith(prefix)]
        assert find(index, Lookup([spec.key_range(prefix=prefix)])) == expected


@pytest.mark.parametrize("values", [[7], [None], [None, 300, 301, 340], [-(2**63), 0, 2**63 - 1], range(400)])
def test_many_integers_are_found_at_once(values: Sequence[int | None]) -> None:
    column = random.Random(1).choices(values, k=200)
    spec, index = build([BIGINT], [(value,) for value in column])
    wanted = {-(2**63), 2**63 - 1, 7, 301 + 256, *range(-20, 600, 10)}
    expected = [at for at, value in enumerate(column) if value in wanted]
    assert find(index, spec.look_up(wanted)) == expected
    assert index.find(spec.look_up(wanted), len(expected) - 1) is None
    assert find(index, spec.look_up([7.5, math.nan, 2**70])) == []


def test_a_row_is_found_once_by_its_elements_and_also_without_any() -> None:
    spec, index = build([BIGINT, array_of(TEXT)], [(1, ["a", "b", "a"]), (1, []), (1, None), (2, [None, "a"] * 40)])
    assert find(index, spec.look_up([1])) == [0, 1, 2]
    assert find(index, Lookup([spec.key_range((1, "a")), spec.key_range((2, "a"))])) == [0, 3]
    assert walk_in_order([index], (), rows=1) is None


def test_distinct_texts_keep_only_the_bytes_that_tell_them_apart() -> None:
    chance = random.Random(1)
    texts = [f"https://example.org/a/b/{chance.getrandbits(128):032x}" for _ in range(5_000)]
    spec, index = build([TEXT], [(text,) for text in texts])
    assert index.size_bytes < 11 * len(texts)
    assert not index.is_exact
    assert find(index, spec.look_up(texts[::50])) == list(range(0, 5_000, 50))


@pytest.mark.parametrize(("kind", "values"), [*SAMPLES[:4], (TEXT, [f"{n * 7919 % 1000}{n:020}" for n in range(900)])])
def test_each_round_sorts_after_the_last(kind: DataType, values: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(2)
    monkeypatch.setattr(building, "_FEW_TEXTS", 20)
    pools = [(values, 200), ([None], 9), ([*values[:3], None], 20), ([*values[2:], None], 30)]
    segments = [[tuple(chance.choices(pool, k=2)) for _ in range(count)] for pool, count in pools]
    specs, indexes = zip(*(build([kind, kind], rows) for rows in segments), strict=True)
    for _ in range(60):
        equal, is_descending, nulls_first = values[2 : chance.choice([2, 3])], *chance.choices([False, True], k=2)
        wanted = specs[0].key_range(equal, low=chance.choice([None, None, values[1]]))
        parts, null = chance.randint(1, 2 - len(equal)), 1 if nulls_first == is_descending else -1
        walk = walk_in_order(
            indexes,
            wanted,
            rows=chance.randint(1, 9),
            parts=parts,
            is_descending=is_descending,
            nulls_first=nulls_first,
        )
        assert walk is not None
        rounds = [[(number, at) for number, positions in found for at in positions.tolist()] for found in walk]
        expected = [(number, at) for number, index in enumerate(indexes) for at in find(index, Lookup([wanted]))]
        assert sorted(row for rows in rounds for row in rows) == expected
        keys = [
            [
                (rank(segments[n][at][len(equal)], kind, null=null), rank(segments[n][at][1], kind))[:parts]
                for n, at in rows
            ]
            for rows in rounds[:: -1 if is_descending else 1]
        ]
        assert all(max(earlier) < min(later) for earlier, later in itertools.pairwise(keys))


def test_the_first_round_is_about_as_long_as_the_limit() -> None:
    specs, indexes = zip(*(build([BIGINT], [(n,) for n in range(first, 4_000, 4)]) for first in range(4)), strict=True)
    walk = walk_in_order(indexes, specs[0].key_range(high=3_000), rows=25, is_descending=True)
    assert walk is not None
    assert 25 <= sum(len(positions) for _, positions in next(walk)) <= 50
