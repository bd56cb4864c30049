"""Builds Arrow arrays of strings from bytes and offsets, and reads their offsets, without a Python loop."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from cratepy.types.fixed_width import from_numpy


def view_strings(data: bytes | pa.Buffer, offsets: np.ndarray) -> pa.Array:
    """Return the strings between consecutive offsets, without copying them."""
    buffers = [None, pa.py_buffer(np.ascontiguousarray(offsets, np.int32)), pa.py_buffer(data)]
    return pa.Array.from_buffers(pa.string(), len(offsets) - 1, buffers)


def cut_strings(data: bytes, starts: np.ndarray, ends: np.ndarray) -> pa.Array:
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
