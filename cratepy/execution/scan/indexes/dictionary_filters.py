"""Decides conditions on single columns by evaluating them once for each value of a dictionary.

For ``agent LIKE '%bot%'``, a block with 50 different agents takes 50 evaluations. The rows are then chosen by their
codes, and no string of a row is decoded. A scan does this at two moments:

- While it lists a shard, for the blocks without a directory of series, such as the newest. They get the conditions
  that the directories of the other segments have decided, because a condition leaves the filter only if it is decided
  everywhere. The array executor evaluates them on the dictionary of each block.
- If many rows are left after all other indexes, for any condition on one column. The engine evaluates it on one
  dictionary for the whole scan, and the worker threads choose the rows.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy import limits
from cratepy.execution.scan.block_rows import BlockRows, row_count
from cratepy.execution.scan.dictionaries import ScanDictionary, build_scan_dictionary
from cratepy.execution.scan.indexes.interface import Blocks, ScanRequest, Segments, Selection
from cratepy.execution.scan.indexes.range_tests import (
    drop_proven_bounds,
    is_constant_among,
    lists_strings,
    mask_numbers,
    narrow_positions,
)
from cratepy.execution.scan.indexes.series_conditions import list_series_conditions
from cratepy.execution.scan.pre_execution import PreExecution, only_column
from cratepy.model.plan.expressions import Call, Column, Expression, InList, Literal
from cratepy.model.plan.walk import conjunction, has_columns, subexpressions
from cratepy.model.settings.access_paths import Declined, pays
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.series.plain_rows import mask_codes, mask_condition
from cratepy.storage.series.selectors import SeriesCondition
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.fixed_width import unpack_booleans

#: The share of the rows that pass is judged from about this many blocks.
_SAMPLE_BLOCKS: Final = 3
#: The least condition cost for which filtering here pays. If the columns fit in the cache, the engine evaluates simpler
#: conditions faster, because it uses all threads.
_COST_MIN: Final = 5
_COMPARISON_COSTS: Final = {TypeKind.TEXT: 3, TypeKind.REAL: 2, TypeKind.DOUBLE: 2}
_COMPARISONS: Final = frozenset(f"op_{symbol}" for symbol in ("=", "<>", "<", "<=", ">", ">="))
_CONNECTIVES: Final = frozenset({"op_and", "op_or", "op_not", "op_isnull"})

#: Maps a block's index to a mask of its rows that pass, or to None if all pass.
RowTest = Callable[[int], np.ndarray | None]


class _OrderedConditions(msgspec.Struct, frozen=True):
    """The conditions that can be tested in the dictionaries of a block."""

    #: Those on keys of objects come last, so that a key is extracted only from the rows that the columns leave.
    ordered: Sequence[SeriesCondition]
    #: The mask of those on keys.
    on_keys: int


class _ColumnConditions(msgspec.Struct):
    """The conditions of a filter that read only one column, and their mask."""

    column: Column
    expressions: list[Expression] = []
    bits: int = 0


# --- while a shard is listed -----------------------------------------------------------------------------------------


def choose_conditions(request: ScanRequest, given: Segments) -> Segments | None:
    """Mark the conditions that :func:`decide_pending_conditions` will test in the segments without a directory.

    That takes two steps because only this one sees what the directories have decided, and only the other has blocks.
    """
    decided_elsewhere = 0
    for rows in given.parts:
        decided_elsewhere |= rows.decided
    if not decided_elsewhere:
        return None
    if all([rows.live.segment.has_directory for rows in given.parts]):  # noqa: C419 - it is faster
        return None
    conditions = request.remember(_order_conditions, given.parts[0].layout)
    pending = 0
    key_sources = set()
    for condition in conditions.ordered:
        if condition.bits & decided_elsewhere:
            pending |= condition.bits
            if condition.bits & conditions.on_keys:
                key_sources.update([test.source for test in condition.tests])
    if not pending:
        return None
    # In `metric = 'up' AND labels['pod'] = 'a'`, the pod is extracted only from the rows of that metric. Asking for its
    # bounds would extract it from all rows.
    untested_keys = key_sources if pending & ~conditions.on_keys else ()
    parts = []
    for rows in given.parts:
        if rows.live.segment.has_directory:
            parts.append(rows)
        else:
            ranges = [wanted for wanted in rows.ranges if wanted.source not in untested_keys]
            parts.append(replace(rows, ranges=ranges, pending=pending))
    return Selection(parts)


def decide_pending_conditions(request: ScanRequest, given: Blocks) -> Blocks | None:
    """Test in each block the conditions that :func:`choose_conditions` has marked."""
    for rows in given.parts:
        if rows.pending:
            conditions = request.remember(_order_conditions, rows.block.layout).ordered
            tested = [_test_block(request, part, conditions) if part.pending else part for part in given.parts]
            return Selection([part for part in tested if part.positions is None or len(part.positions)])
    return None


def _order_conditions(request: ScanRequest, layout: Layout) -> _OrderedConditions:
    """Sort the scan's conditions for the blocks without a directory. All shards of a table have the same keys."""
    on_columns, on_keys = list[SeriesCondition](), list[SeriesCondition]()
    key_conditions = 0
    for condition in list_series_conditions(request):
        if _reads_key(condition, layout):
            on_keys.append(condition)
            key_conditions |= condition.bits
        else:
            on_columns.append(condition)
    return _OrderedConditions([*on_columns, *on_keys], key_conditions)


