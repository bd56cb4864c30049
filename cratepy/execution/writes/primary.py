"""The primary's side of a write: make room, write, wait until it is durable.

In: batches for shards of this node, from this node's own coordinators or from other nodes (:mod:`cratepy.execution.writes.remote`).
Out: what became of each row, once it is on disk and on all complete copies.

Order: reliability note of Elasticsearch's write path (version check, translog, fsync, acknowledge), group commit as in
PostgreSQL's ``commit_delay``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import CopiesBehind, CrateError, DiskFull, OutcomeUnknown, StaleRouting, TooManyRequests
from cratepy.execution.durability import Durability, Waiter
from cratepy.model.schema import TableDefinition
from cratepy.model.table_blocks import check_blocks
from cratepy.storage.operations import WriteBatch, WriteResult
from cratepy.storage.plain_rows import PlainRow
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

#: Small writes, and bytes of them, between two looks at the size of the write buffer.
_CHECK_EVERY_WRITES: Final = 64
_CHECK_EVERY_BYTES: Final = 4 * limits.MIB
#: What a block of the table calls a batch.
_OPERATIONS: Final = {"insert": "INSERT", "index": "UPDATE", "delete": "DELETE"}


class PrimaryWriter:
    """Writes to the primaries on this node."""

    def __init__(self, *, store: ShardStore, durability: Durability) -> None:
        self._store = store
        self._durability = durability
        self._threads = trio.CapacityLimiter(limits.WRITE_THREADS_MAX)
        self._unchecked_writes = 0
        self._unchecked_bytes = 0
        #: Kind of a write → the last definition that had no block against it.
        self._unblocked: dict[str, TableDefinition] = {}
        self._relief = trio.CapacityLimiter(1)
        #: Allocation ids of shards that a small write has refreshed just now.
        self._relieved: set[str] = set()

    def local_shard(self, table_uuid: str, shard: int, allocation_id: str) -> Shard:
        """The open copy with this allocation id. Raises StaleRouting if it is not here."""
        copy = self._store.shard(table_uuid, shard)
        if copy is None or copy.allocation_id != allocation_id:
            raise StaleRouting(f"[{table_uuid}][{shard}] {allocation_id} is not open here")
        return copy

    async def write(self, copy: Shard, batch: WriteBatch) -> WriteResult:
        """Write a batch; it is not durable yet. Raises CrateError or StaleRouting."""
        (result,) = await self.write_all([(copy, batch)])
        if isinstance(result, BaseException):
            raise result
        return result

    def write_nowait(self, copy: Shard, batch: WriteBatch) -> WriteResult | None:
        """:meth:`write` of a few small rows if there is no need to wait for room, else None: nothing was written."""
        if copy.is_above_share or self._looks_full(is_small=True):
            return None
        return self._write_row(copy, batch)

    def insert_nowait(
        self, copy: Shard, id: str, row: PlainRow, *, primary_term: int, operation: str = ""
    ) -> tuple[int, bool] | None:
        """:meth:`write_nowait` of an insert: its position, and whether it was refused because the id exists."""
        if copy.is_above_share or self._looks_full(is_small=True):
            return None
        self._check_blocks(copy.definition, "insert")
        before = copy.position
        written = copy.write_row(
            id, row, primary_term=primary_term, is_awaited=copy.is_synchronous, operation=operation
        )
        if written is None:
            batch = WriteBatch(kind="insert", ids=(id,), rows=row, primary_term=primary_term, operation=operation)
            result = self._write_row(copy, batch)
            return result.position, bool(result.failures)
        self._unchecked_bytes += written[0] - before
        return written[0], False

    def _write_row(self, copy: Shard, batch: WriteBatch) -> WriteResult:
        self._check_blocks(copy.definition, batch.kind)
        before = copy.position
        result = copy.write(batch, is_awaited=copy.is_synchronous)
        self._unchecked_bytes += result.position - before
        return result

    def _check_blocks(self, definition: TableDefinition, kind: str) -> None:
        """Raises what :func:`_check_writable` does; it is asked once as long as the rows are of one definition."""
        if self._unblocked.get(kind) is not definition:
            _check_writable(definition, kind)
            self._unblocked[kind] = definition

    async def write_all(
        self, batches: Sequence[tuple[Shard, WriteBatch]]
    ) -> list[WriteResult | CrateError | StaleRouting]:
        """Write batches to several shards: on the loop if they are small, else on a worker thread."""
        rows = sum(len(batch.ids) for _, batch in batches)
        is_small = rows <= limits.WRITE_INLINE_ROWS and _are_light(batches)
        for copy, _ in batches if is_small else batches[:1]:
            await self._make_room(copy, is_small=is_small)
        if is_small:
            return _write_each(batches, self._begin_no_sync)
        # A write that has begun is not abandoned: its outcome would be unknown.
        return await trio.to_thread.run_sync(_write_each, batches, self._begin_sync, limiter=self._threads)

    @property
    def has_room(self) -> bool:
        """Whether rows may be written without waiting for a refresh first."""
        return not self._is_full()

    def write_here(self, batches: Sequence[tuple[Shard, WriteBatch]]) -> list[WriteResult | CrateError | StaleRouting]:
        """:meth:`write_all` on this thread, a worker's, for who has asked for :attr:`has_room`."""
        return _write_each(batches, self._begin_sync)

    def _begin_sync(self, copy: Shard, position: int) -> None:
        """Let the disk take a shard's rows while those of the next shard are written; who waits for them is told as ever."""
        if copy.is_synchronous:
            try:
                self._store.when_durable(copy, position, _nothing)
            except TooManyRequests:
                # The same limit will refuse whoever has to wait.
                return

    @staticmethod
    def _begin_no_sync(_copy: Shard, _position: int) -> None:
        """A few rows: the sync begins a moment later, when they are waited for."""

    async def wait_durable(self, written: Sequence[tuple[Shard, int]]) -> None:
        """Return when all these (shard, translog position) are on the disks. Raises OutcomeUnknown."""
        try:
            await self._durability.wait(written)
        except CrateError as error:
            raise unconfirmed(error) from error

    def when_durable(self, copy: Shard, position: int, waiter: Waiter) -> None:
        """:meth:`wait_durable` without a task, see :meth:`Durability.when_durable`."""
        self._durability.when_durable(copy, position, waiter)

    async def _make_room(self, copy: Shard, *, is_small: bool) -> None:
        if self._looks_full(is_small=is_small):
            await self._wait_for_buffer(copy)
        if is_small and copy.is_above_share:
            await self._relieve_share(copy)

    def _looks_full(self, *, is_small: bool) -> bool:
        """Whether the write buffer is full, if it is time to look: the sum over all shards is not worth it for every row."""
        self._unchecked_writes += 1
        is_due = self._unchecked_writes >= _CHECK_EVERY_WRITES or self._unchecked_bytes >= _CHECK_EVERY_BYTES
        if is_small and not is_due:
            return False
        self._unchecked_writes = self._unchecked_bytes = 0
        return self._is_full()

    async def _relieve_share(self, copy: Shard) -> None:
        """One of many writers refreshes the shard, on a thread; the others go on until its buffer is half above its share.

        Then they wait, too: a write must not find on the event loop that it has to refresh first.
        """
        is_first = copy.allocation_id not in self._relieved
        if not is_first and not _is_urgent(copy):
            return
        self._relieved.add(copy.allocation_id)
        try:
            with trio.move_on_after(limits.WRITE_BUFFER_WAIT_S):
                while is_first or _is_urgent(copy):
                    is_first = False
                    await trio.to_thread.run_sync(_relieve_shard, copy, limiter=self._relief, abandon_on_cancel=True)
                    if copy.is_put_off:
                        # The disk is full. Whether there is room for the row is for its own write to say.
                        return
                return
        finally:
            self._relieved.discard(copy.allocation_id)
        if _is_urgent(copy):
            what = f"[write_buffer] Rows of [{copy.definition.name}][{copy.shard}] that wait for a refresh"
            raise _overloaded(what, self._store.buffered_bytes_max)

    async def _wait_for_buffer(self, copy: Shard) -> None:
        """Back-pressure: make room by a refresh of this shard, wait for others to do the same, give up after a while.

        A refresh that hangs with its disk is left alone; nobody waits for it longer than for the room.
        """
        with trio.move_on_after(limits.WRITE_BUFFER_WAIT_S):
            while self._is_full():
                await trio.to_thread.run_sync(self._relieve, copy, limiter=self._relief, abandon_on_cancel=True)
                await trio.sleep(limits.WRITE_BUFFER_POLL_S)
            return
        raise _overloaded("[write_buffer] Rows that wait for a refresh", self._store.buffered_bytes_max)

    def _is_full(self) -> bool:
        return self._store.buffered_bytes > self._store.buffered_bytes_max

    def _relieve(self, copy: Shard) -> None:
        if self._is_full():
            try:
                copy.refresh()
            except CopiesBehind:
                assert copy.is_put_off, "it is tried again until the writer has waited long enough"


