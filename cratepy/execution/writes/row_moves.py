"""Moves the rows whose primary key, partition or routing value an update changes, within its transaction.

A move is a delete and an insert. The old row is deleted at once, under the same condition on its version as any update.
The new rows are inserted only at the end of the statement, which therefore cannot meet one of them and change it again,
and in which ``SET id = id + 1`` does not depend on the order of the rows.

``RowMover.write`` handles each batch of the UPDATE, and collects the new rows in ``PendingMoves``. ``finish`` inserts
them. A ``RowBlock`` has the columns of some rows by oid, and ``set_ids`` computes its ids and shards. A ``WriteReport``
has the refusals, errors and new versions of a write by the positions of its rows. Work on more than a few rows runs on
a thread.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import field, replace
from operator import itemgetter

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import UnsupportedFeature
from cratepy.execution.writes.new_partitions import assign_shards
from cratepy.execution.writes.routing.router import WriteReport, WriteRouter
from cratepy.execution.writes.routing.shard_batches import RowWrites, take_rows
from cratepy.execution.writes.rows.identity import key_column, set_ids
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.execution.writes.unique_conflicts import make_duplicate_error, make_key_error
from cratepy.model.catalog.row_placement import list_placing_paths
from cratepy.model.catalog.subcolumns import get_key_column
from cratepy.model.cluster.routing import IdGenerator, key_array
from cratepy.model.plan.plans import StatementContext
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.transactions.handler import get_transaction
from cratepy.shards.transactions.moved_rows import MovedIds
from cratepy.storage.drafts.draft import check_transaction_size
from cratepy.storage.operations import DEFAULT_RULE, KeyRefusal
from cratepy.storage.rows.ids import ids_at
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc


@dataclass(slots=True, kw_only=True)
class PendingMoves:
    """The rows that a statement has deleted and still has to insert: their old ids, and the new rows."""

    #: True for a branch of a MERGE. It learns from RETURNING which of the rows that it has found are done, and knows
    #: them by their old ids.
    returns_old_ids: bool = False
    parts: list[tuple[Sequence[str], RowBlock]] = field(default_factory=list)
    size_bytes: int = 0


class RowMover:
    """Writes the rows of an update that may move some of them."""

    def __init__(self, *, cluster: ClusterService, router: WriteRouter, clock: Clock) -> None:
        self._cluster = cluster
        self._router = router
        self._clock = clock
        self._ids = IdGenerator(clock)

    async def write(
        self, writes: RowWrites, layout: TableLayout, before: Mapping[int, pa.Array], moves: PendingMoves
    ) -> tuple[WriteReport, Sequence[str]]:
        """Replace the rows that stay, delete those that move, and return the outcomes and the ids for RETURNING.

        ``writes`` has the new rows under their old ids, and ``before`` their old columns.
        """
        assert isinstance(writes.rows, pa.RecordBatch)
        count, after = len(writes.ids), dict(zip(layout.by_oid, writes.rows.columns, strict=True))
        blocks = RowBlock(layout, count, dict(before)), RowBlock(layout, count, after)
        is_small = count <= limits.WRITE_INLINE_ROWS
        is_moved = _mark_moved_rows(*blocks) if is_small else await run_in_thread(_mark_moved_rows, *blocks)
        if not is_moved.any():
            return await self._router.write(writes, wants_versions=True), writes.ids
        if get_transaction() is None:
            raise UnsupportedFeature("Only a transaction can change the primary key or the routing value of a row")
        moving, staying = np.flatnonzero(is_moved), np.flatnonzero(~is_moved)
        report = WriteReport(versions=[None] * count)
        deletes = take_rows(replace(writes, kind="delete", rows=None, rule=None), moving)
        _add_report(report, await self._router.write(deletes, wants_versions=True), moving.tolist())
        # Only a row that was really deleted has a version in the report, and only such a row is inserted again.
        deleted = [row for row in moving.tolist() if report.versions[row] is not None]
        if len(staying):
            updates = await self._router.write(take_rows(writes, staying), wants_versions=True)
            _add_report(report, updates, staying.tolist())
        if not deleted:
            return report, writes.ids
        rows = writes.rows.take(pa.array(deleted))
        moves.size_bytes += rows.nbytes
        check_transaction_size(moves.size_bytes)
        block = RowBlock(layout, len(deleted), dict(zip(layout.by_oid, rows.columns, strict=True)))
        # A row without a primary key gets a new id too. With the old id, a mirror, which is the copy that a table's
        # rewrite keeps up to date, could apply the delete after the insert.
        if is_small:
            set_ids(block, self._ids.take)
        else:
            # Generated ids are drawn here on the event loop. Those of a primary key are computed on the thread.
            block.ids = () if layout.key else self._ids.take(block.count)
            await run_in_thread(set_ids, block, self._ids.take)
        moves.parts.append((list(ids_at(writes.ids, deleted)), block))
        if moves.returns_old_ids:
            return report, writes.ids
        new_ids = dict(zip(deleted, block.ids, strict=True))
        return report, [new_ids.get(row, row_id) for row, row_id in enumerate(writes.ids)]

    async def finish(self, moves: PendingMoves, context: StatementContext) -> None:
        """Insert the moved rows. Raises DuplicateKey or another CrateError, upon which the statement is rolled back."""
        if not moves.parts:
            return
        transaction = get_transaction()
        assert transaction is not None
        is_small = sum(block.count for _, block in moves.parts) <= limits.WRITE_INLINE_ROWS
        cyclic = _find_cycle(moves) if is_small else await run_in_thread(_find_cycle, moves)
        if cyclic:
            raise make_duplicate_error(*cyclic, self._cluster.state, context.user)
        for old_ids, block in moves.parts:
            await self._insert(block, context)
            table_uuid = block.layout.definition.uuid
            # Statements that wait for the old rows, and the checks of foreign keys, need to know where they went.
            transaction.moves.append(MovedIds(step=transaction.step, table_uuid=table_uuid, old=old_ids, new=block.ids))
            transaction.keys.note_moves(table_uuid, old_ids, block.ids)

    async def _insert(self, block: RowBlock, context: StatementContext) -> None:
        definition = block.layout.definition
        await assign_shards(self._cluster, block, self._clock.new_id)
        writes = RowWrites(definition=definition, kind="insert", ids=block.ids, shards=block.shards, rows=block.batch())
        report = await self._router.write(replace(writes, rule=DEFAULT_RULE) if block.layout.unique_keys else writes)
        if report.errors:
            raise report.errors[min(report.errors)]
        if report.refused:
            row, reason = min(report.refused.items(), key=itemgetter(0))
            if isinstance(reason, KeyRefusal):
                raise make_key_error(reason, block.layout, self._cluster.state, context.user)
            raise make_duplicate_error(block, row, self._cluster.state, context.user)


def _mark_moved_rows(before: RowBlock, after: RowBlock) -> np.ndarray:
    """Return for each row whether the text of a value has changed that decides its id or its shard."""
    table = after.layout.definition
    is_moved: np.ndarray = np.zeros(after.count, np.bool_)
    for path in list_placing_paths(table):
        part = get_key_column(table, path)
        old, new = (key_array(key_column(block, part.oid, part.subcolumn), part.type) for block in (before, after))
        is_same = pc.coalesce(pc.equal(old, new), pc.and_(old.is_null(), new.is_null()))
        is_moved |= ~is_same.to_numpy(zero_copy_only=False)
    return is_moved


def _add_report(report: WriteReport, part: WriteReport, rows: list[int]) -> None:
    """Add the outcomes of some of a write's rows to those of the whole."""
    report.refused |= {rows[row]: reason for row, reason in part.refused.items()}
    report.errors |= {rows[row]: error for row, error in part.errors.items()}
    for row, version in zip(rows, part.versions, strict=True):
        report.versions[row] = version


def _find_cycle(moves: PendingMoves) -> tuple[RowBlock, int] | None:
    """Return one of some rows that exchange their keys, which PostgreSQL refuses in every order of the rows.

    The moves 1 → 2 and 2 → 1 are a cycle, and 1 → 2 and 2 → 3 are not. The result is a block and a position in it.
    """
    successors = {old: new for old_ids, block in moves.parts for old, new in zip(old_ids, block.ids, strict=True)}
    for old_ids, block in moves.parts:
        for row, start in enumerate(old_ids):
            # Each id is passed only once, so this takes linear time. Two rows with one new key fail on insert.
            current = successors.pop(start, None)
            while current is not None and current != start:
                current = successors.pop(current, None)
            if current is not None:
                return block, row
    return None
