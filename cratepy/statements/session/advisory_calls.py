"""Evaluates the functions for advisory locks in a session.

``SELECT pg_advisory_lock(42)`` waits until no other session holds the key 42, for example. A lock belongs to the
session, or with ``pg_advisory_xact_lock`` to its transaction. ``model.plan.advisory_calls`` lists the functions.

A function of the type ``void`` returns the empty string. ``context.warnings`` is a dict that serves as an ordered set.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from cratepy.errors import UnsupportedFeature
from cratepy.model.plan.advisory_calls import ADVISORY_CALLS
from cratepy.model.plan.plans import StatementContext

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session


async def call_advisory(session: Session, context: StatementContext, name: str, key: Sequence[int]) -> bool | str:
    """Lock or unlock a key, and return the function's result."""
    call, execution = ADVISORY_CALLS[name], session.services.execution
    locks = execution.transactions.advisory
    if call.action == "unlock_all":
        await unlock_all(session)
        return ""
    if call.action == "unlock":
        was_held = await locks.unlock(session.id, tuple(key), is_shared=call.is_shared)
        if not was_held:
            context.warnings[f"you don't own a lock of type {'Share' if call.is_shared else 'Exclusive'}Lock"] = None
        return was_held
    if session.protocol != "psql":
        raise UnsupportedFeature(f"{name} needs a session over PostgreSQL's protocol, whose end releases the lock")
    if not context.transaction_id:
        raise UnsupportedFeature(f"{name} needs SET transactions = on")
    session.uses_advisory_locks = True
    session.running_job_id = session.last_job_id = context.job_id
    with (
        execution.compile_job(context, timeout_s=session.settings.statement_timeout_s),
        execution.transactions.enter(context),
        context.tally.count_lock_wait("advisory"),
    ):
        is_locked = await locks.acquire(
            context,
            tuple(key),
            user=session.login_user,
            is_shared=call.is_shared,
            waits=call.action == "lock",
            transaction=session.transaction.current if call.ends_with_transaction else None,
            disconnect=session.terminate,
        )
    # The last holder may have been a migration that lost its connection. Its DDL has to be undone before the new holder
    # looks at the schema.
    if is_locked:
        await session.transaction.wait_for_abandoned_ddl()
    return "" if call.is_void else is_locked


async def unlock_all(session: Session) -> None:
    """Release the advisory locks of a session, but not those of its transaction."""
    if session.uses_advisory_locks:
        locks = session.services.execution.transactions.advisory
        await locks.confirm_release(locks.unlock_all(session.id))
        session.uses_advisory_locks = session.id in locks.holders
        # The planner's settings include ``uses_advisory_locks``, and a new version makes the session derive them again.
        session.settings.version += 1
