"""Finds out whether rows that an UPDATE or DELETE has found, and could not change, have moved to other ids meanwhile.

Suppose that ``UPDATE t SET n = n + 1 WHERE name = 'a'`` waits for row 1, whose holder changes its key to 2. The row
then seems to be deleted. As in PostgreSQL, the statement has to test its WHERE on row 2, and change that.

The statement calls ``record`` for each batch of rows that its search has found, and afterwards ``list_new_ids`` for the
rows that it has to search again. A found row that it has not written is *missed*. ``RecentMoves.collect`` asks all
nodes for the (old id, new id) pairs of the moves since the statement began, and returns None if a node cannot tell.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from itertools import chain

import pyarrow as pa

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import RowMoved
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.plan.plans import StatementContext
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.transactions.moved_rows import RecentMoves
from cratepy.storage.rows.ids import ids_at


class FollowedRows:
    """What one statement has done with the rows of its search."""

    def __init__(self, moves: RecentMoves, cluster: ClusterService, table_uuid: str, context: StatementContext) -> None:
        self._moves = moves
        self._cluster = cluster
        self._state = cluster.state
        self._table_uuid = table_uuid
        self._context = context
        #: The ids that the statement has written. They are kept only in a transaction, whose limited size bounds them.
        self._written: list[Sequence[str]] = []
        self._missed: set[str] = set()
        self._has_new_misses = False
        self._rounds = 0

    def record(self, ids: Sequence[str], written: Collection[int]) -> None:
        """Record some found rows, and the positions of those that the statement has written."""
        is_whole = len(written) == len(ids)
        if self._context.transaction_id:
            self._written.append(ids if is_whole else ids_at(ids, sorted(written)))
        if not is_whole:
            self._missed.update(ids_at(ids, sorted(set(range(len(ids))).difference(written))))
            self._has_new_misses = True

    async def list_new_ids(self) -> set[str]:
        """Return the ids that found rows have got from others, except those that the statement has written.

        Raises RowMoved if they are not known, or if the statement has no transaction and so cannot follow them.
        """
        if not self._has_new_misses:
            return set()
        self._has_new_misses = False
        if not self._context.transaction_id:
            missed, self._missed = self._missed, set()
            await self.check_unmoved(missed)
            return set()
        self._rounds += 1
        if self._rounds > limits.WRITE_CONFLICT_ROUNDS_MAX or (pairs := await self._collect()) is None:
            raise make_moved_error()
        return await run_in_thread(self._follow, pairs) if pairs else set()

    async def check_unmoved(self, ids: Collection[str]) -> None:
        """Raise RowMoved if one of these rows has moved since the statement began."""
        pairs = await self._collect()
        # If the moves are unknown, a transaction fails, and any other statement assumes that there were none.
        if pairs is None and self._context.transaction_id:
            raise make_moved_error()
        if not {old for old, _ in pairs or ()}.isdisjoint(ids):
            raise make_moved_error()

    async def _collect(self) -> list[tuple[str, str]] | None:
        state = self._cluster.state
        if not self._context.transaction_id:
            # Only a transaction can move a row, and its commit enters the table in ``transactional_tables``. For any
            # other table, the nodes need not be asked.
            if set(state.transactional_tables).isdisjoint(tables_with_shards(state, self._table_uuid)):
                return []
        return await self._moves.collect(self._table_uuid, since_ms=self._context.now_ms, before=self._state)

    def _follow(self, pairs: Iterable[tuple[str, str]]) -> set[str]:
        """Return the unwritten ids to which the found rows have moved. From 1, the moves 1 → 2 → 3 give 2 and 3."""
        successors: dict[str, list[str]] = {}
        for old, new in pairs:
            successors.setdefault(old, []).append(new)
        # Written ids are followed too. If others have moved two found rows, 1 → 2 and 2 → 3, the statement has written
        # the first of them under the id 2, and still has to change the second under the id 3.
        written = set(chain.from_iterable(self._written))
        pending, reached = [old for old in successors if old in self._missed or old in written], set[str]()
        while pending:
            found = successors.pop(pending.pop(), ())
            reached.update(found)
            pending += found
        return reached - written


def keep_rows(batch: pa.RecordBatch, ids: Collection[str]) -> pa.RecordBatch:
    """Return the rows of a search's batch that have these ids. It slices, since Arrow cannot filter string views."""
    rows = [row for row, row_id in enumerate(batch.column(0).to_pylist()) if row_id in ids]
    return pa.concat_batches([batch.slice(0, 0), *(batch.slice(row, 1) for row in rows)])


def make_moved_error() -> RowMoved:
    return RowMoved(
        "could not serialize access, because another transaction has changed the key of a row or deleted it"
    )
