"""Measures the recall of knn_match on real embeddings against NumPy, for each measure, with filters and deletes.

The first run downloads a model and embeds the sentences, which takes a few minutes. It keeps the result in the file
that BENCH_EMBEDDINGS names, by default in ``.drivers/``.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.parquet

from benchmarks.common import Claim
from benchmarks.search import embeddings
from harness.processes import Node

RECALL_MIN: Final = 0.95
_FILE: Final = Path(os.environ.get("BENCH_EMBEDDINGS", Path(__file__).parents[2] / ".drivers/embeddings.npy"))
_QUERIES: Final = 50
#: ``side`` is a row's percentile along the main axis of the embeddings.
_FILTERS: Final = {
    "all rows": "true",
    "one row in 2": "id % 2 = 0",
    "one row in 10": "id % 10 = 3",
    "one row in 100": "id % 100 = 3",
    "some source files": "id < 8000",
    "half of the subjects": "side < 50",
    "a tenth of the subjects": "side < 10",
}


def read_embeddings() -> np.ndarray:
    if not _FILE.exists():
        _FILE.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="bench-") as environment:
            subprocess.run([sys.executable, "-m", "venv", environment], check=True)
            subprocess.run([f"{environment}/bin/pip", "install", "-q", *embeddings.PACKAGES], check=True)
            subprocess.run([f"{environment}/bin/python", "-P", embeddings.__file__, _FILE], check=True)
    return np.load(_FILE)


def split_embeddings() -> tuple[np.ndarray, np.ndarray]:
    """Return the vectors to store, with zeros, duplicates and near duplicates, and others to search for."""
    vectors, chance = read_embeddings(), np.random.default_rng(0)
    asked = chance.choice(len(vectors), _QUERIES, replace=False)
    stored = np.delete(vectors, asked, axis=0)
    stored[::50] = 0
    for copies, noise in ((stored[1::21], 0), (stored[2::21], 0.01)):
        originals = vectors[chance.choice(chance.choice(len(vectors), 4), len(copies))]
        copies[:] = originals + chance.normal(scale=noise * vectors.std(), size=copies.shape)
    return stored, vectors[asked]


def load_vectors(node: Node, table: str, vectors: np.ndarray, *, measure: str = "euclidean", shards: int = 1) -> None:
    """Store the vectors in a new table, and index them."""
    count, length = vectors.shape
    axis = np.linalg.eigh(np.cov(vectors[::10].T))[1][:, -1]
    columns = {"id": np.arange(count), "side": (vectors @ axis).argsort().argsort() * 100 // count}
    path = node.data.parent / "vectors.parquet"
    lists = pa.FixedSizeListArray.from_arrays(vectors.ravel(), length).cast(pa.list_(pa.float32()))
    pa.parquet.write_table(pa.table({**columns, "v": lists}), path)
    column = f"FLOAT_VECTOR({length}) INDEX USING hnsw WITH (similarity = '{measure}')"
    node.sql(f"CREATE TABLE {table} (id bigint, side int, v {column}) CLUSTERED INTO {shards} SHARDS")
    node.sql(f"COPY {table} FROM '{path}'", timeout_s=3_600)
    node.sql(f"OPTIMIZE TABLE {table} WITH (max_num_segments = 1)", timeout_s=3_600)


def compute_distances(stored: np.ndarray, targets: np.ndarray) -> dict[str, np.ndarray]:
    """Return for each measure a matrix with a row for each target, in which nearer vectors have smaller numbers."""
    products, norms = targets.astype(np.float64) @ stored.T, np.linalg.norm(stored.astype(np.float64), axis=1)
    with np.errstate(invalid="ignore"):
        return {"euclidean": norms**2 - 2 * products, "cosine": -products / norms, "dot_product": -products}


def measure_recall(node: Node) -> Iterator[Claim]:
    stored, targets = split_embeddings()
    for measure, distances in compute_distances(stored, targets).items():
        load_vectors(node, "sentences", stored, measure=measure)
        for title, condition in _FILTERS.items():
            yield _count_hits(node, f"{measure}, {title}", condition, targets, distances)
        node.sql("DELETE FROM sentences WHERE id % 11 = 0 OR side >= 92")
        node.sql("REFRESH TABLE sentences")
        yield _count_hits(node, f"{measure}, after deletes", "true", targets, distances)
        node.sql("DROP TABLE sentences")


def _count_hits(node: Node, title: str, condition: str, targets: np.ndarray, distances: np.ndarray) -> Claim:
    """Count the found rows that are as near as the true tenth, since any duplicate is as good as another."""
    query, hits = f"SELECT id FROM sentences WHERE {condition}", 0
    allowed = np.ravel(node.sql(query)["rows"])
    for target, of_target in zip(targets.tolist(), distances, strict=True):
        found = np.intersect1d(node.sql(f"{query} AND knn_match(v, ?, 10)", [target])["rows"], allowed).astype(int)
        hits += int((of_target[found] <= np.sort(of_target[allowed])[9] + 1e-9).sum())
    return Claim(f"vectors: recall, {title}", hits, 10 * len(targets), "rows", "exact", RECALL_MIN, False)
