"""Finds the rows of one block whose value is in a range or a list: by posting lists, by bisection, or by comparing."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.column_index import POSTINGS_ROWS_MIN, find_in_postings, request_postings
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.runs import find_run
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types import lazy_compute as pc
from cratepy.work_budget import spend_work

#: Up to this many values of an IN list are compared one by one, which is faster than a table lookup.
_COMPARED_VALUES_MAX: Final = 16
#: Rough times in nanoseconds: for a test of any rows, for each row that is picked or string that is compared, and for
#: each value of a list.
_TEST_NS: Final = 12_000
_PICKED_ROW_NS: Final = 10
_STRING_NS: Final = 30
_VALUE_NS: Final = 200


def narrow_positions(
    block: LiveBlock, positions: np.ndarray | None, wanted: ColumnRange, *, builds_postings: bool
) -> np.ndarray:
    """Return those of the positions, or of all rows if None, whose value is in a range.

    With ``builds_postings``, missing posting lists are built at once, and used however many rows match.
    """
    source, values = wanted.source, wanted.values
    test = _test_strings if lists_texts(wanted) else mask_in_range
    if positions is not None:
        spend_work(_TEST_NS + _PICKED_ROW_NS * len(positions))
        kept: np.ndarray = positions[test(block, positions, wanted)]
        return kept
    if values and (found := find_in_postings(block, source, values, at_once=builds_postings)) is not None:
        return found
    if (found := _search_sorted(block, wanted)) is not None:
        return found
    spend_work(_TEST_NS + block.row_count * min(len(values) or 2, _COMPARED_VALUES_MAX) + _VALUE_NS * len(values))
    found = test(block, None, wanted).nonzero()[0]
    if values:
        request_postings(block, source, matches=len(found))
    return found


def _search_sorted(block: LiveBlock, wanted: ColumnRange) -> np.ndarray | None:
    """Return the positions of the rows in a range of the integers or times that a block is sorted by, or else None."""
    runs, source = block.live.segment.runs, wanted.source
    if block.time_slice is not None or len(wanted.values) > 1 or find_run(runs, block.index).sorted_by[:1] != (source,):
        return None
    kind, chunk = block.layout.type_of(source), block.chunk_metadata(source)
    # After a widening, the stored values may be of another kind, or in another order.
    if (
        not (kind.is_integer or kind.is_timestamp)
        or chunk is None
        or chunk.null_count
        or type(chunk.minimum) is not int
    ):
        return None
    numbers = block.numbers(source, None)[0]
    low: Any = wanted.minimum
    high: Any = wanted.maximum
    first = 0 if low is None else bisect_left(numbers, low)
    end = len(numbers) if high is None else bisect_right(numbers, high, first)
    spend_work(_TEST_NS + end - first)
    return np.arange(first, end)


def lists_texts(wanted: ColumnRange) -> bool:
    """Return True if the range's minimum is a string."""
    return isinstance(wanted.minimum, str)


def has_small_dictionary(block: LiveBlock, source: str) -> bool:
    """Return True if the block stores the column with a dictionary that is small enough to look strings up in."""
    chunk = block.chunk_metadata(source)
    return (
        chunk is not None
        and chunk.encoding is Encoding.DICTIONARY
        and chunk.count <= limits.ROW_SELECTION_DICTIONARY_VALUES_MAX
    )


def is_constant_among(block: LiveBlock, wanted: ColumnRange) -> bool:
    """Return True if all rows of a block have one of the range's strings, as is usual in the column that sorts it."""
    chunk = block.stored.chunk_metadata(wanted.source) if isinstance(block.stored, StoredBlock) else None
    return chunk is not None and not chunk.null_count and chunk.minimum == chunk.maximum in wanted.values


def mask_in_range(block: LiveBlock, positions: np.ndarray | None, wanted: ColumnRange) -> np.ndarray:
    """Return a mask of the rows at ``positions`` (or of all rows) whose number is in the range."""
    low: Any = wanted.minimum
    high: Any = wanted.maximum
    numbers, is_valid = block.numbers(wanted.source, positions)
    # Without a type of its own, a bound would be rounded to the column's single precision.
    typed: Any = np.float64 if numbers.dtype.kind == "f" else int
    flags: np.ndarray
    if wanted.values:
        flags = _is_among(numbers, [typed(value) for value in wanted.values])
    elif high is None and low is None:
        flags = np.ones(len(numbers), bool)
    elif high is None:
        flags = ~(numbers < typed(low))  # NaN sorts above all numbers.
    else:
        flags = numbers <= typed(high)
        if low is not None:
            flags &= numbers >= typed(low)
    return flags if is_valid is None else flags & is_valid


def _test_strings(block: LiveBlock, positions: np.ndarray | None, wanted: ColumnRange) -> np.ndarray:
    """Return a mask of the rows whose string is among the range's values."""
    coded = block.find_cached(wanted.source, "by value")
    if (
        coded
        or has_small_dictionary(block, wanted.source)
        or (positions is None and block.row_count < POSTINGS_ROWS_MIN)
    ):
        numbers, codes = coded or block.codes_by_value(wanted.source)
        found = [codes[value] for value in wanted.values if value in codes]
        return _is_among(numbers if positions is None else numbers[positions], found)
    rows = block.row_count if positions is None else len(positions)
    spend_work(4 * _TEST_NS + _STRING_NS * rows + _VALUE_NS * len(wanted.values))
    if positions is None and (mask := block.match_strings(wanted.source, wanted.values)) is not None:
        return mask
    strings = block.column(wanted.source, positions).cast(pa.large_string())
    flags: np.ndarray = pc.is_in(strings, pa.array(wanted.values, strings.type)).to_numpy(zero_copy_only=False)
    return flags


def _is_among(numbers: np.ndarray, values: Sequence[Any]) -> np.ndarray:
    """Return a boolean mask of the numbers that equal one of ``values``."""
    if not 0 < len(values) <= _COMPARED_VALUES_MAX:
        return np.isin(numbers, values) if values else np.zeros(len(numbers), bool)
    flags: np.ndarray = numbers == values[0]
    for value in values[1:]:
        flags |= numbers == value
    return flags
