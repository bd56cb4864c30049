"""Runs DDL in a transaction. It takes effect at once, and its commands are recorded in the transaction's undo log.

Some DDL would miss the transaction's uncommitted rows, or wait for them, as a new unique index or a rewrite would.
Those rows are then committed first. A ROLLBACK names that, unless they vanish with a new table or column.
The whole transaction so far is committed if it may have the only copy of older data (``copied_data``).

For example, after ``BEGIN; INSERT INTO t …``, a ``CREATE UNIQUE INDEX ON t`` commits that insert, and warns of it.
The session wraps each statement in ``run_schema_change``, and calls ``prepare_step`` and ``run_step`` for its steps.
The *held* tables are those in which the transaction has written or locked rows.

The *undo log* is in the cluster state, and says how a ROLLBACK takes back each command. A *subject* is the oid of a
table with that of a column, or with ``WHOLE``. ``has_drafts`` is true if the transaction has rows, locks or DDL to
commit. A change *stays*, or is *lasting*, if a ROLLBACK cannot undo it.

Dropping a unique or foreign key needs more care (``_guard_keys``). Its table is first marked as *guarded*. Other
sessions then *announce* their writes to it in the cluster state, so that a rollback knows that the key may no longer
hold.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.cluster.command_recorder import RECORDER
from cratepy.cluster.metadata.undo.definitions import has_lost_key, list_loosened_keys, list_renamed_columns
from cratepy.cluster.service import ClusterService
from cratepy.execution.results import Result
from cratepy.execution.writes.guarded_objects import list_held_tables, list_own_writes
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.materialized_views import MaterializedView
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster import commands
from cratepy.model.cluster.references import find_references
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.undo_logs import WHOLE, Subject, UndoStep, is_within, list_steps
from cratepy.model.masking import mask_secrets
from cratepy.model.plan import plans
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.primary.write_barrier import wait_for_earlier_writes
from cratepy.shards.transactions.deadlocks import collect_waits
from cratepy.statements.session.copied_data import would_commit_half_a_move, would_lose_copy
from cratepy.statements.session.transaction_block import find_altered_relation

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session

#: The characters of a statement by which a ROLLBACK names it.
NAMED_STATEMENT_CHARS_MAX: Final = 80
#: How often a new constraint that waits for earlier writes looks whether those wait for its own transaction.
OWN_LOCKS_CHECK_S: Final = 1.0

#: The plans whose whole effect lies in the commands that they submit. Any other stays, and needs no undo log.
_RECORDED_PLANS: Final = (
    plans.CommandPlan,
    plans.CreateTableAsPlan,
    plans.CreateMaterializedViewPlan,
    plans.ConstraintPlan,
    plans.UniquePlan,
    plans.AddColumnsPlan,
    plans.RewritePlan,
    plans.KeyUpdatePlan,
    plans.ResizePlan,
    plans.RefreshViewPlan,
    plans.DeallocatePlan,
)
#: The plans that may read or replace the rows of any table.
_PLANS_FOR_ANY_TABLE: Final = (plans.ExtendViewPlan, plans.ChangeHistoryPlan, plans.RestoreSnapshotPlan)


async def run_schema_change(
    session: Session, compiled: plans.CompiledStatement, run: Callable[[], Awaitable[Result]]
) -> Result:
    """Run a statement of DDL. Its nested statements count as a part of it."""
    transaction, cluster = session.transaction, session.services.cluster
    logs, text = session.services.execution.transactions.undo_logs, _name_statement(compiled.text)
    is_recorded = isinstance(compiled.plan, _RECORDED_PLANS) and _may_be_rolled_back(session, compiled.plan)
    statement, version = transaction.statement_count, cluster.state.version
    transaction.statement_count += 1
    transaction.is_in_schema_change, transaction.schema_warnings = True, []
    try:
        with logs.record(transaction.get_log, statement, text) if is_recorded else nullcontext():
            result = await run()
    finally:
        transaction.is_in_schema_change = False
    if not is_recorded and cluster.state.version > version:  # A statement with IF NOT EXISTS may do nothing.
        session.transaction_block.add_lasting(text)
    result.notices += tuple(map(WarningText, transaction.schema_warnings))
    return result


def _may_be_rolled_back(session: Session, plan: plans.Plan) -> bool:
    """Return False for a statement that is a transaction by itself, and has nothing to commit afterwards."""
    transaction = session.transaction
    has_more = session.transaction_status != "I" or transaction.expects_statements
    return has_more or transaction.has_drafts or isinstance(plan, plans.CreateTableAsPlan)


async def prepare_step(session: Session, plan: plans.Plan) -> None:
    """Do what has to come before a statement of DDL, or before one of its steps."""
    if session.transaction.has_drafts:
        copied, state = session.transaction_block.copied, session.services.cluster.state
        if would_lose_copy(copied, plan, _list_created(session), state):
            await _commit_all(session)
    await _commit_tables(session, plan, partial(_list_needed_tables, plan))
    # ``RECORDER`` is set only while commands go into an undo log. Otherwise no rollback could restore a key.
    if isinstance(plan, plans.CommandPlan) and isinstance(plan.command, commands.ChangeTable) and RECORDER.get():
        await _guard_keys(session.services.execution.cluster, plan.command.definition)


async def _guard_keys(cluster: ClusterService, table: TableDefinition) -> None:
    """Before a table loses a key, make sure that each write which the key does not check will be announced.

    A write that began without the guard could otherwise reach a primary after the change, and the undo would restore
    the key over a duplicate or an orphan.
    """
    state = cluster.state
    if (entry := state.current(table.uuid)) is None or not has_lost_key(entry.definition, table):
        return
    if list_renamed_columns(entry.definition, table):
        return
    parents = filter(None, (state.table(key.target) for key in list_loosened_keys(entry.definition, table)))
    tables = [found.definition for found in (entry, *parents)]
    await cluster.submit(commands.RecordIntent(guarded=tuple((known.oid, WHOLE) for known in tables)))
    for known in tables:
        with trio.move_on_after(limits.OPEN_TRANSACTION_WAIT_S) as scope:
            await wait_for_earlier_writes(cluster, known.uuid, spares_transactions=True)
        # If earlier writes are still running, announce a write on their behalf instead of waiting any longer.
        if scope.cancelled_caught:
            await cluster.submit(commands.AnnounceWrite(table=known.name, subjects=((known.oid, WHOLE),)))


async def run_step(session: Session, plan: plans.Plan, run: Callable[[], Awaitable[Result]]) -> Result:
    """Run a statement of DDL, or one of its steps, that goes to the execution service.

    A new constraint waits for the writes that began before it. If those wait for the transaction's locks, neither would
    ever go on, so the transaction then commits its rows in these tables.
    """
    if not isinstance(plan, plans.CommandPlan) or not plan.awaits_writes_to:
        return await run()
    cluster, results = session.services.execution.cluster, list[Result]()
    has_ended = trio.Event()

    async def run_plan() -> None:
        results.append(await run())
        has_ended.set()

    async def release_locks() -> None:
        while not has_ended.is_set():
            with trio.move_on_after(OWN_LOCKS_CHECK_S):
                await has_ended.wait()
                return
            holder = cluster.node_id, session.id
            waits = [wait for wait in await collect_waits(cluster) if holder in wait.holders]
            # These are the uuids of the tables in which others wait for this session's locks.
            blocked = {wait.shard[0] for wait in waits if wait.shard is not None}
            if not has_ended.is_set():
                await _commit_tables(session, plan, partial(_list_awaited_tables, plan.awaits_writes_to, blocked))

    await run_concurrently((run_plan, release_locks), lambda work: work())
    return results[0]


def _list_awaited_tables(
    table_uuid: str, blocked: Collection[str], held: set[RelationName], state: ClusterState
) -> set[RelationName]:
    """Return the tables in which others wait for the transaction, among a table and the parents of its keys."""
    names = {entry.definition.name for entry in map(state.current, blocked) if entry is not None}
    table, keys = state.current(table_uuid), find_references(state, table_uuid).to_parents
    if table is None:
        return set()
    related = {table.definition.name, *(key.parent.name for key in keys)}
    return held & names & related


async def _commit_tables(
    session: Session, plan: plans.Plan, choose: Callable[[set[RelationName], ClusterState], set[RelationName]]
) -> None:
    """Commit the transaction's writes to the tables that ``choose`` returns among those that it holds."""
    transaction, state = session.transaction, session.services.cluster.state
    if (current := transaction.current) is None:
        return
    held = {uuid: table.name for uuid, table in list_held_tables(current, state).items()}
    if not (needed := choose(set(held.values()), state)):
        return
    needed = _add_related_tables(needed, held, state)
    uuids = {uuid for uuid, name in held.items() if name in needed}
    created = _list_created(session)
    oids = {table.oid for table in list_held_tables(current, state).values() if table.name in needed}
    if would_commit_half_a_move(session.transaction_block.copied, oids, created, state):
        await _commit_all(session)
        return
    written = [write for write in list_own_writes(current, state) if write.table in needed]
    # Writes to a table or a column that the transaction has created do not last, because a rollback drops that.
    lasting = {write.table for write in written if not is_within(write.subject, created)}
    description = f"the earlier writes to {', '.join(sorted(map(str, lasting or needed)))}"
    # With only locks to release, or without earlier DDL, the undo log is not concerned.
    if not written or not _list_steps(session):
        await transaction.commit_early(uuids, description if written else "")
    elif lasting and isinstance(plan, _PLANS_FOR_ANY_TABLE):
        # One of the tables may have a migration tool's record of the earlier DDL, which must then stay too.
        description = f"the earlier DDL, and {description}"
        await transaction.commit_early(uuids, description, commits_ddl=True)
    else:
        # The undo log has to learn of these rows before they are committed, since they may make earlier DDL stay.
        subjects, savepoint = tuple(write.subject for write in written), max(write.last_savepoint for write in written)
        intent = commands.RecordIntent(committed=subjects, savepoint=savepoint)
        logs = session.services.execution.transactions.undo_logs
        with logs.record(transaction.get_log, transaction.statement_count - 1, description):
            await session.services.execution.cluster.submit(intent)
        await transaction.commit_early(uuids, "")
    if lasting:
        transaction.schema_warnings.append(f"This statement has committed {description}, and released their locks")


