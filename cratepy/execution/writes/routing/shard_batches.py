"""Splits the rows of a write into one `ShardBatch` per shard, each small enough for the shard to take at once."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise
from operator import sub
from typing import Any, Final, Literal

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.writes.routing.reserving import get_holder
from cratepy.model.catalog.row_placement import can_routing_value_change
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import resolve_shard_key
from cratepy.model.cluster.routing import possible_shards, shards_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.transactions import TransactionStamp
from cratepy.model.series_rows import SeriesRows
from cratepy.shards.primary.series_messages import EncodedReferences, EncodedSeries, encode_series_rows
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.operations import ConflictRule, WriteBatch
from cratepy.storage.row_routing import routing_texts
from cratepy.storage.rows.ids import IdArray, ids_at
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.rows.versions import versions_at
from cratepy.support.records import dataclass
from cratepy.types.null_arrays import shared_nulls

Kind = Literal["insert", "index", "delete"]
#: If a shard gets less than this fraction (1/n) of the rows, each batch is copied instead of sliced.
_SLICE_RATIO_MAX: Final = 16
#: A write leaves out its empty columns only if it has this many cells. Smaller writes keep the
#: table's schema, because each further schema is logged and keeps buffered batches from being joined.
_EMPTY_CELLS_MIN: Final = 131_072


@dataclass(frozen=True, slots=True, kw_only=True)
class RowWrites:
    """The rows of one write. ``shards[i]`` is the shard key of ``ids[i]``, and ``rows`` is None for deletes."""

    definition: TableDefinition
    kind: Kind
    ids: Sequence[str]
    shards: Sequence[int] | np.ndarray[Any, np.dtype[np.int64]]
    #: The ids of `SeriesRows` are `SeriesIds`, which are computed only if somebody reads them.
    rows: pa.RecordBatch | TupleRow | SeriesRows | None
    expected: Sequence[tuple[int, int] | None] | None = None
    rule: ConflictRule | None = None


@dataclass(frozen=True, slots=True)
class ShardBatch:
    """The rows of a write that go to one shard. ``positions`` are their indexes in the whole write, or None if they are
    all of it.

    In the result of `split_by_shard`, ``shard`` is a shard key of the table. `resolve_partition` turns it into a shard
    number of ``writes.definition``.
    """

    shard: int
    positions: list[int] | None
    writes: RowWrites
    #: Rows of series as they are sent to another node. See :func:`encode_series`.
    encoded_series: EncodedSeries | None = None
    #: The same without their labels, which only a first attempt may send.
    references: EncodedReferences | None = None

    def batch(
        self,
        primary_term: int,
        operation: str,
        *,
        has_new_ids: bool = False,
        checked_at: int | None = None,
        transaction: TransactionStamp | None = None,
    ) -> WriteBatch:
        """Build the `WriteBatch` for the shard. ``operation`` is the request id, needed if the write may be retried."""
        writes = self.writes
        return WriteBatch(
            kind=writes.kind,
            ids=writes.ids,
            rows=writes.rows,
            primary_term=primary_term,
            expected=writes.expected,
            operation=operation,
            has_new_ids=has_new_ids,
            checked_at=checked_at,
            holder=get_holder(),
            transaction=transaction,
            rule=writes.rule,
        )


def take_rows(writes: RowWrites, positions: np.ndarray[Any, Any]) -> RowWrites:
    """Return the rows of a write at some positions (int64)."""
    assert not isinstance(writes.rows, TupleRow), "a single row is not split"
    expected = None if writes.expected is None else versions_at(writes.expected, positions)
    shards = np.asarray(writes.shards)[positions]
    if isinstance(writes.ids, SeriesIds):
        series = writes.ids.rows.take(positions)
        return replace(writes, ids=SeriesIds(series, writes.ids.key), shards=shards, rows=series, expected=expected)
    rows = None if writes.rows is None else _take_batch(writes.rows, pa.array(positions))
    return replace(writes, ids=ids_at(writes.ids, positions), shards=shards, rows=rows, expected=expected)


def expand_series(writes: RowWrites) -> RowWrites:
    """Return a write with ordinary rows and ids in place of rows of series."""
    if not isinstance(writes.ids, SeriesIds):
        return writes
    ids, rows = writes.ids.expand()
    return replace(writes, ids=ids, rows=rows)


def lacks_encoding(shard_batch: ShardBatch) -> bool:
    """Return True if a batch needs :func:`encode_series` before it can be sent."""
    return isinstance(shard_batch.writes.rows, SeriesRows) and shard_batch.encoded_series is None


def encode_series(shard_batch: ShardBatch) -> ShardBatch:
    """Return a batch that is ready to be sent. For rows of series this reads labels, and belongs on a worker thread."""
    rows = shard_batch.writes.rows
    if not isinstance(rows, SeriesRows) or shard_batch.encoded_series is not None:
        return shard_batch
    return replace(shard_batch, encoded_series=encode_series_rows(rows))


def resolve_partition(shard_batch: ShardBatch, state: ClusterState) -> ShardBatch:
    """Return the batch addressed to the table or partition that owns its shard key. Raises PartitionUnknown."""
    definition, shard = resolve_shard_key(state, shard_batch.writes.definition, shard_batch.shard)
    if definition is shard_batch.writes.definition:
        return shard_batch
    return ShardBatch(shard, shard_batch.positions, replace(shard_batch.writes, definition=definition))


def reroute_after_resize(writes: RowWrites, resized: TableDefinition) -> tuple[list[int], RowWrites]:
    """Reassign rows to the shards of a table or partition that has been resized.

    Return the index in ``writes`` of each new row, and the new rows. A delete may be sent to several shards, and so may
    an update if the routing value can change. Only the shard that has the row accepts it.
    """
    if writes.rows is not None and writes.expected is not None and can_routing_value_change(resized):
        rows, shards = possible_shards(writes.ids, resized)
        whole = replace(writes, rows=writes.rows.batch()) if isinstance(writes.rows, TupleRow) else writes
        return rows, replace(take_rows(whole, np.array(rows, np.int64)), definition=resized, shards=shards)
    if writes.rows is not None:
        writes = expand_series(writes)
        batch = writes.rows.batch() if isinstance(writes.rows, TupleRow) else writes.rows
        texts = routing_texts(resized, IdArray.of(writes.ids).array, batch)
        return list(range(len(texts))), replace(writes, definition=resized, shards=shards_of(texts, resized))
    rows, shards = possible_shards(writes.ids, resized)
    expected = None if writes.expected is None else versions_at(writes.expected, rows)
    return rows, replace(writes, definition=resized, ids=ids_at(writes.ids, rows), shards=shards, expected=expected)


def split_by_shard(writes: RowWrites) -> list[ShardBatch]:
    """Split rows into batches by shard, preserving their order. Each batch has at most ``WRITE_BATCH_ROWS`` rows."""
    count = len(writes.ids)
    if count == 1:
        return [ShardBatch(int(writes.shards[0]), None, writes)]
    shards = np.asarray(writes.shards, dtype=np.int64)
    writes = replace(_drop_empty_columns(writes), shards=shards)
    lowest = shards.min()
    spread = shards.max() - lowest
    if not spread and count <= limits.WRITE_BATCH_ROWS:
        return [ShardBatch(int(lowest), None, writes)]
    # NumPy sorts 16-bit numbers by radix, which is five times as fast.
    order = ((shards - lowest).astype(np.uint16) if spread < 2**16 else shards).argsort(kind="stable")
    bounds: np.ndarray[Any, Any] = np.flatnonzero(np.diff(shards[order])) + 1
    starts = [0, *bounds.tolist(), count]
    ordered = _reorder_for_slicing(writes, order, smallest=min(map(sub, starts[1:], starts)))
    shard_batches = []
    for first, end in pairwise(starts):
        for start in range(first, end, limits.WRITE_BATCH_ROWS):
            stop = min(end, start + limits.WRITE_BATCH_ROWS)
            positions = order[start:stop]
            shard = int(shards[positions[0]])
            if ordered is None:
                part = replace(take_rows(writes, positions), shards=(shard,))
            else:
                ids, rows = ordered[0][start:stop], ordered[1].slice(start, stop - start)
                expected = None if writes.expected is None else versions_at(writes.expected, positions)
                part = replace(writes, ids=ids, shards=(shard,), rows=rows, expected=expected)
            shard_batches.append(ShardBatch(shard, positions.tolist(), part))
    return shard_batches


def _drop_empty_columns(writes: RowWrites) -> RowWrites:
    """Return a large, sparse write without the columns that are NULL in all its rows, which storage reads as NULL.

    30,000 rows that fill 3 of 900 columns would otherwise take 216 MB in each copy, up to the segment.
    """
    rows = writes.rows
    if not isinstance(rows, pa.RecordBatch) or rows.num_columns <= limits.EMPTY_COLUMNS_MIN:
        return writes
    if rows.num_rows * rows.num_columns < _EMPTY_CELLS_MIN:
        return writes
    # These columns would be filled in for rows that lack them. The first one stays too, and carries the row count.
    filled = {
        f"c{column.oid}"
        for column in writes.definition.columns
        if column.missing_value or column.default_sql or column.generated_sql
    }
    pairs = enumerate(zip(rows.schema.names, rows.columns, strict=True))
    kept = [index for index, (name, array) in pairs if not index or array.null_count < len(array) or name in filled]
    return (
        writes if rows.num_columns - len(kept) < limits.EMPTY_COLUMNS_MIN else replace(writes, rows=rows.select(kept))
    )


def _take_batch(rows: pa.RecordBatch, positions: pa.Array) -> pa.RecordBatch:
    """Return some rows of a batch, without making a copy for each empty column of a wide one."""
    if rows.num_columns <= limits.EMPTY_COLUMNS_MIN or len(positions) * rows.num_columns < _EMPTY_CELLS_MIN:
        return rows.take(positions)
    arrays = [
        array.take(positions) if array.null_count < len(array) else shared_nulls(len(positions), array.type)
        for array in rows.columns
    ]
    return pa.RecordBatch.from_arrays(arrays, schema=rows.schema)


def _reorder_for_slicing(
    writes: RowWrites, order: np.ndarray[Any, Any], *, smallest: int
) -> tuple[Sequence[str], pa.RecordBatch] | None:
    """Reorder all ids and rows so that each shard's batch is a slice, which is a quarter of the work of copying each
    batch.

    Return None for deletes and rows of series, or if a batch is so small that its slice would pin the other rows in
    memory until the next refresh.
    """
    assert not isinstance(writes.rows, TupleRow), "a single row is not split"
    if not isinstance(writes.rows, pa.RecordBatch) or smallest * _SLICE_RATIO_MAX < len(order):
        return None
    ids = writes.ids
    if isinstance(ids, IdArray) and smallest >= limits.WRITE_ARRAY_INSERTS_ROWS:
        # This computes the hashes once for all ids. Each slice carries its own share of them.
        assert len(ids.hashes) == len(order)
    return ids_at(ids, order), writes.rows.take(pa.array(order))
