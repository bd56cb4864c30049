"""Converts the columns of a result to the Arrow types that clients receive.

Most columns are sent as they are executed. The others are converted with Arrow's kernels, or once for each distinct
value. ``docs/http.md`` lists the types, and clients rely on them.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import DatetimeOverflow
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import JSON_KINDS, from_arrow, is_text, stored_type
from cratepy.types.data_types import JSON_TEXT_KINDS, DataType, TypeKind
from cratepy.types.registry import codec_of
from cratepy.types.sortable_numbers import decode_sortable_column

#: The kinds that have no counterpart in Arrow and are not strings yet. They are sent as the text that psql shows.
_FORMATTED_KINDS: Final = frozenset({TypeKind.TIMETZ, TypeKind.REGPROC, TypeKind.REGTYPE})
#: The value of each lower-case hexadecimal digit, by its byte.
_HEX_DIGITS: Final = bytes.maketrans(b"0123456789abcdef", bytes(range(16)))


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
        return _convert_lists(array, data_type.element)
    match data_type.kind:
        case TypeKind.NUMERIC if is_text(data_type):
            return decode_sortable_column(array)
        case TypeKind.BYTEA:
            return _decode_hex(pc.utf8_slice_codeunits(array, 2))
        case TypeKind.TIME:
            return _parse_times(array)
        case kind if kind in _FORMATTED_KINDS:
            distinct, to_text = pc.unique(array), codec_of(data_type).format
            texts = [None if value is None else to_text(value) for value in from_arrow(distinct, data_type)]
            return pa.array(texts, target).take(pc.index_in(array, distinct))
        case _:
            return array.cast(target)


def _result_type(data_type: DataType) -> pa.DataType:
    """Return the Arrow type in which clients receive a SQL type."""
    if data_type.element is not None:
        return pa.list_(_result_type(data_type.element))
    match data_type.kind:
        case TypeKind.TIMESTAMPTZ:
            return data_type.unit.arrow_utc
        case TypeKind.BYTEA:
            return pa.binary()
        case TypeKind.TIME:
            return pa.time64("us")
        case kind if kind in _FORMATTED_KINDS:
            return pa.string()
        case kind if kind in JSON_KINDS or kind in JSON_TEXT_KINDS:
            return pa.json_()
        case _:
            return stored_type(data_type)


def _convert_lists(lists: pa.Array, element: DataType) -> pa.Array:
    """Convert the elements of a column of arrays, which may be a slice of a larger one."""
    offsets: Any = np.zeros(len(lists) + 1, np.int32)
    np.cumsum(pc.list_value_length(lists).fill_null(0).to_numpy(), out=offsets[1:])
    return pa.ListArray.from_arrays(offsets, convert_column(lists.flatten(), element), mask=lists.is_null())


def _decode_hex(texts: pa.Array) -> pa.Array:
    """Decode strings of lower-case hexadecimal digits that fill their data buffer from its start."""
    validity, offset_bytes, data = texts.buffers()
    offsets: Any = np.frombuffer(offset_bytes, np.int32, len(texts) + 1)
    digits: Any = np.frombuffer(data.to_pybytes()[: offsets[-1]].translate(_HEX_DIGITS), np.uint8)
    buffers = [validity, pa.py_buffer(offsets // 2), pa.py_buffer(digits[::2] << 4 | digits[1::2])]
    return pa.Array.from_buffers(pa.binary(), len(texts), buffers)


def _parse_times(texts: pa.Array) -> pa.Array:
    """Parse times of day such as ``13:05:00.25``. Raises DatetimeOverflow for ``24:00:00``, which Arrow lacks."""
    if pc.any(pc.starts_with(texts, "24")).as_py():
        raise DatetimeOverflow("Arrow has no time 24:00:00. Cast the column to text")
    moments = pc.binary_join_element_wise("1970-01-01", texts, " ").cast(pa.timestamp("us"))
    return moments.cast(pa.time64("us"))
