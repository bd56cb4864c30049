"""Checks that a merge keeps every value and its statistics, whichever encodings its sources have."""

from __future__ import annotations

import math
import random
from pathlib import Path

import numpy as np
import pytest

from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.operations import WriteBatch
from cratepy.storage.segment.block_pieces import BlockPiece, split_block
from cratepy.storage.shard import Shard
from cratepy.types.data_types import DOUBLE, REAL, TEXT
from tests import effort
from tests.named_limits import limits
from tests.storage.shards import delete, open_shard, rows, scanned, table

COLUMNS = (("t", TEXT), ("x", DOUBLE), ("r", REAL))
SOURCES = ("_id", "c1", "c2", "c3")
FLOATS = (0.0, -0.0, math.nan, math.inf, 1.5, -2.25)


def write(shard: Shard, values: dict[str, tuple[object, ...]]) -> None:
    shard.write(WriteBatch(kind="index", ids=list(values), rows=rows(list(values.values()), COLUMNS), primary_term=1))
    shard.build_segment()


def encodings(shard: Shard, source: str) -> set[Encoding]:
    return {chunk.encoding for block in shard.blocks() if (chunk := block.stored.chunk_metadata(source))}


@pytest.mark.parametrize("seed", effort.seeds(short=6, long=12))
def test_merges_keep_the_values_and_exact_bounds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 1_000)
    chance = random.Random(seed)
    definition = table(COLUMNS, settings={"codec": chance.choice(("default", "best_compression"))})
    shard = open_shard(tmp_path, definition=definition)
    for _ in range(4):
        for _ in range(chance.randrange(2, 7)):
            spread, nulls = chance.choice((1, 3, 3, 40, 300, 10**6)), chance.choice((0, 0, 0.2, 1))

            def row(spread: int = spread, nulls: float = nulls) -> tuple[object, ...]:
                n = chance.randrange(spread)
                values = ("é" * (n % 5) + str(n) * (n > 0), FLOATS[n] if n < 6 else n / 4, FLOATS[n % 6])
                return tuple(None if chance.random() < nulls else value for value in values)

            write(shard, {str(chance.randrange(20_000)): row() for _ in range(chance.choice((1, 30, 400, 450)))})
        doomed = chance.choice(("", "é1", None))
        shard.write(delete("none", *(row[0] for row in scanned(shard, SOURCES) if row[1] == doomed)))
        shard.build_segment()
        before = repr(scanned(shard, SOURCES))
        shard.optimize(max_num_segments=1)
        assert repr(scanned(shard, SOURCES)) == before
        for block in shard.blocks():
            texts = [text for text in block.column("c1").to_pylist() if text is not None]
            chunk = block.stored.chunk_metadata("c1")
            assert chunk is not None
            assert (chunk.minimum, chunk.maximum) == (min(texts, default=None), max(texts, default=None))
            assert chunk.null_count == block.row_count - len(texts)
    shard.flush()
    shard.close()
    assert repr(scanned(open_shard(tmp_path, definition=definition, create=False), SOURCES)) == before


def test_a_merge_does_not_expand_dictionaries(tmp_path: Path) -> None:
    shard = open_shard(tmp_path, definition=table(COLUMNS))
    for first in range(0, 4_000, 500):
        write(shard, {str(n): (str(n % 7) * 2_000, n % 3, 1.0) for n in range(first, first + 500)})
    held: list[int] = []
    assert shard.merge(pause=held.append)
    assert sum(held) < 4_000 * 100
    assert encodings(shard, "c1") == encodings(shard, "c2") == {Encoding.DICTIONARY}


def test_a_block_is_limited_by_the_size_of_its_expanded_strings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard = open_shard(tmp_path, definition=table(COLUMNS))
    for first in range(0, 4_000, 500):
        write(shard, {str(n): ("x" * 1_000 if n % 10 else str(n % 200), 0, 0) for n in range(first, first + 500)})
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_BYTES", 1_000_000)
    assert shard.merge()
    assert max(block.row_count for block in shard.blocks()) < 1_200


def test_the_names_of_thousands_of_series_get_a_dictionary(tmp_path: Path) -> None:
    chance = random.Random(0)
    shard = open_shard(tmp_path, definition=table(COLUMNS))
    write(shard, {str(n): (f"device number {chance.randrange(4_000)}", 0, 0) for n in range(40_000)})
    assert encodings(shard, "c1") == {Encoding.DICTIONARY}


@pytest.mark.parametrize("codec", ["default", "best_compression"])
def test_an_oversized_block_is_merged_in_pieces_of_equal_size(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, codec: str
) -> None:
    shard = open_shard(tmp_path, definition=table(COLUMNS, settings={"codec": codec}))
    write(shard, {str(n): (f"{n:5}" * (2_000 if n > 1_800 else 1) if n % 7 else None, n, n % 3) for n in range(2_000)})
    shard.optimize(max_num_segments=1)
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_BYTES", 100_000)
    (block,) = shard.blocks()
    assert max(piece.column("c1").nbytes for piece in split_block(block.stored)) < 120_000
    scattered = np.array([1_999, 3, 1_850, 7])
    assert BlockPiece(block.stored, scattered).column("c1") == block.stored.batch.column("c1").take(scattered)
    if codec == "default":
        shard.write(delete("5", "1900"))
        shard.build_segment()
    before = scanned(shard, SOURCES)
    shard.optimize(max_num_segments=1)
    assert scanned(shard, SOURCES) == before
    assert max(block.stored.raw_bytes for block in shard.blocks()) < 200_000
