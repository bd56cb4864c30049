"""Provides :class:`Shard`, the entry point for reading and writing one shard copy.

A row goes through these stages:

  write    checked (versions, uniqueness) → translog (page cache) → write buffer; visible to ``get``
  sync     the translog is fsynced and the row is durable; the store's committer syncs for many writers
  refresh  visible to ``scan``, and the rows it replaced disappear at the same moment
  build    buffer → segment, when the buffer is large or old; this is also a refresh
  merge    adjacent segments → one segment, concurrently with everything else
  flush    segments are fsynced → new manifest → old translog removed

The work is done by :mod:`cratepy.storage.write.writer`, :mod:`cratepy.storage.maintenance.maintainer` and
:mod:`cratepy.storage.maintenance.merger`. They share the state and the locks in :mod:`cratepy.storage.core`.
Operations that involve other copies are under :attr:`Shard.replication`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CopiesBehind, CrateError, DiskFull, SegmentBuildFailed, ShardFailed, StaleRouting, ViewLost
from cratepy.model.catalog.full_text import TextQuery
from cratepy.model.catalog.rollups import ShardMark
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.resources.work_budget import TOO_SLOW, is_on_event_loop, run_if_warm, spend_bytes
from cratepy.runtime.clock import Clock
from cratepy.storage.buffer.buffered_segment import BufferedSegment, LiveRange, SearchableSegment
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.chunks.statistics import combine_bounds
from cratepy.storage.cold.reader import ColdReader
from cratepy.storage.core.build_attempts import BuildProblem
from cratepy.storage.core.change_tracking import Snapshot, cover_added_rows, cover_bounds, newer_than
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.core.health import DEFERRABLE_ERRORS
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.drafts.changes import DraftChanges
from cratepy.storage.drafts.draft import Draft
from cratepy.storage.drafts.views import add_committed, add_uncommitted, locate_rows
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.index.allowances import checking_duplicates
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.maintenance.downloading import ReadFile, download_segments
from cratepy.storage.maintenance.index_files import has_wanted_files
from cratepy.storage.maintenance.maintainer import ShardMaintainer
from cratepy.storage.maintenance.merger import Pause, ShardMerger, no_pause
from cratepy.storage.maintenance.run_planning import fills_half_a_block
from cratepy.storage.maintenance.scrub import scrub
from cratepy.storage.maintenance.summarizing import can_summarize, load_summary, summarize
from cratepy.storage.manifest import Manifest
from cratepy.storage.opening import open_copy
from cratepy.storage.operations import (
    NO_POSITION,
    Bounds,
    ColumnRange,
    SearchRequest,
    ShardStats,
    WriteBatch,
    WriteResult,
)
from cratepy.storage.read.column_lookup import get_columns
from cratepy.storage.read.fetching import ShardView
from cratepy.storage.read.lookup import (
    ShardState,
    are_all_new_ids,
    get_rows,
    last_buffered_seq_no,
    list_missing_ids,
    read_located,
)
from cratepy.storage.read.read_budget import BudgetSpent, ReadBudget
from cratepy.storage.read.scanning import ChooseBlocks, LiveBlock, live_blocks, stores_large_integer
from cratepy.storage.replica.change_feed import ChangeFeed
from cratepy.storage.replica.follower import PrimaryHistory
from cratepy.storage.replica.replication import ShardReplication
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.rows.tuple_rows import TupleRow, TupleRows
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.cold_segments import ColdSegments
from cratepy.storage.segment.segment import LiveSegment, Segment, verify_segment
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.shard_stats import measure_segments, shard_metrics, shard_stats
from cratepy.storage.summary.summary_file import CopySummary
from cratepy.storage.text.buffered_words import find_rows, has_searchable_lines, plan_word_test
from cratepy.storage.text.matches import Matches
from cratepy.storage.text.row_search import RowSearch
from cratepy.storage.text.shard_text import ShardText
from cratepy.storage.text.top_k import ShortSearch
from cratepy.storage.tombstones import read_tombstones
from cratepy.storage.unique.duplicates import find_duplicate
from cratepy.storage.write.writer import ShardWriter
from cratepy.types.time_spans import Spans, cover

#: How many times a search is tried when a merge removes its segments before it has opened them.
_STATE_ATTEMPTS: Final = 8


@dataclass(slots=True)
class _PinnedRows:
    """The rows of a statement's view, and their last operation. They are None as long as the copy may stay idle."""

    state: ShardState | None = None
    seq_no: int = -1
    has_drafts: bool = False


