"""Implements BEGIN, COMMIT, ROLLBACK and savepoints.

They maintain the status that clients expect, and warn when a write is not undone (decision 0027).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from cratepy import limits
from cratepy.errors import InFailedTransaction, SavepointUnknown, TooManyRequests, UnsupportedFeature
from cratepy.execution.results import Result
from cratepy.model.plan.plans import CompiledStatement, TransactionPlan
from cratepy.model.settings.session_settings import DUMP
from cratepy.server.session.unrefreshed_writes import UnrefreshedWrites

if TYPE_CHECKING:
    from cratepy.server.session.session import Session

ROLLBACK_WARNING: Final = "there are no transactions: what was written since BEGIN stays written"


class TransactionBlock:
    """The writes and savepoints of a session since BEGIN."""

    def __init__(self) -> None:
        #: The number of write statements.
        self.writes = 0
        self.written = UnrefreshedWrites()
        #: The savepoint names, oldest first, each with the value of ``writes`` when it was set.
        self.savepoints: list[tuple[str | None, int]] = []

    def find_savepoint(self, name: str | None) -> int:
        """Return the index of the newest savepoint with this name. Raises SavepointUnknown."""
        for index in reversed(range(len(self.savepoints))):
            if self.savepoints[index][0] == name:
                return index
        raise SavepointUnknown(f'savepoint "{name}" does not exist')


async def run_transaction_statement(
    session: Session, compiled: CompiledStatement, _parameters: Sequence[Any]
) -> Result:
    """Execute BEGIN, COMMIT, ROLLBACK or a savepoint statement on the session, without undoing any write."""
    plan, status = compiled.plan, session.transaction_status
    assert isinstance(plan, TransactionPlan)
    if status == "E" and plan.action not in ("commit", "rollback", "rollback_to"):
        raise InFailedTransaction("current transaction is aborted, commands ignored until end of transaction block")
    if status == "I" and plan.action not in ("begin", "set_default"):
        warning: str | None = "there is no transaction in progress"
    elif plan.action in ("commit", "rollback"):
        warning = (
            ROLLBACK_WARNING
            if session.transaction_block.writes and (plan.action == "rollback" or status == "E")
            else None
        )
        for table_uuid in session.transaction_block.written.tables:
            session.services.committed.add(table_uuid)
        session.transaction_status, session.transaction_block = "I", TransactionBlock()
        session.settings.end_local()
        session.end_dump()
        await session.close_cursors(holdable=False)
    elif plan.action == "set_snapshot":
        if session.settings.dump_mode != DUMP or session.services.dump_holds is None:
            raise UnsupportedFeature("SET TRANSACTION SNAPSHOT is supported only in the sessions of pg_dump")
        await session.services.dump_holds.import_snapshot(session, plan.name or "")
        warning = None
    else:
        warning = _change_block(session, plan)
    return Result(rowcount=0, warnings=(warning,) if warning else ())


def _change_block(session: Session, plan: TransactionPlan) -> str | None:
    """Apply a transaction statement other than COMMIT or ROLLBACK to the session.

    Return a warning for the client, or None.
    """
    block, mode = session.transaction_block, "on" if plan.is_read_only else "off"
    if plan.is_read_only is not None and plan.action == "set_default":
        session.settings.set("default_transaction_read_only", mode)
    elif plan.is_read_only is not None:
        session.settings.set_local("transaction_read_only", mode)
    match plan.action:
        case "begin" if session.transaction_status == "T":
            return "there is already a transaction in progress"
        case "begin":
            session.transaction_status = "T"
        case "savepoint":
            if len(block.savepoints) >= limits.SAVEPOINTS_MAX:
                raise TooManyRequests(f"A transaction block has at most {limits.SAVEPOINTS_MAX} savepoints")
            block.savepoints.append((plan.name, block.writes))
        case "release":
            del block.savepoints[block.find_savepoint(plan.name) :]
        case "rollback_to":
            del block.savepoints[block.find_savepoint(plan.name) + 1 :]
            session.transaction_status = "T"
            return ROLLBACK_WARNING if block.writes > block.savepoints[-1][1] else None
    return None
