"""Checks that a segment's directory of series says what its rows say, and that labels are split as a parser does."""

from __future__ import annotations

import json
import os
import random
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

from cratepy.storage.operations import WriteBatch
from cratepy.storage.segment.label_sets import list_label_names, split_labels
from cratepy.storage.segment.segment import DIRECTORY, Segment
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.series import series_selection
from cratepy.storage.series.series_selection import SegmentSeries
from cratepy.storage.shard import Shard
from cratepy.types.data_types import BIGINT, DOUBLE, TEXT, TIMESTAMPTZ, Field, object_of
from tests import effort
from tests.named_limits import limits
from tests.storage.shards import open_shard, rows, table

LABELS = object_of((Field("pod", TEXT), Field("rack", BIGINT), Field("rare", TEXT)))
COLUMNS = (("metric", TEXT), ("id", BIGINT), ("ts", TIMESTAMPTZ), ("labels", LABELS), ("n", BIGINT), ("x", DOUBLE))
SORT_KEY = ("metric", "id", "ts")
TEXTS = ("", "a", "b", "é", '"', "\\", '","', '":"', "{", "}", "a\nb", ",", ":")


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 256)
    monkeypatch.setattr(limits, "RUN_ROWS_PER_SERIES", 16)
    monkeypatch.setattr(limits, "DIRECTORY_PAGE_NUMBERS", 8)
    monkeypatch.setattr(limits, "DIRECTORY_PAGE_STRINGS", 4)


def merge(directory: Path, values: list[tuple[Any, ...]], **extra: Any) -> tuple[Shard, Segment]:
    shard = open_shard(directory, definition=table(COLUMNS, **{"sort_key": SORT_KEY, **extra}))
    ids = [f"k{number}" for number in range(len(values))]
    shard.write(WriteBatch(kind="index", ids=ids, rows=rows(values, COLUMNS), primary_term=1))
    shard.optimize(max_num_segments=1)
    segment = shard.blocks()[0].live.segment
    assert isinstance(segment, Segment)
    return shard, segment


def draw_text(chance: random.Random) -> str | None:
    if chance.random() < 0.15:
        return chance.choice((None, "{}", "[]", '"a"', '["a","b"]', '{"a":{"b":"c"},"d":["e"]}', '{"a":"b"} ', "7"))
    values = (*TEXTS, *TEXTS[:4] * 8, None, 1, 0.5, True, ["a"])
    pairs = [(chance.choice(TEXTS[:4] * 8 + TEXTS), chance.choice(values)) for _ in range(chance.randint(1, 4))]
    colon = chance.choice([":"] * 20 + [": "])
    return "{" + ",".join(colon.join(json.dumps(one, ensure_ascii=False) for one in pair) for pair in pairs) + "}"


@pytest.mark.parametrize("seed", effort.seeds(short=10, long=300))
def test_labels_are_those_that_a_parser_finds(seed: int) -> None:
    chance = random.Random(seed)
    texts = [draw_text(chance) for _ in range(chance.choice((1, 3, 200)))]
    found: list[dict[str, str]] = [{} for _ in texts]
    for name, label in split_labels(pa.array(["x", *texts], pa.string())[1:]).items():
        assert (np.diff(label.rows) > 0).all()
        for row, value in zip(label.rows, label.values.to_pylist(), strict=True):
            found[row][name] = value
    for text, labels in zip(texts, found, strict=True):
        members = parsed.items() if isinstance(parsed := json.loads(text or "null"), dict) else ()
        printed = {
            name: v if isinstance(v, str) else json.dumps(v, separators=",:") for name, v in members if v is not None
        }
        assert labels == printed
        assert list_label_names(pa.array([text], pa.string())) == {name for name in labels if labels[name]}
    assert list_label_names(pa.array(texts, pa.string())) == {name for one in found for name in one if one[name]}