def unconfirmed(error: CrateError) -> OutcomeUnknown:
    """What a client is told if a row is in the log, and it is not known whether it stays: another copy may have it, or this one after a restart."""
    return error if isinstance(error, OutcomeUnknown) else OutcomeUnknown(error.message)


def _check_writable(definition: TableDefinition, kind: str) -> None:
    """Raise what :func:`check_blocks` raises, or StaleRouting while the table or partition is being restored."""
    check_blocks(definition, _OPERATIONS[kind])
    if definition.restored_from is not None:
        # A restore that fails drops its shards. The writer waits for a newer cluster state and tries again.
        raise StaleRouting(f"{definition.name} is being restored")


def _is_urgent(copy: Shard) -> bool:
    """Whether a small write may find that it has to refresh or flush first: nothing for an event loop."""
    return 2 * copy.buffered_bytes > 3 * copy.buffer_bytes_max or 2 * copy.translog_bytes > 3 * copy.flush_bytes


def _overloaded(what: str, limit: int) -> TooManyRequests:
    return TooManyRequests(
        f"{what} exceed the limit of [{limit}/{limit // limits.MIB}mb] of the node, or their share of it, since "
        f"{limits.WRITE_BUFFER_WAIT_S:g}s; nothing was written, try again later"
    )


def _relieve_shard(copy: Shard) -> None:
    if copy.is_put_off or not copy.is_above_share:
        return
    try:
        copy.flush() if copy.translog_bytes > copy.flush_bytes else copy.refresh()
    except (DiskFull, CopiesBehind):
        assert copy.is_put_off, "it was noted, and is tried again later"


def _are_light(batches: Sequence[tuple[Shard, WriteBatch]]) -> bool:
    """Whether a few rows may be written on the event loop: they may still be huge."""
    rows = [batch.rows for _, batch in batches if isinstance(batch.rows, pa.RecordBatch)]
    return sum(batch.get_total_buffer_size() for batch in rows) <= limits.WRITE_INLINE_BYTES


def _write_each(
    batches: Sequence[tuple[Shard, WriteBatch]], begin_sync: Callable[[Shard, int], None]
) -> list[WriteResult | CrateError | StaleRouting]:
    """One shard after the other; an error is the outcome of its own shard only."""
    results: list[WriteResult | CrateError | StaleRouting] = []
    for copy, batch in batches:
        try:
            _check_writable(copy.definition, batch.kind)
            result = copy.write(batch)
            results.append(result)
            begin_sync(copy, result.position)
        except (CrateError, StaleRouting) as error:
            results.append(error)
    return results


def _nothing(_failure: BaseException | None) -> None:
    """Who waits for a sync finds out for himself."""
