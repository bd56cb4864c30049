"""Runs an ADD COLUMN whose defaults or constraints concern the rows that the table already has."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import (
    BadRequest,
    MissingPrivilege,
    ResizeFailed,
    UnsupportedFeature,
    VersionConflict,
    error_to_wire,
)
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.results import Result
from cratepy.execution.writes.rows.added_columns import (
    AddedValues,
    compute_added_values,
    null_values_error,
    violated_check_error,
)
from cratepy.model.catalog.names import quoted_name
from cratepy.model.plan.plans import AddColumnsPlan, CommandPlan, CompiledStatement
from cratepy.statements.session.nested_statements import run_text

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session

#: The largest encoded default that ADD COLUMN records for existing rows. Every write of the table carries it, and a
#: scan repeats it for a whole block. A larger one is stored in the rows by a rewrite.
MISSING_VALUE_BYTES_MAX: Final = 2 * limits.KIB


async def add_columns(session: Session, compiled: CompiledStatement, _parameters: Sequence[Any]) -> Result:
    """Add columns and give their defaults to the existing rows. Raise the error of a constraint that those violate."""
    for _ in range(limits.ROUTING_RETRIES_MAX):
        with contextlib.suppress(VersionConflict):
            return await _try_to_add(session, compiled)
        compiled = await session.compile(compiled.text, compiled.parameter_types, search_texts=compiled.search_texts)
        if not isinstance(compiled.plan, AddColumnsPlan):
            return await session.execute(compiled)
    raise VersionConflict("The table was changed by other statements again and again")


async def _try_to_add(session: Session, compiled: CompiledStatement) -> Result:
    """Add the columns. Raise VersionConflict, having done nothing, if the plan is outdated."""
    plan, compiled = compiled.plan, replace(compiled, may_recompile=False)
    assert isinstance(plan, AddColumnsPlan)
    if not plan.needs_rewrite:
        context = session.make_context(compiled, ())
        added = await trio.to_thread.run_sync(compute_added_values, plan, context, abandon_on_cancel=True)
        if all(len(value) <= MISSING_VALUE_BYTES_MAX for value in added.missing_values.values()):
            return await _add_in_place(session, compiled, plan, added)
    if plan.rewrite is None:
        raise UnsupportedFeature(f"So large a default takes a rewrite of {plan.table}. Open its partitions first")
    try:
        return await session.execute(replace(compiled, plan=plan.rewrite))
    except (BadRequest, ResizeFailed) as error:
        # There may be no room for new shards, which an empty table does not need.
        filled = {column.name: b"" for column in plan.rewrite.target.columns if column.missing_value == b""}
        required = tuple(column.name for column in plan.columns if not column.is_nullable)
        checks = tuple(check.name for check in plan.conversion.checks)
        added = AddedValues(missing_values=filled, error=error, null_columns=required, failed_checks=checks)
        return await _add_in_place(session, compiled, plan, added)


async def _add_in_place(
    session: Session, compiled: CompiledStatement, plan: AddColumnsPlan, added: AddedValues
) -> Result:
    """Add the columns without a rewrite. Raise ``added.error``, if there is one, unless the table is empty."""
    result = await session.execute(replace(compiled, plan=_plan_command(plan, added)))
    await _check_concurrent_rows(session, plan, added)
    return result


def _plan_command(plan: AddColumnsPlan, added: AddedValues) -> CommandPlan:
    """Return the plan that adds the columns with their missing values, and only to an empty table if one is invalid."""
    columns = tuple(
        replace(column, missing_value=added.missing_values.get(column.name)) for column in plan.command.columns
    )
    command = replace(plan.command, columns=columns)
    if added.error is None:
        return CommandPlan(command=command)
    return CommandPlan(command=command, awaits_writes_to=command.table_uuid, error_if_rows=error_to_wire(added.error))


async def _check_concurrent_rows(session: Session, plan: AddColumnsPlan, added: AddedValues) -> None:
    """Remove each new constraint that is violated by a row which arrived after the table was found empty, and raise.

    The columns stay, because other clients may have written to them. A user who may not read the table is not checked.
    """
    name, texts = (
        quoted_name(plan.table.schema, plan.table.name),
        {check.name: check.sql for check in plan.command.checks},
    )
    constraints = [
        *(
            (
                f"{column} IS NOT NULL",
                f"ALTER COLUMN {column} DROP NOT NULL",
                null_values_error(plan.table, null_column),
            )
            for null_column, column in zip(added.null_columns, map(quoted_name, added.null_columns), strict=True)
        ),
        *(
            (texts[check], f"DROP CONSTRAINT {quoted_name(check)}", violated_check_error(plan.table, check))
            for check in added.failed_checks
        ),
    ]
    errors = []
    with contextlib.suppress(MissingPrivilege):
        for condition, undo, error in constraints:
            await run_text(session, f"REFRESH TABLE {name}")
            if await collect_rows(await run_text(session, f"SELECT 1 FROM {name} WHERE NOT ({condition}\n) LIMIT 1")):
                await run_text(session, f"ALTER TABLE {name} {undo}")
                errors.append(error)
    if errors:
        raise type(errors[0])(
            f"{errors[0].message}. Rows were written during the statement, so the column was added without this "
            "constraint"
        )
