"""Applies a scan's simple conditions while its blocks are listed, so that a selective scan becomes a small input.

``host = 'a' AND ts >= 5 AND ts < 9`` takes a few NumPy calls for each block. A string or an integer is looked up in the
block's posting lists or, until those are built, compared; numbers are compared only in the rows that are
left; and a block whose bounds lie inside a range is not tested at all. The conditions are exact
(:class:`pruning.FilterBounds`), so they leave the filter, and columns that only they refer to are not read.

Directories of series may have decided conditions while the blocks were listed (:mod:`series_filters`). Otherwise,
selective conditions are looked up in column indexes first (:mod:`cratepy.storage.read.column_index`).

If many rows pass, the engine filters faster because it uses all threads. The selection is then abandoned. The
conditions that are left may still be tested on dictionaries (:mod:`dictionary_filters`).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import IntEnum, auto
from itertools import compress
from operator import attrgetter, itemgetter
from typing import Any, Final

import msgspec
import numpy as np
from msgspec.structs import replace

from cratepy import limits
from cratepy.execution.scan.block_rows import BlockRows, find_decided, row_count
from cratepy.execution.scan.block_scan import BlockScan
from cratepy.execution.scan.range_tests import (
    has_small_dictionary,
    is_constant_among,
    lists_texts,
    mask_in_range,
    narrow_positions,
)
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.relations import Limit
from cratepy.model.settings.access_paths import Declined, is_forced, pays
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.column_index import (
    IndexSearch,
    has_postings,
)

#: Comparing a dictionary code is this many times as fast as comparing a number.
_CODES_PER_NUMBER: Final = 16
#: Up to this many rows are tested however many pass. That covers the blocks at both ends of a time range.
_ALWAYS_TESTED_ROWS: Final = 12 * limits.SEGMENT_BLOCK_ROWS
#: Up to this many blocks of a sorted run count as one, because that many times fewer of their rows pass.
_RUN_BLOCKS_MAX: Final = 16
#: After this many rows, those that have passed are taken to predict the total.
_SAMPLE_ROWS: Final = 2 * limits.SEGMENT_BLOCK_ROWS
#: Posting lists count as present if at most this many rows lack them. Those of the write buffer often do.
_UNLISTED_ROWS: Final = 2 * limits.SEGMENT_BLOCK_ROWS


class _Rank(IntEnum):
    """The order in which ranges are tested: the cheapest and most selective first."""

    CODES = auto()
    STRINGS = auto()
    NUMBERS = auto()
    RANGE = auto()


class RowSelection(msgspec.Struct, frozen=True):
    """The conditions of a scan that are applied to its blocks directly."""

    #: The cheapest and most selective come first.
    ranges: Sequence[ColumnRange]
    #: The conditions that the ranges stand for, as a mask.
    conditions: int
    #: True if the first range is tested on dictionary codes or has posting lists, which is as fast as a column index.
    uses_codes: bool
    #: True if missing posting lists are built at once, and used however many rows match.
    builds_postings: bool
    #: The conditions that the range of each source stands for.
    by_source: Mapping[str, int]

    def apply(self, blocks: Sequence[BlockRows], limit: int | None) -> list[BlockRows] | None:
        """Return the rows of the blocks that are in all ranges, or None if testing them here does not pay.

        Once ``limit`` such rows are found, the remaining blocks are left out, so the result may have more than
        ``limit`` rows.
        """
        undecided = list(map(self.list_undecided, blocks))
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
        return self._select(block, self.list_undecided(block))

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

    def list_undecided(self, block: BlockRows) -> list[ColumnRange]:
        """Return the ranges that the block's statistics do not prove for all its rows, without the proven bounds."""
        ranges = self.ranges
        if block.decided:
            ranges = [wanted for wanted in ranges if self.by_source.get(wanted.source, -1) & ~block.decided]
        return [one for wanted in ranges if (one := _undecided(block, wanted))]

    def _select(self, block: BlockRows, ranges: Sequence[ColumnRange]) -> BlockRows:
        positions, live = block.positions, block.block
        for wanted in ranges:
            positions = narrow_positions(live, positions, wanted, builds_postings=self.builds_postings)
            if not len(positions):
                break
        return block if positions is None else block.with_positions(positions)


NO_CONDITIONS: Final = RowSelection((), 0, uses_codes=False, builds_postings=False, by_source={})


