"""Writes a few rows of an INSERT as tuples, on the event loop, without the fixed cost of Arrow columns and a thread.

VALUES lists, bulk requests and the rows of agents all come here. Every row is completed before one is written, and if
one is invalid or needs a new column or partition, nothing is done and the caller writes a block, which also words the
errors. The rows of all requests in a turn of the event loop share one write and one sync of each translog
(:mod:`cratepy.shards.primary.durability`).

The rows of a shard that is on another node or has replicas become one batch with one request id, and the batches of
all statements of a request share their messages. Rows that a local shard does not take at once, or whose partition has
been dropped, are written as a block afterwards.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import field, replace
from typing import Any

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError, DuplicateKey, OutcomeUnknown, PartitionUnknown, ShardFailed
from cratepy.execution.writes.block_writer import BlockOutcome, BlockWriter
from cratepy.execution.writes.routing.first_writer import may_be_dropped_by_another
from cratepy.execution.writes.routing.router import WriteReport
from cratepy.execution.writes.routing.shard_batches import RowWrites, ShardBatch
from cratepy.execution.writes.rows.identity import TakeIds, set_ids, share_partition
from cratepy.execution.writes.rows.program import RowInsert, compile_row_insert, insert_program
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.execution.writes.services import WriteServices
from cratepy.execution.writes.single_changes import MUST_WAIT, NEEDS_COLUMNS
from cratepy.execution.writes.unique_conflicts import DUPLICATE_KEY_MESSAGE
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.partitions import resolve_shard_key
from cratepy.model.plan.derived import derive
from cratepy.model.plan.plans import InsertPlan, StatementContext
from cratepy.model.settings.access_paths import Declined
from cratepy.storage.operations import ConflictRule, FailureScope
from cratepy.storage.rows.tuple_rows import TupleRows, tuples_to_batch
from cratepy.storage.shard import Shard
from cratepy.support.records import dataclass


@dataclass(slots=True)
class StartedRows:
    """The complete rows of one statement, and how far each has got. The lists of integers hold indexes of rows."""

    plan: InsertPlan
    context: StatementContext
    insert: RowInsert
    rows: TupleRows
    #: True if the caller has given the ids, in place of generated ones.
    has_given_ids: bool
    failure_scope: FailureScope
    #: The local primaries without replicas that have decided some rows, each with the translog position to wait for.
    positions: list[tuple[Shard, int]] = field(default_factory=list)
    #: The rows that they have decided, and those of them whose key exists.
    decided: list[int] = field(default_factory=list)
    duplicates: list[int] = field(default_factory=list)
    #: The rows for all other primaries, until they have their outcomes.
    batches: list[ShardBatch] = field(default_factory=list)
    errors: dict[int, CrateError] = field(default_factory=dict)
    unwritten: list[int] = field(default_factory=list)

    @property
    def is_only_unsynced(self) -> bool:
        """True if all rows are written as soon as :attr:`positions` are durable."""
        return not (self.duplicates or self.batches or self.errors or self.unwritten)


class FewRowsWriter:
    """Completes and writes the few rows of INSERT statements. Use it only on the event loop."""

    def __init__(self, services: WriteServices, blocks: BlockWriter) -> None:
        self._services = services
        self._cluster = services.cluster
        self._blocks = blocks

    def find_program(self, plan: InsertPlan) -> RowInsert | None:
        """Return the plan's program for the current version of its table, or None if it needs the columnar path."""
        return derive(plan, compile_row_insert, self._services.layout_of(plan))

    def start(
        self,
        plan: InsertPlan,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        ids: list[str] | None = None,
    ) -> StartedRows | Declined | None:
        """Complete the plan's rows for each row of parameters, and write those that need no message.

        Return None if they are not few. Unless this returns StartedRows, nothing was written. ``ids`` take the place
        of generated ones, and a row whose id exists is skipped.
        """
        count = len(parameter_rows) * len(plan.rows or ())
        if not 0 < count <= limits.FEW_ROWS_MAX or count * len(plan.targets) > limits.FEW_ROWS_VALUES_MAX:
            return None
        if (insert := self.find_program(plan)) is None:
            return NEEDS_COLUMNS
        take_ids: TakeIds = self._blocks.row_ids(insert.layout, context) if ids is None else lambda _: ids
        rows = insert.build_rows(context, parameter_rows, take_ids)
        if rows is None or (shards := self._group_by_shard(insert, rows)) is None:
            return NEEDS_COLUMNS
        if plan.conflict is not None and plan.conflict.refuses_repeats and len(set(rows.ids)) < len(rows):
            return NEEDS_COLUMNS
        state = self._cluster.state
        if may_be_dropped_by_another(state, insert.layout.definition.uuid):
            return MUST_WAIT
        scope: FailureScope = "all" if len(parameter_rows) == 1 else "row"
        # The shard takes all rows or none, and then the block finds out what a conflict means.
        rule = ConflictRule(scope="all") if insert.layout.unique_keys else None
        if rule is not None and scope == "all" and len(shards) > 1:
            return NEEDS_COLUMNS
        started = StartedRows(plan, context, insert, rows, ids is not None, scope)
        for definition, shard, indexes in shards:
            copy, term = self._services.router.local_primary(state, definition, shard)
            if copy is None or copy.global_checkpoint is not None or context.transaction_id:
                started.batches.append(_make_shard_batch(rows, definition, shard, indexes, rule))
            else:
                self._write_locally(started, copy, term, indexes)
        return started

    def _group_by_shard(
        self, insert: RowInsert, rows: TupleRows
    ) -> list[tuple[TableDefinition, int, list[int]]] | None:
        """Return each shard's definition, number and rows, or None if a partition is missing or blocked."""
        state, table = self._cluster.state, insert.layout.definition
        shards: dict[int, tuple[TableDefinition, int, list[int]]] = {}
        try:
            for index in range(len(rows)):
                if (shard_key := insert.shard_key_of(state, *rows.at(index))) not in shards:
                    definition, shard = resolve_shard_key(state, table, shard_key)
                    check_blocks(definition, "INSERT")
                    if not index and definition.shards == 1 and share_partition(insert.layout, rows):
                        return [(definition, shard, list(range(len(rows))))]
                    shards[shard_key] = definition, shard, []
                shards[shard_key][-1].append(index)
        except CrateError:
            return None
        return list(shards.values())

    def _write_locally(self, started: StartedRows, copy: Shard, primary_term: int, indexes: list[int]) -> None:
        """Write some rows to a primary on this node that has no replicas."""
        rows = started.rows if len(indexes) == len(started.rows) else started.rows.take(indexes)
        are_new = self._services.primary.insert_rows_nowait(copy, rows, primary_term=primary_term)
        if are_new is None:
            started.unwritten += indexes
            return
        started.positions.append((copy, copy.position))
        started.decided += indexes
        if not all(are_new):
            started.duplicates += [index for index, is_new in zip(indexes, are_new, strict=True) if not is_new]

    async def wait_together(self, statements: Sequence[StartedRows]) -> None:
        """Send the batches of several statements in shared messages, and wait once for all local translogs.

        `finish` reports a failure for the rows that it concerns.
        """
        if len(self._cluster.state.nodes) > 1:
            await self._write_batches(statements)
        try:
            await self._services.primary.wait_durable(
                [position for started in statements for position in started.positions]
            )
        except OutcomeUnknown:
            return
        for started in statements:
            started.positions.clear()

    async def _write_batches(self, statements: Sequence[StartedRows]) -> None:
        """Write the batches of some statements durably, and record the outcomes of their rows."""
        # The local translogs are synced while the messages travel.
        positions = [position for started in statements for position in started.positions]
        self._services.primary.when_all_durable(positions, lambda _failure: None)
        running = []
        for started in statements:
            try:
                running.append((started, await self._services.router.start(started.batches)))
            except CrateError as error:
                started.errors.update((row, error) for batch in started.batches for row in batch.positions or ())
                started.batches.clear()
        await self._services.router.finish([batches for _, batches in running], waits_for_group=True)
        for started, batches in running:
            self._record_report(started, batches.report)
            started.batches.clear()

    def _record_report(self, started: StartedRows, report: WriteReport) -> None:
        """Sort the rows that their shards have not written. Those of a dropped partition will create it again."""
        for row, reason in report.refused.items():
            is_decided = reason == "duplicate" and not started.insert.layout.unique_keys
            (started.duplicates if is_decided else started.unwritten).append(row)
        for batch in started.batches if report.errors else ():
            definition = batch.writes.definition
            is_dropped = definition.partition is not None and self._cluster.state.current(definition.uuid) is None
            for row in batch.positions or ():
                error = report.errors.get(row)
                if isinstance(error, PartitionUnknown) or (is_dropped and isinstance(error, ShardFailed)):
                    started.unwritten.append(row)
                elif error is not None:
                    started.errors[row] = error

    async def finish(self, started: StartedRows) -> BlockOutcome:
        """Wait until the rows are durable, write those that are left, and return the outcome of each."""
        if started.batches:
            await self._write_batches([started])
        outcome = BlockOutcome(len(started.rows), started.insert.layout, started.errors)
        duplicates, unwritten = started.duplicates, started.unwritten
        if started.positions:
            try:
                await self._services.primary.wait_durable(started.positions)
            except OutcomeUnknown as error:
                outcome.errors.update(dict.fromkeys(started.decided, error))
                duplicates = [row for row in duplicates if row not in outcome.errors]
        if started.insert.updates_duplicates:
            unwritten += duplicates
        elif started.insert.skips_duplicates or started.has_given_ids:
            outcome.skipped.update(duplicates)
        else:
            outcome.errors.update({index: DuplicateKey(DUPLICATE_KEY_MESSAGE) for index in duplicates})
        if unwritten:
            await self._write_as_block(started, sorted(unwritten), outcome)
        return outcome

    async def _write_as_block(self, started: StartedRows, indexes: list[int], outcome: BlockOutcome) -> None:
        """Write some of the complete rows on the columnar path, which waits and retries, and add to the outcome."""
        layout, rows = started.insert.layout, started.rows.take(indexes)
        batch = tuples_to_batch(layout.schema, rows.values)
        block = RowBlock(layout, len(indexes), dict(zip(layout.by_oid, batch.columns, strict=True)))
        block.paths = started.context
        set_ids(block, lambda _: list(rows.ids))
        ids = pa.array(rows.ids, pa.string()) if started.has_given_ids else None
        program = replace(insert_program(started.plan, scope=started.failure_scope), ids=ids)
        try:
            rest = await self._blocks.write(program, block, started.context)
        except CrateError as error:  # The caller has to learn that the other rows were written.
            outcome.errors.update(dict.fromkeys(indexes, error))
        else:
            outcome.errors.update({indexes[row]: error for row, error in rest.errors.items()})
            outcome.skipped.update(indexes[row] for row in rest.skipped)


def _make_shard_batch(
    rows: TupleRows, definition: TableDefinition, shard: int, indexes: list[int], rule: ConflictRule | None
) -> ShardBatch:
    """Return the batch of one shard's rows. Several rows need Arrow, because one record must hold a request's rows."""
    taken = rows.take(indexes)
    values = taken.at(0)[1] if len(taken) == 1 else tuples_to_batch(taken.schema, taken.values)
    writes = RowWrites(definition=definition, kind="insert", ids=taken.ids, shards=(shard,), rows=values, rule=rule)
    return ShardBatch(shard, indexes, writes)
