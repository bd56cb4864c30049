"""Says which columns store the values of an Arrow type as they are, so that they need no conversion."""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from cratepy.model.catalog.schema import ColumnDefinition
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
