"""Lists a scan's rows through the directories of series, for its conditions on columns that are constant in a series.

``host LIKE 'db%'`` is evaluated once for each host of a segment, and only the rows of those that pass are listed.
Blocks without a directory, such as the newest, get the same tests on their dictionaries, so that the conditions can
leave the filter. A key of an object is tested last there, and extracted only from the rows that are left.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial, reduce
from operator import attrgetter
from typing import TYPE_CHECKING, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.engine.batch_sizes import BatchTooLarge
from cratepy.execution.rows.arrays.expressions import check_expression, compile_condition
from cratepy.execution.rows.arrays.vectors import Execution, VectorBatch, from_array
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.execution.scan.block_rows import BlockRows, check_columns
from cratepy.execution.scan.programs import ScanProgram
from cratepy.execution.scan.pruning import FilterBounds
from cratepy.execution.scan.range_tests import is_constant_among, narrow_positions
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.plan.expressions import Expression, operands
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ScanColumn
from cratepy.model.plan.walk import column_ids, conjunction
from cratepy.model.settings.access_paths import pays
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.read.series_selection import SegmentSeries, SeriesCondition, ValueTest
from cratepy.storage.rows.cells import cast_stored_column
from cratepy.storage.segment.blocks import Layout
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, is_text, stored_type
from cratepy.types.data_types import TEXT
from cratepy.types.fixed_width import unpack_booleans
from cratepy.work_budget import leave_event_loop, spend_work

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: Rough times in nanoseconds for evaluating a condition, and for each of its values.
_EVALUATION_NS: Final = 50_000
_VALUE_NS: Final = 150
_ENTRY_BYTES: Final = 512
_SOURCE: Final = attrgetter("source")

#: Drops stretches that the statement does not need, from segments in which the directory has decided the whole filter.
Reducer = Callable[[Sequence[SegmentSeries]], None]


class _ColumnCondition(msgspec.Struct, frozen=True):
    """A condition on one column. ``compile`` returns None if only the engine can evaluate it."""

    column: ScanColumn
    compile: Callable[[], Callable[[VectorBatch], np.ndarray] | None]


class SeriesFilter:
    """The conditions of one execution of a scan, as far as a directory might decide them."""

    def __init__(self, program: ScanProgram, bounds: FilterBounds, context: StatementContext) -> None:
        self._program, self._bounds, self._context = program, bounds, context
        #: The conditions of a PromQL selector beyond the filter. Their bits follow those of the filter.
        self.matchers: Sequence[SeriesCondition] = ()
        #: The columns that are known to be constant in a series. All rows that pass their tests are then listed.
        self.constant_sources: frozenset[str] = frozenset()
        self.reducer: Reducer | None = None
        #: True once the reducer has been of use in some segment.
        self.has_reduced = False
        #: The time of a directory, whose conditions need no tests.
        self.times: set[str] = set()
        self._conditions: Sequence[SeriesCondition] | None = None
        self._exact: Mapping[str, tuple[ColumnRange, int]] | None = None
        self._execution = Execution(context)

    def list_rows(self, shard: Shard, schema: pa.Schema) -> list[BlockRows]:
        """Return the rows of a shard that statistics and directories leave. Raise StaleRouting after a widening."""
        listing, plan = _Listing(self), self._program.plan
        blocks = shard.blocks(self._bounds.ranges, listing.choose_blocks)
        check_columns(plan, blocks)
        if not listing.is_used:
            return [BlockRows(block, plan.columns, schema, number) for number, block in enumerate(blocks)]
        found: list[BlockRows] = []
        for block in blocks:
            positions, decided = listing.select_rows(block)
            if positions is None or len(positions):
                positions = None if positions is None or len(positions) == block.row_count else positions
                found.append(BlockRows(block, plan.columns, schema, len(found), positions, decided))
        return found

    @property
    def has_work(self) -> bool:
        """Return False if the scan needs every row."""
        return bool(self._program.conditions or self.matchers or self.reducer)

    def may_use(self, live: SearchableSegment, layout: Layout) -> bool:
        """Return False if a segment has no directory, or one without any column of the conditions."""
        if (directory := live.segment.directory) is None:
            return False
        if self.matchers or self.reducer:
            return True
        for source in self._program.analyze(_list_filtered_sources):  # noqa: SIM110 - it is faster
            if directory.is_constant(source, layout):
                return True
        return False

    @property
    def ranges(self) -> Sequence[ColumnRange]:
        return self._bounds.ranges

    @property
    def all_bits(self) -> int:
        """Return the mask of the filter's conditions and the matchers."""
        return self._program.all_conditions | sum([one.bits for one in self.matchers])

    @property
    def exact(self) -> Mapping[str, tuple[ColumnRange, int]]:
        """The ranges that stand exactly for some conditions, with the mask of those, by source."""
        if self._exact is None:
            self._exact = {one[0].source: one for one in self._bounds.list_exact()}
        return self._exact

    def is_selective(self, one: SegmentSeries) -> bool:
        """Return True if listing the rows of the selected series is better than leaving the filter to the engine."""
        share = 1 if one.series is None else len(one.series) / one.directory.series_count
        is_few = (
            share <= limits.ROW_SELECTION_SHARE_MAX or share * one.live.segment.rows <= limits.SMALL_FRAGMENT_ROWS_MAX
        )
        return bool(self.constant_sources) or pays(self._context, is_few)

    @property
    def conditions(self) -> Sequence[SeriesCondition]:
        """The conditions that read one column, or are an OR of such."""
        if self._conditions is None:
            self._conditions = self._list_conditions()
        return self._conditions

    def _list_conditions(self) -> Sequence[SeriesCondition]:
        found, listed = [], 0
        for wanted, bits in self.exact.values():
            if wanted.values:
                test = ValueTest(source=wanted.source, values=wanted.values, evaluate=lambda _: None)
                found.append(SeriesCondition(bits, ((test,),)))
                listed |= bits
        for bit, options in () if self._context.calls_user_functions else self._program.analyze(_split_conditions):
            if not bit & listed and options[0][0].column.source not in self.times:
                found.append(SeriesCondition(bit, [[self._make_test(one, bit) for one in own] for own in options]))
        return [*found, *self.matchers]

    def _make_test(self, condition: _ColumnCondition, bit: int) -> ValueTest:
        source, execution = condition.column.source, self._execution
        wanted = self._bounds.find_range(bit.bit_length() - 1, condition.column)
        evaluate = partial(_evaluate, condition, execution, is_costly=bool(bit & self._program.costly_conditions))
        return ValueTest(source=source, evaluate=evaluate, minimum=wanted.minimum, maximum=wanted.maximum)


