"""Implements the statements that a session executes by running other statements: PREPARE and EXECUTE, ``DROP TABLE a,
b``, and adding a constraint to existing rows.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import (
    CheckViolation,
    CrateError,
    DuplicateStatement,
    ForeignKeyViolation,
    InvalidStatementName,
    MissingPrivilege,
    NotNullViolation,
    RelationUnknown,
    SQLParseError,
    TooManyRequests,
    TypeMismatch,
    VersionConflict,
)
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.results import Result
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.exact_values import raw_value
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.dump_hints import ENFORCED_HINT
from cratepy.model.catalog.foreign_keys import find_foreign_key
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import ForeignKey, TableDefinition
from cratepy.model.cluster.commands import ChangeTable
from cratepy.model.cluster.partitions import check_all_blocks
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import (
    CommandPlan,
    CompiledStatement,
    ConstraintPlan,
    ExecutePlan,
    PreparePlan,
    ScriptPlan,
    StatementContext,
)
from cratepy.sql.analyze.expression.coercion import to_exact_numeric
from cratepy.statements.session.orphans import check_no_orphans
from cratepy.types.cast_rules import can_cast
from cratepy.types.data_types import TEXT, TypeKind, innermost
from cratepy.types.digit_times import spell_digit_times
from cratepy.types.zoned_casts import convert_in_zone

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session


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
    session.prepared_memory.grow(session.prepared_memory.size_bytes + limits.PREPARED_TEXT_COPIES * len(plan.text))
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
    convert = partial(_convert_arguments, session, plan, inner, context)
    return await session.execute(inner, await session.convert_parameters(compiled.text, convert))


def _convert_arguments(
    session: Session, plan: ExecutePlan, inner: CompiledStatement, context: StatementContext
) -> list[Any]:
    """Evaluate the arguments of EXECUTE, and cast them to the types of the prepared statement's parameters."""
    values = []
    for number, (given, wanted) in enumerate(zip(plan.arguments, inner.parameter_types, strict=True), 1):
        if number - 1 in inner.raw_parameters and number > session.prepared[plan.name].declared_count:
            values.append(raw_value(evaluate_expression(given, NO_COLUMNS, context), given.type))
            continue
        if not can_cast(given.type, wanted, explicit=given.type == TEXT):
            raise TypeMismatch(f"parameter ${number} of type {given.type.name} cannot be cast to {wanted.name}")
        exact = to_exact_numeric(given) if isinstance(given, Literal) and wanted.kind == TypeKind.NUMERIC else given
        value = evaluate_expression(exact, NO_COLUMNS, context)
        if session.settings.is_postgres and innermost(exact.type) == TEXT:
            value = spell_digit_times(value, wanted)
        values.append(convert_in_zone(value, exact.type, wanted, session.settings.zone, is_implicit=True))
    return values


async def run_script(session: Session, compiled: CompiledStatement, _parameters: Sequence[Any]) -> Result:
    """Run the statements of a script plan in order, and stop at the first error.

    Independent statements are all compiled first.
    """
    plan = compiled.plan
    assert isinstance(plan, ScriptPlan)
    for text in plan.texts if plan.are_independent else ():
        await session.compile(text)
    session.transaction.expects_statements = True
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
            if plan.undo and await _try_to_undo(session, plan.undo):
                raise
            if session.transaction.is_enabled:  # The session names the steps that stay.
                raise
            raise error.with_message(f"{error.message} ({done} of {len(plan.texts)} steps were done)") from error
    return Result(rowcount=0, notices=tuple(notices), warnings=tuple(warnings))


async def _try_to_undo(session: Session, text: str) -> bool:
    try:
        await run_text(session, text)
    except CrateError:
        return False
    return True


async def add_constraint(session: Session, compiled: CompiledStatement, _parameters: Sequence[Any]) -> Result:
    """Add a constraint to a table if all existing rows satisfy it, and raise a violation error otherwise.

    The rows are checked before, and again once every statement that began without the constraint has ended. Unless the
    second check succeeds, the constraint is removed again.
    """
    assert isinstance(compiled.plan, ConstraintPlan)
    try:
        await _check_rows(session, compiled.plan)
    except ForeignKeyViolation as error:
        if not compiled.text.rstrip().endswith(ENFORCED_HINT):
            raise
        # Our own dump has read each table at another moment. The restored key should at least protect new rows.
        result = await run_text(session, compiled.text.rstrip().removesuffix(ENFORCED_HINT) + " ENFORCED NOT VALID")
        result.notices += (WarningText(f"The foreign key is NOT VALID: {error.message}"),)
        return result
    for _ in range(limits.ROUTING_RETRIES_MAX):
        with contextlib.suppress(VersionConflict):
            return await _add_and_check(session, compiled)
    return await _add_and_check(session, compiled)


