"""Starts an UPDATE, upsert or DELETE of one row by its key, inline on the event loop.

This fast path needs no search and no Arrow, only one read of the row on its primary. It gives the same result as the
general path (:mod:`~cratepy.execution.writes.update_delete`), which takes over whenever a function here returns None
without having written anything.

An update or upsert qualifies if its primary is on this node and its plan compiles to a
:class:`~cratepy.execution.writes.rows.program.RowChange`. If a concurrent write changes the row first, the general path
reads it again.
"""

from __future__ import annotations

from cratepy.cluster.service import ClusterService
from cratepy.errors import PartitionUnknown
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.writes.routing.pending import PendingWrite, pending_local_write, resolve_as_not_written
from cratepy.execution.writes.routing.router import WriteRouter
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.program import (
    RowChange,
    RowInsert,
    RowProgramCache,
    compile_row_change,
    update_changes,
)
from cratepy.model.cluster.partitions import resolve_shard_key, shard_key_of_id
from cratepy.model.plan.plans import DeletePlan, StatementContext, UpdatePlan, key_read
from cratepy.model.settings.access_paths import AccessPath, is_open
from cratepy.shards.primary.writer import PrimaryWriter
from cratepy.storage.rows.tuple_rows import TupleRow


class SingleRowChanges:
    """The fast path for single-row updates, upserts and deletes. Updates are compiled once per plan."""

    def __init__(
        self, *, cluster: ClusterService, router: WriteRouter, primary: PrimaryWriter, key_reads: KeyReads
    ) -> None:
        self._cluster = cluster
        self._router = router
        self._primary = primary
        self._key_reads = key_reads
        self._updates = RowProgramCache(_compile_row_update)

    def begin_update(self, plan: UpdatePlan, layout: TableLayout, context: StatementContext) -> PendingWrite | None:
        """Start a single-row UPDATE on a local primary without waiting. Return None if nothing was done.

        Raises CrateError, or StaleRouting if nothing was written.
        """
        if not is_open(AccessPath.SINGLE_WRITES, context.settings):
            return None
        change = self._updates.of(plan, layout)
        row_id = None if change is None else self._id(plan, context)
        return None if change is None or row_id is None else self._begin(change, row_id, None, context)

    def begin_upsert(
        self, insert: RowInsert, row_id: str, proposed: TupleRow, context: StatementContext
    ) -> PendingWrite | None:
        """Start a single-row INSERT … ON CONFLICT DO UPDATE on a local primary without waiting.

        Return None if nothing was done.
        """
        assert insert.change is not None
        return self._begin(insert.change, row_id, proposed, context)

    def _begin(
        self, change: RowChange, row_id: str, proposed: TupleRow | None, context: StatementContext
    ) -> PendingWrite | None:
        """Read a row from its local primary and write the changed row, or insert ``proposed`` if it does not exist.

        If it does not exist and ``proposed`` is None, the pending write has a row count of 0. Return None if nothing
        was done and the general path must run.
        """
        layout, state = change.layout, self._cluster.state
        shard_key = (
            shard_key_of_id(state, layout.definition, row_id) if layout.partitioned_by else layout.shard_of(row_id)
        )
        try:
            definition, shard = resolve_shard_key(state, layout.definition, shard_key)
        except PartitionUnknown:
            return None
        copy, term = self._router.local_primary(state, definition, shard)
        if copy is None:
            return None
        (found,) = copy.get((row_id,), ("_seq_no", "_primary_term", *layout.schema.names))
        if found is None and proposed is None:
            return pending_local_write(self._primary, copy, copy.position, 0, resolve_as_not_written)
        if found is None:
            return self._router.write_local_row_nowait(
                definition, copy, "insert", row_id, proposed, _retry_if_rejected, primary_term=term
            )
        seq_no, seen_term, *before = found
        changed = change.apply(context, before, None if proposed is None else proposed.values)
        if changed is None:
            return None
        return self._router.write_local_row_nowait(
            definition,
            copy,
            "index",
            row_id,
            changed,
            _retry_if_rejected,
            primary_term=term,
            expected=(seq_no, seen_term),
        )

    def begin_delete(self, plan: DeletePlan, layout: TableLayout, context: StatementContext) -> PendingWrite | None:
        """Start a single-row DELETE by key, locally or on another node, without waiting.

        Return None if nothing was done.
        """
        if not is_by_one_key(plan) or layout.routing is not None or layout.partitioned_by:
            return None
        if not is_open(AccessPath.SINGLE_WRITES, context.settings):
            return None
        row_id = self._id(plan, context)
        if row_id is None:
            return None
        return self._router.write_row_nowait(
            layout.definition, layout.shard_of(row_id), "delete", row_id, None, _delete_rowcount
        )

    def _id(self, plan: UpdatePlan | DeletePlan, context: StatementContext) -> str | None:
        """Return the id of the row to change, or None unless the plan looks up one integer or string key."""
        return self._key_reads.single_id(plan.find, context)


def _retry_if_rejected(is_refused: bool) -> int | None:
    """Return a row count of 1, or None if a concurrent write caused a rejection and the general path must retry."""
    return None if is_refused else 1


def _delete_rowcount(is_refused: bool) -> int:
    """Return the row count of a single-row DELETE: 0 if the row was missing, and otherwise 1."""
    return 0 if is_refused else 1


def is_by_one_key(plan: UpdatePlan | DeletePlan) -> bool:
    """Return True if the statement addresses exactly one primary key and has no further filter, RETURNING or version
    check.
    """
    read = key_read(plan.find)
    return (
        read is not None
        and len(read.keys) == 1
        and not read.is_by_id
        and read.filter is None
        and not plan.returning
        and not plan.expects_version
    )


def _compile_row_update(plan: UpdatePlan, layout: TableLayout) -> RowChange | None:
    """Compile an UPDATE by one key into a change of a single row, or return None if it does not qualify."""
    return compile_row_change(update_changes(plan), layout) if is_by_one_key(plan) else None
