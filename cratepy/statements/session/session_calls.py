"""Evaluates the functions that executors cannot, because they wait for the master or act on other sessions.

These are ``nextval``, ``setval``, ``pg_cancel_backend``, ``pg_terminate_backend`` and ``pg_stat_statements_reset``,
planned as a :class:`SessionCallsPlan`. So is ``set_config`` with the values of a table, whose rows may be on other
nodes, and so are the functions for advisory locks.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import msgspec
import trio

from cratepy.errors import MissingPrivilege, ReadOnlyTransaction, RelationUnknown
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.results import Result
from cratepy.functions.catalog.pg_functions import resolve_sequence, visible_catalog
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.oids import DATABASE_OID
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.model.plan.advisory_calls import ADVISORY_CALLS
from cratepy.model.plan.plans import CompiledStatement, SessionCallsPlan, StatementContext
from cratepy.statements.session.advisory_calls import call_advisory
from cratepy.statements.session.signals import SessionSignal

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session


async def run_session_calls(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> Result:
    """Run a query that calls functions which executors cannot evaluate, such as ``nextval``.

    The query itself returns each call's arguments as JSON. They are replaced here, row by row, with the call's result.
    """
    plan = compiled.plan
    assert isinstance(plan, SessionCallsPlan)
    context = session.make_context(compiled, parameters)
    query = msgspec.structs.replace(compiled, plan=plan.query, columns=plan.query.columns)
    rows = []
    result = await session.execute(query, parameters)
    for given in await collect_rows(result):
        row = list(given)
        for index, name in plan.calls:
            arguments = msgspec.json.decode(row[index])
            if name == "set_config":
                row[index] = _set_config(session, context, *arguments)
            else:
                row[index] = None if None in arguments else await _call(session, context, name, arguments)
        rows.append(tuple(row))
        await trio.lowlevel.checkpoint()
    return Result(columns=compiled.columns, rows=rows, warnings=(*result.early_warnings, *context.warnings))


def _set_config(
    session: Session, context: StatementContext, name: str | None, value: str | None, is_local: bool | None
) -> str | None:
    if name is None:
        return None
    if warning := session.change_setting(name, value, is_local=bool(is_local)):
        context.warnings[warning] = None
    return value


async def _call(session: Session, context: StatementContext, name: str, arguments: list[Any]) -> Any:
    """Evaluate one of the functions other than ``set_config``."""
    if name in ADVISORY_CALLS:
        return await call_advisory(session, context, name, arguments)
    if name == "pg_stat_statements_reset":
        return await _reset_statistics(session, context, *arguments)
    if name not in ("nextval", "setval"):
        return await _signal(session, arguments[0], terminates=name == "pg_terminate_backend")
    if session.settings.is_read_only:
        raise ReadOnlyTransaction(f"cannot execute {name}() in a read-only transaction")
    sequence, sequences = _find_sequence(session, context, arguments[0]), session.services.sequences
    assert sequences is not None
    Access(session.services.cluster.state.roles, session.user).require("DML", *sequence.privilege_target)
    if name == "nextval":
        return (await sequences.allocate(sequence, 1, session.sequence_values, context.settings))[0]
    await sequences.set(sequence, arguments[1], session.sequence_values, is_taken=all(arguments[2:]))
    return arguments[1]


async def _reset_statistics(
    session: Session, context: StatementContext, user_oid: int = 0, database_oid: int = 0, query_id: int = 0
) -> int:
    """Remove the rows of ``pg_stat_statements`` with these ids, of which 0 matches any, and return the time."""
    Access(session.services.cluster.state.roles, session.user).require("AL")
    if database_oid in (0, DATABASE_OID):
        await session.services.execution.cluster_totals.reset(context, user_oid=user_oid, query_id=query_id)
    return context.now_ms


def _find_sequence(session: Session, context: StatementContext, name: str | int) -> SequenceDefinition:
    """Return the sequence with this name or oid. Raise RelationUnknown, which is a refusal if it is only hidden."""
    try:
        return resolve_sequence(context, name)
    except RelationUnknown as error:
        whole = visible_catalog(session.services.cluster.state, SUPERUSER)
        with contextlib.suppress(RelationUnknown):
            resolve_sequence(msgspec.structs.replace(context, user=SUPERUSER, catalog=whole), name)
            error.as_refusal()
        raise


async def _signal(session: Session, pid: int, *, terminates: bool) -> bool:
    """Cancel the statement of the session with this pid or, with ``terminates``, end that session.

    Return False if there is no such session. Raises MissingPrivilege if it is another user's and the caller is not the
    superuser.
    """
    signal = SessionSignal(pid=pid, user=session.user, terminates=terminates)
    outcome = await session.services.sessions.signals.send(signal)
    if outcome.is_found and not outcome.is_allowed:
        raise MissingPrivilege(f"Only '{SUPERUSER}' may stop the sessions of other users")
    return outcome.is_found
