"""Keeps a ROLLBACK from deleting the only copy of committed data.

Migrations copy a table or a column, and then drop the original. The DROP cannot be undone, so undoing the copy would
lose both. A transaction therefore remembers which of its writes may have copied what, and commits before such a step.

For example, ``ADD COLUMN b``, ``UPDATE t SET b = a`` and ``DROP COLUMN a`` are committed up to the UPDATE before ``a``
is dropped. ``schema_changes`` asks ``would_lose_copy`` before each step of DDL. A *place* names a table or a column by
the table's uuid, as plans do. A *subject* names it by oids, as the undo log does.

Both are pairs of a table and a column, in which ``WHOLE`` stands for the table itself. A *flow* lists the places that
one statement has ``read``, ``stored`` values in, and ``replaced`` values in. *Older* data existed before the
transaction. A *move* copies older values and then overwrites or deletes them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster import commands
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.undo_logs import UNKNOWN_SUBJECT, WHOLE, Subject, is_within
from cratepy.model.plan import plans
from cratepy.model.plan.data_flow import EVERY_COLUMN, DataFlow, Place

#: The statements with different tables or columns that a transaction remembers. Beyond that, all data counts as copied.
FLOWS_MAX: Final = 10_000


class CopiedData:
    """What the statements of one transaction have read and written."""

    def __init__(self) -> None:
        #: The columns that the client has received, each set with its place in the order of their arrival.
        self._received: dict[frozenset[Place], int] = {}
        #: The writes since the last commit, each with the number of sets that the client had received by its last run.
        self._writes: dict[DataFlow, int] = {}

    @property
    def _is_full(self) -> bool:
        return len(self._received) + len(self._writes) >= FLOWS_MAX

    def record(self, flow: DataFlow) -> None:
        """Remember a statement that is about to run."""
        if self._is_full:
            return
        if flow.stored or flow.replaced:
            self._writes[flow] = len(self._received)
        if flow.returns_rows and flow.read:
            self._received.setdefault(flow.read, len(self._received))

    def forget_writes(self) -> None:
        """Forget the writes, because all of them have been committed."""
        if not self._is_full:
            self._writes.clear()

    def list_replaced(self, state: ClusterState) -> set[Subject]:
        """Return the columns that the writes have updated, and the tables from which they have deleted."""
        return set(_resolve({place for flow in self._writes for place in flow.replaced}, state))

    def find_copies(self, originals: Collection[Subject], state: ClusterState) -> set[Subject]:
        """Return the tables and columns in which writes may have stored values from some others.

        A write can store what it reads itself, and whatever the client has received before.
        """
        if not originals:
            return set()
        if self._is_full:
            return {UNKNOWN_SUBJECT}

        def has_original(read: Iterable[Place]) -> bool:
            return any(subject in originals for subject in _resolve(read, state))

        # Any write after the client first received an original may have stored it.
        first = next((number for read, number in self._received.items() if has_original(read)), len(self._received))
        copying = (flow for flow, received in self._writes.items() if received > first or has_original(flow.read))
        return set(_resolve({place for flow in copying for place in flow.stored}, state))


def would_lose_copy(copied: CopiedData, plan: plans.Plan, created: Collection[Subject], state: ClusterState) -> bool:
    """Return True if DDL destroys older data that the transaction may have copied. ``created`` is what it has added."""
    destroyed = set(_list_destroyed(plan, state))
    older = {subject for subject in destroyed if not is_within(subject, created)}
    if isinstance(plan, plans.CommandPlan) and isinstance(plan.command, commands.SwapTables):
        if older and older != destroyed:  # The undo would drop the new table, which has the older one's name by then.
            return True
    # A copy that this same step destroys does not count.
    return any(not is_within(copy, older) for copy in copied.find_copies(older, state))


def would_commit_half_a_move(
    copied: CopiedData, table_oids: Collection[int], created: Collection[Subject], state: ClusterState
) -> bool:
    """Return True if committing only some tables would remove older values for good, but not keep their copies."""
    replaced = (subject for subject in copied.list_replaced(state) if subject[0] in table_oids)
    older = {subject for subject in replaced if not is_within(subject, created)}
    changed_tables = {oid for oid, _ in created}

    def is_kept(copy: Subject) -> bool:
        oid, column = copy
        # A rollback removes a new column. New rows are at risk if it removes their table or any of its columns.
        may_vanish = oid in changed_tables if column == WHOLE else is_within(copy, created)
        return oid in table_oids and not may_vanish

    return not all(map(is_kept, copied.find_copies(older, state)))


def _list_destroyed(plan: plans.Plan, state: ClusterState) -> Iterator[Subject]:
    """Yield the tables and columns whose values a step of DDL removes, changes or puts under another table's name."""
    match plan:
        case plans.CommandPlan(command=commands.DropTable(name=name)) if entry := state.table(name):
            yield entry.definition.oid, WHOLE
        case plans.CommandPlan(command=commands.SwapTables() as swap):
            entries = filter(None, map(state.table, (swap.source, swap.target)))
            yield from ((entry.definition.oid, WHOLE) for entry in entries)
        case plans.CommandPlan(command=commands.DropSchema(names=schemas, cascade=True)):
            tables = (entry.definition for entry in state.tables.values())
            yield from ((table.oid, WHOLE) for table in tables if table.is_relation and table.name.schema in schemas)
        case plans.CommandPlan(command=commands.DropPartitions(table_uuid=uuid)):
            yield from _resolve([(uuid, WHOLE)], state)
        case plans.CommandPlan(command=commands.ChangeTable(definition=table)):
            yield from _list_dropped_columns(table, state)
        case plans.RewritePlan(target=target, conversion=conversion):
            yield from _list_dropped_columns(target, state)
            yield from ((target.oid, change.oid) for change in conversion.key_changes)
            if conversion.type_change is not None and plan.changes_values:
                yield target.oid, conversion.type_change.oid


def _list_dropped_columns(target: TableDefinition, state: ClusterState) -> Iterator[Subject]:
    if (entry := state.current(target.uuid)) is not None:
        kept = {column.oid for column in target.columns}
        yield from ((target.oid, column.oid) for column in entry.definition.columns if column.oid not in kept)


def _resolve(places: Iterable[Place], state: ClusterState) -> Iterator[Subject]:
    """Yield the oids of the tables and columns at some places. Unlike uuids, these outlast a rewrite."""
    for uuid, column in places:
        if (entry := state.current(uuid) or state.find_rewritten(uuid)) is None:
            yield UNKNOWN_SUBJECT
            continue
        partition = entry.definition.partition
        table = entry.definition if partition is None else state.tables[partition.table_uuid].definition
        if column == EVERY_COLUMN:
            yield from ((table.oid, known.oid) for known in table.columns)
        else:
            yield table.oid, column
