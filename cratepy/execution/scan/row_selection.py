"""Applies a scan's simple conditions while its blocks are listed, so that a selective scan becomes a small input.

``host = 'a' AND ts >= 5 AND ts < 9`` takes a few NumPy calls for each block. A string is looked up in the block's
posting lists or, until those are built, its dictionary code is compared; numbers are compared only in the rows that are
left; and a block whose bounds lie inside a range is not tested at all. The conditions are exact
(:func:`pruning.exact_ranges`), so they leave the filter, and columns that only they refer to are not read.

Selective conditions are looked up in column indexes first (:mod:`cratepy.storage.read.column_index`).

If many rows pass, the engine filters faster because it uses all threads. The selection is then abandoned. The
conditions that are left may still be tested on dictionaries (:mod:`dictionary_filters`).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import compress
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.scan.block_rows import BlockRows, row_count
from cratepy.execution.scan.block_scan import BlockScan
from cratepy.execution.scan.pruning import exact_ranges
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.expressions import Expression, conjuncts
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Limit, Scan
from cratepy.model.plan.walk import conjunction
from cratepy.model.settings.access_paths import Declined, is_forced, pays
from cratepy.records import dataclass
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.column_index import IndexSearch, find_in_postings
from cratepy.storage.read.scanning import LiveBlock
from cratepy.types import lazy_compute as pc

#: Comparing a dictionary code is this many times as fast as comparing a number.
_CODES_PER_NUMBER: Final = 16
#: Up to this many values of an IN list are compared one by one, which is faster than a table lookup.
_COMPARED_VALUES_MAX: Final = 16
#: Up to this many rows are tested however many pass. That covers the blocks at both ends of a time range.
_ALWAYS_TESTED_ROWS: Final = 12 * limits.SEGMENT_BLOCK_ROWS
#: Up to this many blocks of a sorted run count as one, because that many times fewer of their rows pass.
_RUN_BLOCKS_MAX: Final = 16
#: After this many rows, those that have passed are taken to predict the total.
_SAMPLE_ROWS: Final = 2 * limits.SEGMENT_BLOCK_ROWS


@dataclass(frozen=True, slots=True)
class RowSelection:
    """The conditions of a scan that are applied to its blocks directly, and the rest of its filter."""

    #: The cheapest and most selective come first.
    ranges: Sequence[ColumnRange]
    remaining_filter: Expression | None
    #: True if the first range is tested on dictionary codes, which is as fast as a column index.
    uses_codes: bool
    #: True if missing posting lists are built at once, and used however many rows match.
    builds_postings: bool

    def apply(self, blocks: Sequence[BlockRows], limit: int | None) -> list[BlockRows] | None:
        """Return the rows of the blocks that are in all ranges, or None if testing them here does not pay.

        Once ``limit`` such rows are found, the remaining blocks are left out, so the result may have more than
        ``limit`` rows.
        """
        undecided = list(map(self._undecided_ranges, blocks))
        total = row_count(list(compress(blocks, undecided)))
        cost = sum([_weigh_rows(block, ranges[0]) for block, ranges in zip(blocks, undecided, strict=True) if ranges])
        if cost > limits.ROW_SELECTION_ROWS_MAX * (_CODES_PER_NUMBER if self.uses_codes else 1):
            return None
        found, kept, tested, passed = [], 0, 0, 0
        for block, ranges in zip(blocks, undecided, strict=True):
            selected = self._select(block, ranges)
            if count := selected.row_count:
                found.append(selected)
            kept += count
            if limit is not None and kept >= limit:
                break
            if ranges and cost > _ALWAYS_TESTED_ROWS:
                tested, passed = tested + block.row_count, passed + count
                expected = passed if tested < _SAMPLE_ROWS else max(passed, passed * total // (2 * tested))
                if expected > limits.SMALL_FRAGMENT_ROWS_MAX:
                    return None
        return found

    def select(self, block: BlockRows) -> BlockRows:
        """Return the rows of one block that are in all ranges."""
        return self._select(block, self._undecided_ranges(block))

    def restrict(self, bounds: ColumnRange) -> RowSelection:
        """Return a selection that also keeps a column of integers or times within the bounds."""
        for index, own in enumerate(self.ranges):
            if own.source == bounds.source and not own.values:
                lows: list[Any] = [one for one in (own.minimum, bounds.minimum) if one is not None]
                highs: list[Any] = [one for one in (own.maximum, bounds.maximum) if one is not None]
                both = ColumnRange(own.source, max(lows, default=None), min(highs, default=None), is_null=False)
                return replace(self, ranges=[*self.ranges[:index], both, *self.ranges[index + 1 :]])
        return replace(self, ranges=[*self.ranges, bounds] if self.uses_codes else [bounds, *self.ranges])

    def cost_rows(self, block: BlockRows) -> int:
        """Return the cost of :meth:`select` as a number of rows whose values are compared."""
        return block.row_count // (_CODES_PER_NUMBER if self.uses_codes else 1)

    def _undecided_ranges(self, block: BlockRows) -> list[ColumnRange]:
        """Return the ranges that the block's statistics do not prove for all its rows, without the proven bounds."""
        return [one for wanted in self.ranges if (one := _undecided(block, wanted))]

    def _select(self, block: BlockRows, ranges: Sequence[ColumnRange]) -> BlockRows:
        positions = block.positions
        for wanted in ranges:
            is_listed = positions is None and _is_text(wanted) and _has_dictionary(block.block, wanted.source)
            if is_listed:
                positions = find_in_postings(block.block, wanted.source, wanted.values, at_once=self.builds_postings)
            if positions is None or not is_listed:
                flags = (_test_strings if _is_text(wanted) else _test_numbers)(block.block, positions, wanted)
                positions = flags.nonzero()[0] if positions is None else positions[flags]
            if not len(positions):
                break
        return block if positions is None else block.with_positions(positions)


