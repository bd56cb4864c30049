"""Writes the decoded batches of one request as INSERT statements of the sender's session.

The tables of a request are written concurrently, and the batches of one table in order. A row that its table will never
accept is counted as refused, and the others are written. Any other error fails the request, so that it is sent again.

A few rows are run as rows of parameters, like those of ``tuples``, and all others as a batch.

A merge takes two steps. All rows are inserted with ``ON CONFLICT DO NOTHING``, which also adds new columns. The rows
that were skipped, usually none, are then sent with ``DO UPDATE``. Rows that senders repeat take only the second
step, which then writes only those that differ.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from itertools import pairwise

import numpy as np
import pyarrow as pa
import trio

from cratepy import errors, limits
from cratepy.errors import BadRequest, BodyTooLarge, CrateError, NotJoined, Obstacle
from cratepy.execution.results import BatchResult
from cratepy.execution.writes.batches.batch_rows import list_rows
from cratepy.execution.writes.planned_keys import list_planned_keys, rename_taken
from cratepy.model.catalog.inferred_types import may_reference
from cratepy.model.catalog.kept_conflicts import keeps_conflicts
from cratepy.model.catalog.names import RelationName, check_relation_name
from cratepy.model.catalog.schema import (
    TableDefinition,
)
from cratepy.model.catalog.subcolumns import split_path
from cratepy.protocols.ingest.batches import FlatRows, OnDuplicate, Outcome, TableBatch
from cratepy.protocols.ingest.row_sizes import bound_bytes, measure_rows
from cratepy.records import dataclass
from cratepy.server.ingest.forecast import Forecast
from cratepy.server.ingest.inserts import Insert, InsertPlans, Merge
from cratepy.server.ingest.new_columns import select_columns
from cratepy.server.ingest.statuses import is_fault_of_rows
from cratepy.server.ingest.tables import TargetTable, create_table, find_excess_tables, find_table, may_overwrite
from cratepy.server.session.session import Session
from cratepy.types.data_types import TEXT


async def write_batches(session: Session, plans: InsertPlans, batches: Sequence[TableBatch], outcome: Outcome) -> None:
    """Write the batches, creating tables and columns as needed, and count their rows in the outcome.

    On return, all rows that were not refused are durable. If this raises CrateError, some rows may have been written.
    """
    outcome.total = outcome.refused + outcome.written + sum(batch.rows.num_rows for batch in batches)
    by_table = _group_by_table(session, batches)
    for name in list(by_table):
        if (invalid := _find_name_error(name)) is not None:
            for batch in by_table.pop(name):
                outcome.refuse(_positions(batch), invalid, table=name)
    excess = find_excess_tables(session, by_table)
    waiting = ((name, own) for name, own in by_table.items() if name not in excess)
    failures: dict[RelationName, CrateError] = {}

    async def write_tables() -> None:
        # A failure does not cancel the other tables, whose rows would then be written in part.
        for name, own in waiting:
            part = Outcome(table=name)
            try:
                for batch in own:
                    await _write_batch(session, TargetTable(session, name, plans), batch, part)
            except CrateError as error:
                failures[name] = error
            outcome.include(part)
            if any(error.obstacle is None for error in failures.values()):
                return

    if len(by_table) == 1:
        await write_tables()
    else:
        async with trio.open_nursery() as nursery:
            for _ in range(min(len(by_table), limits.INGEST_CONCURRENT_TABLES_MAX)):
                nursery.start_soon(write_tables)
    for name, error in (failures | excess).items():
        outcome.failed_table = name
        raise error
    outcome.is_complete = True


async def try_batches(
    session: Session, plans: InsertPlans, batches: Sequence[TableBatch], outcome: Outcome, forecast: Forecast
) -> None:
    """Raise the error that would defer the batches, if it can be known without writing a row.

    This creates their missing tables, and the partitions of the doubtful ones. A limit on tables or columns counts only
    if a retry could repeat rows. Otherwise the rows that fit are better written at once.
    """
    by_table = {name: own for name, own in _group_by_table(session, batches).items() if _find_name_error(name) is None}
    excess = find_excess_tables(session, by_table)
    waiting = ((name, own) for name, own in by_table.items() if name not in excess)
    failures: dict[RelationName, CrateError] = dict(excess)
    present: list[TableBatch] = []

    async def create_tables() -> None:
        for name, own in waiting:
            try:
                if find_table(session, name) is None:
                    await _create_table(session, own[0])
                present.extend(own)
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
        if (table := find_table(session, batch.table)) is not None:
            blocks, refused = await trio.to_thread.run_sync(_prepare_blocks, batch, table)
            found += (error for positions, error in refused if len(positions))
            for block in blocks:
                rows = _rename_taken(table, block, [])
                compiled = await plans.find(session, _describe_insert(table, rows, batch.on_duplicate))
                failed = (await session.insert_batch(compiled, rows.batch, rows.flat, is_trial=True)).errors
                found += (error for error, _ in (await trio.to_thread.run_sync(_group_results, failed, ()))[0])
    except CrateError as error:
        found.append(error)
    return found


def _group_by_table(session: Session, batches: Sequence[TableBatch]) -> dict[RelationName, list[TableBatch]]:
    """Return the batches of each table. Raises NotJoined, or BodyTooLarge if there are too many tables."""
    if not session.services.cluster.is_joined:
        raise NotJoined("node has not joined the cluster yet")
    by_table: dict[RelationName, list[TableBatch]] = {}
    for batch in batches:
        by_table.setdefault(batch.table, []).append(batch)
    if len(by_table) > limits.INGEST_TABLES_MAX:
        raise BodyTooLarge(f"A request may write to {limits.INGEST_TABLES_MAX} tables. Send smaller batches.")
    return by_table


def _find_name_error(name: RelationName) -> CrateError | None:
    """Return the error for a name that no table can have, or None."""
    try:
        check_relation_name(name)
    except CrateError as error:
        return error
    return None


@dataclass(frozen=True, slots=True)
class _Rows:
    """Rows with the position of each in the request."""

    batch: pa.RecordBatch
    positions: np.ndarray
    flat: FlatRows | None

    def take(self, indexes: np.ndarray) -> _Rows:
        """Return the rows at the given indexes."""
        return _Rows(self.batch.take(indexes), self.positions[indexes], self.flat)


def _positions(batch: TableBatch) -> np.ndarray:
    return np.arange(1, batch.rows.num_rows + 1) if batch.positions is None else batch.positions


async def _write_batch(session: Session, target: TargetTable, batch: TableBatch, outcome: Outcome) -> None:
    """Write one batch to its table, which is created if it is missing. No rewrite switches between its blocks."""
    try:
        if (table := target.find()) is None:
            table = await _create_table(session, batch)
    except CrateError as error:
        _refuse(outcome, _positions(batch), error)
        return
    async with session.services.execution.admit_stream(session.id, table.uuid):
        await _write_blocks(session, batch, target, table, outcome)


async def _write_blocks(
    session: Session, batch: TableBatch, target: TargetTable, table: TableDefinition, outcome: Outcome
) -> None:
    """Write one batch to its table, in blocks of a size that one statement writes."""
    try:
        table = target.find() or table  # It may have been rewritten during the admission.
        prepare = partial(_prepare_blocks, batch, table)
        blocks, refused = prepare() if _is_quick_to_prepare(batch, table) else await trio.to_thread.run_sync(prepare)
    except CrateError as error:
        _refuse(outcome, _positions(batch), error)
        return
    for block in blocks:
        if batch.is_repeated and _may_merge_at_once(block.batch, table):
            await _merge(session, target, block, outcome, skips_unchanged=True)
            continue
        ids = None if batch.ids is None else batch.ids.at(block.positions)
        skipped = await _insert(session, target, table, block, batch.on_duplicate, outcome, ids)
        if len(skipped) and batch.on_duplicate is OnDuplicate.MERGE:
            await _merge(session, target, await trio.to_thread.run_sync(block.take, skipped), outcome)
        else:
            outcome.written += len(skipped)
            outcome.skipped += len(skipped)
    for positions, reason in refused:
        if len(positions):
            _refuse(outcome, positions, reason)


async def _create_table(session: Session, batch: TableBatch) -> TableDefinition:
    """Create the table of a batch from its template."""
    template = await trio.to_thread.run_sync(batch.build_template)
    try:
        return await create_table(session, batch.table, template)
    except CrateError as error:
        if type(error) is BadRequest:  # The master has no other reason to refuse a valid statement with this class.
            error.obstacle = Obstacle.SHARD_LIMIT
        elif error.obstacle is Obstacle.COLUMN_LIMIT:
            error.obstacle = None  # No operator can raise the limit of a table that does not exist.
        raise


def _refuse(outcome: Outcome, positions: np.ndarray, error: CrateError) -> None:
    """Count the rows as refused if they are the cause of the error, and raise it otherwise."""
    if not is_fault_of_rows(error):
        raise error
    outcome.refuse(positions, error)


# --- fitting a batch to its table ------------------------------------------------------------------------------------


def _is_quick_to_prepare(batch: TableBatch, table: TableDefinition) -> bool:
    """Return True if a batch is small, or if :func:`_prepare_blocks` need not look at any of its rows."""
    rows, flat = batch.rows, batch.flat
    if flat is None or rows.num_columns > limits.INGEST_FEW_COLUMNS_MAX:
        return False
    if rows.num_rows <= limits.WRITE_INLINE_ROWS and flat.text_bytes <= limits.INGEST_INLINE_BODY_BYTES:
        return True
    return batch.adapt is None and keeps_conflicts(table) and _is_one_block(rows, flat)


def _prepare_blocks(
    batch: TableBatch, table: TableDefinition
) -> tuple[list[_Rows], list[tuple[np.ndarray, CrateError]]]:
    """Split a batch into blocks of a size that one statement writes, with only columns that the table accepts.

    Also return the positions of the rows that have a value in another column, with the reason.
    """
    positions = _positions(batch)
    if batch.adapt is None:
        return _prepare_part(batch, _Rows(batch.rows, positions, batch.flat), table)
    blocks, reasons = list[_Rows](), list[tuple[np.ndarray, CrateError]]()
    for indexes, part in batch.adapt(batch.rows, table):
        if isinstance(part, CrateError):
            reasons.append((positions[indexes], part))
        else:
            # Tags that have become columns are no longer described by what the decoder knew.
            flat = batch.flat if part is batch.rows else None
            own_blocks, own_reasons = _prepare_part(batch, _Rows(part, positions[indexes], flat), table)
            blocks += own_blocks
            reasons += own_reasons
    return blocks, reasons


def _prepare_part(
    batch: TableBatch, part: _Rows, table: TableDefinition
) -> tuple[list[_Rows], list[tuple[np.ndarray, CrateError]]]:
    """Do the work of :func:`_prepare_blocks` for rows of the batch that have the same columns."""
    positions = part.positions
    given, is_kept, refused = select_columns(
        part.batch, table, derived=batch.derived, merges=batch.on_duplicate is OnDuplicate.MERGE, flat=part.flat
    )
    reasons = [(positions[indexes], error) for indexes, error in refused]
    if not given.num_columns:
        return [], [*reasons, (positions[is_kept], BadRequest(f"The row has no value for table {table.name}"))]
    rows = _Rows(given, positions, part.flat)
    if refused:
        return _split(rows.take(np.flatnonzero(is_kept))) if is_kept.any() else [], reasons
    return _split(rows), []


def _split(rows: _Rows) -> list[_Rows]:
    """Split rows into blocks of limited size. Raises BodyTooLarge if values that rows share make them too large."""
    if rows.flat is not None and _is_one_block(rows.batch, rows.flat):
        return [rows]
    sizes = np.maximum(measure_rows(rows.batch), 1)
    if sizes.sum() > limits.INGEST_EXPANDED_BYTES_MAX:
        raise BodyTooLarge(f"The rows take more than {limits.INGEST_EXPANDED_BYTES_MAX:,} bytes. Send smaller batches.")
    weights = np.maximum(sizes, limits.INGEST_BLOCK_BYTES // limits.INGEST_BLOCK_ROWS)
    numbers = (np.cumsum(weights) - weights) // limits.INGEST_BLOCK_BYTES
    bounds = [0, *(np.flatnonzero(np.diff(numbers)) + 1).tolist(), len(sizes)]
    return [_Rows(rows.batch[start:end], rows.positions[start:end], rows.flat) for start, end in pairwise(bounds)]


def _is_one_block(rows: pa.RecordBatch, flat: FlatRows) -> bool:
    return rows.num_rows <= limits.INGEST_BLOCK_ROWS and bound_bytes(rows, flat) <= limits.INGEST_BLOCK_BYTES


# --- statements ------------------------------------------------------------------------------------------------------


async def _insert(
    session: Session,
    target: TargetTable,
    table: TableDefinition,
    rows: _Rows,
    on_duplicate: OnDuplicate,
    outcome: Outcome,
    ids: pa.StringArray | None,
) -> np.ndarray:
    """Insert the rows that are new. Return the indexes of those that were skipped because their key exists."""
    rows = _rename_taken(target.find() or table, rows, outcome.warnings)
    for _ in range(limits.DYNAMIC_ROUNDS_MAX):
        insert = _describe_insert(table, rows, on_duplicate)
        failed, skipped = await _execute(session, target, insert, rows.batch, rows.flat, outcome, ids)
        is_lost = len(failed) == 1 and type(failed[0][0]) is errors.VersionConflict
        if not is_lost or len(failed[0][1]) < rows.batch.num_rows:
            break
        if (renamed := _rename_taken(target.find() or table, rows, outcome.warnings)) is rows:
            break
        rows = renamed
    for error, indexes in failed:
        _refuse(outcome, rows.positions[indexes], error)
    outcome.written += rows.batch.num_rows - len(skipped) - sum(len(indexes) for _, indexes in failed)
    return skipped


def _rename_taken(table: TableDefinition, rows: _Rows, warnings: list[str]) -> _Rows:
    """Return the rows with other names for the planned columns that another writer has taken, if there are any."""
    if not list_planned_keys():
        return rows
    names, found = rows.batch.schema.names, dict[str, None]()
    if not (renamed := rename_taken(table, names, found)):
        return rows
    warnings += [warning for warning in found if warning not in warnings]
    return _Rows(rows.batch.rename_columns([renamed.get(name, name) for name in names]), rows.positions, rows.flat)


def _describe_insert(table: TableDefinition, rows: _Rows, on_duplicate: OnDuplicate) -> Insert:
    """Return the statement that inserts those of the rows that are new."""
    defaulted = frozenset[str]()
    if on_duplicate is OnDuplicate.MERGE:
        defaulted = frozenset(column.name for column in table.columns if column.default_sql is not None)
    skips = bool(table.primary_key) and on_duplicate is not OnDuplicate.FAIL
    return Insert(table.name, tuple(rows.batch.schema.names), skips, defaulted)


def _may_merge_at_once(rows: pa.RecordBatch, table: TableDefinition) -> bool:
    """Return True if the rows need no new column, and writing their values again would change nothing.

    A generated column may note the time of each write.
    """
    if not table.primary_key or any(column.generated_sql for column in table.columns):
        return False
    names = rows.schema.names
    return not list_fixed_columns(table).issuperset(names) and all(_has_only_texts(rows, table, name) for name in names)


async def _merge(
    session: Session, target: TargetTable, rows: _Rows, outcome: Outcome, *, skips_unchanged: bool = False
) -> None:
    """Set the values of the rows in the stored rows that have their keys.

    For a user who may only insert, the stored values stay, and only NULLs are filled.
    """
    name, table = target.name, target.find()
    if table is None:
        raise errors.RelationUnknown(f"Relation '{name}' unknown")
    rows = _rename_taken(table, rows, outcome.warnings)
    names, fixed = rows.batch.schema.names, list_fixed_columns(table)
    assigned = tuple(column for column in names if column not in fixed and table.column(column))
    outcome.written += len(rows.positions)
    if not assigned:
        return
    overwrites = may_overwrite(session, name)
    replaced = frozenset(column for column in assigned if overwrites and _has_only_texts(rows.batch, table, column))
    insert = Insert(name, tuple(names), Merge(table.primary_key, assigned, replaced, overwrites, skips_unchanged))
    pending, retries_left = [rows], limits.INGEST_MERGE_RETRIES_MAX
    while pending:
        rows = pending.pop()
        batch, groups = await trio.to_thread.run_sync(
            partial(_combine_equal_keys, rows.batch, fixed, overwrites=overwrites)
        )
        sizes = np.bincount(groups)
        is_retried: np.ndarray = np.zeros(len(groups), bool)
        for error, indexes in (await _execute(session, target, insert, batch, None, outcome))[0]:
            is_failed = np.isin(groups, indexes)
            if retries_left > 0 and is_fault_of_rows(error):
                # Only one of the rows that were combined may be wrong, so they are tried again in two halves.
                is_retried |= is_failed & (sizes[groups] > 1)
            positions = rows.positions[is_failed & ~is_retried]
            outcome.written -= len(positions)
            if overwrites or not is_fault_of_rows(error):
                _refuse(outcome, positions, error)
            else:  # The message may quote stored values.
                _refuse(outcome, positions, type(error)(f"The row cannot be merged with the stored row of {name}"))
        if is_retried.any():
            retries_left -= 2
            pending += reversed(await trio.to_thread.run_sync(_halve_groups, rows, groups, is_retried))


def _has_only_texts(batch: pa.RecordBatch, table: TableDefinition, name: str) -> bool:
    """Return True if a text column gets a string in every row. Other values, such as JSON, may turn into NULL."""
    array, column = batch.column(name), table.column(name)
    texts = array.dictionary if pa.types.is_dictionary(array.type) else array
    is_text = column is not None and column.type == TEXT and pa.types.is_string(texts.type)
    return is_text and not array.null_count and not texts.null_count


def _halve_groups(rows: _Rows, groups: np.ndarray, is_chosen: np.ndarray) -> list[_Rows]:
    """Return the earlier half of the rows of each chosen group, and then the later half."""
    order, sizes = np.argsort(groups, kind="stable"), np.bincount(groups)
    ranks = np.argsort(order) - (np.cumsum(sizes) - sizes)[groups]
    is_early = ranks < sizes[groups] // 2
    return [rows.take(np.flatnonzero(is_chosen & is_half)) for is_half in (is_early, ~is_early)]


async def _execute(
    session: Session,
    target: TargetTable,
    insert: Insert,
    batch: pa.RecordBatch,
    flat: FlatRows | None,
    outcome: Outcome,
    ids: pa.StringArray | None = None,
) -> tuple[list[tuple[CrateError, np.ndarray]], np.ndarray]:
    """Execute an INSERT for a batch. Return each error with the indexes of its rows, and the skipped rows' indexes."""
    try:
        compiled = await target.compile(insert)
        result: BatchResult | None = None
        if flat is not None and (rows := list_rows(compiled.plan, batch, flat)) is not None:
            (result,) = await session.insert_rows([(compiled, rows, ids)])
        if result is None:
            result = await session.insert_batch(compiled, batch, flat, ids=ids)
    except CrateError as error:
        return [(error, np.arange(batch.num_rows))], np.arange(0)
    outcome.warnings += [warning for warning in result.warnings if warning not in outcome.warnings]
    if not result.errors and not result.skipped:
        return [], np.arange(0)
    return await trio.to_thread.run_sync(_group_results, result.errors, result.skipped)


