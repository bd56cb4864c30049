"""Checks that objects come back as they were written in every form that a block can give them.

The oracle is the written text, decoded by the standard library and read key by key with ``read_stored_value``.
"""

from __future__ import annotations

import json
import random
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
import pytest

from cratepy.functions.stored_keys import find_stored_value, read_stored_value
from cratepy.model.catalog.schema import OLDEST_SEGMENT_FORMAT, TableDefinition
from cratepy.model.catalog.subcolumns import Subcolumn
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.chunks.unpacked_chunks import UnpackedChunks
from cratepy.storage.maintenance import merged_columns
from cratepy.storage.operations import ColumnRange, WriteBatch
from cratepy.storage.segment import object_shapes, object_storage
from cratepy.storage.segment.blocks import Layout, column_reader
from cratepy.storage.segment.json_members import format_json
from cratepy.storage.segment.object_shapes import rebuild_objects, split_objects
from cratepy.storage.segment.shredding import shred
from cratepy.storage.shard import Shard
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    INTEGER,
    REAL,
    TEXT,
    TIMESTAMPTZ,
    DataType,
    Field,
    array_of,
    numeric,
    object_of,
)
from tests import effort
from tests.named_limits import limits
from tests.storage.shards import delete, open_shard, table

STRINGS = ["", "a", "host-1", "é😀", "null", "s", 'say "s":"x"', "a\\", "l\n\t", "\x01", "{", "}],[:", '","s":"', "NaN"]
DOUBLES = [0.0, -0.0, 1.0, 0.1, -21.5, 1e-4, 9.9e-5, 1e15, 1e22, 5e-324, 1 / 3, 1, 2**53 + 1, "NaN", "-Infinity"]
CONFLICTS = ["x", 1.5, True, [1, "a"], {"s": "inner", "n": None}, [], {}, 2**70]
RARE = [f"k{number}" for number in range(40)]


def object_type(*, is_widened: bool = False, has_late_keys: bool = False) -> DataType:
    inner = (Field("s", TEXT), Field("r", REAL), Field('it\'s "é"', BOOLEAN), Field("at", TIMESTAMPTZ))
    fields = {
        "n": BIGINT, "w": DOUBLE if is_widened else BIGINT, "d": DOUBLE, "s": TEXT, ",": TEXT, "a/b": TEXT,
        "in": object_of(inner), "ns": array_of(INTEGER), "ds": array_of(DOUBLE), "ss": array_of(TEXT), "day": DATE,
        "price": numeric(10, 2), "items": array_of(object_of((Field("n", BIGINT),))),
        "free": object_of((), "ignored"), **dict.fromkeys(RARE, TEXT),
        **({"late": BIGINT, "label": TEXT} if has_late_keys else {}),
    }  # fmt: skip
    return object_of(tuple(Field(name, kind) for name, kind in fields.items()))


def define(data_type: DataType, **more: Any) -> TableDefinition:
    """Return a table of one object column. Its key ``w`` is inferred, because only such a key can be widened."""
    definition = table([("o", data_type)], **more)
    column = msgspec.structs.replace(definition.columns[0], inferred_keys=(("w",),))
    return msgspec.structs.replace(definition, columns=(column,))


