"""Executes the plans that affect only the session: SET, SHOW, transactions, cursors and DEALLOCATE.

``SESSION_PLANS`` maps each such plan type to its handler.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import trio

from cratepy import limits
from cratepy.errors import (
    CrateError,
    CursorExists,
    CursorUnknown,
    InvalidStatementName,
    SQLParseError,
    StatementTimeout,
    TooManyRequests,
    UnsupportedFeature,
)
from cratepy.execution.bound_statement import bind_statement
from cratepy.execution.results import Result
from cratepy.model.cluster.commands import DropSchema
from cratepy.model.plan.expressions import Cast, Expression, Literal
from cratepy.model.plan.plans import (
    AddColumnsPlan,
    ClosePlan,
    CompiledStatement,
    ConstraintPlan,
    CopyStreamPlan,
    DeallocatePlan,
    DeclarePlan,
    ExecutePlan,
    ExplainPlan,
    FetchPlan,
    NoOperationPlan,
    PreparePlan,
    ResetPlan,
    RoutinePlan,
    ScriptPlan,
    SessionCallsPlan,
    SetPlan,
    ShowPlan,
    TransactionPlan,
    UniquePlan,
)
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.settings.session_settings import ROLE, SESSION_AUTHORIZATION
from cratepy.statements.client_memory import KeptMemory
from cratepy.statements.session import nested_statements, new_columns, unique_constraints
from cratepy.statements.session.admission import settle
from cratepy.statements.session.advisory_calls import unlock_all
from cratepy.statements.session.cursors import Cursor
from cratepy.statements.session.explain import run_explain
from cratepy.statements.session.routines import keep_routines, run_routine
from cratepy.statements.session.session_calls import run_session_calls
from cratepy.statements.session.transactions import run_transaction_statement
from cratepy.types.data_types import TEXT

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session

#: The open cursors of one session.
CURSORS_MAX: Final = 256

Handler = Callable[["Session", CompiledStatement, Sequence[Any]], Awaitable[Result]]


async def _set(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> Result:
    """Execute SET or SET LOCAL on the session's settings."""
    plan = compiled.plan
    assert isinstance(plan, SetPlan)
    is_outside_block = plan.is_local and session.transaction_status == "I" and not session.is_in_script
    warnings = ("SET LOCAL can only be used in transaction blocks",) if is_outside_block else ()
    notices: list[str] = []
    grouped: dict[str, list[Expression | None]] = {}
    for name, expression in plan.values:
        grouped.setdefault(name, []).append(expression)
    for name, expressions in grouped.items():
        values = [
            None if e is None else await _evaluate_constant(session, e, compiled, parameters) for e in expressions
        ]
        if name.lower() == ROLE and values[0] is None and expressions[0] is not None:
            # A program whose variable is unset must not go on with all its privileges.
            raise SQLParseError("The role cannot be NULL. Use SET ROLE NONE to leave a role")
        notice = session.change_setting(name, values[0] if len(values) == 1 else values, is_local=plan.is_local)
        if notice is not None:
            notices.append(notice)
    return Result(rowcount=0, notices=tuple(notices), warnings=warnings)


async def _evaluate_constant(
    session: Session, expression: Expression, compiled: CompiledStatement, parameters: Sequence[Any]
) -> Any:
    """Evaluate the value expression of a SET statement. A cast of a literal gives the literal's value, uncast."""
    if isinstance(expression, Literal):
        return expression.value
    if isinstance(expression, Cast) and isinstance(expression.argument, Literal):
        return expression.argument.value
    if session.services.constant_values is None:
        raise UnsupportedFeature("SET takes constants only")
    context = session.make_context(compiled, parameters)
    session.finish()
    compute = partial(session.services.constant_values, [expression], context)
    return (await session.convert_parameters(compiled.text, compute))[0]


