"""Computes lengths and distances for the rows of a matrix of vectors, with little temporary memory."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import numpy as np

from cratepy.types.vector_measures import Measure

#: Temporary copies of about so many numbers stay in the processor's cache.
_SLICE_NUMBERS: Final = 65_536


def slice_rows(count: int, length: int) -> Iterator[slice]:
    """Split ``count`` vectors of ``length`` dimensions into slices that are cheap to copy."""
    step = _SLICE_NUMBERS // length
    return (slice(start, start + step) for start in range(0, count, step))


def compute_norms(matrix: np.ndarray) -> np.ndarray:
    """Return the Euclidean length of each row as a double, so that no square overflows."""
    return np.sqrt(np.einsum("ij,ij->i", matrix, matrix, dtype=np.float64))


def normalize(matrix: np.ndarray) -> np.ndarray:
    """Scale each row to length 1, except for rows of zeros."""
    norms = compute_norms(matrix)
    return (matrix / np.where(norms > 0, norms, 1)[:, None]).astype(np.float32)


def compute_distances(matrix: np.ndarray, positions: np.ndarray, target: np.ndarray, measure: Measure) -> np.ndarray:
    """Return the distances of some rows from ``target``. For the cosine, all vectors must have length 1."""
    if 2 * len(positions) > len(matrix):
        return compare_all(matrix, target, measure)[positions].astype(np.float64)
    distances = np.empty(len(positions))
    for part in slice_rows(len(positions), len(target)):
        distances[part] = compare_all(matrix[positions[part]], target, measure)
    return distances


def compare_all(matrix: np.ndarray, target: np.ndarray, measure: Measure) -> np.ndarray:
    """Return the distances of all rows from ``target``, with single precision."""
    if measure is Measure.DOT_PRODUCT:
        return -np.einsum("ij,j->i", matrix, target)
    distances: np.ndarray = np.empty(len(matrix), np.float32)
    for part in slice_rows(*matrix.shape):
        differences = matrix[part] - target
        np.einsum("ij,ij->i", differences, differences, out=distances[part])
    return distances


def find_smallest(distances: np.ndarray, count: int) -> np.ndarray:
    """Return the positions of the ``count`` smallest distances, in no particular order."""
    return distances.argpartition(count - 1)[:count] if len(distances) > count else np.arange(len(distances))
