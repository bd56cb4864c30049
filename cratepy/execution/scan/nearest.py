"""Reads scans with ``knn_match``: in each shard, finds the k nearest rows among those that pass the table's
other conditions.

A ``knn_match`` on its own returns just those rows. Below an OR, or combined with MATCH, the scan is read
without it and the nearest rows are flagged in the result.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import BadRequest, StaleRouting
from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.engine.engine import Engine
from cratepy.execution.rows.batch_expressions import evaluate_items
from cratepy.execution.scan.index_scans import SCORE, ScanReader, build_scan_reader
from cratepy.model.plan.expressions import Call, conjuncts
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import MATCH_SOURCE_PREFIX, NEAREST, Item, Scan, ScanColumn, TextMatch
from cratepy.model.plan.walk import column_ids, conjunction
from cratepy.model.settings.access_paths import AccessPath, take_path
from cratepy.storage.chunks.column_cache import take_rows
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.read.vectors import find_nearest, list_graphs
from cratepy.storage.shard import Shard
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import BOOLEAN, TEXT


def build_knn_reader(
    scan: Scan, context: StatementContext, ranges: Sequence[ColumnRange], engine: Engine
) -> ScanReader:
    """Build the reader for a scan that has a ``knn_match`` predicate."""
    search = _KnnSearch(scan, context, ranges, engine)
    is_alone = len(scan.matches) == 1 and scan.matches[0].is_required
    return ScanReader(
        search.read_nearest if is_alone else search.read_and_flag, tuple(column.source for column in scan.columns)
    )


class _KnnSearch:
    """The k-nearest-neighbour search of one scan."""

    def __init__(self, scan: Scan, context: StatementContext, ranges: Sequence[ColumnRange], engine: Engine) -> None:
        self._scan, self._context, self._ranges, self._engine = scan, context, ranges, engine
        self._stored = {c.id: c.source for c in scan.columns if not c.source.startswith((MATCH_SOURCE_PREFIX, SCORE))}
        conditions = [conjunct for conjunct in conjuncts(scan.filter) if column_ids(conjunct) <= self._stored.keys()]
        # As in any filter, a row for which one condition is NULL must not make the next one fail.
        conditions = [Call("op_is_true", (condition,), BOOLEAN) for condition in conditions]
        self._condition = conjunction(conditions) if conditions else None

    def read_nearest(self, shard: Shard) -> list[pa.RecordBatch]:
        """Return only the shard's nearest rows, for a scan whose sole match predicate is a required
        ``knn_match``.
        """
        (match,) = self._scan.matches
        found = self._find_nearest(shard, match, list(self._stored.values()))
        return [pa.concat_batches(found)] if found else []

    def read_and_flag(self, shard: Shard) -> list[pa.RecordBatch]:
        """Read the shard's rows without the ``knn_match`` predicates, then flag the nearest rows and add to
        their scores.
        """
        scan = self._scan
        near = {match.source: match for match in scan.matches if match.kind == NEAREST}
        texts = tuple(match for match in scan.matches if match.kind != NEAREST)
        columns = (
            *(c for c in scan.columns if c.source not in near and c.source != "_id"),
            ScanColumn(0, "_id", TEXT, "_id"),
        )
        reader = build_scan_reader(
            replace(scan, matches=texts, columns=columns, any_of=()), self._context, self._ranges
        )
        found = {source: self._find_nearest(shard, match, ["_id"]) for source, match in near.items()}
        batches = []
        for batch in reader.read(shard):
            everywhere = pa.repeat(True, batch.num_rows)
            arrays = {
                c.source: batch[name] if name else everywhere for c, name in zip(columns, reader.sources, strict=True)
            }
            scores = (
                arrays[SCORE].to_numpy().copy() if texts and SCORE in arrays else np.zeros(batch.num_rows, np.float32)
            )
            kept = np.ones(batch.num_rows, bool)
            for source, match in near.items():
                similarities = _similarities(arrays["_id"], found[source])
                arrays[source] = similarities.is_valid()
                scores += similarities.fill_null(0).to_numpy()
                if match.is_required:
                    kept &= arrays[source].to_numpy(zero_copy_only=False)
            arrays[SCORE] = pa.array(scores)
            if not kept.all():
                arrays = {source: take_rows(array, np.flatnonzero(kept)) for source, array in arrays.items()}
            batches.append(pa.record_batch(arrays))
        return batches

    def _find_nearest(self, shard: Shard, match: TextMatch, sources: Sequence[str]) -> list[pa.RecordBatch]:
        """Search the shard and return the nearest rows with the ``sources`` columns, the match flag and the score."""
        vector, count = compute_constants([match.text, match.late_options[0][1]], self._context)
        if count is None or not 0 < count <= limits.NEAREST_ROWS_MAX:
            raise BadRequest(f"knn_match finds 1 to {limits.NEAREST_ROWS_MAX} neighbours, not {count}")
        blocks, source = shard.blocks(self._ranges), match.columns[0].source
        if vector is None:
            return []
        # The vector is checked even if no block is left. Otherwise the error would tell of rows that a view hides.
        column = next((column for column in shard.definition.columns if f"c{column.oid}" == source), None)
        if column is None:
            raise StaleRouting("This node does not know the column of knn_match yet")
        target = np.array(vector, np.float32)
        length = column.type.length or 1
        if len(target) != length or not np.isfinite(target).all():
            raise BadRequest(f"knn_match needs a vector of {length} finite numbers, as its column has")
        if not blocks:
            return []
        has_index = any(list_graphs(block.live.segment.vector_files, source) for block in blocks)
        reason = "" if has_index else "no segment is large enough to have an index"
        uses_index = take_path(AccessPath.VECTOR_INDEX, self._context, unless=reason)
        near = find_nearest(blocks, list(map(self._prefilter, blocks)), source, target, count, uses_index=uses_index)
        batches = []
        for number, group in itertools.groupby(
            sorted(near, key=lambda neighbour: neighbour.block), lambda neighbour: neighbour.block
        ):
            distances, _, places = map(np.array, zip(*group, strict=True))
            arrays = {name: blocks[number].column(name, places) for name in sources}
            arrays |= {SCORE: pa.array(1 / (1 + distances), pa.float32()), match.source: pa.repeat(True, len(places))}
            batches.append(pa.record_batch(arrays))
        return batches

    def _prefilter(self, block: LiveBlock) -> np.ndarray | None:
        """Return a mask of the block's rows that pass the scan's other conditions.

        Return None if there are no such conditions, or they refer to no column.
        """
        if self._condition is None or not (ids := column_ids(self._condition)):
            return None
        batch = pa.record_batch({f"c{column_id}": block.column(self._stored[column_id]) for column_id in ids})
        passes = evaluate_items(self._engine, (Item(0, "", self._condition),), batch, self._context).column(0)
        return np.asarray(passes.fill_null(False))


def _similarities(ids: pa.Array, found: Sequence[pa.RecordBatch]) -> pa.Array:
    """Return the similarity score for each row id, or NULL for a row that is not among the nearest."""
    if not found:
        return pa.nulls(len(ids), pa.float32())
    rows = pa.concat_batches(found)
    return rows[SCORE].take(pc.index_in(ids.cast(pa.string()), rows["_id"].cast(pa.string())))
