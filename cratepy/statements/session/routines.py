"""Runs DO statements and temporary functions, one step after the other.

Each step is an ordinary statement of the session, with its privileges, its timeout and its entry in the audit log.
A block whose error is caught is rolled back as to a savepoint, and what stays is reported as after a ROLLBACK.

A change *stays* if it cannot be undone, as in a session without transactions. A ``TransactionBlock`` records such
changes, and ``describe_changes`` returns a sentence about them, or "". The status "I" means that no BEGIN is open.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, assert_never

import trio

from cratepy.errors import CrateError, RaisedException, SQLParseError, TooManyRequests, TypeMismatch, UnsupportedFeature
from cratepy.execution.bound_statement import bind_statement
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.results import Result
from cratepy.model.plan.plans import CompiledStatement, QueryPlan, RoutinePlan, ScriptPlan
from cratepy.model.plan.routines import (
    CAUGHT_MESSAGE,
    CAUGHT_STATE,
    DIAGNOSTICS,
    Block,
    DiagnosticsStep,
    IfStep,
    RaiseStep,
    Routine,
    SqlStep,
    Step,
)
from cratepy.model.settings.session_settings import POSTGRES, PROFILE, ROLLBACK_AFTER_WRITES
from cratepy.statements.session.postgres_states import find_handler_state
from cratepy.statements.session.transaction_block import TransactionBlock
from cratepy.types.cast_rules import can_cast
from cratepy.types.data_types import TEXT, DataType
from cratepy.types.postgres_output import output_text
from cratepy.types.zoned_casts import convert_in_zone

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session

#: The temporary functions of one session.
SESSION_ROUTINES_MAX: Final = 64
#: The classes of SQLSTATEs that a handler can catch: errors in the data or in the statement. WHEN OTHERS must not hide
#: a cancellation or a failure of the cluster. Under the profile postgres it also catches what is not supported, as
#: migrations expect of an optional extension, and warns of that.
_CATCHABLE: Final = ("21", "22", "23", "2B", "3F", "42")
#: A client would not take this SQLSTATE for an error, so RAISE EXCEPTION ignores it.
_SUCCESS: Final = "00000"


async def run_routine(session: Session, compiled: CompiledStatement, _parameters: Sequence[Any]) -> Result:
    """Run a DO statement, or create, call or drop a temporary function."""
    plan = compiled.plan
    assert isinstance(plan, RoutinePlan)
    # This creates the function of that name, or drops it if the plan has no routine.
    if plan.stored_as:
        if session.protocol == "http":
            raise UnsupportedFeature("A temporary function needs a client that speaks PostgreSQL's protocol")
        others = {name: routine for name, routine in session.routines.items() if name != plan.stored_as}
        keep_routines(session, others if plan.routine is None else others | {plan.stored_as: plan.routine})
        return Result(rowcount=1)
    assert plan.routine is not None
    call = _Call(session, plan.routine)
    session.transaction.expects_statements = True
    try:
        await call.run_steps((plan.routine.body,), None)
    except CrateError as error:
        # In a transaction block, the session itself adds this.
        if session.transaction_status != "I" or not (staying := call.changes.describe_changes()):
            raise
        explained = error.copy()
        explained.message = f"{error.message} ({staying})"
        raise explained from error
    notices, warnings = tuple(call.notices), tuple(call.warnings)
    if compiled.columns is None:
        return Result(rowcount=0, notices=notices, warnings=warnings)
    row = tuple(call.values[name][index] for name, index in plan.outputs)
    return Result(columns=compiled.columns, rows=[row], notices=notices, warnings=warnings)


def keep_routines(session: Session, routines: dict[str, Routine]) -> None:
    """Replace the session's temporary functions. Raise a CrateError if there is no room for them."""
    if len(routines) > SESSION_ROUTINES_MAX:
        raise TooManyRequests(f"A session has at most {SESSION_ROUTINES_MAX} functions in PL/pgSQL")
    size, memory = sum(routine.source_chars for routine in routines.values()), session.routine_memory
    if size > memory.size_bytes:
        memory.grow(size)
    memory.hold(size)
    session.routines = routines