async def _commit_all(session: Session) -> None:
    """Commit all rows and DDL of the transaction so far."""
    transaction, state = session.transaction, session.services.cluster.state
    current = transaction.current
    assert current is not None
    # The parts of the description that the warning and a later ROLLBACK show.
    parts = ["the earlier DDL"] if _list_steps(session) else []
    if names := {str(write.table) for write in list_own_writes(current, state)}:
        parts.append(f"the earlier writes to {', '.join(sorted(names))}")
    if not parts:
        return
    description = ", and ".join(parts)
    await transaction.commit_early(list_held_tables(current, state).keys(), description, commits_ddl=True)
    session.transaction_block.copied.forget_writes()
    transaction.schema_warnings.append(
        f"This statement has committed {description}, because a rollback could delete the only copy of some data"
    )


def _list_steps(session: Session) -> list[UndoStep]:
    current = session.transaction.current
    if current is None or current.undo_log is None:
        return []
    return list_steps(session.services.cluster.state.undo_steps, current.undo_log.id)


def _list_created(session: Session) -> set[Subject]:
    """Return the tables, columns and other objects that a ROLLBACK is to remove."""
    return {subject for step in _list_steps(session) for subject in step.created}


def _add_related_tables(
    needed: set[RelationName], held: Mapping[str, RelationName], state: ClusterState
) -> set[RelationName]:
    """Add the held tables to which enforced foreign keys lead, because their rows can only be committed together."""
    references = (find_references(state, uuid) for uuid in held)
    pairs = [{key.child.name, key.parent.name} for found in references for key in found.to_parents]
    pairs = [pair for pair in pairs if pair <= set(held.values())]
    # Follow the keys between two different tables of which only one is needed so far.
    while linked := [pair for pair in pairs if len(pair) > 1 and len(pair & needed) == 1]:
        needed = needed.union(*linked)
    return needed


