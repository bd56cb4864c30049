"""Executes the statements that replace the shards of a table: a change of their number, and a rewrite of the rows."""

from __future__ import annotations

import contextlib
import math

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, DuplicateKey, RequestTimeout, ResizeFailed, error_from_wire
from cratepy.execution.commands.duplicates import duplicate_error
from cratepy.execution.commands.statements import run_command
from cratepy.execution.results import UNKNOWN_ROWS, Result
from cratepy.execution.writes.rows.conversion import encode_conversion
from cratepy.model.catalog.schema import Rewrite, TableDefinition
from cratepy.model.cluster.commands import AdvanceResize, BeginResize, BeginRewrite
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.hidden_values import hide_values
from cratepy.model.plan.plans import ResizePlan, RewritePlan, StatementContext
from cratepy.runtime.clock import Clock
from cratepy.shards.primary.primary_routing import StateSource


async def run_resize(plan: ResizePlan, cluster: ClusterService, clock: Clock) -> Result:
    """Start changing a table's number of shards, and wait until that ends or the plan's timeout passes.

    The plan's settings are applied first. The resize continues if the statement is cancelled or the timeout passes; a
    timeout gives a warning, not an error. Raise ResizeFailed if the table was dropped or ends up with another number of
    shards, or the CrateError that the master rejects the request with.
    """
    warnings = () if plan.settings is None else (await run_command(plan.settings, cluster)).warnings
    await cluster.submit(
        BeginResize(
            table_uuid=plan.table_uuid,
            shards=plan.shards,
            mirror_uuid=clock.new_id(),
            started_ms=clock.wall_ms(),
        )
    )

    def has_ended(state: ClusterState) -> bool:
        table = state.current(plan.table_uuid)
        resize = None if table is None else table.definition.running_resize
        return resize is None or resize.shards != plan.shards

    try:
        timeout_s = math.inf if plan.timeout_ms is None else plan.timeout_ms / 1000
        table = (await cluster.wait_for(has_ended, timeout_s=timeout_s)).current(plan.table_uuid)
    except RequestTimeout:
        return Result(rowcount=0, warnings=(*warnings, "The rows are still being copied; sys.resizes shows how far"))
    if table is None:
        raise ResizeFailed("The table or partition was dropped while its number of shards was changed")
    definition = table.definition
    if definition.shards != plan.shards:
        why = (definition.resize and definition.resize.failure) or "another statement has asked for another number"
        raise ResizeFailed(f"'{definition.name}' keeps its {definition.shards} shards and all its rows: {why}")
    return Result(rowcount=0, warnings=warnings)


async def wait_for_shrinking(cluster: StateSource, table: TableDefinition) -> None:
    """Wait for the end of the resize, if any, that the master has begun for a new unique index of this definition."""

    def has_ended(state: ClusterState) -> bool:
        current = state.current(table.uuid)
        return current is None or current.definition.running_resize is None

    if any(verification.former_shards for verification in table.unverified):
        await cluster.wait_for(has_ended, timeout_s=math.inf)


def _with_key_as_detail(error: CrateError, table: TableDefinition) -> CrateError:
    """Return a mirror's error about a duplicate in PostgreSQL's form. The cluster state keeps only its message."""
    for index in table.unique_indexes if isinstance(error, DuplicateKey) else ():
        if key := error.message.partition(f'"{index.name}": Key ')[2]:
            return duplicate_error(index, key.removesuffix(" is duplicated"))
    return error


async def run_rewrite(plan: RewritePlan, context: StatementContext, cluster: ClusterService, clock: Clock) -> Result:
    """Rewrite a table's rows to another definition, and wait until the table has it.

    The rewrite is abandoned if the statement is cancelled, and goes on if this node dies. Raise the error of a row that
    does not fit, or ResizeFailed. The table is then unchanged.
    """
    rewrite = Rewrite(
        target=plan.target,
        conversion=encode_conversion(plan.conversion, context),
        used_columns=plan.used_columns,
        moves_rows=plan.moves_rows,
        changes_values=plan.changes_values,
        new_indexes=plan.new_indexes,
    )
    command = BeginRewrite(rewrite=rewrite, mirror_uuid=clock.new_id(), started_ms=clock.wall_ms())

    def has_ended(state: ClusterState) -> bool:
        mirror = state.tables.get(command.mirror_uuid)
        return mirror is None or not mirror.definition.is_hidden

    try:
        await run_command(command, cluster)
        state = await cluster.wait_for(has_ended, timeout_s=math.inf)
    except trio.Cancelled:
        with trio.move_on_after(limits.ALTER_UNDO_S, shield=True), contextlib.suppress(CrateError):
            await cluster.submit(AdvanceResize(mirror_uuid=command.mirror_uuid, step=0, failure="it was cancelled"))
        raise
    if state.current(command.mirror_uuid) or state.find_rewritten(command.mirror_uuid):
        return Result(rowcount=UNKNOWN_ROWS)
    table = state.current(plan.target.uuid)
    resize = None if table is None else table.definition.resize
    if resize is None or resize.mirror_uuid != command.mirror_uuid:
        raise ResizeFailed(f"'{plan.target.name}' was dropped or changed by another statement while it was rewritten")
    if resize.error is not None:
        error = _with_key_as_detail(error_from_wire(*resize.error), plan.target)
        raise hide_values(error, plan.target.name, state, context.user)
    raise ResizeFailed(f"'{plan.target.name}' keeps its definition and all its rows: {resize.failure}")
