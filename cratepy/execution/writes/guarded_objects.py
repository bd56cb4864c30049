"""Keeps the undo of another transaction's DDL from deleting the rows of a write, or from making them invalid.

A new table, a new column and a table that has lost a constraint are *guarded* until their transaction ends. A statement
of another session has the master record its write before its first row. So either the DDL stays, or the row is never
written.

Suppose that one session has run ``BEGIN; CREATE TABLE t``, and another inserts into ``t``. That INSERT *announces* its
write to the master, so that a ROLLBACK of the first session keeps the table. The functions at the end record what a
transaction has written itself.

The DDL of an open transaction has an *undo log*, and ``state.undo_steps`` has the steps of all such logs.
``index_guards`` turns them into ``{table oid: {(log id, column oid)}}``, where the column ``WHOLE`` stands for the
table itself. A *subject* is a pair of a table's oid and such a column. A *path* names a column or a key within one,
such as ``o['a']``. ``state.current(uuid)`` returns the entry of a table or partition, or None if it is gone.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, NamedTuple

from cratepy.execution.bound_statement import RowWrite, bind_statement
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.cluster.commands import AnnounceWrite
from cratepy.model.cluster.partitions import full_definition
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.undo_logs import WHOLE, Subject, index_guards
from cratepy.model.plan.plans import CopyFromPlan, InsertPlan, Plan, UpdatePlan
from cratepy.shards.transactions.handler import Transaction, get_transaction

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


class WrittenColumns(NamedTuple):
    """The paths to which a statement gives values in one table. None stands for any."""

    table_uuid: str
    paths: tuple[str, ...] | None


#: What the statement of the current task writes. A guard may appear while it runs.
_RUNNING_WRITES: Final[ContextVar[tuple[WrittenColumns, ...]]] = ContextVar("running_writes", default=())


def list_written_columns(plan: Plan) -> tuple[WrittenColumns, ...]:
    if isinstance(plan, CopyFromPlan) and plan.targets is None:
        return (WrittenColumns(plan.table_uuid, None),)
    return tuple(WrittenColumns(write.table_uuid, _list_paths(write)) for write in bind_statement(plan).writes)


def _list_paths(write: RowWrite) -> tuple[str, ...]:
    if isinstance(write, InsertPlan):
        assignments = () if write.conflict is None else write.conflict.assignments
        return (*write.targets, *(item.name for item in assignments))
    return tuple(item.name for item in write.assignments) if isinstance(write, UpdatePlan) else ()


def must_announce(state: ClusterState, plan: Plan) -> bool:
    """Return True if a statement has to wait for :func:`announce_statement`."""
    return bool(state.undo_steps) and any(_plan_announcement(state, write) for write in list_written_columns(plan))


def has_guards(state: ClusterState, table_uuid: str) -> bool:
    """Return True if some statements that write to a table or partition have to announce that."""
    if not state.undo_steps or (entry := state.current(table_uuid)) is None:
        return False
    return _get_table(state, entry.definition).oid in index_guards(state.undo_steps)


async def announce_statement(cluster: ClusterService, plan: Plan) -> None:
    """Announce the writes of a statement that begins. Raises RelationUnknown if an undo has come first."""
    _RUNNING_WRITES.set(writes := list_written_columns(plan))
    if cluster.state.undo_steps:
        await _announce(cluster, writes)


async def announce_running_writes(cluster: ClusterService, table: RelationName) -> None:
    """Announce what the current task's statement writes to a table, if a guard has appeared since it began."""
    entries = ((write, cluster.state.current(write.table_uuid)) for write in _RUNNING_WRITES.get())
    await _announce(cluster, [write for write, entry in entries if entry and entry.definition.name == table])


async def _announce(cluster: ClusterService, writes: Iterable[WrittenColumns]) -> None:
    for write in writes:
        if (command := _plan_announcement(cluster.state, write)) is not None:
            await cluster.submit(command)


def _plan_announcement(state: ClusterState, write: WrittenColumns) -> AnnounceWrite | None:
    """Return the command that announces a write, or None if it touches nothing that another transaction guards."""
    if (entry := state.current(write.table_uuid)) is None:
        return None
    table, transaction = _get_table(state, entry.definition), get_transaction()
    own_id = "" if transaction is None or transaction.undo_log is None else transaction.undo_log.id
    guards = index_guards(state.undo_steps).get(table.oid, ())
    guarded = {column for log_id, column in guards if log_id != own_id}
    # A materialized view needs no announcement, because its rows can be computed again from its sources.
    if not guarded or table.materialized is not None:
        return None
    columns = guarded.intersection((WHOLE, *_find_oids(table, write.paths)))
    subjects = tuple((table.oid, column) for column in sorted(columns))
    return AnnounceWrite(table=table.name, subjects=subjects, log_id=own_id) if subjects else None


def _get_table(state: ClusterState, entry: TableDefinition) -> TableDefinition:
    """Return the table that a partition belongs to, or the table itself."""
    return entry if entry.partition is None else state.tables[entry.partition.table_uuid].definition


def _find_oids(table: TableDefinition, paths: Iterable[str] | None) -> list[int]:
    """Return the oids of the columns that some paths are in. If one names no column, it may stand for any."""
    columns = [table.column(path) or table.column(split_path(path)[0]) for path in paths or ()]
    if paths is None or None in columns:
        return [column.oid for column in table.columns]
    return [column.oid for column in columns if column is not None]


def note_own_writes(transaction: Transaction, plan: Plan, state: ClusterState) -> None:
    """Remember what a statement of a transaction writes. Single columns matter only if it has added any."""
    for write in bind_statement(plan).writes:
        columns = [WHOLE]
        if transaction.undo_log is not None and isinstance(write, UpdatePlan):
            if (entry := state.current(write.table_uuid)) is not None:
                columns = _find_oids(full_definition(state, entry), _list_paths(write))
        for column in columns:
            transaction.written[write.table_uuid, column] = transaction.last_savepoint


def list_held_tables(transaction: Transaction, state: ClusterState) -> dict[str, TableDefinition]:
    """Return the uuids of the tables and partitions that a transaction has written or locked, each with its table."""
    uuids = sorted({*transaction.tables, *(uuid for uuid, _ in transaction.primaries)})
    return {uuid: _get_table(state, entry.definition) for uuid in uuids if (entry := state.current(uuid)) is not None}


class OwnWrite(NamedTuple):
    """A table or column that a transaction has written, and its last savepoint before the last such write."""

    table: RelationName
    subject: Subject
    last_savepoint: int


def list_own_writes(transaction: Transaction, state: ClusterState) -> list[OwnWrite]:
    """Return what a transaction may have written.

    ``transaction.written`` also has the statements that found no rows. So a table counts only if one of its primaries
    has confirmed a write or a lock, and may therefore hold uncommitted rows.
    """
    held = list_held_tables(transaction, state)
    drafted = {held[uuid].oid for uuid, _ in transaction.primaries if uuid in held}
    return [
        OwnWrite(held[uuid].name, (held[uuid].oid, column), savepoint)
        for (uuid, column), savepoint in transaction.written.items()
        if uuid in held and held[uuid].oid in drafted
    ]