def _list_needed_tables(plan: plans.Plan, held: set[RelationName], state: ClusterState) -> set[RelationName]:
    """Return those of the held tables whose uncommitted rows a statement would miss or invalidate."""
    match plan:
        case plans.CreateTableAsPlan() | plans.CommandPlan(command=commands.CreateTable() | commands.RenameTable()):
            return set()
        case plans.ConstraintPlan() | plans.AddColumnsPlan():
            return set()  # They check rows by queries, which see the drafts, and each of their steps is asked too.
        case plans.CommandPlan(command=commands.AddColumns() as command):
            if not command.needs_empty_table and plan.error_if_rows is None:
                return set()
        case plans.CommandPlan(command=commands.ChangeTable(definition=table)):
            if not _needs_committed_rows(state, table):
                return set()
        case plans.CreateMaterializedViewPlan():
            return _list_read_tables(plan.command.definition.materialized, held, state)
        case plans.RefreshViewPlan():
            view = state.table(plan.view)
            return _list_read_tables(None if view is None else view.definition.materialized, held, state)
        case _ if isinstance(plan, _PLANS_FOR_ANY_TABLE):
            return held
        case plans.CommandPlan(command=commands.DropPartitions() | commands.MovePartition() as command):
            entry = state.current(command.table_uuid)
            return set() if entry is None else held & {entry.definition.name}
        case plans.DeallocatePlan():
            return {name for name in held if is_temporary(name.schema)}
        case plans.CommandPlan(command=commands.DropSchema(names=schemas)):
            return {name for name in held if name.schema in schemas}
        case plans.CommandPlan(command=commands.SwapTables(source=source, target=target)):
            return held & {source, target}
        case plans.UniquePlan():
            return held & {plan.command.definition.name}
    # Any other statement, and the cases above that have not returned, need the table that they alter.
    return held & {find_altered_relation(plan, state)}


