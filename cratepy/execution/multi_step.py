"""Runs multi-step writes: MERGE, and WITH queries that modify data.

The steps are not atomic. Rows written by one step remain if a later step fails.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec
import pyarrow as pa
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import CardinalityViolation, CircuitBreaking, CrateError, StaleRouting, VersionConflict
from cratepy.execution.later_queries import find_source_query
from cratepy.execution.results import Result
from cratepy.execution.rows.executor import rows_of_batch
from cratepy.execution.writes.followed_rows import FollowedRows
from cratepy.execution.writes.progress import forbid_retry, mention_written
from cratepy.execution.writes.routing.reserving import LostRounds, RowReserver
from cratepy.model.plan.plans import (
    DeletePlan,
    InsertPlan,
    MultiStepPlan,
    Plan,
    QueryPlan,
    StatementContext,
    UpdatePlan,
)
from cratepy.model.plan.relations import OutputColumn
from cratepy.runtime.tasks import run_in_thread
from cratepy.types.data_types import DataType, Field, TypeKind, array_of

#: What a statement keeps in memory between two of its steps: the rows that a MERGE changes, the RETURNING of a WITH.
STEP_ROWS_MAX: Final = 100_000
#: Of the bytes, 2 MiB are for the versions of a MERGE's rows.
STEP_BYTES_MAX: Final = 18 * limits.MIB

RunStep = Callable[[Plan, StatementContext], Awaitable[Result]]
#: Runs a query now, and keeps its rows for the step that is going to ask for them.
RunEarly = Callable[[QueryPlan, StatementContext], Awaitable[None]]
FollowRows = Callable[[str, StatementContext], FollowedRows | None]
_Rows = list[tuple[Any, ...]]


async def run_multi_step(
    plan: MultiStepPlan,
    context: StatementContext,
    run: RunStep,
    run_early: RunEarly,
    reserver: RowReserver,
    follow: FollowRows,
) -> Result:
    """Run the steps in order, passing the rows of each step to later steps as an extra parameter.

    Return the result of the last step or, for a MERGE, the number of changed rows. If a step fails, earlier changes are
    not undone, and the error says how many rows they affected. Raise CardinalityViolation if a MERGE would affect a row
    twice.
    """
    count = plan.first_parameter
    context = replace(context, parameters=context.parameters[:count], parameter_types=context.parameter_types[:count])
    steps = _Steps(run)
    try:
        for step in plan.steps[: plan.merge]:
            await _check_returning_size(step, context, run)
            result, rows = await steps.run(step, context)
            context = _with_rows(context, rows, result.columns or ())
        if plan.merge is not None:
            changed_before = steps.changed
            last = plan.steps[-1]  # It is the join if every branch does nothing.
            table_uuid = "" if isinstance(last, QueryPlan) else last.table_uuid
            with reserver.count_lost_rounds(table_uuid) as lost:
                await _run_merge(plan, context, steps, run_early, lost, follow(table_uuid, context))
            return Result(rowcount=steps.changed - changed_before, warnings=steps.warnings)
    except (CrateError, StaleRouting) as error:
        if not steps.changed:
            raise
        forbid_retry(error, written=steps.changed)
        assert isinstance(error, CrateError)
        raise mention_written(error, f"earlier steps of the statement have changed {steps.changed} rows") from error
    if result.columns is None:
        return Result(rowcount=result.rowcount, warnings=steps.warnings)
    return Result(columns=result.columns, rows=rows, warnings=steps.warnings)


class _Steps:
    """Runs the steps of one statement, and adds up their changed rows and their warnings."""

    def __init__(self, run: RunStep) -> None:
        self._run = run
        self.changed = 0
        self.warnings: tuple[str, ...] = ()

    async def run(self, step: Plan, context: StatementContext) -> tuple[Result, _Rows]:
        result = await self._run(step, context)
        self.changed += 0 if isinstance(step, QueryPlan) else abs(result.rowcount)
        rows = await collect_rows(result)
        self.warnings += result.warnings
        return result, rows


async def _run_merge(
    plan: MultiStepPlan,
    context: StatementContext,
    steps: _Steps,
    run_early: RunEarly,
    lost: LostRounds,
    followed: FollowedRows | None,
) -> None:
    """Join a MERGE's source to its target and run its branches, again for the rows that other writers have changed."""
    match, *branches = plan.steps[plan.merge :]
    assert isinstance(match, QueryPlan)
    _, rows = await steps.run(match, context)
    ids = [row[0] for row in rows if row[0] is not None]
    if len(set(ids)) < len(ids):
        raise CardinalityViolation("MERGE command cannot affect row a second time")
    numbers = {row[1] for row in rows}
    for number, query in enumerate(map(find_source_query, branches)):
        # A changed row may take this branch later, so its subqueries get their values before anything is written.
        if ids and number not in numbers and query is not None and query.subplans:
            await steps.run(query, _with_rows(context, [], match.columns))
    for _ in range(limits.WRITE_CONFLICT_ROUNDS_MAX):
        given = _with_rows(context, rows, match.columns)
        taken = [branches[number] for number in sorted({row[1] for row in rows})]
        for query in filter(None, map(find_source_query, taken[1:])):
            await run_early(query, given)  # Its subqueries must not see what the branches before it write.
        done: set[str | None] = {None}
        for branch in taken:
            _, written = await steps.run(branch, given)
            done.update(row_id for (row_id,) in written)
        if not (rows := [row for row in rows if row[0] not in done]):
            return
        if plan.rematch is None:
            break
        if followed is not None:
            await followed.check_unmoved([row[0] for row in rows])  # The next round would take them for deleted.
        await lost.record([row[0] for row in rows])
        _, rows = await steps.run(plan.rematch, _with_rows(context, rows, match.columns))
    if rows:
        raise VersionConflict(f"Other writers have changed {len(rows)} rows before the MERGE could write them")