def select_rows(scan: BlockScan) -> Sequence[BlockRows] | Declined | None:
    """Return the rows that column indexes and the scan's simple conditions leave, and take those out of its filter."""
    if scan.is_filtered or not (listed := scan.list_blocks()):
        return None
    context, blocks, program = scan.context, listed, scan.program
    decided = find_decided(listed) & program.all_conditions
    scan.applied |= decided
    selection = plan_row_selection(scan, blocks)
    if not decided and pays(context, selection is None or not selection.uses_codes):
        blocks = _search_column_indexes(blocks, IndexSearch(scan.ranges, at_once=is_forced(context)))
    if selection is not None:
        conditions = selection.conditions | decided
        parent = program.parents[0] if program.parents and conditions == program.all_conditions else None
        limit = limit_end(parent, context) if isinstance(parent, Limit) else None
        if (selected := selection.apply(blocks, limit)) is not None:
            scan.applied, scan.limit = conditions, limit
            return selected
    if any(block.decided for block in listed) or row_count(blocks) < row_count(listed):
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
    return None if undecided is None else mask_in_range(block.block, block.positions, undecided)


def plan_row_selection(scan: BlockScan, blocks: Sequence[BlockRows]) -> RowSelection | None:
    """Choose the conditions that are applied to the blocks directly. Return None if there are none."""
    ranked: list[tuple[int, ColumnRange]] = []
    by_source, conditions = {}, 0
    for wanted, own in scan.bounds.list_exact():
        undecided = [block for block in blocks if own & ~block.decided] if wanted.values else ()
        largest = max([block.block for block in undecided], key=attrgetter("row_count")) if undecided else None
        if largest is None:
            rank = _Rank.CODES if wanted.values else _Rank.RANGE
        elif (lists_texts(wanted) and has_small_dictionary(largest, wanted.source)) or _is_listed(undecided, wanted):
            rank = _Rank.CODES
        elif not lists_texts(wanted):
            rank = _Rank.NUMBERS
        elif row_count(blocks) <= limits.EAGER_SCAN_ROWS_MAX or _is_filtered(blocks, wanted):
            rank = _Rank.STRINGS
        else:
            continue
        ranked.append((rank, wanted))
        by_source[wanted.source], conditions = own, conditions | own
    if not ranked:
        return None
    ranked.sort(key=itemgetter(0))
    ranges = [wanted for _, wanted in ranked]
    return RowSelection(ranges, conditions, ranked[0][0] == _Rank.CODES, is_forced(scan.context), by_source)


def _is_listed(blocks: Sequence[BlockRows], wanted: ColumnRange) -> bool:
    """Return True if posting lists find a range's values in all blocks, except in a few new or small ones."""
    if len(wanted.values) > limits.POSTINGS_VALUES_MAX:
        return False
    unlisted = 0
    for block in blocks:
        if not has_postings(block.block, wanted.source) and (unlisted := unlisted + block.row_count) > _UNLISTED_ROWS:
            return False
    return 2 * unlisted < row_count(blocks)


def _is_filtered(blocks: Sequence[BlockRows], wanted: ColumnRange) -> bool:
    """Return True if filters of values have chosen most of the blocks, which then are few or have many matches."""
    return 2 * row_count([one for one in blocks if one.block.has_value_filter(wanted.source)]) > row_count(blocks)


def _undecided(block: BlockRows, wanted: ColumnRange) -> ColumnRange | None:
    """Return the range without the bounds that the block's statistics satisfy, or None if all its rows are in it."""
    if wanted.values:
        return None if lists_texts(wanted) and is_constant_among(block.block, wanted) else wanted
    chunk: Any = block.statistics(wanted.source)
    # A chunk with NaN has no maximum.
    if chunk is None or chunk.null_count or chunk.minimum is None or not isinstance(chunk.maximum, int | float):
        return wanted
    low = None if wanted.minimum is None or wanted.minimum <= chunk.minimum else wanted.minimum
    high = None if wanted.maximum is None or wanted.maximum >= chunk.maximum else wanted.maximum  # type: ignore[operator]
    return None if low is None and high is None else ColumnRange(wanted.source, low, high, is_null=False)


def _weigh_rows(block: BlockRows, wanted: ColumnRange) -> int:
    """Return the rows that testing a block counts as. A range of time cuts through all blocks of a sorted run."""
    return block.row_count // min(block.count_overlapping(wanted.source), _RUN_BLOCKS_MAX)
