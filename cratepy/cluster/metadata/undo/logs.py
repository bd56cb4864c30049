"""Applies the commands that begin, extend and end undo logs.

::

    open ─► prepared ─► closed ─► undone, if the commit table lacks the transaction
      │         │          └────► forgotten, if it has it
      │         └───────────────► forgotten, once its session has committed
      └─────────────────────────► undone, or committed without rows

An *undo log* has a *step* with the inverses of each command of a transaction's DDL. All functions here run on the
master, and return the next cluster state.

A step *guards* the tables and columns that its undo would harm. If another session writes to a table that the
transaction has created, the guard is marked as *used*, and the step *stays*: a ROLLBACK keeps the table and reports it.

A guard is a *subject*, which is ``(oid of a table, oid of a column or WHOLE)``. The *commit table* records which
transactions with rows have committed. A log is *prepared* once that table may decide its fate. If its session is lost,
the master *closes* the log, asks the table, and then undoes or forgets the log. A command's *stamp* says to which log
and statement it belongs, and ``apply`` is the master's function that returns the state after an ordinary command.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final, assert_never

from msgspec.structs import replace

from cratepy.cluster.metadata.undo.recording import derive_step, pair_tables
from cratepy.cluster.metadata.undo.rollback import Apply, describe_staying, undo_steps
from cratepy.errors import RelationUnknown, TransactionAborted, TransactionTooLarge
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster import commands
from cratepy.model.cluster.commands import AnnounceWrite, ChangeUndoLog, Command, RecordedCommand, RollBackSteps
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import skip_partitions
from cratepy.model.cluster.undo_logs import WHOLE, Subject, UndoLog, UndoStamp, UndoStep, index_guards, list_steps
from cratepy.resources.user_shares import fits_share

#: The steps of one transaction, and of all together. They are in the cluster state, and one change undoes them.
LOG_STEPS_MAX: Final = 2_000
CLUSTER_STEPS_MAX: Final = 10_000
#: The reports of incomplete undos that the state keeps.
REPORTS_MAX: Final = 100

#: The commands by which a statement builds on a table, or puts rows into it.
_USES_OF_TABLES: Final = (
    commands.ChangeTable,
    commands.AddColumns,
    commands.RenameTable,
    commands.SwapTables,
    commands.AlterTableSettings,
    commands.BeginRewrite,
    commands.BeginResize,
    commands.BeginRestore,
    commands.DropPartitions,
    commands.DropTable,
    commands.DropSchema,
    commands.MovePartition,
)


def run_recorded(state: ClusterState, recorded: RecordedCommand, apply: Apply) -> ClusterState:
    """Apply a command of a transaction, and add its inverse to the transaction's log."""
    stamp, command = recorded.stamp, recorded.command
    log = _get_open_log(state, stamp)
    # The command was sent before a ROLLBACK TO, and has arrived after it.
    if stamp.statement < log.first_statement:
        raise TransactionAborted("The statement has been rolled back")
    after = note_uses(state, apply(state, command), command, log_id=log.id)
    blank = UndoStep(log_id=log.id, number=log.change_count, statement=stamp.statement, text=stamp.text)
    if (step := derive_step(state, after, command, blank)) is None:
        # There is nothing to undo, but a new log is stored anyway, because the session will count on its existence.
        return after if log.id in after.undo_logs else _with_log(after, log)
    user_steps = sum(state.undo_logs[kept.log_id].user == log.user for kept in state.undo_steps.values())
    has_share = fits_share(user_steps + 1, others=len(state.undo_steps) - user_steps, capacity=CLUSTER_STEPS_MAX)
    if not has_share or len(list_steps(state.undo_steps, log.id)) >= LOG_STEPS_MAX:
        raise TransactionTooLarge(
            f"A transaction can make at most {LOG_STEPS_MAX} changes to the schema, and the open ones of a user their "
            f"share of {CLUSTER_STEPS_MAX}. Commit in between"
        )
    after = replace(after, undo_steps={**after.undo_steps, step.key: step})
    return _with_log(after, replace(log, change_count=log.change_count + 1))


def roll_back_steps(state: ClusterState, command: RollBackSteps, apply: Apply) -> ClusterState:
    """Undo the statements after a savepoint. The steps that stay remain in the log, for an undo of earlier ones."""
    log = _get_open_log(state, command.stamp)
    state, staying = _undo(state, log.id, command.first_statement, apply)
    return _with_log(state, replace(log, staying=staying, first_statement=command.stamp.statement + 1))


def change_log(state: ClusterState, command: ChangeUndoLog, apply: Apply) -> ClusterState:
    """Take a log to its next phase. Raises TransactionAborted if it can no longer commit."""
    log = state.undo_logs.get(command.log_id)
    match command.action:
        case "prepare" | "commit":
            if log is None or log.phase not in ("open", "prepared"):
                raise _make_undone_error()
            if command.action == "commit":
                return _without_log(state, log.id)
            return _with_log(state, replace(log, phase="prepared", change_count=log.change_count + 1))
        case "close":
            if log is not None and log.phase == "prepared":
                return _with_log(state, replace(log, phase="closed"))
            # A log that was never prepared cannot have committed, so the commit table need not be asked.
            return _undo_all(state, log, apply) if log is not None and log.phase == "open" else state
        case "undo":
            return _undo_all(state, log, apply) if log is not None and log.phase == "closed" else state
        case "forget":
            return state if log is None else _without_log(state, log.id)
        case _:
            assert_never(command.action)


