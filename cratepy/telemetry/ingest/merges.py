"""Sets the values of an agent's rows in the stored rows that have their keys, with ``ON CONFLICT DO UPDATE``.

Line protocol may send the fields of one point in several lines, and expects them to add up:

    swap,host=a free=5,used=3 1000       ─►     time  host  free  used  in
    swap,host=a in=1 1000                       1000  a     5     3     1

The rows of one key are combined before the statement, because the write path would need a round for each repetition.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa
import trio

from cratepy import errors
from cratepy.model.catalog.inferred_types import may_reference
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.protocols.decoding.batches import Outcome
from cratepy.statements.session.session import Session
from cratepy.telemetry.ingest.blocks import Block
from cratepy.telemetry.ingest.inserts import Insert, Merge
from cratepy.telemetry.ingest.statements import count_refused, execute_insert, rename_taken_columns
from cratepy.telemetry.ingest.statuses import is_fault_of_rows
from cratepy.telemetry.ingest.tables import TargetTable, may_overwrite
from cratepy.types.data_types import TEXT

#: The further statements that look for the wrong row among rows of one key that were merged together and refused.
INGEST_MERGE_RETRIES_MAX: Final = 64


def may_merge_at_once(rows: pa.RecordBatch, table: TableDefinition) -> bool:
    """Return True if the rows need no new column, and writing their values again would change nothing.

    A generated column may note the time of each write.
    """
    if not table.primary_key or any(column.generated_sql for column in table.columns):
        return False
    names = rows.schema.names
    return not list_fixed_columns(table).issuperset(names) and all(_has_only_texts(rows, table, name) for name in names)


async def merge_rows(
    session: Session, target: TargetTable, block: Block, outcome: Outcome, *, skips_unchanged: bool = False
) -> None:
    """Set the values of the rows, which are an Arrow batch, in the stored rows that have their keys.

    For a user who may only insert, the stored values stay, and only NULLs are filled.
    """
    table = target.find()
    if table is None:
        raise errors.RelationUnknown(f"Relation '{target.name}' unknown")
    block = rename_taken_columns(table, block, outcome.warnings)
    names, fixed = block.rows.schema.names, list_fixed_columns(table)
    assigned = tuple(name for name in names if name not in fixed and table.column(name))
    outcome.written += len(block.positions)
    if not assigned:
        return
    overwrites = may_overwrite(session, target.name)
    replaced = frozenset(name for name in assigned if overwrites and _has_only_texts(block.rows, table, name))
    merge = Merge(table.primary_key, assigned, replaced, overwrites, skips_unchanged)
    insert = Insert(target.name, tuple(names), merge)
    pending, retries_left = [block], INGEST_MERGE_RETRIES_MAX
    while pending:
        block = pending.pop()
        combine = partial(_combine_equal_keys, block.rows, fixed, overwrites=overwrites)
        combined, groups = await trio.to_thread.run_sync(combine)
        result = await execute_insert(session, target, insert, combined, flat=None, warnings=outcome.warnings)
        is_combined = np.bincount(groups)[groups] > 1
        is_retried: np.ndarray = np.zeros(len(groups), bool)
        for error, indexes in result.failed:
            is_failed = np.isin(groups, indexes)
            if retries_left > 0 and is_fault_of_rows(error):
                # Only one of the rows that were combined may be wrong, so they are tried again in two halves.
                is_retried |= is_failed & is_combined
            positions = block.positions[is_failed & ~is_retried]
            outcome.written -= len(positions)
            if overwrites or not is_fault_of_rows(error):
                count_refused(outcome, positions, error)
            else:  # The message may quote stored values, which this user may not read.
                masked = type(error)(f"The row cannot be merged with the stored row of {target.name}")
                count_refused(outcome, positions, masked)
        if is_retried.any():
            retries_left -= 2
            pending += reversed(await trio.to_thread.run_sync(_halve_groups, block, groups, is_retried))


def _has_only_texts(batch: pa.RecordBatch, table: TableDefinition, name: str) -> bool:
    """Return True if a text column gets a string in every row. Other values, such as JSON, may turn into NULL."""
    array, column = batch.column(name), table.column(name)
    texts = array.dictionary if pa.types.is_dictionary(array.type) else array
    is_text = column is not None and column.type == TEXT and pa.types.is_string(texts.type)
    return is_text and not array.null_count and not texts.null_count


def _halve_groups(block: Block, groups: np.ndarray, is_chosen: np.ndarray) -> list[Block]:
    """Return the earlier half of the rows of each chosen group, and then the later half."""
    order, sizes = np.argsort(groups, kind="stable"), np.bincount(groups)
    ranks = np.argsort(order) - (np.cumsum(sizes) - sizes)[groups]
    is_early = ranks < sizes[groups] // 2
    return [block.take(np.flatnonzero(is_chosen & is_half)) for is_half in (is_early, ~is_early)]


def list_fixed_columns(table: TableDefinition) -> set[str]:
    """Return the names of the columns that decide a row's primary key, directly or through a generated column."""
    fixed = {name if table.column(name) else split_path(name)[0] for name in table.primary_key}
    sources = [column.generated_sql for column in table.columns if column.name in fixed and column.generated_sql]
    return fixed | {column.name for column in table.columns if any(may_reference(sql, column.name) for sql in sources)}


def _combine_equal_keys(
    batch: pa.RecordBatch, fixed: Collection[str], *, overwrites: bool
) -> tuple[pa.RecordBatch, np.ndarray]:
    """Combine the rows that agree in the ``fixed`` columns into one, with the last value of each other column.

    Without ``overwrites``, it has the first value. Also return the index in the result of each row.
    """
    keys = [array for name, array in zip(batch.schema.names, batch.columns, strict=True) if name in fixed]
    try:
        plain = (array.dictionary_decode() if pa.types.is_dictionary(array.type) else array for array in keys)
        codes = [array.dictionary_encode("encode").indices.to_numpy() for array in plain]
    except pa.ArrowNotImplementedError:
        codes = []
    if not codes:
        return batch, np.arange(batch.num_rows)
    # Different values may be cast to one key, so the combined rows keep the order of their first rows.
    _, first_rows, groups = np.unique(np.stack(codes, axis=1), axis=0, return_index=True, return_inverse=True)
    groups = np.argsort(np.argsort(first_rows))[groups.ravel()]
    columns = []
    for array in batch.columns:
        valid = np.flatnonzero(array.is_valid().to_numpy(zero_copy_only=False))
        absent, choose = (-1, np.maximum) if overwrites else (len(array), np.minimum)
        chosen = np.full(groups.max() + 1, absent)
        choose.at(chosen, groups[valid], valid)
        columns.append(array.take(pa.array(chosen, mask=chosen == absent)))
    return pa.RecordBatch.from_arrays(columns, names=batch.schema.names), groups