def _group_results(
    failed: dict[int, CrateError], skipped: Collection[int]
) -> tuple[list[tuple[CrateError, np.ndarray]], np.ndarray]:
    """Return errors with the indexes of their rows, and the sorted indexes of the skipped rows.

    Only the first errors keep their messages, which a reply shows. Each later one stands for all of its class.
    """
    groups: dict[object, tuple[CrateError, list[int]]] = {}
    for rank, row in enumerate(sorted(failed)):
        key = row if rank < limits.INGEST_ERRORS_MAX else (type(failed[row]), failed[row].obstacle)
        groups.setdefault(key, (failed[row], []))[1].append(row)
    return [(error, np.array(rows)) for error, rows in groups.values()], np.array(sorted(skipped), dtype=np.int64)


def list_fixed_columns(table: TableDefinition) -> set[str]:
    """Return the names of the columns that decide a row's primary key, directly or through a generated column."""
    fixed = {name if table.column(name) else split_path(name)[0] for name in table.primary_key}
    sources = [column.generated_sql for column in table.columns if column.name in fixed and column.generated_sql]
    return fixed | {column.name for column in table.columns if any(may_reference(sql, column.name) for sql in sources)}


def _combine_equal_keys(
    batch: pa.RecordBatch, fixed: Collection[str], *, overwrites: bool
) -> tuple[pa.RecordBatch, np.ndarray]:
    """Combine the rows that agree in the ``fixed`` columns into one, with the last value of each other column.

    Without ``overwrites``, it has the first value. Also return the index in the result of each row. The write path
    would need a round for each repetition of a key.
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
