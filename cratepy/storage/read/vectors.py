"""Finds the nearest neighbours of a vector in a shard, with a segment's index where that pays, and else exactly."""

from __future__ import annotations

import bisect
import itertools
import math
from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np

from cratepy import limits
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.read.vector_indexes import (
    list_graphs,
    open_graphs,
    to_matrix,
)
from cratepy.storage.segment.segment import Segment
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.vectors.graphs import CANDIDATES
from cratepy.storage.vectors.matrices import compute_distances, compute_norms, find_smallest, normalize
from cratepy.types.vector_measures import Measure

#: One graph candidate costs as much as this many sequential vector comparisons.
_CANDIDATE_COST: Final = 32
#: If too few candidates pass the filter, the next search keeps so many times more.
_WIDENING: Final = 4


class Neighbour(NamedTuple):
    """A row found by a nearest-neighbour search, with its distance as :class:`Measure` defines it."""

    distance: float
    #: The index of the row's block among those searched, and its position in that block.
    block: int
    position: int


class _Query(NamedTuple):
    source: str
    #: Has length 1 for the cosine, and at most 1 for the dot product.
    target: np.ndarray
    wanted: int
    measure: Measure


class _Selected(NamedTuple):
    """A block, its index among those searched, and the mask of its allowed rows."""

    number: int
    block: LiveBlock
    allowed: np.ndarray | None

    def count_rows(self) -> int:
        return self.block.row_count if self.allowed is None else int(np.count_nonzero(self.allowed))

    def to_live(self, stored: np.ndarray) -> np.ndarray:
        """Convert positions that count deleted rows into those that do not."""
        selection = self.block.selection
        return stored if selection is None else np.asarray(selection[:-1].searchsorted(stored.astype(selection.dtype)))

    def allows(self, stored: np.ndarray) -> np.ndarray:
        """Return a mask of the stored positions whose rows are live and allowed."""
        positions = self.to_live(stored)
        is_live = self.block.stored_positions(positions) == stored
        return is_live if self.allowed is None else is_live & self.allowed[positions]

    def list_neighbours(self, stored: np.ndarray, distances: np.ndarray) -> list[Neighbour]:
        pairs = zip(distances.tolist(), self.to_live(stored).tolist(), strict=True)
        return [Neighbour(distance, self.number, position) for distance, position in pairs]


def find_nearest(
    blocks: Sequence[LiveBlock],
    allowed: Sequence[np.ndarray | None],
    source: str,
    target: np.ndarray,
    count: int,
    *,
    measure: Measure,
    uses_index: bool,
) -> list[Neighbour]:
    """Return up to ``count`` rows whose vector in column ``source`` is nearest to ``target``, nearest first.

    ``allowed`` has a row mask for each block, or None to allow all rows. With ``uses_index``, segments that have a
    vector index may be searched with it, so the result is approximate.
    """
    exponent = 0
    if measure is Measure.COSINE:
        target = normalize(target[None])[0]
    elif measure is Measure.DOT_PRODUCT:
        exponent = math.frexp(compute_norms(target[None])[0])[1]  # Scaling by a power of two rounds nothing.
        target = np.ldexp(target, -exponent)
    query = _Query(source, target, count, measure)
    with_rows = filter(_Selected.count_rows, map(_Selected, itertools.count(), blocks, allowed))
    found: list[Neighbour] = []
    with np.errstate(all="ignore"):
        for segment, group in itertools.groupby(with_rows, lambda selected: selected.block.live.segment):
            of_segment = list(group)
            has_index = uses_index and list_graphs(segment.vector_files, source, measure)
            near = _search_index(of_segment, query) if has_index else []
            found += near or [neighbour for selected in of_segment for neighbour in _search_exact(selected, query)]
    found = sorted(found)[:count]
    if exponent:
        return [neighbour._replace(distance=math.ldexp(neighbour.distance, exponent)) for neighbour in found]
    return found


