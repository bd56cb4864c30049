"""Writes blocks of new rows: completes them, sends them to their shards, handles duplicate keys, and reports each row's
outcome.

All forms of INSERT, bulk requests and COPY FROM use this module. They differ only in where the rows come from and in
how they treat a failed row.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import field, replace
from functools import partial
from operator import countOf

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import (
    ColumnValidation,
    CrateError,
    DuplicateKey,
    OutcomeUnknown,
    PartitionUnknown,
    ShardFailed,
    StaleRouting,
    VersionConflict,
)
from cratepy.execution.sequences import Sequences
from cratepy.execution.writes.destinations import check_destinations
from cratepy.execution.writes.new_partitions import assign_shards
from cratepy.execution.writes.planned_keys import rename_taken
from cratepy.execution.writes.refused_rows import find_refused_inserts, has_refusing_partition, raise_passing_refusal
from cratepy.execution.writes.returning import WrittenRows
from cratepy.execution.writes.routing.router import StartedWrite, WriteReport
from cratepy.execution.writes.routing.shard_batches import RowWrites, take_rows
from cratepy.execution.writes.rows.coercion import coerce_column
from cratepy.execution.writes.rows.id_pools import IdPools, RoutedIds, RowTurns
from cratepy.execution.writes.rows.identity import TakeIds, assign_partition_shards
from cratepy.execution.writes.rows.layout import TableLayout, make_layout
from cratepy.execution.writes.rows.program import WriteProgram
from cratepy.execution.writes.rows.row_block import RowBlock, TargetValues
from cratepy.execution.writes.rows.steps import SequenceValuesNeeded, add_sequence_values
from cratepy.execution.writes.schema_evolution import definition_of, preview_change
from cratepy.execution.writes.services import WriteServices
from cratepy.execution.writes.unique_conflicts import (
    DUPLICATE_KEY_MESSAGE,
    describe_primary_key,
    make_insert_rule,
    make_key_error,
)
from cratepy.execution.writes.updater import Candidates, Updater, fail_rows
from cratepy.model.catalog.schema import NEW_COLUMN_IDS, Keys
from cratepy.model.catalog.table_blocks import check_insert_need_not_wait
from cratepy.model.cluster.partitions import partitions_of, resolve_shard_key
from cratepy.model.cluster.routing import IdGenerator
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import PRIMARY_KEY, StatementContext
from cratepy.model.plan.transactions import LockMode
from cratepy.model.settings.access_paths import AccessPath, Declined, run_path, take_path
from cratepy.resources.scheduler import TableThreads
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_stoppable
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.operations import KeyRefusal
from cratepy.storage.rows.ids import IdArray, ids_at
from cratepy.support.records import dataclass
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import DataType

#: Produces the target columns of a block on the thread that completes its rows, adding unreadable rows to its errors.
#: It is called again if the schema has to change first. If it sets the block's ``series``, the values of the unread
#: targets are ignored.
type ReadColumns = Callable[[RowBlock], Sequence[TargetValues]]


class SchemaChangeNeeded(Exception):
    """The rows need columns of these types, and their program may not change the schema. Nothing was written."""

    def __init__(self, types: dict[str, DataType]) -> None:
        super().__init__()
        self.types = types


@dataclass(slots=True)
class BlockOutcome:
    """The outcome of inserting ``count`` rows. Each was written, skipped (ON CONFLICT DO NOTHING) or failed."""

    count: int
    layout: TableLayout
    errors: dict[int, CrateError] = field(default_factory=dict)
    skipped: set[int] = field(default_factory=set)
    pieces: list[WrittenRows] = field(default_factory=list)
    #: With ``refuses_repeats``, the id of the stored row with which each row has conflicted.
    conflicting: dict[int, str] = field(default_factory=dict)

    @property
    def written(self) -> int:
        """Return the number of rows that neither failed nor were skipped."""
        return self.count - len(self.errors) - len(self.skipped)


class BlockWriter:
    """Builds complete rows from the target columns of an insert, and writes them to their shards."""

    def __init__(self, services: WriteServices, updater: Updater, clock: Clock, sequences: Sequences | None) -> None:
        self._services = services
        self._cluster = services.cluster
        self._updater = updater
        self._clock = clock
        self._sequences = sequences
        self._ids = IdGenerator(clock)
        self._id_pools = IdPools(self._ids)
        self._row_turns = RowTurns(self._ids)
        self._threads = TableThreads("write preparation", limits.WRITE_THREADS_MAX)

    # --- building ----------------------------------------------------------------------------------------------------

    async def build_and_start_write(
        self,
        program: WriteProgram,
        read: ReadColumns,
        count: int,
        context: StatementContext,
        *,
        is_raw: bool,
        only_if_new: bool = False,
        may_inline: bool = True,
        errors: dict[int, CrateError] | None = None,
        absent: Mapping[str, Sequence[int]] | None = None,
        starts_write: bool = True,
    ) -> tuple[RowBlock, StartedWrite | None]:
        """Build complete rows from the target columns, first adding any new columns or keys to the table.

        ``is_raw`` means that lists may hold values that are not yet cast to the column's type. ``errors`` has the rows
        that have already failed, and ``absent`` has, for each target, the rows that omit it. Without ``may_inline``
        even a few rows are built on a thread, as they must be if their values may be large.

        With ``starts_write``, that thread also writes the rows of local shards if all rows are valid, which saves a
        thread switch. With ``only_if_new``, it does not if one of the keys may exist. Return the block and the started
        write, or None in its place if nothing was written. The caller must call `write` afterwards in either case.
        """
        definition = definition_of(self._cluster, program.table_uuid, program.table)
        is_small = count <= limits.WRITE_INLINE_ROWS and count * len(program.targets) <= limits.BULK_INLINE_VALUES
        numbers: dict[str, list[int]] = {}
        refused: dict[int, CrateError] | None = None
        wanted = {name: count for name, _ in program.numbered if name not in program.targets}
        for _ in range(limits.DYNAMIC_ROUNDS_MAX):
            layout = self._services.layouts.of(definition)
            if (conflict := program.find_conflict(layout)) is not None:
                raise conflict
            if renamed := rename_taken(definition, program.targets, context.warnings):
                program = program.rename_targets(renamed)
                absent = {renamed.get(name, name): rows for name, rows in (absent or {}).items()}
            for name, sequence in program.numbered:
                if missing := wanted.pop(name, 0):
                    assert self._sequences is not None
                    numbers[name] = await self._sequences.allocate(sequence, missing, context.drawn, context.settings)
            unnamed = {
                layout.column(name).oid: frozenset(rows)
                for name, rows in (absent or {}).items()
                if name in layout.position_by_name
            }
            block = RowBlock(layout, count, {}, (errors or {}) | (refused or {}), unnamed, refused=refused or {})
            block.protocol_level = lowest_protocol_level(self._cluster)
            block.paths = context
            block.may_hold_series = True
            fill = partial(self._fill, block, program, read, numbers, context, is_raw=is_raw)
            block.warnings = context.warnings
            started: StartedWrite | None = None
            try:
                if is_small and may_inline and not context.calls_user_functions and not layout.has_costly_analyzers:
                    grown = WorkBudget().run(fill)
                elif starts_write:
                    work = partial(self._fill_and_start_write, fill, program, block, only_if_new=only_if_new)
                    grown, started = await run_stoppable(work, limiter=self._threads.for_table(program.table))
                else:
                    grown = await run_stoppable(fill, limiter=self._threads.for_table(program.table))
            except SequenceValuesNeeded as lacking:
                wanted = lacking.counts
                continue
            except NeedsWorkerThread:  # The few rows have large values. The next round begins with an empty block.
                may_inline = False
                continue
            if not grown:
                if started is None:
                    assign_partition_shards(block, self._cluster.state)
                return block, started
            if refused is None and has_refusing_partition(self._cluster.state, definition.uuid):
                blank = RowBlock(layout, count, {}, dict(errors or {}), unnamed)
                find = partial(self._find_refused, blank, program, read, context, is_raw=is_raw)
                refused = await run_stoppable(find, limiter=self._threads.for_table(program.table))
                if program.checks_blocks_first:
                    raise_passing_refusal(refused.values())
                if refused:
                    continue
            if not program.may_change_schema:
                raise SchemaChangeNeeded(grown)
            definition = await self._services.growth.evolve(
                definition, grown, block.large_integers, author=context.author
            )
        raise VersionConflict(f"Other writers changed the columns of {program.table} again and again")

    async def try_rows(
        self,
        program: WriteProgram,
        read: ReadColumns,
        count: int,
        context: StatementContext,
        types: dict[str, DataType],
    ) -> RowBlock:
        """Return the rows and their errors after the schema changes that they need, starting with ``types``.

        The changes are applied to a private copy of the cluster state, and no row is written.
        """
        first_state, protocol_level = self._cluster.state, lowest_protocol_level(self._cluster)
        first = definition_of(self._cluster, program.table_uuid, program.table)

        def build() -> RowBlock:
            state, definition, grown, large_integers = first_state, first, types, set[tuple[str, Keys]]()
            refused: dict[int, CrateError] | None = None
            for _ in range(limits.DYNAMIC_ROUNDS_MAX):
                # If another writer has given a column a conflicting type, the rows are tried against that type.
                with suppress(ColumnValidation):
                    state = preview_change(state, definition, grown, large_integers)
                definition = state.tables[definition.uuid].definition
                block = RowBlock(make_layout(definition), count, {}, protocol_level=protocol_level)
                if (conflict := program.find_conflict(block.layout)) is not None:
                    raise conflict
                if refused is None:
                    refused = self._find_refused(RowBlock(block.layout, count, {}), program, read, context, is_raw=True)
                block.errors, block.refused = dict(refused), refused
                try:
                    grown = self._fill(block, program, read, {}, context, is_raw=True)
                except SequenceValuesNeeded:
                    break  # A trial must not use up a sequence, so the constraints stay unchecked.
                if not grown:
                    break
                large_integers = block.large_integers
            return block

        return await run_stoppable(build, limiter=self._threads.for_table(program.table))

    async def prepare_shards(self, block: RowBlock) -> None:
        """Create the partitions for the result of :meth:`try_rows`, and raise the error that its shards would give."""
        await self._assign_shards(block)
        if len(block.shards) == block.count:  # Rows that need a sequence are incomplete.
            await check_destinations(self._cluster, block, has_random_shards=_is_routed_by_new_ids(block.layout))

    async def _assign_shards(self, block: RowBlock) -> None:
        """Assign each valid row of a partitioned table to its shard, creating missing partitions."""
        await assign_shards(self._cluster, block, self._clock.new_id)

    def _find_refused(
        self, blank: RowBlock, program: WriteProgram, read: ReadColumns, context: StatementContext, *, is_raw: bool
    ) -> dict[int, CrateError]:
        """Return the errors of the rows that their partitions refuse. The rows are read into the block ``blank``."""
        if not has_refusing_partition(state := self._cluster.state, blank.layout.definition.uuid):
            return {}
        return find_refused_inserts(state, blank, program, read(blank), self._services.engine, context, is_raw=is_raw)

    def _fill(
        self,
        block: RowBlock,
        program: WriteProgram,
        read: ReadColumns,
        numbers: Mapping[str, list[int]],
        context: StatementContext,
        *,
        is_raw: bool,
    ) -> dict[str, DataType]:
        """Complete the block's rows and return an empty dict.

        If columns must first be added or widened, return their new types by name instead, and leave the rows
        incomplete.
        """
        grown: dict[str, DataType] = {}
        planned_types = {field.name: field.type for field in program.new_columns}
        for name, values in zip(program.targets, read(block), strict=True):
            if block.series is not None and name in block.series.unread:
                continue
            known = len(block.errors)
            coerce_column(block, name, values, planned_types.get(name), grown, is_raw=is_raw)
            if len(block.errors) > known:
                for error in list(block.errors.values())[known:]:
                    error.column = name
        if not grown:
            add_sequence_values(block, dict(program.numbered), numbers)
            if program.ids is None:
                self._choose_ids(block, context)
            else:
                block.ids = IdArray(program.ids)
            program.complete(block, self._services.engine, context, self._ids.take)
            if program.checks_blocks_first:
                _check_partition_blocks(block, self._cluster.state)
        return grown

    def _choose_ids(self, block: RowBlock, context: StatementContext) -> None:
        """Give the rows ids that keep them on one shard, if they are routed by generated ids and that pays."""

        def take_ids() -> RoutedIds | Declined:
            ids = self._id_pools.take(block.count, block.layout.definition)
            return ids or Declined("the batch is very small, or too large a share of its table")

        if _is_routed_by_new_ids(block.layout):
            block.ids, block.routing_hashes = run_path(AccessPath.ID_POOLS, context, take_ids) or ((), None)

    def row_ids(self, layout: TableLayout, context: StatementContext) -> TakeIds:
        """Return the source of the generated ids of a few rows, which keeps consecutive rows on one shard if it can."""
        if _is_routed_by_new_ids(layout) and take_path(AccessPath.ID_POOLS, context):
            return partial(self._row_turns.take, layout.definition, layout.shard_of)
        return self._ids.take

    def _fill_and_start_write(
        self, fill: Callable[[], dict[str, DataType]], program: WriteProgram, block: RowBlock, *, only_if_new: bool
    ) -> tuple[dict[str, DataType], StartedWrite | None]:
        """Complete the block with ``fill``, and write it to local shards if it needs no schema change and is valid.

        Return the columns that must first be added or widened, and the started write, or None if nothing was written.
        """
        grown = fill()
        if grown or block.errors or block.returning_errors or assign_partition_shards(block, self._cluster.state):
            return grown, None
        writes = _make_row_writes(program, block)
        return grown, self._services.router.start_local_write(
            writes, only_if_new=only_if_new, has_new_ids=block.routing_hashes is not None
        )

    # --- writing -----------------------------------------------------------------------------------------------------

    async def write(
        self,
        program: WriteProgram,
        block: RowBlock,
        context: StatementContext,
        *,
        wants_rows: bool = False,
        started: StartedWrite | None = None,
    ) -> BlockOutcome:
        """Write the valid rows of a completed block, handle duplicate keys, and return the outcome of every row.

        Missing partitions are created. The outcome includes the errors that the block already has and, with
        ``wants_rows``, the written rows for RETURNING. ``started`` is the write that `build_and_start_write` has begun,
        if any. If this raises, no row was written.
        """
        if started is None:
            await self._assign_shards(block)
        if block.returning_errors:
            await self._check_returning(program, block)
        outcome = BlockOutcome(block.count, block.layout, dict(block.errors))
        good = block.good_rows()
        block_rows: Sequence[int] = range(block.count) if good is None else good.tolist()
        if not block_rows:
            return outcome
        assert started is None or good is None
        valid = _make_row_writes(program, block) if started is None else started.writes
        if good is not None:
            valid = take_rows(valid, good)
        writes = valid
        pending: Sequence[int] = range(len(valid.ids))
        try:
            for _ in range(limits.WRITE_CONFLICT_ROUNDS_MAX):
                try:
                    report = await self._services.router.write(writes, wants_versions=wants_rows, started=started)
                except PartitionUnknown:
                    report = WriteReport()
                    dropped = list(pending)
                else:
                    dropped = [
                        pending[row] for row, error in report.errors.items() if self._is_dropped(error, writes, row)
                    ]
                    self._id_pools.record_shard_size(writes.definition, report.earlier_operations_min or 0)
                    if wants_rows:
                        positions = [block_rows[row] for row in pending]
                        outcome.pieces.append(WrittenRows.from_write(block.layout, writes, report, positions))
                started = None
                others = set(dropped)
                for row, error in report.errors.items():
                    if pending[row] not in others:
                        outcome.errors[block_rows[pending[row]]] = error
                refused = {pending[row]: report.refused[row] for row in sorted(report.refused)}
                duplicates, again = self._fail_violations(program, block, refused, block_rows, context, outcome)
                pending = [*duplicates, *again, *dropped]
                if duplicates:
                    located = _locate_owners(valid, duplicates, report.owner_shards)
                    again += await self._handle_duplicates(
                        program, block, located, block_rows, duplicates, context, outcome, wants_rows
                    )
                pending = sorted([*again, *dropped])
                if not pending:
                    if block.conflicts:
                        self._services.conflicts.add(block, outcome.errors.keys() | outcome.skipped)
                    return outcome
                if dropped:
                    # Their partition was dropped before they were written, so create it again.
                    await self._assign_shards(block)
                    valid = replace(valid, shards=block.shards if good is None else block.shards[good])
                writes = take_rows(valid, np.array(pending, np.int64))
            raise VersionConflict(f"Rows of {program.table} were deleted by other writers again and again")
        except (CrateError, StaleRouting) as raised:
            remaining = [block_rows[row] for row in pending]
            fail_rows(outcome.errors, remaining, raised, written=outcome.written - len(remaining))
            return outcome

    def _fail_violations(
        self,
        program: WriteProgram,
        block: RowBlock,
        refused: Mapping[int, str | KeyRefusal],
        block_rows: Sequence[int],
        context: StatementContext,
        outcome: BlockOutcome,
    ) -> tuple[dict[int, str | KeyRefusal], list[int]]:
        """Record the errors of refused rows. Return those that ON CONFLICT handles, and those to offer again."""
        rule, state = make_insert_rule(program, block.layout), self._cluster.state
        if countOf(refused.values(), "duplicate") == len(refused) and rule.handles(PRIMARY_KEY):
            return dict(refused), []
        duplicates, again, error = {}, [], None
        for row, reason in refused.items():
            if reason == "conflict":
                again.append(row)
            elif not rule.is_violation(reason):
                duplicates[row] = reason
            elif isinstance(reason, KeyRefusal):
                outcome.errors[block_rows[row]] = error = make_key_error(reason, block.layout, state, context.user)
            else:
                is_shown = error is None and rule.scope != "row"  # A load can have millions of duplicates.
                detail = describe_primary_key(block, block_rows[row], state, context.user) if is_shown else None
                outcome.errors[block_rows[row]] = error = DuplicateKey(DUPLICATE_KEY_MESSAGE, detail=detail)
        if error is None or rule.scope == "row":
            return duplicates, again
        first_failing = min(outcome.errors) if rule.scope == "rest" else 0
        outcome.errors.update({block_rows[row]: error for row in again if block_rows[row] >= first_failing})
        return duplicates, [row for row in again if block_rows[row] < first_failing]

    async def _check_returning(self, program: WriteProgram, block: RowBlock) -> None:
        """Raise the error of RETURNING for a row that an upsert would insert, because no row has its key yet."""
        if block.layout.unique_keys:
            refused = await self._services.router.try_write(_make_row_writes(program, block))
            if inserted := block.returning_errors.keys() - refused.keys():
                raise block.returning_errors[min(inserted)]
            return
        ids = list(ids_at(block.ids, range(block.count)))
        firsts = {key: row for row, key in reversed(list(enumerate(ids)))}
        rows = sorted(row for row in block.returning_errors if firsts[ids[row]] == row)
        candidates = Candidates(definition=block.layout.definition, ids=ids, shards=block.shards.tolist())
        if (row := await self._updater.find_first_missing(candidates, rows)) is not None:
            raise block.returning_errors[row]

    async def rehearse_upserts(self, program: WriteProgram, block: RowBlock, context: StatementContext) -> int | None:
        """Return the first row whose DO UPDATE would fail on the rows that are stored now, or None. Nothing is written.

        Only the write can say whether it does fail, because it first waits for a transaction that is changing the row.
        """
        assert program.conflict is not None
        await self._assign_shards(block)
        count = min(block.errors, default=block.count)
        if not count:
            return None
        candidates = Candidates(
            definition=block.layout.definition,
            ids=list(ids_at(block.ids, range(count))),
            shards=block.shards[:count].tolist(),
            computed=dict(program.conflict.parameters),
        )
        proposed = _excluded_columns(program, block.layout, block.batch())
        return await self._updater.find_first_failure(candidates, program.conflict, context, proposed)

    def _is_dropped(self, error: CrateError, writes: RowWrites, row: int) -> bool:
        """Return True if a row's error is due to its partition having been dropped."""
        if not isinstance(error, ShardFailed):
            return isinstance(error, PartitionUnknown)
        try:
            resolve_shard_key(self._cluster.state, writes.definition, int(writes.shards[row]))
        except PartitionUnknown:
            return True
        return False

    async def _handle_duplicates(
        self,
        program: WriteProgram,
        block: RowBlock,
        valid: RowWrites,
        block_rows: Sequence[int],
        reasons: Mapping[int, str | KeyRefusal],
        context: StatementContext,
        outcome: BlockOutcome,
        wants_rows: bool,
    ) -> list[int]:
        """Skip or update the rows whose key already exists, according to ON CONFLICT.

        Return the rows whose conflicting row has since been deleted or given up the key, which must be inserted again.
        """
        conflict, duplicates = program.conflict, list(reasons)
        if conflict is None or not conflict.assignments:
            outcome.skipped.update(block_rows[i] for i in duplicates)
            return []
        assert isinstance(valid.rows, pa.RecordBatch), "rows of series are never updated on a conflict"
        rows = valid.rows if len(duplicates) == len(valid.ids) else valid.rows.take(pa.array(duplicates, pa.int64()))
        proposed = _excluded_columns(program, block.layout, rows)
        ids = ids_at(valid.ids, duplicates)
        arbiters = []
        if KeyRefusal in map(type, reasons.values()):
            arbiters = [reason.number if isinstance(reason, KeyRefusal) else PRIMARY_KEY for reason in reasons.values()]
            pairs = zip(ids, reasons.values(), strict=True)
            ids = [reason.owner if isinstance(reason, KeyRefusal) else row_id for row_id, reason in pairs]
        elif isinstance(ids, IdArray):
            ids = IdArray(ids.array, hashes=ids.known_hashes)  # Its recipe says nothing about the updated rows.
        shards: list[int] = np.take(valid.shards, duplicates).tolist()
        if context.transaction_id and (conflict.condition is not None or conflict.query is not None):
            # As in PostgreSQL, a row is locked even if the condition then leaves it alone.
            await self._services.router.lock_rows(block.layout.definition, ids, shards, LockMode.NO_KEY_UPDATE)
        changed = await self._updater.update(
            Candidates(
                definition=block.layout.definition,
                ids=ids,
                key_conflicts=None if set(arbiters) <= {PRIMARY_KEY} else (arbiters, proposed),
                shards=shards,
                computed={key: values.take([block_rows[i] for i in duplicates]) for key, values in conflict.parameters},
            ),
            conflict,
            context,
            proposed=proposed,
            scope=program.failure_scope,
            wants_rows=wants_rows,
        )
        for position, error in changed.errors.items():
            outcome.errors[block_rows[duplicates[position]]] = error
        left_alone = changed.read - changed.written - changed.missing - changed.errors.keys()
        outcome.skipped.update(block_rows[duplicates[position]] for position in left_alone)
        if program.refuses_repeats:
            met = set(range(len(duplicates))) - changed.missing
            outcome.conflicting.update((block_rows[duplicates[position]], ids[position]) for position in met)
        for piece in changed.pieces:
            outcome.pieces.append(replace(piece, positions=[block_rows[duplicates[at]] for at in piece.positions]))
        return [duplicates[position] for position in sorted(changed.missing)]