async def _add_and_check(session: Session, compiled: CompiledStatement) -> Result:
    """Add a constraint and check the rows. Raise VersionConflict if another statement has changed the table."""
    current = await session.compile(compiled.text)  # Writers may have added columns during the first check.
    plan, verifications = current.plan, session.services.execution.verifications
    if not isinstance(plan, ConstraintPlan):
        return await session.execute(current)
    table, verification = plan.command.definition, None
    async with contextlib.AsyncExitStack() as stack:
        if not verifications.is_supported:
            await stack.enter_async_context(_undo_on_failure(session, plan))
        elif not _is_verified(plan):
            verification = await stack.enter_async_context(
                verifications.verify(table.oid, plan.constraint, former_state=plan.former_state)
            )
            table = replace(table, unverified=(*table.unverified, verification))
        step = CommandPlan(command=ChangeTable(definition=table), awaits_writes_to=table.uuid)
        result = await session.execute(replace(compiled, plan=step, may_recompile=False))
        if verification is not None:
            verifications.note_published(verification)
        if not plan.condition and (held := session.transaction.current) is not None and table.uuid in held.tables:
            check = session.services.execution.foreign_keys.check_earlier_rows
            await session.check_keys(compiled.text, partial(check, table_uuid=table.uuid, name=str(plan.constraint)))
        await _check_rows(session, plan)
    return result


def _is_verified(plan: ConstraintPlan) -> bool:
    """Return True if the table has the constraint already, and no other statement is still verifying it."""
    return not (plan.undo or plan.former_state) and all(
        verification.constraint != plan.constraint for verification in plan.command.definition.unverified
    )


async def _check_rows(session: Session, plan: ConstraintPlan) -> None:
    """Raise a violation error if a row does not satisfy the constraint, and a CrateError if some cannot be read."""
    name = quoted_name(plan.table.schema, plan.table.name)
    if (key := find_foreign_key(plan.command.definition, str(plan.constraint))) is not None and not plan.condition:
        await _check_parents(session, plan.command.definition, key)
        return

    def check_readable() -> None:
        # A query leaves out closed partitions.
        state = session.services.cluster.state
        if (table := state.table(plan.table)) is not None and not _is_verified(plan):
            check_all_blocks(state, table.definition, "READ")

    check_readable()
    await run_text(session, f"REFRESH TABLE {name}")
    check_readable()
    if await collect_rows(await run_text(session, f"SELECT 1 FROM {name} WHERE NOT ({plan.condition}\n) LIMIT 1")):
        error = NotNullViolation if isinstance(plan.constraint, int) else CheckViolation
        raise error(f"Some rows of {plan.table} do not satisfy {plan.condition}")
    check_readable()


async def _check_parents(session: Session, child: TableDefinition, key: ForeignKey) -> None:
    """Raise ForeignKeyViolation if a row lacks its parent. Its values need the privilege to read both tables."""
    state = session.services.cluster.state
    access = Access(state.roles, session.user)
    if not all(access.may("DQL", name.schema, name.name) for name in (child.name, key.target)):
        raise MissingPrivilege(f"Missing 'DQL' privilege for user '{session.user}' on a table of the foreign key")
    if (parent := state.table(key.target)) is None:
        raise RelationUnknown(f"Relation '{key.target}' unknown")
    await check_no_orphans(partial(_query_pinned, session), child, key, parent.definition)


async def _query_pinned(session: Session, text: str) -> Sequence[Sequence[Any]]:
    """Return the rows of a query that sees every earlier commit whole, even in a session without transactions."""
    if session.transaction.is_enabled:
        return await collect_rows(await run_text(session, text))
    with session.settings.with_transactions():
        compiled = await session.compile(text)
    execution, timeout_s = session.services.execution, session.settings.statement_timeout_s
    async with execution.foreign_keys.own_transaction(session.make_context(compiled, ())) as context:
        return await collect_rows(await execution.execute(compiled, context, timeout_s=timeout_s))


@contextlib.asynccontextmanager
async def _undo_on_failure(session: Session, plan: ConstraintPlan) -> AsyncIterator[None]:
    """Drop the constraint if the block fails. This stands in for a verification while some nodes are not upgraded."""
    try:
        yield
    except VersionConflict:
        raise  # If the table has such a constraint, another statement has added it.
    except BaseException:
        if plan.undo:
            with trio.move_on_after(limits.ALTER_UNDO_S, shield=True), contextlib.suppress(SQLParseError):
                await run_text(session, f"ALTER TABLE {quoted_name(plan.table.schema, plan.table.name)} {plan.undo}")
        raise
