"""Defines the *draft*: what one transaction has written and locked on one shard. It is neither logged nor replicated.

Its rows are in a private write buffer, which lookups ask before the shard's own. The draft also lists its writes and
locks in their order, so that ROLLBACK TO can take back the later ones. Caches and unique indexes count on a dead row
staying dead, so it appends the earlier version of a row again. The buffer is built anew once most of it is undone.

Each write or lock is an *entry*, and has the *step* of its transaction, which rises with each savepoint::

    step 0    UPDATE row 7    the buffer has 7a
    step 1    UPDATE row 7    7a is dead, and 7b is live
    undo from step 1          7a and 7b are dead, and a copy of 7a is live

A row's *base* is the committed version that the draft replaces. A *claim* is a unique key that one of its rows has had.

A *view* is the shard's rows as one statement sees them, with the draft laid over them (``views``). A *range* is some
buffered rows that scans read like a segment. A write whose ``rows`` are None is a delete.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy import limits
from cratepy.errors import CircuitBreaking, StaleRouting, TransactionAborted, TransactionTooLarge
from cratepy.model.plan.transactions import LockMode
from cratepy.resources.memory import LEDGER, Use
from cratepy.resources.user_shares import Portion, UserPool
from cratepy.storage.buffer.buffered_segment import LiveRange, SearchableSegment
from cratepy.storage.buffer.publishing import BufferPublisher
from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.drafts.holders import HolderIndex, KeyClaim
from cratepy.storage.head.head_rows import HeadRows
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.segment.blocks import Layout
from cratepy.types.value_sizes import value_bytes

#: What a row takes in a commit record beyond its values and its id.
_RECORD_ROW_BYTES: Final = 16
#: The memory of a row's entries in the dictionaries of a draft and of its buffer.
_MEMORY_ROW_BYTES: Final = 300
#: A transaction that holds no more memory than this on a node may use the reserve.
SMALL_TRANSACTION_BYTES: Final = 64 * limits.KIB

#: The sequence number and the primary term of a committed row, or None if the id has no row.
BaseVersion = tuple[int, int] | None


def check_transaction_size(size_bytes: int) -> None:
    """Raise TransactionTooLarge if the rows of a transaction would not fit into one commit record."""
    if size_bytes > limits.TRANSACTION_BYTES_MAX:
        raise TransactionTooLarge(
            f"A transaction can write at most {limits.TRANSACTION_BYTES_MAX // limits.MIB} MiB. Write fewer rows "
            "between commits, or run the load after SET transactions = off"
        )


def make_draft_pool() -> UserPool:
    """Return the users' shares of the node's memory for drafts."""
    return UserPool(LEDGER.accounts[Use.TRANSACTIONS].capacity_bytes, small_max=SMALL_TRANSACTION_BYTES)


class DraftBudget:
    """Counts what the drafts of one transaction hold on one node, and takes it from the user's share. Thread-safe."""

    def __init__(self, portion: Portion) -> None:
        self.size_bytes = 0
        self._portion = portion
        self._account = LEDGER.accounts[Use.TRANSACTIONS]
        self._lock = threading.Lock()

    def spend(self, size_bytes: int, rows: int) -> None:
        """Count more rows. Raises TransactionTooLarge or CircuitBreaking, and then counts nothing."""
        memory_bytes = size_bytes + rows * _MEMORY_ROW_BYTES
        with self._lock:
            check_transaction_size(self.size_bytes + size_bytes)
            if self._portion.try_take(memory_bytes):
                if self._account.try_reserve(memory_bytes, own_bytes=self.size_bytes):
                    self.size_bytes += size_bytes
                    return
                self._portion.give_back(memory_bytes)
        raise CircuitBreaking(
            f'The uncommitted rows and locks of user "{self._portion.user}" exceed their share of this node\'s memory. '
            "Write fewer rows between commits, or run the load after SET transactions = off"
        )

    def refund(self, size_bytes: int, rows: int) -> None:
        memory_bytes = size_bytes + rows * _MEMORY_ROW_BYTES
        with self._lock:
            self.size_bytes -= size_bytes
            self._account.release(memory_bytes)
            self._portion.give_back(memory_bytes)