class _Listing:
    """Chooses the blocks and rows of one shard."""

    def __init__(self, series_filter: SeriesFilter) -> None:
        self._filter = series_filter
        #: False if no directory and no known column has anything to say.
        self.is_used = False
        #: By the key of a segment with a directory: the stored positions by block, and the decided conditions.
        self._located: dict[object, tuple[Mapping[int, np.ndarray | None], int]] = {}
        #: The conditions for the blocks of the other segments, in the order in which they are tested.
        self._tested: Sequence[SeriesCondition] = ()

    def choose_blocks(self, segments: Sequence[SearchableSegment], layout: Layout) -> dict[object, Sequence[int]]:
        """Return the indexes of the blocks to read by the key of their segment, unless statistics alone decide."""
        own = self._filter
        if not own.constant_sources and not any([own.may_use(live, layout) for live in segments]):  # noqa: C419
            return {}
        chosen: dict[object, Sequence[int]] = {}
        selected: list[SegmentSeries] = []
        time_ranges = [*own.ranges, *[wanted for wanted, _ in own.exact.values()]]
        for live in segments:
            if (directory := live.segment.directory) is not None:
                one = SegmentSeries(live, directory, layout, time_ranges)
                if one.time is not None:
                    own.times.add(one.time.source)
                if one.low > one.high:
                    chosen[live.segment.key] = ()
                else:
                    one.select(own.conditions)
                    selected.append(one)
        if own.reducer is not None:
            reduced = [one for one in selected if one.decided | self._find_time_bits(one) == own.all_bits]
            own.reducer(reduced)
            own.has_reduced |= any(one.is_reduced for one in reduced)
        decided = 0
        for one in selected:
            if one.is_reduced or (one.decided and own.is_selective(one)):
                chosen[one.live.segment.key], decided = self._locate(one), decided | one.decided
            else:
                self._located[one.live.segment.key] = {}, 0
        if others := [live.segment for live in segments if not live.segment.has_directory]:
            self._tested, ranges = self._choose_tests(decided, layout)
            chosen |= {one.key: one.matching_blocks(ranges, layout) for one in others if self._tested}
        self.is_used = bool(chosen)
        return chosen

    def _find_time_bits(self, one: SegmentSeries) -> int:
        """Return the conditions that the selected times of a segment stand for."""
        wanted, bits = self._filter.exact.get(one.time.source, (None, 0)) if one.time else (None, 0)
        return 0 if wanted is None or wanted.values else bits

    def _locate(self, one: SegmentSeries) -> Sequence[int]:
        """Note the rows of a segment's selected series, and return their blocks that the other ranges leave."""
        (rows, is_within), own = one.locate_rows(), self._filter
        time_bits = self._find_time_bits(one) if is_within else 0
        self._located[one.live.segment.key] = rows, one.decided | time_bits
        known = {one.time and one.time.source}
        for condition in own.conditions:
            if condition.bits & one.decided:
                for tests in condition.options:
                    known.update(map(_SOURCE, tests))
        ranges = [wanted for wanted in own.ranges if wanted.source not in known]
        return one.live.segment.matching_blocks(ranges, one.layout, [*rows]) if ranges else [*rows]

    def _choose_tests(self, decided: int, layout: Layout) -> tuple[Sequence[SeriesCondition], Sequence[ColumnRange]]:
        """Return the conditions for the blocks without a directory, and the ranges whose statistics they are asked."""
        own, subcolumns = self._filter, layout.subcolumns
        if not decided and not own.constant_sources:
            return (), own.ranges
        plain, keys = list[SeriesCondition](), list[SeriesCondition]()
        for condition in own.conditions:
            if not (tests := _list_tests([condition], condition.bits)):
                continue
            bases = {subcolumns[test.source].base if test.source in subcolumns else test.source for test in tests}
            if condition.bits & decided or bases <= own.constant_sources:
                (keys if any(test.label or test.source in subcolumns for test in tests) else plain).append(condition)
        # The statistics of a key may cost its extraction from all rows.
        skipped = {test.source for test in _list_tests(keys, -1)} if plain else ()
        return [*plain, *keys], [wanted for wanted in own.ranges if wanted.source not in skipped]

    def select_rows(self, block: LiveBlock) -> tuple[np.ndarray | None, int]:
        """Return the positions of a block's selected rows (None for all), and the conditions that they satisfy."""
        if (located := self._located.get(block.live.segment.key)) is not None:
            stored = located[0].get(block.index)
            return stored if stored is None or block.selection is None else block.live_positions(stored), located[1]
        positions, decided = None, 0
        for condition in self._tested:
            test = condition.options[0][0]
            wanted, bits = self._filter.exact.get(test.source, (None, 0))
            if wanted is not None and wanted.values and bits == condition.bits:
                positions = _find_listed(block, positions, wanted)
            elif (mask := _test_options(block, positions, condition)) is not None:
                positions = mask.nonzero()[0].astype(np.uint16) if positions is None else positions[mask]
            else:
                continue
            decided |= condition.bits
            if positions is not None and not len(positions):
                break
        return positions, decided


