"""Evaluates calls both in the engine and row by row, for comparison."""

from __future__ import annotations

from typing import Any

from cratepy.errors import CrateError
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ExchangeInput, Item, Project
from cratepy.types.arrow import from_arrow

CONTEXT = StatementContext(job_id="job", handler_id="node", user="crate", text="", now_ms=1_700_000_000_000)


def expected(expression: Expression, row: dict[int, Any]) -> Any:
    try:
        return evaluate_expression(expression, row, CONTEXT)
    except CrateError as error:
        return type(error)


async def computed(engine: Engine, expression: Expression, given: FragmentInput) -> Any:
    project = Project(ExchangeInput(0, given.columns), (Item(1000, "x", expression),))
    try:
        batches = await engine.run_small(project, [given], CONTEXT)
    except CrateError as error:
        return type(error)
    return [value for batch in batches for value in from_arrow(batch.column(0), expression.type)]
