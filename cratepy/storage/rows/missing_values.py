"""Supplies the value of a column for rows that were stored without it, because it was added later.

That *missing value* is NULL unless ADD COLUMN had a default. It is then in the column's definition, and also in the
metadata of the column's Arrow field in every write and segment. A copy that has not seen the new definition yet can
therefore combine old rows with new ones. Writers store every column that they know, so a NULL is never missing.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.types.arrow import stored_type
from cratepy.types.fixed_width import from_numpy, is_fixed_width, view_numbers
from cratepy.types.null_arrays import shared_nulls

#: The key of the missing value in a field's metadata.
_KEY: Final = b"missing"


def encode_missing_value(value: pa.Array) -> bytes:
    """Encode a stored array of one value for ``ColumnDefinition.missing_value``, as an Arrow IPC message."""
    assert len(value) == 1
    encoded: bytes = pa.record_batch([pa.concat_arrays([value])], names=["v"]).serialize().to_pybytes()
    return encoded


def stored_field(column: ColumnDefinition) -> pa.Field:
    """Return the Arrow field under which a column is stored, with its missing value."""
    metadata = {_KEY: column.missing_value} if column.missing_value else None
    return pa.field(f"c{column.oid}", stored_type(column.type), metadata=metadata)


def has_missing_value(field: pa.Field) -> bool:
    """Return True if the rows that lack this stored column have a value other than NULL."""
    return _KEY in (field.metadata or ())


def fill_missing(field: pa.Field, count: int) -> pa.Array:
    """Return a stored column for ``count`` rows that lack it."""
    if not has_missing_value(field):
        return shared_nulls(count, field.type)
    value = pa.ipc.read_record_batch(pa.py_buffer(field.metadata[_KEY]), pa.schema([("v", field.type)])).column(0)
    return repeat_value(value, count)


def repeat_value(value: pa.Array, count: int) -> pa.Array:
    """Return an array that has the only value of a stored array ``count`` times."""
    if is_fixed_width(value.type) and not value.null_count:
        return from_numpy(view_numbers(value).repeat(count), value.type)
    return value.take(pa.array(np.zeros(count, dtype=np.int32)))
