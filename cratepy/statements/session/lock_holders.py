"""Describes the sessions of this node that have a transaction or a lock, and ends those for KILL.

A session's ``transaction_status`` is that of PostgreSQL's protocol: "I" outside a block, "T" within BEGIN and COMMIT,
and "E" in a block that has failed. A transaction has ``contacted`` the nodes on which it wrote or locked rows, and has
an ``undo_log`` once it has run DDL. ``has_drafts`` is true if it has either. The ``job_id`` of a KILL may also be the
id of a transaction or of an advisory lock, and is None for KILL ALL.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from cratepy.errors import JobKilled
from cratepy.execution.distributed.messages import Killed, KillJobs
from cratepy.execution.local_view import TransactionEntry
from cratepy.model.catalog.names import SUPERUSER

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session

#: The characters of a session's last statement that the tables of locks show.
HOLDER_STATEMENT_CHARS_MAX: Final = 1_024

#: PostgreSQL's names for the states of a session without a running statement, by its transaction status.
_IDLE: Final = {"I": "idle", "T": "idle in transaction", "E": "idle in transaction (aborted)"}


def describe_state(session: Session) -> str:
    """Return the ``state`` of ``pg_stat_activity``. Any thread may call this."""
    transaction = session.transaction.current
    if session.running_job_id:
        return "active"
    has_failed = session.transaction_status == "T" and transaction is not None and transaction.failure is not None
    return _IDLE["E" if has_failed else session.transaction_status]


def find_transaction_start_ms(session: Session) -> int | None:
    """Return the start of a block, or of a request that has written or locked. Any thread may call this."""
    current = session.transaction.current
    is_open = session.transaction_status != "I" or (current is not None and (current.contacted or current.undo_log))
    return (session.transaction.started_ms or None) if is_open else None


def list_possible_holders(sessions: Iterable[Session]) -> list[TransactionEntry]:
    """Describe the sessions that have a transaction, an advisory lock, or a statement that may be waiting."""
    return [
        TransactionEntry(
            session=(session.services.cluster.node_id, session.id),
            pid=session.backend_pid if session.backend_pid > 0 else None,
            username=session.user,
            state=describe_state(session),
            statement=session.last_statement[:HOLDER_STATEMENT_CHARS_MAX],
            job_id=session.running_job_id,
            id=None if session.transaction.current is None else session.transaction.current.id,
            started_ms=started_ms,
        )
        for session in sessions
        if (started_ms := find_transaction_start_ms(session)) or session.running_job_id or session.uses_advisory_locks
    ]


def kill_holders(sessions: Iterable[Session], request: KillJobs) -> Killed:
    """End the transaction or the advisory lock with the request's id, or all that its user may end.

    A session that loses an advisory lock is disconnected, because it would otherwise go on as if it had it.
    """
    is_all = request.job_id is None
    count, is_refused = 0, False
    for session in sessions:
        execution, transaction = session.services.execution, session.transaction.current
        if transaction is not None:
            is_open = session.transaction.has_drafts if is_all else find_transaction_start_ms(session) is not None
            if not is_open or request.job_id not in (None, transaction.id):
                transaction = None  # The request does not concern it.
        holder = execution.transactions.advisory.holders.get(session.id)
        # A lock is lost if the request names it, or if the killed transaction holds it, in which case it has a
        # ``step``.
        loses_lock = holder is not None and any(
            request.job_id in (None, held.claim.id) or (transaction is not None and held.step is not None)
            for held in holder.locks.values()
        )
        is_affected = loses_lock or (transaction is not None and transaction.failure is None)
        if not is_affected or session.running_job_id == request.except_job_id:
            continue
        if request.user not in (SUPERUSER, session.user):
            # KILL ALL skips the sessions of other users without an error.
            is_refused = not is_all
            continue
        if not (is_all and session.running_job_id):  # KILL ALL has counted a running statement already.
            count += 1
        if session.running_job_id is not None:
            execution.cancel(session.running_job_id, JobKilled(f"Job killed. KILL invoked by user: {request.user}"))
        if transaction is not None:
            execution.transactions.fail(transaction, f"the user {request.user} has killed it")
        if loses_lock:
            session.terminate()
    return Killed(count, is_refused=is_refused)
