"""Runs the query that computes the subqueries of ON CONFLICT DO UPDATE for a batch of conflicting rows."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pyarrow as pa

from cratepy.errors import ShardUnavailable, StaleRouting
from cratepy.execution.column_values import to_storage_array
from cratepy.execution.inline_work import compute_inline_or_in_thread
from cratepy.execution.results import RunQuery
from cratepy.execution.writes.rows.program import Changes
from cratepy.model.plan.plans import StatementContext
from cratepy.types.arrow import from_arrow


async def run_conflict_query(
    run_query: RunQuery, changes: Changes, columns: Mapping[int, pa.Array], count: int, context: StatementContext
) -> tuple[list[int], dict[int, pa.Array]]:
    """Return the indexes of the rows to update, and their subqueries' values by column id.

    ``columns`` has the stored and the ``excluded`` values of ``count`` rows. Raise the CrateError of the query.
    """
    assert changes.query is not None

    def list_records() -> list[list[Any]]:
        values = [from_arrow(columns[query_input.id], query_input.type) for query_input in changes.query_inputs]
        return [list(row) for row in zip(range(count), *values, strict=True)]

    records = await compute_inline_or_in_thread(context, list_records)
    try:
        result = await run_query(changes.query, context.with_parameters((*context.parameters, records)))
    except StaleRouting as error:  # Other rows are already written, so the statement must not start again.
        raise ShardUnavailable("A table that a subquery of ON CONFLICT reads has changed") from error
    if not (batches := await result.receive_all()):
        return [], {}
    indexes, *arrays = (column.combine_chunks() for column in pa.Table.from_batches(batches).columns)
    pairs = zip(changes.query.columns[1:], arrays, strict=True)
    return indexes.to_pylist(), {column.id: to_storage_array(array, column.type) for column, array in pairs}
