"""Estimates the size of each row of an Arrow batch, either in a table (``STORED``) or while written (``WRITING``).

A batch can be far smaller than its rows, because dictionaries and views let many rows share one long value.

With ``STORED``, ``measure_rows`` counts the row (7, "abc") as 8 + 8 + 3 bytes, whether or not its string is shared.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import UnsupportedFeature
from cratepy.protocols.decoding.batches import FlatRows
from cratepy.protocols.decoding.decoded_rows import Rows
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Weights:
    """The bytes that are counted for each part of a row."""

    row: int
    #: A value of a column, and one inside a list or a struct, each apart from its characters or elements.
    value: int
    nested_value: int
    struct: int
    #: A byte of a string or of a field's name, and a comma or an opening bracket in a JSON text.
    character: int
    json_separator: int


#: The fewest bytes that a key takes in the JSON text of an object, as in ``"a":1,``.
KEY_BYTES_MIN: Final = 6
#: The bytes of the widest scalar of a decoder, which is a decimal.
_SCALAR_BYTES_MAX: Final = 16
STORED: Final = Weights(row=0, value=8, nested_value=8, struct=8, character=1, json_separator=0)
#: The memory that a row takes while it is written, measured with the worst shape of each kind.
WRITING: Final = Weights(row=500, value=40, nested_value=100, struct=500, character=6, json_separator=200)


def measure_rows(batch: pa.RecordBatch, weights: Weights = STORED) -> np.ndarray:
    """Return the approximate bytes of each row, as floats so that no sum overflows.

    Raises UnsupportedFeature for unions, list views, run-end encoding and dictionaries of nested values.
    """
    sizes = np.full(batch.num_rows, float(weights.row))
    for array in batch.columns:
        sizes += _measure(array, weights, weights.value)
    return sizes


def bound_bytes(batch: Rows, flat: FlatRows, weights: Weights = STORED) -> int:
    """Return an upper bound on the bytes of all rows, without looking at them."""
    count = batch.num_rows
    keys = min(count * sum(map(len, flat.keys.values())), flat.text_bytes // KEY_BYTES_MIN) + count * len(flat.keys)
    values = count * (weights.row + batch.num_columns * max(weights.value, _SCALAR_BYTES_MAX * weights.character))
    return values + weights.character * flat.text_bytes + weights.json_separator * (keys + flat.nested_values)


def sum_stored_bytes(batch: pa.RecordBatch) -> float:
    """Return the approximate bytes of all rows. They are measured in slices, to bound the memory that this takes."""
    step = limits.INGEST_BLOCK_ROWS
    return sum(float(measure_rows(batch.slice(start, step)).sum()) for start in range(0, batch.num_rows, step))


def _measure(array: pa.Array, weights: Weights, value_bytes: int) -> np.ndarray | float:
    """Return the bytes of each value, or one number if they all have the same size."""
    kind, count, offset = array.type, len(array), array.offset
    if not count or pa.types.is_primitive(kind) or pa.types.is_null(kind):
        return value_bytes
    if isinstance(kind, pa.BaseExtensionType):
        sizes = _measure(array.storage, weights, value_bytes)
        if weights.json_separator and isinstance(kind, pa.JsonType):
            return sizes + weights.json_separator * _count_json_separators(array.storage.cast(pa.large_string()))
        return sizes
    if pa.types.is_dictionary(kind) and not pa.types.is_nested(kind.value_type):
        sizes = _measure(array.dictionary, weights, value_bytes)
        return sizes[array.indices.fill_null(0).to_numpy()] if isinstance(sizes, np.ndarray) else sizes
    if pa.types.is_struct(kind):
        names = weights.character * sum(len(part.name) for part in kind)
        parts = (_measure(array.field(index), weights, weights.nested_value) for index in range(kind.num_fields))
        return weights.struct + names + sum(parts)
    if kind in (pa.string_view(), pa.binary_view()):
        lengths = np.frombuffer(array.buffers()[1], np.uint32, 4 * count, 16 * offset)[::4]
        return value_bytes + weights.character * (
            lengths * array.is_valid().to_numpy(zero_copy_only=False).astype(float)
        )
    if kind in (pa.string(), pa.binary(), pa.large_string(), pa.large_binary()):
        width = 8 if kind in (pa.large_string(), pa.large_binary()) else 4
        lengths = np.diff(np.frombuffer(array.buffers()[1], f"i{width}", count + 1, width * offset))
        return value_bytes + float(weights.character) * lengths
    if pa.types.is_fixed_size_list(kind):
        bounds = (offset + np.arange(count + 1)) * kind.list_size
    elif pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_map(kind):
        bounds = array.offsets.to_numpy()
    elif pa.types.is_nested(kind) or pa.types.is_dictionary(kind):
        raise UnsupportedFeature(f"The Arrow type {kind} is not supported")
    else:
        return float(weights.character * kind.byte_width)
    sizes = _measure(array.values.slice(bounds[0], bounds[-1] - bounds[0]), weights, weights.nested_value)
    if not isinstance(sizes, np.ndarray):
        return value_bytes + np.diff(bounds) * float(sizes)
    return value_bytes + np.diff(np.concatenate(([0.0], np.cumsum(sizes)))[bounds - bounds[0]])


def _count_json_separators(texts: pa.LargeStringArray) -> np.ndarray:
    """Return the commas and opening brackets of each text, which is at least the number of its nested values."""
    offsets = np.frombuffer(texts.buffers()[1], np.int64, len(texts) + 1, 8 * texts.offset)
    data = np.frombuffer(texts.buffers()[2] or b"", np.uint8)
    before: np.ndarray = np.zeros(len(offsets), np.int64)
    for start in range(offsets[0], offsets[-1], limits.MIB):
        piece = data[start : min(start + limits.MIB, offsets[-1])]
        before += np.searchsorted(np.flatnonzero((piece == ord(",")) | (piece | 0x20 == ord("{"))), offsets - start)
    return np.diff(before)
