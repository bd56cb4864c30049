"""Runtime filters: uses the keys of one side of a join to filter the scans below the other side.

Keys are integers, or strings that have a dictionary. A filter may keep rows that have no join partner, because the join
still runs. :mod:`cratepy.plan_analysis.key_columns` says how far down it may be pushed.

In ``sales JOIN shops ON sales.shop = shops.id WHERE shops.city = 'Rome'``, ``filter_probe_side`` can find the ids of
the shops in Rome first. The other columns of ``sales`` are then read only for the rows with those ids. If the shops are
in another phase, the planner has added a semi join with their keys (:mod:`cratepy.sql.plan.distribute.key_filters`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy import limits
from cratepy.execution.engine.inputs import unread_bytes
from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.dictionaries import build_scan_dictionary
from cratepy.execution.scan.indexes.dictionary_filters import RowTest, apply_row_tests, mask_by_codes
from cratepy.execution.scan.pre_execution import PreExecution, list_inputs
from cratepy.model.plan.expressions import Call, Column, conjuncts
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    DROPS_LEFT,
    DROPS_RIGHT,
    Aggregation,
    ExchangeInput,
    Filter,
    Join,
    Limit,
    Relation,
    ScanColumn,
    SetOperation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import operators, subexpressions
from cratepy.model.settings.access_paths import AccessPath, Declined, note_path, pays
from cratepy.plan_analysis.key_columns import TracedKeys, find_equal_columns, needs_whole_groups, trace_keys_to_children
from cratepy.storage.operations import ColumnRange
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import TypeKind
from cratepy.types.fixed_width import view_numbers

#: A runtime filter is a byte table if its keys span at most this range, and a sorted list otherwise.
JOIN_FILTER_SPAN_MAX: Final = 32 * limits.MIB
#: Keys are expected to rule out whole blocks if a block covers less than this share of its column's range.
_CLUSTERED_SHARE_MAX: Final = 0.2
#: The share of a scan's rows that is expected to pass the conditions which are left for the engine.
_FILTER_PASSING_SHARE: Final = 0.5


class _Target(NamedTuple):
    """A scan that the keys of a join can filter."""

    #: The column of the join's other side that has the keys.
    key_id: int
    #: The number of the scan's input, and its column that must equal a key.
    number: int
    column_id: int
    #: True if all rows of any other key have to go, or none. A part of a group could make ``1 / sum(x)`` fail.
    needs_whole_groups: bool


async def filter_probe_side(join: Join, steps: PreExecution) -> Relation | Declined | None:
    """Run the join's build side first, and filter the scans of the other side by its keys."""
    sides, built = [join.left, join.right], int(join.builds_right)
    targets = [target for target in _find_targets(join, by_right=join.builds_right) if steps.blocks(target.number)]
    if not targets:
        return None
    if not pays(steps.context, not (reason := _find_objection(join, sides[built], steps))):
        return Declined(reason)
    tests_rows = pays(steps.context, _should_test_rows(join, [target.number for target in targets], steps))
    if not tests_rows:
        # Many keys would reach every block, so running their side first would only delay the join.
        has_few_keys = min(join.likely_rows or [0]) <= limits.LOOKUP_VALUES_MAX
        targets = [
            target
            for target in targets
            if has_few_keys and _is_clustered(steps.blocks(target.number), target.column_id)
        ]
    if not targets:
        return Declined("the join finds the partners as fast as a filter would")
    if (batches := await steps.reduce_and_execute(sides[built])) is None:
        return Declined("the smaller side is too large to keep")
    sides[built] = kept = steps.add_batches(output_columns(sides[built]), batches)
    steps.filtered.add(kept.phase)
    are_applied = [
        await _apply_keys([batch[f"c{target.key_id}"] for batch in batches], target, steps, tests_rows=tests_rows)
        for target in targets
    ]
    if join.is_key_filter and all(are_applied) and _is_scan(join.left):
        steps.filtered.update(target.number for target in targets)
        return join.left  # The engine would only test the same keys again.
    if any(are_applied) and not join.is_key_filter and _is_scan(probed := sides[1 - built]):
        join = _correct_sizes(join, steps.inputs[kept.phase].row_count, probed, steps)
    return with_children(join, sides)


