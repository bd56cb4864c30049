"""UPDATE, upsert and DELETE of one row by its key, without waiting for anything.

There is no search and no Arrow, but one look at the row where its primary is. What that does is what the general way does
(:mod:`~cratepy.execution.writes.changes`), which takes whatever is None here; nothing was done then.

A change of a row goes this way if the shard is on this node and the plan has a :class:`~cratepy.execution.writes.program.RowChange`. If somebody else
changes the row meanwhile, the general way looks at it again.
"""

from __future__ import annotations

from cratepy.cluster.service import ClusterService
from cratepy.errors import PartitionUnknown
from cratepy.execution.access.key_reads import KeyReads
from cratepy.execution.writes.begun import BegunWrite, LoggedRow, run_again
from cratepy.execution.writes.layout import TableLayout
from cratepy.execution.writes.primary import PrimaryWriter
from cratepy.execution.writes.program import RowChange, RowInsert, RowPrograms, row_change, update_changes
from cratepy.execution.writes.router import WriteRouter
from cratepy.model.access_paths import AccessPath, is_open
from cratepy.model.partitions import locate, place_of_id
from cratepy.model.plan import DeletePlan, StatementContext, UpdatePlan, key_read
from cratepy.storage.plain_rows import PlainRow


class SingleChanges:
    """Changes single rows; what updates need is worked out once per plan."""

    def __init__(
        self, *, cluster: ClusterService, router: WriteRouter, primary: PrimaryWriter, key_reads: KeyReads
    ) -> None:
        self._cluster = cluster
        self._router = router
        self._primary = primary
        self._key_reads = key_reads
        self._updates = RowPrograms(_row_update)

    def begin_update(self, plan: UpdatePlan, layout: TableLayout, context: StatementContext) -> BegunWrite | None:
        """The change into the log of its shard, without waiting for anything; None: nothing was done.

        Raises StaleRouting, then nothing was done, and CrateError.
        """
        if not is_open(AccessPath.SINGLE_WRITES, context.settings):
            return None
        change = self._updates.of(plan, layout)
        row_id = None if change is None else self._id(plan, context)
        return None if change is None or row_id is None else self._begin(change, row_id, None, context)

    def begin_upsert(
        self, insert: RowInsert, row_id: str, proposed: PlainRow, context: StatementContext
    ) -> BegunWrite | None:
        """As :meth:`begin_update`."""
        assert insert.change is not None
        return self._begin(insert.change, row_id, proposed, context)

    def _begin(
        self, change: RowChange, row_id: str, proposed: PlainRow | None, context: StatementContext
    ) -> BegunWrite | None:
        """Change the row; without one insert what is proposed."""
        layout, state = change.layout, self._cluster.state
        place = place_of_id(state, layout.definition, row_id) if layout.partitioned_by else layout.shard_of(row_id)
        try:
            definition, shard = locate(state, layout.definition, place)
        except PartitionUnknown:
            return None
        copy, term = self._router.local_copy(state, definition, shard)
        if copy is None:
            return None
        (found,) = copy.get((row_id,), ("_seq_no", "_primary_term", *layout.schema.names))
        if found is None and proposed is None:
            return LoggedRow(self._primary, copy, copy.position, 0, run_again)
        if found is None:
            return self._router.log_row(definition, copy, "insert", row_id, proposed, _raced, primary_term=term)
        seq_no, seen_term, *before = found
        changed = change.row(context, before, None if proposed is None else proposed.values)
        if changed is None:
            return None
        return self._router.log_row(
            definition, copy, "index", row_id, changed, _raced, primary_term=term, expected=(seq_no, seen_term)
        )

    def begin_delete(self, plan: DeletePlan, layout: TableLayout, context: StatementContext) -> BegunWrite | None:
        """As :meth:`begin_update`."""
        if not is_by_one_key(plan) or layout.routing is not None or layout.partitioned_by:
            return None
        if not is_open(AccessPath.SINGLE_WRITES, context.settings):
            return None
        row_id = self._id(plan, context)
        if row_id is None:
            return None
        return self._router.begin_row(layout.definition, layout.shard_of(row_id), "delete", row_id, None, _deleted)

    def _id(self, plan: UpdatePlan | DeletePlan, context: StatementContext) -> str | None:
        return self._key_reads.one_id(plan.find, context)


def _raced(is_refused: bool) -> int | None:
    """Somebody was faster: the general way looks at the row again."""
    return None if is_refused else 1


def _deleted(is_refused: bool) -> int:
    return 0 if is_refused else 1


def is_by_one_key(plan: UpdatePlan | DeletePlan) -> bool:
    """One key, and nothing that needs the row that was seen."""
    read = key_read(plan.find)
    return (
        read is not None
        and len(read.keys) == 1
        and not read.is_by_id
        and read.filter is None
        and not plan.returning
        and not plan.expects_version
    )


def _row_update(plan: UpdatePlan, layout: TableLayout) -> RowChange | None:
    return row_change(update_changes(plan), layout) if is_by_one_key(plan) else None
