"""Executes UPDATE and DELETE: finds the rows, then changes or deletes the current version of each.

The *search* is the query for the WHERE clause. It returns each row's ``_id``, ``_seq_no`` and ``_primary_term``.
The write is conditional on the row's version, and the statement decides again if that has changed (``recheck``). If
``DELETE … WHERE n = 1`` finds a row that another writer has since set to 2, the row is read again, no longer matches,
and stays.

Bulk requests that address rows by key and assign constants run in a single pass. Other updates by key run in groups
(``batched_changes``), and the rest one item at a time.

A node that finds many rows writes them itself, and its loss fails the statement. Resuming its part would need a
replicated record of its rows. Generating ids that keep rows on their node would make a table as uneven as the query
that fills it. A DELETE that kept the positions from its scan would save about an eighth of its time, and would still
need the lookup by id after each merge or concurrent write.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import (
    CrateError,
    DocumentMissing,
    StaleRouting,
    ViewLost,
)
from cratepy.execution.batches import batch_of_rows
from cratepy.execution.column_values import evaluate_constants, to_storage_array
from cratepy.execution.inline_work import compute_inline_or_in_thread
from cratepy.execution.results import UNKNOWN_ROWS, BulkItem, Result
from cratepy.execution.scan.table_counts import TableCounts
from cratepy.execution.slow_constants import compute_slow_constants
from cratepy.execution.writes.batched_changes import BatchedChanges, explain_later_writes
from cratepy.execution.writes.bulk_rows import bulk_values
from cratepy.execution.writes.followed_rows import FollowedRows, keep_rows
from cratepy.execution.writes.found_rows import (
    FoundRows,
    returning_rows_from_reread,
    returning_rows_from_search,
)
from cratepy.execution.writes.inserts import execute_one_by_one
from cratepy.execution.writes.lock_order import receive_in_lock_order
from cratepy.execution.writes.progress import RunWriteQuery, WriteProgress
from cratepy.execution.writes.query_batches import regroup_for_writing
from cratepy.execution.writes.replaced_tables import submit_for_table
from cratepy.execution.writes.returning import result_of_answer
from cratepy.execution.writes.routing.pending import try_single_row_write
from cratepy.execution.writes.routing.shard_batches import RowWrites
from cratepy.execution.writes.row_moves import PendingMoves
from cratepy.execution.writes.rows.assignments import is_constant, is_raw_target
from cratepy.execution.writes.rows.column_changes import has_widened
from cratepy.execution.writes.rows.key_change import find_single_key
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.program import update_changes
from cratepy.execution.writes.rows.row_expressions import try_returning
from cratepy.execution.writes.schema_evolution import definition_of
from cratepy.execution.writes.services import WriteServices
from cratepy.execution.writes.single_changes import SingleRowChanges, is_by_one_key
from cratepy.execution.writes.unique_conflicts import list_changed_keys
from cratepy.execution.writes.updater import Candidates, Decision, ReadRows, UpdateOutcome, Updater, make_conflict_error
from cratepy.model.catalog.row_placement import can_routing_value_change
from cratepy.model.catalog.schema import SYSTEM_COLUMN_IDS, TableDefinition
from cratepy.model.catalog.subcolumns import Subcolumn
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.commands import DropPartitions
from cratepy.model.cluster.partitions import (
    NO_SHARD,
    find_resize_successor,
    list_partition_shard_keys,
    shard_key_of_id,
    shard_key_of_row,
    tables_with_shards,
)
from cratepy.model.cluster.routing import decode_document_id, key_text, shards_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.derived import derive
from cratepy.model.plan.hidden_values import hide_values, hiding_values
from cratepy.model.plan.plans import DeletePlan, QueryPlan, StatementContext, UpdatePlan, key_read
from cratepy.model.plan.relations import Item, RowCount, Scan
from cratepy.plan_analysis.partition_pruning import whole_partitions
from cratepy.resources import bulk
from cratepy.runtime.tasks import run_in_thread
from cratepy.storage.rows.ids import IdArray, ids_at
from cratepy.storage.segment.shredding import shred
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import is_undetermined
from cratepy.types.value_sizes import has_variable_size


class UpdateDeleteExecutor:
    """Executes UPDATE and DELETE statements, singly and in bulk."""

    def __init__(
        self,
        services: WriteServices,
        updater: Updater,
        singles: SingleRowChanges,
        counts: TableCounts,
        run_query: RunWriteQuery,
    ) -> None:
        self._services = services
        self._cluster = services.cluster
        self._updater = updater
        self._singles = singles
        self._batched = BatchedChanges(services)
        self._counts = counts
        self._run_query = run_query

    # --- statements --------------------------------------------------------------------------------------------------

    async def change(self, plan: UpdatePlan | DeletePlan, context: StatementContext) -> Result:
        """Execute an UPDATE or DELETE, and return the number of changed rows or the rows of RETURNING.

        If a row fails, its error is raised, and the rows already changed stay changed.
        """
        reader = plan.table, self._cluster.state, context.user
        with hiding_values(*reader), WriteProgress(self._services, plan) as progress:
            await compute_slow_constants(plan.find, context)
            if (answer := await try_single_row_write(lambda: self._singles.begin(plan, context))) is not None:
                return result_of_answer(plan.returning, answer)
            if isinstance(plan, UpdatePlan):
                layout = self._services.layout_of(plan)
                if has_widened(plan.table_columns, layout):  # An earlier item of a batch can cause that.
                    raise StaleRouting("A column has been widened since the statement was compiled")
                if (sent := await self._singles.update(plan, layout, context)) is not None:
                    progress.written, progress.pieces = sent.written, sent.pieces
                    return await progress.make_result(context)
            elif plan.drops_partitions:
                return await self._drop_partitions(plan, context)
            before = self._cluster.state
            if isinstance(plan, UpdatePlan) and plan.moves_rows:
                progress.moves = PendingMoves(returns_old_ids=plan.returns_old_ids)
            if derive(plan, find_single_key) is None and not plan.expects_version:  # A moved row has another key.
                progress.followed = self.follow_rows(plan.table_uuid, context)
            if key_read(plan.find) is not None:
                await self._write_keys(plan, context, progress)
            else:
                async with aclosing(await self._search(plan.find, context, progress)) as rows:
                    await self.write_rows(plan, rows, context, progress)
                    await progress.wait_for_writers(rows)
            await self.finish_moves(plan, context, progress)
        progress.errors = [hide_values(error, *reader) for error in progress.errors]
        if progress.written or progress.errors or not self._lost_version_to_resize(plan, before):
            return await progress.finish(context)
        return await self.change(plan, context)

    def follow_rows(self, table_uuid: str, context: StatementContext) -> FollowedRows | None:
        """Return a record for the found rows of a statement, or None if nobody can have moved one of them."""
        if (transactions := self._services.reader.transactions) is None:
            return None
        return FollowedRows(transactions.moves, self._cluster, table_uuid, context)

    async def finish_moves(
        self, plan: UpdatePlan | DeletePlan, context: StatementContext, progress: WriteProgress
    ) -> None:
        """Change the found rows that others have moved meanwhile, and insert those that this statement moves."""
        followed = progress.followed
        try:
            while followed is not None and not progress.errors and (ids := await followed.list_new_ids()):
                sizer = _make_sizer(plan)
                async with aclosing(await self._search(plan.find, context)) as rows:
                    while not progress.errors and (batch := await rows.receive()) is not None:
                        if (kept := await run_in_thread(keep_rows, batch, ids)).num_rows:
                            found = FoundRows.from_batch(kept, plan.find.columns)
                            await self._write_until_decided(plan, found, context, progress, sizer)
            if progress.moves is not None and not progress.errors:
                await self._updater.mover.finish(progress.moves, context)
        except CrateError as error:
            progress.errors.append(error)

    async def count_matches(self, plan: UpdatePlan, context: StatementContext) -> int:
        """Return the number of rows that an UPDATE would change."""
        with hiding_values(plan.table, self._cluster.state, context.user):
            async with aclosing(await self._search(plan.find, context)) as rows:
                while await rows.receive() is not None:
                    pass
        return rows.rowcount

    async def write_rows(
        self, plan: UpdatePlan | DeletePlan, rows: Result, context: StatementContext, progress: WriteProgress
    ) -> None:
        """Change the rows that a search returns, until there is an error. Any node can do this."""
        sizer = _make_sizer(plan)
        async with aclosing(self._group_found_rows(plan, rows, context, progress)) as batches:
            while not progress.errors and (batch := await anext(batches, None)) is not None:
                start = 0
                while start < batch.num_rows and not progress.errors:
                    part = batch.slice(start, sizer.rows) if start or sizer.rows < batch.num_rows else batch
                    found, start = FoundRows.from_batch(part, plan.find.columns), start + part.num_rows
                    await self._write_until_decided(plan, found, context, progress, sizer)

    def _group_found_rows(
        self, plan: UpdatePlan | DeletePlan, rows: Result, context: StatementContext, progress: WriteProgress
    ) -> AsyncGenerator[pa.RecordBatch]:
        """Return the rows of a search in the batches in which they are written."""

        async def find_shards(batch: pa.RecordBatch) -> list[int]:
            definition = definition_of(self._cluster, plan.table_uuid, plan.table)
            return await self.find_shards(definition, FoundRows.from_batch(batch, plan.find.columns))

        if context.transaction_id:
            return _receive_all(partial(receive_in_lock_order, rows, find_shards))
        if progress.hand_over is not None:
            return _receive_all(rows.receive)  # Rows can be handed over only from the batch that was received last.
        return regroup_for_writing(rows)

    async def _write_keys(
        self, plan: UpdatePlan | DeletePlan, context: StatementContext, progress: WriteProgress
    ) -> None:
        """Do what :meth:`write_rows` does for the rows of a list of keys, without a batch unless it must be sorted."""
        rows, sizer = await self._services.key_reads.read_for_update(plan.find, context), _make_sizer(plan)
        if context.transaction_id and len(rows) > 1:  # They have to be sorted before they are locked.
            found_rows = Result(columns=plan.find.columns, batches=[batch_of_rows(rows, plan.find.columns)])
            await self.write_rows(plan, found_rows, context, progress)
            return
        start = 0
        while start < len(rows) and not progress.errors:
            found = FoundRows.from_tuples(rows[start : start + sizer.rows], plan.find.columns)
            start += len(found.ids)
            await self._write_until_decided(plan, found, context, progress, sizer)

    async def _write_until_decided(
        self,
        plan: UpdatePlan | DeletePlan,
        found: FoundRows,
        context: StatementContext,
        progress: WriteProgress,
        sizer: bulk.BatchSizer,
    ) -> None:
        """Write the found rows, and search again for those whose subqueries or joins another writer has outdated."""
        parts, query = [found], plan.recheck.query
        with self._services.reserver.count_lost_rounds(plan.table_uuid) as lost:
            for round_number in range(limits.WRITE_CONFLICT_ROUNDS_MAX):
                ids: list[str] = []
                for part in parts:
                    candidates = await self._candidates(plan, part)
                    if isinstance(plan, UpdatePlan):
                        outcome = await self._update_found(plan, candidates, context, progress, sizer)
                    else:
                        outcome = await self._delete_found(plan, part, candidates, context)
                    pieces = [
                        piece.keep_columns_of(plan.returning, candidates.take_joined(piece.positions))
                        for piece in outcome.pieces
                    ]
                    if progress.followed is not None:
                        progress.followed.record(part.ids, outcome.written)
                    progress.add_batch(
                        read=len(part.ids), written=len(outcome.written), pieces=pieces, errors=outcome.errors
                    )
                    if outcome.errors:
                        return
                    ids += ids_at(part.ids, sorted(outcome.undecided))
                if ids and progress.hand_over is not None:
                    await progress.hand_over(ids)
                if not ids or query is None:
                    return
                await lost.record(ids)
                try:
                    keeps_views = bool(context.transaction_id) and round_number == 0
                    parts = await self._search_again(query, context, ids, keeps_views=keeps_views)
                except CrateError as error:
                    progress.errors.append(error)
                    return
        progress.errors.append(make_conflict_error(limits.WRITE_CONFLICT_ROUNDS_MAX))

    async def _search_again(
        self, query: QueryPlan, context: StatementContext, ids: list[str], *, keeps_views: bool
    ) -> list[FoundRows]:
        """Run the query of a recheck. With ``keeps_views``, it sees all other rows as the first search did.

        If it then has to scan for these rows, it finds their old versions once more, which costs another round.
        """
        bound = msgspec.structs.replace(context, parameters=(*context.parameters, ids), rechecks_in_views=keeps_views)
        parts = []
        try:
            async with aclosing(await self._search(query, bound)) as rows:
                while (batch := await rows.receive()) is not None:
                    parts.append(FoundRows.from_batch(batch, query.columns))
        except ViewLost:
            if not keeps_views:
                raise
            return await self._search_again(query, context, ids, keeps_views=False)
        return parts

    async def _update_found(
        self,
        plan: UpdatePlan,
        candidates: Candidates,
        context: StatementContext,
        progress: WriteProgress,
        sizer: bulk.BatchSizer,
    ) -> UpdateOutcome:
        # A later failure has to report the rows that were changed before it, which only the updater does.
        if len(candidates.ids) == 1 and candidates.seen and not (progress.read or candidates.computed):
            layout = self._services.layout_of(plan)
            begin = partial(self._singles.begin_found, plan, layout, candidates.ids[0], candidates.seen[0], context)
            if await try_single_row_write(begin):
                return UpdateOutcome(written={0})
        return await self._updater.update(
            candidates,
            update_changes(plan),
            context,
            wants_rows=bool(plan.returning),
            sizer=sizer,
            merge_wait=progress.merge_wait,
            scope="all",
            moves=progress.moves,
        )

    async def _delete_found(
        self, plan: DeletePlan, found: FoundRows, candidates: Candidates, context: StatementContext
    ) -> UpdateOutcome:
        if plan.returning:
            columns = found.columns | {SYSTEM_COLUMN_IDS["_id"]: IdArray.of(found.ids).array}
            if errors := await compute_inline_or_in_thread(
                context, try_returning, self._services.engine, plan.returning, columns, len(found.ids), context
            ):
                return UpdateOutcome(errors=errors)
        # A delete by key removes whichever row has the key now. A search or RETURNING refers to the version seen.
        read = key_read(plan.find)
        is_by_key = read is not None and read.filter is None and not (plan.returning or plan.expects_version)
        is_by_key = is_by_key and not context.transaction_id  # Its rows may be inserted again while it waits.
        outcome = await self._delete(candidates, context, is_by_key=is_by_key, returning=plan.returning)
        if plan.returning and outcome.written:
            again = {position for piece in outcome.pieces for position in piece.positions}
            # Looking the table up again could fail, and the statement would then forget the rows that it has deleted.
            layout = self._services.layouts.of(candidates.definition)
            as_found = returning_rows_from_search(found, sorted(outcome.written - again), layout, candidates.computed)
            outcome.pieces.insert(0, as_found)
        return outcome

    def _lost_version_to_resize(self, plan: UpdatePlan | DeletePlan, before: ClusterState) -> bool:
        """Return True if a statement that expects a ``_seq_no`` may have missed its row only because of a concurrent
        resize.

        A resize gives rows new sequence numbers.
        """
        state = self._cluster.state
        if not plan.expects_version or state is before:
            return False
        entries = tables_with_shards(before, before.current_uuid(plan.table_uuid))
        return any(uuid in before.tables and find_resize_successor(state, uuid) is not None for uuid in entries)

    async def _drop_partitions(self, plan: DeletePlan, context: StatementContext) -> Result:
        """Execute a DELETE by dropping the whole partitions that its WHERE matches.

        The rows are counted only if WHERE has subqueries, so that a plain DELETE also removes unreadable partitions.
        Raises OperationOnInaccessibleRelation if a partition has a table block.
        """
        last = plan.find.phases[-1].relation
        if isinstance(last, Scan):
            found = whole_partitions(self._cluster.state, last, context)
            rowcount = UNKNOWN_ROWS
        else:
            uuids = await self._run_query(plan.find, context)  # This refreshes the table first.
            found = [uuid for batch in await uuids.receive_all() for uuid in batch.column(0).to_pylist()]
            table = RowCount(table_uuid=plan.table_uuid, table=plan.table, columns=())
            rowcount = await self._counts.count(table, found)
        state = self._cluster.state
        for uuid in found:
            if uuid not in state.tables:
                raise StaleRouting("A partition has been replaced or dropped since the statement was compiled")
            check_blocks(state.tables[uuid].definition, "DROP")
        if found:
            command = DropPartitions(table_uuid=plan.table_uuid, partitions=tuple(found))
            await submit_for_table(self._cluster, command, plan.table_uuid)
        return Result(rowcount=rowcount)

    async def _delete(
        self, candidates: Candidates, context: StatementContext, *, is_by_key: bool, returning: tuple[Item, ...] = ()
    ) -> UpdateOutcome:
        """Delete the candidate rows, rechecking the WHERE for any that changed since the search saw them.

        With ``is_by_key``, rows are deleted whatever their version. If the statement expects a version, a changed row
        is left alone. Rows that were re-read and then deleted are added to the outcome's ``pieces`` for RETURNING.
        Rows that keep changing fail with VersionConflict. If this raises, no row was deleted.
        """
        outcome = UpdateOutcome()
        pending = list(range(len(candidates.ids)))
        ids, shards = candidates.ids, np.asarray(candidates.shards, dtype=np.int64)
        expected = None if is_by_key else candidates.seen
        newer: ReadRows | None = None

        async def recheck(found: ReadRows) -> Decision:
            return await compute_inline_or_in_thread(context, self._updater.recheck, candidates, found, context)

        rounds = self._services.reserver.count_lost_rounds(candidates.definition.uuid)
        with outcome.keep_partial_result(len(ids)), rounds as lost:
            for _ in range(limits.WRITE_CONFLICT_ROUNDS_MAX):
                writes = RowWrites(
                    definition=candidates.definition,
                    kind="delete",
                    ids=ids,
                    shards=shards,
                    rows=None,
                    expected=expected,
                )
                report = await self._services.router.write(writes)
                done = outcome.record_write(report, pending)
                refused = {pending[row]: reason for row, reason in report.refused.items()}
                outcome.missing.update(position for position, reason in refused.items() if reason == "missing")
                conflicts = sorted(refused.keys() - outcome.missing)
                if newer is not None and done:
                    outcome.pieces.append(returning_rows_from_reread(newer.take(done), candidates.ids))
                if not conflicts or candidates.is_pinned:
                    return outcome
                await lost.record(list(ids_at(candidates.ids, conflicts)))
                latest = await self._updater.read_rows(candidates, conflicts, must_be_durable=False)
                newer = (await self._updater.decide_durably(candidates, conflicts, latest, outcome, recheck)).rows
                pending = newer.positions
                if returning:
                    columns = newer.columns | newer.list_system_columns(candidates.ids, returning)
                    columns |= candidates.take_joined(pending)
                    if errors := await compute_inline_or_in_thread(
                        context, try_returning, self._services.engine, returning, columns, len(pending), context
                    ):
                        outcome.errors.update({pending[row]: error for row, error in errors.items()})
                        return outcome
                if not pending:
                    return outcome
                ids, expected = ids_at(candidates.ids, pending), newer.versions
                shards = np.take(candidates.shards, pending)
            raise make_conflict_error(limits.WRITE_CONFLICT_ROUNDS_MAX)
        return outcome

    # --- finding -----------------------------------------------------------------------------------------------------

    async def _search(
        self, find: QueryPlan, context: StatementContext, progress: WriteProgress | None = None
    ) -> Result:
        """Start a search. Only with ``progress`` may other nodes write the rows that they find."""
        if key_read(find) is not None:
            rows = await self._services.key_reads.read_for_update(find, context)
            return Result(columns=find.columns, batches=[batch_of_rows(rows, find.columns)] if rows else [])
        return await self._run_query(find, context, progress)

    async def _candidates(self, plan: UpdatePlan | DeletePlan, found: FoundRows) -> Candidates:
        """Combine found rows with their shards and the recheck condition, as input for the optimistic loop."""
        definition = definition_of(self._cluster, plan.table_uuid, plan.table)
        # The oid of a column that was added since the statement was compiled may be the id of a subquery's result.
        planned = plan.table_columns or definition.columns
        needs_results = isinstance(plan, UpdatePlan) or plan.returning
        results = found.subquery_columns(plan.find.columns, planned) if needs_results else {}
        return Candidates(
            definition=definition,
            ids=found.ids,
            shards=await self.find_shards(definition, found),
            seen=found.seen,
            recheck=plan.recheck,
            searched=found.columns,
            is_pinned=plan.expects_version,
            computed=results,
        )

    async def find_shards(self, definition: TableDefinition, found: FoundRows) -> list[int]:
        """Return the shard of each found row.

        It is derived from the id, the first component of a composite id or the routing column, or else found by asking
        all shards.
        """
        layout, may_be_elsewhere = self._services.layouts.of(definition), can_routing_value_change(definition)
        if layout.partitioned_by:
            shards = self._find_partitioned_shards(layout, found)
            return await self._probe_shards(definition, found.ids, shards) if may_be_elsewhere else shards
        if layout.routing is None or definition.shards == 1:
            return shards_of(found.ids.array if isinstance(found.ids, IdArray) else found.ids, definition).tolist()
        if (position := layout.clustered_position) is not None:
            return shards_of([decode_document_id(key, definition)[position] for key in found.ids], definition).tolist()
        if layout.routing in found.columns and not may_be_elsewhere:
            return shards_of(_list_routing_values(found, layout), definition).tolist()
        return await self._probe_shards(definition, found.ids, [0] * len(found.ids))

    def _find_partitioned_shards(self, layout: TableLayout, found: FoundRows) -> list[int]:
        """Return the shard key of each found row of a partitioned table.

        It is derived from the primary key, which includes the partition values, or else from columns that the search
        returned.
        """
        definition, state = layout.definition, self._cluster.state
        if layout.key:
            return [shard_key_of_id(state, definition, row_id) for row_id in found.ids]
        texts = [_column_texts(found, layout, part.oid, part.subcolumn) for part in layout.partitioned_by]
        return [
            shard_key_of_row(state, definition, values, routing)
            for values, routing in zip(zip(*texts, strict=True), _list_routing_values(found, layout), strict=True)
        ]

    async def _probe_shards(self, definition: TableDefinition, ids: Sequence[str], guesses: list[int]) -> list[int]:
        """Find the shard of each id by reading it from all shards of the table or partition that its guess is in.

        This is needed for a table that has no primary key and routes by a column, so that the id does not determine the
        shard. A row that no longer exists keeps its guess, where it will be reported missing.
        """
        state = self._cluster.state
        candidates = {
            guess: []
            if definition.partitioned_by and guess == NO_SHARD
            else list_partition_shard_keys(state, definition, guess)
            for guess in set(guesses)
        }
        probes = [(row, shard) for row, guess in enumerate(guesses) for shard in candidates[guess]]
        found = await self._services.reader.read(
            definition, list(ids_at(ids, [row for row, _ in probes])), [shard for _, shard in probes], ("_seq_no",)
        )
        holders = {row: shard for (row, shard), stored in zip(probes, found, strict=True) if stored is not None}
        return [holders.get(row, guess) for row, guess in enumerate(guesses)]

    # --- bulk --------------------------------------------------------------------------------------------------------

    async def change_bulk(
        self,
        plan: UpdatePlan | DeletePlan,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        *,
        stops_at_error: bool,
    ) -> list[BulkItem]:
        """Execute a statement for each parameter row. A key that matches nothing gives DocumentMissing.

        With ``stops_at_error``, rows after the first other error are not changed, and their items are meaningless or
        omitted.
        """
        if context.transaction_id:
            # Clients sort their keys to avoid deadlocks, so the rows are locked in that order. No item syncs.
            return await execute_one_by_one(self.change, plan, context, parameter_rows, stops_at_error=True)
        if not is_by_one_key(plan) or (isinstance(plan, UpdatePlan) and not self._sets_only_constants(plan)):
            run: Callable[..., Awaitable[list[BulkItem]]] = execute_one_by_one
            if isinstance(plan, UpdatePlan):
                run = self._batched.update
            items = await run(self.change, plan, context, parameter_rows, stops_at_error=stops_at_error)
            return _mark_missing_keys(plan, items, context, parameter_rows)
        # A key that contains NULL matches nothing, and gets an id that no row has.
        list_keys = self._services.key_reads.keys_of_rows
        ids, shards = await compute_inline_or_in_thread(context, list_keys, plan.find, context, parameter_rows)
        layout = self._services.layout_of(plan)
        candidates = Candidates(definition=layout.definition, ids=ids, shards=shards)
        if isinstance(plan, DeletePlan):
            return _to_bulk_items(ids, await self._delete(candidates, context, is_by_key=True), stops_at_error)
        values = [item.expression for item in plan.assignments]
        are_raw = [is_raw_target(item.name, layout) for item in plan.assignments]
        assigned, errors = bulk_values(values, are_raw, parameter_rows, self._services.engine, context)
        if errors and not stops_at_error:
            raise errors[min(errors)]
        outcome = await self._updater.update(
            candidates, update_changes(plan), context, assigned=assigned, refused=errors, stops_at_error=stops_at_error
        )
        return _to_bulk_items(ids, outcome, stops_at_error)

    def _sets_only_constants(self, plan: UpdatePlan) -> bool:
        """Return True if the items of a bulk UPDATE do not depend on each other, so that one pass can write them."""
        values = [item.expression for item in plan.assignments]
        are_constants = all(is_constant(value) and not is_undetermined(value.type) for value in values)
        # An item may take a unique key that an earlier one has freed, so those items have to keep their order.
        return are_constants and not list_changed_keys(update_changes(plan), self._services.layout_of(plan))


async def _receive_all(receive: Callable[[], Awaitable[pa.RecordBatch | None]]) -> AsyncGenerator[pa.RecordBatch]:
    while (batch := await receive()) is not None:
        yield batch


def _make_sizer(plan: UpdatePlan | DeletePlan) -> bulk.BatchSizer:
    return bulk.BatchSizer(limits.WRITE_BATCH_ROWS, starts_short=derive(plan, _may_grow_rows))


def _may_grow_rows(plan: UpdatePlan | DeletePlan) -> bool:
    # Stored rows and constants are measured in time, but computed values only when a whole round has them.
    values = [item.expression for item in plan.assignments] if isinstance(plan, UpdatePlan) else []
    return any(has_variable_size(value.type) for value in values if not is_constant(value))


def _to_bulk_items(ids: list[str], outcome: UpdateOutcome, stops_at_error: bool) -> list[BulkItem]:
    """Convert the outcome of a bulk write by key to one item per id. An id that was not found gives DocumentMissing."""
    items = []
    for position, row_id in enumerate(ids):
        if position in outcome.written:
            items.append(BulkItem(1))
        elif position in outcome.errors:
            items.append(BulkItem(0, outcome.errors[position]))
        else:
            items.append(BulkItem(0, DocumentMissing(f"[{row_id}]: document missing")))
    if stops_at_error and outcome.errors:
        first = min(outcome.errors)
        items[first] = explain_later_writes(outcome.errors[first], items[first + 1 :])
    return items


def _mark_missing_keys(
    plan: UpdatePlan | DeletePlan,
    items: list[BulkItem],
    context: StatementContext,
    parameter_rows: Sequence[Sequence[Any]],
) -> list[BulkItem]:
    """Turn the bulk items that addressed a missing row by key into DocumentMissing errors, as CrateDB does.

    A search that finds nothing is not an error.
    """
    read = key_read(plan.find)
    if read is None or plan.expects_version or read.filter is not None or not read.keys:
        return items
    marked = []
    for item, parameters in zip(items, parameter_rows, strict=False):  # fewer items if it stopped at an error
        if item.error is None and item.rowcount == 0:
            keys = evaluate_constants([part for key in read.keys for part in key], context.with_parameters(parameters))
            item = replace(item, error=DocumentMissing(f"[{', '.join(map(str, keys))}]: document missing"))
        marked.append(item)
    return marked


def _list_routing_values(found: FoundRows, layout: TableLayout) -> Sequence[str]:
    if layout.routing is None:
        return found.ids
    given = _column_texts(found, layout, layout.routing, layout.routing_leaf)
    return [row_id if text is None else text for text, row_id in zip(given, found.ids, strict=True)]


def _column_texts(found: FoundRows, layout: TableLayout, oid: int, leaf: Subcolumn | None) -> list[str | None]:
    """Return the key strings of a column that the search returned, or of its sub-column ``leaf``."""
    array, data_type = found.columns[oid], layout.by_oid[oid].type
    if leaf is not None:
        array, data_type = shred(to_storage_array(array, data_type), [leaf])[0], leaf.type
    return [None if value is None else key_text(value, data_type) for value in from_arrow(array, data_type)]
