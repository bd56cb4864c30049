"""Converts the columns of a result to the Arrow types that clients receive.

Most columns are sent as they are executed. The others are converted with Arrow's kernels, or once for each distinct
value. ``docs/reference/http.md`` lists the types, and clients rely on them.
"""

from __future__ import annotations

import pyarrow as pa

from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow, is_text, stored_type, with_elements
from cratepy.types.data_types import DataType
from cratepy.types.object_numbers import has_typed_numbers, write_json_column
from cratepy.types.registry import definition_of
from cratepy.types.sortable_numbers import decode_sortable_column


def result_field(name: str, data_type: DataType) -> pa.Field:
    """Return the Arrow field of a result column. Its metadata has the name of the SQL type."""
    return pa.field(name, _result_type(data_type), metadata={"cratepy.type": data_type.name})


def convert_column(array: pa.Array, data_type: DataType) -> pa.Array:
    """Convert a column from its execution representation to the type of its :func:`result_field`."""
    target = _result_type(data_type)
    if array.null_count == len(array):
        return pa.nulls(len(array), target)
    array = array.cast(stored_type(data_type))
    if data_type.element is not None:
        return with_elements(array, convert_column(array.flatten(), data_type.element))
    if has_typed_numbers(data_type):
        array = write_json_column(array, data_type)
    if data_type.is_numeric and is_text(data_type):
        return decode_sortable_column(array)
    form = definition_of(data_type).in_results
    if form is not None and form.convert_array is not None:
        return form.convert_array(array)
    if form is not None and form.convert is not None:
        distinct = pc.unique(array)
        values = [None if value is None else form.convert(value) for value in from_arrow(distinct, data_type)]
        return pa.array(values, target).take(pc.index_in(array, distinct))
    return array.cast(target)


def _result_type(data_type: DataType) -> pa.DataType:
    """Return the Arrow type in which clients receive a SQL type."""
    if data_type.element is not None:
        return pa.list_(_result_type(data_type.element))
    form = definition_of(data_type).in_results
    return stored_type(data_type) if form is None else form.type
