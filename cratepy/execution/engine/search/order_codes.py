"""Maps values of any ordered type to integers that compare as the values do, so that one search serves all types.

A column with 'b' and 'd' gets the *codes* 2 and 4. Other values are then encoded to fit in: 'a' as 1, 'c' as 3 and 'e'
as 5. The codes 0 and 6 are left for NULL, so the *span*, which is the number of possible codes, is 7.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import as_large_string, null_mask, to_mask, to_numbers
from cratepy.types import lazy_compute as pc

#: Codes stay below this, also after they are combined with the number of their group.
CODE_MAX: Final = 2**62
#: Strings become Python objects in slices of this many, between which other threads can run.
_CONVERTED_ROWS: Final = 16_384


class OrderCodes:
    """The codes of a column, and a way to compare other values with them.

    Codes are distances from the least value if they fit in ``span_max``. Otherwise they are ranks, with a code left
    free between each two for the values that the column lacks. They lie between 1 and ``span - 2``, which leaves both
    ends for NULL.
    """

    def __init__(self, column: pa.Array, span_max: int) -> None:
        #: The column's distinct values in order if the codes are ranks, or None if they are distances from `_low`.
        self._distinct: np.ndarray | None = None
        self._codes: np.ndarray
        self._nulls = null_mask(column)
        if pa.types.is_string_view(column.type) or pa.types.is_decimal(column.type):
            # Arrow finds and sorts the distinct values, so that only those have to be converted for NumPy.
            encoded = as_large_string(column).dictionary_encode()
            order: np.ndarray = to_numbers(pc.sort_indices(encoded.dictionary)).astype(np.int64)
            self._distinct = _to_comparable(encoded.dictionary.take(order))
            # The appended 0 keeps the lookup valid if all values are NULL, and the dictionary is empty.
            ranks: np.ndarray = np.append(invert_order(order), 0).take(to_numbers(encoded.indices))
        else:
            values = _to_comparable(column)
            if values.dtype.kind == "i" and len(values):
                # Two codes are kept free at each end: one for NULL, and one for the values beyond the column's.
                self._low, high = int(values.min()) - 2, int(values.max()) + 2
                if max(-self._low, high) < CODE_MAX and high - self._low < span_max:
                    self.span = high - self._low + 1
                    self._codes = values.astype(np.int64) - self._low
                    return
            self._distinct, ranks = np.unique(values, return_inverse=True)
        # There are n values, n + 1 gaps around them, and the two codes for NULL. Rank 0 gets the code 2.
        self.span = 2 * len(self._distinct) + 3
        self._codes = 2 * ranks + 2

    def encode_column(self, *, is_descending: bool = False, nulls_first: bool = True) -> np.ndarray:
        """Return the codes of the column itself."""
        return self._arrange(self._codes, self._nulls, is_descending=is_descending, nulls_first=nulls_first)

    def encode(self, others: pa.Array, *, is_descending: bool = False) -> np.ndarray:
        """Return the codes of other values. NULL gets the largest."""
        values = _to_comparable(others)
        if self._distinct is None:
            # All values below the column's get the code 1, and all above them `span - 2`.
            codes = values.astype(np.int64, copy=False).clip(self._low + 1, self._low + self.span - 2) - self._low
        else:
            # The searches count the column's values that are less, and those that are at most equal. In the column 'b',
            # 'd', that gives 0 + 1 + 1 = 2 for 'b', and 1 + 1 + 1 = 3 for 'c'.
            codes = search(self._distinct, values) + search(self._distinct, values, after_equal=True) + 1
        return self._arrange(codes, null_mask(others), is_descending=is_descending, nulls_first=False)

    def _arrange(
        self, codes: np.ndarray, nulls: np.ndarray | None, *, is_descending: bool, nulls_first: bool
    ) -> np.ndarray:
        """Reverse the codes for a descending order, and put NULL at one end."""
        codes = self.span - 1 - codes if is_descending else codes
        return codes if nulls is None else np.where(nulls, 0 if nulls_first else self.span - 1, codes)


def search(ordered: np.ndarray, wanted: np.ndarray, *, after_equal: bool = False) -> np.ndarray:
    """Return the position at which each wanted value would be inserted into a sorted array.

    Numbers are looked up in ascending order, which avoids most cache misses and is six times as fast.
    """
    order = wanted.argsort() if wanted.dtype.kind in "if" else slice(None)
    positions: np.ndarray = np.empty(len(wanted), np.int64)
    positions[order] = ordered.searchsorted(wanted[order], side="right" if after_equal else "left")
    return positions


def invert_order(order: np.ndarray) -> np.ndarray:
    """Return the position of each row, given the row at each position."""
    positions: np.ndarray = np.empty(len(order), np.int64)
    positions[order] = np.arange(len(order))
    return positions


def view_decimals(array: pa.Array, dtype: str) -> np.ndarray:
    """Return a row for each decimal, with its two's complement in pieces of this type, the least significant first."""
    width = array.type.byte_width
    content = np.frombuffer(array.buffers()[1] or b"", np.uint8, len(array) * width, array.offset * width)
    return content.reshape(-1, width).view(dtype)


def _to_comparable(array: pa.Array) -> np.ndarray:
    """Return values that NumPy orders as SQL does. It already takes NaN for the largest float. NULLs are arbitrary."""
    if pa.types.is_decimal(array.type):
        # With the most significant byte first and the sign bit flipped, the bytes compare as the numbers do.
        digits = view_decimals(array, "u1")[:, ::-1].copy()
        digits[:, 0] ^= 0x80
        return digits.view(f"S{array.type.byte_width}").ravel()
    if pa.types.is_string_view(array.type) or pa.types.is_large_string(array.type):
        strings = as_large_string(array).cast(pa.large_binary()).fill_null(b"")
        values: np.ndarray = np.empty(len(array), object)
        for start in range(0, len(array), _CONVERTED_ROWS):
            rows = slice(start, start + _CONVERTED_ROWS)
            values[rows] = strings[rows].to_numpy(zero_copy_only=False)
        return values
    if pa.types.is_boolean(array.type):
        return to_mask(array).astype(np.int8)
    return to_numbers(array.view(pa.int32()) if array.type == pa.date32() else array)
