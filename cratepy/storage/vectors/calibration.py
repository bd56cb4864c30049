"""Measures how many candidates the searches of a graph need, by comparing some of them with exact searches.

No fixed number suits all data: embeddings of sentences need about a hundred, and random vectors need thousands.

The test uses stored vectors, so queries of quite another kind can have a lower recall.

A *probe* is such a vector, the *recall* is the share of its ten true neighbours that a search finds, and the *effort*
multiplies the candidates. If the recall is 0.93 at an effort of 1 and 0.98 at 2, the graph is stored with the effort 2.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import numpy as np

from cratepy.storage.vectors.graphs import CANDIDATES, Graph
from cratepy.storage.vectors.matrices import normalize
from cratepy.types.vector_measures import Measure

#: The number of rows whose neighbours are searched.
PROBES: Final = 64
_NEIGHBOURS: Final = 10
#: The recall at which each effort is enough. It is above the 0.95 that users should see, since the probes are a sample.
_EFFORTS: Final[dict[float, float]] = {0.5: 0.995, **dict.fromkeys((1, 2, 4, 8, 16), 0.975)}
#: Distances within this fraction of each other count as equal, because a graph computes with single precision.
_TOLERANCE: Final = 1e-5


def measure_effort(graphs: Sequence[Graph], probes: np.ndarray, matrices: Iterable[np.ndarray]) -> float:
    """Return the least effort with which the graphs find the neighbours of the probes, or 0 if there is none.

    ``matrices`` together have the vectors of the graphs, among which are the probes.
    """
    measure = graphs[0].measure
    probes = normalize(probes) if measure is Measure.DOT_PRODUCT else probes
    limits = _find_limits(probes, matrices, measure)
    for effort, recall in _EFFORTS.items():
        missed = 0
        for probe, limit in zip(probes, limits, strict=True):
            found = [graph.search(probe, _NEIGHBOURS, int(effort * CANDIDATES), _allow_all) for graph in graphs]
            if np.isfinite(limit):
                missed += max(_NEIGHBOURS - sum(int((near.distances <= limit).sum()) for near in found), 0)
            if missed > (1 - recall) * _NEIGHBOURS * len(probes):
                break
        else:
            return effort
    return 0


def _allow_all(rows: np.ndarray) -> np.ndarray:
    return np.ones(len(rows), bool)


def _find_limits(probes: np.ndarray, matrices: Iterable[np.ndarray], measure: Measure) -> np.ndarray:
    """Return the distance within which each probe has its true neighbours, or infinity if there are too few rows."""
    probes = probes.astype(np.float64)
    squares = (probes * probes).sum(axis=1)
    best = np.full((len(probes), _NEIGHBOURS), np.inf)
    for matrix in matrices:
        doubles: np.ndarray = matrix.astype(np.float64)
        distances = -(probes @ doubles.T)
        if measure is not Measure.DOT_PRODUCT:
            # The squared distance of p and v is p·p - 2 p·v + v·v.
            distances = np.abs(2 * distances + squares[:, None] + (doubles * doubles).sum(axis=1))
        best = np.partition(np.hstack([best, distances]), _NEIGHBOURS - 1)[:, :_NEIGHBOURS]
    return best[:, -1] + _TOLERANCE * np.abs(best[:, -1])
