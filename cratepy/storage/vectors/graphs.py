"""Defines a graph of a vector index, its file, and its search.

A graph is usearch's HNSW (Malkov and Yashunin, 2016), keyed by row numbers, together with the vectors that are kept out
of it (see :mod:`cratepy.storage.vectors.grouping`). docs/architecture/formats/segment.md describes the file.

The vectors in the HNSW are *linked*. A *follower* is a duplicate or near duplicate of another vector, its *leader*, and
the followers of one leader are a *group*. A search walks the links, compares the few unlinked vectors that follow no
leader, and then compares the groups that can have a row among the nearest.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import numpy as np

from cratepy.storage.vectors.matrices import compare_all, compute_distances, find_smallest
from cratepy.types.vector_measures import Measure

#: The number of candidates that a search keeps at an effort of 1. More improve recall but take longer.
CANDIDATES: Final = 128
#: The number of candidates while adding a vector. Doubling it doubles the build time and barely improves searches.
_BUILD_CANDIDATES: Final = 64
#: A search misses many rows that belong among its last candidates, so only this fraction of them is trusted.
_TRUSTED_FRACTION: Final = 0.7
#: The effort, the scale, the number of unlinked rows and the number of groups.
_HEADER: Final = struct.Struct("<ddqq")
#: A leader's row, the range of its followers among the unlinked rows, and its Euclidean distance from the farthest.
GROUP: Final[np.dtype] = np.dtype([("leader", "<i8"), ("start", "<i8"), ("size", "<i8"), ("radius", "<f8")])

#: Returns a mask of the row numbers that a search may return.
RowTest = Callable[[np.ndarray], np.ndarray]


class Found(NamedTuple):
    """The nearest rows of a graph, in no particular order."""

    rows: np.ndarray
    distances: np.ndarray
    #: The search may well have missed rows beyond this distance.
    horizon: float


class Graph(NamedTuple):
    """The index of some rows of a segment. For the cosine, its vectors have length 1."""

    measure: Measure
    #: The index of usearch.
    linked: Any
    #: The numbers and vectors of the unlinked rows: first those that every search compares, then the followers.
    rows: np.ndarray
    vectors: np.ndarray
    #: Records of the type ``GROUP``, sorted by leader.
    groups: np.ndarray
    #: The linked vectors are divided by this. usearch computes 1 - product, in which small products would be lost.
    scale: float = 1
    #: The factor by which a search must multiply its candidates, or 0 if none gives a good recall.
    effort: float = 1
    #: Keeps the bytes alive of which ``linked`` is a view.
    data: memoryview | None = None

    def count_candidates(self, expected: int) -> int:
        """Return the candidates for a search whose rows should be among the ``expected`` nearest."""
        return int(max(CANDIDATES * self.effort, expected * max(self.effort, 1)))

    def search(self, target: np.ndarray, count: int, candidates: int, is_allowed: RowTest) -> Found:
        """Return up to ``count`` allowed rows near ``target``, whose length may exceed 1 only in a Euclidean search."""
        rows, distances, horizon = self._walk(target, candidates)
        # The unlinked rows before the first group follow no leader, so every search compares them.
        compared = slice(self.groups["start"][0] if len(self.groups) else None)
        rows = np.concatenate([rows, self.rows[compared]])
        distances = np.concatenate([distances, compare_all(self.vectors[compared], target, self.measure)])
        (kept,) = is_allowed(rows).nonzero()
        kept = kept[find_smallest(distances[kept], count)]
        if not len(self.groups):
            return Found(rows[kept], distances[kept], horizon)
        farthest = distances[kept].max() if len(kept) == count else np.inf
        followers = self._list_followers(rows, distances, farthest, count, is_allowed)
        rows = np.concatenate([rows[kept], self.rows[followers]])
        distances = np.concatenate([distances[kept], compute_distances(self.vectors, followers, target, self.measure)])
        kept = find_smallest(distances, count)
        return Found(rows[kept], distances[kept], horizon)

    def _walk(self, target: np.ndarray, candidates: int) -> Found:
        near = self.linked.search(target, candidates, threads=1)
        distances = near.distances.astype(np.float64)
        if self.measure is Measure.DOT_PRODUCT:
            distances = (distances - 1) * self.scale
        is_complete = len(distances) == len(self.linked)
        horizon = np.inf if is_complete else distances[int(_TRUSTED_FRACTION * len(distances))]
        return Found(near.keys.astype(np.int64), distances, horizon)

    def _list_followers(
        self, rows: np.ndarray, distances: np.ndarray, farthest: float, count: int, is_allowed: RowTest
    ) -> np.ndarray:
        """Return the positions of the allowed followers of ``rows`` that may be within the distance ``farthest``."""
        # This takes a group for each row. Those of rows that are no leaders are dropped below.
        groups = self.groups[self.groups["leader"][:-1].searchsorted(rows)]
        if self.measure is Measure.DOT_PRODUCT:
            closest = distances - groups["radius"]
        else:
            # No follower is nearer than its leader less the radius. These distances are squared.
            closest = np.maximum(np.sqrt(distances) - groups["radius"], 0) ** 2
        groups = groups[(groups["leader"] == rows) & (closest <= farthest)]
        if not len(groups):
            return rows[:0]
        sizes = groups["size"]
        # List the position of each follower of these groups, with the index of its group.
        owners: np.ndarray = np.repeat(np.arange(len(groups)), sizes)
        # Groups with the starts 10, 20 and the sizes 2, 1 give the owners 0 0 1 and the positions 10 11 20.
        positions = np.arange(len(owners)) + (groups["start"] + sizes - sizes.cumsum())[owners]
        is_kept = is_allowed(self.rows[positions])
        positions, owners = positions[is_kept], owners[is_kept]
        # A group with the radius 0 has only exact duplicates, so its first ``count`` allowed rows are enough.
        ranks = np.arange(len(owners)) - owners.searchsorted(np.arange(len(groups)))[owners]
        return positions[(ranks < count) | (groups["radius"] > 0)[owners]]


def create_links(length: int, measure: Measure) -> Any:
    """Create an empty index of usearch for vectors of ``length`` dimensions."""
    from usearch.index import Index

    metric = "ip" if measure is Measure.DOT_PRODUCT else "l2sq"
    return Index(ndim=length, metric=metric, dtype="f32", expansion_add=_BUILD_CANDIDATES, enable_key_lookups=False)


def encode_graph(graph: Graph) -> Iterator[bytes]:
    """Yield the contents of a graph's file."""
    yield _HEADER.pack(graph.effort, graph.scale, len(graph.rows), len(graph.groups))
    for array in (graph.groups, graph.rows, graph.vectors):
        yield array.tobytes()
    yield graph.linked.save()


def view_graph(data: memoryview, length: int, measure: Measure, *, is_bare: bool) -> Graph:
    """Return a graph that is a view of its file. A *bare* file, of an earlier version, has only usearch's index."""
    effort, scale, row_count, group_count = (1, 1, 0, 0) if is_bare else _HEADER.unpack_from(data)
    data = data[0 if is_bare else _HEADER.size :]
    groups = np.frombuffer(data, GROUP, group_count)
    rows = np.frombuffer(data, "<i8", row_count, groups.nbytes)
    vectors = np.frombuffer(data, "<f4", row_count * length, groups.nbytes + rows.nbytes).reshape(-1, length)
    linked = create_links(length, measure)
    linked.view(data[groups.nbytes + rows.nbytes + vectors.nbytes :])
    return Graph(measure, linked, rows, vectors, groups, scale, effort, data)
