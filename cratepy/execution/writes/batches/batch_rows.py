"""Turns a small batch of an agent into rows of parameters, which are far cheaper to write than a block of columns."""

from __future__ import annotations

from typing import Any, Final

import orjson
import pyarrow as pa

from cratepy import limits
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.plan.expressions import Parameter
from cratepy.model.plan.plans import InsertPlan, Plan
from cratepy.protocols.decoding.batches import FlatRows
from cratepy.protocols.decoding.decoded_rows import Rows, expand_rows
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    INTEGER,
    SMALLINT,
    TEXT,
    TIMESTAMPTZ_MICROS,
    TypeKind,
    array_of,
    bounded_numeric,
)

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
#: The same for rows of parameters, whose values are checked against the range of their column.
_PARAMETER_TYPES: Final = STORED_AS_GIVEN | {
    pa.uint64(): BIGINT,
    pa.decimal128(20, 0): bounded_numeric(20, 0),
    pa.list_(pa.float64()): array_of(DOUBLE),
    pa.list_(pa.int64()): array_of(BIGINT),
    pa.list_(pa.uint64()): array_of(BIGINT),
}


def stores_unchanged(column: ColumnDefinition | None, arrow_type: pa.DataType | None) -> bool:
    """Return True if a column takes the values of an Arrow type as parameters, or objects if that is None."""
    if column is None or column.generated_sql is not None:
        return False
    if arrow_type is None:
        return column.type.kind == TypeKind.OBJECT
    wanted = _PARAMETER_TYPES.get(arrow_type)
    if column.is_inferred:
        return not column.type.is_timestamp and (column.type == wanted or (wanted, column.type) == (BIGINT, DOUBLE))
    return column.type == wanted


def list_rows(plan: Plan, batch: Rows, flat: FlatRows) -> list[tuple[Any, ...]] | None:
    """Return the rows of a batch as parameters of the plan, or None if they are many or need a conversion."""
    assert isinstance(plan, InsertPlan)
    if batch.num_rows > limits.FEW_ROWS_MAX or flat.text_bytes > limits.INGEST_INLINE_BODY_BYTES:
        return None
    if plan.conflict is not None and plan.conflict.assignments:
        return None
    assert plan.rows is not None
    by_name, columns = {column.name: column for column in plan.table_columns}, []
    for name, array, expression in zip(plan.targets, expand_rows(batch).columns, plan.rows[0], strict=True):
        column, is_object = by_name.get(name), name in flat.keys
        if column is None or not stores_unchanged(column, None if is_object else array.type):
            return None
        if is_object and column.default_sql is None:
            texts = array.dictionary.storage.to_pylist()
            columns.append([orjson.loads(texts[index]) for index in array.indices.to_pylist()])
        elif not is_object and type(expression) is Parameter and (values := _list_values(array)) is not None:
            columns.append(values)
        else:
            return None
    return list(zip(*columns, strict=True))


def _list_values(array: pa.Array) -> list[Any] | None:
    """Return the SQL values of an array, or None if it has a NaN."""
    values: list[Any] = (array.view(pa.int64()) if pa.types.is_timestamp(array.type) else array).to_pylist()
    # Only a block promises to keep the bits of a NaN, which mark a stale sample.
    return None if pa.types.is_floating(array.type) and any(value != value for value in values) else values
