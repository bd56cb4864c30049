"""Executes INSERT. Each form has its own policy for rows that fail:
- VALUES: every row is validated before any is written. Rows rejected at write time (duplicate keys) cause an error that
  says how many rows were written. CrateDB drops them silently. In a table with unique indexes, none is written.
- A query: the statement stops at the first error, which says how many rows were written. CrateDB drops the rows.
- A bulk request: an unconvertible value or a NULL key fails the request before anything is written. Any other error
  affects only its own item.
- A batch of pipelined statements: each error belongs to its item, and the items after the first failure are not run
  (:mod:`cratepy.execution.writes.in_order`).

An INSERT … VALUES first tries ``insert_nowait``, which writes a few rows as Python tuples. If that declines, the rows
are converted and validated as a *block* of Arrow columns. Start at ``InsertExecutor.insert`` and ``insert_bulk``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Any

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import CrateError, DuplicateKey, Fault, SequenceExhausted, StaleRouting
from cratepy.execution.batches import batch_bytes
from cratepy.execution.inline_work import compute_inline_or_in_thread
from cratepy.execution.results import BulkItem, Result
from cratepy.execution.rows.unnested_arrays import BATCH_ROWS, NEEDS_CONVERSION, UnnestedArrays, as_unnested_arrays
from cratepy.execution.writes.block_writer import (
    BlockOutcome,
    BlockWriter,
    ReadColumns,
    first_error,
)
from cratepy.execution.writes.bulk_rows import bulk_columns, cast_elements
from cratepy.execution.writes.bulk_upserts import bind_update_parameters, can_update_fail, has_update_parameters
from cratepy.execution.writes.combining import FinishBulk, InsertCombiner, can_combine, may_join
from cratepy.execution.writes.few_rows import FewRowsWriter, StartedRows
from cratepy.execution.writes.in_order import BATCH_RERUNS_MAX, find_wrongly_skipped, skip_rows_after_failure
from cratepy.execution.writes.progress import RunWriteQuery, WriteProgress, add_row_count, mention_written
from cratepy.execution.writes.query_batches import regroup_for_writing
from cratepy.execution.writes.refused_rows import has_refusing_partition
from cratepy.execution.writes.repeated_rows import MetRows
from cratepy.execution.writes.returning import returning_result
from cratepy.execution.writes.routing.pending import InDoubt, PendingWrite, try_single_row_write
from cratepy.execution.writes.rows.column_changes import restart_if_widened
from cratepy.execution.writes.rows.inferred_types import raw_targets, target_values
from cratepy.execution.writes.rows.known_objects import KnownObjects
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.object_cache import ObjectCache
from cratepy.execution.writes.rows.program import WriteProgram, insert_program
from cratepy.execution.writes.rows.row_block import RowBlock, TargetValues
from cratepy.execution.writes.services import WriteServices
from cratepy.execution.writes.single_changes import MUST_WAIT, NEEDS_COLUMNS, SingleRowChanges, count_unless_refused
from cratepy.execution.writes.unique_conflicts import DUPLICATE_KEY_MESSAGE, may_upsert_change_keys
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Cast, Expression, Literal
from cratepy.model.plan.parameter_columns import ParameterColumns
from cratepy.model.plan.plans import InsertPlan, QueryPlan, StatementContext
from cratepy.model.settings.access_paths import AccessPath, Declined, run_path, run_path_async
from cratepy.resources.batch_gate import BatchGate
from cratepy.runtime.future import Future
from cratepy.storage.rows.ids import ids_at


class InsertExecutor:
    """Executes INSERT statements, singly and in bulk."""

    def __init__(
        self,
        services: WriteServices,
        blocks: BlockWriter,
        few_rows: FewRowsWriter,
        changes: SingleRowChanges,
        objects: ObjectCache,
        run_query: RunWriteQuery,
    ) -> None:
        self._services = services
        self._cluster = services.cluster
        self._blocks = blocks
        self._few_rows = few_rows
        self._changes = changes
        self._objects = objects
        self._run_query = run_query
        self._combiner = InsertCombiner()

    async def insert(self, plan: InsertPlan, context: StatementContext) -> Result:
        """Execute an INSERT, and return the number of rows written or the rows of RETURNING."""
        written = await try_single_row_write(lambda: self.insert_nowait(plan, context))
        if isinstance(written, int):
            return Result(rowcount=written)
        with WriteProgress(self._services, plan) as progress:
            if plan.conflict is not None and plan.conflict.refuses_repeats:
                progress.met = MetRows()
            if plan.query is None:
                await self._insert_values(plan, context, progress)
            else:
                await self._insert_query(plan, plan.query, context, progress)
        return await progress.finish(context, count=progress.read if plan.query is None else None)

    def insert_nowait(self, plan: InsertPlan, context: StatementContext) -> PendingWrite | None:
        """Start an INSERT of a few rows without waiting. Return None if nothing was done and `insert` must be used.

        Raises CrateError, or StaleRouting if nothing was written.
        """
        if plan.rows is None:
            return None
        begin = self._begin_row if len(plan.rows) == 1 else self._begin_rows
        return run_path(AccessPath.SINGLE_WRITES, context, begin, plan, context)

    def _begin_row(self, plan: InsertPlan, context: StatementContext) -> PendingWrite | Declined:
        if (insert := self._few_rows.find_program(plan)) is None:
            return NEEDS_COLUMNS
        layout = insert.layout
        if (rows := insert.build_rows(context, (context.parameters,), self._blocks.row_ids(layout, context))) is None:
            return NEEDS_COLUMNS
        row = rows.at(0)
        if insert.updates_duplicates:
            return self._changes.begin_change(plan, layout, *row, context)
        outcome_of = count_unless_refused if insert.skips_duplicates else _duplicate_is_error
        shard_key = insert.shard_key_of(self._cluster.state, *row)
        return (
            self._services.router.write_row_nowait(layout.definition, shard_key, "insert", *row, outcome_of)
            or MUST_WAIT
        )

    def _begin_rows(self, plan: InsertPlan, context: StatementContext) -> PendingWrite | Declined | None:
        started = self._few_rows.start(plan, context, (context.parameters,))
        if not isinstance(started, StartedRows):
            return started
        pending: PendingWrite = Future()

        async def finish() -> int | CrateError | None:
            outcome = await self._few_rows.finish(started)
            if not outcome.errors:
                return outcome.written
            error = first_error(outcome.errors)
            if error.fault is Fault.REPLACED_TABLE and not outcome.written:
                return None
            return add_row_count(error, written=outcome.written, count=outcome.count)

        def on_durable(failure: BaseException | None) -> None:
            pending.complete(len(started.rows) if failure is None else InDoubt(finish))

        if started.is_only_unsynced:
            self._services.primary.when_all_durable(started.positions, on_durable)
        else:
            pending.complete(InDoubt(finish))
        return pending

    async def _insert_values(self, plan: InsertPlan, context: StatementContext, progress: WriteProgress) -> None:
        """Execute INSERT … VALUES. If a row is invalid, write nothing and raise its error.

        A failed write, such as a duplicate key, does not undo rows that were written, and the error counts them.
        """
        layout, may_send = self._services.layout_of(plan), plan.conflict is not None
        if may_send and (writes := self._changes.build_tuple(plan, layout, context)) is not None:
            if sent := await self._changes.send(plan, layout, writes, context):
                progress.written = sent.written
                return
            may_send = False
        evaluate = partial(_evaluate_values_list, plan, self._services.layout_of(plan), context)
        columns, count = await (
            trio.to_thread.run_sync(evaluate) if plan.computed else compute_inline_or_in_thread(context, evaluate)
        )
        program = insert_program(plan, scope="all")
        # Parameters come as the client sent them.
        block, started = await self._blocks.build_and_start_write(
            program, lambda _: columns, count, context, is_raw=plan.rows is not None or bool(plan.computed)
        )
        if invalid := block.invalid:
            restart_if_widened(first_error(invalid), plan.table_columns, block.layout)
            raise first_error(invalid)
        if may_send and started is None and (sent := await self._changes.upsert(plan, block, context)):
            progress.written, progress.pieces = sent.written, sent.pieces
            return
        outcome = await self._blocks.write(program, block, context, wants_rows=bool(plan.returning), started=started)
        _add_outcome(progress, block, outcome)

    # --- INSERT … SELECT ---------------------------------------------------------------------------------------------

    async def _insert_query(
        self, plan: InsertPlan, query: QueryPlan, context: StatementContext, progress: WriteProgress
    ) -> None:
        """Execute INSERT … SELECT, writing batches of the query while later ones are computed.

        An error stops further batches, but rows already written remain. A query that only unnests arrays
        into a single batch is not run; the arrays' elements are written directly.
        """

        async def write_elements(arrays: UnnestedArrays) -> bool | Declined | None:
            if not 0 < (count := max(arrays.lengths(context))) <= BATCH_ROWS:
                return None  # There is no row, or more than one batch, so the query has to run.
            read = partial(self._read_unnested, plan, arrays, context)
            try:
                await self._write_batch(plan, read, count, context, progress)
            except _NeedsQuery:
                return NEEDS_CONVERSION
            return True

        is_plain = len(query.phases) == 1 and not query.subplans
        arrays = as_unnested_arrays(query.phases[0].relation, allows_casts=True) if is_plain else None
        if arrays is None or not await run_path_async(AccessPath.UNNESTED_ARRAYS, context, write_elements, arrays):
            async with aclosing(await self._run_query(query, context, progress)) as rows:
                await self.write_rows(plan, rows, context, progress)
                await progress.wait_for_writers(rows)

    async def write_rows(
        self, plan: InsertPlan, rows: Result, context: StatementContext, progress: WriteProgress
    ) -> None:
        """Insert the rows that a query returns, until there is an error. Any node can do this."""
        in_order = plan.conflict is not None or bool(plan.returning)
        gate = BatchGate(1 if in_order else limits.WRITE_BATCHES_IN_FLIGHT_MAX)

        async def write(batch: pa.RecordBatch, size_bytes: int) -> None:
            try:
                await self._write_batch(plan, lambda _: batch.columns, batch.num_rows, context, progress)
            finally:
                gate.release(size_bytes)

        with gate:
            async with trio.open_nursery() as nursery, aclosing(regroup_for_writing(rows)) as combined:
                async for batch in combined:
                    await gate.acquire(size_bytes := batch_bytes(batch))
                    if not progress.errors:
                        await progress.merge_wait.wait(is_in_transaction=bool(context.transaction_id))
                    if progress.errors:  # An earlier batch can also fail during the wait.
                        break
                    progress.merge_wait.record(size_bytes)
                    nursery.start_soon(write, batch, size_bytes)

    async def _write_batch(
        self, plan: InsertPlan, read: ReadColumns, count: int, context: StatementContext, progress: WriteProgress
    ) -> None:
        """Insert one batch of a query unless it has an invalid row, and add its outcome to the progress."""
        program = insert_program(plan, scope="all")
        progress.unfinished += 1
        try:
            block, started = await self._blocks.build_and_start_write(program, read, count, context, is_raw=False)
            if invalid := block.invalid:
                progress.errors.append(first_error(invalid))
                return
            outcome = await self._blocks.write(
                program, block, context, wants_rows=bool(plan.returning), started=started
            )
        except CrateError as error:
            progress.errors.append(error)
        except trio.Cancelled:
            progress.unfinished += 1  # Its outcome will never be known.
            raise
        else:
            _add_outcome(progress, block, outcome)
        finally:
            progress.unfinished -= 1

    def _read_unnested(
        self, plan: InsertPlan, arrays: UnnestedArrays, context: StatementContext, _block: RowBlock
    ) -> Sequence[TargetValues]:
        """Return the elements of unnested arrays as target columns, or raise `_NeedsQuery`.

        Runs on the thread that completes the rows.
        """
        layout = self._services.layout_of(plan)

        def cast(index: int, values: list[Any], expression: Cast) -> TargetValues | None:
            return cast_elements(values, expression, plan.targets[index], layout, self._services.engine, context)

        columns = arrays.arrays(context, at_rest=True, cast=cast)
        if columns is None:
            raise _NeedsQuery
        return columns

    # --- bulk --------------------------------------------------------------------------------------------------------

    async def insert_bulk(
        self,
        plan: InsertPlan,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        *,
        stops_at_error: bool = False,
    ) -> list[BulkItem]:
        """Execute an INSERT for all parameter rows, and return one item per row, in order.

        INSERT … VALUES is written in one pass, and INSERT … SELECT once per row. With ``stops_at_error``, the items
        after the first error are meaningless or omitted. Without it, an unconvertible value or a NULL primary key in a
        one-pass write raises an error before anything is written.
        """
        items = await self._write_bulk(plan, context, parameter_rows, stops_at_error)
        for reruns in range(BATCH_RERUNS_MAX + 1):
            if (first := find_wrongly_skipped(items)) is None:
                break
            done, rest = items[:first], parameter_rows[first:]
            try:
                if reruns < BATCH_RERUNS_MAX:
                    items = done + await self._write_bulk(plan, context, rest, stops_at_error)
                else:
                    items = done + await execute_one_by_one(self.insert, plan, context, rest, stops_at_error=True)
            except StaleRouting as stale:
                raise StaleInBulk(str(stale), done + (stale.items if isinstance(stale, StaleInBulk) else [])) from stale
            except CrateError as error:
                items = [*done, BulkItem(0, error)]
        return items

    async def _write_bulk(
        self, plan: InsertPlan, context: StatementContext, parameter_rows: Sequence[Sequence[Any]], stops_at_error: bool
    ) -> list[BulkItem]:
        """Do the work of ``insert_bulk``, but skip the items after an expected failure even if that does not happen."""
        has_query = plan.query is not None or (plan.conflict is not None and plan.conflict.query is not None)
        # Only the write finds that a partition refuses an item, and by then the later ones have been sent too.
        may_be_refused = plan.returning and has_refusing_partition(
            self._cluster.state, self._services.layout_of(plan).definition.uuid
        )
        if (
            has_query
            or plan.computed
            or may_be_refused
            or _needs_turns(plan, self._services.layout_of(plan), stops_at_error)
        ):
            return await execute_one_by_one(self.insert, plan, context, parameter_rows, stops_at_error=stops_at_error)
        if plan.returning and stops_at_error:
            return await self._insert_returning(plan, context, parameter_rows)
        layout = self._services.layout_of(plan)
        if len(parameter_rows) == 1:
            single = context.with_parameters(parameter_rows[0])
            try:
                written = await try_single_row_write(lambda: self.insert_nowait(plan, single))
            except CrateError as error:
                return [BulkItem(0, error)]
            if isinstance(written, int):
                return [BulkItem(written)]
        elif (items := await self._insert_few(plan, context, parameter_rows, stops_at_error)) is not None:
            return items
        program: WriteProgram | None = insert_program(plan)
        if has_update_parameters(plan):
            bind = partial(bind_update_parameters, plan, layout, parameter_rows, self._services.engine, context)
            program = await trio.to_thread.run_sync(bind)
        if program is None:
            return await execute_one_by_one(self.insert, plan, context, parameter_rows, stops_at_error=stops_at_error)
        if stops_at_error:
            program = replace(program, failure_scope="rest")
        build = partial(self._build_bulk, plan, program, context, stops_at_error)
        if isinstance(parameter_rows, ParameterColumns) and not stops_at_error:
            if may_join(parameter_rows, context, is_combinable=derive(plan, can_combine, layout)):
                return await self._combiner.insert(plan, context, parameter_rows, build)
        finish = await build(parameter_rows)
        return await finish()

    async def _insert_returning(
        self, plan: InsertPlan, context: StatementContext, parameter_rows: Sequence[Sequence[Any]]
    ) -> list[BulkItem]:
        """Write a pipelined batch that ``can_return_together`` accepts, and give each item its row of RETURNING."""
        program = insert_program(plan, scope="rest")
        read = partial(self._read_bulk, plan, context, parameter_rows, True)
        try:
            block, _ = await self._blocks.build_and_start_write(
                program, read, len(parameter_rows), context, is_raw=True, starts_write=False
            )
        except SequenceExhausted:  # It may have values for the first items.
            return await execute_one_by_one(self.insert, plan, context, parameter_rows, stops_at_error=True)
        refuses_duplicates = plan.conflict is None and bool(block.layout.key)
        is_key_drawn = any(name in plan.primary_key and name not in plan.targets for name, _ in plan.numbered)
        with self._services.reserver.open() as reservation:
            if refuses_duplicates and not is_key_drawn and (count := min(block.errors, default=block.count)):
                # Another batch must not take one of the keys between their lookup and the write.
                ids = ids_at(block.ids, range(count))
                await reservation.reserve(plan.table_uuid, ids, duration_s=limits.RESERVATION_S)
            await skip_rows_after_failure(
                block, self._services.reader, rows_per_statement=1, refuses_duplicates=refuses_duplicates
            )
            outcome = await self._blocks.write(program, block, context, wants_rows=True)
        items = _list_bulk_items(outcome, 1)
        if not outcome.written:
            return items
        result = await trio.to_thread.run_sync(
            returning_result, plan.returning, outcome.pieces, self._services.engine, context
        )
        rows = pa.concat_batches(await result.receive_all())
        for index, position in enumerate(sorted(at for piece in outcome.pieces for at in piece.positions)):
            items[position] = replace(items[position], batches=(rows.slice(index, 1),))
        return _report_later_writes(items)

    async def _insert_few(
        self, plan: InsertPlan, context: StatementContext, parameter_rows: Sequence[Sequence[Any]], stops_at_error: bool
    ) -> list[BulkItem] | None:
        """Write a small bulk INSERT … VALUES as tuples. Return None if nothing was written and it needs a block."""
        if plan.rows is None or (plan.conflict is not None and plan.conflict.assignments):
            return None
        layout = self._services.layout_of(plan)
        if stops_at_error and (layout.unique_keys or (plan.conflict is None and layout.key)):
            return None  # The rows after a duplicate key must not be written.
        if isinstance(parameter_rows, ParameterColumns) and not _has_few_values(parameter_rows):
            return None
        started = run_path(AccessPath.SINGLE_WRITES, context, self._few_rows.start, plan, context, parameter_rows)
        return None if started is None else _list_bulk_items(await self._few_rows.finish(started), len(plan.rows))

    async def _build_bulk(
        self,
        plan: InsertPlan,
        program: WriteProgram,
        context: StatementContext,
        stops_at_error: bool,
        parameter_rows: Sequence[Sequence[Any]],
    ) -> FinishBulk:
        """Build the rows of a bulk INSERT … VALUES, and return the function that finishes the write.

        Nothing was written if this raises CrateError. The rows may already be in the translogs when it returns.
        """
        width = len(plan.columns_data[0]) if plan.columns_data is not None else len(plan.rows or ())
        count = width * len(parameter_rows)
        read = partial(self._read_bulk, plan, context, parameter_rows, stops_at_error)
        refuses_duplicates = plan.conflict is None and bool(self._services.layout_of(plan).key)
        may_fail_update = program.conflict is not None and can_update_fail(
            program.conflict, self._services.layout_of(plan)
        )
        # A completed row can fail only if its key exists, so keys are checked before any row is written.
        only_if_new = stops_at_error and (refuses_duplicates or may_fail_update)
        block, started = await self._blocks.build_and_start_write(
            program, read, count, context, is_raw=True, only_if_new=only_if_new
        )
        if width > 1:
            _fail_whole_items(block, width)
        if stops_at_error and started is None:
            failing_update = await self._blocks.rehearse_upserts(program, block, context) if may_fail_update else None
            await skip_rows_after_failure(
                block,
                self._services.reader,
                rows_per_statement=width,
                refuses_duplicates=refuses_duplicates,
                failing_update=failing_update,
            )
        for row in () if stops_at_error else sorted(block.errors):
            if block.errors[row].fault is Fault.NULL_KEY:
                raise block.errors[row]

        async def finish() -> list[BulkItem]:
            outcome = await self._blocks.write(program, block, context, started=started)
            items = _list_bulk_items(outcome, width)
            return _report_later_writes(items) if stops_at_error and outcome.errors else items

        return finish

    def _read_bulk(
        self,
        plan: InsertPlan,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        keeps_errors: bool,
        block: RowBlock,
    ) -> list[TargetValues]:
        """Return the target columns of a bulk INSERT.

        An unconvertible value raises an error or, with ``keeps_errors``, is added to the block's errors.
        """
        layout, refused = self._services.layout_of(plan), block.errors
        columns, errors = bulk_columns(
            plan, layout, parameter_rows, self._services.engine, context, refused, self._objects
        )
        if errors and not keeps_errors:
            raise first_error(errors)
        refused.update(errors)
        return columns


def _add_outcome(progress: WriteProgress, block: RowBlock, outcome: BlockOutcome) -> None:
    progress.add_batch(read=block.count, written=outcome.written, pieces=outcome.pieces, errors=outcome.errors)
    if progress.met is not None and not outcome.errors:
        progress.met.add(block.ids, outcome.conflicting, outcome.skipped)


def _needs_turns(plan: InsertPlan, layout: TableLayout, stops_at_error: bool) -> bool:
    """Return True if the items of a bulk INSERT would have other results in one write than in turn."""
    if plan.conflict is not None and plan.conflict.refuses_repeats:
        return True
    if not layout.unique_keys:
        return False
    program = insert_program(plan)
    if len(plan.rows or ()) != 1 or may_upsert_change_keys(program, layout):
        return True
    # A rehearsal finds the rows to update only by their primary keys.
    is_by_index = plan.conflict is not None and not plan.conflict.handles_primary_key
    return stops_at_error and is_by_index and program.conflict is not None and can_update_fail(program.conflict, layout)


class _NeedsQuery(Exception):
    """Raised when array elements cannot be written directly, so that the query must compute them or
    report the error.
    """


def _duplicate_is_error(is_refused: bool) -> int | CrateError:
    """Return the result of a single-row INSERT: DuplicateKey if the shard rejected it, and otherwise a count of 1."""
    return DuplicateKey(DUPLICATE_KEY_MESSAGE) if is_refused else 1


def _evaluate_values_list(
    plan: InsertPlan, layout: TableLayout, context: StatementContext
) -> tuple[list[TargetValues], int]:
    """Evaluate a VALUES list, and return its target columns and its number of rows."""
    if plan.columns_data is not None:
        return _add_computed(plan, plan.columns_data, layout, context), len(plan.columns_data[0])
    assert plan.rows is not None
    width = len(plan.targets)
    expressions = [expression for row in plan.rows for expression in row]
    raw = raw_targets(plan, layout)
    known_objects = layout.find_known_objects(context)
    for index, name in enumerate(plan.targets):
        if name not in raw and (known := known_objects.get(name)) is not None:
            expressions[index::width] = [
                _skip_object_cast(expression, known, context) for expression in expressions[index::width]
            ]
    values = target_values(expressions, [name in raw for name in plan.targets] * len(plan.rows), context)
    return [values[i::width] for i in range(width)], len(plan.rows)


def _add_computed(
    plan: InsertPlan, known: Sequence[list[Any]], layout: TableLayout, context: StatementContext
) -> list[TargetValues]:
    """Return the known columns of an INSERT with the values of its expressions. The plan is not changed."""
    changed = {target: list(known[target]) for target in {computed.target for computed in plan.computed}}
    raw = raw_targets(plan, layout) if changed else ()
    for computed in plan.computed:
        values = target_values(
            computed.expressions, [plan.targets[computed.target] in raw] * len(computed.rows), context
        )
        for row, value in zip(computed.rows, values, strict=True):
            changed[computed.target][row] = value
    return [changed.get(target, values) for target, values in enumerate(known)]


def _skip_object_cast(expression: Expression, known: KnownObjects, context: StatementContext) -> Expression:
    """Replace the cast of an object parameter by the value to store, if ``known`` recognizes the object."""
    parameter = known.parameter_of(expression)
    if parameter is None or parameter is expression:
        return expression
    try:
        return Literal(known.convert(context.parameters[parameter.index]), expression.type)
    except ValueError:
        return expression


def _fail_whole_items(block: RowBlock, width: int) -> None:
    """Give the error of an invalid row to all ``width`` rows of its item, as a single INSERT writes none of them."""
    first_errors = {row // width: error for row, error in sorted(block.invalid.items(), reverse=True)}
    for item, error in first_errors.items():
        for row in range(item * width, (item + 1) * width):
            block.errors.setdefault(row, error)


def _has_few_values(rows: ParameterColumns) -> bool:
    """Return True if the rows are few and small enough to become Python values on the event loop."""
    return (
        len(rows) <= limits.FEW_ROWS_MAX and rows.source_bytes <= limits.WRITE_INLINE_BYTES and not rows.has_many_texts
    )


def _list_bulk_items(outcome: BlockOutcome, width: int) -> list[BulkItem]:
    """Return an item for each ``width`` consecutive rows."""
    # Repeat one object, which `run_length_encode` exploits.
    items = [BulkItem(width)] * (outcome.count // width)
    for index in {row // width for row in (*outcome.errors, *outcome.skipped)}:
        items[index] = _to_bulk_item(outcome, range(index * width, (index + 1) * width))
    return items


def _report_later_writes(items: list[BulkItem]) -> list[BulkItem]:
    """Make the first error say so if later items were written, which the client would otherwise take for skipped."""
    for index, item in enumerate(items):
        if item.error is not None:
            if written := sum(later.rowcount > 0 for later in items[index + 1 :]):
                remark = f"{written} later statements of the batch were applied"
                items[index] = BulkItem(0, mention_written(item.error, remark))
            break
    return items


def _to_bulk_item(outcome: BlockOutcome, rows: range) -> BulkItem:
    """Return the bulk item for a range of rows: their first error, or the number written."""
    for row in rows:
        error = outcome.errors.get(row)
        if error is not None:
            return BulkItem(0, error)
    return BulkItem(sum(1 for row in rows if row not in outcome.skipped))


class StaleInBulk(StaleRouting):
    """StaleRouting in a bulk request, which needs a new plan for its remaining rows.

    ``items`` are done and must not be repeated.
    """

    def __init__(self, message: str, items: list[BulkItem]) -> None:
        super().__init__(message)
        self.items = items


async def execute_one_by_one(
    execute: Callable[[Any, StatementContext], Awaitable[Result]],
    plan: Any,
    context: StatementContext,
    parameter_rows: Sequence[Sequence[Any]],
    *,
    stops_at_error: bool = False,
    done: Sequence[BulkItem] = (),
) -> list[BulkItem]:
    """Execute a bulk request as one statement per parameter row, in order, and return an item for each.

    With ``stops_at_error``, stop after the first item that fails. ``done`` has the request's earlier items.
    """
    items: list[BulkItem] = []
    for parameters in parameter_rows:
        try:
            result = await execute(plan, context.with_parameters(parameters))
        except StaleRouting as stale:
            if not done and not items:
                raise
            raise StaleInBulk(str(stale), [*done, *items]) from stale
        except CrateError as error:
            items.append(BulkItem(0, error))
            if stops_at_error:
                break
        else:
            items.append(BulkItem(max(result.rowcount, 0), batches=tuple(await result.receive_all())))
    return items
