"""Checks the rows of one write against the unique indexes of their shard, and against each other.

Hashes rule out nearly all rows at once. The others are *suspects*, whose keys are compared with those of the rows that
have the same hash. The caller goes through the rows in order, and reports each one that it accepts. That row then
holds its new keys, and has freed its old ones.

If the stored row 1 has the key 'a', a write that changes it to 'b' and then gives 'a' to row 2 passes. In the other
order, row 2 is refused, and row 1 is named as the *owner* of the key.

A statement's ``ConflictRule`` *handles* a conflict in the indexes that its ON CONFLICT clause names. Those are its
*arbiters*: None means all, and () means that there is no such clause. A *claim* is a key that an accepted row has
taken. An index's *signature* is a hash of its definition.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence

import pyarrow as pa

from cratepy.errors import CrateError, error_to_wire
from cratepy.model.plan.plans import PRIMARY_KEY
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.index.unique_keys import Key, UniqueKey
from cratepy.storage.operations import ConflictRule, KeyRefusal, Refusal
from cratepy.storage.read.lookup import ShardState
from cratepy.storage.rows.tuple_rows import TupleRow, TupleRows
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.unique.row_values import as_block, hash_block, open_row
from cratepy.storage.unique.stored_keys import StoredKeys


class UniqueCheck:
    """The check of one write, under the write lock. It changes only caches until :meth:`record_written`."""

    __slots__ = ("_block", "_claims", "_indexes", "_latest", "_layout", "_unaccepted", "_unchanged", "has_suspects")

    def __init__(
        self,
        keys: Sequence[UniqueKey],
        rows: pa.RecordBatch | TupleRow | TupleRows,
        state: ShardState,
        layout: Layout,
        cache: ColumnCache,
        unchanged: Container[str] = (),
    ) -> None:
        self._block, self._layout = as_block(rows), layout
        #: The signatures of the indexes whose keys the write is known to leave as they are.
        self._unchanged = unchanged
        # For each index: its key, its stored rows, the hash of each new row, and the numbers of the suspect rows.
        self._indexes = []
        self.has_suspects = False
        for key in keys:
            stored = StoredKeys(key, state, layout, cache)
            hashes = hash_block(key, self._block, range(self._block.row_count), layout)
            suspects = set(() if key.signature in unchanged else stored.list_suspects(hashes))
            self._indexes.append((key, stored, hashes, suspects))
            self.has_suspects |= bool(suspects)
        #: The last accepted row of each id whose stored row no longer counts.
        self._latest: dict[str, int | None] = {}
        #: The id and the row that have last taken a key, by the number of its index and the key.
        self._claims: dict[tuple[int, Key], tuple[str, int]] = {}
        #: The keys of the row that was checked last, which it takes if it is accepted.
        self._unaccepted: list[tuple[int, Key]] = []

    def free_keys(self, ids: Iterable[str]) -> None:
        """Ignore some stored rows from the start. The write must then replace all of them, or write nothing."""
        self._latest.update(dict.fromkeys(ids))

    def find_refusal(
        self, row: int, row_id: str, rule: ConflictRule, *, is_duplicate: bool = False
    ) -> Refusal | KeyRefusal | None:
        """Return the reason to refuse a row, if any. ``is_duplicate`` says that it inserts an id that exists.

        As in PostgreSQL, a conflict that the statement handles goes before any that would be an error.
        """
        if is_duplicate and (rule.arbiters == () or rule.handles(PRIMARY_KEY)):
            return "duplicate"
        refusal: Refusal | KeyRefusal | None = "duplicate" if is_duplicate else None
        self._unaccepted.clear()
        for key, stored, hashes, suspects in self._indexes:
            if row not in suspects:
                continue
            index, read_cell = key.index, open_row(self._block, row, self._layout)
            try:
                values = key.read(read_cell)
            except CrateError as error:
                return KeyRefusal(index.number, index.name, error=error_to_wire(error))
            assert values is not None, "a row without a key is no suspect"
            self._unaccepted.append((index.number, values))
            owner = self._find_owner(key, stored, values, int(hashes[row]), None if is_duplicate else row_id)
            if owner is not None and rule.handles(index.number):
                return KeyRefusal(index.number, index.name, owner)
            if owner is not None and refusal is None:
                refusal = KeyRefusal(index.number, index.name, owner, key.describe(read_cell))
        return refusal

    def _find_owner(
        self, key: UniqueKey, stored: StoredKeys, values: Key, key_hash: int, replaced_id: str | None
    ) -> str | None:
        """Return the id of a row that has a key, apart from the row that is being replaced."""
        if (claim := self._claims.get((key.index.number, values))) is not None:
            owner, row = claim
            # A claim lapses once a later row of this write has replaced the row that made it.
            if owner != replaced_id and self._latest[owner] == row:
                return owner
        for owner, read_cell in stored.find(key_hash):
            if owner != replaced_id and owner not in self._latest and key.read(read_cell) == values:
                return owner
        return None

    def accept(self, row: int, row_id: str) -> None:
        """Give the row that :meth:`find_refusal` has just passed its keys."""
        self._latest[row_id] = row
        for claim in self._unaccepted:
            self._claims[claim] = row_id, row

    def changes_keys(self, ids: Sequence[str]) -> bool:
        """Return True if a row differs from the stored one with its id in a key to which a foreign key could refer."""
        for key, stored, _, _ in self._indexes:
            # A foreign key cannot refer to a partial index.
            if key.signature in self._unchanged or key.index.condition is not None:
                continue
            for row, row_id in enumerate(ids):
                read_old = stored.open_stored_row(row_id)
                try:
                    if read_old and key.read(read_old) != key.read(open_row(self._block, row, self._layout)):
                        return True
                except CrateError:
                    return True  # The write reports that error for its row.
        return False

    def list_claims(self, accepted: Sequence[int] | None) -> list[tuple[str, int]]:
        """Return the signature and the hash of each key of these rows, or else of all."""
        # A row without a key has the hash 0, and claims nothing.
        rows = range(self._block.row_count) if accepted is None else accepted
        return [(key.signature, int(hashes[row])) for key, _, hashes, _ in self._indexes for row in rows if hashes[row]]

    def record_written(self, accepted: Sequence[int] | None = None) -> None:
        """Record that these rows, or else all, have been added to the buffer."""
        for _, stored, hashes, _ in self._indexes:
            if accepted is None:
                stored.add_written(hashes)
            elif accepted:
                stored.add_written([hashes[row] for row in accepted] if isinstance(hashes, list) else hashes[accepted])