@dataclass(slots=True, kw_only=True)
class DraftWrite:
    """The accepted rows of one write."""

    rows: pa.RecordBatch | TupleRow | None
    first_seq_no: int
    primary_term: int
    versions: Sequence[int]
    #: The committed versions of the ids that the draft had not written before.
    bases: Mapping[str, BaseVersion]
    claims: Sequence[KeyClaim]
    is_truncation: bool = False
    #: What the draft's ``checked_keys`` were before it.
    earlier_checked_keys: set[str] | None = None


@dataclass(slots=True)
class _Entry:
    """A lock on some rows, and the write that has taken it, if any."""

    step: int
    ids: Sequence[str]
    mode: LockMode
    write: DraftWrite | None
    size_bytes: int
    #: What the draft had for these ids before, and the unique keys that it did not have.
    earlier_locks: Mapping[str, int] = field(init=False)
    earlier_rows: Mapping[str, int] = field(init=False)
    new_claims: Sequence[KeyClaim] = ()


@dataclass(slots=True)
class HiddenRows:
    """The rows of one segment that a draft has replaced or deleted."""

    #: How many of the draft's ``replaced_ids`` have been looked up in the segment.
    searched_count: int = 0
    by_id: dict[str, int] = field(default_factory=dict)
    positions: BitMap = field(default_factory=BitMap)
    #: The segment of the last view, with these rows and without them. The next view reuses that, and so its caches.
    last_view: tuple[SearchableSegment, SearchableSegment] | None = None