async def _reset(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> Result:
    """Execute RESET on the session's settings."""
    plan = compiled.plan
    assert isinstance(plan, ResetPlan)
    if plan.name is None:
        session.remember_settings()
        session.settings.reset(None)  # As in PostgreSQL, RESET ALL keeps the role.
    else:
        session.change_setting(plan.name, None)
    return Result(rowcount=0)


async def _show(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> Result:
    """Execute SHOW for one session setting or for all of them."""
    plan = compiled.plan
    assert isinstance(plan, ShowPlan)
    columns = compiled.columns or show_columns(plan)
    if plan.name is None:
        return Result(columns=columns, rows=list(session.settings.show_all()))
    value = session.roles.describe().get(plan.name.lower()) or session.settings.show(plan.name)
    return Result(columns=columns, rows=[(value,)])


async def _reject_copy_stream(_session: Session, _compiled: CompiledStatement, _parameters: Sequence[Any]) -> Result:
    """Reject COPY FROM STDIN or TO STDOUT. A PostgreSQL connection handles these before they reach the session."""
    raise UnsupportedFeature("COPY FROM STDIN and TO STDOUT need a client that speaks PostgreSQL's protocol")


async def _declare(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> Result:
    """Execute DECLARE: start the query and store its result as a cursor of the session."""
    plan = compiled.plan
    assert isinstance(plan, DeclarePlan)
    if session.transaction_status == "I" and not plan.is_holdable:
        raise UnsupportedFeature("DECLARE CURSOR can only be used in transaction blocks")
    if plan.name in session.cursors:
        raise CursorExists(f"Cursor `{plan.name}` already exists")
    if len(session.cursors) >= CURSORS_MAX:
        raise TooManyRequests(f"A session has at most {CURSORS_MAX} cursors")
    query = CompiledStatement(
        text=compiled.text,
        plan=plan.query,
        columns=plan.query.columns,
        parameter_types=compiled.parameter_types,
        tag="SELECT",
        is_cacheable=False,
        state_version=compiled.state_version,
        reads_catalog=compiled.reads_catalog,
        shape=compiled.shape,
    )
    context = session.make_context(query, parameters)
    # The job has no timeout, because it outlives its DECLARE. The user's ceiling does apply.
    with _limit_time(session, context.job_id):
        result = await session.services.execution.execute(query, context, timeout_s=None)
    memory = KeptMemory(session.services.client_memory, session.login_user)
    try:
        memory.grow(result.estimate_bytes())
        settle(session, query, bind_statement(plan.query), context, 0)
    except CrateError:
        memory.hold(0)
        await result.aclose()
        raise
    session.cursors[plan.name] = Cursor(
        result,
        job_id=context.job_id,
        memory=memory,
        is_scrollable=plan.is_scrollable,
        is_holdable=plan.is_holdable,
        statement=compiled.text,
        created_ms=context.now_ms,
        epoch=session.transaction.epoch,
    )
    session.finish()
    return Result(rowcount=0)


@contextlib.contextmanager
def _limit_time(session: Session, job_id: str) -> Iterator[None]:
    """Apply ``statement_timeout`` to one DECLARE or FETCH. If it passes, stop the cursor's job and raise its error."""
    with trio.move_on_after(session.settings.statement_timeout_s or math.inf) as scope:
        yield
    if scope.cancelled_caught:
        error = StatementTimeout(f"Job killed. statement_timeout ({session.settings.show('statement_timeout')})")
        session.services.execution.cancel(job_id, error)
        raise error


async def _fetch(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> Result:
    """Execute FETCH or MOVE on a cursor."""
    plan = compiled.plan
    assert isinstance(plan, FetchPlan)
    cursor = session.cursors.get(plan.name)
    if cursor is None:
        raise CursorUnknown(f"No cursor named `{plan.name}` available")
    # The cursor's job does the work, so a cancel request during FETCH must target it.
    session.running_job_id = cursor.job_id
    with _limit_time(session, cursor.job_id):
        rows = await cursor.fetch(plan)
    session.finish()
    if plan.is_move:
        return Result(rowcount=len(rows), warnings=cursor.take_warnings())
    return Result(columns=cursor.columns, rows=rows, warnings=cursor.take_warnings())


async def _close(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> Result:
    """Execute CLOSE for one cursor or for all of them."""
    plan = compiled.plan
    assert isinstance(plan, ClosePlan)
    if plan.name is None:
        await session.close_cursors()
    else:
        cursor = session.cursors.pop(plan.name, None)
        if cursor is None:
            raise CursorUnknown(f"No cursor named `{plan.name}` available")
        await cursor.aclose()
    return Result(rowcount=1)


async def _deallocate_plan(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> Result:
    """Execute DEALLOCATE or DISCARD."""
    plan = compiled.plan
    assert isinstance(plan, DeallocatePlan)
    if plan.only == "temporary":
        await _drop_temporary_schemas(session)
        return Result(rowcount=0)
    if plan.only == "sequences":
        session.sequence_values.clear()
        return Result(rowcount=0)
    is_known = session.deallocate(plan.name) or plan.name in (None, *session.prepared)
    if not is_known and session.settings.has_postgres_profile:
        raise InvalidStatementName(f'prepared statement "{plan.name}" does not exist')
    session.prepared = {name: known for name, known in session.prepared.items() if plan.name not in (None, name)}
    session.prepared_memory.hold(
        limits.PREPARED_TEXT_COPIES * sum(len(prepared.text) for prepared in session.prepared.values())
    )
    if plan.discards_session:
        session.change_setting(SESSION_AUTHORIZATION, None)
        await unlock_all(session)
        await session.close_cursors()
        session.settings.reset(None)
        session.sequence_values.clear()
        await _drop_temporary_schemas(session)
    return Result(rowcount=0)


async def _drop_temporary_schemas(session: Session) -> None:
    """Drop the session's temporary relations. That takes no privileges, as they may belong to a role it has left."""
    keep_routines(session, {})
    relations = session.temporary_relations
    if relations is None or not relations.schemas:
        return
    command = DropSchema(names=tuple(relations.schemas), if_exists=True, cascade=True)
    await session.services.execution.cluster.submit(command)
    relations.record(command, session.services.cluster.state)
    session.settings.use_temporary_schemas(relations.keep_used_schemas(session.user))


async def _no_operation(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> Result:
    """Return the fixed row count and notice of a statement that has no effect."""
    plan = compiled.plan
    assert isinstance(plan, NoOperationPlan)
    return Result(rowcount=plan.rowcount, notices=(plan.notice,) if plan.notice else ())


def show_columns(plan: ShowPlan) -> tuple[OutputColumn, ...]:
    """Return the result columns of SHOW for one setting or of SHOW ALL."""
    if plan.name is not None:
        return (OutputColumn(0, plan.name.lower(), TEXT),)
    return tuple(OutputColumn(i, name, TEXT) for i, name in enumerate(("name", "setting", "description")))


SESSION_PLANS: Final[dict[type, Handler]] = {
    SetPlan: _set,
    ResetPlan: _reset,
    ShowPlan: _show,
    TransactionPlan: run_transaction_statement,
    PreparePlan: nested_statements.prepare,
    ExecutePlan: nested_statements.execute,
    RoutinePlan: run_routine,
    ScriptPlan: nested_statements.run_script,
    ConstraintPlan: nested_statements.add_constraint,
    UniquePlan: unique_constraints.add_unique,
    AddColumnsPlan: new_columns.add_columns,
    DeclarePlan: _declare,
    CopyStreamPlan: _reject_copy_stream,
    FetchPlan: _fetch,
    ClosePlan: _close,
    DeallocatePlan: _deallocate_plan,
    ExplainPlan: run_explain,
    NoOperationPlan: _no_operation,
    SessionCallsPlan: run_session_calls,
}
