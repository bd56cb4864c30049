"""Tests that a shard refuses exactly the rows whose unique keys it has, wherever those are stored."""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import IndexKey, SortedIndexDefinition
from cratepy.storage.index import building, unique_keys
from cratepy.storage.index.unique_keys import UniqueKey
from cratepy.storage.maintenance import index_files
from cratepy.storage.operations import KeyRefusal
from cratepy.storage.read import segment_indexes
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.shard import Shard
from cratepy.storage.unique import duplicates
from tests.storage.index.test_files import KEYS
from tests.storage.series import SAMPLE_COLUMNS, series_batch, stored_rows
from tests.storage.shards import delete, insert, open_shard, scanned, table
from tests.storage.simulated_disk import SimulatedDisk

DIRECTORY = Path("/shard")
NUMBER = SortedIndexDefinition(name="number", number=1, keys=(IndexKey(sql='"n"', source="c1"),), is_unique=True)
TEXT = SortedIndexDefinition(name="text", number=2, keys=(IndexKey(sql='"s"', source="c2"),), is_unique=True)
UNIQUE = table(sorted_indexes=(NUMBER, TEXT))


def create(definition: TableDefinition = UNIQUE) -> Shard:
    return open_shard(DIRECTORY, definition=definition, files=SimulatedDisk())


def fill(shard: Shard, numbers: range) -> None:
    assert not shard.write(insert({str(n): (n, str(n)) for n in numbers})).failures


@pytest.mark.parametrize("seed", range(4))
def test_random_writes_are_decided_as_a_dict_would(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment_indexes, "STORED_INDEX_ROWS_MIN", 20)
    if seed % 2:
        monkeypatch.setattr(unique_keys, "_HASH_MIN", 2**38)  # A quarter of all keys collide.
    pick, disk = random.Random(seed), SimulatedDisk()
    shard = open_shard(DIRECTORY, definition=UNIQUE, files=disk)
    model: dict[str, tuple[Any, ...]] = {}
    for _ in range(80):
        ids = list(map(str, pick.sample(range(150), pick.choice((1, 1, 5, 40)))))
        if pick.random() < 0.2:
            shard.write(delete(*ids))
            model = {row_id: row for row_id, row in model.items() if row_id not in ids}
            continue
        rows = {row_id: (pick.choice([None, *range(99)]), f"{pick.randrange(300):0300}") for row_id in ids}
        batch, expected = insert(rows, kind=pick.choice(("insert", "index"))), []
        for position, (row_id, (number, text)) in enumerate(rows.items()):
            others = [row for other, row in model.items() if other != row_id]
            is_taken = any(text == row[1] or (number is not None and number == row[0]) for row in others)
            if is_taken or (batch.kind == "insert" and row_id in model):
                expected.append(position)
            else:
                model[row_id] = number, text
        assert [position for position, _ in (shard.write_nowait(batch) or shard.write(batch)).failures] == expected
        if (event := pick.randrange(16)) < 4:
            (shard.refresh, shard.build_segment, shard.flush, shard.optimize)[event]()
        elif event == 4:
            shard.close()
            shard = open_shard(DIRECTORY, definition=UNIQUE, files=disk, create=False)
    shard.refresh()
    assert {row[0]: row[1:] for row in scanned(shard)} == model
    assert shard.find_duplicate(NUMBER) is None


def test_keys_are_taken_and_freed_while_their_buffer_becomes_a_segment(monkeypatch: pytest.MonkeyPatch) -> None:
    shard, original, refused = create(), index_files.add_to_new_segment, []
    fill(shard, range(3))

    def write_meanwhile(*arguments: Any, **options: Any) -> None:
        shard.write(delete("1", "2"))
        refused.extend(shard.write(insert({"a": (0, "a"), "b": (1, "b")})).failures)
        original(*arguments, **options)

    monkeypatch.setattr(index_files, "add_to_new_segment", write_meanwhile)
    shard.build_segment()
    assert refused == [(0, KeyRefusal(1, "number", "0", "(n)=(0)"))]
    assert shard.write(insert({"c": (1, "c"), "d": (2, "d")})).versions == [0, 1]


def test_a_retry_does_not_conflict_with_itself() -> None:
    shard, batch = create(), replace(insert({"a": (1, "a"), "b": (1, "b")}), operation="request")
    shard.write(batch)
    assert list(shard.write(batch).failures) == [(1, "conflict")]


def test_an_index_that_is_added_covers_the_earlier_rows_before_it_has_files() -> None:
    shard = create(table())
    fill(shard, range(3_000))
    shard.flush()
    fill(shard, range(3_000, 4_000))
    shard.update_definition(UNIQUE)
    batch = insert({"a": (7, "a"), "b": (-1, "3007"), "c": (-2, "c")})
    assert shard.write_nowait(batch) is None, "the event loop does not hash them"
    assert shard.write(batch).versions == [0, 0, 1]


def test_samples_are_checked_against_those_in_a_head() -> None:
    definition = table(SAMPLE_COLUMNS, primary_key=("series_id", "time"))
    shard = create(definition)

    def write_samples(series: int, times: range) -> int:
        samples = [{"time": time, "metric": "up", "series_id": series, "value": 1.0} for time in times]
        return sum(shard.write(series_batch(definition, stored_rows(definition, samples))).versions)

    assert write_samples(1, range(30)) == 30
    assert shard._core.state.active.head_row_count == 30
    shard.update_definition(table(SAMPLE_COLUMNS, primary_key=definition.primary_key, sorted_indexes=(NUMBER,)))
    assert (write_samples(2, range(40)), write_samples(3, range(39, 41))) == (10, 1)
    assert shard.find_duplicate(NUMBER) is None


def test_a_segment_of_several_sections_has_all_its_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(building, "_HASH_ENTRY_BYTES", 2**40)
    monkeypatch.setattr("cratepy.limits.SEGMENT_BLOCK_ROWS", 1_024)
    shard = create()
    fill(shard, range(3_000))
    shard.flush()
    assert sum(shard.write(insert({f"new {n}": (n, None) for n in range(0, 3_100, 10)})).versions) == 10
    assert list(map(len, shard.blocks()[0].live.segment.key_hashes.values())) == [3, 3]


@pytest.mark.parametrize("slice_hashes", [1, 20, 10_000])
def test_a_duplicate_is_found_among_existing_rows(slice_hashes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(duplicates, "MERGED_HASHES_MAX", slice_hashes)
    shard = create(table())
    fill(shard, range(100))
    shard.flush()
    fill(shard, range(100, 150))
    for number in range(0, 150, 13):
        shard.write(insert({f"again {number}": (number, None)}))
        assert shard.find_duplicate(NUMBER) == f"(n)=({number})"
        shard.write(delete(str(number)))
    assert (shard.find_duplicate(NUMBER), shard.find_duplicate(TEXT)) == (None, None)
    with pytest.raises(Exception, match="by zero"):
        shard.find_duplicate(SortedIndexDefinition(name="quotient", keys=(KEYS["quotient"],)))


def test_stored_hashes_change_only_with_their_signature() -> None:
    pair = SortedIndexDefinition(name="pair", keys=NUMBER.keys + TEXT.keys, nulls_are_equal=True)
    key = UniqueKey(pair, Layout(table()))
    hashes = [key.hash_row({"c1": number, "c2": "é"}.get) for number in (-7, None)]
    assert (key.signature, hashes) == ("44d9d4bd5024b7d6b0dcc252", [413750446463, 517171837629])
