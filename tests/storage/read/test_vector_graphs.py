"""Tests the index of a segment whose vectors do not fit into one graph."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from cratepy.resources.memory import LEDGER
from cratepy.storage.operations import WriteBatch
from cratepy.storage.read import vectors
from cratepy.storage.shard import Shard
from cratepy.types.data_types import DataType, TypeKind
from tests.archives import unpack
from tests.storage.shards import open_shard, rows, table

COLUMNS = (("v", DataType(TypeKind.FLOAT_VECTOR, length=2)),)
POINTS = [None if number % 10 == 9 else [number % 40, number // 40] for number in range(1_500)]


def write(directory: Path, points: list, monkeypatch: pytest.MonkeyPatch) -> Shard:
    monkeypatch.setattr(LEDGER, "limit_bytes", 2**30)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: 0)
    monkeypatch.setattr(vectors, "VECTOR_INDEX_MEMORY_FRACTION", 12_000)
    monkeypatch.setattr(vectors, "VECTOR_INDEX_ROWS_MIN", 1_000)
    shard = open_shard(directory, definition=table(COLUMNS))
    batch = rows([(point,) for point in points], COLUMNS)
    shard.write(WriteBatch(kind="insert", ids=list(map(str, range(len(points)))), rows=batch, primary_term=1))
    shard.optimize(max_num_segments=1)
    return shard


def check_index(shard: Shard, points: list, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(vectors, "_search_exact")
    assert [list(segment.vector_files) for segment in shard.segments()] == [["c1-0", "c1-1", "c1-2"]]
    blocks = shard.blocks()
    for point in filter(None, points[::7]):
        target = np.array(point, np.float32)
        first, second = vectors.find_nearest(blocks, [None] * len(blocks), "c1", target, 2, uses_index=True)
        assert blocks[first.block].column("c1")[first.position].as_py() == point
        assert (first.squared_distance, second.squared_distance) == (0, 1)


@pytest.mark.parametrize("finite", [1_500, 400])
def test_the_graphs_together_find_every_vector(tmp_path: Path, finite: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Vectors that are not finite leave the last graphs empty."""
    points = POINTS[:finite] + [[np.nan, 0]] * (len(POINTS) - finite)
    check_index(write(tmp_path, points, monkeypatch), POINTS[:finite], monkeypatch)


def test_the_graphs_of_an_earlier_version_are_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    unpack(Path(__file__).parents[1] / "fixtures/vector-graphs.tar.gz", tmp_path)
    check_index(open_shard(tmp_path, definition=table(COLUMNS), create=False), POINTS, monkeypatch)
