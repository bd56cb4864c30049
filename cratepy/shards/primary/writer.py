"""Applies writes to the primaries on this node: waits for buffer capacity, writes, and waits for durability.

Batches come from this node's own statements or from other nodes (:mod:`cratepy.shards.primary.remote_writes`). A row's
outcome is reported once it is on disk and on all in-sync copies. The order follows Elasticsearch's write path (version
check, translog, fsync, acknowledge), with group commit as in PostgreSQL's ``commit_delay``.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from typing import Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import (
    CopiesBehind,
    CrateError,
    DiskFull,
    OutcomeUnknown,
    SegmentBuildFailed,
    StaleRouting,
    TooManyRequests,
    drop_tracebacks,
)
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.plan.transactions import TransactionStamp
from cratepy.model.series_rows import SeriesRows
from cratepy.resources.memory import make_room
from cratepy.resources.scheduler import TableThreads, limit_threads
from cratepy.resources.work_budget import run_if_warm
from cratepy.runtime.future import OnDone
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.primary.durability import Durability
from cratepy.shards.primary.reservations import RowReservations
from cratepy.storage.operations import WriteBatch, WriteResult, has_key_refusal
from cratepy.storage.rows.tuple_rows import TupleRow, TupleRows
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

#: How long a write waits for the write buffer to shrink, and how often it checks.
WRITE_BUFFER_WAIT_S: Final = 10.0
WRITE_BUFFER_POLL_S: Final = 0.02
#: A change of more rows takes a ticket only if one of them is reserved, because hashing its ids holds the event loop.
TICKET_ROWS_MAX: Final = 1_024
#: The number of small writes, or of their bytes, between two checks of the write buffer's size.
_CHECK_EVERY_WRITES: Final = 64
_CHECK_EVERY_BYTES: Final = 4 * limits.MIB
#: The operation name that table blocks use for each kind of batch.
_OPERATIONS: Final = {"insert": "INSERT", "index": "UPDATE", "delete": "DELETE"}


class PrimaryWriter:
    """Writes to the primaries on this node."""

    def __init__(self, *, store: ShardStore, durability: Durability, name: str = "primary") -> None:
        self._store = store
        self._durability = durability
        self._threads = TableThreads(f"{name} writes", limits.WRITE_THREADS_MAX)
        self._unchecked_writes = 0
        self._unchecked_bytes = 0
        #: For each kind of write, the last table definition found to have no block against it.
        self._unblocked: dict[str, TableDefinition] = {}
        self._build_limiter = limit_threads(f"{name} builds", 1)
        #: The allocation ids of the shard copies of which a small write is building a segment.
        self._building: set[str] = set()
        self.reservations = RowReservations()
        #: Creates the draft for a write of a transaction. It is set on a node that has transactions.
        self.open_draft: Callable[[Shard, TransactionStamp], object] = lambda _copy, _stamp: None
        #: Is set in the writer for statements. See :meth:`KeyGuard.admit`.
        self.admit: Callable[[Shard, WriteBatch], WriteBatch] = lambda _copy, batch: batch
        self.has_parents: Callable[[str], bool] = lambda _table_uuid: False
        #: Returns True if a row of such a table may be inserted without a transaction, in this turn of the event loop.
        self.has_its_parents: Callable[[Shard, TupleRow], bool] = lambda _copy, _row: False

    def local_shard(self, table_uuid: str, shard: int, allocation_id: str) -> Shard:
        """Return the open shard copy with this allocation id. Raises StaleRouting if it is not on this node."""
        copy = self._store.shard(table_uuid, shard)
        if copy is None or copy.allocation_id != allocation_id:
            raise StaleRouting(f"[{table_uuid}][{shard}] {allocation_id} is not open here")
        return copy

    async def write(self, copy: Shard, batch: WriteBatch) -> WriteResult:
        """Write a batch to a local primary, without waiting for durability. Raises CrateError or StaleRouting."""
        (result,) = await self.write_all([(copy, batch)])
        if isinstance(result, BaseException):
            raise result
        return result

    def write_nowait(self, copy: Shard, batch: WriteBatch) -> WriteResult | None:
        """Write a small batch inline, without waiting for durability.

        Return None, writing nothing, if the shard is idle or over its quota, the node's write buffer is found to be
        full, another statement has reserved a row, or looking up the ids takes long.
        """
        if copy.is_over_quota or copy.is_idle or self._looks_full(is_small=True) or self._must_queue(copy, batch):
            return None
        if batch.transaction is not None:
            self.open_draft(copy, batch.transaction)
        result = self._write_row(copy, self.admit(copy, batch))
        if batch.holder and result is not None:
            self.reservations.record_write(batch.holder, copy.definition.name, batch.ids)
        return result

    def _must_queue(self, copy: Shard, batch: WriteBatch) -> bool:
        """Return True if a batch would change a row that another statement has reserved."""
        if batch.kind == "insert" or batch.holder or batch.transaction is not None:
            return False
        return self.reservations.is_reserved(copy.definition.name, batch.ids)

    def insert_nowait(
        self, copy: Shard, id: str, row: TupleRow, *, primary_term: int, operation: str = ""
    ) -> tuple[int, bool] | None:
        """Insert one row inline, and return its translog position and whether it was rejected as a duplicate.

        This does not wait for durability. It returns None, writing nothing, where :meth:`write_nowait` does, and if a
        unique index refuses the row.
        """
        if copy.is_over_quota or copy.is_idle or self._looks_full(is_small=True):
            return None
        self._check_blocks(copy.definition, "insert")
        if self.has_parents(copy.table_uuid) and not self.has_its_parents(copy, row):
            return None
        before = copy.position
        written = run_if_warm(
            copy.write_row, id, row, primary_term=primary_term, is_awaited=copy.is_synchronous, operation=operation
        )
        if written is None:
            batch = WriteBatch(kind="insert", ids=(id,), rows=row, primary_term=primary_term, operation=operation)
            result = self._write_row(copy, batch)
            if result is None or has_key_refusal(result.failures):
                return None
            return result.position, bool(result.failures)
        self._unchecked_bytes += written[0] - before
        return written[0], False

    def insert_rows_nowait(self, copy: Shard, rows: TupleRows, *, primary_term: int) -> list[bool] | None:
        """Insert a few rows inline into a primary without replicas. Return for each whether its id was new.

        Return None, writing nothing, if a row would have to wait or has an error. This does not wait for durability.
        """
        if copy.is_over_quota or copy.is_idle or self._looks_full(is_small=True):
            return None
        before, are_new = copy.position, None
        with contextlib.suppress(CrateError, StaleRouting):  # The caller's next attempt gets the error again.
            self._check_blocks(copy.definition, "insert")
            if self.has_parents(copy.table_uuid):
                return None
            are_new = run_if_warm(copy.write_rows, rows, primary_term=primary_term, is_awaited=copy.is_synchronous)
        self._unchecked_bytes += copy.position - before
        return are_new

    def _write_row(self, copy: Shard, batch: WriteBatch) -> WriteResult | None:
        """Check the table's blocks and try to write the batch to the primary, counting the translog bytes it adds."""
        self._check_blocks(copy.definition, batch.kind)
        before = copy.position
        result = copy.write_nowait(batch, is_awaited=copy.is_synchronous)
        self._unchecked_bytes += copy.position - before
        return result

    def _check_blocks(self, definition: TableDefinition, kind: str) -> None:
        """Raise an error if a table block or a restore forbids this kind of write.

        The check is cached per table definition.
        """
        if self._unblocked.get(kind) is not definition:
            check_writable(definition, kind)
            self._unblocked[kind] = definition

    async def write_all(
        self, batches: Sequence[tuple[Shard, WriteBatch]]
    ) -> list[WriteResult | CrateError | StaleRouting]:
        """Write batches to several local primaries, and return a result or an error for each.

        This first waits for reserved rows, and then does what `write_in_turn` does.
        """
        # A transaction passes reservations, whose holders may be waiting for its locks.
        if all(batch.kind == "insert" or batch.transaction is not None for _, batch in batches):
            return await self.write_in_turn(batches)
        # The ticket also makes a later reservation wait while the rows are written on a thread.
        rows = [(copy.definition.name, batch.ids) for copy, batch in batches if not batch.holder]
        is_few = sum(len(ids) for _, ids in rows) <= TICKET_ROWS_MAX
        needs_ticket = is_few or any(self._must_queue(copy, batch) for copy, batch in batches)
        async with self.reservations.take_turn(rows if needs_ticket else ()):
            results = await self.write_in_turn(batches)
        for copy, batch in batches:
            self.reservations.record_write(batch.holder, copy.definition.name, batch.ids)
        return results

    async def write_in_turn(
        self, batches: Sequence[tuple[Shard, WriteBatch]]
    ) -> list[WriteResult | CrateError | StaleRouting]:
        """Write batches whatever rows are reserved, and return a result or an error for each.

        This first waits for buffer capacity, and raises TooManyRequests if that takes too long. It does not wait for
        durability. Small writes run on the event loop and others on a worker thread.
        """
        rows = sum(len(batch.ids) for _, batch in batches)
        # A shard without replicas takes this many new rows on the event loop too.
        is_few = len(batches) == 1 and batches[0][1].kind == "insert" and rows <= limits.FEW_ROWS_MAX
        is_small = (is_few or rows <= limits.WRITE_INLINE_ROWS) and _fit_inline(batches)
        is_small = is_small and not any(copy.is_idle for copy, _ in batches)
        for copy, _ in batches if is_small else batches[:1]:
            await self._wait_for_capacity(copy, is_small=is_small)
        for copy, batch in batches:
            if batch.transaction is not None:
                self.open_draft(copy, batch.transaction)
        done = _write_each(batches, self.admit, self._begin_no_sync, Shard.write_nowait) if is_small else []
        if not (rest := batches[len(done) :]):
            return done
        # A write that has started is never abandoned, because its outcome would be unknown.
        with trio.CancelScope(shield=bool(done)):
            write = _write_cold if is_small else Shard.write
            threads = self._threads.for_table(rest[0][0].definition.name)
            done += await run_in_thread(self.write_on_current_thread, rest, write, limiter=threads)
        return done

    @property
    def has_capacity(self) -> bool:
        """Return True if the node's write buffer can take rows without waiting for a segment."""
        return not self._is_full()

    def write_on_current_thread(
        self,
        batches: Sequence[tuple[Shard, WriteBatch]],
        write: Callable[[Shard, WriteBatch], WriteResult] = Shard.write,
    ) -> list[WriteResult | CrateError | StaleRouting]:
        """Write batches to local primaries on the calling worker thread.

        The caller must have checked `has_capacity`. Large rows make a full node give up cached columns, because an
        update fills the cache with the old rows as fast as it fills the write buffer with the new ones.
        """
        rows = [batch.rows for _, batch in batches if isinstance(batch.rows, pa.RecordBatch)]
        if sum(part.get_total_buffer_size() for part in rows) >= limits.LARGE_BATCH_BYTES:
            make_room()
        return _write_each(batches, self.admit, self._begin_sync, write)

    def _begin_sync(self, copy: Shard, position: int) -> None:
        """Start syncing a shard's translog now, so that it overlaps with writing the next shard.

        Nothing is done with ASYNC durability. Waiters are notified as usual.
        """
        if copy.is_synchronous and copy.synced_position < position:
            try:
                self._store.when_durable(copy, position, _ignore_sync_result)
            except TooManyRequests:
                # The same limit will reject the caller when it waits for durability.
                return

    @staticmethod
    def _begin_no_sync(_copy: Shard, _position: int) -> None:
        """Do nothing. For small writes the sync starts a moment later, when the caller waits for it."""

    async def wait_durable(self, written: Sequence[tuple[Shard, int]]) -> None:
        """Wait until every (shard copy, translog position) pair is durable. Any failure is raised as OutcomeUnknown."""
        try:
            await self._durability.wait(written)
        except CrateError as error:
            raise as_outcome_unknown(error) from error

    def when_durable(self, copy: Shard, position: int, waiter: OnDone) -> None:
        """Call ``waiter`` once a translog position is durable. See `Durability.when_durable`."""
        self._durability.when_durable(copy, position, waiter)

    def when_all_durable(self, written: Sequence[tuple[Shard, int]], waiter: OnDone) -> None:
        """Call ``waiter`` once all positions are durable. See `Durability.when_all_durable`."""
        self._durability.when_all_durable(written, waiter)

    async def _wait_for_capacity(self, copy: Shard, *, is_small: bool) -> None:
        """Wait if the node's write buffers look full.

        Before a small write, also build a segment of a shard that is over its quota.
        """
        if self._looks_full(is_small=is_small):
            await self._wait_for_buffer()
        if is_small and copy.is_over_quota:
            await self._build_over_quota(copy)

    def _looks_full(self, *, is_small: bool) -> bool:
        """Return True if the node's write buffer is full.

        Small writes check only periodically and otherwise get False, because summing over all shards is too slow for
        every row.
        """
        self._unchecked_writes += 1
        is_due = self._unchecked_writes >= _CHECK_EVERY_WRITES or self._unchecked_bytes >= _CHECK_EVERY_BYTES
        if is_small and not is_due:
            return False
        self._unchecked_writes = self._unchecked_bytes = 0
        return self._is_full()

    async def _build_over_quota(self, copy: Shard) -> None:
        """Build a segment or flush, on a thread, for a shard that is over its quota. Raises TooManyRequests if that
        takes too long.

        Only the first writer waits. The others continue until the shard is 50% over its quota and then wait too, so
        that no write on the event loop ever has to build a segment.
        """
        is_first = copy.allocation_id not in self._building
        if not is_first and not _is_far_over_quota(copy):
            return
        self._building.add(copy.allocation_id)
        try:
            with trio.move_on_after(WRITE_BUFFER_WAIT_S):
                while is_first or _is_far_over_quota(copy):
                    is_first = False
                    await run_in_thread(_build_or_flush, copy, limiter=self._build_limiter, abandon_on_cancel=True)
                    if copy.is_build_deferred:
                        # The write itself will find out whether there is space for the row.
                        return
                return
        finally:
            self._building.discard(copy.allocation_id)
        if _is_far_over_quota(copy):
            what = f"[write_buffer] Rows of [{copy.definition.name}][{copy.shard}] that wait for a refresh"
            raise _overload_error(what, self._store.buffered_bytes_max)

    async def _wait_for_buffer(self) -> None:
        """Apply back-pressure until the node's write buffer has capacity, making segments of the largest buffers.

        Raises TooManyRequests after a timeout. A build that hangs on the disk is abandoned at the same timeout.
        """
        with trio.move_on_after(WRITE_BUFFER_WAIT_S):
            while self._is_full():
                await run_in_thread(self._build_largest_buffer, limiter=self._build_limiter, abandon_on_cancel=True)
                await trio.sleep(WRITE_BUFFER_POLL_S)
            return
        raise _overload_error("[write_buffer] Rows that wait for a refresh", self._store.buffered_bytes_max)

    def _is_full(self) -> bool:
        """Return True if the node's write buffers exceed their memory limit."""
        return self._store.buffered_bytes > self._store.buffered_bytes_max

    def _build_largest_buffer(self) -> None:
        """Build a segment of the largest buffer if the node's write buffer is still full.

        That copy need not be one that is still written. Runs on a worker thread, and raises DiskFull.
        """
        copies = [copy for copy in self._store.active_shards() if copy.failure is None and not copy.is_buffer_stuck]
        if not copies or not self._is_full():
            return
        copy = max(copies, key=lambda copy: (not copy.is_maintenance_deferred, copy.buffered_bytes))
        try:
            copy.build_segment()
        except CopiesBehind:
            assert copy.is_maintenance_deferred, "a refresh that waits for replicas is deferred and retried"
        except SegmentBuildFailed:
            pass  # The copy now limits its own writes, and no longer counts for the others.
        except CrateError, StaleRouting:
            # A copy that fails or closes is reported elsewhere, and is no reason to refuse a write to another.
            if copy.failure is None and not copy.is_closed:
                raise