def _find_listed(block: LiveBlock, positions: np.ndarray | None, wanted: ColumnRange) -> np.ndarray | None:
    """Return those of some rows, or of all if None, whose value is among those of a range."""
    if positions is None and isinstance(wanted.minimum, str) and is_constant_among(block, wanted):
        return None
    if positions is None or not isinstance(wanted.minimum, str) or not block.should_extract(wanted.source, positions):
        return narrow_positions(block, positions, wanted, builds_postings=False)
    is_listed = pc.is_in(block.extract(wanted.source, positions), pa.array(wanted.values, pa.string()))
    kept: np.ndarray = positions[unpack_booleans(is_listed)]
    return kept


def _list_tests(conditions: Sequence[SeriesCondition], bits: int) -> list[ValueTest]:
    """Return the tests of the conditions that are in a mask."""
    return [test for one in conditions if one.bits & bits for tests in one.options for test in tests]


def _test_options(block: LiveBlock, positions: np.ndarray | None, condition: SeriesCondition) -> np.ndarray | None:
    """Return a mask of the rows at ``positions`` (all if None) that satisfy a condition, or None if that is unknown."""
    passing = []
    for tests in condition.options:
        masks = [mask for test in tests if (mask := _test_rows(block, positions, test)) is not None]
        if len(masks) < len(tests):
            return None
        passing.append(reduce(np.logical_and, masks))
    found: np.ndarray = reduce(np.logical_or, passing)
    return found


