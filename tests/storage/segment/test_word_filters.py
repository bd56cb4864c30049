"""Checks that filters of words never hide a row, that they rule out most others, and which tables get them."""

from __future__ import annotations

import json
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pytest

from cratepy.errors import ShardFailed
from cratepy.functions.analysis.term_tests import get_term, has_term
from cratepy.storage.read.term_search import TermFinder, mask_slices
from cratepy.storage.segment import block_filters, filter_writing
from cratepy.storage.segment.mapped_segments import MappedFile
from cratepy.storage.segment.segment import FILTERS
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.shard import Shard
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, TEXT, Field, array_of, object_of
from tests import effort
from tests.archives import unpack
from tests.named_limits import limits
from tests.search.odd_records import draw_json, draw_term, draw_text
from tests.storage.segment.test_block_filters import find_blocks, write
from tests.storage.shards import delete, open_shard, table

_KEYS = {"user": TEXT, "count": BIGINT, "ratio": DOUBLE, "ok": BOOLEAN, "tags": array_of(TEXT)}
_OBJECT = object_of((*(Field(*key) for key in _KEYS.items()), Field("in", object_of((Field("user", TEXT),)))))
LOGS = (("body", TEXT), ("severity_text", TEXT), ("attributes", _OBJECT), ("resource", _OBJECT))
_RECORD = ("c1", "c2", "c3", "c4")
_LIMITS = {
    "SPLIT_OBJECTS_MIN": 1,
    "SEGMENT_BLOCK_ROWS": 128,
    "WORD_FILTER_SLICE_ROWS": 16,
    "DIRECTORY_PAGE_NUMBERS": 256,
}


@pytest.fixture(autouse=True)
def small_blocks_and_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in _LIMITS.items():
        monkeypatch.setattr(limits, name, value)


def make_records(count: int) -> list[tuple[Any, ...]]:
    return [
        (
            f"Order \x1b[1mO{row}\x1b[0m was sent by Dispatcher{row}OfTheWarehouse",
            "INFO",
            json.dumps({"user": f"u{row * 7919 % 10007}", "count": 7000 + row, "free": [f"at\nf{row}"]}),
            json.dumps({"user": f"pod-p{row // 100}"}),
        )
        for row in range(count)
    ]


def list_candidates(shard: Shard, word: str, sources: Sequence[str] = _RECORD) -> set[int]:
    """Return the rows that the filters leave for a word in any of some columns."""
    finder, found = TermFinder(get_term(word, False)), set[int]()
    for block in shard.blocks():
        for source in sources:
            if slices := finder.find_slices(block.live, block.index, source, block.layout):
                found.update((block.first + np.flatnonzero(mask_slices(block.live, block.index, slices))).tolist())
    return found