def _locate_owners(
    writes: RowWrites, reasons: Mapping[int, str | KeyRefusal], owner_shards: Mapping[str, int]
) -> RowWrites:
    """Return a write in which each refused row has the shard of the row that holds its key."""
    if not owner_shards:
        return writes
    shards = np.array(writes.shards, np.int64)
    for row, reason in reasons.items():
        if isinstance(reason, KeyRefusal):
            shards[row] = owner_shards.get(reason.owner, shards[row])
    return replace(writes, shards=shards)


def _check_partition_blocks(block: RowBlock, state: ClusterState) -> None:
    """Raise an error if one of the existing partitions of a block's rows is blocked or closed."""
    if block.partitioned is not None:
        known = partitions_of(state, block.layout.definition.uuid).by_values
        for uuid in filter(None, map(known.get, block.partitioned.values)):
            check_insert_need_not_wait(state.tables[uuid].definition)


def _is_routed_by_new_ids(layout: TableLayout) -> bool:
    """Return True if the table's rows are routed by generated ids."""
    return not layout.key and layout.routing is None


def _make_row_writes(program: WriteProgram, block: RowBlock) -> RowWrites:
    """Package the rows of a completed block as inserts, or as overwrites if the program overwrites."""
    return RowWrites(
        definition=block.layout.definition,
        kind="index" if program.overwrites else "insert",
        ids=block.ids,
        shards=block.shards,
        rows=block.ids.rows if isinstance(block.ids, SeriesIds) else block.batch(),
        rule=make_insert_rule(program, block.layout) if block.layout.unique_keys else None,
    )


def _excluded_columns(program: WriteProgram, layout: TableLayout, rows: pa.RecordBatch) -> dict[int, pa.Array]:
    """Return the columns of ``excluded``, the rows that ON CONFLICT DO UPDATE failed to insert, by oid.

    Columns that were new at planning time also appear under their provisional ids.
    """
    proposed = {column.oid: rows.column(i) for i, column in enumerate(layout.columns)}
    for place, new in enumerate(program.new_columns):
        position = layout.position_by_name.get(new.name)
        proposed[NEW_COLUMN_IDS + place] = (
            pa.nulls(rows.num_rows, stored_type(new.type)) if position is None else rows.column(position)
        )
    return proposed


def first_error(errors: dict[int, CrateError]) -> CrateError:
    """Return the error to report for a set of failed rows: an OutcomeUnknown if there is one, and otherwise the first
    row's.

    The client must always learn that a row may have been written.
    """
    unknown = (error for error in errors.values() if isinstance(error, OutcomeUnknown))
    return next(unknown, errors[min(errors)])
