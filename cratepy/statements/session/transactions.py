"""Implements BEGIN, COMMIT, ROLLBACK and savepoints.

With transactions off, they only maintain the status that clients expect, and warn when a write is not undone.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from cratepy.errors import (
    BLOCK_ABORTED,
    CommitUnknown,
    CrateError,
    InFailedTransaction,
    NoActiveTransaction,
    TooManyRequests,
    UnsupportedFeature,
)
from cratepy.execution.results import Result
from cratepy.model.plan.plans import CompiledStatement, TransactionPlan
from cratepy.model.settings.session_settings import (
    DEFAULT_ISOLATION,
    DEFAULT_READ_ONLY,
    DUMP,
    ISOLATION,
    ROLLBACK_AFTER_WRITES,
    TRANSACTION_READ_ONLY,
)

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session

#: The savepoints of one transaction block.
SAVEPOINTS_MAX: Final = 100_000

ROLLBACK_WARNING: Final = (
    "there are no transactions without profile = 'postgres': what was written since BEGIN stays written"
)


async def run_transaction_statement(
    session: Session, compiled: CompiledStatement, _parameters: Sequence[Any]
) -> Result:
    """Execute BEGIN, COMMIT, ROLLBACK or a savepoint statement on the session."""
    plan, status = compiled.plan, session.transaction_status
    assert isinstance(plan, TransactionPlan)
    if status == "E" and plan.action not in ("commit", "rollback", "rollback_to"):
        raise InFailedTransaction(BLOCK_ABORTED)
    if plan.action in ("defer_constraints", "check_constraints"):
        return await _set_constraints(session, compiled, plan)
    if status == "I" and plan.action not in ("begin", "set_default"):
        warning: str | None = "there is no transaction in progress"
        if session.transaction.is_enabled:
            await _end_implicit(session, plan)
        if plan.action == "set" and session.is_in_script:
            warning = _change_block(session, plan)
        elif plan.action in ("commit", "rollback") and session.has_pending_settings:
            if plan.action == "rollback":
                session.roll_back_request()
            session.end_local_settings()
    elif plan.action in ("commit", "rollback"):
        was_read_only, isolation = session.settings.is_read_only, session.settings.show(ISOLATION)
        warning = await _end_block(session, is_rollback=plan.action == "rollback" or status == "E")
        if status == "E" and plan.action == "commit" and session.protocol == "http":  # It has no command tags.
            raise InFailedTransaction("The transaction was not committed, because one of its statements had failed")
        if plan.is_chained:
            _change_block(session, TransactionPlan(action="begin", is_read_only=was_read_only, isolation=isolation))
    elif plan.action == "set_snapshot":
        if session.settings.dump_mode != DUMP or session.services.dump_holds is None:
            raise UnsupportedFeature("SET TRANSACTION SNAPSHOT is supported only in the sessions of pg_dump")
        await session.services.dump_holds.import_snapshot(session, plan.name or "")
        warning = None
    else:
        staying: Sequence[str] = ()
        if plan.action == "rollback_to":
            staying = await session.transaction.roll_back_to(session.transaction_block.find_savepoint(plan.name))
        elif plan.action == "begin":
            await session.transaction.wait_for_abandoned_ddl()
        warning = _change_block(session, plan, staying)
    return Result(rowcount=0, warnings=(warning,) if warning else ())


async def _set_constraints(session: Session, compiled: CompiledStatement, plan: TransactionPlan) -> Result:
    """Defer some foreign keys, or make them immediate and check what they have put off."""
    if not session.transaction.is_enabled:
        return Result(notices=("SET CONSTRAINTS does nothing: constraints are checked when a row is written",))
    session.transaction.note_start()
    session.transaction.get_id()
    current, is_deferred = session.transaction.current, plan.action == "defer_constraints"
    assert current is not None
    current.contact(session.services.cluster.node_id)  # Its session has to end it, even if it writes nothing.
    current.keys.set_mode(current.step, plan.constraints, is_deferred=is_deferred)
    if not is_deferred and not current.keys.is_checked:
        check = partial(session.services.execution.foreign_keys.check_deferred, is_final=False)
        await session.check_keys(compiled.text, check)
    is_in_block = session.transaction_status != "I" or session.is_in_script
    return Result(warnings=() if is_in_block else ("SET CONSTRAINTS can only be used in transaction blocks",))


async def _end_implicit(session: Session, plan: TransactionPlan) -> None:
    """Let COMMIT or ROLLBACK end the earlier statements of their request. Savepoints are refused outside a block."""
    if plan.is_chained or plan.action in ("savepoint", "release", "rollback_to"):
        raise NoActiveTransaction(
            f"{'AND CHAIN' if plan.is_chained else 'A savepoint'} can only be used in transaction blocks"
        )
    if plan.action == "commit":
        await session.transaction.commit_implicit()
    elif plan.action == "rollback":
        await session.transaction.roll_back()
        left = await session.transaction.finish_undo()
        if staying := session.transaction_block.describe_changes(staying=left):
            raise UnsupportedFeature(f"ROLLBACK is incomplete, because {staying}")
        session.transaction.end(is_committed=False)
        await session.transaction.close_undone_cursors()


async def _end_block(session: Session, *, is_rollback: bool) -> str | None:
    """End the transaction block, and return a warning for the client or None. The block also ends if this raises."""
    block, is_committed = session.transaction_block, False
    try:
        if is_rollback:
            await session.transaction.roll_back()
            return _roll_back(session, depth=0, since=0, left=await session.transaction.finish_undo())
        await _commit(session)
        is_committed = True
        return None
    finally:
        for table_uuid in block.written.tables:
            session.services.committed.add(table_uuid)
        session.transaction_status = "I"
        session.transaction.end(is_committed=is_committed)
        session.end_local_settings()
        session.end_dump()
        await session.close_cursors(holdable=False)
        await session.transaction.close_undone_cursors()


async def _commit(session: Session) -> None:
    """Commit the block. If that fails, its role and settings are rolled back too, and the error names what stays."""
    block = session.transaction_block
    try:
        await session.transaction.commit()
    except CrateError as error:
        _roll_back(session, depth=0, since=block.change_count)
        # If the outcome is unknown, so is what stays, and the log is ended in the background.
        left = () if isinstance(error, CommitUnknown) else await session.transaction.finish_undo()
        if staying := block.describe_changes(staying=left):
            raise error.with_message(f"{error.message} ({staying})") from error
        raise


def _roll_back(session: Session, *, depth: int, since: int, left: Sequence[str] = ()) -> str | None:
    """Return to the role and settings of BEGIN or a savepoint, and report the changes after the first ``since``.

    ``left`` has the statements that the undo of DDL has left. The report is a warning,
    or UnsupportedFeature with ``rollback_after_writes = error``.
    """
    session.roles.roll_back(depth)
    session.follow_roles()
    staying = session.transaction_block.describe_changes(since, left)
    is_error = staying and session.settings.show(ROLLBACK_AFTER_WRITES) == "error"
    if (snapshot := session.transaction_block.settings.get(depth)) is not None:
        session.settings.roll_back(snapshot)
    if is_error:
        outcome = "is incomplete" if session.transaction.started_ms else "has undone nothing"
        raise UnsupportedFeature(f"ROLLBACK {outcome}, because {staying}")
    if staying and session.transaction.started_ms:
        return staying
    return ROLLBACK_WARNING if staying else None


def _change_block(session: Session, plan: TransactionPlan, left: Sequence[str] = ()) -> str | None:
    """Apply a transaction statement other than COMMIT or ROLLBACK to the session.

    Return a warning for the client, or None.
    """
    block, mode = session.transaction_block, "on" if plan.is_read_only else "off"
    if session.transaction.is_enabled:
        if plan.action == "begin":
            session.transaction.check_block()
            session.transaction.note_start()
        elif plan.action == "set_default":
            session.transaction.keep_modes()
        _set_isolation(session, plan)
    if plan.is_read_only is not None and plan.action == "set_default":
        session.settings.set(DEFAULT_READ_ONLY, mode)
    elif plan.is_read_only is not None:
        session.transaction.check_mode(TRANSACTION_READ_ONLY, mode)
        session.settings.set_local(TRANSACTION_READ_ONLY, mode)
        session.has_pending_settings = True
    match plan.action:
        case "begin" if session.transaction_status == "T":
            return "there is already a transaction in progress"
        case "begin":
            session.transaction_status = "T"
            session.roles.save(depth=0)
            block.settings[0] = session.settings.before_request or session.settings.take_snapshot()
        case "savepoint":
            if len(block.savepoints) >= SAVEPOINTS_MAX:
                raise TooManyRequests(f"A transaction block has at most {SAVEPOINTS_MAX} savepoints")
            _keep_settings(session)
            session.transaction.set_savepoint(len(block.savepoints))
            block.savepoints.append((plan.name, block.change_count))
            session.roles.save(depth=len(block.savepoints))
        case "release":
            _drop_savepoints(session, kept_count=block.find_savepoint(plan.name))
        case "rollback_to":
            _drop_savepoints(session, kept_count=block.find_savepoint(plan.name) + 1)
            session.transaction_status = "T"
            return _roll_back(session, depth=len(block.savepoints), since=block.savepoints[-1][1], left=left)
    return None


def _keep_settings(session: Session) -> None:
    """Keep the current settings for the next savepoint. Raises SettingsTooLarge or TooManyRequests."""
    block, snapshot = session.transaction_block, session.settings.take_snapshot()
    depth = len(block.savepoints)
    size_bytes = block.settings_bytes.get(depth, 0) + snapshot.count_bytes_beyond(block.settings.get(depth))
    session.settings.count_savepoints(size_bytes)
    block.settings[depth + 1], block.settings_bytes[depth + 1] = snapshot, size_bytes


def _drop_savepoints(session: Session, *, kept_count: int) -> None:
    """Forget the later savepoints and their settings."""
    block = session.transaction_block
    for depth in range(kept_count + 1, len(block.savepoints) + 1):
        block.settings.pop(depth, None)
        block.settings_bytes.pop(depth, None)
    del block.savepoints[kept_count:]
    session.settings.count_savepoints(block.settings_bytes.get(kept_count, 0))


def _set_isolation(session: Session, plan: TransactionPlan) -> None:
    """Apply the isolation level that a statement names, if any."""
    if plan.isolation is not None and plan.action == "set_default":
        session.settings.set(DEFAULT_ISOLATION, plan.isolation)
    elif plan.isolation not in (None, session.settings.show(ISOLATION)):
        session.transaction.check_mode(ISOLATION, plan.isolation)
        session.settings.set_local(ISOLATION, plan.isolation)
        session.has_pending_settings = True