def _correct_sizes(join: Join, key_rows: int, probed: Relation, steps: PreExecution) -> Join:
    """Return a join with the rows that its sides have now. A node's share of a filtered scan may be the smaller one."""
    rows = steps.inputs[list_inputs(probed)[0].phase].row_count
    left_over = rows if isinstance(probed, ExchangeInput) else rows * _FILTER_PASSING_SHARE
    sizes = max(1.0, key_rows), max(1.0, left_over)
    return replace(join, likely_rows=sizes[::-1] if join.builds_right else sizes)


async def _apply_keys(keys: Sequence[pa.Array], target: _Target, steps: PreExecution, *, tests_rows: bool) -> bool:
    """Narrow an input to the blocks that may have one of the keys in a column, and if it pays to the rows that do.

    Return True if no row with another value is left.
    """
    if not (listed := steps.blocks(target.number)):
        return True
    column = next(column for column in listed[0].columns if column.id == target.column_id)
    blocks, test = await steps.workers.compute(_build_key_test, keys, listed, column, steps.context)
    passing = await apply_row_tests(blocks, [test], steps) if tests_rows and blocks and test else None
    if passing is None and (len(blocks) == len(listed) or (blocks and target.needs_whole_groups)):
        note_path(AccessPath.JOIN_FILTERS, steps.context, "the keys do not rule out enough rows of a scan")
        return False
    steps.replace_blocks(target.number, blocks if passing is None else passing)
    return passing is not None or not blocks


def _is_scan(relation: Relation) -> bool:
    """Return True for an input with only its filters above it."""
    while isinstance(relation, Filter) or (isinstance(relation, Join) and relation.is_key_filter):
        relation = children(relation)[0]
    return isinstance(relation, ExchangeInput)


def _find_objection(join: Join, side: Relation, steps: PreExecution) -> str:
    """Return why ``side`` gives no useful keys, or an empty string. It must be small, and lack some of its rows."""
    if join.likely_rows is None or min(join.likely_rows) > limits.EARLY_ROWS_MAX:
        return "neither side is known to be small"
    is_in_memory = isinstance(side, ExchangeInput) and not steps.blocks(side.phase)
    is_filtered = any(leaf.phase in steps.filtered for leaf in list_inputs(side))
    if not (is_in_memory or is_filtered or any(isinstance(node, Filter | Limit) for node in operators(side))):
        return "the smaller side is not filtered"
    return ""


def _should_test_rows(join: Join, targets: Sequence[int], steps: PreExecution) -> bool:
    """Return True if testing the key of each row is likely to save more than it costs.

    On a single key, the engine's join finds partners as fast as the test does. The test therefore helps only where rows
    go through a costly operator before the join, have to be decoded or copied, or are hashed by several keys, or where
    the join checks for cancellation after every batch. Keys from another phase are at hand, so they are always tried.
    """
    equalities = sum(isinstance(part, Call) and part.function == "op_=" for part in conjuncts(join.condition))
    keys = children(join)[join.builds_right]
    are_received = isinstance(keys, ExchangeInput) and keys.phase in steps.received
    if are_received or not join.follows_key or equalities > 1:
        return True
    if any(steps.blocks(number)[0].positions is not None for number in targets):
        return True
    costly = {leaf.phase for node in operators(join) if _is_costly(node) for leaf in list_inputs(node)}
    return any(number in costly or unread_bytes(steps.inputs[number]) > steps.held_bytes_max for number in targets)


def _is_costly(operator: Relation) -> bool:
    """Return True for an aggregation, and for a filter with several tests of texts or decimals."""
    if isinstance(operator, Filter):
        kinds = [part.type.kind for part in subexpressions(operator.predicate) if isinstance(part, Column)]
        return kinds.count(TypeKind.TEXT) + kinds.count(TypeKind.NUMERIC) > 1
    return isinstance(operator, Aggregation)


