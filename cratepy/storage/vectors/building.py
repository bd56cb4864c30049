"""Builds a graph from a matrix of vectors.

Most vectors are *linked*, which means that they are nodes of the HNSW graph. Three kinds are stored beside it:

    followers    duplicates and near duplicates of a linked or compared vector, their *leader* (see ``grouping``)
    hubs         vectors near the centre of all, which would spoil the links
    probes       a random sample, which serves as queries to measure how widely searches must look (``calibration``)

Every search compares the hubs and the probes, and the followers of the leaders that it finds.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import numpy as np

from cratepy.storage.vectors.calibration import PROBES, measure_effort
from cratepy.storage.vectors.graphs import GROUP, Graph, create_links
from cratepy.storage.vectors.grouping import find_hubs, find_leaders, measure_gaps
from cratepy.storage.vectors.matrices import compute_norms, slice_rows
from cratepy.types.vector_measures import Measure

#: The number of vectors added between checks for whether the shard is closing.
_ADDED_AT_ONCE: Final = 256


def build_graph(rows: np.ndarray, matrix: np.ndarray, measure: Measure, check: Callable[[], None]) -> Graph:
    """Return the graph of some ascending row numbers and their vectors. ``check`` may raise to abort."""
    chance = np.random.default_rng(0)  # The same rows always give the same file.
    leaders = find_leaders(matrix, chance, check)
    is_leader = leaders == np.arange(len(rows))
    # Rows often arrive subject by subject, and a graph that grows in that order has poor links between subjects.
    shuffled = chance.permutation(np.flatnonzero(is_leader))
    # The probes stay unlinked. Like a user's query, they then have no links that lead to their neighbours.
    probes = shuffled[:PROBES]
    compared = np.union1d(probes, find_hubs(matrix, shuffled, chance))
    added = shuffled[~np.isin(shuffled, compared)]
    scale = 1.0
    if measure is Measure.DOT_PRODUCT and len(probes):
        scale = float(np.median(compute_norms(matrix[probes]))) or 1.0
    linked = create_links(matrix.shape[1], measure)
    for start in range(0, len(added), _ADDED_AT_ONCE):
        check()
        positions = added[start : start + _ADDED_AT_ONCE]
        linked.add(rows[positions], matrix[positions] / scale, threads=1)

    # The followers of each leader are stored together, as a group.
    followers = np.flatnonzero(~is_leader)
    followers = followers[leaders[followers].argsort(kind="stable")]
    heads, starts, sizes = np.unique(leaders[followers], return_index=True, return_counts=True)
    groups: np.ndarray = np.empty(len(heads), GROUP)
    groups["leader"], groups["start"], groups["size"] = rows[heads], len(compared) + starts, sizes
    groups["radius"] = np.maximum.reduceat(measure_gaps(matrix, followers, leaders[followers]), starts)
    unlinked = np.concatenate([compared, followers])
    graph = Graph(measure, linked, rows[unlinked], matrix[unlinked], groups, scale)
    # Followers are left out of the measurement, or a probe would only have to find its own duplicates.
    of_leaders = graph._replace(rows=rows[compared], groups=groups[:0])
    matrices = (matrix[shuffled[part]] for part in slice_rows(len(shuffled), matrix.shape[1]))
    return graph._replace(effort=measure_effort([of_leaders], matrix[probes], matrices))