def _test_rows(block: LiveBlock, positions: np.ndarray | None, test: ValueTest) -> np.ndarray | None:
    source = test.source if test.label is None else subcolumn_path(test.source, test.label)
    if test.label is not None and block.layout.types.get(source) != TEXT:
        return None
    if positions is not None and block.should_extract(source, positions):
        return test.evaluate(block.extract(source, positions))
    codes = block.codes(source)
    if codes is None or (values := codes.dictionary) is None:
        return test.evaluate(block.column(source, positions))
    numbers = codes.numbers if positions is None else codes.numbers[positions]
    if test.name is None:
        passes = test.evaluate(values)
    else:
        passes = block.compute_cached(source, test.name, lambda: (test.evaluate(values), len(values) + _ENTRY_BYTES))
    return None if passes is None else passes.take(numbers)


# --- conditions of SQL -----------------------------------------------------------------------------------------------


def _list_filtered_sources(program: ScanProgram) -> list[str]:
    ids = column_ids(*program.conditions)
    return [column.source for column in program.plan.columns if column.id in ids]


def _split_conditions(program: ScanProgram) -> list[tuple[int, list[list[_ColumnCondition]]]]:
    """Return the bit of each condition that a directory may decide, with the parts of its options."""
    columns = {one.id: one for one in program.plan.columns if not one.source.startswith("_") and _may_be_listed(one)}

    def split(condition: Expression) -> list[_ColumnCondition]:
        by_column: dict[frozenset[int], list[Expression]] = {}
        for part in operands(condition, "op_and"):
            by_column.setdefault(frozenset(column_ids(part)), []).append(part)
        if not all(len(ids) == 1 and ids <= columns.keys() for ids in by_column):
            return []
        return [
            _ColumnCondition(columns[min(ids)], cache(partial(_compile, conjunction(parts))))
            for ids, parts in by_column.items()
        ]

    found = []
    for index, condition in enumerate(program.conditions):
        parts = [condition] if len(column_ids(condition)) == 1 else operands(condition, "op_or")
        if len(parts) <= limits.SPLIT_DISJUNCTION_PARTS_MAX and all(options := list(map(split, parts))):
            found.append((1 << index, options))
    return found


def _may_be_listed(column: ScanColumn) -> bool:
    return is_text(column.type) or column.type.is_integer or column.type.is_timestamp


def _compile(condition: Expression) -> Callable[[VectorBatch], np.ndarray] | None:
    try:
        check_expression(condition)
        return compile_condition(condition)
    except (NeedsEngine, CrateError, OverflowError):
        return None


def _evaluate(
    condition: _ColumnCondition, execution: Execution, values: pa.Array, *, is_costly: bool
) -> np.ndarray | None:
    """Return which values satisfy a condition. Return None if it fails for one, which no selected row may have."""
    if (test := condition.compile()) is None:
        return None
    if is_costly:
        leave_event_loop()
    spend_work(_EVALUATION_NS + _VALUE_NS * len(values))
    column = condition.column
    try:
        if values.type != (wanted := arrow_type(column.type)):
            values = cast_stored_column(values.cast(stored_type(column.type)), wanted)
        with np.errstate(all="ignore"):
            return test(VectorBatch({column.id: from_array(values)}, len(values), execution))
    except (NeedsEngine, CrateError, BatchTooLarge, OverflowError, pa.ArrowInvalid):
        return None
