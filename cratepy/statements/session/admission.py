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

from cratepy.errors import CrateError, InFailedTransaction, MissingPrivilege, ReadOnlyTransaction
from cratepy.execution.bound_statement import BoundStatement
from cratepy.model.plan import plans
from cratepy.model.plan.plans import CompiledStatement, StatementContext
from cratepy.model.settings.session_settings import DUMP
from cratepy.statements.logins import admit_by_secret
from cratepy.statements.session.dumps import plan_refresh

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session

#: What has to be awaited before an admitted statement runs.
Preparation = Callable[[], Awaitable[None]]

#: The statements by which a session can leave a role that it has lost.
_PLANS_WITHOUT_PRIVILEGES: Final = (plans.SetPlan, plans.ResetPlan, plans.TransactionPlan, plans.DeallocatePlan)
_SET_CONFIG_ADVICE: Final = "Make it an item of the select list"


def admit(
    session: Session, compiled: CompiledStatement, bound: BoundStatement, *, is_refreshed: bool = False
) -> Preparation | None:
    """Return None if the statement may run at once, or else what to await first. Raise a CrateError to refuse it.

    This changes nothing, so a caller that cannot wait may leave the statement to one that can. With ``is_refreshed``,
    the statement has to see the earlier writes of all clients.
    """
    session.check_temporary_relations()
    if session.transaction_status == "E" and type(compiled.plan) is not plans.TransactionPlan:
        raise InFailedTransaction("current transaction is aborted, commands ignored until end of transaction block")
    if session.token is not None or session.roles.current.role is not None:
        _check_credentials(session, compiled)
    settings = session.settings
    if settings.is_read_only and bound.is_change:
        raise ReadOnlyTransaction(f"cannot execute {compiled.tag.removesuffix(' 0')} in a read-only transaction")
    unseen = _find_unseen_writes(session, bound, is_refreshed=is_refreshed) if bound.scanned_tables else []
    if unseen or settings.dump_mode == DUMP:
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

    Raises a CrateError if the statement has given ``set_config`` an invalid value.
    """
    if bound.is_change:
        session.record_written_tables(bound)  # Even after an error, some of the rows may have been written.
        if session.transaction_status != "I":
            session.transaction_block.record_change(compiled, outcome, session.services.cluster.state)
    if isinstance(outcome, BaseException):
        return
    plan = compiled.plan
    if session.temporary_relations is not None and isinstance(plan, plans.CommandPlan | plans.CreateTableAsPlan):
        session.temporary_relations.record(plan.command, session.services.cluster.state)
    if bound.changes_settings_elsewhere:
        context.warnings[f"set_config has no effect for the rows of other nodes. {_SET_CONFIG_ADVICE}"] = None
    elif bound.changes_settings and not context.written_settings:
        context.warnings[f"set_config has no effect, because its value was not needed. {_SET_CONFIG_ADVICE}"] = None
    for name, (value, is_local) in context.written_settings.items():
        if warning := session.change_setting(name, value, is_local=is_local):
            context.warnings[warning] = None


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


async def _prepare(session: Session, compiled: CompiledStatement, unseen: list[tuple[set[str], str]]) -> None:
    """Refresh what the statement has to see, and hold back retention if it belongs to a dump."""
    if session.settings.dump_mode == DUMP and (refresh := plan_refresh(compiled)):
        await session.execute(refresh)
    elif unseen:
        await session.services.execution.refresh_best_effort({uuid for _, uuid in unseen})
        for refreshed, uuid in unseen:
            refreshed.add(uuid)
    if type(compiled.plan) is not plans.TransactionPlan and (dumps := session.get_dump_holds()) is not None:
        await dumps.begin_statement(session, compiled.plan)