def random_text(rng: random.Random, *, oddness: float) -> str | None:
    """Return the text of an object for :func:`object_type`. ``oddness`` is the share of unusual values."""

    def pick(usual: Any, unusual: list[Any]) -> Any:
        return rng.choice([*unusual, None]) if rng.random() < oddness else usual

    def some(values: dict[str, Any]) -> dict[str, Any]:
        items = [item for item in values.items() if rng.random() >= oddness]
        return dict(rng.sample(items, len(items)) if rng.random() < oddness else items)

    inner = {
        "s": pick(f"v{rng.randrange(9)}", STRINGS),
        "r": pick(float(np.float32(rng.random())), [0.1, 3]),
        'it\'s "é"': pick(rng.random() < 0.5, CONFLICTS),
        "at": pick(1_700_000_000_000 + rng.randrange(999), [-1]),
    }
    value = {
        "n": pick(rng.randrange(-99, 10**6), [-(2**63), 2**63 - 1, *CONFLICTS]),
        "w": pick(rng.randrange(50), [0, -7]),
        "d": pick(round(rng.uniform(-50, 50), 2), [*DOUBLES, *CONFLICTS]),
        "s": pick(f"host-{rng.randrange(999)}", [*STRINGS, *CONFLICTS]),
        ",": pick("b", STRINGS),
        "a/b": pick("c", STRINGS),
        "in": pick(some(inner), CONFLICTS),
        "ns": pick([1, rng.randrange(9)], [[], [None, 2], "x"]),
        "ds": pick([0.5], [[1e-9, 1.0], [1, None]]),
        "ss": pick(["a"], [STRINGS, [None]]),
        "day": 86_400_000,
        "price": "1.50",
        "items": pick([{"n": 1}, {"n": None}], [[], [None], {"n": None}]),
        "free": pick({"n": 1, "s": None}, [{"s": rng.choice(STRINGS), "in": {"s": rng.random()}}]),
        "late": pick(rng.randrange(9), CONFLICTS),
        "label": pick("x", STRINGS),
        rng.choice(RARE): "rare",
    }
    if (written := pick(some(value), [{}])) is None:
        return None
    # Another library's spelling has spaces and escapes of its own.
    return pick(msgspec.json.encode(written).decode(), [json.dumps(written).replace("/", "\\/")])


def expected_value(text: str | None, leaf: Subcolumn) -> Any:
    value = None if text is None else json.loads(text)
    return read_stored_value(find_stored_value(value, leaf.path, leaf.array_at), leaf.type)


def write(shard: Shard, texts: dict[str, str | None]) -> None:
    rows = pa.RecordBatch.from_arrays([pa.array(list(texts.values()), pa.string())], names=["c1"])
    shard.write(WriteBatch(kind="index", ids=list(texts), rows=rows, primary_term=1))
    shard.build_segment()