def as_outcome_unknown(error: CrateError) -> OutcomeUnknown:
    """Convert an error from after a write reached the translog into OutcomeUnknown.

    The row may survive on another copy, or on this one after a restart.
    """
    return error if isinstance(error, OutcomeUnknown) else OutcomeUnknown(error.message)


def check_writable(definition: TableDefinition, kind: str) -> None:
    """Raise an error if a table block forbids this kind of write, or StaleRouting while the table or partition is being
    restored.
    """
    check_blocks(definition, _OPERATIONS[kind])
    if definition.restored_from is not None:
        # A restore that fails drops its shards. The writer waits for a newer cluster state and tries again.
        raise StaleRouting(f"{definition.name} is being restored")


def _is_far_over_quota(copy: Shard) -> bool:
    """Return True if a shard's buffer or translog is 50% over its limit.

    A write might then have to build a segment or flush first, which must not happen on the event loop.
    """
    # A translog without operations can exceed a tiny threshold too, and no flush would shorten it.
    is_long = 2 * copy.translog_bytes > 3 * copy.flush_bytes and copy.is_unflushed
    return is_long or 2 * copy.buffered_bytes > 3 * copy.buffer_bytes_max


def _overload_error(what: str, limit: int) -> TooManyRequests:
    return TooManyRequests(
        f"{what} exceed the limit of [{limit}/{limit // limits.MIB}mb] of the node, or their share of it, since "
        f"{WRITE_BUFFER_WAIT_S:g}s; nothing was written, try again later"
    )


