"""Runs one INSERT for a block in the sender's session, and sorts its rows by their outcomes."""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.results import BatchResult
from cratepy.execution.writes.planned_keys import list_planned_keys, rename_taken
from cratepy.model.catalog.schema import TableDefinition
from cratepy.protocols.decoding.batches import FlatRows, OnDuplicate, Outcome
from cratepy.protocols.decoding.decoded_rows import Rows, expand_rows
from cratepy.statements.session.session import Session
from cratepy.telemetry.ingest.blocks import Block
from cratepy.telemetry.ingest.inserts import Insert
from cratepy.telemetry.ingest.statuses import is_fault_of_rows
from cratepy.telemetry.ingest.tables import TargetTable


class FailedRows(NamedTuple):
    """The indexes of some rows in their block, and an error that stands for all of them."""

    error: CrateError
    indexes: np.ndarray


class InsertOutcome(NamedTuple):
    """The rows of a block that a statement has not written."""

    failed: list[FailedRows]
    #: The ascending indexes of the rows whose key exists.
    skipped: np.ndarray


def describe_insert(table: TableDefinition, block: Block, on_duplicate: OnDuplicate) -> Insert:
    """Return the statement that inserts those of the rows that are new."""
    defaulted = frozenset[str]()
    if on_duplicate is OnDuplicate.MERGE:
        defaulted = frozenset(column.name for column in table.columns if column.default_sql is not None)
    skips = bool(table.primary_key) and on_duplicate is not OnDuplicate.FAIL
    return Insert(table.name, tuple(block.rows.schema.names), skips, defaulted)


def rename_taken_columns(table: TableDefinition, block: Block, warnings: list[str]) -> Block:
    """Return the rows with other names for the planned columns that another writer has taken, if there are any."""
    if not list_planned_keys():
        return block
    names, found = block.rows.schema.names, dict[str, None]()
    renamed = rename_taken(table, names, found)
    if not renamed:
        return block
    warnings += [warning for warning in found if warning not in warnings]
    return replace(block, rows=expand_rows(block.rows).rename_columns([renamed.get(name, name) for name in names]))


async def execute_insert(
    session: Session,
    target: TargetTable,
    insert: Insert,
    rows: Rows,
    *,
    flat: FlatRows | None,
    warnings: list[str],
    ids: pa.StringArray | None = None,
) -> InsertOutcome:
    """Execute an INSERT, and add its warnings to the list. An error of the statement counts for every row."""
    try:
        compiled = await target.compile(insert)
        result = await session.insert_batch(compiled, rows, flat, ids=ids)
    except CrateError as error:
        return InsertOutcome([FailedRows(error, np.arange(len(rows)))], np.arange(0))
    warnings += [warning for warning in result.warnings if warning not in warnings]
    if not result.errors and not result.skipped:
        return InsertOutcome([], np.arange(0))
    return await trio.to_thread.run_sync(_sort_rows, result)


def _sort_rows(result: BatchResult) -> InsertOutcome:
    return InsertOutcome(group_errors(result.errors), np.array(sorted(result.skipped), np.int64))


def group_errors(errors: dict[int, CrateError]) -> list[FailedRows]:
    """Return the errors of rows in groups.

    Only the first errors keep their messages, which a reply shows. Each later one stands for all of its class.
    """
    groups: dict[object, tuple[CrateError, list[int]]] = {}
    for rank, row in enumerate(sorted(errors)):
        error = errors[row]
        key = row if rank < limits.INGEST_ERRORS_MAX else (type(error), error.obstacle)
        groups.setdefault(key, (error, []))[1].append(row)
    return [FailedRows(error, np.array(rows)) for error, rows in groups.values()]


def count_refused(outcome: Outcome, positions: np.ndarray, error: CrateError) -> None:
    """Count the rows as refused if they are the cause of the error, and raise it otherwise."""
    if not is_fault_of_rows(error):
        raise error
    outcome.refuse(positions, error)
