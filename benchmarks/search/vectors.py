"""Measures the cost of storing and searching vectors, and the rate of knn_match over a million of them.

These vectors are synthetic: they are derived from 16 latent numbers plus noise, because real embeddings use few of
their dimensions. :mod:`benchmarks.search.recall` has real ones.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

import numpy as np
import psycopg

from benchmarks.common import Claim, cratepy_node
from benchmarks.search.options import Options
from benchmarks.search.prose import list_words, write_texts
from benchmarks.search.recall import RECALL_MIN, load_vectors, measure_recall
from benchmarks.search.versions import TURNS_MAX, Query, Rows, Server, Versions

_BEST: Final = "ORDER BY _score DESC LIMIT 10"
_NEAR: Final = "SELECT id, body FROM chunks WHERE knn_match(v, $1, 10)"
_RANKED: Final = "(SELECT id, rank() OVER (ORDER BY _score DESC) AS r FROM chunks WHERE {} ORDER BY 2 LIMIT 50)"
_FUSED: Final = (
    f"WITH a AS {_RANKED.format('knn_match(v, $1, 50)')}, b AS {_RANKED.format('MATCH(body, $2)')} "
    "SELECT coalesce(a.id, b.id) FROM a FULL JOIN b ON a.id = b.id "
    "ORDER BY coalesce(1.0 / (60 + a.r), 0) + coalesce(1.0 / (60 + b.r), 0) DESC, 1 LIMIT 10"
)
_EXACT: Final = "SELECT id FROM chunks ORDER BY vector_similarity(v, ?) DESC LIMIT 10"


def make_vectors(count: int, length: int) -> np.ndarray:
    chance = np.random.default_rng(1)
    hidden = chance.normal(size=(count, 16)) @ chance.normal(size=(16, length))
    return (hidden + chance.normal(scale=0.5, size=hidden.shape)).astype(np.float32)


def run(versions: Versions) -> Iterator[Claim]:
    count, words = versions.options.scale(20_000), list_words()
    vectors = make_vectors(count + TURNS_MAX, 128)
    versions.create("chunks", "id int PRIMARY KEY, tenant int, body text INDEX USING FULLTEXT, v FLOAT_VECTOR(128)")
    rows = ([number, number % 50, text, vectors[number]] for number, text in enumerate(write_texts(count)))
    yield versions.load("vectors: loading and indexing", "chunks", rows, is_merged=True)

    def vector(turn: int) -> list[object]:
        return [vectors[count + turn]]

    def with_words(turn: int) -> list[object]:
        return [*vector(turn), f"{words[50 + turn]} {words[900 + turn]}"]

    def update(server: Server, turn: int) -> None:
        server.sql("UPDATE chunks SET v = ? WHERE id = ?", [-vectors[turn], turn * 97 % count])
        server.sql("REFRESH TABLE chunks")

    plain = [
        Query("the ten nearest", f"{_NEAR} {_BEST}", vector, check=_overlap),
        Query("one tenant of 50", f"{_NEAR} AND tenant = 7 {_BEST}", vector, check=_overlap),
    ]
    others = [
        Query("half of the tenants", f"{_NEAR} AND tenant < 25 {_BEST}", vector, check=_overlap),
        Query("knn_match OR MATCH", f"{_NEAR} OR MATCH(body, $2) {_BEST}", with_words, check=_overlap),
        Query("rank fusion", _FUSED, with_words, check=_overlap),
        Query("exact, by vector_similarity", _EXACT, vector, aim=0.5),
    ]
    yield from versions.ask("vectors", plain + others)
    yield from versions.ask("vectors", plain, update=update)
    if versions.options.size == 1 and versions.options.only in "vectors: recall":  # The real vectors have one size.
        yield from measure_recall(versions.ours.node)


def _overlap(ours: Rows, earlier: Rows) -> bool:
    """Return True if the answers share half of their rows. Both are approximate, and scores of texts can tie."""
    return len(ours) == len(earlier) and 2 * sum(row in earlier for row in ours) >= len(ours)


def run_on_a_million() -> list[Claim]:
    """Compare the index with an exact search, and then measure the recall on real embeddings."""
    count, query = Options().scale(1_000_000), f"SELECT id FROM t WHERE knn_match(v, %s, 10) {_BEST}"
    vectors = make_vectors(count + 100, 64)
    targets = vectors[count:].tolist()
    with cratepy_node() as node, psycopg.connect(node.dsn, autocommit=True) as connection:
        began = time.perf_counter()
        load_vectors(node, "t", vectors[:count], shards=2)
        print(f"loaded and indexed in {time.perf_counter() - began:.0f} s")

        def search() -> tuple[list[set[tuple[int]]], float]:
            connection.execute(query, [targets[0]])
            began = time.perf_counter()
            found = [set(connection.execute(query, [target]).fetchall()) for target in targets]
            return found, len(targets) / (time.perf_counter() - began)

        found, rate = search()
        connection.execute("SET closed_access_paths = 'vector_index'")
        exact, exact_rate = search()
        hits = sum(len(near & nearest) for near, nearest in zip(found, exact, strict=True))
        return [
            Claim("knn_match, recall@10", hits, 10 * len(targets), "rows", "exact", RECALL_MIN, False),
            Claim("knn_match, rate", rate, exact_rate, "/s", "exact", 5, False),
            *measure_recall(node),
        ]
