"""Updates rows with optimistic concurrency control: reads the latest version, changes it, and writes it if it is still
current.

UPDATE and ON CONFLICT DO UPDATE share this loop, which never blindly overwrites another writer's acknowledged change:

  pending ─► read latest ─► still matches? ─► compute ─► write if version is unchanged ─► done
     ▲                                                       │ conflict
     └───────────────────────────────────────────────────────┘

The read does not wait until the row is durable, so that many changes of one row share an fsync. That is safe for a row
that is then written, because the write is conditional and is durable only after everything before it. A row that is
left unchanged has no such write, so `Updater.decide_durably` checks that the version that it read has become durable.

A row is written back whole, so it must be read whole. Each read uses the latest table definition, and is repeated if
the table has gained a column in the meantime.

An id that occurs twice in a statement is changed twice, in order. For a few rows with local primaries there is no await
between the read and the write, so they cannot conflict. Source: CrateDB's ``TransportShardUpsertAction`` (retry on
version conflict).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import field, replace
from functools import partial
from itertools import compress
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import CircuitBreaking, CrateError, OutcomeUnknown, ShardUnavailable, StaleRouting, VersionConflict
from cratepy.execution.column_values import column_of_values
from cratepy.execution.inline_work import compute_inline_or_in_thread
from cratepy.execution.scan.column_reads import read_local_columns
from cratepy.execution.scan.row_reader import Row
from cratepy.execution.sequences import Sequences
from cratepy.execution.writes.conflict_subqueries import run_conflict_query
from cratepy.execution.writes.recheck import recheck_rows
from cratepy.execution.writes.refused_rows import find_refused_updates
from cratepy.execution.writes.returning import WrittenRows
from cratepy.execution.writes.routing.router import WriteReport
from cratepy.execution.writes.routing.shard_batches import RowWrites
from cratepy.execution.writes.row_moves import PendingMoves, RowMover
from cratepy.execution.writes.rows.assignments import apply_changes
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.program import Changes
from cratepy.execution.writes.rows.row_block import RowBlock, TargetValues
from cratepy.execution.writes.rows.row_expressions import evaluate
from cratepy.execution.writes.schema_evolution import definition_of
from cratepy.execution.writes.services import WriteServices
from cratepy.execution.writes.unique_conflicts import list_still_conflicting, make_key_error, make_update_rule
from cratepy.model.catalog.schema import SYSTEM_COLUMN_IDS, TableDefinition
from cratepy.model.plan.hidden_values import hide_values, hiding_values
from cratepy.model.plan.plans import Recheck, StatementContext
from cratepy.model.plan.relations import Item
from cratepy.model.plan.transactions import LockMode
from cratepy.model.plan.walk import referenced_columns
from cratepy.resources import bulk
from cratepy.resources.batch_gate import MergeWait
from cratepy.resources.memory import LEDGER, Use
from cratepy.resources.work_budget import run_if_warm
from cratepy.runtime.tasks import run_in_thread
from cratepy.storage.operations import ConflictRule, FailureScope, KeyRefusal
from cratepy.storage.rows.ids import IdArray, are_all_rows, ids_at
from cratepy.storage.rows.versions import Version, list_differences, make_versions, versions_at
from cratepy.support.records import dataclass
from cratepy.types.data_types import DataType
from cratepy.types.value_sizes import value_bytes

#: A round whose new values do not fit in memory is repeated with its rows divided by this.
_SHRINK_FACTOR: Final = 8
#: Fewer rows are read as tuples, because a take for each column of each shard would cost more.
COLUMN_READ_ROWS_MIN: Final = 512


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidates:
    """The rows to change, with their shards.

    ``seen`` has the (seq_no, primary_term) of each row as the search saw it.
    """

    definition: TableDefinition
    ids: Sequence[str]
    shards: Sequence[int]
    seen: Sequence[Version] | None = None
    recheck: Recheck | None = None
    #: The other columns of the search, by column id.
    searched: Mapping[int, pa.Array] = field(default_factory=dict)
    #: If True, a row that no longer has the version seen is left unchanged.
    is_pinned: bool = False
    #: The results of subqueries and the columns of joined tables that the search has returned, by column id.
    computed: Mapping[int, pa.Array] = field(default_factory=dict)
    #: For an upsert by unique indexes: the arbiter of each candidate, and the proposed rows. A row that no longer has
    #: the proposed key counts as missing.
    key_conflicts: tuple[Sequence[int], Mapping[int, pa.Array]] | None = None

    def take_joined(self, positions: Sequence[int]) -> dict[int, pa.Array]:
        """Return what the search has found for some rows in other tables, for RETURNING."""
        joined = {key: array for key, array in self.computed.items() if key not in SYSTEM_COLUMN_IDS.values()}
        return _take_columns(joined, list(positions))


@dataclass(slots=True)
class UpdateOutcome:
    """The outcome of an update or delete for each candidate, identified by its position."""

    #: Positions of rows that were read to be changed.
    read: set[int] = field(default_factory=set)
    written: set[int] = field(default_factory=set)
    missing: set[int] = field(default_factory=set)
    #: Positions of rows that have changed in such a way that the search has to run for them again.
    undecided: set[int] = field(default_factory=set)
    errors: dict[int, CrateError] = field(default_factory=dict)
    pieces: list[WrittenRows] = field(default_factory=list)

    def record_write(self, report: WriteReport, positions: list[int]) -> list[int]:
        """Record the written and the failed rows of a write of these candidates, and return the former's indexes."""
        done = report.list_written(len(positions))
        self.errors.update({positions[row]: error for row, error in report.errors.items()})
        self.written.update(map(positions.__getitem__, done))
        return done

    @contextmanager
    def keep_partial_result(self, count: int) -> Iterator[None]:
        """Give the block's error to those of the ``count`` candidates that have no outcome, as `fail_rows` does."""
        try:
            yield
        except (CrateError, StaleRouting) as error:
            remaining = set(range(count)) - self.written - self.missing - self.errors.keys()
            fail_rows(self.errors, remaining, error, written=len(self.written))


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadRows:
    """The rows read in one round of the loop: their positions, versions and columns in the storage representation."""

    #: The definition that the rows were read with. It has all of their columns.
    layout: TableLayout
    positions: list[int]
    versions: Sequence[Version]
    #: ``_version``, which counts the changes of a row.
    counts: list[int]
    columns: dict[int, pa.Array]
    #: How many positions at the end were not read, because the rows before them fill the round.
    unread_count: int = 0
    #: What one of the rows has counted in the reader's budget. For arrays and objects, that is more than in Arrow.
    sample_bytes: int = 0

    @staticmethod
    def from_tuples(layout: TableLayout, rows: list[Row | None], positions: list[int]) -> ReadRows:
        """Convert the rows that were read for the first of these positions."""
        unread_count = len(positions) - len(rows)
        if not (values := list(filter(None, rows))):
            return ReadRows(layout=layout, positions=[], versions=[], counts=[], columns={}, unread_count=unread_count)
        seq_nos, terms, counts, *columns = map(list, zip(*values, strict=True))
        return ReadRows(
            layout=layout,
            positions=list(compress(positions, rows)),
            versions=list(zip(seq_nos, terms, strict=True)),
            counts=counts,
            unread_count=unread_count,
            sample_bytes=sum(map(value_bytes, values[-1])),
            columns={c.oid: column_of_values(cells, c.type) for c, cells in zip(layout.columns, columns, strict=True)},
        )

    @property
    def size_bytes(self) -> int:
        stored_bytes = sum([array.get_total_buffer_size() for array in self.columns.values()])
        return max(stored_bytes, self.sample_bytes * len(self.positions))

    def list_system_columns(self, ids: Sequence[str], items: Iterable[Item]) -> dict[int, pa.Array]:
        """Return the ids and versions of the rows by column id, as far as the items read them."""
        read = referenced_columns(items)
        row_ids = ids_at(ids, self.positions) if read.keys() & SYSTEM_COLUMN_IDS.values() else ()
        values: dict[str, Iterable[object]] = {
            "_id": row_ids,
            "_uid": row_ids,
            "_seq_no": (seq_no for seq_no, _ in self.versions),
            "_primary_term": (term for _, term in self.versions),
            "_version": self.counts,
        }
        wanted = {SYSTEM_COLUMN_IDS[name]: given for name, given in values.items() if SYSTEM_COLUMN_IDS[name] in read}
        return {key: column_of_values(list(given), read[key].type) for key, given in wanted.items()}

    def take(self, keep: list[int]) -> ReadRows:
        """Return only the rows at the given indexes, which must be ascending and distinct."""
        if len(keep) == len(self.positions):
            return self
        indexes = pa.array(keep, type=pa.int64())
        return ReadRows(
            layout=self.layout,
            positions=[self.positions[i] for i in keep],
            versions=versions_at(self.versions, keep),
            counts=[self.counts[i] for i in keep],
            sample_bytes=self.sample_bytes,
            columns={oid: array.take(indexes) for oid, array in self.columns.items()},
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """What one round of the loop will do with the rows that it has read. Rows that it does not name stay unchanged."""

    #: The rows to write or delete, as they were read.
    rows: ReadRows
    #: The positions for ``UpdateOutcome.undecided``.
    undecided: Sequence[int] = ()
    #: The errors of rows that cannot be changed, by position.
    errors: Mapping[int, CrateError] = field(default_factory=dict)
    #: The new rows of an update, including invalid ones, and the indexes of those that replace ``rows``.
    block: RowBlock | None = None
    block_rows: Sequence[int] = ()
    #: The columns that must be added or widened before ``block`` can be completed.
    grown: dict[str, DataType] = field(default_factory=dict)
    #: The error for all remaining rows, if a column that the statement uses has been dropped or renamed.
    column_conflict: CrateError | None = None


class Updater:
    """Updates rows safely under concurrent writes, retrying on version conflicts."""

    def __init__(self, services: WriteServices, mover: RowMover, sequences: Sequences | None) -> None:
        self._sequences = sequences
        self._services = services
        self._cluster = services.cluster
        self.mover = mover

    async def update(
        self,
        candidates: Candidates,
        changes: Changes,
        context: StatementContext,
        *,
        proposed: Mapping[int, pa.Array] | None = None,
        assigned: Sequence[TargetValues] | None = None,
        refused: Mapping[int, CrateError] | None = None,
        wants_rows: bool = False,
        stops_at_error: bool = False,
        sizer: bulk.BatchSizer | None = None,
        merge_wait: MergeWait | None = None,
        scope: FailureScope = "row",
        moves: PendingMoves | None = None,
    ) -> UpdateOutcome:
        """Apply the changes to all candidates, and return the outcome of each.

        Rows are read, changed and written if their version is still the same; after a conflict this is repeated, unless
        the statement expects a version. New columns and keys are added to the table first. ``proposed`` has the
        ``excluded`` columns of an upsert, and ``assigned`` the precomputed values of the assignments; their arrays have
        one entry per candidate. ``refused`` has the errors of rows that must not be changed. With ``stops_at_error``,
        no row after the first failure is changed. Each round takes as many rows as ``sizer`` says, and tells it their
        size. A statement that calls this many times passes the same ``merge_wait``. ``scope`` says which rows fail
        along with one that violates a unique index. Rows that move are inserted at the end, unless the caller passes
        ``moves`` and finishes those itself. If this raises, no row was changed outside a transaction.
        """
        own_moves = PendingMoves() if changes.moves_rows and moves is None else None
        outcome = UpdateOutcome(errors=dict(refused or {}))
        pending = [position for position in range(len(candidates.ids)) if position not in outcome.errors]
        others = {-oid: array for oid, array in (proposed or {}).items()} | dict(candidates.computed)
        compute = partial(self._compute_new_rows, candidates, changes, context, others, assigned, stops_at_error)
        compute = partial(compute, bytes_max=bulk.round_bytes_max())
        sizer = sizer or bulk.BatchSizer(len(pending))
        merge_wait = merge_wait or MergeWait()

        async def decide(found: ReadRows) -> Decision:
            sizer.record(rows=len(found.positions), size_bytes=found.size_bytes)
            merge_wait.record(found.size_bytes)
            if candidates.seen is None:
                return await compute(found)
            matching = await compute_inline_or_in_thread(context, self.recheck, candidates, found, context)
            return replace(await compute(matching.rows), undecided=matching.undecided)

        stuck_rounds = 0
        if proposed and len(pending) > 1:
            # The stored rows are probably like the proposed ones.
            sizer.record(rows=len(candidates.ids), size_bytes=sum(array.nbytes for array in proposed.values()))
        rounds = self._services.reserver.count_lost_rounds(candidates.definition.uuid)
        reader = candidates.definition.name, self._cluster.state, context.user
        with hiding_values(*reader), outcome.keep_partial_result(len(candidates.ids)), rounds as lost:
            while pending:
                await merge_wait.wait(is_in_transaction=bool(context.transaction_id))
                if stops_at_error and outcome.errors:
                    first_error = min(outcome.errors)
                    pending = [position for position in pending if position < first_error]
                now, pending = split_first_occurrences(pending, candidates.ids, keeps_order=stops_at_error)
                now, pending = now[: sizer.rows], now[sizer.rows :] + pending
                waits = merge_wait.take_remote_wait(is_in_transaction=bool(context.transaction_id))
                found = await self.read_rows(
                    candidates, now, must_be_durable=False, may_stop=True, waits_for_merges=waits
                )
                if found.unread_count:
                    now, pending = now[: -found.unread_count], now[-found.unread_count :] + pending
                    sizer.shrink(len(now))
                if context.transaction_id and (replaced := await self._list_replaced(candidates, found, outcome)):
                    outcome.read.update(replaced)
                    outcome.missing.update(replaced)
                    pending = [position for position in now if position not in replaced] + pending
                    continue
                try:
                    decision = await self.decide_durably(candidates, now, found, outcome, decide)
                except CircuitBreaking:
                    if len(now) <= 1:
                        raise
                    sizer.shrink(len(now) // _SHRINK_FACTOR)
                    pending = now + pending
                    continue
                found, block = decision.rows, decision.block
                if decision.column_conflict is not None:
                    outcome.errors.update(dict.fromkeys((*found.positions, *pending), decision.column_conflict))
                    break
                if block is None or not found.positions:
                    continue
                if decision.grown:
                    definition = found.layout.definition
                    shards = {position: candidates.shards[position] for position in found.positions}
                    if blocked := find_refused_updates(self._cluster.state, definition, shards):
                        outcome.errors |= blocked
                    else:
                        await self._services.growth.evolve(
                            definition, decision.grown, block.large_integers, author=context.author
                        )
                    pending = [position for position in now if position not in blocked] + pending
                    stuck_rounds = _count_retry(stuck_rounds, limits.DYNAMIC_ROUNDS_MAX)
                    continue
                batch, keep = block.batch(), decision.block_rows
                if len(keep) < block.count:
                    batch = batch.take(pa.array(keep))
                size_bytes = batch.get_total_buffer_size()
                if size_bytes > found.size_bytes:
                    sizer.record(rows=batch.num_rows, size_bytes=size_bytes)
                    merge_wait.record(size_bytes - found.size_bytes)
                with LEDGER.accounts[Use.BULK_WRITES].hold_nowait(bulk.BATCH_COPIES * size_bytes):
                    rule = make_update_rule(changes, found.layout, scope)
                    reasons = await self._write(
                        candidates, found, batch, outcome, rule, moves or own_moves, wants_rows=wants_rows
                    )
                if candidates.seen is not None:  # Another row that gets such an id is not the one that was found.
                    outcome.missing.update(position for position, reason in reasons.items() if reason == "missing")
                    reasons = {position: reason for position, reason in reasons.items() if reason != "missing"}
                conflicts = [position for position, reason in reasons.items() if isinstance(reason, str)]
                violations = {
                    position: make_key_error(reason, found.layout, self._cluster.state, context.user)
                    for position, reason in reasons.items()
                    if isinstance(reason, KeyRefusal)
                }
                outcome.errors |= violations
                if violations and scope == "all":
                    outcome.errors |= dict.fromkeys(conflicts + pending, violations[min(violations)])
                    conflicts, pending = [], []
                if block.conflicts:
                    written = {row for row, at in zip(keep, found.positions, strict=True) if at in outcome.written}
                    self._services.conflicts.add(block, set(range(block.count)) - written)
                stuck_rounds = (
                    0 if len(conflicts) < len(keep) else _count_retry(stuck_rounds, limits.WRITE_CONFLICT_ROUNDS_MAX)
                )
                if not candidates.is_pinned:
                    pending = sorted(conflicts + pending)
                    if pending:
                        await lost.record(list(ids_at(candidates.ids, conflicts)))
        for position in outcome.errors.keys() - (refused or {}).keys():
            outcome.errors[position] = hide_values(outcome.errors[position], *reader)
        if own_moves is not None and not outcome.errors:
            with hiding_values(*reader):
                await self.mover.finish(own_moves, context)
        return outcome

    async def _list_replaced(self, candidates: Candidates, found: ReadRows, outcome: UpdateOutcome) -> set[int]:
        """Return the positions of the rows that were deleted after the search, and whose ids other rows have now.

        Only a row's primary knows that, and reports it in its reply to a lock request. If any row has changed, this
        locks all rows of the round, because locking the changed ones first would break the order of locks.
        """
        # The write of a row that has been read before has asked the primary already.
        if candidates.seen is None or candidates.is_pinned or outcome.read.issuperset(found.positions):
            return set()
        seen = versions_at(candidates.seen, found.positions)
        if not (changed := list_differences(seen, found.versions)):
            return set()
        ids, shards = list(ids_at(candidates.ids, found.positions)), [candidates.shards[at] for at in found.positions]
        seq_nos = {ids[index]: seq_no for index, (seq_no, _) in zip(changed, versions_at(seen, changed), strict=True)}
        gone = await self._services.router.lock_rows(
            candidates.definition, ids, shards, LockMode.NO_KEY_UPDATE, seq_nos
        )
        return {position for position, row_id in zip(found.positions, ids, strict=True) if row_id in gone}

    async def find_first_missing(self, candidates: Candidates, positions: list[int]) -> int | None:
        """Return the first of these positions whose candidate has no row."""
        while positions:
            stored = await self.read_rows(candidates, positions, must_be_durable=True, may_stop=True)
            count = len(positions) - stored.unread_count
            if missing := set(positions[:count]).difference(stored.positions):
                return min(missing)
            positions = positions[count:]
        return None

    async def find_first_failure(
        self, candidates: Candidates, changes: Changes, context: StatementContext, proposed: Mapping[int, pa.Array]
    ) -> int | None:
        """Rehearse upserts in their order without writing, and return the position of the first that fails, or None.

        ``proposed`` has the rows to insert, one for each candidate. Keys do not affect each other, so they are
        rehearsed in groups whose stored rows fit in memory.
        """
        ids = candidates.ids
        unread, repeats = split_first_occurrences(list(range(len(ids))), ids, keeps_order=False)
        errors: dict[int, CrateError] = {}
        while unread:
            stored = await self.read_rows(candidates, unread, must_be_durable=True, may_stop=True)
            if stored.layout.definition.columns != candidates.definition.columns:
                return None
            count = len(unread) - stored.unread_count
            firsts, unread = unread[:count], unread[count:]
            errors |= await self._rehearse(
                candidates, changes, context, proposed, stored, firsts=firsts, repeats=repeats
            )
        return min(errors, default=None)

    async def _rehearse(
        self,
        candidates: Candidates,
        changes: Changes,
        context: StatementContext,
        proposed: Mapping[int, pa.Array],
        stored: ReadRows,
        *,
        firsts: list[int],
        repeats: list[int],
    ) -> dict[int, CrateError]:
        """Return the errors for the keys that first occur at ``firsts``. Each round takes their next occurrences."""
        ids, layout = candidates.ids, stored.layout
        others = {-oid: array for oid, array in proposed.items()} | dict(candidates.computed)
        # The images hold every version of a row so far, and ``latest`` has the index of the newest one of each key.
        images = {column.oid: proposed[column.oid] for column in layout.columns}
        latest = {ids[position]: position for position in firsts}

        def add_versions(positions: Sequence[int], columns: Mapping[int, pa.Array]) -> None:
            count = len(next(iter(images.values())))
            latest.update((ids[position], index) for index, position in enumerate(positions, count))
            images.update({oid: pa.concat_arrays([images[oid], array]) for oid, array in columns.items()})

        add_versions(stored.positions, stored.columns)
        pending = sorted(stored.positions + [position for position in repeats if ids[position] in latest])
        errors: dict[int, CrateError] = {}
        while pending:
            await trio.lowlevel.checkpoint()
            now, pending = split_first_occurrences(pending, ids, keeps_order=False)
            columns = _take_columns(images, [latest[ids[position]] for position in now])
            rows = ReadRows(layout=layout, positions=now, versions=[(0, 0)] * len(now), counts=now, columns=columns)
            decision = await self._compute_new_rows(candidates, changes, context, others, None, False, rows)
            errors.update(decision.errors)
            if decision.grown or decision.column_conflict is not None:
                break  # Only the real write can change the table's columns.
            if decision.block is not None and pending:
                changed = dict(zip(images, decision.block.batch().columns, strict=True))
                add_versions(decision.rows.positions, _take_columns(changed, list(decision.block_rows)))
        return errors

    async def _compute_new_rows(
        self,
        candidates: Candidates,
        changes: Changes,
        context: StatementContext,
        others: Mapping[int, pa.Array],
        assigned: Sequence[TargetValues] | None,
        stops_at_error: bool,
        found: ReadRows,
        *,
        bytes_max: int | None = None,
    ) -> Decision:
        """Choose the rows that an update changes, and compute their new values. Nothing is written or recorded.

        ``others`` has the ``excluded`` columns and the subquery results, with one entry per candidate.
        """
        if (conflict := changes.find_conflict(found.layout)) is not None:
            return Decision(rows=found, column_conflict=conflict)
        errors: dict[int, CrateError] = {}
        if changes.condition is not None and found.positions:
            found = await compute_inline_or_in_thread(
                context, self._filter_by_condition, changes.condition, found, candidates.ids, others, context, errors
            )
        items = (*changes.assignments, *changes.returning)
        given = _take_columns(others, found.positions) | found.list_system_columns(candidates.ids, items)
        if changes.query is not None and found.positions:
            found, given = await self._add_subquery_values(changes, found, given, context, errors)
        if not found.positions:
            return Decision(rows=found, errors=errors)
        for key, sequence in changes.drawn:
            assert self._sequences is not None
            numbers = await self._sequences.allocate(sequence, len(found.positions), context.drawn, context.settings)
            given[key] = pa.array(numbers, pa.int64())
        block, grown = await compute_inline_or_in_thread(
            context,
            partial(apply_changes, protocol_level=lowest_protocol_level(self._cluster), bytes_max=bytes_max),
            found.layout,
            found.columns,
            len(found.positions),
            changes,
            self._services.engine,
            context,
            given,
            None if assigned is None else [_take_rows(values, found.positions) for values in assigned],
        )
        if grown:
            return Decision(rows=found, errors=errors, block=block, grown=grown)
        errors.update({found.positions[row]: error for row, error in block.errors.items()})
        good = block.good_rows()
        keep = list(range(block.count)) if good is None else good.tolist()
        if stops_at_error and good is not None:
            keep = keep[: min(block.errors)]
        return Decision(rows=found.take(keep), errors=errors, block=block, block_rows=keep)

    async def decide_durably(
        self,
        candidates: Candidates,
        positions: list[int],
        found: ReadRows,
        outcome: UpdateOutcome,
        decide: Callable[[ReadRows], Awaitable[Decision]],
    ) -> Decision:
        """Return what ``decide`` makes of the rows that have been ``found`` for the candidates at ``positions``.

        The rows that are missing or have errors are recorded in the outcome. Such an answer, like that a row does not
        match, must rest on a durable version. The version that was read may instead have been lost with its primary:
        ``SET n = n - 1 WHERE n > 0`` may have seen a 0 that no surviving copy ever had. Unless those rows turn out to
        be durable as they were read, ``decide`` is therefore called a second time, with durable rows.
        """
        try:
            decision = await decide(found)
        except CrateError:
            if await self._are_durable_as_read(candidates, positions, found):
                raise
            is_confirmed = False
        else:
            left_unchanged = _list_others(positions, [*decision.rows.positions, *decision.undecided])
            is_confirmed = await self._are_durable_as_read(candidates, left_unchanged, found)
        if not is_confirmed:
            found = await self.read_rows(candidates, positions, must_be_durable=True)
            decision = await decide(found)
        outcome.read.update(positions)
        outcome.missing.update(_list_others(positions, found.positions))
        outcome.errors.update(decision.errors)
        if outcome.undecided or decision.undecided:
            outcome.undecided = outcome.undecided.difference(positions).union(decision.undecided)
        return decision

    async def _are_durable_as_read(self, candidates: Candidates, positions: list[int], found: ReadRows) -> bool:
        """Wait until the rows at ``positions`` are durable, and return True if each is still as in ``found``."""
        if not positions:
            return True
        ids = list(ids_at(candidates.ids, positions))
        shards = [candidates.shards[position] for position in positions]
        durable = await self._services.reader.read(candidates.definition, ids, shards, ("_seq_no", "_primary_term"))
        versions_read = dict(zip(found.positions, found.versions, strict=True))
        return durable == [versions_read.get(position) for position in positions]

    async def read_rows(
        self,
        candidates: Candidates,
        positions: list[int],
        *,
        must_be_durable: bool,
        may_stop: bool = False,
        waits_for_merges: bool = False,
    ) -> ReadRows:
        """Read the latest versions of the candidates at ``positions``, leaving out those that no longer exist.

        With ``may_stop``, only as many are read as fit in memory. For ``waits_for_merges``, see ``RowReader.read``.
        """
        ids = ids_at(candidates.ids, positions)
        shards = [candidates.shards[position] for position in positions]
        found = None
        if not must_be_durable and len(ids) >= COLUMN_READ_ROWS_MIN:
            with suppress(StaleRouting):  # A copy was closed, and the reader will find its successor.
                found = await run_in_thread(self._read_local_columns, candidates.definition, ids, shards, positions)
        if found is None:
            read = await self._read_whole_rows(
                candidates.definition,
                list(ids),
                shards,
                must_be_durable,
                may_stop=may_stop,
                waits_for_merges=waits_for_merges,
            )
            found = ReadRows.from_tuples(*read, positions)
        present = found.positions
        if candidates.key_conflicts is None or not present:
            return found
        arbiters, proposed = candidates.key_conflicts
        pairs = [arbiters[position] for position in present], _take_columns(proposed, present), found.columns
        if (kept := run_if_warm(list_still_conflicting, *pairs, found.layout)) is None:
            kept = await trio.to_thread.run_sync(list_still_conflicting, *pairs, found.layout)
        return replace(found.take(kept), unread_count=found.unread_count)

    def _read_local_columns(
        self, definition: TableDefinition, ids: Sequence[str], shards: list[int], positions: list[int]
    ) -> ReadRows | None:
        """Read many rows without making Python values of them, or return None if that is not possible."""
        layout = self._newest_layout(definition)
        found = read_local_columns(
            self._cluster.state, self._services.router.local_primary, layout.definition, ids, shards
        )
        if found is None or self._newest_layout(definition).columns != layout.columns:
            return None
        indexes, batch = found
        seq_nos, terms, counts = batch.columns[:3]
        return ReadRows(
            layout=layout,
            positions=np.take(positions, indexes).tolist(),
            versions=make_versions(seq_nos, terms),
            counts=counts.to_numpy().tolist(),
            columns=dict(zip(layout.by_oid, batch.columns[3:], strict=True)),
        )

    async def _read_whole_rows(
        self,
        definition: TableDefinition,
        ids: list[str],
        shards: list[int],
        must_be_durable: bool,
        *,
        may_stop: bool,
        waits_for_merges: bool,
    ) -> tuple[TableLayout, list[Row | None]]:
        """Read complete rows using the latest table definition, and return its layout with them.

        Each row consists of its seq_no, primary term and version, followed by the layout's columns.
        """
        layout = self._newest_layout(definition)
        earlier_versions: list[Row | None] | None = None
        for _ in range(limits.WRITE_CONFLICT_ROUNDS_MAX):
            sources = ["_seq_no", "_primary_term", "_version", *layout.schema.names]
            try:
                rows = await self._services.reader.read(
                    layout.definition,
                    ids,
                    shards,
                    sources,
                    for_change=not must_be_durable,
                    waits_for_definition=True,
                    bytes_max=bulk.round_bytes_max() if may_stop else None,
                    waits_for_merges=waits_for_merges,
                )
            except StaleRouting, ShardUnavailable:
                # A shard refuses to read a column that has just been dropped.
                newest = self._newest_layout(definition)
                if newest.columns == layout.columns:
                    raise
            else:
                newest = self._newest_layout(definition)
                if newest is layout or newest.columns == layout.columns:
                    return layout, rows
                # Rows that have not changed since the previous read cannot have a column that was added after it.
                versions = [None if row is None else row[:2] for row in rows]
                if versions == earlier_versions:
                    return layout, rows
                earlier_versions = versions
            layout = newest
        raise VersionConflict(f"Other writers changed the columns of {definition.name} again and again")

    def _newest_layout(self, definition: TableDefinition) -> TableLayout:
        """Return the layout of the table's latest definition, keeping the uuid of ``definition``."""
        newest = definition_of(self._cluster, definition.uuid, definition.name)
        if newest.uuid != definition.uuid:
            # After a resize, the candidates' shards still belong to the old uuid.
            newest = msgspec.structs.replace(newest, uuid=definition.uuid)
        return self._services.layouts.of(newest)

    def recheck(self, candidates: Candidates, found: ReadRows, context: StatementContext) -> Decision:
        """Keep the rows that are as the search saw them, and those that have changed and still match its WHERE."""
        seen, recheck = candidates.seen, candidates.recheck
        if seen is None or not (indexes := list_differences(versions_at(seen, found.positions), found.versions)):
            return Decision(rows=found)
        changed = {index: found.positions[index] for index in indexes}
        matching: list[int] = []
        undecided: list[int] = []
        if recheck is not None and not candidates.is_pinned:
            latest = found.columns | found.list_system_columns(candidates.ids, filter(None, [recheck.condition]))
            matching, undecided = recheck_rows(
                recheck, candidates.searched, latest, changed, self._services.engine, context
            )
        dropped = changed.keys() - matching
        kept = found.take([index for index in range(len(found.positions)) if index not in dropped])
        return Decision(rows=kept, undecided=[changed[index] for index in undecided])

    async def _add_subquery_values(
        self,
        changes: Changes,
        found: ReadRows,
        given: dict[int, pa.Array],
        context: StatementContext,
        errors: dict[int, CrateError],
    ) -> tuple[ReadRows, dict[int, pa.Array]]:
        """Return the rows that the query of ON CONFLICT selects, and their ``given`` columns plus those of the query.

        If the query fails, its error is added to ``errors`` for all rows.
        """
        count = len(found.positions)
        try:
            rows, values = await run_conflict_query(
                self._services.run_query, changes, found.columns | given, count, context
            )
        except CrateError as error:
            errors.update(dict.fromkeys(found.positions, error))
            return found.take([]), {}
        return found.take(rows), _take_columns(given, rows) | values

    def _filter_by_condition(
        self,
        condition: Item,
        found: ReadRows,
        ids: Sequence[str],
        others: Mapping[int, pa.Array],
        context: StatementContext,
        errors: dict[int, CrateError],
    ) -> ReadRows:
        """Return the rows for which the ON CONFLICT condition is true, adding evaluation errors to ``errors``."""
        errors_by_row: dict[int, CrateError] = {}
        columns = found.columns | _take_columns(others, found.positions) | found.list_system_columns(ids, [condition])
        (holds,) = evaluate(self._services.engine, (condition,), columns, len(found.positions), context, errors_by_row)
        errors.update({found.positions[row]: error for row, error in errors_by_row.items()})
        return found.take([row for row, is_true in enumerate(holds.to_pylist()) if is_true])

    async def _write(
        self,
        candidates: Candidates,
        found: ReadRows,
        batch: pa.RecordBatch,
        outcome: UpdateOutcome,
        rule: ConflictRule | None,
        moves: PendingMoves | None,
        *,
        wants_rows: bool,
    ) -> dict[int, str | KeyRefusal]:
        """Write the new rows if they still have the versions read, and return the refusals by position."""
        positions, definition = found.positions, found.layout.definition
        ids, shards = ids_at(candidates.ids, positions), [candidates.shards[position] for position in positions]
        writes = RowWrites(
            definition=definition, kind="index", ids=ids, shards=shards, rows=batch, expected=found.versions, rule=rule
        )
        if moves is None:
            report = await self._services.router.write(writes, wants_versions=wants_rows)
        else:
            report, ids = await self.mover.write(writes, found.layout, found.columns, moves)
        if outcome.record_write(report, positions) and wants_rows:
            outcome.pieces.append(WrittenRows.from_write(found.layout, replace(writes, ids=ids), report, positions))
        return {positions[i]: report.refused[i] for i in sorted(report.refused)}


def fail_rows(
    errors: dict[int, CrateError], rows: Iterable[int], error: CrateError | StaleRouting, *, written: int
) -> None:
    """Add the error that has interrupted a write to ``errors`` for its remaining rows, or raise it if none was written.

    A write that raises has therefore changed nothing, and the caller of any other learns its exact count.
    """
    if not written and not any(isinstance(earlier, OutcomeUnknown) for earlier in errors.values()):
        raise error
    errors.update(dict.fromkeys(rows, error if isinstance(error, CrateError) else ShardUnavailable(str(error))))


def _list_others(positions: list[int], some: list[int]) -> list[int]:
    return [] if some == positions else sorted(set(positions).difference(some))


def _take_columns(columns: Mapping[int, pa.Array], positions: list[int]) -> dict[int, pa.Array]:
    indexes = np.array(positions if columns else (), np.int64)
    return {key: array if are_all_rows(indexes, len(array)) else array.take(indexes) for key, array in columns.items()}


def _take_rows(values: TargetValues, positions: list[int]) -> TargetValues:
    return [values[row] for row in positions] if isinstance(values, list) else values.take(pa.array(positions))


def split_first_occurrences(
    pending: list[int], ids: Sequence[str], *, keeps_order: bool
) -> tuple[list[int], list[int]]:
    """Split the pending positions into the first occurrence of each id and the rest.

    With ``keeps_order``, the first list ends at the first repeated id, so that all of it precedes the rest.
    """
    if not (ids.has_repeats if isinstance(ids, IdArray) else len(set(ids_at(ids, pending))) < len(pending)):
        return pending, []
    seen: set[str] = set()
    first: list[int] = []
    rest: list[int] = []
    for position, row_id in zip(pending, ids_at(ids, pending), strict=True):
        if row_id in seen or (rest and keeps_order):
            rest.append(position)
        else:
            seen.add(row_id)
            first.append(position)
    return first, rest


def _count_retry(rounds: int, bound: int) -> int:
    """Return ``rounds`` plus one, or raise VersionConflict if that reaches ``bound``."""
    if rounds + 1 >= bound:
        raise make_conflict_error(bound)
    return rounds + 1


def make_conflict_error(attempts: int) -> VersionConflict:
    return VersionConflict(f"Rows changed by other writers in each of {attempts} attempts")