class Shard:
    """One open shard copy. Created by :meth:`ShardStore.open_shard`. Thread-safe."""

    def __init__(
        self,
        definition: TableDefinition,
        shard: int,
        allocation_id: str,
        *,
        directory: Path,
        files: FileSystem,
        clock: Clock,
        cache: ColumnCache,
        primary_term: int,
        create: bool,
        following: PrimaryHistory | None = None,
        cold_reader: ColdReader | None = None,
        find_replay_quota: Callable[[], int] = lambda: limits.SHARD_BUFFER_BYTES_MAX,
    ) -> None:
        self.table_uuid = definition.uuid
        self.shard = shard
        self.allocation_id = allocation_id
        self._core = ShardCore(
            definition, shard, allocation_id, directory=directory, files=files, clock=clock, cache=cache
        )
        #: Set in the result of :meth:`as_of`.
        self._snapshot: Snapshot | None = None
        #: Set in the results of :meth:`for_transaction` and :meth:`pin_rows`, with the object that they were made of.
        self._transaction_id = ""
        self._pinned: _PinnedRows | None = None
        self._origin: Shard | None = None
        self.drafts = self._core.drafts
        #: Hold this to change :attr:`drafts` or one of them.
        self.drafts_lock = self._core.write_lock.in_memory
        self._writer = ShardWriter(self._core)
        self._maintainer = ShardMaintainer(self._core)
        self._merger = ShardMerger(self._core)
        follower = open_copy(
            self._core,
            self._writer,
            self._maintainer,
            primary_term=primary_term,
            create=create,
            following=following,
            cold_reader=cold_reader,
            find_buffer_quota=find_replay_quota,
        )
        self.replication = ShardReplication(self._core, self._maintainer, follower)
        self.changes = ChangeFeed(self._core, self._maintainer)
        load_summary(self._core)

    # --- opening and closing -----------------------------------------------------------------------------------------

    def close(self) -> None:
        """Make all writes durable and release the files. The translog is replayed when the shard is next opened."""
        core = self._core
        core.health.is_closing = True
        with core.maintenance_lock:
            core.merges.wait_for_all()
            with core.write_lock:
                if core.health.is_closed:
                    return
                core.health.is_closed = True
                try:
                    with core.write_lock.waiting_for_disk():
                        core.log.close(is_healthy=core.health.failure is None)
                except OSError as error:
                    core.health.fail(error)
        core.release_caches(core.open_segments)

    def release_segments(self) -> None:
        """Let go of the segments of a closed copy, so that whatever still refers to the copy keeps no file mapped.

        Running scans keep the segments that they have.
        """
        self._core.release_segments()

    def make_idle(self, *, is_early: bool = False) -> bool:
        """Release the copy's files and memory until it is next used, and return True. Call on a worker thread.

        Return False, doing nothing, if the copy needs a refresh, a flush or a merge, or if its operations are not known
        to be on all in-sync copies. Raises ShardFailed if the translog cannot be synced.

        ``is_early`` means that the schedule of merges has not seen the settled copy yet. One with runs to join then
        stays active, so that they are joined once they are old.
        """
        core = self._core
        with core.maintenance_lock, core.write_lock:
            if not self._may_become_idle(is_early=is_early):
                return False
            with core.health.fail_on_error():
                with core.write_lock.waiting_for_disk():
                    core.log.release_file()
                # The copy may have been promoted or altered meanwhile.
                if not self._may_become_idle(is_early=is_early):
                    return False
                core.make_idle()
        return True

    def _may_become_idle(self, *, is_early: bool) -> bool:
        core = self._core
        if not core.health.is_usable or core.is_idle or (core.cold is not None and core.text.is_opening):
            return False
        if core.drafts.by_id:
            return False
        is_replicated = core.manifest.local_checkpoint >= core.manifest.max_seq_no
        if not is_replicated or self.needs_refresh or self.is_unflushed or not self._merger.check_settled():
            return False
        return not (is_early and self._merger.has_runs_to_join)

    @property
    def summary(self) -> CopySummary | None:
        """Return the summary of the rows that scans see, or None if there is none or the copy was written since."""
        core = self._core
        summary = core.summary
        if summary is None or summary.max_seq_no != core.history.max_seq_no or self._snapshot is not None:
            return None
        return summary if self._pinned is None or self._pinned.state is None else None

    @property
    def needs_summary(self) -> bool:
        """Return True if the copy is idle, and lacks an intact summary of its segments although it can have one."""
        core = self._core
        if not core.is_idle or not core.health.is_usable or not can_summarize(core):
            return False
        summary = self.summary
        return summary is None or summary.is_damaged or summary.segments != core.manifest.segments

    def summarize(self) -> None:
        """Make the summary if the copy needs one. It stays idle. Call on a worker thread."""
        if self.needs_summary:
            summarize(self._core)

    def fix_to_summary(self, summary: CopySummary) -> Shard | None:
        """Wake the copy, and return it with its scans fixed to the rows of a summary, or None if those have changed."""
        self.prepare_for_search()
        segments = self._core.state.searchable
        return self._fix_to(Snapshot(seq_no=-1, rows=0, segments=segments)) if self.summary is summary else None

    @property
    def is_idle(self) -> bool:
        """Return True if the next read or write opens the copy's segments first, and so belongs on a worker thread."""
        return self._core.is_idle

    @property
    def needs_attention(self) -> bool:
        """Return True unless the copy is idle, healthy and without background work."""
        core = self._core
        return not core.is_idle or core.is_wake_due or core.health.failure is not None

    @property
    def was_woken(self) -> bool:
        """Return True if the copy has been idle before."""
        return self._core.counters.wakes > 0

    @property
    def used_at(self) -> float:
        """Return the time at which the copy was last read, written or maintained, to about a second."""
        return self._core.used_at

    def wake(self) -> None:
        """Open the segments of an idle copy. Raises ShardFailed and DiskFull. Call on a worker thread."""
        self._core.wake()

    def watch(self, on_change: Callable[[], None]) -> None:
        """Set the function that is called, on any thread, whenever :attr:`needs_attention` may have changed."""
        self._core.health.on_change = on_change

    def __str__(self) -> str:
        return str(self._core)

    @property
    def failure(self) -> str | None:
        """Return the reason why the copy has permanently failed, or None."""
        return self._core.health.failure

    def fail(self, reason: str) -> None:
        """Mark the copy as failed, so that nothing more is read, written or acknowledged.

        Only the first reason is kept.
        """
        self._core.health.fail(reason)

    @property
    def was_created(self) -> bool:
        """Return True if the copy was newly created rather than opened from existing files."""
        return self._core.counters.was_created

    @property
    def is_closed(self) -> bool:
        """Return True if this shard copy object has been closed on this node."""
        return self._core.health.is_closed

    @property
    def is_closing(self) -> bool:
        """Return True from the moment at which closing begins, which ends background work with ShardFailed."""
        return self._core.health.is_closing or self._core.health.is_closed

    @property
    def layout(self) -> Layout:
        return self._core.layout

    @property
    def definition(self) -> TableDefinition:
        return self._core.layout.definition

    @property
    def is_sealed(self) -> bool:
        """Return True if the table is sealed for a resize, which changes its number of shards.

        The new shards may have taken over, so neither writes nor reads by key are allowed.
        """
        return self._core.layout.is_sealed

    def update_definition(self, definition: TableDefinition) -> None:
        """Apply a new table definition, unless it is older than the current one.

        New columns read as NULL in existing rows.
        """
        assert definition.uuid == self.table_uuid
        self._core.update_definition(definition)

    # --- writing -----------------------------------------------------------------------------------------------------

    def write(self, batch: WriteBatch, *, is_awaited: bool = False) -> WriteResult:
        """Check, log and buffer a batch. It is durable once the translog is synced up to the result's ``position``.

        ``is_awaited`` means that the write is not acknowledged before it is durable, so it need not reach the page
        cache before the sync. May build a segment or flush if the buffer or the translog is over its quota.

        Raises ShardFailed, StaleRouting if a newer primary is known, or DiskFull or SegmentBuildFailed, in which case
        nothing was written.
        """
        result = self._writer.write(batch, is_awaited=is_awaited)
        return self._finish_write(batch, result)

    def write_nowait(self, batch: WriteBatch, *, is_awaited: bool = False) -> WriteResult | None:
        """Write a small batch like :meth:`write`, or return None and write nothing if looking up its ids takes long."""
        result = run_if_warm(self._writer.write, batch, is_awaited=is_awaited)
        return None if result is None else self._finish_write(batch, result)

    def _finish_write(self, batch: WriteBatch, result: WriteResult) -> WriteResult:
        if batch.transaction is None:
            self._maintainer.enforce_limits(len(batch.ids))
        # A draft must rest on durable rows. With a unique index, any write may have freed one of its keys.
        elif not self.definition.unique_indexes and self.position_to_await(batch.ids) is None:
            return replace(result, position=NO_POSITION)
        return result

    def write_row(
        self, id: str, row: TupleRow, *, primary_term: int, is_awaited: bool, operation: str = ""
    ) -> tuple[int, int] | None:
        """Insert one row with a new id and return its (translog position, seq_no). A fast path for :meth:`write`.

        Returns None, having done nothing, if the id exists or the request was already applied. It never builds a
        segment or flushes, so the caller must keep the buffer and translog within their quotas.
        """
        return self._writer.write_row(id, row, primary_term=primary_term, is_awaited=is_awaited, operation=operation)

    def write_rows(self, rows: TupleRows, *, primary_term: int, is_awaited: bool) -> list[bool] | None:
        """Insert a few rows like :meth:`write_row`, and return for each whether it was written.

        If this raises or returns None, none was.
        """
        return self._writer.write_rows(rows, primary_term=primary_term, is_awaited=is_awaited)

    # --- transactions: see cratepy.storage.drafts ---

    def for_transaction(self, transaction_id: str) -> Shard:
        """Return this copy with reads by key that ask a transaction's draft first."""
        if not self.drafts.is_active:
            return self
        view = self._make_view()
        view._transaction_id = transaction_id
        return view

    def pin_rows(self) -> Shard:
        """Return this copy with all reads fixed to the rows of the last refresh. Does not wake an idle copy."""
        view = self._make_view()
        view._pinned = _PinnedRows()
        if not self.is_idle:
            view.fix_rows()
        return view

    def fix_rows(self) -> ShardState:
        """Return the rows of a pinned view. For a copy that was idle, call this before a commit changes it."""
        pinned = self._pinned
        assert pinned is not None
        if pinned.state is None:
            # A refresh sets the number after the state, so the state has at least these operations.
            pinned.seq_no = self._core.visibility.seq_no
            pinned.state = self._core.state
        return pinned.state

    def add_drafts(self, committed: Sequence[Draft], uncommitted: Draft | None) -> Shard:
        """Give a pinned view the commits that it may lack, in their order, and the reader's own draft. Return it."""
        assert self._pinned is not None
        state = self.fix_rows()
        for draft in committed:
            if draft.applied_seq_no is None or draft.applied_seq_no > self._pinned.seq_no:
                state = add_committed(state, draft, self.layout)
        self._pinned.state = state if uncommitted is None else add_uncommitted(state, uncommitted, self.layout)
        self._pinned.has_drafts = True
        return self

    def cover_drafts(self, source: str) -> Spans:
        """Return spans of a timestamp column with all rows that drafts add to a pinned view or hide in it."""
        return cover_bounds(self.bounds(source)) if self._pinned is not None and self._pinned.has_drafts else ()

    @property
    def is_fixed(self) -> bool:
        """Return True if this object reads a pinned view or a snapshot, which no refresh changes."""
        return self._pinned is not None or self._snapshot is not None

    def without_view(self) -> Shard:
        """Return the object that the store has for this copy."""
        return self._origin or self

    def _make_view(self) -> Shard:
        view = Shard.__new__(Shard)
        view.__dict__.update(self.__dict__, _origin=self.without_view())
        return view

    def _get_latest_state(self) -> ShardState:
        """Return the rows that a read by key sees unless they are pinned."""
        state = self._core.state
        draft = self.drafts.by_id.get(self._transaction_id) if self._transaction_id else None
        return state if draft is None else state.with_draft(draft.buffer)

    def _get_searched_state(self) -> ShardState:
        return self._core.state if self._pinned is None else self.fix_rows()

    def undo_draft(self, draft: Draft, first_step: int, end_step: int) -> None:
        """Do what :meth:`Draft.undo` does under the write lock."""
        with self._core.write_lock:
            draft.undo(first_step, end_step)

    def check_changes(self, draft: Draft, changes: DraftChanges, *, primary_term: int) -> None:
        """Raise an error unless the copy would still accept the changes of a draft."""
        self._writer.check_changes(draft, changes, primary_term)

    def apply_changes(self, changes: DraftChanges, *, primary_term: int, request_id: str = "") -> int:
        """Write the rows of a commit. See :meth:`ShardWriter.apply_changes`."""
        seq_no = self._writer.apply_changes(changes, primary_term, request_id)
        if not is_on_event_loop():
            with suppress(CrateError, StaleRouting):  # The rows are written, whatever becomes of their segment.
                self._maintainer.enforce_limits()
        return seq_no

    # --- replication ---

    @property
    def is_primary(self) -> bool:
        """Return True if this copy is the primary."""
        return self._core.role.is_primary

    @property
    def is_replica(self) -> bool:
        """Return True if this copy is a replica that applies a primary's operations."""
        return self.replication.is_replica

    @property
    def primary_term(self) -> int:
        """Return the term of this primary, or of the one that this replica follows."""
        return self._core.history.primary_term

    @property
    def last_seq_no(self) -> int:
        """Return the seq_no of the last operation applied to this copy."""
        return self._core.history.max_seq_no

    @property
    def durable_seq_no(self) -> int:
        """Return the last seq_no that counts as durable on this copy.

        With ``translog.durability`` ASYNC, all logged operations count.
        """
        core = self._core
        return core.log.synced[1] if core.layout.is_synchronous else core.log.tail[1]

    @property
    def global_checkpoint(self) -> GlobalCheckpoint | None:
        """Return the global checkpoint tracker, or None if there are no in-sync replicas."""
        return self._core.role.global_checkpoint

    @property
    def in_doubt_seq_no(self) -> int | None:
        """Return the last seq_no found when the copy was opened if in-sync replicas may still lack it, otherwise None.

        Replay has already put those operations into segments, so searches must wait until they are replicated.
        """
        return self._core.role.in_doubt_seq_no

    @property
    def has_unapplied_operations(self) -> bool:
        """Return True for a replica with logged operations of which it does not know yet that they are replicated."""
        return self.replication.logged_seq_no > self._core.history.max_seq_no

    @property
    def acknowledged_seq_no(self) -> int:
        """Return the last applied operation that a client may know of, from an acknowledgement or from a query."""
        core = self._core
        seq_no = core.history.max_seq_no
        if core.role.is_primary:
            known = self.replication.limit_to_global_checkpoint(self.durable_seq_no)
            return min(seq_no, max(known, core.visibility.required_seq_no))
        return seq_no

    @property
    def visible_seq_no(self) -> int:
        """Return the seq_no of the last operation that is visible to searches on this copy."""
        return self._core.visibility.seq_no

    # --- reading -----------------------------------------------------------------------------------------------------

    def get(
        self, ids: Sequence[str], sources: Sequence[str], bytes_max: int | None = None
    ) -> list[tuple[Any, ...] | None]:
        """Return the SQL values of the columns ``sources`` for each id, or None where there is no row.

        ``sources`` are storage names, such as ``c3``. Rows that are not refreshed yet are included. See
        :func:`cratepy.storage.read.lookup.get_rows`, also for ``bytes_max``.
        """
        core = self._core
        core.raise_if_unusable()
        try:
            if self._pinned is not None:
                return read_located(locate_rows(self.fix_rows(), ids), sources, core.layout)
            return get_rows(self._get_latest_state(), ids, sources, core.layout, bytes_max)
        except SegmentDamaged as error:
            raise core.health.fail_with(error) from error

    def get_nowait(
        self, ids: Sequence[str], sources: Sequence[str], bytes_max: int | None = None
    ) -> list[tuple[Any, ...] | None] | None:
        """Return what :meth:`get` does, or None if that needs a worker thread: the copy is idle, or the rows cold."""
        if self._transaction_id and self.drafts.may_lack_commit(ids):
            return None
        return None if self._core.is_idle else run_if_warm(self.get, ids, sources, bytes_max)

    def get_columns(
        self, ids: IdArray, definition: TableDefinition, budget: ReadBudget
    ) -> tuple[np.ndarray, pa.RecordBatch] | None:
        """Return many whole rows as :func:`~cratepy.storage.read.column_lookup.get_columns` does.

        Return None if :meth:`get` has to read them, as it does if the copy has other columns than ``definition``.
        """
        core = self._core
        core.raise_if_unusable()
        layout = core.layout
        if layout.definition.columns != definition.columns:
            return None
        try:
            found = get_columns(
                self._get_latest_state(), ids, [f"c{column.oid}" for column in definition.columns], layout, budget
            )
        except BudgetSpent:
            return None
        except SegmentDamaged as error:
            raise core.health.fail_with(error) from error
        return found if core.layout is layout else None

    def list_missing(self, ids: Sequence[str]) -> list[str]:
        """Return those of the ids for which :meth:`get` would find no row."""
        core = self._core
        core.raise_if_unusable()
        try:
            return list_missing_ids(self._get_latest_state(), ids)
        except SegmentDamaged as error:
            raise core.health.fail_with(error) from error

    def are_all_new(self, ids: Sequence[str], rows: pa.RecordBatch | None = None) -> bool:
        """Return True if the ids are distinct and none has a row.

        ``rows`` may be those that the ids were just made from. Returns False when in doubt, for example on a closed or
        idle shard.
        """
        core = self._core
        if not core.health.is_usable or core.is_idle or core.cold is not None:
            return False
        try:
            return are_all_new_ids(core.state, ids, rows=rows, recipe=core.layout.key_recipe)
        except SegmentDamaged as error:
            raise core.health.fail_with(error) from error

    def position_to_await(self, ids: Sequence[str]) -> int | None:
        """Return the translog position to wait for before replying with what :meth:`get` just read for these ids.

        None means that there is no need to wait. A row, or its absence, may depend on a write that is not yet durable
        or replicated, and could be lost after the reply. Costs 0.1 µs if no write is pending, otherwise one lookup per
        id. With ``translog.durability`` ASYNC, local durability is not awaited.
        """
        core = self._core
        if self._pinned is not None:
            return None
        log, tracker = core.log, core.role.global_checkpoint
        if tracker is not None:
            known = min(tracker.seq_no, self.durable_seq_no)
            if known < core.role.seq_no_at_open:
                return log.tail[0]  # Operations in flight when the copy closed are now in segments.
            return None if known >= log.tail[1] or last_buffered_seq_no(core.state, ids) <= known else log.tail[0]
        synced = log.synced
        if synced[0] >= log.tail[0] or not core.layout.is_synchronous:
            return None
        return None if last_buffered_seq_no(core.state, ids) <= synced[1] else log.tail[0]

    def stores_large_integer(self, source: str) -> bool:
        """Return True if any row, refreshed or not, has an integer beyond 2**53 in the column or sub-column."""
        core = self._core
        core.raise_if_unusable()
        state = core.state
        return stores_large_integer(state, self._live_blocks(state.segments, ()), source, core.layout)

    def scan(self, sources: Sequence[str], *, ranges: Sequence[ColumnRange] = ()) -> list[pa.RecordBatch]:
        """Return the live rows of the columns ``sources``, one batch per block, in execution representation.

        ``sources`` are storage names, such as ``c3``, and name the batches' columns. The rows are as of the last
        refresh. Blocks whose statistics rule out ``ranges`` are skipped. The caller filters the rows of the others.
        """
        return [block.batch(sources) for block in self.blocks(ranges)]

    def blocks(self, ranges: Sequence[ColumnRange] = (), choose: ChooseBlocks | None = None) -> list[LiveBlock]:
        """Return the blocks that :meth:`scan` would read, so that the caller can choose columns and rows block by
        block.
        """
        self._core.raise_if_unusable()
        self.prepare_for_search()
        blocks = self._live_blocks(self._scanned_segments(), ranges, choose)
        if blocks:
            self._core.check_sizes_of({block.live.segment for block in blocks if isinstance(block.live, LiveSegment)})
        return blocks

    def open_view(self) -> ShardView:
        """Return the segments that a scan would read, for a caller that finds its rows in their indexes."""
        core = self._core
        core.raise_if_unusable()
        self.prepare_for_search()
        return ShardView(self._scanned_segments(), core.layout, core.cache, core.health.fail_with)

    def search(self, request: SearchRequest) -> list[pa.RecordBatch]:
        """Return the rows that match full-text queries, as of the last refresh. See :class:`SearchRequest`.

        Raises StaleRouting for an index that this node does not know, and BadRequest for an invalid query.
        """
        self.prepare_for_search()
        return self._search_indexed(ShardText.search, request)

    def list_candidates(self, request: SearchRequest) -> list[pa.RecordBatch]:
        """Return the rows of segments that match queries, and all rows of the buffer, for the caller to filter.

        Unlike :meth:`search`, this never builds a segment.
        """
        self.prepare_for_search()
        batches, ranges = self._search_with_retry(ShardText.search, request)
        return [*batches, *(block.batch(request.sources) for block in self._live_blocks(ranges, request.ranges))]

    def matches(self, request: SearchRequest) -> Matches:
        """Return which rows match a full-text search, without reading them.

        Ignores ``ranges``, and raises the errors of :meth:`search`.
        """
        self.prepare_for_search()
        test = plan_word_test(request.queries[: request.required], self.definition)
        if test is not None:
            matches, ranges = self._search_with_retry(ShardText.matches, request)
            blocks = [live.segment.block for live in ranges if isinstance(live.segment, BufferedSegment)]
            if len(blocks) == len(ranges):
                for live, block in zip(ranges, blocks, strict=True):
                    matches.add_range(live, find_rows(block, test))
                return matches
        return self._search_indexed(ShardText.matches, request)

    def open_search(self, request: SearchRequest) -> RowSearch:
        """Prepare full-text queries for a caller that chooses the rows itself. Raises the errors of :meth:`search`."""
        self.prepare_for_search()
        return self._search_indexed(ShardText.open_search, request)

    def blocks_of(self, matches: Matches, choose: ChooseBlocks | None = None) -> list[LiveBlock]:
        """Return the live blocks of the segments that ``matches`` was computed on: all, or those that are chosen."""
        return self._live_blocks(matches.segments, (), choose)

    def _live_blocks(
        self, segments: Sequence[SearchableSegment], ranges: Sequence[ColumnRange], choose: ChooseBlocks | None = None
    ) -> list[LiveBlock]:
        """Return the non-empty blocks of the segments whose statistics do not rule out ``ranges``."""
        core = self._core
        return live_blocks(segments, ranges, core.layout, core.cache, core.health.fail_with, choose)

    def search_top_k(self, request: SearchRequest) -> list[tuple[Any, ...]]:
        """Run a full-text search with a limit, and return the top rows as tuples of SQL values (``_doc`` and ``_raw``
        as JSON strings).
        """
        self.prepare_for_search()
        return self._search_indexed(ShardText.search_top_k, request)

    def short_search(self, request: SearchRequest) -> ShortSearch | None:
        """Prepare a top-k search if its cost is known and nothing has to be built or refreshed first.

        Otherwise return None; the caller then uses :meth:`search_top_k`.
        """
        core = self._core
        if not core.health.is_usable or core.is_idle or core.cold is not None or self.in_doubt_seq_no is not None:
            return None
        if (state := self._get_searched_state()).ranges or self.needs_refresh:
            return None
        self.record_search()
        core.visibility.record_index_use()
        return core.text.short_search(state.segments, request, core.layout, core.health.fail_with)

    def estimate_hits(self, query: TextQuery) -> int:
        """Estimate the number of matching rows from document frequencies, in a few µs.

        Deleted rows count, and those in the write buffer do not.
        """
        return self._search_with_retry(ShardText.estimate_hits, query)[0]

    @property
    def text_view_failure(self) -> str | None:
        """Return the reason why the text indexes are searched and scored per segment, or None if they are searched as
        one.
        """
        return self._core.text.view_failure

    def _search_indexed[Q, T](
        self, ask: Callable[[ShardText, tuple[LiveSegment, ...], Q, Layout], T], question: Q
    ) -> T:
        """Call ``ask`` on text indexes that have all refreshed rows. Raises SegmentBuildFailed and DiskFull.

        Refreshed rows of the write buffer become a segment first. They are indexed in memory instead while a full disk
        or a slow replica prevents that, and if other queries have refreshed further rows before the search begins.
        """
        core = self._core
        for attempt in range(_STATE_ATTEMPTS):
            core.visibility.record_index_use()
            if self._pinned is not None or (attempt and not core.has_had_head):
                return self._search_with_retry(ask, question, includes_ranges=True)[0]
            if core.state.ranges:
                core.builds.raise_if_backing_off()
                if not self._build_for_search():
                    return self._search_with_retry(ask, question, includes_ranges=True)[0]
            answer, ranges = self._search_with_retry(ask, question)
            if not ranges:
                return answer
        raise StaleRouting(f"the refreshed rows of {core} are not indexed yet")

    def _build_for_search(self) -> bool:
        """Write the buffer as a segment. Return False if that has to wait, and the rows can be indexed in memory."""
        is_indexable = not self._core.has_had_head
        if is_indexable and self.is_maintenance_deferred:
            return False
        try:
            self.build_segment()
        except DiskFull, CopiesBehind:
            if not is_indexable:
                raise
            return False
        return True

    def _search_with_retry[Q, T](
        self,
        ask: Callable[[ShardText, tuple[LiveSegment, ...], Q, Layout], T],
        question: Q,
        *,
        includes_ranges: bool = False,
    ) -> tuple[T, tuple[LiveRange, ...]]:
        """Call ``ask`` on the text indexes of the current segments, and also return the ranges of the same refresh.

        The call is repeated if a merge removes segments before they are opened.
        """
        core = self._core
        scores_together = self._pinned is not None or not self.is_maintenance_deferred
        for attempt in range(_STATE_ATTEMPTS):
            core.raise_if_unusable()
            core.check_sizes()
            segments = (state := self._get_searched_state()).segments
            try:
                if includes_ranges and state.ranges:
                    text, extended = core.text.include_ranges(
                        segments, state.ranges, core.layout, core.cache, scores_together=scores_together
                    )
                    return ask(text, extended, question, core.layout), ()
                return ask(core.text, segments, question, core.layout), state.ranges
            except SegmentDamaged as error:
                raise core.health.fail_with(error) from error
            except FileNotFoundError as error:
                if self._pinned is not None and core.state.segments is not segments:
                    raise ViewLost(f"A merge has removed a full-text index of {core}. Try again") from error
                if attempt + 1 == _STATE_ATTEMPTS or core.state.segments is segments:
                    raise core.health.fail_with(error) from error
            finally:
                # The search may have opened its view after a merge or the closing of the copy had removed the last.
                if core.health.is_closed:
                    core.text.close()
                elif (current := core.open_segments) is not segments:
                    core.text.forget(_list_numbers(segments) - _list_numbers(current))
        raise AssertionError("the last attempt returns or raises")

    def row_count(self) -> int:
        """Return the number of live rows as of the last refresh.

        Touches no file, and does not wake an idle copy.
        """
        self._core.raise_if_failed_or_closed()
        if self._pinned is not None and self._pinned.state is not None:
            return sum(live.live_count for live in self._pinned.state.searchable)
        return measure_segments(self._core)[0]

    def segments(self) -> list[Segment]:
        """Return the stored segments."""
        return [live.segment for live in self._core.state.segments]

    def searchable_segments(self) -> list[Segment | BufferedSegment | HeadSegment]:
        """Return the stored segments, followed by the buffered rows as of the last refresh."""
        return [live.segment for live in self._get_searched_state().searchable]

    def bounds(self, source: str) -> Bounds | None:
        """Return a column's min/max over the scannable rows from statistics, or None if unknown.

        The range may be too wide, never too narrow.
        """
        core = self._core
        core.raise_if_unusable()
        core.layout.type_of(source)
        of_segments = []
        for live in self._scanned_segments():
            if (found := live.segment.bounds(source, core.layout)) is None:
                return None
            of_segments.append(found)
        return combine_bounds(of_segments)

    def _scanned_segments(self) -> tuple[SearchableSegment, ...]:
        """Return the segments of the last refresh, or those of the snapshot that this object reads."""
        # Read these first: a refresh hands them to the snapshot before it replaces them.
        current = self._get_searched_state().searchable
        return current if self._snapshot is None or self._snapshot.segments is None else self._snapshot.segments

    # --- snapshots and changes: see cratepy.storage.core.change_tracking ---------------------------------------------

    def pin(self, sources: Sequence[str] = ()) -> Snapshot:
        """Return the snapshot that scans see now, and keep it for :meth:`as_of`. Does not wake an idle copy.

        ``sources`` are the timestamp columns that :meth:`find_changes` will be asked about.
        """
        self._core.raise_if_failed_or_closed()
        return self._core.change_tracker.pin(sources)

    def release_expired_snapshots(self) -> None:
        """Let go of the snapshots whose time is over. A copy that is not written has no refresh that would."""
        self._core.change_tracker.release_expired_snapshots()
        self._core.text.release_ranges()

    def as_of(self, seq_no: int) -> Shard | None:
        """Return this copy with :meth:`scan`, :meth:`blocks` and :meth:`bounds` fixed to a pinned snapshot.

        Return None if the snapshot is no longer kept.
        """
        snapshot = self._core.change_tracker.find_snapshot(seq_no)
        return None if snapshot is None else self._fix_to(snapshot)

    @property
    def cache(self) -> ColumnCache:
        """The node's cache of columns and indexes."""
        return self._core.cache

    def is_same_copy(self, other: Shard | None) -> bool:
        """Return True if the other object is this open copy, or one of its snapshots."""
        return other is not None and other._core is self._core

    def _fix_to(self, snapshot: Snapshot) -> Shard:
        fixed = self._make_view()
        fixed._snapshot = snapshot
        return fixed

    def find_changes_nowait(
        self, snapshot: Snapshot, source: str, mark: ShardMark | None, gap: int
    ) -> tuple[ShardMark, Spans] | None:
        """Return the result of :meth:`find_changes` if it needs no rows or files, and otherwise None."""
        if mark is not None and mark.seq_no == snapshot.seq_no and self._has_passed(mark, snapshot):
            return mark, ()
        return snapshot.answers.get((source, gap, mark))

    def find_changes(
        self, snapshot: Snapshot, source: str, mark: ShardMark | None, gap: int
    ) -> tuple[ShardMark, Spans]:
        """Return the mark of a pinned snapshot, and spans with the times of all rows in which it differs from ``mark``.

        ``source`` is the timestamp column. Spans that are at most ``gap`` apart are joined. Call on a worker thread.
        """
        if (known := self.find_changes_nowait(snapshot, source, mark, gap)) is not None:
            return known
        core, fixed = self._core, self._fix_to(snapshot)
        extent = cover_bounds(fixed.bounds(source))
        if mark is None:
            changed = list(extent)
        elif (
            not self._has_passed(mark, snapshot)
            or (removed := core.change_tracker.find_removals(snapshot, source, mark)) is None
        ):
            changed = [*mark.extent, *extent]
        else:
            blocks = fixed.blocks((newer_than(mark),))
            changed = [*removed, *(span for block in blocks for span in cover_added_rows(block, source, mark))]
        new_mark = ShardMark(snapshot.seq_no, core.history.term_of(snapshot.seq_no), snapshot.rows, extent)
        return snapshot.answers.put((source, gap, mark), (new_mark, cover(changed, gap=gap)))

    def _has_passed(self, mark: ShardMark, snapshot: Snapshot) -> bool:
        """Return True if the mark is a point of this copy's history, at or before the snapshot."""
        return mark.seq_no <= snapshot.seq_no and self._core.history.term_of(mark.seq_no) == mark.primary_term

    # --- durability --------------------------------------------------------------------------------------------------

    @property
    def is_synchronous(self) -> bool:
        """Return True if writes are acknowledged only once they are durable (table setting ``translog.durability``)."""
        return self._core.layout.is_synchronous

    def may_acknowledge(self, position: int) -> bool:
        """Return True if the writes up to this translog position are durable and replicated enough to acknowledge.

        In-sync replicas must have every logged operation, even those after ``position``. With ``translog.durability``
        ASYNC, the local translog need not be synced.
        """
        core = self._core
        tracker = core.role.global_checkpoint
        if tracker is not None and tracker.seq_no < core.log.tail[1]:
            return False
        return core.log.synced[0] >= position or not core.layout.is_synchronous

    @property
    def synced_position(self) -> int:
        """Return the translog position up to which all writes are durable."""
        return self._core.log.synced_position

    def begin_sync(self) -> None:
        """Start the work of :meth:`sync` without waiting for the disk. That call reports a failure."""
        core = self._core
        if core.health.failure is None and not core.health.is_closed:
            try:
                core.log.begin_sync()
            except OSError as error:
                core.health.fail(error)

    def sync(self) -> None:
        """Fsync the translog, so that ``synced_position`` covers every write that returned before the call.

        Raises ShardFailed.
        """
        core = self._core
        if core.health.is_closed:
            with core.write_lock:  # Wait for ``close``, which syncs everything or sets ``failure``.
                is_over = core.health.failure is None
            if is_over:
                return
        if core.health.failure is not None:
            raise ShardFailed(core.health.failure)
        try:
            core.log.sync()
        except OSError as error:
            raise core.health.fail_with(error) from error

    # --- refresh, merge, flush ---------------------------------------------------------------------------------------

    @property
    def buffer_bytes_max(self) -> int:
        """Return how many bytes this shard may buffer before a write builds a segment.

        The store sets it from the number of shards.
        """
        return self._core.buffer_bytes_max

    @buffer_bytes_max.setter
    def buffer_bytes_max(self, value: int) -> None:
        """Set the maximum size in bytes of the shard's write buffer."""
        self._core.buffer_bytes_max = value

    def share_small_segment_lock(self, lock: threading.Lock) -> None:
        """Set the lock that is shared between shards so that only one of them builds a small segment at a time."""
        self._core.small_segment_lock = lock

    @property
    def is_over_quota(self) -> bool:
        """Return True if the write buffer or the translog exceeds its quota, so that a segment or a flush
        is due.
        """
        core = self._core
        return core.growing_bytes > core.buffer_bytes_max or core.log.uncompressed_bytes > self._maintainer.flush_bytes

    @property
    def flush_bytes(self) -> int:
        """Return the translog size that triggers a flush: the table's setting, or CrateDB's default."""
        return self._maintainer.flush_bytes

    @property
    def position(self) -> int:
        """Return the translog position of the last write. Compare :attr:`synced_position`."""
        return self._core.log.position

    @property
    def is_unflushed(self) -> bool:
        """Return True if a flush would change what is on disk."""
        return self._maintainer.is_unflushed

    @property
    def complete_manifest(self) -> Manifest | None:
        """Return the manifest if the copy is healthy and local, and a flush would not change it. Touches no file."""
        core = self._core
        if not core.health.is_usable or core.cold is not None or self.is_unflushed:
            return None
        manifest = core.manifest
        return manifest if manifest.max_seq_no == core.history.max_seq_no else None

    @property
    def translog_bytes(self) -> int:
        """Return the uncompressed size of the translog, which is what :attr:`flush_bytes` limits."""
        return self._core.log.uncompressed_bytes

    @property
    def buffered_bytes(self) -> int:
        """Return the estimated memory of the rows that are not in a segment yet."""
        return self._core.buffered_bytes

    @property
    def growing_bytes(self) -> int:
        """Return :attr:`buffered_bytes` without a head that is being written already."""
        return self._core.growing_bytes

    @property
    def has_head(self) -> bool:
        """Return True if the write buffer has rows of series."""
        return self.head is not None

    @property
    def head(self) -> SeriesHead | None:
        """Return the series and samples of the write buffer, if it has any."""
        state = self._core.held
        return state.active.head if isinstance(state, ShardState) else None

    @property
    def has_had_head(self) -> bool:
        """Return True if the copy has received rows of series since it was opened."""
        return self._core.has_had_head

    @property
    def has_unrefreshed_changes(self) -> bool:
        """Return True if a refresh would change what scans see."""
        return self._core.has_unrefreshed_changes

    @property
    def is_maintenance_deferred(self) -> bool:
        """Return True if background maintenance is postponed after a recent error, such as a full disk."""
        return self._core.health.is_maintenance_deferred

    @property
    def is_waiting_for_space(self) -> bool:
        """Return True if maintenance is deferred because of a full disk. Periodic refreshes go on meanwhile."""
        return self._core.health.is_waiting_for_space

    @property
    def is_build_deferred(self) -> bool:
        """Return True if building a segment and flushing are postponed, alone or with all other maintenance."""
        return self._core.is_build_deferred

    @property
    def is_buffer_stuck(self) -> bool:
        """Return True if the last attempt to write the buffer as a segment has failed, and not because of the disk."""
        return self._core.builds.problem is not None

    @property
    def is_buffer_full(self) -> bool:
        """Return True if the buffer is stuck and exceeds its quota, so that the shard has to refuse writes."""
        return self._core.is_buffer_full

    def note_other_copies(self, *, is_any_full: bool) -> None:
        """Refuse writes while another copy of the shard reports that its buffer is full."""
        self._core.is_other_copy_full = is_any_full

    @property
    def build_problems(self) -> list[BuildProblem]:
        """Return why the copy cannot build segments from its buffer or by merges, if it cannot."""
        problems = (self._core.builds.problem, self._core.merge_builds.problem)
        return [problem for problem in problems if problem is not None and self._core.health.is_usable]

    @property
    def wants_space(self) -> bool:
        """Return True if a write was refused for a full disk since the last flush. A flush may free translog space."""
        return self._core.health.wants_space

    @property
    def segment_count(self) -> int:
        return len(self._core.held.segments)

    @property
    def deleted_rows(self) -> int:
        """Return how many rows of the open segments were deleted or replaced before the last refresh."""
        return sum(live.deleted for live in self._core.open_segments)

    @property
    def needs_refresh(self) -> bool:
        """Return True if the next search must refresh first, because a search on another copy may have seen newer
        operations.
        """
        return self._core.visibility.needs_refresh

    @property
    def was_searched_recently(self) -> bool:
        """Return True if the shard was searched or opened within ``SEARCH_IDLE_S``."""
        return self._core.visibility.was_searched_recently

    @property
    def may_lag(self) -> bool:
        """Return True if the table sets its own ``refresh_interval``, so that queries read its last refresh."""
        return self._core.layout.may_lag

    @property
    def is_search_idle(self) -> bool:
        """Return True if periodic refreshes have stopped for lack of searches. Those of a table that may lag go on."""
        return not self.was_searched_recently and not self.may_lag

    def record_search(self) -> None:
        """Record a search on this or another copy of the shard, so that it keeps refreshing."""
        self._core.visibility.record_search()

    def prepare_for_search(self) -> None:
        """Record a search, and first show what another search may have seen. That ends an attempt on the event loop.

        Raises the errors of :meth:`catch_up`.
        """
        core = self._core
        if core.is_idle:
            spend_bytes(TOO_SLOW)  # Reading it opens its files.
        if core.visibility.needs_refresh:
            spend_bytes(TOO_SLOW)
            self.catch_up()
        core.visibility.record_search()

    def is_older_than(self, age_s: float) -> bool:
        """Return True if scans may lack a row that was written this long ago."""
        core = self._core
        return core.has_unrefreshed_changes and core.clock.monotonic() - core.visibility.refreshed_at > age_s

    @property
    def needs_refresh_for_query(self) -> bool:
        """Return True if scans lack an operation that the next query has to see."""
        core = self._core
        if not core.has_unrefreshed_changes:
            return False
        return self.needs_refresh if core.layout.may_lag else core.visibility.seq_no < self.acknowledged_seq_no

    def refresh_for_query(self) -> None:
        """Show the operations that the next query has to see. Call on a worker thread.

        A full disk is no error, and neither is a silent replica that holds back only unacknowledged operations. Raises
        the errors of :meth:`show_rows` otherwise.
        """
        if self.may_lag:
            self.catch_up()
            return
        seq_no = self.acknowledged_seq_no
        try:
            self._maintainer.show_rows(indexes_texts=False)
        except CopiesBehind:
            if self.visible_seq_no < seq_no:
                raise
        self._merger.enforce_segment_limit()

    def refresh_for_query_nowait(self) -> bool:
        """Do what :meth:`refresh_for_query` does and return True, or return False if that needs a worker thread."""
        return self._maintainer.show_rows_nowait(indexes_texts=self.may_lag)

    def catch_up(self) -> None:
        """Make visible the rows that searches on another copy, or before a restart, may already have seen.

        If that refresh is impossible, this copy must not be searched. A replica fails and raises ShardFailed, so that
        the master takes it out of service. A primary raises the cause and continues to serve writes and reads by key.
        Call on a worker thread if any rows are buffered.
        """
        core = self._core
        # Read this first: a replica increases it only after it has buffered the operations.
        must_show = min(core.visibility.required_seq_no, core.history.max_seq_no)
        if not core.has_buffered_changes:
            core.visibility.seq_no = max(core.visibility.seq_no, must_show)  # Those operations changed nothing.
            return
        try:
            if core.has_unrefreshed_changes and self.is_replica:
                # A replica without space gives way to a copy that has some.
                self._maintainer.refresh(indexes_texts=self._indexes_texts_early)
            elif core.has_unrefreshed_changes:
                self._maintainer.show_rows(indexes_texts=self._indexes_texts_early)
        except DEFERRABLE_ERRORS as error:
            if core.visibility.seq_no >= must_show:
                return  # Only newer rows are still buffered.
            if isinstance(error, SegmentBuildFailed):
                raise  # A new copy would have the same error.
            if self.is_replica:
                raise core.health.fail_with(
                    f"it cannot show the rows that its primary shows: {core.health.last_error}"
                ) from error
            raise type(error)(f"A search would miss rows that cannot be refreshed: {core.health.last_error}") from error

    @property
    def wants_segment(self) -> bool:
        """Return True if the write buffer exceeds its quota, is stuck, has a full head, or is to be compacted."""
        core = self._core
        size = core.growing_bytes
        if core.is_head_full:
            return True
        return size > core.buffer_bytes_max or self.is_buffer_stuck or (size > 0 and core.layout.is_compacted)

    @property
    def has_lines_to_index(self) -> bool:
        """Return True if the write buffer has enough lines of logs for a segment whose block merges can copy."""
        state = self._core.held
        is_enough = isinstance(state, ShardState) and fills_half_a_block(state.active.row_count, 0)
        return is_enough and has_searchable_lines(self.definition)

    @property
    def wants_merge(self) -> bool:
        """Return True if :meth:`merge` may find work. Cheap while the segments and the definition are unchanged."""
        return self._merger.is_wanted

    def is_fully_merged(self, segment_number: int) -> bool:
        """Return True if a segment is known to have its lasting size, because no pending merge will shrink it."""
        return self._core.cold is not None or segment_number in self._core.fully_merged

    @property
    def newest_ms(self) -> int | None:
        """Return the time of the last rows as of the last call of :meth:`merge`, if the table has series."""
        return self._merger.newest_ms

    @property
    def has_runs_to_join(self) -> bool:
        """Return True if the settled copy has runs that a merge would join if all its rows were old."""
        return self._merger.has_runs_to_join

    def set_table_time(self, newest_ms: int) -> None:
        """Tell the copy the time of the newest rows in all partitions of its table."""
        self._merger.table_newest_ms = newest_ms

    def enforce_limits(self) -> None:
        """Build a segment or flush if the write buffer or the translog exceeds its quota. Call on a worker thread."""
        self._maintainer.enforce_limits()

    def refresh(self) -> bool:
        """Make all rows written before the call visible to scans. Return False if there was nothing new.

        A segment is built only if one is due. Afterwards, merge segments if the shard has too many. Raises DiskFull, in
        which case the rows wait for the next refresh. Call on a worker thread.
        """
        is_changed = self._maintainer.refresh(indexes_texts=True)
        self._merger.enforce_segment_limit()
        return is_changed

    def show_rows(self) -> None:
        """Do what :meth:`refresh` does, but from memory on a full disk, and with a text index only if one is in use.

        Raises CopiesBehind and SegmentBuildFailed.
        """
        self._maintainer.show_rows(indexes_texts=self._indexes_texts_early)
        self._merger.enforce_segment_limit()

    def show_rows_nowait(self) -> bool:
        """Do what :meth:`show_rows` does and return True, or return False if that needs a worker thread."""
        return self._maintainer.show_rows_nowait(indexes_texts=self._indexes_texts_early)

    @property
    def _indexes_texts_early(self) -> bool:
        """Return True if a refresh is to build the text index that a search is likely to wait for otherwise.

        A search of a table that may lag must not build it, because that would show later rows too.
        """
        return self.may_lag or self._core.visibility.needs_text_index

    def build_segment(self) -> bool:
        """Refresh, and write all buffered rows as a segment. Return False if nothing was buffered.

        Raises DiskFull, in which case the rows stay in memory. Call on a worker thread.
        """
        is_changed = self._maintainer.build_segment()
        self._merger.enforce_segment_limit()
        return is_changed

    def flush(self) -> None:
        """Build a segment, sync all segments and trim the translog. Raises DiskFull. Call on a worker thread."""
        self._maintainer.flush()

    def merge(
        self,
        *,
        bytes_min: int = 0,
        bytes_max: int = limits.MERGE_BYTES_MAX,
        pause: Pause = no_pause,
        is_quiet: bool = False,
    ) -> bool:
        """Run one merge whose result is within the size range, if the policy wants one. Return False if none was run.

        ``pause`` is called with the size of each block written. ``is_quiet`` says that no more rows are expected, so
        that even two small segments are merged. Other merges may run concurrently. Raises DiskFull. Call on a worker
        thread.
        """
        return self._merger.merge(bytes_min=bytes_min, bytes_max=bytes_max, pause=pause, is_quiet=is_quiet)

    @property
    def lacks_expression_index(self) -> bool:
        """Return True if :meth:`build_expression_index` may find work."""
        return self._merger.lacks_expression_index

    def build_expression_index(self, pause: Pause = no_pause) -> bool:
        """Give one segment the indexes of expressions that it lacks, and return False if none got them.

        This can take long, so call it on a thread that no refresh or merge needs. Raises the errors of :meth:`merge`.
        """
        return self._merger.build_expression_index(pause)

    def optimize(
        self,
        max_num_segments: int | None = None,
        only_expunge_deletes: bool = False,
        flush: bool = True,
        *,
        is_quiet: bool = False,
    ) -> None:
        """Run OPTIMIZE TABLE: merge down to ``max_num_segments``, expunge deletes, or run the policy's merges.

        Builds a segment first, and flushes afterwards if ``flush`` is True. Raises DiskFull. Call on a worker thread;
        it can take as long as rewriting the shard. ``is_quiet`` is as in :meth:`merge`.
        """
        if self._core.cold is not None:
            return
        was_idle = self.is_idle
        self._maintainer.build_segment()
        self._merger.optimize(
            segments_max=max_num_segments, only_expunge_deletes=only_expunge_deletes, is_quiet=is_quiet
        )
        if flush:
            self._maintainer.flush()
        if was_idle:
            self.make_idle(is_early=True)  # Otherwise, all old partitions of a table would be active at once.

    def find_duplicate(self, index: SortedIndexDefinition) -> str | None:
        """Return a key that two of the primary's rows have in an index, such as ``(a, b)=(1, 2)``, or None.

        Writes go on meanwhile. The answer holds once :attr:`position` is durable. Call on a worker thread.
        """
        try:
            with checking_duplicates():
                return find_duplicate(self._core, index)
        except SegmentDamaged as error:
            raise self._core.health.fail_with(error) from error

    @property
    def has_outdated_texts(self) -> bool:
        """Return True if a full-text index awaits its rebuild. A cold copy knows that only once it was searched."""
        core = self._core
        if core.cold is not None:
            return core.text.was_search_outdated(core.layout)
        return core.text.is_known_outdated(core.open_segments, core.layout)

    def update_indexes(self) -> None:
        """Build the indexes that segments lack or have in another version, remove dropped ones, and flush.

        Writes and scans go on meanwhile. Raises DiskFull and SegmentBuildFailed. Call on a worker thread.
        """
        core, was_idle = self._core, self.is_idle
        is_committed = all(has_wanted_files(entry, core.layout) for entry in core.manifest.segments)
        if core.cold is not None or (is_committed and not core.is_wake_due and self.is_idle):
            return
        try:
            self._merger.update_indexes(flush=self._maintainer.flush)
        except DiskFull:
            self._maintainer.flush()  # This frees the space of the dropped indexes.
            raise
        self._maintainer.flush()
        if was_idle:
            self.make_idle(is_early=True)

    # --- cold partitions ---

    @property
    def cold(self) -> ColdSegments | None:
        """Return the copy's files in a repository, or None if it has them on this node's disk."""
        return self._core.cold

    def compact(self, *, pause: Pause = no_pause) -> None:
        """Merge a copy that takes no writes into few segments without deleted rows, as far as the disk has space.

        Then flush it. Raises DiskFull if that is impossible. Call on a worker thread.
        """
        self._maintainer.flush()
        self._merger.compact(pause)
        self._maintainer.flush()

    def download(self, read_file: ReadFile) -> None:
        """Turn a cold copy into a local one. Raises DiskFull and the errors of ``read_file``, and then stays cold."""
        download_segments(self._core, read_file)

    # --- verification and statistics ---

    def verify(self) -> None:
        """Verify the checksum of every committed file. Raises ShardFailed naming the corrupt file."""
        core = self._core
        with core.maintenance_lock:
            core.raise_if_unusable()
            for entry in core.manifest.segments:
                verify_segment(core.source, entry)
            read_tombstones(core.files, core.directory, core.manifest.tombstones)

    def scrub(self, *, pause: Pause = no_pause) -> int:
        """Verify every durable file, throttled by ``pause``, and return the number of bytes read. Call on a worker
        thread.

        Raises ShardFailed if the copy is closed, or on corruption, which also fails the copy.
        """
        return scrub(self._core, pause=pause)

    def metrics(self) -> tuple[int, ...]:
        """Return the values of the shard's metrics, in the order of ``SHARD_METRICS``."""
        return shard_metrics(self._core)

    def stats(self) -> ShardStats:
        """Return the current statistics. Also works on a failed or closed shard."""
        return shard_stats(self._core)


def _list_numbers(segments: Sequence[LiveSegment]) -> set[int]:
    return {live.segment.number for live in segments}