def check(shard: Shard, texts: dict[str, str | None], leaves: list[Subcolumn]) -> None:
    """Compare the texts and some sub-columns by scan, as codes and by key, and the statistics of each block."""
    seen = []
    for block in shard.blocks():
        ids = block.column("_id").to_pylist()
        seen += ids
        own, some = [texts[one] for one in ids], np.arange(0, len(ids), 2)
        assert block.column("c1").to_pylist() == own
        assert block.stored.values("c1", block.stored_positions(some)).to_pylist() == own[::2]
        for leaf in leaves:
            values = [expected_value(text, leaf) for text in own]
            # Unlike ==, repr tells 1 from 1.0 and 0.0 from -0.0, and finds NaN equal to itself.
            assert repr(from_arrow(block.column(leaf.source), leaf.type)) == repr(values), leaf.source
            assert repr(from_arrow(block.column(leaf.source, some), leaf.type)) == repr(values[::2]), leaf.source
            chunk = block.chunk_metadata(leaf.source)
            assert chunk is not None
            assert block.selection is not None or chunk.null_count == values.count(None)
            if leaf.type in (BIGINT, TEXT):
                assert all(chunk.minimum <= value <= chunk.maximum for value in values if value is not None)
    assert sorted(seen) == sorted(texts)
    for leaf in leaves:
        found = [row and row[0] for row in shard.get(list(texts), [leaf.source])]
        assert repr(found) == repr([expected_value(text, leaf) for text in texts.values()]), leaf.source
    by_key = [row and row[0] for row in shard.get(list(texts), ["c1"])]
    assert repr(by_key) == repr([text and json.loads(text) for text in texts.values()])


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=200))
def test_objects_come_back_identical_after_merges_and_changes_of_their_type(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SPLIT_OBJECTS_MIN", 8)
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 160)
    rng, texts = random.Random(seed), dict[str, str | None]()
    state = {"is_widened": False, "has_late_keys": False}
    more: dict[str, Any] = {"segment_format": OLDEST_SEGMENT_FORMAT} if seed % 2 else {}
    shard = open_shard(tmp_path / "s", definition=define(object_type(**state), **more))
    for step in range(6):
        oddness = rng.choice([0, 0.02, 0.3])
        pool = [random_text(rng, oddness=oddness) for _ in range(rng.choice([1, 2, 150, 150]))]
        count = rng.choice([3, 40, 140])
        new = {str(rng.randrange(1_000)): pool[row * len(pool) // count] for row in range(count)}
        write(shard, new)
        texts |= new
        if rng.random() < 0.3 and len(texts) > 3:
            gone = rng.sample(sorted(texts), 3)
            shard.write(delete(*gone))
            shard.build_segment()
            texts = {one: text for one, text in texts.items() if one not in gone}
        if rng.random() < 0.4:
            state[rng.choice(sorted(state))] = True
            more = {"sort_key": rng.choice([None, ("o['s']",), ("o['in']['s']", "o['w']")])}
            shard.update_definition(define(object_type(**state), version=2 + step, **more))
        if rng.random() < 0.5:
            shard.optimize(max_num_segments=1)
        leaves = list(Layout(shard.definition).subcolumns.values())
        check(shard, texts, rng.sample(leaves, 4))
    shard.flush()
    shard.close()
    shard = open_shard(tmp_path / "s", definition=shard.definition, create=False)
    check(shard, texts, [leaf for leaf in leaves if leaf.path[0] not in RARE[2:]])
    shard.close()


@pytest.mark.parametrize("seed", effort.seeds(short=3, long=100))
def test_splitting_and_searching_give_the_values_of_the_text(seed: int) -> None:
    rng = random.Random(seed)
    texts = [random_text(rng, oddness=rng.choice([0, 0.4])) for _ in range(100)]
    texts += [
        '{"s":null,"n":1,"s":"twice"}',
        '{"in":{"s":null},"n":1,"in":{"s":"a"},"n":null}',
        '{"in":{"s":"a"},"in":{}}',
    ]
    # Without nested objects, a label is found by a search.
    texts += [
        json.dumps(
            {key: rng.choice(STRINGS) for key in rng.sample(["s", ",", "a/b", 'x"s'], 2)},
            separators=(",", ":"),
            ensure_ascii=False,
        )
        for _ in range(100)
    ]
    column = pa.array([None, *texts], pa.string()).slice(1)
    leaves = [leaf for leaf in Layout(define(object_type())).subcolumns.values() if leaf.path[0] not in RARE[1:]]
    shapes, arrays = split_objects(column, leaves)
    assert rebuild_objects(shapes, {leaf.source: one for leaf, one in zip(leaves, arrays, strict=True)}).equals(column)
    for leaf, array in zip(leaves, arrays, strict=True):
        expected = repr([expected_value(text, leaf) for text in texts])
        assert repr(from_arrow(array, leaf.type)) == expected, leaf.source
        assert repr(from_arrow(shred(column, [leaf])[0], leaf.type)) == expected, leaf.source


@pytest.mark.parametrize("text", ['{"d":%d}', '{"d": %d}', '{"d":%d }', '{"d":\t-%d ,"n":1}'])
def test_an_integer_that_no_double_holds_is_never_rounded(text: str) -> None:
    leaf = Layout(define(object_type())).subcolumns["c1['d']"]
    assert shred(pa.array([text % (2**53 + 1)]), [leaf])[0].to_pylist() == [None]


def test_ordinary_values_leave_one_shape_and_others_stay_in_it() -> None:
    leaves = list(Layout(define(object_type())).subcolumns.values())
    texts = [
        '{"n":1,"d":2.5,"s":"a\\"\\n","in":{"r":0.5,"at":7},"ds":[1.0,null],"free":{"n":1}}',
        '{"n":null,"d":-0.0,"s":"é","in":{"r":1.0,"at":-7},"ds":[],"free":{"n":1}}',
        '{"d":1,"n":"x","s":"\\u0001","in":{"r":0.1},"ds":[1e-9]}',
    ]
    usual = '{"n":null,"d":null,"s":null,"in":{"r":null,"at":null},"ds":null,"free":{"n":1}}'
    assert split_objects(pa.array(texts), leaves)[0].to_pylist() == [usual, usual, texts[2]]


def test_doubles_are_written_with_their_shortest_digits() -> None:
    """Stored segments depend on these texts, so a library that changes them must not be used."""
    rng = random.Random(effort.seed(1))
    numbers = [struct.unpack("d", rng.randbytes(8))[0] for _ in range(5_000)]
    numbers += [round(rng.uniform(-1, 1) * 10 ** rng.randint(-5, 16), rng.randrange(18)) for _ in range(20_000)]
    numbers += [2.0**power for power in range(-15, 52)] + [10.0**power for power in range(-5, 17)]
    numbers += [2.0**49 + quarters / 4 for quarters in range(8)]  # Some lie halfway between two shortest decimals.
    expected = [repr(one) if one == 0 or 1e-4 <= abs(one) < 1e15 else "null" for one in numbers]
    assert format_json(pa.array(numbers, pa.float64())).to_pylist() == expected


# --- costs -----------------------------------------------------------------------------------------------------------


def labels(names: int) -> DataType:
    return object_of(tuple(Field(f"name{number}", TEXT) for number in range(names)))


def label_sets(names: int, count: int) -> list[str]:
    rng = random.Random(1)
    sets = (
        {f"name{name}": f"v{rng.randrange(9)}" for name in sorted(rng.sample(range(names), 10))} for _ in range(count)
    )
    return [msgspec.json.encode(one).decode() for one in sets]


def forbid(monkeypatch: pytest.MonkeyPatch, *names: str) -> None:
    def fail(name: str) -> Callable[..., None]:
        return lambda *_: pytest.fail(f"{name} was called")

    for module in (object_shapes, object_storage, merged_columns):
        for name in filter(vars(module).__contains__, names):
            monkeypatch.setattr(module, name, fail(name))


def test_repeated_objects_are_written_and_merged_without_parsing_or_chunks_for_their_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard, sets = open_shard(tmp_path / "s", definition=define(labels(990))), label_sets(990, 100)
    forbid(monkeypatch, "find_members", "shred")
    for part in range(2):
        write(shard, {f"{part}-{row}": sets[row % 100] for row in range(300)})
    shard.optimize(max_num_segments=1)
    (block,) = shard.blocks()
    assert block.stored.schema.names == ["c1", "_id", "_seq_no", "_primary_term", "_version"]
    present = {name for text in sets for name in json.loads(text)}
    absent = min(field.name for field in labels(990).fields if field.name not in present)
    assert block.codes(f"c1['{min(present)}']") is not None
    assert shard.blocks([ColumnRange(f"c1['{min(present)}']", is_null=False)])
    assert not shard.blocks([ColumnRange(f"c1['{absent}']", is_null=False)])


def test_labels_that_repeat_only_across_segments_are_never_parsed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    definition = table([("o", labels(990)), ("series", BIGINT), ("time", BIGINT)], sort_key=("series", "time"))
    shard, sets = open_shard(tmp_path / "s", definition=definition), label_sets(990, 200)
    forbid(monkeypatch, "find_members", "shred")
    for time in range(3):
        rows = pa.record_batch({"c1": sets, "c2": range(200), "c3": [time] * 200})
        shard.write(WriteBatch(kind="index", ids=[f"{time}-{row}" for row in range(200)], rows=rows, primary_term=1))
        shard.build_segment()
    shard.optimize(max_num_segments=1)
    (block,) = shard.blocks()
    assert (block.stored.chunks[0].encoding, block.stored.chunks[0].count) == (Encoding.DICTIONARY, 200)


def test_varying_objects_are_stored_once_and_merged_as_columns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    kind = object_of((Field("n", BIGINT), Field("in", object_of((Field("d", DOUBLE),))), Field("never", TEXT)))
    shard = open_shard(tmp_path / "s", definition=define(kind))
    texts: dict[str, str | None] = {str(row): f'{{"n":{row},"in":{{"d":{row / 4}}}}}' for row in range(600)}
    write(shard, dict(list(texts.items())[:300]))
    write(shard, dict(list(texts.items())[300:]))
    with monkeypatch.context() as patch:
        forbid(patch, "rebuild_objects", "shred")
        shard.optimize(max_num_segments=1)
    (block,) = shard.blocks()
    chunks = dict(zip(block.stored.schema.names, block.stored.chunks, strict=True))
    assert (chunks["c1"].encoding, chunks["c1"].size, chunks["c1.shape"].count) == (Encoding.OBJECT, 0, 1)
    assert [name for name in chunks if name.startswith("c1[")] == ["c1['n']", "c1['in']['d']"]
    check(shard, texts, list(Layout(shard.definition).subcolumns.values()))


def test_a_read_by_key_unpacks_only_its_subcolumn_and_makes_each_reader_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "BLOCK_READERS_MAX", 2)
    shard = open_shard(tmp_path / "s", definition=define(object_of(tuple(Field(key, BIGINT) for key in RARE))))
    objects = [{key: row**2 % (50 + at) for at, key in enumerate(RARE)} for row in range(600)]
    write(shard, {str(row): msgspec.json.encode(one).decode() for row, one in enumerate(objects)})
    shard.optimize(max_num_segments=1)
    with monkeypatch.context() as patch:
        forbid(patch, "_fill_in")
        assert shard.get(["7"], ["c1['k30']"]) == [(49,)]
    assert shard.get(["8"], ["c1"]) == [(objects[8],)]
    monkeypatch.delattr(UnpackedChunks, "reader")
    assert shard.get(["9"], [f"c1['{key}']" for key in RARE]) == [tuple(objects[9].values())]
    forbid(monkeypatch, "_arrange_readers")
    assert shard.get(["9"], ["c1"]) == [(objects[9],)]


def test_a_wide_object_keeps_its_integers_after_a_widened_key_was_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "BLOCK_READERS_MAX", 0)
    shard = open_shard(tmp_path / "s", definition=define(object_type()))
    write(shard, {str(row): f'{{"w":{2**53 + row}}}' for row in range(600)})
    widened = Layout(define(object_type(is_widened=True)))
    assert column_reader(shard.segments()[0].blocks[0], "c1['w']", widened)(1) == 2.0**53
    assert shard.get(["1"], ["c1"]) == [({"w": 2**53 + 1},)]