class Draft:
    """One transaction's rows and locks on one shard. Change it only under the shard's write lock."""

    def __init__(self, transaction_id: str, budget: DraftBudget, cache: ColumnCache) -> None:
        self.transaction_id = transaction_id
        self.began_ms = 0
        #: Requests of earlier steps have been rolled back, and are refused if they arrive late.
        self.first_step = 0
        #: Rises whenever the draft gives up locks.
        self.revision = 0
        #: True once the commit has begun, so that the rows may be committed already.
        self.is_prepared = False
        self.is_dropped = False
        #: True while the draft has to stay empty, because its primary is about to be replaced.
        self.is_held_back = False
        #: The shard's last sequence number after it has logged the rows.
        self.applied_seq_no: int | None = None
        #: The signatures of the unique indexes against which all rows were checked, or None before the first row.
        self.checked_keys: set[str] | None = None
        #: The table's layout when the first row was written.
        self.first_layout: Layout | None = None
        #: Held while a reader's view is built, since several may include a draft that is being committed.
        self.view_lock = threading.Lock()
        #: The index of its shard, once it has been added there.
        self.holders: HolderIndex[Draft] | None = None
        self._budget = budget
        self._cache = cache
        self._ranges: tuple[LiveRange, ...] = ()
        self._clear()

    def _clear(self) -> None:
        self._entries: list[_Entry] = []
        #: The size of the entries, and that of the undone ones whose rows are still in the buffer.
        self._size_bytes = self._undone_bytes = 0
        #: The strongest LockMode in which each id is locked.
        self.locks: dict[str, int] = {}
        self.buffer = WriteBuffer()
        #: The committed version of each id that the draft has written or deleted.
        self.bases: dict[str, BaseVersion] = {}
        #: Those of the ids that have a committed row, in the order of their first writes.
        self.replaced_ids: list[str] = []
        #: Every unique key that a row has had. A rollback to a savepoint may bring back an earlier one.
        self.claims: set[KeyClaim] = set()
        #: What the last view has hidden, by the key of each segment. Use it under ``view_lock``.
        self.hidden_rows: dict[object, HiddenRows] = {}
        self._publisher: BufferPublisher | None = None
        self._set_ranges(())

    def check_open(self, step: int) -> None:
        """Raise TransactionAborted unless the draft takes requests of this step, or StaleRouting if they must wait."""
        if self.is_dropped or self.is_prepared or step < self.first_step:
            raise TransactionAborted("The transaction has been rolled back")
        if self.is_held_back:
            raise StaleRouting("the primary is about to be replaced")

    def add(self, step: int, ids: Sequence[str], mode: LockMode, write: DraftWrite | None = None) -> None:
        """Lock rows that nobody else has locked, and write them if ``write`` is given. Raises the budget's errors."""
        size_bytes = sum(map(len, ids)) + len(ids) * _RECORD_ROW_BYTES
        if write is not None and write.rows is not None:
            rows = write.rows
            size_bytes += sum(map(value_bytes, rows.values)) if isinstance(rows, TupleRow) else rows.nbytes
        self._budget.spend(size_bytes, len(ids))
        self._apply(_Entry(step, ids, mode, write, size_bytes))
        if self.holders is not None:
            self.holders.add(self, ids, mode)
            self.holders.add(self, () if write is None else write.claims, LockMode.UPDATE)

    def _apply(self, entry: _Entry) -> None:
        """Take an entry's locks and buffer its rows, and note in the entry what is needed to take that back."""
        self._entries.append(entry)
        ids, write, buffer = entry.ids, entry.write, self.buffer
        self._size_bytes += entry.size_bytes
        entry.earlier_locks = {row_id: self.locks[row_id] for row_id in self.locks.keys() & ids}
        stronger = {row_id: mode for row_id, mode in entry.earlier_locks.items() if mode > entry.mode}
        self.locks.update(dict.fromkeys(ids, entry.mode) | stronger)
        if write is None:
            return
        self.bases.update(write.bases)
        self.replaced_ids += [row_id for row_id, base in write.bases.items() if base is not None]
        if write.claims:
            entry.new_claims = [claim for claim in write.claims if claim not in self.claims]
            self.claims.update(entry.new_claims)
        entry.earlier_rows = {row_id: buffer.rows_by_id[row_id] for row_id in buffer.rows_by_id.keys() & ids}
        # A negative row number stands for a deleted id.
        earlier = [row for row in entry.earlier_rows.values() if row >= 0]
        first = buffer.row_count
        if write.rows is None:
            buffer.delete(ids, write.first_seq_no)
        else:
            buffer.add(
                ids,
                write.rows,
                first_seq_no=write.first_seq_no,
                primary_term=write.primary_term,
                versions=write.versions,
                payload_bytes=entry.size_bytes,
            )
            if len(write.bases) < len(ids):  # An id may occur twice in the write.
                earlier += [row for row, row_id in enumerate(ids, first) if buffer.rows_by_id[row_id] != row]
        buffer.dead.update(earlier)

    def undo(self, first_step: int, end_step: int) -> None:
        """Remove the writes and locks from ``first_step`` on, and refuse all steps before ``end_step``."""
        if end_step <= self.first_step:
            return  # A later rollback has overtaken this one.
        self.first_step = end_step
        kept, undone = self._entries, []
        while kept and kept[-1].step >= first_step:
            undone.append(kept.pop())
        if not undone:
            return
        for write in filter(None, (entry.write for entry in undone)):
            self.checked_keys = write.earlier_checked_keys  # The same rollback may restore a unique index.
        self._refund(undone)
        self.revision += 1
        size_bytes = sum(entry.size_bytes for entry in undone)
        self._size_bytes -= size_bytes
        self._undone_bytes += size_bytes
        with self.view_lock:
            # Taking entries back leaves their dead rows in the buffer. Once those make up half of it, the buffer is
            # built anew from the kept entries instead.
            if self._undone_bytes < self._size_bytes:
                for entry in undone:
                    self._take_back(entry)
            else:
                self._clear()
                for entry in kept:
                    self._apply(entry)
        if self.holders is not None:
            self.holders.remove_undone(self)

    def _take_back(self, entry: _Entry) -> None:
        """Undo the last entry that is in effect."""
        for row_id in entry.ids:
            self.locks.pop(row_id, None)
        self.locks.update(entry.earlier_locks)
        if (write := entry.write) is None:
            return
        buffer = self.buffer
        self.claims.difference_update(entry.new_claims)
        undone_rows = [buffer.rows_by_id.pop(row_id, -1) for row_id in entry.ids]
        buffer.dead.update([row for row in undone_rows if row >= 0])
        buffer.rows_by_id.update(entry.earlier_rows)
        if id_of := {row: row_id for row_id, row in entry.earlier_rows.items() if row >= 0}:
            self._append_again(id_of, write)
        # The committed rows that this write was the first to replace are visible again. They are the last in the list.
        restored = [row_id for row_id in write.bases if self.bases.pop(row_id) is not None]
        del self.replaced_ids[len(self.replaced_ids) - len(restored) :]
        # The cached views must stop hiding those rows.
        for hidden in self.hidden_rows.values() if restored else ():
            hidden.searched_count, hidden.last_view = min(hidden.searched_count, len(self.replaced_ids)), None
            hidden.positions -= BitMap([hidden.by_id.pop(row_id) for row_id in hidden.by_id.keys() & restored])

    def _append_again(self, id_of: Mapping[int, str], undone: DraftWrite) -> None:
        """Append copies of dead rows of the buffer. They take the sequence numbers of the undone write.

        ``id_of`` has the id for each row number. A copy keeps its version, which is the third field of
        ``version_info``.
        """
        buffer, rows, first = self.buffer, np.array(sorted(id_of)), 0
        for block, positions in list(buffer.group_by_block(rows)):
            assert not isinstance(block, HeadRows)
            copied, batch = rows[first : first + len(positions)], block.take(positions)
            buffer.add(
                [id_of[row] for row in copied.tolist()],
                batch,
                first_seq_no=undone.first_seq_no + first,
                primary_term=undone.primary_term,
                versions=[buffer.version_info(row)[2] for row in copied.tolist()],
                payload_bytes=batch.nbytes,
            )
            self._undone_bytes += batch.nbytes
            first += len(positions)

    def list_reinserted(self) -> list[str]:
        """Return the ids of the committed rows that the draft has deleted, and that it has new rows for.

        TRUNCATE does not count, because in PostgreSQL a statement that has waited for it sees the new rows.
        """
        writes = ((entry.ids, entry.write) for entry in self._entries if entry.write is not None)
        deletes = [ids for ids, write in writes if write.rows is None and not write.is_truncation]
        rows_by_id = self.buffer.rows_by_id
        return [row_id for ids in deletes for row_id in ids if rows_by_id[row_id] >= 0 and self.bases[row_id]]

    def drop(self) -> None:
        """Give back the budget. A reader that includes the committed rows can still read them."""
        self.is_dropped = True
        self.revision += 1
        self._refund(self._entries)
        self._entries = []
        for live in self._ranges:
            self._cache.retire_later(live.segment.key)

    def _refund(self, entries: Iterable[_Entry]) -> None:
        size_bytes = rows = 0
        for entry in entries:
            size_bytes += entry.size_bytes
            rows += len(entry.ids)
        self._budget.refund(size_bytes, rows)

    def list_ranges(self, layout: Layout) -> tuple[LiveRange, ...]:
        """Return the present rows for scans. Later writes do not change them. Call under ``view_lock``."""
        buffer = self.buffer
        self._publisher = self._publisher or BufferPublisher(self._cache)
        self._publisher.reads.read_at.clear()  # No column is encoded in advance, because this may be the event loop.
        ranges = self._publisher.extend(
            self._ranges, buffer, end=buffer.row_count, head_end=0, dead=buffer.dead, layout=layout
        )
        self._set_ranges(ranges)
        return ranges

    def _set_ranges(self, ranges: tuple[LiveRange, ...]) -> None:
        """Replace the ranges, and let the cache free the columns of those that are no longer needed."""
        before, self._ranges = self._ranges, ranges
        if before or ranges:
            kept = set() if self.is_dropped else {live.segment.key for live in ranges}
            for key in {live.segment.key for live in (*before, *ranges)} - kept:
                self._cache.retire_later(key)