def _search_exact(selected: _Selected, query: _Query) -> list[Neighbour]:
    """Return the nearest allowed rows of one block, by comparing all of them."""
    source, target, count, measure = query
    whole = selected.block.with_deleted  # Dropping the deleted rows would copy all others.

    def make() -> tuple[tuple[np.ndarray, np.ndarray], int]:
        column = whole.column(source)
        stored, matrix = to_matrix(column, len(target))
        is_file_view = len(stored) == len(column) and not column.values.buffers()[1].is_mutable
        return (stored, matrix), stored.nbytes + (0 if is_file_view else matrix.nbytes)

    stored, matrix = whole.compute_cached(source, ("matrix", len(target)), make)
    live = np.arange(selected.block.row_count) if selected.allowed is None else selected.allowed.nonzero()[0]
    kept = selected.block.stored_positions(live)
    if len(stored) < whole.row_count:  # The matrix lacks the rows without a usable vector.
        mask: np.ndarray = np.zeros(whole.row_count, bool)
        mask[kept] = True
        (kept,) = mask[stored].nonzero()
    if measure is Measure.COSINE:
        norms = whole.compute_cached(source, ("norms", len(target)), lambda: (compute_norms(matrix), stored.nbytes))
        kept = kept[norms[kept] > 0]
        distances = 2 + 2 * compute_distances(matrix, kept, target, Measure.DOT_PRODUCT) / norms[kept]
    else:
        distances = compute_distances(matrix, kept, target, measure)
    nearest = find_smallest(distances, count)
    return selected.list_neighbours(stored[kept[nearest]], distances[nearest])


def _search_index(blocks: Sequence[_Selected], query: _Query) -> list[Neighbour]:
    """Search one segment's vector index. Return nothing if an exact search is cheaper than a good result.

    The index knows neither filters nor deletes, so it is asked for extra candidates. If the filter has removed the
    rows around the target, it is asked again for more.
    """
    source, target, count, measure = query
    segment = blocks[0].block.live.segment
    assert isinstance(segment, Segment), "buffered rows have no index"
    allowed_rows = sum(selected.count_rows() for selected in blocks)
    expected = 2 * count * segment.rows // allowed_rows
    affordable = min(allowed_rows // _CANDIDATE_COST, limits.NEAREST_ROWS_MAX)
    if max(expected, CANDIDATES) > affordable:
        return []
    try:
        graphs = open_graphs(segment, source, len(target), measure)
    except SegmentDamaged as error:
        raise blocks[0].block.fail_as_corrupt(error) from error
    starts = segment.starts
    by_index = {selected.block.index: selected for selected in blocks}

    def locate(distance: float, row: int) -> Neighbour:
        index = bisect.bisect_right(starts, row) - 1
        selected = by_index[index]
        return Neighbour(distance, selected.number, int(selected.to_live(np.asarray(row - starts[index]))))

    def is_allowed(rows: np.ndarray) -> np.ndarray:
        flags = np.full(len(rows), allowed_rows == segment.rows)
        if allowed_rows < segment.rows:
            indexes = np.searchsorted(starts, rows, "right") - 1
            for index in by_index.keys() & np.bincount(indexes).nonzero()[0].tolist():
                mask = indexes == index
                flags[mask] = by_index[index].allows(rows[mask] - starts[index])
        return flags

    while all(graph.effort and graph.count_candidates(expected) <= affordable for graph in graphs):
        found = [graph.search(target, count, graph.count_candidates(expected), is_allowed) for graph in graphs]
        pairs = sorted(pair for near in found for pair in zip(near.distances.tolist(), near.rows.tolist(), strict=True))
        if len(pairs) >= count and pairs[count - 1][0] <= min(near.horizon for near in found):
            return list(itertools.starmap(locate, pairs[:count]))
        expected = _WIDENING * max(expected, CANDIDATES // 2)
    return []
