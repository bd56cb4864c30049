"""Computes the order of rows by a sort key. This order is part of the segment format.

Every column ascends, with NULLs last. Strings compare by their UTF-8 bytes, and floats by IEEE 754's total order, in
which -0.0 precedes 0.0 and a NaN sorts by its bits. Rows with equal keys keep their order.

Each column is reduced to small integers, and those are packed with the row's number into one 64-bit word. NumPy sorts
such words with SIMD, ten times as fast as Arrow sorts by several columns.

For example, the rows (b, 7), (a, 8), (a, 7) have the *ranks* (1, 0), (0, 1), (0, 0). These combine like digits into 2,
1, 0, so the last row sorts first.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.storage.chunks.dictionary_arrays import is_dictionary
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import from_numpy, is_fixed_width, view_numbers

#: Integers that differ by more than this are numbered consecutively before they are packed.
_RANGE_MAX: Final = 2**36

#: A uint64 for each row that sorts as its value does, and a bound that all of them are below.
_Ranks = tuple[np.ndarray, int]


def is_sortable(storage_type: pa.DataType) -> bool:
    """Return True if rows can be sorted by a column of this storage type."""
    is_other = pa.types.is_boolean(storage_type) or pa.types.is_decimal(storage_type)
    return is_fixed_width(storage_type) or storage_type == pa.string() or is_other


def find_order(columns: Sequence[pa.Array]) -> np.ndarray | None:
    """Return the positions of the rows in sorted order (uint32), or None if they are in order already.

    There is at least one column, and any of them may be a dictionary array. Takes about 20 bytes of memory a row.
    """
    rows = len(columns[0])
    row_bits = rows.bit_length()
    room = 1 << (64 - row_bits)
    ranks, count = _rank(columns[0])
    for column in columns[1:]:
        column_ranks, rank_count = _rank(column)
        if count * rank_count > room:
            ranks, count = _renumber(from_numpy(ranks, pa.uint64()))
        if count * rank_count >= 2**64:
            column_ranks, rank_count = _renumber(from_numpy(column_ranks, pa.uint64()))
        ranks *= np.uint64(rank_count)
        ranks += column_ranks
        count *= rank_count
    if (ranks[1:] >= ranks[:-1]).all():
        return None
    if count > room:
        return ranks.argsort(kind="stable").astype(np.uint32)
    ranks <<= np.uint64(row_bits)
    ranks |= np.arange(rows, dtype=np.uint32)
    ranks.sort()
    ranks &= np.uint64((1 << row_bits) - 1)
    return ranks.astype(np.uint32)


def _rank(array: pa.Array) -> _Ranks:
    """Return new ranks for the values of an array."""
    if array.null_count == len(array):
        return np.zeros(len(array), np.uint64), 1
    if is_dictionary(array):
        return _spread(*_rank(array.dictionary), array.indices)
    if pa.types.is_floating(array.type):
        bits = array.view(f"int{array.type.bit_width}")
        numbers = view_numbers(bits)
        # Negative floats descend as their bits ascend, so all but their sign bit is inverted.
        ordered = numbers ^ ((numbers >> (array.type.bit_width - 1)) & np.iinfo(numbers.dtype).max)
        is_valid = array.is_valid().to_numpy(zero_copy_only=False) if array.null_count else None
        return _renumber(from_numpy(ordered, bits.type, is_valid))
    if is_fixed_width(array.type) and not array.null_count:
        numbers = view_numbers(array)
        low, high = int(numbers.min()), int(numbers.max())
        if high - low < _RANGE_MAX:
            return np.subtract(numbers, low, dtype=np.int64).view(np.uint64), high - low + 1
    return _renumber(array)


def _renumber(array: pa.Array) -> _Ranks:
    """Return the position of each value among the array's distinct values in ascending order."""
    encoded = array.dictionary_encode()
    ranks: np.ndarray = np.empty(len(encoded.dictionary), np.uint64)
    ranks[view_numbers(pc.array_sort_indices(encoded.dictionary))] = np.arange(len(ranks))
    return _spread(ranks, len(ranks), encoded.indices)


def _spread(ranks: np.ndarray, count: int, indices: pa.Array) -> _Ranks:
    """Return the ranks of rows, given those of the values in their dictionary."""
    if not indices.null_count:
        return ranks[view_numbers(indices)], count
    with_null: np.ndarray = np.append(ranks, np.uint64(count))
    return with_null[view_numbers(indices.cast(pa.int32()).fill_null(pa.scalar(len(ranks), pa.int32())))], count + 1


def invert_order(order: np.ndarray) -> np.ndarray:
    """Return the position of each row in a permutation of the rows."""
    positions: np.ndarray = np.empty(len(order), np.intp)
    positions[order] = np.arange(len(order))
    return positions