def _needs_committed_rows(state: ClusterState, table: TableDefinition) -> bool:
    """Return True if a new definition closes a table, or has a new unique index."""
    if (entry := state.current(table.uuid)) is None:
        return False
    known = {index.number for index in entry.definition.unique_indexes}
    return table.is_closed or any(index.number not in known for index in table.unique_indexes)


def _list_read_tables(
    view: MaterializedView | None, held: Collection[RelationName], state: ClusterState
) -> set[RelationName]:
    """Return the held tables that a materialized view reads, directly or through views."""
    read: set[RelationName] = set()
    sources = () if view is None else view.sources
    while names := {source.name for source in sources} - read:
        read |= names
        views = [state.views[str(name)] for name in names if str(name) in state.views]
        if not all(known.sources for known in views):  # A view of an earlier version does not list its sources.
            return set(held)
        sources = tuple(source for known in views for source in known.sources)
    return read.intersection(held)


def _name_statement(text: str) -> str:
    """Return the beginning of a statement on one line, without its secrets."""
    lines = (line for line in mask_secrets(text).splitlines() if not line.lstrip().startswith("--"))
    words = " ".join(" ".join(lines).split())
    return words if len(words) <= NAMED_STATEMENT_CHARS_MAX else f"{words[:NAMED_STATEMENT_CHARS_MAX]}…"
