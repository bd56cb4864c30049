"""Finds the neighbours of each ``knn_match`` in a shard, among its candidates (:mod:`conditions`).

The *candidates* are the rows that pass the other conditions. So ``knn_match(embedding, $1, 10) AND shop = 3`` finds the
ten nearest rows of that shop in each shard. :mod:`.reading` calls ``apply_nearest``.

The search vector is the *target*, and a column's *source* is its name in storage. A *selection* holds the rows of a
shard that may be in the result, and ``RowNumbering`` converts between their numbers and ``BlockRows``, which are some
rows of one block. A *graph* is the approximate vector index of a segment.
"""

from __future__ import annotations

import numpy as np
from pyroaring import BitMap

from cratepy import limits
from cratepy.errors import BadRequest, StaleRouting
from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.searches.numbering import RowNumbering
from cratepy.execution.scan.searches.selection import ShardSelection
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import TextMatch
from cratepy.model.settings.access_paths import AccessPath, take_path
from cratepy.storage.read.vector_indexes import list_graphs
from cratepy.storage.read.vectors import find_nearest
from cratepy.storage.text.row_search import NO_SCORED_ROWS, ScoredRows, to_bitmap
from cratepy.types.vector_measures import VECTOR_DIMENSIONS_MAX, Measure, read_measure


class NearestSearch:
    """One ``knn_match`` with the values of an execution.

    Invalid arguments raise BadRequest at once, even if no row is left to search. If the error depended on the rows, it
    would tell a user about rows that a view hides.
    """

    def __init__(self, match: TextMatch, definition: TableDefinition, context: StatementContext) -> None:
        self.match, self._context, self._source = match, context, match.columns[0].source
        # The vector is kept in ``text``, and k is the value of the only option that is computed at run time.
        vector, self._count = compute_constants([match.text, match.late_options[0][1]], context)
        if self._count is None or not 0 < self._count <= limits.NEAREST_ROWS_MAX:
            raise BadRequest(f"knn_match finds 1 to {limits.NEAREST_ROWS_MAX} neighbours, not {self._count}")
        column = next((column for column in definition.columns if f"c{column.oid}" == self._source), None)
        if column is None:
            raise StaleRouting("This node does not know the column of knn_match yet")
        self._target = target = None if vector is None else np.array(vector, np.float32)
        #: The number of dimensions, if the column's type fixes it.
        self._length = column.type.length
        self._measure = read_measure(column.index_options)
        if target is not None:
            self._check_target(target)

    def _check_target(self, target: np.ndarray) -> None:
        is_usable = 0 < len(target) <= VECTOR_DIMENSIONS_MAX and np.isfinite(target).all()
        # With ``checks_length_by_rows``, a wrong length is left to `find`, which refuses it only if a row has a vector.
        is_refused_length = len(target) != self._length and not self.match.checks_length_by_rows
        if self._length and (is_refused_length or not is_usable):
            raise self._make_length_error()
        if not is_usable:
            raise BadRequest(f"knn_match needs a vector of 1 to {VECTOR_DIMENSIONS_MAX} finite numbers")
        if self._measure is Measure.COSINE and not target.any():
            raise BadRequest("knn_match cannot search by the cosine for a vector of zeros, which has no direction")

    def _make_length_error(self) -> BadRequest:
        return BadRequest(f"knn_match needs a vector of {self._length} finite numbers, as its column has")

    def _has_vectors(self, numbering: RowNumbering) -> bool:
        """Return True if any row of the shard has a vector in the column, whose length is fixed."""
        assert self._length is not None
        blocks, masks = [rows.block for rows in numbering.blocks], list(map(_to_mask, numbering.blocks))
        probe: np.ndarray = np.ones(self._length, np.float32)
        measure = self._measure
        return bool(blocks and find_nearest(blocks, masks, self._source, probe, 1, measure=measure, uses_index=True))

    def find(self, numbering: RowNumbering, allowed: list[BlockRows]) -> ScoredRows:
        """Return the nearest of the allowed rows, with their similarities.

        As in CrateDB, a vector of another length than the column's is refused only if there is one to compare it with.
        """
        if self._target is not None and self._length and len(self._target) != self._length:
            if self._has_vectors(numbering):
                raise self._make_length_error()
            return NO_SCORED_ROWS
        if self._target is None or not allowed:
            return NO_SCORED_ROWS
        blocks, masks = [rows.block for rows in allowed], list(map(_to_mask, allowed))
        has_index = any(list_graphs(block.live.segment.vector_files, self._source, self._measure) for block in blocks)
        reason = "" if has_index else "no segment is large enough to have an index"
        if not self._length:  # Release 0.5.0 may have built a graph, as if the vectors had one dimension.
            reason = "the column has no fixed number of dimensions"
        # This is True if there is no reason against the index and the session has not turned it off. The reason is
        # noted.
        uses_index = take_path(AccessPath.VECTOR_INDEX, self._context, unless=reason)
        near = find_nearest(
            blocks, masks, self._source, self._target, self._count, measure=self._measure, uses_index=uses_index
        )
        if not near:
            return NO_SCORED_ROWS
        # Each neighbour is (distance, index of its block, position in that block).
        in_row_order = sorted(near, key=lambda found: found[1:])
        distances, indexes, positions = map(np.array, zip(*in_row_order, strict=True))
        found = (allowed[index].with_positions(positions[indexes == index]) for index in sorted(set(indexes.tolist())))
        numbers = np.concatenate(list(map(numbering.number, found)))
        return ScoredRows(numbers, self._measure.score(distances).astype(np.float32))


def apply_nearest(selection: ShardSelection, searches: list[NearestSearch]) -> None:
    """Give a selection its neighbours, and keep only those of each ``knn_match`` that all rows must satisfy."""
    selection.apply_required_texts(needs_all_scores=False)
    plan, numbering, required = selection.plan, selection.numbering, []
    blocks = list(numbering.split(selection.rows)) if plan.required_texts else numbering.blocks
    for search in searches:
        source = search.match.source
        selection.neighbours[source] = search.find(numbering, selection.filter_blocks(blocks, plan.candidates[source]))
        if search.match.is_required:
            required.append(to_bitmap(selection.neighbours[source].numbers))
    if required:
        selection.rows = BitMap.intersection(*required)
        # All remaining rows were candidates, so they pass the conditions that candidates have to pass.
        selection.decided |= plan.before_nearest


def _to_mask(rows: BlockRows) -> np.ndarray | None:
    """Return a mask over the block's rows, or None if all are selected."""
    if rows.positions is None:
        return None
    mask: np.ndarray = np.zeros(rows.block.row_count, bool)
    mask[rows.positions] = True
    return mask
