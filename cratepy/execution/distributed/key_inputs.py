"""Fetches the rows that a larger query reads by key, before its phases run. ``sql.plan.key_leaves`` plans them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from cratepy import limits
from cratepy.execution.batches import batch_of_rows
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.scan.materialized_rows import MaterializedRows
from cratepy.model.plan.plans import KeyedQuery, StatementContext, SubPlan, key_read
from cratepy.model.plan.relations import OutputColumn
from cratepy.runtime.tasks import run_in_thread
from cratepy.types.arrow import from_arrow


async def fetch_key_inputs(
    query: KeyedQuery,
    context: StatementContext,
    materialized: dict[int, MaterializedRows],
    *,
    key_reads: KeyReads,
    keep_rows: Callable[[SubPlan, StatementContext], Awaitable[None]],
) -> bool:
    """Add the rows of all inputs to ``materialized``. Return False as soon as one has too many keys.

    ``keep_rows`` does that for an input that is an ordinary query.
    """
    for part in query.inputs:
        if (leaf := key_read(part.plan)) is None:
            await keep_rows(part, context)
            continue
        key_values: Sequence[tuple[Any, ...]] = [()]
        if leaf.key_rows is not None:
            slot, indexes = leaf.key_rows
            key_values = _list_values(materialized[slot].result, indexes)
        rows = await key_reads.read_few(part.plan, context, key_values)
        if rows is None:
            return False
        columns = tuple(OutputColumn(column.id, str(index), column.type) for index, column in enumerate(leaf.columns))
        is_small = len(rows) * len(columns) <= limits.GET_INLINE_KEYS
        batch = batch_of_rows(rows, columns) if is_small else await run_in_thread(batch_of_rows, rows, columns)
        materialized[part.slot] = MaterializedRows(FragmentInput(columns, [[batch]]))
    return True


def _list_values(rows: FragmentInput, indexes: Sequence[int]) -> list[tuple[Any, ...]]:
    """Return the SQL values that each row has in the columns with these indexes."""
    found: list[tuple[Any, ...]] = []
    for batch in rows.partitions[0]:
        found += zip(*(from_arrow(batch.column(index), rows.columns[index].type) for index in indexes), strict=True)
    return found
