"""Maps id hashes to the rows of a write buffer, with a hash table that inserts and probes thousands of ids at a time.

Rows are only ever added. The caller must check that a returned row has the wanted id and is alive. For rows from large
batches, a dict of strings took four times as long and eight times the memory.

  slots   u32 per slot: a row or EMPTY; probing starts at the hash's upper bits and ends at the first EMPTY
  hashes  u64 per row
  older   u32 per row: the previous row with the same hash, or EMPTY; an id that is replaced repeatedly
          therefore uses one slot, which holds its newest row

One thread adds and any thread may read: a slot is written after the row's hash and ``older``, and a larger table
replaces the old one atomically. At most half of the slots are used. Source: open addressing with linear probing (Knuth,
TAOCP 3, 6.4, algorithm L).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import numpy as np

from cratepy.records import dataclass

_EMPTY: Final = 0xFFFFFFFF
_FIRST_ROWS: Final = 16_384
#: The factor by which the table grows.
_GROWTH: Final = 4
#: The number of slots per row when the table is full.
_SLOTS_PER_ROW: Final = 2
#: The last few hashes of a batch are probed one by one, because a numpy round costs dozens of single probes.
_FEW: Final = 32
#: The average memory per row (hash, link to the older row, slots), assuming that the table is half full.
ROW_BYTES: Final = (8 + 4 + 4 * _SLOTS_PER_ROW) * _GROWTH // 2


@dataclass(frozen=True, slots=True)
class _Table:
    """The arrays of the hash table: its slots, and for each row its id hash and a link to an older row."""

    slots: np.ndarray
    hashes: np.ndarray
    older: np.ndarray
    #: Views of the same memory. Reading a single number through them is six times faster than through numpy.
    slot_view: memoryview
    hash_view: memoryview
    older_view: memoryview
    #: Probing starts at slot ``hash >> shift``.
    shift: int

    @property
    def rows_max(self) -> int:
        """Return the number of rows for which the table has capacity."""
        return len(self.hashes)


class IdIndex:
    """An append-only hash table from id hashes to row numbers of a write buffer."""

    __slots__ = ("_table", "row_count")

    def __init__(self) -> None:
        self._table: _Table | None = None
        #: The number of rows added.
        self.row_count = 0

    def add(self, first_row: int, hashes: np.ndarray) -> None:
        """Add consecutive rows starting at ``first_row``, which must be higher than all rows added before."""
        end = first_row + len(hashes)
        table = self._table
        if table is None or end > table.rows_max:
            table = self._grow(table, end)
        table.hashes[first_row:end] = hashes
        _insert(table, hashes, np.arange(first_row, end, dtype=np.uint32))
        self._table = table
        self.row_count += len(hashes)

    @staticmethod
    def _grow(old: _Table | None, rows: int) -> _Table:
        """Return a new table with capacity for ``rows`` rows and the contents of ``old``."""
        rows_max = _FIRST_ROWS
        while rows_max < rows:
            rows_max *= _GROWTH
        slot_bits = (rows_max * _SLOTS_PER_ROW - 1).bit_length()
        slots: np.ndarray = np.full(1 << slot_bits, _EMPTY, dtype=np.uint32)
        hashes: np.ndarray = np.zeros(rows_max, dtype=np.uint64)
        older: np.ndarray = np.full(rows_max, _EMPTY, dtype=np.uint32)
        table = _Table(slots, hashes, older, slots.data, hashes.data, older.data, 64 - slot_bits)
        if old is not None:
            table.hashes[: old.rows_max] = old.hashes
            table.older[: old.rows_max] = old.older
            added = old.slots[old.slots != _EMPTY]
            _insert(table, old.hashes[added], added)
        return table

    def find(self, id_hash: int) -> Iterator[int]:
        """Yield the rows that have this hash, newest first."""
        table = self._table
        if table is None:
            return
        slots, hashes, mask = table.slot_view, table.hash_view, len(table.slots) - 1
        slot = id_hash >> table.shift
        while (row := slots[slot]) != _EMPTY:
            if hashes[row] == id_hash:
                while row != _EMPTY:
                    yield row
                    row = table.older_view[row]
                return
            slot = slot + 1 & mask

    def find_many(self, hashes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the indexes of the ``hashes`` that are present, and the newest row for each (both int64, in no
        particular order).
        """
        table = self._table
        nothing: np.ndarray = np.empty(0, dtype=np.int64)
        if table is None:
            return nothing, nothing
        mask = np.int64(len(table.slots) - 1)
        slots = (hashes >> np.uint64(table.shift)).astype(np.int64)
        positions: np.ndarray = np.arange(len(hashes))
        found_places, found_rows = [nothing], [nothing]
        while len(positions) > _FEW:
            rows = table.slots[slots]
            taken = np.flatnonzero(rows != _EMPTY)
            positions, slots, rows = positions[taken], slots[taken], rows[taken]
            is_same = table.hashes[rows] == hashes[positions]
            if is_same.any():
                found_places.append(positions[is_same])
                found_rows.append(rows[is_same].astype(np.int64))
                positions, slots = positions[~is_same], slots[~is_same]
            slots = (slots + 1) & mask
        few = [(position, next(self.find(int(hashes[position])), -1)) for position in positions.tolist()]
        if any(row >= 0 for _, row in few):
            found_places.append(np.array([position for position, row in few if row >= 0]))
            found_rows.append(np.array([row for _, row in few if row >= 0]))
        return np.concatenate(found_places), np.concatenate(found_rows)


