"""Finds the vectors that would harm a graph: duplicates, near duplicates and hubs.

A search keeps a fixed number of candidates. A few hundred copies of one vector fill that list, and the search ends
among them. So only one of them, their *leader*, goes into the graph, and the others are its *followers*.

A *hub* is closer to most vectors than they are to each other, like zeros among vectors of length 1. HNSW drops a link
if there is a detour of shorter links, so one hub would replace nearly all links between clusters.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import numpy as np

from cratepy.storage.vectors.matrices import compute_distances, compute_norms, find_smallest, slice_rows
from cratepy.types.vector_measures import Measure

#: The vectors from which the usual spacing and the centre are estimated. The former compares all their pairs.
_SAMPLE_ROWS: Final = 256
#: Near duplicates are within this fraction of the distance between neighbours in a sample.
_NEAR_FRACTION: Final = 0.25
#: Each round puts the vectors into the cells of another random grid, because a border may separate close vectors.
_ROUNDS: Final = 6
#: More axes put fewer distant vectors into one cell, but separate more close ones.
_GRID_AXES: Final = 20
#: The width of a cell, as a multiple of the distance of near duplicates.
_CELL_WIDTH: Final = 8
#: A hub's squared distance from the centre is below this fraction of the median.
_HUB_FRACTION: Final = 0.5
#: Every search compares all hubs.
_HUBS_MAX: Final = 64


def find_leaders(matrix: np.ndarray, chance: np.random.Generator, check: Callable[[], None]) -> np.ndarray:
    """Return the position of each row's leader, which is its own position if it follows none.

    This is locality-sensitive hashing (Datar et al., 2004): a row is compared only with the first row in its cell.
    """
    # ``left`` has the rows that follow no other yet.
    leaders, left = np.arange(len(matrix)), np.arange(len(matrix))
    length = matrix.shape[1]
    reach = _NEAR_FRACTION * _measure_spacing(matrix[chance.permutation(len(matrix))[:_SAMPLE_ROWS]])
    for _ in range(_ROUNDS):
        check()
        axes = (chance.normal(size=(length, _GRID_AXES)) / (_CELL_WIDTH * reach or 1)).astype(np.float32)
        shifts, factors = chance.random(_GRID_AXES), chance.integers(2**62, size=_GRID_AXES)
        # A cell's coordinates along the random axes are hashed into one number by the random factors.
        cells: np.ndarray = np.empty(len(left), np.int64)
        for part in slice_rows(len(left), length):
            cells[part] = np.floor(matrix[left[part]] @ axes + shifts).astype(np.int64) @ factors
        _, first, inverse = np.unique(cells, return_index=True, return_inverse=True)
        heads = left[first[inverse]]
        others, heads = left[heads != left], heads[heads != left]
        is_near = measure_gaps(matrix, others, heads) <= reach
        leaders[others[is_near]] = heads[is_near]
        leaders = leaders[leaders]  # A row that has become a follower passes its own followers on.
        left = left[leaders[left] == left]
    return leaders


def measure_gaps(matrix: np.ndarray, first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Return the Euclidean distance between each pair of rows."""
    gaps = np.empty(len(first))
    for part in slice_rows(len(first), matrix.shape[1]):
        gaps[part] = compute_norms(matrix[first[part]] - matrix[second[part]])
    return gaps


def _measure_spacing(sample: np.ndarray) -> float:
    """Return the distance to the nearest neighbour that few rows exceed. The median could be that of duplicates."""
    if len(sample) < 2:
        return 0
    doubles: np.ndarray = sample.astype(np.float64)
    products = doubles @ doubles.T
    squares = products.diagonal() + products.diagonal()[:, None] - 2 * products
    return float(np.sqrt(np.quantile(np.sort(squares.clip(0))[:, 1], 0.9)))


def find_hubs(matrix: np.ndarray, positions: np.ndarray, chance: np.random.Generator) -> np.ndarray:
    """Return those of the positions whose vectors are unusually close to the centre of them all."""
    if not len(positions):
        return positions
    centre = np.median(matrix[chance.choice(positions, _SAMPLE_ROWS)], axis=0)
    distances = compute_distances(matrix, positions, centre, Measure.EUCLIDEAN)
    nearest = find_smallest(distances, _HUBS_MAX)
    is_hub = distances[nearest] < _HUB_FRACTION * np.median(distances)
    return positions[nearest[is_hub]]
