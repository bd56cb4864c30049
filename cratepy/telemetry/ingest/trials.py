"""Finds the error that would defer a request before any of its rows is written, if ``forecast`` has doubts."""

from __future__ import annotations

from collections.abc import Sequence

import trio

from cratepy import limits
from cratepy.errors import CrateError, Obstacle
from cratepy.model.catalog.names import RelationName
from cratepy.protocols.decoding.batches import Outcome, TableBatch
from cratepy.statements.session.session import Session
from cratepy.telemetry.ingest.blocks import prepare_blocks
from cratepy.telemetry.ingest.forecast import Forecast
from cratepy.telemetry.ingest.inserts import InsertPlans
from cratepy.telemetry.ingest.statements import describe_insert, group_errors, rename_taken_columns
from cratepy.telemetry.ingest.statuses import is_fault_of_rows
from cratepy.telemetry.ingest.tables import (
    create_batch_table,
    find_excess_tables,
    find_name_error,
    find_table,
    group_by_table,
)


async def try_batches(
    session: Session, plans: InsertPlans, batches: Sequence[TableBatch], outcome: Outcome, forecast: Forecast
) -> None:
    """Raise the error that would defer the batches, if it can be known without writing a row.

    This creates their missing tables, and the partitions of the doubtful ones. A limit on tables or columns counts only
    if a retry could repeat rows. Otherwise the rows that fit are better written at once.
    """
    grouped = group_by_table(session, batches)
    by_table = {name: grouped[name] for name in grouped if find_name_error(name) is None}
    excess = find_excess_tables(session, by_table)
    waiting = ((name, table_batches) for name, table_batches in by_table.items() if name not in excess)
    failures: dict[RelationName, CrateError] = dict(excess)
    present: list[TableBatch] = []

    async def create_tables() -> None:
        for name, table_batches in waiting:
            try:
                if find_table(session, name) is None:
                    await create_batch_table(session, table_batches[0])
                present.extend(table_batches)
            except CrateError as error:
                failures[name] = error
                if not is_fault_of_rows(error):
                    return

    def raise_deferral() -> None:
        for name, error in failures.items():
            is_partial = error.obstacle in (Obstacle.TABLE_LIMIT, Obstacle.COLUMN_LIMIT)
            if not is_fault_of_rows(error) and (not is_partial or forecast.repeats_rows(session, present, outcome)):
                outcome.failed_table = name
                raise error
        failures.clear()

    async with trio.open_nursery() as nursery:
        for _ in range(min(len(by_table), limits.INGEST_CONCURRENT_TABLES_MAX)):
            nursery.start_soon(create_tables)
    raise_deferral()
    for batch in forecast.find_doubtful(session, present, outcome):
        assert isinstance(batch, TableBatch)
        for error in await _find_errors(session, plans, batch):
            failures[batch.table] = error
            raise_deferral()


async def _find_errors(session: Session, plans: InsertPlans, batch: TableBatch) -> list[CrateError]:
    """Return the errors that a trial of a batch meets."""
    found: list[CrateError] = []
    try:
        table = find_table(session, batch.table)
        if table is None:
            return found
        prepared = await trio.to_thread.run_sync(prepare_blocks, batch, table)
        found += (refusal.error for refusal in prepared.refusals)
        for given in prepared.blocks:
            block = rename_taken_columns(table, given, [])
            compiled = await plans.find(session, describe_insert(table, block, batch.on_duplicate))
            result = await session.insert_batch(compiled, block.rows, block.flat, is_trial=True)
            found += (failed.error for failed in await trio.to_thread.run_sync(group_errors, result.errors))
    except CrateError as error:
        found.append(error)
    return found
