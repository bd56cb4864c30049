"""Measures the rows of an Arrow batch as a table would store them, without building them.

A batch can be far smaller than its rows, because dictionaries and views let many rows share one long value.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import UnsupportedFeature

#: What any value takes apart from its characters or elements.
_VALUE_BYTES: Final = 8


def measure_rows(batch: pa.RecordBatch) -> np.ndarray:
    """Return the approximate bytes of each row, as floats so that no sum overflows.

    Raises UnsupportedFeature for unions, list views and run-end encoding.
    """
    sizes = np.zeros(batch.num_rows)
    for array in batch.columns:
        sizes += _measure(array)
    return sizes


def _measure(array: pa.Array) -> np.ndarray | float:
    """Return the bytes of each value, or one number if they all have the same size."""
    kind, count, offset = array.type, len(array), array.offset
    if not count or pa.types.is_primitive(kind) or pa.types.is_null(kind):
        return _VALUE_BYTES
    if isinstance(kind, pa.BaseExtensionType):
        return _measure(array.storage)
    if pa.types.is_dictionary(kind):
        sizes = _measure(array.dictionary)
        return sizes[array.indices.fill_null(0).to_numpy()] if isinstance(sizes, np.ndarray) else sizes
    if pa.types.is_struct(kind):
        return _VALUE_BYTES + sum(len(part.name) + _measure(array.field(index)) for index, part in enumerate(kind))
    if kind in (pa.string_view(), pa.binary_view()):
        lengths = np.frombuffer(array.buffers()[1], np.uint32, 4 * count, 16 * offset)[::4]
        return _VALUE_BYTES + lengths * array.is_valid().to_numpy(zero_copy_only=False).astype(float)
    if kind in (pa.string(), pa.binary(), pa.large_string(), pa.large_binary()):
        width = 8 if kind in (pa.large_string(), pa.large_binary()) else 4
        return _VALUE_BYTES + np.diff(np.frombuffer(array.buffers()[1], f"i{width}", count + 1, width * offset))
    if pa.types.is_fixed_size_list(kind):
        bounds = (offset + np.arange(count + 1)) * kind.list_size
    elif pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_map(kind):
        bounds = array.offsets.to_numpy()
    elif pa.types.is_nested(kind):
        raise UnsupportedFeature(f"The Arrow type {kind} is not supported")
    else:
        return float(kind.byte_width)
    sizes = _measure(array.values.slice(bounds[0], bounds[-1] - bounds[0]))
    if not isinstance(sizes, np.ndarray):
        return _VALUE_BYTES + np.diff(bounds) * float(sizes)
    return _VALUE_BYTES + np.diff(np.concatenate(([0.0], np.cumsum(sizes)))[bounds - bounds[0]])