@pytest.mark.parametrize("seed", effort.seeds(short=8, long=200))
def test_the_directory_has_the_values_and_times_of_every_row(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    series = [
        (
            chance.choice(("up", "down", None)),
            chance.getrandbits(63) * chance.choice((1, -1)),
            {"pod": chance.choice(TEXTS), "rack": at % 3},
        )
        for at in range(chance.choice((1, 9, 60)))
    ]
    series[0][2]["rare"] = "yes"
    values = [
        (
            metric,
            key,
            step * 1000 + chance.randrange(900),
            json.dumps(labels, separators=",:"),
            chance.getrandbits(20),
            0.5,
        )
        for step in range(40)
        for metric, key, labels in series
        if chance.random() < 0.9
    ]
    values[0] = (*values[0][:3], None, *values[0][4:])
    shard, segment = merge(tmp_path, values)
    directory, layout = segment.directory, shard.blocks()[0].layout
    assert directory is not None
    assert directory.find_column("c5", layout) is None
    stretches = directory.list_stretches(None)
    stretches = stretches.take(stretches.first_rows.argsort())
    assert stretches.first_rows.tolist() == [0, *stretches.lengths.cumsum().tolist()[:-1]]
    assert set(segment.starts[:-1]) <= set(stretches.first_rows.tolist())
    sources = ["c1", "c2", "c4['pod']", "c4['rack']", "c4['rare']", "c4['none']::text"]
    stored, listed = pa.Table.from_batches(shard.scan([*sources, "c3"])), []
    for source in sources:
        column = directory.find_column(source, layout)
        assert column is not None
        listed.append(column.take_values(column.read_codes()).to_pylist())
        assert [listed[-1][at] for at in stretches.series.repeat(stretches.lengths)] == stored[source].to_pylist()
    assert len(set(zip(*listed, strict=True))) == len(listed[0])
    times = np.split(stored["c3"].cast("int64").to_numpy(), stretches.first_rows[1:])
    assert [(own[0], own[-1]) for own in times] == list(zip(stretches.first_times, stretches.last_times, strict=True))
    assert [int(np.diff(own).max(initial=1)).bit_length() for own in times] == stretches.gap_bits.tolist()


def test_rows_that_form_no_series_and_earlier_formats_get_no_directory(tmp_path: Path) -> None:
    single = [("up", at, at, "{}", at, 0.5) for at in range(300)]
    repeated = [("up", at % 3, at, "{}", at, 0.5) for at in range(300)]
    assert merge(tmp_path / "a", repeated)[1].has_directory
    assert not merge(tmp_path / "b", single)[1].has_directory
    assert not merge(tmp_path / "c", repeated, segment_format=3)[1].has_directory
    assert not merge(tmp_path / "d", repeated, sort_key=("ts", "id"))[1].has_directory


def test_a_truncated_directory_is_noticed_before_a_page_is_read(tmp_path: Path) -> None:
    shard, segment = merge(tmp_path, [("m", row % 20, row, "{}", 0, 0.5) for row in range(1_000)])
    directory = segment.directory
    assert directory is not None
    (path,) = tmp_path.rglob(DIRECTORY)
    os.truncate(path, 0)
    with pytest.raises(SegmentDamaged, match="bytes 0 are left"):
        directory.list_stretches(None)
    shard.close()


@pytest.mark.parametrize("seed", effort.seeds(short=20, long=500))
def test_few_and_many_stretches_are_located_alike(tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(seed)
    count, length = chance.choice((1, 7, 40)), chance.choice((40, 300))
    values = [("m", row % count, row, "{}", 0, 0.5) for row in range(count * length)]
    shard, segment = merge(tmp_path, values[:1_500])
    directory = segment.directory
    assert directory is not None
    block, stretches = shard.blocks()[0], directory.list_stretches(None)
    stretches = stretches.cut(np.full(len(stretches), chance.random() < 0.3), is_last=True)
    share = chance.choice((0.3, 1.0))
    stretches = stretches.take(np.array([chance.random() < share for _ in range(len(stretches))]))
    spans = zip(stretches.first_rows.tolist(), stretches.lengths.tolist(), strict=True)
    expected = sorted(row for first, size in spans for row in range(first, first + size))
    for few in (0, len(stretches)):
        monkeypatch.setattr(series_selection, "_FEW_STRETCHES", few)
        one = SegmentSeries(block.live, directory, block.layout, ())
        one.reduce_to(stretches)
        found: list[int] = []
        for index, positions in one.locate_rows().positions.items():
            first, end = segment.starts[index : index + 2]
            found += range(first, end) if positions is None else (positions.astype(int) + first).tolist()
        assert found == expected
    shard.close()


def test_without_a_directory_a_label_comes_from_few_rows_until_that_has_cost_as_much_as_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 65_536)
    pods = [None if row % 5_000 == 0 else f"p{row % 5_000}" + "x" * (row % 40) for row in range(30_000)]
    texts = [pod and json.dumps({"pod": pod}, separators=(",", ":")) for pod in pods]
    columns = (*COLUMNS[:3], ("labels", object_of((Field("pod", TEXT),))))
    shard = open_shard(tmp_path, definition=table(columns, sort_key=SORT_KEY))
    values = rows([("m", row % 5_000, row, text) for row, text in enumerate(texts)], columns)
    shard.write(WriteBatch(kind="index", ids=[f"k{row}" for row in range(len(pods))], rows=values, primary_term=1))
    shard.build_segment()
    shard.refresh()
    (block,) = shard.blocks()
    source, leaf = next(one for one in block.layout.subcolumns.items() if one[1].path == ("pod",))
    assert block.has_dictionary(leaf.base)
    positions = np.arange(0, len(pods), 100)
    assert block.should_extract(source, positions)
    assert block.extract(source, positions).to_pylist() == pods[::100]
    assert not block.should_extract(source, positions)
    assert block.column(source).to_pylist() == pods
    shard.close()


def test_too_many_stretches_get_no_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DIRECTORY_STRETCHES_MAX", 2)
    assert not merge(tmp_path, [("up", at % 3, at, "{}", at, 0.5) for at in range(300)])[1].has_directory


def test_an_object_with_too_many_labels_is_left_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DIRECTORY_LABELS_MAX", 2)
    shard, segment = merge(tmp_path, [("up", at % 3, at, f'{{"k{at % 3}":"v"}}', at, 0.5) for at in range(300)])
    assert segment.directory is not None
    assert segment.directory.list_labels("c4") is None
    assert segment.directory.find_column("c4['pod']", shard.blocks()[0].layout) is None
