"""Checks that merges pack column chunks, and that reading them is right and holds only the memory that is cached."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

from cratepy.errors import ShardFailed
from cratepy.storage.chunks.packing import is_packed
from cratepy.storage.operations import WriteBatch
from cratepy.storage.shard import Shard
from cratepy.types.arrow import to_arrow
from cratepy.types.data_types import BIGINT, BOOLEAN, DATE, DOUBLE, REAL, TEXT, array_of
from tests.named_limits import limits
from tests.storage.shards import delete, open_shard, table

ROWS = 4_000
COLUMNS = (
    ("counter", BIGINT),
    ("gauge", DOUBLE),
    ("few", REAL),
    ("day", DATE),
    ("flag", BOOLEAN),
    ("list", array_of(BIGINT)),
    ("message", TEXT),
    ("fixed", TEXT),
    ("repeated", TEXT),
)
SOURCES = [f"c{oid}" for oid in range(1, len(COLUMNS) + 1)]


def row_of(n: int) -> tuple[Any, ...]:
    values = (n * n, n / 100, n % 7 / 4, n // 9 * 86_400_000, n % 100 < 50, [n % 3] * 4)
    texts = f"{n} ä " * (n % 40), f"{n:0100}", f"{n // 5} é" * 80
    return tuple(None if (n + place) % 11 == 0 and place != 7 else v for place, v in enumerate((*values, *texts)))


def merged_shard(directory: Path, **options: Any) -> Shard:
    shard = open_shard(directory, definition=table(COLUMNS, **options))
    for numbers in (range(ROWS // 4), range(ROWS // 4, ROWS)):
        by_column = zip(zip(*map(row_of, numbers), strict=True), COLUMNS, strict=True)
        arrays = [to_arrow(list(values), kind, for_storage=True) for values, (_, kind) in by_column]
        rows = pa.RecordBatch.from_arrays(arrays, names=SOURCES)
        shard.write(WriteBatch(kind="insert", ids=[f"k{n}" for n in numbers], rows=rows, primary_term=1))
        shard.build_segment()
    shard.optimize(max_num_segments=1)
    return shard


def packed_sources(shard: Shard, directory: Path) -> set[str]:
    (segment,) = shard.segments()
    stored = (directory / f"seg-{segment.number}" / "columns").read_bytes()
    chunks = zip(segment.schema.names, segment.blocks[0].chunks, strict=False)
    return {source for source, chunk in chunks if is_packed(chunk, stored[chunk.offset :])}


@pytest.mark.parametrize("codec", ["default", "best_compression", "uncompressed"])
@pytest.mark.parametrize("segment_format", [2, 3])
def test_merges_pack_from_format_3_on_and_keep_every_value(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, segment_format: int, codec: str
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 1_500)
    shard = merged_shard(tmp_path, segment_format=segment_format, settings={"codec": codec})
    packed = packed_sources(shard, tmp_path)
    assert packed >= set(SOURCES) if segment_format == 3 and codec != "uncompressed" else not packed
    numbers = np.random.default_rng(1).permutation(ROWS).tolist()
    assert [shard.get([f"k{n}"], SOURCES)[0] for n in numbers[:30]] == list(map(row_of, numbers[:30]))
    assert shard.get([f"k{n}" for n in numbers], SOURCES) == list(map(row_of, numbers))


@pytest.mark.parametrize("source", ["c7", "c8", "c9"])
def test_a_few_strings_are_read_from_their_pages_and_many_from_the_whole_chunk(tmp_path: Path, source: str) -> None:
    shard = merged_shard(tmp_path)
    (block,) = shard.blocks()
    chunk, cache, place = block.stored.chunk_metadata(source), block.cache.unpacked, SOURCES.index(source)
    assert chunk is not None
    for n in range(0, ROWS, 37):
        cache.drop(lambda _key: True)
        assert block.stored.reader(source, TEXT)(n) == row_of(n)[place]
        assert cache.cached_bytes < chunk.raw_size / 10
    read = block.stored.reader(source, TEXT)
    assert list(map(read, range(ROWS))) == [row_of(n)[place] for n in range(ROWS)]
    assert cache.cached_bytes > chunk.raw_size


def test_a_block_keeps_the_reader_of_a_packed_chunk_only_while_the_chunk_is_cached(tmp_path: Path) -> None:
    shard = merged_shard(tmp_path)
    (block,) = shard.blocks()
    lasting = block.stored.lasting_reader("c1", BIGINT)
    for _ in range(2):
        assert "c1" not in block.stored.readers
        assert lasting(5) == 25
        assert "c1" in block.stored.readers
        block.cache.unpacked.drop(lambda _key: True)


@pytest.mark.parametrize("source", ["c2", "c7"])
def test_a_cached_column_does_not_count_its_unpacked_chunk_and_leaves_with_it(tmp_path: Path, source: str) -> None:
    (block,) = merged_shard(tmp_path).blocks()
    chunk, cache, column = block.stored.chunk_metadata(source), block.cache, block.column(source)
    assert chunk is not None
    assert cache.cached_bytes < chunk.raw_size / 2
    assert block.column(source) is column
    cache.unpacked.drop(lambda _key: True)
    block.stored.column("c1")
    assert cache.cached_bytes == 0


def test_deletes_do_not_pile_up_cached_columns_of_one_unpacked_chunk(tmp_path: Path) -> None:
    shard = merged_shard(tmp_path)
    for n in range(24):
        shard.write(delete(f"k{n}"))
        shard.refresh()
        (block,) = shard.blocks()
        assert block.column("c8").to_pylist()[0] == row_of(n + 1)[7]
    keys: list[Any] = []
    block.cache.drop(lambda key: bool(keys.append(key)))  # type: ignore[func-returns-value]
    assert sum(key[1] == "c8" for key in keys) == 1


def test_a_flipped_bit_in_a_packed_chunk_fails_every_way_of_reading_it(tmp_path: Path) -> None:
    shard = merged_shard(tmp_path)
    shard.flush()
    (segment,) = shard.segments()
    chunks, path = segment.blocks[0].chunks, tmp_path / f"seg-{segment.number}" / "columns"
    shard.close()
    whole = path.read_bytes()
    for source, chunk in zip(SOURCES, chunks, strict=False):
        at = chunk.offset + chunk.size // 2
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 4]) + whole[at + 1 :])
        for ids in (["k1"], [f"k{n}" for n in range(100)], None):
            again = open_shard(tmp_path, definition=table(COLUMNS), create=False)
            with pytest.raises(ShardFailed, match=f"checksum of column {source} "):
                list(again.scan([source]) if ids is None else again.get(ids, [source]))
            again.close()
