"""Decides plain comparisons with constants by testing the rows with NumPy, so that a selective scan has a small input.

``host = 'a' AND ts >= 5 AND ts < 9`` takes a few NumPy calls for each block. The cheapest and most selective range is
tested first, here ``host``. The times are then compared only in the rows that are left, and not at all in a block whose
bounds lie inside the range. Only exact ranges are used (:class:`ExactRange`), so their conditions are decided.

If many rows pass, the engine filters faster because it uses all threads, and this index declines.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import IntEnum, auto
from operator import itemgetter
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from cratepy import limits
from cratepy.execution.scan.block_rows import BlockRows, row_count
from cratepy.execution.scan.indexes.interface import Blocks, ScanRequest, Selection
from cratepy.execution.scan.indexes.range_tests import (
    drop_proven_bounds,
    has_small_dictionary,
    lists_strings,
    narrow_positions,
)
from cratepy.execution.scan.pruning import ExactRange
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.access_paths import AccessPath, Declined, is_closed
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.column_index import has_postings

#: A scan tests simple conditions itself, on one thread, if that means comparing at most this many numbers, or sixteen
#: times as many dictionary codes.
ROW_SELECTION_ROWS_MAX: Final = 4_194_304
#: Comparing a dictionary code is this many times as fast as comparing a number.
_CODES_PER_NUMBER: Final = 16
#: Up to this many rows are tested however many pass. That covers the blocks at both ends of a time range.
_ALWAYS_TESTED_ROWS: Final = 12 * limits.SEGMENT_BLOCK_ROWS
#: Up to this many blocks of a sorted run count as one, because that many times fewer of their rows pass.
_RUN_BLOCKS_MAX: Final = 16
#: After this many rows, those that have passed are taken to predict the total.
_SAMPLE_ROWS: Final = 2 * limits.SEGMENT_BLOCK_ROWS
#: Posting lists count as present if at most this many rows lack them. Those of the write buffer often do.
_ROWS_WITHOUT_POSTINGS_MAX: Final = 2 * limits.SEGMENT_BLOCK_ROWS

_NO_COMPARISON: Final = Declined("no condition is a plain comparison")
_TOO_MANY_ROWS: Final = Declined("too many rows pass the comparisons")


class _Rank(IntEnum):
    """The order in which ranges are tested: the cheapest and most selective first."""

    #: A list of values that is found by dictionary codes or in posting lists: ``host = 'a'``.
    CODES = auto()
    #: A list of strings that are compared byte by byte: ``trace_id = 'ab12'``.
    STRINGS = auto()
    #: A list of numbers: ``status IN (500, 503)``.
    NUMBERS = auto()
    #: A range of numbers or times: ``ts >= 5``.
    RANGE = auto()


class Comparisons(msgspec.Struct, frozen=True):
    """The ranges that one execution of a scan tests in its blocks."""

    context: StatementContext
    #: The cheapest and most selective come first.
    ranges: Sequence[ColumnRange] = ()
    #: The mask of the conditions that the ranges stand for.
    conditions: int = 0
    #: The same, for the range of each source.
    conditions_by_source: Mapping[str, int] = {}
    #: True if the first range is tested on dictionary codes or has posting lists, which is as fast as an index.
    uses_codes: bool = False

    def select_if_few_pass(self, blocks: Sequence[BlockRows], limit: int | None) -> list[BlockRows] | None:
        """Return the rows of the blocks that are in all ranges, or None if testing them here does not pay.

        Once ``limit`` such rows are found, the remaining blocks are left out. The last block is not cut, so the result
        may have more than ``limit`` rows.
        """
        undecided = [self.list_undecided(rows) for rows in blocks]
        rows_to_test = 0
        cost_rows = 0
        for rows, ranges in zip(blocks, undecided, strict=True):
            if ranges:
                rows_to_test += rows.row_count
                cost_rows += _weigh_rows(rows, ranges[0])
        if cost_rows > ROW_SELECTION_ROWS_MAX * self._speedup:
            return None

        kept: list[BlockRows] = []
        kept_rows = tested_rows = passed_rows = 0
        for rows, ranges in zip(blocks, undecided, strict=True):
            selected = self._select(rows, ranges)
            count = selected.row_count
            if count:
                kept.append(selected)
            kept_rows += count
            if limit is not None and kept_rows >= limit:
                break
            if ranges and cost_rows > _ALWAYS_TESTED_ROWS:
                tested_rows += rows.row_count
                passed_rows += count
                expected_rows = _predict_passing(passed_rows, tested=tested_rows, total=rows_to_test)
                # Past the middle, finishing is less work than leaving all rows to the engine.
                if expected_rows > limits.SMALL_FRAGMENT_ROWS_MAX and 2 * tested_rows <= rows_to_test:
                    return None
        return kept

    def select(self, rows: BlockRows) -> BlockRows:
        """Return those of one block's rows that are in all ranges."""
        return self._select(rows, self.list_undecided(rows))

    def list_undecided(self, rows: BlockRows) -> list[ColumnRange]:
        """Return the ranges that still have to be tested in a block, without the bounds that its statistics prove."""
        undecided = []
        for wanted in self.ranges:
            # A range that `restrict` has added stands for no condition, and is always tested.
            conditions = self.conditions_by_source.get(wanted.source, -1)
            if conditions & ~rows.decided and (unproven := drop_proven_bounds(rows.block, wanted)):
                undecided.append(unproven)
        return undecided

    def restrict(self, bounds: ColumnRange) -> Comparisons:
        """Return comparisons that also keep a column of integers or times within some bounds."""
        for index, wanted in enumerate(self.ranges):
            if wanted.source == bounds.source and not wanted.values:
                # `ts >= 5` and the bounds 7 to 9 become one range from 7 to 9.
                lows: list[Any] = [low for low in (wanted.minimum, bounds.minimum) if low is not None]
                highs: list[Any] = [high for high in (wanted.maximum, bounds.maximum) if high is not None]
                both = ColumnRange(wanted.source, max(lows, default=None), min(highs, default=None), is_null=False)
                return replace(self, ranges=[*self.ranges[:index], both, *self.ranges[index + 1 :]])
        if self.uses_codes:
            return replace(self, ranges=[*self.ranges, bounds])
        return replace(self, ranges=[bounds, *self.ranges])

    def cost_rows(self, rows: BlockRows) -> int:
        """Return the cost of :meth:`select` as a number of rows whose numbers are compared."""
        return rows.row_count // self._speedup

    @property
    def _speedup(self) -> int:
        return _CODES_PER_NUMBER if self.uses_codes else 1

    def _select(self, rows: BlockRows, ranges: Sequence[ColumnRange]) -> BlockRows:
        positions = rows.positions
        for wanted in ranges:
            positions = narrow_positions(rows.block, positions, wanted, self.context)
            if not len(positions):
                break
        return rows if positions is None else rows.with_positions(positions)


