"""Runs multi-step writes: MERGE, and WITH queries that modify data.

The steps are not atomic. Rows written by one step remain if a later step fails.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy.errors import CardinalityViolation, CircuitBreaking, CrateError, ShardUnavailable, StaleRouting
from cratepy.execution.results import Result
from cratepy.execution.rows.executor import rows_of_batch
from cratepy.limits import MIB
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
STEP_BYTES_MAX: Final = 16 * MIB

RunStep = Callable[[Plan, StatementContext], Awaitable[Result]]


async def run_multi_step(plan: MultiStepPlan, context: StatementContext, run: RunStep) -> Result:
    """Run the steps in order, passing the rows of each step to later steps as an extra parameter.

    Return the result of the last step or, for a MERGE, the number of changed rows. If a step fails, earlier changes are
    not undone, and the error says how many rows they affected. Raise CardinalityViolation if a MERGE would affect a row
    twice.
    """
    values, types = context.parameters[: plan.first_parameter], context.parameter_types[: plan.first_parameter]
    counts: list[int] = []
    warnings: tuple[str, ...] = ()
    for index, step in enumerate(plan.steps):
        context = msgspec.structs.replace(context, parameters=values, parameter_types=types)
        try:
            await _check_returning_size(step, context, run)
            result = await run(step, context)
            counts.append(0 if isinstance(step, QueryPlan) else abs(result.rowcount))
            rows = await collect_rows(result)
            warnings += result.warnings
        except (CrateError, StaleRouting) as error:
            if not any(counts):
                raise
            # Do not re-raise StaleRouting: it would cause a retry of the whole statement.
            kind = type(error) if isinstance(error, CrateError) else ShardUnavailable
            raise kind(f"{error} (earlier steps of the statement have changed {sum(counts)} rows)") from error
        if index == plan.merge:
            ids = [row[0] for row in rows if row[0] is not None]
            if len(set(ids)) < len(ids):
                raise CardinalityViolation("MERGE command cannot affect row a second time")
        record = DataType(
            TypeKind.RECORD, fields=tuple(Field(column.name, column.type) for column in result.columns or ())
        )
        values, types = (*values, rows), (*types, array_of(record))
    if plan.merge is not None:
        return Result(rowcount=sum(counts[plan.merge :]), warnings=warnings)
    if result.columns is None:
        return Result(rowcount=result.rowcount, warnings=warnings)
    return Result(columns=result.columns, rows=rows, warnings=warnings)


async def _check_returning_size(step: Plan, context: StatementContext, run: RunStep) -> None:
    """Raise CircuitBreaking if a step with RETURNING would return too many rows, before it changes any.

    This runs the query that finds the step's rows and discards the result.
    """
    if isinstance(step, InsertPlan | UpdatePlan | DeletePlan) and step.returning:
        query = step.query if isinstance(step, InsertPlan) else step.find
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
