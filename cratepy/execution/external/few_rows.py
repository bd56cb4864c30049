"""Writes a few rows of an agent as single-row INSERTs, which have a far lower fixed cost than a block of columns.

The rows share the job, and one sync of each translog. The first row that the single-row path declines ends this, and
the caller writes it and the rest as a block. That path also finds the errors of invalid rows.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import orjson
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError, StaleRouting
from cratepy.execution.external.files.formats.parquet_rows import column_type
from cratepy.execution.results import BatchResult
from cratepy.execution.writes.routing.pending import PendingWrite, resolve_outcome
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.plan.expressions import Parameter
from cratepy.model.plan.plans import InsertPlan, StatementContext
from cratepy.protocols.ingest.batches import FlatRows
from cratepy.types.data_types import TEXT, TypeKind

SHARED_TEXTS: Final = pa.dictionary(pa.int32(), pa.string())
#: The type of column that stores the values of each Arrow type unchanged.
STORED_AS_GIVEN: Final = {
    arrow: column_type(arrow)
    for arrow in (pa.float64(), pa.int64(), pa.int16(), pa.bool_(), pa.string(), pa.timestamp("us", "UTC"))
} | {SHARED_TEXTS: TEXT}

#: Starts a single-row INSERT like ``InsertExecutor.insert_nowait``.
BeginRow = Callable[[InsertPlan, StatementContext], PendingWrite | None]


async def insert_few_rows(
    begin: BeginRow, plan: InsertPlan, context: StatementContext, batch: pa.RecordBatch, flat: FlatRows
) -> tuple[BatchResult, list[int]] | None:
    """Write what rows of a batch the single-row path takes. Return their result and the indexes of the other rows.

    Return None if it takes none. Only rows that are skipped if their key exists are written, so the caller may start
    over after an error.
    """
    if batch.num_rows > limits.INGEST_SINGLE_ROWS_MAX or flat.text_bytes > limits.INGEST_INLINE_BODY_BYTES:
        return None
    if plan.conflict is None or plan.conflict.assignments or (columns := _list_parameters(plan, batch, flat)) is None:
        return None
    started = []
    with suppress(CrateError, StaleRouting):
        for values in zip(*columns, strict=True):
            if (pending := begin(plan, context.with_parameters(values))) is None:
                break
            started.append(pending)
    if not started:
        return None
    written, errors, skipped, left = 0, dict[int, CrateError](), set[int](), []
    for row, pending in enumerate(started):
        try:
            count = await resolve_outcome(await pending.wait())
        except CrateError as error:
            errors[row] = error
            continue
        if count is None:
            left.append(row)
        elif count:
            written += 1
        else:
            skipped.add(row)
    return BatchResult(written, errors, skipped, tuple(context.warnings)), [*left, *range(len(started), batch.num_rows)]


def _list_parameters(plan: InsertPlan, batch: pa.RecordBatch, flat: FlatRows) -> list[list[Any]] | None:
    """Return the values of each column as parameters of the plan, or None if one of them needs a conversion."""
    assert plan.rows is not None
    by_name, columns = {column.name: column for column in plan.table_columns}, []
    for name, array, expression in zip(plan.targets, batch.columns, plan.rows[0], strict=True):
        if (column := by_name.get(name)) is None:
            return None
        if name in flat.keys and column.type.kind == TypeKind.OBJECT and column.default_sql is None:
            texts = array.dictionary.storage.to_pylist()
            columns.append([orjson.loads(texts[index]) for index in array.indices.to_pylist()])
        elif type(expression) is Parameter and (values := _list_values(array, column, expression)) is not None:
            columns.append(values)
        else:
            return None
    return columns


def _list_values(array: pa.Array, column: ColumnDefinition, parameter: Parameter) -> list[Any] | None:
    """Return the SQL values of an array if it has the type of its column."""
    kind = column.type
    if STORED_AS_GIVEN.get(array.type) != kind or parameter.type != kind:
        return None
    if kind.is_timestamp:
        return None if column.is_inferred else list(array.view(pa.int64()).to_pylist())
    values: list[Any] = array.to_pylist()
    # Only a block promises to keep the bits of a NaN, which mark a stale sample.
    return None if kind.kind == TypeKind.DOUBLE and any(value != value for value in values) else values