def _build_or_flush(copy: Shard) -> None:
    """Flush or build a segment of a shard copy that is over its quota, unless that has been deferred."""
    if copy.is_build_deferred or not copy.is_over_quota:
        return
    with contextlib.suppress(DiskFull, CopiesBehind, SegmentBuildFailed):  # The work is deferred and retried.
        copy.flush() if copy.translog_bytes > copy.flush_bytes else copy.build_segment()


def _fit_inline(batches: Sequence[tuple[Shard, WriteBatch]]) -> bool:
    """Return True if the batches are small enough in bytes to write on the event loop. Even a few rows can be huge."""
    if any(isinstance(batch.rows, SeriesRows) for _, batch in batches):
        return False  # The size of their labels is not known, and reading them may take long.
    rows = [batch.rows for _, batch in batches if isinstance(batch.rows, pa.RecordBatch)]
    return sum(batch.get_total_buffer_size() for batch in rows) <= limits.WRITE_INLINE_BYTES


def _write_cold(copy: Shard, batch: WriteBatch) -> WriteResult:
    """Write a batch after reading its rows into the caches, because the event loop may wait for the write lock."""
    copy.get(batch.ids, ("_seq_no", "_primary_term", "_version"))
    return copy.write(batch)


def _write_each(
    batches: Sequence[tuple[Shard, WriteBatch]],
    admit: Callable[[Shard, WriteBatch], WriteBatch],
    begin_sync: Callable[[Shard, int], None],
    write: Callable[[Shard, WriteBatch], WriteResult | None],
) -> list[WriteResult | CrateError | StaleRouting]:
    """Write each batch to its shard in turn, and return a result or an error for each.

    An error affects only its own shard. The results end before the first batch for which ``write`` returns None.
    """
    results: list[WriteResult | CrateError | StaleRouting] = []
    for copy, batch in batches:
        try:
            check_writable(copy.definition, batch.kind)
            if (result := write(copy, admit(copy, batch))) is None:
                break
            results.append(result)
            begin_sync(copy, result.position)
        except (CrateError, StaleRouting) as error:
            drop_tracebacks(error)
            results.append(error)
    return results


def _ignore_sync_result(_failure: BaseException | None) -> None:
    """Ignore the result of an early sync. The caller that waits for durability gets any failure itself."""
