"""Applies writes to a shard copy: checks each row, appends it to the translog and adds it to the write buffer.

This path determines the latency of an insert. Nothing is buffered unless it was logged, so a full disk refuses a batch
without side effects. Nothing is logged that a segment could not store: invalid UTF-8 would block every refresh and
every later opening of the shard.

Start at ``ShardWriter._write``. Inserting the ids a and b, where a exists, refuses a as a duplicate (``_decide``), and
logs and buffers b under the next sequence number (``_log_and_apply``). ``write_row`` and ``write_rows`` are shortcuts
for a few rows. Samples of series go to the buffer's *head*, which stores each series' labels once.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import (
    BadRequest,
    CrateError,
    NotUtf8,
    OutcomeUnknown,
    SegmentBuildFailed,
    ShardFailed,
    StaleRouting,
)
from cratepy.model.catalog.table_blocks import check_not_cold
from cratepy.model.plan.transactions import TransactionStamp
from cratepy.model.series_rows import SeriesRows
from cratepy.resources.work_budget import is_on_event_loop, spend_work
from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.drafts.changes import DraftChanges
from cratepy.storage.drafts.draft import Draft
from cratepy.storage.head.series_head import PreparedRows, SeriesHead
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.index.allowances import checking_duplicates
from cratepy.storage.index.unique_keys import list_unique_keys
from cratepy.storage.io.filesystem import is_disk_full
from cratepy.storage.operations import DEFAULT_RULE, KeyRefusal, Refusal, WriteBatch, WriteResult
from cratepy.storage.read.lookup import (
    RowHolder,
    RowLocation,
    RowLocations,
    ShardState,
    are_all_new,
    find_row,
    find_rows,
    mark_new_ids,
    row_version_info,
)
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.rows.tuple_rows import TupleRow, TupleRows
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.segment.wanted_keys import WantedIds
from cratepy.storage.translog.log_batches import LoggedOperation
from cratepy.storage.translog.records import NO_SCHEMA, LoggedRows, RecordHeader
from cratepy.storage.translog.series_records import HeadNumbering
from cratepy.storage.unique.checks import UniqueCheck
from cratepy.storage.write.decisions import Decision, decide, decide_all_new, decide_distinct
from cratepy.storage.write.draft_writes import (
    add_to_draft,
    check_locks,
    check_new_rules,
    choose_mode,
    decide_committed,
    refuse_reinserted,
)
from cratepy.storage.write.key_changes import read_key_changes
from cratepy.storage.write.sealed_times import check_sealed_times
from cratepy.storage.write.series_writes import find_head, find_uncertain_rows
from cratepy.types.utf8 import find_invalid_utf8, is_utf8

#: A larger batch is split in two, so that each translog record stays below its size limit.
_SPLIT_BYTES: Final = limits.TRANSLOG_RECORD_BYTES_MAX // 2
#: The most bytes that a row of series takes in any record beyond its columns, which is mostly its id.
_SERIES_ROW_BYTES: Final = 256
#: The time for giving a row of series its id and its labels.
_EXPAND_ROW_NS: Final = 1_000
#: From this many rows on, the ids of updates and deletes are handled as one Arrow array.
_ARRAY_IDS_MIN: Final = 128
#: From this many ids on, they are checked for being new in bulk: 0.3 µs per id instead of 0.7 plus 0.5 per segment.
_BULK_CHECK_IDS_MIN: Final = 24
#: Up to this many rows, Arrow validates a whole batch faster than Python can visit its columns.
_VALIDATED_ROWS_MAX: Final = 512


class ShardWriter:
    """Writes new and replayed operations to one shard copy. ``write`` is thread-safe."""

    def __init__(self, core: ShardCore) -> None:
        self._core = core

    def write(self, batch: WriteBatch, *, is_awaited: bool = False) -> WriteResult:
        """Check, log and buffer a batch. Raises ShardFailed, StaleRouting, DiskFull, SegmentBuildFailed and NotUtf8."""
        if isinstance(batch.rows, SeriesRows):
            assert isinstance(batch.ids, SeriesIds)
            if (result := self._write_series(batch, batch.ids, is_awaited=is_awaited)) is not None:
                return result
            ids, rows = batch.ids.expand()
            batch = replace(batch, ids=ids, rows=rows)
        if isinstance(batch.rows, pa.RecordBatch):
            _check_utf8(batch.rows)
        try:
            if batch.transaction is not None:
                return self._write_draft(batch, batch.transaction)
            return self._write(batch, is_awaited=is_awaited)
        except UnicodeEncodeError as error:
            raise _lone_surrogate_error(error) from error

    def _write(self, batch: WriteBatch, *, is_awaited: bool) -> WriteResult:
        """Apply a batch, splitting it if it is very large and using the fast path for a single tuple row."""
        if (
            isinstance(batch.rows, pa.RecordBatch)
            and batch.rows.get_total_buffer_size() > _SPLIT_BYTES
            and batch.rows.nbytes > _SPLIT_BYTES
        ):
            return self._write_in_two(batch)
        if isinstance(batch.rows, TupleRow) and (batch.kind == "insert") == (batch.expected is None):
            written = self._write_row(
                batch.ids[0],
                batch.rows,
                primary_term=batch.primary_term,
                is_awaited=is_awaited,
                operation=batch.operation,
                expected=None if batch.expected is None else batch.expected[0],
            )
            if written is not None:
                return WriteResult(written[0], (), written[1], (written[2],), batch.primary_term)
        core, hashes = self._core, None
        if len(batch.ids) >= (limits.WRITE_ARRAY_INSERTS_ROWS if batch.kind == "insert" else _ARRAY_IDS_MIN):
            ids = IdArray.of(batch.ids)
            batch = replace(batch, ids=ids)
            # Compute the hashes before taking the write lock.
            assert len(ids.hashes) == len(ids)
        elif isinstance(batch.ids, IdArray):
            hashes = batch.ids.known_hashes
            batch = replace(batch, ids=batch.ids.texts)
        with core.write_lock:
            if (done := self._admit(batch)) is not None:
                return done
            first_seq_no = core.history.max_seq_no + 1
            try:
                if core.layout.has_sealed_times:
                    check_sealed_times(core, batch.rows, () if batch.kind == "insert" else batch.ids)
                # A mirror takes its rows in another order than their source did, which has checked them.
                if batch.rule or (batch.rows is not None and not batch.is_mirrored and list_unique_keys(core.layout)):
                    return self._write_unique(batch, first_seq_no, hashes, is_awaited=is_awaited)
                decision = self._decide(batch, first_seq_no, hashes)
            except SegmentDamaged as error:
                raise core.health.fail_with(error) from error
            if core.drafts.is_active or (core.drafts.recorded and batch.kind == "delete"):
                check_locks(core, batch, decision, None, None, choose_mode(batch, None))
            if batch.versions is not None:
                is_all_new = decision.is_all_new and max(batch.versions) == 1
                decision = replace(decision, versions=batch.versions, is_all_new=is_all_new)
            position = self._log_and_apply(batch, decision, first_seq_no, is_awaited=is_awaited)
        return WriteResult(position, decision.failures, first_seq_no, decision.versions, batch.primary_term)

    def _write_unique(
        self, batch: WriteBatch, first_seq_no: int, hashes: np.ndarray | None, *, is_awaited: bool
    ) -> WriteResult:
        """Check a batch against the unique indexes too, and write the rows that its rule lets pass."""
        core, rule, layout = self._core, batch.rule or DEFAULT_RULE, self._core.layout
        assert isinstance(batch.rows, pa.RecordBatch | TupleRow)
        keys = list_unique_keys(layout)
        with self._deciding_slowly(batch.primary_term), checking_duplicates():
            unique = UniqueCheck(keys, batch.rows, core.state, layout, core.cache, rule.unchanged)
            decision = None if unique.has_suspects else self._decide(batch, first_seq_no, hashes)
            if decision is None or (decision.failures and rule.scope != "row"):
                decision = decide(batch, self._locate(batch), first_seq_no, unique)
        if core.drafts.is_active:
            check_locks(core, batch, decision, unique, None, choose_mode(batch, unique))
        if not rule.is_trial:
            self._log_and_apply(batch, decision, first_seq_no, is_awaited=is_awaited)
            unique.record_written(decision.accepted)
        return WriteResult(core.log.position, decision.failures, first_seq_no, decision.versions, batch.primary_term)

    @contextlib.contextmanager
    def _deciding_slowly(self, primary_term: int) -> Iterator[None]:
        """Keep the event loop from waiting for the write lock during a decision, which may hash whole segments.

        Raise StaleRouting if it has meanwhile changed the copy's role or the table's rules.
        """
        core, layout = self._core, self._core.layout
        if is_on_event_loop():
            yield
            return
        with core.write_lock.waiting_for_disk():
            yield
        self._check_may_write(primary_term)
        if core.layout is not layout and _describe_rules(core.layout) != _describe_rules(layout):
            raise StaleRouting(f"the definition of {core} has changed")

    def _write_draft(self, batch: WriteBatch, stamp: TransactionStamp) -> WriteResult:
        """Check a batch of a transaction like any other, and add it to that transaction's draft. Raises RowLocked."""
        core, rule, unique, keys_changed = self._core, batch.rule or DEFAULT_RULE, None, None
        assert not isinstance(batch.rows, SeriesRows)
        if isinstance(batch.rows, TupleRow):
            batch.rows.serialize()  # A lone surrogate must fail its statement, and not the commit.
        with core.write_lock:
            self._admit(batch)
            draft, layout, first_seq_no = core.drafts.get_open(stamp), core.layout, core.drafts.next_seq_no
            state, keys = core.state.with_draft(draft.buffer), list_unique_keys(layout)
            try:
                with self._deciding_slowly(batch.primary_term), checking_duplicates():
                    if layout.has_sealed_times:
                        check_sealed_times(core, batch.rows, () if batch.kind == "insert" else batch.ids)
                    if batch.rows is not None and (keys or batch.rule):
                        unique = UniqueCheck(keys, batch.rows, state, layout, core.cache, rule.unchanged)
                    locations = self._locate_together(batch, state) if unique is None else self._locate(batch, state)
                    if isinstance(locations, RowLocations):
                        decision = decide_distinct(batch, locations)
                    else:
                        decision = decide(batch, locations, first_seq_no, unique)
                    if batch.key_columns is not None and not rule.is_trial:
                        keys_changed = read_key_changes(batch, decision.accepted, state, layout)
                decision = refuse_reinserted(core, batch, decision)
                mode = choose_mode(batch, unique)
                check_locks(core, batch, decision, unique, draft, mode)
                if not rule.is_trial:
                    add_to_draft(core, batch, decision, unique, locations, mode)
            except SegmentDamaged as error:
                raise core.health.fail_with(error) from error
        failures, versions = decision.failures, decision.versions
        return WriteResult(core.log.position, failures, first_seq_no, versions, batch.primary_term, keys_changed)

    def check_changes(self, draft: Draft, changes: DraftChanges, primary_term: int) -> None:
        """Raise an error unless the copy would still accept a draft's rows. Once they have committed, it has to."""
        core = self._core
        with core.write_lock:
            self._check_may_write(primary_term)
            self._check_buffer_space(is_delete=not changes.ids)
            if core.layout.has_sealed_times:
                check_sealed_times(core, changes.rows, draft.replaced_ids)
            check_new_rules(draft, core.layout)

    def apply_changes(self, changes: DraftChanges, primary_term: int, request_id: str) -> int:
        """Write those changes whose rows still have their base versions, and return the last sequence number.

        A refresh shows all of them or none. With a ``request_id``, this write is the commit itself. Otherwise the
        commit has happened, and not even a seal refuses it.
        """
        core = self._core
        make_batch = partial(WriteBatch, primary_term=primary_term, operation=request_id)
        batches = (
            [make_batch(kind="delete", ids=_pack_ids(changes.deleted_ids), rows=None)] if changes.deleted_ids else []
        )
        if changes.ids:
            batches.append(make_batch(kind="index", ids=_pack_ids(changes.ids), rows=changes.rows))
        with core.write_lock:
            core.raise_if_unusable()
            # The event loop must not wait for the lock while a large commit is looked up.
            with contextlib.nullcontext() if is_on_event_loop() else core.write_lock.waiting_for_disk():
                try:
                    decisions = [
                        decide_committed(batch, changes, self._locate_together(batch, core.state)) for batch in batches
                    ]
                except SegmentDamaged as error:
                    raise core.health.fail_with(error) from error
            self._begin_term(primary_term, is_committed=not request_id)
            for batch, decision in zip(batches, decisions, strict=True):
                self._log_and_apply(batch, decision, core.history.max_seq_no + 1, is_awaited=core.layout.is_synchronous)
            return core.history.max_seq_no

    def _locate_together(self, batch: WriteBatch, state: ShardState) -> dict[str, RowLocation] | RowLocations:
        """Do what :meth:`_locate` does, but return arrays if the ids are many and distinct."""
        if isinstance(ids := _pack_ids(batch.ids), IdArray) and not ids.has_repeats:
            return find_rows(state, WantedIds(ids, _keyed_rows(batch), self._core.layout.key_recipe))
        return self._locate(batch, state)

    def _locate(self, batch: WriteBatch, state: ShardState | None = None) -> dict[str, RowLocation]:
        """Return the location of each id of a batch that has a row."""
        ids, state = batch.ids, state or self._core.state
        if len(ids) < _ARRAY_IDS_MIN:
            found = [find_row(state, row_id) for row_id in ids]
        else:
            locations = find_rows(state, WantedIds(IdArray.of(ids), _keyed_rows(batch), self._core.layout.key_recipe))
            found = [] if locations.is_empty else list(map(locations.at, range(len(ids))))
        return {row_id: location for row_id, location in zip(ids, found, strict=False) if location is not None}

    def _admit(self, batch: WriteBatch) -> WriteResult | None:
        """Raise an error unless the copy takes the batch now. Return its original result if it is a retry."""
        core = self._core
        self._check_may_write(batch.primary_term)
        if batch.is_mirrored and core.layout.definition.mirror_of is None:
            raise StaleRouting(f"{core} is no mirror any more")
        if batch.operation and (done := core.deduplicator.find(batch.operation, position=core.log.position)):
            return done
        if core.builds.problem is not None or core.is_other_copy_full:
            self._check_buffer_space(is_delete=batch.kind == "delete")
        return None

    def _write_series(self, batch: WriteBatch, ids: SeriesIds, *, is_awaited: bool) -> WriteResult | None:
        """Insert rows of series into the head. Return None, having done nothing, if they need their ordinary form."""
        core, count = self._core, len(ids)
        _check_utf8(ids.rows.points)
        with core.write_lock:
            if (done := self._admit(batch)) is not None:
                return done
            if core.drafts.is_active or batch.transaction is not None:
                return None
            head = find_head(core.state.active, ids, quota_bytes=core.buffer_bytes_max)
            if head is None or ids.key.recipe != core.layout.key_recipe or batch.rule or list_unique_keys(core.layout):
                return None
            prepared = head.prepare(ids.rows)
            if head.measure_prepared(prepared) + count * _SERIES_ROW_BYTES > _SPLIT_BYTES:
                return None  # The record that an older replica gets has to fit too.
            if prepared.new_series is not None:
                _check_utf8(prepared.new_series)
            try:
                if core.layout.has_sealed_times:
                    check_sealed_times(core, prepared.rows, ())
                failures = self._find_duplicates(batch, head, prepared)
            except SegmentDamaged as error:
                raise core.health.fail_with(error) from error
            first_seq_no = core.history.max_seq_no + 1
            versions = [1] * count
            if failures:
                for row, _ in failures:
                    versions[row] = 0
                if len(failures) == count:
                    # A refusal may depend on a row that is not durable yet, so the reply waits for that too.
                    return WriteResult(core.log.position, failures, first_seq_no, versions, batch.primary_term)
                prepared = head.prepare(prepared.rows.take(np.flatnonzero(versions)))
            header = RecordHeader(
                "series", NO_SCHEMA, first_seq_no, batch.primary_term, operation=batch.operation, refused=failures
            )
            in_head = HeadNumbering(head.identity, prepared.numbering)
            try:
                core.log.append_series(header, SeriesIds(prepared.rows, head.key), in_head, is_awaited=is_awaited)
            except OSError as error:
                raise self._on_append_error(error) from error
            self._record_request(header, prepared.rows.num_rows)
            self._apply_series(header, head, prepared)
            return WriteResult(core.log.position, failures, first_seq_no, versions, batch.primary_term)

    def _find_duplicates(
        self, batch: WriteBatch, head: SeriesHead, prepared: PreparedRows
    ) -> list[tuple[int, Refusal]]:
        """Return the rows of series whose keys exist, or belong to an earlier row of their batch."""
        core = self._core
        uncertain = find_uncertain_rows(core.state, core.layout, head, prepared)
        if not len(uncertain):
            return []
        spend_work(_EXPAND_ROW_NS * len(uncertain))
        ids, rows = SeriesIds(prepared.rows.take(uncertain), head.key).expand()
        looked_up = WriteBatch(kind="insert", ids=ids, rows=rows, primary_term=batch.primary_term)
        decision = self._decide_many(looked_up, ids, core.history.max_seq_no + 1)
        return [(uncertain.item(row), "duplicate") for row, _ in decision.failures]

    def _apply_series(self, header: RecordHeader, head: SeriesHead, prepared: PreparedRows) -> None:
        """Add logged rows of series to the head."""
        core = self._core
        if core.tombstones.by_id:
            core.tombstones.forget(SeriesIds(prepared.rows, head.key))
        first_seq_no = header.first_seq_no
        core.state.active.add_to_head(head, prepared, first_seq_no=first_seq_no, primary_term=header.primary_term)
        core.history.max_seq_no = first_seq_no + prepared.rows.num_rows - 1
        if not core.has_had_head:
            core.has_had_head = True
            core.health.on_change()

    def _record_request(self, header: RecordHeader, count: int) -> None:
        """Remember the outcome of a logged request that may be retried."""
        if header.operation:
            self._core.deduplicator.record(
                header.operation,
                count,
                first_seq_no=header.first_seq_no,
                primary_term=header.primary_term,
                versions=header.versions,
                refused=header.refused,
            )

    def write_row(
        self, id: str, row: TupleRow, *, primary_term: int, is_awaited: bool, operation: str = ""
    ) -> tuple[int, int] | None:
        """Log and buffer one row with a new id, and return its (translog position, seq_no).

        Returns None, having done nothing, if the id or a unique key may exist, or the request was already applied.
        Takes a third of the time of :meth:`write` and raises the same errors.
        """
        try:
            written = self._write_row(id, row, primary_term=primary_term, is_awaited=is_awaited, operation=operation)
        except UnicodeEncodeError as error:
            raise _lone_surrogate_error(error) from error
        return None if written is None else written[:2]

    def write_rows(self, rows: TupleRows, *, primary_term: int, is_awaited: bool) -> list[bool] | None:
        """Log and buffer those of a few rows whose ids are new, and return for each whether it was.

        In a table with unique indexes, do nothing and return None unless all ids and keys are new.
        """
        core = self._core
        with core.write_lock:
            self._check_may_write(primary_term)
            if core.builds.problem is not None or core.is_other_copy_full:
                self._check_buffer_space(is_delete=False)
            if core.drafts.is_active:
                return None
            try:
                for values in rows.values if core.layout.has_sealed_times else ():
                    check_sealed_times(core, TupleRow(rows.schema, values), ())
                are_new = mark_new_ids(core.state, rows.ids)
                unique = None
                if keys := list_unique_keys(core.layout):
                    with checking_duplicates():
                        unique = UniqueCheck(keys, rows, core.state, core.layout, core.cache)
                    if unique.has_suspects or not all(are_new):
                        return None
                if not all(are_new):
                    rows = rows.take([index for index, is_new in enumerate(are_new) if is_new])
                if rows:
                    self._put_new_rows(rows, primary_term, is_awaited=is_awaited)
                if unique is not None:
                    unique.record_written()
            except SegmentDamaged as error:
                raise core.health.fail_with(error) from error
            except UnicodeEncodeError as error:
                raise _lone_surrogate_error(error) from error
        return are_new

    def _put_new_rows(self, rows: TupleRows, primary_term: int, *, is_awaited: bool) -> None:
        core = self._core
        first = core.history.max_seq_no + 1
        try:
            size = core.log.append_new_rows(rows, first_seq_no=first, primary_term=primary_term, is_awaited=is_awaited)
        except OSError as error:
            raise self._on_append_error(error) from error
        if core.tombstones.by_id:
            core.tombstones.forget(rows.ids)
        core.state.active.add_new_rows(rows, first_seq_no=first, primary_term=primary_term, payload_bytes=size)
        core.history.max_seq_no = first + len(rows) - 1

    def _write_row(
        self,
        id: str,
        row: TupleRow,
        *,
        primary_term: int,
        is_awaited: bool,
        operation: str,
        expected: tuple[int, int] | None = None,
    ) -> tuple[int, int, int] | None:
        """Insert one new row, or replace the row that has the ``expected`` (seq_no, primary_term).

        Return its (translog position, seq_no, version), or None, having done nothing, if the condition fails or the
        request is a retry.
        """
        with self._core.write_lock:
            self._check_may_write(primary_term)
            return self._put_row(id, row, primary_term, is_awaited, operation, expected)

    def _put_row(
        self,
        id: str,
        row: TupleRow,
        primary_term: int,
        is_awaited: bool,
        operation: str,
        expected: tuple[int, int] | None,
    ) -> tuple[int, int, int] | None:
        """Do the work of :meth:`_write_row`. The caller holds the write lock, and has checked the primary term."""
        core = self._core
        state = core.state
        if core.drafts.is_active or (operation and core.deduplicator.has(operation)):
            return None
        if core.builds.problem is not None or core.is_other_copy_full:
            self._check_buffer_space(is_delete=False)
        version, unique = 1, None
        try:
            if core.layout.has_sealed_times:
                check_sealed_times(core, row, () if expected is None else (id,))
            location = find_row(state, id)
            if location is not None:
                seen_seq_no, seen_term, version = row_version_info(location)
                if expected != (seen_seq_no, seen_term):
                    return None
                version += 1
            elif expected is not None:
                return None
            if keys := list_unique_keys(core.layout):
                if not is_on_event_loop():
                    return None  # The check may take long, for which ``_write_unique`` provides.
                with checking_duplicates():
                    unique = UniqueCheck(keys, row, state, core.layout, core.cache)
                    if unique.has_suspects and unique.find_refusal(0, id, DEFAULT_RULE) is not None:
                        return None
        except SegmentDamaged as error:
            raise core.health.fail_with(error) from error
        seq_no = core.history.max_seq_no + 1
        try:
            size = core.log.append_row(
                id,
                row,
                seq_no=seq_no,
                primary_term=primary_term,
                version=version,
                is_awaited=is_awaited,
                operation=operation,
            )
        except OSError as error:
            raise self._on_append_error(error) from error
        if operation:
            core.deduplicator.record(operation, 1, first_seq_no=seq_no, primary_term=primary_term, versions=version)
        if core.tombstones.by_id:
            core.tombstones.forget((id,))
        state.active.add_row(id, row, (seq_no, primary_term, version), size)
        if location is not None:
            _mark_dead(state.active, location[0], location[1:])
        core.history.max_seq_no = seq_no
        if unique is not None:
            unique.record_written()
        return core.log.position, seq_no, version

    def _check_may_write(self, primary_term: int) -> None:
        """Raise ShardFailed or StaleRouting unless the copy accepts a write of this primary term."""
        core = self._core
        core.raise_if_unusable()
        role = core.role
        if (
            primary_term != core.history.primary_term
            or not role.is_primary
            or role.writes_blocked_until
            or core.layout.refuses_writes
        ):
            self._begin_term(primary_term)

    def _check_buffer_space(self, *, is_delete: bool) -> None:
        """Raise SegmentBuildFailed if a copy of the shard has a full write buffer that it cannot turn into a segment.

        Deletes get some more space, because deleting the rows that cause the error cures it.
        """
        core = self._core
        has_delete_space = is_delete and core.state.active.buffered_bytes <= 2 * core.buffer_bytes_max
        if (core.is_buffer_full or core.is_other_copy_full) and not has_delete_space:
            raise SegmentBuildFailed(
                f"Shard {core.shard} of {core.layout.definition.name} refuses writes, because its write buffer is full "
                "and cannot be written as a segment; see sys.checks, and try again later"
            )

    def _begin_term(self, primary_term: int, *, is_committed: bool = False) -> None:
        """Check that the copy may accept a write of this primary term, and adopt the term if it is newer.

        Raise StaleRouting if the term is outdated, or if the copy is not the primary, is sealed for a resize, or is
        being handed over to another node. An expired handover block is cleared.
        """
        core = self._core
        if primary_term < core.history.primary_term or not core.role.is_primary:
            raise StaleRouting(f"primary term {primary_term} is over: {core} is at {core.history.primary_term}")
        if core.layout.is_sealed and not is_committed:
            raise StaleRouting(f"{core} is being replaced by shards of another number")
        if not is_committed or core.cold is not None:
            check_not_cold(core.layout.definition)
        if core.role.writes_blocked_until:
            if core.clock.monotonic() < core.role.writes_blocked_until:
                raise StaleRouting(f"{core} is being handed over to another node")
            core.role.writes_blocked_until = 0.0
        if primary_term != core.history.primary_term:
            core.history.begin_term(primary_term)

    def _on_append_error(self, error: OSError) -> CrateError:
        """Return the error to raise for a failed translog append.

        Unless the disk is merely full, this also fails the copy.
        """
        core = self._core
        if is_disk_full(error):
            return core.health.on_write_disk_full(error)
        return core.health.fail_with(error)

    def _decide(self, batch: WriteBatch, first_seq_no: int, hashes: np.ndarray | None = None) -> Decision:
        """Look up the batch's ids and decide which rows to accept, with which versions."""
        ids, state = batch.ids, self._core.state
        if batch.has_new_ids or batch.checked_at == first_seq_no - 1:
            return decide_all_new(len(ids))
        if isinstance(ids, IdArray):
            return self._decide_many(batch, ids, first_seq_no)
        can_be_plain = batch.expected is None and batch.kind != "delete"
        if can_be_plain and len(ids) >= _BULK_CHECK_IDS_MIN:
            if are_all_new(state, ids, hashes, rows=_keyed_rows(batch), recipe=self._core.layout.key_recipe):
                return decide_all_new(len(ids))
        if len(ids) >= _ARRAY_IDS_MIN:
            return self._decide_many(batch, IdArray.of(ids), first_seq_no)
        locations = self._locate(batch)
        is_plain = not locations and (len(ids) == 1 or len(set(ids)) == len(ids))
        if is_plain and can_be_plain:
            return decide_all_new(len(ids))
        return decide(batch, locations, first_seq_no)

    def _decide_many(self, batch: WriteBatch, ids: IdArray, first_seq_no: int) -> Decision:
        """Look up all ids of a large batch together, and decide the outcome of each row."""
        locations = find_rows(self._core.state, WantedIds(ids, _keyed_rows(batch), self._core.layout.key_recipe))
        if not ids.has_repeats:
            if locations.is_empty and batch.kind != "delete" and batch.expected is None:
                return decide_all_new(len(ids))
            return decide_distinct(batch, locations)
        known = ((row_id, locations.at(position)) for position, row_id in enumerate(ids.texts))
        return decide(batch, {row_id: location for row_id, location in known if location is not None}, first_seq_no)

    def _log_and_apply(self, batch: WriteBatch, decision: Decision, first_seq_no: int, *, is_awaited: bool) -> int:
        """Append the accepted rows to the translog and the buffer.

        Return the position that must be durable before replying.
        """
        core = self._core
        ids, rows = batch.ids, batch.rows
        assert not isinstance(rows, SeriesRows)
        versions: Sequence[int] | int = 1 if decision.is_all_new else decision.versions
        if decision.accepted is not None:
            if not decision.accepted:
                # A refusal may depend on a row that is not durable yet, so the reply waits for that too.
                return core.log.position
            if isinstance(ids, IdArray):
                ids = ids.take(np.array(decision.accepted))
            else:
                ids = [ids[row] for row in decision.accepted]
            versions = [decision.versions[row] for row in decision.accepted]
            assert not isinstance(rows, TupleRow), "a single row is accepted or refused as a whole"
            rows = None if rows is None else rows.take(pa.array(decision.accepted, pa.int32()))
        if not isinstance(versions, int) and not batch.is_mirrored and versions.count(1) == len(versions):
            versions = 1  # Lets replay skip the lookups. Not for a mirror, which may overwrite a row with version 1.
        term = batch.primary_term
        # A retry learns only that a unique index has not taken a row, and offers that row again.
        refused: list[tuple[int, Refusal]] = [
            (row, "conflict" if isinstance(reason, KeyRefusal) else reason) for row, reason in decision.failures
        ]
        try:
            size = core.log.append(
                ids,
                rows,
                first_seq_no=first_seq_no,
                primary_term=term,
                versions=versions,
                is_awaited=is_awaited,
                operation=batch.operation,
                refused=refused,
            )
        except OSError as error:
            raise self._on_append_error(error) from error
        if batch.operation:
            core.deduplicator.record(
                batch.operation,
                len(ids),
                first_seq_no=first_seq_no,
                primary_term=term,
                versions=versions,
                refused=refused,
            )
        self._apply(decision, ids, rows, first_seq_no, term, versions, size)
        return core.log.position

    def _apply(
        self,
        decision: Decision,
        ids: Sequence[str],
        rows: pa.RecordBatch | TupleRow | None,
        first_seq_no: int,
        primary_term: int,
        versions: Sequence[int] | int,
        payload_bytes: int,
        *,
        is_looked_up: bool = True,
    ) -> None:
        """Apply a logged decision to the write buffer.

        ``ids``, ``rows`` and ``versions`` cover only the accepted rows.
        """
        active = self._core.state.active
        first_row = active.row_count
        if rows is None:
            active.delete(ids, first_seq_no)
            self._core.tombstones.add(ids, first_seq_no=first_seq_no, primary_term=primary_term, versions=versions)
        else:
            if self._core.tombstones.by_id:
                self._core.tombstones.forget(ids)
            active.add(
                ids,
                rows,
                first_seq_no=first_seq_no,
                primary_term=primary_term,
                versions=versions,
                payload_bytes=payload_bytes,
                is_looked_up=is_looked_up,
            )
        # Mark old rows dead last, so that a reader that sees one dead can find its replacement.
        active.dead.update(first_row + ordinal for ordinal in decision.replaced_in_batch)
        for holder, numbers in decision.replaced:
            _mark_dead(active, holder, numbers)
        self._core.history.max_seq_no = first_seq_no + len(ids) - 1

    def _write_in_two(self, batch: WriteBatch) -> WriteResult:
        """Write an oversized batch as two halves and combine the results.

        Raises OutcomeUnknown if the second half fails, because the first one stays written.
        """
        rows = batch.rows
        assert isinstance(rows, pa.RecordBatch)
        middle = len(batch.ids) // 2
        if middle == 0:
            raise BadRequest(f"a row of {rows.nbytes} bytes is above {_SPLIT_BYTES}")

        def write_part(first: int, end: int) -> WriteResult:
            return self._write(
                WriteBatch(
                    kind=batch.kind,
                    ids=batch.ids[first:end],
                    rows=rows.slice(first, end - first),
                    primary_term=batch.primary_term,
                    expected=None if batch.expected is None else batch.expected[first:end],
                    operation=batch.operation and f"{batch.operation}/{first}",
                    is_mirrored=batch.is_mirrored,
                    versions=None if batch.versions is None else batch.versions[first:end],
                    rule=batch.rule,
                ),
                is_awaited=False,
            )

        parts = [write_part(0, middle)]
        try:
            parts.append(write_part(middle, len(batch.ids)))
        except OutcomeUnknown:
            raise
        except (CrateError, StaleRouting) as error:
            if isinstance(error, StaleRouting) and batch.operation:
                raise  # The new primary recognizes the first half when the batch is sent again.
            raise OutcomeUnknown(f"only a part of a large batch was written: {error}") from error
        failures = [*parts[0].failures, *((middle + row, why) for row, why in parts[1].failures)]
        versions = [*parts[0].versions, *parts[1].versions]
        return WriteResult(parts[1].position, failures, parts[0].first_seq_no, versions, parts[0].primary_term)

    # --- replay ------------------------------------------------------------------------------------------------------

    def log_replicated(self, operation: LoggedOperation) -> None:
        """Append an operation from the primary to the translog. Raises ShardFailed and DiskFull."""
        core = self._core
        try:
            core.log.append_replicated(operation, is_awaited=core.layout.is_synchronous)
        except OSError as error:
            raise self._on_append_error(error) from error

    def apply_logged(self, header: RecordHeader, ids: Sequence[str], rows: LoggedRows, payload_bytes: int) -> None:
        """Apply an already logged operation to the write buffer, on replay or on a replica.

        Each row replaces any row with its id.
        """
        core = self._core
        if header.first_seq_no <= core.history.max_seq_no:
            raise ShardFailed(f"{core.directory}: the translog repeats sequence number {header.first_seq_no}")
        core.history.record_logged(header.first_seq_no, header.primary_term)
        if isinstance(rows, SeriesRows):
            assert isinstance(ids, SeriesIds)
            if (head := find_head(core.state.active, ids, quota_bytes=core.buffer_bytes_max)) is not None:
                self._apply_series(header, head, head.prepare(rows))
                self._record_request(header, len(ids))
                return
            # This copy's head began at another time than the writer's, for example before the table was altered.
            ids, expanded = ids.expand()
            self.apply_logged(header, ids, expanded, expanded.nbytes + ids.array.nbytes)
            return
        if len(ids) >= _ARRAY_IDS_MIN:
            ids = IdArray.of(ids)
        if header.versions == 1 and rows is not None:
            # All versions are 1, so the ids are new and distinct and need no lookup.
            decision = decide_all_new(len(ids))
        else:
            self.index_pending_rows()
            again = WriteBatch(
                kind="delete" if rows is None else "index", ids=ids, rows=rows, primary_term=header.primary_term
            )
            decision = self._decide(again, header.first_seq_no)
            assert not decision.failures, "an operation of the translog is always possible"
        self._record_request(header, len(ids))
        term, versions = header.primary_term, header.versions
        self._apply(decision, ids, rows, header.first_seq_no, term, versions, payload_bytes, is_looked_up=False)

    def index_pending_rows(self) -> None:
        """Index the replayed rows by id. Call before any lookup and at the end of a replay."""
        state = self._core.state
        state.active.index_pending_rows()
        if state.frozen is not None:
            state.frozen.index_pending_rows()