def check_records(shard: Shard, rows: range) -> None:
    """Check that each word of some of `make_records` leaves its row, and few others."""
    counts = []
    for row in rows:
        user = f"u{row * 7919 % 10007}"
        for word in (f"o{row}", f"dispatcher{row}ofthewarehouse", user, str(7000 + row), f"F{row}"):
            found = list_candidates(shard, word)
            assert row in found, word
            counts.append(len(found))
        assert row // 120 in find_blocks(shard, "c3['user']", user)
    assert sum(counts) < 1.2 * limits.WORD_FILTER_SLICE_ROWS * len(counts)


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=30))
def test_a_search_of_chunks_finds_what_the_values_have(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The attributes are stored as shapes and sub-columns, and the resources as a dictionary of texts."""
    monkeypatch.setattr(limits, "WORD_FILTER_ENTRIES_MAX", 1000)
    chance = random.Random(seed)
    resources, levels = [draw_json(chance) for _ in range(5)], [None, draw_text(chance), draw_text(chance)]
    records = [
        (draw_text(chance), chance.choice(levels), draw_json(chance) if row % 9 else None, resources[row // 120])
        for row in range(600)
    ]
    shard = write(tmp_path, LOGS, records)
    assert shard.blocks()[0].stored.has("c3.shape")
    later = object_of((*(Field(*key) for key in {**_KEYS, "count": DOUBLE, "error": TEXT}.items()), _OBJECT.fields[-1]))
    shard.update_definition(table((*LOGS[:2], ("attributes", later), LOGS[3], ("added", TEXT))))
    keys = (
        *(f"c3['{key}']" for key in (*_KEYS, "error")),
        "c3['in']['error']::text",
        "c4['user']",
        "c3['in']::field",
        "c3['ratio']::field",
        "c3['count']::field",
    )
    for source in (*_RECORD, "c5", *keys):
        for block in shard.blocks():
            values = from_arrow(block.column(source), block.layout.type_of(source))
            for term in [("0", False), *(draw_term(chance, values) for _ in range(20 if source == "c3" else 3))]:
                finder, wanted = TermFinder(get_term(*term)), np.array([has_term(value, *term) for value in values])
                slices = finder.find_slices(block.live, block.index, source, block.layout)
                assert mask_slices(block.live, block.index, slices)[wanted].all(), (source, term)
                among = np.arange(len(values)) % chance.choice((1, 1, 3)) == 0
                found = finder.find_rows(block, source, among, uses_filters=chance.random() < 0.7)
                assert (found == wanted & among).all(), (source, term)


def test_a_widened_key_has_words_that_its_object_lacks(tmp_path: Path) -> None:
    shard = write(tmp_path, LOGS, make_records(600))
    shard.update_definition(table((*LOGS[:2], ("attributes", object_of((Field("count", DOUBLE),))), LOGS[3])))
    assert 5 in list_candidates(shard, "7005.0", ["c3['count']"])


def test_a_phrase_may_span_the_chunks_that_a_field_is_made_of(tmp_path: Path) -> None:
    objects = [json.dumps({"in": {"free": f"f{row}", "user": f"u{row}"}}) for row in range(600)]
    shard = write(tmp_path, LOGS, [(None, None, text, None) for text in objects])
    assert list_candidates(shard, "f5 u5", ["c3['in']::field"]) == set(range(16))


def test_a_probe_of_all_columns_reads_three_pages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, LOGS, make_records(1280)).close()
    shard, pages = open_shard(tmp_path, definition=table(LOGS), create=False), list[Any]()

    def count_pages(read: Any) -> Any:
        return lambda *arguments: pages.append(arguments) or read(*arguments)

    for name in ("read_head", "read_range"):
        monkeypatch.setattr(MappedFile, name, count_pages(getattr(MappedFile, name)))
    monkeypatch.setattr(StoredBlock, "_verified_chunk", None)
    assert list_candidates(shard, "f1000") == set(range(992, 1008))
    assert len(pages) == 3  # The contents, the list of pages, and one of them.
    assert not list_candidates(shard, "f1000", ("c1", "c3['user']", "c4"))
    assert not list_candidates(shard, "free")


def test_the_filters_of_an_earlier_version_find_every_word(tmp_path: Path) -> None:
    """The fixture has ``make_records(600)`` in five blocks."""
    unpack(Path(__file__).parents[1] / "fixtures/word-filters.tar.gz", tmp_path)
    check_records(open_shard(tmp_path, definition=table(LOGS), create=False), range(0, 600, 3))


def test_a_segment_without_them_gains_them_in_a_merge(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as earlier:
        earlier.setattr(filter_writing, "holds_logs", lambda _: False)
        shard = write(tmp_path, LOGS, make_records(600))
    assert len(list_candidates(shard, "o5")) == 600
    shard.write(delete("k599"))
    shard.optimize(max_num_segments=1)
    check_records(shard, range(0, 400, 37))


def test_other_tables_have_the_contents_that_they_had(tmp_path: Path) -> None:
    filters = write(tmp_path, (("note", TEXT), *LOGS[1:]), make_records(600)).segments()[0].filters
    assert filters is not None
    assert list(msgspec.msgpack.decode(filters._file.read_contents())) == ["filters"]


@pytest.mark.parametrize("odd", ["U7", "", "é", "a b"])
def test_words_replace_the_filter_of_a_column_of_single_words(
    tmp_path: Path, odd: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    users = [odd if row == 300 else f"u{row * 7919 % 10007}" for row in range(600)]
    shard = write(tmp_path, LOGS, [("x", user, None, None) for user in users])
    filters = shard.segments()[0].filters
    assert filters is not None
    assert ("c2" in filters.by_source) == (odd != "U7")
    assert find_blocks(shard, "c2", odd, users[1], "u5 x") == [0, 2]
    shard.close()
    # An earlier version knows only the key "filters".
    decode = block_filters._decode_contents
    monkeypatch.setattr(
        block_filters, "_decode_contents", lambda data: block_filters.FilterContents(decode(data).filters)
    )
    assert 2 in find_blocks(open_shard(tmp_path, definition=table(LOGS), create=False), "c2", odd)


def test_a_flipped_bit_is_noticed_and_hides_no_row(tmp_path: Path) -> None:
    write(tmp_path, LOGS, make_records(600)).close()
    (path,) = tmp_path.glob(f"seg-*/{FILTERS}")
    intact = path.read_bytes()
    for at in (0, 30, *random.Random(1).sample(range(len(intact) // 2), 6)):
        path.write_bytes(intact[:at] + bytes([intact[at] ^ 1]) + intact[at + 1 :])
        shard = open_shard(tmp_path, definition=table(LOGS), create=False)
        with pytest.raises(ShardFailed, match=f"{FILTERS} is damaged"):
            check_records(shard, range(600))
        shard.close()
