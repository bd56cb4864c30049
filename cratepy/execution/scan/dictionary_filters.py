"""Evaluates a scan's filter on the dictionary codes of its blocks, before any value is decoded.

For a column with few distinct values, the engine evaluates the conditions once for each value of the scan's dictionary.
The result has the engine's semantics, so those conditions are removed from the filter. For other numeric columns only
the ranges from :mod:`pruning` are tested, and their conditions stay in the filter.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final

import numpy as np

from cratepy import limits
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.scan.block_rows import BlockRows, row_count
from cratepy.execution.scan.block_scan import narrow_blocks
from cratepy.execution.scan.dictionaries import ScanDictionary, build_scan_dictionary
from cratepy.execution.scan.pre_execution import PreExecution, only_column
from cratepy.execution.scan.programs import narrow_scan
from cratepy.execution.scan.pruning import column_ranges
from cratepy.execution.scan.row_selection import mask_numbers
from cratepy.model.plan.expressions import Call, Column, Expression, InList, Literal, conjuncts
from cratepy.model.plan.relations import ExchangeInput, Filter, Relation, output_columns
from cratepy.model.plan.walk import conjunction, has_columns, subexpressions
from cratepy.model.settings.access_paths import Declined, pays
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import DataType, TypeKind

#: The share of the rows that pass is judged from about this many blocks.
_SAMPLE_BLOCKS: Final = 3
#: The most intervals of passing codes that are tested by comparison, which is twenty times as fast as a table lookup.
_INTERVALS_MAX: Final = 8
#: The least condition cost for which filtering here pays. If the columns fit in the cache, the engine evaluates simpler
#: conditions faster, because it uses all threads.
_COST_MIN: Final = 5
_COMPARISON_COSTS: Final = {TypeKind.TEXT: 3, TypeKind.REAL: 2, TypeKind.DOUBLE: 2}
_COMPARISONS: Final = frozenset(f"op_{symbol}" for symbol in ("=", "<>", "<", "<=", ">", ">="))
_CONNECTIVES: Final = frozenset({"op_and", "op_or", "op_not", "op_isnull"})

#: Maps a block's index to a mask of its rows that pass, or to None if all pass.
RowTest = Callable[[int], np.ndarray | None]


async def filter_by_codes(step: Filter, steps: PreExecution) -> Relation | Declined | None:
    """Drop rows from the scan directly below its filter. Return the filter that remains, or only its input."""
    leaf, context = step.child, steps.context
    if not isinstance(leaf, ExchangeInput) or leaf.phase in steps.limited or not (blocks := steps.blocks(leaf.phase)):
        return None
    scan, conditions = steps.scans.get(leaf.phase), conjuncts(step.predicate)
    if scan is None or scan.filter is not step.predicate:
        return None
    by_column = _group_by_column(conditions, steps)
    is_costly = sum(_estimate_cost(one) for own in by_column.values() for one in own) >= _COST_MIN
    if not pays(context, is_costly or steps.is_large(leaf.phase)):
        return Declined("the engine tests the remaining conditions faster than a dictionary would")
    tests: list[RowTest] = []
    numbers = {column.source for column in scan.columns if _is_plain_number(column.type)}
    for column, own in by_column.items():
        source = blocks[0].source_of(column.id)
        dictionary = await steps.workers.compute(build_scan_dictionary, blocks, source, context)
        if (
            dictionary
            and (passing := await steps.evaluate_for_values(conjunction(own), column, dictionary.values)) is not None
        ):
            tests.append(partial(mask_by_codes, dictionary, passing.fill_null(False).to_numpy(zero_copy_only=False)))
            conditions = [one for one in conditions if not any(one is other for other in own)]
            numbers.discard(source)
    bounded = [one for one in column_ranges(scan, context) if (one.minimum, one.maximum) != (None, None)]
    tests += [partial(mask_numbers, blocks, one) for one in bounded if one.source in numbers]
    if not tests:
        return Declined("the columns of the remaining conditions have too many values for a dictionary")
    if not await apply_row_tests(leaf.phase, tests, steps):
        return Declined("too many rows pass the conditions on dictionaries")
    remaining = conjunction(conditions) if conditions else None
    rest = narrow_scan(scan, remaining, steps.fragment)
    kept = narrow_blocks(rest, arrow_schema(output_columns(rest)), steps.blocks(leaf.phase))
    leaf = steps.add_input(FragmentInput(output_columns(rest), [], kept))
    steps.filtered.add(leaf.phase)
    return leaf if remaining is None else Filter(leaf, remaining)


async def apply_row_tests(number: int, tests: Sequence[RowTest], steps: PreExecution) -> bool:
    """Reduce input ``number`` to the rows that pass all tests, and return True.

    Return False without changing it if a sample of its blocks shows that too many rows pass.
    """
    blocks = steps.blocks(number)

    def passing(block_index: int) -> BlockRows:
        flags = None
        for test in tests:
            if (more := test(block_index)) is not None:
                flags = more if flags is None else np.logical_and(flags, more, out=flags)
        return blocks[block_index] if flags is None else blocks[block_index].take(flags.nonzero()[0])

    sample = range(0, len(blocks), len(blocks) // _SAMPLE_BLOCKS + 1)
    passed = row_count(await steps.workers.compute_each(passing, sample))
    if not pays(steps.context, passed <= limits.ROW_SELECTION_SHARE_MAX * row_count(blocks[:: sample.step])):
        return False
    steps.replace_blocks(number, await steps.workers.compute_each(passing, range(len(blocks))))
    return True


def _may_have_dictionary(kind: DataType) -> bool:
    """Return True if columns of this type may be stored as dictionary codes."""
    return _is_plain_number(kind) or kind.kind in (TypeKind.TEXT, TypeKind.DATE)


def _is_plain_number(kind: DataType) -> bool:
    return kind.is_integer or kind.is_timestamp or kind.kind in (TypeKind.REAL, TypeKind.DOUBLE)


def mask_by_codes(dictionary: ScanDictionary, passing: np.ndarray, block_index: int) -> np.ndarray | None:
    """Return a mask of one block's rows whose dictionary value passes, or None if all its dictionary values do.

    ``passing`` has a flag for each value of the scan's dictionary.
    """
    table, numbers = dictionary.remap(passing, block_index), dictionary.codes[block_index].numbers
    intervals = list(islice(_true_intervals(table.tobytes()), _INTERVALS_MAX + 1))
    if intervals == [(0, len(table))]:
        return None
    if len(intervals) > _INTERVALS_MAX:
        return table.take(numbers)
    flags = None
    for start, end in intervals:
        inside = numbers == start if end == start + 1 else numbers - numbers.dtype.type(start) <= end - start - 1
        flags = inside if flags is None else np.logical_or(flags, inside, out=flags)
    return np.zeros(len(numbers), bool) if flags is None else flags


def _true_intervals(flags: bytes) -> Iterator[tuple[int, int]]:
    """Yield the start and exclusive end of each run of true flags."""
    end, flags = 0, flags + b"\0"
    while (start := flags.find(1, end)) >= 0:
        end = flags.find(0, start)
        yield start, end


def _estimate_cost(condition: Expression) -> int:
    """Estimate the engine's cost of a condition, in nanoseconds per row beyond that of comparing integers."""
    total = 0
    for part in subexpressions(condition):
        if not isinstance(part, Call | InList) or not has_columns(part):
            continue
        if isinstance(part, Call) and part.function in _COMPARISONS:
            is_empty = any(isinstance(one, Literal) and one.value == "" for one in part.arguments)
            total += 0 if is_empty else _COMPARISON_COSTS.get(part.arguments[0].type.kind, 0)
        elif not isinstance(part, Call) or part.function not in _CONNECTIVES:
            total += _COST_MIN
    return total


def _group_by_column(conditions: Sequence[Expression], steps: PreExecution) -> dict[Column, list[Expression]]:
    """Group the deterministic single-column conditions by column, for columns that may have a dictionary."""
    found: dict[int, tuple[Column, list[Expression]]] = {}
    for condition in conditions:
        column = only_column(condition)
        if column is not None and _may_have_dictionary(column.type) and steps.is_repeatable(condition):
            found.setdefault(column.id, (column, []))[1].append(condition)
    return dict(found.values())
