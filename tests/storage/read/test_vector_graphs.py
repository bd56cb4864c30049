"""Tests the index of a segment whose vectors do not fit into one graph."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from cratepy.resources.memory import LEDGER
from cratepy.storage.operations import WriteBatch
from cratepy.storage.read import vector_indexes, vectors
from cratepy.storage.shard import Shard
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.vector_measures import Measure
from tests.archives import unpack
from tests.storage.shards import open_shard, rows, table

COLUMNS = (("v", DataType(TypeKind.FLOAT_VECTOR, length=2)),)
POINTS = [None if number % 10 == 9 else [number % 40, number // 40] for number in range(1_500)]


def write(directory: Path, points: list, monkeypatch: pytest.MonkeyPatch) -> Shard:
    monkeypatch.setattr(LEDGER, "limit_bytes", 2**30)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: 0)
    monkeypatch.setattr(vector_indexes, "VECTOR_INDEX_MEMORY_FRACTION", 12_000)
    monkeypatch.setattr(vector_indexes, "VECTOR_INDEX_ROWS_MIN", 1_000)
    shard = open_shard(directory, definition=table(COLUMNS))
    batch = rows([(point,) for point in points], COLUMNS)
    shard.write(WriteBatch(kind="insert", ids=list(map(str, range(len(points)))), rows=batch, primary_term=1))
    shard.optimize(max_num_segments=1)
    return shard


def check_index(shard: Shard, stem: str, points: list, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(vectors, "_CANDIDATE_COST", 1)
    monkeypatch.delattr(vectors, "_search_exact")
    assert [list(segment.vector_files) for segment in shard.segments()] == [[f"{stem}-{n}" for n in range(3)]]
    blocks = shard.blocks()
    for point in filter(None, points[::7]):
        target = np.array(point, np.float32)
        first, second = vectors.find_nearest(
            blocks, [None] * len(blocks), "c1", target, 2, measure=Measure.EUCLIDEAN, uses_index=True
        )
        assert blocks[first.block].column("c1")[first.position].as_py() == point
        assert (first.distance, second.distance) == (0, 1)


@pytest.mark.parametrize("finite", [1_500, 400])
def test_the_graphs_together_find_every_vector(tmp_path: Path, finite: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Vectors that are not finite leave the last graphs empty."""
    points = POINTS[:finite] + [[np.nan, 0]] * (len(POINTS) - finite)
    check_index(write(tmp_path, points, monkeypatch), "c1_euclidean", POINTS[:finite], monkeypatch)


def test_the_graphs_of_an_earlier_version_are_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    unpack(Path(__file__).parents[1] / "fixtures/vector-graphs.tar.gz", tmp_path)
    check_index(open_shard(tmp_path, definition=table(COLUMNS), create=False), "c1", POINTS, monkeypatch)


def test_stored_graphs_with_near_duplicates_are_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The fixture has the points, and five more that are 1 / 1,024 apart."""
    unpack(Path(__file__).parents[1] / "fixtures/vector-groups.tar.gz", tmp_path)
    shard = open_shard(tmp_path, definition=table(COLUMNS), create=False)
    check_index(shard, "c1_euclidean", POINTS, monkeypatch)
    target = np.array([100, 100], np.float32)
    found = vectors.find_nearest(shard.blocks(), [None], "c1", target, 5, measure=Measure.EUCLIDEAN, uses_index=True)
    assert [near.distance * 2**20 for near in found] == [0, 1, 4, 9, 16]