class _Call:
    """One execution of a routine."""

    def __init__(self, session: Session, routine: Routine) -> None:
        self._session = session
        self._fields = {parameter.name: parameter.fields for parameter in routine.parameters}
        #: The values of each OUT parameter, one for each of its fields.
        self.values: dict[str, Sequence[Any]] = {name: [None] * len(fields) for name, fields in self._fields.items()}
        self.changes = TransactionBlock()
        self.notices: list[str] = []
        self.warnings: list[str] = []

    @property
    def _has_postgres_profile(self) -> bool:
        return self._session.settings.show(PROFILE) == POSTGRES

    async def run_steps(self, steps: Sequence[Step], caught: CrateError | None) -> None:
        """Run steps in order. ``caught`` is the error whose handler they belong to, if any."""
        for step in steps:
            await trio.lowlevel.checkpoint()
            match step:
                case SqlStep():
                    await self._run_text(step.text, step.into)
                case RaiseStep():
                    await self._raise(step, caught)
                case DiagnosticsStep():
                    if caught is None:
                        raise SQLParseError("GET STACKED DIAGNOSTICS cannot be used outside an exception handler")
                    sqlstate = find_handler_state(caught, has_postgres_profile=self._has_postgres_profile)
                    items = sqlstate, caught.message, caught.detail or ""
                    self._assign(step.into, [items[DIAGNOSTICS.index(step.item)]], [TEXT])
                case IfStep():
                    await self.run_steps(await self._choose_branch(step), caught)
                case Block():
                    await self._run_block(step, caught)
                case _:
                    assert_never(step)

    async def _raise(self, step: RaiseStep, caught: CrateError | None) -> None:
        """Raise the error of a RAISE, or keep its message for the client. DEBUG and LOG are not sent to clients."""
        if step.level == "again":
            raise caught or SQLParseError("RAISE without parameters cannot be used outside an exception handler")
        variables: dict[str, str] = {}
        if caught is not None:
            caught_state = find_handler_state(caught, has_postgres_profile=self._has_postgres_profile)
            variables = {CAUGHT_STATE: caught_state, CAUGHT_MESSAGE: caught.message}
        elif step.sqlstate == CAUGHT_STATE:
            raise SQLParseError("SQLSTATE cannot be used outside an exception handler")
        # The pieces are the message, cut at each %. The values of the arguments go between them.
        message = step.pieces[0]
        for argument, piece in zip(step.arguments, step.pieces[1:], strict=True):
            name = argument.lower()
            message += variables[name] if name in variables else await self._format_argument(argument)
            message += piece
        if step.level == "exception":
            error = RaisedException(message, detail=step.detail or None)
            if step.sqlstate not in ("", _SUCCESS):
                error.sqlstate = variables.get(step.sqlstate, step.sqlstate)
            raise error
        if step.level == "warning":
            self.warnings.append(message)
        elif step.level in ("info", "notice"):
            self.notices.append(message)

    async def _format_argument(self, argument: str) -> str:
        # The line break keeps a trailing -- comment in the argument from hiding the parenthesis.
        rows, (kind,) = await self._run_text(f"SELECT (SELECT {argument}\n)")  # It has exactly one row.
        value = rows[0][0]
        return "<NULL>" if value is None else output_text(value, kind, self._session.settings.zone)

    async def _choose_branch(self, step: IfStep) -> Sequence[Step]:
        for condition, steps in step.branches:
            rows, _ = await self._run_text(f"SELECT 1 WHERE {condition}")
            if rows:
                return steps
        return step.otherwise

    async def _run_block(self, block: Block, caught: CrateError | None) -> None:
        transaction = self._session.transaction
        changes = self._session.transaction_block if transaction.is_enabled else self.changes
        since, savepoint = changes.change_count, transaction.make_savepoint()
        try:
            await self.run_steps(block.steps, caught)
        except CrateError as error:
            sqlstate = find_handler_state(error, has_postgres_profile=self._has_postgres_profile)
            handler = next((known for known in block.handlers if sqlstate.startswith(known.prefixes)), None)
            is_refused = isinstance(error, UnsupportedFeature) and self._has_postgres_profile
            is_catchable = isinstance(error, RaisedException) or error.sqlstate.startswith(_CATCHABLE)
            if handler is None or not (is_refused or is_catchable):
                raise
            if is_refused:
                self.warnings.append(f"A handler has caught a statement that is not supported: {error.message}")
            # ``left`` has the statements of DDL that could not be undone.
            left = await transaction.undo(savepoint)
            if staying := changes.describe_changes(since, left):
                if self._session.settings.show(ROLLBACK_AFTER_WRITES) == "error":
                    raise
                self.warnings.append(f"An error was caught, but {staying}")
            self._session.audit_refusal(self._session.last_statement, error)
            await self.run_steps(handler.steps, error)

    async def _run_text(self, text: str, into: str = "") -> tuple[Sequence[Sequence[Any]], list[DataType]]:
        """Run a statement, and return its rows and their types. The first row goes to the parameter ``into``."""
        session, cluster = self._session, self._session.services.cluster
        compiled = await session.compile(text)
        if isinstance(compiled.plan, RoutinePlan):
            raise UnsupportedFeature("A function in PL/pgSQL cannot be used within PL/pgSQL")
        try:
            # A session over HTTP would not see the writes of the earlier steps by itself.
            result = await session.execute(compiled, is_refreshed=self.changes.change_count > 0)
            rows = await collect_rows(result)
        except CrateError as error:
            if not session.transaction.is_enabled:
                self.changes.record_change(compiled, error, cluster.state)
            raise
        is_change = bind_statement(compiled.plan).is_change or isinstance(compiled.plan, ScriptPlan)
        if is_change and not session.transaction.is_enabled:
            self.changes.record_change(compiled, len(rows) or result.rowcount, cluster.state)
        self.notices += result.notices
        self.warnings += result.warnings
        types = [column.type for column in compiled.columns or ()]
        if into:
            if len(rows) > 1 and not isinstance(compiled.plan, QueryPlan):
                raise SQLParseError(f'The statement has returned more than one row for "{into}"')
            self._assign(into, rows[0] if rows else [None] * len(types), types)
        return rows, types

    def _assign(self, name: str, row: Sequence[Any], types: Sequence[DataType]) -> None:
        wanted = [field.type for field in self._fields[name]]
        pairs = list(zip(types, wanted, strict=False))
        if len(types) != len(wanted) or not all(can_cast(*pair, explicit=True) for pair in pairs):
            raise TypeMismatch(f'Cannot assign ({", ".join(kind.name for kind in types)}) to "{name}"')
        self.values[name] = [
            convert_in_zone(value, *pair, self._session.settings.zone, is_implicit=True)
            for value, pair in zip(row, pairs, strict=True)
        ]
