"""Finds the rows of one block whose value is in a range or a list: by posting lists, by bisection, or by comparing."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.access_paths import AccessPath, is_closed, is_forced, take_path
from cratepy.resources.work_budget import spend_work
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.column_index import POSTINGS_ROWS_MIN, find_in_postings, request_postings
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.runs import find_run
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types import lazy_compute as pc

#: Up to this many values of an IN list are compared one by one, which is faster than a table lookup.
_COMPARED_VALUES_MAX: Final = 16
#: The number of values that the lowest 16 bits of an integer can have.
_LOW_VALUES: Final = 2**16
#: Rough times in nanoseconds: for a test of any rows, for each row that is picked or string that is compared, and for
#: each value of a list.
_TEST_NS: Final = 12_000
_PICKED_ROW_NS: Final = 10
_STRING_NS: Final = 30
_VALUE_NS: Final = 200


def narrow_positions(
    block: LiveBlock, positions: np.ndarray | None, wanted: ColumnRange, context: StatementContext
) -> np.ndarray:
    """Return those of the positions, or of all rows if None, whose value is in a range."""
    source, values = wanted.source, wanted.values
    compare = _mask_strings if lists_strings(wanted) else mask_numbers
    if positions is not None:
        # An earlier condition has left a few rows, and only those are compared.
        spend_work(_TEST_NS + _PICKED_ROW_NS * len(positions))
        kept: np.ndarray = positions[compare(block, positions, wanted)]
        return kept

    at_once = bool(values) and is_forced(context)
    is_listable = at_once or (bool(values) and block.row_count >= POSTINGS_ROWS_MIN)
    may_use_postings = is_listable and not is_closed(AccessPath.ADAPTIVE_INDEXES, context)
    if may_use_postings:
        # `host IN ('a', 'b')` joins the posting lists of the two hosts, if the column has any.
        found = find_in_postings(block, source, values, at_once=at_once)
        if found is not None:
            take_path(AccessPath.ADAPTIVE_INDEXES, context)
            return found

    # `ts >= 5` in a block that is sorted by `ts` is a binary search.
    found = _search_sorted(block, wanted)
    if found is not None:
        return found

    comparisons_per_row = min(len(values) or 2, _COMPARED_VALUES_MAX)
    spend_work(_TEST_NS + block.row_count * comparisons_per_row + _VALUE_NS * len(values))
    found = compare(block, None, wanted).nonzero()[0]
    if may_use_postings:
        request_postings(block, source, matches=len(found))
    return found


def drop_proven_bounds(block: LiveBlock, wanted: ColumnRange) -> ColumnRange | None:
    """Return the range without the bounds that the block's statistics satisfy, or None if all its rows are in it.

    For a block with the times 10 to 20, ``ts BETWEEN 5 AND 15`` becomes ``ts <= 15``.
    """
    if wanted.values:
        return None if lists_strings(wanted) and is_constant_among(block, wanted) else wanted
    chunk: Any = block.chunk_metadata(wanted.source)
    if chunk is None or chunk.null_count:
        return wanted  # A NULL is in no range, so the rows have to be tested.
    if chunk.minimum is None or not isinstance(chunk.maximum, int | float):
        return wanted  # A chunk with NaN has no maximum.
    low: Any = wanted.minimum
    high: Any = wanted.maximum
    if low is not None and low <= chunk.minimum:
        low = None
    if high is not None and high >= chunk.maximum:
        high = None
    if low is None and high is None:
        return None
    return ColumnRange(wanted.source, low, high, is_null=False)


def lists_strings(wanted: ColumnRange) -> bool:
    """Return True if an exact range is one of strings. Such a range is always a list of values."""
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
    if not isinstance(block.stored, StoredBlock):
        return False
    chunk = block.stored.chunk_metadata(wanted.source)
    if chunk is None or chunk.null_count:
        return False
    return chunk.minimum == chunk.maximum and chunk.minimum in wanted.values


def mask_numbers(block: LiveBlock, positions: np.ndarray | None, wanted: ColumnRange) -> np.ndarray:
    """Return a mask of the rows at ``positions`` (or of all rows) whose number or time is in the range."""
    low: Any = wanted.minimum
    high: Any = wanted.maximum
    numbers, is_valid = block.numbers(wanted.source, positions)
    # Without a type of its own, a bound would be rounded to the column's single precision.
    as_bound: Any = np.float64 if numbers.dtype.kind == "f" else int
    mask: np.ndarray
    if wanted.values:
        # n IN (1, 5)
        mask = _is_among(numbers, list(map(as_bound, wanted.values)))
    elif high is None and low is None:
        # n IS NOT NULL
        mask = np.ones(len(numbers), bool)
    elif high is None:
        # x >= 5, which NaN passes, because SQL sorts it above all numbers.
        mask = ~(numbers < as_bound(low))
    else:
        # x <= 9, or x BETWEEN 5 AND 9
        mask = numbers <= as_bound(high)
        if low is not None:
            mask &= numbers >= as_bound(low)
    return mask if is_valid is None else mask & is_valid


def _mask_strings(block: LiveBlock, positions: np.ndarray | None, wanted: ColumnRange) -> np.ndarray:
    """Return a mask of the rows at ``positions`` (or of all rows) whose string is among the range's values."""
    if block.selection is not None:
        if positions is not None:
            return _mask_strings(block.with_deleted, block.selection[positions], wanted)
        return _mask_strings(block.with_deleted, None, wanted)[block.selection]
    cached_codes = block.find_cached(wanted.source, "by value")
    is_small_block = positions is None and block.row_count < POSTINGS_ROWS_MIN
    if cached_codes or is_small_block or has_small_dictionary(block, wanted.source):
        # Each wanted string is turned into its code once, and the rows are compared as numbers.
        row_codes, code_of = cached_codes or block.codes_by_value(wanted.source)
        wanted_codes = [code_of[value] for value in wanted.values if value in code_of]
        return _is_among(row_codes if positions is None else row_codes[positions], wanted_codes)

    compared_rows = block.row_count if positions is None else len(positions)
    spend_work(4 * _TEST_NS + _STRING_NS * compared_rows + _VALUE_NS * len(wanted.values))
    if positions is None:
        # A segment compares its stored bytes without filling the cache with the column.
        stored_mask = block.match_strings(wanted.source, wanted.values)
        if stored_mask is not None:
            return stored_mask
    strings = block.column(wanted.source, positions).cast(pa.large_string())
    mask: np.ndarray = pc.is_in(strings, pa.array(wanted.values, strings.type)).to_numpy(zero_copy_only=False)
    return mask


