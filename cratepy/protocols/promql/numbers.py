"""Prints the values and the points of Prometheus' replies, many at a time.

A value is a string with the fewest digits that identify it, as Go prints it. It has an exponent only below 1e-6 and
from 1e21 on. A time is a number of seconds.
"""

from __future__ import annotations

import math
from decimal import Decimal
from typing import Final

import numpy as np
import orjson
import pyarrow as pa
import pyarrow.compute as pc

#: Between these magnitudes, orjson prints a number without an exponent.
_PLAIN_MIN, _PLAIN_MAX = 1e-5, 1e16
_NOTHING: Final = pa.scalar(b"", pa.binary())


def print_value(value: float) -> str:
    """Return the text of one value."""
    if not math.isfinite(value):
        return "NaN" if math.isnan(value) else "+Inf" if value > 0 else "-Inf"
    text = repr(value).removesuffix(".0")
    return format(Decimal(text), "f") if "e" in text and 1e-6 <= abs(value) < 1e21 else text


def print_times(times_ms: np.ndarray) -> pa.Array:
    """Return for each time the text from the end of the previous point up to the value, such as ``],[15.5,"``."""
    text = orjson.dumps(times_ms / 1000, option=orjson.OPT_SERIALIZE_NUMPY)[1:-1] + b","
    # "15.0,30.5," becomes '],[15,"],[30.5,"'.
    data = np.frombuffer(b"],[" + text.replace(b".0,", b",").replace(b",", b',"],['), np.uint8)
    return _split_after(data, (data == ord('"')).nonzero()[0])


def print_points(times: pa.Array, values: np.ndarray) -> tuple[memoryview, np.ndarray]:
    """Return the text of some points, and the offset of each point and of the end in it. There must be at least one.

    ``times`` come from :func:`print_times`. The text of a point begins with the two characters that end the previous
    one, so consecutive points are JSON without their first two characters and with a closing bracket.
    """
    points = pc.binary_join_element_wise(times, print_values(values), _NOTHING)
    _, offsets, data = points.buffers()
    return memoryview(data), np.frombuffer(offsets, np.int32, len(points) + 1)


def print_values(values: np.ndarray) -> pa.Array:
    """Return the text of each value, followed by the quote that ends it. There must be at least one."""
    magnitudes = np.abs(values)
    is_plain = (magnitudes >= _PLAIN_MIN) & (magnitudes < _PLAIN_MAX) | (magnitudes == 0)
    texts = print_plainly(values, b'"')
    if is_plain.all():
        return texts
    distinct, codes = np.unique(values[~is_plain], return_inverse=True)
    others = pa.array([f'{print_value(value)}"' for value in distinct.tolist()], pa.binary())
    return pc.replace_with_mask(texts, pa.array(~is_plain), others.take(pa.array(codes)))


def print_plainly(numbers: np.ndarray, ending: bytes) -> pa.Array:
    """Return orjson's text of each number, without a fraction of zero and followed by one character."""
    text = orjson.dumps(np.ascontiguousarray(numbers), option=orjson.OPT_SERIALIZE_NUMPY)
    data = np.frombuffer(bytearray((text[1:-1] + b",").replace(b".0,", b",")), np.uint8)
    ends = (data == ord(",")).nonzero()[0]
    data[ends] = ord(ending)
    return _split_after(data, ends)


def _split_after(data: np.ndarray, ends: np.ndarray) -> pa.Array:
    """Return the pieces of some bytes, given the position of the last byte of each."""
    offsets: np.ndarray = np.zeros(len(ends) + 1, np.int32)
    np.add(ends, 1, out=offsets[1:], casting="unsafe")
    return pa.Array.from_buffers(pa.binary(), len(ends), [None, pa.py_buffer(offsets), pa.py_buffer(data)])