NO_CONDITIONS: Final = RowSelection((), None, uses_codes=False, builds_postings=False)


def select_rows(scan: BlockScan) -> Sequence[BlockRows] | Declined | None:
    """Return the rows that column indexes and the scan's simple conditions leave, and take those out of its filter."""
    if scan.filter is None or not (listed := scan.list_blocks()):
        return None
    context, blocks = scan.context, listed
    selection = plan_row_selection(scan.plan, blocks, context)
    if pays(context, selection is None or not selection.uses_codes):
        blocks = _search_column_indexes(blocks, IndexSearch(scan.ranges, at_once=is_forced(context)))
    if selection is not None:
        parent = scan.parents[0] if scan.parents and selection.remaining_filter is None else None
        limit = limit_end(parent, context) if isinstance(parent, Limit) else None
        if (selected := selection.apply(blocks, limit)) is not None:
            scan.filter, scan.limit = selection.remaining_filter, limit
            return selected
    if row_count(blocks) < row_count(listed):
        return blocks
    return Declined("too many rows pass the comparisons" if selection else "no condition is a plain comparison")


def _search_column_indexes(blocks: Sequence[BlockRows], search: IndexSearch) -> Sequence[BlockRows]:
    """Narrow each whole block to the candidates that an index reports for it, if any does. Drop those without any."""
    found = ((block, search.candidate_rows(block.block) if block.positions is None else None) for block in blocks)
    return [block if rows is None else block.with_positions(rows) for block, rows in found if rows is None or len(rows)]


def mask_numbers(blocks: Sequence[BlockRows], wanted: ColumnRange, block_index: int) -> np.ndarray | None:
    """Return a mask of one block's rows whose number or time is within the range's bounds, or None if all are."""
    block = blocks[block_index]
    undecided = _undecided(block, ColumnRange(wanted.source, wanted.minimum, wanted.maximum))
    return None if undecided is None else _test_numbers(block.block, block.positions, undecided)


