"""Implements the statements that a session executes by running other statements: PREPARE and EXECUTE, ``DROP TABLE a,
b``, and adding a constraint to existing rows.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import (
    CheckViolation,
    CrateError,
    DuplicateStatement,
    InvalidStatementName,
    NotNullViolation,
    SQLParseError,
    TooManyRequests,
    TypeMismatch,
    VersionConflict,
)
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.results import Result
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.exact_values import raw_value
from cratepy.model.catalog.names import quoted_name
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import (
    CommandPlan,
    CompiledStatement,
    ConstraintPlan,
    ExecutePlan,
    PreparePlan,
    ScriptPlan,
)
from cratepy.sql.analyze.expression.coercion import to_exact_numeric
from cratepy.types.cast_rules import can_cast
from cratepy.types.data_types import TEXT, TypeKind
from cratepy.types.zoned_casts import convert_in_zone

if TYPE_CHECKING:
    from cratepy.server.session.session import Session


async def run_text(session: Session, text: str) -> Result:
    """Compile and execute one SQL statement in the session."""
    return await session.execute(await session.compile(text))


async def prepare(session: Session, compiled: CompiledStatement, _parameters: Sequence[Any]) -> Result:
    """Run SQL PREPARE: compile the statement to check it, and store it in the session under its name."""
    plan = compiled.plan
    assert isinstance(plan, PreparePlan)
    if plan.name in session.prepared:
        raise DuplicateStatement(f'prepared statement "{plan.name}" already exists')
    if len(session.prepared) >= limits.PG_STATEMENTS_MAX:
        raise TooManyRequests(f"A session has at most {limits.PG_STATEMENTS_MAX} prepared statements")
    checked = await session.compile(plan.text, plan.types)
    session.prepared[plan.name] = replace(plan, types=checked.parameter_types, declared_count=len(plan.types))
    return Result()


async def _compile_prepared(session: Session, plan: ExecutePlan) -> CompiledStatement:
    """Compile the prepared statement that an EXECUTE names, after checking that it exists and the argument count
    matches.
    """
    known = session.prepared.get(plan.name)
    if known is None:
        raise InvalidStatementName(f'prepared statement "{plan.name}" does not exist')
    if len(known.types) != len(plan.arguments):
        raise SQLParseError(
            f'prepared statement "{plan.name}" takes {len(known.types)} parameters, not {len(plan.arguments)}'
        )
    return await session.compile(known.text, known.types)


async def describe_execute(session: Session, compiled: CompiledStatement) -> CompiledStatement:
    """Return the compiled EXECUTE with the columns and command tag of its prepared statement, which only the session
    knows.
    """
    assert isinstance(compiled.plan, ExecutePlan)
    inner = await _compile_prepared(session, compiled.plan)
    return replace(compiled, columns=inner.columns, tag=inner.tag, is_cacheable=False)


async def execute(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> Result:
    """Run SQL EXECUTE: evaluate and cast the arguments, and run the prepared statement with them."""
    plan = compiled.plan
    assert isinstance(plan, ExecutePlan)
    inner, context = await _compile_prepared(session, plan), session.make_context(compiled, parameters)
    values = []
    for number, (given, wanted) in enumerate(zip(plan.arguments, inner.parameter_types, strict=True), 1):
        if number - 1 in inner.raw_parameters and number > session.prepared[plan.name].declared_count:
            values.append(raw_value(evaluate_expression(given, NO_COLUMNS, context), given.type))
            continue
        if not can_cast(given.type, wanted, explicit=given.type == TEXT):
            raise TypeMismatch(f"parameter ${number} of type {given.type.name} cannot be cast to {wanted.name}")
        exact = to_exact_numeric(given) if isinstance(given, Literal) and wanted.kind == TypeKind.NUMERIC else given
        value = evaluate_expression(exact, NO_COLUMNS, context)
        values.append(convert_in_zone(value, exact.type, wanted, session.settings.zone, is_implicit=True))
    return await session.execute(inner, values)


async def run_script(session: Session, compiled: CompiledStatement, _parameters: Sequence[Any]) -> Result:
    """Run the statements of a script plan in order, and stop at the first error.

    Independent statements are all compiled first.
    """
    plan = compiled.plan
    assert isinstance(plan, ScriptPlan)
    for text in plan.texts if plan.are_independent else ():
        await session.compile(text)
    notices: list[str] = []
    warnings: list[str] = []
    for done, text in enumerate(plan.texts):
        try:
            result = await run_text(session, text)
            notices += result.notices
            warnings += result.warnings
        except CrateError as error:
            if not done:
                raise
            raise type(error)(f"{error.message} ({done} of {len(plan.texts)} steps were done)") from error
    return Result(rowcount=0, notices=tuple(notices), warnings=tuple(warnings))


async def add_constraint(session: Session, compiled: CompiledStatement, _parameters: Sequence[Any]) -> Result:
    """Add a constraint to a table if all existing rows satisfy it, and raise a violation error otherwise.

    The rows are checked before, and again once every statement that began without the constraint has ended. If the
    second check fails or is cancelled, the constraint is removed again.
    """
    plan = compiled.plan
    assert isinstance(plan, ConstraintPlan)
    table = quoted_name(plan.table.schema, plan.table.name)

    async def is_violated() -> bool:
        await run_text(session, f"REFRESH TABLE {table}")
        return bool(
            await collect_rows(await run_text(session, f"SELECT 1 FROM {table} WHERE NOT ({plan.condition}\n) LIMIT 1"))
        )

    async def add() -> Result | None:
        # Writers may have added columns during the check.
        current = await session.compile(compiled.text)
        if not isinstance(current.plan, ConstraintPlan):
            return await session.execute(current)
        command, undo = current.plan.command, current.plan.undo
        step = CommandPlan(command=command, awaits_writes_to=command.definition.uuid)
        try:
            result = await session.execute(replace(compiled, plan=step, may_recompile=False))
            if await is_violated():
                return None
            undo = ""
            return result
        except VersionConflict:
            undo = ""  # If the table has such a constraint, another statement has added it.
            raise
        finally:
            if undo:
                with trio.move_on_after(limits.ALTER_UNDO_S, shield=True), contextlib.suppress(SQLParseError):
                    await run_text(session, f"ALTER TABLE {table} {undo}")

    async def add_after_other_changes() -> Result | None:
        for _ in range(limits.ROUTING_RETRIES_MAX):
            with contextlib.suppress(VersionConflict):
                return await add()
        return await add()

    if not await is_violated() and (result := await add_after_other_changes()) is not None:
        return result
    error = NotNullViolation if plan.is_not_null else CheckViolation
    raise error(f"Some rows of {plan.table} do not satisfy {plan.condition}")
