"""Starts an UPDATE, upsert or DELETE of one row by its key, inline on the event loop.

This fast path needs no search and no Arrow, only one read of the row on its primary. It gives the same result as the
general path (:mod:`~cratepy.execution.writes.update_delete`), which takes over whenever a function here declines
without having written anything.

An update or upsert qualifies if its primary is on this node and its plan compiles to a
:class:`~cratepy.execution.writes.rows.program.RowChange`. If a concurrent write changes the row first, the general path
reads it again. An UPDATE for which the general path has found a single row continues here too.
"""

from __future__ import annotations

from typing import Final

from cratepy.cluster.service import ClusterService
from cratepy.errors import PartitionUnknown
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.writes.routing.pending import PendingWrite, pending_local_write, resolve_as_not_written
from cratepy.execution.writes.routing.router import WriteRouter
from cratepy.execution.writes.rows.layout import LayoutCache, TableLayout
from cratepy.execution.writes.rows.program import RowChange, compile_row_change, update_changes
from cratepy.execution.writes.schema_evolution import definition_of
from cratepy.model.cluster.partitions import resolve_shard_key, shard_key_of_id
from cratepy.model.plan.derived import derive
from cratepy.model.plan.plans import DeletePlan, StatementContext, UpdatePlan, key_read
from cratepy.model.settings.access_paths import AccessPath, Declined, run_path
from cratepy.shards.primary.writer import PrimaryWriter
from cratepy.storage.rows.tuple_rows import TupleRow

NEEDS_COLUMNS: Final = Declined("a column, an expression or a value needs the general path")
MUST_WAIT: Final = Declined("the row's primary is not on this node, or cannot take it at once")
_CHANGED: Final = Declined("the row has changed since the search")


class SingleRowChanges:
    """The fast path for single-row updates, upserts and deletes. Updates are compiled once per plan."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        router: WriteRouter,
        primary: PrimaryWriter,
        key_reads: KeyReads,
        layouts: LayoutCache,
    ) -> None:
        self._cluster = cluster
        self._router = router
        self._primary = primary
        self._key_reads = key_reads
        self._layouts = layouts

    def begin(self, plan: UpdatePlan | DeletePlan, context: StatementContext) -> PendingWrite | None:
        """Start a single-row UPDATE on a local primary, or a DELETE on any node, without waiting.

        Return None if nothing was done. Raises CrateError, or StaleRouting if nothing was written.
        """
        if isinstance(plan, DeletePlan) and plan.drops_partitions:
            return None
        layout = self._layouts.of(definition_of(self._cluster, plan.table_uuid, plan.table))
        if isinstance(plan, UpdatePlan):
            return run_path(AccessPath.SINGLE_WRITES, context, self._update, plan, layout, context)
        if not is_by_one_key(plan):
            return None
        return run_path(AccessPath.SINGLE_WRITES, context, self._delete, plan, layout, context)

    def _update(
        self, plan: UpdatePlan, layout: TableLayout, context: StatementContext
    ) -> PendingWrite | Declined | None:
        if not derive(plan, is_by_one_key):
            return None
        if (change := derive(plan, _compile_row_update, layout)) is None:
            return NEEDS_COLUMNS
        row_id = self._key_reads.single_id(plan.find, context)
        return NEEDS_COLUMNS if row_id is None else self.begin_change(change, row_id, None, context)

    def begin_found(
        self, plan: UpdatePlan, layout: TableLayout, row_id: str, seen: tuple[int, int], context: StatementContext
    ) -> PendingWrite | None:
        """Do what :meth:`begin` does for a row that a search has found, if it still has the version ``seen``."""
        if (change := derive(plan, _compile_row_update, layout)) is None:
            return None
        return run_path(AccessPath.SINGLE_WRITES, context, self.begin_change, change, row_id, None, context, seen)

    def begin_change(
        self,
        change: RowChange,
        row_id: str,
        proposed: TupleRow | None,
        context: StatementContext,
        seen: tuple[int, int] | None = None,
    ) -> PendingWrite | Declined:
        """Read a row from its local primary and write the changed row, or insert ``proposed`` if it does not exist.

        If it does not exist and ``proposed`` is None, the pending write has a row count of 0.
        """
        layout, state = change.layout, self._cluster.state
        shard_key = (
            shard_key_of_id(state, layout.definition, row_id) if layout.partitioned_by else layout.shard_of(row_id)
        )
        try:
            definition, shard = resolve_shard_key(state, layout.definition, shard_key)
        except PartitionUnknown:
            return MUST_WAIT
        copy, term = self._router.local_primary(state, definition, shard)
        if copy is None:
            return MUST_WAIT
        if (rows := copy.get_nowait((row_id,), ("_seq_no", "_primary_term", *layout.schema.names))) is None:
            return MUST_WAIT
        (found,) = rows
        if seen is not None and (found is None or found[:2] != seen):
            return _CHANGED
        if found is None and proposed is None:
            return pending_local_write(self._primary, copy, copy.position, 0, resolve_as_not_written)
        write = self._router.write_local_row_nowait
        if found is None:
            return (
                write(definition, copy, "insert", row_id, proposed, _retry_if_rejected, primary_term=term) or MUST_WAIT
            )
        seq_no, seen_term, *before = found
        changed = change.apply(context, before, None if proposed is None else proposed.decode_values())
        if changed is None:
            return NEEDS_COLUMNS
        expected = seq_no, seen_term
        pending = write(
            definition, copy, "index", row_id, changed, _retry_if_rejected, primary_term=term, expected=expected
        )
        return pending or MUST_WAIT

    def _delete(self, plan: DeletePlan, layout: TableLayout, context: StatementContext) -> PendingWrite | Declined:
        is_routed_by_key = layout.routing is None and not layout.partitioned_by
        if not is_routed_by_key or (row_id := self._key_reads.single_id(plan.find, context)) is None:
            return NEEDS_COLUMNS
        shard = layout.shard_of(row_id)
        return (
            self._router.write_row_nowait(layout.definition, shard, "delete", row_id, None, count_unless_refused)
            or MUST_WAIT
        )


def _retry_if_rejected(is_refused: bool) -> int | None:
    """Return a row count of 1, or None if a concurrent write caused a rejection and the general path must retry."""
    return None if is_refused else 1


def count_unless_refused(is_refused: bool) -> int:
    """Return the row count of a DELETE or an INSERT … ON CONFLICT DO NOTHING of one row."""
    return 0 if is_refused else 1


def is_by_one_key(plan: UpdatePlan | DeletePlan) -> bool:
    """Return True if the statement addresses exactly one primary key and has no further filter, RETURNING or version
    check.
    """
    read = key_read(plan.find)
    return (
        read is not None
        and len(read.keys) == 1
        and not read.may_find_several
        and not read.is_by_id
        and read.filter is None
        and not plan.returning
        and not plan.expects_version
    )


def _compile_row_update(plan: UpdatePlan, layout: TableLayout) -> RowChange | None:
    """Compile an UPDATE into a change of a single row, or return None if it does not qualify."""
    if plan.returning or (layout.partitioned_by and not layout.key):  # Only a key tells the partition of an id.
        return None
    return compile_row_change(update_changes(plan), layout)
