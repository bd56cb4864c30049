"""Applies the rules of a session to its statements. Every way of running a statement goes through these two steps.

::

    plan ─► bound statement ─► admit ─► run, inline or in a task, once or for many rows ─► settle

A shortcut may choose where the work runs, and never which rules apply. A new rule therefore belongs here, and not into
a method of :class:`Session`. The rules of the cluster, which also hold for statements without a session, are in
:mod:`cratepy.execution.writes.admission`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from cratepy.errors import (
    BLOCK_ABORTED,
    ActiveTransaction,
    CrateError,
    DatabaseUnknown,
    InFailedTransaction,
    MissingPrivilege,
    ReadOnlyTransaction,
    UnsupportedFeature,
)
from cratepy.execution.bound_statement import BoundStatement
from cratepy.model.cluster.commands import CreateSchema, DropSchema
from cratepy.model.cluster.partitions import full_definition
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan import plans
from cratepy.model.plan.plans import CompiledStatement, StatementContext
from cratepy.model.settings.session_settings import DUMP, RESTORE
from cratepy.shards.lifecycle.refresh import refresh_interval_ms
from cratepy.statements.logins import admit_by_secret
from cratepy.statements.session.dump_omissions import warn_of_omissions
from cratepy.statements.session.dumps import creates_view, describe_default_owner
from cratepy.statements.session.open_transaction import is_transactional

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session

_READS: Final = (plans.QueryPlan, plans.DeclarePlan, plans.CopyToPlan)
_DUMP_ISOLATION_WARNING: Final = (
    "isolation level repeatable read is not provided: a dump can have a part of a transaction that commits while it "
    "runs. CREATE SNAPSHOT saves whole transactions"
)
#: What has to be awaited before an admitted statement runs. It may return a warning for the client.
Preparation = Callable[[], Awaitable[str | None]]

#: The statements by which a session can leave a role that it has lost.
_PLANS_WITHOUT_PRIVILEGES: Final = (plans.SetPlan, plans.ResetPlan, plans.TransactionPlan, plans.DeallocatePlan)
_SET_CONFIG_ADVICE: Final = "Make it an item of the select list"


def admit(
    session: Session,
    compiled: CompiledStatement,
    bound: BoundStatement,
    *,
    is_refreshed: bool = False,
    is_export: bool = False,
) -> Preparation | None:
    """Return None if the statement may run at once, or else what to await first. Raise a CrateError to refuse it.

    This changes nothing, so a caller that cannot wait may leave the statement to one that can. With ``is_refreshed``,
    the statement has to see the earlier writes of all clients even in tables that set a ``refresh_interval``.
    ``is_export`` marks the query of COPY TO STDOUT.
    """
    session.check_temporary_relations()
    if session.uses_advisory_locks:
        session.services.execution.transactions.advisory.check(session.id)
    if session.transaction_status == "E" and type(compiled.plan) is not plans.TransactionPlan:
        raise InFailedTransaction(BLOCK_ABORTED)
    if session.token is not None or session.roles.current.role is not None:
        _check_credentials(session, compiled)
    settings = session.settings
    if settings.database and settings.database not in session.services.cluster.state.databases:
        if not isinstance(compiled.plan, _PLANS_WITHOUT_PRIVILEGES):
            raise DatabaseUnknown(f'database "{settings.database}" has been dropped')
    if settings.is_read_only and bound.is_change:
        raise ReadOnlyTransaction(f"cannot execute {compiled.tag.removesuffix(' 0')} in a read-only transaction")
    if settings.is_read_only and bound.locks_rows:
        raise ReadOnlyTransaction("cannot execute SELECT FOR UPDATE or FOR SHARE in a read-only transaction")
    lagging = session.services.execution.freshness.lagging_tables if bound.scanned_tables else ()
    needs_refresh = bool(lagging)
    if session.transaction.is_enabled and type(compiled.plan) is not plans.TransactionPlan:
        _check_transaction(session, compiled, bound)
        needs_refresh &= not is_transactional(bound)  # Pinning refreshes by itself.
    is_refreshed |= settings.dump_mode == DUMP
    unseen = _find_unseen_writes(session, bound, is_refreshed=is_refreshed) if needs_refresh else []
    if needs_refresh and (bound.stores_result or is_export) and session.serves_client:
        unseen += [(set(), uuid) for uuid in _list_refreshing_tables(session.services.cluster.state, bound)]
    unseen = [(refreshed, uuid) for refreshed, uuid in unseen if uuid in lagging]
    if unseen or settings.dump_mode == DUMP or (settings.unmet_isolation and _needs_warning(session, compiled)):
        return partial(_prepare, session, compiled, unseen)
    return None


def settle(
    session: Session,
    compiled: CompiledStatement,
    bound: BoundStatement,
    context: StatementContext,
    outcome: int | BaseException,
) -> None:
    """Record the effects of a statement that has ended with this row count or error.

    Raises a CrateError if the statement has given ``set_config`` an invalid value, or if its transaction has failed.
    """
    if bound.is_change:
        session.record_written_tables(bound)  # Even after an error, some of the rows may have been written.
        if session.transaction_status != "I" and not (
            context.transaction_id or session.transaction.is_in_schema_change
        ):
            session.transaction_block.record_change(compiled, outcome, session.services.cluster.state)
    if context.transaction_id:
        session.transaction.check(outcome)
    if isinstance(outcome, BaseException):
        return
    plan = compiled.plan
    if session.temporary_relations is not None and isinstance(plan, plans.CommandPlan | plans.CreateTableAsPlan):
        session.temporary_relations.record(plan.command, session.services.cluster.state)
    if session.settings.dump_mode == RESTORE and not session.has_warned_of_dump and creates_view(plan):
        session.has_warned_of_dump = True
        context.warnings[describe_default_owner(session.user)] = None
    if bound.changes_settings_elsewhere:
        context.warnings[f"set_config has no effect for the rows of other nodes. {_SET_CONFIG_ADVICE}"] = None
    elif bound.changes_settings and not context.written_settings:
        context.warnings[f"set_config has no effect, because its value was not needed. {_SET_CONFIG_ADVICE}"] = None
    for name, (value, is_local) in context.written_settings.items():
        if warning := session.change_setting(name, value, is_local=is_local):
            context.warnings[warning] = None
        if name == "search_path" and not value and not session.has_warned_of_dump and _is_pg_dump(session):
            # This is pg_dump's first statement. It prints the warnings of later ones only with --verbose.
            session.has_warned_of_dump = True
            context.warnings.update(dict.fromkeys(warn_of_omissions(session.services.cluster.state, session.user)))
            if session.settings.uses_transactions or session.services.cluster.state.transactional_tables:
                context.warnings[_DUMP_ISOLATION_WARNING] = None


def _check_transaction(session: Session, compiled: CompiledStatement, bound: BoundStatement) -> None:
    """Raise a CrateError if the transaction has failed, or cannot give a statement what that asks for."""
    session.transaction.check()
    if session.transaction_status != "I" or session.is_in_script or session.transaction.has_drafts:
        _refuse_database_change(compiled.plan)
    if session.transaction_status != "I":
        session.transaction.check_block()
        plan = compiled.plan
        if type(plan) is plans.DeallocatePlan and plan.discards_session:
            raise ActiveTransaction("DISCARD ALL cannot run inside a transaction block")
        if bound.is_change or isinstance(plan, _READS):
            session.transaction_block.has_run_query = True
    if bound.is_change and (level := session.settings.unmet_isolation):
        raise UnsupportedFeature(
            f"Writing under the isolation level {level.upper()} is not supported. Use READ COMMITTED"
        )
    if isinstance(compiled.plan, plans.CopyFromPlan | plans.CopyToPlan) and not compiled.plan.waits:
        raise UnsupportedFeature("COPY with wait_for_completion = false needs SET transactions = off")
    transaction = session.transaction
    has_begun = session.transaction_status != "I" or transaction.started_ms
    if (has_begun or (transaction.expects_statements and bound.is_change)) and not transaction.is_in_schema_change:
        session.transaction_block.copied.record(bound.data_flow)


def _refuse_database_change(plan: plans.Plan) -> None:
    """Raise ActiveTransaction for CREATE DATABASE and DROP DATABASE, which no rollback undoes."""
    match plan:
        case plans.CommandPlan(command=CreateSchema(is_database=True)):
            raise ActiveTransaction("CREATE DATABASE cannot run inside a transaction block")
        case plans.CommandPlan(command=DropSchema(is_database=True)):
            raise ActiveTransaction("DROP DATABASE cannot run inside a transaction block")


def _needs_warning(session: Session, compiled: CompiledStatement) -> bool:
    """Return True for the first query of a transaction whose isolation level is not provided."""
    is_read = isinstance(compiled.plan, _READS)
    return is_read and bool(session.settings.unmet_isolation) and not session.transaction_block.has_warned_of_isolation


def _is_pg_dump(session: Session) -> bool:
    return session.settings.show("application_name") == "pg_dump"


def _check_credentials(session: Session, compiled: CompiledStatement) -> None:
    """Raise a CrateError if the session has lost its token or role, or if a token would yield other credentials."""
    services = session.services
    roles = services.cluster.state.roles
    try:
        if session.token is not None:
            admit_by_secret(roles, session.login_user, session.token, now_ms=services.clock.wall_ms())
        if not isinstance(compiled.plan, _PLANS_WITHOUT_PRIVILEGES):
            session.roles.check(roles)
    except CrateError as error:
        error.note_statement(compiled.text)
        raise
    if session.token is not None and isinstance(compiled.plan, plans.RolePlan):
        raise MissingPrivilege("A session that has logged in with a token may not create or alter users or tokens")


def _find_unseen_writes(session: Session, bound: BoundStatement, *, is_refreshed: bool) -> list[tuple[set[str], str]]:
    """Return the tables and partitions to refresh, each as (set in which to record the refresh, uuid)."""
    if is_refreshed:
        return [(set(), uuid) for _, uuid in bound.scanned_tables]
    if session.own_writes is None or not session.settings.reads_own_writes:
        return []
    return [
        *session.own_writes.find_needed_refreshes(bound.scanned_tables),
        *session.services.committed.find_needed_refreshes(bound.scanned_tables),
    ]


def _list_refreshing_tables(state: ClusterState, bound: BoundStatement) -> list[str]:
    """Return the scanned tables and partitions whose automatic refresh is on. The user refreshes the others."""
    entries = ((uuid, state.current(uuid)) for _, uuid in bound.scanned_tables)
    return [
        uuid for uuid, entry in entries if entry and refresh_interval_ms(full_definition(state, entry).settings) > 0
    ]


async def _prepare(session: Session, compiled: CompiledStatement, unseen: list[tuple[set[str], str]]) -> str | None:
    """Refresh what the statement has to see, and hold back retention if it belongs to a dump.

    Return a warning if a dump has not been told what it leaves out, or an isolation level is not provided.
    """
    warning = None
    if unseen:
        refresh_unseen = partial(session.services.execution.freshness.refresh, {uuid for _, uuid in unseen})
        await session.prepare_as_job(compiled.text, refresh_unseen)
        for refreshed, uuid in unseen:
            refreshed.add(uuid)
    if session.settings.dump_mode == DUMP and not session.has_warned_of_dump:
        session.has_warned_of_dump = True
        warning = next(iter(warn_of_omissions(session.services.cluster.state, session.user)), None)
    if warning is None and _needs_warning(session, compiled):
        session.transaction_block.has_warned_of_isolation = True
        warning = (
            f"isolation level {session.settings.unmet_isolation} is not provided: each statement sees the commits "
            "before it, as under read committed"
        )
    if type(compiled.plan) is not plans.TransactionPlan and (dumps := session.get_dump_holds()) is not None:
        await dumps.begin_statement(session, compiled.plan)
    return warning