def _is_clustered(blocks: Sequence[BlockRows], column_id: int) -> bool:
    """Return True if a block has only a small part of an integer column's range, as with the day of a sale."""
    source = blocks[0].source_of(column_id)
    sample = blocks[:: len(blocks) // limits.STATISTICS_SAMPLE + 1]
    ranges = [found for block in sample if (found := _find_range(block, source))]
    if not ranges:
        return False
    least, most = zip(*ranges, strict=True)
    return bool(sum(most) - sum(least) < len(ranges) * (max(most) - min(least)) * _CLUSTERED_SHARE_MAX)


def _find_range(block: BlockRows, source: str) -> tuple[int, int] | None:
    chunk = block.statistics(source)
    if chunk is None or type(chunk.minimum) is not int or type(chunk.maximum) is not int:
        return None
    return chunk.minimum, chunk.maximum


def _find_targets(join: Join, *, by_right: bool) -> Iterator[_Target]:
    """Yield the scan columns that the keys of one side of the join can filter.

    The right side supplies the keys if ``by_right`` is True, and otherwise the left one.
    """
    building, filtered = (join.right, join.left) if by_right else (join.left, join.right)
    if join.kind in (DROPS_LEFT if by_right else DROPS_RIGHT):
        for key, partner in find_equal_columns(join, building, filtered):
            if is_integer_or_text(key):
                yield from _trace_to_inputs(filtered, key.id, TracedKeys({partner.id}, (join,)))


def is_integer_or_text(column: Column) -> bool:
    """Return True if the values of a key column can be tested without the engine."""
    return column.type.is_integer or column.type.kind is TypeKind.TEXT


def _trace_to_inputs(relation: Relation, key_id: int, keys: TracedKeys) -> Iterator[_Target]:
    """Yield each column of an input to which a filter on these key columns can be pushed."""
    if isinstance(relation, ExchangeInput):
        for column_id in sorted(keys.ids):
            yield _Target(key_id, relation.phase, column_id, needs_whole_groups(keys.above))
        return
    if isinstance(relation, SetOperation) and needs_whole_groups(keys.above):
        return  # The filter might be applied to only some of its branches.
    for child, traced in zip(children(relation), trace_keys_to_children(relation, keys), strict=True):
        if traced.ids:
            yield from _trace_to_inputs(child, key_id, traced)


def _build_key_test(
    keys: Sequence[pa.Array], blocks: list[BlockRows], column: ScanColumn, context: StatementContext
) -> tuple[list[BlockRows], RowTest | None]:
    """Return the blocks that may have one of the join keys, and a test of their rows unless there is no fast one."""
    if column.type.is_integer:
        numbers = _IntegerKeys(keys)
        blocks = [block for block in blocks if numbers.may_be_in(block, column.source)]
        return blocks, partial(numbers.mask_block, blocks, column.source)
    dictionary = build_scan_dictionary(blocks, column.source, context)
    if dictionary is None:
        return blocks, None
    texts = pa.chunked_array([array.cast(pa.large_string()) for array in keys], pa.large_string())
    found = pc.is_in(dictionary.values.cast(pa.large_string()), texts, skip_nulls=True)
    return blocks, partial(mask_by_codes, dictionary, found.to_numpy(zero_copy_only=False))


class _IntegerKeys:
    """A set of integer join keys: a lookup table if their range is small, otherwise a sorted array."""

    def __init__(self, keys: Sequence[pa.Array]) -> None:
        self._keys = np.concatenate([np.empty(0, np.int64), *(array.drop_null().to_numpy() for array in keys)])
        self._bounds = (int(self._keys.min()), int(self._keys.max())) if len(self._keys) else (0, 0)
        least, most = self._bounds
        self._table: np.ndarray | None = None
        # The first and last entries of the table stand for all numbers outside its range.
        self._first = 0 if least > 0 and most < JOIN_FILTER_SPAN_MAX else max(least - 1, -(2**63))
        if most - least < JOIN_FILTER_SPAN_MAX:
            self._table = np.zeros(most - self._first + 2, bool)
            self._table[self._keys - self._first] = True
        else:
            self._keys.sort()

    def may_be_in(self, block: BlockRows, source: str) -> bool:
        """Return False if the bounds of a block rule out every key."""
        if not len(self._keys) or not block.may_match(ColumnRange(source, *self._bounds)):
            return False
        if self._table is None or (bounds := _find_range(block, source)) is None:
            return True
        return bool(self._table[max(0, bounds[0] - self._first) : bounds[1] - self._first + 1].any())

    def mask_block(self, blocks: Sequence[BlockRows], source: str, block_index: int) -> np.ndarray:
        """Return a mask of the rows of one block whose column value is one of the keys.

        A NULL is stored as some number, so it may pass.
        """
        block = blocks[block_index]
        if block.positions is None or source.startswith("_"):
            values = view_numbers(block.column(source))
        else:
            values, _ = block.block.numbers(source, block.positions)
        values = values.astype(np.int64, copy=False)
        if self._table is None:
            return self._keys.take(self._keys.searchsorted(values), mode="clip") == values
        return self._table.take(values - self._first if self._first else values, mode="clip")
