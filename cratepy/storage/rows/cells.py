"""Reads single cells of Arrow arrays as SQL values, avoiding pyarrow's cost of 1–2 µs per cell.

A cell reader accesses the array's buffers directly (0.15 µs for a number, 0.3 µs for a string). Creating one takes 2
µs, so it is cached with its block. Types without a fast path (arrays, intervals, numerics) go through
:func:`cratepy.types.arrow.from_arrow`, with the same results.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
import pyarrow as pa

from cratepy.types.arrow import JSON_KINDS, TEXT_KINDS, from_arrow, stored_type
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.fixed_width import is_fixed_width, view_numbers
from cratepy.types.temporal import TICKS_PER_DAY

CellReader = Callable[[int], Any]


def cast_stored_column(column: pa.Array, wanted: pa.DataType) -> pa.Array:
    """Cast a column that was written with an earlier type to ``wanted``.

    A cast to a floating-point type, or to arrays of one, rounds to the nearest value. Any other cast raises if it would
    lose data.
    """
    element = wanted
    while pa.types.is_list(element):
        element = element.value_type
    return column.cast(wanted, safe=not pa.types.is_floating(element))


def cell_reader(array: pa.Array, data_type: DataType) -> CellReader:
    """Return a function that maps a row position to its SQL value in the array. It keeps the array's buffers alive."""
    kind = data_type.kind
    if kind == TypeKind.DOUBLE:
        array = cast_stored_column(array, stored_type(data_type))
    if array.type != stored_type(data_type):
        return lambda row: from_arrow(array.slice(row, 1), data_type)[0]
    if is_fixed_width(array.type):
        reader: CellReader = view_numbers(array).data.__getitem__
        if kind == TypeKind.DATE:
            days = reader
            reader = lambda row: days(row) * TICKS_PER_DAY  # noqa: E731
    elif kind in TEXT_KINDS:
        reader = _text_reader(array, is_json=kind in JSON_KINDS)
    elif kind == TypeKind.BOOLEAN:
        reader = bit_reader(array.buffers()[1], array.offset)
    else:
        return lambda row: from_arrow(array.slice(row, 1), data_type)[0]
    if array.null_count == 0:
        return reader
    is_valid = bit_reader(array.buffers()[0], array.offset)
    return lambda row: reader(row) if is_valid(row) else None


def _text_reader(array: pa.Array, *, is_json: bool) -> CellReader:
    """Return a function from row position to string or, with ``is_json``, to the parsed JSON value.

    It does not check for NULL, so the caller must not read NULL rows with it.
    """
    buffers = array.buffers()
    first = array.offset * 4
    offsets = memoryview(buffers[1]).cast("B")[first : first + (len(array) + 1) * 4].cast("i")
    data = memoryview(buffers[2]).cast("B") if buffers[2] is not None else memoryview(b"")
    if is_json:
        decode = msgspec.json.decode
        return lambda row: decode(data[offsets[row] : offsets[row + 1]])
    return lambda row: str(data[offsets[row] : offsets[row + 1]], "utf-8")


def bit_reader(bitmap: pa.Buffer, offset: int) -> CellReader:
    """Return a function that maps a row position to its bit in an Arrow bitmap."""
    bits = memoryview(bitmap).cast("B")

    def read(row: int) -> bool:
        position = row + offset
        return bits[position >> 3] >> (position & 7) & 1 == 1

    return read


def read_null(row: int) -> None:
    """Return NULL for any row. This is the cell reader of a column that a block does not have."""