def announce_write(state: ClusterState, command: AnnounceWrite) -> ClusterState:
    """Keep the undo logs from removing what a statement is about to write. Raises RelationUnknown if one has."""
    tables = {e.definition.oid: e.definition for e in skip_partitions(state.tables) if e.definition.is_relation}
    for oid, column in command.subjects:
        if oid not in tables or column not in (WHOLE, *(known.oid for known in tables[oid].columns)):
            raise RelationUnknown(
                f"The table '{command.table}', or a column that the statement writes, no longer exists. The "
                "transaction that created it may have been rolled back"
            )
    return _mark_used(state, command.subjects, log_id=command.log_id)


def note_uses(before: ClusterState, after: ClusterState, command: Command, *, log_id: str = "") -> ClusterState:
    """Return the state after a command, in which other logs no longer remove what the command has altered."""
    if after.undo_steps and isinstance(command, commands.CreateTable) and command.if_not_exists:
        # The session is told that the table exists, so the ROLLBACK of the table's creator must not remove it.
        existing = before.table(command.definition.name)
        return after if existing is None else _mark_used(after, {(existing.definition.oid, WHOLE)}, log_id=log_id)
    if not after.undo_steps or not isinstance(command, _USES_OF_TABLES):
        return after
    if isinstance(command, commands.AddColumns) and command.is_inferred:
        # A write has inferred these columns. If it is of another session, `announce_write` has marked the guards.
        return after
    return _mark_used(after, set(_list_altered(before, after)), log_id=log_id)


def _list_altered(before: ClusterState, after: ClusterState) -> Iterator[Subject]:
    """Yield the tables and columns that differ between two states. A partition stands for its table."""
    for old, new in pair_tables(before, after):
        entry, state = (new, after) if new is not None else (old, before)
        assert entry is not None
        if entry.partition is not None:
            table = state.tables[entry.partition.table_uuid].definition
            # A restored partition has values for any column.
            yield from ((table.oid, column.oid) for column in (table.columns if old is None else ()))
            yield table.oid, WHOLE
        elif old is not None and new is not None:
            yield from ((old.oid, column.oid) for column in _list_altered_columns(old, new))
            yield old.oid, WHOLE


def _list_altered_columns(old: TableDefinition, new: TableDefinition) -> Iterator[ColumnDefinition]:
    """Yield the columns whose definitions a command has changed, or to which the rewrite that it begins may write."""
    rewrite = new.rewrite if old.rewrite is None else None
    target = new if rewrite is None else rewrite.target
    yield from (column for column in old.columns if column not in target.columns)
    if rewrite is not None and rewrite.changes_values:
        # Without transactions, an UPDATE of the primary key is a rewrite that moves rows. It may set any column.
        yield from old.columns if rewrite.moves_rows else rewrite.used_columns


def _mark_used(state: ClusterState, subjects: Collection[Subject], *, log_id: str) -> ClusterState:
    """Mark the guards on some tables and columns as used, except in the log ``log_id`` of the user itself."""
    # This cached index has the oids of the tables with unused guards. Most commands concern none of them.
    guards = index_guards(state.undo_steps)
    if not any(oid in guards for oid, _ in subjects):
        return state
    changed = {}
    for key, step in state.undo_steps.items():
        used = tuple(subject for subject in step.guarded if subject in step.used or subject in subjects)
        if step.log_id != log_id and used != step.used:
            changed[key] = replace(step, used=used)
    return replace(state, undo_steps={**state.undo_steps, **changed}) if changed else state


def _get_open_log(state: ClusterState, stamp: UndoStamp) -> UndoLog:
    """Return the log of a command, which may be new. Raises TransactionAborted if it has ended."""
    log = state.undo_logs.get(stamp.log_id)
    # `is_known` says that the master has confirmed the log before. Such a log is missing only if it has been undone.
    if log is None and not stamp.is_known:
        return UndoLog(
            id=stamp.log_id,
            node_id=stamp.node_id,
            process_id=stamp.process_id,
            user=stamp.user,
            started_ms=stamp.started_ms,
        )
    if log is None or log.phase != "open":
        raise _make_undone_error()
    return log


def _make_undone_error() -> TransactionAborted:
    return TransactionAborted(
        "The transaction was rolled back, because the master has lost contact with its node, and has undone its DDL. "
        "Run it again"
    )


def _undo(state: ClusterState, log_id: str, first_statement: int, apply: Apply) -> tuple[ClusterState, tuple[str, ...]]:
    """Undo a log's steps from a statement on. Return the state, and descriptions of the statements that stay."""
    steps = list_steps(state.undo_steps, log_id, first_statement)
    state, staying = undo_steps(state, steps, apply)
    undone = {step.key for step in steps if step.number not in staying}
    remaining = {key: step for key, step in state.undo_steps.items() if key not in undone}
    return replace(state, undo_steps=remaining), describe_staying(steps, staying)


def _undo_all(state: ClusterState, log: UndoLog, apply: Apply) -> ClusterState:
    """Undo and remove a log. If statements stay, it remains as a report, which may displace the oldest."""
    state, staying = _undo(state, log.id, 0, apply)
    state = _without_log(state, log.id)
    if not staying:
        return state
    reports = sorted((other.started_ms, other.id) for other in state.undo_logs.values() if other.phase == "reported")
    if len(reports) >= REPORTS_MAX:
        state = _without_log(state, reports[0][1])
    return _with_log(state, replace(log, phase="reported", staying=staying))


def _with_log(state: ClusterState, log: UndoLog) -> ClusterState:
    return replace(state, undo_logs={**state.undo_logs, log.id: log})


def _without_log(state: ClusterState, log_id: str) -> ClusterState:
    return replace(
        state,
        undo_logs={key: log for key, log in state.undo_logs.items() if key != log_id},
        undo_steps={key: step for key, step in state.undo_steps.items() if step.log_id != log_id},
    )
