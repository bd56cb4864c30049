"""Views Arrow arrays of numbers and times as NumPy arrays, and the reverse, without copying.

Arrow's own conversion releases the GIL several times in each call. While the event loop is busy, every release hands
the GIL to that thread and back, which costs far more than the work on a small array.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

#: For the id of each fixed-width Arrow type, the NumPy type of its values.
_NUMPY_TYPES: Final[dict[int, np.dtype]] = {
    **{
        pa.from_numpy_dtype(np.dtype(code)).id: np.dtype(code)
        for code in ("i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8", "f2", "f4", "f8")
    },
    pa.timestamp("ms").id: np.dtype(np.int64),
    pa.date32().id: np.dtype(np.int32),
}


def is_fixed_width(arrow_type: pa.DataType) -> bool:
    """Return True for integer, floating-point, timestamp and date types, whose values take 1, 2, 4 or 8 bytes."""
    return arrow_type.id in _NUMPY_TYPES


def view_numbers(array: pa.Array) -> np.ndarray:
    """Return the values of a fixed-width array, with times as integers. A NULL has an arbitrary value."""
    dtype, count = _NUMPY_TYPES[array.type.id], len(array)
    if not count:
        return np.empty(0, dtype)
    numbers = np.frombuffer(array.buffers()[1], dtype, count, array.offset * dtype.itemsize)
    numbers.flags.writeable = False
    return numbers


def is_constant(array: pa.Array) -> bool:
    """Return True for a fixed-width array that has rows and no NULL, and whose values all have the same bits."""
    if array.type.id not in _NUMPY_TYPES or array.null_count or not len(array):
        return False
    width = _NUMPY_TYPES[array.type.id].itemsize
    values = memoryview(array.buffers()[1])[array.offset * width : (array.offset + len(array)) * width]
    first = values[:width].tobytes()
    return first == values[-width:].tobytes() and values.tobytes() == first * len(array)


def to_numpy(array: pa.Array) -> tuple[np.ndarray, np.ndarray | None]:
    """Return a fixed-width array's values, and a mask of those that are not NULL (None if all are)."""
    return view_numbers(array), unpack_validity(array)


def unpack_validity(array: pa.Array) -> np.ndarray | None:
    """Return a mask of the rows of any array that are not NULL, or None if all are."""
    if not (nulls := array.null_count):
        return None
    return np.zeros(nulls, bool) if nulls == len(array) else _unpack_bits(array, 0)


def unpack_booleans(array: pa.Array) -> np.ndarray:
    """Return the values of a boolean array. A NULL has an arbitrary value."""
    return _unpack_bits(array, 1) if len(array) else np.zeros(0, bool)


def _unpack_bits(array: pa.Array, buffer_index: int) -> np.ndarray:
    first, skipped = divmod(array.offset, 8)
    bits = np.frombuffer(array.buffers()[buffer_index], np.uint8, offset=first)
    return np.unpackbits(bits, count=skipped + len(array), bitorder="little")[skipped:].view(bool)


def from_numpy(numbers: np.ndarray, kind: pa.DataType, is_valid: np.ndarray | None = None) -> pa.Array:
    """Return contiguous NumPy values as an array of a type with the same width. This reverses :func:`to_numpy`."""
    validity = None if is_valid is None else pa.py_buffer(np.packbits(is_valid, bitorder="little"))
    return pa.Array.from_buffers(kind, len(numbers), [validity, pa.py_buffer(numbers)])