def _reads_key(condition: SeriesCondition, layout: Layout) -> bool:
    """Return True if a condition reads a key of an object."""
    return any(test.source in layout.subcolumns for test in condition.tests)


def _test_block(request: ScanRequest, rows: BlockRows, conditions: Sequence[SeriesCondition]) -> BlockRows:
    """Return the rows of a block that pass its pending conditions, with those that could be evaluated as decided."""
    block, positions, decided = rows.block, rows.positions, rows.decided
    for condition in conditions:
        if not condition.bits & rows.pending:
            continue
        exact = request.bounds.exact.get(condition.options[0][0].source)
        if exact is not None and exact.range.values and exact.conditions == condition.bits:
            # `host IN ('a', 'b')` is looked up.
            positions = _find_listed_values(request, block, positions, exact.range)
        else:
            # `host LIKE 'db%'` is evaluated. If that fails, the condition stays in the filter.
            mask = mask_condition(block, positions, condition)
            if mask is None:
                continue
            positions = mask.nonzero()[0].astype(np.uint16) if positions is None else positions[mask]
        decided |= condition.bits
        if positions is not None and not len(positions):
            break
    if positions is not None and len(positions) == block.row_count:
        positions = None
    return BlockRows(block, rows.columns, rows.schema, rows.number, positions, decided)


def _find_listed_values(
    request: ScanRequest, block: LiveBlock, positions: np.ndarray | None, wanted: ColumnRange
) -> np.ndarray | None:
    """Return those of some rows whose value a range lists. None stands for all rows of the block."""
    if lists_strings(wanted):
        if positions is None and is_constant_among(block, wanted):
            return None
        if positions is not None and block.should_extract(wanted.source, positions):
            is_listed = pc.is_in(block.extract(wanted.source, positions), pa.array(wanted.values, pa.string()))
            kept: np.ndarray = positions[unpack_booleans(is_listed)]
            return kept
    return narrow_positions(block, positions, wanted, request.context)


# --- when many rows are left -----------------------------------------------------------------------------------------


async def decide_in_engine(request: ScanRequest, given: Blocks, steps: PreExecution) -> Blocks | Declined:
    """Decide the conditions on columns with few values, if few rows pass them."""
    blocks, context = given.parts, request.context
    by_column = _group_by_column(request.program.conditions, steps)
    cost = sum(_estimate_cost(expression) for conditions in by_column for expression in conditions.expressions)
    if not pays(context, cost >= _COST_MIN or steps.are_large(blocks)):
        return Declined("the engine tests the remaining conditions faster than a dictionary would")

    tests: list[RowTest] = []
    decided = 0
    other_numbers = {column.source for column in request.program.plan.columns if _is_plain_number(column.type)}
    for conditions in by_column:
        source = blocks[0].source_of(conditions.column.id)
        dictionary = await steps.workers.compute(build_scan_dictionary, blocks, source, context)
        if dictionary is None:
            continue
        expression = conjunction(conditions.expressions)
        truths = await steps.evaluate_for_values(expression, conditions.column, dictionary.values)
        if truths is not None:
            tests.append(partial(mask_by_codes, dictionary, truths.fill_null(False).to_numpy(zero_copy_only=False)))
            decided |= conditions.bits
            other_numbers.discard(source)
    # In `level LIKE 'e%' AND price > 1.5`, the prices have no dictionary. Their range is cheap to test along the way,
    # although it need not be exact and therefore decides nothing.
    for wanted in request.bounds.ranges:
        if wanted.source in other_numbers and (wanted.minimum is not None or wanted.maximum is not None):
            bounds = ColumnRange(wanted.source, wanted.minimum, wanted.maximum)
            tests.append(partial(_mask_bounds, blocks, bounds))

    if not tests:
        return Declined("the columns of the remaining conditions have too many values for a dictionary")
    kept = await apply_row_tests(blocks, tests, steps)
    if kept is None:
        return Declined("too many rows pass the conditions on dictionaries")
    return Selection(kept, decided)