def plan_row_selection(scan: Scan, blocks: Sequence[BlockRows], context: StatementContext) -> RowSelection | None:
    """Choose the conditions that are applied to the blocks directly. Return None if there are none."""
    largest = max(blocks, key=lambda block: block.row_count).block
    is_small = row_count(blocks) <= limits.EAGER_SCAN_ROWS_MAX
    ranges: list[ColumnRange] = []
    remaining = conjuncts(scan.filter)
    for wanted, conditions in exact_ranges(scan, context):
        if is_small or not _is_text(wanted) or _has_dictionary(largest, wanted.source):
            ranges.append(wanted)
            taken = set(map(id, conditions))
            remaining = [condition for condition in remaining if id(condition) not in taken]
    if not ranges:
        return None
    ordered = sorted(ranges, key=lambda one: (not _is_text(one), not one.values))
    uses_codes = _is_text(ordered[0]) and _has_dictionary(largest, ordered[0].source)
    rest = conjunction(remaining) if remaining else None
    return RowSelection(ordered, rest, uses_codes=uses_codes, builds_postings=is_forced(context))


def _is_text(wanted: ColumnRange) -> bool:
    """Return True if the range's minimum is a string."""
    return isinstance(wanted.minimum, str)


def _has_dictionary(block: LiveBlock, source: str) -> bool:
    """Return True if the block stores the column with a dictionary that is small enough to look strings up in."""
    chunk = block.chunk_metadata(source)
    return (
        chunk is not None
        and chunk.encoding is Encoding.DICTIONARY
        and chunk.count <= limits.ROW_SELECTION_DICTIONARY_VALUES_MAX
    )


def _undecided(block: BlockRows, wanted: ColumnRange) -> ColumnRange | None:
    """Return the range without the bounds that the block's statistics satisfy, or None if all its rows are in it."""
    chunk: Any = None if wanted.values else block.statistics(wanted.source)
    # A chunk with NaN has no maximum.
    if chunk is None or chunk.null_count or chunk.minimum is None or not isinstance(chunk.maximum, int | float):
        return wanted
    low = None if wanted.minimum is None or wanted.minimum <= chunk.minimum else wanted.minimum
    high = None if wanted.maximum is None or wanted.maximum >= chunk.maximum else wanted.maximum  # type: ignore[operator]
    return None if low is None and high is None else ColumnRange(wanted.source, low, high, is_null=False)


def _weigh_rows(block: BlockRows, wanted: ColumnRange) -> int:
    """Return the rows that testing a block counts as. A range of time cuts through all blocks of a sorted run."""
    return block.row_count // min(block.count_overlapping(wanted.source), _RUN_BLOCKS_MAX)


def _test_numbers(block: LiveBlock, positions: np.ndarray | None, wanted: ColumnRange) -> np.ndarray:
    """Return a mask of the rows at ``positions`` (or of all rows) whose number is in the range."""
    low: Any = wanted.minimum
    high: Any = wanted.maximum
    numbers, is_valid = block.numbers(wanted.source, positions)
    # Without a type of its own, a bound would be rounded to the column's single precision.
    typed: Any = np.float64 if numbers.dtype.kind == "f" else int
    flags: np.ndarray
    if wanted.values:
        flags = _is_among(numbers, [typed(value) for value in wanted.values])
    elif high is None:
        flags = ~(numbers < typed(low))  # NaN sorts above all numbers.
    else:
        flags = numbers <= typed(high)
        if low is not None:
            flags &= numbers >= typed(low)
    return flags if is_valid is None else flags & is_valid


def _test_strings(block: LiveBlock, positions: np.ndarray | None, wanted: ColumnRange) -> np.ndarray:
    """Return a mask of the rows whose string is among the range's values."""
    if _has_dictionary(block, wanted.source) and (coded := block.codes_by_value(wanted.source)) is not None:
        numbers, codes = coded
        found = [codes[value] for value in wanted.values if value in codes]
        return _is_among(numbers if positions is None else numbers[positions], found)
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