def _insert(table: _Table, hashes: np.ndarray, rows: np.ndarray) -> None:
    """Insert rows into the table. They must be ascending and newer than the rows already in it."""
    mask = np.int64(len(table.slots) - 1)
    slots = (hashes >> np.uint64(table.shift)).astype(np.int64)
    while len(rows) > _FEW:
        there = table.slots[slots]
        free, taken = np.flatnonzero(there == _EMPTY), np.flatnonzero(there != _EMPTY)
        is_same = table.hashes[there[taken]] == hashes[taken]
        if is_same.any():
            _push_onto_chains(table, slots[taken[is_same]], rows[taken[is_same]])
            taken = taken[~is_same]
        table.slots[slots[free]] = rows[free]
        # When several rows compete for a free slot, the last (newest) wins. A loser with the same hash is chained after
        # it.
        lost = free[table.slots[slots[free]] != rows[free]]
        if len(lost):
            winners = table.slots[slots[lost]]
            is_behind = table.hashes[winners] == hashes[lost]
            for row, newest in zip(rows[lost[is_behind]].tolist(), winners[is_behind].tolist(), strict=True):
                _insert_into_chain(table.older_view, row, newest)
            taken = np.concatenate((taken, lost[~is_behind]))
            taken.sort()
        rows, hashes, slots = rows[taken], hashes[taken], (slots[taken] + 1) & mask
    for row, id_hash, slot in zip(rows.tolist(), hashes.tolist(), slots.tolist(), strict=True):
        _insert_one(table, row, id_hash, slot)


def _insert_one(table: _Table, row: int, id_hash: int, slot: int) -> None:
    """Insert a row that is newer than all others with its hash, probing from ``slot`` on."""
    slots = table.slot_view
    while (there := slots[slot]) != _EMPTY:
        if table.hash_view[there] == id_hash:
            table.older_view[row] = there
            break
        slot = (slot + 1) % len(slots)
    slots[slot] = row


def _push_onto_chains(table: _Table, slots: np.ndarray, rows: np.ndarray) -> None:
    """Put ascending rows at the head of their slots' chains, in front of the older rows with the same hash."""
    if len(np.unique(slots)) == len(slots):
        table.older[rows] = table.slots[slots]
        table.slots[slots] = rows
        return
    for slot, row in zip(slots.tolist(), rows.tolist(), strict=True):
        table.older_view[row] = table.slot_view[slot]
        table.slot_view[slot] = row


def _insert_into_chain(older: memoryview, row: int, newest: int) -> None:
    """Insert ``row`` into the chain that starts at ``newest``, keeping it ordered from newest to oldest."""
    while (behind := older[newest]) != _EMPTY and behind > row:
        newest = behind
    older[row] = behind
    older[newest] = row
