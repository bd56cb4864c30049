"""Runs the subplans that precede a query: materialized WITH queries and uncorrelated subqueries."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec

from cratepy.errors import CardinalityViolation, CrateError, JobKilled, NodeUnavailable, ShardFailed, ShardUnavailable
from cratepy.execution.batches import reserve_for_rows
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.execution.results import Result, RunQuery
from cratepy.execution.scan.materialized_rows import MaterializedRows
from cratepy.model.plan.plans import GUARD, SHARED, UNSHARED, QueryPlan, StatementContext, SubPlan
from cratepy.model.plan.relations import MaterializedScan
from cratepy.model.plan.walk import operators
from cratepy.types.arrow import from_arrow

#: The errors that a query would have without shared sums too.
NOT_CAUSED_BY_SHARING: Final = (JobKilled, NodeUnavailable, ShardFailed, ShardUnavailable)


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


async def evaluate_subqueries(
    plan: QueryPlan,
    context: StatementContext,
    run_query: RunQuery,
    keep_rows: Callable[[SubPlan, StatementContext], Awaitable[None]],
) -> StatementContext:
    """Pass the plan's materialized relations to ``keep_rows``, run its uncorrelated subqueries in order, and return a
    context with their values.

    A subquery that fails is NULL if its guard shows that no row needs it. Otherwise its error is raised, which is
    CardinalityViolation if a scalar subquery returns several rows. The error of shared sums is that of their readers.
    """
    subplans = [subplan for subplan in plan.subplans if not subplan.is_materialized and subplan.kind != UNSHARED]
    slots = 1 + max((subplan.slot for subplan in subplans), default=-1)
    values: list[Any] = list(context.subquery_values) + [None] * (slots - len(context.subquery_values))
    waiting = {subplan.slot: subplan for subplan in subplans if subplan.kind != GUARD}
    failures: dict[int, CrateError] = {}

    def prepare(reader: QueryPlan) -> StatementContext:
        """Return a context with the values so far, or raise the error of the rows that ``reader`` would scan."""
        for step in (step for phase in reader.phases for step in operators(phase.relation)) if failures else ():
            if isinstance(step, MaterializedScan) and step.number in failures:
                raise failures[step.number]
        return msgspec.structs.replace(context, subquery_values=tuple(values))

    async def evaluate(subplan: SubPlan) -> Any:
        result = await run_query(subplan.plan, prepare(subplan.plan))
        try:
            return await _subquery_value(subplan, result)
        finally:
            await result.aclose()

    async def is_needed(slot: int) -> bool:
        for guard in reversed(subplans):  # The guard of an enclosing subquery comes first.
            if guard.kind == GUARD and guard.first_slot <= slot < guard.slot and not await evaluate(guard):
                return False
        return True

    for subplan in plan.subplans:
        if not subplan.is_materialized or subplan.is_cut_out:
            continue
        try:
            for slot in subplan.needed_slots:
                if slot in waiting:
                    values[slot] = await evaluate(waiting[slot])
                    del waiting[slot]
            for inner in subplan.plan.subplans:
                prepare(inner.plan)
            await keep_rows(subplan, prepare(subplan.plan))
        except NOT_CAUSED_BY_SHARING:
            raise
        except CrateError as error:
            if subplan.kind != SHARED:
                raise
            failures[subplan.slot] = error
    for subplan in waiting.values():
        try:
            values[subplan.slot] = await evaluate(subplan)
        except JobKilled:
            raise
        except CrateError:
            if await is_needed(subplan.slot):
                raise
    return prepare(plan)


async def _subquery_value(subplan: SubPlan, result: Result) -> Any:
    """Reduce a subquery's result to its value: a boolean for EXISTS, one value for a scalar subquery, or a list for
    ANY, ALL and ARRAY.

    Raise CardinalityViolation if a scalar subquery returns several rows.
    """
    assert result.columns is not None
    values: list[Any] = []
    size = 0
    while (batch := await result.receive()) is not None:
        if subplan.kind in ("exists", GUARD):
            return True
        size += reserve_for_rows("the result of a subquery", batch, kept_bytes=size)
        values.extend(from_arrow(batch.column(0), result.columns[0].type))
        if subplan.kind == "scalar" and len(values) > 1:
            raise CardinalityViolation("Subquery returned more than 1 row when it shouldn't.")
    match subplan.kind:
        case kind if kind in ("exists", GUARD):
            return False
        case "scalar":
            return values[0] if values else None
        case "any" | "all" | "array":
            return values
        case _:
            raise AssertionError(f"unknown kind of subquery: {subplan.kind}")
