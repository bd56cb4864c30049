"""Keeps columns of strings and floats dictionary-encoded on their way through a merge.

Expanding a dictionary and building it again copies and hashes every row's value. Joining Arrow dictionary arrays hashes
only the distinct values, and maps the rows' small indices.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.types.fixed_width import view_numbers

#: The rows are weighed one by one only if a string is this much longer than twice the average.
_SHORT_BYTES: Final = 64


def is_dictionary(array: pa.Array) -> bool:
    return isinstance(array, pa.DictionaryArray)


def listed_values(array: pa.Array) -> pa.Array:
    """Return the dictionary of a dictionary array, and any other array itself."""
    return array.dictionary if is_dictionary(array) else array


def expand(array: pa.Array) -> pa.Array:
    """Decode a dictionary array to a plain array of its values. Return any other array unchanged."""
    return array.dictionary_decode() if is_dictionary(array) else array


def expanded_bytes(array: pa.Array) -> int:
    """Return the size that the array has, or about the size that it would have once it is expanded."""
    if not is_dictionary(array):
        return int(array.nbytes)
    values = array.dictionary
    if values.type != pa.string():
        return int(len(array) * values.type.byte_width)
    offsets = np.frombuffer(values.buffers()[1], np.int32, len(values) + 1, 4 * values.offset)
    lengths, mean = offsets[1:] - offsets[:-1], int(offsets[-1] - offsets[0]) // max(len(values), 1)
    if lengths.max(initial=0) <= 2 * mean + _SHORT_BYTES:
        return (mean + 4) * len(array)
    return int(lengths.take(_valid_indices(array)).sum()) + 4 * len(array)


def concatenate(arrays: Sequence[pa.Array]) -> pa.Array:
    """Join arrays of one type of values, of which any may be a dictionary array.

    The result is a dictionary array if that saves hashing at least half of the rows.
    """
    if len(arrays) == 1:
        return arrays[0]
    listed = [listed_values(array) for array in arrays]
    if 2 * sum(map(len, listed)) > sum(map(len, arrays)):
        return pa.concat_arrays([expand(array) for array in arrays])
    values = pa.concat_arrays(listed)
    # Floats are compared by their bits, which keeps -0.0 apart from 0.0.
    bits = values if values.type == pa.string() else values.view(f"int{values.type.bit_width}")
    encoded, parts, first = bits.dictionary_encode(), [], 0
    for array, array_values in zip(arrays, listed, strict=True):
        codes = encoded.indices.slice(first, len(array_values))
        parts.append(codes.take(array.indices) if is_dictionary(array) else codes)
        first += len(array_values)
    return pa.DictionaryArray.from_arrays(pa.concat_arrays(parts), encoded.dictionary.view(values.type), safe=False)


def drop_unused_values(array: pa.DictionaryArray) -> pa.DictionaryArray:
    """Return the same rows with a dictionary of only the values that they have."""
    is_used: np.ndarray = np.zeros(len(array.dictionary), bool)
    is_used[_valid_indices(array)] = True
    if is_used.all():
        return array
    codes = pa.array(np.cumsum(is_used, dtype=np.int32) - 1).take(array.indices)
    return pa.DictionaryArray.from_arrays(codes, array.dictionary.filter(pa.array(is_used)), safe=False)


def _valid_indices(array: pa.DictionaryArray) -> np.ndarray:
    """Return the dictionary index of each row that is not NULL."""
    return view_numbers(array.indices.drop_null() if array.null_count else array.indices)
