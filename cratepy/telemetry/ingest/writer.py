"""Writes the decoded batches of one request as INSERT statements of the sender's session.

The tables of a request are written concurrently, as a group that shares its messages, and the batches of one table in
order. A row that its table will never accept is counted as refused, and the others are written. Any other error fails
the request, so that it is sent again.

A merge takes two steps. All rows are inserted with ``ON CONFLICT DO NOTHING``, which also adds new columns. The rows
that were skipped, usually none, then go to ``merges``. Rows that senders repeat take only the second step, which then
writes only those that differ.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

import numpy as np
import pyarrow as pa
import trio

from cratepy import errors, limits
from cratepy.errors import CrateError
from cratepy.execution.writes.routing.write_group import WriteGroup
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import TableDefinition
from cratepy.protocols.decoding.batches import OnDuplicate, Outcome, TableBatch
from cratepy.protocols.decoding.decoded_rows import expand_rows
from cratepy.statements.session.session import Session
from cratepy.telemetry.decoders.slices import WritePlan
from cratepy.telemetry.decoders.small_batches import to_tuples
from cratepy.telemetry.ingest.blocks import Block, is_quick_to_prepare, list_positions, prepare_blocks
from cratepy.telemetry.ingest.inserts import InsertPlans
from cratepy.telemetry.ingest.merges import may_merge_at_once, merge_rows
from cratepy.telemetry.ingest.statements import count_refused, describe_insert, execute_insert, rename_taken_columns
from cratepy.telemetry.ingest.tables import (
    TargetTable,
    create_batch_table,
    find_excess_tables,
    find_name_error,
    group_by_table,
)
from cratepy.telemetry.ingest.tuples import TupleWriter


async def write_batches(
    session: Session, plans: InsertPlans, tuples: TupleWriter, plan: WritePlan, outcome: Outcome
) -> None:
    """Write the batches, creating tables and columns as needed, and count their rows in the outcome.

    On return, all rows that were not refused are durable. If this raises CrateError, some rows may have been written.
    """
    outcome.total = outcome.refused + outcome.written + sum(batch.rows.num_rows for batch in plan.batches)
    by_table = group_by_table(session, plan.batches)
    for name in list(by_table):
        if (invalid := find_name_error(name)) is not None:
            for batch in by_table.pop(name):
                outcome.refuse(list_positions(batch), invalid, table=name)
    excess = find_excess_tables(session, by_table)
    names = [name for name in by_table if name not in excess]
    failures: dict[RelationName, CrateError] = {}

    async def write_table(name: RelationName) -> None:
        # A failure does not cancel the other tables, whose rows would then be written in part.
        table_outcome = Outcome(table=name)
        try:
            for batch in by_table[name]:
                small = to_tuples(batch)
                for rest in [batch] if small is None else await tuples.write(session, [small], table_outcome):
                    await _write_batch(session, TargetTable(session, name, plans), rest, table_outcome)
        except CrateError as error:
            failures[name] = error
        outcome.include(table_outcome)

    for start in range(0, len(names), plan.table_count):
        await _write_as_group(names[start : start + plan.table_count], write_table)
        if any(error.obstacle is None for error in failures.values()):
            break
    for name, error in (failures | excess).items():
        outcome.failed_table = name
        raise error
    outcome.is_complete = True


async def _write_as_group(names: Sequence[RelationName], write: Callable[[RelationName], Awaitable[None]]) -> None:
    """Write tables at the same time, so that they share their messages and the creation of their partitions."""
    if len(names) == 1:
        await write(names[0])
        return
    group = WriteGroup(len(names))

    async def write_in_group(name: RelationName) -> None:
        with group.join():
            await write(name)

    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(write_in_group, name)
            # A small table is built on the event loop, so each one gets a turn of its own.
            await trio.lowlevel.checkpoint()


async def _write_batch(session: Session, target: TargetTable, batch: TableBatch, outcome: Outcome) -> None:
    """Write one batch to its table, which is created if it is missing. No rewrite switches between its blocks."""
    try:
        if (table := target.find()) is None:
            table = await create_batch_table(session, batch)
    except CrateError as error:
        count_refused(outcome, list_positions(batch), error)
        return
    async with session.services.execution.admit_stream(session.id, table.uuid):
        await _write_blocks(session, batch, target, table, outcome)


async def _write_blocks(
    session: Session, batch: TableBatch, target: TargetTable, table: TableDefinition, outcome: Outcome
) -> None:
    """Write one batch to its table, in blocks of a size that one statement writes."""
    try:
        table = target.find() or table  # It may have been rewritten during the admission.
        if is_quick_to_prepare(batch, table):
            prepared = prepare_blocks(batch, table)
        else:
            prepared = await trio.to_thread.run_sync(prepare_blocks, batch, table)
    except CrateError as error:
        count_refused(outcome, list_positions(batch), error)
        return
    for block in prepared.blocks:
        if batch.is_repeated and may_merge_at_once(expand_rows(block.rows), table):
            await merge_rows(session, target, block, outcome, skips_unchanged=True)
            continue
        ids = None if batch.ids is None else batch.ids.at(block.positions)
        skipped = await _insert(session, target, table, block, batch.on_duplicate, outcome, ids)
        if len(skipped) and batch.on_duplicate is OnDuplicate.MERGE:
            await merge_rows(session, target, await trio.to_thread.run_sync(_take_expanded, block, skipped), outcome)
        else:
            outcome.written += len(skipped)
            outcome.skipped += len(skipped)
            if batch.sent is not None or batch.ids is not None:
                outcome.retried_by_table[batch.table] = outcome.skipped
    for refusal in prepared.refusals:
        count_refused(outcome, refusal.positions, refusal.error)


def _take_expanded(block: Block, indexes: np.ndarray) -> Block:
    """Return the rows at the indexes as an Arrow batch."""
    taken = block.take(indexes)
    return replace(taken, rows=expand_rows(taken.rows))


async def _insert(
    session: Session,
    target: TargetTable,
    table: TableDefinition,
    block: Block,
    on_duplicate: OnDuplicate,
    outcome: Outcome,
    ids: pa.StringArray | None,
) -> np.ndarray:
    """Insert the rows that are new. Return the indexes of those that were skipped because their key exists."""
    count, warnings = len(block.rows), outcome.warnings
    block = rename_taken_columns(target.find() or table, block, warnings)
    for _ in range(limits.DYNAMIC_ROUNDS_MAX):
        insert = describe_insert(table, block, on_duplicate)
        failed, skipped = await execute_insert(
            session, target, insert, block.rows, flat=block.flat, warnings=warnings, ids=ids
        )
        # The whole statement ends with a conflict if another writer takes the name of a planned column meanwhile.
        if len(failed) != 1 or type(failed[0].error) is not errors.VersionConflict or len(failed[0].indexes) < count:
            break
        renamed = rename_taken_columns(target.find() or table, block, warnings)
        if renamed is block:
            break
        block = renamed
    for error, indexes in failed:
        count_refused(outcome, block.positions[indexes], error)
    outcome.written += count - len(skipped) - sum(len(indexes) for _, indexes in failed)
    return skipped
