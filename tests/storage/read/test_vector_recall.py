"""Compares searches of a vector index with NumPy, for the data that harms a plain graph."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from msgspec.structs import replace

from cratepy.storage.operations import WriteBatch
from cratepy.storage.read import vector_indexes, vectors
from cratepy.storage.shard import Shard
from cratepy.storage.vectors import graphs
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.vector_measures import Measure
from tests.storage.shards import open_shard, rows, table

ROWS, LENGTH = 4_000, 48
COLUMNS = (("v", DataType(TypeKind.FLOAT_VECTOR, length=LENGTH)),)


@pytest.fixture(autouse=True)
def small_graphs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(vector_indexes, "VECTOR_INDEX_ROWS_MIN", 1_000)
    monkeypatch.setattr(vectors, "_CANDIDATE_COST", 1)


def make_vectors(kind: str) -> np.ndarray:
    """Return 40 clusters of vectors, one after the other."""
    chance = np.random.default_rng(1)
    matrix = np.repeat(chance.normal(size=(40, LENGTH)), ROWS // 40, 0) + 0.4 * chance.normal(size=(ROWS, LENGTH))
    matrix /= np.linalg.norm(matrix, axis=1, keepdims=True)
    noise = chance.normal(size=(ROWS, LENGTH))
    match kind:
        case "zeros":
            matrix[::5] = 0
        case "nearly zeros":
            matrix[::4] = 1e-4 * noise[::4]
        case "near duplicates":
            matrix[::2] = np.tile(matrix[1::800], (400, 1)) + 0.003 * noise[::2]
        case "all equal":
            matrix[:] = matrix[0]
        case "tiny and of many lengths":
            matrix *= 1e-9 * chance.uniform(0.5, 2, size=(ROWS, 1))
    return matrix.astype(np.float32)


def write(directory: Path, matrix: np.ndarray, measure: Measure) -> Shard:
    definition = table(COLUMNS)
    column = replace(definition.columns[0], index_options=(("similarity", measure.value),))
    shard = open_shard(directory, definition=replace(definition, columns=(column,)))
    batch = rows([(vector,) for vector in matrix.tolist()], COLUMNS)
    shard.write(WriteBatch(kind="insert", ids=list(map(str, range(len(matrix)))), rows=batch, primary_term=1))
    shard.optimize(max_num_segments=1)
    return shard


def measure_recall(shard: Shard, measure: Measure, allowed: np.ndarray, *, uses_index: bool = True) -> float:
    (block,) = shard.blocks()
    matrix = np.asarray(block.column("c1").flatten()).reshape(-1, LENGTH).astype(np.float64)
    targets = [target for target in matrix[1::97].astype(np.float32) if target.any()]
    hits = 0
    for target in targets:
        with np.errstate(invalid="ignore"):
            distances = {
                Measure.EUCLIDEAN: ((matrix - target) ** 2).sum(axis=1),
                Measure.COSINE: 2 - 2 * (matrix @ target) / np.linalg.norm(matrix, axis=1) / np.linalg.norm(target),
                Measure.DOT_PRODUCT: -(matrix @ target),
            }[measure]
        found = vectors.find_nearest([block], [allowed], "c1", target, 10, measure=measure, uses_index=uses_index)
        positions = [near.position for near in found]
        tolerance = 1e-6 * (1 if measure is Measure.COSINE else np.abs(distances).max())
        assert len(set(positions)) == 10
        assert allowed[positions].all()
        assert [near.distance for near in found] == pytest.approx(distances[positions], abs=tolerance)
        hits += (distances[positions] <= np.sort(distances[allowed])[9] + tolerance).sum()
    return hits / (10 * len(targets))


@pytest.mark.parametrize("measure", Measure)
@pytest.mark.parametrize("kind", ["zeros", "nearly zeros", "near duplicates", "all equal", "tiny and of many lengths"])
def test_the_index_finds_the_neighbours(tmp_path, monkeypatch, kind, measure):
    shard, numbers = write(tmp_path, make_vectors(kind), measure), np.arange(ROWS)
    assert measure_recall(shard, measure, numbers % 3 == 2, uses_index=False) == 1
    assert measure_recall(shard, measure, numbers >= ROWS // 2) >= 0.95
    # The graph itself has to be good: neither more candidates nor an exact search may make up for it.
    monkeypatch.setattr(vectors, "_CANDIDATE_COST", ROWS // graphs.CANDIDATES)
    monkeypatch.delattr(vectors, "_search_exact")
    assert measure_recall(shard, measure, numbers >= 0) >= 0.95


@pytest.mark.parametrize(("kind", "name"), [("zeros", "c1_euclidean-0"), ("plain", "c1")])
def test_the_graph_of_an_earlier_version_is_replaced_only_if_it_is_poor(tmp_path, monkeypatch, kind, name):
    def build_bare(numbers, matrix, measure, _check):
        linked = graphs.create_links(LENGTH, measure)
        linked.add(numbers, matrix, threads=1)
        return linked

    write_file = vector_indexes.write_file
    with monkeypatch.context() as earlier:
        earlier.setattr(vector_indexes, "build_graph", build_bare)
        earlier.setattr(vector_indexes, "encode_graph", lambda linked: [linked.save()])
        earlier.setattr(
            vector_indexes, "write_file", lambda files, path, _, data: write_file(files, path, "vectors-c1", data)
        )
        shard = write(tmp_path, make_vectors(kind), Measure.EUCLIDEAN)
    assert measure_recall(shard, Measure.EUCLIDEAN, np.ones(ROWS, bool)) >= 0.95
    shard.optimize()
    assert [list(segment.vector_files) for segment in shard.segments()] == [[name]]
