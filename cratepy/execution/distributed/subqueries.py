"""Runs the subplans that precede a query: materialized WITH queries and uncorrelated subqueries."""

from __future__ import annotations

from typing import Any

import msgspec

from cratepy.errors import CardinalityViolation, CrateError, JobKilled
from cratepy.execution.batches import reserve_for_rows
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.execution.results import Result, RunQuery
from cratepy.execution.scan.materialized_rows import MaterializedRows
from cratepy.model.plan.plans import DEMAND, QueryPlan, StatementContext, SubPlan
from cratepy.types.arrow import from_arrow


async def materialize(result: Result, buffer: BatchBuffer) -> MaterializedRows:
    """Read a result to its end and keep its rows, in a file if they do not fit in memory. Closes both arguments."""
    assert result.columns is not None
    try:
        while (batch := await result.receive()) is not None:
            await buffer.add(batch)
        return MaterializedRows(await buffer.as_input(result.columns))
    finally:
        buffer.close()
        await result.aclose()


async def evaluate_subqueries(plan: QueryPlan, context: StatementContext, run_query: RunQuery) -> StatementContext:
    """Run the plan's uncorrelated subqueries in order, and return a context with their values.

    A subquery that fails is NULL if its guard shows that no row needs it. Otherwise its error is raised, which is
    CardinalityViolation if a scalar subquery returns several rows.
    """
    subplans = [subplan for subplan in plan.subplans if not subplan.is_materialized]
    if not subplans:
        return context
    slots = 1 + max(max(subplan.slot for subplan in subplans), len(context.subquery_values) - 1)
    values: list[Any] = list(context.subquery_values) + [None] * (slots - len(context.subquery_values))

    async def evaluate(subplan: SubPlan) -> Any:
        # A later subquery may use the value of an earlier one.
        known = msgspec.structs.replace(context, subquery_values=tuple(values))
        result = await run_query(subplan.plan, known)
        try:
            return await _subquery_value(subplan, result)
        finally:
            await result.aclose()

    async def is_needed(slot: int) -> bool:
        for demand in reversed(subplans):  # The guard of an enclosing subquery comes first.
            if demand.kind == DEMAND and demand.first_slot <= slot < demand.slot and not await evaluate(demand):
                return False
        return True

    for subplan in subplans:
        try:
            values[subplan.slot] = None if subplan.kind == DEMAND else await evaluate(subplan)
        except JobKilled:
            raise
        except CrateError:
            if await is_needed(subplan.slot):
                raise
    return msgspec.structs.replace(context, subquery_values=tuple(values))


async def _subquery_value(subplan: SubPlan, result: Result) -> Any:
    """Reduce a subquery's result to its value: a boolean for EXISTS, one value for a scalar subquery, or a list for
    ANY, ALL and ARRAY.

    Raise CardinalityViolation if a scalar subquery returns several rows.
    """
    assert result.columns is not None
    values: list[Any] = []
    size = 0
    while (batch := await result.receive()) is not None:
        if subplan.kind in ("exists", DEMAND):
            return True
        size += reserve_for_rows("the result of a subquery", batch, kept_bytes=size)
        values.extend(from_arrow(batch.column(0), result.columns[0].type))
        if subplan.kind == "scalar" and len(values) > 1:
            raise CardinalityViolation("Subquery returned more than 1 row when it shouldn't.")
    match subplan.kind:
        case kind if kind in ("exists", DEMAND):
            return False
        case "scalar":
            return values[0] if values else None
        case "any" | "all" | "array":
            return values
        case _:
            raise AssertionError(f"unknown kind of subquery: {subplan.kind}")
