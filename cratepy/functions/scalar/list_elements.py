"""Takes Arrow lists apart and builds them, for the kernels of arrays and JSON.

The elements of all rows are flattened into one Arrow array, and NumPy arrays record which row each belongs to.

For example, ``[7, 8]``, ``[]`` and ``[9]`` have the values 7, 8, 9, the rows 0, 0, 2, and the lengths 2, 0, 1.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import as_large_string, is_repeated, to_mask, to_numbers
from cratepy.types import lazy_compute as pc
from cratepy.types.memory_checks import batch_bytes_max


class Elements:
    """The flattened elements of a list array, with the length, start and end of each row."""

    def __init__(self, lists: pa.Array) -> None:
        self.values = as_large_string(lists.flatten())
        self.lengths: np.ndarray = to_numbers(pc.list_value_length(lists)).astype(np.int64)
        self.ends = self.lengths.cumsum()
        self.starts = self.ends - self.lengths

    def count_per_row(self, marks: np.ndarray) -> np.ndarray:
        """Return, for each row, how many of its elements are true in the mask ``marks``."""
        # before[i] is the number of marks before element i.
        before = np.concatenate([[0], marks.cumsum()])
        found: np.ndarray = before[self.ends] - before[self.starts]
        return found

    def broadcast(self, operands: pa.Array) -> pa.Array | pa.Scalar | None:
        """Repeat each row's operand once per element of that row. A constant operand gives a scalar.

        Returns None if the repeated strings would exceed the batch size limit.
        """
        plain = as_large_string(operands[:1] if is_repeated(operands) else operands)
        if len(plain) == 1:
            return plain[0]
        if plain.type == pa.large_string():
            # The product adds up the bytes of each row's operand times the number of its elements.
            if to_numbers(pc.binary_length(plain)) @ self.lengths > batch_bytes_max():
                return None
        return plain.take(np.repeat(np.arange(len(plain)), self.lengths))

    @cached_property
    def rows(self) -> np.ndarray:
        """The row of each element."""
        return np.repeat(np.arange(len(self.lengths)), self.lengths)

    def select(self, marks: np.ndarray, is_null: pa.Array | None) -> pa.Array:
        """Return the lists with only the elements that are true in ``marks``."""
        return build_lists(self.count_per_row(marks), self.values.filter(marks), is_null)


def build_lists(lengths: np.ndarray, values: pa.Array, is_null: pa.Array | None = None) -> pa.Array:
    """Return lists of these lengths, which take the values in order."""
    return pa.ListArray.from_arrays(np.append(0, lengths.cumsum()).astype(np.int32), values, mask=is_null)


def expand_ranges(starts: np.ndarray, lengths: np.ndarray) -> np.ndarray:
    """Return all indexes of some ranges. The starts 5 and 1 with the lengths 2 and 3 give 5, 6, 1, 2, 3."""
    # Count 0, 1, 2, ... through the result, and shift each range from its place in the result to its start.
    indexes: np.ndarray = np.repeat(starts - (lengths.cumsum() - lengths), lengths) + np.arange(lengths.sum())
    return indexes


def interleave(arrays: Sequence[pa.Array]) -> pa.Array:
    """Return the first value of each array, then the second of each, and so on."""
    values = pa.concat_arrays(arrays)
    return values.take(np.arange(len(values)).reshape(len(arrays), -1).T.ravel())


def encode_with_rows(
    rows: np.ndarray, values: pa.Array, other_rows: np.ndarray, others: pa.Array
) -> tuple[np.ndarray, np.ndarray]:
    """Return a number for each value and for each of the others. They are equal for equal values of the same row.

    NULL equals NULL here. All values that none of the others equals share one number in each row.

    The number is ``row * (count + 1) + code``, where the code is the value's index among the ``count`` distinct others,
    or ``count`` if it is none of them. With the others "a" and "b", the value "b" in row 2 gets 2 * 3 + 1.
    """
    distinct = _normalize_floats(others).dictionary_encode("encode")
    count = len(distinct.dictionary)
    codes = pc.index_in(_normalize_floats(values), distinct.dictionary).fill_null(count).to_numpy()
    return rows * (count + 1) + codes, other_rows * (count + 1) + distinct.indices.to_numpy()


def is_in_same_row(rows: np.ndarray, values: pa.Array, other_rows: np.ndarray, others: pa.Array) -> np.ndarray:
    """Return a mask of the values that equal one of the others in their row. NULL equals NULL."""
    return to_mask(pc.is_in(*map(pa.array, encode_with_rows(rows, values, other_rows, others))))


def _normalize_floats(values: pa.Array) -> pa.Array:
    """Give equal floats the same bits, by which Arrow hashes them."""
    if not pa.types.is_floating(values.type):
        return values
    # NaN has many bit patterns, and adding 0.0 turns -0.0 into 0.0.
    return pc.if_else(pc.is_nan(values), np.nan, pc.add(values, 0.0))
