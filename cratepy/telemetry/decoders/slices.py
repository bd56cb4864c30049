"""Cuts the batches of a request into slices that the node has the memory to write one after the other.

Writing takes far more memory than a batch does: shared values are expanded, and objects become Python objects.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import BodyTooLarge
from cratepy.model.catalog.names import RelationName
from cratepy.protocols.decoding.allowances import too_large_for_memory
from cratepy.protocols.decoding.batches import TableBatch
from cratepy.protocols.decoding.decoded_rows import expand_rows, measure_held_bytes
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.row_sizes import WRITING, bound_bytes, measure_rows, sum_stored_bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class WritePlan:
    """The slices of a request in their order, and what they take."""

    batches: list[TableBatch]
    #: The memory of the slices themselves, and the most that writing them takes at one time.
    held_bytes: int
    work_bytes: int
    #: The number of tables that may be written at the same time.
    table_count: int
    #: The rows that are left out because each alone needs too much memory: their table, positions and error.
    refused: list[tuple[RelationName, np.ndarray, BodyTooLarge]]


def plan_write(batches: Sequence[TableBatch], *, bytes_max: int, small_tables_max: int = 0) -> WritePlan:
    """Return slices that can be written with ``bytes_max`` of memory.

    Half of that is shared by the tables that are written at the same time, so that two large requests can overlap. A
    single row may take all of it. Up to ``small_tables_max`` tables are written at the same time if they fit into that
    half too. Raises BodyTooLarge if no row fits, or if the rows are too large together.
    """
    tables = min(len({batch.table for batch in batches}), limits.INGEST_CONCURRENT_TABLES_MAX)
    slice_bytes = bytes_max // (2 * max(tables, 1))
    slices, refused, largest = [], [], dict[RelationName, float]()
    for batch in batches:
        count, pieces, too_large = batch.rows.num_rows, [], []
        for start, end, size in _cut(batch, slice_bytes):
            if size > bytes_max:
                too_large.append(start)
            else:
                pieces.append((start, end))
                largest[batch.table] = max(largest.get(batch.table, 0), size)
        if len(pieces) <= 1 and not too_large:
            slices.append(batch)
            continue
        _check_stored_bytes(expand_rows(batch.rows))
        positions = np.arange(1, count + 1, dtype=np.int32) if batch.positions is None else batch.positions
        for start, end in pieces:
            rows = batch.rows.slice(start, end - start)
            slices.append(dataclasses.replace(batch, rows=rows, positions=positions[start:end]))
        if too_large:
            refused.append((batch.table, positions[too_large], too_large_for_memory(bytes_max, "The row")))
    if refused and not slices:
        raise refused[0][2]
    sizes = sorted(largest.values(), reverse=True)
    if sum(sizes[:small_tables_max]) <= bytes_max // 2:
        tables = max(tables, small_tables_max)
    return WritePlan(
        batches=slices,
        held_bytes=sum(measure_held_bytes(batch.rows) + 8 * batch.rows.num_rows for batch in batches),
        work_bytes=min(int(sum(sizes[:tables])), bytes_max),
        table_count=max(tables, 1),
        refused=refused,
    )


def is_quick_to_plan(batches: Sequence[TableBatch], *, bytes_max: int) -> bool:
    """Return True if :func:`plan_write` need not look at any row, so that it may run on the event loop."""
    return len(batches) <= limits.INGEST_FEW_TABLES_MAX and all(
        batch.flat is not None
        and batch.rows.num_rows <= limits.INGEST_BLOCK_ROWS
        and batch.rows.num_columns <= limits.INGEST_FEW_COLUMNS_MAX
        and bound_bytes(batch.rows, batch.flat, WRITING) <= bytes_max // (2 * len(batches))
        for batch in batches
    )


def _cut(batch: TableBatch, slice_bytes: int) -> Iterator[tuple[int, int, float]]:
    """Yield the start, the end and the memory of each slice. Only a slice of one row exceeds ``slice_bytes``."""
    rows = batch.rows
    if batch.flat is not None and rows.num_rows <= limits.INGEST_BLOCK_ROWS:
        if (size := bound_bytes(rows, batch.flat, WRITING)) <= slice_bytes:
            yield 0, rows.num_rows, size
            return
    for first in range(0, rows.num_rows, limits.INGEST_BLOCK_ROWS):
        totals = np.cumsum(measure_rows(expand_rows(rows.slice(first, limits.INGEST_BLOCK_ROWS)), WRITING))
        start, before = 0, 0.0
        while start < len(totals):
            end = max(int(np.searchsorted(totals, before + slice_bytes, side="right")), start + 1)
            yield first + start, first + end, totals[end - 1] - before
            start, before = end, totals[end - 1]


def _check_stored_bytes(rows: pa.RecordBatch) -> None:
    """Raise BodyTooLarge if values that the rows share would let a small request write without end."""
    if sum_stored_bytes(rows) > limits.INGEST_EXPANDED_BYTES_MAX:
        raise BodyTooLarge(f"The rows take more than {limits.INGEST_EXPANDED_BYTES_MAX:,} bytes. Send smaller batches.")