def _search_sorted(block: LiveBlock, wanted: ColumnRange) -> np.ndarray | None:
    """Return the positions of the rows in a range of the integers or times that a block is sorted by, or else None."""
    source = wanted.source
    if block.time_slice is not None or len(wanted.values) > 1:
        return None
    if find_run(block.live.segment.runs, block.index).sorted_by[:1] != (source,):
        return None
    kind = block.layout.type_of(source)
    chunk = block.chunk_metadata(source)
    if chunk is None or chunk.null_count:
        return None
    if not (kind.is_integer or kind.is_timestamp) or type(chunk.minimum) is not int:
        return None  # After a widening, the stored values may be of another kind, or in another order.
    numbers, _ = block.numbers(source, None)
    low: Any = wanted.minimum
    high: Any = wanted.maximum
    first = 0 if low is None else bisect_left(numbers, low)
    end = len(numbers) if high is None else bisect_right(numbers, high, first)
    spend_work(_TEST_NS + end - first)
    return np.arange(first, end)


def _is_among(numbers: np.ndarray, values: Sequence[Any]) -> np.ndarray:
    """Return a mask of the numbers that equal one of ``values``."""
    if not values:
        return np.zeros(len(numbers), bool)
    if len(values) > _COMPARED_VALUES_MAX:
        return _is_in_long_list(numbers, np.array(values))
    mask: np.ndarray = numbers == values[0]
    for value in values[1:]:
        mask |= numbers == value
    return mask


def _is_in_long_list(numbers: np.ndarray, listed: np.ndarray) -> np.ndarray:
    """Return what ``np.isin`` does, but without sorting the numbers if the listed integers are far apart, like ids.

    A table of their lowest bits rules out most numbers, and only the others are searched for in the list.
    """
    listed = np.sort(listed)
    if listed.dtype.kind != "i" or int(listed[-1]) - int(listed[0]) < _LOW_VALUES:
        return np.isin(numbers, listed)
    is_listed: np.ndarray = np.zeros(_LOW_VALUES, bool)
    is_listed[listed.astype(np.uint16)] = True
    mask: np.ndarray = is_listed.take(numbers.astype(np.uint16))
    candidates = numbers[mask]
    mask[mask.nonzero()] = listed.take(listed.searchsorted(candidates), mode="clip") == candidates
    return mask
