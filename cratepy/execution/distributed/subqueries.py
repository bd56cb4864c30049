"""Runs the subplans that precede a query: materialized WITH queries and uncorrelated subqueries.

The value of each subquery goes into a numbered *slot* of the statement's context, where the query finds it::

    SELECT CASE WHEN x < 0 THEN (SELECT 1 / min(y) FROM u) END FROM t

This subquery runs first, even if no row of ``t`` needs it. If it fails, its *guard* looks for a row with ``x < 0``.
Only if there is one does the statement fail. Otherwise the slot stays NULL.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import aclosing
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
_KeepRows = Callable[[SubPlan, StatementContext], Awaitable[None]]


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
    plan: QueryPlan, context: StatementContext, run_query: RunQuery, keep_rows: _KeepRows, known: dict[int, Any]
) -> StatementContext:
    """Pass the plan's materialized relations to ``keep_rows``, and return a context with its subqueries' values.

    ``known`` has the values that the statement has computed so far, by ``SubPlan.origin``, and gets the new ones.
    """
    slots = _Slots(plan, context, run_query, known)
    for subplan in plan.subplans:
        if subplan.is_materialized and not subplan.is_cut_out:
            await slots.materialize(subplan, keep_rows)
    await slots.fill_remaining()
    return slots.make_context(plan)


class _Slots:
    """The values of one plan's subqueries, as far as they have run."""

    def __init__(self, plan: QueryPlan, context: StatementContext, run_query: RunQuery, known: dict[int, Any]) -> None:
        self._known = known
        self._context = context
        self._run_query = run_query
        subplans = [subplan for subplan in plan.subplans if not subplan.is_materialized and subplan.kind != UNSHARED]
        self._guards = [subplan for subplan in subplans if subplan.kind == GUARD]
        self._waiting = {subplan.slot: subplan for subplan in subplans if subplan.kind != GUARD}
        slot_count = 1 + max((subplan.slot for subplan in subplans), default=-1)
        self._values: list[Any] = list(context.subquery_values) + [None] * (slot_count - len(context.subquery_values))
        self._failed_sums: dict[int, CrateError] = {}

    async def materialize(self, subplan: SubPlan, keep_rows: _KeepRows) -> None:
        """Run a relation after the subqueries that it needs. The error of shared sums is kept for their readers."""
        try:
            for slot in subplan.needed_slots:
                if slot in self._waiting:
                    self._values[slot] = await self._evaluate(self._waiting[slot])
                    del self._waiting[slot]
            for inner in subplan.plan.subplans:
                self._raise_error_of_sums(inner.plan)
            await keep_rows(subplan, self.make_context(subplan.plan))
        except CrateError as error:
            if subplan.kind != SHARED or isinstance(error, NOT_CAUSED_BY_SHARING):
                raise
            self._failed_sums[subplan.slot] = error

    async def fill_remaining(self) -> None:
        for slot, subplan in self._waiting.items():
            try:
                self._values[slot] = await self._evaluate(subplan)
            except CrateError as error:
                if isinstance(error, JobKilled) or await self._is_needed(slot):
                    raise

    def make_context(self, reader: QueryPlan) -> StatementContext:
        self._raise_error_of_sums(reader)
        return msgspec.structs.replace(self._context, subquery_values=tuple(self._values))

    def _raise_error_of_sums(self, reader: QueryPlan) -> None:
        if self._failed_sums:
            for phase in reader.phases:
                for operator in operators(phase.relation):
                    if isinstance(operator, MaterializedScan) and operator.number in self._failed_sums:
                        raise self._failed_sums[operator.number]

    async def _is_needed(self, slot: int) -> bool:
        for guard in reversed(self._guards):  # The guard of an enclosing subquery comes first.
            if guard.first_slot <= slot < guard.slot and not await self._evaluate(guard):
                return False
        return True

    async def _evaluate(self, subplan: SubPlan) -> Any:
        if subplan.origin in self._known:
            return self._known[subplan.origin]
        async with aclosing(await self._run_query(subplan.plan, self.make_context(subplan.plan))) as result:
            value = await _subquery_value(subplan, result)
        if subplan.origin:
            self._known[subplan.origin] = value
        return value


async def _subquery_value(subplan: SubPlan, result: Result) -> Any:
    """Return a boolean for EXISTS or a guard, one value for a scalar subquery, or a list for ANY, ALL and ARRAY."""
    assert result.columns is not None
    if subplan.kind in ("exists", GUARD):
        return await result.receive() is not None
    values: list[Any] = []
    size_bytes = 0
    while (batch := await result.receive()) is not None:
        size_bytes += reserve_for_rows("the result of a subquery", batch, kept_bytes=size_bytes)
        values.extend(from_arrow(batch.column(0), result.columns[0].type))
        if subplan.kind == "scalar" and len(values) > 1:
            raise CardinalityViolation("Subquery returned more than 1 row when it shouldn't.")
    if subplan.kind == "scalar":
        return values[0] if values else None
    assert subplan.kind in ("any", "all", "array")
    return values