def test_a_few_objects_are_rebuilt_alone_until_that_has_cost_as_much_as_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard = open_shard(tmp_path / "s", definition=define(object_of((Field("n", BIGINT),))))
    write(shard, {str(row): f'{{"n":{row}}}' for row in range(10_000)})
    counts = []

    def rebuild(shapes: pa.Array, subcolumns: dict[str, pa.Array]) -> pa.Array:
        counts.append(len(shapes))
        return rebuild_objects(shapes, subcolumns)

    monkeypatch.setattr(object_shapes, "rebuild_objects", rebuild)
    for first in range(5):
        rows = np.arange(first, 5_000, 100)
        assert shard.blocks()[0].column("c1", rows).to_pylist() == [f'{{"n":{row}}}' for row in rows]
    assert counts == [50, 50, 10_000]


def test_few_of_many_rare_keys_get_a_chunk(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=define(labels(990)))
    texts: dict[str, str | None] = {str(row): text for row, text in enumerate(label_sets(990, 400))}
    write(shard, texts)
    (block,) = shard.blocks()
    assert sum(name.startswith("c1[") for name in block.stored.schema.names) == 32
    check(shard, texts, list(Layout(shard.definition).subcolumns.values())[:20])


def test_objects_that_sorting_brings_into_runs_become_a_dictionary() -> None:
    layout, texts = Layout(define(labels(12))), pa.array([one for one in label_sets(12, 100) for _ in range(3)])
    leaves = list(layout.subcolumns.values())
    shapes, arrays = split_objects(texts, leaves)
    batch = pa.RecordBatch.from_arrays([shapes, *arrays], names=["c1.shape", *(leaf.source for leaf in leaves)])
    arranged, own = object_storage.arrange_objects(batch, pa.schema([("c1", pa.string())]), layout, is_merged=True)
    assert (arranged.schema.names, own.names) == (["c1"], [])
    assert arranged.column(0).dictionary_decode().equals(texts)


def test_the_older_format_keeps_the_text_and_every_subcolumn(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=define(labels(12), segment_format=OLDEST_SEGMENT_FORMAT))
    write(shard, {str(row): text for row, text in enumerate(label_sets(12, 200))})
    (segment,) = shard.segments()
    assert len(segment.schema) == 1 + 12 + 4
    assert segment.blocks[0].schema.equals(segment.schema)
