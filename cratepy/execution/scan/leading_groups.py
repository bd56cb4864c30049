"""Bounds the rows that can belong to the first groups of ``GROUP BY date_trunc(…, ts) ORDER BY 1 DESC LIMIT k``.

The key never decreases as its column grows. If some rows that pass the filter have more than k different keys, then a
row with the key after the k-th, and every row behind it, is in none of the first k groups. Those rows are a sample of
the blocks whose bounds come first.
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.direct_kernels import evaluate_with_kernels
from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.row_selection import RowSelection
from cratepy.execution.scan.top_k_pruning import best_rank
from cratepy.functions.evaluate import limit_end
from cratepy.functions.time_buckets import as_time_bucket
from cratepy.model.plan.expressions import Column, Expression, SortKey
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Aggregation, Item, Limit, Relation, Sort
from cratepy.storage.operations import ColumnRange
from cratepy.types.arrow import arrow_type
from cratepy.types.fixed_width import from_numpy, view_numbers

_SAMPLE_BLOCKS_MAX: Final = 16
_SAMPLE_ROWS_PER_BLOCK: Final = 1_024


def bound_leading_groups(
    parents: Sequence[Relation], blocks: Sequence[BlockRows], selection: RowSelection, context: StatementContext
) -> ColumnRange | None:
    """Return a range that holds all rows of the groups that a LIMIT keeps, or None if none is known.

    ``parents`` are the operators above the scan, the nearest first, and ``selection`` is the scan's whole filter.
    """
    match parents:
        case [Aggregation(keys=keys), Sort(keys=(SortKey(Column(id=first)) as order, *_)), Limit() as limit, *_]:
            key = next((item.expression for item in keys if item.id == first), None)
            if key is not None and (count := limit_end(limit, context) or 0) > 0:
                return _find_bound(key, order, count, blocks, selection, context)
    return None


def _find_bound(
    key: Expression,
    order: SortKey,
    count: int,
    blocks: Sequence[BlockRows],
    selection: RowSelection,
    context: StatementContext,
) -> ColumnRange | None:
    """Return a range of the key's column that holds the rows of the first ``count`` keys, or None."""
    bucket = as_time_bucket(key)
    column = key if bucket is None or bucket.has_zone else bucket.column
    if not isinstance(column, Column) or not (column.type.is_timestamp or column.type.is_integer):
        return None
    if (source := blocks[0].source_of(column.id)).startswith("_"):
        return None
    if order.nulls_first and all(wanted.source != source for wanted in selection.ranges):
        if any((chunk := block.statistics(source)) is None or chunk.null_count for block in blocks):
            return None  # The group of NULL comes first, and a range would drop its rows.
    by_column = SortKey(column, order.is_descending, nulls_first=False)
    samples = []
    bound: ColumnRange | None = None
    for block in heapq.nsmallest(_SAMPLE_BLOCKS_MAX, blocks, key=lambda block: best_rank(block, by_column)):
        if bound is not None and not block.may_match(bound):
            break  # Consecutive batches go to different shards, so each block that overlaps may narrow the range.
        passing = selection.select(block)
        sample = passing.take(np.arange(0, passing.row_count, passing.row_count // _SAMPLE_ROWS_PER_BLOCK + 1))
        numbers, is_valid = sample.block.numbers(source, sample.positions)
        samples.append(numbers if is_valid is None else numbers[is_valid])
        values = np.sort(np.concatenate(samples))
        values = values[::-1].copy() if order.is_descending else values
        keys = _compute_keys(key, column, values, context)
        if keys is not None and len(last_rows := np.flatnonzero(keys[1:] != keys[:-1])) >= count:
            excluded = int(values[last_rows[count - 1] + 1])
            low, high = (excluded + 1, None) if order.is_descending else (None, excluded - 1)
            bound = ColumnRange(source, low, high, is_null=False)
    return bound


def _compute_keys(key: Expression, column: Column, values: np.ndarray, context: StatementContext) -> np.ndarray | None:
    """Return the key for each value of its column, or None if the key's kernel cannot compute them."""
    array = from_numpy(values, arrow_type(column.type))
    found = evaluate_with_kernels([Item(0, "", key)], pa.record_batch([array], [f"c{column.id}"]), context)
    return None if found is None or found[0].null_count else view_numbers(found[0])
