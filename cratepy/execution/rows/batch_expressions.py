"""Evaluates expressions over one batch that is no part of a query's operators, such as the rows of a write.

The array executor computes a generated column like ``date_trunc('day', ts)`` in a fraction of the time that the engine
needs to plan it. The engine takes whatever the array executor declines, and reports all errors.
"""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from cratepy.execution.engine.engine import Engine
from cratepy.execution.rows.array_executor import compile_arrays
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ExchangeInput, Item, OutputColumn, Project
from cratepy.model.plan.walk import referenced_columns
from cratepy.model.settings.access_paths import AccessPath, Declined, run_path
from cratepy.resources.work_budget import spend_work

#: Fewer rows are evaluated faster one by one.
_ROWS_MIN: Final = 12
#: Roughly how long one node of an expression takes for each row.
_VALUE_NS: Final = 20


def evaluate_items(
    engine: Engine, items: tuple[Item, ...], batch: pa.RecordBatch, context: StatementContext
) -> pa.RecordBatch:
    """Evaluate the items over a batch with columns ``c<id>``, and return a batch with columns ``c<item id>``.

    Raises CrateError if a row fails.
    """
    if batch.num_rows >= _ROWS_MIN and not all(isinstance(item.expression, Column) for item in items):
        result = run_path(AccessPath.SMALL_BATCHES, context, evaluate_on_arrays, items, batch, context)
        if result is not None:
            return result
    return engine.evaluate(items, batch, context)


def evaluate_on_arrays(
    items: tuple[Item, ...], batch: pa.RecordBatch, context: StatementContext
) -> pa.RecordBatch | Declined:
    """Do what :func:`evaluate_items` does without the engine, or decline. It declines if a row would fail."""
    columns = tuple(OutputColumn(column.id, column.name, column.type) for column in referenced_columns(items).values())
    program = compile_arrays(Project(ExchangeInput(0, columns), items))
    if program is None:
        return Declined("an operator, function or type is not supported")
    spend_work(_VALUE_NS * program.weight * batch.num_rows)
    try:
        return program.run([batch.select([f"c{column.id}" for column in columns])], context)
    except NeedsEngine:
        return Declined("a value, or the size of a result, needs the engine")
