"""Measures the recall and rate of knn_match over a million vectors, with the index and with an exact search.

The vectors are synthetic: 64 numbers derived from 16 latent ones plus noise, because real embeddings use few of their
dimensions.
"""

from __future__ import annotations

import time

import numpy as np
import psycopg
import pyarrow as pa
import pyarrow.parquet

from benchmarks.common import Claim, cratepy_node
from harness.processes import Node

ROWS, LENGTH, QUERIES = 1_000_000, 64, 100
QUERY = "SELECT id FROM t WHERE knn_match(v, %s, 10) ORDER BY _score DESC LIMIT 10"


def run() -> list[Claim]:
    with cratepy_node() as node, psycopg.connect(node.dsn, autocommit=True) as connection:
        targets = load(node, ROWS)

        def searched() -> tuple[list[set[tuple[int]]], float]:
            connection.execute(QUERY, [targets[0]])
            began = time.perf_counter()
            found = [set(connection.execute(QUERY, [target]).fetchall()) for target in targets]
            return found, QUERIES / (time.perf_counter() - began)

        found, rate = searched()
        connection.execute("SET closed_access_paths = 'vector_index'")
        exact, exact_rate = searched()
    hits = sum(len(one & other) for one, other in zip(found, exact, strict=True))
    return [
        Claim("knn_match, recall@10", hits, 10 * QUERIES, "rows", "exact", 0.95, False),
        Claim("knn_match, rate", rate, exact_rate, "/s", "exact", 5, False),
    ]


def load(node: Node, rows: int) -> list[list[float]]:
    """Store and index the vectors, and return others to search for."""
    chance = np.random.default_rng(1)
    hidden = chance.normal(size=(rows + QUERIES, 16)) @ chance.normal(size=(16, LENGTH))
    vectors = (hidden + chance.normal(scale=0.5, size=hidden.shape)).astype(np.float32)
    path = node.data.parent / "vectors.parquet"
    column = pa.FixedSizeListArray.from_arrays(vectors[:rows].ravel(), LENGTH).cast(pa.list_(pa.float32()))
    pa.parquet.write_table(pa.table({"id": np.arange(rows), "v": column}), path)
    node.sql(f"CREATE TABLE t (id bigint, v FLOAT_VECTOR({LENGTH})) CLUSTERED INTO 2 SHARDS")
    node.sql(f"COPY t FROM '{path}'", timeout_s=3600)
    began = time.perf_counter()
    node.sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)", timeout_s=3600)
    print(f"indexed in {time.perf_counter() - began:.0f} s")
    return vectors[rows:].tolist()