async def apply_row_tests(
    blocks: Sequence[BlockRows], tests: Sequence[RowTest], steps: PreExecution
) -> list[BlockRows] | None:
    """Return the rows that pass all tests, or None if a sample of the blocks shows that too many do."""

    def test_block(block_index: int) -> BlockRows:
        passes = None
        for test in tests:
            mask = test(block_index)
            if mask is not None:
                passes = mask if passes is None else np.logical_and(passes, mask, out=passes)
        rows = blocks[block_index]
        return rows if passes is None else rows.take(passes.nonzero()[0])

    sample = range(0, len(blocks), len(blocks) // _SAMPLE_BLOCKS + 1)
    sampled_rows = row_count(blocks[:: sample.step])
    tested = dict(zip(sample, await steps.workers.compute_each(test_block, sample), strict=True))
    passed_rows = row_count(list(tested.values()))
    if not pays(steps.context, passed_rows <= limits.ROW_SELECTION_SHARE_MAX * sampled_rows):
        return None
    others = [index for index in range(len(blocks)) if index not in tested]
    tested.update(zip(others, await steps.workers.compute_each(test_block, others), strict=True))
    return [tested[index] for index in range(len(blocks)) if tested[index].row_count]


def mask_by_codes(dictionary: ScanDictionary, passes: np.ndarray, block_index: int) -> np.ndarray | None:
    """Return a mask of one block's rows whose value passes, or None if all values of its dictionary do.

    ``passes`` has a flag for each value of the scan's dictionary.
    """
    return mask_codes(dictionary.remap(passes, block_index), dictionary.codes[block_index].numbers)


def _mask_bounds(blocks: Sequence[BlockRows], bounds: ColumnRange, block_index: int) -> np.ndarray | None:
    """Return a mask of one block's rows whose number or time is within the bounds, or None if all are."""
    rows = blocks[block_index]
    unproven = drop_proven_bounds(rows.block, bounds)
    return None if unproven is None else mask_numbers(rows.block, rows.positions, unproven)


def _group_by_column(conditions: Sequence[Expression], steps: PreExecution) -> list[_ColumnConditions]:
    """Group the deterministic conditions on one column by that column, if it may have a dictionary."""
    by_column: dict[int, _ColumnConditions] = {}
    for index, condition in enumerate(conditions):
        column = only_column(condition)
        if column is not None and _may_have_dictionary(column.type) and steps.is_repeatable(condition):
            group = by_column.setdefault(column.id, _ColumnConditions(column))
            group.expressions.append(condition)
            group.bits |= 1 << index
    return list(by_column.values())


def _may_have_dictionary(kind: DataType) -> bool:
    """Return True if columns of this type may be stored as dictionary codes."""
    return _is_plain_number(kind) or kind.kind in (TypeKind.TEXT, TypeKind.DATE)


def _is_plain_number(kind: DataType) -> bool:
    return kind.is_integer or kind.is_timestamp or kind.kind in (TypeKind.REAL, TypeKind.DOUBLE)


def _estimate_cost(condition: Expression) -> int:
    """Estimate the engine's cost of a condition, in nanoseconds per row beyond that of comparing integers."""
    cost = 0
    for part in subexpressions(condition):
        if not isinstance(part, Call | InList) or not has_columns(part):
            continue
        if isinstance(part, Call) and part.function in _COMPARISONS:
            # `s <> ''` looks only at the lengths.
            if not any(isinstance(argument, Literal) and argument.value == "" for argument in part.arguments):
                cost += _COMPARISON_COSTS.get(part.arguments[0].type.kind, 0)
        elif not isinstance(part, Call) or part.function not in _CONNECTIVES:
            # IN, LIKE and any other function are worth a dictionary by themselves.
            cost += _COST_MIN
    return cost