def _with_rows(context: StatementContext, rows: _Rows, columns: tuple[OutputColumn, ...]) -> StatementContext:
    """Return the context with the rows of a step as a further parameter."""
    record = DataType(TypeKind.RECORD, fields=tuple(Field(column.name, column.type) for column in columns))
    types = (*context.parameter_types, array_of(record))
    return replace(context, parameters=(*context.parameters, rows), parameter_types=types)


async def _check_returning_size(step: Plan, context: StatementContext, run: RunStep) -> None:
    """Raise CircuitBreaking if a step with RETURNING would return too many rows, before it changes any.

    This runs the query that finds the step's rows and discards the result.
    """
    if isinstance(step, InsertPlan | UpdatePlan | DeletePlan) and step.returning:
        query = find_source_query(step)
        if query is not None:
            await collect_rows(await run(query, context))


async def collect_rows(result: Result) -> list[tuple[Any, ...]]:
    """Read a whole result into a list of rows of SQL values.

    Raises CircuitBreaking if it exceeds the limits for one step.
    """
    if result.rows is not None or result.columns is None:
        return result.rows or []
    rows: list[tuple[Any, ...]] = []
    size = 0
    try:
        while (batch := await result.receive()) is not None:
            part, part_size = await run_in_thread(_decode_batch, batch, result.columns)
            rows += part
            size += part_size
            if len(rows) > STEP_ROWS_MAX or size > STEP_BYTES_MAX:
                raise CircuitBreaking(
                    f"A step of this statement has more than {STEP_ROWS_MAX} rows or "
                    f"{STEP_BYTES_MAX // 2**20} MiB to keep in memory; run it for fewer rows at a time"
                )
    finally:
        await result.aclose()
    return rows


def _decode_batch(batch: pa.RecordBatch, columns: tuple[OutputColumn, ...]) -> tuple[list[tuple[Any, ...]], int]:
    """Convert a batch to rows of SQL values, and return them with their size as JSON."""
    rows = list(rows_of_batch(batch, columns))
    return rows, len(msgspec.json.encode(rows))