def compare_values(request: ScanRequest, given: Blocks) -> Blocks | Declined | None:
    """Return the rows that pass the scan's plain comparisons, and decide those."""
    comparisons = request.remember(plan_comparisons, given.parts)
    if comparisons is None:
        return _NO_COMPARISON if request.program.conditions else None
    if not comparisons.conditions & ~given.decided:
        return None  # A directory of series has decided them all.
    decided = comparisons.conditions | given.decided
    kept = comparisons.select_if_few_pass(given.parts, request.find_limit(decided))
    if kept is not None:
        return Selection(kept, decided)
    return _TOO_MANY_ROWS


def plan_comparisons(request: ScanRequest, blocks: Sequence[BlockRows]) -> Comparisons | None:
    """Return the ranges to test in these blocks, or None if there are none or the path is closed."""
    if is_closed(AccessPath.COMPARISONS, request.context):
        return None
    ranked: list[tuple[_Rank, ColumnRange]] = []
    conditions_by_source = {}
    for source, exact in request.bounds.exact.items():
        rank = _rank_range(exact, blocks, request.context)
        if rank is not None:
            ranked.append((rank, exact.range))
            conditions_by_source[source] = exact.conditions
    if not ranked:
        return None
    ranked.sort(key=itemgetter(0))
    return Comparisons(
        request.context,
        ranges=[wanted for _, wanted in ranked],
        conditions=sum(conditions_by_source.values()),
        conditions_by_source=conditions_by_source,
        uses_codes=ranked[0][0] == _Rank.CODES,
    )


def _rank_range(exact: ExactRange, blocks: Sequence[BlockRows], context: StatementContext) -> _Rank | None:
    """Return how cheap it is to test a range in the blocks, or None if the engine should test it."""
    wanted = exact.range
    if not wanted.values:
        return _Rank.RANGE
    undecided = [rows for rows in blocks if exact.conditions & ~rows.decided]
    if not undecided:
        return _Rank.CODES  # It costs nothing, because it is decided in every block.
    is_strings = lists_strings(wanted)
    if is_strings:
        largest = max(undecided, key=_count_live_rows)
        if has_small_dictionary(largest.block, wanted.source):
            return _Rank.CODES
    if not is_closed(AccessPath.ADAPTIVE_INDEXES, context) and _have_postings(undecided, wanted):
        return _Rank.CODES
    if not is_strings:
        return _Rank.NUMBERS
    if row_count(blocks) <= limits.EAGER_SCAN_ROWS_MAX or _were_chosen_by_filters(blocks, wanted):
        return _Rank.STRINGS
    return None  # The engine's threads compare many strings faster.


def _count_live_rows(rows: BlockRows) -> int:
    return rows.block.row_count


def _have_postings(blocks: Sequence[BlockRows], wanted: ColumnRange) -> bool:
    """Return True if posting lists find a range's values in all blocks, except in a few new or small ones."""
    if len(wanted.values) > limits.POSTINGS_VALUES_MAX:
        return False
    rows_without = 0
    for rows in blocks:
        if not has_postings(rows.block, wanted.source):
            rows_without += rows.row_count
            if rows_without > _ROWS_WITHOUT_POSTINGS_MAX:
                return False
    return 2 * rows_without < row_count(blocks)


def _were_chosen_by_filters(blocks: Sequence[BlockRows], wanted: ColumnRange) -> bool:
    """Return True if filters of values have chosen most of the blocks, which then are few or have many matches."""
    filtered = [rows for rows in blocks if rows.block.has_value_filter(wanted.source)]
    return 2 * row_count(filtered) > row_count(blocks)


def _weigh_rows(rows: BlockRows, wanted: ColumnRange) -> int:
    """Return the rows that testing a block counts as. A range of time cuts through all blocks of a sorted run."""
    return rows.row_count // min(rows.count_overlapping(wanted.source), _RUN_BLOCKS_MAX)


def _predict_passing(passed: int, *, tested: int, total: int) -> int:
    """Return a cautious estimate of how many of all rows pass. The untested ones pass half as often as the others."""
    if tested < _SAMPLE_ROWS:
        return passed
    return passed + passed * (total - tested) // (2 * tested)
