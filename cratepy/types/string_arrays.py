"""Builds Arrow arrays of strings from bytes and offsets, reads them and changes them, without a Python loop."""

from __future__ import annotations

import binascii
from collections.abc import Callable

import numpy as np
import pyarrow as pa

from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import from_numpy, unpack_booleans, unpack_validity


def view_strings(data: bytes | memoryview | pa.Buffer, offsets: np.ndarray) -> pa.Array:
    """Return the strings between consecutive offsets, without copying them."""
    buffers = [None, pa.py_buffer(np.ascontiguousarray(offsets, np.int32)), pa.py_buffer(data)]
    return pa.Array.from_buffers(pa.string(), len(offsets) - 1, buffers)


def cut_strings(data: bytes | memoryview, starts: np.ndarray, ends: np.ndarray) -> pa.Array:
    """Return the strings in the ascending ranges of ``data``, which must not overlap."""
    offsets: np.ndarray = np.zeros(2 * len(starts) + 1, np.int32)
    offsets[1::2], offsets[2::2] = starts, ends
    return view_strings(data, offsets).take(from_numpy(np.arange(1, len(offsets), 2, dtype=np.int32), pa.int32()))


def string_offsets(texts: pa.Array) -> np.ndarray:
    """Return where each value of a non-empty string or binary array starts in its data buffer, and where all end."""
    return np.frombuffer(texts.buffers()[1], np.int32, len(texts) + 1, 4 * texts.offset)


def take_strings(texts: pa.Array, rows: np.ndarray, is_valid: np.ndarray | None = None) -> pa.Array:
    """Return the strings at ``rows``, with NULL where ``is_valid`` is false."""
    return texts.take(from_numpy(np.ascontiguousarray(rows, np.int32), pa.int32(), is_valid))


def take_string_views(array: pa.Array, live: np.ndarray) -> pa.Array:
    """Return the rows ``live`` of a ``string_view`` array without copying the string data."""
    validity, views, *data = array.buffers()
    chosen = np.frombuffer(views, dtype="V16", count=len(array), offset=16 * array.offset).take(live)
    if array.null_count:
        validity = array.is_valid().take(pa.array(live)).buffers()[1]
    else:
        validity = None
    return pa.Array.from_buffers(pa.string_view(), len(live), [validity, pa.py_buffer(chosen), *data])


def string_bytes(texts: pa.Array) -> tuple[np.ndarray, np.ndarray]:
    """Return the bytes of a string or binary array, and the offsets of its values in them."""
    assert texts.type in (pa.string(), pa.binary()), texts.type
    offsets = string_offsets(texts) if len(texts) else np.zeros(1, np.int32)
    return np.frombuffer(texts.buffers()[2] or b"", np.uint8)[offsets[0] : offsets[-1]], offsets - offsets[0]


def concatenate(*parts: pa.Array | str, separator: pa.Array | str = "") -> pa.Array:
    """Join arrays of the type ``string`` and constants in each row. A NULL makes the result NULL."""
    given = (pa.scalar(part, pa.string()) if isinstance(part, str) else part for part in (*parts, separator))
    return pc.binary_join_element_wise(*given)


def find_rows(truths: pa.Array) -> np.ndarray:
    """Return the indexes at which a boolean array is true."""
    if not truths.true_count:
        return np.empty(0, np.int64)
    values, is_valid = unpack_booleans(truths), unpack_validity(truths)
    return np.flatnonzero(values if is_valid is None else values & is_valid)


def null_rows(array: pa.Array, rows: np.ndarray) -> pa.Array:
    """Return an array with NULL at these indexes."""
    if not len(rows):
        return array
    is_valid: np.ndarray = np.ones(len(array), bool)
    is_valid[rows] = False
    return take_strings(array, np.arange(len(array)), is_valid)


def null_matches(texts: pa.Array, pattern: str) -> pa.Array:
    """Replace the strings in which a regular expression finds a match by NULL."""
    return null_rows(texts, find_rows(pc.match_substring_regex(texts, pattern)))


def change_rows(array: pa.Array, rows: np.ndarray, change: Callable[[pa.Array], pa.Array]) -> pa.Array:
    """Apply a function of arrays to the values at these ascending indexes, and keep the others."""
    if not len(rows):
        return array
    if len(rows) == len(array):
        return change(array)
    indexes = np.arange(len(array))
    indexes[rows] = np.arange(len(array), len(array) + len(rows))
    return take_strings(pa.concat_arrays([array, change(take_strings(array, rows))]), indexes)


def to_hex(values: pa.Array) -> pa.Array:
    """Return the bytes of each value of a string or binary array in hexadecimal."""
    data, offsets = string_bytes(values)
    return null_rows(view_strings(binascii.hexlify(data.data), 2 * offsets), find_rows(values.is_null()))


def from_hex(texts: pa.Array) -> pa.Array:
    """Return the binary array for strings of valid hexadecimal digits."""
    data, offsets = string_bytes(texts.fill_null(""))
    values = view_strings(binascii.unhexlify(data.data), offsets // 2).view(pa.binary())
    return null_rows(values, find_rows(texts.is_null()))
