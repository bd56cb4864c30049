"""Compares sketch estimates with exact distinct counts."""

import msgspec
import numpy as np
import pyarrow as pa
import pytest

from cratepy.storage.chunks.encoding import ColumnChunk, encode
from cratepy.storage.chunks.sketches import build_sketch, distinct_count

KINDS = {
    "dense": lambda n: pa.array(n + 1000),
    "steps": lambda n: pa.array(n << 32),
    "times": lambda n: pa.array(n * 60_000, pa.timestamp("ms")),
    "floats": lambda n: pa.array(n / 4, mask=np.arange(len(n)) % 9 == 0),
    "short": lambda n: pa.array([f"{one:x}" if one else "" for one in n.tolist()]),
    "long": lambda n: pa.array([f"https://example.org/articles/{one}" for one in n.tolist()]),
}


def sketch(array):
    return build_sketch(array, *encode(array, None, None))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("values", [300, 5_000, 10**6])
def test_sketches_estimate_the_distinct_count_across_blocks(kind, values):
    column = KINDS[kind](np.random.default_rng(3).integers(0, values, 60_000))
    blocks = [column.slice(start, 20_000) for start in (0, 20_000, 40_000)]
    assert distinct_count(list(map(sketch, blocks))) == pytest.approx(len(column.drop_null().unique()), rel=0.2)


@pytest.mark.parametrize("texts", [[""], ["a", "bc"], ["", "a", "eight ch", "nine char", "é" * 30]])
def test_a_string_hashes_the_same_regardless_of_its_neighbours(texts):
    chance = np.random.default_rng(4)
    blocks = [pa.array(chance.choice(texts, 5_000).tolist()) for _ in range(8)]
    assert round(distinct_count(list(map(sketch, blocks)))) == len(texts)


def test_earlier_versions_ignore_the_sketch_field():
    earlier = msgspec.defstruct("Earlier", ColumnChunk.__struct_fields__[:-1], array_like=True)
    piece = msgspec.structs.replace(encode(pa.array([1, 5, 2]), 1, 5)[0], sketch=bytes(256))
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(piece), type=earlier).maximum == 5
