"""Turns a small batch of an agent into rows of parameters, which are far cheaper to write than a block of columns."""

from __future__ import annotations

from typing import Any, Final

import orjson
import pyarrow as pa

from cratepy import limits
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.plan.expressions import Parameter
from cratepy.model.plan.plans import InsertPlan
from cratepy.protocols.ingest.batches import FlatRows
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, INTEGER, SMALLINT, TEXT, TIMESTAMPTZ_MICROS, TypeKind

SHARED_TEXTS: Final = pa.dictionary(pa.int32(), pa.string())
#: The type of column that stores the values of each Arrow type unchanged.
STORED_AS_GIVEN: Final = {
    pa.float64(): DOUBLE,
    pa.int64(): BIGINT,
    pa.int32(): INTEGER,
    pa.int16(): SMALLINT,
    pa.bool_(): BOOLEAN,
    pa.string(): TEXT,
    SHARED_TEXTS: TEXT,
    pa.timestamp("us", "UTC"): TIMESTAMPTZ_MICROS,
}


def list_rows(plan: InsertPlan, batch: pa.RecordBatch, flat: FlatRows) -> list[tuple[Any, ...]] | None:
    """Return the rows of a batch as parameters of the plan, or None if they are many or need a conversion."""
    if batch.num_rows > limits.FEW_ROWS_MAX or flat.text_bytes > limits.INGEST_INLINE_BODY_BYTES:
        return None
    if plan.conflict is not None and plan.conflict.assignments:
        return None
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
    return list(zip(*columns, strict=True))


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