def _pack_ids(ids: Sequence[str]) -> Sequence[str]:
    return IdArray.of(ids) if len(ids) >= _ARRAY_IDS_MIN else ids


def _describe_rules(layout: Layout) -> object:
    """Return the parts of a table's definition that decide whether a row is accepted."""
    return [key.signature for key in list_unique_keys(layout)], layout.definition.seal


def _keyed_rows(batch: WriteBatch) -> pa.RecordBatch | None:
    """Return the batch's rows if its ids were just made from them. An update has the ids that its rows always had."""
    return batch.rows if isinstance(batch.rows, pa.RecordBatch) and batch.kind == "insert" else None


def _mark_dead(active: WriteBuffer, holder: RowHolder, rows: Sequence[int]) -> None:
    """Record in the active buffer that rows of ``holder`` are deleted. Searches see this after the next refresh."""
    if holder is active:
        active.dead.update(rows)
    elif isinstance(holder, LiveSegment):
        active.segment_deletes.setdefault(holder.segment.number, []).extend(rows)
    else:
        active.frozen_deletes.extend(rows)


def _check_utf8(rows: pa.RecordBatch) -> None:
    """Raise NotUtf8 if any string in the batch is invalid.

    This is a last check; callers report bad rows to the client earlier.
    """
    if rows.num_rows <= _VALIDATED_ROWS_MAX:
        with contextlib.suppress(pa.ArrowInvalid):
            rows.validate(full=True)
            return
    for name, array in zip(rows.schema.names, rows.columns, strict=True):
        if not is_utf8(array):
            row, why = next(iter(find_invalid_utf8(array).items()))
            raise NotUtf8(f"Column {name} of row {row + 1} of the batch: {why}; nothing of the batch was written")


def _lone_surrogate_error(error: UnicodeEncodeError) -> NotUtf8:
    """Return the error for a string with a lone surrogate, which has no UTF-8 encoding and so cannot be logged."""
    shown = error.object[error.start]
    return NotUtf8(f"Character {error.start + 1} of a text (U+{ord(shown):04X}) is half of a surrogate pair")
